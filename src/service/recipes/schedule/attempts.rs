//! The attempts at a due time under a failure policy (docs/design/schedules.md).

use std::{str, sync::Arc, time::Duration};

use bytes::Bytes;

use super::{history::RunReport, system_time};
use crate::{
    client::{LeaseState, completion::Promise},
    mutant::Mutant,
    service::{
        FailureCause, Term,
        failure::{Subject, Supervisor},
        inner::Inner,
        job::JobGuard,
    },
    task::Task,
};

/// The number of attempts that have started at one due time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Count {
    pub(super) due: u64,
    pub(super) started: u32,
}

/// One attempt at a due time.
#[derive(Clone)]
pub(super) struct Attempt {
    pub(super) supervisor: Supervisor,
    pub(super) count: Count,
    pub(super) is_at_most_once: bool,
}

impl Count {
    /// Reads the znode of the count. Its data leaves out the latest attempt, which is its child.
    /// A member with a full disk can thus take that back. Other data stands for no attempts.
    pub(super) fn parse(data: &[u8], has_latest: bool) -> Self {
        let parse = || {
            let (due, started) =
                str::from_utf8(data).ok()?.strip_prefix(MARKER)?.split_once(' ')?;
            let started = started.parse::<u32>().ok()?.saturating_add(has_latest.into());
            Some(Self { due: due.parse().ok()?, started })
        };
        parse().unwrap_or_default()
    }

    /// Returns the data for a znode that has its child.
    pub(super) fn encode(self) -> Bytes {
        format!("{MARKER}{} {}", self.due, self.started.saturating_sub(1)).into()
    }

    /// Returns the count of `due`.
    pub(super) fn of(self, due: u64) -> Self {
        if self.due == due { self } else { Self { due, started: 0 } }
    }
}

impl Attempt {
    /// Returns whether no attempt may follow this one.
    pub(super) fn is_last(&self) -> bool {
        self.is_at_most_once || self.count.started >= self.supervisor.policy.run_attempts
    }

    /// Reports a failure after which the next attempt waits for at least `least_delay`. Returns
    /// that wait.
    pub(super) fn report(&self, cause: FailureCause, least_delay: Duration) -> Duration {
        let Count { due, started } = self.count;
        let delay = self.supervisor.policy.delay(started).max(least_delay);
        let delay = if self.is_last() { Duration::ZERO } else { delay };
        self.supervisor.report(Subject::Run(system_time(due)), cause, started, delay);
        delay
    }

    /// Ends the term `run` at its timeout, and then gives up the `leadership`.
    ///
    /// This runs on the host, because the job may block the thread of the leader.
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
        let leadership = Arc::downgrade(leadership);
        let report = Arc::downgrade(report);
        let service = Arc::clone(service);
        let host = client.clone();
        Some(client.spawn_cancellable(async move {
            timeout.await;
            let Some(leadership) = leadership.upgrade() else { return };
            let Some(cause) = (!host.is_stopped()).then(|| run.time_out()).flatten() else {
                return;
            };
            if let Some(report) = report.upgrade() {
                report.fail(cause.clone());
            }
            // The term has ended, so the job cannot learn of a later deadline.
            let promised = match leadership.term().ownership().lease_state() {
                LeaseState::Held { until } if !Mutant::TimeoutBreaksLease.active() => until,
                _ => Duration::ZERO,
            };
            let remaining = promised.saturating_sub(host.now());
            attempt.report(cause, remaining);
            // The next leader waits for the rest of the policy's delay, and can be paused then.
            let delay = host.sleep(remaining);
            // The guard keeps the claim, even if the call is dropped or its service is closed.
            host.spawn(async move {
                delay.await;
                let term = leadership.term().clone();
                // The last owner of the guard releases the claim, but a blocked call never does.
                if Arc::into_inner(leadership).is_none() {
                    term.expect_deletion();
                    // Unlike a write of the term, a release outlasts a suspended lease. The host
                    // warns if the cluster refuses it.
                    service.after_writes(move || term.ownership().leave(Promise::default()));
                }
            });
        }))
    }
}

const MARKER: &str = "quorate:attempts ";
