//! No machine has two votes. Otherwise the failure of that one machine could cost the quorum.
//!
//! A machine that loses its disk rejoins under a new member id. It has two votes if the new member
//! is promoted while the old one is still a voter.

use std::collections::BTreeMap;

use crate::{base::id::NodeId, sim::Cluster};

/// Checks the membership of every running member. `is_checked` selects the voters that count. A
/// scenario exempts those that may share a machine, such as the members of deleted pods, whose
/// simulated machines are reused.
pub(in crate::sim) fn check_votes(
    cluster: &Cluster,
    is_checked: impl Fn(NodeId) -> bool,
) -> Result<(), String> {
    for node in cluster.machines.iter().filter_map(|machine| machine.node()) {
        let mut votes = BTreeMap::new();
        for voter in node.voters() {
            // A voter's *home* is the machine on which it has run. `votes` has one voter for each.
            let Some(&home) = cluster.homes.get(&voter) else { continue };
            if !is_checked(voter) {
                continue;
            }
            if let Some(other) = votes.insert(home, voter) {
                let id = node.id();
                return Err(format!(
                    "for member {id}, machine {home} votes as {other} and {voter}"
                ));
            }
        }
    }
    Ok(())
}
