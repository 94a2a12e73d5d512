//! Paged listing of children and descendants.

use crate::{
    namespace::{
        look_ahead::PATHS_AHEAD,
        tree::Tree,
        znode::{NamesIn, Znode},
    },
    op::{Child, Children, List, NameBounds, Page},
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
        let count = || parent.names().map_or(0, |names| names.count(list.bounds()) as u64);
        let count = list.with_count.then(count);
        let mut page = Page { children: Vec::new(), resume: None, stat: parent.stat(), count };
        let mut cursor = Cursor::new(self, parent, list, &may_read);
        let mut last = String::new();
        let mut bytes = 0;
        let mut looks = 0;
        while cursor.advance() {
            let full = page.children.len() == list.limit_in_force() || looks == LOOKS_MAX;
            let child = if full { None } else { cursor.visit() };
            bytes += child.as_ref().map_or(0, child_bytes);
            if full || (bytes > List::BYTES_MAX && child.is_some() && !page.children.is_empty()) {
                page.resume = Some(last);
                break;
            }
            cursor.name().clone_into(&mut last);
            page.children.extend(child);
            looks += 1;
        }
        page
    }
}

/// A position among the znodes that a list selects.
struct Cursor<'a> {
    tree: &'a Tree,
    list: &'a List,
    may_read: &'a dyn Fn(&str, &Znode) -> bool,
    /// The path of the current znode.
    path: String,
    /// The offset in `path` of the name of the listed znode's child.
    top: usize,
    /// The znodes whose children are being listed, from the top down.
    levels: Vec<Level<'a>>,
}

struct Level<'a> {
    parent: &'a Znode,
    names: NamesIn<'a>,
    /// The offset of a child's name in its path.
    base: usize,
    /// The number of following children that are already prefetched.
    prefetched: usize,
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
        let top = path.len() + 1;
        let mut cursor = Self { tree, list, may_read, path, top, levels: Vec::new() };
        cursor.enter(parent, list.bounds());
        if let Some(after) = list.after.as_deref().filter(|_| list.is_recursive) {
            cursor.descend_to(after);
        }
        cursor
    }

    /// Enters the znodes along the relative path `after`, as far as they exist and are readable.
    fn descend_to(&mut self, after: &'a str) {
        let mut names = after.split('/').peekable();
        let selected = NameBounds { after: None, ..self.list.bounds() };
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
        self.levels.push(Level { parent, names, base: self.path.len(), prefetched: 0 });
    }

    /// Moves to the next znode. Returns `false` if there is none.
    fn advance(&mut self) -> bool {
        while let Some(level) = self.levels.last_mut() {
            if let Some(name) = level.names.next() {
                self.path.truncate(level.base);
                self.path.push_str(name);
                return true;
            }
            self.levels.pop();
        }
        false
    }

    /// Returns the path of the current znode, relative to the listed one.
    fn name(&self) -> &str {
        // Entering the znode has appended a slash.
        self.path[self.top..].trim_end_matches('/')
    }

    /// Returns the current znode if the list wants it. A recursive list then enters it.
    fn visit(&mut self) -> Option<Child> {
        let list = self.list;
        let mut child = Child { name: self.name().to_owned(), stat: None, data: None };
        if list.only == Children::All && !list.with_stat && !list.with_data && !list.is_recursive {
            // Listing only names needs no lookup of the child.
            return Some(child);
        }
        self.prefetch();
        let znode = self.tree.get(&self.path)?;
        let readable = (self.may_read)(&self.path, znode);
        let owned = znode.owner.is_some();
        let wanted = match list.only {
            Children::All => true,
            Children::Persistent => readable && !owned,
            Children::Ephemeral => readable && owned,
        };
        child.stat = (list.with_stat && readable).then(|| znode.stat());
        child.data = (list.with_data && readable).then(|| znode.shared_data());
        if list.is_recursive && readable && znode.children() > 0 {
            self.enter(znode, NameBounds::default());
        }
        wanted.then_some(child)
    }

    /// Prefetches the current znode and its next siblings, so that their cache misses overlap.
    fn prefetch(&mut self) {
        let Some(level) = self.levels.last_mut() else { return };
        if self.list.limit_in_force().min(level.parent.children() as usize) < PATHS_AHEAD {
            return;
        }
        if level.prefetched == 0 {
            let (base, name) = self.path.split_at(level.base);
            let rest = NameBounds { start: Some(name), ..NameBounds::default() };
            let mut text = String::with_capacity(PATHS_AHEAD * self.path.len());
            let mut ends = Vec::with_capacity(PATHS_AHEAD + 1);
            ends.push(0);
            for name in level.parent.names_in(rest).take(PATHS_AHEAD) {
                text.extend([base, name]);
                ends.push(text.len());
            }
            let paths: Vec<&str> = ends.windows(2).map(|ends| &text[ends[0]..ends[1]]).collect();
            self.tree.look_ahead(&paths);
            level.prefetched = PATHS_AHEAD;
        }
        level.prefetched -= 1;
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
