//! Historical reads of the tree, at any zxid that the history retains (docs/design/watches.md, "The
//! past").

use std::{collections::BTreeSet, fmt};

use thiserror::Error;

use crate::{
    base::{
        id::Zxid,
        op::{Content, Identities},
        path::Path,
    },
    core::namespace::{
        history::History,
        view::View,
        znode::{Value, Znode},
    },
};

/// The current tree and its retained history, for reading the tree at an earlier zxid.
///
/// Creating and cloning are cheap. Rewinding runs on the calling thread, takes time proportional to
/// the number of later changes, and produces an ordinary [`View`]. A `Past` keeps the history in
/// memory, so drop it after use.
///
/// ```no_run
/// # use quorate::{Zxid, tree::Past};
/// # fn example(past: Past, seen: Zxid) -> Result<(), Box<dyn std::error::Error>> {
/// let then = past.at(seen)?;
/// println!("{:?}", then.read(&"/config".parse()?));
/// for difference in past.diff(seen, past.newest())? {
///     println!("{} {:?}", difference.path, difference.kind);
/// }
/// # Ok(())
/// # }
/// ```
#[doc(alias("history", "MVCC"))]
#[derive(Clone)]
pub struct Past {
    now: View,
    history: History,
}

impl Past {
    pub(super) fn new(now: View, history: History) -> Self {
        Self { now, history }
    }

    /// Makes reads check the ACLs against `who`, in place of the present identities.
    pub(crate) fn seen_by(self, who: Identities) -> Self {
        Self { now: self.now.seen_by(who), ..self }
    }

    /// Returns the oldest zxid that can be read.
    pub fn oldest(&self) -> Zxid {
        self.history.floor()
    }

    /// Returns the zxid of the latest transaction.
    pub fn newest(&self) -> Zxid {
        self.now.zxid()
    }

    /// Returns a view of the tree at the latest transaction.
    pub fn now(&self) -> &View {
        &self.now
    }

    /// Returns a view of the tree as it was after the transaction `zxid`.
    ///
    /// # Errors
    ///
    /// Returns a [`PastError`] if `zxid` is outside the retained history.
    pub fn at(&self, zxid: Zxid) -> Result<View, PastError> {
        self.check(zxid)?;
        // `into_past` keeps the current tree beside the one to rewind, because a reader needs
        // permission in both.
        Ok(self.rewind(self.now.clone().into_past(), zxid, |_| {}))
    }

    /// Returns the znodes that differ between two zxids, in path order. `from` may be later than
    /// `to`.
    ///
    /// A znode differs if it was created, deleted or recreated, or if its data or ACL was set, even
    /// to the same value. A parent is not reported if only its children changed. A znode is skipped
    /// unless the caller may read it wherever it exists: at `from`, at `to`, and in the current
    /// tree.
    ///
    /// # Errors
    ///
    /// Returns a [`PastError`] if either zxid is outside the retained history.
    pub fn diff(&self, from: Zxid, to: Zxid) -> Result<Diff, PastError> {
        self.check(from)?;
        self.check(to)?;
        let later = self.rewind(self.now.clone().into_past(), from.max(to), |_| {});
        // Only the znodes that were changed between the two zxids can differ.
        let mut paths = BTreeSet::new();
        let earlier = self.rewind(later.clone(), from.min(to), |path| {
            paths.insert(path.clone());
        });
        let (before, after) = if from <= to { (earlier, later) } else { (later, earlier) };
        Ok(Diff { before, after, paths })
    }

    fn check(&self, zxid: Zxid) -> Result<(), PastError> {
        if zxid < self.oldest() {
            return Err(PastError::Compacted { zxid, oldest: self.oldest() });
        }
        if zxid > self.newest() {
            return Err(PastError::Behind { zxid, applied: self.newest() });
        }
        Ok(())
    }

    /// Rewinds `view` to `zxid`, calling `visit` with the path of each undone change.
    fn rewind(&self, mut view: View, zxid: Zxid, mut visit: impl FnMut(&Path)) -> View {
        let newest = view.zxid();
        // The view may already be rewound, and then lacks the newest changes.
        for change in self.history.back_to(zxid).skip_while(|change| change.zxid > newest) {
            view.undo(change);
            visit(&change.path);
        }
        // Unlike `Past::at`, this only sets the zxid that the view reports.
        view.at(zxid)
    }
}

impl fmt::Debug for Past {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let oldest = self.oldest();
        let changes = self.history.len();
        write!(f, "Past({:?}, {changes} changes after {oldest:?})", self.now)
    }
}

/// The reason that a zxid cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum PastError {
    /// The zxid is older than the retained history.
    #[error("zxid {zxid} is no longer retained; the oldest zxid that can be read is {oldest}")]
    Compacted {
        /// The requested zxid.
        zxid: Zxid,
        /// The oldest zxid that can be read.
        oldest: Zxid,
    },
    /// This member has not applied the zxid yet.
    #[error("zxid {zxid} has not been applied yet; this member is at zxid {applied}")]
    Behind {
        /// The requested zxid.
        zxid: Zxid,
        /// The latest zxid that this member has applied.
        applied: Zxid,
    },
}

/// An iterator over the znodes that differ between two zxids. Each znode is looked up lazily.
#[derive(Clone)]
pub struct Diff {
    before: View,
    after: View,
    /// The remaining paths that may differ.
    paths: BTreeSet<Path>,
}

impl Diff {
    /// Returns a view of the tree at the first zxid.
    pub fn before(&self) -> &View {
        &self.before
    }

    /// Returns a view of the tree at the second zxid.
    pub fn after(&self) -> &View {
        &self.after
    }
}

impl Iterator for Diff {
    type Item = Difference;

    fn next(&mut self) -> Option<Difference> {
        while let Some(path) = self.paths.pop_first() {
            let before = self.before.znode(&path);
            let after = self.after.znode(&path);
            let hidden = [before, after].into_iter().flatten().any(|(_, may_read)| !may_read);
            if hidden {
                continue;
            }
            let before = before.map(|(znode, _)| znode);
            let after = after.map(|(znode, _)| znode);
            if let Some(kind) =
                kind(before.map(|znode| &znode.value), after.map(|znode| &znode.value))
            {
                let content =
                    |znode: &Znode| Content { data: znode.shared_data(), stat: znode.stat() };
                let before = before.map(content);
                let after = after.map(content);
                return Some(Difference { path, kind, before, after });
            }
        }
        None
    }
}

impl fmt::Debug for Diff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Diff({:?} to {:?})", self.before.zxid(), self.after.zxid())
    }
}

/// A znode that differs between two zxids, as a [`Diff`] or a mirror of a subtree reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Difference<Z = Content> {
    /// The path of the znode.
    pub path: Path,
    /// The kind of difference.
    pub kind: DifferenceKind,
    /// The znode at the first zxid, if it existed.
    pub before: Option<Z>,
    /// The znode at the second zxid, if it existed.
    pub after: Option<Z>,
}

/// The way in which a znode differs between two zxids.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum DifferenceKind {
    /// The znode exists only at the second zxid.
    Created,
    /// The znode exists only at the first zxid.
    Deleted,
    /// The znode was deleted, and another was created at the same path.
    Recreated,
    /// The same znode exists at both zxids, but was modified.
    Changed {
        /// Whether its data was set.
        data: bool,
        /// Whether its ACL was set.
        acl: bool,
    },
}

/// Returns how two states of a path differ, or `None` if they do not. That is the case for a znode
/// that was created and deleted in between, or of which only the quota was set.
fn kind(before: Option<&Value>, after: Option<&Value>) -> Option<DifferenceKind> {
    match (before, after) {
        (None, None) => None,
        (None, Some(_)) => Some(DifferenceKind::Created),
        (Some(_), None) => Some(DifferenceKind::Deleted),
        (Some(before), Some(after)) if before.czxid != after.czxid => {
            Some(DifferenceKind::Recreated)
        }
        (Some(before), Some(after)) => {
            let data = before.version != after.version;
            let acl = before.aversion() != after.aversion();
            (data || acl).then_some(DifferenceKind::Changed { data, acl })
        }
    }
}
