//! Transactions: what must hold, and what happens then.

use bytes::Bytes;

use crate::{
    config::Parameters,
    id::{LeaseId, Zxid},
    op::{CreateMode, Lifetime, LimitName, Op},
    path::Path,
    release::Release,
};

/// A condition on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Guard {
    /// The node that is looked at.
    pub path: Path,
    /// What must be true of it.
    pub check: Check,
}

/// What a [`Guard`] asks of a node. All but [`Check::Exists`] fail where there is no node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Check {
    /// The node exists, or does not.
    Exists(bool),
    /// Its data is at this version.
    Version(u64),
    /// It was created by this transaction: the fencing token is still the holder's.
    Czxid(Zxid),
    /// It is an ephemeral node of this session.
    Owner(LeaseId),
    /// A number of its stat stands in this relation to another.
    Compare {
        /// Which number.
        field: Field,
        /// How it must stand to the other.
        is: Relation,
        /// The other.
        to: u64,
    },
    /// Its data stands in this relation to other data, byte by byte.
    Value {
        /// How it must stand to the other.
        is: Relation,
        /// The other.
        to: Bytes,
    },
}

impl Check {
    pub(crate) fn data_bytes(&self) -> usize {
        match self {
            Self::Value { to, .. } => to.len(),
            _ => 0,
        }
    }

    /// Returns the oldest release that can evaluate this check.
    pub(super) fn min_release(&self) -> Release {
        match self {
            Self::Exists(_)
            | Self::Version(_)
            | Self::Czxid(_)
            | Self::Owner(_)
            | Self::Compare { .. }
            | Self::Value { .. } => Release::FIRST,
        }
    }
}

/// A number of a [`Stat`](crate::Stat) that a [`Check`] compares.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum Field {
    /// Changes of the data.
    Version,
    /// Changes of the list of children.
    Cversion,
    /// Changes of the access control list.
    Aversion,
    /// The transaction that created the node.
    Czxid,
    /// The transaction that last changed its data.
    Mzxid,
    /// The transaction that last changed its list of children.
    Pzxid,
    /// Number of children.
    Children,
    /// Bytes of data.
    DataLength,
}

/// How two values stand to each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum Relation {
    /// They are the same.
    Equal,
    /// They are not the same.
    NotEqual,
    /// The node's is less.
    Less,
    /// The node's is greater.
    Greater,
}

impl Relation {
    /// Whether `left` stands so to `right`.
    pub(crate) fn holds<T: Ord + ?Sized>(self, left: &T, right: &T) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::Greater => left > right,
        }
    }
}

/// Operations that take effect together, if the guards hold, in one zxid.
///
/// One operation is ZooKeeper's single request, and its outcome is the operation's own. Several are
/// ZooKeeper's `multi`, with [`Op::Check`] among them; with a second branch they are etcd's
/// transaction. Operations happen in order, and each sees what those before it did. If one is
/// refused, nothing has happened, and [`OpError::InTxn`](crate::OpError::InTxn) names it.
///
/// A guard on a fencing token makes any write conditional on still being the owner:
///
/// ```
/// use quorate::{Check, Guard, Op, Path, Txn, Zxid};
/// let lock: Path = "/locks/a/x-0000000000".parse()?;
/// let fenced = Txn::new(Op::Set {
///     path: "/owner".parse()?,
///     data: "me".into(),
///     version: None,
/// })
/// .guard(Guard { path: lock, check: Check::Czxid(Zxid::new(17)) });
/// assert_eq!(fenced.guards().len(), 1);
/// # Ok::<(), quorate::PathError>(())
/// ```
///
/// With a second branch, a guard that does not hold is no error:
///
/// ```
/// use quorate::{Check, Guard, Op, Path, Txn};
/// let path: Path = "/config".parse()?;
/// let swap = Txn::all([Op::Set { path: path.clone(), data: "new".into(), version: None }])
///     .guard(Guard { path: path.clone(), check: Check::Version(3) })
///     .or_else([Op::Get { path }]);
/// assert_eq!(swap.ops().count(), 2);
/// # Ok::<(), quorate::PathError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Txn {
    guards: Vec<Guard>,
    body: Body,
    /// Whether a client of ZooKeeper asks: then counters are 32 bits wide. A version is compared
    /// by those bits, and a sequential name has the signed number that they are, taken or not.
    zookeeper: bool,
    /// Whether a member submits it for itself, and so may change reserved znodes. It is never
    /// encoded, so a remote client cannot set it.
    internal: bool,
}

/// What a transaction does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Body {
    /// One operation, whose outcome is the transaction's.
    One(Step),
    /// Several, and what happens instead if the guards do not hold; without it, that is an error.
    Many { then: Vec<Step>, otherwise: Option<Vec<Step>> },
}

/// An operation, and what only a client of ZooKeeper means by one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Step {
    pub(crate) op: Op,
    /// Of a create or a set without data: the data is null.
    pub(crate) null: bool,
}

impl Step {
    /// The data that a create or a set brings, unless it is null.
    pub(crate) fn given<'a>(&self, data: &'a Bytes) -> Option<&'a Bytes> {
        (!self.null).then_some(data)
    }
}

impl From<Op> for Step {
    fn from(op: Op) -> Self {
        Self { op, null: false }
    }
}

impl Txn {
    /// The most guards of one transaction.
    pub const GUARDS_MAX: usize = 64;

    /// The maximum total length of the paths of all parents that the [`Op::Put`]s of one
    /// transaction create: 4 MiB, which is enough for any single path of up to 4,096 bytes.
    ///
    /// Each znode stores its full path, so this total is quadratic in the depth of a path.
    pub const PARENT_PATH_BYTES_MAX: usize = 4 << 20;

    /// One operation; its outcome is the transaction's.
    pub fn new(op: Op) -> Self {
        Self::with_body(Body::One(op.into()))
    }

    /// Operations of which all or none take effect; the outcome is
    /// [`Outcome::Txn`](crate::Outcome::Txn), also for a single one.
    pub fn all(ops: impl IntoIterator<Item = Op>) -> Self {
        Self::with_body(Body::Many { then: steps(ops), otherwise: None })
    }

    /// Adds a condition on the tree before the transaction.
    #[must_use]
    pub fn guard(mut self, guard: Guard) -> Self {
        self.guards.push(guard);
        self
    }

    /// Adds an operation. A transaction made by [`Txn::new`] is one of several from here on.
    #[must_use]
    pub fn then(mut self, op: Op) -> Self {
        self.body = match self.body {
            Body::One(first) => Body::Many { then: vec![first, op.into()], otherwise: None },
            Body::Many { mut then, otherwise } => {
                then.push(op.into());
                Body::Many { then, otherwise }
            }
        };
        self
    }

    /// What happens instead if a guard does not hold; may be nothing. A second call adds to the
    /// first one's.
    #[must_use]
    pub fn or_else(mut self, ops: impl IntoIterator<Item = Op>) -> Self {
        let (then, otherwise) = match self.body {
            Body::One(op) => (vec![op], None),
            Body::Many { then, otherwise } => (then, otherwise),
        };
        let mut otherwise = otherwise.unwrap_or_default();
        otherwise.extend(steps(ops));
        self.body = Body::Many { then, otherwise: Some(otherwise) };
        self
    }

    /// Refuses all of it unless this holds, whichever branch is taken. Returns whether the outcome
    /// has one more result for that, before the others.
    #[cfg(feature = "driver")]
    pub(crate) fn fenced(mut self, fence: Guard) -> (Self, bool) {
        match &mut self.body {
            Body::Many { then, otherwise: Some(otherwise) } => {
                // To a guard that does not hold there is another branch.
                then.insert(0, Op::Check(fence.clone()).into());
                otherwise.insert(0, Op::Check(fence).into());
                (self, true)
            }
            _ => (self.guard(fence), false),
        }
    }

    /// The conditions, in the order in which they are looked at.
    pub fn guards(&self) -> &[Guard] {
        &self.guards
    }

    /// All operations, those of the second branch last.
    pub fn ops(&self) -> impl Iterator<Item = &Op> {
        let (then, otherwise) = match &self.body {
            Body::One(step) => (std::slice::from_ref(step), &[][..]),
            Body::Many { then, otherwise } => (&then[..], otherwise.as_deref().unwrap_or(&[])),
        };
        then.iter().chain(otherwise).map(|step| &step.op)
    }

    /// A transaction that does this, without guards.
    pub(crate) fn with_body(body: Body) -> Self {
        Self { guards: Vec::new(), body, zookeeper: false, internal: false }
    }

    /// The same, as a client of ZooKeeper asks for it.
    pub(crate) fn for_zookeeper(self) -> Self {
        Self { zookeeper: true, ..self }
    }

    /// Marks the transaction as a member's own, which may change reserved znodes.
    #[cfg(any(test, feature = "tcp"))]
    pub(crate) fn internal(self) -> Self {
        Self { internal: true, ..self }
    }

    /// Returns the first path for which this transaction must be refused as reserved.
    pub(crate) fn reserved_path(&self) -> Option<&str> {
        self.ops().filter(|_| !self.internal).find_map(super::reserved::touched_by)
    }

    pub(crate) fn is_for_zookeeper(&self) -> bool {
        self.zookeeper
    }

    pub(crate) fn body(&self) -> &Body {
        &self.body
    }

    /// Whether its results can be longer than those of one write.
    pub(crate) fn is_verbose(&self) -> bool {
        match &self.body {
            Body::One(step) => !step.op.is_write(),
            Body::Many { .. } => true,
        }
    }

    /// Bytes of the longest path or name in it.
    pub(crate) fn path_bytes(&self) -> usize {
        let guards = self.guards.iter().map(|guard| guard.path.as_str().len());
        guards.chain(self.ops().flat_map(Op::name_bytes)).max().unwrap_or(0)
    }

    /// Bytes of all that it names and brings along.
    pub(crate) fn bytes(&self) -> usize {
        let guard = |it: &Guard| it.path.as_str().len() + it.check.data_bytes();
        let op = |it: &Op| {
            it.name_bytes().iter().sum::<usize>() + it.data_bytes() + first_list_bytes(it)
        };
        self.guards.iter().map(guard).chain(self.ops().map(op)).fold(0, usize::saturating_add)
    }

    /// Returns the oldest release that can apply this transaction, given its guards, the operations
    /// of both branches, their number and the length of their paths.
    pub(crate) fn min_release(&self) -> Release {
        let is_long = self.path_bytes() > Release::FIRST_PATH_BYTES_MAX
            || self.ops().count() > Release::FIRST_TXN_OPS_MAX;
        let by_size = if is_long { Release::V0_2 } else { Release::FIRST };
        let guards = self.guards.iter().map(|guard| guard.check.min_release());
        guards.chain(self.ops().map(Op::min_release)).fold(by_size, Release::max)
    }

    /// The first limit that the transaction passes, with the value and what is allowed; looks at
    /// both branches.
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
        if let (Body::One(step), true) = (&self.body, self.guards.is_empty()) {
            return op_excess(&step.op, payload_max);
        }
        let guards = self.guards.iter().map(|guard| guard.check.data_bytes());
        let lists = self.ops().map(first_list_bytes);
        let data = self.ops().map(Op::data_bytes);
        // One payload may be named again and again: all together may be more than any memory.
        let bytes = guards.chain(lists).chain(data).fold(0, usize::saturating_add);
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

/// Bytes of the list that a node is made with.
fn first_list_bytes(op: &Op) -> usize {
    match op {
        Op::Create { acl: Some(acl), .. } => acl.bytes(),
        _ => 0,
    }
}

fn op_excess(op: &Op, payload_max: u64) -> Option<(LimitName, u64, u64)> {
    let bytes = op.data_bytes() as u64;
    if bytes > payload_max {
        return Some((LimitName::PayloadBytes, bytes, payload_max));
    }
    match op {
        Op::Create { mode, .. } => {
            let Lifetime::Ttl(ttl) = mode.lifetime() else {
                return None;
            };
            let max = CreateMode::TTL_MAX.as_millis() as u64;
            let value = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            (!(1..=max).contains(&value)).then_some((LimitName::NodeTtl, value, max))
        }
        Op::List(list) => {
            let longest = list.after.as_ref().map_or(0, String::len).max(list.prefix.len());
            let (value, max) = (longest as u64, Path::BYTES_MAX as u64);
            (value > max).then_some((LimitName::PathBytes, value, max))
        }
        _ => None,
    }
}
