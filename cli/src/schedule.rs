//! The `schedule` command.

use clap::{Args, Subcommand};
use quorate::{
    Client, Consistency, CreateMode, Error, OpError, Path,
    service::operating::{RESUME, SchedulePaths},
};
use serde_json::json;

use crate::{
    cluster::{Cluster, path},
    ended::Failure,
    fleet::Fleet,
    jobs, print,
    survey::{Job, Kind, Survey},
};

#[derive(Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct Schedule {
    /// Path of the schedule whose recent runs to show
    #[arg(value_parser = path, required = true)]
    path: Option<Path>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Subcommand)]
enum Action {
    /// Start no further due time; a run in progress finishes
    Pause(Target),
    /// Continue after a pause, and skip the times that have passed
    Resume {
        /// Path of the schedule
        #[arg(value_parser = path)]
        path: Path,
        /// Run the times that have passed, as far as the schedule's `max_delay` allows
        #[arg(long)]
        catch_up: bool,
    },
    /// Run the job once, as soon as no other run is in progress, even during a pause
    Run(Target),
}

#[derive(Args)]
struct Target {
    /// Path of the schedule
    #[arg(value_parser = path)]
    path: Path,
    /// Proceed even if a candidate may ignore the command, as one of release 0.4 does
    #[arg(long)]
    force: bool,
}

impl Schedule {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let path = match (&self.action, &self.path) {
            (Some(Action::Pause(target) | Action::Run(target)), None) => &target.path,
            (Some(Action::Resume { path, .. }), None) | (None, Some(path)) => path,
            _ => return Err(Failure::usage("the path must follow `pause`, `resume` or `run`")),
        };
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        let survey = Survey::settled(&mut fleet, path)?;
        let job = survey.require_job(path)?;
        if !matches!(job.kind, Kind::Schedule(_)) {
            return Err(Failure::failed(format!(
                "{path} is not a schedule: its kind is {}",
                job.kind.name()
            )));
        }
        let Some(action) = &self.action else { return show(job, &survey, cluster) };
        if let Action::Pause(target) | Action::Run(target) = action {
            target.check(job, &survey)?;
        }
        let paths = SchedulePaths::of(path).map_err(Failure::usage)?;
        let (has_changed, text) = action.apply(&fleet.client, &paths)?;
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

impl Target {
    /// Fails if a candidate would ignore the command.
    fn check(&self, job: &Job, survey: &Survey) -> Result<(), Failure> {
        let instances = &survey.instances;
        if !self.force {
            instances.require_readable(job.claims())?;
        }
        match job
            .claims()
            .find(|claim| instances.record_of(claim).is_none() && !claim.is_placeholder())
        {
            Some(claim) if !self.force => Err(Failure::failed(format!(
                "the candidate {} has published no name, so it probably runs a release before 0.5, \
                 which ignores this command: upgrade it, or pass --force",
                instances.label_of(claim)
            ))),
            _ => {
                if job.holders.is_empty() {
                    print::note(
                        "warning: no instance runs this schedule; the next one obeys the command",
                    );
                }
                Ok(())
            }
        }
    }
}

impl Action {
    /// Returns whether anything has changed, and the end of a sentence about the schedule.
    fn apply(&self, client: &Client, paths: &SchedulePaths) -> Result<(bool, &'static str), Error> {
        let create = |path: &Path| client.create(path, "", CreateMode::Persistent).wait().map(drop);
        let (result, done, needless) = match self {
            Self::Pause(_) => {
                let created = create(&paths.paused);
                if created.as_ref().is_err_and(is_needless) {
                    // The instances would not see a marker that its ACL hides.
                    client.get(&paths.paused, Consistency::Linearizable).wait()?;
                    // The leader may not have seen an earlier `resume` yet.
                    let put = quorate::Op::Put { path: paths.paused.clone(), data: "".into() };
                    client.txn(put.into()).wait()?;
                }
                (created, "is paused; a run that has started finishes", "was already paused")
            }
            Self::Resume { catch_up: true, .. } => (
                client.delete(&paths.paused, None).wait().map(drop),
                "resumes, and runs the times of the pause",
                "was not paused",
            ),
            Self::Resume { catch_up: false, .. } => (
                client.set(&paths.paused, RESUME, None).wait().map(drop),
                "resumes, and skips the times of the pause",
                "was not paused",
            ),
            Self::Run(_) => (
                create(&paths.request),
                "runs as soon as it can; `quorate schedule` with its path shows the outcome",
                "already has a request that has not started",
            ),
        };
        match result {
            Ok(()) => Ok((true, done)),
            Err(error) if is_needless(&error) => Ok((false, needless)),
            Err(error) => Err(error),
        }
    }
}

fn is_needless(error: &Error) -> bool {
    matches!(error.op(), Some(OpError::NodeExists { .. } | OpError::NoNode { .. }))
}
