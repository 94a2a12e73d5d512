//! Where a host persists: the durable log, or nowhere.

use std::{path::Path, sync::Arc};

use crate::{
    id::{ClusterId, NodeId},
    node::{DiskError, DiskUse, Restored, Write},
    wal::{Chore, ChoreDone, Fs, Wal, WalError},
};

/// Where a host persists what its node writes.
#[derive(Debug)]
#[non_exhaustive]
pub enum Log {
    /// The durable log.
    Wal(Box<Wal>),
    /// Nowhere: for tests and measurements. A member that is opened again on it has forgotten what
    /// it acknowledged, so it must never be.
    Memory,
}

impl Log {
    /// Opens the durable log in `dir`, and gives back what it holds.
    ///
    /// # Errors
    ///
    /// Those of [`Wal::open`].
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        cluster: ClusterId,
        node: NodeId,
    ) -> Result<(Self, Restored), WalError> {
        let (wal, restored) = Wal::open(fs, dir, cluster, node)?;
        Ok((Self::Wal(Box::new(wal)), restored))
    }

    /// Makes `write` durable; after an error that is passing, the same one again.
    pub(super) fn persist(&mut self, write: &Write) -> Result<(), WalError> {
        match self {
            Self::Wal(wal) => wal.persist(write),
            Self::Memory => Ok(()),
        }
    }

    /// Gives up the snapshot of a write that lacked something, if nothing depends on it.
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

    /// Tries again what has lacked something; else, if it `reads`, checks a piece of its files.
    pub(super) fn scrub(&mut self, reads: bool) -> Option<Chore> {
        match self {
            Self::Wal(wal) if reads => wal.scrub(),
            Self::Wal(wal) => wal.try_again(),
            Self::Memory => None,
        }
    }

    /// An error poisons the log: nothing can be made durable any more.
    pub(super) fn chore_done(&mut self, done: ChoreDone) -> Result<(), DiskError> {
        match self {
            Self::Wal(wal) => wal.chore_done(done).map_err(DiskError::from),
            Self::Memory => Ok(()),
        }
    }

    /// What the disk holds.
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
