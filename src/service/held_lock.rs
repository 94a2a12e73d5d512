//! The guard of a lock (docs/design/service.md, "Guards and candidates").
//!
//! A [`HeldLock`] reuses the code that runs a closure under a lock (`job.rs`), with the holder of
//! the guard as the job. Its `JobGuard` owns the claim, and releases the claim when dropped.

use std::fmt;

use super::{
    Term,
    job::{JobCall, JobGuard, Kind, check_released},
    recipes::ClaimRequest,
};
use crate::{
    base::mutant::Mutant,
    client::{Completion, Error, completion::Promise},
};

/// A lock that is held until this guard is released or dropped. See [`Lock::acquire`].
///
/// **A guard cannot stop the code that holds it.** If this instance is paused or cut off for longer
/// than its TTL, another one gets the lock while that code still runs. Protect each step in one of
/// these ways:
///
/// - Write through the [term](Self::term). Such a write is refused once the lock is lost.
/// - Send the [fencing token](Term::token) to other systems, and let them refuse an older one.
/// - Stop the work when [`Term::stopping`] completes, or check [`Term::is_held`] before each step.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// # async fn charge(fencing_token: u64) -> String { String::new() }
/// let lock = service.lock("/locks/customers/acme").acquire().await?;
/// let term = lock.term();
/// tokio::select! {
///     receipt = charge(term.token().as_u64()) => term.put("/receipts/acme", receipt).await?,
///     () = term.stopping() => return Err(quorate::Error::LockLost),
/// }
/// lock.release().await
/// # }
/// ```
///
/// If the work fits into a closure, prefer [`Lock::run`], which drops the work when the lock is
/// lost. A guard never acquires its lock again. Dropping the guard, also in a panic, releases the
/// lock without blocking, and poisons nothing.
///
/// # Shutdowns and drains
///
/// While the guard exists, the service never releases the lock before the end of the last lease
/// that `Term::state` could report, even in a shutdown or a drain, or if it gives up its session. A
/// [shutdown](super::Service::close) gives the guard notice, and ends its term 5 s later. If the
/// guard is kept for another 5 s, the session is left to expire. A guard that lives as long as its
/// process therefore delays every shutdown, so use a [`Candidate`](super::Candidate) for that.
///
/// A drain does not affect a guard, unless the guard was acquired [within a
/// job](crate::Service#locks-within-jobs) that the drain moves to another instance, such as
/// that of a leader. An async job is dropped when its term ends, and a guard that it owns is
/// dropped and released with it. If you hand work to another task or thread, move the guard there
/// too. The manual lists [all events](crate::manual::jobs#what-happens-to-a-job).
///
/// [`Lock::acquire`]: super::Lock::acquire
/// [`Lock::run`]: super::Lock::run
///
/// If the lease has run out but a late renewal saves the session, the claim blocks others until you
/// drop the guard. If the session is left to expire, all claims of the service move only at that
/// expiry. Do not imitate a guard with a task that waits inside `with_lock`: a shutdown drops that
/// job, and releases its lock while your code still relies on it.
#[doc(alias = "MutexGuard", alias = "RwLockReadGuard", alias = "SemaphorePermit")]
#[must_use = "dropping it releases the lock"]
pub struct HeldLock {
    /// The service counts this as a blocking job, which is one that it cannot stop by dropping a
    /// future. It therefore does not close its session while the guard exists.
    job: JobGuard,
    /// Decides the result of [`release`](Self::release), by the same rules as for a closure.
    call: JobCall,
}

impl HeldLock {
    /// Waits for the lock that `request` describes.
    pub(super) async fn acquire(request: ClaimRequest) -> Result<Self, Error> {
        let mut call = JobCall::new(request, Kind::Lock);
        let mut job = call.acquire().await?;
        // The guard may outlive the job that has acquired it, so register it with the jobs that
        // enclose that one too. Each then passes its notice on to the guard, and keeps its own term
        // until the guard is dropped or has used up its notice.
        job.enter_enclosing_jobs();
        // A shutdown must not release the lock, because the holder may still rely on the lease that
        // its term has reported. The mutant below is a deliberate bug that releases the lock when
        // the shutdown ends all terms.
        if Mutant::ReleasesGuard.active() {
            let closing = call.request.service.inner.terms_ended.clone();
            let term = job.term().clone();
            job.term().client().spawn(async move {
                closing.wait().await;
                term.ownership().leave(Promise::default());
            });
        }
        Ok(Self { job, call })
    }

    /// Returns the term, which has the fencing token, the fenced writes and the state of the lock.
    ///
    /// A clone of the term does not keep the lock.
    pub fn term(&self) -> &Term {
        self.job.term()
    }

    /// Ends the term, and releases the lock.
    ///
    /// The lock is released after the service's earlier writes have completed, so the next holder
    /// sees them. From then on, the result waits for at most the request timeout. If that passes,
    /// or if the result is dropped, the release continues in the background.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::LockLost`] if the term has ended, or if its lease was seen to run out at
    /// any time. Having seen a [notice](Term::stopping) is no error. Fails with
    /// [`Error::JobFailed`] after [`Term::fail`], or with `LockLost` if a notice or a loss was seen
    /// before `fail` was called. In all these cases, the lock is released as by a drop.
    ///
    /// Fails with [`Error::NotReleased`] if the cluster refuses the release.
    #[doc(alias = "unlock")]
    pub fn release(self) -> Completion<()> {
        let Self { job, mut call } = self;
        let term = job.term().clone();
        if term.client().is_forked() {
            return Completion::ready(Err(Error::Forked));
        }
        // `None` tells `conclude` that the holder was interrupted. A lease can be renewed after it
        // has run out, so an earlier loss counts even if the term is held now.
        let output = if term.is_held() && term.loss().is_none() { Some(()) } else { None };
        // A closure ends with `JobCall::end`, which also fails if the job has seen its notice,
        // because its output may be incomplete. A guard has no output, so it skips that check.
        match call.conclude(job, output) {
            Ok(Some(((), releasing))) => {
                // The caller gets the result of the release, as filtered by `check_released`: only
                // a refusal by the cluster is an error.
                let (released, promise) = term.client().decoding(check_released);
                releasing.report_to(promise);
                released
            }
            Ok(None) => unreachable!("the job of a lock does not run again"),
            Err(error) => Completion::ready(Err(error)),
        }
    }
}

impl fmt::Debug for HeldLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HeldLock").field(self.term()).finish()
    }
}
