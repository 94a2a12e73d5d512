//! Hazards C: the contract between raft-rs and its caller, and the wrapper's rules for writes,
//! reads and snapshots.
//!
//! The arguments of `HardState::new` are the term, the vote and the commit index.

use super::*;

/// Hazard C1.
#[test]
fn inconsistent_state_does_not_open() {
    let open = |hard_state, entries| {
        let restored = RestoredLog {
            hard_state,
            snapshot: meta(4, 2, &[1, 2, 3], &[]),
            entries,
            may_vote: true,
        };
        Consensus::open(options(1), restored)
    };
    let hard_state = HardState::new(3, 1, 4);
    let error = |result: Result<Consensus, OpenError>| result.map(|_| ()).unwrap_err();
    // A commit beyond the log.
    let lost = error(open(HardState::new(3, 1, 7), entries(5, 6, 3)));
    assert_eq!(lost, OpenError::CommitLost { commit: 7, last_index: 6 });
    // Gaps, decreasing terms, an entry that conflicts with the snapshot, and numbers out of range.
    for list in [
        entries(6, 7, 3),
        vec![entry(5, 3), entry(7, 3)],
        vec![entry(5, 3), entry(6, 2)],
        vec![entry(5, 1)],
        vec![entry(3, 1), entry(4, 1), entry(5, 3)],
        vec![entry(0, 1)],
        vec![entry(5, 1 << 62)],
        vec![entry(u64::MAX, 3)],
        vec![entry(3, 0), entry(4, 2)],
    ] {
        let result = error(open(hard_state, list.clone()));
        assert!(matches!(result, OpenError::Entries { .. }), "{list:?}");
    }
    for wrong in [HardState::new(1 << 62, 0, 4), HardState::new(3, 1 << 62, 4)] {
        assert_eq!(error(open(wrong, vec![])), OpenError::HardState(wrong));
    }
    // Options that raft refuses: an election timeout that is not above the heartbeat interval, no
    // heartbeat interval, no messages in flight, and a timeout whose double would overflow.
    for (election_ticks, heartbeat_ticks, inflight_max) in
        [(2, 2, 1), (10, 0, 1), (10, 2, 0), (u32::MAX, 2, 1)]
    {
        let options = Options { election_ticks, heartbeat_ticks, inflight_max, ..options(1) };
        let result = Consensus::open(options, founding(&[1], &[]));
        assert!(matches!(error(result), OpenError::Options(_)));
    }
    for options in [
        Options { committed_bytes_max: 0, ..options(1) },
        Options { message_bytes_max: 0, ..options(1) },
    ] {
        let result = Consensus::open(options, founding(&[1], &[]));
        assert!(matches!(error(result), OpenError::Options(_)));
    }
    let longest = Options { election_ticks: u32::MAX / 2, ..options(1) };
    Consensus::open(longest, founding(&[1], &[])).unwrap();
    // No entry can follow the highest index.
    let snapshot = meta((1 << 62) - 1, 1, &[1], &[]);
    let beyond = RestoredLog { snapshot, entries: vec![entry(1 << 62, 1)], ..founding(&[1], &[]) };
    assert!(matches!(error(Consensus::open(options(1), beyond)), OpenError::Entries { .. }));
}

/// Hazard C1.
#[test]
fn a_store_without_a_snapshot_opens_only_if_it_is_empty() {
    for restored in [
        RestoredLog { snapshot: meta(0, 1, &[], &[]), ..nothing() },
        RestoredLog { snapshot: meta(0, 0, &[1], &[]), ..nothing() },
        RestoredLog { snapshot: meta(0, 0, &[], &[1]), ..nothing() },
        RestoredLog { entries: entries(1, 1, 1), ..nothing() },
        RestoredLog { hard_state: HardState::new(1, 0, 1), ..nothing() },
    ] {
        let opened = Consensus::open(options(1), restored.clone());
        assert!(matches!(opened, Err(OpenError::NoSnapshot { .. })), "{restored:?}: {opened:?}");
    }
}

/// Hazard C1.
#[test]
fn the_hard_state_is_raised_to_what_the_log_shows() {
    let restored = |hard_state| RestoredLog {
        hard_state,
        snapshot: meta(4, 2, &[1, 2, 3], &[]),
        entries: entries(5, 6, 3),
        may_vote: true,
    };
    // The snapshot was applied, so it was committed; entries of term 3 were written, then a crash.
    // The vote belongs to term 2, and so is cleared.
    let node = Consensus::open(options(1), restored(HardState::new(2, 3, 1))).unwrap();
    assert_eq!((node.commit(), node.applied_index()), (4, 4));
    assert_eq!((node.term(), node.vote()), (3, 0));
    let node = Consensus::open(options(1), restored(HardState::new(3, 2, 5))).unwrap();
    assert_eq!((node.commit(), node.term(), node.vote()), (5, 3, 2));

    // An entry shows its term even if the snapshot has replaced it.
    let replaced = RestoredLog { entries: entries(2, 3, 3), ..restored(HardState::new(2, 3, 1)) };
    let node = Consensus::open(options(1), replaced).unwrap();
    assert_eq!((node.last_index(), node.term(), node.vote()), (4, 3, 0));
}

/// Hazard C1.
#[test]
fn entries_that_the_snapshot_covers_are_kept_when_contiguous() {
    let restored = |entries| RestoredLog {
        hard_state: HardState::new(3, 1, 6),
        snapshot: meta(6, 3, &[1, 2, 3], &[]),
        entries,
        may_vote: true,
    };
    let mut list = entries(2, 4, 2);
    list.extend(entries(5, 8, 3));
    // The first restored entry serves only to give the term that precedes the log.
    let mut node = Consensus::open(options(1), restored(list)).unwrap();
    assert_eq!((node.first_index(), node.last_index()), (3, 8));
    assert_eq!((node.term_at(2), node.applied_index()), (Some(2), 6));
    assert!(node.drain().is_none(), "nothing after the snapshot is committed");
    // A log that ends before the snapshot is covered by it.
    let node = Consensus::open(options(1), restored(entries(2, 4, 2))).unwrap();
    assert_eq!((node.first_index(), node.last_index()), (7, 6));
    // The log may also begin or end with the last entry of the snapshot.
    for (first, last) in [(4, 6), (6, 8), (6, 6)] {
        let node = Consensus::open(options(1), restored(entries(first, last, 3))).unwrap();
        assert_eq!((node.first_index(), node.last_index()), (first + 1, last));
    }
}

/// Hazard C2: raft panics if its storage lacks an entry that it needs.
#[test]
fn only_applied_entries_are_compacted() {
    let mut node = follower();
    let bytes = node.raw.store().bytes();
    // Only the entries up to 4 are applied, so entry 5 must stay.
    node.compact(99);
    assert_eq!((node.first_index(), node.last_index()), (5, 5));
    assert!(node.raw.store().bytes() < bytes);
    assert_eq!(node.term_at(3), None);
    assert_eq!(node.ended(), None);
}

/// Hazard C3.
#[test]
fn nothing_is_fed_while_a_barrier_is_out() {
    let mut node = leader();
    // The append of a later term makes the node write that term, which is a barrier.
    node.step(id(2), append(4, (6, 3), 6, entries(7, 7, 4))).unwrap();
    let write = node.drain().unwrap().write.unwrap();
    assert!(write.barrier && write.entries.len() == 1);
    let before = (node.term(), node.commit(), node.role());
    for _ in 0..100 {
        node.tick();
    }
    let result = node.step(id(3), append(9, (6, 3), 6, vec![]));
    assert_eq!(result, Err(Rejected::Ignored(Ignored::BarrierInFlight)));
    assert_eq!(node.propose(Bytes::new()), Err(ProposeError::BarrierInFlight));
    assert_eq!(node.read_index([9; 16]), Err(ReadError::BarrierInFlight));
    assert_eq!(node.transfer_leader(id(2)), Err(TransferError::BarrierInFlight));
    assert_eq!(node.campaign(), Err(CampaignError::NotDurable));
    let change = node.propose_change(MembershipChange::Remove(id(2)), Bytes::new());
    assert_eq!(change, Err(ChangeError::Propose(ProposeError::BarrierInFlight)));
    node.unreachable(id(2));
    node.report_snapshot(id(2), false);
    assert!(node.drain().is_none());
    assert_eq!(before, (node.term(), node.commit(), node.role()));
    node.persisted();
    assert!(node.persisted().is_empty(), "once only");
    flush(&mut node);
    assert_eq!(node.ended(), None);
    assert!(node.rejected_counts()[&Rejected::Ignored(Ignored::BarrierInFlight)] == 1);
}

/// Hazard C3.
#[test]
fn a_leader_is_not_ticked_while_its_term_is_written() {
    let mut node = Consensus::open(options(1), founding(&[1], &[2])).unwrap();
    node.campaign().unwrap();
    assert!(node.drain().unwrap().write.unwrap().barrier);
    for _ in 0..10 {
        node.tick();
    }
    let (sent, _) = flush(&mut node);
    assert!(sent.iter().all(|(_, sent)| sent.kind != HEARTBEAT), "{sent:?}");
}

/// Hazard C3.
#[test]
fn a_change_is_applied_only_when_no_barrier_is_pending() {
    let mut node = follower();
    let data = MembershipChange::AddLearner(id(4)).encode(Bytes::new());
    let change = LogEntry::new(6, 2, EntryKind::Membership, data);
    node.step(id(2), append(2, (5, 2), 5, vec![change])).unwrap();
    flush(&mut node);
    // A leader of a later term commits it. The term change is a barrier.
    node.step(id(3), append(3, (6, 2), 6, vec![])).unwrap();
    let batch = node.drain().unwrap();
    assert!(batch.write.unwrap().barrier && batch.committed.len() == 1);
    let applied = node.apply_membership_entry(&batch.committed[0]).unwrap();
    assert_eq!(applied.change, Some(MembershipChange::AddLearner(id(4))));
    node.applied(6);
    // The wrapper knows the learner, but raft gets the change only after the barrier.
    assert_eq!((node.learners(), node.progress(id(4))), (vec![id(4)], None));
    node.persisted();
    assert!(node.raw.raft.prs().get(4).is_some());
}

/// Hazard C6.
#[test]
fn appends_are_durable_in_order_and_nothing_is_acknowledged_before() {
    let mut node = follower();
    let acks = |sent: &[(NodeId, RaftMessage)]| -> Vec<u64> {
        let acks = sent.iter().filter(|(_, it)| it.kind == APPEND_RESPONSE && !it.reject);
        acks.map(|(_, it)| it.index).collect()
    };
    for index in [6, 7] {
        node.step(id(2), append(2, (index - 1, 2), 5, entries(index, index, 2))).unwrap();
        let batch = node.drain().unwrap();
        assert!(acks(&batch.messages).is_empty());
        assert_eq!(batch.write.unwrap().entries, entries(index, index, 2));
    }
    // The response to an empty matching append acknowledges entries 6 and 7.
    node.step(id(2), heartbeat(2, 5)).unwrap();
    node.step(id(2), append(2, (7, 2), 7, vec![])).unwrap();
    let batch = node.drain().unwrap();
    assert!(acks(&batch.messages).is_empty(), "an acknowledgement before fsync");
    assert_eq!(batch.messages[0].1.kind, HEARTBEAT_RESPONSE, "it acknowledges no entry");
    assert!(batch.committed.is_empty(), "committed, but not durable here");
    // A campaign, or a vote in one, would rely on entries that are not durable.
    assert_eq!(node.campaign(), Err(CampaignError::NotDurable));
    for _ in 0..100 {
        node.tick();
    }
    assert_eq!(node.role(), RaftRole::Follower);
    assert_eq!(acks(&node.persisted()), [6]);
    assert_eq!(node.drain().unwrap().committed, entries(6, 6, 2));
    // One is for the append of entry 7, and the other for the empty append.
    assert_eq!(acks(&node.persisted()), [7, 7]);
    assert_eq!(node.drain().unwrap().committed, entries(7, 7, 2));
}

#[test]
fn commit_only_appends_get_one_response_per_heartbeat() {
    let mut node = follower();
    // Steps a message of the leader, and returns the indexes that the node acknowledges.
    let mut answers = |message| -> Vec<u64> {
        node.step(id(2), message).unwrap();
        let mut sent = node.drain().map_or(vec![], |batch| batch.messages);
        sent.extend(node.persisted());
        sent.retain(|(_, it)| it.kind == APPEND_RESPONSE);
        sent.iter().map(|(_, it)| it.index).collect()
    };
    // This append only carries a commit index. Its response would repeat the acknowledgement of
    // entry 7, so it is sent only if a heartbeat has arrived since the last one.
    let commit = |index| append(2, (7, 2), index, vec![]);
    assert_eq!(answers(append(2, (5, 2), 5, entries(6, 7, 2))), [7]);
    assert_eq!(answers(append(2, (5, 2), 5, entries(6, 7, 2))), [7], "the leader may not know it");
    assert!(answers(commit(6)).is_empty(), "the leader knows it");
    assert!(answers(heartbeat(2, 6)).is_empty());
    assert_eq!(answers(commit(6)), [7], "the answer before may be lost");
    assert!(answers(commit(7)).is_empty());
}

/// Hazard C6.
#[test]
fn a_leader_continues_with_pending_appends_and_does_not_count_them() {
    let mut node = leader();
    for data in ["a", "b"] {
        node.propose(Bytes::from_static(data.as_bytes())).unwrap();
        let batch = node.drain().unwrap();
        assert!(!batch.write.unwrap().barrier);
        assert!(batch.messages.iter().any(|(_, it)| it.kind == APPEND), "written meanwhile");
    }
    // The two proposals are the entries 7 and 8.
    let ack = |index| RaftMessage { index, ..message(APPEND_RESPONSE, 3) };
    node.step(id(2), ack(8)).unwrap();
    flush_unpersisted(&mut node);
    // The leader's own copy is not durable yet, so only that of node 2 counts.
    assert_eq!(node.commit(), 6, "one of three has it, besides this node's disk");
    node.step(id(3), ack(8)).unwrap();
    let batch = node.drain().unwrap();
    assert_eq!(node.commit(), 8, "two of three have it");
    assert!(batch.committed.is_empty(), "not durable here");
    node.persisted();
    assert_eq!(node.drain().unwrap().committed.last().map(|it| it.index), Some(7));
    node.persisted();
    assert_eq!(node.drain().unwrap().committed.last().map(|it| it.index), Some(8));
}

/// Drains the node without reporting any write as durable.
fn flush_unpersisted(node: &mut Consensus) {
    while let Some(batch) = node.drain() {
        assert!(batch.write.is_none());
    }
}

/// Hazard C4.
#[test]
fn no_node_campaigns_on_entries_that_are_not_durable() {
    // A single voter would lead at once, and raft asserts that its log is durable by then.
    let mut node = Consensus::open(options(1), founding(&[1], &[])).unwrap();
    node.step(id(2), append(2, (1, 1), 1, entries(2, 3, 2))).unwrap();
    let result = node.step(id(2), message(TIMEOUT_NOW, 2));
    assert_eq!(result, Err(Rejected::Ignored(Ignored::NotDurable)));
    assert_eq!(node.campaign(), Err(CampaignError::NotDurable));
    for _ in 0..100 {
        node.tick();
    }
    assert_eq!((node.role(), node.ended()), (RaftRole::Follower, None));
    flush(&mut node);
    node.campaign().unwrap();
    flush(&mut node);
    assert_eq!((node.role(), node.ended()), (RaftRole::Leader, None));
}

/// Hazard C5.
#[test]
fn a_leader_does_not_remove_itself_and_survives_its_removal_by_another() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    let result = cluster.node(1).propose_change(MembershipChange::Remove(id(1)), Bytes::new());
    assert_eq!(result, Err(ChangeError::RemovesLeader));
    // Node 1 proposes to remove node 2, and gets no response. Node 2 then becomes the leader, and
    // commits its own removal.
    cluster.cut.extend([(2, 1), (3, 1)]);
    cluster.node(1).propose_change(MembershipChange::Remove(id(2)), Bytes::new()).unwrap();
    cluster.settle();
    cluster.isolate(1);
    // This is more than the election timeout of 10 ticks, so node 3 grants votes again.
    cluster.tick_all(12);
    while cluster.lead() != Some(2) {
        let _ = cluster.node(2).campaign();
        cluster.settle();
        cluster.tick_all(1);
        // Node 2 steps down as soon as it applies its removal, which may be within this round.
        if cluster.members[&2].consensus.voters() == [id(1), id(3)] {
            break;
        }
    }
    let removed =
        cluster.changes.iter().any(|(node, _, applied)| *node == 2 && applied.removed_self);
    assert!(removed);
    assert_eq!(cluster.node(2).ended(), None);
    assert_eq!(cluster.node(2).role(), RaftRole::Follower);
    assert_eq!(cluster.node(2).campaign(), Err(CampaignError::MayNotVote));
    // The others go on without it.
    cluster.cut.clear();
    cluster.tick_all(40);
    let lead = cluster.lead().unwrap();
    cluster.propose(lead, "after");
    for node in [1, 3] {
        assert_eq!(cluster.node(node).voters(), [id(1), id(3)]);
        let last = cluster.members[&node].state.values().next_back();
        assert_eq!(last, Some(&Bytes::from_static(b"after")));
    }
}

/// Hazard C6.
#[test]
fn a_snapshot_and_the_entries_after_it_are_one_write() {
    let mut node = follower();
    node.expect_snapshot(Some((9, 2)));
    let install =
        RaftMessage { snapshot: Some(meta(9, 2, &[1, 2, 3], &[])), ..message(SNAPSHOT, 2) };
    node.step(id(2), install.clone()).unwrap();
    node.step(id(2), append(2, (9, 2), 10, entries(10, 11, 2))).unwrap();
    let batch = node.drain().unwrap();
    let write = batch.write.unwrap();
    assert_eq!(write.install.unwrap().index, 9);
    assert_eq!(write.entries, entries(10, 11, 2));
    assert_eq!(write.hard_state.unwrap().commit, 10);
    assert!(batch.messages.is_empty() && batch.committed.is_empty());
    let acks: Vec<u64> = node.persisted().iter().map(|(_, m)| m.index).collect();
    // The snapshot and the entries each get an acknowledgement.
    assert_eq!(acks, [9, 11]);
    assert_eq!((node.first_index(), node.applied_index()), (10, 9));
    assert_eq!(node.drain().unwrap().committed, [entry(10, 2)]);
    let again = node.step(id(2), install);
    assert_eq!(again, Err(Rejected::Ignored(Ignored::NotStaged)), "it is installed only once");
}

/// Hazard C7.
#[test]
fn a_full_window_of_messages_in_flight_pauses_the_leader() {
    // The leader waits while the append window is full, and continues after a response.
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    // These are many more messages than the 16 that may be in flight.
    for _ in 0..200 {
        cluster.node(1).propose(Bytes::from_static(b"x")).unwrap();
        cluster.drain(1);
    }
    cluster.settle();
    assert_eq!(cluster.node(1).ended(), None);
    // The snapshot and the leader's empty entry precede the 200 entries.
    assert_eq!(cluster.node(1).progress(id(2)).unwrap().matched, 202);
}

/// Hazard C8.
#[test]
fn after_a_failed_write_nothing_leaves() {
    let mut node = follower();
    node.step(id(2), append(2, (5, 2), 5, entries(6, 7, 2))).unwrap();
    let batch = node.drain().unwrap();
    assert!(batch.messages.is_empty(), "an acknowledgement before fsync");
    // The disk failed: `persisted` is never called.
    for _ in 0..50 {
        node.tick();
        assert!(node.drain().is_none());
    }
    // The write of a new term is queued behind that one, so it never becomes durable either.
    node.step(id(3), append(9, (7, 2), 5, vec![])).unwrap();
    let batch = node.drain().unwrap();
    assert!(batch.messages.is_empty() && batch.write.unwrap().barrier);
    assert!(node.drain().is_none());
}

#[test]
fn a_term_that_is_not_durable_sends_nothing() {
    let mut node = Consensus::open(options(1), founding(&[1], &[2])).unwrap();
    node.campaign().unwrap();
    assert_eq!(node.role(), RaftRole::Leader, "a single voter leads at once");
    node.propose(Bytes::from_static(b"x")).unwrap();
    assert_eq!(node.snapshot_message(id(2), 1, 1), None);
    let batch = node.drain().unwrap();
    let hard_state = batch.write.unwrap().hard_state.unwrap();
    assert_eq!((hard_state.term, hard_state.vote), (2, 1));
    assert!(batch.messages.is_empty(), "{:?}", batch.messages);
    assert!(batch.committed.is_empty());
    assert_eq!(node.snapshot_message(id(2), 1, 1), None);
    // A crash here would lose term 2, so no learner may have received anything from that term.
    let held = node.persisted();
    assert!(held.iter().any(|(to, m)| *to == id(2) && m.kind == APPEND));
    // From now on, appends are sent before they are durable on the leader.
    flush(&mut node);
    // The learner acknowledges the empty entry 2 and the proposal, entry 3.
    let ack = RaftMessage { index: 3, ..message(APPEND_RESPONSE, 2) };
    node.step(id(2), ack).unwrap();
    flush(&mut node);
    node.propose(Bytes::from_static(b"y")).unwrap();
    let batch = node.drain().unwrap();
    assert!(batch.write.is_some() && !batch.messages.is_empty());
}

#[test]
fn a_commit_alone_causes_no_write() {
    let mut node = follower();
    node.step(id(2), heartbeat(2, 5)).unwrap();
    let batch = node.drain().unwrap();
    assert_eq!((batch.write, batch.committed), (None, entries(5, 5, 2)));
    assert!(!batch.messages.is_empty());
    // The next write includes the commit index.
    node.step(id(2), append(2, (5, 2), 6, entries(6, 6, 2))).unwrap();
    let write = node.drain().unwrap().write.unwrap();
    assert_eq!(write.hard_state, Some(HardState::new(2, 0, 6)));
    node.persisted();
    assert_eq!(node.drain().unwrap().committed, [entry(6, 2)]);
}

/// Storage rule S11: a single voter takes the same path as a larger cluster.
#[test]
fn a_single_voter_persists_before_it_applies() {
    let mut node = Consensus::open(options(1), founding(&[1], &[])).unwrap();
    node.campaign().unwrap();
    flush(&mut node);
    node.propose(Bytes::from_static(b"x")).unwrap();
    let batch = node.drain().unwrap();
    assert!(batch.committed.is_empty());
    assert_eq!(batch.write.unwrap().entries.len(), 1);
    node.persisted();
    let batch = node.drain().unwrap();
    assert_eq!(batch.write, None);
    assert_eq!(batch.committed[0].data, Bytes::from_static(b"x"));
}

#[test]
fn a_round_answers_with_a_commit_from_after_it_was_asked() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    // Each read has a context of 16 bytes, which may be used only once. A confirmed read is
    // recorded as (member, context, index).
    cluster.node(1).read_index([1; 16]).unwrap();
    cluster.drain(1);
    cluster.propose(1, "between");
    cluster.node(1).read_index([2; 16]).unwrap();
    cluster.settle();
    // The first read has the index of the leader's empty entry, and the second that of `between`.
    assert_eq!(cluster.reads, [(1, [1; 16], 2), (1, [2; 16], 3)]);
    for used in [[1; 16], [2; 16]] {
        let result = cluster.node(1).read_index(used);
        assert_eq!(result, Err(ReadError::UsedContext));
    }
}

#[test]
fn any_leader_hands_out_a_snapshot_that_its_log_follows() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    for data in ["a", "b", "c"] {
        cluster.propose(1, data);
    }
    cluster.change(1, MembershipChange::AddLearner(id(4)));
    cluster.propose(1, "d");
    cluster.tick_all(3);
    // The conf state must be that of the snapshot's index, and must include the receiver.
    let node = cluster.node(1);
    // The entry at `last - 1` adds member 4, so a snapshot at `last - 3` does not list it.
    // `snapshot_message` takes the receiver, and the index and the term of the snapshot.
    let last = node.last_index();
    assert_eq!(node.snapshot_message(id(4), last - 3, 2), None);
    assert_eq!(node.snapshot_message(id(4), last, 1), None, "other term");
    assert_eq!(node.snapshot_message(id(4), last + 1, 2), None);
    let message = node.snapshot_message(id(4), last - 1, 2).unwrap();
    let expected = meta(last - 1, 2, &[1, 2, 3], &[4]);
    assert_eq!((message.snapshot, message.term), (Some(expected), 2));
    let message = node.snapshot_message(id(2), last - 3, 2).unwrap();
    assert_eq!(message.snapshot.unwrap(), meta(last - 3, 2, &[1, 2, 3], &[]));
    node.compact(last);
    assert_eq!(node.snapshot_message(id(4), last - 1, 2), None, "log gone");
    assert!(node.snapshot_message(id(4), last, 2).is_some());
    // Another leader completes the transfer of the first leader's snapshot, in its own term.
    cluster.node(1).transfer_leader(id(2)).unwrap();
    cluster.settle();
    assert_eq!(cluster.lead(), Some(2));
    assert_eq!(cluster.node(1).snapshot_message(id(4), last, 2), None);
    let message = cluster.node(2).snapshot_message(id(4), last - 1, 2).unwrap();
    assert_eq!((message.term, message.snapshot.unwrap().index), (3, last - 1));
}

#[test]
fn only_the_staged_snapshot_is_stepped() {
    let mut node = follower();
    let install = |index, term| RaftMessage {
        snapshot: Some(meta(index, term, &[1, 2, 3], &[])),
        ..message(SNAPSHOT, 2)
    };
    let not_staged = Err(Rejected::Ignored(Ignored::NotStaged));
    assert_eq!(node.step(id(2), install(9, 2)), not_staged);
    node.expect_snapshot(Some((9, 2)));
    assert_eq!(node.step(id(2), install(8, 2)), not_staged);
    assert_eq!(node.step(id(2), install(9, 1)), not_staged);
    node.expect_snapshot(None);
    assert_eq!(node.step(id(2), install(9, 2)), not_staged);
    assert!(node.drain().is_none());
    // raft ignores a snapshot that is older than the commit index, and reports this node's
    // progress.
    node.expect_snapshot(Some((3, 2)));
    node.step(id(2), install(3, 2)).unwrap();
    let batch = node.drain().unwrap();
    assert_eq!((batch.write, batch.messages[0].1.index), (None, 4));
    // This snapshot contradicts the committed entry 3, which has another term.
    node.expect_snapshot(Some((3, 1)));
    node.step(id(2), install(3, 1)).unwrap_err();
    assert!(matches!(node.ended(), Some(ConsensusFault::Divergence(_))));
}

#[test]
fn a_change_inside_a_snapshot_that_raft_took_already_is_not_made_twice() {
    // Entry 6 adds a learner. Before it is applied, a snapshot arrives in which that learner has
    // been removed.
    let mut node = follower();
    let data = MembershipChange::AddLearner(id(4)).encode(Bytes::new());
    let change = LogEntry::new(6, 2, EntryKind::Membership, data);
    node.step(id(3), append(3, (5, 2), 6, vec![change])).unwrap();
    node.drain().unwrap();
    node.persisted();
    node.expect_snapshot(Some((9, 3)));
    let install =
        RaftMessage { snapshot: Some(meta(9, 3, &[1, 2, 3], &[])), ..message(SNAPSHOT, 3) };
    node.step(id(3), install).unwrap();
    let batch = node.drain().unwrap();
    assert_eq!(batch.committed.last().unwrap().index, 6);
    assert_eq!(batch.write.unwrap().install.unwrap().index, 9);
    for entry in &batch.committed {
        if entry.kind == EntryKind::Membership {
            node.apply_membership_entry(entry).unwrap();
        }
        node.applied(entry.index);
    }
    assert_eq!(node.learners(), [id(4)], "as of entry 6");
    node.persisted();
    flush(&mut node);
    assert_eq!((node.applied_index(), node.learners()), (9, vec![]));
    assert_eq!(node.progress(id(4)), None);
    assert_eq!(node.ended(), None);
}

#[test]
fn consensus_can_move_to_another_thread() {
    fn is_send<T: Send>() {}
    is_send::<Consensus>();
}
