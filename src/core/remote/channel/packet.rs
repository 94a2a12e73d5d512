//! The messages of a channel, and their encoding (docs/design/remote.md,
//! "Over a message transport").

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};

use crate::base::config::FRAME_LIMIT_MIN;

/// One message of the transport.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Packet {
    /// A client requests a channel, and names the size limit of its transport.
    Open { nonce: u64, bytes_max: usize },
    /// The member has chosen the channel's token, and the lower of the two limits.
    Accept { nonce: u64, bytes_max: usize, token: u64 },
    /// Either side has closed the channel, or the member does not know the token.
    Close { token: u64 },
    /// An acknowledgement, with or without a segment.
    Data { token: u64, ack: Ack, segment: Option<FrameSegment> },
}

/// The segments that a receiver has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ack {
    /// The first segment that has not been consumed. The segment window begins there.
    pub(super) next: u64,
    /// One bit for each segment from `next` on, which is set if the receiver has it.
    received: [u8; WINDOW_SEGMENTS / 8],
}

/// A part of a frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FrameSegment {
    pub(super) number: u64,
    pub(super) bytes: Bytes,
    pub(super) ends_frame: bool,
}

impl Packet {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_slice(MAGIC);
        // The checksum is filled in at the end.
        out.put_u32_le(0);
        match self {
            &Self::Open { nonce, bytes_max } => {
                out.put_u8(OPEN);
                out.put_u64_le(nonce);
                out.put_u32_le(bytes_max.min(PACKET_BYTES_MAX) as u32);
            }
            &Self::Accept { nonce, bytes_max, token } => {
                out.put_u8(ACCEPT);
                out.put_u64_le(nonce);
                out.put_u32_le(bytes_max.min(PACKET_BYTES_MAX) as u32);
                out.put_u64_le(token);
            }
            &Self::Close { token } => {
                out.put_u8(CLOSE);
                out.put_u64_le(token);
            }
            Self::Data { token, ack, segment } => {
                out.put_u8(match segment {
                    None => ACK,
                    Some(FrameSegment { ends_frame: false, .. }) => DATA,
                    Some(FrameSegment { ends_frame: true, .. }) => LAST_DATA,
                });
                out.put_u64_le(*token);
                out.put_u64_le(ack.next);
                out.put_slice(&ack.received);
                if let Some(segment) = segment {
                    out.put_u64_le(segment.number);
                    out.put_slice(&segment.bytes);
                }
            }
        }
        let checksum = crc32c::crc32c(&out[CHECKSUM.end..]);
        out[CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
        out.into()
    }

    /// Returns `None` if the message is not a valid packet.
    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        if message.len() > PACKET_BYTES_MAX {
            return None;
        }
        let mut rest = message.strip_prefix(MAGIC)?;
        if rest.try_get_u32_le().ok()? != crc32c::crc32c(rest) {
            return None;
        }

        let kind = rest.try_get_u8().ok()?;
        let nonce_or_token = rest.try_get_u64_le().ok()?;
        Some(match kind {
            OPEN => Self::Open { nonce: nonce_or_token, bytes_max: size_limit(&mut rest)? },
            ACCEPT => Self::Accept {
                nonce: nonce_or_token,
                bytes_max: size_limit(&mut rest)?,
                token: rest.try_get_u64_le().ok()?,
            },
            CLOSE => Self::Close { token: nonce_or_token },
            ACK => {
                Self::Data { token: nonce_or_token, ack: Ack::decode(&mut rest)?, segment: None }
            }
            DATA | LAST_DATA => {
                let ack = Ack::decode(&mut rest)?;
                let segment = FrameSegment {
                    number: rest.try_get_u64_le().ok()?,
                    // Copied, because the message may keep a much larger buffer alive.
                    bytes: Bytes::copy_from_slice(rest),
                    ends_frame: kind == LAST_DATA,
                };
                Self::Data { token: nonce_or_token, ack, segment: Some(segment) }
            }
            _ => return None,
        })
    }
}

impl Ack {
    /// Creates an acknowledgement. The `received` numbers must be within the segment window.
    pub(super) fn new(next: u64, received: impl Iterator<Item = u64>) -> Self {
        let mut ack = Self { next, ..Self::default() };
        for offset in received.map(|number| (number - next) as usize) {
            ack.received[offset / 8] |= 1 << (offset % 8);
        }
        ack
    }

    /// Returns whether the receiver has the segment `number`, or has consumed it.
    pub(super) fn covers(&self, number: u64) -> bool {
        let Some(offset) = number.checked_sub(self.next) else { return true };
        offset < WINDOW_SEGMENTS as u64
            && self.received[offset as usize / 8] & (1 << (offset % 8)) != 0
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let mut ack = Self { next: rest.try_get_u64_le().ok()?, ..Self::default() };
        rest.try_copy_to_slice(&mut ack.received).ok()?;
        Some(ack)
    }
}

/// Reads a size limit. Returns `None` if it is missing or out of range. The minimum ensures that a
/// packet has room for data after its header.
fn size_limit(rest: &mut &[u8]) -> Option<usize> {
    let bytes = rest.try_get_u32_le().ok()? as usize;
    if !(FRAME_LIMIT_MIN..=PACKET_BYTES_MAX).contains(&bytes) {
        return None;
    }
    Some(bytes)
}

/// The size of the *segment window*: the number of segments that may be sent and not yet consumed.
pub(super) const WINDOW_SEGMENTS: usize = 256;
/// The size of a data packet without its segment's bytes.
pub(super) const HEADER_BYTES: usize = 65;
/// The largest packet, which is used unless the transport has a lower limit. A receiver buffers up
/// to `WINDOW_SEGMENTS` packets.
pub(super) const PACKET_BYTES_MAX: usize = 8 << 10;
/// The first bytes of every packet, which tell it from the frames between members.
const MAGIC: &[u8; 4] = b"QRC1";
/// The position of the checksum, which covers all bytes after it.
const CHECKSUM: Range<usize> = 4..8;

// The kinds of packets.
const OPEN: u8 = 1;
const ACCEPT: u8 = 2;
const CLOSE: u8 = 3;
const ACK: u8 = 4;
const DATA: u8 = 5;
/// Like `DATA`, for the last segment of a frame.
const LAST_DATA: u8 = 6;
