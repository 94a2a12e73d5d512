//! Sizes a window from the measured throughput of its hop (docs/design/flow-control.md, "Windows").
//!
//! A write can wait on two hops, and a queue time of 0.3 s keeps the sum below the guaranteed
//! second. If two round trips take longer than 0.3 s, the period over which bytes are counted is
//! extended to cover them, up to 2.4 s.

use std::{collections::VecDeque, time::Duration};

use super::{LinkSpeed, QueueTime};

/// The bytes that a hop has carried within the [horizon](Self::horizon), which is usually the last
/// 0.3 s.
///
/// If a sender has no more than that many bytes in flight, they queue for about as long as the
/// horizon. Until such a queue has formed, the window doubles with each round trip.
#[derive(Debug, Default)]
pub(crate) struct Throughput {
    /// The start time of each interval of [`RESOLUTION`], and the bytes that arrived in that
    /// interval, oldest first.
    recent: VecDeque<(Duration, u64)>,
    /// The sum of `recent`.
    bytes: u64,
    /// The estimated time of a round trip without a queue, or `None` before the first measurement.
    latency: Option<Duration>,
}

impl Throughput {
    /// Returns the bytes that may be in flight, as of the last [`expire`](Self::expire).
    pub(crate) fn window(&self) -> u64 {
        WINDOW_BYTES_MIN + self.bytes
    }

    /// Returns the time for which arrived bytes count towards the window. It exceeds a round trip
    /// by at most `queue`, the longest time for which a keep-alive should wait on this hop.
    /// `queue.limit` caps a duration at that time.
    pub(crate) fn horizon(&self, queue: QueueTime) -> Duration {
        let latency = self.latency.unwrap_or_default();
        // The window doubles with each round trip only if the horizon covers two of them. The data
        // of the second one ends up waiting in a queue, so `queue` caps that part. With a short TTL
        // on a long link, the window therefore grows more slowly.
        let round_trips = latency.saturating_add(queue.limit(latency));
        round_trips.clamp(queue.limit(HORIZON_USUAL), HORIZON_MAX)
    }

    /// Returns the estimated time of a round trip without a queue, once one was measured.
    #[cfg(feature = "driver")]
    pub(crate) fn latency(&self) -> Option<Duration> {
        self.latency
    }

    /// Records that `bytes` have arrived.
    pub(crate) fn record(&mut self, now: Duration, bytes: u64) {
        self.bytes += bytes;
        match self.recent.back_mut() {
            Some((since, sum)) if now.saturating_sub(*since) < RESOLUTION => *sum += bytes,
            _ => self.recent.push_back((now, bytes)),
        }
    }

    /// Updates the latency from a round trip that took `time` while `in_flight` bytes were on their
    /// way.
    ///
    /// The part of `time` that the sender's own queue cannot explain counts as latency. Otherwise a
    /// disk that has become slow would leave the window at its minimum.
    pub(crate) fn observe(&mut self, time: Duration, in_flight: u64) {
        // The queue is assumed to drain at 10 Mbit/s (`ISOLATING`) or more. Its bytes may cross two
        // links, as a command does that a follower forwards to the leader and gets back as an
        // entry.
        let queueing_max = 2 * LinkSpeed::ISOLATING.time(in_flight.max(self.bytes));
        let latency_min = time.saturating_sub(queueing_max);
        self.latency = Some(match self.latency {
            // The true latency lies between these bounds, so move the estimate only as far as
            // necessary.
            Some(latency) => latency.clamp(latency_min, time),
            None => time,
        });
    }

    /// Forgets the bytes that arrived before the horizon, so that the data of a full window queues
    /// for at most `queue`.
    pub(crate) fn expire(&mut self, now: Duration, queue: QueueTime) {
        let horizon = self.horizon(queue);
        while let Some(&(since, bytes)) = self.recent.front() {
            if now.saturating_sub(since) <= horizon {
                break;
            }
            self.bytes -= bytes;
            self.recent.pop_front();
        }
    }

    /// Halves the part of the window above its minimum. The sender calls this when data was lost.
    pub(crate) fn halve(&mut self) {
        for (_, bytes) in &mut self.recent {
            *bytes /= 2;
        }
        self.bytes = self.recent.iter().map(|(_, bytes)| bytes).sum();
    }

    /// Forgets the latency, because the receiver has changed.
    pub(crate) fn forget_latency(&mut self) {
        self.latency = None;
    }
}

/// The window of an idle hop. It takes 0.1 s at 10 Mbit/s, the
/// [slowest speed](super::LinkSpeed::ISOLATING) at which one client's load cannot cost another its
/// session.
pub(crate) const WINDOW_BYTES_MIN: u64 = 128 << 10;
/// The horizon on a short link without short TTLs. A write can queue behind a full window on each
/// of two hops, and must still be delayed by less than a second.
const HORIZON_USUAL: Duration = Duration::from_millis(300);
/// The longest horizon: twice the 1.2 s that a write through a follower takes if round trips and
/// disk commits take 300 ms each, which is the most that the defaults support.
const HORIZON_MAX: Duration = Duration::from_millis(2_400);
/// The interval within which arrivals are added up in one sample.
const RESOLUTION: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_window_has_the_bytes_of_the_horizon() {
        let mut throughput = Throughput::default();
        throughput.record(100 * MS, 1_000);
        throughput.record(200 * MS, 500);
        // The usual horizon is 300 ms, so the first arrival counts until 400 ms.
        throughput.expire(400 * MS, QueueTime::default());
        assert_eq!(throughput.window(), WINDOW_BYTES_MIN + 1_500);
        throughput.expire(401 * MS, QueueTime::default());
        assert_eq!(throughput.window(), WINDOW_BYTES_MIN + 500);
        throughput.halve();
        assert_eq!(throughput.window(), WINDOW_BYTES_MIN + 250);
    }

    #[test]
    fn only_a_delay_that_the_own_queue_cannot_explain_lengthens_the_horizon() {
        let mut throughput = Throughput::default();
        throughput.observe(2 * MS, 100);
        // 500 kB take 800 ms on two links of 10 Mbit/s, which explains the whole delay.
        throughput.observe(800 * MS, 500_000);
        assert_eq!(throughput.horizon(QueueTime::default()), HORIZON_USUAL);
        // 125 kB explain only 200 ms. The latency is therefore 600 ms, and the horizon twice that.
        throughput.observe(800 * MS, 125_000);
        assert_eq!(throughput.horizon(QueueTime::default()), 1_200 * MS);
        throughput.observe(2 * MS, 100);
        assert_eq!(throughput.horizon(QueueTime::default()), HORIZON_USUAL);
    }

    #[test]
    fn a_short_ttl_shortens_the_horizon_and_the_default_ttl_does_not() {
        let horizon = |latency_ms: u32, ttl_ms: u32| {
            let mut throughput = Throughput::default();
            throughput.observe(latency_ms * MS, 0);
            throughput.horizon(QueueTime::for_ttl(ttl_ms * MS))
        };
        // The queue time is an eighth of the TTL, here 100 ms.
        assert_eq!(horizon(2, 800), 100 * MS);
        assert_eq!(horizon(250, 800), 350 * MS, "the link must stay busy for a round trip");
        for latency_ms in [0, 100, 200, 1_200, 5_000] {
            let usual = (2 * latency_ms * MS).clamp(HORIZON_USUAL, HORIZON_MAX);
            assert_eq!(horizon(latency_ms, 10_000), usual);
        }
    }
}
