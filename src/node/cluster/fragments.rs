//! Splitting and reassembly of frames that exceed the transport's size limit
//! (docs/design/frames.md, "Fragments").
//!
//! A frame is normally sent in one burst. A transport with a short queue drops the tail of every
//! such burst, so after a loss the receiver pulls the pieces instead, at a pace that it adapts.
//!
//! Invariant: retained and incomplete frames are each bounded in number, size and age.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::{
    id::NodeId,
    node::Message,
    wire::{FRAME_BYTES_MAX, Fragment, FrameError, MISSING_MAX, Split},
};

#[derive(Debug)]
pub(in crate::node) struct Fragments {
    /// The transport's size limit.
    limit: Option<usize>,
    /// It starts at the boot nonce, so that ids differ between boots.
    next_id: u64,
    tick: u64,
    /// The split frames, from the least to the most recently used.
    sent: VecDeque<Sent>,
    sent_bytes: usize,
    /// The peers that have recently requested pieces, each with the tick of its last request.
    congested: BTreeMap<NodeId, u64>,
    incomplete: BTreeMap<(NodeId, Split), Incomplete>,
    incomplete_bytes: usize,
    /// The frame that is being pulled from each sender. Invariant: it is in `incomplete`.
    pulls: BTreeMap<NodeId, Pull>,
    /// The frames that were completed last. Late duplicates of their pieces are ignored.
    completed: VecDeque<(NodeId, Split)>,
}

#[derive(Debug)]
struct Sent {
    to: NodeId,
    split: Split,
    frame: Bytes,
    used_tick: u64,
}

#[derive(Debug, Default)]
struct Incomplete {
    pieces: BTreeMap<u32, Bytes>,
    /// The memory that the pieces use.
    bytes: usize,
    /// No piece below this index is missing.
    first_missing: u32,
    progress_tick: u64,
}

#[derive(Clone, Copy, Debug)]
struct Pull {
    split: Split,
    /// The number of pieces per request.
    window: usize,
    /// The last piece of the latest request.
    awaited: u32,
    requested_tick: u64,
    /// The number of consecutive requests that have timed out without any progress.
    failures: u32,
}

impl Fragments {
    pub(in crate::node) fn new(limit: Option<usize>, nonce: u64) -> Self {
        Self {
            limit,
            next_id: nonce,
            tick: 0,
            sent: VecDeque::new(),
            sent_bytes: 0,
            congested: BTreeMap::new(),
            incomplete: BTreeMap::new(),
            incomplete_bytes: 0,
            pulls: BTreeMap::new(),
            completed: VecDeque::new(),
        }
    }

    /// Queues a frame, in pieces if it exceeds the limit.
    pub(in crate::node) fn send(&mut self, message: Message, out: &mut Vec<Message>) {
        let Some(limit) = self.limit.filter(|limit| message.bytes.len() > *limit) else {
            return out.push(message);
        };
        let is_congested = self.congested.contains_key(&message.to);
        let mut recent = self.sent.iter().rev().take_while(|it| self.tick - it.used_tick <= 2);
        if is_congested && recent.any(|it| it.to == message.to && it.frame == message.bytes) {
            // This is a retransmission of a frame that is still on its way.
            return;
        }
        let split = Split::new(self.next_id, message.bytes.len(), limit);
        self.next_id = self.next_id.wrapping_add(1);
        let sent = Sent { to: message.to, split, frame: message.bytes, used_tick: self.tick };
        // The last piece alone makes the receiver request the others.
        let is_pulled = is_congested && split.pieces() as usize > WINDOW_FIRST;
        let first = if is_pulled { split.pieces() - 1 } else { 0 };
        out.extend((first..split.pieces()).filter_map(|index| sent.piece(index)));
        self.sent_bytes += split.frame_bytes;
        self.sent.push_back(sent);
        while self.sent_bytes > BYTES_MAX || self.sent.len() > FRAMES_MAX {
            self.forget_oldest_sent();
        }
    }

    /// Processes a message from the transport. Returns the frame that it is or completes.
    pub(in crate::node) fn receive(
        &mut self,
        from: NodeId,
        message: Bytes,
        out: &mut Vec<Message>,
    ) -> Result<Option<Bytes>, FrameError> {
        Ok(match Fragment::decode(&message)? {
            None => Some(message),
            Some(Fragment::Piece { frame, index, bytes }) => {
                self.add_piece((from, frame), index, &bytes, out)
            }
            Some(Fragment::Missing { id, indexes }) => {
                self.resend(from, id, &indexes, out);
                None
            }
        })
    }

    /// Discards old frames, and requests the pieces of those that have stalled.
    pub(in crate::node) fn tick(&mut self, out: &mut Vec<Message>) {
        self.tick += 1;
        let tick = self.tick;
        while self.sent.front().is_some_and(|it| tick - it.used_tick > RETAINED_TICKS) {
            self.forget_oldest_sent();
        }
        self.congested.retain(|_, since| tick - *since <= RETAINED_TICKS);
        let progress = self.incomplete.iter().map(|(key, it)| (*key, it.progress_tick));
        let stalled: Vec<_> = progress.filter(|(_, progress)| tick - progress > 1).collect();
        for ((from, split), progress_tick) in stalled {
            match self.pulls.get(&from).copied() {
                Some(pull) if pull.split == split && tick - pull.requested_tick > 1 => {
                    let has_progressed = progress_tick >= pull.requested_tick;
                    let failures = if has_progressed { 0 } else { pull.failures + 1 };
                    if failures > FAILURES_MAX {
                        // The sender no longer has it.
                        self.take_incomplete((from, split));
                    } else {
                        self.pull((from, split), pull.window.div_ceil(2), failures, out);
                    }
                }
                Some(pull) if pull.split == split => {}
                _ if tick - progress_tick > RETAINED_TICKS => {
                    self.take_incomplete((from, split));
                }
                None => self.pull((from, split), WINDOW_FIRST, 0, out),
                Some(_) => {}
            }
        }
    }

    fn add_piece(
        &mut self,
        key: (NodeId, Split),
        index: u32,
        piece: &[u8],
        out: &mut Vec<Message>,
    ) -> Option<Bytes> {
        let (from, split) = key;
        if !self.incomplete.contains_key(&key) && self.completed.contains(&key) {
            return None;
        }
        let incomplete = self.incomplete.entry(key).or_default();
        if incomplete.pieces.contains_key(&index) {
            return None;
        }
        // Copied, because the message may keep a much larger buffer of the transport alive.
        incomplete.pieces.insert(index, Bytes::copy_from_slice(piece));
        incomplete.bytes += piece.len() + PIECE_OVERHEAD_BYTES;
        self.incomplete_bytes += piece.len() + PIECE_OVERHEAD_BYTES;
        incomplete.progress_tick = self.tick;
        if incomplete.pieces.len() == split.pieces() as usize {
            return self.complete(key, out);
        }
        match self.pulls.get(&from) {
            Some(pull) if (pull.split, pull.awaited) == (split, index) => {
                self.pull(key, MISSING_MAX.min(pull.window + 1), 0, out);
            }
            None if index + 1 == split.pieces() => self.pull(key, WINDOW_FIRST, 0, out),
            _ => {}
        }
        while self.incomplete_bytes > BYTES_MAX || self.incomplete.len() > FRAMES_MAX {
            let all = self.incomplete.iter();
            let (&stalest, _) = all.min_by_key(|(_, it)| (it.progress_tick, it.bytes))?;
            self.take_incomplete(stalest);
        }
        None
    }

    /// Requests the first missing pieces of a frame.
    fn pull(&mut self, key: (NodeId, Split), window: usize, failures: u32, out: &mut Vec<Message>) {
        let (from, split) = key;
        let Some(incomplete) = self.incomplete.get_mut(&key) else { return };
        let all = incomplete.first_missing..split.pieces();
        let missing = all.filter(|index| !incomplete.pieces.contains_key(index));
        let indexes: Vec<u32> = missing.take(window).collect();
        let (Some(&first), Some(&awaited)) = (indexes.first(), indexes.last()) else { return };
        incomplete.first_missing = first;
        let requested_tick = self.tick;
        self.pulls.insert(from, Pull { split, window, awaited, requested_tick, failures });
        out.push(Message::new(from, Fragment::Missing { id: split.id, indexes }.encode()));
    }

    /// Assembles a frame. If it was pulled, continues with the sender's oldest incomplete frame.
    fn complete(&mut self, key: (NodeId, Split), out: &mut Vec<Message>) -> Option<Bytes> {
        let (from, split) = key;
        if self.completed.len() == FRAMES_MAX {
            self.completed.pop_front();
        }
        self.completed.push_back(key);
        let pull = self.pulls.get(&from).copied().filter(|it| it.split == split);
        let mut frame = Vec::with_capacity(split.frame_bytes);
        self.take_incomplete(key)?.pieces.into_values().for_each(|it| frame.extend_from_slice(&it));
        if let Some(pull) = pull {
            if let Some(&next) = self.incomplete.keys().find(|(sender, _)| *sender == from) {
                self.pull(next, pull.window, 0, out);
            }
        }
        Some(frame.into())
    }

    fn resend(&mut self, to: NodeId, id: u64, indexes: &[u32], out: &mut Vec<Message>) {
        let at = self.sent.iter().position(|it| (it.to, it.split.id) == (to, id));
        if let Some(sent) = at.and_then(|at| self.sent.remove(at)) {
            out.extend(indexes.iter().filter_map(|index| sent.piece(*index)));
            self.sent.push_back(Sent { used_tick: self.tick, ..sent });
            self.congested.insert(to, self.tick);
        }
    }

    fn take_incomplete(&mut self, key: (NodeId, Split)) -> Option<Incomplete> {
        if self.pulls.get(&key.0).is_some_and(|it| it.split == key.1) {
            self.pulls.remove(&key.0);
        }
        self.incomplete.remove(&key).inspect(|it| self.incomplete_bytes -= it.bytes)
    }

    fn forget_oldest_sent(&mut self) {
        self.sent_bytes -= self.sent.pop_front().map_or(0, |it| it.frame.len());
    }
}

impl Sent {
    fn piece(&self, index: u32) -> Option<Message> {
        let bytes = self.frame.slice(self.split.range(index)?);
        Some(Message::new(self.to, Fragment::Piece { frame: self.split, index, bytes }.encode()))
    }
}

/// The bound on the size of retained frames, and on that of incomplete ones. The largest frame fits
/// even in the smallest pieces.
const BYTES_MAX: usize = FRAME_BYTES_MAX / 2 * 3;
/// The bound on the number of retained, of incomplete and of recently completed frames.
const FRAMES_MAX: usize = 1_024;
/// An estimate of the memory that a piece uses besides its bytes.
const PIECE_OVERHEAD_BYTES: usize = 96;
/// The time for which an unused frame is kept.
const RETAINED_TICKS: u64 = 40;
/// The number of pieces in the first request. A frame with no more pieces is never pulled.
const WINDOW_FIRST: usize = 8;
/// The number of unanswered requests after which a frame is abandoned.
const FAILURES_MAX: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn id(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn frame(bytes: usize) -> Bytes {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    fn split(sender: &mut Fragments, frame: &Bytes) -> Vec<Message> {
        let mut out = Vec::new();
        sender.send(Message::new(id(2), frame.clone()), &mut out);
        out
    }

    #[test]
    fn only_frames_above_the_limit_are_split() {
        let unlimited = split(&mut Fragments::new(None, 0), &frame(100_000));
        assert_eq!(unlimited, [Message::new(id(2), frame(100_000))]);
        let mut sender = Fragments::new(Some(256), 0);
        assert_eq!(split(&mut sender, &frame(256)), [Message::new(id(2), frame(256))]);
        let lengths = split(&mut sender, &frame(257)).into_iter().map(|it| it.bytes.len());
        assert!(lengths.eq([256, 49]));
    }

    #[test]
    fn reordered_and_duplicated_pieces_give_the_frame_once() {
        let pieces = split(&mut Fragments::new(Some(300), u64::MAX), &frame(5_000));
        let mut receiver = Fragments::new(None, 0);
        let arrivals = pieces.iter().rev().flat_map(|it| [it, it]).chain(&pieces);
        let receive = |it: &Message| receiver.receive(id(1), it.bytes.clone(), &mut Vec::new());
        let frames: Vec<Bytes> = arrivals.map(receive).filter_map(Result::unwrap).collect();
        assert_eq!(frames, [frame(5_000)]);
        assert!(receiver.incomplete.is_empty() && receiver.incomplete_bytes == 0);
    }

    /// The transport carries 6 messages per round trip, and the sender keeps repeating the frame.
    #[test]
    fn a_frame_passes_a_short_queue_without_flooding_it() {
        let (mut sender, mut receiver) = (Fragments::new(Some(256), 0), Fragments::new(None, 0));
        let (large, mut requests) = (frame(70_000), Vec::<Message>::new());
        let mut sent = 0;
        for round in 0..1_000 {
            let mut pieces = Vec::new();
            for request in requests.drain(..) {
                assert!(request.bytes.len() <= 256);
                assert_eq!(sender.receive(id(2), request.bytes, &mut pieces), Ok(None));
            }
            if round % 20 == 0 {
                pieces.extend(split(&mut sender, &large));
            }
            sent += pieces.len();
            for piece in pieces.into_iter().take(6) {
                if let Some(whole) = receiver.receive(id(1), piece.bytes, &mut requests).unwrap() {
                    assert!(sent < 4 * 70_000 / 232, "{sent} pieces were sent");
                    return assert_eq!(whole, large);
                }
            }
            if round % 10 == 9 {
                sender.tick(&mut Vec::new());
                receiver.tick(&mut requests);
            }
        }
        panic!("the frame never arrived");
    }

    #[test]
    fn frames_that_never_complete_are_bounded_and_expire() {
        let (mut sender, mut receiver) = (Fragments::new(Some(256), 0), Fragments::new(None, 0));
        for _ in 0..FRAMES_MAX + 50 {
            let first = split(&mut sender, &frame(300)).remove(0);
            assert_eq!(receiver.receive(id(1), first.bytes, &mut Vec::new()), Ok(None));
        }
        assert_eq!((sender.sent.len(), receiver.incomplete.len()), (FRAMES_MAX, FRAMES_MAX));
        let piece = Bytes::from(vec![0; (16 << 20) - 24]);
        for id_of_frame in 0..2 * BYTES_MAX / piece.len() {
            let frame = Split::new(id_of_frame as u64, FRAME_BYTES_MAX, 16 << 20);
            let message = Fragment::Piece { frame, index: 0, bytes: piece.clone() }.encode();
            assert_eq!(receiver.receive(id(1), message, &mut Vec::new()), Ok(None));
            assert!(receiver.incomplete_bytes <= BYTES_MAX);
        }
        for side in [&mut sender, &mut receiver] {
            (0..2 * RETAINED_TICKS).for_each(|_| side.tick(&mut Vec::new()));
            assert_eq!((side.sent_bytes, side.incomplete_bytes), (0, 0));
        }
    }

    #[test]
    fn damaged_messages_never_panic_or_give_a_frame() {
        let mut sender = Fragments::new(Some(256), 0);
        let piece = split(&mut sender, &frame(1_000)).remove(1).bytes;
        let request = Fragment::Missing { id: 0, indexes: vec![0, 4] }.encode();
        for valid in [piece, request] {
            for (at, byte) in (4..valid.len().min(24)).flat_map(|at| [(at, 0), (at, 255)]) {
                let mut changed = valid.to_vec();
                changed[at] = byte;
                for message in [changed.into(), valid.slice(..at)] {
                    let result = sender.receive(id(2), message, &mut Vec::new());
                    assert!(!matches!(result, Ok(Some(_))));
                }
            }
        }
    }
}
