//! The sending half of a channel: segmentation, retransmission and congestion control.
//!
//! Each sending of a segment is a *transmission*, and has a number of its own. A segment counts as
//! lost if a later transmission was acknowledged and it has had time to arrive, or if nothing was
//! acknowledged within the retransmission timeout. The peer acknowledges a segment when it has
//! *received* it, and again when it has *consumed* it, which is when its owner reads the frame.

use crate::base::time::doubled;
use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use super::packet::{Ack, FrameSegment, WINDOW_SEGMENTS};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{check_consecutive, ensure};

/// The segments that a channel has yet to deliver, and the estimates that decide when to send them.
#[derive(Debug)]
pub(super) struct Sender {
    /// The largest size of a segment's data.
    pub(super) segment_bytes: usize,
    /// The rest of the frame that is being sent.
    unsent: Option<Bytes>,
    /// The segments that the peer has not consumed, with consecutive numbers.
    window: VecDeque<Sent>,
    /// The number of the next new segment.
    next_number: u64,
    /// The number of transmissions so far, including repeated ones. It also numbers them, from 1.
    transmissions: u64,
    /// The number of the latest transmission that has been acknowledged.
    newest_acknowledged: u64,
    /// The time from which the retransmission timeout runs: that of the last new acknowledgement,
    /// of the last timeout, or of the first transmission after a pause.
    progress_at: Duration,
    round_trip: RoundTrip,
    congestion: Congestion,
}

/// A segment in the window.
#[derive(Debug)]
struct Sent {
    segment: FrameSegment,
    state: State,
    /// The number of the segment's last transmission, or 0 before the first.
    transmission: u64,
    sent_at: Duration,
    /// Whether the segment was sent more than once.
    is_repeated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The segment waits for its first or a further transmission.
    Due,
    InFlight,
    /// The peer has the segment, but may not have consumed it.
    Received,
}

/// The estimate of the round trip, with the usual smoothing of TCP.
#[derive(Debug)]
struct RoundTrip {
    mean: Duration,
    deviation: Duration,
    /// Whether an acknowledgement has replaced the initial estimate.
    is_measured: bool,
    /// The number of timeouts since the last measurement.
    timeouts: u32,
}

/// The limit of segments in flight. Only heavy loss lowers it, because a few lost datagrams say
/// little about the length of a queue.
#[derive(Debug)]
struct Congestion {
    limit: usize,
    /// The numbers of transmissions that were received and lost in the current round. A round ends
    /// after `limit` of them.
    received: usize,
    lost: usize,
    /// Whether the limit has held back a segment in this round.
    was_reached: bool,
    /// Whether loss has ever lowered the limit. From then on, a round raises it by an eighth
    /// instead of doubling it.
    has_overflowed: bool,
}

impl Sender {
    pub(super) fn new(segment_bytes: usize, round_trip: Duration) -> Self {
        Self {
            segment_bytes,
            unsent: None,
            window: VecDeque::new(),
            next_number: 0,
            transmissions: 0,
            newest_acknowledged: 0,
            progress_at: Duration::ZERO,
            round_trip: RoundTrip::new(round_trip.min(ESTIMATE_MAX)),
            congestion: Congestion {
                limit: IN_FLIGHT_FIRST,
                received: 0,
                lost: 0,
                was_reached: false,
                has_overflowed: false,
            },
        }
    }

    /// Records which segments the peer has received, and drops those that it has consumed.
    pub(super) fn acknowledge(&mut self, ack: &Ack, now: Duration) {
        // The peer cannot have consumed a segment that does not exist yet.
        if ack.next > self.next_number {
            return;
        }

        let mut sample = None;
        for sent in &mut self.window {
            if sent.state == State::Received || !ack.covers(sent.segment.number) {
                continue;
            }
            // A segment that is due again has already been counted as lost.
            if sent.state == State::InFlight {
                self.congestion.count_received();
            }
            // A repeated segment gives no sample of the round trip, because the acknowledgement may
            // be for any of its copies.
            if !sent.is_repeated {
                sample = Some(now.saturating_sub(sent.sent_at));
            }
            sent.state = State::Received;
            self.newest_acknowledged = self.newest_acknowledged.max(sent.transmission);
            self.progress_at = now;
        }
        if let Some(sample) = sample {
            self.round_trip.measure(sample);
        }

        while self.window.front().is_some_and(|sent| sent.segment.number < ack.next) {
            self.window.pop_front();
        }
        if self.window.is_empty() {
            // Free the memory, because a member may have thousands of idle clients.
            self.window.shrink_to(IN_FLIGHT_MIN);
        }
    }

    /// Returns the segments to send now: first the lost ones, and then new ones. `next_frame`
    /// supplies a frame when the previous one has been cut up completely.
    pub(super) fn transmit(
        &mut self,
        now: Duration,
        mut next_frame: impl FnMut() -> Option<Bytes>,
    ) -> Vec<FrameSegment> {
        self.detect_losses(now);
        let in_flight = self.window.iter().filter(|sent| sent.state == State::InFlight).count();
        let room = self.congestion.limit.saturating_sub(in_flight);

        let mut segments = Vec::new();
        for position in 0..WINDOW_SEGMENTS {
            if segments.len() == room {
                self.congestion.was_reached = true;
                break;
            }
            if position == self.window.len() && !self.extend_window(&mut next_frame) {
                break;
            }
            let sent = &mut self.window[position];
            if sent.state == State::Due {
                self.transmissions += 1;
                sent.is_repeated = sent.transmission > 0;
                sent.transmission = self.transmissions;
                sent.sent_at = now;
                sent.state = State::InFlight;
                segments.push(sent.segment.clone());
            }
        }

        // The timeout must not count the time in which nothing was in flight.
        if in_flight == 0 && !segments.is_empty() {
            self.progress_at = now;
        }
        segments
    }

    /// Returns the next time at which a segment counts as lost, if any is outstanding.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let overtaken = self.window.iter().filter_map(|sent| self.lost_at(sent));
        overtaken.chain(self.timeout_at()).min()
    }

    /// Returns whether the rest of a frame waits for the acknowledgement of earlier segments.
    #[cfg(feature = "sim")]
    pub(super) fn is_within_frame(&self) -> bool {
        self.unsent.is_some()
    }

    /// Appends the next segment. Returns `false` if there is nothing to send.
    fn extend_window(&mut self, next_frame: impl FnOnce() -> Option<Bytes>) -> bool {
        let Some(mut rest) = self.unsent.take().or_else(next_frame) else { return false };
        let bytes = rest.split_to(rest.len().min(self.segment_bytes));
        self.window.push_back(Sent {
            segment: FrameSegment { number: self.next_number, bytes, ends_frame: rest.is_empty() },
            state: State::Due,
            transmission: 0,
            sent_at: Duration::ZERO,
            is_repeated: false,
        });
        self.next_number += 1;
        if !rest.is_empty() {
            self.unsent = Some(rest);
        }
        true
    }

    /// Makes the segments that count as lost due again. After a timeout, that is all in flight.
    fn detect_losses(&mut self, now: Duration) {
        let has_timed_out = self.timeout_at().is_some_and(|at| at <= now);
        for position in 0..self.window.len() {
            let sent = &self.window[position];
            let is_lost = has_timed_out || self.lost_at(sent).is_some_and(|at| at <= now);
            if sent.state == State::InFlight && is_lost {
                self.window[position].state = State::Due;
                self.congestion.count_lost();
            }
        }
        if has_timed_out {
            self.round_trip.timeouts += 1;
            self.progress_at = now;
            // The peer may have all segments, and its report that it has consumed them may be lost.
            // Nothing is in flight then, so repeat one segment to make the peer report again.
            self.window[0].state = State::Due;
        }
    }

    /// Returns the time at which a segment that a later one has overtaken counts as lost.
    fn lost_at(&self, sent: &Sent) -> Option<Duration> {
        let is_overtaken =
            sent.state == State::InFlight && sent.transmission < self.newest_acknowledged;
        if !is_overtaken {
            return None;
        }
        Some(sent.sent_at.saturating_add(self.round_trip.with_reordering()))
    }

    fn timeout_at(&self) -> Option<Duration> {
        if self.window.is_empty() {
            return None;
        }
        Some(self.progress_at.saturating_add(self.round_trip.timeout()))
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let count = self.window.len();
        ensure!(
            count <= WINDOW_SEGMENTS,
            "{count} segments are outstanding, more than {WINDOW_SEGMENTS}"
        );
        let next = self.next_number;
        let end = self.window.back().map_or(next, |sent| sent.segment.number + 1);
        ensure!(end == next, "the outstanding segments end at {end} instead of {next}");
        let numbers = self.window.iter().map(|sent| sent.segment.number);
        check_consecutive("the outstanding segments", numbers)
    }
}

impl RoundTrip {
    fn new(estimate: Duration) -> Self {
        Self { mean: estimate, deviation: estimate / 2, is_measured: false, timeouts: 0 }
    }

    fn measure(&mut self, sample: Duration) {
        if !self.is_measured {
            *self = Self { is_measured: true, ..Self::new(sample) };
        }
        // The weights are those of RFC 6298, as is the factor of 4 in `timeout`.
        self.deviation = (self.deviation * 3 + self.mean.abs_diff(sample)) / 4;
        self.mean = (self.mean * 7 + sample) / 8;
        self.timeouts = 0;
    }

    /// Returns the round trip plus a margin, so that a reordered segment is not mistaken for a lost
    /// one.
    fn with_reordering(&self) -> Duration {
        self.mean + (self.mean / 4).max(2 * self.deviation).max(REORDERING_MIN)
    }

    /// Returns the retransmission timeout, which doubles with each consecutive timeout.
    fn timeout(&self) -> Duration {
        let first = self.mean + (4 * self.deviation).max(MARGIN_MIN);
        let backed_off = doubled(first, self.timeouts);
        // On a long link, even the first timeout exceeds `BACKOFF_MAX`.
        backed_off.min(BACKOFF_MAX).max(first)
    }
}

impl Congestion {
    fn count_received(&mut self) {
        self.received += 1;
        self.adjust_after_round();
    }

    fn count_lost(&mut self) {
        self.lost += 1;
        self.adjust_after_round();
    }

    /// Adjusts the limit and starts the next round, if the current one is complete.
    fn adjust_after_round(&mut self) {
        if self.received + self.lost < self.limit {
            return;
        }

        // The loss of more than an eighth of a round is taken as the overflow of a queue.
        let is_heavy_loss = self.lost > (self.limit / 8).max(1);
        if is_heavy_loss {
            // The received segments show how much the path can carry, so halving goes no further
            // than to three quarters of them.
            self.limit = (self.limit / 2).max(self.received / 4 * 3).max(IN_FLIGHT_MIN);
            self.has_overflowed = true;
        } else if self.was_reached {
            // Only a limit that was reached has been tested. An unused one would grow without
            // bound.
            let growth = if self.has_overflowed { self.limit.div_ceil(8) } else { self.limit };
            self.limit = WINDOW_SEGMENTS.min(self.limit + growth);
        }
        self.received = 0;
        self.lost = 0;
        self.was_reached = false;
    }
}

/// The initial and the lowest limit of segments in flight.
const IN_FLIGHT_FIRST: usize = 16;
const IN_FLIGHT_MIN: usize = 8;
/// The highest initial estimate of the round trip. A handshake that took longer has probably lost a
/// packet.
const ESTIMATE_MAX: Duration = Duration::from_millis(300);
/// The least time beyond the round trip that an overtaken segment gets to arrive.
const REORDERING_MIN: Duration = Duration::from_millis(2);
/// The least time beyond the round trip that the peer's loop gets to respond.
const MARGIN_MIN: Duration = Duration::from_millis(25);
/// The longest retransmission timeout that doubling leads to. It is short, so that a channel
/// resumes soon after an outage.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            // With one byte in each segment, the frame becomes the segments 0, 1 and 2.
            let mut sender = Sender::new(1, Duration::ZERO);
            let mut frame = Some(Bytes::from("abc"));
            sender.transmit(Duration::ZERO, || frame.take());
            sender
        };
        // Each case has a part of the expected error, and a change that breaks an invariant.
        assert_detected::<Sender>(
            valid,
            Sender::check_invariants,
            &[
                ("end at 3 instead of 4", |sender| sender.next_number += 1),
                ("not consecutive", |sender| sender.window.swap(0, 1)),
                ("more than", |sender| {
                    for _ in 0..WINDOW_SEGMENTS {
                        sender.extend_window(|| Some("d".into()));
                    }
                }),
            ],
        );
    }
}
