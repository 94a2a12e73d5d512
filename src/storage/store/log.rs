//! The translation of a node's writes into records, and their replay (docs/design/storage.md,
//! "Other stores").
//!
//! Invariants:
//! - Every commit rewrites the header. After it, the store has a prefix of the write's parts.
//! - The stored entries are consecutive, so obsolete ones are removed oldest first.
//!
//! The *parts* of a write are its snapshot steps, its local record, its entries and its hard state,
//! in that order.
//!
//! Obsolete records are removed in steps, because removing them all at once would delay a write. A
//! store can be opened at any stage of a stepwise removal.

use std::{
    collections::BTreeMap,
    fmt, mem,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;

use super::{
    Batch, Change, Store, StoreError,
    commits::{Amount, Commits},
    records::{
        self, ENTRIES, HEADER_KEY, Header, INDEX_END, LOCAL_KEY, SnapshotPosition, seal, unseal,
    },
};
use crate::{
    base::{
        collections::SlabMap,
        id::{Boot, ClusterId, NodeId, StoreId},
    },
    core::{
        node::{DiskUse, Restored, RestoredSnapshot, SnapshotWrite, Write},
        wire::LogEntry,
    },
};

/// A member's log and snapshot in a [`Store`].
///
/// This is the counterpart of [`Wal`](crate::wal::Wal) for a loop around a bare
/// [`Node`](crate::node::Node). It needs no maintenance tasks: each write also removes a few
/// obsolete records.
///
/// ```
/// use quorate::{ClusterId, Config, NodeId, node::Node};
/// use quorate::store::{MemoryStore, StoreLog};
///
/// let id = NodeId::new(1).expect("not 0");
/// let config = Config::founding(ClusterId::named("orders"), id, [id]).build()?;
/// let (mut log, restored) = StoreLog::open(MemoryStore::new(), config.cluster(), id)?;
/// let mut node = Node::open(config, restored)?;
/// while let Some(ready) = node.ready() {
///     if let Some((write, token)) = ready.write {
///         log.persist(&write)?;
///         node.confirm(token)?;
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct StoreLog {
    /// Never locked. The mutex makes the log `Sync`, although a store need not be.
    store: Mutex<Box<dyn Store>>,
    header: Header,
    /// A summary of each record except the header, by key.
    summaries: SlabMap<u64, Summary>,
    /// The snapshot that is being written, or is finished but not installed.
    staged: Option<Staged>,
    usage: DiskUse,
    /// The next commits, which `header`, `summaries` and `usage` already reflect.
    commits: Commits,
    /// The index up to which entries are obsolete.
    compacted: u64,
    /// The number of writes since the last call of `remove_obsolete`.
    recent_writes: usize,
    /// The error of `remove_obsolete`, which the next write returns.
    removal_failure: Option<String>,
    /// Whether a write has failed, so that the fields above may differ from the store.
    is_poisoned: bool,
    /// Set when the host is dropped. No commit starts afterwards.
    pub(crate) is_closed: Arc<AtomicBool>,
}

/// The share of one record in the digest and the disk usage.
#[derive(Clone, Copy, Debug)]
struct Summary {
    checksum: u32,
    bytes: u64,
}

/// A snapshot that is being written. It is discarded if the member restarts.
#[derive(Debug)]
struct Staged {
    position: SnapshotPosition,
    /// The number of records that it occupies so far, from the start of its slot.
    chunks: u64,
    length: u64,
    crc: u32,
    is_finished: bool,
}

impl StoreLog {
    /// Verifies and replays the records of `store`, or initializes it if it is empty.
    ///
    /// This also records a new boot, and generates its nonce.
    ///
    /// # Errors
    ///
    /// Fails if the store fails, is corrupt, belongs to another cluster or member, or accepts less
    /// than 64 KiB in a record. Unless the commit has failed, the store is unchanged.
    pub fn open(
        store: impl Store,
        cluster: ClusterId,
        node: NodeId,
    ) -> Result<(Self, Restored), StoreError> {
        Self::open_seeded(store, cluster, node, None, Arc::default())
    }

    /// Opens a store. Its id and the boot nonce come from `seed` instead of the system, if given.
    pub(crate) fn open_seeded(
        mut store: impl Store,
        cluster: ClusterId,
        node: NodeId,
        seed: Option<[u8; 32]>,
        is_closed: Arc<AtomicBool>,
    ) -> Result<(Self, Restored), StoreError> {
        let seed = seed.map_or_else(random, Ok)?;
        // The first 16 bytes of the seed are the id of a new store, and the next 8 are the nonce.
        let new_id = StoreId::from_bytes(*seed.first_chunk().expect("it has 32 bytes"));
        let nonce = u64::from_le_bytes(*seed[16..].first_chunk().expect("it has 32 bytes"));
        let commits = Commits::new(&store)?;
        let mut records = store.load().map_err(StoreError::Load)?;
        let mut header = read_header(&mut records, cluster, node, new_id)?;
        header.boots += 1;
        let boot = Boot { counter: header.boots, nonce };
        let mut log = Self {
            store: Mutex::new(Box::new(store)),
            // The replay computes the digest again, for the comparison below.
            header: Header { digest: 0, ..header },
            summaries: SlabMap::new(),
            staged: None,
            usage: DiskUse::default(),
            commits,
            compacted: header.snapshot_index(),
            recent_writes: 0,
            removal_failure: None,
            is_poisoned: false,
            is_closed,
        };
        let restored = log.replay(records, boot)?;
        if log.header.digest != header.digest {
            return Err(StoreError::corrupt(
                "records are missing, outdated or left over, so a commit was not applied in full",
            ));
        }
        // This writes the header with the new boot counter.
        log.commit(None)?;
        Ok((log, restored))
    }

    /// Makes a write durable. A large one takes [several commits](Store::commit_bytes_max).
    ///
    /// # Errors
    ///
    /// Fails if the store fails or the write is invalid. All later writes then fail too. Pass the
    /// error to [`Node::failed`](crate::node::Node::failed).
    pub fn persist(&mut self, write: &Write) -> Result<(), StoreError> {
        self.persist_until(write, None)
    }

    /// Returns the total size of the records of the log and of the snapshots.
    pub fn disk_use(&self) -> DiskUse {
        self.usage
    }

    /// Removes some obsolete records if the log is nearly idle. A busy log removes them with its
    /// writes. Call this about once per second. After an error, the next write fails.
    pub(crate) fn remove_obsolete(&mut self) {
        if mem::take(&mut self.recent_writes) > IDLE_WRITES_MAX || self.is_poisoned {
            return;
        }
        self.remove_up_to(IDLE_REMOVAL);
        if !self.commits.is_empty() {
            // Set first, so that it stays set if the store panics.
            self.is_poisoned = true;
            self.removal_failure = self.commit(None).err().map(|error| error.to_string());
            self.is_poisoned = self.removal_failure.is_some();
        }
    }

    /// Persists a write. With `interrupt_after`, a commit panics once the store has taken that many
    /// of its changes, which is how the conformance check simulates a crash.
    pub(super) fn persist_until(
        &mut self,
        write: &Write,
        interrupt_after: Option<usize>,
    ) -> Result<(), StoreError> {
        // The flag is cleared only at the end, so that every early return and every panic leaves it
        // set.
        if mem::replace(&mut self.is_poisoned, true) {
            return Err(match self.removal_failure.take() {
                Some(why) => StoreError::Commit(why.into()),
                None => StoreError::misuse("an earlier write has failed: reopen the store"),
            });
        }
        self.recent_writes = self.recent_writes.saturating_add(1);
        // Destructured, so that a new field cannot be forgotten.
        let Write { snapshot, local, entries, hard_state, compact_to } = write;
        let before = self.header;
        for step in snapshot {
            self.snapshot_step(step)?;
        }
        if let Some(local) = local {
            self.put(LOCAL_KEY, seal(LOCAL_KEY, &[local]))?;
        }
        self.append(entries)?;
        self.header.hard_state = hard_state.or(self.header.hard_state);
        if let Some(index) = *compact_to {
            self.compact(index)?;
        }

        // A write that changes nothing needs no commit. A compaction changes no record by itself,
        // but makes some obsolete.
        if !self.commits.is_empty() || self.header != before || compact_to.is_some() {
            // Remove at least twice as much as is written, so that obsolete records do not
            // accumulate.
            let Amount { records, bytes } = self.commits.written;
            self.remove_up_to(Amount {
                records: WRITE_REMOVAL.records + 2 * records,
                bytes: WRITE_REMOVAL.bytes + 2 * bytes,
            });
            self.commit(interrupt_after)?;
        }
        self.is_poisoned = false;
        Ok(())
    }

    /// Verifies and tracks `records`, and returns the state that they hold. Chunks outside the
    /// current snapshot's slot are obsolete, and are only tracked.
    fn replay(
        &mut self,
        records: BTreeMap<u64, Bytes>,
        boot: Boot,
    ) -> Result<Restored, StoreError> {
        let mut restored = Restored::new(self.header.store, boot);
        restored.hard_state = self.header.hard_state;
        restored.record_bytes_max = self.commits.record_bytes_max;
        let snapshot_keys = self.header.snapshot.map(|snapshot| snapshot.slot.keys());
        let mut chunks = Vec::new();
        for (key, record) in records {
            let body = unseal(key, &record)?;
            self.track(key, &record);
            if key == LOCAL_KEY {
                restored.local = Some(body);
            } else if ENTRIES.contains(&key) {
                let malformed = || StoreError::corrupt(format!("record {key} is not a log entry"));
                restored.entries.push(records::decode_entry(key, body).ok_or_else(malformed)?);
            } else if snapshot_keys.as_ref().is_some_and(|keys| keys.contains(&key)) {
                chunks.push(body);
            }
        }
        restored.snapshot = self
            .header
            .snapshot
            .map(|snapshot| RestoredSnapshot::new(snapshot.index, snapshot.term, chunks));
        Ok(restored)
    }

    fn snapshot_step(&mut self, step: &SnapshotWrite) -> Result<(), StoreError> {
        let unfinished = self.staged.as_mut().filter(|staged| !staged.is_finished);
        match (step, unfinished) {
            // An index from `INDEX_END` on has no key.
            (&SnapshotWrite::Begin { index, term }, _) if index < INDEX_END => {
                let position = SnapshotPosition { index, term, slot: self.header.staging_slot() };
                self.staged =
                    Some(Staged { position, chunks: 0, length: 0, crc: 0, is_finished: false });
            }
            (SnapshotWrite::Chunk { offset, bytes }, Some(staged)) if *offset == staged.length => {
                let pieces = bytes.chunks(self.commits.record_bytes_max - records::PREFIX_BYTES);
                let first_key = staged.position.slot.keys().start + staged.chunks;
                staged.chunks += pieces.len() as u64;
                staged.length += bytes.len() as u64;
                staged.crc = crc32c::crc32c_append(staged.crc, bytes);
                for (piece, key) in pieces.zip(first_key..) {
                    self.put(key, seal(key, &[piece]))?;
                }
            }
            (&SnapshotWrite::Finish { length, crc }, Some(staged))
                if (length, crc) == (staged.length, staged.crc) =>
            {
                staged.is_finished = true;
            }
            // `None` means that no snapshot is unfinished. `install` checks that one is staged.
            (&SnapshotWrite::Install { index, term, reset_log }, None) => {
                self.install(index, term, reset_log)?;
            }
            (SnapshotWrite::Discard, _) => self.staged = None,
            _ => return Err(StoreError::misuse(format!("{step:?} does not continue a snapshot"))),
        }
        Ok(())
    }

    /// Makes the staged snapshot the current one. With `reset_log`, it replaces the whole log, as a
    /// snapshot from the leader does.
    fn install(&mut self, index: u64, term: u64, reset_log: bool) -> Result<(), StoreError> {
        // The slot may still have further chunks of an earlier, longer snapshot, which a replay
        // would append to this one.
        self.remove(self.obsolete_chunks());
        let staged = self.staged.take().map(|staged| staged.position);
        let Some(position) =
            staged.filter(|position| (position.index, position.term) == (index, term))
        else {
            return Err(StoreError::misuse(format!("snapshot {index} was not staged")));
        };
        // A snapshot must not be older than the current one. If the log is kept, it must reach the
        // snapshot, or entries would be missing between the two.
        if index < self.header.snapshot_index() || (!reset_log && index > self.last_index()) {
            return Err(StoreError::misuse(format!("snapshot {index} is outside the log")));
        }
        self.header.snapshot = Some(position);
        if reset_log {
            // All entries go in one commit, because there would be a gap between any that remain
            // and the next new entry.
            self.remove(ENTRIES);
        }
        Ok(())
    }

    /// Returns the keys of the chunks that belong neither to the current nor to the staged
    /// snapshot.
    fn obsolete_chunks(&self) -> Range<u64> {
        let slot = self.header.staging_slot().keys();
        slot.start + self.staged.as_ref().map_or(0, |staged| staged.chunks)..slot.end
    }

    /// Removes obsolete records until either part of `amount` is used up.
    fn remove_up_to(&mut self, mut amount: Amount) {
        let obsolete_entries = ENTRIES.start..ENTRIES.start + self.compacted + 1;
        for keys in [self.obsolete_chunks(), obsolete_entries] {
            let mut end = keys.start;
            for (key, summary) in self.summaries.range(keys.clone()) {
                if amount.records == 0 || amount.bytes == 0 {
                    break;
                }
                amount.records -= 1;
                amount.bytes = amount.bytes.saturating_sub(summary.bytes as usize);
                end = key + 1;
            }
            self.remove(keys.start..end);
        }
    }

    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StoreError> {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(()) };
        // The entries may replace any that the snapshot does not cover, but must leave no gap.
        let allowed = self.header.snapshot_index() + 1..=self.last_index() + 1;
        if !allowed.contains(&first.index)
            || last.index >= INDEX_END
            || !entries.iter().zip(first.index..).all(|(entry, index)| entry.index == index)
        {
            return Err(StoreError::misuse(format!(
                "entries {} to {} must be consecutive, and start in {allowed:?}",
                first.index, last.index
            )));
        }
        // A truncation shares its commit with the first entry, so that a crash cannot leave the log
        // shortened without its replacement.
        self.make_room(records::ENTRY_PREFIX_BYTES + first.data.len());
        self.remove(ENTRIES.start + first.index..ENTRIES.end);
        for (key, record) in entries.iter().map(records::seal_entry) {
            self.put(key, record)?;
        }
        Ok(())
    }

    fn compact(&mut self, index: u64) -> Result<(), StoreError> {
        let covered = self.header.snapshot_index();
        if index > covered {
            return Err(StoreError::misuse(format!(
                "cannot compact the log to index {index}: the snapshot ends at {covered}"
            )));
        }
        self.compacted = self.compacted.max(index);
        Ok(())
    }

    fn last_index(&self) -> u64 {
        let last = self.summaries.range(ENTRIES).next_back().map(|(key, _)| key - ENTRIES.start);
        last.unwrap_or(0).max(self.header.snapshot_index())
    }

    /// Adds a record to the pending commits, replacing the one with the same key.
    fn put(&mut self, key: u64, record: Bytes) -> Result<(), StoreError> {
        let max = self.commits.record_bytes_max;
        if record.len() > max {
            return Err(StoreError::TooLarge { bytes: record.len(), max });
        }
        self.make_room(record.len());
        self.untrack(key);
        self.track(key, &record);
        self.commits.push(Change::Put { key, record });
        Ok(())
    }

    /// Starts another commit unless a record of `bytes` fits into the current one.
    fn make_room(&mut self, bytes: usize) {
        if !self.commits.has_room(bytes) {
            self.complete_commit();
        }
    }

    fn complete_commit(&mut self) {
        let record = seal(HEADER_KEY, &[&self.header.encode()]);
        self.commits.complete(Change::Put { key: HEADER_KEY, record });
    }

    /// Adds the removal of the records in `keys` to the current commit, if there are any.
    fn remove(&mut self, keys: Range<u64>) {
        let present: Vec<u64> = self.summaries.range(keys).map(|(&key, _)| key).collect();
        if let Some((&first, &last)) = present.first().zip(present.last()) {
            for &key in &present {
                self.untrack(key);
            }
            self.commits.push(Change::Remove { keys: first..last + 1 });
        }
    }

    /// Adds a record to the summaries, the digest and the disk usage.
    fn track(&mut self, key: u64, record: &[u8]) {
        let checksum = records::stored_checksum(record);
        let bytes = record.len() as u64;
        self.summaries.insert(key, Summary { checksum, bytes });
        self.header.digest = self.header.digest.wrapping_add(checksum.into());
        *self.usage_of(key) += bytes;
    }

    /// Removes a record from the summaries, the digest and the disk usage, if it exists.
    fn untrack(&mut self, key: u64) {
        if let Some(Summary { checksum, bytes }) = self.summaries.remove(&key) {
            self.header.digest = self.header.digest.wrapping_sub(checksum.into());
            *self.usage_of(key) -= bytes;
        }
    }

    fn usage_of(&mut self, key: u64) -> &mut u64 {
        if key == LOCAL_KEY || ENTRIES.contains(&key) {
            &mut self.usage.log_bytes
        } else {
            &mut self.usage.snapshot_bytes
        }
    }

    /// Completes the current commit, and passes all pending commits to the store in order.
    fn commit(&mut self, interrupt_after: Option<usize>) -> Result<(), StoreError> {
        self.complete_commit();
        let store = self.store.get_mut().unwrap_or_else(PoisonError::into_inner);
        for changes in self.commits.take() {
            // The application may have opened the store again for another host.
            if self.is_closed.load(Ordering::Acquire) {
                return Err(StoreError::misuse("the host was dropped"));
            }
            let batch = Batch { interrupt_after, ..Batch::new(changes) };
            store.commit(batch).map_err(StoreError::Commit)?;
        }
        Ok(())
    }
}

impl fmt::Debug for StoreLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreLog").field("header", &self.header).finish_non_exhaustive()
    }
}

/// Removes the header from `records` and checks its owner. Creates one for an empty store,
/// with the id `store`.
fn read_header(
    records: &mut BTreeMap<u64, Bytes>,
    cluster: ClusterId,
    node: NodeId,
    store: StoreId,
) -> Result<Header, StoreError> {
    if records.is_empty() {
        return Ok(Header {
            cluster,
            node,
            store,
            boots: 0,
            hard_state: None,
            snapshot: None,
            digest: 0,
        });
    }
    let missing = || StoreError::corrupt("it has records but no valid header");
    let record = records.remove(&HEADER_KEY).ok_or_else(missing)?;
    let header = Header::decode(&unseal(HEADER_KEY, &record)?).ok_or_else(missing)?;
    if header.cluster != cluster {
        return Err(StoreError::OtherCluster { found: header.cluster, expected: cluster });
    }
    if header.node != node {
        return Err(StoreError::OtherMember { found: header.node, expected: node });
    }
    Ok(header)
}

fn random<const N: usize>() -> Result<[u8; N], StoreError> {
    crate::sys::random::bytes().map_err(|reason| StoreError::Entropy { reason })
}

/// The obsolete records that even the smallest write removes. Their removal must cost little beside
/// the write's fsync.
const WRITE_REMOVAL: Amount = Amount { records: 6, bytes: 256 << 10 };
/// The obsolete records that a nearly idle log removes at once.
const IDLE_REMOVAL: Amount = Amount { records: 256, bytes: 16 << 20 };
/// The most writes per second of a nearly idle log.
const IDLE_WRITES_MAX: usize = 20;
