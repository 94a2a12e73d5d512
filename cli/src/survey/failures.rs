//! The recent failures of leaders and partitions (docs/design/operating.md, "The last failure").
//!
//! A failure leaves up to two traces. The instance writes a znode with a TTL, which has the error.
//! It also adds a line to its session's report. That line omits the error, and identifies the job
//! only by the checksum of its path.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate::{
    Client, Error, Path,
    internal::operating::{FailedJob, LastFailure, RecentFailure},
    tree::{Lifetime, Stat},
};

use super::{Instances, Job, assemble::read_all, index::is_denied, instances::since};
use crate::format;

/// A znode with the last failure of a job.
pub(super) struct FailureZnode {
    pub(super) path: Path,
    /// The path of the election, or of the group of partitions.
    pub(super) recipe: Path,
    job: FailedJob,
    stat: Stat,
}

/// The failures of one recipe, described by the latest.
pub(super) struct Failing {
    /// The time since the latest failure.
    pub(super) age: Duration,
    pub(super) partition: Option<u32>,
    pub(super) instance: String,
    /// The name to display for the instance, with its host and process id if its report is the
    /// source. It is escaped for a terminal.
    pub(super) label: String,
    /// The number of consecutive failures.
    pub(super) count: u32,
    /// The error, or `None` if the instance has not published it.
    pub(super) message: Option<String>,
    /// All partitions that have failed.
    pub(super) partitions: BTreeSet<u32>,
}

impl FailureZnode {
    /// Returns `None` if the znode does not hold a failure, or if its TTL has run out.
    pub(super) fn new(path: &Path, stat: &Stat) -> Option<Self> {
        let Lifetime::Ttl(ttl) = stat.lifetime else { return None };
        let (recipe, job) = FailedJob::parse(path)?;
        if since(stat.mtime_ms, format::now_ms()) >= ttl {
            return None;
        }
        Some(Self { path: path.clone(), recipe, job, stat: *stat })
    }

    pub(super) fn is_of_leader(&self) -> bool {
        self.job == FailedJob::Leader
    }
}

/// Groups `znodes` by recipe, without those that a client with no access to the recipe could have
/// created.
pub(super) fn trusted(
    client: &Client,
    znodes: Vec<FailureZnode>,
) -> Result<BTreeMap<Path, Vec<FailureZnode>>, Error> {
    let mut trusted: BTreeMap<Path, Vec<FailureZnode>> = BTreeMap::new();
    for znode in znodes {
        // The znode of a leader's failure is a sibling of the election, outside the protection of
        // the election's ACL. It therefore counts only if it inherits the same ACL. The znode of a
        // partition's failure is a child of the recipe, whose ACL protects it.
        if znode.is_of_leader() {
            match znode.job.shares_acl(client, &znode.recipe).wait() {
                Ok(true) => {}
                Err(error) if !is_denied(&error) => return Err(error),
                Ok(false) | Err(_) => continue,
            }
        }
        trusted.entry(znode.recipe.clone()).or_default().push(znode);
    }
    Ok(trusted)
}

/// Returns the failures of each job that has any. That takes one read for each such job.
pub(super) fn read(
    client: &Client,
    znodes: &BTreeMap<Path, Vec<FailureZnode>>,
    jobs: &[Job],
    instances: &Instances,
    now_ms: u64,
) -> Result<BTreeMap<Path, Failing>, Error> {
    let mut found = from_reports(jobs, instances, now_ms);
    let paths: Vec<Path> = znodes.values().map(|znodes| latest(znodes).path.clone()).collect();
    for ((recipe, znodes), stored) in znodes.iter().zip(read_all(client, &paths)?) {
        let Some((data, stat)) = stored else { continue };
        let Some(failure) = LastFailure::parse(&data) else { continue };
        // The znode has the error, so it replaces what the reports say. Only their failed
        // partitions are kept, because a partition's failure may have left no znode (see
        // `from_reports`).
        let mut partitions = found.remove(recipe).map(|known| known.partitions).unwrap_or_default();
        partitions.extend(znodes.iter().filter_map(|znode| znode.job.partition()));
        let failing = Failing {
            age: since(stat.mtime_ms, now_ms),
            partition: latest(znodes).job.partition(),
            // The name is escaped, and cut after 48 characters like the names in `instances`.
            label: crate::print::line(&failure.instance),
            instance: failure.instance,
            count: failure.count,
            message: Some(failure.message),
            partitions,
        };
        found.insert(recipe.clone(), failing);
    }
    Ok(found)
}

fn latest(znodes: &[FailureZnode]) -> &FailureZnode {
    znodes.iter().max_by_key(|znode| znode.stat.mzxid).expect("a recipe is listed for a znode")
}

/// Returns the failures in the reports of sessions. They are the only trace if a quota or an ACL
/// has refused the znode.
fn from_reports(jobs: &[Job], instances: &Instances, now_ms: u64) -> BTreeMap<Path, Failing> {
    let recorded = instances.recent_failures(now_ms);
    let describe = |job: &Job| {
        let failures = recorded.get(&RecentFailure::checksum_of(&job.path))?;
        let (session, latest) = failures.iter().min_by_key(|(_, failure)| failure.age)?;
        let failing = Failing {
            age: latest.age,
            partition: latest.partition,
            instance: instances.report(*session)?.name.clone(),
            label: instances.label(Some(*session)),
            count: latest.count,
            message: None,
            partitions: failures.iter().filter_map(|(_, failure)| failure.partition).collect(),
        };
        Some((job.path.clone(), failing))
    };
    jobs.iter().filter_map(describe).collect()
}
