//! A ZooKeeper client that sends arbitrary, fragmented input and may never read, next to a
//! well-behaved client.
//!
//! Each step of a script begins with a byte that selects it: raw bytes (0), an opcode with a random
//! body (1), a mutated request (2 and 3), a handshake (4), a delay (5), a read of the responses
//! (6), or a new connection (7).
//!
//! There are no sockets: `Server` plays the listener.

use std::{collections::VecDeque, net::IpAddr, sync::Arc, time::Duration};

use super::{
    input::Input,
    packets::{framed, hello, round_trips},
};
use crate::{
    base::{
        config::Config,
        id::{ClusterId, Secret},
        time::Now,
    },
    client::{Gateway, GatewayEvent},
    core::node::Restored,
    driver::{Host, Inbox, Log, MemoryNetwork},
    zookeeper::{
        ConnectResponse, Connection, ConnectionOptions, OpCode, Response, Watches,
        samples::requests,
    },
};

/// Treats the input as a packet for the codec or, if its first byte is at least 128, as a script of
/// client actions.
pub(super) fn zookeeper(data: &[u8]) {
    match data.split_first() {
        Some((CONVERSATION.., script)) => converse(script),
        _ => round_trips(data),
    }
}

/// Checks that any client gets well-formed responses in order, stays within its memory limits, and
/// does not affect other clients.
fn converse(script: &[u8]) {
    let mut server = Server::new();
    let mut input = Input::new(script);
    let mut client_side = FuzzedClient::new(server.connection());
    for _ in 0..STEPS_MAX {
        if input.is_spent() {
            break;
        }
        match input.below(8) {
            0 => {
                client_side.is_malformed = true;
                let bytes = input.bytes(64);
                server.feed(&mut client_side, &bytes, &mut input);
            }
            1 => {
                let op = OpCode::ALL[input.below(OpCode::ALL.len())].number();
                // The four zeros are the room for the xid, which `send` fills in.
                let packet = [&[0; 4][..], &op.to_be_bytes(), &input.bytes(48)].concat();
                server.send(&mut client_side, packet, &mut input);
            }
            2 | 3 => {
                let packet = changed_request(&mut input);
                server.send(&mut client_side, packet, &mut input);
            }
            4 => {
                let (session, mut packet) = (i64::from(input.byte() % 3), Vec::new());
                // The session of the first fuzzed connection is 1. Its secret is its id, which is 3
                // because `Server::new` has used 2. These small ranges thus let a later handshake
                // resume that session, or present a wrong secret.
                let secret = u128::from(input.byte() % 4).to_le_bytes();
                hello(session, &secret).encode(&mut packet);
                server.send(&mut client_side, packet, &mut input);
            }
            5 => server.run(&mut client_side, Duration::from_millis(input.short().into())),
            6 => server.take(&mut client_side, input.byte()),
            _ => {
                server.leave(&mut client_side);
                client_side = FuzzedClient::new(server.connection());
            }
        }
        assert!(client_side.connection.pending() <= REQUESTS_MAX, "too many pending requests");
    }
    server.leave(&mut client_side);
    server.serves_another();
}

/// Returns a valid request with a few bytes changed.
fn changed_request(input: &mut Input) -> Vec<u8> {
    let (mut requests, mut packet) = (requests(), Vec::new());
    let at = input.below(requests.len());
    requests.swap_remove(at).encode(0, &mut packet);
    for _ in 0..input.below(4) {
        let at = input.below(packet.len());
        packet[at] = input.byte();
    }
    packet
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    // Each script has a handshake (4, 0, 0) in fragments of 10 bytes (9), and then six of the
    // sample requests, unchanged (2, at, 0) and in fragments of 8 bytes (7). Each packet is
    // followed by a delay of 200 ms (5, 200, 0) and a read of all responses (6, 255).
    let script = |from: u8| {
        let asks = (from..from + 6).flat_map(|at| [2, at, 0, 7, 5, 200, 0, 6, 255]);
        [CONVERSATION, 4, 0, 0, 9, 5, 200, 0, 6, 255].into_iter().chain(asks).collect()
    };
    let scripts = (0..requests().len()).step_by(6).map(|from| script(from as u8));
    // A ping as 12 raw bytes, without a handshake: its length, the xid -1 and the opcode 11. The
    // last byte selects fragments of two bytes.
    let raw = vec![CONVERSATION, 0, 12, 0, 0, 0, 8, 255, 255, 255, 255, 0, 0, 0, 11, 1];
    super::packets::seeds().into_iter().chain(scripts).chain([raw]).collect()
}

/// A node, with the state that its listener would keep.
struct Server {
    host: Host,
    gateway: Gateway,
    watches: Watches,
    options: Arc<ConnectionOptions>,
    now: Duration,
    /// The id of the last connection, which is also its secret.
    next: u64,
}

/// The client side of a connection.
struct FuzzedClient {
    id: u64,
    connection: Connection,
    /// The xid and the opcode of each sent packet. The first is the handshake.
    sent: VecDeque<(i32, i32)>,
    /// The xid of the last request.
    numbers: i32,
    /// Whether the response to the handshake has arrived.
    greeted: bool,
    /// The bytes of a response that is not complete yet.
    received: Vec<u8>,
    /// Whether the client has sent malformed or incomplete packets, so responses are unpredictable.
    is_malformed: bool,
}

impl Server {
    /// Starts a single member, and runs it until it leads.
    fn new() -> Self {
        let (cluster, id) = (ClusterId::named("fuzz"), super::samples::NODE);
        let config = Config::founding(cluster, id, [id])
            .found_at_once(true)
            .heartbeat_ticks(1)
            .election_ticks(2);
        let config = match config.renewal_interval(TICK * 2).build() {
            Ok(config) => config,
            Err(error) => panic!("the defaults are valid: {error}"),
        };
        let inbox = Inbox::new();
        let line = MemoryNetwork::new().connect(id, inbox.clone());
        let incarnation = super::samples::incarnation();
        let restored = Restored::new(incarnation.store, incarnation.boot);
        let host =
            match Host::builder(config).transport(line, inbox).open(Log::Memory.with(restored)) {
                Ok(host) => host,
                Err(error) => panic!("an empty log: {error}"),
            };
        // The closure would wake a listener's thread, but `tell` polls the gateway instead.
        let gateway = host.client().gateway(|| {});
        let mut options = ConnectionOptions::default();
        (options.packet_bytes_max, options.requests_max) = (PACKET_BYTES_MAX, REQUESTS_MAX);
        let (watches, options) = (Watches::default(), Arc::new(options));
        let now = Duration::ZERO;
        let mut server = Self { host, gateway, watches, options, now, next: 1 };
        // `run` needs a connection, so this one is opened only to let the election pass.
        let mut anonymous = FuzzedClient::new(server.connection());
        server.run(&mut anonymous, ELECTION);
        server
    }

    /// Returns a new connection, and its id.
    fn connection(&mut self) -> (u64, Connection) {
        self.next += 1;
        let (peer, secret) = (IpAddr::from([127, 0, 0, 1]), u128::from(self.next).to_le_bytes());
        let secret = Secret::from_bytes(secret);
        let options = Arc::clone(&self.options);
        (self.next, Connection::new(options, (self.next, peer), secret, self.now))
    }

    /// Sends a length-prefixed packet with a new xid. The first packet of a connection counts as
    /// the handshake, which has no xid, and is sent unchanged.
    fn send(&mut self, client_side: &mut FuzzedClient, mut packet: Vec<u8>, input: &mut Input) {
        let first = client_side.sent.is_empty() && !client_side.greeted;
        if let Some((number, rest)) = packet.split_first_chunk_mut().filter(|_| !first) {
            client_side.numbers += 1;
            *number = client_side.numbers.to_be_bytes();
            let op = rest.first_chunk().map_or(0, |op| i32::from_be_bytes(*op));
            client_side.sent.push_back((client_side.numbers, op));
        } else {
            client_side.sent.push_back((0, 0));
        }
        self.feed(client_side, &framed(&packet), input);
    }

    /// Feeds bytes in fragments. Bytes that are not accepted wait until the node has responded.
    fn feed(&mut self, client_side: &mut FuzzedClient, bytes: &[u8], input: &mut Input) {
        let piece = 1 + usize::from(input.byte());
        for piece in bytes.chunks(piece) {
            let mut patience = 0;
            while !client_side.connection.wants_input() {
                if client_side.connection.is_over() || patience == TURNS_MAX {
                    // The rest of the bytes is dropped, so the last packet may be incomplete.
                    client_side.is_malformed = true;
                    return;
                }
                patience += 1;
                self.take(client_side, u8::MAX);
                // This is longer than `TICK`, so that the node takes a tick.
                self.run(client_side, Duration::from_millis(60));
            }
            client_side.connection.receive(piece, &mut self.watches, self.now);
        }
    }

    /// Runs the node and ticks the connection for `time`.
    fn run(&mut self, client_side: &mut FuzzedClient, time: Duration) {
        let until = self.now + time;
        for _ in 0..TURNS_MAX {
            client_side.connection.tick(self.now);
            let (id, mut asks) = (client_side.id, Vec::new());
            client_side.connection.take_asks(|ask| asks.push((id, ask)));
            self.gateway.send(asks);
            let turn = self.host.turn(Now { mono: self.now, wall_ms: 1_000 });
            self.tell(client_side);
            // The clock jumps to the next tick only when the node has no work left.
            if !turn.has_more {
                if turn.next_tick > until {
                    break;
                }
                self.now = turn.next_tick;
            }
        }
    }

    /// Passes the node's responses and watch events to the connection.
    fn tell(&mut self, client_side: &mut FuzzedClient) {
        let mut all = Vec::new();
        self.gateway.take(&mut all);
        for told in all {
            match told {
                GatewayEvent::Guest(id, answer) if id == client_side.id => {
                    client_side.connection.answer(answer, &mut self.watches, self.now);
                }
                // This response is for an earlier connection, which has been closed.
                GatewayEvent::Guest(..) => {}
                GatewayEvent::Changes(changes) => {
                    for event in &changes.events {
                        self.watches.fire(event, |id, kind, path| {
                            assert_eq!(id, client_side.id, "a watch of a connection that is gone");
                            client_side.connection.event((kind, path), event);
                        });
                    }
                }
                GatewayEvent::Gone(error) => panic!("the node is gone: {error}"),
            }
        }
    }

    /// Reads `count` of the available bytes, or all for `u8::MAX`, and checks each complete packet.
    fn take(&mut self, client_side: &mut FuzzedClient, count: u8) {
        let mut left = if count == u8::MAX { usize::MAX } else { count.into() };
        while left > 0 && !client_side.connection.output().is_empty() {
            let front = client_side.connection.output();
            let front = front[..front.len().min(left)].to_vec();
            left -= front.len();
            client_side.received.extend_from_slice(&front);
            client_side.connection.sent(front.len(), &mut self.watches, self.now);
        }
        client_side.look();
    }

    /// Closes the connection, as a listener does when the socket closes.
    fn leave(&mut self, client_side: &mut FuzzedClient) {
        client_side.connection.abort();
        self.run(client_side, Duration::ZERO);
        self.watches.leave(client_side.id);
    }

    /// Checks that a well-behaved client is served.
    fn serves_another(&mut self) {
        let (mut client_side, mut packet) = (FuzzedClient::new(self.connection()), Vec::new());
        let mut input = Input::new(&[]);
        hello(0, &[0; 16]).encode(&mut packet);
        self.send(&mut client_side, packet, &mut input);
        // A sync changes nothing, so it serves as a harmless request that must be answered.
        let sync = requests().into_iter().filter(|it| it.op() == OpCode::Sync);
        for request in sync {
            let mut packet = Vec::new();
            request.encode(0, &mut packet);
            self.send(&mut client_side, packet, &mut input);
        }
        for _ in 0..PATIENCE {
            self.run(&mut client_side, TICK);
            self.take(&mut client_side, u8::MAX);
            if client_side.greeted && client_side.sent.is_empty() {
                return;
            }
        }
        panic!("no response to {:?}", client_side.sent);
    }
}

impl FuzzedClient {
    fn new((id, connection): (u64, Connection)) -> Self {
        let (sent, received) = (VecDeque::new(), Vec::new());
        Self { id, connection, sent, numbers: 0, greeted: false, received, is_malformed: false }
    }

    /// Checks that each packet decodes, and that responses are in request order.
    fn look(&mut self) {
        while let Some((length, rest)) = self.received.split_first_chunk() {
            let length = usize::try_from(i32::from_be_bytes(*length));
            let Some((packet, _)) = length.ok().and_then(|it| rest.split_at_checked(it)) else {
                return;
            };
            let packet = packet.to_vec();
            self.received.drain(..4 + packet.len());
            if !self.is_malformed {
                self.check(&packet);
            }
        }
    }

    /// Checks one packet from the server against the oldest request without a response.
    fn check(&mut self, packet: &[u8]) {
        if !self.greeted {
            self.greeted = true;
            self.sent.pop_front();
            assert!(ConnectResponse::decode(packet).is_ok(), "{packet:?}");
            return;
        }
        // The response to a ping has no body, so this decodes only the header.
        let header = match Response::decode(Some(OpCode::Ping), &packet[..HEADER_BYTES]) {
            Ok((header, _)) => header,
            Err(error) => panic!("no header: {error}"),
        };
        if header.xid == EVENT {
            assert!(Response::decode(None, packet).is_ok(), "{packet:?}");
            return;
        }
        let (number, op) = self.sent.pop_front().unwrap_or_default();
        assert_eq!(header.xid, number, "answers come in the order of the requests");
        match OpCode::from_number(op) {
            Some(op) if header.err == 0 => {
                let response = Response::decode(Some(op), packet);
                assert!(response.is_ok(), "{op:?} is answered with {packet:?}");
            }
            // An unknown opcode must be answered with an error.
            known => assert!(known.is_some() || header.err != 0, "{op} is no operation"),
        }
    }
}

/// The lowest first byte that marks a script.
const CONVERSATION: u8 = 128;
/// The size of a response header.
const HEADER_BYTES: usize = 16;
/// The xid of a watch event.
const EVENT: i32 = -1;
/// The most steps of one script.
const STEPS_MAX: usize = 60;
/// The bound of each loop that waits for the node.
const TURNS_MAX: usize = 60;
/// The tick interval of the node.
const TICK: Duration = Duration::from_millis(50);
/// The time within which a single node becomes the leader.
const ELECTION: Duration = Duration::from_millis(250);
/// The ticks for which the well-behaved client waits for its responses. The value is generous.
const PATIENCE: usize = 120;
/// The limits of a connection on the size of a packet and on its pending requests. Both are small,
/// so that short scripts reach them.
const PACKET_BYTES_MAX: usize = 300;
const REQUESTS_MAX: usize = 5;
