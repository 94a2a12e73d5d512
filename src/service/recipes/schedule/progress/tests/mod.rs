//! Tests of the progress, which take the steps of a leader without its requests.
//!
//! The times in these tests are minutes since the Unix epoch, so that 600 is 10:00.
//!
//! In `next_due` and `skip_pauses`, the last two arguments are the time up to which due times are
//! too late to run, and the current time. `skip_pauses` returns whether it has passed all pauses.

mod changes;
mod clocks;
mod starts;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{
    super::{
        ScheduleOutcome::{Done, GivenUp, Missed, Paused, Unknown},
        as_millis, system_time, unix_ms,
    },
    *,
};
use crate::service::operating::RunOutcome;

const MINUTE_MS: u64 = 60_000;
/// The `ClockStep`, or change between two checks of the time, of a clock that has not jumped.
const STEADY: ClockStep = ClockStep { ms: 0, is_refutation: false, has_begun_progress: false };

/// A schedule and its progress.
struct Job {
    schedule: Schedule,
    progress: ScheduleProgress,
    /// The stat of the znode `last`.
    stat: Stat,
}

impl Job {
    /// Starts a schedule at 600.
    fn new(schedule: Schedule) -> Self {
        Self::created_at(schedule, 600)
    }

    /// Starts a schedule at 600, while the Raft leader's clock shows `created`.
    fn created_at(schedule: Schedule, created: u64) -> Self {
        let stat = Stat { ctime_ms: ms(created), ..Stat::default() };
        // New progress has no notes and no outcomes. `adopt` lists the schedule's due times in it.
        let mut progress = ScheduleProgress::new(ms(600), &stat, &[], None);
        progress.adopt(&schedule, ms(600));
        // `ScheduleProgress::new` takes version 0 for new progress, which later leaders must not
        // see.
        Self { schedule, progress, stat: Stat { version: 1, ..stat } }
    }

    /// Stores the progress with this `last`, and reads it as the next leader does. `runs` are the
    /// runs that the schedule's znodes list.
    fn reload(&mut self, last_ms: u64, runs: &[Run]) {
        let outcomes = Outcomes::parse(&self.progress.outcomes.encode());
        self.progress =
            ScheduleProgress::new(last_ms, &self.stat, &self.progress.notes(), outcomes);
        self.progress.reconcile(&self.schedule, runs);
    }

    /// Lets a new leader read the progress as it is.
    fn fail_over(&mut self) {
        self.reload(self.progress.last(), &[]);
    }

    /// Lets an instance with another `schedule` take over.
    fn deploy(&mut self, schedule: Schedule, now: u64) {
        self.schedule = schedule;
        self.fail_over();
        self.progress.adopt(&self.schedule, ms(now));
    }

    /// Runs the times that are due at `now`, and returns them.
    fn run_at(&mut self, now: u64) -> Vec<u64> {
        let Self { schedule, progress, .. } = self;
        let oldest = ms(now).saturating_sub(as_millis(schedule.max_delay));
        let mut runs = Vec::new();
        while let Some(due) = progress.next_due(schedule, oldest, ms(now)).unwrap() {
            if due > ms(now) {
                break;
            }
            if schedule.is_at_most_once {
                // An at-most-once run is *open* from its recorded start until its outcome.
                progress.open(schedule, due, ms(now));
                progress.outcomes.close(Done);
            } else {
                progress.complete(schedule, due, Done);
            }
            runs.push(due / MINUTE_MS);
        }
        runs
    }

    /// Like [`run_at`](Self::run_at), for each of the `minutes`.
    fn run_through(&mut self, minutes: RangeInclusive<u64>) -> Vec<u64> {
        minutes.flat_map(|now| self.run_at(now)).collect()
    }

    /// Ends a pause at `now`, which skips the times up to then.
    fn resume(&mut self, now: u64) {
        self.progress.skip_pause(&self.schedule, ms(now));
    }

    fn last(&self) -> u64 {
        self.progress.last() / MINUTE_MS
    }

    /// Returns the times that the stored progress lists.
    fn upcoming(&self) -> Vec<u64> {
        let times = upcoming_times(&self.progress.last().to_be_bytes(), &self.progress.notes());
        times.iter().map(|due| due / MINUTE_MS).collect()
    }

    /// Returns the first time, the last time and the outcome of each entry.
    fn entries(&self) -> Vec<(u64, u64, ScheduleOutcome)> {
        let mut entries = Vec::new();
        for entry in self.progress.outcomes.entries() {
            let (first, last) = entry.times.into_inner();
            entries.push((unix_ms(first) / MINUTE_MS, unix_ms(last) / MINUTE_MS, entry.outcome));
        }
        entries
    }
}

/// Converts minutes to milliseconds.
fn ms(minutes: u64) -> u64 {
    minutes * MINUTE_MS
}

fn minutes(count: u64) -> Duration {
    Duration::from_millis(ms(count))
}

/// Returns a schedule that is due every `interval` minutes.
fn every(interval: u64) -> Schedule {
    Schedule::every(minutes(interval))
}

/// Returns the line that a leader has stored for its attempt at the time `due`.
fn listed_run(due: u64, outcome: RunOutcome) -> Run {
    Run {
        due_ms: ms(due),
        started_ms: ms(due),
        duration: Duration::ZERO,
        outcome,
        is_requested: false,
        instance: String::new(),
        message: String::new(),
    }
}

#[test]
fn a_time_at_the_very_start_of_a_pause_still_runs() {
    let Job { schedule, mut progress, .. } = Job::new(every(10));
    let pause = ms(610)..ms(615);
    assert_eq!(progress.skip_pauses(&schedule, &[pause], 0, ms(615)), Ok(false));
    assert!(progress.is_next(ms(610)));
}

#[test]
fn a_record_lists_16_times_and_only_one_that_is_over_a_year_ahead() {
    assert_eq!(Job::new(every(1)).upcoming(), Vec::from_iter(601..=616));
    let days = |count: u64| count * 1_440;
    assert_eq!(Job::new(every(days(200))).upcoming(), [days(200), days(400)]);
}

#[test]
fn a_time_is_missed_from_its_max_delay_on() {
    let mut job = Job::new(every(10).max_delay(minutes(3)));
    assert_eq!(job.run_at(612), [610]);
    assert_eq!(job.run_at(623), [0; 0]);
    assert_eq!(job.entries(), [(610, 610, Done), (620, 620, Missed)]);

    // A call that finds nothing to run or to skip must not change the progress, because each change
    // costs a write.
    let before = job.progress.clone();
    job.run_at(629);
    assert_eq!(job.progress, before);

    assert_eq!(job.run_at(1_001), [1_000]);
    assert_eq!(job.entries()[1..], [(620, 990, Missed), (1_000, 1_000, Done)]);
}

#[test]
fn new_answers_of_a_function_replace_the_listed_times_unless_one_is_due() {
    // The listed time is 610. With the new interval of 7, the next would be 607.
    for (now, expected) in [(609, 607), (610, 610), (611, 610)] {
        let interval = Arc::new(AtomicU64::new(10));
        let setting = Arc::clone(&interval);
        let schedule = Schedule::new(move |after| after + minutes(setting.load(Ordering::Relaxed)));
        let Job { schedule, mut progress, .. } = Job::new(schedule);
        interval.store(7, Ordering::Relaxed);
        assert_eq!(progress.next_due(&schedule, 0, ms(now)), Ok(Some(ms(expected))), "at {now}");
    }
}

#[test]
fn a_function_that_stops_advancing_is_an_error_only_after_its_last_run() {
    let Job { schedule, mut progress, .. } = Job::new(Schedule::new(|_| system_time(ms(601))));
    assert_eq!(progress.next_due(&schedule, 0, ms(601)), Ok(Some(ms(601))));
    progress.complete(&schedule, ms(601), Done);
    let next = progress.next_due(&schedule, 0, ms(601));
    assert!(matches!(next, Err(Error::InvalidArgument { .. })), "{next:?}");
}

#[test]
fn a_change_keeps_the_old_times_up_to_its_moment_through_a_failover() {
    let mut job = Job::new(every(10));
    job.deploy(every(3), 620);
    job.deploy(every(3), 630);
    assert_eq!(job.run_at(630), [610, 620, 621, 624, 627, 630]);
    assert_eq!(job.entries(), [(610, 630, Done)]);
}

#[test]
fn a_change_misses_a_period_only_if_all_listed_times_are_overdue() {
    // The 16 listed times end at 760. The progress cannot tell whether the old schedule had further
    // times up to a later change, so it enters that period as missed.
    for (now, expected) in [
        (759, vec![(610, 750, Done)]),
        (760, vec![(610, 760, Done)]),
        (765, vec![(610, 760, Done), (760, 765, Missed)]),
    ] {
        let mut job = Job::new(every(10));
        job.deploy(every(7), now);
        job.fail_over();
        job.run_at(now);
        assert_eq!(job.entries(), expected, "at {now}");
        assert!(!job.progress.outcomes.has_unlisted_times);
    }

    // The 16th time counts as overdue from its own moment on. `has_unlisted_times` says that the
    // old schedule may have more overdue times than the progress lists.
    let mut job = Job::new(every(10));
    job.deploy(every(7), 760);
    assert!(job.progress.outcomes.has_unlisted_times);
}

#[test]
fn a_pause_across_a_change_skips_the_times_of_both_schedules() {
    // `last` is the latest due time in a pause until `end`. The old schedule has 610 and 620, and
    // the new one 630 and 637.
    for (end, last) in [(622, 620), (625, 620), (629, 620), (640, 637)] {
        let mut job = Job::new(every(10));
        job.deploy(every(7), 625);
        job.resume(end);
        assert_eq!(job.entries(), [(610, last, Paused)], "until {end}");
        assert_eq!(job.upcoming().len(), 16);
    }
}

#[test]
fn a_skip_within_the_old_times_of_a_change_enters_only_those() {
    let mut job = Job::new(every(10));
    job.deploy(every(7), 765);
    job.resume(625);
    assert_eq!(job.entries(), [(610, 620, Paused)]);
    assert_eq!(job.upcoming()[0], 630);
}

#[test]
fn a_change_that_a_wrong_clock_has_dated_applies_from_the_true_time() {
    let mut job = Job::new(every(10));
    // The first deployment is dated by a clock that is almost five hours ahead.
    job.deploy(every(3), 900);
    job.deploy(every(3), 615);
    assert_eq!(job.run_at(621), [610, 618, 621]);
}

#[test]
fn the_times_that_were_passed_without_outcomes_get_those_of_their_listed_runs() {
    let mut job = Job::new(every(1));
    job.run_at(601);
    let runs = [
        listed_run(601, RunOutcome::Failed),
        listed_run(604, RunOutcome::Failed),
        listed_run(604, RunOutcome::Ok),
        Run { is_requested: true, ..listed_run(605, RunOutcome::Ok) },
        listed_run(606, RunOutcome::TimedOut),
        // This time remains to be run.
        listed_run(607, RunOutcome::Failed),
    ];
    // An older release has advanced `last` to 606 and listed its runs, but stored no outcomes.
    job.reload(ms(606), &runs);
    let unknown = [(602, 603, Unknown), (605, 605, Unknown)];
    let expected =
        [(601, 601, Done), unknown[0], (604, 604, Done), unknown[1], (606, 606, GivenUp)];
    assert_eq!(job.entries(), expected);

    // A second leader does not enter the same times again.
    job.reload(ms(609), &[]);
    job.fail_over();
    assert_eq!(job.entries()[5..], [(607, 609, Unknown)]);

    // An operator sets `last` back, which removes the later outcomes.
    job.reload(ms(602), &runs);
    assert_eq!(job.entries(), [(601, 601, Done), (602, 602, Unknown)]);
}

#[test]
fn an_open_run_gets_only_the_result_of_its_own_listed_run() {
    let own = listed_run(601, RunOutcome::Ok);
    // The first three differ from the open run: in the due time, as a requested run, or by a start
    // before it was opened.
    for (run, expected) in [
        (Run { due_ms: ms(600), ..own.clone() }, Unknown),
        (Run { is_requested: true, ..own.clone() }, Unknown),
        (Run { started_ms: ms(601) - 1, ..own.clone() }, Unknown),
        (own, Done),
    ] {
        let mut job = Job::new(every(1).at_most_once());
        job.progress.open(&job.schedule, ms(601), ms(601));
        job.reload(ms(601), std::slice::from_ref(&run));
        assert_eq!(job.entries(), [(601, 601, expected)], "{run:?}");
    }
}

#[test]
fn a_skipped_time_is_given_up_if_an_earlier_leader_has_attempted_it() {
    // The earlier leader has `started` attempts at `due`. The progress has already passed 601.
    // `is_pending` is whether there are attempts at a time that remains to be run.
    for (due, started, is_pending) in [(602, 2, true), (602, 0, false), (601, 2, false)] {
        let mut job = Job::new(every(1));
        job.run_at(601);
        let count = AttemptCount { due: ms(due), started };
        assert_eq!(job.progress.inherit_attempts(count), is_pending, "{count:?}");
        // A pause that ends before the time keeps its attempts.
        job.resume(601);
        job.resume(602);
        let outcome = if is_pending { GivenUp } else { Paused };
        assert_eq!(job.entries()[1..], [(602, 602, outcome)], "{count:?}");
        assert_eq!(job.progress.outcomes.attempted, AttemptCount::default());
    }
}

#[test]
fn a_count_of_a_passed_time_does_not_replace_the_attempt_at_the_next() {
    let mut job = Job::new(every(1));
    job.progress.outcomes.attempted = AttemptCount { due: ms(601), started: 1 };
    job.progress.inherit_attempts(AttemptCount { due: ms(599), started: 1 });
    job.resume(603);
    assert_eq!(job.entries(), [(601, 601, GivenUp), (602, 603, Paused)]);
}

#[test]
fn the_skipped_times_up_to_a_restore_are_unknown() {
    // The restore at 605 may have lost the outcomes of earlier runs, which an at-most-once schedule
    // must therefore skip.
    for (schedule, next) in [(every(1), 601), (every(1).at_most_once(), 606)] {
        let mut job = Job::new(schedule);
        job.progress.note_restore(&job.schedule, ms(605));
        assert_eq!(job.progress.next_due(&job.schedule, 0, ms(605)), Ok(Some(ms(next))));
        job.resume(607);
        assert_eq!(job.entries(), [(601, 605, Unknown), (606, 607, Paused)]);
    }
}

#[test]
fn a_run_of_a_listed_time_gets_its_outcome_although_a_rewind_covers_it() {
    let mut job = Job::new(every(1));
    // The notes consist of `last`, the start and the end of the gap, the time of a change, the
    // number of rewinds, two times for each rewind, and the upcoming times. Here, one rewind omits
    // the times after 600 up to 605, and the next time is 601.
    let notes = format!("{MARKER}{0} 0 0 0 1 {0} {1} {2}", ms(600), ms(605), ms(601));
    job.progress = ScheduleProgress::new(ms(600), &job.stat, notes.as_bytes(), None);
    assert_eq!(job.run_at(601), [601]);
    assert_eq!(job.entries(), [(601, 601, Done)]);
}

#[test]
fn notes_are_ignored_unless_their_times_ascend_from_the_last_run() {
    for (times, expected) in [("6 7", &[6, 7][..]), ("5 7", &[]), ("6 6", &[]), ("7 6", &[])] {
        // The progress is at 5 ms, and has no gap, change or rewind.
        let notes = format!("{MARKER}5 0 0 0 0 {times}");
        assert_eq!(upcoming_times(&5_u64.to_be_bytes(), notes.as_bytes()), expected, "{times}");
    }
}

#[test]
fn a_next_run_counts_as_omitting_times_only_if_it_is_over_a_minute_late() {
    // The time is 600, and `next` is the first run that the progress allows. The first minute is
    // excused, because the clocks of two leaders may differ, so 602 is the first time that must
    // run.
    for (next, omits) in [(Some(601), false), (Some(602), false), (Some(603), true), (None, true)] {
        assert_eq!(
            ScheduleProgress::omits_coming_times(&every(1), next.map(ms), ms(600)),
            omits,
            "{next:?}"
        );
    }
}

#[test]
fn a_pause_waits_for_the_earlier_times_that_are_not_too_late() {
    let pauses = [ms(625)..ms(645), ms(655)..ms(665)];
    let mut job = Job::new(every(10));
    assert_eq!(job.progress.skip_pauses(&job.schedule, &pauses, ms(615), ms(670)), Ok(false));
    assert_eq!(job.upcoming()[0], 620);
    assert_eq!(job.progress.skip_pauses(&job.schedule, &pauses, ms(669), ms(670)), Ok(true));
    let expected = [(610, 620, Missed), (630, 640, Paused), (650, 650, Missed), (660, 660, Paused)];
    assert_eq!(job.entries(), expected);
}
