//! The position of a schedule, in the form that outlives a cluster (docs/design/schedules.md, "A
//! lost tree").
//!
//! Only the schedule knows the meaning of a position's data.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::base::path::Path;

/// The *position* of one schedule: a short form of its progress, which the anchor's record carries.
/// A successor that starts with an empty tree stores it in a znode, from which the schedule
/// continues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StoredPosition {
    /// A hash of the schedule's path. Every client can read the positions, while an ACL may hide
    /// the path.
    pub(crate) key: u64,
    /// The keys of the paths above the schedule, nearest first, so that the deletion of such a
    /// subtree finds the position. Release 0.8 stores none. Invariant: at most `ANCESTORS_MAX`.
    pub(crate) ancestors: Vec<u64>,
    /// Whether the cluster that has taken the position is known not to have run or changed the
    /// schedule since.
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

    /// Returns the `ancestors` of the schedule at `path`. The root cannot be deleted, and is left
    /// out.
    #[cfg(feature = "tcp")]
    pub(crate) fn ancestors_of(path: &Path) -> Vec<u64> {
        let above = std::iter::successors(path.parent(), Path::parent);
        let deletable = above.take_while(|ancestor| !ancestor.is_root());
        deletable.take(ANCESTORS_MAX.into()).map(|ancestor| Self::key_of(&ancestor)).collect()
    }

    /// Returns the path of the znode with the inherited position of the schedule with this key.
    pub(crate) fn path(key: u64) -> Path {
        Path::new(&format!("{}/{key:016x}", Self::PARENT)).expect("reserved paths are valid")
    }

    /// Returns the data of that znode: 1 if the position is exact or else 0, and then its body.
    pub(crate) fn to_znode(&self) -> Bytes {
        [&[u8::from(self.is_exact)], &self.body()[..]].concat().into()
    }

    /// Parses the result of [`to_znode`](Self::to_znode). Returns `None` if the znode is empty.
    pub(crate) fn from_znode(key: u64, data: &[u8]) -> Option<Self> {
        let (flag, body) = data.split_first()?;
        Some(Self::from_body(key, *flag == 1, body))
    }

    /// Returns `data`, followed by the ancestors and their count if there are any.
    pub(crate) fn body(&self) -> Vec<u8> {
        let mut body = self.data.to_vec();
        if !self.ancestors.is_empty() {
            body.extend(self.ancestors.iter().flat_map(|key| key.to_be_bytes()));
            body.push(COUNT_FLAG | self.ancestors.len() as u8);
        }
        body
    }

    /// Parses the result of [`body`](Self::body).
    pub(crate) fn from_body(key: u64, is_exact: bool, body: &[u8]) -> Self {
        let (data, ancestors) = split_ancestors(body).unwrap_or((body, Vec::new()));
        Self { key, ancestors, is_exact, data: Bytes::copy_from_slice(data) }
    }
}

/// Returns the data and the ancestors in `body`, or `None` if it does not end with ancestors.
fn split_ancestors(body: &[u8]) -> Option<(&[u8], Vec<u64>)> {
    let (last, rest) = body.split_last()?;
    let count = usize::from(last.checked_sub(COUNT_FLAG)?);
    let (data, keys) = rest.split_at(rest.len().checked_sub(count * size_of::<u64>())?);
    let parse = |key: &[u8]| u64::from_be_bytes(key.try_into().expect("the chunk has 8 bytes"));
    Some((data, keys.chunks_exact(size_of::<u64>()).map(parse).collect()))
}

/// Marks the last byte of a body as the count of its ancestors. A position's data ends with a
/// varint, whose last byte never has this bit.
const COUNT_FLAG: u8 = 0x80;
/// The most ancestors that the other bits of that byte can count.
#[cfg(feature = "tcp")]
const ANCESTORS_MAX: u8 = !COUNT_FLAG;
