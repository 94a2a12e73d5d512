//! Faults of one member at a time, in an otherwise calm cluster.
//!
//! Random faults overlap so often that they leave few failovers for the progress check to measure.
//!
//! This file injects the faults, mostly into the leader, and the progress check judges their
//! effects. The only check in this file, `split votes`, limits the Raft terms of an election among
//! three voters.

use std::{cell::RefCell, time::Duration};

use super::progress::{Bounds, Failure, Progress};
use crate::{
    base::id::NodeId,
    sim::{Cluster, Rng, Violation},
    storage::wal::Keep,
};

/// Injects faults into `live` members, each once the previous one no longer excuses any client.
pub(super) fn inject(
    cluster: &mut Cluster,
    live: &[NodeId],
    progress: &RefCell<Progress>,
    bounds: Bounds,
    rng: &mut Rng,
) -> Result<(), Violation> {
    let voters = cluster.voters();
    let live_voters: Vec<NodeId> = live.iter().copied().filter(|id| voters.contains(id)).collect();
    // Whether a quorum remains if one live voter fails. If not, the only fault is a stalled disk.
    let has_spare = 2 * live_voters.len().saturating_sub(1) > voters.len();
    let end = cluster.now() + DURATION;
    while cluster.now() < end {
        // This is the time from which the earlier faults excuse no client.
        let calm = progress.borrow().calm_from(cluster, &live_voters);
        // The fault waits for one more renewal, so that every keep-alive that is pending then was
        // sent after `calm`.
        let start = calm + bounds.renewal() + rng.between(Duration::ZERO, PAUSE_MAX);
        cluster.run_for(start.saturating_sub(cluster.now()))?;
        let leader = cluster.leader().filter(|id| live.contains(id) && rng.chance(700_000));
        let Some(node) = leader.or_else(|| rng.pick(live)) else {
            return Ok(());
        };
        if has_spare && rng.chance(800_000) {
            let before = leader_term(cluster);
            fail(cluster, node, bounds, rng)?;
            let terms =
                leader_term(cluster).zip(before).map_or(0, |(new, old)| new.saturating_sub(old));
            if voters.len() == 3 && terms > TERMS_MAX {
                let why = format!("two voters took {terms} terms to do without member {node}");
                return Err(cluster.violation("split votes", why));
            }
        } else {
            stall(cluster, node, bounds, rng)?;
        }
    }
    Ok(())
}

fn leader_term(cluster: &Cluster) -> Option<u64> {
    Some(cluster.status(cluster.leader()?)?.term)
}

/// Makes a member fail for longer than a failover and a call may take, so that the progress check
/// covers a call without that member.
fn fail(
    cluster: &mut Cluster,
    node: NodeId,
    bounds: Bounds,
    rng: &mut Rng,
) -> Result<(), Violation> {
    // A crash (0 to 2) closes the member's connections. A power failure (3), a pause (4) and a
    // partition (5) leave them silent.
    let kind = rng.below(6);
    let failure = if kind < 3 { Failure::Closed } else { Failure::Silent };
    let outage = bounds.failover(failure) + bounds.call() + MARGIN;
    let mut others = cluster.present();
    others.retain(|other| *other != node);
    // The second argument of `crash` adds a power failure, and selects the unsynced data that
    // survives it.
    match kind {
        0..3 => cluster.crash(node, None, outage),
        3 => cluster.crash(node, Some(Keep::Everything), outage),
        4 => cluster.pause(node, outage),
        _ => others.iter().for_each(|other| cluster.cut(node, *other)),
    }
    cluster.run_for(outage)?;
    others.iter().for_each(|other| cluster.mend(node, *other));
    Ok(())
}

/// Makes one sync of a member take longer than an election timeout.
fn stall(
    cluster: &mut Cluster,
    node: NodeId,
    bounds: Bounds,
    rng: &mut Rng,
) -> Result<(), Violation> {
    let disk = cluster.machine(node).expect("a live member exists").disk.clone();
    let stall = rng.between(STALL_MIN, 2 * STALL_MIN);
    // The arguments are the delay of each read or write, and that of each sync. The delay is
    // removed again before a second sync can begin.
    disk.slow_down(Duration::ZERO, stall);
    cluster.run_for(STALL_MIN)?;
    disk.slow_down(Duration::ZERO, Duration::ZERO);
    cluster.run_for(stall + bounds.catch_up() + bounds.renewal())
}

/// The time after which no further fault begins.
const DURATION: Duration = Duration::from_secs(12);
/// The terms that two surviving voters may use for one election, which allows for one split vote.
const TERMS_MAX: u64 = 2;
/// The longest random delay of a fault, which varies its timing against the keep-alives.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time that the progress check needs to notice a late call.
const MARGIN: Duration = Duration::from_millis(100);
/// Just over the default election timeout of 500 ms.
const STALL_MIN: Duration = Duration::from_millis(550);
