//! A test fixture: one or more members and socketless connections, on virtual time.
//!
//! The `World` does a listener's work by hand. All connections go to member 1, and a client is
//! known by its index. A turn usually takes one tick of 50 ms. Four turns are enough for a read,
//! and six for a write. Sessions have a timeout of 6 s. The password of the session of client `id`
//! is 16 bytes with the value `id + 7`, and the superuser authenticates as `super:test`.

use std::{collections::VecDeque, net::IpAddr, sync::Arc, time::Duration};

use crate::{
    ClusterId, Config, Now,
    base::{
        config::Limits,
        id::{Boot, NodeId, Secret, StoreId},
    },
    client::{Gateway, GatewayEvent},
    core::node::Restored,
    driver::{Host, Inbox, Log, MemoryNetwork},
    zookeeper::{
        backlog::{Connections, NotificationBacklog},
        record::*,
        *,
    },
};

/// A cluster, and the connections to its first member.
pub(super) struct World {
    pub(super) host: Host,
    /// The other members, as long as they can be reached.
    pub(super) others: Vec<Host>,
    /// Whether the member of the clients has crashed. It has no turns while this is set.
    pub(super) crashed: bool,
    /// The channel between the connections and the member.
    gateway: Gateway,
    pub(super) now: Duration,
    pub(super) watches: Watches,
    /// The notifications and responses that did not fit into a turn. All events of the gateway pass
    /// through it.
    pub(super) backlog: NotificationBacklog,
    /// The limit on the watches of each later connection.
    pub(super) watches_max: usize,
    pub(super) clients: Vec<Client>,
    /// A buffer for the events of the gateway.
    told: Vec<GatewayEvent>,
}

/// A client's side: what it has received, and what it waits for.
pub(super) struct Client {
    pub(super) connection: Connection,
    /// Whether it reads the connection's output. Otherwise the output piles up.
    pub(super) reads: bool,
    received: Vec<u8>,
    /// The xid and the operation of each request that awaits its response, oldest first.
    pub(super) waits: VecDeque<(i32, OpCode)>,
    /// The number of requests so far, from which the next xid follows.
    sent: i32,
}

/// A packet from the server, without its length. It starts with the xid, which is -1 for an event.
#[derive(Debug)]
pub(super) struct Packet(pub(super) Vec<u8>);

impl World {
    pub(super) fn new() -> Self {
        Self::of(1, Limits::default())
    }

    /// Returns a cluster with this number of voters, which has elected a leader.
    pub(super) fn of(members: u64, limits: Limits) -> Self {
        let board = MemoryNetwork::new();
        let ids: Vec<NodeId> = (1..=members).filter_map(NodeId::new).collect();
        let mut hosts = ids.iter().map(|&id| {
            let config = Config::founding(ClusterId::named("zk"), id, ids.clone());
            // `found_at_once` skips the seconds in which founders listen for an existing cluster.
            let config = config.limits(limits.clone()).found_at_once(true).build().expect("valid");
            let inbox = Inbox::new();
            let line = board.connect(id, inbox.clone());
            let boot = Boot { counter: 1, nonce: 1 };
            let restored = Restored::new(StoreId::from_bytes([id.as_u64() as u8; 16]), boot);
            let builder = Host::builder(config);
            // The handles get a clock that stands still. On a busy machine the real clock would run
            // ahead of the turns, and count as a delay. `draws` replaces random bytes, and differs
            // between members.
            let mut draws = u128::from(id.as_u64()) << 64;
            builder
                .simulated(crate::sys::task::Clock::new(|| Duration::ZERO), move || {
                    draws += 1;
                    draws.to_le_bytes()
                })
                .transport(line, inbox)
                .open(Log::Memory.with(restored))
                .expect("it opens")
        });
        let host = hosts.next().expect("there is one");
        let others = hosts.collect();
        // The closure would wake a listener, but `run` looks for events in every turn.
        let gateway = host.client().gateway(|| {});
        let (clients, told) = (Vec::new(), Vec::new());
        let (now, watches) = (Duration::ZERO, Watches::default());
        let crashed = false;
        let backlog = NotificationBacklog::new(ListenerOptions::default().held_bytes_max);
        let watches_max = WATCHES_MAX;
        let mut world = Self {
            host,
            others,
            crashed,
            gateway,
            now,
            watches,
            backlog,
            watches_max,
            clients,
            told,
        };
        // Two seconds, which is enough for an election.
        world.run(40);
        world
    }

    /// Runs so many turns, and passes the requests, responses and events of each.
    pub(super) fn run(&mut self, turns: usize) {
        for _ in 0..turns {
            let mut asks = Vec::new();
            for (id, client) in self.clients.iter_mut().enumerate() {
                client.connection.tick(self.now);
                client.connection.take_asks(|ask| asks.push((id as u64, ask)));
            }
            self.gateway.send(asks);
            for other in &mut self.others {
                other.turn(Now { mono: self.now, wall_ms: 1_000 });
            }
            if self.crashed {
                self.now += Duration::from_millis(50);
                continue;
            }
            let turn = self.host.turn(Now { mono: self.now, wall_ms: 1_000 });
            // Time passes only when the member has no work left.
            if !turn.has_more {
                self.now = turn.next_tick;
            }
            self.gateway.take(&mut self.told);
            for told in std::mem::take(&mut self.told) {
                self.tell(told);
            }
            // The closure says that the turn always has time left.
            self.backlog.catch_up(
                &mut ById(&mut self.clients),
                &mut self.watches,
                self.now,
                || true,
            );
            for client in &mut self.clients {
                while client.reads && !client.connection.output().is_empty() {
                    let front = client.connection.output().to_vec();
                    client.received.extend_from_slice(&front);
                    client.connection.sent(front.len(), &mut self.watches, self.now);
                }
            }
        }
    }

    fn tell(&mut self, told: GatewayEvent) {
        let clients = &mut ById(&mut self.clients);
        let watches = &mut self.watches;
        match told {
            // A response of the member for the connection `id`.
            GatewayEvent::Guest(id, answer) => {
                self.backlog.answer(id, answer, clients, watches, self.now);
            }
            GatewayEvent::Changes(changes) => self.backlog.notify(changes, clients, watches),
            GatewayEvent::Gone(error) => panic!("{error}"),
        }
    }

    /// Adds a client, sends its handshake and leaves time for the response. Returns the client's
    /// index. A `session` of 0 asks for a new one.
    pub(super) fn dial(&mut self, session: i64, password: Option<&[u8]>) -> usize {
        self.dial_having_seen(0, session, password)
    }

    /// Like `dial`, for a client that claims to have seen `last_zxid_seen`.
    pub(super) fn dial_having_seen(
        &mut self,
        last_zxid_seen: i64,
        session: i64,
        password: Option<&[u8]>,
    ) -> usize {
        let id = self.send_handshake(last_zxid_seen, session, password);
        self.run(4);
        id
    }

    /// Adds a client and passes its first packet to the connection, but not yet to the member.
    pub(super) fn send_handshake(
        &mut self,
        last_zxid_seen: i64,
        session: i64,
        password: Option<&[u8]>,
    ) -> usize {
        let id = self.clients.len();
        let (peer, secret): (IpAddr, _) = ([127, 0, 0, 1].into(), [id as u8 + 7; 16]);
        let options = ConnectionOptions {
            // The digest of `super:test`.
            super_digest: Some("super:D/InIHSb7yEEbrWz8b9l71RjZJU=".into()),
            watches_max: self.watches_max,
            ..ConnectionOptions::default()
        };
        let who = (id as u64, peer);
        let connection =
            Connection::new(Arc::new(options), who, Secret::from_bytes(secret), self.now);
        let (received, waits) = (Vec::new(), VecDeque::new());
        self.clients.push(Client { connection, reads: true, received, waits, sent: 0 });
        let mut packet = Vec::new();
        let (protocol_version, timeout) = (0, 6_000);
        let read_only = Some(false);
        ConnectRequest { protocol_version, last_zxid_seen, timeout, session, password, read_only }
            .encode(&mut packet);
        self.feed(id, &packet);
        id
    }

    /// Adds a client with a new session. Returns its index and the id of the session.
    pub(super) fn connect(&mut self) -> (usize, i64) {
        let id = self.dial(0, Some(&[0; 16]));
        let packet = self.clients[id].packet().expect("it is answered");
        let response = ConnectResponse::decode(&packet.0).expect("valid");
        assert_eq!((response.timeout, response.read_only), (6_000, Some(false)));
        (id, response.session)
    }

    /// Passes `packet` to the client's connection, preceded by its length.
    pub(super) fn feed(&mut self, id: usize, packet: &[u8]) {
        let length = u32::try_from(packet.len()).expect("short").to_be_bytes();
        let client = &mut self.clients[id];
        // In pieces, as a network may cut it.
        for piece in length.iter().chain(packet).copied().collect::<Vec<u8>>().chunks(7) {
            client.connection.receive(piece, &mut self.watches, self.now);
        }
    }

    /// Sends a request without running a turn, and returns its xid.
    pub(super) fn send(&mut self, id: usize, request: &Request<'_>) -> i32 {
        let client = &mut self.clients[id];
        client.sent += 1;
        // The protocol fixes the xids of pings and of authentication.
        let xid = match request {
            Request::Ping => -2,
            Request::Auth(_) => -4,
            _ => client.sent,
        };
        client.waits.push_back((xid, request.op()));
        let mut packet = Vec::new();
        request.encode(xid, &mut packet);
        self.feed(id, &packet);
        xid
    }

    /// Sends a request, runs enough turns for a commit, and returns the error code, 0 for success.
    pub(super) fn ask(&mut self, id: usize, request: &Request<'_>) -> i32 {
        let xid = self.send(id, request);
        self.run(6);
        let (header, _) = self.clients[id].answer();
        assert_eq!(header.xid, xid);
        header.err
    }

    /// Runs a few turns, and takes the client's packets, which must all be events. Returns their
    /// types and paths.
    pub(super) fn events(&mut self, id: usize) -> Vec<(i32, String)> {
        self.run(4);
        let mut events = Vec::new();
        while let Some(packet) = self.clients[id].packet() {
            let (header, response) = Response::decode(None, &packet.0).expect("an event");
            assert_eq!(header.xid, -1);
            let Response::Event(event) = response else { panic!("{response:?}") };
            events.push((event.kind, event.path.to_string()));
        }
        events
    }
}

/// The connections of the clients, by their numbers.
struct ById<'a>(&'a mut [Client]);

impl Connections for ById<'_> {
    fn open(&mut self, id: u64) -> Option<&mut Connection> {
        Some(&mut self.0[id as usize].connection)
    }
}

impl Client {
    /// Takes the next packet, if a whole one has arrived.
    pub(super) fn packet(&mut self) -> Option<Packet> {
        let length = u32::from_be_bytes(self.received.get(..4)?.try_into().ok()?) as usize;
        let packet = self.received.get(4..4 + length)?.to_vec();
        self.received.drain(..4 + length);
        Some(Packet(packet))
    }

    /// Takes the next packet, which must be the response to the oldest request.
    pub(super) fn answer(&mut self) -> (ReplyHeader, Packet) {
        let (xid, op) = self.waits.pop_front().expect("something was asked");
        let packet = self.packet().expect("it is answered");
        let (header, _) = Response::decode(Some(op), &packet.0).expect("valid");
        assert_eq!(header.xid, xid, "{op:?}");
        (header, packet)
    }
}

/// The default limit on the watches of each client.
pub(super) const WATCHES_MAX: usize = 8;

/// Returns the ACL that grants everyone all five permissions.
pub(super) fn open() -> Vec<AclEntry<'static>> {
    vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }]
}

/// Returns a create with one byte of data. `flags` is 0 for persistent, 1 for ephemeral, 2 for
/// persistent sequential, and 3 for ephemeral sequential.
pub(super) fn create<'a>(path: &'a str, flags: i32) -> Request<'a> {
    let request = CreateRequest { path, data: Some(b"x"), acl: open(), flags };
    Request::Create(OpCode::Create, request)
}

pub(super) fn delete(path: &str) -> Request<'_> {
    Request::Delete(VersionRequest { path, version: -1 })
}

pub(super) fn get(path: &str, watch: bool) -> Request<'_> {
    Request::GetData(WatchedRequest { path, watch })
}

/// Returns a write that expects `version`. The version -1 matches any.
pub(super) fn set(path: &str, version: i32) -> Request<'_> {
    Request::SetData(SetDataRequest { path, data: Some(b"new"), version })
}
