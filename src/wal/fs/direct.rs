//! Writes that go past the page cache (docs/design/storage.md, "Direct I/O").
//!
//! They are whole blocks, from memory that is aligned to one: each begins with what the write
//! before it has put into its first block, as a page of the cache would, and ends with zeros.

use std::{fs::File, io, os::unix::fs::FileExt};

use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

/// What it takes to write a file directly.
#[derive(Debug)]
pub(super) struct Direct {
    /// The zeros after a write never make the file longer than this.
    length: u64,
    /// Where the last write ended, unless it failed.
    end: Option<u64>,
    /// What stands before `end` in its block.
    head: Vec<u8>,
    /// A block longer than what is used of it, so that this can be aligned.
    buffer: Vec<u8>,
}

impl Direct {
    /// `None` where the system or the file system has no direct I/O.
    pub(super) fn begin(file: &File) -> Option<Self> {
        let length = file.metadata().ok()?.len();
        fcntl_setfl(file, fcntl_getfl(file).ok()? | FLAG?).ok()?;
        Some(Self { length, end: None, head: Vec::new(), buffer: Vec::new() })
    }

    /// The file goes through the cache again.
    pub(super) fn end(self, file: &File) -> io::Result<()> {
        Ok(fcntl_setfl(file, fcntl_getfl(file)? - FLAG.unwrap_or(OFlags::empty()))?)
    }

    /// `InvalidInput` says that this write cannot be a direct one.
    pub(super) fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        if end.next_multiple_of(BLOCK as u64) > self.length.max(end) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut block_at = offset - offset % BLOCK as u64;
        if self.end.take() != Some(offset) {
            self.read_head(file, block_at, (offset - block_at) as usize)?;
        }
        for piece in bytes.chunks(PIECE_BYTES) {
            let filled = self.head.len() + piece.len();
            let blocks = aligned(&mut self.buffer, filled.next_multiple_of(BLOCK));
            blocks[..self.head.len()].copy_from_slice(&self.head);
            blocks[self.head.len()..filled].copy_from_slice(piece);
            blocks[filled..].fill(0);
            file.write_all_at(blocks, block_at)?;
            let whole = filled - filled % BLOCK;
            blocks[whole..filled].clone_into(&mut self.head);
            block_at += whole as u64;
        }
        self.end = Some(end);
        Ok(())
    }

    fn read_head(&mut self, file: &File, block_at: u64, bytes: usize) -> io::Result<()> {
        let block = aligned(&mut self.buffer, BLOCK);
        if bytes > 0 && file.read_at(block, block_at)? < bytes {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        block[..bytes].clone_into(&mut self.head);
        Ok(())
    }
}

/// So many bytes of `buffer`, from an address that is a multiple of a block.
fn aligned(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    buffer.resize(buffer.len().max(bytes + BLOCK), 0);
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK;
    &mut buffer[start..start + bytes]
}

/// Disks take a write of this size without reading first.
const BLOCK: usize = 4096;
/// Bounds the buffer.
const PIECE_BYTES: usize = 256 << 10;
#[cfg(target_os = "linux")]
const FLAG: Option<OFlags> = Some(OFlags::DIRECT);
#[cfg(not(target_os = "linux"))]
const FLAG: Option<OFlags> = None;
