//! The cost of acquiring and releasing locks and permits, without and with waiters.

use std::{future::ready, sync::Arc, time::Duration};

use quorate::{
    client::{Client, Error},
    service::{Lock, Service},
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use crate::{
    Outcome,
    load::{Tasks, WINDOW},
    scenarios::Scale,
    table::Row,
    watch_events,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Claim {
    Lock,
    Read,
    Write,
    Permit,
}

impl Claim {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Lock => "a lock",
            Self::Read => "a read lock",
            Self::Write => "a write lock",
            Self::Permit => "a permit",
        }
    }

    fn at(self, service: &Service, path: &str) -> Lock {
        match self {
            Self::Lock => service.lock(path),
            Self::Read => service.read_lock(path),
            Self::Write => service.write_lock(path),
            Self::Permit => service.semaphore(path, 1),
        }
    }
}

/// Alternates between a put and an uncontended claim, and compares their median latencies.
pub(crate) async fn uncontended(client: &Client, scale: Scale, claim: Claim) -> Outcome<Row> {
    let service = Service::new(client.clone());
    let mut writes = Vec::new();
    let mut claims = Vec::new();
    for _ in 0..scale.of(ACQUISITIONS) {
        writes.push(latency(async { service.put("/value", "1").await }).await?);
        claims
            .push(latency(async { claim.at(&service, "/claim").run(|_| ready(())).await }).await?);
    }
    Ok(Row::Writes { write_us: median_us(writes), claim_us: median_us(claims) })
}

async fn latency(call: impl Future<Output = Result<(), Error>>) -> Outcome<Duration> {
    let start = Instant::now();
    call.await?;
    Ok(start.elapsed())
}

fn median_us(mut times: Vec<Duration>) -> f64 {
    times.sort();
    times[times.len() / 2].as_secs_f64() * 1e6
}

/// Counts the watch events per release, with few and with many waiters. Only an event wakes one.
pub(crate) async fn wakeups(client: &Client, scale: Scale, claim: Claim) -> Outcome<Row> {
    let [few, many] = WAITERS.map(|count| scale.of(count));
    let base = events_per_release(client, claim, few, few / 2).await?;
    let scaled = events_per_release(client, claim, many, few / 2).await?;
    Ok(Row::Wakeups { base, scaled })
}

async fn events_per_release(
    client: &Client,
    claim: Claim,
    waiters: usize,
    releases: usize,
) -> Outcome<f64> {
    let service = Service::new(client.clone());
    let release = Arc::new(Notify::new());
    let mut holders = Tasks::default();
    // The first of them holds.
    for spawned in 1..=waiters + 1 {
        let release = Arc::clone(&release);
        holders.spawn(|acquired| {
            claim.at(&service, "/queue").run(async move |_| {
                acquired.increment();
                release.notified().await;
            })
        });
        if spawned % WINDOW == 0 || spawned > waiters {
            while client.status().await?.ephemerals < spawned as u64 {
                sleep(Duration::from_millis(10)).await;
            }
        }
    }
    holders.reach(1).await?;
    let before = watch_events::total().await;
    for released in 1..=releases {
        release.notify_one();
        holders.reach(released + 1).await?;
    }
    let events = watch_events::total().await - before;
    holders.cancel().await;
    service.close().await?;
    Ok(events as f64 / releases as f64)
}

pub(crate) const WAITERS: [usize; 2] = [100, 1_000];
const ACQUISITIONS: usize = 2_000;
