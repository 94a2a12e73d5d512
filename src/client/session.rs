//! A session: a lease with a client on it.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    client::{
        Acquire, Answer, Client, Completion, Lease, LeaseState, SessionKey, States, Watcher,
        Written,
        answer::ReadPromise,
        call::{Call, Timeout},
        calls::{WATCH_BUFFER, calls},
        completion::Promise,
        local::LocalCall,
        notify::Subscription,
        recipe::{LeaderGuard, LockGuard, QueuePlace},
        state::{place::PlaceCell, session::SessionCell},
        states::Observable,
    },
    id::{LeaseId, SessionId, Zxid},
    namespace::{Past, View},
    op::{Acl, CreateMode, Filter, List, Op, Owned, Page, Quota, Stat, Txn, Usage},
    path::{Path, PathPrefix},
    recipes::Layout,
    request::{Caller, Consistency, Detach, Read, ReadOp, Watch},
};

/// A session, kept alive as long as any clone of this handle, or any guard made with it, lives.
///
/// Writes take effect exactly once and in the order in which they were submitted, even while
/// leaders change. After one that the node or its inbox refused, later ones are withheld until the
/// application has looked at its answer, so what took effect is a prefix of what was submitted. One
/// whose outcome is unknown, because no answer came in time, keeps its place and is sent on: it
/// takes effect once, or not at all if the session ends first, and later ones after it. A read of
/// the session waits for the writes before it, so it tells what became of them.
///
/// When a session has expired ([`over`](Self::over)), its ephemeral nodes, locks and leaderships
/// are gone, and so is everything that was made on the strength of them: open another one, register
/// and contend anew. Nothing carries over.
///
/// Dropping the last handle closes the session, and its ephemeral nodes go; it never blocks. To
/// let the session live on and attach it elsewhere, use [`leave`](Self::leave).
///
/// ```no_run
/// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use quorate::CreateMode;
/// let session = client.open_session(Duration::from_secs(10)).wait()?;
/// session.create(&"/here/me".parse()?, "10.0.0.1", CreateMode::Ephemeral).wait()?;
/// let guard = session.lock(&"/locks/a".parse()?).wait()?;
/// println!("held with token {}", guard.token());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Session {
    handle: Arc<SessionHandle>,
}

impl Session {
    pub(crate) fn new(cell: Arc<SessionCell>, client: Client) -> Self {
        Self { handle: Arc::new(SessionHandle { cell, client }) }
    }

    /// Submits a transaction.
    ///
    /// What it reads, it reads after all writes that this session has submitted before; so do the
    /// other calls that read, and they see what the session may.
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.client().txn_of(&self.handle.cell, txn, Timeout::Request)
    }

    calls!();

    /// Grants the session a lease beside its own, which lives for `ttl` without renewal; the handle
    /// renews it. The lease says what was granted, within the bounds of the cluster.
    pub fn grant_lease(&self, ttl: Duration) -> Completion<Lease> {
        let session = self.clone();
        let generation = session.cell().generation.load(Ordering::Acquire);
        self.client().request(|promise| Call::Grant { session, generation, ttl, promise })
    }

    /// A handle of a lease that the session was granted before it was attached here. Nothing is
    /// promised before its first renewal: see [`Lease::state`].
    pub fn lease(&self, lease: LeaseId) -> Completion<Lease> {
        let session = self.clone();
        self.client().request(|promise| Call::KeepLease { session, lease, promise })
    }

    /// The node's tree, frozen, at most one turn old, as the session may see it; see
    /// [`Client::view`]. It does not wait for what the session has submitted.
    pub fn view(&self) -> Completion<View> {
        let (id, epoch) = (self.id(), self.handle.cell.epoch.load(Ordering::Acquire));
        let published = self.client().published_view();
        // One that is older than the session cannot tell who it is.
        match published.and_then(|view| view.seen_by_session(id, epoch).ok()) {
            Some(view) => Completion::ready(Ok(view)),
            None => {
                let caller = self.caller();
                self.request(|promise| Call::Local(LocalCall::View(caller, promise)))
            }
        }
    }

    /// Waits, without a timeout, for the fair lock at `path` in Curator's layout. The lock is not
    /// reentrant, even within one session. See [`lock_with`](Self::lock_with).
    pub fn lock(&self, path: &Path) -> Acquire<LockGuard> {
        self.lock_with(Layout::Curator, path, Bytes::new())
    }

    /// Waits, without a timeout, for the fair lock at `path`. Missing parents are created as
    /// containers. Other clients can read `data`, which should identify the contender.
    ///
    /// Dropping the result cancels the wait; see also [`Acquire::wait_timeout`].
    pub fn lock_with(
        &self,
        layout: Layout,
        path: &Path,
        data: impl Into<Bytes>,
    ) -> Acquire<LockGuard> {
        let (path, data) = (path.clone(), data.into());
        self.acquire(|session, cell, promise| Call::Lock {
            session,
            layout,
            path,
            data,
            cell,
            promise,
        })
    }

    /// Waits, without a timeout, to become the leader at `path` in Curator's `LeaderLatch` layout.
    /// An election must not share its path with a lock. See [`campaign_with`](Self::campaign_with).
    pub fn campaign(&self, path: &Path, proposal: impl Into<Bytes>) -> Acquire<LeaderGuard> {
        self.campaign_with(Layout::Curator, path, proposal)
    }

    /// Waits, without a timeout, to become the leader at `path`. The oldest candidate leads.
    /// Missing parents are created as containers. [Observers](Client::observe) see `proposal`.
    ///
    /// Dropping the result withdraws the candidacy.
    pub fn campaign_with(
        &self,
        layout: Layout,
        path: &Path,
        proposal: impl Into<Bytes>,
    ) -> Acquire<LeaderGuard> {
        let (path, proposal) = (path.clone(), proposal.into());
        self.acquire(|session, cell, promise| Call::Campaign {
            session,
            layout,
            path,
            proposal,
            cell,
            promise,
        })
    }

    /// Ends the session after everything submitted before; its ephemeral nodes go.
    pub fn close(self) -> Completion<()> {
        let session = Arc::clone(&self.handle.cell);
        session.begin_closing();
        self.client().request(|promise| Call::Close { session, promise: Some(promise) })
    }

    /// Stops keeping the session alive, and leaves it to be attached elsewhere before its time to
    /// live is over.
    pub fn leave(self) -> SessionKey {
        let cell = &self.handle.cell;
        cell.begin_closing();
        self.client().call(Call::Leave(Arc::clone(cell)));
        self.key()
    }

    /// How long it lives without a keep-alive: what was granted, which is what was asked for within
    /// the bounds of the cluster.
    pub fn ttl(&self) -> Duration {
        self.handle.cell.ttl
    }

    /// The session.
    pub fn id(&self) -> SessionId {
        self.handle.cell.id
    }

    /// What it takes to attach it elsewhere.
    pub fn key(&self) -> SessionKey {
        let cell = &self.handle.cell;
        SessionKey {
            session: cell.id,
            secret: cell.secret,
            epoch: cell.epoch.load(Ordering::Acquire),
        }
    }

    /// The moment, on the clock of [`Client::now`], before which the session cannot end. Moves on
    /// with each renewal that the cluster acknowledged.
    pub fn until(&self) -> Duration {
        self.handle.cell.until(self.client())
    }

    /// Where it stands now; asks nobody.
    pub fn state(&self) -> LeaseState {
        self.handle.cell.state(self.client())
    }

    /// How it stands, each time that this changes.
    pub fn states(&self) -> States {
        States::new(self.client(), Arc::clone(self.cell()))
    }

    /// Why the session is over, once that is known.
    pub fn over(&self) -> Option<Detach> {
        self.handle.cell.over()
    }

    /// The client that it was made with. What is asked of that one is outside the session, with the
    /// same identities.
    pub fn client(&self) -> &Client {
        &self.handle.client
    }

    pub(crate) fn cell(&self) -> &Arc<SessionCell> {
        &self.handle.cell
    }

    fn caller(&self) -> Caller {
        Caller::Session(self.id())
    }

    fn request<T>(&self, call: impl FnOnce(Promise<T>) -> Call) -> Completion<T> {
        match self.cell().over_error() {
            Some(over) => Completion::ready(Err(over)),
            None => self.client().request(call),
        }
    }

    /// Takes a place in a queue; the call that asks for it is made of its parts.
    fn acquire<T>(
        &self,
        call: impl FnOnce(Self, Arc<PlaceCell>, Promise<T>) -> Call,
    ) -> Acquire<T> {
        let cell = Arc::new(PlaceCell::new(self.client().next_id()));
        let place = QueuePlace::new(Arc::clone(&cell), self.clone());
        let completion = self.client().request(|promise| call(self.clone(), cell, promise));
        Acquire::new(completion, place)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.cell.fmt(f)
    }
}

struct SessionHandle {
    cell: Arc<SessionCell>,
    client: Client,
}

impl Drop for SessionHandle {
    fn drop(&mut self) {
        if self.cell.begin_closing() && self.cell.over().is_none() {
            let session = Arc::clone(&self.cell);
            let promise = None;
            self.client.call(Call::Close { session, promise });
        }
    }
}

impl SessionCell {
    /// The moment, on the clock of this client, before which it cannot end.
    pub(crate) fn until(&self, client: &Client) -> Duration {
        self.expiry.until(&client.shared.clock)
    }

    /// Where it stands, by the clock of this client.
    pub(crate) fn state(&self, client: &Client) -> LeaseState {
        if self.over().is_some() || self.is_closing() {
            return LeaseState::Lost;
        }
        // The clock is read after everything else: it may only be late.
        let until = self.until(client);
        match client.now() < until {
            true => LeaseState::Held { until },
            false => LeaseState::Suspended,
        }
    }
}

impl Observable for Arc<SessionCell> {
    fn state(&self, client: &Client) -> LeaseState {
        SessionCell::state(self, client)
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        self.expiry.subscribe(client, subscription);
    }
}

impl Client {
    /// Submits a transaction of a session that this client has attached, without keeping it open.
    pub(crate) fn txn_of(
        &self,
        session: &Arc<SessionCell>,
        txn: Txn,
        timeout: Timeout,
    ) -> Completion<Written> {
        let session = Arc::clone(session);
        let generation = session.generation.load(Ordering::Acquire);
        self.request(|promise| Call::SessionTxn { session, generation, txn, timeout, promise })
    }
}
