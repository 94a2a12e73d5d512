//! The wall-clock time at which jobs could last run, which the record carries from one cluster to
//! the next (docs/design/schedules.md, "A lost tree").
//!
//! No rule of the protocol depends on it. A time that is too early makes schedules report runs that
//! have taken place, but one that is too late hides a loss. In doubt, it therefore stays behind.

use std::time::Duration;

use super::{Facts, Record, Standing, State};
use crate::{client::state::services::ScheduleCounts, id::Lineage, time::Downtime};

/// One instance's knowledge of that time. Wall-clock times are durations since the Unix epoch.
#[derive(Debug, Default)]
pub(in crate::member) struct Activity {
    wall: Option<Duration>,
    /// The wall-clock time at which a shutdown of this instance's services has begun.
    shutdown_began_at: Option<Duration>,
    /// The time in the last record that had one. It outlasts a deletion of the record, and a write
    /// of release 0.6, which drops the line.
    recorded: Option<Duration>,
    /// The latest time at which this instance could start a job.
    own: Option<Duration>,
    /// The cluster in which this instance was last ready, and the monotonic time at which its
    /// schedules have had time to start there.
    startup: Option<(Lineage, Duration)>,
    /// Whether a call of `schedule` runs on this instance.
    has_schedules: bool,
    /// The wall-clock time at which the last such call has stopped, if none runs.
    schedules_stopped_at: Option<Duration>,
    is_leaving: bool,
}

impl Activity {
    /// Sets the wall-clock times for the next turn.
    pub(in crate::member) fn set_wall(
        &mut self,
        wall: Duration,
        shutdown_began_at: Option<Duration>,
    ) {
        self.wall = Some(wall);
        self.shutdown_began_at = shutdown_began_at;
    }

    /// Sets the state of this instance's schedules for the next turn.
    pub(in crate::member) fn set_schedules(&mut self, counts: &ScheduleCounts) {
        self.has_schedules = counts.calls > 0;
        self.schedules_stopped_at = if self.has_schedules { None } else { counts.stopped_at };
    }

    /// Returns the wall-clock time of this turn.
    pub(super) fn wall(&self) -> Option<Duration> {
        self.wall
    }

    /// Returns whether the services of this instance are ending, as they do before it leaves.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.shutdown_began_at.is_some()
    }

    /// Notes a record that was read or written.
    pub(super) fn observe(&mut self, record: &Record) {
        self.recorded = record.active_at.or(self.recorded);
    }

    /// Advances the time if this instance can run jobs.
    pub(super) fn turn(&mut self, facts: &Facts<'_>, is_leaving: bool) {
        // The last member goes on renewing the record while it waits for a successor.
        if self.is_leaving {
            return;
        }
        self.is_leaving = is_leaving;
        let Standing::Member(member) = &facts.standing else { return };
        if member.status.check_ready().is_err() {
            return;
        }

        let lineage = member.status.lineage;
        let mut started_at = match self.startup {
            Some((known, started_at)) if known == lineage => started_at,
            // A cluster that dies before its schedules have reported the previous downtime must
            // pass that on to its successor.
            Some(_) | None if self.recorded.is_some() => facts.now + Downtime::RESTART_MAX,
            Some(_) | None => facts.now,
        };
        if self.has_schedules {
            started_at = started_at.min(facts.now + STARTUP);
        }
        self.startup = Some((lineage, started_at));
        if facts.now >= started_at {
            self.own = self.last_able_at();
        }
    }

    /// Returns the latest time at which the application of this ready member could start a run.
    fn last_able_at(&self) -> Option<Duration> {
        let until = self.shutdown_began_at.or(self.wall)?;
        match self.schedules_stopped_at {
            // An application may stop its schedules, and drain its requests before it shuts down.
            // If it goes on for long, it has removed them, and other instances may still have some.
            Some(stopped_at) if until.saturating_sub(stopped_at) < Downtime::RESTART_MAX => {
                Some(stopped_at.min(until))
            }
            Some(_) | None => Some(until),
        }
    }

    /// Returns the time for a record in this `state` that the instance writes now.
    pub(super) fn time_for(&self, state: State) -> Option<Duration> {
        if self.own.is_none() || !matches!(state, State::Running | State::Closed) {
            return self.recorded;
        }
        // Another instance may have run jobs for longer. But a time from a clock that was ahead
        // must not stay in the record.
        self.own.max(self.recorded.min(self.wall))
    }
}

/// The time that an application gets to start its other schedules after the first. A schedule
/// takes up to 6 s to compare the clocks.
const STARTUP: Duration = Duration::from_secs(15);
