//! Tests of snapshot transfers with lost messages and unusual timing (docs/design/snapshots.md,
//! "Transfer").
//!
//! The fixtures come from `snapshots`: the follower `lagging` has caught up once it has
//! `/missed-99`, and a transfer times out after 60 ticks.

use std::{cell::Cell, rc::Rc};

use super::{
    snapshots::{cluster, fill, lagging, small},
    *,
};
use crate::core::wire::{Body, Chunk};

/// Returns whether a frame belongs to a transfer. raft does not see these frames.
fn is_transfer(body: &Body) -> bool {
    let pulled = matches!(body, Body::SnapshotPull { .. } | Body::SnapshotChunk(_));
    pulled || matches!(body, Body::SnapshotOffer { .. } | Body::SnapshotStaged { .. })
}

/// Returns the number of snapshots that a member has begun to write. A transfer that starts over
/// adds one.
fn begun(cluster: &Cluster, at: NodeId) -> usize {
    cluster.disks[&at].begun
}

#[test]
#[ignore = "slow"]
fn losses_under_a_stable_leader_delay_a_transfer_and_restart_nothing() {
    // About one in `every` frames of the transfer is lost.
    for every in [2, 3, 7] {
        let mut cluster = cluster();
        let (leader, lagging) = lagging(&mut cluster);
        let before = begun(&cluster, lagging);
        let mut count = 0u64;
        cluster.lose = Box::new(move |frame| {
            count += u64::from(is_transfer(&frame.body));
            // The loss pattern must not synchronize with the alternation of pulls and chunks.
            is_transfer(&frame.body) && (count * count / 5).is_multiple_of(every)
        });
        cluster.start(lagging);
        let mut ticks = 0;
        while !cluster.exists(lagging, "/missed-99") {
            ticks += 10;
            assert!(ticks < 2_000, "it never ends: {:?}", cluster.nodes[&lagging].status());
            cluster.run(10);
        }
        assert_eq!(cluster.leader(), Some(leader), "nobody was elected meanwhile");
        assert_eq!(begun(&cluster, lagging) - before, 1, "it never began anew");
    }
}

#[test]
fn a_transfer_resumes_after_a_long_silence() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    let before = begun(&cluster, lagging);
    let chunks = Rc::new(Cell::new(0));
    let count = chunks.clone();
    cluster.lose = Box::new(move |frame| {
        count.set(count.get() + usize::from(matches!(frame.body, Body::SnapshotChunk(_))));
        count.get() > 5 && is_transfer(&frame.body)
    });
    cluster.start(lagging);
    // Five chunks arrive. All further frames of the transfer are then lost, for longer than any of
    // its timeouts.
    cluster.run(200);
    assert!(!cluster.exists(lagging, "/missed-99"));
    let offsets = Rc::new(Cell::new(u64::MAX));
    let least = offsets.clone();
    cluster.lose = Box::new(move |frame| {
        if let Body::SnapshotPull { offset, .. } = frame.body {
            least.set(least.get().min(offset));
        }
        false
    });
    cluster.run(40);
    assert!(cluster.exists(lagging, "/missed-99"), "{:?}", cluster.nodes[&lagging].status());
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(begun(&cluster, lagging) - before, 1, "it never began anew");
    // Five chunks of 512 bytes had arrived, so no pull starts near the beginning.
    assert!(offsets.get() > 1_000, "it went on at {}", offsets.get());
}

#[test]
fn a_transfer_that_the_log_has_outgrown_gives_way_to_the_next_offer_at_once() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::SnapshotChunk(_)));
    cluster.start(lagging);
    cluster.run(5);
    let incoming =
        |cluster: &Cluster| cluster.nodes[&lagging].transfers.incoming.as_ref().unwrap().id;
    let outgrown = incoming(&cluster);
    fill(&mut cluster, leader, "later", 200);
    cluster.run(3);
    let offered = cluster.nodes[&leader].transfers.outgoing[&lagging].id;
    assert!(offered.index > outgrown.index);
    assert_eq!(incoming(&cluster), offered);

    // Neither a delayed offer nor that of another member ends a transfer that is still served.
    let other = (1..=3).map(id).find(|it| ![leader, lagging].contains(it)).expect("a third");
    for (from, index) in [(leader, outgrown.index), (other, offered.index + 1)] {
        tell(&mut cluster, from, lagging, Body::SnapshotOffer { index, term: offered.term });
        cluster.drain(lagging);
        assert_eq!(incoming(&cluster), offered);
    }
    cluster.lose = Box::new(|_| false);
    cluster.run(20);
    assert!(cluster.exists(lagging, "/missed-99"), "{:?}", cluster.nodes[&lagging].status());
}

#[test]
fn a_member_catches_up_although_the_leader_offers_a_snapshot_that_it_has_installed() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    let delayed = Rc::new(Cell::new(None));
    let slot = delayed.clone();
    // Raft's snapshot message is held back in `delayed`. From then on, the follower's reports of
    // the staged snapshot are lost too.
    let mut is_delaying = false;
    // An append thus overtakes that message, so the leader sees a rejection and offers again.
    cluster.lose = Box::new(move |frame| match &frame.body {
        Body::Raft(message) if message.snapshot.is_some() => {
            is_delaying = true;
            slot.set(Some(frame.encode()));
            true
        }
        Body::SnapshotStaged { .. } => is_delaying,
        _ => false,
    });
    cluster.start(lagging);
    cluster.run(30);
    assert!(!cluster.exists(lagging, "/missed-99"));
    // The follower installs the snapshot. Its response is lost, so the leader does not know that.
    cluster.lose = Box::new(|_| true);
    cluster.node(lagging).step(leader, delayed.take().expect("sent")).expect("accepted");
    cluster.settle();
    assert!(cluster.exists(lagging, "/missed-99"));
    cluster.lose = Box::new(|_| false);
    cluster.write(leader, create("/later")).expect("written");
    cluster.run(30);
    assert!(cluster.exists(lagging, "/later"), "{:?}", cluster.nodes[&lagging].status());
}

#[test]
fn a_stalled_transfer_holds_the_log_no_longer_than_its_deadline() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    cluster.lose = Box::new(|frame| is_transfer(&frame.body));
    cluster.start(lagging);
    cluster.run(5);
    assert!(cluster.nodes[&leader].transfers.retained_after().is_some(), "the log is kept for it");
    // The transfer times out. The follower is stopped afterwards, so that no new transfer begins.
    cluster.run(60);
    cluster.kill(lagging);
    cluster.run(60);
    assert_eq!(cluster.nodes[&leader].transfers.retained_after(), None);
    // `fill` makes 60 further writes, each in an entry of its own.
    fill(&mut cluster, leader, "on", 60);
    assert!(cluster.nodes[&leader].transfers.outgoing.is_empty(), "the log has moved on");
}

#[test]
fn a_finished_transfer_releases_the_log_at_once() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    cluster.start(lagging);
    cluster.run(15);
    assert!(cluster.exists(lagging, "/missed-99"));
    assert_eq!(cluster.nodes[&leader].transfers.retained_after(), None);
    assert!(cluster.nodes[&leader].transfers.outgoing.is_empty());
    // `garbage` counts the values that nodes have handed out to be dropped on another thread.
    assert!(cluster.garbage > 0, "the frozen state is dropped elsewhere");
}

/// Lets a follower stage a whole snapshot, but miss the message to install it. Returns the leader,
/// the follower and that message.
fn staged(cluster: &mut Cluster) -> (NodeId, NodeId, crate::core::wire::RaftMessage) {
    let (leader, lagging) = lagging(cluster);
    cluster.lose = Box::new(|frame| match &frame.body {
        Body::Raft(message) => message.snapshot.is_some(),
        _ => false,
    });
    cluster.start(lagging);
    cluster.run(30);
    let incoming = cluster.nodes[&lagging].transfers.incoming.as_ref().expect("it is here");
    assert!(incoming.durable);
    let (index, term) = (incoming.id.index, incoming.id.term);
    let consensus = &cluster.nodes[&leader].consensus;
    let message = consensus.snapshot_message(lagging, index, term).expect("its log goes on there");
    cluster.lose = Box::new(|_| false);
    (leader, lagging, message)
}

/// Delivers a frame directly, without a drain. The receiver may refuse it.
fn tell(cluster: &mut Cluster, from: NodeId, to: NodeId, body: Body) {
    let frame = cluster.nodes[&from].frame(to, body);
    let _ = cluster.node(to).step(from, frame.bytes);
}

#[test]
fn a_staged_snapshot_is_installed_although_the_disk_has_become_full() {
    let mut cluster = cluster();
    let (_, lagging, _) = staged(&mut cluster);
    let full = DiskUse { is_full: true, free_bytes: Some(0), ..DiskUse::default() };
    cluster.node(lagging).set_disk(full);
    cluster.run(100);
    assert!(cluster.exists(lagging, "/missed-99"), "{:?}", cluster.nodes[&lagging].status());
}

#[test]
fn a_transfer_goes_on_from_the_middle_of_a_chunk() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    let before = begun(&cluster, lagging);
    let first = Rc::new(Cell::new(None));
    let slot = first.clone();
    cluster.lose = Box::new(move |frame| {
        let Body::SnapshotChunk(chunk) = &frame.body else { return false };
        slot.set(slot.take().or(Some(chunk.clone())));
        true
    });
    cluster.start(lagging);
    cluster.run(5);
    // Deliver only the start of the first chunk, as if an earlier leader with smaller chunks had
    // sent it.
    let chunk = first.take().expect("it was sent");
    let shorter = Chunk { bytes: chunk.bytes.slice(..7), ..chunk };
    cluster.lose = Box::new(|_| false);
    tell(&mut cluster, leader, lagging, Body::SnapshotChunk(shorter));
    cluster.run(40);
    assert!(cluster.exists(lagging, "/missed-99"), "{:?}", cluster.nodes[&lagging].status());
    assert_eq!(begun(&cluster, lagging) - before, 1, "it never began anew");
}

#[test]
fn an_offer_after_the_install_message_keeps_the_staged_snapshot() {
    let mut cluster = cluster();
    let (leader, lagging, message) = staged(&mut cluster);
    let (index, term) = (message.snapshot.as_ref().expect("it is one").index, message.term);
    tell(&mut cluster, leader, lagging, Body::Raft(message));
    // Before the follower is drained, it gets the offer of a newer snapshot at an arbitrary index.
    tell(&mut cluster, leader, lagging, Body::SnapshotOffer { index: index + 50, term });
    cluster.drain(lagging);
    assert_eq!(cluster.nodes[&lagging].ended(), None);
    assert!(cluster.exists(lagging, "/missed-99"));
    cluster.run(10);
    cluster.assert_agreement();
}

#[test]
fn members_that_differ_from_those_that_were_staged_end_the_node_before_it_installs() {
    for is_voter in [false, true] {
        let mut cluster = cluster();
        let (leader, lagging, mut message) = staged(&mut cluster);
        let meta = message.snapshot.as_mut().expect("it is one");
        let ids = if is_voter { &mut meta.voters } else { &mut meta.learners };
        // Raft's message now lists a member that the staged snapshot does not have.
        ids.push(9);
        tell(&mut cluster, leader, lagging, Body::Raft(message));
        cluster.drain(lagging);
        let ended = cluster.nodes[&lagging].ended();
        assert!(
            matches!(ended, Some(Ended::Consensus { why }) if why.contains("members")),
            "{ended:?}"
        );
        // The disk still has the bootstrap snapshot, whose index is 1.
        assert!(cluster.disks[&lagging].snapshot.as_ref().expect("the founding").0 == 1);
    }
}

#[test]
fn a_transfer_that_is_dropped_takes_no_local_snapshot_with_it() {
    let mut cluster = Cluster::with_limits(3, Limits { snapshot_log_bytes: 4_000, ..small() });
    let leader = cluster.elect();
    let at = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    fill(&mut cluster, leader, "n", 200);
    // Advance a local snapshot until its last step, which compacts the log, is queued for the disk.
    let mono = cluster.now;
    for _ in 0..100 {
        cluster.drain(at);
        cluster.node(at).tick(Now { mono, wall_ms: 1 }).expect("drained");
        // Queue the tick's chunks, of which there are at most 128, without issuing their write.
        (0..128).for_each(|_| cluster.node(at).continue_snapshot());
        if cluster.nodes[&at].disk.next.compact_to.is_some() {
            break;
        }
    }
    assert!(cluster.nodes[&at].disk.next.compact_to.is_some(), "a snapshot of its own");
    // In the same drain, another snapshot starts to arrive and is corrupt. Its index and term are
    // made up, so that it is ahead of the member.
    let (index, term) = (cluster.nodes[&at].log.applied + 100, 2);
    tell(&mut cluster, leader, at, Body::SnapshotOffer { index, term });
    let bytes = Bytes::from_static(&[0xff; 512]);
    let chunk = Chunk { index, term, offset: 0, bytes, crc: None };
    tell(&mut cluster, leader, at, Body::SnapshotChunk(chunk));
    assert!(cluster.nodes[&at].transfers.incoming.is_none(), "it was refused");
    cluster.drain(at);
    let snapshot = cluster.disks[&at].snapshot.as_ref().expect("its own");
    assert_eq!(snapshot.0, cluster.nodes[&at].log.snapshot_index);
    cluster.restart(at);
    cluster.run(10);
    cluster.assert_agreement();
}

/// If the member did not begin its own snapshot again, the log would grow to twice its limit before
/// the next one.
#[test]
#[ignore = "slow"]
fn a_local_snapshot_that_gave_way_to_a_transfer_is_begun_again_when_the_transfer_is_dropped() {
    let limits = Limits { snapshot_log_bytes: 30_000, snapshot_chunk_bytes: 1_024, ..small() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    let at = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let mut n = 0;
    while cluster.nodes[&at].transfers.local.is_none() {
        n += 1;
        assert!(n < 1_000, "a snapshot is due");
        fill(&mut cluster, leader, &format!("n{n}"), 10);
        cluster.run(1);
    }
    let before = cluster.nodes[&at].log.snapshot_index;
    // Offer a snapshot that is ahead of the member, and then send an invalid chunk of it.
    let (index, term) = (cluster.nodes[&at].log.applied + 100, 2);
    tell(&mut cluster, leader, at, Body::SnapshotOffer { index, term });
    assert!(cluster.nodes[&at].transfers.local.is_none(), "it gave way");
    let bytes = Bytes::from_static(&[0xff; 512]);
    let chunk = Chunk { index, term, offset: 0, bytes, crc: None };
    tell(&mut cluster, leader, at, Body::SnapshotChunk(chunk));
    assert!(cluster.nodes[&at].transfers.incoming.is_none(), "it was refused");
    cluster.run(60);
    assert!(cluster.nodes[&at].log.snapshot_index > before, "though the log grew by nothing");
}

#[test]
fn a_lost_offer_and_a_lost_answer_cost_an_election_timeout_each() {
    // The transfer cannot time out here, so only the retries can complete it.
    let limits = Limits { transfer_ticks_max: 10_000, ..small() };
    let mut cluster = Cluster::with_limits(3, limits);
    cluster.elect();
    let (_, lagging) = lagging(&mut cluster);
    let (mut offers, mut answers) = (0, 0);
    cluster.lose = Box::new(move |frame| {
        offers += usize::from(matches!(frame.body, Body::SnapshotOffer { .. }));
        answers += usize::from(matches!(frame.body, Body::SnapshotStaged { .. }));
        match &frame.body {
            Body::SnapshotOffer { .. } => offers == 1,
            Body::SnapshotStaged { .. } => answers == 1,
            _ => false,
        }
    });
    cluster.start(lagging);
    // This covers two election timeouts, and the transfer itself.
    cluster.run(35);
    assert!(cluster.exists(lagging, "/missed-99"), "{:?}", cluster.nodes[&lagging].status());
}

/// Delivers the frames in flight in reverse order, and lets a tick pass before their responses.
fn exchange_in_reverse(cluster: &mut Cluster) {
    for (from, to, bytes) in std::mem::take(&mut cluster.network).into_iter().rev() {
        let _ = cluster.node(to).step(from, bytes);
        cluster.drain(to);
    }
    cluster.now += TICK;
    cluster.tick_all();
}

#[test]
fn chunks_and_pulls_that_overtake_each_other_are_not_sent_again() {
    let mut cluster = cluster();
    let (_, lagging) = lagging(&mut cluster);
    // From here on, the cluster keeps every frame in `sent`.
    cluster.keeps_sent_frames = true;
    cluster.start(lagging);
    for _ in 0..100 {
        exchange_in_reverse(&mut cluster);
    }
    assert!(cluster.exists(lagging, "/missed-99"));
    let frames = cluster.sent.iter().map(|bytes| Frame::decode(bytes, usize::MAX).expect("ours"));
    let offsets: Vec<u64> = frames
        .filter_map(|frame| match frame.body {
            Body::SnapshotChunk(chunk) => Some(chunk.offset),
            _ => None,
        })
        .collect();
    assert!(offsets.len() > 5 && offsets.is_sorted_by(|one, next| one < next), "{offsets:?}");
}
