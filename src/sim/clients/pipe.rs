//! One direction of a client's TCP connection.

use std::{collections::VecDeque, num::NonZeroU64, time::Duration};

use bytes::Bytes;

use crate::sim::links::transmission_time;

/// Frames in flight. They arrive in order or not at all, and the sender waits while the sockets'
/// buffers are full.
#[derive(Debug)]
pub(super) struct Pipe {
    bandwidth: Option<NonZeroU64>,
    /// The bytes that the buffers and the link hold together.
    capacity: usize,
    segments: VecDeque<Segment>,
    /// The bytes that have been written and not read.
    bytes: usize,
    /// The time at which the link has transmitted the segments so far.
    idle_at: Duration,
}

/// A part of a frame that arrives at one time.
#[derive(Debug)]
struct Segment {
    /// The time of its arrival.
    at: Duration,
    bytes: usize,
    /// The frame that this segment completes.
    frame: Option<Bytes>,
}

/// The result of a read.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Read {
    /// Some bytes of a frame that is not complete yet.
    Part,
    Frame(Bytes),
}

impl Pipe {
    /// Creates a pipe over a link with this one-way `latency`.
    pub(super) fn new(bandwidth: Option<NonZeroU64>, latency: Duration) -> Self {
        // The bytes of one round trip: twice the latency, at eight bits for each byte.
        let in_flight =
            |bandwidth: NonZeroU64| bandwidth.get() as f64 / 4.0 * latency.as_secs_f64();
        let capacity = bandwidth.map_or(usize::MAX, |bandwidth| in_flight(bandwidth) as usize);
        Self {
            bandwidth,
            capacity: capacity.saturating_add(BUFFER_BYTES).min(CAPACITY_MAX),
            segments: VecDeque::new(),
            bytes: 0,
            idle_at: Duration::ZERO,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < self.capacity
    }

    /// Sends a frame at `now`. It arrives `delay` after its transmission.
    pub(super) fn write(&mut self, now: Duration, frame: Bytes, delay: Duration) {
        let mut left = frame.len();
        self.bytes += left;
        // Without a limit on the bandwidth, all parts would arrive at once, so one segment is
        // enough.
        while left > SEGMENT_BYTES && self.bandwidth.is_some() {
            left -= SEGMENT_BYTES;
            self.push(now, SEGMENT_BYTES, None, delay);
        }
        self.push(now, left, Some(frame), delay);
    }

    /// Returns the time at which the next segment arrives.
    pub(super) fn next_at(&self) -> Option<Duration> {
        self.segments.front().map(|segment| segment.at)
    }

    /// Returns whether all that was written has arrived by `now`.
    pub(super) fn has_arrived(&self, now: Duration) -> bool {
        // Segments arrive in order, so the last is the latest, unless a stall has postponed the
        // first.
        let ends = self.segments.front().into_iter().chain(self.segments.back());
        ends.map(|segment| segment.at).all(|at| at <= now)
    }

    /// Reads the next segment that has arrived. `passes` returns whether the link is up. If it is
    /// cut, the segment is postponed, and holds up all behind it.
    pub(super) fn read(&mut self, now: Duration, passes: impl FnOnce() -> bool) -> Option<Read> {
        let segment = self.segments.front_mut().filter(|segment| segment.at <= now)?;
        if !passes() {
            segment.at = now + STALL;
            return None;
        }
        let segment = self.segments.pop_front()?;
        self.bytes -= segment.bytes;
        Some(segment.frame.map_or(Read::Part, Read::Frame))
    }

    /// Removes and returns the frames in flight.
    pub(super) fn drain(&mut self) -> Vec<Bytes> {
        self.bytes = 0;
        self.segments.drain(..).filter_map(|segment| segment.frame).collect()
    }

    /// Queues a segment behind the earlier ones.
    fn push(&mut self, now: Duration, bytes: usize, frame: Option<Bytes>, delay: Duration) {
        self.idle_at = self.idle_at.max(now) + transmission_time(bytes, self.bandwidth);
        let at = self.idle_at + delay;
        let at = self.segments.back().map_or(at, |last| at.max(last.at));
        self.segments.push_back(Segment { at, bytes, frame });
    }
}

/// The bytes that the sockets hold beyond those on the link.
const BUFFER_BYTES: usize = 128 << 10;
/// The largest socket buffer that Linux allows by default.
const CAPACITY_MAX: usize = 4 << 20;
/// The size of the parts in which a frame arrives on a link with a limited bandwidth.
const SEGMENT_BYTES: usize = 16 << 10;
/// The interval at which a connection over a cut link checks whether the link is up again.
const STALL: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_large_frame_arrives_in_parts_and_blocks_its_sender() {
        // The link carries 1 MiB in a second, so 32 segments of 16 KiB arrive in the first half.
        let mut pipe = Pipe::new(NonZeroU64::new(8 << 20), Duration::ZERO);
        pipe.write(Duration::ZERO, vec![7; 1 << 20].into(), Duration::ZERO);
        let mut reads = |now| std::iter::from_fn(|| pipe.read(now, || true)).collect::<Vec<_>>();
        let first_half = reads(SECOND / 2);
        assert!(first_half.len() == 32 && first_half.iter().all(|read| *read == Read::Part));
        assert!(!pipe.has_room());
        let last = std::iter::from_fn(|| pipe.read(SECOND, || true)).last();
        assert!(matches!(last, Some(Read::Frame(frame)) if frame.len() == 1 << 20));
        assert!(pipe.has_room());
    }

    #[test]
    fn a_cut_link_delays_a_frame_and_loses_nothing() {
        let mut pipe = Pipe::new(None, Duration::ZERO);
        pipe.write(Duration::ZERO, "x".into(), Duration::ZERO);
        assert_eq!(pipe.read(SECOND, || false), None);
        assert!(!pipe.has_arrived(SECOND));
        assert_eq!(pipe.read(2 * SECOND, || true), Some(Read::Frame("x".into())));
    }
}
