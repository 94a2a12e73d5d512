//! A machine with one instance: its disk, its clock and its process.

use std::{
    collections::BTreeSet,
    mem,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::process::{Outgoing, Process, SharedTransport, run_host};
use crate::{
    config::{Config, ConfigBuilder},
    driver::{Host, HostContext, HostError, Inbox, Log, MemoryNetwork, PlaceholderEndpoint},
    id::{ClusterId, NodeId},
    member::{Controller, DataDir, Instance, MemberError, Settings},
    node::Node,
    sim::{Rng, clock::LocalClock, disk::Disk, rng::mix},
    time::Now,
    wal::{Wal, WalOptions},
};

pub(super) struct Machine {
    number: usize,
    /// Its DNS name and port.
    pub(super) name: String,
    pub(super) ip: Ipv4Addr,
    pub(super) founders: BTreeSet<String>,
    pub(super) seeds: BTreeSet<String>,
    pub(super) never_found: bool,
    /// Whether it is configured to advertise its IP address.
    pub(super) advertises: bool,
    seed: u64,
    /// The number of times that the process has started.
    pub(super) starts: u64,
    pub(super) disk: Disk,
    commit_latency: Duration,
    clock: LocalClock,
    pub(super) process: Option<Process>,
    /// While the process is down, the time at which it starts.
    pub(super) starts_at: Duration,
    pub(super) paused_until: Duration,
}

impl Machine {
    pub(super) fn new(
        number: usize,
        ip: Ipv4Addr,
        founders: usize,
        commit_latency: Duration,
        seed: u64,
    ) -> Self {
        let name = |number| format!("machine-{number}:{PORT}");
        Self {
            number,
            name: name(number),
            ip,
            founders: (0..founders).map(name).collect(),
            seeds: BTreeSet::new(),
            never_found: false,
            advertises: false,
            seed,
            starts: 0,
            disk: Disk::new().with_commit_latency(commit_latency),
            commit_latency,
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
        mem::replace(&mut self.disk, Disk::new().with_commit_latency(self.commit_latency))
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
            seeds: self.seeds.clone(),
            found_at_once: false,
            never_found: self.never_found,
            is_in_process: false,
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
        let transport = SharedTransport::default();
        let host_transport = transport.clone();
        let context = host_context.clone();
        let mut secrets = Rng::new(rng.next());
        let make_host = Box::new(move |config: Config, log, restored| {
            host_transport.set_id(config.id());
            let mut own = Rng::new(secrets.next());
            let host = Host::with_context(config, log, restored, host_transport.clone(), &context)?;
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
        let mut process = Process::new(instance, host_context, inbox, placeholder, transport, now);
        host.into_iter().for_each(|host| process.run_node(host));
        self.process = Some(process);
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
            Some(process) => process.next_at().max(self.paused_until),
        }
    }

    /// Does the work that is due, and returns the messages to send.
    pub(super) fn turn(&mut self, now: Duration) -> Vec<Outgoing> {
        let Some(process) = &mut self.process else { return Vec::new() };
        process.turn(now, &mut self.clock, &self.disk)
    }

    pub(super) fn controller(&self) -> Option<Arc<Mutex<Controller>>> {
        self.process.as_ref().map(|it| Arc::clone(&it.instance.controller))
    }

    pub(super) fn node(&self) -> Option<&Node> {
        self.process.as_ref()?.node()
    }

    /// Returns the member id that its transport accepts connections for.
    pub(super) fn id(&self) -> Option<NodeId> {
        self.process.as_ref()?.transport.id()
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

pub(super) const DATA: &str = "/data";
const CLUSTER: &str = "instances";
pub(super) const PORT: u16 = 7001;
