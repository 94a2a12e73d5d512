//! The recipes of a service (docs/design/recipes.md, "Adding a recipe").
//!
//! A recipe that runs jobs implements [`Recipe`]: it gets a [`RecipeClaim`] in one session.
//! Retries, new sessions, timeouts, cancellation, fencing and the release are the same for all of
//! them.
//!
//! A [`ClaimRequest`] is one call of the application, and lasts until the call has its claim. A
//! [`ClaimAttempt`] is the part of that call that runs in one session, until an error.

// Rustdoc lists the methods of `Service` in the order of these modules. The blank lines keep
// rustfmt from sorting them.
mod election;

mod lock;

mod semaphore;

mod partitions;

mod schedule;

mod counter;

mod ids;

mod additions;
mod barrier;
mod definition;
mod timeout;

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

pub(super) use self::additions::Additions;
#[cfg(feature = "tcp")]
pub(crate) use self::schedule::Survey;
#[cfg(any(test, fuzzing))]
pub(crate) use self::schedule::fuzzing as schedule_fuzzing;
use self::timeout::Timeout;
pub use self::{
    counter::Counter,
    ids::Ids,
    lock::Lock,
    partitions::{Assignment, Group, Partitioning, is_group_member, partition_count, partition_of},
    schedule::{
        Schedule, ScheduleControl, ScheduleEntry, ScheduleOutcome, ScheduleStatus, outcome_name,
        schedule_entries, upcoming_times,
    },
};
pub(super) use self::{
    definition::Size,
    partitions::Groups,
    semaphore::{Monitor, RecentSemaphores},
};
use super::{
    Service,
    inner::{Inner, Latch},
    job::JobGuard,
    meter::{Counted, Meter, Metric},
    reporter,
    retry::{Retrier, Wait},
    writes::{WithdrawOnDrop, WriteOrigin},
};
use crate::{
    base::{
        op::{CreateMode, Op, Outcome, Txn},
        path::Path,
    },
    client::{
        Acquire, Completion, Error, Position, Session, call::Start, completion::Promise,
        ownership::Ownership,
    },
    core::recipes::{contender::OwnZnode, layout::ContenderRole},
    sys::task::Until,
};

/// The steps by which one kind of recipe acquires its [`RecipeClaim`].
pub(super) trait Recipe: Send + Sync {
    /// Returns the path that errors name.
    fn path(&self) -> &Path;

    /// Returns the label under which holders and waiters are counted, or `None` if the recipe has
    /// metrics of its own.
    fn label(&self) -> Option<&'static str> {
        None
    }

    /// Waits for a claim in the attempt's session. After a transient error it is called again.
    /// Dropping the future must leave no ephemeral znode behind.
    fn acquire<'a>(
        &'a self,
        attempt: &'a ClaimAttempt,
    ) -> BoxFuture<'a, Result<RecipeClaim, Error>>;
}

/// A recipe, together with the options of one call.
#[derive(Clone)]
pub(super) struct ClaimRequest {
    pub(super) service: Service,
    /// The recipe, or the error in its arguments, which the call reports when it runs.
    recipe: Result<Arc<dyn Recipe>, Error>,
    /// The data for the claim's znodes.
    data: Bytes,
    /// The limit on the wait for other holders.
    timeout: Option<Duration>,
    /// The kind of job that logs and statuses show. It is `None` for a lock or semaphore permits,
    /// which are shown with the label of their recipe.
    report_role: Option<reporter::ClaimRole>,
    /// Set when the call first has to wait for another holder.
    pub(super) on_blocked: Option<Latch<()>>,
}

impl ClaimRequest {
    fn new(service: &Service, recipe: Result<impl Recipe + 'static, Error>) -> Self {
        let recipe = recipe.map(|recipe| Arc::new(recipe) as Arc<dyn Recipe>);
        Self {
            service: service.clone(),
            recipe,
            data: Bytes::new(),
            timeout: None,
            report_role: None,
            on_blocked: None,
        }
    }

    /// Returns the path of the recipe, or `None` if its arguments are invalid.
    pub(super) fn path(&self) -> Option<&Path> {
        self.recipe.as_ref().ok().map(|recipe| recipe.path())
    }

    /// Returns the path that the application has passed to the call, or the error in its arguments.
    /// The recipe may use a znode below that path, as the election of a schedule does.
    pub(super) fn job_path(&self) -> Result<Path, Error> {
        let recipe = self.recipe.clone()?;
        Ok(self.reported_role(&*recipe).root(recipe.path()))
    }

    /// Creates the counters of this job at 0, so that an alert sees their first increase.
    pub(super) fn prepare_metrics(&self) {
        let Ok(recipe) = &self.recipe else { return };
        let role = self.reported_role(&**recipe);
        role.prepare_losses(recipe.path());
        if role == reporter::ClaimRole::Leadership {
            // Creating a supervisor, which applies the failure policy, creates the counter of
            // failures. An election would otherwise have none until it fails.
            drop(self.service.supervisor("election", recipe.path()));
        }
    }

    /// Counts the call in the metric of waiters until the result is dropped. This is for a call
    /// that stays out of the queue, as during a drain. An election whose candidates all do so would
    /// otherwise look like one whose job has finished.
    pub(super) fn count_as_waiter(&self) -> Option<Counted> {
        let recipe = self.recipe.as_ref().ok()?;
        Some(Meter::new(recipe.label()?, recipe.path()).count(&WAITERS))
    }

    /// Waits until this instance can write and is not drained by an operator. Fails if the
    /// service's shutdown ends all terms (`terms_ended`) first.
    pub(super) async fn wait_until_fit(&self) -> Result<(), Error> {
        let recipe = self.recipe.clone()?;
        let service = &self.service.inner;
        let _waiter = self.count_as_waiter();
        // While `_wait` exists, the service warns if the wait takes too long.
        let _wait = Retrier::new(&self.service, self.reported_role(&*recipe), recipe.path()).wait();
        service.fitness.regained(&self.job_path()?).until(service.terms_ended.wait()).await
    }

    /// Waits for a claim, in as many sessions as that takes.
    pub(super) async fn acquire(self) -> Result<JobGuard, Error> {
        let recipe = self.recipe.clone()?;
        let service = &self.service.inner;
        let timeout = self.timeout.map(|duration| Timeout::start(&service.client, duration));
        let meter = recipe.label().map(|label| Meter::new(label, recipe.path()));
        let _waiter = meter.as_ref().map(|meter| meter.count(&WAITERS));
        let started_at = service.client.now();
        let role = self.reported_role(&*recipe);
        let retrier = Retrier::new(&self.service, role, recipe.path());
        // The service warns of a call that waits too long for the cluster, or is no longer polled.
        let wait = Arc::new(retrier.wait());

        let acquire = async {
            loop {
                let attempt = self.acquire_in_session(&*recipe, timeout.as_ref(), &wait);
                let acquired = attempt.until(service.terms_ended.wait()).await?;
                wait.set_blocked(false);
                match acquired {
                    Ok(mut claim) => {
                        claim.holder = meter.as_ref().map(|meter| meter.count(&HOLDERS));
                        let waited = service.client.now().saturating_sub(started_at);
                        let path = recipe.path();
                        let Some(guard) = JobGuard::new(&self.service, path, claim, role, waited)?
                        else {
                            // The lease has already run out, so no job may start. The claim is
                            // dropped, and the call contends again.
                            continue;
                        };
                        if let Some(meter) = &meter {
                            meter.record(&WAIT, waited);
                        }
                        return Ok(guard);
                    }
                    // The timeout is over, so there is nothing to retry.
                    Err(error @ Error::NotAcquired { .. }) => return Err(error),
                    Err(error) => {
                        // A shutdown causes errors of its own, and the caller should see the
                        // shutdown.
                        service.check_open()?;
                        // The box keeps the size of this rare future out of every acquisition.
                        Box::pin(retrier.retry(error)).await?;
                    }
                }
            }
        };

        let acquire = pin!(acquire);
        // This records wakeups and polls, for the warning about a call that is not polled.
        let acquire = wait.observe(acquire);
        let Some(timeout) = &timeout else { return acquire.await };
        acquire.until(timeout.expired(&self.service, recipe.path())).await?
    }

    /// Makes one attempt to get a claim, in the service's current session.
    async fn acquire_in_session(
        &self,
        recipe: &dyn Recipe,
        timeout: Option<&Timeout>,
        wait: &Arc<Wait>,
    ) -> Result<RecipeClaim, Error> {
        let mut attempt = ClaimAttempt::new(&self.service, self.data.clone()).await?;
        attempt.wait = Some(Arc::clone(wait));
        attempt.timeout = timeout.cloned();
        attempt.on_blocked = self.on_blocked.clone();
        recipe.acquire(&attempt).await
    }

    /// Returns the kind of job that logs and statuses show for this call.
    fn reported_role(&self, recipe: &dyn Recipe) -> reporter::ClaimRole {
        self.report_role.unwrap_or(reporter::ClaimRole::Lock(recipe.label().unwrap_or("lock")))
    }
}

/// The ephemeral znodes that make their owner a holder. Dropping this deletes them.
pub(super) struct RecipeClaim {
    /// The znode whose existence guards the holder's writes, and whose czxid is its fencing token.
    /// It is deleted last.
    fence: Position,
    /// The further znodes of the same transaction, such as a job's other semaphore permits.
    others: Vec<Position>,
    /// Counts the call in the metric of holders.
    holder: Option<Counted>,
}

/// The claim on the ephemeral znodes of a transaction, or `None` if it has created none.
type Adoption = Result<Option<RecipeClaim>, Error>;

impl RecipeClaim {
    /// Hands the ephemeral znodes that a transaction of `session` has created to the host, which
    /// from then on reports their loss, and deletes them when the claim is dropped.
    async fn adopt(session: &Session, results: &[Outcome]) -> Adoption {
        let mut adopting = Vec::new();
        for outcome in results {
            match outcome {
                // Only an ephemeral znode has an owner.
                Outcome::Created { path, stat } if stat.owner.is_some() => {
                    let znode = OwnZnode { path: path.clone(), token: stat.czxid };
                    adopting.push(session.contend(Start::Adopt(znode)));
                }
                _ => {}
            }
        }

        let mut others = Vec::new();
        for held in adopting {
            others.push(held.await?);
        }
        // The znode that was created last is the fence. All have the same czxid.
        let Some(fence) = others.pop() else { return Ok(None) };
        Ok(Some(Self { fence, others, holder: None }))
    }

    /// Makes the loss of any znode end the claim, and not only the loss of its fence. A member of a
    /// group of partitions does not call this: one of its znodes only marks a recent failure of its
    /// instance, and is deleted while the instance stays in the group.
    fn require_all(&self) {
        for other in &self.others {
            other.ownership().bind_to(self.fence.ownership());
        }
    }

    pub(super) fn ownership(&self) -> &Arc<Ownership> {
        self.fence.ownership()
    }

    /// Deletes the znodes, and then fills `promise`.
    pub(super) fn release(self, promise: Promise<()>) {
        drop(self.holder);
        drop(self.others);
        self.fence.release_to(promise);
    }
}

impl From<Position> for RecipeClaim {
    fn from(fence: Position) -> Self {
        Self { fence, others: Vec::new(), holder: None }
    }
}

/// The steps that a recipe can take in one session.
pub(super) struct ClaimAttempt {
    service: Service,
    session: Session,
    /// The data for the claim's znodes.
    data: Bytes,
    timeout: Option<Timeout>,
    /// The entry by which the service warns of a long wait. `None` if the recipe runs no job.
    wait: Option<Arc<Wait>>,
    /// See [`ClaimRequest::on_blocked`].
    on_blocked: Option<Latch<()>>,
    /// Withdraws the latest transaction that creates a claim from the service's write queue when
    /// the attempt is dropped, unless it was sent. Such a transaction has no timeout, so those of
    /// cancelled calls would otherwise pile up during an outage.
    withdrawal: Mutex<Option<WithdrawOnDrop>>,
}

impl ClaimAttempt {
    /// Starts an attempt in the service's current session, and waits for one if there is none.
    async fn new(service: &Service, data: Bytes) -> Result<Self, Error> {
        let session = service.inner.session().await?;
        Ok(Self {
            service: service.clone(),
            session,
            data,
            timeout: None,
            wait: None,
            on_blocked: None,
            withdrawal: Mutex::new(None),
        })
    }

    fn inner(&self) -> &Arc<Inner> {
        &self.service.inner
    }

    /// Records whether the recipe waits for other holders, rather than for the cluster. The call's
    /// timeout applies to the first kind of wait, and the warning of a long wait to the second.
    fn set_blocked(&self, is_blocked: bool) {
        if let Some(timeout) = &self.timeout {
            timeout.set_blocked(is_blocked);
        }
        if let Some(wait) = &self.wait {
            wait.set_blocked(is_blocked);
        }
        if is_blocked {
            if let Some(on_blocked) = &self.on_blocked {
                on_blocked.set(());
            }
        }
    }

    /// Fails a call with a very short timeout before it joins the queue, if its timeout is over and
    /// `is_taken` shows that it would have to wait.
    ///
    /// Such calls must not queue behind a holder. If many did, the queue would never be empty:
    /// after the release, each would find the znodes of the others ahead of it, and give up on a
    /// lock that nobody holds.
    async fn give_up_early(
        &self,
        path: &Path,
        is_taken: impl Future<Output = Result<bool, Error>>,
    ) -> Result<(), Error> {
        let client = self.service.client();
        let Some(timeout) = &self.timeout else { return Ok(()) };
        if timeout.is_brief(client) && is_taken.await? {
            timeout.check(client, path)?;
        }
        Ok(())
    }

    /// Joins the queue at `path` as a contender. The result completes when that holds the lock.
    fn join(&self, role: ContenderRole, path: &Path) -> Acquire {
        let layout = self.service.layout;
        let start = Start::Join { layout, role, path: path.clone(), data: self.data.clone() };
        self.session.contend(start)
    }

    /// Returns a name that no other call in the cluster gets: the session's id, and then a number
    /// that is unique on this host. Names sort by the age of the session, oldest first.
    fn unique_name(&self) -> String {
        format!("{:016x}{:016x}", self.session.id().as_u64(), self.session.client().next_id())
    }

    /// Returns the operation that creates one znode of a claim.
    fn create(&self, path: Path, mode: CreateMode) -> Op {
        Op::Create { path: path.into(), data: self.data.clone(), mode, acl: None }
    }

    /// Submits a transaction of several operations. Returns their outcomes, and the claim on the
    /// ephemeral znodes that they created. If the result is dropped, those are deleted again.
    fn claim(&self, txn: Txn) -> Completion<(Vec<Outcome>, Option<RecipeClaim>)> {
        let claiming = self.write_and_adopt(txn);
        // The host runs this to its end, even if the caller has left.
        self.session.client().run(async move {
            let (results, claim) = claiming.await?;
            Ok((results, claim?))
        })
    }

    /// Submits a transaction at once. Returns its outcomes if it succeeds, and separately the
    /// result of taking over the ephemeral znodes that it created, which may be gone by then.
    ///
    /// Run the future on the host, so that it deletes those znodes even if the caller has left.
    fn write_and_adopt(
        &self,
        txn: Txn,
    ) -> impl Future<Output = Result<(Vec<Outcome>, Adoption), Error>> + Send + use<> {
        let session = self.session.clone();
        // A write of this origin has no timeout, and is not repeated in a later session.
        let origin = WriteOrigin::Claim(Arc::clone(session.cell()));
        let (written, withdrawal) = self.inner().submit_withdrawable(origin, txn.for_recipe());
        *self.withdrawal.lock() = Some(withdrawal);
        async move {
            // Only a transaction of several operations has a list of outcomes.
            let Outcome::Txn { results, .. } = written.await?.outcome else {
                return Ok((Vec::new(), Ok(None)));
            };
            let adoption = RecipeClaim::adopt(&session, &results).await;
            Ok((results, adoption))
        }
    }
}

/// Returns `value` if it is from 1 to `max`.
fn check_range(name: &'static str, value: u32, max: u32) -> Result<u32, Error> {
    if !(1..=max).contains(&value) {
        return Err(Error::invalid(name, value, format!("from 1 to {max}")));
    }
    Ok(value)
}

const HOLDERS: Metric = Metric::new("quorate_recipe_holders", "calls that hold a claim");
const WAITERS: Metric = Metric::new("quorate_recipe_waiters", "calls that are waiting");
const WAIT: Metric = Metric::new("quorate_recipe_wait_seconds", "duration of a successful wait");
