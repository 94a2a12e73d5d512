//! The explanations of a node's waits for the user of a `Member`, who knows addresses but no ids.

use std::time::Duration;

use super::Controller;
use crate::{
    base::id::NodeId,
    core::node::Waiting,
    driver::probes::stopping::voters,
    member::{
        anchor::Protocol,
        announcement,
        introduction::{InstanceStage, Introduction},
    },
};

impl Controller {
    /// Returns the cause of a wait of the node, and its remedy.
    pub(in crate::member) fn describe(&self, waiting: &Waiting) -> String {
        match waiting {
            Waiting::Admission if self.anchor.is_some() || self.is_unreachable_for_leader() => {
                self.describe_unreachable()
            }
            Waiting::Admission => {
                "waiting for the leader to add this instance: if this persists, check that a \
                 majority of the voters is running with its data"
                    .to_owned()
            }
            // Automatic recovery makes any action of an operator unnecessary.
            Waiting::Voters(ids)
                if self.status().is_some_and(|own| own.recover_after.is_some()) =>
            {
                let mut text = format!(
                    "no leader can be elected without {}: unless they return, the cluster \
                     recovers by itself",
                    self.directory.name(ids)
                );
                if let Some(prospect) = self.anchor.as_ref().and_then(Protocol::describe_recovery) {
                    text.push_str(&format!("; {prospect}"));
                }
                text
            }
            _ => waiting.describe(|ids| self.directory.name(ids)),
        }
    }

    /// Adds a hint to the `reason` of a wait for the bootstrap, if a silent founder may be this
    /// instance, which does not listen at its address.
    pub(super) fn with_listener_hint(&self, reason: String) -> String {
        let listen = self.settings.listen;
        let port = format!(":{}", listen.port());
        let founders = self.settings.founders.iter();
        let mut silent = founders.filter(|address| self.peers.responder(address).is_none());
        let hint = silent.find_map(|address| {
            let remedy =
                announcement::remedy(address, listen).filter(|_remedy| address.ends_with(&port))?;
            Some(format!(". If {address} is this instance, {remedy}"))
        });
        reason + hint.as_deref().unwrap_or_default()
    }

    /// Returns whether the leader has added this instance, and has no connection to it.
    fn is_unreachable_for_leader(&self) -> bool {
        let members = self.peers.introductions().filter(|peer| self.is_of_own_cluster(peer));
        let mut entries = members.flat_map(|member| &member.peers);
        entries.any(|entry| Some(entry.id) == self.id() && entry.is_member && entry.is_unreachable)
    }

    fn describe_unreachable(&self) -> String {
        let address = self.location().address;
        let remedy = announcement::remedy(&address, self.settings.listen)
            .unwrap_or_else(|| "open that port in any firewall, or set `advertise`".to_owned());
        format!(
            "waiting for the leader to reach this instance: if this persists, the other instances \
             cannot connect to {address}; {remedy}"
        )
    }

    /// Returns the cause and the remedy if the node is `waiting` because so many voters have
    /// restarted empty that only an operator can restore a quorum.
    pub(super) fn describe_lost_majority(
        &self,
        waiting: &Waiting,
        now: Duration,
    ) -> Option<String> {
        let status = self.status().filter(|status| status.recover_after.is_none())?;
        let (voters, rescuer): (Vec<NodeId>, _) = match waiting {
            Waiting::Voters(_) => (voters(status).collect(), "this instance"),
            Waiting::Admission if self.anchor.is_none() => {
                let survivor = self.leaderless_member(now)?;
                let entries = survivor.peers.iter();
                let voters = entries.filter(|entry| entry.is_member && !entry.is_learner);
                (voters.map(|entry| entry.id).collect(), survivor.location.name().as_str())
            }
            _ => return None,
        };

        let own = self.location();
        let has_restarted_empty = |voter: &NodeId| {
            let name = self.directory.get(*voter).map(|location| location.name());
            let mut empty = self.peers.recent(InstanceStage::Joining, now);
            (status.id != *voter && !status.belongs && Some(own.name()) == name)
                || empty.any(|peer| peer.id != Some(*voter) && Some(peer.location.name()) == name)
        };
        let lost: Vec<NodeId> = voters.iter().copied().filter(has_restarted_empty).collect();
        if lost.is_empty() || lost.len() * 2 < voters.len() {
            return None;
        }
        Some(format!(
            "no leader can be elected without {}: too many voters have lost their data and \
             restarted empty. Give them their data directories back. If those are gone, rescue \
             the cluster on {rescuer} with `quorate rescue`",
            self.directory.name(&lost)
        ))
    }

    /// Returns a member of this instance's cluster, unless one of them serves.
    fn leaderless_member(&self, now: Duration) -> Option<&Introduction> {
        let members = || {
            self.peers
                .recent(InstanceStage::Member, now)
                .filter(|peer| self.is_of_own_cluster(peer))
        };
        if members().any(|member| member.is_serving) { None } else { members().next() }
    }
}
