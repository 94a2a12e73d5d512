//! The pending result of a request, which can be awaited or waited for.
//!
//! A request costs one allocation, and no system call unless a thread is waiting. Blocked threads
//! are woken through a waker, like tasks, so a host can fill many results before waking any.
//!
//! A request is *submitted* once it has reached the node, after which a failure leaves its outcome
//! unknown.

use std::{
    convert::identity,
    fmt,
    future::{Future, poll_fn},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    client::{Error, NodeGone, state::gate::UnreadRefusal},
    core::request::RequestError,
    sys::task::{LoopThread, Task, block_on, wake},
};

/// The pending result of a request. Await it on any runtime, or call [`wait`](Self::wait).
///
/// The request starts with the call that returns this, and dropping this does not undo a write. It
/// does cancel some calls that take several steps, such as `register` and `delete_in_steps`: see
/// [When a call starts](crate::Service#when-a-call-starts).
///
/// Unless the call's documentation says otherwise, it completes within the request timeout
/// ([`Limits::request_ticks_max`], 10 s by default) plus 5 % and one tick, even if there is no
/// leader or the disk hangs. There is no need to wait for a leader before the first request.
///
/// Wakers are called on the member's thread, so a waker that blocks stalls the member.
///
/// [`Limits::request_ticks_max`]: crate::options::Limits::request_ticks_max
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
    source: Source<T>,
    /// The thread on which blocking would deadlock, if the result needs a turn of a host.
    loop_thread: Option<Arc<LoopThread>>,
    /// The task that produces the result, if dropping the completion is to cancel it. It is dropped
    /// after `source`, so that its promise is abandoned by then.
    task: Option<Task>,
}

enum Source<T> {
    /// The result was known at the call, so there is no promise. `None` once it has been taken.
    Ready(Option<Result<T, Error>>),
    Pending(Arc<Slot<T>>),
}

impl<T> Completion<T> {
    pub(crate) fn ready(result: Result<T, Error>) -> Self {
        Self { source: Source::Ready(Some(result)), loop_thread: None, task: None }
    }

    /// Returns a completion and the promise that fills it.
    pub(crate) fn pair() -> (Self, Promise<T>)
    where
        T: Send + 'static,
    {
        Self::decoding(identity)
    }

    /// Like [`pair`](Self::pair), but the promise takes any kind of result, which `decode` converts
    /// on the thread that fills it.
    pub(crate) fn decoding<R>(decode: impl Decode<R, T>) -> (Self, Promise<R>)
    where
        T: Send + 'static,
    {
        let slot = Arc::new(Slot { state: Mutex::new(SlotState::Waiting(None)), decode });
        let promise = Promise { slot: Some(slot.clone()), submitted: false };
        (Self { source: Source::Pending(slot), loop_thread: None, task: None }, promise)
    }

    /// Records that the result needs a turn of the host that `loop_thread` runs. A blocking wait on
    /// that thread then panics instead of hanging.
    pub(crate) fn needing(self, loop_thread: &Arc<LoopThread>) -> Self {
        Self { loop_thread: Some(Arc::clone(loop_thread)), ..self }
    }

    /// Makes dropping this completion cancel `task`.
    pub(super) fn cancelling(self, task: Task) -> Self {
        Self { task: Some(task), ..self }
    }

    /// Undoes [`cancelling`](Self::cancelling).
    pub(crate) fn detached(mut self) -> Self {
        if let Some(task) = self.task.take() {
            task.detach();
        }
        self
    }

    /// Calls `callback` with the result, on the thread that provides it. This costs less than a
    /// task that only waits.
    pub(crate) fn on_result(self, callback: impl FnOnce(Result<T, Error>) + Send + 'static)
    where
        T: Send + 'static,
    {
        // The first wake polls the completion, which registers the continuation as its waker.
        Arc::new(Continuation(Mutex::new(Some((self, callback))))).wake();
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
    /// Panics after 10 s on the thread that turns the [`Host`](crate::Host), because the result
    /// needs a turn. In a simulation (`sim`), it panics at once if the result is not ready. Use
    /// [`try_take`](Self::try_take) in both cases. All other blocking calls without a timeout panic
    /// in the same cases.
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
        match &mut self.source {
            Source::Ready(result) => result.take(),
            Source::Pending(slot) => {
                let result = slot.state.lock().take();
                result.or_else(|| self.fail_if_forked())
            }
        }
    }

    /// Returns `true` if the result is ready or was already taken.
    pub fn is_done(&self) -> bool {
        match &self.source {
            Source::Ready(_) => true,
            Source::Pending(slot) => !matches!(*slot.state.lock(), SlotState::Waiting(_)),
        }
    }

    /// Returns `Ready` once the result is ready or was already taken.
    fn poll_done(&self, cx: &mut Context<'_>) -> Poll<()> {
        let Source::Pending(slot) = &self.source else { return Poll::Ready(()) };
        let SlotState::Waiting(waker) = &mut *slot.state.lock() else { return Poll::Ready(()) };
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        if self.is_forked() { Poll::Ready(()) } else { Poll::Pending }
    }

    fn is_forked(&self) -> bool {
        self.loop_thread.as_ref().is_some_and(|thread| thread.is_forked())
    }

    /// Returns the error of a request that no thread of this process will answer.
    fn fail_if_forked(&mut self) -> Option<Result<T, Error>> {
        if self.is_done() || !self.is_forked() {
            return None;
        }
        self.source = Source::Ready(None);
        Some(Err(Error::Forked))
    }

    fn block(&self, timeout: Option<Duration>) {
        // A call that is not going to wait skips `block_on`, which allocates a parker.
        if timeout != Some(Duration::ZERO) && !self.is_done() {
            block_on(self.loop_thread.as_deref(), timeout, poll_fn(|cx| self.poll_done(cx)));
        }
    }
}

impl<T> Future for Completion<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_done(cx).map(|()| self.try_take().unwrap_or(Err(Error::Taken)))
    }
}

// The result is only ever moved out and never polled in place, so `T` need not be `Unpin`.
impl<T> Unpin for Completion<T> {}

impl<T> fmt::Debug for Completion<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Completion").field("done", &self.is_done()).finish()
    }
}

/// A completion with its callback, which serves as that completion's waker. The promise breaks this
/// cycle when it is filled or dropped.
struct Continuation<T, F>(Mutex<Option<(Completion<T>, F)>>);

impl<T: Send + 'static, F: FnOnce(Result<T, Error>) + Send + 'static> Wake for Continuation<T, F> {
    fn wake(self: Arc<Self>) {
        let waker = Waker::from(Arc::clone(&self));
        let mut pending = self.0.lock();
        let Some((mut completion, callback)) = pending.take() else { return };
        match Pin::new(&mut completion).poll(&mut Context::from_waker(&waker)) {
            Poll::Pending => *pending = Some((completion, callback)),
            Poll::Ready(result) => {
                drop(pending);
                callback(result);
            }
        }
    }
}

/// A conversion from the result that a host delivers to the one that a caller expects.
pub(crate) trait Decode<R, T>:
    Fn(Result<R, Error>) -> Result<T, Error> + Send + Sync + 'static
{
}

impl<R, T, F> Decode<R, T> for F where
    F: Fn(Result<R, Error>) -> Result<T, Error> + Send + Sync + 'static
{
}

/// The sending side of a [`Completion`]. Dropping it unfilled reports that the node has stopped.
///
/// The default is a promise that has no completion, for a call whose result is not awaited.
pub(crate) struct Promise<T> {
    /// `None` once the promise is filled, or if it never had a completion.
    slot: Option<Arc<dyn Fill<T>>>,
    /// Whether the request may have been applied if no response arrives.
    submitted: bool,
}

impl<T> Promise<T> {
    /// Marks the request as submitted: its outcome is unknown until the response arrives.
    pub(crate) fn mark_submitted(&mut self) {
        self.submitted = true;
    }

    /// Completes the request with `result`, and wakes the task or thread that waits for it.
    pub(crate) fn fill(mut self, result: Result<T, Error>) {
        if let Some(waker) = self.put(result, None) {
            wake(waker);
        }
    }

    /// Fills the promise, and adds the waiter's waker to `wakers` to be woken in a batch.
    pub(crate) fn fill_quietly(mut self, result: Result<T, Error>, wakers: &mut Vec<Waker>) {
        wakers.extend(self.put(result, None));
    }

    /// Fails a request that gets no response.
    pub(crate) fn fail(mut self, failure: Failure<'_>) {
        let (error, unread) = failure.into_error(self.submitted);
        if let Some(waker) = self.put(Err(error), unread) {
            wake(waker);
        }
    }

    /// Returns whether this promise was created with a completion and has not been filled yet.
    pub(crate) fn has_completion(&self) -> bool {
        self.slot.is_some()
    }

    /// Returns whether no completion is left that could take the result.
    pub(crate) fn is_abandoned(&self) -> bool {
        // The slot has only two owners: this promise and the completion.
        self.slot.as_ref().is_none_or(|slot| Arc::strong_count(slot) == 1)
    }

    /// Stores the result, and returns the waker that the caller must wake, if there is one.
    fn put(&mut self, result: Result<T, Error>, unread: Option<UnreadRefusal>) -> Option<Waker> {
        self.slot.take()?.fill(result, unread)
    }
}

impl<T> Default for Promise<T> {
    fn default() -> Self {
        Self { slot: None, submitted: false }
    }
}

impl<T> Drop for Promise<T> {
    fn drop(&mut self) {
        // The drop of a completion may be what drops this promise. A wake would then run inside
        // that drop, and could need a lock that the caller holds.
        if self.is_abandoned() {
            return;
        }
        if let Some(waker) = self.put(Err(Error::stopped(self.submitted)), None) {
            wake(waker);
        }
    }
}

impl<T> fmt::Debug for Promise<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Promise(submitted {})", self.submitted)
    }
}

/// The reason why a request gets no response.
#[derive(Debug)]
pub(crate) enum Failure<'a> {
    /// The request had no effect. For a session's write, the second field is stored with the error,
    /// and is dropped when the application reads that error. Until then, the session's later writes
    /// fail instead of overtaking this one.
    Refused(Error, Option<UnreadRefusal>),
    /// The request timeout has passed.
    TimedOut,
    /// The node has stopped, or was replaced.
    Gone(&'a NodeGone),
}

impl Failure<'_> {
    /// Converts the failure to the error that the caller sees. If the request was `submitted`, a
    /// timeout or a stopped node leaves its outcome unknown, as `Error::timed_out` reports.
    /// Otherwise the error, such as `RequestError::TimedOut`, says that the request had no effect.
    pub(crate) fn into_error(self, submitted: bool) -> (Error, Option<UnreadRefusal>) {
        match self {
            Self::Refused(error, unread) => (error, unread),
            Self::TimedOut if submitted => (Error::timed_out(), None),
            Self::TimedOut => (RequestError::TimedOut.into(), None),
            Self::Gone(gone) => (gone.error(submitted), None),
        }
    }
}

impl From<Error> for Failure<'_> {
    fn from(error: Error) -> Self {
        Self::Refused(error, None)
    }
}

/// The state that a completion and its promise share, which is the only allocation of a request.
///
/// Each side erases the type that it does not need: the completion erases the decoder `D`, and the
/// promise erases the decoded type `T`.
struct Slot<T, D: ?Sized = dyn Send + Sync> {
    state: Mutex<SlotState<T>>,
    decode: D,
}

enum SlotState<T> {
    /// There is no result yet. The waker is that of the latest poll.
    Waiting(Option<Waker>),
    /// The result has not been read. If it is the refusal of a session's write, the second field
    /// holds back that session's later writes, as described at `Failure::Refused`.
    Done(Result<T, Error>, Option<UnreadRefusal>),
    Taken,
}

/// A slot as its promise sees it: a recipient of an undecoded result of type `R`.
trait Fill<R>: Send + Sync {
    /// Stores the result, and returns the waker of the task that waits for it.
    fn fill(&self, result: Result<R, Error>, unread: Option<UnreadRefusal>) -> Option<Waker>;
}

impl<R, T: Send, D: Decode<R, T>> Fill<R> for Slot<T, D> {
    fn fill(&self, result: Result<R, Error>, unread: Option<UnreadRefusal>) -> Option<Waker> {
        let done = SlotState::Done((self.decode)(result), unread);
        match std::mem::replace(&mut *self.state.lock(), done) {
            SlotState::Waiting(waker) => waker,
            SlotState::Done(..) | SlotState::Taken => unreachable!("a promise is filled once"),
        }
    }
}

impl<T> SlotState<T> {
    fn take(&mut self) -> Option<Result<T, Error>> {
        if matches!(self, Self::Waiting(_)) {
            return None;
        }
        match std::mem::replace(self, Self::Taken) {
            // Dropping the `UnreadRefusal` here lets the session's later writes through.
            Self::Done(result, _unread_refusal) => Some(result),
            Self::Waiting(_) | Self::Taken => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        task::Wake,
        thread,
    };

    use super::*;
    use crate::client::state::gate::RefusalGate;

    /// A waker that counts how often it is woken.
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
        let answer = completion.wait_timeout(testkit::wait::DEADLINE);
        assert_eq!(answer, Some(Ok(1)));
    }

    #[test]
    fn a_dropped_promise_reports_whether_the_outcome_is_known() {
        let (completion, promise) = Completion::<u64>::pair();
        drop(promise);
        let error = completion.wait().expect_err("nobody answered");
        assert!(!error.outcome_unknown(), "{error}");
        let (completion, mut promise) = Completion::<u64>::pair();
        promise.mark_submitted();
        drop(promise);
        let error = completion.wait().expect_err("nobody answered");
        assert!(error.outcome_unknown(), "{error}");
    }

    /// A `RefusalGate` holds back a session's writes until the application has seen the last
    /// refusal. `gate.admits(gate.seen())` asks whether a write that is made now may proceed.
    #[test]
    fn a_refusal_is_seen_when_the_application_looks_at_it_or_drops_it() {
        // `look` is whether the application reads the result. Otherwise it drops the completion.
        for look in [true, false] {
            let gate = RefusalGate::default();
            let (mut completion, promise) = Completion::<u64>::pair();
            promise.fail(Failure::Refused(Error::Withheld, Some(gate.refuse())));
            assert!(completion.is_done());
            assert!(!gate.admits(gate.seen()), "not seen yet");
            if look {
                assert_eq!(completion.try_take(), Some(Err(Error::Withheld)));
            } else {
                drop(completion);
            }
            assert!(gate.admits(gate.seen()));
        }
    }
}
