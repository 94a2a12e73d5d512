//! The failure with which a term ends, if it does.

use std::{
    cell::RefCell,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
};

use super::Term;
use crate::service::{FailureCause, failure::Failure};

/// Whether the job has failed.
pub(super) enum Verdict {
    Open,
    Failed(Failure),
    /// The call has taken the failure, or found none.
    Taken,
}

thread_local! {
    /// The term whose job this thread is running.
    static RUNNING: RefCell<Option<Term>> = const { RefCell::new(None) };
}

impl Term {
    /// Runs code of the job. If that panics, ends the term and returns `None`.
    pub(in crate::service) fn catch<T>(&self, step: impl FnOnce() -> T) -> Option<T> {
        // A job may be dropped with the thread's other locals, after this one.
        let outer = RUNNING.try_with(|running| running.replace(Some(self.clone())));
        let result = catch_unwind(AssertUnwindSafe(step));
        let _ = RUNNING.try_with(|running| running.replace(outer.ok().flatten()));
        let payload = match result {
            Ok(output) => return Some(output),
            Err(payload) => payload,
        };
        let mut verdict = self.0.verdict.lock();
        // A timeout has been reported, and its call must not keep the claim.
        if !matches!(*verdict, Verdict::Failed(Failure::Timeout)) {
            *verdict = Verdict::Failed(Failure::Panic(payload));
        }
        drop(verdict);
        self.end();
        None
    }

    /// Returns the term of the job that has called this, if a job has.
    pub(in crate::service) fn running() -> Option<Self> {
        RUNNING.try_with(|running| running.borrow().clone()).ok().flatten()
    }

    /// Ends the term with an error. Returns `false` if the job has already failed or ended.
    pub(super) fn end_with_error(&self, message: &str) -> bool {
        let mut verdict = self.0.verdict.lock();
        if !matches!(*verdict, Verdict::Open) {
            return false;
        }
        *verdict = Verdict::Failed(Failure::Error(message.to_owned()));
        drop(verdict);
        self.end();
        true
    }

    /// Ends the term at its timeout, and returns the cause to report, unless the job has ended. One
    /// that has failed may still block its call.
    pub(in crate::service) fn time_out(&self) -> Option<FailureCause> {
        let mut verdict = self.0.verdict.lock();
        let cause = match &*verdict {
            Verdict::Open => FailureCause::TimedOut,
            Verdict::Failed(failure) => failure.cause(),
            Verdict::Taken => return None,
        };
        *verdict = Verdict::Failed(Failure::Timeout);
        drop(verdict);
        self.end();
        Some(cause)
    }

    /// Returns the failure of a job that has ended. Only a panic can follow.
    pub(in crate::service) fn take_failure(&self) -> Option<Failure> {
        match mem::replace(&mut *self.0.verdict.lock(), Verdict::Taken) {
            Verdict::Failed(failure) => Some(failure),
            Verdict::Open | Verdict::Taken => None,
        }
    }
}
