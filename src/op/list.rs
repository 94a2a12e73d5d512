//! Paged listing of a znode's children: the request and its result.

use bytes::Bytes;

use crate::{op::Stat, path::Path};

/// A request for one page of a znode's children, in byte order of their names and at a single zxid.
///
/// ```
/// use quorate::{Children, List, Path};
/// let list = List::of("/locks/a".parse()?)
///     .prefix("lock-")
///     .only(Children::Ephemeral)
///     .limit(100)
///     .with_stat();
/// assert_eq!(list.limit, 100);
/// # Ok::<(), quorate::PathError>(())
/// ```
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
        }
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

    /// Lists only children of the given kind.
    #[must_use]
    pub fn only(mut self, only: Children) -> Self {
        self.only = only;
        self
    }

    /// Sets the maximum number of children in the page.
    #[must_use]
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = limit;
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
}

/// One child of a [`Page`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Child {
    /// The last component of the child's path.
    pub name: String,
    /// The child's stat, if it was requested and the caller may read the child.
    pub stat: Option<Stat>,
    /// The child's data, if it was requested and the caller may read the child.
    pub data: Option<Bytes>,
}
