//! The application that uses every recipe on each machine, and its observations.
//!
//! Each process campaigns for a leadership, runs a schedule and its share of the partitions, and
//! takes a lock and a semaphore's permit in a loop. That loop is called the *worker* here. The
//! parent module checks from `Observed` that all of this work goes on.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    future::{pending, poll_fn},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::{Duration, SystemTime},
};

use futures_lite::future::or;
use futures_util::{StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;

use crate::{
    base::{
        id::Zxid,
        op::{Op, Txn},
        path::Path,
    },
    client::{Client, Error, LeaseState},
    service::{Schedule, Service, Term},
    sys::task::Until,
};

/// The calls of one process. They are polled only after a wake-up.
pub(super) struct Application {
    caller: Caller,
    calls: FuturesUnordered<LocalBoxFuture<'static, ()>>,
    woken: Arc<Flag>,
}

/// The settings of all applications.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    /// The TTL of each service's session.
    pub(super) ttl: Duration,
    /// The interval of the schedule.
    pub(super) interval: Duration,
    pub(super) partitions: u32,
}

/// The observations of all applications. Machines are given by their index.
#[derive(Default)]
pub(super) struct Observed {
    /// The time on the world's clock, which the check updates at each step.
    pub(super) now: Duration,
    /// The time of the last fenced write of a leader on each machine.
    pub(super) led_at: BTreeMap<usize, Duration>,
    /// The due time of the last scheduled run on each machine, on the world's clock.
    pub(super) ran_for: BTreeMap<usize, Duration>,
    /// The last time at which each machine had got both the lock and a semaphore permit.
    pub(super) worked_at: BTreeMap<usize, Duration>,
    /// The machine and the token of the running job of each partition.
    pub(super) owners: BTreeMap<u32, (usize, Zxid)>,
    /// The number of calls of each kind that should complete, and have not.
    pub(super) awaited: BTreeMap<&'static str, usize>,
    /// Whether the job of `block_through_outage` has got its lock.
    pub(super) is_blocking: bool,
    /// The due times of the runs of an at-most-once schedule.
    pub(super) billed: BTreeSet<SystemTime>,
    /// The first violation that an application has seen.
    pub(super) failure: Option<String>,
}

/// A handle for the calls of one process.
#[derive(Clone)]
pub(super) struct Caller {
    /// The index of the machine.
    at: usize,
    pub(super) service: Service,
    observed: Arc<Mutex<Observed>>,
}

/// A waker that only records that it was woken.
struct Flag(AtomicBool);

/// A guard that removes the entry of a partition from [`Observed::owners`] when its job ends.
struct Owner {
    caller: Caller,
    partition: u32,
    token: Zxid,
}

impl Application {
    /// Starts the calls that run for as long as the process does.
    pub(super) fn start(
        at: usize,
        client: Client,
        settings: Settings,
        observed: &Arc<Mutex<Observed>>,
    ) -> Self {
        let service = Service::with_ttl(client, settings.ttl);
        let caller = Caller { at, service, observed: Arc::clone(observed) };
        let woken = Arc::new(Flag(AtomicBool::new(true)));
        let mut application = Self { caller, calls: FuturesUnordered::new(), woken };
        application.spawn("lead", Caller::lead);
        application.spawn("schedule", |caller| caller.schedule(settings.interval));
        application.spawn("partitions", |caller| caller.own_partitions(settings.partitions));
        application.spawn("worker", Caller::work);
        application
    }

    /// Starts a call that counts as [awaited](Observed::awaited) until it has succeeded.
    pub(super) fn call<F>(&mut self, name: &'static str, call: impl FnOnce(Caller) -> F)
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        let observed = Arc::clone(&self.caller.observed);
        *observed.lock().awaited.entry(name).or_default() += 1;
        self.spawn(name, |caller| {
            let call = call(caller);
            async move {
                call.await?;
                *observed.lock().awaited.entry(name).or_default() -= 1;
                Ok(())
            }
        });
    }

    /// Polls the calls that were woken.
    pub(super) fn poll(&mut self) {
        if !self.woken.0.swap(false, Ordering::Relaxed) {
            return;
        }
        let waker = Waker::from(Arc::clone(&self.woken));
        let mut cx = Context::from_waker(&waker);
        while let Poll::Ready(Some(())) = self.calls.poll_next_unpin(&mut cx) {}
    }

    /// Starts a call, whose error fails the run.
    fn spawn<F>(&mut self, name: &'static str, call: impl FnOnce(Caller) -> F)
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        let caller = self.caller.clone();
        let call = call(caller.clone());
        self.calls.push(Box::pin(async move {
            if let Err(error) = call.await {
                caller.fail(&format!("a call of {name} has failed: {error}"));
            }
        }));
        self.woken.wake_by_ref();
    }
}

impl Caller {
    /// Blocks under a lock until the job has seen its lease suspended and then renewed. The job
    /// then returns, and the call must report `LockLost` instead of a success.
    pub(super) async fn block_through_outage(self) -> Result<(), Error> {
        let term = RefCell::new(None);
        let has_given_up = Cell::new(false);
        let mut call = self.service.with_lock("/jobs/blocking", |held| {
            term.replace(Some(held));
            poll_fn(|_| if has_given_up.get() { Poll::Ready(()) } else { Poll::Pending })
        });
        let started = poll_fn(|_| term.take().map_or(Poll::Pending, Poll::Ready));
        // Poll the call until its job has started. `until` returns `Ok` if the call ends first, and
        // otherwise `Err` with the output of `started`.
        let term: Term = match (&mut call).until(started).await {
            Ok(ended) => return ended,
            Err(term) => term,
        };
        self.observed.lock().is_blocking = true;
        // The call is not polled meanwhile, as if the job blocked its thread.
        let mut states = term.states();
        while matches!(states.next().await, Some(LeaseState::Held { .. })) {}
        // The loop has ended at the suspension, and the next state is the renewal.
        states.next().await;
        has_given_up.set(true);
        if call.await != Err(Error::LockLost) {
            self.fail("a job that gave up its work counts as complete");
        }
        Ok(())
    }

    /// Runs an at-most-once schedule, such as a billing job, until it has run `count` more times.
    pub(super) async fn bill(self, count: usize) -> Result<(), Error> {
        let total = self.observed.lock().billed.len() + count;
        let this = &self;
        let job = |due, _| async move {
            if !this.observed.lock().billed.insert(due) {
                this.fail("an at-most-once run was repeated");
            }
        };
        let is_done = async {
            while self.observed.lock().billed.len() < total {
                self.service.sleep(PAUSE).await?;
            }
            Ok(())
        };
        let schedule = Schedule::every(2 * PAUSE).at_most_once();
        or(self.service.schedule("/jobs/billing", schedule, job), is_done).await
    }

    /// Campaigns, and makes a fenced write after each pause while it leads.
    async fn lead(self) -> Result<(), Error> {
        let this = &self;
        let job = |term: Term| async move {
            loop {
                if term.put("/jobs/led", "").await.is_ok() {
                    let mut observed = this.observed.lock();
                    let now = observed.now;
                    observed.led_at.insert(this.at, now);
                }
                this.service.sleep(PAUSE).await?;
            }
        };
        self.service.lead::<_, _, Result<(), Error>>("/jobs/leader", job).await
    }

    /// Runs a schedule, and passes each run the term of the previous run on this machine.
    async fn schedule(self, interval: Duration) -> Result<(), Error> {
        let previous = Mutex::new(None);
        let job = |due, term: Term| {
            let earlier = previous.lock().replace(term);
            self.run(due, earlier)
        };
        self.service.schedule("/jobs/schedule", Schedule::every(interval), job).await
    }

    /// Records a scheduled run. Checks that the term of the `earlier` run on this machine has
    /// ended, and that its fence rejects a write. This detects the mutant `runs-share-term`.
    async fn run(&self, due: SystemTime, earlier: Option<Term>) {
        // The due time is on this machine's wall clock, and the check needs the world's.
        let lateness = self.service.system_time().duration_since(due).unwrap_or_default();
        let due = self.observed.lock().now.saturating_sub(lateness);
        self.observed.lock().ran_for.insert(self.at, due);
        let Some(earlier) = earlier else { return };
        let set = Txn::new(Op::Set { path: Path::root(), data: "".into(), version: None });
        if earlier.is_held() || self.service.txn(set.guard(earlier.fence())).await.is_ok() {
            self.fail("the term of a scheduled run has outlived it");
        }
    }

    /// Runs its share of `count` partitions, and lists them in `Observed::owners`.
    async fn own_partitions(self, count: u32) -> Result<(), Error> {
        let caller = self.clone();
        let job = move |partition, term: Term| async move {
            let token = term.token();
            caller.observed.lock().owners.insert(partition, (caller.at, token));
            let _owner = Owner { caller, partition, token };
            term.stopping().await;
        };
        self.service.partitions("/jobs/partitions", count, job).await?;
        pending().await
    }

    /// Takes a lock and then a semaphore permit, again and again.
    async fn work(self) -> Result<(), Error> {
        let locks = [self.service.lock("/jobs/lock"), self.service.semaphore("/jobs/permits", 2)];
        loop {
            for lock in &locks {
                while let Err(error) = lock.run(async |_| ()).await {
                    if !error.is_transient() {
                        return Err(error);
                    }
                }
            }
            let now = self.observed.lock().now;
            self.observed.lock().worked_at.insert(self.at, now);
            self.service.sleep(4 * PAUSE).await?;
        }
    }

    fn fail(&self, why: &str) {
        self.observed.lock().failure.get_or_insert(format!("on machine {}, {why}", self.at));
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let owners = &mut self.caller.observed.lock().owners;
        // A later owner may already have replaced the entry.
        if owners.get(&self.partition) == Some(&(self.caller.at, self.token)) {
            owners.remove(&self.partition);
        }
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The pause of the leader between two writes. A worker pauses four times as long.
pub(super) const PAUSE: Duration = Duration::from_millis(500);
