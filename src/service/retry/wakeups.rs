//! Detects a call that has been woken, but that the application does not poll
//! (docs/design/recipes.md, "Failed requests").
//!
//! If the application stops polling the future of a call, the host still makes that call the holder
//! when it reaches the head of the queue, and the job never starts. Detecting that costs one
//! allocation for each call.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use crate::sys::task::Guarded;

/// A waker that records each wakeup, and passes it on to the task of the call.
#[derive(Default)]
pub(super) struct Wakeups {
    /// The waker of the application's task.
    task: Guarded<AtomicWaker>,
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum State {
    /// The call has not been woken since its last poll.
    #[default]
    Polled,
    /// The call is woken, and no periodic check has found that yet.
    Woken,
    /// The call is woken, and a periodic check first found that at this time. Taking the time in
    /// the check spares each wakeup a reading of the clock.
    Noticed(Duration),
}

impl Wakeups {
    /// Polls `future` with this as its waker.
    pub(super) fn poll<F: Future>(
        self: &Arc<Self>,
        future: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<F::Output> {
        self.task.register(cx.waker());
        *self.state.lock() = State::Polled;
        future.poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
    }

    /// Returns the time for which the periodic checks have found the call woken and not polled.
    pub(super) fn check(&self, now: Duration) -> Duration {
        let mut state = self.state.lock();
        match *state {
            State::Polled => Duration::ZERO,
            State::Woken => {
                *state = State::Noticed(now);
                Duration::ZERO
            }
            State::Noticed(since) => now.saturating_sub(since),
        }
    }
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        let mut state = self.state.lock();
        // A further wakeup must not restart the time of an earlier one.
        if *state == State::Polled {
            *state = State::Woken;
        }
        drop(state);
        self.task.wake();
    }
}
