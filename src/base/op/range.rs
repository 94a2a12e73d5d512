//! Ranges of a znode's children, by name.

use std::ops::Bound;

use crate::base::path::Path;

/// The children that [`Op::DeleteRange`](crate::tree::Op::DeleteRange) deletes: those whose names
/// are within all given bounds, in byte order.
///
/// ```
/// use quorate::tree::{ChildRange, Op, Txn};
/// let january = ChildRange::of("/logs".parse()?).start("2026-01").end("2026-02");
/// let txn = Txn::new(Op::DeleteRange(january));
/// # Ok::<(), quorate::tree::PathError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChildRange {
    /// The path of the parent.
    pub path: Path,
    pub(crate) prefix: Box<str>,
    pub(crate) start: Option<Box<str>>,
    pub(crate) end: Option<Box<str>>,
    pub(crate) limit: Option<u32>,
}

impl ChildRange {
    /// Selects all children of `path`.
    pub fn of(path: Path) -> Self {
        Self { path, prefix: Box::default(), start: None, end: None, limit: None }
    }

    /// Selects only names that start with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into().into();
        self
    }

    /// Selects only `name` and the names that sort after it.
    #[must_use]
    pub fn start(mut self, name: impl Into<String>) -> Self {
        self.start = Some(name.into().into());
        self
    }

    /// Selects only names that sort before `name`.
    #[must_use]
    pub fn end(mut self, name: impl Into<String>) -> Self {
        self.end = Some(name.into().into());
        self
    }

    /// Deletes at most `nodes` znodes, including descendants, and at most as many as one
    /// transaction may. Without a limit, a range that is too large for one transaction fails
    /// instead. The outcome reports whether any znodes are left. With 0, the operation deletes
    /// nothing.
    ///
    /// For [`delete_in_steps`](crate::Client::delete_in_steps), `nodes` is the total of all steps.
    #[must_use]
    pub fn limit(mut self, nodes: u32) -> Self {
        self.limit = Some(nodes);
        self
    }

    pub(crate) fn bounds(&self) -> NameBounds<'_> {
        NameBounds {
            prefix: &self.prefix,
            start: self.start.as_deref(),
            after: None,
            end: self.end.as_deref(),
        }
    }
}

/// Bounds on a name. The names that satisfy all of them are contiguous in byte order.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct NameBounds<'a> {
    pub(crate) prefix: &'a str,
    /// An inclusive lower bound.
    pub(crate) start: Option<&'a str>,
    /// An exclusive lower bound.
    pub(crate) after: Option<&'a str>,
    /// An exclusive upper bound.
    pub(crate) end: Option<&'a str>,
}

impl<'a> NameBounds<'a> {
    /// Returns the position of the first name.
    pub(crate) fn lower(self) -> Bound<&'a str> {
        // No name with the prefix sorts before the prefix itself.
        let first = self.start.unwrap_or_default().max(self.prefix);
        match self.after {
            Some(after) if after >= first => Bound::Excluded(after),
            _ => Bound::Included(first),
        }
    }

    pub(crate) fn contains(self, name: &str) -> bool {
        // The test for an empty prefix is for speed: an empty string has a dangling pointer, which
        // makes some implementations of `memcmp` very slow.
        (self.prefix.is_empty() || name.starts_with(self.prefix))
            && self.start.is_none_or(|start| name >= start)
            && self.after.is_none_or(|after| name > after)
            && self.end.is_none_or(|end| name < end)
    }

    /// Returns the length of each bound, in the order of the fields.
    pub(crate) fn lengths(self) -> [usize; 4] {
        [Some(self.prefix), self.start, self.after, self.end].map(|name| name.map_or(0, str::len))
    }
}
