//! quorate's own simulation test: a workload that uses every feature, all checks, and a final phase
//! in which the cluster must recover.
//!
//! `cargo run --release --features sim --example swarm -- --seeds 2000` runs it.

mod abandoned_sessions;
mod acl;
mod contender;
mod expiry;
mod moving_client;
mod queue;
mod records;
mod responsiveness;
pub(super) mod services;
mod subtrees;
mod transactions;
mod worker;

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use crate::{
    client::{Completion, Error, Written},
    config::{ConfigBuilder, FRAME_LIMIT_MIN, Limits},
    id::NodeId,
    node::{Consistency, Divergence, Waiting},
    op::{CreateMode, OpError},
    path::Path,
    sim::{Application, Cluster, DeedKind, FaultKind, Faults, Instance, Plan, Rng, Violation},
};

use records::Records;
use services::Workload;
use worker::Worker;

/// The configuration of a swarm run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Swarm {
    /// The number of founders. Default: `None`, which cycles through 1, 3, 5 and 7 by seed, with 3
    /// most often.
    pub nodes: Option<u64>,
    /// The duration of the phase with faults. Default: 40 s.
    pub faulty: Duration,
    /// The faults to inject. Default: [`Faults::swarm`].
    pub faults: Faults,
    /// The mean interval between the requests of each member's workload. Default: 60 ms.
    pub pace: Duration,
    /// Whether disk threads write the logs; see [`Builder::disk_thread`]. `None` chooses at random.
    ///
    /// [`Builder::disk_thread`]: crate::sim::Builder::disk_thread
    pub disk_thread: Option<bool>,
    /// Whether the workloads are remote clients; see [`Builder::outside`]. `None` enables this in
    /// one run of four.
    ///
    /// [`Builder::outside`]: crate::sim::Builder::outside
    pub outside: Option<bool>,
    /// Whether the transport carries at most 256 bytes per message, so that many frames are split.
    /// `None` enables this in one run of eight.
    pub small_messages: Option<bool>,
}

impl Default for Swarm {
    fn default() -> Self {
        Self {
            nodes: None,
            faulty: Duration::from_secs(40),
            faults: Faults::swarm(),
            pace: Duration::from_millis(60),
            disk_thread: None,
            outside: None,
            small_messages: None,
        }
    }
}

/// The statistics of a swarm run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// The elapsed virtual time.
    pub simulated: Duration,
    /// Turns of all members.
    pub turns: u64,
    /// Operations that received a response.
    pub answered: u64,
    /// Transactions that watches delivered.
    pub told: u64,
    /// Progress notifications of watches. Every fifth run requests them.
    pub marks: u64,
    /// Locks and leaderships that were acquired.
    pub acquired: u64,
    /// Completed membership changes.
    pub changes: u64,
    /// Moves of a session to another attachment.
    pub moves: u64,
    /// Transactions over several znodes that received a response.
    pub exchanged: u64,
    /// Reads and events of znodes with a restrictive ACL.
    pub shown: u64,
    /// Calls of a `Service` whose result was read.
    pub service_calls: u64,
    /// Jobs that ran under a lock or leadership of a `Service`.
    pub service_jobs: u64,
    /// The number of results and jobs of recipes that were checked.
    pub recipe_results: u64,
    /// Faults by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Members that were killed permanently, after all other faults.
    pub killed: u64,
    /// Links that were cut permanently at that point, counting each direction.
    pub cut: u64,
    /// The times from the end of the faults to the first leader, and to the first write. `None` if
    /// so many members lost the tail of their log that an operator must intervene; see
    /// [`accept_cut_tail`](ConfigBuilder::accept_cut_tail).
    pub recovery: Option<(Duration, Duration)>,
    /// Histories checked for linearizability: one per register, one of the transactions, and one of
    /// the `Service` calls.
    pub histories: u64,
    /// Histories that had too many possible orders to be decided. One in 500 is usual.
    pub undecided: u64,
    /// See [`Cluster::trace_hash`].
    pub trace_hash: u64,
}

impl Swarm {
    /// Runs the simulation for one plan.
    ///
    /// # Errors
    ///
    /// Returns the first violation of a check.
    pub fn run(&self, plan: &Plan) -> Result<Report, Violation> {
        let mut rng = Rng::stream(plan.seed(), RUN);
        let turn = NODES[(plan.seed() % NODES.len() as u64) as usize];
        // Dividing by eight gives every cluster size such runs.
        let marks = plan.seed() / NODES.len() as u64 % MARKS_EVERY == MARKS_EVERY - 2;
        let records = Rc::new(RefCell::new(Records::new(self.pace, marks)));
        let services = Workload::new(self.service_options(plan));
        let mut cluster = self.cluster(plan, self.nodes.unwrap_or(turn), &records, &services);
        cluster.run_for(FOUNDING + self.faulty)?;
        cluster.heal();
        let excluded = fail_minority(&mut cluster, &mut rng);
        let recovery = match self.recover(&mut cluster, &excluded, &records, &services, &mut rng) {
            // The cluster cannot recover without an operator, and must not.
            Err(it) if it.check == "progress" && needs_operator(&cluster, &excluded) => None,
            recovery => Some(recovery?),
        };
        let records = records.borrow();
        let broken = |(check, why): (&str, String)| cluster.violation(check, why);
        if recovery.is_some() {
            records.check_final_tree(&cluster, &live(&cluster, &excluded)).map_err(broken)?;
        }
        let undecided = records.check_histories().map_err(broken)?;
        let summary = services.check(&[]).map_err(|it| cluster.violation(it.check, it.message))?;
        Ok(Report {
            histories: worker::REGISTERS + 2,
            undecided: undecided + u64::from(!summary.is_decided),
            service_calls: summary.answered,
            service_jobs: summary.jobs,
            recipe_results: summary.recipes,
            ..report(&cluster, &records, recovery)
        })
    }

    fn service_options(&self, plan: &Plan) -> services::Options {
        let is_remote = Rng::stream(plan.seed(), OUTSIDE).chance(250_000);
        services::Options {
            pace: self.pace * SERVICE_PACE_FACTOR,
            is_reliable: false,
            is_remote: self.outside.unwrap_or(is_remote),
            has_old_rules: Rng::stream(plan.seed(), OLD_RULES).chance(125_000),
            recipes: services::Recipes::random(&mut Rng::stream(plan.seed(), RECIPES)),
        }
    }

    /// Waits for a leader, a write, and agreement on the state. Returns the times to the first two.
    fn recover(
        &self,
        cluster: &mut Cluster,
        excluded: &[NodeId],
        records: &RefCell<Records>,
        services: &Workload,
        rng: &mut Rng,
    ) -> Result<(Duration, Duration), Violation> {
        let healed = cluster.now();
        cluster.run_until(LEADER_MAX, |it| it.leader().filter(|id| !excluded.contains(id)))?;
        let leader_after = cluster.now() - healed;
        self.write(cluster, excluded)?;
        let write_after = cluster.now() - healed;
        // A corrupt state may be detected and replaced only now.
        let rot = cluster.fault_counts().contains_key(&FaultKind::MemoryRot);
        if excluded.is_empty() && !rot {
            let live = live(cluster, excluded);
            responsiveness::check(cluster, &live, rng)?;
        }
        records.borrow_mut().close();
        services.stop();
        cluster.run_for(ORPHANS_MAX)?;
        self.agree(cluster, excluded)?;
        settle(cluster, excluded, records, services)?;
        // A backup of a corrupted state is rejected.
        let leader = cluster.leader().filter(|_| !rot);
        if let Some(leader) = leader.and_then(|id| cluster.member(id)?.process()) {
            super::check::check_restores(leader.node(), small)
                .map_err(|why| cluster.violation("restore", why))?;
        }
        Ok((leader_after, write_after))
    }

    fn cluster(
        &self,
        plan: &Plan,
        nodes: u64,
        records: &Rc<RefCell<Records>>,
        services: &Workload,
    ) -> Cluster {
        let (worker_records, checked_records) = (Rc::clone(records), Rc::clone(records));
        let disk_thread = Rng::stream(plan.seed(), DISK_THREAD).chance(500_000);
        let small_messages = Rng::stream(plan.seed(), SMALL_MESSAGES).chance(125_000);
        let limit = self.small_messages.unwrap_or(small_messages).then_some(FRAME_LIMIT_MIN);
        let options = services.options();
        let applications = services.clone();
        let observer = services.clone();
        let builder = super::world::World::IDEAL
            .configure(Cluster::builder())
            .plan(plan)
            .outside(options.is_remote)
            .disk_thread(self.disk_thread.unwrap_or(disk_thread))
            .nodes(nodes)
            .faults(self.faults.clone())
            .grace(FOUNDING)
            .config(move |config| {
                let config = small(config).release(options.release());
                limit.into_iter().fold(config, ConfigBuilder::frame_bytes_max)
            })
            .application(move |node| Workloads {
                core: Worker::new(node, Rc::clone(&worker_records)),
                service: applications.application(node),
            })
            .invariants(move |cluster| {
                observer.observe(cluster).map_err(|it| (it.check, it.message))
            })
            .invariants(move |cluster| checked_records.borrow_mut().observe(cluster));
        builder.build().expect("these limits are valid")
    }

    /// Waits until all members have the same state. After memory corruption, that takes until the
    /// next digest comparison.
    fn agree(&self, cluster: &mut Cluster, excluded: &[NodeId]) -> Result<(), Violation> {
        let rot = cluster.fault_counts().contains_key(&FaultKind::MemoryRot);
        if rot {
            // Digests are compared only after a change.
            self.write(cluster, excluded)?;
        }
        let limit = if rot { COMPARED_MAX } else { AGREE_MAX };
        cluster.run_until(limit, |it| it.agree(&live(it, excluded)).then_some(()))
    }

    /// Makes a new write, and a read that sees it, on a live member.
    fn write(&self, cluster: &mut Cluster, excluded: &[NodeId]) -> Result<(), Violation> {
        let path: Path = "/healed".parse().expect("valid");
        // A member whose removal was requested may leave now.
        let stays = |cluster: &Cluster| {
            let live = live(cluster, excluded).into_iter();
            live.filter(|id| !cluster.is_leaving(*id)).find_map(|id| cluster.client(id))
        };
        let client = cluster.run_until(WRITE_MAX, |it| stays(it))?;
        // A write without a session is sent only once, possibly to a former leader, so retry.
        let (mut writes, mut next) = (Vec::new(), Duration::ZERO);
        cluster.run_until(WRITE_MAX, |cluster| {
            if cluster.now() >= next {
                next = cluster.now() + RETRY_INTERVAL;
                writes.push(client.create(&path, "1", CreateMode::Persistent));
            }
            let there = |error: &Error| matches!(error.op(), Some(OpError::NodeExists { .. }));
            let done = |write: &mut Completion<Written>| {
                write.try_take().is_some_and(|answer| answer.as_ref().map_or_else(there, |_| true))
            };
            writes.iter_mut().any(done).then_some(())
        })?;
        let mut read = client.get(&path, Consistency::Linearizable);
        cluster.run_until(WRITE_MAX, |_| match read.try_take()? {
            Ok(_) => Some(()),
            Err(_) => {
                read = client.get(&path, Consistency::Linearizable);
                None
            }
        })
    }
}

/// The two workloads of one process.
struct Workloads<S> {
    core: Worker,
    service: S,
}

impl<S: Application> Application for Workloads<S> {
    fn poll(&mut self, at: &mut Instance<'_>) {
        self.core.poll(at);
        self.service.poll(at);
    }
}

fn report(cluster: &Cluster, records: &Records, recovery: Option<(Duration, Duration)>) -> Report {
    let by_hand = |is: fn(DeedKind) -> bool| {
        cluster.by_hand().iter().filter(|deed| is(deed.kind)).count() as u64
    };
    Report {
        simulated: cluster.now(),
        turns: cluster.turns(),
        answered: records.answered,
        told: records.watches.known() as u64,
        marks: records.watches.marks(),
        acquired: records.acquired(),
        changes: cluster.changes(),
        moves: records.moves.moves(),
        exchanged: records.transactions.answered() as u64,
        shown: records.leaks.seen(),
        service_calls: 0,
        service_jobs: 0,
        recipe_results: 0,
        faults: cluster.fault_counts().clone(),
        killed: by_hand(|it| it == DeedKind::Kill),
        cut: by_hand(|it| matches!(it, DeedKind::Cut(_))),
        recovery,
        histories: 0,
        undecided: 0,
        trace_hash: cluster.trace_hash(),
    }
}

/// In half of the runs, permanently kills or partitions a minority, in one or both directions.
/// Returns those members, from which nothing more is expected.
fn fail_minority(cluster: &mut Cluster, rng: &mut Rng) -> Vec<NodeId> {
    let (nodes, mut excluded) = (cluster.nodes(), Vec::new());
    if rng.chance(500_000) {
        excluded = cluster.victims().to_vec();
    }
    let (killed, way) = (rng.chance(500_000), rng.below(3));
    for node in &excluded {
        if killed {
            cluster.kill(*node);
            continue;
        }
        for other in nodes.iter().filter(|other| *other != node) {
            match way {
                0 => cluster.cut(*node, *other),
                1 => cluster.cut_one_way(*node, *other),
                _ => cluster.cut_one_way(*other, *node),
            }
        }
    }
    excluded
}

/// Waits until every request has a response, and every watch has caught up.
fn settle(
    cluster: &mut Cluster,
    excluded: &[NodeId],
    records: &RefCell<Records>,
    services: &Workload,
) -> Result<(), Violation> {
    let awaited = |cluster: &Cluster| {
        // A member whose removal was requested may stall.
        let live = live(cluster, excluded).into_iter().filter(|node| !cluster.is_leaving(*node));
        let core = records.borrow().awaited(live.clone());
        core.or_else(|| live.into_iter().find_map(|node| services.unsettled(node)))
    };
    let settled = cluster.run_until(ANSWER_MAX, |it| awaited(it).is_none().then_some(()));
    match awaited(cluster) {
        Some(what) if settled.as_ref().is_err_and(|it| it.check == "progress") => {
            Err(cluster.violation("answers", what))
        }
        _ => settled,
    }
}

/// Returns the members that are expected to work fully.
fn live(cluster: &Cluster, excluded: &[NodeId]) -> Vec<NodeId> {
    let mut live = cluster.members();
    live.retain(|node| !excluded.contains(node) && !cluster.is_destroyed(*node));
    live
}

/// Returns whether the injected faults explain a lack of quorum. That is so if too many members
/// have a corrupt state or have lost a log tail that they may have acknowledged, or if a corrupt
/// state spread before its detection and no state has a majority.
fn needs_operator(cluster: &Cluster, excluded: &[NodeId]) -> bool {
    let nodes = cluster.voters();
    let met = |kinds: &[FaultKind]| kinds.iter().any(|it| cluster.fault_counts().contains_key(it));
    let (torn, rotten) = (met(&TEARS_LOGS), met(&[FaultKind::MemoryRot]));
    let lost = |node: &&NodeId| match cluster.status(**node).map(|status| status.waiting) {
        _ if excluded.contains(node) => true,
        Some(None) => false,
        Some(Some(Waiting::CatchUp | Waiting::CutTail)) => torn,
        Some(Some(Waiting::GoodState)) => rotten,
        _ => cluster.is_destroyed(**node),
    };
    let divided = |node: &NodeId| {
        let divergence = cluster.status(*node).and_then(|status| status.divergence);
        matches!(divergence, Some(Divergence::Unresolved { .. }))
    };
    let lost = nodes.iter().filter(lost).count();
    2 * lost >= nodes.len() || (rotten && nodes.iter().any(divided))
}

/// Sets limits so small that snapshots, segments and watch histories turn over within seconds.
fn small(config: ConfigBuilder) -> ConfigBuilder {
    let limits = Limits {
        snapshot_log_bytes: 24 << 10,
        log_tail_bytes_max: 16 << 10,
        snapshot_chunk_bytes: 4 << 10,
        history_count_max: 200,
        container_grace: expiry::CONTAINER_GRACE,
        session_pending_bytes_max: SESSION_BYTES_MAX,
        ..Limits::default()
    };
    config.limits(limits)
}

/// The limit on a session's pending bytes, which the workload rarely reaches by accident.
const SESSION_BYTES_MAX: usize = 3 << 10;
/// The time allowed for the bootstrap, after which faults begin.
const FOUNDING: Duration = Duration::from_secs(3);
/// Ten election timeouts.
const LEADER_MAX: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const WRITE_MAX: Duration = Duration::from_secs(15);
const AGREE_MAX: Duration = Duration::from_secs(10);
/// [`Limits::request_ticks_max`], plus a margin.
const ANSWER_MAX: Duration = Duration::from_millis(200 * 50 + 500);
/// Digests are compared 20 election timeouts after a change, and then a state is transferred.
const COMPARED_MAX: Duration = Duration::from_secs(30);
/// An abandoned session expires after its TTL, two renewal intervals, three ticks and a margin for
/// clock drift. Before that, a leader must have established itself.
const ORPHANS_MAX: Duration = Duration::from_millis(2_000 + 2 * 500 + 3 * 50 + 100 + 1_000);
/// The faults that may truncate a log tail that was possibly acknowledged.
const TEARS_LOGS: [FaultKind; 4] =
    [FaultKind::PowerLoss, FaultKind::FailedWrite, FaultKind::FailedSync, FaultKind::BitRot];
const RUN: u64 = 5 << 32;
const DISK_THREAD: u64 = 6 << 32;
const OUTSIDE: u64 = 7 << 32;
const OLD_RULES: u64 = 8 << 32;
const RECIPES: u64 = 0x52 << 32;
const SMALL_MESSAGES: u64 = 0x51 << 32;
/// The number of founders, indexed by the seed.
const NODES: [u64; 8] = [3, 5, 1, 3, 7, 3, 5, 3];
const MARKS_EVERY: u64 = 5;
/// The service workload acts this much less often than the other one, as its actions are larger.
const SERVICE_PACE_FACTOR: u32 = 12;
