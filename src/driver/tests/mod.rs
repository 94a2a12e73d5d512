//! Tests of hosts in one process, both under drivers and turned manually.
//!
//! Most tests here and in the submodules use a `Testbed`: hosts with the ids 1 to 3, turned on one
//! thread in virtual time. A tick is 10 ms, so a request times out after 2 s. An argument `n` is a
//! member id, and `leader % 3 + 1` is the id of a follower. Setting an entry of `hosts` to `None`
//! is a crash, and taking it out for a while is a stall.
//!
//! `board` is the network in memory, and a `line` one host's transport on it. The wall-clock time,
//! `wall_ms: 7`, is arbitrary. The text of an `expect` says why the call must succeed or fail.

mod acl;
pub(crate) mod failures;
mod gateways;
mod handles;
mod idle;
#[cfg(feature = "sim")]
mod keep_alives;
mod leases;
#[cfg(all(feature = "metrics", feature = "sim"))]
mod meter;
mod numbered;
mod outages;
mod own_loop;
mod remote;
mod resource_exhaustion;
mod slow_clock;
mod stopping;
mod threads;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use testkit::executor::Polled;

use super::*;
use crate::{
    ClusterId, Config, NodeId, Now, Path, Zxid,
    base::{
        id::{Boot, StoreId},
        op::{Check, CreateMode, Filter, Guard, LimitName, List, Op, OpError, Txn},
    },
    client::{Client, Error, Session},
    core::{
        node::{Restored, Role},
        recipes::{Layout, State},
        request::{Consistency, Detach, RequestError, SubmitError},
    },
    storage::store::MemoryStore,
    sys::task::Clock,
};

fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("small")
}

fn path(text: &str) -> Path {
    text.parse().expect("valid")
}

/// Returns limits with which no request times out in real time, even with a tick of 10 ms.
fn patient_limits() -> crate::base::config::Limits {
    crate::base::config::Limits {
        request_ticks_max: 12_000,
        ..crate::base::config::Limits::default()
    }
}

/// Returns the configuration of member 1 as the only voter, which bootstraps without a wait.
fn sole_founder() -> crate::base::config::ConfigBuilder {
    Config::founding(ClusterId::named("testbed"), id(1), [id(1)]).found_at_once(true)
}

/// One host or three in one thread, on virtual time.
pub(crate) struct Testbed {
    /// The host of member `n` is at index `n - 1`.
    pub(crate) hosts: Vec<Option<Host>>,
    pub(crate) board: MemoryNetwork,
    /// The virtual time, which all hosts read.
    pub(crate) now: Arc<Mutex<Duration>>,
}

impl Testbed {
    /// Returns three hosts after 3 s, in which they have bootstrapped their cluster.
    pub(crate) fn new() -> Self {
        Self::configured(|config| config)
    }

    /// Like `new`, with the configuration of each host changed by `set`.
    pub(crate) fn configured(
        set: fn(crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
    ) -> Self {
        let mut testbed = Self::unturned(set);
        testbed.run(Duration::from_secs(3));
        testbed
    }

    /// Returns three hosts at time 0, before their first turn.
    fn unturned(
        set: fn(crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
    ) -> Self {
        let board = MemoryNetwork::new();
        let now = Arc::new(Mutex::new(Duration::ZERO));
        let hosts = (1..=3).map(|n| Some(host_with(n, &board, &now, set))).collect();
        Self { hosts, board, now }
    }

    /// Turns the hosts until all of them are ready.
    fn ready(mut self) -> Self {
        self.until("readiness", |testbed| {
            let mut hosts = testbed.hosts.iter().flatten();
            hosts.try_for_each(|host| host.node().status().check_ready()).ok()
        });
        self
    }

    /// Returns only the first host, which has no transport and has not been turned.
    fn of_one(
        config: crate::base::config::ConfigBuilder,
        set: fn(HostBuilder) -> HostBuilder,
    ) -> Self {
        Self::of_one_on(MemoryStore::new(), config, set)
    }

    /// Like `of_one`, on the given storage.
    fn of_one_on(
        storage: impl Into<Storage>,
        config: crate::base::config::ConfigBuilder,
        set: impl FnOnce(HostBuilder) -> HostBuilder,
    ) -> Self {
        let now = Arc::new(Mutex::new(Duration::ZERO));
        let time = Arc::clone(&now);
        let mut draws = 0_u128;
        let config = config.tick_interval(Duration::from_millis(10));
        let config = config.renewal_interval(Duration::from_millis(100)).build().expect("in range");
        let builder =
            Host::builder(config).simulated(Clock::new(move || *time.lock().unwrap()), move || {
                draws += 1;
                draws.to_le_bytes()
            });
        let host = set(builder).open(storage).expect("a new store opens");
        Self { hosts: vec![Some(host)], board: MemoryNetwork::new(), now }
    }

    /// Returns a cluster of one voter, once it is ready.
    fn sole_voter(
        set: fn(crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
    ) -> Self {
        Self::of_one(set(sole_founder()), |builder| builder).ready()
    }

    fn host(&mut self, n: u64) -> &mut Host {
        self.hosts[n as usize - 1].as_mut().expect("it runs")
    }

    /// Turns the hosts until `future` is ready.
    pub(crate) fn finish<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = Polled::new(future);
        self.until("a result", |_| future.try_finish())
    }

    pub(crate) fn run(&mut self, time: Duration) {
        let end = *self.now.lock().unwrap() + time;
        while *self.now.lock().unwrap() < end {
            self.step();
        }
    }

    /// Advances time by one tick, and turns the hosts until they are idle.
    pub(crate) fn step(&mut self) {
        let mono = {
            let mut now = self.now.lock().unwrap();
            *now = now.saturating_add(Duration::from_millis(10));
            *now
        };
        // Eight rounds let messages go back and forth several times within the tick.
        for _ in 0..8 {
            for host in self.hosts.iter_mut().flatten() {
                host.turn(Now { mono, wall_ms: 7 });
            }
        }
    }

    /// Steps until `done` returns a value. Panics with `what` after a minute of virtual time.
    pub(crate) fn until<T>(
        &mut self,
        what: &str,
        mut done: impl FnMut(&mut Self) -> Option<T>,
    ) -> T {
        for _ in 0..6_000 {
            if let Some(result) = done(self) {
                return result;
            }
            self.step();
        }
        panic!("never: {what}");
    }

    /// Steps until a host leads, and returns its id.
    pub(crate) fn leader(&mut self) -> u64 {
        self.until("a leader", |testbed| {
            let hosts = testbed.hosts.iter().flatten();
            let leads = |host: &&Host| host.node().status().role == Role::Leader;
            hosts.into_iter().find(leads).map(|it| it.id().as_u64())
        })
    }

    pub(crate) fn client(&self, n: u64) -> Client {
        let host = self.hosts[n as usize - 1].as_ref();
        host.expect("it runs").client()
    }

    /// Opens a session with a TTL of 3 s on member `n`.
    pub(crate) fn session(&mut self, n: u64) -> Session {
        let mut session = self.client(n).open_session(Duration::from_secs(3));
        let opened = self.until("a session", |_| session.try_take());
        opened.expect("the cluster is whole")
    }

    /// Steps until the call `answer` has completed.
    pub(crate) fn wait<T>(&mut self, mut answer: crate::client::Completion<T>) -> Result<T, Error> {
        self.until("an answer", |_| answer.try_take())
    }
}

/// Returns founder `n` of three, with its log in memory.
fn host_with(
    n: u64,
    board: &MemoryNetwork,
    now: &Arc<Mutex<Duration>>,
    set: impl FnOnce(crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
) -> Host {
    let boot = Boot { counter: 1, nonce: n };
    let restored = Restored::new(StoreId::from_bytes([n as u8; 16]), boot);
    host_on((Log::Memory, restored), n, board, now, set)
}

/// Like `host_with`, on an opened store.
fn host_on(
    store: (Log, Restored),
    n: u64,
    board: &MemoryNetwork,
    now: &Arc<Mutex<Duration>>,
    set: impl FnOnce(crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
) -> Host {
    host_in(Inbox::new(), store, n, (board, now), set)
}

/// Like `host_on`, with the given inbox.
fn host_in(
    inbox: Inbox,
    (log, restored): (Log, Restored),
    n: u64,
    (board, now): (&MemoryNetwork, &Arc<Mutex<Duration>>),
    set: impl FnOnce(crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
) -> Host {
    let config = Config::founding(ClusterId::named("testbed"), id(n), [1, 2, 3].map(id))
        .found_at_once(true)
        .tick_interval(Duration::from_millis(10))
        .renewal_interval(Duration::from_millis(100));
    let config = set(config).build().expect("in range");
    let line = board.connect(id(n), inbox.clone());
    let now = Arc::clone(now);
    // The random bytes are predictable, but differ between hosts and between draws.
    let mut draws = n;
    Host::builder(config)
        .transport(line, inbox)
        .simulated(Clock::new(move || *now.lock().unwrap()), move || {
            draws += 1000;
            let mut bytes = [n as u8; 16];
            bytes[..8].copy_from_slice(&draws.to_le_bytes());
            bytes
        })
        .open(log.with(restored))
        .expect("what it wrote opens")
}

fn held(state: State) -> bool {
    matches!(state, State::Held { .. })
}

#[test]
fn a_client_writes_and_reads_its_own_writes_at_every_member() {
    let mut testbed = Testbed::new();
    for n in 1..=3 {
        let client = testbed.client(n);
        let node = path(&format!("/n{n}"));
        let made = testbed.wait(client.create(&node, "1", CreateMode::Persistent));
        let made = made.expect("a leader is there");
        assert_eq!(made.path(), Some(&node));
        let got = testbed.wait(client.get(&node, Consistency::Local));
        assert_eq!(got.expect("its own apply answered").0, "1");
        let again = testbed.wait(client.create(&node, "2", CreateMode::Persistent));
        let error = again.expect_err("it exists");
        assert!(matches!(error.op(), Some(OpError::NodeExists { .. })));
        assert!(!error.is_retryable() && !error.outcome_unknown());
        for reader in 1..=3 {
            let client = testbed.client(reader);
            let read = client.get(&node, Consistency::Linearizable);
            assert_eq!(testbed.wait(read).expect("a leader is there").0, "1");
            let read = client.exists(&node, Consistency::AtLeast(made.zxid));
            assert!(testbed.wait(read).expect("it gets there").is_some());
        }
    }
}

#[test]
fn a_session_lives_while_its_handle_does_and_is_closed_with_it() {
    let mut testbed = Testbed::new();
    let session = testbed.session(2);
    let node = path("/here");
    let made = testbed.wait(session.create(&node, "me", CreateMode::Ephemeral));
    made.expect("the session lives");
    testbed.run(Duration::from_secs(12));
    // `over` is the reason why the session has ended, and `until` its earliest possible expiry.
    assert_eq!(session.over(), None, "four times its time to live");
    assert!(session.until() > testbed.client(2).now(), "renewed");
    let client = testbed.client(1);
    let read = client.exists(&node, Consistency::Linearizable);
    assert!(testbed.wait(read).expect("a leader is there").is_some());
    drop(session);
    testbed.until("the node goes", |testbed| {
        let read = client.exists(&node, Consistency::Linearizable);
        testbed.wait(read).expect("a leader is there").is_none().then_some(())
    });
}

#[test]
fn a_session_that_is_cut_off_is_suspended_before_it_ends_and_learns_of_it() {
    let mut testbed = Testbed::new();
    let leader = testbed.leader();
    let away = leader % 3 + 1;
    let session = testbed.session(away);
    let mut lock = session.lock(&path("/locks/a"));
    let guard = testbed.until("the lock", |_| lock.try_take());
    let guard = guard.expect("nobody else wants it");
    assert!(held(guard.state()));
    testbed.board.isolate(id(away));
    let other = testbed.session(leader);
    let mut next = other.lock(&path("/locks/a"));
    let token = guard.token();
    let taken = testbed.until("the next holder", |_| {
        let taken = next.try_take();
        assert!(taken.is_none() || !held(guard.state()), "two hold it");
        taken
    });
    let taken = taken.expect("the session that was cut off ends");
    assert_eq!(guard.state(), State::Suspended { token });
    assert!(taken.token() > token);
    assert!(held(taken.state()));
    testbed.board.heal();
    testbed.until("it learns", |_| session.over());
    assert_eq!(session.over(), Some(Detach::Expired));
    assert_eq!(guard.state(), State::Lost);
    let late =
        testbed.wait(guard.txn(Txn::new(Op::Delete { path: path("/locks"), version: None })));
    assert!(matches!(late, Err(Error::SessionOver { .. })));
}

#[test]
fn locks_are_fair_timed_out_waits_leave_no_node_and_fences_hold() {
    let mut testbed = Testbed::new();
    let at = path("/locks/b");
    let sessions: Vec<Session> = (1..=3).map(|n| testbed.session(n)).collect();
    let mut first = sessions[0].lock(&at);
    let first = testbed.until("the first", |_| first.try_take()).expect("free");
    // A contender with the znode names of the Kazoo library shares the queue with the others.
    let mut second = sessions[1].lock_with(Layout::Kazoo, &at, "second");
    testbed.until("its place", |_| second.ahead());
    assert_eq!(second.ahead(), Some(1));
    let mut third = sessions[2].lock(&at);
    testbed.until("its place", |_| (third.ahead() == Some(2)).then_some(()));
    assert!(third.try_take().is_none() && second.try_take().is_none());
    drop(third);
    let client = testbed.client(1);
    testbed.until("the third's node goes", |testbed| {
        let page = testbed.wait(client.list(List::of(at.clone()), Consistency::Linearizable));
        (page.expect("a leader is there").children.len() == 2).then_some(())
    });
    let fence = first.fence();
    assert_eq!(fence.check, Check::Czxid(first.token()));
    let write = Op::Create {
        path: path("/fenced").into(),
        data: "1".into(),
        mode: CreateMode::Persistent,
        acl: None,
    };
    testbed.wait(first.txn(write.clone().into())).expect("held");
    let released = first.release();
    let second = testbed.until("the second", |_| second.try_take());
    let second = second.expect("it is next");
    testbed.wait(released).expect("released");
    let stale = testbed.wait(sessions[0].txn(Txn::new(write).guard(fence)));
    let stale = stale.expect_err("another holds it");
    assert!(matches!(stale.op(), Some(OpError::GuardFailed { .. })));
    assert!(held(second.state()));
}

/// Only reading the refusal itself may resume a session's writes. If reading a withheld write did
/// so, one task could release the writes of another task that has not seen the refusal.
#[test]
fn after_a_refusal_nothing_is_sent_until_the_application_has_read_it() {
    let mut testbed = Testbed::new();
    let session = testbed.session(1);
    // This exceeds the limit of a payload.
    let big = vec![0; 2 << 20];
    let create =
        |name: &str, data: Vec<u8>| session.create(&path(name), data, CreateMode::Persistent);
    let first = create("/1", vec![1]);
    let mut refused = create("/2", big);
    let third = create("/3", vec![3]);
    let fourth = create("/4", vec![4]);
    testbed.run(Duration::from_millis(100));
    // Submitted long after the refusal. Only the result of a withheld write has been read so far.
    assert_eq!(testbed.wait(third).expect_err("it would leave a hole"), Error::Withheld);
    let fifth = create("/5", vec![5]);
    assert!(testbed.wait(first).is_ok());
    testbed.run(Duration::from_millis(100));
    assert!(fifth.is_done());
    let limit = refused.try_take().expect("it was refused");
    assert!(matches!(
        limit,
        Err(Error::Submit(SubmitError::Limit { limit: LimitName::PayloadBytes, .. }))
    ));
    let sixth = create("/6", vec![6]);
    assert!(testbed.wait(sixth).is_ok(), "seen, so it goes on");
    for withheld in [fourth, fifth] {
        let error = testbed.wait(withheld).expect_err("it would leave a hole");
        assert_eq!(error, Error::Withheld);
        assert!(error.is_retryable() && !error.outcome_unknown());
    }
    for (name, there) in [("/1", true), ("/3", false), ("/4", false), ("/5", false), ("/6", true)] {
        let read = testbed.client(1).exists(&path(name), Consistency::Local);
        assert_eq!(testbed.wait(read).expect("local").is_some(), there, "{name}");
    }
}

#[test]
fn a_watch_shows_every_change_from_its_view_on_and_gives_credit_back() {
    let mut testbed = Testbed::new();
    let client = testbed.client(2);
    let armed = client.watch(Filter::Subtree(path("/w")), None);
    let mut watcher = testbed.wait(armed).expect("armed");
    assert_eq!(watcher.view().stat(&path("/w")), Ok(None));
    let make = client.create(&path("/w"), "", CreateMode::Persistent);
    testbed.wait(make).expect("made");
    let (count, mut last) = (3_000, Zxid::ZERO);
    let mut seen = 0;
    for round in 0..count / 100 {
        let writes: Vec<_> =
            (0..100).map(|n| client.set(&path("/w"), format!("{round} {n}"), None)).collect();
        for write in writes {
            testbed.wait(write).expect("set");
        }
        if round % 15 == 14 {
            // The reader is slow: 1,500 events have accumulated, and its buffer holds 1,024.
            while let Some(changes) = watcher.next_timeout(Duration::ZERO) {
                let changes = changes.expect("open");
                assert!(changes.zxid > last, "in order");
                last = changes.zxid;
                seen += changes.events.len();
                testbed.step();
            }
        }
    }
    // The one further event is the creation of `/w`.
    assert_eq!(seen, count + 1, "none left out");
}

#[test]
fn a_watch_from_an_unapplied_zxid_waits_for_it() {
    let mut testbed = Testbed::new();
    let leader = testbed.leader();
    let away = leader % 3 + 1;
    testbed.board.isolate(id(away));
    let make = testbed.client(leader).create(&path("/w"), "", CreateMode::Persistent);
    let from = testbed.wait(make).expect("made").zxid;
    let mut armed = testbed.client(away).watch(Filter::Subtree(path("/w")), Some(from));
    testbed.run(Duration::from_millis(100));
    assert!(!armed.is_done(), "its view would be older than what the client has seen");
    testbed.board.heal();
    let mut watcher = testbed.until("armed", |_| armed.try_take()).expect("it has caught up");
    assert!(watcher.view().read(&path("/w")).is_ok());
    let set = testbed.client(leader).set(&path("/w"), "x", None);
    let zxid = testbed.wait(set).expect("set").zxid;
    let changes = testbed.until("the change", |_| watcher.next_timeout(Duration::ZERO));
    assert_eq!(changes.expect("open").zxid, zxid);
    // A watch from a transaction that never arrives fails after the usual timeout.
    let never = testbed.client(leader).watch(Filter::Subtree(path("/w")), Some(Zxid::new(1 << 40)));
    assert!(testbed.wait(never).is_err());
}

#[test]
fn a_view_is_at_most_one_turn_old_while_views_are_read() {
    let mut testbed = Testbed::new();
    let client = testbed.client(1);
    // A host publishes views only while they are being read, so the first must be requested.
    let first = client.view();
    assert!(!first.is_done(), "the first waits for a turn");
    let first = testbed.wait(first).expect("it runs");
    for n in 0..50 {
        let node = path(&format!("/v{n}"));
        let made = testbed.wait(client.create(&node, "", CreateMode::Persistent));
        let zxid = made.expect("made").zxid;
        let mut view = client.view();
        let view = view.try_take().expect("at once").expect("it runs");
        assert!(view.zxid() >= zxid && view.read(&node).is_ok());
    }
    assert_eq!(first.stat(&path("/v0")), Ok(None), "a view never changes");
    testbed.run(Duration::from_secs(1));
    assert!(!client.view().is_done(), "nobody read: nothing is shared");
}

#[test]
fn everything_that_waits_ends_with_the_host() {
    let mut testbed = Testbed::new();
    let leader = testbed.leader();
    let away = leader % 3 + 1;
    let client = testbed.client(away);
    let session = testbed.session(away);
    let armed = client.watch(Filter::Node(path("/x")), None);
    let mut watcher = testbed.wait(armed).expect("armed");
    testbed.board.isolate(id(away));
    testbed.step();
    let write = client.set(&path("/x"), "", None);
    let sequenced = session.set(&path("/x"), "", None);
    let read = client.get(&path("/x"), Consistency::Linearizable);
    let wait = session.lock(&path("/locks/c"));
    testbed.step();
    // The host never takes this call from its mailbox, so its outcome is known.
    let untaken = client.set(&path("/x"), "", None);
    testbed.hosts[away as usize - 1] = None;
    for (answer, unknown) in [(write, true), (sequenced, true), (untaken, false)] {
        let error = answer.wait().expect_err("the host is gone");
        assert!(matches!(error, Error::Closed { .. }), "{error:?}");
        assert_eq!(error.outcome_unknown(), unknown);
    }
    assert!(matches!(read.wait(), Err(Error::Closed { submitted: false, .. })));
    assert!(matches!(wait.wait(), Err(Error::Closed { .. })));
    assert!(matches!(watcher.blocking().next(), Some(Err(Error::Closed { .. }))));
    assert!(watcher.blocking().next().is_none(), "told once");
    let late = client.status().wait().expect_err("the host is gone");
    assert!(matches!(late, Error::Closed { submitted: false, .. }));
}

#[test]
fn a_late_tick_is_taken_once() {
    let mut testbed = Testbed::new();
    let before = testbed.hosts[0].as_ref().expect("runs").next_due();
    *testbed.now.lock().unwrap() += Duration::from_secs(60);
    let mono = *testbed.now.lock().unwrap();
    let host = testbed.hosts[0].as_mut().expect("runs");
    let turn = host.turn(Now { mono, wall_ms: 7 });
    assert!(turn.next_tick > mono && turn.next_tick <= mono + Duration::from_millis(10));
    assert!(before < mono);
}

#[test]
fn a_session_moves_to_another_member_and_its_old_handle_learns_of_it() {
    let mut testbed = Testbed::new();
    let here = testbed.session(1);
    let node = path("/moves");
    let made = testbed.wait(here.create(&node, "", CreateMode::Ephemeral));
    made.expect("made");
    let key = here.key();
    // An attachment takes the session over from those with lower epochs.
    let next = crate::client::SessionKey::new(key.session, key.secret, key.epoch + 1);
    let attach = testbed.client(2).attach(next);
    let there = testbed.wait(attach).expect("the secret is right");
    testbed.until("the old handle learns", |_| here.over());
    assert_eq!(here.over(), Some(Detach::Moved));
    drop(here);
    testbed.run(Duration::from_secs(10));
    assert_eq!(there.over(), None);
    let set = testbed.wait(there.set(&node, "moved", None));
    assert_eq!(set.expect("in sequence").stat().map(|it| it.version), Some(1));
    // The owner of an ephemeral znode is the session's own lease, which the move has kept.
    let guard = Guard { path: node.clone(), check: Check::Owner(there.id().lease()) };
    let delete = Txn::new(Op::Delete { path: node, version: None });
    testbed.wait(there.txn(delete.guard(guard))).expect("its own");
    // `leave` gives up the handle without closing the session, and returns its current key.
    let left = there.leave();
    assert_eq!(left.epoch, key.epoch + 1);
}

#[test]
fn threads_serve_blocking_clients_and_a_stopped_leader_is_succeeded() {
    let board = MemoryNetwork::new();
    let mut drivers: Vec<Driver> = (1..=3)
        .map(|n| {
            let config = Config::founding(ClusterId::named("threads"), id(n), [1, 2, 3].map(id))
                .found_at_once(true)
                .limits(patient_limits())
                .tick_interval(Duration::from_millis(10))
                .renewal_interval(Duration::from_millis(100))
                .build()
                .expect("in range");
            let inbox = Inbox::new();
            let line = board.connect(id(n), inbox.clone());
            let boot = Boot { counter: 1, nonce: n };
            let restored = Restored::new(StoreId::from_bytes([n as u8; 16]), boot);
            let host =
                Host::builder(config).transport(line, inbox).open(Log::Memory.with(restored));
            Driver::spawn(host.expect("a new store opens")).expect("a thread")
        })
        .collect();
    let clients: Vec<Client> = drivers.iter().map(|it| it.client().clone()).collect();
    // `NEVER` is a TTL that cannot run out during a test.
    let session = clients[0].open_session(testkit::wait::NEVER).wait();
    let session = session.expect("a leader is elected");
    let guard = session.lock(&path("/l")).wait().expect("free");
    assert!(held(guard.state()));
    let find_leader = || clients[0].status().wait().expect("it runs").leader;
    let leader = testkit::wait::until_some("a leader", find_leader).as_u64() as usize - 1;
    let survivor = (leader + 1) % 3;
    // `stop` returns a cause only if the node had already ended by itself.
    assert_eq!(drivers.remove(leader).stop(), None);
    assert!(clients[leader].status().wait().is_err());
    // In a session, requests that were sent to the former leader are resent to its successor.
    let after = clients[survivor].open_session(testkit::wait::NEVER).wait();
    let after = after.expect("a successor is elected");
    let write = after.create(&path("/after"), "", CreateMode::Persistent);
    assert!(write.wait().is_ok());
    drop(guard);
    for driver in drivers {
        assert!(driver.is_running());
        assert_eq!(driver.stop(), None);
    }
}

#[test]
fn a_guard_never_says_held_once_its_session_was_closed_or_left() {
    for leave in [false, true] {
        let mut testbed = Testbed::new();
        let leader = testbed.leader();
        let away = leader % 3 + 1;
        let session = testbed.session(away);
        let mut lock = session.lock(&path("/locks/g"));
        let guard = testbed.until("the lock", |_| lock.try_take()).expect("free");
        assert!(held(guard.state()));
        // The session's member is partitioned, so no response can arrive. The guard must learn of
        // the end from the call itself.
        testbed.board.isolate(id(away));
        let session = session.clone();
        let waiting = match leave {
            true => {
                let _ = session.leave();
                None
            }
            false => Some(session.close()),
        };
        assert_eq!(guard.state(), State::Lost, "left {leave}");
        testbed.step();
        assert_eq!(guard.state(), State::Lost, "left {leave}");
        drop(waiting);
    }
}

/// The caller of `turn` supplies the time, which can be any value.
#[test]
fn a_clock_at_its_maximum_saturates_and_the_host_continues() {
    let mut testbed = Testbed::new();
    testbed.leader();
    *testbed.now.lock().unwrap() = Duration::MAX;
    let session = testbed.session(1);
    let lease = testbed.wait(session.grant_lease(Duration::from_secs(3))).expect("granted");
    testbed.wait(session.set(&path("/"), "on", None)).expect("it goes on");
    drop(lease);
}
