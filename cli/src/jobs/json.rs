//! Jobs as JSON. Ids and tokens are strings, because many parsers round large numbers.

use quorate::{
    internal::operating::{Run, outcome_name},
    service::ScheduleEntry,
};
use serde_json::{Value, json};

use crate::{
    clients::kind_name,
    format,
    survey::{Claim, Job, Kind, Problem, Survey},
};

/// Returns the line of `quorate jobs --json` for one job.
pub(crate) fn job(job: &Job, survey: &Survey) -> Value {
    let claims =
        |claims: &[Claim]| claims.iter().map(|found| claim(found, job, survey)).collect::<Vec<_>>();
    let mut line = json!({
        "path": job.path.as_str(),
        "kind": job.kind.name(),
        "at_ms": survey.now_ms,
        "holders": claims(&job.holders),
        "waiters": claims(&job.waiters),
        "problems": job.problems.iter().map(problem).collect::<Vec<_>>(),
    });
    match &job.kind {
        Kind::Lock | Kind::ReadWriteLock | Kind::Election => {}
        Kind::Semaphore { limit } => line["limit"] = json!(limit),
        Kind::Barrier { size } => line["size"] = json!(size),
        Kind::Partitions { count } => {
            line["count"] = json!(count);
            line["members"] = json!(claims(&job.members));
        }
        Kind::Schedule(schedule) => {
            line["paused"] = json!(schedule.paused_ms.is_some());
            // An operator has requested a run that has not started.
            line["requested"] = json!(schedule.is_requested);
            line["next_due_ms"] = json!(schedule.upcoming.first());
            line["runs"] = schedule.runs.iter().map(run).collect();
            line["outcomes"] = schedule.entries.iter().map(entry).collect();
        }
    }
    line
}

fn problem(problem: &Problem) -> Value {
    json!({
        "problem": problem.kind.name(),
        "detail": problem.detail,
        // The partition that `detail` is about, and then all that have this problem.
        "partition": problem.partition,
        "partitions": problem.partitions,
        "instance": problem.instance,
        "error": problem.error,
    })
}

/// Describes a holder, a waiter or a member. The fields are those of [`Claim`], and of the report
/// in which its session names its process.
fn claim(claim: &Claim, job: &Job, survey: &Survey) -> Value {
    let report = survey.instances.report_of(claim);
    let connection = claim.session.and_then(|session| survey.instances.connection(session));
    json!({
        "znode": claim.path.as_str(),
        "session": claim.session.map(|session| session.to_string()),
        "czxid": claim.czxid.as_u64().to_string(),
        "name": report.map(|report| &report.name),
        "host": report.map(|report| &report.host),
        "pid": report.map(|report| report.pid),
        "drained": report.is_some_and(|report| job.drained.contains(&report.name)),
        "client": connection.map(|(kind, _)| kind_name(kind)),
        "address": connection.map(|(_, address)| address),
        "data": claim.data,
        // 0 stands for a cluster without a wall clock.
        "since_ms": Some(claim.since_ms).filter(|since| *since > 0),
        // If this is false, `since_ms` is the time at which the holder began to wait.
        "since_is_exact": claim.is_exact,
        // Whether the claim was granted so recently that its holder has not published the time yet.
        "new": claim.is_new,
        "partition": claim.partition,
        // The age of a schedule's current run, and the time for which a job has not yielded.
        "running_ms": claim.running.map(format::millis),
        "stalled_ms": claim.stalled.map(format::millis),
        // An eviction replaces the claim with a placeholder until the holder's lease has run out.
        "evicted": claim.is_placeholder(),
    })
}

/// Describes a range of a schedule's due times that share one outcome.
fn entry(entry: &ScheduleEntry) -> Value {
    json!({
        "first_ms": format::unix_ms(*entry.times.start()),
        "last_ms": format::unix_ms(*entry.times.end()),
        "outcome": outcome_name(entry.outcome),
        "requested": entry.is_requested,
    })
}

/// Describes one attempt to run a schedule's job.
fn run(run: &Run) -> Value {
    json!({
        "due_ms": run.due_ms,
        "started_ms": run.started_ms,
        "duration_ms": format::millis(run.duration),
        "outcome": run.outcome.name(),
        "requested": run.is_requested,
        "instance": run.instance,
        "error": Some(&run.message).filter(|message| !message.is_empty()),
    })
}
