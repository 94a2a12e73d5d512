//! The faults of one run. After each, the cluster must heal by itself and have lost no write.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use super::{Conditions, Machine, World};
use crate::{
    base::id::ClusterId,
    core::node::bootstrap_check::listening_period,
    sim::{Rng, runner::Runner as _},
};

/// Simulates self-healing hosts through lost disks, crashes, partitions and a restore. Returns the
/// number of messages that were sent, which is the same in every run of a seed.
///
/// This is public only for `tools/swarm`, and is exempt from semantic versioning.
///
/// # Errors
///
/// Returns a description of the first violation.
pub fn run_numbered(seed: u64) -> Result<u64, String> {
    let mut world = World::new(seed, Conditions::draw(&mut Rng::new(seed)));
    world.run().map_err(|why| format!("{why}\n{}", world.describe()))?;
    Ok(world.cluster.network.packets())
}

impl Conditions {
    fn draw(rng: &mut Rng) -> Self {
        let mut millis = |choices: &[u64]| Duration::from_millis(rng.pick(choices).expect("some"));
        // A value that is listed several times is that much more likely. Probabilities are in parts
        // per million. The size limits are the smallest one allowed, one UDP packet, and none.
        Self {
            delay: millis(&[1, 1, 10, 40, 150]),
            jitter: millis(&[0, 1, 20]),
            commit_latency: millis(&[1, 1, 5, 30, 150]),
            servers: rng.pick(&[3, 3, 3, 5]).expect("some"),
            loss_ppm: rng.pick(&[0, 10_000, 50_000]).expect("some"),
            duplicate_ppm: rng.pick(&[0, 10_000, 100_000]).expect("some"),
            message_bytes_max: rng.pick(&[256, 1_200, usize::MAX]).expect("some"),
            uses_files: rng.chance(500_000),
        }
    }
}

impl World {
    /// Starts all servers, and plays `FAULTS` random faults. In one run of four, a disk is also
    /// lost at about the time of the bootstrap.
    fn run(&mut self) -> Result<(), String> {
        self.start_all()?;
        if self.rng.below(4) == 0 {
            // The bootstrap takes the listening period, and a few round trips and commits. The disk
            // is lost at a random time in that last part, with a margin of 1/8 s on each side.
            let Conditions { delay, commit_latency, .. } = self.conditions;
            self.run_for(listening_period(self.size) - SECOND / 8)?;
            self.run_up_to(SECOND / 4 + 6 * (delay + commit_latency))?;
            let at = self.any_server();
            self.replace_disk(at)?;
        }
        self.settle()?;
        for _ in 0..FAULTS {
            match self.rng.below(6) {
                0 => self.restore()?,
                1 => self.restart_with_permission()?,
                _ => self.lose_disk()?,
            }
            self.settle()?;
        }
        Ok(())
    }

    pub(super) fn start_all(&mut self) -> Result<(), String> {
        (0..self.size).try_for_each(|at| self.start(at))
    }

    /// Waits until the cluster is healthy and serves the worker, and checks its data.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        self.wait("all servers vote", |world| world.is_healthy().then_some(()))?;
        let puts = self.workload.puts;
        self.wait("the worker writes", |world| (world.workload.puts > puts).then_some(()))?;
        // The data can be checked only once every server has applied all acknowledged writes.
        self.workload.is_paused = true;
        self.wait("the writes end", |world| world.workload.is_idle().then_some(()))?;
        let zxids = |world: &World| -> Vec<_> {
            world
                .servers()
                .iter()
                .filter_map(Machine::host)
                .map(|host| host.node().zxid())
                .collect()
        };
        let newest = zxids(self).into_iter().max();
        self.wait("all catch up", |world| {
            (zxids(world).into_iter().min() >= newest).then_some(())
        })?;
        self.workload.is_paused = false;
        let mut hosts = self.servers().iter().filter_map(Machine::host);
        hosts.try_for_each(|host| self.workload.check(host.node().view()))
    }

    /// A server loses its disk, and something else fails while it is being replaced.
    fn lose_disk(&mut self) -> Result<(), String> {
        let at = self.any_server();
        self.replace_disk(at)?;
        for _ in 0..self.rng.below(3) {
            self.run_up_to(3 * SECOND)?;
            let other = (at + 1) % self.size;
            match self.rng.below(6) {
                0 => self.restart(at)?,
                1 => self.restart(self.leader().unwrap_or(other))?,
                2 => self.replace_disk(at)?,
                // Only five servers keep a quorum without two disks.
                3 if self.size >= 5 => self.replace_disk(other)?,
                4 => {
                    self.servers_mut().iter_mut().for_each(Machine::crash);
                    self.start_all()?;
                }
                _ => {
                    let isolated = self.any_server();
                    self.isolate(Some(self.cluster.machines[isolated].id));
                    self.run_up_to(4 * SECOND)?;
                    self.isolate(None);
                }
            }
        }
        Ok(())
    }

    /// All disks are lost. One server restores a backup, and the others start empty, in any order.
    pub(super) fn restore(&mut self) -> Result<(), String> {
        let backup = self.lose_cluster();
        let first = self.any_server();
        let restorer = self.any_server();
        for offset in 0..self.size {
            let at = (first + offset) % self.size;
            self.start_from(at, backup.clone().filter(|_| at == restorer))?;
            self.run_up_to(2 * SECOND)?;
        }
        self.run_up_to(8 * SECOND)?;
        let restarted = self.any_server();
        // The restored snapshot has index 1, so a higher index shows a write after it.
        let has_restored =
            self.cluster.machines[restorer].status().is_some_and(|status| status.applied > 1);
        // Until its first write, a restored server needs the backup again, which `restart` does not
        // pass. The last step, a restart of a random server, is therefore skipped before then.
        if has_restored { self.restart(restarted) } else { Ok(()) }
    }

    /// Takes a backup and returns it, after it has wiped all disks and chosen a new name for the
    /// cluster that will be restored.
    pub(super) fn lose_cluster(&mut self) -> Option<Vec<Bytes>> {
        let source = self.any_server();
        let backup = self.backup(source);
        self.servers_mut().iter_mut().for_each(Machine::lose_disk);
        self.name = ClusterId::from_bytes(self.rng.bytes());
        backup
    }

    /// A server gets permission to stop, which no other then gets, and restarts.
    fn restart_with_permission(&mut self) -> Result<(), String> {
        let at = self.any_server();
        let deadline = self.now() + Self::TIMEOUT;
        while let Err(why) = self.may_stop(at)? {
            if self.now() > deadline {
                return Err(format!("server {} may not stop: {why}", at + 1));
            }
            self.run_for(SECOND)?;
        }
        if self.may_stop((at + 1) % self.size)?.is_ok() {
            return Err("two servers have permission to stop".to_owned());
        }
        self.restart(at)
    }

    /// Returns the decision on one request to stop. The outer error is a failure of the run, and
    /// the inner one a refusal.
    pub(super) fn may_stop(&mut self, at: usize) -> Result<Result<(), String>, String> {
        let probes = self.cluster.machines[at].probes().ok_or("the server is down")?;
        let mut request = pin!(probes.may_stop_async());
        self.wait("the request to stop is decided", |_| {
            match request.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(decision) => Some(decision),
                Poll::Pending => None,
            }
        })
    }

    /// Starts a server again on an empty disk.
    pub(super) fn replace_disk(&mut self, at: usize) -> Result<(), String> {
        self.cluster.machines[at].lose_disk();
        self.restart(at)
    }

    /// Cuts the power of a server, and starts it again within a second.
    pub(super) fn restart(&mut self, at: usize) -> Result<(), String> {
        self.cluster.machines[at].crash();
        self.run_up_to(SECOND)?;
        self.start(at)
    }

    /// Runs for a random time of up to `most`.
    fn run_up_to(&mut self, most: Duration) -> Result<(), String> {
        let time = self.rng.between(Duration::ZERO, most);
        self.run_for(time)
    }

    fn any_server(&mut self) -> usize {
        self.rng.below(self.size as u64) as usize
    }
}

/// The number of faults in each run.
const FAULTS: usize = 3;
const SECOND: Duration = Duration::from_secs(1);
