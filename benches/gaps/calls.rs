//! Calls and commands whose reference is a simpler one of quorate itself.

use std::time::Instant;

use quorate::{Consistency, Error, Path, Service};
use tokio::task::{JoinSet, LocalSet};

use crate::{
    Outcome, Run, VALUE,
    cluster::{self, Cluster},
    stores::Store as _,
    timing,
};

pub(crate) fn register_below_new_parent(run: &Run<'_>) -> Outcome<Vec<f64>> {
    register(run, |burst| format!("/new-{burst}"))
}

pub(crate) fn register_below_existing_parent(run: &Run<'_>) -> Outcome<Vec<f64>> {
    register(run, |_| EXISTING.to_owned())
}

/// Returns the time of a burst of registrations, and that of the slowest put beside it. Both are
/// means, because a burst is sometimes fast only because its first call has won a race.
fn register(run: &Run<'_>, parent: impl Fn(u32) -> String) -> Outcome<Vec<f64>> {
    let cluster = Cluster::found(run)?;
    let service = cluster.follower();
    // This also opens the session.
    let _first = service.register(EXISTING, VALUE).wait()?;
    let bursts = BURSTS.div_ceil(run.divisor);
    let mut means = vec![0.0; 2];
    for parent in (0..bursts).map(parent) {
        let mut registrations = Vec::new();
        let burst = || {
            let calls: Vec<_> = (0..BURST).map(|_| service.register(&parent, VALUE)).collect();
            for call in calls {
                registrations.push(call.wait()?);
            }
            Ok(())
        };
        let put = |_| Ok(service.put("/unrelated", VALUE).wait()?);
        let (time, slowest_put) = timing::beside(1, put, || timing::once(burst))?;
        means[0] += time / f64::from(bursts);
        means[1] += slowest_put / f64::from(bursts);
        let removals: Vec<_> = registrations.into_iter().map(|entry| entry.remove()).collect();
        for removal in removals {
            removal.wait()?;
        }
    }
    Ok(means)
}

pub(crate) fn concurrent_additions(run: &Run<'_>) -> Outcome<Vec<f64>> {
    concurrent(run, async |service| service.counter(SHARED).add(1).await.map(drop))
}

pub(crate) fn concurrent_puts(run: &Run<'_>) -> Outcome<Vec<f64>> {
    concurrent(run, async |service| service.put(SHARED, "1").await)
}

/// Returns the microseconds per completed call, while many tasks repeat it on one service.
fn concurrent(
    run: &Run<'_>,
    call: impl AsyncFn(&Service) -> Result<(), Error> + Copy + 'static,
) -> Outcome<Vec<f64>> {
    let cluster = Cluster::found(run)?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let window = run.window();
    LocalSet::new().block_on(&runtime, async {
        // The first call creates the znode.
        call(cluster.leader()).await?;
        let start = Instant::now();
        let mut callers = JoinSet::new();
        for _ in 0..CALLERS {
            let service = cluster.leader().service().clone();
            callers.spawn_local(async move {
                let mut calls = 0;
                while start.elapsed() < window {
                    call(&service).await?;
                    calls += 1;
                }
                Ok::<u32, Error>(calls)
            });
        }
        let calls = callers.join_all().await.into_iter().sum::<Result<u32, _>>()?;
        Ok(vec![start.elapsed().as_secs_f64() * 1e6 / f64::from(calls)])
    })
}

pub(crate) fn service_get(run: &Run<'_>) -> Outcome<Vec<f64>> {
    read_beside_writers(run, |service| service.get(SHARED).wait().map(drop))
}

pub(crate) fn client_get(run: &Run<'_>) -> Outcome<Vec<f64>> {
    let path = Path::new(SHARED)?;
    read_beside_writers(run, |service| {
        service.client().get(&path, Consistency::Linearizable).wait().map(drop)
    })
}

/// Returns the time of a read, while other threads write other paths through the same service.
fn read_beside_writers(
    run: &Run<'_>,
    read: impl Fn(&Service) -> Result<(), Error>,
) -> Outcome<Vec<f64>> {
    let cluster = Cluster::found(run)?;
    let service = cluster.leader().service();
    service.put(SHARED, VALUE).wait()?;
    let put = |writer| Ok(service.put(format!("/writer-{writer}"), VALUE).wait()?);
    let reads = || timing::repeated(run.window(), || Ok(read(service)?));
    let (time, _) = timing::beside(WRITERS, put, reads)?;
    Ok(vec![time])
}

/// Returns the time of a command, from the start of its process to its exit.
pub(crate) fn command(run: &Run<'_>, arguments: &[&str]) -> Outcome<Vec<f64>> {
    let cluster = Cluster::found(run)?;
    let command = || cluster::command(run, cluster.address(), arguments);
    Ok(vec![timing::repeated(run.window(), command)?])
}

const EXISTING: &str = "/existing";
const SHARED: &str = "/shared";
/// The number of registrations in a burst.
const BURST: usize = 1_000;
const BURSTS: u32 = 5;
const CALLERS: usize = 48;
const WRITERS: usize = 4;
