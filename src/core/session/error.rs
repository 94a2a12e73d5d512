//! The error type of all handles, and of a node's calls.
//!
//! The *inbox* that `Error::Full` names is the mailbox of calls. It is unrelated to `Host::inbox`,
//! which takes the messages of other members.

use std::time::Duration;

use thiserror::Error;

use crate::{
    base::{id::SessionId, op::OpError, path::Path},
    core::request::{Detach, Disposition, RequestError, SubmitError, Unknown, WatchEnd},
};

/// The error of a call through any handle, or on a [`Node`](crate::node::Node).
///
/// [`is_transient`](Self::is_transient) reports whether the cause is temporary, and
/// [`outcome_unknown`](Self::outcome_unknown) whether the request may have been applied.
///
/// ```
/// use quorate::client::Error;
/// use quorate::error::{RequestError, Unknown};
/// let error = Error::from(RequestError::Unknown(Unknown::TimedOut));
/// assert!(error.is_transient() && error.outcome_unknown());
///
/// let error = Error::from(RequestError::NoLeader);
/// assert!(error.is_transient() && !error.outcome_unknown());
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
    /// had not been read. This keeps the applied writes a prefix of the submitted ones. Read that
    /// result, and then retry.
    #[error("not sent: an earlier write was refused and its result has not been read")]
    Withheld,
    /// The request was not sent, because the session has ended or is no longer attached here. Open
    /// a new session, as a `Service` does by itself.
    #[error("session {session} has ended: {cause}")]
    SessionOver {
        /// The session.
        session: SessionId,
        /// The reason why it ended.
        cause: Detach,
    },
    /// The watch has ended. The [`WatchEnd`] gives the remedy.
    #[error("the watch has ended: {0}")]
    WatchEnded(WatchEnd),
    /// The contender lost its position in the queue before it acquired the lock or leadership. This
    /// usually means that its session has ended. Request the lock again. A
    /// [`Candidate`](crate::service::Candidate) that has resigned always reports this error.
    #[error("the position in the queue of the lock or election was lost")]
    PlaceLost,
    /// The lock was lost, or the work under it was interrupted by a shutdown, or in order to move
    /// it to another instance. The effects of the work so far remain. Check what it has done, and
    /// request the lock again.
    #[error("the lock was lost, or the service shut down, before the work completed")]
    LockLost,
    /// A write through a [`Term`](crate::service::Term) failed because the lock or leadership is no
    /// longer held. The write is never applied after another holder has taken over. Let the job
    /// end.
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
    /// The job has finished, but the cluster refused to release its lock or leadership. An ACL that
    /// denies `DELETE` has that effect on a remote client whose cluster still has the rules of 0.9.
    /// The claim stays until the release succeeds or the session ends; the release is retried every
    /// 5 s.
    #[error(
        "the job finished, but the cluster refused to release its lock, which is retried \
         automatically: {0}"
    )]
    NotReleased(OpError),
    /// A job has returned an error or called [`Term::fail`](crate::service::Term::fail), and no
    /// [failure policy](crate::service::Service::with_failure_policy) restarts it. Fix the cause
    /// in the message, or set a policy.
    #[error("the job at {path} has failed: {}", message.escape_debug())]
    #[non_exhaustive]
    JobFailed {
        /// The path of the lock, election, group or schedule.
        path: Path,
        /// The text of the job's error.
        message: String,
    },
    /// The [`Service`](crate::service::Service) was closed. This is how long-running calls end at a
    /// shutdown, so it is usually no failure.
    #[error("the service was closed")]
    ServiceClosed,
    /// The host is overloaded, and its inbox is full. Retry with backoff.
    #[error("the inbox is full ({max} requests); retry later")]
    Full {
        /// The capacity of the inbox, in requests.
        max: usize,
    },
    /// The operating system could not provide random bytes for a secret or a recipe's id. Retry,
    /// and check that the process's sandbox allows `getrandom`.
    #[error("cannot get random bytes from the operating system: {why}")]
    NoRandomness {
        /// The error from the operating system.
        why: String,
    },
    /// The node has stopped. Use another member. A request that was not submitted had no effect.
    #[error("the client is closed: {why}")]
    Closed {
        /// The reason why it stopped.
        why: String,
        /// Whether the request had already been submitted, in which case its outcome is unknown.
        submitted: bool,
    },
    /// The result of the completion was already taken. Keep the first result.
    #[error("the result was already taken")]
    Taken,
    /// Others held the lock or the semaphore permits for longer than the caller was willing to
    /// wait. The job did not run. Skip it, or try again later.
    #[error("{path} is held by others, and was not acquired within {timeout:?}")]
    #[non_exhaustive]
    NotAcquired {
        /// The path of the lock or semaphore.
        path: Path,
        /// The time that the caller allowed for the wait.
        timeout: Duration,
    },
    /// The path is used by another recipe, with other parameters, or for other data. Nothing was
    /// changed. Make all callers agree, use another path, or delete the subtree if it is no longer
    /// in use. `set_semaphore_limit` and `grow_partitions` change a size.
    #[error(
        "{path} holds {found}, but the call expects {expected}; make all callers agree, use \
         another path, or delete the znode if it is no longer in use"
    )]
    #[non_exhaustive]
    Conflict {
        /// The znode that does not match the call.
        path: Path,
        /// A description of what the znode holds.
        found: String,
        /// A description of what the call needs.
        expected: String,
    },
    /// An argument of a recipe, or the result of a function that was passed to it, is out of range.
    /// The message gives the allowed range.
    #[error("invalid {name} {value}: must be {allowed}")]
    #[non_exhaustive]
    InvalidArgument {
        /// The name of the argument.
        name: &'static str,
        /// The rejected value.
        value: String,
        /// A description of the allowed values.
        allowed: String,
    },
    /// A znode's data is not JSON of the requested type. Correct the value or the type.
    #[error("cannot decode the JSON value at {path}: {why}")]
    #[non_exhaustive]
    Decode {
        /// The path of the znode.
        path: Path,
        /// The decoder's message.
        why: String,
    },
    /// A value cannot be represented as JSON. Nothing was written. Correct the value or its type.
    #[error("cannot encode the value for {path} as JSON: {why}")]
    #[non_exhaustive]
    Encode {
        /// The path that was to be written.
        path: Path,
        /// The encoder's message.
        why: String,
    },
    /// The operating system refused to start a thread for a blocking job. Raise the thread limit,
    /// or use an async job.
    #[error("cannot start a thread for a job: {why}; raise the thread limit, or use an async job")]
    #[non_exhaustive]
    NoThread {
        /// The error from the operating system.
        why: String,
    },
    /// Other writes came between the read and the write of every attempt of an
    /// [`update`](crate::service::Service::update), until the attempts had used up the request
    /// timeout. The update was not applied. Retry, or make the other writers use `update` so that
    /// they take turns.
    #[error(
        "{path} was changed during each of {attempts} attempts to update it, and the update was \
         not applied; retry, or make the other writers use `update` or `transact`, so that they \
         take turns"
    )]
    #[non_exhaustive]
    Contended {
        /// The path of the znode.
        path: Path,
        /// The number of times that the update was attempted.
        attempts: u32,
    },
    /// The path of a [named registration](crate::service::Service::register_as) has the znode of
    /// someone else. Choose another name, or retry when that is gone.
    #[error(
        "the name {path} is taken; choose another, or retry when its holder has removed it or its \
         session has expired"
    )]
    #[non_exhaustive]
    NameTaken {
        /// The path of the znode.
        path: Path,
    },
    /// The call has timed out without any effect, because its member has an anchor and has not
    /// joined or founded a cluster yet. The message has the cause and its remedy.
    #[error("timed out, because the member has not started yet: {why}")]
    #[non_exhaustive]
    NotStarted {
        /// What the member waits for.
        why: String,
    },
    /// A local copy is being loaded again, and may lack acknowledged writes. It catches up by
    /// itself. Wait for its next change, or read the znodes.
    #[error("the copy of {path} is behind, because it is being loaded again, or a batch waits")]
    #[non_exhaustive]
    Behind {
        /// The followed path.
        path: Path,
    },
    /// A remote client cannot load a subtree, because its changes fill the connection, or ACLs hide
    /// further znodes during each load. Follow a smaller subtree, write less to it, or follow it on
    /// a member.
    #[error(
        "cannot load {path}: it changes faster than the connection carries, or the connection \
         keeps breaking; follow a smaller subtree, write less to it, or follow it on a member"
    )]
    #[non_exhaustive]
    ChangesTooFast {
        /// The followed path.
        path: Path,
    },
    /// An ACL hides znodes that a [`Mirror`](crate::service::Mirror) has shown. They still exist,
    /// and keep their last values in the copy. Give the service `READ` on them again.
    #[error(
        "an ACL hides {}, so the copy keeps the last known data; check the password and the ACL",
        first_of(paths)
    )]
    #[non_exhaustive]
    Hidden {
        /// The hidden znodes, in the order of their paths.
        paths: Vec<Path>,
    },
    /// `Client::set_voters` has not moved the votes to the requested addresses. The message has the
    /// cause, and says whether the cluster goes on with the change. It is safe to repeat the call.
    #[error("the voters are not the requested ones: {why}")]
    #[non_exhaustive]
    VotersNotSet {
        /// The cause and its remedy.
        why: String,
    },
    /// The handle was created before a `fork`, and this is the child, which has none of the threads
    /// that serve it. Fork first, and then start the member or the client.
    #[error(
        "this process was forked from the one that started the member or client, and lacks its \
         threads; fork first, and start it afterwards"
    )]
    Forked,
}

/// Names the first of `paths`, and counts the others.
fn first_of(paths: &[Path]) -> String {
    match paths {
        [] => "no znode".to_owned(),
        [only] => only.to_string(),
        [first, others @ ..] => format!("{first} and {} more", others.len()),
    }
}

/// The reason why a node sends no more responses.
#[derive(Clone, Debug)]
pub(crate) enum NodeGone {
    /// The member has stopped, for this reason.
    Closed(String),
    /// The member has replaced this node with a new one, which accepts retries.
    Replaced,
}

impl NodeGone {
    /// Returns the error for an unanswered request. `submitted` says whether the request had
    /// reached the node, and so may have been applied.
    pub(crate) fn error(&self, submitted: bool) -> Error {
        match self {
            Self::Closed(why) => Error::Closed { why: why.clone(), submitted },
            Self::Replaced if submitted => RequestError::Unknown(Unknown::NodeEnded).into(),
            // The request had no effect. This error is retryable, and a retry reaches the new node.
            Self::Replaced => RequestError::NoLeader.into(),
        }
    }

    /// Returns the error for a request that changes nothing, or had not reached the node.
    pub(crate) fn error_without_effect(&self) -> Error {
        self.error(false)
    }

    /// Returns the error for a request that may have been applied.
    pub(crate) fn error_with_unknown_outcome(&self) -> Error {
        self.error(true)
    }
}

impl From<crate::base::path::PathError> for Error {
    fn from(error: crate::base::path::PathError) -> Self {
        Self::Submit(error.into())
    }
}

impl Error {
    /// Returns `true` if the request had no effect and can be retried with the same handle,
    /// possibly after a delay. Returns `false` if the node has stopped; use another member then.
    ///
    /// Also returns `false` if the [outcome is unknown](Self::outcome_unknown), because a retry
    /// could apply the request twice. Check its effect first, or make the retry conditional on a
    /// version.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Submit(error) => error.is_retryable(),
            Self::Request(error) => error.is_retryable(),
            Self::Closed { .. } => false,
            Self::Withheld | Self::Full { .. } | Self::NoRandomness { .. } => true,
            Self::NotStarted { .. } | Self::Behind { .. } => true,
            Self::PlaceLost | Self::NotAcquired { .. } | Self::Contended { .. } => true,
            Self::WatchEnded(_) | Self::SessionOver { .. } | Self::Taken => false,
            Self::LockLost | Self::TermLost { .. } | Self::NotReleased(_) => false,
            Self::ServiceClosed | Self::Conflict { .. } | Self::InvalidArgument { .. } => false,
            Self::Decode { .. } | Self::Encode { .. } | Self::NoThread { .. } => false,
            Self::JobFailed { .. } | Self::VotersNotSet { .. } | Self::Forked => false,
            Self::ChangesTooFast { .. } | Self::Hidden { .. } | Self::NameTaken { .. } => false,
        }
    }

    /// Returns whether the cause is temporary: no quorum, a timeout, overload, a full disk, or a
    /// lost session, lock, watch or scan. The operation can succeed later, once the lost session,
    /// lock, watch or scan is replaced.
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
                Self::Request(
                    RequestError::Unknown(_) | RequestError::Op(OpError::ScanExpired { .. })
                ) | Self::Submit(SubmitError::Compacted { .. })
                    | Self::WatchEnded(_)
                    | Self::LockLost
                    | Self::TermLost { .. }
            )
    }

    /// Returns how long to wait before retrying, if known.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Submit(error) => error.retry_after(),
            _ => None,
        }
    }

    /// Returns `true` if the request may have been applied, or may still be.
    pub fn outcome_unknown(&self) -> bool {
        match self {
            Self::Request(error) => error.outcome_unknown(),
            Self::Closed { submitted, .. } => *submitted,
            // The job has run, at least in part, so it may have had effects.
            Self::LockLost | Self::NotReleased(_) | Self::JobFailed { .. } => true,
            Self::TermLost { outcome_unknown, .. } => *outcome_unknown,
            _ => false,
        }
    }

    /// Returns the error from the replicated state machine, if it rejected the request.
    ///
    /// ```
    /// use quorate::{Error, error::RequestError, tree::OpError};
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

    /// Returns whether the request had no effect because its session had ended or had been attached
    /// elsewhere, or because the node that served the session had ended. A new session can then
    /// succeed, since a `Member` may go on with a new node.
    pub(crate) fn is_session_lost(&self) -> bool {
        match self {
            Self::SessionOver { .. } => true,
            Self::Submit(error) => error.disposition() == Disposition::SessionLost,
            // `Moved` means that the session has been attached elsewhere.
            _ => matches!(self.op(), Some(OpError::SessionEnded { .. } | OpError::Moved { .. })),
        }
    }

    /// Returns the index of the guard that refused a transaction.
    pub(crate) fn failed_guard(&self) -> Option<u64> {
        match self.op_cause()? {
            OpError::GuardFailed { index, .. } => Some(*index),
            _ => None,
        }
    }

    /// Returns an [`InvalidArgument`](Self::InvalidArgument) error.
    pub(crate) fn invalid(
        name: &'static str,
        value: impl ToString,
        allowed: impl Into<String>,
    ) -> Self {
        Self::InvalidArgument { name, value: value.to_string(), allowed: allowed.into() }
    }

    /// Returns the error of a request to a stopped host. `submitted` says whether the request may
    /// have been applied.
    pub(crate) fn stopped(submitted: bool) -> Self {
        Self::Closed { why: "the node was stopped".into(), submitted }
    }

    /// Returns the error of a call to a stopped host that leaves no write with an unknown outcome.
    pub(crate) fn stopped_without_effect() -> Self {
        Self::stopped(false)
    }

    /// Returns the error for a response of the wrong kind to a request that changes nothing.
    pub(crate) fn unexpected_read_response() -> Self {
        Self::unexpected_response(false)
    }

    /// Returns the error for a response of the wrong kind to a write, which may have been applied.
    pub(crate) fn unexpected_write_response() -> Self {
        Self::unexpected_response(true)
    }

    /// Returns the error for a response of the wrong kind, which only a faulty member sends.
    fn unexpected_response(submitted: bool) -> Self {
        Self::Closed { why: "a member sent an unexpected response".into(), submitted }
    }

    /// Returns the error of a request that has timed out, and may still be applied.
    pub(crate) fn timed_out() -> Self {
        Self::Request(RequestError::Unknown(Unknown::TimedOut))
    }

    /// Returns the error of a request that was in flight when its session ended.
    pub(crate) fn session_ended() -> Self {
        Self::Request(RequestError::Unknown(Unknown::SessionEnded))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The argument of `error` is whether the request had reached the node. If a submitted write
    /// were reported as having no effect, its caller could retry it and so apply it twice.
    #[test]
    fn a_request_that_a_replaced_node_has_taken_has_an_unknown_outcome() {
        let unknown = RequestError::Unknown(Unknown::NodeEnded);
        assert_eq!(NodeGone::Replaced.error(true), Error::Request(unknown));
        assert_eq!(NodeGone::Replaced.error(false), Error::Request(RequestError::NoLeader));
    }
}
