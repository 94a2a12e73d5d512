//! Holds back the appends and forwarded commands that have overtaken earlier ones
//! (docs/design/frames.md, "Order").
//!
//! The position of a frame is the log index of an append, or the number of a forwarded request.
//!
//! Invariant: frames are only delayed or dropped, as the network may do, and are bounded in number
//! and size. The first frame of each sender is bounded in age, and the others wait only for it.
//! Checked by `check_invariants`.

use std::collections::BTreeMap;

#[cfg(any(test, feature = "sim"))]
use crate::base::{
    config::Config,
    invariant::{SCAN_MAX, check_total, ensure},
};
use crate::{
    base::{
        collections::{SlabMap, SmallMap},
        id::{Incarnation, NodeId},
    },
    core::{
        consensus::is_append,
        node::Node,
        wire::{Body, ChangeAsk, FRAME_BYTES_MAX, Forward, Frame},
    },
};

/// The frames that wait for earlier frames of their senders.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Order {
    /// The frames by sender, position and order of arrival.
    held: SlabMap<(NodeId, u64, u64), Held>,
    /// Invariant: the total size of `held`. Checked by `check_invariants`.
    bytes: usize,
    /// The number of frames held so far, which makes the keys of `held` unique.
    arrivals: u64,
    /// For the senders in `held`, the tick at which any frame of theirs has last arrived.
    last_arrivals: BTreeMap<NodeId, u64>,
    /// On the leader, the newest request of each member that has been processed.
    newest_requests: SmallMap<NodeId, RequestPosition>,
}

/// A frame that waits for an earlier one.
#[derive(Debug)]
struct Held {
    frame: Frame,
    bytes: usize,
    /// The tick at which the frame arrived.
    arrival_tick: u64,
    /// The id of the sender's newest split frame that was incomplete when this one arrived.
    newest_incomplete: Option<u64>,
}

/// The position of a request that a member has forwarded to the leader.
#[derive(Clone, Copy, Debug)]
struct RequestPosition {
    sender: Incarnation,
    term: u64,
    number: u64,
}

impl Node {
    /// Returns `frame` if it can be handled now. If it has to wait for an earlier frame of `peer`,
    /// holds it and returns `None`. `bytes` is its encoded size.
    pub(super) fn hold_if_early(
        &mut self,
        peer: NodeId,
        frame: Frame,
        bytes: usize,
    ) -> Option<Frame> {
        let tick = self.clock.tick;
        let Some(position) = self.early_position(&frame) else {
            if let Some(last_arrival) = self.order.last_arrivals.get_mut(&peer) {
                *last_arrival = tick;
            }
            self.note_request(&frame);
            return Some(frame);
        };
        let newest_incomplete = self.fragments.incomplete(peer).map(|ids| *ids.end());
        let order = &mut self.order;
        order.arrivals += 1;
        order.bytes += bytes;
        let held = Held { frame, bytes, arrival_tick: tick, newest_incomplete };
        order.last_arrivals.insert(peer, tick);
        order.held.insert((peer, position, order.arrivals), held);
        None
    }

    /// Takes a frame that need not wait any longer.
    pub(super) fn take_held(&mut self) -> Option<Frame> {
        let mut first = self.order.held.first_key_value();
        while let Some((&key @ (peer, ..), held)) = first {
            if self.is_due(peer, held) {
                let Held { frame, bytes, .. } = self.order.held.remove(&key)?;
                self.order.bytes -= bytes;
                self.note_request(&frame);
                return Some(frame);
            }
            // The other frames of this sender wait for its first one, so skip to the next sender.
            first = self.order.held.range((peer, u64::MAX, u64::MAX)..).next();
        }
        None
    }

    /// Drops the frames of senders that have missed two heartbeats, and handles those that are due.
    ///
    /// A frame of a dead leader would otherwise be handled late, and delay the election.
    pub(in crate::core::node) fn tick_order(&mut self) {
        let silence_max = 2 * u64::from(self.config.heartbeat_ticks);
        let Order { held, bytes, last_arrivals, .. } = &mut self.order;
        last_arrivals.retain(|_, last_arrival| self.clock.tick - *last_arrival <= silence_max);
        held.retain(|(peer, ..), _| last_arrivals.contains_key(peer));
        *bytes = held.values().map(|held| held.bytes).sum();
        if held.is_empty() {
            last_arrivals.clear();
        }
        self.handle_held_frames();
    }

    /// Returns whether a held frame must be released, because its gap has closed, it has waited
    /// long enough, or too much is held.
    fn is_due(&self, peer: NodeId, held: &Held) -> bool {
        // If an earlier split frame still lacks pieces, that frame may be the missing one, and it
        // gets the time for a retransmission. Split frames are numbered in the order in which they
        // are sent, so one with an id above `newest_incomplete` has begun after the held frame, and
        // cannot be the missing one.
        let oldest_incomplete = self.fragments.incomplete(peer).map(|ids| *ids.start());
        let awaits_pieces =
            oldest_incomplete.is_some() && oldest_incomplete <= held.newest_incomplete;
        let ticks = self.clock.tick - held.arrival_tick;
        let has_expired = if awaits_pieces {
            self.config.link_ticks(ticks) > REPAIR_LINK_TICKS
        } else {
            ticks > REORDERING_TICKS
        };
        has_expired
            || self.order.held.len() > FRAMES_MAX
            || self.order.bytes > FRAME_BYTES_MAX
            || self.early_position(&held.frame).is_none()
    }

    /// Returns the position of a frame among those of its sender, if an earlier one is missing.
    ///
    /// The first frames of a term never wait, so that a failover is not delayed.
    fn early_position(&self, frame: &Frame) -> Option<u64> {
        let term = self.consensus.term();
        if let Body::Raft(message) = &frame.body {
            // `index` is that of the entry before the append. Until this member's log has an entry
            // of this term, the leader is still searching for the end of that log, and needs the
            // rejection at once.
            let is_early = is_append(message)
                && message.index > self.consensus.last_index()
                && message.term == term
                && self.consensus.last_term() == term;
            return if is_early { Some(message.index) } else { None };
        }

        let request = RequestPosition::of(frame).filter(|request| request.term == term)?;
        let newest = self.order.newest_requests.get(&frame.from)?;
        let is_early = request.follows(newest) && request.number - newest.number > 1;
        if is_early { Some(request.number) } else { None }
    }

    /// Records the number of a request that is about to be handled, to detect a gap after it.
    fn note_request(&mut self, frame: &Frame) {
        let Some(request) = RequestPosition::of(frame) else { return };
        let members = &self.membership.members;
        // A request of another term is dropped anyway. Leaving out the senders that are not members
        // bounds the map.
        if request.term != self.consensus.term() || !members.contains_key(&frame.from) {
            return;
        }
        let requests = &mut self.order.newest_requests;
        // A late copy of an earlier request must not lower the recorded number.
        if !requests.get(&frame.from).is_some_and(|newest| newest.follows(&request)) {
            requests.insert(frame.from, request);
        }
        // Forget the members that have been removed.
        if requests.len() > members.len() {
            requests.retain(|member, _| members.contains_key(member));
        }
    }
}

impl Order {
    #[cfg(any(test, feature = "sim"))]
    pub(in crate::core::node) fn check_invariants(
        &self,
        config: &Config,
        tick: u64,
    ) -> Result<(), String> {
        let count = self.held.len();
        let bytes = self.bytes;
        ensure!(count <= FRAMES_MAX, "{count} frames are held, more than {FRAMES_MAX}");
        ensure!(bytes <= FRAME_BYTES_MAX, "{bytes} bytes are held, more than {FRAME_BYTES_MAX}");
        check_total(
            "the size of the held frames",
            bytes,
            self.held.values().map(|held| held.bytes),
        )?;
        // Only the first frame of each sender is bounded in age.
        let mut previous = None;
        for (&(peer, ..), held) in self.held.iter().take(SCAN_MAX) {
            let is_first = previous.replace(peer) != Some(peer);
            let ticks = tick - held.arrival_tick;
            let has_expired = is_first && config.link_ticks(ticks) > REPAIR_LINK_TICKS;
            ensure!(!has_expired, "a frame of member {peer} has been held for {ticks} ticks");
        }
        Ok(())
    }
}

impl RequestPosition {
    /// Returns the position of `frame`, if it is a forwarded request.
    fn of(frame: &Frame) -> Option<Self> {
        let (Body::Forward(Forward { term, number, .. })
        | Body::ChangeAsk(ChangeAsk { term, number, .. })
        | Body::TransferAsk { term, number, .. }) = frame.body
        else {
            return None;
        };
        Some(Self { sender: frame.incarnation, term, number })
    }

    /// Returns whether this is a later request of the same boot and term as `other`.
    fn follows(&self, other: &Self) -> bool {
        self.sender == other.sender && self.term == other.term && self.number > other.number
    }
}

/// The maximum number of held frames, of all senders together. Their total size is limited too, to
/// that of the largest frame (`FRAME_BYTES_MAX`).
const FRAMES_MAX: usize = 8_192;
/// The wait for a frame that was only overtaken. Such a frame arrives within a whole tick.
const REORDERING_TICKS: u64 = 1;
/// The wait for a split frame that lacks pieces. It covers the loss of a piece and of the request
/// to resend it, on the longest supported round trip.
const REPAIR_LINK_TICKS: u64 = 30;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;
    use crate::core::node::tests::{Cluster, id};

    #[test]
    fn broken_invariants_are_detected() {
        let mut cluster = Cluster::new(1);
        let config = cluster.config(id(1));
        // Any frame will do. It is held with 10 bytes since tick 100, which is also the tick of the
        // check. Its key has the sender, an arbitrary position and the order of arrival.
        let message = cluster.node(id(1)).frame(id(2), Body::DigestAsk { index: 1 });
        let valid = || {
            let frame = Frame::decode(&message.bytes, usize::MAX).expect("it is valid");
            let held = Held { frame, bytes: 10, arrival_tick: 100, newest_incomplete: None };
            Order { held: [((id(1), 5, 1), held)].into(), bytes: 10, ..Order::default() }
        };
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<Order>(
            valid,
            |order| order.check_invariants(&config, 100),
            &[
                ("recorded as 11, but is 10", |order| order.bytes += 1),
                ("bytes are held", |order| order.bytes += FRAME_BYTES_MAX),
                ("for 100 ticks", |order| {
                    for held in order.held.values_mut() {
                        held.arrival_tick = 0;
                    }
                }),
            ],
        );
    }
}
