//! The input from the *owner* of a node: the `Member` that runs it, and chooses the voters of its
//! cluster.
//!
//! The owner knows things that the node cannot: the results of its discovery probes, and the
//! contents of the anchor's record (docs/design/anchor.md).

use std::time::Duration;

#[cfg(feature = "tcp")]
use crate::core::node::{Conflict, Recorded};
use crate::{
    base::id::NodeId,
    core::{
        node::{Node, replication::suspension::Suspension},
        request::SubmitError,
    },
};

/// The state that the owner of a node has set. It stays empty in a node without such an owner.
#[derive(Debug, Default)]
pub(in crate::core::node) struct OwnerInput {
    /// The owner's warnings, which the status passes on.
    pub(in crate::core::node) warnings: Vec<String>,
    /// The owner's reason why the member cannot serve. Unlike the node, the owner reads the anchor,
    /// so this text can also say what will end the wait, such as a recovery.
    #[cfg(feature = "driver")]
    pub(in crate::core::node) explanation: Option<String>,
    /// Whether the leader seems to have stopped renewing the anchor's record, which under automatic
    /// recovery means that it will soon stop serving.
    pub(in crate::core::node) is_record_stale: bool,
    /// Whether the anchor's record may have a mark, which only a renewal cancels.
    pub(in crate::core::node) is_marked: bool,
    /// Whether the node is the last voter, and waits for a successor.
    pub(in crate::core::node) suspension: Suspension,
    /// The time until which the node may serve during its suspension.
    pub(in crate::core::node) serves_until: Duration,
    /// The last time at which the host has had a client in another process.
    pub(in crate::core::node) remote_client_seen_at: Option<Duration>,
    /// The member whose promotion or demotion the owner is about to request.
    announced_role_change: Option<NodeId>,
    /// The last report that was applied.
    #[cfg(feature = "tcp")]
    report: OwnerReport,
}

/// The conclusions of a `Member` that its node needs.
///
/// A new node starts in the state that the default value describes.
#[cfg(feature = "tcp")]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct OwnerReport {
    /// Problems that need an operator, but do not stop the member.
    pub(crate) warnings: Vec<String>,
    /// The reason why the member cannot serve. Remote clients get it in place of the node's own
    /// reason, which knows nothing of probes or of the anchor.
    pub(crate) explanation: Option<String>,
    /// A configured peer whose history is unrelated to this cluster's. While there is one and the
    /// node is the only voter, the node refuses clients.
    pub(crate) conflict: Option<Conflict>,
    /// The earliest time at which a caller became a member of another cluster that misses a member
    /// at this sole founder's address, in ms since the Unix epoch.
    pub(crate) rival_since_ms: Option<u64>,
    /// Whether the node must not complete the bootstrap that it has begun.
    pub(crate) suspends_bootstrap: bool,
    /// Whether the leader seems to have stopped renewing the anchor's record.
    pub(crate) is_record_stale: bool,
    /// The latest committed log entry that the anchor's record has named, and the record's offer. A
    /// candidate whose log ends before that entry gets no vote.
    pub(crate) recorded: Recorded,
}

impl Node {
    /// Applies the fields in which `report` differs from the previous one.
    ///
    /// Unchanged fields are skipped, because setting one again can cause a needless drain. Each
    /// call of `suspend_bootstrap`, even with `false`, also withdraws the permission to bootstrap
    /// until the next tick.
    #[cfg(feature = "tcp")]
    pub(crate) fn apply_owner_report(&mut self, report: OwnerReport) {
        let previous = std::mem::replace(&mut self.owner.report, report.clone());
        let OwnerReport {
            warnings,
            explanation,
            conflict,
            rival_since_ms,
            suspends_bootstrap,
            is_record_stale,
            recorded,
        } = report;
        if warnings != previous.warnings {
            self.owner.warnings = warnings;
        }
        if explanation != previous.explanation {
            self.owner.explanation = explanation;
        }
        if conflict != previous.conflict {
            self.set_conflict(conflict);
        }
        if let Some(since_ms) = rival_since_ms {
            self.yield_if_second_cluster(since_ms);
        }
        if suspends_bootstrap != previous.suspends_bootstrap {
            self.suspend_bootstrap(suspends_bootstrap);
        }
        if is_record_stale != previous.is_record_stale {
            self.owner.is_record_stale = is_record_stale;
        }
        if recorded != previous.recorded {
            self.set_recorded(recorded);
        }
    }

    /// Permits the next request to promote or demote `member`.
    #[cfg(feature = "tcp")]
    pub(crate) fn announce_role_change(&mut self, member: NodeId) {
        self.owner.announced_role_change = Some(member);
    }

    /// Fails unless the cluster follows a list of voters.
    pub(in crate::core::node) fn check_voter_list(&self) -> Result<(), SubmitError> {
        let why = if !self.config.owner_chooses_voters {
            "only a cluster of `Member`s lists its voters by address: change these with `quorate \
             members add`, `promote` and `remove`, or with `Client::add_voter` and `remove`"
        } else if self.namespace.ancestry().is_anchored {
            "a cluster with an anchor chooses its own voters: start or stop instances instead"
        } else {
            return Ok(());
        };
        Err(SubmitError::Refused { why: why.to_owned() })
    }

    /// Fails if the owner of the node chooses the voters, and has not announced this change. The
    /// owner would undo a change that anyone else requests.
    pub(in crate::core::node) fn check_role_change(
        &mut self,
        member: NodeId,
    ) -> Result<(), SubmitError> {
        if self.owner.announced_role_change == Some(member) {
            self.owner.announced_role_change = None;
        } else if self.config.owner_chooses_voters {
            return Err(SubmitError::FoundersVote);
        }
        Ok(())
    }
}
