//! Hosts that the application drives never report two holders.
//!
//! The tests cover two ways in which a holder could miss the end of its lease: a loop whose clock
//! has another origin than the host's, and a process that is paused in the middle of its job.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Poll,
    thread,
    time::Duration,
};

use futures_util::FutureExt;
use quorate::{
    ClusterId, Config, NodeId, Now, Service,
    client::Client,
    driver::{Host, Inbox, MemoryNetwork, SystemClock},
    service::Term,
};
use tempfile::TempDir;

use super::fixture::{SECOND, concurrently, hosts, wait_until};

/// Three hosts that are turned with a clock that is `offset` ahead of their own.
struct TurnedHosts {
    hosts: Vec<Host>,
    network: MemoryNetwork,
    clock: SystemClock,
    offset: Duration,
    _data: TempDir,
}

impl TurnedHosts {
    fn new(offset: Duration) -> Self {
        let data = tempfile::tempdir().unwrap();
        let network = MemoryNetwork::new();
        let ids = [1, 2, 3].map(|id| NodeId::new(id).unwrap());
        let open = |id: NodeId| {
            let config = Config::founding(ClusterId::named("turned"), id, ids).found_at_once(true);
            let config = config.limits(fixtures::cluster::patient_limits()).build().unwrap();
            let inbox = Inbox::new();
            let transport = network.connect(id, inbox.clone());
            Host::builder(config)
                .transport(transport, inbox)
                .open(data.path().join(id.to_string()))
                .unwrap()
        };
        let hosts = ids.map(open).into();
        Self { hosts, network, clock: SystemClock::start(), offset, _data: data }
    }

    /// Turns all hosts from index `first` on, until `done` returns a value.
    #[track_caller]
    fn turn_until<T>(&mut self, first: usize, mut done: impl FnMut() -> Option<T>) -> T {
        let mut output = None;
        wait_until(|| {
            for host in &mut self.hosts[first..] {
                let now = self.clock.now();
                host.turn(Now { mono: now.mono + self.offset, ..now });
            }
            output = done();
            output.is_some()
        });
        output.unwrap()
    }
}

/// The way in which the holder's host, the first one, is kept from renewing its lease.
#[derive(Clone, Copy, Debug)]
enum Outage {
    Partition,
    NoTurns,
}

#[test]
#[ignore = "slow"]
fn a_lease_runs_out_whatever_the_origin_of_the_callers_clock() {
    // The loop is 20 s or 30 days ahead. Either is more than the TTL of 3 s.
    let offsets = [20 * SECOND, 30 * 86_400 * SECOND];
    let cases = offsets.map(|offset| [(offset, Outage::Partition), (offset, Outage::NoTurns)]);
    concurrently(cases.concat(), |(offset, outage)| {
        let mut cluster = TurnedHosts::new(offset);
        // The holder is on host 0, and its successor on host 1.
        let lock =
            |at: usize, ttl| Service::with_ttl(cluster.hosts[at].client(), ttl).lock("/lock");
        let (lock, next_lock) = (lock(0, 3 * SECOND), lock(1, testkit::wait::NEVER));
        let mut acquiring = lock.acquire();
        let guard = cluster.turn_until(0, || (&mut acquiring).now_or_never()).unwrap();
        // Wait for a renewal, so that the deadline comes from the loop's clock, as given to `turn`.
        let first_state = guard.term().state();
        cluster.turn_until(0, || {
            (guard.term().is_held() && guard.term().state() != first_state).then_some(())
        });
        // The index of the first host that is still turned.
        let first = match outage {
            Outage::Partition => {
                cluster.network.isolate(cluster.hosts[0].id());
                0
            }
            Outage::NoTurns => 1,
        };
        let mut acquiring = next_lock.acquire();
        let next = cluster.turn_until(first, || (&mut acquiring).now_or_never()).unwrap();
        assert!(next.term().is_held());
        assert!(!guard.term().is_held(), "two holders");
    });
}

/// A process that can be paused, as by `SIGSTOP`. Its member is then not turned, and its job stops
/// in the middle of a step.
#[derive(Clone, Default)]
struct Process {
    /// Whether the process is paused.
    stopped: Arc<AtomicBool>,
    /// Whether the test is over, so that the threads of the process must return.
    ends: Arc<AtomicBool>,
    /// The number of times that its job has been polled.
    polls: Arc<AtomicU64>,
    /// The token of its newest term.
    token: Arc<AtomicU64>,
}

impl Process {
    /// Blocks the calling thread while the process is paused.
    fn stand_still(&self) {
        while self.stopped.load(Ordering::SeqCst) && !self.ends.load(Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Runs the loop of the host until the test is over, and sleeps whenever the host is idle.
    fn turn(&self, mut host: Host) {
        let clock = host.client();
        while !self.ends.load(Ordering::SeqCst) {
            self.stand_still();
            // The wall-clock time is arbitrary.
            let turn = host.turn(Now { mono: clock.now(), wall_ms: 1_700_000_000_000 });
            if !turn.timeout.is_zero() {
                thread::sleep(Duration::from_millis(1));
            }
        }
    }

    /// Leads until the member ends.
    fn lead(&self, client: Client) {
        let service = Service::with_ttl(client, Duration::from_secs(2));
        let _ = service.lead("/leader", |term| self.work(term)).wait();
    }

    /// A job that never ends, and counts its polls.
    async fn work(&self, term: Term) {
        self.token.store(term.token().as_u64(), Ordering::SeqCst);
        poll_fn(|cx| {
            self.polls.fetch_add(1, Ordering::SeqCst);
            thread::sleep(Duration::from_millis(1));
            self.stand_still();
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        })
        .await;
    }

    fn token(&self) -> u64 {
        self.token.load(Ordering::SeqCst)
    }
}

/// Ends the threads of the processes when it is dropped, so that a failed test does not hang.
struct Ending<'a>(&'a [Process]);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|process| process.ends.store(true, Ordering::SeqCst));
    }
}

#[test]
fn a_resumed_process_does_not_continue_a_job_that_another_has_taken_over() {
    let data = tempfile::tempdir().unwrap();
    let processes: [Process; 3] = Default::default();
    thread::scope(|scope| {
        for (process, host) in processes.iter().zip(hosts(data.path(), 3)) {
            let client = host.client();
            scope.spawn(|| process.turn(host));
            scope.spawn(|| process.lead(client));
        }
        let _ending = Ending(&processes);
        // Only the leader's job is polled. The threshold of 10 polls is arbitrary.
        let leads = |it: &&Process| it.polls.load(Ordering::SeqCst) > 10;
        wait_until(|| processes.iter().any(|it| leads(&it)));
        let old = processes.iter().find(leads).unwrap();
        old.stopped.store(true, Ordering::SeqCst);
        let token = old.token();
        wait_until(|| processes.iter().any(|process| process.token() > token));
        let polls = old.polls.load(Ordering::SeqCst);
        old.stopped.store(false, Ordering::SeqCst);
        // Give the old job time to be polled again, which it must not be.
        thread::sleep(Duration::from_secs(1));
        let went_on = old.polls.load(Ordering::SeqCst) - polls;
        assert_eq!((went_on, old.token()), (0, token), "the other one leads");
    });
}
