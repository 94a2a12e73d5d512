//! The methods of [`Node`] that start its own (*local*) snapshots, and drive the transfers of
//! snapshots between members (docs/design/snapshots.md).
//!
//! The disk stages one snapshot at a time, so a member either writes its own or receives the
//! leader's, and the leader's takes precedence. A member may send several snapshots meanwhile.
//!
//! Dropping a frozen state can take long, so it goes to `drain.garbage`.

use crate::{
    base::{
        id::{Lineage, NodeId},
        mutant::Mutant,
    },
    core::{
        consensus::Replication,
        namespace::Decoder,
        node::{
            Ended, Node, StepError,
            run_loop::ready::SnapshotWrite,
            snapshot::{
                incoming::{IncomingSnapshot, Received},
                outgoing::OutgoingSnapshot,
                pace::ChunkPace,
                schedule::{CHUNKS_PER_TICK, VoterRank},
                transfer::{Local, SnapshotId, SnapshotSource},
            },
        },
        wire::{Body, Chunk, SnapshotMeta},
    },
};

impl Node {
    /// Advances the snapshots in progress, and starts a local one if the log has grown enough.
    pub(in crate::core::node) fn tick_transfers(&mut self) {
        // The state has diverged, and must be neither saved nor sent.
        if self.is_quarantined() {
            return;
        }
        if !Mutant::TransferNotResumed.active() {
            self.tick_outgoing();
        }
        self.tick_incoming();
        // A transfer that has ended no longer needs the entries in memory.
        let newly_applied = 0;
        self.compact_tail(newly_applied);
        self.start_snapshot();
        if let Some(local) = &mut self.transfers.local {
            // The faster the log grows, the faster the snapshot is written. The pace counts the
            // node's writes, to spread the chunks of a tick evenly over them.
            let grown_bytes = self.log.schedule.growth.data_bytes;
            let log_chunks = grown_bytes / self.config.limits.snapshot_chunk_bytes;
            local.pace.tick(self.disk.writes_issued(), log_chunks);
        }
    }

    /// Drops the incoming snapshot if it is no longer needed, and repeats an unanswered pull.
    fn tick_incoming(&mut self) {
        let Some(incoming) = &mut self.transfers.incoming else {
            return;
        };
        if incoming.id.index <= self.consensus.applied_index() {
            // This member has caught up through the log in the meantime.
            self.drop_incoming();
            return;
        }

        let tick = self.clock.tick;
        let election_ticks = u64::from(self.config.election_ticks);
        // A snapshot that is `decoded` has arrived completely, and needs no further pull.
        let is_overdue = incoming.decoded.is_none() && incoming.is_overdue(tick, election_ticks);
        if is_overdue && !Mutant::TransferNotResumed.active() {
            // The request or its response appears to have been lost.
            let from = incoming.from;
            let pull = incoming.pull_from(from, tick);
            self.send(from, pull);
        }
    }

    /// Repeats unanswered offers, stops retaining the log for inactive transfers, and drops
    /// finished ones.
    fn tick_outgoing(&mut self) {
        let inactive_ticks_max = u64::from(self.config.limits.transfer_ticks_max);
        let tick = self.clock.tick;
        let election_ticks = u64::from(self.config.election_ticks);
        let mut done = Vec::new();
        let mut unanswered = Vec::new();
        for (&to, outgoing) in &mut self.transfers.outgoing {
            // A former leader keeps serving its transfers, but no longer knows the peer's progress.
            let progress =
                if self.leadership.is_some() { self.consensus.progress(to) } else { None };
            if progress.is_some_and(|progress| progress.matched >= outgoing.id.index) {
                done.push(to);
            } else if outgoing.is_awaited_by_raft && outgoing.is_inactive(tick, inactive_ticks_max)
            {
                // The transfer itself is kept,
                // so that it can be resumed if the peer returns.
                outgoing.is_awaited_by_raft = false;
                self.consensus.report_failed_snapshot(to);
            } else if outgoing.is_unanswered(tick, election_ticks)
                && progress.is_some_and(|progress| progress.replication == Replication::Snapshot)
            {
                outgoing.resume(tick);
                unanswered.push((to, outgoing.id));
            }
        }

        for to in done {
            self.drain.garbage.add(self.transfers.outgoing.remove(&to));
        }
        for (to, SnapshotId { index, term }) in unanswered {
            self.send(to, Body::SnapshotOffer { index, term });
        }
        self.report_lost_transfers();
    }

    /// Reports a failure to Raft for each peer that is waiting for a snapshot that no longer
    /// exists. Raft would otherwise send that peer nothing. This happens if the peer has caught up
    /// through the log, or if this member was quarantined in the meantime.
    fn report_lost_transfers(&mut self) {
        if self.leadership.is_none() {
            return;
        }
        let consensus = &mut self.consensus;
        let outgoing = &self.transfers.outgoing;
        for &to in self.membership.members.keys() {
            let is_waiting = consensus
                .progress(to)
                .is_some_and(|progress| progress.replication == Replication::Snapshot);
            if is_waiting && !outgoing.get(&to).is_some_and(|transfer| transfer.is_awaited_by_raft)
            {
                consensus.report_failed_snapshot(to);
            }
        }
    }

    /// Starts a local snapshot, if one is due.
    fn start_snapshot(&mut self) {
        let index = self.log.applied;
        let tick = self.clock.tick;
        let is_staging = self.transfers.local.is_some() || self.transfers.incoming.is_some();
        // A snapshot is the state after one whole entry of the local log. A large entry is applied
        // in steps, and a state that was copied from a peer can be ahead of the log.
        let is_at_log_entry = !self.is_within_entry() && self.consensus.applied_index() >= index;
        let is_possible = !is_staging
            && index > self.log.snapshot_index
            && is_at_log_entry
            && self.disk.may_stage(self.log.schedule.snapshot_bytes, tick);
        if !is_possible {
            return;
        }
        let Some(term) = self.consensus.term_at(index) else {
            return;
        };

        let rank = self.rank();
        let schedule = &mut self.log.schedule;
        // Unless the snapshot is urgent, the voters take turns, in time slots by their rank.
        if !schedule.is_urgent(&self.config, rank, self.disk.usage.is_full)
            && !schedule.poll_slot(&self.config, rank, tick, self.clock.now.wall_ms)
        {
            return;
        }
        schedule.started(tick);

        let chunk_bytes = self.config.limits.snapshot_chunk_bytes;
        let mut local =
            Local::new(SnapshotId { index, term }, &self.snapshot_source(), chunk_bytes);
        // At the normal rate, a member that restarts often would never finish a snapshot.
        let is_starting = tick < STARTUP_ELECTIONS * u64::from(self.config.election_ticks);
        let chunks_per_tick = CHUNKS_PER_TICK * if is_starting { STARTUP_SPEEDUP } else { 1 };
        local.pace = ChunkPace::new(chunks_per_tick, self.disk.writes_issued());
        self.transfers.local = Some(local);
    }

    /// Returns this member's position among the voters, if it is one.
    fn rank(&self) -> Option<VoterRank> {
        let voters = self.membership.members.iter().filter(|(_, member)| member.voter);
        let position = voters.clone().position(|(id, _)| *id == self.config.id)?;
        Some(VoterRank { position: position as u64, voters: voters.count() as u64 })
    }

    /// Writes the chunks of the local snapshot that are due, once the previous ones are written.
    pub(in crate::core::node) fn continue_snapshot(&mut self) {
        if self.disk.writes_own_snapshot() {
            return;
        }
        let Some(local) = &mut self.transfers.local else {
            return;
        };
        let chunks = local.pace.take(self.disk.writes_issued());
        let chunk_bytes = self.config.limits.snapshot_chunk_bytes;
        let is_complete = local.write(chunks, chunk_bytes, &mut self.disk.next.snapshot);
        if is_complete {
            let SnapshotId { index, term } = local.id;
            self.log.snapshot_index = index;
            self.log.schedule.snapshot_bytes = local.bytes();
            // Unlike a snapshot from the leader, this one leaves the entries after it in the log.
            self.disk.next.snapshot.push(SnapshotWrite::Install { index, term, reset_log: false });
            self.disk.next.compact_to = Some(index);
            // This snapshot replaces any diverged one on disk, so the durable flag of a divergence
            // is cleared. The snapshot reaches the disk before the
            // cleared flag does.
            self.admission.clear_divergence();
            self.drain.garbage.add(self.transfers.local.take());
        }
    }

    /// Handles Raft's request to send a snapshot. The data is transferred first, and Raft's message
    /// is sent once the peer has it.
    pub(in crate::core::node) fn offer_snapshot(&mut self, to: NodeId, meta: &SnapshotMeta) {
        let first_index = self.consensus.first_index();
        let tick = self.clock.tick;
        let matched = self.consensus.progress(to).map_or(0, |progress| progress.matched);
        let is_within_entry = self.is_within_entry();

        // An earlier transfer is resumed, so that its progress is not lost. It is useful only if
        // the log still continues from its snapshot, and the peer has not passed that index.
        let earlier = self.transfers.outgoing.get_mut(&to);
        let resumable = earlier
            .filter(|outgoing| outgoing.id.index + 1 >= first_index && outgoing.id.index > matched);
        let SnapshotId { index, term } = match resumable {
            Some(outgoing) => {
                outgoing.resume(tick);
                outgoing.id
            }
            None if meta.index == self.log.applied && !is_within_entry => {
                let id = SnapshotId { index: meta.index, term: meta.term };
                let outgoing =
                    OutgoingSnapshot::new(id, self.snapshot_source(), &self.config, tick);
                self.drain.garbage.add(self.transfers.outgoing.insert(to, outgoing));
                id
            }
            None => {
                // The current state does not match Raft's metadata. Raft will request a snapshot
                // again.
                self.consensus.report_failed_snapshot(to);
                return;
            }
        };
        self.send(to, Body::SnapshotOffer { index, term });
    }

    /// Returns an immutable copy of the present state, which shares its memory with the original.
    pub(in crate::core::node) fn snapshot_source(&self) -> SnapshotSource {
        SnapshotSource {
            frozen: self.namespace.freeze(),
            cluster: self.config.cluster,
            membership: self.membership.clone(),
        }
    }

    /// Handles a snapshot offer from a leader that no longer has the entries this member needs.
    pub(in crate::core::node) fn handle_snapshot_offer(&mut self, from: NodeId, id: SnapshotId) {
        // The staged snapshot must not be replaced once Raft has started to install it.
        if self.consensus.is_installing() {
            return;
        }
        // The answer precedes the first chunk, unless it is lost.
        self.ask_for_unknown_release(from);
        let SnapshotId { index, term } = id;
        if index <= self.consensus.applied_index() {
            // The leader has missed an acknowledgement, and sends no entries until the transfer
            // ends, so this member answers as if it had staged the snapshot. The checksum can be
            // 0, because no release reads it.
            if !self.is_quarantined() {
                self.send(from, Body::SnapshotStaged { index, term, crc: 0 });
            }
            return;
        }
        let is_staged = self.transfers.incoming.as_ref().is_some_and(|incoming| incoming.durable);
        // The size of the snapshot is not known yet, so this only checks that there is any space.
        // The leader repeats the offer, and there may be free space by then.
        if !is_staged && !self.disk.may_stage(0, self.clock.tick) {
            return;
        }

        let keeps_transfer = self.answer_offer_during_transfer(from, id);
        if !keeps_transfer {
            self.start_receiving(from, id);
        }
    }

    /// Answers an offer that arrives while a snapshot is being received or is staged. Returns
    /// `true` if there is such a snapshot, and it is kept in preference to starting anew.
    fn answer_offer_during_transfer(&mut self, from: NodeId, offered: SnapshotId) -> bool {
        let Some(incoming) = &mut self.transfers.incoming else {
            return false;
        };
        let tick = self.clock.tick;
        let election_ticks = u64::from(self.config.election_ticks);
        let is_same = incoming.id == offered;

        // A sender keeps one transfer for each peer, so it no longer serves the earlier one. During
        // a wait for that one, the log could outgrow the offered snapshot too, again and again.
        let is_withdrawn = incoming.from == from && offered.index > incoming.id.index;
        if is_withdrawn && incoming.decoded.is_none() {
            return false;
        }

        let mut answer = None;
        if incoming.durable {
            let leader = (from, self.consensus.term());
            if !is_same && incoming.notified_leader != Some(leader) {
                // This leader may not know of the staged snapshot yet, so it gets time to use it.
                incoming.notified_leader = Some(leader);
                incoming.progress_tick = tick;
            }
            answer = Some(incoming.staged_message());
        } else if is_same && incoming.decoded.is_none() {
            // A sender repeats its offer even while copies of earlier chunks are arriving. Another
            // pull would then only queue more copies.
            if incoming.is_overdue(tick, election_ticks) || incoming.from != from {
                answer = Some(incoming.pull_from(from, tick));
            }
        }

        // A transfer that is in progress or complete finishes sooner than a new one.
        let is_kept =
            is_same || tick - incoming.progress_tick < election_ticks * INACTIVE_ELECTIONS;
        if let Some(answer) = answer {
            self.send(from, answer);
        }
        is_kept
    }

    /// Abandons any snapshot that is being staged, and pulls the first chunk of snapshot `id`.
    fn start_receiving(&mut self, from: NodeId, id: SnapshotId) {
        let SnapshotId { index, term } = id;
        let tick = self.clock.tick;
        self.drop_incoming();
        let local = self.transfers.local.take();
        if local.is_some() {
            // Keep the local snapshot due, in case the offered one never arrives.
            self.log.schedule.demand();
        }
        self.drain.garbage.add(local);

        self.disk.next.snapshot.push(SnapshotWrite::Begin { index, term });
        // The new tree shares its unchanged znodes with the present one, which saves memory.
        let decoder = Decoder::new(self.config.cluster).sharing(&self.namespace);
        let mut incoming = IncomingSnapshot::new(from, id, decoder, tick);
        self.send(from, incoming.pull_from(from, tick));
        self.transfers.incoming = Some(incoming);
    }

    /// Handles a chunk of the incoming snapshot, and pulls the next one.
    pub(in crate::core::node) fn handle_snapshot_chunk(
        &mut self,
        from: NodeId,
        chunk: Chunk,
    ) -> Result<(), StepError> {
        // The chunk is pulled again.
        if self.ask_for_unknown_release(from) {
            return Ok(());
        }
        let Some(incoming) = self.transfers.incoming.as_mut() else {
            return Ok(());
        };
        match incoming.receive(chunk, self.clock.tick, &mut self.disk.next.snapshot) {
            // The leader is notified of a finished snapshot only once that is durable.
            Received::NoProgress | Received::Finished => {}
            Received::More => {
                let pull = incoming.pull_from(from, self.clock.tick);
                self.send(from, pull);
            }
            Received::Corrupt(why) => {
                self.drop_incoming();
                let why = format!("received a damaged snapshot: {why}");
                return Err(StepError::Message { from, why });
            }
        }
        Ok(())
    }

    /// Reports that a snapshot could not be written for lack of disk space or file descriptors.
    ///
    /// Call this before [`confirm`](Self::confirm) if everything in that write is durable
    /// except for the snapshot. No data is lost: the log is retained, and a new snapshot is started
    /// when there is enough space.
    pub fn snapshot_dropped(&mut self) {
        self.drop_staging();
        self.log.demand_snapshot();
        let election_ticks = u64::from(self.config.election_ticks);
        self.disk.next_staging_tick = self.clock.tick + election_ticks * RETRY_ELECTIONS;
        // Like any other input, this call must be followed by a drain before the next tick.
        self.drain.is_due = true;
    }

    /// Discards the incoming snapshot, in memory and on disk.
    fn drop_incoming(&mut self) {
        if self.transfers.incoming.is_some() {
            self.drop_staging();
        }
    }

    /// Discards the snapshot that is being received or written, in memory and on disk.
    pub(in crate::core::node) fn drop_staging(&mut self) {
        let incoming = self.transfers.incoming.take();
        let local = self.transfers.local.take();
        if incoming.is_none() && local.is_none() {
            return;
        }
        self.consensus.expect_snapshot(None);

        // Keep the steps up to a queued install, because the log is compacted for that snapshot.
        let steps = &mut self.disk.next.snapshot;
        let install = steps.iter().rposition(|step| matches!(step, SnapshotWrite::Install { .. }));
        steps.truncate(install.map_or(0, |position| position + 1));
        steps.push(SnapshotWrite::Discard);
        self.drain.garbage.add(Some((incoming, local)));
    }

    /// Notifies the leader that the received snapshot is complete and durable, so that it can send
    /// Raft's snapshot message.
    pub(in crate::core::node) fn on_snapshot_staged(&mut self) {
        let Some(incoming) = &mut self.transfers.incoming else {
            return;
        };
        // The snapshot whose write has completed may have been replaced by another transfer since.
        let Some((namespace, _)) = incoming.decoded.as_deref() else {
            return;
        };
        if let Some(other) = namespace.parameters().other_interval(&self.config.parameters()) {
            // Stop before acknowledging, because this member would measure time differently.
            self.end(Ended::OtherParameters(other));
            return;
        }
        let own = self.config.zookeeper_zxid;
        let imported = Lineage::imported_zxid(&namespace.ancestry().predecessors);
        if let Some(imported) = imported.filter(|imported| *imported < own) {
            // Stop before acknowledging, so that this member never counts towards the majority
            // that the imported cluster needs in order to serve.
            self.end(Ended::StaleImport { imported, own });
            return;
        }

        incoming.durable = true;
        let sender = incoming.from;
        let body = incoming.staged_message();
        let SnapshotId { index, term } = incoming.id;
        // Raft accepts the leader's snapshot message only for the snapshot that is staged.
        self.consensus.expect_snapshot(Some((index, term)));
        // The leader may have changed during the transfer, and only the current one can finish it.
        self.send(self.consensus.leader().unwrap_or(sender), body);
    }
}

/// The factor by which a snapshot is written faster if it was due soon after startup.
const STARTUP_SPEEDUP: usize = 16;
/// The length of that startup period, in election timeouts.
const STARTUP_ELECTIONS: u64 = 10;
/// The delay before retrying a snapshot that failed for lack of space, in election timeouts.
const RETRY_ELECTIONS: u64 = 10;
/// The election timeouts without progress after which an incoming snapshot may be replaced.
const INACTIVE_ELECTIONS: u64 = 3;
