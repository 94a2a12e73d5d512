//! Read-only accessors for the consensus state.

use std::fmt;

use raft::{ProgressState, StateRole, eraftpb::MessageType};

use crate::{
    base::{collections::SmallMap, id::NodeId},
    core::wire::{DurablePromise, RaftMessage},
};

use super::{Consensus, ConsensusFault, Rejected, convert::has_kind, output::InFlightWrite};

/// The Raft role of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RaftRole {
    /// Following a leader, or waiting for one.
    Follower,
    /// Running a pre-vote to find out whether it could win an election.
    PreCandidate,
    /// Requesting votes.
    Candidate,
    /// Leading the cluster.
    Leader,
}

/// The leader's view of one member's replication progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Progress {
    /// The highest index known to be replicated on the member.
    pub(crate) matched: u64,
    /// The index of the next entry to send.
    pub(crate) next: u64,
    /// Whether the member has responded since the last quorum check.
    pub(crate) active: bool,
    /// The replication state.
    pub(crate) replication: Replication,
}

/// The state of replication from the leader to one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Replication {
    /// The leader is searching for the last index at which the logs match.
    Probe,
    /// The leader is streaming new entries.
    Replicate,
    /// The leader is waiting for the result of a snapshot transfer.
    Snapshot,
}

impl Consensus {
    pub(crate) fn role(&self) -> RaftRole {
        match self.raw.raft.state {
            StateRole::Follower => RaftRole::Follower,
            StateRole::PreCandidate => RaftRole::PreCandidate,
            StateRole::Candidate => RaftRole::Candidate,
            StateRole::Leader => RaftRole::Leader,
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Returns the id that this node voted for in the current term, or 0 if it has not voted.
    pub(crate) fn vote(&self) -> u64 {
        self.raw.raft.vote
    }

    /// Returns the leader of the current term, if known. It may be this node.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        NodeId::new(self.raw.raft.leader_id)
    }

    /// Returns the number of ticks before the next heartbeat is due to be sent or received. An idle
    /// host may postpone these ticks. Returns 0 during an election, and on a node that may not vote
    /// because it has lost the end of its log.
    #[cfg(feature = "driver")]
    pub(crate) fn idle_ticks(&self) -> u32 {
        let raft = &self.raw.raft;
        let elapsed = match self.role() {
            // The tick that sends the heartbeat is not idle.
            RaftRole::Leader => raft.heartbeat_elapsed() + 1,
            // This timer counts the ticks since the leader's last message.
            RaftRole::Follower if self.may_vote && self.leader().is_some() => raft.election_elapsed,
            _ => return 0,
        };
        self.options.heartbeat_ticks.saturating_sub(u32::try_from(elapsed).unwrap_or(u32::MAX))
    }

    /// Returns the commit index.
    pub(crate) fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.raw.store().applied()
    }

    /// Returns the term, vote and log index that `message` shows to be durable on `from`, if any.
    /// A store that later lacks them has been rolled back.
    pub(crate) fn promise(&self, from: NodeId, message: &RaftMessage) -> Option<DurablePromise> {
        // Pre-vote messages carry a future term that the sender has not entered.
        if has_kind(message, MessageType::MsgRequestPreVote)
            || has_kind(message, MessageType::MsgRequestPreVoteResponse)
        {
            return None;
        }
        // A follower acknowledges only durable entries, and a leader states its durable index. That
        // field is 0 in all other messages.
        let index = if has_kind(message, MessageType::MsgAppendResponse) && !message.reject {
            message.index
        } else {
            message.durable
        };
        let vote = if has_kind(message, MessageType::MsgRequestVote) {
            // A candidate has voted for itself.
            from.as_u64()
        } else if has_kind(message, MessageType::MsgRequestVoteResponse) && !message.reject {
            // The sender has voted for this node.
            self.id.as_u64()
        } else {
            0
        };
        Some(DurablePromise { term: message.term, vote, index })
    }

    /// Returns the index up to which the log is durable.
    pub(crate) fn durable_index(&self) -> u64 {
        self.raw.raft.raft_log.persisted
    }

    /// Returns the index of the first entry in memory.
    pub(crate) fn first_index(&self) -> u64 {
        self.raw.raft.raft_log.first_index()
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the term of the last entry.
    pub(crate) fn last_term(&self) -> u64 {
        self.raw.raft.raft_log.last_term()
    }

    /// Returns the term and checksum of an entry, if it is in memory.
    #[cfg(feature = "sim")]
    pub(crate) fn entry(&self, index: u64) -> Option<(u64, u32)> {
        self.raw.store().entry(index)
    }

    /// Returns the payloads of the command entries after `index`, committed or not.
    pub(crate) fn commands_after(&self, index: u64) -> Vec<bytes::Bytes> {
        let may_fetch_async = false;
        let context = raft::GetEntriesContext::empty(may_fetch_async);
        let entries = self.raw.raft.raft_log.entries(index + 1, None, context).unwrap_or_default();
        let entries = entries.into_iter().map(super::convert::entry_from_raft);
        entries
            .filter(|entry| entry.kind == crate::core::wire::EntryKind::Normal)
            .map(|entry| entry.data)
            .collect()
    }

    /// Returns `true` if the entry at `index` is in the tail and is not a leader's empty entry.
    pub(crate) fn has_data(&self, index: u64) -> bool {
        self.raw.store().has_data(index)
    }

    /// Returns the term of an entry in memory, or of the entry just before the first.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        let log = &self.raw.raft.raft_log;
        // raft would return term 0 for an index outside the log.
        if index > log.last_index() || index < log.first_index() - 1 {
            return None;
        }
        log.term(index).ok()
    }

    /// Returns `true` if this node is the leader and has committed an entry in its term, so that it
    /// knows all earlier commits.
    pub(crate) fn committed_in_term(&self) -> bool {
        self.role() == RaftRole::Leader && self.raw.raft.commit_to_current_term()
    }

    /// Returns the voters as of the last applied entry, in ascending order.
    #[cfg(test)]
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.raw.store().members().voters.iter().copied().filter_map(NodeId::new).collect()
    }

    /// Returns the learners as of the last applied entry, in ascending order.
    #[cfg(test)]
    pub(crate) fn learners(&self) -> Vec<NodeId> {
        self.raw.store().members().learners.iter().copied().filter_map(NodeId::new).collect()
    }

    /// Returns the replication progress of `peer`. Only meaningful on the leader.
    pub(crate) fn progress(&self, peer: NodeId) -> Option<Progress> {
        let progress = self.raw.raft.prs().get(peer.as_u64())?;
        Some(Progress {
            matched: progress.matched,
            next: progress.next_idx,
            // The leader sends itself no responses, but counts as active.
            active: progress.recent_active || peer == self.id,
            replication: match progress.state {
                ProgressState::Probe => Replication::Probe,
                ProgressState::Replicate => Replication::Replicate,
                ProgressState::Snapshot => Replication::Snapshot,
            },
        })
    }

    /// On the leader, returns whether `peer` has acknowledged the latest membership change.
    #[cfg(feature = "driver")]
    pub(crate) fn has_latest_change(&self, peer: NodeId) -> bool {
        // raft sets this to the index of each change that it proposes. A new leader does not know
        // where the latest change is, and sets it to the end of its log.
        let index = self.raw.raft.pending_conf_index;
        self.progress(peer).is_some_and(|progress| progress.matched >= index)
    }

    /// Returns `true` if a leadership transfer is in progress.
    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Returns `false` if the node has lost entries at the end of its log that it may have
    /// acknowledged, and has not caught up yet. The caller must persist this state until then.
    pub(crate) fn may_vote(&self) -> bool {
        self.may_vote
    }

    /// Returns `true` if raft has accepted the leader's message for the staged snapshot and is
    /// installing it.
    pub(crate) fn is_installing(&self) -> bool {
        self.raw.snap().is_some()
    }

    /// Returns `true` if a barrier is in flight, during which all input is rejected.
    pub(crate) fn is_blocked(&self) -> bool {
        self.in_flight.back().is_some_and(InFlightWrite::is_barrier)
    }

    /// Returns the reason why consensus has stopped, if it has.
    pub(crate) fn ended(&self) -> Option<&ConsensusFault> {
        self.ended.as_ref()
    }

    /// Returns the number of rejected messages, by reason.
    pub(crate) fn rejected_counts(&self) -> &SmallMap<Rejected, u64> {
        &self.rejected
    }
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus")
            .field("id", &self.id)
            .field("role", &self.role())
            .field("term", &self.term())
            .field("leader", &self.leader())
            .field("log", &(self.first_index()..=self.last_index()))
            .field("commit", &self.commit())
            .field("applied", &self.applied_index())
            .field("members", self.raw.store().members())
            .field("may_vote", &self.may_vote)
            .field("writes_out", &self.in_flight.len())
            .field("blocked", &self.is_blocked())
            .field("ended", &self.ended)
            .field("rejected", &self.rejected)
            .finish_non_exhaustive()
    }
}
