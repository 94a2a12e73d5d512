//! Contact with other clusters of the same name (docs/design/identity.md, "Two clusters with one
//! name").

use std::collections::{BTreeMap, BTreeSet};

use super::callers::{ANSWERS_PROBES, Callers};
use crate::{
    config::MEMBERS_MAX,
    id::{Lineage, NodeId, StoreId},
    mutant::Mutant,
    node::{Ended, Node, StepError, Waiting},
    request::listed,
    wire::{Body, Frame, Hello, PeerProbe, Refusal},
};

/// The processes outside the cluster that have made contact.
#[derive(Debug, Default)]
pub(in crate::node) struct Strangers {
    /// Members of other clusters that treat this member as their peer.
    pub(in crate::node) ids: BTreeSet<NodeId>,
    /// The latest probe of each sender, with the store that sent it.
    probes: BTreeMap<NodeId, (StoreId, PeerProbe)>,
    /// The cluster that this member joins while it is empty, and the tick of the last sign of its
    /// leader.
    chosen: Option<(Lineage, u64)>,
    pub(super) callers: Callers,
}

impl Node {
    /// Checks whether a frame comes from another cluster that treats this member as its peer.
    /// Returns `Err` if the frame must not be processed further.
    pub(in crate::node) fn check_foreign_cluster(
        &mut self,
        frame: &Frame,
    ) -> Result<(), StepError> {
        if !self.identity.takes_part() {
            return self.check_contact(frame);
        }
        let hello = frame.body.hello();
        if let Some((hello, known)) = hello.and_then(|hello| Some((hello, hello.receiver?))) {
            self.met_cluster(frame.from, frame.incarnation.store);
            if self.has_state() && known != self.identity.own.store {
                self.handle_duplicate_cluster(frame, hello, known);
            }
        }
        if self.is_outsider(frame.from) { self.check_outsider(frame) } else { Ok(()) }
    }

    /// Records the history of a process, which may belong to another cluster.
    pub(super) fn note_history(&mut self, from: NodeId, store: StoreId, probe: PeerProbe) {
        let probes = &mut self.strangers.probes;
        if probes.len() >= MEMBERS_MAX && !probes.contains_key(&from) {
            probes.pop_first();
        }
        probes.insert(from, (store, probe));
        if !probe.lacks_leader {
            self.choose(probe.lineage);
        }
    }

    /// Applies to the members of `lineage` whose probes this empty server has declined, because it
    /// had not reached their cluster yet. A leader would only ask again after an election timeout.
    pub(super) fn answer_probes_again(&mut self, lineage: Lineage) {
        for (from, (store, probe)) in self.strangers.probes.clone() {
            if self.is_joining() && probe.lineage == lineage && !probe.is_response {
                self.note_history(from, store, probe);
                self.send_probe(from, true);
            }
        }
    }

    /// Returns whether this member is empty, and asks the cluster of `peer` to add it.
    pub(super) fn applies_to(&self, peer: NodeId) -> bool {
        self.is_joining()
            && match self.strangers.probes.get(&peer) {
                Some(&(store, probe)) if probe.lineage != Lineage::NONE => {
                    self.leads_to(peer, store) && !self.follows_other_than(probe.lineage)
                }
                // An empty founder takes any other answer for that of a rival founder, and waits.
                _ => true,
            }
    }

    /// Returns the members of the clusters to which the configuration of a server leads, with their
    /// latest probes.
    pub(super) fn reached_members(&self) -> impl Iterator<Item = (NodeId, PeerProbe)> {
        let probes = self.strangers.probes.iter().map(|(id, (_, probe))| (*id, *probe));
        probes.filter(|(_, probe)| {
            let has_cluster = probe.lineage != Lineage::NONE;
            self.config.heals && has_cluster && self.leads_to_cluster(probe.lineage)
        })
    }

    /// Returns whether this member is empty, and cannot tell which cluster `peer` belongs to.
    pub(super) fn needs_history_of(&self, peer: NodeId) -> bool {
        self.is_joining() && !self.strangers.probes.contains_key(&peer)
    }

    /// Returns whether this member stops if `from` rejects it.
    ///
    /// A restored cluster and a neighbor may have this cluster's name and ids. A rejection does not
    /// name its cluster, so a member first asks a sender that it does not know. Rejections are
    /// repeated.
    pub(super) fn believes(&mut self, from: NodeId, store: StoreId) -> bool {
        if self.identity.pinned_store(from).is_some_and(|pinned| pinned != store) {
            return false;
        }
        if self.membership.store(from) == Some(store) || Mutant::TrustsPredecessor.active() {
            return true;
        }
        // Such a member may have started a second cluster, and has no peer that would know better.
        let may_yield = !self.has_state() || self.is_alone();
        // A leader stops sending to a member that it has removed. The sender may be of a copy.
        // This also covers a restart, until the log has shown which rules are in force.
        if !may_yield && self.is_in_step() && !self.identity.knows_of(from, store) {
            return false;
        }
        let can_ask = self.namespace.release() >= ANSWERS_PROBES;
        if !self.namespace.ancestry().is_restored() && (may_yield || !can_ask) {
            return true;
        }
        if may_yield {
            self.probe_configured_servers(from);
        } else if self.refusals.asked.insert(from) {
            self.send_probe(from, false);
        }
        let Some(probe) = self.history(from, store) else { return false };
        self.shares_lineage(probe)
            || may_yield && !self.is_obsolete(probe) && self.leads_to(from, store)
    }

    /// Returns whether `from` is known to be a survivor of a cluster that this one replaces.
    pub(super) fn is_superseded(&mut self, from: NodeId, store: StoreId) -> bool {
        let is_superseded = self.history(from, store).is_some_and(|probe| self.is_obsolete(probe));
        if is_superseded && self.refusals.asked.insert(from) {
            // It may only have been in an election.
            self.send_probe(from, false);
        }
        is_superseded
    }

    /// Returns whether this cluster has started from a backup, and the sender is of another one
    /// that has no quorum. It need not be the backup's cluster, which a restore may have replaced.
    pub(super) fn is_obsolete(&self, probe: PeerProbe) -> bool {
        probe.lacks_leader
            && self.namespace.ancestry().is_restored()
            && !self.shares_lineage(probe)
            && !Mutant::TrustsPredecessor.active()
    }

    /// Marks the store of a sole voter whose id another cluster has removed. Its server has been
    /// replaced there before, and has now founded a second cluster.
    pub(super) fn note_removal(&mut self, ended: &Ended) {
        if matches!(ended, Ended::Removed { .. }) && self.is_numbered() && self.is_alone() {
            self.identity.set_second();
        }
    }

    pub(super) fn end_wiped(&mut self, known: StoreId) {
        self.end(Ended::Wiped { id: self.config.id, known, own: self.identity.own.store });
    }

    /// Returns the time at which this member joined the cluster if `member` has long been
    /// unresponsive, and otherwise 0. The process at that address may have lost its disk.
    pub(in crate::node) fn missed_since_ms(&self, member: NodeId) -> u64 {
        let ticks = u64::from(self.config.election_ticks) * MISSED_ELECTIONS;
        let heard = self.heard.within(member, self.clock.tick, ticks) || self.clock.tick <= ticks;
        if heard { 0 } else { self.identity.member_since_ms() }
    }

    /// Returns the unresponsive members to contact. Followers exchange no messages, so this is left
    /// to the leader if there is one.
    pub(in crate::node) fn missed(&self) -> Vec<NodeId> {
        let calls = self.leadership.is_some() || self.following.leader.is_none();
        let members = self.membership.members.keys().copied().filter(|_| calls);
        members.filter(|id| !self.hears(*id)).chain(self.possible_newcomers()).collect()
    }

    /// Returns the wait of a server to which some of the `silent` voters send nothing, although
    /// they run. Their frames go elsewhere, so this is all that a copy learns of its original.
    pub(in crate::node) fn waits_as_ignored(&self, silent: &BTreeSet<NodeId>) -> Option<Waiting> {
        if !self.config.heals {
            return None;
        }
        let mut ignoring = BTreeSet::new();
        for &voter in silent {
            let is_connected = self.peers.get(&voter).is_some_and(|peer| peer.connected);
            // A server that has lost its store answers only with probes.
            let has_answered = self.heard.within(voter, self.clock.tick, u64::MAX)
                || self.strangers.probes.keys().any(|id| self.is_same_server(*id, voter));
            if is_connected && !has_answered {
                ignoring.insert(voter);
            }
        }
        if ignoring.is_empty() {
            return None;
        }
        Some(Waiting::Cluster(format!(
            "no leader can be elected, because this server is connected to {} but gets no answer. \
             If its data directory is a copy, the answers go to the original: stop this server, \
             and empty the directory. Otherwise, check that the other servers have its current \
             address and can reach it",
            listed(&ignoring)
        )))
    }

    /// Handles a second cluster that has the same name and also contains this member's id.
    ///
    /// This member stops if it bootstrapped its cluster alone, is still the only voter, and the
    /// other cluster is older. Otherwise neither is known to be the wrong one, and both continue.
    fn handle_duplicate_cluster(&mut self, frame: &Frame, hello: &Hello, known: StoreId) {
        let from = frame.from;
        let is_older = (1..self.identity.member_since_ms()).contains(&hello.member_since_ms);
        let is_restored = self.namespace.ancestry().is_restored();
        if self.is_alone()
            && is_older
            && (!is_restored || self.believes(from, frame.incarnation.store))
        {
            self.identity.set_second();
            return self.end_wiped(known);
        }
        if self.strangers.ids.len() < MEMBERS_MAX && self.strangers.ids.insert(from) {
            slog::warn!(self.config.logger, "rejected a member of another cluster with the same \
                name that treats this member as its peer: rename one of the clusters, or give \
                their members distinct addresses"; "peer" => from.as_u64(), "knows" => %known);
        }
    }

    /// Rejects a sender that is not in this member's log, if it belongs to another cluster.
    ///
    /// Such a sender is usually a leader that has joined since. But two clusters of one name may
    /// both have added this member, and it must count in only one of them.
    fn check_outsider(&mut self, frame: &Frame) -> Result<(), StepError> {
        let from = frame.from;
        let store = frame.incarnation.store;
        // A copy of this cluster has its lineage, and may have added members of its own. A real
        // member gets into this log through the leader, so its own word is not needed meanwhile.
        if self.is_in_step()
            && !self.identity.knows_of(from, store)
            && self.identity.accepts_unlisted(from, store, frame.body.hello())
        {
            if self.consensus.leader().is_none() {
                self.request_pins();
            }
            return Err(StepError::Refused { from, why: "no member has reported it yet" });
        }
        let Some(probe) = self.history(from, store) else {
            // Under older rules, the leader may be of a release that does not answer probes.
            let can_ask = self.has_state() && self.namespace.release() >= ANSWERS_PROBES;
            if !can_ask || !self.identity.accepts_unlisted(from, store, frame.body.hello()) {
                return Ok(());
            }
            if self.refusals.asked.insert(from) {
                self.send_probe(from, false);
            }
            return Err(StepError::Refused { from, why: "it has not named its cluster yet" });
        };
        if self.follows_other_than(probe.lineage) {
            return Err(self.refuse(from, frame.incarnation, Refusal::NotAMember));
        }
        if matches!(frame.body, Body::Raft(_)) {
            self.choose(probe.lineage);
        }
        // An empty member may have pinned a server whose store a restore has replaced since.
        let is_chosen = self.strangers.chosen.is_some_and(|(chosen, _)| chosen == probe.lineage);
        if self.is_joining() && is_chosen {
            self.identity.forget_other_store(from, store);
        }
        Ok(())
    }

    /// Returns whether this member has data, and hears its leader or has only just lost it.
    fn is_in_step(&self) -> bool {
        let election_ticks = u64::from(self.config.election_ticks);
        self.has_state()
            && match self.consensus.leader() {
                Some(leader) => self.hears(leader),
                None => self.clock.tick - self.following.led_tick < 2 * election_ticks,
            }
    }

    /// On an empty member, notes a sign of the leader of `lineage`, unless it joins another one.
    fn choose(&mut self, lineage: Lineage) {
        let is_candidate = lineage != Lineage::NONE && self.leads_to_cluster(lineage);
        if self.is_joining() && is_candidate && !self.follows_other_than(lineage) {
            self.strangers.chosen = Some((lineage, self.clock.tick));
        }
    }

    /// Returns whether this member has or joins a lineage, and `lineage` is another one.
    fn follows_other_than(&self, lineage: Lineage) -> bool {
        let own = if self.is_joining() {
            let ticks = u64::from(self.config.election_ticks) * MISSED_ELECTIONS;
            let chosen = self.strangers.chosen.filter(|(_, tick)| self.clock.tick - tick <= ticks);
            chosen.map_or(Lineage::NONE, |(chosen, _)| chosen)
        } else {
            self.namespace.lineage()
        };
        own != Lineage::NONE && lineage != Lineage::NONE && lineage != own
    }

    pub(super) fn is_joining(&self) -> bool {
        self.membership.members.is_empty()
    }

    fn shares_lineage(&self, probe: PeerProbe) -> bool {
        probe.lineage != Lineage::NONE && probe.lineage == self.namespace.lineage()
    }

    pub(super) fn history(&self, from: NodeId, store: StoreId) -> Option<PeerProbe> {
        let (sender, probe) = self.strangers.probes.get(&from)?;
        (*sender == store).then_some(*probe)
    }

    /// Returns whether this member has bootstrapped its cluster alone, and is still its only voter.
    fn is_alone(&self) -> bool {
        self.identity.founded_alone()
            && self.membership.voters().iter().all(|voter| *voter == self.config.id)
    }

    /// Returns the connected peers that are not in this member's log, once it has long had no
    /// leader. They may have replaced every member that it knows, and only they can then tell it
    /// that it was removed.
    fn possible_newcomers(&self) -> impl Iterator<Item = NodeId> {
        let ticks = u64::from(self.config.election_ticks) * MISSED_ELECTIONS;
        let is_stranded = !self.membership.members.is_empty()
            && self.following.leader.is_none()
            && self.clock.tick - self.following.led_tick >= ticks;
        let connected = self.peers.iter().filter(move |(_, peer)| is_stranded && peer.connected);
        connected.map(|(id, _)| *id).filter(|id| self.is_outsider(*id))
    }
}

/// The number of election timeouts without a frame after which a member counts as missing.
const MISSED_ELECTIONS: u64 = 3;
