//! Paged listing of children and descendants.
//!
//! A *look* is the examination of one znode, whether or not the list's filter lets it into the
//! page. The looks of a page are bounded, so that a filter that matches little cannot stall the
//! member. A scan reads a page in parts: the page then *pauses* after some looks, and is continued
//! later.

use std::{array, collections::VecDeque};

use crate::{
    base::{
        cost::{self, Unit},
        op::{Child, Children, List, NameBounds, Page, Stat},
    },
    core::namespace::{
        look_ahead::PATHS_AHEAD,
        tree::Tree,
        znode::{NamesIn, Value, Znode},
    },
};

impl Tree {
    /// Returns one page of children; see [`visit_page`](Self::visit_page).
    pub(super) fn list(
        &self,
        parent: &Znode,
        list: &List,
        may_read: &dyn Fn(&str, &Znode) -> bool,
    ) -> Page {
        self.list_counting(parent, list, may_read).0
    }

    /// Like [`list`](Self::list), and also returns the number of znodes that its filter skipped.
    pub(super) fn list_counting(
        &self,
        parent: &Znode,
        list: &List,
        may_read: &dyn Fn(&str, &Znode) -> bool,
    ) -> (Page, u64) {
        let mut children = Vec::new();
        let mut progress = PageProgress::default();
        let head = self.visit_page(parent, list, may_read, &mut progress, &mut |child| {
            let data = child.value.map(Value::shared_data);
            children.push(Child { name: child.name.to_owned(), stat: child.stat, data, acl: None });
        });
        (Page { children, ..head }, (progress.looks - progress.added) as u64)
    }

    /// Passes the children of one page to `add`, and returns the page without them. The caller must
    /// have checked that `parent` is readable.
    ///
    /// Unreadable children are listed by name only, and only for `Children::All`. The page ends
    /// after `limit` children, before a child other than the first would exceed
    /// [`List::BYTES_MAX`], or after [`LOOKS_MAX`] children were examined.
    /// [`List::fill_bytes`] extends these bounds. If `progress` pauses the page earlier,
    /// continue it after [`Page::resume`].
    pub(super) fn visit_page(
        &self,
        parent: &Znode,
        list: &List,
        may_read: &dyn Fn(&str, &Znode) -> bool,
        progress: &mut PageProgress,
        add: &mut dyn FnMut(&ChildRef<'_>),
    ) -> Page {
        let count = if list.with_count {
            Some(parent.names().map_or(0, |names| names.count(list.bounds()) as u64))
        } else {
            None
        };
        let mut cursor = Cursor::new(self, parent, list, may_read);
        // The next page resumes after the last znode that was examined, even if it was skipped.
        let mut last = list.after.clone().unwrap_or_default();
        let bytes_max = List::BYTES_MAX.max(list.fill_bytes());
        let has_next = loop {
            let is_at_limit =
                progress.added >= list.limit_in_force() || progress.looks >= LOOKS_MAX;
            let is_full = is_at_limit && progress.work() >= list.fill_bytes();
            progress.is_paused = !is_full && progress.pause_at == Some(progress.looks);
            if progress.is_paused {
                break true;
            }
            cost::count(Unit::Visit, 1);
            // A full page advances once more, to learn whether another page follows.
            let has_next = cursor.advance();
            if is_full || !has_next {
                break has_next;
            }
            if let Some(child) = cursor.visit() {
                // The first child is added whatever its size, or the list would never get past it.
                if progress.added > 0 && progress.bytes + child.bytes() > bytes_max {
                    break true;
                }
                add(&child);
                progress.added += 1;
                progress.bytes += child.bytes();
            }
            cursor.name().clone_into(&mut last);
            progress.looks += 1;
        };
        let resume = if has_next { Some(last) } else { None };
        Page { children: Vec::new(), resume, stat: parent.stat(), count }
    }
}

/// The share of its bounds that a page has used.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct PageProgress {
    /// The number of children in the page.
    added: usize,
    /// The size of those children, which counts against [`List::BYTES_MAX`].
    bytes: usize,
    /// The number of children that were examined, including those that the filter skipped.
    looks: usize,
    /// The value of `looks` at which the page pauses.
    pause_at: Option<usize>,
    /// Whether the page has paused, and not ended.
    pub(super) is_paused: bool,
}

impl PageProgress {
    /// Returns the work done so far, in bytes: the size of an unfiltered page that would take as
    /// long to read.
    pub(super) fn work(&self) -> usize {
        self.bytes + (self.looks - self.added) * CHILD_BYTES
    }

    /// Pauses the page after it has examined `looks` more children.
    pub(super) fn pause_after(&mut self, looks: usize) {
        self.is_paused = false;
        self.pause_at = self.looks.checked_add(looks);
    }
}

/// A [`Child`] that borrows from the tree.
pub(super) struct ChildRef<'a> {
    pub(super) name: &'a str,
    pub(super) stat: Option<Stat>,
    /// The value, if the child includes its data.
    pub(super) value: Option<&'a Value>,
    /// The encoded size of its ACL, if the list asks for that.
    acl_bytes: usize,
}

impl ChildRef<'_> {
    /// Returns the [`child_bytes`] of the child.
    fn bytes(&self) -> usize {
        listed_bytes(self.name, self.stat.is_some(), self.value.map(Value::data)) + self.acl_bytes
    }
}

/// A position among the znodes that a list selects.
struct Cursor<'a> {
    tree: &'a Tree,
    list: &'a List,
    may_read: &'a dyn Fn(&str, &Znode) -> bool,
    /// The path of the current znode.
    path: String,
    /// The current znode, unless the list needs only its name.
    znode: Option<&'a Znode>,
    /// The offset in `path` at which the part below the listed znode starts.
    relative_start: usize,
    /// The znodes whose children are being listed, from the top down.
    levels: Vec<Level<'a>>,
    /// A buffer for the paths that are looked up together.
    paths: String,
}

/// The position among the children of one znode.
struct Level<'a> {
    /// The next children, which are looked up together so that their cache misses overlap.
    ahead: VecDeque<(&'a str, Option<&'a Znode>)>,
    /// The children after those.
    names: NamesIn<'a>,
    /// The offset of a child's name in its path.
    base: usize,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor that is before the first znode of the page.
    fn new(
        tree: &'a Tree,
        parent: &'a Znode,
        list: &'a List,
        may_read: &'a dyn Fn(&str, &Znode) -> bool,
    ) -> Self {
        let path = list.path.as_str().trim_end_matches('/').to_owned();
        let relative_start = path.len() + 1;
        let mut cursor = Self {
            tree,
            list,
            may_read,
            path,
            znode: None,
            relative_start,
            levels: Vec::new(),
            paths: String::new(),
        };
        cursor.enter(parent, list.bounds());
        if list.is_recursive {
            if let Some(after) = list.after.as_deref() {
                cursor.descend_to(after);
            }
        }
        cursor
    }

    /// Enters the znodes along the relative path `after`, as far as they exist and are readable.
    /// That restores the levels at which the previous page of a recursive list has ended.
    fn descend_to(&mut self, after: &'a str) {
        let mut names = after.split('/').peekable();
        let selected = NameBounds { after: None, ..self.list.bounds() };
        // The list's bounds apply to the first name. Nothing below an excluded child is listed.
        if !names.peek().is_some_and(|name| selected.contains(name)) {
            return;
        }
        while let Some(name) = names.next().filter(|name| !name.is_empty()) {
            self.path.push_str(name);
            let znode = self.tree.get(&self.path);
            let Some(znode) = znode.filter(|znode| (self.may_read)(&self.path, znode)) else {
                return;
            };
            self.enter(znode, NameBounds { after: names.peek().copied(), ..NameBounds::default() });
        }
    }

    /// Makes the children of the current znode the next ones.
    fn enter(&mut self, parent: &'a Znode, bounds: NameBounds<'a>) {
        self.path.push('/');
        let names = parent.names_in(bounds);
        self.levels.push(Level { ahead: VecDeque::new(), names, base: self.path.len() });
    }

    /// Moves to the next znode. Returns `false` if there is none.
    fn advance(&mut self) -> bool {
        while let Some(level) = self.levels.last_mut() {
            self.path.truncate(level.base);
            if level.ahead.is_empty() {
                // A short page needs only its children, and one more to tell whether it is the
                // last.
                let count = PATHS_AHEAD.min(self.list.limit_in_force() + 1);
                level.ahead.extend(level.names.by_ref().take(count).map(|name| (name, None)));
                if needs_znodes(self.list) {
                    level.look_up(self.tree, &self.path, &mut self.paths);
                }
            }
            if let Some((name, znode)) = level.ahead.pop_front() {
                self.path.push_str(name);
                self.znode = znode;
                return true;
            }
            self.levels.pop();
        }
        false
    }

    /// Returns the path of the current znode, relative to the listed one.
    fn name(&self) -> &str {
        // If a recursive list has entered the znode, `path` ends with a slash.
        self.path[self.relative_start..].trim_end_matches('/')
    }

    /// Returns the current znode if the list wants it. A recursive list then enters it.
    fn visit(&mut self) -> Option<ChildRef<'_>> {
        let list = self.list;
        // The list needs only the names, so the znode was not looked up.
        let Some(znode) = self.znode else {
            return Some(ChildRef { name: self.name(), stat: None, value: None, acl_bytes: 0 });
        };
        let readable = (self.may_read)(&self.path, znode);
        let is_ephemeral = znode.owner.is_some();
        // Whether a znode is ephemeral is a part of its stat, so a filter must not reveal that of
        // an unreadable one.
        let wanted = match list.only {
            Children::All => true,
            Children::Persistent => readable && !is_ephemeral,
            Children::Ephemeral => readable && is_ephemeral,
        };
        if list.is_recursive && readable && znode.children() > 0 {
            self.enter(znode, NameBounds::default());
        }
        if !wanted {
            return None;
        }
        Some(ChildRef {
            name: self.name(),
            stat: (list.with_stat && readable).then(|| znode.stat()),
            value: (list.with_data && readable).then_some(&znode.value),
            acl_bytes: match znode.acl() {
                Some(acl) if list.with_acl => crate::core::command::access::acl_to_bytes(acl).len(),
                _ => 0,
            },
        })
    }
}

impl<'a> Level<'a> {
    /// Finds the znodes of the next children, whose paths start with `base`.
    fn look_up(&mut self, tree: &'a Tree, base: &str, buffer: &mut String) {
        let count = self.ahead.len();
        if count == 0 {
            return;
        }
        buffer.clear();
        // The paths are concatenated in `buffer`, which saves an allocation for each.
        let mut ends = [0; PATHS_AHEAD + 1];
        for ((name, _), end) in self.ahead.iter().zip(&mut ends[1..]) {
            buffer.extend([base, name]);
            *end = buffer.len();
        }
        let path = |index| if index < count { &buffer[ends[index]..ends[index + 1]] } else { "" };
        let paths: [&str; PATHS_AHEAD] = array::from_fn(path);
        for ((_, znode), found) in self.ahead.iter_mut().zip(tree.get_all(&paths[..count])) {
            *znode = Some(found.expect("a listed child exists"));
        }
    }
}

/// Returns whether a list needs more of the children than their names.
fn needs_znodes(list: &List) -> bool {
    list.only != Children::All || list.with_stat || list.with_data || list.is_recursive
}

/// Returns an upper bound on the work of reading `page`, in bytes: the size of an unfiltered page
/// that would take at least as long.
pub(crate) fn page_work(list: &List, page: &Page) -> usize {
    // A page does not say how many znodes its filter has skipped, so the most is assumed.
    let skipped_max = match list.only {
        Children::All => 0,
        _ if list.is_recursive => LOOKS_MAX,
        _ => LOOKS_MAX.min(page.stat.children as usize),
    };
    // Counting a child reads only its name, and is charged as one byte.
    page_bytes(page) + skipped_max * CHILD_BYTES + page.count.unwrap_or(0) as usize
}

/// Returns the approximate memory use of the children of a page.
pub(super) fn page_bytes(page: &Page) -> usize {
    page.children.iter().map(child_bytes).sum()
}

/// Returns the size of a child that counts against [`List::BYTES_MAX`], and against the limit on a
/// session's cached replies.
pub(super) fn child_bytes(child: &Child) -> usize {
    listed_bytes(&child.name, child.stat.is_some(), child.data.as_deref())
}

fn listed_bytes(name: &str, has_stat: bool, data: Option<&[u8]>) -> usize {
    CHILD_BYTES + name.len() + usize::from(has_stat) * STAT_BYTES + data.map_or(0, <[u8]>::len)
}

/// The approximate memory use of a child, excluding its name, stat and data.
const CHILD_BYTES: usize = 64;
/// The approximate memory use of a stat.
const STAT_BYTES: usize = 128;
/// The maximum number of children that are examined for one page. A filter that matches one child
/// in eight can still fill the largest page.
pub(super) const LOOKS_MAX: usize = 8 * List::LIMIT_MAX as usize;
/// A list in a transaction is charged one znode for every this many that its filter skips. Skipping
/// that many takes about as long as deleting one.
pub(super) const SKIPS_PER_NODE: u64 = 16;
/// The most znodes that one transaction may be charged for skips. This is separate from
/// `subtree_nodes_max`, because a cluster that allows larger deletions, as `quorate serve` does,
/// must not thereby let one short transaction stall it for seconds.
pub(super) const SKIPPED_NODES_MAX: u64 = 10_000;
