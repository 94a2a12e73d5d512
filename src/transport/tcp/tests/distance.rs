//! Links with a long round trip or little bandwidth.
//!
//! The method `probe` sends a discovery request. All other probes here are liveness probes.

use std::{net::Shutdown, sync::mpsc};

use super::*;

/// The properties of a link in each direction.
#[derive(Clone, Copy)]
struct Link {
    delay: Duration,
    /// The pause after each block of up to 16 KiB.
    pause: Duration,
}

/// Returns an address that leads to `member` over `link`, for one connection.
fn relay(member: &Member, link: Link) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a port");
    let address = listener.local_addr().expect("it is bound");
    let target = member.transport.local_addr();
    thread::spawn(move || {
        let (near, _) = listener.accept().expect("the member dials");
        let far = TcpStream::connect(target).expect("the member listens");
        carry(&near, &far, link);
        carry(&far, &near, link);
    });
    address
}

/// Forwards the bytes from `source` to `sink` with the delays of `link`, on two threads.
fn carry(source: &TcpStream, sink: &TcpStream, link: Link) {
    let mut source = source.try_clone().expect("a descriptor");
    let mut sink = sink.try_clone().expect("a descriptor");
    let (sender, blocks) = mpsc::channel();
    thread::spawn(move || {
        let mut block = [0; 16 << 10];
        while let Ok(count @ 1..) = source.read(&mut block) {
            let _ = sender.send((Instant::now() + link.delay, block[..count].to_vec()));
            thread::sleep(link.pause);
        }
    });
    thread::spawn(move || {
        for (arrival, block) in blocks {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            let _ = sink.write_all(&block);
        }
        let _ = sink.shutdown(Shutdown::Both);
    });
}

#[test]
fn a_snapshot_window_crosses_a_saturated_link_without_loss() {
    // The transfer takes several times the silence limit, and the probes wait behind it.
    let options = || TcpOptions { silence_max: Duration::from_secs(1), ..patient() };
    // A busy machine can cause such a silence too, so one success is enough.
    until("a transfer on one connection", || {
        let mut sender = member(1, options());
        let receiver = member(2, options());
        let link = Link { delay: Duration::ZERO, pause: Duration::from_millis(5) };
        sender.transport.connect(node(2), relay(&receiver, link)).expect("a valid address");
        until("connected", || sender.peer(2).connected);
        // These 10 MiB exceed a *chunk window*, the at most 8 MiB of a snapshot that are in
        // flight. They take over 3 s at 16 KiB per 5 ms.
        for number in 0..160 {
            sender.send(2, vec![number; 64 << 10]);
        }
        let has_failed = || sender.peer(2).failures > 0;
        until("the transfer ends", || has_failed() || receiver.arrived.len() == 160);
        !has_failed() && (0..160).all(|number| receiver.next()[0] == number)
    });
}

/// The longest handshake uses both TLS and a secret. It must fit into the default timeouts at the
/// longest supported round trip.
#[test]
#[cfg(feature = "tls")]
fn the_longest_handshake_and_a_discovery_request_succeed_at_300_ms() {
    use crate::transport::tls::{Certificates, MemberCertificates};

    let authority = testkit::certificates::Authority::new();
    let options = |name| {
        // A certificate for a member of the cluster `tests`, with the subject `name`, valid
        // until 2040.
        let certificates = Certificates::sample(&authority, &["member.tests"], name, 2040);
        TcpOptions {
            certificates: MemberCertificates::new(certificates, "tests").ok(),
            secret: ClusterSecret::new("0123456789abcdef").ok(),
            ..TcpOptions::default()
        }
    };
    let mut near = member(1, options("near"));
    let far = member(2, options("far"));
    answer_requests(&far);
    let (sender, responses) = mpsc::channel();
    // `near` gets no requests, and needs a handler only for the response. `ANY_NODE` is the
    // receiver id that marks a connection as a discovery request.
    near.transport.handle().set_discovery_handler(DiscoveryHandler {
        receiver: ANY_NODE,
        answer: Box::new(|_, _| Vec::new()),
        on_response: Box::new(move |_, outcome| drop(sender.send(outcome.result))),
    });

    let link = Link { delay: Duration::from_millis(150), pause: Duration::ZERO };
    near.transport.connect(node(2), relay(&far, link)).expect("a valid address");
    // A busy machine can exceed the default timeouts too, so one success is enough.
    let answer = testkit::wait::until_ok("a discovery request", || {
        near.transport.handle().probe(relay(&far, link).to_string(), vec![1]);
        let response = responses.recv_timeout(DEADLINE).expect("every request has a result");
        response.map_err(|error| format!("{error:?}"))
    });
    assert_eq!(answer.bytes, [1]);
    until("a frame arrives", || {
        near.send(2, "frame");
        far.arrived.try_recv().is_some()
    });
}

/// A peer that connects to this member shows that it is up, so an unanswered attempt to reach it is
/// repeated. That must not abort an attempt whose answer may still be on its way.
#[test]
#[cfg(target_os = "linux")]
fn contact_repeats_an_unanswered_attempt_only_after_a_long_round_trip() {
    // With a full backlog, the kernel does not answer.
    let unresponsive = TcpListener::bind("127.0.0.1:0").expect("loopback has a port");
    rustix::net::listen(&unresponsive, 0).expect("it listens already");
    let address = unresponsive.local_addr().expect("it is bound");
    let _backlog = TcpStream::connect(address).expect("the backlog has room for one");

    let dialer = member(1, TcpOptions { connect_timeout: NEVER, ..TcpOptions::default() });
    let peer = member(2, TcpOptions::default());
    let start = Instant::now();
    dialer.transport.connect(node(2), address).expect("a valid address");
    // The attempt must have begun when the peer makes contact.
    thread::sleep(Duration::from_millis(300));
    peer.dial(&dialer);
    // The abandoned attempt counts as a failure. With no timeout, it cannot fail otherwise.
    until("the attempt is repeated", || dialer.peer(2).failures == 1);
    // An attempt counts as stale after 600 ms, twice the longest supported round trip.
    assert!(start.elapsed() >= Duration::from_millis(600));
}
