//! Checks that a cluster without sessions or writes recovers from each fault by itself.
//!
//! In the other workloads, the next write or renewal wakes whatever a fault has left waiting. This
//! has a cluster of its own, which is idle for a long time before and after each fault.

use std::{path::Path, time::Duration};

use crate::{
    base::{id::NodeId, op::Op},
    sim::{Cluster, Plan, Rng, Violation, builder::MachineKind, machine::DIR},
    storage::wal::Keep,
};

/// Runs one seed on machines of the given kind.
///
/// # Errors
///
/// Returns the first violation of a check.
pub fn run_idle(seed: u64, machines: MachineKind) -> Result<(), Violation> {
    let mut rng = Rng::stream(seed, STREAM);
    let builder = Cluster::builder().plan(&Plan::new(seed)).machines(machines);
    let mut cluster = builder.nodes(2 + rng.below(3)).build().expect("the defaults are valid");
    await_recovery(&mut cluster, "its start")?;
    for _ in 0..FAULTS {
        // The last write of each log is then an entry that its member has acknowledged.
        write(&mut cluster)?;
        cluster.run_for(rng.between(Duration::ZERO, IDLE_MAX))?;
        let node = rng.pick(&cluster.nodes()).expect("there are founders");
        let fault = disturb(&mut cluster, node, &mut rng);
        cluster.run_for(OUTAGE_MAX)?;
        cluster.heal();
        await_recovery(&mut cluster, &format!("{fault} of {node}"))?;
    }
    Ok(())
}

/// Makes a write without a session.
fn write(cluster: &mut Cluster) -> Result<(), Violation> {
    let client = cluster.run_until(RECOVERY_MAX, |cluster| cluster.client(cluster.leader()?))?;
    let path = "/idle".parse().expect("it is valid");
    let mut put = client.txn(Op::Put { path, data: "value".into() }.into());
    let result = cluster.run_until(RECOVERY_MAX, |_| put.try_take())?;
    result.map(drop).map_err(|error| cluster.violation("idle", format!("a write fails: {error}")))
}

/// Starts a random fault of `node`, and returns its name.
fn disturb(cluster: &mut Cluster, node: NodeId, rng: &mut Rng) -> &'static str {
    let time = rng.between(Duration::from_millis(1), OUTAGE_MAX);
    // The other voters must be a quorum. Otherwise the member waits for its operator.
    let may_lose_entries = cluster.nodes().len() > 2;
    match rng.below(6) {
        0 => {
            cluster.crash(node, Some(Keep::Nothing), time);
            "a power loss"
        }
        1 => {
            cluster.pause(node, time);
            "a pause"
        }
        2..5 if may_lose_entries => {
            cluster.crash(node, None, time);
            let machine = cluster.machine_mut(node).expect("it is a founder");
            machine.disk.damage_last_write(Path::new(DIR));
            machine.has_lost_data = true;
            "damage to the last write"
        }
        _ => {
            for other in cluster.nodes().into_iter().filter(|other| *other != node) {
                cluster.cut(node, other);
            }
            "the isolation"
        }
    }
}

/// Waits until all members have the same state and a leader, and may vote.
fn await_recovery(cluster: &mut Cluster, after: &str) -> Result<(), Violation> {
    let has_recovered = |cluster: &Cluster| {
        let nodes = cluster.nodes();
        let is_ready = |node: &NodeId| {
            cluster.status(*node).is_some_and(|own| own.leader.is_some() && own.waiting.is_none())
        };
        nodes.iter().all(is_ready) && cluster.agree(&nodes)
    };
    let deadline = cluster.now() + RECOVERY_MAX;
    while !has_recovered(cluster) {
        if cluster.now() > deadline {
            let members = cluster.describe_members();
            let why = format!("an idle cluster has not recovered from {after}: {members}");
            return Err(cluster.violation("idle", why));
        }
        cluster.run_for(Duration::from_millis(500))?;
    }
    Ok(())
}

/// The number of faults in one run.
const FAULTS: u32 = 3;
const IDLE_MAX: Duration = Duration::from_secs(40);
const OUTAGE_MAX: Duration = Duration::from_secs(5);
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// The id of the stream of random numbers, whose value is arbitrary.
const STREAM: u64 = 0x5e << 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_cluster_recovers_from_each_fault() {
        for seed in 0..testkit::length::pick(2, 100) {
            for machines in MachineKind::ALL {
                run_idle(seed, *machines).unwrap_or_else(|violation| panic!("{violation}"));
            }
        }
    }
}
