//! The ordinary events in the life of a deployment with automatic recovery. Each begins with a
//! healthy cluster of any size, and checks the time in which work resumes. The caller checks that
//! no write is lost, unless the event allows that.

use super::{BOUND, long_wait, seconds, short_wait};
use crate::{
    base::config::RecoveryWait,
    core::node::Waiting,
    member::anchor::{State, VOTERS},
    sim::{
        anchored::{Deployment, PRODUCTION, STAGING, ensure},
        runner::Runner as _,
    },
};

impl Deployment {
    /// The cluster goes on without a recovery. The 15 s cover the TTL of a lock that the voter
    /// held.
    pub(in crate::sim::anchored) fn kill_one_voter(&mut self) -> Result<(), String> {
        self.scale_to_at_least(2)?;
        let voters = self.voters(PRODUCTION);
        let voter = self.any_of(&voters);
        self.replace(&[voter]);
        self.without_recovery(|world| world.expect_grant(seconds(15)))
    }

    /// A recovery keeps the survivor's tree.
    pub(in crate::sim::anchored) fn kill_most_voters(&mut self) -> Result<(), String> {
        self.scale_to_at_least(VOTERS)?;
        let lost = self.majority();
        self.replace(&lost);
        self.forget_writes(PRODUCTION);
        self.expect_recovery(BOUND)?;
        self.check_origin("survivor")
    }

    /// A recovery starts an empty tree.
    pub(in crate::sim::anchored) fn kill_every_pod(&mut self) -> Result<(), String> {
        self.replace(&self.pods_of(PRODUCTION));
        self.forget_writes(PRODUCTION);
        self.expect_recovery(BOUND)?;
        self.check_origin("empty")
    }

    /// The pods die again after one has won the founding, and before its cluster runs.
    pub(super) fn kill_the_founder_too(&mut self) -> Result<(), String> {
        self.replace(&self.pods_of(PRODUCTION));
        self.wait_for_state(State::Founding)?;
        self.kill_every_pod()
    }

    /// A quorum keeps running, but reaches neither the anchor nor the other pods.
    pub(in crate::sim::anchored) fn cut_off_most_voters(&mut self) -> Result<(), String> {
        let lost = self.majority();
        self.start(PRODUCTION);
        for other in self.pods_of(PRODUCTION) {
            for &at in &lost {
                if !lost.contains(&other) {
                    self.cluster.cut(self.cluster.machines[at].id, self.cluster.machines[other].id);
                }
            }
        }
        self.anchor().unreachable_from.extend(lost);
        self.expect_recovery(BOUND)?;
        self.forget_writes(PRODUCTION);
        // The old quorum runs on beside its successor, and must not serve.
        self.run_for(seconds(10))
    }

    /// A quorum wakes up after it was replaced, and cannot learn that from the anchor.
    pub(super) fn pause_most_voters(&mut self) -> Result<(), String> {
        for at in self.majority() {
            // The pause outlasts the recovery.
            self.pause(at, seconds(35));
            self.anchor().unreachable_from.insert(at);
        }
        self.start(PRODUCTION);
        self.forget_writes(PRODUCTION);
        self.expect_recovery(BOUND)?;
        self.run_for(seconds(20))
    }

    /// The leader hands over before its permit ends, so the lock stays held.
    pub(super) fn take_the_anchor_from_the_leader(&mut self) -> Result<(), String> {
        self.scale_to_at_least(2)?;
        let is_kept = self.with_lock_kept(|world| {
            let leader = world.leader(PRODUCTION).ok_or("there is no leader")?;
            world.anchor().unreachable_from.insert(leader);
            world.run_for(BOUND)
        })?;
        ensure(is_kept, "the handover has interrupted the holder")
    }

    /// A new pod that hears the leader must not replace the cluster, although nothing renews the
    /// record.
    pub(super) fn leave_the_anchor_to_a_newcomer(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            let old = world.pods_of(PRODUCTION);
            world.anchor().unreachable_from.extend(old);
            world.start(PRODUCTION);
            world.run_for(seconds(50))
        })
    }

    /// An outage that is shorter than the permit interrupts nothing. The permit lasts 10 s: the
    /// wait of 20 s less the longest TTL, which is half of that wait.
    pub(super) fn have_a_short_outage(&mut self) -> Result<(), String> {
        // A call that hangs can delay the next renewal by 5 s, which a shorter TTL would notice.
        for at in self.pods_of(PRODUCTION) {
            self.pods[&at].application.borrow_mut().ttl = seconds(10);
            self.crash(at, seconds(0));
        }
        self.settle(PRODUCTION)?;
        let is_kept = self.with_lock_kept(|world| {
            world.anchor().is_down = true;
            world.run_for(seconds(7))?;
            world.heal();
            world.run_for(seconds(15))
        })?;
        ensure(is_kept, "the outage has interrupted the holder")
    }

    /// The cluster pauses for as long as its anchor is down, and is not replaced afterwards.
    pub(super) fn have_a_long_outage(&mut self) -> Result<(), String> {
        self.anchor().is_down = true;
        self.without_recovery(Self::pause_and_resume)
    }

    /// The same for an anchor that can still be read.
    pub(super) fn refuse_writes(&mut self) -> Result<(), String> {
        self.anchor().refuses_writes = true;
        self.without_recovery(Self::pause_and_resume)
    }

    /// A member writes the deleted record again. That record must allow a recovery, as the old one
    /// did.
    pub(super) fn delete_the_record_and_then_kill(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            world.delete_the_record()?;
            world.run_for(seconds(6))
        })?;
        self.kill_every_pod()
    }

    /// Rolling updates raise, remove and restore the option.
    pub(super) fn change_the_option_in_updates(&mut self) -> Result<(), String> {
        for option in [long_wait(), None, short_wait()] {
            self.recover_after = option;
            self.without_recovery(Self::update_with_surge)?;
            let wait = option.and_then(RecoveryWait::finite);
            // The record's wait may be longer, because it must also cover extended permits and the
            // TTLs of older sessions.
            self.wait_until("the setting and the record follow the option", |world| {
                let status = world.leader(PRODUCTION).and_then(|leader| world.status(leader));
                let recorded = world.anchor().record().and_then(|record| record.wait);
                status.is_some_and(|status| status.recovery.map(|setting| setting.wait) == option)
                    && recorded.is_some() == wait.is_some()
                    && recorded >= wait
            })?;
            if option != short_wait() {
                // With the long wait, or without any, an outage of 25 s must not pause the cluster.
                self.run_for(seconds(1))?;
                self.anchor().is_down = true;
                self.run_for(seconds(25))?;
                self.expect_grant(seconds(5))?;
                self.heal();
            }
        }
        Ok(())
    }

    /// The last pod is killed while it waits for a successor, as on a spot machine.
    pub(super) fn stop_on_short_notice(&mut self) -> Result<(), String> {
        for at in self.pods_of(PRODUCTION) {
            self.stop(at);
        }
        self.run_for(seconds(15))?;
        self.kill_every_pod()
    }

    /// All pods crash again and again, until an update brings one that works.
    pub(super) fn fix_a_crash_loop(&mut self) -> Result<(), String> {
        for _ in 0..3 {
            for at in self.pods_of(PRODUCTION) {
                let down = self.rng.between(seconds(5), seconds(12));
                self.crash(at, down);
            }
            self.run_for(seconds(10))?;
        }
        // The old pods stay in their backoff until the new one is ready.
        let old = self.pods_of(PRODUCTION);
        for &at in &old {
            self.crash(at, seconds(300));
        }
        self.start(PRODUCTION);
        self.forget_writes(PRODUCTION);
        self.expect_recovery(BOUND)?;
        self.replace(&old);
        Ok(())
    }

    /// Staging gets a copy of the record. Staging waits while it hears production, and otherwise
    /// starts with an empty tree. Production is undisturbed in both cases.
    pub(super) fn clone_the_environment(&mut self) -> Result<(), String> {
        let is_kept = self.with_lock_kept(|world| {
            let copy = world.anchor().text();
            world.environments[STAGING].anchor.set(copy, world.cluster.now);
            let pod = world.start(STAGING);
            world.run_for(BOUND)?;
            ensure(world.waiting(pod).contains("copied"), "staging does not name the cause")?;
            world.isolate(pod);
            world.wait_until("staging has founded", |world| world.status(pod).is_some())?;
            world.heal();
            world.settle(STAGING)?;
            // One generation means that the cluster continues no predecessor's data.
            let record = world.environments[STAGING].anchor.record();
            ensure(record.is_some_and(|record| record.generations == 1), "staging has the data")
        })?;
        ensure(is_kept, "the copy has interrupted the holder in production")
    }

    /// Checks that each pod names the outage, and that the work resumes after it.
    pub(in crate::sim::anchored) fn pause_and_resume(&mut self) -> Result<(), String> {
        self.run_for(BOUND)?;
        self.run_for_up_to(seconds(20))?;
        let named = self.run_until(seconds(5), |world| {
            let mut causes = world.pods.keys().map(|at| world.status(*at)?.waiting);
            causes.all(|cause| cause == Some(Waiting::Anchor)).then_some(())
        })?;
        named.ok_or("a member does not name the anchor")?;
        self.heal();
        self.expect_grant(seconds(10))
    }

    /// Returns a random smallest majority of the voters.
    fn majority(&mut self) -> Vec<usize> {
        let mut voters = self.voters(PRODUCTION);
        if voters.len() == VOTERS {
            voters.swap_remove(self.rng.below(VOTERS as u64) as usize);
        }
        voters
    }
}
