//! The wall-clock time at which jobs could last run, which the record carries from one cluster to
//! the next (docs/design/schedules.md, "A lost tree").
//!
//! No rule of the protocol depends on that time. One that is too late would hide a loss, so in
//! doubt the earlier time is kept.

use std::time::Duration;

use super::{Facts, InstanceStanding, Record, State};
use crate::{
    base::{id::Lineage, time::Downtime},
    client::state::services::ScheduleCounts,
};

/// One instance's knowledge of the active time. Wall-clock times are durations since the Unix
/// epoch.
#[derive(Debug, Default)]
pub(in crate::member) struct Activity {
    /// The wall-clock time of this turn.
    wall_now: Option<Duration>,
    /// The wall-clock time at which a shutdown of this instance's services has begun.
    shutdown_began_at: Option<Duration>,
    /// The time in the last record that had one. It outlasts a deletion of the record, and a write
    /// by release 0.6, which drops the active time from the record.
    recorded_active_at: Option<Duration>,
    /// The latest time at which this instance could start a job.
    own_active_at: Option<Duration>,
    /// The cluster in which this instance was last ready, and the monotonic time at which its
    /// *startup* there ends. Until then, its schedules may not have reported the previous downtime,
    /// so `own_active_at` does not advance.
    startup: Option<(Lineage, Duration)>,
    /// Whether a call of `schedule` runs on this instance.
    has_schedules: bool,
    /// The wall-clock time at which the last such call has stopped, if none runs.
    schedules_stopped_at: Option<Duration>,
    /// Whether an earlier turn has found the instance leaving its cluster, which freezes
    /// `own_active_at`.
    is_leaving: bool,
}

impl Activity {
    /// Sets the wall-clock times for the next turn.
    pub(in crate::member) fn set_wall(
        &mut self,
        wall: Duration,
        shutdown_began_at: Option<Duration>,
    ) {
        self.wall_now = Some(wall);
        self.shutdown_began_at = shutdown_began_at;
    }

    /// Sets the state of this instance's schedules for the next turn.
    pub(in crate::member) fn set_schedules(&mut self, counts: &ScheduleCounts) {
        self.has_schedules = counts.calls > 0;
        self.schedules_stopped_at = if self.has_schedules { None } else { counts.stopped_at };
    }

    /// Returns the wall-clock time of this turn.
    pub(super) fn wall(&self) -> Option<Duration> {
        self.wall_now
    }

    /// Returns whether the services of this instance are ending, as they do before it leaves.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.shutdown_began_at.is_some()
    }

    /// Notes a record that was read or written.
    pub(super) fn observe(&mut self, record: &Record) {
        self.recorded_active_at = record.active_at.or(self.recorded_active_at);
    }

    /// Advances `own_active_at` if this instance can run jobs.
    pub(super) fn turn(&mut self, facts: &Facts<'_>, is_leaving: bool) {
        // The last member goes on renewing the record while it waits for a successor, but runs no
        // jobs. The turn in which it begins to leave is the last that counts.
        if self.is_leaving {
            return;
        }
        self.is_leaving = is_leaving;
        let InstanceStanding::Member(member) = &facts.standing else { return };
        if member.status.check_ready().is_err() {
            return;
        }

        let lineage = member.status.lineage;
        let mut startup_ends_at = match self.startup {
            Some((known, startup_ends_at)) if known == lineage => startup_ends_at,
            // A cluster that dies before its schedules have reported the previous downtime must
            // pass that on to its successor. The startup therefore lasts for `RESTART_MAX` (five
            // minutes), the time after a founding within which a schedule must start in order to
            // report the downtime.
            Some(_) | None if self.recorded_active_at.is_some() => {
                facts.now + Downtime::RESTART_MAX
            }
            // There was no previous cluster, and so no downtime.
            Some(_) | None => facts.now,
        };
        // Once the first schedule runs, the others are expected soon, so the startup ends earlier.
        if self.has_schedules {
            startup_ends_at = startup_ends_at.min(facts.now + OTHER_SCHEDULES_TIME);
        }
        self.startup = Some((lineage, startup_ends_at));
        if facts.now >= startup_ends_at {
            self.own_active_at = self.last_able_at();
        }
    }

    /// Returns the latest time at which the application of this ready member could start a run.
    fn last_able_at(&self) -> Option<Duration> {
        let until = self.shutdown_began_at.or(self.wall_now)?;
        match self.schedules_stopped_at {
            // An application may stop its schedules, and then drain its requests before it shuts
            // down. The time of that stop then counts. If the application goes on for `RESTART_MAX`
            // or longer, it has removed its schedules for good. Other instances may still have
            // some, so the time advances again.
            Some(stopped_at) if until.saturating_sub(stopped_at) < Downtime::RESTART_MAX => {
                Some(stopped_at.min(until))
            }
            Some(_) | None => Some(until),
        }
    }

    /// Returns the time for a record in this `state` that the instance writes now.
    pub(super) fn time_for(&self, state: State) -> Option<Duration> {
        // Only the record of a running cluster, or of one that its last member has closed, gets
        // this instance's own time. In the other states, the cluster runs no jobs, so the recorded
        // time stays.
        if self.own_active_at.is_none() || !matches!(state, State::Running | State::Closed) {
            return self.recorded_active_at;
        }
        // A time from a clock that was ahead must not stay in the record.
        let recorded = self.recorded_active_at.min(self.wall_now);
        // Another instance may have run jobs for longer than this one.
        self.own_active_at.max(recorded)
    }
}

/// The time that an application gets to start its other schedules after the first. It covers the
/// 6 s that a starting schedule may take to compare its clock with the cluster's.
const OTHER_SCHEDULES_TIME: Duration = Duration::from_secs(15);
