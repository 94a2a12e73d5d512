//! Checks that no client can hurt another (docs/design/testing.md, "The offender").
//!
//! This has a cluster of its own, because the other workloads need small limits and faults. There
//! are five machines: three members, the `NEIGHBOR`, which has only a client and a ZooKeeper
//! client, and the last one, which has only a client.
//!
//! A run goes through each `Phase`, and measures the calls of the bystanders in it. In the end,
//! there must have been no election, the calls must have stayed within their bounds, each evicted
//! job must have a successor, and the other jobs must not have been interrupted, except as
//! `check_job` allows.
//!
//! The members have the default limits, and the links 10 or 100 Mbit/s. The offender uses a local
//! client, a remote client, a worker or the ZooKeeper port. Meanwhile, each machine runs jobs with
//! the default TTL, and in about half of the seeds also jobs with a fast takeover.

mod bystander;
mod jobs;
mod offenses;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU64,
    rc::Rc,
    time::Duration,
};

use self::{
    jobs::{Job, Jobs},
    offenses::Offense,
};
use super::zookeeper::crowd::Crowd;
use crate::{
    base::{config::ConfigBuilder, id::NodeId},
    client::Client,
    service::Service,
    sim::{
        Application, Cluster, Instance, Plan, Program, Rng, Violation,
        builder::MachineKind,
        clients::{ClientKind, Sockets, Streams},
        sleep,
    },
};

/// The way in which the offender reaches the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    /// It uses the local client of the Raft leader.
    Leader,
    /// It uses the local client of a Raft follower.
    Follower,
    /// It is the client on the last machine.
    Client,
    /// It is a group of ZooKeeper clients (a `Crowd`) on one server's port.
    ZooKeeper,
}

/// What a seed has drawn.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    offense: Offense,
    way: Way,
    machines: MachineKind,
    /// The kind of client on the two machines without a member.
    clients: ClientKind,
    /// The bandwidth of the narrowest links, in Mbit/s.
    megabits: u64,
    round_trip: Duration,
    /// A number that selects the server for all ZooKeeper clients, so that the bystander shares its
    /// port with the offender.
    choice: u64,
    /// The TTL of further jobs, which have a fast takeover. It also shrinks the flow-control
    /// windows, which are sized by the shortest TTL so that queues do not delay a renewal.
    short_ttl: Option<Duration>,
    /// The time from the start of the offense to the evictions.
    eviction_delay: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Phase {
    /// The jobs are starting.
    #[default]
    Start,
    /// There is no offense yet. The times of the calls are the baseline for the later phases.
    Idle,
    Offense,
    /// The offender's last request has been answered.
    Recovery,
    /// The calls must be about as fast as before the offense.
    Calm,
}

/// The state that the applications share with the check.
#[derive(Default)]
struct Shared {
    phase: Cell<Phase>,
    offender: Cell<Option<NodeId>>,
    /// The machine whose client follows the path that the offender writes.
    follower: Cell<Option<NodeId>>,
    /// The machine that evicts jobs.
    operator: Cell<Option<NodeId>>,
    /// The bystanders that depend on a member which is too slow for a lasting load, so that the
    /// leader stops waiting for it. Their only guarantee is that no jobs overlap.
    left_behind: RefCell<BTreeSet<Bystander>>,
    jobs: Jobs,
    /// The longest write of each bystander, by the phase in which it began.
    writes: RefCell<BTreeMap<(Bystander, Phase), Duration>>,
    failure: RefCell<Option<String>>,
}

/// A client whose calls are timed, with its machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Bystander {
    Job(NodeId),
    ZooKeeper(NodeId),
}

impl Shared {
    /// Records the duration of a bystander's call.
    fn record(&self, bystander: Bystander, began_in: Phase, time: Duration) {
        let mut writes = self.writes.borrow_mut();
        let longest = writes.entry((bystander, began_in)).or_default();
        *longest = time.max(*longest);
    }

    /// Records a violation. Only the first one is kept.
    fn fail(&self, why: String) {
        self.failure.borrow_mut().get_or_insert(why);
    }

    fn is_left_behind(&self, bystander: Bystander) -> bool {
        self.left_behind.borrow().contains(&bystander)
    }

    fn longest(&self, bystander: Bystander, phase: Phase) -> Option<Duration> {
        self.writes.borrow().get(&(bystander, phase)).copied()
    }
}

/// Runs one offender beside a new cluster.
///
/// # Errors
///
/// Returns the first guarantee that does not hold for another client.
pub fn run_offender(seed: u64) -> Result<(), Violation> {
    let scenario = Scenario::draw(seed);
    scenario.run(seed).map_err(|mut violation| {
        violation.why = format!("{}\n  {scenario:?}", violation.why).into();
        violation
    })
}

impl Scenario {
    /// The seeds take the offenses in turn, and the rest is random.
    fn draw(seed: u64) -> Self {
        let mut rng = Rng::stream(seed, STREAM);
        let offense = Offense::ALL[(seed % Offense::ALL.len() as u64) as usize];
        let ways = offense.ways();
        let machines = MachineKind::ALL[rng.below(MachineKind::ALL.len() as u64) as usize];
        // A `Member` serves no workers.
        let has_workers = matches!(machines, MachineKind::Host | MachineKind::HealingHost);
        let is_worker = rng.chance(333_000) && has_workers;
        let mut scenario = Self {
            offense,
            way: ways[rng.below(ways.len() as u64) as usize],
            machines,
            clients: if is_worker { ClientKind::Worker } else { ClientKind::Remote },
            megabits: if rng.chance(500_000) { 10 } else { 100 },
            round_trip: rng.between(Duration::ZERO, ROUND_TRIP_MAX),
            choice: rng.next(),
            short_ttl: None,
            eviction_delay: rng.between(Duration::ZERO, EVICTION_DELAY_MAX),
        };
        // `PipelinedLoad` is aimed at jobs with a fast takeover, so it always has them.
        if rng.chance(500_000) || offense == Offense::PipelinedLoad {
            scenario.short_ttl = Some(SHORT_TTLS[rng.below(SHORT_TTLS.len() as u64) as usize]);
        }
        if offense == Offense::LastingLoad {
            // A load beyond a link of 100 Mbit/s would take too long to simulate.
            scenario.megabits = 10;
        }
        scenario
    }

    /// Returns the jobs of all machines.
    fn jobs(self) -> Vec<Job> {
        let kinds: &[bool] = if self.short_ttl.is_some() { &[false, true] } else { &[false] };
        let mut jobs = Vec::new();
        for machine in (1..=MACHINES).filter_map(NodeId::new) {
            for &is_short in kinds {
                jobs.extend([false, true].map(|is_evicted| Job { machine, is_short, is_evicted }));
            }
        }
        jobs
    }

    fn run(self, seed: u64) -> Result<(), Violation> {
        let shared = Rc::new(Shared::default());
        let mut cluster = self.cluster(seed, &shared);
        let is_ready = |cluster: &Cluster, id| cluster.node(id).is_some_and(|node| node.is_ready());
        let members = cluster.nodes();
        let leader = cluster.run_until(START_MAX, |cluster| {
            cluster.leader().filter(|_| members.iter().all(|id| is_ready(cluster, *id)))
        })?;
        let followers: Vec<NodeId> = members.into_iter().filter(|id| *id != leader).collect();
        let neighbor = cluster.add_client_machine();
        let last = cluster.add_client_machine();
        // These offenses need one machine with narrow links. All other links are ten times as fast.
        let narrow = match self.offense {
            Offense::BulkLoad | Offense::LastingLoad => Some(followers[1]),
            Offense::EventsOfAnotherWriter => Some(neighbor),
            _ => None,
        };
        if let Some(narrow) = narrow {
            let links = &mut cluster.network.links;
            links.narrow = links.bandwidth.map(|bandwidth| (narrow, bandwidth));
            links.bandwidth = NonZeroU64::new(10 * self.megabits * 1_000_000);
        }
        shared.follower.set(match self.offense {
            Offense::EventsOfAnotherWriter => Some(neighbor),
            Offense::FollowedTrees => Some(followers[1]),
            _ => None,
        });
        if self.offense == Offense::FollowedTrees {
            // The member that follows the writes has only a quarter of a core.
            cluster.machine_mut(followers[1]).expect("it is a member").slowdown = 4;
        }
        // The operator runs on another machine than the offender.
        shared.operator.set(Some(if self.way == Way::Leader { followers[0] } else { leader }));
        shared.offender.set(Some(match self.way {
            Way::Leader => leader,
            Way::Follower | Way::ZooKeeper => followers[0],
            Way::Client => last,
        }));
        let bystanders = cluster.nodes().into_iter().map(Bystander::Job);
        let bystanders: Vec<_> = bystanders.chain([Bystander::ZooKeeper(neighbor)]).collect();
        let all_write = |phase| bystanders.iter().all(|own| shared.longest(*own, phase).is_some());
        let jobs = self.jobs();
        // A session with a fast takeover starts with a regular TTL, and shortens it later.
        let has_its_ttl = |job: &Job| {
            let ttl = if job.is_short { self.short_ttl } else { Some(Service::TTL) };
            shared.jobs.ttl(*job) == ttl
        };
        let has_started = || all_write(Phase::Start) && jobs.iter().all(has_its_ttl);
        cluster.run_until(START_MAX, |_| has_started().then_some(()))?;
        if self.offense == Offense::LastingLoad {
            shared.left_behind.replace(self.clients_of(followers[1], &cluster));
        }
        let term = cluster.status(leader).expect("it runs").term;

        // The offender starts when the phase becomes `Offense`, and sets `Recovery` once it is
        // done.
        for (phase, time) in [(Phase::Idle, IDLE), (Phase::Offense, OFFENSE_MAX)] {
            shared.phase.set(phase);
            let end = cluster.now() + time;
            // The closure ends the wait at `end`. The limit is longer, because reaching it is an
            // error.
            cluster.run_until(2 * time, |cluster| {
                let has_failed = shared.failure.borrow().is_some();
                (shared.phase.get() != phase || has_failed || cluster.now() >= end).then_some(())
            })?;
        }
        if shared.phase.get() == Phase::Offense {
            shared.fail("the offender's requests are not all answered".to_owned());
        }
        cluster.run_for(RECOVERY)?;
        shared.phase.set(Phase::Calm);
        cluster.run_for(IDLE)?;
        let lacks_successor = |job: &&Job| job.is_evicted && !shared.jobs.has_successor(**job);
        let end = cluster.now() + SUCCESSION_MAX;
        cluster.run_until(2 * SUCCESSION_MAX, |cluster| {
            let is_done = jobs.iter().find(lacks_successor).is_none();
            (is_done || cluster.now() >= end).then_some(())
        })?;

        let last_term = cluster.nodes().into_iter().filter_map(|id| cluster.status(id));
        if last_term.map(|status| status.term).max() != Some(term) {
            return Err(cluster.violation("isolation", "there was an election"));
        }
        bystanders.iter().for_each(|bystander| self.check_writes(*bystander, &shared));
        for job in &jobs {
            self.check_job(*job, &shared);
        }
        shared.failure.take().map_or(Ok(()), |why| Err(cluster.violation("isolation", why)))
    }

    /// Returns the bystanders that run on `member`, or are connected to it.
    fn clients_of(self, member: NodeId, cluster: &Cluster) -> BTreeSet<Bystander> {
        let mut clients = BTreeSet::from([Bystander::Job(member)]);
        for machine in &cluster.machines {
            let outside = machine.process().and_then(|process| process.outside.as_ref());
            if outside.is_some_and(|outside| outside.server() == Some(member)) {
                clients.insert(Bystander::Job(machine.id));
            }
        }
        if cluster.zookeeper_server(self.choice) == member {
            clients.extend(NodeId::new(NEIGHBOR).map(Bystander::ZooKeeper));
        }
        clients
    }

    /// Checks that an evicted job has a successor, and that any other was never interrupted. A job
    /// with a short TTL has that guarantee only on links of 100 Mbit/s, and beside values of at
    /// most 200 kB.
    fn check_job(self, job: Job, shared: &Shared) {
        if job.is_evicted {
            if !shared.jobs.has_successor(job) {
                shared.fail(format!("{job:?} has no successor"));
            }
            return;
        }
        // Under a lasting load, only the member that is left behind has the narrow links.
        let is_fast = self.megabits >= 100 || self.offense == Offense::LastingLoad;
        let spares_short_ttl = is_fast && !self.offense.has_values_over_200_kb();
        let must_survive = !shared.is_left_behind(Bystander::Job(job.machine))
            && (!job.is_short || spares_short_ttl);
        match shared.jobs.interrupted_at(job) {
            Some(at) if must_survive => shared.fail(format!("{job:?} was interrupted at {at:.3?}")),
            _ => {}
        }
    }

    /// Compares a bystander's slowest call in each phase with its slowest one before the offense.
    fn check_writes(self, bystander: Bystander, shared: &Shared) {
        if shared.is_left_behind(bystander) {
            return;
        }
        // A response waits for the earlier events of its own client, so a client that receives the
        // events of the offense has no bound.
        let has_events = |machine| {
            self.offense == Offense::EventsOfAnotherWriter && shared.follower.get() == Some(machine)
                || self.offense.watches()
                    && self.way == Way::Client
                    && shared.offender.get() == Some(machine)
        };
        if matches!(bystander, Bystander::Job(machine) if has_events(machine)) {
            return;
        }
        let idle = shared.longest(bystander, Phase::Idle).unwrap_or_default();
        // These are the delays that docs/design/flow-control.md guarantees at 10 and 100 Mbit/s.
        let delay_max = Duration::from_secs(if self.megabits < 100 { 5 } else { 1 });
        let bounds = [
            (Phase::Offense, idle + delay_max),
            (Phase::Recovery, idle + delay_max),
            (Phase::Calm, 2 * idle + CALM_MARGIN),
        ];
        for (phase, bound) in bounds {
            match shared.longest(bystander, phase) {
                Some(time) if time > bound => shared.fail(format!(
                    "a call of {bystander:?} took {time:.3?} in {phase:?}, and {idle:.3?} before"
                )),
                None if phase == Phase::Calm => {
                    shared.fail(format!("{bystander:?} does not write"))
                }
                _ => {}
            }
        }
    }

    fn cluster(self, seed: u64, shared: &Rc<Shared>) -> Cluster {
        let sockets = Sockets::default();
        let streams = Streams::new(sockets.clone(), Rng::stream(seed, STREAM + 1));
        let shared = Rc::clone(shared);
        // With `costs`, the work of a turn takes simulated time, so an offense can overload a CPU.
        let builder = Cluster::builder()
            .plan(&Plan::new(seed))
            .machines(self.machines)
            .config(move |config| {
                self.short_ttl.into_iter().fold(config, ConfigBuilder::fast_takeover)
            })
            .costs(true)
            .disk_thread(true)
            .commit_latency(COMMIT)
            .bandwidth(self.megabits * 1_000_000)
            .round_trips(move |_, _| self.round_trip)
            .polled_application(move |machine| self.programs(machine, &shared, &sockets));
        let mut cluster = builder.build().expect("the defaults are valid");
        cluster.client_machines = self.clients;
        cluster.zookeeper = Some(streams);
        cluster
    }

    /// Returns the applications of `machine`. Each machine has all four, and those whose role it
    /// does not get return early.
    fn programs(self, machine: NodeId, shared: &Rc<Shared>, sockets: &Sockets) -> Programs {
        let state = Rc::clone(shared);
        let jobs =
            Program::new(async move |client| bystander::jobs(client, machine, self, &state).await);
        let state = Rc::clone(shared);
        let operator = Program::new(async move |client| {
            jobs::operator(client, machine, self.eviction_delay, &state).await;
        });
        let state = Rc::clone(shared);
        let own_sockets = sockets.clone();
        let zookeeper = Program::new(async move |client: Client| {
            if machine.as_u64() == NEIGHBOR {
                let crowd = Crowd::new(client, own_sockets, machine, self.choice);
                bystander::zookeeper(crowd, machine, &state).await;
            }
        });
        let state = Rc::clone(shared);
        let sockets = sockets.clone();
        let offender = Program::new(async move |client: Client| {
            while state.phase.get() < Phase::Offense {
                sleep(&client, Duration::from_millis(100)).await;
            }
            if state.offender.get() != Some(machine) {
                return;
            }
            let crowd = Crowd::new(client.clone(), sockets, machine, self.choice);
            let crowd = (self.way == Way::ZooKeeper).then_some(crowd);
            if let Err(why) = self.offense.commit(&client, crowd, self.megabits).await {
                state.fail(format!("the offender has failed: {why}"));
            }
            state.phase.set(Phase::Recovery);
        });
        Programs([jobs, operator, zookeeper, offender])
    }
}

/// Returns the machine that also campaigns for the jobs of `machine`.
fn rival_of(machine: NodeId) -> NodeId {
    NodeId::new(machine.as_u64() % MACHINES + 1).expect("it is not zero")
}

struct Programs([Program; 4]);

impl Application for Programs {
    fn poll(&mut self, at: &mut Instance<'_>) {
        self.0.iter_mut().for_each(|program| program.poll(at));
    }
}

/// The id of the first machine that is no member.
const NEIGHBOR: u64 = 4;
/// The three members, and two machines with only a client. Their ids count from 1.
const MACHINES: u64 = 5;
const SHORT_TTLS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(1)];
const EVICTION_DELAY_MAX: Duration = Duration::from_secs(4);
/// The time for an eviction, and for a member that was left behind to catch up.
const SUCCESSION_MAX: Duration = Duration::from_secs(60);
/// The time for the cluster to start, and again for the jobs.
const START_MAX: Duration = Duration::from_secs(30);
/// The duration of the phases `Idle` and `Calm`.
const IDLE: Duration = Duration::from_secs(2);
/// The time in which all requests of the offender must be answered.
const OFFENSE_MAX: Duration = Duration::from_secs(150);
const RECOVERY: Duration = Duration::from_secs(2);
/// The extra time for a call in the phase `Calm`. A write may have to wait for the snapshot that
/// the offense has made due.
const CALM_MARGIN: Duration = Duration::from_millis(100);
const ROUND_TRIP_MAX: Duration = Duration::from_millis(20);
/// The duration of a sync.
const COMMIT: Duration = Duration::from_millis(2);
/// The id of this simulation's stream of random numbers. The ZooKeeper connections use the next.
const STREAM: u64 = 0x5c << 32;
