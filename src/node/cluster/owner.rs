//! The input from the *owner* of a node: the `Member` that runs it, and chooses the voters of its
//! cluster.
//!
//! The owner knows things that the node cannot: the results of its discovery probes and, if it has
//! an *anchor*, the contents of that external record (docs/design/anchor.md).

use crate::{
    id::NodeId,
    node::{Node, SubmitError, replication::suspension::Suspension},
};

/// The state that the owner of a node has set. It stays empty in a node without such an owner.
#[derive(Debug, Default)]
pub(in crate::node) struct OwnerInput {
    /// The owner's warnings, which the status passes on.
    pub(in crate::node) warnings: Vec<String>,
    /// The owner's reason why the member cannot serve, which includes what its anchor will do.
    #[cfg(feature = "driver")]
    pub(in crate::node) explanation: Option<String>,
    /// Whether the leader seems to have stopped renewing the anchor's record, which under automatic
    /// recovery means that it will soon stop serving.
    pub(in crate::node) is_record_stale: bool,
    /// Whether the node serves nothing, because it is the last voter and waits for a successor.
    pub(in crate::node) suspension: Suspension,
    /// The member whose promotion or demotion the owner is about to request.
    announced_role_change: Option<NodeId>,
}

impl Node {
    #[cfg(feature = "tcp")]
    pub(crate) fn set_warnings(&mut self, warnings: Vec<String>) {
        self.owner.warnings = warnings;
    }

    #[cfg(feature = "tcp")]
    pub(crate) fn set_explanation(&mut self, explanation: Option<String>) {
        self.owner.explanation = explanation;
    }

    #[cfg(feature = "tcp")]
    pub(crate) fn set_record_stale(&mut self, is_stale: bool) {
        self.owner.is_record_stale = is_stale;
    }

    /// Permits the next request to promote or demote `member`.
    #[cfg(feature = "tcp")]
    pub(crate) fn announce_role_change(&mut self, member: NodeId) {
        self.owner.announced_role_change = Some(member);
    }

    /// Fails if the owner of the node chooses the voters, and has not announced this change. The
    /// owner would undo a change that anyone else requests.
    pub(in crate::node) fn check_role_change(&mut self, member: NodeId) -> Result<(), SubmitError> {
        if self.owner.announced_role_change == Some(member) {
            self.owner.announced_role_change = None;
        } else if self.config.owner_chooses_voters {
            return Err(SubmitError::FoundersVote);
        }
        Ok(())
    }
}
