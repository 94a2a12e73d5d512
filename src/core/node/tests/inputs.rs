//! Tests of the inputs of a node in each of its states, and of the limits on its requests.
//!
//! `set_withdrawn` simulates a node that is blocked by its disk.

use testkit::log::LogCapture;

use super::*;
use crate::{
    base::{
        flow::{Flow, Source},
        id::{Lineage, Zxid},
        op::Filter,
    },
    core::{consensus::Replication, wire::Body},
};

const TTL: Duration = Duration::from_secs(10);

fn barrier(caller: Caller, consistency: Consistency) -> Read {
    Read { caller, op: ReadOp::Barrier, consistency }
}

fn local_read() -> Read {
    barrier(Caller::world(), Consistency::Local)
}

fn watch_all() -> Watch {
    Watch::of(Filter::Subtree(crate::Path::root()), 10)
}

/// Returns a cluster of three, its leader and a follower.
fn elected() -> (Cluster, NodeId, NodeId) {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let other = follower(&cluster);
    (cluster, leader, other)
}

fn single(limits: Limits) -> Cluster {
    let mut cluster = Cluster::with_limits(1, limits);
    cluster.elect();
    cluster
}

/// Ticks one member, and does not drain it. Returns whether the tick has taken place.
fn tick(cluster: &mut Cluster, at: NodeId) -> bool {
    cluster.now += TICK;
    let now = Now { mono: cluster.now, wall_ms: 0 };
    let node = cluster.node(at);
    let before = node.clock.tick;
    node.tick(now).unwrap();
    node.clock.tick > before
}

/// Returns how the leader sends entries to `peer`. Raft changes from `Replicate` to `Probe` when it
/// is told that the peer is unreachable.
fn replication(node: &Node, peer: NodeId) -> Replication {
    node.consensus.progress(peer).expect("a member").replication
}

#[test]
fn a_tick_waits_until_every_input_is_drained() {
    type Input = fn(&mut Node, NodeId, WatchId);
    let (mut cluster, leader, peer) = elected();
    let watch = cluster.node(leader).watch(watch_all()).unwrap().id;
    let inputs: [(&str, Input); 8] = [
        ("read", |node, _, _| assert!(node.read(local_read()).is_ok())),
        ("watch", |node, _, _| assert!(node.watch(watch_all()).is_ok())),
        ("credit", |node, _, watch| node.credit(watch, 1)),
        ("progress", |node, _, watch| node.progress(watch)),
        ("campaign", |node, _, _| node.campaign()),
        ("unreachable", |node, peer, _| node.unreachable(peer)),
        ("disconnected", |node, peer, _| node.disconnected(peer)),
        ("transfer_leader", |node, peer, _| node.transfer_leader(peer).unwrap()),
    ];
    for (name, input) in inputs {
        cluster.settle();
        input(cluster.node(leader), peer, watch);
        let before = cluster.node(leader).clock.tick;
        assert!(!tick(&mut cluster, leader), "{name}");
        cluster.drain(leader);
        assert_eq!(cluster.node(leader).clock.tick, before + 1, "{name}");
    }
}

/// The node holds back the write of an entry so that the response to a read can leave first. Raft
/// must not change until that write has been handed out.
#[test]
fn raft_gets_no_input_while_a_write_is_held_back() {
    let (mut cluster, leader, peer) = elected();
    let node = cluster.node(leader);
    node.read(local_read()).unwrap();
    node.submit(plain(create("/a"))).unwrap();
    let ready = node.ready().unwrap();
    assert!(!ready.outputs.is_empty() && ready.write.is_none(), "the response goes first");

    assert_eq!(node.transfer_leader(peer), Err(Misuse::NotDrained.into()));
    node.unreachable(peer);
    assert_eq!(replication(node, peer), Replication::Replicate);
    // Even without new input, the held write alone makes the tick wait.
    node.drain.is_due = false;
    assert!(!tick(&mut cluster, leader));

    cluster.drain(leader);
    cluster.node(leader).unreachable(peer);
    assert_eq!(replication(cluster.node(leader), peer), Replication::Probe);
}

#[test]
fn only_a_running_member_of_a_cluster_campaigns_on_request() {
    let mut unfounded = Cluster::new(3);
    unfounded.node(id(1)).campaign();
    assert_eq!(unfounded.node(id(1)).consensus.role(), crate::core::consensus::RaftRole::Follower);

    let (mut cluster, _, at) = elected();
    let node = cluster.node(at);
    node.set_withdrawn(true);
    node.campaign();
    assert_eq!(node.status().role, Role::Follower, "it is blocked");
    node.set_withdrawn(false);
    node.campaign();
    assert_eq!(node.status().role, Role::PreCandidate);
}

#[test]
fn a_stopped_node_ends_its_requests_and_ignores_or_refuses_all_input() {
    let (mut cluster, leader, at) = elected();
    let session = cluster.open_session(at, 1, TTL).session;
    let write = cluster.submit_seq(at, session, 1, create("/a")).unwrap();
    let watch = cluster.node(at).watch(watch_all()).unwrap().id;
    cluster.node(at).disk_failed("input/output error");
    cluster.drain(at);
    assert_eq!(cluster.reply(at, write), Err(RequestError::Unknown(Unknown::NodeEnded)));
    let ended = Output::WatchEnded { watch, cause: WatchEnd::NodeEnded };
    assert!(cluster.outputs[&at].contains(&ended));

    let node = cluster.node(at);
    let stopped = node.status();
    assert_eq!((stopped.pending, stopped.watches), (0, 0));
    let refusals = [
        node.read(local_read()).err(),
        node.watch(watch_all()).err(),
        node.view_of(&Caller::world()).err(),
        node.past_of(&Caller::world()).err(),
        node.transfer_leader(at).err(),
    ];
    for refusal in refusals {
        assert!(matches!(refusal, Some(SubmitError::Ended(_))), "{refusal:?}");
    }
    node.campaign();
    node.unreachable(leader);
    node.disconnected(leader);
    // In these three election timeouts, a running node would campaign.
    for _ in 0..30 {
        assert!(!tick(&mut cluster, at));
    }
    assert!(cluster.node(at).ready().is_none());
    assert_eq!(cluster.node(at).status(), stopped);
}

#[test]
fn a_transfer_fails_on_a_leader_that_has_just_stepped_down() {
    let (mut cluster, leader, peer) = elected();
    // No frame is delivered, so the leader loses its quorum.
    for _ in 0..100 {
        assert!(tick(&mut cluster, leader));
        if cluster.node(leader).consensus.leader().is_none() {
            break;
        }
        cluster.drain(leader);
    }
    // Raft has stepped down, but the node learns of that only in its next drain. It reports Raft's
    // refusal of the transfer as `UnderWay`.
    let refused = cluster.node(leader).transfer_leader(peer);
    assert_eq!(refused, Err(SubmitError::Membership(MembershipError::UnderWay)));
}

#[test]
fn a_stopping_leader_attempts_one_transfer() {
    let (mut cluster, leader, other) = elected();
    cluster.run(2);
    assert!(!cluster.node(other).hand_over(), "it is not the leader");
    cluster.node(leader).set_withdrawn(true);
    assert!(!cluster.node(leader).hand_over(), "it is blocked");
    cluster.node(leader).set_withdrawn(false);

    // This is raft's `MsgTimeoutNow`, which tells the target to campaign. Without it the transfer
    // times out.
    let timeout_now = 14;
    cluster.lose = Box::new(
        move |frame| matches!(&frame.body, Body::Raft(message) if message.kind == timeout_now),
    );
    assert!(cluster.node(leader).hand_over());
    assert!(cluster.node(leader).consensus.is_transferring());
    // The transfer times out well within these ticks, and the next call must not start another.
    cluster.run(22);
    // `hand_over` is the transfer before a shutdown. It returns whether the member still leads, and
    // has a successor.
    assert!(cluster.node(leader).hand_over());
    assert!(!cluster.node(leader).consensus.is_transferring(), "it would hold up writes again");
}

#[test]
fn the_time_allowed_for_a_transfer_follows_the_last_read_round() {
    let (mut cluster, leader, _) = elected();
    cluster.node(leader).read(barrier(Caller::world(), Consistency::Linearizable)).unwrap();
    cluster.drain(leader);
    // The round takes two ticks, and a transfer is allowed three such round trips.
    for _ in 0..2 {
        assert!(tick(&mut cluster, leader));
        cluster.drain(leader);
    }
    cluster.settle();
    assert_eq!(cluster.node(leader).transfer_time(), 3 * 2 * TICK);
}

#[test]
fn the_status_explains_each_change_of_leader() {
    /// Deposes the leader, which is the first member given. Returns a member that knows the cause.
    type Depose = fn(&mut Cluster, NodeId, NodeId) -> NodeId;
    // Each case has a text that the explanation must contain.
    let cases: [(&str, Depose); 5] = [
        ("on request", |cluster, leader, other| {
            cluster.node(leader).transfer_leader(other).unwrap();
            leader
        }),
        ("this member is stopping", |cluster, leader, _| {
            assert!(cluster.node(leader).hand_over());
            leader
        }),
        ("disk is full", |cluster, leader, other| {
            cluster.node(leader).set_disk(DiskUse { is_full: true, ..DiskUse::default() });
            cluster.node(leader).transfer_leader(other).unwrap();
            leader
        }),
        ("had not run", |cluster, leader, other| {
            // The tick is over half an election timeout late, so the leader records a pause of its
            // process.
            cluster.now += 6 * TICK;
            cluster.run(1);
            cluster.node(leader).transfer_leader(other).unwrap();
            leader
        }),
        ("connection has closed", |cluster, leader, other| {
            cluster.kill(leader);
            for node in cluster.nodes.values_mut() {
                node.disconnected(leader);
            }
            other
        }),
    ];
    for (text, depose) in cases {
        let (mut cluster, leader, other) = elected();
        let witness = depose(&mut cluster, leader, other);
        cluster.settle();
        let elections = cluster.node(witness).status().elections;
        assert!(elections.iter().any(|lost| lost.why.contains(text)), "{text}: {elections:?}");
    }
}

#[test]
fn the_time_before_a_node_was_opened_is_not_reported_as_its_pause() {
    let (mut cluster, leader, other) = elected();
    cluster.restart(other);
    cluster.run(5);
    cluster.node(leader).transfer_leader(other).unwrap();
    cluster.settle();
    let elections = cluster.node(other).status().elections;
    assert_eq!(elections.len(), 1);
    assert!(!elections[0].why.contains("had not run"), "{elections:?}");
}

#[test]
fn a_write_that_hangs_is_logged_and_requests_learn_how_long_it_has_blocked_the_node() {
    let mut cluster = single(Limits::default());
    let log = LogCapture::default();
    cluster.node(id(1)).config.logger = log.logger();
    cluster.submit(id(1), plain(create("/a")));
    // The token is kept but never confirmed. After an election timeout, the node is blocked.
    let _hung = cluster.node(id(1)).ready().unwrap().write.unwrap();
    for _ in 0..10 {
        while cluster.node(id(1)).ready().is_some() {}
        assert!(tick(&mut cluster, id(1)));
    }
    assert!(log.text().contains("a disk write has taken an election timeout"), "{}", log.text());
    // The wait counts from the first refused tick, so four of them make three intervals.
    for _ in 0..=3 {
        assert!(!tick(&mut cluster, id(1)));
    }
    assert_eq!(cluster.node(id(1)).blocked_error(), SubmitError::DiskHangs { waited: 3 * TICK });
}

#[test]
fn a_long_time_without_a_leader_is_logged_once() {
    let mut cluster = Cluster::new(3);
    cluster.kill(id(2));
    cluster.kill(id(3));
    let log = LogCapture::default();
    cluster.node(id(1)).config.logger = log.logger();
    // The warning is due after 20 election timeouts, which are 200 ticks.
    cluster.run(210);
    assert_eq!(log.text().matches("no leader is known").count(), 1, "{}", log.text());
}

#[test]
fn missing_pieces_of_a_frame_are_requested_after_the_same_time_whatever_the_tick_interval() {
    let mut pieces = Vec::new();
    let frame = Message::new(id(1), vec![7; 1_000].into());
    // Split the frame into pieces of 256 bytes, of which only the first will arrive. The 0 is the
    // sender's nonce, from which the ids of its split frames are derived.
    Fragments::new(Some(256), 0).send(frame, &mut pieces);
    // This is the number of ticks in the default interval of 50 ms.
    for ticks_per_default in [1, 5] {
        let mut cluster = single(Limits::default());
        let node = cluster.node(id(1));
        node.config.tick_interval = TICK / ticks_per_default;
        node.fragments.receive(id(2), pieces[0].bytes.clone(), &mut Vec::new()).unwrap();
        let mut ticks = 0;
        while cluster.network.is_empty() && ticks < 20 {
            cluster.now += TICK / ticks_per_default;
            cluster.tick_all();
            ticks += 1;
        }
        // Frames are checked every 50 ms, and a piece is requested at the second idle check.
        // The request therefore leaves after more than 50 ms, and at most 100 ms.
        assert!((ticks_per_default + 1..=2 * ticks_per_default).contains(&ticks), "{ticks}");
    }
}

#[test]
fn the_status_warns_of_a_certificate_that_is_due() {
    let mut cluster = single(Limits::default());
    let ends_at = Duration::from_secs(3_600);
    let expiry = CertificateExpiry { port: "member", ends_at, renew_by: Duration::ZERO };
    cluster.node(id(1)).set_certificates(vec![expiry]);
    assert_eq!(cluster.node(id(1)).status().own_warnings.len(), 1);
}

#[test]
fn reads_and_watches_are_refused_at_their_limits() {
    let mut cluster = single(Limits { pending_count_max: 2, watches_max: 2, ..Limits::default() });
    let node = cluster.node(id(1));
    for _ in 0..2 {
        node.read(local_read()).unwrap();
        node.watch(watch_all()).unwrap();
    }
    let full = |what| Some(SubmitError::Overloaded { what, max: 2 });
    assert_eq!(node.read(local_read()).err(), full("pending_count_max"));
    assert_eq!(node.watch(watch_all()).err(), full("watches_max"));
}

#[test]
fn watches_count_against_the_rate_limit_of_their_session() {
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(1)];
    // A session is allowed one operation per second, with a burst of two.
    cluster.session_rate = Some((1, 2));
    cluster.join(1);
    cluster.elect();
    let session = cluster.open_session(id(1), 1, TTL).session;
    let watch = Watch { caller: Caller::Session(session), ..watch_all() };
    for _ in 0..2 {
        cluster.node(id(1)).watch(watch.clone()).unwrap();
    }
    let refused = cluster.node(id(1)).watch(watch).err();
    assert!(matches!(refused, Some(SubmitError::RateLimited { .. })), "{refused:?}");
}

#[test]
fn a_node_is_crowded_once_reads_or_writes_take_more_than_half_of_its_capacity() {
    type Submit = fn(&mut Node) -> Result<Ticket, SubmitError>;
    let requests: [Submit; 2] =
        [|node| node.read(local_read()), |node| node.submit(plain(create("/a")))];
    for request in requests {
        let mut cluster = single(Limits { pending_count_max: 4, ..Limits::default() });
        let node = cluster.node(id(1));
        for is_crowded in [false, false, true] {
            request(node).unwrap();
            assert_eq!(node.is_crowded(), is_crowded);
        }
    }
}

#[test]
fn the_reserve_is_for_senders_that_hold_little() {
    // A flow may use the reserve while it has fewer than `pending_count_max` / 4,096 pending
    // requests. With this limit, a single pending request excludes it.
    let mut cluster = single(Limits { pending_count_max: 4_096, ..Limits::default() });
    let node = cluster.node(id(1));
    // `busy` is a remote client, to which `set_source` attributes the requests that follow. The
    // number passed to `has_reserve_for` is the size of a request.
    let busy = Source::Connection { queue: 1, number: 1 };
    let quiet = Flow::Sessionless(Source::Local);
    node.set_source(busy);
    node.submit(plain(create("/a"))).unwrap();
    assert!(!node.has_reserve_for(Flow::Sessionless(busy), 1));
    assert!(node.has_reserve_for(quiet, 1));

    for _ in 0..4_096 {
        node.read(local_read()).unwrap();
    }
    assert!(!node.has_reserve_for(quiet, 1), "its read would be refused");
}

/// A lineage identifies a cluster's history. A member has none before its cluster has formed.
#[test]
fn the_lineage_of_a_watch_counts_only_if_it_resumes_on_a_node_that_has_one() {
    let other = Some(Lineage::from_bytes([7; 16]));
    let from = Zxid::new(5);
    let resumed = Watch { lineage: other, from: Some(from), ..watch_all() };
    let mut cluster = Cluster::new(3);
    // No member has a lineage yet, so the watch is only too far ahead.
    let behind = SubmitError::Behind { from, applied: Zxid::ZERO };
    assert_eq!(cluster.node(id(1)).watch(resumed.clone()).err(), Some(behind));

    cluster.elect();
    // A zxid of another lineage names no position in this history, so it counts as compacted. The
    // last watch does not resume from a zxid, so its lineage is ignored.
    let compacted = SubmitError::Compacted { from, resume_at: cluster.node(id(1)).status().zxid };
    assert_eq!(cluster.node(id(1)).watch(resumed).err(), Some(compacted));
    assert!(cluster.node(id(1)).watch(Watch { lineage: other, ..watch_all() }).is_ok());
}
