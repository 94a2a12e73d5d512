//! Connects a contender to the handles that wait for its lock or hold it.

use std::{mem, sync::Arc};

use slog::warn;

use super::RecipeStatus;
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
    /// Keeps the session open until the place is given up.
    pub(super) session: Session,
    /// The record from which guards and terms read the contender's position.
    pub(super) ownership: Arc<Ownership>,
    /// The call that waits to become the holder.
    pub(super) grant: Option<Promise<()>>,
    /// The call that waits for the znode to be deleted.
    pub(super) released: Promise<()>,
    /// Whether the contender counts as a user of its path's shared queue.
    pub(super) shares_queue: bool,
    /// Whether the next position must come from a listing instead of the shared queue.
    pub(super) lists_next: bool,
    /// The number of sweeps that have passed over the contender because it was far back.
    pub(super) skipped_sweeps: usize,
}

impl Contention {
    /// Publishes the contender's phase, and completes the calls that wait for it.
    ///
    /// `has_present_claim` says whether the endpoint has found the contender's znode.
    pub(super) fn settle(&mut self, has_present_claim: bool) -> RecipeStatus {
        let standing = match self.contender.phase() {
            Phase::Held => Standing::First,
            Phase::Lost | Phase::Failed(_) => Standing::Lost,
            _ if !self.contender.contends() => Standing::Lost,
            _ => Standing::Waiting(self.contender.ahead()),
        };
        self.ownership.publish(standing);

        match self.contender.phase() {
            Phase::Held if has_present_claim => self.grant(),
            // The response that showed the znode may be older than the session's last renewal, and
            // the znode may have been evicted in between.
            Phase::Held => RecipeStatus::Running,
            Phase::Lost => self.fail(Error::PlaceLost, Ok(())),
            Phase::Failed(error) => {
                let error = Error::from(RequestError::Op(error.clone()));
                // A contender that was refused its place has nothing to release.
                if !self.contender.has_znode() {
                    return self.fail(error, Ok(()));
                }
                // The znode blocks all later contenders, and its call may have ended or moved on.
                warn!(self.session.client().shared().logger(), "a claim cannot be released, and \
                    keeps others from running its job: grant the permission, or stop this \
                    instance"; "path" => %self.contender.path(), "why" => %error);
                self.fail(error.clone(), Err(error))
            }
            Phase::Idle => {
                mem::take(&mut self.released).fill(Ok(()));
                RecipeStatus::Over
            }
            _ => RecipeStatus::Running,
        }
    }

    /// Completes the call that waits for the lock, unless that has already happened.
    fn grant(&mut self) -> RecipeStatus {
        if self.grant.is_none() {
            return RecipeStatus::Running;
        }
        let Some(znode) = self.contender.held() else { return RecipeStatus::Running };
        // A guard must report `Held` when it is handed out.
        if !matches!(self.session.state(), LeaseState::Held { .. }) {
            return RecipeStatus::Suspended;
        }
        self.ownership.grant(znode.clone());
        if let Some(grant) = self.grant.take() {
            grant.fill(Ok(()));
        }
        RecipeStatus::Running
    }

    /// Fails the call that waits for the lock with `error`, and completes a pending release with
    /// `released`.
    fn fail(&mut self, error: Error, released: Result<(), Error>) -> RecipeStatus {
        if let Some(grant) = self.grant.take() {
            grant.fill(Err(error));
        }
        mem::take(&mut self.released).fill(released);
        if self.contender.has_znode() { RecipeStatus::Orphaned } else { RecipeStatus::Over }
    }

    /// Returns whether a guard has been handed out, and has not been released.
    pub(super) fn is_granted(&self) -> bool {
        self.grant.is_none() && self.contender.contends()
    }

    /// Reports that the place is lost: a pending acquire fails with `lost`, and a pending release
    /// gets `released`. Returns the contender, whose znode may still exist.
    pub(super) fn end(mut self, lost: &Error, released: Result<(), Error>) -> Contender {
        self.ownership.publish(Standing::Lost);
        self.fail(lost.clone(), released);
        self.contender
    }
}
