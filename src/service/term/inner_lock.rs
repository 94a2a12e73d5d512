//! Gives a job notice, and passes that notice on to the jobs of the locks that it takes
//! (docs/design/service.md, "Locks within jobs").

use std::{
    iter,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_lite::future::yield_now;

use super::Term;
use crate::{
    base::collections::SlabMap,
    client::{Error, state::services::JOB_GRACE},
    service::{RETRY_DELAY, job::run_while_held, shutdown::ShutdownGuard},
};

/// The locks that one job holds, and the progress of that job's notice.
#[derive(Default)]
pub(super) struct InnerLocks {
    /// The terms of the locks, in the order in which they began.
    terms: SlabMap<u64, Term>,
    /// The key of the next lock to begin.
    next_key: u64,
    notice: Notice,
    /// The time at which this job will have had [`JOB_GRACE`] of notice.
    own_notice_ends_at: Duration,
    /// The time at which the inner lock that got its notice last will have had `JOB_GRACE` too.
    inner_notice_ends_at: Duration,
    /// The job within which this one runs, if this is the job of a lock.
    outer: Option<Term>,
}

/// The progress of a job's notice.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Notice {
    #[default]
    NotGiven,
    /// The job has been asked to stop, and may still take locks.
    Given,
    /// No further lock may begin, because the notice of the outermost job is over. This job is that
    /// of a lock, and still has time of its own.
    OuterOver,
    /// This job's notice has run out. No further lock may begin, and the term ends with the last
    /// one.
    Over,
}

/// The entry of a lock in the job within which it runs. The outer job's term does not end on notice
/// while this exists and the lock has time left.
pub(in crate::service) struct InnerLock {
    outer: Term,
    /// The key of the lock in the outer job's [`InnerLocks::terms`].
    key: u64,
    /// Makes a shutdown of the outer job's service wait for the lock, which may belong to another
    /// service. It is `None` if that shutdown no longer waits for locks.
    _shutdown_guard: Option<ShutdownGuard>,
}

impl InnerLocks {
    pub(super) fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    fn terms(&self) -> Vec<Term> {
        self.terms.values().cloned().collect()
    }
}

impl Term {
    /// Asks the job to stop, and ends the term after `notice`. A lock that the job holds at that
    /// time delays the end, until it has had [`JOB_GRACE`] of notice itself.
    pub(in crate::service) async fn stop_after(&self, notice: Duration) {
        let client = self.client();
        self.give_notice();
        client.sleep(notice).await;
        if let Some(remaining) = self.stop_granting_locks(Notice::Over) {
            client.sleep(remaining).await;
        }
        self.end_with_locks();
    }

    /// Waits until the job may take no further lock.
    pub(in crate::service) async fn locks_refused(&self) {
        self.0.locks_refused.wait().await;
    }

    /// Waits for the end of the term, and returns the error for a lock that the job may not take.
    ///
    /// If the error were returned before that end, it could make the job drop its other locks, or
    /// return as if it had completed.
    pub(in crate::service) async fn lock_error_after_end(&self) -> Error {
        self.0.ended.wait().await;
        // Yield, so that the call that runs the job sees the end of the term and drops an async
        // job. A job that retried the lock in a loop would otherwise never yield.
        yield_now().await;
        // `shutdown_begun` holds the error of the service's shutdown, once one has begun.
        self.0.shutdown_begun.get().unwrap_or(Error::LockLost)
    }

    /// Delays the `error` of a lock that a shutdown has refused to this job, until the job's other
    /// locks have ended. The error could make the job drop them halfway.
    pub(in crate::service) async fn delay_refusal(&self, error: &Error) {
        // Only the error of the shutdown is delayed.
        if self.0.shutdown_begun.get().as_ref() != Some(error) {
            return;
        }

        // `run_while_held` gives up each wait as soon as this job's own lease is no longer held.
        for other in self.other_locks() {
            run_while_held(self.states(), other.0.ended.wait()).await;
        }
        // A job that retries the lock in a loop would otherwise spin, and never be dropped.
        run_while_held(self.states(), self.client().sleep(RETRY_DELAY)).await;
        yield_now().await;
    }

    /// Returns the job within which this lock was taken, if there is one.
    pub(in crate::service) fn outer(&self) -> Option<Self> {
        self.0.shutdown.lock().locks.outer.clone()
    }

    /// Returns whether this lock was taken within other jobs, of which the outermost has ended.
    pub(in crate::service) fn outlives_outer_jobs(&self) -> bool {
        let outermost = iter::successors(self.outer(), Self::outer).last();
        outermost.is_some_and(|job| job.0.ended.get().is_some())
    }

    /// Returns the locks of this job and of the jobs around it, except those that it runs under.
    fn other_locks(&self) -> Vec<Term> {
        let shutdown = self.0.shutdown.lock();
        let mut others = shutdown.locks.terms();
        let outer = shutdown.locks.outer.clone();
        drop(shutdown);
        if let Some(outer) = outer {
            others.extend(outer.other_locks());
            others.retain(|other| !Arc::ptr_eq(&other.0, &self.0));
        }
        others
    }

    /// Sets the job's progress to `notice`, and refuses further locks to it and to the jobs of its
    /// locks at any depth. Returns the longest time that any of those locks has left, or `None` if
    /// the job holds no lock.
    fn stop_granting_locks(&self, notice: Notice) -> Option<Duration> {
        let mut shutdown = self.0.shutdown.lock();
        shutdown.locks.notice = notice;
        let inner_terms = shutdown.locks.terms();
        let mut remaining = shutdown.locks.inner_notice_ends_at.saturating_sub(self.client().now());
        drop(shutdown);
        self.0.locks_refused.set(());

        for term in &inner_terms {
            // A lock that is just beginning on another thread may not have its notice yet.
            term.give_notice();
            let has_time = term.client().now() < term.0.shutdown.lock().locks.own_notice_ends_at;
            let notice = if has_time { Notice::OuterOver } else { Notice::Over };
            if let Some(nested) = term.stop_granting_locks(notice) {
                remaining = remaining.max(nested);
            }
        }
        if inner_terms.is_empty() { None } else { Some(remaining) }
    }

    /// Asks this job and the jobs of its locks to stop, unless the job already has notice.
    fn give_notice(&self) {
        let inner_terms = {
            let locks = &mut self.0.shutdown.lock().locks;
            if locks.notice != Notice::NotGiven {
                return;
            }
            locks.notice = Notice::Given;
            locks.own_notice_ends_at = self.client().now() + JOB_GRACE;
            locks.inner_notice_ends_at = locks.own_notice_ends_at;
            locks.terms()
        };
        self.0.stopping.set(());
        for term in inner_terms {
            term.give_notice();
        }
    }

    /// Ends this term, and the terms of its locks at any depth. A blocking job checks only the
    /// innermost term, so ending the outer one alone would not stop it.
    fn end_with_locks(&self) {
        let inner_terms = {
            let locks = &mut self.0.shutdown.lock().locks;
            locks.notice = Notice::Over;
            locks.terms()
        };
        self.end();
        self.0.locks_refused.set(());
        for term in inner_terms {
            term.end_with_locks();
        }
    }
}

impl InnerLock {
    /// Records that the job of `lock` begins within the job of `outer`. Returns `None` if the outer
    /// job may take no further lock, because its notice is over.
    pub(in crate::service) fn enter(outer: &Term, lock: &Term) -> Option<Self> {
        let service = outer.0.service.upgrade();
        let shutdown_guard = service.and_then(|service| service.shutdown.delay_for_lock().ok());

        let mut shutdown = outer.0.shutdown.lock();
        if outer.0.shutdown_begun.get().is_some() {
            // If a leader's job has never checked for notice, a shutdown cuts its term off as soon
            // as it holds no lock. Record that now, or this lock would revive the term.
            shutdown.check_cut_off();
        }
        let locks = &mut shutdown.locks;
        let notice = locks.notice;
        match notice {
            Notice::NotGiven => {}
            // A lock that begins during the notice gets the full time.
            Notice::Given => locks.inner_notice_ends_at = outer.client().now() + JOB_GRACE,
            Notice::OuterOver | Notice::Over => return None,
        }
        let key = locks.next_key;
        locks.next_key += 1;
        locks.terms.insert(key, lock.clone());
        drop(shutdown);

        // A `HeldLock` can outlive the job that has acquired it, so it also enters all jobs around
        // that one. The first call is for the acquiring job, which stays its `outer`.
        lock.0.shutdown.lock().locks.outer.get_or_insert_with(|| outer.clone());
        if notice == Notice::Given {
            lock.give_notice();
        }
        Some(Self { outer: outer.clone(), key, _shutdown_guard: shutdown_guard })
    }
}

impl Drop for InnerLock {
    /// Removes the lock from the outer job. This must happen before the lock's term ends. Once that
    /// term has ended, any check of its state marks the lock's job as interrupted, and this
    /// function would pass that false mark on to the outer job.
    fn drop(&mut self) {
        let outer = &self.outer.0;
        let is_shutting_down = outer.shutdown_begun.get().is_some();
        let mut shutdown = outer.shutdown.lock();
        let lock = shutdown.locks.terms.remove(&self.key).expect("only this removes it");
        let notice = shutdown.locks.notice;
        // The outer job's notice has run out, and only this lock has kept its term alive.
        let is_overdue = notice == Notice::Over && shutdown.locks.is_empty();
        let is_cut_off = is_shutting_down && shutdown.check_cut_off();
        drop(shutdown);

        // The lock's job was interrupted by the outer job's notice, so its call fails. If the outer
        // job returns because of that error, it has not done all its work.
        let has_notice = is_shutting_down || notice != Notice::NotGiven;
        if has_notice && lock.0.was_interrupted.load(Ordering::Acquire) {
            outer.interrupt();
        }

        // End the outer term here. If the host's task did that later, the job could begin its next
        // step in between.
        if is_overdue || is_cut_off {
            self.outer.end();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::service::{HeldLock, Service, tests::sole_member};

    #[test]
    fn a_lock_that_begins_on_another_thread_as_the_notice_ends_gets_notice_and_its_time() {
        let mut testbed = sole_member();
        let service = Service::new(testbed.client(1));
        let guards = ["/outer", "/inner"].map(|path| {
            let mut acquire = service.lock(path).acquire();
            testbed.until("the lock", |_| (&mut acquire).now_or_never()).unwrap()
        });
        let [outer, inner] = guards.each_ref().map(HeldLock::term);
        outer.give_notice();
        // The other thread has recorded the lock, and has not given it notice yet.
        outer.0.shutdown.lock().locks.terms.insert(0, inner.clone());
        outer.stop_granting_locks(Notice::Over);
        // The inner job now has notice, and `OuterOver` shows that its own time is not up.
        assert!(inner.is_stopping());
        assert!(inner.0.shutdown.lock().locks.notice == Notice::OuterOver);
    }
}
