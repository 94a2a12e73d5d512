//! The executor of the crate's own background work. The host runs it in its turns.
//!
//! Tasks make calls like any handle, and must not block. They run in the order in which they were
//! woken, and are dropped when the host stops.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    task::Waker,
};

use async_task::Runnable;
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;

use crate::{base::collections::SlabMap, sys::task::HostSignal};

/// A running task. Dropping this cancels it: the host drops its future in the next turn.
pub(crate) type Task = async_task::Task<()>;

/// The tasks of one host.
#[derive(Debug)]
pub(crate) struct Executor {
    state: Mutex<ExecutorState>,
    signal: Arc<HostSignal>,
}

#[derive(Debug, Default)]
struct ExecutorState {
    /// The tasks to poll in the next turn, in the order of their wake-ups.
    woken: Vec<Runnable>,
    /// The wakers of all unfinished tasks, through which they are dropped when the host stops.
    unfinished: SlabMap<u64, Waker>,
    last_id: u64,
    is_stopped: bool,
}

/// A guard that removes a task from [`ExecutorState::unfinished`]. The task's future owns it, so it
/// is dropped when the task completes or is cancelled.
struct TaskEntry {
    executor: Weak<Executor>,
    id: u64,
}

/// Starts a task that needs no executor: it is polled now, and then by each of its wakers.
pub(crate) fn spawn_inline(future: BoxFuture<'static, ()>) -> Task {
    let (runnable, task) = async_task::spawn(future, |runnable: Runnable| {
        runnable.run();
    });
    runnable.run();
    task
}

impl Executor {
    pub(crate) fn new(signal: Arc<HostSignal>) -> Self {
        Self { state: Mutex::default(), signal }
    }

    /// Starts a task, or drops `future` if the host has stopped.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> Task {
        self.spawn_boxed(Box::pin(future))
    }

    /// Starts a task. This is not generic, so that the code of `async_task` is compiled only once.
    fn spawn_boxed(self: &Arc<Self>, future: BoxFuture<'static, ()>) -> Task {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        let entry = TaskEntry { executor: Arc::downgrade(self), id };
        let executor = Arc::downgrade(self);
        let (runnable, task) = async_task::spawn(future.map(|()| drop(entry)), move |runnable| {
            if let Some(executor) = executor.upgrade() {
                executor.schedule(runnable);
            }
        });
        state.unfinished.insert(id, runnable.waker());
        drop(state);
        runnable.schedule();
        task
    }

    /// Polls the tasks that were woken, and drops the cancelled ones. Returns whether there were
    /// any.
    pub(crate) fn run(&self) -> bool {
        let woken = mem::take(&mut self.state.lock().woken);
        let has_run = !woken.is_empty();
        for runnable in woken {
            if self.signal.is_simulated() {
                // A failed assertion must fail the simulation.
                runnable.run();
            } else if catch_unwind(AssertUnwindSafe(|| runnable.run())).is_err() {
                // The host must stop, because it cannot work without the task. For example, the
                // task may have been the one to tell a job that its term ends.
                self.signal.report_panic();
            }
        }
        has_run
    }

    /// Drops all tasks, and accepts no more.
    pub(crate) fn stop(&self) {
        // Only dropping its `Runnable` drops a task's future, and waking the task produces that.
        // All are queued before any is dropped, so that none is dropped inside another's drop.
        let unfinished = mem::take(&mut self.state.lock().unfinished);
        for waker in unfinished.into_values() {
            waker.wake();
        }

        let mut state = self.state.lock();
        state.is_stopped = true;
        let woken = mem::take(&mut state.woken);
        // Outside the lock: the destructors of the futures take it.
        drop(state);
        drop(woken);
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.state.lock().unfinished.len()
    }

    /// Queues a task that was woken. After a stop it drops `runnable` instead, which cancels the
    /// task.
    fn schedule(&self, runnable: Runnable) {
        let mut state = self.state.lock();
        if !state.is_stopped {
            state.woken.push(runnable);
            drop(state);
            self.signal.request_turn();
        }
    }
}

impl Drop for TaskEntry {
    fn drop(&mut self) {
        if let Some(executor) = self.executor.upgrade() {
            let waker = executor.state.lock().unfinished.remove(&self.id);
            // Outside the lock: dropping the last waker of a task schedules it.
            drop(waker);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    /// Starts a task that never ends. The returned count drops to 1 when its future is dropped.
    fn spawn_endless(executor: &Arc<Executor>) -> (Task, Arc<()>) {
        let owners = Arc::new(());
        let owner = Arc::clone(&owners);
        (executor.spawn(pending().map(|()| drop(owner))), owners)
    }

    #[test]
    fn a_cancelled_task_is_dropped_by_the_host_in_its_next_turn() {
        let executor = Arc::new(Executor::new(Arc::default()));
        let (task, owners) = spawn_endless(&executor);
        assert!(executor.run() && !executor.run());
        // This clears the request for a turn that the spawn has made.
        executor.signal.poll_stopped();
        drop(task);
        assert_eq!(Arc::strong_count(&owners), 2);
        // The drop has requested a turn, which counts as work even for a host that takes no other
        // input (`true`).
        assert!(executor.signal.has_work(true) && executor.run());
        assert_eq!((Arc::strong_count(&owners), executor.len()), (1, 0));
    }

    #[test]
    fn stopping_drops_waiting_queued_and_later_tasks() {
        let executor = Arc::new(Executor::new(Arc::default()));
        let waiting = spawn_endless(&executor);
        executor.run();
        let queued = spawn_endless(&executor);
        executor.stop();
        for (_task, owners) in [waiting, queued, spawn_endless(&executor)] {
            assert_eq!(Arc::strong_count(&owners), 1);
        }
        assert_eq!(executor.len(), 0);
    }

    #[test]
    fn a_panic_is_reported_to_the_host_and_fails_a_simulation() {
        let executor = Arc::new(Executor::new(Arc::default()));
        executor.spawn(async { panic!("a bug") }).detach();
        let next = executor.spawn(async {});
        assert!(executor.run() && next.is_finished() && executor.signal.has_panicked());
        executor.signal.simulate();
        executor.spawn(async { panic!("a bug") }).detach();
        assert!(catch_unwind(AssertUnwindSafe(|| executor.run())).is_err());
        assert_eq!(executor.len(), 0);
    }
}
