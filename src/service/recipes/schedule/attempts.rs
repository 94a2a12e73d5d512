//! The attempts at a due time under a failure policy (docs/design/schedules.md, "Attempts").
//!
//! This file has the stored count of the attempts, the report of one that fails, and its timeout.
//! `leader/retries.rs` decides when the count is written.
//!
//! By default, only attempts without a result count towards the limit while the next due time has
//! not come. After each failure or timeout, the leader therefore copies the count to
//! `P/quorate-failed-attempt`, and the difference between the two counts is the number of crashes
//! in a row. The anchor's record does not have that znode, so in a new, empty tree all earlier
//! attempts count as crashes.

use std::{str, sync::Arc, time::Duration};

use bytes::Bytes;

use super::{as_millis, history::RunReport, system_time};
use crate::{
    base::{
        mutant::Mutant,
        op::{Op, Txn},
        path::Path,
    },
    client::{LeaseState, completion::Promise},
    service::{
        FailureCause, Term,
        failure::{FailureSubject, JobSupervisor},
        inner::Inner,
        job::JobGuard,
        operating::Run,
    },
    sys::task::Task,
};

/// The number of attempts that have started at one due time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct AttemptCount {
    pub(super) due: u64,
    pub(super) started: u32,
}

/// One attempt at a due time.
#[derive(Clone)]
pub(super) struct RunAttempt {
    /// The failure policy, and the place to report failures.
    pub(super) supervisor: JobSupervisor,
    /// The due time, and the number of this attempt, from 1.
    pub(super) count: AttemptCount,
    /// Whether this is the only attempt, whatever the policy allows. That applies to an
    /// at-most-once schedule, and to a run that an operator has requested.
    pub(super) is_at_most_once: bool,
    /// The time on the monotonic clock at which the following due time comes.
    pub(super) next_due_at: Duration,
    /// The znode that has the count as of the latest failure.
    pub(super) failure_path: Path,
}

impl AttemptCount {
    /// The name of the znode.
    pub(super) const NAME: &str = "quorate-attempts";
    /// The name of the znode with the count as of the latest attempt that has failed or timed out.
    /// It has the same form, without the child.
    pub(super) const FAILURE_NAME: &str = "quorate-failed-attempt";

    /// Parses the znode of the count. Invalid data stands for no attempts.
    ///
    /// The data leaves out the latest attempt, which is stored as the child `latest`, and
    /// `has_latest` says whether that child exists. An attempt that a shutdown or a drain
    /// interrupts does not count. Taking it back is then a deletion, which even a member with a
    /// full disk can submit.
    pub(super) fn parse(data: &[u8], has_latest: bool) -> Self {
        let Some(mut count) = Self::parse_data(data) else { return Self::default() };
        if has_latest {
            count.started = count.started.saturating_add(1);
        }
        count
    }

    fn parse_data(data: &[u8]) -> Option<Self> {
        let (due, started) = str::from_utf8(data).ok()?.strip_prefix(MARKER)?.split_once(' ')?;
        Some(Self { due: due.parse().ok()?, started: started.parse().ok()? })
    }

    /// Returns the data to store. It leaves out one attempt, for which the child `latest` stands.
    pub(super) fn encode(self) -> Bytes {
        format!("{MARKER}{} {}", self.due, self.started.saturating_sub(1)).into()
    }

    /// Returns the attempts at `due`, which are none if this count is for another time.
    pub(super) fn of(self, due: u64) -> Self {
        if self.due == due { self } else { Self { due, started: 0 } }
    }
}

impl RunAttempt {
    /// Returns whether no further attempt may start at the time `start`. `last_failure` is the
    /// count as of the latest failure, so the attempts since have crashed or lost their lease.
    pub(super) fn is_last(&self, start: Duration, last_failure: AttemptCount) -> bool {
        let AttemptCount { due, started } = self.count;
        if self.is_at_most_once {
            return true;
        }
        if let Some(attempts) = self.supervisor.policy.run_attempts {
            return started >= attempts;
        }
        let crashes = started.saturating_sub(last_failure.of(due).started);
        crashes >= RUN_ATTEMPTS || (started >= RUN_ATTEMPTS && start >= self.next_due_at)
    }

    /// Reports and stores the failure of this attempt. Returns the delay before the next attempt,
    /// which is at least `least_delay`, or `None` if no attempt follows.
    pub(super) fn report(
        &self,
        cause: FailureCause,
        least_delay: Duration,
        leadership: &Term,
    ) -> Option<Duration> {
        let AttemptCount { due, started } = self.count;
        let delay = self.supervisor.policy.delay(started).max(least_delay);
        let is_last = self.is_last(leadership.client().now().saturating_add(delay), self.count);
        let reported = if is_last { Duration::ZERO } else { delay };
        self.supervisor.report(FailureSubject::Run(system_time(due)), cause, started, reported);
        if is_last {
            return None;
        }
        if self.supervisor.policy.run_attempts.is_none() {
            // If this is refused, the next leader counts the attempt as a crash.
            let put = Op::Put { path: self.failure_path.clone(), data: self.count.encode() };
            drop(leadership.txn(Txn::new(put).for_recipe()));
        }
        Some(delay)
    }

    /// Ends the term `run` at its timeout, and then gives up the `leadership`. Returns the task
    /// that does so, which is cancelled when it is dropped, or `None` if the policy has no timeout.
    ///
    /// The job may block the thread of the leader. The task therefore runs on the host, and gives
    /// up the leadership so that another instance can continue the schedule.
    pub(super) fn enforce_timeout(
        &self,
        service: &Arc<Inner>,
        leadership: &Arc<JobGuard>,
        run: Term,
        report: &Arc<RunReport>,
    ) -> Option<Task> {
        let client = &service.client;
        let timeout = client.sleep(self.supervisor.policy.run_timeout?);
        let attempt = self.clone();
        // The references are weak, so that the sleeping task neither keeps the claim nor delays the
        // run's entry in the list of recent runs.
        let leadership = Arc::downgrade(leadership);
        let report = Arc::downgrade(report);
        let service = Arc::clone(service);
        let host = client.clone();
        Some(client.spawn_cancellable(async move {
            timeout.await;
            let Some(leadership) = leadership.upgrade() else { return };
            // The sleep also ends when the host stops, which is no timeout.
            if host.is_stopped() {
                return;
            }
            // `time_out` ends the run's term, and returns `None` if the run has just ended by
            // itself.
            let Some(cause) = run.time_out() else { return };
            if let Some(report) = report.upgrade() {
                report.fail(cause.clone());
            }

            // The job may rely on the claim until the deadline that it was last promised. Its term
            // has ended, so it cannot learn of a later deadline.
            let promised_until = match leadership.term().ownership().lease_state() {
                LeaseState::Held { until } if !Mutant::TimeoutBreaksLease.active() => until,
                _ => Duration::ZERO,
            };
            let remaining = promised_until.saturating_sub(host.now());
            attempt.report(cause, remaining, leadership.term());

            // The claim is kept only until that deadline, and not for the policy's whole delay. The
            // next leader waits for the rest of that delay, and can meanwhile obey an operator who
            // pauses the schedule or requests a run.
            let delay = host.sleep(remaining);
            // This task owns `leadership`, and so keeps the claim even if the application drops its
            // call of `schedule` or closes the service.
            host.spawn(async move {
                delay.await;
                release(&service, leadership);
            });
        }))
    }
}

/// Returns the time at which the last attempt at `due` has ended, or its start `began_at` if the
/// recent `runs` do not list it. A run that an operator has requested is not one of the attempts.
pub(super) fn end_of_last_attempt(due: u64, began_at: u64, runs: &[Run]) -> u64 {
    let listed = runs.iter().rfind(|run| run.due_ms == due && !run.is_requested);
    let ended_at = listed.map(|run| run.started_ms.saturating_add(as_millis(run.duration)));
    began_at.max(ended_at.unwrap_or(0))
}

/// Releases the claim of `leadership`, even if a blocked call still has a reference to that guard.
fn release(service: &Arc<Inner>, leadership: Arc<JobGuard>) {
    let term = leadership.term().clone();
    // Dropping the last reference to the guard releases the claim. If a blocked call has another
    // reference, it may never drop that, so the claim is released here.
    if Arc::into_inner(leadership).is_none() {
        // The deletion is deliberate, and must not be reported as a lost claim.
        term.expect_deletion();
        // `leave` deletes the claim's znode. Unlike a write of the term, it is retried even while
        // the lease is suspended. The host warns if the cluster refuses it.
        service.after_writes(move || term.ownership().leave(Promise::default()));
    }
}

/// By default, the fewest attempts at a due time, and the most that may crash in a row.
const RUN_ATTEMPTS: u32 = 10;
/// The start of the znode's data. The due time follows it, and then the number of attempts without
/// the latest one.
const MARKER: &str = "quorate:attempts ";
