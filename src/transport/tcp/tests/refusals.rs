//! Refused and closed connections: unknown peers, corrupt data, oversized frames and silence.

use testkit::log::LogCapture;

use super::*;
use crate::transport::tcp::hello::Hello;

/// Sends raw bytes to `member`, and returns its response up to the close of the connection.
fn speak(member: &Member, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(member.transport.local_addr()).expect("it listens");
    stream.write_all(bytes).expect("the buffer takes a hello");
    let mut answer = Vec::new();
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout is allowed");
    let _ = stream.read_to_end(&mut answer);
    answer
}

pub(super) fn hello(from: u64, to: u64) -> Hello {
    let (cluster, from, to) = (cluster(), node(from), node(to));
    Hello {
        cluster,
        from,
        to,
        accepts_frames: false,
        has_secret: false,
        has_certificates: false,
        is_member: true,
    }
}

/// Returns a connection that was accepted as member `from`.
fn joined(member: &Member, from: u64) -> TcpStream {
    let mut stream = TcpStream::connect(member.transport.local_addr()).expect("it listens");
    stream.write_all(&hello(from, member.id).encode()).expect("the buffer takes a hello");
    let mut welcome = [0; hello::WELCOME_BYTES];
    stream.read_exact(&mut welcome).expect("a welcome comes");
    assert_eq!(hello::Welcome::decode(&welcome).map(|it| it.verdict), Ok(Ok(())));
    stream
}

#[test]
fn refuses_connections_that_are_not_from_peers() {
    let mut b = member(2, patient());
    let right = hello(1, 2).encode();
    // Byte 30 of a hello is in the sender's id, and byte 4 is its version.
    let mut damaged = right;
    damaged[30] ^= 1;
    let mut version = right;
    version[4] = 9;
    let other = Hello { cluster: ClusterId::named("other"), ..hello(1, 2) };
    let rows: [(&[u8], TcpRefusal); 6] = [
        (&other.encode(), TcpRefusal::OtherCluster),
        (&hello(1, 3).encode(), TcpRefusal::OtherReceiver),
        (&hello(2, 2).encode(), TcpRefusal::Itself),
        (&damaged, TcpRefusal::Checksum),
        (&version, TcpRefusal::Version),
        (&[b'x'; 200], TcpRefusal::Garbage),
    ];
    for (bytes, reason) in rows {
        let answer = speak(&b, bytes);
        assert_eq!(b.inbound().refused.get(&reason), Some(&1), "{reason}");
        if reason == TcpRefusal::Garbage {
            // The sender speaks another protocol, and could not read a welcome.
            assert!(answer.is_empty(), "{reason}");
        } else {
            let answer: [u8; hello::WELCOME_BYTES] = answer.try_into().expect("one answer");
            let welcome = hello::Welcome::decode(&answer).expect("it is right");
            assert_eq!(welcome.verdict, Err(reason));
        }
    }
    let impatient = member(2, short_handshakes());
    // An incomplete hello runs into the timeout.
    assert!(speak(&impatient, &right[..20]).is_empty());
    assert_eq!(impatient.inbound().refused.get(&TcpRefusal::Late), Some(&1));
    assert_eq!(b.arrived.len(), 0);
    let mut a = member(1, patient());
    a.dial(&b);
    b.dial(&a);
    a.send(2, "unharmed");
    assert_eq!(b.next(), "unharmed");
    b.send(1, "too");
    assert_eq!(a.next(), "too");
}

#[test]
fn a_member_without_certificates_says_that_tls_needs_them() {
    let logged = LogCapture::default();
    let b = member(2, TcpOptions { logger: logged.logger(), ..patient() });
    let start_of_a_tls_record = [0x16, 3, 1];
    speak(&b, &[&start_of_a_tls_record[..], &[0; 200]].concat());
    until("the warning", || logged.text().contains("connection refused"));
    assert!(logged.text().contains("only if this member has certificates"), "{}", logged.text());
}

/// Closing a socket with unread input resets the connection, which can discard the welcome.
#[test]
fn a_refused_connection_is_not_reset_before_its_initiator_has_read_the_reason() {
    let b = member(2, patient());
    let mut stream = TcpStream::connect(b.transport.local_addr()).expect("it listens");
    stream.write_all(&[&hello(1, 3).encode()[..], &[0; 100]].concat()).expect("there is room");
    until("the refusal", || b.inbound().refused.contains_key(&TcpRefusal::OtherReceiver));
    stream.write_all(b"more").expect("it is not reset");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("it ends in order");
    let welcome = hello::Welcome::decode(&answer.try_into().expect("one answer"));
    assert_eq!(welcome.expect("it is right").verdict, Err(TcpRefusal::OtherReceiver));
    until("the close", || stream.write_all(b"more").is_err());
}

#[test]
fn a_dialer_learns_why_it_is_refused() {
    let a = member(1, patient());
    let b = member(2, patient());
    let address = b.transport.local_addr();
    a.transport.connect(node(3), address).expect("the address is right");
    until("the reason is known", || {
        a.peer(3).last_failure.is_some_and(|why| why.contains("meant for another member"))
    });
    assert!(!a.peer(3).connected);
    // The peer is not a member and never responds. The dialer disconnects within the timeout.
    let silent = TcpListener::bind("127.0.0.1:0").expect("loopback has a port");
    let address = silent.local_addr().expect("it is bound");
    let a = member(1, short_handshakes());
    a.transport.connect(node(4), address).expect("the address is right");
    until("the silence is noticed", || a.peer(4).failures > 0);
}

/// A member has no address for a peer that it does not list, and can tell that peer why it is
/// refused only on the peer's own connection.
#[test]
fn a_peer_that_is_not_dialed_gets_small_responses_on_its_own_connection() {
    let dialer = member(1, patient());
    let mut other = member(2, patient());
    dialer.dial(&other);
    until("connected", || other.inbound().members == [node(1)]);
    // A returned frame has at most 4 KiB.
    other.send(1, vec![7; 8 << 10]);
    other.send(1, &b"you are not listed"[..]);
    assert_eq!(dialer.next(), "you are not listed", "long frames carry load, and are dropped");
    for n in 1..=200u8 {
        other.send(1, vec![n]);
    }
    let mut came = vec![dialer.next()];
    while came.last().is_some_and(|it| it[0] != 200) {
        came.push(dialer.next());
    }
    assert!(came.is_sorted() && came.len() == 200, "none displaces another: {came:?}");
    // Frames are dropped only if this thread outruns the transport's.
    until("a burst exceeds the bound of the queue", || {
        for _ in 0..1_000 {
            other.send(1, vec![7; 4 << 10]);
        }
        other.send(1, "last");
        let frames = std::iter::repeat_with(|| dialer.next());
        frames.take_while(|frame| frame != "last").count() < 1_000
    });
    assert!(dialer.peer(2).connected);
}

#[test]
fn closes_a_member_that_sends_damage_or_too_much() {
    let options = TcpOptions { frame_bytes_max: 1_000, ..patient() };
    let mut b = member(2, options.clone());
    // This is a valid prefix for a frame of 1,001 bytes: the length, and its checksum.
    let mut prefix = vec![0xE9, 3, 0, 0];
    prefix.extend_from_slice(&crc32c::crc32c(&[0xE9, 3, 0, 0]).to_le_bytes());
    for (at, bytes) in [(1, &b"garbage garbage"[..]), (2, &prefix)] {
        let mut stream = joined(&b, 1);
        stream.write_all(bytes).expect("the buffer takes it");
        until("the damage is noticed", || b.inbound().damaged == at);
        assert!(matches!(stream.read(&mut [0; 1]), Ok(0) | Err(_)));
    }
    // A correct member with the same limit drops such frames before sending them.
    let mut a = member(1, options);
    a.dial(&b);
    b.dial(&a);
    a.send(2, vec![1; 1_001]);
    a.send(2, vec![2; 1_000]);
    assert_eq!(b.next(), vec![2; 1_000]);
    assert_eq!(a.peer(2).dropped_oversize, 1);
    b.send(1, "unharmed");
    assert_eq!(a.next(), "unharmed");
}

#[test]
fn half_open_connections_make_room() {
    let b = member(2, TcpOptions { handshakes_max: 4, ..patient() });
    let connect = |_| TcpStream::connect(b.transport.local_addr()).expect("it listens");
    let _silent: Vec<_> = (0..12).map(connect).collect();
    until("only four wait", || b.inbound().refused.get(&TcpRefusal::Full) == Some(&8));
    let mut a = member(1, patient());
    a.dial(&b);
    a.send(2, "through");
    assert_eq!(b.next(), "through");
}

#[test]
fn an_occasional_byte_does_not_keep_a_half_open_connection() {
    let b = member(2, short_handshakes());
    // These are too few for a hello, and take several times the timeout.
    let bytes = &hello(1, 2).encode()[..hello::HELLO_BYTES - 1];
    until("a connection is closed while it sends", || {
        let mut slow = TcpStream::connect(b.transport.local_addr()).expect("it listens");
        bytes.iter().any(|byte| {
            thread::sleep(Duration::from_millis(30));
            slow.write_all(&[*byte]).is_err()
        })
    });
    assert!(b.inbound().refused.contains_key(&TcpRefusal::Late));
}

#[test]
fn members_are_bounded_and_a_new_connection_of_one_replaces_a_silent_one() {
    let options = TcpOptions { connections_max: 2, ..patient() };
    let b = member(2, options);
    let mut older = joined(&b, 7);
    let _other = joined(&b, 8);
    let _newer = joined(&b, 7);
    // Once a peer has a newer connection, its older one is closed after two missed liveness probes.
    until("the older one is closed", || matches!(older.read(&mut [0; 1]), Ok(0) | Err(_)));
    let answer = speak(&b, &hello(9, 2).encode());
    let answer: [u8; hello::WELCOME_BYTES] = answer.try_into().expect("one answer");
    let welcome = hello::Welcome::decode(&answer).expect("it is right");
    assert_eq!(welcome.verdict, Err(TcpRefusal::Full));
    assert_eq!(b.inbound().members, [node(7), node(8)]);
}

#[test]
fn silent_connections_end_on_both_sides() {
    let options = || TcpOptions { silence_max: Duration::from_millis(400), ..patient() };
    let b = member(2, options());
    let _mute = joined(&b, 7);
    until("the silence is noticed", || b.inbound().silent == 1);
    // A peer that reads everything, but does not respond to probes.
    let deaf = TcpListener::bind("127.0.0.1:0").expect("loopback has a port");
    let address = deaf.local_addr().expect("it is bound");
    b.transport.connect(node(3), address).expect("the address is right");
    let (mut stream, _) = deaf.accept().expect("it is dialed");
    let mut bytes = [0; hello::HELLO_BYTES];
    stream.read_exact(&mut bytes).expect("a hello comes");
    let welcome = hello::Welcome { from: node(3), verdict: Ok(()) };
    stream.write_all(&welcome.encode()).expect("the buffer takes it");
    until("it is given up", || {
        b.peer(3).last_failure.is_some_and(|why| why.contains("liveness probes"))
    });
    // A busy machine can cause such a silence too, so one success is enough.
    until("an idle connection between live members stays open", || {
        let a = member(1, options());
        a.dial(&b);
        until("it is connected", || a.peer(2).connected);
        thread::sleep(Duration::from_secs(1));
        a.peer(2).connected && a.peer(2).failures == 0
    });
}
