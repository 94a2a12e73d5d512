//! Between the thread that runs a member's loop and the one that writes its log.
//!
//! To hand a write over and back takes two switches between threads. So the loop's thread does a
//! lone write on a quick disk itself. It leaves the loop here meanwhile, and the other thread
//! stands by: if the write stalls, the two exchange their parts (docs/design/run-loop.md, "Lone
//! writes").
//!
//! Invariant: the loop is left here only while the other thread stands by, or is woken for it.

use std::{
    collections::VecDeque,
    mem,
    time::{Duration, Instant},
};

use crossbeam_channel::Receiver;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{Job, JobResult, Worker};
use crate::{client::mailbox::Mailbox, driver::run_loop::RunLoop, node::DiskUse};

/// Jobs for a log, and their ends.
#[derive(Debug)]
pub(in crate::driver) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
    /// How often the thread that stands by looks. A write that it sees twice has stalled.
    check_interval: Duration,
}

#[derive(Debug, Default)]
struct State {
    /// Bounded by the writes that a node has out, and by the chores that a log hands out.
    jobs: Vec<Job>,
    /// Whether `jobs` is one small write of a member that has nothing else to do.
    is_lone: bool,
    ends: VecDeque<JobResult>,
    disk_use: DiskUse,
    /// Unless a thread is doing jobs, or has panicked over them.
    worker: Option<Worker>,
    /// The loop, while no thread runs it.
    run_loop: Option<Box<RunLoop>>,
    /// Lone writes are left to the loop's thread.
    stands_by: bool,
    /// How many of them it has begun.
    begun: u64,
    closed: bool,
}

impl Queue {
    pub(super) fn new(tick_interval: Duration) -> Self {
        let check_interval = (tick_interval / CHECKS_PER_TICK).min(CHECK_INTERVAL_MAX);
        Self { state: Mutex::default(), changed: Condvar::new(), check_interval }
    }

    pub(super) fn set_worker(&self, worker: Worker) {
        self.state.lock().publish_results(worker, VecDeque::new());
    }

    /// What ends when the log is closed; to be asked before anybody works.
    pub(in crate::driver) fn log_closed(&self) -> Receiver<()> {
        let (open, closed) = crossbeam_channel::bounded(0);
        if let Some(worker) = &mut self.state.lock().worker {
            worker.open = Some(open);
        }
        closed
    }

    pub(super) fn give(&self, job: Job, is_lone: bool) {
        let mut state = self.state.lock();
        state.is_lone = is_lone && state.jobs.is_empty();
        state.jobs.push(job);
        state.stands_by &= state.is_lone;
        if !state.stands_by {
            drop(state);
            self.changed.notify_one();
        }
    }

    /// No more jobs come.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        (state.closed, state.stands_by) = (true, false);
        self.changed.notify_one();
    }

    pub(super) fn ended(&self) -> VecDeque<JobResult> {
        mem::take(&mut self.state.lock().ends)
    }

    pub(super) fn disk_use(&self) -> DiskUse {
        self.state.lock().disk_use
    }

    /// Whether a write waits for [`write_lone`](Self::write_lone).
    pub(in crate::driver) fn has_lone_write(&self) -> bool {
        self.state.lock().has_lone_write()
    }

    /// Does the lone write that waits. Gives the loop back, unless the other thread has taken it:
    /// then this one is to [`work`](Self::work).
    pub(in crate::driver) fn write_lone(&self, run_loop: Box<RunLoop>) -> Option<Box<RunLoop>> {
        let mut state = self.state.lock();
        if !state.has_lone_write() {
            return Some(run_loop);
        }
        state.run_loop = Some(run_loop);
        state.begun += 1;
        let was_quick = self.run(&mut state);
        state.stands_by &= was_quick;
        state.run_loop.take()
    }

    /// Leaves the loop to the other thread if that has nothing to do: then this one is to
    /// [`work`](Self::work).
    pub(in crate::driver) fn hand_back(&self, run_loop: Box<RunLoop>) -> Option<Box<RunLoop>> {
        let mut state = self.state.lock();
        if state.worker.is_none() {
            return Some(run_loop);
        }
        (state.run_loop, state.stands_by) = (Some(run_loop), false);
        self.changed.notify_one();
        self.changed.wait_while(&mut state, |state| state.run_loop.is_some());
        None
    }

    /// Does what comes, until the host is gone, or until this thread is to run the loop. `mailbox`
    /// is nudged when there is news for the host.
    pub(in crate::driver) fn work(&self, mailbox: &Mailbox) -> Option<Box<RunLoop>> {
        let mut state = self.state.lock();
        loop {
            if !state.ends.is_empty() {
                MutexGuard::unlocked(&mut state, || mailbox.request_turn());
            }
            self.stand_by(&mut state);
            self.await_jobs(&mut state);
            if let Some(run_loop) = state.run_loop.take() {
                self.changed.notify_one();
                return Some(run_loop);
            }
            // What was given before the end is still done: it may say why.
            if state.jobs.is_empty() && state.closed {
                let worker = state.worker.take();
                drop(state);
                drop(worker);
                return None;
            }
            let is_lone = state.is_lone;
            let was_quick = self.run(&mut state);
            state.stands_by = is_lone && was_quick && state.jobs.is_empty() && !state.closed;
        }
    }

    /// As long as lone writes follow each other, and none stalls.
    fn stand_by(&self, state: &mut MutexGuard<'_, State>) {
        while state.stands_by {
            let begun = state.begun;
            let waited = self.changed.wait_for(state, self.check_interval);
            state.stands_by &= !waited.timed_out() || state.begun > begun;
        }
    }

    /// Or the loop, or the time to try again what lacked something.
    fn await_jobs(&self, state: &mut MutexGuard<'_, State>) {
        let rests = |it: &mut State| it.jobs.is_empty() && it.run_loop.is_none() && !it.closed;
        match state.worker.as_ref().is_some_and(Worker::is_waiting) {
            true => drop(self.changed.wait_while_for(state, rests, RETRY_INTERVAL)),
            false => self.changed.wait_while(state, rests),
        }
    }

    /// Does the jobs that wait. Returns whether they were done so quickly that the loop could have
    /// waited for them.
    #[expect(clippy::disallowed_methods, reason = "threads wait for real disks here")]
    fn run(&self, state: &mut MutexGuard<'_, State>) -> bool {
        let (jobs, began) = (mem::take(&mut state.jobs), Instant::now());
        let Some(mut worker) = state.worker.take() else { return false };
        let mut ends = VecDeque::new();
        MutexGuard::unlocked(state, || worker.run(jobs, &mut ends));
        let is_done = !worker.is_waiting();
        state.publish_results(worker, ends);
        is_done && began.elapsed() <= self.check_interval / QUICK_WRITES_PER_CHECK
    }
}

impl State {
    fn has_lone_write(&self) -> bool {
        self.stands_by && !self.jobs.is_empty()
    }

    /// Takes the worker back, with what it has done.
    fn publish_results(&mut self, worker: Worker, mut ends: VecDeque<JobResult>) {
        self.ends.append(&mut ends);
        self.disk_use = worker.disk_use;
        self.worker = Some(worker);
    }
}

/// The thread that writes, as a simulator plays it: what waits is done at one moment, and told at a
/// later one.
#[cfg(feature = "sim")]
#[derive(Debug)]
pub(crate) struct Writer {
    queue: std::sync::Arc<Queue>,
    worker: Worker,
    ends: VecDeque<JobResult>,
}

#[cfg(feature = "sim")]
impl Writer {
    pub(in crate::driver) fn new(queue: std::sync::Arc<Queue>) -> Option<Self> {
        let worker = queue.state.lock().worker.take()?;
        Some(Self { queue, worker, ends: VecDeque::new() })
    }

    /// Does what waits; says whether there was anything.
    pub(crate) fn work(&mut self) -> bool {
        let jobs = mem::take(&mut self.queue.state.lock().jobs);
        let any = !jobs.is_empty() || self.worker.is_waiting();
        self.worker.run(jobs, &mut self.ends);
        any
    }

    /// How long it rests before it tries again what lacked something.
    pub(crate) fn rests(&self) -> Duration {
        if self.worker.is_waiting() { RETRY_INTERVAL } else { Duration::ZERO }
    }

    /// The host can know of it from here on.
    pub(crate) fn publish_results(&mut self) {
        let mut state = self.queue.state.lock();
        state.ends.append(&mut self.ends);
        state.disk_use = self.worker.disk_use;
    }
}

/// How often a write is tried again that lacked something.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A write that stalls holds the loop up for two looks at most.
const CHECKS_PER_TICK: u32 = 10;
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(5);
/// So many writes of a quick disk fit between two looks: by default, one takes 1 ms at most.
const QUICK_WRITES_PER_CHECK: u32 = 5;
