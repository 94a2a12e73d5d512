//! Faults between the arrival of an idle voter's successor and the handover to it
//! (docs/design/anchor.md, "Idling").

use super::{Deployment, PRODUCTION, seconds};
use crate::sim::{
    anchored::{ensure, scenarios::Script},
    runner::Runner as _,
};

impl Deployment {
    /// Kills the idle instance at one step after another, with each successor as the next idle
    /// instance. Whatever the step, the successor must get the tree in time.
    fn kill_the_idle_instance_at_each_step_of_its_handover(&mut self) -> Result<(), String> {
        type Step = fn(&mut Deployment, usize, usize) -> bool;
        // The successor has caught up, votes, could break a tie, and the record is no longer idle.
        let steps: [Step; 4] = [
            |world, old, new| world.status(old).is_some_and(|status| world.is_synced(&status, new)),
            |world, _, new| world.voters(PRODUCTION).contains(&new),
            |world, old, _| world.status(old).is_some_and(|status| status.partner_can_claim),
            |world, _, _| world.anchor().idle_lineage().is_none(),
        ];
        self.start_with_schedules(1)?;
        self.write_large_znodes()?;
        let mut old = 0;
        for has_reached_step in steps {
            self.stop(old);
            self.wait_until_idle()?;
            let new = self.start(PRODUCTION);
            // The handover may complete between two checks, without showing this step.
            self.wait_until("the step is reached", |world| {
                has_reached_step(world, old, new) || world.anchor().idle_lineage().is_none()
            })?;
            self.kill(old);
            // This permits the loss of acknowledged writes. The large znodes are still checked.
            self.forget_writes(PRODUCTION);
            self.expect_ready(new, seconds(10))?;
            self.check_large_znodes()?;
            self.settle_schedules()?;
            old = new;
        }
        Ok(())
    }

    /// The successor may lead only by breaking the tie, which is a write to the record that also
    /// ends its idle state. With the anchor down, the successor must therefore lose each election.
    fn elect_again_under_an_idle_record(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.without_recovery(|world| {
            let successor = world.pair_without_the_anchor()?;
            world.anchor().is_down = true;
            // Each isolation outlasts an election timeout. The number of rounds is arbitrary.
            for _ in 0..4 {
                world.isolate(successor);
                world.run_for(seconds(2))?;
                world.cluster.network.heal(world.cluster.now);
                let leads = |world: &mut Self| world.leader(PRODUCTION) == Some(successor);
                let has_led = world.run_until(seconds(2), |world| leads(world).then_some(()))?;
                ensure(has_led.is_none(), "the successor leads under an idle record")?;
            }
            Ok(())
        })?;
        self.settle_schedules()
    }

    /// The idle voter wakes up after its successor has won, and still believes that it leads.
    fn freeze_the_idle_instance_beside_its_partner(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.without_recovery(|world| {
            let successor = world.pair_without_the_anchor()?;
            world.isolate(0);
            world.pause(0, seconds(12));
            world.anchor().unreachable_from.clear();
            let lineage = world.lineage();
            world.wait_until("the successor leads", |world| {
                world.cluster.machines[successor].node().is_some_and(|node| node.is_leader())
            })?;
            // A tie-break keeps the lineage, whereas founding a new cluster would change it.
            ensure(world.lineage() == lineage, "the successor has not broken the tie")?;
            let is_idle = |world: &mut Self| world.anchor().idle_lineage();
            ensure(is_idle(world).is_none(), "the successor leads under an idle record")?;
            // These 15 s outlast the pause of 12 s, so the old voter wakes up within them.
            let idle_again = world.run_until(seconds(15), is_idle)?;
            ensure(idle_again.is_none(), "the record has become idle again")
        })?;
        self.settle_schedules()
    }

    /// Stops the only pod, and takes the anchor from it once a successor has a node. Returns that
    /// successor as soon as it could break a tie.
    fn pair_without_the_anchor(&mut self) -> Result<usize, String> {
        self.stop(0);
        self.wait_until_idle()?;
        let successor = self.start(PRODUCTION);
        self.wait("it has a node", |world| world.status(successor))?;
        self.anchor().unreachable_from.insert(0);
        self.wait_until("it is the partner", |world| {
            world.status(0).is_some_and(|status| status.partner_can_claim)
        })?;
        ensure(self.anchor().idle_lineage().is_some(), "the record is no longer idle")?;
        Ok(successor)
    }

    /// Returns whether the `leader` counts the member of `pod` as caught up.
    fn is_synced(&self, leader: &crate::core::node::Status, pod: usize) -> bool {
        self.status(pod).is_some_and(|status| leader.synced.contains(&status.id))
    }
}

pub(super) const SCRIPTS: &[Script] = scripts! {
    kill_the_idle_instance_at_each_step_of_its_handover
    elect_again_under_an_idle_record
    freeze_the_idle_instance_beside_its_partner
};
