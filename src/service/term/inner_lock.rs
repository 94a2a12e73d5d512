//! The notice of a job, and the jobs of the locks that it takes (docs/design/service.md, "Locks
//! within jobs").

use std::{
    collections::BTreeMap,
    iter,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_lite::future::yield_now;

use super::Term;
use crate::{
    client::{Error, state::services::JOB_GRACE},
    service::{RETRY_DELAY, drain::DrainGuard, job::run_while_held},
};

/// The jobs of the locks that one job holds.
#[derive(Default)]
pub(super) struct InnerLocks {
    /// By the order in which they began.
    terms: BTreeMap<u64, Term>,
    next_key: u64,
    notice: Notice,
    /// The time at which this job has had [`JOB_GRACE`] of notice.
    own_deadline: Duration,
    /// The time at which the latest lock to get notice has used up its own time.
    deadline: Duration,
    /// The job within which this one runs, if this is the job of a lock.
    outer: Option<Term>,
}

/// The progress of the outer job's notice.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Notice {
    #[default]
    NotGiven,
    Given,
    /// No further lock may begin, because the notice of the outermost job is over. This job is that
    /// of a lock, and still has time of its own.
    Closed,
    /// No further lock may begin, and the term ends with the last one.
    Over,
}

/// The record that the job of a lock runs within another job, which must not be dropped before it.
pub(in crate::service) struct InnerLock {
    outer: Term,
    key: u64,
    /// `None` if the lock is that of another service, and the outer one no longer waits for locks.
    _drain: Option<DrainGuard>,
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
    pub(in crate::service) async fn refuses_locks(&self) {
        self.0.notice_over.wait().await;
    }

    /// Waits for the end of the term, and returns the error for a lock that the job may not take.
    ///
    /// An earlier error could make the job drop its other locks, or return as if it had completed.
    pub(in crate::service) async fn refuse_lock(&self) -> Error {
        self.0.ended.wait().await;
        // An async job is dropped here. If it retried the lock in a loop, it would never yield.
        yield_now().await;
        self.0.draining.get().unwrap_or(Error::LockLost)
    }

    /// Delays the `error` of a lock that a shutdown has refused to this job, until its other locks
    /// have ended. The error could make the job drop them halfway.
    pub(in crate::service) async fn delay_refusal(&self, error: &Error) {
        if self.0.draining.get().as_ref() != Some(error) {
            return;
        }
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

    /// Refuses further locks to this job, and to the jobs of its locks at any depth. Returns the
    /// time that the last of those has left, or `None` if there is none.
    fn stop_granting_locks(&self, notice: Notice) -> Option<Duration> {
        let mut shutdown = self.0.shutdown.lock();
        shutdown.locks.notice = notice;
        let inner_terms = shutdown.locks.terms();
        let mut remaining = shutdown.locks.deadline.saturating_sub(self.client().now());
        drop(shutdown);
        self.0.notice_over.set(());
        for term in &inner_terms {
            // A lock that is just beginning on another thread may not have its notice yet.
            term.give_notice();
            let has_time = term.client().now() < term.0.shutdown.lock().locks.own_deadline;
            let notice = if has_time { Notice::Closed } else { Notice::Over };
            if let Some(nested) = term.stop_granting_locks(notice) {
                remaining = remaining.max(nested);
            }
        }
        if inner_terms.is_empty() { None } else { Some(remaining) }
    }

    fn give_notice(&self) {
        let inner_terms = {
            let locks = &mut self.0.shutdown.lock().locks;
            if locks.notice != Notice::NotGiven {
                return;
            }
            locks.notice = Notice::Given;
            locks.own_deadline = self.client().now() + JOB_GRACE;
            locks.deadline = locks.own_deadline;
            locks.terms()
        };
        self.0.stopping.set(());
        for term in inner_terms {
            term.give_notice();
        }
    }

    /// A blocking job returns only after the job of its lock has, so that term must end too.
    fn end_with_locks(&self) {
        let inner_terms = {
            let locks = &mut self.0.shutdown.lock().locks;
            locks.notice = Notice::Over;
            locks.terms()
        };
        self.end();
        self.0.notice_over.set(());
        for term in inner_terms {
            term.end_with_locks();
        }
    }
}

impl InnerLock {
    /// Records that the job of `outer` begins that of `lock`. Returns `None` if it may not, because
    /// its notice is over.
    pub(in crate::service) fn enter(outer: &Term, lock: &Term) -> Option<Self> {
        let service = outer.0.service.upgrade();
        let drain = service.and_then(|service| service.drain.delay_for_lock().ok());
        let mut shutdown = outer.0.shutdown.lock();
        if outer.0.draining.get().is_some() {
            // Records a cut-off that has already happened, so that this lock does not undo it.
            shutdown.is_cut_off();
        }
        let locks = &mut shutdown.locks;
        let notice = locks.notice;
        match notice {
            Notice::NotGiven => {}
            Notice::Given => locks.deadline = outer.client().now() + JOB_GRACE,
            Notice::Closed | Notice::Over => return None,
        }
        let key = locks.next_key;
        locks.next_key += 1;
        locks.terms.insert(key, lock.clone());
        drop(shutdown);
        lock.0.shutdown.lock().locks.outer.get_or_insert_with(|| outer.clone());
        if notice == Notice::Given {
            lock.give_notice();
        }
        Some(Self { outer: outer.clone(), key, _drain: drain })
    }
}

impl Drop for InnerLock {
    /// This must happen before the lock's term ends, after which any look at it counts as an
    /// interruption.
    fn drop(&mut self) {
        let outer = &self.outer.0;
        let is_shutting_down = outer.draining.get().is_some();
        let mut shutdown = outer.shutdown.lock();
        let lock = shutdown.locks.terms.remove(&self.key).expect("only this removes it");
        let notice = shutdown.locks.notice;
        let is_overdue = notice == Notice::Over && shutdown.locks.is_empty();
        let is_cut_off = is_shutting_down && shutdown.is_cut_off();
        drop(shutdown);
        // The outer job now gets an error because of its notice. If it returns for that reason, it
        // has not done all its work.
        let has_notice = is_shutting_down || notice != Notice::NotGiven;
        if has_notice && lock.0.was_told.load(Ordering::Acquire) {
            outer.interrupt();
        }
        if is_overdue || is_cut_off {
            self.outer.end();
        }
    }
}
