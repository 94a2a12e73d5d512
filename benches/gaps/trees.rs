//! Scans, deletions, backups and restarts of large trees.

use std::{net::SocketAddr, thread, time::Duration};

use fixtures::bench::{
    measure::{median, percentile},
    relay::Relay,
};

use crate::{Outcome, Run, VALUE, cluster::Cluster, stores::Store, timing};

pub(crate) fn scan<S: Store>(run: &Run<'_>) -> Outcome<Vec<f64>> {
    let znodes = SMALL / run.divisor;
    let store = filled::<S>(run, znodes)?;
    near_and_far(&store, |address| time_scans::<S>(run, address, znodes))
}

/// Returns the time of a scan, in nanoseconds per znode.
pub(crate) fn scan_per_znode(run: &Run<'_>, znodes: u32) -> Outcome<Vec<f64>> {
    let znodes = znodes / run.divisor;
    let cluster = filled::<Cluster>(run, znodes)?;
    Ok(vec![time_scans::<Cluster>(run, cluster.address(), znodes)? * 1e6 / f64::from(znodes)])
}

/// Returns the 99th percentile of writes to a tree that `scanners` other clients keep scanning.
pub(crate) fn writes_beside_scans(run: &Run<'_>, scanners: usize) -> Outcome<Vec<f64>> {
    let znodes = SMALL / run.divisor;
    let cluster = filled::<Cluster>(run, znodes)?;
    let scanner = Cluster::connect(cluster.address())?;
    let writer = Cluster::connect(cluster.address())?;
    let scan = |_| Cluster::scan(&mut scanner.clone(), PARENT).map(drop);
    let (mut latencies_ns, _) = timing::beside(scanners, scan, || {
        let mut latencies_ns = Vec::new();
        for number in 0..WRITES / run.divisor {
            // A prime stride spreads the writes over the tree.
            let key = key(PARENT, number * 7_919 % znodes);
            let time = timing::once(|| Ok(writer.put(key, VALUE).wait()?))?;
            latencies_ns.push((time * 1e6) as u64);
            thread::sleep(Duration::from_millis(1));
        }
        Ok(latencies_ns)
    })?;
    Ok(vec![percentile(&mut latencies_ns, 0.99) / 1e3])
}

pub(crate) fn delete<S: Store>(run: &Run<'_>) -> Outcome<Vec<f64>> {
    let store = S::start(run)?;
    near_and_far(&store, |address| {
        // etcd keeps deleted keys in its index, so each deletion has a parent of its own.
        let parent = format!("{PARENT}-{}", address.port());
        fill(&store, &parent, SMALL / run.divisor)?;
        let mut client = S::connect(address)?;
        timing::once(|| S::delete(&mut client, &parent))
    })
}

/// Times the backups, and then a restart. They share a cluster, because its load takes longer than
/// they do. Only the first restart counts, because a later one may find a newer snapshot.
pub(crate) fn backup_and_restart<S: Store>(run: &Run<'_>) -> Outcome<Vec<f64>> {
    let mut store = filled::<S>(run, LARGE / run.divisor)?;
    thread::sleep(REST / run.divisor);
    let mut backups = 0;
    let mut times = near_and_far(&store, |address| {
        timing::repeated(Duration::ZERO, || {
            backups += 1;
            S::back_up(run, address, &format!("backup-{backups}"))
        })
    })?;
    times.push(time_restart(&mut store)?);
    Ok(times)
}

/// Returns the median of several restarts, because election timeouts are random.
pub(crate) fn restart<S: Store>(run: &Run<'_>) -> Outcome<Vec<f64>> {
    let mut store = filled::<S>(run, TINY)?;
    let times = (0..RESTARTS.div_ceil(run.divisor)).map(|_| time_restart(&mut store));
    Ok(vec![median(&times.collect::<Outcome<Vec<_>>>()?)])
}

/// Measures with the address of the leader, and then with that of a relay to it.
fn near_and_far(
    store: &impl Store,
    measure: impl FnMut(SocketAddr) -> Outcome<f64>,
) -> Outcome<Vec<f64>> {
    let relay = Relay::start(store.address(), ROUND_TRIP)?;
    [store.address(), relay.address()].into_iter().map(measure).collect()
}

fn time_scans<S: Store>(run: &Run<'_>, address: SocketAddr, znodes: u32) -> Outcome<f64> {
    let mut client = S::connect(address)?;
    timing::repeated(run.window() / 2, || {
        assert_eq!(S::scan(&mut client, PARENT)?, znodes as usize);
        Ok(())
    })
}

fn time_restart(store: &mut impl Store) -> Outcome<f64> {
    store.stop();
    timing::once(|| store.restart())
}

/// Starts a cluster with `znodes` below [`PARENT`].
fn filled<S: Store>(run: &Run<'_>, znodes: u32) -> Outcome<S> {
    let store = S::start(run)?;
    fill(&store, PARENT, znodes)?;
    Ok(store)
}

fn fill<S: Store>(store: &S, parent: &str, znodes: u32) -> Outcome {
    let mut client = S::connect(store.address())?;
    let keys: Vec<_> = (0..znodes).map(|number| key(parent, number)).collect();
    for batch in keys.chunks(BATCH) {
        S::put_all(&mut client, batch)?;
    }
    Ok(())
}

pub(crate) fn key(parent: &str, number: u32) -> String {
    format!("{parent}/{number:06}")
}

const TINY: u32 = 10;
pub(crate) const SMALL: u32 = 100_000;
pub(crate) const LARGE: u32 = 500_000;
pub(crate) const PARENT: &str = "/tree";
/// The number of keys in a transaction of the load, which must stay below 64 KiB for etcd's client.
pub(crate) const BATCH: usize = 400;
const ROUND_TRIP: Duration = Duration::from_millis(10);
/// The time in which the background work of a load can end.
const REST: Duration = Duration::from_secs(2);
const RESTARTS: u32 = 3;
const WRITES: u32 = 1_000;
