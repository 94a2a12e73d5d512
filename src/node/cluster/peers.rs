//! Validation and dispatch of frames from peers.

use std::collections::BTreeSet;

use bytes::Bytes;
use thiserror::Error;

use crate::{
    command::{Batch, Command, CommandError},
    consensus::Rejected,
    id::{Incarnation, NodeId},
    mutant::Mutant,
    node::reporting::elections::Cause,
    node::{
        Ended, Misuse, Node, replication::leader::Leadership, requests::rounds::RoundRequest,
        snapshot::transfer::SnapshotId,
    },
    release::Release,
    wire::{
        Body, COMMAND_BYTES_MAX, FRAME_BYTES_MAX, Forward, Frame, FrameError, Hello, Pin, Promise,
        RaftMessage, Refusal, SnapshotMeta,
    },
};

/// The reason why [`Node::step`] rejected a frame. The frame had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum StepError {
    /// The bytes are not a valid frame for this release.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The frame's sender differs from the one that the transport reports, or the frame is
    /// addressed to another member.
    #[error(
        "frame is addressed from member {from} to member {to}, but member {here} received it from \
         member {peer}"
    )]
    Address {
        /// The sender named in the frame.
        from: NodeId,
        /// The recipient named in the frame.
        to: NodeId,
        /// The sender reported by the transport.
        peer: NodeId,
        /// The id of this member.
        here: NodeId,
    },
    /// The frame belongs to another cluster.
    #[error("the frame belongs to another cluster")]
    OtherCluster,
    /// The sender failed the identity check for its member id.
    #[error("rejected a frame from member {from}: {why}")]
    Refused {
        /// The sender.
        from: NodeId,
        /// The reason for the rejection.
        why: &'static str,
    },
    /// The message is invalid, or is not allowed in the current state.
    #[error("rejected a message from member {from}: {why}")]
    Message {
        /// The sender.
        from: NodeId,
        /// The reason for the rejection.
        why: String,
    },
    /// The caller violated the contract of the run loop.
    #[error(transparent)]
    Misuse(#[from] Misuse),
    /// The node has stopped.
    #[error("the node has stopped: {0}")]
    Ended(Ended),
}

/// Bookkeeping for rejected frames. Each peer gets at most one response of each kind per tick.
#[derive(Debug, Default)]
pub(in crate::node) struct Refusals {
    pub(in crate::node) frames: u64,
    /// Peers that were sent a rejection since the last tick.
    pub(in crate::node) told: BTreeSet<NodeId>,
    /// Peers that were asked for a `Hello` since the last tick.
    pub(in crate::node) asked: BTreeSet<NodeId>,
}

impl Node {
    /// Processes a frame from another member.
    ///
    /// An invalid frame is rejected and counted, and has no other effect. The caller only needs to
    /// log the error.
    ///
    /// # Errors
    ///
    /// Returns a [`StepError`] if the frame was rejected.
    pub fn step(&mut self, from: NodeId, bytes: Bytes) -> Result<(), StepError> {
        self.check_no_write()?;
        if let Some(ended) = &self.ended {
            return Err(StepError::Ended(ended.clone()));
        }
        let result = match self.fragments.receive(from, bytes, &mut self.drain.messages) {
            Ok(Some(frame)) => self.receive_frame(from, &frame),
            Ok(None) => Ok(()),
            Err(error) => Err(error.into()),
        };
        self.drain.is_due = true;
        if result.is_err() {
            self.refusals.frames += 1;
        }
        self.handle_held_frames();
        result
    }

    /// Processes the frames that no longer wait for an earlier one.
    pub(super) fn handle_held_frames(&mut self) {
        while let Some(frame) = self.take_held() {
            if self.ended.is_none() && self.handle_frame(frame).is_err() {
                self.refusals.frames += 1;
            }
        }
    }

    fn receive_frame(&mut self, peer: NodeId, bytes: &Bytes) -> Result<(), StepError> {
        let here = self.config.id;
        // Use the protocol maximum, because the sender's limits may differ from this member's.
        let frame = Frame::decode(bytes, FRAME_BYTES_MAX)?;
        if frame.cluster != self.config.cluster {
            return Err(StepError::OtherCluster);
        }
        let from = frame.from;
        let to = frame.to;
        let address = self.address_of(here);
        if self.address_of(from) != peer || self.address_of(to) != address || peer == address {
            return Err(StepError::Address { from, to, peer, here });
        }
        if to != here {
            self.answer_for_other_id(from, frame.incarnation);
            self.note_other_id(from);
            return Ok(());
        }
        let frame = self.hold_if_early(peer, frame, bytes.len());
        frame.map_or(Ok(()), |frame| self.handle_frame(frame))
    }

    fn handle_frame(&mut self, frame: Frame) -> Result<(), StepError> {
        let from = frame.from;
        let store = frame.incarnation.store;
        if let Body::PeerProbe(probe) = frame.body {
            // The sender need not be a member, so its store is neither checked nor pinned.
            self.note_route(from, store, probe);
            self.note_history(from, store, probe);
            self.check_probe(None, from, store, probe);
            self.handle_probe(from, probe);
            self.reject_if_removed(from, frame.incarnation, probe.lineage);
            return Ok(());
        }
        self.check_caller(&frame)?;
        if let Body::Refused { reason, known, promise, answers } = frame.body {
            // The rejected frame came from another process with this id, such as a copy.
            if answers.is_some_and(|nonce| nonce != self.identity.own.boot.nonce) {
                return Ok(());
            }
            if reason == Refusal::NotAMember {
                self.identity.set_unlisted_by(from);
            }
            let ended = self.identity.refused(reason, known, promise);
            if let Some(ended) = ended.filter(|_| self.believes(from, store)) {
                self.met_cluster(from, store);
                self.note_removal(&ended);
                self.end_rolled_back(ended);
            }
            return Ok(());
        }
        self.check_foreign_cluster(&frame)?;
        self.check_new_boot(&frame)?;
        let hello = frame.body.hello();
        let newer = self.identity.pins.get(&from).is_some_and(|pin| *pin != frame.incarnation);
        // With slow disks, a barrier on every member would cost the leader its term.
        let is_steady = self.consensus.leader().is_some_and(|leader| leader != from)
            && !self.identity.needs_barrier();
        let admitted = self.identity.admit(from, frame.incarnation, &self.membership, hello);
        if let Err(reason) = admitted {
            if reason == Refusal::NotAMember && self.consensus.leader().is_none() {
                self.request_pins();
            }
            return Err(self.refuse(from, frame.incarnation, reason));
        }
        self.heard.note(from, self.clock.tick);
        if newer {
            if is_steady {
                self.identity.record_in_background(from);
            }
            // Messages sent to its previous boot may have been lost.
            self.consensus.unreachable(from);
            // A leader that restarts comes back as a follower.
            self.note_sign(from, Cause::Restarted);
            self.consensus.suspect(from);
            self.integrity.digests.forget(from);
        }
        match frame.body {
            Body::Hello(hello) => self.handle_hello(from, frame.incarnation, &hello),
            // Raft traffic is ignored until the bootstrap has completed.
            _ if !self.identity.takes_part() => Ok(()),
            body if self.is_quarantined() => self.take_in_quarantine(from, body),
            Body::Raft(_) if self.identity.is_unrecorded(from) => Ok(()),
            Body::Raft(message) => self.handle_raft_message(from, message),
            body => self.handle_body(from, body),
        }
    }

    /// Rejects the frames of a new boot until it has answered a `Hello` of this member.
    ///
    /// A copy of a store also looks like a new boot. But the `Hello` goes where the transport
    /// reaches that member, so a copy cannot answer while its original is connected.
    fn check_new_boot(&mut self, frame: &Frame) -> Result<(), StepError> {
        let from = frame.from;
        // The learners of a `Member` may never have met, so a copy could be the first to call. The
        // first boot of a store is no copy.
        let is_unmet = self.config.owner_chooses_voters
            && frame.incarnation.boot.counter > 1
            && !self.identity.pins.contains_key(&from)
            && self.membership.store(from) == Some(frame.incarnation.store);
        if !is_unmet && !self.identity.requires_hello(from, frame.incarnation) {
            return Ok(());
        }
        if self.is_about_to_dial(from) {
            let why = "it has restarted, and this member does not dial it yet";
            return Err(StepError::Refused { from, why });
        }
        if let Some(hello) = frame.body.hello() {
            let is_answer = if hello.release >= NAMES_ANSWERED_BOOT {
                hello.answers == Some(self.identity.own.boot.nonce)
            } else {
                !hello.reply
            };
            if is_answer || !self.has_state() || Mutant::CopyReplacesMember.active() {
                return Ok(());
            }
        }
        if self.refusals.asked.insert(from) {
            self.send_hello(from, true, Some(frame.incarnation.boot.nonce));
        }
        let why = "it has restarted and has not answered a hello message yet";
        Err(StepError::Refused { from, why })
    }

    /// Returns whether this server has just started, and its transport has no address for `peer`.
    ///
    /// It starts with the ids in its configuration, and its supervisor adds the others. Until then,
    /// frames for `peer` return on the connection of a caller, which may be a copy. The time is
    /// limited, because the address may be in entries that only `peer` can send.
    fn is_about_to_dial(&self, peer: NodeId) -> bool {
        let dials_member_ids = self.config.heals && !self.is_numbered();
        let is_starting = self.clock.tick < u64::from(self.config.election_ticks) * DIAL_ELECTIONS;
        dials_member_ids && is_starting && self.has_state() && !self.peers.contains_key(&peer)
    }

    fn handle_hello(
        &mut self,
        from: NodeId,
        sender: Incarnation,
        hello: &Hello,
    ) -> Result<(), StepError> {
        if let Some(ended) = self.identity.told(hello) {
            self.end_rolled_back(ended);
            return Ok(());
        }
        if let Err(reason) = self.identity.hello(from, hello) {
            return Err(self.refuse(from, sender, reason));
        }
        if self.identity.takes_part() {
            self.configured.forget(from);
        }
        self.releases.tell(from, hello.release);
        self.full_disks.tell(from, hello.disk_full, self.clock.tick);
        if hello.reply {
            self.send_hello(from, false, Some(sender.boot.nonce));
            // A leader that knows this boot has rejected nothing. It asks because it hears nothing,
            // perhaps behind a large command, and copies would prolong that.
            let own = Pin { node: self.config.id, incarnation: self.identity.own };
            if self.following.leader == Some(from) && !hello.pins.contains(&own) {
                self.repeat_to_leader();
            }
        }
        Ok(())
    }

    /// Sends a `Hello` with this member's identity and the store that its log records for `to`.
    pub(in crate::node) fn greet(&mut self, to: NodeId, reply: bool) {
        self.send_hello(to, reply, None);
    }

    /// `answers` is the boot nonce in the frame that has caused this `Hello`.
    fn send_hello(&mut self, to: NodeId, reply: bool, answers: Option<u64>) {
        let receiver = self.membership.store(to);
        let release = self.config.release;
        let disk_full = self.disk.usage.is_full;
        let member_since_ms = receiver.map_or(0, |_| self.missed_since_ms(to));
        let agrees = self.identity.agrees(to);
        let greeting = self.identity.greeting(reply);
        let hello =
            Hello { receiver, release, disk_full, member_since_ms, agrees, answers, ..greeting };
        self.send(to, Body::Hello(hello));
    }

    /// Sends periodic `Hello` messages.
    ///
    /// During the bootstrap, they go to the other founders. Afterwards they go to members that have
    /// not seen this boot, so that all of them reject an older copy of this store. They also go to
    /// unresponsive members, which may have lost their disks and could bootstrap another cluster.
    pub(in crate::node) fn tick_hellos(&mut self) {
        let founding = !self.identity.takes_part();
        let every = if founding { self.config.heartbeat_ticks } else { self.config.election_ticks };
        if self.clock.tick % u64::from(every) != 1 % u64::from(every) {
            return;
        }
        let greeted = if founding {
            self.identity.unconfirmed()
        } else {
            self.identity.awaiting_hello(&self.membership)
        };
        let missed = if founding { Vec::new() } else { self.missed() };
        for member in greeted.into_iter().chain(missed).collect::<BTreeSet<_>>() {
            if !self.may_have_parked(member) {
                self.greet(member, true);
            }
        }
    }

    /// Returns whether this member and `peer` are learners that need no connection to each other
    /// (docs/design/instances.md, "Connections").
    fn may_have_parked(&self, peer: NodeId) -> bool {
        let is_learner = |id| self.membership.members.get(&id).is_some_and(|member| !member.voter);
        self.config.owner_chooses_voters
            && is_learner(self.config.id)
            && is_learner(peer)
            && self.following.leader.is_some_and(|leader| leader != peer)
            && self.upgrade().is_none()
    }

    /// Stops the node. If the cause is a rollback, marks the store as permanently unusable.
    fn end_rolled_back(&mut self, ended: Ended) {
        if matches!(ended, Ended::RolledBack { .. } | Ended::Forgot { .. }) {
            self.identity.set_rolled_back();
        }
        self.end(ended);
    }

    /// Requests the pins of all peers after a frame from an unknown sender, which may have joined
    /// while this member was away.
    pub(super) fn request_pins(&mut self) {
        for member in self.others() {
            if self.refusals.asked.insert(member) {
                self.greet(member, true);
            }
        }
    }

    fn handle_raft_message(
        &mut self,
        from: NodeId,
        mut message: RaftMessage,
    ) -> Result<(), StepError> {
        if let Some(why) = self.contradiction(&message) {
            self.end(Ended::Consensus { why });
            return Ok(());
        }
        let fitting = self.disk.fitting(&message.entries);
        if fitting < message.entries.len() {
            // The leader resends the remaining entries, and there may be space by then.
            message.entries.truncate(fitting);
            if fitting == 0 {
                return Ok(());
            }
        }
        self.note_raft_message(&message);
        let promise = self.consensus.promise(from, &message);
        let result = self.consensus.step(from, message);
        self.check_consensus();
        if let Some(promise) = promise.filter(|_| !matches!(result, Err(Rejected::Misbehaving(_))))
        {
            self.identity.promised(from, promise);
        }
        match result {
            // Late or premature messages are normal on a network.
            Ok(()) | Err(Rejected::Ignored(_)) => Ok(()),
            Err(error) => {
                let why = error.to_string();
                Err(StepError::Message { from, why })
            }
        }
    }

    /// Returns an error message if the membership in a snapshot message differs from that in the
    /// staged snapshot. Raft uses the former, while this member uses the latter, also after a
    /// restart.
    fn contradiction(&self, message: &RaftMessage) -> Option<String> {
        let meta = message.snapshot.as_ref().filter(|_| message.term >= self.consensus.term())?;
        let incoming = self.transfers.incoming.as_ref().filter(|incoming| incoming.durable)?;
        if (meta.index, meta.term) != (incoming.id.index, incoming.id.term) {
            return None;
        }
        let (_, members) = incoming.staged.as_deref()?;
        let own = members.meta(meta.index, meta.term);
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<_>>();
        let same =
            set(&own.voters) == set(&meta.voters) && set(&own.learners) == set(&meta.learners);
        (!same).then(|| {
            let SnapshotMeta { index, voters, learners, .. } = meta;
            format!(
                "snapshot {index} lists the members as voters {:?} and learners {:?}, but the \
                 leader reports {voters:?} and {learners:?}; this member must rejoin with an empty \
                 data directory (without `Member` or `self_healing`, remove it and add a new id as \
                 a learner)",
                own.voters, own.learners
            )
        })
    }

    fn handle_body(&mut self, from: NodeId, body: Body) -> Result<(), StepError> {
        match body {
            Body::Forward(forward) => return self.handle_forward(from, forward),
            Body::SnapshotChunk(chunk) => return self.take_chunk(from, chunk),
            Body::ChangeAsk(ask) => return self.handle_change_request(from, ask),
            Body::ChangeRefused { context, why } => {
                return self.handle_change_refusal(from, context, why);
            }
            Body::TransferAsk { to, term, number } => {
                if self.takes_forward(from, term, number) {
                    // There is no response. The requester sees the new leader if the transfer
                    // succeeds.
                    let _ = self.transfer_leader(to);
                }
            }
            Body::ReadIndex { context, is_deferrable } => {
                if self.leadership.is_some() {
                    self.consensus.note_alive(from);
                    self.reads.rounds.push_remote(from, RoundRequest { context, is_deferrable });
                }
            }
            Body::ReadIndexReply { context, index, term, stalled_bytes } => {
                if term == self.consensus.term() {
                    self.freshness.leader_reported(index, stalled_bytes);
                    self.confirm_round(context, index);
                }
            }
            Body::SnapshotOffer { index, term } => {
                self.take_offer(from, SnapshotId { index, term });
            }
            Body::SnapshotPull { index, term, offset } => {
                let id = SnapshotId { index, term };
                for chunk in self.transfers.pull(from, id, offset, self.clock.tick) {
                    self.send(from, Body::SnapshotChunk(chunk));
                }
            }
            Body::SnapshotStaged { index, term, .. } => {
                let message = self.consensus.snapshot_message(from, index, term);
                let delivered = message.is_some();
                if let Some(message) = message {
                    self.send(from, Body::Raft(message));
                } else if let Some(outgoing) = self.transfers.outgoing.get_mut(&from) {
                    outgoing.awaited = false;
                }
                self.consensus.report_snapshot(from, delivered);
            }
            Body::Hello(_) | Body::Raft(_) | Body::Refused { .. } | Body::PeerProbe(_) => {}
            body => self.take_state_body(from, body),
        }
        Ok(())
    }

    pub(in crate::node) fn refuse(
        &mut self,
        from: NodeId,
        sender: Incarnation,
        reason: Refusal,
    ) -> StepError {
        if self.refusals.told.insert(from) {
            let known = self.identity.known(from);
            // Send the promise only to a new boot. A delayed frame proves nothing about the boot
            // that receives the rejection.
            let newer = known.is_some_and(|known| sender.boot.counter > known.boot.counter);
            let known = known.map(|Incarnation { store, boot }| {
                let store = self.membership.store(from).unwrap_or(store);
                Pin { node: from, incarnation: Incarnation { store, boot } }
            });
            let promise = if newer { self.identity.promise(from) } else { Promise::default() };
            let answers = Some(sender.boot.nonce);
            self.send(from, Body::Refused { reason, known, promise, answers });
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

    /// Tells a process that its id has been removed. `answers` is the boot nonce in its frame.
    pub(super) fn send_removal(&mut self, to: NodeId, answers: Option<u64>) {
        let promise = Promise::default();
        self.send(to, Body::Refused { reason: Refusal::Removed, known: None, promise, answers });
    }

    /// Returns `true` if this member is the leader of `term` and the frame is not a duplicate.
    pub(in crate::node) fn takes_forward(&mut self, from: NodeId, term: u64, number: u64) -> bool {
        let nonce = self.identity.pins.get(&from).map_or(0, |pin| pin.boot.nonce);
        let leads = self.leadership.is_some() && term == self.consensus.term();
        leads && self.following.replays.accept(term, from, nonce, number)
    }

    /// On the leader, queues forwarded commands for the next entry. They are validated here,
    /// because every member must be able to decode the log. A frame is accepted at most once, and
    /// only in its term (docs/design/requests.md, "Frames of commands").
    fn handle_forward(&mut self, from: NodeId, forward: Forward) -> Result<(), StepError> {
        let bytes_max = self.config.limits.pending_bytes_max;
        let entry_bytes_max = self.config.limits.entry_bytes_max;
        let Forward { commands, term, number } = forward;
        if self.leadership.is_none() || term != self.consensus.term() {
            return Ok(());
        }
        // The sender's responses to heartbeats may be queued behind its commands.
        self.consensus.note_alive(from);
        if self.waits_after_restore().is_some() {
            // The sender does not know of the wait yet. It repeats the frame.
            return Ok(());
        }
        let malformed = |why: String| StepError::Message { from, why };
        let mut batch = Batch(commands.clone());
        let mut keep_alives = Vec::new();
        // Runs of commands. Each fits in an entry, unless it is a single larger command.
        let mut parts: Vec<Bytes> = Vec::new();
        let mut part = 0..0;
        let mut at = 0;
        while let Some(command) = batch.next_command() {
            let end = commands.len() - batch.0.len();
            match command {
                Ok(
                    Command::Expire { .. }
                    | Command::ReapNode { .. }
                    | Command::PinStore { .. }
                    | Command::AwaitVoters { .. }
                    | Command::CompareStates { .. },
                ) => {
                    return Err(malformed("only the leader may create this command".into()));
                }
                Ok(Command::KeepAlives(items)) => {
                    keep_alives.extend(items);
                    parts.push(commands.slice(std::mem::replace(&mut part, end..end)));
                }
                Ok(_) if end - part.start > entry_bytes_max => {
                    parts.push(commands.slice(std::mem::replace(&mut part, at..end)));
                }
                Ok(_) => part.end = end,
                // Skip this command, which would have no effect, but keep the others.
                Err(CommandError::Field(_)) => {
                    parts.push(commands.slice(std::mem::replace(&mut part, end..end)));
                }
                Err(error) => return Err(malformed(error.to_string())),
            }
            at = end;
        }
        parts.push(commands.slice(part));
        parts.retain(|part| !part.is_empty());
        if parts.iter().any(|part| part.len() > COMMAND_BYTES_MAX) {
            // Such an entry could not be replicated, and would block all later entries.
            return Err(malformed("a command is too large to be replicated".into()));
        }
        let bytes = parts.iter().map(Bytes::len).sum();
        let has_room =
            |leadership: &Leadership| bytes == 0 || leadership.has_room(bytes, bytes_max);
        // If the queue is full, drop the frame. Its sender retransmits it.
        if !self.leadership.as_ref().is_some_and(has_room)
            || !self.takes_forward(from, term, number)
        {
            return Ok(());
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.forwarded(from, self.clock.now.mono);
            keep_alives.into_iter().for_each(|keep_alive| leadership.hold(keep_alive));
            parts.into_iter().for_each(|part| leadership.push(part));
        }
        Ok(())
    }
}

/// The first release whose `Hello` names the boot to which it responds.
const NAMES_ANSWERED_BOOT: Release = Release::V0_6;
/// The election timeouts after its start within which a server dials every member that it can.
const DIAL_ELECTIONS: u64 = 10;
