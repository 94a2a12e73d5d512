//! Loss of quorum, exhausted capacity and oversized responses.
//!
//! 20 turns of a `World` are about a second. `world.others.clear()` cuts the clients' member off
//! from the two others.

use std::time::Duration;

use super::world::{World, create, get, open, set};
use crate::{
    base::config::Limits,
    zookeeper::{record::*, *},
};

/// A client believes that it holds its locks while it is connected, so a member without a quorum
/// must disconnect it before its session can expire.
#[test]
fn a_member_that_is_cut_off_lets_its_clients_go_before_their_sessions_end() {
    let mut world = World::of(3, Limits::default());
    let (id, _) = world.connect();
    assert_eq!(world.ask(id, &create("/lock", 1)), 0);
    for _ in 0..20 {
        assert_eq!(world.ask(id, &Request::Ping), 0);
    }
    assert!(!world.clients[id].connection.is_over(), "nobody is cut off");
    world.others.clear();
    let cut = world.now;
    while !world.clients[id].connection.is_over() {
        // The member disconnects the client when a sixth of the timeout is left. The bounds here
        // and below only require that this is late in the timeout, and before its end.
        assert!(world.now - cut < Duration::from_millis(5_900), "the session may have ended");
        world.send(id, &Request::Ping);
        world.run(2);
    }
    assert!(world.now - cut > Duration::from_secs(3), "a short outage cuts nobody off");
}

/// If the close were answered before it is committed, the client would believe that its ephemeral
/// znodes have been deleted, although they may last until the session times out.
#[test]
fn the_end_of_a_session_is_answered_only_when_it_has_ended() {
    let mut world = World::of(3, Limits::default());
    let (id, _) = world.connect();
    assert_eq!(world.ask(id, &create("/e", 1)), 0);
    world.others.clear();
    world.send(id, &Request::CloseSession);
    // These are 15 s, well beyond the session's timeout.
    world.run(300);
    assert!(world.clients[id].connection.is_over());
    assert!(world.clients[id].packet().is_none(), "nobody knows");
}

#[test]
fn what_the_node_has_no_room_for_waits_and_is_done_in_order() {
    let limits = Limits { pending_count_max: 16, ..Limits::default() };
    let mut world = World::of(1, limits);
    let clients: Vec<usize> = (0..3).map(|_| world.connect().0).collect();
    assert_eq!(world.ask(clients[0], &create("/n", 0)), 0);
    for _ in 0..50 {
        for &id in &clients {
            world.send(id, &set("/n", -1));
            world.send(id, &get("/n", false));
        }
    }
    world.run(100);
    for &id in &clients {
        let all: Vec<i32> = (0..100).map(|_| world.clients[id].answer().0.err).collect();
        assert_eq!(all, [0; 100]);
    }
    let exists = Request::Exists(WatchedRequest { path: "/n", watch: false });
    world.send(clients[0], &exists);
    world.run(4);
    let (_, packet) = world.clients[clients[0]].answer();
    let (_, response) = Response::decode(Some(OpCode::Exists), &packet.0).expect("valid");
    let Response::Stat(stat) = response else { panic!("{response:?}") };
    assert_eq!(stat.version, 150, "each was done once");
}

#[test]
fn writes_under_way_are_bounded_by_their_bytes() {
    let mut world = World::of(3, Limits::default());
    let (id, _) = world.connect();
    world.others.clear();
    let data = vec![7; 1_000_000];
    let request = SetDataRequest { path: "/", data: Some(&data), version: -1 };
    let mut sent = 0;
    while world.clients[id].connection.wants_input() {
        world.send(id, &Request::SetData(request.clone()));
        sent += 1;
        assert!(sent < 20, "{:?}", world.clients[id].connection);
    }
    // The connection stops processing requests at 4 MiB of pending ones.
    assert!(world.clients[id].connection.held_bytes() >= 4_000_000, "and they count");
}

/// One small packet may ask for a large znode thousands of times, so the response needs a limit.
#[test]
fn an_answer_has_a_greatest_length() {
    let mut world = World::new();
    let (id, _) = world.connect();
    let data = vec![7; 1_000_000];
    let acl = open();
    let large = CreateRequest { path: "/large", data: Some(&data), acl, flags: 0 };
    assert_eq!(world.ask(id, &Request::Create(OpCode::Create, large)), 0);
    // A response may have 64 MiB.
    assert_eq!(world.ask(id, &Request::MultiRead(vec![get("/large", false); 60])), 0);
    assert_eq!(world.ask(id, &Request::MultiRead(vec![get("/large", false); 70])), -5);
    assert_eq!(world.ask(id, &get("/large", false)), 0, "and it goes on");
}

/// A client that reads in bulk over a slow line: its pings come behind requests that have to wait.
#[test]
fn pings_are_heard_while_answers_wait() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    let data = vec![7; 1_000_000];
    let large = CreateRequest { path: "/large", data: Some(&data), acl: open(), flags: 0 };
    assert_eq!(world.ask(other, &Request::Create(OpCode::Create, large)), 0);
    assert_eq!(world.ask(id, &create("/lock", 1)), 0);
    world.clients[id].reads = false;
    let mut asked = 0;
    for second in 0..20 {
        assert!(world.clients[id].connection.wants_input(), "in second {second}");
        world.send(id, &get("/large", false));
        world.send(id, &Request::Ping);
        asked += 2;
        world.run(20);
        assert_eq!(world.ask(other, &get("/lock", false)), 0, "in second {second}");
    }
    world.clients[id].reads = true;
    world.run(40);
    for _ in 0..asked {
        assert_eq!(world.clients[id].answer().0.err, 0);
    }
}

/// When the connection no longer reads, the pings stay in the socket. That the client consumes
/// responses then shows that it is alive.
#[test]
fn a_client_that_is_not_read_lives_as_long_as_it_takes_answers() {
    let mut world = World::new();
    let (id, _) = world.connect();
    let data = vec![7; 10_000];
    let large = CreateRequest { path: "/large", data: Some(&data), acl: open(), flags: 0 };
    assert_eq!(world.ask(id, &Request::Create(OpCode::Create, large)), 0);
    world.clients[id].reads = false;
    // The first round fills the connection's output, and the second its input.
    for _ in 0..2 {
        while world.clients[id].connection.wants_input() {
            world.send(id, &get("/large", false));
        }
        world.run(20);
    }
    // The client reads 1,000 bytes per second.
    let took = |world: &mut World| {
        world.run(20);
        let World { clients, watches, now, .. } = world;
        clients[id].connection.sent(1_000, watches, *now);
    };
    for second in 0..20 {
        took(&mut world);
        assert!(!world.clients[id].connection.is_over(), "in second {second}");
    }
    // Seven seconds, which is more than the timeout.
    world.run(140);
    assert!(world.clients[id].connection.is_over(), "now it takes nothing");
}

/// The C client sends the close of its session, and closes the socket without waiting.
#[test]
fn what_came_before_the_end_of_a_connection_is_done() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    assert_eq!(world.ask(other, &create("/n", 0)), 0);
    assert_eq!(world.ask(id, &create("/lock", 1)), 0);
    for _ in 0..1_500 {
        world.send(id, &set("/n", -1));
    }
    world.send(id, &Request::CloseSession);
    world.clients[id].connection.hang_up();
    world.run(40);
    assert!(world.clients[id].connection.is_over());
    assert_eq!(world.ask(other, &get("/lock", false)), -101);
    // The version shows that all 1,500 writes were applied.
    assert_eq!(world.ask(other, &set("/n", 1_500)), 0);
}

/// A session that expired early would hand its lock to another client while the holder still counts
/// on it.
#[test]
#[ignore = "slow"]
fn a_session_lives_for_its_time_out_after_the_last_word_though_its_member_crashes() {
    // The crash comes at each phase of the interval between keep-alives.
    for turns in 20..40 {
        let mut world = World::of(3, Limits::default());
        let (id, _) = world.connect();
        assert_eq!(world.ask(id, &create("/lock", 1)), 0);
        for _ in 0..turns {
            world.send(id, &get("/lock", false));
            world.run(1);
        }
        let last = world.now;
        world.crashed = true;
        let lock = "/lock".parse().expect("valid");
        while world.others[0].node().view().stat(&lock).is_ok_and(|stat| stat.is_some()) {
            world.run(1);
        }
        let lived = world.now - last;
        assert!(lived >= Duration::from_secs(6), "after {turns} turns only {lived:?}");
        // This bound is generous. It includes the election of a new leader.
        assert!(lived < Duration::from_secs(10), "{lived:?}");
    }
}

/// A client that waited here would use up the time in which it can resume its session elsewhere.
#[test]
fn a_member_without_a_leader_sends_clients_away_at_once() {
    let mut world = World::of(3, Limits::default());
    let (_, session) = world.connect();
    world.others.clear();
    // This client connects before the member notices that it has lost its leader.
    let waits = world.dial(0, Some(&[0; 16]));
    world.run(50);
    assert!(world.clients[waits].connection.is_over(), "the leader was lost meanwhile");
    for session in [0, session] {
        // The password is that of the first client's session.
        let late = world.dial(session, Some(&[7; 16]));
        assert!(world.clients[late].connection.is_over());
        assert!(world.clients[late].packet().is_none(), "its session may live on");
    }
}

/// Apache ZooKeeper limits the operations of a multi, the znodes of a session and the length of a
/// path only by the length of a packet.
#[test]
#[ignore = "slow"]
fn a_packet_may_have_thousands_of_operations_and_a_session_as_many_nodes() {
    let mut world = World::new();
    let (id, _) = world.connect();
    let paths: Vec<String> = (0..12_000).map(|number| format!("/n{number}")).collect();
    for half in paths.chunks(6_000) {
        let parts = half.iter().map(|path| create(path, 1)).collect();
        assert_eq!(world.ask(id, &Request::Multi(parts)), 0);
    }
    let long = format!("/{}", "x".repeat(60_000));
    assert_eq!(world.ask(id, &create(&long, 0)), 0);
    assert_eq!(world.ask(id, &get(&long, false)), 0);
    world.send(id, &Request::CloseSession);
    world.run(20);
    let (next, _) = world.connect();
    assert_eq!(world.ask(next, &get("/n11999", false)), -101);
}

/// The caller supplies the time, so no value of it may cause an overflow.
#[test]
fn a_clock_at_its_end_ends_no_more_than_a_session() {
    let mut world = World::new();
    let (id, _) = world.connect();
    let World { clients, watches, .. } = &mut world;
    let connection = &mut clients[id].connection;
    let mut ping = Vec::new();
    // The protocol fixes the xid of a ping at -2.
    Request::Ping.encode(-2, &mut ping);
    let length = u32::try_from(ping.len()).expect("short").to_be_bytes();
    // Adding the session's timeout to this time would overflow.
    let late = Duration::MAX - Duration::from_secs(3);
    connection.receive(&[&length[..], &ping].concat(), watches, late);
    connection.tick(late);
    connection.tick(Duration::MAX);
    assert!(connection.is_over(), "nobody has renewed it");
}
