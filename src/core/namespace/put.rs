//! The search for missing parents, and the validation of a put that creates its znode.
//!
//! Such a put may create many znodes, but a single operation that fails must change nothing. All
//! checks therefore run before the first znode is created.
//!
//! A short command with a deep path could create very many parents. Two limits therefore apply to
//! the missing parents of all puts in a transaction: `Limits::subtree_nodes_max` bounds their
//! number, together with the transaction's other work on many znodes, and
//! `Txn::PARENT_PATH_BYTES_MAX` the total length of their paths.
//!
//! A transaction with `creates_parents` creates no parents if they exceed one of these limits, or
//! below `/quorate`, where they would bypass the check of reserved paths at submission. A create
//! with a missing parent then fails with `NoNode`, and the recipe creates the parents one by one.
//! Every user of the flag needs this fallback, which is why the flag is not public.

use crate::{
    base::{
        config::Parameters,
        op::{Identities, LimitName, OpError, Rights, Txn, Usage, reserved},
        path::{Path, PathPrefix},
    },
    core::namespace::tree::{Tree, is_below, valid_path},
};

/// The part of a transaction's bounds that is available for creating missing parents.
#[derive(Clone, Copy)]
pub(super) struct ParentBudget {
    /// The remainder of `subtree_nodes_max`, which bounds the znodes that one transaction may
    /// create as parents, remove as subtrees or count.
    pub(super) nodes_left: u64,
    /// The part of [`Txn::PARENT_PATH_BYTES_MAX`] that earlier operations have used.
    pub(super) path_bytes_used: usize,
}

impl Tree {
    /// Checks that `path`, which does not exist, can be created together with its missing parents.
    /// Returns those parents, topmost first.
    pub(super) fn plan_put(
        &self,
        path: &Path,
        data_bytes: usize,
        budget: ParentBudget,
        parameters: &Parameters,
        who: &Identities,
    ) -> Result<Vec<Path>, OpError> {
        let missing = self.missing_parents(path, budget)?;
        let added = Usage { nodes: missing.len() as u64 + 1, bytes: data_bytes as u64 };
        check_limit(LimitName::Nodes, self.len() as u64 + added.nodes, parameters.nodes_max)?;
        // The new parents inherit the ACL of the nearest existing ancestor and have neither an
        // owner nor a quota, so that ancestor decides for all of them.
        let topmost = missing.first().unwrap_or(path);
        let ancestor_path = topmost.parent().ok_or(OpError::Root)?;
        let ancestor = self.existing(&ancestor_path)?;
        ancestor.require(ancestor_path.as_str(), who, Rights::CREATE)?;
        if ancestor.owner.is_some() {
            return Err(OpError::NoChildrenForEphemerals { path: ancestor_path });
        }
        self.check_quotas(ancestor_path.as_str(), added, who)?;
        Ok(missing)
    }

    /// Returns the missing parents that a recipe's create makes as containers, topmost first
    /// (docs/design/tree.md, "The parents of a lock").
    ///
    /// Returns no parents if they may not be created in one transaction. The create then fails with
    /// `NoNode`, and the recipe creates them one by one.
    pub(super) fn plan_containers(&self, prefix: &PathPrefix, budget: ParentBudget) -> Vec<Path> {
        if self.get(prefix.parent_str()).is_some() {
            return Vec::new();
        }
        // The prefix of a sequential znode may end with a slash, and is then no path.
        let Some(path) = prefix.to_path() else { return Vec::new() };
        // A member checks writes to reserved znodes when they are submitted. It sees only the path
        // of the create, so the parents would bypass that check.
        if path.as_str() == reserved::ROOT || is_below(path.as_str(), reserved::ROOT) {
            return Vec::new();
        }
        self.missing_parents(&path, budget).unwrap_or_default()
    }

    /// Returns the ancestors of `path` that do not exist, topmost first.
    ///
    /// Each lookup hashes a whole path. Charging the budget during the search bounds that work.
    fn missing_parents(&self, path: &Path, budget: ParentBudget) -> Result<Vec<Path>, OpError> {
        let mut missing = Vec::new();
        let mut path_bytes = budget.path_bytes_used as u64;
        for parent in path.upward().skip(1).take_while(|parent| self.get(parent).is_none()) {
            check_limit(LimitName::SubtreeNodes, missing.len() as u64 + 1, budget.nodes_left)?;
            path_bytes += parent.len() as u64;
            check_limit(LimitName::ParentPathBytes, path_bytes, Txn::PARENT_PATH_BYTES_MAX as u64)?;
            missing.push(valid_path(parent));
        }
        missing.reverse();
        Ok(missing)
    }
}

/// Fails with [`OpError::Limit`] if `value` exceeds `max`.
pub(super) fn check_limit(limit: LimitName, value: u64, max: u64) -> Result<(), OpError> {
    if value > max { Err(OpError::Limit { limit, value, max }) } else { Ok(()) }
}
