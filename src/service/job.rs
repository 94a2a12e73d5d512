//! The guard of one run of a job, whatever recipe it runs under.

use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll};

use super::{
    Term,
    inner::Inner,
    recipes::{Claim, Request},
};
use crate::{
    client::{Completion, Error, LeaseState, States, completion::Promise},
    path::Path,
};

/// The handling of a job that is interrupted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// It runs again in the next term.
    Leadership,
    /// The call fails.
    Lock,
}

/// Holds a claim for a job. The service does not close its session while this exists, so it must be
/// dropped only after the job has ended.
pub(super) struct JobGuard {
    service: Arc<Inner>,
    term: Term,
    /// `None` only during the drop.
    claim: Option<Claim>,
    released: Option<Promise<()>>,
}

impl JobGuard {
    /// Begins a job. Returns `None` if the lease has already run out.
    pub(super) fn new(
        service: &Arc<Inner>,
        path: &Path,
        claim: Claim,
    ) -> Result<Option<Self>, Error> {
        let term = Term::new(claim.ownership(), path, service);
        if !term.is_held() {
            return Ok(None);
        }
        service.begin_job()?;
        Ok(Some(Self { service: Arc::clone(service), term, claim: Some(claim), released: None }))
    }

    pub(super) fn term(&self) -> &Term {
        &self.term
    }

    /// Releases the claim after the job has returned. Returns `None` if it was not held until then,
    /// so that the job's output does not count.
    pub(super) fn finish(mut self, kind: Kind) -> Option<Completion<()>> {
        let gave_up = kind == Kind::Leadership && self.term.was_interrupted();
        if gave_up || !self.term.is_held() {
            return None;
        }
        Some(self.released())
    }

    /// Returns the result of the release, which follows the drop of this guard.
    pub(super) fn released(&mut self) -> Completion<()> {
        let (released, promise) = self.service.client.promise();
        self.released = Some(promise);
        released
    }
}

impl Drop for JobGuard {
    fn drop(&mut self) {
        self.term.end();
        if let Some(claim) = self.claim.take() {
            // The next holder must see the job's writes, including those that it did not await.
            let released = self.released.take();
            self.service.after_writes(|| claim.release(released));
        }
        self.service.end_job();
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

/// Runs `job` once on this thread. Returns its output if the claim was held until it returned.
pub(super) fn run_blocking<T>(
    request: &Request,
    kind: Kind,
    job: impl FnOnce(Term) -> T,
) -> Result<Option<T>, Error> {
    let acquire = request.clone().acquire();
    let guard = request.service.client().block_on(None, acquire).unwrap_or(Err(Error::Taken))?;
    let output = job(guard.term().clone());
    let Some(released) = guard.finish(kind) else { return Ok(None) };
    check_released(released.wait())?;
    Ok(Some(output))
}

/// Polls `work` only right after `states` has confirmed the lease. Returns `None` once it does not.
pub(super) async fn run_while_held<T>(
    mut states: States,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| {
        loop {
            match states.poll_next(cx) {
                Poll::Ready(Some(LeaseState::Held { .. })) => {}
                Poll::Ready(_) => return Poll::Ready(None),
                Poll::Pending => return work.as_mut().poll(cx).map(Some),
            }
        }
    })
    .await
}
