//! Deployments whose anchor takes up to 3 s for each call, through a join, an update and a loss.

use std::time::Duration;

use crate::sim::{
    Faults,
    anchored::{
        Conditions, Deployment, PRODUCTION,
        recovery::{BOUND, seconds},
        register::Latency,
    },
    runner::Runner as _,
};

#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) latency: Latency,
    pub(super) instances: usize,
    /// Whether the pods have `recover_after`.
    recovers: bool,
}

/// Returns each combination of the latencies of reads and writes with each kind of cluster.
pub(super) fn cases() -> Vec<Case> {
    let times = [0, 500, 1_000, 2_000, 3_000].map(Duration::from_millis);
    let mut cases = Vec::new();
    for instances in [1, 2, 3, 6] {
        for recovers in [true, false] {
            for read in times {
                for write in times {
                    for has_jitter in [false, true] {
                        // This is the share of the latency that passes before a call takes effect.
                        // In Kubernetes, a slow admission webhook delays that effect, and a proxy
                        // only the reply. The cases take the three values in turn.
                        let percent_before = [0, 50, 100][cases.len() % 3];
                        let latency = Latency { read, write, has_jitter, percent_before };
                        cases.push(Case { latency, instances, recovers });
                    }
                }
            }
        }
    }
    cases
}

pub(super) fn run(case: Case, seed: u64) -> Result<(), String> {
    let mut world = Deployment::outlasting(Conditions::IDEAL, Faults::none(), seed);
    // `outlasting` makes the pods keep writing, and sets `outlast_anchor_outage`. That option is
    // cleared, because it extends the leader's permit to serve, and would hide one that is too
    // short.
    world.anchor_outage = None;
    if !case.recovers {
        world.recover_after = None;
    }
    let result = world.join_and_update(case).and_then(|()| world.lose_the_leader(case));
    result.map_err(|why| format!("{case:?}: {why}, {}", world.describe()))
}

impl Deployment {
    /// Starts `count` pods at once, and checks that all are ready within 15 calls and 10 s.
    pub(super) fn join_in_time(&mut self, count: usize) -> Result<(), String> {
        let bound = 15 * self.call_time() + seconds(10);
        let pods: Vec<usize> = (0..count).map(|_| self.start(PRODUCTION)).collect();
        let joined =
            self.run_until(bound, |world| pods.iter().all(|at| world.is_ready(*at)).then_some(()))?;
        joined.ok_or_else(|| format!("{count} pods have not joined within {bound:?}"))
    }

    /// Grows to the size of the case and replaces every pod, without a pause or a recovery.
    fn join_and_update(&mut self, case: Case) -> Result<(), String> {
        self.scale_to(1)?;
        self.without_recovery(|world| {
            world.without_pause(|world| {
                world.anchor().latency = case.latency;
                // The cluster meets the slow anchor, and the joins begin at a random point after
                // that.
                world.run_for(seconds(10))?;
                world.run_for_up_to(seconds(6))?;
                world.join_in_time(case.instances - 1)?;
                for old in world.pods_of(PRODUCTION) {
                    world.join_in_time(1)?;
                    world.stop(old);
                }
                world.settle(PRODUCTION)?;
                world.run_for(seconds(15))
            })
        })
    }

    /// Kills the leader. Work must resume within a bound that grows with the anchor's latency.
    fn lose_the_leader(&mut self, case: Case) -> Result<(), String> {
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        let call_time = self.call_time();
        if case.instances > 1 {
            self.kill(leader);
            return self.without_recovery(|world| {
                // The leader may have held the lock, with the longest TTL. `recover_after` limits
                // TTLs to half of its 20 s.
                let ttl = seconds(if case.recovers { 10 } else { 30 });
                world.expect_grant(ttl + seconds(5) + 5 * call_time)?;
                world.without_pause(|world| world.join_in_time(1))
            });
        }
        if !case.recovers {
            // Only an operator can replace this cluster.
            return Ok(());
        }
        // The only copy of the data is lost with the pod, so the acknowledged writes may be gone.
        self.replace(&[leader]);
        self.forget_writes(PRODUCTION);
        self.expect_recovery(BOUND + 15 * call_time)
    }

    /// Returns the longest time of a call to the anchor.
    fn call_time(&mut self) -> Duration {
        self.anchor().latency.read.max(self.anchor().latency.write)
    }
}
