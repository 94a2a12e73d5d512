//! The list of recent runs, which the leader of a schedule keeps for the operator.
//!
//! The list has each attempt with its result. A new leader also uses it to find the result of a run
//! whose outcome its predecessor could not record.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    base::{
        op::{Op, Txn},
        path::Path,
    },
    service::{
        FailureCause, Term,
        meter::{Meter, Metric},
        name,
        operating::{Run, RunOutcome},
    },
};

/// The leader's copy of the znode `quorate-runs`, which it rewrites after each run.
pub(super) struct RunHistory {
    path: Path,
    /// The leader's term, which fences the writes of the list.
    leadership: Term,
    meter: Meter,
    runs: Mutex<Vec<Run>>,
}

/// A run in progress. If it is dropped before it has ended, it was interrupted.
pub(super) struct RunReport {
    history: Arc<RunHistory>,
    /// The due time, in milliseconds since the Unix epoch.
    due_ms: u64,
    /// The start of the run by the schedule's clock, in the same unit.
    started_ms: u64,
    /// Whether an operator has requested the run.
    is_requested: bool,
    /// The start of the run on the monotonic clock, from which its duration is measured.
    began_at: Duration,
    has_ended: AtomicBool,
}

impl RunHistory {
    /// Continues the list of `runs` that is stored at `path`.
    pub(super) fn new(path: Path, runs: Vec<Run>, leadership: Term, meter: Meter) -> Arc<Self> {
        // Create each series of the counter at 0, so that an alert sees its first increase.
        for outcome in RunOutcome::ALL {
            meter.add(&RUNS, Some(("outcome", outcome.name())), 0);
        }
        Arc::new(Self { path, leadership, meter, runs: Mutex::new(runs) })
    }

    /// Starts the report of a run. The run is added to the list when that report ends.
    pub(super) fn begin(
        self: &Arc<Self>,
        due_ms: u64,
        now_ms: u64,
        is_requested: bool,
    ) -> RunReport {
        RunReport {
            history: Arc::clone(self),
            due_ms,
            started_ms: now_ms,
            is_requested,
            began_at: self.leadership.client().now(),
            has_ended: AtomicBool::new(false),
        }
    }
}

impl RunReport {
    /// Lists the run as a success.
    pub(super) fn complete(&self) {
        self.end(RunOutcome::Ok, String::new());
    }

    pub(super) fn fail(&self, cause: FailureCause) {
        match cause {
            FailureCause::TimedOut => self.end(RunOutcome::TimedOut, String::new()),
            FailureCause::GivenUp => self.end(RunOutcome::GivenUp, String::new()),
            FailureCause::Panicked { message } | FailureCause::Failed { message } => {
                self.end(RunOutcome::Failed, message);
            }
            // Returning is a failure only for a job that should keep running, such as that of a
            // partition.
            FailureCause::Returned => unreachable!("a run that returns has not failed"),
        }
    }

    fn end(&self, outcome: RunOutcome, message: String) {
        // The timeout, the leader and the destructor may each end a report. The first one counts.
        if self.has_ended.swap(true, Ordering::AcqRel) {
            return;
        }
        let RunHistory { path, leadership, meter, runs } = &*self.history;
        meter.add(&RUNS, Some(("outcome", outcome.name())), 1);

        let client = leadership.client();
        let run = Run {
            due_ms: self.due_ms,
            started_ms: self.started_ms,
            duration: client.now().saturating_sub(self.began_at),
            outcome,
            is_requested: self.is_requested,
            instance: name::of(client),
            message,
        };
        // This drops the oldest runs if the list is full, and returns the encoded list.
        let data = run.append_to(&mut runs.lock());
        // The list gets its own write, so that a quota that refuses it does not stop the schedule.
        // Dropping the result does not cancel the write.
        drop(leadership.txn(Txn::new(Op::Put { path: path.clone(), data }).for_recipe()));
    }
}

impl Drop for RunReport {
    fn drop(&mut self) {
        self.end(RunOutcome::Interrupted, String::new());
    }
}

const RUNS: Metric = Metric::new("quorate_schedule_runs_total", "scheduled runs that have ended");
