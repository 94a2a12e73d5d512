//! Tests of elections, failover and membership changes.

use super::*;

#[test]
fn three_founders_elect_one_leader_and_every_member_takes_writes() {
    let mut cluster = Cluster::elected(3);
    for member in 1..=3 {
        let path = format!("/from-{member}");
        assert!(matches!(cluster.write(id(member), create(&path)), Ok(Outcome::Created { .. })));
        assert!(cluster.exists(id(member), &path), "the origin reads its own write");
    }
    cluster.run(3);
    cluster.assert_agreement();
}

#[test]
fn a_single_member_is_a_cluster() {
    let mut cluster = Cluster::elected(1);
    assert!(cluster.write(id(1), create("/a")).is_ok());
    cluster.restart(id(1));
    cluster.elect();
    assert!(cluster.exists(id(1), "/a"));
}

#[test]
fn nothing_acknowledged_is_lost_when_the_leader_dies() {
    let mut cluster = Cluster::elected(3);
    let mut acknowledged = Vec::new();
    for round in 0..12 {
        let leader = cluster.elect();
        let at = id(1 + round % 3);
        for n in 0..5 {
            let path = format!("/r{round}-{n}");
            if cluster.nodes.contains_key(&at) && cluster.write(at, create(&path)).is_ok() {
                acknowledged.push(path);
            }
        }
        cluster.kill(leader);
        let next = cluster.elect();
        assert_ne!(leader, next);
        cluster.start(leader);
        cluster.run(5);
        for member in 1..=3 {
            for path in &acknowledged {
                assert!(cluster.exists(id(member), path), "{path} at {member}");
            }
        }
    }
    // The 12 rounds have attempted 60 writes. The bound only ensures that the checks above have had
    // enough writes to look for.
    assert!(acknowledged.len() >= 50, "most rounds write: {}", acknowledged.len());
    cluster.assert_agreement();
}

#[test]
fn a_lost_member_is_replaced_by_a_learner_that_is_promoted() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    for n in 0..20 {
        cluster.write(leader, create(&format!("/n{n}"))).expect("written");
    }
    let lost = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.kill(lost);
    cluster.join(4);
    // The new member waits to be added as a learner.
    assert_eq!(cluster.nodes[&id(4)].status().waiting, Some(Waiting::Admission));
    let added = cluster.submit(leader, Request::AddLearner(id(4)));
    cluster.run(30);
    assert!(matches!(cluster.answer(leader, added), Some(Output::Reply { result: Ok(None), .. })));
    assert_eq!(cluster.nodes[&id(4)].status().role, Role::Learner);
    // `synced` lists the leader's peers that are in sync, and is empty on other members. A member
    // that is down is not in sync.
    let synced = (1..=4).map(id).filter(|it| ![leader, lost].contains(it)).collect();
    assert_eq!(cluster.nodes[&leader].status().synced, synced);
    assert!(cluster.nodes[&id(4)].status().synced.is_empty());
    let state = |id| (cluster.nodes[&id].status().applied, cluster.nodes[&id].status().digest);
    assert_eq!(state(leader), state(id(4)));
    assert_ne!(state(leader).1, 0);
    assert!(cluster.exists(id(4), "/n19"), "{:?}", cluster.nodes[&id(4)].status());
    let promoted = cluster.submit(leader, Request::Promote(id(4)));
    cluster.run(3);
    assert!(matches!(
        cluster.answer(leader, promoted),
        Some(Output::Reply { result: Ok(None), .. })
    ));
    let removed = cluster.submit(leader, Request::Remove(lost));
    cluster.run(3);
    assert!(matches!(
        cluster.answer(leader, removed),
        Some(Output::Reply { result: Ok(None), .. })
    ));
    let again = cluster.change(leader, Request::AddLearner(lost));
    assert_eq!(again, Err(RequestError::Membership(MembershipError::IdReused(lost))));
    cluster.start(lost);
    cluster.run(30);
    assert_eq!(cluster.nodes[&lost].ended(), Some(&Ended::Removed { id: lost }));
    cluster.kill(lost);
    cluster.write(id(4), create("/by-the-new-one")).expect("written");
    cluster.run(2);
    cluster.assert_agreement();
    // The new member's vote counts: the two others cannot elect without it.
    cluster.kill(leader);
    cluster.elect();
}

/// The member receives handshakes and Raft messages, but not the snapshot. It therefore knows the
/// leader, and must name it as the member that it waits for.
#[test]
fn an_unreachable_new_member_reports_the_leader_that_must_reach_it() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    cluster.join(4);
    cluster.lose = Box::new(|frame| {
        frame.to == id(4) && !matches!(frame.body, Body::Hello(_) | Body::Raft(_))
    });
    cluster.run(30);
    assert_eq!(cluster.nodes[&id(4)].status().waiting, Some(Waiting::Admission));
    cluster.submit(leader, Request::AddLearner(id(4)));
    cluster.run(30);
    assert_eq!(cluster.nodes[&id(4)].status().waiting, Some(Waiting::Tree(leader)));
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    assert_eq!(cluster.nodes[&id(4)].status().waiting, None);
}

/// A member was down while another one joined and became the leader. The returning member refuses
/// the new leader as an unknown peer, but only that leader can send the entry that added it.
/// Members that know both must therefore introduce the leader.
#[test]
fn a_member_that_was_away_follows_a_leader_that_joined_meanwhile() {
    for restarted in [true, false] {
        let mut cluster = Cluster::elected(3);
        let leader = cluster.leader().expect("elected");
        let away = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
        cluster.run(3);
        if restarted {
            cluster.kill(away);
        } else {
            cluster.lose = Box::new(move |frame| frame.from == away || frame.to == away);
        }
        cluster.join(4);
        cluster.submit(leader, Request::AddLearner(id(4)));
        cluster.run(10);
        cluster.submit(leader, Request::Promote(id(4)));
        cluster.run(10);
        cluster.node(leader).transfer_leader(id(4)).expect("it can lead");
        cluster.run(20);
        assert_eq!(cluster.leader(), Some(id(4)));
        if restarted {
            cluster.start(away);
        }
        cluster.lose = Box::new(|_| false);
        cluster.run(60);
        let status = cluster.nodes[&away].status();
        assert_eq!(status.leader, Some(id(4)), "restarted: {restarted}, {status:?}");
        cluster.assert_agreement();
    }
}

/// While a member was down, all peers that it knew were replaced. No member is left to introduce
/// the new ones, but it must not refuse them forever.
#[test]
fn a_member_that_was_away_follows_when_all_that_it_knew_have_gone() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let others: Vec<_> = (1..=3).map(id).filter(|&it| it != leader).collect();
    let (away, stays) = (others[0], others[1]);
    cluster.run(3);
    cluster.kill(away);
    for member in [4, 5] {
        cluster.join(member);
        cluster.submit(leader, Request::AddLearner(id(member)));
        cluster.run(10);
        cluster.submit(leader, Request::Promote(id(member)));
        cluster.run(10);
    }
    cluster.submit(leader, Request::Remove(stays));
    cluster.run(10);
    cluster.node(leader).transfer_leader(id(4)).expect("it can lead");
    cluster.run(20);
    cluster.submit(id(4), Request::Remove(leader));
    cluster.run(10);
    [stays, leader].into_iter().for_each(|gone| cluster.kill(gone));
    cluster.start(away);
    cluster.run(60);
    let status = cluster.nodes[&away].status();
    assert_eq!(status.leader, Some(id(4)), "{status:?}");
    cluster.assert_agreement();
}

/// Instances join and leave, each with a new id. The number of a member's pins must not grow.
#[test]
#[ignore = "slow"]
fn pins_of_removed_members_are_dropped() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    // These are more ids than the 64 members that a cluster can have at once.
    for member in 4..=75 {
        cluster.join(member);
        cluster.submit(leader, Request::AddLearner(id(member)));
        cluster.run(12);
        assert_eq!(cluster.nodes[&id(member)].status().role, Role::Learner, "{member}");
        cluster.submit(leader, Request::Remove(id(member)));
        cluster.run(1);
        cluster.kill(id(member));
    }
    for member in (1..=3).map(id) {
        // A greeting lists its sender's pins. `false` means that it asks for no reply.
        assert_eq!(cluster.nodes[&member].admission.greeting(false).pins.len(), 3);
        cluster.restart(member);
        // Its tickets start anew, and must not match the responses to the changes above.
        cluster.outputs.insert(member, Vec::new());
        cluster.run(3);
    }
    cluster.elect();
    cluster.write(id(1), create("/a")).expect("written");
    // This member learns of the removals from a snapshot.
    cluster.join(76);
    cluster.submit(cluster.leader().expect("elected"), Request::AddLearner(id(76)));
    cluster.run(12);
    cluster.assert_agreement();
}

/// A member with other intervals or limits would keep time and accept entries by different rules
/// than its cluster.
#[test]
fn a_joiner_with_other_intervals_or_limits_ends_before_it_takes_part() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    // Opens member 4 with a tick of 200 ms instead of 50 ms.
    let slow = |cluster: &mut Cluster| {
        let restored = cluster.disks.get_mut(&id(4)).expect("a disk").open();
        let slow = Config::joining(ClusterId::named("test"), id(4));
        let slow = slow.tick_interval(Duration::from_millis(200)).build().expect("valid");
        Node::open(slow, restored)
    };
    cluster.disks.insert(id(4), Disk::new(4));
    cluster.outputs.insert(id(4), Vec::new());
    let member = slow(&mut cluster).expect("opens");
    cluster.nodes.insert(id(4), member);
    cluster.submit(leader, Request::AddLearner(id(4)));
    cluster.run(12);
    let setting = "tick interval in us";
    let other = OtherParameters { setting, cluster: 50_000, own: 200_000 };
    assert_eq!(cluster.nodes[&id(4)].ended(), Some(&Ended::OtherParameters(other)));
    assert!(cluster.disks[&id(4)].snapshot.is_none(), "nothing was installed");
    // With the cluster's settings the same store joins, and can no longer be opened with others.
    cluster.restart(id(4));
    cluster.run(400);
    assert!(cluster.disks[&id(4)].snapshot.is_some());
    cluster.kill(id(4));
    let refused = slow(&mut cluster).map(|_| ());
    assert_eq!(refused, Err(OpenError::OtherParameters(other)));
}

/// The test applies a committed change by hand, which removes an id that is not a member.
#[test]
fn a_change_that_is_not_possible_when_its_turn_comes_is_answered() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let node = cluster.node(leader);
    // Both values are arbitrary. The context is what matches the entry with the pending request.
    let (ticket, context) = (Ticket(99), [7; 16]);
    let change = MembershipChange::Remove(id(9));
    let sent = Some(Sent { term: 1, context });
    node.pending.change =
        Some(PendingChange { ticket, change, force: false, requested_tick: 0, sent, due_tick: 0 });
    let data = change.encode(Bytes::copy_from_slice(&context));
    let (index, term) = (node.log.applied + 1, node.consensus.term());
    node.apply_change(&LogEntry::new(index, term, crate::core::wire::EntryKind::Membership, data));
    let result = Err(RequestError::Membership(MembershipError::NotAMember(id(9))));
    let zxid = node.namespace.zxid();
    assert_eq!(node.drain.outputs, [Output::Reply { ticket, zxid, result }]);
    assert!(node.pending.change.is_none(), "the next change need not wait");
}

#[test]
fn the_leadership_is_transferred() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let to = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.node(leader).transfer_leader(leader).expect("it leads already");
    cluster.run(2);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.node(leader).transfer_leader(to).expect("a voter");
    cluster.run(2);
    assert_eq!(cluster.leader(), Some(to));
    // Another member requests the transfer.
    let (next, asked) = (leader, (1..=3).map(id).find(|it| ![leader, to].contains(it)));
    cluster.node(asked.expect("the third")).transfer_leader(next).expect("a voter");
    cluster.run(2);
    assert_eq!(cluster.leader(), Some(next));
    let nobody = SubmitError::Membership(MembershipError::NotAMember(id(9)));
    assert_eq!(cluster.node(to).transfer_leader(id(9)), Err(nobody));
    [next, asked.expect("the third")].into_iter().for_each(|it| cluster.kill(it));
    cluster.run(50);
    assert_eq!(cluster.node(to).transfer_leader(to), Err(SubmitError::NoLeader));
}

#[test]
fn a_transfer_to_a_learner_is_refused_because_it_does_not_vote() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    cluster.change(leader, Request::AddLearner(id(4))).expect("the id is new");
    cluster.run(2);
    for member in (1..=3).map(id) {
        let refusal = SubmitError::Membership(MembershipError::NotAVoter(id(4)));
        assert_eq!(cluster.node(member).transfer_leader(id(4)), Err(refusal));
    }
}

#[test]
fn the_same_inputs_give_the_same_bytes() {
    let run = || {
        let mut cluster = Cluster::new(3);
        cluster.keeps_sent_frames = true;
        let mut count = 0u64;
        cluster.lose = Box::new(move |_| {
            count += 1;
            // This hash of the counter loses about one frame in 16, the same ones in each run.
            count.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 60 == 0
        });
        for round in 0..300 {
            cluster.run(1);
            if round % 10 == 5 {
                let at = id(1 + round % 3);
                let txn = create(&format!("/{round}"));
                cluster.submit(at, plain(txn));
            }
            if round == 150 {
                let leader = cluster.nodes.values().find(|node| node.is_leader());
                if let Some(leader) = leader.map(|node| node.config.id) {
                    cluster.restart(leader);
                }
            }
        }
        cluster.sent
    };
    let (first, second) = (run(), run());
    assert!(first.len() > 500, "{}", first.len());
    assert!(first == second, "every byte that was sent is the same");
}

#[test]
fn a_member_accepts_frames_of_peers_regardless_of_its_own_limits() {
    let limits = Limits { payload_bytes_max: 1_000, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits.clone());
    let leader = cluster.elect();
    let at = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    // The restarted member limits the messages and entries that it sends to 1 KiB.
    cluster.limits = Limits { message_bytes_max: 1 << 10, entry_bytes_max: 1 << 10, ..limits };
    cluster.restart(at);
    cluster.run(5);
    // The leader puts these writes into one entry of half a megabyte, and sends it in one message.
    for n in 0..600 {
        let path = crate::Path::sequential_prefix(&format!("/n{n}")).expect("valid");
        let data = Bytes::from(vec![7; 900]);
        let txn = Op::Create { path, data, mode: CreateMode::Persistent, acl: None }.into();
        cluster.submit(leader, plain(txn));
    }
    cluster.run(20);
    assert!(cluster.exists(at, "/n599"), "{:?}", cluster.nodes[&at].status());
    assert_eq!(cluster.nodes[&at].status().refused_frames, 0);
    cluster.assert_agreement();
}

#[test]
fn a_demoted_voter_keeps_replicating_and_can_be_promoted_again() {
    let mut cluster = Cluster::elected(3);
    cluster.run(3);
    let (leader, voter) = (cluster.elect(), follower(&cluster));
    let refusal = |why| Err(RequestError::Membership(why));
    assert_eq!(
        cluster.change(voter, Request::Demote(leader)),
        refusal(MembershipError::RemovesLeader)
    );
    cluster.change(voter, Request::Demote(voter)).expect("two voters remain");
    assert_eq!(
        cluster.change(voter, Request::Demote(voter)),
        refusal(MembershipError::NotAVoter(voter))
    );
    cluster.write(voter, create("/a")).expect("a learner forwards writes");
    cluster.restart(voter);
    cluster.run(12);
    assert_eq!(cluster.node(voter).status().role, Role::Learner);

    cluster.change(leader, Request::Promote(voter)).expect("it has caught up");
    assert_eq!(
        cluster.change(leader, Request::AddLearner(voter)),
        refusal(MembershipError::AlreadyMember(voter)),
        "a repeated request to add a learner does not demote it"
    );
    cluster.kill(leader);
    let next = cluster.elect();
    assert_ne!(next, leader, "the promoted member is part of the quorum");
}
