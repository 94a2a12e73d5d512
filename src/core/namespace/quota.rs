//! Quotas: usage tracking and enforcement for subtrees (docs/design/access.md, "Quotas").
//!
//! Invariant: the usage of each quota is that of the znodes at and below its path.

use std::{iter, ops::Bound, sync::Arc};

use crate::{
    base::{
        mutant::Mutant,
        op::{Identities, LimitName, OpError, Quota, Rights, Usage},
        path::Path,
    },
    core::namespace::{
        digest,
        history::{Change, Parent},
        tree::{Tree, parent},
        walk::Walk,
        znode::{Listing, Stamp},
    },
};

/// A quota and its current usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Metered {
    pub(super) quota: Quota,
    pub(super) usage: Usage,
}

impl Tree {
    /// Sets or removes a quota, counting at most `max` existing znodes. Removing the quota of a
    /// missing znode succeeds without a change.
    pub(super) fn set_quota(
        &mut self,
        path: &Path,
        quota: Option<Quota>,
        max: u64,
        (who, at): (&Identities, Stamp),
    ) -> Result<Option<Change>, OpError> {
        if quota.is_some() {
            self.existing(path)?;
        }
        // The permission is required on the parent, so that a subtree's users cannot change their
        // own quota.
        let above = parent(path.as_str()).unwrap_or("/");
        if let Some(znode) = self.get(above) {
            znode.require(above, who, Rights::ADMIN)?;
        }
        if self.get(path.as_str()).is_none() {
            return Ok(None);
        }
        let metered = match (quota, self.quotas.get(path.as_str())) {
            (None, _) => None,
            (Some(quota), Some(Metered { usage, .. })) => Some(Metered { quota, usage: *usage }),
            (Some(quota), None) => {
                let usage = self.usage(path, max)?;
                self.check_nesting(path)?;
                Some(Metered { quota, usage })
            }
        };
        let before = self.replace_quota(path.shared(), metered);
        let change = Change {
            zxid: at.zxid,
            // No watch reports a quota, but the history needs the change in order to undo it.
            kind: None,
            path: path.clone(),
            before: None,
            after: None,
            listing: Listing::default(),
            children: 0,
            parent: Parent::default(),
            metered: before.map(Box::new),
            hash: 0,
        };
        let hash = digest::of_path(path.as_str());
        Ok(Some(change.with_hash(hash, [digest::NOT_REPLACED; 2])))
    }

    /// Replaces the quota at `path`, and returns the previous one. It also updates `sum`, the
    /// tree's digest, which covers each quota and its usage.
    pub(super) fn replace_quota(
        &mut self,
        path: &Arc<str>,
        metered: Option<Metered>,
    ) -> Option<Metered> {
        let before = match metered {
            Some(metered) => {
                self.sum.add(digest::of_quota(path, &metered));
                self.quotas.insert(Arc::clone(path), metered)
            }
            None => self.quotas.remove(path),
        };
        if let Some(before) = before {
            self.sum.remove(digest::of_quota(path, &before));
        }
        before
    }

    /// Returns the quota that is set on this znode, if any.
    pub(super) fn metered(&self, path: &str) -> Option<&Metered> {
        self.quotas.get(path)
    }

    /// Fails if adding `added` at `path` would exceed a hard quota. The error reveals the usage
    /// only if `who` may read the znode that has the quota.
    pub(super) fn check_quotas(
        &self,
        path: &str,
        added: Usage,
        who: &Identities,
    ) -> Result<(), OpError> {
        // `quotas_only_warn` is the setting that treats all hard quotas as soft ones.
        if self.quotas.is_empty() || self.quotas_only_warn || Mutant::QuotaIgnored.active() {
            return Ok(());
        }
        for top in self.metered_above(path) {
            let Some(Metered { quota, usage }) = self.quotas.get(top) else {
                continue;
            };
            for (limit, max, used, more) in [
                (LimitName::QuotaNodes, quota.nodes_hard, usage.nodes, added.nodes),
                (LimitName::QuotaBytes, quota.bytes_hard, usage.bytes, added.bytes),
            ] {
                let value = used + more;
                // A subtree may already exceed a quota that was set later. A write that adds
                // nothing must still succeed there.
                if let Some(max) = max.filter(|&max| more > 0 && value > max) {
                    let shown = self.get(top).and_then(|znode| znode.if_readable(value, who));
                    // A caller that may not see the usage gets the least value above the quota.
                    let value = shown.unwrap_or(max.saturating_add(1));
                    let path = Path::from_shared_checked(Arc::from(top));
                    return Err(OpError::Quota { path, limit, value, max });
                }
            }
        }
        Ok(())
    }

    /// Updates the usage of all quotas at or above `path`.
    pub(super) fn update_usage(&mut self, path: &str, added: Usage, removed: Usage) {
        if self.quotas.is_empty() {
            return;
        }
        let enclosing: Vec<&str> = self.metered_above(path).collect();
        for top in enclosing {
            if let Some(metered) = self.quotas.get_mut(top) {
                self.sum.remove(digest::of_quota(top, metered));
                let usage = &mut metered.usage;
                // Undoing a change of the history also updates the usage. These sums could saturate
                // only if that history came from a snapshot in which it does not match the tree.
                usage.nodes = usage.nodes.saturating_add(added.nodes).saturating_sub(removed.nodes);
                usage.bytes = usage.bytes.saturating_add(added.bytes).saturating_sub(removed.bytes);
                self.sum.add(digest::of_quota(top, metered));
            }
        }
    }

    /// Returns the paths at and above `path` that have a quota, deepest first.
    ///
    /// Levels without a nearby quota are skipped, because a path can have thousands of levels.
    fn metered_above<'a>(&self, path: &'a str) -> impl Iterator<Item = &'a str> {
        let mut next = Some(path);
        iter::from_fn(move || {
            while let Some(at) = next {
                #[cfg(test)]
                tests::LOOKS.set(tests::LOOKS.get() + 1);
                // Every ancestor of a path sorts before it.
                let (nearest, _) = self.quotas.get_prev(at)?;
                if **nearest == *at || **nearest == *"/" || super::tree::is_below(at, nearest) {
                    let found = &path[..nearest.len()];
                    next = parent(found);
                    return Some(found);
                }
                // No quota sorts between `nearest` and `at`, so the ancestors of `at` that sort
                // between them have none, and are skipped.
                next = Some(common_ancestor(at, nearest));
            }
            None
        })
    }

    /// Limits the nesting depth, because each write updates every enclosing quota.
    fn check_nesting(&self, path: &Path) -> Result<(), OpError> {
        let depth_at = |path: &str| self.metered_above(path).count();
        let start = (Bound::Excluded(path.as_str()), Bound::Unbounded);
        let keys = self.quotas.range::<_, str>(start).map(|(key, _)| &**key);
        // These include siblings whose names start with the same text, such as `/a-b` for `/a`.
        let near = keys.take_while(|key| key.starts_with(path.as_str()));
        let below = near.filter(|key| path.is_root() || super::tree::is_below(key, path.as_str()));
        // The new quota also encloses the existing ones below it.
        let deepest = below.map(depth_at).max().unwrap_or_else(|| depth_at(path.as_str()));
        let value = deepest as u64 + 1;
        let max = QUOTAS_NESTED_MAX;
        if value > max {
            return Err(OpError::Limit { limit: LimitName::NestedQuotas, value, max });
        }
        Ok(())
    }

    /// Measures the subtree at `path`. Fails if it has more than `max` znodes.
    fn usage(&self, path: &Path, max: u64) -> Result<Usage, OpError> {
        let mut usage = Usage::default();
        let top = self.existing(path)?;
        let mut walk = Walk::below(top);
        let mut next = Some(top);
        while let Some(znode) = next {
            usage.nodes += 1;
            usage.bytes += znode.data().len() as u64;
            if usage.nodes > max {
                let limit = LimitName::SubtreeNodes;
                let value = usage.nodes;
                return Err(OpError::Limit { limit, value, max });
            }
            next = walk.next(self);
        }
        Ok(usage)
    }
}

/// Returns the deepest path at or above `path` that is a string prefix of `other`.
fn common_ancestor<'a>(path: &'a str, other: &str) -> &'a str {
    let path_bytes = path.as_bytes();
    let other = other.as_bytes();
    let common_bytes = path_bytes.iter().zip(other).take_while(|(one, two)| one == two).count();
    let end = match path_bytes.get(common_bytes) {
        Some(b'/') | None => common_bytes,
        Some(_) => path_bytes[..common_bytes].iter().rposition(|&byte| byte == b'/').unwrap_or(0),
    };
    // The root keeps its slash.
    &path[..end.max(1)]
}

/// The maximum nesting depth of quotas.
pub(super) const QUOTAS_NESTED_MAX: u64 = 8;

/// Returns the usage of one znode with `bytes` of data.
pub(super) fn znode_usage(bytes: usize) -> Usage {
    Usage { nodes: 1, bytes: bytes as u64 }
}

/// Returns the usage of `bytes` of additional data.
pub(super) fn data_usage(bytes: usize) -> Usage {
    Usage { nodes: 0, bytes: bytes as u64 }
}

#[cfg(test)]
pub(super) mod tests {
    use std::cell::Cell;

    use testkit::random::SplitMix;

    use super::*;
    use crate::core::namespace::tests::model::commands::tight;

    thread_local! {
        /// The number of quota lookups.
        pub(in crate::core::namespace) static LOOKS: Cell<u64> = const { Cell::new(0) };
    }

    /// Compares the search with a check of every level, for various names and quota positions.
    #[test]
    fn every_quota_above_a_path_is_found() {
        // The names sort on both sides of the slash, are prefixes of each other, or differ within a
        // character of two bytes.
        let names = ["a", "a-", "a b", "b", "a\u{e9}", "a\u{ea}"];
        let mut paths = vec!["/".to_string()];
        // Each iteration adds all names below the paths of the deepest level. The root has one
        // slash, as its children do, so it needs a filter of its own.
        for depth in 0..3 {
            let level: Vec<_> = paths
                .iter()
                .filter(|it| it.matches('/').count() == depth.max(1))
                .cloned()
                .collect();
            let level = level.iter().filter(|it| (depth == 0) == (*it == "/"));
            let below =
                |top: &String| names.map(|it| format!("{}/{it}", top.trim_end_matches('/')));
            let next: Vec<_> = level.flat_map(below).collect();
            paths.extend(next);
        }
        assert_eq!(paths.len(), 1 + 6 + 36 + 216);
        let mut random = SplitMix(1);
        for round in 0..200 {
            // The limits (`tight`) do not matter. The share of the paths with a quota varies by
            // round, from a half to one in 41.
            let mut tree = Tree::new(&tight());
            for path in &paths {
                if random.below(2 + round % 40) == 0 {
                    let metered = Metered { quota: Quota::default(), usage: Usage::default() };
                    tree.replace_quota(&Arc::from(path.as_str()), Some(metered));
                }
            }
            for path in &paths {
                let all = iter::successors(Some(path.as_str()), |path| parent(path));
                let all: Vec<_> = all.filter(|path| tree.quotas.contains_key(*path)).collect();
                assert_eq!(tree.metered_above(path).collect::<Vec<_>>(), all, "{path}");
            }
        }
    }
}
