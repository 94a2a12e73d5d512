//! The storage of a host: the write-ahead log, or none.

use std::{path::Path, sync::Arc};

use crate::{
    id::{ClusterId, NodeId},
    node::{DiskError, DiskUse, Restored, Write},
    wal::{Chore, ChoreDone, Fs, Wal, WalError},
};

/// The storage to which a host persists the writes of its node.
#[derive(Debug)]
#[non_exhaustive]
pub enum Log {
    /// The durable write-ahead log.
    Wal(Box<Wal>),
    /// No storage, for tests and benchmarks. A member that uses it must never be restarted, because
    /// it would forget the writes that it acknowledged.
    Memory,
}

impl Log {
    /// Opens the write-ahead log in `dir`, and returns it with the recovered state.
    ///
    /// # Errors
    ///
    /// Fails like [`Wal::open`].
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        cluster: ClusterId,
        node: NodeId,
    ) -> Result<(Self, Restored), WalError> {
        let (wal, restored) = Wal::open(fs, dir, cluster, node)?;
        Ok((Self::Wal(Box::new(wal)), restored))
    }

    /// Makes `write` durable. After a transient error, it must be called with the same write.
    pub(super) fn persist(&mut self, write: &Write) -> Result<(), WalError> {
        match self {
            Self::Wal(wal) => wal.persist(write),
            Self::Memory => Ok(()),
        }
    }

    /// Drops the snapshot of a write that failed transiently, unless the write depends on it.
    pub(super) fn skip_snapshot(&mut self) -> bool {
        match self {
            Self::Wal(wal) => wal.skip_snapshot(),
            Self::Memory => false,
        }
    }

    pub(super) fn chore(&mut self) -> Option<Chore> {
        match self {
            Self::Wal(wal) => wal.chore(),
            Self::Memory => None,
        }
    }

    /// Retries the work that failed transiently. Otherwise verifies part of a file if `reads` is
    /// set.
    pub(super) fn scrub(&mut self, reads: bool) -> Option<Chore> {
        match self {
            Self::Wal(wal) if reads => wal.scrub(),
            Self::Wal(wal) => wal.try_again(),
            Self::Memory => None,
        }
    }

    /// Completes a chore. An error poisons the log, so that all later writes fail.
    pub(super) fn chore_done(&mut self, done: ChoreDone) -> Result<(), DiskError> {
        match self {
            Self::Wal(wal) => wal.chore_done(done).map_err(DiskError::from),
            Self::Memory => Ok(()),
        }
    }

    pub(super) fn disk_use(&self) -> DiskUse {
        let mut disk = DiskUse::default();
        if let Self::Wal(wal) = self {
            let status = wal.status();
            (disk.log_bytes, disk.snapshot_bytes) = (status.bytes, status.snapshot_bytes);
            disk.is_full = status.no_space;
            disk.log_room_bytes = status.no_space.then_some(status.room_bytes);
            disk.free_bytes = Some(status.free_bytes).filter(|free| *free < u64::MAX);
        }
        disk
    }
}
