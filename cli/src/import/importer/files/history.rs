//! Replays the logs after a snapshot, and checks that no transaction is missing or misread
//! (docs/design/zookeeper.md, "Importing").
//!
//! A zxid has the epoch in its upper half, and a counter in its lower half, so zxids show a gap
//! only within an epoch. Other evidence of missing transactions is a snapshot with a zxid that the
//! logs do not have, the name of an empty log, a write to a znode that does not exist, and a digest
//! that differs.
//!
//! The last digest decides. Earlier ones differ while the replay is within a fuzzy snapshot, and a
//! difference that a later transaction overwrites does no harm.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use super::super::{
    policy::{Loss, Policy},
    progress::say,
    rights::AclTable,
    tree::Tree,
};
use super::{known_error::KnownError, log::Log, replay::Txn, snapshot::Snapshot};

/// A replay in progress. Its `policy` says whether the user accepts the loss of transactions.
pub(super) struct History<'a> {
    policy: &'a Policy,
    /// The tree so far. Its zxid is that of the last transaction replayed.
    tree: Tree,
    /// The distinct ACLs, so that znodes with equal ones share their memory.
    acls: AclTable,
    /// The zxid and the digest at the end of the snapshot, until the replay reaches them.
    snapshot_end: Option<(i64, u64)>,
    /// The damaged snapshots by their zxid, until the replay is known to include that zxid. One
    /// that remains shows that the server had transactions which the other files lack.
    skipped: BTreeMap<i64, PathBuf>,
    /// The last zxid of the snapshot's epoch. Until then, the snapshot may be ahead of the replay.
    fuzzy_until: i64,
    comparison: Comparison,
    /// Corrects for a bug by which ZooKeeper logs wrong digests after a write to the root.
    known_error: KnownError,
}

/// The result of the most recent comparisons of digests.
#[derive(Clone, Copy)]
enum Comparison {
    None,
    EqualAt(i64),
    DifferentSince(i64),
}

impl<'a> History<'a> {
    /// Starts at a snapshot that began after `zxid`. `skipped` has the newer, damaged ones.
    pub(super) fn new(
        snapshot: Snapshot,
        zxid: i64,
        skipped: BTreeMap<i64, PathBuf>,
        policy: &'a Policy,
    ) -> Self {
        let mut history = Self {
            policy,
            known_error: KnownError::new(&snapshot.tree, zxid),
            tree: snapshot.tree,
            acls: AclTable::default(),
            // A snapshot from the start of an epoch may have a digest of an earlier transaction.
            snapshot_end: snapshot.digest.filter(|(end, _)| *end >= zxid),
            skipped,
            fuzzy_until: zxid | COUNTER_MASK,
            comparison: Comparison::None,
        };
        // The snapshot includes all transactions up to `zxid`.
        history.advance(zxid, None);
        history
    }

    /// Starts at the tree of a new server.
    pub(super) fn without_snapshot(skipped: BTreeMap<i64, PathBuf>, policy: &'a Policy) -> Self {
        let initial = Snapshot { tree: Tree::initial(), digest: None };
        // This tree is exact, so every write to a missing znode is evidence.
        Self { fuzzy_until: 0, ..Self::new(initial, 0, skipped, policy) }
    }

    /// Replays the logs, which are sorted by their first zxid, and returns the tree.
    pub(super) fn replay(mut self, logs: &[(i64, PathBuf)]) -> Result<Tree, String> {
        let next = self.tree.zxid.saturating_add(1);
        // Start with the log that contains the next transaction. Earlier ones may be long gone.
        let first = logs.iter().rposition(|(zxid, _)| *zxid <= next).unwrap_or(0);
        for (zxid, path) in &logs[first..] {
            self.replay_log(path)?;
            // If the replay has not reached the zxid in the log's name, the log is empty. It is
            // named after the transaction that would have been its first, so its name can still
            // show a gap.
            if *zxid > self.tree.zxid {
                self.check_follows(*zxid, path)?;
            }
        }
        self.finish()
    }

    /// Replays one log, up to any damage that the user accepts.
    fn replay_log(&mut self, path: &Path) -> Result<(), String> {
        let named = |error: io::Error| format!("{}: {error}", path.display());
        let mut log = match Log::open(path) {
            Ok(Some(log)) => log,
            Ok(None) => return Ok(()),
            Err(error) => return self.report(&named(error)),
        };
        loop {
            let txn = match log.next().and_then(|bytes| bytes.map(Txn::decode).transpose()) {
                // The tree already includes this transaction.
                Ok(Some(txn)) if txn.zxid <= self.tree.zxid => continue,
                Ok(Some(txn)) => txn,
                Ok(None) => return Ok(()),
                Err(error) => return self.report(&named(error)),
            };
            self.check_follows(txn.zxid, path)?;
            match txn.apply(&mut self.tree, &mut self.acls) {
                Ok(digest) => self.advance(txn.zxid, digest),
                Err(error) => {
                    let problem = format!("{} (transaction {:#x})", named(error), txn.zxid);
                    return self.report(&problem);
                }
            }
        }
    }

    /// Reports a gap between the last replayed transaction and `zxid`, which is in the log `path`.
    fn check_follows(&self, zxid: i64, path: &Path) -> Result<(), String> {
        // The counter restarts at 1 in each epoch, so `zxid` may also be the first of a later one.
        // A standalone server has no elections, and its counter overflows into the next epoch.
        let next = self.tree.zxid + 1;
        let expected = next.max((zxid & !COUNTER_MASK) + 1);
        if zxid == next || zxid == expected {
            return Ok(());
        }
        // If the counter of `zxid` is 0, `expected` is above it. The range is then one transaction.
        let first = expected.min(zxid - 1);
        let path = path.display();
        self.report(&format!(
            "transactions {first:#x} to {:#x} are missing before {path}",
            zxid - 1
        ))
    }

    /// Records that the tree includes the transaction `zxid`, which has the digest `logged`.
    fn advance(&mut self, zxid: i64, logged: Option<u64>) {
        self.tree.zxid = zxid;
        self.skipped.remove(&zxid);
        // The tree notes each write to a znode that it lacks. While the snapshot may be ahead, that
        // is no evidence: a later transaction may have deleted the znode.
        if zxid <= self.fuzzy_until {
            self.tree.forget_missing();
        }
        self.known_error.observe(&self.tree);
        if let Some((_, digest)) = self.snapshot_end.take_if(|(end, _)| *end == zxid) {
            self.record(self.tree.digest().matches(digest));
            // ZooKeeper's bug shifts the logged digests by an amount that `known_error` learns by
            // comparing them with the tree. The tree was ahead of them until here, so that amount
            // may have changed unnoticed.
            self.known_error.restart();
        } else if let Some(digest) = logged {
            let epoch = zxid & !COUNTER_MASK;
            // A new amount would excuse any difference, even a lost transaction. `known_error`
            // therefore accepts one only if the previous digest has matched, and was of the same
            // epoch, within which the zxids would have shown a gap.
            let was_equal = matches!(self.comparison, Comparison::EqualAt(at) if at >= epoch);
            let is_equal = self.known_error.matches(&self.tree, digest, was_equal);
            self.record(is_equal);
        }
    }

    /// Records the result of comparing the tree with a digest.
    fn record(&mut self, is_equal: bool) {
        let zxid = self.tree.zxid;
        if is_equal {
            self.comparison = Comparison::EqualAt(zxid);
            // The tree is right, so all earlier evidence of missing transactions is void.
            self.tree.forget_missing();
            self.skipped.retain(|skipped, _| *skipped > zxid);
            self.snapshot_end.take_if(|(end, _)| *end <= zxid);
        } else if !matches!(self.comparison, Comparison::DifferentSince(_)) {
            self.comparison = Comparison::DifferentSince(zxid);
        }
    }

    fn finish(mut self) -> Result<Tree, String> {
        let last = self.tree.zxid;
        // The logs have ended before the snapshot did. The snapshot's digest shows whether the tree
        // lacks any change.
        if let Some((end, digest)) = self.snapshot_end {
            if self.tree.digest().matches(digest) {
                self.advance(end.max(last), Some(digest));
            } else {
                self.report(&format!(
                    "the snapshot was written up to transaction {end:#x}, which the logs lack"
                ))?;
            }
        }
        if let Some((zxid, path)) = self.skipped.last_key_value() {
            self.report(&format!(
                "{} is damaged, and the older files do not lead to its transaction {zxid:#x}",
                path.display()
            ))?;
        }
        if let Some(path) = self.tree.first_missing() {
            self.report(&format!(
                "the logs write to {path}, which does not exist: a snapshot or a log is missing"
            ))?;
        }
        say(format_args!("read {} znodes, up to transaction {last:#x}", self.tree.len()));
        match self.comparison {
            Comparison::None => {
                say(format_args!("the files have no digest to check the tree with"));
                // ZooKeeper loads such files too, and nothing shows whether a change is missing.
                let latest = self.tree.latest_change();
                if latest > last {
                    say(format_args!(
                        "warning: the snapshot has a change of transaction {latest:#x}, so it may \
                         lack others since {last:#x}: look for a later log"
                    ));
                }
            }
            Comparison::EqualAt(zxid) => {
                say(format_args!("the tree matches ZooKeeper's digest at transaction {zxid:#x}"));
            }
            Comparison::DifferentSince(zxid) => self.report(&format!(
                "the tree differs from ZooKeeper's digests since transaction {zxid:#x}: a log is \
                 missing, or this server had diverged"
            ))?,
        }
        Ok(self.tree)
    }

    /// Fails because of `problem`, unless the user accepts the loss of transactions.
    fn report(&self, problem: &str) -> Result<(), String> {
        self.policy.accept(Loss::Transactions, problem, "import the files of another server")
    }
}

/// The bits of a zxid that count transactions within an epoch.
pub(super) const COUNTER_MASK: i64 = 0xffff_ffff;
