//! The failures of jobs, and the policy that restarts them (docs/jobs.md, "Failures").
//!
//! A term records the [`TermFailure`] of its job. Without a [`FailurePolicy`], the call then ends
//! with it. With one, the call passes it to a [`JobSupervisor`], which reports it as a
//! [`JobFailure`] and chooses the delay of the restart.

use std::{
    any::Any,
    fmt,
    panic::resume_unwind,
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use slog::Logger;

use super::{
    Service,
    inner::Inner,
    meter::{Meter, Metric},
    operating::{FailedJob, LastFailure},
};
use crate::{
    base::{path::Path, time::doubled},
    client::Error,
    sys::task::{Guarded, guarded},
};

/// The handling of a job that fails: it is reported, and restarted after a delay. See
/// [`Service::with_failure_policy`].
///
/// A job fails if it [returns an `Err`](super::JobOutput), panics or calls
/// [`Term::fail`](super::Term::fail). The job of a partition also fails if it returns although it
/// was not asked to stop. The delay doubles with each [consecutive failure](JobFailure::failures),
/// by default [from 100 ms to 30 s](Self::delays).
///
/// ```
/// use std::time::Duration;
/// use quorate::service::FailurePolicy;
/// let policy = FailurePolicy::restart(|failure| eprintln!("{failure}"))
///     .run_timeout(Duration::from_secs(600))
///     .run_attempts(3);
/// ```
#[derive(Clone)]
#[must_use]
#[doc(alias = "supervise", alias = "retry", alias = "backoff")]
pub struct FailurePolicy {
    report: Arc<dyn Fn(&JobFailure) + Send + Sync>,
    pub(super) run_timeout: Option<Duration>,
    pub(super) run_attempts: Option<u32>,
    first_delay: Duration,
    longest_delay: Duration,
}

/// The report of a job that has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobFailure {
    /// The path of the election, group or schedule.
    pub path: Path,
    /// The partition, if the job is that of one.
    pub partition: Option<u32>,
    /// The due time, if the job is a scheduled run.
    pub due: Option<SystemTime>,
    /// The way in which the job has ended.
    pub cause: FailureCause,
    /// The number of consecutive failures on this instance, including this one. The count starts
    /// again when a partition moves, and with the failure of a job that had run for a minute. For a
    /// scheduled run, it is the number of attempts at its due time in the whole cluster.
    pub failures: u32,
    /// The time after which the job may start again. It is zero after the last attempt of a run.
    pub delay: Duration,
}

/// The cause of a [`JobFailure`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FailureCause {
    /// The job has panicked.
    #[non_exhaustive]
    Panicked {
        /// The message of the panic.
        message: String,
    },
    /// The job of a partition has returned without an error, although it was not asked to stop.
    Returned,
    /// The job has returned an error, or called [`Term::fail`](super::Term::fail).
    #[non_exhaustive]
    Failed {
        /// The text of the error.
        message: String,
    },
    /// A scheduled run has exceeded its [timeout](FailurePolicy::run_timeout).
    TimedOut,
    /// A due time or a requested run has had an attempt, and gets no more. Usually its
    /// [attempts](FailurePolicy::run_attempts) are used up, and this follows the report of the last
    /// one. It is reported whenever the outcome is [`GivenUp`](super::ScheduleOutcome::GivenUp).
    GivenUp,
}

/// The reason why a term has ended with a failure.
pub(super) enum TermFailure {
    Panic(Payload),
    /// The job has returned an error, or called `Term::fail`, with this message.
    Error(String),
    /// A scheduled run has exceeded the timeout of its policy.
    Timeout,
}

/// The value with which a job has panicked.
pub(super) type Payload = Guarded<Box<dyn Any + Send>>;

/// Reports the failed jobs of one call, and applies the call's [`FailurePolicy`] to them.
#[derive(Clone)]
pub(super) struct JobSupervisor {
    pub(super) policy: FailurePolicy,
    path: Path,
    meter: Meter,
    logger: Logger,
    /// The service in which failures are published for `quorate jobs`. The call keeps it alive.
    service: Weak<Inner>,
}

/// Identifies the failed job among the jobs of a call.
#[derive(Clone, Copy)]
pub(super) enum FailureSubject {
    Leader,
    Partition(u32),
    /// A scheduled run, with its due time.
    Run(SystemTime),
}

/// The number of consecutive failures of one job.
#[derive(Default)]
pub(super) struct Streak(u32);

impl FailurePolicy {
    /// Creates a policy that calls `report` for each failure. `report` must not block. It may be
    /// called and dropped on the member's thread, and a panic in either is ignored.
    ///
    /// Failures are also logged, and counted in `quorate_job_failures_total`.
    pub fn restart(report: impl Fn(&JobFailure) + Send + Sync + 'static) -> Self {
        let report = Guarded::new(report);
        Self {
            report: Arc::new(move |failure| guarded(|| report(failure))),
            run_timeout: None,
            run_attempts: None,
            first_delay: DELAY_MIN,
            longest_delay: DELAY_MAX,
        }
    }

    /// Sets the delay after the `first` failure, which doubles with each further one up to
    /// `longest`. Default: 100 ms and 30 s. A `first` below 1 ms counts as 1 ms, and a `longest`
    /// below `first` counts as `first`.
    ///
    /// This applies to every kind of job. For a schedule, a new leader waits for the rest of the
    /// delay too, so the restarts of a deployment do not use up the [attempts](Self::run_attempts).
    /// Later due times wait for the one that is failing, but a pause or a requested run does not.
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorate::service::FailurePolicy;
    /// let minute = Duration::from_secs(60);
    /// let patient = FailurePolicy::restart(|why| eprintln!("{why}")).delays(minute, 30 * minute);
    /// ```
    pub fn delays(self, first: Duration, longest: Duration) -> Self {
        // A delay of zero would stay zero when it is doubled, and a failing job would spin.
        let first_delay = first.max(Duration::from_millis(1));
        Self { first_delay, longest_delay: longest.max(first_delay), ..self }
    }

    /// Limits the time of each attempt of a [scheduled run](Service::schedule). By default there is
    /// no limit. Other jobs are not affected.
    ///
    /// At the timeout the term ends, and an async job is dropped. The job may be blocked, or have
    /// work on another thread, that relies on the last deadline which the term has reported to it.
    /// The schedule therefore continues only after that deadline, which takes up to one TTL. While
    /// a job blocks its thread, only other instances can continue.
    pub fn run_timeout(self, timeout: Duration) -> Self {
        Self { run_timeout: Some(timeout), ..self }
    }

    /// Sets the number of attempts in the whole cluster after which a due time of a
    /// [schedule](Service::schedule) is [given up](FailureCause::GivenUp). It must be at least 1.
    ///
    /// By default, a run gets ten attempts. If it fails or times out, it gets more, until the next
    /// due time or until ten attempts in a row have crashed.
    ///
    /// An attempt counts when it starts, which costs a write. So it also counts if its process
    /// crashes or loses its lease. It does not count if a shutdown or a drain ends the run, or if
    /// the future of the call is dropped.
    /// An [at-most-once](super::Schedule::at_most_once) time gets one attempt.
    pub fn run_attempts(self, attempts: u32) -> Self {
        Self { run_attempts: Some(attempts), ..self }
    }

    /// Returns the delay after this many consecutive failures.
    pub(super) fn delay(&self, failures: u32) -> Duration {
        doubled(self.first_delay, failures.saturating_sub(1)).min(self.longest_delay)
    }
}

impl fmt::Debug for FailurePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FailurePolicy")
            .field("run_timeout", &self.run_timeout)
            .field("run_attempts", &self.run_attempts)
            .field("first_delay", &self.first_delay)
            .field("longest_delay", &self.longest_delay)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for JobFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, cause, failures, delay, .. } = self;
        match (self.partition, self.due) {
            (Some(partition), _) => write!(f, "the job of partition {partition} of {path}")?,
            (None, Some(due)) => {
                let due = due.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                write!(f, "the run of {path} for Unix time {}", due.as_secs_f64())?;
            }
            (None, None) => write!(f, "the job of the leader of {path}")?,
        }
        write!(f, " {cause} (failure {failures}")?;
        if !delay.is_zero() {
            // After a run has timed out, the delay is the remaining time of a lease, and not a
            // round number. Digits below a millisecond are therefore dropped.
            let delay = Duration::new(delay.as_secs(), delay.subsec_millis() * 1_000_000);
            write!(f, "; it restarts in {delay:?}")?;
        }
        f.write_str(")")
    }
}

/// Continues a sentence about the job. A message is escaped, because it may quote untrusted data.
impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Panicked { message } => write!(f, "panicked: {}", message.escape_debug()),
            Self::Returned => f.write_str("returned without notice"),
            Self::Failed { message } => write!(f, "failed: {}", message.escape_debug()),
            Self::TimedOut => f.write_str("timed out"),
            Self::GivenUp => f.write_str("is given up"),
        }
    }
}

impl FailureCause {
    /// Returns the text that `quorate jobs` shows.
    fn summary(&self) -> String {
        match self {
            Self::Failed { message } => message.clone(),
            Self::Panicked { message } => format!("panicked: {message}"),
            Self::Returned | Self::TimedOut | Self::GivenUp => self.to_string(),
        }
    }
}

impl TermFailure {
    pub(super) fn cause(&self) -> FailureCause {
        match self {
            Self::Panic(payload) => panic_cause(payload),
            Self::Error(message) => FailureCause::Failed { message: message.clone() },
            Self::Timeout => FailureCause::TimedOut,
        }
    }

    /// Stores this failure where `quorate jobs` shows it. The failure ends its call, and often its
    /// process, so it counts as the first one and has no delay of a restart.
    pub(super) fn publish(&self, service: &Service, path: &Path, job: FailedJob) {
        let failure = LastFailure::new(service.client(), 1, &self.cause().summary());
        failure.publish(service, path, job, Duration::ZERO);
    }

    /// Ends a call that has no failure policy. Logs that the job is not restarted, and then resumes
    /// its panic or returns its error.
    pub(super) fn raise(self, service: &Service, path: &Path) -> Error {
        Self::log_end(service, path, &self.cause());
        self.into_error(path)
    }

    /// Logs that a job has failed, and is not restarted because its call has no failure policy.
    pub(super) fn log_end(service: &Service, path: &Path, cause: &FailureCause) {
        slog::warn!(service.client().shared().logger(), "a job has failed, and no longer runs on \
            this instance: a `FailurePolicy` would restart it"; "path" => %path, "why" => %cause);
    }

    /// Resumes a panic, or returns the error of the call.
    pub(super) fn into_error(self, path: &Path) -> Error {
        match self {
            Self::Panic(payload) => resume_unwind(payload.into_inner()),
            Self::Error(message) => Error::JobFailed { path: path.clone(), message },
            Self::Timeout => unreachable!("only a policy has a timeout"),
        }
    }
}

impl JobSupervisor {
    /// Creates the supervisor of the call at `path`. `recipe` is the label of its metrics.
    pub(super) fn new(
        policy: FailurePolicy,
        service: &Service,
        recipe: &'static str,
        path: &Path,
    ) -> Self {
        let logger = service.client().shared().logger();
        let service = Arc::downgrade(&service.inner);
        let meter = Meter::new(recipe, path);
        // Create the counter at 0 now, because an alert misses an increase that is also the first
        // sample.
        meter.add(&FAILURES, None, 0);
        Self { policy, path: path.clone(), meter, logger, service }
    }

    /// Reports a failure of a job that had run for `ran_for`. Returns the delay of its restart.
    pub(super) fn restart(
        &self,
        subject: FailureSubject,
        cause: FailureCause,
        streak: &mut Streak,
        ran_for: Duration,
    ) -> Duration {
        streak.0 = if ran_for >= STABLE_AFTER { 1 } else { streak.0.saturating_add(1) };
        let delay = self.policy.delay(streak.0);
        self.report(subject, cause, streak.0, delay);
        delay
    }

    /// Reports a failure in the metrics, to `quorate jobs`, in the log and to the policy's
    /// callback.
    pub(super) fn report(
        &self,
        subject: FailureSubject,
        cause: FailureCause,
        failures: u32,
        delay: Duration,
    ) {
        let (partition, due) = match subject {
            FailureSubject::Leader => (None, None),
            FailureSubject::Partition(partition) => (Some(partition), None),
            FailureSubject::Run(due) => (None, Some(due)),
        };
        let metric = if cause == FailureCause::GivenUp { &GIVEN_UP } else { &FAILURES };
        self.meter.increment(metric);

        // Only a scheduled run has a due time. Its schedule stores the failure in its own list of
        // runs.
        if due.is_none() {
            if let Some(service) = self.service.upgrade() {
                let job = match partition {
                    Some(partition) => FailedJob::Partition(partition),
                    None => FailedJob::Leader,
                };
                let failure = LastFailure::new(&service.client, failures, &cause.summary());
                failure.publish_in(&service, &self.path, job, delay);
            }
        }

        let path = self.path.clone();
        let failure = JobFailure { path, partition, due, cause, failures, delay };
        slog::warn!(self.logger, "a job has failed"; "failure" => %failure);
        (self.policy.report)(&failure);
    }
}

/// Returns the default delay after this many consecutive failures.
pub(super) fn default_delay(failures: u32) -> Duration {
    doubled(DELAY_MIN, failures.saturating_sub(1)).min(DELAY_MAX)
}

/// Describes a panic by its message.
pub(super) fn panic_cause(payload: &Payload) -> FailureCause {
    // `panic!` gives a `&str` for a literal, and a `String` for a formatted message.
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    FailureCause::Panicked { message: text.unwrap_or("a value that is not a string").to_owned() }
}

const FAILURES: Metric =
    Metric::new("quorate_job_failures_total", "jobs that have failed under a failure policy");
const GIVEN_UP: Metric =
    Metric::new("quorate_schedule_given_up_total", "due times that get no further attempt");

/// The default range of the delay before a restart.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(30);
/// A job that has run for this long counts as healthy, so its next failure begins a new streak.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(60);
