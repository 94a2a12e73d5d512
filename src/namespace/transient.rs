//! The removal of transient containers (docs/design/tree.md, "The parents of a lock").
//!
//! A *transient* container is one that a recipe has created on the way to a lock, an election or a
//! permit. It does not wait for the grace period: the command that deletes its last child deletes
//! the container too, so the size of the tree does not depend on the locks that were released.
//!
//! A transient container with data is the znode of a semaphore, and its children are the *parts* of
//! that semaphore. A new contender needs all parts, so they are removed only together.
//!
//! A transient container has a deadline only if it is unused and cannot be removed at once. Until
//! then its `since_us`, the start of its grace period, is 0, which saves each release an update of
//! the index of deadlines.

use std::{ops::Bound, sync::Arc};

use super::{
    Namespace,
    tree::{Tree, parent},
    znode::{Stamp, Znode},
};
use crate::op::EventKind;

impl Namespace {
    /// Removes the transient containers that the current command has left unused. The removals
    /// become a part of the command's transaction.
    ///
    /// This runs after all operations, so a transaction that deletes a child and then creates
    /// another, or deletes the container itself, still finds the container.
    pub(super) fn remove_unused_containers(&mut self) {
        // The command has already advanced the zxid.
        let at = Stamp { zxid: self.state.zxid, ..self.stamp() };
        // The end of a session can leave any number of deep paths unused. The containers beyond
        // this bound are reaped after the grace period, like all others.
        let mut removals_left = self.state.parameters.subtree_nodes_max;

        // Each removal appends a change, so the loop also visits the parent of that container.
        let mut next = 0;
        while let Some(change) = self.changes.get(next) {
            next += 1;
            if change.kind != Some(EventKind::Deleted) {
                continue;
            }
            let Some(container) = change.path.parent_str() else { continue };
            let tree = &mut self.state.tree;
            if !tree.is_unused(container) {
                continue;
            }

            let together = tree.removed_together(container);
            let count = together.iter().flatten().count() as u64;
            if count == 0 || count > removals_left {
                // The container has to stay for now, so its grace period starts.
                tree.change(container, |znode| znode.restart_lifetime(at.clock_us));
                continue;
            }
            removals_left -= count;
            for path in together.into_iter().flatten() {
                self.changes.push(tree.remove_leaf(path, at));
            }
        }
    }
}

/// The paths of the empty containers that are removed together.
type Unused = [Option<Arc<str>>; PARTS_MAX];

impl Tree {
    /// Returns the unused container `path`, together with the other parts of its semaphore. Returns
    /// nothing if one of those parts is still in use.
    fn removed_together(&self, path: &str) -> Unused {
        let mut unused = Unused::default();
        let Some(semaphore) = self.semaphore_above(path) else {
            unused[0] = Some(Arc::from(path));
            return unused;
        };

        let names = semaphore.names().into_iter().flat_map(|names| names.from(Bound::Unbounded));
        for (slot, name) in unused.iter_mut().zip(names) {
            let part = [semaphore.path(), "/", name].concat();
            if !self.is_unused(&part) {
                return Unused::default();
            }
            *slot = Some(Arc::from(part));
        }
        unused
    }

    /// Returns whether `path` is an empty container that may be removed at once.
    fn is_unused(&self, path: &str) -> bool {
        self.get(path).is_some_and(|znode| znode.children() == 0 && self.is_removable(znode))
    }

    /// Returns the znode of the semaphore of which `path` is a part, if that znode would be removed
    /// together with its parts.
    fn semaphore_above(&self, path: &str) -> Option<&Znode> {
        let above = self.get(parent(path)?)?;
        // With more children, the path has other uses too, and checking them all would not be O(1).
        let has_only_parts = above.children() <= PARTS_MAX as u64;
        if !above.data().is_empty() && has_only_parts && self.is_removable(above) {
            return Some(above);
        }
        None
    }

    /// Returns whether `znode` is transient, and has nothing that a client has given it.
    fn is_removable(&self, znode: &Znode) -> bool {
        // A release must not delete data, an ACL or a quota that was set after the creation.
        znode.is_transient()
            && znode.version == 0
            && znode.aversion() == 0
            && self.metered(znode.path()).is_none()
    }
}

/// The parts of a semaphore: the parent of its permits, and that of its waiters.
const PARTS_MAX: usize = 2;
