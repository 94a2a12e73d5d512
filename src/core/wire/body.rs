//! Frame bodies: one variant for each kind of message between members.
//!
//! A `context` is an id that the sender of a request chooses, and that the response repeats. Each
//! variant has a number, its *kind*, which must never change, because members of other releases
//! rely on it.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{
    DurablePromise, FrameError, Hello, PermitNotice, PermitPromise, Pin, RaftMessage, Refusal,
};
use crate::base::{
    config::MEMBERS_MAX,
    id::{Lineage, NodeId, Zxid},
    proto,
};

/// The message in a frame.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Body {
    /// The handshake that a member sends after each boot, or the response to one.
    Hello(Hello),
    /// The rejection of the receiver's store, boot or id.
    Refused {
        reason: Refusal,
        /// The store and the boot that the sender has recorded for the receiver, if any.
        known: Option<Pin>,
        /// The term, vote and entry that an earlier boot of the receiver had reported as durable,
        /// so that the receiver can check whether it has lost them. All zeros unless the rejected
        /// frame is from a later boot than the recorded one.
        promise: DurablePromise,
        /// The boot nonce in the rejected frame, so that a process ignores the rejection of another
        /// one with its id, such as a copy.
        answers: Option<u64>,
    },
    /// A message of the Raft protocol.
    Raft(RaftMessage),
    /// Commands forwarded to the leader for its next entry.
    Forward(Forward),
    /// A request for the commit index that a linearizable read must wait for.
    ReadIndex {
        context: [u8; 16],
        /// Whether the request may wait until the leader has another reason to confirm its
        /// leadership with a quorum.
        is_deferrable: bool,
        /// The sender's statement that it has restarted its wait for an automatic recovery, which
        /// puts that recovery off. It is sent only if the leader has asked for one.
        promise: Option<PermitPromise>,
    },
    /// The leader's response to the [`ReadIndex`](Self::ReadIndex) with the same `context`.
    ReadIndexReply {
        context: [u8; 16],
        index: u64,
        term: u64,
        /// Set while the entries after `index` fail to commit: the size of the largest of them. The
        /// receiver then reports that it is not ready, and names this size.
        stalled_bytes: Option<u64>,
        /// With automatic recovery, the time for which the leader may still serve.
        permit: Option<PermitNotice>,
    },
    /// The leader's offer of a snapshot, because it no longer has the entries that are needed.
    SnapshotOffer { index: u64, term: u64 },
    /// A request for the chunk at `offset` of an offered snapshot.
    SnapshotPull { index: u64, term: u64, offset: u64 },
    /// The response to a [`SnapshotPull`](Self::SnapshotPull).
    SnapshotChunk(Chunk),
    /// A report that the sender has pulled a whole snapshot, verified it and made it durable, but
    /// has not installed it yet.
    SnapshotStaged { index: u64, term: u64, crc: u32 },
    /// The digest of the sender's state, by which divergence is detected.
    DigestReport(DigestReport),
    /// A request for a [`DigestReport`], once the receiver has applied the entry at `index`.
    DigestAsk { index: u64 },
    /// A request for the receiver's *marks*: the digest of its state after each transaction whose
    /// zxid is above `after`. They show at which transaction two states have diverged.
    MarksAsk { after: Zxid },
    /// The response to a [`MarksAsk`](Self::MarksAsk).
    Marks {
        after: Zxid,
        /// Pairs of zxid and digest, in ascending order. All zxids are greater than `after`.
        items: Vec<(Zxid, u64)>,
    },
    /// A request for the receiver's state as of the entry at `index` or a later one, from a member
    /// whose own state has diverged.
    StateAsk { index: u64 },
    /// The response to a [`StateAsk`](Self::StateAsk). The state can be pulled like a snapshot.
    StateOffer { index: u64, term: u64 },
    /// A request that the leader change the membership.
    ChangeAsk(ChangeAsk),
    /// A report that the leader has not proposed the change with this `context`, and never will. A
    /// `ChangeAsk` has its context inside the data of its entry.
    ChangeRefused {
        context: [u8; 16],
        /// The reason, or `None` if the rejection is temporary and the request can be retried.
        why: Option<ChangeRefusal>,
    },
    /// A request that the leader transfer leadership to the voter `to`.
    TransferAsk {
        to: NodeId,
        term: u64,
        /// A sequence number, shared with [`Forward`].
        number: u64,
    },
    /// The sender's lineage and state, for a peer that need not be a member of the same cluster.
    PeerProbe(PeerProbe),
}

/// The sender's lineage and state, for a configured peer that need not be a member of the same
/// cluster (docs/design/identity.md, "Configured peers").
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PeerProbe {
    /// The id of the sender's history, by which two clusters of the same name are told apart.
    pub(crate) lineage: Lineage,
    pub(crate) is_response: bool,
    /// Whether the sender's cluster began with a backup.
    pub(crate) is_restored: bool,
    /// Whether the sender is empty and waits to be added to a cluster.
    pub(crate) is_joining: bool,
    /// Whether the sender is empty and will not bootstrap a cluster, because it has met one.
    pub(crate) only_joins: bool,
    /// Whether the sender is an empty founder that has been asked to found the cluster.
    pub(crate) asks_to_found: bool,
    /// Whether the sender knows of no leader.
    pub(crate) lacks_leader: bool,
    /// Whether the sender leads, and will not promote the receiver, a learner, by itself.
    pub(crate) keeps_learner: bool,
}

/// A member's state digest after applying an entry (docs/design/divergence.md, "Comparing").
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DigestReport {
    pub(crate) index: u64,
    /// The version of the digest algorithm. Digests of different versions are not comparable.
    pub(crate) version: u32,
    pub(crate) digest: u64,
}

/// Commands that a member forwards to the leader for its next entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Forward {
    /// The length-delimited commands.
    pub(crate) commands: Bytes,
    /// The leader's term. The commands are accepted only in this term.
    pub(crate) term: u64,
    /// A sequence number that increases with each `Forward`, `ChangeAsk` and `TransferAsk` within
    /// one boot of the sender, by which the leader recognizes a duplicate.
    pub(crate) number: u64,
}

/// A membership change request from a member to the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChangeAsk {
    /// The data of the entry to propose.
    pub(crate) change: Bytes,
    /// The leader's term. The request is accepted only in this term.
    pub(crate) term: u64,
    /// A sequence number, shared with [`Forward`].
    pub(crate) number: u64,
    /// Whether to proceed even if the responsive voters would no longer form a quorum.
    pub(crate) force: bool,
}

/// The leader's reason for rejecting a membership change. This module may not import
/// `MembershipError`, so it has the numbers of `MembershipError::to_numbers`: a code for the
/// variant, the member that it concerns, and a numeric argument.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChangeRefusal {
    pub(crate) reason: u32,
    pub(crate) node: u64,
    pub(crate) number: u64,
    /// The unresponsive voters, if they are the reason.
    pub(crate) silent: BTreeSet<NodeId>,
}

/// A chunk of a snapshot transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Chunk {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) offset: u64,
    pub(crate) bytes: Bytes,
    /// The CRC32C of the whole snapshot. Set only in the last chunk.
    pub(crate) crc: Option<u32>,
}

impl Body {
    pub(crate) fn hello(&self) -> Option<&Hello> {
        match self {
            Self::Hello(hello) => Some(hello),
            _ => None,
        }
    }

    /// Returns the number that identifies the variant in the frame's header.
    pub(super) fn kind(&self) -> u16 {
        match self {
            Self::Hello(_) => 1,
            Self::Refused { .. } => 2,
            Self::Raft(_) => 3,
            Self::Forward(_) => 4,
            Self::ReadIndex { .. } => 5,
            Self::ReadIndexReply { .. } => 6,
            Self::SnapshotOffer { .. } => 7,
            Self::SnapshotPull { .. } => 8,
            Self::SnapshotChunk(_) => 9,
            Self::SnapshotStaged { .. } => 10,
            Self::DigestReport(_) => 11,
            Self::DigestAsk { .. } => 12,
            Self::MarksAsk { .. } => 13,
            Self::Marks { .. } => 14,
            Self::StateAsk { .. } => 15,
            Self::StateOffer { .. } => 16,
            Self::ChangeAsk(_) => 17,
            Self::ChangeRefused { .. } => 18,
            Self::TransferAsk { .. } => 19,
            Self::PeerProbe(_) => 20,
        }
    }

    /// Estimates the encoded size generously, to avoid reallocating the buffer. The numbers are
    /// rough allowances for the fixed fields, and a wrong one only costs time.
    pub(super) fn estimated_len(&self) -> usize {
        match self {
            Self::Raft(message) => 128 + message.entries_len() + message.context.len(),
            Self::Forward(forward) => 48 + forward.commands.len(),
            Self::SnapshotChunk(chunk) => 64 + chunk.bytes.len(),
            Self::Hello(hello) => {
                96 + hello.pins.len() * 64 + hello.opening.before.earlier.len() * 16
            }
            Self::Marks { items, .. } => 32 + items.len() * MARK_BYTES,
            _ => 128,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => put(out, &hello.to_proto()),
            Self::Refused { reason, known, promise, answers } => put(
                out,
                &proto::Refused {
                    reason: reason.code(),
                    known: known.map(Pin::to_proto),
                    term: promise.term,
                    vote: promise.vote,
                    index: promise.index,
                    answers: *answers,
                },
            ),
            Self::Raft(message) => message.encode(out),
            Self::Forward(Forward { commands, term, number }) => {
                let commands = commands.clone();
                put(out, &proto::Forward { commands, term: *term, number: *number });
            }
            &Self::ReadIndex { ref context, is_deferrable, promise } => {
                let context = Bytes::copy_from_slice(context);
                let promise = promise.map(PermitPromise::to_proto);
                put(out, &proto::ReadIndex { context, is_deferrable, promise });
            }
            Self::ReadIndexReply { context, index, term, stalled_bytes, permit } => put(
                out,
                &proto::ReadIndexReply {
                    context: Bytes::copy_from_slice(context),
                    index: *index,
                    term: *term,
                    stalled_bytes: *stalled_bytes,
                    permit: permit.map(PermitNotice::to_proto),
                },
            ),
            Self::SnapshotOffer { index, term } => {
                put(out, &proto::SnapshotOffer { index: *index, term: *term });
            }
            Self::SnapshotPull { index, term, offset } => {
                put(out, &proto::SnapshotPull { index: *index, term: *term, offset: *offset });
            }
            Self::SnapshotChunk(chunk) => put(
                out,
                &proto::SnapshotChunk {
                    index: chunk.index,
                    term: chunk.term,
                    offset: chunk.offset,
                    bytes: chunk.bytes.clone(),
                    crc: chunk.crc,
                },
            ),
            Self::SnapshotStaged { index, term, crc } => {
                put(out, &proto::SnapshotStaged { index: *index, term: *term, crc: *crc });
            }
            Self::DigestReport(report) => {
                let DigestReport { index, version, digest } = *report;
                put(out, &proto::DigestReport { index, version, digest });
            }
            Self::DigestAsk { index } => put(out, &proto::DigestAsk { index: *index }),
            Self::MarksAsk { after } => put(out, &proto::MarksAsk { after: after.as_u64() }),
            Self::Marks { after, items } => {
                let items = marks_to_bytes(items);
                put(out, &proto::Marks { after: after.as_u64(), items });
            }
            Self::StateAsk { index } => put(out, &proto::StateAsk { index: *index }),
            Self::StateOffer { index, term } => {
                put(out, &proto::StateOffer { index: *index, term: *term });
            }
            Self::ChangeAsk(_)
            | Self::ChangeRefused { .. }
            | Self::TransferAsk { .. }
            | Self::PeerProbe(_) => self.encode_membership(out),
        }
    }

    /// Encodes the messages for membership changes, leadership transfer and configured peers.
    fn encode_membership(&self, out: &mut Vec<u8>) {
        match self {
            Self::ChangeAsk(ChangeAsk { change, term, number, force }) => {
                let change = change.clone();
                put(out, &proto::ChangeAsk { change, term: *term, number: *number, force: *force });
            }
            Self::ChangeRefused { context, why } => {
                let context = Bytes::copy_from_slice(context);
                let mut proto = proto::ChangeRefused { context, ..Default::default() };
                if let Some(why) = why {
                    proto.reason = Some(why.reason);
                    proto.node = why.node;
                    proto.number = why.number;
                    proto.silent = nodes_to_bytes(&why.silent);
                }
                put(out, &proto);
            }
            Self::TransferAsk { to, term, number } => {
                put(out, &proto::TransferAsk { to: to.as_u64(), term: *term, number: *number });
            }
            Self::PeerProbe(probe) => {
                let proto = proto::PeerProbe {
                    lineage: Bytes::copy_from_slice(probe.lineage.as_bytes()),
                    is_response: probe.is_response,
                    is_restored: probe.is_restored,
                    is_joining: probe.is_joining,
                    only_joins: probe.only_joins,
                    asks_to_found: probe.asks_to_found,
                    lacks_leader: probe.lacks_leader,
                    keeps_learner: probe.keeps_learner,
                };
                put(out, &proto);
            }
            // `encode` handles all other variants itself.
            _ => {}
        }
    }

    /// Decodes a body of the given [`kind`](Self::kind).
    pub(super) fn decode(kind: u16, bytes: Bytes) -> Result<Self, FrameError> {
        Ok(match kind {
            1 => Self::Hello(Hello::from_proto(parse(bytes, "hello")?)?),
            2 => {
                let proto: proto::Refused = parse(bytes, "refused")?;
                let reason = Refusal::from_code(proto.reason)?;
                let proto::Refused { known, term, vote, index, answers, .. } = proto;
                let known = known.map(Pin::from_proto).transpose()?;
                Self::Refused {
                    reason,
                    known,
                    promise: DurablePromise { term, vote, index },
                    answers,
                }
            }
            3 => Self::Raft(RaftMessage::from_proto(parse(bytes, "raft")?)?),
            4 => {
                let proto::Forward { commands, term, number } = parse(bytes, "forward")?;
                Self::Forward(Forward { commands, term, number })
            }
            5 => {
                let proto: proto::ReadIndex = parse(bytes, "read index")?;
                let context = context_from_bytes(&proto.context)?;
                let promise = proto.promise.map(PermitPromise::from_proto);
                Self::ReadIndex { context, is_deferrable: proto.is_deferrable, promise }
            }
            6 => {
                let proto: proto::ReadIndexReply = parse(bytes, "read index reply")?;
                let context = context_from_bytes(&proto.context)?;
                let proto::ReadIndexReply { index, term, stalled_bytes, permit, .. } = proto;
                let permit = permit.map(PermitNotice::from_proto);
                Self::ReadIndexReply { context, index, term, stalled_bytes, permit }
            }
            7 => {
                let proto: proto::SnapshotOffer = parse(bytes, "snapshot offer")?;
                Self::SnapshotOffer { index: proto.index, term: proto.term }
            }
            8 => {
                let proto: proto::SnapshotPull = parse(bytes, "snapshot pull")?;
                Self::SnapshotPull { index: proto.index, term: proto.term, offset: proto.offset }
            }
            9 => {
                let proto: proto::SnapshotChunk = parse(bytes, "snapshot chunk")?;
                Self::SnapshotChunk(Chunk {
                    index: proto.index,
                    term: proto.term,
                    offset: proto.offset,
                    bytes: proto.bytes,
                    crc: proto.crc,
                })
            }
            10 => {
                let proto: proto::SnapshotStaged = parse(bytes, "snapshot staged")?;
                Self::SnapshotStaged { index: proto.index, term: proto.term, crc: proto.crc }
            }
            // See `kind` for the variants that have these numbers.
            11..=16 => return Self::decode_verification(kind, bytes),
            17..=20 => return Self::decode_membership(kind, bytes),
            _ => {
                return Err(FrameError::Field { field: "kind of body" });
            }
        })
    }

    /// Decodes the messages for membership changes, leadership transfer and configured peers.
    fn decode_membership(kind: u16, bytes: Bytes) -> Result<Self, FrameError> {
        Ok(match kind {
            17 => {
                let proto: proto::ChangeAsk = parse(bytes, "change ask")?;
                let proto::ChangeAsk { change, term, number, force } = proto;
                Self::ChangeAsk(ChangeAsk { change, term, number, force })
            }
            20 => {
                let proto: proto::PeerProbe = parse(bytes, "peer probe")?;
                let lineage = proto.lineage[..].try_into().map(Lineage::from_bytes);
                Self::PeerProbe(PeerProbe {
                    lineage: lineage.map_err(|_| FrameError::Field { field: "lineage" })?,
                    is_response: proto.is_response,
                    is_restored: proto.is_restored,
                    is_joining: proto.is_joining,
                    only_joins: proto.only_joins,
                    asks_to_found: proto.asks_to_found,
                    lacks_leader: proto.lacks_leader,
                    keeps_learner: proto.keeps_learner,
                })
            }
            18 => {
                let proto: proto::ChangeRefused = parse(bytes, "change refused")?;
                let proto::ChangeRefused { node, number, .. } = proto;
                let silent = nodes_from_bytes(&proto.silent)?;
                let why = proto.reason.map(|reason| ChangeRefusal { reason, node, number, silent });
                Self::ChangeRefused { context: context_from_bytes(&proto.context)?, why }
            }
            // The only remaining kind is 19.
            _ => {
                let proto::TransferAsk { to, term, number } = parse(bytes, "transfer ask")?;
                let to = NodeId::new(to).ok_or(FrameError::Field { field: "transfer ask" })?;
                Self::TransferAsk { to, term, number }
            }
        })
    }

    /// Decodes the messages for detecting and repairing state divergence.
    fn decode_verification(kind: u16, bytes: Bytes) -> Result<Self, FrameError> {
        Ok(match kind {
            11 => {
                let proto: proto::DigestReport = parse(bytes, "digest report")?;
                let proto::DigestReport { index, version, digest } = proto;
                Self::DigestReport(DigestReport { index, version, digest })
            }
            12 => Self::DigestAsk { index: parse::<proto::DigestAsk>(bytes, "digest ask")?.index },
            13 => {
                let proto: proto::MarksAsk = parse(bytes, "marks ask")?;
                Self::MarksAsk { after: Zxid::new(proto.after) }
            }
            14 => {
                let proto: proto::Marks = parse(bytes, "marks")?;
                let after = Zxid::new(proto.after);
                Self::Marks { after, items: marks_from_bytes(after, &proto.items)? }
            }
            15 => Self::StateAsk { index: parse::<proto::StateAsk>(bytes, "state ask")?.index },
            // The only remaining kind is 16.
            _ => {
                let proto: proto::StateOffer = parse(bytes, "state offer")?;
                Self::StateOffer { index: proto.index, term: proto.term }
            }
        })
    }
}

fn put(out: &mut Vec<u8>, proto: &impl prost::Message) {
    proto.encode_raw(out);
}

/// Decodes a protobuf message. `field` names it in the error.
fn parse<T: prost::Message + Default>(bytes: Bytes, field: &'static str) -> Result<T, FrameError> {
    T::decode(bytes).map_err(|_| FrameError::Field { field })
}

fn context_from_bytes(bytes: &[u8]) -> Result<[u8; 16], FrameError> {
    bytes.try_into().map_err(|_| FrameError::Field { field: "context" })
}

fn nodes_to_bytes(ids: &BTreeSet<NodeId>) -> Bytes {
    ids.iter().flat_map(|id| id.as_u64().to_le_bytes()).collect::<Vec<u8>>().into()
}

/// Decodes a set of 8-byte member ids, limited to the maximum cluster size.
fn nodes_from_bytes(bytes: &[u8]) -> Result<BTreeSet<NodeId>, FrameError> {
    let invalid = FrameError::Field { field: "silent" };
    if !bytes.len().is_multiple_of(8) || bytes.len() > MEMBERS_MAX * 8 {
        return Err(invalid);
    }
    bytes.chunks_exact(8).map(|mut id| NodeId::new(id.get_u64_le()).ok_or(invalid)).collect()
}

fn marks_to_bytes(items: &[(Zxid, u64)]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(items.len() * MARK_BYTES);
    for (zxid, mark) in items {
        bytes.put_u64_le(zxid.as_u64());
        bytes.put_u64_le(*mark);
    }
    bytes.freeze()
}

/// Decodes marks, whose zxids must ascend and be greater than `after`.
fn marks_from_bytes(after: Zxid, bytes: &[u8]) -> Result<Vec<(Zxid, u64)>, FrameError> {
    let invalid = FrameError::Field { field: "marks" };
    if !bytes.len().is_multiple_of(MARK_BYTES) || bytes.len() / MARK_BYTES > MARKS_MAX {
        return Err(invalid);
    }
    let mut last = after;
    let mut items = Vec::with_capacity(bytes.len() / MARK_BYTES);
    for mut item in bytes.chunks_exact(MARK_BYTES) {
        let zxid = Zxid::new(item.get_u64_le());
        if zxid <= last {
            return Err(invalid);
        }
        last = zxid;
        items.push((zxid, item.get_u64_le()));
    }
    Ok(items)
}

/// The maximum number of marks (per-transaction digests) in one frame.
pub(crate) const MARKS_MAX: usize = 1_024;
/// The encoded size of a mark: a zxid and a digest.
const MARK_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_must_be_whole_ascending_and_bounded() {
        // The digest, 7, is arbitrary. All marks are decoded as those after zxid 5.
        let encode = |zxids: &[u64]| {
            let marks: Vec<_> = zxids.iter().map(|&zxid| (Zxid::new(zxid), 7)).collect();
            marks_to_bytes(&marks)
        };
        let count =
            |bytes: &[u8]| marks_from_bytes(Zxid::new(5), bytes).ok().map(|marks| marks.len());
        let too_many: Vec<u64> = (6..).take(MARKS_MAX + 1).collect();
        assert_eq!(count(&encode(&too_many[..MARKS_MAX])), Some(MARKS_MAX));
        // Too many, not after zxid 5, repeated, and descending.
        for invalid in [&too_many[..], &[5], &[6, 6], &[8, 7]] {
            assert_eq!(count(&encode(invalid)), None, "{invalid:?}");
        }
        // The second mark is incomplete.
        assert_eq!(count(&encode(&[6, 7])[..MARK_BYTES + 1]), None);
    }
}
