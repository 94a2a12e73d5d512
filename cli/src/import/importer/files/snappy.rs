//! Decodes the format of Java's `SnappyOutputStream`: a header, then length-prefixed blocks.

use std::io::{self, Cursor, Read};

pub(crate) struct Snappy<R> {
    from: R,
    /// The current block, decompressed.
    block: Cursor<Vec<u8>>,
}

impl<R: Read> Snappy<R> {
    pub(crate) fn new(mut from: R) -> io::Result<Self> {
        // The magic number is followed by two version numbers, which are not checked.
        let mut head = [0; 16];
        from.read_exact(&mut head)?;
        if !head.starts_with(MAGIC) {
            return Err(io::Error::other("invalid Snappy stream header"));
        }
        Ok(Self { from, block: Cursor::default() })
    }

    /// Reads the next block. Returns an empty block at the end of the stream.
    fn next(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        // The stream may end before a length, but not within one.
        if self.from.read(&mut length[..1])? == 0 {
            return Ok(Vec::new());
        }
        self.from.read_exact(&mut length[1..])?;
        let mut packed = Vec::new();
        (&mut self.from).take(u32::from_be_bytes(length).into()).read_to_end(&mut packed)?;
        if snap::raw::decompress_len(&packed)? > BLOCK_BYTES_MAX {
            return Err(io::Error::other("a compressed block is too long"));
        }
        Ok(snap::raw::Decoder::new().decompress_vec(&packed)?)
    }
}

impl<R: Read> Read for Snappy<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.position() == self.block.get_ref().len() as u64 {
            self.block = Cursor::new(self.next()?);
        }
        self.block.read(buffer)
    }
}

const MAGIC: &[u8] = b"\x82SNAPPY\0";
/// This keeps a corrupt length from exhausting the memory. ZooKeeper writes blocks of 32 KiB.
const BLOCK_BYTES_MAX: usize = 1 << 20;
