//! One call of each recipe. They use only the public API of [`Service`].
//!
//! Each call reports its jobs and results to the shared `Model`, which makes the checks that the
//! parent module lists.

use std::{
    convert::Infallible,
    panic::resume_unwind,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{FutureExt as _, future::try_join};
use parking_lot::Mutex;

use bytes::Bytes;

use super::{
    Recipe,
    model::{BARRIER_SIZE, Holder, Model, PARTITIONS, Resource},
};
use crate::{
    base::id::NodeId,
    client::Error,
    core::recipes::Layout,
    service::{
        FailureCause, FailurePolicy, Ids, JobFailure, Lock, Partitioning, Schedule,
        ScheduleOutcome, Service, Term,
    },
    sim::Rng,
};

/// The context of one call.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) node: NodeId,
    pub(super) service: Service,
    /// The service's source of unique ids.
    pub(super) ids: Ids,
    pub(super) model: Arc<Mutex<Model>>,
    pub(super) rng: Arc<Mutex<Rng>>,
    /// The time until which a job blocks its thread, so that the call is not polled.
    pub(super) blocked_until: Arc<Mutex<Duration>>,
    /// The last run that has timed out. It may go on working until its deadline.
    pub(super) timed_out: Arc<Mutex<Option<Arc<Holder>>>>,
}

impl Call {
    pub(super) async fn run(self, recipe: Recipe) -> Result<(), Error> {
        match recipe {
            Recipe::Semaphore => self.semaphore().await,
            Recipe::ReadWrite => self.read_write().await,
            Recipe::Leader => self.lead().await,
            Recipe::Barrier => self.barrier().await,
            // Two at once, so that they conflict.
            Recipe::Counter => try_join(self.count(), self.count()).await.map(drop),
            Recipe::Ids => try_join(self.id(), self.id()).await.map(drop),
            Recipe::Create => self.create().await,
            Recipe::Schedule => self.schedule().await,
            Recipe::Partitions => self.partitions().await,
            Recipe::Operator => self.operate().await,
            Recipe::Transaction => try_join(self.transact(), self.transact()).await.map(drop),
            Recipe::Handover => self.hand_over().await,
            Recipe::Name => self.claim_name().await,
        }
    }

    async fn semaphore(&self) -> Result<(), Error> {
        let layout = if self.below(4) == 0 { Layout::Kazoo } else { Layout::Curator };
        let resource = Resource::Semaphore(layout);
        let count = 1 + self.below(2) as u32;
        let path = format!("/recipes/semaphore/{layout:?}");
        let lock = self.service.with_layout(layout).permits(path, resource.capacity(), count);
        self.hold(lock, resource, count).await
    }

    async fn read_write(&self) -> Result<(), Error> {
        let layout = if self.below(4) == 0 { Layout::Kazoo } else { Layout::Curator };
        let service = self.service.with_layout(layout);
        let path = "/recipes/read-write";
        // In the model, a writer takes the whole capacity and a reader one unit.
        let all = Resource::ReadWrite.capacity();
        let (lock, weight) = match self.below(6) {
            0 => (service.lock(path), all),
            1 | 2 => (service.write_lock(path), all),
            _ => (service.read_lock(path), 1),
        };
        self.hold(lock, Resource::ReadWrite, weight).await
    }

    /// Runs a job under `lock`, which takes `weight` of `resource`. Half of the calls have a
    /// timeout.
    async fn hold(&self, lock: Lock, resource: Resource, weight: u32) -> Result<(), Error> {
        let timeout = match self.below(4) {
            0 => Some(Duration::ZERO),
            1 => Some(self.up_to(WORK_MAX)),
            _ => None,
        };
        // This applies the timeout, if there is one.
        let lock = timeout.into_iter().fold(lock, Lock::timeout);
        let job = async |term| {
            let _holder = self.begin(resource, weight, term);
            self.work().await;
        };
        match lock.run(job).await {
            Err(Error::NotAcquired { .. }) if timeout.is_some() => Ok(()),
            result => result,
        }
    }

    /// Campaigns with a unique value, and checks that the leader sees that value in the election.
    async fn lead(&self) -> Result<(), Error> {
        let path = "/recipes/leader";
        let value = self.below(u64::MAX).to_string();
        let (service, may_fail) = self.with_any_policy(|_| {});
        let may_fail = &may_fail;
        // Without a failure policy, a failed job would end the call, so the job fails on purpose
        // only if the service has a policy.
        let job = |term: Term| async {
            let holder = self.begin(Resource::Leader, 1, term);
            if *may_fail && self.fails(&holder.term) {
                return Ok(());
            }
            let shown = self.service.follow_leader(path).await?.latest();
            if shown.as_deref() != Some(value.as_bytes()) && holder.term.is_held() {
                self.model
                    .lock()
                    .fail("recipe leader", format!("{value} leads, and sees {shown:?}"));
            }
            self.work().await;
            Ok(())
        };
        // The error of a call within the job is the result of this operation, and no failure.
        let job = |term| job(term).map(Ok::<_, Infallible>);
        service.lead_with(path, value.clone(), job).await?
    }

    async fn barrier(&self) -> Result<(), Error> {
        // `arrive` counts the arrival, and returns the number of the barrier to use. `pass` checks
        // that this barrier has had enough arrivals for all its rounds.
        let barrier = self.model.lock().arrive();
        let round =
            self.service.barrier(format!("/recipes/barrier/{barrier}"), BARRIER_SIZE).await?;
        self.model.lock().pass(barrier, round);
        Ok(())
    }

    async fn count(&self) -> Result<(), Error> {
        let path = "/recipes/counter";
        // The result must exceed every count that was acknowledged before this call.
        let floor = self.model.lock().begin_count();
        let value = match self.below(2) {
            0 => decimal(&self.service.update(path, add_one).await?),
            _ => self.service.counter(path).add(1).await?,
        };
        self.model.lock().counted(floor, value);
        Ok(())
    }

    async fn id(&self) -> Result<(), Error> {
        let id = self.ids.next().await?;
        self.model.lock().take_once(format!("id {id}"));
        Ok(())
    }

    /// Creates one of a few znodes. Only one call may ever report that it has created it.
    async fn create(&self) -> Result<(), Error> {
        let path = format!("/recipes/created/{}", self.below(8));
        if self.service.create(&path, "").await? {
            self.model.lock().take_once(format!("the creation of {path}"));
        }
        Ok(())
    }

    async fn schedule(&self) -> Result<(), Error> {
        let is_at_most_once = self.below(2) == 0;
        let every = Schedule::every(INTERVAL);
        let schedule = if is_at_most_once { every.at_most_once() } else { every.at_least_once() };
        // `running` refers to the holder of the current run. A run that times out may work until
        // its deadline, so the policy's report keeps it as a holder in `timed_out`.
        let running = Arc::new(Mutex::new(Weak::new()));
        let reported = Arc::clone(&running);
        let model = Arc::clone(&self.model);
        let timed_out = Arc::downgrade(&self.timed_out);
        let (service, may_fail) = self.with_any_policy(move |failure| {
            if let (FailureCause::TimedOut, Some(kept)) = (&failure.cause, timed_out.upgrade()) {
                *kept.lock() = reported.lock().upgrade();
            }
        });
        // A time that is given up counts as ended. `end_run` takes the next due time, which may
        // then begin. This uses `on_loss` and not the policy, because after a crash the report
        // falls to a leader that may have no policy.
        let schedule = schedule.on_loss(move |entry| {
            if entry.outcome == ScheduleOutcome::GivenUp && !is_at_most_once {
                model.lock().end_run(*entry.times.end() + INTERVAL);
            }
        });
        let running = &running;
        let job = |due, term| async move {
            let holder = self.begin(Resource::Schedule { is_at_most_once }, 1, term);
            *running.lock() = Arc::downgrade(&holder);
            if is_at_most_once {
                self.model.lock().take_once(format!("the run at {due:?}"));
            } else {
                self.model.lock().begin_run(due);
            }
            self.work().await;
            // The model must know when a due time of the at-least-once schedule is done, which it
            // is not after a failure.
            if !(may_fail && self.fails(&holder.term) || is_at_most_once) {
                self.model.lock().end_run(due + INTERVAL);
            }
        };
        service.schedule(format!("/recipes/schedule/{is_at_most_once}"), schedule, job).await
    }

    async fn partitions(&self) -> Result<(), Error> {
        let (service, may_fail) = self.with_any_policy(|_| {});
        let job = |partition, term| async move {
            let holder = self.begin(Resource::Partition(partition), 1, term);
            if may_fail && self.fails(&holder.term) {
                return;
            }
            holder.term.stopping().await;
            self.work().await;
        };
        // The work after a notice takes up to `WORK_MAX`, so half of the jobs overrun it.
        let partitioning = Partitioning::new(PARTITIONS).notice(WORK_MAX / 2);
        let ended = service.partitions("/recipes/partitions", partitioning, job).await;
        // These jobs return only after a notice, which must not end the call.
        if ended.is_ok() {
            self.model.lock().fail("recipe partitions", "the call ended after a notice".into());
        }
        ended
    }

    /// Returns the service, in half of the calls with a failure policy, and whether it has one.
    fn with_any_policy(
        &self,
        report: impl Fn(&JobFailure) + Send + Sync + 'static,
    ) -> (Service, bool) {
        if self.below(2) == 0 {
            return (self.service.clone(), false);
        }
        let attempts = 1 + self.below(3) as u32;
        let policy = FailurePolicy::restart(report).run_attempts(attempts);
        // About one run in eight takes longer than this timeout.
        (self.service.with_failure_policy(policy.run_timeout(WORK_MAX / 8 * 7)), true)
    }

    /// Sometimes panics, or fails the job and returns `true`.
    fn fails(&self, term: &Term) -> bool {
        match self.below(10) {
            0 => resume_unwind(Box::new("a planned panic")),
            1 => term.fail("a planned error"),
            _ => return false,
        }
        true
    }

    /// Records the start of a job, which counts as running until the result is dropped.
    pub(super) fn begin(&self, resource: Resource, weight: u32, term: Term) -> Arc<Holder> {
        let holder = Holder::new(self.node, resource, weight, term, self.service.client().clone());
        self.model.lock().acquire(holder)
    }

    /// Takes some time, and sometimes blocks the thread meanwhile.
    pub(super) async fn work(&self) {
        let time = self.up_to(WORK_MAX);
        if self.below(4) == 0 {
            *self.blocked_until.lock() = self.service.now() + time;
        }
        // This fails only if the process is about to end.
        let _ = self.service.sleep(time).await;
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.rng.lock().below(bound)
    }

    pub(super) fn up_to(&self, longest: Duration) -> Duration {
        self.rng.lock().between(Duration::ZERO, longest)
    }
}

/// The longest time that a job works.
const WORK_MAX: Duration = Duration::from_millis(500);
/// The interval of the schedules.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// Does what `Counter::add` does, on the value as a counter stores it.
fn add_one(old: Option<Bytes>) -> String {
    (old.map_or(0, |old| decimal(&old)) + 1).to_string()
}

fn decimal(data: &[u8]) -> i64 {
    String::from_utf8_lossy(data).parse().expect("a counter is stored in decimal")
}
