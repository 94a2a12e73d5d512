//! A position in the queue of a lock or an election, from which the recipes of a service are built.
//!
//! [`Acquire`] owns the [`Position`] during the wait, and hands it out once it is the first. The
//! host runs the protocol, and publishes the contender's state in the shared `Ownership`.

#[cfg(any(test, quorate_dev))]
#[path = "../../tests/simulation/bare_locks.rs"]
mod bare_locks;

use std::{
    convert::identity,
    fmt,
    future::{Future, pending},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use crate::client::{
    Completion, Error, Session,
    call::{Call, Start},
    completion::Promise,
    ownership::Ownership,
};

/// The wait for a lock or a leadership. Dropping it leaves the queue.
#[must_use = "dropping it leaves the queue"]
pub(crate) struct Acquire {
    /// Completes when the position has become the first, or is lost.
    granted: Completion<()>,
    /// The position in the queue, or `None` once the result has been taken.
    place: Option<Position>,
}

impl Acquire {
    /// Starts a contender in `session`. `start` says whether it joins a queue, or takes over a
    /// znode that the session has already created.
    pub(super) fn start(session: &Session, start: Start) -> Self {
        let ownership = Arc::new(Ownership::new(session));
        let place = Position { ownership: Arc::clone(&ownership), session: session.clone() };
        // `identity` passes the host's result on without a conversion.
        let granted = session.client().request(identity, |promise| Call::Contend {
            session: session.clone(),
            start,
            ownership,
            promise,
        });
        Self { granted, place: Some(place) }
    }

    /// Returns the last known number of contenders ahead of this one, while it waits.
    pub(crate) fn ahead(&self) -> Option<usize> {
        self.place.as_ref()?.ownership.ahead()
    }

    /// Waits until another contender is known to be ahead of this one.
    pub(crate) fn blocked(&self) -> impl Future<Output = ()> + Send + use<> {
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
            Some(place) => place.release(),
            None => Completion::ready(Ok(())),
        }
    }

    /// Hands out the position, or leaves the queue after an error.
    fn finish(&mut self, granted: Result<(), Error>) -> Result<Position, Error> {
        let place = self.place.take();
        granted?;
        place.ok_or(Error::Taken)
    }
}

impl Future for Acquire {
    type Output = Result<Position, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.granted).poll(cx).map(|granted| self.finish(granted))
    }
}

impl fmt::Debug for Acquire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquire").field("place", &self.place).finish()
    }
}

/// The owner of a position in a queue. Dropping it leaves the queue.
pub(crate) struct Position {
    ownership: Arc<Ownership>,
    /// Keeps the session open.
    session: Session,
}

impl Position {
    pub(crate) fn ownership(&self) -> &Arc<Ownership> {
        &self.ownership
    }

    /// Releases the lock, and fills `promise` when its znode has been deleted.
    pub(crate) fn release_to(self, promise: Promise<()>) {
        self.ownership.leave(promise);
    }

    /// Like [`release_to`](Self::release_to), but returns the result as a completion.
    pub(crate) fn release(self) -> Completion<()> {
        let (released, promise) = self.session.client().promise();
        self.release_to(promise);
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

impl Drop for Position {
    fn drop(&mut self) {
        // A destructor cannot wait, so the promise has no completion.
        self.ownership.leave(Promise::default());
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ownership.fmt(f)
    }
}
