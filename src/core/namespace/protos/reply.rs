//! Conversions between replies and their protobuf messages, for snapshots and for remote clients.
//!
//! The usual outcomes have a *short form*, directly in the `ReplyRecord`. All others, and the
//! results within a transaction, are `OutcomeRecord`s. A protobuf message that is only a flag, such
//! as `Deleted`, is always `true`.

use std::time::Duration;

use bytes::{Buf, Bytes};
use prost::Message as _;

use super::{path, stat_from_proto, stat_to_proto, text};
use crate::{
    base::{
        id::{LeaseId, SessionId, Zxid},
        item::put_delimited,
        op::{LimitName, OpError, Outcome, Reply, Rights, Stat},
        path::Path,
        proto::{self, outcome_record, reply_record},
        time::as_micros,
    },
    core::{
        command::access::{acl_from_bytes, acl_to_bytes},
        namespace::{ScanPage, znode::copy_bytes},
    },
};

pub(crate) fn reply_to_proto(reply: &Reply) -> proto::ReplyRecord {
    use reply_record::Result as Proto;
    let result = match &reply.result {
        Ok(Outcome::Created { path, stat }) => Proto::Created(proto::CreatedRecord {
            path: text(path.as_str()),
            stat: Some(stat_to_proto(stat)),
        }),
        Ok(Outcome::Set { stat }) => Proto::Set(stat_to_proto(stat)),
        Ok(Outcome::Deleted) => Proto::Deleted(true),
        Ok(Outcome::Closed) => Proto::Closed(true),
        Ok(other) => Proto::Other(outcome_to_proto(other)),
        Err(error) => Proto::Error(error_to_proto(error)),
    };
    proto::ReplyRecord { zxid: reply.zxid.as_u64(), result: Some(result) }
}

pub(in crate::core::namespace) fn reply_to_bytes(reply: &Reply) -> Vec<u8> {
    reply_to_proto(reply).encode_to_vec()
}

pub(crate) fn reply_from_proto(proto: proto::ReplyRecord) -> Option<Reply> {
    use reply_record::Result as Proto;
    let result = match proto.result? {
        Proto::Created(proto) => {
            Ok(Outcome::Created { path: path(&proto.path)?, stat: stat_from_proto(&proto.stat?)? })
        }
        Proto::Set(stat) => Ok(Outcome::Set { stat: stat_from_proto(&stat)? }),
        Proto::Deleted(_) => Ok(Outcome::Deleted),
        Proto::Closed(_) => Ok(Outcome::Closed),
        Proto::Other(outcome) => Ok(outcome_from_proto(outcome, Nesting::Alone)?),
        Proto::Error(error) => Err(error_from_proto(&error)?),
    };
    Some(Reply { zxid: Zxid::new(proto.zxid), result })
}

/// Encodes an outcome that is part of a transaction's results, or has no short form.
fn outcome_to_proto(outcome: &Outcome) -> proto::OutcomeRecord {
    use outcome_record::Kind as Proto;
    let kind = match outcome {
        Outcome::Created { path, stat } => Some(Proto::Created(proto::CreatedRecord {
            path: text(path.as_str()),
            stat: Some(stat_to_proto(stat)),
        })),
        Outcome::Set { stat } => Some(Proto::Set(stat_to_proto(stat))),
        Outcome::Deleted => Some(Proto::Deleted(true)),
        Outcome::DeletedTree { nodes } => Some(Proto::DeletedTree(*nodes)),
        &Outcome::DeletedRange { nodes, more } => {
            Some(Proto::DeletedRange(proto::DeletedRangeRecord { nodes, more }))
        }
        Outcome::Absent => Some(Proto::Absent(true)),
        Outcome::Checked => Some(Proto::Checked(true)),
        Outcome::AclSet { stat } => Some(Proto::AclSet(stat_to_proto(stat))),
        Outcome::Acl { acl, stat } => Some(Proto::Acl(proto::AclOutcome {
            acl: acl_to_bytes(acl),
            stat: Some(stat_to_proto(stat)),
        })),
        Outcome::QuotaSet => Some(Proto::QuotaSet(true)),
        Outcome::Granted { lease, ttl } => Some(Proto::Granted(proto::GrantedRecord {
            lease: lease.as_u64(),
            ttl_us: as_micros(*ttl),
        })),
        Outcome::Revoked { lease, nodes } => {
            Some(Proto::Revoked(proto::RevokedRecord { lease: lease.as_u64(), nodes: *nodes }))
        }
        Outcome::Node { data, stat } => Some(Proto::Node(proto::NodeOutcome {
            data: data.clone(),
            stat: Some(stat_to_proto(stat)),
        })),
        Outcome::Exists(stat) => {
            Some(Proto::Exists(proto::ExistsOutcome { stat: stat.as_ref().map(stat_to_proto) }))
        }
        Outcome::Listed(page) => Some(Proto::Listed(ScanPage::encode(page).to_proto())),
        Outcome::Txn { held, results } => {
            // Most results are a stat, whose varints take roughly half of its size in memory.
            let mut bytes = Vec::with_capacity(results.len() * size_of::<Stat>() / 2);
            for result in results {
                put_delimited(&mut bytes, &outcome_to_proto(result));
            }
            Some(Proto::Txn(proto::TxnOutcome { held: *held, results: bytes.into() }))
        }
        // `Closed` always uses the short form, and never occurs within a transaction.
        Outcome::Closed => None,
    };
    proto::OutcomeRecord { kind }
}

/// The place of an outcome in its reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nesting {
    /// The outcome is that of the whole reply.
    Alone,
    /// The outcome is one of a transaction's results.
    InTxn,
}

/// Decodes an outcome. Returns `None` if it is invalid, or cannot occur in that place.
fn outcome_from_proto(proto: proto::OutcomeRecord, nesting: Nesting) -> Option<Outcome> {
    use outcome_record::Kind as Proto;
    let is_alone = nesting == Nesting::Alone;
    Some(match proto.kind? {
        // Outside a transaction's results, these use the short form.
        Proto::Created(_) | Proto::Set(_) | Proto::Deleted(_) if is_alone => return None,
        Proto::Created(proto) => {
            Outcome::Created { path: path(&proto.path)?, stat: stat_from_proto(&proto.stat?)? }
        }
        Proto::Set(stat) => Outcome::Set { stat: stat_from_proto(&stat)? },
        Proto::Deleted(_) => Outcome::Deleted,
        Proto::DeletedTree(nodes) => Outcome::DeletedTree { nodes },
        Proto::DeletedRange(proto::DeletedRangeRecord { nodes, more }) => {
            Outcome::DeletedRange { nodes, more }
        }
        Proto::Absent(_) => Outcome::Absent,
        Proto::Checked(_) => Outcome::Checked,
        Proto::AclSet(stat) => Outcome::AclSet { stat: stat_from_proto(&stat)? },
        Proto::Acl(proto) => Outcome::Acl {
            acl: acl_from_bytes(proto.acl).ok()?,
            stat: stat_from_proto(&proto.stat?)?,
        },
        Proto::QuotaSet(_) => Outcome::QuotaSet,
        Proto::Granted(proto) => Outcome::Granted {
            lease: LeaseId::new(proto.lease)?,
            ttl: Duration::from_micros(proto.ttl_us),
        },
        Proto::Revoked(revoked) => {
            Outcome::Revoked { lease: LeaseId::new(revoked.lease)?, nodes: revoked.nodes }
        }
        Proto::Node(proto) => {
            // The data is copied, so that it does not keep the whole input allocated.
            Outcome::Node { data: copy_bytes(&proto.data), stat: stat_from_proto(&proto.stat?)? }
        }
        Proto::Exists(exists) => Outcome::Exists(match exists.stat {
            Some(stat) => Some(stat_from_proto(&stat)?),
            None => None,
        }),
        Proto::Listed(page) => Outcome::Listed(ScanPage::from_proto(page)?.decode()?),
        Proto::Txn(mut proto) => {
            // Transactions do not nest.
            if !is_alone {
                return None;
            }
            let mut results = Vec::new();
            while proto.results.has_remaining() {
                let result =
                    proto::OutcomeRecord::decode_length_delimited(&mut proto.results).ok()?;
                results.push(outcome_from_proto(result, Nesting::InTxn)?);
            }
            Outcome::Txn { held: proto.held, results }
        }
    })
}

/// Encodes an error as a code, a path and two numbers `a` and `b`, whose meaning depends on the
/// code. The codes are stored in snapshots, and must never change.
fn error_to_proto(error: &OpError) -> proto::OpErrorRecord {
    let with_path = |code, path: &Path, a, b| proto::OpErrorRecord {
        code,
        path: text(path.as_str()),
        a,
        b,
        name: Bytes::new(),
        operation: 0,
    };
    let plain = |code, a, b| proto::OpErrorRecord {
        code,
        path: Bytes::new(),
        a,
        b,
        name: Bytes::new(),
        operation: 0,
    };
    match error {
        OpError::NoNode { path } => with_path(1, path, 0, 0),
        OpError::NodeExists { path } => with_path(2, path, 0, 0),
        OpError::BadVersion { path, expected, actual } => {
            // 0 stands for a version that the caller may not read, so any other is one higher.
            with_path(3, path, *expected, actual.map_or(0, |actual| actual + 1))
        }
        // The znode has children, so 0 can stand for a number that the caller may not read.
        OpError::NotEmpty { path, children } => with_path(4, path, children.unwrap_or(0), 0),
        OpError::NoChildrenForEphemerals { path } => with_path(5, path, 0, 0),
        OpError::Root => plain(6, 0, 0),
        OpError::EphemeralWithoutSession => plain(7, 0, 0),
        OpError::GuardFailed { index, path } => with_path(8, path, *index, 0),
        OpError::Limit { limit, value, max } => proto::OpErrorRecord {
            name: Bytes::from_static(limit_name(*limit).as_bytes()),
            ..plain(9, *value, *max)
        },
        OpError::SessionEnded { session } => plain(10, session.as_u64(), 0),
        OpError::Moved { session, epoch } => plain(11, session.as_u64(), *epoch),
        OpError::BadSecret { session } => plain(12, session.as_u64(), 0),
        OpError::Gap { expected, actual } => plain(13, *expected, *actual),
        OpError::AlreadyAcknowledged { seq } => plain(14, *seq, 0),
        // This error arises only locally, when a remote client reads a view although it has no
        // tree. It is never stored or sent, so the decoder does not accept its code.
        OpError::NoView { path } => with_path(21, path, 0, 0),
        OpError::NoAuth { path, right } => with_path(15, path, right.bits().into(), 0),
        OpError::InvalidAcl { path } => with_path(16, path, 0, 0),
        OpError::Quota { path, limit, value, max } => proto::OpErrorRecord {
            name: Bytes::from_static(limit_name(*limit).as_bytes()),
            ..with_path(17, path, *value, *max)
        },
        OpError::NoLease { lease } => plain(18, lease.as_u64(), 0),
        OpError::LeaseWithoutSession => plain(19, 0, 0),
        OpError::OtherIdentities { session } => plain(20, session.as_u64(), 0),
        OpError::ScanExpired { zxid } => plain(22, zxid.as_u64(), 0),
        OpError::NotRebuildable { path } => with_path(23, path, 0, 0),
        OpError::Ephemeral { path } => with_path(24, path, 0, 0),
        OpError::InTxn { index, cause } => {
            // `operation` counts from 1, because 0 stands for an error outside a transaction.
            proto::OpErrorRecord { operation: index + 1, ..error_to_proto(cause) }
        }
    }
}

fn error_from_proto(proto: &proto::OpErrorRecord) -> Option<OpError> {
    if let Some(index) = proto.operation.checked_sub(1) {
        let cause = error_from_proto(&proto::OpErrorRecord { operation: 0, ..proto.clone() })?;
        return Some(OpError::InTxn { index, cause: Box::new(cause) });
    }
    let session = || SessionId::new(proto.a);
    Some(match proto.code {
        1 => OpError::NoNode { path: path(&proto.path)? },
        2 => OpError::NodeExists { path: path(&proto.path)? },
        3 => OpError::BadVersion {
            path: path(&proto.path)?,
            expected: proto.a,
            actual: proto.b.checked_sub(1),
        },
        4 => OpError::NotEmpty {
            path: path(&proto.path)?,
            children: Some(proto.a).filter(|&a| a > 0),
        },
        5 => OpError::NoChildrenForEphemerals { path: path(&proto.path)? },
        6 => OpError::Root,
        7 => OpError::EphemeralWithoutSession,
        8 => OpError::GuardFailed { index: proto.a, path: path(&proto.path)? },
        9 => OpError::Limit { limit: limit_named(&proto.name)?, value: proto.a, max: proto.b },
        10 => OpError::SessionEnded { session: session()? },
        11 => OpError::Moved { session: session()?, epoch: proto.b },
        12 => OpError::BadSecret { session: session()? },
        13 => OpError::Gap { expected: proto.a, actual: proto.b },
        14 => OpError::AlreadyAcknowledged { seq: proto.a },
        15 => OpError::NoAuth {
            path: path(&proto.path)?,
            right: Rights::from_bits(u8::try_from(proto.a).ok()?)?,
        },
        16 => OpError::InvalidAcl { path: path(&proto.path)? },
        17 => OpError::Quota {
            path: path(&proto.path)?,
            limit: limit_named(&proto.name)?,
            value: proto.a,
            max: proto.b,
        },
        18 => OpError::NoLease { lease: LeaseId::new(proto.a)? },
        19 => OpError::LeaseWithoutSession,
        20 => OpError::OtherIdentities { session: session()? },
        22 => OpError::ScanExpired { zxid: Zxid::new(proto.a) },
        23 => OpError::NotRebuildable { path: path(&proto.path)? },
        24 => OpError::Ephemeral { path: path(&proto.path)? },
        _ => return None,
    })
}

/// Returns the on-disk name of a limit, which must never change.
pub(crate) fn limit_name(limit: LimitName) -> &'static str {
    match limit {
        LimitName::PayloadBytes => "payload_bytes",
        LimitName::PathBytes => "path_bytes",
        LimitName::WindowCount => "window_count",
        LimitName::WindowBytes => "window_bytes",
        LimitName::Sessions => "sessions",
        LimitName::Guards => "guards",
        LimitName::Operations => "operations",
        LimitName::TxnBytes => "txn_bytes",
        LimitName::ResultBytes => "result_bytes",
        LimitName::ParentPathBytes => "parent_path_bytes",
        LimitName::SubtreeNodes => "subtree_nodes",
        LimitName::NodeTtl => "node_ttl",
        LimitName::QuotaNodes => "quota_nodes",
        LimitName::QuotaBytes => "quota_bytes",
        LimitName::SessionLeases => "session_leases",
        LimitName::Leases => "leases",
        LimitName::Ephemerals => "ephemerals",
        LimitName::Nodes => "nodes",
        LimitName::NestedQuotas => "nested_quotas",
    }
}

/// Returns the limit that has this on-disk name.
pub(crate) fn limit_named(name: &[u8]) -> Option<LimitName> {
    LIMIT_NAMES.into_iter().find(|limit| limit_name(*limit).as_bytes() == name)
}

const LIMIT_NAMES: [LimitName; 19] = [
    LimitName::PayloadBytes,
    LimitName::PathBytes,
    LimitName::WindowCount,
    LimitName::WindowBytes,
    LimitName::Sessions,
    LimitName::Guards,
    LimitName::Operations,
    LimitName::TxnBytes,
    LimitName::ResultBytes,
    LimitName::SubtreeNodes,
    LimitName::ParentPathBytes,
    LimitName::NodeTtl,
    LimitName::QuotaNodes,
    LimitName::QuotaBytes,
    LimitName::SessionLeases,
    LimitName::Leases,
    LimitName::Ephemerals,
    LimitName::Nodes,
    LimitName::NestedQuotas,
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::{Acl, Child, Page, Stat};

    #[test]
    fn every_reply_round_trips() {
        let path: Path = "/a/b".parse().unwrap();
        let session = SessionId::new(7).unwrap();
        let stat = Stat {
            czxid: Zxid::new(1),
            owner: Some(session.lease()),
            children: 3,
            ..Stat::default()
        };
        let mut results = vec![
            Ok(Outcome::Created { path: path.clone(), stat }),
            Ok(Outcome::Set { stat }),
            Ok(Outcome::Deleted),
            Ok(Outcome::Closed),
            Err(OpError::NoNode { path: path.clone() }),
            Err(OpError::NodeExists { path: path.clone() }),
            Err(OpError::BadVersion { path: path.clone(), expected: 1, actual: Some(0) }),
            Err(OpError::BadVersion { path: path.clone(), expected: 1, actual: None }),
            Err(OpError::NotEmpty { path: path.clone(), children: Some(4) }),
            Err(OpError::NotEmpty { path: path.clone(), children: None }),
            Err(OpError::OtherIdentities { session: SessionId::new(9).unwrap() }),
            Err(OpError::NoChildrenForEphemerals { path: path.clone() }),
            Err(OpError::NotRebuildable { path: path.clone() }),
            Err(OpError::Ephemeral { path: path.clone() }),
            Err(OpError::Root),
            Err(OpError::ScanExpired { zxid: Zxid::new(4) }),
            Err(OpError::EphemeralWithoutSession),
            Err(OpError::LeaseWithoutSession),
            Err(OpError::NoLease { lease: session.lease() }),
            Err(OpError::GuardFailed { index: 2, path: path.clone() }),
            Err(OpError::NoAuth { path: path.clone(), right: Rights::READ }),
            Err(OpError::InvalidAcl { path: path.clone() }),
            Err(OpError::InTxn { index: 0, cause: Box::new(OpError::NoNode { path }) }),
            Err(OpError::SessionEnded { session }),
            Err(OpError::Moved { session, epoch: 3 }),
            Err(OpError::BadSecret { session }),
            Err(OpError::Gap { expected: 1, actual: 3 }),
            Err(OpError::AlreadyAcknowledged { seq: 9 }),
        ];
        results.extend(longer(stat));
        results.extend(LIMIT_NAMES.map(|limit| Err(OpError::Limit { limit, value: 2, max: 1 })));
        let path = Path::root();
        let quota = |limit| OpError::Quota { path: path.clone(), limit, value: 2, max: 1 };
        results.extend(LIMIT_NAMES.map(|limit| Err(quota(limit))));
        for result in results {
            let reply = Reply { zxid: Zxid::new(5), result };
            assert_eq!(reply_from_proto(reply_to_proto(&reply)), Some(reply.clone()));
        }
    }

    /// Returns the outcomes without a short form, both alone and in a transaction's results.
    fn longer(stat: Stat) -> Vec<Result<Outcome, OpError>> {
        let child = |name: &str, stat, data| Child { name: name.into(), stat, data, acl: None };
        let children = vec![
            child("a", None, None),
            child("b", Some(stat), None),
            child("c", None, Some(Bytes::new())),
            child("d", Some(stat), Some(Bytes::from_static(b"data"))),
        ];
        let lease = LeaseId::new(9).unwrap();
        let outcomes = vec![
            Outcome::DeletedTree { nodes: 3 },
            Outcome::DeletedRange { nodes: 3, more: true },
            Outcome::Absent,
            Outcome::Checked,
            Outcome::AclSet { stat },
            Outcome::Acl { acl: Acl::creator(), stat },
            Outcome::QuotaSet,
            Outcome::Granted { lease, ttl: Duration::from_micros(5) },
            Outcome::Revoked { lease, nodes: 4 },
            Outcome::Node { data: Bytes::from_static(b"x"), stat },
            Outcome::Exists(None),
            Outcome::Exists(Some(stat)),
            Outcome::Listed(Page { children, resume: Some("d".into()), stat, count: Some(0) }),
            Outcome::Listed(Page { children: Vec::new(), resume: None, stat, count: None }),
        ];
        let mut results = outcomes.clone();
        results.extend([
            Outcome::Created { path: Path::root(), stat },
            Outcome::Set { stat },
            Outcome::Deleted,
        ]);
        let txns = [true, false].map(|held| Outcome::Txn { held, results: results.clone() });
        outcomes.into_iter().chain(txns).map(Ok).collect()
    }
}
