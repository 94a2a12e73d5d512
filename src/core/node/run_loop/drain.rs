//! Draining a node: outgoing messages, writes, and the handling of their completion
//! (docs/design/run-loop.md, "The contract").
//!
//! Inputs mostly just record work. [`Node::ready`] does that work, and returns the messages, the
//! write and the outputs that result. [`Node::confirm`] then releases whatever depended on the
//! write being durable. This file also has the ways in which a node stops.
//!
//! A batch goes *ahead* if its messages and its write are passed to the caller before the committed
//! entries are applied.

use std::mem;

use bytes::BytesMut;

#[cfg(feature = "tcp")]
use crate::base::id::NodeId;
use crate::{
    base::flow::Budget,
    core::{
        consensus::RaftWrite,
        node::{
            DiskError, Ended, Misuse, Node,
            run_loop::{
                disk::Effects,
                ready::{Garbage, Message, Ready, SnapshotWrite, Token},
            },
        },
        request::{Output, RequestError, Unknown},
        wire::{Body, SnapshotMeta},
    },
};

/// The contents of the next [`Ready`], apart from its write.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Drain {
    pub(in crate::core::node) messages: Vec<Message>,
    /// In apply order. The events of a transaction precede its response.
    pub(in crate::core::node) outputs: Vec<Output>,
    /// Obsolete state, which the caller drops on another thread.
    pub(in crate::core::node) garbage: Garbage,
    /// The allocation that the next encoded commands share.
    pub(in crate::core::node) command_block: BytesMut,
    /// The work that this drain has done.
    pub(in crate::core::node) budget: Budget,
    /// Whether there has been input since the last drain. If so, a tick must wait.
    pub(in crate::core::node) is_due: bool,
}

impl Node {
    /// Returns the next batch of work, or `None` if the node is drained.
    ///
    /// While the node [is blocked](Self::is_blocked), a batch has only events. Each drain does a
    /// bounded amount of work, after which the [`timeout`](Self::timeout) is zero if more remains.
    pub fn ready(&mut self) -> Option<Ready> {
        loop {
            if let Some(ready) = self.ready_ahead(None) {
                return Some(ready);
            }
            if !self.run_postponed_tick() {
                return mem::take(&mut self.tick_schedule.owes_batch).then(Ready::default);
            }
        }
    }

    /// Like [`ready`](Self::ready), for a host, which persists asynchronously. New entries and
    /// messages may be passed to `ahead` before committed entries are applied, so that the disk and
    /// the peers work in parallel.
    pub(crate) fn ready_ahead(&mut self, ahead: Option<&mut dyn FnMut(Ready)>) -> Option<Ready> {
        if self.calls.is_some() {
            self.next_batch_with_events(ahead)
        } else {
            self.next_batch(ahead)
        }
    }

    /// Runs the calls around the next batch.
    fn next_batch_with_events(&mut self, ahead: Option<&mut dyn FnMut(Ready)>) -> Option<Ready> {
        // Waiting events go out alone. The application must learn of a loss before the node deletes
        // the znode, and must not have to wait for a write.
        let mut events = Vec::new();
        self.with_calls(|calls, node| {
            if !calls.has_events()
                && node.ended.is_none()
                && node.disk.check(node.clock.tick).is_ok()
            {
                calls.pump(node);
            }
            events = calls.take_events();
        });
        if !events.is_empty() {
            self.drain.is_due = true;
            return Some(Ready { events, ..Ready::default() });
        }

        let batch = self.next_batch(ahead);
        let mut has_news = batch.is_some();
        let mut ready = batch.unwrap_or_default();
        self.with_calls(|calls, node| {
            has_news |= calls.route(&mut ready.outputs, node);
            // The last outputs have precise errors, so the calls end only after them.
            if let (Some(ended), true) = (&node.ended, node.drain.outputs.is_empty()) {
                calls.end(node, &ended.to_string());
            }
            ready.events = calls.take_events();
        });
        (has_news || !ready.events.is_empty()).then_some(ready)
    }

    fn next_batch(&mut self, ahead: Option<&mut dyn FnMut(Ready)>) -> Option<Ready> {
        if self.disk.is_token_dropped() {
            self.disk.forget_writes();
            self.end(Ended::TokenDropped);
        }
        if self.is_blocked() {
            return None;
        }
        // The previous batch had outputs, so its write was held back until now.
        let tick = self.clock.tick;
        if let Some(write) = self.disk.issue_held(tick) {
            return Some(Ready { write: Some(write), ..Ready::default() });
        }

        self.process_requests();
        let writes_in_flight = self.disk.writes_in_flight();
        let raft = self.drain_consensus(ahead);
        // Only a batch that has gone ahead can have issued a write so far.
        let went_ahead = self.disk.writes_in_flight() > writes_in_flight;
        self.serve_applied_state();
        self.collect_write(raft);

        let outputs = self.take_outputs();
        // Outputs depend only on durable state, so they need not wait for the next fsync. They are
        // returned without the write, which a caller might otherwise persist first.
        let write = if outputs.is_empty() { self.disk.issue_held(tick) } else { None };
        // A boot must be recorded durably before it sends any message.
        let may_send = self.admission.may_send();
        let messages = if may_send { mem::take(&mut self.drain.messages) } else { Vec::new() };
        let garbage = mem::take(&mut self.drain.garbage);

        let is_empty =
            messages.is_empty() && write.is_none() && outputs.is_empty() && garbage.is_empty();
        // The next call may have work although this batch is empty: Raft may have another batch
        // after one that went ahead, and applying may have unblocked requests that
        // `process_requests` has already passed over.
        let is_drained = is_empty
            && !went_ahead
            && !self.may_answer_from_snapshot()
            && !self.may_submit_early_request();
        if is_drained {
            self.drain.is_due = false;
            self.drain.budget = Budget::default();
            return None;
        }
        Some(Ready { messages, write, events: Vec::new(), outputs, garbage })
    }

    /// Moves the pending requests on: proposes them on the leader, and forwards them elsewhere.
    fn process_requests(&mut self) {
        // This also runs in a quarantine, so that the waiting requests time out.
        self.submit_early_requests();
        if self.is_stopped_or_quarantined() {
            return;
        }
        // An installed snapshot may include pending commands, whose entries are then never applied.
        self.answer_from_snapshot();
        // If this voter has won a tie-break, it goes on without the other one.
        self.break_tie();
        self.handle_leader_change();
        // The leader periodically has the members compare their states.
        self.propose_comparison();
        // A leader of two voters logs which processes may win the next tie-break. Neither voter can
        // go on alone until that entry is applied, so it precedes all other proposals.
        self.confirm_offer();
        // A membership change that was requested on this member goes to the leader.
        self.send_pending_change();
        self.lead();
        self.forward_to_leader();
    }

    /// Serves watches, reads and the local snapshot from the state that has been applied.
    fn serve_applied_state(&mut self) {
        // Readiness depends on how recent the applied state is.
        self.freshness.applied(self.log.applied);
        // After a snapshot was installed, a read must not show a change before the watches have
        // delivered its event.
        if self.watches.is_resuming() && !self.is_stopped_or_quarantined() {
            self.catch_up_watches();
        }
        // If the budget did not suffice for those events, the reads wait for a later drain.
        if !self.watches.is_resuming() {
            self.answer_reads();
        }
        if !self.is_stopped_or_quarantined() {
            self.catch_up_watches();
            self.continue_snapshot();
        }
    }

    fn catch_up_watches(&mut self) {
        self.watches.catch_up(&self.namespace, &mut self.drain.budget, &mut self.drain.outputs);
    }

    /// Takes the outputs for the next [`Ready`].
    ///
    /// A list of events that several watches share is expanded into outputs for each watch, except
    /// under a host, which takes such lists itself.
    fn take_outputs(&mut self) -> Vec<Output> {
        if self.hands_over_shared_events() || !self.watches.sharing.has_queued() {
            return mem::take(&mut self.drain.outputs);
        }
        // A stopped or quarantined node does not request another drain, so it must deliver all
        // events now, whatever the budget.
        let budget =
            if self.is_stopped_or_quarantined() { None } else { Some(&mut self.drain.budget) };
        self.watches.sharing.unshare(&mut self.drain.outputs, budget)
    }

    /// Returns whether a host takes the shared lists of events. It must take all of them in order,
    /// which it cannot if some belong to calls.
    pub(in crate::core::node) fn hands_over_shared_events(&self) -> bool {
        self.is_hosted && self.calls.is_none()
    }

    /// Confirms a write, and takes the messages that were waiting for it. Unlike
    /// [`ready`](Self::ready), this returns them even if a later write blocks the node.
    #[cfg(any(test, feature = "driver"))]
    pub(crate) fn confirm_and_take(&mut self, token: Token) -> Result<Vec<Message>, Misuse> {
        self.confirm(token)?;
        Ok(mem::take(&mut self.drain.messages))
    }

    /// Confirms that the write of `token` and all earlier writes are durable.
    ///
    /// The next call of [`ready`](Self::ready) returns the messages that were waiting for it.
    ///
    /// # Errors
    ///
    /// Returns [`Misuse::ForeignToken`] if the token does not belong to the oldest write in flight.
    /// If it belongs to a later write, the node stops as if the token had been dropped.
    #[doc(alias("advance", "on_persist_ready"))]
    pub fn confirm(&mut self, token: Token) -> Result<(), Misuse> {
        let effects = self.disk.redeem(token, self.clock.tick)?;
        if effects.raft && self.ended.is_none() {
            let released = self.consensus.persisted();
            // A quarantined member must neither vote nor acknowledge entries.
            if !self.is_quarantined() {
                for (to, message) in released {
                    self.send(to, Body::Raft(message));
                }
            }
            self.check_consensus();
        }
        if effects.local_record {
            self.admission.local_record_persisted();
        }
        if effects.staged {
            self.on_snapshot_staged();
        }
        if let Some(meta) = effects.install {
            self.install(&meta);
        }
        self.drain.is_due = true;
        Ok(())
    }

    /// Returns the time for which one write has blocked the node. This is zero if no write is in
    /// flight, even if the node is still blocked by [`set_withdrawn`](Self::set_withdrawn).
    #[cfg(feature = "driver")]
    pub(crate) fn blocked_for(&self) -> std::time::Duration {
        let is_writing = self.disk.writes_in_flight() > 0;
        if is_writing { self.disk.blocked_for() } else { std::time::Duration::ZERO }
    }

    /// Sets whether the node stays blocked, whatever its disk does. A member that was allowed to
    /// stop because of a hung disk must not take part again if that disk recovers.
    #[cfg(feature = "driver")]
    pub(crate) fn set_withdrawn(&mut self, is_withdrawn: bool) {
        self.disk.is_withdrawn = is_withdrawn;
    }

    #[cfg(feature = "driver")]
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.disk.is_withdrawn
    }

    /// Reports that the write of `token` failed.
    ///
    /// The node stops: it no longer votes or acknowledges entries, and every pending request fails
    /// with `Unknown`. The tokens of later writes become invalid.
    pub fn failed(&mut self, token: Token, why: impl Into<DiskError>) {
        // The token of another node, or of a forgotten write, says nothing new about this disk.
        if self.disk.redeem(token, self.clock.tick).is_ok() {
            self.disk.forget_writes();
            self.end_with_disk(why.into());
        }
        self.drain.is_due = true;
    }

    /// Reports a disk error while no write is in flight, such as the loss of durable data or a
    /// failed maintenance task. The node stops, as after [`failed`](Self::failed).
    pub fn disk_failed(&mut self, why: impl Into<DiskError>) {
        self.disk.held = None;
        self.end_with_disk(why.into());
        self.drain.is_due = true;
    }

    fn end_with_disk(&mut self, DiskError { fault, why }: DiskError) {
        self.end(Ended::DiskFailed { fault, why });
    }

    /// Stops the node because a rescued cluster has replaced its cluster.
    #[cfg(feature = "tcp")]
    pub(crate) fn end_as_replaced(&mut self, id: NodeId) {
        // The call may have been meant for a previous node with another id.
        if id == self.config.id {
            self.end(Ended::Succeeded);
        }
    }

    /// Stops the node because a thread or a task of its host has panicked.
    #[cfg(feature = "driver")]
    pub(crate) fn end_after_panic(&mut self) {
        // A panic during a write has dropped its token. The next drain reports that, and also
        // discards the messages that must not be sent.
        if !self.disk.is_token_dropped() {
            self.end(Ended::Panicked);
        }
    }

    /// Stops the node permanently, and fails all pending requests and watches.
    pub(in crate::core::node) fn end(&mut self, ended: Ended) {
        if self.ended.is_some() {
            return;
        }

        // Two kinds of stop are not logged as errors. With an anchor, every orderly stop ends with
        // the member's removal or the replacement of its cluster (`Succeeded`), and the `Member`
        // reports those stops itself if they have another cause. And a host replaces an empty node
        // whose id was rejected with one that has a new id (`rejoins_after`).
        let is_routine = self.namespace.ancestry().is_anchored
            && matches!(ended, Ended::Removed { .. } | Ended::Succeeded);
        if !is_routine && !self.rejoins_after(&ended) {
            slog::error!(self.config.logger, "this member has stopped"; "why" => %ended);
        }
        // No message may be sent once the contents of the disk are unknown.
        if matches!(ended, Ended::TokenDropped | Ended::DiskFailed { .. }) {
            self.drain.messages.clear();
        }

        // A member that removes itself may learn only by this stop that its request has succeeded.
        self.change_ended(&ended);
        self.ended = Some(ended);
        self.leadership = None;

        let zxid = self.namespace.zxid();
        self.fail_early_requests();
        self.pending.fail_all(zxid, &mut self.drain.outputs);
        for waiting in self.reads.drain_all() {
            let result = Err(RequestError::Unknown(Unknown::NodeEnded));
            self.drain.outputs.push(Output::Read { ticket: waiting.ticket, zxid, result });
        }
        self.watches.end_all(&mut self.drain.outputs);
        self.claims.detach_all();
    }

    /// Stops the node if Raft has had a fatal error.
    pub(in crate::core::node) fn check_consensus(&mut self) {
        if let Some(ended) = self.consensus.ended() {
            let why = ended.to_string();
            self.end(Ended::Consensus { why });
        }
    }

    /// Returns `true` if the node accepts no input and produces no output until a write is durable.
    ///
    /// A limited number of writes may be in flight without blocking the node, if they contain only
    /// log entries or its own snapshot. Other writes block it: a term, a vote, a received snapshot
    /// or its installation, and most changes of the local record.
    ///
    /// A write that has taken an election timeout also blocks the node, because a member with a
    /// hung disk should not be the leader. A disk that is always slow gets more time.
    pub fn is_blocked(&self) -> bool {
        self.disk.is_blocked(self.clock.tick)
    }

    /// Returns `true` if work remains although [`ready`](Self::ready) has returned `None`.
    ///
    /// Each drain has a budget for applying commands, delivering events and reading pages. Tick if
    /// a tick is due, and drain again immediately.
    pub fn has_more(&self) -> bool {
        let has_work = !self.unapplied.is_empty()
            || self.watches.wants_catch_up()
            || self.watches.sharing.has_queued()
            || self.reads.has_deferred();
        has_work && !self.is_stopped_or_quarantined() && !self.is_blocked()
    }

    /// Processes one Raft batch: queues its messages, applies its committed entries, and returns
    /// the state to persist.
    fn drain_consensus(&mut self, ahead: Option<&mut dyn FnMut(Ready)>) -> Option<RaftWrite> {
        // A founder must not vote or acknowledge entries before its bootstrap is complete.
        if self.is_stopped_or_quarantined() || !self.admission.takes_part_in_raft() {
            return None;
        }
        let Some(mut batch) = self.consensus.drain() else {
            self.check_consensus();
            // An earlier drain may have left committed entries because its budget ran out.
            if !self.is_stopped_or_quarantined() {
                self.apply_committed();
            }
            return None;
        };

        for (to, message) in batch.messages {
            self.send(to, Body::Raft(message));
        }
        for (to, meta) in batch.snapshots_needed {
            self.offer_snapshot(to, &meta);
        }
        if let Some(ahead) = ahead {
            // Without entries to apply, there is no work that the write could overlap with.
            if !batch.committed.is_empty() && self.may_go_ahead() {
                // A barrier never goes ahead. It would block the node while the caller delivers
                // responses, to which clients may react with new requests at once.
                let write = batch.write.take_if(|write| !write.barrier && write.install.is_none());
                ahead(self.take_batch_ahead(write));
            }
        }

        self.unapplied.extend(batch.committed);
        self.apply_committed();
        // Applying may have found a broken invariant, after which nothing must be written.
        if self.violation.is_some() {
            return None;
        }
        // These are the read rounds that a quorum has confirmed, each with the index that its reads
        // must wait for.
        for (context, index) in batch.reads {
            self.confirm_round(context, index);
        }
        self.check_consensus();
        batch.write
    }

    /// Returns the queued messages and the write of `raft`, for the caller to start on while the
    /// committed entries are applied.
    fn take_batch_ahead(&mut self, raft: Option<RaftWrite>) -> Ready {
        self.collect_write(raft);
        let messages = mem::take(&mut self.drain.messages);
        let write = self.disk.issue_held(self.clock.tick);
        Ready { messages, write, ..Ready::default() }
    }

    /// Returns `true` if messages may be sent, the next write would contain only Raft state, and
    /// few writes are in flight.
    fn may_go_ahead(&self) -> bool {
        self.admission.may_send()
            // A change of the local record would become part of the write.
            && !self.admission.has_local_record()
            && self.disk.next.is_empty()
            && self.disk.has_room()
    }

    /// Combines the pending snapshot steps, the local record and `raft` into the next write, and
    /// holds it until it is issued.
    fn collect_write(&mut self, raft: Option<RaftWrite>) {
        // A node that has stopped for another reason still writes, because its last write may
        // record that reason.
        let has_failed = matches!(self.ended, Some(Ended::TokenDropped | Ended::DiskFailed { .. }));
        if has_failed || self.violation.is_some() {
            return;
        }
        if let Err(violation) = self.check_and_record_write(raft.as_ref()) {
            self.end_with_violation(violation);
            return;
        }

        let mut write = mem::take(&mut self.disk.next);
        // Whether the write completes a snapshot that is being received, which is then *staged*:
        // durable, but not installed yet.
        let staged = self.transfers.incoming.is_some()
            && write.snapshot.iter().any(|step| matches!(step, SnapshotWrite::Finish { .. }));
        // Raft's state is added below. A message can depend on anything that `write` has so far, so
        // any such content makes it a barrier. The exception is this member's own snapshot, whose
        // entries the log still has.
        let own_snapshot = self.transfers.incoming.is_none() && write.only_takes_snapshot();
        let barrier = !(write.is_empty() || own_snapshot) || self.admission.needs_barrier();
        let changed = self.admission.take_local_record();
        let local_record = changed.is_some();
        write.local = changed.or(write.local);

        let mut effects = Effects {
            barrier,
            own_snapshot,
            raft: raft.is_some(),
            local_record,
            staged,
            install: None,
        };

        if let Some(raft) = raft {
            effects.barrier |= raft.barrier || raft.install.is_some();
            // The growth of the log decides when the next snapshot is due.
            self.log.schedule.growth.add(&raft.entries);
            write.entries = raft.entries;
            write.hard_state = raft.hard_state.or(write.hard_state);
            if let Some(&SnapshotMeta { index, term, .. }) = raft.install.as_ref() {
                write.snapshot.push(SnapshotWrite::Install { index, term, reset_log: true });
            }
            effects.install = raft.install;
        }

        // Raft expects a confirmation of each of its writes, even of an empty one.
        if effects.raft || !write.is_empty() {
            self.disk.held = Some((write, effects));
        }
    }
}
