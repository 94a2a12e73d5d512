//! The frames that members exchange, and their codec (docs/design/frames.md, "The header").
//!
//! Invariant: a frame is fully validated before it is used, and bytes from a peer never reach
//! raft's own protobuf parser.
//!
//! Two other formats share the transport with frames, and are told apart by their magic numbers:
//! the pieces of a large frame (`fragment`), and the messages with which a stopping host asks
//! whether the other voters are up (`report`).

mod body;
mod entry;
mod fragment;
mod message;
mod opening;
mod permit;
#[cfg(feature = "driver")]
mod report;

use bytes::{Buf, BufMut, Bytes};
use thiserror::Error;

pub use self::entry::{EntryKind, HardState, LogEntry};
#[cfg(feature = "driver")]
pub(crate) use self::report::ReportMessage;
pub(crate) use self::{
    body::{Body, ChangeAsk, ChangeRefusal, Chunk, DigestReport, Forward, MARKS_MAX, PeerProbe},
    entry::ENTRIES_MAX,
    fragment::{Fragment, MISSING_MAX, Split},
    message::{RaftMessage, SnapshotMeta},
    opening::{DurablePromise, Hello, Opening, Openings, Pin, Refusal},
    permit::{PermitNotice, PermitPromise},
};
use crate::base::{
    config::{SIZE_BYTES_MAX, TXN_OPS_MAX},
    id::{Boot, ClusterId, Incarnation, NodeId, StoreId},
    op::Txn,
};

/// A validated frame.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Frame {
    pub(crate) cluster: ClusterId,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    /// The sender's store and its boot, by which the receiver detects a wiped or rolled-back
    /// member.
    pub(crate) incarnation: Incarnation,
    pub(crate) body: Body,
}

/// An error from decoding a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The frame is truncated or has trailing bytes.
    #[error("frame length mismatch: expected {expected} bytes, got {actual}")]
    Length {
        /// The length declared by the header, or the header size if the header itself is truncated.
        expected: usize,
        /// The number of bytes received.
        actual: usize,
    },
    /// The frame exceeds the maximum length.
    #[error("frame of {actual} bytes exceeds the limit of {max}")]
    TooLong {
        /// The number of bytes received.
        actual: usize,
        /// The maximum length.
        max: usize,
    },
    /// The frame does not start with the magic number.
    #[error("invalid frame magic number")]
    Magic,
    /// The frame has an unsupported format version.
    #[error("unsupported frame format version {actual}; this release supports {}", FRAME_VERSION)]
    Version {
        /// The version in the frame.
        actual: u16,
    },
    /// The checksum does not match.
    #[error("frame checksum mismatch")]
    Checksum,
    /// A field has an invalid value.
    #[error("invalid frame field `{field}`")]
    Field {
        /// The name of the field.
        field: &'static str,
    },
}

impl Frame {
    /// Encodes the frame, copying its payload once.
    pub(crate) fn encode(&self) -> Bytes {
        // The buffer is a `Vec`, because prost writes varints byte by byte, which is several times
        // slower with a `BytesMut`.
        let mut out = Vec::with_capacity(HEADER_BYTES + self.body.estimated_len());
        out.put_slice(MAGIC);
        out.put_u16_le(FRAME_VERSION);
        out.put_u16_le(self.body.kind());
        out.put_slice(self.cluster.as_bytes());
        out.put_u64_le(self.from.as_u64());
        out.put_u64_le(self.to.as_u64());
        out.put_slice(self.incarnation.store.as_bytes());
        out.put_u64_le(self.incarnation.boot.counter);
        out.put_u64_le(self.incarnation.boot.nonce);
        // The length of the body and the checksum are filled in below.
        out.put_u64_le(0);
        self.body.encode(&mut out);

        let body_bytes = u32::try_from(out.len() - HEADER_BYTES).unwrap_or(u32::MAX);
        out[BODY_LENGTH_OFFSET..CHECKSUM_OFFSET].copy_from_slice(&body_bytes.to_le_bytes());
        let crc = checksum(&out);
        out[CHECKSUM_OFFSET..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        out.into()
    }

    /// Decodes and validates a frame from a peer, rejecting frames longer than `bytes_max`.
    pub(crate) fn decode(bytes: &Bytes, bytes_max: usize) -> Result<Self, FrameError> {
        let actual = bytes.len();
        if actual > bytes_max {
            return Err(FrameError::TooLong { actual, max: bytes_max });
        }
        if actual < HEADER_BYTES {
            return Err(FrameError::Length { expected: HEADER_BYTES, actual });
        }

        let mut head = &bytes[..HEADER_BYTES];
        let mut magic = [0; 4];
        head.copy_to_slice(&mut magic);
        if magic != *MAGIC {
            return Err(FrameError::Magic);
        }
        let version = head.get_u16_le();
        if version != FRAME_VERSION {
            return Err(FrameError::Version { actual: version });
        }

        let kind = head.get_u16_le();
        let mut cluster = [0; 16];
        head.copy_to_slice(&mut cluster);
        let from = NodeId::new(head.get_u64_le()).ok_or(FrameError::Field { field: "from" })?;
        let to = NodeId::new(head.get_u64_le()).ok_or(FrameError::Field { field: "to" })?;
        let mut store = [0; 16];
        head.copy_to_slice(&mut store);
        let boot = Boot { counter: head.get_u64_le(), nonce: head.get_u64_le() };

        let expected = HEADER_BYTES.saturating_add(head.get_u32_le() as usize);
        if expected != actual {
            return Err(FrameError::Length { expected, actual });
        }
        if head.get_u32_le() != checksum(bytes) {
            return Err(FrameError::Checksum);
        }

        Ok(Self {
            cluster: ClusterId::from_bytes(cluster),
            from,
            to,
            incarnation: Incarnation { store: StoreId::from_bytes(store), boot },
            body: Body::decode(kind, bytes.slice(HEADER_BYTES..))?,
        })
    }
}

/// Returns the checksum of a whole frame, which covers all bytes except the checksum's own field.
fn checksum(frame: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&frame[..CHECKSUM_OFFSET]), &frame[HEADER_BYTES..])
}

/// Returns an upper bound for the size of a log entry with its headers, if all members have these
/// limits. An entry holds one large command (`pending_bytes_max`), the commands of one forwarded
/// message (`message_bytes_max`), or a batch of up to `entry_bytes_max`.
pub(crate) fn record_bytes_max(limits: &crate::base::config::Limits) -> usize {
    let command_bytes = limits.pending_bytes_max.min(COMMAND_BYTES_MAX);
    // The last term is a generous allowance for the headers and fields around the commands.
    command_bytes.max(limits.message_bytes_max).max(limits.entry_bytes_max)
        + 8 * ITEM_OVERHEAD_BYTES
}

/// The size of the frame header.
pub(crate) const HEADER_BYTES: usize = 80;
/// The positions of the header's last two fields.
const BODY_LENGTH_OFFSET: usize = 72;
const CHECKSUM_OFFSET: usize = 76;
/// The maximum frame size under any configuration, since sender and receiver may have different
/// limits. It fits the largest command, plus an allowance of 16 fields for the entry, the Raft
/// message and the header around it.
pub(crate) const FRAME_BYTES_MAX: usize = COMMAND_BYTES_MAX + 16 * ITEM_OVERHEAD_BYTES;
/// The maximum command size: its payloads and paths, and the encoding overhead of the maximum
/// numbers of guards and operations.
pub(crate) const COMMAND_BYTES_MAX: usize =
    COMMAND_NAMES_MAX + (Txn::GUARDS_MAX + TXN_OPS_MAX as usize) * ITEM_OVERHEAD_BYTES;
/// The maximum size of the payloads and paths in a command. Beyond the largest payload, it has room
/// for three paths of 4,096 bytes in each of 64 guards and 4,096 operations. The limits allow more
/// of each, but this bound on their total is fixed, because every member must be able to decode the
/// command.
pub(crate) const COMMAND_NAMES_MAX: usize = SIZE_BYTES_MAX + (64 + 4096) * 3 * 4096;
/// An upper bound on the encoding overhead of a field or an item.
const ITEM_OVERHEAD_BYTES: usize = 128;
/// The version of the frame format.
pub(crate) const FRAME_VERSION: u16 = 1;
const MAGIC: &[u8; 4] = b"QRF1";
