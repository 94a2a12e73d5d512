//! The rules of 0.8 for transient containers (docs/design/releases.md, "The rules of earlier
//! releases"), which serve only to replay the logs of that release.
//!
//! Under these rules, the command that deletes the last child of a transient container deletes the
//! container too.
//!
//! A transient container with data is the znode of a semaphore, and its children are the *parts* of
//! that semaphore. A new contender needs all parts, so they are removed only together.
//!
//! `since_us`, the start of a grace period, is 0 while a container skips that period. Setting it
//! makes the container an ordinary one. The creation or deletion of a child records the parent's
//! earlier value, so undoing that change restores it.

use std::{ops::Bound, sync::Arc};

use super::{
    Namespace,
    tree::{Tree, parent},
    znode::{Stamp, Znode},
};
use crate::base::op::EventKind;

impl Namespace {
    /// Removes the transient containers that the current command has left unused. The removals
    /// become a part of the command's transaction.
    ///
    /// This runs after all operations, so a transaction that deletes a child and then creates
    /// another, or deletes the container itself, still finds the container.
    pub(super) fn remove_emptied_containers(&mut self) {
        // The command has already advanced the zxid.
        let at = Stamp { zxid: self.state.zxid, ..self.stamp() };
        // The end of a session can leave any number of deep paths unused. The limit on the znodes
        // that one transaction may remove as subtrees bounds this work too. The containers beyond
        // it become ordinary ones, which are deleted after the grace period.
        let mut removals_left = self.state.parameters.subtree_nodes_max;

        // Each removal appends a change, so the loop also visits the parent of that container.
        let mut next = 0;
        while let Some(change) = self.changes.get(next) {
            next += 1;
            let container = match change.kind {
                Some(EventKind::Deleted) => change.path.parent_str(),
                // A quota was set or removed. It may have been all that kept the container.
                None => Some(change.path.as_str()),
                Some(_) => None,
            };
            let Some(container) = container else { continue };
            let tree = &mut self.state.tree;
            if removals_left == 0 {
                if tree.is_unused(container) {
                    tree.change(container, |znode| znode.restart_lifetime(at.clock_us));
                }
                continue;
            }
            for path in tree.unused_at(container).into_iter().flatten() {
                removals_left = removals_left.saturating_sub(1);
                self.changes.push(tree.remove_leaf(path, at));
            }
        }
    }
}

/// The paths of the empty containers that are removed together.
type Unused = [Option<Arc<str>>; PARTS_MAX];

impl Tree {
    /// Returns the containers to remove after a change at `path`: none, `path` itself, or all parts
    /// of the semaphore to which `path` belongs.
    fn unused_at(&self, path: &str) -> Unused {
        let mut unused = Unused::default();
        let Some(znode) = self.get(path) else { return unused };
        if is_semaphore(znode) {
            // A part has gone, and may have been all that kept the other part from being removed.
            return self.unused_parts(znode);
        }
        if znode.children() > 0 || !self.is_removable(znode) {
            return unused;
        }
        match parent(path).and_then(|above| self.get(above)) {
            Some(above) if is_semaphore(above) => self.unused_parts(above),
            _ => {
                unused[0] = Some(Arc::from(path));
                unused
            }
        }
    }

    /// Returns all parts of `semaphore`, or nothing if one of them has to stay.
    fn unused_parts(&self, semaphore: &Znode) -> Unused {
        let mut unused = Unused::default();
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

    /// Returns whether `znode` is transient, and has nothing that a client has given it.
    fn is_removable(&self, znode: &Znode) -> bool {
        // Releasing a lock must not delete data, an ACL or a quota that was set after the creation.
        // `metered` returns its quota.
        znode.is_untouched_transient()
            && znode.version == 0
            && znode.aversion() == 0
            && self.metered(znode.path()).is_none()
    }
}

/// Returns whether the children of `znode` are the parts of a semaphore.
fn is_semaphore(znode: &Znode) -> bool {
    // With more children, the path has other uses too, and checking them all would not be O(1).
    let has_only_parts = (1..=PARTS_MAX as u64).contains(&znode.children());
    znode.is_transient() && !znode.data().is_empty() && has_only_parts
}

/// The parts of a semaphore: the parent of its permits, and that of its waiters.
const PARTS_MAX: usize = 2;
