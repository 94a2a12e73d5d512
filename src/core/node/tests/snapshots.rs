//! Tests of writing, sending, resuming and installing snapshots (docs/design/snapshots.md).
//!
//! Other test files use the fixtures of this one. "Storage rule" refers to docs/design/storage.md,
//! "Rules".

use std::{cell::Cell, rc::Rc};

use super::*;
use crate::{
    base::{id::Zxid, op::Filter},
    core::{
        consensus::Replication,
        wire::{Body, SnapshotMeta},
    },
};

/// Returns limits with so short a log tail that any lagging follower needs a snapshot. Its transfer
/// takes many chunks, and no member writes a local snapshot.
pub(super) fn small() -> Limits {
    Limits {
        log_tail_bytes_max: 2_000,
        snapshot_chunk_bytes: 512,
        snapshot_log_bytes: 1 << 30,
        transfer_ticks_max: 60,
        ..Limits::default()
    }
}

/// Returns three members with the `small` limits and a leader.
pub(super) fn cluster() -> Cluster {
    let mut cluster = Cluster::with_limits(3, small());
    cluster.elect();
    cluster
}

/// Creates the znodes `/name-0` and so on, each in its own entry. 100 of them overflow the log
/// tail.
pub(super) fn fill(cluster: &mut Cluster, at: NodeId, name: &str, count: usize) {
    for n in 0..count {
        cluster.write(at, create(&format!("/{name}-{n}"))).expect("written");
    }
}

/// Returns a write that pushes all earlier entries out of the log of [`cluster`].
pub(super) fn overflow_log() -> Request {
    let data = vec![0; 2 * small().log_tail_bytes_max].into();
    plain(Op::Set { path: crate::Path::root(), data, version: None }.into())
}

fn watch_all(credit: u32) -> Watch {
    let filter = Filter::Subtree(crate::Path::root());
    Watch::of(filter, credit)
}

/// Stops a follower, and makes it miss more entries than the log retains, up to the creation of
/// `/missed-99`. Returns the leader and that follower.
pub(super) fn lagging(cluster: &mut Cluster) -> (NodeId, NodeId) {
    let leader = cluster.leader().expect("elected");
    let lagging = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.kill(lagging);
    fill(cluster, leader, "missed", 100);
    (leader, lagging)
}

#[test]
fn a_member_behind_the_log_catches_up_by_a_snapshot_in_chunks() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    let chunks = Rc::new(Cell::new(0));
    let count = chunks.clone();
    cluster.lose = Box::new(move |frame| {
        count.set(count.get() + usize::from(matches!(frame.body, Body::SnapshotChunk(_))));
        false
    });
    cluster.start(lagging);
    cluster.run(10);
    assert!(chunks.get() > 5, "{}", chunks.get());
    assert!(cluster.exists(lagging, "/missed-99"));
    cluster.write(leader, create("/after")).expect("written");
    cluster.run(2);
    cluster.assert_agreement();
    // The installed snapshot must be durable too.
    cluster.restart(lagging);
    cluster.run(5);
    cluster.assert_agreement();
}

/// A quarantined leader drops its transfers, and continues to lead if its state is replaced soon.
/// raft must not keep waiting for such a snapshot, because it sends nothing else meanwhile.
#[test]
fn a_transfer_that_its_leader_has_dropped_is_restarted() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    cluster.start(lagging);
    let pulls = |frame: &Frame| matches!(frame.body, Body::SnapshotPull { .. });
    cluster.lose = Box::new(pulls);
    cluster.run(10);
    let waits = cluster.nodes[&leader].consensus.progress(lagging);
    assert!(waits.is_some_and(|it| it.replication == Replication::Snapshot), "{waits:?}");
    cluster.node(leader).transfers = Transfers::default();
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    assert_eq!(cluster.leader(), Some(leader));
    assert!(cluster.exists(lagging, "/missed-99"));
    cluster.assert_agreement();
}

/// A follower has passed the snapshot that was kept for it, while raft needs it to have a later
/// one. The old snapshot must not be offered forever.
#[test]
fn a_snapshot_that_its_follower_has_passed_is_not_offered_again() {
    let mut cluster = cluster();
    let leader = cluster.leader().expect("elected");
    let follower = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    for name in ["/first", "/second"] {
        cluster.write(leader, create(name)).expect("written");
        let node = cluster.node(leader);
        let (index, term) = (node.log.applied, node.consensus.term());
        // The second call must replace the offer of the first.
        node.offer_snapshot(follower, &SnapshotMeta { index, term, ..SnapshotMeta::default() });
        assert_eq!(node.transfers.outgoing[&follower].id.index, index, "{name}");
    }
}

#[test]
fn a_transfer_survives_losses_and_changes_of_term() {
    let mut cluster = cluster();
    let (leader, lagging) = lagging(&mut cluster);
    let other = (1..=3).map(id).find(|&it| it != leader && it != lagging).expect("a third");
    cluster.start(lagging);
    // `budget` is the number of pulls that may still pass, and `from_zero` counts those that start
    // at the beginning of a snapshot.
    let budget = Rc::new(Cell::new(3));
    let left = budget.clone();
    let from_zero = Rc::new(Cell::new(0));
    let zeros = from_zero.clone();
    cluster.lose = Box::new(move |frame| match &frame.body {
        Body::SnapshotPull { offset, .. } => {
            zeros.set(zeros.get() + usize::from(*offset == 0));
            // Three chunks get through, then the link is silent until the budget is raised.
            let lost = left.get() == 0;
            left.set(left.get().max(1) - 1);
            lost
        }
        _ => false,
    });
    for round in 0..40 {
        // Transfer the leadership back and forth, which raises the term each time.
        let now = cluster.leader().unwrap_or(leader);
        let to = if now == leader { other } else { leader };
        let _ = cluster.node(now).transfer_leader(to);
        budget.set(3);
        cluster.run(4);
        if cluster.exists(lagging, "/missed-99") {
            assert!(round > 2, "it takes several rounds: {round}");
            assert!(from_zero.get() <= 4, "it resumes: {} starts", from_zero.get());
            cluster.lose = Box::new(|_| false);
            cluster.run(10);
            cluster.assert_agreement();
            return;
        }
    }
    panic!("the transfer never ends: {:?}", cluster.nodes[&lagging].status());
}

/// The origin's pending command is covered by the installed snapshot.
#[test]
fn pending_commands_are_answered_from_an_installed_snapshot() {
    let mut cluster = cluster();
    let leader = cluster.leader().expect("elected");
    let at = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let session = cluster.open_session(at, 1, Duration::from_secs(600)).session;
    let watch = cluster.node(at).watch(watch_all(10_000)).expect("armed").id;
    // Frames from the origin arrive, but frames to it are lost.
    cluster.lose = Box::new(move |frame| frame.to == at);
    let first = cluster.submit_seq(at, session, 1, create("/mine-1")).expect("taken");
    let second = cluster.submit_seq(at, session, 2, create("/mine-1")).expect("taken");
    let plain = cluster.submit(at, plain(create("/plain")));
    cluster.settle();
    assert!(cluster.exists(leader, "/mine-1") && cluster.exists(leader, "/plain"));
    fill(&mut cluster, leader, "more", 100);
    // The third write is lost on its way, so the snapshot does not cover it.
    let third = cluster.submit_seq(at, session, 3, create("/mine-3")).expect("taken");
    cluster.lose = Box::new(move |frame| frame.from == at);
    cluster.settle();
    cluster.lose = Box::new(|_| false);
    cluster.run(20);
    assert!(matches!(cluster.reply(at, first), Ok(Outcome::Created { .. })));
    let exists = cluster.reply(at, second).expect_err("the second time it exists");
    assert!(matches!(exists, RequestError::Op(crate::base::op::OpError::NodeExists { .. })));
    let plain = cluster.reply(at, plain).expect_err("nobody knows");
    assert_eq!(plain, RequestError::Unknown(Unknown::SnapshotInstalled));
    assert!(matches!(cluster.reply(at, third), Ok(Outcome::Created { .. })));
    // The watch delivered every transaction in the snapshot once, in order.
    let mut zxids: Vec<Zxid> = Vec::new();
    for output in &cluster.outputs[&at] {
        match output {
            Output::Events { watch: it, zxid, .. } if *it == watch => zxids.push(*zxid),
            _ => {}
        }
    }
    assert!(zxids.windows(2).all(|pair| pair[0] < pair[1]));
    assert_eq!(zxids.len(), 103, "mine-1, plain, 100 more, mine-3");
}

#[test]
fn reads_and_later_writes_follow_the_events_of_an_installed_snapshot() {
    let mut cluster = cluster();
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    // So many watches need more than one drain to catch up.
    let watches = 3_000;
    (0..watches).for_each(|_| drop(cluster.node(at).watch(watch_all(1_000)).expect("armed")));
    cluster.lose = Box::new(move |frame| frame.to == at);
    fill(&mut cluster, leader, "missed", 100);
    let consistency = Consistency::AtLeast(cluster.nodes[&leader].zxid());
    let read = Read { caller: Caller::Plain(Identities::none()), op: ReadOp::Barrier, consistency };
    let read = cluster.node(at).read(read).expect("taken");
    cluster.lose = Box::new(|_| false);
    while !cluster.exists(at, "/missed-99") {
        cluster.run(1);
    }
    let write = cluster.submit(at, plain(create("/later")));
    while cluster.answer(at, write).is_none() || cluster.nodes[&at].has_more() {
        cluster.settle();
        cluster.tick_all();
    }
    let is_event = |output: &&Output| matches!(output, Output::Events { .. });
    // Before each response, every watch must have delivered this many transactions.
    for (ticket, transactions) in [(read, 100), (write, 101)] {
        let answer = cluster.answer(at, ticket).expect("answered");
        let earlier = cluster.outputs[&at].iter().take_while(|it| !std::ptr::eq(*it, answer));
        assert_eq!(earlier.filter(is_event).count(), watches * transactions);
    }
}

/// The watches need more than one drain to catch up, and the replies must wait for them.
#[test]
fn replies_from_an_installed_snapshot_follow_the_earlier_events() {
    let limits = Limits { log_tail_bytes_max: 2_000, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    let at = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let ttl = Duration::from_secs(600);
    let busy = cluster.open_session(leader, 2, ttl).session;
    let session = cluster.open_session(at, 1, ttl).session;
    cluster.submit_seq(leader, busy, 1, create("/busy")).expect("taken");
    cluster.run(2);
    let watches: Vec<WatchId> =
        (0..3).map(|_| cluster.node(at).watch(watch_all(100_000)).expect("armed").id).collect();
    cluster.lose = Box::new(move |frame| frame.to == at);
    let first = cluster.submit_seq(at, session, 1, create("/mine")).expect("taken");
    let plain = cluster.submit(at, plain(create("/plain")));
    cluster.settle();
    for seq in 2..=7_000 {
        let path = crate::Path::new("/busy").expect("valid");
        let set = Op::Set { path, data: Bytes::new(), version: None };
        cluster.submit_seq(leader, busy, seq, set.into()).expect("taken");
    }
    cluster.settle();
    let second = cluster.submit_seq(at, session, 2, create("/mine-2")).expect("taken");
    cluster.lose = Box::new(move |frame| frame.from == at);
    cluster.settle();
    cluster.lose = Box::new(|_| false);
    cluster.run(40);
    let outputs = &cluster.outputs[&at];
    let place = |wanted: &dyn Fn(&Output) -> bool| outputs.iter().position(wanted);
    let replied =
        |ticket| place(&|it| matches!(it, Output::Reply { ticket: its, .. } if *its == ticket));
    let zxid = |ticket| match &outputs[replied(ticket).expect("answered")] {
        Output::Reply { zxid, .. } => *zxid,
        other => panic!("{other:?}"),
    };
    for watch in watches {
        // Each pair below has a request, and the zxid up to which all events must precede its
        // reply. `second` is the first write after the snapshot, so its own event precedes its
        // reply too.
        let installed = zxid(second).before();
        for (ticket, until) in [(first, installed), (plain, installed), (second, zxid(second))] {
            let late = outputs.iter().rposition(|it| match it {
                Output::Events { watch: its, zxid: at, .. } => *its == watch && *at <= until,
                _ => false,
            });
            assert!(replied(ticket) > late, "{:?} before {late:?}", replied(ticket));
        }
        let count = |it: &&Output| matches!(it, Output::Events { watch: its, .. } if *its == watch);
        // The events are those of 6,999 sets and three creations.
        assert_eq!(outputs.iter().filter(count).count(), 7_002);
    }
    assert!(cluster.reply(at, first).is_ok() && cluster.reply(at, second).is_ok());
    let unknown = Err(RequestError::Unknown(Unknown::SnapshotInstalled));
    assert_eq!(cluster.reply(at, plain), unknown);
}

/// If an attach request has taken effect, sending it again would get it refused, as if another
/// client had attached.
#[test]
fn an_attach_request_is_sent_again_only_if_the_installed_snapshot_lacks_its_epoch() {
    for has_arrived in [false, true] {
        let mut cluster = cluster();
        let leader = cluster.leader().expect("elected");
        let at = follower(&cluster);
        let session = cluster.open_session(leader, 1, Duration::from_secs(600)).session;
        cluster.lose = Box::new(move |frame| frame.to == at || (frame.from == at && !has_arrived));
        let ticket = cluster.submit(at, attach(session, Secret::from_bytes([1; 16]), 2));
        cluster.settle();
        cluster.submit(leader, overflow_log());
        cluster.settle();
        cluster.lose = Box::new(|_| false);
        // This is enough for the transfer, and less than the 10 ticks after which the request would
        // be resent anyway.
        cluster.run(9);

        let Some(Output::Session { result, .. }) = cluster.answer(at, ticket) else {
            panic!("no response");
        };
        let unknown = RequestError::Unknown(Unknown::SnapshotInstalled);
        let expected = if has_arrived { Err(unknown) } else { Ok(2) };
        assert_eq!(result.clone().map(|attachment| attachment.epoch), expected);
    }
}

#[test]
fn a_session_that_expired_meanwhile_answers_unknown() {
    let mut cluster = cluster();
    let leader = cluster.leader().expect("elected");
    let at = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let session = cluster.open_session(at, 1, Duration::from_secs(2)).session;
    cluster.lose = Box::new(move |frame| frame.to == at);
    let ticket = cluster.submit_seq(at, session, 1, create("/mine")).expect("taken");
    // The TTL of 40 ticks passes twice.
    cluster.run(80);
    fill(&mut cluster, leader, "more", 100);
    assert_eq!(cluster.nodes[&leader].status().sessions, 0);
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    let error = cluster.reply(at, ticket).expect_err("the session has ended");
    assert!(error.outcome_unknown(), "{error}");
}

/// A member installs a state in which a session moved elsewhere long ago. The session's old watch
/// must not deliver the events after the move.
#[test]
fn a_watch_of_a_moved_session_delivers_nothing_after_the_move() {
    let mut cluster = cluster();
    let leader = cluster.leader().expect("elected");
    let at = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let session = cluster.open_session(at, 1, Duration::from_secs(600)).session;
    let mine = Watch { caller: Caller::Session(session), ..watch_all(10_000) };
    let mine = cluster.node(at).watch(mine).expect("armed").id;
    let other = cluster.node(at).watch(watch_all(10_000)).expect("armed").id;
    cluster.lose = Box::new(move |frame| frame.to == at || frame.from == at);
    let secret = Secret::from_bytes([1; 16]);
    let moved = cluster.submit(leader, attach(session, secret, 2));
    cluster.settle();
    assert!(cluster.answer(leader, moved).is_some());
    fill(&mut cluster, leader, "more", 100);
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    let told = |watch| {
        let of = |it: &&Output| matches!(it, Output::Events { watch: its, .. } if *its == watch);
        cluster.outputs[&at].iter().filter(of).count()
    };
    assert_eq!((told(mine), told(other)), (0, 100));
    let ended = Output::WatchEnded { watch: mine, cause: WatchEnd::Detached };
    assert!(cluster.outputs[&at].contains(&ended));
}

#[test]
fn a_local_snapshot_shortens_the_log_and_restores_the_state() {
    let limits = Limits { snapshot_log_bytes: 4_000, ..small() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    let session = cluster.open_session(leader, 1, Duration::from_secs(600));
    fill(&mut cluster, leader, "n", 200);
    cluster.run(100);
    for disk in cluster.disks.values() {
        let (index, ..) = disk.snapshot.as_ref().expect("a snapshot");
        assert!(*index > 100, "{index}");
        assert!(disk.entries.len() < 150, "{}", disk.entries.len());
    }
    for member in 1..=3 {
        cluster.restart(id(member));
    }
    cluster.elect();
    cluster.run(5);
    assert!(cluster.exists(id(1), "/n-199"));
    assert_eq!(cluster.nodes[&id(1)].status().sessions, 1);
    assert_eq!(session.epoch, 1);
    cluster.assert_agreement();
}

/// With a fixed threshold, a large state would be rewritten after every few entries.
#[test]
#[ignore = "slow"]
fn the_log_grows_by_as_much_as_the_last_snapshot_had_before_the_next() {
    let limits = Limits { snapshot_log_bytes: 1_024, history_count_max: 1, ..small() };
    let mut cluster = Cluster::with_limits(1, limits);
    let only = cluster.elect();
    // Creates a znode, lets any due snapshot finish, and returns the size of the last snapshot.
    let write = |cluster: &mut Cluster, path: String| {
        cluster.write(only, create(&path)).expect("written");
        cluster.run(60);
        cluster.nodes[&only].log.schedule.snapshot_bytes
    };
    // Grow the state until its snapshot has 20 kB, far more than `snapshot_log_bytes`.
    let large = (0..1_000).find(|n| write(&mut cluster, format!("/{n:0>200}")) > 20_000);
    let bytes = cluster.nodes[&only].log.schedule.snapshot_bytes;
    cluster.restart(only);
    cluster.elect();
    assert_eq!(
        cluster.nodes[&only].log.schedule.snapshot_bytes, bytes,
        "it knows it from its disk"
    );
    let before = cluster.nodes[&only].log.snapshot_index;
    for n in 0..50 {
        write(&mut cluster, format!("/n{n:0>50}"));
    }
    assert_eq!(cluster.nodes[&only].log.snapshot_index, before, "5,000 bytes after {large:?}");
    // The log must grow by about 15 kB more before the next snapshot, which takes over 40 of the
    // long paths.
    let more = (0..1_000).find(|n| write(&mut cluster, format!("/m{n:0>200}")) > bytes);
    assert!(cluster.nodes[&only].log.snapshot_index > before && more > Some(40), "{more:?}");
}

/// A snapshot is written while the state changes, but contains the state at its index.
///
/// Storage rule S10.
#[test]
#[ignore = "slow"]
fn a_snapshot_has_the_digest_of_the_state_at_its_index() {
    let limits = Limits { snapshot_log_bytes: 1_024, history_count_max: 16, ..small() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    let member = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let mut digests = BTreeMap::new();
    let mut snapshots = BTreeSet::new();
    for n in 0..1_000 {
        cluster.write(leader, create(&format!("/n{n}"))).expect("written");
        // Ticks advance a snapshot, and pass only after every second write.
        cluster.run(3 * (n % 2));
        let node = &cluster.nodes[&member];
        digests.insert(node.log.applied, node.namespace.freeze().digest());
        let Some((index, _, chunks)) = &cluster.disks[&member].snapshot else { continue };
        if snapshots.insert(*index) && digests.contains_key(index) {
            let mut decoder = crate::core::namespace::Decoder::new(ClusterId::named("test"));
            chunks.iter().for_each(|chunk| decoder.feed(chunk.clone()).expect("well formed"));
            let (restored, ..) = decoder.finish().expect("whole");
            assert_eq!(restored.freeze().digest(), digests[index], "at {index}");
        }
    }
    let seen = snapshots.iter().filter(|index| digests.contains_key(index)).count();
    assert!(seen > 3, "{seen} of {} snapshots were compared", snapshots.len());
}

/// The applied state is stored only in snapshots, so every replay of the log must give the same
/// state.
///
/// Storage rule S6.
#[test]
fn a_log_that_is_replayed_twice_gives_the_same_state() {
    let mut cluster = cluster();
    let leader = cluster.leader().expect("elected");
    let member = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    let session = cluster.open_session(leader, 1, Duration::from_secs(60)).session;
    for seq in 1..=50 {
        let txn = create_as("/s-", CreateMode::PersistentSequential);
        cluster.submit_seq(leader, session, seq, txn).expect("taken");
    }
    cluster.settle();
    for _ in 0..2 {
        cluster.restart(member);
        cluster.run(5);
        cluster.assert_agreement();
    }
    let page = cluster.nodes[&member].view().list(&List::of(crate::Path::root()));
    assert_eq!(page.expect("the root").children.len(), 50, "each once");
}

#[test]
fn a_membership_change_that_an_installed_snapshot_may_cover_has_an_unknown_outcome() {
    let mut cluster = cluster();
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    cluster.run(3);
    cluster.lose = Box::new(move |frame| frame.to == at);
    let ticket = cluster.submit(at, Request::AddLearner(id(4)));
    cluster.run(2);
    cluster.submit(leader, overflow_log());
    cluster.settle();
    cluster.lose = Box::new(|_| false);
    cluster.run(9);

    assert!(cluster.nodes[&at].status().members.contains_key(&id(4)));
    let unknown = RequestError::Unknown(Unknown::SnapshotInstalled);
    assert_eq!(cluster.changed(at, ticket), Some(Err(unknown)));
}
