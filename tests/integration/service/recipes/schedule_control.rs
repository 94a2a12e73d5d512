//! The times of a schedule, and the commands of an operator.

use std::time::UNIX_EPOCH;

use quorate::{
    Error,
    service::{Schedule, ScheduleOutcome},
};

use super::{Log, SETTLE};
use crate::service::fixture::{SECOND, on_member_and_remote};

#[test]
fn the_times_of_a_pause_are_reported_and_can_be_run_on_request() {
    on_member_and_remote(|mut sim| {
        let runs = Log::new();
        let losses = Log::new();
        let started = runs.clone();
        let reported = losses.clone();
        let schedule = Schedule::every(SECOND).on_loss(move |entry| reported.push(entry.clone()));
        let job = move |due, _| async move { started.push(due) };
        let _call = sim.spawn(sim.service(sim.local).schedule("/job", schedule, job));
        sim.run_until(|| !runs.is_empty());

        let control = sim.service(sim.peer).schedule_control("/job");
        sim.wait(control.pause()).unwrap();
        sim.run_for(SETTLE);
        // The first due time within the pause.
        let skipped = runs.take().pop().unwrap() + SECOND;
        sim.run_for(3 * SECOND);
        assert!(runs.is_empty());
        let status = sim.wait(control.status()).unwrap();
        assert!(status.is_paused);
        assert_eq!(status.next, Some(skipped));

        sim.wait(control.resume()).unwrap();
        sim.run_until(|| !runs.is_empty() && !losses.is_empty());
        assert_eq!(losses.last().outcome, ScheduleOutcome::Paused);
        assert_eq!(losses.last().times, skipped..=runs.entries()[0] - SECOND);

        // A run cannot be requested for a time that is an hour in the future.
        let early = sim.wait(control.run(skipped + 3_600 * SECOND));
        assert!(matches!(early, Err(Error::InvalidArgument { .. })), "{early:?}");
        sim.wait(control.run(skipped)).unwrap();
        sim.run_until(|| runs.entries().contains(&skipped));
        sim.run_for(SETTLE);
        let entries = sim.wait(control.status()).unwrap().entries;
        let requested = entries.iter().find(|entry| entry.is_requested).unwrap();
        assert_eq!(requested.outcome, ScheduleOutcome::Done);
    });
}

#[test]
fn an_offset_shifts_every_due_time() {
    let schedule = Schedule::every(60 * SECOND).offset(5 * SECOND);
    // The due times are 5, 65, 125 and so on, in seconds since the epoch.
    for (after, next) in [(64, 65), (65, 125)] {
        assert_eq!(
            schedule.next_after(UNIX_EPOCH + after * SECOND),
            Some(UNIX_EPOCH + next * SECOND)
        );
    }
}

#[test]
fn the_times_of_a_function_can_end() {
    let only = UNIX_EPOCH + 60 * SECOND;
    let schedule = Schedule::from_fn(move |after| (after < only).then_some(only));
    assert_eq!(schedule.next_after(UNIX_EPOCH), Some(only));
    assert_eq!(schedule.next_after(only), None);
}

/// Other zones need a time zone database, so only unit tests use them.
#[test]
#[cfg(feature = "cron")]
fn a_cron_expression_gives_its_times_in_utc() {
    let hour = 3_600 * SECOND;
    let schedule = Schedule::cron("30 2 * * MON", "UTC").unwrap();
    // The expression means 02:30 on Mondays, and the epoch was on a Thursday.
    let first = UNIX_EPOCH + 4 * 24 * hour + 5 * hour / 2;
    assert_eq!(schedule.next_after(UNIX_EPOCH), Some(first));
    assert_eq!(schedule.next_after(first), Some(first + 7 * 24 * hour));
    for (expression, zone) in [("30 25 * * *", "UTC"), ("30 2 * * *", "Europe/Nowhere")] {
        assert!(matches!(Schedule::cron(expression, zone), Err(Error::InvalidArgument { .. })));
    }
}
