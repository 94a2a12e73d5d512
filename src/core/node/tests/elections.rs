//! Tests of early elections (docs/design/elections.md, "A closed connection").
//!
//! A test gives a hint by calling `Node::disconnected`.

use super::*;
use crate::core::wire::Body;

/// Returns a cluster, its leader, and the other voters in the order in which they campaign.
fn elected(voters: u64) -> (Cluster, NodeId, Vec<NodeId>) {
    let mut cluster = Cluster::elected(voters);
    // Let a heartbeat pass, so that all followers are current.
    cluster.run(4);
    let leader = cluster.leader().expect("elected");
    (cluster, leader, (1..=voters).map(id).filter(|it| *it != leader).collect())
}

/// Tells each member in `at` that its connection from `peer` has closed.
fn disconnect(cluster: &mut Cluster, peer: NodeId, at: &[NodeId]) {
    for member in at {
        cluster.node(*member).disconnected(peer);
    }
    cluster.settle();
}

#[test]
fn closed_connections_elect_a_leader_without_a_tick() {
    for voters in [3, 5] {
        let (mut cluster, leader, others) = elected(voters);
        let term = cluster.node(leader).status().term;
        cluster.kill(leader);
        disconnect(&mut cluster, leader, &others);
        assert_eq!(cluster.leader(), Some(others[0]));
        assert_eq!(cluster.node(others[0]).status().term, term + 1);
    }
}

#[test]
fn a_pre_vote_that_arrives_before_the_close_is_answered_after_it() {
    let (mut cluster, leader, others) = elected(3);
    cluster.kill(leader);
    // The second follower still trusts the leader, so it cannot grant the first one's pre-vote yet.
    disconnect(&mut cluster, leader, &others[..1]);
    assert_eq!(cluster.leader(), None);
    disconnect(&mut cluster, leader, &others[1..]);
    assert_eq!(cluster.leader(), Some(others[0]));
}

#[test]
fn the_next_successor_campaigns_at_once_if_the_first_is_behind() {
    let (mut cluster, leader, others) = elected(3);
    let first = others[0];
    cluster.lose = Box::new(move |frame| (frame.from, frame.to) == (leader, first));
    cluster.write(leader, create("/a")).expect("a quorum is left");
    cluster.kill(leader);
    disconnect(&mut cluster, leader, &others);
    assert_eq!(cluster.leader(), Some(others[1]));
    assert!(cluster.exists(first, "/a"));
}

#[test]
fn the_next_successor_campaigns_in_its_turn_if_the_first_is_down() {
    let (mut cluster, leader, others) = elected(5);
    cluster.kill(leader);
    cluster.kill(others[0]);
    disconnect(&mut cluster, leader, &others[1..]);
    // The successors take turns, one in each tick.
    cluster.run(2);
    assert_eq!(cluster.leader(), Some(others[1]));
}

#[test]
fn a_hint_is_kept_while_a_write_is_in_flight() {
    let (mut cluster, leader, others) = elected(3);
    cluster.submit(leader, plain(create("/a")));
    cluster.drain(leader);
    let first = others[0];
    for (from, to, bytes) in std::mem::take(&mut cluster.network) {
        cluster.node(to).step(from, bytes).expect("a valid frame");
    }
    cluster.kill(leader);
    // The first successor takes the write of the entry, and does not confirm it yet.
    let (write, token) = cluster.node(first).ready().and_then(|it| it.write).expect("the entry");
    disconnect(&mut cluster, leader, &others);
    assert_eq!(cluster.leader(), None);
    cluster.disks.get_mut(&first).expect("a disk").persist(&write);
    cluster.node(first).confirm(token).expect("its own token");
    cluster.settle();
    assert_eq!(cluster.leader(), Some(first));
}

#[test]
fn false_hints_on_a_minority_do_not_depose_the_leader() {
    for voters in [2, 3, 5] {
        let (mut cluster, leader, others) = elected(voters);
        let term = cluster.node(leader).status().term;
        // Each hint ends with the next heartbeat, so those of different rounds do not add up.
        // Each of the six rounds gives a hint to a group that is one voter short of a quorum.
        for minority in others.chunks(voters as usize / 2).cycle().take(6) {
            disconnect(&mut cluster, leader, minority);
            let ticket = cluster.submit(minority[0], plain(Op::Get { path: path("/") }.into()));
            cluster.run(3);
            assert!(cluster.reply(minority[0], ticket).is_ok());
            for node in cluster.nodes.values().map(Node::status) {
                assert_eq!((node.leader, node.term), (Some(leader), term));
            }
        }
    }
}

#[test]
fn a_hint_about_a_follower_has_no_effect() {
    let (mut cluster, leader, others) = elected(3);
    disconnect(&mut cluster, others[0], &[leader, others[1]]);
    assert!(cluster.nodes.values().all(|it| it.status().leader == Some(leader)));
}

/// Members of releases before 0.3 get no hints.
#[test]
fn a_voter_without_hints_takes_part_after_its_election_timeout() {
    for hinted in 0..2 {
        let (mut cluster, leader, others) = elected(3);
        cluster.kill(leader);
        disconnect(&mut cluster, leader, &others[hinted..=hinted]);
        cluster.run(12);
        assert!(cluster.leader().is_some());
    }
}

/// A frame from a new boot of the leader has the same effect as a hint.
#[test]
fn a_leader_that_restarts_is_replaced_without_a_hint() {
    let (mut cluster, leader, _) = elected(3);
    cluster.restart(leader);
    cluster.run(3);
    assert!(cluster.leader().is_some());
}

/// Hints let followers elect another leader within the election timeout. The old leader must
/// therefore confirm a read with a quorum, however recently it has heard from its followers.
#[test]
fn a_leader_that_false_hints_have_deposed_serves_no_stale_read() {
    let (mut cluster, leader, others) = elected(3);
    // Raft's messages would tell the old leader of the new term, so they are lost.
    cluster.lose = Box::new(move |frame| {
        [frame.from, frame.to].contains(&leader) && matches!(frame.body, Body::Raft(_))
    });
    disconnect(&mut cluster, leader, &others);
    cluster.write(others[0], create("/a")).expect("there is a new leader");
    assert!(cluster.node(leader).is_leader());
    let op = ReadOp::Exists(path("/a"));
    let read = Read { caller: Caller::world(), op, consistency: Consistency::Linearizable };
    let ticket = cluster.node(leader).read(read).expect("there is room");
    cluster.run(5);
    assert_eq!(cluster.answer(leader, ticket), None);
}

fn path(text: &str) -> crate::Path {
    text.parse().expect("a valid path")
}

#[test]
fn only_a_leader_that_steps_down_by_itself_reports_a_lost_quorum() {
    let (mut cluster, leader, _) = elected(3);
    cluster.lose = Box::new(move |frame| [frame.from, frame.to].contains(&leader));
    for _ in 0..40 {
        cluster.run(1);
        for (id, node) in &cluster.nodes {
            assert_eq!(node.has_lost_quorum(), *id == leader && !node.is_leader());
        }
    }
    assert!(cluster.node(leader).has_lost_quorum());
    cluster.lose = Box::new(|_| false);
    cluster.run(5);
    assert!(!cluster.node(leader).has_lost_quorum());
}

#[cfg(feature = "driver")]
#[test]
fn a_frame_that_never_completes_keeps_its_leader_only_for_a_time() {
    let (mut cluster, leader, others) = elected(3);
    cluster.lose = Box::new(move |frame| frame.from == leader);
    for tick in 0..100 {
        others.iter().for_each(|other| cluster.node(*other).partial_frame(leader));
        cluster.run(1);
        // Partial frames count as a sign of life for six election timeouts, which are 60 ticks.
        // The bound of 55 leaves a margin.
        assert!(tick > 55 || cluster.leader() == Some(leader), "tick {tick}");
    }
    assert!(cluster.leader().is_some_and(|next| next != leader));
}
