//! Tests that a majority detects corrupt states, which are then replaced
//! (docs/design/divergence.md).
//!
//! The tests corrupt the memory of the member `bad` directly. A changed value (`flip`) enters the
//! digest only when its znode is next written. A changed clock (`corrupt_clock`) shows at the next
//! comparison. A digest of 7 stands for any wrong one.

use super::*;
use crate::{
    base::{config::Parameters, id::Zxid, op::Filter},
    core::{
        namespace::{Digest, Namespace},
        node::verification::integrity::Phase,
        wire::{Body, Chunk, DigestReport},
    },
};

/// The number of entries between two comparisons.
const FEW: usize = 4;

/// Returns a cluster with the znodes `/a` and `/b` that compares states after only a few entries,
/// and its leader.
fn cluster(voters: u64) -> (Cluster, NodeId) {
    with_limits(voters, Limits::default())
}

fn with_limits(voters: u64, limits: Limits) -> (Cluster, NodeId) {
    // Small chunks make the transfer of a state take several frames.
    let limits = Limits { compare_entries_max: FEW, snapshot_chunk_bytes: 512, ..limits };
    let mut cluster = Cluster::with_limits(voters, limits);
    let leader = cluster.elect();
    for path in ["/a", "/b"] {
        cluster.write(leader, create(path)).expect("written");
    }
    write_some(&mut cluster, leader);
    (cluster, leader)
}

fn set(path: &str) -> Txn {
    let path = path.parse().expect("valid");
    Op::Set { path, data: Bytes::from_static(b"new"), version: None }.into()
}

/// Writes enough entries to trigger a comparison.
fn write_some(cluster: &mut Cluster, at: NodeId) {
    for _ in 0..2 * FEW {
        cluster.write(at, set("/b")).expect("written");
    }
}

/// Replaces the data of `/a` in one member's memory, bypassing the log.
fn flip(cluster: &mut Cluster, member: NodeId, data: &'static [u8]) {
    cluster.node(member).namespace.corrupt_data("/a", Bytes::from_static(data));
}

fn followers(cluster: &Cluster, leader: NodeId) -> Vec<NodeId> {
    cluster.nodes.keys().copied().filter(|&it| it != leader).collect()
}

fn divergence(cluster: &Cluster, member: NodeId) -> Option<Divergence> {
    cluster.nodes[&member].status().divergence
}

fn quarantined(cluster: &Cluster) -> Vec<NodeId> {
    let nodes = cluster.nodes.iter().filter(|it| it.1.is_quarantined());
    nodes.map(|it| *it.0).collect()
}

/// Blocks all state transfers, so that a quarantined member stays quarantined.
fn hold_states(cluster: &mut Cluster) {
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::StateOffer { .. }));
}

/// Asserts that the member's state was replaced and that all members agree. If `first_bad` is
/// given, the member must name that transaction as the first one that differed.
fn assert_replaced(cluster: &mut Cluster, member: NodeId, first_bad: Option<Zxid>) {
    match divergence(cluster, member) {
        Some(Divergence::Replaced { mismatch, .. }) if first_bad.is_some() => {
            assert_eq!(mismatch.first_bad, first_bad, "named exactly");
            assert_eq!(mismatch.last_good, first_bad.map(Zxid::before), "named exactly");
        }
        Some(Divergence::Replaced { .. }) => {}
        other => panic!("{member} has no other state: {other:?}"),
    }
    assert_eq!(cluster.nodes[&member].status().waiting, None);
    cluster.assert_agreement();
}

#[test]
fn a_bit_in_a_followers_tree_is_found_and_the_state_replaced() {
    let (mut cluster, leader) = cluster(3);
    let bad = followers(&cluster, leader)[0];
    hold_states(&mut cluster);
    flip(&mut cluster, bad, b"y");
    write_some(&mut cluster, leader);
    assert_eq!(quarantined(&cluster), [], "nothing has looked at it yet");
    cluster.write(leader, set("/a")).expect("written");
    let first_bad = cluster.nodes[&leader].namespace.zxid();
    write_some(&mut cluster, leader);
    assert_eq!(quarantined(&cluster), [bad]);
    let status = cluster.nodes[&bad].status();
    assert_eq!((status.waiting, status.leader), (Some(Waiting::GoodState), None));
    let Some(Divergence::Quarantined(mismatch)) = status.divergence else {
        panic!("{:?}", status.divergence);
    };
    let last_good = Some(first_bad.before());
    assert_eq!((mismatch.last_good, mismatch.first_bad), (last_good, Some(first_bad)));
    // The quarantined member does not participate.
    let write = plain(set("/b"));
    assert_eq!(cluster.node(bad).submit(write), Err(SubmitError::Quarantined));
    let read =
        Read { caller: Caller::world(), op: ReadOp::Barrier, consistency: Consistency::Local };
    assert_eq!(cluster.node(bad).read(read), Err(SubmitError::Quarantined));
    cluster.keeps_sent_frames = true;
    write_some(&mut cluster, leader);
    cluster.run(30);
    assert_eq!(cluster.nodes[&bad].status().role, Role::Follower, "its time stands still");
    let sent = cluster.sent.iter().map(|it| Frame::decode(it, usize::MAX).expect("ours"));
    let said = sent.filter(|it| it.from == bad).map(|it| it.body);
    let allowed =
        |it: &Body| matches!(it, Body::StateAsk { .. } | Body::MarksAsk { .. } | Body::Hello(_));
    assert_eq!(said.filter(|it| !allowed(it)).collect::<Vec<_>>(), [], "no vote, no answer");
    // Let a correct state arrive.
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    assert_replaced(&mut cluster, bad, Some(first_bad));
    cluster.write(bad, create("/by-it")).expect("it takes part again");
    write_some(&mut cluster, leader);
    cluster.run(5);
    assert_replaced(&mut cluster, bad, Some(first_bad));
}

#[test]
fn a_corrupt_leader_stops_and_the_healthy_majority_continues() {
    let (mut cluster, bad) = cluster(3);
    hold_states(&mut cluster);
    flip(&mut cluster, bad, b"y");
    cluster.write(bad, set("/a")).expect("written");
    let first_bad = cluster.nodes[&bad].namespace.zxid();
    // Write until the comparison has quarantined the leader, which then refuses requests.
    for _ in 0..2 * FEW {
        let write = plain(set("/b"));
        if cluster.node(bad).submit(write).is_err() {
            break;
        }
        cluster.settle();
    }
    assert_eq!(quarantined(&cluster), [bad]);
    assert!(!cluster.nodes[&bad].is_leader());
    let leader = cluster.elect();
    assert_ne!(leader, bad);
    write_some(&mut cluster, leader);
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    assert_replaced(&mut cluster, bad, Some(first_bad));
}

/// The replacement completes before the followers time out.
#[test]
fn a_leader_whose_state_is_replaced_at_once_remains_leader() {
    let (mut cluster, bad) = cluster(3);
    cluster.node(bad).namespace.corrupt_clock();
    for _ in 0..4 * FEW {
        let write = plain(set("/b"));
        cluster.node(bad).submit(write).expect("taken");
        cluster.settle();
    }
    assert_eq!(quarantined(&cluster), []);
    assert_eq!(cluster.leader(), Some(bad));
    write_some(&mut cluster, bad);
    cluster.run(40);
    assert_eq!(cluster.leader(), Some(bad));
    assert_replaced(&mut cluster, bad, None);
}

#[test]
fn a_leader_whose_state_was_replaced_still_recognizes_a_repeated_frame() {
    let (mut cluster, bad) = cluster(3);
    let sender = followers(&cluster, bad)[0];
    let term = cluster.node(bad).consensus.term();
    // Followers number the frames that they forward, so that the leader can reject duplicates. The
    // leader records the number 1,000, which it must still know after the replacement.
    assert!(cluster.node(bad).accept_forwarded_frame(sender, term, 1_000));
    cluster.node(bad).namespace.corrupt_clock();
    for _ in 0..4 * FEW {
        cluster.node(bad).submit(plain(set("/b"))).expect("taken");
        cluster.settle();
    }
    assert!(matches!(divergence(&cluster, bad), Some(Divergence::Replaced { .. })));
    assert!(!cluster.node(bad).accept_forwarded_frame(sender, term, 1_000));
    assert!(
        cluster.node(bad).accept_forwarded_frame(sender, term, 1_001),
        "it leads in the same term"
    );
}

/// The entry becomes durable only after the corruption was detected.
#[test]
fn nothing_is_acknowledged_in_quarantine() {
    let (mut cluster, leader) = cluster(3);
    let bad = followers(&cluster, leader)[0];
    let ticket = plain(set("/b"));
    cluster.submit(leader, ticket);
    // Only `bad` gets the entry, and it is not drained, so its write stays in the test's hands.
    cluster.drain(leader);
    while let Some((from, to, bytes)) = cluster.network.pop_front() {
        if to == bad {
            cluster.node(bad).step(from, bytes).expect("taken");
        }
    }
    let node = cluster.node(bad);
    let (write, token) = node.ready().and_then(|ready| ready.write).expect("an entry");
    assert!(!write.entries.is_empty());
    // Quarantine the member while the write of the entry is in flight. `reopened` builds a
    // quarantine as a restart does, which needs no comparison.
    node.integrity.quarantine = Some(Quarantine::reopened(node.log.applied));
    assert_eq!(node.confirm_and_take(token), Ok(Vec::new()));
}

/// A peer asks for the digest of an entry that this member has not applied yet.
#[test]
fn an_early_request_is_answered_later() {
    // No comparison happens this early.
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    cluster.write(leader, create("/b")).expect("written");
    let [asked, asking] = followers(&cluster, leader)[..] else {
        panic!("two followers");
    };
    let index = cluster.nodes[&asked].log.applied + 1;
    cluster.node(asked).handle_verification_message(asking, Body::DigestAsk { index });
    cluster.keeps_sent_frames = true;
    cluster.write(leader, set("/b")).expect("written");
    let sent = cluster.sent.iter().map(|it| Frame::decode(it, usize::MAX).expect("ours"));
    let told = |it: &Frame| matches!(it.body, Body::DigestReport(it) if it.index == index);
    assert_eq!(sent.filter(|it| it.to == asking && told(it)).count(), 1);
}

#[test]
fn without_a_majority_no_member_is_quarantined_or_stops() {
    let (mut cluster, leader) = cluster(3);
    let bad = followers(&cluster, leader);
    flip(&mut cluster, bad[0], b"y");
    flip(&mut cluster, bad[1], b"z");
    cluster.write(leader, set("/a")).expect("written");
    write_some(&mut cluster, leader);
    for (&member, node) in &cluster.nodes {
        let Some(Divergence::Unresolved { digests, .. }) = node.status().divergence else {
            panic!("{member}: {:?}", node.status().divergence);
        };
        let distinct: std::collections::BTreeSet<u64> = digests.values().copied().collect();
        assert_eq!((digests.len(), distinct.len()), (3, 3));
    }
    write_some(&mut cluster, leader);
    cluster.run(50);
    assert_eq!(quarantined(&cluster), []);
    assert_eq!(cluster.leader(), Some(leader));
    // One member rebuilds its state. That creates a majority, which quarantines the other.
    cluster.restart(bad[0]);
    cluster.run(30);
    assert_eq!((divergence(&cluster, leader), divergence(&cluster, bad[0])), (None, None));
    assert_replaced(&mut cluster, bad[1], None);
}

/// Two of three voters disagree, and the third is down. The lack of a majority must be reported.
#[test]
fn a_divergence_without_a_majority_is_reported_though_a_voter_is_down() {
    let (mut cluster, leader) = cluster(3);
    let others = followers(&cluster, leader);
    cluster.kill(others[1]);
    cluster.node(others[0]).namespace.corrupt_clock();
    write_some(&mut cluster, leader);
    cluster.run(25);
    let told = divergence(&cluster, leader);
    assert!(matches!(told, Some(Divergence::Unresolved { .. })), "{told:?}");
    assert_eq!(quarantined(&cluster), []);
    // With the third there is a majority.
    cluster.start(others[1]);
    cluster.run(5);
    write_some(&mut cluster, leader);
    cluster.run(40);
    assert_replaced(&mut cluster, others[0], None);
    assert_eq!(divergence(&cluster, leader), None);
}

#[test]
fn lost_reports_are_requested_again() {
    let (mut cluster, leader) = cluster(3);
    let bad = followers(&cluster, leader)[0];
    cluster.node(bad).namespace.corrupt_clock();
    let mut lost = 0;
    cluster.lose = Box::new(move |frame| {
        let report = matches!(frame.body, Body::DigestReport(_)) && frame.to == bad;
        // The first six reports to the corrupt member are lost.
        lost += usize::from(report);
        report && lost <= 6
    });
    for _ in 0..FEW {
        cluster.write(leader, set("/b")).expect("written");
    }
    assert_eq!(quarantined(&cluster), [], "it has heard nothing");
    cluster.run(60);
    assert_replaced(&mut cluster, bad, None);
    // The requests for digests are retried a bounded number of times.
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::DigestReport(_)));
    write_some(&mut cluster, leader);
    cluster.run(400);
    cluster.keeps_sent_frames = true;
    cluster.sent.clear();
    cluster.run(100);
    let sent = cluster.sent.iter().map(|it| Frame::decode(it, usize::MAX).expect("ours"));
    assert_eq!(sent.filter(|it| matches!(it.body, Body::DigestAsk { .. })).count(), 0);
}

#[test]
fn a_member_that_installs_a_later_snapshot_skips_the_comparison() {
    // The log is so short that the stopped member will need a snapshot.
    let limits = Limits { log_tail_bytes_max: 2_000, ..Limits::default() };
    let (mut cluster, leader) = with_limits(3, limits);
    let other = followers(&cluster, leader)[0];
    cluster.kill(other);
    for _ in 0..20 {
        write_some(&mut cluster, leader);
    }
    cluster.start(other);
    cluster.run(40);
    assert!(cluster.nodes[&other].log.snapshot_index > 100, "it came by a snapshot");
    assert!(cluster.nodes.values().all(|node| node.status().divergence.is_none()));
    // A late report for an earlier request has nothing to be compared with.
    let node = cluster.node(other);
    // Index 20 is far below that of the installed snapshot.
    let asked = DigestReport { index: 20, version: 1, digest: 7 };
    node.compare_states(asked);
    for from in [id(1), id(2), id(3)].into_iter().filter(|&it| it != other) {
        node.integrity.digests.record_report(from, 20, 7);
    }
    node.compare_digests();
    assert!(!node.is_quarantined());
    write_some(&mut cluster, leader);
    cluster.assert_agreement();
}

#[test]
fn two_of_five_members_with_different_corruptions_are_repaired() {
    let (mut cluster, leader) = cluster(5);
    let bad = followers(&cluster, leader)[..2].to_vec();
    hold_states(&mut cluster);
    flip(&mut cluster, bad[0], b"y");
    flip(&mut cluster, bad[1], b"z");
    cluster.write(leader, set("/a")).expect("written");
    let first_bad = cluster.nodes[&leader].namespace.zxid();
    write_some(&mut cluster, leader);
    assert_eq!(quarantined(&cluster), bad);
    write_some(&mut cluster, leader);
    cluster.lose = Box::new(|_| false);
    cluster.run(40);
    for member in bad {
        assert_replaced(&mut cluster, member, Some(first_bad));
    }
}

/// A peer's state is accepted only if a majority of the voters has it.
#[test]
fn a_corrupt_state_is_not_replaced_by_another_corrupt_one() {
    let (mut cluster, leader) = cluster(5);
    let [bad, peer, ..] = followers(&cluster, leader)[..] else {
        panic!("four followers");
    };
    hold_states(&mut cluster);
    cluster.node(bad).namespace.corrupt_clock();
    write_some(&mut cluster, leader);
    assert_eq!(quarantined(&cluster), [bad]);
    // Only one peer offers its state, which also has an undetected corruption.
    cluster.node(peer).namespace.corrupt_clock();
    cluster.lose =
        Box::new(move |frame| matches!(frame.body, Body::StateAsk { .. }) && frame.to != peer);
    cluster.keeps_sent_frames = true;
    cluster.run(100);
    let sent = cluster.sent.iter().map(|it| Frame::decode(it, usize::MAX).expect("ours"));
    let chunks = sent.filter(|it| it.to == bad && matches!(it.body, Body::SnapshotChunk(_)));
    assert!(chunks.count() > 1, "its state came");
    assert_eq!(quarantined(&cluster), [bad], "and was refused");
    cluster.lose = Box::new(|_| false);
    cluster.run(60);
    write_some(&mut cluster, leader);
    cluster.run(60);
    assert_replaced(&mut cluster, bad, None);
    assert_replaced(&mut cluster, peer, None);
}

/// Corrupts each part of the state besides the tree: a session's cached reply, the replicated clock
/// and the history.
#[test]
fn every_corruption_is_detected() {
    let limits = Limits { history_count_max: 8, ..Limits::default() };
    for part in ["reply", "clock", "history"] {
        let (mut cluster, leader) = with_limits(3, limits.clone());
        let bad = followers(&cluster, leader)[0];
        let session = cluster.open_session(leader, 7, Duration::from_secs(60)).session;
        for seq in 1..=2 {
            cluster.submit_seq(leader, session, seq, set("/a")).expect("taken");
            cluster.settle();
        }
        let namespace = &mut cluster.node(bad).namespace;
        match part {
            "reply" => namespace.corrupt_reply(session),
            "clock" => namespace.corrupt_clock(),
            _ => namespace.corrupt_history(),
        }
        // The corrupt reply is acknowledged and the corrupt change leaves the history, so both are
        // gone from the state. The difference must still be detected.
        let (seq, txn) = (Seq { session, epoch: 1, seq: 3, acked: 2 }, set("/a"));
        cluster.submit(leader, Request::SessionTxn { seq, txn });
        cluster.settle();
        for _ in 0..4 {
            write_some(&mut cluster, leader);
        }
        cluster.run(30);
        assert_replaced(&mut cluster, bad, None);
    }
}

#[test]
fn a_learner_compares_and_does_not_vote() {
    let (mut cluster, leader) = cluster(2);
    cluster.join(3);
    cluster.submit(leader, Request::AddLearner(id(3)));
    cluster.run(10);
    let other = followers(&cluster, leader)[0];
    // A majority of voters outvotes the learner.
    cluster.node(id(3)).namespace.corrupt_clock();
    write_some(&mut cluster, leader);
    cluster.run(30);
    assert_replaced(&mut cluster, id(3), None);
    // If the learner counted, there would be a majority against this voter.
    cluster.node(other).namespace.corrupt_clock();
    write_some(&mut cluster, leader);
    cluster.run(30);
    assert_eq!(quarantined(&cluster), []);
    let told = divergence(&cluster, id(3));
    assert!(matches!(told, Some(Divergence::Unresolved { .. })), "{told:?}");
}

#[test]
fn a_restart_does_not_end_a_quarantine() {
    let (mut cluster, leader) = cluster(3);
    let bad = followers(&cluster, leader)[0];
    hold_states(&mut cluster);
    // `demand` makes the member write a snapshot, so that its disk has the corrupt state too.
    flip(&mut cluster, bad, b"y");
    cluster.write(leader, set("/a")).expect("written");
    cluster.node(bad).log.schedule.demand();
    cluster.run(1);
    write_some(&mut cluster, leader);
    assert_eq!(quarantined(&cluster), [bad]);
    cluster.restart(bad);
    cluster.run(15);
    assert_eq!(quarantined(&cluster), [bad], "its disk says so");
    write_some(&mut cluster, leader);
    cluster.lose = Box::new(|_| false);
    cluster.run(40);
    assert_replaced(&mut cluster, bad, None);
    // After a restart it has the correct state.
    cluster.restart(bad);
    assert_eq!(quarantined(&cluster), []);
    cluster.run(15);
    write_some(&mut cluster, leader);
    cluster.run(15);
    assert!(cluster.nodes.values().all(|node| node.status().divergence.is_none()));
    cluster.assert_agreement();
}

/// The quarantined member's disk lists three members, but the replacement state needs the agreement
/// of three of four.
#[test]
fn a_quarantined_member_queries_peers_that_joined_later() {
    let (mut cluster, leader) = cluster(3);
    let bad = followers(&cluster, leader)[0];
    // At this index, the cluster still has three members.
    let restored = cluster.nodes[&bad].log.applied;
    cluster.join(4);
    cluster.change(leader, Request::AddLearner(id(4))).expect("added");
    cluster.run(20);
    cluster.change(leader, Request::Promote(id(4))).expect("caught up");
    cluster.run(20);
    // The member records on its disk that its state has diverged, and so restarts in quarantine.
    cluster.node(bad).admission.set_diverged_at(restored);
    cluster.run(1);
    cluster.restart(bad);
    assert_eq!(quarantined(&cluster), [bad]);
    assert!(!cluster.nodes[&bad].membership.members.contains_key(&id(4)), "not known here");
    cluster.run(60);
    assert_replaced(&mut cluster, bad, None);
}

/// All peers that the quarantined member knows have been removed while it was down.
#[test]
fn a_quarantined_member_queries_unknown_peers_of_its_cluster() {
    let (mut cluster, leader) = cluster(3);
    let bad = followers(&cluster, leader)[0];
    let restored = cluster.nodes[&bad].log.applied;
    let gone: Vec<NodeId> = cluster.nodes.keys().copied().filter(|&it| it != bad).collect();
    // The member records on its disk that its state has diverged, and so restarts in quarantine.
    cluster.node(bad).admission.set_diverged_at(restored);
    cluster.run(1);
    cluster.kill(bad);
    for new in [4, 5, 6] {
        cluster.join(new);
        cluster.change(leader, Request::AddLearner(id(new))).expect("added");
        cluster.run(20);
        cluster.change(leader, Request::Promote(id(new))).expect("caught up");
        cluster.run(20);
    }
    cluster.node(leader).transfer_leader(id(4)).expect("taken");
    cluster.run(20);
    for old in gone {
        cluster.change(id(4), Request::Remove(old)).expect("removed");
        cluster.run(40);
        cluster.kill(old);
    }
    cluster.start(bad);
    assert_eq!(quarantined(&cluster), [bad]);
    cluster.run(100);
    assert_replaced(&mut cluster, bad, None);
}

/// If the new state is ahead of the log, entries are not applied twice, and pending requests are
/// answered from the new state.
#[test]
fn pending_requests_are_answered_from_the_replacement_state() {
    let (mut cluster, leader) = cluster(3);
    let bad = followers(&cluster, leader)[0];
    let session = cluster.open_session(bad, 7, Duration::from_secs(60)).session;
    cluster.lose = Box::new(move |frame| {
        // `bad` gets no Raft messages, so its log stays behind, and no offer of a state yet.
        matches!(frame.body, Body::StateOffer { .. })
            || (matches!(frame.body, Body::Raft(_)) && frame.to == bad)
    });
    let ticket = cluster.submit_seq(bad, session, 1, create("/once")).expect("taken");
    cluster.settle();
    write_some(&mut cluster, leader);
    let index = cluster.nodes[&bad].log.applied;
    cluster.node(bad).integrity.quarantine = Some(Quarantine::reopened(index));
    cluster.lose = Box::new(move |frame| matches!(frame.body, Body::Raft(_)) && frame.to == bad);
    cluster.run(25);
    assert!(!cluster.nodes[&bad].is_quarantined());
    assert!(cluster.nodes[&bad].log.applied > cluster.nodes[&bad].consensus.applied_index());
    assert!(cluster.reply(bad, ticket).is_ok(), "answered from the session table");
    cluster.lose = Box::new(|_| false);
    cluster.run(25);
    let leader = cluster.elect();
    cluster.join(4);
    // A later change of the membership must still be applied by all members alike.
    cluster.submit(leader, Request::AddLearner(id(4)));
    cluster.run(25);
    cluster.assert_agreement();
}

#[test]
#[ignore = "slow"]
fn an_idle_cluster_writes_nothing() {
    let (mut cluster, leader) = cluster(3);
    // The comparison after the last change follows within 200 ticks.
    cluster.run(250);
    let last = cluster.nodes[&leader].status().last_index;
    cluster.keeps_sent_frames = true;
    cluster.sent.clear();
    cluster.run(2_000);
    assert_eq!(cluster.nodes[&leader].status().last_index, last);
    let sent = cluster.sent.iter().map(|it| Frame::decode(it, usize::MAX).expect("ours"));
    for frame in sent {
        let is_round = matches!(frame.body, Body::ReadIndex { .. } | Body::ReadIndexReply { .. });
        assert!(is_round || matches!(frame.body, Body::Raft(_) | Body::Hello(_)));
    }
    // One change triggers one comparison, after which the cluster is idle again.
    cluster.write(leader, set("/a")).expect("written");
    cluster.run(2_000);
    // One entry has the write, and one the comparison.
    assert_eq!(cluster.nodes[&leader].status().last_index, last + 2);
}

#[test]
fn states_are_compared_only_among_several_members() {
    for (voters, is_compared) in [(1, false), (2, true)] {
        let (cluster, leader) = cluster(voters);
        let commands = cluster.logged(leader);
        let is_comparison = |command: &Command| matches!(command, Command::CompareStates { .. });
        assert_eq!(commands.iter().any(is_comparison), is_compared, "{voters} voters");
    }
}

/// Returns a cluster of three, a follower that has missed the reports of the last comparison, and
/// the two other members, beginning with the leader.
fn with_open_comparison(limits: Limits) -> (Cluster, NodeId, [NodeId; 2]) {
    let (mut cluster, leader) = with_limits(3, limits);
    let [member, other] = followers(&cluster, leader)[..] else {
        panic!("two followers");
    };
    cluster.lose =
        Box::new(move |frame| matches!(frame.body, Body::DigestReport(_)) && frame.to == member);
    write_some(&mut cluster, leader);
    (cluster, member, [leader, other])
}

/// Reports to `node` that `voters` had another digest in its last comparison. `version` is that of
/// their digest algorithm.
fn outvote(node: &mut Node, voters: [NodeId; 2], version: u32) {
    let report = DigestReport { index: node.integrity.digests.compared_index, version, digest: 7 };
    for voter in voters {
        node.handle_verification_message(voter, Body::DigestReport(report));
    }
}

/// Drains `member`, and takes the recipient and the body of each frame that is in flight.
fn take_frames(cluster: &mut Cluster, member: NodeId) -> Vec<(NodeId, Body)> {
    cluster.drain(member);
    let body = |bytes| Frame::decode(&bytes, usize::MAX).expect("ours").body;
    cluster.network.drain(..).map(|(_, to, bytes)| (to, body(bytes))).collect()
}

fn quarantine(node: &mut Node) -> &mut Quarantine {
    node.integrity.quarantine.as_mut().expect("it is quarantined")
}

#[test]
fn digests_of_another_version_quarantine_no_member() {
    let (mut cluster, member, others) = with_open_comparison(Limits::default());
    outvote(cluster.node(member), others, Digest::VERSION + 1);
    assert_eq!(quarantined(&cluster), []);
    outvote(cluster.node(member), others, Digest::VERSION);
    assert_eq!(quarantined(&cluster), [member]);
}

#[test]
fn a_member_is_not_quarantined_for_a_state_that_a_snapshot_is_replacing() {
    let limits = Limits { log_tail_bytes_max: 2_000, ..Limits::default() };
    let (mut cluster, member, others) = with_open_comparison(limits);
    cluster.lose = Box::new(move |frame| frame.to == member);
    // These writes overflow the log, so that the member needs a snapshot.
    for _ in 0..10 {
        write_some(&mut cluster, others[0]);
        cluster.run(3);
    }
    // This is `Cluster::run`, except that it acts between the message that installs the snapshot
    // and the member's next drain.
    for _ in 0..100 {
        cluster.now += TICK;
        cluster.tick_all();
        while let Some((from, to, bytes)) = cluster.network.pop_front() {
            let body = Frame::decode(&bytes, usize::MAX).expect("ours").body;
            if matches!(body, Body::DigestReport(_)) {
                continue;
            }
            let node = cluster.node(to);
            let _ = node.step(from, bytes);
            if node.consensus.is_installing() {
                outvote(node, others, Digest::VERSION);
                assert!(!node.is_quarantined());
                return;
            }
            cluster.drain(to);
        }
    }
    panic!("the member has not received a snapshot");
}

#[test]
fn a_quarantine_stops_all_that_would_spread_or_store_the_state() {
    let (mut cluster, member, others) = with_open_comparison(Limits::default());
    // Begin a local snapshot that is too large for one write, and leave it unfinished.
    let large = Op::Put { path: "/large".parse().expect("valid"), data: vec![0; 100_000].into() };
    cluster.write(others[0], large.into()).expect("written");
    cluster.node(member).log.demand_snapshot();
    cluster.now += TICK;
    let now = Now { mono: cluster.now, wall_ms: 1_000_000 };
    cluster.node(member).tick(now).expect("drained");
    while cluster.disks[&member].staged.is_none() {
        let ready = cluster.node(member).ready().expect("a snapshot is due");
        if let Some((write, token)) = ready.write {
            cluster.disks.get_mut(&member).expect("a disk").persist(&write);
            cluster.node(member).confirm_and_take(token).expect("its own token");
        }
    }

    let node = cluster.node(member);
    // Begin to send the state to another member, too.
    node.handle_verification_message(others[1], Body::StateAsk { index: 0 });
    assert_eq!(node.transfers.to_quarantined.len(), 1);
    outvote(node, others, Digest::VERSION);
    assert!(node.transfers.to_quarantined.is_empty());
    let frames = take_frames(&mut cluster, member);
    assert!(!frames.iter().any(|(_, body)| matches!(body, Body::StateOffer { .. })), "{frames:?}");
    assert_eq!(cluster.disks[&member].staged, None);
}

#[test]
fn a_state_is_not_offered_if_it_is_older_than_requested() {
    let (mut cluster, leader) = cluster(3);
    let asking = followers(&cluster, leader)[0];
    let applied = cluster.nodes[&leader].log.applied;
    for (index, offers) in [(applied + 1, 0), (applied, 1)] {
        cluster.node(leader).handle_verification_message(asking, Body::StateAsk { index });
        assert_eq!(take_frames(&mut cluster, leader).len(), offers);
    }
}

#[test]
fn a_repair_uses_only_the_answers_to_its_current_request() {
    let (mut cluster, member, others) = with_open_comparison(Limits::default());
    let node = cluster.node(member);
    outvote(node, others, Digest::VERSION);
    let peer = quarantine(node).peer.expect("a member of the majority");
    let other = if peer == others[0] { others[1] } else { others[0] };
    let Phase::Search(after) = quarantine(node).phase else {
        panic!("the repair begins with the search");
    };
    let index = node.log.applied;
    let marks = |after| Body::Marks { after, items: Vec::new() };
    let offer = |index| Body::StateOffer { index, term: 1 };
    let report = |index, version| Body::DigestReport(DigestReport { index, version, digest: 7 });
    let bytes = Bytes::from_static(&[0xff; 9]);
    let damaged = Body::SnapshotChunk(Chunk { index, term: 1, offset: 0, bytes, crc: Some(0) });

    // Each row has a sender, its message, and then the expected phase and number of digests that
    // were received for the offered state. `peer` is the member that was asked. Only a response
    // from it, with the requested position, advances the phase. Its damaged chunk makes the repair
    // request a state again, and any member may then offer one.
    for (from, body, expected) in [
        (other, marks(after), ("search", 0)),
        (peer, marks(after.next()), ("search", 0)),
        (peer, marks(after), ("request", 0)),
        (other, offer(index), ("request", 0)),
        (peer, offer(index - 1), ("request", 0)),
        (peer, offer(index), ("fetch", 0)),
        (other, report(index + 1, Digest::VERSION), ("fetch", 0)),
        (other, report(index, Digest::VERSION + 1), ("fetch", 0)),
        (other, report(index, Digest::VERSION), ("fetch", 1)),
        (other, damaged.clone(), ("fetch", 1)),
        (peer, damaged, ("request", 1)),
        (other, offer(index + 1), ("fetch", 0)),
    ] {
        let step = format!("{body:?} from {from}");
        // Only the damaged chunk is an error, and the phase shows whether it was used.
        let _ = node.handle_in_quarantine(from, body);
        let phase = match quarantine(node).phase {
            Phase::Search(_) => "search",
            Phase::RequestState => "request",
            Phase::Fetch(_) => "fetch",
            Phase::Verify(_) => "verify",
        };
        assert_eq!((phase, quarantine(node).votes.len()), expected, "{step}");
    }
}

#[test]
fn the_voters_of_a_copied_state_are_asked_again_and_other_intervals_end_the_member() {
    let (mut cluster, member, others) = with_open_comparison(Limits::default());
    // The copied state lists four voters, one of which this member does not know.
    let larger = Cluster::new(4).node(id(1)).membership.clone();
    let node = cluster.node(member);
    outvote(node, others, Digest::VERSION);
    // The copy has another tick interval, so the member must stop once a majority confirms the
    // copy's digest. Its index is arbitrary.
    let copy = Namespace::new(Parameters { tick_us: 1, ..*node.namespace.parameters() });
    let report = DigestReport { index: 99, version: Digest::VERSION, digest: copy.digest().value };
    quarantine(node).begin_verification(report.index, copy, &larger);

    // No request is answered, so the member repeats them within these ticks.
    let mut asked = BTreeSet::new();
    for _ in 0..15 {
        cluster.now += TICK;
        cluster.tick_all();
        for (to, body) in take_frames(&mut cluster, member) {
            if body == (Body::DigestAsk { index: report.index }) {
                asked.insert(to);
            }
        }
    }
    assert_eq!(asked, BTreeSet::from([others[0], others[1], id(4)]));

    let node = cluster.node(member);
    for voter in asked {
        node.handle_in_quarantine(voter, Body::DigestReport(report)).expect("it is valid");
    }
    assert!(matches!(node.ended(), Some(Ended::OtherParameters(_))), "{:?}", node.ended());
}

#[test]
fn a_watch_gets_the_changes_that_its_member_has_missed_in_quarantine() {
    let (mut cluster, member, others) = with_open_comparison(Limits::default());
    let filter = Filter::Node("/missed".parse().expect("valid"));
    cluster.node(member).watch(Watch::of(filter, 10)).expect("armed");
    outvote(cluster.node(member), others, Digest::VERSION);
    hold_states(&mut cluster);
    cluster.write(others[0], create("/missed")).expect("written");
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    assert_replaced(&mut cluster, member, None);
    let outputs = cluster.outputs[&member].iter();
    assert_eq!(outputs.filter(|output| matches!(output, Output::Events { .. })).count(), 1);
}
