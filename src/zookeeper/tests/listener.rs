//! Tests of the listener over real sockets, and the helpers of all such tests.
//!
//! The member is a single voter with its log in memory. A packet on the wire has a 4-byte length,
//! the xid and the operation, so `[255, 255, 255, 254, 0, 0, 0, 11]` after the length is a ping
//! (xid -2, operation 11). Its response is a bare header of 16 bytes.
#![expect(clippy::disallowed_methods, reason = "real threads are waited for in real time")]
#![expect(clippy::disallowed_types, reason = "the clients of a listener have sockets")]

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    time::Duration,
};

use testkit::wait::{self, DEADLINE, NEVER};

use crate::{
    ClusterId, Config,
    base::{
        id::{Boot, NodeId, StoreId},
        op::CreateMode,
    },
    core::{node::Restored, request::Consistency},
    driver::{Driver, Host, Inbox, Log, MemoryNetwork, Transport},
    zookeeper::{record::*, *},
};

fn only_member() -> Config {
    let id = NodeId::new(1).expect("not 0");
    Config::founding(ClusterId::named("zk"), id, [id]).found_at_once(true).build().expect("valid")
}

/// Returns options with which no handshake or session times out.
pub(super) fn patient() -> ListenerOptions {
    let mut options = ListenerOptions::default();
    options.connection.handshake_max = NEVER;
    options.connection.timeout_max = NEVER;
    options
}

/// Starts a cluster of one member on its own thread.
pub(super) fn driver() -> Driver {
    member(&MemoryNetwork::new(), only_member())
}

/// Starts a member on the in-memory network `switchboard`.
pub(super) fn member(switchboard: &MemoryNetwork, config: Config) -> Driver {
    Driver::spawn(host(switchboard, config)).expect("there are threads")
}

fn host(switchboard: &MemoryNetwork, config: Config) -> Host {
    let inbox = Inbox::new();
    let transport = switchboard.connect(config.id(), inbox.clone());
    host_on(transport, inbox, config)
}

/// Returns a host with an empty log in memory.
pub(super) fn host_on(transport: impl Transport + 'static, inbox: Inbox, config: Config) -> Host {
    let id = config.id();
    let (boot, store) = (Boot { counter: 1, nonce: 1 }, [id.as_u64() as u8; 16]);
    let restored = Restored::new(StoreId::from_bytes(store), boot);
    Host::builder(config)
        .transport(transport, inbox)
        .open(Log::Memory.with(restored))
        .expect("it opens")
}

/// Returns a listener whose member never responds, because nothing runs its host, and whose
/// handshakes outlast the test.
pub(super) fn stalled(mut options: ListenerOptions) -> (Host, Listener) {
    options.connection.handshake_max = Duration::from_secs(3_600);
    let host = host(&MemoryNetwork::new(), only_member());
    let address = "127.0.0.1:0".parse().expect("an address");
    let listener = Listener::spawn(&host.client(), address, options).expect("a free port");
    (host, listener)
}

/// Returns a handshake that resumes a session, followed by `pings` pings. The session and its
/// password are arbitrary, because the member of `stalled` never checks them.
pub(super) fn resume_and_ping(pings: usize) -> Vec<u8> {
    let mut packet = Vec::new();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout: 30_000,
        session: 1,
        password: Some(&[0; 16]),
        read_only: None,
    }
    .encode(&mut packet);
    let mut bytes = Vec::new();
    send(&mut bytes, &packet);
    packet.clear();
    Request::Ping.encode(-2, &mut packet);
    (0..pings).for_each(|_| send(&mut bytes, &packet));
    bytes
}

/// Returns whether the other side closes the connection before the read timeout.
pub(super) fn ends_in_time(socket: &mut TcpStream) -> bool {
    let last = socket.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    !matches!(last, Err(ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

/// Starts a listener for `driver` on a free local port.
pub(super) fn listener(driver: &Driver, options: ListenerOptions) -> Listener {
    let address = "127.0.0.1:0".parse().expect("an address");
    Listener::spawn(driver.client(), address, options).expect("a free port")
}

/// Waits until there is a leader, and a listener has created the system znodes below `/zookeeper`.
pub(super) fn settle(driver: &Driver) {
    let path = "/zookeeper/config".parse().expect("valid");
    wait::until("the system znodes", || {
        matches!(driver.client().exists(&path, Consistency::Local).wait(), Ok(Some(_)))
    });
}

pub(super) fn dial(address: SocketAddr) -> TcpStream {
    let socket = TcpStream::connect(address).expect("it listens");
    socket.set_read_timeout(Some(DEADLINE)).expect("it can");
    socket
}

/// Writes `packet`, preceded by its length.
pub(super) fn send(socket: &mut impl Write, packet: &[u8]) {
    let length = u32::try_from(packet.len()).expect("short").to_be_bytes();
    socket.write_all(&[&length[..], packet].concat()).expect("it is open");
}

/// Reads one packet, and returns it without its length.
pub(super) fn receive(socket: &mut impl Read) -> Vec<u8> {
    let mut length = [0; 4];
    socket.read_exact(&mut length).expect("it is answered");
    let mut packet = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut packet).expect("it is answered");
    packet
}

/// Returns whether the other side closes the connection without sending anything more.
pub(super) fn is_closed(socket: &mut impl Read) -> bool {
    match socket.read(&mut [0; 1]) {
        Ok(count) => count == 0,
        Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
    }
}

/// Opens a session, and returns its id, which is 0 if it was refused.
pub(super) fn connect(socket: &mut (impl Read + Write)) -> i64 {
    socket.write_all(&handshake(NEVER)).expect("it is open");
    ConnectResponse::decode(&receive(socket)).expect("valid").session
}

/// Opens a session, with further attempts if the listener is full or a handshake is too late.
fn open_session(address: SocketAddr, timeout: Duration) -> TcpStream {
    wait::until_some("a session", || try_session(address, timeout))
}

/// Opens a session, unless the listener closes the connection.
pub(super) fn try_session(address: SocketAddr, timeout: Duration) -> Option<TcpStream> {
    let mut socket = dial(address);
    socket.write_all(&handshake(timeout)).ok()?;
    socket.peek(&mut [0]).ok().filter(|count| *count > 0)?;
    assert_ne!(ConnectResponse::decode(&receive(&mut socket)).expect("valid").session, 0);
    Some(socket)
}

/// Returns the bytes that ask for a new session.
fn handshake(timeout: Duration) -> Vec<u8> {
    let mut packet = Vec::new();
    ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: 0,
        timeout: timeout.as_millis().try_into().expect("it is short"),
        session: 0,
        password: Some(&[0; 16]),
        read_only: None,
    }
    .encode(&mut packet);
    let mut bytes = Vec::new();
    send(&mut bytes, &packet);
    bytes
}

/// Sends `request`, requires its success, and returns the response, which borrows from `into`.
pub(super) fn ask<'a>(
    socket: &mut (impl Read + Write),
    request: &Request<'_>,
    into: &'a mut Vec<u8>,
) -> Response<'a> {
    let mut packet = Vec::new();
    request.encode(5, &mut packet);
    send(socket, &packet);
    *into = receive(socket);
    let (header, response) = Response::decode(Some(request.op()), into).expect("valid");
    assert_eq!((header.xid, header.err), (5, 0));
    response
}

#[test]
fn handles_and_clients_share_one_tree_and_bad_ones_harm_nobody() {
    let driver = driver();
    let listener = listener(&driver, patient());
    let mut socket = dial(listener.local_addr());
    assert_ne!(connect(&mut socket), 0);
    // A negative length, a truncated handshake, an unknown word, and another protocol.
    for bad in [&[0xff, 0xff, 0xff, 0xff][..], &[0, 0, 0, 2, 1, 2], b"nope", b"GET / HTTP/1.1"] {
        let mut socket = dial(listener.local_addr());
        socket.write_all(bad).expect("it is open");
        assert!(is_closed(&mut socket), "{bad:?}");
    }
    let mut word = dial(listener.local_addr());
    word.write_all(b"ruok").expect("it is open");
    let mut text = String::new();
    word.read_to_string(&mut text).expect("it is closed behind the answer");
    assert_eq!(text, "imok");
    let path = "/from-rust".parse().expect("valid");
    let client = driver.client();
    let data = vec![7; 100_000];
    client.create(&path, data.clone(), CreateMode::Persistent).wait().expect("written");
    let mut packet = Vec::new();
    let get = Request::GetData(WatchedRequest { path: "/from-rust", watch: false });
    let Response::Node(node) = ask(&mut socket, &get, &mut packet) else { panic!("a node") };
    assert_eq!(node.data, Some(&data[..]), "large data comes whole");
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    let create = CreateRequest { path: "/from-client", data: Some(b"x"), acl, flags: 0 };
    ask(&mut socket, &Request::Create(OpCode::Create, create), &mut packet);
    let path = "/from-client".parse().expect("valid");
    let (data, _) = client.get(&path, Consistency::Local).wait().expect("read");
    assert_eq!(data, "x");
    listener.stop();
    assert!(is_closed(&mut socket));
}

#[test]
fn connections_are_bounded_and_those_that_say_nothing_are_closed() {
    let driver = driver();
    // There is a leader from here on.
    let path = "/ready".parse().expect("valid");
    driver.client().create(&path, "", CreateMode::Persistent).wait().expect("written");
    let handshake_max = Duration::from_millis(300);
    let connection = ConnectionOptions { handshake_max, ..patient().connection };
    let options = ListenerOptions { connections_max: 1, connection, ..patient() };
    let listener = listener(&driver, options);
    let mut silent = dial(listener.local_addr());
    let mut further = dial(listener.local_addr());
    // One is beyond the limit, and the other misses the deadline of its handshake.
    assert!(is_closed(&mut further) && is_closed(&mut silent));
    let mut next = open_session(listener.local_addr(), NEVER);
    drop(driver);
    assert!(is_closed(&mut next), "the node is gone");
}

#[test]
fn an_address_has_so_many_connections_and_others_have_their_own() {
    let driver = driver();
    let options = ListenerOptions { connections_of_address_max: 2, ..patient() };
    let listener = listener(&driver, options);
    settle(&driver);
    let at = listener.local_addr();
    let mut first = [dial(at), dial(at)];
    first.iter_mut().for_each(|socket| assert_ne!(connect(socket), 0));
    let mut third = dial(at);
    // This packet has the 44 bytes of a handshake, so it is not taken for a word, which would be
    // answered even beyond the limit.
    send(&mut third, &[0; 44]);
    assert!(is_closed(&mut third), "a third one");
    // macOS has only one loopback address.
    #[cfg(not(target_vendor = "apple"))]
    {
        let mut other = testkit::ports::connect_from([127, 0, 0, 2], at);
        assert_ne!(connect(&mut other), 0, "it is somebody else");
        // A negative length closes this connection, which must not count as rejected below.
        other.write_all(&[0xff; 4]).expect("it is open");
        let mut word = testkit::ports::connect_from([127, 0, 0, 3], at);
        word.write_all(b"conf").expect("it is open");
        let mut text = String::new();
        word.read_to_string(&mut text).expect("it is closed behind the answer");
        assert!(text.contains("maxClientCnxns=2\n"), "{text}");
        let mut word = testkit::ports::connect_from([127, 0, 0, 3], at);
        word.write_all(b"mntr").expect("it is open");
        let mut text = String::new();
        word.read_to_string(&mut text).expect("it is closed behind the answer");
        assert!(text.contains("zk_connection_rejected\t1\n"), "{text}");
    }
    drop(first);
    open_session(at, NEVER);
}

/// The client shuts down right after a ping, and the listener must notice that although no further
/// readiness event follows. The rounds vary the timing.
#[test]
fn an_end_that_comes_with_the_last_request_is_seen() {
    let driver = driver();
    let listener = listener(&driver, patient());
    for round in 0..50 {
        let mut socket = dial(listener.local_addr());
        assert_ne!(connect(&mut socket), 0);
        let mut packet = Vec::new();
        Request::Ping.encode(-2, &mut packet);
        send(&mut socket, &packet);
        socket.shutdown(Shutdown::Write).expect("it is open");
        assert!(ends_in_time(&mut socket), "nobody has noticed in round {round}");
    }
}

#[test]
fn a_listener_stops_although_its_host_never_had_a_turn() {
    let drain_max = Duration::from_millis(100);
    let (_host, listener) = stalled(ListenerOptions { drain_max, ..patient() });
    let mut socket = dial(listener.local_addr());
    socket.write_all(&resume_and_ping(0)).expect("it is open");
    socket.set_read_timeout(Some(Duration::from_millis(200))).expect("it can");
    assert!(!ends_in_time(&mut socket), "it waits for the member");

    wait::until_returns("it has stopped", || listener.stop());
    assert!(ends_in_time(&mut socket));
}

#[test]
fn an_abandoned_resume_is_discarded_although_its_input_is_not_read_to_the_end() {
    let mut options = patient();
    // The 200 pings exceed this, so the listener stops reading before it reaches their end.
    options.connection.packet_bytes_max = 1 << 10;
    let (_host, listener) = stalled(options);
    let mut socket = dial(listener.local_addr());
    socket.write_all(&resume_and_ping(200)).expect("it is open");
    socket.set_read_timeout(Some(Duration::from_millis(200))).expect("it can");
    assert!(!ends_in_time(&mut socket), "it waits for the member");

    socket.set_read_timeout(Some(DEADLINE)).expect("it can");
    socket.shutdown(Shutdown::Write).expect("it is open");
    assert!(ends_in_time(&mut socket));
}

/// Closing a socket with unread input resets it, which could discard responses that the client has
/// not read yet.
#[test]
fn what_comes_behind_the_end_of_a_session_takes_no_answer_back() {
    let driver = driver();
    let path = "/large".parse().expect("valid");
    driver.client().create(&path, vec![7; 100_000], CreateMode::Persistent).wait().expect("made");
    let listener = listener(&driver, patient());
    let mut socket = dial(listener.local_addr());
    assert_ne!(connect(&mut socket), 0);
    let mut asked = Vec::new();
    let get = Request::GetData(WatchedRequest { path: "/large", watch: false });
    for (xid, request) in [(1, &get), (2, &get), (3, &Request::CloseSession)] {
        let mut packet = Vec::new();
        request.encode(xid, &mut packet);
        asked.extend(u32::try_from(packet.len()).expect("short").to_be_bytes());
        asked.extend(packet);
    }
    // Pings, more than are read before the session has ended.
    asked.extend([0, 0, 0, 8, 255, 255, 255, 254, 0, 0, 0, 11].repeat(400_000));
    let mut writer = socket.try_clone().expect("it is open");
    let writes = std::thread::spawn(move || writer.write_all(&asked));
    // The client reads only after the server has had time to close the session.
    std::thread::sleep(Duration::from_millis(300));
    for (xid, length) in [(1, 100_000), (2, 100_000), (3, 0)] {
        let packet = receive(&mut socket);
        assert_eq!(packet[..4], i32::to_be_bytes(xid));
        assert!(packet.len() > length);
    }
    // The connection ends with an orderly close, not with a reset.
    assert_eq!(socket.read(&mut [0]).expect("the end comes in order"), 0);
    // The writer may fail, because the server has stopped reading.
    let _ = writes.join().expect("it ends");
}

/// Returns the bytes of a request that creates a sequential znode, which can be sent repeatedly.
fn writes(path: &str) -> Vec<u8> {
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    // The flags 2 are persistent and sequential.
    let create = CreateRequest { path, data: Some(&[7; 1000]), acl, flags: 2 };
    let mut packet = Vec::new();
    Request::Create(OpCode::Create, create).encode(5, &mut packet);
    let length = u32::try_from(packet.len()).expect("short").to_be_bytes();
    [&length[..], &packet].concat()
}

#[test]
fn clients_that_take_their_time_are_closed_and_hold_little_until_then() {
    let driver = driver();
    let mut options = patient();
    options.connection.handshake_max = Duration::from_millis(600);
    options.connection.timeout_min = Duration::from_millis(600);
    let listener = listener(&driver, options);
    settle(&driver);
    let mut other = open_session(listener.local_addr(), NEVER);
    // One client sends its handshake a byte at a time, and the other a later packet.
    let mut early = dial(listener.local_addr());
    let mut late = open_session(listener.local_addr(), Duration::from_millis(600));
    let mut open = [true, true];
    // These bytes and the first 1 are a length of about a megabyte, so the packet cannot be
    // complete by the deadline.
    let mut bytes = [0, 15, 255].into_iter();
    wait::until("both are closed", || {
        let byte = bytes.next().unwrap_or(1);
        for (socket, open) in [&mut early, &mut late].into_iter().zip(&mut open) {
            *open &= socket.write_all(&[byte]).is_ok();
        }
        // Others are served meanwhile.
        send(&mut other, &[255, 255, 255, 254, 0, 0, 0, 11]);
        assert_eq!(receive(&mut other).len(), 16);
        std::thread::sleep(Duration::from_millis(50));
        open == [false, false]
    });
}

#[test]
fn a_client_that_never_reads_is_left_waiting_and_harms_nobody() {
    let driver = driver();
    let path = "/large".parse().expect("valid");
    let data = vec![7; 100_000];
    driver.client().create(&path, data, CreateMode::Persistent).wait().expect("written");
    let mut options = patient();
    options.connection.timeout_max = Duration::from_secs(4);
    let listener = listener(&driver, options);
    settle(&driver);
    let mut deaf = dial(listener.local_addr());
    connect(&mut deaf);
    deaf.set_nonblocking(true).expect("it is open");
    let mut packet = Vec::new();
    Request::GetData(WatchedRequest { path: "/large", watch: false }).encode(5, &mut packet);
    let length = u32::try_from(packet.len()).expect("short").to_be_bytes();
    // The client looks silent, and its timeout starts, only once the server's input buffer of 1 MiB
    // is full. Filling it with one write for each request would take too long where system calls
    // are slow.
    let requests = [&length[..], &packet].concat().repeat(1_000);
    let ask = |word: &[u8]| {
        let mut other = dial(listener.local_addr());
        other.write_all(word).expect("it is open");
        let mut text = String::new();
        other.read_to_string(&mut text).expect("it is answered");
        text
    };
    let mut taken = 0;
    wait::until("it is closed", || {
        loop {
            match deaf.write(&requests[taken % requests.len()..]) {
                Ok(count) => taken += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => return true,
            }
            // The server and the system buffer only a few megabytes. A server that read on without
            // a limit would exceed this generous bound.
            assert!(taken < 64 << 20, "it takes what it cannot answer");
        }
        assert_eq!(ask(b"ruok"), "imok");
        // Wine queues the rest of a short send, and keeps a closed socket until that is read. So no
        // reset arrives, and only the server can tell. Its count includes the asking connection.
        cfg!(windows) && ask(b"srvr").contains("Connections: 1\n")
    });
}

#[test]
fn those_that_hold_most_are_closed_when_all_hold_too_much() {
    let driver = driver();
    let options = ListenerOptions { held_bytes_max: 1 << 20, ..patient() };
    let listener = listener(&driver, options);
    settle(&driver);
    let mut modest = dial(listener.local_addr());
    connect(&mut modest);
    let mut greedy: Vec<_> = (1..=4)
        .map(|share| {
            let mut socket = dial(listener.local_addr());
            connect(&mut socket);
            // An incomplete packet. The four clients send 1.5 MB in all, which exceeds the limit.
            let said: u32 = 1_000_000;
            socket.write_all(&said.to_be_bytes()).expect("it is open");
            // It may be closed before all of that is there.
            let _ = socket.write_all(&vec![0; share * 150_000]);
            socket
        })
        .collect();
    let most = greedy.last_mut().expect("there are four");
    let end = most.read(&mut [0; 1]).map_err(|error| error.kind());
    let waits = matches!(end, Err(ErrorKind::WouldBlock | ErrorKind::TimedOut));
    assert!(!waits, "it held most, and is closed");
    send(&mut modest, &[255, 255, 255, 254, 0, 0, 0, 11]);
    assert_eq!(receive(&mut modest).len(), 16);
    let least = greedy.first_mut().expect("there are four");
    least.set_read_timeout(Some(Duration::from_millis(300))).expect("it can");
    // Unlike `read`, `read_exact` tries again if a pause of the process interrupts the call.
    let waits = least.read_exact(&mut [0; 1]).expect_err("nothing is said").kind();
    assert!(matches!(waits, ErrorKind::WouldBlock | ErrorKind::TimedOut), "{waits:?}");
}

#[test]
fn who_watches_most_is_closed_when_all_hold_too_much() {
    let driver = driver();
    let options = ListenerOptions { held_bytes_max: 1 << 20, ..patient() };
    let listener = listener(&driver, options);
    settle(&driver);
    let mut modest = dial(listener.local_addr());
    connect(&mut modest);
    let watch = |socket: &mut TcpStream, number: usize| {
        let path = format!("/{number}{}", "x".repeat(4_000));
        let mut packet = Vec::new();
        // Mode 0 is a persistent watch.
        Request::AddWatch(WatchRequest { path: &path, kind: 0 }).encode(5, &mut packet);
        let length = u32::try_from(packet.len()).expect("short").to_be_bytes();
        socket.write_all(&[&length[..], &packet].concat())
    };
    watch(&mut modest, 0).expect("it is open");
    receive(&mut modest);
    let mut greedy = dial(listener.local_addr());
    connect(&mut greedy);
    // These paths take 2 MB, which exceeds the limit.
    for number in 0..500 {
        // It may be closed before it has all of them.
        if watch(&mut greedy, number).is_err() {
            break;
        }
    }
    let end = greedy.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert!(!matches!(end, Err(ErrorKind::WouldBlock | ErrorKind::TimedOut)), "it is closed");
    send(&mut modest, &[255, 255, 255, 254, 0, 0, 0, 11]);
    assert_eq!(receive(&mut modest).len(), 16);
}

/// Clients write without a pause while the listener drains.
#[test]
fn a_drain_answers_what_was_taken_and_breaks_nothing_off() {
    let driver = driver();
    let options = ListenerOptions { drain_max: Duration::MAX, ..patient() };
    let listener = listener(&driver, options);
    settle(&driver);
    let address = listener.local_addr();
    let (request, clients) = (writes("/n-"), 8);
    let sockets: Vec<_> = (0..clients)
        .map(|_| {
            let mut socket = dial(address);
            connect(&mut socket);
            socket
        })
        .collect();
    let threads: Vec<_> = sockets
        .into_iter()
        .map(|mut socket| {
            let mut reader = socket.try_clone().expect("it is open");
            let request = request.clone();
            // The client keeps sending until the socket fails.
            let writer = std::thread::spawn(move || while socket.write_all(&request).is_ok() {});
            std::thread::spawn(move || {
                let mut all = Vec::new();
                let end = reader.read_to_end(&mut all);
                drop(reader.shutdown(Shutdown::Both));
                writer.join().expect("it ends");
                (end, all)
            })
        })
        .collect();
    let znodes = || driver.client().status().wait().expect("it runs").znodes;
    wait::until("some writes", || znodes() > 4 + 10 * clients);
    wait::until_returns("the drain ends without its timeout", || listener.stop());
    assert!(TcpStream::connect(address).is_err(), "nobody listens any more");
    let mut answered = 0;
    for thread in threads {
        let (end, all) = thread.join().expect("it ends");
        end.expect("the end comes in order, behind the answers");
        let mut rest = &all[..];
        while let Some((length, more)) = rest.split_first_chunk() {
            let packet = more.get(..u32::from_be_bytes(*length) as usize).expect("it is whole");
            let (header, _) = Response::decode(Some(OpCode::Create), packet).expect("valid");
            assert_eq!((header.xid, header.err), (5, 0));
            answered += 1;
            rest = &more[packet.len()..];
        }
    }
    // Every applied write must have been answered. The four other znodes are the root,
    // `/zookeeper`, and its `config` and `quota`.
    let znodes = driver.client().status().wait().expect("it runs").znodes;
    assert_eq!(answered, znodes - 4);
    assert!(answered > clients);
}

#[test]
fn many_clients_are_served_by_one_thread() {
    let driver = driver();
    let listener = listener(&driver, patient());
    let mut sockets: Vec<_> = (0..400).map(|_| dial(listener.local_addr())).collect();
    let mut packet = Vec::new();
    for socket in &mut sockets {
        connect(socket);
        let watch = Request::Exists(WatchedRequest { path: "/fires", watch: true });
        watch.encode(5, &mut packet);
        send(socket, &packet);
        packet.clear();
    }
    for socket in &mut sockets {
        let packet = receive(socket);
        let (header, _) = Response::decode(Some(OpCode::Exists), &packet).expect("valid");
        assert_eq!(header.err, ErrorCode::NoNode.number());
    }
    let path = "/fires".parse().expect("valid");
    driver.client().create(&path, "", CreateMode::Persistent).wait().expect("written");
    for socket in &mut sockets {
        let packet = receive(socket);
        assert!(matches!(Response::decode(None, &packet), Ok((_, Response::Event(_)))));
    }
    // After all these clients have hung up, the listener must still serve a new one.
    let half = sockets.split_off(200);
    drop(sockets);
    drop(half);
    let mut socket = dial(listener.local_addr());
    assert_ne!(connect(&mut socket), 0);
}
