//! Contact with other clusters of the same name (docs/design/identity.md, "Two clusters with one
//! name").
//!
//! A frame names its cluster only by an id that is derived from the name, so only their lineages
//! tell two such clusters apart. A member therefore probes an unknown sender before it follows that
//! sender or stops for its rejection.

use std::collections::BTreeSet;

use super::{Action, Admission, Context, context::MISSING_ELECTIONS};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        config::MEMBERS_MAX,
        id::{Lineage, NodeId, StoreId},
        mutant::Mutant,
    },
    core::{
        node::{Ended, StepError, Waiting},
        request::listed,
        wire::{Body, Frame, Hello, PeerProbe, Refusal},
    },
};

/// The processes that have made contact, and may belong to another cluster.
#[derive(Debug, Default)]
pub(super) struct Strangers {
    /// Members of other clusters that treat this member as their peer.
    ids: BTreeSet<NodeId>,
    /// The latest probe of each sender, with the store that sent it.
    probes: SmallMap<NodeId, (StoreId, PeerProbe)>,
    /// The cluster that this member joins while it is empty.
    chosen: Option<ChosenCluster>,
}

/// The first joinable cluster with a leader of which an empty member has heard. The member ignores
/// all others, so that two clusters cannot both count on it.
#[derive(Clone, Copy, Debug)]
struct ChosenCluster {
    lineage: Lineage,
    /// The last tick at which a frame has shown that the cluster has a leader.
    leader_known_tick: u64,
}

impl Strangers {
    /// Returns the latest probe of `from`, if that store has sent it.
    pub(super) fn latest_probe(&self, from: NodeId, store: StoreId) -> Option<PeerProbe> {
        match self.probes.get(&from) {
            Some(&(sender, probe)) if sender == store => Some(probe),
            _ => None,
        }
    }

    /// Returns `true` if a probe of `peer` is known, from any store.
    pub(super) fn has_probe_of(&self, peer: NodeId) -> bool {
        self.probes.contains_key(&peer)
    }
}

impl Admission {
    /// Checks whether a frame comes from another cluster that treats this member as its peer.
    /// Returns `Err` if the frame must not be processed further.
    pub(super) fn check_foreign_cluster(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        // `receiver` is the store that the sender's log records for this member's id.
        if let Body::Hello(hello @ Hello { receiver: Some(expected), .. }) = &frame.body {
            self.note_existing_cluster(cx, frame.from, frame.incarnation.store);
            // If the sender's cluster knows this id with another store, there are two clusters.
            if self.has_state(cx) && *expected != self.identity.own.store {
                self.handle_duplicate_cluster(cx, frame, hello, *expected, out);
            }
        }

        if cx.is_outsider(frame.from) {
            self.check_outsider(cx, frame, out)?;
        }
        Ok(())
    }

    /// Records the latest probe of a process, which may belong to another cluster.
    pub(super) fn record_probe(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        store: StoreId,
        probe: PeerProbe,
    ) {
        let probes = &mut self.strangers.probes;
        if probes.len() >= MEMBERS_MAX && !probes.contains_key(&from) {
            // Any process can send probes, so their number is bounded. An evicted sender is probed
            // again.
            let (&lowest, _) = probes.first().expect("the map is full");
            probes.remove(&lowest);
        }
        probes.insert(from, (store, probe));

        if !probe.lacks_leader {
            self.choose_cluster(cx, probe.lineage);
        }
    }

    /// Applies to the members of `lineage` whose probes this empty server has declined, because it
    /// had not reached their cluster yet. A leader would only ask again after an election timeout.
    pub(super) fn answer_probes_again(
        &mut self,
        cx: &Context<'_>,
        lineage: Lineage,
        out: &mut Vec<Action>,
    ) {
        if !cx.is_joining() {
            return;
        }
        for (from, (store, probe)) in self.strangers.probes.clone() {
            if probe.lineage == lineage && !probe.is_response {
                self.record_probe(cx, from, store, probe);
                self.send_probe_response(cx, from, out);
            }
        }
    }

    /// Returns `true` if this member must stop when that store of `from` rejects it.
    ///
    /// A restored cluster, or that of another environment, may have this cluster's name and ids,
    /// and a rejection does not name its lineage. This method therefore probes an unknown sender,
    /// and returns `false` until the response has arrived. The sender repeats its rejection.
    pub(super) fn verify_rejecter(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        store: StoreId,
        out: &mut Vec<Action>,
    ) -> bool {
        // The sender is not the member that this one knows under that id.
        if self.identity.has_pinned_other_store(from, store) {
            return false;
        }
        // The log shows that the sender is a member of this cluster.
        if cx.membership.store(from) == Some(store) || Mutant::TrustsPredecessor.active() {
            return true;
        }

        // An empty member or a sole founder may be starting a second cluster, and has no peer that
        // would know better. It may therefore *yield*: stop for the rejection of a cluster with
        // another lineage.
        let may_yield = !self.has_state(cx) || self.is_sole_founder_and_voter(cx);
        // A leader stops sending to a member that it has removed, so a member that still has a
        // leader has not been removed. The sender may belong to a copy of the cluster. A member
        // that has just started counts as having a leader too, because until its log is applied, it
        // may lack its lineage below.
        if !may_yield && self.has_recent_leader(cx) && !self.identity.knows_of(from, store) {
            return false;
        }
        // A restored cluster must always check, because the survivors of its predecessor reject it.
        // Otherwise no probe is needed if this member yields to any cluster, and none is of use if
        // it has no lineage to compare.
        if !cx.ancestry.is_restored() && (may_yield || cx.lineage == Lineage::NONE) {
            return true;
        }

        if may_yield {
            self.probe_configured_servers(cx, from, out);
        } else {
            self.probe_once_per_tick(cx, from, out);
        }
        let Some(probe) = self.strangers.latest_probe(from, store) else { return false };
        // Only a member that may yield stops for another lineage: for a cluster to which its
        // configuration leads. A restored member also ignores another cluster that has no leader
        // (`is_superseded_by_restore`), which may be the one that it replaces.
        cx.shares_lineage(probe)
            || (may_yield
                && !cx.is_superseded_by_restore(probe)
                && self.may_join_cluster_of(cx, from, store))
    }

    /// Marks the store of a sole voter as unusable if another cluster has removed its id.
    ///
    /// A server with a fixed number starts under its first id, and gets a new id whenever it
    /// replaces a lost store. The other cluster has removed the first id in such a replacement. The
    /// server has since lost its store again, and has founded a second cluster under that id.
    pub(super) fn mark_if_second_cluster(&mut self, cx: &Context<'_>, ended: &Ended) {
        let is_removed = matches!(ended, Ended::Removed { .. });
        let has_number = cx.config.id_modulus.is_some();
        if is_removed && has_number && self.is_sole_founder_and_voter(cx) {
            self.identity.set_second_cluster();
        }
    }

    /// Stops a sole founder for good, if a cluster that expects a member at its address is older.
    ///
    /// That cluster knows the address under another member id, so its frames never get here. The
    /// node's owner learns of it from a probe instead.
    #[cfg(feature = "tcp")]
    pub(in crate::core::node) fn yield_if_second_cluster(
        &mut self,
        cx: &Context<'_>,
        rival_since_ms: u64,
        out: &mut Vec<Action>,
    ) {
        if self.is_younger_sole_founder(cx, rival_since_ms) {
            self.identity.set_second_cluster();
            self.end(Ended::SecondCluster, out);
        }
    }

    /// Stops the node, because a cluster has recorded the store `known` for its id.
    pub(super) fn end_wiped(&mut self, cx: &Context<'_>, known: StoreId, out: &mut Vec<Action>) {
        self.end(Ended::Wiped { id: cx.config.id, known, own: self.identity.own.store }, out);
    }

    /// Returns `true` if this member is empty, and asks the cluster of `peer` to add it.
    pub(super) fn applies_to(&self, cx: &Context<'_>, peer: NodeId) -> bool {
        if !cx.is_joining() {
            return false;
        }
        match self.strangers.probes.get(&peer) {
            Some(&(store, probe)) if probe.lineage != Lineage::NONE => {
                self.may_join_cluster_of(cx, peer, store)
                    && !self.follows_other_than(cx, probe.lineage)
            }
            // The peer is empty, or its lineage is unknown. If the peer is an empty founder and
            // this member did not apply, the peer would take it for a founder with another list of
            // founders, and delay its bootstrap.
            _ => true,
        }
    }

    /// Returns the members of the clusters to which the configuration of a healing server leads,
    /// with their latest probes.
    pub(super) fn reached_members(&self, cx: &Context<'_>) -> Vec<(NodeId, PeerProbe)> {
        if !cx.config.heals {
            return Vec::new();
        }
        let probes = self.strangers.probes.iter().map(|(id, (_, probe))| (*id, *probe));
        probes.filter(|(_, probe)| self.is_joinable(cx, probe.lineage)).collect()
    }

    /// Returns `true` if `lineage` names a cluster, and the configuration leads to that cluster.
    pub(super) fn is_joinable(&self, cx: &Context<'_>, lineage: Lineage) -> bool {
        lineage != Lineage::NONE && self.may_join_cluster(cx, lineage)
    }

    /// Returns the processes of other clusters that treat this member as their peer, or that the
    /// configuration lists.
    pub(in crate::core::node) fn strangers(&self, cx: &Context<'_>) -> BTreeSet<NodeId> {
        let unrelated = self.unrelated_peers(cx).map(|(id, _)| id);
        self.strangers.ids.iter().copied().chain(unrelated).collect_set()
    }

    /// Returns the reason to report if some of the `silent` voters accept this server's
    /// connections, but have never sent it a frame.
    ///
    /// That is the only symptom of a server that runs on a copy of a store, because the frames for
    /// its id go to the original.
    pub(in crate::core::node) fn waits_as_ignored(
        &self,
        cx: &Context<'_>,
        silent: &BTreeSet<NodeId>,
    ) -> Option<Waiting> {
        if !cx.config.heals {
            return None;
        }
        let mut ignoring = BTreeSet::new();
        for &voter in silent {
            let is_connected = cx.peers.get(&voter).is_some_and(|peer| peer.connected);
            // A server that has lost its store answers only with probes.
            let has_sent_probe =
                self.strangers.probes.keys().any(|id| cx.is_same_server(*id, voter));
            let has_ever_sent_frame = cx.activity.within(voter, cx.tick, u64::MAX);
            if is_connected && !has_ever_sent_frame && !has_sent_probe {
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

    /// Handles a second cluster that has the same name, and records the store `known` for this
    /// member's id.
    ///
    /// This member stops if it bootstrapped its cluster alone, is still the only voter, and the
    /// other cluster is older. Otherwise neither is known to be the wrong one, and both continue.
    fn handle_duplicate_cluster(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        hello: &Hello,
        known: StoreId,
        out: &mut Vec<Action>,
    ) {
        let from = frame.from;
        let store = frame.incarnation.store;
        if self.is_younger_sole_founder(cx, hello.member_since_ms) {
            // A restored cluster is always younger than the survivors of the one that it replaces,
            // so its age alone is no reason to stop.
            let yields = !cx.ancestry.is_restored() || self.verify_rejecter(cx, from, store, out);
            if yields {
                self.identity.set_second_cluster();
                self.end_wiped(cx, known, out);
                return;
            }
        }

        if self.strangers.ids.len() < MEMBERS_MAX && self.strangers.ids.insert(from) {
            slog::warn!(cx.config.logger, "rejected a member of another cluster with the same \
                name that treats this member as its peer: rename one of the clusters, or give \
                their members distinct addresses"; "peer" => from.as_u64(), "knows" => %known);
        }
    }

    /// Rejects a sender that is not in this member's log, if it belongs to another cluster.
    ///
    /// Such a sender is usually a leader that has joined since. But two clusters of one name may
    /// both have added this member, and it must count in only one of them.
    fn check_outsider(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        let from = frame.from;
        let store = frame.incarnation.store;
        // The sender would be pinned if a member has reported it, or if the sender's log lists this
        // member's store. The latter alone does not satisfy `knows_of` below.
        let would_be_pinned = self.identity.accepts_unlisted(from, store, frame.body.hello());

        // A copy of this cluster has its lineage, and may have added members of its own. A real
        // member gets into this log through the leader, so while there is a leader or one was only
        // just lost, the sender's claim to know this store is not enough.
        if would_be_pinned && self.has_recent_leader(cx) && !self.identity.knows_of(from, store) {
            // If the leader was just lost, only the other members' pins can introduce the sender.
            if cx.leader.is_none() {
                self.request_pins(cx, out);
            }
            return Err(StepError::Refused { from, why: "no member has reported it yet" });
        }

        let Some(probe) = self.strangers.latest_probe(from, store) else {
            // The sender must name its lineage first.
            if would_be_pinned && self.has_state(cx) {
                self.probe_once_per_tick(cx, from, out);
                return Err(StepError::Refused { from, why: "it has not named its cluster yet" });
            }
            return Ok(());
        };
        if self.follows_other_than(cx, probe.lineage) {
            return Err(self.refuse(cx, from, frame.incarnation, Refusal::NotAMember, out));
        }

        if matches!(frame.body, Body::Raft(_)) {
            // Raft's messages show that the cluster is active, and renew the choice.
            self.choose_cluster(cx, probe.lineage);
        }
        // An empty member may have pinned a server whose store a restore has replaced since.
        let is_chosen = self.strangers.chosen.is_some_and(|chosen| chosen.lineage == probe.lineage);
        if cx.is_joining() && is_chosen {
            self.identity.forget_other_store(from, store);
        }
        Ok(())
    }

    /// On an empty member, records that the cluster of `lineage` has a leader. The member joins
    /// that cluster, unless it already joins another one.
    fn choose_cluster(&mut self, cx: &Context<'_>, lineage: Lineage) {
        if self.is_joinable(cx, lineage) && cx.is_joining() && !self.follows_other_than(cx, lineage)
        {
            self.strangers.chosen = Some(ChosenCluster { lineage, leader_known_tick: cx.tick });
        }
    }

    /// Returns `true` if this member has or joins a lineage, and `lineage` is another one.
    fn follows_other_than(&self, cx: &Context<'_>, lineage: Lineage) -> bool {
        let own = self.followed_lineage(cx);
        own != Lineage::NONE && lineage != Lineage::NONE && lineage != own
    }

    /// Returns the lineage that this member has or joins. An empty member gives up its choice once
    /// the leader of that cluster has been silent for several election timeouts.
    fn followed_lineage(&self, cx: &Context<'_>) -> Lineage {
        if !cx.is_joining() {
            return cx.lineage;
        }
        let silence_max = cx.election_timeouts(MISSING_ELECTIONS);
        match self.strangers.chosen {
            Some(chosen) if cx.tick - chosen.leader_known_tick <= silence_max => chosen.lineage,
            _ => Lineage::NONE,
        }
    }

    /// Returns `true` if this member has data, and its leader is responsive or was only just lost.
    fn has_recent_leader(&self, cx: &Context<'_>) -> bool {
        if !self.has_state(cx) {
            return false;
        }
        match cx.leader {
            Some(leader) => cx.is_responsive(leader),
            // A follower campaigns after at most two election timeouts.
            None => cx.tick - cx.leader_known_tick < cx.election_timeouts(2),
        }
    }

    /// Returns `true` if this is a sole founder and voter that became a member after a member of
    /// another cluster did. A time of 0 is unknown.
    fn is_younger_sole_founder(&self, cx: &Context<'_>, other_since_ms: u64) -> bool {
        let is_younger = (1..self.identity.member_since_ms()).contains(&other_since_ms);
        is_younger && self.is_sole_founder_and_voter(cx)
    }

    /// Returns `true` if this member has bootstrapped its cluster alone, and is its only voter.
    fn is_sole_founder_and_voter(&self, cx: &Context<'_>) -> bool {
        self.identity.founded_alone() && cx.voters().all(|voter| voter == cx.config.id)
    }
}
