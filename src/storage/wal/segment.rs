//! The encoding of segment headers and batches. For the layouts, see docs/design/storage.md,
//! "Segments" and "Batches".

use bytes::Bytes;

use crate::{
    base::id::StoreId,
    core::{
        node::Write,
        wire::{EntryKind, HardState, LogEntry},
    },
    storage::wal::sector::{PAYLOAD_BYTES, SECTOR, STAMP, Sectors, Stamps, strip},
};

/// The first sector of a segment. It is written with the first batch and has that batch's stamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentHeader {
    pub(super) store: StoreId,
    /// The number of the segment.
    pub(super) sequence: u64,
    /// The length of the segment's file.
    pub(super) length: u64,
    /// The LSN of the segment's first batch.
    pub(super) first_lsn: u64,
    /// The checksum of the batch that precedes the segment.
    pub(super) previous_crc: u32,
}

/// The header that precedes the items of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BatchHeader {
    /// The encoded size of the items, without stamps.
    pub(super) body_bytes: u32,
    /// The number of items.
    pub(super) items: u32,
    pub(super) lsn: u64,
    /// The number of the segment that holds the batch.
    pub(super) sequence: u64,
    /// The index of the last entry that was durable before this batch. Recovery checks that the
    /// preceding batches end there.
    pub(super) synced_index: u64,
    /// The byte offset of the batch in the segment. All preceding bytes were already durable.
    pub(super) offset: u64,
    /// The checksum of the previous batch.
    pub(super) previous_crc: u32,
    /// The checksum of this batch.
    pub(super) crc: u32,
}

/// The decoded contents of a batch.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct DecodedBatch {
    pub(super) entries: Vec<LogEntry>,
    pub(super) hard_state: Option<HardState>,
    pub(super) local: Option<Bytes>,
    /// Whether the node wrote the local record in this batch, rather than it being carried over.
    /// After recovery has cut off a damaged tail, the manifest remembers that loss, which keeps the
    /// member from voting, until a new local record takes that over. A carried one is too old.
    pub(super) local_is_new: bool,
}

/// The state that is repeated at the start of each segment, so that earlier ones can be removed.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Carried {
    pub(super) hard_state: Option<HardState>,
    pub(super) local: Option<Bytes>,
}

impl SegmentHeader {
    pub(super) fn encode(&self, stamp: u64) -> [u8; SECTOR] {
        let mut out = [0; SECTOR];
        out[..8].copy_from_slice(&stamp.to_le_bytes());
        out[8..12].copy_from_slice(SEGMENT_MAGIC);
        out[12..16].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        out[16..32].copy_from_slice(self.store.as_bytes());
        out[32..40].copy_from_slice(&self.sequence.to_le_bytes());
        out[40..48].copy_from_slice(&self.length.to_le_bytes());
        out[48..56].copy_from_slice(&self.first_lsn.to_le_bytes());
        out[56..60].copy_from_slice(&self.previous_crc.to_le_bytes());
        let crc = crc32c::crc32c(&out[..SECTOR - 4]);
        out[SECTOR - 4..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the header, or returns `None` if it is invalid.
    pub(super) fn decode(sector: &[u8]) -> Option<Self> {
        let (content, crc) = sector.split_at_checked(SECTOR - 4)?;
        if u32_at(crc, 0)? != crc32c::crc32c(content)
            || sector.get(8..12)? != SEGMENT_MAGIC
            || u32_at(sector, 12)? != FORMAT_VERSION
        {
            return None;
        }
        Some(Self {
            store: StoreId::from_bytes(*sector.get(16..)?.first_chunk()?),
            sequence: u64_at(sector, 32)?,
            length: u64_at(sector, 40)?,
            first_lsn: u64_at(sector, 48)?,
            previous_crc: u32_at(sector, 56)?,
        })
    }
}

impl BatchHeader {
    fn encode(&self) -> [u8; BATCH_HEADER_BYTES] {
        let mut out = [0; BATCH_HEADER_BYTES];
        out[..4].copy_from_slice(BATCH_MAGIC);
        out[8..12].copy_from_slice(&self.body_bytes.to_le_bytes());
        out[12..16].copy_from_slice(&self.items.to_le_bytes());
        out[16..24].copy_from_slice(&self.lsn.to_le_bytes());
        out[24..32].copy_from_slice(&self.sequence.to_le_bytes());
        out[32..40].copy_from_slice(&self.synced_index.to_le_bytes());
        out[40..48].copy_from_slice(&self.offset.to_le_bytes());
        out[48..52].copy_from_slice(&self.previous_crc.to_le_bytes());
        // The header has a checksum of its own, so that recovery can trust the size of a torn
        // batch. `encode_batch` fills in the last four bytes, the checksum of the whole batch.
        let crc = crc32c::crc32c(&out[8..52]);
        out[4..8].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the header in `sector`, or returns `None` if its magic or header checksum is wrong.
    pub(super) fn decode(sector: &[u8]) -> Option<Self> {
        let bytes = sector.get(STAMP..STAMP + BATCH_HEADER_BYTES)?;
        if bytes.get(..4)? != BATCH_MAGIC || u32_at(bytes, 4)? != crc32c::crc32c(&bytes[8..52]) {
            return None;
        }
        Some(Self {
            body_bytes: u32_at(bytes, 8)?,
            items: u32_at(bytes, 12)?,
            lsn: u64_at(bytes, 16)?,
            sequence: u64_at(bytes, 24)?,
            synced_index: u64_at(bytes, 32)?,
            offset: u64_at(bytes, 40)?,
            previous_crc: u32_at(bytes, 48)?,
            crc: u32_at(bytes, 52)?,
        })
    }

    /// Returns `true` if the body is large enough for the declared number of items.
    pub(super) fn has_possible_item_count(&self) -> bool {
        self.items as usize <= self.body_bytes as usize / ITEM_HEADER_BYTES
    }

    /// Returns the number of bytes that the batch occupies in its segment.
    pub(super) fn stored_bytes(&self) -> u64 {
        let bytes = BATCH_HEADER_BYTES as u64 + u64::from(self.body_bytes);
        bytes.div_ceil(PAYLOAD_BYTES as u64) * SECTOR as u64
    }
}

/// Returns the encoded size of the items of `write` and `carried`. An item of `write` takes the
/// place of the carried one of the same kind.
pub(super) fn body_bytes(write: &Write, carried: &Carried) -> usize {
    let entries: usize =
        write.entries.iter().map(|entry| ITEM_HEADER_BYTES + entry.data.len()).sum();
    let hard_state = write.hard_state.is_some() || carried.hard_state.is_some();
    let local = write.local.as_ref().or(carried.local.as_ref());
    entries
        + if hard_state { ITEM_HEADER_BYTES + VOTE_BYTES } else { 0 }
        + local.map_or(0, |local| ITEM_HEADER_BYTES + local.len())
}

/// Appends a batch to `out` (local record, entries, hard state) and returns its checksum. The count
/// of items and the checksum are filled in here, and the caller sets the rest of `header`.
pub(super) fn encode_batch(
    out: &mut Sectors,
    mut header: BatchHeader,
    write: &Write,
    carried: &Carried,
) -> u32 {
    let start = out.as_slice().len();
    debug_assert_eq!(start % SECTOR, 0);
    let local = write.local.as_ref().or(carried.local.as_ref());
    let hard_state = write.hard_state.or(carried.hard_state);
    header.items = (write.entries.len()
        + usize::from(local.is_some())
        + usize::from(hard_state.is_some())) as u32;
    out.put(&header.encode());
    if let Some(local) = local {
        let carried = u8::from(write.local.is_none());
        out.put(&item_header(KIND_LOCAL, carried, local.len(), 0, 0));
        out.put(local);
    }
    for entry in &write.entries {
        let kind = match entry.kind {
            EntryKind::Normal => 0,
            EntryKind::Membership => 1,
        };
        out.put(&item_header(KIND_ENTRY, kind, entry.data.len(), entry.index, entry.term));
        out.put(&entry.data);
    }
    if let Some(state) = hard_state {
        // The item header has the commit index and the term, and the content is the vote.
        out.put(&item_header(KIND_HARD_STATE, 0, VOTE_BYTES, state.commit, state.term));
        out.put(&state.vote.to_le_bytes());
    }
    out.pad();
    let bytes = &mut out.as_mut_slice()[start..];
    let crc = checksum(bytes, header.previous_crc);
    bytes[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
    crc
}

/// Computes the checksum of a batch's sectors, seeded with the previous batch's checksum and
/// excluding the checksum field.
pub(super) fn checksum(sectors: &[u8], previous_crc: u32) -> u32 {
    let (before, rest) = sectors.split_at(CRC_AT.min(sectors.len()));
    let crc = crc32c::crc32c_append(previous_crc, before);
    crc32c::crc32c_append(crc, rest.get(4..).unwrap_or_default())
}

/// Returns `true` if every sector has the stamp of batch `lsn`.
pub(super) fn has_stamps_of(sectors: &[u8], stamps: Stamps, lsn: u64) -> bool {
    let stamp = stamps.of(lsn).to_le_bytes();
    sectors.chunks(SECTOR).all(|sector| sector.get(..STAMP) == Some(&stamp))
}

/// Decodes the items of a batch whose checksum is valid. The error describes the malformation.
pub(super) fn decode_batch(sectors: &[u8], header: &BatchHeader) -> Result<DecodedBatch, String> {
    let body = Bytes::from(strip(sectors, BATCH_HEADER_BYTES, header.body_bytes as usize));
    let mut batch = DecodedBatch::default();
    // A count from the disk must not cause an allocation that the body cannot fill.
    if header.has_possible_item_count() {
        batch.entries.reserve_exact(header.items as usize);
    }
    let mut at = 0;
    for number in 0..header.items {
        let bad = |what: &str| format!("record {number} of batch {}: {what}", header.lsn);
        let head = body.get(at..at + ITEM_HEADER_BYTES).ok_or_else(|| bad("truncated"))?;
        // These are the offsets that `item_header` writes. Bytes 0 and 1 have the kind and the
        // variant.
        let length = u32_at(head, 4).unwrap_or_default() as usize;
        let index = u64_at(head, 8).unwrap_or_default();
        let term = u64_at(head, 16).unwrap_or_default();
        let from = at + ITEM_HEADER_BYTES;
        if length > body.len() - from {
            return Err(bad("extends past the end of the batch"));
        }
        let data = body.slice(from..from + length);
        at = from + length;
        match (head[0], head[1]) {
            (KIND_LOCAL, carried @ (0 | 1)) => {
                batch.local = Some(data);
                batch.local_is_new = carried == 0;
            }
            (KIND_ENTRY, kind @ (0 | 1)) => {
                let kind = match kind {
                    0 => EntryKind::Normal,
                    _ => EntryKind::Membership,
                };
                batch.entries.push(LogEntry::new(index, term, kind, data));
            }
            (KIND_HARD_STATE, 0) => {
                let vote = u64_at(&data, 0).ok_or_else(|| bad("hard state too short"))?;
                // The header's `index` is the commit index here.
                batch.hard_state = Some(HardState::new(term, vote, index));
            }
            (kind, variant) => return Err(bad(&format!("unknown kind {kind}.{variant}"))),
        }
    }
    if at != body.len() {
        return Err(format!("batch {} has trailing bytes after its records", header.lsn));
    }
    Ok(batch)
}

/// Encodes the header of an item whose content has `length` bytes. `variant` is the kind of an
/// entry, or 1 for a local record that is only carried over, and otherwise 0. A local record has no
/// index or term, so both are 0.
fn item_header(
    kind: u8,
    variant: u8,
    length: usize,
    index: u64,
    term: u64,
) -> [u8; ITEM_HEADER_BYTES] {
    let mut out = [0; ITEM_HEADER_BYTES];
    out[0] = kind;
    out[1] = variant;
    out[4..8].copy_from_slice(&(length as u32).to_le_bytes());
    out[8..16].copy_from_slice(&index.to_le_bytes());
    out[16..24].copy_from_slice(&term.to_le_bytes());
    out
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The size of a batch header, excluding the preceding stamp.
pub(super) const BATCH_HEADER_BYTES: usize = 56;
/// The size of an item header.
const ITEM_HEADER_BYTES: usize = 24;
/// The size of the content of a hard state item.
const VOTE_BYTES: usize = 8;
/// The offset of the batch checksum in the batch's first sector.
const CRC_AT: usize = STAMP + 52;
// A batch header is decoded from a single sector.
const _: () = assert!(BATCH_HEADER_BYTES < PAYLOAD_BYTES);
/// The format version of all files in a store.
pub(super) const FORMAT_VERSION: u32 = 1;
/// The maximum total size of the items in one batch. It fits into the 32 bits of `body_bytes`.
pub(super) const BODY_BYTES_MAX: usize = 1 << 31;

const SEGMENT_MAGIC: &[u8; 4] = b"QRS1";
const BATCH_MAGIC: &[u8; 4] = b"QRB1";
const KIND_ENTRY: u8 = 1;
const KIND_HARD_STATE: u8 = 2;
const KIND_LOCAL: u8 = 3;
