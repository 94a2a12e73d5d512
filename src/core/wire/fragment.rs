//! The pieces of a frame that exceeds the transport's size limit, and their encoding
//! (docs/design/frames.md, "Fragments").

use std::borrow::Cow;

use bytes::{Buf, BufMut, Bytes};

use super::{FRAME_BYTES_MAX, FrameError};
use crate::base::{
    collections::{Key, Wide},
    config::FRAME_LIMIT_MIN,
    id::NodeId,
};

/// A message of the fragmentation protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Fragment {
    /// One piece of a frame.
    Piece { frame: Split, index: u32, bytes: Bytes },
    /// A request to resend the pieces with these indexes.
    Missing { id: u64, indexes: Vec<u32> },
}

/// The identity of a split frame, and the sizes that determine its pieces.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Split {
    pub(crate) id: u64,
    pub(crate) frame_bytes: usize,
    /// The size of each piece except the last.
    piece_bytes: usize,
}

impl Key for (NodeId, Split) {
    type Repr = Wide;

    fn repr(&self) -> Cow<'_, Wide> {
        Cow::Owned((
            self.0.as_u64(),
            self.1.id,
            self.1.frame_bytes as u64,
            self.1.piece_bytes as u64,
        ))
    }
}

impl Key for (Split, u32) {
    type Repr = Wide;

    fn repr(&self) -> Cow<'_, Wide> {
        Cow::Owned((self.0.id, self.0.frame_bytes as u64, self.0.piece_bytes as u64, self.1.into()))
    }
}

impl Split {
    /// Splits a frame of `frame_bytes` into messages of at most `message_bytes_max`.
    pub(crate) fn new(id: u64, frame_bytes: usize, message_bytes_max: usize) -> Self {
        Self { id, frame_bytes, piece_bytes: message_bytes_max - PIECE_HEADER_BYTES }
    }

    /// Marks the frame as one whose pieces must be requested, by making its even id odd.
    pub(crate) fn pulled(self) -> Self {
        Self { id: self.id | 1, ..self }
    }

    /// Returns whether the id says that the pieces must be requested.
    pub(crate) fn is_marked_pulled(&self) -> bool {
        self.id % 2 == 1
    }

    pub(crate) fn piece_bytes(&self) -> usize {
        self.piece_bytes
    }

    /// Returns the number of pieces.
    pub(crate) fn pieces(&self) -> u32 {
        self.frame_bytes.div_ceil(self.piece_bytes) as u32
    }

    /// Returns the position of a piece in the frame, or `None` if there is no such piece.
    pub(crate) fn range(&self, index: u32) -> Option<std::ops::Range<usize>> {
        if index >= self.pieces() {
            return None;
        }
        let start = index as usize * self.piece_bytes;
        Some(start..self.frame_bytes.min(start + self.piece_bytes))
    }
}

impl Fragment {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Piece { frame, index, bytes } => {
                out.reserve_exact(PIECE_HEADER_BYTES + bytes.len());
                out.put_slice(PIECE_MAGIC);
                out.put_u64_le(frame.id);
                out.put_u32_le(frame.frame_bytes as u32);
                out.put_u32_le(frame.piece_bytes as u32);
                out.put_u32_le(*index);
                out.put_slice(bytes);
            }
            Self::Missing { id, indexes } => {
                out.put_slice(MISSING_MAGIC);
                out.put_u64_le(*id);
                for index in indexes {
                    out.put_u32_le(*index);
                }
            }
        }
        out.into()
    }

    /// Decodes and validates a message. Returns `None` if it is not part of this protocol.
    pub(crate) fn decode(message: &Bytes) -> Result<Option<Self>, FrameError> {
        let decoded = match message.first_chunk() {
            Some(PIECE_MAGIC) => Self::decode_piece(message.slice(4..)),
            Some(MISSING_MAGIC) => Self::decode_missing(&message[4..]),
            _ => return Ok(None),
        };
        decoded.map(Some).ok_or(FrameError::Field { field: "fragment" })
    }

    fn decode_piece(mut bytes: Bytes) -> Option<Self> {
        let id = bytes.try_get_u64_le().ok()?;
        let frame_bytes = bytes.try_get_u32_le().ok()? as usize;
        let piece_bytes = bytes.try_get_u32_le().ok()? as usize;
        let index = bytes.try_get_u32_le().ok()?;

        // No sender has a limit below `FRAME_LIMIT_MIN`, or splits a frame that fits in one piece.
        let valid_sizes = FRAME_LIMIT_MIN - PIECE_HEADER_BYTES..frame_bytes;
        if frame_bytes > FRAME_BYTES_MAX || !valid_sizes.contains(&piece_bytes) {
            return None;
        }
        let frame = Split { id, frame_bytes, piece_bytes };
        if frame.range(index)?.len() != bytes.len() {
            return None;
        }
        Some(Self::Piece { frame, index, bytes })
    }

    fn decode_missing(mut bytes: &[u8]) -> Option<Self> {
        let id = bytes.try_get_u64_le().ok()?;
        if !bytes.len().is_multiple_of(4) || bytes.len() / 4 > MISSING_MAX {
            return None;
        }
        let indexes = bytes.chunks(4).map(|mut chunk| chunk.get_u32_le()).collect();
        Some(Self::Missing { id, indexes })
    }
}

/// The maximum number of pieces in one request, which fits the smallest size limit.
pub(crate) const MISSING_MAX: usize = 32;
const PIECE_HEADER_BYTES: usize = 24;
const PIECE_MAGIC: &[u8; 4] = b"QRG1";
const MISSING_MAGIC: &[u8; 4] = b"QRR1";
