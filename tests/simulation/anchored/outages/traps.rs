//! One sequence for each rule, which breaks a guarantee if the rule is missing. Each begins without
//! pods, and most only have to pass the checks that run after every step.

use std::time::Duration;

use super::{OUTAGE, Outage};
use crate::{
    core::consensus::Commit,
    member::{RescueError, anchor::Record},
    sim::{
        anchored::{
            Deployment, PRODUCTION, ensure,
            recovery::{BOUND, long_wait, seconds},
            register::Latency,
        },
        runner::Runner as _,
    },
};

impl Deployment {
    /// A learner is not listed, so it must not recover while the voters' promises keep them
    /// serving.
    pub(super) fn leave_the_anchor_to_a_learner(&mut self) -> Result<(), String> {
        self.scale_to_listed(4)?;
        let voters = self.voters(PRODUCTION);
        let learner = (0..4).find(|at| !voters.contains(at)).expect("there are three voters");
        self.leave_the_anchor_to(learner);
        self.without_recovery(|world| world.without_pause(|world| world.run_for(OUTAGE)))
    }

    /// The cluster keeps serving while only its leader cannot reach the anchor, even for longer
    /// than the option covers.
    pub(super) fn leave_the_anchor_to_the_followers(&mut self) -> Result<(), String> {
        self.scale_to_listed(3)?;
        // In an outage of `OUTAGE`, the leader only warns, and neither it nor the lock moves.
        self.outlast(Outage::LeaderCutOff)?;
        // Near the end of the extensions, the leader hands over.
        self.begin_outage(Outage::LeaderCutOff);
        self.without_recovery(|world| world.without_pause(|world| world.run_for(2 * OUTAGE)))
    }

    /// A listed voter makes no more promises and recovers, so the promises of the other follower
    /// alone must not extend the permit.
    pub(super) fn leave_the_anchor_to_one_voter(&mut self) -> Result<(), String> {
        self.scale_to_listed(3)?;
        self.leave_the_anchor_to_a_follower()?;
        self.expect_recovery(BOUND)?;
        self.forget_writes(PRODUCTION);
        Ok(())
    }

    /// The permit lasts long enough for the leader to give the vote to a learner. The demoted voter
    /// is still listed and recovers, so the leader must still need its promise.
    pub(super) fn demote_the_voter_that_has_the_anchor(&mut self) -> Result<(), String> {
        self.recover_after = long_wait();
        self.anchor_outage = Some(3 * OUTAGE);
        self.scale_to_listed(4)?;
        let follower = self.leave_the_anchor_to_a_follower()?;
        self.run_for(seconds(15))?;
        ensure(!self.voters(PRODUCTION).contains(&follower), "it has kept its vote")?;
        // `long_wait` is 70 s and a recovery may take 11 s more, of which 15 s have passed.
        self.expect_recovery(seconds(66))?;
        self.forget_writes(PRODUCTION);
        Ok(())
    }

    /// A cluster that is cut off from its anchor and from a new pod stops before that pod founds.
    pub(super) fn outlast_the_longer_wait(&mut self) -> Result<(), String> {
        self.start_with_long_ttl();
        self.scale_to_listed(2)?;
        let new = self.start(PRODUCTION);
        self.leave_the_anchor_to(new);
        // The bound is the longer wait of 90 s, and 15 s for the founding.
        self.with_lock_kept(|world| world.expect_recovery(OUTAGE + seconds(45)))?;
        self.forget_writes(PRODUCTION);
        Ok(())
    }

    /// A voter returns to its leader after it has marked the record. Its promise must not revive
    /// the permit, because the mark still stands.
    pub(super) fn promise_after_a_mark(&mut self) -> Result<(), String> {
        self.scale_to_listed(3)?;
        self.leave_the_anchor_to_a_follower()?;
        self.wait_for_mark()?;
        self.begin_outage(Outage::Down);
        self.cluster.network.heal(self.cluster.now);
        self.run_for(BOUND)?;
        self.forget_writes(PRODUCTION);
        Ok(())
    }

    /// A write that lists a third voter takes effect, but its reply is lost, so the leader does not
    /// know whether the record lists that voter.
    pub(super) fn lose_the_reply_that_lists_a_new_voter(&mut self) -> Result<(), String> {
        self.anchor_outage = Some(3 * OUTAGE);
        self.scale_to_listed(2)?;
        self.begin_outage(Outage::LostReplies);
        let third = self.start(PRODUCTION);
        self.without_pause(|world| {
            world.wait_until("the record lists three voters", |world| {
                let listed = world.anchor().record().and_then(|record| record.listed);
                listed.is_some_and(|listed| listed.ids.len() == 3)
            })?;
            world.run_for(seconds(15))
        })?;
        self.heal();
        self.leave_the_anchor_to(third);
        // The pod's count of the time without a renewal begins anew after the write whose reply it
        // has not got, so the recovery takes longer.
        self.expect_recovery(2 * BOUND)?;
        self.forget_writes(PRODUCTION);
        Ok(())
    }

    /// A deposed leader must not renew the record. It would list itself, and its successor would
    /// not ask for its promises.
    pub(super) fn wake_a_leader_with_an_old_list(&mut self) -> Result<(), String> {
        // A higher zxid in the record would show the old leader that it is outdated. Resetting the
        // zxid imitates a cluster without writes, where only the term of the last commit shows it.
        self.wake_an_old_leader(|record| record.zxid = 0)
    }

    /// The same, after an instance of 0.7 has written the record, and so dropped its newer lines.
    pub(super) fn wake_a_leader_beside_an_earlier_release(&mut self) -> Result<(), String> {
        self.wake_an_old_leader(|record| {
            record.zxid = 0;
            record.commit = Commit::default();
            record.listed = None;
        })
    }

    /// An operator takes the cluster for dead, and only the followers can object.
    pub(super) fn rescue_beside_a_leader_without_the_anchor(&mut self) -> Result<(), String> {
        // This permits the rescue below, whose `true` allows an empty tree.
        self.is_unattended = false;
        self.anchor_outage = Some(3 * OUTAGE);
        self.scale_to_listed(3)?;
        self.begin_outage(Outage::LeaderCutOff);
        let new = self.start(PRODUCTION);
        self.isolate(new);
        self.run_for(seconds(5))?;
        let outcome = self.rescue(new, true)?;
        ensure(outcome == Err(RescueError::Renewed), &format!("the rescue ends with {outcome:?}"))
    }

    /// A voter that is promoted while only the leader lacks the anchor gets listed all the same.
    pub(super) fn survive_as_the_newest_voter(&mut self) -> Result<(), String> {
        self.anchor_outage = Some(3 * OUTAGE);
        self.scale_to_listed(2)?;
        self.begin_outage(Outage::LeaderCutOff);
        self.without_pause(|world| {
            let third = world.start(PRODUCTION);
            world.wait_until("it votes", |world| world.voters(PRODUCTION).contains(&third))?;
            world.run_for(seconds(15))
        })?;
        self.heal();
        self.kill(0);
        self.kill(1);
        self.forget_writes(PRODUCTION);
        self.expect_recovery(BOUND)
    }

    /// Pauses the leader until it has been replaced and is no longer listed, and applies `edit` to
    /// the record. The leader then wakes up alone with the anchor, and must not disturb the others.
    fn wake_an_old_leader(&mut self, edit: fn(&mut Record)) -> Result<(), String> {
        self.scale_to_listed(4)?;
        let old = self.leader(PRODUCTION).ok_or("there is no leader")?;
        let id = self.status(old).ok_or("the leader is down")?.id;
        self.isolate(old);
        self.pause(old, seconds(20));
        self.run_for(seconds(19))?;
        self.leave_the_anchor_to(old);
        let listed = self.anchor().record().and_then(|record| record.listed);
        ensure(listed.is_some_and(|listed| !listed.ids.contains(&id)), "it is still listed")?;
        self.edit_record(edit)?;
        self.without_recovery(|world| world.without_pause(|world| world.run_for(seconds(45))))
    }

    /// The leader still has a long permit when it writes a shorter wait. That wait must cover the
    /// rest of the permit.
    pub(super) fn lose_an_anchor_that_has_become_fast(&mut self) -> Result<(), String> {
        self.anchor_outage = None;
        self.start_with_long_ttl();
        self.scale_to(2)?;
        // The record's wait grows with the latency of the anchor, from the usual 20 s.
        let wait = |world: &mut Self| world.anchor().record().and_then(|record| record.wait);
        self.anchor().latency =
            Latency { read: seconds(3), write: seconds(3), ..Latency::default() };
        self.wait_until("the wait is longer", |world| wait(world) > Some(seconds(30)))?;
        self.anchor().latency = Latency::default();
        self.wait_until("the wait is shorter", |world| wait(world) < Some(seconds(30)))?;
        // The anchor goes down while a pod keeps the lock for as long as it may.
        self.hold_through_outage(BOUND)?;

        self.heal();
        self.wait_until("the wait is as before", |world| wait(world) == Some(seconds(20)))
    }

    /// The anchor is slow only for a new pod, and then becomes slow for all just as more start.
    pub(super) fn join_at_a_slow_anchor(&mut self) -> Result<(), String> {
        self.anchor_outage = None;
        let time = seconds(3);
        self.scale_to(1)?;
        self.without_pause(|world| {
            let new = world.start(PRODUCTION);
            world.anchor().slowness.insert(new, time);
            let joined = world.run_until(BOUND, |world| world.is_ready(new).then_some(()))?;
            joined.ok_or_else(|| "the slow pod has not joined".to_owned())
        })?;
        self.heal();

        // Each case has the size of the cluster, the number of pods that join, and the percentage
        // of the anchor's latency that passes before a call takes effect.
        for (replicas, count, percent_before) in [(1, 1, 0), (1, 1, 50), (1, 5, 100), (3, 5, 0)] {
            self.anchor().latency = Latency::default();
            self.scale_to(replicas)?;
            self.run_for(2 * BOUND)?;
            self.anchor().latency =
                Latency { read: time, write: time, has_jitter: false, percent_before };
            self.without_pause(|world| {
                let leader = world.leader(PRODUCTION).ok_or("there is no leader")?;
                world.join_in_time(count)?;
                world.stop(leader);
                world.run_for(BOUND)
            })?;
        }
        Ok(())
    }

    /// Cuts a voter other than the leader off from all pods, and those from the anchor.
    fn leave_the_anchor_to_a_follower(&mut self) -> Result<usize, String> {
        let leader = self.leader(PRODUCTION);
        let follower = self.voters(PRODUCTION).into_iter().find(|at| Some(*at) != leader);
        let follower = follower.ok_or("there is only one voter")?;
        self.leave_the_anchor_to(follower);
        Ok(follower)
    }

    /// The loser of a tie reaches only the anchor. It keeps running after the winner has removed
    /// it, and later keeps restarting.
    pub(super) fn cut_off_the_loser_at_a_slow_anchor(&mut self) -> Result<(), String> {
        self.scale_to(2)?;
        self.wait_for_confirmation()?;
        self.isolate(0);
        let winner =
            self.wait("the tie is broken", |world| world.sole_voters().into_iter().next())?;
        self.run_for(seconds(3))?;
        // A restarted winner does not keep the loser's address in the record.
        self.crash(winner, Duration::ZERO);
        self.run_for(seconds(5))?;
        let time = Duration::from_millis(2_800);
        self.anchor().latency =
            Latency { read: time, write: time, percent_before: 100, has_jitter: false };
        self.without_recovery(|world| {
            world.without_pause(|world| {
                world.run_for(seconds(70))?;
                for _ in 0..3 {
                    world.crash(1 - winner, Duration::ZERO);
                    world.run_for(seconds(20))?;
                }
                Ok(())
            })
        })
    }

    /// Each stage of the kubelet's back-off, with two and with three old pods.
    pub(super) fn fix_a_crash_loop_with_brief_returns(&mut self) -> Result<(), String> {
        for replicas in [2, 3] {
            for back_off in [10, 20, 40, 80, 160, 300] {
                let result = self.fix_a_crash_loop_at(replicas, seconds(back_off));
                result.map_err(|why| format!("{replicas} pods, back-off {back_off} s: {why}"))?;
            }
        }
        Ok(())
    }

    /// All pods keep crashing as soon as they have renewed the record, and each `back_off` is twice
    /// the previous one. A fixed pod, which they never admit, must serve within 120 s.
    pub(super) fn fix_a_crash_loop_at(
        &mut self,
        replicas: usize,
        mut back_off: Duration,
    ) -> Result<(), String> {
        self.scale_to_listed(replicas)?;
        let old = self.pods_of(PRODUCTION);
        let end = self.cluster.now + seconds(120);
        let fixed = self.start(PRODUCTION);
        self.isolate(fixed);
        loop {
            for &at in &old {
                self.crash(at, back_off);
            }
            let time = back_off.min(end.saturating_sub(self.cluster.now));
            if self.run_until(time, |world| world.is_ready(fixed).then_some(()))?.is_some() {
                break;
            }
            ensure(self.cluster.now < end, "the fixed pod does not serve within 120 s")?;
            self.run_until(seconds(5), |world| world.leader(PRODUCTION))?;
            self.run_for(seconds(1))?;
            back_off = (back_off * 2).min(seconds(300));
        }
        self.forget_writes(PRODUCTION);
        self.heal();
        self.replace(&old);
        self.settle(PRODUCTION).map(drop)
    }
}
