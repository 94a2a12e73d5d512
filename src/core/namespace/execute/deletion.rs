//! The deletion of a znode, a subtree or a range.

use super::Run;
use crate::{
    base::{
        mutant::Mutant,
        op::{ChildRange, OpError, Outcome},
        path::Path,
    },
    core::namespace::{Frozen, access::Actor, history::Change},
};

impl Frozen {
    /// Returns whether the znode would end with the actor's session anyway. If an ACL could keep
    /// it, a holder that has lost its permissions would block all other contenders.
    pub(super) fn may_delete_as_owner(&self, path: &Path, actor: &Actor, zookeeper: bool) -> bool {
        let Some(owner) = self.tree.get(path.as_str()).and_then(|znode| znode.owner) else {
            return false;
        };
        let session = self.sessions.lease(owner).map_or(owner.session(), |lease| lease.session);
        self.rules().owner_may_delete && !zookeeper && actor.session == Some(session)
    }
}

impl Run<'_> {
    pub(super) fn delete(&mut self, path: &Path, version: Option<u64>) -> Result<Outcome, OpError> {
        // Check the permission first, so that the error does not reveal whether the znode exists.
        if let Err(denial) = self.state.tree.require_delete(path.as_str(), &self.actor.who) {
            if !path.is_root() && !self.state.may_delete_as_owner(path, self.actor, self.zookeeper)
            {
                return Err(denial);
            }
        }
        let deleted = self.state.tree.delete(path, version, &self.actor.who, self.at)?;
        self.disown(&deleted.1);
        Ok(self.record_write(deleted))
    }

    pub(super) fn delete_tree(&mut self, path: &Path) -> Result<Outcome, OpError> {
        let tree = &mut self.state.tree;
        let who = &self.actor.who;
        let positions =
            if self.at.rules.deletes_positions { tree.positions_within(path) } else { Vec::new() };
        let changes = match tree.delete_tree(path, self.nodes_left, who, self.at) {
            // A schedule that has not started in this tree consists only of its position.
            Err(OpError::NoNode { .. }) if !positions.is_empty() => {
                tree.require_delete_of_missing(path, who)?;
                Vec::new()
            }
            deleted => deleted.map_err(|error| self.with_txn_limit(error))?,
        };
        let nodes = changes.len() as u64;
        self.nodes_left -= nodes;
        for change in changes {
            if !Mutant::TreeStaysOwned.active() {
                self.disown(&change);
            }
            self.record_write((Outcome::Deleted, change));
        }
        self.delete_positions(positions);
        Ok(Outcome::DeletedTree { nodes })
    }

    /// Deletes inherited positions, from which deleted schedules would otherwise continue. A tree
    /// has few, so they are not charged to `nodes_left`.
    pub(super) fn delete_positions(&mut self, keys: Vec<u64>) {
        for key in keys {
            if let Some(change) = self.state.tree.delete_position(key, self.at) {
                self.record_write((Outcome::Deleted, change));
            }
        }
    }

    pub(super) fn delete_range(&mut self, range: &ChildRange) -> Result<Outcome, OpError> {
        let max = range.limit.map_or(u64::MAX, u64::from).min(self.nodes_left);
        let plan = self.state.tree.plan_range(range, max, &self.actor.who)?;
        // A range without a limit is deleted completely or not at all.
        if plan.more && range.limit.is_none() {
            return Err(self.too_many_nodes());
        }
        let nodes = plan.paths.len() as u64;
        // The plan lists children before their parents, so it has also visited the ancestors of its
        // last znode, which are not deleted. Those are charged only after the planning, so that a
        // deletion in steps removes at least one znode however deep the tree is.
        self.nodes_left = self.nodes_left.saturating_sub(nodes + plan.ancestors);
        for path in plan.paths {
            let change = self.state.tree.remove_leaf(path, self.at);
            self.disown(&change);
            self.record_write((Outcome::Deleted, change));
        }
        Ok(Outcome::DeletedRange { nodes, more: plan.more })
    }

    /// Removes a deleted ephemeral znode from the set of its session or lease.
    fn disown(&mut self, change: &Change) {
        if let Some(owner) = change.before.as_ref().and_then(|value| value.owner) {
            self.state.sessions.disown(owner, change.path.as_str());
        }
    }
}
