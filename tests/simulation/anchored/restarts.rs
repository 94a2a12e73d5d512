//! Restarts that must not revive a cluster that has been replaced (docs/design/anchor.md,
//! "Restarts"). Each script begins with three pods without `recover_after`, so that no permit hides
//! the fault.

use std::time::Duration;

use super::{Deployment, PRODUCTION, ensure, recovery::seconds};
use crate::{
    base::id::Lineage,
    member::anchor::State,
    sim::{builder::CLUSTER, runner::Runner as _},
};

impl Deployment {
    /// The winner of a tie is killed while it is idle. It restarts after the next founding, and
    /// hears only from the leader that it has deposed.
    pub(super) fn restart_a_winner_beside_its_waking_loser(&mut self) -> Result<(), String> {
        self.scale_to(2)?;
        self.wait_for_confirmation()?;
        let loser = self.leader(PRODUCTION).ok_or("there is no leader")?;
        let mut pods = self.pods_of(PRODUCTION).into_iter();
        let winner = pods.find(|at| *at != loser).ok_or("there is no follower")?;
        self.pause(loser, AWAY);
        self.wait_until("the tie is broken", |world| world.sole_voters() == [winner])?;
        self.stop(winner);
        self.wait_until_idle()?;
        self.restart(winner, AWAY);
        let new = self.start(PRODUCTION);
        self.wait_until("the next cluster runs", |world| world.is_ready(new))?;
        self.expect_no_revival(winner, loser)
    }

    /// The followers have crashed, and the leader is frozen, when the cluster is rescued.
    pub(super) fn restart_a_follower_beside_its_waking_leader(&mut self) -> Result<(), String> {
        let (leader, followers) = self.leader_of_three()?;
        self.pause(leader, AWAY);
        self.crash(followers[0], AWAY);
        self.kill(followers[1]);
        let new = self.start(PRODUCTION);
        self.run_for(seconds(2))?;
        self.rescue(new, true)?.map_err(|error| error.to_string())?;
        self.expect_no_revival(followers[0], leader)
    }

    /// The only voter restarts just before a rescuer that cannot hear it founds a cluster, and is
    /// too late to cancel the rescue.
    pub(super) fn restart_at_the_end_of_a_rescue(&mut self) -> Result<(), String> {
        self.scale_to(1)?;
        let old = self.pods_of(PRODUCTION)[0];
        self.crash(old, AWAY);
        let new = self.start(PRODUCTION);
        self.isolate(new);
        self.request_rescue(new, true)?;
        self.wait_for_state(State::Rescuing { allows_empty: true })?;
        self.run_for(seconds(28))?;
        self.cluster.machines[old].start_at(self.cluster.now);
        self.wait("it has a node", |world| world.status(old))?;
        self.anchor().unreachable_from.insert(old);
        self.forget_writes(PRODUCTION);
        self.run_for(seconds(15))
    }

    /// The only voter restarts after so many foundings that the record has forgotten its cluster.
    pub(super) fn restart_in_a_cluster_that_the_record_has_forgotten(
        &mut self,
    ) -> Result<(), String> {
        self.scale_to(1)?;
        let old = self.pods_of(PRODUCTION)[0];
        self.stop(old);
        self.wait_until_idle()?;
        self.restart(old, AWAY);
        self.forget_writes(PRODUCTION);
        // The next cluster begins from a record whose list of predecessors has overflowed.
        let mut record = self.anchor().record().ok_or("there is no record")?;
        record.lineages = vec![Lineage::from_bytes([7; 16])];
        let now = self.cluster.now;
        self.anchor().set(Some(record.to_text(CLUSTER)), now);
        let new = self.start(PRODUCTION);
        self.wait_until("the next cluster runs", |world| world.is_ready(new))?;
        self.cluster.machines[old].start_at(self.cluster.now);
        self.run_for(seconds(20))
    }

    /// Starts the pod that is `down`, and then wakes the `frozen` one. Neither reaches the anchor.
    fn expect_no_revival(&mut self, down: usize, frozen: usize) -> Result<(), String> {
        self.forget_writes(PRODUCTION);
        self.anchor().unreachable_from.extend([down, frozen]);
        self.cluster.machines[down].start_at(self.cluster.now);
        self.run_for(seconds(5))?;
        self.wake(frozen);
        self.run_for(seconds(10))?;
        ensure(self.status(down).is_none(), "a member of the replaced cluster has resumed")
    }
}

/// The time of a crash or a freeze that the script ends itself.
const AWAY: Duration = seconds(3_600);
