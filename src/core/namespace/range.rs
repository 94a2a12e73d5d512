//! Selection of the znodes that the deletion of a range removes (docs/design/tree.md, "Ranges and
//! leased puts").
//!
//! One step of a deletion with a limit may pass through ancestors that it does not delete. For
//! example, with the limit 1, a step visits `a` and `a/b` in order to delete `a/b/c`. Visiting `a`
//! and `a/b` is work too, and counts against `subtree_nodes_max`, but only for the later operations
//! of the transaction. If the ancestors counted for the step itself, they could use up the whole
//! allowance in a deep tree, and the deletion would never advance.

use std::{ops::Bound, sync::Arc};

use crate::{
    base::op::{ChildRange, Identities, NameBounds, OpError, Rights},
    core::namespace::{look_ahead::PATHS_AHEAD, tree::Tree},
};

/// The first znodes of a range, in the order of their deletion.
#[derive(Default)]
pub(super) struct RangePlan {
    /// Each znode comes after its descendants, so the deletion can stop anywhere.
    pub(super) paths: Vec<Arc<str>>,
    /// Whether the range has further znodes.
    pub(super) more: bool,
    /// The number of znodes that were visited and remain: the ancestors of the last one. They count
    /// against the transaction's limit on znodes, like the deleted ones.
    pub(super) ancestors: u64,
}

impl Tree {
    /// Returns up to `max` znodes of `range`, and checks that `who` may delete them.
    ///
    /// `max` is the lesser of `range.limit` and the number of znodes that the transaction may still
    /// delete. If `range.limit` is `None`, the range cannot be deleted in part, so the plan is
    /// abandoned as soon as the range is known to have more than `max` znodes.
    pub(super) fn plan_range(
        &self,
        range: &ChildRange,
        max: u64,
        who: &Identities,
    ) -> Result<RangePlan, OpError> {
        let mut plan = RangePlan::default();
        let Some(top) = self.get(range.path.as_str()) else { return Ok(plan) };
        // The outcome reveals which names exist, as a listing does.
        top.require(range.path.as_str(), who, Rights::READ)?;
        top.require(range.path.as_str(), who, Rights::DELETE)?;
        let is_whole = range.limit.is_none();
        // Counting names needs no lookups, so a range that is too large is refused without a walk.
        let selected = match top.names() {
            Some(names) if is_whole => names.count(range.bounds()) as u64,
            _ => 0,
        };

        // The walk is depth-first. `found` is the number of znodes that the range is known to have.
        // Each level has a znode, the names of its children that are still to be visited, and the
        // number of its children that `found` does not include yet.
        let mut found = 0;
        let mut levels = vec![(top, top.names_in(range.bounds()), selected)];
        while let Some((znode, mut names, uncounted)) = levels.pop() {
            let name = names.next();
            // The walk is back at `top`, which is not a part of the range.
            if name.is_none() && levels.is_empty() {
                break;
            }
            if plan.paths.len() as u64 == max {
                plan.more = true;
                plan.ancestors = levels.len() as u64;
                break;
            }
            // A znode without further children follows its descendants into the plan.
            let Some(name) = name else {
                plan.paths.push(Arc::from(znode.path()));
                continue;
            };
            let is_due = plan.paths.len().is_multiple_of(PATHS_AHEAD);
            if let (Some(all), true) = (znode.names(), is_due && znode.children() > 1) {
                self.look_ahead_below(znode.path(), &mut all.from(Bound::Included(name)));
            }
            let path = [znode.path().trim_end_matches('/'), "/", name].concat();
            self.require_delete_below(&range.path, &path, who)?;
            // Counting before the permission is checked would reveal the size of a protected znode.
            found += uncounted;
            if is_whole && found > max {
                plan.more = true;
                break;
            }
            let child = self.get(&path).expect("a listed child exists");
            levels.push((znode, names, 0));
            levels.push((child, child.names_in(NameBounds::default()), child.children()));
        }
        Ok(plan)
    }
}
