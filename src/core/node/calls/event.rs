//! The ids and the results of a node's calls.

use bytes::Bytes;

#[cfg(doc)]
use crate::core::node::Node;
use crate::{
    base::{
        id::{LeaseId, Lineage, Zxid},
        op::{self, Outcome, Stat},
        path::Path,
    },
    core::{namespace::View, recipes::contender::OwnZnode, request::Detach, session::Error},
};

/// The id of a call on a [`Node`], which its events repeat. It means nothing to another node, or to
/// the same member after a restart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId {
    pub(super) boot_nonce: u64,
    pub(super) number: u64,
}

/// The result of a call on a [`Node`], or a later change. Each call documents its events.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// A write was applied.
    Written {
        /// The call.
        call: CallId,
        /// The cluster's zxid after the write.
        zxid: Zxid,
        /// The outcome of its operations.
        outcome: Outcome,
    },
    /// The result of [`Node::get`].
    Value {
        /// The call.
        call: CallId,
        /// The znode's data and stat, or `None` if it does not exist.
        znode: Option<(Bytes, Stat)>,
    },
    /// The result of [`Node::get_view`], or the state from which a [watch](Node::watch_tree) goes
    /// on. Replace any copy of the watched subtree by [`View::subtree`].
    Loaded {
        /// The call.
        call: CallId,
        /// The whole tree. It keeps its znodes in memory until it is dropped.
        view: Box<View>,
    },
    /// A transaction has changed a [watched](Node::watch_tree) subtree.
    Changed {
        /// The call.
        call: CallId,
        /// The position after this transaction, for [`Node::resume_watch`].
        position: (Lineage, Zxid),
        /// The changes, each with the znode's new data unless it was deleted.
        changes: Vec<op::Event>,
    },
    /// The leader of a [followed](Node::follow_leader) election.
    Leader {
        /// The call.
        call: CallId,
        /// Its value and its fencing token, or `None` if there is no candidate.
        leader: Option<(Bytes, Zxid)>,
    },
    /// A lock, a leadership or an ephemeral znode is now held.
    Acquired {
        /// The call.
        call: CallId,
        /// The fence for the writes of this holder.
        fence: Fence,
    },
    /// A [lease](Node::grant_lease) is now held.
    Granted {
        /// The call.
        call: CallId,
        /// The lease, for [`Op::PutLeased`](crate::tree::Op::PutLeased).
        lease: LeaseId,
    },
    /// What the call had acquired or was granted is no longer held. Stop the work that needs it.
    ///
    /// If the session is not renewed, this comes a tick before it can expire, and so before anyone
    /// else can hold the lock. That needs a loop that runs: after a pause, only [`Node::held`]
    /// tells at once. If another client deletes the holder's znode, this comes as soon as the node
    /// learns of that, and only the [`Fence`] stops the writes in between.
    Lost {
        /// The call.
        call: CallId,
    },
    /// The [release](Node::release) of a call is complete.
    Released {
        /// The call.
        call: CallId,
    },
    /// The call has failed, and has no further event. For a write, [`Error::outcome_unknown`] tells
    /// whether it may have been applied.
    Failed {
        /// The call.
        call: CallId,
        /// The cause.
        error: Error,
    },
    /// The node's session has ended, with the ephemeral znodes that transactions have created in
    /// it. A node without a quorum learns of that only later. It opens another session when a call
    /// needs one.
    SessionEnded {
        /// The reason.
        cause: Detach,
    },
}

impl Event {
    /// Returns the call that this belongs to, or `None` for an event of the session.
    pub fn call(&self) -> Option<CallId> {
        match *self {
            Self::Written { call, .. }
            | Self::Value { call, .. }
            | Self::Loaded { call, .. }
            | Self::Changed { call, .. }
            | Self::Leader { call, .. }
            | Self::Acquired { call, .. }
            | Self::Granted { call, .. }
            | Self::Lost { call }
            | Self::Released { call }
            | Self::Failed { call, .. } => Some(call),
            Self::SessionEnded { .. } => None,
        }
    }
}

/// The proof of one holder of a lock, a leadership or an ephemeral znode.
///
/// The cluster refuses a [write under it](Node::txn_fenced) once the holder's znode is gone, even
/// if the same candidate has been elected again. For another system, use its
/// [`token`](Self::token).
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(alias("fencing token", "Term"))]
pub struct Fence {
    /// The path of the call.
    pub(super) path: Path,
    pub(super) znode: OwnZnode,
}

impl Fence {
    /// Returns the fencing token, which grows from holder to holder.
    pub fn token(&self) -> Zxid {
        self.znode.token
    }

    /// Returns the path of the holder's own znode. A leader changes the value that it publishes
    /// with a fenced [`Op::Set`](crate::tree::Op::Set) of that znode.
    #[doc(alias = "proclaim")]
    pub fn znode(&self) -> &Path {
        &self.znode.path
    }
}
