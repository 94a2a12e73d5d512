//! Conversions between this crate's wire types and raft's.
//!
//! Payloads are moved, not copied. raft's own protobuf parser never sees bytes from a peer.

use raft::eraftpb;

use crate::{
    base::id::NodeId,
    core::wire::{ENTRIES_MAX, EntryKind, HardState, LogEntry, RaftMessage, SnapshotMeta},
};

use super::{codec, membership::Members};

/// Returns whether `message` extends a follower's log.
pub(crate) fn is_append(message: &RaftMessage) -> bool {
    has_kind(message, eraftpb::MessageType::MsgAppend)
}

pub(super) fn has_kind(message: &RaftMessage, kind: eraftpb::MessageType) -> bool {
    message.kind == kind as u32
}

/// Converts a validated peer message to a raft message.
///
/// `priority` and `request_snapshot` are not copied, because validation has shown them to be 0.
pub(super) fn incoming(
    kind: eraftpb::MessageType,
    from: NodeId,
    to: NodeId,
    message: RaftMessage,
) -> eraftpb::Message {
    let mut out = eraftpb::Message::default();
    out.set_msg_type(kind);
    out.from = from.as_u64();
    out.to = to.as_u64();
    out.term = message.term;
    out.log_term = message.log_term;
    out.index = message.index;
    out.commit = message.commit;
    out.commit_term = message.commit_term;
    out.reject = message.reject;
    out.reject_hint = message.reject_hint;
    codec::set_context(&mut out, message.context);
    if !message.entries.is_empty() {
        let entries = message.entries.into_iter().map(entry_to_raft).collect();
        codec::set_entries(&mut out, entries);
    }
    if let Some(meta) = message.snapshot {
        out.set_snapshot(snapshot_to_raft(&meta));
    }
    out
}

/// Converts a raft message for sending, dropping it if the receiver is not a valid id.
///
/// Appends are split at `bytes_max`, and at the `ENTRIES_MAX` entries that a frame may hold,
/// because raft merges appends to one peer without a limit.
pub(super) fn outgoing(
    mut message: eraftpb::Message,
    bytes_max: usize,
    out: &mut Vec<(NodeId, RaftMessage)>,
) {
    let Some(to) = NodeId::new(message.to) else {
        return;
    };
    let entries: Vec<LogEntry> = message.take_entries().into_iter().map(entry_from_raft).collect();
    let snapshot = if message.has_snapshot() {
        Some(snapshot_from_raft(message.get_snapshot().get_metadata()))
    } else {
        None
    };
    let header = RaftMessage {
        kind: message.get_msg_type() as u32,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        commit_term: message.commit_term,
        entries: Vec::new(),
        snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: codec::take_context(&mut message),
        priority: message.priority,
        request_snapshot: message.request_snapshot,
        // raft does not have these two fields. `output.rs` sets them in a leader's messages: the
        // index up to which its log is durable, and the one after which some member lacks entries.
        durable: 0,
        needed_after: 0,
    };

    let bytes: usize = entries.iter().map(|entry| entry.data.len() + ENTRY_OVERHEAD).sum();
    if bytes <= bytes_max && entries.len() <= ENTRIES_MAX {
        out.push((to, RaftMessage { entries, ..header }));
    } else {
        split_append(to, &header, entries, bytes_max, out);
    }
}

/// Distributes `entries` over consecutive appends with the other fields of `header`. An entry that
/// is larger than `bytes_max` gets an append of its own.
fn split_append(
    to: NodeId,
    header: &RaftMessage,
    entries: Vec<LogEntry>,
    bytes_max: usize,
    out: &mut Vec<(NodeId, RaftMessage)>,
) {
    let mut part = header.clone();
    let mut part_bytes = 0;
    for entry in entries {
        let bytes = entry.data.len() + ENTRY_OVERHEAD;
        let is_full = part_bytes + bytes > bytes_max || part.entries.len() == ENTRIES_MAX;
        if is_full {
            if let Some(last) = part.entries.last() {
                // Each append names the entry that precedes it, which the follower checks.
                let next = RaftMessage { index: last.index, log_term: last.term, ..header.clone() };
                out.push((to, std::mem::replace(&mut part, next)));
                part_bytes = 0;
            }
        }
        part_bytes += bytes;
        part.entries.push(entry);
    }
    out.push((to, part));
}

pub(super) fn entry_to_raft(entry: LogEntry) -> eraftpb::Entry {
    let mut out = eraftpb::Entry::default();
    out.set_entry_type(match entry.kind {
        EntryKind::Normal => eraftpb::EntryType::EntryNormal,
        EntryKind::Membership => eraftpb::EntryType::EntryConfChange,
    });
    out.term = entry.term;
    out.index = entry.index;
    codec::set_data(&mut out, entry.data);
    out
}

pub(super) fn entry_from_raft(mut entry: eraftpb::Entry) -> LogEntry {
    let kind = match entry.get_entry_type() {
        eraftpb::EntryType::EntryNormal => EntryKind::Normal,
        eraftpb::EntryType::EntryConfChange | eraftpb::EntryType::EntryConfChangeV2 => {
            EntryKind::Membership
        }
    };
    LogEntry::new(entry.index, entry.term, kind, codec::take_data(&mut entry))
}

pub(super) fn hard_state_to_raft(state: HardState) -> eraftpb::HardState {
    let mut out = eraftpb::HardState::default();
    out.set_term(state.term);
    out.set_vote(state.vote);
    out.set_commit(state.commit);
    out
}

pub(super) fn snapshot_to_raft(meta: &SnapshotMeta) -> eraftpb::Snapshot {
    let mut out = eraftpb::Snapshot::default();
    let metadata = out.mut_metadata();
    metadata.index = meta.index;
    metadata.term = meta.term;
    let conf = metadata.mut_conf_state();
    conf.set_voters(meta.voters.clone());
    conf.set_learners(meta.learners.clone());
    out
}

pub(super) fn snapshot_from_raft(metadata: &eraftpb::SnapshotMetadata) -> SnapshotMeta {
    SnapshotMeta {
        index: metadata.index,
        term: metadata.term,
        voters: ascending(metadata.get_conf_state().get_voters()),
        learners: ascending(metadata.get_conf_state().get_learners()),
    }
}

/// Sorts ids that raft has collected from a hash table, so that their order is deterministic.
fn ascending(ids: &[u64]) -> Vec<u64> {
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    ids
}

/// Returns the metadata of a snapshot at `index` and `term` with the given membership.
pub(super) fn meta(index: u64, term: u64, members: &Members) -> SnapshotMeta {
    SnapshotMeta { index, term, voters: members.voters.clone(), learners: members.learners.clone() }
}

/// The bytes that an entry takes besides its data, in memory and on the wire, rounded up.
pub(super) const ENTRY_OVERHEAD: usize = 64;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn payloads_move_and_are_not_copied() {
        let data = Bytes::from(vec![7; 4096]);
        let at = data.as_ptr();
        let message = RaftMessage {
            // The number of `MsgAppend`.
            kind: 3,
            entries: vec![LogEntry::new(2, 1, EntryKind::Normal, data)],
            ..RaftMessage::default()
        };
        let [one, two] = [1, 2].map(|id| NodeId::new(id).unwrap());
        let raft = incoming(eraftpb::MessageType::MsgAppend, one, two, message);
        assert_eq!(raft.entries[0].data.as_ptr(), at);
        let mut out = Vec::new();
        outgoing(raft, 1 << 20, &mut out);
        assert_eq!(out[0].1.entries[0].data.as_ptr(), at);
    }

    #[test]
    fn a_long_append_is_cut_into_appends_that_fit_together() {
        let mut raft = eraftpb::Message::default();
        raft.set_msg_type(eraftpb::MessageType::MsgAppend);
        // An append of the entries 5 to 24 to member 2, which follow entry 4 of term 3. Their terms
        // vary, so that each part must name another term for its preceding entry.
        (raft.to, raft.term, raft.index, raft.log_term) = (2, 9, 4, 3);
        let entries = (5..25)
            .map(|index| {
                let data = Bytes::from(vec![0; 300]);
                entry_to_raft(LogEntry::new(index, index / 2, EntryKind::Normal, data))
            })
            .collect();
        codec::set_entries(&mut raft, entries);
        let mut out = Vec::new();
        outgoing(raft, 1024, &mut out);
        // Each of the 20 entries counts as 300 + 64 bytes, so two fit into 1,024.
        assert_eq!(out.len(), 10);
        let (mut index, mut term) = (4, 3);
        for (_, part) in &out {
            assert_eq!((part.index, part.log_term), (index, term));
            let bytes: usize = part.entries.iter().map(|e| e.data.len()).sum();
            assert!(bytes <= 1024 && !part.entries.is_empty());
            for entry in &part.entries {
                assert_eq!(entry.index, index + 1);
                (index, term) = (entry.index, entry.term);
            }
        }
        assert_eq!(index, 24);
    }

    #[test]
    fn an_append_has_no_more_entries_than_a_frame_may_hold() {
        let mut raft = eraftpb::Message::default();
        raft.set_msg_type(eraftpb::MessageType::MsgAppend);
        raft.to = 2;
        let entry = |index| entry_to_raft(LogEntry::new(index, 1, EntryKind::Normal, Bytes::new()));
        codec::set_entries(&mut raft, (1..=ENTRIES_MAX as u64 + 1).map(entry).collect());
        let mut out = Vec::new();
        outgoing(raft, usize::MAX, &mut out);
        let counts: Vec<usize> = out.iter().map(|(_, part)| part.entries.len()).collect();
        assert_eq!(counts, [ENTRIES_MAX, 1]);
    }
}
