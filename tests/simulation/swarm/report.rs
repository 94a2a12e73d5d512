//! The statistics of a run. They show how much a run that has passed has really tested.

use std::{collections::BTreeMap, time::Duration};

use super::journal::Journal;
use crate::sim::{Cluster, DeedKind, FaultKind};

/// The statistics of a swarm run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// The elapsed virtual time.
    pub simulated: Duration,
    /// The number of turns that all members have taken.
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
    /// The times that a session was attached anew, not counting its first attachment.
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
    /// Responses to ZooKeeper clients.
    pub zookeeper_answers: u64,
    /// Writes of ZooKeeper clients under a lock.
    pub zookeeper_locks: u64,
    /// Machines that have lost their data, and have rejoined under a new id.
    pub healed: u64,
    /// Faults by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Members that were killed permanently, after all other faults.
    pub killed: u64,
    /// Links that were cut permanently at that point, counting each direction.
    pub cut: u64,
    /// Members that the simulated operator had to restart; see [`Cluster::heal`].
    pub interventions: u64,
    /// The times from the end of the faults to the first leader, and to the first write. `None` if
    /// the cluster still [needs an operator](Cluster::needs_operator).
    pub recovery: Option<(Duration, Duration)>,
    /// Histories checked for linearizability: one for each of the znodes that all members read and
    /// write, one of the transactions, and one of the `Service` calls.
    pub histories: u64,
    /// Histories that had too many possible orders to be decided. One in 500 is usual.
    pub undecided: u64,
    /// The part of the run that the progress check has covered.
    pub progress: Coverage,
    /// See [`Cluster::trace_hash`].
    pub trace_hash: u64,
}

/// The coverage of the check that healthy clients make progress.
///
/// A fault *excuses* a client if it may delay that client's calls. The check is *in force* while at
/// least one client has no excuse.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Coverage {
    /// The time for which the check ran.
    pub time: Duration,
    /// The part of that time in which the check was in force.
    pub in_force: Duration,
    /// The part of `in_force` in which another member was faulty or catching up.
    pub beside_faults: Duration,
    /// Calls that ran from start to end without an excuse.
    pub calls: u64,
    /// Failures of a leader while the check was in force.
    pub failovers: u64,
}

impl Report {
    /// Returns the statistics of the cluster and the core workload.
    pub(super) fn new(cluster: &Cluster, journal: &Journal) -> Self {
        Self {
            simulated: cluster.now(),
            turns: cluster.turns(),
            answered: journal.answered,
            told: journal.watches.known() as u64,
            marks: journal.watches.marks(),
            acquired: journal.acquired(),
            changes: cluster.changes(),
            moves: journal.moves.moves(),
            exchanged: journal.transactions.answered() as u64,
            shown: journal.leaks.seen(),
            zookeeper_answers: journal.zookeeper_answers,
            zookeeper_locks: journal.zookeeper_locks,
            // `homes` has an entry for each member id that was ever used, and each machine starts
            // with one.
            healed: cluster.homes.len().saturating_sub(cluster.machines.len()) as u64,
            faults: cluster.fault_counts().clone(),
            killed: count_deeds(cluster, |kind| kind == DeedKind::Kill),
            // The operator's only repair is a restart with `accept_cut_tail`, which lets a member
            // vote although the damaged end of its log was truncated.
            interventions: count_deeds(cluster, |kind| kind == DeedKind::AcceptCutTail),
            trace_hash: cluster.trace_hash(),
            ..Self::default()
        }
    }
}

/// Returns the number of *deeds* so far whose kind `is_counted`. A deed is a fault or a repair that
/// the test has made by hand, outside the seed's schedule.
pub(super) fn count_deeds(cluster: &Cluster, is_counted: fn(DeedKind) -> bool) -> u64 {
    cluster.by_hand().iter().filter(|deed| is_counted(deed.kind)).count() as u64
}
