//! The ordinary events. Each begins with a healthy cluster of two or more pods, which outlast an
//! outage of their anchor for `OUTAGE`.

use std::time::Duration;

use super::{OUTAGE, Outage};
use crate::sim::{
    anchored::{
        Deployment, PRODUCTION, ensure,
        recovery::{BOUND, seconds},
    },
    runner::Runner as _,
};

impl Deployment {
    pub(super) fn outlast_each_kind_of_outage(&mut self) -> Result<(), String> {
        for outage in Outage::ALL {
            self.outlast(outage).map_err(|why| format!("{outage:?}: {why}"))?;
        }
        Ok(())
    }

    /// Checks that the leader warns of the outage, and that neither it nor the lock moves.
    pub(super) fn outlast(&mut self, outage: Outage) -> Result<(), String> {
        let leader = self.leader(PRODUCTION).ok_or("there is no leader")?;
        let warns = |world: &Self| {
            let warnings = world.status(leader).map(|status| status.warnings.concat());
            warnings.is_some_and(|text| text.contains("runs without its anchor, and pauses at"))
        };
        let is_kept = self.with_lock_kept(|world| {
            world.without_pause(|world| {
                ensure(!warns(world), "the leader warns before the outage")?;
                world.begin_outage(outage);
                world.run_for(OUTAGE)?;
                ensure(warns(world), "the leader does not warn")?;
                world.heal();
                world.run_for(BOUND)
            })
        })?;
        ensure(!warns(self), "the leader still warns")?;
        ensure(self.leader(PRODUCTION) == Some(leader), "the leader has changed")?;
        ensure(is_kept, "the outage has interrupted the holder")
    }

    /// The anchor stays down for longer than the option covers. The cluster pauses, and then
    /// resumes.
    pub(super) fn have_too_long_an_outage(&mut self) -> Result<(), String> {
        self.begin_outage(Outage::Down);
        self.run_for(OUTAGE)?;
        self.without_recovery(Self::pause_and_resume)
    }

    /// Without the promise of the lost voter, the leader cannot extend its permit. The cluster
    /// pauses, and resumes with its tree once the anchor is back.
    pub(super) fn lose_a_voter_in_an_outage(&mut self) -> Result<(), String> {
        self.without_recovery(|world| {
            world.begin_outage(Outage::Down);
            world.run_for(BOUND)?;
            let voter = world.any_of(&world.voters(PRODUCTION));
            world.replace(&[voter]);
            world.run_for(BOUND)?;
            world.heal();
            world.expect_grant(seconds(20))
        })
    }

    /// A sole voter gets no longer wait, so its successor recovers in the usual time.
    pub(super) fn kill_the_only_replica(&mut self) -> Result<(), String> {
        self.scale_to_listed(1)?;
        self.kill_every_pod()
    }

    /// No listed voter is left. The other pods say when they recover, and do so at that time.
    pub(super) fn kill_all_voters_and_wait(&mut self) -> Result<(), String> {
        let new = self.replace_voters();
        self.run_for(BOUND)?;
        let reason = self.waiting(new);
        ensure(reason.contains("quorate rescue"), &format!("{reason:?} names no remedy"))?;
        let announced = parse_time_of_day(&reason).ok_or(format!("{reason:?} has no time"))?;

        // The longer wait is 30 s more than `OUTAGE`, and `BOUND` of it has passed, so `OUTAGE`
        // remains. The other 10 s are for the recovery itself.
        self.expect_recovery(OUTAGE + seconds(10))?;
        let wall_seconds = self.cluster.machines[new].clock.show(self.cluster.now).wall_ms / 1_000;
        let error = (wall_seconds % DAY).abs_diff(announced);
        ensure(error.min(DAY - error) <= 10, &format!("{reason:?} was wrong by {error} s"))
    }

    /// An operator need not wait for a longer wait of over an hour.
    pub(super) fn kill_all_voters_and_rescue(&mut self) -> Result<(), String> {
        self.anchor_outage = Some(seconds(3_600));
        // The update brings pods with the new option. The next renewal, within 3 s, writes their
        // wait to the record.
        self.without_recovery(Self::update_with_surge)?;
        self.run_for(seconds(3))?;
        let new = self.replace_voters();
        self.run_for(2 * BOUND)?;
        // An unattended run forbids rescues. The argument `true` allows an empty tree.
        self.is_unattended = false;
        self.rescue(new, true)?.map_err(|error| error.to_string())
    }

    /// After an orderly stop, the next pod does not wait for the longer wait.
    pub(super) fn stop_and_start(&mut self) -> Result<(), String> {
        self.stop_all(PRODUCTION)?;
        self.start(PRODUCTION);
        self.expect_recovery(seconds(5))
    }

    /// Rolling updates raise, remove and restore the option, without a pause. The record's wait
    /// must follow, and the warning about different options must end.
    pub(super) fn change_the_outage_in_updates(&mut self) -> Result<(), String> {
        // The wait is the option, 10 s for the longest TTL, and a margin of 20 s. Without the
        // option, it is `recover_after`.
        for (option, wait) in [(Some(seconds(300)), 330), (None, 20), (Some(OUTAGE), 90)] {
            self.anchor_outage = option;
            let leader_id = |world: &Self| Some(world.status(world.leader(PRODUCTION)?)?.id);
            let old = leader_id(self).ok_or("there is no leader")?;
            let new = self.start(PRODUCTION);
            self.wait_until("the new pod names the difference", |world| {
                let status = world.status(new);
                status.is_some_and(|status| status.warnings.concat().contains("`outlast_anchor"))
            })?;
            self.settle(PRODUCTION)?;
            self.without_recovery(|world| {
                world.without_pause(|world| {
                    world.update_with_surge()?;
                    world.wait_until("the old leader has left", |world| {
                        leader_id(world).is_some_and(|leader| leader != old)
                    })
                })
            })?;
            // This takes back the additional pod that was started above.
            self.scale_to_listed(self.pods.len() - 1)?;
            let recorded = self.anchor().record().and_then(|record| record.wait);
            ensure(recorded == Some(seconds(wait)), &format!("the wait is {recorded:?}"))?;
            for at in self.pods_of(PRODUCTION) {
                let warnings = self.status(at).ok_or("a pod is down")?.warnings;
                ensure(warnings.is_empty(), &format!("the warnings are {warnings:?}"))?;
            }
        }
        self.outlast(Outage::Down)
    }

    /// Kills all voters, and starts as many pods. Returns one of those.
    fn replace_voters(&mut self) -> usize {
        let mut new = 0;
        for voter in self.voters(PRODUCTION) {
            self.kill(voter);
            new = self.start(PRODUCTION);
        }
        self.forget_writes(PRODUCTION);
        new
    }
}

/// Returns the seconds since midnight of the time in a message.
fn parse_time_of_day(message: &str) -> Option<u64> {
    let (time, _) = message.split_once("at about ")?.1.split_once(" UTC")?;
    let mut seconds = 0;
    for part in time.split(':') {
        seconds = seconds * 60 + part.parse::<u64>().ok()?;
    }
    Some(seconds)
}

/// The seconds of a day.
const DAY: u64 = Duration::from_secs(24 * 3_600).as_secs();
