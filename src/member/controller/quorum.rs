//! The decision whether the cluster keeps its quorum without this instance
//! (docs/design/instances.md, "Permission to stop").
//!
//! [`StopRequest`] runs the steps of `Member::may_stop`. This file tells it which of the other
//! voters are up, from the controller's probes and connections.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::Controller;
use crate::{
    base::{collections::CollectOrdered, id::NodeId},
    client::Client,
    core::node::{Role, Status},
    driver::probes::stopping::{Remainder, StopRequest, Voters, voters},
};

/// Creates an instance's request to stop. `wake` makes its controller take a turn.
pub(crate) fn stop_request<W: Fn()>(
    client: &Client,
    controller: Arc<Mutex<Controller>>,
    wake: W,
) -> StopRequest<impl Voters + use<W>> {
    StopRequest::new(client, ProbedVoters { controller, wake })
}

/// The voters as the controller's discovery probes show them.
struct ProbedVoters<W> {
    controller: Arc<Mutex<Controller>>,
    wake: W,
}

impl<W: Fn()> Voters for ProbedVoters<W> {
    fn remainder(&self, reported_since: Duration, probed_since: Duration) -> Remainder {
        self.controller.lock().remainder(reported_since, probed_since)
    }

    fn probe(&self) {
        self.controller.lock().probe_voters();
        (self.wake)();
    }

    fn name(&self, id: NodeId) -> String {
        self.controller.lock().name(id)
    }
}

impl Controller {
    /// Returns whether the other voters are a quorum without this instance.
    ///
    /// A voter is up if the leader has reported it as synced since `reported_since`, and it is
    /// connected: a closed connection reveals a crash one election timeout sooner than the leader's
    /// report. A voter is down if a probe has missed it since `probed_since`. Any other may just
    /// have started.
    pub(in crate::member) fn remainder(
        &self,
        reported_since: Duration,
        probed_since: Duration,
    ) -> Remainder {
        let latest = self.node.as_ref().and_then(|node| node.status.as_ref());
        let Some((status, _)) = latest.filter(|(_, at)| *at >= reported_since) else {
            return Remainder::Undecided("the node has not reported its status: retry".to_owned());
        };
        Remainder::new(
            status,
            self.synced(status, reported_since).as_ref(),
            |id| self.links.connected.contains(&id),
            |id| self.is_down(id, probed_since),
            |ids| self.directory.name(ids),
        )
    }

    /// Makes the probes of the voters due.
    pub(in crate::member) fn probe_voters(&mut self) {
        let voters: Vec<NodeId> = match self.status() {
            Some(status) => voters(status).collect(),
            None => Vec::new(),
        };
        for id in voters {
            let Some(location) = self.directory.get(id) else { continue };
            for address in location.addresses() {
                self.peers.make_due(address);
            }
        }
        // An idle controller would skip the turn that sends these probes.
        self.report.is_idle = false;
    }

    /// Returns the members that have caught up, if the leader has reported them since `since`.
    fn synced(&self, status: &Status, since: Duration) -> Option<BTreeSet<NodeId>> {
        // A member whose disk hangs does not learn of elections, so the leader in its status may be
        // outdated.
        let knows_leader = !status.waits_for_disk();
        if knows_leader && status.role == Role::Leader {
            return Some(status.synced.clone());
        }

        // Only a leader marks entries as synced, so its introduction can be found without its id.
        // `may_share` leaves out the peers that are known to have another lineage.
        let mut heard = self.peers.heard_since(since).filter(|peer| peer.may_share(self.lineage()));
        let report = if knows_leader {
            heard.find(|peer| peer.id == status.leader)?
        } else {
            heard.find(|peer| peer.is_serving && peer.peers.iter().any(|entry| entry.is_synced))?
        };
        let leader = report.id?;
        let mut synced =
            report.peers.iter().filter(|entry| entry.is_synced).map(|entry| entry.id).collect_set();
        // The leader lists only its peers as synced.
        synced.insert(leader);

        // A member whose disk hangs cannot ask for the permission to stop, so it must not count on
        // the voter that holds the permission, which is `stopping` in the leader's introduction.
        if !knows_leader {
            if let Some(holder) = report.stopping {
                synced.remove(&holder);
            }
        }
        Some(synced)
    }

    /// Returns whether a probe since `since` has failed to reach the member, and no address leads
    /// to it. A member without a known address counts as down.
    pub(super) fn is_down(&self, id: NodeId, since: Duration) -> bool {
        let Some(location) = self.directory.get(id) else { return true };
        let result = self.peers.result(&location.address);
        let is_missed = result.is_some_and(|result| result.received_at >= since);
        is_missed && !location.addresses().any(|address| self.peers.leads_to(address, id))
    }
}
