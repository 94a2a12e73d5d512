//! Tests of short logs under crashes and changes of leader, with all checks of the simulator.
//!
//! A member can keep only a short tail of its log in memory, and must then read older entries from
//! its disk, for a lagging peer or for its own restart.

use std::time::Duration;

use super::manual_faults::path;
use crate::{
    base::{
        config::{Limits, Retention},
        id::NodeId,
        op::CreateMode,
    },
    sim::Cluster,
    storage::wal::Keep,
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns five members with a leader, which keep 2 KiB of their logs in memory. `snapshot_bytes`
/// is the growth of the log on disk that triggers a snapshot.
fn cluster(seed: u64, snapshot_bytes: usize) -> Cluster {
    let retention = Retention {
        tail_bytes: 2 << 10,
        snapshot_bytes,
        snapshot_gap: SECOND,
        unused_containers: 100,
    };
    // With even seeds, a disk thread writes the log. With odd ones, the host does so in its turns.
    let builder = Cluster::builder().seed(seed).nodes(5).disk_thread(seed.is_multiple_of(2));
    // A snapshot includes the history of changes, so a short history keeps snapshots small.
    let limits = Limits { history_count_max: 10, ..Limits::default() };
    let builder = builder.config(move |config| config.limits(limits.clone()).retention(retention));
    let mut cluster = builder.build().expect("a valid configuration");
    cluster.run_until(20 * SECOND, |cluster| cluster.leader()).expect("a leader");
    cluster
}

/// Writes `count` values through `node`, each of which is larger than the log's tail in memory.
fn write(cluster: &mut Cluster, node: NodeId, count: usize) {
    for _ in 0..count {
        let path = path(&format!("/at-{}", cluster.now().as_nanos()));
        let client = cluster.client(node).expect("it runs");
        let mut call = client.create(&path, vec![7; 4_000], CreateMode::Persistent);
        cluster.run_until(20 * SECOND, |_| call.try_take()).expect("a response").expect("written");
    }
}

fn await_agreement(cluster: &mut Cluster, nodes: &[NodeId]) {
    let agree = |cluster: &mut Cluster| {
        (nodes.iter().all(|node| cluster.is_up(*node)) && cluster.agree(nodes)).then_some(())
    };
    cluster.run_until(60 * SECOND, agree).expect("all catch up");
}

#[test]
#[ignore = "slow"]
fn a_member_that_lags_while_the_leader_dies_needs_no_snapshot() {
    for seed in 0..4 {
        // No member takes a snapshot by itself, so a changed snapshot on the lagging member would
        // have come from a peer.
        let mut cluster = cluster(seed, usize::MAX);
        let leader = cluster.leader().expect("elected");
        let mut others = cluster.nodes();
        others.retain(|node| *node != leader);
        write(&mut cluster, leader, 1);
        cluster.crash(others[0], Some(Keep::Nothing), 20 * SECOND);
        write(&mut cluster, leader, 20);
        cluster.kill(leader);
        cluster.run_for(5 * SECOND).expect("nothing breaks");
        write(&mut cluster, others[1], 20);
        await_agreement(&mut cluster, &others);
        let disk = |node| cluster.status(node).expect("it runs").disk.snapshot_bytes;
        assert_eq!(disk(others[0]), disk(others[1]), "both have only the bootstrap snapshot");
    }
}

#[test]
#[ignore = "slow"]
fn members_that_replay_a_long_log_in_pieces_agree() {
    // The first case replays the whole log. The second takes snapshots, because each round writes
    // 160 kB (40 values of 4 kB), so the log exceeds 200 KiB in the second round.
    for (seed, snapshot_bytes) in [(0, usize::MAX), (1, 200 << 10)] {
        let mut cluster = cluster(seed, snapshot_bytes);
        let learner = cluster.join();
        for round in 0..3 {
            let leader = cluster.run_until(20 * SECOND, |cluster| cluster.leader()).expect("one");
            write(&mut cluster, leader, 10);
            if round == 0 {
                let mut call = cluster.client(leader).expect("it runs").add_learner(learner);
                cluster.run_until(20 * SECOND, |_| call.try_take()).expect("done").expect("added");
            }
            write(&mut cluster, leader, 30);
            let nodes = cluster.nodes();
            nodes.iter().for_each(|node| cluster.crash(*node, Some(Keep::Nothing), SECOND));
            cluster.run_for(5 * SECOND).expect("nothing breaks");
            await_agreement(&mut cluster, &nodes);
        }
    }
}
