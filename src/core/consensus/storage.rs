//! raft's `Storage` implementation: the tail of the log, held in memory.
//!
//! All queries are served from memory, so they cannot fail with I/O errors. Encoding and checksums
//! are left to the write-ahead log (C2 in docs/design/raft.md, "Hazards"). Every entry here is
//! durable or part of a write in flight. The term before the first entry is always kept (hazard
//! P10), and unapplied entries are never compacted.

use std::collections::VecDeque;

use raft::{
    GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{Entry, HardState, Snapshot},
};

use crate::core::wire::SnapshotMeta;

use super::{
    convert::{self, ENTRY_OVERHEAD},
    membership::Members,
};

/// The index and term of a log entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryPosition {
    pub(super) index: u64,
    pub(super) term: u64,
}

/// The tail of the log, and the membership history over that range.
#[derive(Debug)]
pub(super) struct TailStore {
    /// The position just before the first entry. All zeros in an empty store.
    base: EntryPosition,
    /// Invariant: contiguous from `base.index + 1`.
    entries: VecDeque<Entry>,
    /// The index of the last applied entry. Invariant: `base.index <= applied <= last_index`.
    applied: u64,
    /// Each membership with the index at which it took effect, oldest first. The oldest is the one
    /// in effect at `base`, unless that is unknown or has been dropped. Invariant: never empty.
    memberships: VecDeque<(u64, Members)>,
    /// The hard state with which raft starts. It is never updated, because raft reads it only then.
    initial_hard_state: HardState,
}

impl TailStore {
    pub(super) fn new(
        base: EntryPosition,
        members: Members,
        initial_hard_state: HardState,
    ) -> Self {
        Self {
            base,
            entries: VecDeque::new(),
            applied: base.index,
            memberships: VecDeque::from([(base.index, members)]),
            initial_hard_state,
        }
    }

    /// Appends entries that are durable or in flight, replacing any existing entries from the first
    /// one's index onwards.
    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first() else {
            return;
        };
        assert!(first.index > self.base.index, "raft rewrote compacted entries");
        assert!(first.index <= self.last() + 1, "raft left a gap in the log");
        while self.last() >= first.index {
            self.entries.pop_back();
        }
        self.entries.extend(entries);
    }

    /// Resets the store to a snapshot that has become durable.
    pub(super) fn install(&mut self, meta: &SnapshotMeta, members: Members) {
        self.entries = VecDeque::new();
        self.base = EntryPosition { index: meta.index, term: meta.term };
        self.applied = meta.index;
        self.memberships = VecDeque::from([(meta.index, members)]);
    }

    /// Sets the applied index and the membership from a snapshot, which may lie within the tail.
    /// Earlier memberships are unknown.
    pub(super) fn restore_members(&mut self, index: u64, members: Members) {
        self.applied = index;
        self.memberships = VecDeque::from([(index, members)]);
    }

    /// Records that all entries up to `index` have been applied.
    pub(super) fn set_applied(&mut self, index: u64) {
        self.applied = self.applied.max(index.min(self.last()));
    }

    /// Records the membership that takes effect at `index`.
    pub(super) fn set_members(&mut self, index: u64, members: Members) {
        debug_assert!(index > self.members_since(), "memberships are recorded out of order");
        if self.memberships.len() == MEMBERSHIPS_MAX {
            self.memberships.pop_front();
        }
        self.memberships.push_back((index, members));
    }

    /// Drops applied entries up to and including `to`.
    pub(super) fn compact(&mut self, to: u64) {
        let to = to.min(self.applied);
        while self.base.index < to {
            let Some(entry) = self.entries.pop_front() else {
                return;
            };
            self.base = EntryPosition { index: entry.index, term: entry.term };
        }

        // Return the memory that a burst of entries has left allocated. Room for twice the present
        // entries remains, so that a tail of steady length is not reallocated again and again.
        if self.entries.capacity() > 4 * self.entries.len().max(CAPACITY_KEPT) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        // Keep the membership that is in effect at the new base, and all later ones.
        while self.memberships.get(1).is_some_and(|(since, _)| *since <= self.base.index) {
            self.memberships.pop_front();
        }
    }

    /// Returns the index of the first entry, or of the next one if the tail is empty.
    pub(super) fn first(&self) -> u64 {
        self.base.index + 1
    }

    /// Returns the index of the last entry, or that of `base` if the tail is empty.
    pub(super) fn last(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.entries.iter().map(bytes_of).sum()
    }

    /// Returns the term of an entry, or of the entry just before the first.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        Some(self.entries.get(self.offset_of(index)?)?.term)
    }

    /// Returns `true` if the entry at `index` is in memory and has a payload.
    pub(super) fn has_data(&self, index: u64) -> bool {
        let entry = self.offset_of(index).and_then(|offset| self.entries.get(offset));
        entry.is_some_and(|entry| !entry.data.is_empty())
    }

    /// Returns the term and checksum of an entry.
    #[cfg(feature = "sim")]
    pub(super) fn entry(&self, index: u64) -> Option<(u64, u32)> {
        let entry = self.entries.get(self.offset_of(index)?)?;
        Some((entry.term, crc32c::crc32c(&entry.data)))
    }

    /// Returns the membership after applying the entry at `index`, if it is still known.
    pub(super) fn members_at(&self, index: u64) -> Option<&Members> {
        if index < self.base.index || index > self.applied {
            return None;
        }
        let after = self.memberships.partition_point(|(from, _)| *from <= index);
        Some(&self.memberships.get(after.checked_sub(1)?)?.1)
    }

    /// Returns the membership as of the last applied entry.
    pub(super) fn members(&self) -> &Members {
        &self.memberships[self.memberships.len() - 1].1
    }

    /// Returns the index at which the current [`members`](Self::members) took effect.
    pub(super) fn members_since(&self) -> u64 {
        self.memberships[self.memberships.len() - 1].0
    }

    /// Returns the offset of `index` in `entries`, or `None` if it precedes the first entry.
    fn offset_of(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.first())?).ok()
    }
}

impl Storage for TailStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        // The snapshot only serves to convert the membership to raft's type.
        let meta = convert::meta(0, 0, self.members());
        let mut snapshot = convert::snapshot_to_raft(&meta);
        let conf = snapshot.mut_metadata().take_conf_state();
        Ok(RaftState::new(self.initial_hard_state.clone(), conf))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let Some(from) = self.offset_of(low) else {
            return Err(StorageError::Compacted.into());
        };
        if high > self.last() + 1 || low > high {
            return Err(StorageError::Unavailable.into());
        }
        let to = from + usize::try_from(high - low).unwrap_or(usize::MAX);
        let bytes_max = max_size.into().unwrap_or(u64::MAX);

        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.entries.range(from..to) {
            bytes += bytes_of(entry) as u64;
            // raft requires at least one entry, even if it exceeds the limit.
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_at(index) {
            Some(term) => Ok(term),
            None if index < self.first() => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns only metadata: the node streams the data (docs/design/snapshots.md, "Transfer").
    ///
    /// A receiver would ignore forever a snapshot whose membership does not include it (L2). The
    /// snapshot is therefore reported as unavailable, and raft retries, until the change that adds
    /// the receiver is applied.
    ///
    /// `request_index` is the lowest index that raft accepts. An applied index of 0 means that
    /// there is no state to send yet.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let index = self.applied;
        let members = self.members_at(index).filter(|members| {
            members.voters.binary_search(&to).is_ok() || members.learners.binary_search(&to).is_ok()
        });
        match (self.term_at(index), members) {
            (Some(term), Some(members)) if index > 0 && index >= request_index => {
                let meta = convert::meta(index, term, members);
                Ok(convert::snapshot_to_raft(&meta))
            }
            _ => Err(StorageError::SnapshotTemporarilyUnavailable.into()),
        }
    }
}

fn bytes_of(entry: &Entry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD
}

/// The maximum number of memberships that are kept in the history. A peer installs a snapshot with
/// the membership at its index, so if that has been dropped, the peer needs a newer snapshot.
const MEMBERSHIPS_MAX: usize = 1024;
/// The least length that `compact` assumes for the tail when it looks for excess capacity. An
/// allocation for up to four times this number of entries is thus kept, however short the tail is.
const CAPACITY_KEPT: usize = 2_048;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::wire::{EntryKind, LogEntry};

    /// Returns a store with the entries 2 to 9 of term 2, which are applied up to 4. Each counts as
    /// 100 bytes, including `ENTRY_OVERHEAD`. The voters are 1 and 2, and a membership that adds
    /// learner 3 takes effect at index 5.
    fn store() -> TailStore {
        let members =
            |learners: &[u64]| Members { voters: vec![1, 2], learners: learners.to_vec() };
        let mut store =
            TailStore::new(EntryPosition { index: 1, term: 1 }, members(&[]), HardState::default());
        let entry = |index| {
            let data = vec![0; 36].into();
            convert::entry_to_raft(LogEntry::new(index, 2, EntryKind::Normal, data))
        };
        store.append((2..=9).map(entry).collect());
        store.set_applied(4);
        store.set_members(5, members(&[3]));
        store
    }

    #[test]
    fn a_snapshot_waits_until_the_change_that_names_its_receiver_is_applied() {
        let mut store = store();
        let unavailable = StorageError::SnapshotTemporarilyUnavailable.into();
        // The arguments are the lowest index that raft accepts, and the receiver.
        assert_eq!(store.snapshot(0, 3), Err(unavailable));
        let snapshot = store.snapshot(0, 2).unwrap();
        assert_eq!(snapshot.get_metadata().index, 4);
        assert!(snapshot.get_metadata().get_conf_state().learners.is_empty());
        store.set_applied(5);
        let snapshot = store.snapshot(0, 3).unwrap();
        assert_eq!(snapshot.get_metadata().get_conf_state().learners, [3]);
    }

    #[test]
    fn the_tail_is_cut_at_both_ends_and_counted() {
        let mut store = store();
        assert_eq!(store.bytes(), 800);
        // An empty entry, which counts as 64 bytes, replaces the entries 7 to 9.
        store.append(vec![Entry { index: 7, term: 3, ..Entry::default() }]);
        assert_eq!((store.last(), store.bytes()), (7, 564));
        // The compaction stops at the applied index, so the entries 5 to 7 remain.
        store.compact(9);
        assert_eq!((store.first(), store.bytes()), (5, 264));
        assert_eq!(store.term_at(4), Some(2), "kept for the place before");
        assert_eq!(store.term_at(3), None);
        assert_eq!(store.members_at(3), None);
        assert_eq!(store.members_at(4).map(|m| m.learners.len()), Some(0));
        // `entries` takes the first index, the end of the range, and a limit in bytes. It ignores
        // the context.
        let context = || GetEntriesContext::empty(false);
        assert_eq!(store.entries(5, 8, Some(150), context()).unwrap().len(), 1);
        assert_eq!(store.entries(5, 8, None, context()).unwrap().len(), 3);
        let compacted = StorageError::Compacted.into();
        assert_eq!(store.entries(4, 6, None, context()), Err(compacted));
        assert_eq!(store.entries(5, 8, Some(200), context()).unwrap().len(), 2);
        // One range ends beyond the log, and the other is reversed.
        for (low, high) in [(5, 9), (7, 6)] {
            let unavailable = StorageError::Unavailable.into();
            assert_eq!(store.entries(low, high, None, context()), Err(unavailable));
        }
        assert_eq!(store.term(3), Err(StorageError::Compacted.into()));
        assert_eq!(store.term(8), Err(StorageError::Unavailable.into()));
        assert_eq!(store.members_at(5), None, "it is not applied yet");
    }

    #[test]
    fn memory_is_bounded_after_many_changes_and_a_burst_of_entries() {
        let mut store = store();
        // `compact` frees memory only if the capacity exceeds four times `CAPACITY_KEPT`.
        let last = 5 * CAPACITY_KEPT as u64;
        store.append(
            (10..=last).map(|index| Entry { index, term: 2, ..Entry::default() }).collect(),
        );
        store.set_applied(last);
        // These changes fill the history, and so displace the memberships before index 10.
        for index in 10..10 + MEMBERSHIPS_MAX as u64 {
            store.set_members(index, Members { voters: vec![index], learners: Vec::new() });
        }
        assert_eq!(store.members_at(9), None);
        assert_eq!(store.members_at(10).unwrap().voters, [10]);
        store.compact(last - 1);
        assert!(store.entries.capacity() < CAPACITY_KEPT);
    }

    #[test]
    fn an_installed_snapshot_leaves_an_empty_tail() {
        let mut store = store();
        let meta = SnapshotMeta { index: 20, term: 3, voters: vec![1], learners: vec![] };
        store.install(&meta, Members { voters: vec![1], learners: vec![] });
        assert_eq!((store.first(), store.last(), store.applied(), store.bytes()), (21, 20, 20, 0));
        assert_eq!(store.term_at(20), Some(3));
        assert_eq!(store.members_at(20).map(|members| members.voters.len()), Some(1));
    }
}
