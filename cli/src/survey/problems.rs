//! The *problems* of a job: its conditions that need an operator.

use std::time::Duration;

use quorate::{internal::operating::RunOutcome, service::ScheduleOutcome};

use super::{Claim, Instances, Job, Kind, ScheduleState, failures::Failing};
use crate::format;

pub(crate) struct Problem {
    pub(crate) kind: ProblemKind,
    /// The description that follows the name of the kind. It is escaped for a terminal.
    pub(crate) detail: String,
    /// The partition that `detail` is about, or the first of several.
    pub(crate) partition: Option<u32>,
    /// All partitions that have this problem, in ascending order.
    pub(crate) partitions: Vec<u32>,
    /// The name of the instance that `detail` is about.
    pub(crate) instance: Option<String>,
    /// The last error of a job that has failed.
    pub(crate) error: Option<String>,
}

/// The most urgent comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ProblemKind {
    /// An election, a schedule or a partition has no holder.
    Vacant,
    /// A holder's job blocks its task without yielding.
    Stalled,
    /// A schedule's due time has passed, and its run has not started.
    Overdue,
    /// A schedule's due time has ended without a successful run.
    Lost,
    /// The job, or the last run of a schedule, has failed.
    Failed,
    Paused,
}

impl Problem {
    fn new(kind: ProblemKind, detail: String) -> Self {
        Self { kind, detail, partition: None, partitions: Vec::new(), instance: None, error: None }
    }
}

impl ProblemKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Vacant => "vacant",
            Self::Stalled => "stalled",
            Self::Overdue => "overdue",
            Self::Lost => "lost",
            Self::Failed => "failed",
            Self::Paused => "paused",
        }
    }
}

/// Returns at most one problem of each kind, the most urgent first.
pub(super) fn find(
    job: &Job,
    instances: &Instances,
    failing: Option<&Failing>,
    now_ms: u64,
) -> Vec<Problem> {
    let mut problems = Vec::from_iter(vacancy(job, failing));
    problems.extend(stall(job, instances));
    let Kind::Schedule(schedule) = &job.kind else {
        problems.extend(failing.map(restarts));
        return problems;
    };
    let leader = job.holders.first();
    if let Some(detail) = delay(schedule, leader.and_then(|claim| claim.running), now_ms) {
        let instance = leader.and_then(|claim| name_of(claim, instances));
        problems.push(Problem { instance, ..Problem::new(ProblemKind::Overdue, detail) });
    }
    problems.extend(loss(schedule).map(|detail| Problem::new(ProblemKind::Lost, detail)));
    problems.extend(failed_run(schedule, now_ms));
    if let Some(since) = schedule.paused_ms {
        problems.push(Problem::new(ProblemKind::Paused, format!("since {}", format::time(since))));
    }
    problems
}

/// Finds a job or partitions without a holder. A job or a partition that has failed and waits for
/// its restart has no holder either, but is reported as failed instead, because it needs another
/// remedy.
fn vacancy(job: &Job, failing: Option<&Failing>) -> Option<Problem> {
    match job.kind {
        Kind::Election if failing.is_some() => None,
        Kind::Election | Kind::Schedule(_) if job.holders.is_empty() => {
            Some(Problem::new(ProblemKind::Vacant, "no instance is a candidate".to_owned()))
        }
        Kind::Partitions { count } => {
            let is_vacant = |partition: &u32| {
                let owner =
                    job.holders.binary_search_by_key(&Some(*partition), |claim| claim.partition);
                let has_failed =
                    failing.is_some_and(|failing| failing.partitions.contains(partition));
                // A group without members has no instance that could restart the partition.
                let will_restart = has_failed && !job.members.is_empty();
                owner.is_err() && !will_restart
            };
            let partitions: Vec<u32> = (0..count).filter(is_vacant).collect();
            let partition = Some(*partitions.first()?);
            let ranges = format::ranges(partitions.iter().copied());
            let detail = format!("{} of {count} have no owner: {ranges}", partitions.len());
            Some(Problem { partition, partitions, ..Problem::new(ProblemKind::Vacant, detail) })
        }
        _ => None,
    }
}

/// Describes the holder that has been stalled longest.
fn stall(job: &Job, instances: &Instances) -> Option<Problem> {
    let stalls = job.holders.iter().filter_map(|claim| Some((claim.stalled?, claim)));
    let (time, claim) = stalls.clone().max_by_key(|(time, _)| *time)?;
    let place = in_partition(claim.partition);
    let detail = format!("for {}{place} on {}", format::duration(time), instances.label_of(claim));
    Some(Problem {
        partition: claim.partition,
        partitions: stalls.filter_map(|(_, claim)| claim.partition).collect(),
        instance: name_of(claim, instances),
        ..Problem::new(ProblemKind::Stalled, detail)
    })
}

/// Describes by how much a schedule is overdue. `running` is the age of the run in progress. The
/// due time of that run is not late, but the next one is if it has to wait for the run.
fn delay(schedule: &ScheduleState, running: Option<Duration>, now_ms: u64) -> Option<String> {
    // Without a run, this is 0, which is before every due time.
    let started_ms = running.map_or(0, |age| now_ms.saturating_sub(format::millis(age)));
    // The due time of a run in progress stays in `upcoming` until the run has ended.
    let is_running = schedule.upcoming.first().is_some_and(|first| *first <= started_ms);
    let due = schedule.upcoming.get(usize::from(is_running))?;
    let delay = Duration::from_millis(now_ms.saturating_sub(*due));
    let is_late = delay >= OVERDUE_MIN && schedule.paused_ms.is_none();
    is_late.then(|| format!("by {}", format::duration(delay)))
}

/// Describes the newest due times that were lost, unless a pause has skipped them or a time at
/// least as late has succeeded since.
fn loss(schedule: &ScheduleState) -> Option<String> {
    let mut latest_success = None;
    for entry in schedule.entries.iter().rev() {
        match entry.outcome {
            ScheduleOutcome::Done => latest_success = latest_success.max(Some(entry.times.end())),
            ScheduleOutcome::Paused => {}
            // An entry is a range of due times. Its end counts, because a successful repetition of
            // its first time does not make up for the later ones.
            _ if latest_success < Some(entry.times.end()) => return Some(entry.to_string()),
            _ => {}
        }
    }
    None
}

/// Describes the last run if it has failed. An interrupted run counts as neither failed nor
/// successful.
fn failed_run(schedule: &ScheduleState, now_ms: u64) -> Option<Problem> {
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
    // The last attempt may have no error text, so use that of an earlier one for the same time.
    let explained = failed.find(|run| run.due_ms == last.due_ms && !run.message.is_empty());
    let error = explained.map(|run| run.message.clone());
    let quoted = error.as_deref().map(quote).unwrap_or_default();
    let detail = format!("{}{what}{quoted}", format::relative(last.started_ms, now_ms));
    let instance = Some(explained.unwrap_or(last).instance.clone());
    Some(Problem { instance, error, ..Problem::new(ProblemKind::Failed, detail) })
}

/// Describes a leader or partitions that have failed, and are restarted.
fn restarts(failing: &Failing) -> Problem {
    let Failing { label, count, .. } = failing;
    let age = format::duration(failing.age);
    let place = in_partition(failing.partition);
    let mut detail = match &failing.message {
        Some(message) => {
            format!("{age} ago{place} on {label} ({count} in a row){}", quote(message))
        }
        None => format!("{age} ago{place} on {label} ({count} in a row; its log has the error)"),
    };
    let partitions = Vec::from_iter(failing.partitions.iter().copied());
    if partitions.len() > 1 {
        let ranges = format::ranges(partitions.iter().copied());
        detail += &format!("; {} partitions have failed: {ranges}", partitions.len());
    }
    Problem {
        kind: ProblemKind::Failed,
        detail,
        partition: failing.partition,
        partitions,
        instance: Some(failing.instance.clone()),
        error: failing.message.clone(),
    }
}

fn name_of(claim: &Claim, instances: &Instances) -> Option<String> {
    instances.report_of(claim).map(|report| report.name.clone())
}

fn in_partition(partition: Option<u32>) -> String {
    partition.map(|partition| format!(" in partition {partition}")).unwrap_or_default()
}

fn quote(error: &str) -> String {
    format!(": \"{}\"", crate::print::line(error))
}

/// The delay at which a due time is overdue. A shorter one may only be a difference between clocks.
const OVERDUE_MIN: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use quorate::internal::operating::Run;

    use super::*;

    /// Returns a schedule that is due at 60 s and 120 s. `runs` has the lines of `quorate-runs`,
    /// whose format is in docs/design/operating.md.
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
        // The arguments are the age of the run in progress, and the current time in milliseconds.
        assert_eq!(delay(&state, None, 69_999), None);
        assert_eq!(delay(&state, None, 70_000).unwrap(), "by 10s");
        // The run for 60 s has started at 61 s, so only the time 120 s can be late.
        assert_eq!(delay(&state, Some(Duration::from_secs(68)), 129_000), None);
        assert_eq!(delay(&state, Some(Duration::from_secs(70)), 131_000).unwrap(), "by 11s");
        // Here, it has started only at 138 s.
        assert_eq!(delay(&state, Some(Duration::from_secs(2)), 140_000).unwrap(), "by 20s");
        assert_eq!(delay(&ScheduleState { paused_ms: Some(1), ..state }, None, 500_000), None);
    }

    #[test]
    fn a_schedule_has_failed_until_a_run_succeeds() {
        let failed = "1\t1000\t5\tfailed\tdue\ta\tno disk\n1\t2000\t0\tgiven_up\tdue\ta\t\n";
        let interrupted = format!("{failed}2\t3000\t5\tinterrupted\tdue\ta\t\n");
        // At 9 s, the last failure has started 7 s ago. Its error is that of the earlier attempt.
        let found = failed_run(&schedule(&interrupted), 9_000);
        assert_eq!(found.unwrap().detail, "7s ago, given up: \"no disk\"");
        assert!(
            failed_run(&schedule(&format!("{failed}2\t3000\t5\tok\tdue\ta\t\n")), 9_000).is_none()
        );
    }
}
