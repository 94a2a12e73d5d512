//! The replacement of the member id of a numbered server (docs/design/identity.md, "Servers that
//! lose their store").
//!
//! The policy in `driver::numbered` changes the membership, if `Config::heals` is set. This file
//! supplies its facts: the id under which each server answers now, and the learners to promote.
//!
//! A leader probes a removed server that it still dials, and tells it of its removal only if the
//! server has no other lineage. A sole voter of another cluster may have taken over the address,
//! and does not probe the sender of a rejection.
//!
//! A server answers a frame for another of its ids with a probe. The leader believes that probe
//! only while the old id is silent.

use std::collections::BTreeSet;

use super::{Action, Admission, Context, removal_notice};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        id::{Incarnation, Lineage, NodeId},
        mutant::Mutant,
    },
    core::{
        node::cluster::numbered::{is_replacement, observer_marker},
        wire::PeerProbe,
    },
};

/// The progress of the replacement of member ids, on other servers and on this one.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// For the address of each configured or actual member, the id that has last answered there and
    /// the tick of that answer.
    answers: SmallMap<NodeId, (NodeId, u64)>,
    /// Whether this learner has seen a voter with another id of its own server.
    replaces_voter: bool,
    /// Whether the leader has said that it will not promote this learner without being asked.
    stays_learner: bool,
}

impl Admission {
    /// Remembers whether this learner replaces a voter. That voter is removed before the learner is
    /// promoted, and the membership then no longer shows the replacement.
    pub(super) fn tick_replacement(&mut self, cx: &Context<'_>) {
        self.replacements.replaces_voter = self.replaces_voter(cx, cx.config.id);
    }

    /// On a learner that expects a promotion, asks the leader whether it will come. The leader's
    /// configuration decides, and may differ from this member's.
    pub(super) fn ask_for_promotion_plan(&mut self, cx: &Context<'_>, out: &mut Vec<Action>) {
        if !self.promotable_if_healing(cx).contains(&cx.config.id) {
            self.replacements.stays_learner = false;
        } else if let Some(leader) = cx.leader {
            self.send_probe(cx, leader, out);
        }
    }

    /// Records whether the leader will promote this learner, if the probe is the leader's.
    pub(super) fn note_promotion_plan(&mut self, cx: &Context<'_>, from: NodeId, probe: PeerProbe) {
        if cx.leader == Some(from) {
            self.replacements.stays_learner = probe.keeps_learner;
        }
    }

    /// Answers a frame that was meant for another id of this server.
    pub(super) fn answer_for_other_id(
        &self,
        cx: &Context<'_>,
        from: NodeId,
        sender: Incarnation,
        out: &mut Vec<Action>,
    ) {
        if cx.is_joining() && !self.strangers.has_probe_of(from) {
            // Unlike a response, this probe also asks for the sender's lineage, which an empty
            // member needs in order to choose its cluster.
            self.send_probe(cx, from, out);
        } else {
            self.send_probe_response(cx, from, out);
        }
        // The frame does not name the sender's lineage.
        self.reject_if_removed(cx, from, sender, Lineage::NONE, out);
    }

    /// Records that `from` is the id that answers at its server's address. Returns `true` if the
    /// transport is numbered, and that server is a member or is configured.
    pub(super) fn note_answer_at_address(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        out: &mut Vec<Action>,
    ) -> bool {
        if !cx.addressing.is_numbered() {
            return false;
        }
        let address = cx.addressing.address_of(from);
        let mut expected = cx.membership.members.keys().chain(&cx.config.configured_members);
        let is_expected = expected.any(|id| cx.addressing.address_of(*id) == address);
        if is_expected {
            self.replacements.answers.insert(address, (from, cx.tick));
        }

        // Entries for the previous id would compete with the snapshot for the new one, on the same
        // link. Raft sends little to a member that is reported as unreachable.
        for old in cx.addressing.ids_at(address, cx.membership) {
            if old != from && !cx.is_responsive(old) {
                out.push(Action::ReportUnreachable(old));
            }
        }
        is_expected
    }

    /// Tells a server that its `id` has been removed, if it has been. `lineage` is that of the
    /// server, or `Lineage::NONE` if it is empty or its lineage is unknown.
    pub(super) fn reject_if_removed(
        &self,
        cx: &Context<'_>,
        id: NodeId,
        sender: Incarnation,
        lineage: Lineage,
        out: &mut Vec<Action>,
    ) {
        if cx.config.id_modulus.is_none() || !cx.membership.removed.contains(&id) {
            return;
        }
        // The address of a server that has left may belong to another cluster by now, whose member
        // must not stop for this notice. But if the server is still a member under another id, an
        // unrelated lineage at its address means that it has founded a second cluster, and it must
        // stop.
        let is_server_member =
            cx.membership.members.keys().any(|other| cx.is_same_server(*other, id));
        if is_server_member || !cx.is_unrelated(lineage) || Mutant::RemovesNeighbor.active() {
            out.push(Action::Send(id, removal_notice(Some(sender.boot.nonce))));
        }
    }

    /// Returns the ids whose probes have recently arrived from their addresses.
    pub(in crate::core::node) fn recent_answers(&self, cx: &Context<'_>) -> BTreeSet<NodeId> {
        let age_max = cx.election_timeouts(ANSWER_ELECTIONS);
        let answers = self.replacements.answers.values();
        answers.filter(|(_, tick)| cx.tick - tick <= age_max).map(|(id, _)| *id).collect_set()
    }

    /// Returns the learners that the policy promotes once they have caught up. There are none
    /// unless the configuration says that the policy runs.
    pub(in crate::core::node) fn promotable_if_healing(
        &self,
        cx: &Context<'_>,
    ) -> BTreeSet<NodeId> {
        if cx.config.heals { self.promotable(cx) } else { BTreeSet::new() }
    }

    /// Returns the learners that the policy would promote, whether or not the configuration says
    /// that it runs. The command line of release 0.4 can be built with this library, and runs the
    /// policy without setting `Config::heals`.
    pub(in crate::core::node) fn promotable(&self, cx: &Context<'_>) -> BTreeSet<NodeId> {
        let mut promotable = BTreeSet::new();
        let Some(modulus) = cx.config.id_modulus else { return promotable };

        let is_restored = !cx.ancestry.predecessors.is_empty();
        for (&id, _) in cx.membership.members.iter().filter(|(_, member)| !member.voter) {
            // `is_replacement` holds for any id but a server's first. A learner under its first id
            // was added by an operator, who also promotes it. But in a restored cluster, the other
            // servers join by themselves under their first ids.
            let has_joined_by_itself = is_restored || is_replacement(id, modulus);
            let should_vote =
                has_joined_by_itself && cx.is_configured(id) && !cx.was_added_as_observer(id);
            if should_vote || self.replaces_voter(cx, id) {
                promotable.insert(id);
            }
        }
        promotable
    }

    /// Returns `true` if this member replaces a voter, and does not vote in its place yet.
    pub(in crate::core::node) fn awaits_promotion(&self, cx: &Context<'_>) -> bool {
        let own = cx.config.id;
        let old_id_still_votes = cx.voters().any(|id| id != own && cx.is_same_server(id, own));
        (cx.config.heals && old_id_still_votes)
            || (!self.replacements.stays_learner && self.promotable_if_healing(cx).contains(&own))
    }

    /// Returns the applicants whose servers have been removed from this cluster.
    pub(in crate::core::node) fn removed_applicants(&self, cx: &Context<'_>) -> BTreeSet<NodeId> {
        let mut applicants = self.applicants(cx);
        let removed = &cx.membership.removed;
        applicants.retain(|id| removed.iter().any(|old| cx.is_same_server(*old, *id)));
        applicants
    }

    /// Returns `true` if this member leads, and will not promote the learner `id` unless asked to.
    pub(super) fn will_not_promote(&self, cx: &Context<'_>, id: NodeId) -> bool {
        cx.is_learner(id) && cx.is_leader && !self.promotable_if_healing(cx).contains(&id)
    }

    /// Returns `true` if `id` is a learner that takes the place of a voter of the same server.
    fn replaces_voter(&self, cx: &Context<'_>, id: NodeId) -> bool {
        if !cx.config.heals || !cx.is_learner(id) {
            return false;
        }
        cx.voters().any(|voter| cx.is_same_server(voter, id))
            || (id == cx.config.id && self.replacements.replaces_voter)
    }
}

impl Context<'_> {
    /// Returns `true` if an operator has added the server of `id` as an observer, although a
    /// configuration may list it as a voter.
    pub(in crate::core::node) fn was_added_as_observer(&self, id: NodeId) -> bool {
        // The server's real id later replaces its marker, which stays among the removed ids for
        // good.
        let marker = self.config.id_modulus.and_then(|modulus| observer_marker(id, modulus));
        marker.is_some_and(|marker| {
            self.membership.members.contains_key(&marker)
                || self.membership.removed.contains(&marker)
        })
    }
}

/// The number of election timeouts for which an answer counts. The leader greets an unresponsive
/// member once per election timeout, so an answer outlasts a few lost greetings.
const ANSWER_ELECTIONS: u64 = 4;
