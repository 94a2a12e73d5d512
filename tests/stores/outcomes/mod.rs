//! Adds to the stores that later releases must open. It leaves an at-most-once schedule at
//! `/outcomes/schedule`, with every kind of outcome and a run that an operator has requested. It is
//! paused, and has a pending request to repeat its first time. `/outcomes/expected` lists its
//! *entries*, which are ranges of due times with their outcome.
//!
//! This module may only use the API of release 0.6.0, because `write_0_6.rs` compiles it in a
//! checkout of that release.

use std::{
    fmt::Write as _,
    future::pending,
    time::{Duration, UNIX_EPOCH},
};

use quorate::{
    Service,
    service::{FailurePolicy, Schedule, ScheduleOutcome, Term},
};
use tokio::select;

use crate::common::Result;

pub(crate) async fn write(service: &Service) -> Result<()> {
    // With this policy, the planned failure below does not end the call.
    let service = &service.clone().with_failure_policy(FailurePolicy::restart(|_| {}));
    let control = service.schedule_control(PATH);
    run_briefly(service, |_| async {}).await?;
    let first = *control.status().await?.entries[0].times.start();

    // A call that is never polled again leaves no result, as in a crash, so its time is `Unknown`.
    let schedule = Schedule::every(INTERVAL).at_most_once().max_delay(INTERVAL);
    let crashing = Service::new(service.client().clone());
    let mut hung = Box::pin(crashing.schedule(PATH, schedule, |_, _| pending()));
    select! {
        biased;
        ended = &mut hung => ended?,
        slept = service.sleep(2 * INTERVAL) => slept?,
    }
    std::mem::forget(hung);
    crashing.close().await?;
    // The times without a leader exceed the maximum delay, and are `Missed`.
    service.sleep(4 * INTERVAL).await?;
    run_briefly(service, |_| async {}).await?;

    // The times of the pause are `Paused`, but the requested run is made.
    control.pause().await?;
    control.run(first).await?;
    run_briefly(service, |_| async {}).await?;
    control.resume().await?;
    // An at-most-once run that fails is `GivenUp`.
    run_briefly(service, |term| async move { term.fail("a planned failure") }).await?;
    control.pause().await?;
    control.run(first).await?;

    let entries = control.status().await?.entries;
    for outcome in OUTCOMES {
        if !entries.iter().any(|entry| entry.outcome == outcome) {
            return Err(format!("no entry is {outcome:?}: {entries:?}").into());
        }
    }
    let mut text = String::new();
    for entry in entries {
        let first_ms = entry.times.start().duration_since(UNIX_EPOCH)?.as_millis();
        let last_ms = entry.times.end().duration_since(UNIX_EPOCH)?.as_millis();
        writeln!(text, "{first_ms} {last_ms} {:?} {}", entry.outcome, entry.is_requested)?;
    }
    service.put("/outcomes/expected", text).await?;
    Ok(())
}

/// Leads the schedule with `job` for three intervals.
async fn run_briefly<J>(service: &Service, job: fn(Term) -> J) -> Result<()>
where
    J: Future<Output = ()> + Send,
{
    let schedule = Schedule::every(INTERVAL).at_most_once().max_delay(INTERVAL);
    select! {
        biased;
        ended = service.schedule(PATH, schedule, move |_, term| job(term)) => Ok(ended?),
        slept = service.sleep(3 * INTERVAL) => Ok(slept?),
    }
}

const PATH: &str = "/outcomes/schedule";
const INTERVAL: Duration = Duration::from_secs(1);
const OUTCOMES: [ScheduleOutcome; 5] = [
    ScheduleOutcome::Done,
    ScheduleOutcome::GivenUp,
    ScheduleOutcome::Missed,
    ScheduleOutcome::Paused,
    ScheduleOutcome::Unknown,
];
