//! Elections on a loop that misses ticks (docs/design/elections.md, "Slow loops").

use super::{Consensus, RaftRole};
use crate::base::mutant::Mutant;

/// The missed ticks that have not been made up for yet.
#[derive(Debug, Default)]
pub(super) struct LateTicks {
    /// The ticks that were missed directly before the current one.
    missed: usize,
    /// raft's election timer after the last tick, if this node was following a leader then. Any
    /// message of the leader resets the timer, so it is unchanged at the next tick only if the
    /// leader has sent nothing.
    timer_after_last_tick: Option<usize>,
    /// The ticks that were missed before the last tick, and have not been added to the timer,
    /// because it was not known yet whether the leader was silent during them.
    unconfirmed: usize,
}

impl Consensus {
    /// Reports that the node has missed this many ticks since the last one.
    ///
    /// `is_pause` is set if the gap is too long for a busy loop, so that the process was probably
    /// suspended. Such ticks are not made up for, because the other members may have been paused as
    /// well.
    pub(crate) fn missed_ticks(&mut self, ticks: u64, is_pause: bool) {
        if self.role() == RaftRole::Candidate {
            // A candidate usually misses ticks while it writes its own vote. The voters' disks may
            // be as slow, so it waits that much longer for their votes.
            self.backoff.own_delay(self.term(), ticks);
        }
        self.late_ticks.missed = if is_pause { 0 } else { ticks.try_into().unwrap_or(0) };
    }

    /// Ticks raft, and makes up for the ticks that were missed.
    pub(super) fn tick_raft(&mut self) {
        let LateTicks { missed, timer_after_last_tick, unconfirmed } =
            std::mem::take(&mut self.late_ticks);

        // At a late tick, the leader's messages may still be waiting in the inbox. They have been
        // processed by the next tick, so only that one shows whether the leader was silent.
        let is_silent =
            self.follows_leader() && timer_after_last_tick == Some(self.raw.raft.election_elapsed);
        let mut unconfirmed = if is_silent { unconfirmed } else { 0 };
        // A single late tick may be a pause of all machines, from which the leader returns last.
        // The ticks that were missed earlier (`unconfirmed`) are therefore added to the timer only
        // if this tick is late too.
        if missed > 0 {
            self.raw.raft.election_elapsed += std::mem::take(&mut unconfirmed);
        }
        self.call("tick", |raw| raw.tick());

        // `since_heartbeat` is 0 if the tick above has just sent the heartbeats. Otherwise raft's
        // `ping` sends them, if they would be due with the missed ticks.
        let since_heartbeat = self.raw.raft.heartbeat_elapsed();
        let has_missed_heartbeat = self.role() == RaftRole::Leader
            && since_heartbeat > 0
            && since_heartbeat + missed >= self.options.heartbeat_ticks as usize;
        if has_missed_heartbeat && !Mutant::SkipsLateHeartbeat.active() {
            self.call("ping", |raw| raw.ping());
        }

        self.late_ticks.timer_after_last_tick =
            if self.follows_leader() { Some(self.raw.raft.election_elapsed) } else { None };
        self.late_ticks.unconfirmed = unconfirmed + missed;
    }

    fn follows_leader(&self) -> bool {
        self.role() == RaftRole::Follower && self.leader().is_some()
    }
}
