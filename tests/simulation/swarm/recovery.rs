//! The last phase of a run: the faults end, and the cluster must recover and answer every request.
//!
//! `Recovery::run` takes these steps. Each wait has a time limit, and exceeding it is a violation.
//!
//! - It waits for a leader, a write, and the votes of the founders that have lost their data.
//! - If no member has failed for good and no state was corrupted, it runs the checks that need a
//!   calm cluster: `responsiveness`, `single_faults`, `slow_turns` and `stops`.
//! - It stops the workloads, and waits until abandoned sessions have expired, all members agree,
//!   and every request has a response.
//! - It checks that a backup of the final state can be restored.
//!
//! This is unrelated to the automatic recovery with an anchor. A cluster *has rotted* if a fault
//! has corrupted a member's memory.

use std::{cell::RefCell, time::Duration};

use super::{
    journal::{Journal, watch_of},
    limits::small,
    progress::{Bounds, Progress},
    responsiveness,
    services::Workload,
    single_faults, slow_turns, stops,
    worker::CREDIT,
};
use crate::{
    base::{
        id::NodeId,
        op::{CreateMode, OpError},
        path::Path,
    },
    client::{Completion, Error, Written},
    core::request::Consistency,
    sim::{Cluster, Rng, Violation, check::check_restores, machine::Machine, world::World},
};

/// The context of the recovery.
pub(super) struct Recovery<'a> {
    /// The conditions of the run that are not faults, such as round trips and disks.
    pub(super) world: World,
    /// The time limits that follow from those conditions.
    pub(super) bounds: Bounds,
    /// The members that have failed permanently.
    pub(super) excluded: &'a [NodeId],
    pub(super) journal: &'a RefCell<Journal>,
    pub(super) services: &'a Workload,
    /// The check that healthy clients make progress. It is stopped from the start if the run does
    /// not use it.
    pub(super) progress: &'a RefCell<Progress>,
}

impl Recovery<'_> {
    /// Waits for a leader, a write, and agreement on the state. Returns the times to the first two.
    pub(super) fn run(
        &self,
        cluster: &mut Cluster,
        rng: &mut Rng,
    ) -> Result<(Duration, Duration), Violation> {
        let healed = cluster.now();
        let has_leader = |cluster: &mut Cluster| cluster.leader().filter(|id| self.stays(*id));
        cluster.run_until(self.limit(LEADER_MAX), has_leader)?;
        let leader_after = cluster.now() - healed;
        self.write(cluster)?;
        let write_after = cluster.now() - healed;
        self.await_votes(cluster)?;
        // A cluster that has rotted is not calm: it may detect and replace the corrupt state during
        // these checks.
        if self.excluded.is_empty() && !cluster.has_rotted() {
            // The fixed limits of `responsiveness` hold only on short links and fast disks.
            if self.bounds.sum(0, 1, 1) <= responsiveness::LATENCY_MAX {
                responsiveness::check(cluster, &self.live(cluster), rng)?;
            }
            if !self.progress.borrow().is_stopped() {
                // The progress check makes its own calls, so the other workloads are slowed to a
                // background load.
                self.journal.borrow_mut().pace *= 4;
                single_faults::inject(
                    cluster,
                    &self.live(cluster),
                    self.progress,
                    self.bounds,
                    rng,
                )?;
                let is_fast = self.bounds.sum(0, 1, 1) <= responsiveness::LATENCY_MAX;
                if is_fast && rng.chance(500_000) {
                    slow_turns::check(cluster, &self.live(cluster), self.bounds, rng)?;
                }
                // An even number of voters is always checked, because it has the edge case that
                // exactly half of them is no quorum.
                if cluster.voters().len().is_multiple_of(2) || rng.chance(125_000) {
                    stops::check(cluster, &self.live(cluster), self.bounds, rng)?;
                }
            }
        }
        // Distant members agree only once the background writes have stopped.
        cluster.set_load(0);
        self.journal.borrow_mut().close();
        self.services.stop();
        self.progress.borrow_mut().stop();
        // This is the time within which the abandoned sessions (orphans) expire.
        let orphans_max = self.journal.borrow().orphans_max();
        cluster.run_for(orphans_max)?;
        self.agree(cluster)?;
        // The state of the leader may just have been replaced. It then postpones expiries like any
        // new leader, and the final checks allow only for the delays of a steady one.
        if cluster.has_rotted() {
            let late_expiry_max = self.journal.borrow().late_expiry_max();
            cluster.run_for(late_expiry_max)?;
        }
        self.settle(cluster)?;
        // The restore would reject a backup of a corrupted state, so that is not tried.
        let leader = cluster.leader().filter(|_| !cluster.has_rotted());
        if let Some(leader) = leader.and_then(|id| cluster.node(id)) {
            check_restores(leader, |config| small(config, &self.world))
                .map_err(|why| cluster.violation("restore", why))?;
        }
        Ok((leader_after, write_after))
    }

    /// Returns the members that are expected to work fully.
    pub(super) fn live(&self, cluster: &Cluster) -> Vec<NodeId> {
        let mut live = cluster.members();
        // This excludes temporary learners that are being removed, and members whose data a fault
        // has destroyed.
        let is_departing = |node| cluster.is_temporary(node) && cluster.is_leaving(node);
        live.retain(|&node| self.stays(node) && !cluster.is_destroyed(node) && !is_departing(node));
        live
    }

    /// Returns whether `node` is not among the members that have failed permanently.
    fn stays(&self, node: NodeId) -> bool {
        !self.excluded.contains(&node)
    }

    /// Extends a limit that suits short links and fast disks to the latencies of this run.
    fn limit(&self, fixed: Duration) -> Duration {
        fixed + self.bounds.sum(0, 24, 24)
    }

    /// Waits until the founders that replace lost data by themselves vote again.
    fn await_votes(&self, cluster: &mut Cluster) -> Result<(), Violation> {
        // A founder must vote if its disk is intact, or if it was `wiped`, which its member always
        // notices. One whose data was `destroyed` in another way is excused, because such damage
        // may go unnoticed.
        let must_vote = |machine: &&Machine| {
            machine.heals() && self.stays(machine.id) && (machine.wiped || !machine.destroyed)
        };
        cluster.run_until(self.limit(HEALING_MAX), |cluster| {
            // `reference` is the status of the leader, or of the most advanced member. `wiped` is
            // cleared once the machine runs a member with a new id.
            let reference = cluster.reference()?;
            let mut founders = cluster.machines[..cluster.founders].iter().filter(must_vote);
            founders.all(|founder| !founder.wiped && founder.votes_in(&reference)).then_some(())
        })
    }

    /// Waits until all members have the same state. After memory corruption, that takes until the
    /// next digest comparison.
    fn agree(&self, cluster: &mut Cluster) -> Result<(), Violation> {
        if cluster.has_rotted() {
            // Digests are compared only after a change.
            self.write(cluster)?;
        }
        let limit = self.limit(if cluster.has_rotted() { COMPARED_MAX } else { AGREE_MAX });
        cluster.run_until(limit, |cluster| cluster.agree(&self.live(cluster)).then_some(()))
    }

    /// Makes a new write, and a read that sees it, on a live member.
    fn write(&self, cluster: &mut Cluster) -> Result<(), Violation> {
        let path: Path = "/healed".parse().expect("valid");
        // A member whose removal was requested may leave now, and the operator may restart one.
        let client = |cluster: &Cluster| {
            let live = self.live(cluster).into_iter();
            live.filter(|id| !cluster.is_leaving(*id)).find_map(|id| cluster.client(id))
        };
        // A write without a session is sent only once, possibly to a former leader, so retry.
        let mut writes = Vec::new();
        let mut next = Duration::ZERO;
        cluster.run_until(self.limit(WRITE_MAX), |cluster| {
            if cluster.now() >= next {
                next = cluster.now() + RETRY_INTERVAL;
                let mode = CreateMode::Persistent;
                writes.extend(client(cluster).map(|client| client.create(&path, "1", mode)));
            }
            // An earlier attempt, or an earlier call of this function, may have created the znode.
            let there = |error: &Error| matches!(error.op(), Some(OpError::NodeExists { .. }));
            let done = |write: &mut Completion<Written>| {
                write.try_take().is_some_and(|answer| answer.as_ref().map_or_else(there, |_| true))
            };
            writes.iter_mut().any(done).then_some(())
        })?;
        // The read is made again whenever it fails.
        let mut read: Option<Completion<_>> = None;
        cluster.run_until(self.limit(WRITE_MAX), |cluster| {
            match read.as_mut().map(Completion::try_take) {
                Some(None) => None,
                Some(Some(Ok(_))) => Some(()),
                None | Some(Some(Err(_))) => {
                    read = Some(client(cluster)?.get(&path, Consistency::Linearizable));
                    None
                }
            }
        })
    }

    /// Returns the round trips in which a remote watch delivers its backlog, if it has a credit of
    /// only `CREDIT` events. That is the case in runs with `marks` (progress notifications).
    fn credit_trips(&self, cluster: &Cluster) -> u32 {
        let journal = self.journal.borrow();
        if !journal.marks {
            return 0;
        }
        let backlogs =
            self.live(cluster).into_iter().map(|node| journal.watches.backlog(&watch_of(node)));
        let backlog = backlogs.max().unwrap_or(0);
        u32::try_from(backlog).unwrap_or(u32::MAX) / CREDIT
    }

    /// Waits until every request has a response, and every watch has caught up.
    fn settle(&self, cluster: &mut Cluster) -> Result<(), Violation> {
        let awaited = |cluster: &Cluster| {
            // A member whose removal was requested may stall.
            let live = self.live(cluster).into_iter().filter(|node| !cluster.is_leaving(*node));
            let core = self.journal.borrow().awaited(live.clone());
            core.or_else(|| live.into_iter().find_map(|node| self.services.unsettled(node)))
        };
        // The contenders of a lock are served one after another, for which this allows 100 round
        // trips and commits.
        let limit = ANSWER_MAX + self.bounds.sum(0, 100 + self.credit_trips(cluster), 100);
        let settled = cluster.run_until(limit, |cluster| awaited(cluster).is_none().then_some(()));
        // `run_until` reports its timeout as `progress`. Name the missing response instead.
        match awaited(cluster) {
            Some(what) if settled.as_ref().is_err_and(|found| found.check == "progress") => {
                Err(cluster.violation("answers", what))
            }
            _ => settled,
        }
    }
}

/// In half of the runs, permanently kills or partitions a minority, in one or both directions.
/// Returns those members, from which nothing more is expected.
pub(super) fn fail_minority(cluster: &mut Cluster, rng: &mut Rng) -> Vec<NodeId> {
    let nodes = cluster.nodes();
    let mut excluded = Vec::new();
    if rng.chance(500_000) {
        // Destructive faults have affected only these members, so the others are a quorum with
        // intact data.
        excluded = cluster.victims().to_vec();
    }
    let killed = rng.chance(500_000);
    // The links are cut in both directions (0), from the member (1), or to it (2).
    let way = rng.below(3);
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

/// The time in which a leader must be elected: ten election timeouts.
const LEADER_MAX: Duration = Duration::from_secs(5);
/// The interval between two attempts at the first write.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The time in which that write must succeed, and then the time for its read.
const WRITE_MAX: Duration = Duration::from_secs(15);
/// The time in which a founder that has lost its data must vote again.
const HEALING_MAX: Duration = Duration::from_secs(60);
/// The time in which all members must reach the same state.
const AGREE_MAX: Duration = Duration::from_secs(10);
/// The request timeout of 200 ticks of 50 ms, plus a margin.
const ANSWER_MAX: Duration = Duration::from_millis(200 * 50 + 500);
/// Digests are compared 20 election timeouts after a change, and then a state is transferred.
const COMPARED_MAX: Duration = Duration::from_secs(30);
