//! The activity that is not a fault: a sustained load, and learners that come and go.

use std::time::Duration;

use super::{World, machine::Machine};
use crate::{op::CreateMode, path::Path, sim::Rng};

pub(super) struct Workload {
    rng: Rng,
    /// The number of writes so far, and the time of the next one.
    writes: u64,
    next_write: Duration,
    /// The time at which the next temporary learner starts, if any will.
    next_learner: Option<Duration>,
}

impl Workload {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, writes: 0, next_write: Duration::ZERO, next_learner: None }
    }
}

impl World {
    /// Lets temporary learners come and go, if the conditions have any.
    pub(super) fn admit_learners(&mut self) {
        self.workload.next_learner = self.conditions.learner_interval.map(|_| self.now);
    }

    /// Stops all temporary learners for good. Those that have not left remain silent members.
    pub(super) fn dismiss_learners(&mut self) {
        self.workload.next_learner = None;
        self.machines[self.size..].iter_mut().for_each(|machine| machine.kill(Duration::MAX));
    }

    pub(super) fn run_workload(&mut self) {
        while self.conditions.load > 0 && self.workload.next_write <= self.now {
            self.workload.next_write += Duration::from_secs(1) / self.conditions.load;
            self.write_load();
        }
        let is_due = |_: &Duration| self.workload.next_learner.is_some_and(|at| at <= self.now);
        if let Some(mean) = self.conditions.learner_interval.filter(is_due) {
            self.workload.next_learner = Some(self.now + self.workload.rng.exponential(mean));
            self.rotate_learners();
        }
    }

    fn write_load(&mut self) {
        let count = self.workload.writes;
        self.workload.writes += 1;
        let Some(process) = &mut self.machines[count as usize % self.size].process else { return };
        let client = process.host_context.client();
        let path = Path::new("/load").expect("a valid path");
        // A restore can remove the znode.
        if count % CREATE_INTERVAL == 0 {
            drop(client.create(&path, "", CreateMode::Persistent));
        } else {
            drop(client.set(&path, count.to_string(), None));
        }
        process.wake_host(self.now);
    }

    /// Starts a learner in place of an earlier one, which disappears, and asks another to leave.
    fn rotate_learners(&mut self) {
        let rng = &mut self.workload.rng;
        let at = self.machines.len().min(self.size + rng.below(LEARNERS_MAX) as usize);
        let leaving = self.size + rng.below(LEARNERS_MAX) as usize;
        if let Some(controller) = self.machines.get(leaving).and_then(Machine::controller) {
            controller.lock().leave();
        }
        let ip = self.network.unused_ip();
        if at == self.machines.len() {
            let founders = self.machines[0].founders.len();
            self.machines.push(Machine::new(
                at,
                ip,
                founders,
                self.conditions.commit_latency,
                rng.next(),
            ));
        }
        let machine = &mut self.machines[at];
        machine.kill(self.now);
        machine.take_disk();
        machine.ip = ip;
    }
}

/// The number of temporary learners that run at the same time.
const LEARNERS_MAX: u64 = 2;
/// A prime, so that every machine gets its turn.
const CREATE_INTERVAL: u64 = 97;
