//! The `drain` and `undrain` commands (docs/design/operating.md, "The authority for a drain").
//!
//! A drained instance gives up its leaderships, schedules and partitions, which are the jobs that
//! *can move*.

mod placement;

use std::{
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::{
    Consistency, Path,
    internal::operating::{DrainScope, drain_marker},
    tree::OpError,
};
use serde_json::json;

use self::placement::{Placement, Target};
use crate::{
    cluster::{Cluster, path, time},
    failure::Failure,
    fleet::Fleet,
    format, print, progress,
    survey::{Claim, Job, Survey, Surveyor},
};

#[derive(Args)]
pub(crate) struct Drain {
    /// Name of the instance, as shown by `quorate jobs`; all instances of that name are drained
    name: String,
    /// Drain only the jobs at and below this path
    #[arg(value_parser = path, default_value = "/")]
    path: Path,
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
    /// End only the drains of this path and of those below it
    #[arg(value_parser = path, default_value = "/")]
    path: Path,
}

impl Drain {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let name = &self.name;
        // This only checks the name, before anything is read.
        open_scope_marker(name)?;
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        let mut survey = Survey::settled(&mut fleet, &self.path)?;
        print::warn_of_unreadable(survey.hidden.count);
        // The reports of sessions name the instances. Without them, the command could tell neither
        // which jobs to drain nor when they have moved.
        let movable = survey.jobs.iter().filter(|job| job.can_move());
        survey.instances.require_readable(movable.flat_map(Job::claims))?;
        if !self.force {
            self.check(&survey)?;
        }
        let targets = self.targets(&survey);
        let markers = Placement::new(&fleet.client, name, &self.path, &survey).create(&targets)?;
        let start = Instant::now();
        let mut surveyor = Surveyor::new(self.path.clone());
        progress::report(
            || "waiting for the work to move".to_owned(),
            || {
                while !self.unmoved_jobs(&survey).is_empty() && start.elapsed() < self.wait {
                    thread::sleep(POLL_INTERVAL);
                    survey = surveyor.survey(&mut fleet)?;
                }
                Ok::<(), Failure>(())
            },
        )?;
        let remaining = self.unmoved_jobs(&survey);
        if !remaining.is_empty() && !self.wait.is_zero() {
            return Err(Failure::failed(format!(
                "{name} is drained, but still has {} after {:?}: if it hangs, run `quorate evict \
                 --instance {}`",
                list(&remaining),
                self.wait,
                format::shell_word(name)
            )));
        }
        let locks = self.held_locks(&survey);
        let mut undrain = format!("quorate undrain {}", format::shell_word(name));
        if !self.path.is_root() {
            undrain += &format!(" {}", format::shell_word(self.path.as_str()));
        }
        let mut text = format!("{name} is drained until `{undrain}`");
        if survey.hidden.count > 0 {
            text += ", of the jobs that you may read";
        }
        if !locks.is_empty() {
            text += &format!("; locks do not move, and it holds {}", list(&locks));
        }
        let result = json!({
            "name": name,
            "drained": true,
            "markers": markers.iter().map(Path::as_str).collect::<Vec<_>>(),
            "remaining": remaining,
            "locks": locks,
        });
        print::result(cluster.json, &result, &text)
    }

    /// Fails if no instance has the name, which is probably misspelled, or if the drain would leave
    /// a job without any instance to run it.
    fn check(&self, survey: &Survey) -> Result<(), Failure> {
        let name = &self.name;
        let is_known = survey.instances.reports().any(|(_, report)| report.name == *name)
            || survey.markers.iter().any(|marker| marker.name == *name);
        // If ACLs hide a part of the tree, the name may be there, so that error comes first.
        if !is_known {
            survey.require_complete()?;
            return Err(Failure::failed(format!(
                "no running instance is named {name:?}: `quorate jobs` shows the names. ZooKeeper \
                 clients and instances that may not write to /quorate/sessions have none. --force \
                 drains an instance that starts later"
            )));
        }
        // An owner without a report counts as available: it has no name by which it could be
        // drained. A placeholder, which stands in for an evicted claim, runs nothing. `job.drained`
        // has the names that are already drained of the job.
        let is_available = |claim: &Claim, job: &Job| {
            let report = survey.instances.report_of(claim);
            !claim.is_placeholder()
                && report.is_none_or(|report| {
                    report.name != *name && !job.drained.contains(&report.name)
                })
        };
        // Only this drain's own effect counts: the instance takes part in the job, is not drained
        // of it yet, and is the last that could run it.
        let is_abandoned = |job: &&Job| {
            job.can_move()
                && !job.drained.contains(name)
                && job.claims().any(|claim| self.owns(claim, survey))
                && !job.claims().any(|claim| is_available(claim, job))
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

    /// Returns the jobs that need a marker: those in which the instance has a claim or, if there
    /// are none, those for which it may contend later.
    fn targets<'a>(&'a self, survey: &'a Survey) -> Vec<Target<'a>> {
        let movable = || survey.jobs.iter().filter(|job| job.can_move());
        let mut targets = Vec::new();
        for job in movable() {
            if job.claims().any(|claim| self.owns(claim, survey)) {
                targets.push(Target::Current(&job.path));
            }
        }
        if targets.is_empty() {
            // The instance may start later, and then contend for any job, including a new one.
            targets.extend(movable().map(|job| Target::Possible(&job.path)));
            // The whole subtree is a target too, for the new jobs. If ACLs hide a part of it, that
            // marker could drain jobs that the caller cannot see, so it is only a last resort.
            if targets.is_empty() || survey.hidden.count == 0 {
                targets.push(Target::Possible(&self.path));
            }
        }
        targets
    }

    /// Returns the jobs that can move, and in which the instance still has a claim. A waiting claim
    /// counts too, because it may be next.
    fn unmoved_jobs<'a>(&self, survey: &'a Survey) -> Vec<&'a str> {
        let is_unmoved =
            |job: &&Job| job.can_move() && job.claims().any(|claim| self.owns(claim, survey));
        survey.jobs.iter().filter(is_unmoved).map(|job| job.path.as_str()).collect()
    }

    /// Returns the locks and semaphores that the instance holds, which a drain does not move.
    fn held_locks<'a>(&self, survey: &'a Survey) -> Vec<&'a str> {
        let is_held = |job: &&Job| {
            !job.can_move() && job.holders.iter().any(|claim| self.owns(claim, survey))
        };
        survey.jobs.iter().filter(is_held).map(|job| job.path.as_str()).collect()
    }

    fn owns(&self, claim: &Claim, survey: &Survey) -> bool {
        survey.instances.report_of(claim).is_some_and(|report| report.name == self.name)
    }
}

impl Undrain {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let name = &self.name;
        let open_scope_marker = open_scope_marker(name)?;
        let mut fleet = Fleet::new(cluster, cluster.client()?);
        let survey = Surveyor::new(self.path.clone()).survey(&mut fleet)?;
        print::warn_of_unreadable(survey.hidden.count);
        let markers = survey.markers.iter().filter(|marker| marker.name == *name);
        let (selected, wider): (Vec<_>, Vec<_>) =
            markers.partition(|marker| is_within(&marker.scope, &self.path));
        let mut paths: Vec<&Path> = selected.iter().map(|marker| &marker.path).collect();
        // An ACL may hide the list of `/quorate/drained`, and still allow deleting a marker there.
        // So the deletion is tried unless the marker is known to be absent.
        if self.path.is_root() && !paths.contains(&&open_scope_marker) {
            let stat = fleet.client.exists(&open_scope_marker, Consistency::Linearizable).wait();
            if stat != Ok(None) {
                paths.push(&open_scope_marker);
            }
        }
        let mut was_drained = false;
        let mut refusal = None;
        for path in paths {
            match fleet.client.delete(path, None).wait() {
                Ok(_) => was_drained = true,
                Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => {}
                // A marker that the caller may not delete must not keep it from deleting the
                // others.
                Err(error) => refusal = Some(error),
            }
        }
        if let Some(error) = refusal {
            return Err(error.into());
        }
        // An ACL may have hidden the marker, and "was not drained" would then be false.
        if !was_drained {
            survey.require_complete()?;
        }
        for marker in wider {
            print::note(format_args!(
                "warning: {} may still drain it: run the command without a path",
                print::line(marker.path.as_str())
            ));
        }
        let state = if was_drained { "is no longer" } else { "was not" };
        let place = if self.path.is_root() { String::new() } else { format!(" in {}", self.path) };
        let result = json!({ "name": name, "drained": false, "was_drained": was_drained });
        print::result(cluster.json, &result, &format!("{name} {state} drained{place}"))
    }
}

/// Returns whether `scope` has no jobs outside the subtree at `root`. The *open scope*, that of the
/// markers below `/quorate/drained`, is no subtree and has jobs anywhere.
fn is_within(scope: &DrainScope, root: &Path) -> bool {
    scope.znode().map_or(root.is_root(), |znode| root.contains(znode))
}

/// Returns the marker with the scope [`DrainScope::Open`], and fails if the name is invalid.
fn open_scope_marker(name: &str) -> Result<Path, Failure> {
    let marker = drain_marker(name).ok().filter(|marker| marker.name() == name);
    marker.ok_or_else(|| Failure::usage(format!("{name:?} is not a valid name for an instance")))
}

/// Joins paths for a message, which is cut after 400 characters to stay readable.
fn list(paths: &[&str]) -> String {
    format::text(&paths.join(", "), 400)
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
