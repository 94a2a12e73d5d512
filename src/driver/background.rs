//! Slow work that a host passes to another thread, so that it does not delay a turn: freeing large
//! values, and the chores of the log, such as deleting old files.
//!
//! A turn returns these tasks. Under a [`Driver`](super::Driver), a [`TaskQueue`] runs them.

use std::{mem, sync::Arc, time::Duration};

use crossbeam_channel::Sender;
use parking_lot::Mutex;

use crate::{
    core::node::Garbage,
    storage::wal::{Chore, ChoreDone},
    sys::task::HostSignal,
};

/// A task that is slow and not urgent.
#[derive(Debug)]
#[must_use = "run the task, and pass its result to `Host::background_task_done`"]
pub(crate) struct BackgroundTask(Work);

#[derive(Debug)]
enum Work {
    /// Large values to drop.
    Drop(Garbage),
    /// File work of the write-ahead log.
    Log(Chore),
    /// A sender to drop. Tasks run in order, so its receiver then knows that all earlier tasks have
    /// finished.
    #[cfg(feature = "tcp")]
    Barrier(Sender<()>),
}

/// The result of a [`BackgroundTask`], to be passed to
/// `Host::background_task_done`.
#[derive(Debug)]
pub(crate) struct BackgroundTaskDone(pub(super) ChoreDone);

impl BackgroundTask {
    pub(super) fn drop(garbage: Garbage) -> Self {
        Self(Work::Drop(garbage))
    }

    pub(super) fn log(chore: Chore) -> Self {
        Self(Work::Log(chore))
    }

    /// Runs the task. A result must be passed back to the host.
    pub(crate) fn run(self) -> Option<BackgroundTaskDone> {
        match self.0 {
            Work::Drop(garbage) => {
                drop(garbage);
                None
            }
            #[cfg(feature = "tcp")]
            Work::Barrier(reached) => {
                drop(reached);
                None
            }
            Work::Log(chore) => Some(BackgroundTaskDone(chore.run())),
        }
    }
}

/// The queue of the thread that runs background tasks. Dropping it ends the thread.
#[derive(Debug)]
pub(super) struct TaskQueue {
    tasks: Sender<BackgroundTask>,
    /// The results that the host has yet to take.
    done: Arc<Mutex<Vec<BackgroundTaskDone>>>,
}

impl TaskQueue {
    /// Returns a queue, and the body of its thread.
    pub(super) fn new() -> (Self, impl FnOnce(&HostSignal) + Send + 'static) {
        let (tasks, received) = crossbeam_channel::bounded(TASKS_MAX);
        let done = Arc::new(Mutex::new(Vec::new()));
        let results = Arc::clone(&done);
        let body = move |signal: &HostSignal| {
            for task in received {
                if let Some(finished) = BackgroundTask::run(task) {
                    results.lock().push(finished);
                    signal.request_turn();
                }
            }
        };
        (Self { tasks, done }, body)
    }

    /// Queues a task. If the queue is full, runs it on this thread and returns its result, which
    /// slows the host down to the pace of its tasks.
    pub(super) fn submit(&self, task: BackgroundTask) -> Option<BackgroundTaskDone> {
        match self.tasks.try_send(task) {
            Ok(()) => None,
            Err(refused) => refused.into_inner().run(),
        }
    }

    pub(super) fn take_done(&self) -> Vec<BackgroundTaskDone> {
        mem::take(&mut self.done.lock())
    }

    /// Waits until the queued tasks have run, or the disk appears to hang.
    #[cfg(feature = "tcp")]
    pub(super) fn flush(&self) {
        // Nothing is ever sent on this channel. The wait ends when the task drops the sender.
        let (reached, barrier) = crossbeam_channel::bounded(0);
        let _ = self.tasks.send_timeout(BackgroundTask(Work::Barrier(reached)), DISK_TIMEOUT);
        let _ = barrier.recv_timeout(DISK_TIMEOUT);
    }
}

/// The time to wait for threads that may be blocked on the disk. After that, the disk is taken to
/// hang, and the caller goes on without them.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of outstanding tasks above which the host runs them itself.
pub(super) const TASKS_MAX: usize = 64;
