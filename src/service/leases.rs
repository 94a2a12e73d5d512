//! Additional leases in the session of a service.
//!
//! A lease has its own TTL and ephemeral znodes, and ends at the latest with its session. Its
//! writes go through the service's queue, so that they stay in order with the service's other
//! writes.

use std::{sync::Arc, time::Duration};

use super::{Service, inner::Inner, writes::WriteOrigin};
use crate::{
    base::op::Txn,
    client::{Completion, Error, Lease, Written, lease::LeaseWriter},
    core::request::{Consistency, ReadOp},
    sys::task::Until,
};

/// # Leases
impl Service {
    /// Grants a lease in this service's session, as
    /// [`Session::grant_lease`](crate::Session::grant_lease) does. Put znodes under it with
    /// [`Op::PutLeased`](crate::tree::Op::PutLeased) in [`txn`](Self::txn).
    ///
    /// Writes through the lease, such as `Lease::create`, are ordered as [`put`](Self::put) is, and
    /// a refused write affects no other. The lease ends with the current session, and is not
    /// granted again: [`Lease::states`] reports that. Waits for at most the request timeout.
    ///
    /// # Errors
    ///
    /// Fails if the session has too many leases, the service is closed, or the timeout passes.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let lease = service.grant_lease(std::time::Duration::from_secs(5)).await?;
    /// let path = "/shards/7".parse()?;
    /// use quorate::tree::Op;
    /// let claim = Op::PutLeased { path, data: "me".into(), lease: Some(lease.id()) };
    /// service.txn(claim.into()).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "lease_grant")]
    pub fn grant_lease(&self, ttl: Duration) -> Completion<Lease> {
        let service = Arc::clone(&self.inner);
        let timeout = self.client().call_times_out();
        self.client().run_cancellable(async move { grant(service, ttl).until(timeout).await? })
    }
}

/// Grants a lease whose writes pass through the service's queue.
///
/// The request is repeated after any transient error, even if it may have been applied. A duplicate
/// lease has no handle that renews it, and so expires.
async fn grant(service: Arc<Inner>, ttl: Duration) -> Result<Lease, Error> {
    loop {
        let attempt = async {
            let session = service.session().await?;
            let client = &service.client;
            // A request for a grant cannot be withdrawn. All those made during an outage would be
            // applied after it, and use up the session's leases. So unless a write has just
            // succeeded, an empty read must first show that there is a quorum.
            if !client.shared().write_latency.is_recent(client.now()) {
                client.read(ReadOp::Barrier, Consistency::Linearizable).await?;
            }
            session.grant_lease(ttl).await
        };
        let lease = match attempt.await {
            Ok(lease) => lease,
            Err(error) => {
                service.back_off(error).await?;
                continue;
            }
        };

        // A service closes a session that seems unused. The lease would end with it, but must last
        // for its TTL even after its last handle has been dropped.
        service.session.keep_open();
        let origin = WriteOrigin::Session(Arc::clone(lease.session().cell()));
        return Ok(lease.writing_through(ServiceQueue { service, origin }));
    }
}

/// The queue of a service, for writes that are bound to one of its sessions.
struct ServiceQueue {
    service: Arc<Inner>,
    /// The lease's session. A write fails with it, instead of continuing in the next one.
    origin: WriteOrigin,
}

impl LeaseWriter for ServiceQueue {
    fn submit(&self, txn: Txn) -> Completion<Written> {
        self.service.txn(self.origin.clone(), txn)
    }

    fn flush(&self) -> Completion<()> {
        self.service.flush()
    }
}
