//! A simulation of whole instances, which discover, bootstrap and repair their cluster themselves.

mod checks;
mod deployments;
mod machine;
mod network;
mod operator;
mod process;
mod progress;
mod recipes;
mod returns;
mod run;
mod scenarios;
mod stops;
#[cfg(test)]
mod tests;
mod workload;

use std::{collections::BTreeSet, time::Duration};

pub(super) use self::deployments::families;
pub use self::run::{InstancesReport, run_instances};
use self::{
    checks::Checks, machine::Machine, network::Network, progress::Progress, recipes::Recipes,
    workload::Workload,
};
use crate::{
    client::Client,
    id::NodeId,
    member::readiness,
    node::Status,
    sim::{Rng, world::World as Conditions},
};

struct World {
    now: Duration,
    conditions: Conditions,
    /// The permanent machines, followed by those of temporary learners.
    machines: Vec<Machine>,
    /// The number of permanent machines.
    size: usize,
    network: Network,
    workload: Workload,
    checks: Checks,
    progress: Progress,
    recipes: Option<Recipes>,
}

impl World {
    /// Creates `size` machines, of which the first `founders` are the founders.
    fn new(founders: usize, size: usize, conditions: Conditions, seed: u64) -> Self {
        let mut rng = Rng::stream(seed, 5 << 32);
        let mut network = Network::new(Rng::new(rng.next()), conditions);
        let advertises = rng.below(4) == 0;
        let machine = |number| {
            let ip = network.unused_ip();
            let mut machine =
                Machine::new(number, ip, founders, conditions.commit_latency, rng.next());
            machine.advertises = advertises;
            machine
        };
        let machines = (0..size).map(machine).collect();
        let mut checks = Checks::default();
        checks.voters = founders;
        Self {
            now: Duration::ZERO,
            conditions,
            machines,
            size,
            network,
            workload: Workload::new(Rng::new(rng.next())),
            checks,
            progress: Progress::default(),
            recipes: None,
        }
    }

    /// Runs until `done` returns a value, or for at most `limit`.
    fn run_until<T>(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let end = self.now + limit;
        while self.now < end {
            if let Some(found) = done(self) {
                return Ok(Some(found));
            }
            self.run_workload();
            self.check_recipes()?;
            self.check_progress()?;
            let until = end.min(self.now + POLL_INTERVAL);
            while self.now < until {
                self.step(until)?;
            }
        }
        Ok(done(self))
    }

    fn run_for(&mut self, time: Duration) -> Result<(), String> {
        self.run_until(time, |_| None::<()>).map(drop)
    }

    /// Runs until the calls in flight have completed, and all members have their entries.
    fn settle(&mut self) -> Result<(), String> {
        self.run_for(Duration::from_secs(1) + self.call_time())
    }

    fn step(&mut self, end: Duration) -> Result<(), String> {
        let events = self.machines.iter().map(Machine::next_at).chain(self.network.next_arrival());
        self.now = self.now.max(events.fold(end, Duration::min));
        self.deliver_due_packets();
        for at in 0..self.machines.len() {
            if self.machines[at].next_at() > self.now {
                continue;
            }
            if self.machines[at].process.is_none() {
                self.machines[at].paused_until = self.now;
                let started = self.machines[at].start(self.now);
                started.map_err(|error| format!("machine {at} does not start: {error}"))?;
            }
            if self.machines[at]
                .process
                .as_ref()
                .is_some_and(|process| process.controller_at() <= self.now)
            {
                self.update_links(at);
            }
            for outgoing in self.machines[at].turn(self.now) {
                self.send(at, outgoing);
            }
            self.turn_application(at);
            self.check(at)?;
        }
        Ok(())
    }

    fn founders(&self) -> usize {
        self.machines[0].founders.len()
    }

    fn client(&self, at: usize) -> Result<Client, String> {
        let process = self.machines[at].process.as_ref();
        process.map(|it| it.host_context.client()).ok_or_else(|| format!("machine {at} is down"))
    }

    fn status(&self, at: usize) -> Option<Status> {
        self.machines[at].node().map(|it| it.status())
    }

    fn leader(&self) -> Option<usize> {
        let leads =
            |machine: &Machine| machine.node().is_some_and(|node| node.basic_status().leads);
        self.machines.iter().position(leads)
    }

    /// Returns the reason why the instance on machine `at` is not ready, if it runs.
    fn waiting(&self, at: usize) -> Option<String> {
        self.machines[at].controller()?.lock().waiting().map(str::to_owned)
    }

    /// Returns whether the instance on machine `at` passes its readiness probe.
    fn is_ready(&self, at: usize) -> bool {
        let Some((process, status)) = self.machines[at].process.as_ref().zip(self.status(at))
        else {
            return false;
        };
        let is_connected = |id| process.links.connected.contains(&id);
        readiness(&status, &process.instance.controller.lock(), is_connected).is_ok()
    }

    /// Returns whether all permanent instances are ready members, and exactly the founders vote.
    fn is_healthy(&self) -> bool {
        let machines = &self.machines[..self.size];
        let founders = machines.iter().filter(|machine| machine.is_founder());
        let founders: BTreeSet<NodeId> = founders.filter_map(Machine::id).collect();
        let is_complete = |status: Status| {
            let voters = status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| id);
            let is_member =
                |machine: &Machine| machine.id().is_some_and(|id| status.members.contains_key(&id));
            voters.eq(&founders) && machines.iter().all(is_member)
        };
        (0..self.size).all(|at| {
            self.waiting(at).is_none()
                && self.status(at).is_some_and(is_complete)
                && self.is_ready(at)
        })
    }

    /// Describes every machine, for the report of a failure.
    fn describe(&self) -> String {
        let line = |(at, machine): (usize, &Machine)| {
            let status = self.status(at).map(|it| {
                let members: Vec<_> =
                    it.members.iter().map(|(id, it)| (id.as_u64(), it.voter)).collect();
                (it.role, it.term, it.applied, it.check_ready(), it.lineage, members)
            });
            format!(
                "{at} at {}: {:?} {:?} {status:?}\n",
                machine.ip,
                machine.id(),
                self.waiting(at)
            )
        };
        let machines: String = self.machines.iter().enumerate().map(line).collect();
        format!("{}\n{machines}", self.conditions)
    }
}

/// The interval at which the condition of a wait is evaluated.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
