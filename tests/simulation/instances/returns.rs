//! Scenarios in which an instance returns to a cluster that has changed in its absence.
//!
//! Each begins with a healthy cluster. The founders are on the first machines, so the first learner
//! is at the position `founders()`.

use std::time::Duration;

use super::{World, run::Run};
use crate::sim::runner::Runner as _;

impl Run {
    /// An instance is away while a founder gets a new disk, and so a new id. That founder leads
    /// when the instance returns.
    pub(super) fn return_to_a_new_leader(&mut self) -> Result<(), String> {
        let founder = self.any_founder();
        // With three founders, the quorum needs both others while the disk is replaced, so the
        // absent instance must be a learner.
        let absent =
            if self.world.founders() > 3 { self.any_but(founder) } else { self.world.founders() };
        self.shut_down(absent);
        // Temporary learners come and go meanwhile, so that the membership changes further.
        self.world.admit_learners();
        self.replace_disk(founder)?;
        self.let_lead(founder)?;
        self.world.cluster.dismiss_learners();
        self.bring_back(absent)
    }

    /// A learner leaves, is removed or just stops. All founders have new ids when it returns with
    /// its old disk.
    pub(super) fn return_after_all_founders_have_changed(&mut self) -> Result<(), String> {
        let learner = self.world.founders();
        let id = self.world.cluster.machines[learner].accepted_id().ok_or("the learner is down")?;
        // The learner leaves (0), is removed (1), or just stops (2).
        let way = self.rng.below(3);
        if way == 0 {
            let controller =
                self.world.cluster.machines[learner].controller().ok_or("the learner is down")?;
            controller.lock().leave();
            self.wait("the learner has left", |_| controller.lock().has_left())?;
        }
        self.shut_down(learner);
        if way == 1 {
            let mut removal = self.world.client(0)?.remove(id);
            // A refusal leaves the learner a member, which is the third way.
            let _ = self.wait("the removal returns", |_| removal.try_take())?;
        }
        for founder in 0..self.world.founders() {
            self.replace_disk(founder)?;
        }
        if self.rng.below(2) == 0 {
            // Members dial a former member for 60 s, so by then none dials the learner any more.
            self.world.run_for(Duration::from_secs(65))?;
        }
        self.bring_back(learner)
    }

    /// A voter misses the step from three founders to five. When it returns, the two that it knows
    /// are down, and the two that it does not know need its vote.
    pub(super) fn return_as_the_deciding_vote(&mut self) -> Result<(), String> {
        // The scenario needs exactly three founders, so another one runs in its place.
        if self.world.founders() != 3 {
            return self.return_to_a_new_leader();
        }
        // The learners 3 and 4 return with empty disks and new ids, which machine 2 misses.
        for at in 2..5 {
            self.shut_down(at);
        }
        for at in 3..5 {
            self.world.cluster.machines[at].empty_disk();
            self.world.cluster.machines[at].start_at(self.world.cluster.now);
        }
        self.set_voters(0..5)?;
        self.world.settle()?;
        self.shut_down(0);
        self.shut_down(1);
        self.bring_back(2)
    }

    /// An instance returns on a link that carries heartbeats, but not the entries that it lacks.
    pub(super) fn return_without_catching_up(&mut self) -> Result<(), String> {
        let at = self.any();
        self.shut_down(at);
        // The machine may have been the leader.
        self.world.run_for(self.world.recovery_time())?;
        self.write((at + 1) % self.world.size, "/missed")?;
        // A starved machine receives only small frames, and `write` has stored a larger value.
        self.world.starve(at);
        self.world.cluster.machines[at].start_at(self.world.cluster.now);
        let ready = self.world.run_until(RETURN_TIME, |world| world.is_ready(at).then_some(()))?;
        ready.map_or(Ok(()), |()| Err(format!("machine {at} is ready, but lacks a write")))
    }

    /// Gives a founder an empty disk, and waits until it votes again.
    fn replace_disk(&mut self, founder: usize) -> Result<(), String> {
        self.wipe(founder);
        self.wait("the founder votes again", |world| {
            let voters =
                world.status(founder)?.members.values().filter(|member| member.voter).count();
            (world.votes(founder) && voters == world.founders()).then_some(())
        })?;
        self.world.settle()
    }

    /// Transfers the leadership to machine `at`.
    fn let_lead(&mut self, at: usize) -> Result<(), String> {
        let id = self.world.cluster.machines[at].accepted_id().ok_or("the founder is down")?;
        for _ in 0..TRANSFERS_MAX {
            // A transfer may delay other calls, so it suspends the check that they complete in
            // time.
            self.world.disturb();
            drop(self.world.client(at)?.transfer_leader(id));
            self.world.settle()?;
            if self.world.leader() == Some(at) {
                return Ok(());
            }
        }
        Err(format!("machine {at} does not become the leader"))
    }

    /// Starts a machine, possibly at a new IP address. It must become ready without help.
    fn bring_back(&mut self, at: usize) -> Result<(), String> {
        let is_founder = self.world.is_founder(at);
        if !is_founder && self.rng.below(2) == 0 {
            self.move_to_new_ip(at);
        }
        self.world.cluster.machines[at].start_at(self.world.cluster.now);
        let limit = RETURN_TIME + self.world.call_time() * 10;
        let is_back = self.world.run_until(limit, |world| world.is_ready(at).then_some(()))?;
        is_back.ok_or_else(|| format!("machine {at} is not ready {limit:?} after its return"))?;
        self.write(at, "/after-the-return")
    }

    /// Returns a random machine that is neither `other` nor that of a temporary learner.
    fn any_but(&mut self, other: usize) -> usize {
        (other + 1 + self.rng.below(self.world.size as u64 - 1) as usize) % self.world.size
    }
}

impl World {
    /// Returns whether the member on machine `at` knows that it is a voter.
    fn votes(&self, at: usize) -> bool {
        self.status(at)
            .is_some_and(|status| status.members.get(&status.id).is_some_and(|member| member.voter))
    }
}

/// The time that a return may take without any latency, including a rejoin under a new id.
const RETURN_TIME: Duration = Duration::from_secs(10);
/// The number of attempts to transfer the leadership.
const TRANSFERS_MAX: usize = 5;
