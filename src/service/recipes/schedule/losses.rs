//! The reports of due times that were not run to their end (docs/design/schedules.md, "Reports").

use std::time::Duration;

use slog::{info, warn};

use super::{ScheduleOutcome, Scheduler, outcome_name, outcomes::OutcomeEntry};
use crate::{
    service::{FailureCause, failure::FailureSubject, meter::Metric},
    sys::task::guarded,
};

impl Scheduler {
    /// Creates the series of the counter, so that an alert sees its first increase.
    pub(super) fn prepare_loss_metrics(&self) {
        for outcome in ScheduleOutcome::ALL {
            if outcome != ScheduleOutcome::Done {
                self.meter.add(&LOSSES, Some(("outcome", outcome_name(outcome))), 0);
            }
        }
    }

    /// Logs a loss, counts it, and passes it to the application.
    pub(super) fn report_loss(&self, loss: &OutcomeEntry) {
        let entry = loss.to_public();
        let logger = self.service.client().shared().logger();
        // An operator has asked for a pause, so it deserves no warning.
        if entry.outcome == ScheduleOutcome::Paused {
            info!(logger, "a schedule has skipped the times of its pause";
                "path" => %self.path, "loss" => %entry);
        } else {
            warn!(logger, "a scheduled run is lost: `quorate schedule run` can repeat it";
                "path" => %self.path, "loss" => %entry);
        }
        self.meter.add(&LOSSES, Some(("outcome", outcome_name(entry.outcome))), 1);
        // The failure policy also learns of a time that is given up. The delay in its report is
        // zero, because no attempt follows.
        if let (ScheduleOutcome::GivenUp, Some(supervisor)) = (entry.outcome, &self.supervisor) {
            let subject = FailureSubject::Run(*entry.times.start());
            // An entry that is given up covers a single time, and counts its attempts.
            supervisor.report(subject, FailureCause::GivenUp, loss.attempts, Duration::ZERO);
        }
        if let Some(on_loss) = &self.schedule.on_loss {
            // A panic in the application's callback must not stop the schedule.
            guarded(|| on_loss(&entry));
        }
    }
}

const LOSSES: Metric = Metric::new(
    "quorate_schedule_losses_total",
    "reports of due times that were not run to their end",
);
