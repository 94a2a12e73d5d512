//! One run: a bootstrap under faults, a series of common faults, one scenario, and in half of
//! the runs one disturbance of the recipes.

use std::{path::Path as FilePath, time::Duration};

use super::{Conditions, SMALL_FRAME_BYTES, World};
use crate::{
    base::{
        op::{CreateMode, OpError},
        path::Path,
    },
    sim::{
        Rng,
        machine::{DIR, State},
        runner::Runner as _,
    },
};

/// The statistics of one or more runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct InstancesReport {
    /// Disks that were lost.
    pub wiped: u64,
    /// Disks that were corrupted or rolled back.
    pub damaged: u64,
    /// Instances that restarted at another IP address.
    pub moved: u64,
    /// Voters that an operator removed.
    pub removed: u64,
    /// Clusters that were rescued after the loss of their quorum.
    pub rescued: u64,
    /// Backups that were restored.
    pub restored: u64,
    /// Common faults of any kind.
    pub faults: u64,
    /// The time from the end of the common faults until the cluster was healthy again.
    pub recovery: Duration,
    /// Calls on ready instances whose completion in time was checked.
    pub(crate) timed_calls: u64,
}

impl InstancesReport {
    /// Adds the statistics of another run, keeping the longer recovery.
    pub fn add(&mut self, other: &Self) {
        self.wiped += other.wiped;
        self.damaged += other.damaged;
        self.moved += other.moved;
        self.removed += other.removed;
        self.rescued += other.rescued;
        self.restored += other.restored;
        self.faults += other.faults;
        self.timed_calls += other.timed_calls;
        self.recovery = self.recovery.max(other.recovery);
    }
}

/// Simulates a cluster of [`Member`](crate::Member) instances under the distances, disks, load and
/// faults that `seed` selects.
///
/// # Errors
///
/// Returns the invariant that was violated, and the state of each instance.
pub fn run_instances(seed: u64) -> Result<InstancesReport, String> {
    // The second argument only selects a random stream, as in `Run::new`.
    let mut rng = Rng::stream(seed, 6 << 32);
    // Half of the seeds have three founders. Up to three permanent learners are added.
    let founders = [3, 1, 3, 5][seed as usize % 4];
    let machines = founders + rng.below(4) as usize;
    Run::new(founders, machines, Conditions::draw(seed), seed).execute(|run| {
        run.bootstrap_under_faults()?;
        // Temporary learners come and go from here on, if the conditions have any.
        run.world.admit_learners();
        for _ in 0..4 + run.rng.below(4) {
            run.inject_common_fault()?;
        }
        run.report.recovery = run.heal("the cluster recovers from common faults")?;
        // A temporary learner could be given a vote in some scenarios, and then disappear.
        run.world.cluster.dismiss_learners();
        run.any_scenario()?;
        // Only half of the runs have this part, because it takes about as long as all the rest.
        if run.rng.below(2) == 0 {
            run.any_recipe_scenario()?;
        }
        // Faults in quick succession may have suspended the progress check throughout.
        run.wait("a call has been timed", |world| (world.progress.completed > 0).then_some(()))
    })
}

/// A cluster of instances, and the script's own randomness. Machines are given by their positions.
pub(super) struct Run {
    pub(super) world: World,
    pub(super) rng: Rng,
    pub(super) report: InstancesReport,
}

impl Run {
    /// Creates `machines` instances, of which the first `founders` are the founders.
    pub(super) fn new(founders: usize, machines: usize, conditions: Conditions, seed: u64) -> Self {
        let world = World::new(founders, machines, conditions, seed);
        Self { world, rng: Rng::stream(seed, 7 << 32), report: InstancesReport::default() }
    }

    /// Runs `faults`, and checks that the cluster then recovers with all of its data.
    pub(super) fn execute(
        mut self,
        faults: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<InstancesReport, String> {
        let result = faults(&mut self).and_then(|()| self.check_recovery());
        result.map_err(|why| format!("{why}\n{}", self.world.describe()))?;
        Ok(InstancesReport { timed_calls: self.world.progress.completed, ..self.report })
    }

    /// Ends all faults, and checks that each permanent machine can write and has every write that
    /// must survive.
    fn check_recovery(&mut self) -> Result<(), String> {
        self.heal("the cluster recovers in the end")?;
        // Stop the background writes, and let those in flight reach all members.
        self.world.checks.is_quiet = true;
        self.world.settle()?;
        for at in 0..self.world.size {
            self.write(at, &format!("/from-{at}"))?;
            self.world.check_durability(at)?;
        }
        Ok(())
    }

    /// Starts the machines at random times, and injects faults until the first instance `belongs`
    /// to a bootstrapped cluster. Up to then, any disk can be lost without consequence.
    fn bootstrap_under_faults(&mut self) -> Result<(), String> {
        for machine in &mut self.world.cluster.machines {
            machine.start_at(self.rng.between(Duration::ZERO, Duration::from_secs(4)));
        }
        let has_member = |world: &mut World| {
            world
                .cluster
                .machines
                .iter()
                .any(|machine| machine.node().is_some_and(|node| node.belongs()))
                .then_some(())
        };
        for _ in 0..self.rng.below(12) {
            let time = self.rng.exponential(Duration::from_millis(700));
            if self.world.run_until(time, has_member)?.is_some() {
                break;
            }
            let at = self.any();
            let other = self.any();
            match self.rng.below(4) {
                0 => self.wipe(at),
                1 => self.crash(at),
                2 => self.world.cut(at, other),
                _ => self.world.heal_network(),
            }
        }
        self.heal("the cluster is bootstrapped").map(drop)
    }

    /// Injects one fault that needs no operator, and runs for a few seconds. Half of the time, the
    /// faults of the network then end.
    pub(super) fn inject_common_fault(&mut self) -> Result<(), String> {
        let at = self.any();
        let other = self.any();
        let time = self.rng.exponential(Duration::from_secs(4));
        // A second disk is lost only after the first one has been replaced.
        let may_lose_disk = self.world.is_healthy() && self.has_replica(at);
        match self.rng.below(10) {
            0 | 1 if may_lose_disk => self.wipe(at),
            2 if may_lose_disk => {
                self.crash(at);
                self.world.cluster.machines[at].disk.rot(FilePath::new(DIR), &mut self.rng);
                self.note_flipped_bit(at);
                // Most damage shows when the process starts.
                self.world.cluster.machines[at].start_at(self.world.cluster.now);
                self.world.run_for(Duration::from_secs(1))?;
            }
            3 => self.crash(at),
            4 => self.move_to_new_ip(at),
            5 => self.world.cut(at, other),
            6 => self.world.isolate(at),
            7 => self.world.cluster.names.cannot_dial = Some(at),
            _ => self.world.cluster.machines[at].paused_until = self.world.cluster.now + time,
        }
        self.report.faults += 1;
        // A quarter of the faults outlast `recovery_time`, for which a fault suspends the progress
        // check, so that the check also runs during faults.
        self.world.run_for(if self.rng.below(4) == 0 {
            time + self.world.recovery_time()
        } else {
            time
        })?;
        if self.rng.below(2) == 0 {
            self.world.heal_network();
        }
        Ok(())
    }

    /// Returns whether the cluster keeps its quorum without the disk of machine `at`.
    pub(super) fn has_replica(&self, at: usize) -> bool {
        self.world.founders() > 1 || !self.world.is_founder(at)
    }

    /// Returns a random permanent machine.
    pub(super) fn any(&mut self) -> usize {
        self.rng.below(self.world.size as u64) as usize
    }

    pub(super) fn any_founder(&mut self) -> usize {
        self.rng.below(self.world.founders() as u64) as usize
    }

    /// Lets the checks accept what a flipped bit on the disk of machine `at` can cause.
    fn note_flipped_bit(&mut self, at: usize) {
        let cluster = &mut self.world.cluster;
        // The member may go back to an earlier term or index.
        cluster.machines[at].has_lost_data = true;
        // A bit in a spare segment shows only at a start after that file has come into use. It can
        // then look like a damaged last write, and the cluster may need this member's vote.
        cluster.machines[at].is_torn = true;
        cluster.intervenes_at.get_or_insert(cluster.now);
        self.report.damaged += 1;
    }

    /// Kills the process, which restarts after 2 s on average.
    pub(super) fn crash(&mut self, at: usize) {
        let down = self.rng.exponential(Duration::from_secs(2));
        self.world.cluster.machines[at].kill(self.world.cluster.now + down);
    }

    /// Kills the process until the next [`heal`](Self::heal).
    pub(super) fn shut_down(&mut self, at: usize) {
        self.world.cluster.machines[at].kill(Duration::MAX);
    }

    /// Crashes a machine, which restarts on an empty disk.
    pub(super) fn wipe(&mut self, at: usize) {
        self.crash(at);
        self.world.cluster.machines[at].empty_disk();
        self.report.wiped += 1;
    }

    pub(super) fn move_to_new_ip(&mut self, at: usize) {
        self.crash(at);
        self.world.cluster.machines[at].settings_mut().ip = self.world.cluster.names.unused_ip();
        self.report.moved += 1;
    }

    /// Ends all faults.
    pub(super) fn end_faults(&mut self) {
        let world = &mut self.world;
        let since = world.cluster.now;
        world.heal_network();
        for machine in &mut world.cluster.machines[..world.size] {
            machine.paused_until = since;
            // Every machine that is down starts within a second.
            if let State::Down(starts_at) = &mut machine.state {
                *starts_at = (since + Duration::from_secs(1)).min(*starts_at);
            }
        }
    }

    /// Ends all faults, and waits until the cluster is healthy. Returns the time that this took.
    pub(super) fn heal(&mut self, expectation: &str) -> Result<Duration, String> {
        self.end_faults();
        let world = &self.world;
        let since = world.cluster.now;
        // A member that was removed while it was down looks healthy until it hears of that, so the
        // cluster must stay healthy for a while: a second more than `call_time`, the time allowed
        // for a write.
        let mut unhealthy_at = since;
        let stable_for = Duration::from_secs(1) + world.call_time();
        self.wait(expectation, |world| {
            if !world.is_healthy() {
                unhealthy_at = world.cluster.now;
            }
            (world.cluster.now >= unhealthy_at + stable_for).then(|| unhealthy_at - since)
        })
    }

    /// Runs until `done` returns a value. Fails if that takes unreasonably long.
    pub(super) fn wait<T>(
        &mut self,
        expectation: &str,
        done: impl FnMut(&mut World) -> Option<T>,
    ) -> Result<T, String> {
        self.world.wait(expectation, done)
    }

    /// Creates a znode through machine `at`. Its value is too large to reach a machine that
    /// receives only small frames (`World::starve`).
    pub(super) fn write(&mut self, at: usize, path: &str) -> Result<(), String> {
        let client = self.world.client(at)?;
        let path = Path::new(path).map_err(|error| error.to_string())?;
        let mut retries = 0;
        loop {
            let mut write =
                client.create(&path, vec![0; SMALL_FRAME_BYTES], CreateMode::Persistent);
            match self.wait("a write returns", |_| write.try_take())? {
                // A member that has just joined may install a snapshot meanwhile, which leaves the
                // outcome unknown.
                Err(error) if error.outcome_unknown() && retries < 2 => retries += 1,
                // An earlier attempt has taken effect.
                Err(error) if matches!(error.op(), Some(OpError::NodeExists { .. })) => {
                    return Ok(());
                }
                result => {
                    return result
                        .map(drop)
                        .map_err(|error| format!("a write at machine {at} failed: {error}"));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{sim::DeedKind, storage::wal::Fs as _};

    #[test]
    fn a_sole_voter_with_a_flipped_bit_behind_its_log_needs_no_operator() {
        let result = Run::new(1, 1, Conditions::draw(1), 1).execute(|run| {
            run.heal("the cluster is bootstrapped")?;
            run.crash(0);
            let disk = &run.world.cluster.machines[0].disk;
            let names = disk.list(FilePath::new(DIR)).unwrap();
            let active = names.iter().filter(|name| name.starts_with("wal-")).max().unwrap();
            let file = disk.open(&FilePath::new(DIR).join(active)).unwrap();
            file.write_at(&[1], file.len().unwrap() - 1).unwrap();
            run.note_flipped_bit(0);

            run.heal("it votes again")?;
            let mut deeds = run.world.cluster.by_hand().iter();
            assert!(!deeds.any(|deed| deed.kind == DeedKind::AcceptCutTail));
            Ok(())
        });
        result.unwrap();
    }
}
