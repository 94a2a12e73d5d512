//! A lease that a session was granted beside its own.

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
    client::{
        Client, Completion, Session, States, Written, answer::ReadPromise, notify::Subscription,
        state::expiry::Expiry, states::Observable,
    },
    id::LeaseId,
    op::{CreateMode, LeaseStat, Op, Owned, Txn},
    path::{Path, PathPrefix},
    request::{Consistency, ReadOp},
};

/// A lease, kept alive as long as any clone of this handle lives; it keeps its session open, too.
///
/// Ephemeral nodes that are made with it end with it, all at once: when it is
/// [revoked](Self::revoke), when no keep-alive has reached the cluster for its time to live, or
/// with its session. Dropping the last handle stops the keep-alives, and the lease ends by itself.
///
/// ```no_run
/// # fn example(session: quorate::client::Session) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// let lease = session.grant_lease(Duration::from_secs(5)).wait()?;
/// lease.create(&"/jobs/17/worker".parse()?, "me").wait()?;
/// println!("{:?} of {:?} are left", lease.remaining().wait()?.remaining, lease.ttl());
/// lease.revoke().wait()?; // the node is gone, and the session lives on
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Lease {
    cell: Arc<LeaseCell>,
}

/// Where a [`Lease`] stands, by the clock of its client; and a session, and what is held by one: a
/// lock, a leadership, a registration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LeaseState {
    /// It lives, and its nodes with it.
    Held {
        /// Safe until this moment of the client's clock, with no packet needed.
        until: Duration,
    },
    /// It may have ended: no renewal came in time. One may come yet.
    Suspended,
    /// It has ended, was revoked here, or its session is over here.
    Lost,
}

impl Lease {
    pub(crate) fn new(cell: Arc<LeaseCell>) -> Self {
        Self { cell }
    }

    /// The lease, as nodes name it as their [owner](crate::Stat::owner).
    pub fn id(&self) -> LeaseId {
        self.cell.id
    }

    /// How long it lives without a keep-alive: what was granted, not what was asked for.
    pub fn ttl(&self) -> Duration {
        self.cell.ttl
    }

    /// Its session.
    pub fn session(&self) -> &Session {
        &self.cell.session
    }

    /// The moment, on the clock of [`Client::now`](crate::client::Client::now), before which
    /// neither the lease nor its session can end.
    pub fn until(&self) -> Duration {
        let LeaseCell { expiry, session, .. } = &*self.cell;
        expiry.until(&session.client().shared.clock).min(session.until())
    }

    /// Where it stands now; asks nobody.
    pub fn state(&self) -> LeaseState {
        let session = self.cell.session.cell();
        if self.cell.is_over() || session.over().is_some() || session.is_closing() {
            return LeaseState::Lost;
        }
        // The clock is read after everything else: it may only be late.
        let until = self.until();
        match self.cell.session.client().now() < until {
            true => LeaseState::Held { until },
            false => LeaseState::Suspended,
        }
    }

    /// How it stands, each time that this changes. Lost once its last handle is dropped, too.
    pub fn states(&self) -> States {
        States::new(self.cell.session.client(), Arc::downgrade(&self.cell))
    }

    /// Makes a node that ends with the lease.
    pub fn create(&self, path: &Path, data: impl Into<Bytes>) -> Completion<Written> {
        self.cell.session.create(path, data, CreateMode::Leased(self.cell.id))
    }

    /// Makes a node that ends with the lease, its name followed by the parent's next number.
    pub fn create_sequential(
        &self,
        prefix: PathPrefix,
        data: impl Into<Bytes>,
    ) -> Completion<Written> {
        let mode = CreateMode::SequentialLeased(self.cell.id);
        self.cell.session.create_sequential(prefix, data, mode)
    }

    /// What is left of it on the cluster, after all writes that were submitted before.
    pub fn remaining(&self) -> Completion<LeaseStat> {
        let (op, consistency) = (ReadOp::Lease(self.cell.id), Consistency::Linearizable);
        self.cell.session.read_as(op, consistency, ReadPromise::Lease)
    }

    /// A page of its nodes in path order; see [`Session::owned`].
    pub fn owned(&self, after: Option<&Path>) -> Completion<Owned> {
        self.cell.session.owned(self.cell.id, after, Consistency::Linearizable)
    }

    /// Ends it after everything submitted before; its nodes go.
    pub fn revoke(self) -> Completion<Written> {
        self.cell.end();
        self.cell.session.txn(Txn::new(Op::Revoke { lease: self.cell.id }))
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cell.fmt(f)
    }
}

/// What the handles of one lease share; the host holds it weakly.
pub(crate) struct LeaseCell {
    pub(crate) id: LeaseId,
    pub(crate) ttl: Duration,
    session: Session,
    pub(crate) expiry: Expiry,
    /// Whether it has ended, or a handle has revoked it.
    over: AtomicBool,
}

impl LeaseCell {
    pub(crate) fn new(id: LeaseId, ttl: Duration, session: Session, until: Duration) -> Self {
        Self { id, ttl, session, expiry: Expiry::new(ttl, until), over: AtomicBool::new(false) }
    }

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
        self.upgrade().map_or(LeaseState::Lost, |cell| Lease { cell }.state())
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        if let Some(cell) = self.upgrade() {
            cell.expiry.subscribe(client, subscription);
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
