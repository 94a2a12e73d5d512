//! Snapshots of this member's own, and those that go to other members or come from them
//! (docs/design/snapshots.md).

use std::mem;

use crate::{
    consensus::Replication,
    id::NodeId,
    mutant::Mutant,
    node::{
        Ended, Node, StepError,
        run_loop::ready::SnapshotWrite,
        snapshot::transfer::{Incoming, Local, Outgoing, Received, SnapshotId, Source, take_if},
    },
    wire::{Body, Chunk, SnapshotMeta},
};

impl Node {
    /// Goes on with snapshots that are on their way, and begins one when the log has grown.
    pub(in crate::node) fn tick_transfers(&mut self) {
        if self.is_quarantined() {
            return;
        }
        let resumes = !Mutant::TransferNotResumed.active();
        if resumes {
            self.tick_outgoing();
        }
        let (tick, election) = (self.clock.tick, u64::from(self.config.election_ticks));
        match &mut self.transfers.incoming {
            // The log has brought it here meanwhile.
            Some(it) if it.id.index <= self.consensus.applied_index() => self.drop_incoming(),
            Some(incoming)
                if incoming.staged.is_none()
                    && tick - incoming.asked_tick >= election
                    && resumes =>
            {
                // What was asked for, or the answer, seems to be lost.
                let from = incoming.from;
                let pull = incoming.ask(from, tick);
                self.send(from, pull);
            }
            _ => {}
        }
        self.write_snapshot();
    }

    /// Offers again what nobody pulls, gives up the log for what stalls, and lets go what is done.
    fn tick_outgoing(&mut self) {
        let stalled = u64::from(self.config.limits.transfer_ticks_max);
        let (tick, election) = (self.clock.tick, u64::from(self.config.election_ticks));
        let (mut done, mut unheard) = (Vec::new(), Vec::new());
        for (&to, outgoing) in &mut self.transfers.outgoing {
            let progress = self.leadership.as_ref().and_then(|_| self.consensus.progress(to));
            if progress.is_some_and(|it| it.matched >= outgoing.id.index) {
                done.push(to);
            } else if outgoing.awaited && outgoing.stalls(tick, stalled) {
                outgoing.awaited = false;
                self.consensus.report_snapshot(to, false);
            } else if outgoing.is_unheard(tick, election)
                && progress.is_some_and(|it| it.replication == Replication::Snapshot)
            {
                outgoing.resume(tick);
                unheard.push((to, outgoing.id));
            }
        }
        for to in done {
            self.drain.garbage.add(self.transfers.outgoing.remove(&to));
        }
        for (to, SnapshotId { index, term }) in unheard {
            self.send(to, Body::SnapshotOffer { index, term });
        }
        self.report_lost();
    }

    /// Raft sends nothing to a member for which it waits for a snapshot. There may be none any
    /// more: the member has come past it by its log, or this member was in quarantine meanwhile.
    fn report_lost(&mut self) {
        if self.leadership.is_none() {
            return;
        }
        let (consensus, outgoing) = (&mut self.consensus, &self.transfers.outgoing);
        for &to in self.membership.members.keys() {
            let waits =
                consensus.progress(to).is_some_and(|it| it.replication == Replication::Snapshot);
            if waits && !outgoing.get(&to).is_some_and(|it| it.awaited) {
                consensus.report_snapshot(to, false);
            }
        }
    }

    /// Writes on at the local snapshot, by a bounded number of chunks a tick.
    fn write_snapshot(&mut self) {
        let limits = &self.config.limits;
        let (index, chunk_bytes) = (self.log.applied, limits.snapshot_chunk_bytes);
        // On a full disk it makes room, as soon as it takes less than the log that it replaces.
        let log_bytes_min = match self.disk.usage.is_full {
            true => limits.snapshot_log_bytes.min(FULL_DISK_LOG_BYTES),
            false => limits.snapshot_log_bytes,
        };
        let due = self.log.is_snapshot_due(log_bytes_min)
            && self.disk.may_stage(self.log.snapshot_bytes, self.clock.tick);
        let idle = self.transfers.local.is_none() && self.transfers.incoming.is_none();
        if due && idle && self.consensus.applied_index() >= index {
            let Some(term) = self.consensus.term_at(index) else {
                return;
            };
            let (id, source) = (SnapshotId { index, term }, self.source());
            let log_bytes = mem::take(&mut self.log.grown_bytes);
            let mut local = Local::new(id, log_bytes, &source, chunk_bytes);
            let election = u64::from(self.config.election_ticks);
            local.hurries = self.clock.tick < OPENING_ELECTIONS * election;
            self.transfers.local = Some(local);
        }
        // The disk shall not be given more of it than it takes beside the log.
        let may_write = !self.disk.writes_own_snapshot();
        let Some(local) = self.transfers.local.as_mut().filter(|_| may_write) else {
            return;
        };
        // A member that is restarted again and again would never come to its end.
        let chunks = CHUNKS_PER_TICK * if local.hurries { HURRY } else { 1 };
        if local.write(chunks, chunk_bytes, &mut self.disk.next.snapshot) {
            let SnapshotId { index, term } = local.id;
            (self.log.snapshot_index, self.log.snapshot_bytes) = (index, local.bytes());
            let install = SnapshotWrite::Install { index, term, reset_log: false };
            self.disk.next.snapshot.push(install);
            self.disk.next.compact_to = Some(index);
            // It is of the state in use, and durable before what follows on it.
            self.identity.set_diverged_at(0);
            self.drain.garbage.add(self.transfers.local.take());
        }
    }

    /// Drops the part of the log in memory that is past its bound, unless a transfer needs it.
    pub(in crate::node) fn compact_tail(&mut self) {
        let bytes_max = self.config.limits.log_tail_bytes_max;
        if self.log.tail_bytes > bytes_max.saturating_mul(2) {
            // A transfer that lags so far behind begins anew.
            for (&to, outgoing) in self.transfers.outgoing.iter_mut().filter(|it| it.1.awaited) {
                outgoing.awaited = false;
                self.consensus.report_snapshot(to, false);
            }
        }
        let pinned = self.transfers.pinned().unwrap_or(u64::MAX);
        if let Some(to) = self.log.compact(bytes_max, pinned) {
            self.consensus.compact(to);
            // Nobody can go on after these any more.
            self.drain.garbage.add(take_if(&mut self.transfers.outgoing, |it| it.id.index < to));
        }
    }

    /// Raft wants to send a snapshot: its bytes go first, and raft's message when they are there.
    pub(in crate::node) fn offer_snapshot(&mut self, to: NodeId, meta: &SnapshotMeta) {
        let (first, tick) = (self.consensus.first_index(), self.clock.tick);
        let matched = self.consensus.progress(to).map_or(0, |it| it.matched);
        let helps = |index: u64| index + 1 >= first && index > matched;
        let kept = self.transfers.outgoing.get_mut(&to).filter(|it| helps(it.id.index));
        let SnapshotId { index, term } = match kept {
            Some(outgoing) => {
                outgoing.resume(tick);
                outgoing.id
            }
            None if meta.index == self.log.applied => {
                let id = SnapshotId { index: meta.index, term: meta.term };
                let chunk_bytes = self.config.limits.snapshot_chunk_bytes;
                let outgoing = Outgoing::new(id, self.source(), chunk_bytes, tick);
                self.drain.garbage.add(self.transfers.outgoing.insert(to, outgoing));
                id
            }
            None => {
                // What would be frozen here is not what raft's metadata names: it asks again.
                return self.consensus.report_snapshot(to, false);
            }
        };
        self.send(to, Body::SnapshotOffer { index, term });
    }

    /// The bytes of the frozen state are those at `applied`.
    pub(in crate::node) fn source(&self) -> Source {
        Source {
            frozen: self.namespace.freeze(),
            cluster: self.config.cluster,
            membership: self.membership.clone(),
        }
    }

    /// A leader has no log for this member, and holds a snapshot for it.
    pub(in crate::node) fn take_offer(&mut self, from: NodeId, id: SnapshotId) {
        // Once raft has the leader's word for what is staged, nothing takes its place.
        if id.index <= self.consensus.applied_index() || self.consensus.installs() {
            return;
        }
        if !self.disk.may_stage(0, self.clock.tick) {
            // It is offered again, and there may be room then.
            return;
        }
        let (tick, asker) = (self.clock.tick, (from, self.consensus.term()));
        let patience = u64::from(self.config.election_ticks) * PATIENCE_ELECTIONS;
        if let Some(incoming) = &mut self.transfers.incoming {
            let same = incoming.id == id;
            let answer = if incoming.durable {
                if !same && incoming.told != Some(asker) {
                    // It may not know yet that its own is not needed.
                    incoming.told = Some(asker);
                    incoming.progress_tick = tick;
                }
                Some(incoming.staged_body())
            } else if same && incoming.staged.is_none() {
                Some(incoming.ask(from, tick))
            } else {
                None
            };
            // What is on its way, or here, is nearer than what would begin now.
            let kept = same || tick - incoming.progress_tick < patience;
            answer.into_iter().for_each(|answer| self.send(from, answer));
            if kept {
                return;
            }
        }
        self.drop_incoming();
        let local = self.transfers.local.take();
        // If this one never comes, the log has grown by that much all the same.
        let log_bytes = local.as_ref().map_or(0, |local| local.log_bytes);
        self.log.grown_bytes = self.log.grown_bytes.saturating_add(log_bytes);
        self.drain.garbage.add(local);
        let SnapshotId { index, term } = id;
        self.disk.next.snapshot.push(SnapshotWrite::Begin { index, term });
        let mut incoming = Incoming::new(from, id, self.config.cluster, tick);
        self.send(from, incoming.ask(from, tick));
        self.transfers.incoming = Some(incoming);
    }

    pub(in crate::node) fn take_chunk(
        &mut self,
        from: NodeId,
        chunk: Chunk,
    ) -> Result<(), StepError> {
        let Some(incoming) = self.transfers.incoming.as_mut() else {
            return Ok(());
        };
        match incoming.receive(chunk, self.clock.tick) {
            Received::Stale => {}
            Received::More(write) => {
                self.disk.next.snapshot.push(write);
                let pull = incoming.ask(from, self.clock.tick);
                self.send(from, pull);
            }
            Received::Finished(writes) => self.disk.next.snapshot.extend(writes),
            Received::Corrupt(why) => {
                self.drop_incoming();
                let why = format!("its snapshot is damaged: {why}");
                return Err(StepError::Message { from, why });
            }
        }
        Ok(())
    }

    /// Says that the disk had no room for a snapshot, or the process no descriptors: of the write
    /// that is told next all is durable but that. Whoever persists writes calls it before
    /// [`persisted`](Self::persisted). Nothing is lost: the log stays, and another one is begun
    /// when there is room.
    pub fn snapshot_dropped(&mut self) {
        self.drop_staging();
        self.log.demand_snapshot(self.config.limits.snapshot_log_bytes);
        let election = u64::from(self.config.election_ticks);
        self.disk.stages_at = self.clock.tick + election * REFUSED_ELECTIONS;
        self.drain.is_due = true;
    }

    /// Drops what was received of a snapshot, here and on the disk.
    fn drop_incoming(&mut self) {
        if self.transfers.incoming.is_some() {
            self.drop_staging();
        }
    }

    /// Drops the snapshot that is being received or written, here and on the disk.
    pub(in crate::node) fn drop_staging(&mut self) {
        let (incoming, local) = (self.transfers.incoming.take(), self.transfers.local.take());
        if incoming.is_none() && local.is_none() {
            return;
        }
        self.consensus.expect_snapshot(None);
        // Up to its install a snapshot of this member's own goes on, and the log is cut for it.
        let steps = &mut self.disk.next.snapshot;
        let is_install = |step: &SnapshotWrite| matches!(step, SnapshotWrite::Install { .. });
        steps.truncate(steps.iter().rposition(is_install).map_or(0, |at| at + 1));
        steps.push(SnapshotWrite::Discard);
        self.drain.garbage.add(Some((incoming, local)));
    }

    /// The snapshot that was received is whole and durable: the leader may tell raft.
    pub(in crate::node) fn staged(&mut self) {
        let Some(incoming) = &mut self.transfers.incoming else {
            return;
        };
        let Some((namespace, _)) = incoming.staged.as_deref() else {
            return;
        };
        if let Some(other) = namespace.parameters().other_interval(&self.config.parameters()) {
            // Before it is acknowledged: this member would keep time otherwise.
            return self.end(Ended::OtherParameters(other));
        }
        incoming.durable = true;
        let (sender, body) = (incoming.from, incoming.staged_body());
        let SnapshotId { index, term } = incoming.id;
        self.consensus.expect_snapshot(Some((index, term)));
        self.send(self.consensus.leader().unwrap_or(sender), body);
    }
}

/// Chunks of the local snapshot that one tick writes: 10 MiB a second by default. Clients notice
/// twice as many.
const CHUNKS_PER_TICK: usize = 8;
/// So many times as fast a snapshot is written that was due soon after the opening,
const HURRY: usize = 16;
/// within so many election timeouts.
const OPENING_ELECTIONS: u64 = 10;
/// Election timeouts after which a snapshot is tried again for which there was no room.
const REFUSED_ELECTIONS: u64 = 10;
/// Bytes of the log after which a snapshot is written on a full disk.
const FULL_DISK_LOG_BYTES: usize = 1 << 20;
/// Election timeouts that a snapshot may make no progress before another takes its place.
const PATIENCE_ELECTIONS: u64 = 3;
