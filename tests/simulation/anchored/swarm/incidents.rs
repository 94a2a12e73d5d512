//! The events for which the manual gives a bound on time (docs/anchors.md). Each begins with a
//! healthy cluster of any [`Setup`].
//!
//! The manual's figures are for a fast anchor, network and disk. Each bound here adds the calls and
//! the commits that the event needs.

use std::time::Duration;

use super::{Options, Setup, Steps, pick};
use crate::{
    base::config::ANCHORED_TTL_MAX,
    member::anchor::PROBATION,
    sim::{
        anchored::{
            Deployment, PRODUCTION, ensure,
            outages::{OUTAGE, Outage, PAUSE_MAX},
            recovery::{self, seconds},
            ties::{self, LARGE_WRITE_BYTES, Loss},
        },
        runner::Runner as _,
    },
};

pub(super) const INCIDENTS: &[(&str, Steps)] = &[
    ("one loss", Deployment::lose_one_instance),
    ("one loss", Deployment::lose_one_instance),
    ("a hung disk", |world, setup| world.lose_one_instance_by(Loss::HungDisk, setup)),
    ("one partition", Deployment::isolate_one_instance),
    ("restarts", Deployment::restart_voters_in_a_tie),
    ("an outage", Deployment::have_an_outage),
    ("a lost quorum", Deployment::lose_the_quorum),
    ("the last stop", Deployment::end_the_last_instance),
    ("an update", Deployment::update_all_instances),
];

impl Setup {
    /// Returns the longest time without a write that counts as no pause.
    fn pause_max(self) -> Duration {
        PAUSE_MAX + 8 * self.commit_time()
    }

    /// Returns the time within which the others commit again after the loss of one instance.
    fn failover_max(self) -> Duration {
        ties::BOUND + 5 * self.call_time() + 12 * self.commit_time()
    }

    /// Returns the time that a slow anchor, network or disk adds to the start of a cluster.
    pub(super) fn start_delay(self) -> Duration {
        15 * self.call_time() + 40 * self.commit_time()
    }

    fn ttl_max(self) -> Duration {
        if self.options == Options::None { ANCHORED_TTL_MAX } else { seconds(10) }
    }
}

impl Deployment {
    fn lose_one_instance(&mut self, setup: Setup) -> Result<(), String> {
        let loss = pick(&mut self.rng, &Loss::ALL);
        self.lose_one_instance_by(loss, setup)
    }

    /// One instance is lost, possibly after its disk has been slow.
    fn lose_one_instance_by(&mut self, loss: Loss, mut setup: Setup) -> Result<(), String> {
        let Some(victim) = self.choose_victim()? else { return Ok(()) };
        if self.rng.chance(700_000) {
            let sync_time = self.rng.between(SYNC_TIME_MAX * 2 / 3, SYNC_TIME_MAX);
            self.cluster.machines[victim].disk.slow_down(Duration::ZERO, sync_time);
            setup.conditions.commit_latency = setup.conditions.commit_latency.max(sync_time);
            self.run_for(seconds(5))?;
        }

        let mut others = self.pods_of(PRODUCTION);
        others.retain(|pod| *pod != victim);
        let survivor = self.any_of(&others);
        // The instance that can go on must do so even if it is not the first to reach the anchor.
        let handicap = self.rng.between(Duration::ZERO, Duration::from_millis(300));
        self.anchor().slowness.insert(survivor, handicap);
        setup.latency.read += handicap;
        setup.latency.write += handicap;
        self.lose(victim, loss, LOSS_TIME);
        let result = self.without_recovery(|world| {
            world.with_pauses_up_to(setup.failover_max(), |world| {
                // A full disk shows only once large writes have used up the log's reserved space.
                let mut write = None;
                world.run_until(setup.failover_max() + seconds(8), |world| {
                    if loss == Loss::FullDisk {
                        world.poll_write(survivor, LARGE_WRITE_BYTES, &mut write);
                    }
                    None::<()>
                })?;
                Ok(())
            })?;
            // A sync that hangs cannot be ended.
            if loss == Loss::HungDisk {
                world.kill(victim);
            }
            world.wake(victim);
            world.end_losses();
            Ok(())
        });
        result.map_err(|why| format!("{loss:?} of pod {victim}: {why}"))
    }

    /// One instance reaches only the anchor, for longer than the others keep it as a member.
    fn isolate_one_instance(&mut self, setup: Setup) -> Result<(), String> {
        let Some(victim) = self.choose_victim()? else { return Ok(()) };
        self.isolate(victim);
        self.without_recovery(|world| {
            let bound = setup.failover_max();
            world.with_pauses_up_to(bound, |world| world.run_for(bound + seconds(1)))?;
            world.with_pauses_up_to(setup.pause_max(), |world| world.run_for(seconds(70)))
        })
    }

    /// Two voters restart one after the other, at any step of the tie-break that the first causes.
    /// They must go on without an operator, and without waiting for a recovery.
    fn restart_voters_in_a_tie(&mut self, setup: Setup) -> Result<(), String> {
        let Some(first) = self.choose_victim()? else { return Ok(()) };
        let voters = self.voters(PRODUCTION);
        let second = self.any_of(&voters);
        if self.rng.chance(500_000) {
            self.crash(first, Duration::ZERO);
        } else {
            self.isolate(first);
        }
        // The second restart comes as soon as there is a winner, or at a random time before that.
        let most = self.rng.between(Duration::ZERO, 2 * setup.failover_max());
        self.run_until(most, |world| world.anchor().record()?.offer?.winner)?;
        self.crash(second, Duration::ZERO);
        self.heal();
        self.without_recovery(|world| {
            let bound = seconds(8) + setup.start_delay();
            world.with_pauses_up_to(bound, |world| world.run_for(bound + seconds(1)))
        })
    }

    /// The anchor fails for as long as the options can cover.
    fn have_an_outage(&mut self, setup: Setup) -> Result<(), String> {
        let has_several_voters = self.voters(PRODUCTION).len() > 1;
        let outlasts = setup.options == Options::OutlastOutage && has_several_voters;
        if outlasts {
            // The leader may have restarted in a storm, and the last renewal may list other voters.
            self.run_for(PROBATION + seconds(3) + 4 * setup.call_time())?;
        }
        let outage = pick(&mut self.rng, &Outage::ALL);
        self.begin_outage(outage);
        let result = self.without_recovery(|world| {
            if outlasts || setup.options == Options::None {
                return world.with_pauses_up_to(setup.pause_max(), |world| {
                    world.run_for(OUTAGE)?;
                    world.heal();
                    world.run_for(recovery::BOUND)
                });
            }
            world.run_for_up_to(OUTAGE)?;
            world.heal();
            // The lock may belong to a session that has ended in the pause.
            world.expect_work(seconds(10) + setup.ttl_max() + setup.start_delay())
        });
        result.map_err(|why| format!("{outage:?}: {why}"))
    }

    /// All voters are killed, or all but one of three.
    fn lose_the_quorum(&mut self, setup: Setup) -> Result<(), String> {
        // The record must list the present voters.
        self.run_for(seconds(3) + 4 * setup.call_time())?;
        let mut lost = self.voters(PRODUCTION);
        let has_survivor = lost.len() == 3 && self.rng.chance(500_000);
        lost.truncate(if has_survivor { 2 } else { lost.len() });
        let record = self.anchor().record().ok_or("there is no record")?;
        self.replace(&lost);

        if setup.options == Options::None {
            self.run_for(seconds(10))?;
            self.rescue_anywhere(true)?;
        } else {
            let listed = record.listed.filter(|_listed| has_survivor);
            let wait = listed.map(|listed| listed.wait).or(record.wait).ok_or("it is endless")?;
            // The manual allows 10 s beyond a `recover_after` of 20 s, and 2 % of a longer wait.
            self.expect_recovery(wait + wait / 50 + seconds(10) + setup.start_delay())?;
        }
        self.forget_writes(PRODUCTION);
        if has_survivor { self.check_origin("survivor") } else { Ok(()) }
    }

    /// The last instance stops, or is killed while it waits for a successor. It may be the winner
    /// of a tie-break. The next cluster must start as soon after a stop as after a kill.
    fn end_the_last_instance(&mut self, setup: Setup) -> Result<(), String> {
        if self.pods.len() == 2 && self.rng.chance(500_000) {
            self.wait_for_confirmation()?;
            let loser = self.any_of(&self.pods_of(PRODUCTION));
            self.kill(loser);
        }
        for at in self.pods_of(PRODUCTION) {
            self.stop(at);
        }
        if self.rng.chance(500_000) {
            self.wait_until_idle()?;
            self.run_for_up_to(seconds(15))?;
            for at in self.pods_of(PRODUCTION) {
                self.kill(at);
            }
        }
        self.wait_until("all pods have stopped", |world| world.pods.is_empty())?;
        self.forget_writes(PRODUCTION);

        let pod = self.start(PRODUCTION);
        let permit_time = if setup.has_remote_worker { seconds(3) } else { Duration::ZERO };
        let bound = seconds(10) + setup.ttl_max() + permit_time + setup.start_delay();
        let ready = self.run_until(bound, |world| world.is_ready(pod).then_some(()))?;
        ensure(ready.is_some(), &format!("the next cluster has not started within {bound:?}"))
    }

    /// A rolling update loses nothing, and pauses the cluster only for its handovers.
    fn update_all_instances(&mut self, setup: Setup) -> Result<(), String> {
        self.without_recovery(|world| {
            world.with_pauses_up_to(setup.failover_max(), Self::update_with_surge)
        })
    }

    /// Waits until the cluster could survive the loss of any pod, and returns one that votes. That
    /// takes three voters, or two that can break a tie.
    fn choose_victim(&mut self) -> Result<Option<usize>, String> {
        if self.pods.len() == 1 {
            return Ok(None);
        }
        if self.pods.len() == 2 {
            self.wait_for_confirmation()?;
        }
        // The loss may come at any point between two renewals.
        self.run_for_up_to(seconds(5))?;
        Ok(Some(self.any_of(&self.voters(PRODUCTION))))
    }
}

/// The longest sync that the manual supports.
const SYNC_TIME_MAX: Duration = Duration::from_millis(300);
/// Longer than the time for which a loss is observed.
const LOSS_TIME: Duration = seconds(120);
