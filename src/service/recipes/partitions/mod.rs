//! Partition assignment (docs/design/recipes.md, "Partitions"). In this module and its submodules,
//! "member" means a member of the group, and not of the cluster.
//!
//! This file has the public API. A call runs a `member`, which starts an `owner` for each of its
//! partitions, and a `planner`. The planner reads the `roster` of members, leaves out those on
//! `probation`, and revises the `plan` with a `strategy`.

mod assignment;
mod erased;
mod groups;
mod key;
mod member;
mod owner;
mod plan;
mod planner;
mod probation;
mod roster;
mod strategy;

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::TryFutureExt;

use self::erased::{BoxedJob, ResultSlot};
pub(in crate::service) use self::groups::Groups;
pub use self::{assignment::Assignment, key::partition_of, strategy::Group};
use super::{
    check_range,
    definition::{Size, conflict},
};
use crate::{
    base::path::Path,
    client::{Completion, Error},
    service::operating::Part,
    service::{Followed, JobOutput, Operation, Service, Term, parse_path, writer::Writer},
    sys::task::guarded_bytes,
};

/// # Partitions
impl Service {
    /// Shares numbered partitions among the instances that make this call, and runs `job` for each
    /// partition that this instance owns.
    ///
    /// `partitioning` is the number of partitions, or a [`Partitioning`]. Each partition has at
    /// most one owner, whose [token](Term::token) is greater than that of all earlier ones. At
    /// rest, all partitions are owned and the shares differ by at most one. When an instance joins
    /// or leaves, as few partitions as possible move, and the jobs of the others keep running. If
    /// the instances make this call at several paths, the partitions that do not divide evenly go
    /// to the least loaded instances, so that no instance is idle.
    ///
    /// An instance that has [failed recently](Partitioning::identity) gets its share later. One
    /// that cannot write while the cluster can, because its disk is full, gives up its share.
    ///
    /// Before a partition moves, and when the service is [closed](Self::close),
    /// [`Term::stopping`] completes. The job can then save its progress through the term, and
    /// return. A job that still runs at the end of the [notice](Partitioning::notice) is dropped. A
    /// job is dropped without notice if the lease runs out, or if the returned future is dropped.
    ///
    /// `job` is cloned for each partition. All jobs run in the returned future, so they must not
    /// block. If one returns without having been asked to stop, [fails](JobOutput) or panics, the
    /// others get notice, this instance leaves, and the call ends with that job's value, error or
    /// panic. The partition then moves on, and may fail on the next instance too. To prevent that,
    /// use a [failure policy](Self::with_failure_policy).
    ///
    /// # Errors
    ///
    /// Ends with [`Error::ServiceClosed`] after a shutdown.
    /// Fails with [`Error::Conflict`] if the path has another use or another number of partitions,
    /// and with [`Error::InvalidArgument`] if the number is not from 1 to 65,536 or the strategy's
    /// result is invalid. Otherwise fails as [`lead`](Self::lead) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn consume_batch(partition: u32) -> String { String::new() }
    /// service
    ///     .partitions("/ingest", 32, |partition, term| async move {
    ///         while !term.is_stopping() {
    ///             // Resumes from the offset that the previous owner has saved.
    ///             let offset = consume_batch(partition).await;
    ///             term.put(format!("/offsets/{partition}"), offset).await?;
    ///         }
    ///         Ok::<_, quorate::Error>(())
    ///     })
    ///     .await
    /// # }
    /// ```
    #[doc(
        alias = "shards",
        alias = "SetPartitioner",
        alias = "consumer_group",
        alias = "rebalance"
    )]
    pub fn partitions<'a, F, J, O>(
        &self,
        path: impl AsRef<str>,
        partitioning: impl Into<Partitioning>,
        job: F,
    ) -> Operation<'a, O::Value>
    where
        F: FnOnce(u32, Term) -> J + Clone + Send + 'a,
        J: Future<Output = O> + Send + 'a,
        O: JobOutput<Value: Send + 'a>,
    {
        // The jobs and their outputs are boxed, so that the recipe is not compiled again for the
        // application's types. The output that ends the call comes back through the slot.
        let result = ResultSlot::new();
        let slot = result.clone();
        let job = BoxedJob::new(move |partition, term: Term| {
            let job = job.clone();
            let slot = slot.clone();
            Box::pin(async move {
                let output = job(partition, term.clone()).await;
                Some(slot.offer(term.accept(output)?))
            })
        });
        let call = erased::run(self, path.as_ref(), partitioning.into(), job);
        Operation::new(self.client(), call.map_ok(move |()| result.take()))
    }

    /// Like [`partitions`](Self::partitions), but blocks, and runs each job on a thread of its own.
    ///
    /// A job must check [`Term::is_stopping`] before each step, and return when that is true. After
    /// the notice, [`Term::is_held`] becomes false and writes through the term fail. The partition
    /// moves only once the job has returned, or the lease has run out.
    ///
    /// # Errors
    ///
    /// Fails as [`partitions`](Self::partitions) does, and with [`Error::NoThread`] if a job's
    /// thread cannot be started and there is no failure policy.
    ///
    /// # Panics
    ///
    /// Panics if a job does, after the other jobs have had their notice and returned, unless there
    /// is a [failure policy](Self::with_failure_policy).
    pub fn partitions_blocking<O: JobOutput<Value: Send>>(
        &self,
        path: impl AsRef<str>,
        partitioning: impl Into<Partitioning>,
        job: impl Fn(u32, Term) -> O + Sync,
    ) -> Result<O::Value, Error> {
        let result = ResultSlot::new();
        let job =
            |partition, term: Term| Some(result.offer(term.accept(job(partition, term.clone()))?));
        erased::run_blocking(self, path.as_ref(), partitioning.into(), &job)?;
        Ok(result.take())
    }

    /// Returns the term of a [partition](Self::partitions) at `path`, if this service owns it now.
    ///
    /// This only reads local state, and never waits, so a request handler can call it for each
    /// request. A partition counts as owned from the start of its job until that ends, including
    /// the notice. Write through the term, or pass on its token, because the partition can move at
    /// any time.
    ///
    /// The term is returned even before the job has loaded its state. Store the token with that
    /// state and compare the two, so that a handler does not use the state of an earlier term. The
    /// result is `None` while the job awaits a restart, and for an unknown path or partition.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// match service.partition_term("/accounts", 7) {
    ///     Some(term) => term.put("/balances/7", "100").await?,
    ///     None => println!("redirect the request"),
    /// }
    /// # Ok(()) }
    /// ```
    #[doc(alias = "owns_partition", alias = "is_owner")]
    pub fn partition_term(&self, path: impl AsRef<str>, partition: u32) -> Option<Term> {
        self.inner.groups.term(path.as_ref(), partition).filter(Term::is_held)
    }

    /// Raises the number of partitions at `path` to `count`. The running instances take on the new
    /// ones, and instances that name a smaller number can join.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::InvalidArgument`] if `count` is below the current number or above
    /// 65,536, and with [`Error::Conflict`] if there are no partitions at `path`. Otherwise fails
    /// as [`update`](Self::update) does.
    pub fn grow_partitions(&self, path: impl AsRef<str>, count: u32) -> Operation<'static, ()> {
        self.writer().grow_partitions(path.as_ref(), count)
    }

    /// Follows the owners of the [partitions](Self::partitions) at `path`. The caller need not own
    /// any. Waits as [`follow`](Self::follow) does.
    ///
    /// An owner that has crashed is shown until its session expires, so the receiver of a request
    /// must check that it still owns the partition.
    ///
    /// # Errors
    ///
    /// Fails as [`follow`](Self::follow) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let routes = service.follow_partitions("/ingest").await?;
    /// println!("partition 7 is at {:?}", routes.latest().owner(7));
    /// # Ok(()) }
    /// ```
    pub fn follow_partitions(&self, path: impl AsRef<str>) -> Completion<Followed<Assignment>> {
        Assignment::follow(self.client(), path.as_ref())
    }
}

impl Writer {
    /// Implements [`Service::grow_partitions`], for a service or with the fence of a term.
    pub(in crate::service) fn grow_partitions(
        self,
        path: &str,
        count: u32,
    ) -> Operation<'static, ()> {
        let client = self.client().clone();
        let paths = Paths::new(path);
        Operation::new(&client, async move {
            let owners = paths?.owners;
            check_range("number of partitions", count, COUNT_MAX)?;
            self.modify_for_recipe(&owners, |old| Ok((grown_count(&owners, old, count)?, ())))
                .await?
        })
    }
}

/// Returns new data for the znode `owners`, with `count` as the number of partitions. `old` is its
/// current data, or `None` if it does not exist.
fn grown_count(owners: &Path, old: Option<Bytes>, count: u32) -> Result<Bytes, Error> {
    let Some(old) = old else {
        return Err(Error::Conflict {
            path: owners.clone(),
            found: "nothing".into(),
            expected: "the partitions of a running `partitions` call".into(),
        });
    };
    let current = parse_count(owners, &old)?.value;
    if count < current {
        let allowed = format!("at least the current {current}");
        return Err(Error::invalid("number of partitions", count, allowed));
    }
    // `is_set` marks the number as raised, which lets instances that still name the old number
    // join.
    Ok(format!("{COUNT_MARKER}{}", Size { value: count, is_set: true }).into())
}

/// The options of [`Service::partitions`].
///
/// ```
/// use std::time::Duration;
/// use quorate::service::Partitioning;
/// let shards = Partitioning::new(32).address("10.0.0.1:8080").notice(Duration::from_secs(2));
/// ```
#[derive(Clone)]
#[must_use]
pub struct Partitioning {
    count: u32,
    address: Bytes,
    identity: Bytes,
    notice: Duration,
    /// `None` for the default strategy.
    strategy: Option<Arc<Strategy>>,
}

type Strategy = dyn Fn(&Group) -> Vec<usize> + Send + Sync;

impl Partitioning {
    /// Creates the options for partitions `0..count`.
    pub fn new(count: u32) -> Self {
        Self {
            count,
            address: Bytes::new(),
            identity: Bytes::new(),
            notice: Duration::from_secs(5),
            strategy: None,
        }
    }

    /// Sets the value that identifies this instance in an [`Assignment`] and to the strategy. The
    /// default is empty.
    pub fn address(self, address: impl Into<Bytes>) -> Self {
        Self { address: guarded_bytes(address.into()), ..self }
    }

    /// Sets the name by which the group recognizes this instance after a restart. The default is
    /// the [address](Self::address), or else the instance's member id in the cluster, or for a
    /// remote client on Linux the host name. Set it if the address changes with each start.
    ///
    /// An instance that has crashed, lost its session or ended this call with a failure in the last
    /// few minutes is on *probation*: it takes no partitions from working owners for two session
    /// TTLs, or four after repeated failures. After a single failure it can still take back the
    /// partitions that it had before. An instance in a crash loop therefore costs at most its own
    /// share.
    ///
    /// Running instances may have the same identity, but then lack this protection. A new instance
    /// never ends the jobs of another because they share an identity.
    pub fn identity(self, identity: impl Into<Bytes>) -> Self {
        Self { identity: guarded_bytes(identity.into()), ..self }
    }

    /// Sets the time that a job has to save its progress before its partition moves. The default is
    /// 5 s. When the service is closed, a job gets at most 5 s.
    pub fn notice(self, notice: Duration) -> Self {
        Self { notice, ..self }
    }

    /// Replaces the default assignment, which is described at [`Group::balance`].
    ///
    /// `strategy` must return, for each partition, an index into [`Group::members`]. It runs on one
    /// instance, whenever the members or the number of partitions change, so give every instance
    /// the same one.
    pub fn strategy(self, strategy: impl Fn(&Group) -> Vec<usize> + Send + Sync + 'static) -> Self {
        Self { strategy: Some(Arc::new(strategy)), ..self }
    }
}

impl From<u32> for Partitioning {
    fn from(count: u32) -> Self {
        Self::new(count)
    }
}

impl fmt::Debug for Partitioning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partitioning")
            .field("count", &self.count)
            .field("address", &self.address)
            .field("identity", &self.identity)
            .field("notice", &self.notice)
            .finish_non_exhaustive()
    }
}

/// The znodes of one group.
#[derive(Clone)]
struct Paths {
    /// The path of the call. Its data marks it as a group.
    root: Path,
    /// The parent of the members' znodes (see `roster`).
    members: Path,
    /// The znode with the plan (see `plan`).
    plan: Path,
    /// The parent of the claims. Its data has the number of partitions.
    owners: Path,
}

impl Paths {
    fn new(root: impl AsRef<str>) -> Result<Self, Error> {
        let root = parse_path(root)?;
        let members = root.join(Part::Members.name())?;
        let plan = root.join("plan")?;
        let owners = root.join(Part::Owners.name())?;
        Ok(Self { root, members, plan, owners })
    }
}

/// Reads the number of partitions from the `data` of the znode `owners`.
fn parse_count(owners: &Path, data: &[u8]) -> Result<Size, Error> {
    let count = Size::parse(COUNT_MARKER, data).filter(|count| count.value <= COUNT_MAX);
    count.ok_or_else(|| conflict(owners, data, "a number of partitions"))
}

/// Reads the number of partitions from the data of [`Part::Owners`].
pub fn partition_count(data: &[u8]) -> Option<u32> {
    // The path only appears in the error, which is discarded.
    parse_count(&Path::root(), data).ok().map(|count| count.value)
}

/// Returns whether a child of [`Part::Members`] stands for a member. Other children record the
/// recent failures of instances.
pub fn is_group_member(name: &str) -> bool {
    roster::is_member(name)
}

/// The start of the data of the znode `owners`. The number of partitions follows it.
const COUNT_MARKER: &str = "quorate:count ";
/// The largest number of partitions. The plan for this many fits into one znode, and one session
/// can own that many claims.
const COUNT_MAX: u32 = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_partitions_can_be_kept_or_raised_up_to_its_limit() {
        let owners = Path::root();
        let grow = |count| grown_count(&owners, Some(format!("{COUNT_MARKER}8").into()), count);
        assert!(matches!(grow(7), Err(Error::InvalidArgument { .. })));
        for count in [8, 9, 65_536] {
            assert_eq!(partition_count(&grow(count).unwrap()), Some(count));
        }
        assert_eq!(partition_count(format!("{COUNT_MARKER}65537").as_bytes()), None);
    }
}
