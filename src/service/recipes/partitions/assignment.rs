//! The current owners of the partitions, for routing.

use std::{fmt, sync::Arc};

use bytes::Bytes;

use super::{Paths, parse_count};
use crate::{
    client::{Completion, state::followed::Scope},
    service::{Followed, Service, snapshots::Znodes},
};

impl Service {
    /// Follows the owners of the [partitions](Self::partitions) at `path`. The caller need not own
    /// any. Waits as [`follow`](Self::follow) does.
    ///
    /// An owner that has crashed is shown until its session expires, so the receiver of a request
    /// must check that it still owns the partition.
    ///
    /// # Errors
    ///
    /// Fails as [`follow`](Self::follow) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let routes = service.follow_partitions("/ingest").await?;
    /// println!("partition 7 is at {:?}", routes.latest().owner(7));
    /// # Ok(()) }
    /// ```
    pub fn follow_partitions(&self, path: impl AsRef<str>) -> Completion<Followed<Assignment>> {
        let select = |znodes: &Znodes| Assignment(Arc::clone(znodes));
        match Paths::new(path) {
            Ok(paths) => Followed::load(self.client(), paths.owners, Scope::Subtree, select),
            Err(error) => Completion::ready(Err(error)),
        }
    }
}

/// The owners of all partitions at one time. It is cheap to get and to clone.
#[derive(Clone, PartialEq, Eq)]
pub struct Assignment(
    /// The claims, preceded by their parent.
    Znodes,
);

impl Assignment {
    /// Returns the number of partitions, or 0 before the first instance has joined.
    pub fn count(&self) -> u32 {
        let count = self.0.first_key_value().and_then(|(path, data)| parse_count(path, data).ok());
        count.map_or(0, |count| count.value)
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
