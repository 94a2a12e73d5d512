//! Deployments whose anchor is away or slow (docs/design/outage.md, "Tests").
//!
//! This file has the kinds of outage and the random runs. `events.rs` has the ordinary events with
//! their bounds, `traps.rs` a sequence for each rule, and `latencies.rs` the slow anchors.
//!
//! With the option `outlast_anchor_outage`, the record has two waits. The voters that it *lists*
//! may *mark* it, and so begin a recovery, after `recover_after`. All other instances must wait
//! longer. While the anchor is away, the *promises* of all listed voters not to mark it extend the
//! leader's *permit* to serve. Here `recover_after` is 20 s and the option 60 s. The longer wait is
//! 90 s: the option, 10 s for the longest TTL, and a margin of 20 s.
//!
//! A *pod* is one simulated instance. A *script* is a named sequence of steps, after which `play`
//! ends all faults and checks that the cluster is healthy. A *trap* is a script that breaks a
//! guarantee if one rule is missing, and a *storm* is a random mix of faults. Probabilities are in
//! parts per million, such as `fault_ppm`, that of a fault in each call to the anchor.

mod events;
mod latencies;
#[cfg(test)]
mod tests;
mod traps;

use std::time::Duration;

use super::{
    Conditions, Deployment, PRODUCTION,
    application::Pauses,
    ensure,
    recovery::{long_wait, seconds, short_wait},
    register::Latency,
    scenarios::{Script, background_faults},
};
use crate::sim::{Faults, runner::Runner as _};

macro_rules! scripts {
    ($($name:ident)*) => { &[$((stringify!($name), Deployment::$name)),*] };
}

/// Simulates instances that outlast an outage of their anchor.
///
/// The first seeds each play one trap, and the next ones one event with two, three or five
/// replicas. From seed 43 on, they try each latency of the anchor. From seed 443 on, they mix
/// outages with all other faults, on any network.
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
    if let Some(case) = latencies::cases().get(position - EVENTS.len() * REPLICAS.len()) {
        return latencies::run(*case, seed);
    }

    // A fifth of the storms have the longest supported round trips and commits.
    let conditions = if seed % 5 == 0 { Conditions::FARTHEST } else { Conditions::draw(seed) };
    let mut world = Deployment::outlasting(conditions, background_faults(), seed);
    // The steady writes only serve to measure pauses, which a storm does not check.
    world.keeps_writing = false;
    world.anchor().fault_ppm = [0, 10_000, 40_000][world.rng.below(3) as usize];
    let replicas = [2, 2, 3, 3, 4][world.rng.below(5) as usize];
    world.scale_to(replicas).map_err(|why| format!("{why}, {}", world.describe()))?;
    world.play(("storm", Deployment::storm_of_outages))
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
enum Outage {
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
    const ALL: [Self; 7] = [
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

    fn begin_outage(&mut self, outage: Outage) {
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
        let observed = self.environments[PRODUCTION].observed.clone();
        observed.borrow_mut().pauses = Pauses::default();
        steps(self)?;
        let longest = observed.borrow().pauses.longest;
        ensure(longest <= PAUSE_MAX, &format!("the cluster has paused for {longest:?}"))
    }

    /// Mixes outages and slow anchors with losses of voters, and with new pods that reach the
    /// anchor but not the cluster. In some storms, the options of new pods vary too.
    fn storm_of_outages(&mut self) -> Result<(), String> {
        let lineage = self.lineage();
        let mixes_options = self.rng.chance(300_000);
        for _ in 0..6 + self.rng.below(10) {
            if mixes_options {
                let outages = [None, Some(seconds(5)), Some(OUTAGE)];
                self.anchor_outage = outages[self.rng.below(3) as usize];
                let is_long = self.rng.chance(200_000);
                self.recover_after = if is_long { long_wait() } else { short_wait() };
            }
            self.strike();
            let longest = if self.rng.chance(400_000) { 45 } else { 4 };
            self.run_for_up_to(seconds(longest))?;
        }

        self.heal();
        // The storm may have left no pod.
        self.start(PRODUCTION);
        // An anchor that keeps failing can cause further recoveries.
        self.anchor().fault_ppm = 0;
        self.wait_until("the storm is over", |world| {
            let is_paused =
                |at: &usize| world.cluster.machines[*at].paused_until > world.cluster.now;
            !world.pods.keys().any(is_paused) && world.is_healthy(PRODUCTION)
        })?;
        // A recovery may lose acknowledged writes.
        if self.lineage() != lineage {
            self.forget_writes(PRODUCTION);
        }
        Ok(())
    }

    /// Begins or ends one random fault.
    fn strike(&mut self) {
        let pods = self.pods_of(PRODUCTION);
        if pods.is_empty() {
            self.start(PRODUCTION);
            return;
        }
        let pod = self.any_of(&pods);
        match self.rng.below(14) {
            0..=3 => {
                let outage = Outage::ALL[self.rng.below(Outage::ALL.len() as u64) as usize];
                self.begin_outage(outage);
            }
            // One pod is alone with the anchor.
            4 | 5 => self.leave_the_anchor_to(pod),
            6 if pods.len() < 6 => {
                let new = self.start(PRODUCTION);
                self.leave_the_anchor_to(new);
            }
            7 => self.cluster.network.heal(self.cluster.now),
            8 | 9 => self.heal(),
            10 => {
                let read = self.rng.between(Duration::ZERO, seconds(3));
                let write = self.rng.between(Duration::ZERO, seconds(3));
                // The share of a call's latency that passes before the call takes effect.
                let percent_before = self.rng.below(101) as u32;
                let is_slow = self.rng.chance(600_000);
                let slow = Latency { read, write, has_jitter: true, percent_before };
                self.anchor().latency = if is_slow { slow } else { Latency::default() };
            }
            11 => self.replace(&[pod]),
            _ => self.inject_fault(),
        }
    }

    /// Cuts `pod` off from all other pods, and those from the anchor.
    fn leave_the_anchor_to(&mut self, pod: usize) {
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
const OUTAGE: Duration = seconds(60);
/// The longest time without an acknowledged write that counts as no pause. It allows for the
/// interval between the writes plus an orderly change of the leader.
const PAUSE_MAX: Duration = seconds(1);
