//! The znodes from which a follower starts (docs/design/service.md, "Followers").
//!
//! On a member, a large snapshot begins as a view of the whole tree, which the reader walks on its
//! own thread. If nobody reads, the host copies the subtree out of that view in steps, so that the
//! view does not keep old values alive.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::{
    base::{
        cost::{self, Unit},
        op::Content,
        path::Path,
    },
    core::{namespace::Contents, remote::ZnodeEntry},
};

/// The followed znodes at one zxid. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    znodes: Arc<Mutex<Znodes>>,
    /// Whether the followed path may exist although the snapshot lacks it.
    pub(crate) may_hide_root: bool,
}

/// A snapshot that still holds a view of the whole tree. The host finishes the copy in steps,
/// unless a reader comes first, so that an unread follower retains no old tree.
#[derive(Debug)]
pub(crate) struct UnfinishedCopy(Weak<Mutex<Znodes>>);

#[derive(Debug)]
struct Znodes {
    copied: Vec<ZnodeEntry>,
    rest: Option<Contents>,
}

impl Snapshot {
    /// Wraps the znodes that a member has sent.
    pub(crate) fn received(copied: Vec<ZnodeEntry>) -> Self {
        Self::new(Znodes { copied, rest: None })
    }

    fn new(znodes: Znodes) -> Self {
        Self { znodes: Arc::new(Mutex::new(znodes)), may_hide_root: true }
    }

    /// Begins to copy znodes of a member's own tree. Copying a large subtree at once would hold up
    /// the host's turn.
    pub(crate) fn of(contents: Contents) -> (Self, Option<UnfinishedCopy>) {
        let mut znodes = Znodes { copied: Vec::new(), rest: Some(contents) };
        cost::count(Unit::Event, znodes.copy(FIRST_STEP_ZNODES));
        let is_unfinished = znodes.rest.is_some();
        let snapshot = Self::new(znodes);
        let unfinished = is_unfinished.then(|| UnfinishedCopy(Arc::downgrade(&snapshot.znodes)));
        (snapshot, unfinished)
    }

    /// Returns the znodes, each after its ancestors.
    pub(crate) fn into_znodes(self) -> impl Iterator<Item = (Path, Content)> {
        let Znodes { copied, rest } = match Arc::try_unwrap(self.znodes) {
            Ok(only) => only.into_inner(),
            Err(shared) => {
                let mut znodes = shared.lock();
                znodes.copy(usize::MAX);
                Znodes { copied: znodes.copied.clone(), rest: None }
            }
        };
        let copied = copied.into_iter().map(|znode| (znode.path, znode.content));
        copied.chain(rest.into_iter().flatten())
    }
}

impl UnfinishedCopy {
    /// Copies at most `budget` znodes, and subtracts their number. Returns whether more remain.
    pub(crate) fn advance(&self, budget: &mut usize) -> bool {
        let Some(znodes) = self.0.upgrade() else { return false };
        // A reader that holds the lock finishes the copy, and the host must not wait for that.
        let Some(mut znodes) = znodes.try_lock() else { return false };
        let count = znodes.copy(*budget);
        cost::count(Unit::Event, count);
        *budget -= count;
        znodes.rest.is_some()
    }
}

impl Znodes {
    /// Copies at most `count_max` further znodes, and returns their number.
    fn copy(&mut self, count_max: usize) -> usize {
        let Some(rest) = &mut self.rest else { return 0 };
        let before = self.copied.len();
        self.copied
            .extend(rest.take(count_max).map(|(path, content)| ZnodeEntry { path, content }));
        let count = self.copied.len() - before;
        if count < count_max {
            self.rest = None;
        }
        count
    }
}

/// The number of znodes that are copied when the snapshot is taken.
const FIRST_STEP_ZNODES: usize = 256;
