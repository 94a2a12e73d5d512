//! The rule for a request of a recipe that fails (docs/design/recipes.md, "Failed requests").
//!
//! A recipe passes each error that it cannot resolve to [`Retrier::retry`], and holds a [`Wait`]
//! while it waits for a request that has no timeout.

mod waits;
mod wakeups;
mod warnings;

use std::{
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};

use parking_lot::Mutex;

pub(super) use self::waits::{Wait, Waits};
use super::{Service, failure, inner::Inner, reporter::ClaimRole};
use crate::{
    base::{
        collections::NumericKey,
        op::{LimitName, OpError},
        path::Path,
    },
    client::Error,
    core::request::SubmitError,
    sys::task::Until,
};

/// The handler for the failed requests of one retry loop.
pub(super) struct Retrier {
    service: Arc<Inner>,
    job: Arc<Job>,
    /// The most lasting cause after which a request is repeated. A more lasting one ends the call.
    worst_retried: Cause,
}

/// The job that the requests are for.
struct Job {
    /// The path that the application has passed to the call.
    path: Path,
    /// Whether this is the job of a lock. Unlike other jobs, that runs on a drained instance too.
    is_lock: bool,
    /// Whether the requests are for a registration, and not for a job.
    is_registration: bool,
    /// The recent errors of the job's requests.
    streak: Mutex<Option<ErrorStreak>>,
    /// The number of warnings that have named the job. If there are too many jobs to name them all,
    /// those with the fewest warnings are named first.
    warnings: AtomicU32,
}

/// A series of errors with no long gap between them. Its duration decides when a warning is due,
/// and its refusals decide the delay.
#[derive(Clone)]
struct ErrorStreak {
    began_at: Duration,
    latest: Error,
    latest_at: Duration,
    /// The number of *refusals*, which are the errors that were not transient.
    refusals: u32,
    /// The time after which another error begins a new streak.
    ends_at: Duration,
}

/// The class of an error or a wait, by the way in which its cause can go away. The classes of
/// errors are ordered from the most fleeting to the most lasting.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Cause {
    /// It usually passes by itself, such as an election or a lost session.
    Transient,
    /// It passes when others release a resource, such as the room in a quota.
    Shortage,
    /// It needs a change of the program, the permissions or the recipe's znodes.
    Permanent,
    /// The application does not poll the call. No error has this cause.
    NotPolled,
}

impl NumericKey for Cause {
    fn number(&self) -> u64 {
        *self as u64
    }
}

impl Retrier {
    /// Creates the handler for a job whose claim has this `role` and `path`.
    pub(super) fn new(service: &Service, role: ClaimRole, path: &Path) -> Self {
        let is_lock = matches!(role, ClaimRole::Lock(_));
        // With a failure policy the call should keep going, so it also waits out a shortage. A
        // policy does not apply to locks.
        let has_policy = service.failure_policy.is_some() && !is_lock;
        Self {
            service: Arc::clone(&service.inner),
            // The claim of a schedule or a partition lies below the application's path, which
            // `root` returns.
            job: Arc::new(Job { is_lock, ..Job::new(role.root(path)) }),
            worst_retried: if has_policy { Cause::Shortage } else { Cause::Transient },
        }
    }

    /// Creates the handler for a registration below `parent`, whose znode has to be created again.
    /// It outlasts every refusal, because no call is left that could return the error.
    pub(super) fn of_registration(service: &Arc<Inner>, parent: &Path) -> Self {
        let job = Arc::new(Job { is_registration: true, ..Job::new(parent.clone()) });
        Self { service: Arc::clone(service), job, worst_retried: Cause::Permanent }
    }

    /// Waits until the request that has failed with `error` may be repeated. Warns of a transient
    /// error once it has lasted for [`WARN_AFTER`], and of any other at once.
    ///
    /// Fails with the error that must end the call.
    pub(super) async fn retry(&self, error: Error) -> Result<(), Error> {
        let cause = Cause::of(&error);
        // Even a registration ends with its service or its member.
        if cause > self.worst_retried
            || matches!(error, Error::ServiceClosed | Error::Closed { .. })
        {
            return Err(error);
        }

        let client = &self.service.client;
        let now = client.now();
        let streak = self.job.record(&error, now);
        if cause != Cause::Transient || now.saturating_sub(streak.began_at) >= WARN_AFTER {
            self.service.waits.warn(client, &self.job, cause, &error);
        }

        if cause == Cause::Transient {
            return self.service.back_off(error).await;
        }
        // Back off exponentially. Each refused attempt costs an entry in the Raft log, and a
        // refusal can last for hours.
        let delay = client.sleep(failure::default_delay(streak.refusals));
        // A shutdown ends the delay, and its error ends the call.
        delay.until(self.service.terms_ended.wait()).await?;
        // The sleep of a stopped host ends at once, so the caller's loop would spin.
        if client.is_stopped() { Err(Error::stopped_without_effect()) } else { Ok(()) }
    }

    /// Handles the error of a check that is repeated anyway. Warns if the cause is permanent, but
    /// does not end the call, whose running jobs are not affected.
    pub(super) fn report(&self, error: &Error) {
        let cause = Cause::of(error);
        if cause == Cause::Permanent {
            self.service.waits.warn(&self.service.client, &self.job, cause, error);
        }
    }

    /// Records that the job cannot run until the result is dropped. The service warns if that takes
    /// longer than [`WARN_AFTER`].
    pub(super) fn wait(&self) -> Wait {
        Wait::begin(&self.service, Arc::clone(&self.job))
    }
}

impl Job {
    fn new(path: Path) -> Self {
        Self {
            path,
            is_lock: false,
            is_registration: false,
            streak: Mutex::new(None),
            warnings: AtomicU32::new(0),
        }
    }

    /// Adds `error` to the current streak, or begins a new one. Returns that streak.
    fn record(&self, error: &Error, now: Duration) -> ErrorStreak {
        let mut current = self.streak.lock();
        let (began_at, mut refusals) = match current.take() {
            Some(earlier) if now < earlier.ends_at => (earlier.began_at, earlier.refusals),
            Some(_) | None => (now, 0),
        };

        // The next request may take a whole request timeout to fail, which by default is slightly
        // more than `WARN_AFTER`. The streak must outlast that, and the delay before the request.
        let mut gap_max = 2 * WARN_AFTER;
        if Cause::of(error) != Cause::Transient {
            refusals = refusals.saturating_add(1);
            gap_max += failure::default_delay(refusals);
        }
        let ends_at = now.saturating_add(gap_max);
        let streak =
            ErrorStreak { began_at, latest: error.clone(), latest_at: now, refusals, ends_at };
        *current = Some(streak.clone());
        streak
    }

    /// Returns the latest error, if it has occurred at or after `since`.
    fn error_since(&self, since: Duration) -> Option<Error> {
        match &*self.streak.lock() {
            Some(streak) if streak.latest_at >= since => Some(streak.latest.clone()),
            Some(_) | None => None,
        }
    }
}

impl Cause {
    pub(super) fn of(error: &Error) -> Self {
        if error.is_transient() {
            return Self::Transient;
        }
        let is_shortage = match (error, error.op_cause()) {
            (Error::NoThread { .. }, _) | (_, Some(OpError::Quota { .. })) => true,
            (Error::Submit(SubmitError::Limit { limit, .. }), _)
            | (_, Some(OpError::Limit { limit, .. })) => is_shared(*limit),
            _ => false,
        };
        if is_shortage { Self::Shortage } else { Self::Permanent }
    }
}

/// Returns whether a limit counts a resource that other clients use too, and so may release. Any
/// other limit refuses the same request every time.
fn is_shared(limit: LimitName) -> bool {
    match limit {
        LimitName::Sessions
        | LimitName::SessionLeases
        | LimitName::Leases
        | LimitName::Ephemerals
        | LimitName::Nodes
        | LimitName::QuotaNodes
        | LimitName::QuotaBytes
        | LimitName::WindowCount
        | LimitName::WindowBytes => true,
        LimitName::PayloadBytes
        | LimitName::PathBytes
        | LimitName::Guards
        | LimitName::Operations
        | LimitName::TxnBytes
        | LimitName::ResultBytes
        | LimitName::SubtreeNodes
        | LimitName::NodeTtl
        | LimitName::NestedQuotas
        | LimitName::ParentPathBytes => false,
    }
}

/// The time for which a job may be kept from running without a warning. An election, or a remote
/// client's move to another member, takes less.
const WARN_AFTER: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{base::op::Rights, core::request::RequestError};

    #[test]
    fn only_a_limit_that_others_can_make_room_in_is_a_shortage() {
        let path = Path::root();
        let refused = |error: OpError| Error::from(RequestError::Op(error));
        let limit = |limit| OpError::Limit { limit, value: 2, max: 1 };
        let quota =
            OpError::Quota { path: path.clone(), limit: LimitName::QuotaBytes, value: 2, max: 1 };
        let sessions = SubmitError::Limit { limit: LimitName::Sessions, value: 2, max: 1 };
        for (error, expected) in [
            (SubmitError::DiskFull.into(), Cause::Transient),
            (Error::timed_out(), Cause::Transient),
            (refused(OpError::InTxn { index: 1, cause: Box::new(quota) }), Cause::Shortage),
            (refused(limit(LimitName::Nodes)), Cause::Shortage),
            (sessions.into(), Cause::Shortage),
            (Error::NoThread { why: "the limit is reached".into() }, Cause::Shortage),
            (refused(limit(LimitName::PayloadBytes)), Cause::Permanent),
            (refused(OpError::NoAuth { path, right: Rights::CREATE }), Cause::Permanent),
            (Error::ServiceClosed, Cause::Permanent),
        ] {
            assert_eq!(Cause::of(&error), expected, "{error}");
        }
    }
}
