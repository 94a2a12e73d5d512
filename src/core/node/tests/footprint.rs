//! Tests of the log that a member keeps, in memory and on disk (docs/design/snapshots.md).
//!
//! The *tail* is the log in memory, of which a member keeps up to 2 MiB while no member lags. By
//! default, a snapshot is due after the log on disk has grown by 8 MiB. The last tests cover other
//! memory that must be released: the history of changes, scans, and transfers to removed members.

use super::*;
use crate::base::config::{ConfigBuilder, Retention};

const MIB: usize = 1 << 20;

fn cluster(limits: Limits) -> (Cluster, NodeId) {
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    cluster.write(leader, create("/value")).expect("written");
    (cluster, leader)
}

/// Overwrites one znode `count` times with 128 KiB.
fn overwrite(cluster: &mut Cluster, at: NodeId, count: usize) {
    let data = Bytes::from(vec![7; MIB / 8]);
    for _ in 0..count {
        let path = "/value".parse().expect("valid");
        let set = Op::Set { path, data: data.clone(), version: None };
        cluster.write(at, set.into()).expect("written");
    }
}

/// Returns the bytes of each member's log in memory.
fn tails(cluster: &Cluster) -> Vec<usize> {
    cluster.nodes.values().map(|node| node.log.tail.bytes).collect()
}

/// Returns limits under which the history does not keep the overwritten values.
fn short_history() -> Limits {
    Limits { history_count_max: 1, ..Limits::default() }
}

#[test]
fn the_log_in_memory_is_short_while_no_member_lags() {
    let (mut cluster, leader) = cluster(short_history());
    // This writes 5 MiB. Only the entries beyond 2 MiB are dropped, so the tail is not empty.
    overwrite(&mut cluster, leader, 40);
    assert!(tails(&cluster).iter().all(|bytes| (MIB..=2 * MIB).contains(bytes)));
}

#[test]
fn a_lagging_member_catches_up_from_the_log_even_after_a_change_of_leader() {
    let (mut cluster, leader) = cluster(short_history());
    let lagging = follower(&cluster);
    cluster.kill(lagging);
    cluster.node(leader).disconnected(lagging);
    overwrite(&mut cluster, leader, 40);
    let heir = *cluster.nodes.keys().find(|member| **member != leader).expect("a follower");
    cluster.node(leader).transfer_leader(heir).expect("a voter");
    cluster.run(5);
    assert_eq!(cluster.leader(), Some(heir));
    overwrite(&mut cluster, heir, 8);
    let begun = cluster.disks[&lagging].begun;
    cluster.start(lagging);
    cluster.run(10);
    cluster.assert_agreement();
    // `begun` counts the snapshots that a disk has begun to write, including that of the bootstrap.
    assert_eq!(cluster.disks[&lagging].begun, begun, "it needed no snapshot");
    assert!(tails(&cluster).iter().all(|bytes| *bytes <= 2 * MIB), "{:?}", tails(&cluster));
}

#[test]
fn no_log_is_kept_for_a_member_that_needs_a_snapshot_anyway() {
    let (mut cluster, leader) = cluster(Limits { log_tail_bytes_max: 4 * MIB, ..short_history() });
    let lagging = follower(&cluster);
    // The member misses 5 MiB, which is more than the log may keep for it.
    cluster.kill(lagging);
    cluster.node(leader).disconnected(lagging);
    overwrite(&mut cluster, leader, 40);
    // After an election timeout, the member no longer counts as one that is catching up.
    cluster.run(15);
    assert!(tails(&cluster).iter().all(|bytes| *bytes <= 2 * MIB), "{:?}", tails(&cluster));
    cluster.start(lagging);
    cluster.run(30);
    cluster.assert_agreement();
}

#[test]
fn a_member_that_is_catching_up_may_exceed_the_limit() {
    let (mut cluster, leader) = cluster(Limits { log_tail_bytes_max: MIB, ..short_history() });
    let slow = follower(&cluster);
    cluster.lose = Box::new(move |frame| {
        let has_entries = matches!(&frame.body, Body::Raft(message) if !message.entries.is_empty());
        frame.to == slow && has_entries
    });
    overwrite(&mut cluster, leader, 1);
    // After this time the leader stops slowing down its proposals for that member.
    cluster.run(10);
    // The member now lacks 1.5 MiB, which exceeds the limit of the tail.
    overwrite(&mut cluster, leader, 11);
    cluster.lose = Box::new(|_| false);
    cluster.run(10);
    cluster.assert_agreement();
    assert_eq!(cluster.disks[&slow].begun, 1, "only the bootstrap snapshot");
}

#[test]
#[ignore = "slow"]
fn voters_take_turns_with_snapshots_that_are_ten_seconds_apart() {
    let (mut cluster, leader) = cluster(short_history());
    // The ticks at which each member has begun a snapshot, apart from the bootstrap snapshot.
    let mut starts: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
    for tick in 0..560 {
        // One write in every second tick makes 8 MiB in 6.4 s.
        overwrite(&mut cluster, leader, tick as usize % 2);
        cluster.run(1);
        for (member, disk) in &cluster.disks {
            starts.entry(*member).or_default().resize(disk.begun - 1, tick);
        }
    }
    // Each member has begun two snapshots, at least 10 s (200 ticks) apart.
    for ticks in starts.values() {
        assert!(matches!(ticks[..], [first, second] if second - first >= 200), "{starts:?}");
    }
    // Each voter has a slot of 16 ticks, and starts its snapshot in the first four of them.
    let mut all: Vec<u32> = starts.values().flatten().copied().collect();
    all.sort_unstable();
    assert!(all.windows(2).all(|pair| pair[1] - pair[0] >= 12), "{starts:?}");
}

#[test]
#[ignore = "slow"]
fn a_configured_log_size_decides_when_a_snapshot_is_due() {
    let (mut cluster, leader) = cluster(Limits { snapshot_log_bytes: 16 * MIB, ..short_history() });
    // This writes 12.5 MiB, which exceeds the default threshold. The 28 writes below complete the
    // 16 MiB.
    overwrite(&mut cluster, leader, 100);
    cluster.run(300);
    assert!(cluster.disks.values().all(|disk| disk.begun == 1), "only the bootstrap snapshot");
    let mut begun = BTreeSet::new();
    for _ in 0..28 {
        overwrite(&mut cluster, leader, 1);
        cluster.run(1);
        begun.insert(cluster.disks.values().map(|disk| disk.begun).sum::<usize>());
    }
    // The total starts at the three bootstrap snapshots, and passes through every value.
    assert_eq!(begun, (3..=6).collect(), "one member after the other, and none above the limit");
}

#[test]
fn the_log_of_an_idle_session_is_compacted_although_its_entries_are_tiny() {
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(1)];
    // An entry counts as at least 512 bytes on disk, so the node below takes a snapshot after 128
    // entries instead of 16,384.
    cluster.disks.insert(id(1), Disk::new(1));
    let retention = Retention { snapshot_bytes: 64 << 10, ..cluster.config(id(1)).retention };
    let builder = Config::founding(ClusterId::named("test"), id(1), [id(1)]).found_at_once(true);
    let config = builder.retention(retention).build().expect("valid");
    let restored = cluster.disks.get_mut(&id(1)).expect("a disk").open();
    cluster.nodes.insert(id(1), Node::open(config, restored).expect("opens"));
    cluster.outputs.insert(id(1), Vec::new());
    cluster.elect();
    cluster.open_session(id(1), 1, Duration::from_secs(3_600));
    // While the session lives, the leader logs the time once in 10 ticks, which makes 500 entries.
    for _ in 0..50 {
        cluster.run(100);
        // The bound is the 128 entries, with a small margin.
        assert!(cluster.disks[&id(1)].entries.len() <= 130);
    }
    assert!(cluster.disks[&id(1)].begun >= 4);
}

#[test]
fn only_a_new_cluster_without_configured_limits_shortens_its_history() {
    // Returns the cluster's `history_bytes_max`, if member 3 runs the release `oldest`.
    let history = |configure: fn(ConfigBuilder) -> ConfigBuilder, oldest: Release| {
        let mut cluster = Cluster::new(0);
        cluster.founders = (1..=3).map(id).collect();
        for member in cluster.founders.clone() {
            let founders = cluster.founders.clone();
            let builder = configure(Config::founding(ClusterId::named("test"), member, founders));
            let release = if member == id(3) { oldest } else { Release::OWN };
            let config = Config { release, ..builder.build().expect("valid") };
            let disk = cluster.disks.entry(member).or_insert(Disk::new(member.as_u64() as u8));
            cluster.nodes.insert(member, Node::open(config, disk.open()).expect("opens"));
            cluster.outputs.insert(member, Vec::new());
        }
        cluster.node(id(1)).found();
        let leader = cluster.elect();
        cluster.run(3);
        cluster.assert_agreement();
        assert_eq!(cluster.nodes[&leader].namespace.release(), oldest.rules());
        cluster.nodes[&leader].status().limits.history_bytes_max
    };
    // 4 MiB is the shortened history, and 16 MiB that of `Limits::default`.
    assert_eq!(history(|builder| builder, Release::OWN), 4 * MIB);
    assert_eq!(history(|builder| builder, Release::FLOOR), 4 * MIB);
    assert_eq!(history(|builder| builder.limits(Limits::default()), Release::OWN), 16 * MIB);
}

#[test]
fn the_changes_of_a_large_transaction_outlast_the_history_for_a_request_timeout() {
    let limits = Limits { history_count_max: 4, request_ticks_max: 5, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    let at = cluster.elect();
    let filter = crate::base::op::Filter::Subtree(crate::Path::root());
    let watch = Watch { from: Some(cluster.node(at).zxid()), ..Watch::of(filter, 100) };
    let put = |number| Op::Put { path: format!("/{number}").parse().unwrap(), data: Bytes::new() };
    cluster.write(at, Txn::all((0..20).map(put))).unwrap();
    // The 20 changes exceed the history, but stay available for the request timeout of 5 ticks.
    cluster.run(4);
    assert!(cluster.node(at).watch(watch.clone()).is_ok());
    cluster.run(1);
    assert!(matches!(cluster.node(at).watch(watch), Err(SubmitError::Compacted { .. })));
}

#[test]
fn the_tree_of_an_abandoned_scan_is_handed_out_to_be_dropped_after_a_minute() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    cluster.write(at, create("/a")).unwrap();
    cluster.write(at, create("/b")).unwrap();
    let list = Box::new(List::of(crate::Path::root()).limit(1));
    let op = ReadOp::Scan { list, snapshot: None };
    let first_page = Read { caller: Caller::world(), op, consistency: Consistency::Local };
    cluster.node(at).read(first_page).unwrap();
    // From this write on, the scan holds memory of its own.
    cluster.write(at, create("/c")).unwrap();
    // `garbage` counts the values that the node has handed out to be dropped on another thread.
    let before = cluster.garbage;
    cluster.now += Duration::from_secs(60);
    cluster.run(1);
    assert_eq!(cluster.garbage, before + 1);
}

#[test]
fn nothing_is_kept_for_a_removed_member() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let removed = follower(&cluster);
    cluster.kill(removed);
    // Begin to send the member both a snapshot and the copy of the state that a quarantined member
    // gets. The second is made by moving a first offer.
    let node = cluster.node(leader);
    let meta = node.membership.meta(node.log.applied, node.consensus.term());
    node.offer_snapshot(removed, &meta);
    let copy = node.transfers.outgoing.remove(&removed).expect("offered");
    node.transfers.to_quarantined.insert(removed, copy);
    node.offer_snapshot(removed, &meta);

    cluster.change(leader, Request::Remove(removed)).expect("removed");
    let node = cluster.node(leader);
    assert!(node.transfers.outgoing.is_empty() && node.transfers.to_quarantined.is_empty());
    assert!(node.admission.pin(removed).is_none());
    assert!(!node.is_responsive(removed));
}
