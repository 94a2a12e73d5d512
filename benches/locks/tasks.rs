//! The concurrent handlers of quorate, which are tokio tasks on three members.

use std::{ops::Range, path::Path, time::Instant};

use fixtures::cluster::Founders;
use quorate::{Consistency, Member, Service};
use tokio::{runtime::Runtime, task::JoinSet};

use crate::{
    Outcome,
    handlers::{Load, Row, Stopwatch, Throughput},
    memory,
};

pub(crate) fn measure(dir: &Path, load: Load) -> Outcome<Row> {
    memory::reset_own_peak()?;
    let members = start_members(dir)?;
    let start = Instant::now() + load.window / 5;
    let end = start + load.window;
    Runtime::new()?.block_on(async {
        let mut handlers = JoinSet::new();
        for (number, member) in members.iter().cycle().take(load.handlers).enumerate() {
            handlers.spawn(handle_requests(Service::clone(member), number, start..end));
        }
        tokio::time::sleep_until(start.into()).await;
        let stopwatch = Stopwatch::start()?;
        tokio::time::sleep_until(end.into()).await;
        let elapsed = stopwatch.stop()?;
        let memory_bytes = memory::own_peak()? / members.len() as u64;

        let mut samples_ns = Vec::new();
        while let Some(handler) = handlers.join_next().await {
            samples_ns.extend(handler??);
        }
        let client = members[0].client();
        let parent = client.exists(&PARENT.parse()?, Consistency::Linearizable).await?;
        let left = parent.map_or(0, |stat| stat.children);
        if left > UNUSED_PATHS_MAX + load.handlers as u64 {
            return Err(format!("released locks have left {left} znodes").into());
        }
        Ok(Row { throughput: Throughput { elapsed, samples_ns }, memory_bytes })
    })
}

fn start_members(dir: &Path) -> Outcome<Vec<Member>> {
    let founders = Founders::new("bench", 3, dir).with_default_timeouts();
    let mut members = Vec::new();
    for index in 0..3 {
        members.push(founders.founder(index).start()?);
    }
    for member in &members {
        member.ready().wait()?;
    }
    Ok(members)
}

/// Locks new names until the end of `window`. Returns the time of each acquisition and release
/// that has ended within `window`.
async fn handle_requests(
    service: Service,
    number: usize,
    window: Range<Instant>,
) -> Outcome<Vec<u64>> {
    let mut samples_ns = Vec::new();
    let mut order = 0_u64;
    let mut began = Instant::now();
    while began < window.end {
        service.lock(format!("{PARENT}/{number}-{order}")).acquire().await?.release().await?;
        let ended = Instant::now();
        if window.contains(&ended) {
            samples_ns.push(u64::try_from((ended - began).as_nanos())?);
        }
        order += 1;
        began = ended;
    }
    Ok(samples_ns)
}

const PARENT: &str = "/locks";
/// The number of unused paths at which the leader removes some (docs/jobs.md).
const UNUSED_PATHS_MAX: u64 = 1_250;
