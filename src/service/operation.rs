//! A call of several steps that runs on the caller's task.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::future::BoxFuture;

use super::dropping::{DropEnd, DropStart};
use crate::client::{Client, Error};

/// A call that runs on the task that awaits it, or on the thread that [waits](Self::wait) for it.
///
/// Unlike a [`Completion`](crate::client::Completion), it does nothing until then, and dropping it
/// cancels it. A write that it has already queued may still be applied. See
/// [When a call starts](super::Service#when-a-call-starts).
///
/// ```no_run
/// # fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let visits = service.counter("/visits").add(1).wait()?; // or `.await?`
/// # Ok(()) }
/// ```
#[must_use = "it does nothing until it is awaited, spawned or waited for"]
pub struct Operation<'a, T> {
    /// This and the last field record that the thread is dropping a call, while the fields between
    /// them are dropped. The future may own the member, whose destructor must then not wait for
    /// this call (`dropping.rs`).
    _drop_start: DropStart,
    client: Client,
    /// `None` once it has completed.
    future: Option<BoxFuture<'a, Result<T, Error>>>,
    _drop_end: DropEnd,
}

impl<'a, T> Operation<'a, T> {
    pub(super) fn new(
        client: &Client,
        future: impl Future<Output = Result<T, Error>> + Send + 'a,
    ) -> Self {
        Self {
            _drop_start: DropStart,
            client: client.clone(),
            future: Some(Box::pin(future)),
            _drop_end: DropEnd,
        }
    }

    /// Runs the call on this thread until it completes.
    ///
    /// # Errors
    ///
    /// Fails as the method that returned it does.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`), as [`Completion::wait`](crate::client::Completion::wait)
    /// does.
    pub fn wait(self) -> Result<T, Error> {
        self.client.clone().block_on(self)
    }

    /// Runs the call as far as it gets without waiting. Returns `None` if the result is not ready,
    /// or was already taken. A loop that turns the host calls this after each turn.
    pub fn try_take(&mut self) -> Option<Result<T, Error>> {
        self.future.as_ref()?;
        self.client.clone().poll(Pin::new(self))
    }
}

impl<T> Future for Operation<'_, T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(future) = &mut self.future else { return Poll::Ready(Err(Error::Taken)) };
        let poll = future.as_mut().poll(cx);
        let result = ready!(self.client.fail_if_forked(poll));
        // A future must not be polled after its completion. A further poll gets `Error::Taken`.
        self.future = None;
        Poll::Ready(result)
    }
}

impl<T> fmt::Debug for Operation<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operation").finish_non_exhaustive()
    }
}
