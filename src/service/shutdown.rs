//! The first stages of a shutdown, in which jobs have notice and the service still works
//! (docs/design/service.md, "Shutdown").
//!
//! A job that should get time to finish holds a [`ShutdownGuard`]. `inner.rs` runs these stages and
//! the later ones, which end all terms and close the session.
//!
//! A schedule can give its runs a *long notice*, one that exceeds `JOB_GRACE`. The shutdown then
//! waits longer for those runs alone.
//!
//! If such a run is still in progress when the usual notice is over, the terms of all other jobs
//! end as usual, and the rest of the shutdown is delayed until the run has ended or had its time.
//! The run is still granted locks, which end with it. A guard that an earlier run has acquired, and
//! that has outlived that run, gets no extra time.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::inner::Latch;
use crate::{
    base::mutant::Mutant,
    client::{Client, Error, state::services::JOB_GRACE},
    sys::task::{Notify, Until},
};

/// The progress of a service's shutdown, and the jobs that it waits for before it ends all terms.
pub(super) struct GracefulShutdown {
    /// Set when the shutdown begins, which gives every job notice. The value is the error for the
    /// calls that the shutdown ends.
    pub(super) begun: Latch<Error>,
    /// Set when the shutdown stops granting locks.
    pub(super) locks_refused: Latch<Error>,
    guards: Arc<Guards>,
}

/// The registry of all existing [`ShutdownGuard`]s.
#[derive(Default)]
struct Guards {
    /// The number of guards, indexed by their [`Start`].
    counts: Mutex<[usize; 2]>,
    /// The time limit of each guard that may delay the shutdown for longer than [`JOB_GRACE`].
    long_limits: Mutex<Vec<Duration>>,
    /// Notified when a guard is dropped.
    changed: Notify,
}

/// Whether a job has started before the shutdown or during it.
#[derive(Clone, Copy)]
enum Start {
    Before,
    During,
}

/// A guard that keeps a shutdown from ending all terms, until it is dropped or its time is up.
pub(super) struct ShutdownGuard {
    guards: Arc<Guards>,
    start: Start,
    /// This guard's entry in [`Guards::long_limits`], counted from the start of the shutdown. It is
    /// `None` for a guard that has the usual time.
    long_limit: Option<Duration>,
}

impl GracefulShutdown {
    pub(super) fn new() -> Self {
        Self { begun: Latch::new(), locks_refused: Latch::new(), guards: Arc::default() }
    }

    /// Makes a shutdown wait, for up to [`JOB_GRACE`], until the result is dropped. Fails if the
    /// shutdown has begun.
    pub(super) fn delay(&self) -> Result<ShutdownGuard, Error> {
        self.register(Start::Before, &self.begun)
    }

    /// Like [`delay`](Self::delay) for a scheduled run, which ends its own term after `notice`. If
    /// that is a long notice, the guard gets a longer limit.
    pub(super) fn delay_for_run(&self, notice: Duration) -> Result<ShutdownGuard, Error> {
        if notice <= JOB_GRACE {
            return self.delay();
        }

        // After its notice, the run may still finish the work under its locks, and must record its
        // outcome. Those steps get one more `JOB_GRACE`.
        let limit = notice.saturating_add(JOB_GRACE);
        // Locked first, so that a shutdown that has seen the guard also sees its limit.
        let mut long_limits = self.guards.long_limits.lock();
        let mut guard = self.delay()?;
        long_limits.push(limit);
        guard.long_limit = Some(limit);
        Ok(guard)
    }

    /// Like [`delay`](Self::delay), for a job under a lock. A lock may be a step of a job that was
    /// already running, so this succeeds for as long as the shutdown waits for such jobs.
    pub(super) fn delay_for_lock(&self) -> Result<ShutdownGuard, Error> {
        self.delay().or_else(|_| self.register(Start::During, &self.locks_refused))
    }

    /// Returns whether there is no job to wait for. Call this after the shutdown has begun.
    pub(super) fn is_empty(&self) -> bool {
        *self.guards.counts.lock() == [0, 0] || Mutant::CutsJobsOff.active()
    }

    /// Waits for the jobs that were running when the shutdown began. Then refuses further locks
    /// with `reason`, and waits for the locks that were granted in the meantime.
    pub(super) async fn wait(&self, client: &Client, reason: Error) {
        self.wait_for_guards(client, Start::Before).await;
        self.locks_refused.set(reason);
        self.wait_for_guards(client, Start::During).await;
    }

    /// Returns the longest limit of the runs that have a longer notice than other jobs.
    pub(super) fn longest_limit(&self) -> Option<Duration> {
        self.guards.long_limits.lock().iter().copied().max()
    }

    /// Waits for the scheduled runs that have a long notice. Each has until its limit has passed
    /// since `began_at`, the start of the shutdown.
    pub(super) async fn wait_for_long_runs(&self, client: &Client, began_at: Duration) {
        while let Some(limit) = self.longest_limit() {
            let expiry = client.sleep(began_at.saturating_add(limit).saturating_sub(client.now()));
            let run_ended = self
                .guards
                .changed
                .wait_for(|| if self.longest_limit() == Some(limit) { None } else { Some(()) });
            // If the longest limit has passed, so have all others.
            if run_ended.until(expiry).await.is_err() {
                return;
            }
        }
    }

    /// Waits, for up to [`JOB_GRACE`], until all guards of the kind `start` have been dropped.
    async fn wait_for_guards(&self, client: &Client, start: Start) {
        let all_dropped = self.guards.changed.wait_for(|| {
            let count = self.guards.counts.lock()[start as usize];
            if count == 0 { Some(()) } else { None }
        });
        // A job that outlasts this wait loses its term in the next stage.
        let _ = all_dropped.until(client.sleep(JOB_GRACE)).await;
    }

    /// Creates a guard, or fails with the error in `stage_end` if the shutdown has set that latch.
    fn register(&self, start: Start, stage_end: &Latch<Error>) -> Result<ShutdownGuard, Error> {
        // Checked under the lock, so that a shutdown either sees the guard or is seen here.
        let mut counts = self.guards.counts.lock();
        if let Some(error) = stage_end.get() {
            return Err(error);
        }
        counts[start as usize] += 1;
        Ok(ShutdownGuard { guards: Arc::clone(&self.guards), start, long_limit: None })
    }
}

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.guards.counts.lock()[self.start as usize] -= 1;
        if let Some(limit) = self.long_limit {
            let mut limits = self.guards.long_limits.lock();
            let index = limits.iter().position(|other| *other == limit);
            limits.swap_remove(index.expect("the guard has added its limit"));
        }
        self.guards.changed.notify_all();
    }
}
