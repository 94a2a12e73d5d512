//! Frames on a byte stream: a prefix with the length and its check, then the frame.
//!
//! Reading slices frames out of large blocks, without a copy of their own; writing gathers many
//! frames into few slices. Works on `Read` and `Write`, and knows no socket.
//!
//! Invariant: no more is allocated for a frame than twice what came of it, above `EAGER_BYTES`.

use std::{
    io::{self, IoSlice, Read, Write},
    ops::Range,
};

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

/// Cuts a stream into frames.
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

    /// Reads once; 0 is the end of the stream.
    pub(crate) fn fill(&mut self, stream: &mut impl Read) -> io::Result<usize> {
        if self.block.len() - self.filled < READ_BYTES_MIN {
            self.grow();
        }
        let count = stream.read(&mut self.block[self.filled..])?;
        self.filled += count;
        Ok(count)
    }

    /// The next whole frame; an empty one is a probe.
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

    fn length(&self) -> Result<Option<usize>, StreamFault> {
        if self.filled < PREFIX_BYTES {
            return Ok(None);
        }
        let prefix = self.block.first_chunk();
        prefix.map(|prefix| length_of(*prefix, self.frame_bytes_max)).transpose()
    }

    /// Makes room: for the frame under way as far as it may be trusted, or for a whole block.
    fn grow(&mut self) {
        let wanted = self.length().ok().flatten().unwrap_or(0) + PREFIX_BYTES;
        let trusted = EAGER_BYTES.max(self.filled * 2);
        let size = wanted.min(trusted).max(BLOCK_BYTES) + READ_BYTES_MIN;
        // The room is taken back in place when nobody holds a frame of it any more.
        self.block.truncate(self.filled);
        self.block.reserve(size - self.filled);
        self.block.resize(size, 0);
    }
}

/// Why a stream of frames cannot go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub(crate) enum StreamFault {
    #[error("the prefix of a frame is damaged")]
    Prefix,
    #[error("a frame has at most {max} bytes, not {actual}")]
    TooLong { actual: usize, max: usize },
}

/// Frames that leave together.
#[derive(Debug, Default)]
pub(crate) struct FrameBatch {
    /// Prefixes, and the frames that are cheaper to copy than to point at.
    scratch: Vec<u8>,
    large: Vec<Bytes>,
    parts: Vec<Part>,
    bytes: usize,
    count: usize,
    /// Frames without probes.
    frames: usize,
    /// Bytes that have left, with prefixes.
    written: usize,
}

#[derive(Debug)]
enum Part {
    Scratch(Range<usize>),
    Large(usize),
}

impl FrameBatch {
    pub(crate) fn push(&mut self, frame: Bytes) {
        self.count += 1;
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

    /// Whether it is worth a system call of its own.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES || self.parts.len() >= BATCH_PARTS || self.count >= BATCH_FRAMES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Frames in it, without probes.
    pub(super) fn frames(&self) -> usize {
        self.frames
    }

    /// Bytes of the frames in it, without prefixes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether some of it has left: nothing can be added then.
    pub(crate) fn is_begun(&self) -> bool {
        self.written > 0
    }

    /// Writes as much as the stream takes; returns whether that was all.
    pub(crate) fn write_to(&mut self, stream: &mut impl Write) -> io::Result<bool> {
        while self.written < self.bytes + self.count * PREFIX_BYTES {
            let slice = |part: &Part| match part {
                Part::Scratch(range) => &self.scratch[range.clone()],
                Part::Large(at) => &self.large[*at][..],
            };
            let mut slices: Vec<_> = self.parts.iter().map(|it| IoSlice::new(slice(it))).collect();
            let mut rest = &mut slices[..];
            IoSlice::advance_slices(&mut rest, self.written);
            match stream.write_vectored(rest) {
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
        (self.bytes, self.count, self.frames, self.written) = (0, 0, 0, 0);
    }
}

/// What stands before a frame: its length, and the check of that.
pub(super) fn prefix_of(length: usize) -> [u8; PREFIX_BYTES] {
    let length = u32::try_from(length).expect("what is sent is below the limit of a frame");
    let mut prefix = [0; PREFIX_BYTES];
    prefix[..4].copy_from_slice(&length.to_le_bytes());
    prefix[4..].copy_from_slice(&check(length).to_le_bytes());
    prefix
}

/// The length of the frame behind a prefix.
pub(super) fn length_of(prefix: [u8; PREFIX_BYTES], max: usize) -> Result<usize, StreamFault> {
    let mut prefix = &prefix[..];
    let length = prefix.get_u32_le();
    if prefix.get_u32_le() != check(length) {
        return Err(StreamFault::Prefix);
    }
    let actual = length as usize;
    if actual > max { Err(StreamFault::TooLong { actual, max }) } else { Ok(actual) }
}

/// The check of a length: a stream that lost its step is noticed at once.
fn check(length: u32) -> u32 {
    crc32c::crc32c(&length.to_le_bytes())
}

pub(super) const PREFIX_BYTES: usize = 8;
/// What is read at once, and what a frame that is kept can pin in memory at most.
const BLOCK_BYTES: usize = 64 << 10;
/// Room below which a read is not worth its system call.
const READ_BYTES_MIN: usize = 4 << 10;
/// What is allocated for a frame before any of it came.
const EAGER_BYTES: usize = 1 << 20;
/// Frames up to here are copied beside their prefix.
const COPY_BYTES_MAX: usize = 2 << 10;
const BATCH_BYTES: usize = 1 << 20;
/// Below the 1,024 slices that systems take at once.
const BATCH_PARTS: usize = 512;
const BATCH_FRAMES: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes and gives at most `step` bytes a call.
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

    fn frames() -> Vec<Bytes> {
        let sizes = [0, 1, 300, 2_048, 2_049, 65_536, 7, 150 << 10, 3 << 20, 0, 5];
        let bytes = |(at, size): (usize, &usize)| Bytes::from(vec![at as u8 + 1; *size]);
        sizes.iter().enumerate().map(bytes).collect()
    }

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
    fn round_trips_in_steps_of_any_size() {
        for step in [1, 7, 4_096, 100_000, 10 << 20] {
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
        let (actual, max) = (150 << 10, 100_000);
        assert_eq!(fault, StreamFault::TooLong { actual, max });
        assert!(reader.block.capacity() < 1 << 20);
    }

    #[test]
    fn a_claimed_length_alone_allocates_little() {
        let length = 60_u32 << 20;
        let mut bytes = length.to_le_bytes().to_vec();
        bytes.extend_from_slice(&check(length).to_le_bytes());
        bytes.extend_from_slice(&[7; 100_000]);
        let mut stream = Trickle { bytes, at: 0, step: 10 << 20 };
        let mut reader = FrameReader::new(64 << 20);
        while reader.fill(&mut stream).expect("a vector never fails") > 0 {
            assert_eq!(reader.next(), Ok(None));
        }
        assert!(reader.block.capacity() <= EAGER_BYTES + (128 << 10));
    }

    #[test]
    fn notices_lost_bytes() {
        let mut stream = stream(10 << 20);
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
