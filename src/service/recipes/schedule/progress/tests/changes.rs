//! The runs that fall between two calendars (docs/design/schedules.md, "Changed times"). The parent
//! module describes the helpers.

use super::*;

fn daily_at(hour: u64) -> Schedule {
    every(1_440).offset(minutes(60 * hour))
}

/// Returns the minute of this hour on the third day. Hours from 24 on belong to the later days.
fn today(hour: u64) -> u64 {
    2 * 1_440 + 60 * hour
}

#[test]
fn a_change_reports_a_run_only_if_neither_calendar_makes_it() {
    // Each case has the hour at which the job first runs, the changes as `(new hour, hour of the
    // deployment)`, and the hour of the run that is reported as missed.
    for (first, changes, missed) in [
        (4, vec![(2, 3)], Some(2)),
        (4, vec![(2, 1)], None),
        (4, vec![(2, 5)], None),
        (2, vec![(4, 1)], None),
        (2, vec![(4, 3)], None),
        (2, vec![(4, 12)], None),
        (2, vec![(4, 1), (2, 3)], Some(2)),
        (2, vec![(14, 1), (2, 10)], Some(2)),
        // At midnight, this moves the next run from 01:00 to 23:00, which has just passed.
        (1, vec![(23, 24)], Some(23)),
        (2, vec![(6, 1), (7, 3), (2, 4)], Some(2)),
        (2, vec![(4, 1), (2, 5)], None),
        (4, vec![(2, 1), (4, 5)], None),
    ] {
        let mut job = Job::new(daily_at(first));
        for &(hour, deployed) in &changes {
            job.run_at(today(deployed));
            job.deploy(daily_at(hour), today(deployed));
        }
        job.run_at(today(48));
        let mut losses = job.entries();
        losses.retain(|(_, _, outcome)| *outcome != Done);
        let expected = missed.map(|hour| (today(hour), today(hour), Missed));
        assert_eq!(losses, Vec::from_iter(expected), "{first}, {changes:?}");
    }
}

#[test]
fn the_first_run_of_a_schedule_can_fall_between_two_calendars() {
    let mut job = Job::new(every(100));
    job.deploy(every(100).offset(minutes(90)), 601);
    job.deploy(every(100).offset(minutes(95)), 640);
    job.deploy(every(100).offset(minutes(30)), 650);
    // Each of the first three calendars is replaced before its first run. The last one is deployed
    // after its own time, 630.
    assert_eq!(job.entries(), [(630, 630, Missed)]);
}

#[test]
fn a_run_between_two_calendars_follows_the_overdue_times_through_a_failover() {
    let mut job = Job::new(daily_at(4));
    job.deploy(daily_at(2), today(3));
    // The same schedule again is a failover. The run of the second day is still overdue.
    job.deploy(daily_at(2), today(5));
    let overdue = today(4) - 1_440;
    assert_eq!(job.run_at(today(5)), [overdue]);
    assert_eq!(job.entries(), [(overdue, overdue, Done), (today(2), today(2), Missed)]);
}

#[test]
fn a_restore_does_not_hide_a_run_between_two_calendars() {
    let mut job = Job::new(daily_at(4).at_most_once());
    job.run_at(today(0));
    job.progress.note_restore(&daily_at(2).at_most_once(), ms(today(3)));
    // The first entry is that of the runs before the restore. The run at 02:00 is `Unknown` instead
    // of `Missed`, because the restore may have lost its outcome.
    assert_eq!(job.entries()[1..], [(today(2), today(2), Unknown)]);
}

#[test]
fn a_leader_whose_times_have_ended_has_other_times_than_a_schedule_that_goes_on() {
    // The *notes* of the progress list the leader's next due times. This schedule has none to list.
    let Job { schedule, progress, .. } = Job::new(Schedule::from_fn(|_| None));
    assert!(!ScheduleProgress::has_other_times(&progress.notes(), &schedule));
    assert!(ScheduleProgress::has_other_times(&progress.notes(), &every(1)));
}

#[test]
fn a_rollback_reports_every_time_since_the_last_run_unless_the_change_has_had_a_run() {
    // The first of these schedules has no run before the rollback, so 03:00 is missed on two days
    // (the hours 3 and 27). The second has a run.
    for (changed, missed) in
        [(every(100_000), Some((today(3), today(27), Missed))), (daily_at(1), None)]
    {
        let mut job = Job::new(daily_at(3));
        job.run_at(today(0));
        job.deploy(changed, today(0));
        job.run_at(today(36));
        job.deploy(daily_at(3), today(36));
        assert_eq!(job.entries().into_iter().find(|entry| entry.2 != Done), missed);
    }
}

#[test]
fn a_second_change_after_a_run_is_no_rollback() {
    let mut job = Job::new(daily_at(3));
    job.deploy(daily_at(4), 601);
    job.run_at(today(12));
    job.deploy(every(60), today(12));
    assert!(job.entries().iter().all(|entry| entry.2 == Done), "{:?}", job.entries());
}

#[test]
fn the_first_change_of_a_schedule_without_runs_is_no_rollback() {
    let mut job = Job::new(daily_at(9));
    // The job was created at 10:00, so it has had no run by 19:00. A rollback would report 13:00 of
    // this day as missed.
    job.deploy(daily_at(13), 19 * 60);
    assert_eq!(job.entries(), []);
}

#[test]
fn only_other_times_are_a_change() {
    let Job { progress, .. } = Job::new(every(10));
    assert_eq!([10, 20].map(|interval| progress.is_changed_by(&every(interval))), [false, true]);
}
