//! The sender's side: splits frames, and retains them for requests of missing pieces
//! (docs/design/frames.md, "Fragments").
//!
//! Times are in link ticks (`Config::link_ticks`).
//!
//! If the receiver requests many pieces of one burst, the sender assumes that the queue is short,
//! and that further bursts would displace the requested pieces from it. It then lets the receiver
//! pull large frames, but only for a fixed period, because pulling needs more round trips.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{BYTES_MAX, FRAMES_MAX, RETAINED_TICKS, WINDOW_FIRST, transfer_ticks};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{check_total, ensure};
use crate::{
    base::id::NodeId,
    core::{
        node::Message,
        wire::{Fragment, MISSING_MAX, Split},
    },
};

/// The split frames that a node has sent.
#[derive(Debug)]
pub(super) struct OutgoingFrames {
    /// The transport's size limit.
    limit: Option<usize>,
    /// The id of the next split frame. It starts at a hash of the boot nonce, so that the ids of
    /// two boots are far apart even in a simulation whose nonces count up.
    ///
    /// Invariant: it is even, because an odd id marks a frame that the receiver must pull. Checked
    /// by `check_invariants`.
    next_id: u64,
    tick: u64,
    /// The split frames, from the least to the most recently used.
    pub(super) frames: VecDeque<Sent>,
    /// Invariant: the total size of `frames`. Checked by `check_invariants`.
    pub(super) bytes: usize,
    /// The peers that have recently lost much of a burst, each with the tick of the last request
    /// that has shown such a loss.
    congested: BTreeMap<NodeId, u64>,
}

/// A split frame that is retained for requests of its pieces.
#[derive(Debug)]
pub(super) struct Sent {
    to: NodeId,
    split: Split,
    frame: Bytes,
    /// The tick at which the frame was sent, or a piece of it was last requested.
    used_tick: u64,
    /// The number of pieces that have been requested, or `None` if they were not sent in a burst.
    requested_pieces: Option<usize>,
}

impl OutgoingFrames {
    pub(super) fn new(limit: Option<usize>, nonce: u64) -> Self {
        Self {
            limit,
            // The factor, 2^64 divided by the golden ratio, spreads consecutive nonces. Clearing
            // the lowest bit makes the id even.
            next_id: nonce.wrapping_mul(0x9e37_79b9_7f4a_7c15) & !1,
            tick: 0,
            frames: VecDeque::new(),
            bytes: 0,
            congested: BTreeMap::new(),
        }
    }

    /// Queues a frame. One above the limit is split and retained.
    pub(super) fn send(&mut self, message: Message, out: &mut Vec<Message>) {
        match self.limit {
            Some(limit) if message.bytes.len() > limit => self.send_split(message, limit, out),
            _ => out.push(message),
        }
    }

    fn send_split(&mut self, message: Message, limit: usize, out: &mut Vec<Message>) {
        let is_pull_only = self
            .congested
            .get(&message.to)
            .is_some_and(|loss_tick| self.tick - loss_tick <= PULL_ONLY_TICKS);
        if self.is_being_pulled(&message, is_pull_only) {
            // This is a retransmission of a frame that is still on its way.
            return;
        }

        let burst = Split::new(self.next_id, message.bytes.len(), limit);
        self.next_id = self.next_id.wrapping_add(2);
        // On a congested link, a large burst would displace the pieces that have been requested.
        let is_burst = !is_pull_only || burst.pieces() as usize <= WINDOW_FIRST;
        let split = if is_burst { burst } else { burst.pulled() };
        let sent = Sent {
            to: message.to,
            split,
            frame: message.bytes,
            used_tick: self.tick,
            requested_pieces: if is_burst { Some(0) } else { None },
        };
        // The last piece alone makes the receiver request the others.
        let first = if is_burst { 0 } else { split.pieces() - 1 };
        out.extend((first..split.pieces()).filter_map(|index| sent.piece(index)));

        self.bytes += split.frame_bytes;
        self.frames.push_back(sent);
        while self.bytes > BYTES_MAX || self.frames.len() > FRAMES_MAX {
            self.forget_oldest();
        }
    }

    /// Returns `true` if the receiver is fetching the pieces of an identical frame on request.
    fn is_being_pulled(&self, message: &Message, is_pull_only: bool) -> bool {
        let newest_first = self.frames.iter().rev();
        let mut active = newest_first.take_while(|sent| self.tick - sent.used_tick <= ACTIVE_TICKS);
        active.any(|sent| {
            // A burst of which nothing was requested may have been lost entirely, so its copy is
            // sent, unless the link cannot take bursts now.
            let is_pulled = is_pull_only || sent.requested_pieces != Some(0);
            is_pulled && sent.to == message.to && sent.frame == message.bytes
        })
    }

    /// Sends the requested pieces of a frame, if it is still retained.
    pub(super) fn resend(&mut self, to: NodeId, id: u64, indexes: &[u32], out: &mut Vec<Message>) {
        let at = self.frames.iter().position(|sent| (sent.to, sent.split.id) == (to, id));
        let Some(mut sent) = at.and_then(|at| self.frames.remove(at)) else { return };
        out.extend(indexes.iter().filter_map(|index| sent.piece(*index)));

        // Only the losses of a burst show congestion. The first request does not count as proof,
        // because reordering can cause it, and neither does the loss of a few pieces.
        if let Some(requested) = &mut sent.requested_pieces {
            let is_first = *requested == 0;
            *requested = requested.saturating_add(indexes.len());
            // The loss of a quarter of the pieces does not count as congestion. This tolerance is
            // at least the pieces of the receiver's first round, and at most those that fit in one
            // request.
            let tolerated = (sent.split.pieces() as usize / 4).clamp(WINDOW_FIRST, MISSING_MAX);
            if !is_first && *requested > tolerated {
                self.congested.insert(to, self.tick);
            }
        }

        sent.used_tick = self.tick;
        self.frames.push_back(sent);
    }

    /// Discards the frames that are no longer used, and old signs of congestion.
    pub(super) fn tick(&mut self) {
        self.tick += 1;
        let tick = self.tick;
        while self.frames.front().is_some_and(|sent| tick - sent.used_tick > sent.retained_ticks())
        {
            self.forget_oldest();
        }
        self.congested.retain(|_, loss_tick| tick - *loss_tick <= CONGESTED_TICKS);
    }

    pub(super) fn congested(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.congested.keys().copied()
    }

    fn forget_oldest(&mut self) {
        if let Some(oldest) = self.frames.pop_front() {
            self.bytes -= oldest.frame.len();
        }
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        ensure!(
            self.next_id.is_multiple_of(2),
            "the id {} of the next split frame is odd",
            self.next_id
        );
        let count = self.frames.len();
        let bytes = self.bytes;
        ensure!(count <= FRAMES_MAX, "{count} frames are retained, more than {FRAMES_MAX}");
        ensure!(bytes <= BYTES_MAX, "{bytes} bytes are retained, more than {BYTES_MAX}");
        // A frame expires only after the older ones, which may be larger.
        let ticks_max = RETAINED_TICKS.max(transfer_ticks(BYTES_MAX));
        let ticks = self.frames.front().map_or(0, |oldest| self.tick - oldest.used_tick);
        ensure!(ticks <= ticks_max, "an unused frame has been retained for {ticks} ticks");
        let sizes = self.frames.iter().map(|sent| sent.frame.len());
        check_total("the size of the retained frames", bytes, sizes)
    }
}

impl Sent {
    /// Returns the least time for which the frame is kept without use. It grows with the size,
    /// because the receiver requests the lost last pieces of a burst only after the earlier ones
    /// have left the transport's queue.
    fn retained_ticks(&self) -> u64 {
        RETAINED_TICKS.max(transfer_ticks(self.frame.len()))
    }

    fn piece(&self, index: u32) -> Option<Message> {
        let bytes = self.frame.slice(self.split.range(index)?);
        Some(Message::new(self.to, Fragment::Piece { frame: self.split, index, bytes }.encode()))
    }
}

/// The time after its last use for which a frame counts as being on its way, so that an identical
/// one is not sent.
const ACTIVE_TICKS: u64 = 2;
/// The time after a heavy loss for which large frames are only pulled. The sender then tries a
/// burst again, because pulling takes more round trips.
const PULL_ONLY_TICKS: u64 = 20;
/// The time after a heavy loss for which the link is reported as congested, so that Raft sends less
/// on it. This spans several attempts at a burst.
const CONGESTED_TICKS: u64 = 200;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            // A frame of 1,000 bytes exceeds the limit of 256, and is retained. The nonce is
            // arbitrary.
            let mut outgoing = OutgoingFrames::new(Some(256), 7);
            let message = Message::new(NodeId::new(2).expect("not 0"), vec![0; 1_000].into());
            outgoing.send(message, &mut Vec::new());
            outgoing
        };
        // Each row has a part of the expected error, and the corruption that causes it.
        assert_detected::<OutgoingFrames>(
            valid,
            OutgoingFrames::check_invariants,
            &[
                ("is odd", |outgoing| outgoing.next_id += 1),
                ("recorded as 1001, but is 1000", |outgoing| outgoing.bytes += 1),
                ("bytes are retained", |outgoing| outgoing.bytes += BYTES_MAX),
                ("has been retained", |outgoing| outgoing.tick = u64::MAX),
            ],
        );
    }
}
