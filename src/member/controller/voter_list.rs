//! The addresses at which the voters should run, and the leader's decisions on a request to change
//! them (docs/design/instances.md, "The list of voters").
//!
//! The leader records the `founders` of a majority of the voters once the cluster serves. A sole
//! founder on port 0 records nothing, because its address changes at each start.
//!
//! The leader accepts a requested list only if its rules end with the listed voters, of which a
//! majority keeps up. It refuses the request if that check has failed for five seconds. A rescue
//! keeps the record, because its cluster runs on the same machines. A restore discards it.

use std::{collections::BTreeSet, time::Duration};

use super::{Controller, leader::LeaderState};
use crate::{
    base::{
        id::NodeId,
        mutant::Mutant,
        op::{VoterChange, VoterList},
    },
    core::node::Status,
    driver::probes::stopping::voters,
    member::{
        discovery::describe_address,
        introduction::InstanceStage,
        reconcile::{ObservedMember, ObservedMembership},
    },
};

/// The reason why the leader does not accept a list of voters now.
enum Objection {
    /// A new member is connected, and has yet to catch up.
    CatchingUp,
    /// A new instance runs at this address, but is no member that the leader is connected to.
    Joining(String),
    /// The list is refused for this reason, if that outlasts the probes.
    Fault(String),
}

impl Controller {
    /// Returns the addresses at which the voters should run.
    pub(super) fn founders(&self) -> &BTreeSet<String> {
        let configured = &self.settings.founders;
        if Mutant::FollowsOwnList.active() {
            return configured;
        }
        let agreed = self.node.as_ref().map(|node| &node.agreed_founders);
        if let Some(list) = self.listed_voters().or(agreed.filter(|list| !list.is_empty())) {
            return list;
        }
        // The configuration of an instance that joins may be older than its cluster's list.
        let asks_members = configured.is_empty() || !self.lifecycle.is_member();
        if asks_members && !self.learned_founders.is_empty() {
            &self.learned_founders
        } else {
            configured
        }
    }

    /// Returns the cluster's list of voters, if it has one.
    pub(super) fn listed_voters(&self) -> Option<&BTreeSet<String>> {
        Some(&self.status()?.voter_list.addresses).filter(|list| !list.is_empty())
    }

    /// On the leader, returns the list that an operator has asked for.
    pub(super) fn requested_voters(&self) -> Option<&BTreeSet<String>> {
        match &self.status()?.voter_list.change {
            VoterChange::Requested(list) if self.leads() => Some(list),
            _ => None,
        }
    }

    /// While the cluster has no list, finds the founders that most voters are configured with, so
    /// that a mistake on one of them moves no vote.
    pub(super) fn update_agreed_founders(&mut self) {
        let Some(status) = self.status() else { return };
        if self.listed_voters().is_some() || !self.lifecycle.is_member() {
            return;
        }
        let list_of = |voter: NodeId| match self.introduction_of(voter) {
            _ if voter == status.id => Some(&self.settings.founders),
            peer => peer.map(|peer| &peer.founders),
        };
        // A voter with only seeds has no opinion.
        let lists: Vec<_> = voters(status)
            .map(list_of)
            .filter(|list| list.is_none_or(|list| !list.is_empty()))
            .collect();
        let has_majority = |list: &&BTreeSet<String>| {
            lists.iter().filter(|other| **other == Some(*list)).count() * 2 > lists.len()
        };
        let agreed = lists.iter().copied().flatten().find(has_majority).cloned();
        if let (Some(node), Some(agreed)) = (&mut self.node, agreed) {
            node.agreed_founders = agreed;
        }
    }

    /// Returns whether this member leads, and has to write a further version of the list.
    pub(super) fn has_work_on_voter_list(&self) -> bool {
        let is_changing = self.status().is_some_and(|status| {
            matches!(status.voter_list.change, VoterChange::Requested(_) | VoterChange::Moving)
        });
        self.leads() && (is_changing || self.first_voter_list().is_some())
    }

    /// Returns the list that a cluster without one takes from its founders.
    fn first_voter_list(&self) -> Option<VoterList> {
        let status = self.status()?;
        let agreed = &self.node.as_ref()?.agreed_founders;
        // Until a restored cluster serves, an operator can correct its founders with a restart.
        let is_due = self.listed_voters().is_none()
            && status.waiting.is_none()
            && !self.settings.are_founders_temporary;
        let list = &status.voter_list;
        (is_due && !agreed.is_empty())
            .then(|| VoterList { addresses: agreed.clone(), ..list.next(list.change.clone()) })
    }

    /// Returns the next version of the list, if this member leads and one is due.
    pub(super) fn next_voter_list(&mut self, now: Duration) -> Option<VoterList> {
        let version = self.status()?.voter_list.version;
        if !self.has_work_on_voter_list() {
            return None;
        }
        let leader = &mut self.node.as_mut()?.leader;
        leader.request_seen.take_if(|(seen, _)| *seen != version);
        let (_, seen_at) = *leader.request_seen.get_or_insert((version, now));

        let leader = &self.node.as_ref()?.leader;
        if !leader.knows_membership() {
            return None;
        }
        let status = self.status()?;
        let list = &status.voter_list;
        match &list.change {
            VoterChange::Requested(addresses) => {
                let change = match self.check_voters(addresses, status, leader, seen_at, now) {
                    Ok(()) => {
                        let addresses = addresses.clone();
                        return Some(VoterList { addresses, ..list.next(VoterChange::Moving) });
                    }
                    Err(Objection::Fault(why)) if now >= seen_at + PROBES_MAX => {
                        VoterChange::Refused { addresses: addresses.clone(), why }
                    }
                    Err(Objection::Joining(address)) if now >= seen_at + JOINING_MAX => {
                        let why = format!(
                            "the instance at {address} has not joined: give it a running member in \
                             `founders` or `seeds`, and check its `advertise`. Its own health has \
                             the cause"
                        );
                        VoterChange::Refused { addresses: addresses.clone(), why }
                    }
                    Err(_) => return None,
                };
                Some(list.next(change))
            }
            VoterChange::Moving => {
                let has_moved = self.membership(status, leader, now).matches_founders();
                has_moved.then(|| list.next(VoterChange::Done))
            }
            VoterChange::Done | VoterChange::Refused { .. } => self.first_voter_list(),
        }
    }

    /// Checks that the leader's own rules would move the votes to `addresses`, and that most of
    /// those have a member which keeps up. Only probes since `seen_at` count.
    fn check_voters(
        &self,
        addresses: &BTreeSet<String>,
        status: &Status,
        leader: &LeaderState,
        seen_at: Duration,
        now: Duration,
    ) -> Result<(), Objection> {
        if Mutant::AcceptsAnyVoters.active() {
            return Ok(());
        }
        let is_probed =
            |address| self.peers.result(address).is_some_and(|probe| probe.sent_at >= seen_at);
        if let Some(address) = addresses.iter().find(|address| !is_probed(address.as_str())) {
            return Err(self.no_member_at(address));
        }

        let mut cluster = ObservedMembership {
            applicants: Vec::new(),
            founder_count: addresses.len(),
            may_demote: true,
            is_moving: true,
            lacks_stand_in: false,
            ..self.membership(status, leader, now)
        };
        for member in &mut cluster.members {
            self.place_among(addresses, member)?;
        }

        let mut down = Vec::new();
        for address in addresses {
            let mut members = cluster.members.iter().filter(|member| member.claim == Some(address));
            if members.clone().any(|member| member.is_synced && !member.leaves) {
                continue;
            }
            let is_arriving = self.peers.responder(address).is_some_and(|peer| {
                let is_joining =
                    matches!(peer.stage, InstanceStage::Joining | InstanceStage::Member);
                is_joining && self.is_of_own_cluster(peer) && !peer.location.leaves
            });
            if members.any(|member| member.is_voter) {
                down.push(address.as_str());
            } else if is_arriving {
                let id = self.peers.responder(address).and_then(|peer| peer.id);
                let is_connected = id.is_some_and(|id| {
                    status.members.contains_key(&id)
                        && status.peers.get(&id).is_some_and(|peer| peer.connected)
                });
                return Err(if is_connected {
                    Objection::CatchingUp
                } else {
                    Objection::Joining(address.clone())
                });
            } else {
                return Err(self.no_member_at(address));
            }
        }
        if down.len() * 2 < addresses.len() && cluster.will_match_founders() {
            return Ok(());
        }
        Err(Objection::Fault(match &down[..] {
            [] => "the members at these addresses cannot take the votes now: check that none is \
                   leaving, and that no two of them announce the same address"
                .to_owned(),
            down => format!(
                "the change would endanger the quorum without {}: start each voter that is down, \
                 let it catch up, or leave it out of the list",
                down.join(", ")
            ),
        }))
    }

    /// Makes `member` what it will be once `addresses` have been the list for a while.
    fn place_among<'a>(
        &self,
        addresses: &'a BTreeSet<String>,
        member: &mut ObservedMember<'a>,
    ) -> Result<(), Objection> {
        let mut reached = addresses.iter().filter(|address| self.leads_to(address, member.id));
        let address = reached.next();
        if let (Some(one), Some(other)) = (address, reached.next()) {
            let why = format!("{one} and {other} lead to the same instance: list it once");
            return Err(Objection::Fault(why));
        }
        // A member that has crashed stays synced for a moment, and keeps the name that it had.
        member.is_synced &= address.is_some() || !self.is_down(member.id, Duration::ZERO);
        let name = self.directory.get(member.id).and_then(|known| addresses.get(known.name()));
        member.claim = address.or(name).map(String::as_str);
        member.verified_for = if address.is_some() { Duration::MAX } else { Duration::ZERO };
        member.silent_for = if member.is_synced { Duration::ZERO } else { Duration::MAX };
        Ok(())
    }

    fn no_member_at(&self, address: &str) -> Objection {
        Objection::Fault(match self.peers.responder(address) {
            Some(peer) if !self.is_of_own_cluster(peer) || peer.stage != InstanceStage::Member => {
                format!(
                    "the instance at {address} has not joined this cluster: start it with an empty \
                     directory, and with a running member among its `founders`"
                )
            }
            _ => format!(
                "the leader reaches no member at {}: start an instance there first, or correct \
                 the address",
                describe_address(&self.peers, address)
            ),
        })
    }
}

/// The time for which the leader probes the requested addresses before it refuses them. It allows
/// for a probe that is in flight, and for the next one.
const PROBES_MAX: Duration = Duration::from_secs(5);
/// The time for which the leader waits for a new instance to join before it refuses the request.
const JOINING_MAX: Duration = Duration::from_secs(20);
