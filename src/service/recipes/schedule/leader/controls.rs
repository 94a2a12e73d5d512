//! An operator's pause of a schedule, and request for a run (docs/design/operating.md).

use std::time::SystemTime;

use bytes::Bytes;
use futures_lite::future::or;
use futures_util::future::try_join;
use slog::{info, warn};

use super::{Attempt, Count, Ended, Leader, Occasion, Scheduler};
use crate::{
    client::Error,
    mutant::Mutant,
    namespace::may_have_been_restored,
    op::{Op, OpError, Stat, Txn},
    path::Path,
    service::{Followed, Term, failure::Failure, operating::RESUME, writes::unchanged},
};

/// The znodes that an operator writes.
pub(in crate::service::recipes::schedule) struct Controls {
    paused: Followed<Option<Bytes>>,
    request: Followed<Option<Bytes>>,
}

impl Controls {
    pub(in crate::service::recipes::schedule) async fn load(
        scheduler: &Scheduler,
    ) -> Result<Self, Error> {
        let load = |path: &Path| Followed::value(scheduler.service.client(), path.clone()).loaded();
        let paths = &scheduler.paths;
        let (paused, request) = try_join(load(&paths.paused), load(&paths.request)).await?;
        Ok(Self { paused, request })
    }

    pub(super) async fn changed(&self) -> Result<(), Error> {
        or(self.paused.changed(), self.request.changed()).await.map(drop)
    }
}

impl Leader<'_> {
    /// Returns the stat of the request for a run, if there is one.
    pub(super) async fn find_request(&self) -> Result<Option<Stat>, Error> {
        if self.controls.request.get().is_none() {
            return Ok(None);
        }
        let request = self.read_control(&self.scheduler.paths.request).await?;
        Ok(request.map(|(_, stat)| stat).filter(|stat| self.kept_request != Some(stat.mzxid)))
    }

    /// Returns whether the schedule is paused, after ending a pause that is over.
    pub(super) async fn check_pause(&mut self) -> Result<bool, Error> {
        let Scheduler { path, paths, schedule, .. } = self.scheduler;
        let Some(data) = self.controls.paused.get() else { return Ok(false) };
        if data != RESUME {
            return Ok(true);
        }
        let marker = self.read_control(&paths.paused).await?;
        let Some((_, stat)) = marker.filter(|(data, _)| *data == RESUME) else { return Ok(true) };
        if self.kept_resume == Some(stat.mzxid) {
            return Ok(false);
        }
        let until = self.time_of(&stat);
        self.record.skip_until(schedule, until);
        let saved = self.save_with(Some((&paths.paused, &stat))).await;
        let is_kept = self.is_deletion_refused(saved)?;
        if is_kept {
            self.save().await?;
            self.kept_resume = Some(stat.mzxid);
        }
        info!(self.guard.term().logger(), "a schedule resumes, and skips the times of its pause";
            "path" => %path, "until_ms" => until);
        // The deletion of the znode ends the wait.
        Ok(!is_kept)
    }

    /// Gives a requested run its one attempt. Returns whether this instance can go on.
    pub(super) async fn run_requested<J: Future<Output = ()>>(
        &mut self,
        request: Stat,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<bool, Error> {
        let Scheduler { service, path, paths, supervisor, .. } = self.scheduler;
        let _running = service.inner.drain.delay()?;
        let txn = Txn::all([self.set_own_data(self.candidates.data())]);
        if !Mutant::RepeatsRequest.active() {
            let written = self.write(consume(txn, &paths.request, &request)).await;
            if self.is_deletion_refused(written.map(drop))? {
                // Each later leader would run it again.
                self.kept_request = Some(request.mzxid);
                return Ok(true);
            }
        }
        // It may have run after the backup was taken.
        if may_have_been_restored(request.mzxid, self.guard.term().token()) {
            return Ok(true);
        }
        let due = self.time_of(&request);
        info!(self.guard.term().logger(), "starting a requested run"; "path" => %path);
        let count = Count { due, started: 1 };
        let attempt = supervisor.clone().map(|supervisor| Attempt {
            supervisor,
            count,
            is_at_most_once: true,
        });
        match (self.run_job(Occasion::Requested(due), attempt.as_ref(), job).await?, attempt) {
            (Ended::Complete, _) => self.end_fence(),
            (Ended::Interrupted, _) | (Ended::Failed(Failure::Timeout), Some(_)) => {
                return Ok(false);
            }
            (Ended::Failed(failure), None) => return Err(failure.raise(service, path)),
            (Ended::Failed(failure), Some(attempt)) => {
                let cause = failure.cause();
                return self.back_off(&attempt, cause).await;
            }
        }
        Ok(true)
    }

    /// Returns whether an ACL has refused a write that consumes a znode of the operator. That must
    /// not end the schedule.
    fn is_deletion_refused(&self, written: Result<(), Error>) -> Result<bool, Error> {
        match written {
            Err(error) if matches!(error.op_cause(), Some(OpError::NoAuth { .. })) => {
                warn!(self.guard.term().logger(), "a schedule cannot delete an operator's command, \
                    and ignores requests for a run: give its instances DELETE on its path";
                    "path" => %self.scheduler.path, "why" => %error);
                Ok(true)
            }
            result => result.map(|()| false),
        }
    }

    /// Reads a znode of the operator. One with children could not be deleted, and is ignored.
    async fn read_control(&self, path: &Path) -> Result<Option<(Bytes, Stat)>, Error> {
        let znode = self.scheduler.service.inner.read(path.clone()).await?;
        Ok(znode.filter(|(_, stat)| stat.children == 0))
    }

    /// Returns the time at which a znode was written. The cluster's clock may be ahead, or missing.
    fn time_of(&mut self, stat: &Stat) -> u64 {
        let now = self.clock.now();
        if stat.mtime_ms == 0 { now } else { stat.mtime_ms.min(now) }
    }
}

/// Adds the deletion of an operator's znode, which must not have changed since it was read.
pub(super) fn consume(txn: Txn, path: &Path, stat: &Stat) -> Txn {
    let delete = Op::Delete { path: path.clone(), version: None };
    txn.then(delete).guard(unchanged(path, Some(stat.mzxid)))
}
