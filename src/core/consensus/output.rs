//! The output of consensus: messages, writes and committed entries, in an order that is safe across
//! a crash (docs/design/run-loop.md, "The contract").
//!
//! Each of raft's `Ready`s becomes a [`RaftBatch`]. Messages that depend on the batch's write are
//! held back, and [`Consensus::persisted`] returns them once that write is durable.

use std::mem;

use raft::{
    RawNode, Ready,
    eraftpb::{Entry, Message, MessageType},
};

use crate::{
    base::{id::NodeId, mutant::Mutant},
    core::wire::{EntryKind, HardState, LogEntry, RaftMessage, SnapshotMeta},
};

use super::{Consensus, appends::merge_appends, convert, is_append, membership::Members};

/// The output of one call to `drain`.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct RaftBatch {
    /// Messages that can be sent immediately.
    pub(crate) messages: Vec<(NodeId, RaftMessage)>,
    /// The peers that need a snapshot, each with a position from which the log can continue. No
    /// message has been sent to them.
    pub(crate) snapshots_needed: Vec<(NodeId, SnapshotMeta)>,
    /// The data to persist. Afterwards call `persisted`, once for each write and in order.
    pub(crate) write: Option<RaftWrite>,
    /// Committed, locally durable entries. Apply them in order, before any install in `write`.
    pub(crate) committed: Vec<LogEntry>,
    /// The context and read index of each read. Serve it once that index is applied.
    pub(crate) reads: Vec<([u8; 16], u64)>,
}

/// The data that must be persisted in full, in the order snapshot, entries, hard state.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct RaftWrite {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) entries: Vec<LogEntry>,
    /// The staged snapshot to make current, discarding the log before it.
    pub(crate) install: Option<SnapshotMeta>,
    /// Whether all input is blocked until this write is durable.
    pub(crate) barrier: bool,
}

/// A write in flight.
pub(super) struct InFlightWrite {
    /// The sequence number of raft's `Ready`, by which raft is told that the write is durable.
    number: u64,
    /// The hard state that is durable once this write is.
    hard_state: HardState,
    /// The messages that may be sent only once this write is durable.
    held: Vec<(NodeId, RaftMessage)>,
    /// `Some` if raft gets no input until this write is durable.
    barrier: Option<Barrier>,
}

impl InFlightWrite {
    pub(super) fn is_barrier(&self) -> bool {
        self.barrier.is_some()
    }
}

/// The parts of a barrier write that are passed back to raft only once they are durable.
struct Barrier {
    ready: Ready,
    entries: Vec<Entry>,
    install: Option<(SnapshotMeta, Members)>,
}

/// The output that raft returns when it learns that a barrier is durable.
#[derive(Default)]
pub(super) struct Released {
    messages: Vec<Message>,
    committed: Vec<Entry>,
}

impl Consensus {
    /// Returns the next batch of output, or `None` if there is none or a barrier is in flight.
    pub(crate) fn drain(&mut self) -> Option<RaftBatch> {
        if self.is_blocked() {
            return None;
        }
        // A follower that suspects its leader to be dead may campaign now, and the winner of a
        // tie-break may propose the demotion of the other voter. A write in flight may have delayed
        // either. They run first, so that their output is part of this batch.
        self.act_on_suspicion();
        self.demote_overruled_partner();
        let mut batch = RaftBatch::default();
        // A `Ready` may contain nothing for the caller, for example if only the role has changed.
        while batch.is_empty() {
            let released = mem::take(&mut self.released);
            let has_released = !released.messages.is_empty() || !released.committed.is_empty();
            if !has_released && !self.call("has_ready", |raw| raw.has_ready())? {
                return None;
            }
            let ready = self.call("ready", RawNode::ready)?;
            self.process_ready(&mut batch, released, ready);
            if self.ended.is_some() {
                return None;
            }
        }
        Some(batch)
    }

    /// Marks the oldest write in flight as durable, and returns the messages that were held for it.
    pub(crate) fn persisted(&mut self) -> Vec<(NodeId, RaftMessage)> {
        let Some(write) = self.in_flight.pop_front() else {
            return Vec::new();
        };
        self.durable = write.hard_state;
        match write.barrier {
            Some(barrier) => self.barrier_persisted(barrier),
            None => {
                self.call("persisted", |raw| raw.on_persist_ready(write.number));
            }
        }
        // `settle` updates the state that depends on the durable log, such as whether a node that
        // has lost entries may vote again.
        self.settle();
        // A node that has stopped must not vote or acknowledge any more.
        if self.ended.is_some() { Vec::new() } else { write.held }
    }

    /// Passes a durable barrier back to raft, and then the membership changes that were applied
    /// while the barrier was in flight.
    fn barrier_persisted(&mut self, barrier: Barrier) {
        let Barrier { ready, entries, install } = barrier;
        let light_ready = self.call("persisted", |raw| {
            let index = install.as_ref().map(|(meta, _)| meta.index);
            if let Some((meta, members)) = install {
                raw.mut_store().install(&meta, members);
            }
            raw.mut_store().append(entries);
            let light_ready = raw.advance_append(ready);
            if let Some(index) = index {
                // An installed snapshot counts as applied.
                raw.advance_apply_to(index);
            }
            light_ready
        });
        if let Some(mut light_ready) = light_ready {
            self.released.messages.extend(light_ready.take_messages());
            self.released.committed.extend(light_ready.take_committed_entries());
            for (index, change) in mem::take(&mut self.deferred_changes) {
                self.apply_change_to_raft(index, change);
            }
        }
    }

    /// Distributes a `Ready` between the batch and, if it has anything to persist, a new write.
    fn process_ready(&mut self, batch: &mut RaftBatch, released: Released, mut ready: Ready) {
        let raft = &self.raw.raft;
        let vote = if Mutant::VoteForgotten.active() { 0 } else { raft.vote };
        let hard_state = HardState::new(raft.term, vote, raft.raft_log.committed);
        let changes_term_or_vote =
            (hard_state.term, hard_state.vote) != (self.durable.term, self.durable.vote);

        let entries = ready.take_entries();
        let install = self.take_install(&ready);
        let committed = released.committed.into_iter().chain(ready.take_committed_entries());
        batch.committed.extend(committed.map(convert::entry_from_raft));
        batch.take_reads(&mut ready);
        let held = self.take_messages(batch, released.messages, &mut ready, changes_term_or_vote);

        // A new commit index alone needs no write, unless it commits a membership change.
        let saves_change = self.has_unsaved_change(&batch.committed);
        if !changes_term_or_vote && entries.is_empty() && install.is_none() && !saves_change {
            self.advance_without_write(batch, ready, held);
            return;
        }

        let is_barrier =
            changes_term_or_vote || (install.is_some() && !Mutant::InstallNoBarrier.active());
        let saves_hard_state = hard_state != self.durable && !Mutant::TermForgotten.active();
        batch.write = Some(RaftWrite {
            hard_state: if saves_hard_state { Some(hard_state) } else { None },
            entries: entries.iter().cloned().map(convert::entry_from_raft).collect(),
            install: install.as_ref().map(|(meta, _)| meta.clone()),
            barrier: is_barrier,
        });

        // raft gets a barrier back only once it is durable, but continues during any other write.
        let number = ready.number();
        let barrier = if is_barrier {
            Some(Barrier { ready, entries, install })
        } else {
            self.call("append", |raw| {
                raw.mut_store().append(entries);
                raw.advance_append_async(ready);
            });
            None
        };
        debug_assert!(!self.is_blocked(), "a write follows a barrier that is not durable");
        self.in_flight.push_back(InFlightWrite { number, hard_state, held, barrier });
    }

    /// Puts the messages that may be sent at once into `batch`, and returns those that must wait
    /// for a write. `released` are messages from before `ready`.
    fn take_messages(
        &mut self,
        batch: &mut RaftBatch,
        released: Vec<Message>,
        ready: &mut Ready,
        changes_term_or_vote: bool,
    ) -> Vec<(NodeId, RaftMessage)> {
        let mut messages = ready.take_messages();
        messages.splice(0..0, released);
        let mut messages = merge_appends(messages);
        // raft resends a large append for each response to a heartbeat, which would fill the link.
        self.drop_repeated_probes(&mut messages);

        // Despite the name, these are the messages that raft wants sent only after the write.
        let mut held = ready.take_persisted_messages();
        if changes_term_or_vote {
            // Hold all messages: after a crash, a leader could forget a term that is not durable,
            // along with the messages it sent in it (docs/design/run-loop.md, "The contract").
            held.splice(0..0, mem::take(&mut messages));
        } else if held.iter().any(is_heartbeat_response) {
            // Heartbeat responses acknowledge only the term, so they need not wait.
            let (now, later): (Vec<_>, Vec<_>) = held.into_iter().partition(is_heartbeat_response);
            messages.extend(now);
            held = later;
        }
        // These deliberate bugs send the held messages before the write is durable.
        let mutant =
            if changes_term_or_vote { Mutant::VoteBeforeSync } else { Mutant::AckBeforeSync };
        if mutant.active() {
            messages.append(&mut held);
        }

        let bytes_max = self.options.message_bytes_max;
        batch.messages = batch.convert_messages(messages, bytes_max);
        let mut held = batch.convert_messages(held, bytes_max);
        self.annotate_leader_messages(batch.messages.iter_mut().chain(&mut held));
        held
    }

    /// Advances raft past a `Ready` that has nothing to persist. A new commit index is saved with
    /// the next write.
    fn advance_without_write(
        &mut self,
        batch: &mut RaftBatch,
        ready: Ready,
        held: Vec<(NodeId, RaftMessage)>,
    ) {
        // The `held` responses may acknowledge entries of the last write in flight, so they must
        // wait for that write.
        match self.in_flight.back_mut() {
            Some(last) => last.held.extend(held),
            None => batch.messages.extend(held),
        }
        let number = ready.number();
        let all_durable = self.in_flight.is_empty();
        self.call("advance", |raw| {
            raw.advance_append_async(ready);
            if all_durable {
                // This also tells raft that all earlier writes are durable, so it must not be
                // called while one is in flight.
                raw.on_persist_ready(number);
            }
        });
    }

    /// Returns whether `committed` has a membership change above the commit index of the last
    /// write. A restart would undo that change, and the previous voters may no longer exist.
    fn has_unsaved_change(&self, committed: &[LogEntry]) -> bool {
        let saved = self.in_flight.back().map_or(self.durable, |write| write.hard_state).commit;
        committed.iter().any(|entry| entry.kind == EntryKind::Membership && entry.index > saved)
    }

    /// Adds two fields that raft does not have to a leader's appends and heartbeats. With the
    /// leader's durable index, a follower can later detect that the leader's store was rolled back.
    /// The index that the slowest member has reached tells the follower which entries to keep in
    /// memory.
    fn annotate_leader_messages<'a>(
        &self,
        messages: impl Iterator<Item = &'a mut (NodeId, RaftMessage)>,
    ) {
        for (_, message) in messages {
            let is_from_leader =
                is_append(message) || message.kind == MessageType::MsgHeartbeat as u32;
            if is_from_leader && message.term == self.term() {
                message.durable = self.durable_index();
                message.needed_after = self.needed_after;
            }
        }
    }

    /// Returns the snapshot that `ready` installs, if any, and clears `staged`, which named that
    /// snapshot as received and ready to install.
    fn take_install(&mut self, ready: &Ready) -> Option<(SnapshotMeta, Members)> {
        if ready.snapshot().is_empty() {
            return None;
        }
        let meta = convert::snapshot_from_raft(ready.snapshot().get_metadata());
        // raft takes its membership from the snapshot, which includes all changes up to this index.
        self.snapshot_members_index = self.snapshot_members_index.max(meta.index);
        self.staged = None;
        // The snapshot may cover changes of the voters, which void the confirmation: the log entry
        // that names the two voters that may try a tie-break.
        self.forget_confirmation();
        let members = Members { voters: meta.voters.clone(), learners: meta.learners.clone() };
        Some((meta, members))
    }
}

impl RaftBatch {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Converts raft's messages. Snapshot messages are recorded in `snapshots_needed` instead.
    fn convert_messages(
        &mut self,
        mut messages: Vec<Message>,
        bytes_max: usize,
    ) -> Vec<(NodeId, RaftMessage)> {
        // raft visits its peers in the order of a hash table, which differs between targets.
        messages.sort_by_key(|message| message.to);
        let mut converted = Vec::with_capacity(messages.len());
        for message in messages {
            match NodeId::new(message.to) {
                Some(to) if message.has_snapshot() => {
                    let meta = message.get_snapshot().get_metadata();
                    self.snapshots_needed.push((to, convert::snapshot_from_raft(meta)));
                }
                _ => convert::outgoing(message, bytes_max, &mut converted),
            }
        }
        converted
    }

    /// Takes the reads that a quorum has confirmed. `read_index` gives every read a context of 16
    /// bytes.
    fn take_reads(&mut self, ready: &mut Ready) {
        for read in ready.take_read_states() {
            if let Ok(context) = <[u8; 16]>::try_from(read.request_ctx.as_slice()) {
                self.reads.push((context, read.index));
            }
        }
    }
}

fn is_heartbeat_response(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeatResponse
}
