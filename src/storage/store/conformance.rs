//! The conformance check for implementations of [`Store`].
//!
//! It gives the same writes to the store under test and to a [`MemoryStore`], the *model*. After
//! each step, it reopens both and compares the recovered states. The steps build on each other, so
//! their log indexes and terms continue from one to the next.

use std::{
    ops::RangeInclusive,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::mpsc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use thiserror::Error;

use super::{
    BoxError, MemoryStore, Store, StoreError, StoreLog,
    commits::Commits,
    records::{ENTRY_PREFIX_BYTES, seal_entry},
};
use crate::{
    base::{
        config::Limits,
        id::{ClusterId, NodeId},
    },
    core::{
        node::{Restored, SnapshotWrite, Write},
        wire::{EntryKind, HardState, LogEntry, record_bytes_max},
    },
};

/// Checks that a [`Store`] fulfils its contract. Call this from a test.
///
/// The first call of `open` must return an empty store, and each later call must reopen the same
/// one. The check covers reopening, appending, truncation, 5,000 records, snapshots, compaction,
/// interrupted commits, and the largest record and commit: those that the store
/// [declares](Store::record_bytes_max), or else those of the default limits.
///
/// The check normally drops the store before reopening it. In one step, it opens a second instance
/// while the first is alive, to find commits that stay in a buffer until the drop. That opening may
/// fail, panic or wait because of a lock; the first instance is dropped after at most 3 s.
///
/// A commit is interrupted by unwinding out of [`Batch::next`](super::Batch), so the test must not
/// abort on panics, and the store must tolerate a poisoned lock.
///
/// **The check does not detect a missing fsync**, a missing flush in a store that has a lock, nor a
/// lack of atomicity in a store that collects the whole batch before it writes.
///
/// ```
/// use quorate::store::{self, MemoryStore};
/// let store = MemoryStore::new();
/// store::check(|| Ok(store.clone()))?;
/// # Ok::<(), store::CheckError>(())
/// ```
///
/// # Errors
///
/// Returns the first step at which the store failed or recovered a wrong state.
pub fn check<S: Store>(mut open: impl FnMut() -> Result<S, BoxError>) -> Result<(), CheckError> {
    let failed = |step| move |problem| CheckError { step, problem };
    let mut run = Run { open: &mut open, model: MemoryStore::new(), store_id: None, boots: 0 };
    let record_bytes = run.check_empty().map_err(failed("opening an empty store"))?;
    // Each step reloads all records, so these steps use at most 4 MiB in one. The largest record is
    // left for the end.
    for (step, writes) in steps(record_bytes.min(4 << 20)) {
        run.write(&writes).map_err(failed(step))?;
    }
    run.interrupt_commit().map_err(failed("an interrupted commit"))?;
    run.reopen_without_drop().map_err(failed("reopening without a drop"))?;
    // The log ends at index 44, in term 9. Together, these 160 entries of 60 KiB exceed the 8 MiB
    // at which a write is split, so they fill at least one commit.
    let many = entries(45..=204, 9, 60 << 10);
    let largest = entries(205..=205, 9, record_bytes - ENTRY_PREFIX_BYTES);
    run.write(&[many, largest]).map_err(failed("the largest record and commit"))
}

/// A violation of the contract of [`Store`], found by [`check`].
#[derive(Debug, Error)]
#[error("the store failed the check of {step}: {problem}")]
#[non_exhaustive]
pub struct CheckError {
    /// The behavior that was being checked.
    pub step: &'static str,
    /// The store's error, or the difference from the expected state.
    #[source]
    pub problem: BoxError,
}

/// The state of one check.
struct Run<'a, S> {
    open: &'a mut dyn FnMut() -> Result<S, BoxError>,
    model: MemoryStore,
    /// The id that the first opening has generated. Another one means that the store was emptied.
    store_id: Option<crate::base::id::StoreId>,
    /// The number of openings so far, which the store must have counted too.
    boots: u64,
}

/// The payload with which a commit is interrupted.
struct Interruption;

/// Unwinds out of a commit, without running the panic hook.
pub(super) fn interrupt() -> ! {
    resume_unwind(Box::new(Interruption))
}

impl<S: Store> Run<'_, S> {
    /// Returns the size of the largest record that the store must hold.
    fn check_empty(&mut self) -> Result<usize, BoxError> {
        let mut store = (self.open)()?;
        let declared = Commits::new(&store)?.record_bytes_max;
        match store.load()?.len() {
            0 => Ok(declared.min(record_bytes_max(&Limits::default()))),
            count => Err(format!("it must be empty, but has {count} records").into()),
        }
    }

    /// Reads a commit through a second instance, as a process would after its predecessor was
    /// killed. If that instance cannot be used, the store has a lock.
    fn reopen_without_drop(&mut self) -> Result<(), BoxError> {
        let (mut log, mut model) = self.reopen()?;
        // The write is small, so that it would fit into any buffer of the store. It follows the
        // last entry of `interrupt_commit`.
        let write = entries(44..=44, 9, 10);
        log.persist(&write)?;
        model.persist(&write)?;
        let loaded = thread::scope(|scope| {
            // Another thread keeps the first instance open until this closure ends and drops the
            // sender, or until the timeout frees a lock for which the second instance waits.
            let (_loading, has_loaded) = mpsc::channel::<()>();
            let hold = move || {
                let _ = has_loaded.recv_timeout(LOCK_TIMEOUT);
                drop(log);
            };
            // Without threads, the store is dropped at once.
            let _ = thread::Builder::new().spawn_scoped(scope, hold);
            catch_unwind(AssertUnwindSafe(|| (self.open)()?.load()))
        });
        // A failure or a panic is taken for a lock, which makes this check impossible.
        let Ok(Ok(records)) = loaded else {
            return Ok(());
        };
        let (key, record) = seal_entry(&write.entries[0]);
        if records.get(&key) != Some(&record) {
            return Err("a commit has returned, but is missing until the store is dropped: flush \
                        all buffers before the fsync"
                .into());
        }
        Ok(())
    }

    /// Applies `writes` to the store and the model, and compares them after reopening.
    fn write(&mut self, writes: &[Write]) -> Result<(), BoxError> {
        let (mut log, mut model) = self.reopen()?;
        for write in writes {
            log.persist(write)?;
            model.persist(write)?;
        }
        drop(log);
        self.reopen().map(drop)
    }

    /// Interrupts one commit before its first change, before its second, and so on.
    fn interrupt_commit(&mut self) -> Result<(), BoxError> {
        // The write changes every kind of record. Its snapshot at index 40 replaces the log of the
        // earlier steps, which ends at 35.
        let write = Write {
            snapshot: [stage(40, 2), vec![install(40, true)]].concat(),
            local: Some("interrupted".into()),
            hard_state: Some(HardState::new(9, 1, 41)),
            ..entries(41..=43, 9, 100)
        };
        // The model gets the write only once it has succeeded, so each `reopen` checks that the
        // interrupted attempt has left nothing behind.
        for changes in 0.. {
            let (mut log, mut model) = self.reopen()?;
            let attempt = AssertUnwindSafe(|| log.persist_until(&write, Some(changes)));
            match catch_unwind(attempt) {
                Ok(Ok(())) => {
                    model.persist(&write)?;
                    break;
                }
                // A store may turn the unwinding into an error.
                Ok(Err(_)) if changes < INTERRUPTIONS_MAX => {}
                Ok(Err(error)) => return Err(error.into()),
                Err(payload) if payload.is::<Interruption>() => {}
                Err(payload) => resume_unwind(payload),
            }
        }
        self.reopen().map(drop)
    }

    /// Opens the store and the model, and checks that they recover the same state.
    fn reopen(&mut self) -> Result<(StoreLog, StoreLog), BoxError> {
        let cluster = ClusterId::named("conformance");
        let node = NodeId::new(1).expect("1 is a valid id");
        let (log, found) = match StoreLog::open((self.open)()?, cluster, node) {
            // The full message has a remedy for operators, which would mislead the author of a
            // store.
            Err(StoreError::Corrupt { reason }) => return Err(reason.into()),
            opened => opened?,
        };
        let (model, expected) = StoreLog::open(self.model.clone(), cluster, node)?;
        self.boots += 1;
        if *self.store_id.get_or_insert(found.store) != found.store {
            return Err("it was empty after reopening".into());
        }
        if found.boot.counter != self.boots {
            return Err("the commit of an earlier opening was lost".into());
        }
        match difference(&found, &expected) {
            Some(part) => Err(format!("{part} after reopening").into()),
            None => Ok((log, model)),
        }
    }
}

/// Describes the first part in which two recovered states differ.
fn difference(found: &Restored, expected: &Restored) -> Option<&'static str> {
    let parts = [
        (found.entries != expected.entries, "the log entries differ"),
        (found.snapshot != expected.snapshot, "the snapshot differs"),
        (found.hard_state != expected.hard_state, "the term, vote or commit index differs"),
        (found.local != expected.local, "the member's local record differs"),
    ];
    parts.into_iter().find(|(differs, _)| *differs).map(|(_, part)| part)
}

/// Returns the name and the writes of each step. The store is reopened between steps.
pub(super) fn steps(record_bytes: usize) -> Vec<(&'static str, Vec<Write>)> {
    let snapshot = |snapshot| Write { snapshot, ..Write::default() };
    let local = |text: &'static str| Write { local: Some(text.into()), ..Write::default() };
    let vote = |term| Write { hard_state: Some(HardState::new(term, 1, 1)), ..Write::default() };
    let compact = |index| Write { compact_to: Some(index), ..Write::default() };
    let large = entries(27..=27, 2, record_bytes - ENTRY_PREFIX_BYTES);
    let own_snapshot = [stage(20, 3), vec![install(20, false)]].concat();
    let received_snapshot = [stage(30, 300), vec![install(30, true)]].concat();
    vec![
        ("reopening", vec![]),
        ("appending", vec![entries(1..=1, 1, 0), entries(2..=5_000, 1, 20), vote(1)]),
        ("overwriting records", vec![local("a long first value"), local("short"), vote(2)]),
        // Entries at existing indexes replace the rest of the log.
        ("truncating the log", vec![entries(25..=26, 2, 10)]),
        ("large records", vec![large, entries(28..=28, 2, 10)]),
        ("a snapshot that is not installed", vec![snapshot(stage(10, 5))]),
        (
            "installing a snapshot",
            own_snapshot.into_iter().map(|step| snapshot(vec![step])).collect(),
        ),
        ("compaction", vec![compact(10), entries(29..=29, 2, 10), compact(20)]),
        ("replacing the log with a snapshot", vec![snapshot(received_snapshot)]),
        ("appending after a snapshot", vec![entries(31..=35, 3, 10), vote(3)]),
    ]
}

/// Returns a write of entries with `bytes` of data each. The data contains every byte value, if it
/// is long enough.
pub(super) fn entries(indexes: RangeInclusive<u64>, term: u64, bytes: usize) -> Write {
    let entry = |index| LogEntry::new(index, term, EntryKind::Normal, pattern(index + term, bytes));
    Write { entries: indexes.map(entry).collect(), ..Write::default() }
}

/// Returns the steps that write and finish a snapshot at `index`, without installing it.
pub(super) fn stage(index: u64, chunks: u64) -> Vec<SnapshotWrite> {
    let mut steps = vec![SnapshotWrite::Begin { index, term: SNAPSHOT_TERM }];
    let mut crc = 0;
    for chunk in 0..chunks {
        let bytes = pattern(index + chunk, CHUNK_BYTES);
        crc = crc32c::crc32c_append(crc, &bytes);
        steps.push(SnapshotWrite::Chunk { offset: chunk * CHUNK_BYTES as u64, bytes });
    }
    steps.push(SnapshotWrite::Finish { length: chunks * CHUNK_BYTES as u64, crc });
    steps
}

/// Returns the step that installs a snapshot. With `reset_log`, it replaces the whole log, as one
/// from the leader does.
pub(super) fn install(index: u64, reset_log: bool) -> SnapshotWrite {
    SnapshotWrite::Install { index, term: SNAPSHOT_TERM, reset_log }
}

/// Returns data that depends on `seed`. Its period is 257, so that pages or blocks of it differ
/// from their neighbors.
fn pattern(seed: u64, bytes: usize) -> Bytes {
    let block: Vec<u8> = (0..257).map(|at| (seed + at) as u8).collect();
    let mut data = block.repeat(bytes.div_ceil(block.len()));
    data.truncate(bytes);
    data.into()
}

const SNAPSHOT_TERM: u64 = 1;
const CHUNK_BYTES: usize = 300;
/// More than the number of changes in the interrupted commit.
const INTERRUPTIONS_MAX: usize = 20;
/// The time after which an opening is assumed to wait for the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
