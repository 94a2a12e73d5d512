//! Splitting and reassembly of frames that exceed the transport's size limit
//! (docs/design/frames.md, "Fragments").
//!
//! The receiver requests the pieces that it lacks. Raft's own retransmission would not suffice: a
//! transport that drops the tail of every large burst would never deliver a large frame.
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
    incomplete: BTreeMap<(NodeId, Split), Incomplete>,
    incomplete_bytes: usize,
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
    /// The lowest index that has not been received.
    first_missing: u32,
    /// The number of requested pieces that have not arrived yet.
    awaited: usize,
    progress_tick: u64,
}

impl Fragments {
    pub(in crate::node) fn new(limit: Option<usize>, nonce: u64) -> Self {
        Self {
            limit,
            next_id: nonce,
            tick: 0,
            sent: VecDeque::new(),
            sent_bytes: 0,
            incomplete: BTreeMap::new(),
            incomplete_bytes: 0,
            completed: VecDeque::new(),
        }
    }

    /// Queues a frame, in pieces if it exceeds the limit.
    pub(in crate::node) fn send(&mut self, message: Message, out: &mut Vec<Message>) {
        let Some(limit) = self.limit.filter(|limit| message.bytes.len() > *limit) else {
            return out.push(message);
        };
        let split = Split::new(self.next_id, message.bytes.len(), limit);
        self.next_id = self.next_id.wrapping_add(1);
        let sent = Sent { to: message.to, split, frame: message.bytes, used_tick: self.tick };
        out.extend((0..split.pieces()).filter_map(|index| sent.piece(index)));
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

    /// Discards old frames, and requests missing pieces of one stalled frame per sender.
    pub(in crate::node) fn tick(&mut self, out: &mut Vec<Message>) {
        self.tick += 1;
        let tick = self.tick;
        while self.sent.front().is_some_and(|it| tick - it.used_tick > RETAINED_TICKS) {
            self.forget_oldest_sent();
        }
        self.incomplete.retain(|_, it| tick - it.progress_tick <= RETAINED_TICKS);
        self.incomplete_bytes = self.incomplete.values().map(|it| it.bytes).sum();
        // A sender repeats a frame under a new id. Requesting pieces of every copy would congest
        // the transport, so choose the frame with the latest progress among the fullest ones.
        let mut chosen = BTreeMap::new();
        for (&(from, split), it) in &self.incomplete {
            let idle = tick - it.progress_tick;
            let rank = (idle <= REQUEST_TICKS, it.bytes, split);
            if idle > 1 && chosen.get(&from).is_none_or(|best| rank > *best) {
                chosen.insert(from, rank);
            }
        }
        for (from, (_, _, split)) in chosen {
            if let Some(incomplete) = self.incomplete.get_mut(&(from, split)) {
                out.push(incomplete.request(from, split));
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
            return self.complete(key);
        }
        if incomplete.awaited == 1 {
            out.push(incomplete.request(from, split));
        } else {
            incomplete.awaited = incomplete.awaited.saturating_sub(1);
        }
        while self.incomplete_bytes > BYTES_MAX || self.incomplete.len() > FRAMES_MAX {
            let all = self.incomplete.iter();
            let (&stalest, _) = all.min_by_key(|(_, it)| (it.progress_tick, it.bytes))?;
            self.take_incomplete(stalest);
        }
        None
    }

    fn complete(&mut self, key: (NodeId, Split)) -> Option<Bytes> {
        if self.completed.len() == FRAMES_MAX {
            self.completed.pop_front();
        }
        self.completed.push_back(key);
        let mut frame = Vec::with_capacity(key.1.frame_bytes);
        self.take_incomplete(key)?.pieces.into_values().for_each(|it| frame.extend_from_slice(&it));
        Some(frame.into())
    }

    fn resend(&mut self, to: NodeId, id: u64, indexes: &[u32], out: &mut Vec<Message>) {
        let at = self.sent.iter().position(|it| (it.to, it.split.id) == (to, id));
        if let Some(sent) = at.and_then(|at| self.sent.remove(at)) {
            out.extend(indexes.iter().filter_map(|index| sent.piece(*index)));
            self.sent.push_back(Sent { used_tick: self.tick, ..sent });
        }
    }

    fn take_incomplete(&mut self, key: (NodeId, Split)) -> Option<Incomplete> {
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

impl Incomplete {
    /// Returns a request for the first missing pieces.
    fn request(&mut self, from: NodeId, split: Split) -> Message {
        let all = self.first_missing..split.pieces();
        let missing = all.filter(|index| !self.pieces.contains_key(index));
        let indexes: Vec<u32> = missing.take(MISSING_MAX).collect();
        self.first_missing = indexes.first().copied().unwrap_or(self.first_missing);
        self.awaited = indexes.len();
        Message::new(from, Fragment::Missing { id: split.id, indexes }.encode())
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
/// The time without progress after which a frame gives way to others. Its sender may have lost it.
const REQUEST_TICKS: u64 = 10;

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

    /// The transport carries 20 messages per tick, and the sender repeats the frame all the time.
    #[test]
    fn a_frame_arrives_although_every_burst_overflows() {
        let (mut sender, mut receiver) = (Fragments::new(Some(256), 0), Fragments::new(None, 0));
        let (large, mut requests) = (frame(70_000), Vec::<Message>::new());
        for tick in 0..200 {
            let mut pieces = Vec::new();
            for request in requests.drain(..) {
                assert!(request.bytes.len() <= 256);
                assert_eq!(sender.receive(id(2), request.bytes, &mut pieces), Ok(None));
            }
            if tick % 2 == 0 {
                pieces.extend(split(&mut sender, &large));
            }
            for piece in pieces.into_iter().take(20) {
                if let Some(whole) = receiver.receive(id(1), piece.bytes, &mut requests).unwrap() {
                    return assert_eq!(whole, large);
                }
            }
            sender.tick(&mut Vec::new());
            receiver.tick(&mut requests);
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
            (0..=RETAINED_TICKS).for_each(|_| side.tick(&mut Vec::new()));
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
