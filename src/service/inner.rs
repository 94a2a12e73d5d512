//! The state that the clones of a service share, and its shutdown (docs/design/service.md,
//! "Shutdown").

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::{
    RETRY_DELAY,
    drain::Drain,
    fitness::Fitness,
    recipes::{Groups, Monitor, RecentSemaphores},
    recovery::Waits,
    registry::Registry,
    releases::Releases,
    reporter::{Reporter, Role},
    session::{SessionSlot, Ttl},
    turns::LocalQueue,
    writes::Writes,
};
use crate::{
    client::{
        Client, Completion, Error, Session,
        state::services::{Closing, JOB_GRACE, Shutdown},
    },
    mutant::Mutant,
    task::{Notify, Until},
};

pub(super) struct Inner {
    pub(super) id: u64,
    pub(super) client: Client,
    pub(super) session: SessionSlot,
    pub(super) writes: Writes,
    /// The semaphores at which calls wait, by the path of their mutex.
    pub(super) semaphores: Registry<Monitor>,
    pub(super) recent_semaphores: RecentSemaphores,
    pub(super) updates: Registry<Mutex<LocalQueue>>,
    pub(super) releases: Releases,
    pub(super) fitness: Fitness,
    pub(super) groups: Groups,
    pub(super) reporter: Reporter,
    pub(super) waits: Waits,
    pub(super) drain: Drain,
    /// The error for new calls, set when the shutdown ends all jobs.
    pub(super) closing: Latch<Error>,
    /// The number of jobs that run under a lock or leadership.
    jobs: Mutex<usize>,
    job_ended: Notify,
    /// Set when the shutdown has stopped waiting for jobs.
    jobs_awaited: Latch<()>,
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
            releases: Releases::default(),
            fitness: Fitness::default(),
            groups: Groups::default(),
            reporter: Reporter::default(),
            waits: Waits::default(),
            drain: Drain::new(),
            closing: Latch::new(),
            jobs: Mutex::new(0),
            job_ended: Notify::default(),
            jobs_awaited: Latch::new(),
            closed: Latch::new(),
        });
        let weak = Arc::downgrade(&inner);
        inner.client.shared().services.insert(inner.id, weak);
        inner.close_unused_sessions();
        inner
    }

    /// Fails if the shutdown has begun.
    pub(super) fn check_open(&self) -> Result<(), Error> {
        self.closing.get().map_or(Ok(()), Err)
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
        if self.client.is_stopped() { Err(Error::stopped(false)) } else { Ok(()) }
    }

    /// Counts a job as running, unless the shutdown has begun.
    pub(super) fn begin_job(&self) -> Result<(), Error> {
        // Checked under the lock, so that no job begins after the shutdown has counted none.
        let mut jobs = self.jobs.lock();
        self.check_open()?;
        *jobs += 1;
        Ok(())
    }

    pub(super) fn end_job(&self) {
        *self.jobs.lock() -= 1;
        self.job_ended.notify_all();
    }

    /// Ends the jobs that have had their time in a shutdown, which still waits for a scheduled run.
    fn end_ordinary_jobs(&self) {
        for (role, term) in self.reporter.terms() {
            let must_end = match role {
                // A lock within such a run ends with the run, and does not delay a shutdown itself.
                // A guard that has outlived its run must not borrow the time of another.
                Role::Lock(_) => term.delays_shutdown() || term.outlives_outer_jobs(),
                Role::Leadership | Role::Membership | Role::Partition => true,
                // A run ends after its own notice, and its leader then resigns.
                Role::Scheduler | Role::Run => false,
            };
            if must_end {
                term.end();
            }
        }
    }

    fn is_idle(&self) -> bool {
        *self.jobs.lock() == 0 || Mutant::ClosesUnderJob.active()
    }

    async fn close(self: &Arc<Self>) -> Result<(), Error> {
        let idle = self.job_ended.wait_for(|| self.is_idle().then_some(()));
        // If a job outlasts this wait, the session is not closed below.
        let _ = idle.until(self.client.sleep(JOB_GRACE)).await;
        self.jobs_awaited.set(());
        // Each write reports its own result.
        let _ = self.flush().until(self.client.sleep(self.client.call_timeout())).await;
        let Some(session) = self.session.take() else { return Ok(()) };
        if self.is_idle() {
            return session.close().await;
        }
        // A job still relies on the deadline that it was given, so the lease must run out.
        session.leave();
        Ok(())
    }
}

impl Shutdown for Inner {
    fn shut_down(self: Arc<Self>, reason: Error) -> Closing {
        if self.drain.begun.set(reason.clone()) {
            if self.drain.is_empty() {
                self.drain.refusing.set(reason.clone());
                self.closing.set(reason.clone());
            }
            let inner = Arc::clone(&self);
            let began_at = self.client.now();
            self.client.shared().services.begin_shutdown();
            self.client.spawn(async move {
                inner.drain.wait(&inner.client, reason.clone()).await;
                if inner.drain.longest_limit().is_some() {
                    inner.end_ordinary_jobs();
                    inner.drain.wait_for_long_runs(&inner.client, began_at).await;
                }
                inner.closing.set(reason);
                inner.closed.set(inner.close().await);
                inner.client.shared().services.end_shutdown();
            });
        }
        let mut jobs_timeout = JOB_GRACE;
        if self.closing.get().is_none() {
            jobs_timeout += self.drain.longest_limit().unwrap_or(2 * JOB_GRACE);
        }
        let inner = Arc::clone(&self);
        let jobs = self.client.run_cancellable(async move {
            inner.jobs_awaited.wait().await;
            Ok(())
        });
        let inner = Arc::clone(&self);
        let session = match self.closed.get() {
            Some(result) => Completion::ready(result),
            None => self.client.run_cancellable(async move { inner.closed.wait().await }),
        };
        Closing { jobs, jobs_timeout, session }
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
