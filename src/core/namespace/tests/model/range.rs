//! The model's lists and ranges, which filter all paths.
//!
//! `top` is the znode whose children are listed or deleted. A transaction's *allowance* is its
//! `nodes_left`.

use bytes::Bytes;

use super::{Change, Model, before};
use crate::base::op::{
    Child, ChildRange, Children, Identities, LimitName, List, OpError, Outcome, Page, Rights,
};

impl Model {
    pub(in crate::core::namespace) fn list(&self, list: &List, who: &Identities) -> Page {
        let top = list.path.as_str();
        let bounds = [list.range.start(), list.range.end()].map(|bound| bound.map(Box::from));
        let selected = self.selected(top, &list.prefix, bounds.each_ref());
        // A recursive list is in pre-order, so its names compare by component and not by byte.
        let split = |name: &str| -> Vec<String> {
            let parts = if list.is_recursive { usize::MAX } else { 1 };
            name.splitn(parts, '/').map(str::to_owned).collect()
        };
        let is_later =
            |name: &&String| list.after.as_ref().is_none_or(|at| split(name) > split(at));
        // The count is that of the direct children after the position, even in a recursive list.
        let count = list.with_count.then(|| selected.iter().filter(is_later).count() as u64);
        let mut names = selected;
        if list.is_recursive {
            names = names.iter().flat_map(|name| self.visible(top, name, who)).collect();
        }
        let mut page =
            Page { children: vec![], resume: None, stat: self.stat(top).unwrap(), count };
        let mut last = None;
        for name in names.iter().filter(is_later) {
            if page.children.len() == list.limit as usize {
                // The next page starts after the last name that was examined, even if the filter
                // has left that out.
                page.resume = last;
                break;
            }
            last = Some(name.clone());
            page.children.extend(self.listed(list, name, who));
        }
        page
    }

    /// Returns the entry of `name` in a page, or `None` if the list's filter leaves it out. Of a
    /// child that `who` may not read, a page reveals only the name.
    fn listed(&self, list: &List, name: &str, who: &Identities) -> Option<Child> {
        let path = join(list.path.as_str(), name);
        let stat = self.stat(&path).unwrap();
        let readable = self.right(&path, who, Rights::READ).is_ok();
        let wanted = match list.only {
            Children::All => true,
            Children::Persistent => readable && stat.owner.is_none(),
            Children::Ephemeral => readable && stat.owner.is_some(),
        };
        let data = Bytes::from(self.nodes[&path].data.clone());
        wanted.then(|| Child {
            name: name.to_owned(),
            stat: (list.with_stat && readable).then_some(stat),
            data: (list.with_data && readable).then_some(data),
            acl: None,
        })
    }

    /// Returns `name` and the descendants that `who` can find, relative to `top` and in pre-order.
    fn visible(&self, top: &str, name: &str, who: &Identities) -> Vec<String> {
        let path = join(top, name);
        let mut names = vec![name.to_owned()];
        if self.right(&path, who, Rights::READ).is_ok() {
            for child in self.children(&path) {
                names.extend(self.visible(top, &join(name, &child), who));
            }
        }
        names
    }

    pub(super) fn delete_range(
        &mut self,
        range: &ChildRange,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let top = range.path.as_str();
        self.right(top, who, Rights::READ)?;
        self.right(top, who, Rights::DELETE)?;
        let names = self.selected(top, &range.prefix, [&range.start, &range.end]);
        if range.limit.is_none() {
            // Without a limit, a range that is too large is refused whole. This only checks the
            // allowance: the charge follows below.
            let found = self.count_until_refused(top, &names, who);
            self.spend(found)?;
            self.nodes_left += found;
        }
        let mut paths: Vec<_> =
            names.iter().flat_map(|name| self.post_order(join(top, name))).collect();
        let max = range.limit.map_or(self.nodes_left, |limit| self.nodes_left.min(limit.into()));
        let more = paths.len() as u64 > max;
        paths.truncate(max as usize);
        for path in &paths {
            // The deletion needs the permission on every ancestor below `top`, and the topmost one
            // that refuses is reported. `known` shortens its path to what the caller could list.
            let inner = path.match_indices('/').map(|(end, _)| &path[..end]);
            let mut inner = inner.filter(|parent| parent.len() > top.len()).chain([before(path)]);
            if let Some(parent) = inner.find(|at| self.right(at, who, Rights::DELETE).is_err()) {
                let path = self.known(top, parent, who).parse().unwrap();
                return Err(OpError::NoAuth { path, right: Rights::DELETE });
            }
        }
        let nodes = paths.len() as u64;
        self.spend(nodes)?;
        if let Some(last) = paths.last() {
            // The ancestors of the last deleted znode below `top` were visited, and are charged
            // too. That cannot fail the operation, so that a deletion in steps always makes
            // progress.
            let ancestors = last[join(top, "").len()..].matches('/').count();
            self.nodes_left = self.nodes_left.saturating_sub(ancestors as u64);
        }
        done.extend(paths.iter().map(|path| self.unlink(path)));
        Ok(Outcome::DeletedRange { nodes, more })
    }

    /// Counts `names` and, in pre-order, the children of each znode, up to the first znode that
    /// does not let `who` delete its children. A range is refused for its size if it exceeds the
    /// allowance before that point, and otherwise for the permission.
    fn count_until_refused(&self, top: &str, names: &[String], who: &Identities) -> u64 {
        let mut found = names.len();
        let mut rest: Vec<_> = names.iter().rev().map(|name| join(top, name)).collect();
        while let Some(path) = rest.pop() {
            let children = self.children(&path);
            if !children.is_empty() && self.right(&path, who, Rights::DELETE).is_err() {
                break;
            }
            found += children.len();
            rest.extend(children.iter().rev().map(|name| join(&path, name)));
        }
        found as u64
    }

    fn post_order(&self, path: String) -> Vec<String> {
        let children = self.children(&path).into_iter();
        let mut paths: Vec<_> =
            children.flat_map(|name| self.post_order(join(&path, &name))).collect();
        paths.push(path);
        paths
    }

    /// Returns the children of `top` that have `prefix` and are in `start..end`, in order.
    fn selected(
        &self,
        top: &str,
        prefix: &str,
        [start, end]: [&Option<Box<str>>; 2],
    ) -> Vec<String> {
        let mut names = self.children(top);
        names.retain(|name| name.starts_with(prefix));
        names.retain(|name| start.as_deref().is_none_or(|start| name.as_str() >= start));
        names.retain(|name| end.as_deref().is_none_or(|end| name.as_str() < end));
        names
    }

    /// Takes `nodes` from the transaction's allowance.
    pub(super) fn spend(&mut self, nodes: u64) -> Result<(), OpError> {
        let max = self.parameters.subtree_nodes_max;
        // The real state machine stops counting at the limit, so the error has the limit plus one.
        let excess = OpError::Limit { limit: LimitName::SubtreeNodes, value: max + 1, max };
        self.nodes_left = self.nodes_left.checked_sub(nodes).ok_or(excess)?;
        Ok(())
    }
}

fn join(parent: &str, name: &str) -> String {
    format!("{}/{name}", parent.trim_end_matches('/'))
}
