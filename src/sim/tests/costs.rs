//! Counted work takes virtual time (docs/design/testing.md, "Work takes time").

use std::time::Duration;

use bytes::Bytes;

use crate::{
    base::{
        op::{Filter, Op, Txn},
        path::Path,
    },
    client::Completion,
    sim::Cluster,
};

/// Runs the cluster until `call` has succeeded, and returns its result.
fn wait<T>(cluster: &mut Cluster, mut call: Completion<T>) -> T {
    // This wakes the hosts, so that the call does not wait for their next tick.
    cluster.run_script_for(Duration::from_micros(1)).unwrap();
    cluster.run_until(Duration::from_secs(30), |_| call.try_take()).unwrap().unwrap()
}

/// Deletes a subtree of 10,000 znodes, on which the leader has this many `watches`. Returns the
/// time until the response. Work takes virtual time only if `has_costs`.
fn watched_deletion(has_costs: bool, watches: u32) -> Duration {
    let mut cluster = Cluster::builder().costs(has_costs).build().unwrap();
    let leader = cluster.run_until(Duration::from_secs(30), |cluster| cluster.leader()).unwrap();
    let client = cluster.client(leader).unwrap();
    let parent = Path::new("/tasks").unwrap();
    let numbers: Vec<u32> = (0..9_999).collect();
    for batch in numbers.chunks(1_000) {
        let put = |number: &u32| Op::Put {
            path: parent.join(&number.to_string()).unwrap(),
            data: Bytes::from_static(b"1"),
        };
        wait(&mut cluster, client.txn(Txn::all(batch.iter().map(put))));
    }
    let watch = |_| wait(&mut cluster, client.watch(Filter::Subtree(parent.clone()), None));
    let _unread: Vec<_> = (0..watches).map(watch).collect();

    let began = cluster.now();
    wait(&mut cluster, client.txn(Txn::all([Op::DeleteTree { path: parent.clone() }])));
    // The second write waits for any work that the deletion has left behind.
    wait(&mut cluster, client.txn(Txn::all([Op::Exists { path: parent }])));
    cluster.now() - began
}

#[test]
#[ignore = "slow"]
fn a_deletion_takes_time_for_its_znodes_but_hardly_any_for_its_watches() {
    let free = watched_deletion(false, 1);
    let one = watched_deletion(true, 1);
    // The margin is a microsecond for each of the 10,000 znodes.
    assert!(one > free + Duration::from_millis(10), "{one:?} and {free:?}");
    let many = watched_deletion(true, 500);
    assert!(many < 2 * one, "{many:?} and {one:?}");
}

#[test]
#[ignore = "slow"]
fn no_offender_hurts_another_client() {
    // The seeds take the 14 kinds of overload in turn, so the full length has each twice. Seed 1
    // takes little time to simulate.
    let seeds = testkit::length::pick(vec![1], (0..28).collect());
    seeds.into_iter().for_each(|seed| crate::sim::swarm::run_offender(seed).unwrap());
}
