//! Handles of the lock and the election.

use std::{
    fmt,
    future::Future,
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

/// A wait for a lock or for the leadership. Dropping it gives up the place in the queue.
///
/// ```no_run
/// # fn example(session: quorate::client::Session) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// match session.lock(&"/locks/a".parse()?).wait_timeout(Duration::from_secs(5))? {
///     Some(guard) => println!("held with token {}", guard.token()),
///     None => println!("somebody else holds it; we no longer wait"),
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "dropping it gives up the place in the queue"]
pub struct Acquire<T> {
    completion: Completion<T>,
    place: Option<QueuePlace>,
}

impl<T> Acquire<T> {
    pub(crate) fn new(completion: Completion<T>, place: QueuePlace) -> Self {
        Self { completion, place: Some(place) }
    }

    /// Blocks until the turn has come, and the lock or the leadership is held.
    ///
    /// # Errors
    ///
    /// When the place was lost, the session or the node has ended, or the cluster refused it.
    ///
    /// # Panics
    ///
    /// In a simulation, as [`Completion::wait`].
    pub fn wait(mut self) -> Result<T, Error> {
        let result = std::mem::replace(&mut self.completion, Completion::ready(Err(Error::Taken)));
        let result = result.wait();
        self.keep();
        result
    }

    /// Blocks until the turn has come, at most for `timeout`; then it gives up, and the place in
    /// the queue is removed.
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
                result.map(Some)
            }
            None => Ok(None),
        }
    }

    /// What it waited for, if the turn has come; `None` also when it was taken before.
    pub fn try_take(&mut self) -> Option<Result<T, Error>> {
        let result = self.completion.try_take()?;
        self.keep();
        Some(result)
    }

    /// How many were before it when the host last looked, or `None` before the first look and
    /// once the turn has come.
    pub fn ahead(&self) -> Option<usize> {
        match self.place.as_ref()?.cell.phase.lock().clone() {
            PlacePhase::Waiting(ahead) => ahead,
            _ => None,
        }
    }

    /// From here on the guard gives the place up.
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
        result
    }
}

impl<T> fmt::Debug for Acquire<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquire").field("place", &self.place).finish()
    }
}

/// A lock that was acquired. Dropping it releases the lock, without blocking.
///
/// Before each step that only the holder may take, ask [`state`](Self::state), or put the step
/// into a transaction of [`txn`](Self::txn), which the cluster refuses once the lock is another's.
/// A system outside of the cluster is fenced by the token: hand it
/// [`token`](Self::token)`.as_u64()` with each request, and let it refuse a smaller one than it has
/// seen.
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
#[derive(Debug)]
#[must_use = "dropping it resigns"]
pub struct LeaderGuard {
    held: Held,
}

impl LockGuard {
    pub(crate) fn new(held: Held) -> Self {
        Self { held }
    }

    /// Whether the lock is still held, by the clock of [`Client::now`]: decided here, with no
    /// packet. Never [`State::Held`] when another can hold it, as long as this handle and its
    /// clones alone decide over the session. What somebody else does with its secret, or who
    /// deletes the lock's own node, shows only once this member has applied it: against that
    /// [`fence`](Self::fence) each step.
    ///
    /// [`Client::now`]: crate::client::Client::now
    pub fn state(&self) -> State {
        self.held.ownership.state()
    }

    /// The fencing token: grows with each holder. Hand it to whatever the lock protects.
    pub fn token(&self) -> Zxid {
        self.held.ownership.token()
    }

    /// A guard for transactions: it holds as long as the lock is this holder's.
    pub fn fence(&self) -> Guard {
        self.held.ownership.fence()
    }

    /// Submits a transaction that changes nothing once the lock is another's.
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.held.ownership.txn(txn)
    }

    /// How the lock stands, each time that this changes.
    pub fn states(&self) -> States {
        self.held.ownership.states()
    }

    pub(crate) fn into_held(self) -> Held {
        self.held
    }

    /// Releases the lock, and waits for at most the request timeout until its znode is deleted. The
    /// release continues after a timeout. If an ACL denies it, the lock stays taken until the
    /// permission is granted or the session ends.
    pub fn release(self) -> Completion<()> {
        self.held.give_up()
    }
}

impl LeaderGuard {
    pub(crate) fn new(held: Held) -> Self {
        Self { held }
    }

    /// Whether it still leads, by the clock of [`Client::now`]: decided here, with no packet.
    /// Never [`State::Held`] when another can lead, as long as this handle and its clones alone
    /// decide over the session. What somebody else does with its secret, or who deletes the
    /// leader's own node, shows only once this member has applied it: against that
    /// [`fence`](Self::fence) each step.
    ///
    /// [`Client::now`]: crate::client::Client::now
    pub fn state(&self) -> State {
        self.held.ownership.state()
    }

    /// The fencing token: grows with each leader.
    pub fn token(&self) -> Zxid {
        self.held.ownership.token()
    }

    /// A guard for transactions: it holds as long as this is the leader.
    pub fn fence(&self) -> Guard {
        self.held.ownership.fence()
    }

    /// Submits a transaction that changes nothing once another leads.
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.held.ownership.txn(txn)
    }

    /// How the leadership stands, each time that this changes.
    pub fn states(&self) -> States {
        self.held.ownership.states()
    }

    pub(crate) fn into_held(self) -> Held {
        self.held
    }

    /// Replaces the proposal that observers see; changes nothing once another leads.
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

/// A place in a queue that has become first.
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

/// A place in a queue; given up when it is dropped.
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
