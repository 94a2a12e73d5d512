//! An executor that polls futures late, or drops them early.
//!
//! The executor stands for an application that is busy, or that cancels its calls. A future is
//! polled only after its waker was called, so after a lost wake-up it never completes.

use std::{
    cell::Cell,
    pin::Pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
    time::Duration,
};

use super::log::CallId;

/// Futures, each with a label of type `C` for its call.
pub(super) struct Tasks<C = CallId>(Vec<Task<C>>);

/// The future that consumes the result of one call.
struct Task<C> {
    call: C,
    future: Pin<Box<dyn Future<Output = ()>>>,
    schedule: Schedule,
    woken: Arc<Flag>,
}

/// The times, on the clock of its process, at which a task is polled and dropped. It is unrelated
/// to the recipe of that name.
#[derive(Default)]
pub(super) struct Schedule {
    /// The task is neither polled nor dropped before this time.
    pub(super) paused_until: Rc<Cell<Duration>>,
    pub(super) cancel_at: Option<Duration>,
}

/// The waker of a task. It records that the task must be polled.
struct Flag(AtomicBool);

impl<C> Default for Tasks<C> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<C: Copy> Tasks<C> {
    /// Adds a task, which starts as woken.
    pub(super) fn spawn(
        &mut self,
        call: C,
        schedule: Schedule,
        future: impl Future<Output = ()> + 'static,
    ) {
        let woken = Arc::new(Flag(AtomicBool::new(true)));
        self.0.push(Task { call, future: Box::pin(future), schedule, woken });
    }

    /// Polls the woken tasks, and drops the cancelled ones. While the workload is stopping, no task
    /// is paused or cancelled.
    pub(super) fn run(&mut self, now: Duration, is_stopping: bool) {
        self.0.retain_mut(|task| {
            if !is_stopping && now < task.schedule.paused_until.get() {
                return true;
            }
            if !is_stopping && task.schedule.cancel_at.is_some_and(|at| at <= now) {
                return false;
            }
            if !task.woken.0.swap(false, Ordering::Relaxed) {
                return true;
            }
            let waker = Waker::from(Arc::clone(&task.woken));
            task.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        });
    }

    /// Drops the tasks for which `keep` is false.
    pub(super) fn retain(&mut self, keep: impl Fn(C) -> bool) {
        self.0.retain(|task| keep(task.call));
    }

    /// Makes the next `run` poll every task that is not paused, whether or not its waker was
    /// called.
    pub(super) fn wake_all(&self) {
        self.0.iter().for_each(|task| task.woken.wake_by_ref());
    }

    /// Returns the labels of the tasks that have not ended.
    pub(super) fn calls(&self) -> impl Iterator<Item = C> {
        self.0.iter().map(|task| task.call)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}
