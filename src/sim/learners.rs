//! Learners that come and go, as the instances of an autoscaled service do.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    base::id::NodeId,
    client::Completion,
    core::node::Status,
    sim::{Cluster, Rng, machine::State},
};

/// The temporary learners of a run, and the operator who adds and removes them.
#[derive(Debug)]
pub(super) struct Learners {
    /// The mean time between two arrivals. `None` once `stop` has ended them, as `Cluster::heal`
    /// does.
    interval: Option<Duration>,
    rng: Rng,
    /// The time at which the next machine is due.
    arrives_at: Duration,
    /// The time at which the operator next compares the membership with `stages`.
    pub(super) next_at: Duration,
    /// The number of machines that arrive together.
    pub(super) group: usize,
    /// The stage of each temporary learner, by the id of its machine.
    stages: BTreeMap<NodeId, Stage>,
    /// The time and the completion of the pending change.
    request: Option<(Duration, Completion<()>)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The machine runs, and is not a member yet.
    Joining,
    /// The learner is a member until this time.
    Staying(Duration),
    /// The machine runs until the learner is removed.
    Leaving,
    /// The machine no longer exists. The learner may still be a member.
    Departed,
}

impl Learners {
    /// Creates an operator who adds learners from `start` on, at a mean interval of `interval`.
    pub(super) fn new(interval: Duration, start: Duration, mut rng: Rng) -> Self {
        Self {
            interval: Some(interval),
            arrives_at: start.saturating_add(rng.exponential(interval)),
            rng,
            next_at: start,
            group: 1,
            stages: BTreeMap::new(),
            request: None,
        }
    }

    /// Ends the arrivals and departures. Learners that are leaving are still removed.
    pub(super) fn stop(&mut self) {
        self.interval = None;
    }

    /// Returns whether a group of machines arrives now, and schedules the next arrival. An arrival
    /// is skipped if `PRESENT_MAX` learners exist.
    fn take_arrival(&mut self, now: Duration) -> bool {
        let Some(interval) = self.interval.filter(|_| self.arrives_at <= now) else {
            return false;
        };
        self.arrives_at = now + self.rng.exponential(interval);
        self.stages.values().filter(|stage| **stage != Stage::Departed).count() < PRESENT_MAX
    }

    /// Returns the stage that follows `stage`, given whether the leader lists the learner.
    fn next_stage(&mut self, stage: Stage, is_member: bool, now: Duration) -> Stage {
        match (stage, self.interval) {
            (Stage::Joining, Some(interval)) if is_member => {
                Stage::Staying(now + self.rng.between(interval, 3 * interval))
            }
            (Stage::Staying(until), Some(_)) if until <= now => {
                // Half of the machines disappear without notice. `chance` takes parts per million.
                if self.rng.chance(500_000) { Stage::Departed } else { Stage::Leaving }
            }
            (Stage::Leaving, _) if !is_member => Stage::Departed,
            _ => stage,
        }
    }
}

impl Cluster {
    /// Starts, adds, removes and stops the temporary learners that are due.
    pub(super) fn manage_learners(&mut self) {
        let now = self.now;
        let Some(mut learners) = self.learners.take_if(|learners| learners.next_at <= now) else {
            return;
        };
        learners.next_at = now + LOOK_INTERVAL;
        if learners.take_arrival(now) {
            for _ in 0..learners.group {
                // `join` adds a machine, whose member waits to be added to the cluster.
                learners.stages.insert(self.join(), Stage::Joining);
            }
        }
        learners
            .request
            .take_if(|(at, change)| change.try_take().is_some() || now - *at >= RESPONSE_MAX);
        if let Some(leader) = self.leader().and_then(|leader| self.status(leader)) {
            self.advance_learners(&mut learners, &leader);
            if learners.request.is_none() {
                learners.request = self.request_change(&learners, &leader).map(|call| (now, call));
            }
        }
        self.learners = Some(learners);
    }

    /// Moves each learner to its next stage.
    fn advance_learners(&mut self, learners: &mut Learners, leader: &Status) {
        for (id, stage) in learners.stages.clone() {
            let is_member = self.machine(id).is_some_and(|machine| machine.entry(leader).is_some());
            let next = learners.next_stage(stage, is_member, self.now);
            if next == stage {
                continue;
            }
            learners.stages.insert(id, next);
            self.enter_stage(id, next);
        }
    }

    /// Does what the beginning of `stage` requires of the learner's machine.
    fn enter_stage(&mut self, id: NodeId, stage: Stage) {
        if matches!(stage, Stage::Leaving | Stage::Departed) {
            // The learner may now end as removed, without that counting as a violation.
            self.operator.removed.insert(id);
        }
        let machine = self.machine_mut(id).expect("a learner has a machine");
        // A `Member` leaves by itself when it is told to. `request_change` removes the others.
        #[cfg(quorate_dev)]
        if let Some(controller) = machine.controller().filter(|_| stage == Stage::Leaving) {
            controller.lock().leave();
        }
        if stage == Stage::Departed {
            machine.state = State::Dead("departed".into());
            // The machine disappears without closing its connections, and refuses no new ones.
            machine.lost_power = true;
            self.network.silence(id);
        }
    }

    /// Lets temporary learners come and go from now on, at a mean interval of `interval`.
    #[cfg(quorate_dev)]
    pub(super) fn admit_learners(&mut self, interval: Duration) {
        let mut learners = Learners::new(interval, self.now, Rng::new(self.rng.next()));
        // The learners of an earlier period are still tracked.
        learners.stages.extend(self.learners.take().into_iter().flat_map(|old| old.stages));
        self.learners = Some(learners);
    }

    /// Stops all temporary learners for good. Those that have not left remain silent members.
    #[cfg(quorate_dev)]
    pub(super) fn dismiss_learners(&mut self) {
        let Some(mut learners) = self.learners.take() else { return };
        learners.stop();
        for (id, stage) in &mut learners.stages {
            *stage = Stage::Departed;
            self.enter_stage(*id, *stage);
        }
        self.learners = Some(learners);
    }

    /// Requests the next change of the membership that the stages of the learners call for.
    fn request_change(&self, learners: &Learners, leader: &Status) -> Option<Completion<()>> {
        let client = self.client(self.leader()?)?;
        learners.stages.iter().find_map(|(&id, stage)| {
            // A `Member` joins and leaves by itself, so only hosts need the operator.
            let machine = self.machine(id).filter(|machine| !machine.is_instance())?;
            let is_member = machine.entry(leader).is_some();
            match stage {
                Stage::Joining if !is_member && learners.interval.is_some() => {
                    Some(client.add_learner(id))
                }
                Stage::Leaving | Stage::Departed if is_member => Some(client.remove(id)),
                _ => None,
            }
        })
    }

    /// Returns whether a machine is one of the learners that come and go.
    pub(super) fn is_temporary(&self, node: NodeId) -> bool {
        self.learners.as_ref().is_some_and(|learners| learners.stages.contains_key(&node))
    }

    /// Returns the ids of the machines, without those of learners that have departed.
    pub(super) fn present(&self) -> Vec<NodeId> {
        let stage = |node: &NodeId| self.learners.as_ref()?.stages.get(node).copied();
        let mut nodes = self.nodes();
        nodes.retain(|node| stage(node) != Some(Stage::Departed));
        nodes
    }
}

/// The number of existing temporary learners at which no further group arrives.
const PRESENT_MAX: usize = 3;
/// The interval at which the operator compares the membership with the stages.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which a change without a response is requested again.
const RESPONSE_MAX: Duration = Duration::from_secs(3);
