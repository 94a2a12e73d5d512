//! The parts of `quorate serve` that run beside its host: the supervisor, the transport's dials,
//! and the ZooKeeper listener's maintenance of `/zookeeper/config`, which lists the servers'
//! addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Failure, HostLoop, Line, Process};
use crate::{
    base::id::NodeId,
    core::node::{Ended, Findings, Peer},
    driver::{
        Host, HostError, Inbox, NameProbes,
        numbered::{
            Action, Addresses, Connection, Controller, Ensemble, OpenStore, Stop, StoreDir,
            Supervisor, published_addresses,
        },
    },
    sim::{
        Application, Rng,
        machine::{DIR, Machine, Setup, State},
    },
    storage::wal::WalOptions,
    zookeeper::{ServerAddress, simulated::Administration},
};

/// The options with which a server starts.
#[derive(Debug)]
pub(in crate::sim) struct ServerSettings {
    /// The address on which it listens.
    pub(in crate::sim) address: String,
    pub(in crate::sim) ensemble: Ensemble,
    /// Overrides of DNS for this server: the address that each of these names leads to instead.
    pub(in crate::sim) view: BTreeMap<String, String>,
    /// The supervisor of a process that is replacing its member. The simulator does that with a
    /// restart, which the supervisor must outlive.
    pub(in crate::sim) continuing: Option<Supervisor>,
}

/// The state of a running server, apart from its host.
pub(in crate::sim) struct ServerLoop {
    supervisor: Supervisor,
    /// Carries out the supervisor's changes of the membership, one at a time.
    controller: Controller,
    /// The listener's part: it maintains `/zookeeper/config`, and runs `reconfig` requests.
    pub(in crate::sim) administration: Administration,
    /// The address that the transport dials for each member.
    pub(in crate::sim) dials: Addresses,
    pub(in crate::sim) probes: Arc<Mutex<Probes>>,
    /// The time of the listener's next turn.
    pub(in crate::sim) due: Duration,
    /// The time at which the supervisor is next given the status.
    observes_at: Duration,
}

/// The state of a transport's probes of names. In such a probe, the transport contacts the address
/// of a member, and the two processes exchange descriptions of themselves.
#[derive(Debug, Default)]
pub(in crate::sim) struct Probes {
    /// The host's latest description of itself, which it sends and answers probes with.
    pub(in crate::sim) presence: Bytes,
    /// The members whose addresses the host has asked to probe.
    pub(in crate::sim) due: BTreeSet<NodeId>,
    /// The results that the host has not taken yet.
    pub(in crate::sim) findings: Findings,
}

impl Machine {
    pub(in crate::sim) fn server_settings(&self) -> Option<&ServerSettings> {
        match &self.setup {
            Setup::Server(settings) => Some(settings),
            _ => None,
        }
    }

    pub(in crate::sim) fn server_settings_mut(&mut self) -> &mut ServerSettings {
        let Setup::Server(settings) = &mut self.setup else { unreachable!("it runs no server") };
        settings
    }

    pub(in crate::sim) fn server(&self) -> Option<&ServerLoop> {
        self.process()?.server.as_deref()
    }

    pub(in crate::sim) fn server_mut(&mut self) -> Option<&mut ServerLoop> {
        self.process_mut()?.server.as_deref_mut()
    }

    /// Starts a member as `quorate serve` does, in a new process or in one whose previous member
    /// has stopped.
    pub(super) fn open_server(
        &mut self,
        now: Duration,
        mut line: Line,
        application: Box<dyn Application>,
        mut rng: Rng,
    ) -> Result<Process, Failure> {
        let settings = self.server_settings_mut();
        let ensemble = settings.ensemble.clone();
        let continuing = settings.continuing.take();
        let mut supervisor =
            continuing.unwrap_or_else(|| Supervisor::by_member_id(ensemble.clone()));

        let cluster = self.config.cluster();
        let mut dir = StoreDir::new(Arc::new(self.disk.clone()), Path::new(DIR), cluster);
        let mut entropy = Rng::new(rng.next());
        let segment_bytes = self.segment_bytes;
        dir.options = Box::new(move || {
            // Each store needs its own seed. One draw has 16 bytes, and the rest stays zero.
            let mut seed = [0; 32];
            seed[..16].copy_from_slice(&entropy.bytes());
            let entropy = Some(seed);
            WalOptions { entropy, segment_bytes, stream_entries: true, ..WalOptions::default() }
        });
        let store = dir.open(ensemble.server).map_err(HostError::from)?;
        let opening = supervisor.open(dir.facts(&store, ensemble.server), rng.next())?;
        let OpenStore { id, log, restored } =
            dir.prepare(store, opening).map_err(HostError::from)?;
        let config = ensemble.member_config(cluster, id, opening.role, restored.has_state());
        let config = config.seed(rng.next()).build();
        let config = config.map_err(HostError::from)?;

        let probes = Arc::<Mutex<Probes>>::default();
        let shared = Arc::clone(&probes);
        // The host calls this to request probes, and gets the results of the earlier ones.
        line.name_probes = Some(NameProbes::new(move |presence, members| {
            let mut probes = shared.lock();
            probes.presence = presence;
            probes.due.extend(members);
            mem::take(&mut probes.findings)
        }));
        let mut secrets = Rng::new(rng.next());
        let is_asked = self.is_asked_to_found(&config);
        let builder = Host::builder(config);
        let mut host = builder
            .simulated(self.clock.handle(), move || secrets.bytes())
            .transport(line.clone(), Inbox::new())
            .open(log.with(restored))?;
        if is_asked {
            host.found();
        }
        let client = host.client();
        let first_dials = supervisor.member_started(id);
        let mut server = ServerLoop {
            supervisor,
            controller: Controller::new(client.clone()),
            administration: Administration::new(&client, &configured_addresses(&ensemble)),
            dials: Addresses::new(),
            probes,
            due: now,
            observes_at: now + SUPERVISOR_INTERVAL,
        };
        server.carry_out(first_dials);
        let unconnected =
            |(id, address): (&NodeId, &String)| (*id, Peer::new(address.clone(), false));
        line.set_peers(server.dials.iter().map(unconnected).collect());
        let mut process = Process::new(client, host.inbox(), line, application, rng, now);
        // `true` gives the host a disk thread.
        process.host = Some(HostLoop::driven(host, true));
        process.server = Some(Box::new(server));
        self.openings += 1;
        Ok(process)
    }

    /// Gives the listener a turn, and the supervisor if that is due.
    pub(in crate::sim) fn turn_server(&mut self, connections: &[Connection], now: Duration) {
        // `now` is the simulator's time, and `shown` is the reading of this machine's own clock.
        let shown = self.clock.show(now).mono;
        let State::Up(process) = &mut self.state else { return };
        let (Some(server), Some(running)) = (&mut process.server, &process.host) else { return };
        let peer =
            |link: &Connection| (link.peer, Peer::new(link.address.clone(), link.is_established));
        process.line.set_peers(connections.iter().map(peer).collect());
        server.due = now + LISTENER_INTERVAL;
        server.administration.tick(shown);
        let mut must_reopen = false;
        if now >= server.observes_at {
            server.observes_at = now + SUPERVISOR_INTERVAL;
            let status = running.host.node().status();
            // The addresses that `/zookeeper/config` has, and those in this server's own
            // configuration.
            let recorded = server.administration.servers();
            let configured = configured_addresses(server.supervisor.ensemble());
            server.administration.set_servers(published_addresses(&status, &configured, &recorded));
            let addresses = recorded.into_iter().map(|(id, address)| (id, address.peer)).collect();
            let actions = server.supervisor.observe(&status, connections, &addresses, shown);
            must_reopen = server.carry_out(actions);
        }
        process.wake(now);
        if must_reopen {
            self.replace_member(None, now);
        }
    }

    /// Stops the member of a server. `ended` is the reason if its node has ended by itself, and
    /// `None` if the supervisor asks to reopen the store. The next member starts at once, unless
    /// the supervisor stops the process.
    pub(in crate::sim) fn replace_member(&mut self, ended: Option<Ended>, now: Duration) {
        let Some(process) = self.process_mut() else { return };
        process.close_host();
        let mut supervisor = process.server.take().expect("it runs a server").supervisor;
        // A real server opens a new transport for its next member, which looks like a restart to
        // its peers.
        self.kill(now);
        match ended.map_or(Ok(()), |ended| supervisor.member_ended(ended)) {
            Ok(()) => self.server_settings_mut().continuing = Some(supervisor),
            Err(stop) => self.state = State::Dead(Failure::from(stop).why),
        }
    }
}

impl ServerLoop {
    /// Carries out the supervisor's actions. Returns whether it asks to reopen the store.
    fn carry_out(&mut self, actions: Vec<Action>) -> bool {
        let mut change = None;
        for action in actions {
            match action {
                Action::Dial(id, address) => drop(self.dials.insert(id, address)),
                Action::Disconnect(id) => drop(self.dials.remove(&id)),
                Action::Change(next) => change = Some(next),
                Action::Reopen(_) => return true,
            }
        }
        self.controller.carry_out(change);
        false
    }
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Self {
        Self { is_transient: false, why: format!("the server stops: {stop:?}") }
    }
}

fn configured_addresses(ensemble: &Ensemble) -> BTreeMap<NodeId, ServerAddress> {
    ensemble
        .addresses
        .iter()
        .map(|(id, address)| (*id, ServerAddress::new(address.clone())))
        .collect()
}

/// The interval of the ticks of the ZooKeeper listener, as in the real one.
const LISTENER_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the supervisor is given the member's status, as in `quorate serve`.
const SUPERVISOR_INTERVAL: Duration = Duration::from_millis(400);
