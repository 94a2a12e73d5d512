//! The transactions that create a contender's znode and its parents.
//!
//! `queue` is the path of the lock or election, whose children are the contenders. It is a
//! container in Curator's layout, and persistent in kazoo's (docs/design/recipes.md, "New names").

use bytes::Bytes;

use super::{Failure, Layout};
use crate::base::{
    op::{Check, CreateMode, Guard, Op, OpError, Outcome, Txn},
    path::{Path, PathPrefix},
};

/// Returns the transaction that adds a contender to `queue`. With `with_parents`, the cluster also
/// creates the missing parents, as containers. If they exceed a limit, the result is `NoNode`, and
/// the contender then creates the parents one by one.
pub(super) fn join(layout: Layout, queue: &Path, prefix: PathPrefix, data: &Bytes) -> Option<Txn> {
    let create = Op::Create {
        path: prefix,
        data: data.clone(),
        mode: CreateMode::EphemeralSequential,
        acl: None,
    };
    // One create is enough if the queue may be a container, or is the root, which always exists.
    if layout.uses_containers() || queue.is_root() {
        return Some(Txn::new(create).with_parents(true));
    }
    // The transaction below has the data in both branches, which would halve the largest possible
    // data. Larger data gets a plain create. If that fails with `NoNode`, the contender creates the
    // parents one by one.
    if data.len() > REPEATED_BYTES_MAX {
        return Some(Txn::new(create));
    }
    // The cluster would create a missing queue as a container. The first branch therefore creates
    // it as a persistent znode, and the second is for a queue that exists.
    let is_absent = Guard { path: queue.clone(), check: Check::Exists(false) };
    let both = Txn::all([parent(layout, queue, 0)?, create.clone()]);
    Some(both.guard(is_absent).or_else([create]).with_parents(true))
}

/// Returns the operation that creates the znode this many `levels` above `queue`, or `None` if that
/// is beyond the root. Level 0 is the queue itself.
pub(super) fn parent(layout: Layout, queue: &Path, levels: usize) -> Option<Op> {
    // In kazoo's layout only the queue itself must be persistent. The containers above it are never
    // empty, and so stay too.
    let is_container = layout.uses_containers() || levels > 0;
    Some(Op::Create {
        path: Path::new(queue.upward().nth(levels)?).ok()?.into(),
        data: Bytes::new(),
        mode: if is_container { CreateMode::Container } else { CreateMode::Persistent },
        acl: None,
    })
}

/// Reduces the result of several operations to that of the last one that was tried, so that both
/// forms of [`join`] have the same results.
pub(super) fn last_result(result: Result<Outcome, Failure>) -> Result<Outcome, Failure> {
    match result {
        Ok(Outcome::Txn { results, .. }) => results.into_iter().next_back().ok_or(Failure::Unknown),
        Err(Failure::Op(OpError::InTxn { cause, .. })) => Err(Failure::Op(*cause)),
        result => result,
    }
}

/// Returns the path of a contender's znode without its sequence number.
pub(super) fn prefixed(queue: &Path, prefix: &str) -> String {
    [queue.as_str().trim_end_matches('/'), "/", prefix].concat()
}

/// The most data that a transaction has in both of its branches. It is enough for the usual data of
/// a contender, which is its address.
const REPEATED_BYTES_MAX: usize = 256;
