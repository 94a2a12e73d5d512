//! The snapshot format, with an incremental encoder and decoder (docs/design/tree.md, "The state as
//! bytes").
//!
//! The code that stores or sends the bytes is responsible for checksumming them.

#[cfg(feature = "zookeeper")]
mod assemble;
mod body;
mod change;
mod decode;
mod encode;
pub(crate) mod label;

use thiserror::Error;

use super::rules::Rules;
use crate::base::{config::Parameters, id::ClusterId, op::Acl, path::Path, release::Release};

#[cfg(feature = "zookeeper")]
pub(crate) use self::assemble::{Assembler, ForeignZnode};
pub(crate) use self::{decode::Decoder, encode::Encoder};

/// The reason that a snapshot cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub(crate) enum SnapshotError {
    /// The snapshot was written by a later release.
    #[error(
        "the snapshot has format version {version}; this release reads up to {}: install the \
         release that wrote it, or a later one",
        SNAPSHOT_VERSION
    )]
    Version {
        /// The format version of the snapshot.
        version: u32,
    },
    /// The state uses the rules of a later release.
    #[error("the snapshot needs release {release} or a later one; upgrade this member")]
    Release {
        /// The required release.
        release: Release,
    },
    /// The snapshot belongs to another cluster.
    #[error("the snapshot belongs to cluster {actual}, but this member belongs to {expected}")]
    Cluster {
        /// The id of this member's cluster.
        expected: ClusterId,
        /// The cluster id in the snapshot.
        actual: ClusterId,
    },
    /// An item exceeds the maximum size.
    #[error("record {item} of the snapshot has {bytes} bytes; the limit is {max}")]
    TooLong {
        /// The zero-based index of the item.
        item: u64,
        /// The size of the item, in bytes.
        bytes: u64,
        /// The maximum allowed size, in bytes.
        max: u64,
    },
    /// An item is malformed or inconsistent with the rest of the snapshot.
    #[error("record {item} of the snapshot is not valid: {what}")]
    Item {
        /// The zero-based index of the item.
        item: u64,
        /// A description of the problem.
        what: &'static str,
    },
    /// The snapshot is truncated.
    #[error("the snapshot is truncated after {item} records")]
    Truncated {
        /// The number of complete items.
        item: u64,
    },
}

/// Returns the maximum size of an item after the head: a znode, a change or a cached reply.
fn item_bytes_max(parameters: &Parameters) -> u64 {
    // `payload_bytes_max` bounds a znode's data, and `window_bytes_max` a session's cached replies.
    let longest = parameters.payload_bytes_max.max(parameters.window_bytes_max);
    // An item may also have paths and ACLs. The last term covers its fields of fixed size.
    longest + 2 * (Path::BYTES_MAX + Acl::BYTES_MAX) as u64 + 1024
}

/// Fails with the description `what` unless the condition holds.
fn check(holds: bool, what: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(what) }
}

/// Returns the format version of a state under `rules`.
fn version_under(rules: Rules) -> u32 {
    if rules.records_release { SNAPSHOT_VERSION } else { 1 }
}

/// The newest version of the snapshot format.
const SNAPSHOT_VERSION: u32 = 2;
/// The maximum size of the head, which includes the ids of removed members.
const HEAD_BYTES_MAX: u64 = 16 << 20;
/// An upper bound for counters, low enough that incrementing them cannot overflow.
pub(super) const COUNTER_MAX: u64 = 1 << 62;
