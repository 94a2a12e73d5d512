//! Framing on a byte stream (docs/design/frames.md, "Over TCP").
//!
//! The reader slices frames out of large blocks without copying them, and the writer gathers many
//! frames into a few slices. Both work on any `Read` or `Write`.
//!
//! Invariant: above `EAGER_BYTES`, the buffer for a frame is at most twice the bytes received, plus
//! `READ_BYTES_MIN`.
//!
//! The checksum of a frame's length immediately detects a stream that has lost track of the frame
//! boundaries.

use std::{
    io::{self, IoSlice, Read, Write},
    ops::Range,
};

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

/// A buffer that splits a byte stream into frames.
#[derive(Debug)]
pub(crate) struct FrameReader {
    /// Initialised to its full length; the first `filled` bytes came from the stream.
    block: BytesMut,
    filled: usize,
    frame_bytes_max: usize,
}

impl FrameReader {
    pub(crate) fn new(frame_bytes_max: usize) -> Self {
        Self { block: BytesMut::new(), filled: 0, frame_bytes_max }
    }

    /// Reads once. Returns 0 at the end of the stream.
    pub(crate) fn fill(&mut self, stream: &mut impl Read) -> io::Result<usize> {
        if self.block.len() - self.filled < READ_BYTES_MIN {
            self.grow();
        }
        let count = stream.read(&mut self.block[self.filled..])?;
        self.filled += count;
        debug_assert!(self.filled <= self.block.len(), "a read stays within the block");
        Ok(count)
    }

    /// Returns the next complete frame. An empty frame is a liveness probe.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, StreamFault> {
        let Some(length) = self.length()? else {
            return Ok(None);
        };
        if self.filled < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.block.advance(PREFIX_BYTES);
        let frame = self.block.split_to(length).freeze();
        self.filled -= PREFIX_BYTES + length;
        Ok(Some(frame))
    }

    /// Returns `true` if bytes have been read that [`next`](Self::next) has not returned.
    pub(super) fn has_remainder(&self) -> bool {
        self.filled > 0
    }

    /// Returns the length of the next frame, or `None` until its prefix has arrived.
    fn length(&self) -> Result<Option<usize>, StreamFault> {
        if self.filled < PREFIX_BYTES {
            return Ok(None);
        }
        let prefix = self.block.first_chunk();
        prefix.map(|prefix| length_of(*prefix, self.frame_bytes_max)).transpose()
    }

    /// Grows the buffer to a whole block, or towards the current frame's size within the invariant.
    fn grow(&mut self) {
        // An invalid prefix counts as no length here, and `next` reports it.
        let wanted = self.length().ok().flatten().unwrap_or(0) + PREFIX_BYTES;
        // A peer must not cause a large allocation merely by announcing a large frame.
        let allowed = EAGER_BYTES.max(self.filled * 2);
        let size = wanted.min(allowed).max(BLOCK_BYTES) + READ_BYTES_MIN;
        // This reuses the allocation if no frame still refers to it.
        self.block.truncate(self.filled);
        self.block.reserve(size - self.filled);
        self.block.resize(size, 0);
    }
}

/// A fatal framing error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub(crate) enum StreamFault {
    #[error("corrupt frame length prefix")]
    Prefix,
    #[error("frame of {actual} bytes exceeds the limit of {max} bytes")]
    TooLong { actual: usize, max: usize },
}

/// Frames that are written together.
#[derive(Debug, Default)]
pub(crate) struct FrameBatch {
    /// The prefixes, and the frames that are cheaper to copy than to reference.
    scratch: Vec<u8>,
    /// The frames that are written from their own buffers.
    large: Vec<Bytes>,
    /// The slices of the write, in order.
    parts: Vec<Part>,
    /// The total size of the frames, excluding prefixes.
    bytes: usize,
    /// The number of frames, including probes. Each has one prefix.
    prefixes: usize,
    /// The number of frames, excluding probes.
    frames: usize,
    /// The number of bytes written, including prefixes.
    written: usize,
}

/// One slice of a vectored write.
#[derive(Debug)]
enum Part {
    /// A range of `FrameBatch::scratch`.
    Scratch(Range<usize>),
    /// An index into `FrameBatch::large`.
    Large(usize),
}

impl FrameBatch {
    pub(crate) fn push(&mut self, frame: Bytes) {
        debug_assert!(!self.is_begun(), "a partly written batch takes no further frames");
        self.prefixes += 1;
        self.frames += usize::from(!frame.is_empty());
        self.bytes += frame.len();
        let start = self.scratch.len();
        self.scratch.extend_from_slice(&prefix_of(frame.len()));
        let copied = frame.len() <= COPY_BYTES_MAX;
        if copied {
            self.scratch.extend_from_slice(&frame);
        }
        let end = self.scratch.len();
        match self.parts.last_mut() {
            Some(Part::Scratch(range)) => range.end = end,
            _ => self.parts.push(Part::Scratch(start..end)),
        }
        if !copied {
            self.parts.push(Part::Large(self.large.len()));
            self.large.push(frame);
        }
    }

    /// Returns whether the batch is large enough for a system call of its own.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
            || self.parts.len() >= BATCH_PARTS
            || self.prefixes >= BATCH_FRAMES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.prefixes == 0
    }

    /// Returns the number of frames, excluding probes.
    pub(super) fn frames(&self) -> usize {
        self.frames
    }

    /// Returns the total size of the frames, excluding prefixes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the batch is partly written, in which case no frames may be added.
    pub(crate) fn is_begun(&self) -> bool {
        self.written > 0
    }

    /// Writes as much as the stream accepts. Returns whether the batch is completely written.
    pub(crate) fn write_to(&mut self, stream: &mut impl Write) -> io::Result<bool> {
        while self.written < self.bytes + self.prefixes * PREFIX_BYTES {
            let slice = |part: &Part| match part {
                Part::Scratch(range) => &self.scratch[range.clone()],
                Part::Large(at) => &self.large[*at][..],
            };
            // Small frames make up a single part, which needs no list of slices.
            let written = if let [only] = &self.parts[..] {
                stream.write(&slice(only)[self.written..])
            } else {
                let mut slices: Vec<_> =
                    self.parts.iter().map(|part| IoSlice::new(slice(part))).collect();
                let mut rest = &mut slices[..];
                IoSlice::advance_slices(&mut rest, self.written);
                stream.write_vectored(rest)
            };
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    pub(crate) fn clear(&mut self) {
        self.scratch.clear();
        self.large.clear();
        self.parts.clear();
        self.bytes = 0;
        self.prefixes = 0;
        self.frames = 0;
        self.written = 0;
    }
}

/// Encodes the prefix of a frame: its length and the CRC of the length.
pub(super) fn prefix_of(length: usize) -> [u8; PREFIX_BYTES] {
    let length = u32::try_from(length).expect("outgoing frames are within the size limit");
    let mut prefix = [0; PREFIX_BYTES];
    prefix[..4].copy_from_slice(&length.to_le_bytes());
    prefix[4..].copy_from_slice(&length_crc(length).to_le_bytes());
    prefix
}

/// Decodes and checks the frame length in a prefix.
pub(super) fn length_of(prefix: [u8; PREFIX_BYTES], max: usize) -> Result<usize, StreamFault> {
    let mut prefix = &prefix[..];
    let length = prefix.get_u32_le();
    if prefix.get_u32_le() != length_crc(length) {
        return Err(StreamFault::Prefix);
    }
    let actual = length as usize;
    if actual > max { Err(StreamFault::TooLong { actual, max }) } else { Ok(actual) }
}

/// Returns the CRC of a length, which detects a desynchronized stream immediately.
fn length_crc(length: u32) -> u32 {
    crc32c::crc32c(&length.to_le_bytes())
}

/// The length (4 bytes) and its CRC (4 bytes), both little-endian.
pub(super) const PREFIX_BYTES: usize = 8;
/// The size of a block, excluding `READ_BYTES_MIN`, unless a frame needs a larger one. A read
/// fills at most one block, and a retained frame, however small, keeps its whole block in memory.
const BLOCK_BYTES: usize = 64 << 10;
/// The least free space that is worth a read system call.
const READ_BYTES_MIN: usize = 4 << 10;
/// The most that is allocated for a frame before any of it has arrived.
const EAGER_BYTES: usize = 1 << 20;
/// Frames up to this size are copied next to their prefix.
const COPY_BYTES_MAX: usize = 2 << 10;
/// The size at which a batch is full. The batch takes no further frames beyond it.
const BATCH_BYTES: usize = 1 << 20;
/// The number of slices at which a batch is full. A vectored write takes at most 1,024.
const BATCH_PARTS: usize = 512;
/// The number of frames at which a batch is full, however small they are.
const BATCH_FRAMES: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream that reads and writes at most `step` bytes per call.
    struct Trickle {
        bytes: Vec<u8>,
        at: usize,
        step: usize,
    }

    impl Read for Trickle {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = self.step.min(buffer.len()).min(self.bytes.len() - self.at);
            buffer[..count].copy_from_slice(&self.bytes[self.at..][..count]);
            self.at += count;
            Ok(count)
        }
    }

    impl Write for Trickle {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = self.step.min(bytes.len());
            self.bytes.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns frames with distinct contents. Their sizes include probes, both sides of
    /// `COPY_BYTES_MAX`, a whole block, and one above `EAGER_BYTES`.
    fn frames() -> Vec<Bytes> {
        let sizes = [0, 1, 300, 2_048, 2_049, 65_536, 7, 150 << 10, 3 << 20, 0, 5];
        let bytes = |(at, size): (usize, &usize)| Bytes::from(vec![at as u8 + 1; *size]);
        sizes.iter().enumerate().map(bytes).collect()
    }

    /// Returns a stream to which all `frames` have been written, in steps of `step` bytes.
    fn stream(step: usize) -> Trickle {
        let mut stream = Trickle { bytes: Vec::new(), at: 0, step };
        let mut batch = FrameBatch::default();
        for frame in frames() {
            batch.push(frame);
        }
        assert!(batch.write_to(&mut stream).expect("a vector never fails"));
        stream
    }

    #[test]
    #[ignore = "slow"]
    fn round_trips_in_steps_of_any_size() {
        for step in [1, 7, 4_096, 100_000, 10 << 20] {
            // Only the reader takes single bytes.
            let mut stream = stream(if step == 1 { 100 } else { step });
            stream.step = step;
            let mut reader = FrameReader::new(4 << 20);
            let mut found = Vec::new();
            while reader.fill(&mut stream).expect("a vector never fails") > 0 {
                while let Some(frame) = reader.next().expect("the stream is right") {
                    found.push(frame);
                }
            }
            assert_eq!(found, frames(), "step {step}");
        }
    }

    #[test]
    fn refuses_a_long_frame_before_it_allocates() {
        let mut stream = stream(10 << 20);
        let mut reader = FrameReader::new(100_000);
        let fault = loop {
            assert!(reader.fill(&mut stream).expect("a vector never fails") > 0);
            let mut next = reader.next();
            while let Ok(Some(_)) = next {
                next = reader.next();
            }
            if let Err(fault) = next {
                break fault;
            }
        };
        // This is the first of the `frames` that exceeds the limit.
        let (actual, max) = (150 << 10, 100_000);
        assert_eq!(fault, StreamFault::TooLong { actual, max });
        assert!(reader.block.capacity() < 1 << 20);
    }

    #[test]
    fn a_claimed_length_alone_allocates_little() {
        // The prefix announces 60 MiB, of which only 100,000 bytes arrive.
        let length = 60_u32 << 20;
        let mut bytes = length.to_le_bytes().to_vec();
        bytes.extend_from_slice(&length_crc(length).to_le_bytes());
        bytes.extend_from_slice(&[7; 100_000]);
        let mut stream = Trickle { bytes, at: 0, step: 10 << 20 };
        let mut reader = FrameReader::new(64 << 20);
        while reader.fill(&mut stream).expect("a vector never fails") > 0 {
            assert_eq!(reader.next(), Ok(None));
        }
        // The margin covers `READ_BYTES_MIN`, and spare capacity of the buffer.
        assert!(reader.block.capacity() <= EAGER_BYTES + (128 << 10));
    }

    #[test]
    fn notices_lost_bytes() {
        let mut stream = stream(10 << 20);
        // Skip the first byte of the first prefix.
        stream.at = 1;
        let mut reader = FrameReader::new(4 << 20);
        reader.fill(&mut stream).expect("a vector never fails");
        assert_eq!(reader.next(), Err(StreamFault::Prefix));
    }

    #[test]
    fn small_frames_share_one_slice() {
        let mut batch = FrameBatch::default();
        for _ in 0..1_000 {
            batch.push(Bytes::from(vec![1; 300]));
        }
        assert_eq!(batch.parts.len(), 1);
        assert_eq!((batch.frames(), batch.bytes()), (1_000, 300_000));
        batch.clear();
        assert!(batch.is_empty());
    }
}
