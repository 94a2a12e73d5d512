//! Many clients that connect at once (docs/design/frames.md, "Admission of handshakes").
//!
//! The handshake of an `Initiator` stays open after the member's challenge, until its `finish`.

use super::*;

fn key() -> ClusterSecret {
    ClusterSecret::new("0123456789abcdef").unwrap()
}

/// Returns options that require the secret, and whose timeouts never expire.
fn patient() -> TcpOptions {
    TcpOptions { secret: Some(key()), ..super::patient() }
}

#[test]
fn clients_beyond_the_limit_are_refused_and_evict_no_handshake() {
    let b = member(2, TcpOptions { handshakes_max: 8, ..patient() });
    answer_requests(&b);
    let start_members = || [node(2), discovery::ANY_NODE].map(|to| Initiator::start(&b, to, true));
    // Handshakes of members must succeed whether they begin before the clients or after them.
    let mut early = start_members();
    assert!(early.iter().all(Initiator::is_challenged));
    let mut clients = Vec::new();
    for at in 0..100 {
        let client = Initiator::client(&b);
        assert_eq!(client.is_challenged(), at < 4, "half of the limit is for clients");
        clients.push(client);
    }
    for initiator in early.iter_mut().chain(&mut start_members()) {
        assert_eq!(initiator.finish(&key()), Ok(()));
    }
    for (at, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.finish(&key()), if at < 4 { Ok(()) } else { Err(TcpRefusal::Full) });
    }
    assert_eq!(Initiator::client(&b).finish(&key()), Ok(()));
}

#[test]
fn the_client_limit_holds_within_a_burst_and_does_not_apply_to_members() {
    let b = member(2, TcpOptions { clients_max: 3, ..patient() });
    let mut clients: Vec<_> = (0..10).map(|_| Initiator::client(&b)).collect();
    let served = clients.iter_mut().map(|it| it.finish(&key())).filter(Result::is_ok).count();
    assert_eq!(served, 3);
    assert_eq!(Initiator::start(&b, node(2), true).finish(&key()), Ok(()));
}

// macOS has only one loopback address.
#[cfg(not(target_vendor = "apple"))]
#[test]
fn an_address_that_opens_all_it_can_leaves_room_for_other_clients() {
    let b = member(2, TcpOptions { clients_max: 32, ..patient() });
    // One address opens as many connections as it can and keeps them, like a program with a leak.
    let mut leaked: Vec<_> = (0..32).map(|_| Initiator::client(&b)).collect();
    leaked.retain_mut(|client| client.finish(&key()).is_ok());
    // A sixteenth of the limit is kept for other addresses.
    assert_eq!(leaked.len(), 30);
    let stream = testkit::ports::connect_from([127, 0, 0, 2], b.transport.local_addr());
    assert_eq!(Initiator::start_on(stream, discovery::ANY_NODE, false).finish(&key()), Ok(()));

    drop(leaked);
    until("the address has room again", || Initiator::client(&b).finish(&key()).is_ok());
}

#[cfg(feature = "tls")]
#[test]
fn tls_handshakes_beyond_the_limit_wait_and_evict_none() {
    use testkit::certificates::Authority;

    use crate::transport::tls::{Certificates, MemberCertificates};

    // A certificate for a member of the cluster `tests`, with the subject "one", valid until 2040.
    let own = Certificates::sample(&Authority::new(), &["member.tests"], "one", 2040);
    let certificates = Some(MemberCertificates::new(own.clone(), "tests").unwrap());
    let b = member(2, TcpOptions { certificates, secret: None, handshakes_max: 2, ..patient() });
    let start = |address: SocketAddr, id| {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let mut session = own.connect("member.tests".try_into().unwrap()).unwrap();
        session.write_tls(&mut socket).unwrap();
        (node(id), rustls::StreamOwned::new(session, socket))
    };
    // Holding the lock keeps the member from seeing a connection before its first bytes. Such a
    // connection would not count as a TLS handshake yet, and could be evicted.
    let network = b.transport.network.lock();
    let address = network.local_addr();
    // Ten peers with arbitrary ids, which are five times the limit.
    let started: Vec<_> = (10..20).map(|id| start(address, id)).collect();
    drop(network);
    for (from, mut stream) in started {
        let (cluster, to) = (cluster(), node(2));
        let hello = hello::Hello {
            cluster,
            from,
            to,
            accepts_frames: false,
            has_secret: false,
            has_certificates: false,
            is_member: true,
        };
        stream.write_all(&hello.encode()).unwrap();
        let mut welcome = [0; hello::WELCOME_BYTES];
        stream.read_exact(&mut welcome).unwrap();
        assert_eq!(hello::Welcome::decode(&welcome).unwrap().verdict, Ok(()));
    }
}

#[test]
fn clients_that_fall_silent_together_are_closed_over_several_turns() {
    // The test turns its own `RemoteConnections`, and needs the member only for `local`: its
    // options, clock and event loop.
    let b = member(2, patient());
    let network = b.transport.network.lock();
    let local = network.local();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut clients = remote_connections::RemoteConnections::default();
    let mut silent = Vec::new();
    // One turn closes at most 128.
    for number in 0..130 {
        silent.push(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let (socket, address) = listener.accept().unwrap();
        socket.set_nonblocking(true).unwrap();
        let stream = crate::sys::net::Stream::new(mio::net::TcpStream::from_std(socket));
        let client = remote_connections::AcceptedClient {
            number,
            stream,
            address,
            has_member_credentials: false,
        };
        clients.admit(client, local, Duration::ZERO);
    }

    let late = crate::core::remote::CLIENT_SILENCE_MAX;
    // The clients were admitted at time 0, so all have timed out. The second argument supplies the
    // addresses of peers, and `next` is the time of the next turn.
    let (_, next) = clients.turn(local, Default::default, late);
    assert_eq!(clients.len(), 2);
    assert!(next <= late, "the next turn is due at once");
    clients.turn(local, Default::default, late);
    assert_eq!(clients.len(), 0);
}

#[test]
fn clients_without_credentials_need_a_listed_address_or_a_wildcard() {
    // The option lists local addresses of the member, and the client connects to 127.0.0.1.
    for (address, verdict) in [
        ("127.0.0.1", Ok(())),
        ("0.0.0.0", Ok(())),
        ("::", Ok(())),
        ("127.0.0.2", Err(TcpRefusal::Unproven)),
    ] {
        let unproven_clients_at = Some(vec![address.parse().unwrap()]);
        let b = member(2, TcpOptions { unproven_clients_at, secret: None, ..patient() });
        let mut welcome = [0; hello::WELCOME_BYTES];
        Initiator::client(&b).stream.read_exact(&mut welcome).unwrap();
        assert_eq!(hello::Welcome::decode(&welcome).unwrap().verdict, verdict, "{address}");
    }
}
