//! A sequence for each rule of a stop, with its bound on time. Each begins without pods.

use std::time::Duration;

use super::{Conditions, Deployment, PRODUCTION, seconds};
use crate::{
    base::config::RecoveryWait,
    member::anchor::State,
    sim::{
        anchored::{ensure, recovery::long_wait, scenarios::Script},
        runner::Runner as _,
    },
};

/// A script with its conditions.
#[derive(Clone, Copy)]
pub(super) struct Case {
    script: Script,
    /// Whether the pods have `recover_after`.
    recovers: bool,
    /// Whether round trips, commits and calls to the anchor take 300 ms.
    is_far: bool,
}

pub(super) fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for is_far in [false, true] {
        for &script in SCRIPTS {
            cases.push(Case { script, recovers: true, is_far });
            cases.push(Case { script, recovers: false, is_far });
        }
        for &script in RECOVERIES {
            cases.push(Case { script, recovers: true, is_far });
        }
    }
    for &script in super::handovers::SCRIPTS.iter().chain(super::workers::SCRIPTS) {
        for (recovers, is_far) in [(true, false), (false, false), (true, true), (false, true)] {
            cases.push(Case { script, recovers, is_far });
        }
    }
    for &script in super::old_positions::SCRIPTS {
        cases.push(Case { script, recovers: true, is_far: false });
    }
    cases
}

impl Case {
    pub(super) fn run(self, seed: u64) -> Result<(), String> {
        let Self { script, recovers, is_far } = self;
        let conditions = if is_far { Conditions::FARTHEST } else { Conditions::IDEAL };
        let mut world = Deployment::with_schedules(conditions, seed);
        if !recovers {
            world.recover_after = None;
        }
        if is_far {
            world.anchor().latency.read = FAR_CALL;
            world.anchor().latency.write = FAR_CALL;
        }
        world.play(script).map_err(|why| format!("recovers: {recovers}, far: {is_far}, {why}"))
    }
}

impl Deployment {
    /// The next pod must be ready within 10 s, without an operator and without a whole recovery.
    fn kill_the_idle_instance(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.kill_last_instance_once_idle()?;
        self.forget_writes(PRODUCTION);
        self.expect_ready_successor(seconds(10))?;
        self.settle_schedules()
    }

    /// The successor has already heard from the idle instance, so it must first notice that the
    /// instance is gone.
    fn kill_the_idle_instance_beside_its_successor(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.stop(0);
        self.wait_until_idle()?;
        let successor = self.start(PRODUCTION);
        self.wait("it has a node", |world| world.status(successor))?;
        self.kill(0);
        self.forget_writes(PRODUCTION);
        self.expect_ready(successor, seconds(10))?;
        self.settle_schedules()
    }

    /// A pod that is cut off holds the lock, with the longest TTL.
    fn kill_the_idle_instance_beside_a_lease(&mut self) -> Result<(), String> {
        let holder = self.start(PRODUCTION);
        // A TTL is at most 30 s with an anchor, and at most half of a `recover_after` of 20 s.
        let ttl = seconds(if self.recover_after.is_some() { 10 } else { 30 });
        self.pods[&holder].application.borrow_mut().ttl = ttl;
        self.start_with_schedules(2)?;
        self.pods[&holder].application.borrow_mut().keeps_lock = true;
        self.run_for(seconds(5))?;
        self.wait("it has the lock", |world| world.claim(holder))?;
        self.ledger().borrow_mut().expect_doubt();
        self.cut_off(holder);
        self.stop(1);
        self.wait_until_idle()?;
        self.kill(1);
        self.forget_writes(PRODUCTION);
        self.expect_ready_successor(ttl + seconds(10))?;
        self.kill(holder);
        self.heal();
        self.settle_schedules()
    }

    /// The anchor's record of an idle voter states a wait, after which another instance may replace
    /// the cluster. For longer than that wait, the successor can reach only the anchor.
    fn hand_the_tree_to_a_late_successor(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.without_recovery(|world| {
            world.stop(0);
            world.wait_until_idle()?;
            let successor = world.start(PRODUCTION);
            world.isolate(successor);
            world.run_for(seconds(14))
        })?;
        self.settle_schedules()
    }

    /// The record stays idle, so the successor must neither lead nor get a session.
    fn lose_the_anchor_while_the_successor_joins(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.without_recovery(|world| {
            world.stop(0);
            world.wait_until_idle()?;
            let successor = world.start(PRODUCTION);
            world.wait("it has a node", |world| world.status(successor))?;
            world.anchor().is_down = true;
            world.run_for(seconds(20))
        })?;
        self.settle_schedules()
    }

    /// The process is killed during its shutdown, returns with its store, and loses the anchor.
    fn restart_the_idle_instance(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.without_recovery(|world| {
            world.stop(0);
            world.wait_until_idle()?;
            world.restart(0, Duration::ZERO);
            world.wait("it has a node", |world| world.status(0))?;
            world.anchor().is_down = true;
            world.run_for(seconds(10))
        })?;
        self.settle_schedules()
    }

    /// The loser of a tie returns with a tree that lacks the latest runs and an operator's pause.
    /// It must take both from the anchor's record.
    fn restart_the_loser_after_the_winner_has_stopped(&mut self) -> Result<(), String> {
        self.start_with_schedules(2)?;
        self.ledger().borrow_mut().expect_doubt();
        // Pod 0 stays down until the script starts it again, and pod 1 wins the tie.
        self.crash(0, Self::TIMEOUT * 10);
        self.run_for(seconds(40))?;
        self.settle_schedules()?;
        self.set_paused(true)?;
        self.stop(1);
        self.wait_until_idle()?;
        self.kill(1);
        self.forget_writes(PRODUCTION);
        self.crash(0, Duration::ZERO);
        self.expect_ready(0, seconds(11))?;
        // The new cluster must tell the application that it has kept a survivor's tree.
        self.check_origin("survivor")?;
        self.run_for(seconds(20))?;
        self.set_paused(false)?;
        self.settle_schedules()
    }

    /// An update stops all pods before it starts new ones. Without the wait for a successor, the
    /// stop and the start together take at most 5 s.
    fn recreate_without_the_wait(&mut self) -> Result<(), String> {
        self.waits_for_successor = false;
        self.start_with_schedules(3)?;
        let stopped_at = self.cluster.now;
        self.stop_all(PRODUCTION)?;
        self.forget_writes(PRODUCTION);
        let stop_time = self.cluster.now - stopped_at;
        let pods = [(); 3].map(|()| self.start(PRODUCTION));
        self.wait_until("a pod has started", |world| {
            pods.iter().any(|at| world.cluster.machines[*at].process().is_some())
        })?;
        let started_at = self.cluster.now;
        self.wait_until("a pod is ready", |world| pods.iter().any(|at| world.is_ready(*at)))?;
        let time = stop_time + (self.cluster.now - started_at);
        // The bound is for one site. Further away, each removal takes several round trips.
        let bound = seconds(if self.anchor().latency.read.is_zero() { 5 } else { 20 });
        ensure(time <= bound, &format!("the stop and the start have taken {time:?}"))?;
        self.settle_schedules()
    }

    /// A pause must survive a cluster in between, of which no instance runs the schedules.
    fn pause_and_recreate_twice(&mut self) -> Result<(), String> {
        self.start_with_schedules(2)?;
        self.set_paused(true)?;
        self.stop_all(PRODUCTION)?;
        // Pods that start without the ledger run no schedules.
        let ledger = self.ledger.take();
        self.forget_writes(PRODUCTION);
        self.scale_to(1)?;
        self.stop_all(PRODUCTION)?;
        self.ledger = ledger;
        self.forget_writes(PRODUCTION);
        self.scale_to(1)?;
        self.run_for(seconds(10))?;
        self.set_paused(false)?;
        self.settle_schedules()
    }

    /// Each kill comes just after a run has started. That run must never start twice if it is
    /// at-most-once.
    fn kill_all_again_and_again(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        for _ in 0..4 {
            // The run that has just begun is not in the anchor's record yet.
            let ledger = self.ledger();
            let starts = ledger.borrow().starts();
            self.wait_until("a run starts", |_| ledger.borrow().starts() > starts)?;
            self.lose_pods(0);
            self.forget_writes(PRODUCTION);
            self.scale_to(1)?;
            self.settle_schedules()?;
        }
        Ok(())
    }

    fn stop_the_survivor_before_a_recovery(&mut self) -> Result<(), String> {
        self.stop_the_survivor(RecoveryWait::new(seconds(30)))
    }

    fn stop_the_survivor_before_a_late_recovery(&mut self) -> Result<(), String> {
        self.stop_the_survivor(long_wait())
    }

    /// Two of three voters die, and the survivor is told to stop. It must stay for its recovery,
    /// and pass its tree to the new pod.
    fn stop_the_survivor(&mut self, recover_after: Option<RecoveryWait>) -> Result<(), String> {
        self.recover_after = recover_after;
        self.start_with_schedules(3)?;
        self.write_large_znodes()?;
        self.lose_pods(1);
        self.forget_writes(PRODUCTION);
        self.start(PRODUCTION);
        self.stop(0);
        self.wait_until("the cluster is healthy", |world| world.is_healthy(PRODUCTION))?;
        self.check_large_znodes()?;
        self.settle_schedules()
    }

    /// The survivor finds no successor during its recovery, but one comes right after it.
    fn start_a_successor_after_the_recovery(&mut self) -> Result<(), String> {
        self.start_with_schedules(3)?;
        self.write_large_znodes()?;
        let lineage = self.lineage();
        self.lose_pods(1);
        self.forget_writes(PRODUCTION);
        self.stop(0);
        self.wait_until("it has recovered", |world| world.lineage() != lineage)?;
        self.start(PRODUCTION);
        self.wait_until("the cluster is healthy", |world| world.is_healthy(PRODUCTION))?;
        self.check_large_znodes()
    }

    /// The founder needs 50 s to write its tree. That is longer than the other survivor waits for
    /// an instance with better data, but it must not replace the founder.
    fn recover_on_a_slow_disk(&mut self) -> Result<(), String> {
        self.start_with_schedules(4)?;
        self.write_large_znodes()?;
        let before = self.anchor().record().map_or(0, |record| record.lineages.len());
        self.ledger().borrow_mut().expect_doubt();
        let voters = self.voters(PRODUCTION);
        // This kills two voters, and starts two new pods.
        self.replace(&voters[..2]);
        self.forget_writes(PRODUCTION);
        let founder = self.wait("a survivor has won", |world| {
            let record =
                world.anchor().record().filter(|record| record.state == State::Founding)?;
            let ip = |at: &usize| world.cluster.machines[*at].settings().ip;
            let is_founder = |at: &usize| record.members[0].starts_with(&format!("{}:", ip(at)));
            world.pods_of(PRODUCTION).into_iter().find(is_founder)
        })?;
        // The large znodes have 1 MB, and each byte takes 50 microseconds.
        self.cluster.machines[founder].disk.limit_throughput(Duration::from_micros(50));
        self.wait_until("the cluster is healthy", |world| world.is_healthy(PRODUCTION))?;
        let after = self.anchor().record().map_or(0, |record| record.lineages.len());
        ensure(after == before + 1, "a founder was replaced")?;
        self.check_large_znodes()
    }

    /// Starts so many pods, and returns at a random point between two due times.
    pub(super) fn start_with_schedules(&mut self, replicas: usize) -> Result<(), String> {
        self.scale_to(replicas)?;
        self.wait_for_runs()?;
        // The schedules are due every 8 s.
        self.run_for_up_to(seconds(8))
    }

    /// Starts a pod, and checks that it is ready within `bound` of the start of its process.
    pub(super) fn expect_ready_successor(&mut self, bound: Duration) -> Result<(), String> {
        let pod = self.start(PRODUCTION);
        self.wait_until("it has started", |world| world.cluster.machines[pod].process().is_some())?;
        self.expect_ready(pod, bound)
    }

    /// Checks that `pod` is ready within `bound` plus the time for the syncs of a founding.
    pub(super) fn expect_ready(&mut self, pod: usize, bound: Duration) -> Result<(), String> {
        // With commits of 300 ms, the founder's own disk adds to the bound.
        let bound = bound + self.conditions.commit_latency * FOUNDING_SYNCS;
        let since = self.cluster.now;
        self.wait_until("the successor is ready", |world| world.is_ready(pod))?;
        let time = self.cluster.now - since;
        ensure(time <= bound, &format!("the successor has needed {time:?}, and not {bound:?}"))
    }
}

const SCRIPTS: &[Script] = scripts! {
    kill_the_idle_instance
    kill_the_idle_instance_beside_its_successor
    kill_the_idle_instance_beside_a_lease
    hand_the_tree_to_a_late_successor
    lose_the_anchor_while_the_successor_joins
    restart_the_idle_instance
    restart_the_loser_after_the_winner_has_stopped
    recreate_without_the_wait
    pause_and_recreate_twice
};
/// The scripts that need `recover_after`.
const RECOVERIES: &[Script] = scripts! {
    kill_all_again_and_again
    stop_the_survivor_before_a_recovery
    stop_the_survivor_before_a_late_recovery
    start_a_successor_after_the_recovery
    recover_on_a_slow_disk
};
/// The duration of each call to a distant anchor.
const FAR_CALL: Duration = Duration::from_millis(300);
/// The syncs between the decision to found a cluster and its first commit.
const FOUNDING_SYNCS: u32 = 20;
