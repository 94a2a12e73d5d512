//! Storage errors and their remedies.

use std::{
    io,
    path::{Path, PathBuf},
};

use thiserror::Error;

use crate::{
    base::id::{ClusterId, NodeId},
    core::node::{DiskError, DiskFault},
    sys::platform::file::{NO_DESCRIPTORS, NO_MEMORY},
};

/// An error from opening a store or persisting a write.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum WalError {
    /// An I/O operation failed. Check the disk and the permissions of the directory, and open the
    /// store again.
    #[error(
        "cannot {op} {}: {source}; check the disk, then open the store again",
        path.display()
    )]
    Io {
        /// The operation that failed.
        op: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The disk is full. Free some space without deleting any of the store's files, and open it
    /// again.
    #[error(
        "no space left to {op} {}: {source}; free space, then open the store again",
        path.display()
    )]
    NoSpace {
        /// The operation that failed.
        op: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The process or the system has run out of file descriptors or memory. The operation had no
    /// effect, and durable data is unaffected. Raise the limits of the process (`ulimit -n`).
    #[error(
        "cannot {op} {}: {source}; allow the process more open files (`ulimit -n`) or memory, then \
         open the store again",
        path.display()
    )]
    Exhausted {
        /// The operation that failed.
        op: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another node holds the lock on the directory. Stop that node, or use another directory.
    #[error(
        "{} is locked by another member: stop that member, or use a different directory",
        dir.display()
    )]
    Locked {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory, one of its ancestors or its file `LOCK` was moved, deleted or replaced while
    /// the store was open. Open the store again, at its present path.
    #[error(
        "{} was moved, deleted or replaced while the store was open: open the store again at its \
         present path",
        path.display()
    )]
    Moved {
        /// The path that no longer leads to the directory or the file.
        path: PathBuf,
    },
    /// The store was opened before a `fork`, and this is the child. Only the parent may write to
    /// it. Fork first, and then open the store.
    #[error(
        "{} belongs to the process from which this one was forked: fork first, and open the store \
         afterwards",
        path.display()
    )]
    Forked {
        /// The data directory, or its file `LOCK`.
        path: PathBuf,
    },
    /// Durable data is corrupt. The store was not modified. A `Member` that has peers repairs
    /// itself; otherwise [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "{} is corrupt at byte {offset}: {reason}; nothing was changed; keep the directory for \
         analysis, and see \"Damaged stores\" in docs/operating.md",
        file.display()
    )]
    Corrupt {
        /// The corrupt file.
        file: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// A file listed in the manifest is missing. Put it back, or
    /// [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "{} is missing although the manifest lists it: restore the file, or see \"Damaged stores\" \
         in docs/operating.md",
        file.display()
    )]
    Missing {
        /// The missing file.
        file: PathBuf,
    },
    /// The directory contains segments or snapshots, but no manifest. Put the manifest back, or
    /// [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "{} has {file} but no MANIFEST: restore the manifest or, only if the data is not needed, \
         replace the store (see \"Damaged stores\" in docs/operating.md)",
        dir.display()
    )]
    ManifestMissing {
        /// The data directory.
        dir: PathBuf,
        /// One of the segment or snapshot files that were found.
        file: String,
    },
    /// A file has a format version that this release does not support. Run the release that wrote
    /// it.
    #[error(
        "{} has format version {found}, but this release supports {supported}: use the release \
         that wrote it",
        file.display()
    )]
    Version {
        /// The file.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The version that this release supports.
        supported: u32,
    },
    /// The store belongs to another cluster. Correct the directory or the cluster's name.
    #[error(
        "{} belongs to cluster {found}, not to {expected}: check the data directory and the \
         cluster name",
        dir.display()
    )]
    OtherCluster {
        /// The data directory.
        dir: PathBuf,
        /// The cluster id in the store.
        found: ClusterId,
        /// The cluster id given by the caller.
        expected: ClusterId,
    },
    /// The store belongs to another member. Correct the directory or the id.
    #[error(
        "{} belongs to node {found}, not to {expected}: give the right directory or the right id",
        dir.display()
    )]
    OtherNode {
        /// The data directory.
        dir: PathBuf,
        /// The member id in the store.
        found: NodeId,
        /// The member id given by the caller.
        expected: NodeId,
    },
    /// An earlier error poisoned the log, and the state of the disk is unknown. Drop the log, and
    /// open the store again.
    #[error("the log is poisoned: {cause}; drop it and open the store again")]
    Poisoned {
        /// The earlier error.
        cause: String,
    },
    /// A write violates the contract of [`Write`](crate::node::Write), or an option is out of
    /// range. Correct the run loop or the option.
    #[error("misuse of the log: {reason}; this is a bug in the caller")]
    Misuse {
        /// The violated rule and the offending values.
        reason: String,
    },
    /// The operating system failed to provide random bytes. Check that the process's sandbox allows
    /// `getrandom`, or set `WalOptions::entropy`, a seed that replaces the system's source.
    #[error(
        "cannot get random bytes from the operating system: {reason}; pass entropy in the options"
    )]
    Entropy {
        /// The underlying error message.
        reason: String,
    },
}

impl From<WalError> for DiskError {
    /// Converts the error for the node. The remedy is omitted where the node adds an
    /// equivalent one. Other errors keep their whole text.
    fn from(error: WalError) -> Self {
        use WalError as E;
        let fault = match &error {
            E::NoSpace { .. } => DiskFault::Full,
            E::Moved { .. } => DiskFault::Moved,
            E::Forked { .. } => DiskFault::Forked,
            error if error.is_damage() => DiskFault::Damaged,
            _ => DiskFault::Failed,
        };
        let why = match &error {
            E::Io { op, path, source }
            | E::NoSpace { op, path, source }
            | E::Exhausted { op, path, source } => {
                format!("cannot {op} {}: {source}", path.display())
            }
            E::Corrupt { file, offset, reason } => {
                format!("{} is corrupt at byte {offset}: {reason}", file.display())
            }
            E::Missing { file } => format!("{} is missing", file.display()),
            E::Moved { path } => format!("{} was moved, deleted or replaced", path.display()),
            E::Forked { path } => format!("{} belongs to the parent process", path.display()),
            error => error.to_string(),
        };
        Self { fault, why }
    }
}

impl WalError {
    /// Wraps the I/O error of the operation `op`, and recognizes a lack of space, descriptors or
    /// memory.
    pub(crate) fn io(op: &'static str, path: &Path, source: io::Error) -> Self {
        // A pinned file system has refused the operation.
        let source = match source.downcast::<Self>() {
            Ok(error) => return error,
            Err(source) => source,
        };
        let path = path.to_path_buf();
        let has_code =
            |codes: &[i32]| source.raw_os_error().is_some_and(|code| codes.contains(&code));
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::NoSpace { op, path, source }
            }
            _ if has_code(NO_DESCRIPTORS) => Self::Exhausted { op, path, source },
            // A sync that fails with ENOMEM may have lost data, so it is not transient.
            _ if has_code(NO_MEMORY) && op != SYNC => Self::Exhausted { op, path, source },
            _ => Self::Io { op, path, source },
        }
    }

    /// Creates the error for an operation that was not attempted for lack of free space.
    pub(super) fn no_space(op: &'static str, path: &Path) -> Self {
        Self::io(op, path, io::ErrorKind::StorageFull.into())
    }

    /// Returns `true` if the error is transient: durable data is unaffected, and the operation can
    /// be retried.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Exhausted { .. } => true,
            // A failed sync loses the data being synced, which is harmless only for a temporary
            // file, on which nothing depends yet.
            Self::NoSpace { op, path, .. } => {
                *op != SYNC || path.extension().is_some_and(|extension| extension == "tmp")
            }
            _ => false,
        }
    }

    /// Returns `true` if the contents of the store are corrupt or incomplete.
    ///
    /// All other errors can occur with an intact store: for example, a newer format, a permission
    /// or I/O error, a locked directory, or a store of another cluster or member.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Missing { .. } | Self::ManifestMissing { .. })
    }

    /// Returns `true` if this is a lack of space, descriptors or memory that occurred on `file`.
    pub(super) fn is_shortage_at(&self, file: &Path) -> bool {
        match self {
            Self::Exhausted { path, .. } | Self::NoSpace { path, .. } => path == file,
            _ => false,
        }
    }

    pub(super) fn corrupt(file: &Path, offset: u64, reason: impl Into<String>) -> Self {
        Self::Corrupt { file: file.to_path_buf(), offset, reason: reason.into() }
    }

    pub(super) fn misuse(reason: impl Into<String>) -> Self {
        Self::Misuse { reason: reason.into() }
    }
}

/// The value of `op` that callers pass for the sync of a file or a directory.
const SYNC: &str = "sync";
