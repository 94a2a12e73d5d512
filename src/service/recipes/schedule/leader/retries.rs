//! A leader's account of the attempts at a due time (docs/design/recipes.md, "Schedule").

use std::{thread, time::Duration};

use bytes::Bytes;

use super::{ANSWER_MAX, Attempt, Leader, Scheduler, put};
use crate::{
    client::Error,
    op::{Op, Txn},
    service::{FailureCause, Term},
    task::unless,
};

/// Takes back the attempt of a run that has made way for a shutdown or another instance, when this
/// is dropped. A shutdown drops the whole leader of a run that outlasts its notice, so no later
/// step of that leader could do it.
pub(super) struct Refund<'a> {
    scheduler: &'a Scheduler,
    /// `None` if there is no attempt to take back.
    leadership: Option<&'a Term>,
    run: Option<Term>,
}

impl Leader<'_> {
    /// Returns the attempts at `due` so far, if there is a failure policy.
    pub(super) fn next_attempt(&self, due: u64) -> Option<Attempt> {
        let is_at_most_once = self.scheduler.schedule.is_at_most_once;
        let stored = self.stored_attempts.filter(|_| !is_at_most_once);
        let count = stored.unwrap_or_default().of(due);
        Some(Attempt { supervisor: self.scheduler.supervisor.clone()?, count, is_at_most_once })
    }

    /// Counts an attempt before it starts, because its process may not survive it.
    pub(super) async fn begin_attempt(&mut self, mut attempt: Attempt) -> Result<Attempt, Error> {
        attempt.count.started += 1;
        if attempt.is_at_most_once {
            return Ok(attempt);
        }
        let Scheduler { attempts, latest_attempt, .. } = self.scheduler;
        let count = put(attempts, attempt.count.encode(), self.stored_attempts.is_some());
        let latest = (!self.has_latest_attempt).then(|| put(latest_attempt, Bytes::new(), false));
        let ops = [self.set_own_data(self.candidates.data()), count].into_iter().chain(latest);
        self.write(Txn::all(ops)).await?;
        self.stored_attempts = Some(attempt.count);
        self.has_latest_attempt = true;
        Ok(attempt)
    }

    /// Reports a failed attempt, and waits for the next. Returns whether this instance goes on.
    pub(super) async fn back_off(
        &mut self,
        attempt: &Attempt,
        cause: FailureCause,
    ) -> Result<bool, Error> {
        let scheduler = self.scheduler;
        self.end_fence();
        let delay = attempt.report(cause, Duration::ZERO);
        if attempt.is_last() {
            return Ok(true);
        }
        let stays = async {
            scheduler.service.sleep(delay).await?;
            // The cause may be local, so another instance gets the next attempt.
            Ok(!self.has_successor(ANSWER_MAX, Duration::MAX).await?)
        };
        unless(scheduler.must_resign(), stays).await.unwrap_or(Ok(false))
    }
}

impl<'a> Refund<'a> {
    pub(super) fn new(
        scheduler: &'a Scheduler,
        leadership: &'a Term,
        attempt: Option<&Attempt>,
    ) -> Self {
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
        let had_notice =
            service.drain.begun.get().is_some() || service.fitness.is_lost(&self.scheduler.path);
        // The run may have cost the lease, as it may crash the process.
        let has_lost_lease = leadership.loss().is_some() && !had_notice;
        if has_failed || has_lost_lease || thread::panicking() {
            return;
        }
        let delete = Op::Delete { path: self.scheduler.latest_attempt.clone(), version: None };
        // The release of the claim waits for this write. If it fails, the attempt counts, as it
        // does after a crash.
        drop(leadership.txn(delete.into()));
    }
}
