//! Errors for requests that a node rejects or fails to complete.

use std::{collections::BTreeSet, time::Duration};

use thiserror::Error;

use crate::base::{
    config::ConfigError,
    id::{LeaseId, NodeId, SessionId, Zxid},
    op::{LimitName, NOT_REBUILDABLE, OpError},
    path::PathError,
    release::Release,
};

/// The reason why a request was rejected on submission. The request has no effect, now or later.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum SubmitError {
    /// The session is not attached to this node with the given epoch. Attach it, or open a new one.
    #[error("session {session} is not attached to this member{}", epoch_suffix(*epoch))]
    NotAttached {
        /// The session.
        session: SessionId,
        /// The epoch in the request, or 0 if it had none.
        epoch: u64,
    },
    /// The lease has ended, or is not one of this session's additional leases. Grant a new one.
    #[error("session {session} has no lease {lease}")]
    NoLease {
        /// The session.
        session: SessionId,
        /// The lease.
        lease: LeaseId,
    },
    /// The command does not have the session's next sequence number, and is not a retry of the
    /// command that was applied under its number. Follow the rules of [`Seq`](crate::node::Seq).
    #[error("expected sequence number {expected}, got {actual}")]
    OutOfSequence {
        /// The expected sequence number.
        expected: u64,
        /// The sequence number in the request.
        actual: u64,
    },
    /// The request exceeds a limit of the cluster. Reduce the request, or raise that field of
    /// [`Limits`](crate::options::Limits).
    #[error("limit exceeded: {limit} limited to {max}, got {value}")]
    Limit {
        /// The name of the limit.
        limit: LimitName,
        /// The requested value.
        value: u64,
        /// The maximum allowed value.
        max: u64,
    },
    /// The path is invalid. A non-sequential znode needs a complete path, not a prefix.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The request would change a znode that the members maintain themselves, or the report of
    /// another session. Use another path.
    #[error("cannot change {path}: it is reserved for the cluster's members; use another path")]
    Reserved {
        /// The path in the request.
        path: String,
    },
    /// The request stores a value, an ACL or a quota that a cluster with an anchor could lose. List
    /// the subtree as one that the application can rebuild, or use founders with disks.
    #[error("cannot store a value, an ACL or a quota at {path}: {NOT_REBUILDABLE}")]
    NotRebuildable {
        /// The path in the request, or the parent of a sequential znode.
        path: String,
    },
    /// The node is overloaded. Retry later.
    #[error("the member is overloaded: {what} is at its limit of {max}")]
    Overloaded {
        /// The name of the limit in `Config`.
        what: &'static str,
        /// The value of the limit.
        max: u64,
    },
    /// The session has exceeded its [rate limit](crate::options::ConfigBuilder::session_rate).
    /// Retry after `retry_after`.
    #[error("session {session} is limited to {max} {what}: try again in {retry_after:?}")]
    RateLimited {
        /// The session.
        session: SessionId,
        /// A description of the limit.
        what: &'static str,
        /// The value of the limit.
        max: u64,
        /// The delay after which the request will be accepted, if the session makes no other
        /// request in the meantime.
        retry_after: Duration,
    },
    /// This node's disk is nearly full. Deletes and session closes are still accepted, but requests
    /// that grow the tree are not. While a write to the log is waiting for space, no request is.
    /// Free some space, or use another member.
    #[error(
        "the disk of this member is full or nearly full; free some space (deletes and session \
         closes are accepted while the log has room)"
    )]
    DiskFull,
    /// A disk write on this node hangs, and no requests are accepted until it completes. Use
    /// another node in the meantime.
    #[error("the disk of this member hangs: a write has been in progress for {waited:?}")]
    DiskHangs {
        /// The time for which the write has been in progress.
        waited: Duration,
    },
    /// This node's state has diverged from that of a majority of the voters. It resumes after
    /// copying another member's state. Use another node in the meantime.
    #[error("this member's state differs from that of most voters, and is being replaced")]
    Quarantined,
    /// This node is the only voter, and a configured peer has another history under the same
    /// cluster name. Its status gives the remedy.
    #[error(
        "refused to prevent split brain: {address} has the same cluster name as this member but \
         another history"
    )]
    Conflict {
        /// The address of the peer.
        address: String,
    },
    /// The request requires a leader, and none is known. Retry, and see
    /// [`Status::waiting`](crate::status::Status::waiting) if this persists.
    #[error("no leader is known")]
    NoLeader,
    /// Leadership cannot be transferred to the requested member. The [`MembershipError`] gives the
    /// remedy.
    #[error("cannot transfer the leadership: {0}")]
    Membership(MembershipError),
    /// This node has not yet applied the transaction that the watch starts from. Read at that zxid
    /// with [`Consistency::AtLeast`](crate::Consistency::AtLeast), then retry the watch.
    #[error("cannot watch from zxid {from} yet: this member has only applied {applied}")]
    Behind {
        /// The requested start of the watch.
        from: Zxid,
        /// The node's last applied zxid.
        applied: Zxid,
    },
    /// The watch starts before the retained history, or in a different
    /// [`Lineage`](crate::tree::Lineage). Read the tree again and watch from there.
    #[error(
        "cannot watch from {from}: those events were compacted or belong to another lineage, and \
         the history starts at {resume_at}; read the tree again and watch from there"
    )]
    Compacted {
        /// The requested start of the watch.
        from: Zxid,
        /// The oldest zxid that a watch can resume from.
        resume_at: Zxid,
    },
    /// The requested limits are invalid.
    #[error(transparent)]
    Limits(#[from] ConfigError),
    /// The request requires a later release than the one whose rules are active in the cluster.
    /// [Finish the upgrade](crate::manual::operating#finishing-an-upgrade).
    #[error(
        "the request needs the rules of release {needed}, which are not active yet{}",
        upgrade_remedy(held_back_by)
    )]
    NeedsRelease {
        /// The required release.
        needed: Release,
        /// The members that run an earlier release or have not reported theirs. If this is empty,
        /// call [`Client::finish_upgrade`](crate::client::Client::finish_upgrade).
        held_back_by: BTreeSet<NodeId>,
    },
    /// The operation is available only to clients in the member's own process, not to remote
    /// clients. Use the alternative that the error names.
    #[error("a remote client has no {what}: {instead}")]
    NotHere {
        /// The unavailable operation.
        what: &'static str,
        /// The alternative for remote clients.
        instead: &'static str,
    },
    /// The cluster consists of [`Member`](crate::manual::deploying)s, whose leader would undo a
    /// promotion or a demotion. Call `Client::set_voters` instead. With an anchor, the leader
    /// chooses the voters.
    #[error(
        "the leader of this cluster would undo a promotion or a demotion: list the addresses that \
         should vote with `quorate members set-voters` or `Client::set_voters`, unless the \
         cluster has an anchor"
    )]
    FoundersVote,
    /// The member rejected the request as invalid. Correct the request as the error describes.
    #[error("the member rejected the request: {why}")]
    Refused {
        /// The member's error message.
        why: String,
    },
    /// A remote client could not reach any member before the timeout. The error lists each address
    /// and its failure. Start the members or correct the addresses. If they now belong to another
    /// cluster, restart the client to use that one.
    #[error("no member is available: {tried}")]
    Unreachable {
        /// The addresses that were tried, with the error for each.
        tried: String,
    },
    /// No member has ever served this remote client, and those that answer refuse its credentials.
    /// Give it a secret that they accept. The client keeps dialing them.
    #[error("the members refuse this client's credentials: {tried}")]
    #[non_exhaustive]
    NotAuthenticated {
        /// The addresses that were tried, with the error for each.
        tried: String,
    },
    /// The caller violated the run loop contract.
    #[error(transparent)]
    Misuse(#[from] Misuse),
    /// The node has stopped. Its status gives the reason and the remedy.
    #[error("the node has stopped: {0}")]
    Ended(String),
    /// Every member that a remote client knows runs a release before 0.9. Upgrade the members to
    /// 0.10 first. The client keeps dialing them, and works as soon as one of them is upgraded.
    #[error(
        "the member is too old: it has version {version} of the client protocol, and this client \
         needs version 6 or later; upgrade the members to 0.10 first"
    )]
    #[non_exhaustive]
    MemberTooOld {
        /// The protocol version of the member that was tried last.
        version: u32,
    },
}

/// The way in which a caller must handle a [`SubmitError`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Disposition {
    /// The same request may be accepted later. Another member would not do better.
    Retry,
    /// This member cannot serve the request for now, but another one may.
    Elsewhere,
    /// The attachment of the session, or the node that served it, has ended.
    SessionLost,
    /// The same request would be refused again, by any member.
    Permanent,
}

impl SubmitError {
    /// Returns the error for a request that names no epoch. No attachment has the epoch 0.
    pub(crate) fn not_attached_in_any_epoch(session: SessionId) -> Self {
        Self::NotAttached { session, epoch: 0 }
    }

    /// Classifies the refusal. Every decision to retry, to fail over or to give up derives from
    /// this.
    pub(crate) fn disposition(&self) -> Disposition {
        match self {
            Self::Overloaded { .. }
            | Self::RateLimited { .. }
            | Self::NoLeader
            | Self::Unreachable { .. }
            | Self::Membership(_)
            | Self::Behind { .. } => Disposition::Retry,
            Self::DiskFull | Self::DiskHangs { .. } | Self::Quarantined | Self::Conflict { .. } => {
                Disposition::Elsewhere
            }
            Self::NotAttached { .. } | Self::Ended(_) => Disposition::SessionLost,
            Self::NoLease { .. }
            | Self::OutOfSequence { .. }
            | Self::Limit { .. }
            | Self::Path(_)
            | Self::Reserved { .. }
            | Self::NotRebuildable { .. }
            | Self::Compacted { .. }
            | Self::Limits(_)
            | Self::NeedsRelease { .. }
            | Self::MemberTooOld { .. }
            | Self::NotAuthenticated { .. }
            | Self::NotHere { .. }
            | Self::FoundersVote
            | Self::Refused { .. }
            | Self::Misuse(_) => Disposition::Permanent,
        }
    }

    /// Returns `true` if the same request may be accepted later or by another node.
    pub fn is_retryable(&self) -> bool {
        matches!(self.disposition(), Disposition::Retry | Disposition::Elsewhere)
    }

    /// Returns how long to wait before retrying, if known.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::RateLimited { retry_after, .. } => Some(*retry_after),
            _ => None,
        }
    }

    /// Returns whether the request may have taken effect. Always `false`, because it was rejected.
    pub fn outcome_unknown(&self) -> bool {
        false
    }
}

/// Returns the end of the message of [`SubmitError::NeedsRelease`].
fn upgrade_remedy(members: &BTreeSet<NodeId>) -> String {
    if members.is_empty() {
        return ": finish the upgrade first, after upgrading all members".to_owned();
    }
    format!(": waiting for {} to run it", listed(members))
}

/// Formats ids as `member 1`, `members 1 and 2` or `members 1, 2 and 3`.
pub(crate) fn listed<'a>(members: impl IntoIterator<Item = &'a NodeId>) -> String {
    let mut members: Vec<String> = members.into_iter().map(ToString::to_string).collect();
    match (members.pop(), members.is_empty()) {
        (None, _) => "no member".into(),
        (Some(only), true) => format!("member {only}"),
        (Some(last), false) => format!("members {} and {last}", members.join(", ")),
    }
}

/// Returns the end of the message of [`SubmitError::NotAttached`].
fn epoch_suffix(epoch: u64) -> String {
    match epoch {
        0 => String::new(),
        epoch => format!(" with epoch {epoch}"),
    }
}

/// The reason why a membership change was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// Another change is in progress. Only one is allowed at a time, and the leader may finish it
    /// shortly after it is acknowledged. Retry later.
    #[error("another membership change is in progress")]
    UnderWay,
    /// The id belonged to a removed member, and ids cannot be reused. Use a new id.
    #[error("member {0} was removed, and ids cannot be reused")]
    IdReused(NodeId),
    /// The node is already a member. Use a new id for a new member.
    #[error("id {0} is already a member")]
    AlreadyMember(NodeId),
    /// The node is not a learner: it is a voter, or not a member. Check its role in the cluster's
    /// status.
    #[error("member {0} is not a learner")]
    NotALearner(NodeId),
    /// The node is not a member. Check the ids in the cluster's status. A self-healing server that
    /// has replaced its store has a new id, which
    /// [`Status::member_id`](crate::status::Status::member_id) returns.
    #[error("id {0} is not a member")]
    NotAMember(NodeId),
    /// The learner cannot be promoted until it has caught up, or the voter does not respond. Retry,
    /// and check that it runs, and that all members know its address.
    #[error(
        "member {node} is {behind} entries behind, or does not respond: retry when it has caught \
         up; if it does not, check that it runs, and that all members know its address"
    )]
    NotCaughtUp {
        /// The member.
        node: NodeId,
        /// The number of log entries by which it lags.
        behind: u64,
    },
    /// The leader cannot be removed or demoted. Transfer leadership first.
    #[error("the leader cannot be removed or demoted; transfer the leadership first")]
    RemovesLeader,
    /// The last voter cannot be removed or demoted. Promote another member first.
    #[error("the last voter cannot be removed or demoted")]
    LastVoter,
    /// The cluster already has the maximum number of members. Remove one, or use remote clients in
    /// place of members.
    #[error("a cluster must not have more than {0} members")]
    TooMany(u64),
    /// The node is not a voter: it is a learner, or not a member. Check its role in the cluster's
    /// status.
    #[error("member {0} is not a voter")]
    NotAVoter(NodeId),
}

impl MembershipError {
    /// Encodes the error for the wire as a reason code, a member id and a numeric argument.
    pub(crate) fn to_numbers(self) -> (u32, u64, u64) {
        match self {
            Self::UnderWay => (1, 0, 0),
            Self::IdReused(id) => (2, id.as_u64(), 0),
            Self::AlreadyMember(id) => (3, id.as_u64(), 0),
            Self::NotALearner(id) => (4, id.as_u64(), 0),
            Self::NotAMember(id) => (5, id.as_u64(), 0),
            Self::NotCaughtUp { node, behind } => (6, node.as_u64(), behind),
            Self::RemovesLeader => (7, 0, 0),
            Self::LastVoter => (8, 0, 0),
            Self::TooMany(max) => (9, 0, max),
            // 10 is skipped, because `RequestError::NoMajorityLeft` has that code between members.
            Self::NotAVoter(id) => (11, id.as_u64(), 0),
        }
    }

    /// Decodes the result of [`to_numbers`](Self::to_numbers). Returns `None` if the code is
    /// unknown, or lacks the member id that it needs.
    pub(crate) fn from_numbers((reason, node, number): (u32, u64, u64)) -> Option<Self> {
        let node = NodeId::new(node);
        Some(match reason {
            1 => Self::UnderWay,
            2 => Self::IdReused(node?),
            3 => Self::AlreadyMember(node?),
            4 => Self::NotALearner(node?),
            5 => Self::NotAMember(node?),
            6 => Self::NotCaughtUp { node: node?, behind: number },
            7 => Self::RemovesLeader,
            8 => Self::LastVoter,
            9 => Self::TooMany(number),
            11 => Self::NotAVoter(node?),
            _ => return None,
        })
    }
}

/// The reason why an accepted request failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The replicated state machine rejected the request.
    #[error(transparent)]
    Op(#[from] OpError),
    /// The outcome is unknown: the request may have taken effect, or may still do so. Check whether
    /// it was applied, or make the retry conditional on a version.
    #[error("{0}")]
    Unknown(Unknown),
    /// The membership change was rejected, and the membership is unchanged. The [`MembershipError`]
    /// gives the remedy.
    #[error("the membership did not change: {0}")]
    Membership(MembershipError),
    /// The membership change was rejected because it would make the cluster unavailable.
    ///
    /// After the change, the voters that are up to date and have responded within an election
    /// timeout would not form a quorum. Start the voters that are down, let lagging ones catch up,
    /// or remove them first. [`Client::force_remove`](crate::client::Client::force_remove) removes
    /// a member without this check.
    #[error(
        "the membership did not change: there would be no quorum without {} (unresponsive or far \
         behind); start such voters, let them catch up, or remove them first",
        listed(silent)
    )]
    NoMajorityLeft {
        /// The voters in the new configuration that are unresponsive or far behind.
        silent: BTreeSet<NodeId>,
    },
    /// No leader took the request before the timeout, because there was none or because earlier
    /// writes of this member were still waiting. The request had no effect: it was never sent, or
    /// is known to have been lost.
    ///
    /// If the node's configuration differs from that of its peers,
    /// [`Status::waiting`](crate::status::Status::waiting) shows what it is waiting for. The
    /// transport's status shows whether the peers are reachable.
    #[error(
        "request timed out with no leader to take it or behind earlier writes, and was not \
         applied; check the member's status and its load"
    )]
    NoLeader,
    /// A read, or the wait for a lock, got no response from a quorum in time. It had no effect.
    /// Check that a majority of the voters is running and reachable, and retry.
    #[error(
        "timed out waiting for a quorum; check that a majority of the voters is running and \
         reachable"
    )]
    TimedOut,
}

impl RequestError {
    /// Returns `true` if the request had no effect and can be retried as is.
    ///
    /// Returns `false` if the [outcome is unknown](Self::outcome_unknown), because a retry could
    /// apply the request twice.
    pub fn is_retryable(&self) -> bool {
        match self {
            // These conditions are transient.
            Self::Membership(why) => {
                matches!(why, MembershipError::UnderWay | MembershipError::NotCaughtUp { .. })
            }
            Self::NoMajorityLeft { .. } | Self::NoLeader | Self::TimedOut => true,
            Self::Op(_) | Self::Unknown(_) => false,
        }
    }

    /// Returns `true` if the request may have taken effect.
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, Self::Unknown(_))
    }
}

/// The reason why the outcome of a request is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, Error)]
#[non_exhaustive]
pub enum Unknown {
    /// The request timed out.
    #[error("request timed out; it may still be applied")]
    TimedOut,
    /// This node installed a snapshot that may include the request.
    #[error("the member installed a snapshot before responding; the request may have been applied")]
    SnapshotInstalled,
    /// The session ended before the reply arrived.
    #[error("the session ended before the response arrived; the request may have been applied")]
    SessionEnded,
    /// The node stopped before the reply arrived.
    #[error("the node stopped before the response arrived; the request may still be applied")]
    NodeEnded,
    /// The remote client lost its connection before the reply arrived.
    #[error("connection lost before the response arrived; the request may still be applied")]
    ConnectionLost,
}

/// A violation of the run loop contract, which indicates a bug in the caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Misuse {
    /// The node [is blocked](crate::node::Node::is_blocked) on a write. Persist the write and
    /// return its token first.
    #[error("a write is outstanding: it must be persisted and its token returned first")]
    WriteOut,
    /// The node has output that must be drained first. While a write is waiting to be taken, the
    /// node accepts only requests and ticks.
    #[error("`ready` must be drained first")]
    NotDrained,
    /// The token belongs to another node, boot or write. Tokens must be returned oldest first.
    #[error("the token does not belong to the oldest outstanding write")]
    ForeignToken,
    /// A write token was dropped. The state of the disk is unknown, so the node has stopped.
    #[error("a write token was dropped: the state of the disk is unknown, so the node has stopped")]
    TokenDropped,
    /// The session's reply window is full of replies that the node has delivered, because
    /// [`Seq::acked`](crate::node::Seq::acked) does not advance.
    #[error(
        "the session has too many unacknowledged replies: set `Seq::acked` to the \
         sequence number of the last reply that was received"
    )]
    NotAcknowledged,
    /// An option of a node's calls was set too late. The calls that were made would not have it.
    #[error("set the session's TTL, the identities and the layout before the node's first call")]
    OptionAfterCall,
}
