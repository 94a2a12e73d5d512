//! The contents of a simulated file, and the effect of a power cut on them.
//!
//! A write changes the blocks at once, as it would the page cache, and leaves an *undo record* with
//! the previous contents. A sync discards these records, and a crash applies some of them. A sector
//! is *dirty* while it has an undo record, and *lost* if a failed sync has dropped that record
//! without writing the sector to the device.

use std::sync::Arc;

use crate::base::collections::{CollectOrdered, SlabMap, SlabSet};

/// The inode of a simulated file.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    /// The data blocks. A block is `None` if it has only ever contained zeros.
    pub(super) blocks: Vec<Option<Arc<[u8]>>>,
    pub(super) length: u64,
    /// The length as of the last sync.
    pub(super) durable_length: u64,
    /// The undo records of unsynced writes, oldest first.
    pub(super) undo: Vec<Undo>,
    /// The durable contents of sectors whose cached contents will never be written back.
    pub(super) lost: SlabMap<u64, Vec<u8>>,
}

/// The previous contents of the sectors that a write changed.
#[derive(Clone, Debug)]
pub(super) struct Undo {
    /// The disk-wide sequence number of the write.
    pub(super) write: u64,
    /// The number of the first sector that the write touched.
    pub(super) sector: u64,
    /// The number of sectors that it touched.
    pub(super) sectors: u64,
    /// The previous bytes, or `None` if they were all zeros.
    pub(super) before: Option<Vec<u8>>,
}

impl Inode {
    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> usize {
        let count = self.length.saturating_sub(offset).min(buffer.len() as u64) as usize;
        self.read_blocks(&mut buffer[..count], offset);
        count
    }

    /// Reads from the blocks regardless of the file length. Missing blocks read as zeros.
    pub(super) fn read_blocks(&self, buffer: &mut [u8], offset: u64) {
        for (block, within, piece) in pieces(offset, buffer.len()) {
            let out = &mut buffer[piece];
            match self.blocks.get(block) {
                Some(Some(bytes)) => out.copy_from_slice(&bytes[within..within + out.len()]),
                _ => out.fill(0),
            }
        }
    }

    /// Writes without syncing. `write` is the disk-wide sequence number of this write.
    pub(super) fn write(&mut self, bytes: &[u8], offset: u64, write: u64) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len() as u64;
        let sector = offset / SECTOR;
        let sectors = end.div_ceil(SECTOR) - sector;
        // Blocks that have only contained zeros need no copy, which keeps preallocated files cheap.
        let blank = pieces(offset, bytes.len())
            .all(|(block, ..)| !matches!(self.blocks.get(block), Some(Some(_))));
        let before = if blank {
            None
        } else {
            let mut before = vec![0; (sectors * SECTOR) as usize];
            self.read_blocks(&mut before, sector * SECTOR);
            Some(before)
        };
        self.undo.push(Undo { write, sector, sectors, before });
        self.write_blocks(bytes, offset);
        self.length = self.length.max(end);
    }

    /// Changes the blocks, without an undo record and without changing the length.
    pub(super) fn write_blocks(&mut self, bytes: &[u8], offset: u64) {
        for (block, within, piece) in pieces(offset, bytes.len()) {
            let source = &bytes[piece];
            if self.blocks.len() <= block {
                self.blocks.resize_with(block + 1, || None);
            }
            let place = &mut self.blocks[block];
            if place.is_none() && is_blank(source) {
                continue;
            }
            // Blocks are shared with copies of the disk, so `make_mut` may copy this one first.
            let held = place.get_or_insert_with(|| vec![0; BLOCK].into());
            let target = Arc::make_mut(held);
            target[within..within + source.len()].copy_from_slice(source);
        }
    }

    /// Makes the length and the dirty sectors durable. A lost sector stays lost unless it was
    /// written again.
    pub(super) fn sync(&mut self) {
        self.durable_length = self.length;
        if !self.lost.is_empty() {
            for undo in &self.undo {
                for sector in undo.sector..undo.sector + undo.sectors {
                    self.lost.remove(&sector);
                }
            }
        }
        self.undo.clear();
    }

    /// Simulates a failed sync: dirty pages are marked clean without being written back.
    pub(super) fn mark_clean(&mut self) {
        for undo in std::mem::take(&mut self.undo) {
            for (sector, before) in undo.sectors() {
                // The oldest record of a sector has its durable contents.
                self.lost.entry(sector).or_insert(before);
            }
        }
    }

    /// Evicts clean pages, so that reads return only durable or dirty data.
    pub(super) fn drop_cached(&mut self) {
        let dirty =
            self.undo.iter().flat_map(|undo| undo.sector..undo.sector + undo.sectors).collect_set();
        for (sector, before) in std::mem::take(&mut self.lost) {
            // A lost sector that has been written again is dirty, and so stays in the cache.
            if dirty.contains(&sector) {
                self.lost.insert(sector, before);
            } else {
                self.write_blocks(&before, sector * SECTOR);
            }
        }
    }

    /// Simulates a power cut. `survives` decides for each unsynced sector write, and for an
    /// unsynced length, whether it has reached the device.
    pub(super) fn crash(&mut self, survives: &mut impl FnMut() -> bool) {
        // The sectors for which a write has survived. Writes are visited from the newest.
        let mut kept = SlabSet::new();
        for undo in std::mem::take(&mut self.undo).into_iter().rev() {
            for (sector, before) in undo.sectors() {
                // If a later write to this sector survived, do not undo an earlier one.
                if kept.contains(&sector) {
                    continue;
                }
                if survives() {
                    kept.insert(sector);
                } else {
                    self.write_blocks(&before, sector * SECTOR);
                }
            }
        }
        // A lost sector returns to its durable contents, unless a later write to it has survived.
        for (sector, before) in std::mem::take(&mut self.lost) {
            if !kept.contains(&sector) {
                self.write_blocks(&before, sector * SECTOR);
            }
        }
        if self.length != self.durable_length && !survives() {
            self.length = self.durable_length;
        }
        self.durable_length = self.length;
    }
}

impl Undo {
    /// Returns the number and the previous contents of each sector.
    pub(super) fn sectors(&self) -> impl Iterator<Item = (u64, Vec<u8>)> + '_ {
        (0..self.sectors).map(|nth| {
            let from = (nth * SECTOR) as usize;
            let before = self.before.as_ref().map_or_else(
                || vec![0; SECTOR as usize],
                |before| before[from..from + SECTOR as usize].to_vec(),
            );
            (self.sector + nth, before)
        })
    }
}

/// Returns `true` if all bytes are zero. Checking 64 at a time is much faster than one at a time.
fn is_blank(bytes: &[u8]) -> bool {
    bytes.chunks(64).all(|line| line.iter().fold(0, |any, byte| any | byte) == 0)
}

/// Splits a range at block boundaries. Yields the block index, the offset in the block, and the
/// range in the caller's buffer.
fn pieces(
    offset: u64,
    length: usize,
) -> impl Iterator<Item = (usize, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == length {
            return None;
        }
        let at = offset + done as u64;
        let within = (at % BLOCK as u64) as usize;
        let count = (BLOCK - within).min(length - done);
        let from = done;
        done += count;
        Some(((at / BLOCK as u64) as usize, within, from..done))
    })
}

/// The unit in which a crash tears a write.
pub(super) const SECTOR: u64 = 512;
/// The unit of copy-on-write sharing between copies of a disk.
const BLOCK: usize = 1 << 12;
