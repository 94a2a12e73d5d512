//! Tests of services on manually driven hosts, in virtual time.
//!
//! Most tests use a `Testbed` of the members 1, 2 and 3, which are `hosts[0]` to `hosts[2]`. Time
//! passes only in its calls, by 10 ms in each step. Taking a host out of its slot pauses that
//! member's process, and dropping it stops the member. The `board` is the network. A call that runs
//! a job makes progress only when the test polls it.
//!
//! `testbed.client(n)` is a handle of member `n`, and `testbed.session(n)` opens a session there.
//! `until` steps until its closure returns a value, and its text names the expectation. The wall
//! clock (`wall_ms`) of a turn that a test takes by hand is arbitrary.
//!
//! The tests with a remote client use the fixture `RemoteClient`, which `remote` describes. Tests
//! that need the simulator's faults are in `sim::tests::jobs`.

mod bursts;
#[cfg(quorate_dev)]
mod early;
mod idle;
#[cfg(quorate_dev)]
mod leaks;
mod pipeline;
#[cfg(quorate_dev)]
mod queues;
mod reads;
#[cfg(quorate_dev)]
mod refusals;
#[cfg(quorate_dev)]
mod remote;
#[cfg(quorate_dev)]
mod retries;
mod shutdown;
mod simulated_driver;
mod supervisor;
mod terms;
#[cfg(quorate_dev)]
mod writes;

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use super::*;
use crate::{
    base::{
        config::{AnchoredStart, Config},
        id::{ClusterId, NodeId},
        op::{Check, CreateMode, Guard, List, Op, OpError, Outcome, Txn},
        time::Now,
    },
    client::state::snapshot::Snapshot,
    client::{
        LeaseState, Position,
        state::{
            feed::Feed,
            followed::{FollowedCell, Freshness, Scope},
        },
    },
    core::request::Consistency,
    driver::{Host, MemoryNetwork, tests::Testbed},
    storage::store::MemoryStore,
    sys::task::Clock,
};

const TTL: Duration = Duration::from_secs(3);
/// A time after which a session without keep-alives has expired.
const LONG: Duration = Duration::from_secs(10);

fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("small")
}

fn path(text: &str) -> Path {
    Path::new(text).expect("valid")
}

/// Returns a cluster with the single member 1. It starts much faster than three members do.
pub(super) fn sole_member() -> Testbed {
    sole_member_with(None)
}

/// Like [`sole_member`]. With `anchored`, the cluster has the lineage and the predecessors that an
/// anchor's record would give it.
pub(super) fn sole_member_with(anchored: Option<AnchoredStart>) -> Testbed {
    let mut testbed =
        Testbed { hosts: Vec::new(), board: MemoryNetwork::new(), now: Arc::default() };
    let config = Config::founding(ClusterId::named("sole"), id(1), [id(1)]).found_at_once(true);
    let config = Config { anchored, ..config.build().unwrap() };
    let builder = Host::builder(config);
    let now = Arc::clone(&testbed.now);
    let mut draws = 0_u128;
    let entropy = move || {
        draws += 1;
        draws.to_le_bytes()
    };
    testbed.hosts.push(Some(
        builder
            .simulated(Clock::new(move || *now.lock().unwrap()), entropy)
            .open(MemoryStore::new())
            .unwrap(),
    ));
    testbed.leader();
    testbed
}

/// Returns a new service on member `n`.
fn service(testbed: &Testbed, n: u64) -> Service {
    Service::with_ttl(testbed.client(n), TTL)
}

/// Polls a future once, with a waker that does nothing, for a test of what each poll does.
/// To wait for the output, use [`Testbed::finish`], which notices a lost wakeup.
fn poll<F: Future>(future: &mut Pin<&mut F>) -> Option<F::Output> {
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

fn is_held(state: LeaseState) -> bool {
    matches!(state, LeaseState::Held { .. })
}

/// The observed state of a job that never completes.
#[derive(Clone, Default)]
struct Trace {
    polls: Arc<AtomicU64>,
    /// Whether the job's future exists.
    lives: Arc<AtomicBool>,
    /// Whether the term was still held when the job's future was dropped.
    held_at_end: Arc<AtomicBool>,
    terms: Arc<Mutex<Vec<Term>>>,
}

/// A job that never completes, and records its polls and its drop.
struct Job(Trace);

impl Trace {
    /// Records the start of a job in `term`, and returns the job.
    fn begin(&self, term: Term) -> Job {
        assert!(!self.lives.swap(true, Ordering::SeqCst), "one at a time");
        self.terms.lock().expect("nobody panics").push(term);
        Job(self.clone())
    }

    fn polls(&self) -> u64 {
        self.polls.load(Ordering::SeqCst)
    }

    fn lives(&self) -> bool {
        self.lives.load(Ordering::SeqCst)
    }

    /// Returns the term of the job that has started as number `at`, counted from 0.
    fn term(&self, at: usize) -> Term {
        self.terms.lock().expect("nobody panics")[at].clone()
    }
}

impl Future for Job {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        self.0.polls.fetch_add(1, Ordering::SeqCst);
        Poll::Pending
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let term = self.0.terms.lock().expect("nobody panics").last().cloned();
        // The next job must not start before this one is dropped.
        self.0.held_at_end.store(term.is_some_and(|it| it.is_held()), Ordering::SeqCst);
        self.0.lives.store(false, Ordering::SeqCst);
    }
}

/// A waker that counts its wakeups.
#[derive(Default)]
struct WakeCounter(AtomicU64);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[test]
fn after_a_pause_the_old_job_is_not_polled_again() {
    let mut testbed = Testbed::new();
    let (one, two) = (Trace::default(), Trace::default());
    let (first, second) = (service(&testbed, 1), service(&testbed, 2));
    let mut first = pin!(first.lead("/app/leader", |term| one.begin(term)));
    let mut leads = Box::new(second.lead("/app/leader", |term| two.begin(term)));
    let mut second = Pin::new(&mut *leads);
    testbed.until("the first leads", |_| (poll(&mut first).is_none() && one.lives()).then_some(()));
    // The job is polled once in each step, so this gives the second call a second to join the
    // queue.
    testbed.until("the other one waits", |_| {
        assert!(poll(&mut second).is_none());
        (poll(&mut first).is_none() && one.polls() > 100).then_some(())
    });
    assert!(!two.lives() && one.term(0).is_held());

    // Pause the first job's process: its member takes no turn, and its call is not polled.
    let stopped = testbed.hosts[0].take();
    testbed
        .until("another one leads", |_| (poll(&mut second).is_none() && two.lives()).then_some(()));
    let polls = one.polls();
    assert!(one.lives(), "nobody has told it");
    assert!(poll(&mut first).is_none());
    assert_eq!(one.polls(), polls, "it is not polled before it hears from the cluster");
    assert!(!one.lives(), "and it is gone");

    testbed.hosts[0] = stopped;
    for _ in 0..500 {
        testbed.step();
        assert!(poll(&mut first).is_none() && poll(&mut second).is_none());
    }
    assert_eq!(one.polls(), polls, "the other one leads");
    assert!(two.term(0).token() > one.term(0).token() && two.term(0).is_held());
    let fenced = Op::Set { path: Path::root(), data: "stale".into(), version: None };
    let stale = testbed.wait(one.term(0).txn(fenced.clone().into()));
    assert!(stale.is_err(), "the cluster refuses it");
    // The transaction's other branch does not bypass the fence either. The root never reaches this
    // version, so the guard fails (`held: false`) and selects that branch.
    let never = Guard { path: Path::root(), check: Check::Version(u64::MAX >> 2) };
    let branches = || Txn::all([]).guard(never.clone()).or_else([fenced.clone()]);
    let stale = testbed.wait(one.term(0).txn(branches()));
    assert!(stale.is_err(), "{stale:?}");
    let written = testbed.wait(two.term(0).txn(branches())).expect("it leads");
    assert!(
        matches!(&written.outcome, Outcome::Txn { held: false, results } if results.len() == 1),
        "{written:?}"
    );
    testbed.wait(two.term(0).txn(fenced.into())).expect("it leads");
    drop(leads);
    assert!(two.held_at_end.load(Ordering::SeqCst), "the job goes first");
    testbed.until("it leads again", |_| (poll(&mut first).is_none() && one.lives()).then_some(()));
    assert_eq!(one.term(0).state(), LeaseState::Lost, "for ever");
}

/// The clocks of a paused machine do not count the pause. When its wall clock is corrected, earlier
/// deadlines must be shortened.
#[test]
fn a_paused_machine_suspends_its_leases() {
    let mut testbed = Testbed::new();
    // `paused` is the time for which the machine is known to have been paused.
    let (now, paused) = (Arc::clone(&testbed.now), Arc::new(Mutex::new(Duration::ZERO)));
    let shown = Arc::clone(&paused);
    let clock = Clock::new(move || *now.lock().expect("nobody panics"))
        .with_pauses(move |_| *shown.lock().expect("nobody panics"));
    let mut draws = 0;
    let draw = move || {
        draws += 1;
        [draws; 16]
    };
    let config = Config::founding(ClusterId::named("paused"), id(1), [id(1)]).found_at_once(true);
    let builder = Host::builder(config.build().unwrap()).simulated(clock, draw);
    testbed.hosts = vec![Some(builder.open(MemoryStore::new()).unwrap())];
    testbed.leader();
    let session = testbed.session(1);
    let mut lock = session.lock(&"/lock".parse().expect("valid"));
    let lock: Position = testbed.until("its turn", |_| lock.try_take()).expect("it is free");
    assert!(matches!(lock.state(), crate::core::recipes::State::Held { .. }));
    *paused.lock().expect("nobody panics") = LONG;
    assert!(matches!(lock.state(), crate::core::recipes::State::Suspended { .. }));
    assert_eq!(session.state(), LeaseState::Suspended);
}

#[test]
fn the_host_wakes_waiters_exactly_at_the_end_of_a_lease() {
    let mut testbed = Testbed::new();
    let (trace, service) = (Trace::default(), service(&testbed, 1));
    let mut lead = pin!(service.lead("/leader", |term| trace.begin(term)));
    // Advance to a point between two ticks, so that later renewals also fall between ticks.
    *testbed.now.lock().expect("nobody panics") += Duration::from_millis(3);
    testbed.until("it leads", |_| (poll(&mut lead).is_none() && trace.lives()).then_some(()));
    testbed.board.isolate(id(1));
    // A renewal that is still in flight must not move the deadline that is read below.
    testbed.run(Duration::from_millis(200));
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&wakes));
    assert!(lead.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    let LeaseState::Held { until } = trace.term(0).state() else { panic!("it is held") };
    // Advance virtual time from one requested turn to the next.
    let mut host = testbed.hosts[0].take().expect("it runs");
    while wakes.0.load(Ordering::SeqCst) == 0 {
        let mono = *testbed.now.lock().expect("nobody panics");
        assert!(mono <= until, "nobody was woken");
        let turn = host.turn(Now { mono, wall_ms: 7 });
        let rings = wakes.0.load(Ordering::SeqCst) > 0;
        // Only the turn at the deadline wakes the job. That turn also sets `told`, by which the
        // application's loop learns that a handle was notified.
        assert_eq!((rings, rings && turn.woke_handles), (mono == until, mono == until));
        *testbed.now.lock().expect("nobody panics") = turn.next_tick;
    }
    assert!(lead.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    assert!(!trace.lives(), "it is dropped");
}

#[test]
fn states_are_delivered_once_each_and_only_the_newest() {
    let mut testbed = Testbed::new();
    let session = testbed.session(1);
    let (mut states, mut late) = (session.states(), session.states());
    let mut next =
        |testbed: &mut Testbed| testbed.until("a state", |_| states.next_timeout(Duration::ZERO));
    assert!(is_held(next(&mut testbed)));
    assert!(late.next_timeout(Duration::ZERO).is_some_and(is_held));
    // Without a quorum, the session can be neither expired nor renewed.
    let others = [testbed.hosts[1].take(), testbed.hosts[2].take()];
    assert_eq!(next(&mut testbed), LeaseState::Suspended);
    assert_eq!(session.state(), LeaseState::Suspended);
    let [two, three] = others;
    (testbed.hosts[1], testbed.hosts[2]) = (two, three);
    assert!(is_held(next(&mut testbed)), "it lives on");
    assert_eq!(late.next_timeout(Duration::ZERO), None, "what has passed is not told");
    let closed = session.close();
    assert_eq!(next(&mut testbed), LeaseState::Lost);
    testbed.wait(closed).expect("closed");
    assert_eq!(late.next_timeout(Duration::ZERO), Some(LeaseState::Lost));
    assert_eq!(late.blocking().next(), None, "nothing follows");
}

#[test]
fn the_states_of_a_lease_and_a_lock_end_with_them_and_with_the_member() {
    let mut testbed = Testbed::new();
    let session = testbed.session(1);
    let lease = testbed.wait(session.grant_lease(TTL)).expect("granted");
    let mut lock = session.lock(&"/lock".parse().expect("valid"));
    let lock = testbed.until("its turn", |_| lock.try_take()).expect("it is free");
    let mut of_member = session.states();
    let mut all = [lease.states(), lock.states()];
    for states in &mut all {
        assert!(states.next_timeout(Duration::ZERO).is_some_and(is_held));
    }
    drop((lease, lock));
    for states in &mut all {
        assert_eq!(states.next_timeout(Duration::ZERO), Some(LeaseState::Lost), "at once");
    }
    assert!(of_member.next_timeout(Duration::ZERO).is_some_and(is_held), "the session lives");
    let mut lost = pin!(of_member.lost());
    assert_eq!(poll(&mut lost), None);
    testbed.hosts[0] = None;
    assert_eq!(poll(&mut lost), Some(()), "nobody would tell it later");
}

#[test]
fn a_job_that_returns_resigns_first() {
    let mut testbed = Testbed::new();
    let (one, two) = (service(&testbed, 1), service(&testbed, 2));
    let mut first = pin!(one.lead("/leader", async |term| Ok::<_, Error>(term.token())));
    let (token, left) = testbed.until("it is done", |testbed| {
        let token = poll(&mut first)?;
        let view = testbed.hosts[0].as_ref()?.node().view();
        Some((token, view.stat(&Path::new("/leader").ok()?).ok()??.children))
    });
    let token = token.expect("it returned");
    assert_eq!(left, 0, "nobody stands for election any more");
    let mut second = pin!(two.lead("/leader", async |term| Ok::<_, Error>(term.token())));
    let next = testbed.finish(&mut second).expect("it is free");
    assert!(next > token);
}

#[test]
fn work_under_a_lock_is_exclusive_and_reports_a_lost_lock() {
    let mut testbed = Testbed::new();
    let (one, two) = (service(&testbed, 1), service(&testbed, 2));
    let (first, second) = (Trace::default(), Trace::default());
    let mut holder = pin!(one.with_lock("/lock", |held| first.begin(held)));
    testbed.until("it holds", |_| (poll(&mut holder).is_none() && first.lives()).then_some(()));
    let mut waiting = pin!(two.with_lock("/lock", |held| second.begin(held)));
    // After 5 s, in which the waiter must not start, the holder's member is cut off.
    testbed.until("time passes", |testbed| {
        assert!(poll(&mut waiting).is_none() && poll(&mut holder).is_none());
        (first.polls() > 500).then(|| testbed.board.isolate(id(1)))
    });
    assert!(!second.lives());
    let lost = testbed.finish(&mut holder);
    assert_eq!(lost, Err(Error::LockLost));
    assert!(!first.lives());
    testbed.until("the next", |_| (poll(&mut waiting).is_none() && second.lives()).then_some(()));
}

#[test]
fn a_term_puts_a_value_only_while_it_leads() {
    let mut testbed = Testbed::new();
    let (one, two) = (service(&testbed, 1), service(&testbed, 2));
    let (first, second) = (Trace::default(), Trace::default());
    let mut leads = pin!(one.lead("/leader", |term| first.begin(term)));
    testbed.until("it leads", |_| (poll(&mut leads).is_none() && first.lives()).then_some(()));
    testbed.wait(first.term(0).put("/new/parents/value", "1")).expect("they are made");
    testbed.wait(first.term(0).put("/new/parents/value", "2")).expect("it is there");
    assert!(testbed.wait(first.term(0).put("no path", "")).is_err());
    let stopped = testbed.hosts[0].take();
    let mut next = pin!(two.lead("/leader", |term| second.begin(term)));
    testbed.until("another leads", |_| (poll(&mut next).is_none() && second.lives()).then_some(()));
    testbed.hosts[0] = stopped;
    for path in ["/new/parents/value", "/new/parents/other", "/other/parents/value"] {
        assert!(testbed.wait(first.term(0).put(path, "stale")).is_err(), "{path}");
    }
    testbed.wait(second.term(0).put("/new/parents/other", "3")).expect("it leads");
    let values = ["/new/parents/value", "/new/parents/other"].map(|it| testbed.wait(two.get(it)));
    assert_eq!(values, ["2", "3"].map(|it| Ok(Some(it.into()))));
    assert_eq!(testbed.wait(two.client().exists(&path("/other"), Consistency::Local)), Ok(None));
}

#[test]
fn a_service_uses_the_names_of_the_layout_that_it_is_given() {
    let mut testbed = Testbed::new();
    let service = service(&testbed, 1);
    // Each layout has its own infix in the names of the contenders' znodes.
    for (layout, mark) in [(Layout::Curator, "-latch-"), (Layout::Kazoo, "__lock__")] {
        let (trace, service) = (Trace::default(), service.with_layout(layout));
        let mut leads = pin!(service.lead("/leader", |term| trace.begin(term)));
        testbed.until("it leads", |_| (poll(&mut leads).is_none() && trace.lives()).then_some(()));
        let list =
            testbed.wait(service.client().list(List::of(path("/leader")), Consistency::Local));
        let names: Vec<_> =
            list.expect("it is there").children.into_iter().map(|it| it.name).collect();
        assert!(names.last().is_some_and(|it| it.contains(mark)), "{names:?}");
    }
}

#[test]
fn only_the_ephemeral_children_of_a_parent_are_living() {
    let mut testbed = Testbed::new();
    let service = service(&testbed, 1);
    // `living` follows the data of the registrations below a path.
    let early = testbed.wait(service.living("/workers")).unwrap();
    testbed.wait(service.put("/workers/config", "persistent")).unwrap();
    let _nested = testbed.wait(service.register("/workers/eu", "grandchild")).unwrap();
    let _direct = testbed.wait(service.register("/workers", "child")).unwrap();
    let late = testbed.wait(service.living("/workers")).unwrap();
    assert_eq!(early.get(), ["child"]);
    assert_eq!(late.get(), ["child"]);
}

#[test]
#[ignore = "slow"]
fn a_registration_is_recreated_after_its_deletion() {
    let mut testbed = Testbed::new();
    let (one, two) = (service(&testbed, 1), service(&testbed, 2));
    let here = testbed.wait(one.register("/workers", "one")).expect("made");
    testbed.wait(here.update("newer")).expect("written");
    let living = testbed.wait(two.living("/workers")).expect("watched");
    for _ in 0..2 {
        let list = testbed.wait(two.client().list(List::of(path("/workers")), Consistency::Local));
        let name = list.expect("it is there").children.remove(0).name;
        testbed.wait(two.delete(format!("/workers/{name}"))).expect("it is there");
        // The znode can be back before a follower has shown its absence.
        testbed.run(Duration::from_secs(1));
        assert_eq!(living.get(), ["newer"]);
    }
    let mut states = here.states();
    testbed.until("held", |_| states.next_timeout(Duration::ZERO).filter(|it| is_held(*it)));
    drop(here);
    testbed.until("removed", |_| living.get().is_empty().then_some(()));
    testbed.run(LONG);
    assert!(living.get().is_empty(), "for good");
}

#[test]
#[ignore = "slow"]
fn a_registration_is_recreated_after_a_lost_session() {
    let mut testbed = Testbed::new();
    let (one, two) = (service(&testbed, 1), service(&testbed, 2));
    let here = testbed.wait(one.register("/a/workers", "one")).expect("made");
    let other = testbed.wait(two.register(Path::new("/a/workers").expect("valid"), "two"));
    let other = other.expect("made");
    let living = testbed.wait(two.living("/a/workers")).expect("watched");
    assert_eq!(living.get(), ["one", "two"]);
    let mut states = here.states();
    assert!(states.next_timeout(Duration::ZERO).is_some_and(is_held));

    testbed.board.isolate(id(1));
    testbed.run(LONG);
    assert_eq!(living.get(), ["two"], "its session is over");
    assert_eq!(states.next_timeout(Duration::ZERO), Some(LeaseState::Suspended));
    testbed.board.heal();
    testbed.until("it is back", |_| (living.get() == ["two", "one"]).then_some(()));
    testbed.until("held", |_| states.next_timeout(Duration::ZERO).filter(|it| is_held(*it)));
    testbed.run(LONG);
    assert_eq!(living.get(), ["two", "one"], "once");

    testbed.wait(here.update("moved")).expect("written");
    let (first, last) = (here.update("1"), here.update("2"));
    testbed.wait(first).expect("replaced by the next");
    testbed.wait(last).expect("written");
    testbed.until("told", |_| (living.get() == ["two", "2"]).then_some(()));
    // The limit on a payload is 1 MiB.
    let long = vec![0; 2 << 20];
    let refused = testbed.wait(here.update(long)).expect_err("it is too long");
    assert!(refused.to_string().contains("limited"), "{refused}");
    assert_eq!(living.get(), ["two", "2"], "it keeps what it had");
    drop(other);
    testbed.until("removed", |_| (living.get() == ["2"]).then_some(()));
    assert_eq!(states.next_timeout(Duration::ZERO), None);
}

/// A member delivers many responses in one turn. A followed value must be at least as new as each.
#[test]
fn a_followed_value_is_as_new_as_any_answer() {
    let mut testbed = Testbed::new();
    let service = service(&testbed, 1);
    let (path, client) = (Path::new("/value").expect("valid"), testbed.client(1));
    let followed = testbed.wait(service.follow(&path)).expect("armed");
    let tree = testbed.wait(service.follow_tree("/")).expect("armed");
    // The tree has only its root.
    assert_eq!((followed.get(), tree.get().len()), (None, 1));
    testbed.wait(service.put("/once", "")).expect("made");
    let mut made = client.create(&path, "0", CreateMode::Persistent);
    for n in 1..3_000_u32 {
        // The hosts are turned singly, so that the value is read right after the turn that
        // responds.
        let mut answered = None;
        while answered.is_none() {
            let mut now = testbed.now.lock().expect("nobody panics");
            *now += Duration::from_millis(1);
            let mono = *now;
            drop(now);
            for host in testbed.hosts.iter_mut().flatten() {
                host.turn(Now { mono, wall_ms: 7 });
                answered = answered.or_else(|| made.try_take());
                if answered.is_some() {
                    break;
                }
            }
        }
        answered.expect("there").expect("a leader is there");
        let last = (n - 1).to_string();
        assert_eq!(followed.get().as_deref(), Some(last.as_bytes()));
        // The tree is read only rarely, and must be current after many unread changes too.
        if n % 1_500 == 0 {
            assert!(tree.get().contains_key("/once"), "it was made before that");
            assert_eq!(tree.get().get("/value").map(|it| &it[..]), Some(last.as_bytes()));
        }
        made = client.set(&path, n.to_string(), None);
    }
}

/// A follower that has been loaded from a snapshot is ahead of the events that are still in flight.
#[test]
fn the_initial_value_of_a_reader_is_not_replaced_by_older_events() {
    let mut testbed = Testbed::new();
    let (path, client) = (Path::new("/value").expect("valid"), testbed.client(1));
    testbed.wait(client.create(&path, "old", CreateMode::Persistent)).expect("made");
    // The test takes the part of the host. It loads the follower after both writes, and only then
    // records their events.
    let who = client.identities().clone();
    // A cell is the state of one follower, here with the arbitrary id 1. A feed has the changes
    // after a snapshot.
    let cell = FollowedCell::new(1, path.clone(), Scope::Value, Freshness::Local, who);
    let mut watcher = testbed.wait(client.watch_with(cell.watch())).expect("armed");
    testbed.wait(client.set(&path, "older", None)).expect("set");
    testbed.wait(client.set(&path, "new", None)).expect("set");
    let view = testbed.wait(client.view()).expect("there");
    let feed = Arc::new(Feed::after(view.zxid()));
    let (snapshot, _) = Snapshot::of(crate::core::namespace::Contents::new(view, &cell.filter()));
    cell.join(&feed, Some(snapshot));
    while let Some(changes) = watcher.next_timeout(Duration::ZERO) {
        cell.record(&feed, changes.expect("it goes on"), &mut Vec::new());
    }
    let (update, _) = cell.take();
    let mut znodes = update.snapshot.expect("loaded").into_znodes();
    assert_eq!(znodes.next().expect("it exists").1.data, "new");
    assert!(update.changes.is_empty());
}

#[test]
fn changes_reach_each_reader_and_end_with_the_member() {
    let mut testbed = Testbed::new();
    let (service, writer) = (service(&testbed, 1), service(&testbed, 2));
    let mut config = testbed.wait(service.follow("/a/b")).expect("armed");
    let second = config.clone();
    assert_eq!(config.next_timeout(Duration::ZERO), Some(Ok(None)), "what is there comes first");
    assert_eq!(config.next_timeout(Duration::ZERO), None);
    for value in ["1", "2"] {
        testbed.wait(writer.put("/a/b", value)).expect("written");
        let told = testbed.until("told", |_| config.next_timeout(Duration::ZERO));
        assert_eq!(told, Ok(Some(value.into())));
    }
    let mut changed = pin!(second.changed());
    assert_eq!(poll(&mut changed), Some(Ok(Some("2".into()))), "the newest only");
    let mut changed = pin!(second.changed());
    assert_eq!(poll(&mut changed), None);
    testbed.wait(writer.delete("/a/b")).expect("removed");
    assert_eq!(testbed.finish(&mut changed), Ok(None));
    testbed.hosts[0] = None;
    assert!(matches!(config.blocking().next(), Some(Ok(None))));
    assert!(matches!(config.blocking().next(), Some(Err(Error::Closed { .. }))));
    assert_eq!(config.blocking().next(), None);
}

#[test]
fn values_are_written_read_and_removed_by_text() {
    let mut testbed = Testbed::new();
    let service = service(&testbed, 3);
    assert_eq!(testbed.wait(service.get("/a/b/c")), Ok(None));
    assert_eq!(testbed.wait(service.delete("/a/b/c")), Ok(()));
    for value in ["1", "2"] {
        assert_eq!(testbed.wait(service.put("/a/b/c", value)), Ok(()));
        assert_eq!(testbed.wait(service.get("/a/b/c")), Ok(Some(value.into())));
    }
    let refused = testbed.wait(service.delete("/a/b")).expect_err("it has a child");
    assert!(refused.to_string().contains("children"), "{refused}");
    assert_eq!(testbed.wait(service.delete("/a/b/c")), Ok(()));
    assert_eq!(testbed.wait(service.get("/a/b/c")), Ok(None));
    let wrong = "path must start with '/'";
    assert_eq!(service.put("x", "").wait().expect_err("relative").to_string(), wrong);
    assert_eq!(service.follow("x").wait().expect_err("relative").to_string(), wrong);
    assert_eq!(service.register("x", "").wait().expect_err("relative").to_string(), wrong);
    let mut lead = pin!(service.lead("x", |_| async {}));
    assert_eq!(poll(&mut lead).expect("at once").expect_err("relative").to_string(), wrong);
    assert!(service.lead_blocking("x", |_| ()).is_err());
}

#[test]
fn a_permanent_failure_is_an_error() {
    let mut testbed = Testbed::new();
    let (service, client) = (service(&testbed, 1), testbed.client(1));
    let (path, read) = (Path::new("/mine").expect("valid"), crate::base::op::Rights::READ);
    testbed.wait(client.create(&path, "", CreateMode::Persistent)).expect("made");
    let acl = crate::base::op::Acl::new([crate::base::op::Grant {
        principal: crate::base::op::Principal::World,
        rights: read,
    }]);
    testbed.wait(client.set_acl(&path, acl.expect("valid"), None)).expect("set");
    let refused = testbed.wait(service.register("/mine", "")).expect_err("no right");
    assert!(matches!(refused.op(), Some(OpError::NoAuth { .. })), "{refused}");
    let mut lead = pin!(service.lead("/mine/leader", |_| async {}));
    let refused = testbed.finish(&mut lead).expect_err("no right");
    assert!(matches!(refused.op(), Some(OpError::NoAuth { .. })), "{refused}");
}

#[test]
fn one_session_has_all_and_closing_it_hands_all_over() {
    let mut testbed = Testbed::new();
    let (one, two) = (service(&testbed, 1), service(&testbed, 2));
    let (first, second) = (Trace::default(), Trace::default());
    let mut lead = pin!(one.lead("/leader", |term| first.begin(term)));
    let here = testbed.wait(one.register("/workers", "")).expect("made");
    testbed.wait(one.put("/x", "")).expect("written");
    testbed.until("it leads", |_| (poll(&mut lead).is_none() && first.lives()).then_some(()));
    let sessions = |testbed: &Testbed| {
        let view = testbed.hosts[0].as_ref().expect("it runs").node().view();
        view.leases(None).expect("it sees all").len()
    };
    // The job, the registration and the write share one session, which the view lists as a lease.
    assert_eq!(sessions(&testbed), 1);
    let mut next = pin!(two.lead("/leader", |term| second.begin(term)));
    testbed.until("it waits", |testbed| {
        assert!(poll(&mut next).is_none());
        (sessions(testbed) == 2).then_some(())
    });
    let closed = one.close();
    assert_eq!(poll(&mut lead), Some(Err(Error::ServiceClosed)));
    testbed.wait(closed).expect("closed");
    assert!(!first.lives() && sessions(&testbed) == 1);
    let began = testbed.client(2).now();
    testbed.until("the next", |_| (poll(&mut next).is_none() && second.lives()).then_some(()));
    assert!(testbed.client(2).now() - began < Duration::from_secs(1), "at once");
    assert_eq!(testbed.wait(one.put("/x", "")), Err(Error::ServiceClosed));
    drop(here);
    let here = testbed.client(2).exists(&"/workers".parse().expect("valid"), Consistency::Local);
    assert_eq!(testbed.wait(here).expect("read").map(|it| it.children), Some(0));
}

/// An application that stops drops its handles and then its member. The other members must not have
/// to wait for its session to expire.
#[test]
fn dropping_everything_closes_the_session() {
    let mut testbed = Testbed::new();
    let one = service(&testbed, 1);
    let here = testbed.wait(one.register("/workers", "")).expect("made");
    drop((here, one));
    // `true` means that the host needs further turns, here to close the session.
    assert!(testbed.hosts[0].as_mut().expect("it runs").prepare_to_stop());
}
