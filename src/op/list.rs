//! Paged listing of a znode's children: the request and its result.

use bytes::Bytes;

use crate::{op::Stat, path::Path};

/// A page of a node's children to be read: in byte order of their names, at one zxid.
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
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct List {
    /// The parent.
    pub path: Path,
    /// Only names after this one.
    pub after: Option<String>,
    /// Only names that begin so.
    pub prefix: String,
    /// Only children that live so.
    pub only: Children,
    /// At most this many; 0 and anything above mean [`List::LIMIT_MAX`].
    pub limit: u32,
    /// Whether each child comes with its stat.
    pub with_stat: bool,
    /// Whether each child comes with its data.
    pub with_data: bool,
}

impl List {
    /// The most children of one page.
    pub const LIMIT_MAX: u32 = 1024;
    /// Bytes of names, stats and data after which a page ends.
    pub const BYTES_MAX: usize = 1 << 20;

    /// The names of all children, from the first one on.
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

    /// Only names after this one: the next page, given [`Page::resume`].
    #[must_use]
    pub fn after(mut self, name: impl Into<String>) -> Self {
        self.after = Some(name.into());
        self
    }

    /// Only names that begin so.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Only children that live so.
    #[must_use]
    pub fn only(mut self, only: Children) -> Self {
        self.only = only;
        self
    }

    /// At most this many.
    #[must_use]
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = limit;
        self
    }

    /// Each child with its stat.
    #[must_use]
    pub fn with_stat(mut self) -> Self {
        self.with_stat = true;
        self
    }

    /// Each child with its data; those that may not be read come without.
    #[must_use]
    pub fn with_data(mut self) -> Self {
        self.with_data = true;
        self
    }

    /// The limit in force.
    pub(crate) fn limit_in_force(&self) -> usize {
        match self.limit {
            0 => Self::LIMIT_MAX as usize,
            limit => limit.min(Self::LIMIT_MAX) as usize,
        }
    }
}

/// Which children a [`List`] looks at.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
#[non_exhaustive]
pub enum Children {
    /// All of them.
    #[default]
    All,
    /// Those that no lease owns.
    Persistent,
    /// Those that end with a session, or another lease.
    Ephemeral,
}

/// One page of the result of a [`List`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Page {
    /// The children, in byte order of their names.
    pub children: Vec<Child>,
    /// If more may follow: the name to go on [`after`](List::after).
    pub resume: Option<String>,
    /// The parent's stat.
    pub stat: Stat,
}

/// One child of a [`Page`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Child {
    /// The last component of its path.
    pub name: String,
    /// Its stat, if asked for.
    pub stat: Option<Stat>,
    /// Its data, if asked for.
    pub data: Option<Bytes>,
}
