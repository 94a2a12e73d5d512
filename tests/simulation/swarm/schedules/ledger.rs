//! The check's own list of a schedule's due times, and what has become of each.
//!
//! The due times are the multiples of the interval. Any other time is that of a requested run. All
//! are in milliseconds since the Unix epoch.
//!
//! The ledger sees each version of the schedule's progress, and the reports of the jobs.
//!
//! An at-least-once schedule passes a time after its run, and an at-most-once schedule before it.
//! The progress is *set back* when `last` decreases, which makes the later times due again.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    INTERVAL_MS, Kind, Scenario,
    application::{Report, unix_ms},
};
use crate::{
    core::namespace::View,
    service::{
        ScheduleEntry, ScheduleOutcome,
        operating::{SchedulePaths, outcome_name, schedule_entries},
    },
};

pub(super) struct Ledger {
    kind: Kind,
    scenario: Scenario,
    paths: SchedulePaths,
    position: Position,
    /// Whether a pause was ever ordered. Otherwise no outcome may be `Paused`.
    has_been_paused: bool,
    /// The times whose job has ever started.
    started: BTreeSet<u64>,
    /// The started times that the progress must know of. It may forget a start when a wrong clock
    /// sets it back.
    known_starts: BTreeSet<u64>,
    /// The times whose job has returned without an error.
    returned: BTreeSet<u64>,
    /// All outcomes that were ever recorded.
    recorded: BTreeSet<Fact>,
    /// The outcomes that were passed to `on_loss`.
    reported: BTreeSet<Fact>,
    /// The times that were reported to the failure policy as given up.
    given_up: BTreeSet<u64>,
}

/// The part of a ledger that a restore takes back.
#[derive(Clone, Default)]
pub(super) struct Position {
    /// The value of the znode `last`, once it exists.
    last: Option<u64>,
    /// The outcomes of the due times, without the requested runs.
    outcomes: BTreeMap<u64, ScheduleOutcome>,
    /// The at-most-once time that is recorded, and waits for its outcome.
    open: Option<u64>,
    /// The requests that were stored, and their outcomes.
    requests: BTreeMap<u64, Option<ScheduleOutcome>>,
    /// The losses that must be reported, even if the progress is set back.
    losses: BTreeSet<Fact>,
}

/// A time, and the name of its outcome.
type Fact = (u64, &'static str);

impl Ledger {
    pub(super) fn new(kind: Kind, scenario: Scenario) -> Self {
        let path = kind.path().parse().expect("it is valid");
        Self {
            kind,
            scenario,
            paths: SchedulePaths::of(&path).expect("it is short"),
            position: Position::default(),
            has_been_paused: false,
            started: BTreeSet::new(),
            known_starts: BTreeSet::new(),
            returned: BTreeSet::new(),
            recorded: BTreeSet::new(),
            reported: BTreeSet::new(),
            given_up: BTreeSet::new(),
        }
    }

    /// Notes a fact that an application knows.
    pub(super) fn note(&mut self, report: Report) -> Result<(), String> {
        match report {
            Report::Started(due) => return self.note_start(due),
            Report::Returned(due) => drop(self.returned.insert(due)),
            Report::Loss(entry) => {
                let name = outcome_name(entry.outcome);
                self.reported.extend(times_of(&entry).into_iter().map(|due| (due, name)));
            }
            Report::GivenUp(due) => drop(self.given_up.insert(due)),
            Report::Requested(due) => drop(self.position.requests.entry(due).or_default()),
            Report::Ended(error) => return Err(format!("{:?} has ended: {error}", self.kind)),
        }
        Ok(())
    }

    pub(super) fn note_pause(&mut self) {
        self.has_been_paused = true;
    }

    /// Checks a new version of the progress.
    pub(super) fn observe(&mut self, view: &View) -> Result<(), String> {
        let Ok((last, _)) = view.read(&self.paths.last) else { return Ok(()) };
        let last = u64::from_be_bytes(last[..].try_into().expect("only leaders write it"));
        let outcomes = view.read(&self.paths.outcomes).map(|(data, _)| data).unwrap_or_default();
        let entries = schedule_entries(&outcomes, &[]);
        self.check_progress(last, &entries).map_err(|why| {
            let entries: Vec<String> = entries.iter().map(ToString::to_string).collect();
            format!("{:?}: {why}; the record is at {last}, with {entries:#?}", self.kind)
        })
    }

    pub(super) fn position(&self) -> Position {
        self.position.clone()
    }

    /// Returns to the position at the time of a backup, which has just been restored.
    pub(super) fn restore(&mut self, position: Position) {
        self.position = position;
        if self.scenario.has_clock_jumps {
            // A restored schedule assumes that the times up to the present may have run. It cannot
            // know of a later one that a wrong clock has run, so only the starts of requested runs
            // still count.
            self.started.retain(|due| due % INTERVAL_MS != 0);
            self.known_starts.clear();
        }
    }

    /// Fails unless the times up to `end` and all requests have outcomes, and the reports match the
    /// losses.
    pub(super) fn check_settled(&self, end: u64) -> Result<(), String> {
        let Position { last, open, requests, losses, .. } = &self.position;
        let why = if last.is_none_or(|last| last < end) || open.is_some_and(|due| due <= end) {
            format!("the times up to {end} have no outcomes: the record is at {last:?}")
        } else if let Some((due, _)) = requests.iter().find(|(_, outcome)| outcome.is_none()) {
            format!("the requested run of {due} has no outcome")
        } else if let Some(loss) = losses.difference(&self.reported).next() {
            format!("the loss {loss:?} is not reported")
        } else if let Some(loss) = self.reported.difference(&self.recorded).next() {
            format!("the loss {loss:?} is reported, but was never recorded")
        } else if let Some(due) = self.unheard_by_policy() {
            format!("the failure policy has not heard that {due} is given up")
        } else {
            return Ok(());
        };
        Err(format!("{:?}: {why}", self.kind))
    }

    /// Checks that a time does not start after its outcome, or twice if it must run at most once. A
    /// requested run must run at most once in both kinds of schedule.
    fn note_start(&mut self, due: u64) -> Result<(), String> {
        let Position { outcomes, requests, .. } = &self.position;
        if let Some(outcome) = outcomes.get(&due).or(requests.get(&due).and_then(Option::as_ref)) {
            return Err(format!("{:?}: {due} starts after its outcome {outcome:?}", self.kind));
        }
        self.known_starts.insert(due);
        let runs_once = self.kind == Kind::AtMostOnce || !due.is_multiple_of(INTERVAL_MS);
        if !self.started.insert(due) && runs_once {
            return Err(format!("{:?}: {due} starts twice", self.kind));
        }
        Ok(())
    }

    /// Checks that each newly passed time has one true outcome, and that no earlier outcome has
    /// changed.
    fn check_progress(&mut self, last: u64, entries: &[ScheduleEntry]) -> Result<(), String> {
        // The first version of the progress has passed no time.
        let previous = self.position.last.replace(last).unwrap_or(last);
        if last < previous {
            self.set_back(last)?;
        }
        let mut stored = BTreeMap::new();
        for entry in entries {
            for due in times_of(entry) {
                if stored.insert(due, entry.outcome).is_some() {
                    return Err(format!("{due} has two outcomes"));
                }
            }
        }
        let passed = due_times(previous + 1, last);
        for due in self.position.open.take().into_iter().chain(passed) {
            match stored.get(&due) {
                Some(outcome) => {
                    self.position.outcomes.insert(due, *outcome);
                    self.check_outcome(due, *outcome)?;
                }
                // An at-most-once time is recorded before its run, and gets its outcome later.
                None if self.kind == Kind::AtMostOnce && due == last => {
                    self.position.open = Some(due);
                }
                None => return Err(format!("{due} is passed without an outcome")),
            }
        }
        // Each stored outcome must equal the one that is known. Only that of a requested run can be
        // new here, because the progress does not pass such a time.
        for (due, outcome) in stored {
            let known = if due % INTERVAL_MS == 0 {
                self.position.outcomes.get(&due).copied()
            } else {
                self.position.requests.insert(due, Some(outcome)).flatten()
            };
            match known {
                Some(known) if known != outcome => {
                    return Err(format!("{due} has changed from {known:?} to {outcome:?}"));
                }
                Some(_) => {}
                None if due % INTERVAL_MS != 0 => self.check_outcome(due, outcome)?,
                None => return Err(format!("{due} has an outcome, but was not passed")),
            }
        }
        Ok(())
    }

    /// Makes the times after `last` due again. Only a wrong clock may undo an outcome. A shutdown
    /// also takes back an at-most-once time whose run has not started.
    fn set_back(&mut self, last: u64) -> Result<(), String> {
        let undone = self.position.outcomes.split_off(&(last + 1));
        self.position.open.take_if(|due| *due > last);
        if self.scenario.has_clock_jumps {
            self.known_starts.retain(|due| *due <= last);
        } else if !undone.is_empty() {
            return Err(format!("the outcomes {undone:?} are undone"));
        }
        Ok(())
    }

    /// Compares a new outcome with what the job has done.
    fn check_outcome(&mut self, due: u64, outcome: ScheduleOutcome) -> Result<(), String> {
        let fact = (due, outcome_name(outcome));
        self.recorded.insert(fact);
        if outcome != ScheduleOutcome::Done {
            self.position.losses.insert(fact);
        }
        let Scenario { has_policy, max_delay, has_clock_jumps, has_restores, .. } = self.scenario;
        let has_started = self.known_starts.contains(&due);
        let runs_once = self.kind == Kind::AtMostOnce || !due.is_multiple_of(INTERVAL_MS);
        // Only in these cases does a run wait until its start is recorded. Otherwise a pause may
        // skip a time that has already started (docs/design/schedules.md).
        let records_starts = runs_once || has_policy || max_delay.is_some();
        let is_true = match outcome {
            ScheduleOutcome::Done => self.returned.contains(&due),
            // An attempt counts before its job starts, so even a time that has never started may be
            // given up.
            ScheduleOutcome::GivenUp => true,
            // A time is missed only if it is later than `max_delay`, or if a clock leaps over it.
            ScheduleOutcome::Missed => !has_started && (max_delay.is_some() || has_clock_jumps),
            ScheduleOutcome::Paused => self.has_been_paused && !(has_started && records_starts),
            // The result of a run can be lost if the run is not repeated after a crash, or if the
            // progress has gone back.
            ScheduleOutcome::Unknown => runs_once || has_restores || has_clock_jumps,
        };
        if is_true { Ok(()) } else { Err(format!("the outcome {outcome:?} of {due} is false")) }
    }

    /// Returns a time that was given up without a report to the failure policy.
    fn unheard_by_policy(&self) -> Option<u64> {
        if !self.scenario.has_policy {
            return None;
        }
        let given_up = outcome_name(ScheduleOutcome::GivenUp);
        let is_unheard = |(due, name): &&Fact| *name == given_up && !self.given_up.contains(due);
        self.position.losses.iter().find(is_unheard).map(|(due, _)| *due)
    }
}

/// Returns the times that `entry` covers.
fn times_of(entry: &ScheduleEntry) -> Vec<u64> {
    let first = unix_ms(*entry.times.start());
    if entry.is_requested {
        return vec![first];
    }
    due_times(first, unix_ms(*entry.times.end())).collect()
}

/// Returns the due times from `first` to `last`.
fn due_times(first: u64, last: u64) -> impl Iterator<Item = u64> {
    (first.next_multiple_of(INTERVAL_MS)..=last).step_by(INTERVAL_MS as usize)
}
