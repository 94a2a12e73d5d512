//! Sequences of faults that chance rarely produces. Each begins without pods. Most only have to
//! pass the checks that run after every step.
//!
//! The check that matters most is that no pod holds the application's lock once the record's wait
//! has passed.

use std::time::Duration;

use super::{BOUND, long_wait, seconds, short_wait};
use crate::{
    base::config::RecoveryWait,
    core::consensus::Commit,
    member::anchor::{Record, State},
    sim::{
        Faults,
        anchored::{Conditions, Deployment, PRODUCTION, ensure},
        builder::CLUSTER,
        runner::Runner as _,
    },
};

impl Deployment {
    /// The reply to the last renewal arrives just within the timeout of 5 s. The permit must count
    /// from the sending of that write, and not from its reply.
    pub(super) fn delay_the_last_reply(&mut self) -> Result<(), String> {
        self.start_with_long_ttl();
        self.settle(PRODUCTION)?;
        self.anchor().write_delay = Duration::from_millis(4_700);
        let before = self.anchor().text();
        self.wait_until("the record is renewed", |world| world.anchor().text() != before)?;
        self.hold_through_outage(BOUND)
    }

    /// A session of 30 s is from before the setting, which limits TTLs to 10 s. The record's wait
    /// must cover it all the same.
    pub(super) fn turn_on_beside_a_long_session(&mut self) -> Result<(), String> {
        self.recover_after = None;
        self.scale_to(1)?;
        self.recover_after = short_wait();
        self.start_with_long_ttl();
        self.settle(PRODUCTION)?;
        // The new pod takes over as the leader, and its option becomes the setting.
        self.stop(0);
        self.wait_for_finite_wait()?;
        self.hold_through_outage(seconds(45))
    }

    /// The leader must need a permit until the record no longer allows a recovery.
    pub(super) fn lose_the_anchor_while_turning_off(&mut self) -> Result<(), String> {
        self.lose_the_anchor_while_changing_to(None)
    }

    /// The old permit must not cover a session with the longer TTL that the new setting allows.
    pub(super) fn lose_the_anchor_while_raising_the_wait(&mut self) -> Result<(), String> {
        self.lose_the_anchor_while_changing_to(long_wait())
    }

    /// The old leader renews the record under its old setting, which is shorter than the permit of
    /// its successor. That successor has release 0.7, and so does not record its commits.
    pub(super) fn wake_a_deposed_leader(&mut self) -> Result<(), String> {
        self.scale_to(1)?;
        self.recover_after = long_wait();
        self.scale_to(3)?;
        ensure(self.leader(PRODUCTION) == Some(0), "the first pod does not lead")?;
        // While pod 0 is paused, the others elect a leader. Then only pod 0 reaches the anchor.
        self.isolate(0);
        self.pause(0, seconds(8));
        self.run_for(seconds(7))?;
        self.anchor().unreachable_from.extend([1, 2]);
        self.edit_record(|record| record.commit = Commit::default())?;
        let before = self.anchor().text();
        self.run_for(seconds(3))?;
        ensure(self.anchor().text() != before, "the deposed leader has not written")?;
        self.hold_through_outage(BOUND)
    }

    /// The leader turns recovery on and dies. Its followers have the entry, but do not know that it
    /// is committed, and wake up only after the record's wait.
    pub(super) fn elect_a_follower_that_has_not_applied_the_setting(
        &mut self,
    ) -> Result<(), String> {
        let round_trip = Duration::from_millis(200);
        *self = Self::unattended(Conditions::apart(round_trip), Faults::none(), self.rng.next());
        self.recover_after = None;
        self.scale_to(2)?;
        self.recover_after = short_wait();
        self.scale_to(3)?;
        let id = self.status(2).ok_or("pod 2 is down")?.id;
        let client = self.cluster.client(self.cluster.machines[2].id).ok_or("pod 2 is down")?;
        self.anchor().unreachable_from.extend([0, 1]);
        let _transfer =
            client.with_identities(crate::base::op::Identities::superuser()).transfer_leader(id);
        self.wait_until("the leader applies the setting", |world| {
            world.status(2).is_some_and(|status| status.recovery.is_some())
        })?;
        // A restart drops the news of the commit, which is on its way.
        for follower in [0, 1] {
            let has_applied = self.status(follower).is_none_or(|status| status.recovery.is_some());
            ensure(!has_applied, "a follower has applied the setting")?;
            self.crash(follower, seconds(45));
        }
        self.wait_for_finite_wait()?;
        self.kill(2);

        // The followers need the anchor to resume, and must lose it before one of them leads.
        self.heal();
        self.wait_until("both have resumed", |world| (0..2).all(|at| world.status(at).is_some()))?;
        self.anchor().is_down = true;
        self.run_for(seconds(10))?;
        self.start(PRODUCTION);
        Ok(())
    }

    /// The founder has written a finite wait, so its cluster must obey that despite the restart.
    pub(super) fn restart_the_founder_without_the_option(&mut self) -> Result<(), String> {
        let founder = self.start(PRODUCTION);
        self.wait_for_state(State::Founding)?;
        self.restart_with(founder, None);
        self.wait_until("it has founded", |world| world.status(founder).is_some())?;
        self.anchor().is_down = true;
        self.run_for(BOUND)
    }

    /// A cluster was cut off for so many foundings that the record no longer lists it, and returns
    /// while the record is marked.
    pub(super) fn return_after_being_forgotten(&mut self) -> Result<(), String> {
        self.scale_to(1)?;
        self.cut_off(0);
        let successor = self.start(PRODUCTION);
        self.expect_recovery(BOUND)?;
        self.replace(&[successor]);
        self.forget_writes(PRODUCTION);
        self.wait_for_mark()?;
        self.edit_record(|record| record.lineages.truncate(1))
    }

    /// The newcomer must obey the record's wait of 70 s, and not its own option. The bound allows
    /// 11 s more for the recovery.
    pub(super) fn start_a_newcomer_with_a_shorter_option(&mut self) -> Result<(), String> {
        self.recover_after = long_wait();
        self.scale_to(1)?;
        self.cut_off(0);
        self.recover_after = short_wait();
        self.start(PRODUCTION);
        self.expect_recovery(seconds(81))?;
        self.forget_writes(PRODUCTION);
        Ok(())
    }

    /// After an outage, a newcomer that cannot hear the cluster reaches the anchor first.
    /// `without_recovery` then reconnects the leader, and checks that its cluster was not replaced.
    pub(super) fn reconnect_the_leader_last(&mut self) -> Result<(), String> {
        self.scale_to(1)?;
        self.without_recovery(|world| {
            world.cut_off(0);
            world.start(PRODUCTION);
            world.run_for(seconds(3))?;
            world.anchor().is_down = true;
            world.run_for(BOUND)?;
            // An outage must set the newcomer's count of the time without a renewal back by 15 s,
            // so that it has not marked the record yet when the leader returns.
            world.anchor().is_down = false;
            world.run_for(seconds(14))
        })
    }

    /// The anchor fails right after the mark, and returns later for the survivor with all writes.
    pub(super) fn reconnect_the_best_survivor_last(&mut self) -> Result<(), String> {
        let best = self.leave_unequal_survivors()?;
        self.anchor().unreachable_from.insert(best);
        self.wait_for_mark()?;
        self.anchor().is_down = true;
        self.run_for(BOUND)?;
        self.anchor().is_down = false;
        self.run_for(seconds(4))
    }

    /// The other survivor waits for the better one only for a while, and then founds with its own
    /// data.
    pub(super) fn take_the_anchor_from_the_best_survivor(&mut self) -> Result<(), String> {
        let best = self.leave_unequal_survivors()?;
        self.anchor().unreachable_from.insert(best);
        self.forget_writes(PRODUCTION);
        self.expect_recovery(2 * BOUND)?;
        self.heal();
        self.check_origin("survivor")
    }

    /// The empty pods must not found while they hear a survivor, so no write is lost.
    pub(super) fn take_the_anchor_from_the_only_survivor(&mut self) -> Result<(), String> {
        let (survivor, others) = self.leader_of_three()?;
        self.anchor().unreachable_from.insert(survivor);
        self.replace(&others);
        self.run_for(2 * BOUND)
    }

    /// The survivor may not start its node, but still keeps the newcomer from founding.
    pub(super) fn restart_the_only_survivor_without_the_anchor(&mut self) -> Result<(), String> {
        self.scale_to(1)?;
        self.anchor().unreachable_from.insert(0);
        self.crash(0, Duration::ZERO);
        self.start(PRODUCTION);
        self.run_for(2 * BOUND)
    }

    /// A survivor recovers, but no empty tree starts until the option is removed.
    pub(super) fn recover_under_never_found(&mut self) -> Result<(), String> {
        self.scale_to(2)?;
        let pod = self.start(PRODUCTION);
        self.cluster.machines[pod].settings_mut().never_found = true;
        self.settle(PRODUCTION)?;
        self.kill(0);
        self.kill(1);
        self.forget_writes(PRODUCTION);
        self.expect_recovery(BOUND)?;
        self.check_origin("survivor")?;

        self.kill(pod);
        let pod = self.start(PRODUCTION);
        self.cluster.machines[pod].settings_mut().never_found = true;
        self.run_for(2 * BOUND)?;
        ensure(self.waiting(pod).contains("`never_found`"), "it does not name the option")?;
        self.kill_every_pod()
    }

    /// The last pod closes the record while a session is still open. The record's wait must be the
    /// TTL of that session, which is limited to 10 s.
    pub(super) fn close_beside_an_open_session(&mut self) -> Result<(), String> {
        self.start_with_long_ttl();
        self.settle(PRODUCTION)?;
        // The restart leaves the first session open.
        self.crash(0, Duration::ZERO);
        self.wait_until("it is back", |world| world.is_ready(0))?;
        // The pod gets only 6 s for its stop, so it closes the record before that session expires.
        self.pods.get_mut(&0).expect("it runs").patience =
            crate::member::anchor::Patience::exactly(seconds(6));
        self.stop_all(PRODUCTION)?;
        let record = self.anchor().record().map(|record| (record.state, record.wait));
        ensure(record == Some((State::Closed, Some(seconds(10)))), "it has not closed for 10 s")?;
        self.start(PRODUCTION);
        self.expect_recovery(seconds(15))
    }

    /// The leader has lost one of its two followers. It answers probes and reaches the anchor, but
    /// cannot commit without its own disk, and so must not renew the record.
    pub(super) fn hang_the_disk_of_the_leader(&mut self) -> Result<(), String> {
        let (leader, followers) = self.leader_of_three()?;
        self.kill(followers[0]);
        // Each sync takes 70 s, until the second call repairs the disk.
        self.cluster.machines[leader].disk.slow_down(Duration::ZERO, seconds(70));
        self.expect_recovery(2 * BOUND)?;
        self.cluster.machines[leader].disk.slow_down(Duration::ZERO, Duration::ZERO);
        Ok(())
    }

    /// Replies that take 4 s are within the timeout of a call, and must interrupt nothing.
    pub(super) fn slow_down_the_anchor(&mut self) -> Result<(), String> {
        self.scale_to(3)?;
        self.anchor().write_delay = seconds(4);
        let is_kept = self.with_lock_kept(|world| world.run_for(BOUND))?;
        ensure(is_kept, "a slow anchor has interrupted the holder")
    }

    /// Changes the setting, and takes the anchor away before the record can follow. A session is
    /// then opened, with the TTL that the new setting allows.
    fn lose_the_anchor_while_changing_to(
        &mut self,
        option: Option<RecoveryWait>,
    ) -> Result<(), String> {
        self.scale_to(1)?;
        let before = self.status(0).and_then(|status| status.recovery);
        self.recover_after = option;
        let pod = self.start_with_long_ttl();
        let application = self.pods[&pod].application.clone();
        // The application opens its session only once the anchor is down.
        application.borrow_mut().is_idle = true;
        application.borrow_mut().keeps_lock = true;
        self.settle(PRODUCTION)?;
        self.stop(0);
        self.wait_until("the setting changes", |world| {
            world.status(pod).is_some_and(|status| status.recovery != before)
        })?;
        self.anchor().is_down = true;
        application.borrow_mut().is_idle = false;
        self.run_for(BOUND)?;
        application.borrow_mut().keeps_lock = false;
        Ok(())
    }

    /// Leaves a survivor with every write, which it returns, and one that lacks some.
    fn leave_unequal_survivors(&mut self) -> Result<usize, String> {
        self.scale_to(4)?;
        let mut voters = self.voters(PRODUCTION);
        let behind = (0..4).find(|at| !voters.contains(at)).expect("there are three voters");
        self.isolate(behind);
        // The grants of the lock are writes that the isolated pod misses.
        self.wait_for_grants()?;
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        voters.retain(|at| *at != leader);
        self.replace(&voters);
        // Until the leader has stepped down, it would bring the other survivor up to date.
        self.run_for(seconds(3))?;
        self.heal();
        Ok(leader)
    }

    /// Changes the record without renewing it.
    pub(in crate::sim::anchored) fn edit_record(
        &mut self,
        edit: impl FnOnce(&mut Record),
    ) -> Result<(), String> {
        let mut record = self.anchor().record().ok_or("there is no record")?;
        edit(&mut record);
        let now = self.cluster.now;
        self.anchor().set(Some(record.to_text(CLUSTER)), now);
        Ok(())
    }

    /// Starts a pod that asks for a TTL of 30 s, the longest that a cluster with an anchor grants.
    pub(in crate::sim::anchored) fn start_with_long_ttl(&mut self) -> usize {
        let pod = self.start(PRODUCTION);
        self.pods[&pod].application.borrow_mut().ttl = seconds(30);
        pod
    }

    /// Takes the anchor down for `time`, while a pod keeps the lock for as long as it may.
    pub(in crate::sim::anchored) fn hold_through_outage(
        &mut self,
        time: Duration,
    ) -> Result<(), String> {
        self.anchor().is_down = true;
        self.with_lock_kept(|world| world.run_for(time)).map(drop)
    }

    /// Waits until an instance has marked the record, and so begun a recovery.
    pub(in crate::sim::anchored) fn wait_for_mark(&mut self) -> Result<(), String> {
        self.wait_for_state(State::Rescuing { allows_empty: true })
    }

    /// Waits until the record has a wait, and so allows a recovery.
    fn wait_for_finite_wait(&mut self) -> Result<(), String> {
        self.wait_until("the record has a finite wait", |world| {
            world.anchor().record().is_some_and(|record| record.wait.is_some())
        })
    }
}
