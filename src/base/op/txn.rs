//! Transactions and their guards.

use bytes::Bytes;

use crate::base::{
    config::Parameters,
    id::{LeaseId, SessionId, Zxid},
    op::{CreateMode, LimitName, Op, reserved},
    path::{Path, PathError},
};

/// A condition on one znode, checked by a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Guard {
    /// The path of the znode to check.
    pub path: Path,
    /// The condition that the znode must satisfy.
    pub check: Check,
}

/// The condition of a [`Guard`]. All except [`Check::Exists`] and [`Check::AbsentOr`] fail if the
/// znode does not exist.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Check {
    /// The znode exists (`true`) or does not exist (`false`).
    Exists(bool),
    /// The znode's data has this version.
    Version(u64),
    /// The znode was created at this zxid, so this fencing token is still valid.
    Czxid(Zxid),
    /// The znode is ephemeral and is owned by this session or lease.
    Owner(LeaseId),
    /// A field of the znode's stat satisfies a comparison.
    Compare {
        /// The field to compare.
        field: Field,
        /// The comparison operator.
        is: Relation,
        /// The right-hand side of the comparison.
        to: u64,
    },
    /// The znode's data satisfies a bytewise comparison.
    Value {
        /// The comparison operator.
        is: Relation,
        /// The right-hand side of the comparison.
        to: Bytes,
    },
    /// The znode does not exist, or satisfies this condition.
    ///
    /// ```
    /// use quorate::tree::{Check, Relation};
    /// let different = Check::Value { is: Relation::NotEqual, to: "v1".into() };
    /// let absent_or_different = Check::AbsentOr(Box::new(different));
    /// ```
    AbsentOr(Box<Check>),
    /// The znode is a container that has never had data, such as the parent that a lock creates.
    Unwritten,
}

impl Check {
    /// Returns the condition on an existing znode, which is never [`Check::AbsentOr`].
    pub(crate) fn if_present(&self) -> &Self {
        let mut check = self;
        while let Self::AbsentOr(inner) = check {
            check = inner;
        }
        check
    }

    pub(crate) fn data_bytes(&self) -> usize {
        match self.if_present() {
            Self::Value { to, .. } => to.len(),
            _ => 0,
        }
    }
}

/// A numeric field of a [`Stat`](crate::tree::Stat) that a [`Check`] can compare.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum Field {
    /// The number of changes to the data.
    Version,
    /// The number of changes to the list of children.
    Cversion,
    /// The number of changes to the ACL.
    Aversion,
    /// The zxid of the transaction that created the znode.
    Czxid,
    /// The zxid of the transaction that last changed the data.
    Mzxid,
    /// The zxid of the transaction that last changed the list of children.
    Pzxid,
    /// The number of children.
    Children,
    /// The length of the data, in bytes.
    DataLength,
}

/// A comparison operator, with the znode's data or stat field on the left-hand side.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum Relation {
    /// The values are equal.
    Equal,
    /// The values are not equal.
    NotEqual,
    /// The znode's value is less than the given one.
    Less,
    /// The znode's value is greater than the given one.
    Greater,
}

impl Relation {
    /// Compares `left` to `right` with this operator.
    pub(crate) fn holds<T: Ord + ?Sized>(self, left: &T, right: &T) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::Greater => left > right,
        }
    }
}

/// A transaction: operations that are applied atomically, at one zxid, if all guards are satisfied.
///
/// A transaction of one operation corresponds to a single ZooKeeper request, and has the outcome of
/// that operation. Several operations, which may include [`Op::Check`], correspond to ZooKeeper's
/// `multi`. Adding a second branch gives etcd's transaction. Operations run in order, and each sees
/// the effects of the previous ones. If one fails, nothing changes and
/// [`OpError::InTxn`](crate::tree::OpError::InTxn) identifies it.
///
/// A guard on a fencing token makes any write conditional on still being the owner:
///
/// ```
/// use quorate::{
///     Path, Zxid,
///     tree::{Check, Guard, Op, Txn},
/// };
/// let lock: Path = "/locks/a/x-0000000000".parse()?;
/// let fenced = Txn::new(Op::Set {
///     path: "/owner".parse()?,
///     data: "me".into(),
///     version: None,
/// })
/// .guard(Guard { path: lock, check: Check::Czxid(Zxid::new(17)) });
/// assert_eq!(fenced.guards().len(), 1);
/// # Ok::<(), quorate::tree::PathError>(())
/// ```
///
/// With a second branch, a failed guard is not an error:
///
/// ```
/// use quorate::{
///     Path,
///     tree::{Check, Guard, Op, Txn},
/// };
/// let path: Path = "/config".parse()?;
/// let swap = Txn::all([Op::Set { path: path.clone(), data: "new".into(), version: None }])
///     .guard(Guard { path: path.clone(), check: Check::Version(3) })
///     .or_else([Op::GetIfPresent { path }]);
/// assert_eq!(swap.ops().count(), 2);
/// # Ok::<(), quorate::tree::PathError>(())
/// ```
#[doc(alias("multi", "transaction"))]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Txn {
    guards: Vec<Guard>,
    body: TxnBody,
    /// Whether a ZooKeeper client sent it. If so, counters are 32 bits wide: versions are compared
    /// by their low 32 bits, and a sequential name uses the signed 32-bit value, even if a
    /// wrap-around yields the name of an existing znode.
    zookeeper: bool,
    /// Whether a member submits it for itself, and so may change reserved znodes. It is never
    /// encoded, so a remote client cannot set it.
    internal: bool,
    /// See [`with_parents`](Self::with_parents).
    creates_parents: bool,
    /// See [`for_recipe`](Self::for_recipe). The log has it only if the transaction has a set.
    is_for_recipe: bool,
    /// See [`lasting`](Self::lasting).
    is_lasting: bool,
}

/// The operations of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TxnBody {
    /// One operation, whose outcome is the transaction's.
    One(Step),
    /// Several operations. If a guard fails, `otherwise` runs; if it is `None`, that is an error.
    Many { then: Vec<Step>, otherwise: Option<Vec<Step>> },
}

/// The place that [`Txn::fenced`] has given to a fence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum FencePosition {
    /// It is the last guard, and does not show in the outcome.
    #[default]
    Guard,
    FirstOp,
    /// It has made a transaction of one operation into one of two.
    BeforeSingleOp,
}

/// An operation, with the flags that the public API lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Step {
    pub(crate) op: Op,
    /// Whether the data of a create or set is null rather than empty.
    pub(crate) null: bool,
    /// Whether setting a value or an ACL fails unless the znode is ephemeral. The member that
    /// submits the transaction decides that.
    pub(crate) needs_ephemeral: bool,
}

impl Step {
    /// Returns `data`, which is the data of this step's operation, or `None` if that is null.
    pub(crate) fn given<'a>(&self, data: &'a Bytes) -> Option<&'a Bytes> {
        (!self.null).then_some(data)
    }
}

impl From<Op> for Step {
    fn from(op: Op) -> Self {
        Self { op, null: false, needs_ephemeral: false }
    }
}

impl Txn {
    /// The maximum number of guards in one transaction. More than 64 require the rules of release
    /// 0.4.
    pub const GUARDS_MAX: usize = 128;

    /// The maximum total length of the paths of all parents that the [`Op::Put`]s of one
    /// transaction create: 4 MiB, which is enough for any single path of up to 4,096 bytes.
    ///
    /// Each znode stores its full path, so this total is quadratic in the depth of a path.
    pub const PARENT_PATH_BYTES_MAX: usize = 4 << 20;

    /// Creates a transaction of one operation, whose outcome becomes that of the transaction.
    pub fn new(op: Op) -> Self {
        Self::with_body(TxnBody::One(op.into()))
    }

    /// Creates a transaction that applies all of `ops` or none. The outcome is
    /// [`Outcome::Txn`](crate::tree::Outcome::Txn), even for a single operation.
    pub fn all(ops: impl IntoIterator<Item = Op>) -> Self {
        Self::with_body(TxnBody::Many { then: steps(ops), otherwise: None })
    }

    /// Adds a guard, which is checked before any operation runs.
    #[must_use]
    pub fn guard(mut self, guard: Guard) -> Self {
        // Most transactions have one guard, for which `push` would allocate room for four.
        if self.guards.is_empty() {
            self.guards.reserve_exact(1);
        }
        self.guards.push(guard);
        self
    }

    /// Appends an operation. This turns a [`Txn::new`] into a multi-operation transaction.
    #[must_use]
    pub fn then(mut self, op: Op) -> Self {
        self.body = match self.body {
            TxnBody::One(first) => TxnBody::Many { then: vec![first, op.into()], otherwise: None },
            TxnBody::Many { mut then, otherwise } => {
                then.push(op.into());
                TxnBody::Many { then, otherwise }
            }
        };
        self
    }

    /// Adds operations to run instead if a guard fails. `ops` may be empty. Repeated calls append.
    ///
    /// The outcome is then always [`Outcome::Txn`](crate::tree::Outcome::Txn), even for one
    /// operation. Its `held` tells which branch ran.
    #[must_use]
    pub fn or_else(mut self, ops: impl IntoIterator<Item = Op>) -> Self {
        let (then, otherwise) = match self.body {
            TxnBody::One(op) => (vec![op], None),
            TxnBody::Many { then, otherwise } => (then, otherwise),
        };
        let mut otherwise = otherwise.unwrap_or_default();
        otherwise.extend(steps(ops));
        self.body = TxnBody::Many { then, otherwise: Some(otherwise) };
        self
    }

    /// Makes the transaction fail unless `fence`, the guard on a lock's fencing token, is
    /// satisfied, whichever branch is taken. The caller must remove the fence from the result.
    pub(crate) fn fenced(mut self, fence: Guard) -> (Self, FencePosition) {
        let has_room = self.guards.len() < Self::GUARDS_MAX;
        let position = match &mut self.body {
            TxnBody::One(_) | TxnBody::Many { otherwise: None, .. } if has_room => {
                return (self.guard(fence), FencePosition::Guard);
            }
            // A failed guard would only select the other branch, so check in both.
            TxnBody::Many { then, otherwise } => {
                for branch in otherwise.iter_mut().chain([then]) {
                    branch.insert(0, Op::Check(fence.clone()).into());
                }
                FencePosition::FirstOp
            }
            TxnBody::One(step) => {
                let then = vec![Op::Check(fence).into(), step.clone()];
                self.body = TxnBody::Many { then, otherwise: None };
                FencePosition::BeforeSingleOp
            }
        };
        (self, position)
    }

    /// Returns the guards in the order in which they are checked.
    pub fn guards(&self) -> &[Guard] {
        &self.guards
    }

    /// Returns all operations, with those of the second branch last.
    pub fn ops(&self) -> impl Iterator<Item = &Op> {
        self.steps().map(|step| &step.op)
    }

    /// Returns the steps in the order of [`ops`](Self::ops).
    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        let (then, otherwise) = match &self.body {
            TxnBody::One(step) => (std::slice::from_ref(step), &[][..]),
            TxnBody::Many { then, otherwise } => (&then[..], otherwise.as_deref().unwrap_or(&[])),
        };
        then.iter().chain(otherwise)
    }

    pub(crate) fn steps_mut(&mut self) -> impl Iterator<Item = &mut Step> {
        let (then, otherwise) = match &mut self.body {
            TxnBody::One(step) => (std::slice::from_mut(step), None),
            TxnBody::Many { then, otherwise } => (&mut then[..], otherwise.as_mut()),
        };
        then.iter_mut().chain(otherwise.into_iter().flatten())
    }

    /// Creates a transaction without guards.
    pub(crate) fn with_body(body: TxnBody) -> Self {
        Self {
            guards: Vec::new(),
            body,
            zookeeper: false,
            internal: false,
            creates_parents: false,
            is_for_recipe: false,
            is_lasting: false,
        }
    }

    /// Marks the transaction as sent by a ZooKeeper client.
    pub(crate) fn for_zookeeper(self) -> Self {
        Self { zookeeper: true, ..self }
    }

    /// Sets whether each create also creates its missing parents, as containers.
    ///
    /// The cluster ignores this flag below `/quorate`, and if the parents exceed a limit, so the
    /// caller must still handle a missing parent (docs/design/tree.md, "The parents of a lock").
    pub(crate) fn with_parents(self, creates_parents: bool) -> Self {
        Self { creates_parents, ..self }
    }

    /// Marks a transaction that stores only what its author restores by itself in a new cluster, so
    /// that a cluster with an anchor accepts it at any path.
    pub(crate) fn for_recipe(self) -> Self {
        Self { is_for_recipe: true, ..self }
    }

    /// Returns whether a recipe sets a value. Unlike a user's set, that does not make a transient
    /// container persistent.
    pub(crate) fn has_sets_of_recipe(&self) -> bool {
        self.is_for_recipe && self.ops().any(|op| matches!(op, Op::Set { .. }))
    }

    /// Makes the values of puts and sets stay until they are deleted: their znodes become
    /// persistent, and an ephemeral one is refused. The rules before 0.10 ignore this.
    #[must_use]
    pub(crate) fn lasting(self) -> Self {
        Self { is_lasting: true, ..self }
    }

    pub(crate) fn is_lasting(&self) -> bool {
        self.is_lasting
    }

    /// Returns whether the data is the application's, which neither a recipe nor a member restores.
    pub(crate) fn is_of_application(&self) -> bool {
        !self.is_for_recipe && !self.internal
    }

    /// Returns whether the transaction sets the data at `target`, and reads or does nothing else.
    #[cfg(feature = "driver")]
    pub(crate) fn only_sets(&self, target: &str) -> bool {
        let TxnBody::One(Step { op: Op::Set { path, .. }, .. }) = &self.body else { return false };
        self.guards.is_empty() && path.as_str() == target
    }

    /// Marks the transaction as a member's own, which may change reserved znodes.
    #[cfg(any(test, feature = "driver"))]
    pub(crate) fn internal(self) -> Self {
        Self { internal: true, ..self }
    }

    /// Checks the paths of the znodes to create. A sequential prefix may end with '/', and must
    /// leave space for the sequence number. Any other path must be complete.
    pub(crate) fn check_created_paths(&self) -> Result<(), PathError> {
        for op in self.ops() {
            let Op::Create { path, mode, .. } = op else { continue };
            if mode.is_sequential() {
                Path::sequential_prefix(path.as_str())?;
            } else {
                Path::new(path.as_str())?;
            }
        }
        Ok(())
    }

    /// Checks the depth of the znodes that the transaction may create. Only a member that submits
    /// it does that, because older logs may have deeper paths.
    pub(crate) fn check_depth(&self) -> Result<(), PathError> {
        for op in self.ops() {
            let path = match op {
                Op::Create { path, .. } => path.as_str(),
                Op::Put { path, .. } | Op::PutLeased { path, .. } | Op::PutWithTtl { path, .. } => {
                    path.as_str()
                }
                _ => continue,
            };
            if path.len() > Path::DEPTH_MAX {
                let depth = path.matches('/').count();
                if depth > Path::DEPTH_MAX {
                    return Err(PathError::TooDeep { depth });
                }
            }
        }
        Ok(())
    }

    /// Returns the first path that this transaction must not change, because it belongs to the
    /// members or is the report of a session other than `writer`, the one that submits it. A
    /// session's *report* is its znode below `/quorate/sessions`.
    ///
    /// A deletion of the whole subtree `/quorate` is let through if guards can make it safe. The
    /// caller must add those with [`sparing_reserved`](Self::sparing_reserved).
    pub(crate) fn reserved_path(&self, writer: Option<SessionId>) -> Option<&str> {
        if self.internal {
            return None;
        }
        // A failed guard does not stop a transaction that has a second branch.
        let can_be_guarded = !matches!(self.body, TxnBody::Many { otherwise: Some(_), .. });
        self.ops().find_map(|op| {
            if can_be_guarded && reserved::deletes_root(op) {
                return None;
            }
            reserved::touched_by(op).or_else(|| reserved::foreign_report(op, writer))
        })
    }

    /// Returns the first path below `/quorate/sessions` that this transaction could create, and
    /// that is not the report of the session `writer`. Such a znode could take the place of a later
    /// session's report.
    pub(crate) fn foreign_creation(&self, writer: Option<SessionId>) -> Option<&str> {
        self.ops().find_map(|op| reserved::foreign_creation(op, writer))
    }

    /// Makes a deletion of the subtree `/quorate` fail while members have znodes in it.
    ///
    /// Refusing every such deletion would break a program that deletes each child of the root,
    /// because `/quorate` exists as soon as a job has run.
    pub(crate) fn sparing_reserved(mut self) -> Self {
        if self.ops().any(reserved::deletes_root) {
            self.guards.extend(reserved::absence_guards());
        }
        self
    }

    pub(crate) fn is_for_zookeeper(&self) -> bool {
        self.zookeeper
    }

    pub(crate) fn creates_parents(&self) -> bool {
        self.creates_parents
    }

    pub(crate) fn body(&self) -> &TxnBody {
        &self.body
    }

    /// Returns whether the results can be larger than that of a single write.
    pub(crate) fn may_have_large_result(&self) -> bool {
        match &self.body {
            TxnBody::One(step) => !step.op.is_write(),
            TxnBody::Many { .. } => true,
        }
    }

    /// Returns the length of the longest path or name.
    pub(crate) fn path_bytes(&self) -> usize {
        let guards = self.guards.iter().map(|guard| guard.path.as_str().len());
        guards.chain(self.ops().flat_map(Op::name_bytes)).max().unwrap_or(0)
    }

    /// Returns the total size of all paths, names and payloads.
    pub(crate) fn bytes(&self) -> usize {
        let guard = |guard: &Guard| guard.path.as_str().len() + guard.check.data_bytes();
        let op = |op: &Op| {
            op.name_bytes().iter().sum::<usize>() + op.data_bytes() + initial_acl_bytes(op)
        };
        self.guards.iter().map(guard).chain(self.ops().map(op)).fold(0, usize::saturating_add)
    }

    /// Returns the first limit that is exceeded, with the actual and maximum values. Checks both
    /// branches.
    pub(crate) fn excess(&self, parameters: &Parameters) -> Option<(LimitName, u64, u64)> {
        self.excess_over(parameters.payload_bytes_max, parameters.txn_ops_max)
    }

    /// Like [`excess`](Self::excess), with the given limits on payload bytes and operations.
    pub(crate) fn excess_over(
        &self,
        payload_max: u64,
        ops_max: u64,
    ) -> Option<(LimitName, u64, u64)> {
        let above = |limit, value: usize, max: u64| {
            (value as u64 > max).then_some((limit, value as u64, max))
        };
        // A single operation without guards has only its own limits. In particular, the ACL of a
        // create does not reduce the room for its data.
        if let TxnBody::One(step) = &self.body {
            if self.guards.is_empty() {
                return op_excess(&step.op, payload_max);
            }
        }
        let guards = self.guards.iter().map(|guard| guard.check.data_bytes());
        let acls = self.ops().map(initial_acl_bytes);
        let data = self.ops().map(Op::data_bytes);
        // Operations can share one payload buffer, so the sum can overflow.
        let bytes = guards.chain(acls).chain(data).fold(0, usize::saturating_add);
        above(LimitName::Guards, self.guards.len(), Self::GUARDS_MAX as u64)
            .or_else(|| above(LimitName::Operations, self.ops().count(), ops_max))
            .or_else(|| self.ops().find_map(|op| op_excess(op, payload_max)))
            .or_else(|| above(LimitName::TxnBytes, bytes, payload_max))
    }
}

impl From<Op> for Txn {
    fn from(op: Op) -> Self {
        Self::new(op)
    }
}

fn steps(ops: impl IntoIterator<Item = Op>) -> Vec<Step> {
    ops.into_iter().map(Step::from).collect()
}

/// Returns the size of the ACL that a create specifies.
fn initial_acl_bytes(op: &Op) -> usize {
    match op {
        Op::Create { acl: Some(acl), .. } => acl.bytes(),
        _ => 0,
    }
}

/// Returns the limit that a single operation exceeds, with the actual and maximum values.
fn op_excess(op: &Op, payload_max: u64) -> Option<(LimitName, u64, u64)> {
    let bytes = op.data_bytes() as u64;
    if bytes > payload_max {
        return Some((LimitName::PayloadBytes, bytes, payload_max));
    }
    match op {
        Op::Create { mode: CreateMode::Ttl(ttl) | CreateMode::SequentialTtl(ttl), .. }
        | Op::PutWithTtl { ttl, .. } => {
            let max = CreateMode::TTL_MAX.as_millis() as u64;
            let value = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            if (1..=max).contains(&value) { None } else { Some((LimitName::NodeTtl, value, max)) }
        }
        // A list or a range selects children by strings, such as a prefix of their names. Unlike a
        // `Path`, those strings have had no check of their length.
        Op::List(_) | Op::DeleteRange(_) => {
            let longest = op.name_bytes().into_iter().max().unwrap_or(0);
            let value = longest as u64;
            let max = Path::BYTES_MAX as u64;
            (value > max).then_some((LimitName::PathBytes, value, max))
        }
        _ => None,
    }
}
