//! The rate at which the leader removes empty containers and expired TTL znodes
//! (docs/design/sessions.md, "Reaping").
//!
//! A due znode may wait for a renewal interval (10 ticks) before the leader notices it.

use super::*;

/// The TTL of a znode, and the grace period of a container: 10 ticks.
const LIFETIME: Duration = Duration::from_millis(500);

fn cluster(reaps_max: usize) -> Cluster {
    let limits = Limits { reaps_max, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    cluster.elect();
    cluster
}

/// Returns the number of znodes, including the root.
fn znodes(cluster: &Cluster, at: NodeId) -> usize {
    cluster.nodes[&at].namespace.znodes().0
}

fn create_op(path: &str, mode: CreateMode) -> Op {
    let path: crate::Path = path.parse().expect("valid");
    Op::Create { path: path.into(), data: Bytes::new(), mode, acl: None }
}

/// Creates `count` TTL znodes that all become due after 40 ticks, which is too late for their
/// creation to enlarge a batch.
fn create_burst(cluster: &mut Cluster, at: NodeId, count: usize) {
    let ops = (0..count).map(|n| create_op(&format!("/t{n}"), CreateMode::Ttl(40 * TICK)));
    cluster.write(at, Txn::all(ops)).expect("created");
}

/// Takes and releases a lock below two containers, and creates a TTL znode.
fn use_item(item: usize) -> Txn {
    let holder = format!("/{item}/lock/holder");
    Txn::all([
        create_op(&format!("/{item}"), CreateMode::Container),
        create_op(&format!("/{item}/lock"), CreateMode::Container),
        create_op(&holder, CreateMode::Persistent),
        Op::Delete { path: holder.parse().expect("valid"), version: None },
        create_op(&format!("/ttl-{item}"), CreateMode::Ttl(LIFETIME)),
    ])
}

#[test]
#[ignore = "slow"]
fn reaping_keeps_up_with_creation_far_above_reaps_max() {
    const ITEMS_PER_TICK: usize = 10;
    let mut cluster = Cluster::new(0);
    cluster.limits = Limits { container_grace: LIFETIME, reaps_max: 4, ..Limits::default() };
    cluster.founders = (1..=3).map(id).collect();
    (1..=3).for_each(|member| cluster.join(member));
    cluster.elect();
    let at = follower(&cluster);
    // An item leaves three znodes, on two levels. Each level waits for its lifetime and for a
    // renewal interval, 10 ticks each.
    let bound = 3 * ITEMS_PER_TICK * 2 * (10 + 10);
    for tick in 0..200 {
        for item in 0..ITEMS_PER_TICK {
            cluster.submit(at, plain(use_item(tick * ITEMS_PER_TICK + item)));
        }
        cluster.run(1);
        let count = znodes(&cluster, at);
        assert!(count <= bound, "{count} znodes after {tick} ticks");
    }
    assert!(znodes(&cluster, at) > 3 * ITEMS_PER_TICK * 10, "the items were created");
    // This is time enough even for batches of only `reaps_max` znodes.
    cluster.run(bound / 4);
    assert_eq!(znodes(&cluster, at), 1);
    cluster.assert_agreement();
}

#[test]
#[ignore = "slow"]
fn reaping_keeps_up_with_ttls_that_are_put_on_existing_znodes() {
    let mut cluster = cluster(4);
    for tick in 0..200 {
        for item in 0..20 {
            let path: crate::Path = format!("/{tick}-{item}").parse().expect("valid");
            let put = Op::Put { path: path.clone(), data: Bytes::new() };
            let expire = Op::PutWithTtl { path, data: Bytes::new(), ttl: LIFETIME };
            cluster.submit(id(1), plain(Txn::all([put, expire])));
        }
        cluster.run(1);
    }
    let count = znodes(&cluster, id(1));
    // Reaping has kept up if only the znodes of the last 5 to 40 ticks remain, at 20 per tick.
    // These are loose bounds around the lifetime of 10 ticks.
    assert!((20 * 5..=20 * 40).contains(&count), "{count} znodes");
}

#[test]
#[ignore = "slow"]
fn a_burst_is_reaped_within_a_few_ticks_by_default() {
    let mut cluster = cluster(Limits::default().reaps_max);
    create_burst(&mut cluster, id(1), 3_000);
    // The lifetime, a renewal interval, and a tick for each batch.
    cluster.run(40 + 11 + 3);
    assert_eq!(znodes(&cluster, id(1)), 1);
}

#[test]
fn a_backlog_is_reaped_in_bounded_batches_between_client_writes() {
    let mut cluster = cluster(4);
    let at = follower(&cluster);
    cluster.write(at, create("/value")).expect("created");
    create_burst(&mut cluster, at, 200);
    let path = "/value".parse().expect("valid");
    let set = Txn::new(Op::Set { path, data: Bytes::new(), version: None });
    // The lifetime, a renewal interval, and a tick for each batch.
    for _ in 0..40 + 11 + 200 / 4 {
        let before = znodes(&cluster, at);
        cluster.run(1);
        cluster.write(at, set.clone()).expect("answered without waiting for the backlog");
        assert!(before - znodes(&cluster, at) <= 4);
    }
    // The root and `/value` remain.
    assert_eq!(znodes(&cluster, at), 2);
}

#[test]
fn a_batch_is_not_proposed_again_while_it_is_uncommitted() {
    let mut cluster = cluster(4);
    let leader = cluster.leader().expect("elected");
    create_burst(&mut cluster, leader, 40);
    // Wait for the first batch. The tree has the root and 40 others until then.
    for _ in 0..100 {
        if znodes(&cluster, leader) <= 40 {
            break;
        }
        cluster.run(1);
    }
    // The next batch stays uncommitted for four ticks, so its znodes still appear to be due.
    cluster.lose = Box::new(|_| true);
    cluster.run(4);
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    assert_eq!(znodes(&cluster, leader), 1);
    let is_reap = |command: &&Command| matches!(command, Command::ReapNode { .. });
    assert_eq!(cluster.logged(leader).iter().filter(is_reap).count(), 40);
}

#[test]
fn long_paths_end_a_batch_early() {
    let limits =
        Limits { uncommitted_bytes_max: 8_192, entry_bytes_max: 1_024, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    // A batch ends once it has half of `uncommitted_bytes_max`. Each path has 1,000 bytes.
    for n in 0..20 {
        let path = format!("/{n:0>999}");
        cluster.write(leader, create_op(&path, CreateMode::Ttl(LIFETIME)).into()).expect("created");
    }
    for _ in 0..40 {
        let before = znodes(&cluster, leader);
        cluster.run(1);
        assert!(before - znodes(&cluster, leader) <= 5, "five commands exceed 4,096 bytes");
    }
    assert_eq!(znodes(&cluster, leader), 1);
}

/// Takes and releases a lock, whose missing parents are created as a recipe's are.
fn use_lock(lock: &str) -> Txn {
    let holder = format!("{lock}/holder");
    let release = Op::Delete { path: holder.parse().expect("valid"), version: None };
    Txn::all([create_op(&holder, CreateMode::Persistent), release]).with_parents(true)
}

/// Returns three voters that keep `kept` unused containers, and their leader.
fn keeping(kept: usize) -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(3);
    for node in cluster.nodes.values_mut() {
        node.config.retention.unused_containers = kept;
    }
    let leader = cluster.elect();
    cluster.run(2);
    (cluster, leader)
}

fn exists(cluster: &Cluster, at: NodeId, path: &str) -> bool {
    cluster.nodes[&at].view().stat(&path.parse().expect("valid")).expect("readable").is_some()
}

#[test]
fn unused_containers_keep_their_grace_period_up_to_the_bound_and_a_quarter_more() {
    let (mut cluster, leader) = keeping(40);
    for n in 0..50 {
        cluster.write(leader, use_lock(&format!("/{n}"))).expect("written");
    }
    cluster.run(20);
    assert_eq!(znodes(&cluster, leader), 1 + 50);
    cluster.write(leader, use_lock("/last")).expect("written");
    cluster.run(1);
    assert_eq!(znodes(&cluster, leader), 1 + 40);
    assert!(exists(&cluster, leader, "/last") && !exists(&cluster, leader, "/0"));
}

#[test]
fn a_nested_flood_neither_grows_the_tree_nor_delays_a_ttl_nor_displaces_an_election() {
    for locks_per_tick in [10, 40] {
        let (mut cluster, leader) = keeping(40);
        let at = follower(&cluster);
        cluster.write(at, use_lock("/jobs/mailer/leader")).expect("written");
        cluster.write(at, create_op("/ttl", CreateMode::Ttl(LIFETIME)).into()).expect("created");
        for tick in 0..25 {
            for n in 0..locks_per_tick {
                cluster.submit(at, plain(use_lock(&format!("/orders/{tick}-{n}/payment"))));
            }
            cluster.run(1);
            // Each unused container may have a parent of its own.
            let count = znodes(&cluster, leader);
            assert!(count <= 5 + 2 * 50, "{count} znodes after {tick} ticks");
        }
        assert!(exists(&cluster, at, "/jobs/mailer/leader") && !exists(&cluster, at, "/ttl"));
        cluster.assert_agreement();
    }
}

#[test]
fn the_parents_that_an_early_removal_leaves_empty_go_with_it() {
    let (mut cluster, leader) = keeping(40);
    for n in 0..51 {
        cluster.write(leader, use_lock(&format!("/orders/{n}/items/lock"))).expect("written");
    }
    cluster.run(1);
    assert_eq!(znodes(&cluster, leader), 2 + 3 * 40);
    assert!(!exists(&cluster, leader, "/orders/0"));
}

#[test]
fn a_surplus_is_proposed_once_and_in_commands_of_bounded_size() {
    for (name_bytes, sizes) in [(3, &[32, 8][..]), (300, &[2; 20])] {
        let (mut cluster, leader) = keeping(10);
        let locks = (0..50).map(|n| use_lock(&format!("/{n:0>name_bytes$}")));
        let ops = Vec::from_iter(locks.flat_map(|txn| Vec::from_iter(txn.ops().cloned())));
        cluster.write(leader, Txn::all(ops).with_parents(true)).expect("written");
        cluster.run(5);
        let logged = cluster.logged(leader).into_iter().filter_map(|command| match command {
            Command::ReapUnused { paths, .. } => Some(paths.len()),
            _ => None,
        });
        assert_eq!(Vec::from_iter(logged), sizes);
    }
}
