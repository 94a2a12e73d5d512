//! Blocking tasks, such as DNS lookups and the reloading of certificates. They run off the event
//! loop because they can take arbitrarily long.

use std::{
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    thread::{self, Builder, JoinHandle},
};

use parking_lot::Mutex;

use super::ServiceWaker;

/// A handle to a blocking task that runs on its own thread.
pub(crate) struct BlockingTask<T> {
    shared: Arc<Mutex<Shared<T>>>,
    /// `None` once the thread is joined. Dropping the handle earlier leaves the thread running.
    thread: Option<JoinHandle<()>>,
}

struct Shared<T> {
    result: Option<thread::Result<T>>,
    /// The waker of the service that last polled the task.
    waker: ServiceWaker,
}

impl<T: Send + 'static> BlockingTask<T> {
    /// Runs `work` on a new thread, and wakes the service through `waker` when it finishes.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub(crate) fn start(
        waker: &ServiceWaker,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Mutex::new(Shared { result: None, waker: waker.clone() }));
        let theirs = Arc::clone(&shared);
        let thread = Builder::new().name("quorate-errand".into()).stack_size(STACK_BYTES);
        let thread = thread.spawn(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            let mut shared = theirs.lock();
            shared.result = Some(result);
            shared.waker.wake();
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Takes the result. Returns `None` if the task is still running or the result was already
    /// taken. If the task has panicked, this resumes the panic, so that the service does not wait
    /// for ever.
    ///
    /// As with a future, only the `waker` of the latest call is woken, so a service can move to
    /// another event loop while the task runs.
    pub(crate) fn poll(&mut self, waker: &ServiceWaker) -> Option<T> {
        let found = {
            let mut shared = self.shared.lock();
            shared.waker = waker.clone();
            shared.result.take()?
        };
        if let Some(thread) = self.thread.take() {
            // The thread is about to exit, so this does not block for long.
            let _ = thread.join();
        }
        Some(found.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

impl<T> fmt::Debug for BlockingTask<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlockingTask").finish_non_exhaustive()
    }
}

/// The stack size of a task. Tasks do not recurse or keep large values on the stack.
const STACK_BYTES: usize = 512 << 10;

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use mio::event::Event;

    use super::*;
    use crate::sys::net::{EventLoop, NextTurn, Registration, Service};

    /// A service that polls a task, and reports the result of each turn.
    struct Polls {
        blocking_task: BlockingTask<u8>,
        registration: Registration,
        results: mpsc::Sender<Option<u8>>,
    }

    impl Service for Polls {
        fn notice(&mut self, _: usize, _: &Event) {}

        fn turn(&mut self) -> NextTurn {
            let result = self.blocking_task.poll(self.registration.service_waker());
            self.results.send(result).unwrap();
            if result.is_some() { NextTurn::Over } else { NextTurn::Within(Duration::MAX) }
        }
    }

    #[test]
    fn a_task_wakes_the_loop_that_its_service_has_moved_to() {
        let (finish, finished) = mpsc::channel();
        let first = EventLoop::new().unwrap();
        let (results, turns) = mpsc::channel();
        let mut started = None;
        // The task starts with a waker of the first loop, which never runs. The closure only
        // borrows that waker, and fails so that no service is added.
        let _ = first.handle().register(|registration| {
            started = Some(BlockingTask::start(registration.service_waker(), move || {
                finished.recv().unwrap()
            })?);
            Err(io::ErrorKind::Other.into())
        });
        let blocking_task = started.unwrap();
        let (_, thread) = EventLoop::spawn("second".into(), |registration| {
            Ok(Box::new(Polls { blocking_task, registration, results }))
        })
        .unwrap();
        let next_turn = || turns.recv_timeout(testkit::wait::DEADLINE);
        // The first turn finds the task still running. Only a wakeup can cause the second.
        assert_eq!(next_turn(), Ok(None));
        finish.send(7).unwrap();
        assert_eq!(next_turn(), Ok(Some(7)));
        thread.join().unwrap();
    }
}
