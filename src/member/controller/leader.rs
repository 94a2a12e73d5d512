//! The leader's side of the controller (docs/design/instances.md, "Reconciling the voters").
//!
//! This file observes the members, and makes sure that one membership change is in flight at a
//! time. The rules that choose the change are in `reconcile.rs` for a cluster with founders, and in
//! `anchor/votes.rs` for one with an anchor.

use std::{collections::BTreeSet, time::Duration};

use super::{
    Controller, NodeStart,
    track_records::{Sighting, TrackRecords},
};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        id::NodeId,
        op::VoterChange,
    },
    core::node::{Role, Status, Waiting},
    driver::probes::stopping::voters,
    member::{
        anchor::{ClusterView, MemberView},
        directory::Location,
        introduction::{InstanceStage, Introduction},
        reconcile::{ClusterChange, ObservedMember, ObservedMembership},
    },
};

/// The state that the controller keeps in order to change the membership while its node leads.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    /// The term of the current leadership, or 0.
    term: u64,
    /// The index that a new leader must apply before it knows the membership: the log may still
    /// hold a change of the previous leader.
    barrier: Option<u64>,
    /// For each member that is not synced, the last time at which it was synced or heard from.
    last_seen: SmallMap<NodeId, Duration>,
    /// With an anchor, the uptime and the recent demotions of each member's process.
    track_records: TrackRecords,
    /// The change in flight, and the time at which it is given up.
    pending: Option<(ClusterChange, Duration)>,
    /// Changes that are skipped until the given time, so that they cannot block other changes.
    delayed: SmallMap<ClusterChange, Duration>,
    /// The version of the list of voters that has a request, and the time at which that was seen.
    pub(super) request_seen: Option<(u64, Duration)>,
}

impl LeaderState {
    /// Returns whether no change of the membership can be in progress.
    pub(super) fn knows_membership(&self) -> bool {
        self.barrier.is_none() && self.pending.is_none()
    }

    /// Returns the time for which a member that is not synced has been absent.
    fn absent_for(&self, id: NodeId, now: Duration) -> Duration {
        self.last_seen.get(&id).map_or(Duration::ZERO, |at| now.saturating_sub(*at))
    }

    /// Returns whether no change is in progress or delayed, all members are synced, and no learner
    /// is unsteady.
    pub(super) fn is_idle(&self) -> bool {
        self.barrier.is_none()
            && self.pending.is_none()
            && self.last_seen.is_empty()
            && self.delayed.is_empty()
            && !self.track_records.has_unsteady_learner()
    }
}

impl Controller {
    /// Returns the member that the change in flight concerns.
    pub(in crate::member) fn member_being_changed(&self) -> Option<NodeId> {
        let (change, _) = self.node.as_ref()?.leader.pending?;
        Some(change.member())
    }

    /// Handles the result of the change in flight.
    pub(in crate::member) fn change_finished(&mut self, has_succeeded: bool, now: Duration) {
        let Some(leader) = self.node.as_mut().map(|node| &mut node.leader) else { return };
        let Some((change, _)) = leader.pending.take() else { return };
        // A failed change is not repeated at once. Nor is a leadership transfer, which is reported
        // as done when it has only begun.
        if !has_succeeded || matches!(change, ClusterChange::HandOver(_)) {
            leader.delayed.insert(change, now + RETRY_DELAY);
        }
    }

    /// Returns the next membership change, if this member leads.
    ///
    /// The status must be newer than the last change: two decisions that are based on the same
    /// membership could take away more votes than either intends.
    pub(super) fn reconcile(&mut self, now: Duration) -> Option<ClusterChange> {
        self.observe_members(now);
        if self.anchor.is_some() {
            self.update_track_records(now);
        }
        let leader = &self.node.as_ref()?.leader;
        let status = self.status().filter(|status| status.role == Role::Leader)?;
        if !leader.knows_membership() {
            return None;
        }

        let changes = if let Some(anchor) = &self.anchor {
            // A leader that cannot use the anchor must hand over before anything else.
            let mut changes = self.handovers_for_anchor(status, now);
            changes.extend(anchor.partner_beside_unused_win(status).map(ClusterChange::Demote));
            changes.extend(self.anchored_cluster_view(status, leader, now).changes());
            // The last voter suspends its node while it waits for a successor. That node refuses a
            // handover, and the delay after a refusal would hold up the stop.
            if anchor.is_idling() {
                changes.retain(|change| !matches!(change, ClusterChange::HandOver(_)));
            }
            changes
        } else {
            self.membership(status, leader, now).changes()
        };
        let change = changes.into_iter().find(|change| !leader.delayed.contains_key(change))?;
        self.node.as_mut()?.leader.pending = Some((change, now + CHANGE_TIMEOUT));
        Some(change)
    }

    /// Returns whether this instance is a learner that the leader is going to promote by itself.
    ///
    /// Such a learner is not ready yet, so that a rolling update waits for its vote.
    pub(in crate::member) fn awaits_promotion(&self, status: &Status) -> bool {
        let is_learner = status.members.get(&status.id).is_some_and(|member| !member.voter);
        if !is_learner || self.is_leaving {
            return false;
        }
        let Some(leader) = status.leader else { return false };
        if self.anchor.is_some() {
            return self.is_due_to_vote(status);
        }
        // An instance that an operator has just listed has been serving, and must go on doing so.
        if status.voter_list.change == VoterChange::Moving {
            return false;
        }
        if self.may_be_unverified_founder() {
            return true;
        }

        let own_location = self.location();
        let membership = self.membership_seen_by_learner(status, leader, &own_location);
        // A learner without a claim could be promoted only as a stand-in, and does not wait for
        // that.
        let is_founder = membership
            .members
            .iter()
            .any(|member| member.id == status.id && member.claim.is_some());
        is_founder && membership.will_promote(status.id)
    }

    /// Returns whether a probe that has no result yet may show that this instance is a founder.
    fn may_be_unverified_founder(&self) -> bool {
        // Only a node that has just joined is in doubt. After a restart, the saved addresses tell
        // whether the instance is a founder.
        let is_new =
            self.node.as_ref().is_some_and(|node| matches!(node.start, NodeStart::Join(_)));
        is_new
            && self.own_address.founder().is_none()
            && self.founders().iter().any(|address| self.peers.result(address).is_none())
    }

    /// Returns a learner's estimate of the leader's view. In it, every member that the learner
    /// hears from has caught up, and every other member is gone for good.
    fn membership_seen_by_learner<'a>(
        &'a self,
        status: &Status,
        leader: NodeId,
        own_location: &'a Location,
    ) -> ObservedMembership<'a> {
        let founders = self.founders_of_leader(leader);
        let mut members = Vec::new();
        for (&id, entry) in &status.members {
            let is_own = id == status.id;
            let location = if is_own { Some(own_location) } else { self.directory.get(id) };
            let claim = location.map(Location::name).filter(|name| founders.contains(*name));
            let is_alive = is_own || id == leader || self.introduction_of(id).is_some();
            let is_verified = is_alive && claim.is_some();
            members.push(ObservedMember {
                id,
                is_voter: entry.voter,
                is_synced: is_alive,
                silent_for: if is_alive { Duration::ZERO } else { Duration::MAX },
                leaves: location.is_some_and(|location| location.leaves),
                address: location.map(|location| location.address.as_str()),
                claim: claim.map(String::as_str),
                verified_for: if is_verified { Duration::MAX } else { Duration::ZERO },
            });
        }

        let voters_agree = members
            .iter()
            .filter(|member| member.is_voter)
            .filter_map(|voter| self.introduction_of(voter.id))
            .all(|voter| voter.founders.is_empty() || voter.founders == *founders);
        ObservedMembership {
            leader,
            members,
            applicants: Vec::new(),
            founder_count: founders.len(),
            // This is the leader's condition, which `membership` explains.
            may_demote: voters_agree || self.listed_voters().is_some(),
            is_moving: false,
            awaits_restored_voters: false,
            lacks_stand_in: false,
        }
    }

    /// Returns the founders that the leader lists or, if it lists none, those of this instance.
    fn founders_of_leader(&self, leader: NodeId) -> &BTreeSet<String> {
        match self.introduction_of(leader) {
            Some(leader) if !leader.founders.is_empty() => &leader.founders,
            _ => self.founders(),
        }
    }

    /// Brings the [`LeaderState`] up to date with the time, the status and the latest probes.
    fn observe_members(&mut self, now: Duration) {
        let lineage = self.lineage();
        let Some(node) = &mut self.node else { return };
        let leader = &mut node.leader;
        leader.pending.take_if(|(_, deadline)| now >= *deadline);
        leader.delayed.retain(|_, until| now < *until);

        let status = match &node.status {
            Some((status, _)) if status.role == Role::Leader => status,
            _ => {
                leader.barrier = None;
                leader.last_seen.clear();
                return;
            }
        };
        if leader.term != status.term {
            leader.term = status.term;
            // This is the first status of a new leadership.
            leader.barrier = Some(status.last_index);
            leader.last_seen.clear();
            leader.request_seen = None;
        }
        leader.barrier.take_if(|index| status.applied >= *index);

        // The absence of a member counts from the first status in which it is not synced.
        leader.last_seen = status
            .members
            .keys()
            .filter(|id| **id != status.id && !status.synced.contains(id))
            .map(|id| (*id, leader.last_seen.get(id).copied().unwrap_or(now)))
            .collect_small_map();

        // A member that answers probes is not absent, even if it has not caught up.
        for contact in self.peers.contacts() {
            if !contact.introduction.may_share(lineage) {
                continue;
            }
            let Some(id) = contact.introduction.id else { continue };
            // The exception is a voter of a cluster with an anchor. If it does not keep up, it
            // counts as absent although it answers probes, so that it is replaced.
            if self.anchor.is_some() && status.members.get(&id).is_some_and(|entry| entry.voter) {
                continue;
            }
            if let Some(seen) = leader.last_seen.get_mut(&id) {
                *seen = contact.heard_at.max(*seen);
            }
        }
    }

    /// Adds the latest status to the track records of the members.
    fn update_track_records(&mut self, now: Duration) {
        let Some(node) = &mut self.node else { return };
        let Some((status, _)) = &node.status else { return };
        let track_records = &mut node.leader.track_records;
        // Only a leader knows which members keep up, so a follower assumes that all do.
        let leads = status.role == Role::Leader;
        track_records.retain(|id| status.members.contains_key(&id));
        for (&id, entry) in &status.members {
            let Some(location) = self.directory.get(id) else { continue };
            let is_synced = !leads || id == status.id || status.synced.contains(&id);
            let sighting = Sighting { boot: location.boot, is_voter: entry.voter, is_synced };
            track_records.observe(id, sighting, now);
        }
    }

    /// Notes whether the vote of a stand-in has become vacant since the `previous` status, or has
    /// been filled. While there is such a vacancy, `voters_with_stand_in` is the number of voters
    /// before the stand-in was removed. Every member tracks it, because the leader may change
    /// between that removal and the promotion of a replacement.
    pub(super) fn track_stand_ins(&mut self, previous: &Status) {
        let Some(status) = self.status() else { return };
        let count = voters(status).count();
        let has_lost_stand_in = voters(previous).any(|id| {
            let name = self.directory.get(id).map(Location::name);
            !status.members.contains_key(&id)
                && name.is_none_or(|name| !self.founders().contains(name))
        });
        // The count is capped at the number of founders, because a surplus voter that was removed
        // leaves no vacancy.
        let previous_count = voters(previous).count().min(self.founders().len());

        let Some(node) = &mut self.node else { return };
        if has_lost_stand_in {
            node.voters_with_stand_in = node.voters_with_stand_in.max(Some(previous_count));
        }
        node.voters_with_stand_in.take_if(|former_count| count >= *former_count);
    }

    /// Returns the leader's view of a cluster with an anchor.
    fn anchored_cluster_view(
        &self,
        status: &Status,
        leader: &LeaderState,
        now: Duration,
    ) -> ClusterView {
        let mut members = Vec::new();
        for (&id, entry) in &status.members {
            let contact = self.introduction_of(id);
            // A learner gets no vote until it calls itself a member. Before that, it may stop
            // without asking to be removed.
            let is_admitted = contact.is_some_and(|peer| peer.stage == InstanceStage::Member);
            // A learner that has crashed stays synced for a moment, but its connection closes.
            let may_vote = entry.voter || (is_admitted && self.links.connected.contains(&id));
            // The id of the machine lets the leader spread the votes over machines.
            let machine = if id == status.id {
                self.settings.anchor.and_then(|anchor| anchor.machine)
            } else {
                contact.and_then(|peer| peer.anchored.as_ref()?.machine)
            };
            members.push(MemberView {
                id,
                is_voter: entry.voter,
                is_healthy: id == status.id || (may_vote && status.synced.contains(&id)),
                absent_for: leader.absent_for(id, now),
                running_for: leader.track_records.running_for(id, now),
                is_unreliable: status.full_disks.contains(&id)
                    || leader.track_records.is_unsteady(id),
                leaves: self.directory.get(id).is_some_and(|location| location.leaves),
                machine,
            });
        }
        let applicants = self.applicants(now).filter(|id| !status.members.contains_key(id));
        ClusterView {
            leader: status.id,
            members,
            applicants: applicants.collect(),
            breaks_ties: self.anchor.as_ref().is_some_and(|anchor| anchor.can_break_ties(status)),
        }
    }

    /// Returns the leader's view of a cluster with founders.
    pub(super) fn membership<'a>(
        &'a self,
        status: &Status,
        leader: &LeaderState,
        now: Duration,
    ) -> ObservedMembership<'a> {
        let mut members = Vec::new();
        for (&id, entry) in &status.members {
            let location = self.directory.get(id);
            let claim = location.map(Location::name).filter(|name| self.founders().contains(*name));
            members.push(ObservedMember {
                id,
                is_voter: entry.voter,
                is_synced: id == status.id || status.synced.contains(&id),
                silent_for: leader.absent_for(id, now),
                leaves: location.is_some_and(|location| location.leaves),
                address: location.map(|location| location.address.as_str()),
                claim: claim.map(String::as_str),
                verified_for: match claim {
                    Some(address) => self.verified_for(address, id),
                    None => Duration::ZERO,
                },
            });
        }

        // Until the cluster has a list of voters, a demotion needs voters that agree on the
        // founders. Leaders with different lists would undo each other's demotions. A voter that
        // lists none has only seeds.
        let voters_agree = members
            .iter()
            .filter(|peer| peer.is_voter && peer.is_synced && peer.id != status.id)
            .all(|voter| match self.introduction_of(voter.id) {
                Some(peer) => peer.founders.is_empty() || peer.founders == *self.founders(),
                None => false,
            });
        ObservedMembership {
            leader: status.id,
            members,
            applicants: self
                .applicants(now)
                .filter(|id| !status.members.contains_key(id))
                .collect(),
            founder_count: self.founders().len(),
            may_demote: voters_agree || self.listed_voters().is_some(),
            is_moving: status.voter_list.change == VoterChange::Moving,
            // A cluster that was restored from a backup serves only once it has enough voters.
            awaits_restored_voters: matches!(status.waiting, Some(Waiting::RestoredVoters { .. })),
            lacks_stand_in: self
                .node
                .as_ref()
                .is_some_and(|node| node.voters_with_stand_in.is_some()),
        }
    }

    /// Returns the time for which consecutive probes of `address` have reached member `id`.
    fn verified_for(&self, address: &str, id: NodeId) -> Duration {
        match self.peers.result(address) {
            Some(result) if self.leads_to(address, id) => {
                result.received_at.saturating_sub(result.unchanged_since)
            }
            _ => Duration::ZERO,
        }
    }

    /// Returns whether the latest probes of `address` have reached only the member `id` of this
    /// cluster, which may be this one. Another cluster with the same founders has the same ids.
    pub(super) fn leads_to(&self, address: &str, id: NodeId) -> bool {
        if Some(id) == self.id() {
            return self.peers.is_itself(address);
        }
        let responder = self.peers.responder(address);
        responder.is_some_and(|peer| peer.id == Some(id) && peer.may_share(self.lineage()))
    }

    /// Returns the latest introduction of member `id` of this cluster.
    pub(super) fn introduction_of(&self, id: NodeId) -> Option<&Introduction> {
        self.peers
            .introductions()
            .find(|peer| peer.id == Some(id) && peer.may_share(self.lineage()))
    }
}

/// The time after which a change in flight is given up. It is longer than the default request
/// timeout, within which the node reports the result of every change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// The time for which a change is skipped after it was refused.
const RETRY_DELAY: Duration = Duration::from_secs(1);
