//! Estimates of the work of commands that are short, but may visit many znodes
//! (docs/design/flow-control.md, "Windows").
//!
//! They only decide when a command is sent, so members need not agree on them.

use std::time::Duration;

use super::{
    Namespace,
    list::{LOOKS_MAX, SKIPPED_NODES_MAX, SKIPS_PER_NODE},
};
use crate::{
    cost::Unit,
    id::SessionId,
    op::{Children, List, NameBounds, Op, Txn},
    path::Path,
};

impl Namespace {
    /// Returns about the most work that `txn` can cause beyond that for its bytes. The tree may
    /// gain `unapplied` znodes before it.
    pub(crate) fn work_of(&self, txn: &Txn, unapplied: u64) -> Duration {
        let max = self.state.parameters.subtree_nodes_max;
        let size = |path: &Path, bounds: NameBounds<'_>| {
            self.count_few(path.as_str(), bounds, FEW).map_or(max, |count| count + unapplied)
        };
        let mut nodes = 0;
        let mut looks = 0;
        let mut revoked = 0;
        for op in txn.ops() {
            match op {
                Op::DeleteTree { path } | Op::SetQuota { path, .. } if nodes < max => {
                    nodes += size(path, NameBounds::default());
                }
                Op::DeleteRange(range) if nodes < max => {
                    let limit = range.limit.map_or(max, u64::from);
                    nodes += limit.min(size(&range.path, range.bounds()));
                }
                Op::List(list) => looks += self.looks_of(list, unapplied),
                Op::Revoke { lease } => {
                    let owned = self.state.sessions.ephemerals(*lease);
                    revoked += owned.map_or(0, |owned| owned.len() as u64);
                }
                _ => {}
            }
        }
        // A deletion may be undone, if a later operation fails.
        Unit::Change.time(2 * (nodes.min(max) + revoked))
            + Unit::Visit.time(looks.min(max.min(SKIPPED_NODES_MAX) * SKIPS_PER_NODE))
    }

    /// Returns the work of closing `session`.
    pub(crate) fn work_of_closing(&self, session: SessionId) -> Duration {
        Unit::Change.time(self.state.sessions.get(session).map_or(0, |session| session.owned))
    }

    fn looks_of(&self, list: &List, unapplied: u64) -> u64 {
        let most = if list.only == Children::All { list.limit_in_force() } else { LOOKS_MAX };
        let children = self.state.tree.get(list.path.as_str()).map_or(0, |znode| znode.children());
        let present = if list.is_recursive { u64::MAX } else { children + unapplied };
        present.min(most as u64)
    }

    /// Returns the number of znodes in and below the selected children of `path`, unless there are
    /// more than `max`.
    fn count_few(&self, path: &str, bounds: NameBounds<'_>, max: u64) -> Option<u64> {
        let mut count = 0;
        for name in self.state.tree.get(path).into_iter().flat_map(|znode| znode.names_in(bounds)) {
            let left = max.checked_sub(count + 1)?;
            let child = [path.trim_end_matches('/'), "/", name].concat();
            count += 1 + self.count_few(&child, NameBounds::default(), left)?;
        }
        Some(count)
    }
}

/// The most znodes that are counted for one operation. A larger subtree is assumed to have
/// `subtree_nodes_max` znodes.
const FEW: u64 = 128;
