//! A leader's view of the commands, and its requested runs (docs/design/schedules.md, "Control").
//!
//! If a requested run succeeds for a due time that is waiting for its next attempt, the write that
//! enters its outcome also passes the due time as `Done`. If the leader crashes before that write,
//! the next leader passes the time, provided that `P/quorate-runs` lists the success.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_lite::future::or;
use futures_util::future::try_join3;
use slog::{info, warn};

use super::{
    AttemptCount, Leader, OpenRun, RunAttempt, ScheduleOutcome, Scheduler, parse_request,
    runs::Occasion,
};
use crate::{
    base::{
        id::Zxid,
        mutant::Mutant,
        op::{Op, OpError, Stat, Txn},
        path::Path,
    },
    client::Error,
    core::namespace::may_have_been_restored,
    service::{
        Followed, Term,
        hidden::{IDLE_CHECK_INTERVAL, poll_hidden_changes},
    },
};

/// The followed values of the znodes through which an operator controls the schedule.
pub(in crate::service::recipes::schedule) struct Controls {
    /// A pause, or a resumption that the leader has yet to carry out.
    pub(super) paused: Followed<Option<Bytes>>,
    /// A request for a run now.
    request: Followed<Option<Bytes>>,
    /// A request for a run of a given time.
    rerun: Followed<Option<Bytes>>,
}

/// A request for a run.
pub(super) struct RunRequest {
    path: Path,
    stat: Stat,
    /// The time to pass to the job, or `None` if the data of the request is invalid.
    due: Option<u64>,
}

/// A command that the leader has failed to delete.
pub(super) struct Undeletable {
    /// The mzxid of the command's znode. If that is written again, the leader tries again.
    pub(super) mzxid: Zxid,
    /// The time at which the leader last found that it cannot delete the command.
    checked_at: Duration,
}

impl Controls {
    pub(in crate::service::recipes::schedule) async fn load(
        scheduler: &Scheduler,
    ) -> Result<Self, Error> {
        let client = scheduler.service.client();
        let paths = &scheduler.paths;
        let (paused, request, rerun) = try_join3(
            Followed::value(client, paths.paused.clone()).loaded(),
            Followed::value(client, paths.request.clone()).loaded(),
            Followed::value(client, paths.rerun.clone()).loaded(),
        )
        .await?;
        Ok(Self { paused, request, rerun })
    }

    /// Reads the znode of a pause periodically while it is unreadable, or while its end could go
    /// unreported, because no event shows the deletion of a znode that an ACL hides. Never
    /// completes. A schedule that is not paused costs no read.
    pub(in crate::service::recipes::schedule) async fn poll_hidden_resumption<T>(
        &self,
        scheduler: &Scheduler,
    ) -> T {
        let Scheduler { service, retrier, .. } = scheduler;
        let znodes = || match self.paused.latest() {
            Some(_) => vec![self.paused.checked_znode()],
            None => Vec::new(),
        };
        let is_needed = || self.paused.needs_check();
        poll_hidden_changes(service.client(), IDLE_CHECK_INTERVAL, is_needed, znodes, |error| {
            retrier.report(error)
        })
        .await
    }

    /// Waits for a change of any command.
    pub(super) async fn changed(&self) -> Result<(), Error> {
        or(self.paused.changed(), or(self.request.changed(), self.rerun.changed())).await.map(drop)
    }
}

impl Leader<'_> {
    /// Returns a request for a run, if there is one.
    pub(super) async fn find_request(&mut self) -> Result<Option<RunRequest>, Error> {
        let Scheduler { service, paths, .. } = self.scheduler;
        let Controls { request, rerun, .. } = self.controls;
        for (followed, path) in [(request, &paths.request), (rerun, &paths.rerun)] {
            if followed.get().is_none() {
                continue;
            }
            // The followed value may still show a request that has already been run and deleted.
            let Some((data, stat)) = service.inner.read(path.clone()).await? else { continue };
            if self.is_still_undeletable(path, &stat).await {
                continue;
            }
            // A request for a run now has no data, and its due time is the time of its write.
            let is_for_now = *path == paths.request;
            let due = if is_for_now { Some(self.modified_at(&stat)) } else { parse_request(&data) };
            return Ok(Some(RunRequest { path: path.clone(), stat, due }));
        }
        Ok(None)
    }

    /// Returns whether this leader has failed to delete the request at `path`, and still cannot. No
    /// event reports that a permission was granted, so this asks the cluster from time to time.
    async fn is_still_undeletable(&mut self, path: &Path, stat: &Stat) -> bool {
        let Some(command) = self.undeletable_commands.get_mut(path) else { return false };
        if command.mzxid != stat.mzxid {
            return false;
        }
        if self.scheduler.service.now() < command.checked_at + PERMISSION_CHECK_INTERVAL {
            return true;
        }

        // Probe the permission with a transaction that has no effect: if the first delete works,
        // the second fails. Starting the requested run instead would interrupt the wait for a due
        // time, which could then be skipped as too late.
        let delete = Op::Delete { path: path.clone(), version: None };
        let result = self.guard.term().txn(Txn::all([delete.clone(), delete])).await;
        // The interval counts from the end of the check. Otherwise a check that takes longer than
        // the interval would precede every run.
        command.checked_at = self.scheduler.service.now();
        let first_delete_worked =
            result.is_err_and(|error| matches!(error.op_cause(), Some(OpError::NoNode { .. })));
        !first_delete_worked
    }

    /// Gives a requested run its one attempt. Returns whether this instance can go on leading.
    pub(super) async fn run_requested<J: Future<Output = ()>>(
        &mut self,
        request: RunRequest,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<bool, Error> {
        let Scheduler { service, schedule, path, supervisor, .. } = self.scheduler;
        // A shutdown waits for the run, which may go on for the schedule's `notice` period.
        let _running = service.inner.shutdown.delay_for_run(schedule.notice)?;
        // First store and report any due times that were skipped.
        self.save_losses().await?;

        let progress_before = self.progress.clone();
        let now = self.clock.now();
        let may_have_run = self.may_have_run(&request.stat);
        let outcomes = &mut self.progress.outcomes;
        outcomes.open = request.due.map(|due| OpenRun { due, is_requested: true, since: now });
        if may_have_run {
            outcomes.close(ScheduleOutcome::Unknown);
        } else if request.due.is_some_and(|due| due > now.saturating_add(REQUEST_AHEAD_MAX_MS)) {
            // The requested time is in the future, so the caller's clock is wrong.
            outcomes.close(ScheduleOutcome::Missed);
        }

        if Mutant::RepeatsRequest.active() {
            self.save().await?;
        } else if !self.save_and_delete(&request.path, &request.stat).await? {
            // A request that cannot be deleted is not run, or each later leader would run it again.
            self.progress = progress_before;
            return Ok(true);
        }
        if request.due.is_none() {
            warn!(self.guard.term().logger(), "a schedule has deleted a request for a run that \
                names no time: use `quorate schedule run`"; "path" => %path);
        }

        // There is no open run if the request was invalid, or has got its outcome above.
        let Some(OpenRun { due, .. }) = self.progress.outcomes.open else { return Ok(true) };
        info!(self.guard.term().logger(), "starting a requested run";
            "path" => %path, "due_ms" => due);
        // Attempts are tracked only under a failure policy, which `supervisor` applies.
        let count = AttemptCount { due, started: 1 };
        // A requested run is never repeated, whatever the schedule does with its due times.
        let attempt = supervisor.clone().map(|supervisor| RunAttempt {
            supervisor,
            count,
            is_at_most_once: true,
            next_due_at: Duration::ZERO,
            failure_path: self.scheduler.failure_path.clone(),
        });
        self.attempt(Occasion::Requested(due), attempt, job).await
    }

    /// Returns whether the request with this `stat` may come from a backup, of the tree or of the
    /// anchor, and have run since that backup was taken.
    fn may_have_run(&self, stat: &Stat) -> bool {
        // A restore of the tree makes zxids jump.
        let is_restored = may_have_been_restored(stat.mzxid, self.guard.term().token());
        let is_inherited = stat.mzxid == self.created_zxid;
        is_restored || (is_inherited && !self.scheduler.trusts_exact_positions())
    }

    /// Saves the progress, and deletes the command at `path`. Returns `false`, and has saved
    /// nothing, if an ACL or a child prevents the deletion. That must not end the schedule.
    pub(super) async fn save_and_delete(
        &mut self,
        path: &Path,
        stat: &Stat,
    ) -> Result<bool, Error> {
        let Err(error) = self.save_with(Some((path, stat))).await else { return Ok(true) };
        if !matches!(error.op_cause(), Some(OpError::NoAuth { .. } | OpError::NotEmpty { .. })) {
            return Err(error);
        }
        warn!(self.guard.term().logger(), "a schedule cannot delete an operator's command, \
            and ignores requests for a run: give its instances DELETE on its path";
            "path" => %self.scheduler.path, "why" => %error);
        let command = Undeletable { mzxid: stat.mzxid, checked_at: self.scheduler.service.now() };
        self.undeletable_commands.insert(path.clone(), command);
        Ok(false)
    }

    /// Returns the time at which a znode was written, but no time in the future. The Raft leader
    /// that has dated the znode may have a clock that is ahead, or no wall clock at all.
    fn modified_at(&mut self, stat: &Stat) -> u64 {
        let now = self.clock.now();
        // Without a wall clock, the mtime is 0.
        if stat.mtime_ms == 0 { now } else { stat.mtime_ms.min(now) }
    }
}

/// The interval at which a leader asks again whether it may delete a request.
const PERMISSION_CHECK_INTERVAL: Duration = IDLE_CHECK_INTERVAL;
/// A requested time may be this far ahead of the leader's clock, because the clocks differ.
const REQUEST_AHEAD_MAX_MS: u64 = 60_000;
