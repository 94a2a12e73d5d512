//! Raft log entries and hard state.

use std::fmt;

use bytes::{Buf, Bytes};
use prost::Message as _;

use super::FrameError;
use crate::base::proto;

/// An entry of the replicated log.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogEntry {
    /// The index of the entry, starting at 1.
    pub index: u64,
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The kind of entry.
    pub kind: EntryKind,
    /// The payload, which is opaque to the log.
    pub data: Bytes,
}

impl LogEntry {
    /// Creates an entry.
    pub fn new(index: u64, term: u64, kind: EntryKind, data: Bytes) -> Self {
        Self { index, term, kind, data }
    }
}

impl fmt::Debug for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The data is omitted, because it can contain the hashes of passwords.
        f.debug_struct("LogEntry")
            .field("index", &self.index)
            .field("term", &self.term)
            .field("kind", &self.kind)
            .field("data_bytes", &self.data.len())
            .finish_non_exhaustive()
    }
}

/// The kind of a log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum EntryKind {
    /// A batch of commands, or an empty entry.
    Normal,
    /// A membership change.
    Membership,
}

/// The Raft state that a member must persist: current term, vote and commit index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct HardState {
    /// The latest term that the member has seen.
    pub term: u64,
    /// The id of the candidate that the member voted for in that term, or 0 if it has not voted.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

impl HardState {
    /// Creates a hard state.
    pub fn new(term: u64, vote: u64, commit: u64) -> Self {
        Self { term, vote, commit }
    }
}

impl LogEntry {
    pub(super) fn to_proto(&self) -> proto::LogRecord {
        let kind = match self.kind {
            EntryKind::Normal => 0,
            EntryKind::Membership => 1,
        };
        proto::LogRecord { kind, term: self.term, index: self.index, data: self.data.clone() }
    }

    /// Decodes a sequence of length-delimited entries.
    pub(super) fn decode_all(mut bytes: Bytes) -> Result<Vec<Self>, FrameError> {
        let mut entries = Vec::new();
        while bytes.has_remaining() {
            // An empty item takes 1 byte on the wire but 56 in memory, so limit the count too.
            if entries.len() == ENTRIES_MAX {
                return Err(FrameError::Field { field: "number of entries" });
            }
            let proto = proto::LogRecord::decode_length_delimited(&mut bytes)
                .map_err(|_| FrameError::Field { field: "entries" })?;
            let kind = match proto.kind {
                0 => EntryKind::Normal,
                1 => EntryKind::Membership,
                _ => {
                    return Err(FrameError::Field { field: "kind of entry" });
                }
            };
            entries.push(Self::new(proto.index, proto.term, kind, proto.data));
        }
        Ok(entries)
    }
}

/// The maximum number of entries in one message. It keeps the decoded vector below 1 MiB, including
/// spare capacity.
pub(crate) const ENTRIES_MAX: usize = 8_192;
