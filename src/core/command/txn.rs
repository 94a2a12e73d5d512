//! Conversions between transactions and protobuf messages.
//!
//! The fields and their numeric codes are described in proto/quorate.proto. A create encodes the
//! open ACL as the flag `open`, and a lease id of 0 stands for no lease.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message as _;

use super::{
    CommandError,
    access::{acl_from_bytes, acl_to_bytes, quota_from_proto, quota_to_proto},
    lease, path,
};
use crate::base::{
    config::TXN_OPS_MAX,
    id::{LeaseId, Zxid},
    item::put_delimited,
    op::{
        Acl, Check, ChildRange, Children, CreateMode, Field, Guard, Lifetime, List, NameRange, Op,
        Relation, Step, Txn, TxnBody,
    },
    path::{Path, PathPrefix},
    proto::{self, op_record, txn_record},
    time::as_micros,
};

pub(crate) fn txn_to_proto(txn: &Txn) -> proto::TxnRecord {
    let mut guards = BytesMut::new();
    for guard in txn.guards() {
        put_delimited(&mut guards, &guard_to_proto(guard));
    }
    let op = match txn.body() {
        TxnBody::One(step) => match step_to_proto(step) {
            // The usual operations have their own fields, which saves a level of nesting.
            op_record::Kind::Create(op) => txn_record::Op::Create(op),
            op_record::Kind::Set(op) => txn_record::Op::Set(op),
            op_record::Kind::Delete(op) => txn_record::Op::Delete(op),
            op_record::Kind::Put(op) => txn_record::Op::Put(op),
            op_record::Kind::DeleteIfPresent(op) => txn_record::Op::DeleteIfPresent(op),
            other => txn_record::Op::Other(proto::OpRecord { kind: Some(other) }),
        },
        TxnBody::Many { then, otherwise } => txn_record::Op::Branches(proto::BranchesRecord {
            then: steps_to_bytes(then),
            otherwise: otherwise.as_deref().map(steps_to_bytes),
        }),
    };
    let flagged = (0..).zip(txn.steps()).filter(|(_, step)| step.needs_ephemeral);
    proto::TxnRecord {
        guards: guards.freeze(),
        op: Some(op),
        zookeeper: txn.is_for_zookeeper(),
        creates_parents: txn.creates_parents(),
        ephemeral_steps: flagged.map(|(position, _)| position).collect(),
        is_of_application: false,
        has_sets_of_recipe: txn.has_sets_of_recipe(),
        is_lasting: txn.is_lasting(),
    }
}

pub(crate) fn txn_from_proto(proto: Option<proto::TxnRecord>) -> Result<Txn, CommandError> {
    use txn_record::Op as Proto;
    let proto = proto.ok_or(CommandError::Field("txn"))?;
    let body = match proto.op.ok_or(CommandError::UnknownKind)? {
        Proto::Create(op) => TxnBody::One(create(op)?),
        Proto::Set(op) => TxnBody::One(set(op)?),
        Proto::Delete(op) => TxnBody::One(step_from_proto(op_record::Kind::Delete(op))?),
        Proto::Put(op) => TxnBody::One(step_from_proto(op_record::Kind::Put(op))?),
        Proto::DeleteIfPresent(op) => {
            TxnBody::One(step_from_proto(op_record::Kind::DeleteIfPresent(op))?)
        }
        Proto::Other(other) => match other.kind.ok_or(CommandError::UnknownKind)? {
            // These have a dedicated protobuf message, and each transaction must have only one
            // encoding.
            op_record::Kind::Create(_)
            | op_record::Kind::Set(_)
            | op_record::Kind::Delete(_)
            | op_record::Kind::Put(_)
            | op_record::Kind::DeleteIfPresent(_) => {
                return Err(CommandError::Field("op"));
            }
            other => TxnBody::One(step_from_proto(other)?),
        },
        Proto::Branches(proto) => {
            // `then` runs if all guards hold, and `otherwise` if one fails.
            let then = steps_from_bytes(proto.then, 0)?;
            let otherwise = proto.otherwise.map(|bytes| steps_from_bytes(bytes, then.len()));
            TxnBody::Many { then, otherwise: otherwise.transpose()? }
        }
    };
    let mut txn = Txn::with_body(body).with_parents(proto.creates_parents);
    let mut flagged = proto.ephemeral_steps.into_iter().peekable();
    for (position, step) in (0..).zip(txn.steps_mut()) {
        step.needs_ephemeral = flagged.next_if_eq(&position).is_some();
    }
    if flagged.next().is_some() {
        return Err(CommandError::Field("ephemeral_steps"));
    }
    if proto.zookeeper {
        txn = txn.for_zookeeper();
    }
    if proto.has_sets_of_recipe {
        txn = txn.for_recipe();
    }
    if proto.is_lasting {
        txn = txn.lasting();
    }
    let mut guards = proto.guards;
    while guards.has_remaining() {
        if txn.guards().len() == Txn::GUARDS_MAX {
            return Err(CommandError::Field("guards"));
        }
        let proto = proto::GuardRecord::decode_length_delimited(&mut guards)
            .map_err(|_| CommandError::Malformed("guard"))?;
        txn = txn.guard(guard_from_proto(proto)?);
    }
    Ok(txn)
}

fn steps_to_bytes(steps: &[Step]) -> Bytes {
    let mut out = BytesMut::new();
    for step in steps {
        put_delimited(&mut out, &proto::OpRecord { kind: Some(step_to_proto(step)) });
    }
    out.freeze()
}

/// Decodes one branch. `TXN_OPS_MAX` limits the operations of both branches together, and
/// `earlier_steps` is the number of those that were decoded before this branch.
fn steps_from_bytes(mut bytes: Bytes, earlier_steps: usize) -> Result<Vec<Step>, CommandError> {
    let mut steps = Vec::new();
    while bytes.has_remaining() {
        if (earlier_steps + steps.len()) as u64 == TXN_OPS_MAX {
            return Err(CommandError::Field("operations"));
        }
        let proto = proto::OpRecord::decode_length_delimited(&mut bytes)
            .map_err(|_| CommandError::Malformed("operation"))?;
        steps.push(step_from_proto(proto.kind.ok_or(CommandError::UnknownKind)?)?);
    }
    Ok(steps)
}

pub(crate) fn step_to_proto(step: &Step) -> op_record::Kind {
    use op_record::Kind as Proto;
    match &step.op {
        Op::Create { path, data, mode, acl } => Proto::Create(proto::CreateRecord {
            path: text(path.as_str()),
            // `given` returns `None` for null data.
            data: step.given(data).cloned(),
            mode: mode_code(*mode),
            ttl_ms: match mode.lifetime() {
                Lifetime::Ttl(ttl) => u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
                Lifetime::Unlimited | Lifetime::Container => 0,
            },
            acl: acl.as_ref().filter(|acl| !acl.is_open()).map(acl_to_bytes).unwrap_or_default(),
            lease: mode.lease().map_or(0, LeaseId::as_u64),
            open: acl.as_ref().is_some_and(Acl::is_open),
        }),
        Op::Set { path, data, version } => Proto::Set(proto::SetRecord {
            path: text(path.as_str()),
            data: step.given(data).cloned(),
            version: *version,
        }),
        Op::Delete { path, version } => {
            Proto::Delete(proto::DeleteRecord { path: text(path.as_str()), version: *version })
        }
        Op::Put { path, data } => {
            Proto::Put(proto::PutRecord { path: text(path.as_str()), data: data.clone() })
        }
        Op::DeleteIfPresent { path } => {
            Proto::DeleteIfPresent(proto::DeleteIfPresentRecord { path: text(path.as_str()) })
        }
        Op::DeleteTree { path } => Proto::DeleteTree(text(path.as_str())),
        Op::Check(guard) => Proto::Check(guard_to_proto(guard)),
        Op::Get { path } => Proto::Get(text(path.as_str())),
        Op::Exists { path } => Proto::Exists(text(path.as_str())),
        Op::GetIfPresent { path } => Proto::GetIfPresent(text(path.as_str())),
        Op::PutLeased { path, data, lease } => Proto::PutLeased(proto::PutLeasedRecord {
            path: text(path.as_str()),
            data: data.clone(),
            lease: lease.map_or(0, LeaseId::as_u64),
        }),
        Op::PutWithTtl { path, data, ttl } => Proto::PutWithTtl(proto::PutWithTtlRecord {
            path: text(path.as_str()),
            data: data.clone(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        }),
        Op::DeleteRange(range) => Proto::DeleteRange(proto::DeleteRangeRecord {
            path: text(range.path.as_str()),
            prefix: text(&range.prefix),
            start: range.start.as_deref().map(text),
            end: range.end.as_deref().map(text),
            limit: range.limit,
        }),
        Op::List(list) => Proto::List(list_to_proto(list)),
        Op::SetAcl { path, acl, version } => Proto::SetAcl(proto::SetAclRecord {
            path: text(path.as_str()),
            acl: acl_to_bytes(acl),
            version: *version,
        }),
        Op::GetAcl { path } => Proto::GetAcl(text(path.as_str())),
        Op::SetQuota { path, quota } => Proto::SetQuota(proto::SetQuotaRecord {
            path: text(path.as_str()),
            quota: quota.as_ref().map(quota_to_proto),
        }),
        Op::Grant { ttl } => Proto::Grant(as_micros(*ttl)),
        Op::Revoke { lease } => Proto::Revoke(lease.as_u64()),
    }
}

pub(crate) fn step_from_proto(proto: op_record::Kind) -> Result<Step, CommandError> {
    use op_record::Kind as Proto;
    Ok(Step::from(match proto {
        Proto::Create(op) => return create(op),
        Proto::Set(op) => return set(op),
        Proto::Delete(op) => Op::Delete { path: path(&op.path)?, version: op.version },
        Proto::Put(op) => Op::Put { path: path(&op.path)?, data: op.data },
        Proto::DeleteIfPresent(op) => Op::DeleteIfPresent { path: path(&op.path)? },
        Proto::DeleteTree(bytes) => Op::DeleteTree { path: path(&bytes)? },
        Proto::Check(guard) => Op::Check(guard_from_proto(guard)?),
        Proto::Get(bytes) => Op::Get { path: path(&bytes)? },
        Proto::Exists(bytes) => Op::Exists { path: path(&bytes)? },
        Proto::GetIfPresent(proto) => Op::GetIfPresent { path: path(&proto)? },
        Proto::PutLeased(proto) => Op::PutLeased {
            path: path(&proto.path)?,
            data: proto.data,
            lease: (proto.lease != 0).then(|| lease(proto.lease)).transpose()?,
        },
        Proto::PutWithTtl(proto) => Op::PutWithTtl {
            path: path(&proto.path)?,
            data: proto.data,
            ttl: Duration::from_millis(proto.ttl_ms),
        },
        Proto::DeleteRange(proto) => Op::DeleteRange(ChildRange {
            path: path(&proto.path)?,
            prefix: name(&proto.prefix)?.into(),
            start: bound(proto.start)?,
            end: bound(proto.end)?,
            limit: proto.limit,
        }),
        Proto::List(proto) => Op::List(list_from_proto(proto)?),
        Proto::SetAcl(proto) => Op::SetAcl {
            path: path(&proto.path)?,
            acl: acl_from_bytes(proto.acl)?,
            version: proto.version,
        },
        Proto::GetAcl(bytes) => Op::GetAcl { path: path(&bytes)? },
        Proto::SetQuota(proto) => Op::SetQuota {
            path: path(&proto.path)?,
            quota: proto.quota.as_ref().map(quota_from_proto),
        },
        Proto::Grant(ttl_us) => Op::Grant { ttl: Duration::from_micros(ttl_us) },
        Proto::Revoke(id) => Op::Revoke { lease: lease(id)? },
    }))
}

pub(crate) fn list_to_proto(list: &List) -> proto::ListRecord {
    proto::ListRecord {
        path: text(list.path.as_str()),
        after: list.after.as_deref().map(text),
        prefix: text(&list.prefix),
        only: match list.only {
            Children::All => 0,
            Children::Persistent => 1,
            Children::Ephemeral => 2,
        },
        limit: list.limit,
        with_stat: list.with_stat,
        with_data: list.with_data,
        start: list.range.start().map(text),
        end: list.range.end().map(text),
        recursive: list.is_recursive,
        with_count: list.with_count,
    }
}

pub(crate) fn list_from_proto(proto: proto::ListRecord) -> Result<List, CommandError> {
    Ok(List {
        path: path(&proto.path)?,
        after: proto.after.as_deref().map(name).transpose()?,
        prefix: name(&proto.prefix)?,
        only: match proto.only {
            0 => Children::All,
            1 => Children::Persistent,
            2 => Children::Ephemeral,
            _ => return Err(CommandError::UnknownKind),
        },
        limit: proto.limit,
        with_stat: proto.with_stat,
        with_data: proto.with_data,
        range: NameRange::new(bound(proto.start)?, bound(proto.end)?),
        is_recursive: proto.recursive,
        with_count: proto.with_count,
        with_acl: false,
        selects_itself: false,
        fill_blocks: 0,
        // Only the client enforces this limit, so it is not encoded.
        scan_limit: u32::MAX,
    })
}

fn create(proto: proto::CreateRecord) -> Result<Step, CommandError> {
    let lease = (proto.lease != 0).then(|| lease(proto.lease)).transpose()?;
    let mode = mode_from_code(proto.mode, proto.ttl_ms, lease).ok_or(CommandError::UnknownKind)?;
    // The prefix of a sequential znode may end with a slash.
    let path = if mode.is_sequential() {
        PathPrefix::from_bytes(&proto.path).map_err(|_| CommandError::Field("path"))?
    } else {
        path(&proto.path)?.into()
    };
    // Without grants and without the flag, the znode inherits its parent's ACL.
    let listed = (!proto.acl.is_empty()).then(|| acl_from_bytes(proto.acl)).transpose()?;
    let acl = match (listed, proto.open) {
        // The open ACL must be encoded with the `open` flag alone.
        (Some(acl), open) if open || acl.is_open() => return Err(CommandError::Field("acl")),
        (listed, open) => listed.or_else(|| open.then(Acl::open)),
    };
    let null = proto.data.is_none();
    let data = proto.data.unwrap_or_default();
    Ok(Step { op: Op::Create { path, data, mode, acl }, null, needs_ephemeral: false })
}

fn set(proto: proto::SetRecord) -> Result<Step, CommandError> {
    let null = proto.data.is_none();
    let data = proto.data.unwrap_or_default();
    Ok(Step {
        op: Op::Set { path: path(&proto.path)?, data, version: proto.version },
        null,
        needs_ephemeral: false,
    })
}

/// Returns the code of a mode in protobuf messages. Its TTL or its lease is a separate field.
pub(crate) fn mode_code(mode: CreateMode) -> u32 {
    match mode {
        CreateMode::Persistent => 0,
        CreateMode::Ephemeral => 1,
        CreateMode::PersistentSequential => 2,
        CreateMode::EphemeralSequential => 3,
        CreateMode::Container => 4,
        CreateMode::Ttl(_) => 5,
        CreateMode::SequentialTtl(_) => 6,
        CreateMode::Leased(_) => 7,
        CreateMode::SequentialLeased(_) => 8,
    }
}

/// Returns the mode for `code`, or `None` if the code is unknown, or the TTL or the lease does not
/// fit that mode.
fn mode_from_code(code: u32, ttl_ms: u64, lease: Option<LeaseId>) -> Option<CreateMode> {
    let ttl = Duration::from_millis(ttl_ms);
    Some(match code {
        5 if lease.is_none() => CreateMode::Ttl(ttl),
        6 if lease.is_none() => CreateMode::SequentialTtl(ttl),
        // No mode below has a TTL.
        _ if ttl_ms != 0 => return None,
        7 => CreateMode::Leased(lease?),
        8 => CreateMode::SequentialLeased(lease?),
        // No mode below has a lease.
        _ if lease.is_some() => return None,
        0 => CreateMode::Persistent,
        1 => CreateMode::Ephemeral,
        2 => CreateMode::PersistentSequential,
        3 => CreateMode::EphemeralSequential,
        4 => CreateMode::Container,
        _ => return None,
    })
}

fn guard_to_proto(guard: &Guard) -> proto::GuardRecord {
    use proto::guard_record::Kind as Proto;
    // `AbsentOr` is encoded as a flag on the check that it wraps.
    let kind = match guard.check.if_present() {
        Check::AbsentOr(_) => unreachable!("`if_present` has removed it"),
        Check::Exists(exists) => Proto::Exists(*exists),
        Check::Unwritten => Proto::Unwritten(true),
        Check::Version(version) => Proto::Version(*version),
        Check::Czxid(czxid) => Proto::Czxid(czxid.as_u64()),
        Check::Owner(owner) => Proto::Owner(owner.as_u64()),
        Check::Compare { field, is, to } => Proto::Compare(proto::CompareRecord {
            // `FIELDS` lists every field. One that it lacked would get a code that no decoder
            // accepts.
            field: FIELDS.iter().position(|known| known == field).unwrap_or(FIELDS.len()) as u32,
            relation: relation_code(*is),
            to: *to,
        }),
        Check::Value { is, to } => {
            Proto::Value(proto::ValueRecord { relation: relation_code(*is), to: to.clone() })
        }
    };
    let or_absent = matches!(guard.check, Check::AbsentOr(_));
    proto::GuardRecord { path: text(guard.path.as_str()), kind: Some(kind), or_absent }
}

fn guard_from_proto(proto: proto::GuardRecord) -> Result<Guard, CommandError> {
    use proto::guard_record::Kind as Proto;
    let check = match proto.kind.ok_or(CommandError::UnknownKind)? {
        Proto::Exists(exists) => Check::Exists(exists),
        Proto::Unwritten(true) => Check::Unwritten,
        // This field only selects a variant, so the encoder always writes `true`.
        Proto::Unwritten(false) => return Err(CommandError::Field("unwritten")),
        Proto::Version(version) => Check::Version(version),
        Proto::Czxid(czxid) => Check::Czxid(Zxid::new(czxid)),
        Proto::Owner(owner) => Check::Owner(lease(owner)?),
        Proto::Compare(proto) => Check::Compare {
            field: *FIELDS.get(proto.field as usize).ok_or(CommandError::UnknownKind)?,
            is: relation(proto.relation)?,
            to: proto.to,
        },
        Proto::Value(value) => Check::Value { is: relation(value.relation)?, to: value.to },
    };
    let check = if proto.or_absent { Check::AbsentOr(Box::new(check)) } else { check };
    Ok(Guard { path: path(&proto.path)?, check })
}

fn relation_code(relation: Relation) -> u32 {
    match relation {
        Relation::Equal => 0,
        Relation::NotEqual => 1,
        Relation::Less => 2,
        Relation::Greater => 3,
    }
}

fn relation(code: u32) -> Result<Relation, CommandError> {
    Ok(match code {
        0 => Relation::Equal,
        1 => Relation::NotEqual,
        2 => Relation::Less,
        3 => Relation::Greater,
        _ => return Err(CommandError::UnknownKind),
    })
}

/// Decodes a name or a name prefix. It is only used for comparison, so path rules do not apply.
fn name(bytes: &[u8]) -> Result<String, CommandError> {
    if bytes.len() > Path::BYTES_MAX {
        return Err(CommandError::Field("name"));
    }
    String::from_utf8(bytes.to_vec()).map_err(|_| CommandError::Field("name"))
}

/// Decodes the start or the end of a range of names.
fn bound(bytes: Option<Bytes>) -> Result<Option<Box<str>>, CommandError> {
    bytes.map(|bytes| name(&bytes).map(String::into_boxed_str)).transpose()
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// The fields of a stat that a guard can compare, indexed by their codes in protobuf messages.
const FIELDS: [Field; 8] = [
    Field::Version,
    Field::Cversion,
    Field::Aversion,
    Field::Czxid,
    Field::Mzxid,
    Field::Pzxid,
    Field::Children,
    Field::DataLength,
];

#[cfg(test)]
mod tests;
