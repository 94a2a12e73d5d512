//! Calls that wait or are cancelled while nothing commits (docs/design/service.md, "Cancelled
//! calls"). tests/outage.rs measures the cost of all calls together.
//!
//! A call that is cancelled before its request was sent must cost nothing further. A session sends
//! the znodes of at most 512 locks during an outage, and the write queue has at most 1,024 writes
//! in flight. The 600 locks and the 1,100 deletes below exceed these limits, so that later calls
//! stay unsent.

use testkit::log::LogCapture;

use super::{fixtures::children, *};

/// Returns a service whose session outlasts the outage that has just begun.
fn cut_off() -> (Fleet, Service) {
    let mut fleet = Fleet::of(Cluster::builder());
    let service = Service::with_ttl(fleet.client(0), 600 * SECOND);
    fleet.wait(service.put("/workers", "")).unwrap();
    fleet.isolate(0);
    fleet.run_for(SECOND);
    (fleet, service)
}

/// Ends the outage, and waits until the service has worked off its calls.
fn heal(fleet: &mut Fleet, service: &Service) {
    fleet.cluster.heal();
    fleet.wait(service.with_lock("/live", |_| async {})).unwrap();
    fleet.run_for(SECOND);
}

#[test]
fn only_the_locks_that_were_sent_are_written_and_a_waiting_caller_gets_its_lock() {
    let (mut fleet, service) = cut_off();
    let locks = (0..600).map(|order| service.lock(format!("/orders/{order}")));
    let mut calls: Vec<_> = locks.map(|lock| fleet.spawn(lock.acquire())).collect();
    fleet.run_for(PROMPT);
    let last = calls.pop().unwrap();
    drop(calls);
    heal(&mut fleet, &service);
    assert!(last.take().is_ok());
    // About 512 locks were sent, and each of those may have left its parent behind. The others of
    // the 600 have written nothing, except for the last. The first lock was sent, so its contender
    // must have been deleted again.
    assert!(children(&fleet, "/orders") < 550);
    assert_eq!(children(&fleet, "/orders/0"), 0);
}

#[test]
fn held_locks_do_not_count_against_the_limit_of_those_that_are_being_sent() {
    let mut fleet = fixtures::sole_member();
    let service = Service::with_ttl(fleet.client(0), 600 * SECOND);
    let locks = (0..600).map(|order| service.lock(format!("/orders/{order}")));
    let calls: Vec<_> = locks.map(|lock| fleet.spawn(lock.acquire())).collect();
    fleet.run_for(5 * SECOND);
    assert_eq!(children(&fleet, "/orders"), 600);
    for call in calls {
        assert!(call.take().is_ok());
    }
}

#[test]
fn a_withdrawn_registration_leaves_no_deletion_behind() {
    // The number of writes must be the same without registrations, and with 50 that are dropped
    // before they are sent.
    let [without, with] = [0, 50].map(|count| {
        let (mut fleet, service) = cut_off();
        (0..1_100).for_each(|_| drop(service.delete("/absent")));
        let registrations: Vec<_> = (0..count).map(|_| service.register("/workers", "")).collect();
        fleet.run_for(PROMPT);
        drop(registrations);
        fleet.run_for(PROMPT);
        heal(&mut fleet, &service);
        fixtures::writes(&service)
    });
    assert_eq!(with, without);
}

#[test]
fn claims_and_registrations_are_undone_if_they_were_sent_and_withdrawn_if_not() {
    for is_window_full in [false, true] {
        let (mut fleet, service) = cut_off();
        if is_window_full {
            (0..1_100).for_each(|_| drop(service.delete("/absent")));
        }
        let permit = fleet.spawn(service.semaphore("/permits", 1).acquire());
        let registration = service.register("/workers", "me");
        fleet.run_for(PROMPT);
        drop((permit, registration));
        fleet.run_for(PROMPT);
        heal(&mut fleet, &service);
        assert_eq!(children(&fleet, "/workers") + children(&fleet, "/permits/leases"), 0);
        assert_eq!(fleet.wait(service.get("/permits")).unwrap().is_none(), is_window_full);
    }
}

#[test]
fn calls_that_begin_with_a_read_write_nothing_after_their_callers_have_left() {
    let (mut fleet, service) = cut_off();
    let before = fixtures::writes(&service);
    let calls = (
        fleet.spawn(service.barrier("/barrier", 2)),
        fleet.spawn(service.ids("/ids", 10).next()),
        service.grant_lease(10 * SECOND),
    );
    fleet.run_for(PROMPT);
    drop(calls);
    fleet.cluster.heal();
    fleet.wait(service.ready()).unwrap();
    fleet.run_for(SECOND);
    assert_eq!(fixtures::writes(&service), before);
}

#[test]
fn the_log_names_a_few_locks_each_minute_in_turn_and_always_the_election() {
    let (mut fleet, service) = cut_off();
    let log = LogCapture::default();
    service.client().shared().set_logger(log.logger());
    let locks = (0..15).map(|order| service.lock(format!("/orders/{order}/lock")));
    let _calls: Vec<_> = locks.map(|lock| fleet.spawn(lock.acquire())).collect();
    let _leader = fleet.lead(&service, "/leader", &Log::new());
    let count = |text: &str| log.text().matches(text).count();
    // The log warns of at most ten waiting locks a minute. Each row has the number of reports so
    // far, the seconds to run, and the total of locks that have been named. Each report also names
    // the election, and says that more locks are waiting.
    for (minutes, wait, named) in [(1, 20, 10), (2, 60, 15)] {
        fleet.run_for(wait * SECOND);
        assert_eq!(count("path=/orders"), named);
        assert_eq!([count("path=/leader"), count("than the log names")], [minutes; 2]);
    }
    assert!((0..15).all(|order| count(&format!("/orders/{order}/")) > 0));
}

#[test]
fn a_new_schedule_counts_from_its_call_even_if_its_first_requests_time_out() {
    let (mut fleet, service) = cut_off();
    let called_at = service.system_time();
    let runs = Log::new();
    let started = runs.clone();
    let times = crate::service::Schedule::every(5 * SECOND);
    let _call = fleet.spawn(service.schedule("/job", times, move |due, _| {
        started.push(due);
        async {}
    }));
    // The outage outlasts two request timeouts.
    fleet.run_for(22 * SECOND);
    fleet.cluster.heal();
    fleet.until(|| !runs.is_empty());
    assert!((called_at..=called_at + 5 * SECOND).contains(&runs.entries()[0]));
}
