//! Log recovery: reads the segments and classifies a damaged tail, without modifying any file
//! (docs/design/storage.md, "Rules").
//!
//! **Each batch is written and synced before the next one starts.** A sector of batch `n + 1`
//! therefore proves that batch `n` was durable. If batch `n` is then invalid, it is corrupt, and
//! recovery fails with a typed error.
//!
//! The *tail* is all that follows the last valid batch of the active segment. Only the last batch
//! may be truncated, or *cut*, and `classify_tail` decides whether it may have been acknowledged.

use std::path::PathBuf;

use crate::{
    core::wire::LogEntry,
    storage::wal::{
        WalError,
        backlog::RetainedEntries,
        fs::{Fs, FsFile},
        manifest::{Manifest, open_listed},
        sector::{SECTOR, STAMP, Stamps, WrittenBy},
        segment::{
            BatchHeader, Carried, DecodedBatch, SegmentHeader, checksum, decode_batch,
            has_stamps_of,
        },
    },
};

/// A live segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Segment {
    /// The number of the segment, which is part of its file name.
    pub(super) sequence: u64,
    pub(super) length: u64,
    /// The highest entry index in the segment, including overwritten entries, or 0 if it has none.
    pub(super) index_max: u64,
    /// The LSN of the first batch.
    pub(super) first_lsn: u64,
    /// The checksum of the batch before the first.
    pub(super) previous_crc: u32,
}

/// The state recovered from the segments.
#[derive(Debug)]
pub(super) struct Recovered {
    /// The live segments, oldest first. The last one is active.
    pub(super) segments: Vec<Segment>,
    /// The append offset in the active segment, or 0 if its header has not been written.
    pub(super) offset: u64,
    pub(super) next_lsn: u64,
    /// The checksum of the last valid batch, which seeds that of the next.
    pub(super) previous_crc: u32,
    /// The newest entries, which stay in memory.
    pub(super) retained: RetainedEntries,
    /// The index of the last entry, or 0 if there is none.
    pub(super) last_index: u64,
    /// The latest hard state and local record.
    pub(super) carried: Carried,
    /// The offset and raw bytes of the last batch in the active segment. Opening writes them again,
    /// because a failed fsync of the previous process may have left them only in the page cache.
    pub(super) last_batch: Option<(u64, Vec<u8>)>,
    /// The offsets of the sectors of a truncated batch in the active segment.
    pub(super) cut_sectors: Vec<u64>,
    /// Whether the truncated batch may have been acknowledged.
    pub(super) is_cut_ambiguous: bool,
    /// Whether the node has written its local record since the truncation that the manifest records
    /// in `tail_cut_lsn`. That truncation may have lost an acknowledged batch, so the member must
    /// not vote yet. From that write on, the local record remembers the loss in place of the
    /// manifest.
    pub(super) local_after_cut: bool,
}

/// Reads all segments listed in the manifest. `watermark` is the LSN of a batch that is known to
/// have been durable, or 0. `retained` keeps the newest entries in memory, and the older ones that
/// leave it are passed to `released`.
pub(super) fn recover(
    fs: &dyn Fs,
    dir: &std::path::Path,
    manifest: &Manifest,
    watermark: u64,
    retained: RetainedEntries,
    released: &mut dyn FnMut(LogEntry),
) -> Result<Recovered, WalError> {
    let mut log = Recovered {
        segments: Vec::new(),
        offset: 0,
        next_lsn: manifest.first_lsn,
        previous_crc: 0,
        retained,
        last_index: 0,
        carried: Carried::default(),
        last_batch: None,
        cut_sectors: Vec::new(),
        is_cut_ambiguous: false,
        local_after_cut: false,
    };
    let sequences = manifest.first_segment..=manifest.active_segment;
    if log.retained.keeps_all() {
        // Allocate once, because growing the buffer would need up to three times its size.
        let mut items = 0;
        for sequence in sequences.clone() {
            let reader = Reader::open(fs, dir.join(segment_name(sequence)))?;
            items += reader.items(sequence)?;
        }
        log.retained.entries.reserve_exact(items);
    }

    // The file and offset at which the previous segment ended. If the next batch is missing, the
    // error points there.
    let mut previous_end: Option<(PathBuf, u64)> = None;
    for sequence in sequences {
        let reader = Reader::open(fs, dir.join(segment_name(sequence)))?;
        let active = sequence == manifest.active_segment;
        if active && reader.length != manifest.active_length {
            let reason =
                format!("{} bytes long, expected {}", reader.length, manifest.active_length);
            return Err(WalError::corrupt(&reader.path, reader.length, reason));
        }
        log.offset = 0;
        log.last_batch = None;
        let begun = log.begin_segment(&reader, manifest, sequence)?;
        // A segment is listed before its first batch is written, so only the last may lack one.
        if !begun && !active {
            let (path, offset) = previous_end.unwrap_or_else(|| (reader.path.clone(), 0));
            let reason = format!(
                "batch {} is neither in this segment nor at the start of segment {sequence}",
                log.next_lsn
            );
            return Err(WalError::corrupt(&path, offset, reason));
        }
        while begun && log.read_batch(&reader, manifest, sequence)? {
            let commit = log.carried.hard_state.map_or(0, |state| state.commit);
            while let Some(entry) = log.retained.release(commit) {
                released(entry);
            }
        }
        if active {
            log.classify_tail(&reader, manifest, watermark)?;
        }
        previous_end = Some((reader.path, log.offset));
    }
    Ok(log)
}

impl Recovered {
    /// Reads the segment header. Returns `false` if the segment does not start with the next batch.
    fn begin_segment(
        &mut self,
        reader: &Reader,
        manifest: &Manifest,
        sequence: u64,
    ) -> Result<bool, WalError> {
        let stamps = Stamps::new(manifest.key);
        let sector = reader.read(0, SECTOR as u64)?;
        // A recycled file may still have the valid header of its earlier use, so the header must
        // match this segment's place in the log.
        let header = SegmentHeader::decode(&sector).filter(|header| {
            // The batch before the first live segment is gone, so its checksum cannot be compared.
            let first = self.segments.is_empty();
            has_stamps_of(&sector, stamps, self.next_lsn)
                && header.store == manifest.store
                && header.sequence == sequence
                && header.length == reader.length
                && header.first_lsn == self.next_lsn
                && (first || header.previous_crc == self.previous_crc)
        });
        let previous_crc = header.map_or(self.previous_crc, |header| header.previous_crc);
        self.previous_crc = previous_crc;
        self.segments.push(Segment {
            sequence,
            length: reader.length,
            index_max: 0,
            first_lsn: self.next_lsn,
            previous_crc,
        });
        if header.is_some() {
            self.offset = SECTOR as u64;
        }
        Ok(header.is_some())
    }

    /// Reads the next batch. Returns `false` if there is no valid one.
    fn read_batch(
        &mut self,
        reader: &Reader,
        manifest: &Manifest,
        sequence: u64,
    ) -> Result<bool, WalError> {
        // The segment is full.
        if self.offset + SECTOR as u64 > reader.length {
            return Ok(false);
        }
        let first = reader.read(self.offset, SECTOR as u64)?;
        // A recycled file has valid batches from its earlier use. Only one that continues the log
        // at exactly this place, and that fits into the file, is the next batch.
        let Some(header) = BatchHeader::decode(&first).filter(|header| {
            header.lsn == self.next_lsn
                && header.sequence == sequence
                && header.offset == self.offset
                && header.previous_crc == self.previous_crc
                && header.stored_bytes() <= reader.length - self.offset
        }) else {
            return Ok(false);
        };
        let sectors = reader.read(self.offset, header.stored_bytes())?;
        if !has_stamps_of(&sectors, Stamps::new(manifest.key), header.lsn)
            || checksum(&sectors, self.previous_crc) != header.crc
        {
            return Ok(false);
        }
        // The checksum is right, so a defect from here on is not the result of a torn write.
        let corrupt = |reason| WalError::corrupt(&reader.path, self.offset, reason);
        let batch = decode_batch(&sectors, &header).map_err(corrupt)?;
        self.check(&batch, &header).map_err(corrupt)?;
        self.apply(batch, &header, manifest);
        // The segment header is written together with the first batch, so include it.
        self.last_batch = Some(if self.offset == SECTOR as u64 {
            let all = reader.read(0, SECTOR as u64 + header.stored_bytes())?;
            (0, all)
        } else {
            (self.offset, sectors)
        });
        self.offset += header.stored_bytes();
        Ok(true)
    }

    /// Checks that a batch with a valid checksum is consistent with the preceding batches.
    fn check(&self, batch: &DecodedBatch, header: &BatchHeader) -> Result<(), String> {
        let last = self.retained.last_index();
        // Each batch records the index at which the log ended before that batch was written.
        if last.is_some_and(|last| last != header.synced_index) {
            return Err(format!(
                "batch {} follows entry {}, but the last entry is {last:?}",
                header.lsn, header.synced_index
            ));
        }
        let first = batch.entries.first().map(|entry| entry.index);
        let gap = first.zip(last).is_some_and(|(first, last)| first > last.saturating_add(1));
        let is_consecutive = batch.entries.windows(2).all(|pair| follows(&pair[0], &pair[1]));
        // Entries are numbered from 1.
        if gap || first == Some(0) || !is_consecutive {
            return Err(format!("batch {} leaves a gap after entry {last:?}", header.lsn));
        }
        // Only committed entries are released, and Raft never replaces those.
        if let Some(first) = first.filter(|first| *first <= self.retained.last_released) {
            return Err(format!("batch {} replaces the committed entry {first}", header.lsn));
        }
        Ok(())
    }

    /// Adds a verified batch to the recovered state.
    fn apply(&mut self, batch: DecodedBatch, header: &BatchHeader, manifest: &Manifest) {
        let index_max = batch.entries.last().map_or(0, |entry| entry.index);
        if let Some(segment) = self.segments.last_mut() {
            segment.index_max = segment.index_max.max(index_max);
        }
        self.retained.append(batch.entries);
        self.last_index = self.retained.last_index().unwrap_or(0);
        self.carried.hard_state = batch.hard_state.or(self.carried.hard_state);
        // A local record is new if the node wrote it, and not if a new segment only repeats it.
        // After a cut, the next batch takes the LSN of the cut one, which is `tail_cut_lsn`.
        if batch.local_is_new && header.lsn >= manifest.tail_cut_lsn {
            self.local_after_cut = true;
        }
        self.carried.local = batch.local.or(self.carried.local.take());
        self.next_lsn = header.lsn + 1;
        self.previous_crc = header.crc;
    }

    /// Classifies the data after the last valid batch of the active segment. Fails if it is
    /// corrupt, and otherwise records the sectors to cut, and whether they may have been
    /// acknowledged.
    fn classify_tail(
        &mut self,
        reader: &Reader,
        manifest: &Manifest,
        watermark: u64,
    ) -> Result<(), WalError> {
        // The segment header counts as part of the first batch.
        let start = if self.offset == SECTOR as u64 { 0 } else { self.offset };
        let tail = self.scan_tail(reader, Stamps::new(manifest.key), start)?;
        let corrupt = |reason| Err(WalError::corrupt(&reader.path, start, reason));
        let expected = self.next_lsn;
        if let Some(offset) = tail.later {
            return corrupt(format!(
                "batch {expected} is damaged, but a later batch exists at byte {offset}"
            ));
        }
        // The manifest proves that the missing batch was durable, or the watermark that a later one
        // was. If the watermark names the missing batch itself, that is handled below, like any
        // other damage to the last batch.
        if expected <= manifest.synced_lsn || expected < watermark {
            return corrupt(format!(
                "the log ends before batch {expected}, but batch {} was durable",
                manifest.synced_lsn.max(watermark)
            ));
        }
        let end = self.batch_end(reader, start)?;
        // If the batch header is unreadable, only the sectors up to its own are known to belong to
        // the batch.
        let header_at = start.max(SECTOR as u64);
        let known_end = end.unwrap_or(header_at + 1);
        // A damaged sector may have been written.
        let is_unwritten = |offset: u64| {
            tail.written.binary_search(&offset).is_err()
                && tail.damaged.binary_search(&offset).is_err()
        };
        // Only an unwritten sector shows that the batch was never acknowledged, and that no other
        // has followed it. Any damage is then in unused space. The watermark shows that the sync
        // had completed after all.
        let is_torn = (start..known_end).step_by(SECTOR).any(is_unwritten);
        self.is_cut_ambiguous = !is_torn || expected == watermark;
        // Damage that extends beyond one batch is corruption, not an incomplete last write.
        let beyond = match end {
            Some(end) => tail.damaged.iter().find(|offset| **offset >= end),
            // Without a header the size of the batch is unknown, so only the first damaged sector
            // is attributed to it.
            None => tail.damaged.get(1),
        };
        if let (Some(offset), true) = (beyond, self.is_cut_ambiguous) {
            return corrupt(format!(
                "batch {expected} is damaged, and so is byte {offset} outside that batch"
            ));
        }
        self.cut_sectors = tail.written;
        self.cut_sectors.extend(tail.damaged);
        self.cut_sectors.extend(tail.damaged_unused);
        self.offset = start;
        Ok(())
    }

    /// Classifies the sectors from `start` onwards by their stamps.
    fn scan_tail(
        &self,
        reader: &Reader,
        stamps: Stamps,
        start: u64,
    ) -> Result<TrailingSectors, WalError> {
        let mut tail = TrailingSectors::default();
        let header_at = start.max(SECTOR as u64);
        let mut at = start;
        while at < reader.length {
            let piece = reader.read(at, (reader.length - at).min(PIECE_BYTES))?;
            for (nth, sector) in piece.chunks(SECTOR).enumerate() {
                let offset = at + (nth * SECTOR) as u64;
                match stamps.classify(sector, self.next_lsn) {
                    // Zeros, or the old contents of a recycled file.
                    WrittenBy::Never | WrittenBy::Earlier => {}
                    WrittenBy::This => tail.written.push(offset),
                    WrittenBy::Damaged if self.is_unused(sector, stamps, offset == header_at) => {
                        tail.damaged_unused.push(offset);
                    }
                    WrittenBy::Damaged => tail.damaged.push(offset),
                    WrittenBy::Later => tail.later = tail.later.or(Some(offset)),
                }
            }
            at += piece.len() as u64;
        }
        Ok(tail)
    }

    /// Returns whether a sector with an invalid stamp still shows that the next batch has not
    /// written it (docs/design/storage.md, "Damage in unused space"). `is_first` says whether it
    /// would have the header of that batch.
    fn is_unused(&self, sector: &[u8], stamps: Stamps, is_first: bool) -> bool {
        if !is_first {
            return stamps.was_earlier(sector, self.next_lsn, (0..64).map(|bit| 1 << bit));
        }
        if let Some(header) = BatchHeader::decode(sector) {
            return header.lsn < self.next_lsn;
        }
        let one_byte = (0..8).flat_map(|byte| (1..=0xff).map(move |bits| bits << (8 * byte)));
        sector.iter().skip(STAMP).all(|byte| *byte == 0)
            || stamps.was_earlier(sector, self.next_lsn, one_byte)
    }

    /// Returns the end offset of the batch at `start`, if its header is valid.
    fn batch_end(&self, reader: &Reader, start: u64) -> Result<Option<u64>, WalError> {
        // The first sector of a segment is its own header.
        let first = start.max(SECTOR as u64);
        if first >= reader.length {
            return Ok(None);
        }
        let sector = reader.read(first, SECTOR as u64)?;
        let header = BatchHeader::decode(&sector).filter(|header| header.lsn == self.next_lsn);
        Ok(header.map(|header| first.saturating_add(header.stored_bytes()).min(reader.length)))
    }
}

/// The sectors after the last valid batch.
#[derive(Default)]
struct TrailingSectors {
    /// The offsets of the expected batch's sectors, in ascending order.
    written: Vec<u64>,
    /// The offsets of sectors with invalid stamps that the expected batch may have written, in
    /// ascending order.
    damaged: Vec<u64>,
    /// The offsets of the other sectors with invalid stamps.
    damaged_unused: Vec<u64>,
    /// The offset of the first sector that belongs to a later batch.
    later: Option<u64>,
}

/// A reader for a segment file.
struct Reader {
    file: Box<dyn FsFile>,
    path: PathBuf,
    length: u64,
}

impl Reader {
    /// Opens a segment, and checks that its length is possible.
    fn open(fs: &dyn Fs, path: PathBuf) -> Result<Self, WalError> {
        let file = open_listed(fs, &path)?;
        let length = file.len().map_err(|error| WalError::io("measure", &path, error))?;
        // The smallest segment has its header and a batch of one sector.
        if length % SECTOR as u64 != 0 || length < 2 * SECTOR as u64 {
            let reason = format!("invalid segment length of {length} bytes");
            return Err(WalError::corrupt(&path, length, reason));
        }
        Ok(Self { file, path, length })
    }

    /// Counts the items in the segment from its readable batch headers, without verifying the
    /// batches.
    fn items(&self, sequence: u64) -> Result<usize, WalError> {
        let mut items = 0;
        let mut at = SECTOR as u64;
        while at + SECTOR as u64 <= self.length {
            let header = BatchHeader::decode(&self.read(at, SECTOR as u64)?).filter(|header| {
                let fits = header.stored_bytes() <= self.length - at;
                header.sequence == sequence && fits && header.has_possible_item_count()
            });
            let Some(header) = header else {
                break;
            };
            items += header.items as usize;
            at += header.stored_bytes();
        }
        Ok(items)
    }

    /// Reads a range that must lie within the file.
    fn read(&self, offset: u64, count: u64) -> Result<Vec<u8>, WalError> {
        let mut bytes = vec![0; count as usize];
        let read = self
            .file
            .read_at(&mut bytes, offset)
            .map_err(|error| WalError::io("read", &self.path, error))?;
        if read < bytes.len() {
            return Err(WalError::corrupt(
                &self.path,
                offset,
                "the file was truncated while it was being read",
            ));
        }
        Ok(bytes)
    }
}

/// Returns `true` if a sector outside the log belongs to batch `next_lsn` or a later one. `key` is
/// the store's key for stamps.
pub(super) fn is_beyond_log(sector: &[u8], key: u64, next_lsn: u64) -> bool {
    sector.len() >= STAMP
        && matches!(Stamps::new(key).classify(sector, next_lsn), WrittenBy::This | WrittenBy::Later)
}

/// Returns `true` if the index of `after` directly follows that of `before`.
pub(super) fn follows(before: &LogEntry, after: &LogEntry) -> bool {
    before.index.checked_add(1) == Some(after.index)
}

pub(super) fn segment_name(sequence: u64) -> String {
    format!("{SEGMENT_PREFIX}{sequence:016x}{SEGMENT_SUFFIX}")
}

pub(super) const SEGMENT_PREFIX: &str = "wal-";
pub(super) const SEGMENT_SUFFIX: &str = ".log";
/// The size of one read while the tail is scanned.
const PIECE_BYTES: u64 = 1 << 20;
