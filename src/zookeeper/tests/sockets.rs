//! The listener's sockets: its addresses, its limits, and the orderly end of a connection.
#![expect(clippy::disallowed_types, reason = "the clients of a listener have sockets")]

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream},
};

use bytes::Bytes;
use testkit::wait::{self, NEVER};

use super::{
    listener::{
        ask, connect, dial, driver, is_closed, listener, patient, receive, resume_and_ping, settle,
        stalled, try_session,
    },
    words::word,
};
use crate::{
    Path,
    base::op::{Op, Txn},
    zookeeper::*,
};

/// A socket on the IPv6 wildcard also accepts IPv4, so an IPv4 address with the same port needs no
/// socket of its own.
#[test]
fn the_ipv6_wildcard_replaces_only_addresses_with_its_own_port() {
    let driver = driver();
    let own_port = testkit::ports::socket_address();
    let addresses = [(Ipv6Addr::UNSPECIFIED, 0).into(), (Ipv4Addr::LOCALHOST, 0).into(), own_port];
    let options = ListenerOptions { allows_anonymous_clients: true, ..patient() };
    let listener = Listener::spawn_on(driver.client(), &addresses, options).unwrap();
    let shared_port = SocketAddr::from((Ipv4Addr::LOCALHOST, listener.local_addr().port()));
    for address in [shared_port, own_port] {
        assert_eq!(word(address, "ruok"), "imok");
    }
}

#[test]
fn a_plaintext_port_beyond_loopback_is_refused_by_default() {
    let driver = driver();
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    for open in ["0.0.0.0:0", "[::]:0", "[::ffff:0.0.0.0]:0"] {
        let open: SocketAddr = open.parse().unwrap();
        let error = Listener::spawn_on(driver.client(), &[loopback, open], patient()).unwrap_err();
        assert!(matches!(error, ListenerError::AnonymousClients { address } if address == open));
        assert!(error.to_string().contains("allows_anonymous_clients"), "{error}");
    }
}

#[test]
fn a_closed_connection_makes_room_for_exactly_one_other() {
    let driver = driver();
    for options in [
        ListenerOptions { connections_max: 2, ..patient() },
        ListenerOptions { connections_of_address_max: 2, ..patient() },
    ] {
        let listener = listener(&driver, options);
        settle(&driver);
        let open = || try_session(listener.local_addr(), NEVER);
        let _first = open().expect("there is room");
        let second = open().expect("there is room");
        assert!(open().is_none());
        drop(second);
        let _third = wait::until_some("there is room again", open);
        assert!(open().is_none());
    }
}

// macOS has only one loopback address.
#[cfg(not(target_vendor = "apple"))]
#[test]
fn an_address_that_opens_all_it_can_leaves_room_for_others() {
    let driver = driver();
    let listener = listener(&driver, ListenerOptions { connections_max: 32, ..patient() });
    settle(&driver);
    let address = listener.local_addr();
    let leaked: Vec<_> = std::iter::from_fn(|| try_session(address, NEVER)).collect();
    // The last sixteenth of the places, here two, is kept for other addresses.
    assert_eq!(leaked.len(), 30);
    let mut others = [2, 3].map(|host| testkit::ports::connect_from([127, 0, 0, host], address));
    for other in &mut others {
        assert_ne!(connect(other), 0);
    }
}

#[test]
fn the_oldest_silent_connection_beyond_the_limit_gives_way_to_new_ones() {
    let (_host, listener) = stalled(ListenerOptions { connections_max: 0, ..patient() });
    // A connection beyond the limit is kept in case it sends a word. At most 32 are kept, however
    // many files the process may open.
    let mut silent: Vec<_> = (0..33).map(|_| dial(listener.local_addr())).collect();
    assert!(is_closed(&mut silent[0]));
    assert_eq!(word(listener.local_addr(), "ruok"), "imok");
}

/// A reset could discard a response that the client has not read, so the listener waits for the
/// client to close. The time of a stalled member stands still, so that wait does not time out.
#[test]
fn input_after_the_last_response_does_not_reset_the_connection() {
    let (_host, listener) = stalled(patient());
    let mut socket = dial(listener.local_addr());
    socket.write_all(b"ruok").unwrap();
    socket.read_to_end(&mut Vec::new()).unwrap();
    for _ in 0..4 {
        socket.write_all(b"\n").expect("the listener still reads");
        // This response shows that the listener has had a turn since.
        assert_eq!(word(listener.local_addr(), "ruok"), "imok");
    }
}

#[test]
fn a_drain_closes_the_port_at_once_and_does_not_wait_for_an_abandoned_resume() {
    let (_host, listener) = stalled(ListenerOptions { drain_max: NEVER, ..patient() });
    let address = listener.local_addr();
    let mut socket = dial(address);
    socket.write_all(&resume_and_ping(0)).unwrap();
    // This response shows that the listener has had a turn since the handshake was sent.
    assert_eq!(word(address, "ruok"), "imok");
    #[expect(clippy::disallowed_methods, reason = "`stop` blocks until the drain has ended")]
    let stop = std::thread::spawn(|| listener.stop());
    wait::until("the port is closed", || TcpStream::connect(address).is_err());
    socket.shutdown(Shutdown::Write).unwrap();
    wait::until("the drain has ended", || stop.is_finished());
}

#[test]
fn a_response_beyond_the_memory_for_words_closes_its_connection() {
    let driver = driver();
    // `conf` reports the directory, and unsent responses to words may take 64 MiB in all.
    let data_dir = Some("x".repeat(64 << 20).into());
    let listener = listener(&driver, ListenerOptions { data_dir, ..patient() });
    wait::until("it is ready", || word(listener.local_addr(), "isro") == "rw");
    assert_eq!(word(listener.local_addr(), "conf").len(), 0);
}

#[test]
fn more_notifications_than_fit_into_a_turn_all_arrive() {
    let driver = driver();
    let listener = listener(&driver, patient());
    settle(&driver);
    let mut sockets: Vec<_> = (0..32).map(|_| dial(listener.local_addr())).collect();
    for socket in &mut sockets {
        connect(socket);
        // Mode 0 is a persistent watch.
        ask(socket, &Request::AddWatch(WatchRequest { path: "/a", kind: 0 }), &mut Vec::new());
    }
    // A turn of the listener is *busy* after 65,536 notifications in all. A connection that then
    // gets 32 more *lags*: its further notifications are queued for later turns. With 40 more for
    // each connection, some are queued.
    let changes = 65_536 / sockets.len() + 40;
    let put = |_| Op::Put { path: Path::new("/a").unwrap(), data: Bytes::new() };
    driver.client().txn(Txn::all((0..changes).map(put))).wait().unwrap();
    for socket in &mut sockets {
        // All notifications have the same size, plus a length prefix of 4 bytes.
        let length = 4 + receive(socket).len();
        socket.read_exact(&mut vec![0; (changes - 1) * length]).expect("the other notifications");
    }
}
