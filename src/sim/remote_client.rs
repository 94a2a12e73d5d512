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

pub(super) struct Outside {
    host: RemoteHost,
    client: Client,
    rng: Rng,
    line: Option<Line>,
    lines: u64,
    dials_at: Duration,
    turns_at: Duration,
    /// Closed connections whose members have not noticed yet.
    ended: Vec<(Duration, Line)>,
}

/// A connection.
pub(super) struct Line {
    pub(super) number: u64,
    pub(super) to: NodeId,
    /// The start count of the member's process.
    life: u64,
    pub(super) remote_queue: Arc<RemoteQueue>,
    asks: VecDeque<(Duration, ConnectionEvent)>,
    tells: VecDeque<(Duration, Bytes)>,
}

/// The client's view of the simulation at one instant.
pub(super) struct Surroundings<'a> {
    pub(super) now: Duration,
    pub(super) own: NodeId,
    /// The time on the client's clock. `when` converts such a time to virtual time.
    pub(super) shown: Duration,
    pub(super) when: &'a dyn Fn(Duration) -> Duration,
    /// The running members, with their start counts.
    pub(super) running: &'a [(NodeId, u64)],
    /// Returns whether messages to or from a member arrive.
    pub(super) passes: &'a dyn Fn(NodeId, Way) -> bool,
    /// Delivers a connection event to the member.
    pub(super) connection_event: &'a mut dyn FnMut(&Line, ConnectionEvent),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Way {
    There,
    Back,
}

impl Outside {
    pub(super) fn new(clock: Clock, mut rng: Rng, now: Duration, life: u64) -> Self {
        let host_context = HostContext::simulated_remote(clock);
        let options =
            LinkOptions { max_drift_ppm: MAX_DRIFT_PPM, request_timeout: REQUEST_TIMEOUT };
        let secrets = Arc::new(Mutex::new(Rng::new(rng.next())));
        let host = RemoteHost::new(options, &host_context, move || Ok(secrets.lock().bytes()));
        let (client, line, ended) = (host_context.client(), None, Vec::new());
        // Members may still know the connection numbers from before a restart.
        let lines = life << 20;
        Self { host, client, rng, line, lines, dials_at: now, turns_at: now, ended }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the time of the client's next action.
    pub(super) fn next_at(&self) -> Duration {
        let line = self.line.as_ref();
        let asks = line.and_then(|it| it.asks.front()).map(|it| it.0);
        let tells = line.and_then(|it| it.tells.front()).map(|it| it.0);
        let ended = self.ended.iter().map(|it| it.0);
        let dials = line.is_none().then_some(self.dials_at);
        let next = [asks, tells, dials].into_iter().flatten().chain(ended).min();
        next.unwrap_or(Duration::MAX).min(self.turns_at)
    }

    /// Wakes the client, because the application may have made a request.
    pub(super) fn hurry(&mut self, now: Duration) {
        if !self.client.mailbox().is_quiet() {
            self.turns_at = self.turns_at.min(now + HOP);
        }
    }

    /// Performs the actions that are due. Returns whether handles may have been notified.
    pub(super) fn run(&mut self, world: &mut Surroundings<'_>) -> bool {
        self.host.begin_turn(world.shown);
        self.say_goodbye(world);
        if self.host.leaves().is_some() {
            self.hang_up(world.now);
        }
        let told = self.carry(world);
        if self.line.is_none() && self.dials_at <= world.now {
            self.dial(world);
        }
        if told || self.turns_at <= world.now || !self.client.mailbox().is_quiet() {
            self.client.mailbox().poll_stopped();
            let turn = self.host.turn(world.shown);
            let next = (world.when)(turn.next);
            self.turns_at = if turn.more { world.now + HOP } else { next.max(world.now + HOP) };
            self.send(world.now);
        }
        told
    }

    fn dial(&mut self, world: &mut Surroundings<'_>) {
        self.dials_at = world.now + self.rng.between(HOP, REDIAL_MAX);
        let Some((to, life)) = self.rng.pick(world.running) else { return };
        if !(world.passes)(to, Way::There) || !(world.passes)(to, Way::Back) {
            // The connection attempt gets no response for a while.
            self.dials_at = world.now + self.rng.between(REDIAL_MAX, 4 * REDIAL_MAX);
            return;
        }
        self.lines += 1;
        // The number is unique across machines.
        let remote_queue = Arc::new(RemoteQueue::new(world.own.as_u64() << 32 | self.lines, || {}));
        let number = self.lines;
        let here = (world.now + self.delay() * 3, ConnectionEvent::Connected(Identities::none()));
        let (asks, tells) = (VecDeque::from([here]), VecDeque::new());
        self.line = Some(Line { number, to, life, remote_queue, asks, tells });
        self.host.connected();
    }

    fn hang_up(&mut self, now: Duration) {
        if let Some(line) = self.line.take() {
            self.host.disconnected(None);
            self.dials_at = now + self.rng.between(HOP, REDIAL_MAX);
            self.turns_at = now;
            let at = now + self.delay();
            self.ended.push((at, line));
        }
    }

    /// Notifies members of closed connections. Across a partition, this takes an idle timeout.
    fn say_goodbye(&mut self, world: &mut Surroundings<'_>) {
        for (at, mut line) in std::mem::take(&mut self.ended) {
            if at > world.now {
                self.ended.push((at, line));
            } else if (world.passes)(line.to, Way::There) {
                if world.running.contains(&(line.to, line.life)) {
                    // Messages in flight may or may not arrive.
                    let arrives = self.rng.below(line.asks.len() as u64 + 1) as usize;
                    let asks: Vec<_> = line.asks.drain(..arrives).map(|it| it.1).collect();
                    for connection_event in asks.into_iter().chain([ConnectionEvent::Disconnected])
                    {
                        (world.connection_event)(&line, connection_event);
                    }
                }
            } else {
                self.ended.push((world.now + self.rng.between(HOP, SILENCE_MAX), line));
            }
        }
    }

    /// Delivers messages in both directions. Returns whether the client received any.
    fn carry(&mut self, world: &mut Surroundings<'_>) -> bool {
        let Some(mut line) = self.line.take() else { return false };
        let runs = world.running.contains(&(line.to, line.life));
        if !runs || line.remote_queue.is_over() || self.rng.chance(BREAK_PPM) {
            self.line = Some(line);
            self.hang_up(world.now);
            return true;
        }
        let mut tells = Vec::new();
        line.remote_queue.take(&mut tells);
        for (number, tell) in tells {
            if number == line.number {
                let mut frame = BytesMut::new();
                tell.put(&mut frame);
                let at = world.now + self.delay();
                let at = line.tells.back().map_or(at, |last| at.max(last.0));
                line.tells.push_back((at, frame.freeze()));
            }
        }
        while line.asks.front().is_some_and(|it| it.0 <= world.now) {
            if !(world.passes)(line.to, Way::There) {
                line.asks[0].0 = world.now + STALL;
                break;
            }
            if let Some((_, connection_event)) = line.asks.pop_front() {
                (world.connection_event)(&line, connection_event);
            }
        }
        let mut told = false;
        while line.tells.front().is_some_and(|it| it.0 <= world.now) {
            if !(world.passes)(line.to, Way::Back) {
                line.tells[0].0 = world.now + STALL;
                break;
            }
            if let Some((_, frame)) = line.tells.pop_front() {
                told |= self.host.receive(frame).is_ok();
            }
        }
        self.line = Some(line);
        told
    }

    fn send(&mut self, now: Duration) {
        while let Some(frame) = self.host.send(FRAME_BYTES) {
            let at = now + self.delay();
            let Some(line) = &mut self.line else { continue };
            let at = line.asks.back().map_or(at, |last| at.max(last.0));
            let asks = ClientMessage::all(frame).flatten();
            line.asks.extend(asks.map(|ask| (at, ConnectionEvent::Message(Box::new(ask)))));
        }
    }

    fn delay(&mut self) -> Duration {
        HOP + self.rng.exponential(DELAY)
    }
}

impl std::fmt::Debug for Outside {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let to = self.line.as_ref().map(|it| it.to);
        f.debug_struct("Outside").field("to", &to).finish_non_exhaustive()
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
