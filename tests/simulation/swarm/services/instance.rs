//! The random calls of one process. They use only the public API of [`Service`].
//!
//! A `Caller` makes bursts of reads and writes, runs jobs, follows values, registers itself, and
//! sometimes closes or drops its service. It records each call in the `Log`, with the result that
//! it expects. The paths are in *items*, the subtrees `ROOT/N`, of which a new one comes into use
//! every `ITEM_INTERVAL`.
//!
//! The expected result is the one that a call must have if no fault interferes.

use std::{
    cell::{Cell, RefCell},
    future::pending,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, TryFutureExt as _};

use super::{
    Options, REGISTRY, ROOT,
    calls::registered,
    followers::{Reader, Target},
    jobs::{Form, Job, Plan},
    log::{CallId, Expect, Log, ProcessId, Request, ServiceId, ServiceLog},
    recipes::RecipeUser,
    tasks::{Schedule, Tasks},
};
use crate::{
    base::{id::NodeId, op::ChildRange, path::Path},
    client::{Client, Error, LeaseState},
    service::{Service, Term},
    sim::{Instance, Rng},
};

/// The workload of one process: its basic calls, and those of the recipes.
pub(super) struct ServiceUser {
    log: Rc<RefCell<Log>>,
    process: ProcessId,
    /// `None` before the first poll.
    caller: Option<Caller>,
    recipes: Option<RecipeUser>,
}

/// The basic calls of one process, on one service after another.
struct Caller {
    log: Rc<RefCell<Log>>,
    process: ProcessId,
    client: Client,
    rng: Rng,
    service: Service,
    service_id: ServiceId,
    /// The time of the next random action, on the clock of `client`.
    next_action: Duration,
    /// The term of the newest job, which is also used after that job has ended.
    last_term: Option<KeptTerm>,
    requests: Tasks,
    jobs: Tasks,
    registrations: Tasks,
    followers: Tasks,
}

/// A term, with the service and the job that it belongs to.
#[derive(Clone)]
struct KeptTerm {
    term: Term,
    service: ServiceId,
    job: Weak<Job>,
    /// The way in which the job's call holds its claim.
    form: Form,
}

impl ServiceUser {
    pub(super) fn new(node: NodeId, log: Rc<RefCell<Log>>) -> Self {
        let process = log.borrow_mut().add_process(node);
        Self { log, process, caller: None, recipes: None }
    }

    pub(super) fn process(&self) -> ProcessId {
        self.process
    }

    pub(super) fn poll(&mut self, at: &mut Instance<'_>) {
        self.caller.get_or_insert_with(|| Caller::new(&self.log, self.process, at)).poll();
        let log = self.log.borrow();
        let start = || RecipeUser::new(at, log.options, Arc::clone(&log.recipes));
        self.recipes.get_or_insert_with(start).poll(log.is_stopping);
    }

    /// Describes a call without a result, or a follower or registration that is not up to date.
    pub(super) fn unsettled(&self) -> Option<String> {
        let caller = self.caller.as_ref()?;
        let log = self.log.borrow();
        let tasks = [&caller.requests, &caller.jobs, &caller.registrations, &caller.followers];
        let mut calls = tasks.into_iter().flat_map(Tasks::calls).map(|id| &log.calls[id.0]);
        if let Some(call) = calls.find(|call| call.answer.is_none()) {
            return Some(format!("{call} has no result"));
        }
        if let Some(unsettled) = self.recipes.as_ref().and_then(RecipeUser::unsettled) {
            return Some(unsettled);
        }
        // The remaining checks compare with `history`, the log's list of the tree's states, which
        // is useless if it has missed a transaction.
        if !log.history.is_complete() {
            return None;
        }
        let latest = log.history.latest();
        let is_read = |call| caller.followers.calls().any(|id| id == call);
        if let Some(stale) =
            log.followers.iter().find(|follower| is_read(follower.call) && !follower.shows(latest))
        {
            return Some(format!("{} does not show the newest state", log.calls[stale.call.0]));
        }
        let services = log.services.iter().filter(|service| service.process == self.process);
        let calls = services.flat_map(|service| &service.calls).map(|id| &log.calls[id.0]);
        calls.filter(|call| matches!(call.request, Request::Register)).find_map(|call| {
            let is_kept = caller.registrations.calls().any(|id| id == call.id);
            let expected = usize::from(is_kept && !log.services[call.service.0].is_closed);
            let found = registered(latest, call.id);
            (found != expected).then(|| format!("{call} has {found} znodes instead of {expected}"))
        })
    }
}

impl Caller {
    fn new(log: &Rc<RefCell<Log>>, process: ProcessId, at: &mut Instance<'_>) -> Self {
        let mut rng = Rng::new(at.rng.next());
        let options = log.borrow().options;
        let mut caller = Self {
            log: Rc::clone(log),
            process,
            client: at.client.clone(),
            service: new_service(at.client, options, &mut rng),
            service_id: log.borrow_mut().add_service(process),
            rng,
            next_action: Duration::ZERO,
            last_term: None,
            requests: Tasks::default(),
            jobs: Tasks::default(),
            registrations: Tasks::default(),
            followers: Tasks::default(),
        };
        // Followers that start with the process meet a member that has not caught up, and whose own
        // tree is empty or old.
        caller.follow();
        caller.follow();
        caller
    }

    fn poll(&mut self) {
        let now = self.client.now();
        let is_stopping = self.log.borrow().is_stopping;
        let acknowledged = self.acknowledged();
        self.requests.run(now, is_stopping);
        // A follower must show an acknowledged write at once, so its reader looks again now.
        if self.acknowledged() > acknowledged {
            self.followers.wake_all();
        }
        self.followers.run(now, is_stopping);
        self.registrations.run(now, is_stopping);
        self.jobs.run(now, is_stopping);
        if is_stopping {
            return;
        }
        for job in self.running_jobs() {
            job.check_term();
            if job.plan.closes_service && job.plan.service == self.service_id {
                self.close();
            }
        }
        if now >= self.next_action {
            self.act();
            self.next_action = now + self.rng.exponential(self.log.borrow().options.pace);
        }
    }

    fn act(&mut self) {
        match self.rng.below(100) {
            0..50 => self.burst(),
            50..75 => self.start_job(),
            75..88 => self.follow(),
            88..96 => self.register(),
            96..98 => self.close(),
            _ => {
                // The writes of a dropped service must still be carried out.
                self.burst();
                self.replace_service();
            }
        }
    }

    /// Makes several calls without waiting, most of them on one path.
    fn burst(&mut self) {
        let mut path = self.value_path();
        for _ in 0..=self.rng.below(BURST_MAX) {
            if self.requests.len() >= REQUESTS_MAX {
                return;
            }
            if self.rng.chance(300_000) {
                path = self.value_path();
            }
            match self.rng.below(100) {
                0..35 => self.put(&path),
                35..55 => self.delete(&path),
                55..75 => self.get(&path),
                75..93 => self.write_through_term(&path),
                _ => self.write_invalid(&path),
            }
        }
    }

    fn put(&mut self, path: &Path) {
        let call = self.add_write(Request::Put { path: path.clone(), token: None });
        let result = self.service.clone().put(path, call.data());
        self.consume(call, result, |()| None);
    }

    fn delete(&mut self, path: &Path) {
        let call = self.add_write(Request::Delete { path: path.clone(), token: None });
        let result = self.service.delete(path);
        self.consume(call, result, |()| None);
    }

    fn get(&mut self, path: &Path) {
        let call = self.add_call(Request::Get(path.clone()), Expect::Success);
        let result = self.service.get(path);
        self.consume(call, result, |value| value);
    }

    /// Makes a write that must be refused, for its relative path or for its size.
    fn write_invalid(&mut self, path: &Path) {
        let call = self.add_call(Request::Invalid, Expect::Refusal);
        let result = match self.rng.below(2) {
            0 => self.service.put("relative", call.data()),
            _ => self.service.put(path, vec![0; self.log.borrow().options.oversized_bytes]),
        };
        self.consume(call, result, |()| None);
    }

    /// Makes a write that is fenced by the term of a running job, or of one that has ended.
    fn write_through_term(&mut self, path: &Path) {
        if let Some(job) = self.running_jobs().pop() {
            let term = job.term.clone();
            let service = job.plan.service;
            let form = job.plan.form;
            self.last_term = Some(KeptTerm { term, service, job: Rc::downgrade(&job), form });
        }
        let Some(KeptTerm { term, service, job, form }) = self.last_term.clone() else { return };
        let state = term.state();
        let expect = match state {
            // The term of a job that has ended must refuse writes. The exception is a candidate,
            // whose term the host ends, possibly a turn after the job.
            _ if job.strong_count() == 0 && form != Form::Candidate => Expect::Refusal,
            LeaseState::Held { .. } => Expect::Success,
            _ => Expect::Either,
        };
        let token = Some(term.token());
        let deletes = self.rng.chance(300_000);
        let request = if deletes {
            Request::Delete { path: path.clone(), token }
        } else {
            Request::Put { path: path.clone(), token }
        };
        let call = self.log.borrow_mut().add_call(service, request, expect);
        let result = if !deletes {
            term.put(path, call.data()).boxed()
        } else if path.name() == "value" {
            // The znode `value` has no children, and no other name has that prefix, so this range
            // deletes the same as `delete`.
            let range = ChildRange::of(path.parent().expect("it is in an item")).prefix("value");
            term.delete_in_steps(range).map_ok(drop).boxed()
        } else {
            term.delete(path).boxed()
        };
        let log = Rc::clone(&self.log);
        let client = self.client.clone();
        let checked = async move {
            let result = result.await;
            // `TermLost` is wrong only if the term was held throughout. A lease that ran out may
            // have been renewed since, so the deadline from before the call must not have passed
            // either.
            let was_held = matches!(state, LeaseState::Held { until } if client.now() < until);
            match &result {
                Err(error @ Error::TermLost { .. }) if was_held && term.is_held() => {
                    let call = log.borrow().calls[call.0].to_string();
                    let message = format!("{call} failed while its term is held: {error:?}");
                    log.borrow_mut().fail("service terms", message);
                }
                _ => {}
            }
            result
        };
        self.consume(call, checked, |()| None);
    }

    /// Reads the result of a call at once, late or never. `value` extracts the data that the log
    /// keeps of a success.
    fn consume<T: 'static>(
        &mut self,
        call: CallId,
        result: impl Future<Output = Result<T, Error>> + 'static,
        value: fn(T) -> Option<Bytes>,
    ) {
        let mut schedule = Schedule::default();
        match self.rng.below(10) {
            // The future is dropped without a poll.
            0 => return,
            1 => schedule.cancel_at = Some(self.within(Duration::from_millis(2))),
            2 | 3 => schedule.paused_until.set(self.within(Duration::from_secs(1))),
            _ => {}
        }
        let log = Rc::clone(&self.log);
        self.requests.spawn(call, schedule, async move {
            let result = result.await;
            log.borrow_mut().answer(call, result.map(value));
        });
    }

    fn start_job(&mut self) {
        if self.jobs.len() >= JOBS_MAX {
            return;
        }
        let form = match self.rng.below(100) {
            0..40 => Form::WithLock,
            40..70 => Form::Guard { is_released: self.rng.chance(500_000) },
            70..88 => Form::Lead,
            _ => Form::Candidate,
        };
        let path = self.item_path(if form.is_election() { "/leader" } else { "/lock" });
        // A guard must keep its lock even if its service is closed. That is the hardest case for
        // it, and so is drawn more often.
        let closing_ppm = if matches!(form, Form::Guard { .. }) { 160_000 } else { 80_000 };
        let closes_service = self.rng.chance(closing_ppm);
        // A job that blocks its thread keeps its call from being polled.
        let blocks = self.rng.chance(if closes_service { 800_000 } else { 200_000 });
        // A job that closes its service often outlasts the time for which `close` waits.
        let longest = if closes_service { 3 * JOB_GRACE } else { Duration::from_millis(600) };
        let cancel_at = self.rng.chance(400_000).then(|| self.within(Duration::from_millis(300)));
        let schedule = Schedule { cancel_at, ..Schedule::default() };
        let call = self.add_write(Request::Job);
        let plan = Rc::new(Plan {
            call,
            process: self.process,
            service: self.service_id,
            client: self.client.clone(),
            path,
            duration: self.rng.between(Duration::ZERO, longest),
            blocks_until: blocks.then(|| Rc::clone(&schedule.paused_until)),
            closes_service,
            form,
            has_returned: Cell::new(false),
        });
        let log = Rc::clone(&self.log);
        let service = self.service.clone();
        self.jobs.spawn(call, schedule, async move {
            let result = plan.run(&service, &log).await;
            let mut log = log.borrow_mut();
            if result.is_ok() && !plan.has_returned.get() {
                let message = format!("{} succeeded before its job returned", log.calls[call.0]);
                log.fail("service locks", message);
            }
            log.answer(call, result.map(|()| None));
        });
    }

    fn follow(&mut self) {
        if self.followers.len() >= FOLLOWERS_MAX {
            return;
        }
        // `Living` follows the list of the instances that are registered at `REGISTRY`.
        let target = match self.rng.below(8) {
            0..4 => Target::Value(self.value_path()),
            4 | 5 => Target::Tree(self.item_path("")),
            6 => Target::Tree(ROOT.parse().expect("valid")),
            _ => Target::Living,
        };
        let schedule = self.schedule_of_handle();
        let call = self.add_call(Request::Follow, Expect::Success);
        // A reader that keeps each value until the next prevents the follower from updating it in
        // place.
        let keeps_values = self.rng.chance(500_000);
        let reader = Reader::start(&self.log, &self.service, call, target, keeps_values);
        self.followers.spawn(call, schedule, reader);
    }

    fn register(&mut self) {
        if self.registrations.len() >= REGISTRATIONS_MAX {
            return;
        }
        let schedule = self.schedule_of_handle();
        let call = self.add_write(Request::Register);
        let result = self.service.register(REGISTRY, call.data());
        let log = Rc::clone(&self.log);
        self.registrations.spawn(call, schedule, async move {
            let result = result.await;
            log.borrow_mut().answer(call, result.as_ref().map(|_| None).map_err(Clone::clone));
            if result.is_ok() {
                // Keep the registration until its task is cancelled.
                pending::<()>().await;
            }
        });
    }

    /// Closes the service, makes some more calls on it, and replaces it.
    fn close(&mut self) {
        self.burst();
        let service = self.service_id;
        let mut jobs = self.running_jobs();
        jobs.retain(|job| job.plan.service == service);
        let call = self.add_call(Request::Close { had_jobs: !jobs.is_empty() }, Expect::Success);
        // A closing service goes on working while the job of a lock runs, so later calls may still
        // succeed.
        let is_draining = jobs.iter().any(|job| !job.plan.form.is_election());
        jobs.retain(|job| job.term.is_held());
        let result = self.service.close();
        self.log.borrow_mut().services[service.0].is_closed = true;
        self.log.borrow_mut().services[service.0].is_draining = is_draining;
        // `close` must end the term of an election at once, and leave that of a lock. The jobs of
        // `lead` never look at their notice, and a candidate gets none.
        if let Some(job) = jobs.iter().find(|job| job.term.is_held() == job.plan.form.is_election())
        {
            let state = if job.plan.form.is_election() { "is held" } else { "has ended" };
            let message = format!("the term of call {} {state} at close", job.plan.call.0);
            self.log.borrow_mut().fail("service shutdown", message);
        }
        let grace_end = self.client.now() + JOB_GRACE;
        let client = self.client.clone();
        let log = Rc::clone(&self.log);
        let checked = async move {
            let result = result.await;
            let mut log = log.borrow_mut();
            // `close` does not wait for the work of a candidate, which the service does not run.
            let is_awaited = |plan: &Plan| plan.service == service && plan.form != Form::Candidate;
            let has_job = log.jobs.running().any(|job| is_awaited(&job.plan));
            if has_job && client.now() < grace_end {
                let message = format!("{} did not wait for a running job", log.calls[call.0]);
                log.fail("service shutdown", message);
            }
            result
        };
        self.consume(call, checked, |()| None);
        self.burst();
        self.replace_service();
    }

    /// Drops the service, and continues with a new one.
    fn replace_service(&mut self) {
        let options = self.log.borrow().options;
        self.service = new_service(&self.client, options, &mut self.rng);
        self.service_id = self.log.borrow_mut().add_service(self.process);
    }

    /// Returns the schedule of a follower or registration: kept for a while, or cancelled early.
    fn schedule_of_handle(&mut self) -> Schedule {
        let is_cancelled = self.rng.chance(150_000);
        let longest = if is_cancelled { Duration::from_millis(2) } else { 2 * ITEM_INTERVAL };
        let schedule = Schedule { cancel_at: Some(self.within(longest)), ..Schedule::default() };
        if self.rng.chance(200_000) {
            schedule.paused_until.set(self.within(longest / 2));
        }
        schedule
    }

    /// Returns a path above, at or below a lock, so that values and the containers of locks meet. A
    /// suffix that is listed twice is twice as likely.
    fn value_path(&mut self) -> Path {
        let suffixes = ["", "", "/lock", "/lock", "/lock/value", "/leader", "/value"];
        let suffix = self.rng.pick(&suffixes).expect("not empty");
        self.item_path(suffix)
    }

    /// Returns a path in one of the two newest items. A new item has no znodes, so a lock may be
    /// the first to create them, and an old one is left alone until its containers are reaped.
    fn item_path(&mut self, suffix: &str) -> Path {
        let time = self.log.borrow().history.now().time;
        let item = time.as_secs() / ITEM_INTERVAL.as_secs() + self.rng.below(2);
        format!("{ROOT}/{item}{suffix}").parse().expect("valid")
    }

    /// Returns a random time between now and `longest` from now.
    fn within(&mut self, longest: Duration) -> Duration {
        self.client.now() + self.rng.between(Duration::ZERO, longest)
    }

    fn add_call(&self, request: Request, expect: Expect) -> CallId {
        self.log.borrow_mut().add_call(self.service_id, request, expect)
    }

    /// Records a call that a closed service must refuse, unless it still waits for a job.
    fn add_write(&self, request: Request) -> CallId {
        let expect = match self.log.borrow().services[self.service_id.0] {
            ServiceLog { is_draining: true, .. } => Expect::Either,
            ServiceLog { is_closed: true, .. } => Expect::Refusal,
            _ => Expect::Success,
        };
        self.add_call(request, expect)
    }

    fn running_jobs(&self) -> Vec<Rc<Job>> {
        self.log.borrow().jobs.running().filter(|job| job.plan.process == self.process).collect()
    }

    /// Returns the number of writes that this process knows to be acknowledged.
    fn acknowledged(&self) -> usize {
        self.log.borrow().processes[self.process.0].acknowledged.len()
    }
}

/// Returns a service with `LONG_TTL` in one case of four, and otherwise one with the short TTL of
/// the run.
fn new_service(client: &Client, options: Options, rng: &mut Rng) -> Service {
    if rng.chance(250_000) {
        Service::with_ttl(client.clone(), LONG_TTL)
    } else {
        options.service(client, rng)
    }
}

/// The time that `Service::close` waits for jobs, according to its documentation.
const JOB_GRACE: Duration = Duration::from_secs(5);
/// Longer than [`JOB_GRACE`], so that a job's deadline can outlast the shutdown's wait.
const LONG_TTL: Duration = Duration::from_secs(8);
/// The time between two new items.
const ITEM_INTERVAL: Duration = Duration::from_secs(3);
/// The highest number of calls in a burst.
const BURST_MAX: u64 = 6;
/// This and the following limits are on the tasks that a process has at a time.
const REQUESTS_MAX: usize = 24;
const JOBS_MAX: usize = 3;
const FOLLOWERS_MAX: usize = 4;
const REGISTRATIONS_MAX: usize = 2;
