//! Tests of when a leader proposes commands and time (docs/design/flow-control.md, "The slowest
//! member", and docs/design/sessions.md, "Replicated time").

use super::*;
use crate::core::wire::Body;

const TTL: Duration = Duration::from_secs(10);

/// Returns a write with a payload of that size.
fn set_root(bytes: usize) -> Txn {
    Op::Set { path: crate::Path::root(), data: vec![0; bytes].into(), version: None }.into()
}

fn last_index(cluster: &Cluster, at: NodeId) -> u64 {
    cluster.nodes[&at].consensus.last_index()
}

/// Returns the member's replicated clock.
fn clock(cluster: &Cluster, at: NodeId) -> Duration {
    Duration::from_micros(cluster.nodes[&at].namespace.clock_us())
}

/// Returns a cluster, its leader, and a follower that lacks an entry which fills its proposal
/// window. The leader waits 14 ticks of 50 ms for the acknowledgement: 300 ms, plus the time of
/// 500,000 bytes at 10 Mbit/s. With the request timeout of 20 ticks, that entry delays the next one
/// for two ticks (a tenth), and a backlog may be held up for four.
fn with_slow_follower() -> (Cluster, NodeId, NodeId) {
    let limits = Limits { request_ticks_max: 20, entry_bytes_max: 1 << 10, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    let slow = follower(&cluster);
    cluster.lose = Box::new(move |frame| frame.to == slow);
    cluster.write(leader, set_root(500_000)).unwrap();
    (cluster, leader, slow)
}

#[test]
fn a_write_waits_for_a_slow_follower_only_while_entries_are_streamed_to_it() {
    type Event = fn(&mut Node, NodeId);
    // Each case has an event on the leader, and whether the next write still waits.
    let cases: [(Event, bool); 3] = [
        (|_, _| {}, true),
        (|leader, slow| leader.disconnected(slow), false),
        (|leader, slow| leader.consensus.unreachable(slow), false),
    ];
    for (case, (event, waits)) in cases.into_iter().enumerate() {
        let (mut cluster, leader, slow) = with_slow_follower();
        event(cluster.node(leader), slow);
        let ticket = cluster.submit(leader, plain(create("/a")));
        cluster.run(1);
        assert_eq!(cluster.answer(leader, ticket).is_none(), waits, "case {case}");
    }
}

#[test]
fn a_slow_follower_holds_up_a_backlog_for_a_fifth_of_the_request_timeout() {
    let (mut cluster, leader, _) = with_slow_follower();
    // Each write needs an entry of its own, so several wait at once, which is a backlog.
    let tickets = [(); 8].map(|()| cluster.submit(leader, plain(set_root(40_000))));
    cluster.run(3);
    assert!(cluster.answer(leader, tickets[7]).is_none());
    cluster.run(5);
    assert!(cluster.reply(leader, tickets[7]).is_ok());
}

#[test]
fn time_without_a_backlog_does_not_end_the_wait_for_a_slow_follower() {
    let (mut cluster, leader, _) = with_slow_follower();
    // This is longer than the four ticks for which a backlog may be held up.
    cluster.run(6);
    cluster.write(leader, set_root(40_000)).unwrap();
    let ticket = cluster.submit(leader, plain(create("/a")));
    cluster.settle();
    assert!(cluster.answer(leader, ticket).is_none());
}

#[test]
fn a_leader_writes_no_more_entries_than_its_disk_has_room_for() {
    let limits = Limits { entry_bytes_max: 1 << 10, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    let at = cluster.elect();
    // While a session lives, the leader logs the time once in each renewal interval of 10 ticks.
    cluster.open_session(at, 1, TTL);
    let before = last_index(&cluster, at);
    let room = |bytes| DiskUse { log_room_bytes: Some(bytes), ..DiskUse::default() };
    // With room for one byte, no entry fits.
    cluster.node(at).set_disk(room(1));
    cluster.run(15);
    assert_eq!(last_index(&cluster, at), before, "not even the clock advances");

    cluster.node(at).set_disk(DiskUse::default());
    cluster.run(1);
    // Entries may take half of the room beyond a reserve of 16 KiB. That is 2,500 bytes here, or
    // two of the writes.
    cluster.node(at).set_disk(room((16 << 10) + 2 * 2_500));
    for _ in 0..5 {
        cluster.submit(at, plain(set_root(1_000)));
    }
    let (write, _token) = cluster.node(at).ready().unwrap().write.unwrap();
    assert_eq!(write.entries.len(), 2);
}

#[test]
fn a_command_stays_unsent_while_the_buffer_of_its_leader_is_full() {
    let pending_bytes_max = 2 << 20;
    let limits = Limits { pending_bytes_max, request_ticks_max: 5, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    let at = cluster.elect();
    let node = cluster.node(at);
    node.set_disk(DiskUse { log_room_bytes: Some(1), ..DiskUse::default() });
    // Fill the leader's buffer, which the full disk keeps from being proposed.
    node.leadership.as_mut().unwrap().push(vec![0; pending_bytes_max].into());
    let ticket = cluster.submit(at, plain(create("/a")));
    cluster.run(5);
    assert_eq!(cluster.reply(at, ticket), Err(RequestError::NoLeader), "it had no effect");
}

fn with_short_uncommitted_log() -> (Cluster, NodeId) {
    let limits =
        Limits { uncommitted_bytes_max: 4_096, entry_bytes_max: 1_024, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    (cluster, leader)
}

#[test]
fn the_clock_waits_while_the_uncommitted_log_has_no_room_for_a_renewal() {
    let (mut cluster, leader) = with_short_uncommitted_log();
    cluster.open_session(leader, 1, TTL);
    // This is raft's `MsgAppendResponse`. Heartbeats still pass, so the leader stays and commits
    // nothing.
    let append_response = 4;
    cluster.lose = Box::new(
        move |frame| matches!(&frame.body, Body::Raft(message) if message.kind == append_response),
    );
    // This leaves less room than the 1,024 bytes that an entry may take.
    cluster.submit(leader, plain(set_root(3_500)));
    cluster.settle();
    let before = last_index(&cluster, leader);
    // Two renewals, the periodic entries that advance the clock, would be due in this time.
    cluster.run(22);
    assert_eq!(last_index(&cluster, leader), before);
}

/// The commands fit into the uncommitted log, but their entry, which adds bytes of its own, does
/// not.
#[test]
fn the_commands_of_a_refused_entry_are_proposed_again() {
    let (mut cluster, leader) = with_short_uncommitted_log();
    cluster.submit(leader, plain(set_root(2_000)));
    cluster.drain(leader);
    let before = last_index(&cluster, leader);
    // Size the next command so that it exactly fills the rest of the uncommitted log.
    let room = 4_096 - cluster.disks[&leader].entries.last().unwrap().data.len();

    // This copy of the next command only measures its encoding. It has the next ticket.
    let origin = cluster.node(leader).origin_id(Ticket(2));
    let command = Command::PlainTxn { origin, identities: Identities::none(), txn: set_root(room) };
    let overhead = command.encode().len() - room;
    let ticket = cluster.submit(leader, plain(set_root(room - overhead)));
    cluster.drain(leader);
    assert_eq!(last_index(&cluster, leader), before);
    cluster.settle();
    assert!(cluster.reply(leader, ticket).is_ok());
}

#[test]
fn a_write_follows_all_the_time_before_it_although_one_entry_cannot_carry_that_much() {
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(1)];
    cluster.configure = |_, builder| builder.renewal_interval(20 * TICK);
    cluster.join(1);
    let at = cluster.elect();
    cluster.run(1);
    cluster.open_session(at, 1, TTL);
    let opened_at = clock(&cluster, at);
    let before = last_index(&cluster, at);
    // One entry advances the clock by at most an election timeout, which is 10 ticks.
    cluster.run(15);
    assert_eq!(last_index(&cluster, at), before, "no renewal is due");
    cluster.write(at, create("/a")).unwrap();
    assert_eq!(clock(&cluster, at) - opened_at, 15 * TICK);
}

#[test]
fn a_stall_of_a_host_counts_for_the_clock_and_postpones_expiries() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    // Only a node that a `Host` drives counts more than one tick of a gap against leases.
    cluster.node(at).set_hosted();
    cluster.run(12);
    cluster.open_session(at, 1, 40 * TICK);
    let opened_at = clock(&cluster, at);
    cluster.run(25);

    // The host stalls, so that the next tick covers 20 and the TTL of 40 ticks has passed.
    cluster.now += 19 * TICK;
    cluster.run(1);
    assert_eq!(clock(&cluster, at) - opened_at, 45 * TICK);
    assert_eq!(cluster.node(at).status().sessions, 1, "its keep-alive may be about to arrive");
    // The stall postpones expiries for two election timeouts, which are 20 ticks.
    cluster.run(22);
    assert_eq!(cluster.node(at).status().sessions, 0);
}

/// Makes `node` regard its link to `peer` as congested. It sends a frame in pieces of 8,000 bytes,
/// of which the peer gets only one, and requests the others.
fn congest(node: &mut Node, peer: NodeId) {
    // The arguments are the size limit of the transport, and an arbitrary nonce for frame ids.
    let mut receiver = Fragments::new(None, 0);
    let mut pieces = Vec::new();
    node.fragments = Fragments::new(Some(8_000), 0);
    node.fragments.send(Message::new(peer, vec![7; 200_000].into()), &mut pieces);
    let mut requests = Vec::new();
    receiver.receive(node.config.id, pieces[0].bytes.clone(), &mut requests).unwrap();
    // In this time the receiver requests the missing pieces. It would drop the frame at 40 ticks.
    for _ in 0..30 {
        receiver.tick(&mut requests);
    }
    for request in requests {
        node.fragments.receive(peer, request.bytes, &mut Vec::new()).unwrap();
    }
    assert!(node.fragments.congested().eq([peer]));
}

#[test]
fn a_large_probe_is_not_repeated_for_each_heartbeat_on_a_congested_link() {
    let is_large = |bytes: &&Bytes| bytes.len() > 5_000;
    for is_congested in [false, true] {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        let peer = follower(&cluster);
        if is_congested {
            congest(cluster.node(leader), peer);
        }
        cluster.lose = Box::new(move |frame| {
            frame.to == peer
                && matches!(&frame.body, Body::Raft(message) if !message.entries.is_empty())
        });
        cluster.run(1);
        // Raft now *probes* the peer: it sends one append, and repeats it for each heartbeat
        // response.
        cluster.node(leader).unreachable(peer);
        cluster.write(leader, set_root(5_000)).unwrap();
        cluster.keeps_sent_frames = true;
        cluster.run(8);
        let copies = cluster.sent.iter().filter(is_large).count();
        assert_eq!(copies == 0, is_congested, "{copies} copies");
    }
}
