//! Time for the sans-IO core, which never reads a clock: the caller supplies the time.

use std::time::Duration;

/// A reading of the caller's monotonic clock and wall clock.
///
/// ```
/// use std::time::Duration;
/// use quorate::Now;
/// let now = Now { mono: Duration::from_millis(50), wall_ms: 1_700_000_000_000 };
/// assert!(now.mono < Duration::from_secs(1));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    /// Monotonic time since any fixed point in this process.
    ///
    /// It must keep pace with real time, within [`max_drift_ppm`]. If it runs fast, a leader
    /// expires leases early. If it runs slow or stops, a lock holder relies on an expired lease.
    ///
    /// [`max_drift_ppm`]: crate::options::ConfigBuilder::max_drift_ppm
    pub mono: Duration,
    /// Milliseconds since the Unix epoch. No timeout or lease depends on it. It sets ctime and
    /// mtime, raises the zxid of a restored cluster, and tells which of two clusters with the same
    /// name is older.
    pub wall_ms: u64,
}

/// The period in which no job could run, between the end of a cluster with an anchor and the
/// founding of its successor. Its ends are durations since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Downtime {
    /// The time at which the previous cluster could last run jobs.
    pub(crate) since: Duration,
    /// The time of the founding. It comes from another clock, so it may be before `since`.
    pub(crate) until: Duration,
}

impl Downtime {
    /// The time after the founding within which a schedule (a job that runs at set times) counts as
    /// restarted. Such a schedule reports the runs that it has missed during the downtime, while
    /// one that starts later counts as new. The time is the only evidence, because the new
    /// cluster's empty tree does not say which schedules the previous cluster had.
    #[cfg(feature = "driver")]
    pub(crate) const RESTART_MAX: Duration = Duration::from_secs(300);

    /// Parses the data of the znode `/quorate/founded/downtime`: both ends in milliseconds. A later
    /// release may append further words.
    #[cfg(feature = "driver")]
    pub(crate) fn parse(data: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(data).ok()?.split(' ');
        let since = Duration::from_millis(words.next()?.parse().ok()?);
        let until = Duration::from_millis(words.next()?.parse().ok()?);
        Some(Self { since, until })
    }

    /// Returns the data that [`parse`](Self::parse) reads.
    pub(crate) fn encode(self) -> String {
        format!("{} {}", self.since.as_millis(), self.until.as_millis())
    }
}

/// Formats milliseconds since the Unix epoch as in RFC 3339, in UTC.
#[cfg(feature = "driver")]
pub(crate) fn rfc_3339(unix_ms: u64) -> String {
    if unix_ms > CALENDAR_MS_MAX {
        return format!("{unix_ms} ms after the Unix epoch");
    }
    let time = std::time::UNIX_EPOCH + Duration::from_millis(unix_ms);
    if unix_ms.is_multiple_of(1000) {
        humantime::format_rfc3339_seconds(time).to_string()
    } else {
        humantime::format_rfc3339_millis(time).to_string()
    }
}

/// The end of the year 9999, beyond which dates cannot be formatted.
#[cfg(feature = "driver")]
pub(crate) const CALENDAR_MS_MAX: u64 = 253_402_300_799_999;

/// Returns `first`, doubled `times` times. It saturates, so the caller only has to limit it.
#[cfg(feature = "driver")]
pub(crate) fn doubled(first: Duration, times: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times))
}

/// Converts a duration to microseconds, saturating at about 584,000 years.
pub(crate) fn as_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the earliest local time at which a session or lease can expire, given that the request
/// that opened, granted or renewed it was made at `requested_at`.
///
/// The leader's clock may run faster than the local one by `drift_ppm` parts per million, so the
/// TTL is shortened by that share. Otherwise a holder could rely on an expired lease.
pub(crate) fn lease_deadline(requested_at: Duration, ttl: Duration, drift_ppm: u32) -> Duration {
    const MILLION: u128 = 1_000_000;
    let safe_ppm = MILLION.saturating_sub(drift_ppm.into());
    let safe_us = u128::from(as_micros(ttl)) * safe_ppm / MILLION;
    let safe_us = u64::try_from(safe_us).expect("it is at most the TTL");
    requested_at.saturating_add(Duration::from_micros(safe_us))
}

/// Returns the timeout for a caller that waits for requests whose own timeout is `timeout`. It is
/// 5% longer, so that the request's more precise error arrives first.
#[cfg(feature = "driver")]
pub(crate) fn with_margin(timeout: Duration) -> Duration {
    timeout.saturating_add(timeout / 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_deadline_allows_for_drift_and_rounds_down() {
        let second = Duration::from_secs(1);
        assert_eq!(lease_deadline(second, 10 * second, 0), 11 * second);
        // A drift of 100,000 ppm shortens the TTL by a tenth.
        assert_eq!(lease_deadline(second, 10 * second, 100_000), 10 * second);
        // Slightly less than a microsecond rounds down to nothing.
        assert_eq!(lease_deadline(second, Duration::from_micros(1), 1), second);
        // A drift above 100% and an enormous TTL saturate.
        assert_eq!(lease_deadline(second, 10 * second, u32::MAX), second);
        assert_eq!(lease_deadline(Duration::MAX, Duration::MAX, 0), Duration::MAX);
    }
}
