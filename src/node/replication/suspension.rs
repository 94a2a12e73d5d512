//! The only voter of a cluster with an anchor stops serving while it waits for a successor
//! (docs/design/stopping.md, "Idling").
//!
//! A suspended node keeps its gate closed, with or without a setting for recovery. It still adds
//! learners, but promotes none, because another leader would not be suspended.

use std::time::Duration;

use crate::{namespace::View, node::Node};

/// The state of a node that serves no longer.
#[derive(Debug)]
pub(crate) struct FinalState {
    /// No lease outlasts this moment by more.
    pub(crate) longest_ttl: Duration,
    pub(crate) view: View,
    /// Whether `view` has every committed entry. A learner may have applied one that it lacks.
    pub(crate) is_complete: bool,
}

impl Node {
    /// Suspends this node if it is the only voter. Returns its state once it has applied its log.
    pub(crate) fn suspend(&mut self) -> Option<FinalState> {
        self.owner.is_suspended = self.membership.voters().into_iter().eq([self.config.id]);
        self.drain.is_due = true;
        // The rest of the log may open a session, or promote another voter.
        let has_applied_all = self.log.applied >= self.consensus.last_index();
        if self.owner.is_suspended && has_applied_all { Some(self.final_state()) } else { None }
    }

    pub(crate) fn unsuspend(&mut self) {
        self.owner.is_suspended = false;
        self.drain.is_due = true;
    }

    pub(crate) fn final_state(&self) -> FinalState {
        FinalState {
            longest_ttl: self.longest_ttl(),
            view: self.view(),
            is_complete: self.log.applied >= self.consensus.commit(),
        }
    }
}
