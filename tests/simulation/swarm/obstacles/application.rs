//! The application of every instance: one call for each kind of job, which reports what it does.
//!
//! The jobs work in short *steps*, and report each to the `Observer`. The warnings in the log and
//! the errors of the calls are reported too, because the `Observer` requires one of them to explain
//! why a job is idle for long. This file itself checks that no job runs twice at a time, and that
//! no call ends unexpectedly.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write},
    mem,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use slog::{Drain, KV, Level, Logger, Never, OwnedKVList, Record};

use super::Scenario;
use crate::{
    base::id::NodeId,
    client::{Client, Error},
    service::{FailurePolicy, Schedule, Service, Term},
    sim::{
        check::{Claim, Holders},
        clients::ClientKind,
        sleep,
    },
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Recipe {
    Leader,
    Partitions,
    AtLeastOnce,
    AtMostOnce,
    Lock,
    Semaphore,
}

/// Work that is always due, and that one instance does at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Job {
    pub(super) recipe: Recipe,
    /// The number of the partition, or 0 for the other recipes.
    partition: u32,
}

/// A message from an instance to the `Observer`.
pub(super) enum Report {
    /// The job has completed a step under its term.
    Worked(Job),
    /// A warning, or the error of a call.
    Explained(String),
    /// A guarantee is broken, for this reason.
    Violated(String),
}

/// The state that the instances share with the check.
#[derive(Default)]
pub(super) struct Shared(Mutex<State>);

#[derive(Default)]
struct State {
    reports: Vec<Report>,
    /// The term in which each job was last started.
    terms: BTreeMap<Job, (NodeId, Term)>,
    /// For each job, the check that its holders do not overlap, and that their tokens grow.
    holders: BTreeMap<Job, Holders>,
    /// The instances that must close their services.
    restarts: BTreeSet<NodeId>,
    /// The jobs whose next step fails.
    failures: BTreeSet<Job>,
}

/// One service of an instance.
#[derive(Clone)]
struct Instance {
    service: Service,
    node: NodeId,
    shared: Arc<Shared>,
}

/// A job that is in progress. It is dropped with its future, also in a crash.
struct Running<'a> {
    shared: &'a Shared,
    job: Job,
    term: &'a Term,
}

/// Reports the log records from the level of warnings on.
struct Warnings(Arc<Shared>);

/// The text of a log record, followed by its key-value pairs.
struct Line(String);

/// Runs all jobs, on one service after another.
pub(super) async fn run(client: Client, node: NodeId, scenario: Scenario, shared: Arc<Shared>) {
    // A remote client or a worker does not get the logger of its member.
    client.shared().set_logger(shared.logger());
    loop {
        let mut service = match scenario.fast_takeover {
            Some(ttl) if scenario.clients != ClientKind::Local => {
                Service::with_fast_takeover(client.clone(), ttl)
            }
            // With a local client, `Service::new` takes the fast takeover from the member's
            // configuration.
            Some(_) | None => Service::new(client.clone()),
        };
        service.set_name(name(node)).expect("it is valid");
        if scenario.has_policy {
            // The callback has nothing to do, because the failures also reach the log.
            service = service.with_failure_policy(FailurePolicy::restart(|_| {}));
        }
        let instance = Instance { service, node, shared: Arc::clone(&shared) };
        let calls = Recipe::ALL.map(|recipe| instance.keep_calling(recipe, scenario.has_policy));
        let restart = async {
            while !shared.0.lock().restarts.remove(&node) {
                sleep(&client, WORK).await;
            }
            // If this fails, the session expires instead.
            let _ = instance.service.close().await;
        };
        join(join_all(calls), restart).await;
    }
}

/// Returns the name of the instance on `node`, by which the operator drains it.
pub(super) fn name(node: NodeId) -> String {
    format!("instance-{node}")
}

impl Instance {
    /// Calls `recipe` again whenever its call ends, until the service is closed.
    async fn keep_calling(&self, recipe: Recipe, has_policy: bool) {
        let is_lock = matches!(recipe, Recipe::Lock | Recipe::Semaphore);
        loop {
            let result = self.call(recipe).await;
            let ended = format!("the call of {} on machine {}", recipe.path(), self.node);
            match result {
                Err(Error::ServiceClosed) => return,
                // The call of a lock ends with its job, which is one step.
                Ok(()) if is_lock => {}
                // No policy restarts these calls, so their error is the explanation.
                Err(error) if is_lock || !has_policy => {
                    self.shared.report(Report::Explained(format!("{ended} has failed: {error}")));
                }
                // No obstacle here is permanent, and these jobs return only on notice.
                result => {
                    self.shared.report(Report::Violated(format!("{ended} has ended: {result:?}")));
                }
            }
            sleep(self.service.client(), CALL_INTERVAL).await;
        }
    }

    async fn call(&self, recipe: Recipe) -> Result<(), Error> {
        let service = &self.service;
        let path = recipe.path();
        let instance = self.clone();
        let work = move |partition, term| instance.work(Job { recipe, partition }, term);
        let schedule = Schedule::every(SCHEDULE_INTERVAL).max_delay(SCHEDULE_INTERVAL * 5);
        match recipe {
            Recipe::Leader => service.lead_with(path, "", |term| work(0, term)).await,
            Recipe::Partitions => service.partitions(path, PARTITIONS, work).await,
            Recipe::AtLeastOnce => service.schedule(path, schedule, |_, term| work(0, term)).await,
            Recipe::AtMostOnce => {
                service.schedule(path, schedule.at_most_once(), |_, term| work(0, term)).await
            }
            Recipe::Lock => service.with_lock(path, |term| work(0, term)).await,
            Recipe::Semaphore => service.semaphore(path, 1).run(|term| work(0, term)).await,
        }
    }

    /// Does one step of work, or for a leader or a partition, steps until it gets notice.
    async fn work(self, job: Job, term: Term) {
        let _running = Running::begin(&self.shared, job, self.node, &term);
        loop {
            if self.service.sleep(WORK).await.is_err() {
                return;
            }
            let must_fail = self.shared.0.lock().failures.remove(&job);
            if must_fail {
                return term.fail("an injected failure");
            }
            self.shared.report(Report::Worked(job));
            if !matches!(job.recipe, Recipe::Leader | Recipe::Partitions) || term.is_stopping() {
                return;
            }
        }
    }
}

impl<'a> Running<'a> {
    /// Records the start of a job, and checks that its previous term is no longer held.
    fn begin(shared: &'a Shared, job: Job, node: NodeId, term: &'a Term) -> Self {
        let previous = shared.0.lock().terms.insert(job, (node, term.clone()));
        let mut rivals = Vec::new();
        if let Some((other, previous)) = previous {
            if previous.is_held() {
                rivals.push(Claim::new(name(other), previous.token()));
            }
        }
        let claim = Claim::new(name(node), term.token());
        let result = shared.0.lock().holders.entry(job).or_default().hold(&claim, &rivals);
        if let Err(why) = result {
            shared.report(Report::Violated(format!("{job:?}: {why}")));
        }
        Self { shared, job, term }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.0.lock();
        let is_latest = |(_, latest): &(NodeId, Term)| latest.token() == self.term.token();
        // A later term may already have replaced the entry.
        if state.terms.get(&self.job).is_some_and(is_latest) {
            let ended = state.terms.remove(&self.job);
            // Dropping a term may log, which takes this lock.
            drop(state);
            drop(ended);
        }
    }
}

impl Shared {
    /// Makes the instance on `node` close its service, and start another.
    pub(super) fn restart(&self, node: NodeId) {
        self.0.lock().restarts.insert(node);
    }

    /// Makes the next step of every job fail.
    pub(super) fn fail_jobs(&self) {
        self.0.lock().failures.extend(Job::all());
    }

    pub(super) fn take_reports(&self) -> Vec<Report> {
        mem::take(&mut self.0.lock().reports)
    }

    pub(super) fn logger(self: &Arc<Self>) -> Logger {
        Logger::root(Warnings(Arc::clone(self)), slog::o!())
    }

    fn report(&self, report: Report) {
        self.0.lock().reports.push(report);
    }
}

impl Recipe {
    const ALL: [Self; 6] = [
        Self::Leader,
        Self::Partitions,
        Self::AtLeastOnce,
        Self::AtMostOnce,
        Self::Lock,
        Self::Semaphore,
    ];

    /// Returns the recipe's path, below [`ROOT`]. No path is a prefix of another, because the
    /// `Observer` searches the text of an explanation for them.
    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Leader => "/app/leader",
            Self::Partitions => "/app/ingest",
            Self::AtLeastOnce => "/app/report",
            Self::AtMostOnce => "/app/mail",
            Self::Lock => "/app/lock",
            Self::Semaphore => "/app/uploads",
        }
    }
}

impl Job {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        Recipe::ALL.into_iter().flat_map(|recipe| {
            let count = if recipe == Recipe::Partitions { PARTITIONS } else { 1 };
            (0..count).map(move |partition| Self { recipe, partition })
        })
    }
}

// A logger requires these. A report is complete or absent, so a panic leaves the state intact.
impl UnwindSafe for Warnings {}
impl RefUnwindSafe for Warnings {}

impl Drain for Warnings {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        if record.level().is_at_least(Level::Warning) {
            let mut line = Line(record.msg().to_string());
            record.kv().serialize(record, &mut line).expect("a string accepts all text");
            values.serialize(record, &mut line).expect("a string accepts all text");
            self.0.report(Report::Explained(line.0));
        }
        Ok(())
    }
}

impl slog::Serializer for Line {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={value}")?)
    }
}

/// The znode that has the quota.
pub(super) const ROOT: &str = "/app";
const PARTITIONS: u32 = 3;
/// The duration of a step.
const WORK: Duration = Duration::from_millis(200);
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between two calls of one recipe.
const CALL_INTERVAL: Duration = Duration::from_secs(2);
