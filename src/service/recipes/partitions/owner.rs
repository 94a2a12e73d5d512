//! The claim on one partition, and the task that runs its job (docs/design/recipes.md,
//! "Partitions").
//!
//! When the plan takes the partition away, the task gives the job notice, drops the job, and only
//! then deletes the claim:
//!
//! ```text
//! old owner                          cluster                        new owner
//!   | <------------- the new plan ----- | ----- the new plan ---------> |
//!   |  gives the job notice             | <--------- create the claim - |
//!   |                                   | -- it exists ---------------> |  waits
//!   |  the job returns or is dropped    |                               |
//!   | -- delete the claim ------------> | -- deleted -----------------> |
//!   |                                   | <--------- create the claim - |  starts the job
//! ```
//!
//! A member watches another's claim only while it waits for it, so the move of a claim wakes only
//! its old and its new owner. The name of a member's znode contains its session's id, so a member
//! that loses its session joins again under a new name.

use std::sync::Arc;

use bytes::Bytes;
use futures_lite::future::or;
use futures_util::future::BoxFuture;

use super::member::GroupMember;
use crate::{
    base::{
        mutant::Mutant,
        op::{CreateMode, Guard, Op, OpError, Txn},
        path::Path,
    },
    client::Error,
    core::request::Consistency,
    service::{
        FailureCause, Followed,
        failure::{FailureSubject, Payload, Streak, TermFailure, panic_cause},
        hidden::{WAITER_CHECK_INTERVAL, deleted, poll_hidden_changes},
        inner::Latch,
        job::{JobGuard, check_released},
        meter::Metric,
        operating::{FailedJob, PARTITIONS_MARKER},
        recipes::{ClaimAttempt, ClaimRequest, Recipe, RecipeClaim, definition::foreign},
        reporter::ClaimRole,
        retry::Retrier,
    },
    sys::task::Until,
};

/// Claims a partition by creating its ephemeral znode, as soon as the previous owner's is gone.
pub(super) struct PartitionOwner {
    /// The znode of the claim.
    pub(super) path: Path,
    /// The guard that this member's znode exists. It stops a member that has left from acting on
    /// its old plan.
    pub(super) membership: Guard,
}

impl Recipe for PartitionOwner {
    fn path(&self) -> &Path {
        &self.path
    }

    fn acquire<'a>(
        &'a self,
        attempt: &'a ClaimAttempt,
    ) -> BoxFuture<'a, Result<RecipeClaim, Error>> {
        Box::pin(self.claim(attempt))
    }
}

impl PartitionOwner {
    async fn claim(&self, attempt: &ClaimAttempt) -> Result<RecipeClaim, Error> {
        let client = &attempt.inner().client;
        loop {
            let create = attempt.create(self.path.clone(), CreateMode::Ephemeral);
            let txn = Txn::all([create]).guard(self.membership.clone());
            let error = match attempt.claim(txn).await {
                // `claim` is `None` only if the transaction has created no ephemeral znode.
                Ok((_, claim)) => return claim.ok_or(Error::PlaceLost),
                Err(error) => error,
            };
            match error.op_cause() {
                // The previous owner has not released the partition yet.
                Some(OpError::NodeExists { .. }) => {}
                // The membership or the whole group is gone. The member is about to join again, and
                // revokes this task.
                Some(OpError::GuardFailed { .. } | OpError::NoNode { .. }) => {
                    return Err(Error::PlaceLost);
                }
                _ => return Err(error),
            }

            let followed = Followed::value(client, self.path.clone());
            // A znode without an owning session is persistent, and so is no claim. Waiting for its
            // deletion would never end, so `foreign` reports it as a conflict.
            let stat = client.exists(&self.path, Consistency::Local).await?;
            if stat.is_some_and(|stat| stat.owner.is_none()) {
                return Err(foreign(&self.path, PARTITIONS_MARKER.as_bytes()));
            }

            // Waiting for another owner may take any time, and causes no warning.
            attempt.set_blocked(true);
            // Without reports, an ACL can hide the deletion from the follower, so
            // `poll_hidden_changes` then reads the znode periodically. The empty closure ignores
            // reads that the ACL denies: they show that the znode still exists, and a read after
            // its deletion is not denied.
            let is_needed = || followed.lacks_reports();
            let subjects = || vec![followed.checked_znode()];
            let hidden_changes =
                poll_hidden_changes(client, WAITER_CHECK_INTERVAL, is_needed, subjects, |_| {});
            or(or(deleted(client, &followed), replaced(followed.clone())), hidden_changes).await;
            attempt.set_blocked(false);
        }
    }
}

/// Waits for a change after the initial load, or until the host stops. `deleted` alone could wait
/// for ever, because a follower skips a deletion if another znode takes the path at once.
async fn replaced(followed: Followed<Option<Bytes>>) {
    if followed.changed().await.is_ok() {
        // The next attempt reports a stopped host.
        let _ = followed.changed().await;
    }
}

/// The reason why a call of `partitions` ends.
pub(super) enum Exit<T> {
    /// A job has returned although it was not asked to stop.
    Returned(T),
    Panicked(Payload),
    Failed(Error),
}

/// The task for one partition that the plan gives this instance.
pub(super) struct Task<'a> {
    pub(super) member: &'a GroupMember,
    /// The request for the partition's claim.
    pub(super) request: ClaimRequest,
    pub(super) partition: u32,
    /// Set when the partition is taken away.
    pub(super) revoked: Latch<()>,
}

impl Task<'_> {
    /// Runs the job, in as many terms as it takes, until the partition is revoked.
    ///
    /// `start` begins the job of one term. Its future returns the job's output, or `None` after a
    /// failure. A job on another thread keeps the guard that `start` gets, so that the partition is
    /// not released while that thread runs.
    pub(super) async fn run<T, J: Future<Output = Result<Option<T>, Error>>>(
        self,
        start: impl FnOnce(u32, Arc<JobGuard>) -> J + Clone,
    ) -> Result<(), Exit<T>> {
        let GroupMember { service, paths, supervisor, meter, .. } = self.member;
        let retrier = Retrier::new(service, ClaimRole::Membership, &paths.root);
        let mut is_first_term = true;
        // The consecutive failures of the job, from which the delay of a restart follows.
        let mut streak = Streak::default();
        while let Some(mut guard) = self.acquire().await.map_err(Exit::Failed)? {
            // Later terms are restarts on the same instance, and not moves.
            if std::mem::take(&mut is_first_term) {
                meter.increment(&MOVES);
            }

            let began_at = service.now();
            // This completes once the guard has been dropped and the claim is deleted.
            // `check_released` fails if the cluster has refused that deletion.
            let released = guard.released();
            let term = guard.term().clone();
            let output = self.run_term(Arc::new(guard), start.clone()).await;
            let output = match output {
                Ok(output) => output,
                // The job could not be started, for lack of a thread. Wait and try again, unless
                // the error ends the call or the partition is revoked first.
                Err(error) => {
                    let retry = retrier.retry(error).until(self.revoked.wait());
                    if let Ok(Err(error)) = retry.await {
                        return Err(Exit::Failed(error));
                    }
                    continue;
                }
            };

            let Some(supervisor) = supervisor else {
                // Without a policy, a job that fails or returns ends the call. That is checked
                // first, so that the other jobs get their notice without waiting for the release.
                self.raise(term.take_failure())?;
                if let Some(output) = output {
                    return Err(Exit::Returned(output));
                }
                let released = released.await;
                // A thread can panic after its term has ended.
                self.raise(term.take_failure())?;
                check_released(released).map_err(Exit::Failed)?;
                continue;
            };

            // With a policy, the job is restarted after a delay, during which the partition is
            // free.
            check_released(released.await).map_err(Exit::Failed)?;
            let cause = match term.take_failure() {
                Some(failure) => failure.cause(),
                None if output.is_some() => FailureCause::Returned,
                // The job was asked to stop, or has lost its claim. Neither is a failure.
                None => continue,
            };
            let ran_for = service.now().saturating_sub(began_at);
            meter.increment(&FAILURES);
            let subject = FailureSubject::Partition(self.partition);
            let delay = supervisor.restart(subject, cause, &mut streak, ran_for);
            or(service.client().sleep(delay), self.revoked.wait()).await;
        }
        Ok(())
    }

    /// Claims the partition, unless it is revoked first.
    async fn acquire(&self) -> Result<Option<JobGuard>, Error> {
        if self.is_revoked() {
            return Ok(None);
        }
        let acquired = self.request.clone().acquire().until(self.revoked.wait()).await;
        let Ok(guard) = acquired else { return Ok(None) };
        let mut guard = guard?;

        let revoked = self.revoked.clone();
        let term = guard.term().clone();
        let revocation = async move {
            revoked.wait().await;
            if Mutant::MovesUnderJob.active() {
                // This deliberate bug deletes the claim while the job still runs.
                drop(term.txn(Op::Delete { path: term.fence().path, version: None }.into()));
            }
        };
        // The job gets notice when the partition is revoked.
        guard.stop_on(revocation, self.member.options.notice);

        // No job starts for a partition that was revoked just as its claim was granted.
        if self.is_revoked() {
            return Ok(None);
        }
        Ok(Some(guard))
    }

    /// Returns whether this instance must give up the partition. A shutdown counts too, because a
    /// job can see its notice before the member has revoked the partition.
    fn is_revoked(&self) -> bool {
        self.revoked.get().is_some() || self.member.service.inner.shutdown.begun.get().is_some()
    }

    /// Publishes and logs the job's `failure`, if any, and returns the exit that ends the call.
    /// This is for a call without a failure policy.
    fn raise<T>(&self, failure: Option<TermFailure>) -> Result<(), Exit<T>> {
        let Some(failure) = failure else { return Ok(()) };
        let GroupMember { service, paths, .. } = self.member;
        failure.publish(service, &paths.root, FailedJob::Partition(self.partition));
        match failure {
            // The other jobs get their notice before the panic is resumed.
            TermFailure::Panic(payload) => {
                TermFailure::log_end(service, &paths.root, &panic_cause(&payload));
                Err(Exit::Panicked(payload))
            }
            failure => Err(Exit::Failed(failure.raise(service, &paths.root))),
        }
    }

    /// Runs the job once. Returns its output if it has returned without being asked to stop.
    async fn run_term<T, J: Future<Output = Result<Option<T>, Error>>>(
        &self,
        guard: Arc<JobGuard>,
        start: impl FnOnce(u32, Arc<JobGuard>) -> J,
    ) -> Result<Option<T>, Error> {
        let GroupMember { service, paths, meter, .. } = self.member;
        // While this exists, `Service::partition_term` returns the term.
        let _owned = service.inner.groups.own(&paths.root, self.partition, guard.term());
        let _counted = meter.count(&OWNED);
        let output = guard.run(|| start(self.partition, Arc::clone(&guard))).await;
        // There is no output if the term has ended first, or the job has panicked.
        match output.transpose()?.flatten() {
            Some(output) if !self.is_revoked() => Ok(Some(output)),
            Some(_) | None => Ok(None),
        }
    }
}

const OWNED: Metric = Metric::new("quorate_partitions_owned", "partitions whose jobs run here");
const MOVES: Metric =
    Metric::new("quorate_partition_moves_total", "partitions that have moved to this process");
const FAILURES: Metric =
    Metric::new("quorate_partition_failures_total", "jobs of partitions that were restarted");
