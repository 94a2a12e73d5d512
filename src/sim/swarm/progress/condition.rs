//! The effect of the active faults on each machine, as only the simulator knows it.

use super::bounds::Failure;
use crate::{
    id::NodeId,
    node::Status,
    sim::{Cluster, member::Member},
};

/// The condition of a machine at one instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Condition {
    /// No fault affects it, or its links to the voters that could lead.
    Healthy,
    /// It reaches a quorum, so nothing forces the others to replace it, but it has another fault.
    Impaired,
    /// It does not reach a quorum.
    Failed(Failure),
}

/// Returns the condition of each machine, in the order of [`Cluster::nodes`]. `reference` is the
/// status whose membership counts.
pub(super) fn conditions(cluster: &Cluster, reference: &Status) -> Vec<Condition> {
    let is_voter = |node| reference.members.get(&node).is_some_and(|entry| entry.voter);
    let voter_count = reference.members.values().filter(|entry| entry.voter).count();
    let running = cluster.members.iter().filter(|member| runs(cluster, member));
    let voters: Vec<NodeId> = running.map(|member| member.id).filter(|id| is_voter(*id)).collect();
    let is_linked = |one, other| cluster.network.is_clear(cluster.now, one, other);
    let reaches_quorum =
        |node| 2 * voters.iter().filter(|voter| is_linked(node, **voter)).count() > voter_count;
    let electable: Vec<NodeId> = voters.iter().copied().filter(|id| reaches_quorum(*id)).collect();
    let condition = |member: &Member| {
        let id = member.id;
        if member.process().is_none() && !cluster.network.is_silent(id) {
            Condition::Failed(Failure::Closed)
        } else if !runs(cluster, member) || !reaches_quorum(id) {
            Condition::Failed(Failure::Silent)
        } else if cluster.network.conditions.are_unreliable()
            || !electable.iter().all(|voter| is_linked(id, *voter))
            || !reference.members.contains_key(&id)
            || is_damaged(cluster, member)
        {
            Condition::Impaired
        } else {
            Condition::Healthy
        }
    };
    cluster.members.iter().map(condition).collect()
}

fn runs(cluster: &Cluster, member: &Member) -> bool {
    member.process().is_some() && member.paused_until <= cluster.now
}

/// Returns whether a member cannot be expected to serve clients, whatever the network does.
fn is_damaged(cluster: &Cluster, member: &Member) -> bool {
    member.destroyed
        || member.disk.is_full()
        || member.disk.is_slow()
        || cluster.is_leaving(member.id)
        // It can catch up only with a leader.
        || (cluster.leader().is_none() && cluster.abstains(member.id))
        || cluster.agreement.may_be_corrupt(member.id)
}
