//! Early elections after the connection from the leader has closed (docs/design/elections.md, "A
//! closed connection"), and when a cluster starts.

use raft::eraftpb::MessageType;

use crate::{
    base::{collections, id::NodeId},
    core::wire::RaftMessage,
};

use super::{Consensus, RaftRole, command::CampaignError};

/// The state of a follower without a leader to wait for. It ends when the term changes, when a
/// leader is known again, or after two election timeouts.
pub(super) struct Suspicion {
    term: u64,
    /// The voters other than the leader, in the order in which they campaign.
    successors: Vec<NodeId>,
    /// The number of ticks since the suspicion began.
    ticks: usize,
    /// Whether to campaign as soon as all writes are durable.
    is_due: bool,
}

impl Consensus {
    /// Reports that `peer` has probably stopped. If it is the leader, this node forgets it, grants
    /// pre-votes, and campaigns in its turn. Unlike other input, this is allowed while a term, a
    /// vote or a snapshot is being written.
    pub(crate) fn suspect(&mut self, peer: NodeId) {
        if self.role() != RaftRole::Follower || self.leader() != Some(peer) {
            return;
        }
        // raft ignores requests for votes while it knows a leader.
        self.raw.raft.leader_id = raft::INVALID_ID;
        let voters = self.raw.store().members().voters.iter().copied().filter_map(NodeId::new);
        self.begin_suspicion(voters.filter(|id| *id != peer).collect());
    }

    /// Returns whether this node has neither known a leader nor suspected that there is none, since
    /// it was opened.
    pub(crate) fn is_starting(&self) -> bool {
        self.is_starting
    }

    /// Reports that the `present` voters are a quorum, and that none has shown itself as the leader
    /// since this node was opened. They campaign in turn. A leader that does exist stays, because
    /// it and its followers ignore the pre-votes.
    pub(crate) fn suspect_no_leader(&mut self, present: Vec<NodeId>) {
        self.is_starting = false;
        if self.role() == RaftRole::Follower {
            self.begin_suspicion(present);
        }
    }

    fn begin_suspicion(&mut self, mut successors: Vec<NodeId>) {
        collections::sort(&mut successors);
        let is_due = successors.first() == Some(&self.id);
        self.suspicion = Some(Suspicion { term: self.term(), successors, ticks: 0, is_due });
    }

    /// Gives each tick to one successor in turn, so that they do not split the vote.
    pub(super) fn tick_suspicion(&mut self) {
        // A pre-vote request is kept only until the next tick. All followers see the leader's
        // connection close at nearly the same time, so an older request was not caused by the close
        // that this node may yet see.
        self.ignored_pre_vote = None;
        let Some(suspicion) = &mut self.suspicion else {
            return;
        };
        // After two election timeouts, the voters that have not seen the connection close have
        // timed out, and the usual timing takes over.
        if suspicion.ticks >= 2 * self.options.election_ticks as usize {
            self.suspicion = None;
            return;
        }
        // There are no successors if the leader was the only voter.
        let turn = suspicion.ticks.checked_rem(suspicion.successors.len());
        suspicion.is_due |= turn.is_some_and(|position| suspicion.successors[position] == self.id);
        suspicion.ticks += 1;
    }

    /// Inspects a valid message before raft processes it. A pre-vote request is kept in case a
    /// suspicion begins within this tick, and may bring this node's campaign forward.
    pub(super) fn note_pre_vote(&mut self, kind: MessageType, from: NodeId, message: &RaftMessage) {
        if kind != MessageType::MsgRequestPreVote {
            return;
        }
        if self.role() == RaftRole::Follower && self.leader().is_some() {
            // raft ignores the request, but the sender may just have seen the leader's connection
            // close before this node.
            self.ignored_pre_vote = Some((from, message.clone()));
        }

        // This is true if the candidate's log is at least as recent as this node's.
        if self.raw.raft.raft_log.is_up_to_date(message.index, message.log_term) {
            return;
        }
        if let Some(suspicion) = &mut self.suspicion {
            // The candidate's log is behind, so it cannot get this vote. If the candidate comes
            // directly before this node among the successors, this node campaigns at once instead
            // of waiting for its own turn.
            suspicion.is_due |= suspicion.successors.windows(2).any(|pair| pair == [from, self.id]);
        }
    }

    /// Answers a pre-vote request that arrived before the suspicion, and campaigns if that is due.
    pub(super) fn act_on_suspicion(&mut self) {
        if self.suspicion.is_none() {
            return;
        }
        if let Some((from, request)) = self.ignored_pre_vote.take() {
            // To raft this is a delayed message. An error is ignored, because the sender repeats
            // its request.
            let _ = self.try_step(from, request);
        }
        if self.suspicion.as_ref().is_some_and(|suspicion| suspicion.is_due) {
            // A campaign needs all entries to be durable (hazard C4 in docs/design/raft.md), so it
            // stays due until they are.
            let must_wait = self.campaign() == Err(CampaignError::NotDurable);
            if let Some(suspicion) = &mut self.suspicion {
                suspicion.is_due = must_wait;
            }
        }
    }

    /// Ends the suspicion if a leader is known again or an election has begun. Runs after each call
    /// into raft.
    pub(super) fn settle_suspicion(&mut self) {
        self.is_starting = self.is_starting && self.leader().is_none();
        let Some(suspicion) = &self.suspicion else {
            return;
        };
        if self.leader().is_some() || suspicion.term != self.term() {
            self.suspicion = None;
        }
    }
}
