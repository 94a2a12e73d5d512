//! The concurrent handlers of quorate, which are tokio tasks on three members.
//!
//! Each new name leaves a container behind, which the cluster deletes a minute later. The
//! measurement starts after that time, so it includes those deletions and the full size of the
//! tree.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use fixtures::cluster::Founders;
use quorate::{Limits, Member, Service, node::Consistency};
use tokio::{runtime::Runtime, task::JoinSet};

use crate::{
    Outcome,
    handlers::{Load, Stopwatch, Throughput},
};

/// One acquisition and release.
struct Sample {
    ended: Instant,
    took_ns: u64,
}

pub(crate) fn measure(dir: &Path, load: Load) -> Outcome<Throughput> {
    let members = start_members(dir, load.container_grace)?;
    let start = Instant::now() + load.container_grace + DELETION_DELAY_MAX;
    let end = start + load.window;
    Runtime::new()?.block_on(async {
        let mut handlers = JoinSet::new();
        for (number, member) in members.iter().cycle().take(load.handlers).enumerate() {
            handlers.spawn(handle_requests(Service::clone(member), number, end));
        }
        tokio::time::sleep_until(start.into()).await;
        let stopwatch = Stopwatch::start()?;
        tokio::time::sleep_until(end.into()).await;
        let elapsed = stopwatch.stop()?;
        let parent = members[0].client().exists(&PARENT.parse()?, Consistency::Local).await?;

        let mut samples = Vec::new();
        while let Some(handler) = handlers.join_next().await {
            samples.extend(handler??);
        }
        let containers = parent.ok_or("no lock was acquired")?.children;
        let kept_since = end - load.container_grace - DELETION_DELAY_MAX;
        let recent = samples.iter().filter(|sample| sample.ended >= kept_since).count() as u64;
        if containers > recent {
            let excess = containers - recent;
            return Err(format!("the deletion of {excess} unused containers is overdue").into());
        }
        let measured = samples.iter().filter(|sample| (start..end).contains(&sample.ended));
        Ok(Throughput { elapsed, samples_ns: measured.map(|sample| sample.took_ns).collect() })
    })
}

fn start_members(dir: &Path, container_grace: Duration) -> Outcome<Vec<Member>> {
    let founders = Founders::new("bench", 3, dir).with_default_timeouts();
    let mut members = Vec::new();
    for index in 0..3 {
        let builder = founders.founder(index).configure(move |config| {
            let mut limits = Limits::default();
            limits.container_grace = container_grace;
            config.limits(limits)
        });
        members.push(builder.start()?);
    }
    for member in &members {
        member.ready().wait()?;
    }
    Ok(members)
}

async fn handle_requests(service: Service, number: usize, end: Instant) -> Outcome<Vec<Sample>> {
    let mut samples = Vec::new();
    let mut began = Instant::now();
    while began < end {
        let lock = service.lock(format!("{PARENT}/{number}-{}", samples.len()));
        lock.acquire().await?.release().await?;
        let ended = Instant::now();
        samples.push(Sample { ended, took_ns: u64::try_from((ended - began).as_nanos())? });
        began = ended;
    }
    Ok(samples)
}

const PARENT: &str = "/locks";
/// The time after its grace period within which an unused container must be gone.
const DELETION_DELAY_MAX: Duration = Duration::from_secs(3);
