//! The receiver's side: assembles frames, and requests their missing pieces in rounds
//! (docs/design/frames.md, "Fragments").
//!
//! Times are in link ticks (`Config::link_ticks`).
//!
//! A round is a set of pieces that are requested together, and ends when its last piece arrives or
//! when it times out. The receiver has one round in flight for each sender, and fills it from the
//! oldest incomplete frames first. The size of rounds starts small, grows while whole rounds
//! arrive, and is halved when the queue overflows, whether that drops its newest or its oldest
//! messages. After a few unanswered rounds in a row, the receiver abandons the frames of the last
//! one.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    ops::RangeInclusive,
};

use bytes::Bytes;

use super::{BYTES_MAX, FRAMES_MAX, RETAINED_TICKS, WINDOW_FIRST, stale::StaleIds, transfer_ticks};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, check_total, ensure};
use crate::{
    base::{
        collections::{SlabMap, SlabSet, SmallMap},
        flow::LinkSpeed,
        id::NodeId,
    },
    core::{
        node::Message,
        wire::{Fragment, MISSING_MAX, Split},
    },
};

/// The frames that are being assembled, and the requests for their pieces.
#[derive(Debug, Default)]
pub(super) struct IncomingFrames {
    tick: u64,
    /// The frames that lack pieces, by sender.
    pub(super) frames: SlabMap<(NodeId, Split), Incomplete>,
    /// Invariant: the memory that `frames` use. Checked by `check_invariants`.
    pub(super) bytes: usize,
    /// The senders whose pieces have been requested recently.
    pulls: SmallMap<NodeId, Pull>,
    arrivals: Arrivals,
    /// The frames that were completed last. Late duplicates of their pieces are ignored.
    completed: VecDeque<(NodeId, Split)>,
    /// The ids of frames that are so old that their senders have forgotten them.
    stale: StaleIds,
}

/// A frame of which some pieces have arrived.
#[derive(Debug, Default)]
pub(super) struct Incomplete {
    pieces: SlabMap<u32, Bytes>,
    /// The memory that the pieces use.
    bytes: usize,
    /// No piece below this index is missing.
    first_missing: u32,
    /// The tick at which the last new piece arrived.
    progress_tick: u64,
    /// Whether the missing pieces will not arrive unless they are requested.
    is_pulled: bool,
}

/// The tick of each sender's last message, while frames are incomplete.
#[derive(Debug, Default)]
struct Arrivals(BTreeMap<NodeId, u64>);

/// The requests to one sender.
#[derive(Debug)]
struct Pull {
    /// The *piece window*: the number of pieces per round.
    window: usize,
    /// Whether a round has overflowed the transport's queue. Until then the piece window doubles.
    has_overflowed: bool,
    /// The ticks that the first piece of the last round took to arrive.
    round_trip_ticks: u64,
    /// The pieces of the current round, in the order in which they are sent.
    round: SlabSet<(Split, u32)>,
    /// The pieces of the previous round, if its last piece has arrived.
    previous_round: SlabSet<(Split, u32)>,
    /// Whether the round that was checked last has lost half of its pieces.
    was_lossy: bool,
    /// The tick at which the round was first requested, until one of its pieces arrives.
    unanswered_since: Option<u64>,
    /// The tick of the last request, or of the last requested piece.
    active_tick: u64,
    /// The number of consecutive requests that have timed out without any piece.
    timeouts: u32,
}

impl IncomingFrames {
    /// Records that a message of any kind has arrived.
    pub(super) fn note_arrival(&mut self, from: NodeId) {
        if !self.frames.is_empty() {
            self.arrivals.0.insert(from, self.tick);
        }
    }

    /// Stores a piece. Returns the frame that it completes.
    pub(super) fn add_piece(
        &mut self,
        key: (NodeId, Split),
        index: u32,
        piece: &[u8],
        out: &mut Vec<Message>,
    ) -> Option<Bytes> {
        let (from, split) = key;
        if !self.frames.contains_key(&key) && self.is_late_copy(key) {
            return None;
        }
        let frame = self.frames.entry(key).or_default();
        if frame.pieces.contains_key(&index) {
            return None;
        }

        // Copied, because the message may keep a much larger buffer of the transport alive.
        frame.pieces.insert(index, Bytes::copy_from_slice(piece));
        frame.bytes += piece.len() + PIECE_OVERHEAD_BYTES;
        self.bytes += piece.len() + PIECE_OVERHEAD_BYTES;
        frame.progress_tick = self.tick;
        if frame.pieces.len() == 2 {
            // A damaged id would make current frames look stale, so an id counts only once a second
            // piece has confirmed it.
            self.stale.note(from, split.id, self.tick);
        }

        // A sender that waits for requests *announces* a frame by sending only its last piece. The
        // last piece of a burst can also arrive first, so an announced frame must also have an odd
        // id, which `is_marked_pulled` checks. A frame of at most `WINDOW_FIRST` pieces is always
        // sent in a burst.
        let is_announced = split.is_marked_pulled()
            && frame.pieces.len() == 1
            && index + 1 == split.pieces()
            && split.pieces() as usize > WINDOW_FIRST;
        frame.is_pulled |= is_announced;
        let is_complete = frame.pieces.len() == split.pieces() as usize;
        let whole = if is_complete { self.complete(key) } else { None };

        self.continue_pull(key, index, is_announced, out);
        self.evict_excess();
        whole
    }

    /// Returns `true` if the frame has been completed, or its sender has forgotten it.
    fn is_late_copy(&self, key: (NodeId, Split)) -> bool {
        let (from, split) = key;
        self.stale.contains(from, split.id) || self.completed.contains(&key)
    }

    /// Begins the next round if a piece has ended the current one, or has announced a frame while
    /// no round is in flight.
    fn continue_pull(
        &mut self,
        (from, split): (NodeId, Split),
        index: u32,
        is_announced: bool,
        out: &mut Vec<Message>,
    ) {
        let ended_round = match self.pulls.get_mut(&from) {
            Some(pull) => pull.receive((split, index), self.tick),
            None => None,
        };
        if let Some(round) = ended_round {
            self.check_previous_round(from, round.clone());
            // The missing pieces of the ended round are not requested again yet, because they may
            // only have been overtaken. Only the piece window limits the number of pieces.
            self.request(from, &round, usize::MAX, out);
        } else if is_announced && !self.has_round(from) {
            // The first round is a single request.
            self.request(from, &SlabSet::new(), MISSING_MAX, out);
        }
    }

    /// Returns `true` if a round of requests to `from` is in flight.
    fn has_round(&self, from: NodeId) -> bool {
        self.pulls.get(&from).is_some_and(|pull| !pull.round.is_empty())
    }

    /// Discards the frames that have been idle the longest, until the rest is within the bounds.
    fn evict_excess(&mut self) {
        while self.bytes > BYTES_MAX || self.frames.len() > FRAMES_MAX {
            let frames = self.frames.iter();
            let stalest = frames.min_by_key(|(_, frame)| (frame.progress_tick, frame.bytes));
            let (&key, _) = stalest.expect("an empty map is within the bounds");
            self.remove(key);
        }
    }

    /// Returns the lowest and the highest id of the frames of `from` that lack pieces.
    pub(super) fn incomplete(&self, from: NodeId) -> Option<RangeInclusive<u64>> {
        let of_sender = self.frames.keys().filter(|(sender, _)| *sender == from);
        let mut ids = of_sender.map(|(_, split)| split.id);
        let first = ids.next()?;
        Some(first..=ids.next_back().unwrap_or(first))
    }

    /// Ends overdue rounds, discards hopeless frames, and requests the pieces of pulled ones.
    pub(super) fn tick(&mut self, out: &mut Vec<Message>) {
        self.tick += 1;
        let tick = self.tick;
        self.stale.tick(tick);
        self.pulls.retain(|_, pull| tick - pull.active_tick <= RETAINED_TICKS);
        self.arrivals.0.retain(|_, arrival| tick - *arrival <= RETAINED_TICKS);

        let mut abandoned = self.time_out_rounds();
        let mut pulled_senders = SlabSet::new();
        for (&key, frame) in &mut self.frames {
            let (from, split) = key;
            let idle_ticks = tick - frame.progress_tick;
            // A piece that was only overtaken arrives within a tick, unless it is large.
            let overtaken_ticks = (split.piece_bytes() / BYTES_PER_TICK) as u64;
            let extra_ticks = self.arrivals.extra_ticks(key, frame.progress_tick);
            // More than one tick must pass, so that the wait includes at least one whole tick.
            frame.is_pulled |= idle_ticks > 1 + overtaken_ticks.max(extra_ticks);
            if idle_ticks > RETAINED_TICKS {
                abandoned.push(key);
            } else if frame.is_pulled {
                pulled_senders.insert(from);
            }
        }

        for key in abandoned {
            self.remove(key);
        }
        for from in pulled_senders {
            if !self.has_round(from) {
                self.request(from, &SlabSet::new(), usize::MAX, out);
            }
        }
    }

    /// Ends the rounds that are overdue. Returns the frames that their senders no longer have.
    fn time_out_rounds(&mut self) -> Vec<(NodeId, Split)> {
        let mut abandoned = Vec::new();
        for (&from, pull) in &mut self.pulls {
            let Some(&(split, _)) = pull.round.last() else { continue };
            let extra_ticks = self.arrivals.extra_ticks((from, split), pull.active_tick);
            if pull.is_overdue(self.tick, extra_ticks) {
                abandoned.extend(pull.time_out().into_iter().map(|(split, _)| (from, split)));
            }
        }
        abandoned
    }

    /// Shrinks the piece window if the transport's queue drops older messages instead of the
    /// newest. The last piece of each round then still arrives, so no timeout shows the overflow.
    ///
    /// The pieces of the round before `ended` have had a round trip to arrive, so those that are
    /// still missing are lost.
    fn check_previous_round(&mut self, from: NodeId, ended: SlabSet<(Split, u32)>) {
        let pull = self.pulls.get_mut(&from).expect("a round has just ended");
        let previous = mem::replace(&mut pull.previous_round, ended);
        let mut lost = 0;
        for &(split, index) in &previous {
            if let Some(frame) = self.frames.get(&(from, split)) {
                lost += usize::from(!frame.pieces.contains_key(&index));
            }
        }

        // A single lossy round may only have lost a request, so the piece window shrinks after two
        // in a row.
        let is_lossy = lost > 0 && 2 * lost >= previous.len();
        if is_lossy && pull.was_lossy {
            pull.overflow();
        }
        pull.was_lossy = is_lossy;
    }

    /// Begins a round with up to `pieces_max` missing pieces of a sender's oldest pulled frames,
    /// other than those in `skipped`. After an unanswered round, it takes the newest.
    fn request(
        &mut self,
        from: NodeId,
        skipped: &SlabSet<(Split, u32)>,
        pieces_max: usize,
        out: &mut Vec<Message>,
    ) {
        let pull = self.pulls.entry(from).or_insert_with(|| Pull::new(self.tick));
        debug_assert!(pull.round.is_empty(), "the previous round has not ended");
        let mut room = pull.window.min(pieces_max);
        let pulled = self.frames.iter_mut().filter(|(key, frame)| key.0 == from && frame.is_pulled);
        let mut pulled: Vec<_> = pulled.collect();
        if pull.timeouts > 0 {
            // The sender may have forgotten the oldest frames, which late copies of their pieces
            // keep alive here.
            pulled.reverse();
        }

        for (&(_, split), frame) in pulled {
            if room == 0 {
                break;
            }
            while frame.pieces.contains_key(&frame.first_missing) {
                frame.first_missing += 1;
            }
            let missing = (frame.first_missing..split.pieces())
                .filter(|index| !frame.pieces.contains_key(index))
                .filter(|index| !skipped.contains(&(split, *index)));
            let indexes: Vec<u32> = missing.take(room).collect();
            room -= indexes.len();
            pull.round.extend(indexes.iter().map(|index| (split, *index)));
            for indexes in indexes.chunks(MISSING_MAX) {
                let request = Fragment::Missing { id: split.id, indexes: indexes.to_vec() };
                out.push(Message::new(from, request.encode()));
            }
        }

        if !pull.round.is_empty() {
            pull.active_tick = self.tick;
            // A repeated request keeps the time of the first one, because the next answer may be to
            // the first.
            if pull.timeouts == 0 || pull.unanswered_since.is_none() {
                pull.unanswered_since = Some(self.tick);
            }
        }
    }

    /// Joins the pieces of a frame, and remembers it so that late duplicates are ignored.
    fn complete(&mut self, key: (NodeId, Split)) -> Option<Bytes> {
        if self.completed.len() == FRAMES_MAX {
            self.completed.pop_front();
        }
        self.completed.push_back(key);

        let (_, split) = key;
        let mut frame = Vec::with_capacity(split.frame_bytes);
        for piece in self.remove(key)?.pieces.into_values() {
            frame.extend_from_slice(&piece);
        }
        Some(frame.into())
    }

    fn remove(&mut self, key: (NodeId, Split)) -> Option<Incomplete> {
        let frame = self.frames.remove(&key)?;
        self.bytes -= frame.bytes;
        Some(frame)
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let count = self.frames.len();
        let bytes = self.bytes;
        ensure!(count <= FRAMES_MAX, "{count} frames are incomplete, more than {FRAMES_MAX}");
        ensure!(bytes <= BYTES_MAX, "incomplete frames use {bytes} bytes, more than {BYTES_MAX}");
        for ((from, _), frame) in self.frames.iter().take(SCAN_MAX) {
            let ticks = self.tick - frame.progress_tick;
            ensure!(
                ticks <= RETAINED_TICKS,
                "a frame of {from} has had no piece for {ticks} ticks"
            );
        }
        let sizes = self.frames.values().map(|frame| frame.bytes);
        check_total("the size of the incomplete frames", bytes, sizes)
    }
}

impl Arrivals {
    /// Returns the additional time for which to wait for a piece that is expected since `tick`.
    ///
    /// After a loss, later messages such as heartbeats still arrive. If none does, they are
    /// probably queued behind a slow piece, and a request would make a narrow link carry it twice.
    fn extra_ticks(&self, (from, split): (NodeId, Split), tick: u64) -> u64 {
        let is_overtaken = self.0.get(&from).is_some_and(|arrival| *arrival > tick);
        if is_overtaken { 0 } else { transfer_ticks(split.piece_bytes()).min(EXTRA_TICKS_MAX) }
    }
}

impl Pull {
    fn new(tick: u64) -> Self {
        Self {
            window: WINDOW_FIRST,
            has_overflowed: false,
            round_trip_ticks: 0,
            round: SlabSet::new(),
            previous_round: SlabSet::new(),
            was_lossy: false,
            unanswered_since: None,
            active_tick: tick,
            timeouts: 0,
        }
    }

    /// Records the arrival of a piece. If it is the last of the round, ends and returns the round.
    fn receive(&mut self, piece: (Split, u32), tick: u64) -> Option<SlabSet<(Split, u32)>> {
        if !self.round.contains(&piece) {
            return None;
        }
        if let Some(since) = self.unanswered_since.take() {
            self.round_trip_ticks = (tick - since).min(ROUND_TRIP_TICKS_MAX);
        }
        self.active_tick = tick;
        self.timeouts = 0;
        if self.round.last() != Some(&piece) {
            return None;
        }
        // Only a full round shows that the link can take the piece window.
        if self.round.len() >= self.window {
            let growth = if self.has_overflowed { 1 } else { self.window };
            self.window = WINDOW_MAX.min(self.window + growth);
        }
        Some(mem::take(&mut self.round))
    }

    /// Halves the piece window, because the transport's queue has dropped pieces.
    fn overflow(&mut self) {
        self.has_overflowed = true;
        self.window = self.window.div_ceil(2);
    }

    /// Returns `true` if the round has timed out. Until its first piece arrives, the timeout is a
    /// round trip with exponential backoff. Afterwards, the pieces must follow each other closely.
    fn is_overdue(&self, tick: u64, extra_ticks: u64) -> bool {
        let is_answered = self.unanswered_since.is_none();
        // More than one tick must pass, so that the wait includes at least one whole tick.
        let timeout = if is_answered { 1 } else { self.round_trip_ticks + (1 << self.timeouts) };
        tick - self.active_tick > timeout + extra_ticks
    }

    /// Ends an overdue round. Returns its pieces if the sender no longer has them.
    fn time_out(&mut self) -> SlabSet<(Split, u32)> {
        let round = mem::take(&mut self.round);
        self.previous_round.clear();
        if self.unanswered_since.is_none() {
            // The first pieces have arrived, and the tail was dropped.
            self.overflow();
        } else if self.timeouts < TIMEOUTS_MAX {
            self.timeouts += 1;
        } else {
            self.timeouts = 0;
            return round;
        }
        SlabSet::new()
    }
}

/// An estimate of the memory that a piece uses besides its bytes.
const PIECE_OVERHEAD_BYTES: usize = 96;
/// The bytes that arrive in one tick, at the rate that is assumed for retransmissions.
const BYTES_PER_TICK: usize = LinkSpeed::RETRANSMIT.bytes_per_tick();
/// The longest additional wait for a slow piece. It leaves most of the time for which a frame is
/// kept to its repair.
const EXTRA_TICKS_MAX: u64 = RETAINED_TICKS / 4;
/// The maximum number of pieces in a round, which takes 32 requests.
const WINDOW_MAX: usize = 32 * MISSING_MAX;
/// The upper bound of a measured round trip, which is above the longest supported one of 300 ms. A
/// longer measurement includes a lost request.
const ROUND_TRIP_TICKS_MAX: u64 = 8;
/// The number of repetitions of an unanswered request, after which its frames are abandoned.
const TIMEOUTS_MAX: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            let mut incoming = IncomingFrames::default();
            // One piece has arrived of the frame with id 0, which has 1,000 bytes in messages of
            // 256.
            let key = (NodeId::new(1).expect("not 0"), Split::new(0, 1_000, 256));
            incoming.add_piece(key, 0, b"piece", &mut Vec::new());
            incoming
        };
        // Each row has a part of the expected error, and the corruption that causes it.
        assert_detected::<IncomingFrames>(
            valid,
            IncomingFrames::check_invariants,
            &[
                ("is recorded as", |incoming| incoming.bytes += 1),
                ("bytes, more than", |incoming| incoming.bytes += BYTES_MAX),
                ("has had no piece", |incoming| incoming.tick += RETAINED_TICKS + 1),
            ],
        );
    }
}
