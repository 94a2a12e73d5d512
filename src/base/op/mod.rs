//! Client-visible data types: operations, their outcomes and watch events.
//!
//! These types are plain data. An [`OpError`] is decided when a command is applied, identically on
//! every replica, and is cached like any other reply.

mod access;
mod error;
mod event;
mod event_list;
mod list;
mod persistence;
mod range;
pub(crate) mod reserved;
mod txn;
mod voter_list;

use std::time::Duration;

use bytes::Bytes;

use crate::base::{
    id::{LeaseId, SessionId, Zxid},
    path::{Path, PathPrefix},
};

pub(crate) use self::persistence::{NOT_REBUILDABLE, Persistence};
#[cfg(feature = "driver")]
pub(crate) use self::voter_list::{ADDRESS_BYTES_MAX, FOUNDERS_MAX, VoterChange};
pub use self::{
    access::{
        AccessError, Acl, DigestId, Grant, Identities, Identity, Principal, Quota, Rights, Subject,
        Usage,
    },
    error::{LimitName, OpError},
    event::{Content, Detail, Event, EventKind, Filter},
    list::{Child, Children, List, Page},
    range::ChildRange,
    txn::{Check, Field, Guard, Relation, Txn},
    voter_list::VoterList,
};
pub(crate) use self::{
    list::NameRange,
    range::NameBounds,
    txn::{FencePosition, Step, TxnBody},
};
pub(crate) use event_list::{EventList, SharedEvents};

/// An operation on the tree. Operations are submitted in a [`Txn`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Op {
    /// Creates a znode under an existing parent.
    Create {
        /// The path of the znode. For a sequential znode, the part before the sequence number.
        path: PathPrefix,
        /// The initial data.
        data: Bytes,
        /// The lifetime of the znode, and whether it is sequential.
        mode: CreateMode,
        /// The ACL. If `None`, the znode gets a copy of its parent's current ACL.
        acl: Option<Acl>,
    },
    /// Sets a znode's data.
    #[doc(alias = "setData")]
    Set {
        /// The path of the znode.
        path: Path,
        /// The new data.
        data: Bytes,
        /// If set, the operation fails unless the znode's data has this version.
        version: Option<u64>,
    },
    /// Deletes a znode that has no children.
    Delete {
        /// The path of the znode.
        path: Path,
        /// If set, the operation fails unless the znode's data has this version.
        version: Option<u64>,
    },
    /// Deletes a znode and all its descendants, children first. The subtree must have at most
    /// [`subtree_nodes_max`](crate::options::Limits::subtree_nodes_max) znodes.
    ///
    /// In a cluster with an anchor, this also deletes the positions that the subtree's schedules
    /// have inherited from the previous cluster. If there are any, `path` need not exist.
    #[doc(alias = "deleteall")]
    DeleteTree {
        /// The root of the subtree. Must not be `/`.
        path: Path,
    },
    /// Fails the transaction unless the guard is satisfied after the preceding operations.
    Check(Guard),
    /// Reads a znode's data and stat. Fails if it does not exist, unlike [`Op::GetIfPresent`].
    #[doc(alias = "getData")]
    Get {
        /// The path of the znode.
        path: Path,
    },
    /// Reads a znode's stat, if the znode exists.
    Exists {
        /// The path of the znode.
        path: Path,
    },
    /// Reads one page of a znode's children.
    List(List),
    /// Replaces a znode's ACL.
    SetAcl {
        /// The path of the znode.
        path: Path,
        /// The new ACL.
        acl: Acl,
        /// If set, the operation fails unless the ACL has this version ([`Stat::aversion`]).
        version: Option<u64>,
    },
    /// Reads a znode's ACL. Password hashes are masked unless the caller has [`Rights::ADMIN`].
    GetAcl {
        /// The path of the znode.
        path: Path,
    },
    /// Grants an additional lease to the transaction's session.
    ///
    /// The lease has its own TTL, deadline and keep-alives. It ends when it expires, when it is
    /// revoked with [`Op::Revoke`], or when its session ends.
    Grant {
        /// The requested time that the lease lasts without a keep-alive, from
        /// [`session_ttl_min`](crate::options::Limits::session_ttl_min) to
        /// [`session_ttl_max`](crate::options::Limits::session_ttl_max). The outcome has the
        /// granted TTL.
        ttl: Duration,
    },
    /// Revokes an additional lease of the transaction's session and deletes its ephemeral znodes.
    Revoke {
        /// The lease to revoke. Must not be the session's own lease; close the session instead.
        lease: LeaseId,
    },
    /// Sets or removes the quota of a subtree. Requires [`Rights::ADMIN`] on the znode's parent.
    SetQuota {
        /// The root of the subtree, which must currently have at most
        /// [`subtree_nodes_max`](crate::options::Limits::subtree_nodes_max) znodes.
        path: Path,
        /// The new quota, or `None` to remove any quota. The current usage may already exceed it.
        quota: Option<Quota>,
    },
    /// Sets the data of a znode, creating the znode and its missing parents if necessary.
    ///
    /// If the znode exists, this is an unconditional [`Op::Set`] that also makes a container
    /// persistent, and the outcome is [`Outcome::Set`]. An ephemeral znode keeps its owner. A TTL
    /// znode keeps its TTL, which restarts as after any write.
    ///
    /// Otherwise the outcome is [`Outcome::Created`]. The new znodes are persistent and inherit the
    /// ACL of the nearest existing ancestor, which must grant [`Rights::CREATE`]. The new parents
    /// are empty. They count against
    /// [`subtree_nodes_max`](crate::options::Limits::subtree_nodes_max) and
    /// [`Txn::PARENT_PATH_BYTES_MAX`]. If any part is refused, nothing changes.
    Put {
        /// The znode.
        path: Path,
        /// The new data.
        data: Bytes,
    },
    /// Deletes a childless znode, or succeeds without a change if the znode does not exist.
    ///
    /// The outcome is [`Outcome::Deleted`] or [`Outcome::Absent`]. In both cases the parent, if it
    /// exists, must grant [`Rights::DELETE`].
    DeleteIfPresent {
        /// The znode; not the root.
        path: Path,
    },
    /// Reads a znode's data and stat, if it exists. The outcome is [`Outcome::Node`] or
    /// [`Outcome::Absent`].
    GetIfPresent {
        /// The znode.
        path: Path,
    },
    /// Like [`Op::Put`], but the znode ends up owned by `lease`, as after etcd's put.
    ///
    /// A znode that already has that owner gets the data, and the outcome is [`Outcome::Set`]. A
    /// missing one is created with its missing parents, which are persistent.
    ///
    /// A znode with another owner is moved: it is deleted and created again, with the events of
    /// both and the outcome [`Outcome::Created`]. It keeps its ACL and quota, but gets a new
    /// [`czxid`](Stat::czxid), so the fenced writes of its previous owner fail. It must have no
    /// children. A move requires [`Rights::WRITE`] on the znode, and [`Rights::DELETE`] and
    /// [`Rights::CREATE`] on its parent. Only the growth of its data counts against quotas.
    ///
    /// A move increments the [version](Stat::version) like any other put.
    PutLeased {
        /// The znode.
        path: Path,
        /// The new data.
        data: Bytes,
        /// A lease of the transaction's session: [its own](SessionId::lease) or an additional one.
        /// With `None`, the znode has no owner.
        lease: Option<LeaseId>,
    },
    /// Deletes a range of a znode's children, in order, and each after its descendants. The outcome
    /// is [`Outcome::DeletedRange`], also if the range is empty or the znode does not exist.
    ///
    /// Requires [`Rights::READ`] and [`Rights::DELETE`] on the znode, and the latter on each
    /// descendant that has children. Unless the range has a [`limit`](ChildRange::limit), it must
    /// have at most [`subtree_nodes_max`](crate::options::Limits::subtree_nodes_max) znodes.
    DeleteRange(ChildRange),
    /// Like [`Op::Put`], but the znode ends up as a [TTL znode](CreateMode::Ttl) whose time starts
    /// now, as after `SET .. EX` in Redis. It does not depend on the writer's session. Its time
    /// stands still while the cluster is down or has no leader.
    ///
    /// Missing parents are persistent. Changing the lifetime of an existing znode also requires
    /// [`Rights::DELETE`] on its parent. An ephemeral znode is moved, as by [`Op::PutLeased`].
    PutWithTtl {
        /// The znode; not the root.
        path: Path,
        /// The new data.
        data: Bytes,
        /// The time after the last write at which the znode is deleted, unless it has children. It
        /// is truncated to milliseconds, and must be from 1 ms to [`CreateMode::TTL_MAX`].
        ttl: Duration,
    },
}

impl Op {
    /// Returns `true` if this operation can change the replicated state.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Create { .. }
            | Self::Set { .. }
            | Self::Put { .. }
            | Self::Delete { .. }
            | Self::DeleteIfPresent { .. }
            | Self::DeleteTree { .. }
            | Self::PutLeased { .. }
            | Self::PutWithTtl { .. }
            | Self::DeleteRange(_)
            | Self::SetAcl { .. }
            | Self::SetQuota { .. }
            | Self::Grant { .. }
            | Self::Revoke { .. } => true,
            Self::GetAcl { .. }
            | Self::Check(_)
            | Self::Get { .. }
            | Self::GetIfPresent { .. }
            | Self::Exists { .. }
            | Self::List(_) => false,
        }
    }

    /// Returns the length of the path, including a sequence number, and then the lengths of the
    /// four bounds on names that a list or a range can have: `prefix`, `start`, `after` and `end`.
    pub(crate) fn name_bytes(&self) -> [usize; 5] {
        let path = match self {
            Self::Create { path, mode, .. } => {
                path.as_str().len() + if mode.is_sequential() { SEQUENCE_DIGITS } else { 0 }
            }
            Self::List(list) => return list.name_bytes(),
            Self::DeleteRange(range) => {
                let [prefix, start, after, end] = range.bounds().lengths();
                return [range.path.as_str().len(), prefix, start, after, end];
            }
            Self::Check(Guard { path, .. })
            | Self::Set { path, .. }
            | Self::Put { path, .. }
            | Self::DeleteIfPresent { path }
            | Self::SetAcl { path, .. }
            | Self::GetAcl { path }
            | Self::SetQuota { path, .. }
            | Self::Delete { path, .. }
            | Self::DeleteTree { path }
            | Self::Get { path }
            | Self::GetIfPresent { path }
            | Self::PutLeased { path, .. }
            | Self::PutWithTtl { path, .. }
            | Self::Exists { path } => path.as_str().len(),
            Self::Grant { .. } | Self::Revoke { .. } => 0,
        };
        [path, 0, 0, 0, 0]
    }

    /// Returns the size of the operation's payload, excluding paths.
    pub(crate) fn data_bytes(&self) -> usize {
        match self {
            Self::Create { data, .. }
            | Self::Set { data, .. }
            | Self::Put { data, .. }
            | Self::PutLeased { data, .. }
            | Self::PutWithTtl { data, .. } => data.len(),
            Self::Check(guard) => guard.check.data_bytes(),
            Self::SetAcl { acl, .. } => acl.bytes(),
            Self::GetAcl { .. }
            | Self::SetQuota { .. }
            | Self::Grant { .. }
            | Self::Revoke { .. }
            | Self::List(_)
            | Self::Delete { .. }
            | Self::DeleteIfPresent { .. }
            | Self::DeleteTree { .. }
            | Self::Get { .. }
            | Self::GetIfPresent { .. }
            | Self::DeleteRange(_)
            | Self::Exists { .. } => 0,
        }
    }
}

/// The lifetime and naming of a new znode, like ZooKeeper's `CreateMode`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum CreateMode {
    /// A znode that exists until it is deleted.
    Persistent,
    /// A znode that is deleted when its session ends. It cannot have children.
    Ephemeral,
    /// A persistent znode with the parent's next sequence number (at least ten digits) appended to
    /// its name.
    PersistentSequential,
    /// An ephemeral znode with the parent's next sequence number (at least ten digits) appended to
    /// its name.
    EphemeralSequential,
    /// A persistent znode that the cluster deletes some time after its last child is deleted.
    Container,
    /// A persistent znode that the cluster deletes once it has no children and its data has not
    /// been set for this long. The TTL is truncated to milliseconds, and must be from 1 ms to
    /// [`CreateMode::TTL_MAX`]. Its time stands still while the cluster is down or has no leader.
    Ttl(Duration),
    /// Like [`CreateMode::Ttl`], with the parent's next sequence number appended to the name.
    SequentialTtl(Duration),
    /// An ephemeral znode that is owned by this lease of the session, instead of the session's own.
    Leased(LeaseId),
    /// Like [`CreateMode::Leased`], with the parent's next sequence number appended to the name.
    SequentialLeased(LeaseId),
}

impl CreateMode {
    /// The maximum TTL of a znode: about 34 years, as in ZooKeeper.
    pub const TTL_MAX: Duration = Duration::from_millis((1 << 40) - 1);

    /// Returns `true` if the znode is deleted when its session or lease ends.
    pub fn is_ephemeral(self) -> bool {
        matches!(
            self,
            Self::Ephemeral
                | Self::EphemeralSequential
                | Self::Leased(_)
                | Self::SequentialLeased(_)
        )
    }

    /// Returns the lease that owns the znode, if the mode names one.
    pub fn lease(self) -> Option<LeaseId> {
        match self {
            Self::Leased(lease) | Self::SequentialLeased(lease) => Some(lease),
            _ => None,
        }
    }

    /// Returns the sequential variant of this mode. A container has none and is returned unchanged.
    pub fn sequential(self) -> Self {
        match self {
            Self::Persistent => Self::PersistentSequential,
            Self::Ephemeral => Self::EphemeralSequential,
            Self::Ttl(ttl) => Self::SequentialTtl(ttl),
            Self::Leased(lease) => Self::SequentialLeased(lease),
            other => other,
        }
    }

    /// Returns `true` if a sequence number is appended to the name.
    pub fn is_sequential(self) -> bool {
        matches!(
            self,
            Self::PersistentSequential
                | Self::EphemeralSequential
                | Self::SequentialTtl(_)
                | Self::SequentialLeased(_)
        )
    }

    /// Returns the condition under which the cluster deletes a znode created in this mode.
    pub fn lifetime(self) -> Lifetime {
        match self {
            Self::Container => Lifetime::Container,
            Self::Ttl(ttl) | Self::SequentialTtl(ttl) => {
                let ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
                Lifetime::Ttl(Duration::from_millis(ms))
            }
            Self::Persistent
            | Self::Ephemeral
            | Self::PersistentSequential
            | Self::EphemeralSequential
            | Self::Leased(_)
            | Self::SequentialLeased(_) => Lifetime::Unlimited,
        }
    }
}

/// The condition under which the cluster deletes a znode, apart from the end of its owning lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
#[non_exhaustive]
pub enum Lifetime {
    /// The znode is neither a container nor a TTL znode.
    #[default]
    Unlimited,
    /// The znode is deleted some time after the deletion of its last child. It stays if it has
    /// never had a child.
    Container,
    /// The znode is deleted once it has no children and its data has not been set for this long.
    Ttl(Duration),
}

/// One page of the ephemeral znodes of a session or lease.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Owned {
    /// The paths of the znodes that the caller may read, in sorted order.
    pub paths: Vec<Path>,
    /// The path after which the next page starts, or `None` if this is the last page.
    pub resume: Option<Path>,
}

/// The metadata of a znode, like ZooKeeper's `Stat` but with 64-bit counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Stat {
    /// The zxid of the transaction that created the znode. This is its fencing token.
    pub czxid: Zxid,
    /// The zxid of the transaction that last changed the data.
    pub mzxid: Zxid,
    /// The zxid of the transaction that last changed the list of children.
    pub pzxid: Zxid,
    /// The creation time on the leader's wall clock, in milliseconds since the Unix epoch.
    pub ctime_ms: u64,
    /// The time of the last change to the data, in milliseconds since the Unix epoch.
    pub mtime_ms: u64,
    /// The number of changes to the data.
    pub version: u64,
    /// The number of changes to the list of children.
    pub cversion: u64,
    /// The number of changes to the ACL.
    pub aversion: u64,
    /// The lease that owns an ephemeral znode: either its session's own lease or an additional one.
    #[doc(alias = "ephemeralOwner")]
    pub owner: Option<LeaseId>,
    /// The condition under which the cluster deletes the znode.
    pub lifetime: Lifetime,
    /// The length of the data, in bytes.
    pub data_length: u64,
    /// Whether the data is null. Null data reads as empty; only ZooKeeper clients distinguish them.
    pub null: bool,
    /// The number of children.
    pub children: u64,
    /// Whether this is a container that a recipe has created, and that may be removed early
    /// (docs/design/tree.md, "The parents of a lock").
    pub(crate) is_transient: bool,
}

impl Stat {
    /// Returns whether the znode satisfies [`Check::Unwritten`].
    pub(crate) fn is_unwritten(&self) -> bool {
        self.lifetime == Lifetime::Container && self.version == 0 && self.data_length == 0
    }
}

/// The state of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct LeaseStat {
    /// The id of the lease.
    pub lease: LeaseId,
    /// The session that owns the lease.
    pub session: SessionId,
    /// The time that the lease lasts without a keep-alive.
    pub ttl: Duration,
    /// The remaining time on the cluster's replicated clock. That clock advances in steps, at least
    /// once per renewal interval (500 ms by default). The lease ends earlier if its session does.
    pub remaining: Duration,
    /// The number of ephemeral znodes that the lease owns.
    pub nodes: u64,
}

/// The result of a successful operation.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Outcome {
    /// The znode was created.
    Created {
        /// The path of the znode, including any sequence number.
        path: Path,
        /// The stat of the znode. Its `czxid` is the fencing token.
        stat: Stat,
    },
    /// The data was set.
    Set {
        /// The stat after the change.
        stat: Stat,
    },
    /// The znode was deleted.
    Deleted,
    /// The znode and all its descendants were deleted.
    DeletedTree {
        /// The number of deleted znodes.
        nodes: u64,
    },
    /// The guard was satisfied.
    Checked,
    /// The ACL was replaced.
    AclSet {
        /// The stat after the change.
        stat: Stat,
    },
    /// The result of [`Op::GetAcl`].
    Acl {
        /// The ACL of the znode.
        acl: Acl,
        /// The stat of the znode.
        stat: Stat,
    },
    /// The quota was set or removed.
    QuotaSet,
    /// The lease was granted.
    Granted {
        /// The id of the new lease.
        lease: LeaseId,
        /// The time that the lease lasts without a keep-alive.
        ttl: Duration,
    },
    /// The lease was revoked and its ephemeral znodes were deleted.
    Revoked {
        /// The id of the lease.
        lease: LeaseId,
        /// The number of deleted znodes.
        nodes: u64,
    },
    /// The result of [`Op::Get`], or of an [`Op::GetIfPresent`] that found its znode.
    Node {
        /// The znode's data.
        data: Bytes,
        /// The stat of the znode.
        stat: Stat,
    },
    /// The result of [`Op::Exists`].
    Exists(Option<Stat>),
    /// The result of [`Op::List`].
    Listed(Page),
    /// The result of a multi-operation transaction.
    Txn {
        /// Whether all guards were satisfied. If not, the [`Txn::or_else`] branch was executed.
        held: bool,
        /// The outcome of each operation in the executed branch, in order.
        results: Vec<Outcome>,
    },
    /// The session was closed and its ephemeral znodes were deleted.
    Closed,
    /// [`Op::DeleteIfPresent`] or [`Op::GetIfPresent`] found no znode.
    Absent,
    /// The result of [`Op::DeleteRange`].
    DeletedRange {
        /// The number of deleted znodes, including descendants.
        nodes: u64,
        /// Whether the range's [`limit`](ChildRange::limit) has left znodes in it.
        more: bool,
    },
}

/// The replicated state machine's response to a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The cluster's zxid after the command.
    pub zxid: Zxid,
    /// The outcome, or the reason that the command was rejected.
    pub result: Result<Outcome, OpError>,
}

/// The minimum number of digits in the sequence number of a sequential znode.
const SEQUENCE_DIGITS: usize = 10;
