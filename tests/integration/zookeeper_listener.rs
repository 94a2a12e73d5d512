//! A ZooKeeper listener, as the member's other clients see it.
//!
//! A listener reaches its member through a gateway, so the member lists each ZooKeeper connection
//! as a client of that kind. The test exceeds the listener's memory budget, `held_bytes_max`, with
//! timeouts so long that nothing else can close the connection.
#![expect(clippy::disallowed_types, reason = "the clients of a listener have sockets")]

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
};

use quorate::{
    internal::{ClientKind, zookeeper::ConnectRequest},
    member::TestCluster,
    zookeeper::{Listener, ListenerOptions},
};
use testkit::wait::{self, DEADLINE, NEVER};

#[test]
fn the_member_forgets_a_connection_that_is_closed_for_its_memory() {
    let cluster = TestCluster::start(1).wait().unwrap();
    let mut options = ListenerOptions::default();
    options.held_bytes_max = 10_000;
    options.connection.handshake_max = NEVER;
    options.connection.timeout_max = NEVER;
    let address = (Ipv4Addr::LOCALHOST, 0).into();
    let listener = Listener::spawn(cluster.member(0).client(), address, options).unwrap();

    let mut handshake = Vec::new();
    // This asks for a new session with the longest possible timeout.
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout: i32::MAX,
        session: 0,
        password: None,
        read_only: None,
    }
    .encode(&mut handshake);
    let mut socket = TcpStream::connect(listener.local_addr()).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket.write_all(&u32::try_from(handshake.len()).unwrap().to_be_bytes()).unwrap();
    socket.write_all(&handshake).unwrap();
    // The length prefix of the response is enough to show that the handshake is complete.
    socket.read_exact(&mut [0; 4]).expect("it has a session");

    let observer = cluster.connect().start().unwrap();
    let is_listed = || {
        let loads = quorate::internal::client_loads(&observer).wait().unwrap();
        loads.clients.iter().any(|client| client.kind == ClientKind::Gateway)
    };
    assert!(is_listed());
    // The packet announces 50,000 bytes. The listener must buffer the 20,000 that are sent, which
    // is twice its budget.
    socket.write_all(&[&50_000_u32.to_be_bytes()[..], &[0; 20_000]].concat()).unwrap();
    wait::until("the member has forgotten it", || !is_listed());
}
