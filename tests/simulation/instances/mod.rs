//! Scenarios for whole instances, which discover, bootstrap and repair their cluster themselves
//! (docs/design/testing.md, "Simulated instances").
//!
//! Machines are given by their positions (`at`): first the founders, then the permanent learners,
//! then the temporary learners that come and go. `run.rs` has the random runs and the basic faults.
//! `scenarios.rs`, `operator.rs`, `returns.rs`, `stops.rs` and `voters.rs` have the scenarios,
//! during which `checks.rs` and `progress.rs` check every step. `deployments.rs` and
//! `neighbors.rs` enumerate small deployments instead, and `second_cluster.rs` is a run of its own.

#[cfg(test)]
mod at_rest;
mod checks;
mod deployments;
mod neighbors;
mod operator;
mod progress;
mod recipes;
mod returns;
mod run;
mod scenarios;
mod second_cluster;
mod stops;
#[cfg(test)]
mod tests;
mod voters;

use std::{collections::BTreeSet, time::Duration};

use self::{
    checks::Checks,
    progress::Progress,
    recipes::{Applications, Recipes},
};
pub use self::{
    run::{InstancesReport, run_instances},
    second_cluster::run_second_cluster,
};
use crate::{
    base::id::NodeId,
    client::Client,
    core::node::Status,
    sim::{
        Cluster, builder::MachineKind, machine::Machine, runner::Runner, world::World as Conditions,
    },
};

/// Returns the families of small deployments of instances.
pub(super) fn families() -> Vec<super::deployments::Family> {
    deployments::families().into_iter().chain(neighbors::families()).collect()
}

/// A cluster of instances, with the checks of the scenarios. Machines are given by their positions.
struct World {
    cluster: Cluster,
    /// The round trips, the disks and the background activity of the run.
    conditions: Conditions,
    /// The number of permanent machines. Those of temporary learners follow them.
    size: usize,
    /// The machines that an operator has last listed as the voters, in place of the founders.
    listed: Option<BTreeSet<usize>>,
    checks: Checks,
    progress: Progress,
    /// The application of each process, which uses the recipes while `recipes` is set.
    applications: Applications,
    /// The state of the check of the recipes, while that runs.
    recipes: Option<Recipes>,
}

impl World {
    /// Creates `size` machines, of which the first `founders` are the founders.
    fn new(founders: usize, size: usize, conditions: Conditions, seed: u64) -> Self {
        let applications = Applications::default();
        let shared = applications.clone();
        // Temporary learners come only once a scenario calls `admit_learners`.
        let mut steady = conditions;
        steady.learner_interval = None;
        let builder = steady
            .configure(Cluster::builder())
            .seed(seed)
            .machines(MachineKind::Member)
            .nodes(founders as u64)
            .polled_application(move |machine| shared.start(machine));
        let mut cluster = builder.build().expect("the defaults are valid");
        for _ in founders..size {
            cluster.join();
        }
        // Rescues and restores start new lineages, so the built-in checks must compare only the
        // members of the same lineage.
        cluster.histories.may_be_several = true;
        // Polling once a second is enough. The applications are idle for most of a run, and are
        // also polled whenever a turn has delivered a result to one of their handles.
        cluster.poll_interval = 50 * POLL_INTERVAL;
        cluster.set_load(conditions.load);
        let mut checks = Checks::default();
        checks.voters = founders;
        let progress = Progress::default();
        Self {
            cluster,
            conditions,
            size,
            listed: None,
            checks,
            progress,
            applications,
            recipes: None,
        }
    }

    /// Runs for long enough that the calls in flight complete, and all members get their entries.
    /// `call_time` is the bound for one call.
    fn settle(&mut self) -> Result<(), String> {
        self.run_for(Duration::from_secs(1) + self.call_time())
    }

    /// Lets temporary learners come and go, if the conditions have any.
    fn admit_learners(&mut self) {
        if let Some(interval) = self.conditions.learner_interval {
            self.cluster.admit_learners(interval);
        }
    }

    /// Drops all frames from one machine to another.
    fn cut(&mut self, from: usize, to: usize) {
        if from != to {
            self.cluster.network.cut_by_hand(self.cluster.link_between(from, to));
        }
    }

    /// Cuts a machine off from all others, including later ones.
    fn isolate(&mut self, at: usize) {
        self.cluster.network.isolated.insert(self.cluster.machines[at].id);
    }

    /// Lets a machine receive heartbeats, but no large frames, so that it falls behind the log.
    fn starve(&mut self, at: usize) {
        self.cluster.network.lagging = Some((self.cluster.machines[at].id, SMALL_FRAME_BYTES));
    }

    fn heal_network(&mut self) {
        self.cluster.network.heal(self.cluster.now);
        // This ends the simulated faults of DNS names and of dials.
        self.cluster.names.heal();
    }

    /// Returns the number of machines that should vote.
    fn founders(&self) -> usize {
        match &self.listed {
            Some(listed) => listed.len(),
            None => self.cluster.machines[0].settings().founders.len(),
        }
    }

    /// Returns whether machine `at` should vote.
    fn is_founder(&self, at: usize) -> bool {
        match &self.listed {
            Some(listed) => listed.contains(&at),
            None => self.cluster.machines[at].settings().is_founder(),
        }
    }

    fn client(&self, at: usize) -> Result<Client, String> {
        let client = self.cluster.client(self.cluster.machines[at].id);
        client.ok_or_else(|| format!("machine {at} is down"))
    }

    fn leader(&self) -> Option<usize> {
        let leads =
            |machine: &Machine| machine.node().is_some_and(|node| node.basic_status().leads);
        self.cluster.machines.iter().position(leads)
    }

    /// Returns the reason why the instance on machine `at` is not ready, if it runs.
    fn waiting(&self, at: usize) -> Option<String> {
        self.cluster.machines[at].controller()?.lock().waiting().map(str::to_owned)
    }

    /// Returns whether the instance on machine `at` passes its readiness probe.
    fn is_ready(&self, at: usize) -> bool {
        self.cluster.machines[at].is_instance_ready()
    }

    /// Returns whether all permanent instances are ready members, and exactly the founders vote.
    fn is_healthy(&self) -> bool {
        let machines = &self.cluster.machines[..self.size];
        let founders = (0..self.size).filter(|at| self.is_founder(*at)).map(|at| &machines[at]);
        // `accepted_id` is the id of the member that a machine's instance currently runs.
        let founders: BTreeSet<NodeId> = founders.filter_map(Machine::accepted_id).collect();
        let is_complete = |status: Status| {
            let voters = status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| id);
            let is_member = |machine: &Machine| {
                machine.accepted_id().is_some_and(|id| status.members.contains_key(&id))
            };
            voters.eq(&founders) && machines.iter().all(is_member)
        };
        (0..self.size).all(|at| {
            self.waiting(at).is_none()
                && self.status(at).is_some_and(is_complete)
                && self.is_ready(at)
        })
    }
}

impl Runner for World {
    /// Longer than a DNS answer is cached (up to 30 s), plus the 60 s for which a restarted
    /// instance assumes, without proof, that its entry in the list of founders still leads to it.
    const TIMEOUT: Duration = Duration::from_secs(150);

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn step(&mut self, remaining: Duration) -> Result<(), String> {
        self.check()?;
        self.check_recipes()?;
        self.check_progress()?;
        self.cluster.run_script_for(POLL_INTERVAL.min(remaining))
    }

    fn describe_setup(&self) -> String {
        let mut text = format!("{}\n", self.conditions);
        for (at, machine) in self.cluster.machines.iter().enumerate() {
            let ip = machine.settings().ip;
            text += &format!("{at} at {ip}: {:?} {:?}\n", machine.accepted_id(), self.waiting(at));
        }
        text
    }
}

/// The interval at which the condition of a wait is evaluated.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The largest frame that reaches a starved machine.
const SMALL_FRAME_BYTES: usize = 512;
