//! The progress of a schedule, and the choice of the next due time (docs/design/schedules.md).
//!
//! **Only [`ScheduleProgress::advance`] moves a schedule forward, and it enters an outcome for each
//! due time that it passes.**
//!
//! The progress does no IO. The leader changes the progress and then stores it. Much of this file
//! deals with wrong clocks (docs/design/schedules.md, "Clocks"), in these terms:
//!
//! - A *leap* is a jump forward by a minute or more. It may be an outage, or a clock that is ahead.
//! - The *gap* is the period that the latest leap has passed over.
//! - A *rewind* sets the progress back, once a leap has turned out to be the work of a wrong clock.
//!
//! After a rewind, an at-most-once schedule omits the times that it ran early:
//!
//! ```text
//!         10:00                                  15:00        15:10
//!   --------|--------------------------------------|------------|-------->
//!     run     skipped when the clock leapt ahead     run early
//!               ^
//!               The progress is set back to here. It later omits 15:00 to 15:10.
//! ```

mod carrying;
mod changes;

use std::{
    collections::VecDeque,
    ops::{Range, RangeInclusive},
    str,
};

use bytes::Bytes;

use super::{
    Schedule, ScheduleOutcome, TIME_MAX, as_millis,
    attempts::AttemptCount,
    clock::ClockStep,
    outcomes::{OpenRun, Outcomes, outcome_of_last_attempt},
};
use crate::{
    base::{collections::SmallMap, mutant::Mutant, op::Stat, time::Downtime},
    client::Error,
    service::operating::Run,
    sys::task::guarded,
};

/// The progress of a schedule. `last` and the `outcomes` each have a znode of their own, and the
/// other fields are the progress's *notes*.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ScheduleProgress {
    /// No time up to this one remains to be run.
    last: u64,
    /// The times after `last`, by the schedule of the leader that wrote the progress.
    upcoming: VecDeque<u64>,
    /// Whether `upcoming` lacks its later times, because it comes from the anchor, which keeps only
    /// the leading times that are evenly spaced.
    is_list_cut: bool,
    /// The latest period that the schedule has leapt over, and may return to. If it runs at most
    /// once, `rewinds` cover every time in this period that has been run.
    gap: Range<u64>,
    /// The positions from which the progress was set back. Invariant: at most `REWINDS_MAX`.
    rewinds: Vec<Rewind>,
    /// The time from which a changed schedule applies, while `upcoming` has the overdue times of
    /// the old one.
    changed_at: Option<u64>,
    /// The ctime of the znode `last`, which shows whether the schedule began on a wrong clock.
    /// `None` if the latest write to that znode has left out the notes, as an operator's does, or
    /// if the progress comes from the anchor.
    created_at: Option<u64>,
    /// Invariant: complete up to `last`, once the progress is [reconciled](Self::reconcile).
    pub(super) outcomes: Outcomes,
}

/// The outcome of the due times that the progress passes.
#[derive(Clone, Copy)]
enum Fate {
    /// All the times get this outcome.
    Decided(ScheduleOutcome),
    /// A single time, which is about to get its only attempt. Its run decides the outcome. `since`
    /// is the current time.
    Open { since: u64 },
}

/// The position of a schedule before it went back to an earlier time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Rewind {
    /// The times after this one, up to `reached`, must not be run again. For an at-least-once
    /// schedule it equals `reached`, so that no time is omitted.
    omit_after: u64,
    /// The latest time that the progress had reached.
    reached: u64,
}

impl ScheduleProgress {
    /// Creates the progress from its znodes. `stat` is that of the znode with `last`.
    ///
    /// Notes that belong to another `last` are ignored, because that znode was then written alone,
    /// as by an operator.
    pub(super) fn new(last: u64, stat: &Stat, notes: &[u8], outcomes: Option<Outcomes>) -> Self {
        let is_new = stat.version == 0;
        let mut progress = Self {
            last,
            upcoming: VecDeque::new(),
            is_list_cut: false,
            // Nothing has run before a new schedule, so it may be set back to any earlier time.
            gap: if is_new { 0..last } else { 0..0 },
            rewinds: Vec::new(),
            changed_at: None,
            created_at: if is_new { Some(stat.ctime_ms) } else { None },
            outcomes: outcomes.unwrap_or(Outcomes::new(last)),
        };
        if let Some(notes) = Notes::parse(notes).filter(|notes| notes.last == last) {
            progress.upcoming = notes.upcoming;
            progress.gap = notes.gap;
            progress.rewinds = notes.rewinds;
            progress.changed_at = notes.changed_at;
            progress.created_at = Some(stat.ctime_ms);
        } else if !is_new && last < stat.ctime_ms {
            // An operator has set `last` to a time before the schedule's creation. Remember that
            // this is on purpose. The next leader will find matching notes, and would otherwise
            // conclude that the schedule began on a clock that was behind.
            progress.outcomes.is_backdated = true;
        }
        progress
    }

    /// Brings the outcomes in line with `last`, after a crash, an operator's edit, or a leader of a
    /// release that enters none. The recent `runs` supply the results that they have.
    pub(super) fn reconcile(&mut self, schedule: &Schedule, runs: &[Run]) {
        let outcomes = &mut self.outcomes;
        // The previous leader may have stopped during a run that it had recorded as started.
        outcomes.close(outcomes.result_of_open_run(runs).unwrap_or(ScheduleOutcome::Unknown));

        let last = self.last.min(TIME_MAX);
        // An operator has set `last` back, so the later times are due again.
        if outcomes.until > last {
            outcomes.set_back(last);
        }

        // The times between the outcomes and `last` get their results from the runs, and are
        // otherwise unknown. The last attempt at each time replaces the earlier ones.
        let mut results = SmallMap::new();
        for run in runs {
            if !run.is_requested && outcomes.until < run.due_ms && run.due_ms <= last {
                results.insert(run.due_ms, outcome_of_last_attempt(run));
            }
        }
        for (due, outcome) in results {
            if let Some(times) = schedule.times_between(outcomes.until, due - 1) {
                outcomes.enter(times, ScheduleOutcome::Unknown);
            }
            outcomes.enter(due..=due, outcome);
            outcomes.until = due;
        }
        if outcomes.until < last {
            if let Some(times) = schedule.times_between(outcomes.until, last) {
                outcomes.enter(times, ScheduleOutcome::Unknown);
            }
            outcomes.until = last;
        }
    }

    /// Moves the start of new progress into the past, by the schedule's `look_back`, or to the
    /// start of the `downtime` that has come with the loss of the previous tree. This is only for a
    /// schedule whose position the anchor has not kept.
    pub(super) fn begin(&mut self, schedule: &Schedule, downtime: Option<Downtime>, now: u64) {
        // The time from which this cluster runs the schedule.
        let mut start = self.last;
        // The time from which no cluster has run it.
        let mut lost_since = start;
        if let Some(downtime) = downtime {
            // The call may have chosen `last` while the previous cluster still ran the job.
            start = start.max(as_millis(downtime.until).min(now));
            lost_since = as_millis(downtime.since);
        } else if schedule.look_back.is_zero() {
            return;
        }

        // The due times after `runs_after` are run. Those between the new `last` and it are entered
        // as unknown.
        let mut runs_after = start.saturating_sub(as_millis(schedule.look_back));
        self.last = runs_after.min(lost_since);
        self.gap = 0..self.last;
        self.upcoming.clear();
        self.outcomes = Outcomes::new(self.last);
        // A time before the start may have run in another tree, so it must not be reported as
        // missed.
        self.outcomes.restored_at = start;
        if schedule.is_at_most_once {
            // Nothing before the start is run, whatever `look_back` says. The previous cluster may
            // even have run later times, if its clocks were a little ahead.
            runs_after = lost_since.clamp(start, start.saturating_add(LEAP_MS));
            // A rewind can go back anywhere into the gap, so the gap must leave out the times that
            // may have run: those up to `lost_since`, with a margin for clocks that differ.
            let unrun_from =
                if downtime.is_some() { lost_since.saturating_add(LEAP_MS) } else { 0 };
            self.gap = unrun_from.min(start)..start;
        }
        self.advance(schedule, runs_after, Fate::Decided(ScheduleOutcome::Unknown));
    }

    /// Returns whether `now` is so far from the next due time that a clock may be wrong.
    pub(super) fn is_surprising(&self, schedule: &Schedule, now: u64) -> bool {
        self.is_ahead(now) || self.is_overdue(schedule, now)
    }

    /// Corrects the progress if it is far from `now`, the time that this instance has reached by
    /// `step`. Progress that is ahead may be set back, and progress that is behind may skip the
    /// times that only a wrong clock has made overdue. Returns whether any period was skipped.
    ///
    /// `is_confirmed` says whether the clocks of two machines agree on `now`.
    pub(super) fn correct(
        &mut self,
        schedule: &Schedule,
        now: u64,
        step: ClockStep,
        is_confirmed: bool,
    ) -> bool {
        if self.is_ahead(now) {
            self.rewind(schedule.is_at_most_once, now, is_confirmed);
        } else if self.is_overdue(schedule, now) {
            if let Some(target) = self.skip_target(schedule, now, step, is_confirmed) {
                let may_have_run = self.may_have_run_early(schedule, target);
                let outcome =
                    if may_have_run { ScheduleOutcome::Unknown } else { ScheduleOutcome::Missed };
                self.skip_to(schedule, target, outcome);
                self.upcoming.clear();
                return true;
            }
            if !schedule.is_at_most_once {
                // The schedule catches up, but can go back if `now` turns out to be wrong.
                self.gap = self.last..now;
            }
        }
        false
    }

    /// Returns the time up to which an overdue schedule has nothing to run, if there is one. There
    /// are two cases. After a rewind, the time may jump forward again, and the schedule then
    /// returns to where it was. Or the schedule began on a clock that was behind, and the times
    /// before its true start were never due.
    fn skip_target(
        &self,
        schedule: &Schedule,
        now: u64,
        step: ClockStep,
        is_confirmed: bool,
    ) -> Option<u64> {
        // A skip must be a leap, and must not pass the present.
        let targets = self.last.saturating_add(LEAP_MS)..=now;

        // The first case: a rewind whose position the progress has not reached again.
        let pending = self.rewinds.iter().filter(|rewind| rewind.reached > self.last);
        if let Some(target) = pending.map(|rewind| rewind.omit_after).min() {
            // A skip would pass the times of the gap, which may never have run. That is right only
            // if the clock has stepped over `target`, and not if an outage has made them overdue.
            // Without a gap, a skip loses nothing.
            let is_return = now.saturating_sub(step.ms) < target || self.gap.is_empty();
            return if is_return && targets.contains(&target) { Some(target) } else { None };
        }

        // The second case: the schedule may have begun on a clock that was behind. Its true start
        // is then the creation time of the progress, plus the step if that time came from the same
        // wrong clock.
        let mut created_at = self.created_at?;
        // An operator and `look_back` put the progress before its creation on purpose.
        if self.outcomes.is_backdated {
            return None;
        }
        if !schedule.is_at_most_once {
            created_at = created_at.saturating_sub(as_millis(schedule.look_back));
        }
        // A step alone does not show that the earlier time was wrong, because a machine that wakes
        // from sleep (a *suspension*) sees the same step, and must then catch up on every
        // at-least-once run. The earlier time was wrong if other machines have outvoted it, or if
        // the step is too long for a suspension.
        let was_wrong = step.is_refutation || step.ms > SUSPENSION_MAX_MS;
        // The progress has followed the wrong clock if it began on that clock, and is not ahead of
        // it.
        let has_followed_clock =
            step.has_begun_progress && !self.is_ahead(now.saturating_sub(step.ms));
        // An at-most-once schedule needs no proof, because it may lose a run.
        let is_shifted = (was_wrong || schedule.is_at_most_once) && has_followed_clock;
        let shifted = created_at.saturating_add(step.ms);
        if is_shifted && targets.contains(&shifted) {
            return Some(shifted);
        }

        // `created_at` comes from the Raft leader's clock, which may itself be ahead, and may be
        // this machine's. An at-least-once schedule must not skip times in error, so it trusts
        // `created_at` only if two machines agree on `now`, or if it is over a year ahead of the
        // progress.
        let is_trusted = is_confirmed
            || schedule.is_at_most_once
            || created_at.saturating_sub(self.last) > SUSPENSION_MAX_MS;
        if is_trusted && targets.contains(&created_at) { Some(created_at) } else { None }
    }

    /// Returns the first due time after `oldest`, which is `now` less the schedule's `max_delay`,
    /// and skips the earlier ones. Returns `None` if the schedule has no further times.
    pub(super) fn next_due(
        &mut self,
        schedule: &Schedule,
        oldest: u64,
        now: u64,
    ) -> Result<Option<u64>, Error> {
        // A time that is due may be waiting for its next attempt, or for a requested run. If the
        // function has changed its answers since, a new list would drop it without an outcome.
        if self.upcoming.front().is_none_or(|due| *due > now) {
            self.list_upcoming(schedule);
        }
        // Times that are overdue by more than `max_delay` are missed.
        if oldest > self.last && self.upcoming.front().is_none_or(|due| *due <= oldest) {
            self.skip_to(schedule, oldest, ScheduleOutcome::Missed);
            self.list_upcoming(schedule);
        }
        if self.upcoming.is_empty() {
            // Unlike `look_ahead`, this passes on the error of an invalid function.
            if let Some(due) = self.next_not_omitted(schedule, self.last)? {
                self.upcoming.push_back(due);
            }
        }
        Ok(self.upcoming.front().copied())
    }

    /// Continues after a restore, which may have lost the outcome of any run up to `now`. An
    /// at-most-once schedule skips those times for good.
    pub(super) fn note_restore(&mut self, schedule: &Schedule, now: u64) {
        self.outcomes.restored_at = now;
        if schedule.is_at_most_once {
            // `adopt` detects a change of the times from `upcoming`, so it must run before that is
            // cleared.
            self.adopt(schedule, now);
            self.advance(schedule, now, Fate::Decided(ScheduleOutcome::Unknown));
            self.upcoming.clear();
            self.gap = 0..0;
            self.changed_at = None;
        }
    }

    /// Skips the times within each of the `pauses`, as long as no earlier time remains to be run.
    /// Returns whether all pauses are now passed. The other arguments are those of
    /// [`next_due`](Self::next_due).
    pub(super) fn skip_pauses(
        &mut self,
        schedule: &Schedule,
        pauses: &[Range<u64>],
        oldest: u64,
        now: u64,
    ) -> Result<bool, Error> {
        for pause in pauses {
            if pause.end <= self.last {
                continue;
            }
            // The times within the pause must not count as missed for being too late.
            let next = self.next_due(schedule, oldest.min(pause.start), now)?;
            if next.is_some_and(|due| due <= pause.start) {
                return Ok(false);
            }
            self.skip_pause(schedule, pause.end);
        }
        Ok(true)
    }

    /// Returns the next due time, if it has had an attempt.
    fn attempted_time(&self) -> Option<u64> {
        let AttemptCount { due, started } = self.outcomes.attempted;
        if started > 0 && self.is_next(due) { Some(due) } else { None }
    }

    /// Returns the next due time, if its job has failed. A run that was only interrupted, as by a
    /// deployment or an outage, does not count.
    pub(super) fn failing_time(&self) -> Option<u64> {
        if self.outcomes.has_attempt_failed { self.attempted_time() } else { None }
    }

    /// Takes the success of a requested run of `due` as that of the due time itself, if that is the
    /// next time and has had an attempt. It is then not tried again.
    pub(super) fn count_request_as_run(&mut self, schedule: &Schedule, due: u64) {
        if self.attempted_time() == Some(due) {
            self.complete(schedule, due, ScheduleOutcome::Done);
        }
    }

    /// Skips all times up to `time` because of a pause.
    pub(super) fn skip_pause(&mut self, schedule: &Schedule, time: u64) {
        self.skip_to(schedule, time, ScheduleOutcome::Paused);
        self.list_upcoming(schedule);
    }

    /// Passes the [next due time](Self::next_due), which has this `outcome`.
    pub(super) fn complete(&mut self, schedule: &Schedule, due: u64, outcome: ScheduleOutcome) {
        self.pass(schedule, due, Fate::Decided(outcome));
    }

    /// Passes the [next due time](Self::next_due) before its only attempt, which becomes the open
    /// run of the outcomes.
    pub(super) fn open(&mut self, schedule: &Schedule, due: u64, now: u64) {
        self.pass(schedule, due, Fate::Open { since: now });
    }

    /// Notes the attempts that earlier leaders have counted, because the stored outcomes may lack
    /// them. Returns whether they are those of a time that remains to be run.
    pub(super) fn inherit_attempts(&mut self, count: AttemptCount) -> bool {
        let is_pending = count.started > 0 && count.due > self.last;
        if is_pending {
            self.outcomes.set_attempted(count);
        }
        is_pending
    }

    /// Returns whether `due` is still the [next due time](Self::next_due).
    pub(super) fn is_next(&self, due: u64) -> bool {
        self.upcoming.front() == Some(&due)
    }

    /// Returns the time up to which nothing remains to be run.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Returns the distance by which the progress is ahead of `now`, if that is too long to wait.
    pub(super) fn too_far_ahead_by(&self, now: u64) -> Option<u64> {
        self.last.checked_sub(now).filter(|distance| *distance > WAIT_MAX_MS)
    }

    /// Returns whether the progress keeps the schedule from running some of its coming times, so
    /// that the `next` run is later than it should be. Times within the next minute do not count,
    /// because the clocks of two leaders may differ a little.
    pub(super) fn omits_coming_times(schedule: &Schedule, next: Option<u64>, now: u64) -> bool {
        let expected = schedule.peek(now.saturating_add(LEAP_MS));
        expected.is_some_and(|expected| next.is_none_or(|next| next > expected))
    }

    /// Returns the data of the znode `quorate-times`, which [`Notes::parse`] reads.
    pub(super) fn notes(&self) -> Bytes {
        let changed = self.changed_at.unwrap_or(0);
        let count = self.rewinds.len() as u64;
        let fields = [self.last, self.gap.start, self.gap.end, changed, count].into_iter();
        let rewinds = self.rewinds.iter().flat_map(|rewind| [rewind.omit_after, rewind.reached]);
        let numbers = fields.chain(rewinds).chain(self.upcoming.iter().copied());
        let words: Vec<_> = numbers.map(|number| number.to_string()).collect();
        format!("{MARKER}{}", words.join(" ")).into()
    }

    /// Sets the progress back to `now`, unless the clock is more likely to be wrong than the
    /// progress, or a time that must run at most once could be repeated.
    fn rewind(&mut self, is_at_most_once: bool, now: u64, is_confirmed: bool) {
        let is_in_gap = self.gap.contains(&now);
        let is_leap_recent = self.last.saturating_sub(self.gap.end) < RECENT_MS;
        // Either two machines agree on `now`, or `now` undoes a leap that this schedule has just
        // made.
        let is_progress_wrong = is_confirmed || (is_in_gap && is_leap_recent);
        // Within the gap, the rewinds omit every time that has run. Elsewhere a run could repeat.
        let may_repeat_run = is_at_most_once && !is_in_gap;
        // The caller has checked that `last` is after `now`.
        if !is_progress_wrong || may_repeat_run || self.last - now > AHEAD_MAX_MS {
            return;
        }

        // No later rewind can reach the times before the gap.
        self.rewinds.retain(|earlier| earlier.reached > self.gap.start);
        if !is_at_most_once {
            // No time is omitted, so one rewind with the furthest position is enough.
            let earlier = self.rewinds.drain(..).map(|earlier| earlier.reached);
            let reached = earlier.fold(self.last, u64::max);
            self.rewinds.push(Rewind { omit_after: reached, reached });
        } else if self.rewinds.len() < REWINDS_MAX {
            // Merging this rewind with an earlier one would also omit all times between the two.
            self.rewinds.push(Rewind { omit_after: self.gap.end, reached: self.last });
        } else {
            // Another period of early runs cannot be remembered, and so could be repeated.
            return;
        }
        debug_assert!(self.rewinds.len() <= REWINDS_MAX, "the notes could not be parsed again");

        // The part of the gap before `now` has still not run, and allows another rewind.
        self.gap = if is_in_gap { self.gap.start..now } else { 0..0 };
        self.last = now;
        self.outcomes.set_back(now);
        self.upcoming.clear();
        self.changed_at = None;
    }

    /// Moves past the next due time, and lists the times that follow it.
    fn pass(&mut self, schedule: &Schedule, due: u64, fate: Fate) {
        assert!(self.is_next(due), "due times are run in order");
        // With no change in progress, this is a time of the current schedule, so the latest change
        // has now had a run.
        if self.changed_at.is_none() {
            self.outcomes.is_change_untried = false;
        }
        self.advance(schedule, due, fate);
        self.list_upcoming(schedule);
    }

    /// Moves forward to `time` without running anything, and records a leap as the gap.
    fn skip_to(&mut self, schedule: &Schedule, time: u64, outcome: ScheduleOutcome) {
        if self.gap.end == self.last {
            // The progress still stands at the end of the gap, so nothing has run since the last
            // leap, and its gap grows.
            self.gap.end = self.last.max(time);
        } else if time.saturating_sub(self.last) >= LEAP_MS {
            self.gap = self.last..time;
        }
        self.advance(schedule, time, Fate::Decided(outcome));
    }

    /// Moves the progress forward to `time`, and enters the outcome of each due time on the way.
    fn advance(&mut self, schedule: &Schedule, time: u64, fate: Fate) {
        // The outcome can change at the attempted time, the latest restore, a change and the bounds
        // of a rewind. All due times between two of these limits have the same outcome.
        let Outcomes { attempted, restored_at, .. } = self.outcomes;
        let mut limits = vec![time, attempted.due.saturating_sub(1), attempted.due, restored_at];
        limits.extend(self.changed_at);
        limits.extend(self.rewinds.iter().flat_map(|rewind| [rewind.omit_after, rewind.reached]));
        limits.sort_unstable();

        for limit in limits {
            if self.last < limit && limit <= time {
                self.enter_until(schedule, limit, fate);
                self.last = limit;
                self.outcomes.until = limit;
                self.upcoming.retain(|due| *due > limit);
            }
        }
        // The attempted time has its outcome now, so its count is no longer needed.
        if attempted.due <= self.last {
            self.outcomes.set_attempted(AttemptCount::default());
        }
    }

    /// Enters the outcome of the due times after `last` and up to `limit`, which all share it.
    fn enter_until(&mut self, schedule: &Schedule, limit: u64, fate: Fate) {
        let has_listed_times = self.upcoming.front().is_some_and(|due| *due <= limit);
        if !has_listed_times && self.rewinds.iter().any(|rewind| rewind.omits(limit)) {
            // These times ran early, and setting the progress back has removed their outcomes.
            if let Some(times) = schedule.times_between(self.last, limit) {
                self.outcomes.enter(times, ScheduleOutcome::Unknown);
            }
            return;
        }

        let Some(times) = self.due_until(schedule, limit) else { return };
        let outcome = match fate {
            Fate::Open { since } => {
                self.outcomes.open = Some(OpenRun { due: limit, is_requested: false, since });
                return;
            }
            Fate::Decided(ScheduleOutcome::Missed) if Mutant::DropsOutcome.active() => return,
            // These two outcomes claim that the job has not run. That may be untrue if a restore
            // has lost the outcome of a run, if the time has had an attempt, or if it ran early.
            Fate::Decided(skipped @ (ScheduleOutcome::Missed | ScheduleOutcome::Paused)) => {
                if limit <= self.outcomes.restored_at {
                    ScheduleOutcome::Unknown
                } else if self.outcomes.attempted.of(limit).started > 0 {
                    ScheduleOutcome::GivenUp
                } else if self.may_have_run_early(schedule, limit) {
                    ScheduleOutcome::Unknown
                } else {
                    skipped
                }
            }
            Fate::Decided(outcome) => outcome,
        };
        self.outcomes.enter(times, outcome);
    }

    /// Returns whether an at-least-once schedule may have run `time` before it was set back. Its
    /// progress does not say which of the times that it had passed were skipped.
    fn may_have_run_early(&self, schedule: &Schedule, time: u64) -> bool {
        !schedule.is_at_most_once && self.rewinds.iter().any(|rewind| time <= rewind.reached)
    }

    /// Returns the first and the last due time after `last` and up to `limit`. `changed_at` must
    /// not lie strictly between the two, so that one schedule applies to the whole range.
    fn due_until(&self, schedule: &Schedule, limit: u64) -> Option<RangeInclusive<u64>> {
        let mut listed = self.upcoming.iter().copied().filter(|due| *due <= limit);
        let first = listed.next();
        let last = listed.next_back().or(first);
        let listed_until = last.unwrap_or(self.last);

        // Find the due times up to `limit` that the list does not have.
        let is_before_change = self.changed_at.is_some_and(|changed_at| limit <= changed_at);
        let unlisted = if self.upcoming.back().is_some_and(|due| *due >= limit) {
            // The list reaches the limit, so it has all times.
            None
        } else if !is_before_change {
            schedule.times_between(listed_until, limit)
        } else if self.outcomes.has_unlisted_times {
            // The old schedule had more overdue times than the list holds. This instance cannot
            // compute them, so it names the whole period.
            Some(listed_until + 1..=limit)
        } else if self.outcomes.is_rollback {
            // The change undoes an earlier one, whose schedule has made no run. The times of the
            // restored schedule from `last` to the change have thus not run, and are missed.
            schedule.times_between(listed_until, limit)
        } else if self.outcomes.has_dropped_run {
            // The change has lost one run, whose old time had not come and whose new time had
            // passed. It is entered at the last time of the new schedule before the change.
            let passed = schedule.times_between(listed_until, self.changed_at?);
            passed.map(|times| *times.end()).filter(|due| *due <= limit).map(|due| due..=due)
        } else {
            // Before the change, only the listed times of the old schedule were due.
            None
        };

        match unlisted {
            Some(unlisted) => Some(first.unwrap_or(*unlisted.start())..=*unlisted.end()),
            None => Some(first?..=last?),
        }
    }

    /// Lists the upcoming times anew, once those of an earlier schedule are done. The function of
    /// a schedule may have changed its answers.
    fn list_upcoming(&mut self, schedule: &Schedule) {
        if let Some(changed_at) = self.changed_at {
            // The overdue times of the old schedule run first. After them, the change is complete.
            if !self.upcoming.is_empty() {
                return;
            }
            self.skip_to(schedule, changed_at, ScheduleOutcome::Missed);
            self.changed_at = None;
            self.outcomes.has_unlisted_times = false;
            self.outcomes.has_dropped_run = false;
            self.outcomes.is_rollback = false;
        }

        self.upcoming.clear();
        self.is_list_cut = false;
        while self.upcoming.len() < UPCOMING_MAX {
            let previous = self.upcoming.back().copied().unwrap_or(self.last);
            // The list ends with the first time that is a year or more ahead.
            if previous - self.last >= HORIZON_MS {
                return;
            }
            let Some(due) = self.look_ahead(schedule, previous) else { return };
            self.upcoming.push_back(due);
        }
    }

    /// Like [`next_not_omitted`](Self::next_not_omitted), but treats an error or a panic as the end
    /// of the times. A function may fail after its last time, which must not prevent that last run.
    fn look_ahead(&self, schedule: &Schedule, after: u64) -> Option<u64> {
        let mut due = None;
        guarded(|| due = self.next_not_omitted(schedule, after).ok().flatten());
        due
    }

    /// Returns the first due time after `after` that no rewind omits.
    fn next_not_omitted(&self, schedule: &Schedule, mut after: u64) -> Result<Option<u64>, Error> {
        // Each round passes one more of the rewinds.
        while let Some(due) = schedule.next(after)? {
            match self.rewinds.iter().find(|rewind| rewind.omits(due)) {
                Some(rewind) => after = rewind.reached,
                None => return Ok(Some(due)),
            }
        }
        Ok(None)
    }

    /// Returns whether the progress is ahead of `now` by more than clocks normally differ.
    fn is_ahead(&self, now: u64) -> bool {
        self.last.saturating_sub(now) > LEAP_MS
    }

    /// Returns whether the next due time is so long ago that reaching `now` is a leap.
    fn is_overdue(&self, schedule: &Schedule, now: u64) -> bool {
        let due = self.upcoming.front().copied().or_else(|| self.look_ahead(schedule, self.last));
        due.is_some_and(|due| now.saturating_sub(due) > LEAP_MS)
    }
}

impl Rewind {
    /// Returns whether `due` has run early, and must not run again.
    fn omits(self, due: u64) -> bool {
        self.omit_after < due && due <= self.reached
    }
}

/// The stored form of the fields of a [`ScheduleProgress`].
struct Notes {
    last: u64,
    gap: Range<u64>,
    changed_at: Option<u64>,
    rewinds: Vec<Rewind>,
    upcoming: VecDeque<u64>,
}

impl Notes {
    /// Parses the marker and these decimal numbers: `last`, the start and the end of the gap,
    /// `changed_at` or 0, the number of rewinds, two numbers for each rewind, and the upcoming
    /// times. Returns `None` unless the upcoming times ascend from `last`.
    fn parse(notes: &[u8]) -> Option<Self> {
        let words = str::from_utf8(notes).ok()?.strip_prefix(MARKER)?.split(' ');
        let numbers: Vec<u64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let (&[last, start, end, changed, count], rest) = numbers.split_first_chunk()?;
        let count = usize::try_from(count).ok().filter(|count| *count <= REWINDS_MAX)?;
        let (rewinds, upcoming) = rest.split_at_checked(2 * count)?;
        let is_ascending = [&last].into_iter().chain(upcoming).is_sorted_by(|one, next| one < next);
        if !is_ascending {
            return None;
        }

        let rewinds =
            rewinds.chunks(2).map(|pair| Rewind { omit_after: pair[0], reached: pair[1] });
        Some(Self {
            last,
            gap: start..end,
            changed_at: if changed > 0 { Some(changed) } else { None },
            rewinds: rewinds.collect(),
            upcoming: upcoming.iter().copied().take(UPCOMING_MAX).collect(),
        })
    }
}

/// Returns the due times that remain to be run, from the data of a schedule's `last` and `notes`.
/// There are none if `last` was written without the notes, as by an operator.
pub fn upcoming_times(last: &[u8], notes: &[u8]) -> Vec<u64> {
    let notes = Notes::parse(notes).filter(|notes| notes.last.to_be_bytes() == last);
    notes.map(|notes| notes.upcoming.into()).unwrap_or_default()
}

/// Like [`upcoming_times`], but does not compare `notes` with `last`. This is for a caller that has
/// read `last` before the leader wrote these notes, so that the two do not match.
pub(super) fn listed_times(notes: &[u8]) -> Vec<u64> {
    Notes::parse(notes).map(|notes| notes.upcoming.into()).unwrap_or_default()
}

const MARKER: &str = "quorate:times ";
/// The most times that the progress lists, and so the most overdue times of an old schedule that
/// are still run after a change.
const UPCOMING_MAX: usize = 16;
/// An at-most-once schedule with this many periods of early runs is not set back again.
const REWINDS_MAX: usize = 16;
/// A schedule is not asked for times after one that lies this far ahead.
const HORIZON_MS: u64 = 366 * DAY_MS;
/// The distance between the clock and the progress from which one of them is suspect.
const LEAP_MS: u64 = 60_000;
/// The time after a leap within which this machine's clock alone can cause a rewind, without a
/// second machine that confirms it.
const RECENT_MS: u64 = 3_600_000;
/// A longer step of the clock is not the suspension of a machine.
const SUSPENSION_MAX_MS: u64 = 366 * DAY_MS;
/// If progress that cannot be set back is ahead by at most this, the schedule waits. Beyond that,
/// the call fails.
const WAIT_MAX_MS: u64 = 3_600_000;
/// Progress that is further ahead did not come from a clock, but from an edit or from damage, and
/// is not set back.
const AHEAD_MAX_MS: u64 = 1_000 * 366 * DAY_MS;
const DAY_MS: u64 = 86_400_000;

#[cfg(test)]
mod tests;
