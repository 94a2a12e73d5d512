//! The workload's subtree as a plain map, after each transaction that changed it.

use std::{collections::BTreeMap, fmt, ops::RangeInclusive, time::Duration};

use bytes::Bytes;

use super::ROOT;
use crate::{
    base::{
        id::Zxid,
        op::{Detail, Event},
        path::Path,
    },
    sim::{Cluster, machine::Machine},
};

pub(super) struct History {
    root: Path,
    /// Starts with the empty tree. An index into this is a *position*.
    versions: Vec<Version>,
    /// The newest transaction that was read, whether or not it changed the subtree.
    zxid: Zxid,
    /// The steps in which later transactions were applied, each with the newest one. Their process
    /// has ended in the same step, so they can be read only once a member applies them again.
    unread: Vec<(Moment, Zxid)>,
    now: Moment,
    /// Whether no transaction was missed.
    is_complete: bool,
}

/// The subtree after one transaction.
#[derive(Default)]
pub(super) struct Version {
    /// The step in which the first member applied the transaction.
    pub(super) applied: Moment,
    pub(super) events: Vec<Event>,
    pub(super) znodes: BTreeMap<Path, Znode>,
}

#[derive(Clone)]
pub(super) struct Znode {
    pub(super) data: Bytes,
    /// The transaction that created it. For the claim of a lock, this is the token.
    pub(super) czxid: Zxid,
    pub(super) is_ephemeral: bool,
}

/// One step of the simulation.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Moment {
    step: u64,
    /// The time at which the previous step ended, which is when `record` created this moment.
    /// Moments are ordered by `step` alone.
    pub(super) time: Duration,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            root: ROOT.parse().expect("valid"),
            versions: vec![Version::default()],
            zxid: Zxid::ZERO,
            unread: Vec::new(),
            // The empty tree has step 0, so that `before` finds a position for every moment.
            now: Moment { step: 1, time: Duration::ZERO },
            is_complete: true,
        }
    }

    /// Appends the transactions that were first applied in the step that has just ended.
    pub(super) fn record(&mut self, cluster: &Cluster) {
        for node in cluster.machines.iter().filter_map(Machine::node) {
            let namespace = node.namespace();
            if namespace.zxid() <= self.zxid {
                continue;
            }
            match namespace.history_after(self.zxid) {
                Ok(changes) => {
                    let root = self.root.clone();
                    let changes = changes.filter(|change| root.contains(&change.path));
                    let events = changes.filter_map(|change| change.event(Detail::BeforeAndAfter));
                    events.for_each(|event| self.push(event));
                }
                // One step applied more changes than a member retains.
                Err(_) => self.is_complete = false,
            }
            self.zxid = namespace.zxid();
        }
        self.unread.retain(|(_, zxid)| *zxid > self.zxid);
        if cluster.newest_applied > self.unread.last().map_or(self.zxid, |(_, zxid)| *zxid) {
            self.unread.push((self.now, cluster.newest_applied));
        }
        self.now = Moment { step: self.now.step + 1, time: cluster.now() };
    }

    /// Applies an event to the latest version. The first event of a transaction starts a new one.
    pub(super) fn push(&mut self, event: Event) {
        if self.latest().events.last().is_none_or(|last| last.zxid != event.zxid) {
            let znodes = self.latest().znodes.clone();
            let earlier = self.unread.iter().find(|(_, zxid)| event.zxid <= *zxid);
            let applied = earlier.map_or(self.now, |(step, _)| *step);
            self.versions.push(Version { applied, events: Vec::new(), znodes });
        }
        let version = self.versions.last_mut().expect("never empty");
        match &event.after {
            Some(after) => {
                let data = after.data.clone();
                let is_ephemeral = after.stat.owner.is_some();
                let znode = Znode { data, czxid: event.czxid, is_ephemeral };
                version.znodes.insert(event.path.clone(), znode)
            }
            None => version.znodes.remove(&event.path),
        };
        version.events.push(event);
    }

    /// Returns the step that is running.
    pub(super) fn now(&self) -> Moment {
        self.now
    }

    /// Returns whether no transaction was missed.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn versions(&self) -> &[Version] {
        &self.versions
    }

    pub(super) fn latest(&self) -> &Version {
        self.versions.last().expect("never empty")
    }

    /// Returns the newest position that was committed before `moment` began.
    pub(super) fn before(&self, moment: Moment) -> usize {
        self.versions.partition_point(|version| version.applied.step < moment.step) - 1
    }

    /// Returns the newest position that any member had applied when `moment` ended.
    pub(super) fn after(&self, moment: Moment) -> usize {
        self.versions.partition_point(|version| version.applied.step <= moment.step) - 1
    }

    /// Returns the last position at which a write with this fencing token may be applied, or 0.
    pub(super) fn last_admitting(&self, token: Option<Zxid>) -> usize {
        self.versions.iter().rposition(|version| version.admits(token)).unwrap_or(0)
    }

    /// Returns the first position in `range` at which `condition` holds.
    pub(super) fn find(
        &self,
        mut range: RangeInclusive<usize>,
        condition: impl Fn(&Version) -> bool,
    ) -> Option<usize> {
        range.find(|&position| condition(&self.versions[position]))
    }
}

impl Version {
    pub(super) fn value(&self, path: &Path) -> Option<&Bytes> {
        self.znodes.get(path).map(|znode| &znode.data)
    }

    /// Returns whether a write with this fencing token, if it has one, may be applied: the claim
    /// that has the token must still exist.
    pub(super) fn admits(&self, token: Option<Zxid>) -> bool {
        let mut contenders = self.znodes.values().filter(|znode| znode.is_ephemeral);
        token.is_none_or(|token| contenders.any(|znode| znode.czxid == token))
    }

    pub(super) fn children(&self, parent: &str) -> impl Iterator<Item = &Znode> {
        let children =
            self.znodes.iter().filter(move |(path, _)| path.parent_str() == Some(parent));
        children.map(|(_, znode)| znode)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} s", self.time.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::CreateMode;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_transaction_counts_from_its_first_application_although_that_process_ends() {
        let mut cluster = Cluster::builder().nodes(1).build().unwrap();
        let mut history = History::new();
        cluster.run_for(3 * SECOND).unwrap();
        history.record(&cluster);

        let node = cluster.nodes()[0];
        let client = cluster.client(node).unwrap();
        let created = client.create(&history.root, "", CreateMode::Persistent);
        cluster.run_until(SECOND, |_| created.is_done().then_some(())).unwrap();
        cluster.crash(node, None, SECOND);
        let acknowledged = history.now();
        history.record(&cluster);
        assert_eq!(history.versions().len(), 1, "no member has the transaction");

        cluster.run_for(5 * SECOND).unwrap();
        history.record(&cluster);
        assert_eq!(history.after(acknowledged), 1);
        assert_eq!(history.before(acknowledged), 0);
    }
}
