//! The barrier and the schedule, two recipes that coordinate a fleet of instances.

use std::{
    future::pending,
    time::{Duration, SystemTime},
};

use quorate::{Error, Service, service::Schedule};

use super::{Log, SETTLE};
use crate::service::fixture::{Members, SECOND, Sim, Task, on_member_and_remote};

#[test]
fn a_barrier_opens_for_all_at_once_and_counts_no_participant_twice() {
    on_member_and_remote(|mut sim| {
        let (service, other) = (sim.service_with_ttl(sim.local, 2 * SECOND), sim.service(sim.peer));
        let mut rounds = Vec::new();
        for loses_session in [false, true] {
            // A wait that is cancelled and repeated, as in a `select!` loop.
            for millis in 0..30 {
                let cancelled = sim.spawn(service.barrier("/start", 2));
                sim.run_for(Duration::from_millis(millis));
                assert!(!cancelled.is_finished());
            }
            let first = sim.spawn(service.barrier("/start", 2));
            sim.run_for(SETTLE);
            // The partition outlasts the TTL of 2 s. The caller must then wait again in a new
            // session, and still count only once.
            if loses_session {
                sim.isolate(sim.local);
                sim.run_for(5 * SECOND);
                sim.cluster.nodes().into_iter().for_each(|node| sim.cluster.mend(sim.local, node));
                sim.run_for(5 * SECOND);
            }
            assert!(!first.is_finished());
            let round = sim.wait(other.barrier("/start", 2)).unwrap();
            assert_eq!(sim.join(first), Ok(round));
            rounds.push(round);
        }
        assert_eq!(rounds[1], rounds[0] + 1);
        let waiting = sim.spawn(service.barrier("/start", 2));
        sim.run_for(SETTLE);
        sim.wait(service.close()).unwrap();
        assert_eq!(sim.join(waiting), Err(Error::ServiceClosed));
    });
}

/// Runs a schedule that logs the seconds of its due times. The run with the index `hangs` never
/// ends.
fn run(
    sim: &mut Sim,
    service: &Service,
    schedule: Schedule,
    log: &Log<u64>,
    hangs: usize,
) -> Task<Result<(), Error>> {
    let log = log.clone();
    let job = move |due: SystemTime, _| async move {
        log.push(due.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs());
        if log.entries().len() == hangs + 1 {
            pending().await
        }
    };
    sim.spawn(service.schedule("/report", schedule, job))
}

#[test]
fn a_new_leader_continues_where_the_old_one_was_interrupted() {
    let every = || Schedule::every(SECOND);
    // `expected` has the due times in seconds from the first. The run at 2 s hangs until its leader
    // is partitioned.
    for (schedule, expected) in
        [(every(), [0, 1, 2, 2, 3, 4]), (every().at_most_once(), [0, 1, 2, 3, 4, 5])]
    {
        on_member_and_remote(|mut sim| {
            let (service, other) =
                (sim.service_with_ttl(sim.local, 3 * SECOND), sim.service(sim.peer));
            let log = Log::new();
            // The third run, with the index 2, hangs.
            let _first = run(&mut sim, &service, schedule.clone(), &log, 2);
            sim.run_until(|| log.entries().len() == 3);
            let _second = run(&mut sim, &other, schedule.clone(), &log, 2);
            sim.run_for(2 * SECOND);
            assert_eq!(log.entries().len(), 3, "runs do not overlap");
            sim.isolate(sim.local);
            sim.run_until(|| log.entries().len() >= 6);
            let seconds = log.entries();
            assert!(seconds.iter().map(|it| it - seconds[0]).take(6).eq(expected), "{seconds:?}");
        });
    }
}

#[test]
fn overdue_times_can_be_skipped_and_a_record_in_the_future_is_an_error() {
    on_member_and_remote(|mut sim| {
        let (service, log) = (sim.service(sim.local), Log::new());
        let schedule = Schedule::every(SECOND).max_delay(2 * SECOND);
        let first = run(&mut sim, &service, schedule.clone(), &log, 0);
        sim.run_for(10 * SECOND);
        drop(first);
        let second = run(&mut sim, &service, schedule.clone(), &log, 0);
        sim.run_until(|| log.entries().len() >= 2);
        // The first run has hung for about 10 s, and only times of the last 2 s may still be run.
        assert!((7..=9).contains(&(log.entries()[1] - log.entries()[0])), "{log:?}");
        drop(second);
        // `last` holds the last due time in milliseconds. A time that is over an hour ahead, and
        // cannot be set back, ends the call with a conflict.
        sim.wait(service.put("/report/last", u64::MAX.to_be_bytes().to_vec())).unwrap();
        let third = run(&mut sim, &service, schedule, &log, 0);
        assert!(matches!(sim.join(third), Err(Error::Conflict { .. })));
    });
}

#[test]
fn a_blocking_schedule_runs_until_its_service_is_closed() {
    let (_cluster, member) = Members::single();
    let (interval, mut times) = (Duration::from_millis(10), Vec::new());
    let result = member.schedule_blocking("/report", Schedule::every(interval), |due, _| {
        assert!(due <= SystemTime::now());
        times.push(due);
        if times.len() == 3 {
            // The shutdown goes on although its result is dropped.
            drop(member.close());
        }
    });
    assert_eq!(result, Err(Error::ServiceClosed));
    assert_eq!(times, [times[0], times[0] + interval, times[0] + 2 * interval]);
}
