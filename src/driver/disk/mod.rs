//! The persistence of a host's writes.
//!
//! The host submits each [`Job`] to its [`Disk`], and later takes the [`JobResult`]. A
//! [`JobRunner`] owns the log and runs the jobs: within the host's turn, on a driver's disk thread
//! (`queue`), or in closures that an executor runs (`spawned`).
//!
//! A write that lacks disk space or file descriptors waits and is retried (docs/design/run-loop.md,
//! "Slow and full disks").
//!
//! Invariants: jobs run, and their results are reported, in the order of submission. No job or
//! commit starts once the [`ClosedFlag`] is set.

mod queue;
mod spawned;

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crossbeam_channel::Sender;

#[cfg(feature = "sim")]
pub(crate) use self::queue::Writer;
use self::spawned::Spawned;
pub(super) use self::{
    queue::Queue,
    spawned::{Executor, JOB_LOST, Spawn},
};
use crate::{
    client::Completion,
    driver::{BackgroundTask, BackgroundTaskDone, DiskTimer, Log, log::WriteError},
    id::NodeId,
    node::{DiskError, DiskUse, Token, Write},
    task::HostSignal,
    wal::{Chore, ChoreDone},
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

/// A flag that is set when the owner of a log has stopped waiting for its disk.
pub(super) type ClosedFlag = Arc<AtomicBool>;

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

/// An operation on the log.
#[derive(Debug)]
pub(super) enum Job {
    Write(Write, Token),
    /// Gives the log the result of a chore, which is slow file work that has run elsewhere.
    ChoreDone(ChoreDone),
    /// Lets the log verify stored data, or retry work that has failed transiently.
    Scrub,
}

/// The result of a job.
#[derive(Debug)]
pub(super) enum JobResult {
    /// The write of this token is on disk.
    Durable(Token),
    /// The write of this token has failed permanently, which stops the node.
    Failed(Token, DiskError),
    /// The log is unusable, because a chore has failed or the executor has lost a closure.
    Broken(DiskError),
    /// The next write to complete was persisted without its snapshot.
    SnapshotDropped,
    /// The log needs this chore to be run as a background task.
    Chore(Chore),
}

/// The owner of the log, which runs its jobs.
#[derive(Debug)]
pub(super) struct JobRunner {
    log: Log,
    member: NodeId,
    /// Measures the writes for the metrics.
    timer: DiskTimer,
    /// The space that the log uses and has left, as of the last job.
    disk_use: DiskUse,
    /// A write that failed transiently and the writes behind it. Each has the tokens of all the
    /// writes that were merged into it.
    waiting: VecDeque<(Write, Vec<Token>)>,
    /// The number of scrub jobs so far.
    scrubs: u64,
    is_closed: ClosedFlag,
    /// The sender of [`Queue::log_closed`]. It is declared after `log`, so that it disconnects only
    /// when the log is closed.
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
        let unused = JobRunner::new(Log::Memory, inline.runner.member);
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
        // In an application's `Store`, one write can take several commits. The store's log checks
        // its own flag before each, so the runner shares that flag.
        let is_closed = match &log {
            Log::Store(store) => Arc::clone(&store.is_closed),
            Log::Wal(_) | Log::Memory => ClosedFlag::default(),
        };
        Self {
            disk_use: log.disk_use(),
            log,
            member,
            timer: DiskTimer::new(member),
            waiting: VecDeque::new(),
            scrubs: 0,
            is_closed,
            log_open: None,
        }
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Returns whether a write is waiting to be retried.
    fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Retries the waiting writes, and then runs `jobs`. Consecutive writes share an fsync if
    /// possible.
    fn run(&mut self, jobs: impl IntoIterator<Item = Job>, results: &mut VecDeque<JobResult>) {
        self.persist(results);

        let mut jobs = jobs.into_iter().peekable();
        while jobs.peek().is_some() && !self.is_closed() {
            match jobs.next().expect("it was peeked") {
                Job::Write(mut write, token) => {
                    // Merge the following writes for as long as their entries continue this one and
                    // fit into it (`takes`).
                    let mut tokens = vec![token];
                    while let Some(Job::Write(next, token)) =
                        jobs.next_if(|job| matches!(job, Job::Write(next, _) if write.takes(next)))
                    {
                        write.append(next);
                        tokens.push(token);
                    }
                    self.enqueue_write(write, tokens, results);
                }
                // The other jobs run even while a write waits, because they may free the space that
                // it is waiting for.
                Job::ChoreDone(done) => {
                    if let Err(error) = self.log.chore_done(done) {
                        results.push_back(JobResult::Broken(error));
                    }
                }
                Job::Scrub => self.scrub(results),
            }
        }

        while let Some(chore) = self.log.chore() {
            results.push_back(JobResult::Chore(chore));
        }
        self.disk_use = self.log.disk_use();
    }

    /// Persists `write` now, unless it has to stay behind a write that is waiting to be retried.
    fn enqueue_write(
        &mut self,
        write: Write,
        tokens: Vec<Token>,
        results: &mut VecDeque<JobResult>,
    ) {
        let is_first = !self.is_waiting();
        self.waiting.push_back((write, tokens));
        if is_first {
            self.persist(results);
        }
    }

    /// Runs a scrub job. Most of them only retry failed chores, and read no data.
    fn scrub(&mut self, results: &mut VecDeque<JobResult>) {
        let reads_data = self.scrubs < EAGER_SCRUBS || self.scrubs.is_multiple_of(SCRUBS_PER_READ);
        self.scrubs += 1;
        if let Some(chore) = self.log.scrub(reads_data) {
            results.push_back(JobResult::Chore(chore));
        }
    }

    /// Persists the waiting writes, up to the first that fails transiently.
    fn persist(&mut self, results: &mut VecDeque<JobResult>) {
        while let Some((write, _)) = self.waiting.front() {
            if self.is_closed() {
                return;
            }

            let mut result = self.timer.time(write, || self.log.persist(write));
            // A full disk may still have room for the entries, which must not wait for a snapshot.
            if matches!(result, Err(WriteError::Transient)) && self.log.skip_snapshot() {
                results.push_back(JobResult::SnapshotDropped);
                result = self.timer.time(write, || self.log.persist(write));
            }
            let failure = match result {
                Ok(()) => None,
                Err(WriteError::Fatal(why)) => Some(why),
                Err(WriteError::Transient) => return,
            };

            let (_, tokens) = self.waiting.pop_front().expect("the write is still the first");
            for token in tokens {
                results.push_back(match &failure {
                    None => JobResult::Durable(token),
                    Some(why) => JobResult::Failed(token, why.clone()),
                });
            }
        }
    }
}

/// The interval between retries of a write that failed transiently.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The number of scrubs that read data after the store is opened. The host requests a scrub about
/// once a second. After the first ones, only one in [`SCRUBS_PER_READ`] does: bit rot is slow, and
/// constant reading would dominate an idle member's cost.
const EAGER_SCRUBS: u64 = 10;
const SCRUBS_PER_READ: u64 = 120;
/// The most frames and requests between two writes of an otherwise idle member: one request and the
/// acknowledgements of six peers, as in a cluster of seven voters.
const LONE_INPUTS_MAX: usize = 7;
/// The size up to which entries take no longer to write than a single byte.
const SMALL_BYTES_MAX: usize = 2 << 10;

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::atomic::AtomicBool};

    use bytes::Bytes;

    use super::*;
    use crate::{
        id::{Boot, ClusterId, NodeId},
        node::{SnapshotWrite, Write},
        wal::{Fault, MemoryFs},
        wire::{EntryKind, LogEntry},
    };

    /// Returns a runner for a new write-ahead log in `fs`.
    fn runner(fs: &MemoryFs) -> JobRunner {
        let (cluster, node) = (ClusterId::named("disk"), NodeId::new(1).unwrap());
        let opened = Log::open(Arc::new(fs.clone()), Path::new("/d"), cluster, node);
        JobRunner::new(opened.unwrap().0, node)
    }

    /// Returns the job for `write`. `number` identifies its token, whose other parts do not matter
    /// here.
    fn job(number: u64, write: Write) -> Job {
        let boot = Boot { counter: 1, nonce: 1 };
        let dropped = Arc::new(AtomicBool::new(false));
        Job::Write(write, Token::new(NodeId::new(1).unwrap(), boot, number, dropped))
    }

    /// Returns a write of small entries of term 2, with the indexes `from` to `to` inclusive.
    fn entries(from: u64, to: u64) -> Write {
        let entry = |index| LogEntry::new(index, 2, EntryKind::Normal, Bytes::from_static(b"x"));
        Write { entries: (from..=to).map(entry).collect(), ..Write::default() }
    }

    /// Returns the number of fsyncs of the log so far.
    fn syncs(runner: &JobRunner) -> u64 {
        match &runner.log {
            Log::Wal(wal) => wal.status().syncs,
            _ => 0,
        }
    }

    /// Returns a line for each result other than a chore. Each token is consumed with `spend`,
    /// because a token that is merely dropped tells its node to stop.
    fn describe(results: VecDeque<JobResult>) -> Vec<String> {
        let tell = |end| match end {
            JobResult::Durable(token) => {
                let told = format!("durable {}", token.number);
                token.spend();
                Some(told)
            }
            JobResult::Failed(token, _) => {
                let told = format!("failed {}", token.number);
                token.spend();
                Some(told)
            }
            JobResult::Broken(_) => Some("broken".into()),
            JobResult::SnapshotDropped => Some("no snapshot".into()),
            JobResult::Chore(_) => None,
        };
        results.into_iter().filter_map(tell).collect()
    }

    #[test]
    fn writes_that_follow_each_other_share_an_fsync_and_others_do_not() {
        let fs = MemoryFs::new();
        let mut runner = runner(&fs);
        let mut results = VecDeque::new();
        let snapshot = vec![SnapshotWrite::Begin { index: 9, term: 2 }];
        let step = Write { snapshot, ..Write::default() };
        let local = Write { local: Some("me".into()), ..Write::default() };
        // The first three writes are merged, and share one fsync. `step` only begins a snapshot,
        // and needs none. The member's local record and entry 7 take one each.
        let jobs = [entries(1, 2), entries(3, 3), entries(4, 6), step, local, entries(7, 7)];
        let jobs = jobs.into_iter().zip(1..).map(|(write, number)| job(number, write));
        runner.run(jobs.collect::<Vec<_>>(), &mut results);
        assert_eq!(syncs(&runner), 3, "1 to 6; the record; 7");
        let in_order: Vec<_> = (1..=6).map(|number| format!("durable {number}")).collect();
        assert_eq!(describe(results), in_order);
        // Snapshot data that is only staged does not need an fsync of its own.
        let begin = vec![SnapshotWrite::Begin { index: 9, term: 2 }];
        let staging = Write { snapshot: begin, ..entries(8, 8) };
        let mut results = VecDeque::new();
        runner.run([job(9, staging), job(10, entries(9, 9))], &mut results);
        assert_eq!((syncs(&runner), describe(results).len()), (4, 2));
        // A write that overwrites the tail of the log is not merged with the previous one.
        let mut results = VecDeque::new();
        runner.run([job(11, entries(10, 11)), job(12, entries(11, 11))], &mut results);
        assert_eq!((syncs(&runner), describe(results).len()), (6, 2));
    }

    #[test]
    fn files_are_read_back_at_once_after_an_opening_and_then_slowly() {
        let (mut runner, mut results) = (runner(&MemoryFs::new()), VecDeque::new());
        let large = LogEntry::new(2, 2, EntryKind::Normal, vec![7; 1 << 20].into());
        let large = Write { entries: vec![large], ..Write::default() };
        // A scrub reads only full segments of the log. The first segment holds 1 MiB, so the large
        // entry does not fit into it. The scrub between the writes is number 0, and finds nothing
        // to read.
        runner.run([job(1, entries(1, 1)), Job::Scrub, job(2, large)], &mut results);
        assert_eq!(describe(results).len(), 2, "the first segment is full");
        let mut reads = Vec::new();
        for scrub in 1..300 {
            let mut results = VecDeque::new();
            runner.run([Job::Scrub], &mut results);
            if let Some(JobResult::Chore(chore)) = results.pop_front() {
                runner.run([Job::ChoreDone(chore.run())], &mut results);
                reads.push(scrub);
            }
        }
        // The rest of the `EAGER_SCRUBS` read data, and then one in `SCRUBS_PER_READ`.
        assert!(reads.into_iter().eq((1..10).chain([120, 240])));
    }

    #[test]
    fn a_failed_fsync_fails_all_that_shared_it_and_all_that_follows() {
        let fs = MemoryFs::new();
        let mut runner = runner(&fs);
        // The next fsync fails.
        fs.arm(&[Fault::FailSync(1)]);
        let mut results = VecDeque::new();
        runner.run([job(1, entries(1, 1)), job(2, entries(2, 2))], &mut results);
        runner.run([job(3, entries(3, 3))], &mut results);
        assert_eq!(describe(results), ["failed 1", "failed 2", "failed 3"]);
    }
}
