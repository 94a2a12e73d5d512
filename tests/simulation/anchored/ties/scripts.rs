//! The directed sequences. Each begins with two voters that have confirmed an offer, and runs with
//! and without `recover_after`. The caller checks that no acknowledged write is lost.
//!
//! The voters are the pods 0 and 1, and each holds a lock of its own, which it must keep if it
//! survives.

use std::time::Duration;

use super::{BOUND, LARGE_WRITE_BYTES, Loss};
use crate::{
    base::op::Identities,
    core::consensus::OfferId,
    member::{
        anchor::{Patience, State},
        readiness,
    },
    sim::{
        anchored::{
            Deployment, PRODUCTION, ensure, recovery::seconds, register::Latency, scenarios::Script,
        },
        runner::Runner as _,
    },
};

macro_rules! scripts {
    ($($(#[$attribute:meta])* $name:ident)*) => {
        pub(super) const SCRIPTS: &[Script] = &[$((stringify!($name), Deployment::$name)),*];

        #[cfg(test)]
        mod tests {
            use super::*;
            use crate::sim::{Faults, anchored::Conditions};

            $(#[test]
            $(#[$attribute])*
            fn $name() {
                for seed in 0..testkit::length::pick(1, 12) {
                    let recovers = seed % 2 == 1;
                    let world = Deployment::pair(Conditions::IDEAL, Faults::none(), recovers, seed);
                    let result = world.unwrap().play((stringify!($name), Deployment::$name));
                    result.unwrap_or_else(|why| panic!("seed {seed}: {why}"));
                }
            })*
        }
    };
}

scripts! {
    cut_the_voters_off_from_each_other
    #[ignore = "slow"]
    cut_one_direction
    #[ignore = "slow"]
    lose_six_instances_one_by_one
    #[ignore = "slow"]
    crash_the_second_instance_again_and_again
    #[ignore = "slow"]
    cut_off_a_voter_that_leaves
    delete_the_record_after_a_win
    delete_the_record_and_restart_a_voter
    roll_back_a_voter
    roll_back_a_voter_to_the_time_when_it_was_alone
    #[ignore = "slow"]
    stop_the_winner_while_the_loser_is_away
    restart_a_voter_whose_partner_lacks_the_anchor
    #[ignore = "slow"]
    claim_against_a_successor
    #[ignore = "slow"]
    fill_the_disk_of_a_partner_without_an_offer
    #[ignore = "slow"]
    rest
    hang_a_disk_that_was_slow
    restart_the_winner_just_after_its_claim
    lose_the_reply_to_a_claim_beside_a_leader
}

impl Deployment {
    /// Exactly one voter goes on. The other returns with its lock, and votes without a restart.
    fn cut_the_voters_off_from_each_other(&mut self) -> Result<(), String> {
        self.isolate(0);
        self.expect_one_winner()
    }

    /// The same, if only the frames of one voter are lost.
    fn cut_one_direction(&mut self) -> Result<(), String> {
        let from = self.rng.below(2) as usize;
        let ids = [from, 1 - from].map(|pod| self.cluster.machines[pod].id);
        self.cluster.cut_one_way(ids[0], ids[1]);
        self.expect_one_winner()
    }

    /// Checks that one voter goes on alone, and that both keep their locks and their nodes after
    /// the partition has healed.
    fn expect_one_winner(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            let boots = [0, 1].map(|pod| world.status(pod).map(|status| status.incarnation));
            world.run_for(BOUND)?;
            let winners = world.sole_voters();
            ensure(winners.len() == 1, &format!("the pods {winners:?} go on alone"))?;
            world.expect_survival(winners[0], 0, seconds(1))?;

            world.heal();
            world.wait_for_confirmation()?;
            // Longer than the TTL of the locks.
            world.run_for(seconds(12))?;
            for (pod, boot) in boots.into_iter().enumerate() {
                ensure(world.holds_own_lock(pod), &format!("pod {pod} has lost its lock"))?;
                let is_same = world.status(pod).map(|status| status.incarnation) == boot;
                ensure(is_same, &format!("pod {pod} has started another node"))?;
            }
            Ok(())
        })
    }

    /// No pod is replaced, and the losses are 15 s apart.
    fn lose_six_instances_one_by_one(&mut self) -> Result<(), String> {
        for _ in 2..6 {
            self.start_with_own_lock();
        }
        self.settle(PRODUCTION)?;
        self.without_recovery(|world| {
            while world.pods.len() > 1 {
                let victim = world.any_of(&world.voters(PRODUCTION));
                let mut others = world.pods_of(PRODUCTION);
                others.retain(|pod| *pod != victim);
                let survivor = world.any_of(&others);
                let losses = [Loss::Killed, Loss::Frozen, Loss::CutOff, Loss::HungDisk];
                let loss = world.rng.pick(&losses).expect("there are losses");

                world.lose(victim, loss, seconds(60));
                world.expect_survival(survivor, 0, seconds(15))?;
                if loss != Loss::Killed {
                    world.kill(victim);
                }
            }
            world.end_losses();
            Ok(())
        })
    }

    /// Each process of the second pod dies at a random moment of its start or its promotion.
    fn crash_the_second_instance_again_and_again(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            for _ in 0..20 {
                if world.rng.chance(300_000) {
                    world.replace(&[1]);
                } else {
                    world.crash(1, Duration::ZERO);
                }
                world.expect_survival(0, 0, BOUND + Duration::from_millis(100))?;
                world.crash(1, Duration::ZERO);
                // The loss in the next round ends the process that has just started, after `life`.
                let life = world.rng.between(Duration::ZERO, seconds(3));
                world.run_for(life)?;
                ensure(world.holds_own_lock(0), "the first pod has lost its lock")?;
            }
            Ok(())
        })
    }

    /// The voter that stays wins each time, although its anchor is slower.
    fn cut_off_a_voter_that_leaves(&mut self) -> Result<(), String> {
        // The duration of each call to the anchor. Repeats meet the race at different moments.
        for milliseconds in [0, 0, 0, 0, 300, 300, 300, 1_000, 1_000] {
            let time = Duration::from_millis(milliseconds);
            self.anchor().latency = Latency { read: time, write: time, ..Latency::default() };
            self.run_for(seconds(5))?;
            self.run_for_up_to(seconds(2))?;
            let leaving = self.rng.below(2) as usize;
            let staying = 1 - leaving;
            self.anchor().slowness.insert(staying, Duration::from_millis(100));
            self.isolate(leaving);
            let machine = &self.cluster.machines[leaving];
            let controller = machine.controller().ok_or("the pod does not run")?;
            controller.lock().leave_within(Patience::DEFAULT, machine.clock.at(self.cluster.now));
            // Up to five calls precede a win: one in flight, a read and a claim that loses against
            // the leader's last renewal, and both again. The usual bound covers 150 ms for each.
            self.run_for(5 * time.saturating_sub(Duration::from_millis(150)))?;
            self.expect_survival(staying, 0, seconds(4))?;

            self.replace(&[leaving]);
            self.heal();
            self.wait_for_confirmation()?;
        }
        Ok(())
    }

    /// The loser writes the deleted record again, and must not win the same offer.
    fn delete_the_record_after_a_win(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            world.cut_off(1);
            world.expect_survival(0, 0, seconds(4))?;
            world.anchor().unreachable_from = [0].into();
            world.delete_the_record_now();
            world.wait_until("the record is written again", |world| world.lineage().is_some())?;
            world.run_for(seconds(3))?;
            ensure(world.sole_voters() == [0], "the loser goes on too")
        })
    }

    /// The offer is deleted with the record, so no tie can be broken, and the voter must accept its
    /// restarted partner.
    fn delete_the_record_and_restart_a_voter(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            world.delete_the_record_now();
            world.crash(1, Duration::ZERO);
            // The crashed process may have held the lock, which then stays until its session ends.
            let ttl = world.pods[&1].application.borrow().ttl;
            world.expect_grant(ttl + seconds(5))?;
            world.wait_for_confirmation()
        })
    }

    /// The store of pod 1 is rolled back. It has the confirmation but lacks later writes, so it
    /// must not go on alone, although no other pod reaches the anchor.
    fn roll_back_a_voter(&mut self) -> Result<(), String> {
        self.run_for(seconds(1))?;
        let image = self.cluster.machines[1].disk.image();
        self.wait_for_grants()?;
        self.without_recovery(|world| {
            world.cut_off(0);
            world.crash(1, Duration::ZERO);
            world.cluster.machines[1].replace_disk(image);
            // This tells the simulator that the member may stop or fail to start.
            world.cluster.machines[1].destroyed = true;
            world.run_for(seconds(7))?;
            ensure(world.sole_voters().is_empty(), "the rolled-back store goes on alone")
        })
    }

    /// The store of pod 0 is rolled back to a time when it was the only voter, and the pod cannot
    /// hear the winner. It must not elect itself.
    fn roll_back_a_voter_to_the_time_when_it_was_alone(&mut self) -> Result<(), String> {
        self.crash(1, seconds(4));
        self.run_for(BOUND)?;
        ensure(self.sole_voters() == [0], "the first pod does not go on")?;
        let image = self.cluster.machines[0].disk.image();
        self.wait_for_confirmation()?;
        self.run_for(seconds(6))?;

        self.without_recovery(|world| {
            world.isolate(0);
            world.crash(0, Duration::ZERO);
            world.cluster.machines[0].replace_disk(image);
            // This tells the simulator that the member may stop or fail to start.
            world.cluster.machines[0].destroyed = true;
            world.run_for(seconds(7))?;
            ensure(world.sole_voters() == [1], "the rolled-back store has elected itself")
        })
    }

    /// The winner has no successor, and ends its cluster. The loser's copy of the tree survives.
    fn stop_the_winner_while_the_loser_is_away(&mut self) -> Result<(), String> {
        let old = self.environments[PRODUCTION].observed.borrow().acknowledged.len();
        if self.rng.chance(500_000) {
            self.cut_off(1);
        } else {
            self.crash(1, seconds(35));
        }
        self.stop(0);
        self.wait_until("the winner has stopped", |world| !world.pods.contains_key(&0))?;
        // The loser lacks the writes since the tie.
        self.environments[PRODUCTION].observed.borrow_mut().acknowledged.truncate(old);
        // As after a kill, the record is idle, and its wait covers only the loser's own lease.
        let record = self.anchor().record().ok_or("there is no record")?;
        let is_short = record.idle.is_some_and(|wait| wait <= seconds(30));
        ensure(record.state == State::Running && is_short, "the winner has left no idle record")?;
        self.heal();
        self.check_origin("survivor")
    }

    /// The restarted voter could be a copy, whose original can still win. It votes again only after
    /// its partner has won.
    fn restart_a_voter_whose_partner_lacks_the_anchor(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            let restarted = world.rng.below(2) as usize;
            world.anchor().unreachable_from.insert(1 - restarted);
            world.crash(restarted, Duration::ZERO);
            world.run_for(seconds(1))?;
            let commit = world.status(1 - restarted).map(|status| status.commit);
            world.run_for(seconds(6))?;
            ensure(world.status(restarted).is_some(), "it has not restarted")?;
            let is_same = world.status(1 - restarted).map(|status| status.commit) == commit;
            ensure(is_same, "the voters have formed a quorum")?;
            let status = world.status(1 - restarted).ok_or("the partner has stopped")?;
            let controller = world.cluster.machines[1 - restarted].controller();
            let controller = controller.ok_or("the partner has stopped")?;
            let reason = format!("{:?}", readiness(&status, &controller.lock(), |_| true));
            ensure(reason.contains("the anchor, which cannot be used"), &reason)
        })
    }

    /// The survivor reaches the anchor at about the time at which a new pod, which cannot hear it,
    /// marks the record or founds. Either may win, but no lock is held twice.
    fn claim_against_a_successor(&mut self) -> Result<(), String> {
        let lineage = self.lineage();
        self.cut_off(0);
        self.kill(1);
        let new = self.start(PRODUCTION);
        if self.recover_after.is_none() {
            // Without `recover_after`, only a rescue marks the record. This one allows an empty
            // tree.
            self.request_rescue(new, true)?;
        }
        // The claim and its reply can be on their way while the record is marked.
        let slowness = self.rng.between(Duration::ZERO, seconds(3));
        self.anchor().slowness.insert(0, slowness);
        // The survivor reaches the anchor again at a random time, 8 s to 22 s after the loss.
        self.run_for(seconds(8))?;
        self.run_for_up_to(seconds(14))?;
        self.anchor().unreachable_from.clear();
        self.run_for(seconds(60))?;
        if self.lineage() != lineage {
            self.forget_writes(PRODUCTION);
        }
        Ok(())
    }

    /// The leader cannot commit, and no tie can be broken. It must stop renewing the record, so
    /// that a recovery or a rescue can follow.
    fn fill_the_disk_of_a_partner_without_an_offer(&mut self) -> Result<(), String> {
        let lineage = self.lineage();
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        // No voter can claim the offer until the test has removed it from the record.
        self.anchor().refuses_writes = true;
        self.lose(1 - leader, Loss::FullDisk, Duration::ZERO);
        let mut write = None;
        self.wait_until("the leader cannot commit", |world| {
            world.poll_write(leader, LARGE_WRITE_BYTES, &mut write);
            world.status(leader).is_some_and(|status| status.is_commit_overdue)
        })?;
        let mut record = self.anchor().record().ok_or("there is no record")?;
        record.offer = None;
        let now = self.cluster.now;
        self.anchor().set(Some(record.to_text(crate::sim::builder::CLUSTER)), now);
        self.heal();

        if self.recover_after.is_none() {
            // This rescue does not allow an empty tree.
            self.request_rescue(leader, false)?;
        }
        let replaced = self.run_until(seconds(70), |world| {
            let record = world.anchor().record()?;
            (record.lineage() != lineage && record.state == State::Running).then_some(())
        })?;
        replaced.ok_or("the cluster has not been replaced")?;
        self.kill(1 - leader);
        self.end_losses();
        self.check_origin("survivor")
    }

    /// The offer costs an idle cluster no call: each voter reads in every interval, and one writes.
    fn rest(&mut self) -> Result<(), String> {
        // The time between two renewals of the record.
        let interval_seconds = if self.recover_after.is_some() { 2 } else { 5 };
        let offer = self.anchor().record().and_then(|record| record.offer);
        let before = self.anchor().calls;
        self.run_for(seconds(10 * interval_seconds))?;
        let calls = self.anchor().calls - before;
        // Two reads and one write in each interval, and one more interval for the rounding.
        ensure(calls <= 11 * 3, &format!("the anchor got {calls} calls in ten intervals"))?;
        let is_same = self.anchor().record().and_then(|record| record.offer) == offer;
        ensure(is_same, "the offer has changed")
    }

    /// The leader's syncs are slow, and then hang. It would win the race for the offer, because its
    /// partner's calls are slower.
    fn hang_a_disk_that_was_slow(&mut self) -> Result<(), String> {
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        self.anchor().slowness.insert(1 - leader, Duration::from_millis(200));
        self.cluster.machines[leader].disk.slow_down(Duration::ZERO, Duration::from_millis(300));
        self.expect_survival(1 - leader, 0, seconds(8))?;
        self.lose(leader, Loss::HungDisk, seconds(60));
        self.run_for(seconds(2))?;
        self.expect_survival(1 - leader, 0, seconds(5))?;
        self.kill(leader);
        self.end_losses();
        Ok(())
    }

    /// The win ends with the winner's process. The loser must not wait for it.
    fn restart_the_winner_just_after_its_claim(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            world.isolate(1);
            world.anchor().slowness.insert(1, seconds(1));
            world.anchor().write_delay = seconds(1);
            world.wait("pod 0 has won", |world| world.anchor().record()?.offer?.winner)?;
            world.crash(0, Duration::ZERO);
            world.heal();
            world.run_for(seconds(2))?;
            world.expect_survival(1, 0, seconds(5))
        })
    }

    /// The follower wins, but never learns of that. The leader must leave the offer alone while it
    /// cannot reach the winner. Once it can, it must be able to survive the winner's loss again.
    fn lose_the_reply_to_a_claim_beside_a_leader(&mut self) -> Result<(), String> {
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        self.without_recovery(|world| {
            world.cut_off(leader);
            world.anchor().write_delay = seconds(60);
            world.wait("the follower has won", |world| world.anchor().record()?.offer?.winner)?;
            let won = world.anchor().record().ok_or("there is no record")?;
            world.heal();
            world.anchor().unreachable_from.insert(1 - leader);
            // Either may be elected now, but only the old leader can use the anchor.
            world.wait("there is a leader", |world| world.leader(PRODUCTION))?;
            if let Some(client) = world.cluster.client(world.cluster.machines[leader].id) {
                let id = world.status(leader).ok_or("the leader is down")?.id;
                drop(client.with_identities(Identities::superuser()).transfer_leader(id));
            }

            let replaced = world.run_until(seconds(12), |world| {
                let offer = world.anchor().record()?.offer?;
                (Some(offer) != won.offer)
                    .then(|| world.may_use_win(1 - leader, won.offer.map(|won| won.id)))
            })?;
            let is_win_usable = replaced.ok_or("the won offer stays in the record")?;
            ensure(!is_win_usable, "the loser has replaced an offer that the winner could use")?;
            world.wait_for_confirmation()?;
            world.kill(1 - leader);
            world.expect_survival(leader, 0, seconds(5))
        })
    }

    /// Returns whether `pod` could go on alone if it learned that it has won `offer`.
    fn may_use_win(&self, pod: usize, offer: Option<OfferId>) -> bool {
        let claimable = self.cluster.machines[pod].node().and_then(|node| node.claimable_offer());
        claimable.is_some() && claimable == offer
    }

    /// Returns the pods that lead as the only voter.
    pub(in crate::sim::anchored) fn sole_voters(&self) -> Vec<usize> {
        let mut pods = self.pods_of(PRODUCTION);
        pods.retain(|pod| {
            let node = self.cluster.machines[*pod].node();
            node.is_some_and(|node| node.is_leader() && node.voters().count() == 1)
        });
        pods
    }
}
