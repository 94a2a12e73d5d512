//! Stops and recoveries that must lose neither the tree nor a scheduled run (docs/design/anchor.md,
//! "Tests").
//!
//! `scripts.rs`, `handovers.rs`, `workers.rs` and `old_positions.rs` have a script for each rule.
//! `phases.rs` ends the process of the only survivor in each phase of a recovery and of a
//! tie-break. This file has the random runs. `ledger.rs` checks the schedules in all of them.

macro_rules! scripts {
    ($($name:ident)*) => { &[$((stringify!($name), Deployment::$name)),*] };
}

mod handovers;
pub(super) mod ledger;
mod old_positions;
pub(super) mod phases;
mod scripts;
mod workers;

use std::{cell::RefCell, rc::Rc, time::Duration};

use self::ledger::Ledger;
use super::{
    Conditions, Deployment, PRODUCTION, recovery::seconds, register::without_lines_of_0_8,
};
use crate::sim::{Faults, runner::Runner as _};

/// Simulates instances with an anchor that are stopped or killed while they run schedules.
///
/// The first seeds each play one script, and each of the next ones ends a survivor's process in one
/// phase of a recovery or a tie-break. The others mix the events, on any network.
///
/// # Errors
///
/// Returns the guarantee that was violated, and the state of each instance.
pub fn run_stops(seed: u64) -> Result<(), String> {
    let position = usize::try_from(seed).unwrap_or(usize::MAX);
    if let Some(case) = scripts::cases().get(position) {
        return case.run(seed);
    }
    if let Some(case) = phases::cases().get(position - scripts::cases().len()) {
        return case.run(seed);
    }
    let mut world = Deployment::with_schedules(Conditions::draw(seed), seed);
    // `scale` starts between one and five pods.
    world.play(("the first start", Deployment::scale))?;
    world.play(("random stops", Deployment::stop_at_random))
}

impl Deployment {
    /// Returns a deployment with `recover_after`, whose pods also run the ledger's schedules.
    fn with_schedules(conditions: Conditions, seed: u64) -> Self {
        Self { ledger: Some(Rc::default()), ..Self::unattended(conditions, Faults::none(), seed) }
    }

    fn ledger(&self) -> Rc<RefCell<Ledger>> {
        Rc::clone(self.ledger.as_ref().expect("the deployment has schedules"))
    }

    /// Plays some events. After each, every due time so far must have one true outcome.
    fn stop_at_random(&mut self) -> Result<(), String> {
        self.wait_for_runs()?;
        for _ in 0..4 {
            self.run_for_up_to(seconds(7))?;
            let replicas = 1 + self.rng.below(3) as usize;
            // The events: an orderly stop, a kill of the idle instance, a kill of all pods, a kill
            // of all but one, and a kill of all after which release 0.7 rewrites the record.
            let event = self.rng.below(5);
            // In 40% of the first two kinds of event, an operator's pause of the schedules must
            // outlast the stop.
            let pauses = event < 2 && self.rng.chance(400_000);
            if pauses {
                self.set_paused(true)?;
            }
            match event {
                0 => self.stop_all(PRODUCTION)?,
                1 => self.kill_last_instance_once_idle()?,
                2 => self.lose_pods(0),
                3 => self.lose_pods(1),
                _ => {
                    self.lose_pods(0);
                    self.drop_lines_of_0_8();
                    self.ledger().borrow_mut().may_lack_positions = true;
                }
            }
            // These runs check the schedules. Any of the events may lose the tree, and with it all
            // writes that are acknowledged before the cluster is healthy again.
            self.forget_writes(PRODUCTION);
            self.run_for_up_to(seconds(25))?;
            while self.pods.len() < replicas {
                self.start(PRODUCTION);
            }
            self.wait_until("the cluster is healthy", |world| world.is_healthy(PRODUCTION))?;
            self.forget_writes(PRODUCTION);
            if pauses {
                self.run_for_up_to(seconds(10))?;
                self.set_paused(false)?;
            }
            self.settle_schedules()?;
        }
        Ok(())
    }

    /// Kills all pods except the first `survivors`.
    fn lose_pods(&mut self, survivors: usize) {
        // A kill may lose the record of a run, which may then be repeated or reported as unknown.
        self.ledger().borrow_mut().expect_doubt();
        for at in self.pods_of(PRODUCTION).into_iter().skip(survivors) {
            self.kill(at);
        }
    }

    /// Stops all pods, and kills the last one once the record says that it is idle.
    fn kill_last_instance_once_idle(&mut self) -> Result<(), String> {
        for at in self.pods_of(PRODUCTION) {
            self.stop(at);
        }
        self.wait_until_idle()?;
        self.run_for_up_to(seconds(3))?;
        for at in self.pods_of(PRODUCTION) {
            self.kill(at);
        }
        Ok(())
    }

    pub(super) fn wait_until_idle(&mut self) -> Result<(), String> {
        self.wait_until("the cluster is idle", |world| world.anchor().idle_lineage().is_some())
    }

    /// Rewrites the record as an instance of release 0.7 does, which drops the lines that 0.8 has
    /// added. Those include the positions.
    pub(super) fn drop_lines_of_0_8(&mut self) {
        let Some(text) = self.anchor().text() else { return };
        let now = self.cluster.now;
        self.anchor().set(Some(without_lines_of_0_8(&text)), now);
    }

    /// Pauses or resumes both schedules, and waits until an application has stored that command.
    fn set_paused(&mut self, is_paused: bool) -> Result<(), String> {
        let ledger = self.ledger();
        ledger.borrow_mut().order_pause(is_paused, self.cluster.now);
        self.wait_until("the command is stored", |_| ledger.borrow().order.is_none())
    }

    /// Waits until both schedules have run, and the record has their positions.
    fn wait_for_runs(&mut self) -> Result<(), String> {
        let ledger = self.ledger();
        self.wait_until("the schedules have positions", |world| {
            let positions = world.anchor().record().map_or(0, |record| record.positions.len());
            ledger.borrow().have_run() && positions == 2
        })
    }

    /// Waits until every time that is due by now has its outcome, and the record knows that.
    fn settle_schedules(&mut self) -> Result<(), String> {
        let ledger = self.ledger();
        let end = self.cluster.now;
        let is_settled = |_: &mut Self| ledger.borrow().check_settled(end).ok();
        self.run_until(SETTLE_MAX, is_settled)?;
        ledger.borrow().check_settled(end)?;
        // More than the longest interval between two renewals, which is 5 s.
        self.run_for(seconds(6))?;
        ledger.borrow_mut().end_event();
        Ok(())
    }
}

/// Enough to catch up after a recovery on the slowest disk.
const SETTLE_MAX: Duration = seconds(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn every_script_passes() {
        let seeds = 0..scripts::cases().len() as u64;
        let failures: Vec<String> = seeds.filter_map(|seed| run_stops(seed).err()).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }

    #[test]
    fn a_kill_of_the_idle_last_instance_costs_little_time_and_no_run() {
        // Seed 0 plays the script `kill_the_idle_instance`.
        run_stops(0).unwrap();
    }

    #[test]
    fn the_idle_last_instance_serves_remote_clients_within_the_wait_of_its_record() {
        for (number, &script) in workers::SCRIPTS.iter().enumerate() {
            let mut world = Deployment::with_schedules(Conditions::IDEAL, 0);
            if number % 2 == 0 {
                world.recover_after = None;
            }
            world.play(script).unwrap();
        }
    }

    #[test]
    fn outdated_positions_repeat_no_at_most_once_run_and_cause_no_false_report() {
        for &script in old_positions::SCRIPTS {
            Deployment::with_schedules(Conditions::IDEAL, 0).play(script).unwrap();
        }
    }

    #[test]
    fn a_leader_that_has_just_lost_its_quorum_is_not_a_healthy_cluster() {
        let mut world = Deployment::with_schedules(Conditions::IDEAL, 0);
        world.scale_to(3).unwrap();
        let leader = world.leader(PRODUCTION).unwrap();
        for follower in (0..3).filter(|&at| at != leader) {
            world.kill(follower);
        }
        assert!(world.is_ready(leader));
        assert!(!world.is_healthy(PRODUCTION));
    }

    #[test]
    fn the_manual_has_the_ranges_of_the_seeds() {
        // The table of seeds in docs/design/anchor.md, "Tests", depends on these counts.
        assert_eq!([scripts::cases().len(), phases::cases().len()], [80, 96]);
    }
}
