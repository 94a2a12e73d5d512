//! The `schedule` command, which writes znodes that the schedule's leader obeys
//! (docs/design/schedules.md, "Control").

use std::time::SystemTime;

use clap::{Args, Subcommand};
use quorate::{
    Error, Path, Service,
    internal::operating::SchedulePaths,
    tree::{CreateMode, OpError},
};
use serde_json::json;

use crate::{
    cluster::{Cluster, path},
    failure::Failure,
    fleet::Fleet,
    jobs, print,
    survey::{Job, Kind, ScheduleState, Survey},
};

#[derive(Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct Schedule {
    /// Path of the schedule whose outcomes and recent runs to show
    #[arg(value_parser = path, required = true)]
    path: Option<Path>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Subcommand)]
enum Action {
    /// Start no further due time; a run in progress finishes
    Pause {
        /// Path of the schedule
        #[arg(value_parser = path)]
        path: Path,
    },
    /// Continue after a pause, and skip the times within it
    Resume {
        /// Path of the schedule
        #[arg(value_parser = path)]
        path: Path,
        /// Run the times that have passed, as far as the schedule's `max_delay` allows
        #[arg(long)]
        catch_up: bool,
    },
    /// Run the job once, as soon as no other run is in progress, even during a pause
    Run {
        /// Path of the schedule
        #[arg(value_parser = path)]
        path: Path,
        /// Run it for this past time in UTC, such as 2026-01-15T01:30:00Z, instead of for now
        #[arg(long, value_name = "TIME", value_parser = time)]
        due: Option<SystemTime>,
    },
}

impl Schedule {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        // The path belongs either to the action or, without one, to the command itself.
        let path = match (&self.action, &self.path) {
            (Some(action), None) => action.path(),
            (None, Some(path)) => path,
            _ => return Err(Failure::usage("the path must follow `pause`, `resume` or `run`")),
        };
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        let survey = Survey::settled(&mut fleet, path)?;
        let job = survey.require_job(path)?;
        let Kind::Schedule(state) = &job.kind else {
            return Err(Failure::failed(format!(
                "{path} is not a schedule: its kind is {}",
                job.kind.name()
            )));
        };
        let Some(action) = &self.action else { return show(job, &survey, cluster) };
        if job.holders.is_empty() && !matches!(action, Action::Resume { .. }) {
            print::note("warning: no instance runs this schedule; the next one obeys the command");
        }
        let service = Service::new(fleet.client.clone());
        let applied = action.apply(&service, path, state);
        // An error is ignored: the session holds no claim, and expires by itself.
        let _ = service.close().wait();
        let (has_changed, text) = applied?;
        let result = json!({ "path": path.as_str(), "changed": has_changed });
        print::result(cluster.json, &result, &format!("{path} {text}"))
    }
}

fn show(job: &Job, survey: &Survey, cluster: &Cluster) -> Result<(), Failure> {
    if cluster.json {
        return print::say(&print::json(&jobs::json::job(job, survey)));
    }
    jobs::text::table(&[job], survey)?;
    jobs::text::details(job, survey)
}

impl Action {
    fn path(&self) -> &Path {
        let (Self::Pause { path } | Self::Resume { path, .. } | Self::Run { path, .. }) = self;
        path
    }

    /// Returns whether anything has changed, and the end of a sentence about the schedule.
    fn apply(
        &self,
        service: &Service,
        path: &Path,
        state: &ScheduleState,
    ) -> Result<(bool, &'static str), Error> {
        let control = service.schedule_control(path);
        let client = service.client();
        let paths = SchedulePaths::of(path)?;
        let was_paused = state.paused_ms.is_some();
        let (has_changed, if_changed, if_unchanged) = match self {
            Self::Pause { .. } => {
                control.pause().wait()?;
                (!was_paused, "is paused; a run that has started finishes", "was already paused")
            }
            Self::Resume { catch_up: false, .. } => {
                control.resume().wait()?;
                (was_paused, "resumes, and skips the times of the pause", "was not paused")
            }
            Self::Resume { catch_up: true, .. } => {
                // `control.resume` would rewrite the znode of the pause, which tells the leader to
                // skip the due times within it. If the znode is deleted instead, they are merely
                // late.
                let deleted = has_effect(client.delete(&paths.paused, None).wait())?;
                (deleted, "resumes, and runs the times of the pause", "was not paused")
            }
            Self::Run { due: Some(due), .. } => {
                control.run(*due).wait()?;
                (true, RUNS, ALREADY_REQUESTED)
            }
            // The creation time of this znode becomes the run's due time, which therefore does not
            // depend on the clock of the operator's machine.
            Self::Run { due: None, .. } => {
                let created = client.create(&paths.request, "", CreateMode::Persistent).wait();
                (has_effect(created)?, RUNS, ALREADY_REQUESTED)
            }
        };
        Ok((has_changed, if has_changed { if_changed } else { if_unchanged }))
    }
}

/// Returns whether a creation or a deletion has changed anything.
fn has_effect<T>(result: Result<T, Error>) -> Result<bool, Error> {
    let Err(error) = result else { return Ok(true) };
    match error.op() {
        Some(OpError::NodeExists { .. } | OpError::NoNode { .. }) => Ok(false),
        _ => Err(error),
    }
}

/// Parses a time as the command shows it. A time without a zone is refused, because it could be
/// meant as a local time.
fn time(text: &str) -> Result<SystemTime, String> {
    humantime::parse_rfc3339(text)
        .map_err(|error| format!("{error}: must be in UTC, such as 2026-01-15T01:30:00Z"))
}

// These two follow the path of the schedule in a sentence.
const RUNS: &str = "runs as soon as it can; `quorate schedule` with its path shows the outcome";
const ALREADY_REQUESTED: &str = "already has a request that has not started";
