//! A sans-IO wrapper that isolates raft-rs from the rest of the crate (docs/design/raft.md).
//!
//! **Feed in messages and ticks, drain until there is no output, and persist each write in order.**
//!
//! This module must not depend on znodes, sessions, stores, frames or time. Ids such as C3 or H20
//! in its comments refer to the rows of docs/design/raft.md, "Hazards".
//!
//! In all files of this module:
//!
//! - "raft" is the library, and "the node" is the member that runs this instance of it.
//! - The barriers are the writes of a term, a vote or a snapshot
//!   (docs/design/run-loop.md, "Writes behind the loop").
//! - A node has a *truncated tail* if recovery has cut damaged entries from the end of its log. It
//!   may have acknowledged those entries.
//! - `tick_*` methods run once per tick, `note_*` methods inspect a valid message before raft does,
//!   and `settle_*` methods bring this module's state in line with raft's after each call into it.
//!
//! Invariants:
//!
//! - Writes become durable in the order in which they were issued.
//! - raft is not stepped while a barrier is in flight (C3). Writes of ordinary entries do not block
//!   it.
//! - A campaign starts only when all entries are durable (C4).
//! - Votes, acknowledgements, and messages of a term that is not yet durable are held until
//!   `persisted` (docs/design/run-loop.md, "The contract").
//! - After every call into raft, the election timeout is a function of seed, id, term and role
//!   (H20).
//! - A fault in the local state stops consensus permanently, with a typed reason. So does any
//!   remaining panic in raft, which is caught.
//!
//! After an ambiguous truncation of its log, a member does not wait for an election: once it has
//! caught up with the old leader, it moves to the next term by itself, which forces one. It may
//! still vote for the old leader, which has every entry that the member has acknowledged.

mod appends;
mod backoff;
mod codec;
mod command;
mod confirmation;
mod convert;
mod ended;
mod floor;
mod grace;
mod lag;
mod late_ticks;
mod membership;
mod open;
mod output;
mod probes;
mod rivals;
mod status;
mod storage;
mod suspicion;
#[cfg(test)]
mod tests;
mod tie_break;
mod timeout;
mod validate;
mod window;

use std::{
    any::Any,
    collections::{BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
};

use raft::{
    RawNode, SnapshotStatus, StateRole,
    eraftpb::{ConfChange, ConfChangeType, MessageType},
};

use crate::{
    base::{collections::SmallMap, id::NodeId, mutant::Mutant},
    core::wire::{HardState, RaftMessage},
};

use self::{
    backoff::ElectionBackoff,
    grace::Grace,
    lag::LogEnds,
    output::{InFlightWrite, Released},
    probes::RecentProbes,
    rivals::Rivals,
    storage::TailStore,
    suspicion::Suspicion,
    tie_break::TieBreak,
    validate::{Ignored, Verdict},
    window::Windows,
};

pub(crate) use self::{
    command::ChangeError,
    confirmation::{OfferId, Process},
    convert::is_append,
    ended::ConsensusFault,
    floor::Commit,
    membership::{AppliedChange, MembershipChange},
    open::{OpenError, Options, RestoredLog},
    output::RaftWrite,
    status::{RaftRole, Replication},
    tie_break::Partner,
    validate::Rejected,
    validate::{asks_for_vote, is_transfer},
};

/// The Raft state machine of one member.
pub(crate) struct Consensus {
    id: NodeId,
    options: Options,
    /// The raft-rs state machine. Calls that drive it must go through `call`.
    raw: RawNode<TailStore>,
    /// The last persisted hard state.
    durable: HardState,
    /// The writes in flight, oldest first. Only the last one can be a barrier.
    in_flight: VecDeque<InFlightWrite>,
    /// The output released by the last persisted barrier, for the next batch.
    released: Released,
    /// Applied membership changes, each with its log index, to pass to raft once the barrier in
    /// flight is durable.
    deferred_changes: Vec<(u64, MembershipChange)>,
    /// The index of the last snapshot from which raft took its membership. That membership already
    /// includes all changes up to this index.
    snapshot_members_index: u64,
    /// The index and term of the snapshot whose data the node has received, verified and stored. A
    /// leader's snapshot message carries no data, so it is accepted only for this snapshot.
    staged: Option<(u64, u64)>,
    /// The latest term with a known leader, and that leader.
    term_leader: Option<(u64, NodeId)>,
    /// The additional election time while votes arrive late.
    backoff: ElectionBackoff,
    /// The ticks that a slow loop has missed.
    late_ticks: late_ticks::LateTicks,
    /// The additional time of a new candidate, a new leader or a leadership transfer.
    grace: Grace,
    /// The candidates for which this node has postponed its own campaign.
    rivals: Rivals,
    /// The recent ends of the log, by which a leader measures the lag of its followers.
    log_ends: LogEnds,
    /// The reduced limits on appends in flight, for peers that have lost one.
    windows: Windows,
    /// The large probes of peers' logs that must not be repeated yet.
    recent_probes: RecentProbes,
    /// The peers whose links have recently lost many pieces of a split frame. They get fewer
    /// appends.
    congested: BTreeSet<NodeId>,
    /// The log index that the slowest member has reached according to the leader, or 0 if it is
    /// unknown. Every member keeps the entries after it in memory, in case it becomes the leader.
    needed_after: u64,
    /// `Some` while this follower suspects that its leader has died, because of a closed
    /// connection.
    suspicion: Option<Suspicion>,
    /// See [`is_starting`](Self::is_starting).
    is_starting: bool,
    /// The state by which one of two voters may go on without the other.
    tie_break: TieBreak,
    /// The latest committed entry that the anchor's record names. A log that ends before that entry
    /// belongs to a copied or rolled-back store, or is behind, and must not lead.
    floor: Commit,
    /// The last pre-vote request of this tick that was ignored because a leader was known. It is
    /// answered after all if a suspicion begins within the tick.
    ignored_pre_vote: Option<(NodeId, RaftMessage)>,
    /// `false` until a node whose damaged log tail was truncated has caught up. It may have
    /// acknowledged the lost entries, so its vote could elect a leader that lacks committed ones.
    may_vote: bool,
    /// The commit that a node with a truncated tail must reach before it may vote again.
    catch_up_target: CatchUpTarget,
    /// The term in which the node started, or a later one in which it acknowledged lost entries.
    opening_term: u64,
    /// The leader of `opening_term`, once it is known. It has every entry that this node has
    /// acknowledged, so a node with a truncated tail may still vote for it.
    opening_leader: Option<NodeId>,
    /// Whether that leader counts entries as acknowledged that this node has lost.
    has_lost_acknowledged: bool,
    /// The term and index last acknowledged to the leader since its last heartbeat. An identical
    /// response need not be sent again.
    acknowledged: Option<(u64, u64)>,
    /// The recently used read contexts. Reuse is rejected, because raft matches the responses to
    /// its heartbeats with a read only by the context (H2).
    read_contexts: VecDeque<[u8; 16]>,
    ended: Option<ConsensusFault>,
    /// The number of rejected messages, by reason.
    rejected: SmallMap<Rejected, u64>,
}

/// A commit index of the leader of `term`, up to which a node with a truncated tail must catch up.
struct CatchUpTarget {
    /// 0 until a leader has sent a message.
    term: u64,
    /// Follows the leader's commit index until the local log has an entry of `term` at that index.
    commit: u64,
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
        let snapshot_members_index = store.applied();
        let logger = options.logger_for_raft();
        let raw = catch_unwind(AssertUnwindSafe(|| RawNode::new(&config, store, &logger)))
            .map_err(|panic| OpenError::Raft(panic_message(&*panic)))?
            .map_err(|error| OpenError::Raft(error.to_string()))?;
        let mut consensus = Self {
            id: options.id,
            backoff: ElectionBackoff::new(options.election_ticks),
            late_ticks: late_ticks::LateTicks::default(),
            options,
            raw,
            durable,
            in_flight: VecDeque::new(),
            released: Released::default(),
            deferred_changes: Vec::new(),
            snapshot_members_index,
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
            is_starting: true,
            tie_break: TieBreak::default(),
            floor: Commit::default(),
            ignored_pre_vote: None,
            may_vote,
            catch_up_target: CatchUpTarget { term: 0, commit: hard_state.commit },
            acknowledged: None,
            opening_term: hard_state.term,
            opening_leader: None,
            has_lost_acknowledged: false,
            read_contexts: VecDeque::new(),
            ended: None,
            rejected: SmallMap::new(),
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
            // This step must not wait for the check of unpersisted entries below, because under
            // load a write is in flight at every tick.
            self.leave_opening_term();
        }
        // A tick may start a campaign, which requires all entries to be durable (C4).
        if self.is_blocked() || (self.has_unpersisted() && self.role() != RaftRole::Leader) {
            return;
        }

        self.tick_windows();
        self.tick_probes();
        self.tick_suspicion();
        self.step_down_below_floor();
        let may_campaign = self.may_vote && !self.is_sole_voter_below_floor();
        // raft campaigns when its election timer expires, so withholding the tick delays or
        // prevents the campaign.
        if self.backoff.skips_tick(self.term()) || !may_campaign {
            return;
        }
        self.tick_raft();
        self.tick_grace();

        // A learner never campaigns, so raft would keep naming a dead leader. That leader is
        // forgotten after the longest election timeout of a voter.
        let raft = &mut self.raw.raft;
        let silence_max = self.options.election_ticks as usize * 2;
        if !raft.promotable() && raft.election_elapsed >= silence_max {
            raft.leader_id = raft::INVALID_ID;
        }
    }

    /// Processes a peer's message from a validated frame.
    ///
    /// # Errors
    ///
    /// Returns the reason if the message was rejected. If it revealed a fault in the local state,
    /// consensus has stopped.
    pub(crate) fn step(&mut self, from: NodeId, message: RaftMessage) -> Result<(), Rejected> {
        let result = self.try_step(from, message);
        if let Err(rejected) = result {
            *self.rejected.entry(rejected).or_default() += 1;
        }
        result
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

    /// Reports that the transfer of a snapshot to `to` has failed.
    pub(crate) fn report_failed_snapshot(&mut self, to: NodeId) {
        self.report_snapshot(to, false);
    }

    // Private helpers.

    /// Validates a message and passes it to raft, without counting a rejection.
    fn try_step(&mut self, from: NodeId, mut message: RaftMessage) -> Result<(), Rejected> {
        if self.ended.is_some() {
            return Err(Rejected::Ignored(Ignored::Ended));
        }
        if self.is_blocked() {
            return Err(Rejected::Ignored(Ignored::BarrierInFlight));
        }
        let kind = match self.validate_message(from, &message) {
            Verdict::Accept(kind) => kind,
            Verdict::Reject(rejected) => return Err(rejected),
            Verdict::End(ended) => {
                self.ended = Some(ended);
                return Err(Rejected::Ignored(Ignored::Ended));
            }
        };
        if self.elects_below_floor(kind, &message) {
            return Err(Rejected::Ignored(Ignored::BelowFloor));
        }

        if !self.may_vote {
            self.note_lost_acknowledgement(kind, from, &message);
            self.note_catch_up_target(kind, &mut message);
        }
        // Two deliberate bugs: a heartbeat commits the follower's whole log, and every candidate's
        // log counts as up to date.
        if kind == MessageType::MsgHeartbeat && Mutant::TailCommitted.active() {
            message.commit = self.last_index();
        }
        if matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
            && Mutant::AnyLogElected.active()
        {
            message.log_term = message.term;
        }
        self.note_needed_after(kind, &message);
        self.note_pre_vote(kind, from, &message);
        self.note_late_vote(kind, &message);
        self.step_raft(kind, from, message)
    }

    /// Passes a valid message to raft, and adjusts raft's reaction to it.
    fn step_raft(
        &mut self,
        kind: MessageType,
        from: NodeId,
        message: RaftMessage,
    ) -> Result<(), Rejected> {
        let only_commits = message.entries.is_empty();
        // In a request for a pre-vote, these two fields name the candidate's last entry.
        let log_end = (message.log_term, message.index);
        let message = convert::incoming(kind, from, self.id, message);
        // raft appends its response to the queue of outgoing messages.
        let response_position = self.raw.raft.msgs.len();
        let progress_before =
            if kind == MessageType::MsgAppendResponse { self.progress(from) } else { None };

        match self.call("step", |raw| raw.step(message)) {
            Some(Ok(())) => {}
            Some(Err(raft::Error::StepPeerNotFound)) => {
                return Err(Rejected::Ignored(Ignored::NotAMember));
            }
            Some(Err(_)) => return Err(Rejected::Ignored(Ignored::Dropped)),
            None => return Err(Rejected::Ignored(Ignored::Ended)),
        }

        self.drop_redundant_response(kind, only_commits, response_position);
        if let Some(before) = progress_before {
            self.adapt_window(from, &before);
        }
        // If raft has granted the pre-vote, this node postpones its own campaign.
        if kind == MessageType::MsgRequestPreVote {
            self.give_way(from, log_end, response_position);
        }
        Ok(())
    }

    fn validate_message(&self, from: NodeId, message: &RaftMessage) -> Verdict {
        let raft = &self.raw.raft;
        let view = validate::LocalState {
            id: self.id,
            term: raft.term,
            is_leader: raft.state == StateRole::Leader,
            leader: self.leader(),
            term_leader: self.term_leader,
            commit: raft.raft_log.committed,
            last_index: raft.raft_log.last_index(),
            term_at: &|index| self.term_at(index),
            staged: self.staged,
            may_vote: self.may_vote,
            trusted_candidate: self.opening_leader,
            is_joining: self.raw.store().members().is_empty(),
            has_unpersisted: self.has_unpersisted(),
        };
        validate::validate(&view, from, message)
    }

    /// While the node recovers from a truncated tail, notes a leader that counts on lost entries.
    ///
    /// That leader's term may be later than the one on the disk, if the lost write had changed it.
    fn note_lost_acknowledgement(
        &mut self,
        kind: MessageType,
        from: NodeId,
        message: &RaftMessage,
    ) {
        // The commit index of a heartbeat never exceeds what its receiver has acknowledged.
        let is_lost = kind == MessageType::MsgHeartbeat && message.commit > self.last_index();
        if is_lost && message.term >= self.term() {
            self.opening_term = message.term;
            self.opening_leader = Some(from);
            self.has_lost_acknowledged = !Mutant::CutTailWaits.active();
        }
    }

    /// While the node recovers from a truncated tail, records how far it must catch up, and clamps
    /// a heartbeat's commit index to the local log.
    fn note_catch_up_target(&mut self, kind: MessageType, message: &mut RaftMessage) {
        use MessageType::{MsgAppend, MsgHeartbeat};
        if matches!(kind, MsgAppend | MsgHeartbeat) && message.term >= self.term() {
            if message.term > self.catch_up_target.term {
                self.catch_up_target = CatchUpTarget { term: message.term, commit: 0 };
            }
            // The target is fixed once the log has an entry of the leader's term at that index. A
            // slow disk would never reach a target that kept moving.
            if self.term_at(self.catch_up_target.commit) != Some(message.term) {
                self.catch_up_target.commit = self.catch_up_target.commit.max(message.commit);
            }
        }
        // The leader may commit up to an entry that this node has acknowledged and then lost. raft
        // panics on a commit index beyond its log.
        if kind == MsgHeartbeat {
            message.commit = message.commit.min(self.last_index());
        }
    }

    /// Backs off if `message` is a vote for a candidacy that has ended without a leader.
    fn note_late_vote(&mut self, kind: MessageType, message: &RaftMessage) {
        // A vote that arrives after the candidate has given up shows that the election timeout is
        // too short for this cluster. That does not matter if the term has found a leader anyway.
        let is_vote = kind == MessageType::MsgRequestVoteResponse && !message.reject;
        let is_awaited = self.role() == RaftRole::Candidate && message.term == self.term();
        let is_undecided = self.term_leader.is_none_or(|(term, _)| term < message.term);
        let is_for_own_candidacy = is_vote && message.term <= self.term();
        if is_for_own_candidacy && !is_awaited && is_undecided {
            self.backoff.late_vote(message.term);
        }
    }

    /// Drops a redundant append response.
    ///
    /// raft responds to every append. If the append only advanced the commit index, the response
    /// repeats the previous one and the leader would ignore it. After a heartbeat it is sent
    /// anyway, because the previous response may have been lost.
    ///
    /// `only_commits` is set if the append had no entries. `position` is that of raft's response in
    /// its queue of outgoing messages.
    fn drop_redundant_response(&mut self, kind: MessageType, only_commits: bool, position: usize) {
        match kind {
            MessageType::MsgHeartbeat => self.acknowledged = None,
            MessageType::MsgAppend => {
                let messages = &mut self.raw.raft.msgs;
                let Some(response) = messages.get(position).filter(|response| !response.reject)
                else {
                    return;
                };
                let acknowledged = Some((response.term, response.index));
                if only_commits && acknowledged == self.acknowledged {
                    messages.truncate(position);
                }
                self.acknowledged = acknowledged;
            }
            _ => {}
        }
    }

    /// Passes an applied membership change to raft, unless a later snapshot already includes it.
    fn apply_change_to_raft(&mut self, index: u64, change: MembershipChange) {
        let pending_snapshot = self.raw.snap().map_or(0, |snap| snap.get_metadata().index);
        if index <= self.snapshot_members_index.max(pending_snapshot) {
            return;
        }

        // raft has no demotion or promotion of its own: adding an existing member changes its role.
        let mut proto = ConfChange { node_id: change.node().as_u64(), ..ConfChange::default() };
        proto.set_change_type(match change {
            MembershipChange::AddLearner(_) | MembershipChange::Demote(_) => {
                ConfChangeType::AddLearnerNode
            }
            MembershipChange::Promote(_) => ConfChangeType::AddNode,
            MembershipChange::Remove(_) => ConfChangeType::RemoveNode,
        });

        let removed_self = change == MembershipChange::Remove(self.id);
        // A member can win an election between the proposal of its demotion and the commit.
        let demoted_self =
            change == MembershipChange::Demote(self.id) && self.role() != RaftRole::Follower;
        let result = self.call("apply_conf_change", |raw| {
            // Step down first: raft panics if the leader is not a member (C5).
            if removed_self || demoted_self {
                let term = raw.raft.term;
                raw.raft.become_follower(term, raft::INVALID_ID);
            }
            raw.apply_conf_change(&proto)
        });
        if let Some(Err(error)) = result {
            let what = format!("cannot apply membership change {change:?} at {index}: {error}");
            self.ended = Some(ConsensusFault::Corrupt { what });
        }
    }

    /// Calls into raft, catching panics and restoring the deterministic election timeout. Returns
    /// `None` if consensus has stopped. All calls that drive raft must go through here.
    ///
    /// `during` names the operation in the error message for a panic.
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
                self.ended = Some(ConsensusFault::Panicked { during, message });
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
        // raft may have drawn a random timeout during the call (H20).
        let ticks = timeout::timeout_ticks(self.options.seed, id, term, role, election_ticks);
        raft.set_randomized_election_timeout(ticks as usize);

        if let Some(leader) = NodeId::new(raft.leader_id) {
            self.term_leader = Some((term, leader));
            // An election has succeeded, so the next one starts without a backoff.
            self.backoff = ElectionBackoff::new(election_ticks);
        }
        if term == self.opening_term && self.opening_leader.is_none() {
            self.opening_leader = NodeId::new(raft.leader_id);
        }
        if !self.may_vote {
            // `leave_opening_term` explains why catching up in the opening term is not enough.
            self.may_vote = self.has_caught_up() && term > self.opening_term;
        }

        self.settle_suspicion();
        self.settle_rivals();
        self.settle_grace();
        self.settle_tie_break();
    }

    /// Returns `true` if the log is durable up to a commit index of the current leader.
    ///
    /// The leader's commit index must point to an entry of its own term. Only then does it cover
    /// everything committed in earlier terms.
    fn has_caught_up(&self) -> bool {
        let CatchUpTarget { term, commit } = self.catch_up_target;
        let reached = self.raw.store().term_at(commit) == Some(term);
        term > 0 && term == self.term() && reached && commit <= self.durable_index()
    }

    /// Advances to the next term once a node with a truncated tail has caught up in its initial
    /// term, or cannot: raft never sends a peer the entries that it has acknowledged (L8).
    ///
    /// Catching up with the leader of that term proves nothing: that leader may still count an
    /// acknowledgement of the lost entries, even towards entries that it commits later. A leader of
    /// a later term starts counting afresh. Waiting for an election to happen by itself would
    /// silently leave the cluster one voter short. A learner does the same: it may have been a
    /// voter, and could otherwise never resume.
    fn leave_opening_term(&mut self) {
        let same_term = self.term() == self.opening_term;
        if same_term && (self.has_lost_acknowledged || self.has_caught_up()) {
            self.call("leave_opening_term", |raw| {
                let term = raw.raft.term + 1;
                raw.raft.become_follower(term, raft::INVALID_ID);
            });
        }
    }

    /// Makes this member a follower without a leader, in the same term.
    fn step_down(&mut self) {
        self.call("step_down", |raw| raw.raft.become_follower(raw.raft.term, raft::INVALID_ID));
    }

    /// Returns `true` if any entries or a snapshot are not yet durable.
    fn has_unpersisted(&self) -> bool {
        let unstable = self.raw.raft.raft_log.unstable();
        !unstable.entries.is_empty() || unstable.snapshot.is_some() || !self.in_flight.is_empty()
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        return (*text).to_owned();
    }
    match panic.downcast_ref::<String>() {
        Some(text) => text.clone(),
        None => "a panic without a message".into(),
    }
}
