//! The wire encoding of refusals ([`SubmitError`]: the member has not accepted the request) and of
//! failures ([`RequestError`]: the request was accepted, and has not succeeded).
//!
//! Both use a `FailureRecord`. Its `code` names the variant of the error, and its fields `a`, `b`,
//! `c`, `text` and `nodes` hold that variant's values.

use std::{collections::BTreeSet, time::Duration};

use bytes::{Buf, Bytes, BytesMut};

use super::client_message::text_to_bytes;
use crate::{
    base::{
        id::{LeaseId, NodeId, SessionId, Zxid},
        proto::FailureRecord,
        release::Release,
        time::as_micros,
    },
    core::{
        namespace::{limit_name, limit_named},
        request::{MembershipError, RequestError, SubmitError, Unknown},
    },
};

/// Wire codes of a `RequestError`, in `FailureRecord::code`. They must never change.
mod failed {
    pub(super) const UNKNOWN: u32 = 1;
    pub(super) const MEMBERSHIP: u32 = 2;
    pub(super) const NO_MAJORITY_LEFT: u32 = 3;
    pub(super) const NO_LEADER: u32 = 4;
    pub(super) const TIMED_OUT: u32 = 5;
}

/// Wire codes of the reason for `failed::UNKNOWN`, in `FailureRecord::a`. They must never change.
mod unknown {
    pub(super) const TIMED_OUT: u64 = 1;
    pub(super) const SNAPSHOT_INSTALLED: u64 = 2;
    pub(super) const SESSION_ENDED: u64 = 3;
    pub(super) const NODE_ENDED: u64 = 4;
    pub(super) const CONNECTION_LOST: u64 = 5;
}

/// Wire codes of a `SubmitError`, in `FailureRecord::code`. They must never change.
mod refused {
    pub(super) const NOT_ATTACHED: u32 = 1;
    pub(super) const NO_LEASE: u32 = 2;
    pub(super) const OUT_OF_SEQUENCE: u32 = 3;
    pub(super) const LIMIT: u32 = 4;
    pub(super) const OVERLOADED: u32 = 5;
    pub(super) const RATE_LIMITED: u32 = 6;
    pub(super) const DISK_FULL: u32 = 7;
    pub(super) const DISK_HANGS: u32 = 8;
    pub(super) const QUARANTINED: u32 = 9;
    pub(super) const NO_LEADER: u32 = 10;
    pub(super) const MEMBERSHIP: u32 = 11;
    pub(super) const BEHIND: u32 = 12;
    pub(super) const COMPACTED: u32 = 13;
    pub(super) const NEEDS_RELEASE: u32 = 14;
    pub(super) const ENDED: u32 = 15;
    /// An error that is sent as text only.
    pub(super) const OTHER: u32 = 16;
    pub(super) const NOT_REBUILDABLE: u32 = 17;
}

/// Encodes a request failure. Errors of the state machine are sent as replies instead.
pub(super) fn failed_to_proto(error: &RequestError) -> FailureRecord {
    match error {
        RequestError::Unknown(why) => {
            let reason = match why {
                Unknown::TimedOut => unknown::TIMED_OUT,
                Unknown::SnapshotInstalled => unknown::SNAPSHOT_INSTALLED,
                Unknown::SessionEnded => unknown::SESSION_ENDED,
                Unknown::NodeEnded => unknown::NODE_ENDED,
                Unknown::ConnectionLost => unknown::CONNECTION_LOST,
            };
            proto(failed::UNKNOWN, reason, 0, 0)
        }
        RequestError::Membership(why) => membership_to_proto(failed::MEMBERSHIP, *why),
        RequestError::NoMajorityLeft { silent } => FailureRecord {
            nodes: nodes_to_bytes(silent),
            ..proto(failed::NO_MAJORITY_LEFT, 0, 0, 0)
        },
        RequestError::NoLeader => proto(failed::NO_LEADER, 0, 0, 0),
        // `Op` does not get here, and is listed only to make the match complete.
        RequestError::TimedOut | RequestError::Op(_) => proto(failed::TIMED_OUT, 0, 0, 0),
    }
}

pub(super) fn failed_from_proto(proto: &FailureRecord) -> Option<RequestError> {
    Some(match proto.code {
        failed::UNKNOWN => RequestError::Unknown(match proto.a {
            unknown::TIMED_OUT => Unknown::TimedOut,
            unknown::SNAPSHOT_INSTALLED => Unknown::SnapshotInstalled,
            unknown::SESSION_ENDED => Unknown::SessionEnded,
            unknown::NODE_ENDED => Unknown::NodeEnded,
            unknown::CONNECTION_LOST => Unknown::ConnectionLost,
            _ => return None,
        }),
        failed::MEMBERSHIP => RequestError::Membership(membership_from_proto(proto)?),
        failed::NO_MAJORITY_LEFT => {
            RequestError::NoMajorityLeft { silent: nodes_from_bytes(&proto.nodes)? }
        }
        failed::NO_LEADER => RequestError::NoLeader,
        failed::TIMED_OUT => RequestError::TimedOut,
        _ => return None,
    })
}

pub(super) fn refused_to_proto(error: &SubmitError) -> FailureRecord {
    match error {
        SubmitError::NotAttached { session, epoch } => {
            proto(refused::NOT_ATTACHED, session.as_u64(), *epoch, 0)
        }
        SubmitError::NoLease { session, lease } => {
            proto(refused::NO_LEASE, session.as_u64(), lease.as_u64(), 0)
        }
        SubmitError::OutOfSequence { expected, actual } => {
            proto(refused::OUT_OF_SEQUENCE, *expected, *actual, 0)
        }
        SubmitError::Limit { limit, value, max } => FailureRecord {
            text: text_to_bytes(limit_name(*limit)),
            ..proto(refused::LIMIT, *value, *max, 0)
        },
        SubmitError::Overloaded { what, max } => {
            FailureRecord { text: text_to_bytes(what), ..proto(refused::OVERLOADED, *max, 0, 0) }
        }
        SubmitError::RateLimited { session, what, max, retry_after } => FailureRecord {
            text: text_to_bytes(what),
            ..proto(refused::RATE_LIMITED, session.as_u64(), *max, as_micros(*retry_after))
        },
        SubmitError::DiskFull => proto(refused::DISK_FULL, 0, 0, 0),
        SubmitError::DiskHangs { waited } => proto(refused::DISK_HANGS, as_micros(*waited), 0, 0),
        // A conflict (a peer has another history under the same cluster name) has no code of its
        // own. Like a quarantine (this member's state has diverged), it concerns only this member,
        // and this code makes clients of all releases try another.
        SubmitError::Quarantined | SubmitError::Conflict { .. } => {
            proto(refused::QUARANTINED, 0, 0, 0)
        }
        SubmitError::NoLeader => proto(refused::NO_LEADER, 0, 0, 0),
        SubmitError::Membership(why) => membership_to_proto(refused::MEMBERSHIP, *why),
        SubmitError::Behind { from, applied } => {
            proto(refused::BEHIND, from.as_u64(), applied.as_u64(), 0)
        }
        SubmitError::Compacted { from, resume_at } => {
            proto(refused::COMPACTED, from.as_u64(), resume_at.as_u64(), 0)
        }
        SubmitError::NeedsRelease { needed, held_back_by } => FailureRecord {
            nodes: nodes_to_bytes(held_back_by),
            ..proto(refused::NEEDS_RELEASE, needed.to_u32().into(), 0, 0)
        },
        SubmitError::Ended(why) => {
            FailureRecord { text: text_to_bytes(why), ..proto(refused::ENDED, 0, 0, 0) }
        }
        SubmitError::Refused { why } => {
            FailureRecord { text: text_to_bytes(why), ..proto(refused::OTHER, 0, 0, 0) }
        }
        SubmitError::NotRebuildable { path } => {
            FailureRecord { text: text_to_bytes(path), ..proto(refused::NOT_REBUILDABLE, 0, 0, 0) }
        }
        // A client needs no fields of these errors, so their text is enough.
        SubmitError::Path(_)
        | SubmitError::Reserved { .. }
        | SubmitError::Limits(_)
        | SubmitError::NotHere { .. }
        | SubmitError::FoundersVote
        | SubmitError::Unreachable { .. }
        | SubmitError::MemberTooOld { .. }
        | SubmitError::NotAuthenticated { .. }
        | SubmitError::Misuse(_) => FailureRecord {
            text: text_to_bytes(&error.to_string()),
            ..proto(refused::OTHER, 0, 0, 0)
        },
    }
}

pub(super) fn refused_from_proto(proto: &FailureRecord) -> Option<SubmitError> {
    let &FailureRecord { code, a, b, c, .. } = proto;
    Some(match code {
        refused::NOT_ATTACHED => SubmitError::NotAttached { session: SessionId::new(a)?, epoch: b },
        refused::NO_LEASE => {
            SubmitError::NoLease { session: SessionId::new(a)?, lease: LeaseId::new(b)? }
        }
        refused::OUT_OF_SEQUENCE => SubmitError::OutOfSequence { expected: a, actual: b },
        refused::LIMIT => SubmitError::Limit { limit: limit_named(&proto.text)?, value: a, max: b },
        refused::OVERLOADED => {
            SubmitError::Overloaded { what: static_limit_name(&proto.text), max: a }
        }
        refused::RATE_LIMITED => SubmitError::RateLimited {
            session: SessionId::new(a)?,
            what: static_limit_name(&proto.text),
            max: b,
            retry_after: Duration::from_micros(c),
        },
        refused::DISK_FULL => SubmitError::DiskFull,
        refused::DISK_HANGS => SubmitError::DiskHangs { waited: Duration::from_micros(a) },
        refused::QUARANTINED => SubmitError::Quarantined,
        refused::NO_LEADER => SubmitError::NoLeader,
        refused::MEMBERSHIP => SubmitError::Membership(membership_from_proto(proto)?),
        refused::BEHIND => SubmitError::Behind { from: Zxid::new(a), applied: Zxid::new(b) },
        refused::COMPACTED => {
            SubmitError::Compacted { from: Zxid::new(a), resume_at: Zxid::new(b) }
        }
        refused::NEEDS_RELEASE => SubmitError::NeedsRelease {
            needed: Release::from_u32(u32::try_from(a).ok()?)?,
            held_back_by: nodes_from_bytes(&proto.nodes)?,
        },
        refused::NOT_REBUILDABLE => SubmitError::NotRebuildable { path: message_text(proto) },
        refused::ENDED => SubmitError::Ended(message_text(proto)),
        // `refused::OTHER`, or a code that a later release has added.
        _ => SubmitError::Refused { why: message_text(proto) },
    })
}

/// Returns a protobuf message with a code and three numbers.
fn proto(code: u32, a: u64, b: u64, c: u64) -> FailureRecord {
    FailureRecord { code, a, b, c, ..FailureRecord::default() }
}

fn message_text(proto: &FailureRecord) -> String {
    String::from_utf8_lossy(&proto.text).into_owned()
}

/// Returns the name of a limit as the `&'static str` that the error needs. An unknown name is
/// replaced with a general description.
fn static_limit_name(name: &[u8]) -> &'static str {
    let known = LIMITS.iter().find(|limit| limit.as_bytes() == name);
    known.copied().unwrap_or("a limit of the member")
}

/// The limits that a member can name in `Overloaded` and `RateLimited`.
const LIMITS: [&str; 7] = [
    "pending_count_max",
    "pending_bytes_max",
    "session_pending_count_max",
    "session_pending_bytes_max",
    "window_count_max",
    "watches_max",
    "operations a second",
];

/// Encodes a [`MembershipError`], which can be both a refusal and a failure.
fn membership_to_proto(code: u32, why: MembershipError) -> FailureRecord {
    let (reason, a, b) = why.to_numbers();
    FailureRecord { code, a, b, c: reason.into(), ..FailureRecord::default() }
}

fn membership_from_proto(proto: &FailureRecord) -> Option<MembershipError> {
    MembershipError::from_numbers((u32::try_from(proto.c).ok()?, proto.a, proto.b))
}

/// Encodes member ids as consecutive little-endian numbers of 8 bytes.
fn nodes_to_bytes(nodes: &BTreeSet<NodeId>) -> Bytes {
    let mut bytes = BytesMut::with_capacity(nodes.len() * 8);
    for node in nodes {
        bytes.extend_from_slice(&node.as_u64().to_le_bytes());
    }
    bytes.freeze()
}

fn nodes_from_bytes(mut bytes: &[u8]) -> Option<BTreeSet<NodeId>> {
    let mut nodes = BTreeSet::new();
    while !bytes.is_empty() {
        nodes.insert(NodeId::new(bytes.try_get_u64_le().ok()?)?);
    }
    Some(nodes)
}
