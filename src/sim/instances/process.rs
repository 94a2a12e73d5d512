//! The process of an instance: its controller, its node, its disk thread and its transport.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use super::recipes::Application;
use crate::{
    driver::{Host, HostContext, Inbox, PlaceholderEndpoint, Transport, Turn, Writer},
    id::NodeId,
    member::{Instance, Links, TransportAction},
    node::{Ended, Message, Node, Peer},
    sim::{clock::LocalClock, disk::Disk},
    time::Now,
};

pub(super) struct Process {
    pub(super) instance: Instance,
    pub(super) host_context: HostContext,
    pub(super) application: Option<Application>,
    inbox: Inbox,
    placeholder: PlaceholderEndpoint,
    host: Option<Host>,
    ended: Option<Ended>,
    writer: Option<Writer>,
    /// The time at which the disk thread finishes its current write.
    written_at: Option<Duration>,
    pub(super) transport: SharedTransport,
    /// The address that the transport dials for each member.
    pub(super) dials: BTreeMap<NodeId, String>,
    pub(super) connections: BTreeMap<NodeId, Connection>,
    pub(super) links: Links,
    /// The names and socket addresses of the probes in flight.
    pub(super) probes: BTreeSet<(String, SocketAddr)>,
    /// The index up to which its log has been checked.
    pub(super) checked: u64,
    host_due: Duration,
    controller_due: Duration,
    /// The time until which the controller's thread waits for the disk.
    controller_busy_until: Duration,
}

/// A connection to one process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Connection {
    pub(super) machine: usize,
    pub(super) start: u64,
    /// The end of its handshake.
    pub(super) established_at: Duration,
}

#[derive(Debug)]
pub(super) enum Outgoing {
    Frame(NodeId, Message),
    Probe(String, Vec<u8>),
}

/// The transport of all nodes of one process.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedTransport(Arc<Mutex<TransportState>>);

#[derive(Debug, Default)]
struct TransportState {
    /// The member id that it accepts connections for.
    id: Option<NodeId>,
    sent: Vec<Outgoing>,
    peers: BTreeMap<NodeId, Peer>,
}

impl Process {
    pub(super) fn new(
        instance: Instance,
        host_context: HostContext,
        inbox: Inbox,
        placeholder: PlaceholderEndpoint,
        transport: SharedTransport,
        now: Duration,
    ) -> Self {
        Self {
            instance,
            host_context,
            application: None,
            inbox,
            placeholder,
            host: None,
            ended: None,
            writer: None,
            written_at: None,
            transport,
            dials: BTreeMap::new(),
            connections: BTreeMap::new(),
            links: Links::default(),
            probes: BTreeSet::new(),
            checked: 0,
            host_due: now,
            controller_due: now,
            controller_busy_until: now,
        }
    }

    pub(super) fn run_node(&mut self, mut host: Host) {
        self.writer = host.simulated_writer();
        self.written_at = None;
        self.host = Some(host);
        self.checked = 0;
        self.dials.clear();
        self.connections.clear();
    }

    pub(super) fn deliver(&mut self, now: Duration, from: NodeId, message: Message) {
        self.inbox.deliver(from, message.bytes);
        self.wake_host(now);
    }

    /// Gives the host a turn, as a call or a frame does.
    pub(super) fn wake_host(&mut self, now: Duration) {
        self.host_due = self.host_due.min(now);
    }

    pub(super) fn wake_controller(&mut self, at: Duration) {
        self.controller_due = self.controller_due.min(at);
    }

    /// Tells the controller and the node which of the dialed members are connected.
    pub(super) fn set_connected(&mut self, connected: impl IntoIterator<Item = NodeId>) {
        self.links.connected = connected.into_iter().collect();
        let peer = |(id, address): (&NodeId, &String)| {
            (*id, Peer::new(address.clone(), self.links.connected.contains(id)))
        };
        self.transport.0.lock().peers = self.dials.iter().map(peer).collect();
    }

    /// Does the work that is due, and returns the messages to send.
    pub(super) fn turn(
        &mut self,
        now: Duration,
        clock: &mut LocalClock,
        disk: &Disk,
    ) -> Vec<Outgoing> {
        let local = clock.show(now);
        if self.written_at.take_if(|at| *at <= now).is_some() {
            self.writer.iter_mut().for_each(Writer::publish_results);
            self.wake_host(now);
        }
        if self.host_due <= now {
            self.host_due = self.turn_host(local).map_or(now + WAKE_UP, |at| clock.when(at));
            self.start_write(now, disk);
        }
        let mut outgoing = mem::take(&mut self.transport.0.lock().sent);
        if self.controller_at() <= now {
            self.controller_due = now + CONTROLLER_INTERVAL;
            disk.begin_turn();
            self.turn_controller(local.mono, &mut outgoing);
            self.controller_busy_until = now + disk.busy();
        }
        outgoing
    }

    /// Returns the time of its next activity.
    pub(super) fn next_at(&self) -> Duration {
        self.host_due.min(self.controller_at()).min(self.written_at.unwrap_or(Duration::MAX))
    }

    /// Returns the time of the controller's next turn.
    pub(super) fn controller_at(&self) -> Duration {
        self.controller_due.max(self.controller_busy_until)
    }

    pub(super) fn node(&self) -> Option<&Node> {
        self.host.as_ref().map(Host::node)
    }

    /// Returns the time of the next turn, or `None` if it is due at once.
    fn turn_host(&mut self, now: Now) -> Option<Duration> {
        let Some(host) = &mut self.host else {
            return Some(self.placeholder.turn(&self.host_context, now));
        };
        let signal = &self.host_context.shared.signal;
        signal.poll_stopped();
        let turn = run_host(host, now);
        if turn.ended.is_some() {
            self.ended = turn.ended;
            // The disk thread finishes its writes before it releases the store.
            if let Some(mut writer) = self.writer.take() {
                writer.work();
            }
            self.host = None;
            return None;
        }
        let has_mail = !host.node().is_blocked() && signal.has_work(false);
        (!turn.more && !has_mail).then(|| host.sleep_until(turn.next_tick))
    }

    /// Lets the disk thread perform the pending writes, unless it is busy.
    fn start_write(&mut self, now: Duration, disk: &Disk) {
        let Some(writer) = self.writer.as_mut().filter(|_| self.written_at.is_none()) else {
            return;
        };
        disk.begin_turn();
        if writer.work() {
            self.written_at = Some(now + disk.busy().max(WAKE_UP).max(writer.rests()));
        }
    }

    fn turn_controller(&mut self, now: Duration, outgoing: &mut Vec<Outgoing>) {
        if self.instance.controller.lock().has_left().is_some() {
            return;
        }
        // After an error, the controller reports the reason.
        let Ok(output) = self.instance.turn(self.ended.take(), self.links.clone(), now) else {
            return;
        };
        output.host.into_iter().for_each(|host| self.run_node(host));
        for action in output.transport {
            match action {
                TransportAction::Probe(address, request) => {
                    outgoing.push(Outgoing::Probe(address, request))
                }
                TransportAction::Dial(id, address) => drop(self.dials.insert(id, address)),
                TransportAction::Disconnect(id) => {
                    self.dials.remove(&id);
                    self.connections.remove(&id);
                }
            }
        }
    }
}

impl SharedTransport {
    pub(super) fn set_id(&self, id: NodeId) {
        self.0.lock().id = Some(id);
    }

    pub(super) fn id(&self) -> Option<NodeId> {
        self.0.lock().id
    }
}

impl Transport for SharedTransport {
    fn send(&mut self, message: Message) {
        let mut state = self.0.lock();
        let id = state.id.expect("it is set before a node is created");
        state.sent.push(Outgoing::Frame(id, message));
    }

    fn peers(&self) -> BTreeMap<NodeId, Peer> {
        self.0.lock().peers.clone()
    }
}

pub(super) fn run_host(host: &mut Host, now: Now) -> Turn {
    let mut turn = host.turn(now);
    for task in turn.housework.drain(..) {
        task.run().into_iter().for_each(|done| host.background_task_done(done));
    }
    turn
}

const CONTROLLER_INTERVAL: Duration = Duration::from_millis(100);
/// The time that a thread needs to wake up.
const WAKE_UP: Duration = Duration::from_micros(30);
