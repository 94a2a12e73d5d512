//! Disk work as jobs, which the application or the threads of `Host::with_disk_threads` run.
//!
//! Invariants: at most one job has the log. Only the host's thread spawns jobs. The storage closes
//! when the host is gone and its last job has ended, never on the host's thread.

use std::{
    collections::VecDeque,
    fmt, io, mem,
    sync::{Arc, atomic::Ordering},
    thread::Builder,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};

use super::{ClosedFlag, Job, JobResult, RETRY_INTERVAL, Worker};
use crate::{
    client::{Completion, completion::Promise},
    driver::{
        BackgroundTask, BackgroundTaskDone,
        background::{DISK_TIMEOUT, TASKS_MAX},
    },
    id::NodeId,
    node::DiskUse,
    task::{HostSignal, guarded},
};

/// A function that runs a blocking job elsewhere.
pub(in crate::driver) type Spawn = Arc<dyn Fn(Box<dyn FnOnce() + Send>) + Send + Sync>;

/// The place where the jobs of a host run.
pub(in crate::driver) struct Executor {
    writes: Spawn,
    tasks: Spawn,
    /// Whether the threads belong to this host. A job on shared threads writes only one batch, so
    /// that a busy host cannot starve the others.
    is_dedicated: bool,
}

/// The host's side of the jobs.
#[derive(Debug)]
pub(in crate::driver) struct Spawned {
    /// `None` only while this is being dropped.
    shared: Option<Arc<SharedLog>>,
    executor: Executor,
    /// The time at which a write that has failed transiently is retried.
    retry_at: Duration,
    /// Completes when the storage is closed. `None` if the application waits for it.
    closed: Option<Completion<()>>,
    /// Whether the last job is still running in virtual time.
    #[cfg(feature = "sim")]
    pub(in crate::driver) holds_results: bool,
}

#[derive(Debug)]
struct SharedLog {
    state: Mutex<State>,
    signal: Arc<HostSignal>,
    is_closed: ClosedFlag,
    /// Declared last, so that it is dropped after the log.
    _closed: FillOnDrop,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while a job has it.
    worker: Option<Worker>,
    /// Whether a job for `jobs` has been spawned and has not ended.
    is_spawned: bool,
    /// Whether a job was dropped or has panicked, so that no further result is certain to come.
    is_broken: bool,
    /// Bounded by the node's writes in flight and the log's outstanding chores.
    jobs: Vec<Job>,
    ends: VecDeque<JobResult>,
    disk_use: DiskUse,
    tasks_out: usize,
    tasks_done: Vec<BackgroundTaskDone>,
}

#[derive(Debug)]
struct FillOnDrop(Option<Promise<()>>);

/// A guard that stops the member if its job is dropped or panics.
struct Outstanding {
    shared: Arc<SharedLog>,
    has_finished: bool,
}

impl Executor {
    pub(in crate::driver) fn shared(spawn: Spawn) -> Self {
        Self { writes: Arc::clone(&spawn), tasks: spawn, is_dedicated: false }
    }

    /// Starts one thread for writes, and one for background tasks. They end with the host.
    pub(in crate::driver) fn threads(member: NodeId) -> io::Result<Self> {
        let start = |role: &str| -> io::Result<Spawn> {
            // The host bounds its outstanding jobs.
            let (sender, jobs) = crossbeam_channel::unbounded::<Box<dyn FnOnce() + Send>>();
            let thread = Builder::new().name(format!("quorate-{member}-{role}"));
            thread.spawn(move || jobs.into_iter().for_each(|job| job()))?;
            Ok(Arc::new(move |job| drop(sender.send(job))))
        };
        Ok(Self { writes: start("disk")?, tasks: start("tasks")?, is_dedicated: true })
    }
}

impl Spawned {
    pub(super) fn new(
        worker: Worker,
        ends: VecDeque<JobResult>,
        executor: Executor,
        signal: Arc<HostSignal>,
    ) -> Self {
        let (closed, promise) = Completion::pair();
        let closed = Some(closed.simulated(signal.is_simulated()));
        let is_closed = Arc::clone(&worker.is_closed);
        let disk_use = worker.disk_use;
        let state = Mutex::new(State { worker: Some(worker), ends, disk_use, ..State::default() });
        let shared = SharedLog { state, signal, is_closed, _closed: FillOnDrop(Some(promise)) };
        Self {
            shared: Some(Arc::new(shared)),
            executor,
            retry_at: Duration::ZERO,
            closed,
            #[cfg(feature = "sim")]
            holds_results: false,
        }
    }

    pub(super) fn give(&self, job: Job) {
        self.state().jobs.push(job);
        self.spawn_if(true);
    }

    /// Spawns a job for the writes that have arrived during the last one, or that are due for a
    /// retry.
    pub(super) fn resume(&mut self, now: Duration) {
        let state = self.state();
        let has_jobs = !state.jobs.is_empty();
        let retries = now >= self.retry_at && state.worker.as_ref().is_some_and(Worker::is_waiting);
        drop(state);
        if retries {
            self.retry_at = now.saturating_add(RETRY_INTERVAL);
        }
        self.spawn_if(has_jobs || retries);
    }

    /// Spawns a background task. If too many are outstanding, runs it here and returns its result.
    pub(super) fn run_task(&self, task: BackgroundTask) -> Option<BackgroundTaskDone> {
        if self.state().tasks_out >= TASKS_MAX {
            return task.run();
        }
        self.state().tasks_out += 1;
        self.spawn(&self.executor.tasks, move |shared| {
            let done = if shared.is_closed.load(Ordering::Acquire) { None } else { task.run() };
            let needs_turn = done.is_some();
            let mut state = shared.state.lock();
            state.tasks_out -= 1;
            state.tasks_done.extend(done);
            needs_turn
        });
        None
    }

    pub(super) fn take_tasks_done(&self) -> Vec<BackgroundTaskDone> {
        mem::take(&mut self.state().tasks_done)
    }

    pub(super) fn take_closed(&mut self) -> Option<Completion<()>> {
        self.closed.take()
    }

    pub(super) fn ended(&self) -> VecDeque<JobResult> {
        #[cfg(feature = "sim")]
        if self.holds_results {
            return VecDeque::new();
        }
        mem::take(&mut self.state().ends)
    }

    pub(super) fn disk_use(&self) -> DiskUse {
        self.state().disk_use
    }

    pub(super) fn is_busy(&self) -> bool {
        let state = self.state();
        (state.is_spawned || !state.jobs.is_empty()) && !state.is_broken
    }

    fn spawn_if(&self, has_work: bool) {
        if has_work && !mem::replace(&mut self.state().is_spawned, true) {
            let continues = self.executor.is_dedicated;
            self.spawn(&self.executor.writes, move |shared| shared.write(continues));
        }
    }

    /// Spawns `work`, which returns whether the host needs a turn.
    fn spawn(&self, spawn: &Spawn, work: impl FnOnce(&SharedLog) -> bool + Send + 'static) {
        let job = Outstanding { shared: Arc::clone(self.shared()), has_finished: false };
        spawn(Box::new(move || job.run(work)));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared().state.lock()
    }

    fn shared(&self) -> &Arc<SharedLog> {
        self.shared.as_ref().expect("only `drop` takes it")
    }
}

impl SharedLog {
    /// Runs the queued jobs, and also later ones if `continues` is set. Returns whether the host
    /// needs a turn.
    fn write(&self, continues: bool) -> bool {
        let mut state = self.state.lock();
        let mut worker = state.worker.take().expect("only one job is spawned at a time");
        loop {
            let jobs = mem::take(&mut state.jobs);
            let mut ends = VecDeque::new();
            MutexGuard::unlocked(&mut state, || worker.run(jobs, &mut ends));
            state.ends.append(&mut ends);
            state.disk_use = worker.disk_use;
            if !continues || state.jobs.is_empty() {
                break;
            }
            MutexGuard::unlocked(&mut state, || self.signal.request_turn());
        }
        state.worker = Some(worker);
        state.is_spawned = false;
        !(state.ends.is_empty() && state.jobs.is_empty())
    }
}

impl Outstanding {
    fn run(mut self, work: impl FnOnce(&SharedLog) -> bool) {
        if work(&self.shared) {
            self.shared.signal.request_turn();
        }
        self.has_finished = true;
    }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        if !self.has_finished {
            let mut state = self.shared.state.lock();
            state.is_broken = true;
            state.ends.push_back(JobResult::Broken(JOB_LOST.into()));
            drop(state);
            self.shared.signal.request_turn();
        }
    }
}

impl Drop for Spawned {
    fn drop(&mut self) {
        let Some(shared) = self.shared.take() else { return };
        shared.is_closed.store(true, Ordering::Release);
        // Closing a store may block. A runtime that has shut down may panic instead of spawning.
        guarded(|| (self.executor.writes)(Box::new(move || drop(shared))));
        if let Some(closed) = self.closed.take().filter(|_| self.executor.is_dedicated) {
            let _ = closed.simulated(false).wait_timeout(DISK_TIMEOUT);
        }
    }
}

impl Drop for FillOnDrop {
    fn drop(&mut self) {
        if let Some(promise) = self.0.take() {
            promise.fill(Ok(()));
        }
    }
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").field("is_dedicated", &self.is_dedicated).finish_non_exhaustive()
    }
}

pub(in crate::driver) const JOB_LOST: &str =
    "a disk job has panicked, or was dropped without being run";
