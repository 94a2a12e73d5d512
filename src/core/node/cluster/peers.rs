//! The path of a frame from a peer, from [`Node::step`] to the part of the node that handles it.
//!
//! A frame is reassembled (`fragments`), decoded, put back in its sender's order (`order`) and
//! checked by the node's admission. Only then is its body dispatched.

use bytes::Bytes;
use thiserror::Error;

use crate::{
    base::{collections::CollectOrdered, id::NodeId},
    core::{
        command::{Command, CommandBatch, CommandError, KeepAlive},
        consensus::Rejected,
        node::{
            Ended, Misuse, Node,
            admission::{Recipient, Verdict},
            reporting::elections::Cause,
            requests::rounds::RoundRequest,
            snapshot::transfer::SnapshotId,
        },
        wire::{
            Body, COMMAND_BYTES_MAX, FRAME_BYTES_MAX, Forward, Frame, FrameError, RaftMessage,
            SnapshotMeta,
        },
    },
};

/// The reason why [`Node::step`] rejected a frame. The frame's content was not applied.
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

impl Node {
    /// Processes a frame from another member.
    ///
    /// An invalid frame is rejected and counted, and its content is not applied. The node may still
    /// answer the sender, and a frame from an existing cluster can keep an empty node from
    /// bootstrapping.
    ///
    /// **Do not end the loop at an error.** A healthy cluster causes some, as after the restart of
    /// a peer. The node itself reports a peer whose frames it keeps rejecting.
    ///
    /// # Errors
    ///
    /// Returns a [`StepError`] if the frame was rejected.
    pub fn step(&mut self, from: NodeId, bytes: Bytes) -> Result<(), StepError> {
        // Raft accepts no input while the node is blocked by a write.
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
        if let Err(error) = &result {
            self.admission.count_refused_frame();
            self.note_rejected(from, error);
        }
        // This frame may have closed the gap behind which others wait.
        self.handle_held_frames();
        result
    }

    /// Processes the frames that no longer wait for an earlier one.
    pub(super) fn handle_held_frames(&mut self) {
        while let Some(frame) = self.take_held() {
            if self.ended.is_none() && self.handle_frame(frame).is_err() {
                self.admission.count_refused_frame();
            }
        }
    }

    /// Decodes a complete frame, and processes it unless it must wait for an earlier one.
    fn receive_frame(&mut self, peer: NodeId, bytes: &Bytes) -> Result<(), StepError> {
        // Use the protocol maximum, because the sender's limits may differ from this member's.
        let frame = Frame::decode(bytes, FRAME_BYTES_MAX)?;
        let recipient = self
            .run_admission(|admission, cx, out| admission.check_address(cx, peer, &frame, out))?;
        // If a sender's frames are rejected without a valid one in between, the status reports a
        // mistake of the application's transport. This valid frame ends such a series.
        self.note_delivered(peer);
        // The frame is for another member id of this numbered server. The admission has answered
        // it.
        if recipient == Recipient::OtherId {
            return Ok(());
        }

        match self.hold_if_early(peer, frame, bytes.len()) {
            Some(frame) => self.handle_frame(frame),
            None => Ok(()),
        }
    }

    /// Dispatches the body of a frame, if the admission accepts its sender.
    fn handle_frame(&mut self, frame: Frame) -> Result<(), StepError> {
        let verdict =
            self.run_admission(|admission, cx, out| admission.check_frame(cx, &frame, out))?;
        let Verdict::Accept { has_restarted } = verdict else { return Ok(()) };

        let Frame { from, incarnation, body, .. } = frame;
        self.heard.note(from, self.clock.tick);
        if has_restarted {
            self.handle_peer_restart(from);
        }

        match body {
            Body::Hello(hello) => self.run_admission(|admission, cx, out| {
                admission.handle_hello(cx, from, incarnation, &hello, out)
            }),
            // Raft traffic is ignored until the bootstrap has completed.
            _ if !self.admission.takes_part_in_raft() => Ok(()),
            body if self.is_quarantined() => self.handle_in_quarantine(from, body),
            // The sender's boot is not durable in this member's store yet. Raft must not depend on
            // a boot that a crash of this member could forget.
            Body::Raft(_) if self.admission.is_unrecorded(from) => Ok(()),
            // The other of two voters has restarted, and its new process may run on a copy of its
            // store. This member must not form a quorum with that process before a tie-break (see
            // `ties`).
            Body::Raft(message) if self.ignores_for_tie(from, &message) => Ok(()),
            // A sole voter is suspended while it waits for an instance to take over, and its
            // cluster must not serve meanwhile. Another leader would serve, so this member gives no
            // vote (see `replication::suspension`).
            Body::Raft(message) if self.withholds_vote(&message) => Ok(()),
            Body::Raft(message) => self.handle_raft_message(from, message),
            body => self.handle_body(from, body),
        }
    }

    fn handle_peer_restart(&mut self, peer: NodeId) {
        // Messages sent to its previous boot may have been lost.
        self.consensus.unreachable(peer);
        // A leader that restarts comes back as a follower. If `peer` was the leader, this records
        // the cause for the status, and lets Raft campaign without waiting for its timeout.
        self.note_likely_cause(peer, Cause::Restarted);
        self.consensus.suspect(peer);
        // The hashes of its state that `peer` has reported describe its previous boot.
        self.integrity.digests.forget(peer);
    }

    fn handle_raft_message(
        &mut self,
        from: NodeId,
        mut message: RaftMessage,
    ) -> Result<(), StepError> {
        if let Some(why) = self.snapshot_contradiction(&message) {
            self.end(Ended::Consensus { why });
            return Ok(());
        }

        // Accept only as many entries as fit on the disk.
        let fitting = self.disk.fitting(&message.entries);
        if fitting < message.entries.len() {
            // The leader resends the remaining entries, and there may be space by then. The size is
            // kept so that the member can tell that its own disk holds up the commits.
            self.commit_progress.dropped_entry_bytes = message.entries[fitting].data.len();
            message.entries.truncate(fitting);
            if fitting == 0 {
                return Ok(());
            }
        }

        // A message of a leadership transfer explains the next election in the status.
        self.note_raft_message(&message);
        // The message shows which term, vote and entries are durable on its sender. That is
        // recorded to detect a later rollback of its store, even if Raft ignores the message.
        let promise = self.consensus.promise(from, &message);
        let result = self.consensus.step(from, message);
        self.check_consensus();
        if let Some(promise) = promise {
            if !matches!(result, Err(Rejected::Misbehaving(_))) {
                self.admission.record_promise(from, promise);
            }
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
    fn snapshot_contradiction(&self, message: &RaftMessage) -> Option<String> {
        let meta = message.snapshot.as_ref()?;
        let incoming = self.transfers.incoming.as_ref()?;
        let is_staged =
            incoming.durable && (meta.index, meta.term) == (incoming.id.index, incoming.id.term);
        if message.term < self.consensus.term() || !is_staged {
            return None;
        }

        let (_, members) = incoming.decoded.as_deref()?;
        let own = members.meta(meta.index, meta.term);
        if are_same_ids(&own.voters, &meta.voters) && are_same_ids(&own.learners, &meta.learners) {
            return None;
        }

        let SnapshotMeta { index, voters, learners, .. } = meta;
        Some(format!(
            "snapshot {index} lists the members as voters {:?} and learners {:?}, but the \
             leader reports {voters:?} and {learners:?}; this member must rejoin with an empty \
             data directory (without `Member` or `self_healing`, remove it and add a new id as \
             a learner)",
            own.voters, own.learners
        ))
    }

    /// Dispatches a body that is neither a Raft message nor a concern of the admission.
    fn handle_body(&mut self, from: NodeId, body: Body) -> Result<(), StepError> {
        match body {
            Body::Forward(forward) => return self.handle_forward(from, forward),
            Body::SnapshotChunk(chunk) => return self.handle_snapshot_chunk(from, chunk),
            Body::ChangeAsk(ask) => return self.handle_change_request(from, ask),
            Body::ChangeRefused { context, why } => {
                return self.handle_change_refusal(from, context, why);
            }
            Body::TransferAsk { to, term, number } => {
                if self.accept_forwarded_frame(from, term, number) {
                    // There is no response. The requester sees the new leader if the transfer
                    // succeeds.
                    let _ = self.transfer_leader(to);
                }
            }
            // A follower asks for the index that its linearizable reads must wait for. The leader
            // confirms its leadership for all such requests together, in a round.
            Body::ReadIndex { context, is_deferrable, promise } => {
                if self.leadership.is_some() {
                    self.consensus.note_alive(from);
                    // The voter promises not to begin a recovery, which lets the leader extend its
                    // permit to serve (see `replication::promises`).
                    if let Some(promise) = promise {
                        self.handle_promise(from, promise);
                    }
                    self.reads.rounds.push_remote(from, RoundRequest { context, is_deferrable });
                }
            }
            Body::ReadIndexReply { context, index, term, stalled_bytes, permit } => {
                // A response from the leader of an earlier term confirms nothing about the present.
                if term == self.consensus.term() {
                    // The index also shows how far this member lags, and `stalled_bytes` whether
                    // the leader is unable to commit. Both affect its readiness.
                    self.freshness.leader_reported(index, stalled_bytes);
                    if let Some(began) = self.confirm_round(context, index) {
                        // With automatic recovery, the response says how long the leader's permit
                        // to serve lasts.
                        self.handle_permit_notice(permit, began);
                    }
                }
            }
            Body::SnapshotOffer { index, term } => {
                self.handle_snapshot_offer(from, SnapshotId { index, term });
            }
            Body::SnapshotPull { index, term, offset } => {
                let id = SnapshotId { index, term };
                for chunk in self.transfers.pull(from, id, offset, self.clock.tick) {
                    self.send(from, Body::SnapshotChunk(chunk));
                }
            }
            Body::SnapshotStaged { index, term, .. } => self.handle_staged(from, index, term),
            // `handle_frame` and the admission have handled these.
            Body::Hello(_) | Body::Raft(_) | Body::Refused { .. } | Body::PeerProbe(_) => {}
            // The remaining bodies serve the comparison of the members' states.
            body => self.handle_verification_message(from, body),
        }
        Ok(())
    }

    /// On the leader, sends Raft's snapshot message once `from` has stored that snapshot's data.
    fn handle_staged(&mut self, from: NodeId, index: u64, term: u64) {
        let message = self.consensus.snapshot_message(from, index, term);
        let is_delivered = message.is_some();
        if let Some(message) = message {
            self.send(from, Body::Raft(message));
        } else if let Some(outgoing) = self.transfers.outgoing.get_mut(&from) {
            // Raft has no snapshot message for `from`, so this member cannot complete the transfer,
            // and stops retaining the log for it.
            outgoing.is_awaited_by_raft = false;
        }
        self.consensus.report_snapshot(from, is_delivered);
    }

    /// Returns `true` if this member is the leader of `term` and the frame is not a duplicate.
    /// Records the frame's `number`, so that later copies are duplicates.
    pub(in crate::core::node) fn accept_forwarded_frame(
        &mut self,
        from: NodeId,
        term: u64,
        number: u64,
    ) -> bool {
        // Each boot of the sender numbers its frames anew. The pin is the store and the boot under
        // which the admission has last accepted the sender.
        let nonce = self.admission.pin(from).map_or(0, |pin| pin.boot.nonce);
        let leads = self.leadership.is_some() && term == self.consensus.term();
        leads && self.following.replays.accept(term, from, nonce, number)
    }

    /// On the leader, queues forwarded commands for the next entry. They are validated here,
    /// because every member must be able to decode the log. A frame is accepted at most once, and
    /// only in its term (docs/design/requests.md, "Frames of commands").
    fn handle_forward(&mut self, from: NodeId, forward: Forward) -> Result<(), StepError> {
        let Forward { commands, term, number } = forward;
        if self.leadership.is_none() || term != self.consensus.term() {
            return Ok(());
        }
        // The sender's responses to heartbeats may be queued behind its commands, so this frame
        // counts as a sign of life in their place.
        self.consensus.note_alive(from);
        // A restored cluster accepts no commands until it has enough voters.
        if self.waits_after_restore().is_some() {
            // The sender does not know of the wait yet. It repeats the frame.
            return Ok(());
        }

        let limits = &self.config.limits;
        let ForwardedCommands { keep_alives, parts } =
            ForwardedCommands::parse(&commands, limits.entry_bytes_max)
                .map_err(|why| StepError::Message { from, why })?;

        // If the queue is full, drop the frame before its number is recorded. Its sender
        // retransmits it. A frame that has only keep-alives (`bytes` is 0) needs no room in the
        // queue.
        let bytes = parts.iter().map(Bytes::len).sum();
        let Some(leadership) = &self.leadership else { return Ok(()) };
        let has_room = bytes == 0 || leadership.has_room(bytes, limits.pending_bytes_max);
        if !has_room || !self.accept_forwarded_frame(from, term, number) {
            return Ok(());
        }

        if let Some(leadership) = &mut self.leadership {
            // The leader slows its proposals down only for followers that have clients, and
            // forwarding shows that `from` has some.
            leadership.forwarded(from, self.clock.now.mono);
            for keep_alive in keep_alives {
                leadership.hold_keep_alive(keep_alive);
            }
            for part in parts {
                leadership.push(part);
            }
        }
        Ok(())
    }
}

/// The validated content of a [`Forward`].
struct ForwardedCommands {
    /// The renewals of sessions and leases. The leader collects these, and logs them together.
    keep_alives: Vec<KeepAlive>,
    /// Runs of the other commands, still encoded. Each fits in an entry, unless it is a single
    /// larger command.
    parts: Vec<Bytes>,
}

impl ForwardedCommands {
    /// Validates and splits `commands`. Returns the reason if the frame must be rejected.
    fn parse(commands: &Bytes, entry_bytes_max: usize) -> Result<Self, String> {
        let mut batch = CommandBatch(commands.clone());
        let mut keep_alives = Vec::new();
        let mut parts = Vec::new();
        // The bytes of the current run, and the offset of the current command.
        let mut part = 0..0;
        let mut start = 0;
        while let Some(command) = batch.next_command() {
            let end = commands.len() - batch.0.len();
            match command {
                Ok(
                    Command::Expire { .. }
                    | Command::ReapNode { .. }
                    | Command::ReapUnused { .. }
                    | Command::PinStore { .. }
                    | Command::AwaitVoters { .. }
                    | Command::SetRecovery(_)
                    | Command::CompareStates { .. },
                ) => return Err("only the leader may create this command".into()),
                Ok(Command::KeepAlives(items)) => {
                    keep_alives.extend(items);
                    parts.push(commands.slice(part));
                    part = end..end;
                }
                // The command does not fit into the current run, so it begins the next one.
                Ok(_) if end - part.start > entry_bytes_max => {
                    parts.push(commands.slice(part));
                    part = start..end;
                }
                Ok(_) => part.end = end,
                // This command has an invalid field, so every member would skip it. It is left out,
                // and the others are kept.
                Err(CommandError::Field(_)) => {
                    parts.push(commands.slice(part));
                    part = end..end;
                }
                Err(error) => return Err(error.to_string()),
            }
            start = end;
        }
        parts.push(commands.slice(part));
        parts.retain(|part| !part.is_empty());

        if parts.iter().any(|part| part.len() > COMMAND_BYTES_MAX) {
            // Such an entry could not be replicated, and would block all later entries.
            return Err("a command is too large to be replicated".into());
        }
        Ok(Self { keep_alives, parts })
    }
}

/// Returns `true` if two lists have the same ids, in any order.
fn are_same_ids(one: &[u64], other: &[u64]) -> bool {
    one.iter().copied().collect_set() == other.iter().copied().collect_set()
}
