//! Rate limiting for connection warnings, so that remote hosts cannot flood the log.

use std::{net::IpAddr, time::Duration};

use crate::base::collections::SmallMap;

/// The warnings logged in the last minute, by address and message.
#[derive(Debug, Default)]
pub(crate) struct LogRateLimiter {
    /// The time at which each warning was logged.
    logged: SmallMap<(IpAddr, String), Duration>,
}

impl LogRateLimiter {
    /// Returns `true`, and records the warning, if it should be logged: it was not logged for this
    /// address in the last minute, and the overall limit has not been reached.
    pub(crate) fn is_due(&mut self, address: IpAddr, message: String, now: Duration) -> bool {
        self.logged.retain(|_, logged_at| now.saturating_sub(*logged_at) < MINUTE);
        let is_due = self.logged.len() < WARNINGS_MAX
            && !self.logged.contains_key(&(address, message.clone()));
        if is_due {
            self.logged.insert((address, message), now);
        }
        is_due
    }
}

const MINUTE: Duration = Duration::from_secs(60);
/// The maximum number of warnings per minute, across all addresses.
const WARNINGS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_limited_per_message_and_in_total() {
        let (mut log_limiter, second) = (LogRateLimiter::default(), Duration::from_secs(1));
        // Returns whether `message` is logged for the host with the number `address` in second
        // `at`.
        let mut says = |address: u16, message: &str, at: u32| {
            let address = IpAddr::from([127, 0, (address >> 8) as u8, address as u8]);
            log_limiter.is_due(address, message.to_owned(), second * at)
        };
        assert!(says(1, "late", 0) && !says(1, "late", 59) && says(1, "full", 59));
        assert!(says(2, "late", 59) && says(1, "late", 60));
        // Three warnings of the seconds 59 and 60 still count against the total.
        assert_eq!((0..1_000).filter(|it| says(*it, "many", 61)).count(), WARNINGS_MAX - 3);
        assert!(says(7, "late", 200));
    }
}
