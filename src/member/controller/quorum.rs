//! The decision whether the cluster keeps its quorum without this instance.

use std::{collections::BTreeSet, time::Duration};

use super::Controller;
use crate::{
    id::NodeId,
    member::peers::Responder,
    node::{Role, Status},
};

/// The state of the voters that remain if this instance stops.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::member) enum Remainder {
    /// Those that are up and have caught up are a quorum.
    Quorum,
    /// They may be a quorum in a moment. The text gives the reason why they do not count yet.
    Undecided(String),
    /// Too many are down. The text names them.
    NoQuorum(String),
}

impl Controller {
    /// Judges the other voters.
    ///
    /// A voter is up if the leader has reported it as synced since `reported_since`, and it is
    /// connected: a closed connection shows a crash an election timeout before the leader does. It
    /// is down if a probe has missed it since `probed_since`. Any other may just have started.
    pub(in crate::member) fn remainder(
        &self,
        reported_since: Duration,
        probed_since: Duration,
    ) -> Remainder {
        let latest = self.node.as_ref().and_then(|node| node.status.as_ref());
        let Some((status, _)) = latest.filter(|(_, at)| *at >= reported_since) else {
            return Remainder::Undecided("the node has not reported its status: retry".to_owned());
        };
        let synced = self.synced(status, reported_since);
        let is_up = |id: &NodeId| {
            self.links.connected.contains(id) && synced.as_ref().is_some_and(|ids| ids.contains(id))
        };
        let others: Vec<NodeId> = voters(status).filter(|id| *id != status.id).collect();
        let voters = voters(status).count();
        let missing: Vec<NodeId> = others.iter().copied().filter(|id| !is_up(id)).collect();
        let down: Vec<NodeId> =
            missing.iter().copied().filter(|id| self.is_down(*id, probed_since)).collect();
        let is_quorum_without = |absent: &[NodeId]| (others.len() - absent.len()) * 2 > voters;
        let shortage = |absent: &[NodeId]| {
            let remaining = others.len() - absent.len();
            format!("only {remaining} of {voters} voters would remain, which is not a majority")
        };

        if is_quorum_without(&missing) {
            Remainder::Quorum
        } else if !is_quorum_without(&[]) {
            Remainder::NoQuorum(format!("{}: run at least three founders", shortage(&[])))
        } else if !is_quorum_without(&down) {
            let names = self.directory.name(&down);
            Remainder::NoQuorum(format!("{}: start {names} first", shortage(&down)))
        } else if synced.is_none() {
            Remainder::Undecided(
                "the leader has not reported which voters are up: retry".to_owned(),
            )
        } else {
            let names = self.directory.name(&missing);
            Remainder::Undecided(format!("{}: wait for {names} to catch up", shortage(&missing)))
        }
    }

    /// Makes the probes of the voters due.
    pub(in crate::member) fn probe_voters(&mut self) {
        let voters: Vec<NodeId> = self.status().into_iter().flat_map(voters).collect();
        for location in voters.into_iter().filter_map(|id| self.directory.get(id)) {
            location.addresses().for_each(|address| self.peers.refresh_address(address));
        }
        self.report.is_idle = false;
    }

    /// Returns the members that have caught up, if the leader has reported them since `since`.
    fn synced(&self, status: &Status, since: Duration) -> Option<BTreeSet<NodeId>> {
        if status.role == Role::Leader {
            return Some(status.synced.clone());
        }
        let leader = status.leader?;
        let mut heard = self.peers.heard_since(since).filter(|peer| peer.may_share(self.lineage()));
        let report = heard.find(|peer| peer.id == Some(leader))?;
        let synced = report.peers.iter().filter(|entry| entry.is_synced).map(|entry| entry.id);
        Some(synced.chain([leader]).collect())
    }

    /// Returns whether a probe since `since` has missed the member, and no address leads to it.
    fn is_down(&self, id: NodeId, since: Duration) -> bool {
        let Some(location) = self.directory.get(id) else { return true };
        let is_missed = self.peers.result(&location.address).is_some_and(|result| {
            // A 0.1 member refuses probes, but names its id.
            let is_refused =
                matches!(&result.responder, Responder::None(error) if error.member == Some(id));
            result.at >= since && !is_refused
        });
        is_missed && !location.addresses().any(|address| self.peers.leads_to(address, id))
    }
}

fn voters(status: &Status) -> impl Iterator<Item = NodeId> {
    status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id)
}
