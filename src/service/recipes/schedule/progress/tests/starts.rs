//! Progress that starts before its creation, because of a downtime or `look_back`
//! (docs/design/schedules.md, "Without a position"). The parent module describes the helpers.

use super::*;

impl Job {
    /// Starts a schedule at 600, and lets a second leader check it against a confirmed clock. If
    /// the previous tree was lost, the downtime lasts from `lost_since` to 600.
    fn after_loss(schedule: Schedule, lost_since: Option<u64>) -> Self {
        let mut job = Self::new(schedule);
        let downtime =
            lost_since.map(|since| Downtime { since: minutes(since), until: minutes(600) });
        job.progress.begin(&job.schedule, downtime, ms(600));
        job.fail_over();
        assert!(!job.progress.correct(&job.schedule, ms(600), STEADY, true));
        job
    }
}

#[test]
fn a_new_record_runs_the_times_that_it_looks_back_on_and_reports_the_rest_of_a_downtime() {
    let plain = every(10).offset(minutes(5));
    let looking = plain.clone().look_back(minutes(20));
    let limited = looking.clone().max_delay(minutes(10));
    let once = looking.clone().at_most_once();
    // The times end in 5, so none is lost in a downtime that follows 595. A downtime from 9,000 on
    // comes from a clock that was ahead. A time before the start that is not run is `Unknown`,
    // because a lost cluster may have run it. For the same reason, an at-most-once schedule runs no
    // such time.
    for (schedule, lost_since, expected) in [
        (&plain, None, vec![]),
        (&plain, Some(595), vec![]),
        (&plain, Some(9_000), vec![]),
        (&plain, Some(560), vec![(565, 595, Unknown)]),
        (&looking, None, vec![(585, 595, Done)]),
        (&looking, Some(590), vec![(585, 595, Done)]),
        (&looking, Some(560), vec![(565, 575, Unknown), (585, 595, Done)]),
        (&limited, None, vec![(585, 585, Unknown), (595, 595, Done)]),
        (&once, None, vec![(585, 595, Unknown)]),
        (&once, Some(560), vec![(565, 595, Unknown)]),
    ] {
        let mut job = Job::after_loss(schedule.clone(), lost_since);
        job.run_at(600);
        assert_eq!(job.entries(), expected, "{schedule:?}, {lost_since:?}");
        assert_eq!(job.run_at(605), [605]);
    }
}

#[test]
fn an_at_most_once_schedule_allows_for_a_minute_between_the_clocks_of_two_clusters() {
    // The lost cluster's clock was ahead, so it may have run times after 600. Only the first minute
    // is given up, however far ahead it was.
    for lost_since in [601, 9_000] {
        let mut job = Job::after_loss(every(1).at_most_once(), Some(lost_since));
        // A clock at 590 must not set the progress back into the times of the lost cluster.
        job.progress.correct(&job.schedule, ms(590), STEADY, true);
        assert_eq!(job.run_at(602), [602]);
        assert_eq!(job.entries(), [(601, 601, Unknown), (602, 602, Done)]);
    }
}

#[test]
fn a_call_that_has_waited_since_the_previous_cluster_does_not_repeat_its_runs() {
    for schedule in [every(1), every(1).at_most_once()] {
        let mut job = Job::new(schedule);
        // The call began at 600, and the previous cluster has run the schedule until 603.
        let downtime = Downtime { since: minutes(603), until: minutes(605) };
        job.progress.begin(&job.schedule, Some(downtime), ms(606));
        assert_eq!(job.run_at(606), [606]);
        assert_eq!(job.entries(), [(604, 605, Unknown), (606, 606, Done)]);
    }
}

#[test]
fn an_at_most_once_schedule_is_set_back_only_into_the_downtime() {
    // The downtime begins at 560, but the lost cluster may have run the minute after that too. The
    // progress can therefore go back to 570, but stays at 600 for a clock at 560. `expected` is the
    // progress's last time.
    for (now, expected) in [(570, 570), (560, 600)] {
        let mut job = Job::after_loss(every(1).at_most_once(), Some(560));
        job.progress.correct(&job.schedule, ms(now), STEADY, true);
        assert_eq!(job.last(), expected);
    }
}

#[test]
fn a_record_that_is_set_back_to_before_its_creation_stays_there_through_a_failover() {
    for schedule in [every(1), every(1).at_most_once()] {
        let mut job = Job::new(schedule);
        // An operator overwrites the progress's last time.
        job.reload(ms(590), &[]);
        job.run_at(592);
        job.fail_over();
        job.progress.correct(&job.schedule, ms(601), STEADY, true);
        assert_eq!(job.run_at(601), Vec::from_iter(593..=601));
    }
}
