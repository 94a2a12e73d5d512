//! Commands from the node to consensus: proposals, reads, leadership transfer and apply progress.
//!
//! raft reports most rejections with one generic error, or not at all. Here each cause has its own
//! error and is checked before calling raft (L6 in docs/design/raft.md, "Hazards").

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};
use thiserror::Error;

use crate::{
    base::{config::MEMBERS_MAX, id::NodeId, mutant::Mutant},
    core::wire::{EntryKind, LogEntry, RaftMessage, SnapshotMeta},
};

use super::{
    AppliedChange, Consensus, ConsensusFault, MembershipChange, RaftRole, codec,
    confirmation::MembershipEntry, convert, membership::Refused,
};

/// The reason why a proposal was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub(crate) enum ProposeError {
    /// This node is not the leader.
    #[error("this member is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in progress.
    #[error("a leadership transfer is in progress")]
    Transferring,
    /// The size of the uncommitted entries would exceed the limit.
    #[error("{bytes} bytes of uncommitted entries would exceed the limit of {max}")]
    Overloaded {
        /// The uncommitted bytes, including this proposal.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// A barrier write is in flight.
    #[error("a disk write is in flight")]
    BarrierInFlight,
    /// Consensus has stopped.
    #[error("Raft has stopped on this member after a fatal error")]
    Ended,
}

/// The reason why a membership change was not proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub(crate) enum ChangeError {
    /// The change failed a check that applies to all proposals.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Another change, or the leader's first entry, has not been applied yet.
    #[error("another membership change is in progress")]
    UnderWay,
    /// The leader is confirming an offer or completing a tie-break, which takes one commit.
    #[error("the leader is preparing or completing a tie-break")]
    TieBreak,
    /// The node is already a member or, for a promotion, already a voter.
    #[error("member {0} has already been added or promoted")]
    AlreadyMember(NodeId),
    /// The node is not a learner.
    #[error("member {0} is not a learner")]
    NotALearner(NodeId),
    /// The node is not a voter.
    #[error("member {0} is not a voter")]
    NotAVoter(NodeId),
    /// The node is not a member.
    #[error("id {0} is not a member")]
    NotAMember(NodeId),
    /// The learner must be actively replicating and nearly up to date before it is promoted.
    #[error("learner {node} is {behind} entries behind")]
    NotCaughtUp {
        /// The learner.
        node: NodeId,
        /// The number of log entries by which it lags.
        behind: u64,
    },
    /// The leader cannot remove itself.
    #[error("the leader cannot remove itself")]
    RemovesLeader,
    /// The last voter cannot be removed.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// The cluster already has the maximum number of members.
    #[error("the cluster already has the maximum of {0} members")]
    TooMany(u64),
}

/// The reason why a read index request was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub(crate) enum ReadError {
    /// This node is not the leader.
    #[error("this member is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry in its term, so its commit index may be stale.
    #[error("the leader has not yet committed an entry in its term")]
    NotReady,
    /// The context was used before. Reuse would let an old response confirm a new request.
    #[error("the read index context has already been used")]
    UsedContext,
    /// Too many read index requests are in flight.
    #[error("too many read index requests in flight (the limit is {max})")]
    Overloaded {
        /// The limit.
        max: usize,
    },
    /// A barrier write is in flight.
    #[error("a disk write is in flight")]
    BarrierInFlight,
    /// Consensus has stopped.
    #[error("Raft has stopped on this member after a fatal error")]
    Ended,
}

/// The reason why a leadership transfer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub(crate) enum TransferError {
    /// This node is not the leader.
    #[error("this member is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target is not a voter, or is already the leader.
    #[error("cannot transfer leadership to member {0}: it must be a voter other than the leader")]
    NotAnotherVoter(NodeId),
    /// A barrier write is in flight.
    #[error("a disk write is in flight")]
    BarrierInFlight,
    /// Consensus has stopped.
    #[error("Raft has stopped on this member after a fatal error")]
    Ended,
}

/// The reason why the node cannot start an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub(crate) enum CampaignError {
    /// The node is already the leader.
    #[error("this member is already the leader")]
    Leads,
    /// The node is not a voter, or has not caught up after losing a part of its log.
    #[error("this member is not allowed to vote")]
    MayNotVote,
    /// A write is in flight or has not been drained yet.
    #[error("the latest log entries are not durable yet: retry once they are persisted")]
    NotDurable,
    /// Consensus has stopped.
    #[error("Raft has stopped on this member after a fatal error")]
    Ended,
}

/// The reason why an entry cannot be applied as a membership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub(crate) enum ApplyError {
    /// The entry was already applied. Entries must be applied once, in order.
    #[error("entry {index} has already been applied (the applied index is {applied})")]
    OutOfOrder {
        /// The index of the entry.
        index: u64,
        /// The last applied index.
        applied: u64,
    },
    /// Consensus has stopped, possibly because this entry cannot be decoded.
    #[error("Raft has stopped on this member after a fatal error")]
    Ended,
}

impl Consensus {
    /// Proposes a log entry.
    ///
    /// # Errors
    ///
    /// Fails if the proposal is rejected, in which case it never takes effect.
    pub(crate) fn propose(&mut self, data: Bytes) -> Result<(), ProposeError> {
        self.check_propose(data.len())?;
        self.propose_entry(EntryKind::Normal, data)
    }

    /// Returns `true` if a proposal of `bytes` would be accepted.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.check_propose(bytes).is_ok()
    }

    /// Proposes a membership change. `context` is returned when the change is applied.
    ///
    /// An accepted change may still be replaced by an empty entry, or be invalid when it is
    /// applied. Only `apply_membership_entry` gives the outcome.
    ///
    /// # Errors
    ///
    /// Fails if the change is not currently allowed.
    pub(crate) fn propose_change(
        &mut self,
        change: MembershipChange,
        context: Bytes,
    ) -> Result<(), ChangeError> {
        // The promotion of a second voter also prepares the tie-break between the two.
        let confirmation = self.confirmation_for(change);
        let data = MembershipEntry { change: Some(change), confirmation, context }.encode();
        self.check_propose(data.len())?;
        self.check_change(change)?;
        Ok(self.propose_entry(EntryKind::Membership, data)?)
    }

    /// Checks whether a membership change can be proposed now.
    ///
    /// # Errors
    ///
    /// Returns the reason why it cannot.
    pub(crate) fn check_change(&self, change: MembershipChange) -> Result<(), ChangeError> {
        self.check_no_change_pending()?;
        self.raw.store().members().check(change)?;
        match change {
            // raft panics if its leader is no voter (C5), so the leadership must be transferred
            // first.
            MembershipChange::Remove(node) | MembershipChange::Demote(node) if node == self.id => {
                return Err(ChangeError::RemovesLeader);
            }
            MembershipChange::Promote(node) => self.check_caught_up(node)?,
            _ => {}
        }
        Ok(())
    }

    /// Checks that this member leads, and has applied all membership entries.
    pub(super) fn check_no_change_pending(&self) -> Result<(), ChangeError> {
        // A size of 0 checks everything about a proposal except for its own size.
        self.check_propose(0)?;
        if self.is_busy_with_tie_break() {
            return Err(ChangeError::TieBreak);
        }
        // A leader that has not committed in its term may not know of the latest change. This is
        // the bug in single-server membership changes that Raft's author reported in 2015. A
        // deferred change is applied, but has not been passed to raft yet.
        if !self.committed_in_term()
            || self.raw.raft.has_pending_conf()
            || !self.deferred_changes.is_empty()
        {
            return Err(ChangeError::UnderWay);
        }
        Ok(())
    }

    /// Requests a read index. It is returned with `context` in a later batch, unless the request is
    /// lost.
    ///
    /// # Errors
    ///
    /// Fails if this node cannot serve the request, or `context` was used before.
    pub(crate) fn read_index(&mut self, context: [u8; 16]) -> Result<(), ReadError> {
        if self.ended.is_some() {
            return Err(ReadError::Ended);
        }
        if self.is_blocked() {
            return Err(ReadError::BarrierInFlight);
        }
        if self.role() != RaftRole::Leader {
            return Err(ReadError::NotLeader { leader: self.leader() });
        }
        if !self.committed_in_term() {
            return Err(ReadError::NotReady);
        }
        // raft matches the responses to its heartbeats with a read only by the context (H2).
        if self.read_contexts.contains(&context) && !Mutant::ContextReused.active() {
            return Err(ReadError::UsedContext);
        }
        if self.raw.raft.pending_read_count() >= READS_MAX {
            return Err(ReadError::Overloaded { max: READS_MAX });
        }

        if self.read_contexts.len() == CONTEXTS_KEPT {
            self.read_contexts.pop_front();
        }
        self.read_contexts.push_back(context);
        self.call("read_index", |raw| raw.read_index(context.to_vec())).ok_or(ReadError::Ended)
    }

    /// Starts transferring leadership to another voter. Proposals are rejected until the transfer
    /// completes or times out.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, or `to` is not another voter.
    pub(crate) fn transfer_leader(&mut self, to: NodeId) -> Result<(), TransferError> {
        if self.ended.is_some() {
            return Err(TransferError::Ended);
        }
        if self.is_blocked() {
            return Err(TransferError::BarrierInFlight);
        }
        if self.role() != RaftRole::Leader {
            return Err(TransferError::NotLeader { leader: self.leader() });
        }
        if to == self.id || !self.raw.raft.prs().conf().voters().contains(to.as_u64()) {
            return Err(TransferError::NotAnotherVoter(to));
        }
        if !self.is_transferring() {
            // raft gives up a transfer after an election timeout, which is too short on a long
            // link. `grace` therefore holds raft's timer at zero for twice the target's lag, which
            // is the age of the oldest entry that the target lacks. The lag counts only up to a
            // limit, because the leader accepts no writes meanwhile.
            let lag_ticks_max = 2 * self.options.election_ticks;
            let lag_ticks = self.lag_ticks(to).unwrap_or(0).min(lag_ticks_max);
            self.grace.extend(2 * lag_ticks);
        }
        self.call("transfer_leader", |raw| raw.transfer_leader(to.as_u64()))
            .ok_or(TransferError::Ended)
    }

    /// Starts an election without waiting for the election timeout.
    ///
    /// # Errors
    ///
    /// Fails if this node cannot currently be a candidate.
    pub(crate) fn campaign(&mut self) -> Result<(), CampaignError> {
        if self.ended.is_some() {
            return Err(CampaignError::Ended);
        }
        // raft panics if it wins an election with entries that are not durable (C4).
        if self.has_unpersisted() {
            return Err(CampaignError::NotDurable);
        }
        if self.role() == RaftRole::Leader {
            return Err(CampaignError::Leads);
        }
        // Excluded are a node that may have lost acknowledged entries, a learner, and a sole voter
        // whose log ends before the floor.
        if !self.may_vote || !self.raw.raft.promotable() || self.is_sole_voter_below_floor() {
            return Err(CampaignError::MayNotVote);
        }
        match self.call("campaign", |raw| raw.campaign()) {
            Some(_) => Ok(()),
            None => Err(CampaignError::Ended),
        }
    }

    /// Applies a committed membership entry.
    ///
    /// Must be called for every such entry, in order, before calling `applied` with its index. The
    /// outcome depends only on the preceding log, so it is the same on all members.
    ///
    /// # Errors
    ///
    /// Fails if the entry is out of order or cannot be decoded. The latter stops consensus.
    pub(crate) fn apply_membership_entry(
        &mut self,
        entry: &LogEntry,
    ) -> Result<AppliedChange, ApplyError> {
        if self.ended.is_some() {
            return Err(ApplyError::Ended);
        }
        let index = entry.index;
        let applied = self.applied_index();
        // `members_since` is the index of the last applied change, which `applied` may not have
        // reached yet.
        if index <= applied.max(self.raw.store().members_since()) {
            return Err(ApplyError::OutOfOrder { index, applied });
        }
        // If raft ignores a proposed change, it puts an empty entry in its place (H10).
        if entry.kind != EntryKind::Membership || entry.data.is_empty() {
            return Ok(AppliedChange { change: None, context: Bytes::new(), removed_self: false });
        }
        let Some(decoded) = MembershipEntry::decode(entry.data.clone()) else {
            let what = format!("cannot decode the committed membership change at index {index}");
            self.ended = Some(ConsensusFault::Corrupt { what });
            return Err(ApplyError::Ended);
        };
        let MembershipEntry { change, confirmation, context } = decoded;
        // An entry without a change only confirms an offer.
        let Some(change) = change else {
            self.apply_confirmation(confirmation);
            return Ok(AppliedChange { change: None, context, removed_self: false });
        };

        let mut members = self.raw.store().members().clone();
        if members.apply(change).is_err() {
            // Every member finds the change invalid here, so all of them skip it.
            return Ok(AppliedChange { change: None, context, removed_self: false });
        }
        // A confirmation holds only for the two voters that it names, so any change of the voters
        // ends it.
        if members.voters != self.raw.store().members().voters {
            self.forget_confirmation();
        }
        self.raw.mut_store().set_members(index, members);
        self.apply_confirmation(confirmation);
        if self.is_blocked() {
            // raft gets no input while a barrier is in flight (C3).
            self.deferred_changes.push((index, change));
        } else {
            self.apply_change_to_raft(index, change);
        }
        let removed_self = change == MembershipChange::Remove(self.id);
        Ok(AppliedChange { change: Some(change), context, removed_self })
    }

    /// Records that all entries up to `index` have been applied.
    pub(crate) fn applied(&mut self, index: u64) {
        self.call("applied", |raw| {
            let log = &raw.raft.raft_log;
            // raft panics if the applied index exceeds either of these.
            let index = index.min(log.committed).min(log.persisted);
            if index > log.applied {
                raw.advance_apply_to(index);
                raw.mut_store().set_applied(index);
            }
        });
    }

    /// Drops applied entries up to and including `to` from memory.
    pub(crate) fn compact(&mut self, to: u64) {
        self.call("compact", |raw| raw.mut_store().compact(to));
    }

    /// Builds the message that makes `to` install the snapshot with this index and term, whose data
    /// `to` has already received.
    ///
    /// Any leader whose log continues from the snapshot can send it, whichever member created the
    /// snapshot. Returns `None` if this node is not such a leader, or if `to` is not in the
    /// snapshot's membership.
    pub(crate) fn snapshot_message(
        &self,
        to: NodeId,
        index: u64,
        term: u64,
    ) -> Option<RaftMessage> {
        let store = self.raw.store();
        let is_leader =
            self.role() == RaftRole::Leader && !self.is_blocked() && self.ended.is_none();
        // No message may be sent in a term that is not durable yet.
        let is_term_durable = (self.durable.term, self.durable.vote) == (self.term(), self.vote());
        let log_continues =
            index > 0 && index <= store.applied() && store.term_at(index) == Some(term);
        let members = store.members_at(index)?;
        // raft ignores a snapshot whose membership lacks the receiver (L2).
        if !is_leader || !is_term_durable || !log_continues || !members.contains(to) {
            return None;
        }
        let meta: SnapshotMeta = convert::meta(index, term, members);
        Some(RaftMessage {
            kind: MessageType::MsgSnapshot as u32,
            term: self.term(),
            snapshot: Some(meta),
            ..RaftMessage::default()
        })
    }

    /// Checks each condition under which raft would drop a proposal of `bytes`.
    fn check_propose(&self, bytes: usize) -> Result<(), ProposeError> {
        if self.ended.is_some() {
            return Err(ProposeError::Ended);
        }
        if self.is_blocked() {
            return Err(ProposeError::BarrierInFlight);
        }
        if self.role() != RaftRole::Leader {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        if self.is_transferring() {
            return Err(ProposeError::Transferring);
        }
        let uncommitted = self.raw.raft.uncommitted_size();
        let max = self.options.uncommitted_bytes_max;
        // One entry is always accepted, or an entry above the limit could never be proposed.
        if uncommitted > 0 && uncommitted + bytes > max {
            return Err(ProposeError::Overloaded { bytes: uncommitted + bytes, max });
        }
        Ok(())
    }

    /// Passes an entry to raft. The caller must have made the checks of `check_propose`.
    pub(super) fn propose_entry(
        &mut self,
        kind: EntryKind,
        data: Bytes,
    ) -> Result<(), ProposeError> {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.id.as_u64();
        // raft assigns the index and the term.
        let entry = convert::entry_to_raft(LogEntry::new(0, 0, kind, data));
        codec::set_entries(&mut message, vec![entry]);
        match self.call("propose", |raw| raw.step(message)) {
            Some(Ok(())) => Ok(()),
            // All known causes were checked earlier, so report the closest match.
            Some(Err(_)) => Err(ProposeError::NotLeader { leader: self.leader() }),
            None => Err(ProposeError::Ended),
        }
    }

    /// Checks that a learner responds and keeps up, so that its promotion does not stall commits.
    fn check_caught_up(&self, node: NodeId) -> Result<(), ChangeError> {
        let last_index = self.last_index();
        let progress = self.progress(node).ok_or(ChangeError::NotALearner(node))?;
        let behind = last_index.saturating_sub(progress.matched);
        if !progress.active || !self.keeps_up(node) {
            return Err(ChangeError::NotCaughtUp { node, behind });
        }
        Ok(())
    }
}

impl From<Refused> for ChangeError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::AlreadyMember(node) => Self::AlreadyMember(node),
            Refused::NotALearner(node) => Self::NotALearner(node),
            Refused::NotAVoter(node) => Self::NotAVoter(node),
            Refused::NotAMember(node) => Self::NotAMember(node),
            Refused::LastVoter => Self::LastVoter,
            Refused::TooMany => Self::TooMany(MEMBERS_MAX as u64),
        }
    }
}

/// The number of read contexts that are remembered to detect reuse. It covers as many requests as
/// can be in flight. The caller makes contexts unique, so this is only a safeguard.
const CONTEXTS_KEPT: usize = 64;
/// The maximum number of read index requests in flight. raft queues them without a limit while no
/// quorum responds.
const READS_MAX: usize = 64;
