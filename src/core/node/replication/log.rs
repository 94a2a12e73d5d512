//! The applied log, and the part of it that stays in memory (docs/design/snapshots.md, "The log in
//! memory").
//!
//! A member whose next entry is already gone needs a snapshot anyway, so it does not count as the
//! slowest member.

use std::collections::VecDeque;

#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{check_consecutive, check_total, ensure};
use crate::{
    base::id::NodeId,
    core::node::{
        Node,
        snapshot::{schedule::SnapshotSchedule, transfer::remove_matching},
    },
};

/// The progress of applying the log.
#[derive(Debug, Default)]
pub(in crate::core::node) struct AppliedLog {
    /// The index of the last entry reflected in the state.
    pub(in crate::core::node) applied: u64,
    /// The term of the last entry that was applied locally rather than received in a snapshot.
    pub(in crate::core::node) term: u64,
    /// The last entry that this member's snapshot covers.
    pub(in crate::core::node) snapshot_index: u64,
    /// Decides when the next snapshot is due.
    pub(in crate::core::node) schedule: SnapshotSchedule,
    pub(in crate::core::node) tail: Tail,
}

/// The sizes of the applied entries in memory.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Tail {
    /// Invariant: the indexes are consecutive. Checked by `check_invariants`, and in every build by
    /// `Node::check_next_entry`.
    entries: VecDeque<TailEntry>,
    /// Invariant: the total size of `entries`. Checked by `check_invariants`.
    pub(in crate::core::node) bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct TailEntry {
    index: u64,
    bytes: usize,
}

impl AppliedLog {
    /// Starts from a snapshot.
    pub(in crate::core::node) fn new(snapshot_index: u64, schedule: SnapshotSchedule) -> Self {
        Self { applied: snapshot_index, snapshot_index, schedule, ..Self::default() }
    }

    /// Makes a snapshot due, even if no entry has been applied since the current one. This is
    /// needed if the disk lacks the snapshot that `snapshot_index` names, or holds a state that has
    /// been replaced.
    pub(in crate::core::node) fn demand_snapshot(&mut self) {
        // A snapshot starts only if the applied index is beyond `snapshot_index`.
        self.snapshot_index = 0;
        self.schedule.demand();
    }

    /// Records that a snapshot from the leader has replaced the log.
    pub(in crate::core::node) fn snapshot_installed(
        &mut self,
        index: u64,
        bytes: usize,
        tick: u64,
    ) {
        self.snapshot_index = index;
        self.schedule = SnapshotSchedule::new(bytes, tick);
        self.tail = Tail::default();
    }

    #[cfg(any(test, feature = "sim"))]
    pub(in crate::core::node) fn check_invariants(&self) -> Result<(), String> {
        let entries = self.tail.entries.iter();
        check_consecutive("the entries of the log tail", entries.clone().map(|entry| entry.index))?;
        check_total("the size of the log tail", self.tail.bytes, entries.map(|entry| entry.bytes))?;
        let last = self.tail.last_index().unwrap_or(0);
        let applied = self.applied;
        ensure!(last <= applied, "the log tail ends at {last}, after the applied index {applied}");
        Ok(())
    }
}

impl Tail {
    pub(in crate::core::node) fn push(&mut self, index: u64, data_bytes: usize) {
        let bytes = data_bytes + ENTRY_OVERHEAD;
        self.entries.push_back(TailEntry { index, bytes });
        self.bytes += bytes;
    }

    pub(in crate::core::node) fn last_index(&self) -> Option<u64> {
        self.entries.back().map(|entry| entry.index)
    }

    /// Drops the oldest entries until the rest fit into `bytes_max`, but none after `index_max`.
    /// Returns the index of the last one dropped.
    fn compact(&mut self, bytes_max: usize, index_max: u64) -> Option<u64> {
        let mut last = None;
        while let Some(&TailEntry { index, bytes }) = self.entries.front() {
            if self.bytes <= bytes_max || index > index_max {
                break;
            }
            self.entries.pop_front();
            self.bytes -= bytes;
            last = Some(index);
        }
        // Give back the memory of a tail that was once much longer. The gap between the two factors
        // keeps a tail that fluctuates from being reallocated each time.
        if self.entries.capacity() > 4 * self.entries.len().max(RELEASED_ENTRIES_MAX) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        debug_assert_eq!(self.entries.is_empty(), self.bytes == 0, "bytes must match entries");
        last
    }
}

impl Node {
    /// Drops the in-memory entries that no member needs, and those beyond the size limit. `added`
    /// is the number of entries that were just applied.
    pub(in crate::core::node) fn compact_tail(&mut self, added: usize) {
        // `needed_after` is the index after which the slowest member lacks entries.
        self.update_needed_after();
        // A long tail is released in steps, because freeing it at once would delay requests. A step
        // includes the `added` entries, so that the tail shrinks under any load.
        let step_end = self.consensus.first_index() + (added + RELEASED_ENTRIES_MAX) as u64;
        // A member that receives a snapshot needs the entries that follow it.
        let snapshots = self.transfers.outgoing.values().map(|outgoing| outgoing.id.index);
        let keep_after = snapshots.fold(self.consensus.needed_after().min(step_end), u64::min);
        // A short tail, of `tail_bytes`, stays even if no member needs it now.
        let last_unneeded = self.log.tail.compact(self.config.retention.tail_bytes, keep_after);

        if let Some(to) = self.compact_excess().or(last_unneeded) {
            self.consensus.compact(to);
            // The log no longer has the entries that follow these snapshots, so sending them is
            // useless.
            let outdated = remove_matching(&mut self.transfers.outgoing, |sent| sent.id.index < to);
            self.drain.garbage.add(outdated);
        }
    }

    /// Drops the entries beyond the size limit, and returns the index of the last one dropped.
    ///
    /// A member that is catching up gets twice the limit. Otherwise new entries could push it out
    /// of the log each time that it has almost caught up.
    fn compact_excess(&mut self) -> Option<u64> {
        let bytes_max = self.config.limits.log_tail_bytes_max;
        if self.log.tail.bytes <= bytes_max {
            return None;
        }

        // Beyond twice the limit, no entry is kept for any member. Raft pauses replication to a
        // member until it learns the result of a transfer, so the transfers are reported as failed.
        if self.log.tail.bytes > bytes_max.saturating_mul(2) {
            for (&to, outgoing) in &mut self.transfers.outgoing {
                // Only a transfer for whose result Raft still waits is reported.
                if std::mem::take(&mut outgoing.is_awaited_by_raft) {
                    self.consensus.report_failed_snapshot(to);
                }
            }
            return self.log.tail.compact(bytes_max, u64::MAX);
        }

        // Up to twice the limit, entries stay for the members that respond, and for the snapshot
        // transfers for which Raft still waits.
        let responsive = self.positions().filter(|(member, _)| self.is_responsive(*member));
        let keep_after =
            responsive.map(|(_, index)| index).chain(self.transfers.retained_after()).min();
        self.log.tail.compact(bytes_max, keep_after.unwrap_or(u64::MAX))
    }

    /// On the leader, finds the oldest entry that a member still needs in order to catch up. The
    /// followers are sent that position, so that the next leader has the entry too.
    fn update_needed_after(&mut self) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        // At the first call of a term, Raft still has the position that the previous leader sent.
        let last_dropped = self.consensus.first_index() - 1;
        let inherited = self.consensus.needed_after().max(last_dropped);
        leadership.inherited_needed_after.get_or_insert(inherited);

        let snapshots = self.transfers.outgoing.values().map(|outgoing| outgoing.id.index);
        let positions = self.positions().map(|(_, index)| index).chain(snapshots);
        let needed_after = positions.fold(self.consensus.applied_index(), u64::min);
        self.consensus.set_needed_after(needed_after);
    }

    /// On the leader, returns each other member with the index after which it lacks entries.
    /// Members that need a snapshot anyway are left out.
    fn positions(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let inherited =
            self.leadership.as_ref().and_then(|leadership| leadership.inherited_needed_after);
        let last_dropped = self.consensus.first_index() - 1;
        let others = self.membership.members.keys().filter(|member| **member != self.config.id);
        others.filter_map(move |&member| {
            // This is `None` on a follower, which knows no positions.
            let inherited = inherited?;
            let index = match self.consensus.progress(member)?.matched {
                // The member has not answered this leader yet.
                0 => inherited,
                matched => matched,
            };
            if index >= last_dropped { Some((member, index)) } else { None }
        })
    }
}

/// An estimate of the memory that an entry uses in addition to its data.
const ENTRY_OVERHEAD: usize = 64;
/// The most entries by which the tail shrinks at once, unless it exceeds its size limit.
const RELEASED_ENTRIES_MAX: usize = 2_048;
