//! Estimates of the work of commands that are short, but may visit many znodes
//! (docs/design/flow-control.md, "Windows").
//!
//! They only decide when a command is sent, so members need not agree on them.

use std::time::Duration;

use super::{
    Namespace,
    list::{LOOKS_MAX, SKIPPED_NODES_MAX, SKIPS_PER_NODE},
};
use crate::base::{
    cost::Unit,
    id::SessionId,
    op::{Children, List, NameBounds, Op, Txn},
    path::Path,
};

impl Namespace {
    /// Returns about the most work that `txn` can cause beyond that for its bytes, as processor
    /// time. Commands that are still in flight may create up to `unapplied` znodes before `txn` is
    /// applied.
    pub(crate) fn work_of(&self, txn: &Txn, unapplied: u64) -> Duration {
        // A transaction fails once it has visited this many znodes, which bounds its work.
        let max = self.state.parameters.subtree_nodes_max;
        let subtree_nodes = |path: &Path, bounds: NameBounds<'_>| {
            self.count_up_to(path.as_str(), bounds, COUNTED_MAX)
                .map_or(max, |count| count + unapplied)
        };
        // The znodes in the subtrees that are deleted or counted, those that lists examine, and
        // those that revoked leases own.
        let mut nodes = 0;
        let mut looks = 0;
        let mut revoked = 0;
        for op in txn.ops() {
            // Once the count has reached `max`, further subtrees cannot raise the estimate.
            match op {
                Op::DeleteTree { path } | Op::SetQuota { path, .. } if nodes < max => {
                    nodes += subtree_nodes(path, NameBounds::default());
                }
                Op::DeleteRange(range) if nodes < max => {
                    let limit = range.limit.map_or(max, u64::from);
                    nodes += limit.min(subtree_nodes(&range.path, range.bounds()));
                }
                Op::List(list) => looks += self.looks_of(list, unapplied),
                Op::Revoke { lease } => {
                    let owned = self.state.sessions.ephemerals(*lease);
                    revoked += owned.map_or(0, |owned| owned.len() as u64);
                }
                _ => {}
            }
        }
        // Each deletion counts twice, because it is undone if a later operation fails.
        let changes = 2 * (nodes.min(max) + revoked);
        // A list is charged one znode for every `SKIPS_PER_NODE` that it skips. That charge may
        // exceed neither `max` nor `SKIPPED_NODES_MAX`, so the transaction fails once its lists
        // have skipped `looks_max` znodes.
        let looks_max = max.min(SKIPPED_NODES_MAX) * SKIPS_PER_NODE;
        Unit::Change.time(changes) + Unit::Visit.time(looks.min(looks_max))
    }

    /// Returns the work of closing `session`, which deletes the ephemeral znodes that it owns.
    pub(crate) fn work_of_closing(&self, session: SessionId) -> Duration {
        Unit::Change.time(self.state.sessions.get(session).map_or(0, |session| session.owned))
    }

    /// Returns the most znodes that one page of `list` examines.
    fn looks_of(&self, list: &List, unapplied: u64) -> u64 {
        // A filter (`only`) skips children, which do not count against the page's limit. Only the
        // bound on examined znodes, `LOOKS_MAX`, then applies.
        let most = if list.only == Children::All { list.limit_in_force() } else { LOOKS_MAX };
        let children = self.state.tree.get(list.path.as_str()).map_or(0, |znode| znode.children());
        let present = if list.is_recursive { u64::MAX } else { children + unapplied };
        present.min(most as u64)
    }

    /// Returns the number of znodes in and below the selected children of `path`, unless there are
    /// more than `max`.
    fn count_up_to(&self, path: &str, bounds: NameBounds<'_>, max: u64) -> Option<u64> {
        let mut count = 0;
        for name in self.state.tree.get(path).into_iter().flat_map(|znode| znode.names_in(bounds)) {
            let left = max.checked_sub(count + 1)?;
            let child = [path.trim_end_matches('/'), "/", name].concat();
            count += 1 + self.count_up_to(&child, NameBounds::default(), left)?;
        }
        Some(count)
    }
}

/// The most znodes that are counted for one operation, so that the estimate stays cheap. A larger
/// subtree is assumed to have `subtree_nodes_max` znodes.
const COUNTED_MAX: u64 = 128;
