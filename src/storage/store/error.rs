//! The errors of a log on an application's store.

use thiserror::Error;

use super::BoxError;
use crate::{
    base::id::{ClusterId, NodeId},
    core::node::{DiskError, DiskFault},
};

/// An error from opening or writing a [`StoreLog`](super::StoreLog).
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// [`Store::load`](super::Store::load) failed. Correct the cause, and restart on the same
    /// store.
    #[error("failed to load the store: {0}")]
    Load(#[source] BoxError),
    /// [`Store::commit`](super::Store::commit) failed, so the contents of the store are unknown.
    /// Correct the cause, and restart on the same store.
    #[error("failed to commit to the store: {0}")]
    Commit(#[source] BoxError),
    /// The records are not those that were committed. Test the implementation with
    /// [`check`](super::check()), and
    /// [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "the store is corrupt: {reason}; test its implementation with `store::check`, and let the \
         member rejoin with an empty store under a new id"
    )]
    Corrupt {
        /// A description of the damage.
        reason: String,
    },
    /// A later release has written the store. Run that release.
    #[error(
        "record {key} has format {found}, but this release supports only {supported}: run the \
         release that wrote the store"
    )]
    Version {
        /// The key of the record.
        key: u64,
        /// The format of the record.
        found: u8,
        /// The format that this release reads and writes.
        supported: u8,
    },
    /// The store belongs to another cluster. Check the cluster's name, and give each member its own
    /// store.
    #[error(
        "the store belongs to cluster {found}, not {expected}: check the cluster's name, and use a \
         separate store for each cluster"
    )]
    OtherCluster {
        /// The cluster that the store records.
        found: ClusterId,
        /// The configured cluster.
        expected: ClusterId,
    },
    /// The store belongs to another member. Give each member its own store.
    #[error("the store belongs to member {found}, not {expected}: use a separate store for each")]
    OtherMember {
        /// The member that the store records.
        found: NodeId,
        /// The configured member.
        expected: NodeId,
    },
    /// The operating system failed to provide random bytes. Check that the process's sandbox allows
    /// `getrandom`.
    #[error("cannot get random bytes from the operating system: {reason}")]
    Entropy {
        /// The underlying error message.
        reason: String,
    },
    /// A record exceeds the [limit](super::Store::record_bytes_max) that the store declares.
    /// Raise that limit, or lower `Limits::pending_bytes_max` on all members to fit it.
    #[error(
        "a record of {bytes} bytes is needed, but the store accepts only {max}: raise its limits \
         on records and commits, or lower `Limits::pending_bytes_max` on all members"
    )]
    #[non_exhaustive]
    TooLarge {
        /// The size of the record.
        bytes: usize,
        /// The size that the store's limits allow.
        max: usize,
    },
    /// A write is invalid, or follows one that failed. Pass each write of the node once, in order.
    #[error("invalid write: {reason}")]
    Misuse {
        /// The rule that the write violates.
        reason: String,
    },
}

impl StoreError {
    pub(super) fn corrupt(reason: impl Into<String>) -> Self {
        Self::Corrupt { reason: reason.into() }
    }

    pub(super) fn misuse(reason: impl Into<String>) -> Self {
        Self::Misuse { reason: reason.into() }
    }
}

impl From<StoreError> for DiskError {
    fn from(error: StoreError) -> Self {
        Self { fault: DiskFault::Failed, why: error.to_string() }
    }
}
