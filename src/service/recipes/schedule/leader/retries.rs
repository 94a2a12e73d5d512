//! How a leader counts the attempts at a due time, and delays the next one
//! (docs/design/schedules.md, "Attempts").
//!
//! After a failure, the policy sets a delay before the next attempt. The leader spends this delay
//! in the loop in which it waits for due times, so it obeys a pause or a request for a run at once.
//! A new leader waits for the rest of the delay. It measures the delay from the end of the last
//! attempt if `P/quorate-runs` lists that attempt, and otherwise from the mtime of
//! `P/quorate-attempts`.

use std::{thread, time::Duration};

use bytes::Bytes;

use super::{ANSWER_MAX, AttemptCount, Leader, RunAttempt, Scheduler, end_of_last_attempt, put};
use crate::{
    base::op::{Op, Txn},
    client::Error,
    service::{Term, operating::Run, writes::WriteOrigin},
};

/// The wait before the next attempt at a due time.
#[derive(Clone, Copy)]
pub(super) struct AttemptBackoff {
    due: u64,
    /// The end of the wait, on the monotonic clock.
    until: Duration,
    /// Whether the last attempt was made on this instance.
    has_failed_here: bool,
}

/// A guard that takes a counted attempt back when it is dropped, unless the run has completed or
/// failed. A run that made way for a shutdown or a drain must not use up the attempts.
///
/// This needs a destructor, because a shutdown drops the whole leader if a run outlasts its notice.
pub(super) struct Refund<'a> {
    scheduler: &'a Scheduler,
    /// `None` if there is no attempt to take back.
    leadership: Option<&'a Term>,
    /// The term of the run, once that has begun.
    run: Option<Term>,
}

impl Leader<'_> {
    /// Returns the attempts at `due` so far, if there is a failure policy.
    pub(super) fn attempts_so_far(&mut self, due: u64) -> Option<RunAttempt> {
        let supervisor = self.scheduler.supervisor.clone()?;
        let is_at_most_once = self.scheduler.schedule.is_at_most_once;
        // The attempts of an at-most-once schedule are not stored, because each time has only one.
        let stored = if is_at_most_once { None } else { self.stored_attempts };
        // An error of the times ends the call as soon as this due time has its outcome.
        let next_due = self.scheduler.schedule.next(due).unwrap_or(Some(due));
        let next_due_at = next_due.map_or(Duration::MAX, |next_due| {
            let time_left = Duration::from_millis(next_due.saturating_sub(self.clock.now()));
            self.scheduler.service.now().saturating_add(time_left)
        });
        Some(RunAttempt {
            supervisor,
            count: stored.unwrap_or_default().of(due),
            is_at_most_once,
            next_due_at,
            failure_path: self.scheduler.failure_path.clone(),
        })
    }

    /// Records an attempt at `due` before it starts, because its process may not survive it.
    /// `previous` has the attempts so far, if there is a failure policy.
    pub(super) async fn begin_attempt(
        &mut self,
        due: u64,
        previous: Option<RunAttempt>,
    ) -> Result<Option<RunAttempt>, Error> {
        let Scheduler { schedule, attempts_path, latest_attempt_path, .. } = self.scheduler;
        let started = previous.as_ref().map_or(0, |attempt| attempt.count.started) + 1;
        let count = AttemptCount { due, started };
        let attempt = previous.map(|previous| RunAttempt { count, ..previous });
        // An at-most-once time is stored as passed before it starts, so there is nothing to count.
        if schedule.is_at_most_once {
            return Ok(attempt);
        }

        self.progress.outcomes.set_attempted(count);
        // Each write that a leader waits for sets its own znode, whose new mzxid fences the run.
        let mut txn = Txn::all([self.set_own_data(self.candidates.data())]);
        if attempt.is_some() {
            txn = txn.then(put(attempts_path, count.encode(), self.stored_attempts.is_some()));
            if !self.has_latest_attempt {
                let exists = false;
                txn = txn.then(put(latest_attempt_path, Bytes::new(), exists));
            }
            self.write_with_outcomes(txn).await?;
            self.stored_attempts = Some(count);
            self.has_latest_attempt = true;
        } else if schedule.max_delay < Duration::MAX {
            // Without a policy, only the outcomes note the attempt. A successor may skip the time
            // as too late, and must not report that it never started, so wait for the write.
            self.write_with_outcomes(txn).await?;
        } else {
            // Without a `max_delay`, this time is skipped only if an operator pauses the schedule.
            // That rare case is not worth a wait before every run.
            self.write_outcomes_in_background();
        }
        Ok(attempt)
    }

    /// Takes over the attempts of earlier leaders, of which the last has begun at `began_at`. The
    /// recent `runs` may tell when it has ended.
    pub(super) fn inherit_attempts(&mut self, began_at: u64, runs: &[Run]) {
        let Some(count) = self.stored_attempts else { return };
        // A delay is inherited only if the counted time remains to be run, and its latest attempt
        // was not taken back. An attempt that was taken back has not failed, and the delay before
        // it is over.
        if self.progress.inherit_attempts(count) && self.has_latest_attempt {
            self.inherited_attempt_at = Some(end_of_last_attempt(count.due, began_at, runs));
        }
    }

    /// Makes the next attempt wait for the rest of an earlier leader's delay. Otherwise the changes
    /// of leader during a deployment would use up the attempts. Call this after `agree_on_time`,
    /// because the elapsed part of the delay is measured on the agreed clock.
    pub(super) fn resume_backoff(&mut self) {
        let Some(attempt_at) = self.inherited_attempt_at else { return };
        let due = self.stored_attempts.unwrap_or_default().due;
        let Some(attempt) = self.attempts_so_far(due) else { return };
        let elapsed = Duration::from_millis(self.clock.now().saturating_sub(attempt_at));
        let delay = attempt.supervisor.policy.delay(attempt.count.started);
        let until = self.scheduler.service.now().saturating_add(delay.saturating_sub(elapsed));
        // There is no delay before a first attempt, or if no further attempt follows.
        if attempt.count.started > 0 && !attempt.is_last(until, self.last_failure) {
            self.backoff = Some(AttemptBackoff { due, until, has_failed_here: false });
        }
    }

    /// Ends the fence of an attempt that has failed, and makes the next one wait for `delay`.
    pub(super) fn back_off(&mut self, count: AttemptCount, delay: Duration) {
        let due = count.due;
        self.last_failure = count;
        let service = &self.scheduler.service;
        // Setting the leader's znode changes the mzxid that fences the failed attempt, so that its
        // late writes are refused.
        let session = WriteOrigin::Session(self.guard.term().session().clone());
        // If this fails, the next write ends the fence.
        drop(service.inner.txn(session, self.set_own_data(self.candidates.data()).into()));
        let until = service.now().saturating_add(delay);
        self.progress.outcomes.has_attempt_failed = true;
        self.backoff = Some(AttemptBackoff { due, until, has_failed_here: true });
    }

    /// Returns the time for which the next attempt at `due` must still wait.
    pub(super) fn remaining_backoff(&self, due: u64) -> Duration {
        match self.backoff {
            Some(backoff) if backoff.due == due => {
                backoff.until.saturating_sub(self.scheduler.service.now())
            }
            Some(_) | None => Duration::ZERO,
        }
    }

    /// Ends the backoff, and returns whether another instance should make the next attempt at
    /// `due`. The cause of a failure may be local.
    pub(super) async fn should_hand_over_attempt(&mut self, due: u64) -> Result<bool, Error> {
        match self.backoff.take() {
            Some(backoff) if backoff.due == due && backoff.has_failed_here => {
                // The successor has `ANSWER_MAX` to show that it is alive. `ahead_max` limits how
                // far its clock may be ahead, so that it does not skip times. This time is overdue
                // anyway, so no limit is needed.
                let ahead_max = Duration::MAX;
                self.has_successor(ANSWER_MAX, ahead_max).await
            }
            Some(_) | None => Ok(false),
        }
    }
}

impl<'a> Refund<'a> {
    pub(super) fn new(
        scheduler: &'a Scheduler,
        leadership: &'a Term,
        attempt: Option<&RunAttempt>,
    ) -> Self {
        // Only at-least-once attempts under a policy are stored, and so can be taken back.
        let is_counted = attempt.is_some_and(|attempt| !attempt.is_at_most_once);
        let leadership = if is_counted { Some(leadership) } else { None };
        Self { scheduler, leadership, run: None }
    }

    pub(super) fn set_run(&mut self, run: &Term) {
        self.run = Some(run.clone());
    }

    /// Keeps the attempt counted, because its run has completed or failed.
    pub(super) fn cancel(mut self) {
        self.leadership = None;
    }
}

impl Drop for Refund<'_> {
    fn drop(&mut self) {
        let Some(leadership) = self.leadership else { return };
        // The run may have failed or timed out just before its leader was dropped.
        let has_failed = self.run.as_ref().is_some_and(|run| run.take_failure().is_some());
        let service = &self.scheduler.service.inner;
        // A shutdown, a drain and a full disk all give the run notice. `fitness.is_lost` is true if
        // the instance must give up the job for one of the last two.
        let had_notice =
            service.shutdown.begun.get().is_some() || service.fitness.is_lost(&self.scheduler.path);
        // The run itself may have caused the loss of the lease, so the attempt then stays counted,
        // as after a crash.
        let has_lost_lease = leadership.loss().is_some() && !had_notice;
        if has_failed || has_lost_lease || thread::panicking() {
            return;
        }

        let delete = Op::Delete { path: self.scheduler.latest_attempt_path.clone(), version: None };
        // The release of the claim waits for this write. If it fails, the attempt counts, as it
        // does after a crash.
        drop(leadership.txn(delete.into()));
    }
}
