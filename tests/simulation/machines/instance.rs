//! The parts of a `Member` that run beside its hosts: the controller, and the transport's dials.
//!
//! An instance outlives its nodes, and has none while it looks for its cluster. A placeholder then
//! answers the calls of its handles.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;

use super::{Failure, HostLoop, Line, Process};
use crate::{
    base::{
        config::{Config, ConfigBuilder, RecoveryWait},
        id::NodeId,
        time::Now,
    },
    core::node::{Ended, Peer, bootstrap_check::REQUEST_LIFETIME},
    driver::{Host, HostContext, HostError, Inbox, Log, PlaceholderEndpoint},
    member::{
        AnchorSettings, Controller, DataDir, Instance, Links, MemberError, Settings,
        TransportAction, anchor::AnchorCall, readiness, stop_request,
    },
    sim::{
        Application, Rng,
        builder::CLUSTER,
        machine::{DIR, Machine, Setup, State},
    },
};

/// The options with which an instance starts.
#[derive(Clone, Debug)]
pub(in crate::sim) struct InstanceSettings {
    /// Its DNS name and port.
    pub(in crate::sim) name: String,
    pub(in crate::sim) ip: Ipv4Addr,
    pub(in crate::sim) founders: BTreeSet<String>,
    pub(in crate::sim) seeds: BTreeSet<String>,
    /// Whether its anchor must not give it an empty tree.
    pub(in crate::sim) never_found: bool,
    /// Whether it is configured to advertise its IP address.
    pub(in crate::sim) advertises: bool,
    /// `Some` if the instance has an anchor. The value identifies the physical machine, which it
    /// may share with other instances.
    pub(in crate::sim) anchored_on: Option<u64>,
    pub(in crate::sim) recover_after: Option<RecoveryWait>,
    /// The longest outage of the anchor through which the cluster keeps serving (the option
    /// `outlast_anchor_outage`).
    pub(in crate::sim) anchor_outage: Option<Duration>,
    /// Whether the last instance of a cluster waits for a successor before it stops.
    pub(in crate::sim) waits_for_successor: bool,
}

/// The state of a running instance, apart from its host.
pub(in crate::sim) struct InstanceLoop {
    instance: Instance,
    /// The state behind the handles, which all hosts of the instance share.
    context: HostContext,
    placeholder: PlaceholderEndpoint,
    /// The reason why the last node has ended, until the controller has taken it.
    ended: Option<Ended>,
    /// The member id that its transport accepts connections for.
    accepted_id: Arc<Mutex<Option<NodeId>>>,
    /// The address that the transport dials for each member.
    pub(in crate::sim) dials: BTreeMap<NodeId, String>,
    /// The addresses of the members that the transport knows but does not dial, such as other
    /// learners.
    pub(in crate::sim) parked: BTreeMap<NodeId, String>,
    pub(in crate::sim) connections: BTreeMap<NodeId, Connection>,
    /// The state of the connections, as the controller sees it in its next turn.
    pub(in crate::sim) links: Links,
    /// The names and socket addresses of the probes in flight.
    pub(in crate::sim) probes: BTreeSet<(String, SocketAddr)>,
    /// The calls to the anchor that the scenario has not taken yet.
    pub(in crate::sim) anchor_calls: Vec<AnchorCall>,
    /// The time of the controller's next turn. `None` once the instance has stopped.
    due: Option<Duration>,
    /// The time until which the controller's thread waits for the disk.
    busy_until: Duration,
}

/// A connection to one process.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Connection {
    /// The position of the machine that has accepted it.
    pub(in crate::sim) machine: usize,
    /// The start count of that machine's process.
    pub(in crate::sim) life: u64,
    /// The end of its handshake.
    pub(in crate::sim) established_at: Duration,
}

impl InstanceSettings {
    /// Returns the options of the machine at `position`, in a cluster of so many `founders`.
    pub(in crate::sim) fn new(position: usize, founders: usize, ip: Ipv4Addr) -> Self {
        let name = |position| format!("machine-{position}:{PORT}");
        Self {
            name: name(position),
            ip,
            founders: (0..founders).map(name).collect(),
            seeds: BTreeSet::new(),
            never_found: false,
            advertises: false,
            anchored_on: None,
            recover_after: None,
            anchor_outage: None,
            waits_for_successor: true,
        }
    }

    pub(in crate::sim) fn is_founder(&self) -> bool {
        self.founders.contains(&self.name)
    }
}

impl Machine {
    pub(in crate::sim) fn settings(&self) -> &InstanceSettings {
        let Setup::Instance(settings) = &self.setup else { unreachable!("it runs no instance") };
        settings
    }

    pub(in crate::sim) fn settings_mut(&mut self) -> &mut InstanceSettings {
        let Setup::Instance(settings) = &mut self.setup else {
            unreachable!("it runs no instance")
        };
        settings
    }

    pub(in crate::sim) fn instance(&self) -> Option<&InstanceLoop> {
        self.process()?.instance.as_deref()
    }

    pub(in crate::sim) fn instance_mut(&mut self) -> Option<&mut InstanceLoop> {
        self.process_mut()?.instance.as_deref_mut()
    }

    pub(in crate::sim) fn controller(&self) -> Option<Arc<Mutex<Controller>>> {
        Some(Arc::clone(&self.instance()?.instance.controller))
    }

    /// Returns the member id that its transport accepts connections for.
    pub(in crate::sim) fn accepted_id(&self) -> Option<NodeId> {
        *self.instance()?.accepted_id.lock()
    }

    /// Returns whether its instance announces no address yet, because it still waits for the result
    /// of a probe, such as that of a silent founder.
    pub(in crate::sim) fn awaits_address(&self) -> bool {
        self.instance().is_some_and(|own| {
            !own.probes.is_empty() && !own.instance.controller.lock().has_address()
        })
    }

    /// Returns whether its instance passes the readiness probe.
    pub(in crate::sim) fn is_instance_ready(&self) -> bool {
        let Some((instance, node)) = self.instance().zip(self.node()) else { return false };
        let is_connected = |id| instance.links.connected.contains(&id);
        readiness(&node.status(), &instance.instance.controller.lock(), is_connected).is_ok()
    }

    /// Starts the process of an instance, as `Member` does. It has a host at once only if its
    /// controller decides so from the data directory alone.
    pub(super) fn open_instance(
        &mut self,
        now: Duration,
        config: Config,
        line: Line,
        application: Box<dyn Application>,
        mut rng: Rng,
    ) -> Result<Process, Failure> {
        let context = HostContext::simulated(Inbox::new(), self.clock.handle());
        // A `Service` reads its default TTL from here, possibly before the instance has a host.
        *context.shared.fast_takeover.lock() = config.fast_takeover;
        let own = self.settings();
        // The later founders must learn of the request from the first.
        let is_later_founder = own.founders.iter().skip(1).any(|founder| *founder == own.name);
        let is_asked = !self.is_unasked && !is_later_founder;
        let settings = Settings {
            cluster: CLUSTER.to_owned(),
            founders: own.founders.clone(),
            seeds: own.seeds.clone(),
            found_at_once: false,
            never_found: own.never_found,
            is_in_process: false,
            are_founders_temporary: false,
            advertise: own.advertises.then(|| format!("{}:{PORT}", own.ip)),
            listen: (Ipv4Addr::UNSPECIFIED, PORT).into(),
            session_ttl: Duration::from_secs(4),
            // The nonce identifies this process in its probes.
            nonce: rng.next(),
            anchor: own.anchored_on.map(|machine| AnchorSettings {
                ip: own.ip.into(),
                machine: Some(machine),
                recover_after: own.recover_after,
                outage: own.anchor_outage,
                waits_for_successor: own.waits_for_successor,
            }),
        };
        let mut random = Rng::new(rng.next());
        let dir = DataDir {
            fs: Arc::new(self.disk.clone()),
            path: PathBuf::from(DIR),
            cluster: config.cluster(),
            random: Box::new(move || Ok(random.bytes())),
        };
        // The configuration of the placeholder.
        let vacant = Config::joining(config.cluster(), self.id).build().map_err(HostError::from)?;
        let accepted_id = Arc::new(Mutex::new(None));
        let mut secrets = Rng::new(rng.next());
        let make_host = {
            let accepted_id = Arc::clone(&accepted_id);
            let context = context.clone();
            let line = line.clone();
            Box::new(move |config: Config, log, restored| {
                *accepted_id.lock() = Some(config.id());
                let mut own = Rng::new(secrets.next());
                let host = Host::with_context(config, log, restored, line.clone(), &context)?;
                Ok(host.with_random_source(move || own.bytes()))
            })
        };
        let seed = rng.next();
        // The instance configures each of its nodes itself, and adds these options of the machine.
        let configure = Box::new(move |builder: ConfigBuilder| {
            let builder = builder.seed(seed).accept_cut_tail(config.accept_cut_tail);
            let builder = builder.logger(config.logger.clone()).release(config.release);
            let builder =
                config.fast_takeover.into_iter().fold(builder, ConfigBuilder::fast_takeover);
            builder.limits(config.limits.clone()).retention(config.retention)
        });
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let controller = Controller::new(settings);
        let mut instance =
            Instance::new(controller, context.client(), dir, configure, make_host, logger);
        let host = instance.start(Duration::ZERO)?;
        if is_asked {
            instance.controller.lock().ask_to_found(REQUEST_LIFETIME, Duration::ZERO);
        }
        let placeholder = instance.placeholder(vacant)?;
        let inbox = context.inbox.clone();
        let mut process = Process::new(context.client(), inbox, line, application, rng, now);
        process.instance = Some(Box::new(InstanceLoop {
            instance,
            context,
            placeholder,
            ended: None,
            accepted_id,
            dials: BTreeMap::new(),
            parked: BTreeMap::new(),
            connections: BTreeMap::new(),
            links: Links::default(),
            probes: BTreeSet::new(),
            anchor_calls: Vec::new(),
            due: Some(now),
            busy_until: now,
        }));
        self.openings += u64::from(host.is_some());
        process.host = host.map(|host| HostLoop::driven(host, true));
        Ok(process)
    }

    /// Gives the controller a turn. Returns the probes to send, each with its address.
    ///
    /// # Errors
    ///
    /// Returns the reason why the instance has stopped.
    pub(in crate::sim) fn turn_controller(
        &mut self,
        now: Duration,
    ) -> Result<Vec<(String, Vec<u8>)>, MemberError> {
        let mut probes = Vec::new();
        let State::Up(process) = &mut self.state else { return Ok(probes) };
        let Some(own) = &mut process.instance else { return Ok(probes) };
        // This stays `None` if the instance has left, or if its turn fails.
        own.due = None;
        // An instance that has left gets no further turn.
        if own.instance.controller.lock().has_left().is_some() {
            return Ok(probes);
        }
        self.disk.begin_turn();
        let shown = self.clock.show(now).mono;
        let output = own.instance.turn(own.ended.take(), own.links.clone(), shown)?;
        // A connection that was meant for another member is reported in one turn only.
        own.links.misdirected_from = None;
        own.due = Some(now + CONTROLLER_INTERVAL);
        own.busy_until = now + self.disk.busy();
        if let Some(host) = output.host {
            // A new host has a new transport, without any connections.
            own.dials.clear();
            own.parked.clear();
            own.connections.clear();
            process.host = Some(HostLoop::driven(host, true));
            process.turn_at = now;
            self.openings += 1;
        }
        for action in output.transport {
            match action {
                TransportAction::Probe(address, request) => probes.push((address, request)),
                TransportAction::Dial(id, address) => {
                    own.parked.remove(&id);
                    own.dials.insert(id, address);
                }
                TransportAction::Park(id, address) => {
                    own.dials.remove(&id);
                    own.connections.remove(&id);
                    own.parked.insert(id, address);
                }
                TransportAction::CallAnchor(call) => own.anchor_calls.push(call),
                TransportAction::Disconnect(id) => {
                    own.parked.remove(&id);
                    own.dials.remove(&id);
                    own.connections.remove(&id);
                }
            }
        }
        // The controller may have made calls to the host, which then needs a turn.
        process.notice_input(now);
        Ok(probes)
    }

    /// Restores a backup onto an empty disk, as `quorate restore` does. The process must be down.
    pub(in crate::sim) fn restore(
        &mut self,
        backup: &[Bytes],
        now: Duration,
    ) -> Result<(), HostError> {
        self.empty_disk();
        let mut rng = self.boot(now);
        // An instance restores under a random id, and a server of `quorate serve` under its number.
        // As in a real `Member`, a random id has 62 bits, because raft-rs can panic on larger ones.
        let random = NodeId::new(rng.next() >> 2 | 1).expect("it has 62 bits and is not 0");
        let id = self.server_settings().map_or(random, |settings| settings.ensemble.server);
        let config = Config::restoring(self.config.cluster(), id, [id], backup.to_vec());
        // `found_at_once` skips the wait in which a founder listens for an existing cluster.
        let config = config.found_at_once(true).seed(rng.next()).build()?;
        let (wal, restored) = self.open_log(&config, &mut rng)?;
        let log = Log::Wal(Box::new(wal));
        let mut host = Host::builder(config)
            .transport(Line::new(self.disk.clone()), Inbox::new())
            .open(log.with(restored))?;
        let wall_ms = self.clock.show(now).wall_ms;
        // Two seconds of ticks, in which the sole voter elects itself and writes its state.
        for tick in 0..40 {
            host.turn(Now { mono: Duration::from_millis(50) * tick, wall_ms });
        }
        Ok(())
    }
}

impl Process {
    /// Passes the end of the node to the controller, which decides what follows.
    pub(in crate::sim) fn hand_over_end(&mut self, ended: Ended, now: Duration) {
        self.close_host();
        self.instance.as_mut().expect("only an instance outlives its node").ended = Some(ended);
        self.turn_by(now);
    }

    /// Stops the node, if there is one.
    pub(in crate::sim) fn close_host(&mut self) {
        if let Some(host) = self.host.take() {
            host.close();
        }
    }

    /// Tells the controller and the node which of the dialed members are connected.
    pub(in crate::sim) fn set_connected(&mut self, connected: BTreeSet<NodeId>) {
        let Some(instance) = &mut self.instance else { return };
        // A parked member is not meant to have a connection, so it is not reported as unreachable.
        let peer = |(id, address): (&NodeId, &String)| {
            (
                *id,
                Peer::new(
                    address.clone(),
                    connected.contains(id) || instance.parked.contains_key(id),
                ),
            )
        };
        self.line.set_peers(instance.dials.iter().chain(&instance.parked).map(peer).collect());
        instance.links.connected = connected.into_iter().collect();
    }
}

impl InstanceLoop {
    /// Returns the time of the controller's next turn.
    pub(in crate::sim) fn next_at(&self) -> Duration {
        self.due.map_or(Duration::MAX, |due| due.max(self.busy_until))
    }

    pub(in crate::sim) fn wake_controller(&mut self, at: Duration) {
        self.due = self.due.map(|due| due.min(at));
    }

    /// Serves the handles while there is no node. Returns the reading of the clock at which that is
    /// due again.
    pub(super) fn turn_placeholder(&self, shown: Now) -> Duration {
        self.placeholder.turn(&self.context, shown)
    }

    /// Asks for the permission to stop, as `Member::may_stop` does.
    pub(super) fn may_stop(&self, id: NodeId) -> LocalBoxFuture<'static, Result<(), String>> {
        let controller = Arc::clone(&self.instance.controller);
        // The closure would wake the controller. A simulated one needs no wakeup, because it takes
        // a turn every `CONTROLLER_INTERVAL`.
        let request = stop_request(&self.context.client(), controller, || {});
        let permission = Arc::clone(&self.context.stop_permission);
        Box::pin(async move { request.run(id, &permission).await })
    }
}

impl From<MemberError> for Failure {
    fn from(error: MemberError) -> Self {
        match error {
            MemberError::Store(error) => HostError::Wal(error).into(),
            MemberError::Host(error) => error.into(),
            error => Self { is_transient: false, why: error.to_string() },
        }
    }
}

pub(in crate::sim) const PORT: u16 = 7001;
/// The longest time between two turns of the controller, as in a real `Member`.
const CONTROLLER_INTERVAL: Duration = Duration::from_millis(100);
