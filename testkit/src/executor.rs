//! An executor for tests in virtual time, which call it between the steps of their clusters.
//!
//! Like a real runtime, it polls a future only after a wakeup. A lost wakeup therefore stops the
//! future and fails the test. Polling at every step would hide it.

use std::{
    cell::RefCell,
    fmt,
    pin::Pin,
    rc::{Rc, Weak},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// The background tasks of a test, in the order in which they were spawned.
#[derive(Default, Debug)]
pub struct Executor {
    tasks: Vec<Weak<Spawned>>,
}

/// The future of a task, until it completes.
type Spawned = RefCell<Option<Polled<'static, ()>>>;

impl Executor {
    /// Runs `future` until it completes or the task is dropped.
    pub fn spawn<T: 'static>(&mut self, future: impl Future<Output = T> + 'static) -> Task<T> {
        let output = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&output);
        let future = Polled::new(async move {
            slot.replace(Some(future.await));
        });
        let spawned = Rc::new(RefCell::new(Some(future)));
        self.tasks.push(Rc::downgrade(&spawned));
        Task { output, _spawned: spawned }
    }

    /// Polls each task that is new or was woken, once.
    pub fn poll_woken(&mut self) {
        self.tasks.retain(|task| task.strong_count() > 0);
        for task in self.tasks.iter().filter_map(Weak::upgrade) {
            // A future that has completed is dropped at once, and never polled again.
            task.borrow_mut().take_if(|future| future.poll().is_ready());
        }
    }

    /// Stops polling all current tasks without dropping them, as if their thread were blocked.
    /// Returns them for [`resume`](Self::resume).
    pub fn stall_all(&mut self) -> Self {
        std::mem::take(self)
    }

    /// Like [`stall_all`](Self::stall_all), for the `count` oldest tasks.
    pub fn stall_oldest(&mut self, count: usize) -> Self {
        Self { tasks: self.tasks.drain(..count).collect() }
    }

    /// Takes back stalled tasks, with the wakeups that they have received meanwhile.
    pub fn resume(&mut self, stalled: Self) {
        self.tasks.extend(stalled.tasks);
    }
}

/// A spawned future, which is cancelled when this is dropped.
#[derive(Debug)]
pub struct Task<T> {
    output: Rc<RefCell<Option<T>>>,
    /// The only lasting owner of the future. The executor holds a weak reference.
    _spawned: Rc<Spawned>,
}

impl<T> Task<T> {
    /// Returns whether there is an output to take.
    pub fn is_finished(&self) -> bool {
        self.output.borrow().is_some()
    }

    /// Returns a copy of the output, if the task has finished.
    pub fn output(&self) -> Option<T>
    where
        T: Clone,
    {
        self.output.borrow().clone()
    }

    /// Takes the output. Panics if the task has not finished.
    #[track_caller]
    pub fn take(&self) -> T {
        self.output.take().expect("the task has finished")
    }
}

/// A future with its own waker, for a test that decides when it may run. Unlike that of a task, the
/// future may borrow local values.
pub struct Polled<'a, T> {
    future: Pin<Box<dyn Future<Output = T> + 'a>>,
    woken: Arc<Woken>,
    is_complete: bool,
}

impl<'a, T> Polled<'a, T> {
    /// Wraps `future`, whose first poll needs no wakeup.
    pub fn new(future: impl Future<Output = T> + 'a) -> Self {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        Self { future: Box::pin(future), woken, is_complete: false }
    }

    /// Polls the future if it was woken since its last poll. Panics if it has already completed.
    #[track_caller]
    pub fn poll(&mut self) -> Poll<T> {
        assert!(!self.is_complete, "the future has already completed");
        if !self.woken.0.swap(false, Ordering::SeqCst) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(&self.woken));
        let poll = self.future.as_mut().poll(&mut Context::from_waker(&waker));
        self.is_complete = poll.is_ready();
        poll
    }

    /// Like [`poll`](Self::poll), but returns an `Option`.
    #[track_caller]
    pub fn try_finish(&mut self) -> Option<T> {
        match self.poll() {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    /// Returns the future, so that it can continue as a task.
    pub fn into_inner(self) -> Pin<Box<dyn Future<Output = T> + 'a>> {
        self.future
    }
}

impl<T> fmt::Debug for Polled<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Polled").field("woken", &self.woken.0).finish_non_exhaustive()
    }
}

/// A waker that records whether it was called since the last poll.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}
