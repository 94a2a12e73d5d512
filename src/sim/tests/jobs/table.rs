//! Tests the events of docs/jobs.md, "What happens to a job", as a table with a row for each event
//! and a cell for each kind of job, including guards and candidates.
//!
//! A blocking job has a thread of its own. The cluster waits for each of its steps, so that virtual
//! time applies to it too.
//!
//! The *holder* of each cell runs on machine 0, and its *rival* waits for the same claim on
//! machine 1. A test gives all holders one `Order`, or causes one event, and checks all cells
//! together. Every step also checks that no holder overlaps with its rival.

#![expect(clippy::disallowed_methods, reason = "blocking jobs need threads")]

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    task::Poll,
    thread,
};

use futures_util::{FutureExt, future::LocalBoxFuture};
use tokio::sync::oneshot;

use super::*;
use crate::{
    base::id::Zxid,
    client::LeaseState,
    service::{FailureCause, Schedule},
};

/// A kind of job. `Permit` is the job of a semaphore, and `Run` is a run of a schedule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Lead,
    Lock,
    ReadLock,
    WriteLock,
    Permit,
    Partition,
    Run,
    /// The job is the code that holds a `HeldLock`, and then releases it.
    Guard,
    /// The job is the code that runs in each term of a `Candidate`.
    Candidate,
}

/// The way in which a row makes its calls: async on a member, async on a remote client, or blocking
/// on a member. Blocking calls are tested only with `QUORATE_TEST_LENGTH=full`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    Member,
    Remote,
    Blocking,
}

/// What a job does at its next step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Order {
    /// It returns when it sees its notice.
    Heed,
    /// It returns only when its term has ended.
    Work,
    /// It never returns.
    Hang,
    Return,
    Panic,
    Fail,
}

/// The state of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Running,
    Returned,
    Panicked,
    Failed,
    LockLost,
    Closed,
}

/// The jobs of one call. It carries the test's order to them, and records what they have seen.
#[derive(Clone)]
struct Probe(Arc<Mutex<Seen>>);

struct Seen {
    order: Order,
    terms: Vec<Term>,
    /// The number of jobs that exist.
    running: usize,
    steps: u64,
    /// Whether a job has seen its notice while its term was held.
    had_notice: bool,
    /// The end of the lease, as a job last saw it, on its client's clock.
    promised: Duration,
}

/// Counts a job as running until it is dropped.
struct Running(Probe);

/// One call of a service.
struct Call {
    service: Service,
    probe: Probe,
    task: Option<Task<Outcome>>,
}

/// A job, and the call on another machine that would follow it.
struct Cell {
    kind: Kind,
    holder: Call,
    rival: Call,
    /// The failures that the policies of the holder and the rival have reported.
    failures: Log<JobFailure>,
}

/// One row of the table.
struct Row {
    fleet: Fleet,
    way: Way,
    cells: Vec<Cell>,
}

impl Kind {
    const ALL: [Self; 9] = [
        Self::Lead,
        Self::Lock,
        Self::ReadLock,
        Self::WriteLock,
        Self::Permit,
        Self::Partition,
        Self::Run,
        Self::Guard,
        Self::Candidate,
    ];

    /// Returns whether the call starts its job again after an interruption, unlike that of a lock.
    fn repeats(self) -> bool {
        matches!(self, Self::Lead | Self::Partition | Self::Run | Self::Candidate)
    }

    /// Returns a kind that excludes this one.
    fn rival(self) -> Self {
        match self {
            Self::ReadLock => Self::WriteLock,
            Self::Guard => Self::Lock,
            Self::Candidate => Self::Lead,
            _ => self,
        }
    }

    fn lock(self, service: &Service, path: &str) -> Lock {
        match self {
            Self::ReadLock => service.read_lock(path),
            Self::WriteLock => service.write_lock(path),
            // With a single semaphore permit, the holder excludes its rival.
            Self::Permit => service.semaphore(path, 1),
            _ => service.lock(path),
        }
    }

    /// Makes the async call of this kind, and catches its panic.
    fn call(self, service: &Service, path: &str, probe: Probe) -> LocalBoxFuture<'static, Outcome> {
        let timer = service.client().clone();
        let job = move |term: Term| async move {
            let _running = probe.begin(&term);
            while probe.step(&term) {
                timer.sleep(STEP).await;
            }
        };
        let mut call = match self {
            Self::Lead => service.lead_with(path, "", job).boxed_local(),
            // With a single partition, the rival gets no share while the holder runs.
            Self::Partition => service.partitions(path, 1, |_, term| job(term)).boxed_local(),
            Self::Run => service.schedule(path, every_second(), |_, term| job(term)).boxed_local(),
            Self::Guard => run_with_guard(service.lock(path), job).boxed_local(),
            Self::Candidate => run_as_candidate(service.clone(), path.into(), job).boxed_local(),
            _ => self.lock(service, path).run(job).boxed_local(),
        };
        let caught = std::future::poll_fn(move |context| {
            let polled = catch_unwind(AssertUnwindSafe(|| call.poll_unpin(context)));
            polled.map_or_else(|panic| Poll::Ready(Err(panic)), |poll| poll.map(Ok))
        });
        caught.map(outcome).boxed_local()
    }

    /// Makes the blocking call of this kind.
    fn block(self, service: &Service, path: &str, probe: &Probe) -> Result<(), Error> {
        let job = |term: Term| {
            let _running = probe.begin(&term);
            while probe.step(&term) {
                thread::sleep(PAUSE);
            }
        };
        match self {
            Self::Lead => service.lead_blocking(path, job),
            Self::Partition => service.partitions_blocking(path, 1, |_, term| job(term)),
            Self::Run => service.schedule_blocking(path, every_second(), |_, term| job(term)),
            Self::Guard => {
                let held = service.lock(path).acquire().wait()?;
                job(held.term().clone());
                held.release().wait()
            }
            Self::Candidate => {
                let candidate = service.join_election(path, "").wait()?;
                loop {
                    let term = candidate.elected().wait()?;
                    job(term.clone());
                    // A job that returns without a notice has finished. After a notice, the
                    // candidate waits for its next term.
                    if !term.is_stopping() {
                        return candidate.resign().wait();
                    }
                }
            }
            _ => self.lock(service, path).run_blocking(job),
        }
    }
}

fn every_second() -> Schedule {
    Schedule::every(SECOND)
}

fn outcome(result: thread::Result<Result<(), Error>>) -> Outcome {
    match result {
        Ok(Ok(())) => Outcome::Returned,
        Ok(Err(Error::JobFailed { message, .. })) if message == "no database" => Outcome::Failed,
        Ok(Err(Error::LockLost)) => Outcome::LockLost,
        Ok(Err(Error::ServiceClosed | Error::Closed { .. })) => Outcome::Closed,
        Ok(Err(error)) => panic!("{error}"),
        Err(_) => Outcome::Panicked,
    }
}

impl Probe {
    fn begin(&self, term: &Term) -> Running {
        let mut seen = self.0.lock();
        seen.terms.push(term.clone());
        seen.running += 1;
        Running(self.clone())
    }

    /// Carries out the order for one step, and returns whether the job goes on. `Return`, `Panic`
    /// and `Fail` apply only once, so that a restarted job keeps running.
    fn step(&self, term: &Term) -> bool {
        let mut seen = self.0.lock();
        seen.steps += 1;
        if let LeaseState::Held { until } = term.state() {
            seen.promised = until;
        }
        let order = seen.order;
        match order {
            Order::Heed if term.is_stopping() => seen.had_notice |= term.is_held(),
            Order::Heed | Order::Hang => return true,
            Order::Work => return term.is_held(),
            Order::Return | Order::Panic | Order::Fail => seen.order = Order::Heed,
        }
        drop(seen);
        match order {
            Order::Panic => resume_unwind(Box::new("a bad record")),
            Order::Fail => term.fail("no database"),
            _ => {}
        }
        false
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.0.lock().running -= 1;
    }
}

impl Call {
    fn new(service: Service, order: Order) -> Self {
        let terms = Vec::new();
        let promised = Duration::ZERO;
        let seen = Seen { order, terms, running: 0, steps: 0, had_notice: false, promised };
        Self { service, probe: Probe(Arc::new(Mutex::new(seen))), task: None }
    }

    fn start(&mut self, fleet: &mut Fleet, kind: Kind, path: String, blocks: bool) {
        let service = self.service.clone();
        let probe = self.probe.clone();
        if !blocks {
            self.task = Some(fleet.spawn(kind.call(&service, &path, probe)));
            return;
        }
        // The handles of a simulation would otherwise panic on a blocking call.
        service.client().signal().allow_blocking();
        let (sender, ended) = oneshot::channel();
        thread::spawn(move || {
            let result = catch_unwind(AssertUnwindSafe(|| kind.block(&service, &path, &probe)));
            let _ = sender.send(result);
        });
        self.task = Some(fleet.spawn(async { outcome(ended.await.unwrap()) }));
    }

    fn outcome(&self) -> Outcome {
        self.task.as_ref().and_then(Task::output).unwrap_or(Outcome::Running)
    }

    fn starts(&self) -> usize {
        self.probe.0.lock().terms.len()
    }

    fn first_term(&self) -> Term {
        self.probe.0.lock().terms[0].clone()
    }

    /// Returns whether a job exists and its term is held.
    fn is_working(&self) -> bool {
        let seen = self.probe.0.lock();
        seen.running > 0 && seen.terms.last().is_some_and(Term::is_held)
    }

    fn had_notice(&self) -> bool {
        self.probe.0.lock().had_notice
    }

    fn tokens(&self) -> Vec<Zxid> {
        self.probe.0.lock().terms.iter().map(Term::token).collect()
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // A blocking job that hangs would otherwise keep its thread for ever.
        self.probe.0.lock().order = Order::Work;
    }
}

impl Row {
    /// Runs `test` in each `Way`, on a row in which every holder runs with `order` and has a
    /// waiting rival. With `has_policy`, all services have a policy.
    fn each(order: Order, has_policy: bool, test: impl Fn(&mut Self)) {
        let blocking = testkit::length::is_full().then_some(Way::Blocking);
        for way in [Way::Member, Way::Remote].into_iter().chain(blocking) {
            println!("{way:?}");
            let fleet = Fleet::of(Fleet::members().outside(way == Way::Remote));
            let mut row = Self { fleet, way, cells: Vec::new() };
            row.start(order, has_policy);
            test(&mut row);
        }
    }

    /// Starts the holder of each cell, and then its rival.
    fn start(&mut self, order: Order, has_policy: bool) {
        self.cells.clear();
        for kind in Kind::ALL {
            let failures = Log::new();
            let call = |index, order| {
                let service = self.fleet.service(index);
                let policy = failures.policy().run_timeout(RUN_TIMEOUT);
                let service =
                    if has_policy { service.with_failure_policy(policy) } else { service };
                Call::new(service, order)
            };
            let mut cell =
                Cell { kind, holder: call(0, order), rival: call(1, Order::Heed), failures };
            let blocks = self.way == Way::Blocking;
            cell.holder.start(&mut self.fleet, kind, format!("/{kind:?}"), blocks);
            self.cells.push(cell);
        }
        self.until("the job starts", |cell| cell.holder.is_working());
        for cell in &mut self.cells {
            // A rival never makes a blocking call.
            cell.rival.start(
                &mut self.fleet,
                cell.kind.rival(),
                format!("/{:?}", cell.kind),
                false,
            );
        }
        self.run_for(SECOND);
        self.assert("the rival waits", |cell| cell.holder.is_working() && cell.rival.starts() == 0);
    }

    fn order(&self, order: Order) {
        self.cells.iter().for_each(|cell| cell.holder.probe.0.lock().order = order);
    }

    /// Begins the shutdown of all holders.
    fn close(&self) {
        self.cells.iter().for_each(|cell| drop(cell.holder.service.close()));
    }

    /// Runs the cluster for one step, and waits until each blocking job has taken one too.
    fn step(&mut self) {
        self.fleet.run_for(STEP);
        for Cell { kind, holder, rival, .. } in &self.cells {
            assert!(!(holder.is_working() && rival.is_working()), "two jobs of {kind:?} overlap");
        }
        if self.way != Way::Blocking {
            return;
        }
        let progress = |cell: &Cell| cell.holder.probe.0.lock().steps;
        let before: Vec<u64> = self.cells.iter().map(progress).collect();
        thread::sleep(PAUSE);
        for (cell, before) in self.cells.iter().zip(before) {
            while cell.holder.probe.0.lock().running > 0 && progress(cell) == before {
                thread::sleep(PAUSE);
            }
        }
    }

    fn run_for(&mut self, time: Duration) {
        (0..time.as_millis() / STEP.as_millis()).for_each(|_| self.step());
    }

    #[track_caller]
    fn until(&mut self, what: &str, condition: impl Fn(&Cell) -> bool) {
        let end = self.fleet.cluster.now() + 120 * SECOND;
        while self.fleet.cluster.now() < end && !self.cells.iter().all(&condition) {
            self.step();
        }
        self.assert(what, condition);
    }

    /// Like `until`, but `condition` must hold within half a second, long before a lease could run
    /// out. A blocking call has no such limit, because virtual time does not wait for its thread
    /// between its jobs.
    #[track_caller]
    fn at_once(&mut self, what: &str, condition: impl Fn(&Cell) -> bool) {
        let start = self.fleet.cluster.now();
        self.until(what, condition);
        let took = self.fleet.cluster.now() - start;
        assert!(took <= SECOND / 2 || self.way == Way::Blocking, "{what} after {took:?}");
    }

    #[track_caller]
    fn assert(&self, what: &str, condition: impl Fn(&Cell) -> bool) {
        let failed = self.cells.iter().filter(|cell| !condition(cell));
        let failed: Vec<_> = failed.map(|cell| (cell.kind, cell.holder.outcome())).collect();
        assert_eq!(failed, [], "{:?}: {what}", self.way);
    }

    #[track_caller]
    fn expect_outcomes(&mut self, expected: impl Fn(Kind) -> Outcome) {
        self.at_once("the call ends", |cell| cell.holder.outcome() == expected(cell.kind));
    }

    #[track_caller]
    fn expect_handover(&mut self) {
        self.at_once("the rival starts", |cell| cell.rival.starts() > 0);
    }
}

/// A scheduled run is over when it returns, and its call goes on with the next.
#[test]
fn a_job_returns() {
    Row::each(Order::Heed, false, |row| {
        row.order(Order::Return);
        row.expect_outcomes(
            |kind| if kind == Kind::Run { Outcome::Running } else { Outcome::Returned },
        );
        row.at_once("the next job starts", |cell| cell.holder.starts() + cell.rival.starts() == 2);
        row.assert("the term has ended", |cell| !cell.holder.first_term().is_held());
    });
}

/// A partition must always have an owner, so a policy treats the return of its job as a failure.
#[test]
fn a_job_returns_under_a_policy() {
    Row::each(Order::Heed, true, |row| {
        row.order(Order::Return);
        row.expect_outcomes(|kind| match kind {
            Kind::Partition | Kind::Run => Outcome::Running,
            _ => Outcome::Returned,
        });
        row.at_once("the next job starts", |cell| cell.holder.starts() + cell.rival.starts() == 2);
        row.assert("only a partition fails", |cell| {
            let causes = cell.failures.entries().into_iter().map(|failure| failure.cause);
            causes.eq((cell.kind == Kind::Partition).then_some(FailureCause::Returned))
        });
    });
}

#[test]
fn a_job_panics_or_fails() {
    for (order, outcome) in [(Order::Panic, Outcome::Panicked), (Order::Fail, Outcome::Failed)] {
        Row::each(Order::Heed, false, |row| {
            row.order(order);
            row.expect_outcomes(|_| outcome);
            row.expect_handover();
        });
    }
}

/// The job of a lock runs once, so no policy restarts it. The code that uses a candidate is not
/// run by the service, which therefore sees no panic.
#[test]
fn a_job_panics_or_fails_under_a_policy() {
    let cases = [
        (Order::Panic, Outcome::Panicked, "panicked: a bad record"),
        (Order::Fail, Outcome::Failed, "failed: no database"),
    ];
    for (order, outcome, cause) in cases {
        Row::each(Order::Heed, true, |row| {
            let restarts = |kind: Kind| match kind {
                Kind::Candidate => order == Order::Fail,
                _ => kind.repeats(),
            };
            row.order(order);
            row.at_once("a job starts", |cell| cell.holder.starts() + cell.rival.starts() == 2);
            row.expect_outcomes(|kind| if restarts(kind) { Outcome::Running } else { outcome });
            row.until("it is reported once", |cell| {
                let causes = cell.failures.entries().into_iter();
                // `failure.failures` counts the consecutive failures, including this one.
                let causes = causes.map(|failure| (failure.cause.to_string(), failure.failures));
                causes.eq(restarts(cell.kind).then(|| (cause.to_owned(), 1)))
            });
        });
    }
}

/// Only a scheduled run has a time at which it should be over. A run that has timed out may still
/// be working, so the next one waits until the lease that the job was told has run out.
#[test]
fn a_job_hangs() {
    Row::each(Order::Hang, true, |row| {
        // `Row::start` has already run the jobs for a second, so this stops a second before the
        // timeout.
        row.run_for(RUN_TIMEOUT - 2 * SECOND);
        row.assert("it holds", |cell| cell.holder.is_working() && cell.failures.is_empty());
        let start = row.fleet.cluster.now();
        row.until("a run times out", |cell| cell.kind != Kind::Run || cell.failures.len() == 1);
        assert!(row.fleet.cluster.now() - start <= SECOND + PROMPT);
        row.until("a run moves", |cell| cell.kind != Kind::Run || cell.rival.starts() == 1);
        row.assert("its lease has run out, and the others hold", |cell| match cell.kind {
            Kind::Run => {
                let promised = cell.holder.probe.0.lock().promised;
                (promised..promised + SECOND).contains(&cell.holder.service.now())
                    && cell.failures.last().cause == FailureCause::TimedOut
                    && !cell.holder.first_term().is_held()
            }
            _ => cell.holder.is_working() && cell.rival.starts() == 0,
        });
    });
}

/// The job of a lock that returns on its notice may not have finished, so its call fails with
/// `LockLost`. The release of a guard has no such result to report. A candidate steps down at once,
/// so it never sees a notice while it leads.
#[test]
fn a_job_heeds_the_notice_of_a_shutdown() {
    Row::each(Order::Heed, false, |row| {
        row.close();
        row.expect_outcomes(|kind| match kind {
            Kind::Guard => Outcome::Returned,
            _ if kind.repeats() => Outcome::Closed,
            _ => Outcome::LockLost,
        });
        row.assert("it has had notice", |cell| {
            cell.holder.had_notice() == (cell.kind != Kind::Candidate)
        });
        row.expect_handover();
    });
}

/// A job may finish during the 5 s of its notice. A leader that has never looked at its notice
/// would only delay the handover, so its term ends at once.
#[test]
fn a_job_completes_during_a_shutdown() {
    Row::each(Order::Work, false, |row| {
        let is_leader = |cell: &Cell| matches!(cell.kind, Kind::Lead | Kind::Candidate);
        row.close();
        row.assert("it holds", |cell| cell.holder.is_working() != is_leader(cell));
        row.at_once("a leader moves", |cell| !is_leader(cell) || cell.rival.starts() == 1);
        row.run_for(4 * SECOND);
        row.assert("it holds", |cell| cell.holder.is_working() != is_leader(cell));
        row.order(Order::Return);
        row.expect_outcomes(
            |kind| if kind.repeats() { Outcome::Closed } else { Outcome::Returned },
        );
        row.expect_handover();
    });
}

#[test]
fn a_job_outlasts_the_notice_of_a_shutdown() {
    Row::each(Order::Heed, false, |row| {
        // The jobs have looked at their notice under `Heed`, so the leader gets the full 5 s too.
        row.order(Order::Work);
        row.close();
        // The jobs are checked two steps before the end of the notice, and two steps after it.
        row.run_for(5 * SECOND - 2 * STEP);
        row.assert("it holds", |cell| match cell.kind {
            Kind::Candidate => !cell.holder.is_working() && cell.rival.starts() == 1,
            _ => cell.holder.is_working() && cell.rival.starts() == 0,
        });
        row.run_for(4 * STEP);
        row.assert("its term has ended", |cell| !cell.holder.is_working());
        row.expect_outcomes(
            |kind| if kind.repeats() { Outcome::Closed } else { Outcome::LockLost },
        );
        row.expect_handover();
    });
}

#[test]
fn a_job_loses_its_lease() {
    Row::each(Order::Heed, false, |row| {
        row.fleet.isolate(0);
        row.until("the rival starts", |cell| cell.rival.starts() > 0);
        row.expect_outcomes(
            |kind| if kind.repeats() { Outcome::Running } else { Outcome::LockLost },
        );
        row.assert("it has had no notice", |cell| !cell.holder.had_notice());
        row.fleet.cluster.heal();
        row.cells.iter_mut().for_each(|cell| cell.rival.task = None);
        row.until("it runs again", |cell| cell.holder.is_working() == cell.kind.repeats());
    });
}

/// A blocking call cannot be dropped.
#[test]
fn the_future_of_a_job_is_dropped() {
    Row::each(Order::Heed, false, |row| {
        if row.way != Way::Blocking {
            row.cells.iter_mut().for_each(|cell| cell.holder.task = None);
            row.assert("its term has ended", |cell| !cell.holder.first_term().is_held());
            row.expect_handover();
        }
    });
}

/// A member with a full disk gives up its repeating jobs, so that they run elsewhere. It keeps the
/// job of a lock, which no other instance would repeat. A remote client keeps all its jobs, because
/// it can use another member.
#[test]
fn the_instance_of_a_job_cannot_write() {
    Row::each(Order::Heed, false, |row| {
        row.fleet.set_full(0, true);
        // A member notices a full disk only when a write needs new space, so the value is large.
        drop(row.fleet.service(2).put("/fills-the-disk", vec![0; 100_000]));
        let is_remote = row.way == Way::Remote;
        let moves = |cell: &Cell| cell.kind.repeats() && !is_remote;
        row.run_for(5 * SECOND);
        row.until("it moves", |cell| (cell.rival.starts() > 0) == moves(cell));
        // The term of a candidate ends right after its notice.
        row.assert("it has had notice", |cell| {
            cell.kind == Kind::Candidate || cell.holder.had_notice() == moves(cell)
        });
        row.assert("the others hold", |cell| cell.holder.is_working() != moves(cell));
        row.expect_outcomes(|_| Outcome::Running);
    });
}

#[test]
fn the_cluster_of_a_job_is_restored() {
    Row::each(Order::Heed, false, |row| {
        let backup = row.fleet.backup();
        row.order(Order::Return);
        row.until("the next job starts", |cell| cell.holder.starts() + cell.rival.starts() == 2);
        // The second jobs have tokens that the backup does not know. The restored cluster must
        // still exceed them.
        let tokens = row.cells.iter().flat_map(|cell| [cell.holder.tokens(), cell.rival.tokens()]);
        let newest = tokens.flatten().max().unwrap();
        row.cells.clear();
        row.fleet.restore(&backup);
        row.start(Order::Heed, false);
        row.assert("its token is higher", |cell| cell.holder.first_term().token() > newest);
    });
}

/// The virtual time between two steps of a job.
const STEP: Duration = Duration::from_millis(50);
/// The real time between two steps of a blocking job.
const PAUSE: Duration = Duration::from_micros(500);
/// The time after which the policy counts a scheduled run as failed.
const RUN_TIMEOUT: Duration = Duration::from_secs(8);
