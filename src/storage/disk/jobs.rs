//! The jobs that persist a node's writes and maintain its log, on whichever thread runs them.
//!
//! A write that lacks disk space or file descriptors waits and is retried (docs/design/run-loop.md,
//! "Slow and full disks").
//!
//! Invariants: jobs run, and their results are reported, in the order of submission. No job or
//! commit starts once the [`ClosedFlag`] is set.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use super::log::{Log, WriteError};
use crate::{
    core::node::{DiskError, DiskUse, Token, Write},
    storage::wal::{Chore, ChoreDone},
};

/// A flag that is set when the owner of a log has stopped waiting for its disk.
pub(crate) type ClosedFlag = Arc<AtomicBool>;

/// An operation on the log.
#[derive(Debug)]
pub(crate) enum Job {
    Write(Write, Token),
    /// Gives the log the result of a chore, which is slow file work that has run elsewhere.
    ChoreDone(ChoreDone),
    /// Lets the log verify stored data, or retry work that has failed transiently.
    Scrub,
}

/// The result of a job.
#[derive(Debug)]
pub(crate) enum JobResult {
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
pub(crate) struct JobRunner<O> {
    pub(crate) log: Log,
    /// The space that the log uses and has left, as of the last job.
    pub(crate) disk_use: DiskUse,
    /// A write that failed transiently and the writes behind it. Each has the tokens of all the
    /// writes that were merged into it.
    waiting: VecDeque<(Write, Vec<Token>)>,
    /// The number of scrub jobs so far.
    scrubs: u64,
    pub(crate) is_closed: ClosedFlag,
    /// It is declared after `log`, so that it is dropped only when the log is closed.
    pub(crate) observer: O,
}

/// A hook around each write, with which a host measures it.
pub(crate) trait Observer {
    fn persist(&mut self, log: &mut Log, write: &Write) -> Result<(), WriteError> {
        log.persist(write)
    }
}

impl Observer for () {}

impl<O: Observer> JobRunner<O> {
    pub(crate) fn observed(log: Log, observer: O) -> Self {
        // In an application's `Store`, one write can take several commits. The store's log checks
        // its own flag before each, so the runner shares that flag.
        let is_closed = match &log {
            Log::Store(store) => Arc::clone(&store.is_closed),
            Log::Wal(_) | Log::Memory => ClosedFlag::default(),
        };
        Self {
            disk_use: log.disk_use(),
            log,
            waiting: VecDeque::new(),
            scrubs: 0,
            is_closed,
            observer,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Returns whether a write is waiting to be retried.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Retries the waiting writes, and then runs `jobs`. Consecutive writes share an fsync if
    /// possible.
    pub(crate) fn run(
        &mut self,
        jobs: impl IntoIterator<Item = Job>,
        results: &mut VecDeque<JobResult>,
    ) {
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

            let mut result = self.observer.persist(&mut self.log, write);
            // A full disk may still have room for the entries, which must not wait for a snapshot.
            if matches!(result, Err(WriteError::Transient)) && self.log.skip_snapshot() {
                results.push_back(JobResult::SnapshotDropped);
                result = self.observer.persist(&mut self.log, write);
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
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The number of scrubs that read data after the store is opened. After the first ones,
/// only one in [`SCRUBS_PER_READ`] does: bit rot is slow, and
/// constant reading would dominate an idle member's cost.
const EAGER_SCRUBS: u64 = 10;
const SCRUBS_PER_READ: u64 = 120;
/// The interval between scrub jobs. Each retries the log's background tasks that have failed, for
/// example on a full disk. Only a few of the jobs also read up to 4 MiB (see `SCRUBS_PER_READ`).
pub(crate) const SCRUB_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::atomic::AtomicBool};

    use bytes::Bytes;

    use super::*;
    use crate::{
        base::id::{Boot, ClusterId, NodeId},
        core::{
            node::{SnapshotWrite, Write},
            wire::{EntryKind, LogEntry},
        },
        storage::wal::{Fault, MemoryFs},
    };

    /// Returns a runner for a new write-ahead log in `fs`.
    fn runner(fs: &MemoryFs) -> JobRunner<()> {
        let (cluster, node) = (ClusterId::named("disk"), NodeId::new(1).unwrap());
        let opened = Log::open(Arc::new(fs.clone()), Path::new("/d"), cluster, node);
        JobRunner::observed(opened.unwrap().0, ())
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
    fn syncs(runner: &JobRunner<()>) -> u64 {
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
