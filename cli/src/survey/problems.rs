//! The conditions of a job that need an operator.

use std::time::Duration;

use quorate::service::{
    ScheduleOutcome,
    operating::{RecentFailure, RunOutcome},
};

use super::{Claim, Instances, Job, Kind, RECORD_DELAY, ScheduleState, instances::Failures};
use crate::format;

pub(crate) struct Problem {
    pub(crate) kind: ProblemKind,
    /// It is safe on a terminal.
    pub(crate) detail: String,
}

/// The most urgent comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ProblemKind {
    Vacant,
    Stalled,
    Overdue,
    Lost,
    Failed,
    /// A candidate may run a schedule that is paused.
    Unpausable,
    Paused,
}

impl ProblemKind {
    pub(crate) const ALL: [Self; 7] = [
        Self::Vacant,
        Self::Stalled,
        Self::Overdue,
        Self::Lost,
        Self::Failed,
        Self::Unpausable,
        Self::Paused,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Vacant => "vacant",
            Self::Stalled => "stalled",
            Self::Overdue => "overdue",
            Self::Lost => "lost",
            Self::Failed => "failed",
            Self::Unpausable => "unpausable",
            Self::Paused => "paused",
        }
    }
}

pub(super) fn find(
    job: &Job,
    instances: &Instances,
    failures: &Failures,
    now_ms: u64,
) -> Vec<Problem> {
    let schedule = if let Kind::Schedule(schedule) = &job.kind { Some(schedule) } else { None };
    let running = job.holders.first().and_then(|claim| claim.running);
    let paused_ms = schedule.and_then(|schedule| schedule.paused_ms);
    let found = [
        vacancy(job),
        stall(job, instances),
        schedule.and_then(|schedule| delay(schedule, running, now_ms)),
        schedule.and_then(loss),
        schedule.map_or_else(
            || restarts(job, instances, failures),
            |schedule| failed_run(schedule, now_ms),
        ),
        if paused_ms.is_some() { ignored_pause(job, instances, now_ms) } else { None },
        paused_ms.map(|since| format!("since {}", format::time(since))),
    ];
    let problem =
        |(kind, detail): (ProblemKind, Option<String>)| Some(Problem { kind, detail: detail? });
    ProblemKind::ALL.into_iter().zip(found).filter_map(problem).collect()
}

fn vacancy(job: &Job) -> Option<String> {
    match job.kind {
        Kind::Election | Kind::Schedule(_) => {
            job.holders.is_empty().then(|| "no instance is a candidate".to_owned())
        }
        Kind::Partitions { count } => {
            let is_owned = |partition: &u32| {
                job.holders.binary_search_by_key(&Some(*partition), |claim| claim.partition).is_ok()
            };
            let vacant: Vec<u32> = (0..count).filter(|partition| !is_owned(partition)).collect();
            let total = vacant.len();
            (total > 0)
                .then(|| format!("{total} of {count} have no owner: {}", format::ranges(vacant)))
        }
        _ => None,
    }
}

fn stall(job: &Job, instances: &Instances) -> Option<String> {
    let stalls = job.holders.iter().filter_map(|claim| Some((claim.stalled?, claim)));
    let (time, claim) = stalls.max_by_key(|(time, _)| *time)?;
    let partition = claim.partition.map(|partition| format!(" in partition {partition}"));
    let place = partition.unwrap_or_default();
    Some(format!("for {}{place} on {}", format::duration(time), instances.label_of(claim)))
}

/// A due time that is being run is not late, but one that has to wait for that run is.
fn delay(schedule: &ScheduleState, running: Option<Duration>, now_ms: u64) -> Option<String> {
    let started_ms = running.map_or(0, |age| now_ms.saturating_sub(format::millis(age)));
    let is_running = schedule.upcoming.first().is_some_and(|first| *first <= started_ms);
    let due = schedule.upcoming.get(usize::from(is_running))?;
    let delay = Duration::from_millis(now_ms.saturating_sub(*due));
    let is_late = delay >= OVERDUE_MIN && schedule.paused_ms.is_none();
    is_late.then(|| format!("by {}", format::duration(delay)))
}

/// Finds a candidate that would run a paused schedule. Release 0.4 knows neither pauses nor names.
fn ignored_pause(job: &Job, instances: &Instances, now_ms: u64) -> Option<String> {
    let is_nameless = |claim: &&Claim| {
        instances.record_of(claim).is_none()
            && claim.session.is_some_and(|session| !instances.is_hidden(session))
            && !claim.is_placeholder()
            && claim.age(now_ms).is_none_or(|age| age >= RECORD_DELAY)
    };
    let candidate = instances.label_of(job.claims().find(is_nameless)?);
    Some(format!(
        "while {candidate} is a candidate: it has no name, as in release 0.4, which ignores a pause"
    ))
}

/// Describes the newest loss, other than a pause, after which neither a later time nor a repetition
/// has succeeded.
fn loss(schedule: &ScheduleState) -> Option<String> {
    let mut latest_success = None;
    for entry in schedule.entries.iter().rev() {
        match entry.outcome {
            ScheduleOutcome::Done => latest_success = latest_success.max(Some(entry.times.end())),
            ScheduleOutcome::Paused => {}
            // A repetition of the first time of an outage does not make up for the later ones.
            _ if latest_success < Some(entry.times.end()) => return Some(entry.to_string()),
            _ => {}
        }
    }
    None
}

fn failed_run(schedule: &ScheduleState, now_ms: u64) -> Option<String> {
    let runs = schedule.runs.iter().rev();
    let mut failed = runs
        .filter(|run| run.outcome != RunOutcome::Interrupted)
        .take_while(|run| run.outcome != RunOutcome::Ok);
    let last = failed.clone().next()?;
    let what = match last.outcome {
        RunOutcome::TimedOut => ", timed out",
        RunOutcome::GivenUp => ", given up",
        _ => "",
    };
    let message = failed.find(|run| run.due_ms == last.due_ms && !run.message.is_empty());
    let message = message.map(|run| format!(": \"{}\"", format::text(&run.message, MESSAGE_CHARS)));
    Some(format!(
        "{}{what}{}",
        format::relative(last.started_ms, now_ms),
        message.unwrap_or_default()
    ))
}

fn restarts(job: &Job, instances: &Instances, failures: &Failures) -> Option<String> {
    let failures = failures.get(&RecentFailure::checksum_of(&job.path))?;
    let (session, failure) = failures.iter().min_by_key(|(_, failure)| failure.age)?;
    let partition = failure.partition.map(|partition| format!(" in partition {partition}"));
    Some(format!(
        "{} ago{} on {} ({} in a row; its log has the error)",
        format::duration(failure.age),
        partition.unwrap_or_default(),
        instances.label(Some(*session)),
        failure.count
    ))
}

/// The instances of a schedule count as agreeing on the time within this.
const OVERDUE_MIN: Duration = Duration::from_secs(10);
const MESSAGE_CHARS: usize = 80;

#[cfg(test)]
mod tests {
    use quorate::service::operating::Run;

    use super::*;

    fn schedule(runs: &str) -> ScheduleState {
        let runs = Run::parse_all(format!("quorate:runs\n{runs}").as_bytes());
        ScheduleState {
            upcoming: vec![60_000, 120_000],
            runs,
            entries: Vec::new(),
            paused_ms: None,
            is_requested: false,
        }
    }

    #[test]
    fn a_time_is_overdue_after_ten_seconds_unless_it_runs_or_is_paused() {
        let state = schedule("");
        assert_eq!(delay(&state, None, 69_999), None);
        assert_eq!(delay(&state, None, 70_000).unwrap(), "by 10s");
        assert_eq!(delay(&state, Some(Duration::from_secs(68)), 129_000), None);
        assert_eq!(delay(&state, Some(Duration::from_secs(70)), 131_000).unwrap(), "by 11s");
        assert_eq!(delay(&state, Some(Duration::from_secs(2)), 140_000).unwrap(), "by 20s");
        assert_eq!(delay(&ScheduleState { paused_ms: Some(1), ..state }, None, 500_000), None);
    }

    #[test]
    fn a_schedule_has_failed_until_a_run_succeeds() {
        let failed = "1\t1000\t5\tfailed\tdue\ta\tno disk\n1\t2000\t0\tgiven_up\tdue\ta\t\n";
        let interrupted = format!("{failed}2\t3000\t5\tinterrupted\tdue\ta\t\n");
        let found = failed_run(&schedule(&interrupted), 9_000);
        assert_eq!(found.unwrap(), "7s ago, given up: \"no disk\"");
        assert_eq!(
            failed_run(&schedule(&format!("{failed}2\t3000\t5\tok\tdue\ta\t\n")), 9_000),
            None
        );
    }
}
