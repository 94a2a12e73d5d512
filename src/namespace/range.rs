//! Selection of the znodes that the deletion of a range removes.

use std::sync::Arc;

use crate::{
    namespace::tree::Tree,
    op::{ChildRange, Identities, NameBounds, OpError, Rights},
};

/// The first znodes of a range, in the order of their deletion.
#[derive(Default)]
pub(super) struct RangePlan {
    /// Each znode comes after its descendants.
    pub(super) paths: Vec<Arc<str>>,
    /// Whether the range has further znodes.
    pub(super) more: bool,
}

impl Tree {
    /// Returns up to `max` znodes of `range`, and checks that `who` may delete them.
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
        let mut levels = vec![(top, top.names_in(range.bounds()))];
        while let Some((znode, mut names)) = levels.pop() {
            let name = names.next();
            if name.is_none() && levels.is_empty() {
                break;
            }
            if plan.paths.len() as u64 == max {
                plan.more = true;
                break;
            }
            let Some(name) = name else {
                plan.paths.push(Arc::from(znode.path()));
                continue;
            };
            let path = [znode.path().trim_end_matches('/'), "/", name].concat();
            self.require_delete_below(&range.path, &path, who)?;
            let child = self.get(&path).expect("a listed child exists");
            levels.push((znode, names));
            levels.push((child, child.names_in(NameBounds::default())));
        }
        Ok(plan)
    }
}
