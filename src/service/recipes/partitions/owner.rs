//! The claim on one partition, and the task that runs its job.

use std::sync::Arc;

use futures_lite::future::or;
use futures_util::future::BoxFuture;

use super::member::GroupMember;
use crate::{
    client::Error,
    mutant::Mutant,
    op::{CreateMode, Guard, Op, OpError, Txn},
    path::Path,
    request::Consistency,
    service::{
        FailureCause, Followed,
        failure::{Failure, Payload, Streak, Subject, panic_cause},
        inner::Latch,
        job::{JobGuard, check_released},
        meter::Metric,
        operating::{FailedJob, PARTITIONS_MARKER},
        recipes::{Attempt, Claim, RECHECK_INTERVAL, Recipe, Request, definition::foreign},
        recovery::Recovery,
        registration::deleted,
        reporter::Role,
    },
    task::Until,
};

/// Claims a partition by creating its ephemeral znode, as soon as the previous owner's is gone.
pub(super) struct Owner {
    pub(super) path: Path,
    /// Stops a member that has left from acting on its old plan.
    pub(super) membership: Guard,
}

impl Recipe for Owner {
    fn path(&self) -> &Path {
        &self.path
    }

    fn acquire<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, Result<Claim, Error>> {
        Box::pin(async move {
            let client = &attempt.inner().client;
            loop {
                let create = attempt.create(self.path.clone(), CreateMode::Ephemeral);
                let error =
                    match attempt.claim(Txn::all([create]).guard(self.membership.clone())).await {
                        Ok((_, claim)) => return claim.ok_or(Error::PlaceLost),
                        Err(error) => error,
                    };
                match error.op_cause() {
                    Some(OpError::NodeExists { .. }) => {}
                    // The member is about to join again.
                    Some(OpError::GuardFailed { .. } | OpError::NoNode { .. }) => {
                        return Err(Error::PlaceLost);
                    }
                    _ => return Err(error),
                }
                let followed = Followed::value(client, self.path.clone());
                if client
                    .exists(&self.path, Consistency::Local)
                    .await?
                    .is_some_and(|stat| stat.owner.is_none())
                {
                    return Err(foreign(&self.path, PARTITIONS_MARKER.as_bytes()));
                }
                attempt.set_blocked(true);
                or(deleted(client, &self.path, &followed), client.sleep(RECHECK_INTERVAL)).await;
                attempt.set_blocked(false);
            }
        })
    }
}

/// The reason why a call of `partitions` ends.
pub(super) enum Exit<T> {
    /// A job has returned without notice.
    Returned(T),
    Panicked(Payload),
    Failed(Error),
}

/// The task for one partition that the plan gives this instance.
pub(super) struct Task<'a> {
    pub(super) member: &'a GroupMember,
    pub(super) request: Request,
    pub(super) partition: u32,
    /// Set when the partition is taken away.
    pub(super) revoked: Latch<()>,
}

impl Task<'_> {
    /// Runs the job, in as many terms as it takes, until the partition is revoked. The future of
    /// `start` returns `None` after a panic. A job on another thread keeps its guard, to delay the
    /// release.
    pub(super) async fn run<T, J: Future<Output = Result<Option<T>, Error>>>(
        self,
        start: impl FnOnce(u32, Arc<JobGuard>) -> J + Clone,
    ) -> Result<(), Exit<T>> {
        let GroupMember { service, paths, supervisor, meter, .. } = self.member;
        let recovery = Recovery::new(service, Role::Membership, &paths.root);
        let mut is_first_term = true;
        let mut streak = Streak::default();
        while let Some(mut guard) = self.acquire().await.map_err(Exit::Failed)? {
            if std::mem::take(&mut is_first_term) {
                meter.increment(&MOVES);
            }
            let began = service.now();
            let released = guard.released();
            let term = guard.term().clone();
            let output = self.run_term(Arc::new(guard), start.clone()).await;
            let output = match output {
                Ok(output) => output,
                // The job could not be started.
                Err(error) => {
                    let retry = recovery.retry(error).until(self.revoked.wait());
                    retry.await.unwrap_or(Ok(())).map_err(Exit::Failed)?;
                    continue;
                }
            };
            let Some(supervisor) = supervisor else {
                // The other jobs get their notice without waiting for the release.
                self.raise(term.take_failure())?;
                output.map(Exit::Returned).map_or(Ok(()), Err)?;
                let released = released.await;
                // A thread can panic after its term has ended.
                self.raise(term.take_failure())?;
                check_released(released).map_err(Exit::Failed)?;
                continue;
            };
            let has_returned = output.is_some();
            check_released(released.await).map_err(Exit::Failed)?;
            let cause = term.take_failure().map(|failure| failure.cause());
            if let Some(cause) = cause.or(has_returned.then_some(FailureCause::Returned)) {
                let ran_for = service.now().saturating_sub(began);
                meter.increment(&FAILURES);
                let subject = Subject::Partition(self.partition);
                let delay = supervisor.restart(subject, cause, &mut streak, ran_for);
                or(service.client().sleep(delay), self.revoked.wait()).await;
            }
        }
        Ok(())
    }

    /// Claims the partition, unless it is revoked first.
    async fn acquire(&self) -> Result<Option<JobGuard>, Error> {
        if self.is_revoked() {
            return Ok(None);
        }
        let guard = self.request.clone().acquire().until(self.revoked.wait()).await;
        let Some(mut guard) = guard.ok().transpose()? else { return Ok(None) };
        let revoked = self.revoked.clone();
        let mutant = Mutant::MovesUnderJob.active().then(|| guard.term().clone());
        let cause = async move {
            revoked.wait().await;
            if let Some(term) = mutant {
                // The deliberate bug needs no result.
                drop(term.txn(Op::Delete { path: term.fence().path, version: None }.into()));
            }
        };
        guard.stop_on(cause, self.member.options.notice);
        Ok((!self.is_revoked()).then_some(guard))
    }

    /// A job can see the notice of a shutdown before its member has revoked the partition.
    fn is_revoked(&self) -> bool {
        self.revoked.get().is_some() || self.member.service.inner.drain.begun.get().is_some()
    }

    /// Ends the call, which does not restart its jobs, if this one has failed.
    fn raise<T>(&self, failure: Option<Failure>) -> Result<(), Exit<T>> {
        if let Some(failure) = &failure {
            let job = FailedJob::Partition(self.partition);
            failure.publish(&self.member.service, &self.member.paths.root, job);
        }
        match failure {
            None => Ok(()),
            // The other jobs get their notice before the panic is resumed.
            Some(Failure::Panic(payload)) => {
                Failure::log_end(
                    &self.member.service,
                    &self.member.paths.root,
                    &panic_cause(&payload),
                );
                Err(Exit::Panicked(payload))
            }
            Some(failure) => {
                Err(Exit::Failed(failure.raise(&self.member.service, &self.member.paths.root)))
            }
        }
    }

    /// Runs the job once. Returns its output if it has ended of its own accord.
    async fn run_term<T, J: Future<Output = Result<Option<T>, Error>>>(
        &self,
        run: Arc<JobGuard>,
        start: impl FnOnce(u32, Arc<JobGuard>) -> J,
    ) -> Result<Option<T>, Error> {
        let GroupMember { service, paths, meter, .. } = self.member;
        let _owned = service.inner.groups.own(&paths.root, self.partition, run.term());
        let _counted = meter.count(&OWNED);
        let output = run.run(|| start(self.partition, Arc::clone(&run))).await;
        Ok(output.transpose()?.flatten().filter(|_| !self.is_revoked()))
    }
}

const OWNED: Metric = Metric::new("quorate_partitions_owned", "partitions whose jobs run here");
const MOVES: Metric =
    Metric::new("quorate_partition_moves_total", "partitions that have moved to this process");
const FAILURES: Metric =
    Metric::new("quorate_partition_failures_total", "jobs of partitions that were restarted");
