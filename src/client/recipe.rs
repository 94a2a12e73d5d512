//! The handles of a session's locks and elections.
//!
//! Each wraps a `Held`, the one owner of a contender. [`Acquire`] has it during the wait, and then
//! passes it to a [`LockGuard`] or a [`LeaderGuard`]. The host runs the protocol, and publishes the
//! contender's position in the shared `Ownership` that the handles read.

use std::{
    convert::identity,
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
        call::{Call, Start},
        completion::Promise,
        ownership::Ownership,
    },
    id::Zxid,
    op::{Guard, Op, Txn},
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
    /// Completes when the position has become the first, or is lost.
    granted: Completion<()>,
    /// The position in the queue, or `None` once the result has been taken.
    place: Option<Held>,
    /// Wraps the position in its public guard once the lock is granted.
    guard: fn(Held) -> T,
}

impl<T> Acquire<T> {
    /// Starts a contender in `session`. `start` says whether it joins a queue, or takes over a
    /// znode that the session has already created.
    pub(super) fn start(session: &Session, start: Start, guard: fn(Held) -> T) -> Self {
        let ownership = Arc::new(Ownership::new(session));
        let place = Held { ownership: Arc::clone(&ownership), session: session.clone() };
        // `identity` passes the host's result on without a conversion.
        let granted = session.client().request(identity, |promise| Call::Contend {
            session: session.clone(),
            start,
            ownership,
            promise,
        });
        Self { granted, place: Some(place), guard }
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
        // `Completion::wait` consumes the completion, and `finish` still needs `self`.
        let granted = std::mem::replace(&mut self.granted, Completion::ready(Err(Error::Taken)));
        self.finish(granted.wait())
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
        self.granted.wait_timeout(timeout).map(|granted| self.finish(granted)).transpose()
    }

    /// Returns the result without blocking, or `None` if it is not ready or was already taken.
    pub fn try_take(&mut self) -> Option<Result<T, Error>> {
        self.granted.try_take().map(|granted| self.finish(granted))
    }

    /// Returns the last known number of contenders ahead of this one, or `None` before the queue
    /// was first read and after the acquisition.
    pub fn ahead(&self) -> Option<usize> {
        self.place.as_ref()?.ownership.ahead()
    }

    /// Waits until another contender is known to be ahead of this one.
    pub(crate) fn blocked(&self) -> impl Future<Output = ()> + Send + use<T> {
        let ownership = self.place.as_ref().map(|place| Arc::clone(&place.ownership));
        async move {
            // Without a position, the result has been taken. No contender can be ahead any more, so
            // this never completes.
            let Some(ownership) = ownership else { return pending().await };
            ownership.blocked().await;
        }
    }

    /// Leaves the queue, as a drop does. The result completes when the znode has been deleted.
    pub(crate) fn leave(mut self) -> Completion<()> {
        match self.place.take() {
            Some(place) => place.start_release(),
            None => Completion::ready(Ok(())),
        }
    }

    /// Hands the position to the guard, or leaves the queue after an error.
    fn finish(&mut self, granted: Result<(), Error>) -> Result<T, Error> {
        let place = self.place.take();
        granted?;
        place.map(self.guard).ok_or(Error::Taken)
    }
}

impl<T> Future for Acquire<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.granted).poll(cx).map(|granted| self.finish(granted))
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
/// use quorate::{service::State, tree::Op};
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
        self.held.ownership.guard_state()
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
        self.held.start_release()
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
        self.held.ownership.guard_state()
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
        self.held.start_release()
    }
}

/// The owner of a position in a queue. Despite the name, the position may still be waiting for the
/// lock. Dropping it leaves the queue. [`Acquire`] hands it out once the position is the first.
pub(crate) struct Held {
    ownership: Arc<Ownership>,
    /// Keeps the session open.
    session: Session,
}

impl Held {
    pub(crate) fn ownership(&self) -> &Arc<Ownership> {
        &self.ownership
    }

    /// Releases the lock, and fills `promise` when its znode has been deleted.
    pub(crate) fn release(self, promise: Promise<()>) {
        self.ownership.leave(promise);
    }

    /// Like [`release`](Self::release), but returns the result as a completion.
    fn start_release(self) -> Completion<()> {
        let (released, promise) = self.session.client().promise();
        self.release(promise);
        released
    }
}

impl Ownership {
    /// Leaves the queue, unless that has been done. The host deletes the znode, in as many attempts
    /// as that takes, and then fills `promise`.
    pub(crate) fn leave(&self, promise: Promise<()>) {
        if self.mark_left() {
            self.client().call(Call::Release { id: self.id, promise });
        } else {
            promise.fill(Ok(()));
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // A destructor cannot wait, so the promise has no completion.
        self.ownership.leave(Promise::default());
    }
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ownership.fmt(f)
    }
}
