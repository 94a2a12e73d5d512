//! The `drain` and `undrain` commands.

use std::{
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::{OpError, Path, Service, service::operating::drain_marker};
use serde_json::json;

use crate::{
    cluster::{Cluster, time},
    ended::Failure,
    fleet::Fleet,
    format, print, progress,
    survey::{Claim, Job, Survey, Surveyor},
};

#[derive(Args)]
pub(crate) struct Drain {
    /// Name of the instance, as shown by `quorate jobs`; all instances of that name are drained
    name: String,
    /// Time to wait for the work to move; with 0, do not wait
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "60s")]
    wait: Duration,
    /// Proceed even if no instance has this name now, or a job is left without a candidate
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub(crate) struct Undrain {
    /// Name of the instance
    name: String,
}

impl Drain {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let name = &self.name;
        let marker = marker(name)?;
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        let mut survey = Survey::settled(&mut fleet, &Path::root())?;
        print::warn_of_unreadable(survey.unreadable);
        if !self.force && !survey.drained.contains(name) {
            self.check(&survey)?;
        }
        Service::new(fleet.client.clone()).create(&marker, "").wait()?;
        let start = Instant::now();
        let mut surveyor = Surveyor::new(Path::root());
        progress::report(
            || "waiting for the work to move".to_owned(),
            || {
                while !self.held(&survey, true).is_empty() && start.elapsed() < self.wait {
                    thread::sleep(POLL_INTERVAL);
                    survey = surveyor.survey(&mut fleet)?;
                }
                Ok::<(), Failure>(())
            },
        )?;
        let remaining = self.held(&survey, true);
        if !remaining.is_empty() && !self.wait.is_zero() {
            return Err(Failure::failed(format!(
                "{name} is drained, but still has {} after {:?}: if it hangs, run `quorate evict \
                 --instance {}`",
                list(&remaining),
                self.wait,
                format::shell_word(name)
            )));
        }
        let locks = self.held(&survey, false);
        let mut text =
            format!("{name} is drained until `quorate undrain {}`", format::shell_word(name));
        if !locks.is_empty() {
            text += &format!("; locks do not move, and it holds {}", list(&locks));
        }
        let result =
            json!({ "name": name, "drained": true, "remaining": remaining, "locks": locks });
        print::result(cluster.json, &result, &text)
    }

    fn check(&self, survey: &Survey) -> Result<(), Failure> {
        let name = &self.name;
        if survey.instances.records().all(|(_, record)| record.name != *name) {
            return Err(Failure::failed(format!(
                "no running instance is named {name:?}: `quorate jobs` shows the names. Those of \
                 release 0.4 and ZooKeeper clients have none, and cannot be drained. --force \
                 drains an instance that starts later"
            )));
        }
        let is_available = |claim: &Claim| {
            let record = survey.instances.record_of(claim);
            !claim.is_placeholder()
                && record.is_none_or(|record| {
                    record.name != *name && !survey.drained.contains(&record.name)
                })
        };
        let is_abandoned = |job: &&Job| {
            job.can_move()
                && job.claims().any(|claim| self.owns(claim, survey))
                && !job.claims().any(is_available)
        };
        let abandoned: Vec<&str> =
            survey.jobs.iter().filter(is_abandoned).map(|job| job.path.as_str()).collect();
        if abandoned.is_empty() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "no other instance can run {}: start one, or pass --force to stop that work",
            list(&abandoned)
        )))
    }

    /// Returns the jobs that the instance holds, of those that can move or of the others. A
    /// candidate of the first kind counts too, because it may be next.
    fn held<'a>(&self, survey: &'a Survey, can_move: bool) -> Vec<&'a str> {
        let is_held = |job: &&Job| {
            let count = if can_move { usize::MAX } else { job.holders.len() };
            job.can_move() == can_move
                && job.claims().take(count).any(|claim| self.owns(claim, survey))
        };
        survey.jobs.iter().filter(is_held).map(|job| job.path.as_str()).collect()
    }

    fn owns(&self, claim: &Claim, survey: &Survey) -> bool {
        survey.instances.record_of(claim).is_some_and(|record| record.name == self.name)
    }
}

impl Undrain {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let name = &self.name;
        let was_drained = match cluster.client()?.delete(&marker(name)?, None).wait() {
            Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => false,
            result => result.map(|_| true)?,
        };
        let state = if was_drained { "is no longer" } else { "was not" };
        let result = json!({ "name": name, "drained": false, "was_drained": was_drained });
        print::result(cluster.json, &result, &format!("{name} {state} drained"))
    }
}

fn marker(name: &str) -> Result<Path, Failure> {
    let marker = drain_marker(name).ok().filter(|marker| marker.name() == name);
    marker.ok_or_else(|| Failure::usage(format!("{name:?} is not a valid name for an instance")))
}

fn list(paths: &[&str]) -> String {
    format::text(&paths.join(", "), 400)
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
