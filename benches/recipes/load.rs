//! Generates load: as much as a recipe serves, or at a fixed rate whatever it serves.

use std::time::{Duration, Instant, SystemTime};

use quorate::{Error, service::Schedule};
use tokio::{sync::mpsc, task::JoinSet, time::sleep_until};

use crate::{
    Outcome, rate,
    recipe::{Recipe, Target},
};

/// The calls that were served in one measurement.
#[derive(Default)]
pub(crate) struct Load {
    pub(crate) per_second: f64,
    /// The mean number of permits that jobs held.
    pub(crate) permits_in_use: f64,
    pub(crate) calls: Vec<Call>,
}

pub(crate) struct Call {
    /// The time at which it was due, from the start of the measurement.
    pub(crate) due: Duration,
    /// The time from then until it completed.
    pub(crate) latency: Duration,
}

/// Measures callers that each make one call after another, after a warm-up.
pub(crate) async fn saturate(target: &Target, time: Duration) -> Outcome<Load> {
    if target.recipe == Recipe::Schedule {
        // Its runs do not overlap, so this rate keeps it behind.
        return offer(target, 2.0 / RUN.as_secs_f64(), time / 2).await;
    }
    // The first call creates the recipe's znodes.
    target.call().await?;
    let stagger = target.recipe.stagger();
    let start = Instant::now() + stagger.max(time / 3);
    let window = start..start + time;
    let mut callers = JoinSet::new();
    let count = target.recipe.callers() as u32;
    for number in 0..count {
        let target = target.clone();
        let window = window.clone();
        callers.spawn(async move {
            tokio::time::sleep(stagger * number / count).await;
            let mut holds = Vec::new();
            while Instant::now() < window.end {
                let held = target.call().await?;
                holds.extend(window.contains(&Instant::now()).then_some(held));
            }
            Ok::<_, Error>(holds)
        });
    }
    let holds = callers.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
    if holds.is_empty() {
        return Err(format!("no call completed within {time:?}").into());
    }
    Ok(Load {
        per_second: holds.len() as f64 / time.as_secs_f64(),
        permits_in_use: holds.iter().sum::<Duration>().div_duration_f64(time),
        calls: Vec::new(),
    })
}

/// Starts `per_second` calls per second for `time`, and waits until all have been served.
pub(crate) async fn offer(target: &Target, per_second: f64, time: Duration) -> Outcome<Load> {
    let count = (per_second * time.as_secs_f64()).ceil().max(1.0) as u32;
    let interval = time / count;
    if target.recipe == Recipe::Schedule {
        return offer_runs(target, interval, count).await;
    }
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for due in (0..count).map(|number| interval * number) {
        if start.elapsed() < due {
            sleep_until((start + due).into()).await;
        }
        let target = target.clone();
        tasks.spawn(async move {
            let held = target.call().await?;
            Ok::<_, Error>((held, Call { due, latency: start.elapsed() - due }))
        });
    }
    let served = tasks.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let (holds, calls): (Vec<Duration>, Vec<Call>) = served.into_iter().unzip();
    let permits_in_use = holds.iter().sum::<Duration>().div_duration_f64(start.elapsed());
    Ok(Load { per_second: rate(calls.len(), start), permits_in_use, calls })
}

/// Runs a new schedule on all members until it has made `count` runs.
async fn offer_runs(target: &Target, interval: Duration, count: u32) -> Outcome<Load> {
    let path = format!("/schedules/{}", target.next_number());
    // Due times are whole milliseconds.
    let interval = Duration::from_millis(interval.as_millis().max(1).try_into()?);
    let (sender, mut runs) = mpsc::unbounded_channel();
    let mut instances = JoinSet::new();
    for service in target.services.iter() {
        let sender = sender.clone();
        let job = move |due: SystemTime, _| async move {
            tokio::time::sleep(RUN).await;
            // The receiver is gone once it has enough runs.
            let _ = sender.send(due.elapsed().unwrap_or_default());
        };
        instances.spawn(service.schedule(&path, Schedule::every(interval), job));
    }
    drop(sender);
    let start = Instant::now();
    let mut calls = Vec::new();
    for number in 0..count {
        let latency = runs.recv().await.ok_or("the schedule has failed")?;
        calls.push(Call { due: interval * number, latency });
    }
    let per_second = rate(calls.len(), start);
    instances.shutdown().await;
    Ok(Load { per_second, calls, ..Load::default() })
}

/// The duration of a scheduled run.
const RUN: Duration = Duration::from_millis(10);
