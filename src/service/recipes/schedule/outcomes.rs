//! The recent outcomes of a schedule, and their stored form (docs/design/schedules.md, "The list of
//! outcomes").
//!
//! The znode of the outcomes also has some flags of the progress, most of them about a change of
//! the due times, because the formats of the progress's other znodes cannot be extended. The
//! `runs` that some functions take are the schedule's separate list of recent attempts.
//!
//! A skipped time that has had an attempt is `GivenUp`. For that, the leader notes the attempt in a
//! write before each at-least-once run. The run waits for that write if there is a failure policy,
//! which must count the attempt anyway, or a `max_delay`, by which the next leader may skip the
//! time. Otherwise only a pause can skip the time, which is too rare to justify a wait before every
//! run. This leaves one inexact case: if the leader loses contact with the cluster just as the run
//! starts, the write is lost. If a pause then skips the time, its outcome is `Paused`, although the
//! job has started.
//!
//! When the progress is set back, it remembers only the latest time that it had reached. For an
//! at-least-once schedule, any time up to that one may have run early, so it is `Unknown` if it is
//! skipped afterwards, even by a pause.

mod carrying;

use std::ops::RangeInclusive;

use bytes::{Buf, BufMut, Bytes};

use super::{ScheduleEntry, ScheduleOutcome, TIME_MAX, attempts::AttemptCount, system_time};
use crate::service::operating::{Run, RunOutcome};

/// The contents of the znode `quorate-outcomes`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Outcomes {
    /// Every due time up to this one has had its outcome, or is the `open` run.
    pub(super) until: u64,
    /// Oldest first. Only [`trim`](Self::trim) removes entries for lack of room.
    entries: Vec<OutcomeEntry>,
    pub(super) open: Option<OpenRun>,
    /// The latest at-least-once time that was started. If that time is skipped later, its outcome
    /// is `GivenUp`, because `Missed` would claim that the job has not run.
    pub(super) attempted: AttemptCount,
    /// Whether the job has failed or timed out in an attempt at the `attempted` time. The end of a
    /// pause gives up such a time, but not one whose run was only interrupted.
    pub(super) has_attempt_failed: bool,
    /// The time of the latest restore. If an earlier due time is skipped, its outcome is `Unknown`,
    /// because the restore may have lost its run.
    pub(super) restored_at: u64,
    /// Whether more old times may have been overdue at a change than the progress's list holds.
    pub(super) has_unlisted_times: bool,
    /// Whether the change in progress loses a run. For example, a daily time that is moved from
    /// 10:00 to 8:00 at 9:00 comes too late for the new time of that day, and cancels the old one.
    pub(super) has_dropped_run: bool,
    /// Whether the change in progress undoes an earlier change, none of whose times has run. All
    /// times that the original schedule would have had since that earlier change are then missed.
    pub(super) is_rollback: bool,
    /// Whether the times have changed, and none of the new ones has been run yet.
    pub(super) is_change_untried: bool,
    /// Whether the schedule's progress is earlier than the creation of its znode on purpose: an
    /// operator has set it back, or it comes from a lost cluster. Without this flag, such early
    /// progress indicates a wrong clock.
    pub(super) is_backdated: bool,
}

/// The outcome of all due times in a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OutcomeEntry {
    /// The first and the last due time of the range.
    first: u64,
    last: u64,
    outcome: ScheduleOutcome,
    is_requested: bool,
    /// The number of attempts of a time that was given up.
    pub(super) attempts: u32,
    /// Whether this is a loss that a leader has yet to report.
    is_unreported: bool,
}

/// A run that is recorded before it starts, and so gets no further attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OpenRun {
    pub(super) due: u64,
    pub(super) is_requested: bool,
    /// The time at which it was recorded, which tells it from earlier runs for the same time.
    pub(super) since: u64,
}

impl Outcomes {
    /// The length of the stored form. A rewrite never grows, so a full quota does not refuse it.
    pub(super) const BYTES: usize = MARKER.len() + HEADER_BYTES + ENTRIES_MAX * ENTRY_BYTES;

    /// Creates the outcomes of a schedule that has no due time up to `until`.
    pub(super) fn new(until: u64) -> Self {
        Self {
            until,
            entries: Vec::new(),
            open: None,
            attempted: AttemptCount::default(),
            has_attempt_failed: false,
            restored_at: 0,
            has_unlisted_times: false,
            has_dropped_run: false,
            is_rollback: false,
            is_change_untried: false,
            is_backdated: false,
        }
    }

    /// Reads the stored form. A later release may append to it.
    pub(super) fn parse(data: &[u8]) -> Option<Self> {
        // With the length checked here, the reads below cannot run out of data.
        let mut data = data.get(..Self::BYTES)?.strip_prefix(MARKER)?;
        let until = take_time(&mut data)?;
        let restored_at = take_time(&mut data)?;
        let attempted = AttemptCount { due: take_time(&mut data)?, started: data.get_u32() };
        let due = take_time(&mut data)?;
        let since = take_time(&mut data)?;
        let flags = data.get_u8();
        let count = usize::from(data.get_u8());
        if count > ENTRIES_MAX {
            return None;
        }
        let open = OpenRun { due, is_requested: flags & REQUESTED != 0, since };
        Some(Self {
            entries: (0..count).map(|_| OutcomeEntry::take(&mut data)).collect::<Option<_>>()?,
            open: if flags & OPEN == 0 { None } else { Some(open) },
            attempted,
            restored_at,
            ..Self::new(until).with_flags(flags)
        })
    }

    /// Notes the attempts at a due time.
    pub(super) fn set_attempted(&mut self, count: AttemptCount) {
        if count.due != self.attempted.due {
            self.has_attempt_failed = false;
        }
        self.attempted = count;
    }

    /// Notes whether the `runs` list a failure at the attempted time. A leader may have stopped
    /// before it could store that here.
    pub(super) fn note_failure(&mut self, runs: &[Run]) {
        for run in runs {
            let has_failed = matches!(run.outcome, RunOutcome::Failed | RunOutcome::TimedOut);
            if has_failed && run.due_ms == self.attempted.due && !run.is_requested {
                self.has_attempt_failed = true;
            }
        }
    }

    /// Adds the outcome of the due `times`, which follow those of all other entries.
    pub(super) fn enter(&mut self, times: RangeInclusive<u64>, outcome: ScheduleOutcome) {
        let attempts = self.attempted.of(*times.start()).started;
        let is_requested = false;
        self.push(OutcomeEntry::new(times, outcome, is_requested, attempts));
    }

    /// Gives the open run its outcome, if there is one.
    pub(super) fn close(&mut self, outcome: ScheduleOutcome) {
        if let Some(OpenRun { due, is_requested, .. }) = self.open.take() {
            // An open run never gets a second attempt.
            let attempts = 1;
            self.push(OutcomeEntry::new(due..=due, outcome, is_requested, attempts));
        }
    }

    /// Returns the outcome of the open run, if its leader has listed it among the `runs`.
    pub(super) fn result_of_open_run(&self, runs: &[Run]) -> Option<ScheduleOutcome> {
        let open = self.open?;
        let run = runs.iter().rfind(|run| {
            run.due_ms == open.due
                && run.is_requested == open.is_requested
                && run.started_ms >= open.since
        })?;
        Some(outcome_of_last_attempt(run))
    }

    /// Returns the time of the open run, if it was requested and the `runs` list it as a success.
    pub(super) fn successful_request(&self, runs: &[Run]) -> Option<u64> {
        let open = self.open?;
        let is_done = self.result_of_open_run(runs) == Some(ScheduleOutcome::Done);
        if open.is_requested && is_done { Some(open.due) } else { None }
    }

    /// Returns the latest due time that has an entry.
    pub(super) fn latest_time(&self) -> Option<u64> {
        self.entries.iter().rfind(|entry| !entry.is_requested).map(|entry| entry.last)
    }

    /// Returns whether older entries may have been removed for lack of room.
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_MAX
    }

    /// Removes the outcomes of the times after `time`, which are due again. Requested runs have
    /// taken place whatever the progress says, so they stay.
    pub(super) fn set_back(&mut self, time: u64) {
        self.entries.retain(|entry| entry.is_requested || entry.first <= time);
        for entry in &mut self.entries {
            if !entry.is_requested {
                entry.last = entry.last.min(time);
            }
        }
        self.until = time;
        // The times after `time` start afresh, so an earlier restore does not make them `Unknown`
        // if they are skipped.
        self.restored_at = self.restored_at.min(time);
    }

    /// Removes the oldest entries, until the rest can be stored. Returns the unreported losses
    /// among them.
    pub(super) fn trim(&mut self) -> Vec<OutcomeEntry> {
        let excess = self.entries.len().saturating_sub(ENTRIES_MAX);
        self.entries.drain(..excess).filter(|entry| entry.is_unreported).collect()
    }

    /// Returns the unreported losses, and marks them as reported.
    pub(super) fn take_unreported(&mut self) -> Vec<OutcomeEntry> {
        let mut losses = Vec::new();
        for entry in &mut self.entries {
            if entry.is_unreported {
                entry.is_unreported = false;
                losses.push(*entry);
            }
        }
        losses
    }

    pub(super) fn has_unreported(&self) -> bool {
        self.entries.iter().any(|entry| entry.is_unreported)
    }

    /// Returns the entries, oldest first.
    pub(super) fn entries(&self) -> Vec<ScheduleEntry> {
        self.entries.iter().copied().map(OutcomeEntry::to_public).collect()
    }

    /// Returns the stored form of the newest entries that fit.
    pub(super) fn encode(&self) -> Bytes {
        let entries = &self.entries[self.entries.len().saturating_sub(ENTRIES_MAX)..];
        let mut data = Vec::with_capacity(Self::BYTES);
        data.put_slice(MARKER);
        put_time(&mut data, self.until);
        put_time(&mut data, self.restored_at);
        put_time(&mut data, self.attempted.due);
        data.put_u32(self.attempted.started);
        put_time(&mut data, self.open.map_or(0, |open| open.due));
        put_time(&mut data, self.open.map_or(0, |open| open.since));
        let is_requested = self.open.is_some_and(|open| open.is_requested);
        data.put_u8(flag(OPEN, self.open.is_some()) | flag(REQUESTED, is_requested) | self.flags());
        data.put_u8(u8::try_from(entries.len()).expect("there are at most 16"));
        for entry in entries {
            entry.put(&mut data);
        }
        assert!(data.len() <= Self::BYTES, "the sizes match the fields");
        data.resize(Self::BYTES, 0);
        data.into()
    }

    /// Returns the flags of the header, except those of the open run.
    fn flags(&self) -> u8 {
        flag(UNLISTED, self.has_unlisted_times)
            | flag(DROPPED, self.has_dropped_run)
            | flag(BACKDATED, self.is_backdated)
            | flag(ROLLBACK, self.is_rollback)
            | flag(UNTRIED, self.is_change_untried)
            | flag(FAILED, self.has_attempt_failed)
    }

    fn with_flags(self, flags: u8) -> Self {
        Self {
            has_unlisted_times: flags & UNLISTED != 0,
            has_dropped_run: flags & DROPPED != 0,
            is_backdated: flags & BACKDATED != 0,
            is_rollback: flags & ROLLBACK != 0,
            is_change_untried: flags & UNTRIED != 0,
            has_attempt_failed: flags & FAILED != 0,
            ..self
        }
    }

    /// Appends `entry`, or merges it into the newest entry if it continues that one.
    fn push(&mut self, entry: OutcomeEntry) {
        match self.entries.last_mut() {
            Some(newest) if newest.is_continued_by(&entry) => newest.last = entry.last,
            Some(_) | None => self.entries.push(entry),
        }
    }
}

impl OutcomeEntry {
    fn new(
        times: RangeInclusive<u64>,
        outcome: ScheduleOutcome,
        is_requested: bool,
        attempts: u32,
    ) -> Self {
        Self {
            first: *times.start(),
            last: *times.end(),
            outcome,
            is_requested,
            // A time that was given up has had an attempt, even if no leader has counted it.
            attempts: if outcome == ScheduleOutcome::GivenUp { attempts.max(1) } else { 0 },
            is_unreported: outcome != ScheduleOutcome::Done,
        }
    }

    /// Reads an entry from the front of `data`. Returns `None` if it is invalid.
    fn take(data: &mut &[u8]) -> Option<Self> {
        let times = take_time(data)?..=take_time(data)?;
        let attempts = data.get_u32();
        let outcome_code = data.get_u8();
        Self::from_parts(times, attempts, outcome_code, data.get_u8())
    }

    /// Returns `None` if the stored values are invalid.
    fn from_parts(
        times: RangeInclusive<u64>,
        attempts: u32,
        outcome_code: u8,
        flags: u8,
    ) -> Option<Self> {
        let (first, last) = times.into_inner();
        let outcome = *ScheduleOutcome::ALL.get(usize::from(outcome_code))?;
        if first > last {
            return None;
        }
        Some(Self {
            first,
            last,
            outcome,
            is_requested: flags & REQUESTED != 0,
            attempts,
            is_unreported: flags & UNREPORTED != 0 && outcome != ScheduleOutcome::Done,
        })
    }

    pub(super) fn to_public(self) -> ScheduleEntry {
        ScheduleEntry {
            times: system_time(self.first)..=system_time(self.last),
            outcome: self.outcome,
            is_requested: self.is_requested,
        }
    }

    fn put(&self, data: &mut Vec<u8>) {
        put_time(data, self.first);
        put_time(data, self.last);
        data.put_u32(self.attempts);
        data.put_u8(self.outcome_code());
        data.put_u8(self.flags());
    }

    fn outcome_code(&self) -> u8 {
        let code = ScheduleOutcome::ALL.iter().position(|outcome| *outcome == self.outcome);
        code.and_then(|code| code.try_into().ok()).expect("each outcome has a code")
    }

    fn flags(&self) -> u8 {
        flag(REQUESTED, self.is_requested) | flag(UNREPORTED, self.is_unreported)
    }

    /// Returns whether one entry can stand for this and the `next`. A loss that has been reported
    /// is not extended, or it would be reported again. Each time that is given up has an entry
    /// of its own, because it is reported separately to the failure policy.
    fn is_continued_by(&self, next: &Self) -> bool {
        self.outcome == next.outcome
            && self.outcome != ScheduleOutcome::GivenUp
            && self.is_unreported == next.is_unreported
            && !self.is_requested
            && !next.is_requested
            && self.last < next.first
    }
}

/// Returns the outcome of a due time that has had no attempt after `run`.
pub(super) fn outcome_of_last_attempt(run: &Run) -> ScheduleOutcome {
    match run.outcome {
        RunOutcome::Ok => ScheduleOutcome::Done,
        RunOutcome::Failed
        | RunOutcome::TimedOut
        | RunOutcome::Interrupted
        | RunOutcome::GivenUp => ScheduleOutcome::GivenUp,
    }
}

/// Returns the recent outcomes of a schedule, oldest first, from the data of its `outcomes` and its
/// recent `runs`.
pub fn schedule_entries(outcomes: &[u8], runs: &[Run]) -> Vec<ScheduleEntry> {
    let Some(mut outcomes) = Outcomes::parse(outcomes) else { return Vec::new() };
    // Without a failure policy, a job that fails ends its call of `Service::schedule` before that
    // can write the outcome. The next leader will enter the outcome, so show it already.
    if let Some(outcome) = outcomes.result_of_open_run(runs) {
        outcomes.close(outcome);
    }
    outcomes.entries()
}

/// Reads a time that every platform can represent.
fn take_time(data: &mut &[u8]) -> Option<u64> {
    Some(data.get_u64()).filter(|time| *time <= TIME_MAX)
}

fn put_time(data: &mut Vec<u8>, time: u64) {
    data.put_u64(time.min(TIME_MAX));
}

fn flag(bit: u8, is_set: bool) -> u8 {
    if is_set { bit } else { 0 }
}

const MARKER: &[u8] = b"quorate:outcomes\n";
/// The number of entries in the stored form.
const ENTRIES_MAX: usize = 16;
/// Five times (8 bytes each), the number of attempts (4), the flags (1) and the number of entries
/// (1).
const HEADER_BYTES: usize = 5 * 8 + 4 + 2;
/// Two times (8 bytes each), the number of attempts (4), the outcome (1) and the flags (1).
const ENTRY_BYTES: usize = 2 * 8 + 4 + 2;
/// A flag of an entry, and of the open run in the header: an operator has requested the run.
const REQUESTED: u8 = 1;
/// A flag of an entry: its loss has yet to be reported.
const UNREPORTED: u8 = 2;
/// A flag of the header: there is an open run. The further flags are the fields of [`Outcomes`]
/// that `flags` pairs them with.
const OPEN: u8 = 2;
const UNLISTED: u8 = 4;
const DROPPED: u8 = 8;
const BACKDATED: u8 = 16;
const ROLLBACK: u8 = 32;
const UNTRIED: u8 = 64;
const FAILED: u8 = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable() {
        let mut outcomes = Outcomes::new(9);
        outcomes.restored_at = 1;
        outcomes.attempted = AttemptCount { due: 5, started: 3 };
        outcomes.has_unlisted_times = true;
        outcomes.enter(5..=5, ScheduleOutcome::GivenUp);
        outcomes.enter(6..=9, ScheduleOutcome::Done);
        outcomes.open = Some(OpenRun { due: 2, is_requested: true, since: 10 });
        let time = |time: u64| time.to_be_bytes().to_vec();
        // `until`, `restored_at`, the attempted time and its count, the open run's time and start,
        // the flags `REQUESTED | OPEN | UNLISTED`, and the number of entries.
        let header = [time(9), time(1), time(5), vec![0, 0, 0, 3], time(2), time(10), vec![7, 2]];
        // After its times, an entry has its attempts, the code of its outcome (1 is `GivenUp` and 0
        // is `Done`), and its flags (2 is `UNREPORTED`).
        let given_up = [time(5), time(5), vec![0, 0, 0, 3, 1, 2]];
        let done = [time(6), time(9), vec![0; 6]];
        let mut data = [MARKER, &header.concat(), &given_up.concat(), &done.concat()].concat();
        // The value of `Outcomes::BYTES` is a part of the format.
        data.resize(415, 0);
        assert_eq!(outcomes.encode(), data);
        assert_eq!(Outcomes::parse(&data[..414]), None);
        data.extend(b"a later release");
        assert_eq!(Outcomes::parse(&data), Some(outcomes));
    }

    #[test]
    fn times_that_are_due_again_no_longer_count_as_complete() {
        let mut outcomes = Outcomes::new(9);
        outcomes.enter(5..=9, ScheduleOutcome::Done);
        outcomes.set_back(6);
        let mut expected = Outcomes::new(6);
        expected.enter(5..=6, ScheduleOutcome::Done);
        assert_eq!((outcomes.until, outcomes.entries), (6, expected.entries));
    }

    #[test]
    fn a_loss_is_handed_over_once_even_if_it_does_not_fit() {
        let mut outcomes = Outcomes::new(0);
        outcomes.enter(1..=2, ScheduleOutcome::Missed);
        assert_eq!(outcomes.take_unreported().len(), 1);
        // These two share an entry, but do not extend the reported one. The 16 entries after them
        // displace both entries.
        outcomes.enter(3..=4, ScheduleOutcome::Missed);
        outcomes.enter(5..=6, ScheduleOutcome::Missed);
        for due in 7..23 {
            outcomes.enter(due..=due, ScheduleOutcome::GivenUp);
        }
        let removed: Vec<_> = outcomes.trim().iter().map(|loss| (loss.first, loss.last)).collect();
        assert_eq!(removed, [(3, 6)]);
        assert_eq!(outcomes.take_unreported().len(), 16);
        assert!(!outcomes.has_unreported());
    }

    /// Returns outcomes with a requested run of each of the `requested` times, which is done.
    fn with_requests(mut outcomes: Outcomes, requested: &[u64]) -> Outcomes {
        for &due in requested {
            outcomes.open = Some(OpenRun { due, is_requested: true, since: 0 });
            outcomes.close(ScheduleOutcome::Done);
        }
        outcomes
    }

    fn ranges(outcomes: &Outcomes) -> Vec<(u64, u64)> {
        outcomes.entries.iter().map(|entry| (entry.first, entry.last)).collect()
    }

    #[test]
    fn setting_back_keeps_the_requested_runs_and_limits_the_time_of_a_restore() {
        for (restored_at, expected) in [(0, 0), (8, 6)] {
            let mut outcomes = with_requests(Outcomes::new(9), &[8]);
            outcomes.restored_at = restored_at;
            outcomes.enter(7..=9, ScheduleOutcome::Missed);
            outcomes.set_back(6);
            assert_eq!((ranges(&outcomes), outcomes.restored_at), (vec![(8, 8)], expected));
        }
    }

    #[test]
    fn an_entry_is_continued_only_by_later_times_and_never_across_a_request() {
        let mut outcomes = Outcomes::new(0);
        outcomes.enter(1..=1, ScheduleOutcome::Done);
        let mut outcomes = with_requests(outcomes, &[2]);
        // Only the second range continues the entry before it. The first follows a request, and the
        // last two are not later than that entry.
        for times in [5..=5, 6..=7, 7..=7, 3..=4] {
            outcomes.enter(times, ScheduleOutcome::Done);
        }
        assert_eq!(ranges(&outcomes), [(1, 1), (2, 2), (5, 7), (7, 7), (3, 4)]);
    }

    #[test]
    fn sixteen_entries_are_read_back_and_a_higher_count_is_invalid() {
        let mut outcomes = Outcomes::new(TIME_MAX);
        for due in 1..=16 {
            outcomes.enter(due..=due, ScheduleOutcome::GivenUp);
        }
        outcomes.take_unreported();
        let mut data = outcomes.encode().to_vec();
        assert_eq!(Outcomes::parse(&data), Some(outcomes));
        // The last byte of the header is the number of entries.
        data[MARKER.len() + HEADER_BYTES - 1] = 17;
        assert_eq!(Outcomes::parse(&data), None);
    }

    #[test]
    fn a_success_is_no_loss_whatever_its_flags_say() {
        let mut outcomes = Outcomes::new(1);
        outcomes.enter(1..=1, ScheduleOutcome::Done);
        outcomes.entries[0].is_unreported = true;
        assert!(!Outcomes::parse(&outcomes.encode()).unwrap().has_unreported());
    }
}
