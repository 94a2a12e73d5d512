//! The verdict on a frame from a peer.
//!
//! [`Admission::check_address`] runs when a frame arrives. The node may then hold the frame back
//! to restore the order of its sender, and calls [`Admission::check_frame`] when it is due.
//!
//! This member *refuses* a frame by returning an error. It may also send a rejection
//! (`Body::Refused`), which can make the sender stop.
//!
//! Shortly after its start, `quorate serve` accepts a new boot only from an id that it dials. It
//! does not dial the ids of replaced or added servers yet, so its `Hello` to such an id would go
//! back on a copy's own connection, and the copy would answer.

use std::collections::BTreeSet;

use super::{Action, Admission, Context};
use crate::{
    base::{
        id::{Incarnation, NodeId},
        mutant::Mutant,
    },
    core::{
        node::{Ended, StepError},
        wire::{Body, DurablePromise, Frame, PeerProbe, Pin, Refusal},
    },
};

/// The addressee of a frame that has reached the right server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core::node) enum Recipient {
    ThisMember,
    /// Another member id of this numbered server. The frame has been answered, and must be dropped.
    OtherId,
}

/// The decision about a frame that is not refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core::node) enum Verdict {
    /// The sender has the store of the member that it claims to be. The node processes the body.
    Accept {
        /// Whether the frame has replaced the pin of an earlier boot or store of the sender.
        has_restarted: bool,
    },
    /// The frame is a probe or a rejection, which only concerns the admission. Its sender has not
    /// been verified.
    Consumed,
}

/// The number of refused frames, and the limit on the responses to unverified senders: each gets at
/// most one rejection and one request per tick. The responses in `numbered`, to a removed member or
/// to a frame for another id, are not limited.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The number of frames that the node has refused.
    frames: u64,
    /// The peers that were sent a rejection in this tick.
    rejected: BTreeSet<NodeId>,
    /// The peers that were asked for a `Hello` or a probe in this tick.
    asked: BTreeSet<NodeId>,
}

impl Refusals {
    pub(super) fn start_tick(&mut self) {
        self.rejected.clear();
        self.asked.clear();
    }

    /// Returns `true` if `peer` may be asked for a `Hello` or a probe, which is once per tick.
    /// Without the limit, each refused frame would cause a request.
    pub(super) fn allow_request_once_per_tick(&mut self, peer: NodeId) -> bool {
        self.asked.insert(peer)
    }
}

impl Admission {
    /// Checks that a frame belongs to this cluster, comes from the `peer` that the transport
    /// reports, and is addressed to this server.
    pub(in crate::core::node) fn check_address(
        &mut self,
        cx: &Context<'_>,
        peer: NodeId,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> Result<Recipient, StepError> {
        if frame.cluster != cx.config.cluster {
            return Err(StepError::OtherCluster);
        }

        let Frame { from, to, .. } = *frame;
        let here = cx.config.id;
        let own_address = cx.addressing.address_of(here);
        if cx.addressing.address_of(from) != peer
            || cx.addressing.address_of(to) != own_address
            || peer == own_address
        {
            return Err(StepError::Address { from, to, peer, here });
        }

        if to != here {
            self.answer_for_other_id(cx, from, frame.incarnation, out);
            // Only an existing cluster knows another id of this server, so the frame delays a
            // bootstrap.
            self.note_unverified_contact(cx, from);
            return Ok(Recipient::OtherId);
        }
        Ok(Recipient::ThisMember)
    }

    /// Decides whether the node may process a frame that is addressed to this member.
    ///
    /// The node must carry out the actions in `out` even if the frame is refused. It passes an
    /// accepted `Hello` to [`handle_hello`](Self::handle_hello).
    pub(in crate::core::node) fn check_frame(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> Result<Verdict, StepError> {
        if let Body::PeerProbe(probe) = frame.body {
            self.handle_probe(cx, frame.from, frame.incarnation, probe, out);
            return Ok(Verdict::Consumed);
        }

        // The release is recorded first, so that the status names it whichever check refuses the
        // frame. Its refusal comes after the checks that collect the evidence of another cluster.
        let release_check = self.check_release(cx, frame);
        // An empty server refuses the frames of a cluster that its configuration does not lead to.
        // That comes first, so that a rejection by such a cluster does not stop the server.
        self.check_caller(cx, frame, out)?;
        if let Body::Refused { reason, known, promise, answers } = frame.body {
            // A rejection that names another boot concerns another process with this id, such as a
            // copy. The original must not stop for it.
            if answers.is_none_or(|nonce| nonce == self.identity.own.boot.nonce) {
                self.handle_rejection(cx, frame, reason, known, promise, out);
            }
            return Ok(Verdict::Consumed);
        }

        if !self.identity.awaits_bootstrap() {
            self.check_foreign_cluster(cx, frame, out)?;
        } else {
            self.check_contact_before_bootstrap(cx, frame, out)?;
        }
        release_check?;
        self.check_new_boot(cx, frame, out)?;
        self.check_store(cx, frame, out)
    }

    /// Counts a frame that the node has refused for any reason.
    pub(in crate::core::node) fn count_refused_frame(&mut self) {
        self.refusals.frames += 1;
    }

    pub(in crate::core::node) fn refused_frames(&self) -> u64 {
        self.refusals.frames
    }

    /// Passes a probe to every rule that depends on the history of other processes. The sender need
    /// not be a member, so its store is neither checked nor pinned.
    fn handle_probe(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        sender: Incarnation,
        probe: PeerProbe,
        out: &mut Vec<Action>,
    ) {
        // These three calls record the sender's cluster and report it to the bootstrap check. They
        // come first, because they decide what the response says. `None` stands for the member that
        // was asked. That may differ from the sender, and a frame does not name it.
        self.note_answer_or_call(cx, from, sender.store, probe, out);
        self.record_probe(cx, from, sender.store, probe);
        self.report_probe(cx, None, from, sender.store, probe);
        if !probe.is_response {
            self.send_probe_response(cx, from, out);
        }
        // The leader's probe also says whether it will promote this learner.
        self.note_promotion_plan(cx, from, probe);
        self.note_configured_peer(cx, from, probe, out);
        self.reject_if_removed(cx, from, sender, probe.lineage, out);
        self.greet_in_place_of_member(cx, from, probe, out);
    }

    /// Stops the node if a peer's rejection applies to this boot, and the peer can be trusted.
    ///
    /// `known` is the peer's pin of this member, and `promise` the Raft state that the peer has
    /// seen this member make durable.
    fn handle_rejection(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        reason: Refusal,
        known: Option<Pin>,
        promise: DurablePromise,
        out: &mut Vec<Action>,
    ) {
        let from = frame.from;
        let store = frame.incarnation.store;
        if reason == Refusal::NotAMember {
            // During a bootstrap, this shows that the founders have different lists.
            self.identity.set_unlisted_by(from);
        }

        let Some(ended) = self.identity.check_rejection(reason, known, promise) else { return };
        if self.verify_rejecter(cx, from, store, out) {
            self.note_existing_cluster(cx, from, store);
            // If this sole voter is told that its id was removed, its server has lost a store and
            // then founded a second cluster under an old id. The new store must not be used again.
            self.mark_if_second_cluster(cx, &ended);
            self.end(ended, out);
        }
    }

    /// Refuses the frames of a new boot until it has answered a `Hello` of this member.
    ///
    /// A copy of a store also looks like a new boot. But the `Hello` goes where the transport
    /// reaches that member, so a copy cannot answer while its original is connected.
    fn check_new_boot(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        let from = frame.from;
        let sender = frame.incarnation;
        // The learners of a `Member` (which sets `owner_chooses_voters`) do not connect to each
        // other, so they may have no pins of each other, and a copy could be the first to call. The
        // first boot of a store is no copy.
        let may_be_unpinned_copy = cx.config.owner_chooses_voters
            && sender.boot.counter > 1
            && self.identity.pin(from).is_none()
            && cx.membership.store(from) == Some(sender.store);
        if !may_be_unpinned_copy && !self.identity.requires_hello(from, sender) {
            return Ok(());
        }

        if self.is_about_to_dial(cx, from) {
            let why = "it has restarted, and this member does not dial it yet";
            return Err(StepError::Refused { from, why });
        }

        if let Some(hello) = frame.body.hello() {
            // A `Hello` that names this boot counts even if it asks for a reply. Two members that
            // have both restarted send only those, and would otherwise never accept each other.
            let is_answer = hello.answers == Some(self.identity.own.boot.nonce);
            // An empty member has no cluster to protect from a copy.
            if is_answer || !self.has_state(cx) || Mutant::CopyReplacesMember.active() {
                return Ok(());
            }
        }

        if self.refusals.allow_request_once_per_tick(from) {
            self.request_hello(cx, from, Some(sender.boot.nonce), out);
        }
        let why = "it has restarted and has not answered a hello message yet";
        Err(StepError::Refused { from, why })
    }

    /// Returns `true` if this server has just started, and its transport has no address for `peer`.
    ///
    /// The transport starts with the ids in the configuration, and the `Supervisor` of
    /// `driver::numbered` adds the others. Until then, frames for `peer` return on the connection
    /// of a caller, which may be a copy. The time is limited, because the address may be in entries
    /// that only `peer` can send.
    fn is_about_to_dial(&self, cx: &Context<'_>, peer: NodeId) -> bool {
        // `is_numbered` means that the transport names peers by server number, and not by member
        // id. Only `quorate serve` heals on a transport that names member ids.
        let dials_member_ids = cx.config.heals && !cx.addressing.is_numbered();
        let is_starting = cx.tick < cx.election_timeouts(DIAL_ELECTIONS);
        dials_member_ids && is_starting && self.has_state(cx) && !cx.peers.contains_key(&peer)
    }

    /// Compares the sender's store and boot with the membership and the pins, and pins them if they
    /// are acceptable.
    fn check_store(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> Result<Verdict, StepError> {
        let from = frame.from;
        let sender = frame.incarnation;
        let has_restarted = self.identity.pin(from).is_some_and(|pin| pin != sender);
        let had_barrier = self.identity.needs_barrier();

        if let Err(reason) = self.identity.admit(from, sender, cx.membership, frame.body.hello()) {
            if reason == Refusal::NotAMember && cx.leader.is_none() {
                // The sender may be a new leader that has joined while this member was away. The
                // pins of the other members would show that.
                self.request_pins(cx, out);
            }
            return Err(self.refuse(cx, from, sender, reason, out));
        }

        // A new pin normally blocks the node until it is durable. With slow disks, that pause on
        // every member would cost the leader its term. The pin is therefore written in the
        // background, and the sender's Raft messages are dropped until then. The node does block if
        // those messages are needed now, because there is no leader or the sender leads, or if
        // another change of the local record blocks it anyway (`had_barrier`).
        let has_other_leader = cx.leader.is_some_and(|leader| leader != from);
        if has_restarted && has_other_leader && !had_barrier {
            self.identity.record_in_background(from);
        }
        Ok(Verdict::Accept { has_restarted })
    }

    /// Sends a rejection, unless `from` has had one in this tick. Returns the error for the frame.
    pub(super) fn refuse(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        sender: Incarnation,
        reason: Refusal,
        out: &mut Vec<Action>,
    ) -> StepError {
        if self.refusals.rejected.insert(from) {
            out.push(Action::Send(from, self.rejection(cx, from, sender, reason)));
        }

        let why = match reason {
            Refusal::Wiped => "its store differs from the one recorded for its id",
            Refusal::RolledBack => "its store was rolled back to an older copy",
            Refusal::Removed => "it was removed from the cluster",
            Refusal::NotAMember => "it is not a member",
            Refusal::OtherBootstrap => {
                "it is configured with different members, intervals or limits"
            }
        };
        StepError::Refused { from, why }
    }

    /// Returns a rejection with the evidence from which `from` can verify it.
    fn rejection(
        &self,
        cx: &Context<'_>,
        from: NodeId,
        sender: Incarnation,
        reason: Refusal,
    ) -> Body {
        let mut known = None;
        let mut promise = DurablePromise::default();
        if let Some(Incarnation { store, boot }) = self.identity.latest_incarnation(from) {
            // The store in the log takes precedence over the pin.
            let store = cx.membership.store(from).unwrap_or(store);
            known = Some(Pin { node: from, incarnation: Incarnation { store, boot } });
            // Send the promise only to a new boot. A frame of a known boot may be a delayed one,
            // which proves nothing about the boot that receives the rejection.
            if sender.boot.counter > boot.counter {
                promise = self.identity.promise(from);
            }
        } else if let (Refusal::Wiped, Some(store)) = (reason, cx.membership.store(from)) {
            // This member has never met the lost store. Without the evidence of the log, the sender
            // would ignore the rejection, and never heal. It compares only the store.
            known = Some(Pin { node: from, incarnation: Incarnation { store, ..sender } });
        }
        Body::Refused { reason, known, promise, answers: Some(sender.boot.nonce) }
    }

    /// Stops the node. If the store was rolled back, or has lost Raft state that it had confirmed
    /// (`Forgot`), marks the store as permanently unusable.
    pub(super) fn end(&mut self, ended: Ended, out: &mut Vec<Action>) {
        if matches!(ended, Ended::RolledBack { .. } | Ended::Forgot { .. }) {
            self.identity.set_rolled_back();
        }
        out.push(Action::End(ended));
    }
}

/// Returns the message that tells a process that its id has been removed. `answers` is the boot
/// nonce in the frame of that process, if there was one.
pub(in crate::core::node) fn removal_notice(answers: Option<u64>) -> Body {
    Body::Refused {
        reason: Refusal::Removed,
        known: None,
        promise: DurablePromise::default(),
        answers,
    }
}

/// The election timeouts after its start within which a server dials every member that it can.
const DIAL_ELECTIONS: u64 = 10;
