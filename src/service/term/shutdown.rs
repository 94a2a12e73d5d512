//! The time that a shutdown gives one term (docs/design/service.md, "Shutdown").

use std::time::Duration;

use super::{Term, inner_lock::InnerLocks};
use crate::{
    client::state::services::JOB_GRACE,
    service::{drain::DrainGuard, inner::Inner},
};

#[derive(Default)]
pub(super) struct Shutdown {
    /// Makes a shutdown wait until the term has ended.
    pub(super) drain: Option<DrainGuard>,
    /// Whether a shutdown ends the term as soon as its job holds no lock.
    pub(super) forgoes_notice: bool,
    /// Whether that stays so after a look at the notice.
    declines_notice: bool,
    /// Whether a shutdown has ended the term in that way.
    is_cut_off: bool,
    pub(super) locks: InnerLocks,
    /// Whether this is a scheduled run with a longer notice than other jobs, or a lock within one.
    has_long_notice: bool,
}

impl Shutdown {
    /// Returns whether the term has ended without notice. Call this only during a shutdown.
    pub(super) fn is_cut_off(&mut self) -> bool {
        self.is_cut_off |= self.forgoes_notice && self.locks.is_empty();
        self.is_cut_off
    }

    fn gains_notice_by_looking(&self) -> bool {
        self.forgoes_notice && !self.declines_notice
    }
}

impl Term {
    /// Makes a shutdown wait until the term has ended.
    pub(in crate::service) fn delay_shutdown(&self, guard: DrainGuard) {
        self.0.shutdown.lock().drain = Some(guard);
    }

    /// Returns whether a shutdown waits for this term itself.
    pub(in crate::service) fn delays_shutdown(&self) -> bool {
        self.0.shutdown.lock().drain.is_some()
    }

    /// Records that a shutdown gives this term, and the locks within it, `notice` to end.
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
        std::ptr::eq(self.0.service.as_ptr(), service) && self.0.shutdown.lock().has_long_notice
    }

    /// Makes a shutdown end the term at once, unless the job has looked at its notice by then.
    pub(in crate::service) fn forgo_notice(&self) {
        self.0.shutdown.lock().forgoes_notice = true;
    }

    /// Makes a shutdown end a term that [forgoes notice](Self::forgo_notice) at once, whoever looks
    /// at its notice.
    pub(in crate::service) fn decline_notice(&self) {
        self.0.shutdown.lock().declines_notice = true;
    }

    /// Records that the job looks at its notice.
    pub(super) fn expect_notice(&self) {
        if !self.0.shutdown.lock().gains_notice_by_looking() {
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
}
