//! The time that writes take, by which handles and hosts extend their fixed waits.
//!
//! No safety rule depends on it: a wait that is too short only gives up early.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use crate::base::time::as_micros;

/// The time from the submission of the latest successful write to its response.
#[derive(Debug, Default)]
pub(crate) struct WriteLatency {
    /// The latency of that write, capped at [`LATENCY_MAX`].
    latest_us: AtomicU64,
    /// The time at which that write was answered.
    answered_at_us: AtomicU64,
    /// The latencies of two recent writes that were never in flight together, the newer one first.
    /// One interruption delays all writes that are in flight, but cannot have delayed both of
    /// these.
    samples_us: [AtomicU64; 2],
    /// The time at which the newer of those writes was answered.
    sampled_at_us: AtomicU64,
}

impl WriteLatency {
    /// Records a write that was answered at `now`, `latency` after its submission.
    pub(crate) fn record(&self, latency: Duration, now: Duration) {
        let latency_us = as_micros(latency.min(LATENCY_MAX));
        self.answered_at_us.store(as_micros(now), Ordering::Relaxed);
        self.latest_us.store(latency_us, Ordering::Relaxed);

        let submitted_at_us = as_micros(now.saturating_sub(latency));
        // A write is a new sample only if it began after the previous sample was answered.
        if submitted_at_us >= self.sampled_at_us.load(Ordering::Relaxed) {
            let [newer, older] = &self.samples_us;
            older.store(newer.swap(latency_us, Ordering::Relaxed), Ordering::Relaxed);
            self.sampled_at_us.store(as_micros(now), Ordering::Relaxed);
        }
    }

    /// Returns whether a write has succeeded so recently that there is no sign of an outage. That
    /// is within the time allowed for two further writes.
    pub(crate) fn is_recent(&self, now: Duration) -> bool {
        let answered_at = Duration::from_micros(self.answered_at_us.load(Ordering::Relaxed));
        now.saturating_sub(answered_at) <= self.allowance(2)
    }

    /// Returns the time to allow for `writes` consecutive writes. Each may take twice as long as
    /// the latest one, if it has to wait for the commits ahead of it.
    pub(crate) fn allowance(&self, writes: u32) -> Duration {
        Duration::from_micros(self.latest_us.load(Ordering::Relaxed)) * 2 * writes
    }

    /// Like [`allowance`](Self::allowance), but ignores a single slow write, by using the faster of
    /// the two samples. Use this for a wait that runs its full length even if the cluster is fast
    /// again.
    pub(crate) fn sustained_allowance(&self, writes: u32) -> Duration {
        let [newer, older] = self.samples_us.each_ref().map(|us| us.load(Ordering::Relaxed));
        (Duration::from_micros(newer.min(older)) * 2 * writes).min(self.allowance(writes))
    }
}

/// The longest that a write takes on the slowest supported network and disk: two round trips and
/// three syncs of 300 ms each. A slower write has waited for an election or in a queue, which says
/// nothing about the next.
const LATENCY_MAX: Duration = Duration::from_millis(1_500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writes_of_one_interruption_do_not_count_as_sustained() {
        let millis = Duration::from_millis;
        let latency = WriteLatency::default();
        // Each call gives the latency of a write, and then the time of its response.
        latency.record(millis(5), millis(100));
        latency.record(millis(5), millis(200));
        // One interruption delays four writes until 1,500 ms. Only one of them becomes a sample, so
        // the other sample stays at 5 ms, and three writes are allowed 3 * 2 * 5 ms.
        for submitted_at in [198, 300, 400, 500] {
            latency.record(millis(1_500 - submitted_at), millis(1_500));
            assert_eq!(latency.sustained_allowance(3), millis(30));
        }
        // This write begins after the interruption, and is slow too. It is the faster of the two
        // samples, so one write is allowed 2 * 700 ms.
        latency.record(millis(700), millis(2_200));
        assert_eq!(latency.sustained_allowance(1), millis(1_400));
    }
}
