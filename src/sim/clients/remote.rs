//! A remote client in the process of a simulated machine, with the production dialer.
//!
//! Its sockets behave as those of TCP: messages arrive in order or not at all. A partition silently
//! stalls a connection until it heals or is closed, and makes a dial hang until it times out. The
//! member's end of a connection has the production backlog.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::pipe::{Pipe, Read};
use crate::{
    base::{cost::Spent, id::NodeId, op::Identities},
    client::Client,
    core::remote::{
        ClientMessage, ConnectionBacklog, ConnectionEvent, DialAction, Dialer, HANDSHAKE_TIMEOUT,
        LinkOptions, RemoteQueue, SocketId,
    },
    driver::{HostContext, LinkLoop},
    sim::{
        Cluster, Rng,
        machine::{Machine, State},
        process::Process,
    },
    sys::task::Clock,
};

/// The loop of a client of `Client::connect`, with both ends of its sockets.
pub(in crate::sim) struct RemoteClient {
    host: LinkLoop,
    client: Client,
    dialer: Dialer,
    rng: Rng,
    /// Whether the client's only address is that of a load balancer. A client with one address
    /// waits longer before it leaves a silent member, and so receives responses that are much
    /// delayed.
    is_balanced: bool,
    dials: BTreeMap<SocketId, Dial>,
    connections: BTreeMap<SocketId, Connection>,
    /// The connection that the link uses.
    current: Option<SocketId>,
    /// The number of the last connection.
    last_number: u64,
    /// The time at which the dialer next has to be polled.
    dials_at: Duration,
    /// The time of the link's next turn.
    turns_at: Duration,
    /// Closed connections whose members have not noticed yet, each with the time at which it will.
    ended: Vec<(Duration, Connection)>,
    /// The number of connections that have broken spontaneously.
    breaks: u64,
}

/// A socket whose hello has not reached a member.
struct Dial {
    to: NodeId,
    /// The start count of the process that has accepted the socket, once one has.
    life: Option<u64>,
    /// The time of the next step.
    due: Duration,
    times_out_at: Duration,
}

/// A socket whose hello a member has accepted.
struct Connection {
    number: u64,
    to: NodeId,
    /// The start count of the member's process.
    life: u64,
    /// The queue through which the member's host responds, as to the real listener.
    remote_queue: Arc<RemoteQueue>,
    /// The responses that the member has not written to the socket yet.
    backlog: ConnectionBacklog,
    /// The arrival time of the member's welcome, until it has arrived.
    welcome_at: Option<Duration>,
    /// The time at which the client learns that the connection is closed.
    closes_at: Option<Duration>,
    requests: Pipe,
    responses: Pipe,
}

/// The client's view of the simulation at one instant.
struct Environment<'a> {
    cluster: &'a mut Cluster,
    now: Duration,
    /// The position and the name of the client's machine.
    position: usize,
    own: NodeId,
    /// The time on the client's clock.
    shown: Duration,
}

/// The response of a machine to a dial.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Presence {
    /// Its process runs, with this start count.
    Running(u64),
    Refusing,
    Silent,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Direction {
    ToMember,
    ToClient,
}

impl RemoteClient {
    pub(super) fn new(clock: Clock, mut rng: Rng, now: Duration, life: u64) -> Self {
        let host_context = HostContext::simulated_remote(clock);
        let options =
            LinkOptions { max_drift_ppm: MAX_DRIFT_PPM, request_timeout: REQUEST_TIMEOUT };
        let secrets = Arc::new(Mutex::new(Rng::new(rng.next())));
        let host = LinkLoop::new(options, &host_context, move || Ok(secrets.lock().bytes()));
        let is_balanced = rng.chance(BALANCED_PPM);
        let given = if is_balanced {
            vec![BALANCER.to_owned()]
        } else {
            // The first machines may all have been replaced, so the client also gets the address of
            // its own.
            (0..GIVEN_MACHINES).map(address).chain([OWN_MACHINE.to_owned()]).collect()
        };
        // The dialer needs random shares between 0 and 1. 1,048,576 is 2^20.
        let mut shares = Rng::new(rng.next());
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        Self {
            host,
            client: host_context.client(),
            dialer: Dialer::new(given, logger, move || shares.below(1 << 20) as f64 / 1_048_576.0),
            rng,
            is_balanced,
            dials: BTreeMap::new(),
            connections: BTreeMap::new(),
            current: None,
            // Members may still know the connection numbers from before a restart, so each start
            // has its own range.
            last_number: life << 20,
            dials_at: now,
            turns_at: now,
            ended: Vec::new(),
            breaks: 0,
        }
    }

    #[cfg(test)]
    pub(in crate::sim) fn set_request_timeout(&mut self, request_timeout: Duration) {
        self.host.set_options(LinkOptions { max_drift_ppm: MAX_DRIFT_PPM, request_timeout });
    }

    /// Wakes the client, because the application may have made a request.
    pub(super) fn wake(&mut self, now: Duration) {
        // `false` says that the host is not blocked by a disk, so that every call counts as work.
        if self.client.signal().has_work(false) {
            self.turns_at = self.turns_at.min(now + HOP);
        }
    }

    /// Performs the actions that are due on the machine at `position`. Returns whether handles may
    /// have been notified.
    pub(super) fn run(&mut self, cluster: &mut Cluster, position: usize) -> Result<bool, String> {
        let now = cluster.now;
        let machine = &cluster.machines[position];
        let own = machine.id;
        let shown = machine.clock.show(now).mono;
        let world = &mut Environment { cluster, now, position, own, shown };
        self.host.begin_turn(shown);
        self.notify_closed(world);
        self.advance_dials(world);
        let mut has_news = self.deliver(world);
        has_news |= self.follow_dialer(world);
        if has_news || self.turns_at <= now || self.client.signal().has_work(false) {
            // This clears the handles' request for a turn.
            self.client.signal().poll_stopped();
            let turn = self.host.turn(shown);
            self.send(world);
            let more = turn.more || self.host.link.reason_to_leave().is_some();
            let next = if more { now } else { world.when(turn.next) };
            self.turns_at = next.max(now + HOP);
            self.host.link.check_invariants()?;
            self.dialer.check_invariants(&self.host.link)?;
        }
        self.dials_at = match self.dialer.next_at(&self.host.link) {
            Duration::MAX => Duration::MAX,
            due => world.when(due.max(shown)).max(now + HOP),
        };
        Ok(has_news)
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the time of the client's next action.
    pub(super) fn link(&self) -> &crate::core::remote::Link {
        &self.host.link
    }

    pub(super) fn next_at(&self) -> Duration {
        let dials = self.dials.values().map(|dial| dial.due.min(dial.times_out_at));
        let connections = self.connections.iter().flat_map(|(&id, connection)| {
            let responses = connection.responses.next_at().filter(|_| self.current == Some(id));
            let requests =
                connection.requests.next_at().filter(|_| connection.backlog.takes_more());
            [requests, connection.welcome_at, responses, connection.closes_at]
        });
        let ended = self.ended.iter().map(|(at, _)| *at);
        let own = self.dials_at.min(self.turns_at);
        dials.chain(connections.flatten()).chain(ended).fold(own, Duration::min)
    }

    /// Returns the number of connections that have broken spontaneously, or are about to.
    pub(super) fn breaks(&self) -> u64 {
        self.breaks
    }

    /// Returns whether the client knows only the address of a load balancer.
    pub(super) fn is_balanced(&self) -> bool {
        self.is_balanced
    }

    /// Returns whether the client was given the address of the machine at `position`.
    pub(super) fn was_given(&self, position: usize) -> bool {
        !self.is_balanced && position < GIVEN_MACHINES
    }

    /// Returns the machine of the connection that is in use.
    pub(super) fn server(&self) -> Option<NodeId> {
        Some(self.connections.get(&self.current?)?.to)
    }

    /// Closes the connections, as the operating system does when the process ends.
    #[cfg(quorate_dev)]
    pub(super) fn hang_up(self, cluster: &mut Cluster, position: usize) {
        let now = cluster.now;
        let own = cluster.machines[position].id;
        let shown = cluster.machines[position].clock.show(now).mono;
        let world = &mut Environment { cluster, now, position, own, shown };
        for connection in self.connections.values() {
            if connection.is_accepted(world) {
                world.tell_member(connection, vec![ConnectionEvent::Disconnected]);
            }
        }
    }

    /// Carries out the dialer's actions. Returns whether there were any.
    fn follow_dialer(&mut self, world: &Environment<'_>) -> bool {
        let mut has_acted = false;
        while let Some(action) = self.dialer.poll(&mut self.host.link, world.shown) {
            has_acted = true;
            match action {
                DialAction::Open { socket, address, connect_timeout } => {
                    let Some(to) = self.resolve(&address, world) else {
                        self.fail(socket, "the host name is unknown", world);
                        continue;
                    };
                    let due = world.now + 2 * self.delay(to, world);
                    let times_out_at = world.now + connect_timeout;
                    self.dials.insert(socket, Dial { to, life: None, due, times_out_at });
                }
                DialAction::Use(socket) => self.current = Some(socket),
                DialAction::Close(socket) => self.close(socket, world),
            }
        }
        has_acted
    }

    /// Returns the machine that an address leads to. The balancer chooses any that runs.
    fn resolve(&mut self, name: &str, world: &Environment<'_>) -> Option<NodeId> {
        match name {
            OWN_MACHINE => Some(world.own),
            BALANCER => {
                let machines = world.cluster.machines.iter();
                let running = machines.filter(|machine| machine.process().is_some());
                self.rng.pick(&running.map(|machine| machine.id).collect::<Vec<_>>())
            }
            _ => {
                let position: usize = name.strip_prefix(MACHINE)?.parse().ok()?;
                world.cluster.machines.get(position).map(|machine| machine.id)
            }
        }
    }

    /// Connects after one round trip, and delivers the hello after another half.
    fn advance_dials(&mut self, world: &mut Environment<'_>) {
        for (socket, mut dial) in mem::take(&mut self.dials) {
            if dial.times_out_at <= world.now {
                self.fail(socket, "timed out", world);
                continue;
            }
            if dial.due <= world.now {
                match (dial.life, world.response_of(dial.to)) {
                    (_, Presence::Silent) => dial.due = world.now + RETRANSMISSION,
                    (None, Presence::Running(life)) => {
                        dial.life = Some(life);
                        dial.due = world.now + self.delay(dial.to, world);
                        dial.times_out_at = world.now + HANDSHAKE_TIMEOUT;
                    }
                    (Some(accepted), Presence::Running(life)) if accepted == life => {
                        self.accept(socket, dial.to, life, world);
                        continue;
                    }
                    (_, Presence::Running(_) | Presence::Refusing) => {
                        self.fail(socket, "connection refused", world);
                        continue;
                    }
                }
            }
            self.dials.insert(socket, dial);
        }
    }

    /// Turns a dial whose hello has arrived into a connection, and tells the member.
    fn accept(&mut self, socket: SocketId, to: NodeId, life: u64, world: &mut Environment<'_>) {
        self.last_number += 1;
        let number = self.last_number;
        // The id of the queue must be unique across machines, so its top bits are the position of
        // the client's machine.
        let queue_id = (world.position as u64) << 48 | number;
        let pipe = || {
            Pipe::new(world.cluster.network.links.bandwidth_of((world.own, to)), world.latency(to))
        };
        let connection = Connection {
            number,
            to,
            life,
            remote_queue: Arc::new(RemoteQueue::new(queue_id, || {})),
            backlog: ConnectionBacklog::default(),
            welcome_at: Some(world.now + self.delay(to, world)),
            closes_at: None,
            requests: pipe(),
            responses: pipe(),
        };
        // A client behind a balancer must not learn any other address.
        if !self.is_balanced {
            connection.update_addresses(world);
        }
        world.tell_member(&connection, vec![ConnectionEvent::Connected(Identities::none())]);
        self.connections.insert(socket, connection);
    }

    /// Closes a socket, and reports the reason to the dialer.
    fn fail(&mut self, socket: SocketId, why: &str, world: &Environment<'_>) {
        self.close(socket, world);
        self.dialer.failed(socket, &why, &mut self.host.link, world.shown);
    }

    /// Closes the client's end of a socket. The member notices that one trip later.
    fn close(&mut self, socket: SocketId, world: &Environment<'_>) {
        self.dials.remove(&socket);
        self.current.take_if(|current| *current == socket);
        if let Some(connection) = self.connections.remove(&socket) {
            let at = world.now + self.delay(connection.to, world);
            self.ended.push((at, connection));
        }
    }

    /// Notifies members of closed connections. Across a partition, this takes an idle timeout.
    fn notify_closed(&mut self, world: &mut Environment<'_>) {
        for (at, mut connection) in mem::take(&mut self.ended) {
            if at > world.now {
                self.ended.push((at, connection));
            } else if !connection.is_accepted(world) {
                // The process that had the connection has ended.
            } else if world.passes(connection.to, Direction::ToMember) {
                // Messages in flight may or may not arrive.
                let frames = connection.requests.drain().into_iter();
                let mut events: Vec<_> =
                    frames.flat_map(ClientMessage::all).flatten().map(request).collect();
                events.truncate(self.rng.below(events.len() as u64 + 1) as usize);
                events.push(ConnectionEvent::Disconnected);
                world.tell_member(&connection, events);
            } else {
                self.ended.push((world.now + self.rng.between(HOP, SILENCE_MAX), connection));
            }
        }
    }

    /// Delivers messages in both directions. Returns whether the link has received any, or has lost
    /// its connection.
    fn deliver(&mut self, world: &mut Environment<'_>) -> bool {
        let mut has_news = false;
        for socket in self.connections.keys().copied().collect::<Vec<_>>() {
            let Some(mut connection) = self.connections.remove(&socket) else { continue };
            self.take_responses(&mut connection, world);
            let was_full = !connection.requests.has_room();
            connection.deliver_requests(world);
            // A writable socket wakes the client.
            has_news |= was_full && connection.requests.has_room();
            if connection.welcome_at.take_if(|at| *at <= world.now).is_some() {
                self.dialer.established(socket, world.shown);
            }
            let passes = || world.passes(connection.to, Direction::ToClient);
            while self.current == Some(socket) {
                let Some(read) = connection.responses.read(world.now, passes) else { break };
                self.host.link.note_data_received();
                if let Read::Frame(frame) = read {
                    has_news |= self.host.link.receive(frame).is_ok();
                }
            }
            self.write_responses(&mut connection, world);
            let is_closed = connection.closes_at.is_some_and(|at| at <= world.now);
            self.connections.insert(socket, connection);
            if is_closed {
                self.fail(socket, "connection closed", world);
                has_news = true;
            }
        }
        has_news
    }

    /// Queues the member's responses, or closes the connection if the member would.
    fn take_responses(&mut self, connection: &mut Connection, world: &Environment<'_>) {
        // A member closes a connection once its host has ended the queue of responses, or the
        // backlog has too many messages or too many bytes of events.
        let is_served = connection.is_accepted(world)
            && !connection.remote_queue.outgoing.is_over()
            && !(connection.backlog.is_overlong() || connection.backlog.has_too_many_events());
        if !is_served {
            // A machine without power closes nothing.
            if connection.closes_at.is_none() && world.passes(connection.to, Direction::ToClient) {
                connection.closes_at = Some(world.now + self.delay(connection.to, world));
            }
            return;
        }
        let mut responses = Vec::new();
        connection.remote_queue.outgoing.take(&mut responses);
        if !(self.is_balanced || responses.is_empty()) {
            connection.update_addresses(world);
        }
        responses.into_iter().for_each(|(_, response)| connection.backlog.push(response));
    }

    /// Puts as many responses in flight as the socket takes. That is work for the member.
    fn write_responses(&mut self, connection: &mut Connection, world: &mut Environment<'_>) {
        while connection.backlog.has_sendable()
            && connection.responses.has_room()
            && connection.is_accepted(world)
        {
            let before = Spent::now();
            let mut frame = Vec::new();
            connection.backlog.fill(&mut frame, WRITE_BYTES);
            let cost = world.cluster.has_costs.then(|| Spent::now().since(before));
            let now = world.now;
            let member = world.process_mut(connection.to).expect("it has the connection");
            cost.into_iter().for_each(|cost| member.charge(now, cost));
            let sent_at = now.max(member.working_until());
            connection.responses.write(sent_at, frame.into(), self.delay(connection.to, world));
        }
    }

    /// Writes the link's frames while the socket has room, and schedules spontaneous breaks. Frames
    /// without a connection are dropped.
    fn send(&mut self, world: &Environment<'_>) {
        loop {
            let connection = self.current.and_then(|id| self.connections.get(&id));
            if connection.is_some_and(|connection| !connection.requests.has_room()) {
                return;
            }
            let Some(frame) = self.host.link.send(FRAME_BYTES) else { return };
            let Some(to) = self.server() else { continue };
            let delay = self.delay(to, world);
            let Some(connection) = self.current.and_then(|id| self.connections.get_mut(&id)) else {
                continue;
            };
            connection.requests.write(world.now, frame, delay);
            if connection.closes_at.is_none() && self.rng.chance(world.cluster.break_ppm) {
                // A break matters most while a request or its response is in flight, so it happens
                // within two round trips.
                connection.closes_at = Some(world.now + self.rng.between(HOP, 4 * delay));
                self.breaks += 1;
            }
        }
    }

    /// Draws the time of one trip to or from a member.
    fn delay(&mut self, member: NodeId, world: &Environment<'_>) -> Duration {
        HOP + world.latency(member) + self.rng.exponential(DELAY)
    }
}

impl Connection {
    /// Returns whether the process that has accepted the connection still runs.
    fn is_accepted(&self, world: &Environment<'_>) -> bool {
        world.cluster.machine(self.to).map(presence) == Some(Presence::Running(self.life))
    }

    /// Tells the member the addresses of its peers, as its transport does.
    fn update_addresses(&self, world: &Environment<'_>) {
        let mut addresses = self.remote_queue.addresses.lock();
        let peers =
            world.cluster.machines.iter().enumerate().filter(|(_, peer)| peer.id != self.to);
        for (position, peer) in peers {
            if let Some(member) = peer.member {
                addresses.entry(member).or_insert_with(|| address(position));
            }
        }
    }

    /// Lets the member read the requests that have arrived, while its backlog has room.
    fn deliver_requests(&mut self, world: &mut Environment<'_>) {
        while self.backlog.takes_more() {
            let passes = || world.passes(self.to, Direction::ToMember);
            let Some(read) = self.requests.read(world.now, passes) else { return };
            let Read::Frame(frame) = read else { continue };
            if self.is_accepted(world) {
                let messages = ClientMessage::all(frame).flatten();
                let messages = messages.map(|mut message| {
                    self.backlog.received(&mut message);
                    message
                });
                let events = messages.map(request).collect();
                world.tell_member(self, events);
            }
        }
    }
}

impl Environment<'_> {
    /// Returns the virtual time at which the client's clock will read `shown`.
    fn when(&self, shown: Duration) -> Duration {
        self.cluster.machines[self.position].clock.when(shown)
    }

    /// Returns whether messages to or from a member arrive.
    fn passes(&self, member: NodeId, direction: Direction) -> bool {
        self.cluster.network.passes(match direction {
            Direction::ToMember => (self.own, member),
            Direction::ToClient => (member, self.own),
        })
    }

    /// Returns the steady one-way time to a member.
    fn latency(&self, member: NodeId) -> Duration {
        self.cluster.network.latency((self.own, member))
    }

    /// Returns the response that a dial of `member` gets now.
    fn response_of(&self, member: NodeId) -> Presence {
        let passes =
            self.passes(member, Direction::ToMember) && self.passes(member, Direction::ToClient);
        self.cluster.machine(member).filter(|_| passes).map_or(Presence::Silent, presence)
    }

    fn process_mut(&mut self, member: NodeId) -> Option<&mut Process> {
        self.cluster.machine_mut(member)?.process_mut()
    }

    fn tell_member(&mut self, connection: &Connection, events: Vec<ConnectionEvent>) {
        let now = self.now;
        if let Some(process) = self.process_mut(connection.to) {
            process.connection_events(now, &connection.remote_queue, connection.number, events);
        }
    }
}

impl std::fmt::Debug for RemoteClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteClient")
            .field("server", &self.server())
            .field("breaks", &self.breaks)
            .finish_non_exhaustive()
    }
}

/// Returns the response of a machine to a dial that reaches it.
fn presence(machine: &Machine) -> Presence {
    match machine.state {
        State::Up(_) if machine.runs_member() => Presence::Running(machine.lives),
        State::Up(_) | State::Down(_) => Presence::Refusing,
        State::Dead(_) => Presence::Silent,
    }
}

fn request(message: ClientMessage) -> ConnectionEvent {
    ConnectionEvent::Message(Box::new(message))
}

fn address(position: usize) -> String {
    format!("{MACHINE}{position}")
}

/// The number of machines, from the first on, whose addresses a client is given.
const GIVEN_MACHINES: usize = 3;
/// The prefix of a machine's address, which its position follows.
const MACHINE: &str = "machine-";
const OWN_MACHINE: &str = "localhost";
const BALANCER: &str = "balancer";
/// The share of clients that know only the address of a load balancer.
const BALANCED_PPM: u32 = 250_000;
/// The shortest time of a trip, and between two turns.
const HOP: Duration = Duration::from_micros(100);
/// The mean random delay that is added to each trip.
const DELAY: Duration = Duration::from_micros(300);
/// The time after which TCP repeats an unanswered packet of a dial.
const RETRANSMISSION: Duration = Duration::from_secs(1);
/// The idle timeout after which a member closes a connection.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The size at which the link starts a new frame. The connection can break after each frame.
const FRAME_BYTES: usize = 1 << 10;
/// The size of a member's writes to a socket, as in the TCP transport.
const WRITE_BYTES: usize = 64 << 10;
/// The same limit as in the members' configuration.
const MAX_DRIFT_PPM: u32 = 10_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
