//! Accounting for the applied log: the size of its in-memory tail, and the snapshot trigger.

use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(in crate::node) struct AppliedLog {
    /// The index of the last entry reflected in the state.
    pub(in crate::node) applied: u64,
    /// The term of the last entry that was applied locally rather than received in a snapshot.
    pub(in crate::node) term: u64,
    /// The last entry that this member's snapshot covers.
    pub(in crate::node) snapshot_index: u64,
    pub(in crate::node) snapshot_bytes: usize,
    /// The bytes appended since the last snapshot was started.
    pub(in crate::node) grown_bytes: usize,
    /// The applied entries in memory, with consecutive indexes.
    tail: VecDeque<InMemory>,
    /// Invariant: the total size of `tail`.
    pub(in crate::node) tail_bytes: usize,
}

#[derive(Debug)]
struct InMemory {
    index: u64,
    bytes: usize,
}

impl AppliedLog {
    /// Starts from a snapshot that is followed by `grown_bytes` of entries.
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

    /// Drops the oldest in-memory entries until the rest fit into `bytes_max`, but none after
    /// `pinned`. Returns the index of the last one dropped.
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
        debug_assert_eq!(self.tail.is_empty(), self.tail_bytes == 0, "tail_bytes must match tail");
        last
    }

    /// Returns whether the log has grown enough for a snapshot. It must grow by at least the size
    /// of the previous snapshot, or a large state would be rewritten after only a few changes.
    pub(in crate::node) fn is_snapshot_due(&self, log_bytes_min: usize) -> bool {
        let due_bytes = log_bytes_min.max(self.snapshot_bytes);
        self.grown_bytes >= due_bytes && self.applied > self.snapshot_index
    }

    /// Makes a snapshot due as soon as an entry has been applied.
    pub(in crate::node) fn demand_snapshot(&mut self, log_bytes_min: usize) {
        self.snapshot_index = 0;
        self.grown_bytes = log_bytes_min.max(self.snapshot_bytes);
    }

    /// Records that a snapshot from the leader has replaced the log.
    pub(in crate::node) fn snapshot_installed(&mut self, index: u64, bytes: usize) {
        let (applied, term) = (self.applied, self.term);
        *self = Self { applied, term, ..Self::new(index, bytes, 0) };
    }
}

/// The memory used by an entry in addition to its data.
const ENTRY_OVERHEAD: usize = 64;
