//! Waiting for futures, and waking their tasks.
//!
//! A blocking wait that detects a deadlock panics, and does not return an error, because several
//! blocking calls have no error to return. Besides, a loop that ignored the error would stall again
//! at each call.

use std::{
    io::{self, Write as _},
    pin::{Pin, pin},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use parking::Parker;
use parking_lot::Mutex;
use pin_project_lite::pin_project;
use slog::Logger;

use super::guarded;
use crate::sys::platform::Creator;

/// The thread that turns a host, and therefore must not wait for it (docs/design/run-loop.md,
/// "Blocking waits").
#[derive(Debug, Default)]
pub(crate) struct LoopThread {
    /// Whether the host shares the only thread of a simulation with its handles.
    pub(super) is_simulated: AtomicBool,
    /// The thread that seems to have the host, and the reason to believe so. `None` before the host
    /// is used, and after it has ended.
    holder: Mutex<Option<(ThreadId, Evidence)>>,
    /// Set if the host depends on threads that this crate has started.
    creator: OnceLock<Creator>,
}

/// The reason to believe that a host needs a certain thread.
#[derive(Clone, Debug)]
enum Evidence {
    /// The thread has made the last turn.
    Turn,
    /// The thread has only taken a client. It may have passed the host to a loop that starts late,
    /// so a long wait there is logged, and does not panic.
    Client(Logger),
}

impl LoopThread {
    /// Records that the host depends on threads that this process has started.
    pub(crate) fn note_own_threads(&self) {
        self.creator.get_or_init(Creator::current);
    }

    /// Returns whether this process is the child of a `fork`, and so lacks those threads. That
    /// takes a system call, so ask only before a wait, or before a use of the parent's claims.
    pub(crate) fn is_forked(&self) -> bool {
        self.creator.get().is_some_and(|creator| creator.is_forked())
    }

    /// Records that the current thread turns the host.
    pub(crate) fn note_turn(&self) {
        *self.holder.lock() = Some((thread::current().id(), Evidence::Turn));
    }

    /// Records that the current thread takes a client from the host, and may wait for a handle
    /// before its first turn.
    pub(crate) fn note_client(&self, logger: &Logger) {
        // If this thread has already made a turn, that stronger evidence stays.
        if self.evidence().is_none() {
            *self.holder.lock() = Some((thread::current().id(), Evidence::Client(logger.clone())));
        }
    }

    /// Records that the host has ended, so that no result depends on a turn.
    pub(crate) fn clear(&self) {
        *self.holder.lock() = None;
    }

    /// Returns `None` if the host does not seem to need the current thread.
    fn evidence(&self) -> Option<Evidence> {
        match &*self.holder.lock() {
            Some((id, evidence)) if *id == thread::current().id() => Some(evidence.clone()),
            _ => None,
        }
    }

    /// Parks the current thread until it is woken. Panics if this thread turns the host.
    fn park(&self, parker: &Parker) {
        // The host may be on its way to another thread, as on a runtime that steals tasks, so a
        // deadlock is assumed only after a while. The wait has steps of one second, so that a pause
        // of the whole process uses up only one of them.
        for seconds in 0.. {
            match self.evidence() {
                None => break,
                Some(_) if seconds < DEADLOCK_SECONDS => {}
                Some(Evidence::Turn) => panic!(
                    "a blocking call has waited for {seconds} s on the thread that turns its host, \
                     so it can never complete: poll it between turns, or wait on another thread"
                ),
                Some(Evidence::Client(logger)) => {
                    let message = format!(
                        "a blocking call has waited for {seconds} s, and its host has had no turn: \
                         start the loop on another thread first, or poll the call between turns"
                    );
                    slog::error!(logger, "{}", message);
                    // The default logger may discard that, so it also goes where a panic would.
                    _ = writeln!(io::stderr(), "quorate: {message}");
                    break;
                }
            }
            if parker.park_timeout(Duration::from_secs(1)) {
                return;
            }
        }
        parker.park();
    }
}

/// Polls `future` on this thread until it is ready. Returns `None` once `timeout` has passed.
///
/// # Panics
///
/// If the thread would wait for itself, because it is the `loop_thread` of the host that completes
/// `future`. Outside a simulation, a wait with a timeout times out instead.
#[expect(clippy::disallowed_methods, reason = "a thread can only block in real time")]
pub(crate) fn block_on<T>(
    loop_thread: Option<&LoopThread>,
    timeout: Option<Duration>,
    future: impl Future<Output = T>,
) -> Option<T> {
    let is_simulated = loop_thread.is_some_and(|thread| thread.is_simulated.load(SeqCst));
    let mut future = pin!(future);
    // A timeout that is too long to represent counts as none.
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    let (parker, unparker) = parking::pair();
    let waker = Waker::from(unparker);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        // In a simulation, the result must not depend on real time, so only a timeout of zero
        // counts as passed.
        let is_over = if is_simulated {
            timeout == Some(Duration::ZERO)
        } else {
            deadline.is_some_and(|deadline| Instant::now() >= deadline)
        };
        if is_over {
            return None;
        }
        assert!(
            !is_simulated,
            "a blocking wait would deadlock the simulation's only thread; poll, or use `try_take`"
        );
        match (deadline, loop_thread) {
            (Some(deadline), _) => _ = parker.park_deadline(deadline),
            (None, Some(loop_thread)) => loop_thread.park(&parker),
            (None, None) => parker.park(),
        }
    }
}

/// Adds [`until`](Until::until) to every future.
pub(crate) trait Until: Future + Sized {
    /// Runs this future, or returns the output of `interrupt` as an error if that completes first.
    ///
    /// For a choice between futures with one kind of output, use `or`. Both prefer the left side
    /// if both are ready, so a simulation is reproducible.
    fn until<I: Future>(
        self,
        interrupt: I,
    ) -> impl Future<Output = Result<Self::Output, I::Output>> {
        // An `async fn` would store both futures twice, which multiplies when calls are nested.
        Interruptible { future: Some(self), interrupt: Some(interrupt) }
    }
}

impl<F: Future> Until for F {}

pin_project! {
    /// The future of [`Until::until`]. Library combinators would compile some twenty functions for
    /// each call. The side that completes is dropped at once, to release what it holds.
    struct Interruptible<F, I> {
        #[pin]
        future: Option<F>,
        #[pin]
        interrupt: Option<I>,
    }
}

impl<F: Future, I: Future> Future for Interruptible<F, I> {
    type Output = Result<F::Output, I::Output>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = poll_and_drop(this.future, context) {
            return Poll::Ready(Ok(output));
        }
        match poll_and_drop(this.interrupt, context) {
            Poll::Ready(output) => Poll::Ready(Err(output)),
            Poll::Pending => Poll::Pending,
        }
    }
}

/// Polls the future in `slot`, and drops it if it completes.
fn poll_and_drop<F: Future>(
    mut slot: Pin<&mut Option<F>>,
    context: &mut Context<'_>,
) -> Poll<F::Output> {
    let Some(future) = slot.as_mut().as_pin_mut() else {
        unreachable!("a future is not polled after it has completed")
    };
    let poll = future.poll(context);
    if poll.is_ready() {
        slot.set(None);
    }
    poll
}

/// Wakes a task.
pub(crate) fn wake(waker: Waker) {
    guarded(|| waker.wake());
}

/// Wakers that are woken even if a panic ends their scope.
#[derive(Default)]
pub(crate) struct WakeOnDrop(pub(crate) Vec<Waker>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        for waker in self.0.drain(..) {
            wake(waker);
        }
    }
}

/// The time without a turn after which a wait on the host's own thread counts as a deadlock. It
/// must exceed the time in which a host moves to another thread, so it is not the request timeout,
/// which can be as short as 100 ms. Neither the network nor the disk delays the start of a turn on
/// another thread. Waiting longer would gain nothing, because sessions with the default TTL are
/// lost by then.
const DEADLOCK_SECONDS: u32 = 10;
