//! Additional time for the steps that take a round trip and a commit (docs/design/elections.md,
//! "Long links").
//!
//! raft limits a vote, a leader's first quorum check and a leadership transfer to an election
//! timeout, which is replicated and so cannot be raised locally. This holds raft's timer instead.

use crate::id::NodeId;

use super::{Consensus, Role};

/// The ticks for which raft's election timer stays at zero.
pub(super) struct Grace {
    /// The term and role to which the ticks belong.
    stage: (u64, Role),
    ticks_left: u32,
}

impl Default for Grace {
    fn default() -> Self {
        Self { stage: (0, Role::Follower), ticks_left: 0 }
    }
}

impl Grace {
    pub(super) fn extend(&mut self, ticks: u32) {
        self.ticks_left = self.ticks_left.max(ticks);
    }
}

impl Consensus {
    /// Counts `peer` as alive although no Raft message of it has arrived, because those wait behind
    /// a large frame.
    pub(crate) fn note_alive(&mut self, peer: NodeId) {
        if self.is_blocked() {
            return;
        }
        if self.leader() == Some(peer) {
            self.raw.raft.election_elapsed = 0;
        } else if let Some(progress) = self.raw.raft.mut_prs().get_mut(peer.as_u64()) {
            // Only a leader uses this, and it starts its term afresh.
            progress.recent_active = true;
        }
    }

    /// Holds the timer back for the tick that raft has just counted.
    pub(super) fn tick_grace(&mut self) {
        if let Some(ticks_left) = self.grace.ticks_left.checked_sub(1) {
            self.grace.ticks_left = ticks_left;
            self.raw.raft.election_elapsed = 0;
        }
    }

    /// Starts the grace period of a new candidate or leader.
    pub(super) fn settle_grace(&mut self) {
        let stage = (self.term(), self.role());
        if stage != self.grace.stage {
            let ticks_left = match stage.1 {
                Role::Candidate | Role::Leader => self.options.election_ticks / 2,
                Role::Follower | Role::PreCandidate => 0,
            };
            self.grace = Grace { stage, ticks_left };
        }
    }
}
