//! The leader's duties: proposing entries, the replicated clock, keep-alives and expiry.
//!
//! Time advances through the log (docs/design/sessions.md, "Replicated time"). An entry carries the
//! time that no earlier proposal of this leader in this term has carried. A dropped proposal loses
//! its time, and a leader's first tick does not count. The replicated clock may therefore run
//! slow, but never fast.

use std::{collections::BTreeMap, mem, time::Duration};

use bytes::Bytes;

use crate::{
    command::{Batch, Command, Entry, KEEP_ALIVES_MAX, KeepAlive},
    config::Config,
    consensus::{Consensus, Replication},
    id::{LeaseId, NodeId, SessionId, StoreId},
    mutant::Mutant,
    node::{
        Node,
        replication::{
            delays::Delays,
            pace::{self, Pace},
            reaper::Reaper,
        },
    },
    release::Release,
    time::{Now, as_micros},
    wire::{DigestReport, FRAME_BYTES_MAX},
};

/// The state of a leader during one term.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    /// The tick at which this member became the leader.
    pub(in crate::node) since_tick: u64,
    ticked: bool,
    /// Elapsed time that has not been proposed yet.
    pub(crate) waiting_us: u64,
    delays: Delays,
    /// The time since this leader's first commit in its term, or `None` before that commit.
    since_commit_us: Option<u64>,
    /// Batches of length-prefixed commands for the next entries.
    buffer: Vec<Bytes>,
    buffer_bytes: usize,
    /// The number of batches at the front of `buffer` that do not wait for a slow member.
    urgent: usize,
    pace: Pace,
    /// The number of ticks at which commands have waited for a slow member.
    paced_ticks: u64,
    /// The newest keep-alive of each session and lease since the last renewal.
    held: BTreeMap<(SessionId, Option<LeaseId>), KeepAlive>,
    pub(in crate::node) since_renewal_us: u64,
    /// Whether keep-alives may arrive that have already waited for the previous leader.
    expects_resent: bool,
    /// Whether a whole tick has passed since the held keep-alives were last queued.
    has_ticked_since_queueing: bool,
    pub(in crate::node) reaper: Reaper,
    /// The index after which a member that has not answered this leader yet may lack entries.
    pub(in crate::node) inherited: Option<u64>,
    /// The release to which this leader has proposed to upgrade the cluster.
    raised: Option<Release>,
    /// The last count that it has proposed in `Command::AwaitVoters`.
    awaited_voters: Option<u32>,
    /// The store ids that this leader has proposed to record in the log.
    pins: BTreeMap<NodeId, StoreId>,
    /// The index of the last state comparison proposed.
    comparing: u64,
    /// The target of the leadership transfer that this member requested in order to shut down.
    pub(in crate::node) heir: Option<NodeId>,
}

impl Leadership {
    pub(in crate::node) fn begin(tick: u64, has_deadlines: bool) -> Self {
        Self { since_tick: tick, expects_resent: has_deadlines, ..Self::default() }
    }

    /// Advances time by `passed_us`, as measured by the local clock.
    pub(in crate::node) fn elapse(&mut self, passed_us: u64, config: &Config) {
        // The first tick began before this member became the leader.
        if !self.ticked {
            return;
        }
        self.waiting_us += passed_us;
        self.since_renewal_us += passed_us;
        self.delays.elapse(passed_us, config);
        if let Some(since) = &mut self.since_commit_us {
            // Resent keep-alives need turns, and not only time, to get here.
            *since += passed_us.min(2 * as_micros(config.tick_interval));
        }
    }

    /// Records a tick, whose time has already [elapsed](Self::elapse).
    pub(crate) fn tick(&mut self, committed_in_term: bool) {
        if !mem::replace(&mut self.ticked, true) {
            return;
        }
        self.has_ticked_since_queueing = true;
        self.reaper.tick();
        if committed_in_term {
            self.since_commit_us.get_or_insert(0);
        }
    }

    /// Returns an entry without commands, if more time is waiting than one entry can carry.
    fn take_clock_entry(&mut self, now: Now, config: &Config) -> Option<Bytes> {
        let advance_us_max = as_micros(config.election_timeout());
        // More accumulates only while nothing can be proposed, and so nothing can be renewed.
        self.waiting_us = self.waiting_us.min(advance_us_max + as_micros(config.turn_time_max()));
        if self.waiting_us <= advance_us_max + as_micros(config.tick_interval) / 2 {
            return None;
        }
        self.waiting_us -= advance_us_max;
        Some(Entry::encode(advance_us_max, now.wall_ms, &[]))
    }

    /// Returns whether `bytes` more can be buffered. An empty buffer accepts any size, because an
    /// oversized batch would otherwise be resent forever.
    pub(crate) fn has_room(&self, bytes: usize, bytes_max: usize) -> bool {
        self.buffer_bytes == 0 || self.buffer_bytes + bytes <= bytes_max
    }

    /// Returns the size of the next batch, which an entry must take whole.
    fn next_bytes(&self) -> usize {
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
    pub(crate) fn hold(&mut self, keep_alive: KeepAlive) {
        let of = (keep_alive.session, keep_alive.lease);
        let newest = self.held.entry(of).or_insert(keep_alive);
        if (keep_alive.epoch, keep_alive.number) > (newest.epoch, newest.number) {
            *newest = keep_alive;
        }
    }

    /// Proposes, once, to record a member's store id in the log.
    pub(crate) fn pin(&mut self, node: NodeId, store: StoreId) {
        if self.pins.insert(node, store) != Some(store) {
            // Queue it first, so that it is part of the next entry.
            self.put_first(Command::PinStore { node, store }.encode());
        }
    }

    /// Proposes, once, to upgrade the cluster to the rules of `release`.
    pub(in crate::node) fn raise(&mut self, release: Release) {
        if self.raised.is_none_or(|raised| raised < release) {
            self.raised = Some(release);
            self.put_first(Command::RaiseRelease { origin: None, release }.encode());
        }
    }

    /// Proposes `limits` as the first command of a new cluster, after the rules that it needs.
    pub(in crate::node) fn found(&mut self, release: Release, limits: &Command) {
        if self.raised.is_none() {
            self.put_first(limits.encode());
        }
        self.raise(release);
    }

    /// Proposes, once, the number of voters that a restored cluster waits for.
    pub(in crate::node) fn await_voters(&mut self, count: u32) {
        if self.awaited_voters.replace(count) != Some(count) {
            self.push(Command::AwaitVoters { count }.encode());
        }
    }

    /// Proposes a state comparison unless one is in flight. `asked` is the index of the last
    /// comparison whose command was applied.
    pub(crate) fn compare(&mut self, asked: u64, report: DigestReport) {
        if self.comparing <= asked {
            let DigestReport { index, version, digest } = report;
            self.comparing = index;
            self.push(Command::CompareStates { index, version, digest }.encode());
        }
    }

    /// Queues the held keep-alives, followed by the expiries in `due`, at the front of the next
    /// entry. Call this when [`Leadership::renewal_due`] returns `true`.
    pub(crate) fn renew(&mut self, due: Vec<LeaseId>) {
        self.since_renewal_us = 0;
        self.queue_held(due);
    }

    /// Queues the keep-alives that were resent to this new leader, without waiting for its first
    /// renewal. Those of distant members arrive later than others, so it does so once per tick
    /// until one renewal interval after its first commit.
    fn renew_resent(&mut self, renewal_us: u64) {
        self.expects_resent &= self.since_commit_us.is_none_or(|since| since < renewal_us);
        if self.expects_resent && self.has_ticked_since_queueing && !self.held.is_empty() {
            self.queue_held(Vec::new());
        }
    }

    fn queue_held(&mut self, due: Vec<LeaseId>) {
        self.has_ticked_since_queueing = false;
        let mut commands = Vec::new();
        if !self.held.is_empty() {
            let held: Vec<KeepAlive> = mem::take(&mut self.held).into_values().collect();
            let parts = held.chunks(KEEP_ALIVES_MAX);
            commands.extend(parts.map(|part| Command::KeepAlives(part.to_vec()).encode()));
        }
        commands.extend(due.into_iter().map(|lease| Command::Expire { lease }.encode()));
        self.buffer_bytes += commands.iter().map(Bytes::len).sum::<usize>();
        self.urgent += commands.len();
        self.buffer.splice(0..0, commands);
    }

    /// Returns the data of the next entry, with at most `entry_bytes_max` bytes of commands unless
    /// a single batch is larger. If `clock_due` is set, returns an entry even without commands.
    pub(crate) fn take_entry(
        &mut self,
        entry_bytes_max: usize,
        now: Now,
        clock_due: bool,
    ) -> Option<Bytes> {
        let available = self.available(now);
        if available.is_empty() && !clock_due {
            return None;
        }
        let count = fitting(available, entry_bytes_max);
        let parts: Vec<Bytes> = self.buffer.drain(..count).collect();
        self.urgent = self.urgent.saturating_sub(count);
        self.buffer_bytes -= parts.iter().map(Bytes::len).sum::<usize>();
        let advance_us = self.waiting_us;
        if !Mutant::TicksCarriedTwice.active() {
            self.waiting_us = 0;
        }
        Some(Entry::encode(advance_us, now.wall_ms, &parts))
    }

    fn has_proposals(&self, now: Now) -> bool {
        !self.available(now).is_empty()
    }

    /// Returns the batches that need not wait for a slow member.
    fn available(&self, now: Now) -> &[Bytes] {
        let is_paced = self.pace.waits_for(now.mono).is_some();
        if is_paced { &self.buffer[..self.urgent] } else { &self.buffer }
    }

    fn put_first(&mut self, commands: Bytes) {
        if !commands.is_empty() {
            self.buffer_bytes += commands.len();
            self.urgent += 1;
            self.buffer.insert(0, commands);
        }
    }

    /// Returns whether keep-alives, expiries and the clock are due to be proposed.
    pub(crate) fn renewal_due(&self, renewal_us: u64, any_deadline: bool) -> bool {
        let wanted = any_deadline || !self.held.is_empty();
        self.since_renewal_us >= renewal_us && wanted && !Mutant::NoClockEntries.active()
    }
}

impl Node {
    /// Proposes local and forwarded commands, and starts read rounds, if this member is the leader.
    pub(in crate::node) fn lead(&mut self) {
        let is_in_service = self.waits_after_restore().is_none();
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        if self.pending.has_outbox() {
            // If the buffer is full, commands stay in the bounded pending queue and need no resend.
            let has_room = leadership.buffer_bytes < self.config.limits.pending_bytes_max;
            let outbox = self.pending.take_outbox(
                self.following.term,
                has_room && is_in_service,
                &mut self.reads,
            );
            outbox.commands.into_iter().for_each(|part| leadership.push(part));
            outbox.keep_alives.into_iter().for_each(|keep_alive| leadership.hold(keep_alive));
        }
        let others = self.membership.members.keys().filter(|id| **id != self.config.id);
        let followers = others.filter_map(|&id| Some((id, streamed(&self.consensus, id)?)));
        leadership.pace.update(followers, self.clock.now.mono, self.namespace.queue_time());
        // While the disk or the followers lag, commands accumulate into fewer, larger entries.
        let next_bytes = leadership.next_bytes();
        if self.disk.has_room()
            && next_bytes < self.disk.room_for_entries()
            && self.consensus.has_room(next_bytes.max(self.config.limits.entry_bytes_max))
        {
            self.propose_waiting();
        }
        if self.consensus.committed_in_term() {
            if let Some(request) = self.begin_round() {
                // If Raft refuses the round, a later one confirms it.
                let _ = self.consensus.read_index(request.context);
            }
        }
        self.check_consensus();
    }

    /// Returns the time from one renewal to the next. The tick that is nearest to the end of the
    /// interval takes it, because ticks are never exactly on time.
    pub(in crate::node) fn renewal_due_us(&self) -> u64 {
        self.namespace.renewal_us().saturating_sub(as_micros(self.config.tick_interval) / 2)
    }

    /// Proposes the buffered commands, and any keep-alives and expiries that are due.
    fn propose_waiting(&mut self) {
        let renewal_due_us = self.renewal_due_us();
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let renewal_us = self.namespace.renewal_us();
        let mut clock_due = leadership.renewal_due(renewal_due_us, self.namespace.has_deadlines());
        let clock_us = self.namespace.clock_us() + leadership.waiting_us;
        let clock_us = clock_us.saturating_sub(leadership.delays.total_us());
        if clock_due {
            let mut due = Vec::new();
            // Give the members one renewal interval to send keep-alives to the new leader.
            if leadership.since_commit_us.is_some_and(|since| since >= renewal_us) {
                due = self.namespace.due(clock_us, self.config.limits.expiries_max);
                leadership.reaper.activate();
            }
            leadership.renew(due);
        }
        leadership.renew_resent(renewal_us);
        // Removals queue behind the client commands that already wait.
        for command in leadership.reaper.next_batch(&self.namespace, clock_us, &self.config.limits)
        {
            leadership.push(command);
        }
        let bytes_max = self.config.limits.entry_bytes_max;
        let now = self.clock.now;
        let mut room = self.disk.room_for_entries();
        if self.namespace.has_deadlines() && (clock_due || leadership.has_proposals(now)) {
            // These precede the commands, whose leases must not be charged for the time.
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
            let Some(entry) = leadership.take_entry(bytes_max, now, clock_due) else {
                return;
            };
            clock_due = false;
            room = room.saturating_sub(entry.len());
            debug_assert!(entry.len() < FRAME_BYTES_MAX, "an entry must fit into one frame");
            if self.consensus.propose(entry.clone()).is_err() {
                // The ticks are lost. The commands wait for capacity, or for the next leader.
                if let Ok(Entry { commands: Batch(commands), .. }) = Entry::decode(entry) {
                    leadership.put_first(commands);
                }
                return;
            }
            let index = self.consensus.last_index();
            leadership.pace.proposed(index, entry.len() as u64, now.mono, &self.config);
        }
    }

    /// Decides for which followers the commands of clients go on waiting, and reports those that
    /// are too slow.
    pub(in crate::node) fn tick_pace(&mut self) {
        let Some(leadership) = &mut self.leadership else { return };
        leadership.pace.retain(|id| streamed(&self.consensus, id).is_some());
        let now = self.clock.now.mono;
        if pace::is_backlog(leadership.buffer[leadership.urgent..].iter().map(Bytes::len)) {
            leadership.pace.tick_backlog(&self.membership.voters(), now, &self.config);
        }
        let is_member = |id| self.membership.members.contains_key(&id);
        for member in leadership.pace.tick_holdups(is_member, now) {
            slog::warn!(self.config.logger, "a member falls behind because it receives writes \
                more slowly than a quorum does, and its sessions may expire: check its link and \
                its disk"; "member" => %member);
        }
        let slowest = leadership.pace.waits_for(now);
        let Some(slowest) = slowest.filter(|_| !leadership.buffer.is_empty()) else { return };
        leadership.paced_ticks += 1;
        if leadership.paced_ticks == u64::from(self.config.limits.request_ticks_max) {
            slog::warn!(self.config.logger, "writes wait for a member that receives them more \
                slowly than a quorum does: check its link and its disk"; "member" => %slowest);
        }
    }

    /// Proposes the store ids that the log has not recorded yet, if this member is the leader.
    pub(in crate::node) fn pin_members(&mut self) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        for (&id, member) in &self.membership.members {
            if let Some(pin) = self.identity.pins.get(&id).filter(|_| member.store.is_none()) {
                leadership.pin(id, pin.store);
            }
        }
    }
}

/// Returns the last index that `follower` has acknowledged, if entries are streamed to it.
fn streamed(consensus: &Consensus, follower: NodeId) -> Option<u64> {
    let progress = consensus.progress(follower)?;
    (progress.replication == Replication::Replicate).then_some(progress.matched)
}

/// Returns how many leading parts fit into `bytes_max`, but at least one unless `parts` is empty.
pub(in crate::node) fn fitting(parts: &[Bytes], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |part: &&Bytes| {
        bytes += part.len();
        bytes <= bytes_max
    };
    parts.iter().take_while(fits).count().max(1).min(parts.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{flow::QueueTime, id::ClusterId};

    #[test]
    fn what_is_larger_than_the_bound_is_taken_when_nothing_else_waits() {
        let mut leadership = Leadership::default();
        assert!(leadership.has_room(10, 4), "or its origin would send it for ever");
        leadership.push(Bytes::from_static(b"0123456789"));
        assert!(!leadership.has_room(1, 4));
        assert!(
            leadership
                .take_entry(1 << 20, Now { mono: Duration::ZERO, wall_ms: 0 }, false)
                .is_some()
        );
        assert!(leadership.has_room(10, 4));
    }

    #[test]
    fn renewals_do_not_wait_for_a_slow_member_and_the_commands_of_clients_do() {
        let now = Now { mono: Duration::ZERO, wall_ms: 0 };
        let slow = NodeId::new(2).unwrap();
        let mut leadership = Leadership::default();
        let id = NodeId::new(1).unwrap();
        let config = Config::founding(ClusterId::named("test"), id, [id, slow]).build().unwrap();
        leadership.pace.proposed(1, 1 << 20, now.mono, &config);
        leadership.pace.update([(slow, 0)].into_iter(), now.mono, QueueTime::default());
        leadership.push(Bytes::from_static(b"a write"));
        assert_eq!(leadership.take_entry(1 << 20, now, false), None);
        let session = SessionId::new(1).unwrap();
        let keep_alive =
            KeepAlive { session, lease: None, epoch: 1, number: 1, acked: 0, short_ttl_us: None };
        leadership.hold(keep_alive);
        leadership.renew(Vec::new());
        let renewal = Entry::encode(0, 0, &[Command::KeepAlives(vec![keep_alive]).encode()]);
        assert_eq!(leadership.take_entry(1 << 20, now, false), Some(renewal));
        assert_eq!(leadership.take_entry(1 << 20, now, false), None);
    }
}
