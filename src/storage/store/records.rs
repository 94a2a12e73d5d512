//! The keys and the encoding of the records in a store (docs/design/storage.md, "Other stores").
//!
//! Numbers are little-endian.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

use super::StoreError;
use crate::{
    base::id::{ClusterId, NodeId, StoreId},
    core::wire::{EntryKind, HardState, LogEntry},
};

/// The record that every commit rewrites.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) store: StoreId,
    /// The number of times that the store has been opened.
    pub(super) boots: u64,
    pub(super) hard_state: Option<HardState>,
    pub(super) snapshot: Option<SnapshotPosition>,
    /// The wrapping sum of the checksums of all other records. It reveals a partial commit.
    pub(super) digest: u64,
}

/// The last entry that a snapshot covers, and the keys of its chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SnapshotPosition {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) slot: Slot,
}

/// One of two key ranges for snapshots. One holds the current snapshot, the other the staged one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Slot {
    First,
    Second,
}

impl Slot {
    pub(super) fn keys(self) -> Range<u64> {
        match self {
            Self::First => 1 << 60..2 << 60,
            Self::Second => 2 << 60..3 << 60,
        }
    }
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(HEADER_BYTES);
        body.put_slice(self.cluster.as_bytes());
        body.put_slice(self.store.as_bytes());
        body.put_u64_le(self.node.as_u64());
        body.put_u64_le(self.boots);
        body.put_u64_le(self.digest);
        let state = self.hard_state.unwrap_or_default();
        body.put_u8(self.hard_state.is_some().into());
        for number in [state.term, state.vote, state.commit] {
            body.put_u64_le(number);
        }
        body.put_u8(match self.snapshot.map(|snapshot| snapshot.slot) {
            None => 0,
            Some(Slot::First) => 1,
            Some(Slot::Second) => 2,
        });
        body.put_u64_le(self.snapshot.map_or(0, |snapshot| snapshot.index));
        body.put_u64_le(self.snapshot.map_or(0, |snapshot| snapshot.term));
        body
    }

    pub(super) fn decode(mut body: &[u8]) -> Option<Self> {
        if body.len() != HEADER_BYTES {
            return None;
        }
        // `get_u128` is big-endian, so this takes 16 bytes in their order.
        let cluster = ClusterId::from_bytes(body.get_u128().to_be_bytes());
        let store = StoreId::from_bytes(body.get_u128().to_be_bytes());
        let node = NodeId::new(body.get_u64_le())?;
        let boots = body.get_u64_le();
        let digest = body.get_u64_le();
        let has_state = body.get_u8() != 0;
        // The term, the vote and the commit index.
        let state = HardState::new(body.get_u64_le(), body.get_u64_le(), body.get_u64_le());
        let slot = match body.get_u8() {
            0 => None,
            1 => Some(Slot::First),
            2 => Some(Slot::Second),
            _ => return None,
        };
        let index = body.get_u64_le();
        let term = body.get_u64_le();
        let snapshot = slot.map(|slot| SnapshotPosition { index, term, slot });
        let hard_state = has_state.then_some(state);
        // The boot counter is incremented later, and the index is added to the first key of the
        // entries. Neither may overflow.
        if boots >= INDEX_END || index >= INDEX_END {
            return None;
        }
        Some(Self { cluster, node, store, boots, hard_state, snapshot, digest })
    }

    /// Returns the slot that does not hold the current snapshot.
    pub(super) fn staging_slot(&self) -> Slot {
        match self.snapshot {
            Some(SnapshotPosition { slot: Slot::First, .. }) => Slot::Second,
            _ => Slot::First,
        }
    }

    pub(super) fn snapshot_index(&self) -> u64 {
        self.snapshot.map_or(0, |snapshot| snapshot.index)
    }
}

/// Returns the key and the record of a log entry, whose index must be below [`INDEX_END`].
pub(super) fn seal_entry(entry: &LogEntry) -> (u64, Bytes) {
    let LogEntry { index, term, kind, data } = entry;
    let kind = match kind {
        EntryKind::Normal => 0,
        EntryKind::Membership => 1,
    };
    let key = ENTRIES.start + index;
    (key, seal(key, &[&term.to_le_bytes(), &[kind], data]))
}

pub(super) fn decode_entry(key: u64, mut body: Bytes) -> Option<LogEntry> {
    let term = body.try_get_u64_le().ok()?;
    let kind = match body.try_get_u8().ok()? {
        0 => EntryKind::Normal,
        1 => EntryKind::Membership,
        _ => return None,
    };
    Some(LogEntry::new(key - ENTRIES.start, term, kind, body))
}

/// Creates the record whose body is the concatenation of `parts`, by adding the format byte and the
/// checksum.
pub(super) fn seal(key: u64, parts: &[&[u8]]) -> Bytes {
    let body_bytes: usize = parts.iter().map(|part| part.len()).sum();
    let mut record = Vec::with_capacity(PREFIX_BYTES + body_bytes);
    record.put_u8(FORMAT);
    record.put_u32_le(checksum(key, parts));
    for part in parts {
        record.put_slice(part);
    }
    record.into()
}

/// Verifies a record, and returns its body.
pub(super) fn unseal(key: u64, record: &Bytes) -> Result<Bytes, StoreError> {
    let bytes = record.len();
    let corrupt =
        || StoreError::corrupt(format!("record {key} ({bytes} bytes) fails its checksum"));
    let body = record.get(PREFIX_BYTES..).ok_or_else(corrupt)?;
    // The checksum comes before the format, so that garbage is not mistaken for a newer format.
    if stored_checksum(record) != checksum(key, &[body]) {
        return Err(corrupt());
    }
    match record[0] {
        FORMAT => Ok(record.slice(PREFIX_BYTES..)),
        found => Err(StoreError::Version { key, found, supported: FORMAT }),
    }
}

/// Returns the checksum in a record that [`seal`] has created or [`unseal`] has accepted.
pub(super) fn stored_checksum(record: &[u8]) -> u32 {
    (&record[1..PREFIX_BYTES]).get_u32_le()
}

/// Computes the checksum of a record. It covers the key, so that a record under the wrong key is
/// detected.
fn checksum(key: u64, parts: &[&[u8]]) -> u32 {
    let of_key = crc32c::crc32c(&key.to_le_bytes());
    parts.iter().fold(of_key, |crc, part| crc32c::crc32c_append(crc, part))
}

pub(super) const HEADER_KEY: u64 = 0;
pub(super) const LOCAL_KEY: u64 = 1;
/// The key of an entry is the start of this range plus its index. The end fits in an `i64`, because
/// `Store` promises its implementations keys below 2^63.
pub(super) const ENTRIES: Range<u64> = 1 << 62..(1 << 62) + INDEX_END;
/// The exclusive upper bound of log indexes.
pub(super) const INDEX_END: u64 = (1 << 62) - 1;
const FORMAT: u8 = 1;
/// The size of the format byte and the checksum.
pub(super) const PREFIX_BYTES: usize = 5;
/// The size of the record of an entry without data: the prefix, the term (8 bytes) and the kind.
pub(super) const ENTRY_PREFIX_BYTES: usize = PREFIX_BYTES + 9;
/// The size of the body that [`Header::encode`] writes.
const HEADER_BYTES: usize = 98;
