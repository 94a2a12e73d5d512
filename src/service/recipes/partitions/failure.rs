//! The failure of a partition's job, and the delay before it is restarted.

use std::{any::Any, fmt, time::Duration};

/// The report of a partition's job that has failed. See
/// [`Partitioning::restart_on_failure`](super::Partitioning::restart_on_failure).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PartitionFailure {
    /// The partition of the job.
    pub partition: u32,
    /// The way in which the job has ended.
    pub cause: PartitionFailureCause,
    /// The number of consecutive failures, including this one. The count starts again when the
    /// partition moves, and with the failure of a job that had run for a minute.
    pub failures: u32,
    /// The time after which the job is started again, unless the partition moves first.
    pub delay: Duration,
}

/// The cause of a [`PartitionFailure`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PartitionFailureCause {
    /// The job has panicked.
    #[non_exhaustive]
    Panicked {
        /// The message of the panic.
        message: String,
    },
    /// The job has returned without notice. Its output is discarded, even if it is an error.
    Returned,
}

/// The value with which a job has panicked.
pub(super) type Payload = Box<dyn Any + Send>;

impl PartitionFailure {
    pub(super) fn new(partition: u32, panic: Option<&Payload>, failures: u32) -> Self {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let delay = DELAY_MIN.saturating_mul(factor).min(DELAY_MAX);
        let cause = panic.map_or(PartitionFailureCause::Returned, |payload| {
            PartitionFailureCause::Panicked { message: message(payload) }
        });
        Self { partition, cause, failures, delay }
    }
}

impl fmt::Display for PartitionFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, failures, delay, .. } = self;
        write!(f, "the job of partition {partition} ")?;
        match &self.cause {
            PartitionFailureCause::Panicked { message } => write!(f, "panicked: {message}")?,
            PartitionFailureCause::Returned => f.write_str("returned without notice")?,
        }
        write!(f, " (failure {failures}; it restarts in {delay:?})")
    }
}

fn message(payload: &Payload) -> String {
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("a value that is not a string").to_owned()
}

const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(30);
/// A job that has run for this long counts as recovered.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);
