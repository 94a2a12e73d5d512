//! Additional time for the steps that take a round trip and a sync of the disk
//! (docs/design/elections.md, "Long links").
//!
//! The election timeout is a setting of the whole cluster, and so cannot be raised on one member.
//! Instead, raft's election timer (`election_elapsed`), which measures all these steps, is held at
//! zero for a *grace period*.

use crate::base::id::NodeId;

use super::{Consensus, RaftRole};

/// The ticks for which raft's election timer stays at zero.
pub(super) struct Grace {
    /// The term to which the ticks belong.
    term: u64,
    /// The role to which the ticks belong.
    role: RaftRole,
    ticks_left: u32,
    /// The target of the present transfer, once it has been told to campaign.
    campaigner: Option<NodeId>,
}

impl Default for Grace {
    fn default() -> Self {
        Self { term: 0, role: RaftRole::Follower, ticks_left: 0, campaigner: None }
    }
}

impl Grace {
    /// Makes the grace period last for at least `ticks` more ticks.
    pub(super) fn extend(&mut self, ticks: u32) {
        self.ticks_left = self.ticks_left.max(ticks);
    }
}

impl Consensus {
    /// Counts `peer` as alive although no Raft message has arrived from it, because its messages
    /// wait behind a large frame.
    pub(crate) fn note_alive(&mut self, peer: NodeId) {
        // raft must get no input while a term, a vote or a snapshot is being written.
        if self.is_blocked() {
            return;
        }
        if self.leader() == Some(peer) {
            self.raw.raft.election_elapsed = 0;
        } else if let Some(progress) = self.raw.raft.mut_prs().get_mut(peer.as_u64()) {
            // A leader steps down unless this flag is set for a quorum in each election timeout.
            // Setting it is harmless on a follower: only a leader reads the flag, and raft resets
            // it when a term begins.
            progress.recent_active = true;
        }
    }

    /// During a grace period, resets raft's election timer after the tick that it has just counted.
    pub(super) fn tick_grace(&mut self) {
        if let Some(ticks_left) = self.grace.ticks_left.checked_sub(1) {
            self.grace.ticks_left = ticks_left;
            self.raw.raft.election_elapsed = 0;
        }
    }

    /// Starts the grace period of a new candidate or leader, or that for the campaign of a
    /// transfer's target. Runs after each call into raft.
    pub(super) fn settle_grace(&mut self) {
        self.await_campaign();
        let term = self.term();
        let role = self.role();
        if term == self.grace.term && role == self.grace.role {
            return;
        }
        let ticks_left = match role {
            // A candidate waits for votes, and a new leader for acknowledgements. Both need a write
            // to the peers' disks, whereas a pre-vote needs none. The period is only half a
            // timeout, because a longer one would delay the retry of a failed election.
            RaftRole::Candidate | RaftRole::Leader => self.options.election_ticks / 2,
            RaftRole::Follower | RaftRole::PreCandidate => 0,
        };
        self.grace = Grace { term, role, ticks_left, campaigner: None };
    }

    /// Restarts the timer of a transfer when raft tells its target to campaign, which it does as
    /// soon as the target has the whole log. If the leader accepted a write before the request for
    /// its vote arrives, that request would depose it, and the target would lose the election.
    fn await_campaign(&mut self) {
        let target = self.raw.raft.lead_transferee.and_then(NodeId::new);
        let campaigner = target.filter(|target| {
            self.progress(*target).is_some_and(|progress| progress.matched == self.last_index())
        });
        if campaigner.is_some() && campaigner != self.grace.campaigner {
            self.grace.extend(self.options.election_ticks / 2);
        }
        self.grace.campaigner = campaigner;
    }
}
