//! Waiting for futures, and waking their tasks.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use futures_lite::future::or;
use futures_util::FutureExt;

/// Polls `future` on this thread until it is ready. Returns `None` once `timeout` has passed.
///
/// # Panics
///
/// In a simulation, if it would block: the only thread would wait for itself.
#[expect(clippy::disallowed_methods, reason = "a thread can only block in real time")]
pub(crate) fn block_on<T>(
    is_simulated: bool,
    timeout: Option<Duration>,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    let (parker, unparker) = parking::pair();
    let waker = Waker::from(unparker);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        // In a simulation, the result must not depend on how long the poll has taken.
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
        match deadline {
            Some(deadline) => _ = parker.park_deadline(deadline),
            None => parker.park(),
        }
    }
}

/// Adds [`until`](Until::until) to every future.
pub(crate) trait Until: Future + Sized {
    /// Runs this future, or returns the output of `interrupt` as an error if that completes first.
    ///
    /// For a choice between futures with one kind of output, use [`or`]. Both prefer the left side
    /// if both are ready, so a simulation is reproducible.
    fn until<I: Future>(
        self,
        interrupt: I,
    ) -> impl Future<Output = Result<Self::Output, I::Output>> {
        // An `async fn` would store both futures twice, which multiplies when calls are nested.
        or(self.map(Ok), interrupt.map(Err))
    }
}

impl<F: Future> Until for F {}

/// Wakes a task.
pub(crate) fn wake(waker: Waker) {
    guarded(|| waker.wake());
}

/// Calls application code, such as a waker. A panic is reported by the panic hook and does not stop
/// the node.
pub(crate) fn guarded(call: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(call));
}
