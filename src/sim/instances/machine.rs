//! A machine with one instance: its disk, its clock and its process.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    config::{Config, ConfigBuilder},
    driver::{Host, HostContext, HostError, Inbox, Log, MemoryNetwork, PlaceholderEndpoint},
    id::{ClusterId, NodeId},
    member::{Controller, DataDir, Instance, Links, MemberError, Settings, TransportAction},
    node::{Ended, Message, Node},
    sim::{Rng, clock::LocalClock, disk::Disk, network::SimTransport, rng::mix},
    time::Now,
    wal::{Wal, WalOptions},
};

pub(super) struct Machine {
    number: usize,
    /// Its DNS name and port.
    pub(super) name: String,
    pub(super) ip: Ipv4Addr,
    pub(super) founders: BTreeSet<String>,
    /// Whether it is configured to advertise its IP address.
    pub(super) advertises: bool,
    seed: u64,
    /// The number of times that the process has started.
    pub(super) starts: u64,
    pub(super) disk: Disk,
    clock: LocalClock,
    pub(super) process: Option<Process>,
    /// While the process is down, the time at which it starts.
    pub(super) starts_at: Duration,
    pub(super) paused_until: Duration,
}

pub(super) struct Process {
    pub(super) instance: Instance,
    pub(super) host_context: HostContext,
    inbox: Inbox,
    placeholder: PlaceholderEndpoint,
    host: Option<Host>,
    ended: Option<Ended>,
    /// The member id of the transport, and the frames that the node has sent.
    outbox: Arc<Mutex<Option<(NodeId, SimTransport)>>>,
    /// The address that the transport dials for each member.
    pub(super) dials: BTreeMap<NodeId, String>,
    pub(super) connections: BTreeMap<NodeId, Connection>,
    pub(super) links: Links,
    /// The index up to which its log has been checked.
    pub(super) checked: u64,
    host_due: Duration,
    pub(super) controller_due: Duration,
}

/// An established connection to one process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Connection {
    pub(super) machine: usize,
    pub(super) start: u64,
}

#[derive(Debug)]
pub(super) enum Outgoing {
    Frame(NodeId, Message),
    Probe(String, Vec<u8>),
}

impl Machine {
    pub(super) fn new(number: usize, ip: Ipv4Addr, founders: usize, seed: u64) -> Self {
        let name = |number| format!("machine-{number}:{PORT}");
        Self {
            number,
            name: name(number),
            ip,
            founders: (0..founders).map(name).collect(),
            advertises: false,
            seed,
            starts: 0,
            disk: Disk::new(),
            clock: LocalClock::start(Duration::ZERO),
            process: None,
            starts_at: Duration::ZERO,
            paused_until: Duration::ZERO,
        }
    }

    pub(super) fn is_founder(&self) -> bool {
        self.founders.contains(&self.name)
    }

    /// Puts in an empty disk, and returns the old one. The process must be down.
    pub(super) fn take_disk(&mut self) -> Disk {
        mem::replace(&mut self.disk, Disk::new())
    }

    /// Kills the process.
    pub(super) fn kill(&mut self, starts_at: Duration) {
        self.process = None;
        self.disk.crash(None);
        self.starts_at = starts_at;
    }

    pub(super) fn start(&mut self, now: Duration) -> Result<(), MemberError> {
        let mut rng = self.boot(now);
        let inbox = Inbox::new();
        let host_context = HostContext::simulated(inbox.clone(), self.clock.handle());
        let settings = Settings {
            cluster: CLUSTER.to_owned(),
            founders: self.founders.clone(),
            seeds: BTreeSet::new(),
            found_at_once: false,
            advertise: self.advertises.then(|| format!("{}:{PORT}", self.ip)),
            listen: (Ipv4Addr::UNSPECIFIED, PORT).into(),
            session_ttl: Duration::from_secs(4),
            nonce: rng.next(),
        };
        let cluster = ClusterId::named(CLUSTER);
        let mut random = Rng::new(rng.next());
        let dir = DataDir {
            fs: Arc::new(self.disk.clone()),
            path: PathBuf::from(DATA),
            cluster,
            random: Box::new(move || Ok(random.bytes())),
        };
        let outbox = Arc::new(Mutex::new(None));
        let (disk, host_seat, host_outbox) =
            (self.disk.clone(), host_context.clone(), Arc::clone(&outbox));
        let mut secrets = Rng::new(rng.next());
        let make_host = Box::new(move |config: Config, log, restored| {
            let line = SimTransport::new(disk.clone());
            *host_outbox.lock() = Some((config.id(), line.clone()));
            let mut own = Rng::new(secrets.next());
            let host = Host::with_context(config, log, restored, line, &host_seat)?;
            Ok(host.drawing(move || own.bytes()))
        });
        let node_seed = rng.next();
        let configure = Box::new(move |config: ConfigBuilder| config.seed(node_seed));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let controller = Controller::new(settings);
        let mut instance =
            Instance::new(controller, host_context.client(), dir, configure, make_host, logger);
        let host = instance.start(Duration::ZERO)?;
        let vacant = Config::joining(cluster, NodeId::new(1).expect("not 0")).build()?;
        let placeholder = PlaceholderEndpoint::new(vacant, Arc::clone(&instance.waiting))
            .map_err(HostError::from)?;
        self.process = Some(Process {
            instance,
            host_context,
            inbox,
            placeholder,
            host,
            ended: None,
            outbox,
            dials: BTreeMap::new(),
            connections: BTreeMap::new(),
            links: Links::default(),
            checked: 0,
            host_due: now,
            controller_due: now,
        });
        Ok(())
    }

    /// Restores a backup onto an empty disk, as `quorate restore` does. The process must be down.
    pub(super) fn restore(&mut self, backup: &[Bytes], now: Duration) -> Result<(), MemberError> {
        self.take_disk();
        let mut rng = self.boot(now);
        let cluster = ClusterId::named(CLUSTER);
        let id = NodeId::new(rng.next() >> 2 | 1).expect("not 0");
        let entropy = [rng.bytes(), rng.bytes()].concat().first_chunk().copied();
        let options = WalOptions { entropy, ..WalOptions::default() };
        let (wal, restored) =
            Wal::open_with(Arc::new(self.disk.clone()), Path::new(DATA), cluster, id, options)?;
        let config = Config::restoring(cluster, id, [id], backup.to_vec()).found_at_once(true);
        let inbox = Inbox::new();
        let network = MemoryNetwork::new().connect(id, inbox.clone());
        let log = Log::Wal(Box::new(wal));
        let mut host = Host::new(config.seed(rng.next()).build()?, log, restored, network, inbox)?;
        let wall_ms = self.clock.show(now).wall_ms;
        for tick in 0..40 {
            run_host(&mut host, Now { mono: Duration::from_millis(50) * tick, wall_ms });
        }
        Ok(())
    }

    /// Returns the time of its next activity.
    pub(super) fn next_at(&self) -> Duration {
        match &self.process {
            None => self.starts_at,
            Some(process) => process.host_due.min(process.controller_due).max(self.paused_until),
        }
    }

    /// Does the work that is due, and returns the messages to send.
    pub(super) fn turn(&mut self, now: Duration) -> Vec<Outgoing> {
        let local = self.clock.show(now);
        let Some(process) = &mut self.process else { return Vec::new() };
        let mut outgoing = Vec::new();
        if process.host_due <= now {
            process.host_due =
                process.turn_host(local).map_or(now + WAKE_UP, |at| self.clock.when(at));
        }
        if let Some((id, line)) = &*process.outbox.lock() {
            outgoing
                .extend(line.take().into_iter().map(|(_, message)| Outgoing::Frame(*id, message)));
        }
        if process.controller_due <= now {
            process.controller_due = now + CONTROLLER_INTERVAL;
            process.turn_controller(local.mono, &mut outgoing);
        }
        outgoing
    }

    pub(super) fn controller(&self) -> Option<Arc<Mutex<Controller>>> {
        self.process.as_ref().map(|it| Arc::clone(&it.instance.controller))
    }

    pub(super) fn node(&self) -> Option<&Node> {
        Some(self.process.as_ref()?.host.as_ref()?.node())
    }

    /// Returns the member id that its transport accepts connections for.
    pub(super) fn id(&self) -> Option<NodeId> {
        self.process.as_ref()?.outbox.lock().as_ref().map(|it| it.0)
    }

    /// Returns the time on its own monotonic clock.
    pub(super) fn mono(&self, now: Duration) -> Duration {
        self.clock.at(now)
    }

    fn boot(&mut self, now: Duration) -> Rng {
        self.starts += 1;
        self.clock.restart(now);
        Rng::stream(self.seed, mix(self.number as u64 + 1) ^ self.starts)
    }
}

impl Process {
    pub(super) fn deliver(&mut self, now: Duration, from: NodeId, message: Message) {
        self.inbox.deliver(from, message.bytes);
        self.host_due = self.host_due.min(now);
    }

    /// Returns the time of the next turn, or `None` if it is due at once.
    fn turn_host(&mut self, now: Now) -> Option<Duration> {
        let Some(host) = &mut self.host else {
            return Some(self.placeholder.turn(&self.host_context.shared, now));
        };
        let mailbox = &self.host_context.shared.mailbox;
        mailbox.poll_stopped();
        let turn = run_host(host, now);
        if turn.ended.is_some() {
            self.ended = turn.ended;
            self.host = None;
            return None;
        }
        let has_mail = !host.node().is_blocked() && !mailbox.is_quiet();
        (!turn.more && !has_mail).then(|| host.sleep_until(turn.next_tick))
    }

    fn turn_controller(&mut self, now: Duration, outgoing: &mut Vec<Outgoing>) {
        if self.instance.controller.lock().has_left().is_some() {
            return;
        }
        // After an error, the controller reports the reason.
        let Ok(output) = self.instance.turn(self.ended.take(), self.links.clone(), now) else {
            return;
        };
        if output.host.is_some() {
            self.host = output.host;
            self.checked = 0;
            self.dials.clear();
            self.connections.clear();
        }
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

fn run_host(host: &mut Host, now: Now) -> crate::driver::Turn {
    let mut turn = host.turn(now);
    for task in turn.housework.drain(..) {
        task.run().into_iter().for_each(|done| host.background_task_done(done));
    }
    turn
}

pub(super) const DATA: &str = "/data";
const CLUSTER: &str = "instances";
const PORT: u16 = 7001;
const CONTROLLER_INTERVAL: Duration = Duration::from_millis(100);
/// The time that a thread needs to wake up.
const WAKE_UP: Duration = Duration::from_micros(30);
