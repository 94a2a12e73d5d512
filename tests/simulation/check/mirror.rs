//! Checks the batches of a [`Mirror`] against the states of the tree.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    base::{
        id::Zxid,
        op::{Filter, Identities, OpError},
        path::Path,
    },
    client::Error,
    core::namespace::{Contents, DifferenceKind, Past},
    service::{Mirror, MirroredZnode},
};

type Znodes = BTreeMap<Path, MirroredZnode>;

/// The znodes of one subtree at each zxid that a member has applied.
pub(in crate::sim) struct SubtreeStates {
    filter: Filter,
    /// Those that anyone may read.
    by_zxid: BTreeMap<Zxid, Znodes>,
    /// The path and the czxid of all.
    existing: BTreeMap<Zxid, BTreeMap<Path, Zxid>>,
}

/// A mirror, and the result of applying its batches to an empty map.
pub(in crate::sim) struct CheckedMirror {
    pub(in crate::sim) mirror: Mirror,
    applied: Znodes,
    /// The znodes that an error has named, and no batch since.
    hidden: BTreeSet<Path>,
    pub(in crate::sim) batches: usize,
}

impl SubtreeStates {
    pub(in crate::sim) fn new(root: &str) -> Self {
        let filter = Filter::Subtree(root.parse().unwrap());
        Self { filter, by_zxid: BTreeMap::new(), existing: BTreeMap::new() }
    }

    /// Records the states in a member's history. Call this before it has forgotten any.
    pub(in crate::sim) fn record(&mut self, past: &Past) {
        let oldest = past.oldest().as_u64();
        // A restore skips far more zxids than could be recorded.
        for zxid in (oldest..=past.newest().as_u64()).rev().take(1_000).map(Zxid::new) {
            if self.by_zxid.contains_key(&zxid) {
                return;
            }
            let seen_by = |who| Contents::new(past.at(zxid).unwrap().seen_by(who), &self.filter);
            let all = seen_by(Identities::superuser());
            self.existing.insert(zxid, all.map(|(path, znode)| (path, znode.stat.czxid)).collect());
            let znodes = seen_by(Identities::none());
            let znodes = znodes.map(|(path, content)| (path, MirroredZnode::of(content)));
            self.by_zxid.insert(zxid, znodes.collect());
        }
    }

    pub(in crate::sim) fn newest(&self) -> &Znodes {
        self.by_zxid.values().next_back().unwrap()
    }
}

impl CheckedMirror {
    pub(in crate::sim) fn new(mirror: Mirror) -> Self {
        Self { mirror, applied: Znodes::new(), hidden: BTreeSet::new(), batches: 0 }
    }

    /// Takes and checks the next batch or error, if there is one. Returns whether it was a batch.
    #[track_caller]
    pub(in crate::sim) fn poll(&mut self, states: &SubtreeStates) -> bool {
        let batch = match self.mirror.next_timeout(Duration::ZERO) {
            Some(Ok(batch)) => batch,
            Some(Err(Error::Hidden { paths })) => {
                assert!(paths.iter().all(|path| self.applied.contains_key(path)), "{paths:?}");
                self.hidden.extend(paths);
                return false;
            }
            Some(Err(error)) => {
                assert!(matches!(error.op(), Some(OpError::NoAuth { .. })), "{error}");
                return false;
            }
            None => return false,
        };
        assert!(self.batches == 0 || !batch.is_empty(), "a later batch is empty");
        assert!(batch.is_sorted_by(|one, next| one.path < next.path), "{batch:?}");
        self.batches += 1;
        let zxid = self.mirror.zxid();
        for change in batch {
            self.hidden.remove(&change.path);
            let before = match change.after.clone() {
                Some(after) => self.applied.insert(change.path.clone(), after),
                None => self.applied.remove(&change.path),
            };
            assert!(before == change.before && before != change.after, "{change:?}");
            let stats = [&before, &change.after].map(|side| side.as_ref().map(|znode| znode.stat));
            let kind = match stats {
                [None, _] => DifferenceKind::Created,
                [_, None] => DifferenceKind::Deleted,
                [Some(old), Some(new)] if old.czxid != new.czxid => DifferenceKind::Recreated,
                [Some(old), Some(new)] => DifferenceKind::Changed {
                    data: old.mzxid != new.mzxid,
                    acl: old.aversion != new.aversion,
                },
            };
            assert_eq!(change.kind, kind, "{change:?}");
            // The deletion of a hidden znode is found by a read, which may be later than the batch.
            // A znode that the mirror could never read may have taken the path by then.
            let czxid = stats[0].map(|stat| stat.czxid);
            let mut since = states.existing.range(zxid..);
            let was_absent = since.any(|(_, all)| all.get(&change.path).copied() != czxid);
            assert!(change.after.is_some() || was_absent, "{} exists", change.path);
        }
        assert!(self.applied == *self.mirror.znodes());
        assert!(self.readable() == states.by_zxid[&zxid], "the copy at {zxid}");
        true
    }

    /// Returns the copy without the znodes that an error has called hidden.
    pub(in crate::sim) fn readable(&self) -> Znodes {
        let mut readable = self.applied.clone();
        readable.retain(|path, _| !self.hidden.contains(path));
        readable
    }
}
