//! Splitting and reassembly of frames that exceed the transport's size limit
//! (docs/design/frames.md, "Fragments").
//!
//! Times are in link ticks (`Config::link_ticks`).
//!
//! Invariant: the frames that the sender retains, and those that are incomplete on the receiver,
//! are each bounded in number, size and age. Checked by `check_invariants`.
//!
//! A link tick is the node's tick or 50 ms, whichever is longer, because a shorter tick does not
//! make the network faster. If the timeouts shrank with the tick, a receiver with a long round trip
//! would abandon a frame, and each retransmission of it, before the missing pieces could arrive.

mod incoming;
mod outgoing;
mod stale;

use std::{collections::BTreeSet, ops::RangeInclusive};

use bytes::Bytes;

use self::{incoming::IncomingFrames, outgoing::OutgoingFrames};
use crate::{
    base::{flow::LinkSpeed, id::NodeId},
    core::{
        node::Message,
        wire::{FRAME_BYTES_MAX, Fragment, FrameError},
    },
};

/// The split frames that a node sends and receives.
///
/// Pieces carry no member ids, so each `NodeId` here is an address (see `numbered`).
#[derive(Debug)]
pub(in crate::core::node) struct Fragments {
    outgoing: OutgoingFrames,
    incoming: IncomingFrames,
    /// The peers from which a piece has arrived in this tick of the node. They count as alive.
    pub(super) piece_senders: BTreeSet<NodeId>,
}

impl Fragments {
    /// Creates the state for a transport with that size `limit`. `nonce` is the random number of
    /// this run of the member, from which the ids of its split frames are derived.
    pub(in crate::core::node) fn new(limit: Option<usize>, nonce: u64) -> Self {
        Self {
            outgoing: OutgoingFrames::new(limit, nonce),
            incoming: IncomingFrames::default(),
            piece_senders: BTreeSet::new(),
        }
    }

    /// Queues a frame, in pieces if it exceeds the limit.
    pub(in crate::core::node) fn send(&mut self, message: Message, out: &mut Vec<Message>) {
        self.outgoing.send(message, out);
    }

    /// Processes a message from the transport. Returns the message itself if it is a whole frame,
    /// or the frame that it completes if it is a piece.
    pub(in crate::core::node) fn receive(
        &mut self,
        from: NodeId,
        message: Bytes,
        out: &mut Vec<Message>,
    ) -> Result<Option<Bytes>, FrameError> {
        // Whole frames count too: any later message suggests that a missing piece is lost, and not
        // merely slow.
        self.incoming.note_arrival(from);
        match Fragment::decode(&message)? {
            None => Ok(Some(message)),
            Some(Fragment::Piece { frame, index, bytes }) => {
                self.piece_senders.insert(from);
                Ok(self.incoming.add_piece((from, frame), index, &bytes, out))
            }
            Some(Fragment::Missing { id, indexes }) => {
                self.outgoing.resend(from, id, &indexes, out);
                Ok(None)
            }
        }
    }

    /// Returns the lowest and the highest id of the frames of `from` that lack pieces.
    pub(super) fn incomplete(&self, from: NodeId) -> Option<RangeInclusive<u64>> {
        self.incoming.incomplete(from)
    }

    /// Returns the addresses whose links have recently lost much of a burst.
    pub(in crate::core::node) fn congested(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.outgoing.congested()
    }

    /// Discards old frames, and requests the pieces of those that are no longer arriving. Call it
    /// once per link tick.
    pub(in crate::core::node) fn tick(&mut self, out: &mut Vec<Message>) {
        self.outgoing.tick();
        self.incoming.tick(out);
    }

    #[cfg(any(test, feature = "sim"))]
    pub(in crate::core::node) fn check_invariants(&self) -> Result<(), String> {
        self.outgoing.check_invariants()?;
        self.incoming.check_invariants()
    }
}

/// Returns the link ticks that `bytes` take on the slowest link, with the default tick.
fn transfer_ticks(bytes: usize) -> u64 {
    (bytes / LinkSpeed::SLOWEST.bytes_per_tick()) as u64
}

/// The bound on the size of retained frames, and on that of incomplete ones. The additional half
/// covers the memory overhead of each piece, so that the largest frame fits even in the smallest
/// pieces.
const BYTES_MAX: usize = FRAME_BYTES_MAX / 2 * 3;
/// The bound on the number of retained, of incomplete and of recently completed frames.
const FRAMES_MAX: usize = 1_024;
/// The time for which the receiver keeps a frame that gets no new piece, and the sender one that
/// gets no request: 2 s, which allows for several requests on a long link. The sender keeps a frame
/// longer if its transfer takes longer on the slowest link.
const RETAINED_TICKS: u64 = 40;
/// The number of pieces in the first request. A frame with no more pieces is always sent in a
/// burst.
const WINDOW_FIRST: usize = 8;

#[cfg(test)]
mod tests {
    // Member 1 sends to member 2. Each piece has a header of 24 bytes, so with the usual limit of
    // 256 bytes it carries 232 bytes of its frame.
    use super::*;
    use crate::core::wire::Split;

    fn id(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    /// Returns a frame whose bytes repeat with a prime period, so that a misplaced piece shows.
    fn frame(bytes: usize) -> Bytes {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    /// Sends `frame` to member 2, and returns the messages for the transport.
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
        let lengths = split(&mut sender, &frame(257)).into_iter().map(|piece| piece.bytes.len());
        // The second piece has the header and the remaining 25 bytes.
        assert!(lengths.eq([256, 49]));
    }

    #[test]
    fn reordered_and_duplicated_pieces_give_the_frame_once() {
        let pieces = split(&mut Fragments::new(Some(300), u64::MAX), &frame(5_000));
        let mut receiver = Fragments::new(None, 0);
        // The pieces arrive in reverse order and twice each, and then all of them once more.
        let arrivals = pieces.iter().rev().flat_map(|piece| [piece, piece]).chain(&pieces);
        let receive =
            |piece: &Message| receiver.receive(id(1), piece.bytes.clone(), &mut Vec::new());
        let frames: Vec<Bytes> = arrivals.map(receive).filter_map(Result::unwrap).collect();
        assert_eq!(frames, [frame(5_000)]);
        assert!(receiver.incoming.frames.is_empty() && receiver.incoming.bytes == 0);
    }

    /// The transport carries 6 messages per round trip, and the sender keeps repeating the frame.
    #[test]
    fn a_frame_passes_a_short_queue_without_flooding_it() {
        let mut sender = Fragments::new(Some(256), 0);
        let mut receiver = Fragments::new(None, 0);
        let large = frame(70_000);
        let mut requests = Vec::<Message>::new();
        let mut sent = 0;
        // Each iteration is a round trip. Ten of them make a tick, and the sender repeats the frame
        // every two ticks.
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
                    // On average, each piece was sent fewer than four times.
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
    fn late_copies_do_not_delay_the_repair_of_current_frames() {
        let mut sender = Fragments::new(Some(256), 0);
        let mut receiver = Fragments::new(None, 0);
        // One piece of each of 400 different frames is delayed.
        let old: Vec<Message> = (0..400)
            .map(|bytes| split(&mut sender, &frame(5_000 + bytes)).swap_remove(3))
            .collect();
        // A later frame shows the receiver how far the sender's ids have got. The ticks then make
        // all earlier ids stale.
        for piece in split(&mut sender, &frame(300)) {
            receiver.receive(id(1), piece.bytes, &mut Vec::new()).unwrap();
        }
        for _ in 0..2 * RETAINED_TICKS {
            sender.tick(&mut Vec::new());
            receiver.tick(&mut Vec::new());
        }
        // The current frame loses a piece. In each of five ticks, 80 of the delayed pieces arrive.
        let mut pieces = split(&mut sender, &frame(4_000));
        pieces.remove(5);
        for late in old.chunks(80) {
            let mut requests = Vec::new();
            for piece in late.iter().cloned().chain(pieces.drain(..)) {
                if let Some(whole) = receiver.receive(id(1), piece.bytes, &mut requests).unwrap() {
                    return assert_eq!(whole, frame(4_000));
                }
            }
            receiver.tick(&mut requests);
            for request in requests {
                sender.receive(id(2), request.bytes, &mut pieces).unwrap();
            }
        }
        panic!("the frame was not repaired within five ticks");
    }

    #[test]
    fn a_burst_that_its_last_piece_overtakes_causes_no_request() {
        // An odd id would mark a frame as pulled. Neither the lowest bit of the nonce nor an
        // earlier frame may give a burst such an id.
        for nonce in 0..2 {
            let mut sender = Fragments::new(Some(256), nonce);
            let mut receiver = Fragments::new(None, 0);
            let mut requests = Vec::new();
            for large in [frame(10_000), frame(10_001)] {
                let mut pieces = split(&mut sender, &large);
                pieces.rotate_right(1);
                let receive = |piece: Message| receiver.receive(id(1), piece.bytes, &mut requests);
                assert_eq!(pieces.into_iter().map(receive).last(), Some(Ok(Some(large))));
            }
            assert_eq!(requests, []);
        }
    }

    /// The transport carries only the last 8 messages of each round trip.
    #[test]
    fn a_frame_passes_a_queue_that_drops_its_oldest_messages_without_flooding_it() {
        let mut sender = Fragments::new(Some(256), 0);
        let mut receiver = Fragments::new(None, 0);
        let large = frame(70_000);
        let mut pieces = split(&mut sender, &large);
        let mut sent = 0;
        for _ in 0..1_000 {
            sent += pieces.len();
            let mut requests = Vec::new();
            for piece in pieces.split_off(pieces.len().saturating_sub(8)) {
                if let Some(whole) = receiver.receive(id(1), piece.bytes, &mut requests).unwrap() {
                    // On average, each piece was sent fewer than four times.
                    assert!(sent < 4 * 70_000 / 232, "{sent} pieces were sent");
                    return assert_eq!(whole, large);
                }
            }
            pieces.clear();
            receiver.tick(&mut requests);
            for request in requests {
                sender.receive(id(2), request.bytes, &mut pieces).unwrap();
            }
        }
        panic!("the frame never arrived");
    }

    #[test]
    fn the_pieces_of_a_silent_sender_are_requested_long_before_its_frame_is_discarded() {
        let mut sender = Fragments::new(Some(256 << 10), 0);
        let mut receiver = Fragments::new(None, 0);
        // Only the first piece arrives. The pieces are so large that the receiver delays its
        // request, because the next one could still be in transit on a slow link.
        let first = split(&mut sender, &frame(900_000)).remove(0);
        let mut requests = Vec::new();
        assert_eq!(receiver.receive(id(1), first.bytes, &mut requests), Ok(None));
        for _ in 0..RETAINED_TICKS / 2 {
            receiver.tick(&mut requests);
        }
        assert_eq!(requests.len(), 1);
    }

    #[test]
    fn late_pieces_of_forgotten_frames_do_not_starve_a_new_one() {
        let mut sender = Fragments::new(Some(256), 0);
        let mut receiver = Fragments::new(None, 0);
        // The first pieces of many frames are delayed until the sender has forgotten those frames.
        let late: Vec<Message> =
            (0..RETAINED_TICKS).map(|_| split(&mut sender, &frame(5_000)).remove(0)).collect();
        for _ in 0..=RETAINED_TICKS {
            sender.tick(&mut Vec::new());
        }
        let wanted = frame(1_000);
        // The new frame loses its first piece, and one delayed piece arrives in each tick.
        let mut pieces = split(&mut sender, &wanted).split_off(1);
        for late_piece in late {
            let mut requests = Vec::new();
            for piece in pieces.drain(..).chain([late_piece]) {
                if let Some(whole) = receiver.receive(id(1), piece.bytes, &mut requests).unwrap() {
                    return assert_eq!(whole, wanted);
                }
            }
            sender.tick(&mut Vec::new());
            receiver.tick(&mut requests);
            for request in requests {
                sender.receive(id(2), request.bytes, &mut pieces).unwrap();
            }
        }
        panic!("the frame never arrived");
    }

    #[test]
    #[ignore = "slow"]
    fn frames_that_never_complete_are_bounded_and_expire() {
        let mut sender = Fragments::new(Some(256), 0);
        let mut receiver = Fragments::new(None, 0);
        for _ in 0..FRAMES_MAX + 50 {
            let first = split(&mut sender, &frame(300)).remove(0);
            assert_eq!(receiver.receive(id(1), first.bytes, &mut Vec::new()), Ok(None));
        }
        assert_eq!(
            (sender.outgoing.frames.len(), receiver.incoming.frames.len()),
            (FRAMES_MAX, FRAMES_MAX)
        );
        // First pieces of the largest frames, in messages of 16 MiB, add up to twice `BYTES_MAX`.
        let piece = Bytes::from(vec![0; (16 << 20) - 24]);
        for id_of_frame in 0..2 * BYTES_MAX / piece.len() {
            let frame = Split::new(id_of_frame as u64, FRAME_BYTES_MAX, 16 << 20);
            let message = Fragment::Piece { frame, index: 0, bytes: piece.clone() }.encode();
            assert_eq!(receiver.receive(id(1), message, &mut Vec::new()), Ok(None));
            assert!(receiver.incoming.bytes <= BYTES_MAX);
        }
        for side in [&mut sender, &mut receiver] {
            for _ in 0..2 * RETAINED_TICKS {
                side.tick(&mut Vec::new());
            }
            assert_eq!((side.outgoing.bytes, side.incoming.bytes), (0, 0));
        }
    }

    #[test]
    fn damaged_messages_never_panic_or_give_a_frame() {
        let mut sender = Fragments::new(Some(256), 0);
        let piece = split(&mut sender, &frame(1_000)).remove(1).bytes;
        let request = Fragment::Missing { id: 0, indexes: vec![0, 4] }.encode();
        for valid in [piece, request] {
            // Each byte of the header is set to 0 and to 255, and the message is also cut there.
            // The first 4 bytes stay, because they tell a fragment from a whole frame.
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
