//! Peers whose addresses change or are stale (docs/design/frames.md, "Changing addresses").
//!
//! `silence_max` never expires here. A listener that is never read stands for a frozen or dead
//! process.

use super::*;

/// Completes a handshake as member 2. The dialer may have given up on earlier connections.
fn accept_as_second(listener: &TcpListener) -> TcpStream {
    let welcome = hello::Welcome { from: node(2), verdict: Ok(()) }.encode();
    testkit::wait::until_ok("a handshake", || {
        let (mut stream, _) = listener.accept()?;
        stream.write_all(&welcome)?;
        // A probe follows the hello only if the handshake was in time.
        stream.read_exact(&mut [0; hello::HELLO_BYTES + 1]).map(|()| stream)
    })
}

/// Sends frames until one arrives, because those during a failed attempt are dropped.
fn wait_for_delivery(from: &mut Member, to: &Member) {
    until("a frame arrives", || {
        from.send(to.id, "frame");
        to.arrived.try_recv().is_some()
    });
}

#[test]
fn relocating_keeps_a_working_connection_and_applies_to_the_next_one() {
    let (mut a, b) = (member(1, patient()), member(2, patient()));
    a.transport.handle().relocate(node(2), b.transport.local_addr()).unwrap();
    wait_for_delivery(&mut a, &b);
    let moved = member(2, patient());
    let address = moved.transport.local_addr().to_string();
    a.transport.handle().relocate(node(2), &address).unwrap();
    let peer = a.peer(2);
    assert_eq!((peer.connected, peer.failures, peer.address), (true, 0, address));
    drop(b);
    wait_for_delivery(&mut a, &moved);
}

#[test]
fn a_stale_address_falls_back_to_the_one_that_last_worked() {
    let other = member(3, patient());
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    // The stale address refuses connections, never responds, has another member, or has no IP
    // address.
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    for stale in [
        closed.to_string(),
        silent.local_addr().unwrap().to_string(),
        other.transport.local_addr().to_string(),
        // The lookup fails without a DNS request, because of the NUL byte.
        "no\0name:1".to_owned(),
    ] {
        let (mut a, b) = (member(1, short_handshakes()), member(2, patient()));
        a.dial(&b);
        wait_for_delivery(&mut a, &b);
        // This bypasses the handle, which checks the syntax of an address.
        a.transport.network.lock().relocate(node(2), stale).unwrap();
        let address = b.transport.local_addr();
        drop(b);
        // The first failure is the closed connection, and the second a whole attempt.
        until("the fallback has failed too", || a.peer(2).failures >= 2);
        let b = member_at(2, address, patient());
        wait_for_delivery(&mut a, &b);
    }
}

/// Sends a frame to a peer whose name has a frozen process at its first address.
fn deliver_past_a_frozen_process(options: &TcpOptions) {
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut a = member(1, options.clone());
    let b = member(2, TcpOptions { handshake_timeout: NEVER, ..options.clone() });
    let addresses = [frozen.local_addr().unwrap(), b.transport.local_addr()];
    // This is a test name that resolves to both addresses, without DNS.
    let name = test_names::name_of(&addresses.map(|address| address.to_string()));
    a.transport.connect(node(2), name).unwrap();
    // The loop accepts the connections, and never answers them. Otherwise the listener's backlog
    // could fill up, and a dial would pass this address without getting stuck in the handshake.
    frozen.set_nonblocking(true).unwrap();
    let mut unanswered = Vec::new();
    until("a frame arrives", || {
        unanswered.extend(frozen.accept());
        a.send(2, "frame");
        b.arrived.try_recv().is_some()
    });
}

#[test]
fn a_peer_is_reached_past_a_frozen_process_at_the_first_address_of_its_name() {
    deliver_past_a_frozen_process(&short_handshakes());
}

#[cfg(feature = "tls")]
#[test]
fn a_peer_with_tls_is_reached_past_a_frozen_process_at_the_first_address_of_its_name() {
    use testkit::certificates::Authority;

    use crate::transport::tls::{Certificates, MemberCertificates};

    // A certificate for a member of the cluster `tests`, with the subject "one", valid until 2040.
    let own = Certificates::sample(&Authority::new(), &["member.tests"], "one", 2040);
    let certificates = Some(MemberCertificates::new(own, "tests").unwrap());
    deliver_past_a_frozen_process(&TcpOptions { certificates, ..short_handshakes() });
}

#[test]
fn connecting_to_another_address_forgets_the_old_one() {
    let (mut a, b, other) = (member(1, patient()), member(2, patient()), member(3, patient()));
    a.dial(&b);
    wait_for_delivery(&mut a, &b);
    a.transport.connect(node(2), other.transport.local_addr()).unwrap();
    until("several attempts fail", || a.peer(2).failures >= 3);
    assert_eq!(a.peer(2).connections, 1);
}

#[test]
fn relocating_gives_up_a_dead_connection_before_the_silence_limit() {
    let mut a = member(1, short_handshakes());
    let dead = TcpListener::bind("127.0.0.1:0").unwrap();
    a.transport.connect(node(2), dead.local_addr().unwrap()).unwrap();
    let _stream = accept_as_second(&dead);
    until("it is connected", || a.peer(2).connected);
    let moved = member(2, patient());
    a.transport.handle().relocate(node(2), moved.transport.local_addr()).unwrap();
    wait_for_delivery(&mut a, &moved);
}

#[test]
fn a_peer_that_restarts_without_closing_its_sockets_is_dialed_before_the_silence_limit() {
    let mut a = member(1, short_handshakes());
    let dead = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = dead.local_addr().unwrap();
    a.transport.connect(node(2), address).unwrap();
    let _accepted = accept_as_second(&dead);
    until("it is connected", || a.peer(2).connected);
    drop(dead);

    let restarted = member_at(2, address, patient());
    restarted.dial(&a);
    wait_for_delivery(&mut a, &restarted);
}

/// Opens a connection from `ip` to member 1, and completes the handshake as member 2.
fn connect_as_second(first: &Member, ip: [u8; 4]) -> TcpStream {
    let hello = hello::Hello {
        cluster: cluster(),
        from: node(2),
        to: node(1),
        accepts_frames: false,
        has_secret: false,
        has_certificates: false,
        is_member: true,
    };
    let mut stream = testkit::ports::connect_from(ip, first.transport.local_addr());
    stream.write_all(&hello.encode()).unwrap();
    stream.read_exact(&mut [0; hello::WELCOME_BYTES]).unwrap();
    stream
}

#[test]
fn a_peer_that_makes_contact_is_dialed_without_waiting_for_the_backoff() {
    let backoff = Duration::from_secs(3_600);
    let options = TcpOptions { backoff_min: backoff, backoff_max: backoff, ..patient() };
    let (mut a, b) = (member(1, options), member(2, patient()));
    a.dial(&b);
    wait_for_delivery(&mut a, &b);
    let address = b.transport.local_addr();
    drop(b);
    until("the close is noticed", || !a.peer(2).connected);
    let b = member_at(2, address, patient());
    b.dial(&a);
    wait_for_delivery(&mut a, &b);
}

#[test]
fn a_second_process_with_the_id_of_a_peer_does_not_close_its_connection() {
    // A connection that a newer one has superseded is closed after two missed probes. With this
    // interval, a slow machine cannot cause that.
    let options = || TcpOptions { probe_interval: testkit::wait::NEVER / 2, ..patient() };
    let (a, mut original) = (member(1, options()), member(2, options()));
    original.dial(&a);
    original.send(1, "first");
    assert_eq!(a.next(), "first");
    for _ in 0..3 {
        let mut copy = member(2, options());
        copy.dial(&a);
        copy.send(1, "from the copy");
        assert_eq!(a.next(), "from the copy");
        original.send(1, "from the original");
        assert_eq!(a.next(), "from the original");
    }
    assert_eq!(original.peer(1).connections, 1);
}

/// Frames for a peer that is not dialed are *returned* on that peer's incoming connection. Once the
/// id is dialed, a queued frame must not go there, because the caller may be a copy of the peer.
#[test]
fn no_frame_returns_to_a_caller_once_its_id_is_dialed() {
    let (mut a, original) = (member(1, patient()), member(2, patient()));
    let mut copy = member(2, patient());
    copy.dial(&a);
    copy.send(1, "from the copy");
    assert_eq!(a.next(), "from the copy");
    let address = original.transport.local_addr().to_string();
    {
        // The lock keeps the frame from being returned before the dial.
        let mut network = a.transport.network.lock();
        network.send(Message::new(node(2), Bytes::from("queued")));
        network.connect(node(2), address).unwrap();
    }
    a.transport.handle().disconnect(node(2));
    a.send(2, "no longer dialed");
    // If the frame `queued` had been returned to the copy, it would arrive first.
    assert_eq!(copy.next(), "no longer dialed");
}

#[test]
fn only_contact_from_another_ip_address_closes_an_open_connection() {
    let (mut a, b) = (member(1, patient()), member(2, patient()));
    a.dial(&b);
    wait_for_delivery(&mut a, &b);
    let connect_from = |ip: [u8; 4]| connect_as_second(&a, ip);
    // The second connection supersedes the first, which is closed after two missed probes. Only if
    // its successor comes from another IP address does the member conclude that the peer has moved.
    let _open = [connect_from([127, 0, 0, 1]), connect_from([127, 0, 0, 1])];
    assert_eq!(a.peer(2).failures, 0);
    // Other systems have only one loopback address.
    if cfg!(target_os = "linux") {
        until("the silent one is closed", || a.inbound().silent == 1);
        let _moved = connect_from([127, 0, 0, 2]);
        until("the peer is dialed again", || a.peer(2).connections == 2);
    }
}
