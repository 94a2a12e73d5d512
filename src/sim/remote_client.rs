//! A remote client in the process of a simulated machine.
//!
//! It is connected to one member at a time, as over TCP: messages arrive in order or not at all. A
//! partition silently stalls the connection until it heals, or the client connects elsewhere.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use crate::{
    client::{
        Client, Clock,
        state::remote_queue::{ConnectionEvent, RemoteQueue},
    },
    driver::HostContext,
    id::NodeId,
    op::Identities,
    remote::ClientMessage,
    remote_client::{LinkOptions, RemoteHost},
    sim::Rng,
};

pub(super) struct RemoteClient {
    host: RemoteHost,
    client: Client,
    rng: Rng,
    connection: Option<Connection>,
    connections: u64,
    dials_at: Duration,
    turns_at: Duration,
    /// Closed connections whose members have not noticed yet.
    ended: Vec<(Duration, Connection)>,
}

/// A connection.
pub(super) struct Connection {
    pub(super) number: u64,
    pub(super) to: NodeId,
    /// The start count of the member's process.
    life: u64,
    pub(super) remote_queue: Arc<RemoteQueue>,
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
    /// The running members, with their start counts.
    pub(super) running: &'a [(NodeId, u64)],
    /// Returns whether messages to or from a member arrive.
    pub(super) passes: &'a dyn Fn(NodeId, Direction) -> bool,
    /// Delivers a connection event to the member.
    pub(super) connection_event: &'a mut dyn FnMut(&Connection, ConnectionEvent),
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
        let mut host = RemoteHost::new(options, &host_context, move || Ok(secrets.lock().bytes()));
        // A client that knows only one address, such as a load balancer's, stays with a silent
        // member for longer, and so receives responses that are much delayed.
        host.link().set_has_choice(rng.below(2) == 0);
        let (client, connection, ended) = (host_context.client(), None, Vec::new());
        // Members may still know the connection numbers from before a restart.
        let connections = life << 20;
        Self { host, client, rng, connection, connections, dials_at: now, turns_at: now, ended }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the time of the client's next action.
    pub(super) fn next_at(&self) -> Duration {
        let connection = self.connection.as_ref();
        let requests = connection.and_then(|it| it.requests.front()).map(|it| it.0);
        let responses = connection.and_then(|it| it.responses.front()).map(|it| it.0);
        let ended = self.ended.iter().map(|it| it.0);
        let dials = connection.is_none().then_some(self.dials_at);
        let next = [requests, responses, dials].into_iter().flatten().chain(ended).min();
        next.unwrap_or(Duration::MAX).min(self.turns_at)
    }

    /// Wakes the client, because the application may have made a request.
    pub(super) fn wake(&mut self, now: Duration) {
        if !self.client.mailbox().is_quiet() {
            self.turns_at = self.turns_at.min(now + HOP);
        }
    }

    /// Performs the actions that are due. Returns whether handles may have been notified.
    pub(super) fn run(&mut self, world: &mut Environment<'_>) -> bool {
        self.host.begin_turn(world.shown);
        self.notify_closed(world);
        if self.host.leaves().is_some() {
            self.disconnect(world.now);
        }
        let received = self.deliver(world);
        if self.connection.is_none() && self.dials_at <= world.now {
            self.dial(world);
        }
        if received || self.turns_at <= world.now || !self.client.mailbox().is_quiet() {
            self.client.mailbox().poll_stopped();
            let turn = self.host.turn(world.shown);
            let next = (world.when)(turn.next);
            self.turns_at = if turn.more { world.now + HOP } else { next.max(world.now + HOP) };
            self.send(world.now);
        }
        received
    }

    fn dial(&mut self, world: &mut Environment<'_>) {
        self.dials_at = world.now + self.rng.between(HOP, REDIAL_MAX);
        let Some((to, life)) = self.rng.pick(world.running) else { return };
        if !(world.passes)(to, Direction::ToMember) || !(world.passes)(to, Direction::ToClient) {
            // The connection attempt gets no response for a while.
            self.dials_at = world.now + self.rng.between(REDIAL_MAX, 4 * REDIAL_MAX);
            return;
        }
        self.connections += 1;
        // The number is unique across machines.
        let remote_queue =
            Arc::new(RemoteQueue::new(world.own.as_u64() << 32 | self.connections, || {}));
        let number = self.connections;
        let here = (world.now + self.delay() * 3, ConnectionEvent::Connected(Identities::none()));
        let (requests, responses) = (VecDeque::from([here]), VecDeque::new());
        self.connection = Some(Connection { number, to, life, remote_queue, requests, responses });
        self.host.connected();
    }

    fn disconnect(&mut self, now: Duration) {
        if let Some(connection) = self.connection.take() {
            self.host.disconnected(None);
            self.dials_at = now + self.rng.between(HOP, REDIAL_MAX);
            self.turns_at = now;
            let at = now + self.delay();
            self.ended.push((at, connection));
        }
    }

    /// Notifies members of closed connections. Across a partition, this takes an idle timeout.
    fn notify_closed(&mut self, world: &mut Environment<'_>) {
        for (at, mut connection) in std::mem::take(&mut self.ended) {
            if at > world.now {
                self.ended.push((at, connection));
            } else if (world.passes)(connection.to, Direction::ToMember) {
                if world.running.contains(&(connection.to, connection.life)) {
                    // Messages in flight may or may not arrive.
                    let arrives = self.rng.below(connection.requests.len() as u64 + 1) as usize;
                    let requests: Vec<_> =
                        connection.requests.drain(..arrives).map(|it| it.1).collect();
                    for connection_event in
                        requests.into_iter().chain([ConnectionEvent::Disconnected])
                    {
                        (world.connection_event)(&connection, connection_event);
                    }
                }
            } else {
                self.ended.push((world.now + self.rng.between(HOP, SILENCE_MAX), connection));
            }
        }
    }

    /// Delivers messages in both directions. Returns whether the client received any.
    fn deliver(&mut self, world: &mut Environment<'_>) -> bool {
        let Some(mut connection) = self.connection.take() else { return false };
        let runs = world.running.contains(&(connection.to, connection.life));
        if !runs || connection.remote_queue.is_over() || self.rng.chance(BREAK_PPM) {
            self.connection = Some(connection);
            self.disconnect(world.now);
            return true;
        }
        let mut responses = Vec::new();
        connection.remote_queue.take(&mut responses);
        for (number, response) in responses {
            if number == connection.number {
                let mut frame = BytesMut::new();
                response.put(&mut frame);
                let at = world.now + self.delay();
                let at = connection.responses.back().map_or(at, |last| at.max(last.0));
                connection.responses.push_back((at, frame.freeze()));
            }
        }
        while connection.requests.front().is_some_and(|it| it.0 <= world.now) {
            if !(world.passes)(connection.to, Direction::ToMember) {
                connection.requests[0].0 = world.now + STALL;
                break;
            }
            if let Some((_, connection_event)) = connection.requests.pop_front() {
                (world.connection_event)(&connection, connection_event);
            }
        }
        let mut received = false;
        while connection.responses.front().is_some_and(|it| it.0 <= world.now) {
            if !(world.passes)(connection.to, Direction::ToClient) {
                connection.responses[0].0 = world.now + STALL;
                break;
            }
            if let Some((_, frame)) = connection.responses.pop_front() {
                received |= self.host.receive(frame).is_ok();
            }
        }
        self.connection = Some(connection);
        received
    }

    fn send(&mut self, now: Duration) {
        while let Some(frame) = self.host.send(FRAME_BYTES) {
            let at = now + self.delay();
            let Some(connection) = &mut self.connection else { continue };
            let at = connection.requests.back().map_or(at, |last| at.max(last.0));
            let requests = ClientMessage::all(frame).flatten();
            connection
                .requests
                .extend(requests.map(|request| (at, ConnectionEvent::Message(Box::new(request)))));
        }
    }

    fn delay(&mut self) -> Duration {
        HOP + self.rng.exponential(DELAY)
    }
}

impl std::fmt::Debug for RemoteClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let to = self.connection.as_ref().map(|it| it.to);
        f.debug_struct("RemoteClient").field("to", &to).finish_non_exhaustive()
    }
}

const HOP: Duration = Duration::from_micros(100);
const DELAY: Duration = Duration::from_micros(300);
const REDIAL_MAX: Duration = Duration::from_millis(300);
/// The interval at which a stalled connection is checked again.
const STALL: Duration = Duration::from_millis(20);
/// The idle timeout after which a member closes a connection.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The probability that a connection breaks spontaneously, at each check.
const BREAK_PPM: u32 = 200;
const FRAME_BYTES: usize = 1 << 10;
/// The same limit as in the members' configuration.
const MAX_DRIFT_PPM: u32 = 10_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
