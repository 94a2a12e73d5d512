//! A keep-alive that is refused or lost is repeated long before the next regular one.
//!
//! Regular keep-alives are a third of the TTL apart. The tests run until 100 ms before one is due,
//! disturb the next 200 ms, and check at every tick how long the lease is still guaranteed.
//!
//! `forced_refusal` makes a node refuse all requests with the given error.

use super::*;
use crate::{
    base::{id::Secret, op::Identities},
    client::{GatewayAnswer, GatewayEvent, GatewayRequest, Lease},
};

const TTL: Duration = Duration::from_secs(3);
/// One tick.
const STEP: Duration = Duration::from_millis(10);
/// The least time for which a lease must always be guaranteed: a little over a third of the TTL. If
/// a failed keep-alive were not repeated, less than a third would be left before the next one is
/// confirmed.
const LEFT_MIN: Duration = Duration::from_millis(1_100);

/// Opens a session on member `n`, and returns a lease of it. Both have the TTL `TTL`, so their
/// keep-alives are due in the same tick, or nearly so.
fn leased(testbed: &mut Testbed, n: u64) -> Lease {
    let session = testbed.session(n);
    testbed.wait(session.grant_lease(TTL)).expect("granted")
}

/// Runs the hosts for `time`, and asserts that the lease and its session are renewed in time.
fn run_renewed(testbed: &mut Testbed, lease: &Lease, time: Duration) {
    let client = lease.session().client();
    let end = client.now() + time;
    while client.now() < end {
        testbed.step();
        let left = lease.until().saturating_sub(client.now());
        assert!(left > LEFT_MIN, "{left:?} are left at {:?}", client.now());
    }
}

#[test]
#[ignore = "slow"]
fn a_keep_alive_that_is_due_when_a_commit_stalls_follows_the_stall() {
    let now = Arc::new(Mutex::new(Duration::ZERO));
    let config = Config::founding(ClusterId::named("stall"), id(1), [id(1)])
        .found_at_once(true)
        .tick_interval(STEP)
        .renewal_interval(10 * STEP);
    let clock = Arc::clone(&now);
    let builder = Host::builder(config.build().expect("valid"));
    // The bytes stand in for randomness. They and the wall time below are arbitrary.
    let mut host = builder
        .simulated(Clock::new(move || *clock.lock().unwrap()), || [7; 16])
        .open(MemoryStore::new())
        .expect("it opens");
    // The disk makes progress only when this writer works.
    let mut writer = host.simulated_writer().expect("it has a store");
    let client = host.client();
    // Takes one tick, in which the disk works unless `is_stalled`. Returns whether the node waits
    // for its disk.
    let mut step = |is_stalled: bool| {
        *now.lock().unwrap() += STEP;
        // Several rounds let a write be issued, completed and applied within the tick.
        for _ in 0..4 {
            host.turn(Now { mono: client.now(), wall_ms: 7 });
            if !is_stalled {
                writer.work();
                writer.publish_results();
            }
        }
        host.node().is_blocked()
    };
    let opening = client.open_session(TTL);
    // In these ticks the node elects itself, during which it may wait for its disk, and opens the
    // session.
    (0..30).for_each(|_| assert!(!step(false) || !opening.is_done()));
    let session = opening.wait().expect("opened");
    let granting = session.grant_lease(TTL);
    step(false);
    let lease = granting.wait().expect("granted");
    // The stalls repeat after 99 ticks and the keep-alives after 100, so over 100 repetitions a
    // keep-alive falls due in every tick of a stall.
    for _ in 0..110 {
        drop(client.set(&Path::root(), "", None));
        // A stall of 13 ticks exceeds the election timeout of 10.
        for tick in 0..99 {
            let is_paused = step(tick < 13);
            assert!(is_paused || tick != 12, "the stall must pause the member");
            let left = lease.until().saturating_sub(client.now());
            assert!(left > LEFT_MIN, "{left:?} are left at {:?}", client.now());
        }
    }
}

#[test]
fn a_refused_keep_alive_is_repeated() {
    let mut testbed = Testbed::new();
    let lease = leased(&mut testbed, 1);
    run_renewed(&mut testbed, &lease, TTL / 3 - 10 * STEP);
    testbed.hosts[0].as_mut().unwrap().node_mut().forced_refusal = Some(SubmitError::Quarantined);
    run_renewed(&mut testbed, &lease, 20 * STEP);
    testbed.hosts[0].as_mut().unwrap().node_mut().forced_refusal = None;
    run_renewed(&mut testbed, &lease, TTL);
}

#[test]
fn a_keep_alive_that_is_lost_on_its_way_to_the_leader_is_repeated() {
    let mut testbed = Testbed::new();
    let leader = testbed.leader();
    let follower = leader % 3 + 1;
    let lease = leased(&mut testbed, follower);
    run_renewed(&mut testbed, &lease, TTL / 3 - 10 * STEP);
    testbed.board.cut_one_way(id(follower), id(leader));
    run_renewed(&mut testbed, &lease, 20 * STEP);
    testbed.board.heal();
    run_renewed(&mut testbed, &lease, TTL);
    // A member resends its keep-alives to a new leader, so an election would void the test.
    assert_eq!(testbed.leader(), leader, "a new leader would have been sent it anyway");
}

#[test]
fn a_refused_keep_alive_of_a_gateway_client_is_repeated_until_it_is_accepted() {
    let mut testbed = Testbed::new();
    let gateway = testbed.client(1).gateway(|| {});
    let open = GatewayRequest::Open {
        secret: Secret::from_bytes([1; 16]),
        ttl: TTL,
        identities: Identities::none(),
        seen: Zxid::ZERO,
    };
    gateway.send(vec![(7, open)]);
    testbed.run(10 * STEP);
    testbed.hosts[0].as_mut().unwrap().node_mut().forced_refusal = Some(SubmitError::Quarantined);
    gateway.send(vec![(7, GatewayRequest::KeepAlive)]);
    testbed.run(10 * STEP);
    testbed.hosts[0].as_mut().unwrap().node_mut().forced_refusal = None;
    // The client sends no further keep-alive, so its session expires after the repeated one.
    testbed.run(2 * TTL);
    let mut events = Vec::new();
    gateway.take(&mut events);
    events.retain(|event| matches!(event, GatewayEvent::Guest(..)));
    assert!(
        matches!(
            events[..],
            [
                GatewayEvent::Guest(7, GatewayAnswer::Session(Ok(_))),
                GatewayEvent::Guest(7, GatewayAnswer::Renewed(_)),
                GatewayEvent::Guest(7, GatewayAnswer::Over(Detach::Expired)),
            ]
        ),
        "{events:?}"
    );
}
