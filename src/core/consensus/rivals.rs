//! Keeps voters from campaigning at the same time (docs/design/elections.md, "Split votes").
//!
//! On a long link, randomized timeouts rarely keep two campaigns a round trip apart.

use std::collections::BTreeSet;

use raft::eraftpb::MessageType;

use crate::base::{id::NodeId, mutant::Mutant};

use super::{Consensus, RaftRole};

/// The voters to which this node has given way since it last knew a leader or changed its term.
///
/// To give way is to postpone the node's own campaign in favor of another candidate. The node does
/// so only once for each voter. A voter that can send but not receive would otherwise keep all
/// others from campaigning.
#[derive(Default)]
pub(super) struct Rivals {
    /// The term to which `given_way_to` belongs.
    term: u64,
    /// Invariant: each was a voter when it was added.
    given_way_to: BTreeSet<NodeId>,
}

impl Consensus {
    /// Postpones this node's own campaign if it has just granted a pre-vote to `from`, whose log
    /// ends at `log_end` (term and index). `position` is the index at which raft has queued its
    /// response, if any, among its outgoing messages.
    pub(super) fn give_way(&mut self, from: NodeId, log_end: (u64, u64), position: usize) {
        let response = self.raw.raft.msgs.get(position);
        let is_granted = response.is_some_and(|response| {
            response.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !response.reject
        });
        let role = self.role();
        // Only a node that has yet to request votes can postpone its campaign, and only a voter can
        // win the election in its place.
        if !is_granted
            || !matches!(role, RaftRole::Follower | RaftRole::PreCandidate)
            || !self.raw.store().members().is_voter(from)
            || Mutant::SplitsVotes.active()
        {
            return;
        }
        let is_first_time = self.rivals.given_way_to.insert(from);
        if !is_first_time {
            return;
        }

        // If two requests cross, both sides must pick the same winner: the longer log, and then the
        // lower id. The pre-vote was granted, so the rival's log is not the shorter one.
        let rival_wins = log_end > (self.last_term(), self.last_index()) || from < self.id;
        if role == RaftRole::Follower || rival_wins {
            // A suspicion that the leader has died would start this node's own campaign early.
            self.suspicion = None;
            self.call("give_way", |raw| {
                // This also forgets a silent leader. raft would otherwise ignore the rival's
                // request for a vote, as it does while it knows a leader and its election timer has
                // not expired.
                let term = raw.raft.term;
                raw.raft.become_follower(term, raft::INVALID_ID);
            });
        }
        // The election timer restarts, so that the rival has time to request the votes.
        self.raw.raft.election_elapsed = 0;
    }

    /// Forgets the rivals once their election is over. Runs after each call into raft.
    pub(super) fn settle_rivals(&mut self) {
        if self.leader().is_some() || self.rivals.term != self.term() {
            self.rivals.term = self.term();
            self.rivals.given_way_to.clear();
        }
    }
}
