//! A node whose recovery has truncated entries that it may have acknowledged (rule S5 in
//! docs/design/storage.md, "Rules").

use super::*;

/// Returns node 1 of the voters 1, 2 and 3 in term 2, in which it has not voted. Its log is 2..=4,
/// committed up to 3.
fn without_tail() -> Consensus {
    let restored = RestoredLog {
        hard_state: HardState::new(2, 0, 3),
        entries: entries(2, 4, 2),
        may_vote: false,
        ..founding(&[1, 2, 3], &[])
    };
    Consensus::open(options(1), restored).unwrap()
}

/// Storage rule S5.
#[test]
fn without_its_tail_a_node_neither_votes_nor_campaigns_until_it_caught_up() {
    let mut node = without_tail();
    for kind in [VOTE, PRE_VOTE] {
        let result = node.step(id(2), vote_request(kind, 3, 99, 2));
        assert_eq!(result, Err(Rejected::Ignored(Ignored::MayNotVote)));
    }
    for _ in 0..100 {
        node.tick();
    }
    assert_eq!(node.role(), RaftRole::Follower);
    assert_eq!(node.campaign(), Err(CampaignError::MayNotVote));
    // The old leader still assumes the truncated tail, so its commit is beyond the node's log. The
    // node knows of the truncation, and does not treat that as an error.
    node.step(id(2), heartbeat(2, 6)).unwrap();
    let result = node.step(id(2), message(TIMEOUT_NOW, 2));
    assert_eq!(result, Err(Rejected::Ignored(Ignored::MayNotVote)));
    assert!(!node.may_vote());
    // The new leader's commit is still an entry of term 2, and later entries of that term may be
    // committed too. Reaching it does not show that the node has caught up.
    node.step(id(3), append(3, (4, 2), 4, vec![])).unwrap();
    flush(&mut node);
    assert!(!node.may_vote());
    let mut list = entries(5, 6, 2);
    list.push(entry(7, 3));
    node.step(id(3), append(3, (4, 2), 7, list)).unwrap();
    assert_eq!(node.commit(), 7);
    assert!(!node.may_vote(), "not durable yet");
    flush(&mut node);
    assert!(node.may_vote());
    // Every randomized election timeout is over after 20 ticks.
    for _ in 0..20 {
        node.tick();
    }
    assert_eq!(node.role(), RaftRole::PreCandidate);
    node.step(id(2), vote_request(VOTE, 9, 99, 8)).unwrap();
    assert_eq!((node.term(), node.vote()), (9, 2));
}

/// Storage rule S5.
#[test]
fn the_leader_that_may_count_a_lost_acknowledgement_proves_nothing() {
    // Node 2 leads in term 2, and has an acknowledgement of entry 5 from node 1, which has lost
    // that entry.
    let mut node = without_tail();
    node.step(id(2), append(2, (4, 2), 4, vec![])).unwrap();
    flush(&mut node);
    assert!(!node.may_vote(), "2 may commit 5 now, by its own copy and the lost one");
    let may_not = Err(Rejected::Ignored(Ignored::MayNotVote));
    assert_eq!(node.step(id(3), vote_request(VOTE, 3, 4, 2)), may_not);
    // After catching up, node 1 moves to the next term by itself, so that the leader must be
    // elected again and forgets that acknowledgement. Node 1 votes only for node 2, which has every
    // entry that node 1 has acknowledged.
    node.tick();
    let (sent, _) = flush(&mut node);
    assert_eq!((node.term(), sent), (3, vec![]));
    node.tick();
    assert_eq!(node.term(), 3, "once");
    // The response to a heartbeat of the old term tells the leader of the new one.
    node.step(id(2), heartbeat(2, 4)).unwrap();
    let (sent, _) = flush(&mut node);
    assert_eq!((sent[0].1.kind, sent[0].1.term), (APPEND_RESPONSE, 3));
    assert_eq!(node.step(id(3), vote_request(VOTE, 4, 4, 2)), may_not);
    node.step(id(2), vote_request(VOTE, 4, 5, 2)).unwrap();
    assert_eq!(node.vote(), 2);
    let list = vec![entry(5, 2), entry(6, 4)];
    node.step(id(2), append(4, (4, 2), 6, list)).unwrap();
    flush(&mut node);
    assert!(node.may_vote());
}

#[test]
fn a_node_without_its_tail_catches_up_although_a_write_is_always_in_flight() {
    let mut node = without_tail();
    // Once it has caught up with the old leader, the node must leave its opening term at the next
    // tick, although entry 6 is still being written.
    node.step(id(2), append(2, (4, 2), 5, vec![entry(5, 2)])).unwrap();
    flush(&mut node);
    node.step(id(2), append(2, (5, 2), 6, vec![entry(6, 2)])).unwrap();
    assert!(node.drain().unwrap().write.is_some());
    node.tick();
    assert_eq!(node.term(), 3);
    node.persisted();
    flush(&mut node);

    // It may vote once a commit of the new term is durable, although entry 9 is not.
    node.step(id(2), append(4, (6, 2), 6, vec![entry(7, 4)])).unwrap();
    flush(&mut node);
    node.step(id(2), append(4, (7, 4), 8, vec![entry(8, 4)])).unwrap();
    assert!(node.drain().unwrap().write.is_some());
    node.step(id(2), append(4, (8, 4), 9, vec![entry(9, 4)])).unwrap();
    assert!(node.drain().unwrap().write.is_some());
    assert!(!node.may_vote());
    node.persisted();
    assert!(node.may_vote());
}

/// Storage rule S5.
#[test]
fn only_the_leader_of_the_opening_term_gets_the_vote_of_a_node_without_its_tail() {
    let may_not = Err(Rejected::Ignored(Ignored::MayNotVote));
    // The opening term is 2. `suspect` reports that the leader's connection has closed.
    for (leaders_term, expected) in [(2, Ok(())), (3, may_not)] {
        let mut node = without_tail();
        node.step(id(2), heartbeat(leaders_term, 0)).unwrap();
        // The node must remember that leader after it has stopped following it.
        node.suspect(id(2));
        flush(&mut node);
        assert_eq!(node.step(id(2), vote_request(VOTE, 4, 9, 2)), expected);
    }
}

#[test]
fn a_pre_vote_for_a_later_term_does_not_keep_a_node_from_catching_up() {
    let mut node = without_tail();
    node.step(id(2), heartbeat(2, 0)).unwrap();
    node.step(id(2), vote_request(PRE_VOTE, 4, 4, 2)).unwrap();
    node.step(id(3), append(3, (4, 2), 5, vec![entry(5, 3)])).unwrap();
    flush(&mut node);
    assert!(node.may_vote());
}

/// Hazard C3 (docs/design/raft.md): raft must get no input during a barrier.
#[test]
fn a_node_leaves_its_opening_term_only_after_it_has_caught_up_and_outside_a_barrier() {
    let mut empty =
        Consensus::open(options(1), RestoredLog { may_vote: false, ..nothing() }).unwrap();
    empty.tick();
    assert_eq!(empty.term(), 0);

    let mut node = without_tail();
    node.step(id(2), append(2, (4, 2), 4, vec![])).unwrap();
    // The snapshot at index 9 of term 2 counts as received and verified.
    node.expect_snapshot(Some((9, 2)));
    let snapshot = Some(meta(9, 2, &[1, 2, 3], &[]));
    node.step(id(2), RaftMessage { snapshot, ..message(SNAPSHOT, 2) }).unwrap();
    assert!(node.drain().unwrap().write.unwrap().barrier);
    node.tick();
    assert_eq!(node.term(), 2);
}
