//! The claim on one partition, and the task that runs its job.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    task::Poll,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{
    failure::{PartitionFailure, Payload, RECOVERY},
    member::GroupMember,
};
use crate::{
    client::Error,
    mutant::Mutant,
    op::{CreateMode, Guard, Op, OpError, Txn},
    path::Path,
    request::Consistency,
    service::{
        Followed, Term,
        inner::Latch,
        job::{JobGuard, check_released},
        meter::Metric,
        recipes::{Attempt, Claim, RECHECK_INTERVAL, Recipe, Request, definition::foreign},
        registration::deleted,
    },
    task::{guarded, unless},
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
                    .is_some_and(|it| it.owner.is_none())
                {
                    return Err(foreign(&self.path, b"quorate:partitions"));
                }
                let _ =
                    unless(client.sleep(RECHECK_INTERVAL), deleted(client, &self.path, &followed))
                        .await;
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

/// One term of a partition. A job that runs on another thread keeps it, to delay the release.
pub(super) struct Run {
    guard: JobGuard,
    panic: Arc<Mutex<Option<Payload>>>,
}

/// The task for one partition that the plan gives this instance.
pub(super) struct Task<'a> {
    pub(super) member: &'a GroupMember,
    pub(super) request: Request,
    pub(super) partition: u32,
    /// Set when the partition is taken away.
    pub(super) revoked: Latch<()>,
}

impl Run {
    pub(super) fn term(&self) -> Term {
        self.guard.term().clone()
    }

    /// Runs code of the job. Returns `None` if it panics.
    pub(super) fn catch<T>(&self, step: impl FnOnce() -> T) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(step));
        result.map_err(|payload| *self.panic.lock() = Some(payload)).ok()
    }
}

impl Task<'_> {
    /// Runs the job, in as many terms as it takes, until the partition is revoked. The future of
    /// `start` returns `None` after a panic that [`Run::catch`] has caught.
    pub(super) async fn run<T, J: Future<Output = Result<Option<T>, Error>>>(
        self,
        start: impl FnOnce(u32, Arc<Run>) -> J + Clone,
    ) -> Result<(), Exit<T>> {
        let GroupMember { service, options, meter, .. } = self.member;
        let mut is_first_term = true;
        let mut failures: u32 = 0;
        while let Some(mut guard) = self.acquire().await.map_err(Exit::Failed)? {
            if std::mem::take(&mut is_first_term) {
                meter.increment(&MOVES);
            }
            let began = service.now();
            let released = guard.released();
            let panic = Arc::default();
            let run = Arc::new(Run { guard, panic: Arc::clone(&panic) });
            let output = self.run_term(run, start.clone()).await.map_err(Exit::Failed)?;
            let has_returned = output.is_some();
            if options.on_failure.is_none() {
                // The other jobs get their notice without waiting for the release.
                let panic = panic.lock().take().map(Exit::Panicked);
                panic.or(output.map(Exit::Returned)).map_or(Ok(()), Err)?;
            }
            let released = released.await;
            // A thread can panic after its term has ended.
            let panic = panic.lock().take();
            let Some(report) = &options.on_failure else {
                panic.map(Exit::Panicked).map_or(Ok(()), Err)?;
                check_released(released).map_err(Exit::Failed)?;
                continue;
            };
            check_released(released).map_err(Exit::Failed)?;
            if has_returned || panic.is_some() {
                let has_recovered = service.now().saturating_sub(began) >= RECOVERY;
                failures = if has_recovered { 1 } else { failures.saturating_add(1) };
                let failure = PartitionFailure::new(self.partition, panic.as_ref(), failures);
                meter.increment(&FAILURES);
                guarded(|| report(&failure));
                let _ = unless(self.revoked.wait(), service.client().sleep(failure.delay)).await;
            }
        }
        Ok(())
    }

    /// Claims the partition, unless it is revoked first.
    async fn acquire(&self) -> Result<Option<JobGuard>, Error> {
        if self.revoked.get().is_some() {
            return Ok(None);
        }
        let guard = unless(self.revoked.wait(), self.request.clone().acquire()).await;
        let Some(mut guard) = guard.ok().transpose()? else { return Ok(None) };
        let revoked = self.revoked.clone();
        let mutant = Mutant::MovesUnderJob.active().then(|| guard.term().clone());
        let cause = async move {
            revoked.wait().await;
            if let Some(term) = mutant {
                drop(term.txn(Op::Delete { path: term.fence().path, version: None }.into()));
            }
        };
        guard.stop_on(cause, self.member.options.notice);
        Ok(self.revoked.get().is_none().then_some(guard))
    }

    /// Runs the job once. Returns its output if it has ended of its own accord.
    async fn run_term<T, J: Future<Output = Result<Option<T>, Error>>>(
        &self,
        run: Arc<Run>,
        start: impl FnOnce(u32, Arc<Run>) -> J,
    ) -> Result<Option<T>, Error> {
        let GroupMember { service, paths, meter, .. } = self.member;
        let _owned = service.inner.groups.own(&paths.root, self.partition, run.guard.term());
        let _counted = meter.count(&OWNED);
        let mut job = pin!(start(self.partition, Arc::clone(&run)));
        let job =
            poll_fn(|cx| run.catch(|| job.as_mut().poll(cx)).unwrap_or(Poll::Ready(Ok(None))));
        let output = run.guard.run(job).await.transpose()?.flatten();
        Ok(output.filter(|_| self.revoked.get().is_none()))
    }
}

const OWNED: Metric = Metric::new("quorate_partitions_owned", "partitions whose jobs run here");
const MOVES: Metric =
    Metric::new("quorate_partition_moves_total", "partitions that have moved to this process");
const FAILURES: Metric =
    Metric::new("quorate_partition_failures_total", "jobs of partitions that were restarted");
