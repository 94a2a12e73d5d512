//! Takes a write out of the queue when the call that needs it has been cancelled
//! (docs/design/service.md, "Cancelled calls").
//!
//! During an outage, only the writes in the queue's window (`WINDOW_WRITES`) are sent. The claims
//! and registrations behind them can be withdrawn, and promised writes such as `put` stay queued
//! until their timeout. The znodes that define a recipe, an update, a block of ids and a lease
//! first wait for a linearizable read, which needs a quorum, so they send nothing once the outage
//! has begun.

use std::sync::{Arc, OnceLock, Weak};

use super::{Arrival, WriteOrigin, write::ServiceWrite};
use crate::{
    base::op::Txn,
    client::{Completion, Written},
    service::inner::Inner,
};

/// Dropping this withdraws a write, which then fails with `Error::Withheld`. A write that is in
/// flight gets the result of that attempt instead, and is not sent again.
#[must_use = "dropping it withdraws the write"]
pub(in crate::service) struct WithdrawOnDrop {
    service: Weak<Inner>,
    /// The write owns the position, so this cannot be upgraded once the write has its result.
    position: Weak<WritePosition>,
}

/// The number by which the host identifies a write in its side of the queue. The caller does not
/// know it, so the host fills it in when it accepts the write.
pub(super) type WritePosition = OnceLock<u64>;

impl Inner {
    /// Like [`txn`](Self::txn), for a write that is useless without its caller.
    pub(in crate::service) fn submit_withdrawable(
        self: &Arc<Self>,
        origin: WriteOrigin,
        txn: Txn,
    ) -> (Completion<Written>, WithdrawOnDrop) {
        let (completion, promise) = self.client.promise();
        let mut write = ServiceWrite::new(origin, txn, promise);
        let position = Arc::downgrade(write.position.insert(Arc::default()));
        self.push_write(write);
        (completion, WithdrawOnDrop { service: Arc::downgrade(self), position })
    }
}

impl Drop for WithdrawOnDrop {
    fn drop(&mut self) {
        let Some(position) = self.position.upgrade() else { return };
        let Some(service) = self.service.upgrade() else { return };
        let intake = service.writes.intake.lock();
        // The queue is registered with the host only while it has writes. If it is not, the write
        // has just got its result, and the host would never take the withdrawal.
        if intake.is_registered {
            service.push(intake, Arrival::Withdrawal(position));
        }
    }
}
