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
    /// [`max_drift_ppm`]: crate::ConfigBuilder::max_drift_ppm
    pub mono: Duration,
    /// Milliseconds since the Unix epoch. Used only for ctime and mtime, never for decisions.
    pub wall_ms: u64,
}

/// Converts a duration to microseconds, saturating at about 584,000 years.
pub(crate) fn as_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
