//! The disk work of a host on the application's loop, when that work must not block the loop.
//!
//! The host spawns closures on an [`Executor`], which is either the application's pool
//! (`HostBuilder::disk_jobs`) or the threads of `Host::with_disk_threads`. The public API calls
//! these closures "disk jobs". Here, a *job* is always a [`Job`], an operation on the log. A
//! closure either runs all queued jobs, and is then the *writer*, or runs one background task.
//!
//! Invariants: at most one closure has the log. Only the host's thread spawns closures. The storage
//! closes when the host is gone and its last closure has ended. That happens on the host's thread
//! only if the executor refuses the closure that closes it.
//!
//! On the application's pool, a writer ends even if more writes have arrived, so that a busy host
//! cannot starve the other hosts on that pool.
//!
//! The application may open the same storage again as soon as a host is gone. Dropping the host, or
//! stopping its driver, therefore cancels the writes that have not begun (`ClosedFlag`). A write
//! that has begun cannot be cancelled, so the log closes only when the host and all its disk jobs
//! have ended.

use std::{
    collections::VecDeque,
    fmt, io, mem,
    sync::{Arc, atomic::Ordering},
    thread::Builder,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};

use super::{ClosedFlag, Job, JobResult, JobRunner, RETRY_INTERVAL};
use crate::{
    base::id::NodeId,
    client::{Completion, completion::Promise},
    core::node::DiskUse,
    driver::{
        BackgroundTask, BackgroundTaskDone,
        background::{DISK_TIMEOUT, TASKS_MAX},
    },
    sys::task::{HostSignal, block_on, guarded},
};

/// A function that runs a blocking closure elsewhere.
pub(in crate::driver) type Spawn = Arc<dyn Fn(Box<dyn FnOnce() + Send>) + Send + Sync>;

/// The place where the closures of a host run.
pub(in crate::driver) struct Executor {
    /// Runs the writer, and finally closes the storage.
    writes: Spawn,
    /// Runs the background tasks, which must not delay a write.
    tasks: Spawn,
    /// Whether the threads belong to this host. A writer on shared threads runs only one batch of
    /// jobs, so that a busy host cannot starve the others.
    is_dedicated: bool,
}

/// The host's side of a log whose jobs run on an executor.
#[derive(Debug)]
pub(in crate::driver) struct Spawned {
    /// `None` only while this is being dropped.
    shared: Option<Arc<SharedLog>>,
    executor: Executor,
    /// The time at which a write that has failed transiently is retried.
    retry_at: Duration,
    /// Completes when the storage is closed. `None` once `Host::close` has taken it, so that the
    /// application does the waiting.
    closed: Option<Completion<()>>,
    /// Whether the results are hidden, because the simulated disk is still busy in virtual time.
    #[cfg(feature = "sim")]
    pub(in crate::driver) holds_results: bool,
}

/// The log, as the host shares it with its closures. The storage closes when this is dropped.
#[derive(Debug)]
struct SharedLog {
    state: Mutex<State>,
    signal: Arc<HostSignal>,
    /// Set when the host is dropped, which is before the storage closes.
    is_closed: ClosedFlag,
    /// Declared last, so that it is dropped after the log.
    _closed: FillOnDrop,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the writer has it.
    runner: Option<JobRunner>,
    /// Whether the writer has been spawned and has not ended.
    is_writer_spawned: bool,
    /// Whether a closure was dropped or has panicked, so that no further result is certain to come.
    is_broken: bool,
    /// Bounded by the node's writes in flight and the log's outstanding chores, whose results come
    /// back as jobs.
    jobs: Vec<Job>,
    results: VecDeque<JobResult>,
    disk_use: DiskUse,
    /// The number of background tasks that have been spawned and have not ended.
    outstanding_tasks: usize,
    tasks_done: Vec<BackgroundTaskDone>,
}

/// A promise that is fulfilled when it is dropped.
#[derive(Debug)]
struct FillOnDrop(Option<Promise<()>>);

/// A guard that stops the member if its closure is dropped or panics. The member would otherwise
/// wait forever for a write.
struct ClosureGuard {
    shared: Arc<SharedLog>,
    has_finished: bool,
}

impl Executor {
    /// Creates an executor on the application's pool, which other hosts may use too.
    pub(in crate::driver) fn shared(spawn: Spawn) -> Self {
        Self { writes: Arc::clone(&spawn), tasks: spawn, is_dedicated: false }
    }

    /// Starts one thread for writes, and one for background tasks. They end with the host.
    pub(in crate::driver) fn threads(member: NodeId) -> io::Result<Self> {
        Ok(Self {
            writes: Self::start_thread(member, "disk")?,
            tasks: Self::start_thread(member, "tasks")?,
            is_dedicated: true,
        })
    }

    /// Starts a thread that runs closures until the returned function is dropped.
    fn start_thread(member: NodeId, role: &str) -> io::Result<Spawn> {
        // The host bounds its outstanding closures.
        let (sender, closures) = crossbeam_channel::unbounded::<Box<dyn FnOnce() + Send>>();
        Builder::new().name(format!("quorate-{member}-{role}")).spawn(move || {
            for closure in closures {
                closure();
            }
        })?;
        Ok(Arc::new(move |closure| drop(sender.send(closure))))
    }
}

impl Spawned {
    pub(super) fn new(
        runner: JobRunner,
        results: VecDeque<JobResult>,
        executor: Executor,
        signal: Arc<HostSignal>,
    ) -> Self {
        if executor.is_dedicated {
            signal.loop_thread().note_own_threads();
        }
        let (closed, promise) = Completion::pair();
        // `needing` ties the completion to the thread that turns the host. In a simulation,
        // blocking on it then panics instead of hanging, as for any call of the host.
        let closed = Some(closed.needing(signal.loop_thread()));
        let is_closed = Arc::clone(&runner.is_closed);
        let disk_use = runner.disk_use;
        let state =
            Mutex::new(State { runner: Some(runner), results, disk_use, ..State::default() });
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

    pub(super) fn submit(&self, job: Job) {
        self.state().jobs.push(job);
        self.spawn_writer();
    }

    /// Spawns the writer for the jobs that have arrived during its last run, or for a write that is
    /// due for a retry.
    pub(super) fn resume(&mut self, now: Duration) {
        let state = self.state();
        let has_jobs = !state.jobs.is_empty();
        let is_retry_due =
            now >= self.retry_at && state.runner.as_ref().is_some_and(JobRunner::is_waiting);
        drop(state);

        if is_retry_due {
            self.retry_at = now.saturating_add(RETRY_INTERVAL);
        }
        if has_jobs || is_retry_due {
            self.spawn_writer();
        }
    }

    /// Spawns a background task. If too many are outstanding, runs it here and returns its result.
    /// That blocks the loop, but bounds the queue of tasks and the memory that they hold.
    pub(super) fn run_task(&self, task: BackgroundTask) -> Option<BackgroundTaskDone> {
        if self.state().outstanding_tasks >= TASKS_MAX {
            return task.run();
        }
        self.state().outstanding_tasks += 1;
        self.spawn(&self.executor.tasks, move |shared| {
            // No disk work starts once the host has been dropped.
            let done = if shared.is_closed.load(Ordering::Acquire) { None } else { task.run() };
            let needs_turn = done.is_some();
            let mut state = shared.state.lock();
            state.outstanding_tasks -= 1;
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

    pub(super) fn take_results(&self) -> VecDeque<JobResult> {
        #[cfg(feature = "sim")]
        if self.holds_results {
            return VecDeque::new();
        }
        mem::take(&mut self.state().results)
    }

    pub(super) fn disk_use(&self) -> DiskUse {
        self.state().disk_use
    }

    /// Returns whether a write is queued or running, and can still be expected to complete.
    pub(super) fn is_busy(&self) -> bool {
        let state = self.state();
        (state.is_writer_spawned || !state.jobs.is_empty()) && !state.is_broken
    }

    /// Spawns the writer, unless one is outstanding.
    fn spawn_writer(&self) {
        let was_spawned = mem::replace(&mut self.state().is_writer_spawned, true);
        if !was_spawned {
            let is_dedicated = self.executor.is_dedicated;
            self.spawn(&self.executor.writes, move |shared| shared.write(is_dedicated));
        }
    }

    /// Spawns `work`, which returns whether the host needs a turn.
    fn spawn(&self, spawn: &Spawn, work: impl FnOnce(&SharedLog) -> bool + Send + 'static) {
        let guard = ClosureGuard { shared: Arc::clone(self.shared()), has_finished: false };
        spawn(Box::new(move || guard.run(work)));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared().state.lock()
    }

    fn shared(&self) -> &Arc<SharedLog> {
        self.shared.as_ref().expect("only `drop` takes it")
    }
}

impl SharedLog {
    /// Runs the queued jobs, and also later ones if `is_dedicated` is set. Returns whether the host
    /// needs a turn.
    fn write(&self, is_dedicated: bool) -> bool {
        let mut state = self.state.lock();
        debug_assert!(state.is_writer_spawned, "the host may spawn a second writer");
        let mut runner = state.runner.take().expect("only one job is spawned at a time");
        loop {
            let jobs = mem::take(&mut state.jobs);
            let mut results = VecDeque::new();
            MutexGuard::unlocked(&mut state, || runner.run(jobs, &mut results));
            state.results.append(&mut results);
            state.disk_use = runner.disk_use;
            if !is_dedicated || state.jobs.is_empty() {
                break;
            }
            // The results of this batch must not wait for the next one.
            MutexGuard::unlocked(&mut state, || self.signal.request_turn());
        }

        state.runner = Some(runner);
        state.is_writer_spawned = false;
        // Only the host spawns the writer, so it also needs a turn for the jobs that have arrived.
        !state.results.is_empty() || !state.jobs.is_empty()
    }
}

impl ClosureGuard {
    fn run(mut self, work: impl FnOnce(&SharedLog) -> bool) {
        if work(&self.shared) {
            self.shared.signal.request_turn();
        }
        self.has_finished = true;
    }
}

impl Drop for ClosureGuard {
    fn drop(&mut self) {
        if !self.has_finished {
            let mut state = self.shared.state.lock();
            state.is_broken = true;
            state.results.push_back(JobResult::Broken(JOB_LOST.into()));
            drop(state);
            self.shared.signal.request_turn();
        }
    }
}

impl Drop for Spawned {
    fn drop(&mut self) {
        let Some(shared) = self.shared.take() else { return };
        shared.is_closed.store(true, Ordering::Release);
        // Closing a store may block, so a closure drops it. `guarded` catches the panic with which
        // a runtime that has shut down may refuse to spawn.
        guarded(|| (self.executor.writes)(Box::new(move || drop(shared))));

        // The drop waits only if the threads belong to this host. An application that has supplied
        // a pool waits through `Host::close`.
        let Some(closed) = self.closed.take() else { return };
        if self.executor.is_dedicated {
            // These threads are real even if the host is simulated, so this waits in real time.
            let _ = block_on(None, Some(DISK_TIMEOUT), closed);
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

/// The error with which a member stops if the executor does not complete a closure.
pub(in crate::driver) const JOB_LOST: &str =
    "a disk job has panicked, or was dropped without being run";
