//! Tests of the size of commits, of crashes between them, and of stores with locks.
//!
//! One write of the node can take several commits, so the contents after each commit are a state
//! that a crash can leave.

use std::sync::{Condvar, Mutex};

use super::*;
use crate::{
    Config,
    base::config::Limits,
    core::{
        node::{Node, OpenError},
        wire::HardState,
    },
};

type Records = BTreeMap<u64, Bytes>;

/// A store that enforces its limits, and records its contents after each commit.
#[derive(Clone)]
struct Limited {
    store: MemoryStore,
    record_bytes_max: usize,
    commit_bytes_max: usize,
    states: Arc<Mutex<Vec<Records>>>,
}

impl Limited {
    fn new(record_bytes_max: usize, commit_bytes_max: usize) -> Self {
        Self {
            store: MemoryStore::new(),
            record_bytes_max,
            commit_bytes_max,
            states: Arc::default(),
        }
    }

    fn open(&self) -> Result<(StoreLog, Restored), StoreError> {
        StoreLog::open(self.clone(), owner().0, owner().1)
    }

    fn take_states(&self) -> Vec<Records> {
        std::mem::take(&mut self.states.lock().unwrap())
    }
}

impl Store for Limited {
    fn load(&mut self) -> Result<Records, BoxError> {
        self.store.load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        let changes: Vec<Change> = batch.collect();
        assert!(changes.iter().all(|change| size(change) <= self.record_bytes_max));
        // A key counts 8 bytes.
        let bytes: usize = changes.iter().map(|change| 8 + size(change)).sum();
        assert!(bytes <= self.commit_bytes_max, "a commit of {bytes} bytes");
        self.store.commit(Batch::new(changes))?;
        self.states.lock().unwrap().push(self.store.load()?);
        Ok(())
    }

    fn record_bytes_max(&self) -> usize {
        self.record_bytes_max
    }

    fn commit_bytes_max(&self) -> usize {
        self.commit_bytes_max
    }
}

/// Returns what a restart recovers from `records`, whose entries must continue the snapshot.
fn recover(records: &Records) -> Restored {
    let store = MemoryStore::new();
    store.records().clone_from(records);
    let (_, restored) = open(&store).unwrap();
    assert!(restored.entries.windows(2).all(|pair| pair[0].index + 1 == pair[1].index));
    let covered = restored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    assert!(restored.entries.first().is_none_or(|first| first.index <= covered + 1));
    let last = restored.entries.last().map_or(covered, |last| last.index);
    assert!(last >= covered && restored.hard_state.is_none_or(|state| state.commit <= last));
    restored
}

/// Returns a write that installs a snapshot of so many chunks, and compacts the log up to it.
fn snapshot(index: u64, chunks: u64) -> Write {
    let snapshot = [stage(index, chunks), vec![install(index, false)]].concat();
    Write { snapshot, compact_to: Some(index), ..Write::default() }
}

#[test]
fn compaction_removes_few_records_per_commit_and_survives_a_crash_after_each() {
    let store = Limited::new(usize::MAX, usize::MAX);
    let (mut log, _) = store.open().unwrap();
    log.persist(&entries(1..=600, 1, 10)).unwrap();
    log.persist(&snapshot(1, 100)).unwrap();
    let mut count = store.take_states().last().unwrap().len();
    // This makes 599 entries and 100 chunks obsolete. The small writes that follow remove them, a
    // few with each commit.
    log.persist(&snapshot(600, 1)).unwrap();
    for index in 601..=700 {
        log.persist(&entries(index..=index, 1, 10)).unwrap();
    }
    let states = store.take_states();
    for state in &states {
        // A write removes six obsolete records, and two more for each record that it writes.
        assert!(state.len() + 8 >= count, "from {count} to {} records", state.len());
        count = state.len();
        assert_eq!(recover(state).snapshot.unwrap().chunks.len(), 1);
    }
    assert_eq!(count, 102, "the header, one chunk and the new entries");

    // The crash follows an early commit, when most obsolete records are still there. An idle log
    // removes them, and the next snapshot has no old chunks.
    store.store.records().clone_from(&states[2]);
    let (mut log, _) = store.open().unwrap();
    log.persist(&snapshot(601, 2)).unwrap();
    assert_eq!(recover(&store.store.records()).snapshot.unwrap().chunks.len(), 2);
    // Each call removes at most 256 records.
    (0..3).for_each(|_| log.remove_obsolete());
    assert_eq!(store.store.records().len(), 4, "the header, two chunks and one entry");
}

#[test]
fn a_large_write_is_split_into_commits_that_each_leave_a_prefix_of_it() {
    let store = Limited::new(70_000, 100_000);
    let (mut log, _) = store.open().unwrap();
    log.persist(&entries(1..=9, 1, 10)).unwrap();
    let bytes = Bytes::from(vec![7; 300_000]);
    let steps = vec![
        SnapshotWrite::Begin { index: 20, term: 1 },
        SnapshotWrite::Chunk { offset: 0, bytes: bytes.clone() },
        SnapshotWrite::Finish { length: 300_000, crc: crc32c::crc32c(&bytes) },
        install(20, true),
    ];
    // Term 2, no vote, and the commit index 30.
    let hard_state = Some(HardState::new(2, 0, 30));
    // The local record is a member's own durable state, which is opaque to the log.
    let local = Some("local".into());
    let write = Write { snapshot: steps, local, hard_state, ..entries(21..=30, 2, 40_000) };
    store.take_states();
    log.persist(&write).unwrap();
    let states: Vec<Restored> = store.take_states().iter().map(recover).collect();
    // The write has 700 kB, and a commit at most 100 kB including its overhead.
    assert!(states.len() >= 8, "{} commits", states.len());
    for state in &states {
        match &state.snapshot {
            None => assert_eq!(state.entries.len(), 9),
            Some(snapshot) => {
                assert!(snapshot.chunks.concat() == bytes);
                assert!(write.entries.starts_with(&state.entries));
            }
        }
    }
    let last = states.last().unwrap();
    assert!(last.entries == write.entries && last.hard_state == hard_state);

    // With its overhead, this entry exceeds the limit of a record.
    let error = log.persist(&entries(31..=31, 2, 70_000)).unwrap_err();
    assert!(matches!(error, StoreError::TooLarge { max: 70_000, .. }), "{error}");
    assert!(store.take_states().is_empty());
}

#[test]
fn commits_are_bounded_although_the_store_declares_no_limit() {
    let store = Limited::new(usize::MAX, usize::MAX);
    let (mut log, _) = store.open().unwrap();
    store.take_states();
    // A commit has at most 8 MiB, so these 20 MB take three.
    log.persist(&entries(1..=20, 1, 1_000_000)).unwrap();
    assert_eq!(store.take_states().len(), 3);
}

#[test]
fn a_store_whose_limits_are_too_small_fails_at_open() {
    // A store must allow records of at least 64 KiB.
    assert!(matches!(Limited::new(1_000, usize::MAX).open(), Err(StoreError::TooLarge { .. })));
    let open_node = |store: Limited, pending_bytes_max| {
        let (cluster, id) = owner();
        let limits = Limits { pending_bytes_max, ..Limits::default() };
        let config = Config::founding(cluster, id, [id]).limits(limits).build().unwrap();
        Node::open(config, store.open().unwrap().1).map(drop)
    };
    // A record must have room for `pending_bytes_max`, and for 1,024 bytes of overhead.
    let needed = (64 << 20) + 1_024;
    let refusal = Err(OpenError::StoreLimit { max: 4 << 20, needed });
    assert_eq!(open_node(Limited::new(4 << 20, usize::MAX), 64 << 20), refusal);
    assert!(open_node(Limited::new(usize::MAX, 4 << 20), 64 << 20).is_err());
    assert_eq!(open_node(Limited::new(4 << 20, usize::MAX), (4 << 20) - 1_024), Ok(()));
}

#[test]
fn the_check_stays_within_the_limits_that_a_store_declares() {
    let store = Limited::new(100_000, 200_000);
    check(|| {
        // The recorded states are not needed, and would only use memory.
        store.take_states();
        Ok(store.clone())
    })
    .unwrap();
}

/// A store that holds a lock until it is dropped, as a database locks its file. The flag in `lock`
/// is set while it is held.
struct Locked {
    store: MemoryStore,
    lock: Arc<(Mutex<bool>, Condvar)>,
}

impl Store for Locked {
    fn load(&mut self) -> Result<Records, BoxError> {
        self.store.load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        self.store.commit(batch)
    }

    fn record_bytes_max(&self) -> usize {
        1 << 20
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        *self.lock.0.lock().unwrap() = false;
        self.lock.1.notify_all();
    }
}

#[test]
#[ignore = "slow"]
fn the_check_accepts_a_lock_that_fails_panics_or_waits() {
    // What the store does if it is opened while locked. With `Ok`, it goes on to wait for the lock.
    let reactions: [fn() -> Result<(), BoxError>; 3] =
        [|| Err("locked".into()), || panic!("locked"), || Ok(())];
    for react in reactions {
        let store = MemoryStore::new();
        let lock = Arc::new((Mutex::new(false), Condvar::new()));
        check(|| {
            let is_locked = *lock.0.lock().unwrap();
            if is_locked {
                react()?;
            }
            *lock.1.wait_while(lock.0.lock().unwrap(), |is_locked| *is_locked).unwrap() = true;
            Ok(Locked { store: store.clone(), lock: lock.clone() })
        })
        .unwrap();
    }
}
