//! The swarm on each kind of machine, and with each kind of client.
//!
//! The tests check a count of the report, so that a run in which the feature went unused does not
//! pass. The minimum of two counts is positive only if a run has used both features.

use std::time::Duration;

use testkit::length;

use super::swarm;
use crate::sim::{
    FaultKind, Faults, Plan,
    builder::MachineKind,
    swarm::{Report, Swarm},
};

/// Runs a few seeds on three founders, and returns the sum of one statistic.
fn total(swarm: Swarm, statistic: impl Fn(Report) -> u64) -> u64 {
    let swarm = Swarm { nodes: Some(3), ..swarm };
    let run = |seed| swarm.run(&Plan::new(seed)).unwrap_or_else(|violation| panic!("{violation}"));
    (0..length::pick(1, 10)).map(run).map(statistic).sum()
}

/// Returns the number of machines that have healed after their disks were wiped.
fn total_healed(machines: MachineKind) -> u64 {
    let faults = Faults::none().every(FaultKind::Wipe, Duration::from_secs(3));
    let swarm = Swarm { machines: Some(machines), faults, harsh_world: false, ..swarm() };
    total(swarm, |report| report.healed)
}

#[test]
#[ignore = "slow"]
fn a_host_that_has_healed_runs_the_whole_workload() {
    assert!(total_healed(MachineKind::HealingHost) > 0);
}

#[test]
#[ignore = "slow"]
fn a_member_that_has_healed_runs_the_whole_workload() {
    assert!(total_healed(MachineKind::Member) > 0);
}

#[test]
#[ignore = "slow"]
fn workers_run_the_whole_workload() {
    let swarm = Swarm { workers: Some(true), harsh_world: false, ..swarm() };
    assert!(total(swarm, |report| report.service_calls.min(report.acquired)) > 0);
}

#[test]
#[ignore = "slow"]
fn zookeeper_clients_share_the_lock_of_the_others() {
    let swarm = Swarm { zookeeper: Some(true), harsh_world: false, ..swarm() };
    assert!(total(swarm, |report| report.zookeeper_locks.min(report.acquired)) > 0);
}

#[test]
#[ignore = "slow"]
fn the_calls_of_nodes_outlast_full_disks() {
    let faults = Faults::none().every(FaultKind::FullDisk, Duration::from_secs(1));
    let swarm = Swarm { node_calls: Some(true), faults, harsh_world: false, ..swarm() };
    assert!(total(swarm, |report| report.acquired) > 0);
}

#[test]
#[ignore = "slow"]
fn local_reads_do_not_go_back_while_a_member_replaces_its_store() {
    use crate::{
        base::{op::Filter, path::Path},
        core::{
            node::{Node, ReadOp},
            request::Consistency,
        },
        sim::Cluster,
    };

    let second = Duration::from_secs(1);
    let mut cluster = Cluster::builder().machines(MachineKind::Member).build().unwrap();
    // With 20 writes per second, any copy of a disk is soon out of date.
    cluster.set_load(20);
    cluster.run_for(6 * second).unwrap();
    let at = cluster.machines.iter().position(|it| Some(it.id) != cluster.leader()).unwrap();
    // `id` names the machine, and stays. `member` is the id of its member, which healing replaces.
    let (id, member) = (cluster.machines[at].id, cluster.machines[at].member);
    // A follower's disk is copied here, and put back after one more boot. Each `crash` ends the
    // process without a loss of power (`None`), and restarts it after 1 ms.
    let image = cluster.machines[at].disk.image();
    cluster.crash(id, None, Duration::from_millis(1));
    cluster.run_for(3 * second).unwrap();
    // The peers have seen a later boot, so they reject this store.
    cluster.crash(id, None, Duration::from_millis(1));
    // This tells the simulator's checks that the member is expected to fail.
    cluster.machines[at].destroyed = true;
    cluster.machines[at].replace_disk(image);

    let (mut reads, mut zxids) = (Vec::new(), Vec::new());
    let (mut views, mut watches, mut images) = (Vec::new(), Vec::new(), Vec::new());
    let has_healed = |cluster: &Cluster| {
        cluster.machines[at].member != member && cluster.node(id).is_some_and(Node::is_ready)
    };
    // Every 5 ms, ask for the member's state in four ways. One more round follows the healing, so
    // that the last results come from the new store. A process that is down has no client.
    let mut is_last = false;
    while !is_last {
        assert!(cluster.now() < 60 * second, "it does not heal");
        is_last = has_healed(&cluster);
        let read = ReadOp::Exists(Path::root());
        reads.extend(cluster.client(id).map(|client| client.read(read, Consistency::Local)));
        let root = || Filter::Node(Path::root());
        views.extend(cluster.client(id).map(|client| client.view()));
        watches.extend(cluster.client(id).map(|client| client.watch(root(), None)));
        images.extend(cluster.client(id).map(|client| client.image()));
        // Unlike `run_for`, this first wakes the hosts for the calls above.
        cluster.run_script_for(Duration::from_millis(5)).unwrap();
    }
    let views = views.iter_mut().filter_map(|view| Some(view.try_take()?.ok()?.zxid()));
    let watches = watches.iter_mut().filter_map(|call| Some(call.try_take()?.ok()?.view().zxid()));
    let images = images.iter_mut().filter_map(|image| Some(image.try_take()?.ok()?.zxid()));
    // No zxid may go back, although the new process may be asked before it has applied its log.
    for seen in [Vec::from_iter(views), Vec::from_iter(watches), Vec::from_iter(images)] {
        assert!(seen.is_sorted() && seen.last().unwrap().as_u64() > 0, "{seen:?}");
    }
    zxids.extend(reads.iter_mut().filter_map(|read| Some(read.try_take()?.ok()?.zxid)));
    assert!(zxids.is_sorted() && zxids.last().unwrap().as_u64() > 0, "{zxids:?}");
}

#[test]
#[ignore = "slow"]
fn a_violated_invariant_is_reported_on_every_kind_of_machine() {
    for &machines in MachineKind::ALL {
        let mut cluster = crate::sim::Cluster::builder().machines(machines).build().unwrap();
        cluster.run_for(Duration::from_secs(6)).unwrap();
        // `destroyed` tells the checks that this member is expected to fail. That excuses an
        // ordinary failure, but must not excuse a violated invariant.
        cluster.machines[0].destroyed = true;
        let node = cluster.machines[0].process_mut().unwrap().node_mut().unwrap();
        node.end_with_violation("a test says so".to_owned());
        let violation = cluster.run_for(Duration::from_secs(2)).unwrap_err();
        assert_eq!(violation.check, "invariants", "{machines:?}");
    }
}
