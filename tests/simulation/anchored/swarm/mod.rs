//! The random runs that combine all rules of the anchor (docs/design/anchor.md, "Tests").
//!
//! A seed draws a [`Setup`], and then plays incidents (`incidents.rs`) and storms (`storm.rs`) in
//! turn. A storm has a bound only for the time after its end.
//!
//! An incident is one event of the manual's table, and must keep the bound on time that the manual
//! gives for it. A storm keeps only the protocol's assumptions. Afterwards, the cluster must become
//! healthy in time, and may need an operator only if it has lost a store or its record, and has no
//! `recover_after` in force.
//!
//! A setup has one to six instances, perhaps with a remote client, and any of the options of an
//! anchor. A storm mixes kills, freezes, stops, restarts, partitions, slow, full and hung disks, a
//! slow or failing anchor, changed options, deletions and rollbacks of the record, and rescues.

mod incidents;
mod storm;

use std::{fmt, time::Duration};

use super::{
    Conditions, Deployment,
    outages::OUTAGE,
    recovery::{seconds, short_wait},
    register::Latency,
    scenarios::background_faults,
};
use crate::{
    base::release::Release,
    sim::{Faults, Rng, runner::Runner as _},
};

/// Simulates instances with an anchor under any of their options, and under all faults.
///
/// # Errors
///
/// Returns the guarantee that was violated, and the state of each instance.
pub fn run_anchor_swarm(seed: u64) -> Result<(), String> {
    let setup = Setup::draw(seed);
    setup.run(seed).map_err(|why| format!("{setup}: {why}"))
}

/// The properties that a deployment has throughout one run.
#[derive(Clone, Copy, Debug)]
struct Setup {
    options: Options,
    instances: usize,
    conditions: Conditions,
    /// The time that the anchor takes for a call outside the storms.
    latency: Latency,
    /// The release of the first pods. Later pods have this build's.
    first_release: Release,
    has_remote_worker: bool,
    /// Whether clocks, frames and single calls to the anchor fail all the time. No incident is
    /// played then, because the manual's bounds assume no further failure.
    is_noisy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Options {
    None,
    RecoverAfter,
    /// `recover_after` and `outlast_anchor_outage`, as in the chart.
    OutlastOutage,
}

impl Setup {
    fn draw(seed: u64) -> Self {
        // The second argument only selects a random stream.
        let mut rng = Rng::stream(seed, 0x5b << 32);
        let options = [Options::None, Options::RecoverAfter, Options::OutlastOutage];
        let conditions = match rng.below(10) {
            0..5 => Conditions::IDEAL,
            5..9 => Conditions::draw(seed),
            _ => Conditions::FARTHEST,
        };
        let first_release = if rng.below(8) < 2 { Release::FLOOR } else { Release::OWN };
        let is_slow = rng.chance(300_000);
        Self {
            options: pick(&mut rng, &options),
            // Most rules concern two voters.
            instances: pick(&mut rng, &[1, 2, 2, 2, 2, 3, 3, 4, 5, 6]),
            conditions,
            latency: if is_slow { draw_latency(&mut rng) } else { Latency::default() },
            first_release,
            has_remote_worker: rng.chance(250_000),
            is_noisy: rng.chance(300_000),
        }
    }

    fn run(self, seed: u64) -> Result<(), String> {
        let mut world = self.deploy(seed)?;
        // The first storm meets the pods of the earlier release, and begins their update.
        world.release = Release::OWN;
        for _ in 0..ROUNDS {
            if !self.is_noisy {
                let (name, incident) = pick(&mut world.rng, incidents::INCIDENTS);
                world.play_with(name, self, incident)?;
            }
            world.play_with("storm", self, Deployment::storm)?;
        }
        Ok(())
    }

    /// Returns a healthy deployment.
    fn deploy(self, seed: u64) -> Result<Deployment, String> {
        let faults = if self.is_noisy { background_faults() } else { Faults::none() };
        let mut world = Deployment {
            recover_after: if self.options == Options::None { None } else { short_wait() },
            anchor_outage: if self.options == Options::OutlastOutage { Some(OUTAGE) } else { None },
            release: self.first_release,
            checks_answers: true,
            keeps_writing: !self.is_noisy,
            ..Deployment::new(self.conditions, faults, seed)
        };
        world.anchor().latency = self.latency;
        world.play_with("the first start", self, |_, _| Ok(()))?;
        if self.has_remote_worker {
            world.start_worker();
        }
        Ok(world)
    }

    /// Returns the longest time of a call to the anchor outside the storms.
    fn call_time(self) -> Duration {
        self.latency.read.max(self.latency.write)
    }

    /// Returns the longest time of a round trip and a sync.
    fn commit_time(self) -> Duration {
        self.conditions.round_trip_max() + self.conditions.commit_latency
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { options, instances, first_release, has_remote_worker, is_noisy, .. } = self;
        write!(
            f,
            "{instances} instances of {first_release} with {options:?}, calls of {:.1?}, remote \
             worker: {has_remote_worker}, noisy: {is_noisy}",
            self.call_time()
        )
    }
}

impl Deployment {
    /// Runs `steps`, and then returns to a healthy cluster of the size in `setup`, which must have
    /// every acknowledged write.
    fn play_with(&mut self, name: &str, setup: Setup, steps: Steps) -> Result<(), String> {
        let result = steps(self, setup).and_then(|()| {
            self.end_losses();
            self.scale_to(setup.instances)
        });
        result.map_err(|why| format!("{name}: {why}, {}", self.describe()))
    }

    /// Checks that the lock is granted within `bound`.
    fn expect_work(&mut self, bound: Duration) -> Result<(), String> {
        self.expect_token_above(self.newest_token(), bound)
    }
}

type Steps = fn(&mut Deployment, Setup) -> Result<(), String>;

/// Draws the times of a slow anchor, up to the 3 s that the manual supports.
fn draw_latency(rng: &mut Rng) -> Latency {
    // One draw in four is the maximum.
    let mut time = || rng.between(Duration::ZERO, seconds(4)).min(seconds(3));
    let read = time();
    let write = time();
    Latency { read, write, has_jitter: rng.chance(300_000), percent_before: rng.below(101) as u32 }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    rng.pick(choices).expect("there are choices")
}

/// The number of storms in a run.
const ROUNDS: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_of_two_instances_with_the_options_of_the_chart_pass() {
        // Most other setups take too long without optimization.
        let seeds = (0..).filter(|seed| {
            let setup = Setup::draw(*seed);
            setup.options == Options::OutlastOutage
                && setup.instances == 2
                && setup.conditions == Conditions::IDEAL
        });
        for seed in seeds.take(testkit::length::pick(1, 20)) {
            run_anchor_swarm(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        }
    }
}
