//! The leader's side of the controller: observing the members, and pacing membership changes.

use std::{collections::BTreeMap, time::Duration};

use super::{Controller, NodeStart};
use crate::{
    driver::probes::stopping::voters,
    id::NodeId,
    member::{
        anchor::{Electorate, Seat},
        directory::Location,
        introduction::{Introduction, Stage},
        reconcile::{Change, MemberState, Membership},
    },
    node::{MemberEntry, Role, Status, Waiting},
    release::Release,
};

#[derive(Debug, Default)]
pub(super) struct LeaderState {
    /// The term of the current leadership, or 0.
    term: u64,
    /// The index that must be applied before the membership is known: the log may still hold a
    /// change of the previous leader.
    barrier: Option<u64>,
    /// For each member that is not synced, the last time at which it was synced or heard from.
    last_seen: BTreeMap<NodeId, Duration>,
    /// The change in flight, and the time at which it is given up.
    pending: Option<(Change, Duration)>,
    /// Changes that are skipped until the given time, so that they cannot block other changes.
    delayed: BTreeMap<Change, Duration>,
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

    pub(super) fn is_idle(&self) -> bool {
        self.barrier.is_none()
            && self.pending.is_none()
            && self.last_seen.is_empty()
            && self.delayed.is_empty()
    }
}

impl Controller {
    /// Returns the member that the change in flight concerns.
    pub(in crate::member) fn changing(&self) -> Option<NodeId> {
        let (change, _) = self.node.as_ref()?.leader.pending?;
        Some(change.member())
    }

    pub(in crate::member) fn change_finished(&mut self, has_succeeded: bool, now: Duration) {
        let Some(leader) = self.node.as_mut().map(|node| &mut node.leader) else { return };
        let Some((change, _)) = leader.pending.take() else { return };
        // A leadership transfer is reported as done when it has only begun.
        if !has_succeeded || matches!(change, Change::HandOver(_)) {
            leader.delayed.insert(change, now + RETRY_DELAY);
        }
    }

    /// Returns the next membership change, if this member leads.
    ///
    /// The status must be newer than the last change: two decisions that are based on the same
    /// membership could take away more votes than either intends.
    pub(super) fn reconcile(&mut self, now: Duration) -> Option<Change> {
        self.observe_members(now);
        let leader = &self.node.as_ref()?.leader;
        let status = self.status().filter(|status| status.role == Role::Leader)?;
        if !leader.knows_membership() {
            return None;
        }
        let changes = if self.anchor.is_some() {
            self.electorate(status, leader, now).changes()
        } else {
            self.membership(status, leader, now).changes()
        };
        let change = changes.into_iter().find(|change| !leader.delayed.contains_key(change))?;
        self.node.as_mut()?.leader.pending = Some((change, now + CHANGE_TIMEOUT));
        Some(change)
    }

    /// Returns whether this instance is a learner that the leader is going to promote by itself.
    ///
    /// It applies the leader's rules to its own view, in which every member that it hears from has
    /// caught up, and every other one is gone for good.
    pub(in crate::member) fn awaits_promotion(&self, status: &Status) -> bool {
        let is_learner = status.members.get(&status.id).is_some_and(|member| !member.voter);
        let Some(leader) = status.leader.filter(|_| is_learner && !self.is_leaving) else {
            return false;
        };
        if self.anchor.is_some() {
            return self.is_due_to_vote(status);
        }
        let is_undecided = |address: &String| self.peers.result(address).is_none();
        // After a restart, the directory tells whether the instance is a founder.
        let is_new =
            self.node.as_ref().is_some_and(|node| matches!(node.start, NodeStart::Join(_)));
        if is_new
            && self.address.founder().is_none()
            && self.settings.founders.iter().any(is_undecided)
        {
            return true;
        }
        let founders = self.contact(leader).map(|contact| &contact.founders);
        let founders = founders.filter(|founders| !founders.is_empty()).unwrap_or(self.founders());
        let own = self.location();
        let member = |(&id, entry): (&NodeId, &MemberEntry)| {
            let location = if id == status.id { Some(&own) } else { self.directory.get(id) };
            let claim = location.map(Location::name).filter(|name| founders.contains(*name));
            let is_alive = id == status.id || id == leader || self.contact(id).is_some();
            MemberState {
                id,
                is_voter: entry.voter,
                is_synced: is_alive,
                silent_for: if is_alive { Duration::ZERO } else { Duration::MAX },
                leaves: location.is_some_and(|known| known.leaves),
                address: location.map(|known| known.address.as_str()),
                claim: claim.map(String::as_str),
                verified_for: if is_alive && claim.is_some() {
                    Duration::MAX
                } else {
                    Duration::ZERO
                },
            }
        };
        let members: Vec<MemberState<'_>> = status.members.iter().map(member).collect();
        let is_founder =
            members.iter().any(|member| member.id == status.id && member.claim.is_some());
        let mut voters = members.iter().filter(|member| member.is_voter);
        let voters_agree = voters.all(|voter| {
            let listed = self.contact(voter.id).map(|contact| &contact.founders);
            listed.is_none_or(|listed| listed.is_empty() || listed == founders)
        });
        let membership = Membership {
            leader,
            members,
            applicants: Vec::new(),
            founders: founders.len(),
            may_demote: voters_agree && status.release >= Release::V0_3,
            needs_voters: false,
            lacks_stand_in: false,
        };
        is_founder && membership.will_promote(status.id)
    }

    fn observe_members(&mut self, now: Duration) {
        let lineage = self.lineage();
        let Some(node) = &mut self.node else { return };
        let leader = &mut node.leader;
        leader.pending.take_if(|(_, deadline)| now >= *deadline);
        leader.delayed.retain(|_, until| now < *until);
        let Some((status, _)) =
            node.status.as_ref().filter(|(status, _)| status.role == Role::Leader)
        else {
            leader.barrier = None;
            leader.last_seen.clear();
            return;
        };
        if leader.term != status.term {
            leader.term = status.term;
            leader.barrier = Some(status.last_index);
            leader.last_seen.clear();
        }
        leader.barrier.take_if(|index| status.applied >= *index);

        let unsynced =
            status.members.keys().filter(|id| **id != status.id && !status.synced.contains(id));
        let last_seen = unsynced.map(|id| (*id, leader.last_seen.get(id).copied().unwrap_or(now)));
        leader.last_seen = last_seen.collect();
        let contacts = self.peers.contacts();
        for contact in contacts.filter(|contact| contact.introduction.may_share(lineage)) {
            let Some(id) = contact.introduction.id else { continue };
            // With an anchor, a voter that answers probes but does not keep up is replaced as well.
            if self.anchor.is_some() && status.members.get(&id).is_some_and(|entry| entry.voter) {
                continue;
            }
            if let Some(seen) = leader.last_seen.get_mut(&id) {
                *seen = contact.at.max(*seen);
            }
        }
    }

    /// Notes whether the vote of a stand-in has become vacant since the `previous` status, or has
    /// been filled. Every member does so, because the leader may change between the two steps.
    pub(super) fn track_stand_ins(&mut self, previous: &Status) {
        let Some(status) = self.status() else { return };
        let count = voters(status).count();
        let has_lost_stand_in = voters(previous).any(|id| {
            let name = self.directory.get(id).map(Location::name);
            !status.members.contains_key(&id)
                && name.is_none_or(|name| !self.founders().contains(name))
        });
        let previous_count = voters(previous).count().min(self.founders().len());
        let Some(node) = &mut self.node else { return };
        if has_lost_stand_in {
            node.voters_with_stand_in = node.voters_with_stand_in.max(Some(previous_count));
        }
        node.voters_with_stand_in.take_if(|wanted| count >= *wanted);
    }

    fn electorate(&self, status: &Status, leader: &LeaderState, now: Duration) -> Electorate {
        let mut seats = Vec::new();
        for (&id, entry) in &status.members {
            let contact = self.contact(id);
            // An instance that does not know of its admission yet may stop without leaving.
            let is_admitted =
                entry.voter || contact.is_some_and(|peer| peer.stage == Stage::Member);
            let machine = if id == status.id {
                self.settings.anchor.and_then(|anchor| anchor.machine)
            } else {
                contact.and_then(|peer| peer.anchored.as_ref()?.machine)
            };
            seats.push(Seat {
                id,
                is_voter: entry.voter,
                is_healthy: id == status.id || is_admitted && status.synced.contains(&id),
                absent_for: leader.absent_for(id, now),
                leaves: self.directory.get(id).is_some_and(|location| location.leaves),
                machine,
            });
        }
        let applicants = self.applicants(now).filter(|id| !status.members.contains_key(id));
        Electorate { leader: status.id, seats, applicants: applicants.collect() }
    }

    fn membership<'a>(
        &'a self,
        status: &Status,
        leader: &LeaderState,
        now: Duration,
    ) -> Membership<'a> {
        let member = |(&id, is_voter): (&NodeId, bool)| {
            let location = self.directory.get(id);
            let claim =
                location.map(|known| known.name()).filter(|name| self.founders().contains(*name));
            MemberState {
                id,
                is_voter,
                is_synced: id == status.id || status.synced.contains(&id),
                silent_for: leader.absent_for(id, now),
                leaves: location.is_some_and(|location| location.leaves),
                address: location.map(|location| location.address.as_str()),
                claim: claim.map(String::as_str),
                verified_for: claim
                    .map_or(Duration::ZERO, |address| self.verified_for(address, id)),
            }
        };
        let members: Vec<_> =
            status.members.iter().map(|(id, state)| member((id, state.voter))).collect();
        let mut reachable =
            members.iter().filter(|peer| peer.is_voter && peer.is_synced && peer.id != status.id);
        let voters_agree = reachable.all(|voter| {
            let founders = self.contact(voter.id).map(|peer| &peer.founders);
            founders.is_some_and(|founders| founders.is_empty() || founders == self.founders())
        });
        Membership {
            leader: status.id,
            members,
            applicants: self
                .applicants(now)
                .filter(|id| !status.members.contains_key(id))
                .collect(),
            founders: self.founders().len(),
            may_demote: voters_agree && status.release >= Release::V0_3,
            needs_voters: matches!(status.waiting, Some(Waiting::RestoredVoters { .. })),
            lacks_stand_in: self
                .node
                .as_ref()
                .is_some_and(|node| node.voters_with_stand_in.is_some()),
        }
    }

    /// Returns the time for which consecutive probes of `address` have reached member `id`.
    fn verified_for(&self, address: &str, id: NodeId) -> Duration {
        let is_reached = if Some(id) == self.id() {
            self.peers.is_itself(address)
        } else {
            self.peers.leads_to(address, id)
        };
        let result = self.peers.result(address).filter(|_| is_reached);
        result.map_or(Duration::ZERO, |result| result.at.saturating_sub(result.since))
    }

    pub(super) fn contact(&self, id: NodeId) -> Option<&Introduction> {
        let mut contacts = self.peers.contacts().map(|contact| &contact.introduction);
        contacts.find(|peer| peer.id == Some(id) && peer.may_share(self.lineage()))
    }
}

/// Longer than the request timeout, after which the node reports every change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(1);
