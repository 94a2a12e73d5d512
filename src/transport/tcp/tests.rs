//! Tests of the transport on loopback: ordering, lost, invalid and slow peers, and shutdown
//! (docs/design/frames.md, "Over TCP").
//!
//! A `Member` here and in the submodules is only a transport and its inbox, without a node. `a` has
//! the id 1, and `b` the id 2. `until` polls a condition, and fails after `DEADLINE`. `NEVER` is a
//! time that no test reaches.
#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the tests speak to the transport over real sockets"
)]

mod addresses;
mod authentication;
mod distance;
mod encryption;
mod many_clients;
mod refusals;
mod setup;

use std::{
    cell::RefCell,
    collections::VecDeque,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use testkit::wait::{DEADLINE, NEVER, until, until_returns};

use super::*;

fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("tests use small ids")
}

fn cluster() -> ClusterId {
    ClusterId::named("tests")
}

/// The frames in a member's inbox.
struct Frames {
    inbox: Inbox,
    /// The frames that were taken from the inbox, but not yet returned.
    taken: RefCell<VecDeque<(NodeId, Bytes)>>,
}

impl Frames {
    fn recv_timeout(&self, timeout: Duration) -> Option<(NodeId, Bytes)> {
        if self.taken.borrow().is_empty() {
            let frames = self.inbox.take_frames(timeout);
            self.taken.borrow_mut().extend(frames);
        }
        self.taken.borrow_mut().pop_front()
    }

    fn try_recv(&self) -> Option<(NodeId, Bytes)> {
        self.recv_timeout(Duration::ZERO)
    }

    fn len(&self) -> usize {
        let frames = self.inbox.take_frames(Duration::ZERO);
        self.taken.borrow_mut().extend(frames);
        self.taken.borrow().len()
    }
}

/// Returns an inbox for `capacity` frames, and a reader of it.
fn inbox(capacity: usize) -> (Inbox, Frames) {
    // The bytes of the frames are unlimited, and the inbox needs no room for the requests of
    // handles.
    let inbox = Inbox::bounded(capacity, usize::MAX, 0);
    let frames = Frames { inbox: inbox.clone(), taken: RefCell::default() };
    (inbox, frames)
}

/// Returns options with frequent probes and attempts, and with timeouts that never expire.
fn patient() -> TcpOptions {
    TcpOptions {
        probe_interval: Duration::from_millis(50),
        backoff_max: Duration::from_millis(50),
        connect_timeout: NEVER,
        handshake_timeout: NEVER,
        silence_max: NEVER,
        ..TcpOptions::default()
    }
}

/// Returns options for a test that waits for the timeout of a handshake.
fn short_handshakes() -> TcpOptions {
    TcpOptions { handshake_timeout: Duration::from_millis(300), ..patient() }
}

struct Member {
    id: u64,
    transport: TcpTransport,
    arrived: Frames,
}

fn member_at(id: u64, listen: SocketAddr, options: TcpOptions) -> Member {
    let (inbox, arrived) = inbox(1 << 16);
    let transport = TcpTransport::bind_with(node(id), cluster(), listen, inbox, options)
        .expect("loopback has the port");
    Member { id, transport, arrived }
}

fn member(id: u64, options: TcpOptions) -> Member {
    member_at(id, SocketAddr::from(([127, 0, 0, 1], 0)), options)
}

impl Member {
    fn dial(&self, peer: &Member) {
        let address = peer.transport.local_addr();
        self.transport.connect(node(peer.id), address).expect("the address is right");
    }

    fn send(&mut self, to: u64, bytes: impl Into<Bytes>) {
        self.transport.send(Message::new(node(to), bytes.into()));
        self.transport.flush();
    }

    /// Waits for the next frame from any peer.
    fn next(&self) -> Bytes {
        self.arrived.recv_timeout(DEADLINE).expect("a frame arrives").1
    }

    /// Returns the status of the outgoing connection to `id`.
    fn peer(&self, id: u64) -> PeerStatus {
        let peers = self.transport.handle().status().peers;
        let found = peers.into_iter().find(|peer| peer.peer == node(id));
        found.expect("the peer is dialed")
    }

    fn inbound(&self) -> InboundStatus {
        self.transport.handle().status().inbound
    }
}

#[test]
fn the_close_of_a_connection_is_reported_to_the_inbox() {
    let (mut a, b) = (member(1, patient()), member(2, patient()));
    a.dial(&b);
    a.send(2, "frame");
    b.next();
    drop(a);
    until("the close is reported", || b.arrived.inbox.take_disconnected() == [node(1)]);
}

/// The initiator of a handshake, driven step by step by the test.
struct Initiator {
    stream: TcpStream,
    hello: [u8; hello::HELLO_BYTES],
    sealed: Option<crate::sys::net::Sealed>,
}

impl Initiator {
    /// Connects to `member`, and sends a hello that offers to prove a secret. It comes from the
    /// arbitrary id 77, and is meant for `to`. `is_member` says whether the sender claims to be a
    /// member or a remote client. A member's hello for `ANY_NODE` begins a discovery request.
    fn start(member: &Member, to: NodeId, is_member: bool) -> Self {
        Self::start_on(TcpStream::connect(member.transport.local_addr()).unwrap(), to, is_member)
    }

    fn start_on(mut stream: TcpStream, to: NodeId, is_member: bool) -> Self {
        let (cluster, from) = (cluster(), node(77));
        let hello = hello::Hello {
            cluster,
            from,
            to,
            accepts_frames: false,
            has_secret: true,
            has_certificates: false,
            is_member,
        }
        .encode();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        stream.write_all(&hello).unwrap();
        Self { stream, hello, sealed: None }
    }

    /// Connects to `member` as a remote client.
    fn client(member: &Member) -> Self {
        Self::start(member, discovery::ANY_NODE, false)
    }

    /// Waits for the first response, and returns whether it is a challenge.
    fn is_challenged(&self) -> bool {
        let mut magic = [0; 4];
        self.stream.peek(&mut magic).unwrap();
        magic == *secret::CHALLENGE_MAGIC
    }

    /// Answers the challenge, and checks that a welcome proves the same secret.
    fn finish(&mut self, secret: &ClusterSecret) -> Result<(), TcpRefusal> {
        let mut offered = None;
        if self.is_challenged() {
            let mut challenge = [0; secret::CHALLENGE_BYTES];
            self.stream.read_exact(&mut challenge).unwrap();
            let prologue = noise::Prologue { hello: self.hello, challenge };
            let (offer, state) = prologue.offer(secret).unwrap();
            self.stream.write_all(&offer).unwrap();
            offered = Some(state);
        }
        let mut welcome = [0; hello::WELCOME_BYTES];
        self.stream.read_exact(&mut welcome).unwrap();
        hello::Welcome::decode(&welcome).unwrap().verdict?;
        let mut answer = [0; noise::ANSWER_BYTES];
        self.stream.read_exact(&mut answer).unwrap();
        self.sealed = Some(offered.unwrap().finish(&welcome, &answer).unwrap());
        Ok(())
    }

    /// Sends a small frame after the handshake.
    fn send(&mut self, frame: &[u8]) {
        let bytes = [&frames::prefix_of(frame.len())[..], frame].concat();
        let sealed = self.sealed.as_mut().unwrap();
        let written = sealed.write(&mut self.stream, &[std::io::IoSlice::new(&bytes)]).unwrap();
        assert_eq!(written, bytes.len());
        sealed.flush(&mut self.stream).unwrap();
    }
}

/// Makes `member` answer each discovery request with the single byte 1.
fn answer_requests(member: &Member) {
    let discovery_handler = DiscoveryHandler {
        receiver: ANY_NODE,
        answer: Box::new(|_, _| vec![1]),
        on_response: Box::new(|_, _| {}),
    };
    member.transport.handle().set_discovery_handler(discovery_handler);
}

#[test]
fn delivers_in_order_with_the_sender() {
    let (mut a, mut b) = (member(1, patient()), member(2, patient()));
    a.dial(&b);
    b.dial(&a);
    for at in 0..5_000_u32 {
        // Each frame starts with its number, in four bytes. The factor only varies the sizes.
        let size = 4 + (at as usize * 37) % 5_000;
        let mut bytes = vec![at as u8; size];
        bytes[..4].copy_from_slice(&at.to_le_bytes());
        a.transport.send(Message::new(node(2), bytes.into()));
        if at % 50 == 0 {
            a.transport.flush();
        }
    }
    a.transport.flush();
    for at in 0..5_000_u32 {
        let (from, bytes) = b.arrived.recv_timeout(DEADLINE).expect("every frame arrives");
        assert_eq!(from, node(1));
        assert_eq!(bytes[..4], at.to_le_bytes());
        assert_eq!(bytes.len(), 4 + (at as usize * 37) % 5_000);
        assert!(bytes[4..].iter().all(|byte| *byte == at as u8));
    }
    b.send(1, "back");
    assert_eq!(a.next(), "back");
    until("all is written", || a.peer(2).sent_frames == 5_000);
    let peer = a.peer(2);
    assert_eq!((peer.queued_frames, peer.queued_bytes), (0, 0));
    // Frames are counted after their delivery.
    until("all is counted", || b.inbound().received_frames == 5_000);
}

#[test]
fn frames_of_a_turn_leave_at_flush_even_when_nothing_was_connected_yet() {
    let (mut a, b) = (member(1, patient()), member(2, patient()));
    a.dial(&b);
    a.send(2, "first");
    assert_eq!(b.next(), "first");
}

#[test]
fn connects_again_after_the_peer_restarted_on_its_port() {
    let (mut a, b) = (member(1, patient()), member(2, patient()));
    a.dial(&b);
    a.send(2, "before");
    assert_eq!(b.next(), "before");
    let address = b.transport.local_addr();
    drop(b);
    until("the loss is noticed", || {
        a.send(2, "lost");
        !a.peer(2).connected
    });
    let b = member_at(2, address, patient());
    until("frames arrive again", || {
        a.send(2, "after");
        b.arrived.try_recv().is_some_and(|(_, bytes)| bytes == "after")
    });
    assert!(a.peer(2).connections >= 2);
    assert!(a.peer(2).last_failure.is_some());
}

#[test]
fn a_changed_address_is_dialed_at_once_and_names_are_resolved() {
    let (mut a, b) = (member(1, patient()), member(2, patient()));
    a.dial(&b);
    a.send(2, "old");
    assert_eq!(b.next(), "old");
    let moved = member(2, patient());
    let port = moved.transport.local_addr().port();
    let handle = a.transport.handle();
    handle.connect(node(2), format!("localhost:{port}")).expect("a name is an address");
    until("frames arrive at the new address", || {
        a.send(2, "new");
        moved.arrived.try_recv().is_some()
    });
    handle.disconnect(node(2));
    // A frame for a peer that is not dialed is dropped, and does not add the peer again.
    a.send(2, "to nobody");
    assert!(handle.status().peers.is_empty());
    until("the connection ends", || moved.inbound().members.is_empty());
}

#[test]
fn a_slow_reader_costs_its_own_queue_only() {
    let options = TcpOptions { queue_bytes_max: 1 << 20, queue_count_max: 500, ..patient() };
    let (mut a, b) = (member(1, options), member(2, patient()));
    a.dial(&b);
    // Peer 3 completes the handshake, and then never reads.
    let stuck = TcpListener::bind("127.0.0.1:0").expect("loopback has a port");
    a.transport
        .connect(node(3), stuck.local_addr().expect("it is bound"))
        .expect("the address is right");
    let (mut stream, _) = stuck.accept().expect("it is dialed");
    stream.read_exact(&mut [0; hello::HELLO_BYTES]).expect("a hello comes");
    let welcome = hello::Welcome { from: node(3), verdict: Ok(()) };
    stream.write_all(&welcome.encode()).expect("the buffer takes it");
    let block = Bytes::from(vec![5; 100_000]);
    until("its queue is full", || {
        a.send(3, block.clone());
        a.peer(3).dropped_full >= 100
    });
    let peer = a.peer(3);
    assert!(peer.queued_bytes <= 1 << 20, "{peer:?}");
    assert!(peer.queued_frames <= 500, "{peer:?}");
    // The stuck connection never times out, so a call that waited for it would not return.
    let a = until_returns("the other peer has its frames", move || {
        for at in 0..1_000_u32 {
            a.send(3, block.clone());
            a.send(2, at.to_le_bytes().to_vec());
            assert_eq!(b.next(), at.to_le_bytes()[..]);
        }
        a
    });
    until_returns("the transport ends", || drop(a));
}

#[test]
fn a_full_host_loses_frames_and_nothing_else() {
    let (inbox, arrived) = inbox(10);
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let transport = TcpTransport::bind_with(node(2), cluster(), listen, inbox, patient());
    let transport = transport.expect("loopback has a port");
    let mut a = member(1, patient());
    a.transport.connect(node(2), transport.local_addr()).expect("the address is right");
    for _ in 0..100 {
        a.send(2, "x");
    }
    let handle = transport.handle();
    until("all came", || handle.status().inbound.received_frames == 100);
    assert_eq!(handle.status().inbound.undelivered_frames, 90);
    assert_eq!(arrived.len(), 10);
}

#[test]
fn dropping_closes_every_connection_and_frees_the_port() {
    let members: Vec<_> = (1..=5).map(|id| member(id, patient())).collect();
    // These are all ordered pairs of two members.
    for (from, to) in (0..25).map(|at| (at / 5, at % 5)).filter(|(from, to)| from != to) {
        members[from].dial(&members[to]);
    }
    for one in &members {
        until("all are connected", || {
            one.transport.handle().status().peers.iter().all(|peer| peer.connected)
        });
    }
    for one in members {
        let address = one.transport.local_addr();
        let handle = one.transport.handle();
        until_returns("the transport ends", || drop(one));
        assert!(matches!(handle.connect(node(9), "127.0.0.1:1"), Err(TcpError::Closed)));
        TcpListener::bind(address).expect("the port is free");
    }
}

#[test]
fn frames_for_an_absent_peer_do_not_pile_up() {
    let mut a = member(1, patient());
    let closed = TcpListener::bind("127.0.0.1:0").expect("loopback has a port");
    let address = closed.local_addr().expect("it is bound");
    drop(closed);
    a.transport.connect(node(2), address).expect("the address is right");
    until("attempts fail", || a.peer(2).failures >= 3);
    for _ in 0..1_000 {
        a.send(2, "x");
    }
    until("the frames are dropped", || {
        let peer = a.peer(2);
        peer.queued_frames == 0 && peer.dropped_unreachable == 1_000
    });
    // This must not panic.
    a.send(99, "to somebody unknown");
}

/// Prints the transport's throughput, and asserts that no frame is lost.
#[test]
fn carries_its_load() {
    for (count, size) in [(200_000_u64, 300_usize), (2_000, 150 << 10)] {
        let (mut a, b) = (member(1, patient()), member(2, patient()));
        a.dial(&b);
        until("it is connected", || a.peer(2).connected);
        let frame = Bytes::from(vec![7; size]);
        let (started, cpu) = (Instant::now(), cpu_us());
        let mut arrived = 0;
        for at in 0..count {
            a.transport.send(Message::new(node(2), frame.clone()));
            // Flush in batches, as the turns of a host do.
            if at % 32 == 31 || at + 1 == count {
                a.transport.flush();
            }
            // Limit the frames in flight to a window of 2,000 or 32 MiB, as consensus has a window
            // too. After the last frame, wait for all the rest.
            while at + 1 - arrived >= 2_000.min((32 << 20) / size as u64)
                || (at + 1 == count && arrived < count)
            {
                assert_eq!(b.next().len(), size);
                arrived += 1;
            }
        }
        let cpu = cpu_us() - cpu;
        println!(
            "{count} frames of {size} bytes in {:.2?}, {:.2} us CPU per frame (both ends)",
            started.elapsed(),
            cpu as f64 / count as f64,
        );
    }
}

/// Returns the CPU time of this process, including concurrent tests, or 0 if it is unavailable.
fn cpu_us() -> u64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    // The user and system times are the 12th and 13th fields after the name, in ticks of 10 ms.
    let ticks: u64 = fields.skip(11).take(2).filter_map(|it| it.parse::<u64>().ok()).sum();
    ticks * 10_000
}
