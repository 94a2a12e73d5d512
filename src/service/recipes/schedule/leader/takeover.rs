//! The steps by which a new leader makes the progress its own
//! (docs/design/schedules.md, "A lost tree" and "Changed times").
//!
//! A schedule can start in the past, from a position or because of `look_back`. Even so, `P/last`
//! is always created with the time at which the call began, and the first leader moves it back in
//! its first write of the progress. Otherwise a leader of an earlier release could take over first,
//! and repeat runs of an at-most-once schedule.
//!
//! If the active time lies in the new cluster's future, the previous cluster's clocks were ahead,
//! and it may have run times that seem still to come. An at-most-once schedule then also skips the
//! times up to the active time. It skips at most a minute ahead, which is the most by which clocks
//! normally differ.

use std::time::Duration;

use slog::info;

use super::{Inheritance, Leader, Run, Scheduler};
use crate::{
    base::{
        op::{Stat, reserved},
        path::Path,
        time::Downtime,
    },
    client::Error,
};

/// The findings of a new leader that it can act on only when it knows the time.
pub(super) struct Takeover {
    /// Whether the schedule has neither progress that a leader has written, nor an inherited one.
    pub(super) is_first: bool,
    /// The period in which the loss of the previous tree has kept the job from running.
    pub(super) downtime: Option<Downtime>,
    /// The due time of a run that an operator has requested and that has succeeded, if the previous
    /// leader has stopped before it could record that.
    pub(super) successful_request: Option<u64>,
}

impl Leader<'_> {
    /// Completes the work that the previous leader has left undone, in this tree or in the one
    /// before. `attempts` is the stat of the znode that counts the attempts at the next due time,
    /// and `runs` is the list of recent runs.
    pub(super) fn catch_up(
        &mut self,
        inheritance: Option<Inheritance>,
        attempts: Option<Stat>,
        runs: &[Run],
    ) {
        if let Some(Inheritance { position, .. }) = &inheritance {
            self.progress = position.progress.clone();
            // This flag says that the progress began on this machine's clock, and so may need a
            // correction if that clock proves wrong. Inherited progress began elsewhere, even if
            // this instance has created its znodes.
            self.clock.has_begun_progress = false;
        }
        // The last leader may have failed between storing a loss and reporting it.
        self.report_losses();
        // Record the outcomes that the last leader has not stored, using the results in `runs`.
        self.progress.reconcile(&self.scheduler.schedule, runs);
        if let Some(stat) = attempts {
            self.inherit_attempts(stat.mtime_ms, runs);
            // When an operator resumes a paused schedule, a due time that was failing is given up,
            // but only once. An attempt after the resumption shows that an earlier leader has
            // already done so.
            self.pausing.inherited_attempt_zxid = Some(stat.mzxid);
        }
        // `runs` may also list a failed attempt that the outcomes lack.
        self.progress.outcomes.note_failure(runs);
        if let Some(Inheritance { position, .. }) = inheritance {
            // The znode of the attempts was created with this tree. Counting from its mtime would
            // start the delay before the next attempt again.
            self.inherited_attempt_at = position.attempted_at;
        }
    }

    /// Logs a change of the schedule if this leader's due times differ from those that the progress
    /// lists.
    pub(super) fn log_change(&self, now: u64) {
        let Scheduler { schedule, path, .. } = self.scheduler;
        if self.progress.is_changed_by(schedule) {
            info!(self.guard.term().logger(), "the times of a schedule have changed";
                "path" => %path, "now_ms" => now, "next_due_ms" => schedule.peek(now));
            self.scheduler.warn_of_repeated_change();
        }
    }

    /// Sets the start of new progress, replaces the listed due times with this leader's if they
    /// differ, and enters the success of an inherited requested run.
    pub(super) fn take_over(&mut self, takeover: &Takeover, now: u64) {
        let schedule = &self.scheduler.schedule;
        if takeover.is_first {
            self.progress.begin(schedule, takeover.downtime, now);
        }
        self.progress.adopt(schedule, now);
        if let Some(due) = takeover.successful_request {
            // If that time is also waiting for its next attempt, it is now done.
            self.progress.count_request_as_run(schedule, due);
        }
    }
}

/// Returns the downtime before this cluster, if progress that was created at `created_ms` is likely
/// to replace one that was lost with the previous tree, and whose position the anchor has not kept.
pub(super) async fn read_downtime(
    scheduler: &Scheduler,
    created_ms: u64,
) -> Result<Option<Downtime>, Error> {
    let path = Path::new(reserved::DOWNTIME).expect("reserved paths are valid");
    let znode = match scheduler.service.inner.read(path).await {
        // An error of the operation itself, such as a denial, must not keep the schedule from
        // starting.
        Err(error) if error.op().is_some() => None,
        read => read?,
    };
    let Some(downtime) = znode.and_then(|(data, _)| Downtime::parse(&data)) else {
        return Ok(None);
    };
    // Nothing says whether the previous tree had this schedule. One that starts soon after the
    // cluster is assumed to have existed, and a later one to be new.
    if Duration::from_millis(created_ms).saturating_sub(downtime.until) > Downtime::RESTART_MAX {
        info!(scheduler.service.client().shared().logger(), "a schedule has started long after its \
            cluster, so it counts as new and reports no earlier times"; "path" => %scheduler.path);
        return Ok(None);
    }
    Ok(Some(downtime))
}
