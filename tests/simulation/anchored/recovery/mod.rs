//! Deployments with `recover_after`, which never get a rescue (docs/design/anchor.md, "Tests").
//!
//! `events.rs` has the ordinary events, each with the time in which work must resume. `traps.rs`
//! has the sequences that break a guarantee if one rule is missing.
//!
//! In these files, the *option* is an instance's own `recover_after`, and the *setting* is the
//! replicated one that its cluster obeys. Unless a script changes it, the option is 20 s. A TTL is
//! at most half of the wait, and so 10 s.

mod events;
#[cfg(test)]
mod tests;
mod traps;

use std::time::Duration;

use super::{Conditions, Deployment, PRODUCTION, ensure, scenarios::Script};
use crate::{
    base::{config::RecoveryWait, id::Lineage},
    sim::{Faults, runner::Runner as _},
};

macro_rules! scripts {
    ($($name:ident)*) => { &[$((stringify!($name), Deployment::$name)),*] };
}

/// Simulates instances that recover without an operator.
///
/// The first seeds each play one trap. The others play one event with one, two,
/// three or five replicas, and check its bound.
///
/// # Errors
///
/// Returns the guarantee that was violated, and the state of each instance.
pub fn run_recovery(seed: u64) -> Result<(), String> {
    let position = usize::try_from(seed).unwrap_or(usize::MAX);
    if let Some(trap) = TRAPS.get(position) {
        return Deployment::unattended(Conditions::IDEAL, Faults::none(), seed).play(*trap);
    }
    // Successive seeds go through all events, and then through them again with the next size.
    let position = position - TRAPS.len();
    let round = position / EVENTS.len();
    run_event(EVENTS[position % EVENTS.len()], REPLICAS[round % REPLICAS.len()], seed)
}

/// Plays one event on a healthy cluster of `replicas` pods.
fn run_event(event: Script, replicas: usize, seed: u64) -> Result<(), String> {
    let mut world = Deployment::unattended(Conditions::IDEAL, Faults::none(), seed);
    world.scale_to(replicas)?;
    // The event may come at any point between two renewals.
    world.run_for_up_to(seconds(4))?;
    world.play(event).map_err(|why| format!("{replicas} replicas, {why}"))
}

impl Deployment {
    /// Returns a deployment whose pods have the short `recover_after`, and must need no rescue.
    pub(super) fn unattended(conditions: Conditions, faults: Faults, seed: u64) -> Self {
        Self {
            recover_after: short_wait(),
            checks_answers: true,
            is_unattended: true,
            ..Self::new(conditions, faults, seed)
        }
    }

    /// Returns the cluster that the record names.
    pub(super) fn lineage(&mut self) -> Option<Lineage> {
        self.anchor().record()?.lineage()
    }

    /// Kills these pods, and starts as many.
    pub(super) fn replace(&mut self, pods: &[usize]) {
        for &at in pods {
            self.kill(at);
            self.start(PRODUCTION);
        }
    }

    /// Scales to three, and returns the leader, which has every write, and the other pods.
    pub(super) fn leader_of_three(&mut self) -> Result<(usize, Vec<usize>), String> {
        self.scale_to(3)?;
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        let mut followers = self.pods_of(PRODUCTION);
        followers.retain(|at| *at != leader);
        Ok((leader, followers))
    }

    /// Cuts a pod off from the other pods and from the anchor.
    pub(super) fn cut_off(&mut self, at: usize) {
        self.isolate(at);
        self.anchor().unreachable_from.insert(at);
    }

    pub(super) fn pause(&mut self, at: usize, time: Duration) {
        self.cluster.suspend(self.cluster.machines[at].id, time);
    }

    /// Restarts the process of a pod with another option.
    fn restart_with(&mut self, at: usize, option: Option<RecoveryWait>) {
        self.crash(at, Duration::ZERO);
        self.cluster.machines[at].settings_mut().recover_after = option;
    }

    /// Checks that another cluster than the present one grants the lock within `bound`.
    pub(super) fn expect_recovery(&mut self, bound: Duration) -> Result<(), String> {
        let zxid = self.anchor().record().ok_or("there is no record")?.zxid;
        // Only a founding makes zxids jump this far.
        self.expect_token_above(zxid + crate::core::namespace::RESTORE_JUMP, bound)
    }

    /// Checks that the lock is granted again within `bound`.
    pub(super) fn expect_grant(&mut self, bound: Duration) -> Result<(), String> {
        // A grant from before the fault may still be on its way, and must not count.
        self.run_for(seconds(1))?;
        self.expect_token_above(self.newest_token(), bound - seconds(1))
    }

    /// Checks that the lock is granted with a token above `token` within `bound`.
    pub(super) fn expect_token_above(&mut self, token: u64, bound: Duration) -> Result<(), String> {
        let granted =
            self.run_until(bound, |world| (world.newest_token() > token).then_some(()))?;
        granted.ok_or_else(|| format!("the work has not resumed within {bound:?}"))
    }

    /// Returns the highest token of the lock in production, or 0.
    pub(super) fn newest_token(&self) -> u64 {
        let observed = self.environments[PRODUCTION].observed.borrow();
        observed.holders.newest_token().map_or(0, |token| token.as_u64())
    }

    /// Runs `steps`, ends their faults, and checks that the same cluster is then healthy.
    pub(super) fn without_recovery(
        &mut self,
        steps: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let lineage = self.lineage();
        steps(self)?;
        self.heal();
        ensure(Some(self.settle(PRODUCTION)?) == lineage, "a living cluster was replaced")
    }

    /// Waits until a pod holds the lock, makes it keep the lock during `steps`, and returns whether
    /// it still has the same token then.
    pub(super) fn with_lock_kept(
        &mut self,
        steps: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<bool, String> {
        let holder = self.wait("a pod has the lock", |world| {
            world.pods_of(PRODUCTION).into_iter().find(|at| world.claim(*at).is_some())
        })?;
        let application = self.pods[&holder].application.clone();
        application.borrow_mut().keeps_lock = true;
        let token = self.newest_token();
        steps(self)?;
        application.borrow_mut().keeps_lock = false;
        Ok(application.borrow().claim().is_some() && self.newest_token() == token)
    }
}

/// Returns the shortest `recover_after`.
pub(super) fn short_wait() -> Option<RecoveryWait> {
    RecoveryWait::new(seconds(20))
}

/// Returns a `recover_after` that allows the longest TTL, 30 s, and is far above the short one.
pub(super) fn long_wait() -> Option<RecoveryWait> {
    RecoveryWait::new(seconds(70))
}

pub(super) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const EVENTS: &[Script] = scripts! {
    kill_one_voter
    kill_most_voters
    kill_every_pod
    kill_the_founder_too
    cut_off_most_voters
    pause_most_voters
    take_the_anchor_from_the_leader
    leave_the_anchor_to_a_newcomer
    have_a_short_outage
    have_a_long_outage
    refuse_writes
    delete_the_record_and_then_kill
    change_the_option_in_updates
    stop_on_short_notice
    fix_a_crash_loop
    clone_the_environment
};
const TRAPS: &[Script] = scripts! {
    delay_the_last_reply
    turn_on_beside_a_long_session
    lose_the_anchor_while_turning_off
    lose_the_anchor_while_raising_the_wait
    wake_a_deposed_leader
    elect_a_follower_that_has_not_applied_the_setting
    restart_the_founder_without_the_option
    return_after_being_forgotten
    start_a_newcomer_with_a_shorter_option
    reconnect_the_leader_last
    reconnect_the_best_survivor_last
    take_the_anchor_from_the_best_survivor
    take_the_anchor_from_the_only_survivor
    restart_the_only_survivor_without_the_anchor
    recover_under_never_found
    close_beside_an_open_session
    hang_the_disk_of_the_leader
    slow_down_the_anchor
};
/// The sizes of the clusters on which each event is played.
const REPLICAS: [usize; 4] = [1, 2, 3, 5];
/// The time in which work resumes after any kill, with a `recover_after` of 20 s
/// (docs/design/anchor.md, "The time of a recovery").
pub(super) const BOUND: Duration = seconds(30);
