//! Deployments that lose one of two voters (docs/design/anchor.md, "Tests").
//!
//! This file has the kinds of loss, and the check of a survivor. `scripts.rs` has the directed
//! sequences, `steps.rs` tries each loss at each step of a change, and `model.rs` tests the rules
//! of consensus alone. In all of them, `recovers` is whether the pods have `recover_after`.
//!
//! Each kind of loss strikes each voter at each step of an offer, a claim, a promotion and a
//! shutdown. Outside the windows of exposure, the remaining voter must commit within 3 s, and keep
//! a lock that it took before the loss. Each rule has a mutant, except the promotion's
//! confirmation, without which a window would only be longer.

mod model;
mod scripts;
mod steps;

use std::{cell::RefCell, future::pending, mem, rc::Rc, time::Duration};

use super::{Conditions, Deployment, PRODUCTION, ensure, recovery::seconds};
use crate::{
    base::{config::RecoveryWait, op::Op, path::Path},
    client::{Completion, Written},
    service::{Service, Term},
    sim::{Faults, runner::Runner as _},
};

/// Simulates instances that lose one of two voters, with or without `recover_after`.
///
/// The first seeds each play one script, and the next ones one kind of loss at each step of one
/// change. Each seed also runs the model several times, and those from 130 on run nothing else.
///
/// # Errors
///
/// Returns the guarantee that was violated, and the state of each instance.
pub fn run_tie_breaks(seed: u64) -> Result<(), String> {
    for run in 0..MODEL_RUNS {
        model::run(seed.wrapping_mul(MODEL_RUNS).wrapping_add(run))?;
    }
    // Each case has two seeds: one without `recover_after`, and one with it.
    let position = usize::try_from(seed / 2).unwrap_or(usize::MAX);
    let recovers = seed % 2 == 1;
    if let Some(script) = scripts::SCRIPTS.get(position) {
        return Deployment::pair(Conditions::IDEAL, Faults::none(), recovers, seed)?.play(*script);
    }
    let combination = position - scripts::SCRIPTS.len();
    if combination < steps::COMBINATIONS {
        steps::run(combination, recovers)?;
    }
    Ok(())
}

/// A way in which a voter is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Loss {
    /// Its process dies with its disk, and its connections close.
    Killed,
    /// Its process dies, and restarts at once.
    Crashed,
    /// Its process pauses.
    Frozen,
    /// It reaches neither its peers nor the anchor.
    CutOff,
    /// Its disk is full. The voter goes on until its log has used up its reserved space.
    FullDisk,
    /// Each sync of its disk takes as long as the loss lasts.
    HungDisk,
}

impl Loss {
    pub(super) const ALL: [Self; 6] =
        [Self::Killed, Self::Crashed, Self::Frozen, Self::CutOff, Self::FullDisk, Self::HungDisk];
}

/// The term of a lock that one pod takes at its start, and never releases.
type OwnTerm = Rc<RefCell<Option<Term>>>;

impl Deployment {
    /// Returns a healthy deployment of two pods, of which pod 0 was the first.
    fn pair(
        conditions: Conditions,
        faults: Faults,
        recovers: bool,
        seed: u64,
    ) -> Result<Self, String> {
        let mut world = Self::single(conditions, faults, recovers, seed)?;
        world.start_with_own_lock();
        world.play(("the second start", |world| world.wait_for_confirmation()))?;
        Ok(world)
    }

    /// Returns a healthy deployment of one pod.
    fn single(
        conditions: Conditions,
        faults: Faults,
        recovers: bool,
        seed: u64,
    ) -> Result<Self, String> {
        let recover_after = if recovers { RecoveryWait::new(RecoveryWait::MIN) } else { None };
        let mut world = Self { recover_after, ..Self::new(conditions, faults, seed) };
        world.start_with_own_lock();
        world.play(("the first start", |_| Ok(())))?;
        Ok(world)
    }

    /// Starts a pod that also holds a lock of its own, with the default TTL.
    fn start_with_own_lock(&mut self) -> usize {
        let pod = self.start(PRODUCTION);
        let own_term = OwnTerm::default();
        let shared = Rc::clone(&own_term);
        let path = format!("/own/{}", self.rng.next());
        let mut application = self.pods[&pod].application.borrow_mut();
        application.own_term = own_term;
        application.side_work = Some(Rc::new(move |client| {
            let own_term = Rc::clone(&shared);
            let path = path.clone();
            Box::pin(async move {
                // A new process does not hold the lock of the previous one.
                own_term.take();
                let service = Service::new(client);
                let Ok(lock) = service.lock(path.as_str()).acquire().await else { return };
                own_term.replace(Some(lock.term().clone()));
                pending().await
            })
        }));
        pod
    }

    /// Returns whether `pod` holds the lock that it has taken at its start.
    fn holds_own_lock(&self, pod: usize) -> bool {
        let application = self.pods[&pod].application.borrow();
        application.own_term.borrow().as_ref().is_some_and(Term::is_held)
    }

    /// Returns whether `pod` could claim the offer that is open in the record.
    fn may_claim(&self, pod: usize) -> bool {
        let record = self.environments[PRODUCTION].anchor.record();
        let Some(offer) = record.and_then(|record| record.offer) else { return false };
        let node = self.cluster.machines[pod].node();
        offer.winner.is_none() && node.is_some_and(|node| node.claimable_offer() == Some(offer.id))
    }

    /// Waits until there are two pods, and either could go on without the other.
    pub(super) fn wait_for_confirmation(&mut self) -> Result<(), String> {
        self.wait_until("both voters could go on alone", |world| {
            world.pods.len() == 2 && world.pods.keys().all(|pod| world.may_claim(*pod))
        })
    }

    /// Begins a loss. Those that end by themselves do so after `time`.
    pub(super) fn lose(&mut self, pod: usize, loss: Loss, time: Duration) {
        match loss {
            Loss::Killed => self.kill(pod),
            Loss::Crashed => self.crash(pod, Duration::ZERO),
            Loss::Frozen => self.pause(pod, time),
            Loss::CutOff => self.cut_off(pod),
            Loss::FullDisk => self.cluster.machines[pod].disk.set_full(true),
            // The arguments are the latency of reads and writes, and that of syncs.
            Loss::HungDisk => self.cluster.machines[pod].disk.slow_down(Duration::ZERO, time),
        }
    }

    /// Ends all partitions and all faults of disks.
    pub(super) fn end_losses(&mut self) {
        self.heal();
        for machine in &self.cluster.machines {
            machine.disk.set_full(false);
            machine.disk.slow_down(Duration::ZERO, Duration::ZERO);
        }
    }

    /// Keeps writing through `survivor` for `time`, or until it has stopped. Fails if the writes
    /// pause for longer than the bound, or if the survivor loses its own lock.
    ///
    /// The writes have `bytes` bytes, so that they can use up the space that a log has reserved.
    fn expect_survival(
        &mut self,
        survivor: usize,
        bytes: usize,
        time: Duration,
    ) -> Result<(), String> {
        let had_lock = self.holds_own_lock(survivor);
        let mut written_at = self.cluster.now;
        let mut write = None;
        // The survivor's commit index at the previous step. The first step counts as no progress.
        let mut commit = u64::MAX;
        let failure = self.run_until(time, |world| {
            let Some(status) = world.status(survivor) else {
                return Some(ensure(world.is_stopping(survivor), "the survivor has stopped"));
            };
            if had_lock && !world.holds_own_lock(survivor) && !world.is_stopping(survivor) {
                return Some(Err("the survivor has lost its lock".to_owned()));
            }
            let earlier_commit = mem::replace(&mut commit, status.commit);
            // A survivor that leaves may hand over to the returning victim before it takes a write.
            let moves_on = world.is_stopping(survivor) && commit > earlier_commit;
            // A survivor that has won the tie during its shutdown is the last voter, and serves
            // nothing. The record then names it as `idle_voter`.
            let idle_voter = world.anchor().record().and_then(|record| record.idle_voter);
            let idles = world.is_stopping(survivor) && idle_voter == Some(status.id);
            if world.poll_write(survivor, bytes, &mut write) || moves_on || idles {
                written_at = world.cluster.now;
            }
            if world.cluster.now > written_at + BOUND {
                return Some(Err(format!("the survivor has not committed for {BOUND:?}")));
            }
            None
        })?;
        failure.unwrap_or(Ok(()))
    }

    /// Returns whether `write` has succeeded, and begins the next one if it has ended.
    pub(super) fn poll_write(
        &self,
        pod: usize,
        bytes: usize,
        write: &mut Option<Completion<Written>>,
    ) -> bool {
        let result = write.as_mut().and_then(Completion::try_take);
        if write.is_none() || result.is_some() {
            let path = Path::new("/probe").expect("a valid path");
            let put = Op::Put { path, data: vec![0; bytes].into() };
            let client = self.cluster.client(self.cluster.machines[pod].id);
            *write = client.map(|client| client.txn(put.into()));
        }
        matches!(result, Some(Ok(_)))
    }

    /// Returns whether `pod` has been told to stop. It may be gone already.
    pub(super) fn is_stopping(&self, pod: usize) -> bool {
        self.pods.get(&pod).is_none_or(|pod| pod.application.borrow().is_stopping)
    }
}

/// The time within which the survivor must commit again (docs/design/anchor.md, "Tests").
pub(super) const BOUND: Duration = seconds(3);
/// The size of writes that use up the reserved space of a log within a few seconds.
pub(super) const LARGE_WRITE_BYTES: usize = 200_000;
/// The runs of the model for each seed. Together they take less time than its deployment.
const MODEL_RUNS: u64 = 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_claim_at_any_moment_replaces_a_committed_entry() {
        let mut tie_breaks = 0;
        for seed in 0..testkit::length::pick(12, 2_000) {
            tie_breaks += model::run(seed).unwrap();
        }
        // The model would check nothing if its runs broke no ties.
        assert!(tie_breaks >= 12, "only {tie_breaks} ties were broken");
    }
}
