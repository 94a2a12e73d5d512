//! The error type of all handles.

use std::time::Duration;

use thiserror::Error;

use crate::{
    id::SessionId,
    op::OpError,
    path::Path,
    recipes::Failure,
    request::{Detach, RequestError, SubmitError, Unknown, WatchEnd},
};

/// The error of a call through any handle.
///
/// [`is_transient`](Self::is_transient) tells whether the cause can pass by itself, and
/// [`outcome_unknown`](Self::outcome_unknown) whether the request may have been applied.
///
/// ```
/// use quorate::client::Error;
/// use quorate::node::{RequestError, Unknown};
/// let error = Error::from(RequestError::Unknown(Unknown::TimedOut));
/// assert!(error.outcome_unknown() && !error.is_retryable());
/// assert!(Error::from(RequestError::NoLeader).is_retryable());
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// The request was refused at submission, and has no effect.
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// The request was submitted, and either failed or has an unknown outcome.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The write was not sent, because an earlier write of the session was refused and its result
    /// had not been read. This keeps the applied writes a prefix of the submitted ones.
    #[error("not sent: an earlier write was refused and its result has not been read")]
    Withheld,
    /// Not sent: the session is over.
    #[error("session {session} is over: {cause}")]
    SessionOver {
        /// The session.
        session: SessionId,
        /// Why.
        cause: Detach,
    },
    /// The watch is over.
    #[error("the watch is over: {0}")]
    WatchEnded(WatchEnd),
    /// The place in the queue was lost before its turn came.
    #[error("the place in the queue was lost")]
    PlaceLost,
    /// The lock was lost, or a shutdown began, before the work under it completed. The effects of
    /// the work so far remain.
    #[error("the lock was lost, or the service shut down, before the work completed")]
    LockLost,
    /// A write through a [`Term`](crate::service::Term) failed because the lock or leadership is no
    /// longer held. The write is never applied after another holder has taken over.
    #[error(
        "the lock or leadership at {path} was lost; the write {}",
        if *outcome_unknown { "may have been applied" } else { "was not applied" }
    )]
    #[non_exhaustive]
    TermLost {
        /// The path of the lock or election.
        path: Path,
        /// Whether the write had been sent and has no response.
        outcome_unknown: bool,
        /// The failed fencing guard, if the cluster refused the write.
        cause: Option<Box<OpError>>,
    },
    /// The job has finished, but the cluster refused to release its lock or leadership. That stays
    /// taken until the permission is granted or the session ends; the release is retried every 5 s.
    #[error("the job finished, but its lock could not be released and stays taken: {0}")]
    NotReleased(OpError),
    /// The [`Service`](crate::service::Service) was closed.
    #[error("the service was closed")]
    ServiceClosed,
    /// The host's inbox is full: it has too much to do.
    #[error("the inbox is full: it takes {max} requests")]
    Full {
        /// How many it takes.
        max: usize,
    },
    /// The system gave no random bytes for a secret or a recipe's id.
    #[error("the system gives no random bytes: {why}")]
    NoRandomness {
        /// What it said.
        why: String,
    },
    /// The node was stopped, or has ended: ask at another one. What was not submitted did nothing.
    #[error("the node is gone: {why}")]
    Closed {
        /// Why.
        why: String,
        /// Whether the request had been submitted before.
        submitted: bool,
    },
    /// The answer was taken before.
    #[error("the answer was taken before")]
    Taken,
}

/// Why nothing more comes from a node.
#[derive(Clone, Debug)]
pub(crate) enum NodeGone {
    /// Its member has ended, and why.
    Closed(String),
    /// The next node of the same member takes what is asked for again.
    Replaced,
}

impl NodeGone {
    /// What a request is told.
    pub(crate) fn error(&self, submitted: bool) -> Error {
        match self {
            Self::Closed(why) => Error::Closed { why: why.clone(), submitted },
            Self::Replaced if submitted => RequestError::Unknown(Unknown::NodeEnded).into(),
            Self::Replaced => RequestError::NoLeader.into(),
        }
    }
}

impl From<crate::path::PathError> for Error {
    fn from(error: crate::path::PathError) -> Self {
        Self::Submit(error.into())
    }
}

impl Error {
    /// Whether the request did nothing and may simply be asked again with the same handle, perhaps
    /// after a while. A node that is gone answers `false`: ask at another one.
    ///
    /// False when the [outcome is unknown](Self::outcome_unknown): a repeat might do the same thing
    /// twice. Look first what became of it, or guard the repeat by a version.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Submit(error) => error.is_retryable(),
            Self::Request(error) => error.is_retryable(),
            Self::Closed { .. } => false,
            Self::Withheld | Self::Full { .. } | Self::NoRandomness { .. } => true,
            Self::PlaceLost => true,
            Self::WatchEnded(_) | Self::SessionOver { .. } | Self::Taken => false,
            Self::LockLost | Self::TermLost { .. } | Self::NotReleased(_) => false,
            Self::ServiceClosed => false,
        }
    }

    /// Returns whether the cause is temporary: no quorum, a timeout, overload, a full disk, or a
    /// lost session, lock or watch. The operation can succeed later, with a new session, lock or
    /// watch if that was lost.
    ///
    /// All other errors are permanent, such as an invalid path, a denied permission, an exceeded
    /// limit or a stopped member.
    ///
    /// Unlike [`is_retryable`](Self::is_retryable), this includes errors whose
    /// [outcome is unknown](Self::outcome_unknown). Repeat those only if that is harmless.
    ///
    /// ```
    /// use quorate::client::Error;
    /// assert!(Error::LockLost.is_transient());
    /// assert!(!Error::ServiceClosed.is_transient());
    /// ```
    pub fn is_transient(&self) -> bool {
        self.is_retryable()
            || self.is_session_lost()
            || matches!(
                self,
                Self::Request(RequestError::Unknown(_))
                    | Self::WatchEnded(_)
                    | Self::LockLost
                    | Self::TermLost { .. }
            )
    }

    /// How long to wait before the same request is taken, where that is known.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Submit(error) => error.retry_after(),
            _ => None,
        }
    }

    /// Whether the request may have taken effect, now or later.
    pub fn outcome_unknown(&self) -> bool {
        match self {
            Self::Request(error) => error.outcome_unknown(),
            Self::Closed { submitted, .. } => *submitted,
            Self::LockLost | Self::NotReleased(_) => true,
            Self::TermLost { outcome_unknown, .. } => *outcome_unknown,
            _ => false,
        }
    }

    /// The refusal of the replicated state machine, if it is one.
    ///
    /// ```
    /// use quorate::{OpError, client::Error, node::RequestError};
    /// let error = Error::from(RequestError::from(OpError::Root));
    /// assert_eq!(error.op(), Some(&OpError::Root));
    /// ```
    pub fn op(&self) -> Option<&OpError> {
        match self {
            Self::Request(RequestError::Op(error)) | Self::NotReleased(error) => Some(error),
            Self::TermLost { cause, .. } => cause.as_deref(),
            _ => None,
        }
    }

    /// Returns the error of the failed operation, whether it was alone or in a transaction.
    pub(crate) fn op_cause(&self) -> Option<&OpError> {
        match self.op()? {
            OpError::InTxn { cause, .. } => Some(cause),
            cause => Some(cause),
        }
    }

    /// Returns whether the znode or its parent does not exist.
    pub(crate) fn is_no_node(&self) -> bool {
        matches!(self.op_cause(), Some(OpError::NoNode { .. }))
    }

    /// Returns whether the request had no effect because its session had ended, or the node that
    /// served it. A `Member` may go on with a new node.
    pub(crate) fn is_session_lost(&self) -> bool {
        matches!(
            self,
            Self::SessionOver { .. }
                | Self::Submit(SubmitError::NotAttached { .. } | SubmitError::Ended(_))
        ) || matches!(self.op(), Some(OpError::SessionEnded { .. } | OpError::Moved { .. }))
    }

    /// Returns the error of a request to a stopped host.
    pub(crate) fn stopped(submitted: bool) -> Self {
        Self::Closed { why: "the node was stopped".into(), submitted }
    }

    /// The outcome of a request of which nothing was heard in time.
    pub(crate) fn timed_out() -> Self {
        Self::Request(RequestError::Unknown(Unknown::TimedOut))
    }

    /// The outcome of a request that was under way when its session ended.
    pub(crate) fn session_ended() -> Self {
        Self::Request(RequestError::Unknown(Unknown::SessionEnded))
    }
}

impl From<SubmitError> for Failure {
    /// What a refusal is to a recipe: one that would come again is the cluster's.
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::Limit { limit, value, max } => {
                Self::Op(OpError::Limit { limit, value, max })
            }
            _ => Self::NotDone,
        }
    }
}

impl From<RequestError> for Failure {
    /// What a failed request is to a recipe that asked for it.
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Op(error) => Self::Op(error),
            error if error.outcome_unknown() => Self::Unknown,
            _ => Self::NotDone,
        }
    }
}
