//! The state that the clones of a service share, and the sequence of its shutdown
//! (docs/design/service.md, "Shutdown").
//!
//! Other files of this module add methods to [`Inner`], such as those of the write queue. Each
//! stage of a shutdown sets a [`Latch`].

use std::sync::{Arc, OnceLock};

use futures_lite::future::or;
use parking_lot::Mutex;

use super::{
    RETRY_DELAY,
    dropping::is_dropping_a_call,
    fitness::Fitness,
    recipes::{Additions, Groups, Monitor, RecentSemaphores},
    registration::ReservedNames,
    registry::Registry,
    releases::ClaimReleases,
    reporter::{ClaimRole, Reporter},
    retry::Waits,
    session::{SessionSlot, Ttl},
    shutdown::GracefulShutdown,
    update_queue::LocalQueue,
    writes::Writes,
};
use crate::{
    base::mutant::Mutant,
    client::{
        Client, Completion, Error, Session,
        state::services::{Closing, JOB_GRACE, Shutdown},
    },
    sys::task::{Notify, Until},
};

/// The state of one service. Its clones, jobs and registrations keep it alive, and its session
/// closes when it is dropped.
pub(super) struct Inner {
    /// The key of this service in the host's lists of services and of write queues.
    pub(super) id: u64,
    pub(super) client: Client,
    pub(super) session: SessionSlot,
    pub(super) writes: Writes,
    /// The semaphores at which calls wait, by the path of their queue of waiters, which Curator
    /// calls the mutex.
    pub(super) semaphores: Registry<Monitor>,
    /// The semaphores that this service has used recently, which a call assumes to exist instead of
    /// reading that first.
    pub(super) recent_semaphores: RecentSemaphores,
    /// The calls of `update` in progress, by the path of their znode.
    pub(super) updates: Registry<Mutex<LocalQueue>>,
    /// The additions that wait for a batch, by the path of their counter.
    pub(super) additions: Registry<Mutex<Additions>>,
    /// The parents that registrations are creating. Each latch is set when that attempt has ended.
    pub(super) new_parents: Registry<Latch<()>>,
    /// The paths of the named registrations.
    pub(super) names: ReservedNames,
    /// The releases in progress that no call waits for.
    pub(super) releases: ClaimReleases,
    /// Whether a drain or a full disk keeps this instance from running jobs.
    pub(super) fitness: Fitness,
    /// The partition groups of this service, whose loads are balanced together.
    pub(super) groups: Groups,
    /// The running jobs, and the reports about them to the operator.
    pub(super) reporter: Reporter,
    /// The calls that wait to run a job, for the warnings about long waits.
    pub(super) waits: Waits,
    /// The first stages of the shutdown, in which jobs have notice and can still finish.
    pub(super) shutdown: GracefulShutdown,
    /// Set when the shutdown ends all terms. The value is the error for new calls.
    pub(super) terms_ended: Latch<Error>,
    /// The number of jobs that run under a claim. The session must not be closed while there are
    /// any.
    running_jobs: Mutex<usize>,
    job_ended: Notify,
    /// Set if the remaining jobs cannot end, because the thread that should poll them is blocked in
    /// waiting for the shutdown.
    jobs_abandoned: Latch<()>,
    /// Set when the shutdown has stopped waiting for jobs.
    job_wait_over: Latch<()>,
    /// Set to the result of the shutdown when it is complete.
    closed: Latch<Result<(), Error>>,
}

impl Inner {
    pub(super) fn new(client: Client, ttl: Ttl) -> Arc<Self> {
        let inner = Arc::new(Self {
            id: client.next_id(),
            client,
            session: SessionSlot::new(ttl),
            writes: Writes::default(),
            semaphores: Registry::default(),
            recent_semaphores: RecentSemaphores::default(),
            updates: Registry::default(),
            additions: Registry::default(),
            new_parents: Registry::default(),
            names: ReservedNames::default(),
            releases: ClaimReleases::default(),
            fitness: Fitness::default(),
            groups: Groups::default(),
            reporter: Reporter::default(),
            waits: Waits::default(),
            shutdown: GracefulShutdown::new(),
            terms_ended: Latch::new(),
            running_jobs: Mutex::new(0),
            job_ended: Notify::default(),
            jobs_abandoned: Latch::new(),
            job_wait_over: Latch::new(),
            closed: Latch::new(),
        });
        let weak = Arc::downgrade(&inner);
        inner.client.shared().services.insert(inner.id, weak);
        // This starts a task that closes a session some time after its last use, so that an idle
        // cluster writes no keep-alives.
        inner.close_unused_sessions();
        inner
    }

    /// Fails if a shutdown has ended all terms. It still succeeds while jobs have their notice.
    pub(super) fn check_open(&self) -> Result<(), Error> {
        match self.terms_ended.get() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Returns the current session, after opening one if necessary.
    pub(super) async fn session(&self) -> Result<Session, Error> {
        self.check_open()?;
        self.session.changed.wait_for(|| self.session.try_get(&self.client)).await
    }

    /// Sleeps before an idempotent operation is retried, or returns `error` if it is permanent.
    pub(super) async fn back_off(&self, error: Error) -> Result<(), Error> {
        if !error.is_transient() {
            return Err(error);
        }
        self.client.sleep(error.retry_after().unwrap_or(RETRY_DELAY)).await;
        // The sleep of a stopped host ends at once, so the caller's loop would spin.
        if self.client.is_stopped() { Err(Error::stopped_without_effect()) } else { Ok(()) }
    }

    /// Counts a job as running. Fails if a shutdown has ended all terms.
    pub(super) fn begin_job(&self) -> Result<(), Error> {
        // Checked under the lock, so that no job begins after the shutdown has counted none.
        let mut jobs = self.running_jobs.lock();
        self.check_open()?;
        *jobs += 1;
        Ok(())
    }

    /// Counts a job as ended, and wakes a shutdown that waits for it.
    pub(super) fn end_job(&self) {
        *self.running_jobs.lock() -= 1;
        self.job_ended.notify_all();
    }

    /// Ends all jobs except the scheduled runs and the locks within them.
    ///
    /// A shutdown calls this before it waits for the runs with a long notice, so that other jobs
    /// get no more than the usual [`JOB_GRACE`].
    fn end_ordinary_jobs(&self) {
        for (role, term) in self.reporter.terms() {
            let must_end = match role {
                // `delays_shutdown` is true for every lock except those within a run with a long
                // notice, which stay until that run ends. A lock whose run has ended already
                // (`outlives_outer_jobs`) is a `HeldLock` that the run has left behind, and must
                // end now.
                ClaimRole::Lock(_) => term.delays_shutdown() || term.outlives_outer_jobs(),
                ClaimRole::Leadership | ClaimRole::Membership | ClaimRole::Partition => true,
                // A run ends after its own notice, and its leader then resigns.
                ClaimRole::Scheduler | ClaimRole::Run => false,
            };
            if must_end {
                term.end();
            }
        }
    }

    /// Returns whether the session may be closed, because no job relies on its lease.
    fn has_no_jobs(&self) -> bool {
        *self.running_jobs.lock() == 0 || Mutant::ClosesUnderJob.active()
    }

    /// Starts the task that runs the shutdown. Call this once, after setting `shutdown.begun`.
    fn spawn_shutdown(self: &Arc<Self>, reason: Error) {
        // `is_empty` means that there is no job to wait for. New calls then fail at once, and not
        // only when the task has run.
        if self.shutdown.is_empty() {
            self.shutdown.locks_refused.set(reason.clone());
            self.terms_ended.set(reason.clone());
        }

        let inner = Arc::clone(self);
        let began_at = self.client.now();
        // The host counts the shutdowns in progress, and notes when they began. No scheduled run
        // starts after that time, so an anchor passes it to the next cluster as the time at which
        // the schedules stopped.
        self.client.shared().services.begin_shutdown(self.client.shared().clock.wall());
        self.client.spawn(async move {
            let notice = async {
                inner.shutdown.wait(&inner.client, reason.clone()).await;
                // `longest_limit` is `Some` only while a run with a long notice is in progress.
                if inner.shutdown.longest_limit().is_some() {
                    inner.end_ordinary_jobs();
                    inner.shutdown.wait_for_long_runs(&inner.client, began_at).await;
                }
            };
            // Notice is useless to jobs that cannot be polled.
            or(notice, inner.jobs_abandoned.wait()).await;

            inner.shutdown.locks_refused.set(reason.clone());
            inner.terms_ended.set(reason);
            inner.closed.set(inner.close().await);
            inner.client.shared().services.end_shutdown();
        });
    }

    /// Runs the stages that follow the end of all terms: waits for the jobs to return and for the
    /// queued writes, and then closes the session or lets it expire.
    async fn close(self: &Arc<Self>) -> Result<(), Error> {
        let all_ended = self.job_ended.wait_for(|| self.has_no_jobs().then_some(()));
        // If a job outlasts this wait, the session is not closed below.
        or(all_ended, or(self.client.sleep(JOB_GRACE), self.jobs_abandoned.wait())).await;
        self.job_wait_over.set(());

        // Closing the session would lose the queued writes. Each reports its own result, so none is
        // needed here.
        let _ = self.flush().until(self.client.sleep(self.client.call_timeout())).await;

        let Some(session) = self.session.take() else { return Ok(()) };
        if self.has_no_jobs() {
            return session.close().await;
        }
        // A job still relies on the deadline that it was given, so the lease must run out. `leave`
        // stops the keep-alives without closing the session.
        session.leave();
        Ok(())
    }
}

impl Shutdown for Inner {
    fn shut_down(self: Arc<Self>, reason: Error) -> Closing {
        // This shutdown may run in the destructor of a call whose job owns the `Member`, on any
        // thread of a runtime. The jobs of that call cannot end while this thread waits, even if
        // another thread has polled them last. It is unknown which jobs those are, so all count as
        // polled here until their next poll.
        if is_dropping_a_call() {
            for (_, term) in self.reporter.terms() {
                term.assume_polling_thread();
            }
        }

        // Only the first call starts the shutdown. Later calls wait for the same one.
        if self.shutdown.begun.set(reason.clone()) {
            self.spawn_shutdown(reason);
        }

        // Jobs get `JOB_GRACE` after their terms have ended. Before that, the shutdown waits one
        // such period for the running jobs and one for the locks that they take, or else for the
        // run with the longest notice.
        let mut jobs_timeout = JOB_GRACE;
        if self.terms_ended.get().is_none() {
            jobs_timeout += self.shutdown.longest_limit().unwrap_or(2 * JOB_GRACE);
        }

        // The two results that a caller can wait for.
        let inner = Arc::clone(&self);
        let jobs = self.client.run_cancellable(async move {
            inner.job_wait_over.wait().await;
            Ok(())
        });
        let inner = Arc::clone(&self);
        // After an earlier shutdown the host may have stopped, and would run no task.
        let session = match self.closed.get() {
            Some(result) => Completion::ready(result),
            None => self.client.run_cancellable(async move { inner.closed.wait().await }),
        };
        Closing { jobs, jobs_timeout, session }
    }

    /// Returns whether all of the application's jobs were last polled on this thread, and so may be
    /// unable to end while it blocks. If so, it also wakes them.
    fn jobs_need_this_thread(&self) -> bool {
        let mut terms = Vec::new();
        for (role, term) in self.reporter.terms() {
            if term.was_polled_on_this_thread() {
                terms.push(term);
            } else if !matches!(role, ClaimRole::Scheduler | ClaimRole::Membership) {
                // This job runs on another thread, so waiting for it is useful. A scheduler or a
                // membership runs no code of the application, and so does not count.
                return false;
            }
        }
        if terms.is_empty() {
            return false;
        }
        // Wake the jobs, so that an executor with several threads polls them elsewhere. The host
        // does that, because the executor could keep a task that this thread wakes in this thread's
        // own queue.
        self.client.spawn(async move {
            for term in terms {
                term.wake_job();
            }
        });
        true
    }

    fn abandon_jobs(&self) {
        self.jobs_abandoned.set(());
    }

    fn queued_writes(&self) -> usize {
        self.writes.len()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.client.shared().services.remove(self.id);
    }
}

/// A value that is set once and can be awaited. Clones refer to the same value.
#[derive(Clone, Debug)]
pub(super) struct Latch<T> {
    value: Arc<OnceLock<T>>,
    pub(super) on_set: Notify,
}

impl<T: Clone> Latch<T> {
    pub(super) fn new() -> Self {
        Self { value: Arc::default(), on_set: Notify::default() }
    }

    /// Sets the value. Returns `false` if it was already set.
    pub(super) fn set(&self, value: T) -> bool {
        let is_first = self.value.set(value).is_ok();
        self.on_set.notify_all();
        is_first
    }

    pub(super) fn get(&self) -> Option<T> {
        self.value.get().cloned()
    }

    pub(super) async fn wait(&self) -> T {
        self.on_set.wait_for(|| self.get()).await
    }
}
