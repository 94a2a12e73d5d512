//! Every way of shutting down hands locks over promptly, but never while a job still runs.
//!
//! Most tests run once for each `Shutdown`, on real members. The `leaving` service is shut down,
//! and the `staying` one waits for its locks. Sessions have a TTL that outlasts the test, so a
//! handover proves a release.

use std::{
    fmt::Debug,
    future::{pending, ready},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use quorate::{
    Consistency, NodeId,
    client::{Error, LeaseState},
    member::MemberError,
    service::{Service, Term},
    tree::List,
};
use testkit::executor::Polled;

use super::fixture::{
    DEADLINE, JobKind, LONG_TTL, Members, SECOND, concurrently, connect, drivers,
    on_member_and_remote, path, receive, wait_until,
};

/// The ways in which a service can end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shutdown {
    CloseService,
    CloseRemoteService,
    StopMember,
    /// Stops a member, while the job uses a service that the application created on it.
    StopMemberUnderOtherService,
    /// Stops a learner that is configured to leave the cluster when it stops.
    LeaveOnStop,
    LeaveAsLearner,
    LeaveAsVoter,
    DropMember,
    StopDriver,
    DropDriver,
}

/// A service that is to be shut down, and one on another member that stays.
struct Scenario {
    leaving: Service,
    staying: Service,
    shut_down: Box<dyn FnOnce() + Send>,
    /// Keeps the rest of the cluster running.
    _cluster: Box<dyn Send>,
}

impl Shutdown {
    const ALL: [Self; 10] = [
        Self::CloseService,
        Self::CloseRemoteService,
        Self::StopMember,
        Self::StopMemberUnderOtherService,
        Self::LeaveOnStop,
        Self::LeaveAsLearner,
        Self::LeaveAsVoter,
        Self::DropMember,
        Self::StopDriver,
        Self::DropDriver,
    ];

    fn scenario(self) -> Scenario {
        match self {
            Self::CloseService | Self::CloseRemoteService => self.scenario_of_service(),
            Self::StopDriver | Self::DropDriver => self.scenario_of_driver(),
            _ => self.scenario_of_member(),
        }
    }

    fn scenario_of_service(self) -> Scenario {
        let (cluster, member) = Members::single();
        let leaving = match self {
            Self::CloseRemoteService => connect(&member),
            _ => member.service().clone(),
        };
        let staying = Service::with_ttl(member.client().clone(), LONG_TTL);
        let closing = leaving.clone();
        let shut_down = Box::new(move || closing.close().wait().unwrap());
        Scenario { leaving, staying, shut_down, _cluster: Box::new((member, cluster)) }
    }

    fn scenario_of_driver(self) -> Scenario {
        let data = tempfile::tempdir().unwrap();
        let mut drivers = drivers(data.path(), 3);
        let driver = drivers.remove(0);
        let leaving = Service::with_ttl(driver.client().clone(), LONG_TTL);
        let staying = Service::with_ttl(drivers[0].client().clone(), LONG_TTL);
        let shut_down = Box::new(move || match self {
            // `stop` returns a cause only if the member has ended by itself.
            Self::StopDriver => assert!(driver.stop().is_none()),
            _ => drop(driver),
        });
        Scenario { leaving, staying, shut_down, _cluster: Box::new((drivers, data)) }
    }

    fn scenario_of_member(self) -> Scenario {
        let (cluster, mut founders) =
            Members::found(if self == Self::LeaveAsVoter { 3 } else { 1 });
        let member = match self {
            Self::LeaveAsVoter => founders.remove(0),
            Self::LeaveOnStop => {
                cluster.builder("learner").leave_on_stop(DEADLINE).start().unwrap()
            }
            _ => cluster.builder("learner").start().unwrap(),
        };
        wait_until(|| member.health().ready.is_ok());
        let leaving = match self {
            Self::StopMemberUnderOtherService => {
                Service::with_ttl(member.client().clone(), LONG_TTL)
            }
            _ => member.service().clone(),
        };
        let staying = founders[0].service().clone();
        let shut_down = Box::new(move || match self {
            Self::LeaveAsLearner => member.leave(DEADLINE).unwrap(),
            Self::LeaveAsVoter => {
                // No other member can take over the vote, so the leave fails, but it still ends the
                // jobs.
                assert!(matches!(member.leave(SECOND / 10), Err(MemberError::StillNeeded)));
            }
            Self::DropMember => drop(member),
            _ => member.stop().unwrap(),
        });
        Scenario { leaving, staying, shut_down, _cluster: Box::new((founders, cluster)) }
    }
}

/// A job on its own thread, which runs until it is told to return.
struct RunningJob {
    term: Term,
    may_return: mpsc::Sender<()>,
    thread: JoinHandle<Result<(), Error>>,
}

impl RunningJob {
    fn start(kind: JobKind, service: &Service, lock: &'static str) -> Self {
        let (started, term) = mpsc::channel();
        let (may_return, returning) = mpsc::channel();
        let service = service.clone();
        let thread = thread::spawn(move || {
            kind.run(&service, lock, |term| {
                started.send(term).unwrap();
                // The sender is dropped when the job is to return.
                let _ = returning.recv();
            })
        });
        Self { term: receive(&term), may_return, thread }
    }

    #[track_caller]
    fn finish(self) -> Result<(), Error> {
        drop(self.may_return);
        join(self.thread)
    }
}

#[track_caller]
fn join<T>(thread: JoinHandle<T>) -> T {
    wait_until(|| thread.is_finished());
    thread.join().unwrap()
}

/// Lists the children of `parent`, retrying across a leader election.
fn children(service: &Service, parent: &str) -> Vec<String> {
    let mut names = None;
    wait_until(|| {
        let page = service.client().list(List::of(path(parent)), Consistency::Linearizable).wait();
        names = page.ok().map(|page| page.children.into_iter().map(|child| child.name).collect());
        names.is_some()
    });
    names.unwrap()
}

/// Runs `test` for all cases, with few clusters at once.
///
/// A member that stops leaves its session to expire if no write completes for about a second. Many
/// unoptimized clusters on a busy machine delay each other for that long, and no lock would move.
fn few_at_a_time<C: Copy + Debug + Send>(cases: &[C], test: impl Fn(C) + Sync) {
    for batch in cases.chunks(3) {
        concurrently(batch.iter().copied(), &test);
    }
}

#[test]
fn a_lock_is_handed_over_only_after_its_job_has_returned() {
    // One cluster per case, because a second job would keep the session open, and so hide a
    // shutdown that closes it without waiting for the first.
    for kind in JobKind::ALL {
        few_at_a_time(&Shutdown::ALL.map(|shutdown| (shutdown, kind)), |(shutdown, kind)| {
            let scenario = shutdown.scenario();
            let job = RunningJob::start(kind, &scenario.leaving, "/lock");
            let is_running = Arc::new(AtomicBool::new(true));
            let observed = Arc::clone(&is_running);
            let staying = scenario.staying.clone();
            let next = thread::spawn(move || {
                kind.run(&staying, "/lock", |_| observed.load(Ordering::SeqCst))
            });
            wait_until(|| children(&scenario.staying, "/lock").len() == 2);

            let shutting_down = thread::spawn(scenario.shut_down);
            wait_until(|| job.term.is_stopping());
            // Gives a premature release time to show.
            thread::sleep(Duration::from_millis(300));
            is_running.store(false, Ordering::SeqCst);
            let result = job.finish();
            assert_eq!(join(next), Ok(false), "the next job overlapped the first");
            assert!(result.is_err(), "the interrupted job was reported as complete");
            join(shutting_down);
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_shutdown_returns_without_releasing_the_lock_of_a_stuck_job() {
    concurrently(Shutdown::ALL, |shutdown| {
        let scenario = shutdown.scenario();
        let job = RunningJob::start(JobKind::LockBlocking, &scenario.leaving, "/lock");
        let holder = children(&scenario.staying, "/lock");
        join(thread::spawn(scenario.shut_down));
        assert!(!job.term.is_held());
        // Gives a release that was sent in the background time to show.
        thread::sleep(Duration::from_millis(300));
        assert_eq!(children(&scenario.staying, "/lock"), holder);
        assert_eq!(job.finish(), Err(Error::LockLost));
    });
}

#[test]
fn a_shutdown_hands_over_leaderships_and_registrations_before_the_ttl() {
    few_at_a_time(&Shutdown::ALL, |shutdown| {
        let scenario = shutdown.scenario();
        let _registration = scenario.leaving.register("/workers", "leaving").wait().unwrap();
        let (started, terms) = mpsc::channel();
        let leader = scenario.leaving.lead("/leader", move |term| {
            started.send(term).unwrap();
            pending::<()>()
        });
        let leader = thread::spawn(|| leader.wait());
        let term = receive(&terms);
        // A job that only waits for its lock must not keep the session open.
        let blocker = RunningJob::start(JobKind::LockBlocking, &scenario.staying, "/busy");
        let leaving = scenario.leaving.clone();
        let waiter = thread::spawn(move || leaving.with_lock_blocking("/busy", drop));
        wait_until(|| children(&scenario.staying, "/busy").len() == 2);

        join(thread::spawn(scenario.shut_down));
        assert!(!term.is_held());
        assert!(join(leader).is_err());
        assert!(join(waiter).is_err());
        let next =
            scenario.staying.lead("/leader", |term| ready(Ok::<_, quorate::Error>(term.token())));
        assert!(join(thread::spawn(|| next.wait())).unwrap() > term.token());
        wait_until(|| children(&scenario.staying, "/workers").is_empty());
        blocker.finish().unwrap();
    });
}

#[test]
fn the_lock_of_a_job_that_outlasts_the_shutdown_expires_with_its_lease() {
    on_member_and_remote(|mut sim| {
        let service = sim.service_with_ttl(sim.local, 20 * SECOND);
        let (started, terms) = mpsc::channel();
        let mut job = Polled::new(service.with_lock("/lock", |term| {
            started.send(term).unwrap();
            pending::<()>()
        }));
        let mut term = None;
        sim.run_until(|| {
            assert!(job.poll().is_pending());
            term = terms.try_recv().ok();
            term.is_some()
        });
        // The job is not polled from here on, as if it were blocked.
        let term = term.unwrap();
        let next = sim.spawn(sim.service(sim.peer).with_lock("/lock", |_| ready(())));
        let LeaseState::Held { until } = term.state() else { panic!("the lock is not held") };
        let closed = service.close();
        assert!(term.is_stopping() && term.is_held());
        sim.wait(closed).unwrap();
        assert!(service.client().now() < until, "the shutdown waited for the whole lease");
        sim.join(next).unwrap();
        assert!(service.client().now() >= until, "the lock was released within the lease");
    });
}

#[test]
fn stop_waits_while_queued_writes_keep_completing() {
    let (cluster, _founder) = Members::single();
    // The rate is ten writes per second, with a burst of one. The 25 writes then outlast the one
    // second for which a stop waits without progress.
    let builder = cluster
        .builder("slow")
        .configure(|config| fixtures::cluster::patient(config).session_rate(10, 1));
    let member = builder.start().unwrap();
    wait_until(|| member.health().ready.is_ok());
    let puts: Vec<_> = (0..25).map(|value| member.put("/value", value.to_string())).collect();
    member.stop().unwrap();
    for put in puts {
        assert_eq!(put.wait(), Ok(()));
    }
}

#[test]
fn a_stop_during_a_leave_waits_for_the_job_too() {
    let (cluster, founder) = Members::single();
    let member = cluster.builder("leaving").start().unwrap();
    let job = RunningJob::start(JobKind::LockBlocking, member.service(), "/lock");
    thread::scope(|scope| {
        scope.spawn(|| member.leave(2 * SECOND));
        // The job ignores its notice, so its term ends. The leave still waits for it to return.
        wait_until(|| !job.term.is_held());
        let stopping = scope.spawn(|| member.stop());
        // Gives a stop that does not wait time to return.
        thread::sleep(Duration::from_millis(500));
        assert!(!stopping.is_finished());
        assert_eq!(job.finish(), Err(Error::LockLost));
        wait_until(|| children(founder.service(), "/lock").is_empty());
    });
}

#[test]
fn a_second_close_reports_the_failure_of_the_first() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/value", "")).unwrap();
        sim.lose_quorum();
        let error = sim.wait(service.close()).unwrap_err();
        assert_eq!(sim.wait(service.close()), Err(error));
    });
}

/// Locals are dropped in reverse order: the candidate, the service, and then the member.
#[test]
fn the_next_one_leads_at_once_when_the_locals_of_a_leader_are_dropped() {
    for leads_raft in [true, false] {
        let data = tempfile::tempdir().unwrap();
        let mut members = drivers(data.path(), 3);
        // Returns the index of the Raft leader in `members`, which is its id minus one.
        let leader = || {
            let leader = members[0].client().status().wait().unwrap().leader;
            leader.map(|id| usize::try_from(id.as_u64()).unwrap() - 1)
        };
        let standby = Service::with_ttl(members[0].client().clone(), LONG_TTL);
        // The standby's member stays, so it must not be the Raft leader that one case drops.
        let leader = testkit::wait::until_some("another member leads", || {
            let _ = members[0].client().transfer_leader(NodeId::new(2).unwrap()).wait();
            leader().filter(|at| *at != 0)
        });
        let next = {
            // The first leader of the election runs on the Raft leader or on the third member. The
            // standby has index 0, so the third member has the index `3 - leader`.
            let member = members.remove(if leads_raft { leader } else { 3 - leader });
            let service = Service::with_ttl(member.client().clone(), LONG_TTL);
            let first = service.join_election("/app/leader", "first").wait().unwrap();
            let next = standby.join_election("/app/leader", "second").wait().unwrap();
            assert!(first.is_leader() && !next.is_leader());
            next
        };
        // The TTL is longer than this waits.
        wait_until(|| next.is_leader());
    }
}
