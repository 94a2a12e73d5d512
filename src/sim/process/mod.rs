//! The process on a machine: its member, its clients and its application.
//!
//! A process has no threads. It keeps the virtual time at which each of its parts has to run next,
//! and `Machine::next_at` reports the earliest.

mod host;
#[cfg(quorate_dev)]
#[path = "../../../tests/simulation/machines/instance.rs"]
mod instance;
mod line;
#[cfg(quorate_dev)]
#[path = "../../../tests/simulation/machines/server.rs"]
mod server;
mod start;

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

#[cfg(quorate_dev)]
pub(super) use self::instance::{Connection, InstanceLoop, InstanceSettings, PORT};
use self::line::Line;
#[cfg(quorate_dev)]
pub(super) use self::server::{ServerLoop, ServerSettings};
pub(super) use self::{
    host::{HostLoop, is_woken},
    start::Failure,
};
use crate::{
    base::{cost::Spent, id::NodeId, op::Identities},
    client::{Client, call::Call},
    core::{
        node::{Ended, Message, Node},
        remote::{ConnectionEvent, RemoteQueue},
    },
    driver::{Host, Inbox, Transport},
    sim::{
        Application, Instance, Rng,
        clients::Outside,
        machine::{Machine, State},
    },
};

/// A running process. Dropping it is a crash.
pub(super) struct Process {
    /// `None` if the machine has only a remote client or a worker, or if its instance has no node.
    host: Option<HostLoop>,
    /// The controller and the dials, if the process is a `Member`.
    #[cfg(quorate_dev)]
    pub(super) instance: Option<Box<InstanceLoop>>,
    /// The supervisor and the dials, if the process is a `quorate serve`.
    #[cfg(quorate_dev)]
    pub(super) server: Option<Box<ServerLoop>>,
    pub(super) inbox: Inbox,
    /// A client of the member.
    client: Client,
    application: Box<dyn Application>,
    /// The application's client, if it does not use the local member.
    pub(super) outside: Option<Outside>,
    /// The port for ZooKeeper clients, once one has connected.
    #[cfg(quorate_dev)]
    pub(super) port: Option<Box<super::clients::Port>>,
    pub(super) rng: Rng,
    /// The transport, which collects the messages of a turn.
    line: Line,
    /// The time of the next turn.
    turn_at: Duration,
    /// The time at which the application is polled next.
    poll_at: Duration,
    /// The time until which the member's thread computes or waits for the disk.
    busy_until: Duration,
    /// The time until which the member's thread computes, without the wait for the disk.
    working_until: Duration,
    /// The number of consecutive turns that have done no work, and asked for another at once.
    pub(super) futile_turns: u32,
    /// The number of consecutive turns that have asked for the next at once, whatever they did.
    pub(super) restless_turns: u32,
}

/// The result of a turn.
pub(super) struct TurnOutput {
    /// The sent messages, each with its departure time.
    pub(super) sent: Vec<(Duration, Message)>,
    pub(super) ended: Option<Ended>,
}

impl Machine {
    /// Runs a turn of the host, if one is due. With `has_costs`, its work takes time.
    pub(super) fn turn(&mut self, now: Duration, has_costs: bool) -> Option<TurnOutput> {
        let State::Up(up) = &mut self.state else {
            return None;
        };
        if up.host.as_mut().is_some_and(|host| host.finish_write(now)) {
            up.turn_by(now);
        }
        if up.turn_due() > now || self.disk.is_dark() {
            return None;
        }
        let shown = self.clock.show(now);
        let Some(host) = &mut up.host else {
            up.turn_at =
                up.turn_without_host(shown).map_or(Duration::MAX, |at| self.clock.when(at));
            up.poll_at = now;
            return None;
        };
        // `Spent` is a counter of the work that the production code does, in units of time.
        let before = Spent::now();
        let turn = host.turn(now, shown, &self.disk, &mut up.line, &mut up.rng);
        let after = Spent::now();
        // `slowdown` multiplies the time of all work, as on a part of a core. A factor of 0 makes
        // work take no time.
        let slowdown = if has_costs { self.slowdown } else { 0 };
        let cost = |spent: Spent| spent.since(before) * slowdown;
        up.working_until = now + cost(after);
        up.busy_until = up.working_until + self.disk.busy();
        // The disk thread gets the turn's writes once its computation has ended.
        host.start_write(up.working_until, &self.disk);
        // `None` if the host wants its next turn at once. The counts below detect a loop that
        // spins.
        let next_turn = host.next_turn(&turn, shown);
        up.turn_at = next_turn.map_or(now + HOP, |at| self.clock.when(at));
        let is_futile = next_turn.is_none() && after == before;
        up.restless_turns = if next_turn.is_none() { up.restless_turns + 1 } else { 0 };
        up.futile_turns = if is_futile { up.futile_turns + 1 } else { 0 };
        if turn.woke_handles {
            up.poll_by(up.working_until);
        }
        // A message departs after the waits for the disk and the work that preceded it in the turn.
        let sent = up.line.take().into_iter();
        let sent = sent.map(|sent| (now + sent.waited + cost(sent.spent), sent.message)).collect();
        Some(TurnOutput { sent, ended: turn.ended })
    }

    /// Polls the application, if that is due, and again after `interval` at the latest.
    pub(super) fn poll(&mut self, now: Duration, interval: Duration) {
        let State::Up(up) = &mut self.state else {
            return;
        };
        if up.poll_at > now {
            return;
        }
        up.poll_at = now + interval;
        // The application ends with its member, which a host reports only after its last write.
        if up.client.mailbox().is_closed() {
            return;
        }
        up.application.poll(&mut Instance {
            client: up.outside.as_ref().map_or(&up.client, Outside::client),
            node: self.id,
            life: self.lives,
            now: self.clock.show(now).mono,
            rng: &mut up.rng,
            #[cfg(quorate_dev)]
            host: up.host.as_mut().map(|running| &mut running.host),
        });
        // A call on the node itself does not wake its host.
        #[cfg(quorate_dev)]
        if up.node().is_some_and(Node::has_new_calls) {
            up.turn_by(now + HOP);
        }
        up.wake(now);
    }

    /// Asks for the permission to stop, through the `Member` or through the pre-stop probe of the
    /// host. Returns `None` if no member runs.
    pub(super) fn may_stop(&self) -> Option<LocalBoxFuture<'static, Result<(), String>>> {
        let process = self.process()?;
        #[cfg(quorate_dev)]
        if let Some(instance) = &process.instance {
            return Some(instance.may_stop(self.member?));
        }
        let probes = process.host()?.probes();
        Some(Box::pin(async move { probes.may_stop_async().await }))
    }
}

impl Process {
    fn new(
        client: Client,
        inbox: Inbox,
        line: Line,
        application: Box<dyn Application>,
        rng: Rng,
        starts_at: Duration,
    ) -> Self {
        Self {
            host: None,
            #[cfg(quorate_dev)]
            instance: None,
            #[cfg(quorate_dev)]
            server: None,
            inbox,
            client,
            application,
            outside: None,
            #[cfg(quorate_dev)]
            port: None,
            rng,
            line,
            turn_at: starts_at,
            poll_at: starts_at,
            busy_until: starts_at,
            working_until: Duration::ZERO,
            futile_turns: 0,
            restless_turns: 0,
        }
    }

    pub(super) fn host(&self) -> Option<&Host> {
        self.host.as_ref().map(|running| &running.host)
    }

    pub(super) fn node(&self) -> Option<&Node> {
        self.host().map(Host::node)
    }

    pub(super) fn node_mut(&mut self) -> Option<&mut Node> {
        self.host.as_mut().map(|running| running.host.node_mut())
    }

    /// Returns a client of the member.
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the earliest time at which any part of the process has to run, or its disk completes
    /// a write.
    pub(super) fn next_at(&self) -> Duration {
        let written = self.host.as_ref().and_then(HostLoop::written_at);
        let outside = self.outside.as_ref().map(Outside::next_at);
        let next = written.into_iter().chain(outside).fold(self.poll_at, Duration::min);
        #[cfg(quorate_dev)]
        let next = self.instance.as_ref().map_or(next, |instance| next.min(instance.next_at()));
        #[cfg(quorate_dev)]
        let next = self.server.as_ref().map_or(next, |server| next.min(server.due));
        next.min(self.turn_due())
    }

    /// Returns whether the host is still in its last turn.
    pub(super) fn is_in_turn(&self, now: Duration) -> bool {
        self.busy_until > now
    }

    /// Returns the time at which the member's thread has finished its counted work so far.
    pub(super) fn working_until(&self) -> Duration {
        self.working_until
    }

    /// Occupies the member's thread, which also serves the sockets of clients, for `cost`.
    pub(super) fn charge(&mut self, now: Duration, cost: Duration) {
        self.working_until = self.working_until.max(now) + cost;
        self.busy_until = self.busy_until.max(now) + cost;
    }

    /// Returns the time at which the disk finishes the writes that have begun.
    pub(super) fn disk_busy_until(&self) -> Duration {
        self.busy_until.max(self.host.as_ref().and_then(HostLoop::written_at).unwrap_or_default())
    }

    /// Wakes the host and the application's client, if calls have been made on them.
    pub(super) fn wake(&mut self, now: Duration) {
        self.notice_input(now + HOP);
        if let Some(outside) = &mut self.outside {
            outside.wake(now);
        }
    }

    /// Gives the host a turn at `at`, if it has input that it can process.
    pub(super) fn notice_input(&mut self, at: Duration) {
        if self.host.as_ref().is_some_and(HostLoop::has_work) {
            self.turn_by(at);
        }
    }

    /// Schedules a turn for `at` at the latest.
    pub(super) fn turn_by(&mut self, at: Duration) {
        self.turn_at = self.turn_at.min(at);
    }

    /// Schedules a poll of the application for `at` at the latest.
    pub(super) fn poll_by(&mut self, at: Duration) {
        self.poll_at = self.poll_at.min(at);
    }

    /// Delivers a message of a worker. The replies leave on the transport, addressed to `worker`.
    pub(super) fn deliver_from_worker(&self, worker: NodeId, bytes: Bytes) {
        let line = self.line.clone();
        let reply = move |reply| line.clone().send(Message::new(worker, reply));
        self.inbox.deliver_from_worker(
            format!("worker {worker}"),
            Identities::none(),
            bytes,
            reply,
        );
    }

    /// Delivers events on the connection `number` of a remote client.
    pub(super) fn connection_events(
        &mut self,
        now: Duration,
        remote_queue: &Arc<RemoteQueue>,
        number: u64,
        events: Vec<ConnectionEvent>,
    ) {
        let connection_events = events.into_iter().map(|event| (number, event)).collect();
        self.client
            .call(Call::Remote { remote_queue: Arc::clone(remote_queue), connection_events });
        self.turn_by(now);
    }

    /// Returns the time at which the host takes its next turn, which cannot begin while its thread
    /// is busy.
    fn turn_due(&self) -> Duration {
        let chore = self.host.as_ref().map_or(Duration::MAX, HostLoop::chore_at);
        self.turn_at.min(chore).max(self.busy_until)
    }

    /// Serves the handles of an instance that has no node. Returns the reading of the clock at
    /// which that is due again.
    #[cfg_attr(not(quorate_dev), expect(unused_variables, reason = "there is no instance"))]
    fn turn_without_host(&self, shown: crate::base::time::Now) -> Option<Duration> {
        #[cfg(quorate_dev)]
        if let Some(instance) = &self.instance {
            return Some(instance.turn_placeholder(shown));
        }
        None
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process").field("host", &self.host).finish_non_exhaustive()
    }
}

/// The wake-up latency of a thread.
const HOP: Duration = Duration::from_micros(30);
