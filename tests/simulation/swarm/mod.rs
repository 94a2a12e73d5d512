//! quorate's own simulation test: a workload that uses every feature, all checks, and a final phase
//! in which the cluster must recover.
//!
//! Each process runs a `Worker` (the core workload), the `services` workload, a probe for the
//! `progress` check, and in some runs a ZooKeeper client. Random faults are injected for
//! `Swarm::faulty`. Then `recovery` ends them, and the recorded histories are checked. The modules
//! `idle`, `isolation`, `obstacles`, `schedules` and `throughput` are simulations with clusters of
//! their own.
//!
//! In the workloads, `at` is the `Instance` of the polled process. A workload's `submit` makes a
//! request, its `poll` collects the responses, and its `is_waiting` tells whether any is
//! outstanding. At the end of a run, none may be.

mod abandoned_sessions;
mod acl;
mod contender;
mod expiry;
mod idle;
mod isolation;
mod journal;
mod limits;
mod moving_client;
mod node_calls;
mod obstacles;
mod progress;
mod queue;
mod recovery;
mod report;
mod responsiveness;
mod scans;
mod schedules;
pub(super) mod services;
mod single_faults;
mod slow_turns;
mod stops;
mod subtrees;
mod throughput;
mod transactions;
mod worker;
mod zookeeper;

use std::{cell::RefCell, rc::Rc, time::Duration};

use crate::{
    base::config::{ConfigBuilder, FRAME_LIMIT_MIN},
    core::node::Node,
    sim::{
        Application, Cluster, DeedKind, Faults, Instance, Plan, Rng, Violation,
        clients::{ClientKind, Sockets, Streams},
        machine::Setup,
        world::World,
    },
};

pub use super::builder::MachineKind;
pub use idle::run_idle;
pub use isolation::run_offender;
use journal::Journal;
pub use obstacles::run_obstacles;
use progress::{Bounds, Progress};
use recovery::Recovery;
pub use report::{Coverage, Report};
pub use schedules::run_schedules;
use services::Workload;
use worker::Worker;
use zookeeper::ZooKeeperClient;

/// The configuration of a swarm run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Swarm {
    /// The number of founders. Default: `None`, which cycles through 1, 3, 5 and 7 by seed, with 3
    /// most often. In a harsh world, a quarter of the runs have one founder less.
    pub nodes: Option<u64>,
    /// The way in which the machines run. `None` takes the kinds in turn. Default: plain hosts.
    pub machines: Option<MachineKind>,
    /// The duration of the phase with faults. Default: 40 s.
    pub faulty: Duration,
    /// The faults to inject. Default: [`Faults::swarm`].
    pub faults: Faults,
    /// The mean interval between the requests of each member's workload. Default: 60 ms. Outside
    /// the ideal world, it grows with the latency and with the size of the cluster.
    pub pace: Duration,
    /// Whether disk threads write the logs; see [`Builder::disk_thread`]. `None` chooses at random,
    /// but always uses them if a commit takes over 20 ms.
    ///
    /// [`Builder::disk_thread`]: crate::sim::Builder::disk_thread
    pub disk_thread: Option<bool>,
    /// Whether the workloads are remote clients; see [`Builder::outside`]. `None` enables this in
    /// one run of four.
    ///
    /// [`Builder::outside`]: crate::sim::Builder::outside
    pub outside: Option<bool>,
    /// Whether the workloads use a `ClientHost` each, which a `Member` does not serve. `None`
    /// enables this in one run of eight, unless `outside` is set.
    pub workers: Option<bool>,
    /// Whether each process also has a ZooKeeper client. `None` enables this in one run of three.
    pub zookeeper: Option<bool>,
    /// Whether each process also makes calls on its node. `None` enables this in one run of four.
    pub node_calls: Option<bool>,
    /// Whether the transport carries at most 256 bytes per message, so that many frames are split.
    /// `None` enables this in one run of eight.
    pub small_messages: Option<bool>,
    /// Whether each seed draws round trips, a bandwidth, a commit latency, ids, a load and
    /// temporary learners, and work takes time. Default: false, which keeps the defaults of a
    /// [`Builder`](crate::sim::Builder).
    pub harsh_world: bool,
    /// Whether healthy clients must make progress throughout the run, and not only after it has
    /// healed. Default: false.
    pub checks_progress: bool,
}

impl Default for Swarm {
    fn default() -> Self {
        Self {
            nodes: None,
            machines: Some(MachineKind::Host),
            faulty: Duration::from_secs(40),
            faults: Faults::swarm(),
            pace: Duration::from_millis(60),
            disk_thread: None,
            outside: None,
            workers: None,
            zookeeper: None,
            node_calls: None,
            small_messages: None,
            harsh_world: false,
            checks_progress: false,
        }
    }
}

impl Swarm {
    /// Runs the simulation for one plan.
    ///
    /// # Errors
    ///
    /// Returns the first violation of a check.
    pub fn run(&self, plan: &Plan) -> Result<Report, Violation> {
        let world = if self.harsh_world { World::draw(plan.seed()) } else { World::IDEAL };
        self.run_in(world, plan).map_err(|mut violation| {
            let machines = self.machines(plan);
            let clients = self.clients(plan);
            let why = &violation.why;
            violation.why = format!("{why}\n  world: {machines:?}, {clients:?}, {world}").into();
            violation
        })
    }

    fn run_in(&self, world: World, plan: &Plan) -> Result<Report, Violation> {
        let mut rng = Rng::stream(plan.seed(), RUN);
        let machines = self.machines(plan);
        let clients = self.clients(plan);
        let is_remote = clients != ClientKind::Local;
        let bounds = Bounds::new(&world, is_remote);
        // `marks` is whether watches request progress notifications, which holds for one run in
        // five. Dividing by the length of `NODES` gives every cluster size such runs. The remainder
        // that selects them is arbitrary.
        let marks = plan.seed() / NODES.len() as u64 % MARKS_EVERY == MARKS_EVERY - 2;
        // Every member applies every write, so the cost of a run grows with the square of its size.
        // The pace and the load are therefore scaled to the total rate of three members.
        let size = if self.harsh_world { self.founders(plan).clamp(3, 9) as u32 } else { 3 };
        // Slow calls overlap more, and a history with many overlaps cannot be checked for
        // linearizability. The interval grows by its base value for each 250 ms that a write takes,
        // which is counted as one round trip and two commits.
        let slowdown = 1 + bounds.sum(0, 1, 2).as_millis() as u32 / 250;
        let pace = self.pace * slowdown * size / 3;
        let journal = Rc::new(RefCell::new(Journal::new(pace, marks, bounds)));
        let services = Workload::new(service_options(plan, pace, is_remote, bounds));
        let progress = Rc::new(RefCell::new(Progress::new(bounds)));
        if !self.checks_progress {
            progress.borrow_mut().stop();
        }
        let mut cluster = self.cluster(plan, world, &journal, &services, &progress);
        // A mix of faults on all members rarely leaves a healthy quorum for the progress check. A
        // third of the runs therefore confine all faults to one minority, the `victims`.
        let may_confine =
            self.harsh_world && self.faults == Faults::swarm() && !cluster.victims().is_empty();
        cluster.is_confined = may_confine && Rng::stream(plan.seed(), CONFINED).chance(333_000);
        // Remote clients of three voters see whole groups of learners come and go, as in a rollout.
        if let Some(learners) = cluster.learners.as_mut().filter(|_| is_remote && size == 3) {
            learners.group = ROLLOUT_LEARNERS;
        }
        // Only plain hosts form their cluster at once. The others first look for an existing one.
        if machines != MachineKind::Host {
            await_bootstrap(&mut cluster)?;
        }
        cluster.set_load(world.load * 3 / size);
        // The faults begin at the time `grace`.
        cluster.run_for(cluster.grace + self.faulty - cluster.now())?;
        cluster.heal();
        // In half of the runs, a minority is killed or cut off for good, and the rest must recover
        // without it. `cut` counts those cuts for the report.
        let excluded = recovery::fail_minority(&mut cluster, &mut rng);
        let cut = report::count_deeds(&cluster, |kind| matches!(kind, DeedKind::Cut(_)));
        let phase = Recovery {
            world,
            bounds,
            excluded: &excluded,
            journal: &journal,
            services: &services,
            progress: &progress,
        };
        let recovery = match phase.run(&mut cluster, &mut rng) {
            // A cluster whose faults have left it in need of an operator, for example with corrupt
            // states, is not required to recover. It then has no recovery time.
            Err(found) if found.check == "progress" && cluster.needs_operator() => None,
            recovery => Some(recovery?),
        };
        let journal = journal.borrow();
        let broken = |(check, why): (&str, String)| cluster.violation(check, why);
        if recovery.is_some() {
            journal.check_final_tree(&cluster, &phase.live(&cluster)).map_err(broken)?;
        }
        // A history is undecided if its checker has reached no verdict.
        let undecided = journal.check_histories().map_err(broken)?;
        // The argument lists the members that are known to have completed all their calls. The
        // check uses that list only in runs without faults, so it is empty here.
        let summary = services.check(&[]).map_err(|found| broken((found.check, found.message)))?;
        // An eighth of these runs also check, on a separate cluster, that a client's throughput
        // recovers after a refused write.
        if self.harsh_world && is_remote && Rng::stream(plan.seed(), THROUGHPUT).chance(125_000) {
            throughput::check(plan, machines, clients)?;
        }
        if Rng::stream(plan.seed(), IDLE).chance(125_000) {
            run_idle(plan.seed(), machines)?;
        }
        Ok(Report {
            // Each register of the core workload has a history, and the transactions and the
            // `Service` calls have one each.
            histories: worker::REGISTERS + 2,
            undecided: undecided + u64::from(!summary.is_decided),
            service_calls: summary.answered,
            service_jobs: summary.jobs,
            recipe_results: summary.recipes,
            cut,
            recovery,
            progress: progress.borrow().coverage,
            ..Report::new(&cluster, &journal)
        })
    }

    fn founders(&self, plan: &Plan) -> u64 {
        let odd = NODES[(plan.seed() % NODES.len() as u64) as usize];
        let is_even = self.harsh_world && Rng::stream(plan.seed(), EVEN).chance(250_000);
        self.nodes.unwrap_or(if is_even { (odd - 1).max(2) } else { odd })
    }

    fn machines(&self, plan: &Plan) -> MachineKind {
        // Three has no factor in common with the length of `NODES`, so each kind meets each size.
        // Without the feature `tcp`, there are fewer kinds.
        let turn = plan.seed() % 3 % MachineKind::ALL.len() as u64;
        self.machines.unwrap_or(MachineKind::ALL[turn as usize])
    }

    fn clients(&self, plan: &Plan) -> ClientKind {
        let mut rng = Rng::stream(plan.seed(), OUTSIDE);
        let is_remote = rng.chance(250_000);
        // A sixth of the other three quarters is one run in eight.
        let is_drawn = !is_remote && self.outside.is_none() && rng.chance(167_000);
        if self.workers.unwrap_or(is_drawn) && self.has_hosts(plan) {
            ClientKind::Worker
        } else if self.outside.unwrap_or(is_remote) {
            ClientKind::Remote
        } else {
            ClientKind::Local
        }
    }

    /// Returns whether the machines run a `Host`, whose transport the application provides. Workers
    /// and a limit on the size of messages need such a transport.
    fn has_hosts(&self, plan: &Plan) -> bool {
        matches!(self.machines(plan), MachineKind::Host | MachineKind::HealingHost)
    }

    /// Builds the cluster, with the workloads in each process and their checks after each step.
    fn cluster(
        &self,
        plan: &Plan,
        world: World,
        journal: &Rc<RefCell<Journal>>,
        services: &Workload,
        progress: &Rc<RefCell<Progress>>,
    ) -> Cluster {
        let disk_thread = Rng::stream(plan.seed(), DISK_THREAD).chance(500_000)
            || world.commit_latency > BLOCKING_COMMIT_MAX;
        let small_messages = Rng::stream(plan.seed(), SMALL_MESSAGES).chance(125_000);
        let is_limited = self.small_messages.unwrap_or(small_messages) && self.has_hosts(plan);
        let limit = is_limited.then_some(FRAME_LIMIT_MIN);
        let mut rng = Rng::stream(plan.seed(), WAYS);
        // Whether healing hosts keep their data in a `Store`, and not in the log's own files.
        let uses_store = rng.chance(500_000);
        let sockets = self.zookeeper.unwrap_or(rng.chance(333_000)).then(Sockets::default);
        let streams = sockets.clone().map(|sockets| Streams::new(sockets, Rng::new(rng.next())));
        let options = services.options();
        // A host whose node has calls never defers a tick, so most runs go without them.
        let has_node_calls =
            self.node_calls.unwrap_or(Rng::stream(plan.seed(), NODE_CALLS).chance(250_000));
        // The time before the first fault, with a generous allowance for the latency of the
        // bootstrap.
        let grace = FOUNDING + journal.borrow().bounds.sum(0, 10, 10);
        let worker_journal = Rc::clone(journal);
        let checked_journal = Rc::clone(journal);
        let applications = services.clone();
        let observer = services.clone();
        let probes = Rc::clone(progress);
        let checked_progress = Rc::clone(progress);
        let builder = world
            .configure(Cluster::builder())
            .plan(plan)
            .machines(self.machines(plan))
            .clients(self.clients(plan))
            .costs(self.harsh_world)
            .disk_thread(self.disk_thread.unwrap_or(disk_thread))
            .nodes(self.founders(plan))
            .faults(self.faults.clone())
            .grace(grace)
            .config(move |config| {
                let config = limits::small(config, &world);
                let config =
                    options.fast_takeover.into_iter().fold(config, ConfigBuilder::fast_takeover);
                limit.into_iter().fold(config, ConfigBuilder::frame_bytes_max)
            })
            .polled_application(move |node| Workloads {
                core: Worker::new(node, Rc::clone(&worker_journal), has_node_calls),
                service: applications.application(node),
                probe: probes.borrow_mut().probe(node),
                zookeeper: sockets
                    .clone()
                    .map(|sockets| ZooKeeperClient::new(node, Rc::clone(&worker_journal), sockets)),
            })
            .invariants(move |cluster| {
                observer.observe(cluster).map_err(|found| (found.check, found.message))
            })
            .invariants(move |cluster| checked_journal.borrow_mut().observe(cluster))
            .invariants(move |cluster| checked_progress.borrow_mut().observe(cluster));
        let mut cluster = builder.build().expect("these limits are valid");
        cluster.zookeeper = streams;
        for machine in &mut cluster.machines {
            if matches!(machine.setup, Setup::HealingHost { .. }) {
                machine.setup = Setup::HealingHost { uses_store };
            }
        }
        cluster
    }
}

/// Postpones faults and learners until the founders have formed their cluster. Healing hosts and
/// `Member`s first listen for an existing one.
fn await_bootstrap(cluster: &mut Cluster) -> Result<(), Violation> {
    let grace = std::mem::replace(&mut cluster.grace, BOOTSTRAP_MAX);
    let learners = cluster.learners.take();
    cluster.run_until(BOOTSTRAP_MAX, |cluster| {
        let founders = &cluster.machines[..cluster.founders];
        founders.iter().all(|founder| founder.node().is_some_and(Node::is_ready)).then_some(())
    })?;
    // The bootstrap is over, so only the allowance for latency remains of the grace period.
    cluster.grace = cluster.now() + grace - FOUNDING;
    cluster.learners = learners;
    Ok(())
}

/// The workloads of one process.
struct Workloads<S, P> {
    core: Worker,
    service: S,
    probe: P,
    zookeeper: Option<ZooKeeperClient>,
}

impl<S: Application, P: Application> Application for Workloads<S, P> {
    fn poll(&mut self, at: &mut Instance<'_>) {
        self.core.poll(at);
        self.service.poll(at);
        self.probe.poll(at);
        self.zookeeper.iter_mut().for_each(|client| client.poll(at));
    }
}

/// Draws the options of the `Service` workload.
fn service_options(
    plan: &Plan,
    pace: Duration,
    is_remote: bool,
    bounds: Bounds,
) -> services::Options {
    let mut rng = Rng::stream(plan.seed(), FAST_TAKEOVER);
    // On slower links or disks, a session with the short TTL of a fast takeover would never be
    // held.
    let is_fast = bounds.sum(0, 1, 1) <= responsiveness::LATENCY_MAX;
    let ttl = rng.between(Duration::from_millis(500), Duration::from_millis(1_500));
    services::Options {
        fast_takeover: (is_fast && rng.chance(250_000)).then_some(ttl),
        pace: pace * SERVICE_PACE_FACTOR,
        short_ttl: bounds.steady_ttl(),
        // Faults can end leaderships and sessions, so calls may fail with transient errors.
        is_reliable: false,
        is_remote,
        oversized_bytes: limits::PAYLOAD_BYTES_MAX + 1,
        recipes: services::Recipes::random(&mut Rng::stream(plan.seed(), RECIPES)),
    }
}

/// The learners that come and go together, so that most addresses which a remote client has learned
/// become silent.
const ROLLOUT_LEARNERS: usize = 4;
/// The time allowed for the bootstrap, after which faults begin. Latency adds to it.
const FOUNDING: Duration = Duration::from_secs(3);
/// The longest commit latency at which a host may write within its turns, without a disk thread. A
/// turn that writes a snapshot waits for many commits.
const BLOCKING_COMMIT_MAX: Duration = Duration::from_millis(20);
/// The time in which founders that listen first must have formed their cluster.
const BOOTSTRAP_MAX: Duration = Duration::from_secs(60);
// The ids of the streams of random numbers, whose values are arbitrary. Each decision has its own
// stream, so that a change to one does not alter the others for a seed.
const RUN: u64 = 5 << 32;
const DISK_THREAD: u64 = 6 << 32;
const OUTSIDE: u64 = 7 << 32;
const FAST_TAKEOVER: u64 = 0x5d << 32;
const CONFINED: u64 = 0x56 << 32;
const RECIPES: u64 = 0x52 << 32;
const SMALL_MESSAGES: u64 = 0x51 << 32;
const EVEN: u64 = 0x59 << 32;
const WAYS: u64 = 0x5a << 32;
const THROUGHPUT: u64 = 0x5b << 32;
const IDLE: u64 = 0x5f << 32;
const NODE_CALLS: u64 = 0x61 << 32;
/// The number of founders, indexed by the seed.
const NODES: [u64; 8] = [3, 5, 1, 3, 7, 3, 5, 3];
/// One of this many runs requests progress notifications.
const MARKS_EVERY: u64 = 5;
/// The service workload acts this much less often than the core workload, because its actions are
/// larger.
const SERVICE_PACE_FACTOR: u32 = 12;
