//! Tests of the conversions between transactions and their protobuf messages in the log.

use super::*;
use crate::base::op::{Acl, Quota};

fn path(text: &str) -> Path {
    text.parse().unwrap()
}

/// Returns one of every operation. A new operation does not compile until it is added here.
fn operations() -> Vec<Op> {
    let (data, nodes_hard) = (Bytes::from_static(b"data"), Some(0));
    let path = || path("/a/b");
    let mut ops = vec![
        Op::Set { path: path(), data: data.clone(), version: Some(0) },
        Op::Delete { path: path(), version: None },
        Op::Put { path: path(), data: data.clone() },
        Op::Put { path: path(), data: Bytes::new() },
        Op::DeleteIfPresent { path: path() },
        Op::DeleteTree { path: path() },
        Op::Get { path: path() },
        Op::Exists { path: path() },
        Op::GetAcl { path: path() },
        Op::SetAcl { path: path(), acl: Acl::open(), version: None },
        Op::SetAcl { path: path(), acl: Acl::creator(), version: Some(4) },
        Op::SetQuota { path: path(), quota: None },
        Op::SetQuota { path: path(), quota: Some(Quota::default()) },
        Op::SetQuota { path: path(), quota: Some(Quota { nodes_hard, ..Quota::default() }) },
        Op::Grant { ttl: Duration::ZERO },
        Op::Grant { ttl: Duration::from_micros(1_500_001) },
        Op::Revoke { lease: LeaseId::new(3).unwrap() },
        Op::List(List::of(path())),
        Op::List(List::of(path()).after("x").prefix("y").only(Children::Ephemeral).with_stat()),
        Op::List(List::of(path()).only(Children::Persistent).limit(7).with_data()),
        Op::List(List::of(path()).start("").end("z").recursive().with_count()),
        Op::GetIfPresent { path: path() },
        Op::PutLeased { path: path(), data: data.clone(), lease: None },
        Op::PutLeased { path: path(), data: Bytes::new(), lease: LeaseId::new(3) },
        Op::PutWithTtl { path: path(), data: data.clone(), ttl: Duration::from_millis(7) },
        Op::Check(Guard { path: path(), check: Check::AbsentOr(Box::new(Check::Unwritten)) }),
        Op::DeleteRange(ChildRange::of(path())),
        Op::DeleteRange(ChildRange::of(path()).prefix("a").start("b").end("").limit(0)),
    ];
    let ttl = Duration::from_millis(5);
    for mode in [
        CreateMode::Persistent,
        CreateMode::Ephemeral,
        CreateMode::PersistentSequential,
        CreateMode::EphemeralSequential,
        CreateMode::Container,
        CreateMode::Ttl(ttl),
        CreateMode::SequentialTtl(ttl),
        CreateMode::Leased(LeaseId::new(9).unwrap()),
        // The greatest valid lease id.
        CreateMode::SequentialLeased(LeaseId::new((1 << 56) - 1).unwrap()),
    ] {
        for acl in [None, Some(Acl::creator()), Some(Acl::open())] {
            let (path, data) = (path().into(), data.clone());
            ops.push(Op::Create { path, data, mode, acl });
        }
    }
    ops.extend(guards().into_iter().map(Op::Check));
    // This match has no wildcard, so a new operation fails to compile here.
    for op in &ops {
        match op {
            Op::Create { .. } | Op::Set { .. } | Op::Delete { .. } => {}
            Op::DeleteTree { .. } | Op::Check(_) => {}
            Op::SetAcl { .. } | Op::GetAcl { .. } | Op::SetQuota { .. } => {}
            Op::Get { .. } | Op::Exists { .. } | Op::List(_) => {}
            Op::Grant { .. } | Op::Revoke { .. } => {}
            Op::Put { .. } | Op::DeleteIfPresent { .. } => {}
            Op::GetIfPresent { .. } | Op::PutLeased { .. } | Op::DeleteRange(_) => {}
            Op::PutWithTtl { .. } => {}
        }
    }
    ops
}

/// Returns transactions with null data.
fn nulls() -> Vec<Txn> {
    let (data, mode) = (Bytes::new(), CreateMode::Persistent);
    let create =
        Op::Create { path: path("/a").into(), data: data.clone(), mode, acl: Some(Acl::open()) };
    let ops = [create, Op::Set { path: path("/a"), data, version: Some(2) }];
    let steps = ops.map(|op| Step { op, null: true, needs_ephemeral: false });
    let many = TxnBody::Many { then: steps.to_vec(), otherwise: None };
    let one = steps.into_iter().map(TxnBody::One);
    one.chain([many]).map(Txn::with_body).collect()
}

/// Returns guards with every relation, on the value and on each field, and some other checks.
fn guards() -> Vec<Guard> {
    let mut checks = vec![
        Check::Exists(true),
        Check::Exists(false),
        Check::Version(3),
        Check::AbsentOr(Box::new(Check::Version(3))),
        Check::Czxid(Zxid::new(9)),
        Check::Owner(LeaseId::new(7).unwrap()),
    ];
    let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
    for is in relations {
        checks.push(Check::Value { is, to: Bytes::from_static(b"v") });
        checks.extend(FIELDS.map(|field| Check::Compare { field, is, to: 4 }));
    }
    checks.into_iter().map(|check| Guard { path: path("/g"), check }).collect()
}

#[test]
fn every_transaction_round_trips() {
    let all = operations();
    let mut txns: Vec<_> = all.iter().cloned().map(Txn::new).collect();
    txns.extend(all.iter().cloned().map(|op| Txn::all([op])));
    txns.push(Txn::all([]).or_else([]));
    txns.push(Txn::all(all.clone()).or_else(all));
    txns.push(guards().into_iter().fold(Txn::all([]), Txn::guard));
    txns.extend(nulls());
    txns.extend(txns.clone().into_iter().map(Txn::for_zookeeper));
    for txn in txns {
        assert_eq!(txn_from_proto(Some(txn_to_proto(&txn))), Ok(txn));
    }
}

/// Values that a later release may add are reported as unknown, and impossible ones as invalid.
#[test]
fn unknown_and_invalid_operations_are_distinguished() {
    // A kind that this release does not know is decoded as `None`.
    let proto = |op| proto::TxnRecord { op, ..proto::TxnRecord::default() };
    assert_eq!(txn_from_proto(Some(proto(None))), Err(CommandError::UnknownKind));
    let other = |kind| proto(Some(txn_record::Op::Other(proto::OpRecord { kind })));
    assert_eq!(txn_from_proto(Some(other(None))), Err(CommandError::UnknownKind));
    // These operations have their own variant in `txn_record::Op`. Each transaction must have only
    // one encoding, so they are invalid inside `Other`.
    for op in [
        Op::Delete { path: path("/a"), version: None },
        Op::Put { path: path("/a"), data: Bytes::new() },
        Op::DeleteIfPresent { path: path("/a") },
    ] {
        let refused = txn_from_proto(Some(other(Some(step_to_proto(&op.into())))));
        assert_eq!(refused, Err(CommandError::Field("op")));
    }
    // The known modes of a create are 0 to 8.
    let create = proto::CreateRecord { path: "/a".into(), mode: 9, ..Default::default() };
    let later = other(Some(op_record::Kind::Create(create)));
    assert!(txn_from_proto(Some(later)).is_err());
    // The limit is for both branches together. The last argument counts the other branch's steps.
    let step = Step::from(Op::Exists { path: path("/a") });
    let many = vec![step; TXN_OPS_MAX as usize];
    let bytes = steps_to_bytes(&many);
    assert!(steps_from_bytes(bytes.clone(), 0).is_ok());
    assert_eq!(steps_from_bytes(bytes, 1), Err(CommandError::Field("operations")));
    // A TTL on a persistent znode (mode 0) is a combination that a later release may define.
    let ttl = proto::CreateRecord { path: "/a".into(), ttl_ms: 1, ..Default::default() };
    let ttl = proto(Some(txn_record::Op::Create(ttl)));
    assert_eq!(txn_from_proto(Some(ttl)), Err(CommandError::UnknownKind));
    // The open ACL must be encoded as the flag `open` alone, so it is invalid as a list, and so is
    // that flag together with any list.
    for (open, acl) in [(false, Acl::open()), (true, Acl::open()), (true, Acl::creator())] {
        let acl = acl_to_bytes(&acl);
        let listed = proto::CreateRecord { path: "/a".into(), acl, open, ..Default::default() };
        let listed = proto(Some(txn_record::Op::Create(listed)));
        assert_eq!(txn_from_proto(Some(listed)), Err(CommandError::Field("acl")));
    }
    // A lease with mode 1 (ephemeral) or 5 (TTL), and the leased mode 7 without one (0), are
    // combinations that a later release may define. A lease id of 2^56 is invalid.
    for (mode, lease, error) in [
        (1, 7, CommandError::UnknownKind),
        (5, 7, CommandError::UnknownKind),
        (7, 0, CommandError::UnknownKind),
        (7, 1 << 56, CommandError::Field("lease")),
    ] {
        let leased = proto::CreateRecord { path: "/a".into(), mode, lease, ..Default::default() };
        let leased = proto(Some(txn_record::Op::Create(leased)));
        assert_eq!(txn_from_proto(Some(leased)), Err(error));
    }
}
