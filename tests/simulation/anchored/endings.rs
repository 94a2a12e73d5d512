//! Every way in which a process can end, in every phase of its instance (docs/anchors.md).
//!
//! Each case starts one to three instances, brings one into a `Phase`, ends it, and starts a
//! replacement. The lock must then be granted again, unless the manual says that the case needs a
//! rescue. In that case, the cluster must stay down and ask for one.

use std::time::Duration;

use super::{
    Deployment, PRODUCTION, ensure,
    recovery::seconds,
    stops::phases::{self, ENDINGS, Ending},
};
use crate::{member::anchor::State, sim::runner::Runner as _};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Phase {
    /// No cluster exists yet.
    Waiting,
    /// The instance has won the founding, and has not started its node.
    Founding,
    /// Its node waits to be added. If there is one replica, the previous pod is leaving.
    Joining,
    /// It has been ready for half a minute, after all others.
    New,
    /// It leads, and all instances vote.
    Voting,
    /// It has just begun to leave after that.
    Leaving,
    /// All instances were stopped, and this last one has yet to write the closed record.
    Closing,
}

/// Returns whether the manual says that a cluster without `recover_after` needs a rescue in this
/// case. The quotes are its words.
fn needs_rescue(ending: Ending, phase: Phase, instances: usize) -> bool {
    // A member that is dropped continues a shutdown that has begun. Otherwise it ends as if it were
    // killed.
    let has_begun_shutdown = matches!(phase, Phase::Leaving | Phase::Closing);
    let is_killed = ending == Ending::Kill || (ending == Ending::Drop && !has_begun_shutdown);
    // The runtime that ends first is the one that makes the calls to the anchor.
    let lacks_anchor = ending == Ending::RuntimeEndsFirst;
    match (phase, instances) {
        // "the founder is killed, or loses its anchor or its disk space, before its cluster runs"
        (Phase::Founding, _) => is_killed || lacks_anchor || ending == Ending::FullDisk,
        // "all instances are killed, or the only one", and "the last instance is killed before it
        // has written to the anchor, or stops while the anchor is down"
        (Phase::Closing, _) | (Phase::New | Phase::Voting | Phase::Leaving, 1) => {
            is_killed || lacks_anchor
        }
        _ => false,
    }
}

#[test]
#[ignore = "slow"]
fn every_ending_in_every_phase_needs_a_rescue_only_where_the_manual_says() {
    use Phase::*;
    let mut failures = Vec::new();
    for phase in [Waiting, Founding, Joining, New, Voting, Leaving, Closing] {
        for ending in ENDINGS {
            for instances in 1..=3 {
                for recovers in [false, true] {
                    failures.extend(run(ending, phase, instances, recovers).err());
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[ignore = "slow"]
fn every_ending_in_every_phase_of_a_recovery_keeps_the_tree_and_the_outcomes() {
    // These cases end the only survivor during a recovery or a tie-break. The outcomes are those of
    // the due times of its schedules.
    let cases = phases::cases().into_iter().zip(0..);
    let failures: Vec<String> = cases.filter_map(|(case, seed)| case.run(seed).err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_death_of_a_new_instance_does_not_stop_the_only_old_one() {
    run(Ending::Kill, Phase::New, 2, false).unwrap();
}

#[test]
fn the_last_instance_closes_its_cluster_on_a_full_disk() {
    run(Ending::FullDisk, Phase::Voting, 1, false).unwrap();
}

/// Plays one case. `recovers` is whether the pods have `recover_after`.
fn run(ending: Ending, phase: Phase, instances: usize, recovers: bool) -> Result<(), String> {
    // The second argument is the seed, which differs for each phase and ending.
    let mut world = Deployment::ideal(recovers, 10 * phase as u64 + ending as u64);
    world.end_in_phase(ending, phase, instances).map_err(|why| {
        format!(
            "{ending:?} in {phase:?} of {instances}, recovers: {recovers}: {why}, {}",
            world.describe()
        )
    })
}

impl Deployment {
    fn end_in_phase(
        &mut self,
        ending: Ending,
        phase: Phase,
        instances: usize,
    ) -> Result<(), String> {
        let pod = self.enter(phase, instances)?;
        let lineage = self.lineage();
        self.end(pod, ending)?;
        // A write may still be on its way.
        self.run_for(Duration::from_millis(100))?;
        // If the record says that the last instance was idle, the next one may found a cluster
        // without an operator.
        let is_idle = self.anchor().idle_lineage().is_some();
        let replacement = self.start(PRODUCTION);

        // Whether the manual lists this case as one that needs a rescue.
        let is_listed = needs_rescue(ending, phase, instances) && !is_idle;
        let recovers = self.recover_after.is_some();
        // A recovery may take 30 s. Without `recover_after`, the wait must instead outlast the lock
        // of the ended pod, which can have a TTL of 30 s.
        let resumed = self.expect_grant(seconds(if recovers { 30 } else { 40 }));
        if is_listed && !recovers {
            let is_stuck = resumed.is_err_and(|why| why.contains("has not resumed"));
            return ensure(
                is_stuck && self.waiting(replacement).contains("rescue"),
                "no rescue is due",
            );
        }
        resumed?;
        self.wait_until("all pods are ready", |world| {
            world.pods.keys().all(|at| world.is_ready(*at))
        })?;
        // If other instances of a running cluster remain, they must carry it on.
        let has_cluster = !matches!(phase, Phase::Waiting | Phase::Founding | Phase::Closing);
        if has_cluster && instances > 1 && !is_listed {
            ensure(self.lineage() == lineage, "the cluster was replaced")?;
        }
        Ok(())
    }

    /// Starts the instances, and returns one that is in `phase`.
    fn enter(&mut self, phase: Phase, instances: usize) -> Result<usize, String> {
        match phase {
            Phase::Waiting => {
                for _ in 0..instances {
                    self.start(PRODUCTION);
                }
                self.run_for(seconds(5))?;
                Ok(0)
            }
            Phase::Founding => {
                self.enter(Phase::Waiting, instances)?;
                // The reply to the founder's write is late, so the record shows the founder's win
                // before the founder starts its node.
                self.anchor().write_delay = seconds(2);
                self.wait_for_state(State::Founding)?;
                self.anchor().write_delay = Duration::ZERO;
                let founder = self.anchor().record().unwrap().members.remove(0);
                let ip = |at: &usize| self.cluster.machines[*at].settings().ip;
                Ok((0..instances).find(|at| founder.starts_with(&format!("{}:", ip(at)))).unwrap())
            }
            Phase::Joining => {
                self.start_until_ready((instances - 1).max(1))?;
                if instances == 1 {
                    self.stop(0);
                }
                let pod = self.start(PRODUCTION);
                self.wait("it has a node", |world| world.status(pod))?;
                Ok(pod)
            }
            Phase::New => {
                self.start_until_ready(instances)?;
                self.run_for(seconds(30))?;
                Ok(instances - 1)
            }
            Phase::Voting => {
                self.scale_to(instances)?;
                Ok(self.leader(PRODUCTION).unwrap())
            }
            Phase::Leaving => {
                let pod = self.enter(Phase::Voting, instances)?;
                self.stop(pod);
                self.wait("it leaves", |world| world.pods[&pod].leaves_since)?;
                Ok(pod)
            }
            Phase::Closing => {
                self.start_until_ready(instances)?;
                for at in 0..instances {
                    self.stop(at);
                }
                self.wait("the last node has stopped", |world| {
                    let [last] = world.pods_of(PRODUCTION)[..] else { return None };
                    world.status(last).is_none().then_some(last)
                })
            }
        }
    }

    /// Ends the process of a pod, and deletes the pod.
    fn end(&mut self, pod: usize, ending: Ending) -> Result<(), String> {
        self.begin_ending(pod, ending);
        self.wait_until("the pod is gone", |world| !world.pods.contains_key(&pod))?;
        self.clean_up_after_ending(pod);
        Ok(())
    }

    /// Starts so many pods, each once the previous one is ready.
    pub(super) fn start_until_ready(&mut self, count: usize) -> Result<(), String> {
        for _ in 0..count {
            let pod = self.start(PRODUCTION);
            self.wait_until("the pod is ready", |world| world.is_ready(pod))?;
        }
        Ok(())
    }
}
