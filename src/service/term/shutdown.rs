//! The time that a shutdown gives one term (docs/design/service.md, "Shutdown").
//!
//! The term of a leader *skips* its notice, unless the job has checked for notice before the
//! shutdown, by calling `Term::is_stopping` or `Term::stopping`. A shutdown *cuts off* such a term
//! as soon as it holds no lock.

use std::time::Duration;

use super::{Term, inner_lock::InnerLocks};
use crate::{
    client::state::services::JOB_GRACE,
    service::{inner::Inner, shutdown::ShutdownGuard},
};

/// The state of a term that decides how notice and a shutdown end it.
#[derive(Default)]
pub(super) struct ShutdownState {
    /// Makes a shutdown wait until the term has ended.
    pub(super) guard: Option<ShutdownGuard>,
    /// Whether a shutdown ends the term without notice, as soon as its job holds no lock.
    pub(super) skips_notice: bool,
    /// Whether `skips_notice` stays set even if the job checks for notice. This is for a
    /// `Candidate`, the handle that leads an election without a job, and so has no work to finish.
    always_skips_notice: bool,
    /// Whether a shutdown has ended the term without notice. This is final.
    is_cut_off: bool,
    /// The locks that the job holds, and the progress of its notice.
    pub(super) locks: InnerLocks,
    /// Whether this is a scheduled run with a longer notice than other jobs, or a lock within one.
    has_long_notice: bool,
}

impl ShutdownState {
    /// Cuts the term off if it skips notice and holds no lock, and returns whether it is cut off.
    /// Call this only during a shutdown.
    pub(super) fn check_cut_off(&mut self) -> bool {
        self.is_cut_off |= self.skips_notice && self.locks.is_empty();
        self.is_cut_off
    }

    /// Returns whether the term skips notice only because its job has not checked for it yet.
    fn gains_notice_by_checking(&self) -> bool {
        self.skips_notice && !self.always_skips_notice
    }
}

impl Term {
    /// Makes a shutdown wait until the term has ended.
    pub(in crate::service) fn delay_shutdown(&self, guard: ShutdownGuard) {
        self.0.shutdown.lock().guard = Some(guard);
    }

    /// Returns whether the term has a `ShutdownGuard` of its own. A lock within a run with a long
    /// notice has none, because the shutdown waits for that run.
    pub(in crate::service) fn delays_shutdown(&self) -> bool {
        self.0.shutdown.lock().guard.is_some()
    }

    /// Records whether `notice`, the time that a shutdown gives this term and its locks, is a long
    /// notice.
    pub(in crate::service) fn set_notice(&self, notice: Duration) {
        self.0.shutdown.lock().has_long_notice = notice > JOB_GRACE;
    }

    /// Gives the `lock` that this job has taken as much time in a shutdown as the job has.
    pub(in crate::service) fn share_notice_with(&self, lock: &Self) {
        let has_long_notice = self.0.shutdown.lock().has_long_notice;
        lock.0.shutdown.lock().has_long_notice = has_long_notice;
    }

    /// Returns whether a shutdown of `service` waits longer for this term than for other jobs.
    pub(in crate::service) fn has_long_notice_in(&self, service: &Inner) -> bool {
        // The notice does not extend the shutdown of another service, from which the job may take a
        // lock.
        std::ptr::eq(self.0.service.as_ptr(), service) && self.0.shutdown.lock().has_long_notice
    }

    /// Makes a shutdown end the term at once, unless the job has checked for notice by then.
    pub(in crate::service) fn skip_notice_unless_checked(&self) {
        self.0.shutdown.lock().skips_notice = true;
    }

    /// Makes a term that [skips notice](Self::skip_notice_unless_checked) keep doing so after a
    /// check for notice.
    pub(in crate::service) fn always_skip_notice(&self) {
        self.0.shutdown.lock().always_skips_notice = true;
    }

    /// Records that the job checks for notice, so that a later shutdown waits for it.
    pub(super) fn note_notice_check(&self) {
        // A job may check for notice very often, and only its first check has anything to do.
        if !self.0.shutdown.lock().gains_notice_by_checking() {
            return;
        }
        let Some(service) = self.0.service.upgrade() else { return };
        // `check_cut_off` runs under the same mutex, and only during a shutdown, in which `delay`
        // fails. A term that has been cut off therefore cannot gain notice.
        let mut shutdown = self.0.shutdown.lock();
        if shutdown.skips_notice && self.0.ended.get().is_none() {
            // This fails if the shutdown has already begun, and the term then still skips notice.
            shutdown.guard = service.shutdown.delay().ok();
            shutdown.skips_notice = shutdown.guard.is_none();
        }
    }
}
