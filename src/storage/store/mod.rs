//! Storage in the application's own database.
//!
//! Implement [`Store`], test it with [`check`], and pass it to
//! [`HostBuilder::open`](crate::driver::HostBuilder::open). A loop around a bare
//! [`Node`](crate::node::Node) wraps it in a [`StoreLog`]. To keep the data in a directory instead,
//! use the [write-ahead log](crate::wal).
//!
//! This module needs the feature `wal`, even if no data is kept in a directory.

mod commits;
mod conformance;
mod error;
mod log;
mod memory;
mod records;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt, ops::Range};

use bytes::Bytes;

pub use self::{
    conformance::{CheckError, check},
    error::StoreError,
    log::StoreLog,
    memory::MemoryStore,
};

/// Any error of a [`Store`].
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A durable map from integer keys to opaque records, which holds the state of one member.
///
/// The library chooses the keys, which are below 2^63. It versions and checksums the records, and
/// replays them when the member starts. A record holds one log entry or one chunk of a snapshot.
/// Most are below 65 KiB, but a transaction is never split, so **with the default limits a record
/// can have 64 MiB plus 1 KiB**, where 64 MiB is `Limits::pending_bytes_max`. A store that cannot
/// hold such a record must declare its [limit](Self::record_bytes_max).
///
/// Only one process may use a store at a time, and the implementation must enforce that, for
/// example with a file lock. Never restore a store from a copy, because the member would forget the
/// votes and writes that it has acknowledged since.
///
/// The [manual](crate::manual::embedding#the-store) has an example.
#[doc(alias("Storage", "RaftLogStorage"))]
pub trait Store: Send + 'static {
    /// Returns all records. The library calls this once, before the first commit.
    ///
    /// # Errors
    ///
    /// An error prevents the member from starting. Never return an empty map for data that cannot
    /// be read.
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError>;

    /// Applies the changes of `batch` in order, atomically and durably.
    ///
    /// After this has returned `Ok`, the changes must survive a power failure. If it is
    /// interrupted, the store must hold either all of them or none.
    ///
    /// # Errors
    ///
    /// An error stops the member. It can be restarted on the same store.
    fn commit(&mut self, batch: Batch) -> Result<(), BoxError>;

    /// Returns the size of the largest record that the store accepts. Default: no limit.
    ///
    /// It must exceed each of [`Limits::pending_bytes_max`], [`Limits::entry_bytes_max`] and
    /// [`Limits::message_bytes_max`] by at least 1 KiB, or the member does not start. If you lower
    /// those limits to fit, do so on **all** members, because each stores the transactions that the
    /// others accept. `pending_bytes_max` cannot be lower than the largest value of a znode
    /// (`payload_bytes_max`) plus 64 KiB, which by default makes 1,114,111 bytes.
    ///
    /// [`Limits::pending_bytes_max`]: crate::options::Limits::pending_bytes_max
    /// [`Limits::entry_bytes_max`]: crate::options::Limits::entry_bytes_max
    /// [`Limits::message_bytes_max`]: crate::options::Limits::message_bytes_max
    fn record_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Returns the most bytes of keys and records that one commit may put. Default: no limit.
    ///
    /// The library divides a write into several commits if it exceeds this value or 8 MiB. A record
    /// is never split, so this value less 256 bytes also limits [records](Self::record_bytes_max).
    fn commit_bytes_max(&self) -> usize {
        usize::MAX
    }
}

impl Store for Box<dyn Store> {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        (**self).load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        (**self).commit(batch)
    }

    fn record_bytes_max(&self) -> usize {
        (**self).record_bytes_max()
    }

    fn commit_bytes_max(&self) -> usize {
        (**self).commit_bytes_max()
    }
}

/// A change to a [`Store`].
///
/// This enum is exhaustive, so that a store never ignores a kind of change.
#[derive(Clone, PartialEq, Eq)]
pub enum Change {
    /// Inserts a record, or replaces the one that has the same key.
    Put {
        /// The key of the record.
        key: u64,
        /// The contents of the record.
        record: Bytes,
    },
    /// Removes the records whose keys are in a range.
    Remove {
        /// The range, which is not empty. It can be far larger than the number of records in it, so
        /// do not iterate over it.
        keys: Range<u64>,
    },
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A record can have the hashes of passwords.
        match self {
            Self::Put { key, record } => f
                .debug_struct("Put")
                .field("key", key)
                .field("record_bytes", &record.len())
                .finish(),
            Self::Remove { keys } => f.debug_struct("Remove").field("keys", keys).finish(),
        }
    }
}

/// An iterator over the changes of one [commit](Store::commit).
pub struct Batch {
    changes: std::vec::IntoIter<Change>,
    /// The number of changes after which [`check`] interrupts the commit.
    interrupt_after: Option<usize>,
}

impl Batch {
    fn new(changes: Vec<Change>) -> Self {
        Self { changes: changes.into_iter(), interrupt_after: None }
    }
}

impl Iterator for Batch {
    type Item = Change;

    fn next(&mut self) -> Option<Change> {
        // The conformance check simulates a crash in the middle of a commit by unwinding from here.
        if let Some(left) = &mut self.interrupt_after {
            *left = left.checked_sub(1).unwrap_or_else(|| conformance::interrupt());
        }
        self.changes.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.changes.size_hint()
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("changes", &self.changes.len()).finish_non_exhaustive()
    }
}
