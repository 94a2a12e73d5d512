//! The reads that have been submitted to this member and not answered yet.
//!
//! A read passes through up to three stages:
//!
//! - It is *blocked* until the earlier writes of its session are answered, and until the earlier
//!   reads of its session are answered too, unless all of them and the read itself are
//!   linearizable.
//! - It is then *running*, and waits for the state that its consistency requires: a linearizable
//!   read for a read round and the index of that round, and an `AtLeast` read for its zxid.
//! - It is then *ready* to be executed. A read that may visit many znodes (a *page*) is *deferred*
//!   if the budget of the turn is used up.
//!
//! A `Member` can replace its node while its handles live on. The *read floor* is then the newest
//! state that they have seen, below which the new node answers no local read.

use std::{collections::VecDeque, mem, time::Duration};

use crate::{
    base::{
        collections::SlabMap,
        config::Limits,
        flow::{FairQueue, Flow, FlowAdmission},
        id::{Lineage, SessionId, Zxid},
        mutant::Mutant,
    },
    core::{
        namespace::PageReader,
        node::{
            Node,
            requests::{
                capacity::{FlowUsage, check_count},
                rounds::{ReadRounds, RoundId, RoundRequest},
            },
        },
        request::{Consistency, Read, ReadOp, SubmitError, Ticket},
        wire::Body,
    },
};

/// A read that has not been answered yet.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct PendingRead {
    pub(crate) ticket: Ticket,
    flow: Flow,
    pub(crate) read: Read,
    pub(crate) position: SessionPosition,
    /// The partial page of a scan, once reading has begun.
    pub(crate) reader: Option<Box<PageReader>>,
    /// The tick at which the read was submitted.
    tick: u64,
}

/// The state of a session's write sequence when a read was submitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SessionPosition {
    /// The epoch of the attachment, or 0 for a read without a session.
    pub(crate) epoch: u64,
    /// The sequence number of the last write that must precede the read.
    pub(crate) after_seq: u64,
    /// The sequence number of the last write that was answered.
    pub(crate) answered: u64,
}

impl PendingRead {
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.read.caller.session()
    }

    /// Returns whether the read may visit many znodes.
    fn is_page(&self) -> bool {
        matches!(
            self.read.op,
            ReadOp::List(_)
                | ReadOp::Scan { .. }
                | ReadOp::Owned { .. }
                | ReadOp::Descendants { .. }
        )
    }

    /// Returns the key under which the read counts in [`Reads::pages`], or `None` if it is no page
    /// that must precede the next write of its session.
    fn page_key(&self) -> Option<(SessionId, u64)> {
        let session = self.session()?;
        if !self.precedes_write_of(session) || !self.is_page() {
            return None;
        }
        Some((session, self.position.after_seq))
    }

    /// Returns whether the read must be answered before the next write of `session` is applied. A
    /// linearizable read need not be: it waits for its round, and may see any write that is applied
    /// meanwhile.
    fn precedes_write_of(&self, session: SessionId) -> bool {
        self.session() == Some(session) && self.read.consistency != Consistency::Linearizable
    }
}

/// The reads of a session that are no longer blocked, and have not been answered.
#[derive(Clone, Copy, Debug)]
struct Running {
    count: usize,
    /// If this is `false`, there is exactly one read.
    are_linearizable: bool,
}

/// All pending reads, by the condition that they wait for.
#[derive(Debug)]
pub(crate) struct Reads {
    /// Per session, the reads that are waiting for its earlier writes or reads.
    blocked: SlabMap<SessionId, VecDeque<PendingRead>>,
    running: SlabMap<SessionId, Running>,
    pub(in crate::core::node) rounds: ReadRounds,
    /// The linearizable reads whose round is confirmed, by the log index that must be applied
    /// first.
    at_index: SlabMap<u64, Vec<PendingRead>>,
    /// The reads that wait for a zxid to be applied. The key is a `u64` so that this map shares its
    /// compiled code with `at_index`.
    at_zxid: SlabMap<u64, Vec<PendingRead>>,
    ready: VecDeque<PendingRead>,
    /// Pages that are ready but exceeded a drain's budget, and the later reads of their sessions.
    deferred: FairQueue<PendingRead>,
    /// The number of pages that must be read before a session's next write, by the session and the
    /// write that they follow.
    pages: SlabMap<(SessionId, u64), usize>,
    /// Whether a read of a session has ended since the last call of `take_has_fewer_reads`.
    has_fewer_reads: bool,
    /// The number of pending reads in all stages.
    count: usize,
    /// The newest state that the handles have seen on the node that this one replaces. Local reads
    /// wait for it, so that they never go back in time.
    floor: Option<(Lineage, Zxid)>,
}

impl Node {
    /// Returns the newest state that local reads on this node or its predecessors may have seen.
    #[cfg(feature = "driver")]
    pub(crate) fn read_position(&self) -> (Lineage, Zxid) {
        match self.reads.floor {
            Some(floor) if self.unreached_read_floor().is_some() => floor,
            _ => (self.namespace.lineage(), self.namespace.zxid()),
        }
    }

    /// Makes local reads wait for `position`, because this node replaces one that had reached it.
    #[cfg(feature = "driver")]
    pub(crate) fn set_read_floor(&mut self, position: Option<(Lineage, Zxid)>) {
        self.reads.floor = position;
    }

    /// Returns the zxid that a local read must wait for, if this node has not reached the floor
    /// yet.
    pub(in crate::core::node) fn unreached_read_floor(&self) -> Option<Zxid> {
        let (lineage, zxid) = self.reads.floor?;
        // The zxids of different lineages cannot be compared. A node without a lineage may still
        // get that of the floor.
        let may_continue = [lineage, Lineage::NONE].contains(&self.namespace.lineage());
        if may_continue && self.namespace.zxid() < zxid { Some(zxid) } else { None }
    }

    /// Fails while the tree is older than one that the handles have seen.
    #[cfg(feature = "driver")]
    pub(crate) fn check_read_floor(&self) -> Result<(), SubmitError> {
        match self.unreached_read_floor() {
            Some(from) => Err(SubmitError::Behind { from, applied: self.namespace.zxid() }),
            None => Ok(()),
        }
    }

    /// Drops the floor once it is reached or turns out to belong to another lineage, and releases
    /// the reads that wait for it.
    pub(in crate::core::node) fn tick_read_floor(&mut self) {
        if self.unreached_read_floor().is_some() {
            return;
        }
        let Some((_, zxid)) = self.reads.floor.take() else { return };
        if let Some(released) = self.reads.at_zxid.remove(&zxid.as_u64()) {
            self.reads.ready.extend(released);
        }
    }

    /// Begins a read round if one is due.
    pub(in crate::core::node) fn begin_round(&mut self) -> Option<RoundRequest> {
        // Even without reads, a member needs rounds to show that its tree is recent, and to carry
        // its promises to the leader, so that the leader's permit to serve can be extended
        // (docs/design/anchor.md, "Outages of the anchor").
        let needs_confirmation =
            self.freshness.needs_confirmation(self.clock.now.mono) || self.is_promise_overdue();
        self.reads.rounds.begin(&self.clock, needs_confirmation)
    }

    /// Handles the read index of a round. Its reads then wait for `index` to be applied. Returns
    /// the time at which the round began, or `None` if the round is not in flight.
    pub(in crate::core::node) fn confirm_round(
        &mut self,
        context: RoundId,
        index: u64,
    ) -> Option<Duration> {
        let confirmed = self.reads.rounds.confirm(context, self.clock.tick)?;
        self.freshness.confirmed(index, confirmed.began);
        self.note_confirmed_round(confirmed.began);
        if !confirmed.reads.is_empty() {
            self.reads.at_index.entry(index).or_default().extend(confirmed.reads);
        }

        // On the leader, the round also confirms the rounds that followers have requested. The
        // replies tell them whether entries are stuck, and how long the leader's permit to serve
        // lasts.
        let term = self.consensus.term();
        let stalled_bytes = self.stuck_bytes();
        for (follower, context) in confirmed.remote {
            let permit = self.permit_notice(follower);
            self.send(
                follower,
                Body::ReadIndexReply { context, index, term, stalled_bytes, permit },
            );
        }
        Some(confirmed.began)
    }
}

impl Reads {
    pub(in crate::core::node) fn new(rounds: ReadRounds) -> Self {
        Self {
            blocked: SlabMap::new(),
            running: SlabMap::new(),
            rounds,
            at_index: SlabMap::new(),
            at_zxid: SlabMap::new(),
            ready: VecDeque::new(),
            deferred: FairQueue::default(),
            pages: SlabMap::new(),
            has_fewer_reads: false,
            count: 0,
            floor: None,
        }
    }

    /// Fails if there is no room for another read of `flow`.
    pub(crate) fn check_room(&self, flow: Flow, limits: &Limits) -> Result<(), SubmitError> {
        check_count(self.count, limits, || {
            let count = match flow {
                Flow::Session(session) => self.of_session(session),
                // Sessionless reads are counted by flow only while they are deferred. The others
                // leave within a round trip. If none is deferred, the share of this flow is unknown
                // and may be all reads. The flow then cannot use the reserve that small flows have
                // beyond the limit.
                _ if self.has_deferred() => self.deferred.len_of(flow),
                _ => self.count,
            };
            FlowUsage { count, bytes: 0 }
        })
    }

    /// Adds a read. `position` is the state of its session's writes, and `tick` the current tick.
    pub(crate) fn push(
        &mut self,
        ticket: Ticket,
        flow: Flow,
        read: Read,
        position: SessionPosition,
        tick: u64,
    ) {
        let pending = PendingRead { ticket, flow, read, position, reader: None, tick };
        self.count_added(&pending);
        let Some(session) = pending.session() else {
            self.start(pending);
            return;
        };
        let follows_blocked_read =
            self.blocked.get(&session).is_some_and(|queue| !queue.is_empty());
        let follows_unanswered_write =
            position.after_seq > position.answered && !Mutant::OwnWriteUnread.active();
        if follows_blocked_read || follows_unanswered_write || !self.may_start(session, &pending) {
            self.blocked.entry(session).or_default().push_back(pending);
        } else {
            self.start_in_session(session, pending);
        }
    }

    /// Starts the reads of `session` that were waiting for a write or read that is now answered.
    /// `answered` is the sequence number of the session's last answered write.
    pub(crate) fn unblock(&mut self, session: SessionId, answered: u64) {
        while let Some(queue) = self.blocked.get(&session) {
            let Some(front) = queue.front() else {
                self.blocked.remove(&session);
                return;
            };
            if front.position.after_seq > answered || !self.may_start(session, front) {
                return;
            }
            if let Some(next) = self.blocked.get_mut(&session).and_then(VecDeque::pop_front) {
                self.start_in_session(session, next);
            }
        }
    }

    /// Removes and returns the reads that have timed out.
    pub(crate) fn tick(&mut self, tick: u64, timeout_ticks: u64) -> Vec<PendingRead> {
        self.rounds.tick(tick);
        let mut timed_out = self.take_timed_out_running(tick, timeout_ticks);
        for pending in &timed_out {
            self.finish(pending);
        }
        for pending in self.take_timed_out_blocked(tick, timeout_ticks) {
            self.count_removed(&pending);
            timed_out.push(pending);
        }
        timed_out
    }

    fn take_timed_out_running(&mut self, tick: u64, timeout_ticks: u64) -> Vec<PendingRead> {
        let mut timed_out = Vec::new();
        let queues = self
            .rounds
            .reads_mut()
            .chain(self.at_index.values_mut())
            .chain(self.at_zxid.values_mut());
        for queue in queues {
            timed_out.extend(extract(queue, |pending| tick - pending.tick >= timeout_ticks));
        }
        self.at_index.retain(|_, queue| !queue.is_empty());
        self.at_zxid.retain(|_, queue| !queue.is_empty());
        timed_out.extend(self.deferred.extract(|pending| tick - pending.tick >= timeout_ticks));
        timed_out
    }

    fn take_timed_out_blocked(&mut self, tick: u64, timeout_ticks: u64) -> Vec<PendingRead> {
        let mut timed_out = Vec::new();
        for queue in self.blocked.values_mut() {
            while queue.front().is_some_and(|pending| tick - pending.tick >= timeout_ticks) {
                timed_out.extend(queue.pop_front());
            }
        }
        timed_out
    }

    /// Removes and returns the next read that the current tree can satisfy. Without budget, pages
    /// are deferred, except those that must precede the next write of `writer`.
    pub(crate) fn next_ready(
        &mut self,
        applied: u64,
        zxid: Zxid,
        has_budget: bool,
        writer: Option<SessionId>,
    ) -> Option<PendingRead> {
        self.release_applied(applied, zxid);
        let next = self.pop_ready(has_budget, writer)?;
        self.finish(&next);
        Some(next)
    }

    /// Makes the reads ready whose log index or zxid has been applied.
    fn release_applied(&mut self, applied: u64, zxid: Zxid) {
        while let Some(first) = self.at_index.first_entry() {
            if *first.key() > applied && !Mutant::ReadBeforeApplied.active() {
                break;
            }
            self.ready.extend(first.remove());
        }
        while let Some(first) = self.at_zxid.first_entry() {
            if *first.key() > zxid.as_u64() {
                break;
            }
            self.ready.extend(first.remove());
        }
    }

    /// Takes the first ready read that need not be deferred, and defers those before it. If there
    /// is none, takes a deferred read if the budget allows.
    fn pop_ready(&mut self, has_budget: bool, writer: Option<SessionId>) -> Option<PendingRead> {
        while let Some(pending) = self.ready.pop_front() {
            let is_urgent = writer.is_some_and(|writer| pending.precedes_write_of(writer));
            if is_urgent || !self.must_defer(&pending, has_budget) {
                return Some(pending);
            }
            // Each read has the same cost, so the flows take turns. Without `separate_flows`, the
            // queue would serve the reads in the order of their arrival.
            self.deferred.push(pending.flow, 1, pending);
            self.deferred.separate_flows();
        }
        if !has_budget {
            return None;
        }
        self.deferred.pop(|_, _| FlowAdmission::Take)
    }

    /// Takes back the read that [`next_ready`](Self::next_ready) has just returned, to continue it
    /// before the other deferred reads.
    pub(crate) fn pause(&mut self, pending: PendingRead) {
        self.count_added(&pending);
        if let Some(session) = pending.session() {
            self.count_running(session, &pending);
        }
        self.deferred.push_front(pending.flow, pending);
    }

    /// Makes ready the deferred read that must precede the next write of `session`. Returns whether
    /// there is one.
    pub(crate) fn resume_before_write(&mut self, session: SessionId) -> bool {
        // A read that is not linearizable runs alone, so there is at most one.
        let runs_alone =
            self.running.get(&session).is_some_and(|running| !running.are_linearizable);
        if !runs_alone {
            return false;
        }
        let Some(pending) = self.deferred.pop_of(Flow::Session(session)) else { return false };
        self.ready.push_back(pending);
        true
    }

    /// Returns the number of pages that applying the write `seq` of `session` would have to read.
    pub(crate) fn pages_before(&self, session: SessionId, seq: u64) -> usize {
        self.pages.range((session, 0)..(session, seq)).map(|(_, count)| count).sum()
    }

    /// Returns whether `session` has a pending read that was submitted before its write `seq`.
    pub(crate) fn has_any_before(&self, session: SessionId, seq: u64) -> bool {
        let blocked = self.blocked.get(&session).and_then(VecDeque::front);
        // A running read counts whatever its position, because a read that follows the unanswered
        // write `seq` would still be blocked.
        self.running.contains_key(&session)
            || blocked.is_some_and(|first| first.position.after_seq < seq)
    }

    /// Returns whether a write may have fewer reads to wait for than at the last call.
    pub(crate) fn take_has_fewer_reads(&mut self) -> bool {
        mem::take(&mut self.has_fewer_reads)
    }

    /// Removes and returns the blocked reads of a session that was detached. Its running reads fail
    /// when they are executed.
    pub(crate) fn drain_session(&mut self, session: SessionId) -> Vec<PendingRead> {
        let blocked: Vec<PendingRead> =
            self.blocked.remove(&session).into_iter().flatten().collect();
        for pending in &blocked {
            self.count_removed(pending);
        }
        blocked
    }

    /// Removes and returns all reads.
    pub(crate) fn drain_all(&mut self) -> Vec<PendingRead> {
        let mut all: Vec<PendingRead> = self.rounds.reads_mut().flat_map(mem::take).collect();
        all.extend(self.deferred.extract(|_| true));
        all.extend(self.ready.drain(..));
        self.pages.clear();
        all.extend(mem::take(&mut self.at_index).into_values().flatten());
        all.extend(mem::take(&mut self.at_zxid).into_values().flatten());
        all.extend(mem::take(&mut self.blocked).into_values().flatten());
        self.running.clear();
        self.count = 0;
        all
    }

    /// Returns whether a read is ready, or waits only for a zxid up to `zxid`. Linearizable reads
    /// that still wait for their log index are not considered: the caller asks in order to answer
    /// reads before a session's next write, which a linearizable read need not precede.
    pub(crate) fn has_ready(&self, zxid: Zxid) -> bool {
        !self.ready.is_empty() || self.at_zxid.range(..=zxid.as_u64()).next().is_some()
    }

    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    pub(crate) fn deferred_len(&self) -> usize {
        self.deferred.len()
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the number of pending reads of a session.
    pub(crate) fn of_session(&self, session: SessionId) -> usize {
        let blocked = self.blocked.get(&session).map_or(0, VecDeque::len);
        blocked + self.running.get(&session).map_or(0, |running| running.count)
    }

    /// Returns whether a read may start beside the running reads of its session. Only linearizable
    /// reads run together. A weaker read could be answered before an earlier one.
    fn may_start(&self, session: SessionId, pending: &PendingRead) -> bool {
        let linearizable = pending.read.consistency == Consistency::Linearizable;
        match self.running.get(&session) {
            None => true,
            Some(running) => linearizable && running.are_linearizable,
        }
    }

    fn start_in_session(&mut self, session: SessionId, pending: PendingRead) {
        self.count_running(session, &pending);
        self.start(pending);
    }

    fn count_running(&mut self, session: SessionId, pending: &PendingRead) {
        let linearizable = pending.read.consistency == Consistency::Linearizable;
        let running = self
            .running
            .entry(session)
            .or_insert(Running { count: 0, are_linearizable: linearizable });
        running.count += 1;
        debug_assert!(running.are_linearizable || running.count == 1, "a weaker read runs alone");
    }

    /// Makes a read wait for the state that its consistency requires.
    fn start(&mut self, pending: PendingRead) {
        match pending.read.consistency {
            Consistency::Local => self.ready.push_back(pending),
            // The deliberate bug exempts `Barrier`, a read that only waits. Otherwise a watch that
            // waits on a barrier would retry in a busy loop.
            Consistency::AtLeast(_)
                if Mutant::SeenIgnored.active() && pending.read.op != ReadOp::Barrier =>
            {
                self.ready.push_back(pending);
            }
            Consistency::AtLeast(zxid) => {
                self.at_zxid.entry(zxid.as_u64()).or_default().push(pending)
            }
            Consistency::Linearizable => self.rounds.push(pending),
        }
    }

    fn must_defer(&self, pending: &PendingRead, has_budget: bool) -> bool {
        // A new page does not pass the pages that are already deferred.
        if pending.is_page() && (!has_budget || self.has_deferred()) {
            return true;
        }
        // The reads of a session keep their order.
        pending.session().is_some() && self.deferred.len_of(pending.flow) > 0
    }

    fn count_added(&mut self, pending: &PendingRead) {
        self.count += 1;
        if let Some(key) = pending.page_key() {
            *self.pages.entry(key).or_default() += 1;
        }
    }

    fn count_removed(&mut self, pending: &PendingRead) {
        self.count -= 1;
        self.has_fewer_reads |= pending.session().is_some();
        let Some(key) = pending.page_key() else { return };
        let count = self.pages.get_mut(&key).expect("`count_added` has counted it");
        *count -= 1;
        if *count == 0 {
            self.pages.remove(&key);
        }
    }

    /// Stops counting a running read that was removed from its queue.
    fn finish(&mut self, pending: &PendingRead) {
        self.count_removed(pending);
        let Some(session) = pending.session() else {
            return;
        };
        if let Some(running) = self.running.get_mut(&session) {
            running.count -= 1;
            if running.count == 0 {
                self.running.remove(&session);
            }
        }
    }
}

/// Removes and returns the matching reads, in order. `Vec::extract_if` is newer than our MSRV.
fn extract(queue: &mut Vec<PendingRead>, take: impl Fn(&PendingRead) -> bool) -> Vec<PendingRead> {
    let (taken, kept) = mem::take(queue).into_iter().partition(take);
    *queue = kept;
    taken
}

#[cfg(test)]
mod tests;
