//! The connection between the node and its [`Admission`], which decides whether a peer is accepted
//! and whether this member may bootstrap or join a cluster.
//!
//! This file decides nothing. It describes the node in a [`Context`], and carries out the
//! [`Action`]s that the admission returns. The path of a frame is in `peers`.

use std::{collections::BTreeSet, time::Duration};

#[cfg(feature = "driver")]
use bytes::Bytes;

#[cfg(feature = "driver")]
use crate::core::{node::Findings, wire::Body};
use crate::{
    base::id::NodeId,
    core::{
        node::{
            Conflict, Node, Waiting,
            admission::{
                Action, Admission, Context, bootstrap_check::REQUEST_LIFETIME, removal_notice,
            },
        },
        request::SubmitError,
    },
};

/// Creates the [`Context`] of a node. Unlike a method, this leaves `admission` free to be borrowed
/// mutably.
macro_rules! context {
    ($node:expr) => {
        Context {
            config: &$node.config,
            addressing: $node.addressing,
            membership: &$node.membership,
            peers: &$node.peers,
            activity: &$node.heard,
            tick: $node.clock.tick,
            mono: $node.clock.now.mono,
            wall_ms: $node.clock.now.wall_ms,
            lineage: $node.namespace.lineage(),
            ancestry: $node.namespace.ancestry(),
            rules: $node.namespace.release(),
            leader: $node.consensus.leader(),
            followed_leader: $node.following.leader,
            leader_known_tick: $node.following.leader_known_tick,
            is_leader: $node.is_leader(),
            is_disk_full: $node.disk.usage.is_full,
        }
    };
}

impl Node {
    /// Returns the view of this node that the queries of the admission take.
    pub(in crate::core::node) fn admission_context(&self) -> Context<'_> {
        context!(self)
    }

    /// Passes an input to the admission, and carries out the resulting actions in order.
    pub(super) fn run_admission<T>(
        &mut self,
        input: impl FnOnce(&mut Admission, &Context<'_>, &mut Vec<Action>) -> T,
    ) -> T {
        // Ordinary traffic causes no action, and therefore no allocation.
        let mut actions = Vec::new();
        let cx = context!(self);
        let result = input(&mut self.admission, &cx, &mut actions);
        for action in actions {
            self.carry_out(action);
        }
        result
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Send(to, body) => self.send(to, body),
            Action::End(ended) => self.end(ended),
            Action::ReportUnreachable(peer) => self.unreachable(peer),
            Action::RecordAnnouncement { peer, release, is_disk_full } => {
                self.releases.record(peer, release);
                self.full_disks.record(peer, is_disk_full, self.clock.tick);
            }
            Action::ResendToLeader => self.resend_to_leader(),
        }
    }

    /// Advances the bootstrap, and sends the greetings and probes that are due.
    pub(in crate::core::node) fn tick_admission(&mut self) {
        // A restored cluster serves no clients until it has enough voters.
        let awaits_voters = self.waits_after_restore().is_some();
        self.run_admission(|admission, cx, out| admission.tick(cx, awaits_voters, out));
    }

    /// Sends a `Hello` to a member. `reply` asks that member for its own.
    pub(in crate::core::node) fn greet(&mut self, to: NodeId, reply: bool) {
        self.run_admission(|admission, cx, out| admission.send_hello(cx, to, reply, None, out));
    }

    /// Tells a process that its id has been removed. `answers` is the boot nonce in the frame to
    /// which this responds, if any. It shows the process that the notice is meant for its present
    /// boot.
    pub(super) fn send_removal(&mut self, to: NodeId, answers: Option<u64>) {
        self.send(to, removal_notice(answers));
    }

    /// Asks for a new cluster. Founders with empty storage wait until one of them gets this
    /// request, which expires after ten minutes.
    ///
    /// Make this call once, when an operator asks for it. A program that makes it at every start
    /// founds a [second cluster](crate::manual::operating#split-brain) if its volumes are not
    /// mounted.
    ///
    /// Returns `false`, and has no effect, unless this is an empty founder that has met no cluster.
    #[doc(alias("init", "initialize", "bootstrap"))]
    pub fn found(&mut self) -> bool {
        self.found_within(REQUEST_LIFETIME)
    }

    /// Like [`found`](Self::found), for a request that expires after `lifetime`. With a lifetime of
    /// zero, this only returns whether a request would be taken.
    pub(crate) fn found_within(&mut self, lifetime: Duration) -> bool {
        self.run_admission(|admission, cx, _| admission.ask_to_found(cx, lifetime))
    }

    /// Withdraws or restores the approval of the node's owner to bootstrap a cluster.
    #[cfg(feature = "tcp")]
    pub(crate) fn suspend_bootstrap(&mut self, is_suspended: bool) {
        self.admission.suspend_bootstrap(is_suspended);
    }

    /// Sets or clears a conflict that was detected outside the node.
    #[cfg(any(test, feature = "tcp"))]
    pub(crate) fn set_conflict(&mut self, conflict: Option<Conflict>) {
        self.admission.set_conflict(conflict);
    }

    /// Stops a sole founder that is younger than a member of another cluster, which the node's
    /// owner has found to expect a member at this address.
    #[cfg(feature = "tcp")]
    pub(super) fn yield_if_second_cluster(&mut self, rival_since_ms: u64) {
        self.run_admission(|admission, cx, out| {
            admission.yield_if_second_cluster(cx, rival_since_ms, out);
        });
    }

    /// Fails if this member must not serve clients because of a conflict.
    pub(in crate::core::node) fn check_no_conflict(&self) -> Result<(), SubmitError> {
        match self.conflict() {
            Some(Conflict { address, .. }) => Err(SubmitError::Conflict { address }),
            None => Ok(()),
        }
    }

    /// Returns `true` if this member has the state of a cluster.
    pub(crate) fn has_state(&self) -> bool {
        self.admission.has_state(&self.admission_context())
    }
}

// The parts of the status that come from the admission. A *wait* is a `Waiting`, the reason that
// the status gives for a member that cannot go on yet.
impl Node {
    /// Returns the conflict because of which this member refuses clients.
    pub(in crate::core::node) fn conflict(&self) -> Option<Conflict> {
        self.admission.conflict(&self.admission_context())
    }

    /// Returns the known processes of other clusters with the same name.
    pub(in crate::core::node) fn strangers(&self) -> BTreeSet<NodeId> {
        self.admission.strangers(&self.admission_context())
    }

    /// Returns the configured members, under the ids that they have in the cluster now.
    pub(in crate::core::node) fn configured_members(&self) -> BTreeSet<NodeId> {
        self.admission_context().configured_members()
    }

    /// Returns the configured peers that are empty and wait to be added.
    pub(in crate::core::node) fn applicants(&self) -> BTreeSet<NodeId> {
        self.admission.applicants(&self.admission_context())
    }

    /// Returns the applicants whose servers have been removed from this cluster.
    pub(in crate::core::node) fn removed_applicants(&self) -> BTreeSet<NodeId> {
        self.admission.removed_applicants(&self.admission_context())
    }

    /// Returns the learners that the supervisor of numbered servers promotes without being asked.
    pub(in crate::core::node) fn promotable(&self) -> BTreeSet<NodeId> {
        self.admission.promotable(&self.admission_context())
    }

    /// Returns `true` if this member replaces a voter, and does not vote in its place yet.
    pub(in crate::core::node) fn awaits_promotion(&self) -> bool {
        self.admission.awaits_promotion(&self.admission_context())
    }

    /// Returns `true` if an operator has added the server of `id` as a permanent learner.
    pub(in crate::core::node) fn was_added_as_observer(&self, id: NodeId) -> bool {
        self.admission_context().was_added_as_observer(id)
    }

    /// Returns `true` if this is an empty founder whose peers already have a cluster without it.
    pub(in crate::core::node) fn is_late_founder(&self) -> bool {
        self.admission.is_late_founder(&self.admission_context())
    }

    /// Returns the reason why the bootstrap check keeps this founder from bootstrapping.
    pub(in crate::core::node) fn waits_for_approval(&self) -> Option<Waiting> {
        self.admission.waits_for_approval()
    }

    /// Returns the warning about peers that are refused for their release.
    pub(in crate::core::node) fn outdated_peers_warning(&self) -> Option<String> {
        self.admission.outdated_peers_warning(&self.admission_context())
    }

    /// Returns the wait of a member that needs peers which it refuses for their release.
    pub(in crate::core::node) fn waits_for_outdated_peers(&self) -> Option<Waiting> {
        self.admission.waits_for_outdated_peers(&self.admission_context())
    }

    /// Returns the wait of an empty server that has met only a cluster that it may not join.
    pub(in crate::core::node) fn waits_for_stranger(&self) -> Option<Waiting> {
        self.admission.waits_for_stranger(&self.admission_context())
    }

    /// Returns the wait of a founder that cannot bootstrap because a peer has a restored cluster.
    pub(in crate::core::node) fn waits_to_join_restored(&self) -> Option<Waiting> {
        self.admission.waits_to_join_restored(&self.admission_context())
    }

    /// Returns the wait of a server that is connected to some of the `silent` voters, but has never
    /// had a frame from them.
    pub(in crate::core::node) fn waits_as_ignored(
        &self,
        silent: &BTreeSet<NodeId>,
    ) -> Option<Waiting> {
        self.admission.waits_as_ignored(&self.admission_context(), silent)
    }
}

/// The interface to a transport that probes every address of a member's name.
#[cfg(feature = "driver")]
impl Node {
    /// Returns this member's *presence*: its description of itself for the probes of a transport.
    pub(crate) fn presence(&self) -> Bytes {
        let presence = self.admission.presence(&self.admission_context());
        // The recipient is unknown and is not checked, so the frame is addressed to this member.
        self.frame(self.config.id, Body::PeerProbe(presence)).bytes
    }

    /// Returns the members whose addresses the transport must probe, and the time until it must do
    /// so again.
    pub(crate) fn names_to_probe(&self) -> (BTreeSet<NodeId>, Duration) {
        self.admission.names_to_probe(&self.admission_context())
    }

    /// Returns `true` if [`check_findings`](Self::check_findings) can have an effect.
    pub(crate) fn needs_findings(&self) -> bool {
        !self.has_state()
    }

    /// Passes the results of a transport's probes to the bootstrap check.
    pub(crate) fn check_findings(&mut self, findings: Findings) {
        if self.has_state() || self.ended.is_some() {
            return;
        }
        // The findings may complete the bootstrap, or cause a write or a message.
        self.drain.is_due = true;
        self.run_admission(|admission, cx, out| admission.check_findings(cx, findings, out));
    }
}
