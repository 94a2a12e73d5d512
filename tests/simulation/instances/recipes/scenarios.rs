//! The disturbances under which the recipes must make progress, and the bounds for that.
//!
//! The bounds are multiples of the session's TTL and of `call_time`. A scenario that needs a spare
//! machine plays a burst instead if the cluster has none.

use std::{collections::BTreeMap, time::Duration};

use super::{CrashLoop, application::Caller};
use crate::{
    client::Error,
    service::Lock,
    sim::{
        instances::{World, run::Run},
        runner::Runner as _,
    },
};

type Scenario = fn(&mut Run) -> Result<(), String>;

impl Run {
    /// Runs the recipes through one disturbance. The cluster must be healthy.
    pub(in crate::sim::instances) fn any_recipe_scenario(&mut self) -> Result<(), String> {
        let (name, scenario) = self.rng.pick(&SCENARIOS).expect("there are scenarios");
        self.with_recipes(scenario).map_err(|why| format!("{name}: {why}"))
    }

    /// Starts the applications, waits until they work, plays `scenario`, and stops them.
    fn with_recipes(&mut self, scenario: Scenario) -> Result<(), String> {
        self.world.start_recipes();
        // The first calls create the znodes of the recipes, one level at a time.
        self.expect_work(&self.all(), self.world.call_time() * 40)?;
        scenario(self)?;
        self.world.check_recipes()?;
        self.world.stop_recipes();
        Ok(())
    }

    /// Makes many calls of each recipe at once, and then a single one. The burst must leave nothing
    /// behind that slows the single call. This detects the mutant `one-permit-at-a-time`.
    fn burst(&mut self) -> Result<(), String> {
        self.call_each_recipe(BURST)?;
        self.call_each_recipe(1)?;
        self.expect_work(&self.all(), self.world.call_time() * 4)
    }

    /// One machine crashes again and again. It may cost its own share of the partitions, which
    /// `check_recipes` checks at each step, and the others must do all the work. This detects the
    /// mutant `trusts-restarts`.
    fn crash_loop(&mut self) -> Result<(), String> {
        let Some(at) = self.any_spare() else { return self.burst() };
        let downtime = self.rng.between(Duration::from_millis(100), Duration::from_secs(3));
        // Long enough to join the instances that share the partitions, and shorter than a
        // probation.
        let lifetime = self.rng.between(self.world.call_time() * 3, self.ttl());
        let crashes = CrashLoop { at, downtime, lifetime, next_crash: self.world.cluster.now };
        self.set_crash_loop(Some(crashes));
        // The first restarted process may inherit the machine's share, and then crash with it. That
        // share is free only once its session has expired.
        let others = self.all_but(at);
        self.expect_work(&others, self.ttl() * 3 + self.takeover_time())?;
        // The work must still be done after further crashes.
        self.world.run_for(self.ttl())?;
        self.expect_work(&others, self.ttl() + self.takeover_time())?;
        self.set_crash_loop(None);
        self.expect_return()
    }

    /// One member's disk fills up, and the others must take over its work. This detects the mutant
    /// `keeps-work-unfit`.
    fn full_disk(&mut self) -> Result<(), String> {
        let Some(at) = self.any_spare() else { return self.burst() };
        self.world.cluster.machines[at].disk.set_full(true);
        // If the member is the Raft leader, it hands that over once it has noticed. `disturb`
        // suspends the check of the calls' durations until then.
        self.wait("the member finds its disk full", |world| {
            world.disturb();
            world.status(at).filter(|status| status.disk.is_full)
        })?;
        // The service gives notice about 2 s after the disk has filled. The job of `lead` ignores
        // that, and so runs for another 5 s. If the log has no room, the session ends instead.
        let limit = self.ttl().max(Duration::from_secs(7)) + self.takeover_time();
        self.expect_work(&self.all_but(at), limit)?;
        self.world.cluster.machines[at].disk.set_full(false);
        self.expect_return()
    }

    /// A member sends its keep-alives and hears the leader, but cannot apply the log. This detects
    /// the mutant `keeps-work-unfit`.
    fn stalled_member(&mut self) -> Result<(), String> {
        let leader = self.wait("there is a leader", |world| world.leader())?;
        let Some(at) = self.any_spare().filter(|at| *at != leader) else { return self.burst() };
        // A starved machine receives only small frames. `write` stores a value that needs a larger
        // one, so the machine cannot get past this write.
        self.world.starve(at);
        self.write(leader, "/too-large-for-the-stalled-member")?;
        // The lease runs out within a TTL. The instance gives up its session after a stall of 5 s,
        // and the session expires within another TTL. The sixth second is a margin.
        let limit = self.ttl() * 2 + Duration::from_secs(6) + self.takeover_time();
        self.expect_work(&self.all_but(at), limit)?;
        self.expect_return()
    }

    /// Pauses all machines for longer than the TTL. No partition may move. A job that returns
    /// because its lease has run out must count as interrupted, and not as complete. This detects
    /// the mutant `forgets-interruption`.
    fn outage(&mut self) -> Result<(), String> {
        let at = self.any();
        self.call(at, "a blocking job", Caller::block_through_outage)?;
        self.wait("a job blocks", |world| {
            world.recipes().observed.lock().is_blocking.then_some(())
        })?;
        let before = self.placement();
        let pause = self.ttl() + Duration::from_secs(1);
        for machine in &mut self.world.cluster.machines {
            machine.paused_until = self.world.cluster.now + pause;
        }
        self.world.run_for(pause)?;
        self.expect_results(|_| Duration::ZERO, self.takeover_time())?;
        self.expect_work(&self.all(), self.takeover_time())?;
        let after = self.placement();
        if after != before {
            return Err(format!("an outage has moved partitions from {before:?} to {after:?}"));
        }
        Ok(())
    }

    /// The cluster is restored from a backup. All work resumes, but no at-most-once run is
    /// repeated. This detects the mutant `repeats-after-restore`.
    fn restored_backup(&mut self) -> Result<(), String> {
        self.bill()?;
        let (backup, taken_at) = self.take_backup()?;
        self.bill()?;
        self.lose_everything(taken_at);
        // A restore starts a new lineage, which the checks accept only if it was announced.
        self.world.checks.histories_allowed += 1;
        let at = self.any_founder();
        self.restore(at, &backup)?;
        self.expect_return()?;
        self.bill()
    }

    /// Runs a billing job on a random machine, as an at-most-once schedule, for two more due times.
    fn bill(&mut self) -> Result<(), String> {
        let at = self.any();
        self.call(at, "an at-most-once schedule", |caller| caller.bill(2))?;
        // The schedule is due every second, so 8 s are a generous limit for two runs.
        self.expect_results(|_| Duration::from_secs(8), self.world.call_time() * 20)
    }

    /// Makes `count` calls of each recipe, in turn on each machine.
    fn call_each_recipe(&mut self, count: usize) -> Result<(), String> {
        let size = self.world.size;
        // The recipes that serve one call at a time get only two calls from each machine.
        let few = count.min(2 * size);
        for index in 0..count {
            let at = index % size;
            self.call(at, "semaphore", |caller| {
                hold(caller.service.semaphore("/burst/semaphore", LIMIT), caller)
            })?;
            // One writer, in the middle of the readers.
            let is_writer = index == count / 2;
            self.call(at, "read_lock and write_lock", |caller| {
                let path = "/burst/read-write";
                let service = &caller.service;
                hold(
                    if is_writer { service.write_lock(path) } else { service.read_lock(path) },
                    caller,
                )
            })?;
            self.call(at, "barrier", |caller| async move {
                let path = format!("/burst/barrier-{count}");
                caller.service.barrier(path, count as u32).await.map(drop)
            })?;
            if index < few {
                self.call(at, "lock", |caller| hold(caller.service.lock("/burst/lock"), caller))?;
                self.call(at, "counter", |caller| async move {
                    caller.service.counter("/burst/counter").add(1).await.map(drop)
                })?;
                self.call(at, "ids", |caller| async move {
                    caller.service.ids("/burst/ids", 10).next().await.map(drop)
                })?;
            }
        }
        let call = self.world.call_time();
        // The number of holders that must follow each other. For the read-write lock, those are the
        // readers before the writer, the writer, and the readers after it.
        let turns = |name: &str| match name {
            "semaphore" => count.div_ceil(LIMIT as usize),
            "read_lock and write_lock" => count.min(3),
            "barrier" => 1,
            _ => few,
        };
        // Each turn takes the job and two writes. The 8 further writes are for the znodes that a
        // recipe creates when it is used for the first time, or again after a while.
        self.expect_results(|name| (JOB + call * 2) * turns(name) as u32, call * 8)
    }

    /// Checks that the awaited calls of each kind succeed within the sum of `base` and the `limit`
    /// for their name.
    fn expect_results(
        &mut self,
        limit: impl Fn(&str) -> Duration,
        base: Duration,
    ) -> Result<(), String> {
        let start = self.world.cluster.now;
        self.wait("all calls return", |world| {
            let observed = world.recipes().observed.lock();
            let mut awaited = observed.awaited.iter().filter(|(_, count)| **count > 0).peekable();
            if awaited.peek().is_none() {
                return Some(Ok(()));
            }
            let (name, count) =
                awaited.find(|(name, _)| world.cluster.now > start + base + limit(name))?;
            let waited = world.cluster.now - start;
            Some(Err(format!("no progress: {count} calls of {name} still wait after {waited:?}")))
        })?
    }

    /// Checks that the machines in `healthy` do all the work within `limit`.
    fn expect_work(&mut self, healthy: &[usize], limit: Duration) -> Result<(), String> {
        let is_done = |world: &mut World| world.stalled_work(healthy).is_none().then_some(());
        self.world.run_until(limit, is_done)?;
        let stalled = self.world.stalled_work(healthy);
        stalled.map_or(Ok(()), |what| Err(format!("no progress: after {limit:?}, {what}")))
    }

    /// Ends all faults, and checks that the machine gets its share back after its probation.
    fn expect_return(&mut self) -> Result<(), String> {
        self.heal("the machine recovers")?;
        // The longest probation takes four of these five TTLs.
        self.expect_work(&self.all(), self.ttl() * 5 + self.takeover_time())
    }

    /// Returns the time for an election, and then for every recipe to hand over and catch up.
    fn takeover_time(&self) -> Duration {
        self.world.recovery_time() + self.world.call_time() * 12
    }

    /// Returns the machine of each partition.
    fn placement(&self) -> BTreeMap<u32, usize> {
        let observed = self.world.recipes().observed.lock();
        observed.owners.iter().map(|(partition, (at, _))| (*partition, *at)).collect()
    }

    /// Makes a call in the application on machine `at`.
    fn call<F>(
        &mut self,
        at: usize,
        name: &'static str,
        call: impl FnOnce(Caller) -> F,
    ) -> Result<(), String>
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        self.world.poll_applications();
        self.world.applications.with(at, |application| application.call(name, call))
    }

    fn set_crash_loop(&mut self, crashes: Option<CrashLoop>) {
        self.world.recipes.as_mut().expect("the applications run").crash_loop = crashes;
    }

    /// Returns a machine without which the cluster keeps its quorum.
    fn any_spare(&mut self) -> Option<usize> {
        let spare: Vec<usize> = (0..self.world.size).filter(|at| self.has_replica(*at)).collect();
        self.rng.pick(&spare)
    }

    fn all(&self) -> Vec<usize> {
        (0..self.world.size).collect()
    }

    fn all_but(&self, sick: usize) -> Vec<usize> {
        (0..self.world.size).filter(|at| *at != sick).collect()
    }

    fn ttl(&self) -> Duration {
        self.world.recipes().settings.ttl
    }
}

/// Holds a lock or a semaphore permit for the time `JOB`.
async fn hold(lock: Lock, caller: Caller) -> Result<(), Error> {
    lock.run(|_| caller.service.sleep(JOB)).await?
}

const SCENARIOS: [(&str, Scenario); 6] = [
    ("burst", Run::burst),
    ("crash_loop", Run::crash_loop),
    ("full_disk", Run::full_disk),
    ("stalled_member", Run::stalled_member),
    ("outage", Run::outage),
    ("restored_backup", Run::restored_backup),
];
/// The number of calls of a burst, for each recipe that can serve several together.
const BURST: usize = 96;
/// The permits of a burst's semaphore.
const LIMIT: u32 = 24;
/// The time for which each call of a burst holds its lock or semaphore permit.
const JOB: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::instances::Conditions;

    /// Plays a scenario without latency. With the full length of the tests, also plays it with the
    /// longest supported latencies, and under six random conditions.
    fn check(scenario: Scenario) {
        for seed in 0..testkit::length::pick(1, 8) {
            let conditions = match seed {
                0 => Conditions::IDEAL,
                1 => Conditions::FARTHEST,
                _ => Conditions::draw(seed),
            };
            // Three machines, all of them founders.
            let result = Run::new(3, 3, conditions, seed).execute(|run| {
                run.heal("the cluster is bootstrapped")?;
                run.with_recipes(scenario)
            });
            result.unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn every_recipe_serves_a_burst_in_time() {
        check(Run::burst);
    }

    #[test]
    #[ignore = "slow"]
    fn an_instance_in_a_crash_loop_costs_at_most_its_own_share() {
        check(Run::crash_loop);
    }

    #[test]
    #[ignore = "slow"]
    fn an_instance_with_a_full_disk_gives_up_its_work() {
        check(Run::full_disk);
    }

    #[test]
    #[ignore = "slow"]
    fn an_instance_that_cannot_apply_the_log_gives_up_its_work() {
        check(Run::stalled_member);
    }

    #[test]
    #[ignore = "slow"]
    fn a_restore_repeats_no_run_that_is_due_at_most_once() {
        check(Run::restored_backup);
    }

    #[test]
    #[ignore = "slow"]
    fn an_outage_moves_no_partition_and_completes_no_interrupted_job() {
        check(Run::outage);
    }
}
