//! The division of a write into calls of [`Store::commit`] of bounded size, each of which ends by
//! rewriting the header.

use std::mem;

use super::{Change, Store, StoreError};

/// The commits of one write.
#[derive(Debug)]
pub(super) struct Commits {
    /// The commits that have their header.
    complete: Vec<Vec<Change>>,
    /// The commit that is being filled.
    current: Vec<Change>,
    /// The size of the keys and records in `current`.
    current_bytes: usize,
    /// The size up to which records share a commit. A single record may exceed it.
    split_bytes: usize,
    /// The size of the largest record that the store accepts, and that fits into a commit.
    pub(super) record_bytes_max: usize,
    /// The records that the write has put so far.
    pub(super) written: Amount,
}

/// A number of records, and their total size.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    pub(super) records: usize,
    pub(super) bytes: usize,
}

impl Commits {
    pub(super) fn new(store: &dyn Store) -> Result<Self, StoreError> {
        let commit_bytes_max = store.commit_bytes_max().saturating_sub(HEADER_ROOM_BYTES);
        let record_bytes_max = store.record_bytes_max().min(commit_bytes_max);
        if record_bytes_max < RECORD_BYTES_MIN {
            return Err(StoreError::TooLarge { bytes: RECORD_BYTES_MIN, max: record_bytes_max });
        }
        Ok(Self {
            complete: Vec::new(),
            current: Vec::new(),
            current_bytes: 0,
            split_bytes: commit_bytes_max.min(SPLIT_BYTES_MAX),
            record_bytes_max,
            written: Amount::default(),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.complete.is_empty() && self.current.is_empty()
    }

    /// Returns `true` if a record of `bytes` fits into the current commit. The first always does,
    /// because a record cannot be split.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.current_bytes == 0 || self.current_bytes + KEY_BYTES + bytes <= self.split_bytes
    }

    pub(super) fn push(&mut self, change: Change) {
        if let Change::Put { record, .. } = &change {
            self.current_bytes += KEY_BYTES + record.len();
            self.written.records += 1;
            self.written.bytes += record.len();
        }
        self.current.push(change);
    }

    /// Completes the current commit with its header.
    pub(super) fn complete(&mut self, header: Change) {
        self.current.push(header);
        self.current_bytes = 0;
        self.complete.push(mem::take(&mut self.current));
    }

    /// Returns the commits in order, and starts the next write.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Vec<Change>> {
        debug_assert!(self.current.is_empty(), "every commit ends with a header");
        self.written = Amount::default();
        self.complete.drain(..)
    }
}

/// The size of a record's key, a `u64`, which counts towards the size of a commit.
const KEY_BYTES: usize = 8;
/// The part of a commit that is reserved for the header, and for the keys of removals. A removal
/// names a range by two keys, however many records it removes, and a commit has only a few.
const HEADER_ROOM_BYTES: usize = 256;
/// The smallest limit on records that a store may declare.
const RECORD_BYTES_MIN: usize = 64 << 10;
/// The size above which a write is split even if the store declares no limit, so that no
/// transaction of the store becomes very large.
const SPLIT_BYTES_MAX: usize = 8 << 20;
