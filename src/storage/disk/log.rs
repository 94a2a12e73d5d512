//! The storage of a node or a host: the write-ahead log, a store of the application, or none.
//!
//! [`Storage`] names the place, and [`Log`] is the open storage.

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use crate::{
    base::{
        config::Config,
        id::{ClusterId, NodeId},
    },
    core::node::{DiskError, DiskUse, Restored, Write},
    storage::{
        disk::DiskOpenError,
        store::{Store, StoreLog},
        wal::{Chore, ChoreDone, Fs, Wal, WalError, WalOptions},
    },
};

/// The place where a host or a [`Disk`](super::Disk) keeps its state.
///
/// It converts from:
///
/// - a `&Path` or `PathBuf`: the write-ahead log in that directory, which is created if necessary;
/// - the result of [`Wal::open_with`], for other options or another file system;
/// - any [`Store`].
pub struct Storage(Source);

enum Source {
    Directory(PathBuf),
    Opened(Box<(Log, Restored)>),
    Store(Box<dyn Store>),
}

impl Storage {
    /// Opens the storage. Its id and boot nonce come from `entropy` instead of the system, if
    /// given. A `Store` gets no further commit once `is_closed` is set.
    pub(crate) fn open(
        self,
        config: &Config,
        entropy: Option<[u8; 32]>,
        is_closed: Arc<AtomicBool>,
    ) -> Result<(Log, Restored), DiskOpenError> {
        let cluster = config.cluster();
        let id = config.id();
        Ok(match self.0 {
            Source::Directory(dir) => {
                // Streaming the entries keeps a restart from loading the whole log into memory.
                let options = WalOptions { entropy, stream_entries: true, ..WalOptions::default() };
                let (wal, restored) = Wal::open_with(&dir, cluster, id, options)?;
                (Log::Wal(Box::new(wal)), restored)
            }
            Source::Opened(opened) => *opened,
            Source::Store(store) => {
                let (log, restored) =
                    StoreLog::open_seeded(store, cluster, id, entropy, is_closed)?;
                (Log::Store(Box::new(log)), restored)
            }
        })
    }
}

impl<S: Store> From<S> for Storage {
    fn from(store: S) -> Self {
        Self(Source::Store(Box::new(store)))
    }
}

impl From<PathBuf> for Storage {
    fn from(dir: PathBuf) -> Self {
        Self(Source::Directory(dir))
    }
}

impl From<&Path> for Storage {
    fn from(dir: &Path) -> Self {
        dir.to_path_buf().into()
    }
}

impl From<(Wal, Restored)> for Storage {
    fn from((wal, restored): (Wal, Restored)) -> Self {
        Log::Wal(Box::new(wal)).with(restored)
    }
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage").finish_non_exhaustive()
    }
}

/// The failure of a write.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// Disk space or file descriptors are lacking. The same write must be retried later.
    Transient,
    /// The contents of the disk are unknown, so the node must stop.
    Fatal(DiskError),
}

/// The open log to which the writes of a node are persisted.
#[derive(Debug)]
#[non_exhaustive]
pub enum Log {
    /// The durable write-ahead log.
    Wal(Box<Wal>),
    /// No storage, for tests and benchmarks. A member that uses it must never be restarted, because
    /// it would forget the writes that it acknowledged.
    Memory,
    /// A log in a store of the application.
    Store(Box<StoreLog>),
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
        let (wal, restored) = Wal::open_on(fs, dir, cluster, node, Default::default())?;
        Ok((Self::Wal(Box::new(wal)), restored))
    }

    /// Returns the storage that consists of this log and the state that was restored from it.
    pub fn with(self, restored: Restored) -> Storage {
        Storage(Source::Opened(Box::new((self, restored))))
    }

    /// Warns if every user can read a file of the store. Earlier releases created such files.
    pub(crate) fn warn_if_exposed(&self, logger: &slog::Logger) {
        let Self::Wal(wal) = self else { return };
        if let Some(file) = wal.find_exposed() {
            slog::warn!(logger, "every user of this machine can read the data directory, which has \
                all values and the hashes of passwords: run `chmod -R o-rwx` on it";
                "file" => %file.display());
        }
    }

    /// Makes `write` durable. After a transient error, it must be called with the same write.
    pub(crate) fn persist(&mut self, write: &Write) -> Result<(), WriteError> {
        match self {
            Self::Wal(wal) => wal.persist(write).map_err(|error| {
                // `is_passing` means that the error is transient, and has left the durable data
                // intact.
                if error.is_passing() {
                    WriteError::Transient
                } else {
                    WriteError::Fatal(error.into())
                }
            }),
            // A store is application code. Its panic must stop the node like any failed write.
            Self::Store(log) => match catch_unwind(AssertUnwindSafe(|| log.persist(write))) {
                Ok(result) => result.map_err(|error| WriteError::Fatal(error.into())),
                Err(_) => Err(WriteError::Fatal("`Store::commit` panicked".into())),
            },
            Self::Memory => Ok(()),
        }
    }

    /// Drops the snapshot of a write that failed transiently, unless the write depends on it.
    /// Returns whether the snapshot was dropped.
    pub(crate) fn skip_snapshot(&mut self) -> bool {
        match self {
            Self::Wal(wal) => wal.skip_snapshot(),
            Self::Store(_) | Self::Memory => false,
        }
    }

    /// Takes the next piece of slow file work that the log wants to have done in the background.
    pub(crate) fn chore(&mut self) -> Option<Chore> {
        match self {
            Self::Wal(wal) => wal.chore(),
            Self::Store(_) | Self::Memory => None,
        }
    }

    /// Returns the next chore of an idle log: the retry of work that has failed transiently or, if
    /// there is none and `reads` is set, a *scrub*, which rereads part of a file to detect damage.
    /// A log in a `Store` removes its obsolete records instead.
    pub(crate) fn scrub(&mut self, reads: bool) -> Option<Chore> {
        match self {
            // The scrub of a deleted store fails, which stops even a member that writes nothing.
            Self::Wal(wal) if reads || wal.is_deleted() => wal.scrub(),
            Self::Wal(wal) => wal.resume_chores(),
            Self::Store(log) => {
                // A panic leaves the log poisoned, so the next write stops the member.
                let _ = catch_unwind(AssertUnwindSafe(|| log.remove_obsolete()));
                None
            }
            Self::Memory => None,
        }
    }

    /// Completes a chore. An error *poisons* the log, so that all later writes fail.
    pub(crate) fn chore_done(&mut self, done: ChoreDone) -> Result<(), DiskError> {
        match self {
            Self::Wal(wal) => wal.chore_done(done).map_err(DiskError::from),
            Self::Store(_) | Self::Memory => Ok(()),
        }
    }

    /// Returns the space that the log uses and has left.
    pub(crate) fn disk_use(&self) -> DiskUse {
        let status = match self {
            Self::Wal(wal) => wal.status(),
            Self::Store(log) => return log.disk_use(),
            Self::Memory => return DiskUse::default(),
        };
        DiskUse {
            log_bytes: status.bytes,
            snapshot_bytes: status.snapshot_bytes,
            is_full: status.no_space,
            // The room that is left for the log is reported only while the disk is full.
            log_room_bytes: if status.no_space { Some(status.room_bytes) } else { None },
            // The log reports `u64::MAX` if the file system does not tell.
            free_bytes: if status.free_bytes < u64::MAX { Some(status.free_bytes) } else { None },
        }
    }
}
