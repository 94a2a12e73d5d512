//! A member's write-ahead log and snapshot files.
//!
//! [`Wal::open`] recovers the persisted state, and [`Wal::persist`] makes a
//! [`Write`](crate::node::Write) durable. See docs/design/storage.md for the file formats and the
//! assumptions about the storage device. For other storage than a directory, see
//! [`store`](crate::store).
//!
//! **Once `persist` returns `Ok`, the write survives a crash, or `open` fails with a typed error.**
//! After an error that is not transient, the state of the disk is unknown: the log is poisoned, and
//! all later writes fail.
//!
//! The log is stored in preallocated files, the *segments*, and a *manifest* lists the live
//! segments and snapshots. An error is *transient* if [`WalError::is_passing`] says so.
//!
//! The log needs write access only to the directory, `LOCK`, the active segment and the spares.

mod backlog;
mod chore;
mod error;
pub(crate) mod fs;
mod log;
mod manifest;
pub(crate) mod memory;
pub(crate) mod names;
mod open;
mod options;
mod recover;
mod sector;
mod segment;
mod sizing;
mod snapshot;
#[cfg(test)]
mod tests;
mod watermark;

pub use chore::{Chore, ChoreDone};
pub use error::WalError;
pub(crate) use fs::{Fs, FsFile, OsFs};
pub use log::Wal;
#[cfg(any(test, fuzzing, feature = "sim", feature = "tcp"))]
pub(crate) use memory::MemoryFs;
#[cfg(any(test, feature = "sim"))]
pub(crate) use memory::{Fault, Keep};
pub(crate) use names::is_store_file;
pub use options::{WalOptions, WalStatus};

#[cfg(any(test, fuzzing))]
pub(crate) use self::open::NUMBER_END;
#[cfg(feature = "tcp")]
pub(crate) use self::{manifest::MANIFEST, open::LOCK, sizing::NEW_STORE_BYTES};
#[cfg(feature = "tcp")]
use crate::base::id::{ClusterId, NodeId};

/// Returns the cluster and member that own the store in `dir`, or `None` if there is no store.
#[cfg(feature = "tcp")]
pub(crate) fn owner(
    fs: &dyn Fs,
    dir: &std::path::Path,
) -> Result<Option<(ClusterId, NodeId)>, WalError> {
    Ok(manifest::Manifest::read(fs, dir)?.map(|manifest| (manifest.cluster, manifest.node)))
}
