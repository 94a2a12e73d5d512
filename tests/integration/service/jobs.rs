//! The rules that all jobs and all calls that write have in common.
//!
//! A lease is *suspended* when its deadline has passed without a renewal. The session may still be
//! alive, and a later renewal restores the lease. A job that has seen the suspension may have cut
//! its work short, so its call must not report a success.
//!
//! Some jobs run the simulator themselves, inside one poll, so `wait_unborrowed` polls a call
//! without borrowing the `Sim`.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use quorate::{
    client::{Error, LeaseState},
    service::{Service, Term},
    tree::{CreateMode, Op, Txn},
};

use super::{
    fixture::{SECOND, Sim, concurrently, drivers, on_member_and_remote, path},
    locks::wait_unborrowed,
};

/// The ways in which a job can learn that it must stop.
const CHECKS: [fn(&Term) -> bool; 4] = [
    |term| !term.is_held(),
    Term::is_stopping,
    |term| term.state() == LeaseState::Suspended,
    |term| term.states().next_timeout(Duration::ZERO) == Some(LeaseState::Suspended),
];

/// Blocks the job through an outage that suspends its lease, and until the lease is renewed. Calls
/// `during` while the lease is suspended.
fn block_through_outage(sim: &RefCell<Sim>, term: &Term, during: impl FnOnce()) {
    let mut sim = sim.borrow_mut();
    sim.lose_quorum();
    // This is longer than the TTL of 6 s. Without a quorum, the session cannot be expired.
    sim.run_for(7 * SECOND);
    during();
    sim.cluster.heal();
    sim.run_for(5 * SECOND);
    assert!(term.is_held(), "the session has survived the outage");
}

#[test]
fn a_job_that_was_told_to_stop_is_interrupted_even_if_its_lease_returns() {
    on_member_and_remote(|sim| {
        let service = sim.service_with_ttl(sim.local, 6 * SECOND);
        let sim = &RefCell::new(sim);
        for must_stop in CHECKS {
            let job = async |term| block_through_outage(sim, &term, || assert!(must_stop(&term)));
            let work = service.semaphore("/permits", 2).run(job);
            assert_eq!(wait_unborrowed(sim, work), Err(Error::LockLost));
        }
        // `lead` does not fail, but runs the job again, and returns the output of that second run.
        let runs = &Cell::new(0);
        let job = |term| async move {
            if runs.replace(runs.get() + 1) == 0 {
                block_through_outage(sim, &term, || assert!(!term.is_held()));
            }
            Ok::<_, quorate::Error>(runs.get())
        };
        assert_eq!(wait_unborrowed(sim, service.lead("/leader", job)), Ok(2));

        // A job that has never looked at its lease cannot have cut its work short.
        let unaware =
            service.with_lock("/lock", async |term| block_through_outage(sim, &term, || ()));
        assert_eq!(wait_unborrowed(sim, unaware), Ok(()), "it has done all its work");
    });
}

#[test]
fn a_write_that_is_in_flight_when_its_member_stops_has_an_unknown_outcome() {
    concurrently(["create", "update of a registration", "fenced branch"], |call| {
        let data = tempfile::tempdir().unwrap();
        let mut members = drivers(data.path(), 3);
        // `NEVER` is a TTL that outlasts the test, so no write fails through an expiry.
        let service = Service::with_ttl(members[0].client().clone(), testkit::wait::NEVER);
        let registration = service.register("/workers", "old").wait().unwrap();
        let lock = service.lock("/lock").acquire().wait().unwrap();
        // The write below would wait unsent behind that of the service's own record.
        testkit::wait::until("the record", || {
            let records = service.list("/quorate/sessions").wait().unwrap();
            !records.is_empty()
        });
        // Without the other two members, the write can be submitted but not committed.
        members.truncate(1);
        let failure: Box<dyn FnOnce() -> Error> = match call {
            "create" => {
                let created = service.create("/claimed", "mine");
                Box::new(|| created.wait().unwrap_err())
            }
            "update of a registration" => {
                let updated = registration.update("new");
                Box::new(|| updated.wait().unwrap_err())
            }
            _ => {
                let mode = CreateMode::Persistent;
                let create =
                    Op::Create { path: path("/a").into(), data: "".into(), mode, acl: None };
                // With an `or_else` branch, the fence becomes an extra operation, whose result is
                // removed before the caller sees it.
                let written = lock.term().txn(Txn::all([create]).or_else([]));
                Box::new(|| written.wait().unwrap_err())
            }
        };
        // The member takes calls in order, so the write has been submitted after a few of these.
        for _ in 0..5 {
            service.client().status().wait().unwrap();
        }
        drop(members);
        let error = failure();
        assert!(error.outcome_unknown(), "{call}: {error:?}");
        // A call after the stop was never submitted, so its outcome is known.
        let late = service.create("/late", "").wait().unwrap_err();
        assert!(!late.outcome_unknown(), "{late:?}");
    });
}
