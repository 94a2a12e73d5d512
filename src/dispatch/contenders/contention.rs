//! Connects a contender to the handles that wait for its lock or hold it.
//!
//! The lock is *granted* when the call that waits for it completes. For that, the contender must be
//! first in the queue, the endpoint must have found its znode and be watching for its removal, and
//! the session's lease must be valid.

use std::{mem, sync::Arc};

use slog::warn;

use super::RunnerStatus;
use crate::{
    client::{
        Error, LeaseState, Session,
        completion::Promise,
        ownership::{Ownership, Standing},
    },
    recipes::contender::{Contender, Phase},
    request::RequestError,
};

/// A contender, with the session and the calls that it belongs to.
#[derive(Debug)]
pub(super) struct Contention {
    pub(super) contender: Contender,
    /// Keeps the session open until the contender has left its queue.
    pub(super) session: Session,
    /// The state from which guards and terms read the contender's position.
    pub(super) ownership: Arc<Ownership>,
    /// The call that waits to become the holder. `None` once it has completed or was cancelled.
    pub(super) grant: Option<Promise<()>>,
    /// The call that waits for the znode to be deleted. Until there is one, this is an empty
    /// promise, which ignores its result.
    pub(super) released: Promise<()>,
    /// Whether the contender counts as a user of its path's shared queue.
    pub(super) shares_queue: bool,
    /// Whether the next position must come from a listing instead of the shared queue, because that
    /// queue has failed, lags or lacks the contender's znode.
    pub(super) must_list_itself: bool,
    /// The number of periodic checks of the predecessor that were skipped because the contender was
    /// far back in the queue (see `sweep`).
    pub(super) skipped_sweeps: usize,
}

impl Contention {
    /// Publishes the contender's phase, and completes the calls that wait for it.
    ///
    /// `has_present_claim` says whether the endpoint has found the contender's znode.
    pub(super) fn settle(&mut self, has_present_claim: bool) -> RunnerStatus {
        let standing = match self.contender.phase() {
            Phase::Held => Standing::First,
            Phase::Lost | Phase::Failed(_) => Standing::Lost,
            // The contender has been released, and may still be deleting its znode.
            _ if !self.contender.contends() => Standing::Lost,
            _ => Standing::Waiting(self.contender.ahead()),
        };
        self.ownership.publish(standing);

        match self.contender.phase() {
            Phase::Held if has_present_claim => self.grant(),
            // The grant waits until the endpoint has found the znode. The response that showed the
            // znode may be older than the session's last renewal, and another client may have
            // deleted the znode in between.
            Phase::Held => RunnerStatus::Running,
            // The znode is gone, with its session or by another client's delete, so a pending
            // release has nothing left to do.
            Phase::Lost => self.fail(Error::PlaceLost, Ok(())),
            Phase::Failed(error) => {
                let error = Error::from(RequestError::Op(error.clone()));
                // The creation of the znode has failed, so there is nothing to release.
                if !self.contender.has_znode() {
                    return self.fail(error, Ok(()));
                }
                // An ACL denies the deletion of the znode, which blocks all later contenders. There
                // may be no call left that would report the error, so log it too.
                warn!(self.session.client().shared().logger(), "a claim cannot be released, and \
                    keeps others from running its job: grant the permission, or stop this \
                    instance"; "path" => %self.contender.path(), "why" => %error);
                self.fail(error.clone(), Err(error))
            }
            // The contender has left the queue, and its znode is gone.
            Phase::Idle => {
                mem::take(&mut self.released).fill(Ok(()));
                RunnerStatus::Over
            }
            _ => RunnerStatus::Running,
        }
    }

    /// Completes the call that waits for the lock, unless that has already happened.
    fn grant(&mut self) -> RunnerStatus {
        if self.grant.is_none() {
            return RunnerStatus::Running;
        }
        let Some(znode) = self.contender.held() else { return RunnerStatus::Running };
        // A guard must report `Held` when it is handed out, so wait until the lease is renewed.
        if !matches!(self.session.state(), LeaseState::Held { .. }) {
            return RunnerStatus::AwaitsRenewal;
        }
        self.ownership.grant(znode.clone());
        if let Some(grant) = self.grant.take() {
            grant.fill(Ok(()));
        }
        RunnerStatus::Running
    }

    /// Fails the call that waits for the lock with `error`, and completes a pending release with
    /// `released`. Returns `Orphaned` if the znode remains, so that its deletion is retried without
    /// a caller.
    fn fail(&mut self, error: Error, released: Result<(), Error>) -> RunnerStatus {
        if let Some(grant) = self.grant.take() {
            grant.fill(Err(error));
        }
        mem::take(&mut self.released).fill(released);
        if self.contender.has_znode() { RunnerStatus::Orphaned } else { RunnerStatus::Over }
    }

    /// Returns whether a guard has been handed out, and has not been released.
    pub(super) fn is_granted(&self) -> bool {
        self.grant.is_none() && self.contender.contends()
    }

    /// Reports that the position is lost: a pending acquire fails with `lost`, and a pending
    /// release gets `released`. Returns the contender, whose znode may still exist.
    pub(super) fn end(mut self, lost: &Error, released: Result<(), Error>) -> Contender {
        self.ownership.publish(Standing::Lost);
        self.fail(lost.clone(), released);
        self.contender
    }
}
