//! The choice of the voter to which a leader hands over (docs/design/membership.md, "Leadership
//! transfer").
//!
//! `Status::next_leader` chooses the target if nobody names one: when the leader's host is
//! stopping, when its disk is full, and when the command line or ZooKeeper's command `reconfig` is
//! asked to remove the leader.

use std::collections::BTreeSet;

use crate::{base::id::NodeId, core::node::Status};

impl Status {
    /// Returns the best voter to take over from the leader, other than those in `excluded`.
    ///
    /// The leader accepts no writes during a transfer, so a voter that is known to be unreachable
    /// is never chosen.
    pub(crate) fn next_leader(&self, excluded: &BTreeSet<NodeId>) -> Option<NodeId> {
        let mut candidates = Vec::new();
        for (&id, member) in &self.members {
            // The state of a connection may be a second old, so a synced voter counts as reachable
            // even if it seems disconnected. So does a voter whose connection the transport has not
            // reported.
            let is_reachable =
                self.synced.contains(&id) || self.peers.get(&id).is_none_or(|peer| peer.connected);
            if member.voter && is_reachable && self.leader != Some(id) && !excluded.contains(&id) {
                candidates.push(id);
            }
        }

        // The criteria are in descending order of importance. Only the leader knows which voters
        // are synced. Any other member prefers itself, the only voter that it knows to be running.
        candidates.into_iter().max_by_key(|id| {
            let is_connected = self.peers.get(id).is_none_or(|peer| peer.connected);
            (self.synced.contains(id), !self.full_disks.contains(id), *id == self.id, is_connected)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::{
        Peer,
        tests::{Cluster, id},
    };

    #[test]
    fn the_next_leader_is_reachable_and_preferably_known_to_run() {
        // This is the status of follower 2 among five voters. Member 1 leads, and 5 is unreachable.
        let mut status = Cluster::elected(5).nodes[&id(2)].status();
        status.leader = Some(id(1));
        status.synced.clear();
        status.peers.insert(id(5), Peer::new("e:1".to_owned(), false));
        let next = |status: &Status, excluded: &[u64]| {
            status.next_leader(&excluded.iter().copied().map(id).collect())
        };
        assert_eq!(next(&status, &[]), Some(id(2)), "a follower knows that it runs");
        // Members 3 and 4 are equally good, and the higher id wins.
        assert_eq!(next(&status, &[2]), Some(id(4)));
        assert_eq!(next(&status, &[2, 3, 4]), None, "the last one is down");
        // A voter with free space is preferred, but being synced matters more.
        status.full_disks.insert(id(4));
        assert_eq!(next(&status, &[2]), Some(id(3)));
        status.synced.insert(id(4));
        assert_eq!(next(&status, &[2]), Some(id(4)));
    }
}
