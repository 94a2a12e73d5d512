//! The position of a schedule, which the anchor's record carries from one tree to the next
//! (docs/design/schedules.md, "A lost tree").
//!
//! `survey` takes a position from the tree of a member. This file turns it back into the znodes of
//! the schedule, so that a leader continues as after any other handover.
//!
//! An at-most-once schedule enters an inherited request as `Unknown`, and recognizes one by its
//! mzxid, which is the czxid of `P/last`.
//!
//! An at-least-once schedule trusts an exact position, because its job tolerates repeated runs. If
//! it did not, each restart would drop its requests, and turn `Paused` and `Missed` into `Unknown`.
//! After the anchor is set back, it can thus repeat a requested run, or report a time as skipped
//! that a later cluster has run.
//!
//! A request in a position that is in doubt may have started already, so it is entered as `Unknown`
//! and not created again.

mod coding;
#[cfg(feature = "tcp")]
mod survey;
#[cfg(test)]
#[cfg(feature = "tcp")]
mod tests;

use bytes::Bytes;
use slog::warn;

pub(super) use self::coding::Reader;
#[cfg(feature = "tcp")]
pub(super) use self::coding::Writer;
#[cfg(feature = "tcp")]
pub(crate) use self::survey::Survey;
use super::{
    Scheduler, attempts::AttemptCount, control::encode_request, outcomes::OpenRun,
    pauses::SchedulePauses, progress::ScheduleProgress,
};
use crate::{
    base::{config::StoredPosition, mutant::Mutant, path::Path},
    client::Error,
    service::{ScheduleOutcome, operating::RESUME},
};

/// The state of a schedule at one moment. Times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SchedulePosition {
    /// The progress of the schedule, and its latest outcomes.
    pub(super) progress: ScheduleProgress,
    /// The attempts that count against the failure policy.
    attempts: AttemptCount,
    /// The time from which the delay before the next attempt counts, if there is such a delay.
    pub(super) attempted_at: Option<u64>,
    commands: Commands,
}

/// The commands of an operator that the schedule has yet to carry out.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Commands {
    /// The pauses whose due times the progress has not skipped yet. The last one may have no end.
    pauses: SchedulePauses,
    /// The time at which an operator has asked for a run now, which is also the due time of that
    /// run.
    request: Option<u64>,
    /// The due time that an operator has asked to run again.
    rerun: Option<u64>,
}

/// A position that the previous cluster has left.
pub(super) struct Inheritance {
    pub(super) position: SchedulePosition,
    /// Whether that cluster has made no run since, because it has had an orderly stop.
    pub(super) is_exact: bool,
}

impl SchedulePosition {
    /// Returns `None` if `data` is invalid. A later release may append to it.
    pub(super) fn decode(data: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(data)?;
        Some(Self {
            progress: ScheduleProgress::read_position(&mut reader)?,
            attempts: reader.count()?,
            attempted_at: reader.optional_time()?,
            commands: Commands {
                pauses: SchedulePauses::read_position(&mut reader)?,
                request: reader.optional_time()?,
                rerun: reader.optional_time()?,
            },
        })
    }

    #[cfg(feature = "tcp")]
    pub(super) fn encode(&self) -> Bytes {
        let mut writer = Writer::new(self.progress.last());
        self.progress.write_position(&mut writer);
        writer.count(self.attempts);
        writer.optional_time(self.attempted_at);
        self.commands.pauses.write_position(&mut writer);
        writer.optional_time(self.commands.request);
        writer.optional_time(self.commands.rerun);
        writer.finish()
    }

    /// Gives up the requests for a run, which the previous cluster may have started already.
    fn give_up_requests(&mut self) {
        let requested = [self.commands.request.take(), self.commands.rerun.take()];
        for due in requested.into_iter().flatten() {
            let outcomes = &mut self.progress.outcomes;
            // A requested run gets its entry by being opened and closed.
            outcomes.open = Some(OpenRun { due, is_requested: true, since: due });
            outcomes.close(ScheduleOutcome::Unknown);
        }
    }
}

impl Scheduler {
    /// Returns whether this schedule may assume that no run has followed an exact position.
    ///
    /// The anchor's record may have been restored from a backup, and later clusters may have run
    /// the job. Nothing reveals that to a new cluster, so only a job that tolerates a repeated run
    /// can take the risk.
    pub(super) fn trusts_exact_positions(&self) -> bool {
        !self.schedule.is_at_most_once || Mutant::TrustsExactPosition.active()
    }

    /// Returns the position that this schedule had in the previous tree, if the anchor has kept it.
    pub(super) async fn read_inheritance(&self) -> Result<Option<Inheritance>, Error> {
        let key = StoredPosition::key_of(&self.path);
        let path = StoredPosition::path(key);
        let data = match self.service.inner.read(path).await {
            Ok(Some((data, _))) => data,
            Ok(None) => return Ok(None),
            // An error of the operation itself, such as a denial, must not keep the schedule from
            // starting.
            Err(error) if error.op().is_some() => return Ok(None),
            Err(error) => return Err(error),
        };

        let stored = StoredPosition::from_znode(key, &data);
        let position = stored.as_ref().and_then(|stored| SchedulePosition::decode(&stored.data));
        let (Some(StoredPosition { is_exact, .. }), Some(mut position)) = (stored, position) else {
            warn!(self.service.client().shared().logger(), "a schedule ignores its position from \
                the anchor, which is invalid"; "path" => %self.path);
            return Ok(None);
        };
        // A requested run must not be repeated, and may have started after the position was taken.
        if !is_exact {
            position.give_up_requests();
        }
        Ok(Some(Inheritance { position, is_exact }))
    }

    /// Returns the znodes of `position` that must exist as soon as the schedule does. If the first
    /// leader created them, an operator could resume the schedule before its pause is back.
    pub(super) fn inherited_znodes(&self, position: &SchedulePosition) -> Vec<(Path, Bytes)> {
        let Commands { pauses, request, rerun } = &position.commands;
        let mut znodes = Vec::new();
        if !pauses.is_empty() {
            // The znode `paused` pauses the schedule if it is empty, and resumes it if it has
            // `RESUME`. A resumed schedule keeps that znode until the progress has skipped the due
            // times of its pauses.
            let command = if pauses.is_open() { Bytes::new() } else { Bytes::from_static(RESUME) };
            znodes.push((self.paths.paused.clone(), command));
            znodes.push((self.pauses_path.clone(), pauses.encode()));
        }
        // A request for a run now has no data. Its due time is the time at which its znode was
        // written, so the inherited request gets a new one.
        if request.is_some() {
            znodes.push((self.paths.request.clone(), Bytes::new()));
        }
        if let Some(due) = rerun {
            znodes.push((self.paths.rerun.clone(), encode_request(*due)));
        }
        // The encoded count leaves out the latest attempt, for which the second znode stands.
        if position.attempts.started > 0 {
            znodes.push((self.attempts_path.clone(), position.attempts.encode()));
            znodes.push((self.latest_attempt_path.clone(), Bytes::new()));
        }
        znodes
    }
}
