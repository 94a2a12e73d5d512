//! Early elections after the connection from the leader has closed (docs/design/elections.md, "A
//! closed connection").

use raft::eraftpb::MessageType;

use crate::{id::NodeId, wire::RaftMessage};

use super::{Consensus, Role, command::CampaignError};

/// The state of a follower that has forgotten its leader. It ends with the term, or when a leader
/// is known again.
pub(super) struct Suspicion {
    term: u64,
    /// The voters other than the leader, in the order in which they campaign.
    successors: Vec<NodeId>,
    ticks: usize,
    /// Whether to campaign as soon as all writes are durable.
    is_due: bool,
}

impl Consensus {
    /// Reports that `peer` has probably stopped. If it is the leader, this node forgets it, grants
    /// pre-votes, and campaigns in its turn. May be called during a barrier.
    pub(crate) fn suspect(&mut self, peer: NodeId) {
        if self.role() != Role::Follower || self.leader() != Some(peer) {
            return;
        }
        self.raw.raft.leader_id = raft::INVALID_ID;
        let voters = self.raw.store().members().voters.iter().copied().filter_map(NodeId::new);
        let mut successors: Vec<NodeId> = voters.filter(|id| *id != peer).collect();
        successors.sort_unstable();
        let is_due = successors.first() == Some(&self.id);
        self.suspicion = Some(Suspicion { term: self.term(), successors, ticks: 0, is_due });
    }

    /// Gives each tick to one successor in turn, so that they do not split the vote.
    pub(super) fn tick_suspicion(&mut self) {
        self.early_pre_vote = None;
        // By then, voters that have not seen the connection close have timed out.
        let ticks_max = 2 * self.options.election_ticks as usize;
        self.suspicion.take_if(|suspicion| suspicion.ticks >= ticks_max);
        if let Some(suspicion) = &mut self.suspicion {
            let turn = suspicion.ticks.checked_rem(suspicion.successors.len());
            suspicion.is_due |= turn.is_some_and(|at| suspicion.successors[at] == self.id);
            suspicion.ticks += 1;
        }
    }

    /// Inspects a valid message before raft processes it.
    pub(super) fn note_pre_vote(&mut self, kind: MessageType, from: NodeId, message: &RaftMessage) {
        if kind != MessageType::MsgRequestPreVote {
            return;
        }
        if self.role() == Role::Follower && self.leader().is_some() {
            // raft ignores the request, but the sender may just have seen the close first.
            self.early_pre_vote = Some((from, message.clone()));
        }
        let is_behind = !self.raw.raft.raft_log.is_up_to_date(message.index, message.log_term);
        if let Some(suspicion) = self.suspicion.as_mut().filter(|_| is_behind) {
            // The preceding successor cannot get this vote, so do not wait for its turn to end.
            suspicion.is_due |= suspicion.successors.windows(2).any(|pair| pair == [from, self.id]);
        }
    }

    /// Answers a pre-vote request that arrived before the suspicion, and campaigns if that is due.
    pub(super) fn act_on_suspicion(&mut self) {
        if self.suspicion.is_none() {
            return;
        }
        if let Some((from, request)) = self.early_pre_vote.take() {
            // To raft this is a delayed message. The sender retries if it is rejected.
            let _ = self.try_step(from, request);
        }
        if self.suspicion.as_ref().is_some_and(|suspicion| suspicion.is_due) {
            let must_wait = self.campaign() == Err(CampaignError::WriteOut);
            self.suspicion.iter_mut().for_each(|suspicion| suspicion.is_due = must_wait);
        }
    }

    /// Ends the suspicion if a leader has spoken or an election has begun.
    pub(super) fn settle_suspicion(&mut self) {
        let term = self.term();
        let has_leader = self.leader().is_some();
        self.suspicion.take_if(|suspicion| has_leader || suspicion.term != term);
    }
}
