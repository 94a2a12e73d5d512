//! The position of a schedule, in the form that outlives a cluster (docs/design/schedules.md, "A
//! lost tree").
//!
//! A *position* is a short form of the znodes in which a schedule tracks its runs. The record in
//! the *anchor*, a store outside the cluster, carries the positions. A successor that starts with
//! an empty tree stores each in a znode, from which the schedule continues. Only the schedule knows
//! the meaning of the data.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::path::Path;

/// The position of one schedule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StoredPosition {
    /// A hash of the schedule's path. Every client can read the positions, while an ACL may hide
    /// the path.
    pub(crate) key: u64,
    /// Whether the schedule is known not to have run or changed since the position was taken.
    pub(crate) is_exact: bool,
    pub(crate) data: Bytes,
}

impl StoredPosition {
    /// The most positions in the anchor's record, which must stay below 16 KiB. Each takes about 65
    /// characters, and up to 100 if it also describes lost, failed and requested runs, and pauses.
    #[cfg(feature = "tcp")]
    pub(crate) const PLACES: usize = 128;
    /// The parent of the znodes with the positions that a cluster has inherited.
    pub(crate) const PARENT: &str = "/quorate/founded/schedules";

    /// The znodes that a position summarizes, relative to the schedule's path. Children come first,
    /// so that they can be deleted in this order. `service/recipes/schedule` defines their
    /// contents.
    pub(crate) const ZNODES: [&str; 9] = [
        "last",
        "quorate-times",
        "quorate-outcomes",
        "quorate-attempts/latest",
        "quorate-attempts",
        "quorate-paused",
        "quorate-pauses",
        "quorate-run",
        "quorate-rerun",
    ];

    /// Returns the key of the schedule at `path`.
    pub(crate) fn key_of(path: &Path) -> u64 {
        let hash = Sha256::digest(path.as_str());
        u64::from_be_bytes(hash[..8].try_into().expect("the hash has 32 bytes"))
    }

    /// Returns the path of the znode with the inherited position of the schedule with this key.
    pub(crate) fn path(key: u64) -> Path {
        Path::new(&format!("{}/{key:016x}", Self::PARENT)).expect("reserved paths are valid")
    }

    /// Returns the data of that znode: 1 if the position is exact or else 0, and then its data.
    pub(crate) fn to_znode(&self) -> Bytes {
        [&[u8::from(self.is_exact)], &self.data[..]].concat().into()
    }

    /// Parses the result of [`to_znode`](Self::to_znode). Returns `None` if the znode is empty.
    #[cfg(feature = "driver")]
    pub(crate) fn from_znode(key: u64, data: &[u8]) -> Option<Self> {
        let (flag, data) = data.split_first()?;
        Some(Self { key, is_exact: *flag == 1, data: Bytes::copy_from_slice(data) })
    }
}
