//! Checks the batches of a [`Mirror`] against the states of the tree.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    id::Zxid,
    namespace::{Contents, DifferenceKind, Past},
    op::{Content, Filter, Identities, Stat},
    path::Path,
    service::Mirror,
};

type Znodes = BTreeMap<Path, Content>;

/// The readable znodes of one subtree at each zxid that a member has applied.
pub(in crate::sim) struct SubtreeStates {
    filter: Filter,
    by_zxid: BTreeMap<Zxid, Znodes>,
}

/// A mirror, and the result of applying its batches to an empty map.
pub(in crate::sim) struct CheckedMirror {
    pub(in crate::sim) mirror: Mirror,
    applied: Znodes,
    pub(in crate::sim) batches: usize,
}

impl SubtreeStates {
    pub(in crate::sim) fn new(root: &str) -> Self {
        Self { filter: Filter::Subtree(root.parse().unwrap()), by_zxid: BTreeMap::new() }
    }

    /// Records the states in a member's history. Call this before it has forgotten any.
    pub(in crate::sim) fn record(&mut self, past: &Past) {
        let oldest = past.oldest().as_u64();
        // A restore skips far more zxids than could be recorded.
        for zxid in (oldest..=past.newest().as_u64()).rev().take(1_000).map(Zxid::new) {
            if self.by_zxid.contains_key(&zxid) {
                return;
            }
            let view = past.at(zxid).unwrap().seen_by(Identities::none());
            let znodes = Contents::new(view, &self.filter).map(|(path, Content { data, stat })| {
                let stat = Stat { children: 0, cversion: 0, pzxid: stat.czxid, ..stat };
                (path, Content { data, stat })
            });
            self.by_zxid.insert(zxid, znodes.collect());
        }
    }

    pub(in crate::sim) fn newest(&self) -> &Znodes {
        self.by_zxid.values().next_back().unwrap()
    }
}

impl CheckedMirror {
    pub(in crate::sim) fn new(mirror: Mirror) -> Self {
        Self { mirror, applied: Znodes::new(), batches: 0 }
    }

    /// Takes and checks the next batch, if there is one.
    #[track_caller]
    pub(in crate::sim) fn poll(&mut self, states: &SubtreeStates) {
        if let Some(batch) = self.mirror.next_timeout(Duration::ZERO) {
            let batch = batch.unwrap();
            assert!(self.batches == 0 || !batch.is_empty(), "a later batch is empty");
            assert!(batch.is_sorted_by(|one, next| one.path < next.path), "{batch:?}");
            self.batches += 1;
            for change in batch {
                let before = match change.after.clone() {
                    Some(after) => self.applied.insert(change.path.clone(), after),
                    None => self.applied.remove(&change.path),
                };
                assert!(before == change.before && before != change.after, "{change:?}");
                let stats =
                    [&before, &change.after].map(|side| side.as_ref().map(|znode| znode.stat));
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
            }
        }
        assert_eq!(self.applied, *self.mirror.znodes());
        if self.batches > 0 {
            let zxid = self.mirror.zxid();
            assert_eq!(self.applied, states.by_zxid[&zxid], "the copy at {zxid}");
        }
    }
}
