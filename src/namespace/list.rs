//! Paged listing of children.

use std::ops::Bound;

use crate::{
    namespace::{tree::Tree, znode::Znode},
    op::{Child, Children, List, Page},
};

impl Tree {
    /// Returns one page of children. The caller must have checked that `parent` is readable.
    ///
    /// Unreadable children are listed by name only, and only for `Children::All`. The page ends
    /// after `limit` children, before a child other than the first would exceed
    /// [`List::BYTES_MAX`], or after [`LOOKS_MAX`] children were examined.
    pub(super) fn list(
        &self,
        parent: &Znode,
        list: &List,
        may_read: impl Fn(&str, &Znode) -> bool,
    ) -> Page {
        // The common prefix of all child paths.
        let mut path = if list.path.is_root() { "/".into() } else { format!("{}/", list.path) };
        let base = path.len();
        let mut page = Page { children: Vec::new(), resume: None, stat: parent.stat() };
        let (limit, mut bytes, mut last) = (list.limit_in_force(), 0, None);
        for (looks, name) in parent.names_from(start(list)).enumerate() {
            if !name.starts_with(&list.prefix) {
                break;
            }
            let full = page.children.len() == limit || looks == LOOKS_MAX;
            path.truncate(base);
            path.push_str(name);
            let child = if full { None } else { self.child(&path, name, list, &may_read) };
            bytes += child.as_ref().map_or(0, child_bytes);
            if full || (bytes > List::BYTES_MAX && child.is_some() && !page.children.is_empty()) {
                page.resume = last.map(str::to_string);
                break;
            }
            last = Some(name);
            page.children.extend(child);
        }
        page
    }

    fn child(
        &self,
        path: &str,
        name: &str,
        list: &List,
        may_read: impl Fn(&str, &Znode) -> bool,
    ) -> Option<Child> {
        let mut child = Child { name: name.to_string(), stat: None, data: None };
        if list.only == Children::All && !list.with_stat && !list.with_data {
            // Listing only names needs no lookup of the child.
            return Some(child);
        }
        let znode = self.get(path)?;
        let readable = may_read(path, znode);
        let owned = znode.owner.is_some();
        let wanted = match list.only {
            Children::All => true,
            Children::Persistent => readable && !owned,
            Children::Ephemeral => readable && owned,
        };
        child.stat = (list.with_stat && readable).then(|| znode.stat());
        child.data = (list.with_data && readable).then(|| znode.shared_data());
        wanted.then_some(child)
    }
}

/// Returns the lower bound of the page's names.
fn start(list: &List) -> Bound<&str> {
    match &list.after {
        Some(after) if *after >= list.prefix => Bound::Excluded(after),
        _ => Bound::Included(&list.prefix),
    }
}

/// Returns the size of a child that counts against [`List::BYTES_MAX`] and the reply window.
pub(super) fn child_bytes(child: &Child) -> usize {
    let stat = child.stat.map_or(0, |_| STAT_BYTES);
    CHILD_BYTES + child.name.len() + stat + child.data.as_ref().map_or(0, |data| data.len())
}

/// The approximate memory use of a child, excluding its name, stat and data.
const CHILD_BYTES: usize = 64;
/// The approximate memory use of a stat.
const STAT_BYTES: usize = 128;
/// The maximum number of children that are examined for one page.
const LOOKS_MAX: usize = 8 * List::LIMIT_MAX as usize;
