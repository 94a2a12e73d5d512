//! The choice of the peers that a learner connects to (docs/design/instances.md, "Connections").
//!
//! A learner without a leader dials all peers, because the survivors must hear each other before a
//! rescue or a recovery. It also dials all peers while it is quarantined, and until the rules of
//! its release are in force, because any member can be asked to finish the upgrade.
//!
//! A learner has no probes of a parked peer and no connection to it, on which the check for copies
//! relies. A copy still cannot pass for that peer: the node accepts a restarted member only after
//! it has answered a `Hello`, and the transport drops all frames for a parked id. The learner
//! believes a second-hand report of a parked peer's new address only if the sender is a member
//! according to the learner's own log. Any other sender may belong to a cluster of copies, and name
//! the address of the peer's copy.

use std::{collections::BTreeSet, time::Duration};

use super::Controller;
use crate::{
    base::{collections::CollectOrdered, id::NodeId},
    core::node::{Role, Status, Waiting},
    driver::probes::stopping::voters,
    member::{introduction::InstanceStage, lifecycle::Lifecycle},
};

impl Controller {
    /// Returns the peers that this instance must dial and probe, or `None` if it needs all.
    pub(super) fn peers_to_connect(&self, now: Duration) -> Option<BTreeSet<NodeId>> {
        let status = self.status()?;
        if !self.is_settled_learner(status, now) {
            return None;
        }

        let mut peers = voters(status).chain(status.leader).collect_set();
        // An id is contested if a second process has called with it. Only a probe of the known
        // address tells a copy from a member that has moved.
        peers.extend(self.copies.contested_ids());
        for peer in self.peers.introductions() {
            // Only members count, and not those that are known to have another lineage.
            if peer.stage != InstanceStage::Member || !peer.may_share(self.lineage()) {
                continue;
            }
            // A peer that does not serve may need this member's state, or may have to learn that it
            // was removed.
            if !peer.is_serving {
                peers.extend(peer.id);
            }
            // The peers that the leader cannot reach are dialed too. While they are parked, this
            // member's status would show them as reachable.
            if peer.id == status.leader {
                let unreachable = peer.peers.iter().filter(|entry| entry.is_unreachable);
                peers.extend(unreachable.map(|entry| entry.id));
            }
        }
        Some(peers)
    }

    /// Makes all probes due if the peers may lack something that this instance has learned, such as
    /// a change of its directory, which has the addresses of the members.
    pub(super) fn announce_changes(&mut self) {
        // The leader has lost a connection. Learners find out only from its probes that a parked
        // peer is unreachable.
        if self.leads() && !self.previously_connected.is_subset(&self.links.connected) {
            self.peers.make_all_due();
        }

        if self.announced_version == self.directory.version() {
            return;
        }
        self.announced_version = self.directory.version();
        // A parked peer reports its own changes to the voters, so those are left out.
        let entries: Vec<_> = self
            .directory
            .iter()
            .filter(|(id, _)| !self.parked.contains_key(id))
            .map(|(id, location)| (id, location.clone()))
            .collect();
        let has_news = entries.iter().any(|entry| !self.announced_entries.contains(entry));
        // With parked peers, an entry also leaves `entries` when its peer is parked, so only a new
        // or changed entry counts. Without any, the removal of an entry is announced too.
        if has_news || self.parked.is_empty() {
            self.peers.make_all_due();
        }
        self.announced_entries = entries;
    }

    /// On the leader, makes all probes due if a member has joined since the `previous` status. Two
    /// learners that join together must know each other's addresses before the voters are lost.
    pub(super) fn announce_new_members(&mut self, previous: &Status) {
        let Some(status) = self.status() else { return };
        if self.leads() && status.members.keys().any(|id| !previous.members.contains_key(id)) {
            self.peers.make_all_due();
        }
    }

    /// Returns whether this instance's node is the Raft leader.
    pub(in crate::member) fn leads(&self) -> bool {
        self.status().is_some_and(|status| status.role == Role::Leader)
    }

    /// Returns whether this instance is a learner that needs no connection to other learners.
    fn is_settled_learner(&self, status: &Status, now: Duration) -> bool {
        let leaderless_since = self.node.as_ref().and_then(|node| node.leaderless_since);
        // A process that has never had a leader, or has had none for long, may have an outdated
        // log. Any peer may lead by now.
        let seeks_leader = !self.copies.has_had_leader()
            || leaderless_since.is_some_and(|since| now >= since + ELECTION_MAX);
        matches!(self.lifecycle, Lifecycle::Active)
            && status.members.get(&status.id).is_some_and(|member| !member.voter)
            && !seeks_leader
            // Fresh probes are needed before a recovery through the anchor, in which another
            // learner may have the best data.
            && !self.report.needs_fresh_probes
            // A member whose state has diverged asks each peer in turn for a good one.
            && !matches!(status.waiting, Some(Waiting::GoodState))
            // While an upgrade is pending, any member can be asked to finish it, and must then know
            // the release of all others.
            && status.upgrade.is_none()
    }
}

/// The time without a leader after which a learner dials all peers. Most elections take less, and
/// the probes that follow still end within the 5 s after which a rescue first checks which members
/// respond.
const ELECTION_MAX: Duration = Duration::from_secs(2);
