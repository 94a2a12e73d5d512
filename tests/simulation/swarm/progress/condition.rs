//! The effect of the active faults on each machine, as only the simulator knows it.
//!
//! `Health` derives from these conditions which clients are excused from making progress. A machine
//! is judged by the faults that were injected, and not by what its member reports.
//!
//! The loss, reordering and delay of messages affect all links, and so make all machines faulty.
//! Duplicated messages, drifting clocks and jumps of the wall clock make no machine faulty.

use super::bounds::Failure;
use crate::{
    base::id::NodeId,
    core::node::Status,
    sim::{Cluster, machine::Machine},
};

/// The condition of a machine at one instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Condition {
    /// No fault affects it, or its links to the voters that could lead.
    Healthy,
    /// It reaches a quorum, so the others need not elect a leader in its place, but it has another
    /// fault.
    Impaired,
    /// It does not reach a quorum.
    Failed(Failure),
}

/// Returns the condition of each machine, in the order of [`Cluster::nodes`]. `reference` is the
/// status whose membership counts.
pub(super) fn conditions(cluster: &Cluster, reference: &Status) -> Vec<Condition> {
    let voter_count = reference.members.values().filter(|entry| entry.voter).count();
    let running = cluster.machines.iter().filter(|machine| runs(cluster, machine));
    let voters: Vec<NodeId> =
        running.filter(|machine| machine.votes_in(reference)).map(|machine| machine.id).collect();
    let is_linked = |one, other| cluster.network.is_clear(cluster.now, one, other);
    let reaches_quorum =
        |node| 2 * voters.iter().filter(|voter| is_linked(node, **voter)).count() > voter_count;
    // The voters that could become the leader.
    let electable: Vec<NodeId> = voters.iter().copied().filter(|id| reaches_quorum(*id)).collect();
    let condition = |machine: &Machine| {
        let id = machine.id;
        // The peers see the connections of an ended process close, unless its machine has lost
        // power (`is_silent`). A machine that reaches a quorum is `Impaired` if a fault affects all
        // links, it lacks a link to a possible leader, it is not in the membership, or
        // `awaits_vote` or `is_damaged` applies.
        if machine.process().is_none() && !cluster.network.is_silent(id) {
            Condition::Failed(Failure::Closed)
        } else if !runs(cluster, machine) || !reaches_quorum(id) {
            Condition::Failed(Failure::Silent)
        } else if cluster.network.conditions.are_unreliable()
            || !electable.iter().all(|voter| is_linked(id, *voter))
            || machine.entry(reference).is_none()
            || awaits_vote(cluster, machine, reference)
            || is_damaged(cluster, machine)
        {
            Condition::Impaired
        } else {
            Condition::Healthy
        }
    };
    cluster.machines.iter().map(condition).collect()
}

/// Returns whether the machine has a member, and is not paused.
fn runs(cluster: &Cluster, machine: &Machine) -> bool {
    machine.node().is_some() && machine.paused_until <= cluster.now
}

/// Returns whether a machine has rejoined under a new member id after the loss of its data, and the
/// replacement is not complete. The machine is ready only once the new member votes, and the old
/// one has been removed. Temporary machines are exempt, because they stay learners.
fn awaits_vote(cluster: &Cluster, machine: &Machine, reference: &Status) -> bool {
    // `homes` has the machine on which each member has run. `heals` says whether a machine rejoins
    // by itself, as all but plain hosts do.
    let is_own = |member: &&NodeId| cluster.homes.get(*member) == Some(&machine.id);
    machine.heals()
        && !cluster.is_temporary(machine.id)
        && !(machine.votes_in(reference) && reference.members.keys().filter(is_own).count() == 1)
}

/// Returns whether a member cannot be expected to serve clients, whatever the network does.
fn is_damaged(cluster: &Cluster, machine: &Machine) -> bool {
    // A new `Member` announces no address while its probe of a silent founder has no result.
    if machine.awaits_address() {
        return true;
    }
    // `destroyed` is set by a destructive fault, after which the member may stop or fail to start.
    machine.destroyed
        || machine.disk.is_full()
        || machine.disk.is_slow()
        || cluster.is_leaving(machine.id)
        // A member abstains after it has truncated an incomplete write from its log. That ends only
        // when it catches up, for which it needs a leader.
        || (cluster.leader().is_none() && cluster.abstains(machine.id))
        // An injected corruption of memory may have reached the member's state.
        || machine.member.is_some_and(|member| cluster.histories.may_be_corrupt(member))
}
