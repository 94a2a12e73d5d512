//! Errors of the replicated state machine, and the limits that it enforces.

use std::fmt;

use thiserror::Error;

use crate::base::{
    id::{LeaseId, SessionId, Zxid},
    op::{NOT_REBUILDABLE, Rights},
    path::Path,
};

/// The reason that a command was rejected without changing anything.
///
/// It is decided when the command is applied, identically on every replica.
#[doc(alias = "KeeperException")]
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum OpError {
    /// The znode, or the parent of the znode to be created, does not exist. Check the path, or
    /// create the parent first.
    #[error("no node {path}")]
    NoNode {
        /// The path of the missing znode.
        path: Path,
    },
    /// The znode to be created already exists. Set its value instead, or use another path.
    #[error("znode {path} already exists")]
    NodeExists {
        /// The path of the znode.
        path: Path,
    },
    /// The znode does not have the expected version. Read it again, and retry with the new version.
    #[error("znode {path} is at {}, expected version {expected}", describe_version(*actual))]
    BadVersion {
        /// The path of the znode.
        path: Path,
        /// The version that the request specified.
        expected: u64,
        /// The current version, or `None` if the caller may not read the znode.
        actual: Option<u64>,
    },
    /// The znode cannot be deleted because it has children. Delete those first, or delete the whole
    /// subtree.
    #[error("node {path} has {}children", count_and_space(*children))]
    NotEmpty {
        /// The path of the znode.
        path: Path,
        /// The number of children, or `None` if the caller may not read the znode.
        children: Option<u64>,
    },
    /// The parent is an ephemeral znode, which cannot have children. Use another parent.
    #[error("cannot create a child of ephemeral znode {path}")]
    NoChildrenForEphemerals {
        /// The path of the ephemeral parent.
        path: Path,
    },
    /// The value of a `put` must stay, but the znode ends with its session or lease. Use another
    /// path, or change the znode's value with `update` or [`Op::Set`](crate::tree::Op::Set).
    #[error(
        "{path} is ephemeral, so a value that is put there would end with its session; use another \
         path, or `update` to change the value of the ephemeral znode"
    )]
    Ephemeral {
        /// The path of the ephemeral znode.
        path: Path,
    },
    /// A cluster with an anchor could lose this value or ACL. List the subtree as rebuildable, or
    /// use founders with disks. A member that already has the znode refuses the request instead,
    /// with [`SubmitError::NotRebuildable`](crate::error::SubmitError::NotRebuildable).
    #[error("cannot store a value or an ACL at {path}: {NOT_REBUILDABLE}")]
    NotRebuildable {
        /// The path of the znode, which is not ephemeral.
        path: Path,
    },
    /// The root cannot be created or deleted. Use another path.
    #[error("the root cannot be created or deleted")]
    Root,
    /// An ephemeral znode was requested outside a session. Submit the operation through a session.
    #[error("an ephemeral znode must be created in a session")]
    EphemeralWithoutSession,
    /// A lease was to be granted or revoked outside a session. Submit the operation through a
    /// session.
    #[error("a lease must be granted or revoked in a session")]
    LeaseWithoutSession,
    /// The lease has expired, was revoked, or was never granted to this session. Grant a new one.
    #[error("the session has no lease {lease}: it expired, was revoked or was never granted to it")]
    NoLease {
        /// The id of the lease.
        lease: LeaseId,
    },
    /// A guard of the transaction was not satisfied. Read again, and retry with the new state.
    #[error("transaction guard {index} on {path} is not satisfied")]
    GuardFailed {
        /// The zero-based index of the guard.
        index: u64,
        /// The path of the znode that the guard checks.
        path: Path,
    },
    /// The znode's ACL does not grant the required permission to any of the caller's identities.
    /// Authenticate as an identity that has it, or change the ACL.
    #[error("permission denied: the operation requires permission '{right}' on {path}")]
    NoAuth {
        /// The path of the znode.
        path: Path,
        /// The missing permission.
        right: Rights,
    },
    /// The ACL contains [`Principal::Auth`](crate::tree::Principal::Auth), but the caller has no
    /// digest or X.509 identity, or substituting its identities gives too many entries.
    /// Authenticate, or name the principals.
    #[error(
        "invalid ACL for {path}: an 'auth' entry requires a digest or x509 identity, and the \
         expanded ACL must not exceed the entry limit"
    )]
    InvalidAcl {
        /// The path of the znode.
        path: Path,
    },
    /// The operation would exceed a hard quota. Delete data in the subtree, or raise its quota.
    #[error("quota exceeded on {path}: {limit} must be at most {max}, got {value}")]
    Quota {
        /// The path of the znode that the quota is set on.
        path: Path,
        /// The kind of limit.
        limit: LimitName,
        /// The rejected value, or `max + 1` if the caller may not read the znode.
        value: u64,
        /// The maximum allowed value.
        max: u64,
    },
    /// An operation failed, so the whole transaction was rejected. `cause` is the error of that
    /// operation.
    #[error("operation {index} of the transaction failed: {cause}")]
    InTxn {
        /// The zero-based index of the operation in the branch that was taken.
        index: u64,
        /// The error of that operation.
        cause: Box<OpError>,
    },
    /// A limit of the cluster was exceeded. Reduce the request, or raise that field of
    /// [`Limits`](crate::options::Limits).
    #[error("limit exceeded: {limit} limited to {max}, got {value}")]
    Limit {
        /// The name of the limit.
        limit: LimitName,
        /// The rejected value.
        value: u64,
        /// The maximum allowed value.
        max: u64,
    },
    /// The session does not exist: it expired or was closed. Open a new one, as a `Service` does by
    /// itself.
    #[error("session {session} has expired or was closed")]
    SessionEnded {
        /// The id of the session.
        session: SessionId,
    },
    /// The session was attached again with a later epoch, possibly to another member. Use a session
    /// in one place at a time.
    #[error("session {session} has moved: it was attached again with epoch {epoch}")]
    Moved {
        /// The id of the session.
        session: SessionId,
        /// The epoch of the current attachment.
        epoch: u64,
    },
    /// The secret does not match that of the session. Use the key that the session was opened with.
    #[error("incorrect secret for session {session}")]
    BadSecret {
        /// The id of the session.
        session: SessionId,
    },
    /// The request to open a session was retried with different identities. Attach to the session
    /// instead.
    #[error("session {session} is already open with different identities; attach to it instead")]
    OtherIdentities {
        /// The id of the session.
        session: SessionId,
    },
    /// A sequence number was skipped. Nothing was applied, and the member resends the commands of
    /// the session in order.
    #[error("request out of order: expected sequence number {expected}, got {actual}")]
    Gap {
        /// The next expected sequence number.
        expected: u64,
        /// The sequence number that was received.
        actual: u64,
    },
    /// A [`View`](crate::tree::View) of a remote client was read, but only members have a copy of
    /// the tree. This error is local and never comes from the state machine. Send a read request
    /// instead.
    #[error("cannot read {path} from a view on a remote client; send a read request instead")]
    NoView {
        /// The path that was to be read.
        path: Path,
    },
    /// The client has acknowledged the reply, so it is no longer cached. Do not repeat a request
    /// after acknowledging its reply.
    #[error("the reply to sequence number {seq} was acknowledged and is no longer cached")]
    AlreadyAcknowledged {
        /// The sequence number of the request.
        seq: u64,
    },
    /// The member no longer has the snapshot of a [scan](crate::Client::scan), for example because
    /// the scan has paused for too long, or has moved to another member after many writes. `Scan`
    /// lists all causes. Discard what the scan has returned, and scan again. This error never comes
    /// from the state machine.
    #[error("the snapshot of the scan at zxid {zxid} is no longer kept; scan again")]
    ScanExpired {
        /// The zxid of the scan.
        zxid: Zxid,
    },
}

/// Formats the current version for an error message, unless it is hidden from the caller.
fn describe_version(actual: Option<u64>) -> String {
    actual.map_or("another version".into(), |actual| format!("version {actual}"))
}

/// Formats the number of children for an error message, unless it is hidden from the caller.
fn count_and_space(children: Option<u64>) -> String {
    children.map_or(String::new(), |children| format!("{children} "))
}

/// The name of a limit that is checked when a command is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum LimitName {
    /// The size of one znode's data, in bytes.
    PayloadBytes,
    /// The length of a path, in bytes.
    PathBytes,
    /// The number of replies that a session has not acknowledged.
    WindowCount,
    /// The total size of the replies that a session has not acknowledged, in bytes.
    WindowBytes,
    /// The number of sessions.
    Sessions,
    /// The number of additional leases of one session.
    SessionLeases,
    /// The number of additional leases of all sessions.
    Leases,
    /// The number of ephemeral znodes of one session, including those of its leases.
    Ephemerals,
    /// The number of znodes in the tree.
    Nodes,
    /// The number of guards in one transaction.
    Guards,
    /// The number of operations in both branches of one transaction.
    Operations,
    /// The size of a transaction's payload in bytes, excluding paths.
    TxnBytes,
    /// The size of a transaction's results, in bytes.
    ResultBytes,
    /// The number of znodes that one transaction deletes as subtrees or ranges, counts for a new
    /// quota or for a list, or creates as missing parents.
    SubtreeNodes,
    /// The TTL of a znode, in milliseconds.
    NodeTtl,
    /// The number of znodes in a subtree with a quota.
    QuotaNodes,
    /// The size of the data in a subtree with a quota, in bytes.
    QuotaBytes,
    /// The nesting depth of quotas.
    NestedQuotas,
    /// Total length of the paths of the missing parents that one transaction creates.
    ParentPathBytes,
}

impl LimitName {
    /// Returns whether this limit applies to unacknowledged replies.
    pub(crate) fn is_window(self) -> bool {
        matches!(self, Self::WindowCount | Self::WindowBytes)
    }
}

impl fmt::Display for LimitName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PayloadBytes => "payload bytes",
            Self::PathBytes => "path bytes",
            Self::WindowCount => "unacknowledged replies",
            Self::WindowBytes => "unacknowledged reply bytes",
            Self::Sessions => "sessions",
            Self::SessionLeases => "leases per session",
            Self::Leases => "leases",
            Self::Ephemerals => "ephemeral znodes per session",
            Self::Nodes => "znodes in the tree",
            Self::Guards => "guards",
            Self::Operations => "operations",
            Self::TxnBytes => "transaction bytes",
            Self::ResultBytes => "transaction result bytes",
            Self::SubtreeNodes => "subtree znodes per transaction",
            Self::NodeTtl => "znode TTL in ms (minimum 1)",
            Self::QuotaNodes => "znodes",
            Self::QuotaBytes => "data bytes",
            Self::NestedQuotas => "nested quotas",
            Self::ParentPathBytes => "path bytes of the parents that a transaction creates",
        })
    }
}
