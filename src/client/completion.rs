//! The pending result of a request, which can be awaited or waited for.
//!
//! A request costs one allocation, and no system call unless a thread is waiting. Blocked threads
//! are woken through a waker, like tasks, so a host can fill many results before waking any.

use std::{
    fmt,
    future::{Future, poll_fn},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    client::{Error, NodeGone},
    task::{Task, block_on, wake},
};

/// The pending result of a request. Await it on any runtime, or call [`wait`](Self::wait).
///
/// The request is submitted by the call that returns this, and dropping this does not undo it.
///
/// Unless the call's documentation says otherwise, it completes within the request timeout
/// ([`Limits::request_ticks_max`], 10 s by default) plus 5 %, even if there is no leader or the
/// disk hangs. There is no need to wait for a leader before the first request.
///
/// Wakers are called on the member's thread, so a waker that blocks stalls the member.
///
/// [`Limits::request_ticks_max`]: crate::Limits::request_ticks_max
///
/// ```no_run
/// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let first = client.set(&"/a".parse()?, "1", None);
/// let second = client.set(&"/b".parse()?, "2", None); // both are in flight
/// first.wait()?; // or `first.await?` on any runtime
/// second.wait()?;
/// # Ok(())
/// # }
/// ```
#[doc(alias = "Future")]
#[must_use = "the request may have failed; check its result"]
pub struct Completion<T> {
    state: Inner<T>,
    /// Set in a simulation, where blocking would deadlock.
    simulated: bool,
    _task: Option<Task>,
}

enum Inner<T> {
    Ready(Option<Result<T, Error>>),
    Pending(Arc<Slot<T>>),
}

impl<T> Completion<T> {
    pub(crate) fn ready(result: Result<T, Error>) -> Self {
        Self { state: Inner::Ready(Some(result)), simulated: false, _task: None }
    }

    /// Returns a completion and the promise that fills it.
    pub(crate) fn pair() -> (Self, Promise<T>) {
        let slot = Arc::new(Slot { state: Mutex::new(State::Waiting(None)) });
        let promise = Promise { slot: Some(Arc::clone(&slot)), submitted: false };
        let state = Inner::Pending(slot);
        (Self { state, simulated: false, _task: None }, promise)
    }

    pub(crate) fn simulated(self, simulated: bool) -> Self {
        Self { simulated, ..self }
    }

    /// Ties a task to this completion.
    pub(super) fn cancelling(self, task: Task) -> Self {
        Self { _task: Some(task), ..self }
    }

    /// Blocks until the result is available. A node that stops completes all pending requests.
    ///
    /// # Errors
    ///
    /// Returns the request's error. Use [`Error::outcome_unknown`] to check whether the request may
    /// have been applied.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`) if the result is not ready, because blocking its only thread
    /// would deadlock. Use [`try_take`](Self::try_take) there.
    pub fn wait(mut self) -> Result<T, Error> {
        self.block(None);
        self.try_take().unwrap_or(Err(Error::Taken))
    }

    /// Blocks for at most `timeout` until the result is available. Returns `None` on timeout,
    /// without cancelling the request.
    ///
    /// # Panics
    ///
    /// Panics in a simulation if the result is not ready; see [`wait`](Self::wait).
    pub fn wait_timeout(&mut self, timeout: Duration) -> Option<Result<T, Error>> {
        self.block(Some(timeout));
        self.try_take()
    }

    /// Returns the result without blocking, or `None` if it is not ready or was already taken.
    pub fn try_take(&mut self) -> Option<Result<T, Error>> {
        match &mut self.state {
            Inner::Ready(result) => result.take(),
            Inner::Pending(slot) => slot.state.lock().take(),
        }
    }

    /// Returns `true` if the result is ready or was already taken.
    pub fn is_done(&self) -> bool {
        match &self.state {
            Inner::Ready(_) => true,
            Inner::Pending(slot) => !matches!(*slot.state.lock(), State::Waiting(_)),
        }
    }

    /// Returns `Ready` once the result is ready or was already taken.
    fn poll_done(&self, cx: &mut Context<'_>) -> Poll<()> {
        let Inner::Pending(slot) = &self.state else { return Poll::Ready(()) };
        let State::Waiting(waker) = &mut *slot.state.lock() else { return Poll::Ready(()) };
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    fn block(&self, timeout: Option<Duration>) {
        if timeout != Some(Duration::ZERO) && !self.is_done() {
            block_on(self.simulated, timeout, poll_fn(|cx| self.poll_done(cx)));
        }
    }
}

impl<T> Future for Completion<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_done(cx).map(|()| self.try_take().unwrap_or(Err(Error::Taken)))
    }
}

// Nothing in it is pinned.
impl<T> Unpin for Completion<T> {}

impl<T> fmt::Debug for Completion<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Completion").field("done", &self.is_done()).finish()
    }
}

/// The sending side of a [`Completion`]. Dropping it unfilled reports that the node has stopped.
pub(crate) struct Promise<T> {
    slot: Option<Arc<Slot<T>>>,
    submitted: bool,
}

impl<T> Promise<T> {
    /// Marks the request as submitted: its outcome is unknown until the response arrives.
    pub(crate) fn submitted(&mut self) {
        self.submitted = true;
    }

    pub(crate) fn fill(self, result: Result<T, Error>) {
        self.fill_adopting(result, None);
    }

    /// Fails the request because the node has stopped.
    pub(crate) fn close(self, gone: &NodeGone) {
        let error = gone.error(self.submitted);
        self.fill(Err(error));
    }

    /// Fills the promise. Reading or dropping the result adopts the generation.
    pub(crate) fn fill_adopting(mut self, result: Result<T, Error>, adopt: Option<Adopt>) {
        if let Some(waker) = self.slot.take().and_then(|slot| slot.fill(result, adopt)) {
            wake(waker);
        }
    }

    /// Fills the promise, and adds its waker to `wakers` to be woken in a batch.
    pub(crate) fn fill_quietly(mut self, result: Result<T, Error>, wakers: &mut Vec<Waker>) {
        wakers.extend(self.slot.take().and_then(|slot| slot.fill(result, None)));
    }
}

impl<T> Drop for Promise<T> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            if let Some(waker) = slot.fill(Err(Error::stopped(self.submitted)), None) {
                wake(waker);
            }
        }
    }
}

impl<T> fmt::Debug for Promise<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Promise(submitted {})", self.submitted)
    }
}

/// Advances a session's handle to this generation when dropped, which records that the application
/// has seen a rejection (docs/design/sessions.md, "Sequence numbers").
#[derive(Debug)]
pub(crate) struct Adopt {
    pub(crate) handle: Arc<AtomicU64>,
    pub(crate) generation: u64,
}

impl Drop for Adopt {
    fn drop(&mut self) {
        self.handle.fetch_max(self.generation, Ordering::AcqRel);
    }
}

struct Slot<T> {
    state: Mutex<State<T>>,
}

enum State<T> {
    Waiting(Option<Waker>),
    Done(Result<T, Error>, Option<Adopt>),
    Taken,
}

impl<T> Slot<T> {
    fn fill(&self, result: Result<T, Error>, adopt: Option<Adopt>) -> Option<Waker> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, State::Done(result, adopt)) {
            State::Waiting(waker) => waker,
            State::Done(..) | State::Taken => unreachable!("a promise is filled once"),
        }
    }
}

impl<T> State<T> {
    fn take(&mut self) -> Option<Result<T, Error>> {
        if matches!(self, Self::Waiting(_)) {
            return None;
        }
        match std::mem::replace(self, Self::Taken) {
            Self::Done(result, _adopted) => Some(result),
            Self::Waiting(_) | Self::Taken => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::atomic::AtomicUsize, task::Wake, thread};

    use super::*;

    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a completion is waited for by another thread")]
    fn a_thread_waits_and_is_woken_once_filled() {
        let pairs: Vec<_> = (0..100).map(|_| Completion::<u64>::pair()).collect();
        let (completions, promises): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
        let waiter = thread::spawn(move || {
            let waits = completions.into_iter().map(Completion::wait);
            waits.map(Result::unwrap).sum::<u64>()
        });
        for promise in promises {
            promise.fill(Ok(2));
        }
        assert_eq!(waiter.join().unwrap(), 200);
    }

    #[test]
    fn a_future_is_woken_and_gives_its_answer_once() {
        let (mut completion, promise) = Completion::<u64>::pair();
        let counter = Arc::new(Counter(AtomicUsize::new(0)));
        let waker = Arc::clone(&counter).into();
        let mut cx = Context::from_waker(&waker);
        assert!(Pin::new(&mut completion).poll(&mut cx).is_pending());
        assert_eq!(completion.try_take(), None);
        promise.fill(Ok(7));
        assert_eq!(counter.0.load(Ordering::SeqCst), 1);
        assert_eq!(Pin::new(&mut completion).poll(&mut cx), Poll::Ready(Ok(7)));
        assert_eq!(Pin::new(&mut completion).poll(&mut cx), Poll::Ready(Err(Error::Taken)));
    }

    #[test]
    fn a_timeout_leaves_the_request_in_flight() {
        let (mut completion, promise) = Completion::<u64>::pair();
        assert_eq!(completion.wait_timeout(Duration::from_millis(1)), None);
        promise.fill(Ok(1));
        let answer = completion.wait_timeout(Duration::from_secs(10));
        assert_eq!(answer, Some(Ok(1)));
    }

    #[test]
    fn a_dropped_promise_reports_whether_the_outcome_is_known() {
        let (completion, promise) = Completion::<u64>::pair();
        drop(promise);
        let error = completion.wait().expect_err("nobody answered");
        assert!(!error.outcome_unknown(), "{error}");
        let (completion, mut promise) = Completion::<u64>::pair();
        promise.submitted();
        drop(promise);
        let error = completion.wait().expect_err("nobody answered");
        assert!(error.outcome_unknown(), "{error}");
    }

    #[test]
    fn a_refusal_is_adopted_when_the_application_looks_at_it_or_drops_it() {
        for look in [true, false] {
            let handle = Arc::new(AtomicU64::new(0));
            let (mut completion, promise) = Completion::<u64>::pair();
            let adopt = Adopt { handle: Arc::clone(&handle), generation: 3 };
            promise.fill_adopting(Err(Error::Withheld), Some(adopt));
            assert!(completion.is_done());
            assert_eq!(handle.load(Ordering::SeqCst), 0, "not seen yet");
            if look {
                assert_eq!(completion.try_take(), Some(Err(Error::Withheld)));
            } else {
                drop(completion);
            }
            assert_eq!(handle.load(Ordering::SeqCst), 3);
        }
    }
}
