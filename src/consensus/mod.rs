//! A sans-IO wrapper that isolates raft-rs from the rest of the crate.
//!
//! **Feed in messages and ticks, drain until there is no output, and persist each write in order.**
//!
//! This is the only module that uses `raft::`. raft 0.7 trusts its peers, its caller and its
//! storage. This module validates all peer input, and meets the requirements on caller and storage
//! listed in docs/design/raft.md, "Hazards". It must not depend on znodes, sessions, stores, frames
//! or time.
//!
//! Invariants:
//!
//! - Writes become durable in the order in which they were issued.
//! - raft is not stepped while a barrier (a write of a term, a vote or a snapshot) is in flight
//!   (C3). Writes of ordinary entries do not block it.
//! - A campaign starts only when all entries are durable (C4).
//! - Votes, acknowledgements, and messages of a term that is not yet durable are held until
//!   `persisted` (docs/design/run-loop.md, "The contract").
//! - After every call into raft, the election timeout is a function of seed, id, term and role
//!   (H20).
//! - A fault in the local state stops consensus permanently, with a typed reason. So does any
//!   remaining panic in raft, which is caught.

mod backoff;
mod codec;
mod command;
mod convert;
mod ended;
mod grace;
mod lag;
mod late_ticks;
mod membership;
mod open;
mod probes;
mod rivals;
mod status;
mod storage;
mod suspicion;
#[cfg(test)]
mod tests;
mod timeout;
mod validate;
mod window;

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
};

use raft::{
    RawNode, Ready, SnapshotStatus, StateRole,
    eraftpb::{ConfChange, ConfChangeType, Entry, Message, MessageType},
};

use crate::{
    id::NodeId,
    mutant::Mutant,
    wire::{EntryKind, HardState, LogEntry, RaftMessage, SnapshotMeta},
};

use self::{
    backoff::Backoff,
    grace::Grace,
    lag::LogEnds,
    membership::Members,
    probes::RecentProbes,
    rivals::Rivals,
    storage::TailStore,
    suspicion::Suspicion,
    validate::{Ignored, Verdict},
    window::Windows,
};

pub(crate) use self::{
    command::ChangeError,
    convert::is_append,
    ended::Ended,
    membership::{AppliedChange, MembershipChange},
    open::{OpenError, Options, RestoredLog},
    status::{Replication, Role},
    validate::Rejected,
    validate::is_transfer,
};

/// The Raft state machine of one member.
pub(crate) struct Consensus {
    id: NodeId,
    options: Options,
    raw: RawNode<TailStore>,
    /// The last persisted hard state.
    durable: HardState,
    /// The writes in flight, oldest first. Only the last one can be a barrier.
    out: VecDeque<Out>,
    /// The output released by the last persisted barrier, for the next batch.
    pending: Pending,
    /// Membership changes to pass to raft once the barrier in flight is durable.
    changes: Vec<(u64, MembershipChange)>,
    /// The index of the last snapshot from which raft took its membership.
    members_floor: u64,
    /// The index and term of the snapshot that the node has staged and verified.
    staged: Option<(u64, u64)>,
    /// The latest term with a known leader, and that leader.
    term_leader: Option<(u64, NodeId)>,
    backoff: Backoff,
    late_ticks: late_ticks::LateTicks,
    grace: Grace,
    rivals: Rivals,
    log_ends: LogEnds,
    windows: Windows,
    recent_probes: RecentProbes,
    /// The peers whose links have recently lost much of a burst.
    congested: BTreeSet<NodeId>,
    /// The index after which some member lacks entries, according to the leader, or 0 if unknown.
    needed_after: u64,
    suspicion: Option<Suspicion>,
    /// The last pre-vote request of this tick that was ignored because a leader was known.
    early_pre_vote: Option<(NodeId, RaftMessage)>,
    may_vote: bool,
    /// The leader's commit progress, tracked while the node may not vote.
    announced: Announced,
    /// The term in which the node started, and the leader of that term once it is known.
    opened: (u64, Option<NodeId>),
    /// The term and index last acknowledged to the leader since its last heartbeat.
    acknowledged: Option<(u64, u64)>,
    /// The recently used read contexts, to reject reuse.
    contexts: VecDeque<[u8; 16]>,
    ended: Option<Ended>,
    rejected: BTreeMap<Rejected, u64>,
}

/// The term and commit index announced by a leader.
struct Announced {
    term: u64,
    /// The highest commit index announced in `term`, until the log has one of that term.
    commit: u64,
}

/// The output of one call to `drain`.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Batch {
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
struct Out {
    /// The number of raft's `Ready`.
    number: u64,
    hard_state: HardState,
    held: Vec<(NodeId, RaftMessage)>,
    barrier: Option<Barrier>,
}

/// The parts of a barrier write that are passed back to raft only once they are durable.
struct Barrier {
    ready: Ready,
    entries: Vec<Entry>,
    install: Option<(SnapshotMeta, Members)>,
}

#[derive(Default)]
struct Pending {
    messages: Vec<Message>,
    committed: Vec<Entry>,
}

impl Consensus {
    /// Creates the state machine from the recovered log.
    ///
    /// # Errors
    ///
    /// Fails if the options are invalid or the recovered state is inconsistent.
    pub(crate) fn open(options: Options, restored: RestoredLog) -> Result<Self, OpenError> {
        let durable = restored.hard_state;
        let may_vote = restored.may_vote;
        let (store, hard_state) = restored.into_store()?;
        let config = options.to_raft(store.applied())?;
        let members_floor = store.applied();
        let logger = options.logger_for_raft();
        let raw = catch_unwind(AssertUnwindSafe(|| RawNode::new(&config, store, &logger)))
            .map_err(|panic| OpenError::Raft(panic_message(&*panic)))?
            .map_err(|error| OpenError::Raft(error.to_string()))?;
        let mut consensus = Self {
            id: options.id,
            backoff: Backoff::new(options.election_ticks),
            late_ticks: late_ticks::LateTicks::default(),
            options,
            raw,
            durable,
            out: VecDeque::new(),
            pending: Pending::default(),
            changes: Vec::new(),
            members_floor,
            staged: None,
            term_leader: None,
            grace: Grace::default(),
            rivals: Rivals::default(),
            log_ends: LogEnds::default(),
            windows: Windows::new(),
            recent_probes: RecentProbes::new(),
            congested: BTreeSet::new(),
            needed_after: 0,
            suspicion: None,
            early_pre_vote: None,
            may_vote,
            announced: Announced { term: 0, commit: hard_state.commit },
            acknowledged: None,
            opened: (hard_state.term, None),
            contexts: VecDeque::new(),
            ended: None,
            rejected: BTreeMap::new(),
        };
        consensus.settle();
        Ok(consensus)
    }

    // Input.

    /// Advances time by one tick.
    ///
    /// The tick is ignored during a barrier, and on a non-leader that has unpersisted entries.
    pub(crate) fn tick(&mut self) {
        self.tick_log_ends();
        if !self.may_vote && !self.is_blocked() {
            // Under load, a write is in flight at every tick.
            self.leave_opening_term();
        }
        if self.is_blocked() || (self.undrained() && self.role() != Role::Leader) {
            return;
        }
        self.tick_windows();
        self.tick_probes();
        self.tick_suspicion();
        if self.backoff.skips_tick(self.term()) {
            return;
        }
        if self.may_vote {
            self.tick_raft();
            self.tick_grace();
            let raft = &mut self.raw.raft;
            let patience = self.options.election_ticks as usize * 2;
            // A learner never campaigns, so it must time out its leader explicitly.
            if !raft.promotable() && raft.election_elapsed >= patience {
                raft.leader_id = raft::INVALID_ID;
            }
        }
    }

    /// Processes a peer's message from a validated frame.
    ///
    /// # Errors
    ///
    /// Returns the reason if the message was rejected. If it revealed a fault in the local state,
    /// consensus has stopped.
    pub(crate) fn step(&mut self, from: NodeId, message: RaftMessage) -> Result<(), Rejected> {
        self.try_step(from, message).inspect_err(|&rejected| {
            *self.rejected.entry(rejected).or_default() += 1;
        })
    }

    /// Reports that messages to `peer` are being lost.
    pub(crate) fn unreachable(&mut self, peer: NodeId) {
        self.call("unreachable", |raw| raw.report_unreachable(peer.as_u64()));
    }

    /// Sets the index and term of the staged and verified snapshot, if any. The value is cleared
    /// when the snapshot is installed.
    pub(crate) fn expect_snapshot(&mut self, staged: Option<(u64, u64)>) {
        self.staged = staged;
    }

    /// Reports the result of a snapshot transfer.
    ///
    /// Must be called for every needed snapshot, because raft pauses replication to the peer until
    /// then.
    pub(crate) fn report_snapshot(&mut self, to: NodeId, delivered: bool) {
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.call("report_snapshot", |raw| raw.report_snapshot(to.as_u64(), status));
    }

    // Output.

    /// Returns the next batch of output, or `None` if there is none or a barrier is in flight.
    pub(crate) fn drain(&mut self) -> Option<Batch> {
        if self.is_blocked() {
            return None;
        }
        self.act_on_suspicion();
        let mut batch = Batch::default();
        while batch.is_empty() {
            let pending = mem::take(&mut self.pending);
            if pending.messages.is_empty() && pending.committed.is_empty() {
                self.call("has_ready", |raw| raw.has_ready()).filter(|&ready| ready)?;
            }
            let ready = self.call("ready", RawNode::ready)?;
            self.fill(&mut batch, pending, ready);
            if self.ended.is_some() {
                return None;
            }
        }
        Some(batch)
    }

    /// Marks the oldest write in flight as durable, and returns the messages that were held for it.
    pub(crate) fn persisted(&mut self) -> Vec<(NodeId, RaftMessage)> {
        let Some(out) = self.out.pop_front() else {
            return Vec::new();
        };
        self.durable = out.hard_state;
        match out.barrier {
            Some(barrier) => self.barrier_persisted(barrier),
            None => drop(self.call("persisted", |raw| raw.on_persist_ready(out.number))),
        }
        self.settle();
        if self.ended.is_some() { Vec::new() } else { out.held }
    }

    // Private helpers.

    fn barrier_persisted(&mut self, barrier: Barrier) {
        let Barrier { ready, entries, install } = barrier;
        let light = self.call("persisted", |raw| {
            let index = install.as_ref().map(|(meta, _)| meta.index);
            if let Some((meta, members)) = install {
                raw.mut_store().install(&meta, members);
            }
            raw.mut_store().append(entries);
            let light = raw.advance_append(ready);
            if let Some(index) = index {
                raw.advance_apply_to(index);
            }
            light
        });
        if let Some(mut light) = light {
            self.pending.messages.extend(light.take_messages());
            self.pending.committed.extend(light.take_committed_entries());
            for (index, change) in mem::take(&mut self.changes) {
                self.tell_change(index, change);
            }
        }
    }

    fn try_step(&mut self, from: NodeId, mut message: RaftMessage) -> Result<(), Rejected> {
        if self.ended.is_some() {
            return Err(Rejected::Ignored(Ignored::Ended));
        }
        if self.is_blocked() {
            return Err(Rejected::Ignored(Ignored::WriteOut));
        }
        let kind = match self.judge(from, &message) {
            Verdict::Accept(kind) => kind,
            Verdict::Reject(rejected) => return Err(rejected),
            Verdict::End(ended) => {
                self.ended = Some(ended);
                return Err(Rejected::Ignored(Ignored::Ended));
            }
        };
        if !self.may_vote {
            self.note_announced(kind, &mut message);
        }
        match kind {
            MessageType::MsgHeartbeat if Mutant::TailCommitted.active() => {
                message.commit = self.last_index();
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if Mutant::AnyLogElected.active() =>
            {
                message.log_term = message.term;
            }
            _ => {}
        }
        self.note_needed(kind, &message);
        self.note_pre_vote(kind, from, &message);
        self.note_late_vote(kind, &message);
        let only_commits = message.entries.is_empty();
        let log_end = (message.log_term, message.index);
        let message = convert::incoming(kind, from, self.id, message);
        let waiting = self.raw.raft.msgs.len();
        let progress = self.progress(from).filter(|_| kind == MessageType::MsgAppendResponse);
        match self.call("step", |raw| raw.step(message)) {
            Some(Ok(())) => {
                self.note_acknowledged(kind, only_commits, waiting);
                if let Some(before) = progress {
                    self.adapt_window(from, &before);
                }
                if kind == MessageType::MsgRequestPreVote {
                    self.give_way(from, log_end, waiting);
                }
                Ok(())
            }
            Some(Err(raft::Error::StepPeerNotFound)) => Err(Rejected::Ignored(Ignored::NotAMember)),
            Some(Err(_)) => Err(Rejected::Ignored(Ignored::Dropped)),
            None => Err(Rejected::Ignored(Ignored::Ended)),
        }
    }

    fn judge(&self, from: NodeId, message: &RaftMessage) -> Verdict {
        let raft = &self.raw.raft;
        let view = validate::View {
            id: self.id,
            term: raft.term,
            leads: raft.state == StateRole::Leader,
            leader: self.leader(),
            term_leader: self.term_leader,
            commit: raft.raft_log.committed,
            last_index: raft.raft_log.last_index(),
            term_at: &|index| self.term_at(index),
            staged: self.staged,
            may_vote: self.may_vote,
            trusted: self.opened.1,
            joiner: self.raw.store().members().is_empty(),
            undrained: self.undrained(),
        };
        validate::validate(&view, from, message)
    }

    /// While the node recovers from a truncated tail, records how far it must catch up, and clamps
    /// a heartbeat's commit index to the local log.
    fn note_announced(&mut self, kind: MessageType, message: &mut RaftMessage) {
        use MessageType::{MsgAppend, MsgHeartbeat};
        if matches!(kind, MsgAppend | MsgHeartbeat) && message.term >= self.term() {
            if message.term > self.announced.term {
                self.announced = Announced { term: message.term, commit: 0 };
            }
            // A slow disk would never reach a target that kept moving.
            if self.term_at(self.announced.commit) != Some(message.term) {
                self.announced.commit = self.announced.commit.max(message.commit);
            }
        }
        if kind == MsgHeartbeat {
            message.commit = message.commit.min(self.last_index());
        }
    }

    /// Backs off if `message` is a vote for a candidacy that has ended without a leader.
    fn note_late_vote(&mut self, kind: MessageType, message: &RaftMessage) {
        let is_vote = kind == MessageType::MsgRequestVoteResponse && !message.reject;
        let is_awaited = self.role() == Role::Candidate && message.term == self.term();
        let is_undecided = self.term_leader.is_none_or(|(term, _)| term < message.term);
        if is_vote && !is_awaited && is_undecided && message.term <= self.term() {
            self.backoff.late_vote(message.term);
        }
    }

    /// Drops a redundant append response.
    ///
    /// raft responds to every append. If the append only advanced the commit index, the response
    /// repeats the previous one and the leader would ignore it. After a heartbeat it is sent
    /// anyway, because the previous response may have been lost.
    fn note_acknowledged(&mut self, kind: MessageType, only_commits: bool, waiting: usize) {
        match kind {
            MessageType::MsgHeartbeat => self.acknowledged = None,
            MessageType::MsgAppend => {
                let messages = &mut self.raw.raft.msgs;
                let Some(answer) = messages.get(waiting).filter(|answer| !answer.reject) else {
                    return;
                };
                let told = Some((answer.term, answer.index));
                if only_commits && told == self.acknowledged {
                    messages.truncate(waiting);
                }
                self.acknowledged = told;
            }
            _ => {}
        }
    }

    /// Distributes a `Ready` between the batch and, if it has anything to persist, a new write.
    fn fill(&mut self, batch: &mut Batch, pending: Pending, mut ready: Ready) {
        let raft = &self.raw.raft;
        let vote = if Mutant::VoteForgotten.active() { 0 } else { raft.vote };
        let hard_state = HardState::new(raft.term, vote, raft.raft_log.committed);
        let elected = (hard_state.term, hard_state.vote) != (self.durable.term, self.durable.vote);
        let bytes_max = self.options.message_bytes_max;
        let entries = ready.take_entries();
        let install = self.take_install(&ready);
        let committed = pending.committed.into_iter().chain(ready.take_committed_entries());
        batch.committed.extend(committed.map(convert::entry_from_raft));
        batch.take_reads(&mut ready);
        let mut messages = ready.take_messages();
        messages.splice(0..0, pending.messages);
        self.drop_repeated_probes(&mut messages);
        let mut held = ready.take_persisted_messages();
        if elected {
            // Hold all messages: after a crash, a leader could forget a term that is not durable,
            // along with the messages it sent in it (docs/design/run-loop.md, "The contract").
            held.splice(0..0, mem::take(&mut messages));
        } else {
            // Heartbeat responses acknowledge only the term, so they need not wait.
            let at_once =
                |message: &Message| message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            if held.iter().any(at_once) {
                let (now, later): (Vec<_>, Vec<_>) = held.into_iter().partition(at_once);
                messages.extend(now);
                held = later;
            }
        }
        let early = if elected { Mutant::VoteBeforeSync } else { Mutant::AckBeforeSync };
        if early.active() {
            messages.append(&mut held);
        }
        batch.messages = batch.sort(messages, bytes_max);
        let mut held = batch.sort(held, bytes_max);
        self.tell_durable(batch.messages.iter_mut().chain(&mut held));
        let number = ready.number();
        let saves_change = self.has_unsaved_change(&batch.committed);
        if !elected && entries.is_empty() && install.is_none() && !saves_change {
            // There is nothing to persist, so advance raft now. A new commit index is saved with
            // the next write. Responses may acknowledge the last write in flight, so hold them for
            // it.
            match self.out.back_mut() {
                Some(last) => last.held.extend(held),
                None => batch.messages.extend(held),
            }
            let all_durable = self.out.is_empty();
            self.call("advance", |raw| {
                raw.advance_append_async(ready);
                if all_durable {
                    raw.on_persist_ready(number);
                }
            });
            return;
        }
        let barrier = elected || (install.is_some() && !Mutant::InstallNoBarrier.active());
        batch.write = Some(RaftWrite {
            hard_state: (hard_state != self.durable && !Mutant::TermForgotten.active())
                .then_some(hard_state),
            entries: entries.iter().cloned().map(convert::entry_from_raft).collect(),
            install: install.as_ref().map(|(meta, _)| meta.clone()),
            barrier,
        });
        let barrier = if barrier {
            Some(Barrier { ready, entries, install })
        } else {
            self.call("append", |raw| {
                raw.mut_store().append(entries);
                raw.advance_append_async(ready);
            });
            None
        };
        self.out.push_back(Out { number, hard_state, held, barrier });
    }

    /// Returns whether `committed` has a membership change above the commit index of the last
    /// write. A restart would undo that change, and the previous voters may no longer exist.
    fn has_unsaved_change(&self, committed: &[LogEntry]) -> bool {
        let saved = self.out.back().map_or(self.durable, |out| out.hard_state).commit;
        committed.iter().any(|entry| entry.kind == EntryKind::Membership && entry.index > saved)
    }

    /// Adds the leader's durable index, and the position of its slowest member, to
    /// its appends and heartbeats.
    fn tell_durable<'a>(&self, messages: impl Iterator<Item = &'a mut (NodeId, RaftMessage)>) {
        let append = MessageType::MsgAppend;
        let heartbeat = MessageType::MsgHeartbeat;
        for (_, message) in messages.filter(|(_, message)| message.term == self.term()) {
            if [append as u32, heartbeat as u32].contains(&message.kind) {
                message.durable = self.durable_index();
                message.needed_after = self.needed_after;
            }
        }
    }

    fn take_install(&mut self, ready: &Ready) -> Option<(SnapshotMeta, Members)> {
        if ready.snapshot().is_empty() {
            return None;
        }
        let meta = convert::snapshot_from_raft(ready.snapshot().get_metadata());
        self.members_floor = self.members_floor.max(meta.index);
        self.staged = None;
        let members = Members { voters: meta.voters.clone(), learners: meta.learners.clone() };
        Some((meta, members))
    }

    /// Passes an applied membership change to raft, unless a later snapshot already includes it.
    fn tell_change(&mut self, index: u64, change: MembershipChange) {
        let pending_snapshot = self.raw.snap().map_or(0, |snap| snap.get_metadata().index);
        if index <= self.members_floor.max(pending_snapshot) {
            return;
        }
        let mut record = ConfChange { node_id: change.node().as_u64(), ..ConfChange::default() };
        record.set_change_type(match change {
            MembershipChange::AddLearner(_) | MembershipChange::Demote(_) => {
                ConfChangeType::AddLearnerNode
            }
            MembershipChange::Promote(_) => ConfChangeType::AddNode,
            MembershipChange::Remove(_) => ConfChangeType::RemoveNode,
        });
        let removed_self = change == MembershipChange::Remove(self.id);
        // A member can win an election between the proposal of its demotion and the commit.
        let demoted_self =
            change == MembershipChange::Demote(self.id) && self.role() != Role::Follower;
        let told = self.call("apply_conf_change", |raw| {
            // Step down first: raft panics if the leader is not a member (C5).
            if removed_self || demoted_self {
                let term = raw.raft.term;
                raw.raft.become_follower(term, raft::INVALID_ID);
            }
            raw.apply_conf_change(&record)
        });
        if let Some(Err(error)) = told {
            let what = format!("cannot apply membership change {change:?} at {index}: {error}");
            self.ended = Some(Ended::Corrupt { what });
        }
    }

    /// Calls into raft, catching panics and restoring the deterministic election timeout. Returns
    /// `None` if consensus has stopped. All calls that drive raft must go through here.
    fn call<R>(
        &mut self,
        during: &'static str,
        f: impl FnOnce(&mut RawNode<TailStore>) -> R,
    ) -> Option<R> {
        if self.ended.is_some() {
            return None;
        }
        match catch_unwind(AssertUnwindSafe(|| f(&mut self.raw))) {
            Ok(result) => {
                self.settle();
                Some(result)
            }
            Err(panic) => {
                let message = panic_message(&*panic);
                self.ended = Some(Ended::Panicked { during, message });
                None
            }
        }
    }

    /// Updates the election timeout, the known leader and related state after a call into raft.
    fn settle(&mut self) {
        let raft = &mut self.raw.raft;
        let id = raft.id;
        let term = raft.term;
        let role = raft.state as u64;
        let election_ticks = self.options.election_ticks;
        let ticks = timeout::timeout_ticks(self.options.seed, id, term, role, election_ticks);
        raft.set_randomized_election_timeout(ticks as usize);
        if let Some(leader) = NodeId::new(raft.leader_id) {
            self.term_leader = Some((term, leader));
            self.backoff = Backoff::new(election_ticks);
        }
        if term == self.opened.0 && self.opened.1.is_none() {
            self.opened.1 = NodeId::new(raft.leader_id);
        }
        if !self.may_vote {
            self.may_vote = self.has_caught_up() && term > self.opened.0;
        }
        self.settle_suspicion();
        self.settle_rivals();
        self.settle_grace();
    }

    /// Returns `true` if the log is durable up to a commit index of the current leader.
    ///
    /// The leader's commit index must point to an entry of its own term. Only then does it cover
    /// everything committed in earlier terms.
    fn has_caught_up(&self) -> bool {
        let Announced { term, commit } = self.announced;
        let reached = self.raw.store().term_at(commit) == Some(term);
        term > 0 && term == self.term() && reached && commit <= self.durable_index()
    }

    /// Advances to the next term once a node with a truncated tail has caught up in its initial
    /// term.
    ///
    /// Catching up with the leader of that term proves nothing: it may still count an
    /// acknowledgement of the lost entries, even towards entries that it commits later. A leader of
    /// a later term starts counting afresh. Waiting for an election to happen by itself would
    /// silently leave the cluster one voter short. A learner does the same: it may have been a
    /// voter, and could otherwise never resume.
    fn leave_opening_term(&mut self) {
        let same_term = self.term() == self.opened.0;
        if same_term && self.has_caught_up() {
            self.call("leave_opening_term", |raw| {
                let term = raw.raft.term + 1;
                raw.raft.become_follower(term, raft::INVALID_ID);
            });
        }
    }

    /// Returns `true` if any entries or a snapshot are not yet durable.
    fn undrained(&self) -> bool {
        let unstable = self.raw.raft.raft_log.unstable();
        !unstable.entries.is_empty() || unstable.snapshot.is_some() || !self.out.is_empty()
    }
}

impl Batch {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Converts raft's messages. Snapshot messages are recorded in `snapshots_needed` instead.
    fn sort(&mut self, mut messages: Vec<Message>, bytes_max: usize) -> Vec<(NodeId, RaftMessage)> {
        // raft visits its peers in the order of a hash table, which differs between targets.
        messages.sort_by_key(|message| message.to);
        let mut sorted = Vec::with_capacity(messages.len());
        for message in messages {
            match NodeId::new(message.to) {
                Some(to) if message.has_snapshot() => {
                    let meta = message.get_snapshot().get_metadata();
                    self.snapshots_needed.push((to, convert::snapshot_from_raft(meta)));
                }
                _ => convert::outgoing(message, bytes_max, &mut sorted),
            }
        }
        sorted
    }

    fn take_reads(&mut self, ready: &mut Ready) {
        for read in ready.take_read_states() {
            if let Ok(context) = <[u8; 16]>::try_from(read.request_ctx.as_slice()) {
                self.reads.push((context, read.index));
            }
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "a panic without a message".into())
}
