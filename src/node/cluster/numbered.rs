//! Addressing by server number, for a transport that does not follow changes of member ids
//! (docs/design/identity.md, "Servers that lose their store").
//!
//! A frame names member ids, and travels between server numbers. A server that receives a frame for
//! another of its ids answers with a probe, from which the leader learns the current one.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU64,
};

use crate::{
    config::Config,
    id::{Incarnation, Lineage, NodeId},
    mutant::Mutant,
    node::{Ended, Node},
};
#[cfg(feature = "driver")]
use crate::{node::Restored, wire::Pin};

/// The rule by which the transport names members. By default, it uses their ids.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::node) struct Addressing {
    modulus: Option<NonZeroU64>,
    /// The number of this server.
    own: Option<NodeId>,
}

/// For the address of each configured or actual member, the id that has last answered there and
/// the tick of that answer.
pub(super) type Answers = BTreeMap<NodeId, (NodeId, u64)>;

impl Addressing {
    pub(in crate::node) fn new(config: &Config) -> Self {
        if !config.addresses_by_number {
            return Self::default();
        }
        let by_number = Self { modulus: config.id_modulus, own: None };
        Self { own: Some(by_number.address_of(config.id)), ..by_number }
    }

    /// Returns the address for a frame to `id`, or `None` if that is an earlier id of this server.
    pub(super) fn route(self, id: NodeId) -> Option<NodeId> {
        Some(self.address_of(id)).filter(|address| self.own != Some(*address))
    }

    fn address_of(self, id: NodeId) -> NodeId {
        self.modulus.and_then(|modulus| NodeId::new(id.as_u64() % modulus)).unwrap_or(id)
    }
}

impl Ended {
    /// Returns whether the cluster may accept the server of an empty member under another id.
    pub(crate) fn rejects_id(&self) -> bool {
        // A wiped member that joins may notice it first from the leader's commit index.
        matches!(self, Self::Wiped { .. } | Self::Removed { .. } | Self::Consensus { .. })
    }
}

impl Node {
    /// Returns the name that the transport has for a member.
    pub(crate) fn address_of(&self, id: NodeId) -> NodeId {
        self.fragments.addressing.address_of(id)
    }

    /// Returns the members that the transport knows as `address`, or else `address` itself.
    pub(crate) fn ids_at(&self, address: NodeId) -> Vec<NodeId> {
        let members = self.membership.members.keys().copied();
        let ids: Vec<NodeId> = members.filter(|id| self.address_of(*id) == address).collect();
        if ids.is_empty() { vec![address] } else { ids }
    }

    /// Returns whether the host replaces this node with one that has a new id, if it ends so.
    pub(crate) fn rejoins_after(&self, ended: &Ended) -> bool {
        self.is_numbered() && !self.has_state() && ended.rejects_id()
    }

    /// Returns the learners that the policy for servers promotes once they have caught up.
    pub(in crate::node) fn promotable(&self) -> BTreeSet<NodeId> {
        let Some(modulus) = self.config.id_modulus.filter(|_| self.config.heals) else {
            return BTreeSet::new();
        };
        let is_restored = !self.namespace.ancestry().predecessors.is_empty();
        let should_vote = |id: NodeId| {
            let mut configured = self.config.configured_members.iter();
            (is_restored || is_replacement(id, modulus))
                && configured.any(|other| self.is_same_server(*other, id))
                && !self.was_added_as_observer(id)
        };
        let learners = self.membership.members.iter().filter(|(_, member)| !member.voter);
        learners
            .map(|(id, _)| *id)
            .filter(|id| self.replaces_voter(*id) || should_vote(*id))
            .collect()
    }

    /// Returns whether an operator has added the server of `id` as an observer, although a
    /// configuration may list it as a voter.
    pub(in crate::node) fn was_added_as_observer(&self, id: NodeId) -> bool {
        let marker = self.config.id_modulus.and_then(|modulus| observer_marker(id, modulus));
        marker.is_some_and(|marker| {
            self.membership.members.contains_key(&marker)
                || self.membership.removed.contains(&marker)
        })
    }

    /// Returns whether this member replaces a voter, and the quorum does not reflect that yet.
    pub(in crate::node) fn awaits_promotion(&self) -> bool {
        let own = self.config.id;
        let mut voters = self.membership.members.iter().filter(|(_, member)| member.voter);
        let has_predecessor = voters.any(|(id, _)| *id != own && self.is_same_server(*id, own));
        self.config.heals && has_predecessor
            || !self.configured.stays_learner && self.promotable().contains(&own)
    }

    /// Returns whether this member leads, and will not promote the learner `id` by itself.
    pub(super) fn keeps_learner(&self, id: NodeId) -> bool {
        let is_learner = self.membership.members.get(&id).is_some_and(|member| !member.voter);
        is_learner && self.is_leader() && !self.promotable().contains(&id)
    }

    /// Returns whether `id` is a learner in place of a voter of its server. This member remembers
    /// that of itself, because the voter is removed before the learner is promoted.
    pub(super) fn replaces_voter(&self, id: NodeId) -> bool {
        let members = &self.membership.members;
        if !self.config.heals || members.get(&id).is_none_or(|member| member.voter) {
            return false;
        }
        let mut voters = members.iter().filter(|(_, member)| member.voter);
        voters.any(|(voter, _)| self.is_same_server(*voter, id))
            || id == self.config.id && self.configured.replaces_voter
    }

    /// Returns the applicants whose servers have been removed from this cluster.
    pub(in crate::node) fn removed_applicants(&self) -> BTreeSet<NodeId> {
        let mut applicants = self.applicants();
        let removed = &self.membership.removed;
        applicants.retain(|id| removed.iter().any(|old| self.is_same_server(*old, *id)));
        applicants
    }

    /// Answers a frame that was meant for another id of this server.
    pub(super) fn answer_for_other_id(&mut self, from: NodeId, sender: Incarnation) {
        self.send_probe(from, !self.needs_history_of(from));
        self.reject_if_removed(from, sender, Lineage::NONE);
    }

    /// Records the id that a probe came from. Returns whether this member expects its server.
    pub(super) fn note_answer(&mut self, from: NodeId) -> bool {
        if !self.is_numbered() {
            return false;
        }
        let address = self.address_of(from);
        let mut expected = self.membership.members.keys().chain(&self.config.configured_members);
        let is_expected = expected.any(|id| self.address_of(*id) == address);
        if is_expected {
            self.configured.answers.insert(address, (from, self.clock.tick));
        }
        // Entries for the previous id would compete with the snapshot for the new one.
        for old in self.ids_at(address) {
            if old != from && !self.hears(old) {
                self.unreachable(old);
            }
        }
        is_expected
    }

    /// Tells a server of `lineage` that its id has been removed, if that concerns it.
    pub(super) fn reject_if_removed(&mut self, id: NodeId, sender: Incarnation, lineage: Lineage) {
        if self.config.id_modulus.is_none() || !self.membership.removed.contains(&id) {
            return;
        }
        // The address of a server that has left may belong to another cluster by now. At that of a
        // server that is still a member, another history is a second cluster.
        let is_member = self.membership.members.keys().any(|other| self.is_same_server(*other, id));
        if is_member || !self.is_unrelated(lineage) || Mutant::RemovesNeighbor.active() {
            self.send_removal(id, Some(sender.boot.nonce));
        }
    }

    pub(super) fn is_numbered(&self) -> bool {
        self.fragments.addressing.modulus.is_some()
    }
}

#[cfg(feature = "driver")]
impl Node {
    /// Returns the ids that have recently answered at their addresses.
    ///
    /// A probe does not show that its sender has the store of a member, and any frame may be a late
    /// copy. A member must therefore also have acknowledged the latest change of the membership,
    /// which it cannot have done if that has added its successor.
    pub(crate) fn answering(&self) -> BTreeSet<NodeId> {
        let ticks = u64::from(self.config.election_ticks) * ANSWER_ELECTIONS;
        let answers = self.configured.answers.values();
        let recent = answers.filter(|(_, tick)| self.clock.tick - tick <= ticks).map(|(id, _)| *id);
        let is_current =
            |id: NodeId| self.consensus.has_latest_change(id) || Mutant::LateCopyBelieved.active();
        recent.filter(|id| self.is_outsider(*id) || self.hears(*id) && is_current(*id)).collect()
    }

    /// Returns each unresponsive member whose server answers with another id, with that id.
    pub(crate) fn successors(&self) -> BTreeMap<NodeId, NodeId> {
        let with_predecessors = |new: NodeId| {
            let ids = self.ids_at(self.address_of(new)).into_iter();
            ids.filter(move |old| *old != new && !self.hears(*old)).map(move |old| (old, new))
        };
        self.answering().into_iter().chain([self.config.id]).flat_map(with_predecessors).collect()
    }

    /// Returns the state for an empty joining node that replaces this one on the same open store.
    ///
    /// The boot stays the same, because no request of a node without state can have reached a log.
    pub(crate) fn restored_as_joiner(&self) -> Restored {
        let mut restored = Restored::new(self.identity.own.store, self.identity.own.boot);
        restored.local = Some(self.identity.record_of_joiner());
        restored
    }

    /// Returns whether a write has been issued and is not durable yet.
    pub(crate) fn is_writing(&self) -> bool {
        self.disk.writes_out() > 0
    }
}

#[cfg(feature = "driver")]
impl Restored {
    /// Returns whether the store has met a cluster while it had no data.
    pub(crate) fn has_met_cluster(&self) -> bool {
        self.record().is_some_and(|record| record.has_met_cluster)
    }

    /// Returns the id under which the store has last been that of a joining member.
    pub(crate) fn joined_as(&self) -> Option<NodeId> {
        let record = self.record()?;
        let pins = Pin::decode_all(record.pins).ok().filter(|_| !record.founder)?;
        pins.into_iter().find(|pin| pin.incarnation.store == self.store).map(|pin| pin.node)
    }
}

/// Returns whether `id` is not the first member id of its server. That of server 0 is `modulus`.
pub(crate) fn is_replacement(id: NodeId, modulus: NonZeroU64) -> bool {
    id.as_u64() / modulus >= 2
}

/// Returns the id that holds the place of the server of `id` when it is added as an observer.
///
/// The server's real id replaces it. Removed ids are replicated for good, so the marker outlasts
/// restarts and changes of the leader, and earlier releases need not understand it.
pub(crate) fn observer_marker(id: NodeId, modulus: NonZeroU64) -> Option<NodeId> {
    NodeId::new(modulus.get().checked_mul(MARKER_FACTOR)?.checked_add(id.as_u64() % modulus)?)
}

/// Above the factors of the ids that servers take, and low enough for ids below 2^53.
const MARKER_FACTOR: u64 = 9_005;
/// The number of election timeouts for which an answer counts. The leader greets an unresponsive
/// member once in each.
#[cfg(feature = "driver")]
const ANSWER_ELECTIONS: u64 = 4;
