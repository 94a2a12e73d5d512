//! The services of a host, which are closed before it stops.
//!
//! A host cannot import `service`, so it reaches its services through the trait [`Shutdown`]
//! (docs/design/service.md, "Shutdown"). This file also has the counts that all schedules of a host
//! share.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    base::collections::SlabMap,
    client::{Completion, Error},
};

/// A service, as the layers below it see it.
pub(crate) trait Shutdown: Send + Sync {
    /// Starts to close the service. Later calls to it fail with `reason`.
    fn shut_down(self: Arc<Self>, reason: Error) -> Closing;

    /// Returns whether jobs are running, and the calling thread was the last to poll each of them.
    /// If so, wakes them, so that the result changes soon if another thread can poll them. A thread
    /// that stops the host uses this to avoid waiting for jobs that only it could poll.
    fn jobs_need_this_thread(&self) -> bool;

    /// Lets the shutdown continue as if the time of all jobs had run out.
    fn abandon_jobs(&self);

    /// Returns the number of writes that have no result yet.
    fn queued_writes(&self) -> usize;
}

/// The two stages of closing a service.
#[derive(Debug)]
pub(crate) struct Closing {
    /// Completes when all jobs have ended, or after `jobs_timeout`.
    pub(crate) jobs: Completion<()>,
    /// The longest time that the shutdown waits for jobs.
    pub(crate) jobs_timeout: Duration,
    /// Completes when the session has been closed, or left to expire.
    pub(crate) session: Completion<()>,
}

/// The open services of a host.
#[derive(Debug, Default)]
pub(crate) struct Services {
    /// The services by their ids. The references are weak, so that dropping a service's last handle
    /// closes it.
    pub(in crate::client) open: Mutex<SlabMap<u64, Weak<dyn Shutdown>>>,
    /// Held while the services are closed, so that a concurrent stop waits for that.
    pub(in crate::client) stop_lock: Mutex<()>,
    /// The number of shutdowns in progress. A shutdown of the host itself is never subtracted.
    shutdowns: AtomicUsize,
    /// The time since the Unix epoch at which `shutdowns` last rose from zero.
    shutdown_began_at: Mutex<Duration>,
    pub(crate) schedules: Mutex<ScheduleCounts>,
}

/// Counts of the schedules of all services of a host. Each schedule is led by one instance. An
/// instance that leads more than its share hands one over. Schedules with long runs are counted
/// separately, so that they are spread evenly too.
#[derive(Debug, Default)]
pub(crate) struct ScheduleCounts {
    /// The number of calls that are running a schedule.
    pub(crate) calls: usize,
    /// The calls that lead their schedules, and are not about to hand them over.
    pub(crate) leaders: usize,
    /// Those of the `calls` whose schedules are *heavy*, which means that their last run was long.
    pub(crate) heavy_calls: usize,
    /// Those of the `leaders` whose schedules are heavy.
    pub(crate) heavy_leaders: usize,
    /// The time since the Unix epoch at which one of the `calls` last ended. If a shutdown was in
    /// progress, this is its start, because no run starts after that. A member records this time in
    /// its anchor, so that the next cluster knows from when no run has taken place.
    pub(crate) stopped_at: Option<Duration>,
}

impl Services {
    pub(crate) fn insert(&self, id: u64, service: Weak<dyn Shutdown>) {
        self.open.lock().insert(id, service);
    }

    pub(crate) fn remove(&self, id: u64) {
        self.open.lock().remove(&id);
    }

    /// Counts a shutdown that begins at the time `wall` since the Unix epoch.
    pub(crate) fn begin_shutdown(&self, wall: Duration) {
        let mut began_at = self.shutdown_began_at.lock();
        if self.shutdowns.fetch_add(1, Ordering::Relaxed) == 0 {
            *began_at = wall;
        }
    }

    /// Counts the shutdown of one service as complete.
    pub(crate) fn end_shutdown(&self) {
        self.shutdowns.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns whether a service is closing, or the host is about to stop.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdowns.load(Ordering::Relaxed) > 0
    }

    /// Returns the time since the Unix epoch from which a shutdown has been in progress.
    pub(crate) fn shutdown_began_at(&self) -> Option<Duration> {
        let began_at = self.shutdown_began_at.lock();
        if self.is_shutting_down() { Some(*began_at) } else { None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.lock().is_empty()
    }
}

/// The default time from a job's notice to the end of its term. A closing service also waits this
/// long in each stage of its shutdown, such as for jobs to return after their terms have ended.
pub(crate) const JOB_GRACE: Duration = Duration::from_secs(5);
/// The time that a stopping host waits for a write or the closing of a session to commit, in
/// addition to the measured latency of a write.
pub(crate) const CLOSE_WAIT: Duration = Duration::from_secs(1);
