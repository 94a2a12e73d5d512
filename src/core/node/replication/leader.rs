//! The leader's duties: proposing entries, the replicated clock, keep-alives and expiry
//! (docs/design/sessions.md, "Keep-alives" and "Replicated time").
//!
//! The leader collects its own and forwarded commands in a buffer, and proposes them in batches. It
//! holds keep-alives back until the next *renewal*, a periodic entry with the newest keep-alive of
//! each lease and the expiries that are due.

use std::{mem, time::Duration};

use bytes::Bytes;

use crate::{
    base::{
        collections::{SlabMap, SmallMap},
        config::Config,
        id::{LeaseId, NodeId, SessionId, StoreId},
        mutant::Mutant,
        release::Release,
        time::{Now, as_micros},
    },
    core::{
        command::{Command, CommandBatch, Entry, KEEP_ALIVES_MAX, KeepAlive},
        consensus::{Consensus, Replication},
        node::{
            Node,
            cluster::changes::AskedChanges,
            replication::{
                delays::Delays,
                gate::Gate,
                pace::{self, ProposalPace},
                reaper::Reaper,
            },
        },
        wire::{DigestReport, FRAME_BYTES_MAX},
    },
};

/// The state of a leader during one term.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    /// The tick at which this member became the leader.
    pub(in crate::core::node) since_tick: u64,
    /// Whether the first tick of this leader has passed.
    has_ticked: bool,
    /// Elapsed time that has not been proposed yet.
    pub(crate) unproposed_us: u64,
    /// The recent delays of the loop. Expiries are postponed by their length.
    delays: Delays,
    pub(super) gate: Gate,
    /// The time since this leader's first commit in its term, or `None` before that commit.
    since_commit_us: Option<u64>,
    /// Batches of length-prefixed commands for the next entries.
    buffer: Vec<Bytes>,
    /// The total size of `buffer`.
    buffer_bytes: usize,
    /// The number of batches at the front of `buffer` that do not wait for a slow member.
    urgent_count: usize,
    /// Decides whether the commands of clients wait for a slow member.
    pace: ProposalPace,
    /// The number of ticks at which commands have waited for a slow member.
    paced_ticks: u64,
    /// The newest keep-alive of each session and lease since the last renewal.
    held_keep_alives: SlabMap<(SessionId, Option<LeaseId>), KeepAlive>,
    /// The time since the last renewal.
    pub(in crate::core::node) since_renewal_us: u64,
    /// Whether keep-alives may arrive that have already waited for the previous leader, or for a
    /// closed gate. They are proposed without waiting for the next renewal.
    expects_resent_keep_alives: bool,
    /// Whether a whole tick has passed since the held keep-alives were last queued.
    has_ticked_since_queueing: bool,
    /// Decides when expired TTL znodes and empty containers are removed.
    pub(in crate::core::node) reaper: Reaper,
    /// The index after which the slowest member lacks entries, as the previous leader has reported
    /// it. A member that has not answered this leader yet is assumed to have the log up to it.
    pub(in crate::core::node) inherited_needed_after: Option<u64>,
    /// The release to which this leader has proposed to upgrade the cluster.
    proposed_release: Option<Release>,
    /// The last count that this leader has proposed in `Command::AwaitVoters`.
    awaited_voters: Option<u32>,
    /// The store ids that this leader has proposed to record in the log.
    proposed_pins: SmallMap<NodeId, StoreId>,
    /// The log index at which this leader last proposed to compare the members' state digests.
    comparison_index: u64,
    /// The target of the leadership transfer that this member requested in order to shut down.
    pub(in crate::core::node) successor: Option<NodeId>,
    pub(in crate::core::node) changes: AskedChanges,
}

impl Leadership {
    /// Creates the state of a new leader. Keep-alives can be in flight only if the state
    /// `has_deadlines`.
    pub(in crate::core::node) fn begin(tick: u64, has_deadlines: bool) -> Self {
        Self { since_tick: tick, expects_resent_keep_alives: has_deadlines, ..Self::default() }
    }

    /// Advances time by `passed_us`, as measured by the local clock.
    pub(in crate::core::node) fn elapse(&mut self, passed_us: u64, config: &Config) {
        // The first tick began before this member became the leader.
        if !self.has_ticked {
            return;
        }
        self.unproposed_us += passed_us;
        self.since_renewal_us += passed_us;
        self.delays.elapse(passed_us, config);
        if let Some(since) = &mut self.since_commit_us {
            // A delay counts as two ticks at most. Resent keep-alives need turns of the loop to
            // arrive, and not only time, and expiries must not begin before they have.
            *since += passed_us.min(2 * as_micros(config.tick_interval));
        }
    }

    /// Records a tick, whose time has already [elapsed](Self::elapse).
    pub(crate) fn tick(&mut self, committed_in_term: bool) {
        // The first tick may follow the election at once, so it does not count as a whole one.
        if !mem::replace(&mut self.has_ticked, true) {
            return;
        }
        self.has_ticked_since_queueing = true;
        self.reaper.tick();
        if committed_in_term {
            self.since_commit_us.get_or_insert(0);
        }
    }

    /// Drops the time that has passed behind a closed gate, in which no lease could be renewed.
    /// Afterwards the members get as much time for their keep-alives as under a new leader.
    pub(super) fn stop_time(&mut self) {
        self.unproposed_us = 0;
        self.since_commit_us = None;
        self.expects_resent_keep_alives = true;
    }

    /// Returns an entry without commands, if more time is waiting than one entry can carry. That
    /// limit is an election timeout.
    fn take_clock_entry(&mut self, now: Now, config: &Config) -> Option<Bytes> {
        let advance_us_max = as_micros(config.election_timeout());
        // Time beyond one entry's limit plus the longest slow turn (`turn_time_max`) accumulates
        // only while nothing can be proposed. No lease can be renewed then, so that excess is
        // dropped instead of counting against the leases.
        self.unproposed_us =
            self.unproposed_us.min(advance_us_max + as_micros(config.turn_time_max()));
        // Half a tick of tolerance keeps the jitter of ticks from causing an additional entry.
        if self.unproposed_us <= advance_us_max + as_micros(config.tick_interval) / 2 {
            return None;
        }
        self.unproposed_us -= advance_us_max;
        Some(Entry::encode(advance_us_max, now.wall_ms, &[]))
    }

    /// Returns whether `bytes` more can be buffered. An empty buffer accepts any size, because an
    /// oversized batch would otherwise be resent forever.
    pub(crate) fn has_room(&self, bytes: usize, bytes_max: usize) -> bool {
        self.buffer_bytes == 0 || self.buffer_bytes + bytes <= bytes_max
    }

    /// Returns the size of the next batch, which an entry must take whole.
    pub(super) fn next_bytes(&self) -> usize {
        self.buffer.first().map_or(0, Bytes::len)
    }

    /// Buffers commands for the next entry.
    pub(crate) fn push(&mut self, commands: Bytes) {
        self.buffer_bytes += commands.len();
        self.buffer.push(commands);
    }

    /// Records that the follower `from` has forwarded something.
    pub(crate) fn forwarded(&mut self, from: NodeId, now: Duration) {
        self.pace.forwarded(from, now);
    }

    /// Records that the connection from the follower `from` has closed.
    pub(crate) fn disconnected(&mut self, from: NodeId) {
        self.pace.disconnected(from);
    }

    /// Holds a keep-alive until the next renewal.
    pub(crate) fn hold_keep_alive(&mut self, keep_alive: KeepAlive) {
        let key = (keep_alive.session, keep_alive.lease);
        let newest = self.held_keep_alives.entry(key).or_insert(keep_alive);
        if (keep_alive.epoch, keep_alive.number) > (newest.epoch, newest.number) {
            *newest = keep_alive;
        }
    }

    /// Proposes, once, to record a member's store id in the log.
    pub(crate) fn pin(&mut self, node: NodeId, store: StoreId) {
        if self.proposed_pins.insert(node, store) != Some(store) {
            // Queue it first, so that it is part of the next entry.
            self.push_urgent(Command::PinStore { node, store }.encode());
        }
    }

    /// Makes sure that another entry follows, also in an idle cluster.
    pub(in crate::core::node) fn propose_empty_entry(&mut self) {
        self.push_urgent(Command::KeepAlives(Vec::new()).encode());
    }

    /// Proposes, once, to upgrade the cluster to the rules of `release`.
    pub(in crate::core::node) fn propose_release(&mut self, release: Release) {
        if self.proposed_release.is_none_or(|proposed| proposed < release) {
            self.proposed_release = Some(release);
            self.push_urgent(Command::RaiseRelease { origin: None, release }.encode());
        }
    }

    /// Proposes the first commands of a new cluster: the upgrade to `release`, followed by
    /// `limits`, which needs the rules of that release.
    pub(in crate::core::node) fn propose_founding(&mut self, release: Release, limits: &Command) {
        if self.proposed_release.is_none() {
            // Urgent commands are put at the front, so the upgrade ends up before this one.
            self.push_urgent(limits.encode());
        }
        self.propose_release(release);
    }

    /// Proposes, once, the number of voters that a restored cluster waits for.
    pub(in crate::core::node) fn await_voters(&mut self, count: u32) {
        if self.awaited_voters.replace(count) != Some(count) {
            self.push(Command::AwaitVoters { count }.encode());
        }
    }

    /// Proposes a state comparison unless one is in flight. `applied_comparison` is the index of
    /// the last comparison whose command was applied.
    pub(crate) fn propose_comparison(&mut self, applied_comparison: u64, report: DigestReport) {
        if self.comparison_index <= applied_comparison {
            let DigestReport { index, version, digest } = report;
            self.comparison_index = index;
            self.push(Command::CompareStates { index, version, digest }.encode());
        }
    }

    /// Queues the held keep-alives, followed by the expiries in `due`, at the front of the next
    /// entry. Call this when [`Leadership::renewal_due`] returns `true`.
    pub(crate) fn renew(&mut self, due: Vec<LeaseId>) {
        self.since_renewal_us = 0;
        self.queue_held_keep_alives(due);
    }

    /// Queues the keep-alives that were resent to this new leader, without waiting for its first
    /// renewal. Those of distant members arrive later than others, so it does so once per tick
    /// until one renewal interval after its first commit.
    fn queue_resent_keep_alives(&mut self, renewal_us: u64) {
        if self.is_past_grace_period(renewal_us) {
            self.expects_resent_keep_alives = false;
        }
        if self.expects_resent_keep_alives
            && self.has_ticked_since_queueing
            && !self.held_keep_alives.is_empty()
        {
            self.queue_held_keep_alives(Vec::new());
        }
    }

    /// Returns whether one renewal interval has passed since this leader's first commit. Until
    /// then, members may still be resending their keep-alives to it.
    fn is_past_grace_period(&self, renewal_us: u64) -> bool {
        self.since_commit_us.is_some_and(|since| since >= renewal_us)
    }

    /// Puts the held keep-alives and the expiries in `due` at the front of the buffer. The
    /// keep-alives go first, because an expiry has no effect on a lease that was just renewed.
    fn queue_held_keep_alives(&mut self, due: Vec<LeaseId>) {
        self.has_ticked_since_queueing = false;
        let mut commands = Vec::new();
        if !self.held_keep_alives.is_empty() {
            let held: Vec<KeepAlive> =
                mem::take(&mut self.held_keep_alives).into_values().collect();
            let parts = held.chunks(KEEP_ALIVES_MAX);
            commands.extend(parts.map(|part| Command::KeepAlives(part.to_vec()).encode()));
        }
        commands.extend(due.into_iter().map(|lease| Command::Expire { lease }.encode()));

        self.buffer_bytes += commands.iter().map(Bytes::len).sum::<usize>();
        self.urgent_count += commands.len();
        self.buffer.splice(0..0, commands);
    }

    /// Returns the data of the next entry, with at most `entry_bytes_max` bytes of commands unless
    /// a single batch is larger. If `is_clock_due` is set, returns an entry even without commands.
    pub(crate) fn take_entry(
        &mut self,
        entry_bytes_max: usize,
        now: Now,
        is_clock_due: bool,
    ) -> Option<Bytes> {
        let proposable = self.proposable(now);
        if proposable.is_empty() && !is_clock_due {
            return None;
        }
        let count = count_fitting(proposable, entry_bytes_max);
        let parts: Vec<Bytes> = self.buffer.drain(..count).collect();
        self.urgent_count = self.urgent_count.saturating_sub(count);
        self.buffer_bytes -= parts.iter().map(Bytes::len).sum::<usize>();
        debug_assert!(self.urgent_count <= self.buffer.len(), "urgent batches are in the buffer");

        let advance_us = self.unproposed_us;
        if !Mutant::TicksCarriedTwice.active() {
            self.unproposed_us = 0;
        }
        Some(Entry::encode(advance_us, now.wall_ms, &parts))
    }

    fn has_proposals(&self, now: Now) -> bool {
        !self.proposable(now).is_empty()
    }

    /// Returns the batches that need not wait for a slow member.
    fn proposable(&self, now: Now) -> &[Bytes] {
        let is_paced = self.pace.waits_for(now.mono).is_some();
        if is_paced { &self.buffer[..self.urgent_count] } else { &self.buffer }
    }

    /// Puts `commands` at the front of the buffer, where they do not wait for a slow member.
    fn push_urgent(&mut self, commands: Bytes) {
        if !commands.is_empty() {
            self.buffer_bytes += commands.len();
            self.urgent_count += 1;
            self.buffer.insert(0, commands);
        }
    }

    /// Returns whether keep-alives, expiries and the clock are due to be proposed. An idle cluster
    /// without deadlines proposes nothing.
    pub(crate) fn renewal_due(&self, renewal_us: u64, has_deadlines: bool) -> bool {
        let is_needed = has_deadlines || !self.held_keep_alives.is_empty();
        self.since_renewal_us >= renewal_us && is_needed && !Mutant::NoClockEntries.active()
    }
}

impl Node {
    /// Proposes local and forwarded commands, and starts read rounds, if this member is the leader.
    pub(in crate::core::node) fn lead(&mut self) {
        if self.leadership.is_none() {
            return;
        }
        // This precedes the gate, because a sole voter that has stopped serving must still pin the
        // learner that is to succeed it (see `suspension`).
        self.pin_successor();
        // Behind a closed gate, another cluster may have replaced this one.
        let is_open = self.update_gate();
        if !is_open && !Mutant::ReadsPassGate.active() {
            return;
        }
        self.buffer_local_commands();
        self.update_pace();
        // While the disk or the followers lag, commands accumulate into fewer, larger entries.
        if is_open && self.has_room_to_propose() {
            self.propose_waiting();
        }
        // Until a leader has committed an entry of its term, its commit index may be stale.
        if self.consensus.committed_in_term() {
            if let Some(request) = self.begin_round() {
                // A refusal loses no read: the response to a later round also confirms this one.
                let _ = self.consensus.read_index(request.context);
            }
        }
        self.check_consensus();
    }

    /// Moves the commands and keep-alives of this member's own clients to the leader's buffer.
    fn buffer_local_commands(&mut self) {
        if !self.pending.has_outbox() {
            return;
        }
        // A cluster that was restored from a backup takes no writes until it has enough voters.
        let is_in_service = self.waits_after_restore().is_none();
        let Some(leadership) = &mut self.leadership else { return };
        // If the buffer is full, commands stay in the bounded pending queue and need no resend.
        let has_room = leadership.buffer_bytes < self.config.limits.pending_bytes_max;
        // `following.term` is this leader's own term. `reads` is needed because a session's write
        // may have to wait for the earlier reads of that session.
        let outbox = self.pending.take_outbox(
            self.following.term,
            has_room && is_in_service,
            &mut self.reads,
        );
        for command in outbox.commands {
            leadership.push(command);
        }
        for keep_alive in outbox.keep_alives {
            leadership.hold_keep_alive(keep_alive);
        }
    }

    /// Passes the progress of the followers to the [`ProposalPace`].
    fn update_pace(&mut self) {
        let Some(leadership) = &mut self.leadership else { return };
        let others = self.membership.members.keys().filter(|id| **id != self.config.id);
        let followers = others.filter_map(|&id| Some((id, streamed_index(&self.consensus, id)?)));
        // `queue_time` is the time for which entries may queue ahead of a renewal.
        leadership.pace.update(followers, self.clock.now.mono, self.namespace.queue_time());
    }

    /// Returns whether the disk and the uncommitted log both have room for the next entry. That
    /// entry may be filled up to `entry_bytes_max`, or consist of a single larger batch.
    fn has_room_to_propose(&self) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        let next_bytes = leadership.next_bytes();
        self.disk.has_room()
            && next_bytes < self.disk.room_for_entries()
            && self.consensus.has_room(next_bytes.max(self.config.limits.entry_bytes_max))
    }

    /// Returns the time after which the next renewal is due. It is half a tick less than the
    /// renewal interval, so that the nearest tick performs the renewal although ticks are never
    /// exactly on time.
    pub(in crate::core::node) fn renewal_due_us(&self) -> u64 {
        self.namespace.renewal_us().saturating_sub(as_micros(self.config.tick_interval) / 2)
    }

    /// Proposes the buffered commands, and any keep-alives and expiries that are due.
    fn propose_waiting(&mut self) {
        let is_clock_due = self.queue_maintenance();
        self.propose_entries(is_clock_due);
    }

    /// Queues the keep-alives, the expiries and the removals of znodes that are due. Returns
    /// whether a renewal was due, which needs an entry even if there is no command.
    fn queue_maintenance(&mut self) -> bool {
        let renewal_due_us = self.renewal_due_us();
        let Some(leadership) = &mut self.leadership else {
            return false;
        };
        let renewal_us = self.namespace.renewal_us();
        // Deadlines are compared with the clock less the recent delays, in which no keep-alive
        // could be taken.
        let clock_us = self.namespace.clock_us() + leadership.unproposed_us;
        let clock_us = clock_us.saturating_sub(leadership.delays.total_us());

        let is_renewal_due = leadership.renewal_due(renewal_due_us, self.namespace.has_deadlines());
        if is_renewal_due {
            let mut due = Vec::new();
            // Give the members one renewal interval to send keep-alives to the new leader.
            if leadership.is_past_grace_period(renewal_us) {
                due = self.namespace.due(clock_us, self.config.limits.expiries_max);
                // This makes the reaper search for due znodes on every tick, until none is left.
                leadership.reaper.activate();
            }
            leadership.renew(due);
        }
        leadership.queue_resent_keep_alives(renewal_us);

        // Removals queue behind the client commands that already wait.
        let removals = leadership.reaper.next_batch(&self.namespace, clock_us, &self.config);
        for command in removals {
            leadership.push(command);
        }
        is_renewal_due
    }

    /// Proposes the buffered commands for as long as there is room. If `is_clock_due` is set,
    /// proposes an entry even without commands, to advance the clock.
    fn propose_entries(&mut self, mut is_clock_due: bool) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let bytes_max = self.config.limits.entry_bytes_max;
        let now = self.clock.now;
        // On a full disk, a write that does not fit would block the node.
        let mut room = self.disk.room_for_entries();

        if self.namespace.has_deadlines() && (is_clock_due || leadership.has_proposals(now)) {
            // The entries that only carry time precede the commands, so that time from before a
            // request does not shorten the lease that it grants.
            while let Some(entry) = leadership.take_clock_entry(now, &self.config) {
                room = room.saturating_sub(entry.len());
                // The time of a refused entry is lost.
                let _ = self.consensus.propose(entry);
            }
        }

        while self.consensus.has_room(bytes_max.max(leadership.next_bytes()))
            && leadership.next_bytes() < room
        {
            let bytes_max = bytes_max.min(room);
            let Some(entry) = leadership.take_entry(bytes_max, now, is_clock_due) else {
                return;
            };
            is_clock_due = false;
            room = room.saturating_sub(entry.len());
            debug_assert!(entry.len() < FRAME_BYTES_MAX, "an entry must fit into one frame");
            if self.consensus.propose(entry.clone()).is_err() {
                // The time that the entry carried is lost. The commands return to the front of the
                // buffer, which keeps their order, and wait for capacity or for the next leader.
                if let Ok(Entry { commands: CommandBatch(commands), .. }) = Entry::decode(entry) {
                    leadership.push_urgent(commands);
                }
                return;
            }
            let index = self.consensus.last_index();
            leadership.pace.proposed(index, entry.len() as u64, now.mono, &self.config);
        }
    }

    /// Updates the time for which each slow follower has held up the commands of clients, and logs
    /// warnings about such followers.
    pub(in crate::core::node) fn tick_pace(&mut self) {
        let Some(leadership) = &mut self.leadership else { return };
        // Only a follower to which entries are streamed can hold up commands. One whose log Raft is
        // still searching, or that gets a snapshot, cannot.
        leadership.pace.retain(|id| streamed_index(&self.consensus, id).is_some());
        let now = self.clock.now.mono;
        let paced_batches = &leadership.buffer[leadership.urgent_count..];
        if pace::is_backlog(paced_batches.iter().map(Bytes::len)) {
            leadership.pace.tick_backlog(&self.membership.voters(), now, &self.config);
        }

        let members = &self.membership.members;
        for member in leadership.pace.tick_holdups(|id| members.contains_key(&id), now) {
            slog::warn!(self.config.logger, "a member falls behind because it receives writes \
                more slowly than a quorum does, and its sessions may expire: check its link and \
                its disk"; "member" => %member);
        }

        if leadership.buffer.is_empty() {
            return;
        }
        let Some(slowest) = leadership.pace.waits_for(now) else { return };
        leadership.paced_ticks += 1;
        // The warning is logged once per term, when the waits add up to a request timeout.
        if leadership.paced_ticks == u64::from(self.config.limits.request_ticks_max) {
            slog::warn!(self.config.logger, "writes wait for a member that receives them more \
                slowly than a quorum does: check its link and its disk"; "member" => %slowest);
        }
    }

    /// Proposes the store ids that the log has not recorded yet, if this member is the leader.
    pub(in crate::core::node) fn pin_members(&mut self) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        for (&id, member) in &self.membership.members {
            if member.store.is_some() {
                continue;
            }
            // The admission knows the store of each member from which it has accepted a frame.
            if let Some(pin) = self.admission.pin(id) {
                leadership.pin(id, pin.store);
            }
        }
    }
}

/// Returns the last index that `follower` has acknowledged, if entries are streamed to it.
fn streamed_index(consensus: &Consensus, follower: NodeId) -> Option<u64> {
    let progress = consensus.progress(follower)?;
    if progress.replication != Replication::Replicate {
        return None;
    }
    Some(progress.matched)
}

/// Returns how many leading parts fit into `bytes_max`, but at least one unless `parts` is empty.
pub(in crate::core::node) fn count_fitting(parts: &[Bytes], bytes_max: usize) -> usize {
    let mut bytes = 0;
    for (count, part) in parts.iter().enumerate() {
        bytes += part.len();
        if bytes > bytes_max {
            return count.max(1);
        }
    }
    parts.len()
}

#[cfg(test)]
mod tests;
