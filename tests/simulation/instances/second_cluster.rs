//! A sole founder that is asked for a new cluster while the one that it has grown into is down
//! (docs/design/identity.md, "Two clusters with one name").

use std::time::Duration;

use super::{Conditions, run::Run};
use crate::sim::runner::Runner as _;

/// Checks that a sole founder gives up its second cluster when the first one returns. `seed`
/// selects the conditions, and whether the founder's disk was replaced once, twice or never before.
///
/// # Errors
///
/// Returns the invariant that was violated, and the state of each instance.
pub fn run_second_cluster(seed: u64) -> Result<(), String> {
    let run = Run::new(1, 3, Conditions::draw(seed), seed);
    run.execute(|run| {
        run.grow_and_replace_disk((seed + 1) % 3)?;
        run.found_second_cluster()?;
        run.meet_first_cluster()
    })
    .map(drop)
}

impl Run {
    /// Gives all three machines a vote. The founder then loses its disk `count` times, and each
    /// time returns under a new member id. It still lists only itself.
    fn grow_and_replace_disk(&mut self, count: u64) -> Result<(), String> {
        self.heal("the cluster is bootstrapped")?;
        self.set_voters(0..3)?;
        self.heal("three members vote")?;
        for _ in 0..count {
            self.wipe(0);
            self.heal("the new disk has joined")?;
        }
        Ok(())
    }

    /// All machines stop. The founder starts first, with an empty disk and a request.
    fn found_second_cluster(&mut self) -> Result<(), String> {
        // The writes of the second cluster would not survive, and are not this scenario's subject.
        self.world.checks.is_quiet = true;
        self.world.settle()?;
        (0..3).for_each(|at| self.shut_down(at));
        // The last probes of the stopped processes must not reach the new one.
        self.world.run_for(self.world.recovery_time())?;

        let founder = &mut self.world.cluster.machines[0];
        founder.empty_disk();
        founder.is_unasked = false;
        self.start(0..1);
        self.wait_until_ready(0..1)?;
        self.world.cluster.machines[0].is_unasked = true;
        Ok(())
    }

    /// The other machines return, and their cluster must soon be the only one that serves.
    fn meet_first_cluster(&mut self) -> Result<(), String> {
        let second = self.world.status(0).ok_or("the founder is down")?.lineage;
        self.start(1..3);
        let limit = CONTACT_TIME + self.world.recovery_time();
        let has_stopped = self.world.run_until(limit, |world| {
            // The end of the second cluster is no failure of the progress check.
            world.disturb();
            world.status(0).is_none_or(|status| status.lineage != second).then_some(())
        })?;
        has_stopped.ok_or_else(|| {
            format!("split brain: the second cluster, {second}, still runs after {limit:?}")
        })
    }
}

/// The time in which a restarted member checks that it is no copy, and reaches the founder.
const CONTACT_TIME: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use testkit::length;

    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_sole_founder_gives_up_its_second_cluster_also_after_a_replaced_disk() {
        for seed in 0..length::pick(1, 30) {
            run_second_cluster(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        }
    }
}
