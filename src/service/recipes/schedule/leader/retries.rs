//! A leader's account of the attempts at a due time (docs/design/recipes.md, "Schedule").

use std::time::Duration;

use bytes::Bytes;

use super::{ANSWER_MAX, Attempt, Leader, Scheduler, put};
use crate::{
    client::Error,
    op::{Op, Txn},
    service::FailureCause,
    task::unless,
};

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

    /// Takes back an attempt that has made way for a shutdown or another instance. The leader must
    /// then resign.
    pub(super) async fn withdraw(&self, attempt: Option<&Attempt>) -> Result<(), Error> {
        let inner = &self.scheduler.service.inner;
        let had_notice = inner.drain.begun.get().is_some() || inner.fitness.is_lost();
        if !had_notice || attempt.is_none_or(|attempt| attempt.is_at_most_once) {
            return Ok(());
        }
        let delete = Op::Delete { path: self.scheduler.latest_attempt.clone(), version: None };
        self.guard.term().txn(delete.into()).await.map(drop)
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
