//! The `jobs` command, which prints a [`Survey`] to show what runs where.

pub(crate) mod json;
mod terminal;
pub(crate) mod text;

use std::{
    io::{self, IsTerminal as _, Write as _},
    thread,
};

use clap::Args;
use quorate::{Consistency, Path};

use crate::{
    cluster::{Cluster, path},
    failure::Failure,
    fleet::Fleet,
    format, print, progress,
    survey::{Marker, REFRESH_INTERVAL, Survey, Surveyor},
};

#[derive(Args)]
pub(crate) struct Jobs {
    /// A job to show with its queue and recent runs, or the subtree whose jobs to list
    #[arg(value_parser = path, default_value = "/")]
    path: Path,
    /// Refresh every 2 s, until interrupted
    #[arg(long, short)]
    watch: bool,
    /// List only the jobs that are vacant, stalled, overdue, lost, failed or paused
    #[arg(long)]
    problems: bool,
    /// Exit with 6 if a job has a problem, and with 1 if ACLs may hide one
    #[arg(long, conflicts_with = "watch")]
    check: bool,
}

impl Jobs {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        // A `Fleet` is this client, and further ones that each connect to one particular member.
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        // This names the command's own client in the output of `quorate clients`.
        fleet.set_name("jobs");
        let mut surveyor = Surveyor::new(self.path.clone());
        let first =
            progress::report(|| "scanning the tree".to_owned(), || surveyor.survey(&mut fleet))?;
        if !self.watch {
            self.require_path(&first, &fleet)?;
            return if self.check {
                self.check(&first, cluster)
            } else {
                self.print(&first, cluster)
            };
        }
        let mut survey = Ok(first);
        loop {
            if io::stdout().is_terminal() && !cluster.json {
                let _ = write!(io::stdout(), "{CLEAR_SCREEN}");
            }
            if !cluster.json {
                print::say(&format::time(format::now_ms()))?;
            }
            match survey {
                Ok(survey) => match self.require_path(&survey, &fleet) {
                    Ok(()) => self.print(&survey, cluster)?,
                    Err(failure) => print::note(format_args!("waiting: {failure}")),
                },
                Err(failure) => print::note(format_args!("error: {failure}; retrying")),
            }
            thread::sleep(REFRESH_INTERVAL);
            survey = surveyor.survey(&mut fleet);
        }
    }

    /// Fails if the path does not exist, so that a misspelled one does not pass for healthy.
    fn require_path(&self, survey: &Survey, fleet: &Fleet<'_>) -> Result<(), Failure> {
        if survey.jobs.is_empty()
            && fleet.client.exists(&self.path, Consistency::Linearizable).wait()?.is_none()
        {
            return Err(Failure::no_path(&self.path));
        }
        Ok(())
    }

    /// Prints the survey, and fails if a job has a problem or an ACL may hide one.
    fn check(&self, survey: &Survey, cluster: &Cluster) -> Result<(), Failure> {
        // A closed pipe would otherwise exit with 0, which here means that there is no problem.
        print::ignore_closed_pipe();
        self.print(survey, cluster)?;
        match survey.jobs.iter().filter(|job| !job.problems.is_empty()).count() {
            0 => survey.require_complete(),
            count => Err(Failure::problems(count)),
        }
    }

    fn print(&self, survey: &Survey, cluster: &Cluster) -> Result<(), Failure> {
        let jobs = survey.jobs.iter().filter(|job| !self.problems || !job.problems.is_empty());
        let jobs: Vec<_> = jobs.collect();
        print::warn_of_unreadable(survey.hidden.count);
        if cluster.json {
            return jobs
                .iter()
                .try_for_each(|job| print::say(&print::json(&json::job(job, survey))));
        }
        if jobs.is_empty() {
            let what = if self.problems { "no job has a problem" } else { "there is no job" };
            let limit = if survey.hidden.count > 0 { ", as far as you may read" } else { "" };
            print::say(&format!("{what} at or below {}{limit}", self.path))?;
        } else {
            text::table(&jobs, survey)?;
        }
        // A path that names one job, and not only a subtree, also shows its queue and runs.
        if let Some(job) = jobs.iter().find(|job| job.path == self.path) {
            text::details(job, survey)?;
        }
        // A marker is the znode that `quorate drain` creates for an instance.
        if survey.markers.is_empty() {
            return Ok(());
        }
        let names: Vec<_> = survey.markers.iter().map(Marker::label).collect();
        print::say(&format!("drained: {}", names.join(", ")))
    }
}

/// The ANSI sequences that move the cursor to the top left, and erase the screen.
const CLEAR_SCREEN: &str = "\u{1b}[H\u{1b}[2J";
