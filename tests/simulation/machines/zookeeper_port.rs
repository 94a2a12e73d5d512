//! The ZooKeeper ports of the members, with the production [`Connection`], and the sockets of their
//! clients.
//!
//! A port does what `zookeeper::Listener` does for real sockets, in the same order.
//!
//! A client uses a `Socket`, and the simulator moves its bytes through a `Stream` to the `Port` of
//! a server. A port reaches its member through a `Gateway`. A connection is identified by the
//! `number` of its stream.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    mem,
    net::Ipv4Addr,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

use super::pipe::{Pipe, Read};
use crate::{
    base::{
        cost::{self, Spent, Unit},
        id::{NodeId, Secret},
    },
    client::{Client, Gateway, GatewayAnswer, GatewayEvent, GatewayRequest},
    sim::{Cluster, Rng, machine::Machine, network::Network},
    zookeeper::{
        Connection, ConnectionOptions, ListenerOptions, Watches,
        backlog::{Connections, NotificationBacklog},
        listings::Listings,
    },
};

/// A handle with which applications dial. It holds the sockets that have no `Stream` yet.
#[derive(Clone, Debug, Default)]
pub(in crate::sim) struct Sockets(Rc<RefCell<Vec<Rc<Buffers>>>>);

/// The client's end of a connection. Dropping it closes the connection.
#[derive(Debug)]
pub(in crate::sim) struct Socket(Rc<Buffers>);

/// The state that a `Socket` shares with its `Stream`.
#[derive(Debug)]
struct Buffers {
    /// The machine of the client.
    client: NodeId,
    /// A number that selects the server, modulo the number of servers.
    choice: u64,
    unsent: RefCell<Vec<u8>>,
    received: RefCell<Vec<u8>>,
    /// Whether the client has dropped its `Socket`.
    is_dropped: Cell<bool>,
    /// Whether the client has learned that the server has closed the connection.
    is_closed: Cell<bool>,
    /// See `Socket::was_resumed_late`.
    was_resumed_late: Rc<Cell<bool>>,
}

/// The connections of all ZooKeeper clients.
#[derive(Debug)]
pub(in crate::sim) struct Streams {
    sockets: Sockets,
    open: BTreeMap<u64, Stream>,
    last_number: u64,
    rng: Rng,
}

/// A connection. An empty frame in one of its pipes is the close of that direction.
#[derive(Debug)]
struct Stream {
    buffers: Rc<Buffers>,
    server: NodeId,
    phase: Phase,
    requests: Pipe,
    responses: Pipe,
    /// Whether the client's close has been written to `requests`. It may not have arrived yet.
    has_client_closed: bool,
    /// Whether the connection wants no input, or has output that did not fit into `responses`.
    /// Requests that arrive then schedule no turn. Instead, the port tries again at each step.
    is_blocked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The dial succeeds or fails at this time.
    Dialing(Duration),
    /// The kernel has accepted it for the process with this start count.
    Accepted(u64),
    /// The server has closed it, or its process has ended.
    Closed,
}

/// The ZooKeeper port of one process.
pub(in crate::sim) struct Port {
    /// `None` until the first tick, and from the end of a gateway until the next tick.
    gateway: Option<Gateway>,
    /// Set when the gateway or the backlog has events, so that the port needs a turn.
    has_events: Arc<AtomicBool>,
    connections: BTreeMap<u64, Connection>,
    watches: Watches,
    /// The notifications and responses that did not fit into the budget of a turn.
    backlog: NotificationBacklog,
    /// The queue of connections whose next request is a listing of children. Only a few listings
    /// may be in flight at a time.
    listings: Listings,
    /// The requests of this turn for the gateway, each with the number of its connection.
    asks: Vec<(u64, GatewayRequest)>,
    /// The time of the next tick, on the machine's clock.
    next_tick: Duration,
}

/// The surroundings of a port during its turn.
struct PortTurn<'a> {
    server: NodeId,
    life: u64,
    now: Duration,
    shown: Duration,
    network: &'a Network,
    streams: &'a mut Streams,
}

impl Sockets {
    /// Dials the server that `choice` selects. Consecutive choices select the servers in turn.
    pub(in crate::sim) fn dial(&self, client: NodeId, choice: u64) -> Socket {
        let buffers = Rc::new(Buffers {
            client,
            choice,
            unsent: RefCell::default(),
            received: RefCell::default(),
            is_dropped: Cell::new(false),
            is_closed: Cell::new(false),
            was_resumed_late: Rc::default(),
        });
        self.0.borrow_mut().push(Rc::clone(&buffers));
        Socket(buffers)
    }
}

impl Socket {
    /// Sends a packet, with its length in front.
    pub(in crate::sim) fn send(&self, packet: &[u8]) {
        let mut unsent = self.0.unsent.borrow_mut();
        unsent.extend((packet.len() as u32).to_be_bytes());
        unsent.extend(packet);
    }

    /// Returns the next packet that has arrived.
    pub(in crate::sim) fn receive(&self) -> Option<Vec<u8>> {
        let mut received = self.0.received.borrow_mut();
        // A packet begins with its length, in four bytes.
        let end = 4 + u32::from_be_bytes(*received.first_chunk()?) as usize;
        (received.len() >= end).then(|| received.drain(..end).skip(4).collect())
    }

    pub(in crate::sim) fn is_closed(&self) -> bool {
        self.0.is_closed.get()
    }

    /// Returns a flag that is set if the server resumes the session after the client has closed
    /// this socket, and before that close has arrived. The server then accepts writes from this
    /// abandoned connection, which no server could prevent.
    pub(in crate::sim) fn was_resumed_late(&self) -> Rc<Cell<bool>> {
        Rc::clone(&self.0.was_resumed_late)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.0.is_dropped.set(true);
    }
}

impl Streams {
    pub(in crate::sim) fn new(sockets: Sockets, rng: Rng) -> Self {
        Self { sockets, open: BTreeMap::new(), last_number: 0, rng }
    }

    /// Returns the time of the next arrival or tick.
    pub(in crate::sim) fn next_at(&self, machines: &[Machine]) -> Option<Duration> {
        // A port shares its member's thread, so it runs only when that is neither busy nor paused.
        let free_at =
            |machine: &Machine| Some(machine.process()?.working_until().max(machine.paused_until));
        let streams = self.open.values().flat_map(|stream| {
            let server = machines.iter().find(|machine| machine.id == stream.server);
            let requests = match stream.phase {
                Phase::Dialing(due) => Some(due),
                Phase::Accepted(_) if !stream.is_blocked => stream
                    .requests
                    .next_at()
                    .zip(server.and_then(free_at))
                    .map(|(at, free)| at.max(free)),
                Phase::Accepted(_) | Phase::Closed => None,
            };
            requests.into_iter().chain(stream.responses.next_at())
        });
        let ports = machines.iter().filter_map(|machine| {
            let port = machine.process()?.port.as_ref()?;
            let has_events = port.has_events.load(Ordering::Relaxed);
            let due = if has_events { Duration::ZERO } else { machine.clock.when(port.next_tick) };
            Some(due.max(free_at(machine)?))
        });
        streams.chain(ports).min()
    }
}

impl Stream {
    /// Returns the time that a packet takes now.
    fn delay(&self, network: &Network, rng: &mut Rng) -> Duration {
        network.latency((self.buffers.client, self.server)) + HOP + rng.exponential(DELAY)
    }

    /// Closes the server's end.
    fn close(&mut self, now: Duration, delay: Duration) {
        self.phase = Phase::Closed;
        self.responses.write(now, Bytes::new(), delay);
    }

    /// Returns whether the client's close has reached the server's kernel.
    fn has_ended(&self, now: Duration, network: &Network) -> bool {
        self.has_client_closed
            && self.requests.has_arrived(now)
            && network.passes((self.buffers.client, self.server))
    }
}

impl Cluster {
    /// Moves the packets of ZooKeeper clients, and turns the ports that have work.
    pub(in crate::sim) fn run_zookeeper(&mut self) {
        let Some(mut streams) = self.zookeeper.take() else { return };
        let dialed = mem::take(&mut *streams.sockets.0.borrow_mut());
        dialed.into_iter().for_each(|buffers| self.add_stream(&mut streams, buffers));
        streams.open.retain(|_, stream| self.advance_stream(stream, &mut streams.rng));
        (0..self.machines.len()).for_each(|at| self.turn_port(at, &mut streams));
        self.zookeeper = Some(streams);
    }

    /// Returns the machine that a ZooKeeper client reaches if it dials with `choice`.
    pub(in crate::sim) fn zookeeper_server(&self, choice: u64) -> NodeId {
        let servers = self.servers();
        servers[(choice % servers.len() as u64) as usize]
    }

    fn add_stream(&self, streams: &mut Streams, buffers: Rc<Buffers>) {
        let server = self.zookeeper_server(buffers.choice);
        let latency = self.network.latency((buffers.client, server));
        let bandwidth = self.network.links.bandwidth_of((buffers.client, server));
        let pipe = || Pipe::new(bandwidth, latency);
        let stream = Stream {
            buffers,
            server,
            // TCP's handshake takes one round trip.
            phase: Phase::Dialing(self.now + 2 * (latency + HOP)),
            requests: pipe(),
            responses: pipe(),
            has_client_closed: false,
            is_blocked: false,
        };
        streams.last_number += 1;
        streams.open.insert(streams.last_number, stream);
    }

    /// Does the work of both kernels. Returns whether the stream still exists.
    fn advance_stream(&mut self, stream: &mut Stream, rng: &mut Rng) -> bool {
        let now = self.now;
        let buffers = Rc::clone(&stream.buffers);
        let passes_back = self.network.passes((stream.server, buffers.client));
        let server = self.machine(stream.server).filter(|server| server.process().is_some());
        let life = server.map(|server| server.lives);
        match stream.phase {
            Phase::Dialing(_) | Phase::Closed if buffers.is_dropped.get() => return false,
            Phase::Dialing(due) if due <= now => match life {
                // The handshake needs both directions.
                _ if !(passes_back && self.network.passes((buffers.client, stream.server))) => {
                    stream.phase = Phase::Dialing(now + RETRANSMISSION);
                }
                Some(life) => stream.phase = Phase::Accepted(life),
                // No process listens, so the kernel refuses the connection.
                None => stream.close(now, Duration::ZERO),
            },
            // The process that has accepted the connection has ended.
            Phase::Accepted(accepted) if life != Some(accepted) => {
                stream.close(now, stream.delay(&self.network, rng));
            }
            _ => {}
        }
        // The client's kernel sends the pending bytes, and then the close if the socket was
        // dropped.
        if matches!(stream.phase, Phase::Accepted(_)) && !stream.has_client_closed {
            let unsent = buffers.unsent.take();
            stream.has_client_closed = buffers.is_dropped.get();
            let packets = Some(unsent.into()).filter(|packets: &Bytes| !packets.is_empty());
            for frame in packets.into_iter().chain(stream.has_client_closed.then(Bytes::new)) {
                stream.requests.write(now, frame, stream.delay(&self.network, rng));
            }
        }
        while let Some(read) = stream.responses.read(now, || passes_back) {
            let Read::Frame(bytes) = read else { continue };
            buffers.is_closed.set(bytes.is_empty());
            buffers.received.borrow_mut().extend(bytes);
            if let Some(process) = self.machine_mut(buffers.client).and_then(Machine::process_mut) {
                // This schedules a poll of the client's application, which has new input.
                process.poll_by(now);
            }
        }
        true
    }

    /// Gives the port on the machine at position `at` a turn, if it has work and its thread is
    /// free.
    fn turn_port(&mut self, at: usize, streams: &mut Streams) {
        let now = self.now;
        let machine = &mut self.machines[at];
        let server = machine.id;
        let life = machine.lives;
        let shown = machine.clock.at(now);
        let is_paused = machine.paused_until > now;
        let Some(process) = machine.process_mut() else { return };
        let has_input = streams.open.values().any(|stream| {
            let is_own = stream.server == server && stream.phase == Phase::Accepted(life);
            is_own && (stream.is_blocked || stream.requests.next_at().is_some_and(|at| at <= now))
        });
        let is_due =
            |port: &Port| port.next_tick <= shown || port.has_events.load(Ordering::Relaxed);
        let has_work = has_input || process.port.as_deref().is_some_and(is_due);
        if !has_work || is_paused || process.working_until() > now {
            return;
        }
        let client = process.client().clone();
        let before = Spent::now();
        let port = process.port.get_or_insert_with(|| Box::new(Port::new()));
        port.turn(
            &client,
            &mut PortTurn { server, life, now, shown, network: &self.network, streams },
        );
        // With `has_costs`, the work that the turn has counted keeps the thread busy in virtual
        // time.
        if self.has_costs {
            process.charge(now, Spent::now().since(before));
        }
        // The port may have sent asks, for which the host needs a turn.
        process.notice_input(now);
    }
}

impl Port {
    fn new() -> Self {
        Self {
            gateway: None,
            has_events: Arc::default(),
            connections: BTreeMap::new(),
            watches: Watches::default(),
            // As in the listener, the backlog may take half of the memory for connections.
            backlog: NotificationBacklog::new(ListenerOptions::default().held_bytes_max / 2),
            listings: Listings::default(),
            asks: Vec::new(),
            next_tick: Duration::ZERO,
        }
    }

    /// Accepts new connections, passes on the member's events, and serves each connection.
    fn turn(&mut self, client: &Client, turn: &mut PortTurn<'_>) {
        let own = turn.streams.open.iter().filter(|(_, stream)| stream.server == turn.server);
        let own = own.filter(|(_, stream)| stream.phase == Phase::Accepted(turn.life));
        let numbers: Vec<u64> = own.map(|(number, _)| *number).collect();
        for &number in &numbers {
            self.connections.entry(number).or_insert_with(|| {
                let options = Arc::new(ConnectionOptions::default());
                let secret = Secret::from_bytes(turn.streams.rng.bytes());
                // `with_listings_in_turn` makes each listing wait in the queue `listings`.
                Connection::new(options, (number, Ipv4Addr::LOCALHOST.into()), secret, turn.shown)
                    .with_listings_in_turn()
            });
            self.discard_if_abandoned(number, turn);
        }
        self.take_events(turn);
        if turn.shown >= self.next_tick {
            self.tick(client, turn.shown);
        }
        for number in numbers {
            self.read(number, turn);
            self.write(number, turn);
        }
        // Listings do not start when they are read, but here, in the order of their queue.
        while let Some(number) = self.listings.next(|number| self.connections.get(&number)) {
            let connection = self.connections.get_mut(&number).expect("it was just found");
            connection.start_listing(&mut self.watches, turn.shown);
            self.write(number, turn);
        }
        let asks = mem::take(&mut self.asks);
        if let Some(gateway) = &self.gateway {
            gateway.send(asks);
        }
    }

    /// Opens a gateway if there is none, and lets the connections check their timeouts.
    fn tick(&mut self, client: &Client, shown: Duration) {
        self.next_tick = shown + TICK;
        self.gateway.get_or_insert_with(|| {
            let has_events = Arc::clone(&self.has_events);
            client.gateway(move || has_events.store(true, Ordering::Relaxed))
        });
        self.connections.values_mut().for_each(|connection| connection.tick(shown));
    }

    /// Passes the responses and the changes from the gateway to the connections.
    fn take_events(&mut self, turn: &PortTurn<'_>) {
        self.has_events.store(false, Ordering::Relaxed);
        let mut events = Vec::new();
        self.gateway.iter().for_each(|gateway| gateway.take(&mut events));
        let Self { connections, watches, backlog, .. } = self;
        for event in events {
            match event {
                // A response for one connection, which may have closed since its ask.
                GatewayEvent::Guest(number, answer) => {
                    if !connections.contains_key(&number) {
                        continue;
                    }
                    let stream = &turn.streams.open[&number];
                    // The client's close is still on its way, so the server cannot know of it.
                    let is_late =
                        stream.has_client_closed && !stream.has_ended(turn.now, turn.network);
                    if is_late && matches!(answer, GatewayAnswer::Session(Ok(_))) {
                        stream.buffers.was_resumed_late.set(true);
                    }
                    backlog.answer(number, answer, connections, watches, turn.shown);
                }
                GatewayEvent::Changes(changes) => backlog.notify(changes, connections, watches),
                GatewayEvent::Gone(_) => self.gateway = None,
            }
        }
        // The closure tells whether the turn has time left. A simulated turn has no limit in real
        // time.
        backlog.catch_up(connections, watches, turn.shown, || true);
        if !backlog.is_empty() {
            self.has_events.store(true, Ordering::Relaxed);
        }
    }

    fn read(&mut self, number: u64, turn: &mut PortTurn<'_>) {
        let connection = self.connections.get_mut(&number).expect("it was accepted");
        let stream = turn.streams.open.get_mut(&number).expect("it is open");
        let passes = || turn.network.passes((stream.buffers.client, turn.server));
        while connection.wants_input() {
            match stream.requests.read(turn.now, passes) {
                Some(Read::Frame(bytes)) if bytes.is_empty() => connection.hang_up(),
                Some(Read::Frame(bytes)) => {
                    cost::count(Unit::Byte, bytes.len());
                    connection.receive(&bytes, &mut self.watches, turn.shown);
                }
                // Only a part of a frame has arrived.
                Some(Read::Part) => {}
                None => break,
            }
        }
        self.discard_if_abandoned(number, turn);
    }

    /// Hangs up a connection that is resuming a session although its client has closed it. Its
    /// writes could otherwise overtake those on the client's next connection.
    fn discard_if_abandoned(&mut self, number: u64, turn: &PortTurn<'_>) {
        let connection = self.connections.get_mut(&number).expect("it was accepted");
        if connection.is_resuming() && turn.streams.open[&number].has_ended(turn.now, turn.network)
        {
            connection.hang_up();
        }
    }

    /// Sends a connection's output, collects its asks, and closes it if it is over.
    fn write(&mut self, number: u64, turn: &mut PortTurn<'_>) {
        let connection = self.connections.get_mut(&number).expect("it was accepted");
        let stream = turn.streams.open.get_mut(&number).expect("it is open");
        while stream.responses.has_room() && !connection.output().is_empty() {
            let bytes = connection.output().len().min(WRITE_BYTES);
            cost::count(Unit::Byte, bytes);
            let delay = stream.delay(turn.network, &mut turn.streams.rng);
            stream.responses.write(turn.now, connection.output()[..bytes].to_vec().into(), delay);
            connection.sent(bytes, &mut self.watches, turn.shown);
        }
        stream.is_blocked = !(connection.wants_input() && connection.output().is_empty());
        // Without a gateway, the port cannot serve any connection.
        let is_over = connection.is_over() || self.gateway.is_none();
        if is_over {
            connection.abort();
        }
        connection.take_asks(|ask| self.asks.push((number, ask)));
        // This queues the connection if its next request is a listing.
        self.listings.notice(number, connection);
        if is_over {
            stream.close(turn.now, stream.delay(turn.network, &mut turn.streams.rng));
            self.connections.remove(&number);
            self.watches.leave(number);
        }
    }
}

impl Connections for BTreeMap<u64, Connection> {
    fn open(&mut self, id: u64) -> Option<&mut Connection> {
        self.get_mut(&id)
    }
}

/// The shortest time of a trip.
const HOP: Duration = Duration::from_micros(100);
/// The mean random delay that is added to each trip.
const DELAY: Duration = Duration::from_micros(300);
/// The time after which TCP repeats an unanswered packet of a dial.
const RETRANSMISSION: Duration = Duration::from_secs(1);
/// The interval at which connections check their timeouts, as in the listener.
const TICK: Duration = Duration::from_millis(100);
/// The most bytes that one write puts on a socket.
const WRITE_BYTES: usize = 16 << 10;
