//! A minimal executor for the crate's own background work. The host polls it in its turns.
//!
//! Tasks make calls like any handle, and must not block. They are dropped when the host stops.

use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    mem,
    pin::Pin,
    task::{Context, Waker},
};

use parking_lot::Mutex;

use crate::task::guarded;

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
    /// Adds a task, or drops it if the host has stopped.
    pub(crate) fn insert(
        &self,
        id: u64,
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
        waker: Waker,
    ) {
        let mut state = self.state.lock();
        if !state.stopped {
            state.waiting.insert(id, Task { future, waker });
            state.woken.push(id);
        }
    }

    /// Schedules a task to be polled. Returns `false` if the host has stopped.
    pub(crate) fn wake(&self, id: u64) -> bool {
        self.enqueue(id, |state| &mut state.woken)
    }

    /// Schedules a task to be dropped. Returns `false` if the host has stopped.
    pub(crate) fn cancel(&self, id: u64) -> bool {
        self.enqueue(id, |state| &mut state.cancelled)
    }

    fn enqueue(&self, id: u64, list: fn(&mut State) -> &mut Vec<u64>) -> bool {
        let mut state = self.state.lock();
        if !state.stopped {
            list(&mut state).push(id);
        }
        !state.stopped
    }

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
