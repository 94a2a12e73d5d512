//! The detection of a cluster that commits nothing although it should (docs/design/anchor.md,
//! "Noticing a loss").
//!
//! Raft keeps a leader for as long as a quorum answers its heartbeats, which members with full
//! disks do. Such a leader must not count as a sign that the cluster is alive. It would otherwise
//! keep renewing the anchor's record, and so prevent a tie-break or a recovery.

use crate::core::node::Node;

/// The last progress of the commit index.
#[derive(Debug, Default)]
pub(in crate::core::node) struct CommitProgress {
    /// The commit index at `tick`.
    index: u64,
    /// The last tick at which the index had risen, or a leader had nothing to commit.
    tick: u64,
    /// On a follower, the size of an entry that it has dropped for lack of disk space since the
    /// index last rose, or 0.
    pub(in crate::core::node) dropped_entry_bytes: usize,
}

impl Node {
    /// Records progress if the commit index has risen since the last tick, or if there is a leader
    /// and nothing to commit.
    pub(in crate::core::node) fn tick_commit_progress(&mut self) {
        let commit = self.consensus.commit();
        let has_risen = commit != self.commit_progress.index;
        // An entry that does not fit on the disk never enters the log, so it can be waiting
        // although the whole log is committed.
        let is_idle = self.consensus.leader().is_some()
            && commit == self.consensus.last_index()
            && !self.lacks_log_room();
        if has_risen || is_idle {
            self.commit_progress =
                CommitProgress { index: commit, tick: self.clock.tick, dropped_entry_bytes: 0 };
        }
    }

    /// Returns whether this member has seen no commit for longer than a healthy one takes, although
    /// there is something to commit or no leader.
    pub(in crate::core::node) fn is_commit_overdue(&self) -> bool {
        let CommitProgress { index, tick, .. } = self.commit_progress;
        // This is the longest time that a healthy member takes to acknowledge an entry.
        let ticks_max = u64::from(self.consensus.lag_ticks_max());
        // The ticks stop while a write blocks the node, so the time of that write is checked too.
        let is_blocked = self.disk.blocked_for() >= self.ticks_to_duration(ticks_max);
        is_blocked || (self.consensus.commit() == index && self.clock.tick - tick >= ticks_max)
    }

    /// Returns whether the next entry does not fit on this member's disk.
    pub(in crate::core::node) fn lacks_log_room(&self) -> bool {
        let next_bytes = match &self.leadership {
            Some(leadership) => leadership.next_bytes(),
            None => self.commit_progress.dropped_entry_bytes,
        };
        next_bytes >= self.disk.room_for_entries()
    }
}
