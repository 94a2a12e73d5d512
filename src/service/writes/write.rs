//! One queued write: its session, its fence and its result.
//!
//! The *fence* of a write through a `Term` is a guard that fails once the term's lock is lost. An
//! *attempt* is one transaction that is sent for the write.

use std::{sync::Arc, task::Waker};

use super::{Plan, Position};
use crate::{
    client::{
        Error, Written, completion::Promise, ownership::without_fence, state::session::SessionCell,
    },
    op::Txn,
    request::SubmitError,
    service::Term,
};

/// A write in the queue, until its caller has a result.
pub(super) struct Write {
    pub(super) origin: Origin,
    pub(super) plan: Plan,
    /// Whether an attempt may still be applied. The outcome is unknown if the write fails while
    /// this is set.
    pub(super) is_in_flight: bool,
    /// The place in which the host records the write's position, if the caller can withdraw the
    /// write.
    pub(super) position: Option<Arc<Position>>,
    /// Whether the caller has withdrawn the write, which must then not be sent again.
    pub(super) is_withdrawn: bool,
    /// Whether the fence was added as the first operation, rather than as a guard. That is
    /// necessary in a transaction with an `or_else` branch, where a failed guard would only select
    /// that branch.
    has_fence_op: bool,
    promise: Promise<Written>,
}

/// The session that a write belongs to.
#[derive(Clone)]
pub(in crate::service) enum Origin {
    /// The service's session at the time of sending.
    Service,
    /// This session only. The write fails if the session is lost.
    Session(Arc<SessionCell>),
    /// This session only, for a write that creates or deletes a recipe's ephemeral znode. It has no
    /// timeout, so its outcome is known unless the session ends. Reads and releases do not wait for
    /// it.
    Claim(Arc<SessionCell>),
    /// The session of a term. The write is fenced, and waits for as long as the term is held.
    Term(Term),
}

impl Write {
    pub(super) fn new(origin: Origin, plan: Plan, promise: Promise<Written>) -> Self {
        Self {
            origin,
            plan,
            is_in_flight: false,
            position: None,
            is_withdrawn: false,
            has_fence_op: false,
            promise,
        }
    }

    pub(super) fn term(&self) -> Option<&Term> {
        match &self.origin {
            Origin::Term(term) => Some(term),
            Origin::Service | Origin::Session(_) | Origin::Claim(_) => None,
        }
    }

    /// Marks the write as in flight, and returns the transaction to send.
    pub(super) fn begin_attempt(&mut self) -> Txn {
        self.is_in_flight = true;
        let txn = self.plan.txn();
        let Some(term) = self.term() else { return txn };
        let (txn, has_fence_op) = txn.fenced(term.fence());
        self.has_fence_op = has_fence_op;
        txn
    }

    /// Returns whether `error` proves that the attempt had no effect, and a later one may succeed.
    pub(super) fn can_retry(&self, error: &Error) -> bool {
        // Only a write that is bound to no particular session can continue in the next one.
        if error.is_session_lost() {
            return matches!(self.origin, Origin::Service);
        }
        // Waiting for disk space would hold up the deletes that free it.
        error.is_retryable() && *error != Error::Submit(SubmitError::DiskFull)
    }

    /// Stores the result, and adds the caller's waker to `wakers`.
    pub(super) fn resolve(self, mut result: Result<Written, Error>, wakers: &mut Vec<Waker>) {
        // The caller must see the results and error indexes of its own operations only.
        if self.has_fence_op {
            result = without_fence(result);
        }
        if let Some(term) = self.term() {
            result = result.map_err(|error| term.convert_write_error(error));
        }
        self.promise.fill_quietly(result, wakers);
    }
}
