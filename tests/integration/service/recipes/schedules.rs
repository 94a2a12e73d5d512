//! The terms of scheduled runs, shutdowns during them, and changes of their times. The schedule is
//! at `/report`.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use quorate::{
    Error, Service,
    service::{Schedule, Term},
    tree::{Op, Txn},
};

use super::{Log, SETTLE};
use crate::service::fixture::{Access, SECOND, Sim, Task, on_member_and_remote, path};

/// Runs a schedule that logs each due time and term.
fn run(
    sim: &mut Sim,
    service: &Service,
    schedule: Schedule,
    log: &Log<(SystemTime, Term)>,
) -> Task<Result<(), Error>> {
    let log = log.clone();
    let job = move |due, term| async move { log.push((due, term)) };
    sim.spawn(service.schedule("/report", schedule, job))
}

/// Returns an at-least-once schedule and an at-most-once schedule.
fn both_modes(interval: Duration) -> [Schedule; 2] {
    [Schedule::every(interval), Schedule::every(interval).at_most_once()]
}

#[test]
fn the_term_fence_and_token_of_a_run_end_with_it() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        for schedule in both_modes(SECOND) {
            let log = Log::new();
            let _task = run(&mut sim, &service, schedule, &log);
            sim.run_until(|| log.entries().len() >= 3);
            sim.run_for(SECOND / 4);
            let runs = log.entries();
            assert!(runs.is_sorted_by(|earlier, later| earlier.1.token() < later.1.token()));
            for (_, term) in runs {
                assert!(!term.is_held());
                assert!(matches!(sim.wait(term.put("/late", "")), Err(Error::TermLost { .. })));
                let put = Txn::new(Op::Put { path: path("/late"), data: "".into() });
                sim.wait(service.txn(put.guard(term.fence()))).unwrap_err();
            }
        }
    });
}

/// The placeholder of an eviction may have no data. Neither has a candidate of release 0.3, which
/// stays in a stored tree until its session expires. `lead` stands in for them here.
#[test]
fn a_schedule_goes_on_behind_and_before_a_candidate_without_data() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let other = sim.service(sim.peer);
        let log = Log::new();
        let first = run(&mut sim, &service, Schedule::every(SECOND), &log);
        sim.run_until(|| !log.entries().is_empty());
        let ahead = sim.spawn(other.lead("/report/leader", |_| pending::<()>()));
        sim.run_for(SETTLE);
        let _second = run(&mut sim, &service, Schedule::every(SECOND), &log);
        sim.run_for(SETTLE);
        let _behind = sim.spawn(other.lead("/report/leader", |_| pending::<()>()));
        sim.run_for(3 * SECOND);

        drop(first);
        sim.run_for(SETTLE);
        let before = log.entries().len();
        sim.run_for(2 * SECOND);
        assert_eq!(log.entries().len(), before, "the candidate without data leads");
        drop(ahead);
        sim.run_until(|| log.entries().len() >= before + 3);
        let runs = log.entries();
        assert!(runs.is_sorted_by(|earlier, later| earlier.1.token() < later.1.token()));
    });
}

#[test]
fn a_shutdown_lets_a_run_finish_and_repeats_it_only_if_it_gave_up() {
    let [at_least_once, at_most_once] = both_modes(2 * SECOND);
    // Each case has a schedule, whether the job gives up on notice, and the first two runs: their
    // due times in seconds from the first, and whether they finished their work.
    let cases = [
        (at_least_once.clone(), false, vec![(0, true), (2, true)]),
        (at_most_once.clone(), false, vec![(0, true), (2, true)]),
        (at_least_once, true, vec![(0, false), (0, true)]),
        (at_most_once, true, vec![(0, false), (2, true)]),
    ];
    for (schedule, heeds_notice, expected) in cases {
        let mut sim = Sim::new(Access::Member);
        let starts = Log::new();
        let ends = Log::new();
        let start = |sim: &mut Sim, service: Service| {
            let starts = starts.clone();
            let ends = ends.clone();
            let timer = service.clone();
            let job = move |due: SystemTime, term: Term| async move {
                starts.push(due);
                timer.sleep(SECOND).await.unwrap();
                ends.push((due, !(heeds_notice && term.is_stopping())));
            };
            sim.spawn(service.schedule("/report", schedule.clone(), job))
        };
        let leaving = sim.service(sim.local);
        let staying = sim.service(sim.peer);
        let call = start(&mut sim, leaving.clone());
        sim.run_until(|| starts.entries().len() == 1);
        let _other = start(&mut sim, staying);
        sim.wait(leaving.close()).unwrap();
        assert_eq!(sim.join(call), Err(Error::ServiceClosed));
        sim.run_until(|| ends.entries().len() == 2);
        let seconds = |due: SystemTime| due.duration_since(starts.entries()[0]).unwrap().as_secs();
        let ends = ends.entries().into_iter().map(|(due, is_done)| (seconds(due), is_done));
        assert_eq!(ends.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_shutdown_during_the_record_leaves_the_time_to_the_next_leader() {
    // Each commit to disk takes 50 ms.
    let mut sim = Sim::built(Access::Member, |builder| builder.commit_latency(SECOND / 20));
    let leaving = sim.service(sim.local);
    let staying = sim.service(sim.peer);
    let schedule = Schedule::every(2 * SECOND).at_most_once();
    let log = Log::new();
    let _call = run(&mut sim, &leaving, schedule.clone(), &log);
    sim.run_until(|| log.entries().len() == 1);
    let due = log.take()[0].0 + 2 * SECOND;
    // An at-most-once run is recorded in the tree before it starts. 20 ms after the due time, that
    // write is still being committed.
    sim.run_until(|| leaving.system_time() >= due + SECOND / 50);
    sim.wait(leaving.close()).unwrap();
    assert!(log.entries().is_empty(), "a run has begun during the shutdown");
    let _next = run(&mut sim, &staying, schedule, &log);
    sim.run_until(|| !log.entries().is_empty());
    assert_eq!(log.entries()[0].0, due);
}

#[test]
fn a_run_that_ignores_its_notice_does_not_hold_up_the_shutdown() {
    let mut sim = Sim::new(Access::Member);
    let service = sim.service(sim.local);
    let terms = Log::new();
    let log = terms.clone();
    let job = move |_, term| {
        log.push(term);
        pending::<()>()
    };
    let call = sim.spawn(service.schedule("/report", Schedule::every(SECOND), job));
    sim.run_until(|| terms.entries().len() == 1);
    // The notice lasts for 5 s.
    let closed = service.close();
    sim.run_for(4 * SECOND);
    let term: &Term = &terms.entries()[0];
    assert!(term.is_stopping() && term.is_held());
    sim.run_for(2 * SECOND);
    assert!(closed.is_done());
    assert_eq!(sim.join(call), Err(Error::ServiceClosed));
}

#[test]
fn new_times_apply_from_the_change_and_overdue_old_ones_are_still_run() {
    let mut sim = Sim::new(Access::Member);
    let service = sim.service(sim.local);
    let log = Log::new();
    let old = run(&mut sim, &service, Schedule::every(8 * SECOND), &log);
    sim.run_until(|| log.entries().len() == 1);
    let last = log.take()[0].0;
    let seconds = |log: &Log<(SystemTime, Term)>| -> Vec<u64> {
        log.take().iter().map(|(due, _)| due.duration_since(last).unwrap().as_secs()).collect()
    };
    // All times count from that first run. The interval changes to 2 s at 4.25 s, and to 1 s at
    // 10.25 s.
    sim.run_for(4 * SECOND + SECOND / 4);
    drop(old);
    // The first leader with the new times ends before any of them is due.
    let brief = run(&mut sim, &service, Schedule::every(2 * SECOND), &log);
    sim.run_for(SECOND);
    drop(brief);
    assert_eq!(seconds(&log), [0; 0]);
    sim.run_for(5 * SECOND);
    let _new = run(&mut sim, &service, Schedule::every(SECOND), &log);
    sim.run_for(2 * SECOND);
    // 6, 8 and 10 are overdue times of the second interval, and the third applies after them.
    assert_eq!(seconds(&log), [6, 8, 10, 11, 12]);
}

#[test]
fn a_second_failover_keeps_the_time_of_a_change() {
    let mut sim = Sim::new(Access::Member);
    let service = sim.service(sim.local);
    let log = Log::new();
    let old = run(&mut sim, &service, Schedule::every(4 * SECOND), &log);
    sim.run_until(|| log.entries().len() == 1);
    sim.run_for(SECOND / 4);
    drop(old);
    sim.run_for(5 * SECOND);
    // This leader changes the interval at 5.25 s. It hangs in the overdue run of the old schedule,
    // that of 4 s, and ends there.
    let stuck =
        sim.spawn(service.schedule("/report", Schedule::every(SECOND), |_, _| pending::<()>()));
    sim.run_for(3 * SECOND);
    drop(stuck);
    let _new = run(&mut sim, &service, Schedule::every(SECOND), &log);
    sim.run_for(SECOND + SECOND / 4);
    // The interval changed just after 5 s, so the new times start at 6 s.
    assert_eq!(seconds_since_first(&log), [0, 4, 6, 7, 8, 9]);
}

#[test]
fn new_answers_of_the_function_apply_after_the_next_run() {
    let mut sim = Sim::new(Access::Member);
    let service = sim.service(sim.local);
    let interval = Arc::new(AtomicU64::new(4));
    let setting = Arc::clone(&interval);
    let schedule =
        Schedule::new(move |after| after + Duration::from_secs(setting.load(Ordering::Relaxed)));
    let log = Log::new();
    let _task = run(&mut sim, &service, schedule, &log);
    sim.run_until(|| log.entries().len() == 1);
    sim.run_for(SECOND);
    interval.store(1, Ordering::Relaxed);
    sim.run_until(|| log.entries().len() == 4);
    // The time 4 s was computed before the interval changed to 1 s.
    assert_eq!(seconds_since_first(&log), [0, 4, 5, 6]);
}

fn seconds_since_first(log: &Log<(SystemTime, Term)>) -> Vec<u64> {
    let runs = log.entries();
    runs.iter().map(|(due, _)| due.duration_since(runs[0].0).unwrap().as_secs()).collect()
}
