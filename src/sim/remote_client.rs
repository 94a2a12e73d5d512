//! A remote client in the process of a simulated machine, with the production dialer.
//!
//! Its sockets behave as those of TCP: messages arrive in order or not at all. A partition silently
//! stalls a connection until it heals or is closed, and makes a dial hang until it times out.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use crate::{
    client::{
        Client,
        state::remote_queue::{ConnectionEvent, RemoteQueue},
    },
    driver::{HostContext, RemoteHost},
    id::NodeId,
    op::Identities,
    remote::{ClientMessage, DialAction, Dialer, HANDSHAKE_TIMEOUT, LinkOptions, SocketId},
    sim::Rng,
    task::Clock,
};

pub(super) struct RemoteClient {
    host: RemoteHost,
    client: Client,
    dialer: Dialer,
    rng: Rng,
    /// Whether the client's only address is that of a load balancer. Such a client stays with a
    /// silent member for longer, and so receives responses that are much delayed.
    is_balanced: bool,
    dials: BTreeMap<SocketId, Dial>,
    connections: BTreeMap<SocketId, Connection>,
    /// The connection that the link uses.
    current: Option<SocketId>,
    /// The number of the last connection.
    last_number: u64,
    dials_at: Duration,
    turns_at: Duration,
    /// Closed connections whose members have not noticed yet.
    ended: Vec<(Duration, Connection)>,
    /// The number of connections that have broken spontaneously.
    pub(super) breaks: u64,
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
pub(super) struct Connection {
    pub(super) number: u64,
    pub(super) to: NodeId,
    /// The start count of the member's process.
    life: u64,
    pub(super) remote_queue: Arc<RemoteQueue>,
    /// The arrival time of the member's welcome, until it has arrived.
    welcome_at: Option<Duration>,
    /// The time at which the client learns that the connection is closed.
    closes_at: Option<Duration>,
    requests: VecDeque<(Duration, ConnectionEvent)>,
    responses: VecDeque<(Duration, Bytes)>,
}

/// The client's view of the simulation at one instant.
pub(super) struct Environment<'a> {
    pub(super) now: Duration,
    pub(super) own: NodeId,
    /// The time on the client's clock. `when` converts such a time to virtual time.
    pub(super) shown: Duration,
    pub(super) when: &'a dyn Fn(Duration) -> Duration,
    /// All machines that have ever existed, in the order of their creation.
    pub(super) machines: &'a [(NodeId, Presence)],
    /// Returns whether messages to or from a member arrive.
    pub(super) passes: &'a dyn Fn(NodeId, Direction) -> bool,
    /// Returns the steady one-way time to a member.
    pub(super) latency: &'a dyn Fn(NodeId) -> Duration,
    /// Delivers a connection event to the member.
    pub(super) connection_event: &'a mut dyn FnMut(&Connection, ConnectionEvent),
}

/// The response of a machine to a dial.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Presence {
    /// Its process runs, with this start count.
    Running(u64),
    Refusing,
    Silent,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Direction {
    ToMember,
    ToClient,
}

impl RemoteClient {
    pub(super) fn new(clock: Clock, mut rng: Rng, now: Duration, life: u64) -> Self {
        let host_context = HostContext::simulated_remote(clock);
        let options =
            LinkOptions { max_drift_ppm: MAX_DRIFT_PPM, request_timeout: REQUEST_TIMEOUT };
        let secrets = Arc::new(Mutex::new(Rng::new(rng.next())));
        let host = RemoteHost::new(options, &host_context, move || Ok(secrets.lock().bytes()));
        let is_balanced = rng.chance(BALANCED_PPM);
        let given = if is_balanced {
            vec![BALANCER.to_owned()]
        } else {
            // The first machines may all have been replaced.
            (0..3).map(address).chain([OWN_MACHINE.to_owned()]).collect()
        };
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
            // Members may still know the connection numbers from before a restart.
            last_number: life << 20,
            dials_at: now,
            turns_at: now,
            ended: Vec::new(),
            breaks: 0,
        }
    }

    /// Wakes the client, because the application may have made a request.
    pub(super) fn wake(&mut self, now: Duration) {
        if self.client.signal().has_work(false) {
            self.turns_at = self.turns_at.min(now + HOP);
        }
    }

    /// Performs the actions that are due. Returns whether handles may have been notified.
    pub(super) fn run(&mut self, world: &mut Environment<'_>) -> bool {
        self.host.begin_turn(world.shown);
        self.notify_closed(world);
        self.advance_dials(world);
        let mut has_news = self.deliver(world);
        has_news |= self.follow_dialer(world);
        if has_news || self.turns_at <= world.now || self.client.signal().has_work(false) {
            self.client.signal().poll_stopped();
            let turn = self.host.turn(world.shown);
            self.send(world);
            let more = turn.more || self.host.link.leaves().is_some();
            let next = if more { world.now } else { (world.when)(turn.next) };
            self.turns_at = next.max(world.now + HOP);
        }
        self.dials_at = match self.dialer.next_at(&self.host.link) {
            Duration::MAX => Duration::MAX,
            shown => (world.when)(shown.max(world.shown)).max(world.now + HOP),
        };
        has_news
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the time of the client's next action.
    pub(super) fn next_at(&self) -> Duration {
        let dials = self.dials.values().map(|dial| dial.due.min(dial.times_out_at));
        let connections = self.connections.iter().flat_map(|(&id, connection)| {
            let responses = connection.responses.front().filter(|_| self.current == Some(id));
            let arrivals = [connection.requests.front().map(|(at, _)| *at), connection.welcome_at];
            arrivals.into_iter().chain([responses.map(|(at, _)| *at), connection.closes_at])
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

    /// Returns the member of the connection that is in use.
    pub(super) fn member(&self) -> Option<NodeId> {
        Some(self.connections.get(&self.current?)?.to)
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

    fn resolve(&mut self, name: &str, world: &Environment<'_>) -> Option<NodeId> {
        match name {
            OWN_MACHINE => Some(world.own),
            BALANCER => {
                let machines = world.machines.iter();
                let running = machines.filter(|(_, state)| matches!(state, Presence::Running(_)));
                self.rng.pick(&running.map(|(id, _)| *id).collect::<Vec<_>>())
            }
            _ => {
                let position: usize = name.strip_prefix(MACHINE)?.parse().ok()?;
                world.machines.get(position).map(|(id, _)| *id)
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

    fn accept(&mut self, socket: SocketId, to: NodeId, life: u64, world: &mut Environment<'_>) {
        self.last_number += 1;
        let number = self.last_number;
        let position = world.machines.iter().position(|(id, _)| *id == world.own);
        // The id of the queue is unique across machines.
        let queue_id = (position.expect("it is a machine") as u64) << 48 | number;
        let connection = Connection {
            number,
            to,
            life,
            remote_queue: Arc::new(RemoteQueue::new(queue_id, || {})),
            welcome_at: Some(world.now + self.delay(to, world)),
            closes_at: None,
            requests: VecDeque::new(),
            responses: VecDeque::new(),
        };
        if !self.is_balanced {
            connection.update_addresses(world);
        }
        (world.connection_event)(&connection, ConnectionEvent::Connected(Identities::none()));
        self.connections.insert(socket, connection);
    }

    fn fail(&mut self, socket: SocketId, why: &str, world: &Environment<'_>) {
        self.close(socket, world);
        self.dialer.failed(socket, &why, &mut self.host.link, world.shown);
    }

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
            } else if (world.passes)(connection.to, Direction::ToMember) {
                // Messages in flight may or may not arrive.
                let arrives = self.rng.below(connection.requests.len() as u64 + 1) as usize;
                let requests = mem::take(&mut connection.requests).into_iter().take(arrives);
                for event in requests.map(|(_, event)| event).chain([ConnectionEvent::Disconnected])
                {
                    (world.connection_event)(&connection, event);
                }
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
            connection.deliver_requests(world);
            if connection.welcome_at.take_if(|at| *at <= world.now).is_some() {
                self.dialer.established(socket, world.shown);
            }
            while let Some(frame) = connection.next_response(self.current == Some(socket), world) {
                has_news |= self.host.link.receive(frame).is_ok();
            }
            let is_closed = connection.closes_at.is_some_and(|at| at <= world.now);
            self.connections.insert(socket, connection);
            if is_closed {
                self.fail(socket, "connection closed", world);
                has_news = true;
            }
        }
        has_news
    }

    /// Puts the member's responses in flight, followed by the close if its process has ended.
    fn take_responses(&mut self, connection: &mut Connection, world: &Environment<'_>) {
        if !connection.is_accepted(world) || connection.remote_queue.outgoing.is_over() {
            // A machine without power closes nothing.
            if connection.closes_at.is_none() && (world.passes)(connection.to, Direction::ToClient)
            {
                connection.closes_at = Some(world.now + self.delay(connection.to, world));
            }
            return;
        }
        if !self.is_balanced {
            connection.update_addresses(world);
        }
        let mut responses = Vec::new();
        connection.remote_queue.outgoing.take(&mut responses);
        for (_, response) in responses {
            let mut frame = BytesMut::new();
            response.put(&mut frame);
            let at = world.now + self.delay(connection.to, world);
            let at = connection.responses.back().map_or(at, |(last, _)| at.max(*last));
            connection.responses.push_back((at, frame.freeze()));
        }
    }

    fn send(&mut self, world: &Environment<'_>) {
        while let Some(frame) = self.host.link.send(FRAME_BYTES) {
            let Some(to) = self.member() else { continue };
            let delay = self.delay(to, world);
            let Some(connection) = self.current.and_then(|id| self.connections.get_mut(&id)) else {
                continue;
            };
            let at = world.now + delay;
            let at = connection.requests.back().map_or(at, |(last, _)| at.max(*last));
            let requests = ClientMessage::all(frame).flatten();
            let events = requests.map(|request| ConnectionEvent::Message(Box::new(request)));
            connection.requests.extend(events.map(|event| (at, event)));
            if connection.closes_at.is_none() && self.rng.chance(BREAK_PPM) {
                // A break matters most while a request or its response is in flight.
                connection.closes_at = Some(world.now + self.rng.between(HOP, 4 * delay));
                self.breaks += 1;
            }
        }
    }

    /// Draws the time of one trip to or from a member.
    fn delay(&mut self, member: NodeId, world: &Environment<'_>) -> Duration {
        HOP + (world.latency)(member) + self.rng.exponential(DELAY)
    }
}

impl Connection {
    /// Returns whether the process that has accepted the connection still runs.
    fn is_accepted(&self, world: &Environment<'_>) -> bool {
        world.machines.contains(&(self.to, Presence::Running(self.life)))
    }

    /// Tells the member the addresses of its peers, as its transport does.
    fn update_addresses(&self, world: &Environment<'_>) {
        let mut addresses = self.remote_queue.addresses.lock();
        if addresses.len() + 1 < world.machines.len() {
            let peers = world.machines.iter().enumerate().filter(|(_, (id, _))| *id != self.to);
            *addresses = peers.map(|(position, (id, _))| (*id, address(position))).collect();
        }
    }

    fn deliver_requests(&mut self, world: &mut Environment<'_>) {
        while let Some((at, _)) = self.requests.front_mut().filter(|(at, _)| *at <= world.now) {
            if !(world.passes)(self.to, Direction::ToMember) {
                *at = world.now + STALL;
                return;
            }
            let request = self.requests.pop_front().filter(|_| self.is_accepted(world));
            if let Some((_, event)) = request {
                (world.connection_event)(self, event);
            }
        }
    }

    /// Returns the next frame that has arrived, if the connection `is_read`.
    fn next_response(&mut self, is_read: bool, world: &Environment<'_>) -> Option<Bytes> {
        let (at, _) = self.responses.front_mut().filter(|(at, _)| is_read && *at <= world.now)?;
        if !(world.passes)(self.to, Direction::ToClient) {
            *at = world.now + STALL;
            return None;
        }
        self.responses.pop_front().map(|(_, frame)| frame)
    }
}

impl Environment<'_> {
    fn response_of(&self, member: NodeId) -> Presence {
        let passes =
            [Direction::ToMember, Direction::ToClient].map(|way| (self.passes)(member, way));
        let machine = self.machines.iter().find(|(id, _)| *id == member && passes == [true; 2]);
        machine.map_or(Presence::Silent, |(_, presence)| *presence)
    }
}

impl std::fmt::Debug for RemoteClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteClient")
            .field("member", &self.member())
            .field("breaks", &self.breaks)
            .finish_non_exhaustive()
    }
}

fn address(position: usize) -> String {
    format!("{MACHINE}{position}")
}

const MACHINE: &str = "machine-";
const OWN_MACHINE: &str = "localhost";
const BALANCER: &str = "balancer";
const BALANCED_PPM: u32 = 250_000;
const HOP: Duration = Duration::from_micros(100);
const DELAY: Duration = Duration::from_micros(300);
/// The time after which TCP repeats an unanswered packet of a dial.
const RETRANSMISSION: Duration = Duration::from_secs(1);
/// The interval at which a stalled connection is checked again.
const STALL: Duration = Duration::from_millis(20);
/// The idle timeout after which a member closes a connection.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The probability that a connection breaks spontaneously, for each frame that the client sends.
const BREAK_PPM: u32 = 3_000;
const FRAME_BYTES: usize = 1 << 10;
/// The same limit as in the members' configuration.
const MAX_DRIFT_PPM: u32 = 10_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
