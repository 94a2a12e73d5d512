//! The history of recent changes, for resuming watches and for historical reads
//! (docs/design/watches.md, "The history").
//!
//! The history is replicated state. Its *floor* is the latest zxid whose changes are not retained.
//!
//! Invariants:
//! - Changes are in the order in which they were applied, and all are after the floor.
//! - Either all changes of a transaction are retained, or none.
//! - The changes hold enough information to be undone, newest first.

use std::{hint::black_box, sync::Arc};

use imbl::Vector;

use crate::{
    base::{
        config::Parameters,
        cost::{self, Unit},
        id::Zxid,
        mutant::Mutant,
        op::{Content, Detail, Event, EventKind, Lifetime},
        path::Path,
    },
    core::namespace::{
        access::StoredAcl,
        digest::{self, Sum},
        look_ahead::PATHS_AHEAD,
        quota::Metered,
        znode::{Listing, Value},
    },
};

/// A change to one znode, with the data to report it and to undo it. Cloning is O(1).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Change {
    pub(crate) zxid: Zxid,
    /// `None` for a quota change, which watches do not report.
    pub(crate) kind: Option<EventKind>,
    pub(crate) path: Path,
    /// The value that was replaced or deleted.
    pub(super) before: Option<Value>,
    /// The new value, shared with the tree or with the next change.
    pub(super) after: Option<Value>,
    /// The znode's own pzxid, cversion and sequence counter, which this change does not affect.
    pub(super) listing: Listing,
    /// The number of children. For a deletion, the number before the operation.
    pub(super) children: u64,
    /// For a creation or deletion, the parent's previous state.
    pub(super) parent: Parent,
    /// For a deletion or a quota change, the previous quota.
    pub(super) metered: Option<Box<Metered>>,
    /// The change's contribution to the digest.
    pub(super) hash: u64,
}

/// The fields of a parent that creating or deleting a child changes, apart from the child names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Parent {
    /// The parent's pzxid, cversion and sequence counter.
    pub(super) listing: Listing,
    /// The start of the parent's lifetime. Deleting the last child restarts that of a container.
    pub(super) since_us: u64,
}

impl Change {
    /// Returns the watch event for this change, or `None` for a quota change.
    pub(crate) fn event(&self, detail: Detail) -> Option<Event> {
        let kind = self.kind?;
        let value = self.after.as_ref().or(self.before.as_ref())?;
        let content = |value: &Value| {
            let stat = value.stat(self.listing, self.children);
            Box::new(Content { data: value.shared_data(), stat })
        };
        let (before, after) = match detail {
            Detail::Path => (None, None),
            Detail::After => (None, self.after.as_ref()),
            Detail::BeforeAndAfter => (self.before.as_ref(), self.after.as_ref()),
        };
        Some(Event {
            zxid: self.zxid,
            kind,
            path: self.path.clone(),
            czxid: value.czxid,
            before: before.map(content),
            after: after.map(content),
            // The node adds the ACLs for the watches that ask for them.
            acl: None,
            acl_above: None,
        })
    }

    /// Returns whether this change adds a container or a TTL znode to the tree, which the cluster
    /// may later reap.
    pub(crate) fn creates_reapable(&self) -> bool {
        let is_reapable = |value: &Value| value.lifetime() != Lifetime::Unlimited;
        self.after.as_ref().is_some_and(is_reapable)
            && !self.before.as_ref().is_some_and(is_reapable)
    }

    /// Sets the hash. `path` is the hash of the path. `before` has the previous hashes of the znode
    /// and of its data, or [`digest::NOT_REPLACED`].
    pub(super) fn with_hash(self, path: u64, before: [u64; 2]) -> Self {
        Self { hash: digest::of_change(path, before, &self), ..self }
    }

    /// Returns the size that counts against `history_bytes_max`: the change and the old value.
    pub(super) fn size_bytes(&self) -> u64 {
        CHANGE_BYTES + self.path.as_str().len() as u64 + self.replaced_bytes()
    }

    /// Returns the approximate memory use of the old value.
    pub(super) fn replaced_bytes(&self) -> u64 {
        self.before.as_ref().map_or(0, |value| {
            let acl = value.stored_acl().map_or(0, StoredAcl::bytes);
            VALUE_BYTES + (value.path_bytes().len() + value.data().len() + acl) as u64
        })
    }
}

/// The most recent changes. Cloning is O(1).
#[derive(Clone)]
pub(super) struct History {
    changes: Vector<Change>,
    /// The total size of `changes`.
    bytes: u64,
    floor: Zxid,
    /// The sum of the hashes of `changes`.
    sum: Sum,
}

impl History {
    /// Creates an empty history that starts at `floor`.
    pub(super) fn new(floor: Zxid) -> Self {
        Self { changes: Vector::new(), bytes: 0, floor, sum: Sum::default() }
    }

    /// Appends a change. Call [`trim`](Self::trim) once its transaction is complete.
    pub(super) fn push(&mut self, change: Change) {
        cost::count(Unit::Change, 1);
        self.bytes += change.size_bytes();
        self.sum.add(change.hash);
        self.changes.push_back(change);
    }

    /// Prepends an older change, when decoding a snapshot.
    pub(super) fn push_front(&mut self, change: Change) {
        self.bytes += change.size_bytes();
        self.sum.add(change.hash);
        self.changes.push_front(change);
    }

    /// Removes the oldest transactions until the history is within its limits, and passes their
    /// changes to `trimmed`.
    pub(super) fn trim(&mut self, parameters: &Parameters, mut trimmed: impl FnMut(Change)) {
        while !self.fits(parameters) {
            let Some(oldest) = self.changes.pop_front() else {
                return;
            };
            self.floor = oldest.zxid;
            trimmed(self.forget(oldest));
            // A watch must never get a part of a transaction, so the rest of it goes too.
            while self.changes.front().is_some_and(|change| change.zxid == self.floor) {
                if self.changes.len().is_multiple_of(PATHS_AHEAD) {
                    self.look_ahead(PATHS_AHEAD);
                }
                let Some(change) = self.changes.pop_front() else {
                    return;
                };
                trimmed(self.forget(change));
            }
        }
    }

    /// Subtracts a removed change from the size and the digest, and returns it.
    fn forget(&mut self, change: Change) -> Change {
        self.bytes -= change.size_bytes();
        self.sum.remove(change.hash);
        change
    }

    /// Prefetches the `count` oldest changes, which the next commands will evict and whose memory
    /// they reuse.
    ///
    /// Safe Rust has no instruction for that, so this reads the memory. The result is meaningless,
    /// and `black_box` only keeps the compiler from removing the reads.
    pub(super) fn look_ahead(&self, count: usize) {
        let oldest = || self.changes.leaves().flatten().take(count);
        let ref_counts = |change: &Change| {
            let of_value =
                |value: &Option<Value>| value.as_ref().map_or(0, Value::prefetch_ref_count);
            let path = Arc::strong_count(change.path.shared()) as u64;
            of_value(&change.before) ^ of_value(&change.after) ^ path
        };
        black_box(oldest().fold(0, |all, change| all ^ ref_counts(change)));
        // An evicted change frees only its old value, so the data of that one is read too. The new
        // value is shared with the tree or with a later change.
        let freed = oldest().filter_map(|change| change.before.as_ref());
        black_box(freed.fold(0, |all, value| all ^ value.look_ahead()));
    }

    /// Returns the history's contribution to the digest.
    pub(super) fn sum(&self) -> Sum {
        self.sum
    }

    /// Returns whether the history is within its limits.
    pub(super) fn fits(&self, parameters: &Parameters) -> bool {
        self.changes.len() as u64 <= parameters.history_count_max
            && self.bytes <= parameters.history_bytes_max
    }

    /// Returns the latest zxid whose changes are not retained.
    pub(super) fn floor(&self) -> Zxid {
        self.floor
    }

    /// Returns the size that counts against `history_bytes_max`.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Returns the change at `index`, counting back from the newest at 0.
    pub(super) fn nth_newest(&self, index: usize) -> Option<&Change> {
        let index = self.changes.len().checked_sub(index + 1)?;
        self.changes.get(index)
    }

    pub(super) fn first(&self) -> Option<&Change> {
        self.changes.front()
    }

    /// Returns the changes after `zxid`, newest first.
    pub(super) fn back_to(&self, zxid: Zxid) -> impl Iterator<Item = &Change> {
        self.changes.iter().rev().take_while(move |change| change.zxid > zxid)
    }

    /// Returns the changes after `zxid`, or the floor as an error if `zxid` is below it.
    pub(super) fn after(&self, zxid: Zxid) -> Result<impl Iterator<Item = &Change>, Zxid> {
        if zxid < self.floor && !Mutant::WatchGap.active() {
            return Err(self.floor);
        }
        Ok(self.changes.focus().narrow(self.first_after(zxid)..).into_iter())
    }

    /// Simulates memory corruption of the oldest change.
    #[cfg(test)]
    pub(super) fn corrupt(&mut self) {
        self.changes.front_mut().expect("the history is not empty").hash ^= 1;
    }

    /// Returns the index of the first change after `zxid`, by binary search.
    fn first_after(&self, zxid: Zxid) -> usize {
        let mut low = 0;
        let mut high = self.changes.len();
        while low < high {
            let middle = low + (high - low) / 2;
            if self.changes.get(middle).is_some_and(|change| change.zxid <= zxid) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

/// The approximate memory use of a change, excluding its path. This and `VALUE_BYTES` decide what
/// is trimmed, so they must be the same on all members.
const CHANGE_BYTES: u64 = 192;
/// The approximate memory use of a value, excluding its path, data and ACL.
pub(super) const VALUE_BYTES: u64 = 128;
