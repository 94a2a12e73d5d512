//! Reads that are waiting for their session's writes, for a read round, or for entries to be
//! applied.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

use crate::{
    config::Limits,
    flow::{Admission, FairQueue, Flow},
    id::{Lineage, SessionId, Zxid},
    mutant::Mutant,
    namespace::PageReader,
    node::{
        Node,
        requests::{
            capacity::{Held, check_count},
            rounds::{Context, ReadRounds, RoundRequest},
        },
    },
    request::{Consistency, Read, ReadOp, SubmitError, Ticket},
    wire::Body,
};

/// A read that has not been answered yet.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct PendingRead {
    pub(crate) ticket: Ticket,
    flow: Flow,
    pub(crate) read: Read,
    pub(crate) position: SessionPosition,
    /// The page of a scan, once it is begun.
    pub(crate) reader: Option<Box<PageReader>>,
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

    /// Returns the key under which the read counts in [`Reads::pages`], if it does.
    fn page_key(&self) -> Option<(SessionId, u64)> {
        let session = self.session().filter(|session| self.precedes_write_of(*session))?;
        self.is_page().then_some((session, self.position.after_seq))
    }

    /// Returns whether the read must be answered before the next write of `session` is applied. A
    /// linearizable read need not be, because the write can also overtake its round.
    fn precedes_write_of(&self, session: SessionId) -> bool {
        self.session() == Some(session) && self.read.consistency != Consistency::Linearizable
    }
}

#[derive(Debug)]
pub(crate) struct Reads {
    /// Per session, the reads that are waiting for its earlier writes or reads.
    blocked: BTreeMap<SessionId, VecDeque<PendingRead>>,
    /// Per session, the number of unblocked reads, and whether they are linearizable.
    running: BTreeMap<SessionId, (usize, bool)>,
    pub(in crate::node) rounds: ReadRounds,
    at_index: BTreeMap<u64, Vec<PendingRead>>,
    /// It has the type of `at_index`, so that the two share their code.
    at_zxid: BTreeMap<u64, Vec<PendingRead>>,
    ready: VecDeque<PendingRead>,
    /// Pages that are ready but exceeded a drain's budget, and the later reads of their sessions.
    deferred: FairQueue<PendingRead>,
    /// The number of pages that must be read before a session's next write, by the session and the
    /// write that they follow.
    pages: BTreeMap<(SessionId, u64), usize>,
    /// Whether a read of a session has ended since the outbox has last asked.
    has_fewer_reads: bool,
    count: usize,
    /// The state that the handles have seen on the node that this one replaces.
    floor: Option<(Lineage, Zxid)>,
}

impl Node {
    /// Returns the newest state that local reads on this node or its predecessors may have seen.
    #[cfg(feature = "driver")]
    pub(crate) fn read_position(&self) -> (Lineage, Zxid) {
        let own = (self.namespace.lineage(), self.namespace.zxid());
        self.reads.floor.filter(|_| self.unreached_floor().is_some()).unwrap_or(own)
    }

    /// Makes local reads wait for `position`, because this node replaces one that had reached it.
    #[cfg(feature = "driver")]
    pub(crate) fn set_read_floor(&mut self, position: Option<(Lineage, Zxid)>) {
        self.reads.floor = position;
    }

    /// Returns the zxid that a local read must wait for. The zxids of another history mean nothing.
    pub(in crate::node) fn unreached_floor(&self) -> Option<Zxid> {
        let (lineage, zxid) = self.reads.floor?;
        let may_continue = [lineage, Lineage::NONE].contains(&self.namespace.lineage());
        (may_continue && self.namespace.zxid() < zxid).then_some(zxid)
    }

    /// Fails while the tree is older than one that the handles have seen.
    #[cfg(feature = "driver")]
    pub(crate) fn check_floor(&self) -> Result<(), crate::request::SubmitError> {
        let applied = self.namespace.zxid();
        let behind = |from| crate::request::SubmitError::Behind { from, applied };
        self.unreached_floor().map(behind).map_or(Ok(()), Err)
    }

    /// Releases the reads that wait for the floor, if it belongs to another history after all.
    pub(in crate::node) fn tick_floor(&mut self) {
        if self.unreached_floor().is_none() {
            let floor = self.reads.floor.take();
            let waiting = floor.and_then(|(_, zxid)| self.reads.at_zxid.remove(&zxid.as_u64()));
            self.reads.ready.extend(waiting.into_iter().flatten());
        }
    }

    /// Begins a read round if one is due.
    pub(in crate::node) fn begin_round(&mut self) -> Option<RoundRequest> {
        let needs_confirmation = self.freshness.needs_confirmation(self.clock.now.mono);
        self.reads.rounds.begin(&self.clock, needs_confirmation)
    }

    /// Handles the read index of a round. Its reads then wait for `index` to be applied.
    pub(in crate::node) fn confirm_round(&mut self, context: Context, index: u64) {
        let Some(confirmed) = self.reads.rounds.confirm(context, self.clock.tick) else {
            return;
        };
        self.freshness.confirmed(index, confirmed.began);
        if !confirmed.reads.is_empty() {
            self.reads.at_index.entry(index).or_default().extend(confirmed.reads);
        }
        let term = self.consensus.term();
        let stalled_bytes = self.stalled_bytes();
        for (follower, context) in confirmed.remote {
            self.send(follower, Body::ReadIndexReply { context, index, term, stalled_bytes });
        }
    }
}

impl Reads {
    pub(in crate::node) fn new(rounds: ReadRounds) -> Self {
        Self {
            blocked: BTreeMap::new(),
            running: BTreeMap::new(),
            rounds,
            at_index: BTreeMap::new(),
            at_zxid: BTreeMap::new(),
            ready: VecDeque::new(),
            deferred: FairQueue::default(),
            pages: BTreeMap::new(),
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
                // The others leave within a round trip.
                _ if self.has_deferred() => self.deferred.len_of(flow),
                _ => self.count,
            };
            Held { count, bytes: 0 }
        })
    }

    pub(crate) fn push(
        &mut self,
        ticket: Ticket,
        flow: Flow,
        read: Read,
        position: SessionPosition,
        tick: u64,
    ) {
        let waiting = PendingRead { ticket, flow, read, position, reader: None, tick };
        self.add(&waiting);
        let Some(session) = waiting.session() else {
            self.start(waiting);
            return;
        };
        let blocked = self.blocked.get(&session).is_some_and(|queue| !queue.is_empty());
        let behind = position.after_seq > position.answered && !Mutant::OwnWriteUnread.active();
        if blocked || behind || !self.may_run(session, &waiting) {
            self.blocked.entry(session).or_default().push_back(waiting);
        } else {
            self.run(session, waiting);
        }
    }

    /// Starts the reads that were waiting for a write or read of the session that is now answered.
    pub(crate) fn unblock(&mut self, session: SessionId, answered: u64) {
        while let Some(queue) = self.blocked.get(&session) {
            let Some(front) = queue.front() else {
                self.blocked.remove(&session);
                return;
            };
            if front.position.after_seq > answered || !self.may_run(session, front) {
                return;
            }
            let next = self.blocked.get_mut(&session).and_then(VecDeque::pop_front);
            next.into_iter().for_each(|next| self.run(session, next));
        }
    }

    /// Removes and returns the reads that have timed out.
    pub(crate) fn tick(&mut self, tick: u64, give_up_ticks: u64) -> Vec<PendingRead> {
        self.rounds.tick(tick);
        let mut late = Vec::new();
        let keep = |waiting: &PendingRead| tick - waiting.tick < give_up_ticks;
        let mut sweep = |queue: &mut Vec<PendingRead>| {
            late.extend(extract(queue, |waiting| !keep(waiting)));
        };
        self.rounds.reads_mut().for_each(&mut sweep);
        self.at_index.values_mut().for_each(&mut sweep);
        self.at_zxid.values_mut().for_each(&mut sweep);
        self.at_index.retain(|_, queue| !queue.is_empty());
        self.at_zxid.retain(|_, queue| !queue.is_empty());
        late.extend(self.deferred.extract(|waiting| !keep(waiting)));
        let mut never_ran = Vec::new();
        for queue in self.blocked.values_mut() {
            while queue.front().is_some_and(|waiting| !keep(waiting)) {
                never_ran.extend(queue.pop_front());
            }
        }
        for waiting in &late {
            self.finish(waiting);
        }
        never_ran.iter().for_each(|waiting| self.subtract(waiting));
        late.extend(never_ran);
        late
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
        let early = Mutant::ReadBeforeApplied.active();
        let due = |index: u64| index <= applied || early;
        while let Some(first) = self.at_index.first_entry().filter(|entry| due(*entry.key())) {
            self.ready.extend(first.remove());
        }
        while let Some(first) =
            self.at_zxid.first_entry().filter(|entry| *entry.key() <= zxid.as_u64())
        {
            self.ready.extend(first.remove());
        }
        let next = loop {
            let Some(waiting) = self.ready.pop_front() else {
                break has_budget.then(|| self.deferred.pop(|_, _| Admission::Take))??;
            };
            let is_urgent = writer.is_some_and(|writer| waiting.precedes_write_of(writer));
            if is_urgent || !self.must_defer(&waiting, has_budget) {
                break waiting;
            }
            self.deferred.push(waiting.flow, 1, waiting);
            self.deferred.separate();
        };
        self.finish(&next);
        Some(next)
    }

    /// Takes back the read that [`next_ready`](Self::next_ready) has just returned, to continue it
    /// before the other deferred reads.
    pub(crate) fn pause(&mut self, waiting: PendingRead) {
        self.add(&waiting);
        if let Some(session) = waiting.session() {
            self.count_running(session, &waiting);
        }
        self.deferred.push_front(waiting.flow, waiting);
    }

    /// Makes ready the deferred read that must precede the next write of `session`. Returns whether
    /// there is one.
    pub(crate) fn resume_before_write(&mut self, session: SessionId) -> bool {
        // A read that is not linearizable runs alone, so there is at most one.
        let runs_alone = self.running.get(&session).is_some_and(|&(_, linearizable)| !linearizable);
        let waiting = runs_alone.then(|| self.deferred.pop_of(Flow::Session(session))).flatten();
        waiting.map(|waiting| self.ready.push_back(waiting)).is_some()
    }

    /// Returns the number of pages that applying the write `seq` of `session` would have to read.
    pub(crate) fn pages_before(&self, session: SessionId, seq: u64) -> usize {
        self.pages.range((session, 0)..(session, seq)).map(|(_, count)| count).sum()
    }

    /// Returns whether `session` has a pending read that was submitted before its write `seq`.
    pub(crate) fn has_any_before(&self, session: SessionId, seq: u64) -> bool {
        let blocked = self.blocked.get(&session).and_then(VecDeque::front);
        self.running.contains_key(&session)
            || blocked.is_some_and(|first| first.position.after_seq < seq)
    }

    /// Returns whether a write may have fewer reads to wait for than at the last call.
    pub(crate) fn take_has_fewer_reads(&mut self) -> bool {
        mem::take(&mut self.has_fewer_reads)
    }

    /// Removes and returns the blocked reads of a session that was detached.
    pub(crate) fn drain_session(&mut self, session: SessionId) -> Vec<PendingRead> {
        let blocked: Vec<PendingRead> =
            self.blocked.remove(&session).into_iter().flatten().collect();
        blocked.iter().for_each(|waiting| self.subtract(waiting));
        blocked
    }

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

    /// Returns whether the tree at `zxid` satisfies a read that is not linearizable.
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
        blocked + self.running.get(&session).map_or(0, |running| running.0)
    }

    fn may_run(&self, session: SessionId, waiting: &PendingRead) -> bool {
        let linearizable = waiting.read.consistency == Consistency::Linearizable;
        match self.running.get(&session) {
            None => true,
            Some(&(_, running)) => linearizable && running,
        }
    }

    fn run(&mut self, session: SessionId, waiting: PendingRead) {
        self.count_running(session, &waiting);
        self.start(waiting);
    }

    fn count_running(&mut self, session: SessionId, waiting: &PendingRead) {
        let linearizable = waiting.read.consistency == Consistency::Linearizable;
        let running = self.running.entry(session).or_insert((0, linearizable));
        running.0 += 1;
    }

    fn start(&mut self, waiting: PendingRead) {
        match waiting.read.consistency {
            Consistency::Local => self.ready.push_back(waiting),
            // Exempt barriers, or a watch that waits on one would retry in a busy loop.
            Consistency::AtLeast(_)
                if Mutant::SeenIgnored.active() && waiting.read.op != ReadOp::Barrier =>
            {
                self.ready.push_back(waiting);
            }
            Consistency::AtLeast(zxid) => {
                self.at_zxid.entry(zxid.as_u64()).or_default().push(waiting)
            }
            Consistency::Linearizable => self.rounds.push(waiting),
        }
    }

    fn must_defer(&self, waiting: &PendingRead, has_budget: bool) -> bool {
        let is_behind = |_| self.deferred.len_of(waiting.flow) > 0;
        (waiting.is_page() && (!has_budget || self.has_deferred()))
            || waiting.session().is_some_and(is_behind)
    }

    fn add(&mut self, waiting: &PendingRead) {
        self.count += 1;
        if let Some(key) = waiting.page_key() {
            *self.pages.entry(key).or_default() += 1;
        }
    }

    fn subtract(&mut self, waiting: &PendingRead) {
        self.count -= 1;
        self.has_fewer_reads |= waiting.session().is_some();
        let Some(key) = waiting.page_key() else { return };
        let count = self.pages.remove(&key).expect("`add` has counted it") - 1;
        self.pages.extend((count > 0).then_some((key, count)));
    }

    fn finish(&mut self, waiting: &PendingRead) {
        self.subtract(waiting);
        let Some(session) = waiting.session() else {
            return;
        };
        if let Some(running) = self.running.get_mut(&session) {
            running.0 -= 1;
            if running.0 == 0 {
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
