//! The outcome of a schedule's due times, as applications see it.

use std::{fmt, ops::RangeInclusive, time::SystemTime};

use super::unix_ms;
use crate::base::time::rfc_3339;

/// The outcome of one or more consecutive due times, or of a requested run.
///
/// It is displayed with its times in UTC, as in `the run for 2026-01-15T01:30:00Z was missed`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ScheduleEntry {
    /// The first and the last due time. The entry covers every due time between them.
    ///
    /// The ends may not be due times themselves if the times of the schedule have changed, or if an
    /// operator or a corrected clock has set the schedule back to an earlier time.
    pub times: RangeInclusive<SystemTime>,
    /// The outcome of each of those times.
    pub outcome: ScheduleOutcome,
    /// Whether this is a [requested run](super::ScheduleControl::run). The due time that it
    /// repeats has an outcome of its own.
    pub is_requested: bool,
}

/// The final result of a due time. Each outcome but [`Done`](Self::Done) is a
/// [loss](super::Schedule::on_loss).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ScheduleOutcome {
    /// The job has returned.
    Done,
    /// The time has had an attempt, and gets no more. Its attempts were used up, its only one was
    /// interrupted, or it was skipped while it waited for the next attempt. An attempt counts once
    /// its start is recorded, so an outage at that moment can end it before the job has begun.
    GivenUp,
    /// The job was never started, because of [`max_delay`](super::Schedule::max_delay), a wrong
    /// clock or a change of the times.
    Missed,
    /// The job was not run, because the schedule was [paused](super::ScheduleControl::pause).
    Paused,
    /// The job may have run, but a crash, a restore, the loss of all members, a wrong clock or an
    /// instance of an earlier release has left no result.
    Unknown,
}

impl ScheduleOutcome {
    /// All outcomes. The position of each is the code under which a schedule stores it.
    pub(super) const ALL: [Self; 5] =
        [Self::Done, Self::GivenUp, Self::Missed, Self::Paused, Self::Unknown];
}

/// Returns the name of `outcome` in metrics and in JSON.
pub fn outcome_name(outcome: ScheduleOutcome) -> &'static str {
    match outcome {
        ScheduleOutcome::Done => "done",
        ScheduleOutcome::GivenUp => "given_up",
        ScheduleOutcome::Missed => "missed",
        ScheduleOutcome::Paused => "paused",
        ScheduleOutcome::Unknown => "unknown",
    }
}

impl fmt::Display for ScheduleEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = rfc_3339(unix_ms(*self.times.start()));
        let last = rfc_3339(unix_ms(*self.times.end()));
        let requested = if self.is_requested { "requested " } else { "" };
        if first == last {
            write!(f, "the {requested}run for {first} ")?;
        } else {
            write!(f, "each {requested}run from {first} to {last} ")?;
        }
        f.write_str(match self.outcome {
            ScheduleOutcome::Done => "is done",
            ScheduleOutcome::GivenUp => "was given up",
            ScheduleOutcome::Missed => "was missed",
            ScheduleOutcome::Paused => "was skipped in a pause",
            ScheduleOutcome::Unknown => "has an unknown outcome",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::system_time, *};

    #[test]
    fn an_entry_is_displayed_with_its_dates() {
        let night = system_time(1_768_440_600_000);
        let outcome = ScheduleOutcome::GivenUp;
        let mut entry = ScheduleEntry { times: night..=night, outcome, is_requested: true };
        assert_eq!(entry.to_string(), "the requested run for 2026-01-15T01:30:00Z was given up");
        entry.times = system_time(951_782_400_050)..=night;
        entry.is_requested = false;
        let expected =
            "each run from 2000-02-29T00:00:00.050Z to 2026-01-15T01:30:00Z was given up";
        assert_eq!(entry.to_string(), expected);
    }
}
