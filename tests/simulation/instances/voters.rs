//! Scenarios in which an operator changes the voters of a running cluster. No instance is given the
//! new list, so each restarts with an outdated one.
//!
//! Each ends with the founders as the voters again, which later scenarios rely on.

use std::{collections::BTreeSet, time::Duration};

use super::run::Run;
use crate::{
    client::{Completion, Error},
    sim::runner::Runner as _,
};

impl Run {
    /// Lists random machines, twice, and injects faults while the votes move.
    pub(super) fn change_voters_under_faults(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        // A sole founder with an empty disk could not find a cluster that no longer lists it.
        let names = self.world.names(0..self.world.size);
        if founders == 1 {
            self.world.cluster.machines[0].settings_mut().seeds = names;
        }
        for _ in 0..2 {
            let count = 1 + self.rng.below(self.world.size.min(7) as u64) as usize;
            // The faults can take a disk, which two voters cannot spare.
            let count = if count == 2 { 3 } else { count };
            let mut voters = BTreeSet::new();
            while voters.len() < count {
                voters.insert(self.any());
            }
            let at = self.any();
            let _request = self.request_voters(at, &voters)?;
            for _ in 0..self.rng.below(4) {
                self.world.run_for(self.rng.exponential(Duration::from_secs(1)))?;
                self.inject_common_fault()?;
            }
            self.end_faults();
            self.set_voters(voters)?;
            self.heal("the listed machines vote")?;
        }
        self.set_voters(0..founders)
    }

    /// A voter dies. A list that depends on it is refused, and one with a learner in its place is
    /// carried out.
    pub(super) fn replace_a_dead_voter(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        let dead = self.any_founder();
        let survivor = (dead + 1) % founders;
        self.shut_down(dead);
        self.world.run_for(self.world.recovery_time())?;

        let before = self.listed_at(survivor)?;
        let doomed = [dead, survivor].map(|at| self.name(at));
        let mut request = self.world.client(survivor)?.set_voters(doomed, PATIENCE);
        let result = self.wait("the request returns", |_| request.try_take())?;
        if !matches!(result, Err(Error::VotersNotSet { .. })) || self.listed_at(survivor)? != before
        {
            return Err(format!("a list without a quorum is not refused: {result:?}"));
        }

        self.set_voters((0..=founders).filter(|at| *at != dead))?;
        self.write(survivor, "/without-the-dead-voter")?;
        // The dead voter returns after all, and each instance restarts with the old list.
        self.heal("the dead voter is a learner")?;
        (0..self.world.size).for_each(|at| self.crash(at));
        self.heal("the list has outlasted the restart")?;
        self.set_voters(0..founders)
    }

    /// All but one machine are lost at some point of a change, and the survivor is rescued.
    pub(super) fn rescue_during_a_change_of_voters(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        let survivor = if self.rng.below(2) == 0 { 0 } else { founders };
        let voters = BTreeSet::from([0, founders, founders + 1]);
        let _request = self.request_voters(survivor, &voters)?;
        self.world.run_for(self.rng.between(Duration::ZERO, Duration::from_secs(8)))?;

        let safe_until = self.world.cluster.now - self.world.call_time();
        for at in (0..self.world.size).filter(|at| *at != survivor) {
            self.shut_down(at);
            self.world.cluster.machines[at].empty_disk();
        }
        self.world.checks.voters = 0;
        self.world.checks.histories_allowed += 1;
        self.world.settle()?;
        self.world.checks.forget_writes_after(safe_until);
        let status = self.world.status(survivor).ok_or("the survivor is down")?;
        let lost = status.members.keys().filter(|id| **id != status.id).map(ToString::to_string);
        let outcome = self.request_rescue(survivor, &lost.collect())?;
        let outcome = self.wait("the rescue returns", |_| outcome.try_recv().ok())?;
        outcome.map_err(|error| format!("the rescue has failed: {error}"))?;
        self.report.rescued += 1;

        // The survivor's log may have had the new list without its commit.
        self.wait("the survivor serves", |world| world.is_ready(survivor).then_some(()))?;
        let after = self.listed_at(survivor)?;
        let requested = voters.iter().map(|at| self.name(*at)).collect();
        if after != status.voter_list.addresses && after != requested {
            return Err(format!("the rescue has changed the list of voters to {after:?}"));
        }
        self.end_faults();
        self.set_voters(0..founders)
    }

    /// A restored cluster gives the votes to its founders, whatever the backup has listed.
    pub(super) fn restore_after_a_change_of_voters(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        self.set_voters((0..=founders).filter(|at| *at != 1))?;
        let (backup, taken_at) = self.take_backup()?;
        self.lose_everything(taken_at);
        self.world.checks.histories_allowed += 1;
        self.restore(0, &backup)
    }

    /// Repeats the request on running instances until it succeeds.
    pub(super) fn set_voters(
        &mut self,
        voters: impl IntoIterator<Item = usize>,
    ) -> Result<(), String> {
        let voters = BTreeSet::from_iter(voters);
        let mut last = None;
        for _ in 0..REQUESTS_MAX {
            let first = self.any();
            let at = self.wait("an instance is ready", |world| {
                let mut machines = (0..world.size).map(|offset| (first + offset) % world.size);
                machines.find(|at| world.is_ready(*at))
            })?;
            let mut request = self.request_voters(at, &voters)?;
            let Err(error) = self.wait("the request returns", |_| request.try_take())? else {
                return self.check_voters(at, &voters);
            };
            last = Some(error);
            self.world.run_for(Duration::from_secs(5))?;
        }
        Err(format!("the voters {voters:?} cannot be set: {last:?}"))
    }

    /// Checks that exactly `voters` vote, as a successful request through machine `at` promises.
    fn check_voters(&self, at: usize, voters: &BTreeSet<usize>) -> Result<(), String> {
        let status = self.world.status(at).ok_or("the instance is down")?;
        let count = status.members.values().filter(|member| member.voter).count();
        let machines = &self.world.cluster.machines;
        let stray = (0..self.world.size).find(|at| {
            machines[*at].node().is_some()
                && machines[*at].votes_in(&status)
                && !voters.contains(at)
        });
        if count != voters.len() || stray.is_some() {
            return Err(format!("{voters:?} were set, but the members are {:?}", status.members));
        }
        Ok(())
    }

    fn request_voters(
        &mut self,
        at: usize,
        voters: &BTreeSet<usize>,
    ) -> Result<Completion<()>, String> {
        // An operator asks for a new cluster only once.
        self.world.cluster.machines.iter_mut().for_each(|machine| machine.is_unasked = true);
        self.world.checks.voters = self.world.checks.voters.min(voters.len());
        self.world.listed = Some(voters.clone());
        Ok(self.world.client(at)?.set_voters(voters.iter().map(|at| self.name(*at)), PATIENCE))
    }

    fn name(&self, at: usize) -> String {
        self.world.cluster.machines[at].settings().name.clone()
    }

    fn listed_at(&self, at: usize) -> Result<BTreeSet<String>, String> {
        Ok(self.world.status(at).ok_or("the instance is down")?.voter_list.addresses)
    }
}

/// The timeout of a request.
const PATIENCE: Duration = Duration::from_secs(60);
/// The number of requests. Together they outlast a stale DNS answer and the claim that follows it.
const REQUESTS_MAX: usize = 12;
