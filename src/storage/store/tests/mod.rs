//! Tests of the replay, and of the conformance check against broken stores.
//!
//! The helpers `entries`, `stage` and `install` come from that check.

mod commits;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{
    conformance::{entries, install, stage, steps},
    *,
};
use crate::{
    base::id::{ClusterId, NodeId},
    core::node::{Restored, SnapshotWrite, Write},
    storage::wal::{MemoryFs, Wal},
};

/// Returns the cluster and the member to which the test stores belong.
fn owner() -> (ClusterId, NodeId) {
    (ClusterId::named("store"), NodeId::new(1).unwrap())
}

fn open(store: &MemoryStore) -> Result<(StoreLog, Restored), StoreError> {
    StoreLog::open(store.clone(), owner().0, owner().1)
}

/// Returns a store with a snapshot at index 2, the entries 3 to 5, a hard state and a local record.
fn filled() -> MemoryStore {
    let store = MemoryStore::new();
    let (mut log, _) = open(&store).unwrap();
    let snapshot = [stage(2, 2), vec![install(2, true)]].concat();
    log.persist(&Write { snapshot, local: Some("local".into()), ..entries(3..=5, 1, 8) }).unwrap();
    store
}

/// The conformance check reads both the tested store and its model with the same replay, and so
/// cannot find a bug in that replay. This test compares it with an independent implementation.
#[test]
fn recovers_the_same_state_as_the_write_ahead_log() {
    let (store, fs) = (MemoryStore::new(), Arc::new(MemoryFs::new()));
    let open_wal = || {
        Wal::open_on(fs.clone(), "data".as_ref(), owner().0, owner().1, Default::default()).unwrap()
    };
    // These are the named steps of the conformance check, with large records of 4 MiB.
    for (step, writes) in steps(4 << 20) {
        let (mut log, mut wal) = (open(&store).unwrap().0, open_wal().0);
        for write in &writes {
            log.persist(write).unwrap();
            wal.persist(write).unwrap();
        }
        drop(wal);
        // The two may keep different numbers of the entries that the snapshot covers, and split the
        // snapshot into different chunks.
        let view = |it: Restored| {
            let snapshot = it.snapshot.map(|it| (it.index, it.term, it.chunks.concat()));
            let covered = snapshot.as_ref().map_or(0, |it| it.0);
            let entries: Vec<_> = it.entries.into_iter().filter(|it| it.index > covered).collect();
            (it.boot.counter, it.hard_state, it.local, snapshot, entries)
        };
        assert!(view(open(&store).unwrap().1) == view(open_wal().1), "{step}");
    }
}

#[test]
fn compaction_and_snapshots_free_their_records() {
    let store = filled();
    let (mut log, _) = open(&store).unwrap();
    for round in 1..=20 {
        let last = 5 + round * 10;
        log.persist(&entries(last - 9..=last, 1, 100)).unwrap();
        let snapshot = [stage(last, 3), vec![install(last, false)]].concat();
        log.persist(&Write { snapshot, compact_to: Some(last - 1), ..Write::default() }).unwrap();
    }
    // `remove_obsolete` acts only if few writes were made since its previous call, because a busy
    // log removes records with its writes. The first call sees the writes above, so only the second
    // removes records.
    (0..2).for_each(|_| log.remove_obsolete());
    let records = store.records();
    assert_eq!(records.len(), 6, "the header, the local record, three chunks and one entry");
    // The first record is the header, which is not counted.
    let stored: usize = records.values().skip(1).map(Bytes::len).sum();
    assert_eq!(log.disk_use().log_bytes + log.disk_use().snapshot_bytes, stored as u64);
}

#[test]
fn each_boot_has_a_new_nonce_and_the_same_store_id() {
    let store = filled();
    let [first, second] = [(); 2].map(|()| open(&store).unwrap().1);
    assert_eq!((first.store, first.boot.counter + 1), (second.store, second.boot.counter));
    assert_ne!(first.boot.nonce, second.boot.nonce);
}

#[test]
fn any_missing_or_damaged_record_is_refused_and_nothing_is_written() {
    let original = filled().records().clone();
    for (&key, record) in &original {
        let flipped = (0..record.len()).map(|at| {
            let mut bytes = record.to_vec();
            bytes[at] ^= 0x10;
            Some(Bytes::from(bytes))
        });
        let cut = (0..record.len()).map(|length| Some(record.slice(..length)));
        // Each byte with a flipped bit, each truncation, and the loss of the whole record.
        for replacement in flipped.chain(cut).chain([None]) {
            let mut damaged = original.clone();
            damaged.remove(&key);
            damaged.extend(replacement.map(|it| (key, it)));
            let store = MemoryStore::new();
            store.records().clone_from(&damaged);
            let error = open(&store).unwrap_err();
            assert!(matches!(error, StoreError::Corrupt { .. } | StoreError::Version { .. }));
            assert_eq!(*store.records(), damaged);
        }
    }
}

#[test]
fn the_store_of_another_member_or_cluster_is_refused() {
    let other = StoreLog::open(filled(), owner().0, NodeId::new(2).unwrap());
    assert!(matches!(other, Err(StoreError::OtherMember { .. })));
    let other = StoreLog::open(filled(), ClusterId::named("other"), owner().1);
    assert!(matches!(other, Err(StoreError::OtherCluster { .. })));
}

#[test]
fn an_invalid_write_changes_nothing_and_poisons_the_log() {
    let snapshot = |snapshot| Write { snapshot, ..Write::default() };
    let mut unfinished = stage(4, 1);
    unfinished.pop();
    // In order: a gap, an entry that the snapshot covers, an index out of range, a compaction
    // beyond the snapshot, the installation of a missing and of an unfinished snapshot, a wrong
    // checksum (a chunk has 300 bytes), and a snapshot beyond the log that does not reset it.
    let invalid = [
        entries(7..=7, 1, 1),
        entries(2..=3, 1, 1),
        entries(1 << 63..=1 << 63, 1, 1),
        Write { compact_to: Some(3), ..Write::default() },
        snapshot(vec![install(4, false)]),
        snapshot([unfinished.clone(), vec![install(4, false)]].concat()),
        snapshot([unfinished, vec![SnapshotWrite::Finish { length: 300, crc: 1 }]].concat()),
        snapshot([stage(9, 1), vec![install(9, false)]].concat()),
    ];
    for write in invalid {
        let store = filled();
        let (mut log, _) = open(&store).unwrap();
        let before = store.records().clone();
        assert!(matches!(log.persist(&write), Err(StoreError::Misuse { .. })), "{write:?}");
        assert!(log.persist(&entries(6..=6, 1, 1)).is_err());
        assert_eq!(*store.records(), before);
    }
}

/// A mistake that an implementation of `Store` could make. A *page* is 1,000 records.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Bug {
    None,
    NotAtomic,
    IgnoresRemovals,
    RemovesInclusively,
    RemovesAfterPuts,
    NeverOverwrites,
    TruncatesLargeRecords,
    TruncatesKeys,
    LoadsOnePage,
    RemovesOnePage,
    /// Each commit reaches the store only with the next one.
    LosesLastCommit,
    ForgetsEverything,
    /// Commits reach the store only when it is dropped, so a crash would lose them.
    FlushesOnDrop,
    /// It refuses records above 64 MiB, although it declares no limit.
    RefusesLargestRecord,
}

/// A store in memory with one `Bug`.
struct Broken {
    bug: Bug,
    store: MemoryStore,
    /// The changes that have not reached `store`.
    buffered: Vec<Change>,
}

impl Store for Broken {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        if self.bug == Bug::ForgetsEverything {
            self.store.records().clear();
        }
        let page = if self.bug == Bug::LoadsOnePage { 1_000 } else { usize::MAX };
        Ok(self.store.load()?.into_iter().take(page).collect())
    }

    fn commit(&mut self, mut batch: Batch) -> Result<(), BoxError> {
        if self.bug == Bug::NotAtomic {
            return batch.try_for_each(|change| self.store.commit(Batch::new(vec![change])));
        }
        let mut changes: Vec<Change> = batch.filter_map(|it| self.distort(it)).collect();
        match self.bug {
            Bug::RemovesAfterPuts => changes.sort_by_key(|it| matches!(it, Change::Remove { .. })),
            Bug::LosesLastCommit => std::mem::swap(&mut changes, &mut self.buffered),
            Bug::FlushesOnDrop => self.buffered.append(&mut changes),
            Bug::RefusesLargestRecord if changes.iter().any(|change| size(change) > 64 << 20) => {
                return Err("the record is too large".into());
            }
            _ => {}
        }
        self.store.commit(Batch::new(changes))
    }
}

impl Drop for Broken {
    fn drop(&mut self) {
        if self.bug == Bug::FlushesOnDrop {
            self.store.commit(Batch::new(std::mem::take(&mut self.buffered))).unwrap();
        }
    }
}

fn size(change: &Change) -> usize {
    match change {
        Change::Put { record, .. } => record.len(),
        Change::Remove { .. } => 0,
    }
}

impl Broken {
    /// Returns the change as the buggy store applies it, or `None` if the store drops it.
    fn distort(&self, change: Change) -> Option<Change> {
        Some(match (self.bug, change) {
            (Bug::IgnoresRemovals, Change::Remove { .. }) => return None,
            (Bug::RemovesInclusively, Change::Remove { keys }) => {
                Change::Remove { keys: keys.start..keys.end + 1 }
            }
            (Bug::RemovesOnePage, Change::Remove { keys }) => {
                Change::Remove { keys: keys.start..keys.end.min(keys.start + 1_000) }
            }
            (Bug::NeverOverwrites, Change::Put { key, .. })
                if self.store.records().contains_key(&key) =>
            {
                return None;
            }
            (Bug::TruncatesLargeRecords, Change::Put { key, record }) => {
                Change::Put { key, record: record.slice(..record.len().min(1 << 20)) }
            }
            (Bug::TruncatesKeys, Change::Put { key, record }) => {
                Change::Put { key: key & u64::from(u32::MAX), record }
            }
            (_, change) => change,
        })
    }
}

#[test]
#[ignore = "slow"]
fn the_check_fails_for_each_broken_store_at_the_step_for_its_bug() {
    let failed_step = |bug| {
        let store = MemoryStore::new();
        let result = check(|| Ok(Broken { bug, store: store.clone(), buffered: Vec::new() }));
        result.err().map(|error| error.step)
    };
    assert_eq!(failed_step(Bug::None), None);
    // Each bug, and the name of the first step of the check that detects it.
    for (bug, step) in [
        (Bug::NotAtomic, "an interrupted commit"),
        (Bug::IgnoresRemovals, "truncating the log"),
        (Bug::RemovesInclusively, "compaction"),
        (Bug::RemovesAfterPuts, "truncating the log"),
        (Bug::NeverOverwrites, "appending"),
        (Bug::TruncatesLargeRecords, "large records"),
        (Bug::TruncatesKeys, "appending"),
        (Bug::LoadsOnePage, "appending"),
        (Bug::RemovesOnePage, "truncating the log"),
        (Bug::LosesLastCommit, "reopening"),
        (Bug::ForgetsEverything, "reopening"),
        (Bug::FlushesOnDrop, "reopening without a drop"),
        (Bug::RefusesLargestRecord, "the largest record and commit"),
    ] {
        assert_eq!(failed_step(bug), Some(step), "{bug:?}");
    }
    let used = filled();
    assert_eq!(check(|| Ok(used.clone())).unwrap_err().step, "opening an empty store");
}
