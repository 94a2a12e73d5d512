//! Deployments whose anchor is away or slow (docs/design/anchor.md, "Tests").
//!
//! This file has the kinds of outage. `events.rs` has the ordinary events with their bounds,
//! `traps.rs` a sequence for each rule, and `latencies.rs` the slow anchors.
//!
//! Here `recover_after` is 20 s, and the *option* `outlast_anchor_outage` 60 s. Pods that the
//! record does not list therefore have a *longer wait* of 90 s: the option, 10 s for the longest
//! TTL, and a margin of 20 s.

mod events;
mod latencies;
#[cfg(test)]
mod tests;
mod traps;

use std::time::Duration;

use super::{
    Conditions, Deployment, PRODUCTION, application::Pauses, ensure, recovery::seconds,
    scenarios::Script,
};
use crate::sim::{Faults, runner::Runner as _};

macro_rules! scripts {
    ($($name:ident)*) => { &[$((stringify!($name), Deployment::$name)),*] };
}

/// Simulates instances that outlast an outage of their anchor.
///
/// The first seeds each play one trap, and the next ones one event with two, three or five
/// replicas. From seed 45 on, they try each of 400 latencies of the anchor.
///
/// # Errors
///
/// Returns the guarantee that was violated, and the state of each instance.
pub fn run_outages(seed: u64) -> Result<(), String> {
    let position = usize::try_from(seed).unwrap_or(usize::MAX);
    if let Some(trap) = TRAPS.get(position) {
        return Deployment::outlasting(Conditions::IDEAL, Faults::none(), seed).play(*trap);
    }
    let position = position - TRAPS.len();
    if let Some(&replicas) = REPLICAS.get(position / EVENTS.len()) {
        return run_event(EVENTS[position % EVENTS.len()], replicas, seed);
    }
    let cases = latencies::cases();
    latencies::run(cases[(position - EVENTS.len() * REPLICAS.len()) % cases.len()], seed)
}

/// Plays one event on a healthy cluster of `replicas` pods.
fn run_event(event: Script, replicas: usize, seed: u64) -> Result<(), String> {
    let mut world = Deployment::outlasting(Conditions::IDEAL, Faults::none(), seed);
    world.scale_to_listed(replicas)?;
    // The event may come at any point between two renewals.
    world.run_for_up_to(seconds(4))?;
    world.play(event).map_err(|why| format!("{replicas} replicas, {why}"))
}

/// A way in which the anchor fails.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outage {
    /// Half of the calls fail, and the others hang.
    Down,
    /// No call takes effect or gets a reply.
    Hanging,
    /// Reads succeed, and writes fail.
    ReadOnly,
    /// Writes take effect, but their replies never arrive in time.
    LostReplies,
    /// Reads return an old record, so that every write seems to lose a race.
    Stale,
    /// Only the leader cannot reach it.
    LeaderCutOff,
    /// Only instances that start later can reach it.
    MembersCutOff,
}

impl Outage {
    pub(super) const ALL: [Self; 7] = [
        Self::Down,
        Self::Hanging,
        Self::ReadOnly,
        Self::LostReplies,
        Self::Stale,
        Self::LeaderCutOff,
        Self::MembersCutOff,
    ];
}

impl Deployment {
    /// Returns a deployment whose pods outlast an outage of `OUTAGE`, and keep writing.
    fn outlasting(conditions: Conditions, faults: Faults, seed: u64) -> Self {
        Self {
            anchor_outage: Some(OUTAGE),
            keeps_writing: true,
            ..Self::unattended(conditions, faults, seed)
        }
    }

    /// Scales to `replicas`, and waits for the next renewal, from which the record lists the
    /// present voters. Renewals are 2 s apart.
    fn scale_to_listed(&mut self, replicas: usize) -> Result<(), String> {
        self.scale_to(replicas)?;
        self.run_for(seconds(3))
    }

    pub(super) fn begin_outage(&mut self, outage: Outage) {
        let now = self.cluster.now;
        let leader = self.leader(PRODUCTION);
        let pods = self.pods_of(PRODUCTION);
        let anchor = self.anchor();
        match outage {
            Outage::Down => anchor.is_down = true,
            Outage::Hanging => anchor.hangs = true,
            Outage::ReadOnly => anchor.refuses_writes = true,
            Outage::LostReplies => anchor.write_delay = seconds(3_600),
            Outage::Stale => anchor.stale_since = Some(now),
            Outage::LeaderCutOff => anchor.unreachable_from.extend(leader),
            Outage::MembersCutOff => anchor.unreachable_from.extend(pods),
        }
    }

    /// Runs `steps`, and checks that the cluster has kept acknowledging writes meanwhile.
    fn without_pause(
        &mut self,
        steps: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        self.with_pauses_up_to(PAUSE_MAX, steps)
    }

    /// Runs `steps`, and checks that the cluster has acknowledged a write at least every `bound`.
    pub(super) fn with_pauses_up_to(
        &mut self,
        bound: Duration,
        steps: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let observed = self.environments[PRODUCTION].observed.clone();
        observed.borrow_mut().pauses = Pauses::default();
        steps(self)?;
        let longest = observed.borrow().pauses.longest;
        ensure(longest <= bound, &format!("the cluster has paused for {longest:?}, over {bound:?}"))
    }

    /// Cuts `pod` off from all other pods, and those from the anchor.
    pub(super) fn leave_the_anchor_to(&mut self, pod: usize) {
        self.isolate(pod);
        self.begin_outage(Outage::MembersCutOff);
        self.anchor().unreachable_from.remove(&pod);
    }
}

const TRAPS: &[Script] = scripts! {
    leave_the_anchor_to_a_learner
    leave_the_anchor_to_the_followers
    leave_the_anchor_to_one_voter
    demote_the_voter_that_has_the_anchor
    outlast_the_longer_wait
    promise_after_a_mark
    lose_the_reply_that_lists_a_new_voter
    wake_a_leader_with_an_old_list
    wake_a_leader_beside_an_earlier_release
    rescue_beside_a_leader_without_the_anchor
    survive_as_the_newest_voter
    lose_an_anchor_that_has_become_fast
    join_at_a_slow_anchor
    cut_off_the_loser_at_a_slow_anchor
    fix_a_crash_loop_with_brief_returns
};
const EVENTS: &[Script] = scripts! {
    outlast_each_kind_of_outage
    have_too_long_an_outage
    lose_a_voter_in_an_outage
    kill_one_voter
    kill_most_voters
    kill_the_only_replica
    kill_all_voters_and_wait
    kill_all_voters_and_rescue
    stop_and_start
    change_the_outage_in_updates
};
/// The sizes of the clusters on which each event is played.
const REPLICAS: [usize; 3] = [2, 3, 5];
/// The option `outlast_anchor_outage` of the pods.
pub(super) const OUTAGE: Duration = seconds(60);
/// The longest time without an acknowledged write that counts as no pause. It allows for the
/// interval between the writes plus an orderly change of the leader.
pub(super) const PAUSE_MAX: Duration = seconds(1);
