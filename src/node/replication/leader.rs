//! A leader's own duties: the next entries, the replicated clock, keep-alives and expiry.
//!
//! Time is in the log (docs/design/sessions.md, "Replicated time"): an entry carries the ticks that
//! no earlier proposal of this leader in this term carried, a proposal that is dropped loses its
//! ticks, and a leader's first tick does not count. The replicated clock may only run slow.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    command::{Batch, Command, Entry, KEEP_ALIVES_MAX, KeepAlive},
    id::{LeaseId, NodeId, SessionId, StoreId},
    mutant::Mutant,
    node::{Node, replication::reaper::Reaper},
    release::Release,
    wire::{DigestReport, FRAME_BYTES_MAX},
};

/// What one term of leadership holds.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    /// When it began.
    pub(in crate::node) since_tick: u64,
    ticked: bool,
    /// Time that no proposal has carried.
    pub(crate) waiting_us: u64,
    /// Since this leader's first commit in its term; `None` before it.
    since_commit_us: Option<u64>,
    /// Commands for the next entries, each part behind its lengths.
    buffer: Vec<Bytes>,
    buffer_bytes: usize,
    /// The newest keep-alive of each session and lease since the last renewal.
    held: BTreeMap<(SessionId, Option<LeaseId>), KeepAlive>,
    pub(in crate::node) since_renewal_us: u64,
    pub(in crate::node) reaper: Reaper,
    /// Whose rules it has proposed to put into force.
    raised: Option<Release>,
    /// The last count that it has proposed in `Command::AwaitVoters`.
    awaited_voters: Option<u32>,
    /// Stores of members that the log does not know yet, already proposed.
    pins: BTreeMap<NodeId, StoreId>,
    /// The last entry after which the members are to compare their states.
    comparing: u64,
    /// Whom this member has asked to take over, as it is to end.
    #[cfg(feature = "driver")]
    pub(in crate::node) heir: Option<NodeId>,
}

impl Leadership {
    pub(in crate::node) fn begin(tick: u64) -> Self {
        Self { since_tick: tick, ..Self::default() }
    }

    /// Time goes on by what this member's clock measured.
    pub(crate) fn tick(&mut self, delta_us: u64, committed_in_term: bool) {
        if !self.ticked {
            // It began before this member led.
            self.ticked = true;
            return;
        }
        self.waiting_us += delta_us;
        self.since_renewal_us += delta_us;
        self.reaper.tick();
        match &mut self.since_commit_us {
            Some(since) => *since += delta_us,
            None if committed_in_term => self.since_commit_us = Some(0),
            None => {}
        }
    }

    /// Whether so much more may wait for the next entry. When nothing waits there is room whatever
    /// the size, or it would come again for ever.
    pub(crate) fn has_room(&self, bytes: usize, bytes_max: usize) -> bool {
        self.buffer_bytes == 0 || self.buffer_bytes + bytes <= bytes_max
    }

    /// Whether the log has room for what comes next.
    fn next_fits(&self, room: usize) -> bool {
        room > self.buffer.first().map_or(0, Bytes::len)
    }

    /// Takes commands for the next entry.
    pub(crate) fn push(&mut self, commands: Bytes) {
        self.buffer_bytes += commands.len();
        self.buffer.push(commands);
    }

    /// Holds a keep-alive until the next renewal.
    pub(crate) fn hold(&mut self, keep_alive: KeepAlive) {
        let of = (keep_alive.session, keep_alive.lease);
        let newest = self.held.entry(of).or_insert(keep_alive);
        if (keep_alive.epoch, keep_alive.number) > (newest.epoch, newest.number) {
            *newest = keep_alive;
        }
    }

    /// Proposes, once, the store of a member that the log does not know yet.
    pub(crate) fn pin(&mut self, node: NodeId, store: StoreId) {
        if self.pins.insert(node, store) != Some(store) {
            // It comes before everything that waits, so that the first entry has it.
            self.put_first(Command::PinStore { node, store }.encode());
        }
    }

    /// Proposes, once, that the rules of this release are in force.
    pub(in crate::node) fn raise(&mut self, release: Release) {
        if self.raised.is_none_or(|raised| raised < release) {
            self.raised = Some(release);
            self.put_first(Command::RaiseRelease { origin: None, release }.encode());
        }
    }

    /// Proposes, once, the number of voters that a restored cluster waits for.
    pub(in crate::node) fn await_voters(&mut self, count: u32) {
        if self.awaited_voters.replace(count) != Some(count) {
            self.push(Command::AwaitVoters { count }.encode());
        }
    }

    /// Asks for a comparison of states, unless one is under way; `asked` is the last one that was
    /// applied.
    pub(crate) fn compare(&mut self, asked: u64, report: DigestReport) {
        if self.comparing <= asked {
            let DigestReport { index, version, digest } = report;
            self.comparing = index;
            self.push(Command::CompareStates { index, version, digest }.encode());
        }
    }

    /// Puts the keep-alives that are held, then what is due to end, into the next entry.
    /// Call it when [`Leadership::renewal_due`] says so.
    pub(crate) fn renew(&mut self, due: Vec<LeaseId>) {
        self.since_renewal_us = 0;
        let mut commands = Vec::new();
        if !self.held.is_empty() {
            let held: Vec<KeepAlive> = std::mem::take(&mut self.held).into_values().collect();
            let parts = held.chunks(KEEP_ALIVES_MAX);
            commands.extend(parts.map(|part| Command::KeepAlives(part.to_vec()).encode()));
        }
        commands.extend(due.into_iter().map(|lease| Command::Expire { lease }.encode()));
        self.buffer_bytes += commands.iter().map(Bytes::len).sum::<usize>();
        self.buffer.splice(0..0, commands);
    }

    /// The contents of the next entries, each at most `entry_bytes_max` unless one part is larger.
    /// An empty entry carries the clock if `clock_due`.
    pub(crate) fn take_entry(
        &mut self,
        entry_bytes_max: usize,
        wall_ms: u64,
        clock_due: bool,
    ) -> Option<Bytes> {
        if self.buffer.is_empty() && !clock_due {
            return None;
        }
        let parts: Vec<Bytes> =
            self.buffer.drain(..fitting(&self.buffer, entry_bytes_max)).collect();
        self.buffer_bytes -= parts.iter().map(Bytes::len).sum::<usize>();
        let advance_us = self.waiting_us;
        if !Mutant::TicksCarriedTwice.active() {
            self.waiting_us = 0;
        }
        Some(Entry::encode(advance_us, wall_ms, &parts))
    }

    fn put_first(&mut self, commands: Bytes) {
        if !commands.is_empty() {
            self.buffer_bytes += commands.len();
            self.buffer.insert(0, commands);
        }
    }

    /// Whether keep-alives, expiries and the clock are to be proposed.
    pub(crate) fn renewal_due(&self, renewal_us: u64, any_deadline: bool) -> bool {
        let wanted = any_deadline || !self.held.is_empty();
        self.since_renewal_us >= renewal_us && wanted && !Mutant::NoClockEntries.active()
    }
}

impl Node {
    /// A leader's part: its own and the others' commands go into the log.
    pub(in crate::node) fn lead(&mut self) {
        let is_in_service = self.waits_after_restore().is_none();
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        if self.pending.has_outbox() {
            // Without room they stay with their origin, which bounds them, and are not sent again.
            let has_room = leadership.buffer_bytes < self.config.limits.pending_bytes_max;
            let outbox = self.pending.take_outbox(self.following.term, has_room && is_in_service);
            outbox.commands.into_iter().for_each(|part| leadership.push(part));
            outbox.keep_alives.into_iter().for_each(|it| leadership.hold(it));
        }
        // As long as the disk or the others are behind, commands gather: fewer and larger entries.
        if self.disk.has_room()
            && leadership.next_fits(self.disk.room_for_entries())
            && self.consensus.has_room(self.config.limits.entry_bytes_max)
        {
            self.propose_waiting();
        }
        if self.reads.wants_round() && self.consensus.committed_in_term() {
            let nonce = self.identity.own.boot.nonce;
            let context = self.reads.begin_round(nonce, self.consensus.term(), self.clock.tick);
            if self.consensus.read_index(context).is_err() {
                self.reads.abandon_round();
            }
        }
        self.check_consensus();
    }

    /// Proposes what waits, with the keep-alives and the expiries that are due.
    fn propose_waiting(&mut self) {
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        let renewal_us = self.namespace.parameters().renewal_us;
        let mut clock_due = leadership.renewal_due(renewal_us, self.namespace.has_deadlines());
        let clock_us = self.namespace.clock_us() + leadership.waiting_us;
        if clock_due {
            let mut due = Vec::new();
            // Until then the members had no time to send it the keep-alives of their clients.
            if leadership.since_commit_us.is_some_and(|since| since >= renewal_us) {
                due = self.namespace.due(clock_us, self.config.limits.expiries_max);
                leadership.reaper.activate();
            }
            leadership.renew(due);
        }
        // Removals queue behind the client commands that already wait.
        for command in leadership.reaper.next_batch(&self.namespace, clock_us, &self.config.limits)
        {
            leadership.push(command);
        }
        let (bytes_max, wall_ms) = (self.config.limits.entry_bytes_max, self.clock.now.wall_ms);
        let mut room = self.disk.room_for_entries();
        while self.consensus.has_room(bytes_max) && leadership.next_fits(room) {
            let bytes_max = bytes_max.min(room);
            let Some(entry) = leadership.take_entry(bytes_max, wall_ms, clock_due) else {
                return;
            };
            clock_due = false;
            room = room.saturating_sub(entry.len());
            debug_assert!(entry.len() < FRAME_BYTES_MAX, "a follower takes its frame");
            if self.consensus.propose(entry.clone()).is_err() {
                // The ticks are lost; the commands wait for room, or for the next leader.
                if let Ok(Entry { commands: Batch(commands), .. }) = Entry::decode(entry) {
                    leadership.put_first(commands);
                }
                return;
            }
        }
    }

    /// A leader records the stores that the log does not know yet.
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

/// How many of the first parts to put together: as many bytes as allowed, or one part.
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

    #[test]
    fn what_is_larger_than_the_bound_is_taken_when_nothing_else_waits() {
        let mut leadership = Leadership::default();
        assert!(leadership.has_room(10, 4), "or its origin would send it for ever");
        leadership.push(Bytes::from_static(b"0123456789"));
        assert!(!leadership.has_room(1, 4));
        assert!(leadership.take_entry(1 << 20, 0, false).is_some());
        assert!(leadership.has_room(10, 4));
    }
}
