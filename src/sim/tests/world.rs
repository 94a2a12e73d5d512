//! Tests of the conditions that are not faults: latency, bandwidth, ids, load and learners.
//! `Cluster::heal` does not end them.

use std::time::Duration;

use super::manual_faults::path;
use crate::{
    base::{id::NodeId, op::CreateMode},
    sim::{Builder, Cluster, world::World},
};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);
const LONG: Duration = Duration::from_secs(60);

/// Returns a cluster that has had a leader for some time, and that leader.
fn elected(builder: Builder) -> (Cluster, NodeId) {
    let mut cluster = builder.build().expect("a valid configuration");
    cluster.run_until(LONG, |cluster| cluster.leader()).expect("an election");
    cluster.run_for(3 * SECOND).expect("nothing breaks");
    let leader = cluster.leader().expect("it still leads");
    (cluster, leader)
}

/// Returns the milliseconds that a write of `bytes` takes at `node`.
fn write_ms(cluster: &mut Cluster, node: NodeId, bytes: usize) -> u128 {
    let began = cluster.now();
    let client = cluster.client(node).expect("it runs");
    let path = path(&format!("/at-{}", began.as_nanos()));
    let mut write = client.create(&path, vec![7; bytes], CreateMode::Persistent);
    cluster.run_until(LONG, |_| write.try_take()).expect("a response").expect("it succeeds");
    (cluster.now() - began).as_millis()
}

#[test]
fn a_write_takes_the_round_trip_to_the_nearest_quorum_also_after_healing() {
    // The round trips are 40 ms between the machines 0 and 1, 80 ms between 0 and 2, and 120 ms
    // between 1 and 2.
    let between = |one: usize, other: usize| [40, 80, 120][one + other - 1] * MILLISECOND;
    let (mut cluster, leader) = elected(Cluster::builder().round_trips(between));
    let position = cluster.nodes().iter().position(|node| *node == leader).expect("a founder");
    let nearest = [40, 40, 80][position];
    // The quorum is the leader and its nearest peer. Syncs and processing add less than 10 ms.
    assert!((nearest..nearest + 10).contains(&write_ms(&mut cluster, leader, 1)));

    let began = cluster.now();
    let client = cluster.client(leader).expect("it runs");
    // The frames of this write are in flight during the healing, which must not speed them up.
    let mut write = client.create(&path("/healed"), "", CreateMode::Persistent);
    cluster.run_for(5 * MILLISECOND).expect("nothing breaks");
    cluster.heal();
    cluster.run_until(LONG, |_| write.try_take()).expect("a response").expect("it succeeds");
    assert!((cluster.now() - began).as_millis() >= nearest);
}

#[test]
fn a_large_write_takes_the_time_of_its_transmission() {
    // The bandwidth is in bits per second. The link carries 1 MB per second, so 200 kB take 200 ms.
    let (mut cluster, leader) = elected(Cluster::builder().bandwidth(8_000_000));
    assert!(write_ms(&mut cluster, leader, 1) < 10);
    assert!((200..220).contains(&write_ms(&mut cluster, leader, 200_000)));
}

#[test]
fn a_write_takes_the_commit_latency_also_after_healing() {
    let (mut cluster, leader) =
        elected(Cluster::builder().nodes(1).commit_latency(100 * MILLISECOND));
    cluster.heal();
    // The range allows for one or two syncs.
    assert!((100..210).contains(&write_ms(&mut cluster, leader, 1)));
}

#[test]
fn hashed_ids_depend_on_the_seed() {
    let ids = |seed| {
        let (mut cluster, _) = elected(Cluster::builder().seed(seed).hashed_ids(true));
        // This adds a machine, whose id must be hashed too.
        cluster.join();
        cluster.nodes()
    };
    let first = ids(1);
    assert_eq!(first, ids(1));
    assert!(ids(2).iter().all(|id| id.as_u64() > 1 << 32 && !first.contains(id)));
}

#[test]
fn a_load_writes_at_its_rate_until_it_is_stopped() {
    let (mut cluster, leader) = elected(Cluster::builder());
    for rate in [200, 0] {
        cluster.set_load(rate);
        cluster.run_for(SECOND).expect("nothing breaks");
    }
    // The load writes `/load`, so its version counts the writes. Only the first second had any.
    let stat = cluster.view(leader).expect("it runs").stat(&path("/load"));
    let version = stat.expect("it is readable").expect("it exists").version;
    assert!((195..=200).contains(&version), "{version}");
}

#[test]
#[ignore = "slow"]
fn learners_come_and_go_until_the_cluster_is_healed() {
    // A learner arrives about once a second, and is removed after one to three seconds.
    let (mut cluster, _) = elected(Cluster::builder().learners(SECOND));
    cluster.run_for(15 * SECOND).expect("nothing breaks");
    cluster.heal();
    let machines = cluster.nodes();
    cluster.run_for(5 * SECOND).expect("nothing breaks");
    assert_eq!(cluster.nodes(), machines);
    assert_eq!(cluster.voters(), machines[..3]);
    let members = cluster.members();
    assert!(cluster.agree(&members));
    // A machine is *dead* once its member has stopped for good, as a removed learner does. About 13
    // learners should have left, so 5 is a loose bound for the random arrivals.
    let departed = machines.iter().filter(|node| cluster.is_dead(**node).is_some());
    assert!(departed.clone().all(|node| !members.contains(node)));
    assert!(departed.count() >= 5, "{machines:?}");
}

/// `World::draw` derives a world from a seed. 300 ms is the longest supported round trip and commit
/// latency. `round_trip` takes the positions of two machines.
#[test]
fn drawn_round_trips_are_symmetric_and_within_their_bound() {
    for world in (0..200).map(World::draw) {
        assert!(world.round_trip_max().max(world.commit_latency) <= 300 * MILLISECOND, "{world}");
        for (one, other) in (0..7).flat_map(|one| (0..7).map(move |other| (one, other))) {
            assert_eq!(world.round_trip(one, other), world.round_trip(other, one), "{world}");
            assert!(world.round_trip(one, other) <= world.round_trip_max(), "{world}");
        }
    }
}
