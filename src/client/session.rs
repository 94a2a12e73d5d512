//! The handle of a session.
//!
//! All clones share one `SessionHandle`, whose drop closes the session. The `SessionCell` inside it
//! is the state that the host updates. A reference to the cell alone, such as that of a queued
//! write, does not keep the session open. A position in a queue does, because it has a `Session`.
//!
//! A session stores the identities that the ACL checks of its reads need, and its close deletes
//! them. A member therefore sends the close only after it has answered the session's earlier reads.

use std::{
    convert::identity,
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    base::{
        id::{LeaseId, SessionId, Zxid},
        op::{Acl, CreateMode, Filter, List, Op, Owned, Page, Quota, Stat, Txn, Usage},
        path::{Path, PathPrefix},
    },
    client::{
        Acquire, Answer, Client, Completion, Error, Lease, LeaseState, SessionKey, States, Watcher,
        Written,
        answer::{found, written},
        call::{Call, Start},
        calls::{WATCH_BUFFER, calls, pick},
        completion::{Decode, Promise},
        local::LocalCall,
        state::session::SessionCell,
        states::Observable,
    },
    core::{
        namespace::{Past, View},
        request::{Caller, Consistency, Detach, Output, Read, ReadOp, Watch},
    },
    sys::task::Subscription,
};

/// A session, which is kept alive while any clone of this handle exists.
///
/// For locks and elections, use a [`Service`](crate::Service), which manages its own session.
///
/// Writes are applied exactly once and in submission order, even across leader changes. If a write
/// is rejected, by the node or by the queue that leads to it, later writes fail with
/// `Error::Withheld` until the application has read the result of the rejected one. The applied
/// writes are therefore a prefix of the submitted ones.
///
/// A write that times out keeps its position and is retried. It is applied once, before any later
/// write, unless the session ends first. A read waits for the session's earlier writes, so it shows
/// their outcome.
///
/// When a session expires (see [`over`](Self::over)), its ephemeral znodes are lost, along with
/// anything that depended on them. Open a new session, and create them again.
///
/// Dropping the last handle closes the session and deletes its ephemeral znodes, without blocking.
/// To keep the session and attach it elsewhere, use [`leave`](Self::leave).
///
/// ```no_run
/// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use quorate::tree::CreateMode;
/// let session = client.open_session(Duration::from_secs(10)).wait()?;
/// session.create(&"/here/me".parse()?, "10.0.0.1", CreateMode::Ephemeral).wait()?;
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
    /// Its reads, like all reads of this session, observe the session's earlier writes and are
    /// subject to the session's permissions.
    #[doc(alias("multi", "transaction"))]
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.client().txn_of(&self.handle.cell, txn, written)
    }

    // Expands to the reads, writes and watches that `Client` and `Session` have in common
    // (`calls.rs`).
    calls!();

    /// Grants the session an additional lease that expires after `ttl` without a keep-alive. The
    /// handle sends the keep-alives.
    ///
    /// `ttl` is clamped to the cluster's limits; [`Lease::ttl`] returns the granted value.
    #[doc(alias = "lease_grant")]
    pub fn grant_lease(&self, ttl: Duration) -> Completion<Lease> {
        let session = self.clone();
        // A grant is a write, so it too must not overtake a refused one. `seen` is the number of
        // refused writes whose results the application has read.
        let seen = session.cell().host_gate.seen();
        self.client().request(identity, |promise| Call::Grant { session, seen, ttl, promise })
    }

    /// Returns a handle to a lease that was granted before the session was attached here. The lease
    /// is not known to be held until its first renewal; see [`Lease::state`].
    pub fn lease(&self, lease: LeaseId) -> Completion<Lease> {
        let session = self.clone();
        self.client().request(identity, |promise| Call::KeepLease { session, lease, promise })
    }

    /// Returns an immutable view of the node's tree, subject to the session's permissions. It is at
    /// most one turn of the host's loop old. Does not wait for the session's pending writes. See
    /// [`Client::view`].
    pub fn view(&self) -> Completion<View> {
        let epoch = self.handle.cell.epoch.load(Ordering::Acquire);
        let published = self.client().published_view();
        // A view from before this attachment does not know the session's current identities. The
        // host is then asked for a newer one.
        match published.and_then(|view| view.seen_by_session(self.id(), epoch).ok()) {
            Some(view) => Completion::ready(Ok(view)),
            None => {
                let caller = self.caller();
                self.request(identity, |promise| Call::Local(LocalCall::view(caller, promise)))
            }
        }
    }

    /// Closes the session after all earlier writes and reads, and deletes its ephemeral znodes.
    ///
    /// Closing discards the replies that the cluster keeps for answering retries. If the member is
    /// partitioned meanwhile, the outcome of an earlier write can therefore be unknown; await the
    /// write first to rule that out.
    pub fn close(self) -> Completion<()> {
        let session = Arc::clone(&self.handle.cell);
        // Report `Lost` first. The locks may have new holders before the response arrives.
        session.begin_closing();
        self.client().request(identity, |promise| Call::Close { session, promise })
    }

    /// Stops sending keep-alives without closing the session. Attach it elsewhere with the returned
    /// key before its TTL runs out.
    #[doc(alias = "detach")]
    pub fn leave(self) -> SessionKey {
        let cell = &self.handle.cell;
        // Another process may now attach and close the session, so its locks no longer count as
        // held here.
        cell.begin_closing();
        self.client().call(Call::Leave(Arc::clone(cell)));
        self.key()
    }

    /// Returns the granted TTL, which is the requested one clamped to the cluster's limits.
    #[doc(alias("getSessionTimeout", "session_timeout"))]
    pub fn ttl(&self) -> Duration {
        self.handle.cell.ttl()
    }

    /// Asks for a TTL below the cluster's minimum, for the option `fast_takeover`. It is granted
    /// with a later keep-alive, once the cluster allows such short sessions.
    pub(crate) fn shorten(&self, ttl: Duration) {
        self.client().call(Call::Shorten { session: Arc::clone(&self.handle.cell), ttl });
    }

    /// Returns the session's id.
    #[doc(alias = "getSessionId")]
    pub fn id(&self) -> SessionId {
        self.handle.cell.id
    }

    /// Returns the key that is needed to attach the session elsewhere.
    #[doc(alias = "getSessionPasswd")]
    pub fn key(&self) -> SessionKey {
        let cell = &self.handle.cell;
        SessionKey {
            session: cell.id,
            secret: cell.secret,
            epoch: cell.epoch.load(Ordering::Acquire),
        }
    }

    /// Returns the earliest time at which the session can expire, on the clock of [`Client::now`].
    /// It advances with each acknowledged keep-alive.
    pub fn until(&self) -> Duration {
        self.handle.cell.until(self.client())
    }

    /// Returns the current state, without contacting the cluster.
    pub fn state(&self) -> LeaseState {
        self.handle.cell.state(self.client())
    }

    /// Returns a stream of the session's state changes.
    #[doc(alias = "ConnectionStateListener")]
    pub fn states(&self) -> States {
        States::new(self.client(), Arc::clone(self.cell()))
    }

    /// Returns the reason why this handle can no longer use the session, if one is known. After
    /// [`Detach::Moved`] or [`Detach::NodeEnded`], the session and its znodes may still exist.
    ///
    /// The reason is `NodeEnded` if the session's node or its host has stopped. A `Member` may then
    /// start another node. If the host has stopped for good, calls fail with [`Error::Closed`], and
    /// no new session can be opened.
    #[doc(alias = "expired")]
    pub fn over(&self) -> Option<Detach> {
        match self.handle.cell.over() {
            None if self.client().is_stopped() => Some(Detach::NodeEnded),
            cause => cause,
        }
    }

    /// Returns the client that opened or attached the session. Its requests have the same
    /// identities, but are not part of the session.
    pub fn client(&self) -> &Client {
        &self.handle.client
    }

    pub(crate) fn cell(&self) -> &Arc<SessionCell> {
        &self.handle.cell
    }

    /// Returns whether another handle, a claim or a write refers to this attached session.
    pub(crate) fn is_shared(&self) -> bool {
        // The handle and the dispatcher have one reference to the cell each.
        Arc::strong_count(&self.handle) > 1 || Arc::strong_count(&self.handle.cell) > 2
    }

    fn caller(&self) -> Caller {
        Caller::Session(self.id())
    }

    /// Sends a call like `Client::request`, but fails at once if the session has ended.
    fn request<R, T: Send + 'static>(
        &self,
        decode: impl Decode<R, T>,
        call: impl FnOnce(Promise<R>) -> Call,
    ) -> Completion<T> {
        match self.cell().over_error() {
            Some(over) => Completion::ready(Err(over)),
            None => self.client().request(decode, call),
        }
    }

    /// Starts a contender for a lock or a leadership.
    pub(crate) fn contend(&self, start: Start) -> Acquire {
        Acquire::start(self, start)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.cell.fmt(f)
    }
}

/// The value that all clones of a `Session` share. Dropping it closes the session, unless the
/// session has already been closed or left, or has ended.
struct SessionHandle {
    cell: Arc<SessionCell>,
    client: Client,
}

impl Drop for SessionHandle {
    fn drop(&mut self) {
        // `begin_closing` returns `false` if `close` or `leave` has already called it.
        if self.cell.begin_closing() && self.cell.over().is_none() {
            let session = Arc::clone(&self.cell);
            self.client.call(Call::Close { session, promise: Promise::default() });
        }
    }
}

impl SessionCell {
    /// Returns the earliest time at which the session can expire, on `client`'s clock.
    pub(crate) fn until(&self, client: &Client) -> Duration {
        self.expiry.until(&client.shared.clock)
    }

    /// Returns the session's state according to `client`'s clock.
    pub(crate) fn state(&self, client: &Client) -> LeaseState {
        self.state_on(client.shared())
    }

    /// Returns the session's state according to the clock of its host.
    pub(crate) fn state_on(&self, shared: &super::Shared) -> LeaseState {
        if self.is_lost() {
            return LeaseState::Lost;
        }
        LeaseState::at_deadline(self.expiry.until(&shared.clock), shared)
    }
}

impl Observable for Arc<SessionCell> {
    fn state(&self, client: &Client) -> LeaseState {
        SessionCell::state(self, client)
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        self.expiry.subscribe(&client.shared.timers, subscription);
    }
}

impl Client {
    /// Submits a transaction of a session that this client has attached, without keeping it open.
    pub(super) fn txn_of<T: Send + 'static>(
        &self,
        session: &Arc<SessionCell>,
        txn: Txn,
        decode: impl Decode<Output, T>,
    ) -> Completion<T> {
        let session = Arc::clone(session);
        // `seen` counts the refused writes whose results the caller has read. If the host has
        // refused a further one when it gets to this write, it fails this write with
        // `Error::Withheld`.
        let seen = session.host_gate.seen();
        self.request(decode, |reply| Call::SessionTxn { session, seen, txn, reply })
    }
}
