//! The report of a partition's job that has failed.

use std::{fmt, time::Duration};

use crate::service::{FailureCause, FailurePolicy, JobFailure};

/// The report of a partition's job that has failed. See
/// [`Partitioning::restart_on_failure`](super::Partitioning::restart_on_failure).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PartitionFailure {
    /// The partition of the job.
    pub partition: u32,
    /// The way in which the job has ended.
    pub cause: FailureCause,
    /// The number of consecutive failures, including this one. The count starts again when the
    /// partition moves, and with the failure of a job that had run for a minute.
    pub failures: u32,
    /// The time after which the job is started again, unless the partition moves first.
    pub delay: Duration,
}

impl PartitionFailure {
    /// Returns the policy that passes the failures of partitions to `report`.
    pub(super) fn policy(report: impl Fn(&Self) + Send + Sync + 'static) -> FailurePolicy {
        FailurePolicy::restart(move |failure| {
            let JobFailure { partition, cause, failures, delay, .. } = failure.clone();
            // A failure without a partition is not that of a partition's job, and has no such
            // report.
            if let Some(partition) = partition {
                report(&Self { partition, cause, failures, delay });
            }
        })
    }
}

impl fmt::Display for PartitionFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, cause, failures, delay } = self;
        write!(f, "the job of partition {partition} {cause}")?;
        write!(f, " (failure {failures}; it restarts in {delay:?})")
    }
}
