//! The rules for the reports of the jobs: none is idle for long without an explanation, and all
//! work steadily once the temporary obstacles are gone.
//!
//! A job is *idle* since its last step of work. An *explanation* is a warning or an error whose
//! text has both the job's path and a word for one of the scenario's obstacles.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    time::Duration,
};

use super::{
    Scenario,
    application::{Job, Report},
};
use crate::service::Service;

pub(super) struct Observer {
    /// The words with which an explanation names an obstacle of this scenario.
    causes: Vec<&'static str>,
    /// The longest pause of a job that works steadily, which includes a handover.
    pause_max: Duration,
    jobs: BTreeMap<Job, Progress>,
    now: Duration,
    /// The time since which no job has paused for longer than `pause_max`.
    steady_since: Duration,
    /// The latest events and explanations, for the message of a violation.
    trace: VecDeque<(Duration, String)>,
}

struct Progress {
    /// The time of the job's last step of work.
    worked_at: Duration,
    /// The time of the latest warning or error that has named its path and a cause.
    explained_at: Option<Duration>,
}

impl Observer {
    pub(super) fn new(scenario: Scenario, now: Duration) -> Self {
        let mut causes = Vec::new();
        if scenario.quota.is_some() {
            causes.push("quota");
        }
        let mut pause_max = PAUSE_MIN;
        if let Some(distance) = scenario.distance {
            causes.extend(["TTL", "renewed"]);
            pause_max += HANDOVER_ROUND_TRIPS * distance.round_trip;
        }
        let start = |job| (job, Progress { worked_at: now, explained_at: None });
        Self {
            causes,
            pause_max,
            jobs: Job::all().map(start).collect(),
            now,
            steady_since: now,
            trace: VecDeque::new(),
        }
    }

    /// Takes the reports since the last call, and returns the first rule that does not hold.
    pub(super) fn observe(&mut self, now: Duration, reports: Vec<Report>) -> Result<(), String> {
        self.now = now;
        for report in reports {
            match report {
                Report::Worked(job) => {
                    self.jobs.get_mut(&job).expect("all jobs are listed").worked_at = now;
                }
                Report::Explained(text) => self.explain(text),
                Report::Violated(why) => return Err(why),
            }
        }
        let silence_max = self.silence_max();
        for (job, progress) in &self.jobs {
            let idle = now - progress.worked_at;
            if idle > self.pause_max {
                self.steady_since = now;
            }
            // An explanation counts if it has come since the job's last work, or is recent. The
            // latter is needed because a service does not repeat a warning at once, even if the job
            // has run in between.
            let relevant_from = progress.worked_at.min(now.saturating_sub(WARNING_AGE_MAX));
            let is_explained = progress.explained_at.is_some_and(|at| at >= relevant_from);
            if idle > silence_max && !is_explained {
                return Err(format!(
                    "{job:?} has not run for {idle:?}, and no warning or error has named {} and \
                     one of {:?}",
                    job.recipe.path(),
                    self.causes
                ));
            }
        }
        Ok(())
    }

    /// Adds a line to the trace.
    pub(super) fn note(&mut self, now: Duration, text: String) {
        if self.trace.len() == TRACE_MAX {
            self.trace.pop_front();
        }
        self.trace.push_back((now, text));
    }

    /// Disregards the work until `now` in [`is_steady`](Self::is_steady).
    pub(super) fn restart_measurement(&mut self, now: Duration) {
        self.now = now;
        self.steady_since = now;
    }

    /// Returns whether no job has had a long pause for twice `pause_max`, so that each has worked
    /// repeatedly in that time.
    pub(super) fn is_steady(&self) -> bool {
        self.now - self.steady_since >= 2 * self.pause_max
    }

    /// Returns the time for which a job may be idle without an explanation. That covers the expiry
    /// of two sessions in a row, and the handovers.
    pub(super) fn silence_max(&self) -> Duration {
        2 * (Service::TTL + self.pause_max)
    }

    /// Credits a warning or an error to the jobs that it explains, and adds it to the trace.
    fn explain(&mut self, text: String) {
        if self.causes.iter().any(|cause| text.contains(cause)) {
            for (job, progress) in &mut self.jobs {
                if text.contains(job.recipe.path()) {
                    progress.explained_at = Some(self.now);
                }
            }
        }
        // A lock reports the same error at each call, which would crowd out the other lines.
        if self.trace.iter().all(|(_, earlier)| *earlier != text) {
            self.note(self.now, text);
        }
    }
}

impl fmt::Display for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (time, text) in &self.trace {
            writeln!(f, "  {time:.2?}: {text}")?;
        }
        write!(f, "  idle now:")?;
        for (job, progress) in &self.jobs {
            if self.now - progress.worked_at > self.pause_max {
                write!(f, " {job:?} since {:.2?};", progress.worked_at)?;
            }
        }
        Ok(())
    }
}

/// The value of `pause_max` on short links. It is more than the intervals of the schedules and of
/// the calls of a lock.
const PAUSE_MIN: Duration = Duration::from_secs(4);
/// The round trips that a handover may take. That of a schedule takes about ten writes, each of two
/// round trips.
const HANDOVER_ROUND_TRIPS: u32 = 20;
/// The time for which an explanation counts, even if the job has worked since: the interval at
/// which a warning is repeated (60 s), plus the longest delay between two attempts (30 s).
const WARNING_AGE_MAX: Duration = Duration::from_secs(90);
const TRACE_MAX: usize = 40;
