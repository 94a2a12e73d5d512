//! The stages of a shutdown before it ends all terms (docs/design/service.md, "Shutdown").

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::inner::Latch;
use crate::{
    client::{Client, Error, state::services::JOB_GRACE},
    mutant::Mutant,
    task::{Notify, Until},
};

/// The jobs that a shutdown waits for, while the service still works.
pub(super) struct Drain {
    /// Set when the shutdown begins, which is the notice of every job.
    pub(super) begun: Latch<Error>,
    /// Set when no further job may take a lock.
    pub(super) refusing: Latch<Error>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    /// The number of guards of each [`Start`].
    guards: Mutex<[usize; 2]>,
    /// The limits of the guards that have a longer one than the others.
    long_limits: Mutex<Vec<Duration>>,
    changed: Notify,
}

/// Whether a job has started before the shutdown or during it.
#[derive(Clone, Copy)]
enum Start {
    Before,
    During,
}

/// Delays the end of all terms in a shutdown.
pub(super) struct DrainGuard {
    counts: Arc<Counts>,
    start: Start,
    /// The time from the start of the shutdown for which this delays it, if that is longer than
    /// usual.
    long_limit: Option<Duration>,
}

impl Drain {
    pub(super) fn new() -> Self {
        Self { begun: Latch::new(), refusing: Latch::new(), counts: Arc::default() }
    }

    /// Makes a shutdown wait, for up to [`JOB_GRACE`], until the result is dropped. Fails if the
    /// shutdown has begun.
    pub(super) fn delay(&self) -> Result<DrainGuard, Error> {
        self.count(Start::Before, &self.begun)
    }

    /// Like [`delay`](Self::delay) for a scheduled run, which ends its own term after `notice`.
    pub(super) fn delay_for_run(&self, notice: Duration) -> Result<DrainGuard, Error> {
        if notice <= JOB_GRACE {
            return self.delay();
        }
        // The locks of the run, and the record of its outcome, come after its notice.
        let limit = notice.saturating_add(JOB_GRACE);
        // Locked first, so that a shutdown that has seen the guard also sees its limit.
        let mut long_limits = self.counts.long_limits.lock();
        let mut guard = self.delay()?;
        long_limits.push(limit);
        guard.long_limit = Some(limit);
        Ok(guard)
    }

    /// Like [`delay`](Self::delay) for a job under a lock. That may be a part of an earlier job, so
    /// it can start for as long as the shutdown waits for those.
    pub(super) fn delay_for_lock(&self) -> Result<DrainGuard, Error> {
        self.delay().or_else(|_| self.count(Start::During, &self.refusing))
    }

    /// Returns whether there is no job to wait for. Call this after the shutdown has begun.
    pub(super) fn is_empty(&self) -> bool {
        *self.counts.guards.lock() == [0, 0] || Mutant::CutsJobsOff.active()
    }

    /// Waits for the jobs that were running when the shutdown began, and then for later ones.
    pub(super) async fn wait(&self, client: &Client, reason: Error) {
        self.wait_for(client, Start::Before).await;
        self.refusing.set(reason);
        self.wait_for(client, Start::During).await;
    }

    /// Returns the longest limit of the runs that have a longer notice than other jobs.
    pub(super) fn longest_limit(&self) -> Option<Duration> {
        self.counts.long_limits.lock().iter().copied().max()
    }

    /// Waits for those runs, each up to its limit after the time `began_at`.
    pub(super) async fn wait_for_long_runs(&self, client: &Client, began_at: Duration) {
        while let Some(limit) = self.longest_limit() {
            let expiry = client.sleep(began_at.saturating_add(limit).saturating_sub(client.now()));
            let has_ended = || if self.longest_limit() == Some(limit) { None } else { Some(()) };
            if self.counts.changed.wait_for(has_ended).until(expiry).await.is_err() {
                return;
            }
        }
    }

    async fn wait_for(&self, client: &Client, start: Start) {
        let has_ended = || (self.counts.guards.lock()[start as usize] == 0).then_some(());
        // A job that outlasts this wait loses its term in the next stage.
        let _ = self.counts.changed.wait_for(has_ended).until(client.sleep(JOB_GRACE)).await;
    }

    fn count(&self, start: Start, closed: &Latch<Error>) -> Result<DrainGuard, Error> {
        // Checked under the lock, so that a shutdown either sees the guard or is seen here.
        let mut guards = self.counts.guards.lock();
        closed.get().map_or(Ok(()), Err)?;
        guards[start as usize] += 1;
        Ok(DrainGuard { counts: Arc::clone(&self.counts), start, long_limit: None })
    }
}

impl Drop for DrainGuard {
    fn drop(&mut self) {
        self.counts.guards.lock()[self.start as usize] -= 1;
        if let Some(limit) = self.long_limit {
            let mut limits = self.counts.long_limits.lock();
            let index = limits.iter().position(|other| *other == limit);
            limits.swap_remove(index.expect("the guard has added its limit"));
        }
        self.counts.changed.notify_all();
    }
}
