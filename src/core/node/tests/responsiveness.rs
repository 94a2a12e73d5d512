//! Tests of the signs of life on which a membership change or the trust in a leader depends
//! (docs/design/membership.md, "Keeping a quorum"; docs/design/elections.md, "Large frames").
//!
//! A voter counts as lagging once it lacks an entry that is 30 ticks old.

use super::*;
use crate::core::{node::cluster::fragments::Fragments, wire::Body};

/// Returns a cluster, its leader, and the other voters.
fn elected(voters: u64) -> (Cluster, NodeId, Vec<NodeId>) {
    let mut cluster = Cluster::elected(voters);
    cluster.run(3);
    let leader = cluster.leader().expect("elected");
    let followers = (1..=voters).map(id).filter(|member| *member != leader).collect();
    (cluster, leader, followers)
}

/// Stops `down`, and asserts that the leader refuses to remove `healthy` immediately afterwards.
fn assert_removal_is_refused(cluster: &mut Cluster, down: NodeId, healthy: NodeId) {
    let leader = cluster.leader().expect("elected");
    cluster.kill(down);
    let ticket = cluster.submit(leader, Request::Remove(healthy));
    cluster.run(40);
    let result = cluster.changed(leader, ticket);
    assert!(matches!(result, Some(Err(RequestError::NoMajorityLeft { .. }))), "{result:?}");
}

#[test]
fn the_responses_for_one_change_do_not_confirm_the_quorum_of_the_next() {
    let (mut cluster, leader, followers) = elected(4);
    assert_eq!(cluster.change(leader, Request::Remove(followers[2])), Ok(()));
    assert_removal_is_refused(&mut cluster, followers[0], followers[1]);
}

#[test]
fn the_responses_since_an_abandoned_change_do_not_confirm_the_quorum_of_the_next() {
    let (mut cluster, _, followers) = elected(3);
    cluster.submit(followers[1], Request::Remove(followers[1]));
    cluster.settle();
    // The leader has asked the member to repeat its request once the quorum is confirmed, which the
    // restart prevents.
    cluster.restart(followers[1]);
    // The check counts as abandoned after 20 ticks without a retry, but is not yet 30 ticks old.
    cluster.run(25);
    assert_removal_is_refused(&mut cluster, followers[0], followers[1]);
}

#[test]
fn the_response_of_a_voter_that_lags_does_not_confirm_a_quorum() {
    let (mut cluster, leader, followers) = elected(4);
    let lagging = followers[2];
    cluster.lose = Box::new(move |frame| {
        let has_entries = matches!(&frame.body, Body::Raft(message) if !message.entries.is_empty());
        frame.to == lagging && has_entries
    });
    cluster.write(leader, create("/missed")).expect("written");
    // The entry that `lagging` lacks becomes older than 30 ticks.
    cluster.run(35);
    assert_removal_is_refused(&mut cluster, followers[0], followers[1]);
}

/// Runs `node` beside the cluster for `ticks`, and only then completes the writes that it has
/// issued. `requests` has the request to submit before each of some ticks. Returns its outputs.
fn run_with_slow_disk(
    cluster: &mut Cluster,
    node: &mut Node,
    ticks: usize,
    mut requests: BTreeMap<usize, Request>,
) -> Vec<Output> {
    let member = node.config.id;
    let mut tokens = Vec::new();
    let mut outputs = Vec::new();
    cluster.keeps_sent_frames = true;
    for tick in 0..ticks {
        if let Some(request) = requests.remove(&tick) {
            node.submit(request).expect("taken");
        }
        for bytes in std::mem::take(&mut cluster.sent) {
            let frame = Frame::decode(&bytes, usize::MAX).expect("our own frame");
            if frame.to == member {
                // The frames of a member that is being removed may be refused, so errors are
                // ignored.
                let _ = node.step(frame.from, bytes);
            }
        }
        while let Some(ready) = node.ready() {
            let frames = ready.messages.into_iter().map(|sent| (member, sent.to, sent.bytes));
            cluster.network.extend(frames);
            tokens.extend(ready.write.map(|(_, token)| token));
            outputs.extend(ready.outputs);
        }
        cluster.run(1);
        node.tick(Now { mono: cluster.now, wall_ms: 0 }).expect("drained");
    }
    for token in tokens {
        node.confirm(token).expect("its own token");
    }
    outputs
}

#[test]
fn a_leader_counts_for_the_quorum_of_a_change_while_its_slow_disk_is_behind() {
    let (mut cluster, leader, followers) = elected(3);
    let mut node = cluster.nodes.remove(&leader).expect("it runs");
    // Returns a request for the first tick of a run.
    let write = |path: &str| (0, plain(create(path)));
    // The leader learns from its last eight commits that its disk is always slow. A write may then
    // take several election timeouts before it counts as hung and blocks the node.
    for number in 0..8 {
        run_with_slow_disk(&mut cluster, &mut node, 7, [write(&format!("/{number}"))].into());
    }
    // When the change is requested, the leader's own disk has lacked an entry for 35 ticks.
    let requests = [write("/slowest"), (35, Request::Remove(followers[0]))];
    let outputs = run_with_slow_disk(&mut cluster, &mut node, 40, requests.into());
    // These runs complete the remaining writes, and let the leader apply the change.
    run_with_slow_disk(&mut cluster, &mut node, 7, BTreeMap::new());
    run_with_slow_disk(&mut cluster, &mut node, 7, BTreeMap::new());
    assert!(!node.status().members.contains_key(&followers[0]), "{outputs:?}");
}

#[test]
fn the_activity_of_a_removed_member_is_forgotten() {
    let (mut cluster, leader, followers) = elected(3);
    assert_eq!(cluster.change(leader, Request::Remove(followers[0])), Ok(()));
    assert!(!cluster.nodes[&leader].is_responsive(followers[0]));
}

#[test]
fn a_follower_shows_its_leader_that_it_is_alive_while_a_frame_of_that_leader_arrives() {
    let (mut cluster, leader, followers) = elected(3);
    // The transport reports that a frame from the leader has begun to arrive.
    cluster.node(followers[0]).partial_frame(leader);
    assert!(cluster.node(followers[0]).needs_drain());
    cluster.drain(followers[0]);
    let (_, to, bytes) = cluster.network.pop_front().expect("it sends a frame");
    let frame = Frame::decode(&bytes, usize::MAX).expect("our own frame");
    assert!(to == leader && matches!(frame.body, Body::ReadIndex { .. }), "{frame:?}");
}

#[test]
fn a_follower_keeps_its_leader_while_the_pieces_of_a_frame_arrive() {
    let (mut cluster, leader, followers) = elected(3);
    let follower = followers[0];
    cluster.nodes.retain(|member, _| *member == follower);
    let mut pieces = Vec::new();
    let frame = Message::new(follower, Bytes::from(vec![0; 16_384]));
    // Split the frame into pieces of 256 bytes. The 0 is the nonce from which their id is derived.
    Fragments::new(Some(256), 0).send(frame, &mut pieces);

    // One piece arrives in each tick of four election timeouts.
    for piece in &pieces[..40] {
        cluster.node(follower).step(leader, piece.bytes.clone()).expect("a valid piece");
        cluster.drain(follower);
        cluster.now += TICK;
        cluster.tick_all();
        assert_eq!(cluster.nodes[&follower].status().leader, Some(leader));
    }
}
