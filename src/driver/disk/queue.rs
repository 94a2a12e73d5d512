//! The queue between a member's run loop thread and its disk thread.
//!
//! Handing a write over and back costs two thread switches, so the loop's thread performs a lone
//! write on a fast disk itself. Meanwhile it *parks* the loop: it leaves the `RunLoop` value in
//! this queue, where the other thread, which stands by, can take it. If the write hangs, the
//! threads swap roles (docs/design/run-loop.md, "Lone writes").
//!
//! Invariant: the loop is parked here only while the other thread stands by or is being woken.

use std::{
    collections::VecDeque,
    mem,
    time::{Duration, Instant},
};

use crossbeam_channel::Receiver;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{Job, JobResult, JobRunner, RETRY_INTERVAL};
use crate::{core::node::DiskUse, driver::run_loop::RunLoop, sys::task::HostSignal};

/// The jobs for a log, and their results.
#[derive(Debug)]
pub(in crate::driver) struct Queue {
    state: Mutex<State>,
    /// Wakes the other thread after a change of `state`.
    changed: Condvar,
    /// The polling interval of the standby thread. If no lone write has begun between two polls,
    /// that thread takes over a parked loop.
    check_interval: Duration,
}

#[derive(Debug, Default)]
struct State {
    /// Bounded by the node's writes in flight and the log's outstanding chores (background work).
    jobs: Vec<Job>,
    /// Whether `jobs` is a single small write of an otherwise idle member.
    is_lone: bool,
    results: VecDeque<JobResult>,
    disk_use: DiskUse,
    /// `None` while a thread is running jobs, or after it has panicked in one.
    runner: Option<JobRunner>,
    /// The run loop, while it is parked.
    run_loop: Option<Box<RunLoop>>,
    /// Whether the disk thread *stands by*: it leaves lone writes to the loop's thread, and checks
    /// at short intervals that none hangs.
    stands_by: bool,
    /// The number of lone writes that the loop's thread has started.
    lone_writes_begun: u64,
    /// Whether the host is gone, so that no more jobs will be submitted.
    is_host_gone: bool,
}

impl Queue {
    pub(super) fn new(tick_interval: Duration) -> Self {
        let check_interval = (tick_interval / CHECKS_PER_TICK).min(CHECK_INTERVAL_MAX);
        Self { state: Mutex::default(), changed: Condvar::new(), check_interval }
    }

    /// Gives the queue its log, and the results that the host has not taken yet.
    pub(super) fn set_runner(&self, runner: JobRunner, results: VecDeque<JobResult>) {
        self.state.lock().publish_results(runner, results);
    }

    /// Returns a channel that disconnects when the log is closed. Call this before any job runs.
    pub(in crate::driver) fn log_closed(&self) -> Receiver<()> {
        // Nothing is ever sent. The runner holds the sender, and drops it after the log.
        let (open, closed) = crossbeam_channel::bounded(0);
        if let Some(runner) = &mut self.state.lock().runner {
            runner.observer.log_open = Some(open);
        }
        closed
    }

    /// Queues a job. `is_lone` is whether it is a small write of an otherwise idle member.
    pub(super) fn submit(&self, job: Job, is_lone: bool) {
        let mut state = self.state.lock();
        state.is_lone = is_lone && state.jobs.is_empty();
        state.jobs.push(job);

        // A job that is not a lone write ends the standby, and wakes the disk thread.
        if !state.is_lone {
            state.stands_by = false;
        }
        if !state.stands_by {
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Signals that no more jobs will be submitted.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_host_gone = true;
        state.stands_by = false;
        self.changed.notify_one();
    }

    pub(super) fn take_results(&self) -> VecDeque<JobResult> {
        mem::take(&mut self.state.lock().results)
    }

    pub(super) fn disk_use(&self) -> DiskUse {
        self.state.lock().disk_use
    }

    /// Returns whether a write is waiting for [`write_lone`](Self::write_lone).
    pub(in crate::driver) fn has_lone_write(&self) -> bool {
        self.state.lock().has_lone_write()
    }

    /// Performs the pending lone write, and returns the loop. Returns `None` if the other thread
    /// has taken the loop, in which case this thread must call [`work`](Self::work).
    pub(in crate::driver) fn write_lone(&self, run_loop: Box<RunLoop>) -> Option<Box<RunLoop>> {
        let mut state = self.state.lock();
        if !state.has_lone_write() {
            return Some(run_loop);
        }
        debug_assert!(state.run_loop.is_none(), "a queue serves only one run loop");
        state.run_loop = Some(run_loop);
        state.lone_writes_begun += 1;
        let was_quick = self.run(&mut state);
        if !was_quick {
            // The disk is too slow for the loop to wait, so the disk thread takes the next write.
            state.stands_by = false;
        }
        state.run_loop.take()
    }

    /// Gives the loop back to its original thread after a hung write, if that thread is idle
    /// again. The result is then `None`, and this thread must call [`work`](Self::work). Otherwise
    /// the result is the loop, which this thread goes on running.
    ///
    /// Allocators keep memory for each thread, so the tree takes less if one thread modifies it.
    pub(in crate::driver) fn hand_back(&self, run_loop: Box<RunLoop>) -> Option<Box<RunLoop>> {
        let mut state = self.state.lock();
        // The other thread is still in its hung write.
        if state.runner.is_none() {
            return Some(run_loop);
        }
        debug_assert!(state.run_loop.is_none(), "a queue serves only one run loop");
        state.run_loop = Some(run_loop);
        state.stands_by = false;
        self.changed.notify_one();
        self.changed.wait_while(&mut state, |state| state.run_loop.is_some());
        None
    }

    /// Runs jobs until the host is dropped, or until this thread has to take over the loop, which
    /// it then returns. Requests a turn through `signal` when there are results.
    pub(in crate::driver) fn work(&self, signal: &HostSignal) -> Option<Box<RunLoop>> {
        let mut state = self.state.lock();
        loop {
            if !state.results.is_empty() {
                MutexGuard::unlocked(&mut state, || signal.request_turn());
            }
            self.stand_by(&mut state);
            self.await_jobs(&mut state);

            // The loop is parked because its thread has hung in a write, or is handing it back.
            // In the second case, that thread waits for this notification.
            if let Some(run_loop) = state.run_loop.take() {
                self.changed.notify_one();
                return Some(run_loop);
            }

            // The thread ends only when no job is left, because the last write may record why the
            // node has stopped.
            if state.jobs.is_empty() && state.is_host_gone {
                // Closing the log may block, so it happens outside the lock.
                let runner = state.runner.take();
                drop(state);
                drop(runner);
                return None;
            }

            let is_lone = state.is_lone;
            let was_quick = self.run(&mut state);
            // One quick lone write suggests that the next will be quick too, so leave that to the
            // loop.
            state.stands_by = is_lone && was_quick && state.jobs.is_empty() && !state.is_host_gone;
        }
    }

    /// Waits for as long as lone writes keep coming and none hangs.
    fn stand_by(&self, state: &mut MutexGuard<'_, State>) {
        while state.stands_by {
            let begun_before = state.lone_writes_begun;
            let waited = self.changed.wait_for(state, self.check_interval);
            // If no write has begun for a whole interval, the last one has hung, or the member
            // has stopped writing.
            if waited.timed_out() && state.lone_writes_begun <= begun_before {
                state.stands_by = false;
            }
        }
    }

    /// Waits for jobs, for the parked loop, or for the time to retry a write.
    fn await_jobs(&self, state: &mut MutexGuard<'_, State>) {
        if state.runner.as_ref().is_some_and(JobRunner::is_waiting) {
            self.changed.wait_while_for(state, |state| state.is_idle(), RETRY_INTERVAL);
        } else {
            self.changed.wait_while(state, |state| state.is_idle());
        }
    }

    /// Runs the queued jobs. Returns whether they were fast enough for the loop to have waited.
    #[expect(clippy::disallowed_methods, reason = "threads wait for real disks here")]
    fn run(&self, state: &mut MutexGuard<'_, State>) -> bool {
        let jobs = mem::take(&mut state.jobs);
        let began = Instant::now();
        let Some(mut runner) = state.runner.take() else { return false };
        let mut results = VecDeque::new();
        MutexGuard::unlocked(state, || runner.run(jobs, &mut results));
        // A write that waits for a retry needs the disk thread, however quickly it has failed.
        let is_done = !runner.is_waiting();
        state.publish_results(runner, results);
        is_done && began.elapsed() <= self.check_interval / QUICK_WRITES_PER_CHECK
    }
}

impl State {
    /// Returns whether the disk thread has nothing to run, to take over or to close.
    fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.run_loop.is_none() && !self.is_host_gone
    }

    fn has_lone_write(&self) -> bool {
        self.stands_by && !self.jobs.is_empty()
    }

    /// Stores the runner and its results.
    fn publish_results(&mut self, runner: JobRunner, mut results: VecDeque<JobResult>) {
        self.results.append(&mut results);
        self.disk_use = runner.disk_use;
        self.runner = Some(runner);
    }
}

/// A simulated disk thread, which runs jobs at one time and reports their results at a later one.
#[cfg(feature = "sim")]
#[derive(Debug)]
pub(crate) struct Writer {
    queue: std::sync::Arc<Queue>,
    runner: JobRunner,
    results: VecDeque<JobResult>,
}

#[cfg(feature = "sim")]
impl Writer {
    pub(in crate::driver) fn new(queue: std::sync::Arc<Queue>) -> Option<Self> {
        let runner = queue.state.lock().runner.take()?;
        Some(Self { queue, runner, results: VecDeque::new() })
    }

    /// Runs the queued jobs. Returns whether there were any.
    pub(crate) fn work(&mut self) -> bool {
        let jobs = mem::take(&mut self.queue.state.lock().jobs);
        let has_work = !jobs.is_empty() || self.runner.is_waiting();
        self.runner.run(jobs, &mut self.results);
        has_work
    }

    /// Returns the delay before a write that failed transiently is retried.
    pub(crate) fn retry_delay(&self) -> Duration {
        if self.runner.is_waiting() { RETRY_INTERVAL } else { Duration::ZERO }
    }

    /// Makes the results visible to the host.
    pub(crate) fn publish_results(&mut self) {
        let mut state = self.queue.state.lock();
        state.results.append(&mut self.results);
        state.disk_use = self.runner.disk_use;
    }
}

/// The number of the standby's checks in one tick. A hung write blocks the loop for at most two
/// check intervals, and so for at most a fifth of a tick.
const CHECKS_PER_TICK: u32 = 10;
/// The longest check interval. It is higher in unit tests, which also use a long tick, so that they
/// get lone writes even on a busy machine.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 5 });
/// A disk is fast if this many writes fit in a check interval: by default, 1 ms per write.
const QUICK_WRITES_PER_CHECK: u32 = 5;
