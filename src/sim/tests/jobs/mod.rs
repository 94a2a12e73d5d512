//! The rules that docs/jobs.md states for every kind of job, on simulated members.
//!
//! The tests run on a `Fleet`, and those of schedules and partitions on the `Scene` of `outcomes`.
//! By default, a service has a TTL of 10 s, and a request times out after 10 s.

mod access;
mod at_rest;
mod barriers;
mod cancellations;
mod claims;
#[cfg(feature = "metrics")]
mod counters;
mod every_request;
mod evictions;
mod failures;
mod fitness;
mod fixtures;
mod follower_access;
mod followers;
mod handles;
mod hidden;
mod inner_locks;
mod lasting_refusals;
mod lasting_writes;
mod life_cycle;
mod load;
mod lock_paths;
mod long_runs;
mod mirrors;
mod obstacles;
mod operating;
mod outcomes;
mod partition_groups;
mod recovery;
mod released_locks;
mod schedule_clocks;
mod schedule_commands;
mod schedule_control;
mod schedule_leaders;
mod semaphores;
mod table;
mod takeover;
mod thresholds;
mod timeouts;

use std::{
    cell::RefCell, collections::BTreeMap, future::pending, ops::RangeInclusive, rc::Rc, sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use testkit::{
    executor::{Executor, Polled, Task},
    log::Log,
};

use crate::{
    base::id::NodeId,
    client::{Client, Error},
    service::{FailurePolicy, JobFailure, Lock, Service, Term},
    sim::{Builder, Cluster, Program, builder::MachineKind},
};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// The limit for a reaction that must not wait for a timer. It is more than the few round trips of
/// a handover, and less than any interval at which a recipe polls.
const PROMPT: Duration = Duration::from_millis(90);

/// Three machines, and an executor for the futures of a test. Methods take the index of a machine:
/// 0 and 1 are followers, and 2 is the first Raft leader. Virtual time passes only in `wait`,
/// `until`, `expect` and the `run` methods. A spawned task is cancelled when it is dropped, which
/// is why tests keep a `_call`. By not polling a `Polled` call, a test imitates a job that blocks
/// its thread.
struct Fleet {
    cluster: Cluster,
    /// Two followers, and then the first Raft leader.
    nodes: Vec<NodeId>,
    /// The client of each machine's current process.
    clients: Rc<RefCell<BTreeMap<NodeId, Client>>>,
    executor: Executor,
}

impl Fleet {
    fn new() -> Self {
        Self::of(Self::members())
    }

    /// Returns a builder for machines that run a `Member` instead of a plain `Host`.
    fn members() -> Builder {
        Cluster::builder().machines(MachineKind::Member)
    }

    /// Builds the cluster, and runs it until 2 s after its first election.
    fn of(builder: Builder) -> Self {
        let clients = Rc::<RefCell<BTreeMap<_, _>>>::default();
        let started = Rc::clone(&clients);
        let application = move |node| {
            let started = Rc::clone(&started);
            Program::new(async move |client| drop(started.borrow_mut().insert(node, client)))
        };
        let mut cluster = builder.break_connections().application(application).build().unwrap();
        let leader = cluster.run_until(60 * SECOND, |cluster| cluster.leader()).unwrap();
        cluster.run_for(2 * SECOND).unwrap();
        let mut nodes = cluster.nodes();
        nodes.sort_by_key(|node| *node == leader);
        Self { cluster, nodes, clients, executor: Executor::default() }
    }

    /// Returns the client of the current process on a machine.
    fn client(&self, index: usize) -> Client {
        self.clients.borrow()[&self.nodes[index]].clone()
    }

    /// Returns a new service on a machine, with a session of its own.
    fn service(&self, index: usize) -> Service {
        Service::new(self.client(index))
    }

    fn spawn<T: 'static>(&mut self, future: impl Future<Output = T> + 'static) -> Task<T> {
        self.executor.spawn(future)
    }

    /// Leads at `path` with a job that only logs its term.
    fn lead(
        &mut self,
        service: &Service,
        path: &str,
        terms: &Log<Term>,
    ) -> Task<Result<(), Error>> {
        let terms = terms.clone();
        self.spawn(service.lead(path, move |term| {
            terms.push(term);
            pending::<()>()
        }))
    }

    /// Runs until `future` completes, and returns its output.
    #[track_caller]
    fn wait<T: 'static>(&mut self, future: impl Future<Output = T> + 'static) -> T {
        let task = self.spawn(future);
        self.until(|| task.is_finished());
        task.take()
    }

    #[track_caller]
    fn run_for(&mut self, time: Duration) {
        let end = self.cluster.now() + time;
        self.run(time, |cluster| cluster.now() >= end);
    }

    /// Runs until `condition` holds, and returns the time that it took.
    #[track_caller]
    fn until(&mut self, mut condition: impl FnMut() -> bool) -> Duration {
        let start = self.cluster.now();
        self.run(120 * SECOND, |_| condition());
        self.cluster.now() - start
    }

    /// Asserts that `condition` first holds within `range` from now.
    #[track_caller]
    fn expect(&mut self, range: RangeInclusive<Duration>, condition: impl FnMut() -> bool) {
        let took = self.until(condition);
        assert!(range.contains(&took), "{took:?} is not in {range:?}");
    }

    /// Runs the cluster and the tasks until `condition` holds. Panics after `limit`.
    #[track_caller]
    fn run(&mut self, limit: Duration, mut condition: impl FnMut(&Cluster) -> bool) {
        let result = self.cluster.run_until(limit, |cluster| {
            self.executor.poll_woken();
            condition(cluster).then_some(())
        });
        if let Err(violation) = result {
            panic!("{violation}");
        }
    }

    /// Cuts all links of a machine, until the cluster is healed.
    fn isolate(&mut self, index: usize) {
        self.nodes.iter().for_each(|other| self.cluster.cut(self.nodes[index], *other));
    }

    /// Fills or frees a machine's disk. Its member notices that only at its next write.
    fn set_full(&self, index: usize, is_full: bool) {
        self.cluster.machine(self.nodes[index]).unwrap().disk.set_full(is_full);
    }

    /// Sets the error of a machine's wall clock.
    fn set_skew(&mut self, index: usize, seconds: i64) {
        let now = self.cluster.now();
        let clock = &mut self.cluster.machine_mut(self.nodes[index]).unwrap().clock;
        clock.set_wall_skew(seconds * 1_000);
        clock.advance(now);
    }

    /// Restarts a process, and waits for its application.
    fn restart(&mut self, index: usize) {
        let node = self.nodes[index];
        self.clients.borrow_mut().remove(&node);
        self.cluster.crash(node, None, 10 * MS);
        let clients = Rc::clone(&self.clients);
        self.until(|| clients.borrow().contains_key(&node));
    }

    /// Returns an image of the state of the first Raft leader.
    fn backup(&self) -> Vec<bytes::Bytes> {
        self.cluster.node(self.nodes[2]).unwrap().image().chunks().collect()
    }

    /// Replaces the whole cluster with one from `backup`.
    fn restore(&mut self, backup: &[bytes::Bytes]) {
        let now = self.cluster.now();
        self.clients.borrow_mut().clear();
        for machine in &mut self.cluster.machines {
            machine.kill(now + SECOND);
            machine.empty_disk();
        }
        // The new log has other entries at the same indexes, which the simulator's checks would
        // otherwise report.
        self.cluster.histories.may_be_several = true;
        self.cluster.machines[0].restore(backup, now).unwrap();
        let clients = Rc::clone(&self.clients);
        self.until(|| clients.borrow().len() == 3);
    }
}

/// A log of the failures of jobs.
trait FailureLog {
    /// Returns a policy that reports to this log.
    fn policy(&self) -> FailurePolicy;
}

impl FailureLog for Log<JobFailure> {
    fn policy(&self) -> FailurePolicy {
        let log = self.clone();
        FailurePolicy::restart(move |failure| log.push(failure.clone()))
    }
}

/// Runs `job` under a guard of `lock`, as an application would.
async fn run_with_guard<J: Future>(lock: Lock, job: impl FnOnce(Term) -> J) -> Result<(), Error> {
    let held = lock.acquire().await?;
    job(held.term().clone()).await;
    held.release().await
}

/// Runs `job` in each term of a candidate, and resigns when it returns while the candidate leads.
async fn run_as_candidate<J: Future>(
    service: Service,
    path: String,
    job: impl FnOnce(Term) -> J + Clone,
) -> Result<(), Error> {
    let candidate = service.join_election(path, "").await?;
    loop {
        let term = candidate.elected().await?;
        job.clone()(term.clone()).await;
        if !term.is_stopping() {
            return candidate.resign().await;
        }
    }
}

/// Returns the times that count as exactly `time`. The range allows for the requests before and
/// after the wait that is measured.
fn about(time: Duration) -> RangeInclusive<Duration> {
    time.saturating_sub(PROMPT / 2)..=time + PROMPT
}
