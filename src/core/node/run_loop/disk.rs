//! The node's view of its disk: the next write, the writes in flight, and the disk usage
//! (docs/design/run-loop.md, "Writes behind the loop").
//!
//! A write is *collected* during a drain, *held* until the outputs before it have been returned,
//! and then *issued* to the caller. Writes become durable in the order in which they were issued.
//! In this file, a *commit* is a write of entries to the disk, and not Raft's commit.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, check_consecutive};
use crate::{
    base::{
        id::{Boot, NodeId},
        invariant::ensure,
    },
    core::{
        node::{
            Misuse,
            reporting::status::DiskUse,
            run_loop::ready::{Token, Write},
        },
        wire::{LogEntry, SnapshotMeta},
    },
};

/// The writes that a node is preparing or waiting for, and the state of its disk.
#[derive(Debug)]
pub(in crate::core::node) struct DiskWrites {
    /// The contents of the next write, apart from the Raft state.
    pub(in crate::core::node) next: Write,
    /// As reported by the driver.
    pub(in crate::core::node) usage: DiskUse,
    /// The earliest tick at which to stage a snapshot, after the last one ran out of space.
    pub(in crate::core::node) next_staging_tick: u64,
    /// The member and the boot (one opening of its store) whose tokens are valid.
    owner: (NodeId, Boot),
    election_ticks: u64,
    /// The ticks that the last commits to the disk (writes of entries) took, newest first.
    commit_ticks: VecDeque<u64>,
    /// The writes in flight. Invariant: oldest first, and only the last one can be a barrier.
    /// Checked by `check_invariants`, and in every build by `check_next_write`.
    in_flight: VecDeque<InFlightWrite>,
    /// A write held back until the next `Ready`, so that earlier outputs do not wait for it.
    pub(in crate::core::node) held: Option<(Write, Effects)>,
    /// The number of the last write that was issued. Writes are numbered from 1.
    last_write_number: u64,
    /// Shared with all tokens. A token sets it if it is dropped without having been returned.
    token_dropped: Arc<AtomicBool>,
    /// While the node is blocked, the times at which this was first and last observed.
    blocked: Option<(Duration, Duration)>,
    /// Whether the node stays blocked even if its hung write completes. The driver sets this
    /// when the member has been allowed to stop because of its disk, so that the member does not
    /// take part again if the disk recovers.
    pub(in crate::core::node) is_withdrawn: bool,
}

/// A write that has been issued and not yet confirmed.
#[derive(Debug)]
struct InFlightWrite {
    number: u64,
    /// The tick at which it was issued, or at which the write before it completed.
    started_tick: u64,
    /// Whether it was issued behind another write, and so may share its fsync.
    was_queued: bool,
    /// The size of its entries.
    bytes: usize,
    effects: Effects,
}

/// The effects of a write on the node, while it is in flight and once it is durable.
#[derive(Debug)]
pub(in crate::core::node) struct Effects {
    /// The node accepts no input until the write is durable.
    pub(in crate::core::node) barrier: bool,
    /// The write extends or installs this member's own snapshot, which needs no barrier.
    pub(in crate::core::node) own_snapshot: bool,
    /// Raft must be notified once the write is durable.
    pub(in crate::core::node) raft: bool,
    /// The write replaces the member's local record, which has its identity and those of its peers.
    pub(in crate::core::node) local_record: bool,
    /// The write completes the staging of a snapshot that is being received.
    pub(in crate::core::node) staged: bool,
    /// The leader's snapshot that the write installs. The node then switches to its state.
    pub(in crate::core::node) install: Option<SnapshotMeta>,
}

impl DiskWrites {
    pub(in crate::core::node) fn new(
        owner: (NodeId, Boot),
        election_ticks: u32,
        next: Write,
    ) -> Self {
        Self {
            next,
            usage: DiskUse::default(),
            next_staging_tick: 0,
            owner,
            election_ticks: election_ticks.into(),
            commit_ticks: VecDeque::new(),
            in_flight: VecDeque::new(),
            held: None,
            last_write_number: 0,
            token_dropped: Arc::new(AtomicBool::new(false)),
            blocked: None,
            is_withdrawn: false,
        }
    }

    /// Records whether the node is blocked at `now`. The node's own clock stops while it is
    /// blocked.
    pub(in crate::core::node) fn update_blocked(&mut self, now: Duration, tick: u64) {
        if !self.is_blocked(tick) {
            self.blocked = None;
            return;
        }
        let since = self.blocked.map_or(now, |(since, _)| since);
        self.blocked = Some((since, now));
    }

    /// Returns the time for which the node has been blocked by one write.
    pub(in crate::core::node) fn blocked_for(&self) -> Duration {
        self.blocked.map_or(Duration::ZERO, |(first, last)| last.saturating_sub(first))
    }

    /// Issues the held write, if any, with its token.
    pub(in crate::core::node) fn issue_held(&mut self, tick: u64) -> Option<(Write, Token)> {
        let (write, effects) = self.held.take()?;
        self.last_write_number += 1;
        let number = self.last_write_number;
        let bytes = write.entries.iter().map(|entry| entry.data.len()).sum();
        let was_queued = !self.in_flight.is_empty();
        let issued = InFlightWrite { number, started_tick: tick, was_queued, bytes, effects };
        self.in_flight.push_back(issued);
        let (node, boot) = self.owner;
        Some((write, Token::new(node, boot, number, self.token_dropped.clone())))
    }

    /// Consumes a token, and returns the effects of its write. Fails unless that is the oldest
    /// write in flight.
    pub(in crate::core::node) fn redeem(
        &mut self,
        token: Token,
        tick: u64,
    ) -> Result<Effects, Misuse> {
        // The token of another node is dropped without `spend`. That stops the node that has issued
        // it, which would otherwise wait for the token forever. No write of this node has
        // completed, so if it is still blocked, only the measurement of `blocked_for` restarts.
        if (token.node, token.boot) != self.owner {
            self.blocked = None;
            return Err(Misuse::ForeignToken);
        }
        let number = token.number;
        let oldest = self.in_flight.front().map(|write| write.number);
        if oldest.is_some_and(|oldest| oldest < number && number <= self.last_write_number) {
            // Earlier writes may not be durable, so the token is dropped, which stops the node.
            return Err(Misuse::ForeignToken);
        }

        token.spend();
        self.blocked = None;
        // The write was forgotten after a failure, so its token no longer matters.
        if oldest != Some(number) {
            return Err(Misuse::ForeignToken);
        }
        Ok(self.complete_oldest(tick))
    }

    /// Removes the oldest write in flight, records how long it took, and returns its effects.
    fn complete_oldest(&mut self, tick: u64) -> Effects {
        // The clock stands still during a barrier, so the writes before it cannot be timed either.
        let is_timed = self.in_flight.back().is_some_and(|last| !last.effects.barrier);
        let done = self.in_flight.pop_front().expect("the token belongs to a write in flight");
        if done.bytes > 0 && is_timed {
            let ticks = tick - done.started_tick;
            // A queued write that took no time has probably shared the fsync of its predecessor.
            if ticks > 0 || !done.was_queued {
                self.commit_ticks.push_front(ticks);
                self.commit_ticks.truncate(COMMITS_KEPT);
            }
        }

        if let Some(next) = self.in_flight.front_mut() {
            // Time in the queue does not show that the disk hangs.
            next.started_tick = tick;
        }
        done.effects
    }

    /// Discards the writes in flight, after a disk failure or a dropped token.
    pub(in crate::core::node) fn forget_writes(&mut self) {
        self.in_flight.clear();
    }

    /// Fails if the node cannot accept input now. `WriteOut` means that a write is outstanding,
    /// whose token the node needs first.
    pub(in crate::core::node) fn check(&self, tick: u64) -> Result<(), Misuse> {
        if self.is_token_dropped() {
            return Err(Misuse::TokenDropped);
        }
        if self.is_blocked(tick) {
            return Err(Misuse::WriteOut);
        }
        Ok(())
    }

    /// Checks that another write may be issued behind those in flight.
    pub(in crate::core::node) fn check_next_write(&self) -> Result<(), String> {
        let next = self.last_write_number + 1;
        ensure!(self.held.is_none(), "write {next} would be replaced before it was issued");
        if let Some(InFlightWrite { number, effects, .. }) = self.in_flight.back() {
            ensure!(number + 1 == next, "write {next} would follow write {number}");
            ensure!(!effects.barrier, "write {next} would be issued behind a barrier");
        }
        Ok(())
    }

    pub(in crate::core::node) fn is_token_dropped(&self) -> bool {
        self.token_dropped.load(Ordering::Acquire)
    }

    pub(in crate::core::node) fn is_blocked(&self, tick: u64) -> bool {
        let barrier = self.in_flight.back().is_some_and(|write| write.effects.barrier);
        let is_backed_up = self.in_flight.len() >= WRITES_IN_FLIGHT_MAX;
        barrier || is_backed_up || self.is_write_hung(tick) || self.is_withdrawn
    }

    fn is_write_hung(&self, tick: u64) -> bool {
        // The first comparison is the cheaper one, and this runs for every input.
        let waited = self.waited(tick);
        waited >= self.election_ticks && waited >= self.hung_write_ticks()
    }

    /// Returns the ticks after which a write counts as hung, and blocks the node.
    ///
    /// The limit is an election timeout, plus an allowance that grows with the usual time of a
    /// commit. A write that starts a segment or completes a snapshot needs several fsyncs, so it
    /// can take longer than an election timeout on a slow disk that does not hang. A disk whose
    /// commits all take an election timeout gets no allowance, because its member should not lead.
    pub(in crate::core::node) fn hung_write_ticks(&self) -> u64 {
        // A commit seems short if the node's ticks stopped meanwhile, so the median is used as the
        // usual time, and not the minimum.
        let mut commits = Vec::from(self.commit_ticks.clone());
        commits.sort_unstable();
        let median = commits.get(commits.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        let is_too_slow = commits.first().is_some_and(|fastest| *fastest >= self.election_ticks);
        // This is the time for each further fsync. One tick is subtracted, because even the
        // shortest commit may span a tick.
        let allowance =
            if is_too_slow { 0 } else { median.min(self.election_ticks).saturating_sub(1) };
        self.election_ticks + SYNCS_PER_WRITE_MAX * allowance
    }

    /// Returns `true` if the disk is full and the log has no room left, so that writes wait.
    pub(in crate::core::node) fn is_out_of_space(&self) -> bool {
        self.usage.log_room_bytes == Some(0)
    }

    /// Returns `true` if few enough writes are in flight for the leader to propose. Otherwise
    /// commands are batched into a larger entry.
    pub(in crate::core::node) fn has_room(&self) -> bool {
        self.in_flight.len() < PROPOSAL_WRITES_MAX
    }

    /// Returns the number of entry bytes that the log can accept. On a full disk, the remaining
    /// space is reserved for terms and votes, because a write that does not fit would block the
    /// node.
    pub(in crate::core::node) fn room_for_entries(&self) -> usize {
        // The driver reports the room only while the disk is full.
        let Some(room) = self.usage.log_room_bytes else {
            return usize::MAX;
        };
        let in_flight_bytes: usize = self.in_flight.iter().map(|write| write.bytes).sum();
        // Only half of the room counts, because the log pads entries to whole sectors.
        let room = room.saturating_sub(RESERVED_LOG_BYTES) / 2;
        usize::try_from(room).unwrap_or(usize::MAX).saturating_sub(in_flight_bytes)
    }

    /// Returns the length of the longest prefix of `entries` that fits in the log.
    pub(in crate::core::node) fn fitting(&self, entries: &[LogEntry]) -> usize {
        let mut room = self.room_for_entries();
        for (count, entry) in entries.iter().enumerate() {
            if entry.data.len() > room {
                return count;
            }
            room -= entry.data.len();
        }
        entries.len()
    }

    /// Returns `true` if a snapshot of about `bytes` bytes may be staged.
    pub(in crate::core::node) fn may_stage(&self, bytes: usize, tick: u64) -> bool {
        tick >= self.next_staging_tick
            && self.usage.free_bytes.is_none_or(|free| free > bytes as u64)
    }

    /// Returns the number of writes that have been issued during this boot.
    pub(in crate::core::node) fn writes_issued(&self) -> u64 {
        self.last_write_number
    }

    /// Returns the number of writes in flight.
    pub(in crate::core::node) fn writes_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns `true` if a write of this member's own snapshot is in flight.
    pub(in crate::core::node) fn writes_own_snapshot(&self) -> bool {
        self.in_flight.iter().any(|write| write.effects.own_snapshot)
    }

    /// Returns the number of ticks for which the disk has been working on the oldest write.
    pub(in crate::core::node) fn waited(&self, tick: u64) -> u64 {
        self.in_flight.front().map_or(0, |write| tick - write.started_tick)
    }

    #[cfg(any(test, feature = "sim"))]
    pub(in crate::core::node) fn check_invariants(&self) -> Result<(), String> {
        check_consecutive("the writes in flight", self.in_flight.iter().map(|write| write.number))?;
        let issued = self.last_write_number;
        let newest = self.in_flight.back().map_or(issued, |write| write.number);
        ensure!(newest == issued, "the newest write in flight is {newest} instead of {issued}");
        for InFlightWrite { number, effects, .. } in
            self.in_flight.iter().rev().skip(1).take(SCAN_MAX)
        {
            ensure!(!effects.barrier, "write {number} is a barrier, but not the last in flight");
        }
        Ok(())
    }
}

/// The log space reserved for terms and votes on a full disk.
const RESERVED_LOG_BYTES: u64 = 16 << 10;
/// The maximum number of writes in flight. A leader stops proposing long before it has this many. A
/// follower with a slow disk stays below it too, because by default its leader sends it fewer
/// unacknowledged messages than this.
const WRITES_IN_FLIGHT_MAX: usize = 2_048;
/// The number of commits whose median counts as the usual time for one fsync.
const COMMITS_KEPT: usize = 8;
/// The fsyncs of a write that installs a snapshot and starts a segment.
const SYNCS_PER_WRITE_MAX: u64 = 8;
/// The number of writes in flight at which a leader stops proposing: one on which the disk works,
/// and one that is ready to follow it.
const PROPOSAL_WRITES_MAX: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    fn effects() -> Effects {
        Effects {
            barrier: false,
            own_snapshot: false,
            raft: true,
            local_record: false,
            staged: false,
            install: None,
        }
    }

    /// Returns a disk with writes 1 and 2 in flight, and an election timeout of 10 ticks.
    fn two_writes_in_flight() -> DiskWrites {
        let owner = (NodeId::new(1).expect("not 0"), Boot { counter: 1, nonce: 1 });
        let mut disk = DiskWrites::new(owner, 10, Write::default());
        for _ in 0..2 {
            disk.held = Some((Write::default(), effects()));
            // The write is issued at tick 0. Spending its token keeps the drop from being reported.
            disk.issue_held(0).expect("it is held").1.spend();
        }
        disk
    }

    #[test]
    fn broken_invariants_are_detected() {
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<DiskWrites>(
            two_writes_in_flight,
            DiskWrites::check_invariants,
            &[
                ("not consecutive", |disk| disk.in_flight.swap(0, 1)),
                ("is 2 instead of 3", |disk| disk.last_write_number += 1),
                ("write 1 is a barrier", |disk| disk.in_flight[0].effects.barrier = true),
            ],
        );
    }

    #[test]
    fn a_write_that_must_not_be_issued_is_detected() {
        assert_detected::<DiskWrites>(
            two_writes_in_flight,
            DiskWrites::check_next_write,
            &[
                ("3 would follow write 1", |disk| disk.in_flight.swap(0, 1)),
                ("behind a barrier", |disk| disk.in_flight[1].effects.barrier = true),
                ("would be replaced", |disk| disk.held = Some((Write::default(), effects()))),
            ],
        );
    }
}
