//! Blocking tasks, which run off the event loop because they can take arbitrarily long.

use std::{
    fmt, io,
    sync::Arc,
    thread::{Builder, JoinHandle},
};

use parking_lot::Mutex;

use super::Bell;

/// A handle to a blocking task that runs on its own thread.
pub(crate) struct Errand<T> {
    found: Arc<Mutex<Option<T>>>,
    thread: Option<JoinHandle<()>>,
}

impl<T: Send + 'static> Errand<T> {
    /// Runs `work` on a new thread, and wakes the service through `bell` when it finishes.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub(crate) fn start(
        bell: &Bell,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Self> {
        let found = Arc::new(Mutex::new(None));
        let (bell, told) = (bell.clone(), Arc::clone(&found));
        let thread = Builder::new().name("quorate-errand".into()).stack_size(STACK_BYTES);
        let thread = thread.spawn(move || {
            let done = work();
            *told.lock() = Some(done);
            bell.ring();
        })?;
        Ok(Self { found, thread: Some(thread) })
    }

    /// Takes the result. Returns `None` if the task is still running or the result was already
    /// taken.
    pub(crate) fn take(&mut self) -> Option<T> {
        let found = self.found.lock().take()?;
        if let Some(thread) = self.thread.take() {
            // The thread is about to exit, so this does not block for long.
            let _ = thread.join();
        }
        Some(found)
    }
}

impl<T> fmt::Debug for Errand<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Errand").finish_non_exhaustive()
    }
}

/// The stack size of a task. Tasks do not recurse or keep large values on the stack.
const STACK_BYTES: usize = 512 << 10;
