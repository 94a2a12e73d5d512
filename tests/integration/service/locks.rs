//! A lock call reports a missing permission or an expired lease, and never a false success.
//!
//! The tests of permissions use a real member, and the others a `Sim`. A job that must block past
//! its lease runs the simulator itself, inside one poll. It shares the `Sim` with the test through
//! a `RefCell`.

use std::{
    cell::{Cell, RefCell},
    future::ready,
};

use quorate::{
    Consistency,
    client::{Completion, Error},
    service::{Service, Term},
    tree::{CreateMode, Identities, List, OpError, Rights},
};
use testkit::executor::Polled;

use super::fixture::{
    Access, JobKind, LONG_TTL, Members, SECOND, Sim, acl_without, concurrently, connect,
    on_member_and_remote, path, wait_until,
};

/// The outcome of a job whose lock path lacks a permission.
struct JobOutcome {
    denied_right: Option<Rights>,
    has_run: bool,
}

/// Runs each kind of job on a member and on a remote client, without the permission `right`.
/// `check` gets the outcome, and a function that counts the znodes in the lock's queue.
fn run_without(right: Rights, check: impl Fn(JobOutcome, &dyn Fn() -> usize) + Sync) {
    let (_cluster, member) = Members::single();
    let cases =
        [Access::Member, Access::Remote].map(|access| JobKind::ALL.map(|job| (access, job)));
    concurrently(cases.concat(), |(access, job)| {
        let service = match access {
            Access::Member => Service::with_ttl(member.client().clone(), LONG_TTL),
            Access::Remote => connect(&member),
        };
        let lock = path(&format!("/{access:?}-{job:?}"));
        member.put(&lock, "").wait().unwrap();
        member.client().set_acl(&lock, acl_without(right), None).wait().unwrap();
        let has_run = Cell::new(false);
        let error = job.run(&service, lock.as_str(), |_| has_run.set(true)).err();
        let denied_right = error.map(|error| {
            assert!(!error.is_transient());
            denied_right(&error).unwrap_or_else(|| panic!("{error}"))
        });
        let admin = member.client().with_identities(Identities::superuser());
        let contenders = || {
            let page = admin.list(List::of(lock.clone()), Consistency::Linearizable);
            page.wait().unwrap().children.len()
        };
        check(JobOutcome { denied_right, has_run: has_run.get() }, &contenders);
    });
}

fn denied_right(error: &Error) -> Option<Rights> {
    let cause = match error.op()? {
        OpError::InTxn { cause, .. } => cause,
        cause => cause,
    };
    match cause {
        OpError::NoAuth { right, .. } => Some(*right),
        _ => None,
    }
}

#[test]
fn a_lock_is_released_without_the_permission_to_delete() {
    run_without(Rights::DELETE, |outcome, contenders| {
        assert!(outcome.has_run && outcome.denied_right.is_none());
        assert_eq!(contenders(), 0);
    });
}

#[test]
fn a_lock_that_cannot_be_read_reports_the_permission_and_leaves_no_znode() {
    run_without(Rights::READ, |outcome, contenders| {
        assert!(!outcome.has_run && outcome.denied_right == Some(Rights::READ));
        wait_until(|| contenders() == 0);
    });
}

#[test]
fn a_lock_that_cannot_be_created_reports_the_permission() {
    run_without(Rights::CREATE, |outcome, contenders| {
        assert!(!outcome.has_run && outcome.denied_right == Some(Rights::CREATE));
        assert_eq!(contenders(), 0);
    });
}

/// Runs `future` for up to a virtual minute, leaving `sim` unborrowed during its polls.
pub(super) fn wait_unborrowed<T>(sim: &RefCell<Sim>, future: impl Future<Output = T>) -> T {
    let mut future = Polled::new(future);
    for _ in 0..6_000 {
        if let Some(output) = future.try_finish() {
            return output;
        }
        sim.borrow_mut().run_for(SECOND / 100);
    }
    panic!("the future did not complete");
}

/// Lets the lease of `term` run out without yielding to the executor.
fn overrun(sim: &RefCell<Sim>, term: &Term) {
    let mut sim = sim.borrow_mut();
    assert!(term.is_held());
    sim.lose_quorum();
    // The callers have a TTL of 3 s.
    sim.run_for(4 * SECOND);
    sim.cluster.heal();
}

#[test]
fn work_that_overruns_its_lease_in_its_last_poll_fails() {
    on_member_and_remote(|sim| {
        let service = sim.service_with_ttl(sim.local, 3 * SECOND);
        let sim = &RefCell::new(sim);
        let work = service.with_lock("/lock", async |term| overrun(sim, &term));
        assert_eq!(wait_unborrowed(sim, work), Err(Error::LockLost));
        let again = service.with_lock("/lock", |_| ready(()));
        assert_eq!(wait_unborrowed(sim, again), Ok(()));
    });
}

#[test]
fn a_leader_that_overruns_its_lease_in_its_last_poll_runs_again() {
    on_member_and_remote(|sim| {
        let service = sim.service_with_ttl(sim.local, 3 * SECOND);
        let sim = &RefCell::new(sim);
        let runs = &Cell::new(0);
        let job = service.lead("/leader", |term| async move {
            if runs.replace(runs.get() + 1) == 0 {
                overrun(sim, &term);
            }
            Ok::<_, quorate::Error>(runs.get())
        });
        // The output is that of the second run.
        assert_eq!(wait_unborrowed(sim, job), Ok(2));
    });
}

#[test]
fn every_call_ends_in_time_without_a_majority() {
    let mut sim = Sim::new(Access::Member);
    let ttl = 5 * SECOND;
    let client = sim.cluster.client(sim.local).unwrap();
    let sessions = [(); 2].map(|()| sim.wait(client.open_session(ttl)).unwrap());
    let services = [(); 3].map(|()| sim.service_with_ttl(sim.local, ttl));
    let lock = sim.wait(services[0].lock("/lock").acquire()).unwrap();
    let leader = sim.wait(services[1].join_election("/leader", "me")).unwrap();
    let chief = sim.wait(services[2].join_election("/chief", "me")).unwrap();
    let term = chief.term().unwrap();
    // A release follows the earlier writes of its service, which include its own record.
    sim.run_for(3 * SECOND);
    sim.lose_quorum();
    sim.run_for(SECOND);
    let closing = sessions[0].clone();
    let path = path("/x");
    let mut calls = [
        ("HeldLock::release", taken(lock.release())),
        ("Candidate::resign", taken(leader.resign())),
        ("Term::put", taken(term.put(&path, "still me"))),
        ("Session::close", taken(closing.close())),
        ("Session::create", taken(sessions[1].create(&path, "", CreateMode::Persistent))),
        ("Session::grant_lease", taken(sessions[1].grant_lease(ttl))),
        ("Client::set", taken(client.set(&path, "", None))),
        ("Client::open_session", taken(client.open_session(ttl))),
    ];
    // This is the request timeout of 10 s, plus a tenth.
    sim.run_for(11 * SECOND);
    let late = calls.iter_mut().filter_map(|(name, done)| (!done()).then_some(*name));
    assert_eq!(late.collect::<Vec<_>>(), [""; 0], "these have no response");
}

/// Returns a function that tells whether the call has completed, whatever its type of result.
fn taken<T: 'static>(answer: Completion<T>) -> Box<dyn FnMut() -> bool> {
    Box::new(move || answer.is_done())
}

#[test]
fn a_recipe_on_a_reserved_path_fails_instead_of_waiting() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        for path in ["/quorate/my-lock", "/quorate/stopping"] {
            let results = [
                sim.wait(service.with_lock(path, |_| ready(()))),
                sim.wait(service.lead(path, |_| ready(()))),
                sim.wait(service.semaphore(format!("{path}/nested"), 2).run(|_| ready(()))),
            ];
            for error in results.map(Result::unwrap_err) {
                assert!(!error.is_transient() && error.to_string().contains("reserved"), "{error}");
            }
        }
    });
}
