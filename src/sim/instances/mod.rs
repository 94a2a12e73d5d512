//! A simulation of whole instances, which discover, bootstrap and repair their cluster themselves.

mod checks;
mod machine;
mod network;
mod operator;
mod run;
mod scenarios;

use std::{collections::BTreeSet, time::Duration};

pub use self::run::{InstancesReport, run_instances};
use self::{checks::Checks, machine::Machine, network::Network};
use crate::{
    client::Client,
    id::NodeId,
    node::{Role, Status},
    sim::Rng,
};

struct World {
    now: Duration,
    machines: Vec<Machine>,
    network: Network,
    checks: Checks,
}

impl World {
    /// Creates `machines` machines, of which the first `founders` are the founders.
    fn new(founders: usize, machines: usize, seed: u64) -> Self {
        let mut rng = Rng::stream(seed, 5 << 32);
        let mut network = Network::new(Rng::new(rng.next()));
        let advertises = rng.below(4) == 0;
        let machine = |number| {
            let mut machine = Machine::new(number, network.unused_ip(), founders, rng.next());
            machine.advertises = advertises;
            machine
        };
        let machines = (0..machines).map(machine).collect();
        let mut checks = Checks::default();
        checks.voters = founders;
        Self { now: Duration::ZERO, machines, network, checks }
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
            if self.machines[at].process.as_ref().is_some_and(|it| it.controller_due <= self.now) {
                self.update_links(at);
            }
            for outgoing in self.machines[at].turn(self.now) {
                self.send(at, outgoing);
            }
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
        (0..self.machines.len())
            .find(|at| self.status(*at).is_some_and(|it| it.role == Role::Leader))
    }

    /// Returns the reason why the instance on machine `at` is not ready, if it runs.
    fn waiting(&self, at: usize) -> Option<String> {
        self.machines[at].controller()?.lock().waiting().map(str::to_owned)
    }

    /// Returns whether all instances are ready members, and exactly the founders vote.
    fn is_healthy(&self) -> bool {
        let founders = self.machines.iter().filter(|it| it.is_founder());
        let founders: BTreeSet<NodeId> = founders.filter_map(Machine::id).collect();
        let is_healthy = |status: Status| {
            let voters = status.members.iter().filter(|it| it.1.voter).map(|it| it.0);
            let is_member =
                |it: &Machine| it.id().is_some_and(|id| status.members.contains_key(&id));
            status.belongs
                && status.leader.is_some()
                && status.waiting.is_none()
                && voters.eq(&founders)
                && self.machines.iter().all(is_member)
        };
        (0..self.machines.len())
            .all(|at| self.waiting(at).is_none() && self.status(at).is_some_and(is_healthy))
    }

    /// Describes every machine, for the report of a failure.
    fn describe(&self) -> String {
        let line = |(at, machine): (usize, &Machine)| {
            let status = self.status(at).map(|it| {
                let members: Vec<_> =
                    it.members.iter().map(|(id, it)| (id.as_u64(), it.voter)).collect();
                (it.role, it.term, it.applied, it.lineage, members)
            });
            format!(
                "{at} at {}: {:?} {:?} {status:?}\n",
                machine.ip,
                machine.id(),
                self.waiting(at)
            )
        };
        self.machines.iter().enumerate().map(line).collect()
    }
}

/// The interval at which the condition of a wait is evaluated.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
