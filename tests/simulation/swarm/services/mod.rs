//! A workload of random `Service` calls, and its checks
//! (docs/design/testing.md, "The service workload").
//!
//! Each process makes calls (`instance`, `recipes`), and records them and their results in the
//! `log`. The `history`, also called the model, has each version of the subtree as the members
//! applied it. At the end, `calls` and `followers` compare the two.
//!
//! # Checks
//!
//! - `service writes`: An acknowledged `put` is applied, a refused one is not, and none is applied
//!   twice. A term's write is applied only while its lock exists.
//! - `service order`: The writes of a service and its terms take effect in call order.
//! - `service values`: A value disappears only through a deletion that follows its write. A
//!   deletion by a term counts only while that term's lock exists.
//! - `service reads`: `get` is linearizable, and sees the service's earlier writes.
//! - `service followers`: A follower shows versions of the model in order. None is older than the
//!   follower's start or than an acknowledged write of its process.
//! - `service registry`: A registration has a znode when it is returned, never has two, and has
//!   none after `close`.
//! - `service locks`: Tokens grow, and no job starts before the last deadline of another job that
//!   still runs under the same lock, or while the term of a candidate is held.
//! - `service terms`: A write fails with `TermLost` only if the lease ran out or the lock was lost.
//! - `service shutdown`: `close` ends the term of a leader at once, lets the term of a lock
//!   continue, and waits for running jobs.
//! - `service results`: A call fails only with its own refusal or a transient error.
//! - `answers`: At the end, every call has a result, and all followers and registrations are up to
//!   date.
//!
//! If one step of the simulation applies more changes than a member keeps for watches, the model
//! misses some. The run then counts as an undecided history.

mod calls;
mod followers;
mod history;
mod instance;
mod jobs;
mod log;
mod recipes;
mod tasks;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
    time::Duration,
};

pub(in crate::sim) use self::recipes::Recipes;
use self::{instance::ServiceUser, log::Log};
use crate::{
    base::id::NodeId,
    client::Client,
    service::Service,
    sim::{Application, Cluster, Instance, Rng},
};

/// The workload of all members in one run. Clones share their state.
#[derive(Clone)]
pub(in crate::sim) struct Workload {
    log: Rc<RefCell<Log>>,
    /// The latest process on each machine, for as long as it runs.
    users: Rc<RefCell<BTreeMap<NodeId, Weak<RefCell<ServiceUser>>>>>,
}

/// The conditions of a run, which decide what the checks may demand.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Options {
    /// The mean time between two actions of one process.
    pub(in crate::sim) pace: Duration,
    /// The TTL of most services.
    pub(in crate::sim) short_ttl: Duration,
    /// The TTL, below the cluster's usual minimum, that half of those services have instead. `None`
    /// unless the members allow such a fast takeover.
    pub(in crate::sim) fast_takeover: Option<Duration>,
    /// Whether the leader and all sessions of running processes survive, so that no call may fail
    /// with a transient error.
    pub(in crate::sim) is_reliable: bool,
    /// Whether the processes are remote clients.
    pub(in crate::sim) is_remote: bool,
    /// The size of a value that is too large for a znode.
    pub(in crate::sim) oversized_bytes: usize,
    /// The recipes that this run uses.
    pub(in crate::sim) recipes: Recipes,
}

/// A violated guarantee.
#[derive(Clone, Debug)]
pub(in crate::sim) struct Failure {
    pub(in crate::sim) check: &'static str,
    pub(in crate::sim) message: String,
}

/// The amount of work that a run has checked.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Summary {
    /// The calls whose result was read.
    pub(in crate::sim) answered: u64,
    /// The jobs that ran under a lock or leadership.
    pub(in crate::sim) jobs: u64,
    /// The results and jobs of recipes that were checked.
    pub(in crate::sim) recipes: u64,
    /// Whether the history had no gap, so that results could be compared with it. A gap arises if
    /// one step applies more changes than a member retains.
    pub(in crate::sim) is_decided: bool,
}

impl Workload {
    pub(in crate::sim) fn new(options: Options) -> Self {
        Self { log: Rc::new(RefCell::new(Log::new(options))), users: Rc::default() }
    }

    pub(in crate::sim) fn options(&self) -> Options {
        self.log.borrow().options
    }

    /// Returns the application for a process that is starting on `node`.
    pub(in crate::sim) fn application(&self, node: NodeId) -> impl Application + use<> {
        let user = Rc::new(RefCell::new(ServiceUser::new(node, Rc::clone(&self.log))));
        self.users.borrow_mut().insert(node, Rc::downgrade(&user));
        Process(user)
    }

    /// Records the newly applied changes. Must be called after every step of the cluster.
    pub(in crate::sim) fn observe(&self, cluster: &Cluster) -> Result<(), Failure> {
        let mut log = self.log.borrow_mut();
        log.history.record(cluster);
        let of_recipes = log.recipes.lock().failure.take();
        log.failure.take().or(of_recipes).map_or(Ok(()), Err)
    }

    /// Stops making calls, and lets all jobs return.
    pub(in crate::sim) fn stop(&self) {
        self.log.borrow_mut().is_stopping = true;
    }

    /// Describes a call, follower or registration on `node` that has not settled since the stop.
    pub(in crate::sim) fn unsettled(&self, node: NodeId) -> Option<String> {
        let user = self.users.borrow().get(&node)?.upgrade()?;
        user.borrow().unsettled()
    }

    /// Compares all results and followed values with the history. `settled` lists the members
    /// whose processes have completed all their calls.
    pub(in crate::sim) fn check(&self, settled: &[NodeId]) -> Result<Summary, Failure> {
        let log = self.log.borrow();
        let is_decided = log.history.is_complete();
        if is_decided {
            let users = self.users.borrow();
            let settled = settled.iter().filter_map(|node| users.get(node)?.upgrade());
            let settled: Vec<_> = settled.map(|user| user.borrow().process()).collect();
            // For each write, this has the earliest version of the history that can include it.
            let positions = calls::check(&log, &settled)?;
            followers::check(&log, &positions)?;
        }
        let answered = log.calls.iter().filter(|call| call.answer.is_some()).count() as u64;
        let recipes = log.recipes.lock().checked;
        Ok(Summary { answered, jobs: log.jobs.started(), recipes, is_decided })
    }
}

impl Options {
    /// Returns a new service with `short_ttl`, or in half of the cases with the TTL of
    /// `fast_takeover` if there is one.
    fn service(self, client: &Client, rng: &mut Rng) -> Service {
        match self.fast_takeover.filter(|_| rng.chance(500_000)) {
            Some(ttl) => Service::with_fast_takeover(client.clone(), ttl),
            None => Service::with_ttl(client.clone(), self.short_ttl),
        }
    }
}

impl Failure {
    fn new(check: &'static str, message: String) -> Self {
        Self { check, message }
    }
}

/// The owner of a [`ServiceUser`], which is dropped when its process dies.
struct Process(Rc<RefCell<ServiceUser>>);

impl Application for Process {
    fn poll(&mut self, at: &mut Instance<'_>) {
        self.0.borrow_mut().poll(at);
    }
}

/// The subtree that the workload uses.
const ROOT: &str = "/services";
/// The parent of all registrations.
const REGISTRY: &str = "/services/registry";
