//! The leader's view of its peers: windows of appends (docs/design/raft.md, "Lost appends"), lag,
//! and the promises in their messages.
//!
//! A window has at most 16 appends here. Only member 2 has responded to the `leader` of the
//! fixtures.

use super::*;
use crate::core::wire::DurablePromise;

/// Lets `peer` acknowledge the whole log of the leader of term 3.
fn acknowledge_all(node: &mut Consensus, peer: u64) {
    let ack = RaftMessage { index: node.last_index(), ..message(APPEND_RESPONSE, 3) };
    node.step(id(peer), ack).unwrap();
    flush(node);
}

/// Lets `peer` reject the append that follows `index`.
fn reject(node: &mut Consensus, peer: u64, index: u64) {
    let rejection =
        // The hint says that the peer's log ends at 4.
        RaftMessage { index, reject: true, reject_hint: 4, ..message(APPEND_RESPONSE, 3) };
    node.step(id(peer), rejection).unwrap();
    flush(node);
}

/// Returns the number of appends that the leader sends to `peer` without an acknowledgement. It
/// proposes more entries than the largest append window.
fn window(node: &mut Consensus, peer: u64) -> usize {
    acknowledge_all(node, peer);
    let mut sent = Vec::new();
    for _ in 0..20 {
        node.propose(Bytes::from_static(b"x")).unwrap();
        sent.extend(flush(node).0);
    }
    sent.iter().filter(|(to, append)| *to == id(peer) && !append.entries.is_empty()).count()
}

#[test]
fn a_lost_append_halves_the_window_until_the_peer_has_kept_up_for_a_while() {
    let mut node = leader();
    assert_eq!(window(&mut node, 2), 16);
    // The peer rejects the append after entry 7, as it does if an earlier append was lost.
    reject(&mut node, 2, 7);
    assert_eq!(window(&mut node, 2), 8);
    // This is the time for which a member may lack an entry and still keep up.
    for _ in 0..=node.lag_ticks_max() {
        acknowledge_all(&mut node, 2);
        node.tick();
    }
    assert_eq!(window(&mut node, 2), 16);
}

#[test]
fn a_rejected_probe_of_a_new_leader_is_no_loss() {
    let mut node = leader();
    // A new leader *probes* for the end of each peer's log, with an append after its own last
    // entry.
    reject(&mut node, 3, 5);
    assert_eq!(window(&mut node, 3), 16);
}

#[test]
fn a_peer_keeps_up_while_it_lacks_only_recent_entries_that_are_still_in_memory() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    cluster.tick_all(1);
    cluster.isolate(3);
    cluster.propose(1, "missed");
    cluster.tick_all(2);
    assert!(cluster.node(1).keeps_up(id(3)));

    let last_index = cluster.node(1).last_index();
    // Once the missed entry is compacted, member 3 needs a snapshot.
    cluster.node(1).compact(last_index);
    cluster.node(1).unreachable(id(3));
    cluster.cut.clear();
    cluster.tick_all(2);
    assert_eq!(cluster.node(1).progress(id(3)).unwrap().replication, Replication::Snapshot);
    assert!(!cluster.node(1).keeps_up(id(3)));
}

#[test]
fn a_peer_that_has_never_responded_does_not_keep_up_with_a_leader_that_was_just_empty() {
    let mut node = Consensus::open(options(1), nothing()).unwrap();
    node.tick();
    node.expect_snapshot(Some((9, 2)));
    let snapshot = Some(meta(9, 2, &[1, 2, 3], &[]));
    let install = RaftMessage { snapshot, ..message(SNAPSHOT, 2) };
    // The empty node gets a snapshot at index 9 with the voters 1 to 3, and is then made the
    // leader.
    for received in [install, message(TIMEOUT_NOW, 2), message(VOTE_RESPONSE, 3)] {
        node.step(id(2), received).unwrap();
        flush(&mut node);
    }
    assert_eq!(node.role(), RaftRole::Leader);
    assert!(!node.keeps_up(id(3)));
}

#[test]
fn a_silent_learner_is_not_promoted_although_it_lacks_no_entry() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[4]);
    cluster.elect(1);
    cluster.isolate(4);
    cluster.tick_all(20);
    let refused = cluster.node(1).check_change(MembershipChange::Promote(id(4)));
    assert_eq!(refused, Err(ChangeError::NotCaughtUp { node: id(4), behind: 0 }));
}

#[test]
fn a_message_promises_only_what_its_sender_has_made_durable() {
    let node = follower();
    let rejected = |kind| RaftMessage { index: 9, reject: true, ..message(kind, 3) };
    // A vote of 0 or an index of 0 promises nothing about that part. The sender is member 2, so its
    // vote request shows a vote for itself, and its grant one for this node. A pre-vote names a
    // term that its sender has not entered.
    let promise = |vote, index| Some(DurablePromise { term: 3, vote, index });
    for (received, expected) in [
        (vote_request(PRE_VOTE, 3, 9, 2), None),
        (message(PRE_VOTE_RESPONSE, 3), None),
        (vote_request(VOTE, 3, 9, 2), promise(2, 0)),
        (message(VOTE_RESPONSE, 3), promise(1, 0)),
        (rejected(VOTE_RESPONSE), promise(0, 0)),
        (RaftMessage { index: 9, ..message(APPEND_RESPONSE, 3) }, promise(0, 9)),
        (rejected(APPEND_RESPONSE), promise(0, 0)),
        (RaftMessage { durable: 7, ..heartbeat(3, 4) }, promise(0, 7)),
    ] {
        assert_eq!(node.promise(id(2), &received), expected, "{received:?}");
    }
}

#[test]
fn an_append_that_leaves_after_its_term_has_ended_promises_no_durable_index() {
    // The leader's log is durable up to 6 when it sends the new entry.
    for (is_deposed, durable) in [(false, 6), (true, 0)] {
        let mut node = leader();
        node.propose(Bytes::from_static(b"x")).unwrap();
        if is_deposed {
            node.step(id(3), heartbeat(4, 6)).unwrap();
        }
        let (sent, _) = flush(&mut node);
        let (_, sent) = sent.iter().find(|(_, sent)| sent.kind == APPEND).unwrap();
        assert_eq!((sent.term, sent.durable), (3, durable));
    }
}

/// raft-rs visits its peers in an order that differs between compilation targets. Like its random
/// timeouts (H20 in docs/design/raft.md), that would prevent the replay of a seed.
#[test]
fn messages_leave_in_the_order_of_their_receivers() {
    // raft keeps its peers in a hash map, so the ids are spread out.
    let voters: Vec<u64> = (1..=9).map(|number| number * number).collect();
    let mut node = Consensus::open(options(1), founding(&voters, &[])).unwrap();
    node.campaign().unwrap();
    let receivers: Vec<u64> = flush(&mut node).0.iter().map(|(to, _)| to.as_u64()).collect();
    assert_eq!(receivers, voters[1..]);
}
