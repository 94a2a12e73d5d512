//! The fair lock and the read-write lock, and the options that all locks share. The host runs their
//! protocol (`crate::core::recipes`), which also serves elections.

use std::{fmt, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{
    ClaimAttempt, ClaimRequest, Recipe, RecipeClaim,
    definition::{conflict, is_marker},
};
use crate::{
    base::{op::List, path::Path},
    client::Error,
    core::{
        recipes::layout::{ContenderRole, sequence},
        request::Consistency,
    },
    service::{
        HeldLock, Operation, Service, Term, WhileHeld,
        job::{JobCall, Kind},
        parse_path,
        releases::Tracked,
    },
    sys::task::{Until, guarded_bytes},
};

/// # Locks
impl Service {
    /// Acquires the fair lock at `path`, runs `work` once, and releases the lock.
    ///
    /// Waits for the lock without a timeout; drop the future to cancel. If many calls contend, set
    /// a [`Lock::timeout`] instead of dropping each after a fixed time. In an overloaded queue, the
    /// first waiter would always be dropped before it learns that the lock is its own, so that
    /// nobody would get the lock.
    ///
    /// The lease is checked before each poll of the work and after the last. The lock is released
    /// after the service's earlier writes have completed, so the next holder sees them. The call
    /// then waits for the release itself for at most the request timeout.
    ///
    /// The lock is not reentrant, and must not share its path with an election. For a guard in
    /// place of a closure, use [`Lock::acquire`].
    ///
    /// # Errors
    ///
    /// Fails with [`Error::LockLost`] if the lease ran out before the work completed, or if the
    /// work has seen or outlasted its [notice](Term::stopping). The work is then dropped, and its
    /// effects so far remain. [Within another job](crate::Service#locks-within-jobs) whose
    /// notice is over, the work does not start, and the error is `LockLost`, or the reason for the
    /// service's shutdown if one has begun. Otherwise fails as [`lead`](Self::lead) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn send_report(fence: u64) {}
    /// service.with_lock("/locks/report", |held| send_report(held.token().as_u64())).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Locks within jobs
    ///
    /// A leader, a partition or a scheduled run may take locks. Such a job is an *outer job*, and
    /// the closure that it passes here is an *inner job*. If the outer job must move, for any cause
    /// of notice, the inner job gets time to finish first:
    ///
    /// ```text
    /// 0 s   The outer job gets notice, which lasts 5 s.
    /// 4 s   The outer job takes a lock. The inner job gets notice, and 5 s of its own.
    /// 5 s   The outer job's notice is over. No further lock is granted to it.
    /// 7 s   The inner job returns. The outer job's term ends, and the job moves.
    /// ```
    ///
    /// If an inner job is already running, it gets notice together with the outer job. Even locks
    /// that hang or are taken repeatedly thus delay the move by at most 5 s<!--=JOB_GRACE-->. If an
    /// inner job returns early because of its notice, the outer job counts as interrupted too.
    ///
    /// A lock is within a job if that job, or one of its inner jobs, awaits the lock or blocks on
    /// it. A lock that is taken in a spawned task or thread is not within the job. A guard stays
    /// within the job that acquired it, wherever you pass the guard.
    #[doc(alias = "mutex", alias = "InterProcessMutex", alias = "LeaderSelector")]
    pub fn with_lock<F, J>(&self, path: impl AsRef<str>, work: F) -> WhileHeld<F, J>
    where
        F: FnOnce(Term) -> J,
        J: Future,
    {
        self.lock(path).run(work)
    }

    /// Runs `work` on this thread under the lock at `path`. Waits as
    /// [`with_lock`](Self::with_lock) does. Long work must check [`Term::is_held`] before each
    /// step.
    ///
    /// # Errors
    ///
    /// Fails as [`with_lock`](Self::with_lock) does, and then discards the work's output.
    ///
    /// ```no_run
    /// # fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # fn send_report(fence: u64) {}
    /// service.with_lock_blocking("/locks/report", |held| send_report(held.token().as_u64()))
    /// # }
    /// ```
    pub fn with_lock_blocking<T>(
        &self,
        path: impl AsRef<str>,
        work: impl FnOnce(Term) -> T,
    ) -> Result<T, Error> {
        self.lock(path).run_blocking(work)
    }

    /// Returns the fair lock at `path`, which [`with_lock`](Self::with_lock) also uses, so that you
    /// can set a timeout or data, and then [run](Lock::run) a job under it or
    /// [acquire](Lock::acquire) a guard.
    ///
    /// # Unused paths
    ///
    /// A lock, an election or a semaphore creates its path and missing parents as containers. The
    /// cluster deletes each of them a minute<!--=container_grace--> after its last use, with at
    /// most one write. A path stays if you give it a value, an ACL or a quota, change its
    /// semaphore's limit, or use `Layout::Kazoo`.
    ///
    /// Once more than 1,250<!--=UNUSED_CONTAINERS*5/4--> such paths are unused, the cluster deletes
    /// all but 1,000<!--=UNUSED_CONTAINERS--> of them early, so memory does not grow with the rate
    /// of new names. It takes the oldest of those that are most alike in their place and use. Up to
    /// 500<!--=UNUSED_CONTAINERS/2--> elections and locks that were used 8<!--=ESTABLISHED_USES-->
    /// times or for 10 s<!--=ESTABLISHED_PERIOD--> keep their minute beside any flood of briefer
    /// ones. Give such a flood a parent of its own, such as `/orders`, so that it also spares the
    /// brief locks elsewhere. Containers that you or a ZooKeeper client create are never deleted
    /// early.
    pub fn lock(&self, path: impl AsRef<str>) -> Lock {
        Lock(self.contender_request(path.as_ref(), ContenderRole::Lock))
    }

    /// Returns the lock at `path` with a zero [timeout](Lock::timeout). A job runs only if no other
    /// contender holds the lock or waits for it. A call of this service that has ended does not
    /// count, even if it has failed or was cancelled.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn compact() {}
    /// match service.try_lock("/locks/compaction").run(|_| compact()).await {
    ///     Err(quorate::Error::NotAcquired { .. }) => println!("another instance is compacting"),
    ///     result => result?,
    /// }
    /// # Ok(()) }
    /// ```
    pub fn try_lock(&self, path: impl AsRef<str>) -> Lock {
        self.lock(path).timeout(Duration::ZERO)
    }

    /// Returns the shared side of the read-write lock at `path`.
    ///
    /// Any number of readers hold it together. Contenders are served in order of arrival, so a
    /// reader waits for a writer that came earlier. A holder must therefore not ask for the lock
    /// again. There is no upgrade or downgrade.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn query() {}
    /// # async fn migrate() {}
    /// service.read_lock("/schema").run(|_| query()).await?;
    /// service.write_lock("/schema").run(|_| migrate()).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "RwLock", alias = "InterProcessReadWriteLock", alias = "shared_lock")]
    pub fn read_lock(&self, path: impl AsRef<str>) -> Lock {
        Lock(self.contender_request(path.as_ref(), ContenderRole::Reader))
    }

    /// Returns the exclusive side of the [read-write lock](Self::read_lock) at `path`.
    ///
    /// Curator's `InterProcessReadWriteLock` does not see a plain [`lock`](Self::lock), so use this
    /// on a path that is shared with it.
    pub fn write_lock(&self, path: impl AsRef<str>) -> Lock {
        Lock(self.contender_request(path.as_ref(), ContenderRole::Writer))
    }

    /// Returns the request to contend at `path` in `role`.
    pub(super) fn contender_request(&self, path: &str, role: ContenderRole) -> ClaimRequest {
        ClaimRequest::new(self, parse_path(path).map(|path| QueueRecipe { path, role }))
    }
}

/// A lock, one side of a read-write lock, or permits of a semaphore.
///
/// [`run`](Self::run) holds it for the time of a closure, and [`acquire`](Self::acquire) returns a
/// guard. Creating it sends no request. It can be kept, cloned and used any number of times.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// # async fn send_report(fence: u64) {}
/// use std::time::Duration;
/// let lock = service.lock("/locks/report").timeout(Duration::from_secs(5));
/// lock.run(|term| send_report(term.token().as_u64())).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "it acquires nothing until `run` or `acquire` is called"]
pub struct Lock(pub(super) ClaimRequest);

impl Lock {
    /// Limits the wait for other holders. It does not limit the job.
    ///
    /// Waiters give up in batches, so that an overloaded lock can change hands between two batches.
    /// A timeout other than zero can therefore be exceeded by the time of up to eight writes.
    ///
    /// A free lock is acquired however short the timeout is. If the cluster has not reported
    /// whether it is free, the call goes on for up to the request timeout longer, and then fails
    /// with [`RequestError::TimedOut`](crate::error::RequestError::TimedOut). While writes are slow
    /// but succeed, the call gets the time of 16 writes on top of that, but at most 24 s.
    ///
    /// For a hard deadline, also put a longer timer around [`acquire`](Self::acquire).
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = Some(timeout);
        self
    }

    /// Sets the data of the holder's znode, which tells other clients who holds the lock.
    pub fn data(mut self, data: impl Into<Bytes>) -> Self {
        self.0.data = guarded_bytes(data.into());
        self
    }

    /// Waits for the lock, and returns a guard that holds it until it is released or dropped.
    ///
    /// A guard cannot stop your code when the lock is lost, as [`run`](Self::run) stops its
    /// closure. [`HeldLock`] shows how to protect the work.
    ///
    /// Waits without a limit, unless a [timeout](Self::timeout) is set. Dropping the result before
    /// it completes leaves the queue, and such calls do not pile up during an outage. The lock is
    /// not reentrant.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NotAcquired`] after the timeout, and with [`Error::Conflict`] if the
    /// path has another use. Also fails if the path is invalid, the service is closed, an ACL
    /// denies `CREATE` or `READ`, or a quota or limit is reached. Transient errors are retried,
    /// with a warning in the log if they last for 10 s.
    /// [Within a job](crate::Service#locks-within-jobs) whose notice is over, fails with
    /// [`Error::LockLost`].
    ///
    /// ```no_run
    /// # fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let lock = service.lock("/locks/customers/acme").acquire().wait()?; // or `.await?`
    /// lock.term().put("/balances/acme", "100").wait()?;
    /// lock.release().wait()
    /// # }
    /// ```
    #[doc(alias = "guard", alias = "lock_owned")]
    pub fn acquire(&self) -> Operation<'static, HeldLock> {
        Operation::new(self.0.service.client(), HeldLock::acquire(self.0.clone()))
    }

    /// Acquires the lock, runs `work` once, and releases the lock, as [`Service::with_lock`] does.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NotAcquired`] after the [timeout](Self::timeout), and with
    /// [`Error::Conflict`] if the path has another use. Otherwise fails as [`Service::with_lock`]
    /// does.
    pub fn run<F, J>(&self, work: F) -> WhileHeld<F, J>
    where
        F: FnOnce(Term) -> J,
        J: Future,
    {
        WhileHeld::once(self.0.clone(), work)
    }

    /// Runs `work` on this thread under the lock, as [`Service::with_lock_blocking`] does.
    ///
    /// # Errors
    ///
    /// Fails as [`run`](Self::run) does.
    pub fn run_blocking<T>(&self, work: impl FnOnce(Term) -> T) -> Result<T, Error> {
        // There is no output if the lock was lost before the work returned.
        JobCall::new(self.0.clone(), Kind::Lock)
            .run_blocking(|term| Some(work(term)))?
            .ok_or(Error::LockLost)
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("path", &self.0.path())
            .field("timeout", &self.0.timeout)
            .finish()
    }
}

impl ClaimAttempt {
    /// If this call has a timeout, waits until the znodes of this service's ended calls at `path`
    /// are deleted. They could otherwise make it give up on a free lock.
    pub(super) async fn await_releases(&self, path: &Path) {
        if self.timeout.is_some() {
            // After an error the znode may remain, and then the lock really is not free.
            let _ = self.inner().releases.wait(path).await;
        }
    }
}

/// The recipe that waits in the queue of sequential znodes at `path`.
struct QueueRecipe {
    path: Path,
    /// The kind of contender, which decides the name of its znode and whom it waits for.
    role: ContenderRole,
}

impl QueueRecipe {
    /// Returns whether an exclusive contender that joined now would have to wait.
    async fn is_taken(&self, attempt: &ClaimAttempt) -> Result<bool, Error> {
        let list =
            attempt.inner().client.list(List::of(self.path.clone()), Consistency::Linearizable);
        match list.await {
            Err(error) if error.is_no_node() => Ok(false),
            // Only the znodes of contenders end with a sequence number.
            page => Ok(page?.children.iter().any(|child| sequence(&child.name).is_some())),
        }
    }
}

impl Recipe for QueueRecipe {
    fn path(&self) -> &Path {
        &self.path
    }

    fn label(&self) -> Option<&'static str> {
        Some(match self.role {
            ContenderRole::Lock => "lock",
            ContenderRole::Candidate => "election",
            ContenderRole::Writer => "write_lock",
            ContenderRole::Reader => "read_lock",
        })
    }

    fn acquire<'a>(
        &'a self,
        attempt: &'a ClaimAttempt,
    ) -> BoxFuture<'a, Result<RecipeClaim, Error>> {
        Box::pin(async move {
            attempt.await_releases(&self.path).await;
            // A call with a very short timeout first lists the queue, and fails without joining if
            // the lock is taken. A reader skips that: readers do not hold each other up, and a
            // listing for each would make a burst of them slow.
            if self.role != ContenderRole::Reader {
                attempt.give_up_early(&self.path, self.is_taken(attempt)).await?;
            }

            let contender = attempt.join(self.role, &self.path);
            // If this call is cancelled, `Tracked` records the release for `await_releases`.
            let mut contender = Tracked::new(attempt.inner(), &self.path, contender);
            // This read detects a path that another kind of recipe uses. A stale read can only miss
            // a recipe that has just been created, and does that recipe no harm.
            let stored = attempt.inner().client.get(&self.path, Consistency::Local);

            // Wait only until the contender holds the lock or is known to be behind another, so
            // that a conflict is reported before a long wait.
            let blocked = contender.blocked();
            let claim = match (&mut *contender).until(blocked).await {
                Ok(held) => {
                    Some(Tracked::new(attempt.inner(), &self.path, RecipeClaim::from(held?)))
                }
                Err(_) => None,
            };
            match stored.await {
                // Other recipes store a marker such as `quorate:barrier 12` as the data of their
                // path.
                Ok((data, _)) if is_marker(&data) => {
                    return Err(conflict(&self.path, &data, "a lock or an election"));
                }
                // The read only detects a conflict, and the contender reports its own errors.
                Ok(_) | Err(_) => {}
            }
            if let Some(claim) = claim {
                return Ok(claim.into_inner());
            }

            // The call now waits for other holders, so its timeout can end it.
            attempt.set_blocked(true);
            Ok((&mut *contender).await?.into())
        })
    }
}
