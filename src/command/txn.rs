//! Conversions between transactions and records.
//!
//! The fields and their numeric codes are described in proto/quorate.proto. A [`Step`] is an
//! operation, with a flag for *null* data, which ZooKeeper clients tell from empty data. The *open*
//! ACL grants all permissions to everyone, and a create encodes it as the flag `open`. A lease id
//! of 0 stands for no lease. The flag `zookeeper` marks the transaction of a ZooKeeper client,
//! whose version counters are 32 bits wide.
//!
//! A decoder returns `UnknownKind` for a value that a later release may have defined, which stops
//! the member. Any other error makes every member ignore the command.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message as _;

use super::{
    CommandError,
    access::{acl_from_bytes, acl_to_bytes, quota_from_record, quota_to_record},
    lease, path,
};
use crate::{
    config::TXN_OPS_MAX,
    id::{LeaseId, Zxid},
    op::{
        Acl, Check, ChildRange, Children, CreateMode, Field, Guard, Lifetime, List, NameRange, Op,
        Relation, Step, Txn, TxnBody,
    },
    path::{Path, PathPrefix},
    proto::{self, op_record, txn_record},
    record::put_delimited,
    time::as_micros,
};

pub(crate) fn txn_to_record(txn: &Txn) -> proto::TxnRecord {
    let mut guards = BytesMut::new();
    for guard in txn.guards() {
        put_delimited(&mut guards, &guard_to_record(guard));
    }
    let op = match txn.body() {
        TxnBody::One(step) => match step_to_record(step) {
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
    let zookeeper = txn.is_for_zookeeper();
    let creates_parents = txn.creates_parents();
    proto::TxnRecord { guards: guards.freeze(), op: Some(op), zookeeper, creates_parents }
}

pub(crate) fn txn_from_record(record: Option<proto::TxnRecord>) -> Result<Txn, CommandError> {
    use txn_record::Op as Record;
    let record = record.ok_or(CommandError::Field("txn"))?;
    let body = match record.op.ok_or(CommandError::UnknownKind)? {
        Record::Create(op) => TxnBody::One(create(op)?),
        Record::Set(op) => TxnBody::One(set(op)?),
        Record::Delete(op) => TxnBody::One(step_from_record(op_record::Kind::Delete(op))?),
        Record::Put(op) => TxnBody::One(step_from_record(op_record::Kind::Put(op))?),
        Record::DeleteIfPresent(op) => {
            TxnBody::One(step_from_record(op_record::Kind::DeleteIfPresent(op))?)
        }
        Record::Other(other) => match other.kind.ok_or(CommandError::UnknownKind)? {
            // These have a dedicated record, and each transaction must have only one encoding.
            op_record::Kind::Create(_)
            | op_record::Kind::Set(_)
            | op_record::Kind::Delete(_)
            | op_record::Kind::Put(_)
            | op_record::Kind::DeleteIfPresent(_) => {
                return Err(CommandError::Field("op"));
            }
            other => TxnBody::One(step_from_record(other)?),
        },
        Record::Branches(record) => {
            // `then` runs if all guards hold, and `otherwise` if one fails.
            let then = steps_from_bytes(record.then, 0)?;
            let otherwise = record.otherwise.map(|bytes| steps_from_bytes(bytes, then.len()));
            TxnBody::Many { then, otherwise: otherwise.transpose()? }
        }
    };
    let mut txn = Txn::with_body(body).with_parents(record.creates_parents);
    if record.zookeeper {
        txn = txn.for_zookeeper();
    }
    let mut guards = record.guards;
    while guards.has_remaining() {
        if txn.guards().len() == Txn::GUARDS_MAX {
            return Err(CommandError::Field("guards"));
        }
        let record = proto::GuardRecord::decode_length_delimited(&mut guards)
            .map_err(|_| CommandError::Malformed("guard"))?;
        txn = txn.guard(guard_from_record(record)?);
    }
    Ok(txn)
}

fn steps_to_bytes(steps: &[Step]) -> Bytes {
    let mut out = BytesMut::new();
    for step in steps {
        put_delimited(&mut out, &proto::OpRecord { kind: Some(step_to_record(step)) });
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
        let record = proto::OpRecord::decode_length_delimited(&mut bytes)
            .map_err(|_| CommandError::Malformed("operation"))?;
        steps.push(step_from_record(record.kind.ok_or(CommandError::UnknownKind)?)?);
    }
    Ok(steps)
}

pub(crate) fn step_to_record(step: &Step) -> op_record::Kind {
    use op_record::Kind as Record;
    match &step.op {
        Op::Create { path, data, mode, acl } => Record::Create(proto::CreateRecord {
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
        Op::Set { path, data, version } => Record::Set(proto::SetRecord {
            path: text(path.as_str()),
            data: step.given(data).cloned(),
            version: *version,
        }),
        Op::Delete { path, version } => {
            Record::Delete(proto::DeleteRecord { path: text(path.as_str()), version: *version })
        }
        Op::Put { path, data } => {
            Record::Put(proto::PutRecord { path: text(path.as_str()), data: data.clone() })
        }
        Op::DeleteIfPresent { path } => {
            Record::DeleteIfPresent(proto::DeleteIfPresentRecord { path: text(path.as_str()) })
        }
        Op::DeleteTree { path } => Record::DeleteTree(text(path.as_str())),
        Op::Check(guard) => Record::Check(guard_to_record(guard)),
        Op::Get { path } => Record::Get(text(path.as_str())),
        Op::Exists { path } => Record::Exists(text(path.as_str())),
        Op::GetIfPresent { path } => Record::GetIfPresent(text(path.as_str())),
        Op::PutLeased { path, data, lease } => Record::PutLeased(proto::PutLeasedRecord {
            path: text(path.as_str()),
            data: data.clone(),
            lease: lease.map_or(0, LeaseId::as_u64),
        }),
        Op::PutWithTtl { path, data, ttl } => Record::PutWithTtl(proto::PutWithTtlRecord {
            path: text(path.as_str()),
            data: data.clone(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        }),
        Op::DeleteRange(range) => Record::DeleteRange(proto::DeleteRangeRecord {
            path: text(range.path.as_str()),
            prefix: text(&range.prefix),
            start: range.start.as_deref().map(text),
            end: range.end.as_deref().map(text),
            limit: range.limit,
        }),
        Op::List(list) => Record::List(list_to_record(list)),
        Op::SetAcl { path, acl, version } => Record::SetAcl(proto::SetAclRecord {
            path: text(path.as_str()),
            acl: acl_to_bytes(acl),
            version: *version,
        }),
        Op::GetAcl { path } => Record::GetAcl(text(path.as_str())),
        Op::SetQuota { path, quota } => Record::SetQuota(proto::SetQuotaRecord {
            path: text(path.as_str()),
            quota: quota.as_ref().map(quota_to_record),
        }),
        Op::Grant { ttl } => Record::Grant(as_micros(*ttl)),
        Op::Revoke { lease } => Record::Revoke(lease.as_u64()),
    }
}

pub(crate) fn step_from_record(record: op_record::Kind) -> Result<Step, CommandError> {
    use op_record::Kind as Record;
    Ok(Step::from(match record {
        Record::Create(op) => return create(op),
        Record::Set(op) => return set(op),
        Record::Delete(op) => Op::Delete { path: path(&op.path)?, version: op.version },
        Record::Put(op) => Op::Put { path: path(&op.path)?, data: op.data },
        Record::DeleteIfPresent(op) => Op::DeleteIfPresent { path: path(&op.path)? },
        Record::DeleteTree(bytes) => Op::DeleteTree { path: path(&bytes)? },
        Record::Check(guard) => Op::Check(guard_from_record(guard)?),
        Record::Get(bytes) => Op::Get { path: path(&bytes)? },
        Record::Exists(bytes) => Op::Exists { path: path(&bytes)? },
        Record::GetIfPresent(record) => Op::GetIfPresent { path: path(&record)? },
        Record::PutLeased(record) => Op::PutLeased {
            path: path(&record.path)?,
            data: record.data,
            lease: (record.lease != 0).then(|| lease(record.lease)).transpose()?,
        },
        Record::PutWithTtl(record) => Op::PutWithTtl {
            path: path(&record.path)?,
            data: record.data,
            ttl: Duration::from_millis(record.ttl_ms),
        },
        Record::DeleteRange(record) => Op::DeleteRange(ChildRange {
            path: path(&record.path)?,
            prefix: name(&record.prefix)?.into(),
            start: bound(record.start)?,
            end: bound(record.end)?,
            limit: record.limit,
        }),
        Record::List(record) => Op::List(list_from_record(record)?),
        Record::SetAcl(record) => Op::SetAcl {
            path: path(&record.path)?,
            acl: acl_from_bytes(record.acl)?,
            version: record.version,
        },
        Record::GetAcl(bytes) => Op::GetAcl { path: path(&bytes)? },
        Record::SetQuota(record) => Op::SetQuota {
            path: path(&record.path)?,
            quota: record.quota.as_ref().map(quota_from_record),
        },
        Record::Grant(ttl_us) => Op::Grant { ttl: Duration::from_micros(ttl_us) },
        Record::Revoke(id) => Op::Revoke { lease: lease(id)? },
    }))
}

pub(crate) fn list_to_record(list: &List) -> proto::ListRecord {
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

pub(crate) fn list_from_record(record: proto::ListRecord) -> Result<List, CommandError> {
    Ok(List {
        path: path(&record.path)?,
        after: record.after.as_deref().map(name).transpose()?,
        prefix: name(&record.prefix)?,
        only: match record.only {
            0 => Children::All,
            1 => Children::Persistent,
            2 => Children::Ephemeral,
            _ => return Err(CommandError::UnknownKind),
        },
        limit: record.limit,
        with_stat: record.with_stat,
        with_data: record.with_data,
        range: NameRange::new(bound(record.start)?, bound(record.end)?),
        is_recursive: record.recursive,
        with_count: record.with_count,
        // Only the client enforces this limit, so it is not encoded.
        scan_limit: u32::MAX,
    })
}

fn create(record: proto::CreateRecord) -> Result<Step, CommandError> {
    let lease = (record.lease != 0).then(|| lease(record.lease)).transpose()?;
    let mode =
        mode_from_code(record.mode, record.ttl_ms, lease).ok_or(CommandError::UnknownKind)?;
    // The prefix of a sequential znode may end with a slash.
    let path = if mode.is_sequential() {
        PathPrefix::from_bytes(&record.path).map_err(|_| CommandError::Field("path"))?
    } else {
        path(&record.path)?.into()
    };
    // Without grants and without the flag, the znode inherits its parent's ACL.
    let listed = (!record.acl.is_empty()).then(|| acl_from_bytes(record.acl)).transpose()?;
    let acl = match (listed, record.open) {
        // The open ACL must be encoded with the `open` flag alone.
        (Some(acl), open) if open || acl.is_open() => return Err(CommandError::Field("acl")),
        (listed, open) => listed.or_else(|| open.then(Acl::open)),
    };
    let null = record.data.is_none();
    let data = record.data.unwrap_or_default();
    Ok(Step { op: Op::Create { path, data, mode, acl }, null })
}

fn set(record: proto::SetRecord) -> Result<Step, CommandError> {
    let null = record.data.is_none();
    let data = record.data.unwrap_or_default();
    Ok(Step { op: Op::Set { path: path(&record.path)?, data, version: record.version }, null })
}

/// Returns the code of a mode in records. Its TTL or its lease is a separate field.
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
pub(super) fn mode_from_code(code: u32, ttl_ms: u64, lease: Option<LeaseId>) -> Option<CreateMode> {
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

fn guard_to_record(guard: &Guard) -> proto::GuardRecord {
    use proto::guard_record::Kind as Record;
    // `AbsentOr` is encoded as a flag on the check that it wraps.
    let kind = match guard.check.if_present() {
        Check::AbsentOr(_) => unreachable!("`if_present` has removed it"),
        Check::Exists(exists) => Record::Exists(*exists),
        Check::Unwritten => Record::Unwritten(true),
        Check::Version(version) => Record::Version(*version),
        Check::Czxid(czxid) => Record::Czxid(czxid.as_u64()),
        Check::Owner(owner) => Record::Owner(owner.as_u64()),
        Check::Compare { field, is, to } => Record::Compare(proto::CompareRecord {
            // `FIELDS` lists every field. One that it lacked would get a code that no decoder
            // accepts.
            field: FIELDS.iter().position(|known| known == field).unwrap_or(FIELDS.len()) as u32,
            relation: relation_code(*is),
            to: *to,
        }),
        Check::Value { is, to } => {
            Record::Value(proto::ValueRecord { relation: relation_code(*is), to: to.clone() })
        }
    };
    let or_absent = matches!(guard.check, Check::AbsentOr(_));
    proto::GuardRecord { path: text(guard.path.as_str()), kind: Some(kind), or_absent }
}

fn guard_from_record(record: proto::GuardRecord) -> Result<Guard, CommandError> {
    use proto::guard_record::Kind as Record;
    let check = match record.kind.ok_or(CommandError::UnknownKind)? {
        Record::Exists(exists) => Check::Exists(exists),
        Record::Unwritten(true) => Check::Unwritten,
        // This field only selects a variant, so the encoder always writes `true`.
        Record::Unwritten(false) => return Err(CommandError::Field("unwritten")),
        Record::Version(version) => Check::Version(version),
        Record::Czxid(czxid) => Check::Czxid(Zxid::new(czxid)),
        Record::Owner(owner) => Check::Owner(lease(owner)?),
        Record::Compare(record) => Check::Compare {
            field: *FIELDS.get(record.field as usize).ok_or(CommandError::UnknownKind)?,
            is: relation(record.relation)?,
            to: record.to,
        },
        Record::Value(value) => Check::Value { is: relation(value.relation)?, to: value.to },
    };
    let check = if record.or_absent { Check::AbsentOr(Box::new(check)) } else { check };
    Ok(Guard { path: path(&record.path)?, check })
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

/// The fields of a stat that a guard can compare, indexed by their codes in records.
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
