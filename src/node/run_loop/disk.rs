//! The member's disk: what is written next, which writes are out, and how much there is on it.
//!
//! Writes become durable in the order in which they went out, and a token for each says so. The
//! member waits for a barrier, for the oldest of too many writes, and for one that takes too long.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::{
    id::{Boot, NodeId},
    node::{
        Misuse,
        reporting::status::DiskUse,
        run_loop::ready::{Token, Write},
    },
    wire::{LogEntry, SnapshotMeta},
};

#[derive(Debug)]
pub(in crate::node) struct Disk {
    /// What the next write carries besides raft's part.
    pub(in crate::node) next: Write,
    /// As the driver has said.
    pub(in crate::node) usage: DiskUse,
    /// Before that tick no snapshot is staged: there was no room for the last one.
    pub(in crate::node) stages_at: u64,
    /// The member and its opening: only their tokens count.
    owner: (NodeId, Boot),
    /// How long a write may take.
    write_ticks_max: u64,
    /// Invariant: oldest first, and a barrier only at the end.
    out: VecDeque<WriteOut>,
    /// Goes out at the next drain: the outputs before it do not wait for it.
    pub(in crate::node) held: Option<(Write, Effects)>,
    last_number: u64,
    token_dropped: Arc<AtomicBool>,
    /// While the member waits for a write: when that was first seen, and last.
    stands: Option<(Duration, Duration)>,
}

#[derive(Debug)]
struct WriteOut {
    number: u64,
    tick: u64,
    /// Of its entries.
    bytes: usize,
    effects: Effects,
}

/// What a write means for the node, before and once it is durable.
#[derive(Debug)]
pub(in crate::node) struct Effects {
    /// Nothing is taken until it is durable.
    pub(in crate::node) barrier: bool,
    /// It adds to the snapshot that this member writes for itself: nothing waits for that.
    pub(in crate::node) own_snapshot: bool,
    /// Consensus waits for it.
    pub(in crate::node) raft: bool,
    pub(in crate::node) local_record: bool,
    /// The snapshot that is being received is whole with it.
    pub(in crate::node) staged: bool,
    pub(in crate::node) install: Option<SnapshotMeta>,
}

impl Disk {
    pub(in crate::node) fn new(owner: (NodeId, Boot), write_ticks_max: u32, next: Write) -> Self {
        Self {
            next,
            usage: DiskUse::default(),
            stages_at: 0,
            owner,
            write_ticks_max: write_ticks_max.into(),
            out: VecDeque::new(),
            held: None,
            last_number: 0,
            token_dropped: Arc::new(AtomicBool::new(false)),
            stands: None,
        }
    }

    /// Notes whether the member waits at this moment: its own time stands still then.
    pub(in crate::node) fn look(&mut self, now: Duration, tick: u64) {
        let first = self.stands.map_or(now, |(first, _)| first);
        self.stands = self.is_blocked(tick).then_some((first, now));
    }

    /// For how long the member has waited for one write.
    pub(in crate::node) fn stands_for(&self) -> Duration {
        self.stands.map_or(Duration::ZERO, |(first, last)| last.saturating_sub(first))
    }

    /// Gives out the write that is held, if there is one, with its token.
    pub(in crate::node) fn hand_out(&mut self, tick: u64) -> Option<(Write, Token)> {
        let (write, effects) = self.held.take()?;
        self.last_number += 1;
        let number = self.last_number;
        let bytes = write.entries.iter().map(|entry| entry.data.len()).sum();
        self.out.push_back(WriteOut { number, tick, bytes, effects });
        let (node, boot) = self.owner;
        Some((write, Token::new(node, boot, number, self.token_dropped.clone())))
    }

    /// Takes a token back. Returns what its write means for the node.
    pub(in crate::node) fn redeem(&mut self, token: Token) -> Result<Effects, Misuse> {
        let ours = (token.node, token.boot) == self.owner;
        let is_its = |out: &WriteOut| ours && out.number == token.number;
        if self.out.iter().skip(1).any(is_its) {
            // Whether the writes before it are durable is not known: it is dropped.
            return Err(Misuse::ForeignToken);
        }
        let matches = self.out.front().is_some_and(is_its);
        if ours {
            token.spend();
        }
        let oldest = if matches { self.out.pop_front() } else { None };
        self.stands = None;
        oldest.map(|out| out.effects).ok_or(Misuse::ForeignToken)
    }

    /// The disk has failed, or nobody knows what is on it: the writes that are out are void.
    pub(in crate::node) fn forget_writes(&mut self) {
        self.out.clear();
    }

    /// Whether inputs may be taken now.
    pub(in crate::node) fn check(&self, tick: u64) -> Result<(), Misuse> {
        if self.is_token_dropped() {
            return Err(Misuse::TokenDropped);
        }
        match self.is_blocked(tick) {
            true => Err(Misuse::WriteOut),
            false => Ok(()),
        }
    }

    pub(in crate::node) fn is_token_dropped(&self) -> bool {
        self.token_dropped.load(Ordering::Acquire)
    }

    pub(in crate::node) fn is_blocked(&self, tick: u64) -> bool {
        let barrier = self.out.back().is_some_and(|out| out.effects.barrier);
        barrier || self.out.len() >= WRITES_OUT_MAX || self.waited(tick) >= self.write_ticks_max
    }

    /// Returns `true` if the disk is full and the log has no room left, so that writes wait.
    pub(in crate::node) fn is_out_of_space(&self) -> bool {
        self.usage.log_room_bytes == Some(0)
    }

    /// Whether a leader may propose: past this, commands gather for a larger entry.
    pub(in crate::node) fn has_room(&self) -> bool {
        self.out.len() < PROPOSALS_AHEAD
    }

    /// How many bytes of entries the log can take. On a full disk it keeps the rest of its room for
    /// terms and votes: a write that does not fit would hold up everything.
    pub(in crate::node) fn room_for_entries(&self) -> usize {
        let Some(room) = self.usage.log_room_bytes else {
            return usize::MAX;
        };
        let out: usize = self.out.iter().map(|out| out.bytes).sum();
        // Short entries take a sector each.
        let room = room.saturating_sub(KEPT_LOG_BYTES) / 2;
        usize::try_from(room).unwrap_or(usize::MAX).saturating_sub(out)
    }

    /// How many of these entries, from the first one on, the log can take.
    pub(in crate::node) fn fitting(&self, entries: &[LogEntry]) -> usize {
        let mut room = Some(self.room_for_entries());
        let fits = |entry: &&LogEntry| {
            room = room.and_then(|room| room.checked_sub(entry.data.len()));
            room.is_some()
        };
        entries.iter().take_while(fits).count()
    }

    /// Whether a snapshot of about so many bytes may be staged.
    pub(in crate::node) fn may_stage(&self, bytes: usize, tick: u64) -> bool {
        tick >= self.stages_at && self.usage.free_bytes.is_none_or(|free| free > bytes as u64)
    }

    pub(in crate::node) fn writes_out(&self) -> usize {
        self.out.len()
    }

    pub(in crate::node) fn writes_own_snapshot(&self) -> bool {
        self.out.iter().any(|out| out.effects.own_snapshot)
    }

    /// For how long the oldest write has been out.
    pub(in crate::node) fn waited(&self, tick: u64) -> u64 {
        self.out.front().map_or(0, |out| tick - out.tick)
    }
}

/// What stays free in the log on a full disk.
const KEPT_LOG_BYTES: u64 = 16 << 10;
/// Writes that are out at once. A leader holds its commands back long before that.
const WRITES_OUT_MAX: usize = 64;
/// Writes that are out while a leader still proposes.
const PROPOSALS_AHEAD: usize = 2;
