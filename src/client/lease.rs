//! The handle of a session's additional lease, and the state that all kinds of lease report.
//!
//! The host sends the keep-alives, and records each confirmed one in the lease's `Expiry`. A handle
//! compares that deadline with the clock, so it needs no request to know whether the lease is held.

use std::{
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

use crate::{
    base::{
        id::LeaseId,
        mutant::Mutant,
        op::{CreateMode, LeaseStat, Op, Owned, Txn},
        path::{Path, PathPrefix},
    },
    client::{
        Client, Completion, Session, Shared, States, Written, calls::pick, state::expiry::Expiry,
        states::Observable,
    },
    core::request::{Consistency, ReadOp},
    sys::task::Subscription,
};

/// A lease, which is kept alive while any clone of this handle exists. It also keeps its session
/// open.
///
/// Its ephemeral znodes are deleted atomically when the lease ends: when it is
/// [revoked](Self::revoke), when no keep-alive reaches the cluster within its TTL, or when its
/// session ends. Dropping the last handle stops the keep-alives, so the lease expires.
///
/// ```no_run
/// # fn example(session: quorate::client::Session) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// let lease = session.grant_lease(Duration::from_secs(5)).wait()?;
/// lease.create(&"/jobs/17/worker".parse()?, "me").wait()?;
/// println!("{:?} of {:?} are left", lease.remaining().wait()?.remaining, lease.ttl());
/// lease.revoke().wait()?; // deletes the znode; the session stays open
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Lease {
    cell: Arc<LeaseCell>,
    /// The write queue of the service that granted the lease, if any. Writes then go through that
    /// queue, and not directly to the session.
    queue: Option<Arc<dyn LeaseWriter>>,
}

/// The write queue of a service, as a lease that the service has granted uses it. It keeps the
/// lease's writes in order with the other writes of the service.
pub(crate) trait LeaseWriter: Send + Sync {
    /// Queues a transaction in the lease's session.
    fn submit(&self, txn: Txn) -> Completion<Written>;

    /// Completes once all earlier writes are resolved.
    fn flush(&self) -> Completion<()>;
}

/// The state of a [`Lease`], session, lock, leadership or registration, according to the client's
/// clock.
#[doc(alias("ConnectionState", "KeeperState"))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LeaseState {
    /// The lease is valid, and its znodes exist.
    Held {
        /// The time on the client's clock until which it stays valid without a renewal.
        until: Duration,
    },
    /// The lease may have expired, because it was not renewed in time. A renewal may still arrive.
    Suspended,
    /// The lease has ended, or was revoked through this client, or this client can no longer use
    /// its session. That is also the case once the client's host has stopped.
    Lost,
}

impl LeaseState {
    /// Returns the state of a lease that is not known to have ended, and cannot expire before
    /// `until`.
    ///
    /// This is a safety rule. The caller has read `until` before this reads the clock, so a delay
    /// between the two readings can only make the result more conservative.
    pub(super) fn at_deadline(until: Duration, shared: &Shared) -> Self {
        // A stopped host sends no keep-alives, and would not report the end of the lease. After a
        // `fork`, the lease is the parent's.
        if shared.timers.is_stopped() || shared.signal.loop_thread().is_forked() {
            Self::Lost
        } else if shared.clock.now() < until || Mutant::HeldPastLease.active() {
            Self::Held { until }
        } else {
            Self::Suspended
        }
    }
}

impl Lease {
    pub(crate) fn new(cell: Arc<LeaseCell>) -> Self {
        Self { cell, queue: None }
    }

    /// Makes this handle and its clones submit their writes to `queue`.
    pub(crate) fn writing_through(self, queue: impl LeaseWriter + 'static) -> Self {
        Self { queue: Some(Arc::new(queue)), ..self }
    }

    /// Returns the lease's id, which is the [owner](crate::tree::Stat::owner) of its znodes.
    pub fn id(&self) -> LeaseId {
        self.cell.id
    }

    /// Returns the granted TTL, which may differ from the requested one.
    pub fn ttl(&self) -> Duration {
        self.cell.ttl
    }

    /// Returns the session that holds the lease.
    pub fn session(&self) -> &Session {
        &self.cell.session
    }

    /// Returns the earliest time at which the lease or its session can expire, on the clock of
    /// [`Client::now`](crate::client::Client::now).
    pub fn until(&self) -> Duration {
        let LeaseCell { expiry, session, .. } = &*self.cell;
        expiry.until(&session.client().shared.clock).min(session.until())
    }

    /// Returns the current state, without contacting the cluster.
    pub fn state(&self) -> LeaseState {
        let session = &self.cell.session;
        if self.cell.is_over() || session.cell().is_lost() {
            return LeaseState::Lost;
        }
        LeaseState::at_deadline(self.until(), session.client().shared())
    }

    /// Returns a stream of the lease's state changes. Dropping the last handle of the lease also
    /// yields [`LeaseState::Lost`].
    pub fn states(&self) -> States {
        States::new(self.cell.session.client(), Arc::downgrade(&self.cell))
    }

    /// Creates an ephemeral znode that is deleted when the lease ends.
    pub fn create(&self, path: &Path, data: impl Into<Bytes>) -> Completion<Written> {
        let mode = CreateMode::Leased(self.cell.id);
        self.submit(Op::Create { path: path.clone().into(), data: data.into(), mode, acl: None })
    }

    /// Creates an ephemeral sequential znode that is deleted when the lease ends.
    pub fn create_sequential(
        &self,
        prefix: PathPrefix,
        data: impl Into<Bytes>,
    ) -> Completion<Written> {
        let mode = CreateMode::SequentialLeased(self.cell.id);
        self.submit(Op::Create { path: prefix, data: data.into(), mode, acl: None })
    }

    /// Reads the lease's remaining time from the cluster, after the session's earlier writes.
    #[doc(alias = "time_to_live")]
    pub fn remaining(&self) -> Completion<LeaseStat> {
        let op = ReadOp::Lease(self.cell.id);
        self.read(|session| {
            // `pick!` builds the function that takes the stat out of a `ReadOutcome::Lease`.
            session.read_as(op, Consistency::Linearizable, pick!(Lease(stat) => stat))
        })
    }

    /// Returns one page of the lease's znodes in path order. See [`Session::owned`].
    pub fn owned(&self, after: Option<&Path>) -> Completion<Owned> {
        let id = self.cell.id;
        let after = after.cloned();
        self.read(move |session| session.owned(id, after.as_ref(), Consistency::Linearizable))
    }

    /// Revokes the lease after all earlier requests, and deletes its znodes.
    #[doc(alias = "lease_revoke")]
    pub fn revoke(self) -> Completion<Written> {
        // Report `Lost` first. The znodes may be deleted before the response arrives.
        self.cell.end();
        self.submit(Op::Revoke { lease: self.cell.id })
    }

    /// Runs `read` on the session, after the earlier writes in the service's queue have resolved.
    fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Session) -> Completion<T> + Send + 'static,
    ) -> Completion<T> {
        let Some(queue) = &self.queue else { return read(&self.cell.session) };
        let flushed = queue.flush();
        let session = self.cell.session.clone();
        self.cell.session.client().run_cancellable(async move {
            flushed.await?;
            read(&session).await
        })
    }

    fn submit(&self, op: Op) -> Completion<Written> {
        match &self.queue {
            Some(queue) => queue.submit(op.into()),
            None => self.cell.session.txn(op.into()),
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cell.fmt(f)
    }
}

/// The state that the handles of a lease share. The host has only a weak reference, so that its
/// keep-alives stop when the last handle is dropped.
pub(crate) struct LeaseCell {
    pub(crate) id: LeaseId,
    pub(crate) ttl: Duration,
    /// Keeps the session open.
    session: Session,
    /// The deadline that the last keep-alive has confirmed. It also wakes the streams of states.
    pub(crate) expiry: Expiry,
    /// Whether the lease has ended, or a handle has revoked it.
    over: AtomicBool,
}

impl LeaseCell {
    /// Creates the state of a lease that is sure to live `until` that time on the client's clock.
    pub(crate) fn new(id: LeaseId, ttl: Duration, session: Session, until: Duration) -> Self {
        Self { id, ttl, session, expiry: Expiry::new(ttl, until), over: AtomicBool::new(false) }
    }

    /// Marks the lease as ended, and wakes the streams that report its state.
    pub(crate) fn end(&self) {
        self.over.store(true, Ordering::Release);
        self.expiry.notify();
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }
}

impl Observable for Weak<LeaseCell> {
    fn state(&self, _: &Client) -> LeaseState {
        self.upgrade().map_or(LeaseState::Lost, |cell| Lease::new(cell).state())
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        if let Some(cell) = self.upgrade() {
            cell.expiry.subscribe(&client.shared.timers, subscription);
            // A lease is also suspended or lost with its session.
            cell.session.cell().subscribe(client, subscription);
        }
    }
}

impl fmt::Debug for LeaseCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("id", &self.id)
            .field("session", &self.session.id())
            .field("over", &self.is_over())
            .finish_non_exhaustive()
    }
}
