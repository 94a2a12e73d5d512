//! Why a request was not taken, or came to nothing, on its way to a client.

use std::{collections::BTreeSet, time::Duration};

use bytes::{Buf, Bytes, BytesMut};

use super::client_message::text;
use crate::{
    id::{LeaseId, NodeId, SessionId, Zxid},
    namespace::{limit_name, limit_named},
    proto::FailureRecord,
    release::Release,
    request::{MembershipError, RequestError, SubmitError, Unknown},
    time::as_micros,
};

/// Refusals of the state machine go as replies, and not this way.
pub(super) fn failed_to_record(error: &RequestError) -> FailureRecord {
    let record = |code| FailureRecord { code, ..FailureRecord::default() };
    match error {
        RequestError::Unknown(why) => {
            let a = match why {
                Unknown::TimedOut => 1,
                Unknown::SnapshotInstalled => 2,
                Unknown::SessionEnded => 3,
                Unknown::NodeEnded => 4,
                Unknown::ConnectionLost => 5,
            };
            FailureRecord { a, ..record(1) }
        }
        RequestError::Membership(why) => membership(2, *why),
        RequestError::NoMajorityLeft { silent } => {
            FailureRecord { nodes: nodes_to_bytes(silent), ..record(3) }
        }
        RequestError::NoLeader => record(4),
        RequestError::TimedOut | RequestError::Op(_) => record(5),
    }
}

pub(super) fn failed_from_record(record: &FailureRecord) -> Option<RequestError> {
    Some(match record.code {
        1 => RequestError::Unknown(match record.a {
            1 => Unknown::TimedOut,
            2 => Unknown::SnapshotInstalled,
            3 => Unknown::SessionEnded,
            4 => Unknown::NodeEnded,
            5 => Unknown::ConnectionLost,
            _ => return None,
        }),
        2 => RequestError::Membership(membership_from(record)?),
        3 => RequestError::NoMajorityLeft { silent: nodes_from_bytes(&record.nodes)? },
        4 => RequestError::NoLeader,
        5 => RequestError::TimedOut,
        _ => return None,
    })
}

pub(super) fn refused_to_record(error: &SubmitError) -> FailureRecord {
    let record = |code, a, b, c| FailureRecord { code, a, b, c, ..FailureRecord::default() };
    match error {
        SubmitError::NotAttached { session, epoch } => record(1, session.as_u64(), *epoch, 0),
        SubmitError::NoLease { session, lease } => record(2, session.as_u64(), lease.as_u64(), 0),
        SubmitError::OutOfSequence { expected, actual } => record(3, *expected, *actual, 0),
        SubmitError::Limit { limit, value, max } => {
            FailureRecord { text: text(limit_name(*limit)), ..record(4, *value, *max, 0) }
        }
        SubmitError::Overloaded { what, max } => {
            FailureRecord { text: text(what), ..record(5, *max, 0, 0) }
        }
        SubmitError::RateLimited { session, what, max, retry_after } => FailureRecord {
            text: text(what),
            ..record(6, session.as_u64(), *max, as_micros(*retry_after))
        },
        SubmitError::DiskFull => record(7, 0, 0, 0),
        SubmitError::DiskHangs { waited } => record(8, as_micros(*waited), 0, 0),
        // For this code, clients of all releases try another member.
        SubmitError::Quarantined | SubmitError::Conflict { .. } => record(9, 0, 0, 0),
        SubmitError::NoLeader => record(10, 0, 0, 0),
        SubmitError::Membership(why) => membership(11, *why),
        SubmitError::Behind { from, applied } => record(12, from.as_u64(), applied.as_u64(), 0),
        SubmitError::Compacted { from, resume_at } => {
            record(13, from.as_u64(), resume_at.as_u64(), 0)
        }
        SubmitError::NeedsRelease { needed, held_back_by } => FailureRecord {
            nodes: nodes_to_bytes(held_back_by),
            ..record(14, needed.to_u32().into(), 0, 0)
        },
        SubmitError::Ended(why) => FailureRecord { text: text(why), ..record(15, 0, 0, 0) },
        SubmitError::Refused { why } => FailureRecord { text: text(why), ..record(16, 0, 0, 0) },
        other => FailureRecord { text: text(&other.to_string()), ..record(16, 0, 0, 0) },
    }
}

pub(super) fn refused_from_record(record: &FailureRecord) -> Option<SubmitError> {
    let &FailureRecord { code, a, b, c, .. } = record;
    let said = || String::from_utf8_lossy(&record.text).into_owned();
    Some(match code {
        1 => SubmitError::NotAttached { session: SessionId::new(a)?, epoch: b },
        2 => SubmitError::NoLease { session: SessionId::new(a)?, lease: LeaseId::new(b)? },
        3 => SubmitError::OutOfSequence { expected: a, actual: b },
        4 => SubmitError::Limit { limit: limit_named(&record.text)?, value: a, max: b },
        5 => SubmitError::Overloaded { what: known(&record.text), max: a },
        6 => SubmitError::RateLimited {
            session: SessionId::new(a)?,
            what: known(&record.text),
            max: b,
            retry_after: Duration::from_micros(c),
        },
        7 => SubmitError::DiskFull,
        8 => SubmitError::DiskHangs { waited: Duration::from_micros(a) },
        9 => SubmitError::Quarantined,
        10 => SubmitError::NoLeader,
        11 => SubmitError::Membership(membership_from(record)?),
        12 => SubmitError::Behind { from: Zxid::new(a), applied: Zxid::new(b) },
        13 => SubmitError::Compacted { from: Zxid::new(a), resume_at: Zxid::new(b) },
        14 => SubmitError::NeedsRelease {
            needed: Release::from_u32(u32::try_from(a).ok()?)?,
            held_back_by: nodes_from_bytes(&record.nodes)?,
        },
        15 => SubmitError::Ended(said()),
        // A later release may have more of them.
        _ => SubmitError::Refused { why: said() },
    })
}

/// Limits are named by what the application finds in its own configuration.
fn known(name: &[u8]) -> &'static str {
    let known = LIMITS.iter().find(|it| it.as_bytes() == name);
    known.copied().unwrap_or("a limit of the member")
}

const LIMITS: [&str; 7] = [
    "pending_count_max",
    "pending_bytes_max",
    "session_pending_count_max",
    "session_pending_bytes_max",
    "window_count_max",
    "watches_max",
    "operations a second",
];

fn membership(code: u32, why: MembershipError) -> FailureRecord {
    let (reason, a, b) = why.to_numbers();
    FailureRecord { code, a, b, c: reason.into(), ..FailureRecord::default() }
}

fn membership_from(record: &FailureRecord) -> Option<MembershipError> {
    MembershipError::from_numbers((u32::try_from(record.c).ok()?, record.a, record.b))
}

fn nodes_to_bytes(nodes: &BTreeSet<NodeId>) -> Bytes {
    let mut bytes = BytesMut::with_capacity(nodes.len() * 8);
    nodes.iter().for_each(|node| bytes.extend_from_slice(&node.as_u64().to_le_bytes()));
    bytes.freeze()
}

fn nodes_from_bytes(mut bytes: &[u8]) -> Option<BTreeSet<NodeId>> {
    let mut nodes = BTreeSet::new();
    while !bytes.is_empty() {
        nodes.insert(NodeId::new(bytes.try_get_u64_le().ok()?)?);
    }
    Some(nodes)
}
