//! An instance with one call, whose job runs until the test ends it.

use super::*;
use crate::sys::task::{Notify, Until};

pub(super) struct Instance {
    pub(super) service: Service,
    pub(super) job: Job,
    /// Whether the instance makes a new call whenever it has none, as an application that restarts
    /// its work would.
    pub(super) is_wanted: bool,
    /// Whether the job blocks its thread, so that the call is not polled.
    pub(super) is_blocked: bool,
    make_call: Call,
    call: Option<Polled<'static, Result<(), Error>>>,
    /// A call that has ended is made again only after a second.
    next_call_at: Duration,
}

/// The job of an instance. Clones refer to the same state.
#[derive(Clone, Default)]
pub(super) struct Job {
    state: Arc<Mutex<JobState>>,
    /// Wakes the job when it gets an order.
    ordered: Notify,
}

#[derive(Default)]
struct JobState {
    /// The term of the job that is running.
    running: Option<Term>,
    /// The order that the job has not yet carried out.
    order: Option<Order>,
    /// The tokens of the terms that have begun since the test last looked.
    tokens: Vec<Zxid>,
}

/// The way in which the test ends a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Order {
    Return,
    Fail,
}

/// Marks a job as running until it is dropped.
struct Running(Job);

impl Instance {
    pub(super) fn new(client: Client, name: &str, make_call: Call) -> Self {
        // A failed job is restarted, and the closure ignores the report of its failure. A scheduled
        // run that lasts for `RUN_TIMEOUT` is ended.
        let policy = FailurePolicy::restart(|_| {}).run_timeout(RUN_TIMEOUT);
        let service = Service::with_ttl(client, TTL).with_failure_policy(policy);
        service.set_name(name).unwrap();
        Self {
            service,
            job: Job::default(),
            is_wanted: false,
            is_blocked: false,
            make_call,
            call: None,
            next_call_at: Duration::ZERO,
        }
    }

    /// Makes or polls the call. Returns its error if it has ended with one.
    pub(super) fn poll(&mut self, now: Duration) -> Option<Error> {
        if self.call.is_none() && self.is_wanted && now >= self.next_call_at {
            self.call = Some(Polled::new((self.make_call)(&self.service, self.job.clone())));
        }
        if self.is_blocked {
            return None;
        }
        let result = self.call.as_mut()?.try_finish()?;
        self.call = None;
        self.next_call_at = now + SECOND;
        result.err()
    }

    /// Drops the future of the call.
    pub(super) fn cancel(&mut self) {
        self.is_wanted = false;
        self.call = None;
    }

    pub(super) fn has_call(&self) -> bool {
        self.call.is_some()
    }

    /// Returns the term of the job, if it runs and may act.
    pub(super) fn term(&self) -> Option<Term> {
        self.job.state.lock().running.clone().filter(Term::is_held)
    }
}

impl Job {
    /// Runs until it gets an order or a notice.
    pub(super) async fn run(self, term: Term) {
        let _running = Running::begin(&self, &term);
        let ordered = self.ordered.wait_for(|| self.state.lock().order.take());
        if ordered.until(term.stopping()).await == Ok(Order::Fail) {
            term.fail("no database");
        }
    }

    /// Orders the running job to end, or else the next one. `None` withdraws an order that no job
    /// has taken.
    pub(super) fn order(&self, order: Option<Order>) {
        self.state.lock().order = order;
        self.ordered.notify_all();
    }

    pub(super) fn take_tokens(&self) -> Vec<Zxid> {
        std::mem::take(&mut self.state.lock().tokens)
    }
}

impl Running {
    fn begin(job: &Job, term: &Term) -> Self {
        let mut state = job.state.lock();
        assert!(state.running.replace(term.clone()).is_none(), "an instance runs its job twice");
        state.tokens.push(term.token());
        Self(job.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.state.lock().running = None;
    }
}
