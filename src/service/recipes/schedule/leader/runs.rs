//! One attempt at a due time or a requested run, and its outcome (docs/design/schedules.md).

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use super::{
    Leader, RunAttempt, ScheduleOutcome, Scheduler, is_outdated, retries::Refund, system_time,
};
use crate::{
    base::{
        mutant::Mutant,
        op::{Check, Field, Guard, Relation},
    },
    client::Error,
    service::{FailureCause, Term, failure::TermFailure, meter::Metric},
};

/// The reason for a run, with its time.
#[derive(Clone, Copy)]
pub(super) enum Occasion {
    /// A time of the schedule has come.
    Due(u64),
    /// An operator has asked for a run with this time.
    Requested(u64),
}

/// The end of one attempt.
enum AttemptEnd {
    /// The job has returned.
    Complete,
    /// The job was asked to stop, has lost its term, or was not started.
    Interrupted,
    /// The job has failed, panicked or timed out.
    Failed(TermFailure),
}

impl Leader<'_> {
    /// Makes one attempt at a due time. Returns whether this instance can go on leading.
    pub(super) async fn run<J: Future<Output = ()>>(
        &mut self,
        due: u64,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<bool, Error> {
        let Scheduler { service, schedule, .. } = self.scheduler;
        // A shutdown waits for the run, for up to its notice.
        let _running = service.inner.shutdown.delay_for_run(schedule.notice)?;
        // This instance is drained or cannot write, so another must make the run.
        if service.inner.fitness.is_lost(&self.scheduler.path) {
            return Ok(false);
        }

        // Only an at-most-once schedule records a time before its run. Each mutant reverses the
        // order for one kind of schedule.
        let records_first = if schedule.is_at_most_once {
            !Mutant::RecordsAfterRun.active()
        } else {
            Mutant::RecordsBeforeRun.active()
        };
        // `slack` is the time by which the start may exceed `max_delay`, because of the writes
        // below. It uses the latency before them, so that an outage during them cannot extend it.
        let slack = SLACK + service.client().shared().write_latency.allowance(1);
        if records_first {
            let mut progress_before = self.progress.clone();
            // `save` below also reports the times that were skipped. The copy is restored if a
            // shutdown begins meanwhile, and must not report them again.
            progress_before.outcomes.take_unreported();
            self.progress.open(schedule, due, self.clock.now());
            self.save().await?;
            if service.inner.shutdown.begun.get().is_some() {
                // The run has not begun, so the next leader can have it.
                self.progress = progress_before;
                self.save().await?;
                return Ok(false);
            }
        } else {
            // The report of the times that were skipped must not wait for a long run.
            self.save_losses().await?;
        }

        let was_attempted = self.progress.outcomes.attempted.of(due).started > 0;
        let attempt = match self.attempts_so_far(due) {
            Some(previous)
                if previous.count.started > 0
                    && previous.is_last(service.now(), self.last_failure) =>
            {
                // The last attempt has ended without an outcome, for example in a crash.
                self.give_up(due).await?;
                return Ok(true);
            }
            previous => self.begin_attempt(due, previous).await?,
        };

        // The writes above may have taken so long that the time is now too late to run.
        let lateness = Duration::from_millis(self.clock.now().saturating_sub(due));
        if lateness > schedule.max_delay.saturating_add(slack) {
            if !was_attempted {
                // The attempt that was just recorded does not take place. Without this reset, the
                // outcome would become `GivenUp`.
                self.progress.outcomes.attempted.started = 0;
            }
            self.conclude(due, ScheduleOutcome::Missed).await?;
            return Ok(true);
        }
        self.scheduler.meter.record(&LATENESS, lateness);
        self.attempt(Occasion::Due(due), attempt, job).await
    }

    /// Runs the job, and records the outcome unless a further attempt may follow. Returns whether
    /// this instance can go on. `attempt` is `None` if there is no policy.
    pub(super) async fn attempt<J: Future<Output = ()>>(
        &mut self,
        occasion: Occasion,
        attempt: Option<RunAttempt>,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<bool, Error> {
        let Scheduler { service, path, .. } = self.scheduler;
        let (Occasion::Due(due) | Occasion::Requested(due)) = occasion;
        let is_only_attempt = self.progress.outcomes.open.is_some();
        match (self.run_job(occasion, attempt.as_ref(), job).await?, attempt) {
            (AttemptEnd::Complete, _) => {
                self.conclude(due, ScheduleOutcome::Done).await?;
                Ok(true)
            }
            // Without a policy, a failure ends the call. No outcome is written, because the call
            // must end even if the cluster cannot be written. The next leader finds the failure in
            // the stored list of recent runs, which `history` maintains.
            (AttemptEnd::Failed(failure), None) => Err(failure.raise(service, path)),
            // After an interruption or a timeout, this leader resigns. A timeout needs no report
            // here: the task of `enforce_timeout` has made it, and keeps the leader's claim until
            // the end of the lease that the job was last promised.
            (AttemptEnd::Interrupted, _) | (AttemptEnd::Failed(TermFailure::Timeout), Some(_)) => {
                if is_only_attempt {
                    self.conclude(due, ScheduleOutcome::GivenUp).await?;
                }
                Ok(false)
            }
            (AttemptEnd::Failed(failure), Some(attempt)) => {
                // The job has ended, so only the policy determines the delay before a retry.
                let least_delay = Duration::ZERO;
                let delay = attempt.report(failure.cause(), least_delay, self.guard.term());
                if is_only_attempt {
                    self.conclude(due, ScheduleOutcome::GivenUp).await?;
                } else if let Some(delay) = delay {
                    self.back_off(attempt.count, delay);
                } else {
                    self.give_up(due).await?;
                }
                Ok(true)
            }
        }
    }

    /// Skips a time whose attempts are used up.
    async fn give_up(&mut self, due: u64) -> Result<(), Error> {
        // The list of runs gets an entry, although the job is not started.
        let is_requested = false;
        self.history.begin(due, self.clock.now(), is_requested).fail(FailureCause::GivenUp);
        self.conclude(due, ScheduleOutcome::GivenUp).await
    }

    /// Records the outcome of the open run, or else of the time `due`. After that write, the
    /// cluster refuses the writes of the run.
    async fn conclude(&mut self, due: u64, outcome: ScheduleOutcome) -> Result<(), Error> {
        if self.progress.outcomes.open.is_some() {
            self.progress.outcomes.close(outcome);
            if outcome == ScheduleOutcome::Done {
                // If an operator has requested a run of the due time that is waiting for its next
                // attempt, that due time is done too.
                self.progress.count_request_as_run(&self.scheduler.schedule, due);
            }
        } else {
            self.progress.complete(&self.scheduler.schedule, due, outcome);
        }

        // A write that the cluster rejects is repeated without resigning, unless an operator has
        // edited the progress. If this leader resigned at a full quota, each of its successors
        // would repeat the run.
        loop {
            match self.save().await {
                // `op` is the cause of a rejection, and `is_outdated` detects an operator's edit.
                Err(error) if error.op().is_some() && !is_outdated(&error) => {
                    self.retry(error).await?;
                }
                result => return result,
            }
        }
    }

    /// Runs the job in a term of its own.
    async fn run_job<J: Future<Output = ()>>(
        &mut self,
        occasion: Occasion,
        attempt: Option<&RunAttempt>,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<AttemptEnd, Error> {
        let Scheduler { service, schedule, .. } = self.scheduler;
        let (Occasion::Due(due) | Occasion::Requested(due)) = occasion;
        let is_requested = matches!(occasion, Occasion::Requested(_));
        // A request or an at-most-once time is recorded already, so no other leader would run it.
        // It therefore starts even during a shutdown.
        let is_recorded = self.progress.outcomes.open.is_some();
        // Unless it is cancelled below, `refund` takes back the attempt that was counted, so that
        // an interruption does not use up the attempts.
        let mut refund = Refund::new(self.scheduler, self.guard.term(), attempt);
        if !is_recorded && service.inner.shutdown.begun.get().is_some() {
            return Ok(AttemptEnd::Interrupted);
        }

        // The run is fenced by the mzxid of the leader's znode. The leader's next write changes
        // that, so a late write of this run fails even while the same instance leads.
        let token = self.token.expect("a leader without a token resigns");
        let to = token.as_u64();
        let check = Check::Compare { field: Field::Mzxid, is: Relation::Equal, to };
        let fence = Guard { check, ..self.guard.term().fence() };
        // There is no term for the run if the lease has run out.
        let Some(mut run) = self.guard.nested(token, fence)? else {
            return Ok(AttemptEnd::Interrupted);
        };
        refund.set_run(run.term());
        run.term().set_notice(schedule.notice);
        run.stop_on(self.scheduler.must_resign(), schedule.notice);

        let term = if Mutant::RunsShareTerm.active() { self.guard.term() } else { run.term() };
        let report = Arc::new(self.history.begin(due, self.clock.now(), is_requested));
        // Dropping this cancels the timeout.
        let _timeout = attempt.and_then(|attempt| {
            attempt.enforce_timeout(&service.inner, self.guard, run.term().clone(), &report)
        });
        let began_at = service.now();
        let output = run.run(|| job(system_time(due), term.clone())).await;
        // The number and the duration of the runs decide when this leader hands over.
        self.turn.add_run(service.now().saturating_sub(began_at));

        Ok(match (run.term().take_failure(), output) {
            (Some(failure), _) => {
                refund.cancel();
                report.fail(failure.cause());
                AttemptEnd::Failed(failure)
            }
            (None, Some(())) => {
                refund.cancel();
                report.complete();
                AttemptEnd::Complete
            }
            (None, None) => AttemptEnd::Interrupted,
        })
    }
}

const LATENESS: Metric = Metric::new(
    "quorate_schedule_lateness_seconds",
    "time from a due time to the start of its run",
);

/// The time allowed between choosing a due time and starting its run, beyond that for the writes.
const SLACK: Duration = Duration::from_secs(1);
