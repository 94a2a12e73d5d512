//! Checks that a job never stops without saying why (docs/design/testing.md, "Obstacles").
//!
//! This simulation has a cluster of its own, because the swarm's other workloads need room for
//! their writes, and a TTL that they can keep.
//!
//! A run has a few *episodes*. In each, the `Tenant` fills the quota, some ordinary events make the
//! jobs start again, and then the quota and the drains are lifted. The `Observer` requires that an
//! idle job is explained in time, and that all jobs work steadily after each episode. Long round
//! trips stay for the whole run.
//!
//! A job that is already running needs no room in the quota, so the run makes jobs start again:
//! services restart, processes crash, instances are drained, jobs fail and the Raft leader moves.

mod application;
mod observer;
mod tenant;

use std::{sync::Arc, time::Duration};

use self::{application::Shared, observer::Observer, tenant::Tenant};
use crate::{
    base::{config::ConfigBuilder, id::NodeId, op::Quota},
    client::{Completion, Error},
    service::Service,
    sim::{Cluster, Plan, Program, Rng, Violation, builder::MachineKind, clients::ClientKind},
};

/// What a seed has drawn.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    machines: MachineKind,
    clients: ClientKind,
    nodes: u64,
    /// The quota on the jobs' subtree, if there is one. The `Tenant` is another user, who fills it.
    quota: Option<Quota>,
    distance: Option<Distance>,
    /// The TTL of the services' sessions, if they have a fast takeover.
    fast_takeover: Option<Duration>,
    /// Whether the services have a failure policy, which restarts a failed job instead of ending
    /// its call.
    has_policy: bool,
}

/// Round trips that are too long for the TTL of a fast takeover.
#[derive(Clone, Copy, Debug)]
struct Distance {
    round_trip: Duration,
    /// The position of the only machine that is far away, or `None` if all are.
    only: Option<usize>,
}

/// An ordinary event, after which jobs must start again. A job that is already running needs
/// neither room in the quota nor a place in a queue.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// Each instance in turn closes its service and starts another, which rotates all queues.
    RollingRestart,
    Crash,
    Drain,
    RaftLeaderMoves,
    JobsFail,
}

/// One run of a scenario.
struct Run {
    scenario: Scenario,
    cluster: Cluster,
    rng: Rng,
    shared: Arc<Shared>,
    observer: Observer,
    /// A service on the first machine, which never crashes.
    operator: Service,
    /// Set while the quota is being filled.
    tenant: Option<Tenant>,
}

/// Runs every kind of job on a new cluster, with a quota that fills, with round trips that are too
/// long for the TTL, or with both.
///
/// # Errors
///
/// Fails if a job stops without a warning or an error, does not resume, or runs twice at a time.
pub fn run_obstacles(seed: u64) -> Result<(), Violation> {
    let mut rng = Rng::stream(seed, STREAM);
    let scenario = Scenario::draw(seed, &mut rng);
    Run::start(scenario, seed, rng).and_then(Run::complete).map_err(|mut violation| {
        violation.why = format!("{}\n  {scenario:?}", violation.why).into();
        violation
    })
}

impl Scenario {
    fn draw(seed: u64, rng: &mut Rng) -> Self {
        // The seeds take a quota, a distance, and both in turn.
        let has_quota = seed % 3 != 1;
        let is_distant = !seed.is_multiple_of(3);
        let machines = choose(rng, MachineKind::ALL);
        let has_workers = matches!(machines, MachineKind::Host | MachineKind::HealingHost);
        let clients = match choose(rng, &[ClientKind::Remote, ClientKind::Worker]) {
            // Half of the runs use local clients.
            _ if rng.chance(500_000) => ClientKind::Local,
            // A `Member` serves no workers.
            _ if !has_workers => ClientKind::Remote,
            outside => outside,
        };
        let nodes = choose(rng, &[3, 3, 3, 5]);
        let quotas = [
            Quota { nodes_hard: Some(QUOTA_NODES), ..Quota::default() },
            Quota { bytes_hard: Some(QUOTA_BYTES), ..Quota::default() },
        ];
        let quota = choose(rng, &quotas);
        let distance = if rng.chance(333_000) {
            Distance { round_trip: rng.between(150 * MS, 300 * MS), only: None }
        } else {
            let only = Some(rng.below(nodes) as usize);
            Distance { round_trip: rng.between(200 * MS, 400 * MS), only }
        };
        let short_ttl = rng.between(500 * MS, 700 * MS);
        // A distance is an obstacle only for a short TTL.
        let is_fast = is_distant || rng.chance(250_000);
        Self {
            machines,
            clients,
            nodes,
            quota: if has_quota { Some(quota) } else { None },
            distance: if is_distant { Some(distance) } else { None },
            fast_takeover: if is_fast { Some(short_ttl) } else { None },
            has_policy: rng.chance(800_000),
        }
    }

    /// Returns the round trip between the machines at two positions.
    fn round_trip(self, one: usize, other: usize) -> Duration {
        match self.distance {
            Some(Distance { round_trip, only: None }) => round_trip,
            Some(Distance { round_trip, only: Some(far) }) if far == one || far == other => {
                round_trip
            }
            Some(_) | None => MS,
        }
    }

    fn cluster(self, seed: u64, shared: &Arc<Shared>) -> Cluster {
        let logger = shared.logger();
        let shared = Arc::clone(shared);
        let builder = Cluster::builder()
            .plan(&Plan::new(seed))
            .nodes(self.nodes)
            .machines(self.machines)
            .clients(self.clients)
            .break_connections()
            .round_trips(move |one, other| self.round_trip(one, other))
            .config(move |config| {
                let config = config.logger(logger.clone());
                self.fast_takeover.into_iter().fold(config, ConfigBuilder::fast_takeover)
            })
            .application(move |node| {
                let shared = Arc::clone(&shared);
                Program::new(move |client| application::run(client, node, self, shared))
            });
        builder.build().expect("the defaults are valid")
    }
}

impl Run {
    fn start(scenario: Scenario, seed: u64, rng: Rng) -> Result<Self, Violation> {
        let shared = Arc::<Shared>::default();
        let mut cluster = scenario.cluster(seed, &shared);
        let nodes = cluster.nodes();
        let client = cluster.run_until(REQUEST_MAX, |cluster| {
            let is_ready = |id: &NodeId| cluster.node(*id).is_some_and(|node| node.is_ready());
            if nodes.iter().all(is_ready) { cluster.client(nodes[0]) } else { None }
        })?;
        Ok(Self {
            scenario,
            observer: Observer::new(scenario, cluster.now()),
            cluster,
            rng,
            shared,
            operator: Service::with_ttl(client, Service::TTL),
            tenant: None,
        })
    }

    /// Sets the quota, and plays the episodes. The jobs must work steadily before and after each.
    fn complete(mut self) -> Result<(), Violation> {
        if let Some(quota) = self.scenario.quota {
            let root = application::ROOT.parse().expect("it is valid");
            self.request(|operator| operator.put(application::ROOT, ""))?;
            self.request(|operator| operator.client().set_quota(&root, Some(quota)))?;
        }
        self.await_steady_work()?;
        for _ in 0..EPISODES {
            self.episode()?;
            self.await_steady_work()?;
        }
        Ok(())
    }

    /// Fills the quota, causes some events, and then removes the temporary obstacles.
    fn episode(&mut self) -> Result<(), Violation> {
        if self.scenario.quota.is_some() {
            self.tenant = Some(Tenant::new(self.operator.clone()));
            self.run_until("the quota is not full", |run| {
                run.tenant.as_ref().is_some_and(Tenant::has_filled_quota)
            })?;
        }
        let mut markers = Vec::new();
        for _ in 0..=self.rng.below(EVENTS_MAX) {
            self.cause_event(&mut markers)?;
            let pause = self.rng.between(Duration::ZERO, PAUSE_MAX);
            self.run_for(pause)?;
        }
        // Keep the obstacle for as long as a job may be idle without an explanation, so that a
        // missing one is detected. There is no need to wait if all jobs work.
        let end = self.cluster.now() + self.observer.silence_max() + STEP;
        while self.cluster.now() < end && !self.observer.is_steady() {
            self.step()?;
        }
        if self.tenant.take().is_some() {
            // The operator's writes are applied in order, so this follows those of the tenant.
            self.request(|operator| operator.delete_tree(tenant::DATA))?;
        }
        for marker in markers {
            self.request(|operator| operator.delete(&marker))?;
        }
        Ok(())
    }

    /// Causes one event. `markers` are the znodes that drain instances.
    fn cause_event(&mut self, markers: &mut Vec<String>) -> Result<(), Violation> {
        let nodes = self.cluster.nodes();
        let event = choose(&mut self.rng, &Event::ALL);
        // The first machine has the operator, so it must not crash.
        let candidates = if matches!(event, Event::Crash) { &nodes[1..] } else { &nodes[..] };
        let node = choose(&mut self.rng, candidates);
        self.observer.note(self.cluster.now(), format!("{event:?}, with machine {node}"));
        match event {
            Event::RollingRestart => {
                for node in nodes {
                    self.shared.restart(node);
                    let pause = self.rng.between(Duration::ZERO, PAUSE_MAX / 2);
                    self.run_for(pause)?;
                }
            }
            Event::Crash => {
                let down = self.rng.between(MS, PAUSE_MAX);
                self.cluster.crash(node, None, down);
                // A second crash in this time could take the quorum away.
                self.run_for(down)?;
            }
            // At least one instance must be left to run the jobs.
            Event::Drain if markers.len() + 1 == nodes.len() => {}
            Event::Drain => {
                let marker = format!("/quorate/drained/{}", application::name(node));
                self.request(|operator| operator.put(&marker, ""))?;
                markers.push(marker);
            }
            Event::RaftLeaderMoves => {
                if let Some(client) = self.cluster.leader().and_then(|id| self.cluster.client(id)) {
                    // The jobs must run whether or not the transfer succeeds.
                    drop(client.transfer_leader(node));
                }
            }
            Event::JobsFail => self.shared.fail_jobs(),
        }
        // Only the work after this event counts as steady.
        self.observer.restart_measurement(self.cluster.now());
        Ok(())
    }

    fn await_steady_work(&mut self) -> Result<(), Violation> {
        self.observer.note(self.cluster.now(), "no temporary obstacle is left".to_owned());
        self.observer.restart_measurement(self.cluster.now());
        self.run_until("the jobs do not resume", |run| run.observer.is_steady())
    }

    /// Repeats an idempotent request of the operator until it succeeds.
    fn request<T>(&mut self, send: impl Fn(&Service) -> Completion<T>) -> Result<(), Violation> {
        let mut pending = send(&self.operator);
        let mut last_error: Option<Error> = None;
        let end = self.cluster.now() + REQUEST_MAX;
        while self.cluster.now() < end {
            self.step()?;
            match pending.try_take() {
                Some(Ok(_)) => return Ok(()),
                Some(Err(error)) => {
                    last_error = Some(error);
                    pending = send(&self.operator);
                }
                None => {}
            }
        }
        Err(self.violation(&format!("a request of the operator has failed: {last_error:?}")))
    }

    /// Runs until `is_done`, and fails with the message `why` after `RESUME_MAX`.
    fn run_until(&mut self, why: &str, is_done: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let end = self.cluster.now() + RESUME_MAX;
        while !is_done(self) {
            if self.cluster.now() >= end {
                return Err(self.violation(&format!("{why} after {RESUME_MAX:?}")));
            }
            self.step()?;
        }
        Ok(())
    }

    fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Runs the cluster for one `STEP`, lets the tenant write, and checks the new reports.
    fn step(&mut self) -> Result<(), Violation> {
        self.cluster.run_for(STEP)?;
        if let Some(tenant) = &mut self.tenant {
            tenant.step();
        }
        let observed = self.observer.observe(self.cluster.now(), self.shared.take_reports());
        observed.map_err(|why| self.violation(&why))
    }

    fn violation(&self, why: &str) -> Violation {
        self.cluster.violation("obstacles", format!("{why}\n{}", self.observer))
    }
}

impl Event {
    const ALL: [Self; 5] =
        [Self::RollingRestart, Self::Crash, Self::Drain, Self::RaftLeaderMoves, Self::JobsFail];
}

fn choose<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    rng.pick(choices).expect("there is a choice")
}

const MS: Duration = Duration::from_millis(1);
/// The interval at which the jobs are observed.
const STEP: Duration = Duration::from_millis(250);
const EPISODES: usize = 2;
/// The highest number of events in an episode.
const EVENTS_MAX: u64 = 3;
/// The longest pause after an event, and the longest time for which a crashed machine is down.
const PAUSE_MAX: Duration = Duration::from_secs(6);
/// The time in which the jobs must work steadily again. It covers the longest delay of a failure
/// policy, the expiry of a session, the time for which a crashed instance then gets no partitions,
/// and the time that `Observer::is_steady` needs.
const RESUME_MAX: Duration = Duration::from_secs(90);
/// The time for the cluster to start, and for a request of the operator to succeed.
const REQUEST_MAX: Duration = Duration::from_secs(60);
/// The quotas of znodes and of bytes. Each is at least twice what the jobs of five instances need.
const QUOTA_NODES: u64 = 160;
const QUOTA_BYTES: u64 = 12_000;
/// The id of this simulation's stream of random numbers.
const STREAM: u64 = 0x6a << 32;
