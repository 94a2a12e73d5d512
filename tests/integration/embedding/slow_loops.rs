//! Leases and elections on loops that do other work between their turns, or block in them.
//!
//! A host counts a gap of up to a second between turns in full. A longer gap may be a pause, in
//! which clients could not renew their leases, so it counts as one second. Each `phase` shifts a
//! pause against the ticks and renewals.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use fixtures::world::{Job, World, numbers};
use quorate::{
    Bytes, ClusterId, Config, Host, Path, Service,
    client::LeaseState,
    store::{Batch, BoxError, MemoryStore, Store},
    tree::CreateMode,
};
use testkit::length;

use super::SECOND;

/// The work of a slow loop: eight ticks, and almost an election timeout.
const WORK: Duration = Duration::from_millis(400);

fn slow_down(world: &mut World, work: Duration) {
    world.servers.values_mut().for_each(|server| server.work = work);
}

#[test]
#[ignore = "slow"]
fn a_lease_ends_after_its_ttl_however_slow_the_loops_are() {
    for work in [Duration::ZERO, WORK / 4, WORK, 2 * WORK] {
        let mut world = World::ready();
        let [leader, follower, _] = world.roles();
        let term = world.status(leader).term;
        slow_down(&mut world, work);
        let asked_at = world.now();
        let key = world.finish(world.client(follower).open_session(30 * SECOND)).unwrap().leave();
        let lease = key.session.lease();
        let late = world
            .until(|world| world.servers[&leader].host.node().view().lease(lease).is_none())
            .saturating_sub(30 * SECOND);
        assert!(world.now() >= asked_at + 30 * SECOND, "{work:?}: it is early");
        // A lease may expire late by a renewal interval, two election timeouts and several turns
        // (docs/design/sessions.md, "Clock checkpoints").
        assert!(late <= 2 * SECOND + 6 * work, "{work:?}: it is {late:?} late");
        assert_eq!(world.status(leader).term, term, "{work:?}");
    }
}

#[test]
fn a_lease_ends_even_if_every_turn_is_as_long_as_a_pause() {
    let mut world = World::ready();
    let [leader, follower, _] = world.roles();
    let live = world.finish(world.client(follower).open_session(30 * SECOND)).unwrap();
    let asked_at = world.now();
    let key = world.finish(world.client(follower).open_session(20 * SECOND)).unwrap().leave();
    slow_down(&mut world, SECOND + SECOND / 20);
    let lease = key.session.lease();
    let lifetime =
        world.until(|world| world.servers[&leader].host.node().view().lease(lease).is_none());
    // The upper bound is loose. It allows for the part of each gap that is not counted, and for the
    // slow turns that an expiry takes.
    assert!(world.now() >= asked_at + 20 * SECOND && lifetime <= 35 * SECOND, "{lifetime:?}");
    assert!(live.over().is_none());
}

#[test]
#[ignore = "slow"]
fn a_batch_of_over_a_second_counts_as_one_second_although_fast_turns_follow_it() {
    const TTL: Duration = Duration::from_secs(10);
    // A *batch* is other work that keeps all servers from turning. Between two, they turn normally.
    for (batch_ms, between_ms) in [(900, 100), (1_100, 100), (1_100, 1_500), (2_000, 200)] {
        let batch = Duration::from_millis(batch_ms);
        let between = Duration::from_millis(between_ms);
        let mut world = World::ready();
        let [leader, follower, _] = world.roles();
        let live = world.finish(world.client(follower).open_session(TTL)).unwrap();
        let asked_at = world.now();
        let key = world.finish(world.client(follower).open_session(TTL)).unwrap().leave();
        let lease = key.session.lease();
        let has_expired =
            |world: &World| world.servers[&leader].host.node().view().lease(lease).is_none();

        // The time that the hosts are expected to have counted so far.
        let mut counted = Duration::ZERO;
        while !has_expired(&world) {
            // The 3 s allow for two batches, because the time of a long gap causes no expiry until
            // a second later, and for a renewal interval.
            assert!(counted <= TTL + 3 * SECOND, "{batch:?}, {between:?}: it is late");
            let resumes_at = world.now() + batch;
            world.servers.values_mut().for_each(|server| server.busy_until = resumes_at);
            world.until(|world| has_expired(world) || world.now() >= resumes_at + between);
            counted += batch.min(SECOND) + between;
        }
        assert!(world.now() >= asked_at + TTL, "{batch:?}, {between:?}: it is early");
        assert!(live.over().is_none(), "{batch:?}, {between:?}");
    }
}

#[test]
fn a_pause_of_all_processes_deposes_no_leader_that_resumes_last() {
    for pause_ms in [700, 950, 1_500] {
        for phase in 0..length::pick(1, 4) {
            let mut world = World::ready();
            let [leader, ..] = world.roles();
            world.run_for(SECOND + phase * SECOND / 40);
            let term = world.status(leader).term;
            world.micros.fetch_add(pause_ms * 1_000, SeqCst);
            world.server(leader).busy_until = world.now() + SECOND / 5;
            world.run_for(3 * SECOND);
            assert_eq!(world.status(leader).term, term, "{pause_ms} ms, {phase}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_slow_leader_keeps_its_fast_followers() {
    let mut world = World::ready();
    let [leader, ..] = world.roles();
    world.server(leader).work = WORK;
    let end = world.now() + 30 * SECOND;
    world.until(|world| {
        assert!(numbers().iter().all(|number| world.status(*number).leader == Some(leader)));
        world.now() >= end
    });
}

#[test]
fn slow_followers_notice_a_silent_leader_in_real_time() {
    let mut world = World::ready();
    let [leader, ..] = world.roles();
    slow_down(&mut world, WORK);
    world.run_for(2 * SECOND);
    world.servers.remove(&leader);
    let noticed = world
        .until(|world| world.servers.keys().any(|number| world.status(*number).leader.is_none()));
    // The longest election timer takes a second. A follower counts missed ticks only at its next
    // late tick, which adds a few turns.
    assert!(noticed <= SECOND + 4 * WORK, "{noticed:?}");
    world.until(|world| world.servers.values().any(|server| server.host.node().is_leader()));
}

#[test]
fn a_pause_of_all_processes_expires_no_session() {
    // The last two exceed the second up to which a gap counts as a slow turn.
    for pause in [Duration::from_millis(950), Duration::from_millis(1_100), 60 * SECOND] {
        for phase in 0..length::pick(1, 8) {
            let mut world = World::ready();
            let worker = world.start_worker("worker");
            let session = world.finish(worker.open_session(2 * SECOND)).unwrap();
            world.run_for(SECOND + phase * SECOND / 12);
            // The worker resumes later than the servers, but within the second for which a leader
            // puts off expiries after a long gap.
            let host = world.workers.remove("worker").unwrap();
            world.micros.fetch_add(pause.as_micros() as u64, SeqCst);
            world.run_for(Duration::from_millis(800));
            world.workers.insert("worker".to_owned(), host);
            world.run_for(5 * SECOND);
            assert!(matches!(session.state(), LeaseState::Held { .. }), "{pause:?}, {phase}");
        }
    }
}

/// A store whose next commit after `request` is set takes `commit_us` of the virtual time in
/// `micros`. It then runs `request`, which stands for a call that arrives at the end of the commit.
#[derive(Clone)]
struct Blocking {
    store: MemoryStore,
    micros: Arc<AtomicU64>,
    commit_us: u64,
    request: Arc<Mutex<Option<Job>>>,
}

impl Store for Blocking {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        self.store.load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        if let Some(request) = self.request.lock().unwrap().take() {
            self.micros.fetch_add(self.commit_us, SeqCst);
            request();
        }
        self.store.commit(batch)
    }
}

#[test]
fn a_ttl_does_not_include_the_commit_that_preceded_its_request() {
    for commit_ms in [100, 200, 300, 400, 900] {
        let lifetime = lifetime_after_a_commit_of(commit_ms * 1_000);
        assert!((5 * SECOND..6 * SECOND).contains(&lifetime), "{commit_ms} ms: {lifetime:?}");
    }
}

/// Returns the time from the request for a znode with a TTL of 5 s until its deletion. The request
/// arrives at the end of a commit that has blocked the loop for `commit_us`.
fn lifetime_after_a_commit_of(commit_us: u64) -> Duration {
    let world = World::default();
    let [id, ..] = numbers();
    let config = Config::founding(ClusterId::named("alone"), id, [id]).found_at_once(true);
    let micros = Arc::clone(&world.micros);
    let store = Blocking { store: MemoryStore::new(), micros, commit_us, request: Arc::default() };
    let builder = Host::builder(config.build().unwrap()).simulated(world.clock(), world.entropy());
    let mut host = builder.open(store.clone()).unwrap();
    let client = host.client();
    let mut run_until = |is_done: &dyn Fn(&Host) -> bool| {
        while !is_done(&host) {
            assert!(world.now() < 60 * SECOND);
            world.micros.fetch_add(world.step_time.as_micros() as u64, SeqCst);
            host.turn(host.now());
        }
    };
    // While a session exists, the leader regularly logs its time. That supplies the commit below.
    let service = Service::new(client.clone());
    let _first = service.put("/first", "");
    run_until(&|_| world.now() >= 3 * SECOND);

    let path: Path = "/ttl".parse().unwrap();
    let exists = |host: &Host| host.node().view().stat(&path).unwrap().is_some();
    let asked_at = Arc::new(AtomicU64::new(0));
    let captured = (path.clone(), Arc::clone(&asked_at), Arc::clone(&world.micros));
    *store.request.lock().unwrap() = Some(Box::new(move || {
        let (path, asked_at, micros) = captured;
        asked_at.store(micros.load(SeqCst), SeqCst);
        drop(client.create(&path, "", CreateMode::Ttl(5 * SECOND)));
    }));
    run_until(&exists);
    run_until(&|host| !exists(host));
    world.now() - Duration::from_micros(asked_at.load(SeqCst))
}
