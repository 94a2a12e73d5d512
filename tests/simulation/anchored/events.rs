//! The events in the life of a deployment. Each begins with a healthy cluster of any size, and
//! keeps the assumptions of the protocol. The caller checks that the cluster is then healthy again.

use std::{collections::BTreeSet, mem, time::Duration};

use super::{Deployment, PRODUCTION, STAGING, ensure};
use crate::{
    base::{id::Lineage, op::reserved, path::Path},
    member::{ALLOW_EMPTY, RescueError, anchor::VOTERS},
    sim::runner::Runner as _,
};

impl Deployment {
    /// A rolling update that stops each old pod only once its replacement is ready.
    pub(super) fn update_with_surge(&mut self) -> Result<(), String> {
        for old in self.pods_of(PRODUCTION) {
            let new = self.start(PRODUCTION);
            self.wait_until("the new pod is ready", |world| world.is_ready(new))?;
            self.stop(old);
        }
        Ok(())
    }

    /// A rolling update that stops each old pod before its replacement starts.
    pub(super) fn update_without_surge(&mut self) -> Result<(), String> {
        // The only pod waits for its successor only for a limited time, which faults of the anchor
        // could use up.
        if self.pods_of(PRODUCTION).len() == 1 {
            self.anchor().fault_ppm = 0;
        }
        for old in self.pods_of(PRODUCTION) {
            self.stop(old);
            self.run_for_up_to(Duration::from_secs(5))?;
            let new = self.start(PRODUCTION);
            self.wait_until("the new pod is ready", |world| world.is_ready(new))?;
        }
        Ok(())
    }

    /// Scales to between one and five pods.
    pub(super) fn scale(&mut self) -> Result<(), String> {
        let replicas = 1 + self.rng.below(5) as usize;
        self.scale_to(replicas)
    }

    /// The last pod closes the cluster, so the next one starts an empty tree without a rescue.
    pub(super) fn scale_to_zero_and_back(&mut self) -> Result<(), String> {
        // The last pod has a limited time to close the record.
        let fault_ppm = mem::take(&mut self.anchor().fault_ppm);
        self.stop_all(PRODUCTION)?;
        self.anchor().fault_ppm = fault_ppm;
        self.scale()?;
        self.check_origin("empty")
    }

    /// The cluster must replace a lost voter, so that it survives the next loss too.
    pub(super) fn kill_a_minority_twice(&mut self) -> Result<(), String> {
        self.scale_to_at_least(VOTERS)?;
        for _ in 0..2 {
            let voter = self.any_of(&self.voters(PRODUCTION));
            self.kill(voter);
            self.start(PRODUCTION);
            self.settle(PRODUCTION)?;
        }
        Ok(())
    }

    /// Two of three voters die. All pods must ask for a rescue, which must keep the survivor's
    /// tree, even if it allows an empty one.
    pub(super) fn kill_a_majority(&mut self) -> Result<(), String> {
        self.scale_to_at_least(VOTERS)?;
        let mut voters = self.voters(PRODUCTION);
        voters.swap_remove(self.rng.below(VOTERS as u64) as usize);
        // The survivor has 5 s to catch up, so only the writes from here on may be lost.
        let old = self.environments[PRODUCTION].observed.borrow().acknowledged.len();
        self.run_for(Duration::from_secs(5))?;
        for voter in voters {
            self.kill(voter);
            self.start(PRODUCTION);
        }
        for at in self.pods_of(PRODUCTION) {
            self.wait_until("a pod names the remedy", |world| {
                world.waiting(at).contains("rescue")
            })?;
        }
        self.environments[PRODUCTION].observed.borrow_mut().acknowledged.truncate(old);
        let allows_empty = self.rng.chance(500_000);
        self.rescue_anywhere(allows_empty)?;
        self.check_origin("survivor")
    }

    /// No pod has data, so only a rescue that allows an empty tree may succeed.
    pub(super) fn kill_all(&mut self) -> Result<(), String> {
        for at in self.pods_of(PRODUCTION) {
            self.kill(at);
            self.start(PRODUCTION);
        }
        self.forget_writes(PRODUCTION);
        // This exceeds the 15 s for which a record must go unrenewed before a rescue may replace
        // its cluster.
        self.run_for(Duration::from_secs(25))?;
        let at = self.any_of(&self.pods_of(PRODUCTION));
        // `false` forbids an empty tree.
        let outcome = self.rescue(at, false)?;
        let is_refused =
            matches!(outcome, Err(RescueError::NoSurvivor | RescueError::Unfinished { .. }));
        ensure(is_refused, &format!("a rescue without data ends with {outcome:?}"))?;
        self.rescue_anywhere(true)?;
        self.check_origin("empty")
    }

    /// All processes restart with their disks: at new addresses, or while the anchor is down.
    pub(super) fn restart_all(&mut self) -> Result<(), String> {
        let moves = self.rng.chance(500_000);
        self.anchor().is_down = !moves;
        for at in self.pods_of(PRODUCTION) {
            let down = self.rng.exponential(Duration::from_secs(3));
            self.crash(at, down);
            if moves {
                self.cluster.machines[at].settings_mut().ip = self.cluster.names.unused_ip();
            }
        }
        self.run_for(Duration::from_secs(10))
    }

    /// A member restarts, and then the leader dies, during an outage of the anchor.
    pub(super) fn lose_the_anchor(&mut self) -> Result<(), String> {
        self.scale_to_at_least(VOTERS)?;
        self.anchor().is_down = true;
        let voter = self.any_of(&self.voters(PRODUCTION));
        self.crash(voter, Duration::ZERO);
        self.settle(PRODUCTION)?;
        self.kill(self.leader(PRODUCTION).expect("the cluster is healthy"));
        let new = self.start(PRODUCTION);
        self.wait_for_grants()?;
        self.wait_until("the new pod blames the anchor", |world| {
            world.waiting(new).contains("the anchor, which cannot be used")
        })
    }

    /// The record is deleted just as a pod starts.
    pub(super) fn delete_the_record(&mut self) -> Result<(), String> {
        // The protocol assumes that an instance with data reaches the anchor within 15 s of a
        // deletion.
        self.anchor().fault_ppm = 0;
        self.delete_the_record_now();
        self.start(PRODUCTION);
        Ok(())
    }

    pub(super) fn delete_the_record_now(&mut self) {
        let now = self.cluster.now;
        self.anchor().set(None, now);
    }

    /// Staging starts with a copy of the record, gets newer copies, and finally deletes it.
    pub(super) fn copy_the_record(&mut self) -> Result<(), String> {
        let pod = self.start(STAGING);
        // Production renews its record every 5 s, so each copy looks like a renewal in staging.
        for _ in 0..3 {
            let copy = self.anchor().text();
            self.environments[STAGING].anchor.set(copy, self.cluster.now);
            self.run_for(Duration::from_secs(6))?;
        }
        self.wait_until("staging names the cause", |world| world.waiting(pod).contains("copied"))?;
        let outcome = self.rescue(pod, true)?;
        // The copy describes the cluster of production, which has a leader.
        let is_refused = matches!(outcome, Err(RescueError::HasLeader { .. }));
        ensure(is_refused, &format!("a rescue of the copy ends with {outcome:?}"))?;
        // The copy has overwritten the record of any earlier cluster in staging.
        self.environments[STAGING].observed.take();
        self.environments[STAGING].anchor.set(None, self.cluster.now);
        self.settle(STAGING)?;
        self.stop_all(STAGING)
    }

    /// Starts a pod and waits until the cluster is healthy, with a rescue if that takes too long.
    /// Writes may have been lost unless the cluster still has this `lineage`.
    pub(super) fn restore_health(&mut self, lineage: Option<Lineage>) -> Result<(), String> {
        self.start(PRODUCTION);
        // Only a cluster that is dead may be rescued.
        self.wait_until("all pods run, or have stopped", |world| {
            world.pods.iter().all(|(at, pod)| {
                let machine = &world.cluster.machines[*at];
                let runs = machine.process().is_some() && machine.paused_until <= world.cluster.now;
                runs && !pod.application.borrow().is_stopping
            })
        })?;
        let healthy = |world: &mut Self| world.is_healthy(PRODUCTION).then_some(());
        if self.run_until(Duration::from_secs(60), healthy)?.is_none() {
            self.rescue_anywhere(true)?;
        }
        self.wait_until("the cluster is healthy", |world| world.is_healthy(PRODUCTION))?;
        if self.anchor().record().and_then(|record| record.lineage()) != lineage {
            self.forget_writes(PRODUCTION);
        }
        Ok(())
    }

    /// Starts or stops pods, all at once, and waits until the cluster is healthy.
    pub(super) fn scale_to(&mut self, replicas: usize) -> Result<(), String> {
        let mut pods = self.pods_of(PRODUCTION);
        for _ in pods.len()..replicas {
            self.start(PRODUCTION);
        }
        while pods.len() > replicas {
            let at = pods.swap_remove(self.rng.below(pods.len() as u64) as usize);
            self.stop(at);
        }
        self.settle(PRODUCTION).map(drop)
    }

    pub(super) fn scale_to_at_least(&mut self, replicas: usize) -> Result<(), String> {
        self.scale_to(self.pods_of(PRODUCTION).len().max(replicas))
    }

    /// Stops all pods in order, and permits the loss of the tree.
    pub(super) fn stop_all(&mut self, environment: usize) -> Result<(), String> {
        for at in self.pods_of(environment) {
            self.stop(at);
        }
        self.wait_until("all pods have stopped", |world| world.pods_of(environment).is_empty())?;
        self.forget_writes(environment);
        Ok(())
    }

    /// Requests a rescue on one pod, and returns the channel of its outcome. `allows_empty` permits
    /// an empty tree if no instance has data.
    pub(super) fn request_rescue(
        &mut self,
        at: usize,
        allows_empty: bool,
    ) -> Result<crossbeam_channel::Receiver<Result<(), RescueError>>, String> {
        assert!(!self.is_unattended, "this run must need no rescue");
        self.wait_until("the pod runs", |world| world.cluster.machines[at].process().is_some())?;
        let machine = &self.cluster.machines[at];
        let words = if allows_empty { [ALLOW_EMPTY.to_owned()].into() } else { BTreeSet::new() };
        let (requester, outcome) = crossbeam_channel::bounded(1);
        let controller = machine.controller().expect("the pod runs");
        controller.lock().request_rescue(words, requester, machine.clock.at(self.cluster.now));
        Ok(outcome)
    }

    /// Requests a rescue, and waits for its outcome. The outer error is a failure of the run.
    pub(super) fn rescue(
        &mut self,
        at: usize,
        allows_empty: bool,
    ) -> Result<Result<(), RescueError>, String> {
        let outcome = self.request_rescue(at, allows_empty)?;
        self.wait_until("the rescue has an outcome", |_| !outcome.is_empty())?;
        Ok(outcome.recv().expect("it has an outcome"))
    }

    /// Rescues the cluster on any pod. Only faults of the anchor excuse a refusal.
    pub(super) fn rescue_anywhere(&mut self, allows_empty: bool) -> Result<(), String> {
        loop {
            let at = self.any_of(&self.pods_of(PRODUCTION));
            match self.rescue(at, allows_empty)? {
                Ok(()) => return Ok(()),
                // In these two cases, the cluster works again or will be founded without a rescue.
                Err(_) if self.leader(PRODUCTION).is_some() => return Ok(()),
                Err(RescueError::NoCluster) => return Ok(()),
                Err(_) if self.anchor().fault_ppm > 0 => {
                    self.anchor().fault_ppm = 0;
                    // A rescue needs 15 s in which the anchor answers and shows no renewal.
                    self.run_for(Duration::from_secs(20))?;
                }
                Err(error) => return Err(format!("the rescue was refused: {error}")),
            }
        }
    }

    /// Checks what the new cluster tells the application about its data: `origin` is "survivor" if
    /// it has kept the tree, and "empty" otherwise.
    pub(super) fn check_origin(&mut self, origin: &str) -> Result<(), String> {
        let lineage = self.settle(PRODUCTION)?;
        let leader = self.leader(PRODUCTION).expect("the cluster is healthy");
        let view = self.cluster.machines[leader].node().expect("it leads").view();
        let founded = view.read(&Path::new(reserved::FOUNDED).expect("a valid path"));
        let (data, _) = founded.map_err(|error| error.to_string())?;
        let expected = format!("{lineage} {origin}");
        ensure(data[..] == *expected.as_bytes(), &format!("the cluster was founded as {data:?}"))
    }

    /// Waits until the lock for which the pods' applications compete has been granted twice. One
    /// grant would prove nothing, because it may have been on its way before the call.
    pub(super) fn wait_for_grants(&mut self) -> Result<(), String> {
        for _ in 0..2 {
            let token = self.environments[PRODUCTION].observed.borrow().holders.newest_token();
            self.wait_until("the lock is granted", |world| {
                world.environments[PRODUCTION].observed.borrow().holders.newest_token() > token
            })?;
        }
        Ok(())
    }

    pub(super) fn run_for_up_to(&mut self, most: Duration) -> Result<(), String> {
        let time = self.rng.between(Duration::ZERO, most);
        self.run_for(time)
    }

    pub(super) fn any_of(&mut self, pods: &[usize]) -> usize {
        self.rng.pick(pods).expect("a healthy cluster has pods")
    }
}
