//! Tests of the requests, responses and events of a connection, in a `World`.

use std::time::Duration;

use super::world::{World, create, delete, get, set};
use crate::{
    base::config::Limits,
    zookeeper::{record::*, *},
};

#[test]
fn pipelined_requests_are_answered_in_order_each_seeing_those_before_it() {
    let mut world = World::new();
    let (id, _) = world.connect();
    let requests = [
        create("/a", 0),
        get("/a", false),
        Request::Ping,
        set("/a", 0),
        Request::Sync(PathRecord { path: "/a" }),
        get("/a", false),
        delete("/a"),
        get("/a", false),
        create("/b/c", 0),
        set("relative", 0),
        Request::Exists(WatchedRequest { path: "/a", watch: false }),
    ];
    for request in &requests {
        world.send(id, request);
    }
    world.run(20);
    let mut errors = Vec::new();
    for _ in &requests {
        errors.push(world.clients[id].answer().0.err);
    }
    assert_eq!(errors, [0, 0, 0, 0, 0, 0, 0, -101, -101, -8, -101]);
}

/// The member refuses the oversized multi at once, but its response must keep its place in order.
#[test]
fn a_refusal_waits_for_the_answers_before_it() {
    let mut world = World::of(1, Limits { txn_ops_max: 128, ..Limits::default() });
    let (id, _) = world.connect();
    let check = Request::Check(VersionRequest { path: "/a", version: -1 });
    let requests = [create("/a", 0), Request::Multi(vec![check; 129]), set("/a", 0)];
    for request in &requests {
        world.send(id, request);
    }
    world.run(6);
    let errors = requests.each_ref().map(|_| world.clients[id].answer().0.err);
    assert_eq!(errors, [0, -8, 0]);
}

#[test]
fn sequence_numbers_count_all_children_and_a_closed_session_takes_its_nodes_along() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    for (path, flags, expected) in
        [("/q", 0, "/q"), ("/q/x", 1, "/q/x"), ("/q/n-", 3, "/q/n-0000000001")]
    {
        world.send(id, &create(path, flags));
        world.run(6);
        let (_, packet) = world.clients[id].answer();
        let (_, response) = Response::decode(Some(OpCode::Create), &packet.0).expect("valid");
        assert_eq!(response, Response::Path(PathRecord { path: expected }));
    }
    assert_eq!(world.ask(other, &get("/q/x", true)), 0);
    assert_eq!(world.ask(id, &Request::CloseSession), 0);
    assert!(world.clients[id].connection.is_over());
    assert_eq!(world.events(other), [(2, "/q/x".to_string())]);
    assert_eq!(world.ask(other, &get("/q/x", false)), -101);
}

#[test]
fn an_event_comes_once_and_before_the_answer_that_shows_it() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    assert_eq!(world.ask(id, &create("/w", 0)), 0);
    assert_eq!(world.ask(id, &get("/w", true)), 0);
    let children = WatchedRequest { path: "/w", watch: true };
    assert_eq!(world.ask(id, &Request::GetChildren(children)), 0);
    world.send(other, &set("/w", -1));
    world.send(id, &get("/w", false));
    world.run(6);
    world.send(id, &get("/w", false));
    world.run(6);
    // The event, whose xid is -1, must precede whichever of the two reads first shows the write.
    let mut seen = false;
    while let Some(packet) = world.clients[id].packet() {
        if i32::from_be_bytes(packet.0[..4].try_into().expect("4 bytes")) == -1 {
            assert!(!seen, "once");
            seen = true;
        } else {
            let (_, response) = Response::decode(Some(OpCode::GetData), &packet.0).expect("valid");
            let Response::Node(node) = response else { panic!("{response:?}") };
            assert!(seen || node.stat.version == 0);
        }
    }
    assert!(seen);
    // The loop above has already taken the responses of this client.
    world.clients[id].waits.clear();
    world.clients[other].answer();
    assert_eq!(world.ask(other, &set("/w", -1)), 0);
    assert!(world.events(id).is_empty(), "it fires once");
    // The watch on the data and the one on the children get a single event for the deletion.
    assert_eq!(world.ask(id, &get("/w", true)), 0);
    assert_eq!(world.ask(other, &delete("/w")), 0);
    assert_eq!(world.events(id), [(2, "/w".to_string())]);
}

#[test]
fn watches_that_stay_and_recursive_ones_tell_what_zookeepers_do() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    // The modes are 0 persistent and 1 persistent recursive.
    let add = |path, kind| Request::AddWatch(WatchRequest { path, kind });
    assert_eq!(world.ask(id, &add("/p", 0)), 0);
    assert_eq!(world.ask(id, &add("/r", 1)), 0);
    for request in
        [create("/p", 0), create("/p/c", 0), set("/p", -1), create("/r", 0), create("/r/c", 0)]
    {
        assert_eq!(world.ask(other, &request), 0);
    }
    let told = |list: &[(i32, &str)]| -> Vec<(i32, String)> {
        list.iter().map(|it| (it.0, it.1.to_string())).collect()
    };
    assert_eq!(world.events(id), told(&[(1, "/p"), (4, "/p"), (3, "/p"), (1, "/r"), (1, "/r/c")]));
    // These requests have other numbers: 3 any watch, 4 persistent and 5 persistent recursive.
    let removed = |path, kind| Request::RemoveWatches(WatchRequest { path, kind });
    let has = |path, kind| Request::CheckWatches(WatchRequest { path, kind });
    assert_eq!(world.ask(id, &has("/p", 4)), 0);
    assert_eq!(world.ask(id, &removed("/p", 3)), 0);
    assert_eq!(world.ask(id, &removed("/p", 3)), -121);
    assert_eq!(world.ask(id, &has("/p", 4)), -121);
    for unknown in [add("/p", 2), has("/p", 6), removed("/p", 0)] {
        assert_eq!(world.ask(id, &unknown), -5, "{unknown:?}");
    }
    assert_eq!(world.ask(id, &removed("/r", 5)), 0);
    assert_eq!(world.ask(other, &set("/r", -1)), 0);
    assert!(world.events(id).is_empty());
}

#[test]
fn watches_of_an_earlier_connection_tell_what_was_missed() {
    let mut world = World::new();
    let (id, _) = world.connect();
    for path in ["/same", "/set", "/gone", "/kids"] {
        assert_eq!(world.ask(id, &create(path, 0)), 0);
    }
    world.send(id, &get("/same", false));
    world.run(4);
    let zxid = world.clients[id].answer().0.zxid;
    for request in [set("/set", -1), delete("/gone"), create("/kids/x", 0), create("/new", 0)] {
        assert_eq!(world.ask(id, &request), 0);
    }
    // A client sends this after a reconnect, with the last zxid that it has seen.
    let again = Request::SetWatches(SetWatchesRequest {
        relative_zxid: zxid,
        data: vec!["/same", "/set", "/gone"],
        exist: vec!["/new", "/none"],
        child: vec!["/kids", "/same"],
    });
    world.send(id, &again);
    world.run(4);
    let mut told = Vec::new();
    for _ in 0..4 {
        let packet = world.clients[id].packet().expect("an event");
        let (header, response) = Response::decode(None, &packet.0).expect("before the answer");
        // The events have no zxid. The client counts the changes as seen only with the response.
        assert_eq!(header.zxid, -1, "all of it is seen with the answer");
        let Response::Event(event) = response else { panic!("{response:?}") };
        told.push((event.kind, event.path.to_string()));
    }
    let expected = [(3, "/set"), (2, "/gone"), (1, "/new"), (4, "/kids")];
    assert_eq!(told, expected.map(|it| (it.0, it.1.to_string())));
    assert!(world.clients[id].answer().0.zxid >= zxid + 4);
    world.send(id, &create("/none", 0));
    world.run(4);
    let packet = world.clients[id].packet().expect("it was armed, and tells before the answer");
    let (event, _) = Response::decode(None, &packet.0).expect("an event");
    assert!(event.zxid > zxid + 4);
    assert_eq!(world.clients[id].answer().0.err, 0);
}

#[test]
fn a_multi_is_all_or_none_and_says_which_part_failed() {
    let mut world = World::of(1, Limits { txn_ops_max: 128, ..Limits::default() });
    let (id, _) = world.connect();
    let check = |path, version| Request::Check(VersionRequest { path, version });
    let errors = |world: &mut World, parts: Vec<Request<'_>>| -> Vec<i32> {
        world.send(id, &Request::Multi(parts));
        world.run(6);
        let (header, packet) = world.clients[id].answer();
        assert_eq!(header.err, 0);
        let (_, response) = Response::decode(Some(OpCode::Multi), &packet.0).expect("valid");
        let Response::Multi(parts) = response else { panic!("{response:?}") };
        let code = |part: &PartResponse<'_>| match part {
            PartResponse::Failed(code) => *code,
            PartResponse::Done(..) => 0,
        };
        parts.iter().map(code).collect()
    };
    let done = errors(&mut world, vec![create("/m", 0), check("/m", 0), set("/m", 0)]);
    assert_eq!(done, [0, 0, 0]);
    let parts = vec![create("/n", 0), check("/m", 9), create("/o", 0)];
    assert_eq!(errors(&mut world, parts), [0, -103, -2]);
    assert_eq!(errors(&mut world, vec![check("/none", -1), create("/o", 0)]), [-101, -2]);
    let parts = vec![create("/n", 0), create("relative", 0), create("/o", 0)];
    assert_eq!(errors(&mut world, parts), [0, -8, -2], "a part that cannot be");
    let parts = vec![create("/none/n", 0), create("relative", 0)];
    assert_eq!(errors(&mut world, parts), [-101, -2], "the first one is to blame");
    assert!(errors(&mut world, vec![]).is_empty());
    assert_eq!(world.ask(id, &get("/n", false)), -101);
    assert_eq!(world.ask(id, &check("/m", 1)), 0);
    assert_eq!(world.ask(id, &check("/m", 0)), -103);
    assert_eq!(world.ask(id, &check("/none", 0)), -101);
    // A check of a version takes two operations, for existence and version, so 64 fill the limit.
    // A multi far above the limit fails in the same way.
    for (parts, error) in [(64, 0), (65, -8), (4_096, -8)] {
        let multi = Request::Multi(vec![check("/m", 1); parts]);
        assert_eq!(world.ask(id, &multi), error, "{parts} parts");
    }
    assert_eq!(world.ask(id, &check("/m", 1)), 0, "the connection stays");
}

#[test]
fn rights_are_those_of_who_has_proved_who_it_is() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    let auth = |scheme, auth| Request::Auth(AuthPacket { kind: 0, scheme, auth: Some(auth) });
    let acl = |scheme, name| vec![AclEntry { perms: 31, id: Id { scheme, id: name } }];
    let make = |path, acl| {
        Request::Create(OpCode::Create, CreateRequest { path, data: None, acl, flags: 0 })
    };
    // The scheme `auth` stands for the identities with which the client has authenticated. The
    // scheme `none` does not exist.
    assert_eq!(world.ask(id, &make("/mine", acl("auth", ""))), -114, "nobody has proved anything");
    assert_eq!(world.ask(id, &make("/mine", vec![])), -114);
    assert_eq!(world.ask(id, &make("/mine", acl("none", ""))), -114);
    assert_eq!(world.ask(id, &auth("digest", b"ann:pw")), 0);
    assert_eq!(world.ask(id, &make("/mine", acl("auth", ""))), 0);
    assert_eq!(world.ask(other, &get("/mine", false)), -102);
    assert_eq!(world.ask(other, &set("/mine", -1)), -102);
    assert_eq!(world.ask(id, &get("/mine", true)), 0, "a watch outlives the next proof");
    // This is the password of the `World`'s superuser.
    assert_eq!(world.ask(other, &auth("digest", b"super:test")), 0);
    assert_eq!(world.ask(other, &set("/mine", -1)), 0);
    assert_eq!(world.events(id), [(3, "/mine".to_string())]);
    world.send(id, &Request::GetAcl(PathRecord { path: "/mine" }));
    world.run(4);
    let (_, packet) = world.clients[id].answer();
    let (_, response) = Response::decode(Some(OpCode::GetAcl), &packet.0).expect("valid");
    let Response::Acl(list) = response else { panic!("{response:?}") };
    // `echo -n ann:pw | openssl dgst -sha1 -binary | base64`
    assert_eq!(list.acl[0].id, Id { scheme: "digest", id: "ann:RYbu6l5aZwqon8VWmkcGvezdzfc=" });
    assert_eq!(world.ask(other, &auth("none", b"")), -115);
    assert!(world.clients[other].connection.is_over(), "who fails is gone");
}

#[test]
fn a_session_is_had_back_with_its_password_alone() {
    let mut world = World::new();
    let (id, session) = world.connect();
    assert_eq!(world.ask(id, &create("/e", 1)), 0);
    let secret = [id as u8 + 7; 16];
    let connected = |world: &mut World, session, password: &[u8]| {
        let id = world.dial(session, Some(password));
        let packet = world.clients[id].packet().expect("it is answered");
        let response = ConnectResponse::decode(&packet.0).expect("valid");
        (id, response.session, response.timeout)
    };
    // A refused handshake is answered with session 0 and timeout 0, which means "expired".
    let (wrong, none, timeout) = connected(&mut world, session, &[0; 16]);
    assert_eq!((none, timeout), (0, 0), "told at once");
    assert!(world.clients[wrong].connection.is_over());
    assert_eq!(connected(&mut world, session + 9, &secret).1, 0, "never opened");
    assert_eq!(connected(&mut world, -5, &secret).1, 0);
    let (next, same, timeout) = connected(&mut world, session, &secret);
    assert_eq!((same, timeout), (session, 6_000));
    assert!(world.clients[id].connection.is_over(), "it is the other connection's now");
    assert_eq!(world.ask(next, &delete("/e")), 0);
    assert_eq!(world.ask(next, &Request::CloseSession), 0);
    assert_eq!(connected(&mut world, session, &secret).1, 0, "a closed one is gone");
}

/// Authentication attaches a session anew. On the old connection, it must not take the session
/// back, or the write that follows it there could overwrite a later one from the new connection.
#[test]
fn auth_on_the_previous_connection_does_not_take_a_resumed_session_back() {
    let mut world = World::new();
    let (old, session) = world.connect();
    assert_eq!(world.ask(old, &create("/a", 0)), 0);
    // The member handles nothing until it has the requests of both connections.
    world.crashed = true;
    let new = world.dial(session, Some(&[old as u8 + 7; 16]));
    let auth = AuthPacket { kind: 0, scheme: "digest", auth: Some(b"ann:pw") };
    world.send(old, &Request::Auth(auth));
    world.send(old, &delete("/a"));
    world.crashed = false;
    world.run(12);

    assert!(world.clients[old].packet().is_none(), "neither request is answered");
    assert!(world.clients[old].connection.is_over());
    let packet = world.clients[new].packet().expect("it is answered");
    assert_eq!(ConnectResponse::decode(&packet.0).expect("valid").session, session);
    assert_eq!(world.ask(new, &get("/a", false)), 0);
}

/// Java's Netty transport sends requests without waiting for the response to its handshake.
#[test]
fn writes_behind_a_handshake_are_applied_unless_the_client_has_abandoned_it() {
    let mut world = World::new();
    let (first, session) = world.connect();
    assert_eq!(world.ask(first, &create("/a", 0)), 0);
    let secret = [first as u8 + 7; 16];
    let resume_and_send = |world: &mut World, request: &Request<'_>| {
        world.crashed = true;
        let id = world.dial(session, Some(&secret));
        world.send(id, request);
        world.crashed = false;
        id
    };

    let patient = resume_and_send(&mut world, &set("/a", 0));
    world.run(12);
    world.clients[patient].packet().expect("the handshake is answered");
    assert_eq!(world.clients[patient].answer().0.err, 0);

    let abandoned = resume_and_send(&mut world, &delete("/a"));
    let connection = &mut world.clients[abandoned].connection;
    assert!(connection.wants_input(), "the end of the input must be read");
    connection.hang_up();
    world.run(12);
    assert!(world.clients[abandoned].connection.is_over());
    let (other, _) = world.connect();
    assert_eq!(world.ask(other, &set("/a", 1)), 0, "it was set once, and not deleted");
}

#[test]
fn a_handshake_that_arrives_with_its_end_leaves_the_session_where_it_is() {
    let mut world = World::new();
    let (id, session) = world.connect();
    let abandoned = world.send_handshake(0, session, Some(&[id as u8 + 7; 16]));
    world.clients[abandoned].connection.hang_up();
    world.run(12);
    assert!(!world.clients[id].connection.is_over());
    assert_eq!(world.ask(id, &create("/a", 0)), 0);
}

/// The client may have seen a state on another member that this one has not reached yet.
#[test]
fn a_client_that_has_seen_more_than_the_member_is_not_served() {
    let mut world = World::new();
    let (id, session) = world.connect();
    assert_eq!(world.ask(id, &create("/a", 0)), 0);
    let secret = [id as u8 + 7; 16];
    let seen = i64::try_from(world.host.node().zxid().as_u64()).expect("few");
    for (session, password) in [(0, [0; 16]), (session, secret)] {
        let ahead = world.dial_having_seen(seen + 1, session, Some(&password));
        assert!(world.clients[ahead].packet().is_none(), "it is told nothing");
        assert!(world.clients[ahead].connection.is_over());
        assert_eq!(world.ask(id, &get("/a", false)), 0, "and its session stays");
    }
    let level = world.dial_having_seen(seen, session, Some(&secret));
    let packet = world.clients[level].packet().expect("it is answered");
    assert_eq!(ConnectResponse::decode(&packet.0).map(|it| it.session), Ok(session));
}

/// A sync keeps its packet, here of 1 MB, until a quorum has answered.
#[test]
fn packets_that_wait_are_bounded_by_their_bytes() {
    let mut world = World::new();
    let (id, _) = world.connect();
    let path = format!("/{}", "x".repeat(1_000_000));
    let mut packet = Vec::new();
    Request::Sync(PathRecord { path: &path }).encode(5, &mut packet);
    let framed = [&u32::try_from(packet.len()).unwrap().to_be_bytes()[..], &packet].concat();
    let World { clients, watches, now, .. } = &mut world;
    let connection = &mut clients[id].connection;
    let mut fed = 0;
    while connection.wants_input() {
        connection.receive(&framed, watches, *now);
        fed += 1;
        assert!(fed < 20, "{} bytes", connection.held_bytes());
    }
    // The fifth packet exceeds the 4 MiB at which the connection stops processing requests.
    assert!(connection.pending() == 5 && connection.held_bytes() > 5_000_000, "{connection:?}");
    for _ in 0..fed {
        // The packets have bypassed `send`, which would have listed them.
        world.clients[id].waits.push_back((5, OpCode::Sync));
    }
    world.run(20);
    for _ in 0..fed {
        assert_eq!(world.clients[id].answer().0.err, 0, "and all are answered");
    }
    assert!(world.clients[id].connection.held_bytes() < 4_000_000);
}

#[test]
fn a_silent_client_is_let_go_and_its_session_ends_later() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    assert_eq!(world.ask(id, &create("/e", 1)), 0);
    let began = world.now;
    // The client `id` sends nothing more. Its znode must last for the timeout of 6 s.
    while world.now - began < Duration::from_millis(5_900) {
        assert_eq!(world.ask(other, &get("/e", false)), 0, "not before its time");
    }
    while world.now - began < Duration::from_secs(9) {
        assert_eq!(world.ask(other, &Request::Ping), 0);
    }
    assert!(world.clients[id].connection.is_over());
    assert_eq!(world.ask(other, &get("/e", false)), -101);
}

/// A request that cannot be decoded gets an error. An unknown operation or an impossible packet
/// length closes the connection.
#[test]
fn what_is_no_packet_ends_the_connection_and_what_cannot_be_read_is_answered() {
    let mut world = World::new();
    let (id, _) = world.connect();
    world.clients[id].waits.push_back((7, OpCode::Create));
    // Xid 7 and operation 1, a create, with a path that claims 9 bytes and has none.
    world.feed(id, &[0, 0, 0, 7, 0, 0, 0, 1, 0, 0, 0, 9]);
    world.run(2);
    assert_eq!(world.clients[id].answer().0.err, -5);
    // A multi within a multi.
    world.clients[id].waits.push_back((9, OpCode::Multi));
    world.feed(id, &[0, 0, 0, 9, 0, 0, 0, 14, 0, 0, 0, 14, 0, 0xff, 0xff, 0xff, 0xff]);
    world.run(2);
    assert_eq!(world.clients[id].answer().0.err, -5);
    let sasl = Request::Sasl(SaslRecord { token: None });
    world.send(id, &sasl);
    world.run(2);
    let (header, packet) = world.clients[id].answer();
    // The header has 16 bytes, and the length -1 is a null token.
    assert_eq!((header.err, &packet.0[16..]), (0, &[0xff; 4][..]), "no token: there is no SASL");
    world.clients[id].waits.push_back((8, OpCode::Create));
    // Xid 8 and the unknown operation 99.
    world.feed(id, &[0, 0, 0, 8, 0, 0, 0, 99]);
    world.run(2);
    assert_eq!(world.clients[id].answer().0.err, -6);
    assert!(world.clients[id].connection.is_over(), "as the server does");
    // A huge length, a negative one, and 1 MiB, which is just above the limit.
    for length in [[0x7f, 0xff, 0xff, 0xff], [0xff; 4], [0, 0x10, 0, 0]] {
        let (id, _) = world.connect();
        let World { clients, watches, now, .. } = &mut world;
        clients[id].connection.receive(&length, watches, *now);
        assert!(clients[id].connection.is_over());
    }
}
