//! A connection's queue of pending requests, and their translation into transactions and reads.
//!
//! Responses must be sent in the order of the requests, so each request takes a *slot* in the
//! queue. The connection itself answers, from a view, the reads that the member has no operation
//! for. Each part of a multi becomes up to two steps of the transaction.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use crate::{
    base::{
        op::{Check, CreateMode, Guard, Identities, Op, Step, Txn, TxnBody, reserved},
        path::{Path, PathPrefix},
    },
    client::GatewayRequest,
    core::{node::ReadOp, request::Consistency},
    zookeeper::{
        acl::{acl_of, version_of},
        code::{ErrorCode, OpCode, flag},
        quota,
        record::{CreateRequest, RequestHeader, SetAclRequest, SetDataRequest, VersionRequest},
        request::Request,
    },
};

/// The pending requests, oldest first.
///
/// Invariant: the counters cover exactly the slots in the queue.
#[derive(Debug, Default)]
pub(super) struct Slots {
    queue: VecDeque<Slot>,
    /// The number of pending syncs.
    pub(super) syncs: usize,
    /// The number of pending writes.
    pub(super) writes: usize,
    /// The number of pending view reads.
    pub(super) views: usize,
    /// The number of pending view reads that are listings: reads that may visit many znodes.
    pub(super) listings: usize,
    /// The size of the packets that pending requests retain, here or in the member.
    pub(super) kept_bytes: usize,
}

impl Slots {
    pub(super) fn push(&mut self, slot: Slot) {
        self.syncs += usize::from(matches!(slot.awaited, Awaited::Sync(_)));
        self.writes += usize::from(matches!(slot.awaited, Awaited::Write(_) | Awaited::Multi(_)));
        self.views += usize::from(matches!(slot.awaited, Awaited::View(_)));
        self.listings += usize::from(slot.is_listing());
        self.kept_bytes += slot.bytes;
        self.queue.push_back(slot);
    }

    pub(super) fn pop(&mut self) -> Option<Slot> {
        let slot = self.queue.pop_front()?;
        self.syncs -= usize::from(matches!(slot.awaited, Awaited::Sync(_)));
        self.writes -= usize::from(matches!(slot.awaited, Awaited::Write(_) | Awaited::Multi(_)));
        self.views -= usize::from(matches!(slot.awaited, Awaited::View(_)));
        self.listings -= usize::from(slot.is_listing());
        self.kept_bytes -= slot.bytes;
        debug_assert!(
            !self.queue.is_empty()
                || [self.syncs, self.writes, self.views, self.listings, self.kept_bytes] == [0; 5],
            "the counters of an empty queue must be zero"
        );
        Some(slot)
    }

    pub(super) fn first(&self) -> Option<&Slot> {
        self.queue.front()
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

/// A pending request, with its header and arrival time.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) header: RequestHeader,
    pub(super) arrived_at: Duration,
    /// The size of the packet, if it is retained.
    pub(super) bytes: usize,
    pub(super) awaited: Awaited,
}

impl Slot {
    fn is_listing(&self) -> bool {
        matches!(self.awaited, Awaited::View(_))
            && OpCode::from_number(self.header.op).is_some_and(OpCode::is_listing)
    }
}

/// The result that a pending request is waiting for.
#[derive(Debug)]
pub(super) enum Awaited {
    /// Only the completion of earlier requests, because the connection answers this one itself.
    Local(LocalRequest),
    /// A transaction of one operation.
    Write(OpCode),
    /// A transaction of several operations.
    Multi(Box<MultiPlan>),
    /// The end of the session.
    Close,
    /// A read of one znode's stat, and whether to set a watch.
    Exists(Path, bool),
    /// A read of one znode's data, and whether to set a watch.
    Data(Path, bool),
    /// A linearizable read without a result, which completes the `sync` in this packet.
    Sync(Bytes),
    /// A view from which to answer the request in this packet.
    View(Bytes),
    /// A membership change.
    Reconfig,
}

/// A request that the connection answers itself, once the request is at the front of the queue.
#[derive(Debug)]
pub(super) enum LocalRequest {
    Ping,
    WhoAmI,
    /// SASL is not supported. Like a ZooKeeper server without SASL, respond with no token: after an
    /// error, the Java client would reconnect forever without reporting the cause.
    Sasl,
    /// An unknown operation. The connection closes after the response.
    Unknown,
    Refused(ErrorCode),
    /// An empty multi.
    EmptyMulti,
    /// The packet of an `addWatch`, `checkWatches` or `removeWatches`.
    Watch(Bytes),
}

/// The mapping between the parts of a multi and the operations of its transaction.
#[derive(Debug, Default)]
pub(super) struct MultiPlan {
    /// The operation code of each part's response.
    pub(super) parts: Vec<OpCode>,
    /// For each operation, the index of its part, and the error code to return if it is a guard
    /// that fails or the placeholder for an invalid part.
    pub(super) ops: Vec<(usize, ErrorCode)>,
}

impl MultiPlan {
    /// Builds the transaction for a multi. `origin` is its packet and the client's identities. An
    /// invalid part is reported only if all earlier parts succeed.
    pub(super) fn of(parts: &[Request<'_>], origin: (&Bytes, &Identities)) -> (Self, Txn) {
        let mut plan = Self::default();
        let mut then = Vec::with_capacity(parts.len());
        for (index, part) in parts.iter().enumerate() {
            plan.parts.push(answered_as(part.op()));
            match steps_of(part, origin) {
                Ok(steps) => {
                    for (step, code) in steps.into_iter().flatten() {
                        then.push(step);
                        plan.ops.push((index, code));
                    }
                }
                Err(code) => {
                    // The error must appear only if the earlier parts succeed, which is known when
                    // the transaction is applied. Deleting the root takes the place of the invalid
                    // part, because that always fails.
                    then.push(Op::Delete { path: Path::root(), version: None }.into());
                    plan.ops.push((index, code));
                    // The later parts can never run, but the response must list them.
                    plan.parts.extend(parts[index + 1..].iter().map(|part| answered_as(part.op())));
                    break;
                }
            }
        }
        (plan, Txn::with_body(TxnBody::Many { then, otherwise: None }).for_zookeeper())
    }
}

/// Returns the operation code of the response: `Create2` for all creates that return a stat.
fn answered_as(op: OpCode) -> OpCode {
    match op {
        OpCode::CreateContainer | OpCode::CreateTtl => OpCode::Create2,
        op => op,
    }
}

/// Builds the transaction for a single write. `origin` is its packet and the client's identities.
pub(super) fn txn_of(
    request: &Request<'_>,
    origin: (&Bytes, &Identities),
) -> Result<Txn, ErrorCode> {
    let [first, last] = steps_of(request, origin)?.map(|planned| planned.map(|(step, _)| step));
    let body = match (first, last) {
        // A `check` needs `Many`, whose errors identify the failed guard by its index.
        (None, Some(step)) if request.op() != OpCode::Check => TxnBody::One(step),
        (first, last) => {
            TxnBody::Many { then: first.into_iter().chain(last).collect(), otherwise: None }
        }
    };
    Ok(Txn::with_body(body).for_zookeeper())
}

/// Returns the steps of a write, each with its error code if it is a guard that fails. The outcome
/// of the last step becomes the response.
fn steps_of(
    request: &Request<'_>,
    origin: (&Bytes, &Identities),
) -> Result<[Option<(Step, ErrorCode)>; 2], ErrorCode> {
    let (packet, who) = origin;
    // A write to the znode with the limits of a quota also changes the quota itself, in a first
    // step. Neither step is a guard, so the error code is never used.
    let with_quota_step = |first: Option<Op>, last| {
        [first.map(Step::from), Some(last)]
            .map(|optional| optional.map(|step| (step, ErrorCode::BadVersion)))
    };
    Ok(match request {
        Request::Create(op, request) => {
            let step = match (op, request.flags) {
                // The operation code implies the container flag.
                (OpCode::CreateContainer, flag::PERSISTENT) => create(
                    &CreateRequest { flags: flag::CONTAINER, ..request.clone() },
                    None,
                    origin,
                )?,
                _ => create(request, None, origin)?,
            };
            // Only a plain persistent znode sets a quota. The cluster deletes other kinds by
            // itself, which would leave the quota behind, and a sequential one gets another name.
            let is_persistent = matches!(step.op, Op::Create { mode: CreateMode::Persistent, .. });
            let data = Some(request.data.unwrap_or_default());
            with_quota_step(
                if is_persistent { quota::implied_op(request.path, data)? } else { None },
                step,
            )
        }
        Request::CreateTtl(request) => {
            let without_ttl = CreateRequest {
                path: request.path,
                data: request.data,
                acl: request.acl.clone(),
                flags: request.flags,
            };
            with_quota_step(None, create(&without_ttl, Some(request.ttl), origin)?)
        }
        Request::Delete(VersionRequest { path, version }) => {
            let quota = quota::implied_op(path, None)?;
            let path = checked_path(path)?;
            // The root, `/zookeeper` and its children `config` and `quota` cannot be deleted,
            // because ZooKeeper's clients rely on them.
            if path.is_root() || reserved::ZOOKEEPER.contains(&path.as_str()) {
                return Err(ErrorCode::BadArguments);
            }
            with_quota_step(quota, Op::Delete { path, version: version_of(*version) }.into())
        }
        Request::SetData(SetDataRequest { path, data, version }) => {
            let quota = quota::implied_op(path, Some(data.unwrap_or_default()))?;
            let path = checked_path(path)?;
            // ZooKeeper tells null data from empty data.
            let null = data.is_none();
            // The data shares the buffer of the packet, and is not copied.
            let data = packet.slice_ref(data.unwrap_or_default());
            with_quota_step(
                quota,
                Step {
                    op: Op::Set { path, data, version: version_of(*version) },
                    null,
                    needs_ephemeral: false,
                },
            )
        }
        Request::SetAcl(SetAclRequest { path, acl, version }) => {
            let path = checked_path(path)?;
            let acl = acl_of(acl, who).ok_or(ErrorCode::InvalidAcl)?;
            with_quota_step(None, Op::SetAcl { path, acl, version: version_of(*version) }.into())
        }
        Request::Check(VersionRequest { path, version }) => {
            let path = checked_path(path)?;
            // Two guards are needed, because a missing znode and a wrong version have different
            // error codes. The second is omitted if any version is accepted.
            let check = |check| Step::from(Op::Check(Guard { path: path.clone(), check }));
            let exists = Some((check(Check::Exists(true)), ErrorCode::NoNode));
            let has_version = |version| (check(Check::Version(version)), ErrorCode::BadVersion);
            [exists, version_of(*version).map(has_version)]
        }
        _ => return Err(ErrorCode::Unimplemented),
    })
}

/// Converts a create request. `ttl_ms` is set only for `createTTL`.
fn create(
    request: &CreateRequest<'_>,
    ttl_ms: Option<i64>,
    (packet, who): (&Bytes, &Identities),
) -> Result<Step, ErrorCode> {
    let mode = mode_of(request.flags, ttl_ms).ok_or(ErrorCode::BadArguments)?;
    let path: PathPrefix = if mode.is_sequential() {
        Path::sequential_prefix(request.path).map_err(|_| ErrorCode::BadArguments)?
    } else {
        checked_path(request.path)?.into()
    };
    // The root always exists. As the prefix of a sequential znode, `/` is valid.
    if request.path == "/" && !mode.is_sequential() {
        return Err(ErrorCode::NodeExists);
    }
    let acl = acl_of(&request.acl, who).ok_or(ErrorCode::InvalidAcl)?;
    let data = packet.slice_ref(request.data.unwrap_or_default());
    Ok(Step {
        op: Op::Create { path, data, mode, acl: Some(acl) },
        null: request.data.is_none(),
        needs_ephemeral: false,
    })
}

/// Returns the create mode, or `None` if the flags and the TTL are invalid or inconsistent.
fn mode_of(flags: i32, ttl_ms: Option<i64>) -> Option<CreateMode> {
    let ttl = || {
        let ttl = std::time::Duration::from_millis(u64::try_from(ttl_ms?).ok()?);
        (!ttl.is_zero() && ttl <= CreateMode::TTL_MAX).then_some(ttl)
    };
    let mode = match flags {
        flag::PERSISTENT => CreateMode::Persistent,
        flag::EPHEMERAL => CreateMode::Ephemeral,
        flag::PERSISTENT_SEQUENTIAL => CreateMode::PersistentSequential,
        flag::EPHEMERAL_SEQUENTIAL => CreateMode::EphemeralSequential,
        flag::CONTAINER => CreateMode::Container,
        flag::PERSISTENT_TTL => return ttl().map(CreateMode::Ttl),
        flag::PERSISTENT_SEQUENTIAL_TTL => return ttl().map(CreateMode::SequentialTtl),
        _ => return None,
    };
    // Only TTL modes may have a TTL. A negative one means that there is none.
    if ttl_ms.is_some_and(|ttl| ttl >= 0) {
        return None;
    }
    Some(mode)
}

/// Parses a path. An invalid one is `BadArguments`.
pub(super) fn checked_path(path: &str) -> Result<Path, ErrorCode> {
    Path::new(path).map_err(|_| ErrorCode::BadArguments)
}

/// Returns the request that the member gets for a read, and the result to wait for. An invalid path
/// is `NoNode`, because no znode can have it.
pub(super) fn read_of(
    request: &Request<'_>,
    packet: &Bytes,
    consistency: Consistency,
) -> Result<(GatewayRequest, Awaited), ErrorCode> {
    let path = |path: &str| Path::new(path).map_err(|_| ErrorCode::NoNode);
    Ok(match request {
        // The statistics znode of a quota has computed data, so it is read from a view.
        Request::Exists(request) if quota::subject_of_stats(request.path).is_none() => {
            let path = path(request.path)?;
            let read = GatewayRequest::Read(ReadOp::Exists(path.clone()), consistency);
            (read, Awaited::Exists(path, request.watch))
        }
        Request::GetData(request) if quota::subject_of_stats(request.path).is_none() => {
            let path = path(request.path)?;
            let read = GatewayRequest::Read(ReadOp::Get(path.clone()), consistency);
            (read, Awaited::Data(path, request.watch))
        }
        Request::Sync(_) => {
            let read = GatewayRequest::Read(ReadOp::Barrier, Consistency::Linearizable);
            (read, Awaited::Sync(packet.clone()))
        }
        _ => view_of(packet, consistency),
    })
}

/// Like [`read_of`], but for any read that is answered from a view.
pub(super) fn view_of(packet: &Bytes, consistency: Consistency) -> (GatewayRequest, Awaited) {
    (GatewayRequest::Read(ReadOp::View, consistency), Awaited::View(packet.clone()))
}
