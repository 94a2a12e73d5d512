//! Turns the phases of a contender into reports for its caller.
//!
//! For the lock to be *granted*, the contender must be first in the queue, the endpoint must have
//! found its znode and be watching for its removal, and the session's lease must be valid.

use std::{collections::VecDeque, mem};

use slog::{Logger, warn};

use super::RunnerStatus;
use crate::{
    base::{id::SessionId, op::Identities},
    core::{
        recipes::contender::{Contender, OwnZnode, Phase},
        request::RequestError,
        session::{Error, routes::RunnerRoutes},
    },
};

/// The reports for the callers, each with the id of its contender.
pub(super) type Reports = VecDeque<(u64, Report)>;

/// News for the caller of a contender.
#[derive(Debug)]
pub(crate) enum Report {
    /// The contender's position has changed.
    Moved(Standing),
    /// The lock is granted, with this znode. That happens at most once, and not after a release.
    Granted(OwnZnode),
    /// A request was refused, and is repeated. If the wait is long, this may be its cause.
    Retried(Error),
    /// The last report.
    Ended {
        /// The error for a caller that still waits for the lock.
        error: Error,
        /// The result for a caller that waits for the release.
        released: Result<(), Error>,
    },
}

/// A contender's position in its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    /// The number of contenders ahead, once that is known.
    Waiting(Option<usize>),
    /// No conflicting contender is ahead, so this one holds the lock.
    First,
    /// The znode is gone, or the contender has failed.
    Lost,
}

impl Standing {
    /// Returns whether `next` may follow this position. A holder never waits again, and a
    /// lost position is never regained.
    pub(crate) fn may_become(self, next: Self) -> bool {
        match self {
            Self::Waiting(_) => true,
            Self::First => !matches!(next, Self::Waiting(_)),
            Self::Lost => next == Self::Lost,
        }
    }
}

/// A contender that has a caller, with the session that it belongs to.
#[derive(Debug)]
pub(super) struct Contention {
    pub(super) id: u64,
    pub(super) contender: Contender,
    pub(super) session: SessionId,
    pub(super) identities: Identities,
    pub(super) logger: Logger,
    /// The position that was reported last.
    pub(super) standing: Standing,
    pub(super) was_granted: bool,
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
    /// Reports the contender's phase. `has_present_claim` says whether the endpoint has found the
    /// contender's znode.
    pub(super) fn settle(
        &mut self,
        has_present_claim: bool,
        routes: &dyn RunnerRoutes,
        reports: &mut Reports,
    ) -> RunnerStatus {
        let standing = match self.contender.phase() {
            Phase::Held => Standing::First,
            Phase::Lost | Phase::Failed(_) => Standing::Lost,
            // The contender has been released, and may still be deleting its znode.
            _ if !self.contender.contends() => Standing::Lost,
            _ => Standing::Waiting(self.contender.ahead()),
        };
        self.report(standing, reports);

        let (error, released) = match self.contender.phase() {
            // The grant waits until the endpoint has found the znode. The response that showed the
            // znode may be older than the session's last renewal, and another client may have
            // deleted the znode in between.
            Phase::Held if has_present_claim => return self.grant(routes, reports),
            // The contender has left the queue, or its znode is gone, with its session or by
            // another client's delete. A pending release has nothing left to do.
            Phase::Idle | Phase::Lost => (Error::PlaceLost, Ok(())),
            // The creation of the znode has failed, so there is nothing to release.
            Phase::Failed(error) if !self.contender.has_znode() => {
                (RequestError::Op(error.clone()).into(), Ok(()))
            }
            Phase::Failed(error) => {
                let error = Error::from(RequestError::Op(error.clone()));
                // An ACL denies the deletion of the znode, which blocks all later contenders. There
                // may be no call left that would report the error, so log it too.
                warn!(self.logger, "a claim cannot be released, and keeps others from running its \
                    job: grant the permission, or stop this instance";
                    "path" => %self.contender.path(), "why" => %error);
                (error.clone(), Err(error))
            }
            _ => return RunnerStatus::Running,
        };
        reports.push_back((self.id, Report::Ended { error, released }));
        // The deletion of a znode that remains is retried without a caller.
        if self.contender.has_znode() { RunnerStatus::Orphaned } else { RunnerStatus::Over }
    }

    /// Reports the contender's position, if it has changed.
    pub(super) fn report(&mut self, standing: Standing, reports: &mut Reports) {
        if mem::replace(&mut self.standing, standing) != standing {
            reports.push_back((self.id, Report::Moved(standing)));
        }
    }

    /// Grants the lock, unless that has already happened or the caller has left.
    fn grant(&mut self, routes: &dyn RunnerRoutes, reports: &mut Reports) -> RunnerStatus {
        if self.was_granted || !self.contender.contends() {
            return RunnerStatus::Running;
        }
        let Some(znode) = self.contender.held() else { return RunnerStatus::Running };
        if !routes.has_valid_lease(self.session) {
            return RunnerStatus::AwaitsRenewal;
        }
        self.was_granted = true;
        reports.push_back((self.id, Report::Granted(znode.clone())));
        RunnerStatus::Running
    }

    /// Returns whether the lock has been granted, and has not been released.
    pub(super) fn is_granted(&self) -> bool {
        self.was_granted && self.contender.contends()
    }

    /// Reports that the position is lost. Returns the contender, whose znode may still exist.
    pub(super) fn end(
        mut self,
        error: Error,
        released: Result<(), Error>,
        reports: &mut Reports,
    ) -> Contender {
        self.report(Standing::Lost, reports);
        reports.push_back((self.id, Report::Ended { error, released }));
        self.contender
    }
}
