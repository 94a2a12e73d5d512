//! The position of a schedule, as the anchor's record and the next tree store it
//! (docs/design/schedules.md, "A lost tree"). Only the schedule knows the meaning of its data.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::path::Path;

/// The position of one schedule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StoredPosition {
    /// Stands for the path of the schedule, which an ACL may hide from those who can read this.
    pub(crate) key: u64,
    /// Whether the schedule is known not to have moved since.
    pub(crate) is_exact: bool,
    pub(crate) data: Bytes,
}

impl StoredPosition {
    /// The number of positions in a record. Each takes about 65 characters, or up to 100 if its
    /// schedule is in every kind of trouble at once.
    #[cfg(feature = "tcp")]
    pub(crate) const PLACES: usize = 128;
    /// The parent of the znodes with the positions that a cluster has inherited.
    pub(crate) const PARENT: &str = "/quorate/founded/schedules";

    /// The znodes below a schedule for which its position stands, children first.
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

    /// Returns `None` if the znode is empty.
    #[cfg(feature = "driver")]
    pub(crate) fn from_znode(key: u64, data: &[u8]) -> Option<Self> {
        let (flag, data) = data.split_first()?;
        Some(Self { key, is_exact: *flag == 1, data: Bytes::copy_from_slice(data) })
    }
}
