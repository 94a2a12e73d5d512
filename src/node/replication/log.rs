//! The log as far as it was applied: how much of it stays in memory, and when a snapshot is due.

use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(in crate::node) struct AppliedLog {
    /// The last entry that the state has.
    pub(in crate::node) applied: u64,
    /// The term of the last entry that was applied here, and not taken over in a snapshot.
    pub(in crate::node) term: u64,
    /// The last entry that this member's snapshot covers.
    pub(in crate::node) snapshot_index: u64,
    pub(in crate::node) snapshot_bytes: usize,
    /// How much came after what the last snapshot was begun for.
    pub(in crate::node) grown_bytes: usize,
    /// The applied entries in memory, without a gap.
    tail: VecDeque<InMemory>,
    /// Invariant: those of `tail`.
    pub(in crate::node) tail_bytes: usize,
}

#[derive(Debug)]
struct InMemory {
    index: u64,
    bytes: usize,
}

impl AppliedLog {
    /// The state is that of a snapshot, and `grown_bytes` of entries follow on it.
    pub(in crate::node) fn new(
        snapshot_index: u64,
        snapshot_bytes: usize,
        grown_bytes: usize,
    ) -> Self {
        let applied = snapshot_index;
        Self { applied, snapshot_index, snapshot_bytes, grown_bytes, ..Self::default() }
    }

    pub(in crate::node) fn push(&mut self, index: u64, data_bytes: usize) {
        let bytes = data_bytes + ENTRY_OVERHEAD;
        self.tail.push_back(InMemory { index, bytes });
        self.tail_bytes += bytes;
    }

    /// Lets go of the oldest entries in memory that are past the bound, but of none after `pinned`.
    /// Returns the last of them.
    pub(in crate::node) fn compact(&mut self, bytes_max: usize, pinned: u64) -> Option<u64> {
        let mut last = None;
        while let Some(&InMemory { index, bytes }) = self.tail.front() {
            if self.tail_bytes <= bytes_max || index > pinned {
                break;
            }
            self.tail.pop_front();
            self.tail_bytes -= bytes;
            last = Some(index);
        }
        last
    }

    /// Whether the log has grown enough for a snapshot: by as much as the last one had, at least,
    /// or a large state would be written again and again for a few changes of it.
    pub(in crate::node) fn is_snapshot_due(&self, log_bytes_min: usize) -> bool {
        let due_bytes = log_bytes_min.max(self.snapshot_bytes);
        self.grown_bytes >= due_bytes && self.applied > self.snapshot_index
    }

    /// A snapshot is due as soon as there is an entry for it.
    pub(in crate::node) fn demand_snapshot(&mut self, log_bytes_min: usize) {
        self.snapshot_index = 0;
        self.grown_bytes = log_bytes_min.max(self.snapshot_bytes);
    }

    /// A leader's snapshot took the place of the log.
    pub(in crate::node) fn snapshot_installed(&mut self, index: u64, bytes: usize) {
        let (applied, term) = (self.applied, self.term);
        *self = Self { applied, term, ..Self::new(index, bytes, 0) };
    }
}

/// What an entry costs in memory beside its data.
const ENTRY_OVERHEAD: usize = 64;
