//! A change of the due times (docs/design/schedules.md, "Changed times").
//!
//! A new leader does not have the *old* schedule, but only the next times that the progress lists
//! for it. A run is *dropped* if neither that nor the new schedule makes it.
//!
//! A nightly job that moves from 04:00 to 02:00, and is deployed at 03:00, drops that night's run.
//! So does a change from 01:00 to 23:00 that is deployed at 23:30: it counts as moving the coming
//! run two hours earlier, and not the last run 22 hours later.
//!
//! The times may change again while the overdue times of the first change still lack outcomes. The
//! progress keeps only one moment of change, so the newest times apply from the moment of the first
//! change. A leader logs each change that it begins, and so does not log this second one.

use std::ops::RangeInclusive;

use super::{LEAP_MS, Notes, Schedule, ScheduleOutcome, ScheduleProgress, UPCOMING_MAX};
use crate::base::op::Stat;

impl ScheduleProgress {
    /// Makes `schedule` apply. If the progress has the times of another one, those that are due at
    /// `now` remain, and the new ones follow `now`.
    pub(in super::super) fn adopt(&mut self, schedule: &Schedule, now: u64) {
        if self.is_changed_by(schedule) {
            let overdue = self.upcoming.iter().filter(|due| **due <= now).count();
            // If a full list is overdue, the old schedule may have had further overdue times. A
            // list that comes from the anchor may lack its later times (`is_list_cut`), and then
            // counts as full.
            let capacity = if self.is_list_cut { self.upcoming.len() } else { UPCOMING_MAX };
            self.outcomes.has_unlisted_times = overdue == capacity;
            self.changed_at = Some(now);
            self.note_dropped_runs(schedule, now);
            // This flag stays set until a new time has run, so that the next change can be
            // recognized as a rollback.
            self.outcomes.is_change_untried = true;
        }

        if let Some(changed_at) = &mut self.changed_at {
            // If `changed_at` is over a minute (`LEAP_MS`) in the future, a clock that was ahead
            // has set it. Keeping that value would skip all due times up to it.
            if *changed_at > now.saturating_add(LEAP_MS) {
                *changed_at = now;
            }
            // The old times after the change no longer apply.
            self.upcoming.retain(|due| *due <= *changed_at);
        }
        self.list_upcoming(schedule);
    }

    /// Returns whether adopting `schedule` would begin a change, because it does not yield the
    /// listed times. A change that an earlier leader has begun keeps its time.
    pub(in super::super) fn is_changed_by(&self, schedule: &Schedule) -> bool {
        if self.changed_at.is_some() {
            return false;
        }
        let mut previous = self.last;
        for &due in &self.upcoming {
            if self.look_ahead(schedule, previous) != Some(due) {
                return true;
            }
            previous = due;
        }
        false
    }

    /// Returns whether the leader that has written `notes` has other times than `schedule`.
    pub(in super::super) fn has_other_times(notes: &[u8], schedule: &Schedule) -> bool {
        let Some(Notes { last, .. }) = Notes::parse(notes) else { return false };
        // Only the fields from the notes matter here, so the progress needs no real stat or
        // outcomes.
        let progress = Self::new(last, &Stat::default(), notes, None);
        if progress.upcoming.is_empty() {
            // The leader's times have ended, so any further time of `schedule` is a difference.
            return progress.look_ahead(schedule, last).is_some();
        }
        progress.is_changed_by(schedule)
    }

    /// Enters or flags the runs that neither schedule makes after a change to `schedule` at `now`.
    fn note_dropped_runs(&mut self, schedule: &Schedule, now: u64) {
        self.outcomes.is_rollback = false;
        self.outcomes.has_dropped_run = false;
        // The *previous* time is the last old time that has run, or that is still going to run.
        let overdue = self.upcoming.iter().copied().rfind(|due| *due <= now);
        let previous = overdue.or(self.outcomes.latest_time());
        let after = previous.unwrap_or_else(|| self.idle_since());
        // The times that the new schedule would have had since then.
        let Some(passed) = schedule.times_between(after, now) else { return };
        // Whether the previous time is also a time of the new schedule.
        let shares_previous =
            previous.is_some_and(|due| schedule.peek(due.saturating_sub(1)) == Some(due));

        // The old schedule has made no run since it was adopted, and the new one continues from the
        // last run.
        let is_rollback =
            self.outcomes.is_change_untried && (shares_previous || previous.is_none());
        // A rollback drops all passed times, and any other change at most the last of them.
        // `dropped_after` is the exclusive start of the dropped times.
        let dropped_after = if is_rollback {
            self.outcomes.is_rollback = true;
            after
        } else if self.drops_run(schedule, after, shares_previous, &passed, now) {
            self.outcomes.has_dropped_run = true;
            passed.end() - 1
        } else {
            return;
        };
        // Dropped times up to `last` are entered now, because an earlier change or a pause has
        // already moved the progress past them. `ScheduleProgress::advance` enters the later ones
        // when it passes them, guided by the flags set above.
        if let Some(times) = schedule.times_between(dropped_after, self.last.min(now)) {
            self.outcomes.enter(times, ScheduleOutcome::Missed);
        }
    }

    /// Returns whether the last of the `passed` times of the new `schedule` stands for a run whose
    /// old time has not come. `shares_previous` is whether that schedule has the `previous` time
    /// too.
    fn drops_run(
        &self,
        schedule: &Schedule,
        previous: u64,
        shares_previous: bool,
        passed: &RangeInclusive<u64>,
        now: u64,
    ) -> bool {
        let Some(&old_next) = self.upcoming.iter().find(|due| **due > now) else { return false };
        let new_next = schedule.peek(now).unwrap_or(u64::MAX);
        if new_next <= old_next {
            // The change does not postpone the next run.
            return false;
        }
        // The passed new time and the next old time stand for the same run if both directly follow
        // the previous run, or if they are closer to each other than to their other neighbors.
        let distance = old_next - passed.end();
        let both_follow_previous = shares_previous && passed.start() == passed.end();
        both_follow_previous
            || (distance < passed.end() - previous && distance < new_next - old_next)
    }

    /// Returns a time since which the progress has not advanced past any due time. This is for
    /// progress whose outcomes have no entry for any due time.
    fn idle_since(&self) -> u64 {
        match self.created_at {
            // Nothing has been due since the creation, with two exceptions. The ctime is 0 if the
            // Raft leader had no wall clock. And if the entries are full, runs that an operator has
            // requested may have displaced those of the due times.
            Some(created) if created > 0 && !self.outcomes.is_full() => created.min(self.last),
            Some(_) | None => self.last,
        }
    }
}
