//! The progress check, which runs all the time (docs/design/testing.md, "Simulated instances").
//!
//! While a quorum is healthy, a read or write on a healthy, ready instance must complete within
//! [`World::call_time`], and the instance must stay ready. A fault that begins or ends on any
//! permanent machine suspends the check for [`World::recovery_time`]. A fault of a temporary
//! learner never suspends it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::World;
use crate::{
    base::{id::NodeId, op::Stat, path::Path},
    client::{Completion, Error, Written},
    core::request::Consistency,
    sim::{Cluster, runner::Runner as _},
};

#[derive(Default)]
pub(super) struct Progress {
    /// The state of each permanent machine at the last check.
    states: Vec<MachineState>,
    /// The time of the last change of `states`, or of another event that suspends the check.
    disturbed_at: Duration,
    /// The call in flight on each machine, with its start time.
    calls: BTreeMap<usize, (Call, Duration)>,
    /// The machines that have been ready since the check was last resumed.
    ready: BTreeSet<usize>,
    /// The time of the next round, which starts a call on each machine that has none.
    next_calls: Duration,
    /// The number of rounds so far. Each machine alternates between a read and a write.
    rounds: usize,
    /// The number of calls that have completed in time.
    pub(super) completed: u64,
}

/// The facts about a machine whose change counts as the beginning or the end of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MachineState {
    /// The number of times that its process has started.
    starts: u64,
    /// The id of the member that it runs, if any.
    id: Option<NodeId>,
    /// Whether it runs a member's node, and no fault affects it.
    is_healthy: bool,
    /// Each of these is a new fault even on a machine that is not healthy.
    faults: MachineFaults,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MachineFaults {
    is_paused: bool,
    is_disk_full: bool,
    cannot_dial: bool,
    has_stale_name: bool,
    drops_large_frames: bool,
    /// One bit for each permanent machine that its frames do not reach.
    unreached: u64,
}

enum Call {
    Read(Completion<Option<Stat>>),
    Write(Completion<Written>),
}

impl Call {
    fn try_take(&mut self) -> Option<Result<(), Error>> {
        match self {
            Self::Read(read) => read.try_take().map(|result| result.map(drop)),
            Self::Write(write) => write.try_take().map(|result| result.map(drop)),
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Read(_) => "read",
            Self::Write(_) => "write",
        }
    }
}

impl World {
    /// Returns the time within which a call completes on an undisturbed cluster.
    ///
    /// A write takes two of the three round trips that this allows. The leader, a follower and the
    /// caller's member each write its entry. Each of them may first have to finish another write,
    /// which can include a new segment, so each is allowed three syncs.
    pub(super) fn call_time(&self) -> Duration {
        self.conditions.round_trip_max() * 3
            + self.conditions.commit_latency * 9
            + Duration::from_millis(250)
    }

    /// Returns the time for which a faulty minority may disturb the others: until a leader has
    /// noticed that it has no quorum, and for an election with two split votes.
    pub(super) fn recovery_time(&self) -> Duration {
        Duration::from_secs(5)
            + (self.conditions.round_trip_max() + self.conditions.commit_latency) * 12
    }

    /// Suspends the check, because an operator's command may move the leadership or the votes.
    pub(super) fn disturb(&mut self) {
        self.progress.disturbed_at = self.cluster.now;
        self.progress.calls.clear();
        self.progress.ready.clear();
    }

    pub(super) fn check_progress(&mut self) -> Result<(), String> {
        let states: Vec<MachineState> = (0..self.size).map(|at| self.state(at)).collect();
        // A stale name ends for each machine only when its cache expires. A vote may then move back
        // to a founder, which is unready until it has that vote.
        let has_name_changed = self.cluster.names.corrected_at > self.progress.disturbed_at;
        if states != self.progress.states || has_name_changed || self.may_hand_over() {
            self.progress.states = states;
            self.disturb();
        }
        self.check_calls()?;
        if self.cluster.now
            >= self.progress.next_calls.max(self.progress.disturbed_at + self.recovery_time())
        {
            self.progress.next_calls = self.cluster.now + CALL_INTERVAL;
            self.progress.rounds += 1;
            (0..self.size).try_for_each(|at| self.start_call(at))?;
        }
        Ok(())
    }

    fn state(&self, at: usize) -> MachineState {
        let machine = &self.cluster.machines[at];
        let Cluster { network, names, now, .. } = &self.cluster;
        let unreached =
            (0..self.size).filter(|to| !network.passes(self.cluster.link_between(at, *to)));
        let faults = MachineFaults {
            is_paused: machine.paused_until > *now,
            is_disk_full: machine.disk.is_full(),
            cannot_dial: names.cannot_dial == Some(at),
            has_stale_name: names.stale.is_some_and(|(named, _)| named == at),
            drops_large_frames: network.lagging.is_some_and(|(id, _)| id == machine.id),
            unreached: unreached.map(|to| 1 << to).sum(),
        };
        // A node `belongs` once it is a member of a bootstrapped cluster.
        let is_running = !faults.is_paused && machine.node().is_some_and(|node| node.belongs());
        let is_impaired = network.impairs(machine.id)
            || faults.cannot_dial
            || faults.has_stale_name
            || faults.is_disk_full;
        MachineState {
            starts: machine.lives,
            id: machine.accepted_id(),
            is_healthy: is_running && !is_impaired,
            faults,
        }
    }

    /// Returns whether the leader is going to give up its vote, which takes an election. That is
    /// the case if it is leaving, or if it is not a founder, because the votes move back to the
    /// founders.
    fn may_hand_over(&self) -> bool {
        let Some(at) = self.leader() else { return false };
        let leader = &self.cluster.machines[at];
        !self.is_founder(at)
            || leader.controller().is_some_and(|controller| controller.lock().is_leaving())
    }

    /// Fails if a call in flight has failed or is late.
    fn check_calls(&mut self) -> Result<(), String> {
        let limit = self.call_time();
        for (at, (mut call, start)) in std::mem::take(&mut self.progress.calls) {
            let outcome = match call.try_take() {
                None if self.cluster.now <= start + limit => {
                    self.progress.calls.insert(at, (call, start));
                    continue;
                }
                None => format!("has not completed within {limit:?}"),
                // An `OpError` is a response of the state machine, so it counts as a completion.
                // Any other error is a failure.
                Some(Err(error)) if error.op().is_none() => format!("has failed: {error}"),
                Some(_) => {
                    self.progress.completed += 1;
                    continue;
                }
            };
            return Err(format!(
                "no progress: a {} on the ready machine {at} at {start:?} {outcome}; the last \
                 disturbance was at {:?}",
                call.name(),
                self.progress.disturbed_at
            ));
        }
        Ok(())
    }

    /// Starts a call on machine `at`, if it and its quorum are healthy. Fails if it was ready and
    /// no longer is.
    fn start_call(&mut self, at: usize) -> Result<(), String> {
        let is_due = self.progress.states[at].is_healthy && !self.progress.calls.contains_key(&at);
        if !(is_due && self.has_healthy_quorum(at)) {
            return Ok(());
        }
        if !self.is_ready(at) {
            if self.progress.ready.contains(&at) {
                return Err(format!(
                    "no progress: machine {at} has become unready without a fault"
                ));
            }
            return Ok(());
        }
        self.progress.ready.insert(at);
        let client = self.client(at)?;
        let call = if (self.progress.rounds + at).is_multiple_of(2) {
            Call::Read(client.exists(&Path::root(), Consistency::Linearizable))
        } else {
            Call::Write(client.set(&Path::root(), "", None))
        };
        self.progress.calls.insert(at, (call, self.cluster.now));
        Ok(())
    }

    /// Returns whether most voters of the cluster of machine `at` are healthy.
    fn has_healthy_quorum(&self, at: usize) -> bool {
        let Some(status) = self.status(at) else { return false };
        let voters = status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id);
        let is_healthy = |id: &NodeId| {
            self.progress.states.iter().any(|state| state.id == Some(*id) && state.is_healthy)
        };
        voters.clone().filter(is_healthy).count() * 2 > voters.count()
    }
}

/// The time between two rounds of calls.
const CALL_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::{
        super::{Conditions, run::Run},
        *,
    };

    #[test]
    fn a_second_fault_of_one_machine_is_a_new_disturbance() {
        let result = Run::new(3, 3, Conditions::draw(1), 1).execute(|run| {
            run.heal("the cluster is bootstrapped")?;
            let nodes = run.world.cluster.nodes();
            // All three machines have a fault from the second cut on.
            for (from, to) in [(0, 1), (2, 1), (0, 2)] {
                let before = run.world.progress.disturbed_at;
                run.world.cluster.cut_one_way(nodes[from], nodes[to]);
                run.world.run_for(Duration::from_millis(100))?;
                assert!(run.world.progress.disturbed_at > before, "from {from} to {to}");
            }
            Ok(())
        });
        result.unwrap();
    }

    #[test]
    fn a_stale_name_disturbs_until_the_caches_have_expired() {
        let result = Run::new(3, 3, Conditions::draw(1), 1).execute(|run| {
            let ttl = Duration::from_secs(5);
            run.world.cluster.names.dns_ttl = ttl;
            run.heal("the cluster is bootstrapped")?;
            let names = &mut run.world.cluster.names;
            names.stale = Some((0, names.unused_ip()));
            run.world.run_for(ttl * 3 / 2)?;

            run.world.cluster.names.heal();
            run.world.run_for(Duration::from_millis(100))?;
            let healed_at = run.world.progress.disturbed_at;
            run.world.run_for(ttl * 2)?;
            let disturbed_at = run.world.progress.disturbed_at;
            assert!(disturbed_at > healed_at && disturbed_at < healed_at + ttl * 2);
            Ok(())
        });
        result.unwrap();
    }
}
