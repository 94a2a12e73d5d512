//! The clusters that an instance without data may join (docs/design/instances.md, "Callers").
//!
//! An instance with an anchor finds its cluster in the record, and needs none of these rules.

use std::{collections::BTreeSet, net::IpAddr};

use super::Controller;
use crate::{
    base::{
        config::MEMBERS_MAX,
        id::{Lineage, NodeId},
        mutant::Mutant,
    },
    member::introduction::{InstanceStage, Introduction},
};

/// The clusters that an instance without data has met.
#[derive(Debug, Default)]
pub(super) struct MetClusters {
    /// The lineages of the clusters to which the configuration has led. `None` stands for the
    /// members that are starting, and name no lineage yet.
    configured: BTreeSet<Option<Lineage>>,
    /// The address of the first member of any other cluster that has called.
    stranger_address: Option<String>,
    /// A configured address at which a member of a cluster with an anchor has responded. An
    /// instance without an anchor cannot join that cluster.
    anchored_address: Option<String>,
    /// The second cluster that this instance has founded, and has given up.
    abandoned: Option<Lineage>,
}

impl Controller {
    /// Handles the response of `peer` to a probe of `address`. If that is a founder address or a
    /// seed, this instance may join the peer's cluster.
    pub(super) fn note_response(&mut self, address: &str, peer: &Introduction) {
        // If this instance has an anchor, the response may prove that the peer's cluster uses it
        // too.
        self.note_proof(peer);
        if self.settings.addresses().any(|configured| configured == address) {
            if peer.anchored.is_some() && peer.stage == InstanceStage::Member {
                self.callers.anchored_address = Some(address.to_owned());
            }
            self.allow_cluster_of(peer);
        }
    }

    /// Handles a probe that `peer` has sent from `source`. The peer's cluster either becomes one
    /// that this instance may join, or is remembered as a stranger for the operator.
    pub(super) fn note_request(&mut self, source: IpAddr, peer: &Introduction) {
        // A caller that has probed this instance's founder address is accepted too. That address
        // may have passed from a lost member to this instance. If no member responds at any other
        // configured address, such a call is the only way to find the cluster.
        if self.is_called_as_founder(peer) {
            self.allow_cluster_of(peer);
        }

        if self.is_stranger(peer) && self.callers.stranger_address.is_none() {
            // The message also has the source address, because in this environment the caller's
            // name may lead to another instance.
            let name = peer.location.name();
            self.callers.stranger_address = Some(if name.is_empty() {
                source.to_string()
            } else {
                format!("{name} (from {source})")
            });
        }
    }

    /// Returns whether `caller` has sent its probe to a founder address of this instance.
    fn is_called_as_founder(&self, caller: &Introduction) -> bool {
        // `vacancy` is the founder address that the caller has probed, unless a running member
        // holds that address.
        let Some(vacancy) = &caller.vacancy else { return false };
        // `includes_itself` holds if this instance's own probe of that address has reached it.
        self.settings.founders.contains(vacancy) && self.peers.includes_itself(vacancy)
    }

    /// Returns whether this instance has no data, and `peer` is of a cluster that it may not join.
    pub(super) fn is_stranger(&self, peer: &Introduction) -> bool {
        if self.anchor.is_some() {
            return false;
        }
        // An instance that is verifying has data too: it checks that its store is no copy.
        if peer.stage != InstanceStage::Member || self.lifecycle.is_member() || self.is_verifying()
        {
            return false;
        }

        if peer.lineage.is_some() && peer.lineage == self.callers.abandoned {
            return true;
        }
        // The directory remembers the instance's last cluster. An instance that has given up its
        // store returns to its cluster, or to the cluster that has replaced that one in a rescue.
        // A member of such a replacement lists the old lineage in `succeeded`.
        let is_former = self
            .directory
            .lineage()
            .is_some_and(|own| peer.lineage == Some(own) || peer.succeeded.contains(&own));
        // The node is already joining that cluster.
        let is_chosen = peer.lineage.is_some() && peer.lineage == self.lineage();
        let is_allowed = is_former || is_chosen || self.callers.configured.contains(&peer.lineage);
        !is_allowed && !Mutant::JoinsAnyCaller.active()
    }

    /// Keeps a sole founder that gives up its second cluster from joining that cluster's learners,
    /// which have no voter left.
    pub(in crate::member) fn abandon_second_cluster(&mut self) {
        let Some(status) = self.status() else { return };
        let is_only_voter =
            status.members.iter().all(|(&id, member)| member.voter == (id == status.id));
        if self.settings.founders.len() == 1 && is_only_voter {
            let lineage = status.lineage;
            self.callers.abandoned = Some(lineage);
            self.peers.forget_cluster(lineage);
        }
    }

    /// Returns the reason to wait, if the only cluster that this instance has met is a stranger.
    pub(super) fn waits_for_stranger(&self) -> Option<String> {
        if let Some(address) = &self.callers.anchored_address {
            return Some(format!(
                "the cluster at {address} has an anchor, and admits only instances with the same \
                 one: set `anchor` in place of `founders`"
            ));
        }

        let caller = self.callers.stranger_address.as_ref()?;
        // The instance knows a cluster of its own, so the stranger is not the reason why it waits.
        if !self.callers.configured.is_empty() || self.directory.lineage().is_some() {
            return None;
        }
        Some(format!(
            "a member of an existing cluster at {caller} has contacted this instance, but no \
             address in `founders` or `seeds` leads to that cluster, so it is not joined, and no \
             new one is bootstrapped: to join it, list that member in `seeds`. If it belongs to \
             another environment, give each environment its own cluster name and secret, and \
             restart this instance with an empty directory"
        ))
    }

    /// Returns the [`vacancy`](Introduction::vacancy) of a request to `address`: that address if it
    /// is a founder address without a running member, which invites its receiver to join, and
    /// otherwise an empty string.
    ///
    /// While the holder of a founder address runs, a probe that reaches another process has
    /// followed a stale DNS answer.
    pub(super) fn vacancy(&self, address: &String) -> String {
        let located = self.directory.iter().filter(|(_, location)| location.name() == address);
        let mut holders = Vec::from_iter(located.map(|(id, _)| id));
        // A founder that has lost its disk runs under its first id again. If a member has replaced
        // that id, a connection to the founder does not show that the member runs.
        let is_member =
            |id: &NodeId| self.status().is_some_and(|status| status.members.contains_key(id));
        if holders.iter().any(is_member) {
            holders.retain(is_member);
        }
        let is_held =
            holders.iter().any(|&id| Some(id) == self.id() || self.links.connected.contains(&id));
        if self.founders().contains(address) && !is_held { address.clone() } else { String::new() }
    }

    /// Permits this instance to join the cluster of `peer`, if that is a member without an anchor.
    /// The number of such clusters is bounded, because peers supply the lineages.
    fn allow_cluster_of(&mut self, peer: &Introduction) {
        if peer.stage == InstanceStage::Member
            && peer.anchored.is_none()
            && self.callers.configured.len() < MEMBERS_MAX
        {
            self.callers.configured.insert(peer.lineage);
        }
    }
}
