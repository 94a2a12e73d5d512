//! The corrections of the progress after a wrong clock (docs/design/schedules.md, "Clocks"). The
//! parent module describes the helpers.

use super::*;

/// The minutes of a year, the longest jump that a schedule attributes to a suspended machine.
const YEAR: u64 = 366 * 1_440;

impl Job {
    /// Starts a schedule that runs until 602, leaps to 620, and runs by that clock until `reached`.
    fn after_leap(schedule: Schedule, reached: u64) -> Self {
        let mut job = Self::new(schedule);
        job.run_through(601..=602);
        job.correct(620, STEADY, false);
        job.run_through(620..=reached);
        job
    }

    /// Lets a new leader, whose clock has jumped by `step` and shows `now`, correct the progress.
    /// Returns whether that has skipped a period.
    fn correct(&mut self, now: u64, step: ClockStep, is_confirmed: bool) -> bool {
        self.fail_over();
        self.progress.correct(&self.schedule, ms(now), step, is_confirmed)
    }

    /// Returns whether a clock that shows `now` sets the progress back.
    fn sets_back(&mut self, now: u64, is_confirmed: bool) -> bool {
        assert!(now < self.last());
        self.correct(now, STEADY, is_confirmed);
        self.last() == now
    }
}

/// Returns a schedule that runs at most once each minute, and skips the times of a leap.
fn punctual() -> Schedule {
    every(1).at_most_once().max_delay(minutes(1))
}

/// Returns the step of a clock that has jumped forward by this many minutes.
fn step_of(minutes: u64) -> ClockStep {
    ClockStep { ms: ms(minutes), ..STEADY }
}

#[test]
fn a_record_is_surprising_only_if_it_is_off_by_over_a_minute() {
    let Job { schedule, progress, .. } = Job::new(every(10));
    // The progress is at 600, and its next due time is 610.
    for (now, expected) in
        [(ms(599) - 1, true), (ms(599), false), (ms(611), false), (ms(611) + 1, true)]
    {
        assert_eq!(progress.is_surprising(&schedule, now), expected, "at {now} ms");
    }
}

#[test]
fn a_lead_is_excessive_only_beyond_an_hour() {
    // The *lead* is the time by which the progress, at 600, is ahead of the clock.
    let progress = Job::new(every(1)).progress;
    assert_eq!(progress.too_far_ahead_by(ms(540)), None);
    assert_eq!(progress.too_far_ahead_by(ms(540) - 1), Some(ms(60) + 1));
}

#[test]
fn a_record_is_set_back_only_with_evidence_and_if_that_repeats_no_at_most_once_run() {
    // The schedule has leapt from 602 to 620, and has run until `reached`. `expected` says whether
    // a clock that shows `now` sets it back, for an at-least-once and for an at-most-once schedule.
    for (reached, now, is_confirmed, expected) in [
        // One clock can undo a leap of the last hour.
        (625, 610, false, [true, true]),
        (690, 610, false, [false, false]),
        (690, 610, true, [true, true]),
        // The times before and after the leap have run.
        (625, 590, false, [false, false]),
        (625, 590, true, [true, false]),
        (625, 622, false, [false, false]),
        (625, 622, true, [true, false]),
    ] {
        let results = [every(1), punctual()]
            .map(|schedule| Job::after_leap(schedule, reached).sets_back(now, is_confirmed));
        assert_eq!(results, expected, "from {reached} to {now}, confirmed: {is_confirmed}");
    }
}

#[test]
fn an_at_most_once_schedule_that_has_caught_up_with_a_leap_is_not_set_back() {
    assert!(!Job::after_leap(every(1).at_most_once(), 625).sets_back(610, true));
}

#[test]
fn a_new_schedule_is_set_back_to_any_time_unless_a_restore_may_have_lost_its_runs() {
    for is_restored in [false, true] {
        let mut job = Job::new(punctual());
        if is_restored {
            job.progress.note_restore(&job.schedule, ms(605));
        }
        assert_eq!(job.sets_back(100, true), !is_restored);
    }
}

#[test]
fn a_record_that_is_too_far_ahead_for_a_clock_is_not_set_back() {
    // The limit is 1,000 years (`AHEAD_MAX_MS`).
    for (years, expected) in [(999, true), (1_001, false)] {
        let mut job = Job::new(every(1));
        job.reload(ms(years * YEAR), &[]);
        assert_eq!(job.sets_back(600, true), expected, "{years} years");
    }
}

#[test]
fn an_at_most_once_schedule_that_is_set_back_omits_exactly_its_early_runs() {
    let mut job = Job::after_leap(punctual(), 625);
    assert!(job.sets_back(610, false));
    assert_eq!(job.entries(), [(601, 602, Done), (603, 610, Missed)]);
    assert_eq!(job.run_through(611..=612), [611, 612]);
    job.fail_over();
    assert_eq!(job.run_through(613..=627), [613, 614, 615, 616, 617, 618, 619, 626, 627]);
    assert_eq!(job.entries()[2..], [(611, 619, Done), (620, 625, Unknown), (626, 627, Done)]);
}

#[test]
fn a_pause_does_not_claim_that_early_runs_have_not_taken_place() {
    let mut job = Job::after_leap(punctual(), 625);
    assert!(job.sets_back(610, false));
    job.resume(630);
    assert_eq!(job.entries()[2..], [(611, 619, Paused), (620, 625, Unknown), (626, 630, Paused)]);
}

#[test]
fn an_at_least_once_schedule_does_not_claim_that_its_skipped_early_runs_have_not_taken_place() {
    for skipped in [Paused, Missed] {
        let mut job = Job::after_leap(every(1), 625);
        assert!(job.sets_back(610, false));
        job.fail_over();
        if skipped == Paused {
            job.resume(630);
        } else {
            // The arguments are the newest time that is too late to run, and the current time.
            job.progress.next_due(&job.schedule, ms(630), ms(631)).unwrap();
        }
        assert_eq!(job.entries(), [(601, 610, Done), (611, 625, Unknown), (626, 630, skipped)]);
    }
}

#[test]
fn an_at_least_once_schedule_that_is_set_back_repeats_its_early_runs() {
    let mut job = Job::after_leap(every(1), 625);
    assert!(job.sets_back(610, false));
    assert_eq!(job.run_at(626), Vec::from_iter(611..=626));
    assert_eq!(job.entries(), [(601, 626, Done)]);
}

#[test]
fn a_second_rewind_reaches_only_the_part_of_the_gap_that_has_not_run() {
    // After the first rewind, the gap is 602 to 610. 612 has run since, and 601 before the leap.
    for (now, expected) in [(605, true), (612, false), (601, false)] {
        let mut job = Job::after_leap(punctual(), 625);
        assert!(job.sets_back(610, false));
        job.run_through(611..=615);
        assert_eq!(job.sets_back(now, true), expected, "to {now}");
    }
}

#[test]
fn skips_without_a_run_between_them_are_one_gap_and_a_short_one_does_not_replace_it() {
    let mut job = Job::new(punctual());
    job.run_at(601);
    job.resume(610);
    job.resume(620);
    job.run_at(621);
    // The two pauses have made one gap from 601 to 620. This skip of a second is no leap.
    job.progress.skip_pause(&job.schedule, ms(621) + 1_000);
    for now in [615, 605] {
        assert!(job.sets_back(now, false), "to {now}");
    }
}

/// A *change* replaces the due times with those of another schedule, from the time of its
/// deployment on. After the rewind, the new schedule applies from 610 instead of 627.
#[test]
fn a_rewind_ends_a_change_that_the_wrong_clock_has_dated() {
    let mut job = Job::after_leap(every(1), 625);
    job.deploy(every(7), 627);
    assert!(job.sets_back(610, false));
    assert_eq!(job.run_at(630), [616, 623, 630]);
}

#[test]
fn a_change_applies_from_its_own_moment_although_an_earlier_one_is_recent() {
    let mut job = Job::new(every(10));
    job.deploy(every(3), 605);
    job.deploy(every(7), 610);
    assert_eq!(job.run_at(616), [606, 609, 616]);
}

#[test]
fn an_at_most_once_schedule_keeps_16_periods_of_early_runs() {
    let mut job = Job::new(punctual());
    for leap in 1..=17 {
        // Each leap is shorter than the one before, so its early run is a period of its own.
        let early = 2_000 - 10 * leap;
        assert_eq!(job.run_at(early), [early]);
        assert_eq!(job.sets_back(600 + leap, true), leap <= 16, "leap {leap}");
    }
    // 1,840 has run early, and is omitted.
    job.fail_over();
    assert_eq!(job.run_through(1_839..=1_841), [1_839, 1_841]);
}

#[test]
fn the_periods_of_early_runs_that_have_passed_do_not_count_towards_the_limit() {
    let mut job = Job::new(punctual());
    // These are 20 rewinds, more than the limit of 16. The schedule passes each before the next.
    for start in (600..800).step_by(10) {
        job.run_at(start + 5);
        assert!(job.sets_back(start + 2, true), "at {start}");
        job.run_through(start + 3..=start + 10);
    }
}

#[test]
fn a_clock_that_jumps_forward_again_returns_the_schedule_to_where_it_was() {
    // The progress is set back from 625 to `back_to`. The clock then jumps by `step` minutes, and
    // shows `now`. `skipped` is the time to which the progress then skips, and the outcome of that
    // period.
    for (schedule, back_to, now, step, skipped) in [
        (every(1), 605, 630, 25, Some((625, Unknown))),
        (punctual(), 605, 630, 25, Some((619, Missed))),
        // After an outage, the times of the gap must still be run.
        (every(1), 605, 630, 0, None),
        // The clock has not come as far as the progress had.
        (every(1), 605, 615, 10, None),
        // All times after this rewind have run before, because it has left no gap.
        (every(1), 590, 630, 0, Some((625, Unknown))),
        (every(1), 622, 630, 0, Some((625, Unknown))),
    ] {
        let mut job = Job::after_leap(schedule, 625);
        assert!(job.sets_back(back_to, true));
        let case = format!("from {back_to} to {now} with a step of {step}");
        assert_eq!(job.correct(now, step_of(step), false), skipped.is_some(), "{case}");
        assert_eq!(job.last(), skipped.map_or(back_to, |(last, _)| last), "{case}");
        if let Some((last, outcome)) = skipped {
            let (_, newest_last, newest_outcome) = job.entries().pop().unwrap();
            assert_eq!((newest_last, newest_outcome), (last, outcome), "{case}");
        }
    }
}

#[test]
fn a_schedule_that_began_on_a_slow_clock_skips_the_step_of_that_clock_only_with_evidence() {
    // `own` is a step of the clock on which the progress began. If it is `refuted`, other machines
    // have also outvoted the time before the step. The schedule has run until `reached`, and
    // `expected` is the progress's last time after the correction.
    let own = |step| ClockStep { has_begun_progress: true, ..step_of(step) };
    let refuted = |step| ClockStep { is_refutation: true, ..own(step) };
    for (schedule, reached, step, expected) in [
        (every(1), 601, refuted(300), 900),
        (every(1).at_most_once(), 601, own(300), 900),
        (every(1), 601, own(YEAR + 1), 601 + YEAR),
        // The machine may have been suspended.
        (every(1), 601, own(300), 601),
        (every(1), 601, own(YEAR), 601),
        // The progress has begun on another clock, or has followed another since.
        (every(1), 601, ClockStep { has_begun_progress: false, ..refuted(300) }, 601),
        (every(1), 610, refuted(300), 610),
    ] {
        let mut job = Job::new(schedule);
        job.run_at(reached);
        let now = 601 + step.ms / MINUTE_MS;
        assert_eq!(job.correct(now, step, false), expected > reached, "at {now}");
        assert_eq!(job.last(), expected, "at {now}");
        if expected > reached {
            assert_eq!(job.entries()[1..], [(602, expected, Missed)]);
        }
    }
}

#[test]
fn a_schedule_skips_to_the_creation_of_its_record_only_with_evidence() {
    let refuted = ClockStep { ms: ms(300), is_refutation: true, has_begun_progress: true };
    // `created` is the ctime of the progress, by the Raft leader's clock. `expected` is the
    // progress's last time after the correction, so 600 means that nothing is skipped.
    for (schedule, created, now, step, is_confirmed, expected) in [
        (every(1), 900, 905, STEADY, true, 900),
        (every(1).at_most_once(), 900, 905, STEADY, false, 900),
        (every(1), 601 + YEAR, 605 + YEAR, STEADY, false, 601 + YEAR),
        // The step is not added to a time from the right clock.
        (every(1), 900, 905, refuted, true, 900),
        // The Raft leader's clock may have been ahead.
        (every(1), 900, 905, STEADY, false, 600),
        (every(1), 600 + YEAR, 605 + YEAR, STEADY, false, 600),
        (every(1), 910, 905, STEADY, true, 600),
        // No time is overdue.
        (every(1_440), 900, 905, STEADY, true, 600),
    ] {
        let mut job = Job::created_at(schedule, created);
        // The *notes* are the part of the progress that is stored beside its last time. The first
        // leader has none to read, whereas `job.correct` acts as a later leader, which has.
        let mut first = job.progress.clone();
        first.correct(&job.schedule, ms(now), step, is_confirmed);
        job.correct(now, step, is_confirmed);
        assert_eq!([first.last(), job.progress.last()], [ms(expected); 2], "{created}, at {now}");
    }
}

#[test]
fn an_operator_can_set_the_record_back_to_before_its_creation() {
    let mut job = Job::new(every(1));
    // The operator overwrites the progress's last time.
    job.reload(ms(590), &[]);
    assert!(!job.progress.correct(&job.schedule, ms(601), STEADY, true));
    assert_eq!(job.run_at(601), Vec::from_iter(591..=601));
}
