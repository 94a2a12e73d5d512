//! The rules for every job, whatever recipe it runs under (docs/design/service.md, "Jobs").

use std::{future::poll_fn, mem, pin::pin, sync::Arc, time::Duration};

use super::{
    Service, Term,
    fitness::Monitored,
    inner::Inner,
    recipes::{Claim, Request},
};
use crate::{
    client::{Completion, Error, States, completion::Promise, state::services::JOB_GRACE},
    id::Zxid,
    op::Guard,
    path::Path,
    task::{Task, unless},
};

/// The handling of a job that is interrupted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// It runs again in the next term, and only on an instance that can write.
    Leadership,
    /// The call fails.
    Lock,
}

/// One run of a job, with its term. The service does not close its session while this exists, so
/// it must be dropped only after the job has ended.
pub(super) struct JobGuard {
    service: Monitored,
    term: Term,
    /// `None` for a [nested](Self::nested) job.
    claim: Option<Claim>,
    released: Promise<()>,
    /// The task that gives notice.
    notice: Option<Task>,
}

impl JobGuard {
    /// Begins a job. Returns `None` if the lease has already run out.
    pub(super) fn new(service: &Service, path: &Path, claim: Claim) -> Result<Option<Self>, Error> {
        let Service { inner, layout } = service;
        let ownership = claim.ownership();
        let term = Term::new(ownership, ownership.token(), ownership.fence(), path, inner, *layout);
        Self::begin(inner, term, Some(claim))
    }

    /// Begins a job with a term of its own under this claim. Returns `None` if the lease has run
    /// out. The result must be dropped before this guard.
    pub(super) fn nested(&self, token: Zxid, fence: Guard) -> Result<Option<Self>, Error> {
        Self::begin(&self.service, self.term.nested(token, fence, &self.service), None)
    }

    fn begin(
        service: &Arc<Inner>,
        term: Term,
        claim: Option<Claim>,
    ) -> Result<Option<Self>, Error> {
        if !term.is_held() {
            return Ok(None);
        }
        service.begin_job()?;
        Ok(Some(Self {
            service: service.monitored(),
            term,
            claim,
            released: Promise::default(),
            notice: None,
        }))
    }

    /// Asks the job to stop when `cause` completes, and ends its term `notice` later.
    ///
    /// This runs on the host, so that it also reaches a job that blocks its caller's thread.
    pub(super) fn stop_on(
        &mut self,
        cause: impl Future<Output = ()> + Send + 'static,
        notice: Duration,
    ) {
        let term = self.term.clone();
        let client = self.service.client.clone();
        self.notice = Some(self.service.client.spawn_cancellable(async move {
            cause.await;
            term.request_stop();
            client.sleep(notice).await;
            term.end();
        }));
    }

    /// Runs `job` while its term is held, and then drops it. Returns its output if that counts.
    pub(super) async fn run<T>(&self, job: impl Future<Output = T>) -> Option<T> {
        run_while_held(self.term.states(), job).await.filter(|_| self.term.is_uninterrupted())
    }

    /// Releases the claim after the job has returned. Returns `None` if the job was interrupted, so
    /// that its output does not count.
    pub(super) fn finish(mut self) -> Option<Completion<()>> {
        self.term.is_uninterrupted().then(|| self.released())
    }

    /// Returns the result of the release, which follows the drop of this guard.
    pub(super) fn released(&mut self) -> Completion<()> {
        assert!(self.claim.is_some(), "a nested job releases nothing");
        let (released, promise) = self.service.client.promise();
        self.released = promise;
        released
    }

    pub(super) fn term(&self) -> &Term {
        &self.term
    }
}

impl Drop for JobGuard {
    fn drop(&mut self) {
        self.term.end();
        if let Some(claim) = self.claim.take() {
            // The next holder must see the job's writes, including those that it did not await.
            let released = mem::take(&mut self.released);
            self.service.after_writes(|| claim.release(released));
        }
        self.service.end_job();
    }
}

/// Waits for the claim of a job of this kind.
pub(super) async fn acquire(request: Request, kind: Kind) -> Result<JobGuard, Error> {
    let service = request.service.inner.monitored();
    if kind == Kind::Lock {
        return request.acquire().await;
    }
    let mut guard = acquire_while_fit(&request).await?;
    guard.stop_on(service.fitness.lost(), JOB_GRACE);
    Ok(guard)
}

/// Waits for a claim, and contends only while this instance can write.
pub(super) async fn acquire_while_fit(request: &Request) -> Result<JobGuard, Error> {
    let service = request.service.inner.monitored();
    loop {
        unless(service.closing.wait(), service.fitness.regained()).await?;
        if let Ok(guard) = unless(service.fitness.lost(), request.clone().acquire()).await {
            return guard;
        }
    }
}

/// Fails if the cluster refused a release. After any other error the release still takes effect,
/// at the latest when the session expires.
pub(super) fn check_released(result: Result<(), Error>) -> Result<(), Error> {
    match result.as_ref().err().and_then(Error::op) {
        Some(cause) => Err(Error::NotReleased(cause.clone())),
        None => Ok(()),
    }
}

/// Runs `job` once on this thread. Returns its output unless it was interrupted.
pub(super) fn run_blocking<T>(
    request: &Request,
    kind: Kind,
    job: impl FnOnce(Term) -> T,
) -> Result<Option<T>, Error> {
    let acquire = acquire(request.clone(), kind);
    let guard = request.service.client().block_on(acquire)?;
    let output = job(guard.term().clone());
    let Some(released) = guard.finish() else { return Ok(None) };
    check_released(released.wait())?;
    Ok(Some(output))
}

/// Runs `work` with [`States::poll_while_held`].
pub(super) async fn run_while_held<T>(
    mut states: States,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| states.poll_while_held(work.as_mut(), cx)).await
}
