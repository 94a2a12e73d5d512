//! Measures in ticks how far a member's log is behind the leader's (docs/design/membership.md,
//! "Keeping a quorum").
//!
//! This file also keeps `needed_after`, the index after which the slowest member lacks entries
//! (docs/design/snapshots.md, "The log in memory").

use std::collections::VecDeque;

use raft::eraftpb::MessageType;

use crate::{base::id::NodeId, core::wire::RaftMessage};

use super::{Consensus, Replication};

/// The end of this node's log at each of the last ticks, newest first.
#[derive(Default)]
pub(super) struct LogEnds(VecDeque<u64>);

impl Consensus {
    /// Records the end of the log at this tick.
    pub(super) fn tick_log_ends(&mut self) {
        let last_index = self.last_index();
        self.log_ends.0.push_front(last_index);
        self.log_ends.0.truncate(self.lag_ticks_max() as usize);
    }

    /// Takes `needed_after` from a message of the current leader, or of a later one.
    pub(super) fn note_needed_after(&mut self, kind: MessageType, message: &RaftMessage) {
        let is_from_leader = matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat);
        if is_from_leader && message.term >= self.term() {
            self.needed_after = message.needed_after;
        }
    }

    /// On the leader, sets the index that it sends to its followers.
    pub(crate) fn set_needed_after(&mut self, index: u64) {
        self.needed_after = index;
    }

    /// Returns the index after which some member lacks entries. It is 0 if no leader has sent it.
    pub(crate) fn needed_after(&self) -> u64 {
        self.needed_after
    }

    /// Returns `true` if this leader is replicating to `peer`, and `peer` lacks only entries that
    /// may still be on their way.
    pub(crate) fn keeps_up(&self, peer: NodeId) -> bool {
        self.lag_ticks(peer).is_some()
    }

    /// Returns the ticks after which a member that lacks an entry no longer keeps up.
    pub(crate) fn lag_ticks_max(&self) -> u32 {
        self.options.election_ticks.saturating_mul(KEEP_UP_ELECTIONS)
    }

    /// Returns the age in ticks of the oldest entry that `peer` has not acknowledged, or `None` if
    /// `peer` does not keep up.
    pub(super) fn lag_ticks(&self, peer: NodeId) -> Option<u32> {
        let progress = self.progress(peer)?;
        // The peer has acknowledged nothing to this leader yet, or gets no entries at all.
        if progress.matched == 0 || progress.replication == Replication::Snapshot {
            return None;
        }
        if progress.matched == self.last_index() {
            return Some(0);
        }
        // Find the latest tick at which the log had no more than the peer has now. There is none if
        // the peer lags by more than the recorded ticks.
        let ticks = self.log_ends.0.iter().position(|&end| end <= progress.matched)?;
        u32::try_from(ticks).ok()
    }
}

/// The election timeouts for which a member that keeps up may lack an entry.
///
/// An acknowledgement takes a round trip and up to two commits, because the write may queue behind
/// another. With 300 ms for each, as on the slowest supported network and disk, that is less than
/// two default election timeouts. The third is a margin.
const KEEP_UP_ELECTIONS: u32 = 3;
