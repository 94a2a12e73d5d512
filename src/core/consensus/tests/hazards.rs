//! The hazards whose ids begin with H: cases in which raft-rs misbehaves without a panic.

use super::*;

fn misbehaving(reason: Misbehaving) -> Result<(), Rejected> {
    Err(Rejected::Misbehaving(reason))
}

/// Hazard H1: raft takes a message of term 0 for a local one, and skips its checks of the term.
#[test]
fn term_0_is_refused_in_every_role_and_never_lowers_a_term() {
    for mut node in [follower(), pre_candidate(), candidate(), leader()] {
        let before = (node.term(), node.vote(), node.commit(), node.role());
        for kind in [APPEND, HEARTBEAT, SNAPSHOT, TIMEOUT_NOW, VOTE, PRE_VOTE] {
            let result = node.step(id(2), message(kind, 0));
            assert_eq!(result, misbehaving(Misbehaving::Term));
        }
        let after = (node.term(), node.vote(), node.commit(), node.role());
        assert_eq!(before, after);
        assert!(node.drain().is_none());
    }
}

/// Hazard H2: raft identifies a read only by the context that its caller has chosen.
#[test]
fn a_read_context_is_used_once_and_reads_of_peers_never_reach_raft() {
    let mut node = leader();
    node.read_index([1; 16]).unwrap();
    assert_eq!(node.read_index([1; 16]), Err(ReadError::UsedContext));
    let (sent, _) = flush(&mut node);
    let asked = sent.iter().find(|(to, _)| *to == id(2)).unwrap();
    assert_eq!(asked.1.context, Bytes::copy_from_slice(&[1; 16]));
    let answer = RaftMessage { context: asked.1.context.clone(), ..message(HEARTBEAT_RESPONSE, 3) };
    node.step(id(2), answer.clone()).unwrap();
    // The read may be served at the commit index, which is 6.
    assert_eq!(node.drain().unwrap().reads, [([1; 16], 6)]);
    // The old answer, duplicated by the network, confirms neither itself nor a newer read.
    node.read_index([2; 16]).unwrap();
    node.step(id(2), answer).unwrap();
    assert_eq!(node.read_index([1; 16]), Err(ReadError::UsedContext));
    while let Some(batch) = node.drain() {
        assert!(batch.reads.is_empty(), "a used answer confirmed a read");
    }
    // These are raft's `MsgReadIndex` and `MsgReadIndexResp`.
    for kind in [15, 16] {
        let result = node.step(id(2), message(kind, 3));
        assert_eq!(result, misbehaving(Misbehaving::ForbiddenKind));
    }
}

/// Hazard H2.
#[test]
fn a_deposed_leader_answers_no_read() {
    let mut node = leader();
    node.read_index([1; 16]).unwrap();
    flush(&mut node);
    node.step(id(3), append(4, (6, 3), 6, vec![])).unwrap();
    let answer =
        RaftMessage { context: Bytes::copy_from_slice(&[1; 16]), ..message(HEARTBEAT_RESPONSE, 3) };
    node.step(id(2), answer).unwrap();
    while let Some(batch) = node.drain() {
        assert!(batch.reads.is_empty());
        node.persisted();
    }
    let leader = Some(id(3));
    assert_eq!(node.read_index([2; 16]), Err(ReadError::NotLeader { leader }));
}

/// Hazard H2.
#[test]
fn a_leader_reads_only_after_a_commit_in_its_term() {
    let mut node = candidate();
    node.step(id(2), message(VOTE_RESPONSE, 3)).unwrap();
    flush(&mut node);
    assert_eq!(node.role(), RaftRole::Leader);
    assert_eq!(node.read_index([1; 16]), Err(ReadError::NotReady));
}

/// Hazard H3: raft trusts the indexes and terms in acknowledgements and appends.
#[test]
fn a_forged_acknowledgement_commits_nothing() {
    let mut node = leader();
    node.propose(Bytes::from_static(b"x")).unwrap();
    flush(&mut node);
    let ack = |index, commit| RaftMessage { index, commit, ..message(APPEND_RESPONSE, 3) };
    // The leader's log ends at 7, so no follower can have or have committed more.
    for forged in [ack(8, 0), ack(7, 8), ack(1 << 61, 0)] {
        let result = node.step(id(2), forged);
        assert_eq!(result, misbehaving(Misbehaving::Acknowledgement));
    }
    assert_eq!(node.commit(), 6);
    node.step(id(2), ack(7, 6)).unwrap();
    assert_eq!(node.commit(), 7);
}

/// Hazard H3.
#[test]
fn an_append_after_nothing_is_not_acknowledged() {
    let mut node = follower();
    // Each pair of a preceding index and term has a 0, which no real entry has.
    for place in [(9, 0), (0, 2), (0, 0)] {
        let result = node.step(id(2), append(2, place, 9, vec![]));
        assert_eq!(result, misbehaving(Misbehaving::LogTerm), "{place:?}");
    }
    assert!(node.drain().is_none());
}

/// Hazard H5: raft assumes that its initial state is durable.
#[test]
fn restored_entries_count_as_durable_and_undrained_ones_do_not() {
    // raft assumes that restored entries are durable, which the log must ensure. Later entries
    // count only after `persisted`.
    let mut restored = founding(&[1], &[]);
    // The node has voted for itself in term 2, and has committed only index 1.
    restored.hard_state = HardState::new(2, 1, 1);
    restored.entries = entries(2, 4, 2);
    let mut node = Consensus::open(options(1), restored).unwrap();
    node.campaign().unwrap();
    let batch = node.drain().unwrap();
    assert_eq!(batch.write.unwrap().entries.len(), 1);
    assert!(batch.committed.is_empty());
    assert_eq!(node.commit(), 1);
    node.persisted();
    // The new leader's empty entry at index 5 commits the restored ones with it.
    assert_eq!(node.commit(), 5);
}

/// Hazard H6: raft does not detect two leaders in one term.
#[test]
fn two_leaders_in_one_term_end_the_node() {
    for kind in [APPEND, HEARTBEAT, SNAPSHOT] {
        // `known` is the leader of `term` that the node knows, and member 3 claims the same term.
        for (mut node, term, known) in [(follower(), 2, 2), (leader(), 3, 1)] {
            let forged = RaftMessage {
                // Only an append may name a preceding entry, here entry 4 of term 2.
                index: u64::from(kind == APPEND) * 4,
                log_term: u64::from(kind == APPEND) * 2,
                ..message(kind, term)
            };
            let result = node.step(id(3), forged);
            assert_eq!(result, Err(Rejected::Ignored(Ignored::Ended)));
            let expected = SafetyViolation::TwoLeaders { term, known: id(known), other: id(3) };
            assert_eq!(node.ended(), Some(&ConsensusFault::Divergence(expected)));
            assert!(node.drain().is_none());
        }
    }
    // The leader is remembered through a campaign in the same term.
    let mut node = pre_candidate();
    node.step(id(3), heartbeat(2, 0)).unwrap_err();
    assert!(matches!(node.ended(), Some(ConsensusFault::Divergence(_))));
}

/// Hazard H7: raft trusts the terms of the entries in an append.
#[test]
fn terms_of_entries_neither_fall_nor_pass_the_leaders() {
    let mut node = follower();
    // The entries follow one of term 2, and come from the leader of term 3.
    for terms in [[2, 1], [2, 4], [1, 2], [0, 0], [3, 2]] {
        let list = vec![entry(6, terms[0]), entry(7, terms[1])];
        let result = node.step(id(3), append(3, (5, 2), 4, list));
        assert_eq!(result, misbehaving(Misbehaving::Entries), "{terms:?}");
    }
    let log_term_ahead = append(3, (5, 4), 4, vec![]);
    let result = node.step(id(3), log_term_ahead);
    assert_eq!(result, misbehaving(Misbehaving::LogTerm));
    assert_eq!((node.term(), node.last_index()), (2, 5));
}

/// Hazard H8: raft supports election priorities, which quorate does not use.
#[test]
fn no_node_has_a_priority() {
    let mut node = follower();
    for priority in [-1, 1, i64::MIN, i64::MAX] {
        let request = RaftMessage { priority, ..vote_request(VOTE, 3, 5, 2) };
        let result = node.step(id(3), request);
        assert_eq!(result, misbehaving(Misbehaving::Priority));
    }
    node.campaign().unwrap();
    let (sent, _) = flush(&mut node);
    assert!(!sent.is_empty() && sent.iter().all(|(_, message)| message.priority == 0));
}

/// Hazard H9: raft can serve reads from a leader lease, without asking a quorum.
#[test]
fn a_read_waits_for_a_round_of_heartbeats() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    // A leader that was just partitioned would still be within its leader lease, but must not serve
    // the read.
    cluster.isolate(1);
    cluster.node(1).read_index([1; 16]).unwrap();
    cluster.settle();
    assert!(cluster.reads.is_empty());
    cluster.cut.clear();
    cluster.node(1).read_index([2; 16]).unwrap();
    cluster.settle();
    // Member 1 has confirmed the read at index 2, which is its empty first entry.
    assert!(cluster.reads.contains(&(1, [2; 16], 2)));
}

/// Hazard H10: raft replaces a membership change that it ignores with an empty entry.
#[test]
fn a_change_acts_when_it_is_applied_and_an_empty_one_does_nothing() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    cluster.isolate(1);
    let change = MembershipChange::AddLearner(id(4));
    cluster.node(1).propose_change(change, Bytes::new()).unwrap();
    cluster.settle();
    assert!(cluster.node(1).learners().is_empty(), "not committed yet");
    cluster.cut.clear();
    cluster.tick_all(3);
    for node in [1, 2, 3] {
        assert_eq!(cluster.node(node).learners(), [id(4)]);
    }
    // A change that raft ignored becomes an empty entry, which is a no-op on every member.
    let mut node = follower();
    let before = (node.voters(), node.learners());
    for kind in [EntryKind::Membership, EntryKind::Normal] {
        let entry = LogEntry::new(5, 2, kind, Bytes::new());
        let applied = node.apply_membership_entry(&entry).unwrap();
        assert_eq!(applied.change, None);
    }
    // A command is no change, even if its bytes could be decoded as one.
    let command = LogEntry::new(5, 2, EntryKind::Normal, change.encode(Bytes::new()));
    assert_eq!(node.apply_membership_entry(&command).unwrap().change, None);
    assert_eq!(before, (node.voters(), node.learners()));
}

/// Hazard H10.
#[test]
fn a_restarted_node_gets_the_changes_after_its_snapshot_again() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    cluster.change(1, MembershipChange::AddLearner(id(4)));
    cluster.tick_all(3);
    // The member restarts from its initial snapshot, and may still vote.
    cluster.restart(2, true);
    assert!(cluster.node(2).learners().is_empty());
    cluster.tick_all(3);
    assert_eq!(cluster.node(2).learners(), [id(4)]);
    assert_eq!(cluster.members[&2].state, cluster.members[&1].state);
}

/// Hazard H11: raft accepts the id 0, which it also uses for "no node".
#[test]
fn node_0_does_not_exist() {
    // `NodeId` excludes 0, so no sender is 0, and the absence of a vote is not a vote for node 0.
    assert_eq!(NodeId::new(0), None);
    // The node's own id, 1, is no valid sender either.
    let result = follower().step(id(1), vote_request(VOTE, 3, 5, 2));
    assert_eq!(result, misbehaving(Misbehaving::FromSelf));
    for snapshot in [meta(9, 2, &[0, 1], &[]), meta(9, 2, &[1], &[0])] {
        let mut node = follower();
        node.expect_snapshot(Some((9, 2)));
        let install = RaftMessage { snapshot: Some(snapshot), ..message(SNAPSHOT, 2) };
        let result = node.step(id(2), install);
        assert_eq!(result, misbehaving(Misbehaving::Snapshot));
    }
}

/// Hazard H12: raft needs an initial membership.
#[test]
fn founders_start_from_one_snapshot_and_joiners_from_nothing() {
    let open = |snapshot| {
        let restored = RestoredLog { snapshot, ..founding(&[1], &[]) };
        Consensus::open(options(1), restored)
    };
    // A snapshot must have an index, a term and a voter. Its lists must be sorted, disjoint and
    // without duplicates, and all numbers below 2^62.
    for snapshot in [
        SnapshotMeta::default(),
        meta(0, 1, &[1], &[]),
        meta(1, 0, &[1], &[]),
        meta(1, 1, &[], &[1]),
        meta(1, 1, &[2, 1], &[]),
        meta(1, 1, &[1, 1], &[]),
        meta(1, 1, &[1], &[1]),
        meta(1, 1, &[1, 1 << 62], &[]),
        meta(1 << 62, 1, &[1], &[]),
    ] {
        assert!(open(snapshot.clone()).is_err(), "{snapshot:?}");
    }
    assert!(open(meta(1, 1, &[1], &[])).is_ok());
    let mut joiner = Consensus::open(options(4), nothing()).unwrap();
    for _ in 0..100 {
        joiner.tick();
        assert!(joiner.drain().is_none());
    }
    assert_eq!(joiner.campaign(), Err(CampaignError::MayNotVote));
    for kind in [VOTE, PRE_VOTE] {
        let result = joiner.step(id(1), vote_request(kind, 5, 9, 4));
        assert_eq!(result, Err(Rejected::Ignored(Ignored::MayNotVote)));
    }
    // Its log begins with a snapshot, never with entry 1.
    let result = joiner.step(id(1), append(2, (0, 0), 1, vec![entry(1, 1)]));
    assert_eq!(result, misbehaving(Misbehaving::LogTerm));
    // Not even its leader can make it campaign.
    joiner.step(id(1), heartbeat(2, 0)).unwrap();
    flush(&mut joiner);
    let result = joiner.step(id(1), message(TIMEOUT_NOW, 2));
    assert_eq!(result, Err(Rejected::Ignored(Ignored::MayNotVote)));
}

/// Hazard H20: raft picks election timeouts at random, which would prevent the replay of a seed.
#[test]
#[ignore = "slow"]
fn one_schedule_twice_sends_the_same_bytes() {
    let first = fuzz::lossy_run(7);
    assert!(first.len() > 10_000, "{}", first.len());
    assert!(first == fuzz::lossy_run(7), "two runs of one seed differ");
    assert!(first != fuzz::lossy_run(8), "the seed has no effect: the test sees nothing");
}
