//! Paged listing of a znode's children: the request and its result.

use bytes::Bytes;

use super::Acl;
use crate::base::{
    op::{NameBounds, Stat},
    path::{Path, PathError},
};

/// A request for one page of a znode's children, in byte order of their names and at a single zxid.
///
/// ```
/// use quorate::{
///     Path,
///     tree::{Children, List},
/// };
/// let list = List::of("/locks/a".parse()?)
///     .prefix("lock-")
///     .only(Children::Ephemeral)
///     .limit(100)
///     .with_stat();
/// assert_eq!(list.limit, 100);
/// # Ok::<(), quorate::tree::PathError>(())
/// ```
///
/// To read all pages from one snapshot, pass it to [`Client::scan`](crate::Client::scan).
#[doc(alias = "getChildren")]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct List {
    /// The path of the parent.
    pub path: Path,
    /// If set, only names that sort after this one are listed.
    pub after: Option<String>,
    /// Only names that start with this prefix are listed.
    pub prefix: String,
    /// The kind of children to list.
    pub only: Children,
    /// The maximum number of children. 0 and values above [`List::LIMIT_MAX`] mean that maximum.
    pub limit: u32,
    /// Whether to include each child's stat.
    pub with_stat: bool,
    /// Whether to include each child's data.
    pub with_data: bool,
    pub(crate) range: NameRange,
    pub(crate) is_recursive: bool,
    pub(crate) with_count: bool,
    /// Whether each child with data has its ACL too. Only a scan heeds this.
    pub(crate) with_acl: bool,
    /// See [`of_znode`](Self::of_znode).
    pub(crate) selects_itself: bool,
    /// See [`fill_bytes`](Self::fill_bytes). A larger type would enlarge every `Op`.
    pub(crate) fill_blocks: u8,
    /// The most znodes that a scan yields, or `u32::MAX` for all. Only the client uses it, so it is
    /// not sent.
    pub(crate) scan_limit: u32,
}

/// The rarely used names that narrow a list. Invariant: it is `None` unless one of them is set.
///
/// It is boxed, because `List` is the largest variant of `Op` and so determines the size of that
/// type.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct NameRange(Option<Box<RangeNames>>);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct RangeNames {
    start: Option<Box<str>>,
    end: Option<Box<str>>,
    /// See [`List::for_contender`].
    contender: Option<Box<str>>,
}

impl NameRange {
    pub(crate) fn new(start: Option<Box<str>>, end: Option<Box<str>>) -> Self {
        if start.is_none() && end.is_none() {
            return Self(None);
        }
        Self(Some(Box::new(RangeNames { start, end, contender: None })))
    }

    pub(crate) fn start(&self) -> Option<&str> {
        self.0.as_ref()?.start.as_deref()
    }

    pub(crate) fn end(&self) -> Option<&str> {
        self.0.as_ref()?.end.as_deref()
    }

    pub(crate) fn contender(&self) -> Option<&str> {
        self.0.as_ref()?.contender.as_deref()
    }
}

impl List {
    /// The maximum number of children in one page.
    pub const LIMIT_MAX: u32 = 1024;
    /// The total size of names, stats and data after which a page ends, in bytes.
    pub const BYTES_MAX: usize = 1 << 20;

    /// Creates a request for the first page of the names of all children of `path`.
    pub fn of(path: Path) -> Self {
        Self {
            path,
            after: None,
            prefix: String::new(),
            only: Children::All,
            limit: Self::LIMIT_MAX,
            with_stat: false,
            with_data: false,
            range: NameRange::default(),
            is_recursive: false,
            with_count: false,
            with_acl: false,
            selects_itself: false,
            fill_blocks: 0,
            scan_limit: u32::MAX,
        }
    }

    /// Creates a scan that reads the znode at `path` itself from a snapshot. It yields one child,
    /// which has neither stat nor data if the znode is absent.
    #[cfg(any(test, feature = "driver"))]
    pub(crate) fn of_znode(path: Path) -> Self {
        // No name has this prefix, so a member of 0.9, which ignores the flag, yields nothing.
        Self { selects_itself: true, ..Self::of(path).prefix("/").limit(1).with_data() }
    }

    /// Lists only names that sort after `name`. Pass [`Page::resume`] to get the next page.
    #[must_use]
    pub fn after(mut self, name: impl Into<String>) -> Self {
        self.after = Some(name.into());
        self
    }

    /// Lists only names that start with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Lists only `name` and the names that sort after it.
    #[must_use]
    pub fn start(mut self, name: impl Into<String>) -> Self {
        self.range = NameRange::new(Some(name.into().into()), self.range.end().map(Box::from));
        self
    }

    /// Lists only names that sort before `name`.
    #[doc(alias = "range_end")]
    #[must_use]
    pub fn end(mut self, name: impl Into<String>) -> Self {
        self.range = NameRange::new(self.range.start().map(Box::from), Some(name.into().into()));
        self
    }

    /// Lists each child's descendants too, depth first: a znode comes before its children, and
    /// siblings are in byte order. `a`, `a/z` and `a-b` are thus in order, although `-` sorts
    /// before `/`.
    ///
    /// [`Child::name`], [`Page::resume`] and [`after`](Self::after) are then paths relative to the
    /// listed znode. The prefix, start and end still select its children. The descendants of a
    /// znode that the caller may not read are left out.
    #[must_use]
    pub fn recursive(mut self) -> Self {
        self.is_recursive = true;
        self
    }

    /// Lists only children of the given kind.
    #[must_use]
    pub fn only(mut self, only: Children) -> Self {
        self.only = only;
        self
    }

    /// Sets the maximum number of children in the page. A scan goes on with further pages; see
    /// [`scan_limit`](Self::scan_limit).
    #[must_use]
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = limit;
        self
    }

    /// Ends a scan after `znodes` znodes, as etcd's limit does. It has no effect on a single page.
    #[doc(alias = "take")]
    #[must_use]
    pub fn scan_limit(mut self, znodes: u32) -> Self {
        self.scan_limit = znodes;
        self
    }

    /// Includes each child's stat.
    #[must_use]
    pub fn with_stat(mut self) -> Self {
        self.with_stat = true;
        self
    }

    /// Includes each child's data, except for children that the caller may not read.
    #[must_use]
    pub fn with_data(mut self) -> Self {
        self.with_data = true;
        self
    }

    /// Counts the children whose names pass the prefix, `start`, `end` and `after`, in
    /// [`Page::count`]. The limit and the kind do not affect the count, and descendants are not
    /// part of it.
    ///
    /// In a transaction, the children count against
    /// [`subtree_nodes_max`](crate::options::Limits::subtree_nodes_max).
    #[doc(alias = "count_only")]
    #[must_use]
    pub fn with_count(mut self) -> Self {
        self.with_count = true;
        self
    }

    /// Allows the member to omit the names that a *contender*, the znode `name` in the queue of a
    /// lock or an election, does not need to find its position. The name is sent with a read, but
    /// not in a transaction.
    pub(crate) fn for_contender(mut self, name: &str) -> Self {
        self.range.0.get_or_insert_default().contender = Some(name.into());
        self
    }

    /// Returns the bounds on the names of the children.
    pub(crate) fn bounds(&self) -> NameBounds<'_> {
        let after = self.after.as_deref();
        // A recursive list resumes after a relative path, whose first name is that of a child.
        let child =
            if self.is_recursive { after.and_then(|path| path.split('/').next()) } else { None };
        NameBounds {
            prefix: &self.prefix,
            start: self.range.start(),
            after: child.or(after),
            end: self.range.end(),
        }
    }

    /// Returns the lengths of the path, the prefix, `start`, `after` and `end`.
    pub(crate) fn name_bytes(&self) -> [usize; 5] {
        // `bounds` shortens `after` in a recursive list, but all of it is encoded.
        let [prefix, start, _, end] = self.bounds().lengths();
        [self.path.as_str().len(), prefix, start, self.after.as_ref().map_or(0, String::len), end]
    }

    /// Returns the size up to which the page of a scan goes on although it has reached its limits.
    /// A distant client sets it, because each page costs a round trip.
    pub(crate) fn fill_bytes(&self) -> usize {
        (usize::from(self.fill_blocks) * FILL_BLOCK_BYTES).min(FILL_BYTES_MAX)
    }

    /// Sets [`fill_bytes`](Self::fill_bytes) to at most `bytes`.
    #[cfg(any(test, feature = "driver"))]
    pub(crate) fn set_fill_bytes(&mut self, bytes: usize) {
        self.fill_blocks = (bytes.min(FILL_BYTES_MAX) / FILL_BLOCK_BYTES) as u8;
    }

    /// Returns the effective limit.
    pub(crate) fn limit_in_force(&self) -> usize {
        match self.limit {
            0 => Self::LIMIT_MAX as usize,
            limit => limit.min(Self::LIMIT_MAX) as usize,
        }
    }
}

/// The kind of children that a [`List`] selects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
#[non_exhaustive]
pub enum Children {
    /// All children.
    #[default]
    All,
    /// Children that are not ephemeral.
    Persistent,
    /// Children that are owned by a session or another lease.
    Ephemeral,
}

/// One page of the result of a [`List`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Page {
    /// The children, in byte order of their names.
    pub children: Vec<Child>,
    /// The name to pass to [`List::after`] for the next page, or `None` if this is the last page.
    pub resume: Option<String>,
    /// The parent's stat.
    pub stat: Stat,
    /// The number of children within the bounds, if [`List::with_count`] requested it.
    pub count: Option<u64>,
}

/// One child of a [`Page`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Child {
    /// The last component of the child's path, or its relative path in a recursive list.
    pub name: String,
    /// The child's stat, if it was requested and the caller may read the child.
    pub stat: Option<Stat>,
    /// The child's data, if it was requested and the caller may read the child.
    pub data: Option<Bytes>,
    /// The child's ACL, if a scan has requested it.
    pub(crate) acl: Option<Acl>,
}

impl Child {
    /// Returns the full path of the znode, given the path that was listed or scanned.
    ///
    /// # Errors
    ///
    /// Fails if the result is too long. That cannot happen if `parent` is the path that was listed.
    pub fn path(&self, parent: &Path) -> Result<Path, PathError> {
        Path::new(&format!("{}/{}", parent.as_str().trim_end_matches('/'), self.name))
    }
}

const FILL_BLOCK_BYTES: usize = 64 << 10;
const FILL_BYTES_MAX: usize = 4 * List::BYTES_MAX;
