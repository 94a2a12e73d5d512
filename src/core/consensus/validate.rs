//! Validation of peer messages before they reach raft (docs/design/raft.md, "Hazards").
//!
//! `validate` is a pure, total function of the local state and the message. The frame's checksum,
//! cluster, sender and receiver have already been checked by `wire` and `node`.
//!
//! In a message, `index` and `log_term` name the entry before those of an append, or the last entry
//! of a candidate.

use raft::eraftpb::MessageType;

use crate::{
    base::{id::NodeId, mutant::Mutant},
    core::wire::{EntryKind, LogEntry, RaftMessage},
};

use super::{
    confirmation::MembershipEntry,
    ended::{ConsensusFault, SafetyViolation},
    membership::Members,
};

/// The local state that a message is validated against.
pub(super) struct LocalState<'a> {
    pub(super) id: NodeId,
    pub(super) term: u64,
    /// Whether this node is the leader in `term`.
    pub(super) is_leader: bool,
    /// The current leader, if known.
    pub(super) leader: Option<NodeId>,
    /// The latest term with a known leader, and that leader.
    pub(super) term_leader: Option<(u64, NodeId)>,
    pub(super) commit: u64,
    pub(super) last_index: u64,
    /// Looks up the term of an entry that is still in memory.
    pub(super) term_at: &'a dyn Fn(u64) -> Option<u64>,
    /// The index and term of the snapshot that the node has *staged*: its data has been received,
    /// verified and stored.
    pub(super) staged: Option<(u64, u64)>,
    /// `false` while a node with a truncated tail catches up.
    pub(super) may_vote: bool,
    /// The one candidate that a node with a truncated tail may still vote for: the leader of the
    /// term in which the node started, which has every entry that the node ever acknowledged.
    pub(super) trusted_candidate: Option<NodeId>,
    /// Whether the node is joining. It has no membership or log yet on which to base a vote.
    pub(super) is_joining: bool,
    /// Whether the node has entries or a snapshot that are not yet durable.
    pub(super) has_unpersisted: bool,
}

/// The result of validating a message.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Verdict {
    Accept(MessageType),
    Reject(Rejected),
    /// The message reveals a fault in the local state.
    End(ConsensusFault),
}

/// The reason why a message was rejected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum Rejected {
    /// The message is valid, but this node cannot use it now.
    #[error("valid, but not usable now: {0}")]
    Ignored(Ignored),
    /// A correct peer would never send this message.
    #[error("misbehaving peer: {0}")]
    Misbehaving(Misbehaving),
}

/// The reason why a valid message is ignored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum Ignored {
    /// The node has stopped, possibly because of this message.
    #[error("Raft has stopped on this member after a fatal error")]
    Ended,
    /// A write of a term, a vote or a snapshot is in flight, during which raft must get no input.
    #[error("a disk write is in flight")]
    BarrierInFlight,
    /// The message is a response from a non-member.
    #[error("the sender is not a member")]
    NotAMember,
    /// The node cannot vote, because it lost a possibly acknowledged tail or is still joining.
    #[error("this member is not allowed to vote")]
    MayNotVote,
    /// The candidate lacks an entry that the anchor's record shows to be committed.
    #[error("the candidate lacks a committed entry")]
    BelowFloor,
    /// The node cannot campaign until its entries are durable.
    #[error("the latest log entries are not durable yet: retry once they are persisted")]
    NotDurable,
    /// The snapshot is not the staged and verified one.
    #[error("the snapshot has not been received and verified")]
    NotStaged,
    /// The snapshot's membership does not include this node.
    #[error("the snapshot's membership does not include this member")]
    NotInSnapshot,
    /// The request to campaign is not from the leader of the current term.
    #[error("the sender is not the leader of the current term")]
    NotTheLeader,
    /// The response belongs to a request from another term.
    #[error("the response belongs to another term")]
    Stale,
    /// raft dropped the message.
    #[error("Raft dropped the message")]
    Dropped,
}

/// A protocol violation in a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum Misbehaving {
    /// The message type is unknown.
    #[error("unknown message type")]
    UnknownKind,
    /// The message type is not allowed between members.
    #[error("forbidden message type")]
    ForbiddenKind,
    /// The sender has this node's own id.
    #[error("the sender has this member's id")]
    FromSelf,
    /// The term is 0, at least 2^62, or at least 2^32 ahead of the local term.
    #[error("term out of range")]
    Term,
    /// An index is at least 2^62.
    #[error("index out of range")]
    Index,
    /// The priority is not 0. Priorities are not used.
    #[error("unexpected election priority")]
    Priority,
    /// The message requests a snapshot, which members never do.
    #[error("the message requests a snapshot, which members never do")]
    RequestSnapshot,
    /// The context is invalid for the message type.
    #[error("unexpected context")]
    Context,
    /// A field is set that the message type does not use.
    #[error("unexpected {0}")]
    Unexpected(&'static str),
    /// The term of the preceding entry is impossible.
    #[error("invalid log term")]
    LogTerm,
    /// The entries have a gap, a decreasing term or a term above the sender's, or are malformed.
    #[error("invalid entries")]
    Entries,
    /// The message acknowledges entries that were never sent.
    #[error("acknowledgement of entries that this leader never sent")]
    Acknowledgement,
    /// The snapshot metadata is missing or invalid.
    #[error("missing or invalid snapshot metadata")]
    Snapshot,
}

/// Validates a message from a peer.
pub(super) fn validate(view: &LocalState<'_>, from: NodeId, message: &RaftMessage) -> Verdict {
    match check(view, from, message) {
        Ok(kind) => Verdict::Accept(kind),
        Err(verdict) => verdict,
    }
}

fn check(
    view: &LocalState<'_>,
    from: NodeId,
    message: &RaftMessage,
) -> Result<MessageType, Verdict> {
    let kind = allowed_kind(message.kind)?;
    check_common(view, from, message)?;
    check_fields(kind, message)?;
    // raft changes no state for a message from an earlier term, so that needs no further checks.
    if message.term >= view.term {
        match kind {
            MessageType::MsgAppend => check_append(view, from, message)?,
            MessageType::MsgHeartbeat => check_heartbeat(view, from, message)?,
            MessageType::MsgSnapshot => check_snapshot(view, from, message)?,
            MessageType::MsgAppendResponse => check_append_response(view, message)?,
            MessageType::MsgTimeoutNow => check_timeout_now(view, from, message)?,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                check_vote_request(view, from, message)?;
            }
            MessageType::MsgRequestPreVoteResponse => check_pre_vote_response(view, message)?,
            _ => {}
        }
    }
    Ok(kind)
}

/// Decodes a message type, and accepts only those that members exchange. raft panics on reads and
/// proposals from peers (P5, P6).
fn allowed_kind(kind: u32) -> Result<MessageType, Verdict> {
    Ok(match kind {
        3 => MessageType::MsgAppend,
        4 => MessageType::MsgAppendResponse,
        5 => MessageType::MsgRequestVote,
        6 => MessageType::MsgRequestVoteResponse,
        7 => MessageType::MsgSnapshot,
        8 => MessageType::MsgHeartbeat,
        9 => MessageType::MsgHeartbeatResponse,
        14 => MessageType::MsgTimeoutNow,
        17 => MessageType::MsgRequestPreVote,
        18 => MessageType::MsgRequestPreVoteResponse,
        // raft has 19 message types. The others are local to a node, or are not used by this crate.
        0..=18 => return Err(misbehaving(Misbehaving::ForbiddenKind)),
        _ => return Err(misbehaving(Misbehaving::UnknownKind)),
    })
}

/// Checks the ranges of the fields that all message types have.
fn check_common(view: &LocalState<'_>, from: NodeId, message: &RaftMessage) -> Result<(), Verdict> {
    require(from != view.id, Misbehaving::FromSelf)?;
    // raft treats term 0 as a local message, which would reset a candidate to term 0 (H1).
    let term = message.term;
    require(term != 0 || Mutant::TermZeroTaken.active(), Misbehaving::Term)?;
    require(term < NUMBER_END, Misbehaving::Term)?;
    require(term.saturating_sub(view.term) < TERMS_AHEAD_END, Misbehaving::Term)?;
    // No entry of the sender can be from a later term than the sender's own.
    let terms = [message.log_term, message.commit_term];
    require(terms.iter().all(|&other| other <= term), Misbehaving::LogTerm)?;
    // `durable` is this crate's own field: the index up to which a leader's log is on its disk.
    let numbers = [message.index, message.commit, message.reject_hint, message.durable];
    require(numbers.iter().all(|&number| number < NUMBER_END), Misbehaving::Index)?;
    require(message.priority == 0, Misbehaving::Priority)?;
    require(message.request_snapshot == 0, Misbehaving::RequestSnapshot)
}

/// Checks that only the fields used by the message type are set.
fn check_fields(kind: MessageType, message: &RaftMessage) -> Result<(), Verdict> {
    use MessageType as M;
    // Each row has a field's name, whether it is set, and the message types that may set it.
    let responses = [M::MsgAppendResponse, M::MsgRequestVoteResponse, M::MsgRequestPreVoteResponse];
    let fields: [(&str, bool, &[M]); 5] = [
        ("entries", !message.entries.is_empty(), &[M::MsgAppend]),
        ("snapshot", message.snapshot.is_some(), &[M::MsgSnapshot]),
        ("reject hint", message.reject_hint != 0, &[M::MsgAppendResponse]),
        ("durable index", message.durable != 0, &[M::MsgAppend, M::MsgHeartbeat]),
        ("reject", message.reject, &responses),
    ];
    for (name, is_set, allowed_kinds) in fields {
        require(!is_set || allowed_kinds.contains(&kind), Misbehaving::Unexpected(name))?;
    }

    // A heartbeat that confirms a read carries the context of that read, and its response repeats
    // it.
    let is_context_valid = match kind {
        M::MsgHeartbeat | M::MsgHeartbeatResponse => {
            matches!(message.context.len(), 0 | READ_CONTEXT_BYTES)
        }
        M::MsgRequestVote => message.context.is_empty() || message.context == *CAMPAIGN_TRANSFER,
        _ => message.context.is_empty(),
    };
    require(is_context_valid, Misbehaving::Context)
}

fn check_append(view: &LocalState<'_>, from: NodeId, message: &RaftMessage) -> Result<(), Verdict> {
    check_leader(view, from, message.term)?;
    // Every log starts after a snapshot with index and term of at least 1 (H12), so an append never
    // follows index 0. raft would treat log term 0 as matching any index beyond the log (H3).
    require(message.index != 0 && message.log_term != 0, Misbehaving::LogTerm)?;
    let mut index = message.index;
    let mut term = message.log_term;
    check_committed(view, from, index, term)?;
    for entry in &message.entries {
        let follows = entry.index == index + 1 && entry.index < NUMBER_END;
        let in_term = entry.term >= term && entry.term <= message.term;
        require(follows && in_term && is_decodable(entry), Misbehaving::Entries)?;
        index = entry.index;
        term = entry.term;
        check_committed(view, from, index, term)?;
    }
    Ok(())
}

fn check_heartbeat(
    view: &LocalState<'_>,
    from: NodeId,
    message: &RaftMessage,
) -> Result<(), Verdict> {
    check_leader(view, from, message.term)?;
    let commit = message.commit;
    let last_index = view.last_index;
    // A heartbeat's commit index never exceeds what this node has acknowledged. A higher one
    // therefore shows a loss of entries. That is fatal unless `may_vote` is `false`: a node with a
    // truncated tail knows of its loss, and catches up.
    if commit > last_index && view.may_vote {
        let leader = from;
        return Err(Verdict::End(ConsensusFault::LogLost { leader, commit, last_index }));
    }
    Ok(())
}

fn check_snapshot(
    view: &LocalState<'_>,
    from: NodeId,
    message: &RaftMessage,
) -> Result<(), Verdict> {
    check_leader(view, from, message.term)?;
    let Some(meta) = &message.snapshot else {
        return Err(misbehaving(Misbehaving::Snapshot));
    };
    let in_range = (1..NUMBER_END).contains(&meta.index) && (1..=message.term).contains(&meta.term);
    require(in_range, Misbehaving::Snapshot)?;
    let Some(members) = Members::of_snapshot(meta) else {
        return Err(misbehaving(Misbehaving::Snapshot));
    };

    // raft would ignore such a snapshot (L2).
    if !members.contains(view.id) {
        return Err(ignored(Ignored::NotInSnapshot));
    }
    check_committed(view, from, meta.index, meta.term)?;
    // The message carries no data, so the node must already have the snapshot.
    if view.staged != Some((meta.index, meta.term)) {
        return Err(ignored(Ignored::NotStaged));
    }
    Ok(())
}

/// Checks that a follower acknowledges only entries that this leader has.
fn check_append_response(view: &LocalState<'_>, message: &RaftMessage) -> Result<(), Verdict> {
    let of_this_term = view.is_leader && message.term == view.term;
    let known = message.index <= view.last_index && message.commit <= view.last_index;
    require(!of_this_term || known, Misbehaving::Acknowledgement)
}

/// Checks a request to campaign at once, which is the last step of a leadership transfer. raft
/// would obey it from any peer (L5).
fn check_timeout_now(
    view: &LocalState<'_>,
    from: NodeId,
    message: &RaftMessage,
) -> Result<(), Verdict> {
    if message.term != view.term || view.leader != Some(from) || view.is_leader {
        return Err(ignored(Ignored::NotTheLeader));
    }
    if view.is_joining || !view.may_vote {
        return Err(ignored(Ignored::MayNotVote));
    }
    // raft panics if it wins an election with entries that are not durable (C4).
    if view.has_unpersisted {
        return Err(ignored(Ignored::NotDurable));
    }
    Ok(())
}

fn check_vote_request(
    view: &LocalState<'_>,
    from: NodeId,
    message: &RaftMessage,
) -> Result<(), Verdict> {
    // Every log has at least the bootstrap snapshot, and a candidate's term is new, so no entry has
    // that term yet.
    let has_valid_log_end =
        message.index > 0 && message.log_term > 0 && message.log_term < message.term;
    require(has_valid_log_end, Misbehaving::LogTerm)?;
    if view.is_joining || !(view.may_vote || view.trusted_candidate == Some(from)) {
        return Err(ignored(Ignored::MayNotVote));
    }
    Ok(())
}

fn check_pre_vote_response(view: &LocalState<'_>, message: &RaftMessage) -> Result<(), Verdict> {
    // A granted pre-vote names the term that the candidate would enter. raft counts it regardless
    // of that term, even one from an earlier campaign.
    if !message.reject && message.term != view.term + 1 {
        return Err(ignored(Ignored::Stale));
    }
    Ok(())
}

/// Checks that a term has only one leader (H6).
fn check_leader(view: &LocalState<'_>, from: NodeId, term: u64) -> Result<(), Verdict> {
    match view.term_leader {
        Some((known_term, known)) if known_term == term && known != from => {
            let divergence = SafetyViolation::TwoLeaders { term, known, other: from };
            Err(Verdict::End(ConsensusFault::Divergence(divergence)))
        }
        _ => Ok(()),
    }
}

/// Checks that the leader's log does not conflict with a locally committed entry.
fn check_committed(
    view: &LocalState<'_>,
    leader: NodeId,
    index: u64,
    leader_term: u64,
) -> Result<(), Verdict> {
    if index > view.commit {
        return Ok(());
    }
    match (view.term_at)(index) {
        Some(local_term) if local_term != leader_term => {
            let divergence = SafetyViolation::Committed { index, local_term, leader_term, leader };
            Err(Verdict::End(ConsensusFault::Divergence(divergence)))
        }
        _ => Ok(()),
    }
}

/// Returns `true` if the entry can be decoded. Every member applies a committed entry, so a
/// malformed one must be rejected before it is appended.
fn is_decodable(entry: &LogEntry) -> bool {
    match entry.kind {
        EntryKind::Normal => true,
        EntryKind::Membership => {
            // An entry without data changes nothing when it is applied.
            entry.data.is_empty() || MembershipEntry::decode(entry.data.clone()).is_some()
        }
    }
}

fn require(holds: bool, otherwise: Misbehaving) -> Result<(), Verdict> {
    if holds { Ok(()) } else { Err(misbehaving(otherwise)) }
}

fn misbehaving(reason: Misbehaving) -> Verdict {
    Verdict::Reject(Rejected::Misbehaving(reason))
}

fn ignored(reason: Ignored) -> Verdict {
    Verdict::Reject(Rejected::Ignored(reason))
}

/// Returns whether `message` is a request for a vote or a pre-vote.
pub(crate) fn asks_for_vote(message: &RaftMessage) -> bool {
    message.kind == MessageType::MsgRequestVote as u32
        || message.kind == MessageType::MsgRequestPreVote as u32
}

/// Returns whether `message` is a step of a leadership transfer.
pub(crate) fn is_transfer(message: &RaftMessage) -> bool {
    message.kind == MessageType::MsgTimeoutNow as u32
        || (message.kind == MessageType::MsgRequestVote as u32
            && message.context == *CAMPAIGN_TRANSFER)
}

/// The exclusive upper bound for terms and indexes, so that arithmetic cannot overflow (P9).
pub(super) const NUMBER_END: u64 = 1 << 62;
/// The exclusive upper bound on how far a peer's term may be ahead of the local term. Terms never
/// decrease, so one faulty message could otherwise use up all terms below [`NUMBER_END`].
const TERMS_AHEAD_END: u64 = 1 << 32;
/// The size of the context that identifies a read index request.
const READ_CONTEXT_BYTES: usize = 16;
/// The context that raft sets on vote requests during a leadership transfer.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";
