//! The event loop of every simulation: machines, the network between them, and time.
//!
//! It advances from one event to the next, on one thread, in an order that depends only on the
//! seed.
//!
//! The files of the simulator share these words:
//!
//! - A machine is named by a `NodeId`, or by its position in `Cluster::machines`, which is usually
//!   called `at`.
//! - The member on a machine has an id of its own. A host starts with the machine's id, and gets
//!   another when it heals after the loss of its disk. A `Member` never uses the machine's id.
//! - A *life* is one start of a machine's process. Lives count from 1.

use std::{collections::BTreeMap, time::Duration};

#[cfg(quorate_dev)]
use crate::sim::{clients::Streams, names::Names};
use crate::{
    base::{
        config::{Config, ConfigBuilder},
        id::{NodeId, Zxid},
    },
    sim::{
        Application, Builder, Deed, FaultEvent, FaultId, FaultKind, Plan, Rng, Strengths,
        Violation,
        builder::{Invariant, MachineKind},
        churn::Operator,
        clients::{ClientKind, Outside, worker_address},
        disk::Disk,
        faults::Schedule,
        inject::Undo,
        learners::Learners,
        load::Load,
        machine::{Machine, Setup, State},
        member_checks::Histories,
        network::Network,
        packet::{Packet, Payload},
        rng::mix,
    },
};

/// A simulated cluster with an application on each member.
///
/// ```
/// use std::time::Duration;
/// use quorate::{
///     sim::{Cluster, Faults},
///     tree::CreateMode,
/// };
/// let mut cluster = Cluster::builder().seed(7).nodes(3).faults(Faults::swarm()).build()?;
/// let leader = cluster.run_until(Duration::from_secs(30), |it| it.leader())?;
/// let client = cluster.client(leader).expect("it runs");
/// let mut write = client.create(&"/a".parse()?, "1", CreateMode::Persistent);
/// let written = cluster.run_until(Duration::from_secs(30), |_| write.try_take())?;
/// println!("{written:?} after {:?}", cluster.now());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Cluster {
    pub(super) now: Duration,
    /// The seed, and the selection of its faults that this run injects.
    pub(super) plan: Plan,
    pub(super) rng: Rng,
    /// The founders, followed by the machines that were added later.
    pub(super) machines: Vec<Machine>,
    /// The number of founders.
    pub(super) founders: usize,
    /// Whether the machines run plain hosts, self-healing hosts or `Member`s.
    pub(super) kind: MachineKind,
    /// Whether the applications use the member on their machine, or are remote clients or workers.
    pub(super) clients: ClientKind,
    /// The kind of client on a machine without a member, if `clients` are local.
    pub(super) client_machines: ClientKind,
    /// The machine on which each member has run.
    pub(super) homes: BTreeMap<NodeId, NodeId>,
    pub(super) network: Network,
    /// The DNS names and IP addresses by which `Member`s find each other.
    #[cfg(quorate_dev)]
    pub(super) names: Names,
    /// The connections of ZooKeeper clients, if the run has any.
    #[cfg(quorate_dev)]
    pub(super) zookeeper: Option<Streams>,
    /// The probability in parts per million that a remote client's connection breaks, for each
    /// frame that it sends.
    pub(super) break_ppm: u32,
    /// Whether the work of a turn, as `crate::base::cost` counts it, takes virtual time.
    pub(super) has_costs: bool,
    /// The interval at which an idle application is polled.
    pub(super) poll_interval: Duration,
    /// The source of further faults. `None` once the cluster is healed.
    pub(super) schedule: Option<Schedule>,
    /// The ranges from which each fault draws its severity.
    pub(super) strengths: Strengths,
    /// The time at which the fault schedule starts.
    pub(super) grace: Duration,
    /// The actions that end the active faults, ordered by time.
    pub(super) undo: BTreeMap<(Duration, FaultId), Undo>,
    /// The scheduled faults that have had an effect, and that a replay therefore needs.
    pub(super) injected: Vec<FaultEvent>,
    /// The manual faults, and the interventions of the simulated operator.
    pub(super) by_hand: Vec<Deed>,
    /// The number of scheduled faults of each kind that have had an effect.
    pub(super) counts: BTreeMap<FaultKind, u64>,
    /// The minority that destructive faults may affect.
    pub(super) victims: Vec<NodeId>,
    /// Whether the other scheduled faults also affect only that minority and its links.
    pub(super) is_confined: bool,
    /// The simulated operator who changes the membership, for `FaultKind::Churn`.
    pub(super) operator: Operator,
    /// The time at which the cluster is next examined for a lost quorum. `None` until `heal` has
    /// ended all faults.
    pub(super) intervenes_at: Option<Duration>,
    /// The temporary learners that come and go, if the run has any.
    pub(super) learners: Option<Learners>,
    /// The background writes at a constant rate, if the run has any.
    pub(super) load: Option<Load>,
    /// The duration of a sync on a healthy disk.
    commit_latency: Duration,
    /// The wall-clock time at the start, in milliseconds since the Unix epoch.
    start_ms: i64,
    /// Whether the machines have large random ids, instead of 1, 2, 3 and so on.
    pub(super) has_hashed_ids: bool,
    /// Whether simulated threads write the logs, instead of the hosts within their turns.
    disk_thread: bool,
    /// The caller's changes to the configuration of each member.
    pub(super) configure: Box<dyn Fn(ConfigBuilder) -> ConfigBuilder>,
    pub(super) application: Box<dyn FnMut(NodeId) -> Box<dyn Application>>,
    /// The data of the built-in checks, for each history (lineage) of the cluster.
    pub(super) histories: Histories,
    invariants: Vec<Invariant>,
    /// The hash of all events so far.
    pub(super) trace: u64,
    pub(super) turns: u64,
    /// The newest transaction that any member has applied, even in the last turn of its process.
    pub(super) newest_applied: Zxid,
}

impl Cluster {
    /// Returns a builder for a cluster.
    pub fn builder() -> Builder {
        Builder::new()
    }

    pub(super) fn new(builder: Builder, configs: Vec<Config>) -> Self {
        let grace = builder.grace_period();
        let seed = builder.plan.seed();
        let learners = builder
            .learner_interval
            .map(|interval| Learners::new(interval, grace, Rng::stream(seed, LEARNERS)));
        let drawn = builder.faults.drawn(seed);
        let breaks_connections = builder.breaks_connections || !builder.faults.is_empty();
        let mut cluster = Self {
            now: Duration::ZERO,
            plan: builder.plan,
            rng: Rng::stream(seed, WORLD),
            machines: Vec::new(),
            founders: configs.len(),
            kind: builder.kind,
            clients: builder.clients,
            client_machines: ClientKind::Worker,
            homes: BTreeMap::new(),
            network: Network::new(Rng::stream(seed, NETWORK), builder.links),
            #[cfg(quorate_dev)]
            names: Names::new(Rng::stream(seed, NAMES)),
            #[cfg(quorate_dev)]
            zookeeper: None,
            break_ppm: if breaks_connections { BREAK_PPM } else { 0 },
            has_costs: builder.has_costs,
            poll_interval: POLL_INTERVAL,
            schedule: Some(Schedule::new(&drawn, seed)),
            strengths: drawn.strengths,
            grace,
            undo: BTreeMap::new(),
            injected: Vec::new(),
            by_hand: Vec::new(),
            counts: BTreeMap::new(),
            victims: configs.iter().map(Config::id).collect(),
            is_confined: false,
            operator: Operator::default(),
            intervenes_at: None,
            learners,
            load: None,
            commit_latency: builder.commit_latency,
            start_ms: builder.start_ms,
            has_hashed_ids: builder.has_hashed_ids,
            disk_thread: builder.disk_thread,
            configure: builder.configure,
            application: builder.application,
            histories: Histories::default(),
            invariants: builder.invariants,
            trace: seed,
            turns: 0,
            newest_applied: Zxid::ZERO,
        };
        configs.into_iter().for_each(|config| cluster.add_machine(config));
        // Spare founders at random, until the remaining victims are a minority.
        while cluster.victims.len() > (cluster.founders - 1) / 2 {
            let spared = cluster.rng.below(cluster.victims.len() as u64) as usize;
            cluster.victims.swap_remove(spared);
        }
        cluster
    }

    /// Adds a machine, which starts in the next step.
    pub(super) fn add_machine(&mut self, config: Config) {
        let setup = match self.kind {
            MachineKind::Host => Setup::Host,
            MachineKind::HealingHost => Setup::HealingHost { uses_store: false },
            #[cfg(quorate_dev)]
            MachineKind::Member => {
                let ip = self.names.unused_ip();
                let mut settings =
                    super::process::InstanceSettings::new(self.machines.len(), self.founders, ip);
                settings.advertises = self.names.are_advertised;
                Setup::Instance(Box::new(settings))
            }
        };
        let disk = Disk::new().with_commit_latency(self.commit_latency);
        let mut machine = Machine::new(setup, config, self.rng.next(), disk);
        machine.disk_thread = self.disk_thread;
        machine.clock.set_start(self.start_ms);
        machine.state = State::Down(self.now);
        self.network.add_machine(machine.id);
        self.machines.push(machine);
    }

    /// Runs the simulation for `time` of virtual time.
    ///
    /// # Errors
    ///
    /// Returns the first violation of a check or an invariant.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.now + time;
        while self.now < end {
            self.step(end)?;
        }
        Ok(())
    }

    /// Runs the simulation until `done` returns `Some`, for at most `limit` of virtual time.
    ///
    /// # Errors
    ///
    /// Returns the first violation of a check or an invariant, or a violation of `"progress"` if
    /// `limit` is reached.
    pub fn run_until<T>(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<T, Violation> {
        let end = self.now + limit;
        loop {
            if let Some(result) = done(self) {
                return Ok(result);
            }
            if self.now >= end {
                let why = format!("timed out after {limit:?}; {}", self.describe_members());
                return Err(self.violation("progress", why));
            }
            self.step(end)?;
        }
    }

    /// Advances to the next event, but not past `end`.
    fn step(&mut self, end: Duration) -> Result<(), Violation> {
        let machines = self.machines.iter().filter_map(Machine::next_at);
        let faults = self.schedule.as_ref().and_then(Schedule::next_at);
        // The times of the schedule count from the end of the grace period.
        let faults = faults.map(|at| at + self.grace);
        let others = [
            self.network.next_at(),
            faults,
            self.undo.first_key_value().map(|((at, _), _)| *at),
            self.operator_at(),
            self.learners.as_ref().map(|learners| learners.next_at),
            self.load.as_ref().map(|load| load.next_at),
            #[cfg(quorate_dev)]
            self.zookeeper.as_ref().and_then(|streams| streams.next_at(&self.machines)),
        ];
        let next = machines.chain(others.into_iter().flatten()).min();
        self.now = self.now.max(next.unwrap_or(end)).min(end);
        for machine in &self.machines {
            machine.clock.advance(self.now);
        }
        // The surroundings act first: the faults, the operators and the load. The processes then
        // run on the packets that have arrived, and after them the clients that are not local.
        self.end_faults();
        if faults.is_some_and(|at| at <= self.now) {
            self.begin_faults();
        }
        self.operate();
        self.intervene();
        self.manage_learners();
        self.apply_load();
        self.connect();
        while let Some(packet) = self.network.arrived(self.now) {
            self.deliver(packet);
        }
        (0..self.machines.len()).try_for_each(|at| self.run_machine(at))?;
        (0..self.machines.len()).try_for_each(|at| self.run_outside(at))?;
        #[cfg(quorate_dev)]
        self.run_zookeeper();
        self.check_invariants()
    }

    /// Notifies the network of the processes that have stopped or started.
    fn connect(&mut self) {
        for at in 0..self.machines.len() {
            let machine = &mut self.machines[at];
            // 0 stands for a process that is down.
            let life = if machine.process().is_some() { machine.lives } else { 0 };
            // `connected` is the life that the network last heard of.
            if std::mem::replace(&mut machine.connected, life) == life {
                continue;
            }
            let id = machine.id;
            let lost_power = std::mem::take(&mut machine.lost_power);
            self.network.restarted(self.now, id, life > 0);
            // A machine without power closes no connection, so its peers get no notice.
            if life == 0 && lost_power {
                self.network.silence(id);
            } else if let Some(sender) = machine.address().filter(|_| life == 0) {
                // If a copy of this member runs elsewhere under the same id, the peers still have a
                // connection from that id, and get no notice.
                let has_id =
                    |other: &Machine| other.process().is_some() && other.address() == Some(sender);
                if self.machines.iter().any(has_id) {
                    continue;
                }
                for peer in self.machines.iter().filter(|peer| peer.id != id) {
                    self.network.notify_closed(self.now, (id, peer.id), sender);
                }
            }
        }
    }

    /// Passes a packet that has arrived to the process on its machine.
    pub(super) fn deliver(&mut self, Packet { link, payload, .. }: Packet) {
        let now = self.now;
        let (from, to) = link;
        // The trace covers each packet, so that its hash reveals a run that is not deterministic.
        self.record(&[from.as_u64(), to.as_u64(), payload.len() as u64]);
        if let Payload::Frame { message, .. } = &payload {
            self.record(&[crc32c::crc32c(&message.bytes).into()]);
        }
        #[cfg(quorate_dev)]
        if let Payload::Probe(step) = payload {
            return self.deliver_probe(link, step);
        }
        // The name under which the receiver knows the sender, if that is a worker.
        let worker = self.position(from).map(worker_address);
        let Some(machine) = self.machine_mut(to) else { return };
        let address = machine.address();
        let Some(process) = machine.process_mut() else { return };
        match (payload, &mut process.outside) {
            // A frame for an earlier id of the member is dropped, because its transport has closed
            // the connections to that id.
            (Payload::Frame { sender, message }, _) if address == Some(message.to) => {
                process.inbox.deliver(sender, message.bytes);
            }
            (Payload::Partial { sender }, _) => process.inbox.partial_frame(sender),
            (Payload::Closed { sender }, _) => process.inbox.disconnected(sender),
            (Payload::FromWorker(bytes), _) => {
                let worker = worker.expect("only a machine sends");
                process.deliver_from_worker(worker, bytes);
            }
            (Payload::ToWorker(bytes), Some(Outside::Worker(own))) => own.deliver(now, from, bytes),
            _ => {}
        }
        // Too many turns in a row without work are reported as a loop that spins. A turn that a
        // packet has caused is no sign of that, so the count starts again.
        process.futile_turns = 0;
        process.notice_input(now);
    }

    /// Runs for `time`, after a scenario has made calls from outside the applications. Nothing has
    /// woken the hosts for those calls yet, so this does that first.
    pub(super) fn run_script_for(&mut self, time: Duration) -> Result<(), String> {
        let processes = self.machines.iter_mut().filter_map(Machine::process_mut);
        processes.for_each(|process| process.wake(self.now));
        self.run_for(time).map_err(|found| format!("{}: {}", found.check, found.why))
    }

    fn check_invariants(&mut self) -> Result<(), Violation> {
        let mut invariants = std::mem::take(&mut self.invariants);
        let mut broken = None;
        for Invariant { holds } in &mut invariants {
            if let Err((check, why)) = holds(self) {
                broken = Some(self.violation(&check, why));
                break;
            }
        }
        self.invariants = invariants;
        broken.map_or(Ok(()), Err)
    }

    /// Creates a violation of `check` at the current time, with the plan that replays this run.
    pub fn violation(&self, check: &str, why: impl Into<String>) -> Violation {
        let mut why = why.into();
        if !self.by_hand.is_empty() {
            let done: Vec<String> = self.by_hand.iter().map(Deed::to_string).collect();
            why = format!("{why}\n  by hand: {}", done.join("; "));
        }
        Violation::new(&self.plan, self.now, check, why, self.injected.clone())
    }

    /// Adds an event to the hash of the trace: the current time, and the numbers that describe it.
    pub(super) fn record(&mut self, what: &[u64]) {
        self.trace = mix(self.trace ^ self.now.as_nanos() as u64);
        for number in what {
            self.trace = mix(self.trace ^ number);
        }
    }

    pub(super) fn position(&self, node: NodeId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == node)
    }

    pub(super) fn machine(&self, node: NodeId) -> Option<&Machine> {
        self.machines.iter().find(|machine| machine.id == node)
    }

    pub(super) fn machine_mut(&mut self, node: NodeId) -> Option<&mut Machine> {
        self.machines.iter_mut().find(|machine| machine.id == node)
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("now", &self.now)
            .field("plan", &self.plan)
            .field("machines", &self.machines)
            .finish_non_exhaustive()
    }
}

// The purposes of the random streams (`Rng::stream`). The numbers only have to differ.
const WORLD: u64 = 3 << 32;
const NETWORK: u64 = 4 << 32;
const LEARNERS: u64 = 0x55 << 32;
#[cfg(quorate_dev)]
const NAMES: u64 = 0x57 << 32;
/// The default of `Cluster::poll_interval`.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// `Cluster::break_ppm` under faults: about one frame in 330 breaks its connection.
const BREAK_PPM: u32 = 3_000;
