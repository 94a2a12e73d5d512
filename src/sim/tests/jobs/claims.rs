//! A claim ends on time, and no other claim ends with it (docs/design/claims.md).
//!
//! A holder must learn that its claim was removed without relying on a watch, so some tests make
//! its host drop all events (`withholds_events`).

use std::num::NonZeroU64;

use super::{
    operating::{KINDS, Pair, TTL, path},
    *,
};
use crate::{
    base::{config::Limits, op::List},
    client::{Position, Session},
    core::{recipes::State, request::Consistency},
    service::operating::{Eviction, evict},
    sim::clients::ClientKind,
};

fn is_held(state: State) -> bool {
    matches!(state, State::Held { .. })
}

fn lock(fleet: &mut Fleet, session: &Session, at: &str) -> Position {
    fleet.wait(session.lock(&path(at))).unwrap()
}

#[test]
#[ignore = "slow"]
fn an_evicted_holder_that_gets_no_events_ends_in_time_and_keeps_its_other_claims() {
    for clients in [ClientKind::Local, ClientKind::Remote, ClientKind::Worker] {
        println!("{clients:?}");
        let mut pair = Pair::new(Cluster::builder().machines(MachineKind::Host).clients(clients));
        let holder = pair.fleet.client(0);
        let kept_terms = Log::new();
        let _kept_job = pair.fleet.lead(&pair.jobs[0].service.clone(), "/kept-job", &kept_terms);
        pair.fleet.until(|| kept_terms.len() == 1);
        let session = pair.fleet.wait(holder.open_session(TTL)).unwrap();
        let kept_guard = lock(&mut pair.fleet, &session, "/kept-guard");
        let guard = lock(&mut pair.fleet, &session, "/guard");
        let other = pair.fleet.client(1);
        let other_session = pair.fleet.wait(other.open_session(TTL)).unwrap();
        let next_guard = pair.fleet.spawn(other_session.lock(&path("/guard")));

        *holder.shared().withholds_events.lock() = true;
        let _of_jobs = pair.evict();
        let eviction = Eviction::Place(guard.fence().path, guard.token());
        let _of_guard = pair.fleet.spawn(evict(&other, vec![eviction], TTL));
        // `Pair::run` checks that the jobs do not overlap. With `true`, the evicted ones count as
        // working until the last deadline that they were promised.
        pair.run(true, |jobs| {
            assert!(!(is_held(guard.state()) && next_guard.is_finished()), "the guards overlap");
            assert!(is_held(kept_guard.state()) && kept_terms.last().is_held());
            next_guard.is_finished() && KINDS.iter().all(|kind| jobs[1].holds(*kind))
        });
        assert!(is_held(next_guard.take().unwrap().state()));
        assert_eq!((guard.state(), kept_terms.len()), (State::Lost, 1));
    }
}

#[test]
fn a_job_with_several_permits_ends_when_any_of_them_is_removed() {
    for removed in 0..3 {
        let mut fleet = Fleet::of(Cluster::builder());
        let terms = Log::new();
        let logged = terms.clone();
        // The job takes all three permits of the semaphore.
        let call = fleet.spawn(fleet.service(0).permits("/pool", 3, 3).run(move |term| {
            logged.push(term);
            pending::<()>()
        }));
        fleet.until(|| terms.len() == 1);
        let operator = fleet.client(1);
        let parent = terms.last().fence().path.parent().unwrap();
        let list = || operator.list(List::of(parent.clone()), Consistency::Linearizable);
        let permit = fleet.wait(list()).unwrap().children[removed].path(&parent).unwrap();
        fleet.wait(operator.delete(&permit, None)).unwrap();
        fleet.run_for(PROMPT);
        assert!(!terms.last().is_held());
        assert!(matches!(call.take(), Err(Error::LockLost)));
        assert_eq!(fleet.wait(list()).unwrap().children, []);
    }
}

/// A member *checks* that the znode of an arrival still exists, as it does for any claim. A round
/// that ends before this check must not cost the participant its watch on the barrier.
#[test]
fn a_barrier_that_opens_before_an_arrival_is_checked_needs_no_quorum_to_pass() {
    let mut fleet = Fleet::of(Cluster::builder());
    let services = [fleet.service(0), fleet.service(0)];
    for round in 0..2 {
        let calls = services.each_ref().map(|service| fleet.spawn(service.barrier("/gate", 2)));
        fleet.until(|| calls.iter().any(Task::is_finished));
        // In the second round, neither service has to open a session first, so both arrivals are in
        // the same log entry. The other call must then finish although its member is cut off.
        if round == 1 {
            fleet.isolate(0);
        }
        fleet.expect(Duration::ZERO..=PROMPT, || calls.iter().all(Task::is_finished));
        // A barrier returns the number of its round.
        assert_eq!(calls.map(|call| call.take()), [Ok(round), Ok(round)]);
    }
}

#[test]
fn a_member_that_misses_an_eviction_learns_of_it_from_a_snapshot() {
    let builder = Cluster::builder().machines(MachineKind::Host);
    let limits =
        Limits { snapshot_log_bytes: 1 << 10, log_tail_bytes_max: 1 << 10, ..Limits::default() };
    let mut fleet = Fleet::of(builder.config(move |config| config.limits(limits.clone())));
    let (holder, operator) = (fleet.client(0), fleet.client(2));
    let session = fleet.wait(holder.open_session(30 * SECOND)).unwrap();
    let (evicted, kept) = (lock(&mut fleet, &session, "/a"), lock(&mut fleet, &session, "/b"));
    *holder.shared().withholds_events.lock() = true;

    fleet.isolate(0);
    fleet.wait(operator.delete(&evicted.fence().path, None)).unwrap();
    let writer = Service::new(operator);
    // The leader drops the deletion from its short log, so the holder's member needs a snapshot.
    for _ in 0..200 {
        fleet.wait(writer.put("/filler", "")).unwrap();
    }
    fleet.run_for(3 * SECOND);
    let promised = evicted.state();
    fleet.cluster.heal();
    // The first change of the state must be the loss, and not a renewal.
    fleet.until(|| evicted.state() != promised);
    assert_eq!(evicted.state(), State::Lost);
    assert!(is_held(kept.state()));
}

#[test]
#[ignore = "slow"]
fn a_client_that_loads_thousands_of_followers_keeps_its_lock_and_can_write() {
    for clients in [ClientKind::Remote, ClientKind::Worker] {
        println!("{clients:?}");
        let mut fleet = Fleet::of(Cluster::builder().machines(MachineKind::Host));
        fleet.cluster.client_machines = clients;
        // Otherwise the simulator breaks the connections of remote clients at random.
        fleet.cluster.break_ppm = 0;
        let machine = fleet.cluster.add_client_machine();
        // The links of the client's machine have 10 Mbit/s. That machine gets the index 3.
        fleet.cluster.network.links.narrow = Some((machine, NonZeroU64::new(10_000_000).unwrap()));
        fleet.nodes.push(machine);
        let started = Rc::clone(&fleet.clients);
        fleet.until(|| started.borrow().contains_key(&machine));
        fleet.wait(fleet.service(2).put("/value", vec![1; 10_000])).unwrap();
        let session = fleet.wait(fleet.client(3).open_session(TTL)).unwrap();
        let guard = lock(&mut fleet, &session, "/lock");

        // The link needs 12 s for the values, which is four TTLs.
        let reader = fleet.service(3);
        let _followers: Vec<_> = (0..1_500).map(|_| reader.follow("/value")).collect();
        let end = fleet.cluster.now() + 2 * TTL;
        while fleet.cluster.now() < end {
            let write = fleet.spawn(session.set(&guard.fence().path, "", None));
            let took = fleet.until(|| {
                assert!(is_held(guard.state()), "the lock is suspended");
                write.is_finished()
            });
            assert!(took < 2 * SECOND, "a write took {took:?}");
            write.take().unwrap();
        }
    }
}
