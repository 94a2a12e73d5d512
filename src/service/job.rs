//! Acquiring and releasing the lock or leadership of one run of a job.

use std::sync::Arc;

use bytes::Bytes;

use super::{Service, Term, inner::Inner};
use crate::{
    client::{Completion, Error, completion::Promise, notify::unless, recipe::Held},
    path::Path,
};

/// The recipe that a job runs under.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Leadership,
    Lock,
}

/// Holds a lock for a job. The service does not close its session while this exists, so it must be
/// dropped only after the job has ended.
pub(super) struct JobGuard {
    service: Arc<Inner>,
    kind: Kind,
    term: Term,
    /// `None` only during the drop.
    held: Option<Held>,
    released: Option<Promise<()>>,
}

impl JobGuard {
    /// Waits for the lock, in as many sessions as that takes.
    pub(super) async fn acquire(service: Service, kind: Kind, path: Path) -> Result<Self, Error> {
        let Service { inner, layout } = service;
        loop {
            let attempt = async {
                let session = inner.session().await?;
                Ok(match kind {
                    Kind::Leadership => {
                        session.campaign_with(layout, &path, Bytes::new()).await?.into_held()
                    }
                    Kind::Lock => session.lock_with(layout, &path, Bytes::new()).await?.into_held(),
                })
            };
            match unless(inner.closing.wait(), attempt).await? {
                Ok(held) => {
                    let term = Term::new(held.ownership(), &inner);
                    // If this was polled late, the lease may have run out already.
                    if term.is_held() {
                        inner.begin_job()?;
                        let held = Some(held);
                        return Ok(Self {
                            service: Arc::clone(&inner),
                            kind,
                            term,
                            held,
                            released: None,
                        });
                    }
                }
                Err(error) => {
                    inner.check_open()?;
                    inner.back_off(error).await?;
                }
            }
        }
    }

    pub(super) fn term(&self) -> &Term {
        &self.term
    }

    /// Releases the lock after the job has returned. Returns `None` if the lock was not held until
    /// then, so that the job's output does not count.
    pub(super) fn finish(mut self) -> Option<Completion<()>> {
        let gave_up = self.kind == Kind::Leadership && self.term.was_reported_lost();
        if gave_up || !self.term.is_held() {
            return None;
        }
        let (released, promise) = self.service.client.promise();
        self.released = Some(promise);
        Some(released)
    }
}

impl Drop for JobGuard {
    fn drop(&mut self) {
        self.term.end();
        if let Some(held) = self.held.take() {
            // The next holder must see the job's writes, including those that it did not await.
            let released = self.released.take();
            self.service.after_writes(|| held.release(released));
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

/// Runs `job` once on this thread. Returns its output if the lock was held until it returned.
pub(super) fn run_blocking<T>(
    service: &Service,
    kind: Kind,
    path: &Path,
    job: impl FnOnce(Term) -> T,
) -> Result<Option<T>, Error> {
    let acquire = JobGuard::acquire(service.clone(), kind, path.clone());
    let guard = service.client().block_on(None, acquire).unwrap_or(Err(Error::Taken))?;
    let output = job(guard.term().clone());
    let Some(released) = guard.finish() else { return Ok(None) };
    check_released(released.wait())?;
    Ok(Some(output))
}
