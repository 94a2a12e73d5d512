//! The znode with the last error of a leader's or a partition's job (docs/design/operating.md, "The
//! last failure").
//!
//! `recipe` is the path of the election or group. The znode is only informative, and is left out if
//! it could leak the error or use up a quota.
//!
//! The znode has a TTL, so no instance has to delete it. The TTL is the delay before the job
//! restarts, counted up to a day, plus the time after which a restarted job counts as recovered.
//!
//! Each failure costs one write, and local reads of the ACLs and quotas of the job's path and its
//! ancestors. The writes of a session apply in order, so this write belongs to no session and is
//! not retried, and thus cannot hold up the writes of jobs. A process that exits right after the
//! failure may not send it.
//!
//! As a sibling of the election, a leader's failure znode inherits the ACL of the election's
//! parent. The service writes it, and the command line believes it, only if the election has that
//! same ACL.
//!
//! Under a quota, the znode could take the room of the released claim, and block the restart. All
//! partitions of a group can fail at once, so a group needs room for two further znodes for each
//! partition.

use std::{iter, str, time::Duration};

use bytes::Bytes;

use super::{Part, acl_in_force, partition_count};
use crate::{
    base::{
        op::{Check, CreateMode, Guard, Op, Txn},
        path::Path,
    },
    client::{Client, Completion, Error},
    core::request::Consistency,
    service::{Service, failure::STABLE_AFTER, inner::Inner, name},
};

/// The last failure of one job, on any instance. Its time is that of its znode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastFailure {
    /// The name of the instance.
    pub instance: String,
    /// The number of consecutive failures on that instance.
    pub count: u32,
    /// The start of the error message.
    pub message: String,
}

/// The job that a [`LastFailure`] is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FailedJob {
    /// The leader of an election.
    Leader,
    /// One partition of a group.
    Partition(u32),
}

impl LastFailure {
    /// The time for which the znode stays after the job's restart. A job that runs this long has
    /// recovered.
    pub const RETENTION: Duration = STABLE_AFTER;

    /// Describes a failure on the instance that `client` belongs to.
    pub fn new(client: &Client, count: u32, message: &str) -> Self {
        Self { instance: name::of(client), count, message: shortened(message) }
    }

    /// Reads the data of the znode.
    pub fn parse(data: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(data).ok()?.strip_prefix(HEADER)?.splitn(3, '\n');
        Some(Self {
            instance: shortened(lines.next()?),
            count: lines.next()?.parse().ok()?,
            message: shortened(lines.next()?),
        })
    }

    /// Stores this failure where `quorate jobs` shows it, for a job of `recipe` that may restart
    /// after `delay`.
    pub fn publish(&self, service: &Service, recipe: &Path, job: FailedJob, delay: Duration) {
        self.publish_in(&service.inner, recipe, job, delay);
    }

    /// Like [`publish`](Self::publish), for a caller that has no [`Service`] handle.
    pub(in crate::service) fn publish_in(
        &self,
        service: &Inner,
        recipe: &Path,
        job: FailedJob,
        delay: Duration,
    ) {
        let client = service.client.clone();
        // The znode in which the service describes its jobs shows the failure, without its message,
        // even if the failure gets no znode of its own.
        service.reporter.failed(recipe, job.partition(), self.count, client.now());

        let Some(path) = job.znode(recipe) else { return };
        let txn = self.replacement(path, delay);
        let recipe = recipe.clone();
        service.client.spawn(async move {
            // The znode must neither leak the error, nor use up the quota that the job needs.
            if job.shares_acl(&client, &recipe).await == Ok(true)
                && job.has_room(&client, &recipe).await == Ok(true)
            {
                // A retry could hold up the writes of jobs. The log has the error in any case.
                drop(client.txn(txn));
            }
        });
    }

    /// Returns the transaction that stores this failure at `path`, in place of any earlier one.
    fn replacement(&self, path: Path, delay: Duration) -> Txn {
        let mode = CreateMode::Ttl(delay.min(DELAY_MAX) + Self::RETENTION);
        let create = Op::Create { path: path.clone().into(), data: self.encode(), mode, acl: None };
        // Setting the data would keep the old TTL, and needs a permission that a leader may lack.
        let replace = Txn::all([Op::Delete { path: path.clone(), version: None }, create.clone()]);
        replace.guard(Guard { path, check: Check::Exists(true) }).or_else([create]).for_recipe()
    }

    fn encode(&self) -> Bytes {
        let Self { instance, count, message } = self;
        format!("{HEADER}{instance}\n{count}\n{message}").into()
    }
}

impl FailedJob {
    /// Returns the recipe and the job whose last failure belongs in `znode`.
    pub fn parse(znode: &Path) -> Option<(Path, Self)> {
        if let Some(election) = znode.as_str().strip_suffix(LEADER_SUFFIX) {
            let election = Path::new(election).ok().filter(|path| !path.is_root())?;
            return Some((election, Self::Leader));
        }
        let partition = znode.name().strip_prefix(PARTITION_PREFIX)?.parse().ok()?;
        Some((znode.parent()?, Self::Partition(partition)))
    }

    /// Returns the partition, if the job is that of one.
    pub fn partition(self) -> Option<u32> {
        match self {
            Self::Leader => None,
            Self::Partition(partition) => Some(partition),
        }
    }

    /// Returns the znode for the last failure of this job of `recipe`, if it can have one.
    pub fn znode(self, recipe: &Path) -> Option<Path> {
        match self {
            // The ZooKeeper library Curator takes every child of an election for a candidate, so
            // this is a sibling.
            Self::Leader => {
                recipe.parent()?.join(&format!("{}{LEADER_SUFFIX}", recipe.name())).ok()
            }
            Self::Partition(partition) => {
                recipe.join(&format!("{PARTITION_PREFIX}{partition}")).ok()
            }
        }
    }

    /// Returns whether the znode inherits the same ACL as the job has. Otherwise a client without
    /// access to the job could read its error, or invent one.
    pub fn shares_acl(self, client: &Client, recipe: &Path) -> Completion<bool> {
        let handle = client.clone();
        let recipe = recipe.clone();
        client.run_cancellable(async move {
            // The znode of a partition is a child of the recipe, and so inherits the recipe's ACL.
            let (Self::Leader, Some(parent)) = (self, recipe.parent()) else { return Ok(true) };
            let own = acl_in_force(&handle, &recipe);
            let inherited = acl_in_force(&handle, &parent);
            Ok(own.await? == inherited.await?)
        })
    }

    /// Returns whether all hard quotas have ample room. The job has just released its claim, and a
    /// znode that took that place would keep the job from restarting.
    async fn has_room(self, client: &Client, recipe: &Path) -> Result<bool, Error> {
        let ancestors = iter::successors(Some(recipe.clone()), Path::parent);
        let reads = Vec::from_iter(ancestors.map(|path| client.quota(&path, Consistency::Local)));
        // The number of further znodes that each hard limit allows.
        let mut rooms = Vec::new();
        for read in reads {
            match read.await {
                Ok(Some((quota, usage))) => {
                    if let Some(max) = quota.bytes_hard {
                        rooms.push(max.saturating_sub(usage.bytes) / ZNODE_BYTES);
                    }
                    if let Some(max) = quota.nodes_hard {
                        rooms.push(max.saturating_sub(usage.nodes));
                    }
                }
                // The read itself has failed, so the room is unknown.
                Err(error) if error.op().is_none() => return Err(error),
                // An empty election may be gone, and an ACL may hide the ancestors of a tenant.
                Ok(None) | Err(_) => {}
            }
        }

        let Some(room) = rooms.into_iter().min() else { return Ok(true) };
        let mut needed = SPARE_ZNODES;
        if self != Self::Leader {
            // All partitions can fail at once, and then each needs two znodes: its claim and its
            // last failure. The znode `owners` stores the number of partitions.
            let owners = recipe.join(Part::Owners.name())?;
            let (data, _) = client.get(&owners, Consistency::Local).await?;
            needed += 2 * u64::from(partition_count(&data).unwrap_or(0));
        }
        Ok(room >= needed)
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// Follows the name of an election in the name of the znode with its leader's last failure.
const LEADER_SUFFIX: &str = ".quorate-failure";
/// Precedes the number of a partition in the name of the znode with its last failure.
const PARTITION_PREFIX: &str = "quorate-failure-";
/// The room in a quota, in znodes, that is left to candidates and to the writes of jobs.
const SPARE_ZNODES: u64 = 100;
/// The size at which a znode is counted against a quota of bytes. The data of a failure is smaller:
/// an instance's name has at most 128 bytes, and the message at most 4 bytes for each of its
/// `TEXT_CHARS_MAX` characters.
const ZNODE_BYTES: u64 = 1 << 10;
/// The first line of the data. The instance, the count and the message follow, one per line.
const HEADER: &str = "quorate:failure\n";
/// The longest name or message. It also applies to reading, because any client may have written the
/// znode.
const TEXT_CHARS_MAX: usize = 200;
/// The longest restart delay that the znode's TTL covers. A policy may have any delay, but a TTL
/// has a limit.
const DELAY_MAX: Duration = Duration::from_secs(86_400);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::operating::Contender;

    #[test]
    fn the_format_is_stable_and_the_znode_is_no_contender() {
        let text = "quorate:failure\nweb 1\n3\nno\ndisk";
        let failure = LastFailure::parse(text.as_bytes()).unwrap();
        assert_eq!(
            (&*failure.instance, failure.count, &*failure.message),
            ("web 1", 3, "no\ndisk")
        );
        assert_eq!(failure.encode(), text);
        for job in [FailedJob::Leader, FailedJob::Partition(u32::MAX)] {
            // The name of this recipe looks like that of a contender, but its failure's must not.
            let recipe = Path::new("/a/b-lock-0000000001").unwrap();
            let znode = job.znode(&recipe).unwrap();
            assert_eq!(FailedJob::parse(&znode), Some((recipe, job)));
            assert_eq!(Contender::parse(znode.name()), None);
        }
    }
}
