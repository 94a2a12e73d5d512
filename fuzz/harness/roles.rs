//! A member in each role of a running cluster, recorded once and replayed for each input.
//!
//! The roles are numbered: 0 is a follower, 1 a pre-candidate, 2 a candidate, 3 the leader, 4 a
//! learner, and 5 a member that has not been added yet. The first four are one of the founders 1 to
//! 3, and the last two are member 4.

use std::{array, collections::BTreeMap, sync::OnceLock, time::Duration};

use super::members::{Disk, Members, Recording, id};
use crate::{
    base::id::{Incarnation, NodeId},
    core::{
        node::Request,
        wire::{Body, Frame},
    },
};

/// The history that put a member in its role, and the state that its peers reached without it.
#[derive(Debug)]
pub(super) struct RoleFixture {
    pub(super) member: NodeId,
    /// The member's disk and inputs, whose replay puts a new node in the role.
    pub(super) life: Recording,
    /// The time at which the member has its role.
    pub(super) now: Duration,
    /// The peers' incarnations, as the member knows them.
    pub(super) peers: Vec<(NodeId, Incarnation)>,
    /// The peers' disks once they have written `/after` without the member. The peers are restarted
    /// from these, to check that the member catches up after the fuzzed input.
    pub(super) later: BTreeMap<NodeId, Disk>,
}

/// Returns the fixture for `role`, which must be below [`ROLES`].
pub(super) fn role_fixture(role: usize) -> &'static RoleFixture {
    static SCENES: OnceLock<[OnceLock<RoleFixture>; ROLES]> = OnceLock::new();
    let scenes = SCENES.get_or_init(|| array::from_fn(|_| OnceLock::new()));
    scenes[role].get_or_init(|| RoleFixture::new(role))
}

impl RoleFixture {
    fn new(role: usize) -> Self {
        let (mut members, member) = in_role(role);
        let life = members.life(member);
        let peers = members.all.iter().filter(|(id, _)| **id != member);
        let peers = peers.map(|(id, it)| (*id, it.node.status().incarnation)).collect();
        members.cut_off = Some(member);
        let now = members.now;
        go_on(&mut members);
        members.all.remove(&member);
        let later = members.all.into_iter().map(|(id, it)| (id, it.disk)).collect();
        Self { member, life, now, peers, later }
    }
}

/// Lets the remaining members elect a leader if necessary, and write.
fn go_on(members: &mut Members) {
    members.run_until(400, "a leader of those that are left", |it| it.leader().is_some());
    for _ in 0..20 {
        if let Some(leader) = members.leader() {
            members.create(leader, "/after");
            members.run(20);
            if members.exists(leader, "/after") {
                return;
            }
        }
    }
    panic!("an unaffected majority cannot write");
}

/// Returns a cluster with a member in this role, and that member's id.
fn in_role(role: usize) -> (Members, NodeId) {
    let mut members = Members::founded();
    members.run_until(400, "the first leader", |it| it.leader().is_some());
    let leader = members.leader().unwrap_or(id(1));
    members.create(leader, "/before");
    members.run(2);
    if role >= 4 {
        members.add(4);
        members.run(2);
        if role == 4 {
            members.submit(leader, Request::AddLearner(id(4)));
            // It has the cluster's data only once it was added and has caught up.
            let is_learner = |it: &Members| it.exists(id(4), "/before");
            members.run_until(100, "a learner", is_learner);
        }
        return (members, id(4));
    }
    let follower = [1, 2, 3].map(id).into_iter().find(|it| *it != leader).unwrap_or(leader);
    // A restart begins a new recording, and a shorter one is faster to replay.
    members.restart(follower);
    members.run(2);
    match role {
        0 => {}
        1 => {
            // Without an answer to its pre-vote, the member stays a pre-candidate.
            members.cut_off = Some(follower);
            members.campaign(follower);
        }
        _ => {
            // A leadership transfer makes the member a candidate at once. It becomes the leader
            // unless the votes are lost.
            let is_vote = |frame: &Frame| matches!(&frame.body, Body::Raft(it) if it.kind == VOTE);
            members.lose = (role == 2).then_some(is_vote);
            let asked = members.all.get_mut(&leader).map(|it| it.node.transfer_leader(follower));
            assert_eq!(asked, Some(Ok(())), "it has caught up");
            members.settle();
            members.lose = None;
        }
    }
    (members, follower)
}

/// The number of roles.
pub(super) const ROLES: usize = 6;
/// `eraftpb::MessageType::MsgRequestVoteResponse`.
const VOTE: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::node::Role;

    #[test]
    #[ignore = "slow"]
    fn each_role_is_reached_and_repeated() {
        // A member that has not been added yet also reports itself as a learner.
        let roles = [
            Role::Follower,
            Role::PreCandidate,
            Role::Candidate,
            Role::Leader,
            Role::Learner,
            Role::Learner,
        ];
        for (number, role) in roles.into_iter().enumerate() {
            let (members, member) = in_role(number);
            let status = members.all[&member].node.status();
            assert_eq!(status.role, role, "{number}");
            assert_eq!(members.life(member).again().node.status(), status, "{number}");
        }
    }
}
