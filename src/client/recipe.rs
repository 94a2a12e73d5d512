//! Handles of the lock and the election.

use std::{
    fmt,
    future::{Future, pending},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    client::{
        Completion, Error, Session, States, Written,
        call::Call,
        completion::Promise,
        ownership::Ownership,
        state::place::{PlaceCell, PlacePhase},
    },
    id::Zxid,
    op::{Guard, Op, Txn},
    path::Path,
    recipes::State,
};

/// A pending acquisition of a lock or leadership. Dropping it leaves the queue.
///
/// ```no_run
/// # fn example(session: quorate::client::Session) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// match session.lock(&"/locks/a".parse()?).wait_timeout(Duration::from_secs(5))? {
///     Some(guard) => println!("held with token {}", guard.token()),
///     None => println!("timed out: another client holds the lock"),
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "dropping it leaves the queue"]
pub struct Acquire<T> {
    completion: Completion<Held>,
    place: Option<QueuePlace>,
    guard: fn(Held) -> T,
}

impl<T> Acquire<T> {
    pub(crate) fn new(
        completion: Completion<Held>,
        place: QueuePlace,
        guard: fn(Held) -> T,
    ) -> Self {
        Self { completion, place: Some(place), guard }
    }

    /// Blocks until the lock or leadership is acquired.
    ///
    /// # Errors
    ///
    /// Fails if the position in the queue is lost, the session ends, the node stops, or the cluster
    /// rejects a request.
    ///
    /// # Panics
    ///
    /// Panics in a simulation, as [`Completion::wait`] does.
    pub fn wait(mut self) -> Result<T, Error> {
        let result = std::mem::replace(&mut self.completion, Completion::ready(Err(Error::Taken)));
        let result = result.wait();
        self.keep();
        result.map(self.guard)
    }

    /// Blocks for at most `timeout` until the lock or leadership is acquired. On timeout, leaves
    /// the queue and returns `None`.
    ///
    /// The timeout includes the write that joins the queue, so a very short one misses a free lock.
    /// To wait only for other holders, use [`Service::try_lock`](crate::Service::try_lock) or
    /// [`Lock::timeout`](crate::service::Lock::timeout).
    ///
    /// # Errors
    ///
    /// As [`wait`](Self::wait).
    ///
    /// # Panics
    ///
    /// As [`wait`](Self::wait).
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<Option<T>, Error> {
        match self.completion.wait_timeout(timeout) {
            Some(result) => {
                self.keep();
                result.map(self.guard).map(Some)
            }
            None => Ok(None),
        }
    }

    /// Returns the result without blocking, or `None` if it is not ready or was already taken.
    pub fn try_take(&mut self) -> Option<Result<T, Error>> {
        let result = self.completion.try_take()?;
        self.keep();
        Some(result.map(self.guard))
    }

    /// Returns the last known number of contenders ahead of this one, or `None` before the queue
    /// was first read and after the acquisition.
    pub fn ahead(&self) -> Option<usize> {
        match self.place.as_ref()?.cell.phase.lock().clone() {
            PlacePhase::Waiting(ahead) => ahead,
            _ => None,
        }
    }

    /// Waits until another contender is known to be ahead of this one.
    pub(crate) fn blocked(&self) -> impl Future<Output = ()> + Send + use<T> {
        let cell = self.place.as_ref().map(|place| Arc::clone(&place.cell));
        async move {
            let Some(cell) = cell else { return pending().await };
            let is_blocked = || matches!(cell.phase(), PlacePhase::Waiting(Some(_))).then_some(());
            cell.changed.wait_for(is_blocked).await;
        }
    }

    /// Makes the guard responsible for leaving the queue.
    fn keep(&mut self) {
        if let Some(mut place) = self.place.take() {
            place.given_up = true;
        }
    }
}

impl<T> Future for Acquire<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.completion).poll(cx);
        if result.is_ready() {
            self.keep();
        }
        result.map_ok(self.guard)
    }
}

impl<T> fmt::Debug for Acquire<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquire").field("place", &self.place).finish()
    }
}

/// A held lock. Dropping it releases the lock, without blocking.
///
/// Check [`state`](Self::state) before each step that requires the lock, or perform the step with
/// [`txn`](Self::txn), which the cluster rejects once the lock is lost. To fence an external
/// system, send [`token`](Self::token)`.as_u64()` with each request, and have the system reject
/// tokens lower than the highest that it has seen.
///
/// ```no_run
/// # fn example(session: quorate::client::Session) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::{Op, recipes::State};
/// let guard = session.lock(&"/locks/a".parse()?).wait()?;
/// while let State::Held { token, .. } = guard.state() {
///     println!("working under token {token}");
///     let path = "/work".parse()?;
///     guard.txn(Op::Set { path, data: "done".into(), version: None }.into()).wait()?;
/// }
/// # Ok(())
/// # }
/// ```
#[doc(alias("Mutex", "InterProcessMutex"))]
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub struct LockGuard {
    held: Held,
}

/// The leadership of an election. Dropping it resigns, without blocking.
///
/// ```no_run
/// # fn example(session: quorate::client::Session) -> Result<(), Box<dyn std::error::Error>> {
/// let leader = session.campaign(&"/app/leader".parse()?, "10.0.0.1:4000").wait()?;
/// leader.proclaim("10.0.0.1:4001").wait()?;
/// leader.resign().wait()?;
/// # Ok(())
/// # }
/// ```
#[doc(alias("LeaderLatch", "Election"))]
#[derive(Debug)]
#[must_use = "dropping it resigns"]
pub struct LeaderGuard {
    held: Held,
}

impl LockGuard {
    pub(crate) fn new(held: Held) -> Self {
        Self { held }
    }

    /// Returns whether the lock is still held, according to the clock of [`Client::now`] and
    /// without contacting the cluster.
    ///
    /// Never returns [`State::Held`] while another contender can hold the lock, provided that only
    /// this session's handles control the session. If another client uses the session's secret or
    /// deletes the lock's znode, that shows only after this member has applied the change. Use
    /// [`fence`](Self::fence) in each step to protect against this.
    ///
    /// [`Client::now`]: crate::client::Client::now
    pub fn state(&self) -> State {
        self.held.ownership.state()
    }

    /// Returns the fencing token, which increases with each holder. Pass it to the resource that
    /// the lock protects.
    #[doc(alias = "fencing_token")]
    pub fn token(&self) -> Zxid {
        self.held.ownership.token()
    }

    /// Returns a transaction guard that succeeds only while this lock is held.
    #[doc(alias = "is_owner")]
    pub fn fence(&self) -> Guard {
        self.held.ownership.fence()
    }

    /// Submits a transaction that is applied only if this lock is still held.
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.held.ownership.txn(txn)
    }

    /// Returns a stream of the lock's state changes.
    pub fn states(&self) -> States {
        self.held.ownership.states()
    }

    /// Releases the lock, and waits for at most the request timeout until its znode is deleted. The
    /// release continues after a timeout. If an ACL denies it, the lock stays taken until the
    /// permission is granted or the session ends.
    #[doc(alias = "unlock")]
    pub fn release(self) -> Completion<()> {
        self.held.give_up()
    }
}

impl LeaderGuard {
    pub(crate) fn new(held: Held) -> Self {
        Self { held }
    }

    /// Returns whether the leadership is still held, according to the clock of [`Client::now`] and
    /// without contacting the cluster.
    ///
    /// Never returns [`State::Held`] while another candidate can lead, provided that only this
    /// session's handles control the session. If another client uses the session's secret or
    /// deletes the leader's znode, that shows only after this member has applied the change. Use
    /// [`fence`](Self::fence) in each step to protect against this.
    ///
    /// [`Client::now`]: crate::client::Client::now
    #[doc(alias("hasLeadership", "is_leader"))]
    pub fn state(&self) -> State {
        self.held.ownership.state()
    }

    /// Returns the fencing token, which increases with each leader.
    #[doc(alias = "fencing_token")]
    pub fn token(&self) -> Zxid {
        self.held.ownership.token()
    }

    /// Returns a transaction guard that succeeds only while this leadership is held.
    pub fn fence(&self) -> Guard {
        self.held.ownership.fence()
    }

    /// Submits a transaction that is applied only if this leadership is still held.
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.held.ownership.txn(txn)
    }

    /// Returns a stream of the leadership's state changes.
    pub fn states(&self) -> States {
        self.held.ownership.states()
    }

    /// Replaces the proposal that observers see, if this leadership is still held.
    pub fn proclaim(&self, proposal: impl Into<Bytes>) -> Completion<Written> {
        self.held.ownership.txn(Txn::new(Op::Set {
            path: self.held.ownership.path().clone(),
            data: proposal.into(),
            version: None,
        }))
    }

    /// Resigns. Waits and fails as [`LockGuard::release`] does.
    pub fn resign(self) -> Completion<()> {
        self.held.give_up()
    }
}

/// A contender that has reached the head of its queue.
#[derive(Debug)]
pub(crate) struct Held {
    place: QueuePlace,
    ownership: Ownership,
}

impl Held {
    pub(crate) fn new(place: QueuePlace, path: Path, token: Zxid) -> Self {
        let ownership = Ownership::new(Arc::clone(&place.cell), &place.session, path, token);
        Self { place, ownership }
    }

    pub(crate) fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    fn give_up(self) -> Completion<()> {
        let (released, promise) = self.place.session.client().promise();
        self.release(Some(promise));
        released
    }

    /// Releases the lock, and fills `promise` when its znode has been deleted.
    pub(crate) fn release(mut self, promise: Option<Promise<()>>) {
        self.place.given_up = true;
        self.place.cell.give_up();
        let cell = Arc::clone(&self.place.cell);
        self.place.session.client().call(Call::Release { cell, promise });
    }
}

/// A position in a queue. Dropping it leaves the queue.
pub(crate) struct QueuePlace {
    cell: Arc<PlaceCell>,
    session: Session,
    given_up: bool,
}

impl QueuePlace {
    pub(crate) fn new(cell: Arc<PlaceCell>, session: Session) -> Self {
        Self { cell, session, given_up: false }
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        if !self.given_up {
            self.cell.give_up();
            let cell = Arc::clone(&self.cell);
            let promise = None;
            self.session.client().call(Call::Release { cell, promise });
        }
    }
}

impl fmt::Debug for QueuePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cell.fmt(f)
    }
}
