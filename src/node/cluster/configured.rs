//! Comparison of the cluster with the members in the configuration (docs/design/identity.md,
//! "Configured peers").

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::{
    id::{Lineage, NodeId},
    node::{Node, SubmitError, cluster::numbered::Answers, reporting::waiting::Waiting},
    request::listed,
    wire::{Body, PeerProbe},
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
pub(in crate::node) struct ConfiguredPeers {
    /// The last probe from each of them. It does not expire: a peer that is down keeps its data.
    probes: BTreeMap<NodeId, PeerProbe>,
    pub(super) answers: Answers,
    /// Whether this learner has seen a voter with another id of its own server.
    pub(super) replaces_voter: bool,
    /// Whether the leader has said that it will not promote this learner by itself.
    pub(super) stays_learner: bool,
    /// A conflict that the owner of the node has detected.
    reported: Option<Conflict>,
    /// Warnings of the owner of the node, which the status passes on.
    pub(in crate::node) warnings: Vec<String>,
    /// The member whose promotion or demotion the owner of the node is about to request.
    announced_role_change: Option<NodeId>,
    /// The voters that were last compared with the configuration.
    compared: BTreeSet<NodeId>,
}

impl ConfiguredPeers {
    /// Discards the probe of a peer that has since proved to be a member of this cluster.
    pub(in crate::node) fn forget(&mut self, member: NodeId) {
        self.probes.remove(&member);
    }
}

impl Node {
    /// Sets or clears a conflict that was detected outside the node.
    #[cfg(any(test, feature = "tcp"))]
    pub(crate) fn set_conflict(&mut self, conflict: Option<Conflict>) {
        self.configured.reported = conflict;
    }

    #[cfg(feature = "tcp")]
    pub(crate) fn set_warnings(&mut self, warnings: Vec<String>) {
        self.configured.warnings = warnings;
    }

    /// Permits the next request to promote or demote `member`.
    #[cfg(feature = "tcp")]
    pub(crate) fn announce_role_change(&mut self, member: NodeId) {
        self.configured.announced_role_change = Some(member);
    }

    /// Fails if the owner of the node chooses the voters, and has not asked for this change.
    pub(in crate::node) fn check_role_change(&mut self, member: NodeId) -> Result<(), SubmitError> {
        let announced = self.configured.announced_role_change.take_if(|id| *id == member);
        if self.config.owner_chooses_voters && announced.is_none() {
            return Err(SubmitError::FoundersVote);
        }
        Ok(())
    }

    /// Once per election timeout, probes the configured members that are not in the cluster.
    pub(in crate::node) fn tick_configured(&mut self) {
        self.configured.replaces_voter = self.replaces_voter(self.config.id);
        let is_due = self.clock.tick % u64::from(self.config.election_ticks) == 1;
        if !is_due || !self.identity.takes_part() {
            return;
        }
        self.log_difference();
        if !self.promotable().contains(&self.config.id) {
            self.configured.stays_learner = false;
        } else if let Some(leader) = self.consensus.leader() {
            // The leader's configuration decides, and may differ from this member's.
            self.send_probe(leader, false);
        }
        if self.is_leader() || self.is_sole_voter() {
            let mut peers = self.configured_members();
            peers.extend(self.peers.keys().filter(|_| self.config.id_modulus.is_some()));
            let is_restoring = self.waits_after_restore().is_some();
            for peer in peers {
                // A learner that has lost its disk again must learn that it has to join.
                let is_learner = self.membership.members.get(&peer).is_some_and(|peer| !peer.voter);
                if self.is_outsider(peer) || is_restoring && is_learner {
                    self.send_probe(peer, false);
                } else if self.config.id_modulus.is_some()
                    && self.membership.removed.contains(&peer)
                {
                    // An empty joiner sends nothing, and must learn that it needs a new id. Its
                    // response shows that no other cluster has the address, and is rejected.
                    self.send_probe(peer, false);
                    if self.namespace.release() < super::callers::ANSWERS_PROBES {
                        self.send_removal(peer, None);
                    }
                }
            }
        }
    }

    /// Answers a probe, and records the sender's history if it is a configured member.
    pub(in crate::node) fn handle_probe(&mut self, from: NodeId, probe: PeerProbe) {
        if !probe.is_response {
            self.send_probe(from, true);
        }
        if self.consensus.leader() == Some(from) {
            self.configured.stays_learner = probe.keeps_learner;
        }
        let is_configured =
            self.config.configured_members.iter().any(|&id| self.is_same_server(id, from));
        let is_probed = self.note_answer(from)
            || self.config.id_modulus.is_some() && self.peers.contains_key(&from);
        if !(is_configured || is_probed && probe.is_joining) {
            self.configured.forget(from);
            return;
        }
        let previous = self.configured.probes.insert(from, probe);
        let is_new = previous.is_none_or(|previous| previous.lineage != probe.lineage);
        if is_new && self.is_unrelated(probe.lineage) {
            slog::warn!(
                self.config.logger,
                "a configured peer has the same cluster name but another history: keep one of \
                 the two, and replace the members of the other one";
                "peer" => from.as_u64(), "lineage" => %probe.lineage
            );
        }
    }

    /// Fails if this member must not serve clients because of a conflict.
    pub(in crate::node) fn check_no_conflict(&self) -> Result<(), SubmitError> {
        match self.conflict() {
            Some(Conflict { address, .. }) => Err(SubmitError::Conflict { address }),
            None => Ok(()),
        }
    }

    /// Returns the conflict because of which this member refuses clients.
    ///
    /// Only a sole voter does so. If two larger clusters did, one stray process could stop both.
    pub(in crate::node) fn conflict(&self) -> Option<Conflict> {
        let conflict = self.configured.reported.clone().or_else(|| {
            let (id, lineage) = self.unrelated_peers().next()?;
            let address = self.peers.get(&id).map(|peer| peer.address.clone());
            Some(Conflict {
                address: address.unwrap_or_else(|| listed([&id])),
                lineage: Some(lineage),
            })
        });
        conflict.filter(|_| self.is_sole_voter())
    }

    /// Returns the configured peers whose history is neither this one nor a predecessor.
    pub(in crate::node) fn unrelated_peers(&self) -> impl Iterator<Item = (NodeId, Lineage)> {
        let lineages = self.configured.probes.iter().map(|(&id, probe)| (id, probe.lineage));
        let is_removed = |id: &NodeId| self.membership.removed.contains(id);
        lineages.filter(move |(id, lineage)| self.is_unrelated(*lineage) && !is_removed(id))
    }

    /// Returns the configured members, each under the ids that its server has in the cluster.
    pub(in crate::node) fn configured_members(&self) -> BTreeSet<NodeId> {
        let members = &self.membership.members;
        let current = |id: &NodeId| {
            let is_same = |member: &&NodeId| self.is_same_server(**member, *id);
            let same: Vec<NodeId> = members.keys().filter(is_same).copied().collect();
            // A learner that is about to replace a voter is not expected to vote yet.
            let voters: Vec<NodeId> =
                same.iter().copied().filter(|member| members[member].voter).collect();
            [voters, same].into_iter().find(|ids| !ids.is_empty()).unwrap_or(vec![*id])
        };
        self.config.configured_members.iter().flat_map(current).collect()
    }

    /// Returns the configured peers that are empty and wait to be added.
    pub(in crate::node) fn applicants(&self) -> BTreeSet<NodeId> {
        let joining = self.configured.probes.iter().filter(|(_, probe)| probe.is_joining);
        joining.map(|(&id, _)| id).filter(|&id| self.is_outsider(id)).collect()
    }

    /// Returns the wait of a founder that cannot bootstrap because a peer has a restored cluster.
    pub(in crate::node) fn waits_to_join_restored(&self) -> Option<Waiting> {
        if self.identity.takes_part() {
            return None;
        }
        let is_restored = |probe: &PeerProbe| {
            let is_candidate =
                probe.lineage != Lineage::NONE && self.leads_to_cluster(probe.lineage);
            probe.is_restored && is_candidate && !self.is_obsolete(*probe)
        };
        // An observer is not among the configured members, but a backup can be restored on it.
        let voters = self.configured.probes.iter().map(|(id, probe)| (*id, *probe));
        let (id, _) = voters.chain(self.reached_members()).find(|(_, probe)| is_restored(probe))?;
        Some(Waiting::RestoredPeer(id))
    }

    pub(super) fn send_probe(&mut self, to: NodeId, is_response: bool) {
        let probe = PeerProbe {
            is_joining: self.applies_to(to),
            keeps_learner: self.keeps_learner(to),
            ..self.probe(is_response)
        };
        self.send(to, Body::PeerProbe(probe));
    }

    pub(super) fn probe(&self, is_response: bool) -> PeerProbe {
        PeerProbe {
            lineage: self.namespace.lineage(),
            is_response,
            is_restored: self.namespace.ancestry().is_restored(),
            is_joining: self.is_joining(),
            only_joins: self.only_joins(),
            lacks_leader: self.consensus.leader().is_none(),
            keeps_learner: false,
        }
    }

    fn log_difference(&mut self) {
        let configured = &self.configured_members();
        if configured.is_empty() || self.namespace.lineage() == Lineage::NONE {
            return;
        }
        let voters = self.membership.voters();
        if voters != self.configured.compared && voters != *configured {
            slog::warn!(
                self.config.logger,
                "the voters of the cluster differ from the configured ones: correct the \
                 configuration, or change the membership (with `reconfig` on a ZooKeeper server)";
                "voters" => listed(&voters), "configured" => listed(configured)
            );
        }
        self.configured.compared = voters;
    }

    pub(super) fn is_same_server(&self, one: NodeId, other: NodeId) -> bool {
        self.config
            .id_modulus
            .map_or(one == other, |modulus| one.as_u64() % modulus == other.as_u64() % modulus)
    }

    pub(super) fn is_unrelated(&self, lineage: Lineage) -> bool {
        let own = self.namespace.lineage();
        let is_known = own != Lineage::NONE && lineage != Lineage::NONE;
        is_known && lineage != own && !self.namespace.ancestry().predecessors.contains(&lineage)
    }

    /// Returns `true` if `id` has never been a member of this cluster.
    pub(super) fn is_outsider(&self, id: NodeId) -> bool {
        id != self.config.id
            && !self.membership.members.contains_key(&id)
            && !self.membership.removed.contains(&id)
    }

    /// Returns whether this member campaigns without waiting for its election timeout.
    ///
    /// A sole voter with configured peers outside its cluster waits, so that they can report a
    /// conflict before it accepts a write.
    pub(in crate::node) fn elects_itself(&self) -> bool {
        !self.is_leader()
            && self.is_sole_voter()
            && self.config.configured_voters <= 1
            && !self.configured_members().into_iter().any(|id| self.is_outsider(id))
    }

    fn is_sole_voter(&self) -> bool {
        let voters = self.membership.members.iter().filter(|(_, member)| member.voter);
        voters.map(|(id, _)| id).eq([&self.config.id])
    }
}
