//! The time that a shutdown gives one term (docs/design/service.md, "Shutdown").

use super::Term;
use crate::service::drain::DrainGuard;

#[derive(Default)]
pub(super) struct Shutdown {
    /// Makes a shutdown wait until the term has ended.
    pub(super) drain: Option<DrainGuard>,
    /// Whether a shutdown ends the term as soon as its job holds no lock.
    pub(super) forgoes_notice: bool,
    /// Whether it has done so.
    is_cut_off: bool,
    /// The number of [`InnerLock`]s.
    locks: usize,
}

/// A job under a lock that runs within another job. A shutdown must not drop it with that one.
pub(in crate::service) struct InnerLock {
    outer: Term,
    _drain: DrainGuard,
}

impl Shutdown {
    /// Returns whether the term has ended without notice. Call this only during a shutdown.
    pub(super) fn is_cut_off(&mut self) -> bool {
        self.is_cut_off |= self.forgoes_notice && self.locks == 0;
        self.is_cut_off
    }
}

impl Term {
    /// Makes a shutdown wait until the term has ended.
    pub(in crate::service) fn delay_shutdown(&self, guard: DrainGuard) {
        self.0.shutdown.lock().drain = Some(guard);
    }

    /// Makes a shutdown end the term at once, unless the job has looked at its notice by then.
    pub(in crate::service) fn forgo_notice(&self) {
        self.0.shutdown.lock().forgoes_notice = true;
    }

    /// Records that the job looks at its notice.
    pub(super) fn expect_notice(&self) {
        if !self.0.shutdown.lock().forgoes_notice {
            return;
        }
        let Some(service) = self.0.service.upgrade() else { return };
        // Decided under the lock, so that a term that was seen to end stays ended.
        let mut shutdown = self.0.shutdown.lock();
        if shutdown.forgoes_notice && self.0.ended.get().is_none() {
            shutdown.drain = service.drain.delay().ok();
            shutdown.forgoes_notice = shutdown.drain.is_none();
        }
    }

    /// During a shutdown, waits until the job holds no lock.
    pub(in crate::service) async fn finish_locks(&self) {
        let is_done = || self.0.draining.get().is_none() || self.0.shutdown.lock().locks == 0;
        self.0.lock_ended.wait_for(|| is_done().then_some(())).await;
    }
}

impl InnerLock {
    /// Records that the job that has called this takes a lock. Returns `None` outside a job.
    pub(in crate::service) fn enter() -> Option<Self> {
        let outer = Term::running()?;
        // The lock may be that of another service.
        let drain = outer.0.service.upgrade()?.drain.delay_for_lock().ok()?;
        let mut shutdown = outer.0.shutdown.lock();
        if outer.0.draining.get().is_some() {
            shutdown.is_cut_off();
        }
        shutdown.locks += 1;
        drop(shutdown);
        Some(Self { outer, _drain: drain })
    }
}

impl Drop for InnerLock {
    fn drop(&mut self) {
        let state = &self.outer.0;
        let mut shutdown = state.shutdown.lock();
        shutdown.locks -= 1;
        let is_cut_off = state.draining.get().is_some() && shutdown.is_cut_off();
        drop(shutdown);
        if is_cut_off {
            self.outer.end();
        }
        state.lock_ended.notify_all();
    }
}
