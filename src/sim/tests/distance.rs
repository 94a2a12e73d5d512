//! Tests of progress on long links and slow disks, in virtual time.

use std::time::Duration;

use super::manual_faults::path;
use crate::{
    Consistency, Limits,
    client::Completion,
    id::NodeId,
    node::NotReady,
    op::CreateMode,
    sim::{Builder, Cluster},
    wal::Keep,
};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(50);
const LONG: Duration = Duration::from_secs(60);
const SEEDS: u64 = if cfg!(debug_assertions) { 8 } else { 200 };

fn apart(round_trip: Duration) -> Builder {
    Cluster::builder().hashed_ids(true).disk_thread(true).round_trips(move |_, _| round_trip)
}

fn readiness(cluster: &Cluster, node: NodeId) -> Result<(), NotReady> {
    cluster.status(node).ok_or(NotReady::NoLeader)?.check_ready()
}

fn are_all_ready(cluster: &Cluster) -> bool {
    cluster.nodes().into_iter().all(|node| readiness(cluster, node).is_ok())
}

/// Returns a cluster whose members are ready, its leader, and a follower.
fn ready(builder: Builder) -> (Cluster, NodeId, NodeId) {
    let mut cluster = builder.build().expect("a valid configuration");
    cluster.run_until(LONG, |cluster| are_all_ready(cluster).then_some(())).expect("all ready");
    cluster.run_for(2 * SECOND).expect("nothing breaks");
    let leader = cluster.leader().expect("it still leads");
    let follower = cluster.nodes().into_iter().find(|node| *node != leader).expect("a follower");
    (cluster, leader, follower)
}

/// Returns the time that a successful call takes.
fn time<T>(cluster: &mut Cluster, mut call: Completion<T>) -> Duration {
    let began = cluster.now();
    cluster.run_until(LONG, |_| call.try_take()).expect("a response").expect("it succeeds");
    cluster.now() - began
}

fn write(cluster: &mut Cluster, node: NodeId, bytes: usize) -> Duration {
    let path = path(&format!("/at-{}", cluster.now().as_nanos()));
    let client = cluster.client(node).expect("it runs");
    time(cluster, client.create(&path, vec![7; bytes], CreateMode::Persistent))
}

fn term(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.status(node).expect("it runs").term
}

#[test]
fn a_read_takes_two_round_trips_while_earlier_ones_are_in_flight() {
    for round_trip in [160, 300, 450].map(Duration::from_millis) {
        let (mut cluster, _, follower) = ready(apart(round_trip));
        let client = cluster.client(follower).expect("it runs");
        let read = || client.get(&path("/"), Consistency::Linearizable);
        for _ in 0..5 {
            let _earlier = read();
            cluster.run_for(70 * MILLISECOND).expect("nothing breaks");
            let took = time(&mut cluster, read());
            assert!(took <= 2 * round_trip + 3 * TICK, "{took:?} at {round_trip:?}");
        }
    }
}

#[test]
fn a_write_under_load_takes_one_round_trip_on_the_leader_and_two_on_a_follower() {
    let round_trip = 250 * MILLISECOND;
    let (mut cluster, leader, follower) = ready(apart(round_trip));
    cluster.set_load(600);
    cluster.run_for(SECOND).expect("nothing breaks");
    for _ in 0..3 {
        assert!(write(&mut cluster, leader, 1) <= round_trip * 11 / 10);
        assert!(write(&mut cluster, follower, 1) <= round_trip * 21 / 10);
    }
}

#[test]
fn a_killed_leader_costs_one_term_and_seven_round_trips() {
    for seed in 0..SEEDS {
        let round_trip = [100, 250, 300][seed as usize % 3] * MILLISECOND;
        let builder = apart(round_trip).seed(seed).nodes(3 + seed % 2 * 2);
        let (mut cluster, leader, follower) = ready(builder);
        let before = term(&cluster, follower);
        cluster.kill(leader);
        let pause = write(&mut cluster, follower, 1);
        assert!(pause <= 7 * round_trip + 200 * MILLISECOND, "seed {seed}: {pause:?}");
        assert_eq!(term(&cluster, follower), before + 1, "seed {seed}");
    }
}

#[test]
fn a_silent_leader_costs_one_term_even_with_slow_disks() {
    for seed in 0..SEEDS {
        let commit = [0, 300][seed as usize % 2] * MILLISECOND;
        let builder = apart(300 * MILLISECOND).seed(seed).commit_latency(commit);
        let (mut cluster, leader, follower) = ready(builder);
        let before = term(&cluster, follower);
        cluster.crash(leader, Some(Keep::Everything), LONG);
        write(&mut cluster, follower, 1);
        assert_eq!(term(&cluster, follower), before + 1, "seed {seed}");
    }
}

#[test]
fn a_voter_that_cannot_receive_does_not_keep_the_others_from_campaigning() {
    for seed in 0..SEEDS.div_ceil(4) {
        let (mut cluster, leader, _) = ready(apart(100 * MILLISECOND).seed(seed).nodes(5));
        let mut others = cluster.nodes();
        others.retain(|node| *node != leader);
        others.sort_unstable();
        for &other in &others[1..] {
            cluster.cut_one_way(other, others[0]);
        }
        cluster.kill(leader);
        let pause = write(&mut cluster, others[1], 1);
        assert!(pause <= 3 * SECOND, "seed {seed}: {pause:?}");
    }
}

#[test]
fn a_distant_learner_under_load_is_synced_and_promoted() {
    let (mut cluster, leader, follower) = ready(apart(300 * MILLISECOND));
    let client = cluster.client(leader).expect("it runs");
    time(&mut cluster, client.demote(follower));
    cluster.set_load(1_200);
    for _ in 0..10 {
        cluster.run_for(200 * MILLISECOND).expect("nothing breaks");
        assert!(cluster.status(leader).expect("it runs").synced.contains(&follower));
    }
    time(&mut cluster, client.promote(follower));
}

#[test]
fn slow_disks_under_load_leave_all_members_ready_and_allow_a_transfer() {
    // The log starts several segments, and each member takes a snapshot.
    let limits = Limits { snapshot_log_bytes: 30_000, ..Limits::default() };
    let builder = apart(300 * MILLISECOND).commit_latency(300 * MILLISECOND);
    let (mut cluster, leader, follower) =
        ready(builder.config(move |config| config.limits(limits.clone())));
    cluster.set_load(100);
    for _ in 0..200 {
        cluster.run_for(70 * MILLISECOND).expect("nothing breaks");
        for node in cluster.nodes() {
            assert_eq!(readiness(&cluster, node), Ok(()), "at {:?}", cluster.now());
        }
    }
    let before = term(&cluster, leader);
    let _transfer = cluster.client(leader).expect("it runs").transfer_leader(follower);
    let has_moved = |cluster: &mut Cluster| cluster.leader().filter(|node| *node == follower);
    cluster.run_until(5 * SECOND, has_moved).expect("the leadership moves");
    assert_eq!(term(&cluster, follower), before + 1);
}

/// Returns a cluster in which a follower is about to restart, and needs a snapshot of `bytes`.
fn lagging(builder: Builder, bytes: usize) -> (Cluster, NodeId, NodeId) {
    let limits =
        Limits { log_tail_bytes_max: 1 << 20, history_bytes_max: 1 << 10, ..Limits::default() };
    let (mut cluster, leader, follower) =
        ready(builder.config(move |config| config.limits(limits.clone())));
    cluster.crash(follower, None, LONG);
    for _ in 0..bytes / 1_000_000 {
        write(&mut cluster, leader, 1_000_000);
    }
    let has_restarted = |cluster: &mut Cluster| cluster.is_up(follower).then_some(());
    cluster.run_until(2 * LONG, has_restarted).expect("a restart");
    (cluster, leader, follower)
}

#[test]
fn a_snapshot_uses_half_of_a_long_link_and_its_receiver_is_not_ready() {
    let (megabytes, bits_per_second) =
        if cfg!(debug_assertions) { (12, 20_000_000) } else { (60, 100_000_000) };
    let builder = apart(250 * MILLISECOND).bandwidth(bits_per_second);
    let (mut cluster, leader, follower) = lagging(builder, megabytes * 1_000_000);
    let began = cluster.now();
    let commit = cluster.status(leader).expect("it runs").commit;
    let is_ready = |cluster: &mut Cluster| {
        let status = cluster.status(follower)?;
        status.check_ready().ok().map(|()| status.applied)
    };
    let applied = cluster.run_until(LONG, is_ready).expect("it catches up");
    assert!(applied >= commit, "ready at {applied} of {commit}");
    let at_full_speed = SECOND * megabytes as u32 * 8 / (bits_per_second / 1_000_000) as u32;
    let took = cluster.now() - began;
    assert!(took <= 2 * at_full_speed, "{took:?} instead of {at_full_speed:?}");
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn a_burst_that_outlasts_the_bound_on_the_lag_leaves_the_leader_ready() {
    let (mut cluster, leader, _) = ready(apart(100 * MILLISECOND).bandwidth(4_000_000));
    let client = cluster.client(leader).expect("it runs");
    let mut writes = Vec::new();
    for _ in 0..70 {
        writes.push(client.set(&path("/"), vec![7; 50_000], None));
        cluster.run_for(10 * MILLISECOND).expect("nothing breaks");
    }
    let began = cluster.now();
    let is_done = |cluster: &mut Cluster| {
        assert_eq!(readiness(cluster, leader), Ok(()), "at {:?}", cluster.now() - began);
        writes.iter().all(Completion::is_done).then_some(())
    };
    cluster.run_until(LONG, is_done).expect("the burst ends");
    assert!(cluster.now() - began > 5 * SECOND);
    cluster.run_until(2 * SECOND, |cluster| are_all_ready(cluster).then_some(())).expect("ready");
}
