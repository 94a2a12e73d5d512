//! The wire representation of Raft messages and snapshot metadata.

use bytes::{Buf, Bytes};
use prost::{
    Message as _,
    encoding::{WireType, encode_key, encode_varint, encoded_len_varint},
};

use super::{FrameError, LogEntry};
use crate::base::{config::MEMBERS_MAX, item::put_delimited, proto};

/// A Raft message between members. The fields without a comment are those of raft-rs's
/// `eraftpb::Message`, and have the same meaning.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct RaftMessage {
    /// The numeric `eraftpb::MessageType`. `consensus` checks that the type is allowed.
    pub(crate) kind: u32,
    pub(crate) term: u64,
    pub(crate) log_term: u64,
    pub(crate) index: u64,
    pub(crate) commit: u64,
    pub(crate) commit_term: u64,
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) snapshot: Option<SnapshotMeta>,
    pub(crate) reject: bool,
    pub(crate) reject_hint: u64,
    pub(crate) context: Bytes,
    pub(crate) priority: i64,
    pub(crate) request_snapshot: u64,
    /// In a leader's message, the index up to which its log is durable. If the leader's store later
    /// lacks these entries, the recipient knows that it has been rolled back.
    pub(crate) durable: u64,
    /// In a leader's message, the index after which some member lacks entries, or 0 if unknown.
    /// Followers retain the later entries for that member too, because one of them may lead next.
    pub(crate) needed_after: u64,
}

/// The index and term of a snapshot, and the voters and learners at that index.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SnapshotMeta {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// The voter ids, in ascending order.
    pub(crate) voters: Vec<u64>,
    /// The learner ids, in ascending order.
    pub(crate) learners: Vec<u64>,
}

impl RaftMessage {
    /// Estimates the encoded size of the entries, with a rough 40 bytes for the other fields of
    /// each. A wrong estimate only costs time.
    pub(super) fn entries_len(&self) -> usize {
        self.entries.iter().map(|entry| entry.data.len() + 40).sum()
    }

    /// Encodes the message, writing entries directly into `out` so that their data is copied once.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let proto = proto::RaftRecord {
            kind: self.kind,
            term: self.term,
            log_term: self.log_term,
            index: self.index,
            commit: self.commit,
            commit_term: self.commit_term,
            entries: Bytes::new(),
            snapshot: self.snapshot.as_ref().map(SnapshotMeta::to_proto),
            reject: self.reject,
            reject_hint: self.reject_hint,
            context: self.context.clone(),
            priority: self.priority,
            request_snapshot: self.request_snapshot,
            durable: self.durable,
            needed_after: self.needed_after,
        };
        proto.encode_raw(out);
        if self.entries.is_empty() {
            return;
        }

        // Protobuf allows fields in any order, so the omitted `entries` can follow the others.
        let protos: Vec<proto::LogRecord> = self.entries.iter().map(LogEntry::to_proto).collect();
        let sizes = protos.iter().map(proto::LogRecord::encoded_len);
        let bytes: usize = sizes.map(|size| size + encoded_len_varint(size as u64)).sum();
        encode_key(RAFT_ENTRIES_TAG, WireType::LengthDelimited, out);
        encode_varint(bytes as u64, out);
        for proto in &protos {
            put_delimited(out, proto);
        }
    }

    pub(super) fn from_proto(proto: proto::RaftRecord) -> Result<Self, FrameError> {
        Ok(Self {
            kind: proto.kind,
            term: proto.term,
            log_term: proto.log_term,
            index: proto.index,
            commit: proto.commit,
            commit_term: proto.commit_term,
            entries: LogEntry::decode_all(proto.entries)?,
            snapshot: proto.snapshot.map(SnapshotMeta::from_proto).transpose()?,
            reject: proto.reject,
            reject_hint: proto.reject_hint,
            context: proto.context,
            priority: proto.priority,
            request_snapshot: proto.request_snapshot,
            durable: proto.durable,
            needed_after: proto.needed_after,
        })
    }
}

impl SnapshotMeta {
    pub(crate) fn to_proto(&self) -> proto::SnapshotMeta {
        proto::SnapshotMeta {
            index: self.index,
            term: self.term,
            voters: ids_to_bytes(&self.voters),
            learners: ids_to_bytes(&self.learners),
        }
    }

    pub(crate) fn from_proto(proto: proto::SnapshotMeta) -> Result<Self, FrameError> {
        Ok(Self {
            index: proto.index,
            term: proto.term,
            voters: ids_from_bytes(&proto.voters)?,
            learners: ids_from_bytes(&proto.learners)?,
        })
    }
}

fn ids_to_bytes(ids: &[u64]) -> Bytes {
    ids.iter().flat_map(|id| id.to_le_bytes()).collect::<Vec<u8>>().into()
}

/// Decodes 8-byte member ids, limited to the maximum cluster size.
fn ids_from_bytes(bytes: &[u8]) -> Result<Vec<u64>, FrameError> {
    if !bytes.len().is_multiple_of(8) || bytes.len() / 8 > MEMBERS_MAX {
        return Err(FrameError::Field { field: "node ids" });
    }
    Ok(bytes.chunks_exact(8).map(|mut id| id.get_u64_le()).collect())
}

/// The field number of `RaftRecord.entries` in proto/quorate.proto.
const RAFT_ENTRIES_TAG: u32 = 7;
