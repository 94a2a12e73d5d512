//! A mistake in the digests that ZooKeeper logs.
//!
//! The leader computes the digest of a transaction in advance, from the changes that are in flight.
//! It tracks the root under one name when a child is created or deleted, and under another when the
//! root's data or ACL is written. If both kinds of change are in flight, it logs a wrong digest for
//! the later one. The following digests are off by the same amount, until nothing is in flight. The
//! digests in snapshots are right.
//!
//! A bug in ZooKeeper can make intact files fail the comparison of digests: after concurrent
//! changes of the root, the logged digests can be off by a constant amount. The import allows such
//! an offset. A new offset would excuse any difference, so the import accepts one only where the
//! bug can have occurred.

use super::super::{
    digest::Digest,
    tree::{Stat, Tree},
};

/// The amount by which the logged digests are off, and the evidence for a new amount.
pub(super) struct KnownError {
    amount: Digest,
    /// The root's stat after the previous transaction.
    root: Stat,
    /// The latest zxid at which the data or the ACL of the root may have been written.
    root_written: Option<i64>,
    /// Whether the amount may have changed since the last logged digest.
    may_change: bool,
}

impl KnownError {
    /// Starts with the tree of a snapshot. `zxid` is the last transaction before ZooKeeper began to
    /// write that snapshot.
    pub(super) fn new(tree: &Tree, zxid: i64) -> Self {
        let root = tree.root();
        // If the root was ever written, the last write may have come just before the snapshot.
        let root_written = (versions(root) != (0, 0)).then_some(zxid);
        Self { amount: Digest::default(), root, root_written, may_change: false }
    }

    /// Takes note of the tree after each transaction.
    pub(super) fn observe(&mut self, tree: &Tree) {
        let before = std::mem::replace(&mut self.root, tree.root());
        if versions(before) != versions(self.root) {
            self.root_written = Some(tree.zxid);
        }
        self.may_change |= before != self.root;
    }

    /// Allows a new amount at the next digest. Call it at the end of a snapshot: until then, the
    /// tree was ahead of the logged digests, so a new amount could not be observed.
    pub(super) fn restart(&mut self) {
        self.may_change = true;
    }

    /// Returns `true` if `logged` is the digest of the tree, apart from this mistake. `was_equal`
    /// tells whether the previous digest matched, and was logged in the same epoch.
    pub(super) fn matches(&mut self, tree: &Tree, logged: u64, was_equal: bool) -> bool {
        let digest = tree.digest();
        let is_in_flight = self.root_written.is_some_and(|zxid| tree.zxid - zxid <= IN_FLIGHT_MAX);
        // A new amount excuses any difference, so it is accepted only if the mistake was possible:
        // the root has changed, a write to it may be in flight, and the tree was right until now.
        let has_changed = std::mem::take(&mut self.may_change) && is_in_flight && was_equal;
        if digest.matches(logged) {
            self.amount = Digest::default();
        } else if has_changed {
            self.amount = digest.error_of(logged);
        }
        digest.matches_with_error(logged, self.amount)
    }
}

/// Returns the counters that a write to the data or the ACL raises, but a change of children does
/// not.
fn versions(stat: Stat) -> (i32, i32) {
    (stat.version, stat.aversion)
}

/// A generous bound on the transactions that can be in flight together. ZooKeeper throttles its
/// clients at `globalOutstandingLimit` requests, which is half of this by default.
const IN_FLIGHT_MAX: i64 = 2_000;
