//! Reads that are waiting for their session's writes, for a read round, or for entries to be
//! applied.
//!
//! A read round is a batch of linearizable reads that share one read index request. At most one
//! round is in flight while the next is forming. A read joins only a round whose request has not
//! been sent, so it cannot miss a write that was acknowledged before it (docs/design/requests.md,
//! "Linearizable reads").

use std::collections::{BTreeMap, VecDeque};

use crate::{
    id::{NodeId, SessionId, Zxid},
    mutant::Mutant,
    request::{Consistency, Read, ReadOp, Ticket},
};

/// A read that has not been answered yet.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct PendingRead {
    pub(crate) ticket: Ticket,
    pub(crate) read: Read,
    pub(crate) position: SessionPosition,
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
}

#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Per session, the reads that are waiting for its earlier writes or reads.
    blocked: BTreeMap<SessionId, VecDeque<PendingRead>>,
    /// Per session, the number of unblocked reads, and whether they are linearizable.
    running: BTreeMap<SessionId, (usize, bool)>,
    forming: Vec<PendingRead>,
    /// Read index requests from followers, if this member is the leader.
    forming_remote: Vec<(NodeId, [u8; 16])>,
    out: Option<Round>,
    at_index: BTreeMap<u64, Vec<PendingRead>>,
    at_zxid: BTreeMap<Zxid, Vec<PendingRead>>,
    ready: Vec<PendingRead>,
    count: usize,
    next_round: u64,
}

/// A read round whose request has been sent.
#[derive(Debug)]
struct Round {
    context: [u8; 16],
    term: u64,
    tick: u64,
    reads: Vec<PendingRead>,
    remote: Vec<(NodeId, [u8; 16])>,
}

impl Reads {
    pub(crate) fn push(
        &mut self,
        ticket: Ticket,
        read: Read,
        position: SessionPosition,
        tick: u64,
    ) {
        self.count += 1;
        let waiting = PendingRead { ticket, read, position, tick };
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

    /// Adds a follower's read index request to the leader's next round.
    pub(crate) fn push_remote(&mut self, from: NodeId, context: [u8; 16], max: usize) {
        self.forming_remote.retain(|&(node, _)| node != from);
        if self.forming_remote.len() < max {
            self.forming_remote.push((from, context));
        }
    }

    /// Returns whether a round should start: none is in flight, and reads are waiting.
    pub(crate) fn wants_round(&self) -> bool {
        self.out.is_none() && !(self.forming.is_empty() && self.forming_remote.is_empty())
    }

    /// Closes the forming round to further reads, and returns its unique context.
    pub(crate) fn begin_round(&mut self, boot_nonce: u64, term: u64, tick: u64) -> [u8; 16] {
        self.next_round += u64::from(!Mutant::ContextReused.active());
        let mut context = [0; 16];
        context[..8].copy_from_slice(&boot_nonce.to_le_bytes());
        context[8..].copy_from_slice(&self.next_round.to_le_bytes());
        let reads = std::mem::take(&mut self.forming);
        let remote = std::mem::take(&mut self.forming_remote);
        self.out = Some(Round { context, term, tick, reads, remote });
        context
    }

    /// Confirms the round, whose reads then wait for `index` to be applied. Returns the followers
    /// to respond to.
    pub(crate) fn confirm(
        &mut self,
        context: [u8; 16],
        term: u64,
        index: u64,
    ) -> Vec<(NodeId, [u8; 16])> {
        match self.out.take_if(|round| round.context == context && round.term == term) {
            Some(round) => {
                self.at_index.entry(index).or_default().extend(round.reads);
                round.remote
            }
            None => Vec::new(),
        }
    }

    /// Abandons the round in flight. Its reads join the next round, which has a new context.
    pub(crate) fn abandon_round(&mut self) {
        if let Some(round) = self.out.take() {
            let joined = std::mem::replace(&mut self.forming, round.reads);
            self.forming.extend(joined);
        }
    }

    /// Drops the requests of followers after losing leadership. They retry with the next leader.
    pub(crate) fn drop_remote(&mut self) {
        self.forming_remote.clear();
        if let Some(round) = &mut self.out {
            round.remote.clear();
        }
    }

    /// Abandons a round that has timed out, and returns the reads that have timed out.
    pub(crate) fn tick(
        &mut self,
        tick: u64,
        round_ticks: u64,
        give_up_ticks: u64,
    ) -> Vec<PendingRead> {
        if self.out.as_ref().is_some_and(|round| tick - round.tick >= round_ticks) {
            self.abandon_round();
        }
        let mut late = Vec::new();
        let keep = |waiting: &PendingRead| tick - waiting.tick < give_up_ticks;
        let mut sweep = |queue: &mut Vec<PendingRead>| {
            late.extend(extract(queue, |waiting| !keep(waiting)));
        };
        sweep(&mut self.forming);
        self.at_index.values_mut().for_each(&mut sweep);
        self.at_zxid.values_mut().for_each(&mut sweep);
        self.at_index.retain(|_, queue| !queue.is_empty());
        self.at_zxid.retain(|_, queue| !queue.is_empty());
        let mut never_ran = Vec::new();
        for queue in self.blocked.values_mut() {
            while queue.front().is_some_and(|waiting| !keep(waiting)) {
                never_ran.extend(queue.pop_front());
            }
        }
        for waiting in &late {
            self.finish(waiting);
        }
        self.count -= never_ran.len();
        late.extend(never_ran);
        late
    }

    /// Removes and returns the reads that the current tree can satisfy.
    pub(crate) fn take_ready(&mut self, applied: u64, zxid: Zxid) -> Vec<PendingRead> {
        let mut ready = std::mem::take(&mut self.ready);
        let early = Mutant::ReadBeforeApplied.active();
        let due = |index: u64| index <= applied || early;
        while let Some(first) = self.at_index.first_entry().filter(|it| due(*it.key())) {
            ready.extend(first.remove());
        }
        while let Some(first) = self.at_zxid.first_entry().filter(|it| *it.key() <= zxid) {
            ready.extend(first.remove());
        }
        for waiting in &ready {
            self.finish(waiting);
        }
        ready
    }

    /// Removes and returns the blocked reads of a session that was detached.
    pub(crate) fn drain_session(&mut self, session: SessionId) -> Vec<PendingRead> {
        let blocked: Vec<PendingRead> =
            self.blocked.remove(&session).into_iter().flatten().collect();
        self.count -= blocked.len();
        blocked
    }

    pub(crate) fn drain_all(&mut self) -> Vec<PendingRead> {
        self.abandon_round();
        let this = std::mem::take(self);
        self.next_round = this.next_round;
        let mut all = this.forming;
        all.extend(this.ready);
        all.extend(this.at_index.into_values().flatten());
        all.extend(this.at_zxid.into_values().flatten());
        all.extend(this.blocked.into_values().flatten());
        all
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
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
        let linearizable = waiting.read.consistency == Consistency::Linearizable;
        let running = self.running.entry(session).or_insert((0, linearizable));
        running.0 += 1;
        self.start(waiting);
    }

    fn start(&mut self, waiting: PendingRead) {
        match waiting.read.consistency {
            Consistency::Local => self.ready.push(waiting),
            // Exempt barriers, or a watch that waits on one would retry in a busy loop.
            Consistency::AtLeast(_)
                if Mutant::SeenIgnored.active() && waiting.read.op != ReadOp::Barrier =>
            {
                self.ready.push(waiting);
            }
            Consistency::AtLeast(zxid) => self.at_zxid.entry(zxid).or_default().push(waiting),
            Consistency::Linearizable => match &mut self.out {
                Some(round) if Mutant::ReadJoinsRound.active() => round.reads.push(waiting),
                _ => self.forming.push(waiting),
            },
        }
    }

    fn finish(&mut self, waiting: &PendingRead) {
        self.count -= 1;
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
    let (taken, kept) = std::mem::take(queue).into_iter().partition(take);
    *queue = kept;
    taken
}
