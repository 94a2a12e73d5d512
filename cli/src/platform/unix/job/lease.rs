//! The deadlines of a job, on a clock that all processes of the machine share.

use std::time::Duration;

use quorate::client::{Client, LeaseState};
use rustix::time::{ClockId, clock_gettime};

/// The times at which a job must be signalled unless its session is renewed.
///
/// They are absolute, so they stay correct however long a message to the supervisor is delayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lease {
    /// The time for SIGTERM, on the clock of [`now`].
    pub(super) terminate_at: Duration,
    /// The time for SIGKILL.
    pub(super) kill_at: Duration,
}

impl Lease {
    /// Deadlines that have already passed.
    pub(super) const LOST: Self = Self { terminate_at: Duration::ZERO, kill_at: Duration::ZERO };

    /// Returns the deadlines for a lock in `state`, whose session has the timeout `ttl`.
    pub(crate) fn of(state: &LeaseState, ttl: Duration, client: &Client) -> Self {
        let LeaseState::Held { until } = state else { return Self::LOST };
        // `until` is on the client's clock. The shared clock is read first, so that a delay between
        // the two readings can only shorten the lease.
        let start = now();
        Self::ending_at(start + until.saturating_sub(client.now()), ttl)
    }

    /// Returns the deadlines for a lease that ends at `end`. The job gets 15% of the TTL to clean
    /// up, and the last 10% are for its processes to die before another holder can start.
    fn ending_at(end: Duration, ttl: Duration) -> Self {
        Self { terminate_at: end.saturating_sub(ttl / 4), kill_at: end.saturating_sub(ttl / 10) }
    }

    /// Returns whether too little time is left to start or continue a job.
    pub(crate) fn must_terminate(self) -> bool {
        now() >= self.terminate_at
    }

    pub(super) fn must_kill(self) -> bool {
        now() >= self.kill_at
    }

    /// Returns whether the difference is more than the noise of converting between the clocks.
    pub(super) fn differs_from(self, other: Self) -> bool {
        self.kill_at.abs_diff(other.kill_at) > NOISE_MAX
    }
}

/// Returns the time on the shared clock.
pub(super) fn now() -> Duration {
    Duration::try_from(clock_gettime(CLOCK)).expect("a monotonic clock is not negative")
}

/// This clock also advances while the machine is suspended.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;
/// Each conversion reads two clocks at slightly different times, so the same lease never gives
/// exactly the same deadlines.
const NOISE_MAX: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_terminated_and_then_killed_before_its_lease_ends() {
        // The lease ends at 100 s. A quarter of its TTL of 20 s is 5 s, and a tenth is 2 s.
        let lease = Lease::ending_at(Duration::from_secs(100), Duration::from_secs(20));
        assert_eq!(lease.terminate_at, Duration::from_secs(95));
        assert_eq!(lease.kill_at, Duration::from_secs(98));
    }
}
