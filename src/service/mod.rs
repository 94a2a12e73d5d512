//! Leader election, locks, partitions, shared values and service discovery, in one call each.
//!
//! ```no_run
//! # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! # fn poll_the_queue(_: Option<bytes::Bytes>) {}
//! use quorate::service::Service;
//! let service = Service::new(client);
//! let _here = service.register("/workers", "10.0.0.1:8080").wait()?;
//! let pace = service.follow("/config/pace").wait()?;
//! service.lead_blocking("/leader", |term| {
//!     while term.is_held() {
//!         poll_the_queue(pace.latest());
//!     }
//! })?;
//! # Ok(())
//! # }
//! ```
//!
//! A [`Service`] uses one session for all of this. If the session expires, the service opens
//! another, campaigns again and restores its registrations.
//!
//! Calls can be awaited on any runtime. Without one, use `.wait()` on those that return an
//! [`Operation`] or a [`Completion`]. Background work runs on the member's host, including one that
//! is simulated or driven by the application.
//!
//! The [manual](crate::manual::jobs#recipes) has a table of all recipes.
//!
//! Each call states how long it can wait. The *request timeout* is 10 s by default; see
//! [`Completion`]. A table shows [when each call starts](Service#when-a-call-starts), and whether
//! dropping its result cancels it.

// Rustdoc lists the methods of `Service` in the order of these modules, and this file's last.
// The blank lines keep rustfmt from sorting them.
mod values;

mod update;

mod transaction;

mod followed;
mod mirror;

mod recipes;

mod subtrees;

#[cfg(feature = "serde")]
mod json;
#[cfg(feature = "serde")]
mod json_mirror;

mod attempts;
mod candidate;
mod creation;
mod drain_marker;
mod dropping;
mod failure;
mod fenced;
mod fitness;
mod held_lock;
mod hidden;
mod inner;
mod job;
mod leases;
mod meter;
mod name;
pub(crate) mod operating;
mod operation;
mod priority;
mod registration;
mod registry;
mod releases;
mod reporter;
mod retry;
mod session;
mod shutdown;
mod snapshots;
mod term;
#[cfg(test)]
mod tests;
mod time;
mod update_queue;
mod while_held;
mod writer;
mod writes;

use std::{fmt, sync::Arc, time::Duration};

use crate::{
    base::{op::OpError, path::Path},
    client::{Client, Completion, Error, state::services::Shutdown},
    core::request::{Consistency, SubmitError},
    service::{failure::JobSupervisor, inner::Inner, session::Ttl, writer::Writer},
};

pub use candidate::Candidate;
pub use failure::{FailureCause, FailurePolicy, JobFailure};
pub use followed::Followed;
pub use held_lock::HeldLock;
#[cfg(feature = "serde")]
pub use json::FollowedJson;
#[cfg(feature = "serde")]
pub use json_mirror::MirrorJson;
pub use mirror::{Mirror, MirroredStat, MirroredZnode};
pub use operation::Operation;
#[cfg(feature = "tcp")]
pub(crate) use recipes::Survey;
#[cfg(any(test, fuzzing))]
pub(crate) use recipes::schedule_fuzzing;
pub use recipes::{
    Assignment, Counter, Group, Ids, Lock, Partitioning, Schedule, ScheduleControl, ScheduleEntry,
    ScheduleOutcome, ScheduleStatus, partition_of,
};
pub use registration::Registration;
pub use term::{JobOutput, Term};
pub use transaction::Transaction;
pub use while_held::WhileHeld;

#[doc(inline)]
pub use crate::core::recipes::{Layout, State};
use crate::core::session::RETRY_DELAY;

/// A handle for the coordination calls of one instance: shared values, elections, locks and more.
///
/// A `Member` dereferences to its service. For any other [`Client`], create one with
/// [`new`](Self::new). Clones are cheap, and share one session. If the session expires, the service
/// opens another, campaigns again and restores its registrations.
///
/// # Examples
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// # async fn migrate_the_schema() {}
/// # async fn poll_the_queue() {}
/// // Every instance sees the same values.
/// service.put("/config/price", "12").await?;
/// println!("the price is {:?}", service.get("/config/price").await?);
///
/// // Runs once, while no other instance holds the lock.
/// service.with_lock("/locks/schema", |_term| migrate_the_schema()).await?;
///
/// // Runs on one instance at a time, and moves to another if that one fails.
/// service.lead("/leader", |_term| poll_the_queue()).await?;
/// # Ok(())
/// # }
/// ```
///
/// Without an async runtime, call `.wait()` on a request instead of awaiting it, and run jobs with
/// the methods that end in `_blocking`.
///
/// # Methods by purpose
///
/// | purpose | start with |
/// |---|---|
/// | [values](#values) | [`put`](Self::put), [`get`](Self::get), [`txn`](Self::txn) |
/// | [conditional writes](#conditional-writes) | [`update`](Self::update) |
/// | [following values](#following-values) | [`follow`](Self::follow) |
/// | [discovery](#service-discovery) | [`register`](Self::register), [`living`](Self::living) |
/// | [elections](#leader-election) | [`lead`](Self::lead), [`join_election`](Self::join_election) |
/// | [locks](#locks) | [`with_lock`](Self::with_lock), [`lock`](Self::lock), [`Lock::acquire`] |
/// | [semaphores](#semaphores) | [`semaphore`](Self::semaphore) |
/// | [partitions](#partitions) | [`partitions`](Self::partitions) |
/// | [scheduled jobs](#scheduled-jobs) | [`schedule`](Self::schedule) |
/// | [counters](#counters) | [`counter`](Self::counter) |
/// | [unique ids](#unique-ids) | [`ids`](Self::ids) |
/// | [barriers](#barriers) | [`barrier`](Self::barrier) |
/// | [lists and subtrees](#lists-and-subtrees) | [`list`](Self::list), [`scan`](Self::scan) |
/// | [creating a service](#creating-a-service) | [`new`](Self::new), [`with_ttl`](Self::with_ttl) |
/// | [startup, shutdown](#startup-and-shutdown) | [`ready`](Self::ready), [`close`](Self::close) |
///
/// # When a call starts
///
/// A [`Completion`] is the result of work that the call has already started. An [`Operation`] or a
/// [`WhileHeld`] does nothing until it is first polled, which `.await` and `.wait()` do.
///
/// | calls | result | starts | dropping the result |
/// |---|---|---|---|
/// | `put`, `create`, `delete`, `txn` | `Completion` | at the call, in order | does not stop it |
/// | `delete_tree` | `Completion` | at the call, in order | does not stop it |
/// | `delete_in_steps` | `Completion` | at the call, in order | cancels its later steps |
/// | `get`, `list`, `scan` | `Completion` | after the earlier writes | cancels it |
/// | `follow`, `living`, `ready` | `Completion` | at the call | cancels it |
/// | `register`, `join_election` | `Completion` | at the call | cancels it, and deletes its znode |
/// | `grant_lease` | `Completion` | at the call | cancels it; a granted lease expires |
/// | `Registration::update` and `remove` | `Completion` | at the call | does not stop it |
/// | `close`, `HeldLock::release`, `resign` | `Completion` | at the call | does not stop it |
/// | `update`, `Counter::add`, `get_json` | `Operation` | at the first poll | cancels it |
/// | `Lock::acquire`, `barrier`, `Ids::next` | `Operation` | at the first poll | cancels it |
/// | `schedule`, `partitions` | `Operation` | at the first poll | cancels it, and its jobs |
/// | `lead`, `with_lock`, `Lock::run` | `WhileHeld` | at the first poll | cancels it, and its job |
///
/// A variant with the same kind of result, such as `put_json`, `follow_tree` or [`Term::put`],
/// behaves like its row. Every other `Operation` also starts at its first poll, except that the
/// time of [`sleep`](Self::sleep) counts from the call. A cancelled call releases its locks, but a
/// write that it has already queued may still be applied.
///
/// *In order* means that the writes of a service, its clones and its terms are applied in the order
/// of the calls, even if you await none of them. If a deletion takes several steps, that holds for
/// the first. **An `Operation` has no place in that order until it writes**, so await it before you
/// make a write that must follow it:
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let update = service.update("/x", |_old| "updated"); // has not started
/// let put = service.put("/x", "reset"); // is queued now
/// update.await?; // is applied after the put
/// put.await
/// # }
/// ```
///
/// # Paths
///
/// Paths are strings or [`Path`]s. An invalid path is an error of the call, and missing parents are
/// created.
///
/// # The end of the session
///
/// A session that owns nothing is closed 15 to 30 s after its last use, so that an
/// [idle cluster](crate::manual::deploying#an-idle-member) writes nothing. The next write or job
/// opens another.
///
/// The session is also closed once all clones, registrations, guards, candidates and job futures
/// have been dropped and all writes have completed. [`close`](Self::close) closes it while clones
/// still exist.
///
/// The session is kept while it has a lock, a registration, or a job that runs or has failed in the
/// last minute. So is one with a fast takeover, and one in which you have granted a lease or
/// created an ephemeral znode with `txn`. Opening another costs one commit, and fails if the
/// cluster has too many sessions. A TTL znode or an empty container also keeps the cluster from
/// being idle.
#[derive(Clone)]
pub struct Service {
    /// The state that all clones share. The other fields can differ between clones.
    inner: Arc<Inner>,
    /// The znode names that locks, semaphores and elections use.
    layout: Layout,
    failure_policy: Option<Arc<FailurePolicy>>,
}

/// # Creating a service
impl Service {
    /// The default TTL of the session. With it, other instances take over this long after a crash.
    pub const TTL: Duration = crate::core::session::DEFAULT_TTL;

    /// Creates a service that uses `client` and its identities. Its session has the default
    /// [TTL](Self::TTL), unless the client's member has a
    /// [fast takeover](crate::options::ConfigBuilder::fast_takeover).
    ///
    /// ```no_run
    /// # fn example(driver: quorate::driver::Driver) {
    /// let service = quorate::service::Service::new(driver.client().clone());
    /// # }
    /// ```
    pub fn new(client: Client) -> Self {
        // A member with a fast takeover allows a TTL below the cluster's minimum, so that jobs move
        // sooner after a crash. `Ttl::Short` asks for that TTL.
        let short_ttl = *client.shared().fast_takeover.lock();
        let ttl = match short_ttl {
            Some(ttl) => Ttl::Short(ttl),
            None => Ttl::Regular(Self::TTL),
        };
        Self::open(client, ttl)
    }

    /// Creates a service whose session has the given TTL, clamped to the cluster's limits.
    ///
    /// A shorter TTL makes failover faster, and makes it likelier that a pause costs the session.
    ///
    /// ```no_run
    /// # fn example(client: quorate::client::Client) {
    /// use std::time::Duration;
    /// let service = quorate::service::Service::with_ttl(client, Duration::from_secs(3));
    /// # }
    /// ```
    pub fn with_ttl(client: Client, ttl: Duration) -> Self {
        Self::open(client, Ttl::Regular(ttl))
    }

    /// Creates a service whose jobs move to another instance `ttl` after a crash. `ttl` may be
    /// below the cluster's minimum TTL, down to ten ticks, which is 500 ms by default.
    ///
    /// This is for remote clients. Any one member of the cluster must have enabled
    /// [`fast_takeover`](crate::options::ConfigBuilder::fast_takeover). Until one has, the session
    /// has the minimum TTL, and the client logs a warning. [`Term::ttl`] returns the TTL in force.
    /// The [manual](crate::manual::jobs#fast-takeover) lists what interrupts a job at each TTL.
    ///
    /// ```no_run
    /// # fn example(client: quorate::client::Client) {
    /// use std::time::Duration;
    /// let jobs = quorate::Service::with_fast_takeover(client, Duration::from_millis(500));
    /// # }
    /// ```
    pub fn with_fast_takeover(client: Client, ttl: Duration) -> Self {
        Self::open(client, Ttl::Short(ttl))
    }

    fn open(client: Client, ttl: Ttl) -> Self {
        Self { inner: Inner::new(client, ttl), layout: Layout::default(), failure_policy: None }
    }

    /// Returns a clone that restarts the failed jobs of [`lead`](Self::lead),
    /// [`partitions`](Self::partitions) and [`schedule`](Self::schedule), and of their variants.
    ///
    /// Without a policy, a failure ends the call. The work then moves to another instance, where it
    /// may fail too. A job under a lock runs once, so its failure always ends its call.
    ///
    /// With a policy, these calls also outlast a full quota, or a reached limit on znodes or
    /// sessions. They log a warning, and continue when there is room.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn poll_the_queue() -> std::io::Result<()> { Ok(()) }
    /// use quorate::service::FailurePolicy;
    /// let jobs = service.with_failure_policy(FailurePolicy::restart(|why| eprintln!("{why}")));
    /// jobs.lead("/leader", |term| async move {
    ///     while !term.is_stopping() {
    ///         if let Err(error) = poll_the_queue().await {
    ///             return term.fail(error);
    ///         }
    ///     }
    /// })
    /// .await
    /// # }
    /// ```
    #[must_use]
    pub fn with_failure_policy(&self, policy: FailurePolicy) -> Self {
        Self { failure_policy: Some(Arc::new(policy)), ..self.clone() }
    }

    /// Returns a clone whose locks, semaphores and elections use the znode names of another client
    /// library. The default is Curator's layout. [`Layout`] has the rules for sharing a path.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::service::Service)
    /// # -> Result<(), quorate::client::Error> {
    /// use quorate::service::Layout;
    /// let beside_kazoo = service.with_layout(Layout::Kazoo);
    /// beside_kazoo.lead("/leader", |term| async move { println!("{term:?}") }).await
    /// # }
    /// ```
    #[must_use]
    pub fn with_layout(&self, layout: Layout) -> Self {
        Self { layout, ..self.clone() }
    }
}

/// # Startup and shutdown
impl Service {
    /// Waits, without a timeout, until the cluster has a quorum and this service has a session.
    ///
    /// Other calls need not wait for this. Use it at startup, so that they do not time out while
    /// the cluster is still forming. It needs no permission on any znode.
    ///
    /// # Errors
    ///
    /// Fails if the service is closed, the member has stopped, or the cluster has too many
    /// sessions.
    #[doc(alias = "blockUntilConnected")]
    pub fn ready(&self) -> Completion<()> {
        let service = Arc::clone(&self.inner);
        self.client().run_cancellable(async move {
            loop {
                let attempt = async {
                    // The session may have been opened before a loss of the quorum, so a
                    // linearizable read checks that there still is one.
                    service.session().await?;
                    service.client.exists(&Path::root(), Consistency::Linearizable).await
                };
                match attempt.await {
                    Ok(_) => return Ok(()),
                    // An ACL denies a linearizable read only after a quorum has confirmed it.
                    Err(error) if matches!(error.op(), Some(OpError::NoAuth { .. })) => {
                        return Ok(());
                    }
                    Err(error) => service.back_off(error).await?,
                }
            }
        })
    }

    /// Returns whether the async jobs were last polled on the calling thread, and so may be unable
    /// to end while it blocks.
    #[cfg(feature = "tcp")]
    pub(crate) fn jobs_need_this_thread(&self) -> bool {
        self.inner.jobs_need_this_thread()
    }

    /// Shuts down this service and its clones, so that other instances take over.
    ///
    /// Every job first gets [notice](Term::stopping), and time to return while the service works as
    /// usual. The exception is a job of [`lead`](Self::lead) that has never called `Term::stopping`
    /// or `Term::is_stopping`. Its term ends at once or, if the job has itself taken locks, when it
    /// has released them. A scheduled run can have a [longer time](Schedule::notice) than other
    /// jobs. A [`Candidate`] steps down at once, and a [`HeldLock`] counts as a blocking job that
    /// returns when it is dropped. When the jobs have returned, or their time is over:
    ///
    /// 1. [`Term::is_held`] becomes false. New writes, registrations and waits for a lock fail with
    ///    [`Error::ServiceClosed`]. Reads and followed values keep working.
    /// 2. Running jobs get time to end. A blocking job ends when it returns, and an async job when
    ///    its [`WhileHeld`] is next polled or is dropped.
    /// 3. Earlier writes complete.
    /// 4. If all jobs have ended, the session is closed. Otherwise it is left to expire, so that no
    ///    other instance gets a lock before its lease has run out.
    ///
    /// Dropping the result does not cancel the shutdown.
    ///
    /// # Errors
    ///
    /// Fails if the cluster does not confirm the closing in time. The session then expires.
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// service.close().wait()
    /// # }
    /// ```
    ///
    /// # The time of a shutdown
    ///
    /// This call, and stopping or dropping a `Member` or a `Driver`, go through these stages:
    ///
    /// 1. Jobs that have notice get 5 s<!--=JOB_GRACE-->.
    /// 2. Locks that were taken during stage 1 get 5 s<!--=JOB_GRACE-->. Then all terms end.
    /// 3. Jobs that block or are not polled, and guards, get 5 s<!--=JOB_GRACE-->.
    /// 4. Queued writes get the request timeout of 10 s<!--=request_ticks_max*tick_interval-->,
    ///    plus 5% so that a request can fail with its own timeout error first.
    /// 5. The closing of the session gets the same time.
    /// 6. On a member that stops, the release of dropped guards and the transfer of the Raft
    ///    leadership get 1 s<!--=SHUTDOWN_TIMEOUT-->, or 5.5 s on slow disks and networks.
    ///
    /// A member that stops abandons stages 4 and 5 once no write has completed for
    /// 1 s<!--=CLOSE_WAIT-->, or for up to 4 s<!--=CLOSE_WAIT+2*latency::LATENCY_MAX--> if writes
    /// are slow. Stage 5 then takes at most two such waits, so all six stages stay below 40 s.
    ///
    /// A scheduled run with a longer notice adds up to that notice, `Member::leave` up to its
    /// `patience`, and a disk that hangs up to 20 s.
    pub fn close(&self) -> Completion<()> {
        Arc::clone(&self.inner).shut_down(Error::ServiceClosed).session
    }
}

/// # The underlying client
impl Service {
    /// Returns the client that this service uses.
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// Returns the supervisor that restarts the failed jobs of the call at `path`, or `None` if
    /// this handle has no failure policy. `recipe` is the label of its metrics.
    fn supervisor(&self, recipe: &'static str, path: &Path) -> Option<JobSupervisor> {
        let policy = FailurePolicy::clone(self.failure_policy.as_ref()?);
        Some(JobSupervisor::new(policy, self, recipe, path))
    }

    /// Returns the implementation of the writes, which a service shares with [`Term`].
    fn writer(&self) -> Writer {
        Writer::Service(Arc::clone(&self.inner))
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("session", &self.inner.session).finish()
    }
}

fn parse_path(path: impl AsRef<str>) -> Result<Path, Error> {
    Path::new(path.as_ref()).map_err(|error| SubmitError::from(error).into())
}

/// Makes a call with the parsed path, or returns the parse error as its result.
fn with_path<T>(path: impl AsRef<str>, call: impl FnOnce(Path) -> Completion<T>) -> Completion<T> {
    match parse_path(path) {
        Ok(path) => call(path),
        Err(error) => Completion::ready(Err(error)),
    }
}
