//! Each kind of loss on each voter, at each step of each change (docs/design/anchor.md, "Windows of
//! exposure").
//!
//! A change is first played without a loss. That gives its steps, and the times at which a loss
//! leaves a tie that cannot be broken, which must be as short as the design says. The simulator is
//! deterministic, so the change is then played again up to each step, once for each loss.
//!
//! The *victim* is the pod that is lost. Outside its windows of exposure, the other one must go on
//! in the same cluster. Within one, the cluster must only be safe, and recover later.

use std::time::Duration;

use super::{LARGE_WRITE_BYTES, Loss};
use crate::{
    core::consensus::OfferId,
    sim::{
        Faults,
        anchored::{Conditions, Deployment, PRODUCTION, STEP, ensure, recovery::seconds},
        runner::Runner as _,
    },
};

/// A change that begins with the pods 0 and 1, unless it says otherwise.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Change {
    /// The voters are at rest.
    None,
    /// The record is deleted, so the leader makes and confirms a new offer.
    Offer,
    /// The voters are cut off from each other, and both claim.
    Claim,
    /// Pod 1 joins pod 0.
    SecondPromotion,
    /// A third pod joins.
    ThirdPromotion,
    ShutdownOfLeader,
    ShutdownOfFollower,
    /// One of three pods stops, as at the end of an update.
    ShutdownOfThird,
}

/// The state of the pods 0 and 1 after one step of the simulator.
#[derive(Clone, PartialEq, Debug)]
struct Moment {
    has_record: bool,
    /// The offer in the record, and whether it is open.
    offer: Option<(OfferId, bool)>,
    pods: [Option<View>; 2],
}

/// The state of one pod. A loss is tried whenever any part of a `Moment` changes.
#[derive(Clone, Copy, PartialEq, Debug)]
struct View {
    term: u64,
    leads: bool,
    members: usize,
    voters: usize,
    /// Whether this pod has noticed the loss of the other, and should claim the offer.
    has_tie: bool,
    has_begun_to_leave: bool,
    /// Whether this pod would go on if the other one were lost now.
    survives: bool,
}

/// One loss of one pod, at one step of a change.
#[derive(Clone, Copy, Debug)]
struct Case {
    change: Change,
    recovers: bool,
    step: usize,
    victim: usize,
    loss: Loss,
}

/// The number of combinations of a change and a loss.
pub(super) const COMBINATIONS: usize = Change::ALL.len() * Loss::ALL.len();

/// Plays the combination with this number at each step, on each voter.
pub(super) fn run(combination: usize, recovers: bool) -> Result<(), String> {
    let change = Change::ALL[combination / Loss::ALL.len()];
    try_each_step(change, Loss::ALL[combination % Loss::ALL.len()], recovers)
}

/// Plays `change` without a loss, checks the length of its windows of exposure, and then tries
/// `loss` on each pod at each step that differs from the previous one.
fn try_each_step(change: Change, loss: Loss, recovers: bool) -> Result<(), String> {
    let mut world = change.begin(recovers)?;
    let mut moments = Vec::new();
    for _ in 0..change.duration().div_duration_f64(STEP) as usize {
        moments.push(world.moment());
        world.run_for(STEP)?;
    }

    let mut failures = Vec::new();
    for survivor in [0, 1] {
        let survives = |moment: &Moment| moment.pods[survivor].is_none_or(|view| view.survives);
        let exposed = STEP * moments.iter().filter(|moment| !survives(moment)).count() as u32;
        if exposed > change.exposure_max(survivor, &moments) {
            failures.push(format!("{change:?} exposes pod {survivor} for {exposed:?}"));
        }

        let victim = 1 - survivor;
        for (step, moment) in moments.iter().enumerate() {
            let is_new = step == 0 || moments[step - 1] != *moment;
            if !is_new || moment.pods[survivor].is_none() || moment.pods[victim].is_none() {
                continue;
            }
            let is_exposed = !moments[step..].iter().take(steps_until_effect(loss)).all(survives);
            let case = Case { change, recovers, step, victim, loss };
            if let Err(why) = case.run(is_exposed) {
                failures.push(format!("{case:?} at {moment:?}: {why}"));
            }
        }
    }
    ensure(failures.is_empty(), &failures.join("\n"))
}

/// Returns the steps for which the victim's messages can still lead the survivor into a window of
/// exposure.
fn steps_until_effect(loss: Loss) -> usize {
    match loss {
        Loss::Killed | Loss::Crashed | Loss::Frozen | Loss::CutOff => STEPS_IN_FLIGHT,
        // A member pauses once a write has taken an election timeout, which is 10 steps.
        Loss::HungDisk => STEPS_IN_FLIGHT + 10,
        // The victim goes on for as long as its reserved space lasts.
        Loss::FullDisk => usize::MAX,
    }
}

impl Case {
    /// Plays the change up to its step, and then the loss. Unless that `is_exposed`, the survivor
    /// must keep committing.
    fn run(self, is_exposed: bool) -> Result<(), String> {
        let mut world = self.change.begin(self.recovers)?;
        for _ in 0..self.step {
            world.run_for(STEP)?;
        }
        let lineage = world.lineage();
        let survivor = 1 - self.victim;
        world.lose(self.victim, self.loss, LOSS_TIME);

        // In a partition, a voter that has not noticed the fault of its disk competes for the
        // offer.
        let is_disk_fault = matches!(self.loss, Loss::FullDisk | Loss::HungDisk);
        let may_compete = self.change == Change::Claim && is_disk_fault;
        if is_exposed || may_compete {
            world.run_for(LOSS_TIME)?;
        } else {
            // A full disk shows only once large writes have used up the space that the log has
            // reserved.
            let bytes = if self.loss == Loss::FullDisk { LARGE_WRITE_BYTES } else { 0 };
            let result = world.expect_survival(survivor, bytes, LOSS_TIME);
            result.map_err(|why| format!("{why}, {}", world.describe()))?;
            // A crashed voter returns at once. After any other loss, the survivor must be alone.
            if self.change == Change::None && self.loss != Loss::Crashed {
                ensure(world.sole_voters() == [survivor], "the loss has had no effect")?;
            }
        }

        world.end_losses();
        let is_leaving = world.is_stopping(survivor);
        if !is_exposed && !is_leaving {
            // `play` with an empty script only checks that the cluster becomes healthy again.
            return world
                .play(("afterwards", |_| Ok(())))
                .and_then(|()| ensure(world.lineage() == lineage, "the cluster was replaced"));
        }
        // A recovery or a rescue follows, unless the victim returns. `restore_health` starts
        // another pod, and rescues the cluster if it does not become healthy by itself.
        world.restore_health(lineage)?;
        world.play(("afterwards", |_| Ok(())))
    }
}

impl Change {
    const ALL: [Self; 8] = [
        Self::None,
        Self::Offer,
        Self::Claim,
        Self::SecondPromotion,
        Self::ThirdPromotion,
        Self::ShutdownOfLeader,
        Self::ShutdownOfFollower,
        Self::ShutdownOfThird,
    ];

    /// Returns a deployment in which the change has just begun.
    fn begin(self, recovers: bool) -> Result<Deployment, String> {
        let conditions = Conditions::apart(ROUND_TRIP);
        let create =
            if self == Self::SecondPromotion { Deployment::single } else { Deployment::pair };
        // Each change has a fixed seed, so that it runs in the same way each time.
        let mut world = create(conditions, Faults::none(), recovers, self as u64)?;
        // `PRODUCTION` is the environment of all pods here.
        let leader = world.leader(PRODUCTION).ok_or("there is no leader")?;
        match self {
            Self::None => {}
            Self::Offer => world.delete_the_record_now(),
            Self::Claim => world.isolate(0),
            // Each pod holds a lock of its own, which it must keep if it is the survivor.
            Self::SecondPromotion | Self::ThirdPromotion => drop(world.start_with_own_lock()),
            Self::ShutdownOfLeader => world.stop(leader),
            Self::ShutdownOfFollower => world.stop(1 - leader),
            Self::ShutdownOfThird => {
                let third = world.start(PRODUCTION);
                world.settle(PRODUCTION)?;
                world.stop(third);
            }
        }
        Ok(world)
    }

    /// Returns the time for which the change is observed.
    fn duration(self) -> Duration {
        if self == Self::None { STEP } else { seconds(8) }
    }

    /// Returns the longest time for which `survivor` may depend on the other pod.
    fn exposure_max(self, survivor: usize, moments: &[Moment]) -> Duration {
        let is_leaving = moments
            .iter()
            .any(|moment| moment.pods[survivor].is_some_and(|view| view.has_begun_to_leave));
        let has_lost =
            moments.last().and_then(|last| last.pods[survivor]).is_some_and(|view| !view.leads);
        match self {
            Self::None => Duration::ZERO,
            // A member notices the deletion only at its next read of the record, and the leader
            // makes a new offer only after its own next read. The design allows 7 s for that.
            Self::Offer => seconds(7),
            // The winner is exposed between its claim and the reply. The loser stays dependent.
            Self::Claim if has_lost => Duration::MAX,
            Self::Claim => 4 * STEP + ROUND_TRIP,
            // The first pod is never exposed. The second depends on it until it has a vote.
            Self::SecondPromotion if survivor == 0 => Duration::ZERO,
            Self::SecondPromotion => seconds(6),
            Self::ShutdownOfLeader | Self::ShutdownOfFollower if !is_leaving => Duration::ZERO,
            // From the proposal of its removal until it has stopped.
            Self::ShutdownOfLeader | Self::ShutdownOfFollower => seconds(1),
            // The design allows up to two commits, and the measurement can be off by a step.
            Self::ThirdPromotion | Self::ShutdownOfThird => 2 * ROUND_TRIP + STEP,
        }
    }
}

impl Deployment {
    fn moment(&mut self) -> Moment {
        let record = self.anchor().record();
        let has_record = record.is_some();
        let offer = record.and_then(|record| record.offer);
        let offer = offer.map(|offer| (offer.id, offer.winner.is_none()));
        Moment { has_record, offer, pods: [0, 1].map(|pod| self.view(pod)) }
    }

    /// Returns `None` unless `pod` runs a node.
    fn view(&self, pod: usize) -> Option<View> {
        let has_begun_to_leave = self.pods.get(&pod)?.leaves_since.is_some();
        let status = self.status(pod)?;
        let voters = status.members.values().filter(|member| member.voter).count();
        let leads = status.leader == Some(status.id);
        Some(View {
            term: status.term,
            leads,
            members: status.members.len(),
            voters,
            has_tie: status.tie.is_some(),
            has_begun_to_leave,
            survives: self.may_claim(pod) || (leads && voters == 1) || voters > 2,
        })
    }
}

/// Long enough for the steps of a change to be seen one by one.
const ROUND_TRIP: Duration = Duration::from_millis(100);
/// The steps in which a message is answered, and a change that it allows is proposed and committed.
const STEPS_IN_FLIGHT: usize = 6;
/// Longer than the TTL of the survivor's lock.
const LOSS_TIME: Duration = seconds(11);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_voter_survives_the_death_or_the_silence_of_the_other() {
        for loss in [Loss::Killed, Loss::Frozen] {
            try_each_step(Change::None, loss, true).unwrap();
        }
    }

    #[test]
    fn either_voter_survives_a_full_disk_of_the_other() {
        try_each_step(Change::None, Loss::FullDisk, false).unwrap();
    }
}
