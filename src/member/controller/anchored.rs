//! The controller's side of a cluster with an anchor (docs/design/anchor.md): it gives the
//! [`Protocol`] its facts, and turns its decisions into actions.

use std::{collections::BTreeSet, time::Duration};

use super::{Action, Controller, ISOLATION_MAX, TransportAction};
use crate::{
    base::{collections, id::Lineage},
    core::node::{Role, Status, bootstrap_check::RECENT},
    driver::probes::stopping::voters,
    member::{
        anchor::{
            AnchorReply, Facts, InstanceStanding, MemberFacts, Protocol, Step, Successor, VOTERS,
        },
        copy_check::Verdict,
        discovery::Cluster,
        introduction::{Anchored, InstanceStage, Introduction},
        lifecycle::{Lifecycle, LifecycleEvent},
    },
};

impl Controller {
    /// Handles the reply to a [`TransportAction::CallAnchor`].
    pub(crate) fn anchor_replied(&mut self, number: u64, reply: AnchorReply, now: Duration) {
        let nonce = self.settings.nonce;
        let Some(anchor) = &mut self.anchor else { return };
        let had_applied = anchor.lists_applicant(nonce);
        anchor.receive(number, reply, now);
        // This process has just applied. It probes all peers at once, because they look for it in
        // their anchor when a probe says so.
        if anchor.lists_applicant(nonce) && !had_applied {
            self.peers.make_all_due();
        }
        // An idle controller skips its turns, but the protocol needs one to act on the reply.
        self.report.is_idle = false;
    }

    /// Returns the protocol of an instance that is known to have an anchor.
    pub(in crate::member) fn anchor(&mut self) -> &mut Protocol {
        self.anchor.as_mut().expect("only an instance with an anchor takes its steps")
    }

    /// Gives the protocol its turn, and adds the resulting actions and messages.
    pub(super) fn consult_anchor(&mut self, actions: &mut Vec<Action>, now: Duration) {
        if matches!(self.lifecycle, Lifecycle::Starting | Lifecycle::Stopped { .. }) {
            return;
        }
        // The protocol is taken out for its turn, because the facts borrow the rest of the
        // controller.
        let Some(mut anchor) = self.anchor.take() else { return };
        let facts = self.facts(anchor.addresses(), now);
        let decision = anchor.turn(&facts);
        let lineage = match &self.lifecycle {
            // The record has the cluster's latest recorded Raft commit. A node that has not started
            // yet must know that commit before its first tick, so that it cannot lead with an
            // outdated store.
            Lifecycle::Verifying(check) => Some(check.store.lineage),
            _ => self.member_status().map(|status| status.lineage),
        };
        if let Some(lineage) = lineage {
            self.report.for_node.recorded = anchor.recorded(lineage);
            self.report.for_node.warnings.extend(anchor.unrecorded_schedules_warning(lineage));
        }
        self.anchor = Some(anchor);

        // `granted` is the node's earlier request for a permit to serve, for which the record has
        // been renewed. It goes first, because a new request in `step` voids the previous one.
        if let Some(request) = decision.granted {
            actions.push(Action::GrantPermit(request));
        }
        if let Some(step) = decision.step {
            self.take_anchor_step(step, actions);
        }
        if let Some(call) = decision.call {
            actions.push(Action::Transport(TransportAction::CallAnchor(call)));
        }
        if decision.waiting.is_some() {
            self.report.waiting = decision.waiting;
        }
        self.report.for_node.warnings.extend(decision.warning);
        if let Some(outage) = decision.outage {
            self.report.outage_remaining = Some(outage.remaining);
            self.report.for_node.warnings.push(outage.warning);
        }
        self.report_recovery(now);

        // Once a member is a voter, or a learner that is not due to be promoted, its role is
        // *lasting*: its readiness never waits for a promotion again.
        let has_lasting_role =
            self.member_status().is_some_and(|status| !self.is_due_to_vote(status));
        if let Some(node) = &mut self.node {
            node.has_had_lasting_role |= has_lasting_role;
        }
    }

    /// Carries out a step of the protocol, or turns it into an action for the instance.
    fn take_anchor_step(&mut self, step: Step, actions: &mut Vec<Action>) {
        match step {
            Step::Resume => actions.push(Action::Resume),
            // The node has not started, so there is none to stop first.
            Step::Retire if self.is_verifying() => actions.push(Action::RetireStore),
            Step::Retire => self.transition(LifecycleEvent::Superseded),
            Step::Stop => self.stop_after_leaving(),
            Step::RequestPermit(needs) => actions.push(Action::RequestPermit(needs)),
            Step::BreakTie { offer, boot_nonce } => {
                actions.push(Action::BreakTie { offer, boot_nonce });
            }
            Step::Suspend => actions.push(Action::Suspend),
            Step::ServeUntil(until) => actions.push(Action::ServeUntil(until)),
            Step::AllowPartner => actions.push(Action::AllowPartner),
            Step::Unsuspend => actions.push(Action::Unsuspend),
            Step::DiscardData => actions.push(Action::DiscardData),
            Step::SaveIntent(lineage) => actions.push(Action::SaveIntent(lineage)),
            Step::Found(record) => actions.push(Action::Found(record)),
            Step::Join(lineage) => {
                // The list of members only decides whether a founder's empty store is reused, and a
                // cluster with an anchor has no configured founders.
                let cluster = Cluster { lineage: Some(lineage), members: BTreeSet::new() };
                actions.push(Action::Join(cluster));
            }
        }
    }

    /// Returns whether this instance is a new learner that the leader is going to promote. Such a
    /// learner is not ready, so that a rolling update waits for its vote. This predicts the rules
    /// of `anchor/votes.rs`.
    pub(super) fn is_due_to_vote(&self, status: &Status) -> bool {
        // A learner that has been ready stays so. Otherwise the death of one voter would make all
        // learners unready at once.
        if self.node.as_ref().is_some_and(|node| node.has_had_lasting_role) {
            return false;
        }

        let leader = status.leader.and_then(|leader| self.introduction_of(leader));
        // These are the voters that are alive and are not leaving.
        let mut lasting_voters = 0;
        for id in voters(status) {
            if id == status.id {
                return false;
            }
            let is_synced = leader.is_some_and(|leader| {
                leader.peers.iter().any(|entry| entry.id == id && entry.is_synced)
            });
            let is_alive = self.links.connected.contains(&id) || is_synced;
            if is_alive && self.directory.get(id).is_some_and(|location| !location.leaves) {
                lasting_voters += 1;
            }
        }
        // Two voters survive a loss only if the anchor can break their tie. Without that, the only
        // voter promotes a second instance after a minute's probation, or once there is a third.
        // Such a learner counts as ready, or a rolling update would wait for the whole probation.
        let has_sole_voter = lasting_voters == 1 && voters(status).count() == 1;
        let leader_anchor = leader.and_then(|leader| leader.anchored.as_ref());
        // Tie-breaks need a leader that reaches the anchor. A leader that has not introduced itself
        // yet is assumed to reach it.
        let breaks_ties = leader_anchor.is_none_or(|anchored| anchored.reaches_anchor);
        let has_probation = has_sole_voter && !breaks_ties;
        if has_probation && !self.has_other_learner(status, leader) {
            return false;
        }
        lasting_voters < VOTERS
    }

    /// Returns whether the cluster has another learner that stays, and that the `leader` reaches.
    fn has_other_learner(&self, status: &Status, leader: Option<&Introduction>) -> bool {
        for (&id, member) in &status.members {
            let leaves = self.directory.get(id).is_some_and(|location| location.leaves);
            let is_unreachable = leader.is_some_and(|leader| {
                leader.peers.iter().any(|entry| entry.id == id && entry.is_unreachable)
            });
            if id != status.id && !member.voter && !leaves && !is_unreachable {
                return true;
            }
        }
        false
    }

    /// Returns the part of this instance's introduction that concerns its anchor.
    pub(super) fn anchored_introduction(&self) -> Option<Anchored> {
        let anchor = self.anchor.as_ref()?;
        // This is not `member_status`, because a survivor that stops its node in order to found
        // must not seem to have lost its data.
        let with_data = self.status().filter(|status| status.lineage != Lineage::NONE);
        Some(Anchored {
            machine: self.settings.anchor.as_ref()?.machine,
            leader: self.member_status().and_then(Status::working_leader),
            data: anchor.data(with_data),
            has_applied: anchor.lists_applicant(self.settings.nonce),
            // `answer_applicant` sets this in a response.
            lists_caller: false,
            reaches_anchor: self.report.reaches_anchor,
            asks_with_call_time: anchor.asks_for_invitation(),
            outage: self.settings.outage(),
            founding: anchor.founding(),
        })
    }

    /// Tells a caller whether this member has found it among the applicants in its anchor.
    pub(super) fn answer_applicant(&mut self, caller: &Introduction, response: &mut Introduction) {
        let is_leader = self.leads();
        let (Some(anchor), Some(answer)) = (&mut self.anchor, &mut response.anchored) else {
            return;
        };
        answer.lists_caller = anchor.lists_applicant(caller.nonce);

        // The leader may have read the record before the caller applied. Each caller causes only
        // one extra read, because a caller may be of another environment and call forever.
        let had_applied_before =
            self.peers.introductions().any(|peer| peer.nonce == caller.nonce && peer.has_applied());
        if caller.has_applied() && !answer.lists_caller && !had_applied_before && is_leader {
            anchor.read_soon();
        }
    }

    /// Notes whether a response proves that the responder's cluster has this instance's anchor.
    pub(super) fn note_proof(&mut self, response: &Introduction) {
        let (Some(anchor), Some(answer)) = (&mut self.anchor, &response.anchored) else { return };
        let Some(lineage) = response.lineage else { return };
        // Only a cluster with a leader could add this instance.
        if answer.lists_caller && answer.leader.is_some() {
            anchor.set_proven_cluster(lineage);
        }
    }

    /// Returns the addresses in the record, while this instance has no leader to learn them from.
    pub(super) fn recorded_addresses(&self) -> &[String] {
        match &self.anchor {
            Some(anchor) if self.member_status().is_none_or(|status| status.leader.is_none()) => {
                anchor.addresses()
            }
            _ => &[],
        }
    }

    /// Returns the status of the node, if that has the data of a member.
    pub(in crate::member) fn member_status(&self) -> Option<&Status> {
        if !self.lifecycle.is_member() {
            return None;
        }
        self.status().filter(|status| status.lineage != Lineage::NONE)
    }

    /// Collects the inputs of the protocol's turn. `addresses` are those in the record.
    fn facts(&self, addresses: &[String], now: Duration) -> Facts<'_> {
        let standing = match (&self.lifecycle, self.member_status()) {
            (_, Some(status)) => InstanceStanding::Member(self.member_facts(status, now)),
            (Lifecycle::Verifying(check), _)
                if check.verdict(&self.peers, &self.directory, now) == Verdict::Start =>
            {
                InstanceStanding::Restarting(&check.store)
            }
            (Lifecycle::Joining(Some(lineage)), _) => InstanceStanding::Joining(*lineage),
            // The delay before a rejoin must not hold up an instance that is leaving.
            (Lifecycle::Discovering(since), _) if now >= *since || self.is_leaving => {
                InstanceStanding::Outside { former: self.directory.lineage() }
            }
            _ => InstanceStanding::InTransition,
        };
        let recent = self.peers.heard_since(now.saturating_sub(RECENT));
        let mut seeds = self.settings.seeds.iter().map(String::as_str);
        let mut restarting = Vec::new();
        for peer in self.peers.recent(InstanceStage::Joining, now) {
            // An instance that still checks whether its store is a copy tells only its id and its
            // lineage, and so is recognized by the missing `anchored` part.
            if peer.anchored.is_none() {
                restarting.extend(peer.lineage);
            }
        }
        let peers = recent.filter(|peer| peer.anchored.is_some()).collect();
        Facts {
            restarting,
            has_starting_peer: addresses.iter().any(|address| self.peers.is_starting(address)),
            standing,
            address: self.location().address,
            peers,
            seed_with_data: seeds.find(|seed| {
                self.peers.responders(seed).any(|peer| peer.stage == InstanceStage::Member)
            }),
            now,
        }
    }

    /// Collects the inputs that only a member has.
    fn member_facts<'a>(&self, status: &'a Status, now: Duration) -> MemberFacts<'a> {
        let node = self.node.as_ref().expect("a status belongs to a node");
        let mut members: Vec<_> = status.members.iter().collect();
        // The record lists the voters first.
        collections::sort_by_key(&mut members, |(_, entry)| !entry.voter);
        let locations = members.iter().filter_map(|(id, _)| self.directory.get(**id));
        MemberFacts {
            status,
            addresses: locations.map(|location| location.address.clone()).collect(),
            is_isolated: node.leaderless_since.is_some_and(|since| now >= since + ISOLATION_MAX),
            is_last_voter: status.role == Role::Leader
                && voters(status).eq([status.id])
                // No change of the membership, which could add a voter, may be in progress.
                && node.leader.knows_membership(),
            successor: self.successor_progress(status, now),
        }
    }

    /// Returns the progress of the most advanced instance that could take over the tree from this
    /// one.
    fn successor_progress(&self, status: &Status, now: Duration) -> Successor {
        let stays = |id| self.directory.get(id).is_some_and(|location| !location.leaves);
        if status.synced.iter().any(|id| *id != status.id && stays(*id)) {
            return Successor::CaughtUp;
        }
        let mut best = Successor::Missing;
        for peer in self.peers.heard_since(now.saturating_sub(RECENT)) {
            if peer.location.leaves || peer.anchored.is_none() {
                continue;
            }
            if peer.lineage == Some(status.lineage) {
                return Successor::Joined;
            }
            // A peer may join if it has no cluster, or if it is a survivor of a predecessor that
            // has yet to notice that its cluster was replaced.
            let may_join = peer.lineage.is_none_or(|old| status.predecessors.contains(&old));
            if may_join || peer.has_applied() {
                best = Successor::Waiting;
            }
        }
        best
    }
}
