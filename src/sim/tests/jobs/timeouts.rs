//! The times at which calls give up while writes are slow or do not commit.
//!
//! Waiters whose timeouts end at about the same time give up in one batch, whose period depends on
//! the time that a write takes (`service/recipes/timeout.rs`).

use std::collections::BTreeSet;

use super::{fixtures::step, *};
use crate::{core::request::RequestError, service::HeldLock};

/// Returns a member whose writes take about 50 ms, and the guard of its write lock `/lock`.
fn held_on_a_slow_disk() -> (Fleet, Service, HeldLock) {
    let mut fleet = Fleet::of(Cluster::builder().nodes(1).commit_latency(50 * MS));
    let service = fleet.service(0);
    let guard = fleet.wait(service.write_lock("/lock").acquire()).unwrap();
    fleet.run_for(SECOND);
    (fleet, service, guard)
}

/// Returns the number of different times at which calls that begin 20 ms apart give up.
fn count_departures(fleet: &mut Fleet, service: &Service, lock: &Lock) -> usize {
    let calls = [(); 10].map(|()| {
        let acquire = lock.acquire();
        let clock = service.clone();
        let call = fleet.spawn(async move {
            assert!(matches!(acquire.await, Err(Error::NotAcquired { .. })));
            clock.now()
        });
        fleet.run_for(20 * MS);
        call
    });
    fleet.expect(Duration::ZERO..=2 * SECOND, || calls.iter().all(Task::is_finished));
    // Times within the same 20 ms count as one.
    let times = calls.iter().map(|call| call.take().as_millis() / 20);
    times.collect::<BTreeSet<_>>().len()
}

#[test]
fn waiters_give_up_in_batches_unless_their_timeout_is_zero() {
    let (mut fleet, service, _guard) = held_on_a_slow_disk();
    let reader = service.read_lock("/lock");
    // The ten calls begin within 200 ms. A period lasts at least four writes, which also take 200
    // ms, so the timeouts fall into at most two batches.
    assert!(count_departures(&mut fleet, &service, &reader.clone().timeout(SECOND)) <= 2);
    assert!(count_departures(&mut fleet, &service, &reader.timeout(Duration::ZERO)) > 2);
}

#[test]
fn a_write_that_a_cut_has_delayed_does_not_set_the_period_of_the_batches() {
    let mut fleet = Fleet::of(Cluster::builder());
    let service = fleet.service(0);
    let _guard = fleet.wait(service.lock("/lock").acquire()).unwrap();
    // If the write that waits for the cut to heal set the period, the period would be several
    // seconds. One round could still pass by chance, if its timeout ended just before a batch, so
    // the test makes three rounds.
    for _ in 0..3 {
        fleet.wait(service.put("/value", "")).unwrap();
        fleet.isolate(0);
        let call = fleet.spawn(service.lock("/lock").timeout(100 * MS).acquire());
        fleet.run_for(1_500 * MS);
        fleet.cluster.heal();
        fleet.expect(Duration::ZERO..=SECOND, || call.is_finished());
        assert!(matches!(call.take(), Err(Error::NotAcquired { .. })));
    }
}

#[test]
fn a_timeout_that_is_shorter_than_two_writes_is_still_awaited() {
    let (mut fleet, service, _guard) = held_on_a_slow_disk();
    // Two writes take 100 ms. A shorter timeout is a special case (`Timeout::is_brief`), because it
    // may be over before the call has joined the queue.
    let call = fleet.spawn(service.write_lock("/lock").timeout(80 * MS).acquire());
    fleet.expect(80 * MS..=SECOND, || call.is_finished());
}

#[test]
fn a_free_lock_is_acquired_after_the_request_timeout_while_slow_writes_succeed() {
    let (mut fleet, service, _guard) = held_on_a_slow_disk();
    let mut call = Polled::new(service.try_lock("/free").acquire());
    step(&mut fleet, &mut call);
    // The call is not polled meanwhile, so it joins the queue only after its request timeout.
    fleet.run_for(service.client().call_timeout());
    // A recent successful write gives the call further time.
    fleet.wait(service.put("/value", "")).unwrap();
    assert!(fleet.wait(call.into_inner()).is_ok());
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_a_write_that_waits_for_a_session_is_not_applied_and_no_close_succeeds() {
    let mut fleet = Fleet::of(Cluster::builder());
    // Two services on one machine. Only `open` gets a session before the quorum is lost.
    let [new, open] = [0, 0].map(|index| fleet.service(index));
    fleet.wait(open.put("/value", "")).unwrap();
    fleet.isolate(0);
    let closes = [(); 2].map(|()| fleet.spawn(open.close()));
    // This call begins to open the session a second before the write below. The opening therefore
    // times out first, while the write is still waiting for a session.
    let _opening = fleet.spawn(new.lock("/lock").acquire());
    fleet.run_for(SECOND);
    assert!(!closes.iter().any(Task::is_finished));
    assert_eq!(fleet.wait(new.put("/value", "")), Err(RequestError::NoLeader.into()));
}
