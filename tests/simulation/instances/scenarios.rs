//! Sequences of machine and network faults. Each begins with a healthy cluster.
//!
//! After a scenario, the caller ends all faults, starts the machines that are down, and checks that
//! the cluster recovers with its data. Many scenarios therefore only do the damage. A *stand-in* is
//! a learner that votes in place of a founder that has left.

use std::{mem, path::Path, time::Duration};

use super::run::Run;
use crate::{
    sim::{machine::DIR, runner::Runner as _},
    storage::wal::{Fs as _, MANIFEST},
};

pub(super) struct Scenario {
    name: &'static str,
    /// The minimum number of founders, and of other machines.
    founders: usize,
    learners: usize,
    run: fn(&mut Run) -> Result<(), String>,
}

macro_rules! scenarios {
    ($($name:ident: $founders:literal, $learners:literal;)*) => {
        const SCENARIOS: &[Scenario] = &[$(Scenario {
            name: stringify!($name),
            founders: $founders,
            learners: $learners,
            run: Run::$name,
        }),*];

        #[cfg(test)]
        mod tests {
            $(#[test]
            #[ignore = "slow"]
            fn $name() {
                super::check(stringify!($name), $founders, $learners, super::Run::$name);
            })*
        }
    };
}

// Each scenario, with the minimum number of founders and of learners that it needs.
scenarios! {
    remove_a_healthy_voter: 3, 0;
    rescue_repeatedly: 3, 1;
    return_after_a_rescue: 3, 1;
    rescue_a_working_cluster: 1, 0;
    restore_on_every_founder: 3, 0;
    restore_beside_a_working_cluster: 3, 0;
    restore_one_backup_twice: 1, 0;
    grow_to_three_founders: 1, 2;
    change_voters_under_faults: 1, 2;
    replace_a_dead_voter: 3, 1;
    rescue_during_a_change_of_voters: 3, 2;
    restore_after_a_change_of_voters: 3, 1;
    replace_all_founders: 1, 1;
    lose_a_replacement: 3, 0;
    lose_a_stand_in: 3, 2;
    reuse_the_address_of_a_founder: 3, 1;
    swap_addresses: 1, 1;
    damage_a_store_without_a_quorum: 3, 0;
    roll_back_a_store: 3, 0;
    block_outgoing_connections: 3, 0;
    return_with_a_replaced_disk: 3, 0;
    stop_all: 1, 0;
    crash_repeatedly: 1, 0;
    return_to_a_new_leader: 3, 1;
    return_after_all_founders_have_changed: 3, 1;
    return_as_the_deciding_vote: 3, 2;
    return_without_catching_up: 3, 0;
    restart_with_permission: 3, 0;
    ask_to_stop_without_a_spare_voter: 3, 0;
}

/// Runs one scenario on the smallest cluster that it applies to, with the longest supported
/// latencies. With the full length of the tests, also runs it under seven random conditions.
#[cfg(test)]
fn check(
    name: &str,
    founders: usize,
    learners: usize,
    scenario: fn(&mut Run) -> Result<(), String>,
) {
    for seed in 0..testkit::length::pick(1, 8) {
        let conditions =
            if seed == 0 { super::Conditions::FARTHEST } else { super::Conditions::draw(seed) };
        let result = Run::new(founders, founders + learners, conditions, seed).execute(|run| {
            run.heal("the cluster is bootstrapped")?;
            scenario(run)
        });
        result.unwrap_or_else(|why| panic!("{name}, seed {seed}: {why}"));
    }
}

impl Run {
    /// Plays a random one of the scenarios that the cluster is large enough for.
    pub(super) fn any_scenario(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        let learners = self.world.size - founders;
        let applies =
            |scenario: &&Scenario| founders >= scenario.founders && learners >= scenario.learners;
        let applicable: Vec<&Scenario> = SCENARIOS.iter().filter(applies).collect();
        let scenario = self.rng.pick(&applicable).ok_or("no scenario applies")?;
        // Scenarios decide for themselves which DNS answers are stale. If an earlier fault has
        // moved an instance to another address, wait until the caches have expired.
        self.world.run_for(self.world.cluster.names.dns_ttl * u32::from(self.report.moved > 0))?;
        self.heal("DNS caches have expired")?;
        let result =
            (scenario.run)(self).and_then(|()| self.heal("the cluster recovers").map(drop));
        result.map_err(|why| format!("{}: {why}", scenario.name))
    }

    /// The founders leave, so that their votes move to learners, and return with empty disks.
    fn replace_all_founders(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        // Each founder that leaves needs a learner to take its vote.
        let leaving = founders.min(self.world.size - founders);
        for at in 0..leaving {
            let controller =
                self.world.cluster.machines[at].controller().ok_or("a founder is down")?;
            controller.lock().leave();
            self.wait("a founder has left", |_| controller.lock().has_left())?;
            self.shut_down(at);
            self.world.cluster.machines[at].empty_disk();
        }
        self.world.run_for(self.rng.exponential(Duration::from_secs(5)))
    }

    /// The learner that has taken the vote of a founder crashes, and another one replaces it.
    fn lose_a_stand_in(&mut self) -> Result<(), String> {
        let controller = self.world.cluster.machines[0].controller().ok_or("a founder is down")?;
        controller.lock().leave();
        self.wait("a founder has left", |_| controller.lock().has_left())?;
        self.shut_down(0);
        self.world.cluster.machines[0].empty_disk();
        let running_stand_in = |world: &mut super::World| {
            let status = world.status(world.leader()?)?;
            (world.founders()..world.size).find(|at| {
                let machine = &world.cluster.machines[*at];
                machine.node().is_some() && machine.votes_in(&status)
            })
        };
        let stand_in = self.wait("a learner stands in", running_stand_in)?;
        self.shut_down(stand_in);
        self.wait("another learner stands in", running_stand_in).map(drop)
    }

    /// A founder loses its disk, and its replacement or the leader fails during the handover.
    fn lose_a_replacement(&mut self) -> Result<(), String> {
        let at = self.any_founder();
        let old = self.world.cluster.machines[at].accepted_id();
        self.wipe(at);
        // The second fault comes either after the removal of the old voter, or only after the
        // promotion of the new one.
        let waits_for_vote = self.rng.below(2) == 0;
        let leader = self.wait("the dead voter is replaced", |world| {
            let leader = world.leader()?;
            let members = world.status(leader)?.members;
            let votes = world.cluster.machines[at]
                .accepted_id()
                .and_then(|id| members.get(&id))
                .is_some_and(|member| member.voter);
            (!members.contains_key(&old?) && (votes || !waits_for_vote)).then_some(leader)
        })?;
        if leader == at || self.rng.below(2) == 0 {
            self.crash(leader);
            return Ok(());
        }
        self.shut_down(at);
        self.world.cluster.machines[at].empty_disk();
        // The remaining voters must still form a quorum.
        self.write(leader, "/without-the-replacement")
    }

    /// A learner gets the IP address of a founder, while DNS caches still have the old one.
    fn reuse_the_address_of_a_founder(&mut self) -> Result<(), String> {
        let founder = self.any_founder();
        let learner = self.world.founders();
        let id = self.world.cluster.machines[founder].accepted_id();
        self.shut_down(founder);
        self.wipe(learner);
        self.world.cluster.machines[learner].settings_mut().ip =
            self.world.cluster.machines[founder].settings().ip;
        // The founder's name still resolves to the old address while it is down.
        self.world.cluster.names.stale =
            Some((founder, self.world.cluster.machines[founder].settings().ip));
        self.world.cluster.machines[founder].settings_mut().ip =
            self.world.cluster.names.unused_ip();
        self.report.moved += 1;
        // If the founder returns at once, it must keep its vote although its name leads elsewhere.
        let is_brief = self.rng.below(3) == 0;
        if is_brief {
            self.world.cluster.machines[founder].start_at(self.world.cluster.now);
        }
        // Longer than the leader takes to move a vote to the instance at a founder's address.
        self.world.run_for(Duration::from_secs(20))?;
        let leader = self.wait("there is a leader", |world| world.status(world.leader()?))?;
        if is_brief && !id.and_then(|id| leader.members.get(&id)).is_some_and(|member| member.voter)
        {
            return Err("a healthy voter lost its vote because of a stale DNS answer".into());
        }
        Ok(())
    }

    /// Two instances restart, each at the other's IP address.
    fn swap_addresses(&mut self) -> Result<(), String> {
        let one = self.any();
        let other = (one + 1) % self.world.size;
        let mut ip = self.world.cluster.machines[one].settings().ip;
        mem::swap(&mut ip, &mut self.world.cluster.machines[other].settings_mut().ip);
        self.world.cluster.machines[one].settings_mut().ip = ip;
        self.crash(one);
        self.crash(other);
        self.report.moved += 2;
        self.world.run_for(self.world.cluster.names.dns_ttl)
    }

    /// A damaged store must stay in place while the other voters are down.
    fn damage_a_store_without_a_quorum(&mut self) -> Result<(), String> {
        let at = self.any_founder();
        (0..self.world.founders()).for_each(|at| self.shut_down(at));
        self.damage_manifest(at)?;
        self.world.run_for(Duration::from_secs(8))?;
        if !self.world.waiting(at).is_some_and(|reason| reason.contains("damaged")) {
            return Err("a damaged store was replaced without a quorum".into());
        }
        Ok(())
    }

    /// Corrupts the store of a machine that is down, and starts it.
    pub(super) fn damage_manifest(&mut self, at: usize) -> Result<(), String> {
        let machine = &mut self.world.cluster.machines[at];
        let file = machine.disk.open(&Path::new(DIR).join(MANIFEST));
        // Offset 20 is within the cluster id, so the manifest's checksum no longer matches.
        file.and_then(|file| file.write_at(b"damage", 20)).map_err(|error| error.to_string())?;
        machine.start_at(self.world.cluster.now);
        self.report.damaged += 1;
        Ok(())
    }

    /// A member restarts on a copy of its disk that lacks a write, and in half of the runs also a
    /// boot.
    fn roll_back_a_store(&mut self) -> Result<(), String> {
        let at = self.any();
        let copy = self.world.cluster.machines[at].disk.image();
        if self.rng.below(2) == 0 {
            self.crash(at);
            self.heal("the member has restarted")?;
        }
        self.write(at, "/after-the-copy")?;
        // The other voters must have the write too, or the rollback could lose it unnoticed.
        self.world.settle()?;
        self.crash(at);
        self.world.cluster.machines[at].replace_disk(copy);
        // This tells the simulator's checks that the member may be rejected as rolled back.
        self.world.cluster.machines[at].destroyed = true;
        self.report.damaged += 1;
        Ok(())
    }

    /// A member that hears the leader, but cannot send to it, must not be ready.
    fn block_outgoing_connections(&mut self) -> Result<(), String> {
        let at = self.any();
        self.world.cluster.names.cannot_dial = Some(at);
        self.world.run_for(Duration::from_secs(12))?;
        // `waiting` has a reason exactly if the instance is not ready.
        self.world.waiting(at).map(drop).ok_or("a member that cannot dial is ready".into())
    }

    /// A disk is replaced, and then comes back: after 1 s or after 75 s. These times are within and
    /// beyond the 60 s for which the members still dial a former member.
    fn return_with_a_replaced_disk(&mut self) -> Result<(), String> {
        let at = self.any();
        self.crash(at);
        let old = self.world.cluster.machines[at].disk.image();
        self.world.cluster.machines[at].empty_disk();
        self.heal("the new disk has joined")?;
        self.world.run_for(Duration::from_secs(if self.rng.below(2) == 0 { 1 } else { 75 }))?;
        self.heal("the new disk is a member")?;
        self.crash(at);
        self.world.cluster.machines[at].replace_disk(old);
        Ok(())
    }

    /// All instances are stopped at once, possibly with `leave`, and restart.
    fn stop_all(&mut self) -> Result<(), String> {
        if self.rng.below(2) == 0 {
            self.world
                .cluster
                .machines
                .iter()
                .filter_map(|machine| machine.controller())
                .for_each(|controller| controller.lock().leave());
        }
        self.world.run_for(Duration::from_secs(5))?;
        (0..self.world.size).for_each(|at| self.crash(at));
        Ok(())
    }

    /// A machine loses its disk if the cluster can spare it, and then crashes eight times while it
    /// rejoins.
    fn crash_repeatedly(&mut self) -> Result<(), String> {
        let at = self.any();
        if self.has_replica(at) {
            self.wipe(at);
        }
        for _ in 0..8 {
            self.world.run_for(self.rng.exponential(Duration::from_secs(1)))?;
            self.crash(at);
        }
        Ok(())
    }

    /// The list of founders grows from one to three, and the first one then loses its disk.
    fn grow_to_three_founders(&mut self) -> Result<(), String> {
        // The scenario needs a sole founder, so another one runs in its place.
        if self.world.founders() > 1 {
            return self.replace_all_founders();
        }
        self.set_voters(0..3)?;
        self.heal("three members vote")?;
        // From here on, the check of the number of voters expects three.
        self.world.checks.voters = 3;
        if self.rng.below(2) == 0 {
            // The former sole founder still lists only itself. It must not bootstrap again, even if
            // it reaches no other instance.
            self.world.isolate(0);
        }
        self.wipe(0);
        self.world.run_for(Duration::from_secs(10))
    }
}
