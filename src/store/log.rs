//! The translation of a node's writes into records, and their replay.
//!
//! Invariant: each write is one commit, which also rewrites the header.

use std::{
    collections::BTreeMap,
    fmt, mem,
    ops::Range,
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;

use super::{
    Batch, Change, Store, StoreError,
    records::{
        self, ENTRIES, HEADER_KEY, Header, INDEX_END, LOCAL_KEY, SnapshotPosition, seal, unseal,
    },
};
use crate::{
    id::{Boot, ClusterId, NodeId, StoreId},
    node::{DiskUse, Restored, RestoredSnapshot, SnapshotWrite, Write},
    wire::LogEntry,
};

/// A member's log and snapshot in a [`Store`].
///
/// This is the counterpart of [`Wal`](crate::wal::Wal) for a loop around a bare
/// [`Node`](crate::node::Node). It needs no maintenance tasks.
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
    /// All records except the header.
    index: BTreeMap<u64, Summary>,
    staged: Option<Staged>,
    usage: DiskUse,
    /// The changes of the next commit, which `header`, `index` and `usage` already reflect.
    changes: Vec<Change>,
    /// Whether a write has failed, so that the fields above may differ from the store.
    is_poisoned: bool,
}

#[derive(Clone, Copy, Debug)]
struct Summary {
    checksum: u32,
    bytes: u64,
}

/// A snapshot that is being written. It is discarded if the member restarts.
#[derive(Debug)]
struct Staged {
    position: SnapshotPosition,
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
    /// Fails if the store fails, is corrupt, or belongs to another cluster or member. Unless the
    /// commit has failed, the store is unchanged.
    pub fn open(
        mut store: impl Store,
        cluster: ClusterId,
        node: NodeId,
    ) -> Result<(Self, Restored), StoreError> {
        let mut records = store.load().map_err(StoreError::Load)?;
        let mut header = read_header(&mut records, cluster, node)?;
        header.boots += 1;
        let boot = Boot { counter: header.boots, nonce: u64::from_le_bytes(random()?) };
        let mut log = Self {
            store: Mutex::new(Box::new(store)),
            header: Header { digest: 0, ..header },
            index: BTreeMap::new(),
            staged: None,
            usage: DiskUse::default(),
            changes: Vec::new(),
            is_poisoned: false,
        };
        let restored = log.replay(records, boot)?;
        if log.header.digest != header.digest {
            return Err(StoreError::corrupt(
                "records are missing, outdated or left over, so a commit was not applied in full",
            ));
        }
        log.discard_staged();
        log.commit(None)?;
        Ok((log, restored))
    }

    /// Makes a write durable, in a single commit.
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

    /// Persists a write, but unwinds once the store has taken `interrupt_after` changes.
    pub(super) fn persist_until(
        &mut self,
        write: &Write,
        interrupt_after: Option<usize>,
    ) -> Result<(), StoreError> {
        if mem::replace(&mut self.is_poisoned, true) {
            return Err(StoreError::misuse("an earlier write has failed: reopen the store"));
        }
        // Destructured, so that a new field cannot be forgotten.
        let Write { snapshot, local, entries, hard_state, compact_to } = write;
        let before = self.header;
        snapshot.iter().try_for_each(|step| self.snapshot_step(step))?;
        if let Some(local) = local {
            self.put(LOCAL_KEY, seal(LOCAL_KEY, &[local]));
        }
        self.append(entries)?;
        self.header.hard_state = hard_state.or(self.header.hard_state);
        compact_to.map_or(Ok(()), |index| self.compact(index))?;
        if !self.changes.is_empty() || self.header != before {
            self.commit(interrupt_after)?;
        }
        self.is_poisoned = false;
        Ok(())
    }

    fn replay(
        &mut self,
        records: BTreeMap<u64, Bytes>,
        boot: Boot,
    ) -> Result<Restored, StoreError> {
        let mut restored = Restored::new(self.header.store, boot);
        restored.hard_state = self.header.hard_state;
        let mut chunks = Vec::new();
        for (key, record) in records {
            let body = unseal(key, &record)?;
            self.count(key, &record);
            if key == LOCAL_KEY {
                restored.local = Some(body);
            } else if ENTRIES.contains(&key) {
                let malformed = || StoreError::corrupt(format!("record {key} is not a log entry"));
                restored.entries.push(records::decode_entry(key, body).ok_or_else(malformed)?);
            } else if self.header.snapshot.is_some_and(|it| it.slot.keys().contains(&key)) {
                chunks.push(body);
            }
        }
        restored.snapshot =
            self.header.snapshot.map(|it| RestoredSnapshot::new(it.index, it.term, chunks));
        Ok(restored)
    }

    fn snapshot_step(&mut self, step: &SnapshotWrite) -> Result<(), StoreError> {
        let unfinished = self.staged.as_mut().filter(|it| !it.is_finished);
        match (step, unfinished) {
            (&SnapshotWrite::Begin { index, term }, _) if index < INDEX_END => {
                self.discard_staged();
                let position = SnapshotPosition { index, term, slot: self.header.staging_slot() };
                self.staged =
                    Some(Staged { position, chunks: 0, length: 0, crc: 0, is_finished: false });
            }
            (SnapshotWrite::Chunk { offset, bytes }, Some(staged)) if *offset == staged.length => {
                let key = staged.position.slot.keys().start + staged.chunks;
                staged.chunks += 1;
                staged.length += bytes.len() as u64;
                staged.crc = crc32c::crc32c_append(staged.crc, bytes);
                self.put(key, seal(key, &[bytes]));
            }
            (&SnapshotWrite::Finish { length, crc }, Some(staged))
                if (length, crc) == (staged.length, staged.crc) =>
            {
                staged.is_finished = true;
            }
            (&SnapshotWrite::Install { index, term, reset_log }, None) => {
                self.install(index, term, reset_log)?;
            }
            (SnapshotWrite::Discard, _) => self.discard_staged(),
            _ => return Err(StoreError::misuse(format!("{step:?} does not continue a snapshot"))),
        }
        Ok(())
    }

    fn install(&mut self, index: u64, term: u64, reset_log: bool) -> Result<(), StoreError> {
        let staged = self.staged.take().map(|it| it.position);
        let Some(position) = staged.filter(|it| (it.index, it.term) == (index, term)) else {
            return Err(StoreError::misuse(format!("snapshot {index} was not staged")));
        };
        if index < self.header.snapshot_index() || (!reset_log && index > self.last_index()) {
            return Err(StoreError::misuse(format!("snapshot {index} is outside the log")));
        }
        self.header.snapshot = Some(position);
        self.remove(self.header.staging_slot().keys());
        if reset_log {
            self.remove(ENTRIES);
        }
        Ok(())
    }

    fn discard_staged(&mut self) {
        self.staged = None;
        self.remove(self.header.staging_slot().keys());
    }

    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StoreError> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(()) };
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
        self.remove(ENTRIES.start + first.index..ENTRIES.end);
        for (key, record) in entries.iter().map(records::seal_entry) {
            self.put(key, record);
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
        self.remove(ENTRIES.start..ENTRIES.start + index + 1);
        Ok(())
    }

    fn last_index(&self) -> u64 {
        let last = self.index.range(ENTRIES).next_back().map(|(key, _)| key - ENTRIES.start);
        last.unwrap_or(0).max(self.header.snapshot_index())
    }

    fn put(&mut self, key: u64, record: Bytes) {
        self.uncount(key);
        self.count(key, &record);
        self.changes.push(Change::Put { key, record });
    }

    fn remove(&mut self, keys: Range<u64>) {
        let present: Vec<u64> = self.index.range(keys).map(|(&key, _)| key).collect();
        if let (Some(&first), Some(&last)) = (present.first(), present.last()) {
            present.iter().for_each(|&key| self.uncount(key));
            self.changes.push(Change::Remove { keys: first..last + 1 });
        }
    }

    fn count(&mut self, key: u64, record: &[u8]) {
        let checksum = records::stored_checksum(record);
        let bytes = record.len() as u64;
        self.index.insert(key, Summary { checksum, bytes });
        self.header.digest = self.header.digest.wrapping_add(checksum.into());
        *self.usage_of(key) += bytes;
    }

    fn uncount(&mut self, key: u64) {
        if let Some(Summary { checksum, bytes }) = self.index.remove(&key) {
            self.header.digest = self.header.digest.wrapping_sub(checksum.into());
            *self.usage_of(key) -= bytes;
        }
    }

    fn usage_of(&mut self, key: u64) -> &mut u64 {
        match key == LOCAL_KEY || ENTRIES.contains(&key) {
            true => &mut self.usage.log_bytes,
            false => &mut self.usage.snapshot_bytes,
        }
    }

    fn commit(&mut self, interrupt_after: Option<usize>) -> Result<(), StoreError> {
        let record = seal(HEADER_KEY, &[&self.header.encode()]);
        self.changes.push(Change::Put { key: HEADER_KEY, record });
        let batch = Batch { interrupt_after, ..Batch::new(mem::take(&mut self.changes)) };
        self.store
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
            .commit(batch)
            .map_err(StoreError::Commit)
    }
}

impl fmt::Debug for StoreLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreLog").field("header", &self.header).finish_non_exhaustive()
    }
}

/// Removes the header from `records` and checks its owner. Creates one for an empty store.
fn read_header(
    records: &mut BTreeMap<u64, Bytes>,
    cluster: ClusterId,
    node: NodeId,
) -> Result<Header, StoreError> {
    if records.is_empty() {
        let store = StoreId::from_bytes(random()?);
        let (hard_state, snapshot) = (None, None);
        return Ok(Header { cluster, node, store, boots: 0, hard_state, snapshot, digest: 0 });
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
    crate::random::bytes().map_err(|reason| StoreError::Entropy { reason })
}
