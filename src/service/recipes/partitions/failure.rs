//! The failure of a partition's job, and the delay before it is restarted.

use std::{any::Any, fmt, time::Duration};

/// The report of a job that has panicked, or returned without notice. See
/// [`Partitioning::restart_on_failure`](super::Partitioning::restart_on_failure).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PartitionFailure {
    /// The partition of the job.
    pub partition: u32,
    /// The message of the panic, or `None` if the job returned.
    pub panic: Option<String>,
    /// The number of consecutive failures on this instance, including this one.
    pub failures: u32,
    /// The time after which the job is started again, unless the partition moves first.
    pub delay: Duration,
}

/// The value with which a job has panicked.
pub(super) type Payload = Box<dyn Any + Send>;

impl PartitionFailure {
    pub(super) fn new(partition: u32, panic: Option<&Payload>, failures: u32) -> Self {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let delay = DELAY_MIN.saturating_mul(factor).min(DELAY_MAX);
        Self { partition, panic: panic.map(message), failures, delay }
    }
}

impl fmt::Display for PartitionFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, failures, delay, .. } = self;
        write!(f, "the job of partition {partition} ")?;
        match &self.panic {
            Some(message) => write!(f, "panicked: {message}")?,
            None => f.write_str("returned without notice")?,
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
