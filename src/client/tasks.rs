//! A minimal executor for the crate's own background work. The host polls it in its turns.
//!
//! Tasks make calls like any handle, and must not block. They are dropped when the host stops.

use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    mem,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Wake, Waker},
};

use parking_lot::Mutex;

use crate::client::{Client, Completion, Error, Shared, completion::guarded};

#[derive(Debug, Default)]
pub(crate) struct Tasks {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// All tasks except the one that is being polled.
    waiting: BTreeMap<u64, Task>,
    woken: Vec<u64>,
    cancelled: Vec<u64>,
    stopped: bool,
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    waker: Waker,
}

impl Tasks {
    /// Drops cancelled tasks and polls woken ones. Returns whether there were any.
    pub(crate) fn run(&self) -> bool {
        let mut state = self.state.lock();
        let woken = mem::take(&mut state.woken);
        let cancelled = mem::take(&mut state.cancelled);
        drop(state);
        for &id in &cancelled {
            drop(self.take(id));
        }
        for &id in &woken {
            let Some(mut task) = self.take(id) else { continue };
            let mut cx = Context::from_waker(&task.waker);
            let mut is_pending = false;
            guarded(|| is_pending = task.future.as_mut().poll(&mut cx).is_pending());
            if is_pending {
                self.state.lock().waiting.insert(id, task);
            }
        }
        !(woken.is_empty() && cancelled.is_empty())
    }

    /// Drops all tasks, and accepts no more.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        state.stopped = true;
        let waiting = mem::take(&mut state.waiting);
        drop(state);
        drop(waiting);
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.state.lock().waiting.len()
    }

    fn take(&self, id: u64) -> Option<Task> {
        self.state.lock().waiting.remove(&id)
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Task")
    }
}

struct TaskHandle {
    shared: Weak<Shared>,
    id: u64,
}

impl TaskHandle {
    fn enqueue(&self, list: fn(&mut State) -> &mut Vec<u64>) {
        let Some(shared) = self.shared.upgrade() else { return };
        let mut state = shared.tasks.state.lock();
        if !state.stopped {
            list(&mut state).push(self.id);
            drop(state);
            shared.mailbox.request_turn();
        }
    }
}

impl Wake for TaskHandle {
    fn wake(self: Arc<Self>) {
        self.enqueue(|state| &mut state.woken);
    }
}

/// Cancels a task when it is dropped.
pub(super) struct CancelOnDrop(Arc<TaskHandle>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.enqueue(|state| &mut state.cancelled);
    }
}

impl Client {
    /// Runs `work` on the host, even if the returned completion is dropped.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        let (completion, promise) = self.promise();
        self.spawn(async move { promise.fill(work.await) });
        completion
    }

    /// Runs `work` on the host until it completes or the returned completion is dropped.
    pub(crate) fn run_cancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        let (completion, promise) = self.promise();
        let handle = self.start_task(Box::pin(async move { promise.fill(work.await) }));
        completion.cancelling(CancelOnDrop(handle))
    }

    /// Runs `work` on the host, or drops it if the host has stopped.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.start_task(Box::pin(work));
    }

    fn start_task(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) -> Arc<TaskHandle> {
        let id = self.next_id();
        let handle = Arc::new(TaskHandle { shared: Arc::downgrade(&self.shared), id });
        let mut state = self.shared.tasks.state.lock();
        if !state.stopped {
            state.waiting.insert(id, Task { future, waker: Arc::clone(&handle).into() });
            state.woken.push(id);
        }
        drop(state);
        self.mailbox().request_turn();
        handle
    }
}
