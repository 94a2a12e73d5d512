//! Tests that stores are pinned, and that lost or swapped ones are refused
//! (docs/design/identity.md).
//!
//! An `image` is an older copy of a `Disk`. "Hazard H4" is a row in docs/design/raft.md. Founders
//! start in term 1, so a higher term shows that an election has begun.

use prost::Message as _;

use super::*;
use crate::{
    base::proto,
    core::wire::{Body, Forward},
};

#[test]
fn no_founder_takes_part_before_all_have_pinned_all() {
    let mut cluster = Cluster::new(3);
    // Member 3 receives nothing, so it never confirms that it has pinned the others.
    cluster.lose = Box::new(|frame| frame.to == id(3));
    cluster.run(100);
    for node in cluster.nodes.values() {
        assert_eq!(node.status().term, 1, "nobody campaigns: {:?}", node.status());
        assert!(matches!(node.status().waiting, Some(Waiting::Founders(_))));
    }
    cluster.lose = Box::new(|_| false);
    cluster.elect();
    cluster.run(5);
    for node in cluster.nodes.values() {
        assert_eq!(node.status().waiting, None);
        let members = node.status().members;
        assert!(members.values().all(|member| member.store.is_some()), "the log records them");
    }
}

#[test]
fn the_first_committed_entry_records_the_stores() {
    let mut cluster = Cluster::elected(3);
    cluster.run(2);
    let entries = &cluster.disks[&id(1)].entries;
    let first = entries.iter().find(|entry| !entry.data.is_empty()).expect("an entry");
    let entry = crate::core::command::Entry::decode(first.data.clone()).expect("decodes");
    let mut batch = entry.commands;
    let mut pinned = Vec::new();
    while let Some(command) = batch.next_command() {
        match command.expect("decodes") {
            Command::PinStore { node, .. } => pinned.push(node),
            Command::RaiseRelease { .. } => {}
            other => panic!("the stores come first: {other:?}"),
        }
    }
    assert_eq!(pinned.len(), 3);
}

/// Member 2 is wiped after each possible number of ticks, before and after the bootstrap.
///
/// Hazard H4.
#[test]
fn a_founder_wiped_in_the_middle_of_the_first_election_is_refused() {
    let mut refused = 0;
    for after in 1..40 {
        let mut cluster = Cluster::new(3);
        cluster.run(after);
        let wiped = id(2);
        let is_founded =
            [1, 3].iter().any(|&it| cluster.nodes[&id(it)].admission.takes_part_in_raft());
        let voted = cluster.disks[&wiped].hard_state.map(|it| (it.term, it.vote));
        cluster.kill(wiped);
        // The number makes the store id differ from those of the founders.
        cluster.disks.insert(wiped, Disk::new(99));
        cluster.start(wiped);
        cluster.run(60);
        let status = cluster.nodes[&wiped].status();
        // `is_founded` is whether one of the other founders had completed its bootstrap.
        if !is_founded {
            // The first store never voted, so the new one can replace it.
            cluster.elect();
            assert_eq!(status.ended, None);
            continue;
        }
        refused += 1;
        assert!(
            matches!(status.ended, Some(Ended::Wiped { .. })),
            "after {after} ticks, voted {voted:?}: {status:?}"
        );
        assert_eq!(status.term, 1, "it never votes again");
        let remedy = status.ended.expect("ended").to_string();
        assert!(remedy.contains("remove member 2"), "{remedy}");
        // If an election had begun before the wipe, the other two must be able to elect a leader
        // without member 2.
        if voted.is_some_and(|(term, _)| term > 1) {
            cluster.kill(wiped);
            cluster.elect();
        }
    }
    // In most runs the bootstrap was complete before the wipe.
    assert!(refused > 30);
}

/// A server that has lost its disk first joins under its old id. The leader's appends may reach it
/// before any rejection does.
#[test]
fn a_wiped_voter_that_joins_under_its_old_id_follows_the_term_but_never_counts() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let followers: Vec<_> = [1, 2, 3].map(id).into_iter().filter(|&peer| peer != leader).collect();
    let wiped = followers[0];
    for follower in followers {
        cluster.kill(follower);
    }
    let mut disk = Disk::new(99);
    let config = Config::joining(cluster.config(wiped).cluster, wiped).build().expect("valid");
    cluster.nodes.insert(wiped, Node::open(config, disk.open()).expect("it opens"));
    cluster.disks.insert(wiped, disk);
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::Refused { .. }));
    cluster.drain(wiped);

    let before = cluster.nodes[&leader].status();
    let write = cluster.submit(leader, plain(create("/a")));
    cluster.settle();
    assert_eq!(cluster.nodes[&wiped].status().term, before.term);
    cluster.run(40);
    assert_eq!(cluster.nodes[&leader].status().commit, before.commit);
    assert!(!matches!(cluster.answer(leader, write), Some(Output::Reply { result: Ok(_), .. })));
    assert!(!cluster.nodes[&wiped].has_state() && cluster.disks[&wiped].entries.is_empty());
    // A heartbeat shows it the loss, for which a server that heals takes a new id.
    assert!(matches!(cluster.nodes[&wiped].ended(), Some(Ended::Consensus { .. })));
}

#[test]
fn a_rolled_back_disk_is_refused() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let victim = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.run(3);
    let mut image = cluster.disks[&victim].clone();
    cluster.restart(victim);
    cluster.run(5);
    cluster.kill(victim);
    // The next boot of the older image has the same number that the peers have already seen.
    image.image = 1;
    cluster.disks.insert(victim, image);
    cluster.start(victim);
    cluster.run(20);
    let ended = cluster.nodes[&victim].ended().cloned();
    assert!(matches!(ended, Some(Ended::RolledBack { .. })), "{ended:?}");
    cluster.kill(victim);
    assert!(cluster.write(leader, create("/b")).is_ok());
}

#[test]
fn the_newest_boot_is_durable_at_the_peers() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let victim = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let mut image = cluster.disks[&victim].clone();
    cluster.restart(victim);
    cluster.run(5);
    cluster.kill(victim);
    // The peers restart, so they know the latest boot only from their disks.
    for peer in cluster.nodes.keys().copied().collect::<Vec<_>>() {
        cluster.restart(peer);
    }
    image.image = 1;
    cluster.disks.insert(victim, image);
    cluster.start(victim);
    cluster.run(30);
    let ended = cluster.nodes[&victim].ended().cloned();
    assert!(matches!(ended, Some(Ended::RolledBack { .. })), "{ended:?}");
}

/// An older image is started until its boot counter exceeds any that the peers know. The boot that
/// they know is still not one of its own.
#[test]
fn a_rolled_back_disk_that_was_opened_often_is_refused() {
    for openings in 1..20 {
        let mut cluster = Cluster::elected(3);
        let leader = cluster.leader().expect("elected");
        let victim = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
        cluster.run(3);
        let mut image = cluster.disks[&victim].clone();
        cluster.restart(victim);
        cluster.run(5);
        cluster.kill(victim);
        image.image = 1;
        cluster.disks.insert(victim, image);
        for _ in 0..openings {
            cluster.restart(victim);
        }
        cluster.run(20);
        let ended = cluster.nodes[&victim].ended().cloned();
        // The store remembers the 16 boots before its current one. The boot that the peers know has
        // the counter of the image's first opening, so the rollback is detected until that opening
        // drops out of the list.
        let told = matches!(ended, Some(Ended::RolledBack { .. }));
        assert_eq!(told, openings <= 17, "{openings}: {ended:?}");
    }
}

/// The image is from the store's current boot, so only its acknowledged entries reveal the
/// rollback.
#[test]
fn a_disk_that_lost_acknowledged_entries_is_refused() {
    for leads in [false, true] {
        let mut cluster = Cluster::elected(3);
        let leader = cluster.leader().expect("elected");
        let other = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
        cluster.run(3);
        let victim = if leads { leader } else { other };
        let mut image = cluster.disks[&victim].clone();
        cluster.write(leader, create("/acknowledged")).expect("written");
        cluster.run(3);
        cluster.kill(victim);
        image.image = 1;
        cluster.disks.insert(victim, image);
        cluster.start(victim);
        cluster.run(20);
        let ended = cluster.nodes[&victim].ended().cloned();
        assert!(matches!(ended, Some(Ended::Forgot { .. })), "leads: {leads}, {ended:?}");
        // After a restart it reports the rollback without any peer.
        cluster.kill(victim);
        let config = cluster.config(victim);
        let restored = cluster.disks.get_mut(&victim).expect("a disk").open();
        let refused = Node::open(config, restored).map(|_| ());
        assert_eq!(refused, Err(OpenError::Local(LocalRecordError::RolledBack)));
        cluster.elect();
        let rest = (1..=3).map(id).filter(|&it| it != victim);
        rest.for_each(|it| assert!(cluster.exists(it, "/acknowledged")));
    }
}

/// A member that has forgotten its vote could vote twice in one term.
#[test]
fn a_disk_that_lost_a_vote_is_refused() {
    let mut cluster = Cluster::elected(3);
    cluster.run(3);
    let images = cluster.disks.clone();
    let before = cluster.leader().expect("elected");
    cluster.kill(before);
    let leader = cluster.elect();
    let victim = (1..=3).map(id).find(|&it| it != leader && it != before).expect("the third");
    // The image gets the new term and all entries, so that it lacks only the vote.
    let mut image = images[&victim].clone();
    let hard_state = cluster.disks[&victim].hard_state.expect("it has voted");
    assert_eq!(hard_state.vote, leader.as_u64());
    cluster.kill(victim);
    image.image = 1;
    image.hard_state = Some(HardState { vote: 0, ..hard_state });
    image.entries = cluster.disks[&victim].entries.clone();
    cluster.disks.insert(victim, image);
    cluster.start(victim);
    cluster.run(20);
    let ended = cluster.nodes[&victim].ended().cloned();
    assert!(matches!(ended, Some(Ended::Forgot { .. })), "{ended:?}");
}

/// Unacknowledged entries may be lost in a power failure, even if a later leader replaces them.
#[test]
fn a_disk_that_lost_only_unacknowledged_entries_is_accepted() {
    for lost in 0..6 {
        let mut cluster = Cluster::elected(3);
        let leader = cluster.leader().expect("elected");
        cluster.run(3);
        // Only the leader has the following entries, and its disk loses some of them.
        cluster.lose = Box::new(move |frame| frame.from == leader);
        for n in 0..5 {
            cluster.submit(leader, plain(create(&format!("/{n}"))));
            cluster.settle();
        }
        // The disk loses the last `lost` entries up to this index.
        let promised = cluster.nodes[&leader].consensus.last_index();
        cluster.kill(leader);
        let disk = cluster.disks.get_mut(&leader).expect("a disk");
        disk.entries.retain(|entry| entry.index + lost <= promised);
        // In every second case, another leader is elected before the old one returns.
        if lost % 2 == 0 {
            cluster.lose = Box::new(|_| false);
            cluster.elect();
        }
        cluster.start(leader);
        cluster.lose = Box::new(|_| false);
        cluster.run(60);
        assert_eq!(cluster.nodes[&leader].ended(), None, "{lost} entries");
        cluster.elect();
        cluster.assert_agreement();
    }
}

#[test]
fn no_frame_of_a_boot_is_accepted_before_its_handshake() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let victim = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.run(3);
    cluster.lose =
        Box::new(move |frame| frame.from == victim && matches!(frame.body, Body::Hello(_)));
    cluster.restart(victim);
    let known = cluster.nodes[&leader].admission.pin(victim);
    cluster.run(30);
    assert_eq!(cluster.nodes[&leader].admission.pin(victim), known);
    cluster.write(leader, create("/by-the-others")).expect("written");
    cluster.lose = Box::new(|_| false);
    cluster.run(1);
    assert_ne!(cluster.nodes[&leader].admission.pin(victim), known, "it was asked to greet");
    cluster.run(5);
    cluster.assert_agreement();
}

/// A frame from the previous boot may arrive after one from the current boot.
#[test]
fn a_late_frame_of_an_earlier_boot_stops_no_member() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let late = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.run(3);
    let incarnation = cluster.nodes[&late].admission.incarnation();
    let frame = Frame {
        cluster: ClusterId::named("test"),
        from: late,
        to: leader,
        incarnation,
        body: Body::Forward(Forward { commands: Bytes::new(), term: 1, number: 1 }),
    };
    cluster.restart(late);
    cluster.run(5);
    let refused = cluster.node(leader).step(late, frame.encode());
    assert!(matches!(refused, Err(StepError::Refused { .. })), "{refused:?}");
    cluster.run(5);
    assert_eq!(cluster.nodes[&late].ended(), None);
    cluster.write(late, create("/it-goes-on")).expect("written");
}

/// A founder that restarted as a joiner could vote without having pinned the others.
#[test]
fn a_founder_stays_one_and_a_joiner_stays_one() {
    let mut cluster = Cluster::new(3);
    // All frames from member 3 are lost, so the bootstrap does not complete.
    cluster.lose = Box::new(|frame| frame.from == id(3));
    cluster.run(20);
    let joining = Config::joining(ClusterId::named("test"), id(1)).build().expect("valid");
    cluster.kill(id(1));
    let restored = cluster.disks.get_mut(&id(1)).expect("a disk").open();
    let refused = Node::open(joining, restored).map(|_| ());
    assert_eq!(refused, Err(OpenError::Local(LocalRecordError::OtherKind { founder: true })));
    cluster.start(id(1));
    cluster.lose = Box::new(|_| false);
    let leader = cluster.elect();
    cluster.join(4);
    cluster.submit(leader, Request::AddLearner(id(4)));
    cluster.run(10);
    cluster.kill(id(4));
    let members = [1, 2, 3, 4].map(id);
    let founding = Config::founding(ClusterId::named("test"), id(4), members);
    let restored = cluster.disks.get_mut(&id(4)).expect("a disk").open();
    let refused = Node::open(founding.build().expect("valid"), restored).map(|_| ());
    assert_eq!(refused, Err(OpenError::Local(LocalRecordError::OtherKind { founder: false })));
}

#[test]
fn founders_with_different_configurations_report_it() {
    let mut cluster = Cluster::new(3);
    cluster.kill(id(3));
    // Member 3 starts over with an empty disk, and with other limits than its peers.
    cluster.disks.insert(id(3), Disk::new(3));
    cluster.limits.payload_bytes_max = 1_000;
    cluster.start(id(3));
    cluster.run(20);
    for node in cluster.nodes.values() {
        assert!(node.ended().is_none());
        assert!(
            matches!(node.status().waiting, Some(Waiting::OtherBootstrap(_))),
            "{:?}",
            node.status()
        );
    }
}

#[test]
fn frames_of_others_are_refused_and_have_no_effect() {
    let mut cluster = Cluster::elected(3);
    let before = cluster.nodes[&id(1)].status();
    let frame = |cluster: &Cluster, from: u64, to: u64| Frame {
        cluster: ClusterId::named("test"),
        from: id(from),
        to: id(to),
        incarnation: cluster.nodes[&id(2)].admission.incarnation(),
        body: Body::Forward(Forward { commands: Bytes::new(), term: 1, number: 1 }),
    };
    let good = frame(&cluster, 2, 1);
    let other_cluster = Frame { cluster: ClusterId::named("other"), ..good.clone() };
    let stranger = frame(&cluster, 9, 1);
    let node = cluster.node(id(1));
    assert!(node.step(id(2), good.encode()).is_ok());
    assert!(matches!(node.step(id(3), good.encode()), Err(StepError::Address { .. })));
    assert_eq!(node.step(id(2), other_cluster.encode()), Err(StepError::OtherCluster));
    assert!(matches!(
        node.step(id(9), stranger.encode()),
        Err(StepError::Refused { why: "it is not a member", .. })
    ));
    let bytes = good.encode();
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        assert!(node.step(id(2), flipped.into()).is_err(), "byte {at}");
        assert!(node.step(id(2), bytes.slice(..at)).is_err(), "length {at}");
    }
    let after = node.status();
    assert_eq!((before.term, before.commit), (after.term, after.commit));
    // The loop has sent two bad frames for each byte of the good one.
    assert!(after.refused_frames > 100);
}

/// The local record comes from a disk, and can contain any value.
#[test]
fn a_record_with_the_maximum_boot_number_is_read() {
    let mut cluster = Cluster::elected(1);
    let disk = cluster.disks.get_mut(&id(1)).expect("a disk");
    let local_record = disk.local.clone().expect("it was founded");
    let mut local_record = proto::LocalRecord::decode(local_record).expect("its own");
    // These are 16 earlier boots, each with a counter and a nonce of `u64::MAX`.
    local_record.earlier = vec![0xff; 16 * 16].into();
    disk.local = Some(local_record.encode_to_vec().into());
    cluster.restart(id(1));
    cluster.elect();
}
