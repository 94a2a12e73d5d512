//! The inherited positions of schedules, and their deletion with the schedule's subtree
//! (docs/design/schedules.md, "Resetting").
//!
//! An inherited position waits in a reserved znode, which is named by its key, until the schedule
//! starts again.
//!
//! An `Op::DeleteTree` of a path that does not exist still deletes the positions below it, and
//! succeeds with a count of 0 znodes. It then needs the permission to delete children of the
//! nearest existing znode, whose ACL the schedule would inherit. A position may be stored without
//! its ancestors, and then only the schedule's own path reaches it.
//!
//! The deletion of a schedule's own znode deletes its position too. This covers the seconds before
//! the Raft leader deletes a used position, and clients that delete a subtree znode by znode.
//!
//! The positions are part of a cluster's initial state, so no deletion can precede them. The next
//! survey lacks the deleted position, which frees its place.

use super::{
    history::Change,
    tree::{Tree, is_schedule, valid_path},
    walk::Walk,
    znode::Stamp,
};
use crate::base::{
    config::StoredPosition,
    op::{EventKind, Identities, OpError, Rights},
    path::Path,
};

impl Tree {
    /// Returns the positions that this cluster has inherited and not used yet.
    pub(super) fn inherited_positions(&self) -> Vec<StoredPosition> {
        let mut positions = Vec::new();
        let Some(parent) = self.get(StoredPosition::PARENT) else { return positions };
        let mut walk = Walk::below(parent);
        while let Some(znode) = walk.next(self) {
            if let Ok(key) = u64::from_str_radix(valid_path(znode.path()).name(), 16) {
                positions.extend(StoredPosition::from_znode(key, znode.data()));
            }
        }
        positions
    }

    /// Returns the keys of the positions whose schedules are at or below `path`.
    pub(super) fn positions_within(&self, path: &Path) -> Vec<u64> {
        let mut positions = self.inherited_positions();
        // Most trees have none, and need not pay for the hash.
        if !positions.is_empty() {
            let key = StoredPosition::key_of(path);
            positions.retain(|position| position.key == key || position.ancestors.contains(&key));
        }
        positions.iter().map(|position| position.key).collect()
    }

    /// Fails unless `who` could delete the missing znode at `path`, if that existed and had the ACL
    /// that it would inherit.
    pub(super) fn require_delete_of_missing(
        &self,
        path: &Path,
        who: &Identities,
    ) -> Result<(), OpError> {
        let nearest = path.upward().find_map(|above| self.get(above)).expect("the root exists");
        nearest.require(nearest.path(), who, Rights::DELETE)
    }

    /// Deletes the position with this key, if there is one.
    pub(super) fn delete_position(&mut self, key: u64, at: Stamp) -> Option<Change> {
        let deleted = self.delete(&StoredPosition::path(key), None, &Identities::superuser(), at);
        deleted.ok().map(|(_, change)| change)
    }
}

/// Returns the keys of the schedules whose own znodes the `changes` have deleted.
pub(super) fn deleted_schedules(changes: &[Change]) -> Vec<u64> {
    let deletes_schedule = |change: &&Change| {
        change.kind == Some(EventKind::Deleted)
            && change.before.as_ref().is_some_and(|value| is_schedule(value.data()))
    };
    let deletions = changes.iter().filter(deletes_schedule);
    deletions.map(|change| StoredPosition::key_of(&change.path)).collect()
}
