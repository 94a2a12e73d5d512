//! The current owners of the partitions, for routing.
//!
//! The data of a claim `owners/N` is the address of the owner of partition `N`.

use std::{fmt, sync::Arc};

use bytes::Bytes;

use super::{Paths, parse_count};
use crate::{
    client::{Client, Completion, state::followed::Scope},
    service::{Followed, snapshots::Znodes},
};

/// The owners of all partitions at one time. It is cheap to get and to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Assignment(
    /// The znode `owners`, which sorts first and stores the count, and the claims below it.
    Znodes,
);

impl Assignment {
    /// Follows the owners of the partitions at `path`. No event reports the deletion of a claim
    /// that an ACL hides, so the host also looks for hidden changes.
    pub(super) fn follow(client: &Client, path: &str) -> Completion<Followed<Self>> {
        match Paths::new(path) {
            Ok(paths) => Followed::checked(client, paths.owners, Scope::Subtree, |znodes| {
                Self(Arc::clone(znodes))
            }),
            Err(error) => Completion::ready(Err(error)),
        }
    }

    /// Returns the number of partitions, or 0 before the first instance has joined.
    pub fn count(&self) -> u32 {
        let Some((owners, data)) = self.0.first_key_value() else { return 0 };
        parse_count(owners, data).map_or(0, |count| count.value)
    }

    /// Returns the [address](super::Partitioning::address) of a partition's owner, or `None` while
    /// it has no owner.
    pub fn owner(&self, partition: u32) -> Option<&Bytes> {
        let (parent, _) = self.0.first_key_value()?;
        self.0.get(format!("{parent}/{partition}").as_str())
    }

    /// Returns each partition that has an owner, in ascending order, with the owner's address.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &Bytes)> {
        (0..self.count()).filter_map(|partition| Some((partition, self.owner(partition)?)))
    }
}

impl fmt::Debug for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
