//! Jobs under locks and leaderships, and the check that they exclude each other.
//!
//! A job does nothing but take time. It may assume that it holds its lock until the last deadline
//! that its term has reported, even if it is blocked and no longer polled. No other job may start
//! on the same path until then, and each new job must have a higher token.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    rc::{Rc, Weak},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;

use super::log::{CallId, Log, ProcessId, ServiceId};
use crate::{
    base::path::Path,
    client::{Client, Error, LeaseState},
    service::{Service, Term},
    sim::check::{Claim, Holders},
    sys::task::Until,
};

/// The jobs of all processes.
#[derive(Default)]
pub(super) struct Jobs {
    /// The runs that have started. Each is dropped when it ends.
    running: Vec<Weak<Job>>,
    /// The checker of exclusion and of the tokens, for each lock or election.
    holders: BTreeMap<Path, Holders>,
    /// The number of jobs so far, for the report.
    started: u64,
}

/// One run of a job. It exists until the job's future returns or is dropped.
pub(super) struct Job {
    pub(super) plan: Rc<Plan>,
    pub(super) term: Term,
    /// The last deadline that the term has reported, on the clock of the job's process.
    deadline: Cell<Duration>,
}

/// The behavior of the job of one call.
pub(super) struct Plan {
    pub(super) call: CallId,
    pub(super) process: ProcessId,
    pub(super) service: ServiceId,
    pub(super) client: Client,
    pub(super) path: Path,
    /// The time that each run of the job takes.
    pub(super) duration: Duration,
    /// For blocking work, the time until which the call's future is not polled.
    pub(super) blocks_until: Option<Rc<Cell<Duration>>>,
    /// Whether the service is closed as soon as the job runs.
    pub(super) closes_service: bool,
    pub(super) form: Form,
    /// Whether the last run has returned.
    pub(super) has_returned: Cell<bool>,
}

/// The way in which a call holds its claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    WithLock,
    /// A `HeldLock`, which the call releases or drops after its job.
    Guard {
        is_released: bool,
    },
    Lead,
    Candidate,
}

impl Form {
    pub(super) fn is_election(self) -> bool {
        matches!(self, Self::Lead | Self::Candidate)
    }
}

impl Plan {
    /// Makes the call, and runs its job.
    pub(super) async fn run(
        self: &Rc<Self>,
        service: &Service,
        log: &Rc<RefCell<Log>>,
    ) -> Result<(), Error> {
        let job = |term| Job::start(log, self, term);
        match self.form {
            Form::WithLock => service.with_lock(&self.path, job).await,
            Form::Lead => service.lead(&self.path, job).await,
            Form::Guard { is_released } => {
                let held = service.lock(&self.path).acquire().await?;
                // Nothing stops this job when its term ends.
                job(held.term().clone()).await;
                if is_released { held.release().await } else { Ok(()) }
            }
            Form::Candidate => {
                let candidate = service.join_election(&self.path, Bytes::new()).await?;
                loop {
                    let term = candidate.elected().await?;
                    let stopping = term.stopping();
                    // If the term stops first, the job is dropped and runs again in the next term.
                    if job(term).until(stopping).await.is_ok() {
                        return candidate.resign().await;
                    }
                }
            }
        }
    }
}

impl Jobs {
    pub(super) fn running(&self) -> impl Iterator<Item = Rc<Job>> {
        self.running.iter().filter_map(Weak::upgrade)
    }

    pub(super) fn started(&self) -> u64 {
        self.started
    }

    /// Adds a job that is starting. Returns a description of the conflict, if there is one.
    fn add(&mut self, job: &Rc<Job>) -> Option<String> {
        let path = &job.plan.path;
        let rivals = self.running().filter(|other| other.plan.path == *path && other.may_work());
        let rivals: Vec<Claim> = rivals.map(|rival| rival.claim()).collect();
        self.running.retain(|job| job.strong_count() > 0);
        self.running.push(Rc::downgrade(job));
        self.started += 1;
        let holders = self.holders.entry(path.clone()).or_default();
        let why = holders.acquire(&job.claim(), &rivals).err()?;
        Some(format!("got {path}: {why}"))
    }
}

impl Job {
    /// Starts a run, and returns its future.
    fn start(
        log: &Rc<RefCell<Log>>,
        plan: &Rc<Plan>,
        term: Term,
    ) -> impl Future<Output = ()> + use<> {
        let job = Rc::new(Self { plan: Rc::clone(plan), term, deadline: Cell::default() });
        job.check_term();
        let conflict = log.borrow_mut().jobs.add(&job);
        if let Some(conflict) = conflict {
            let message = format!("{} {conflict}", log.borrow().calls[plan.call.0]);
            log.borrow_mut().fail("service locks", message);
        }
        let end = plan.client.now() + plan.duration;
        plan.has_returned.set(false);
        if let Some(blocks_until) = &plan.blocks_until {
            blocks_until.set(end);
        }
        let log = Rc::clone(log);
        poll_fn(move |cx| {
            if job.plan.client.now() >= end || log.borrow().is_stopping {
                job.plan.has_returned.set(true);
                return Poll::Ready(());
            }
            // No timer wakes this job, so it asks to be polled again.
            cx.waker().wake_by_ref();
            Poll::Pending
        })
    }

    /// Reads the state of the term, as a job does before each step.
    pub(super) fn check_term(&self) {
        if let LeaseState::Held { until } = self.term.state() {
            self.deadline.set(until);
        }
    }

    /// Describes this run for the checker.
    fn claim(&self) -> Claim {
        let left = self.deadline.get().saturating_sub(self.plan.client.now());
        Claim::new(format!("call {} with {left:?} left", self.plan.call.0), self.term.token())
    }

    /// Returns whether the job is entitled to assume that it holds its lock.
    fn may_work(&self) -> bool {
        if self.plan.form == Form::Candidate {
            // A candidate promises no deadline, because it steps down without waiting for its job.
            return self.term.is_held();
        }
        self.term.is_held() || self.plan.client.now() < self.deadline.get()
    }
}
