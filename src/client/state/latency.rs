//! The time that writes take, by which handles and hosts extend their fixed waits.
//!
//! No safety rule depends on it: a wait that is too short only gives up early.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use crate::time::as_micros;

/// The time from the submission of the latest successful write to its response.
#[derive(Debug, Default)]
pub(crate) struct WriteLatency {
    latest_us: AtomicU64,
    /// The time at which that write was answered.
    answered_at_us: AtomicU64,
}

impl WriteLatency {
    pub(crate) fn record(&self, latency: Duration, now: Duration) {
        self.answered_at_us.store(as_micros(now), Ordering::Relaxed);
        self.latest_us.store(as_micros(latency.min(LATENCY_MAX)), Ordering::Relaxed);
    }

    /// Returns whether a write has succeeded so recently that there is no sign of an outage.
    pub(crate) fn is_recent(&self, now: Duration) -> bool {
        let answered_at = Duration::from_micros(self.answered_at_us.load(Ordering::Relaxed));
        now.saturating_sub(answered_at) <= self.allowance(2)
    }

    /// Returns the time to allow for `writes` consecutive writes. Each may take twice as long as
    /// the latest one, if it has to wait for the commits ahead of it.
    pub(crate) fn allowance(&self, writes: u32) -> Duration {
        Duration::from_micros(self.latest_us.load(Ordering::Relaxed)) * 2 * writes
    }
}

/// The longest write at the supported round trip and commit latency. A slower one has waited for an
/// election or in a queue, which says nothing about the next.
const LATENCY_MAX: Duration = Duration::from_millis(1_500);
