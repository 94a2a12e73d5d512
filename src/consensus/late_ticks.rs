//! Elections on a loop that misses ticks (docs/design/elections.md, "Slow loops").

use super::{Consensus, Role};
use crate::mutant::Mutant;

/// The ticks that were missed before the last one.
#[derive(Debug, Default)]
pub(super) struct LateTicks {
    missed: usize,
    /// raft's election timer after the last tick, if this node has followed a leader then. It is
    /// unchanged at the next tick only if that leader has sent nothing.
    timer: Option<usize>,
    /// The missed ticks in which the leader may have been silent.
    unconfirmed: usize,
}

impl Consensus {
    /// Reports that the node has missed this many ticks since the last one. A pause, after which
    /// the others may be as late, does not hasten an election.
    pub(crate) fn missed_ticks(&mut self, ticks: u64, is_pause: bool) {
        if self.role() == Role::Candidate {
            self.backoff.held_up(self.term(), ticks);
        }
        self.late_ticks.missed = if is_pause { 0 } else { ticks.try_into().unwrap_or(0) };
    }

    /// Ticks raft, and makes up for the ticks that were missed.
    pub(super) fn tick_raft(&mut self) {
        let LateTicks { missed, timer, unconfirmed } = std::mem::take(&mut self.late_ticks);
        // The leader's messages may have been waiting at the late tick. By the next they are taken.
        let is_silent = self.follows_leader() && timer == Some(self.raw.raft.election_elapsed);
        let mut unconfirmed = if is_silent { unconfirmed } else { 0 };
        // A single late tick may be a pause of all machines, from which the leader returns last.
        if missed > 0 {
            self.raw.raft.election_elapsed += std::mem::take(&mut unconfirmed);
        }
        self.call("tick", |raw| raw.tick());
        let since_heartbeat = self.raw.raft.heartbeat_elapsed();
        let has_missed_heartbeat = self.role() == Role::Leader
            && since_heartbeat > 0
            && since_heartbeat + missed >= self.options.heartbeat_ticks as usize;
        if has_missed_heartbeat && !Mutant::SkipsLateHeartbeat.active() {
            self.call("ping", |raw| raw.ping());
        }
        self.late_ticks.timer = self.follows_leader().then_some(self.raw.raft.election_elapsed);
        self.late_ticks.unconfirmed = unconfirmed + missed;
    }

    fn follows_leader(&self) -> bool {
        self.role() == Role::Follower && self.leader().is_some()
    }
}
