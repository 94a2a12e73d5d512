//! Slow work that a host passes to another thread.

use crate::{node::Garbage, wal::Chore, wal::ChoreDone};

/// A task that is slow and not urgent.
#[derive(Debug)]
#[must_use = "run the task, and pass its result to `Host::background_task_done`"]
pub struct BackgroundTask(Work);

#[derive(Debug)]
enum Work {
    /// Large values to drop.
    Drop(Garbage),
    Log(Chore),
    /// Disconnects the channel, to show that all earlier tasks have finished.
    #[cfg(feature = "tcp")]
    Barrier(crossbeam_channel::Sender<()>),
}

/// The result of a [`BackgroundTask`], to be passed to
/// [`Host::background_task_done`](super::Host::background_task_done).
#[derive(Debug)]
pub struct BackgroundTaskDone(pub(super) ChoreDone);

impl BackgroundTask {
    pub(super) fn drop(garbage: Garbage) -> Self {
        Self(Work::Drop(garbage))
    }

    pub(super) fn log(chore: Chore) -> Self {
        Self(Work::Log(chore))
    }

    #[cfg(feature = "tcp")]
    pub(super) fn barrier(reached: crossbeam_channel::Sender<()>) -> Self {
        Self(Work::Barrier(reached))
    }

    /// Runs the task. A result must be passed back to the host.
    pub fn run(self) -> Option<BackgroundTaskDone> {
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
