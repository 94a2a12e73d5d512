//! One queued write: its session, its fence and its result.

use std::{sync::Arc, task::Waker};

use super::WritePosition;
use crate::{
    base::op::{FencePosition, Txn},
    client::{Error, Written, completion::Promise, state::session::SessionCell},
    core::session::{write_order::OrderedWrite, written::without_fence},
    service::Term,
};

/// A write in the queue, until its caller has a result.
pub(super) struct ServiceWrite {
    pub(super) origin: WriteOrigin,
    txn: Txn,
    /// The cell in which the host stores the write's position. The caller shares it, so that a
    /// withdrawal can name this write. `None` if the write cannot be withdrawn.
    pub(super) position: Option<Arc<WritePosition>>,
    /// Whether the fence was added as the first operation, rather than as a guard. That is
    /// necessary in a transaction with an `or_else` branch, where a failed guard would only select
    /// that branch.
    fence_position: FencePosition,
    promise: Promise<Written>,
}

/// The session that a write belongs to.
#[derive(Clone)]
pub(in crate::service) enum WriteOrigin {
    /// The service's session at the time of sending.
    Service,
    /// This session only. The write fails if the session is lost.
    Session(Arc<SessionCell>),
    /// This session only, for a write that creates or deletes a recipe's ephemeral znode. It has no
    /// timeout, so its outcome is known unless the session ends. The service's reads and its
    /// releases of locks wait for the earlier writes of other origins, but not for this one, which
    /// could hold them up for a whole outage.
    Claim(Arc<SessionCell>),
    /// The session of a term. The write is fenced, and waits for as long as the term is held.
    Term(Term),
}

impl ServiceWrite {
    pub(super) fn new(origin: WriteOrigin, txn: Txn, promise: Promise<Written>) -> Self {
        Self { origin, txn, position: None, fence_position: FencePosition::Guard, promise }
    }

    pub(super) fn term(&self) -> Option<&Term> {
        match &self.origin {
            WriteOrigin::Term(term) => Some(term),
            WriteOrigin::Service | WriteOrigin::Session(_) | WriteOrigin::Claim(_) => None,
        }
    }

    /// Returns the transaction to send.
    pub(super) fn next_txn(&mut self) -> Txn {
        let txn = self.txn.clone();
        let Some(term) = self.term() else { return txn };
        let (txn, fence_position) = txn.fenced(term.fence());
        self.fence_position = fence_position;
        txn
    }

    /// Gives the caller its result. The caller's waker is only added to `wakers`, because it must
    /// not run while the queue is locked.
    pub(super) fn resolve(self, mut result: Result<Written, Error>, wakers: &mut Vec<Waker>) {
        // The caller must see the results and error indexes of its own operations only.
        result = without_fence(result, self.fence_position);
        if let Some(term) = self.term() {
            // A failed fence or a lost session becomes `Error::TermLost`.
            result = result.map_err(|error| term.convert_write_error(error));
        }
        self.promise.fill_quietly(result, wakers);
    }
}

impl OrderedWrite for Box<ServiceWrite> {
    fn outlives_session(&self) -> bool {
        matches!(self.origin, WriteOrigin::Service)
    }
}
