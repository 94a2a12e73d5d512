//! The persistence of a host's writes.
//!
//! The host submits each [`Job`] to its [`Disk`], and later takes the [`JobResult`]. A
//! [`JobRunner`] owns the log and runs the jobs: within the host's turn, on a driver's disk thread
//! (`queue`), or in closures that an executor runs (`spawned`).
//!
//! A write is *lone* if it has only entries, of up to 2 KiB, and at most seven frames and requests
//! have arrived since the previous write. That write must also have been lone, recent and fast (1
//! ms by default).

mod queue;
mod spawned;

use std::{collections::VecDeque, mem, sync::Arc, time::Duration};

use crossbeam_channel::Sender;

#[cfg(feature = "sim")]
pub(crate) use self::queue::Writer;
use self::spawned::Spawned;
pub(super) use self::{
    queue::Queue,
    spawned::{Executor, JOB_LOST, Spawn},
};
pub(super) use crate::storage::disk::jobs::{ClosedFlag, Job, JobResult};
use crate::{
    base::id::NodeId,
    client::Completion,
    core::node::{DiskUse, Write},
    driver::{BackgroundTask, BackgroundTaskDone, DiskTimer, Log},
    storage::disk::{
        jobs::{self, Observer, RETRY_INTERVAL},
        log::WriteError,
    },
    sys::task::HostSignal,
};

/// The host's interface to its log.
#[derive(Debug)]
pub(super) enum Disk {
    /// Jobs run on the thread that turns the host.
    Inline(Box<Inline>),
    /// Jobs run on the threads of a driver.
    Offloaded(Offloaded),
    /// Jobs run on an [`Executor`].
    Spawned(Spawned),
}

/// A log whose jobs run on the thread that turns the host.
#[derive(Debug)]
pub(super) struct Inline {
    runner: JobRunner,
    /// The results that the host has yet to take.
    results: VecDeque<JobResult>,
    /// The jobs that wait for [`Disk::resume`], or `None` if jobs run on submission.
    deferred: Option<Vec<Job>>,
}

/// The queue of the disk thread. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct Offloaded {
    queue: Arc<Queue>,
    /// The number of frames and requests since the last job. If it is low, the member is otherwise
    /// idle.
    inputs: usize,
}

/// The owner of a host's log.
pub(super) type JobRunner = jobs::JobRunner<Observers>;

/// The parts of a driver that follow the work and the end of its log.
#[derive(Debug)]
pub(super) struct Observers {
    member: NodeId,
    /// Measures the writes for the metrics.
    timer: DiskTimer,
    /// The sender of [`Queue::log_closed`].
    log_open: Option<Sender<()>>,
}

impl Disk {
    pub(super) fn new(log: Log, member: NodeId) -> Self {
        let runner = JobRunner::new(log, member);
        Self::Inline(Box::new(Inline { runner, results: VecDeque::new(), deferred: None }))
    }

    /// Makes the jobs of an inline log wait for [`resume`](Self::resume), so that the application
    /// can send a turn's messages before the write blocks its thread.
    pub(super) fn defer(&mut self) {
        if let Self::Inline(inline) = self {
            inline.deferred.get_or_insert_default();
        }
    }

    pub(super) fn has_deferred(&self) -> bool {
        let Self::Inline(inline) = self else { return false };
        inline.deferred.as_ref().is_some_and(|jobs| !jobs.is_empty())
    }

    /// Runs the deferred jobs, or spawns those that are due.
    pub(super) fn resume(&mut self, now: Duration) {
        match self {
            Self::Inline(inline) => inline.run_deferred(),
            Self::Offloaded(_) => {}
            Self::Spawned(spawned) => spawned.resume(now),
        }
    }

    /// Moves the jobs to the thread that calls [`Queue::work`]. The loop's thread must call
    /// [`Queue::write_lone`].
    pub(super) fn offload(&mut self, tick_interval: Duration) -> Option<Arc<Queue>> {
        let (runner, results) = self.take_runner()?;
        let queue = Arc::new(Queue::new(tick_interval));
        queue.set_runner(runner, results);
        *self = Self::Offloaded(Offloaded { queue: Arc::clone(&queue), inputs: 0 });
        Some(queue)
    }

    /// Moves the jobs to `executor`, unless they already run elsewhere.
    pub(super) fn spawn_on(&mut self, executor: Executor, signal: &Arc<HostSignal>) {
        if let Some((runner, results)) = self.take_runner() {
            *self = Self::Spawned(Spawned::new(runner, results, executor, Arc::clone(signal)));
        }
    }

    /// Takes an inline log with its unreported results. Returns `None` if the log has already been
    /// moved, or is in memory and so never blocks.
    fn take_runner(&mut self) -> Option<(JobRunner, VecDeque<JobResult>)> {
        let Self::Inline(inline) = self else { return None };
        if matches!(inline.runner.log, Log::Memory) {
            return None;
        }
        inline.run_deferred();
        // The caller replaces `self`, so this stand-in never runs a job.
        let unused = JobRunner::new(Log::Memory, inline.runner.observer.member);
        Some((mem::replace(&mut inline.runner, unused), mem::take(&mut inline.results)))
    }

    /// Runs a background task here, or on the executor if there is one. Returns its result if it
    /// ran here.
    pub(super) fn run_task(&self, task: BackgroundTask) -> Option<BackgroundTaskDone> {
        match self {
            Self::Inline(_) | Self::Offloaded(_) => task.run(),
            Self::Spawned(spawned) => spawned.run_task(task),
        }
    }

    /// Returns the results of the background tasks that have run on the executor.
    pub(super) fn take_tasks_done(&self) -> Vec<BackgroundTaskDone> {
        match self {
            Self::Inline(_) | Self::Offloaded(_) => Vec::new(),
            Self::Spawned(spawned) => spawned.take_tasks_done(),
        }
    }

    /// Returns whether a job is outstanding that dropping the host would cancel.
    pub(super) fn is_busy(&self) -> bool {
        matches!(self, Self::Spawned(spawned) if spawned.is_busy())
    }

    /// Returns the completion for the closing of the storage, if that happens on an executor.
    pub(super) fn take_closed(&mut self) -> Option<Completion<()>> {
        let Self::Spawned(spawned) = self else { return None };
        spawned.take_closed()
    }

    /// Returns the flag of an inline log, or `None` once its jobs run elsewhere.
    pub(super) fn closed_flag(&self) -> Option<ClosedFlag> {
        let Self::Inline(inline) = self else { return None };
        Some(Arc::clone(&inline.runner.is_closed))
    }

    /// Records that the host has taken `count` frames or requests.
    pub(super) fn count_inputs(&mut self, count: usize) {
        if let Self::Offloaded(Offloaded { inputs, .. }) = self {
            *inputs = inputs.saturating_add(count);
        }
    }

    /// Submits a job. [`take_results`](Self::take_results) returns its result.
    pub(super) fn submit(&mut self, job: Job) {
        match self {
            Self::Inline(inline) => match &mut inline.deferred {
                Some(jobs) => jobs.push(job),
                None => inline.runner.run([job], &mut inline.results),
            },
            Self::Offloaded(Offloaded { queue, inputs }) => {
                // The loop's thread may perform a lone write itself, because no other work waits
                // (docs/design/run-loop.md, "Lone writes").
                let is_lone = mem::take(inputs) <= LONE_INPUTS_MAX && job.is_small();
                queue.submit(job, is_lone);
            }
            Self::Spawned(spawned) => spawned.submit(job),
        }
    }

    /// Returns the results since the last call, in order.
    pub(super) fn take_results(&mut self) -> VecDeque<JobResult> {
        match self {
            Self::Inline(inline) => {
                // No other thread retries the writes of an inline log.
                if inline.runner.is_waiting() {
                    inline.runner.run([], &mut inline.results);
                }
                mem::take(&mut inline.results)
            }
            Self::Offloaded(offloaded) => offloaded.queue.take_results(),
            Self::Spawned(spawned) => spawned.take_results(),
        }
    }

    pub(super) fn disk_use(&self) -> DiskUse {
        match self {
            Self::Inline(inline) => inline.runner.disk_use,
            Self::Offloaded(offloaded) => offloaded.queue.disk_use(),
            Self::Spawned(spawned) => spawned.disk_use(),
        }
    }

    /// Returns whether the jobs run on another thread than the host's turns.
    pub(super) fn runs_jobs_elsewhere(&self) -> bool {
        !matches!(self, Self::Inline(_))
    }

    #[cfg(test)]
    pub(super) fn log(&self) -> Option<&Log> {
        match self {
            Self::Inline(inline) => Some(&inline.runner.log),
            Self::Offloaded(_) | Self::Spawned(_) => None,
        }
    }
}

impl Inline {
    fn run_deferred(&mut self) {
        let Some(jobs) = &mut self.deferred else { return };
        if !jobs.is_empty() {
            self.runner.run(mem::take(jobs), &mut self.results);
        }
    }
}

impl Drop for Offloaded {
    fn drop(&mut self) {
        self.queue.close();
    }
}

impl Job {
    /// Returns whether the job is a write of only a few bytes of entries.
    fn is_small(&self) -> bool {
        let Self::Write(write, _) = self else { return false };
        let bytes: usize = write.entries.iter().map(|entry| entry.data.len()).sum();
        // `only_stages` rules out a compaction and a change of the member's local record. Those,
        // like a snapshot, may touch several files.
        write.only_stages() && write.snapshot.is_empty() && (1..=SMALL_BYTES_MAX).contains(&bytes)
    }
}

impl JobRunner {
    fn new(log: Log, member: NodeId) -> Self {
        Self::observed(log, Observers { member, timer: DiskTimer::new(member), log_open: None })
    }
}

impl Observer for Observers {
    fn persist(&mut self, log: &mut Log, write: &Write) -> Result<(), WriteError> {
        self.timer.time(write, || log.persist(write))
    }
}

/// The most frames and requests between two writes of an otherwise idle member: one request and the
/// acknowledgements of six peers, as in a cluster of seven voters.
const LONE_INPUTS_MAX: usize = 7;
/// The size up to which entries take no longer to write than a single byte.
const SMALL_BYTES_MAX: usize = 2 << 10;
