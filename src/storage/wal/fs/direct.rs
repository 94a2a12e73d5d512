//! Writes that bypass the page cache (docs/design/storage.md, "Direct I/O").
//!
//! Each write covers whole blocks, and uses a block-aligned buffer.
//!
//! Segments are read only at startup and by scrubbing, so the page cache would only cost time and
//! memory. A batch may start and end at any sector. In the first block, the sectors before the
//! batch are written again with the same content, as a writeback of the page cache would do. A
//! crash leaves those acknowledged sectors intact, whether they were rewritten or not. The last
//! block is padded with zeros. In a recycled file, those zeros overwrite stale sectors. That is
//! harmless, because both count as unwritten (storage rule S4). If the file system rejects a direct
//! write, the file uses buffered I/O from then on.

use std::{fs::File, io};

use crate::sys::platform;

/// The state for writing a file with direct I/O.
#[derive(Debug)]
pub(super) struct Direct {
    /// The initial file length. Zero padding never extends the file beyond it.
    length: u64,
    /// The end offset of the last write, or `None` before the first and after a failed one.
    written_to: Option<u64>,
    /// The bytes from the last block boundary up to `written_to`, which the next write repeats.
    partial_block: Vec<u8>,
    /// A scratch buffer, one block longer than needed so that an aligned slice fits in it.
    buffer: Vec<u8>,
}

impl Direct {
    /// Enables direct I/O, or returns `None` if the platform or file system does not support it.
    pub(super) fn begin(file: &File) -> Option<Self> {
        let length = file.metadata().ok()?.len();
        platform::file::set_direct(file, true).ok()?;
        Some(Self { length, written_to: None, partial_block: Vec::new(), buffer: Vec::new() })
    }

    /// Switches the file back to buffered I/O.
    pub(super) fn end(self, file: &File) -> io::Result<()> {
        platform::file::set_direct(file, false)
    }

    /// Writes `bytes` at `offset`. Fails with `InvalidInput` if this write cannot use direct I/O.
    pub(super) fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        // The padding must not make the file longer than a buffered write would. Opening the store
        // checks the length of each log file, and would report the extra bytes as corruption.
        if end.next_multiple_of(BLOCK as u64) > self.length.max(end) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut block_at = offset - offset % BLOCK as u64;
        // `partial_block` is valid only for a write that continues the previous one. Taking the
        // offset invalidates it in case this write fails.
        if self.written_to.take() != Some(offset) {
            self.read_partial_block(file, block_at, (offset - block_at) as usize)?;
        }
        for piece in bytes.chunks(PIECE_BYTES) {
            debug_assert!(self.partial_block.len() < BLOCK, "whole blocks are never repeated");
            // Write the repeated bytes, the piece and the padding. The bytes after the last whole
            // block are then repeated by the next piece or write.
            let filled = self.partial_block.len() + piece.len();
            let blocks = aligned(&mut self.buffer, filled.next_multiple_of(BLOCK));
            blocks[..self.partial_block.len()].copy_from_slice(&self.partial_block);
            blocks[self.partial_block.len()..filled].copy_from_slice(piece);
            blocks[filled..].fill(0);
            platform::file::write_all_at(file, blocks, block_at)?;
            let whole = filled - filled % BLOCK;
            blocks[whole..filled].clone_into(&mut self.partial_block);
            block_at += whole as u64;
        }
        self.written_to = Some(end);
        Ok(())
    }

    /// Loads the first `bytes` of the block at offset `block_at` into `partial_block`.
    fn read_partial_block(&mut self, file: &File, block_at: u64, bytes: usize) -> io::Result<()> {
        let block = aligned(&mut self.buffer, BLOCK);
        // If the file ends before the write starts, leave the gap to a buffered write.
        if bytes > 0 && platform::file::read_at(file, block, block_at)? < bytes {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        block[..bytes].clone_into(&mut self.partial_block);
        Ok(())
    }
}

/// Returns a block-aligned slice of `buffer` of length `bytes`, growing the buffer if needed.
fn aligned(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    buffer.resize(buffer.len().max(bytes + BLOCK), 0);
    // The distance from the buffer's address to the next multiple of `BLOCK`.
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK;
    &mut buffer[start..start + bytes]
}

/// A write size that disks handle without a read-modify-write cycle.
const BLOCK: usize = 4096;
/// The maximum data per write call, which bounds the buffer size. Each call waits for the device,
/// so a batch with one value of the default maximum size takes only one.
const PIECE_BYTES: usize = 1_088 << 10;
