//! The ways in which a request fails. Each is a state of the cluster that lasts for a while, so the
//! errors are those of production, and the requests that follow meet them too.

use std::sync::atomic::Ordering;

use super::*;
use crate::{
    base::op::{Acl, Grant, Identities, List, Op, Principal, Quota, Rights, Txn},
    client::{Completion, Written},
    core::namespace::View,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// The quota has no room for another znode or byte.
    Quota,
    /// The ACL denies creating and changing znodes.
    NoWrite,
    /// The ACL denies deleting znodes.
    NoDelete,
    /// The ACL denies reading znodes.
    NoRead,
    /// The disk on the instance's machine is full.
    FullDisk,
    AllDisksFull,
    /// The request does not reach the leader before its timeout.
    RequestLost,
    /// The request is applied, and its response does not arrive before its timeout.
    ResponseLost,
    /// The cluster has no quorum. The lease runs out, and the session survives.
    SuspendedLease,
    /// The instance is cut off until its session has expired.
    LostSession,
}

/// Begins and ends the fault of one case.
pub(super) struct Injector {
    case: Case,
    phase: Phase,
    /// The machine of the instance, and then the others.
    nodes: Vec<NodeId>,
    /// The change of the quota or the ACL that is in flight.
    change: Option<Completion<Written>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The instance has not submitted the case's request yet.
    Armed,
    /// The request is held back until the fault is in place.
    Beginning,
    Lasting {
        until: Duration,
    },
    /// The quota or the ACL is being removed.
    Ending,
    Over,
}

impl Fault {
    pub(super) const ALL: [Self; 10] = [
        Self::Quota,
        Self::NoWrite,
        Self::NoDelete,
        Self::NoRead,
        Self::FullDisk,
        Self::AllDisksFull,
        Self::RequestLost,
        Self::ResponseLost,
        Self::SuspendedLease,
        Self::LostSession,
    ];

    /// Returns whether the fault is also tried at requests that only read.
    pub(super) fn strikes_reads(self) -> bool {
        !(self.precedes_request() || matches!(self, Self::Quota | Self::NoWrite | Self::NoDelete))
    }

    /// Returns whether the member refuses the request when it is submitted.
    pub(super) fn precedes_request(self) -> bool {
        matches!(self, Self::FullDisk | Self::AllDisksFull)
    }

    /// Returns the texts that name this cause. An error or a warning must contain one of them.
    pub(super) fn causes(self) -> &'static [&'static str] {
        match self {
            Self::Quota => &["quota exceeded"],
            Self::NoWrite | Self::NoDelete | Self::NoRead => &["permission denied"],
            Self::FullDisk | Self::AllDisksFull => &["disk of this member is full"],
            Self::RequestLost | Self::ResponseLost | Self::SuspendedLease | Self::LostSession => {
                &["renewed", "no leader", "timed out", "not being answered", "no member"]
            }
        }
    }

    /// Returns whether the cause is an ACL, whose refusal may end a call with an error even if the
    /// call has a failure policy.
    pub(super) fn is_permanent(self) -> bool {
        self.granted() != Rights::ALL
    }

    /// Returns the rights that everyone has during the fault.
    fn granted(self) -> Rights {
        match self {
            Self::NoWrite => Rights::READ | Rights::DELETE,
            Self::NoDelete => Rights::READ | Rights::CREATE | Rights::WRITE,
            Self::NoRead => Rights::CREATE | Rights::WRITE | Rights::DELETE,
            _ => Rights::ALL,
        }
    }

    /// Returns the time for which the fault lasts. A lost message outlasts the request timeout, and
    /// a lost session the TTL.
    fn duration(self) -> Duration {
        match self {
            Self::RequestLost | Self::ResponseLost => REQUEST_TIMEOUT * 3 / 2,
            Self::LostSession => TTL + 2 * SECOND,
            // The test requires an error or a warning only once a job has been kept from running
            // for `SILENCE_MAX`, so the fault must last longer than that.
            _ => life::SILENCE_MAX + 3 * SECOND,
        }
    }
}

impl Injector {
    pub(super) fn new(case: Case, nodes: Vec<NodeId>) -> Self {
        Self { case, phase: Phase::Armed, nodes, change: None }
    }

    /// Takes the step that is due, now that the instance has submitted this many requests.
    pub(super) fn advance(&mut self, cluster: &mut Cluster, requests: u64) {
        let phase = self.phase;
        match phase {
            Phase::Armed if requests >= self.case.requests => {
                self.switch(cluster, true);
                self.phase = Phase::Beginning;
                self.advance(cluster, requests);
            }
            Phase::Beginning if self.has_changed_tree(cluster, true) => {
                // For these faults, the links were cut only to hold the request back.
                if self.case.fault == Fault::Quota || self.case.fault.is_permanent() {
                    self.mend(cluster);
                }
                self.phase = Phase::Lasting { until: cluster.now() + self.case.fault.duration() };
            }
            Phase::Lasting { until } if cluster.now() >= until => {
                self.switch(cluster, false);
                self.phase = Phase::Ending;
            }
            Phase::Ending if self.has_changed_tree(cluster, false) => self.phase = Phase::Over,
            _ => {}
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.phase != Phase::Armed
    }

    pub(super) fn is_active(&self) -> bool {
        !matches!(self.phase, Phase::Armed | Phase::Over)
    }

    pub(super) fn fault(&self) -> Fault {
        self.case.fault
    }

    /// Begins or ends the fault's effect on the disks and the network.
    fn switch(&self, cluster: &mut Cluster, is_on: bool) {
        let fault = self.case.fault;
        let [own, rival, third] = self.nodes[..] else { panic!("there are three machines") };
        if fault.precedes_request() {
            let full = if fault == Fault::FullDisk { &self.nodes[..1] } else { &self.nodes[..] };
            for node in full {
                let member = cluster.client(*node).unwrap();
                member.shared().test_hooks.is_disk_full.store(is_on, Ordering::Relaxed);
            }
        } else if is_on {
            // All other faults cut the instance's links in one or both directions. For a quota or
            // an ACL, that holds the request back until the tree is changed.
            for other in [rival, third] {
                if fault != Fault::ResponseLost {
                    cluster.cut_one_way(own, other);
                }
                if fault != Fault::RequestLost {
                    cluster.cut_one_way(other, own);
                }
            }
            // Without a quorum, the cluster cannot expire the session.
            if fault == Fault::SuspendedLease {
                cluster.cut(rival, third);
            }
        } else {
            self.mend(cluster);
        }
    }

    fn mend(&self, cluster: &mut Cluster) {
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            cluster.mend(self.nodes[one], self.nodes[other]);
        }
    }

    /// Sets or removes the quota or the ACL. Returns whether that is done.
    fn has_changed_tree(&mut self, cluster: &Cluster, is_on: bool) -> bool {
        let fault = self.case.fault;
        if let Some(change) = &mut self.change {
            // Znodes come and go meanwhile, so the tree decides whether another change is needed.
            if change.try_take().is_none() {
                return false;
            }
        }
        let view = cluster.view(self.nodes[2]).unwrap();
        let root: Path = ROOT.parse().unwrap();
        let mut ops = Vec::new();
        if fault == Fault::Quota && view.quota(&root).unwrap().is_some() != is_on {
            let full = Quota { nodes_hard: Some(1), bytes_hard: Some(1), ..Quota::default() };
            ops.push(Op::SetQuota { path: root, quota: is_on.then_some(full) });
        } else if fault.is_permanent() {
            let rights = if is_on { fault.granted() } else { Rights::ALL };
            let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
            for path in subtree(&view, root) {
                if view.acl(&path).unwrap().0 != acl {
                    ops.push(Op::SetAcl { path, acl: acl.clone(), version: None });
                }
            }
        }
        self.change = (!ops.is_empty()).then(|| admin(cluster, self.nodes[2]).txn(Txn::all(ops)));
        self.change.is_none()
    }
}

/// Returns a client that no ACL restricts.
pub(super) fn admin(cluster: &Cluster, node: NodeId) -> Client {
    cluster.client(node).unwrap().with_identities(Identities::superuser())
}

/// Returns `root` and its descendants.
pub(super) fn subtree(view: &View, root: Path) -> Vec<Path> {
    let children = view.list(&List::of(root.clone())).unwrap().children;
    let mut paths = vec![root.clone()];
    for child in children {
        paths.extend(subtree(view, root.join(&child.name).unwrap()));
    }
    paths
}
