//! Runs the code of a job, and records its failure: a panic, an error or a timeout. The call that
//! has started the job, such as `lead`, takes the failure when the job has ended.
//!
//! The thread also remembers which job it is running, so that a lock that is requested there can be
//! recorded in that job's term (`inner_lock.rs`).

use std::{
    cell::RefCell,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
};

use super::Term;
use crate::{
    service::{FailureCause, failure::TermFailure},
    sys::task::Guarded,
};

/// Whether the job has failed.
pub(super) enum Verdict {
    /// The job has not failed so far.
    Open,
    Failed(TermFailure),
    /// The call has taken the failure, or found none.
    Taken,
}

thread_local! {
    /// The term whose job this thread is running.
    static RUNNING: RefCell<Option<Term>> = const { RefCell::new(None) };
}

impl Term {
    /// Runs `step`, which is code of the job, with this as the thread's [running](Self::running)
    /// term. If `step` panics, this records the failure, ends the term and returns `None`.
    pub(in crate::service) fn catch<T>(&self, step: impl FnOnce() -> T) -> Option<T> {
        // `RUNNING` may be gone, because a job can be dropped with the thread's other locals.
        let outer = RUNNING.try_with(|running| running.replace(Some(self.clone())));
        let result = catch_unwind(AssertUnwindSafe(step));
        // Restore the job within which this one runs, if there is one.
        let _ = RUNNING.try_with(|running| running.replace(outer.ok().flatten()));

        let payload = match result {
            Ok(output) => return Some(output),
            Err(payload) => payload,
        };
        let mut verdict = self.0.verdict.lock();
        // A panic replaces any verdict but a timeout. Only the runs of a schedule time out. The
        // timeout has already been reported, and the call that leads the schedule must see it,
        // because that call resigns after a timeout.
        if !matches!(*verdict, Verdict::Failed(TermFailure::Timeout)) {
            *verdict = Verdict::Failed(TermFailure::Panic(Guarded::new(payload)));
        }
        drop(verdict);
        self.end();
        None
    }

    /// Returns the term of the job that is running on this thread, if there is one.
    pub(in crate::service) fn running() -> Option<Self> {
        RUNNING.try_with(|running| running.borrow().clone()).ok().flatten()
    }

    /// Ends the term with an error. Returns `false` if the job has already failed or ended.
    pub(super) fn end_with_error(&self, message: &str) -> bool {
        let mut verdict = self.0.verdict.lock();
        if !matches!(*verdict, Verdict::Open) {
            return false;
        }
        *verdict = Verdict::Failed(TermFailure::Error(message.to_owned()));
        drop(verdict);
        self.end();
        true
    }

    /// Ends the term at its timeout, and returns the cause to report. Returns `None` if the call
    /// has already seen the job end.
    ///
    /// A job that has called `Term::fail` may still time out, if it blocks instead of returning.
    /// The cause is then that earlier failure.
    pub(in crate::service) fn time_out(&self) -> Option<FailureCause> {
        let mut verdict = self.0.verdict.lock();
        let cause = match &*verdict {
            Verdict::Open => FailureCause::TimedOut,
            Verdict::Failed(failure) => failure.cause(),
            Verdict::Taken => return None,
        };
        *verdict = Verdict::Failed(TermFailure::Timeout);
        drop(verdict);
        self.end();
        Some(cause)
    }

    /// Takes the failure of a job that has ended. After this, only a panic is still recorded,
    /// because a job on its own thread can panic after its term has ended.
    pub(in crate::service) fn take_failure(&self) -> Option<TermFailure> {
        match mem::replace(&mut *self.0.verdict.lock(), Verdict::Taken) {
            Verdict::Failed(failure) => Some(failure),
            Verdict::Open | Verdict::Taken => None,
        }
    }
}
