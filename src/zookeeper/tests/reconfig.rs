//! Adding, promoting and removing members with `reconfig`.
//!
//! The members talk over an in-memory network, so the addresses of the servers are never dialled. A
//! `config_id` of -1 matches any version of the configuration.
#![expect(clippy::disallowed_types, reason = "the clients of a listener have sockets")]

use std::{net::TcpStream, thread, time::Duration};

use testkit::wait::{self, DEADLINE};

use super::listener::{
    ask, connect, dial, driver, host_on, listener, member, receive, send, settle,
};
use crate::{
    ClusterId, Config,
    base::id::NodeId,
    core::{
        node::{MemberEntry, Message},
        wire::{Body, Frame},
    },
    driver::{Driver, Inbox, MemoryNetwork, MemoryTransport, Transport},
    zookeeper::{record::*, *},
};

fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("not 0")
}

/// Returns options with the superuser `super:test`, under which a change times out after
/// `change_max`.
fn options(change_max: Duration) -> ListenerOptions {
    let mut options = ListenerOptions::default();
    options.connection.super_digest = Some("super:D/InIHSb7yEEbrWz8b9l71RjZJU=".into());
    // A change may take at most a third of the longest session timeout.
    options.connection.timeout_max = 3 * change_max;
    options
}

/// Starts member 1 as a cluster of its own. Returns it, its listener, and a superuser's connection.
fn alone(switchboard: &MemoryNetwork, change_max: Duration) -> (Driver, Listener, TcpStream) {
    let config = Config::founding(ClusterId::named("zk"), id(1), [id(1)]);
    let config = config.found_at_once(true).build().expect("valid");
    let driver = member(switchboard, config);
    let mut options = options(change_max);
    // Member 1 has the peer port 1 and the client port 3. It has no election port, so the
    // configuration shows 0: `server.1=a:1:0:participant;a:3`.
    options.servers.insert(id(1), ServerAddress::new("a:1").client("a:3"));
    let listener = listener(&driver, options);
    settle(&driver);
    let mut socket = dial(listener.local_addr());
    connect(&mut socket);
    prove(&mut socket);
    assert!(read(&mut socket).starts_with("server.1="));
    (driver, listener, socket)
}

/// Authenticates the connection as the superuser.
pub(super) fn prove(socket: &mut TcpStream) {
    let auth = AuthPacket { kind: 0, scheme: "digest", auth: Some(b"super:test") };
    assert_eq!(answer(socket, &Request::Auth(auth)), Ok(String::new()));
}

/// Sends `request`. Returns the data in the response as text, which is empty if it has none, or the
/// error code.
pub(super) fn answer(socket: &mut TcpStream, request: &Request<'_>) -> Result<String, i32> {
    let mut packet = Vec::new();
    request.encode(5, &mut packet);
    send(socket, &packet);
    let packet = receive(socket);
    let (header, response) = Response::decode(Some(request.op()), &packet).expect("valid");
    match response {
        _ if header.err != 0 => Err(header.err),
        Response::Node(node) => {
            let text = String::from_utf8(node.data.unwrap_or_default().to_vec());
            let text = text.expect("a text");
            assert_eq!(node.stat.data_length as usize, text.len());
            Ok(text)
        }
        _ => Ok(String::new()),
    }
}

/// Adds the servers in `joining`, and removes the ids in `leaving`. Returns the new configuration.
fn reconfig(socket: &mut TcpStream, joining: &str, leaving: &str) -> Result<String, i32> {
    let (members, config_id) = ("", -1);
    answer(socket, &Request::Reconfig(ReconfigRequest { joining, leaving, members, config_id }))
}

/// Returns the configuration, as the text of `/zookeeper/config`.
fn read(socket: &mut TcpStream) -> String {
    let config = WatchedRequest { path: "/zookeeper/config", watch: false };
    answer(socket, &Request::GetData(config)).expect("all may read it")
}

/// Returns the id of each member, and whether it is a voter.
fn members(driver: &Driver) -> Vec<(u64, bool)> {
    let status = driver.client().status().wait().expect("it runs");
    let told = |(id, member): (&NodeId, &MemberEntry)| (id.as_u64(), member.voter);
    status.members.iter().map(told).collect()
}

#[test]
fn a_client_adds_members_and_removes_them_also_the_one_that_leads() {
    let switchboard = MemoryNetwork::new();
    let (first, at, mut socket) = alone(&switchboard, DEADLINE);
    let joins = |n| Config::joining(ClusterId::named("zk"), id(n)).build().expect("valid");
    let second = member(&switchboard, joins(2));
    let line = "server.2=b:11:12:participant;b:13";
    let text = reconfig(&mut socket, line, "").expect("it can catch up");
    assert!(text.contains(&format!("{line}\nversion=")), "{text}");
    assert_eq!(members(&first), [(1, true), (2, true)]);
    assert_eq!(read(&mut socket), text);
    // The listener reports the address, so that the application can tell its transport.
    wait::until("the new address", || {
        at.servers().get(&id(2)).is_some_and(|server| server.peer == "b:11")
    });
    // A request with the whole membership, which must name the current version.
    let third = member(&switchboard, joins(3));
    let all = "server.1=a:1:0;a:3\nserver.2=b:11:12;b:13,server.3=c:21:22:observer;23";
    let version = text.rsplit_once('=').expect("it ends with it").1;
    let version = i64::from_str_radix(version, 16).expect("hexadecimal");
    for (config_id, expected) in [(version + 1, Err(-103)), (version, Ok(()))] {
        let bulk = ReconfigRequest { joining: "", leaving: "", members: all, config_id };
        let said = answer(&mut socket, &Request::Reconfig(bulk));
        assert_eq!(said.as_ref().map(|_| ()).map_err(|it| *it), expected);
        let listed = "server.3=c:21:22:observer;0.0.0.0:23\n";
        assert!(said.is_err() || said.is_ok_and(|it| it.contains(listed)));
    }
    // Member 1 is the leader, and also the server that gets the request.
    let text = reconfig(&mut socket, "", "1").expect("another one leads then");
    assert!(!text.contains("server.1=") && text.contains("server.2=b:11:12:participant"), "{text}");
    wait::until("both know of the removal", || {
        members(&second) == [(2, true), (3, false)] && members(&third).len() == 2
    });
}

/// The transport of member 2, which stops hearing the leader when it first asks for a change.
struct DeafAfterRequest {
    transport: MemoryTransport,
    /// The network, until the first request takes it, so that a healed link is not cut again.
    network_to_cut: Option<MemoryNetwork>,
}

impl Transport for DeafAfterRequest {
    fn send(&mut self, message: Message) {
        let frame = Frame::decode(&message.bytes, usize::MAX);
        let asks_for_change = matches!(frame, Ok(Frame { body: Body::ChangeAsk(_), .. }));
        if let Some(network) = self.network_to_cut.take_if(|_| asks_for_change) {
            network.cut_one_way(id(1), id(2));
        }
        self.transport.send(message);
    }

    fn flush(&mut self) {
        self.transport.flush();
    }
}

/// The member never gets the entry that removes it, so it learns of its success only as it stops.
#[test]
#[expect(clippy::disallowed_methods, reason = "the client blocks while the network heals")]
fn a_client_that_removes_its_own_server_gets_the_result_before_the_connection_closes() {
    let network = MemoryNetwork::new();
    let (leader, _leader_listener, mut leader_socket) = alone(&network, DEADLINE);
    let inbox = Inbox::new();
    let transport = DeafAfterRequest {
        transport: network.connect(id(2), inbox.clone()),
        network_to_cut: Some(network.clone()),
    };
    let config = Config::joining(ClusterId::named("zk"), id(2)).build().expect("valid");
    let observer = Driver::spawn(host_on(transport, inbox, config)).expect("there are threads");
    reconfig(&mut leader_socket, "server.2=b:1:2:observer;3", "").expect("it is added");
    settle(&observer);
    let observer_listener = listener(&observer, options(DEADLINE));
    let mut socket = dial(observer_listener.local_addr());
    connect(&mut socket);
    prove(&mut socket);
    wait::until("the observer has caught up", || read(&mut socket).contains("server.2="));

    let request = thread::spawn(move || reconfig(&mut socket, "", "2"));
    wait::until("the removal", || members(&leader) == [(1, true)]);
    network.heal();

    let result = request.join().expect("the client gets a response");
    let text = result.expect("the server is removed");
    assert!(text.contains("server.1=") && !text.contains("server.2="), "{text}");
}

#[test]
fn the_leader_is_removed_whichever_other_voter_is_down() {
    // The voter that is down, and whether the leader knows that before the request.
    for (down, is_noticed) in [(2, true), (4, true), (4, false)] {
        let switchboard = MemoryNetwork::new();
        let (first, _listener, mut socket) = alone(&switchboard, DEADLINE);
        let mut others = Vec::new();
        for n in 2..=4 {
            let joins = Config::joining(ClusterId::named("zk"), id(n)).build().expect("valid");
            others.push((n, member(&switchboard, joins)));
            reconfig(&mut socket, &format!("server.{n}=host{n}:1:2;3"), "").expect("it catches up");
        }
        if is_noticed {
            others.retain(|(n, _)| *n != down);
            wait::until("the leader misses it", || {
                !first.client().status().wait().expect("it runs").synced.contains(&id(down))
            });
        } else {
            // The leader tries to hand over to this voter first, and must not wait for it forever.
            switchboard.isolate(id(down));
        }
        let text = reconfig(&mut socket, "", "1").expect("two of three voters remain");
        assert!(!text.contains("server.1="), "{text}");
    }
}

#[test]
fn a_reconfig_that_cannot_be_changes_nothing() {
    let (driver, at, mut socket) = alone(&MemoryNetwork::new(), Duration::from_secs(2));
    let observer = "server.9=b:1:2:observer;3";
    // In order: no server line, no client port, no election port, the peer address of member 1, the
    // demotion of the only voter, a repeated id, an invalid id, and the removal of the only voter.
    for (joining, leaving) in [
        ("some thing", ""),
        ("server.9=b:1:2:observer", ""),
        ("server.9=b:1;3", ""),
        ("server.9=a:1:2:observer;3", ""),
        ("server.1=a:1:2:observer;3", ""),
        ("server.9=b:1:2;3,server.9=c:1:2;3", ""),
        ("", "x"),
        ("", "1"),
    ] {
        assert_eq!(reconfig(&mut socket, joining, leaving), Err(-8), "{joining} {leaving}");
    }
    let mut stranger = dial(at.local_addr());
    connect(&mut stranger);
    assert_eq!(reconfig(&mut stranger, observer, ""), Err(-102));
    // The request is parsed before the permission is checked.
    assert_eq!(reconfig(&mut stranger, "some thing", ""), Err(-8), "it is read first");
    assert_eq!(members(&driver), [(1, true)]);
    // No member 9 runs, so it never catches up, and stays a learner.
    assert_eq!(reconfig(&mut socket, "server.9=b:1:2;3", ""), Err(-13));
    assert_eq!(members(&driver), [(1, true), (9, false)]);
    // There is no member 77.
    let text = reconfig(&mut socket, "", "9,77").expect("who is not there is no mistake");
    assert!(text.starts_with("server.1=a:1:0:participant;a:3\nversion="), "{text}");
    assert_eq!(reconfig(&mut socket, observer, ""), Err(-8), "ids are never used again");
    // A client with write permission on the configuration znode need not be the superuser.
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    let open = SetAclRequest { path: "/zookeeper/config", acl, version: -1 };
    assert_eq!(answer(&mut socket, &Request::SetAcl(open)), Ok(String::new()));
    assert!(reconfig(&mut stranger, "server.10=b:1:2:observer;3", "").is_ok());
}

#[test]
fn the_forms_that_the_shell_of_zookeeper_sends_are_accepted() {
    let (driver, _listener, mut socket) = alone(&MemoryNetwork::new(), DEADLINE);
    let text = reconfig(&mut socket, "2=b:1:2:observer;3", "").expect("the prefix is optional");
    assert!(text.contains("server.2=b:1:2:observer"), "{text}");
    let file = "server.1=a:1:0:participant;a:3\nserver.3=c:1:2:observer;0.0.0.0:3\nversion=0";
    let request = ReconfigRequest { joining: "", leaving: "", members: file, config_id: -1 };
    answer(&mut socket, &Request::Reconfig(request)).expect("the version is ignored");
    assert_eq!(members(&driver), [(1, true), (3, false)]);
}

#[test]
fn only_a_server_that_does_not_run_gets_another_address() {
    let (_driver, _listener, mut socket) = alone(&MemoryNetwork::new(), Duration::from_secs(1));
    let before = read(&mut socket);
    // Member 1 runs, and these change its client port, its peer port and its host.
    for line in ["server.1=a:1:0;a:4", "server.1=a:2:0;a:3", "server.1=z:1:0;a:3"] {
        assert_eq!(reconfig(&mut socket, line, ""), Err(-8), "{line}");
    }
    assert_eq!(read(&mut socket), before);
    // The peer and client ports stay the same. Only the election port changes, which is allowed
    // because a member does not listen on it.
    reconfig(&mut socket, "server.1=a:1:7;3", "").expect("it listens there");
    for line in ["server.2=typo:1:2:observer;b:3", "server.2=b:5:2:observer;b:6"] {
        assert!(reconfig(&mut socket, line, "").expect("it has never run").contains(line));
    }
}

#[test]
fn a_restored_cluster_does_not_use_the_addresses_in_its_backup() {
    let (old, _listener, mut socket) = alone(&MemoryNetwork::new(), DEADLINE);
    reconfig(&mut socket, "server.2=production:1:2:observer;3", "").expect("it is added");
    let backup = old.client().image().wait().expect("it runs").chunks().collect::<Vec<_>>();
    let config = Config::restoring(ClusterId::named("zk"), id(1), [id(1)], backup);
    let new = member(&MemoryNetwork::new(), config.found_at_once(true).build().expect("valid"));
    settle(&new);
    new.client().add_learner(id(2)).wait().expect("it is added");
    let mut options = options(DEADLINE);
    options.servers.insert(id(1), ServerAddress::new("drill:1"));
    let listener = listener(&new, options);
    let found =
        wait::until_some("addresses", || Some(listener.servers()).filter(|it| !it.is_empty()));
    assert_eq!(found, [(id(1), ServerAddress::new("drill:1"))].into());
}

#[test]
fn servers_on_different_hosts_may_have_the_same_client_port() {
    let (_driver, _listener, mut socket) = alone(&MemoryNetwork::new(), DEADLINE);
    let mut n = 1;
    let mut add = |client: &str| {
        n += 1;
        reconfig(&mut socket, &format!("server.{n}=host{n}:1:2:observer;{client}"), "").map(drop)
    };
    for client in ["2181", "[::]:2181", "127.0.0.1:2181", "localhost:2181"] {
        assert_eq!([add(client), add(client)], [Ok(()); 2], "{client}");
    }
    // The addresses above exist on every host. This one names a host, and is that of member 1.
    assert_eq!(add("a:3"), Err(ErrorCode::BadArguments.number()));
}

/// The test does not wait for the system znodes. Their creation must neither be missed by a
/// client's first read, nor use up a sequence number of the root.
#[test]
fn the_first_requests_see_the_configuration_and_get_the_number_0() {
    let switchboard = MemoryNetwork::new();
    let config = Config::founding(ClusterId::named("zk"), id(1), [id(1)]);
    let driver = member(&switchboard, config.found_at_once(true).build().expect("valid"));
    wait::until("a leader", || driver.client().status().wait().expect("it runs").leader.is_some());
    let mut options = options(DEADLINE);
    options.servers.insert(id(1), ServerAddress::new("a:1"));
    let listener = listener(&driver, options);
    let mut socket = dial(listener.local_addr());
    connect(&mut socket);
    assert!(read(&mut socket).starts_with("server.1=a:1"));
    assert_eq!(listener.monitor().check_ready(), Ok(()));
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    let create = CreateRequest { path: "/n-", data: None, acl, flags: 2 };
    let mut packet = Vec::new();
    let created = ask(&mut socket, &Request::Create(OpCode::Create, create), &mut packet);
    assert_eq!(created, Response::Path(PathRecord { path: "/n-0000000000" }));
}

#[test]
fn a_listener_that_knows_the_address_of_no_member_becomes_ready() {
    let driver = driver();
    let mut options = options(DEADLINE);
    options.servers.insert(id(9), ServerAddress::new("stranger:1"));
    let listener = listener(&driver, options);
    wait::until("it is ready", || listener.monitor().check_ready().is_ok());
}

#[test]
fn mntr_shows_the_role_of_each_server_and_only_the_leader_counts_followers() {
    let switchboard = MemoryNetwork::new();
    let (_first, leader, mut socket) = alone(&switchboard, DEADLINE);
    let mntr = |listener: &Listener| super::words::word(listener.local_addr(), "mntr");
    assert!(!mntr(&leader).contains("zk_peer_state"), "a single server has no ensemble");

    let config = Config::joining(ClusterId::named("zk"), id(2)).build().expect("valid");
    let second = member(&switchboard, config);
    reconfig(&mut socket, "server.2=b:11:12:observer;b:13", "").expect("it can catch up");
    let observer = listener(&second, options(DEADLINE));
    wait::until("the leader counts the observer", || {
        let text = mntr(&leader);
        text.contains("zk_synced_observers\t1\n") && text.contains("zk_synced_followers\t0\n")
    });
    wait::until("the observer serves", || mntr(&observer).contains("zk_peer_state\tobserving"));
    assert!(!mntr(&observer).contains("zk_synced_followers"));
}
