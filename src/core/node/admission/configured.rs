//! Comparison of the cluster with the members in the configuration (docs/design/identity.md,
//! "Configured peers").
//!
//! During a conflict, writes, reads, new sessions and keep-alives are refused. Probes, membership
//! changes, the status, and the member's local views, watches and images still work. A conflict
//! lasts until the node restarts, or until the peer no longer reports such a lineage, for example
//! because its directory was emptied.
//!
//! A `Member` lists its peers by address and not by member id, so its node sends none of these
//! probes. The `Member` finds conflicts with its own probes, and reports them to the node.
//!
//! If a backup is restored on one server while the others start as empty founders, those can never
//! bootstrap. A self-healing server that sees `Waiting::RestoredPeer` therefore reopens its store
//! as that of a joining member, which the restored cluster adds and promotes.

use std::{collections::BTreeSet, fmt};

use super::{Action, Admission, Context};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        id::{Lineage, NodeId},
    },
    core::{
        node::Waiting,
        request::listed,
        wire::{Body, PeerProbe},
    },
};

/// A configured peer that has the same cluster name as this member, but an unrelated history.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Conflict {
    /// The address of the peer, or its member id if the transport reports no addresses.
    pub address: String,
    /// The lineage of the peer, if it is known.
    pub lineage: Option<Lineage>,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has the same cluster name as this member but another history", self.address)?;
        match self.lineage {
            Some(lineage) => write!(f, " (lineage {lineage})"),
            None => Ok(()),
        }
    }
}

/// The results of probing the configured members.
#[derive(Debug, Default)]
pub(super) struct ConfiguredPeers {
    /// The last probe from each of them. It does not expire: a peer that is down keeps its data.
    probes: SmallMap<NodeId, PeerProbe>,
    /// A conflict that the owner of the node has detected.
    reported_conflict: Option<Conflict>,
    /// The voters that were last compared with the configuration, so that a difference is logged
    /// once.
    compared_voters: BTreeSet<NodeId>,
}

impl ConfiguredPeers {
    /// Discards the probe of a peer that has since proved to be a member of this cluster.
    pub(super) fn forget(&mut self, member: NodeId) {
        self.probes.remove(&member);
    }
}

impl Admission {
    /// Sets or clears a conflict that was detected outside the node.
    #[cfg(any(test, feature = "tcp"))]
    pub(in crate::core::node) fn set_conflict(&mut self, conflict: Option<Conflict>) {
        self.configured.reported_conflict = conflict;
    }

    /// Once per election timeout, compares the cluster with the configuration.
    ///
    /// `awaits_voters` is `true` in a restored cluster that has too few voters to serve clients.
    pub(super) fn tick_configured(
        &mut self,
        cx: &Context<'_>,
        awaits_voters: bool,
        out: &mut Vec<Action>,
    ) {
        // The remainder 1 makes the first tick due, so that the responses can arrive before a sole
        // voter elects itself. A founder that awaits its bootstrap has no cluster to compare.
        let is_due = cx.tick % cx.election_timeouts(1) == 1;
        if !is_due || self.identity.awaits_bootstrap() {
            return;
        }
        self.log_different_voters(cx);
        // A learner that expects a promotion asks the leader whether it will get one.
        self.ask_for_promotion_plan(cx, out);
        if cx.is_leader || cx.is_sole_voter() {
            self.probe_absent_peers(cx, awaits_voters, out);
        }
    }

    /// Probes the configured peers that are not in the cluster.
    fn probe_absent_peers(&self, cx: &Context<'_>, awaits_voters: bool, out: &mut Vec<Action>) {
        let replaces_ids = cx.config.id_modulus.is_some();
        let mut peers = cx.configured_members();
        if replaces_ids {
            // A server may have an id by now that only the transport knows.
            peers.extend(cx.peers.keys());
        }

        for peer in peers {
            // An outsider is an id that has never been a member. While a restored cluster awaits
            // its voters, its learners are probed too: one that has lost its disk again would wait
            // to bootstrap, and learns from the probe that it must join.
            if cx.is_outsider(peer) || (awaits_voters && cx.is_learner(peer)) {
                self.send_probe(cx, peer, out);
            } else if replaces_ids && cx.membership.removed.contains(&peer) {
                // A server that waits to join under a removed id sends nothing by itself, so it is
                // probed. `reject_if_removed` answers its response with a removal notice, unless
                // the response shows that the address now belongs to another cluster.
                self.send_probe(cx, peer, out);
            }
        }
    }

    /// Records the history of the sender of a probe, if it is a configured peer or a server that
    /// waits to be added under a new id.
    pub(super) fn note_configured_peer(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        probe: PeerProbe,
        out: &mut Vec<Action>,
    ) {
        // An applicant under a new id is not in the configuration. It counts if the transport names
        // servers by number and that number belongs to a member or a configured server
        // (`is_expected_server`), or if the transport has an address for the new id.
        let is_expected_server = self.note_answer_at_address(cx, from, out);
        let is_dialed_server = cx.config.id_modulus.is_some() && cx.peers.contains_key(&from);
        let is_applicant = probe.is_joining && (is_expected_server || is_dialed_server);
        if !cx.is_configured(from) && !is_applicant {
            self.configured.forget(from);
            return;
        }

        let previous = self.configured.probes.insert(from, probe);
        let is_new = previous.is_none_or(|previous| previous.lineage != probe.lineage);
        if is_new && cx.is_unrelated(probe.lineage) {
            slog::warn!(
                cx.config.logger,
                "a configured peer has the same cluster name but another history: keep one of \
                 the two, and replace the members of the other one";
                "peer" => from.as_u64(), "lineage" => %probe.lineage
            );
        }
    }

    /// Asks `to` for its history.
    pub(super) fn send_probe(&self, cx: &Context<'_>, to: NodeId, out: &mut Vec<Action>) {
        out.push(Action::Send(to, Body::PeerProbe(self.probe_for(cx, to))));
    }

    /// Asks `to` for its history, unless it has been sent a request in this tick.
    pub(super) fn probe_once_per_tick(
        &mut self,
        cx: &Context<'_>,
        to: NodeId,
        out: &mut Vec<Action>,
    ) {
        if self.refusals.allow_request_once_per_tick(to) {
            self.send_probe(cx, to, out);
        }
    }

    /// Tells `to` this member's history, without asking for a response.
    pub(super) fn send_probe_response(&self, cx: &Context<'_>, to: NodeId, out: &mut Vec<Action>) {
        let response = PeerProbe { is_response: true, ..self.probe_for(cx, to) };
        out.push(Action::Send(to, Body::PeerProbe(response)));
    }

    /// Returns this member's description of itself, as a response to an unknown process.
    pub(in crate::core::node) fn presence(&self, cx: &Context<'_>) -> PeerProbe {
        PeerProbe {
            lineage: cx.lineage,
            is_response: true,
            is_restored: cx.ancestry.is_restored(),
            is_joining: cx.is_joining(),
            // Whether this member is empty and will not bootstrap, because it has met a cluster.
            // Empty founders that learn this do not bootstrap either.
            only_joins: self.only_joins(cx),
            asks_to_found: self.asks_to_found(cx),
            lacks_leader: cx.leader.is_none(),
            keeps_learner: false,
        }
    }

    /// Returns this member's description of itself, as a request to `to`.
    fn probe_for(&self, cx: &Context<'_>, to: NodeId) -> PeerProbe {
        PeerProbe {
            is_response: false,
            // An empty member asks to be added, unless `to` is of a cluster that it may not join.
            is_joining: self.applies_to(cx, to),
            // This member leads, and will not promote the learner `to` by itself.
            keeps_learner: self.will_not_promote(cx, to),
            ..self.presence(cx)
        }
    }

    /// Returns the conflict because of which this member refuses clients.
    ///
    /// Only a sole voter refuses them. If larger clusters did too, one stray process could stop a
    /// whole cluster.
    pub(in crate::core::node) fn conflict(&self, cx: &Context<'_>) -> Option<Conflict> {
        let conflict = match &self.configured.reported_conflict {
            Some(reported) => reported.clone(),
            None => {
                let (id, lineage) = self.unrelated_peers(cx).next()?;
                let address = match cx.peers.get(&id) {
                    Some(peer) => peer.address.clone(),
                    None => listed([&id]),
                };
                Conflict { address, lineage: Some(lineage) }
            }
        };
        if cx.is_sole_voter() { Some(conflict) } else { None }
    }

    /// Returns the configured peers whose history is neither this one nor a predecessor.
    pub(super) fn unrelated_peers(
        &self,
        cx: &Context<'_>,
    ) -> impl Iterator<Item = (NodeId, Lineage)> {
        let lineages = self.configured.probes.iter().map(|(&id, probe)| (id, probe.lineage));
        lineages.filter(move |(id, lineage)| {
            cx.is_unrelated(*lineage) && !cx.membership.removed.contains(id)
        })
    }

    /// Returns the configured peers that are empty and wait to be added.
    pub(in crate::core::node) fn applicants(&self, cx: &Context<'_>) -> BTreeSet<NodeId> {
        let joining = self.configured.probes.iter().filter(|(_, probe)| probe.is_joining);
        joining.map(|(&id, _)| id).filter(|&id| cx.is_outsider(id)).collect_set()
    }

    /// Returns the wait of a founder that cannot bootstrap because a peer has a restored cluster.
    pub(in crate::core::node) fn waits_to_join_restored(
        &self,
        cx: &Context<'_>,
    ) -> Option<Waiting> {
        if !self.identity.awaits_bootstrap() {
            return None;
        }
        // A backup can also be restored on a permanent learner, which is not among the configured
        // members. `reached_members` adds the probes of such servers.
        let configured = self.configured.probes.iter().map(|(id, probe)| (*id, *probe));
        for (id, probe) in configured.chain(self.reached_members(cx)) {
            // `is_joinable`: the peer's cluster has answered at a configured address, or this
            // member does not heal, and so joins only where an operator adds it.
            // `is_superseded_by_restore`: this founder restores a backup too, and the peer's
            // cluster has no leader, so it may be the one that this restore replaces.
            if probe.is_restored
                && self.is_joinable(cx, probe.lineage)
                && !cx.is_superseded_by_restore(probe)
            {
                return Some(Waiting::RestoredPeer(id));
            }
        }
        None
    }

    /// Logs a warning if the voters have changed, and differ from the configured ones.
    fn log_different_voters(&mut self, cx: &Context<'_>) {
        let configured = cx.configured_members();
        // A member without a lineage has no cluster yet, and so no voters to compare.
        if configured.is_empty() || cx.lineage == Lineage::NONE {
            return;
        }
        let voters = cx.membership.voters();
        if voters != self.configured.compared_voters && voters != configured {
            slog::warn!(
                cx.config.logger,
                "the voters of the cluster differ from the configured ones: correct the \
                 configuration, or change the membership (with `reconfig` on a ZooKeeper server)";
                "voters" => listed(&voters), "configured" => listed(&configured)
            );
        }
        self.configured.compared_voters = voters;
    }
}
