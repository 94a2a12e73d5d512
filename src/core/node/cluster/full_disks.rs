//! Tracking of full disks. Each member announces in its greetings when its disk is full, and a
//! leader with a full disk transfers its leadership to a voter with free space.
//!
//! This file also reports the writes that hang.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    base::id::NodeId,
    core::node::{Node, Role},
};

/// The disk states that members have announced.
#[derive(Debug, Default)]
pub(in crate::core::node) struct FullDisks {
    /// The tick at which each peer last reported a full disk.
    reported_ticks: BTreeMap<NodeId, u64>,
    /// Whether this member's own disk was full at the last tick.
    was_full: bool,
}

impl FullDisks {
    /// Records the disk state that `member` has announced in a greeting.
    pub(in crate::core::node) fn record(&mut self, member: NodeId, is_full: bool, tick: u64) {
        if is_full {
            self.reported_ticks.insert(member, tick);
        } else {
            self.reported_ticks.remove(&member);
        }
    }
}

impl Node {
    /// Returns the members whose disks are known to be full. Old reports are ignored, because the
    /// member may have freed space since.
    pub(in crate::core::node) fn full_disks(&self) -> BTreeSet<NodeId> {
        let tick = self.clock.tick;
        let valid_ticks = u64::from(self.config.election_ticks) * REPORT_VALID_ELECTIONS;
        let mut members = BTreeSet::new();
        for (&member, &reported_tick) in &self.full_disks.reported_ticks {
            if tick - reported_tick <= valid_ticks {
                members.insert(member);
            }
        }
        if self.disk.usage.is_full {
            members.insert(self.config.id);
        }
        members
    }

    /// Warns when a write hangs. A write that waits for space was already reported by
    /// [`set_disk`](Self::set_disk). Call this once per tick.
    pub(in crate::core::node) fn warn_of_hung_write(&self) {
        // `waited` is the age of the oldest write, in ticks. The equality gives one warning per
        // write.
        let is_due = self.disk.waited(self.clock.tick) == self.disk.hung_write_ticks();
        if is_due && !self.disk.is_out_of_space() {
            slog::warn!(
                self.config.logger,
                "a disk write has taken an election timeout: check whether the disk is busy, or \
                 the process is out of file descriptors or memory; this member pauses until the \
                 write completes, and the other members may elect a new leader"
            );
        }
    }

    /// Returns the error for a request that the node cannot accept because it is blocked.
    pub(crate) fn blocked_error(&self) -> crate::core::request::SubmitError {
        if self.disk.is_out_of_space() {
            crate::core::request::SubmitError::DiskFull
        } else {
            crate::core::request::SubmitError::DiskHangs { waited: self.disk.blocked_for() }
        }
    }

    /// Announces a full disk periodically, and announces once that it has free space again.
    pub(in crate::core::node) fn tick_disks(&mut self) {
        let is_full = self.disk.usage.is_full;
        let has_changed = self.full_disks.was_full != is_full;
        self.full_disks.was_full = is_full;
        // A report expires on the peers, so it is repeated once per election timeout.
        let is_repeat_due =
            is_full && self.clock.tick.is_multiple_of(u64::from(self.config.election_ticks));
        if self.is_stopped_or_quarantined() || !(has_changed || is_repeat_due) {
            return;
        }

        if !is_full {
            slog::info!(self.config.logger, "the disk has free space again");
        } else if has_changed {
            slog::warn!(
                self.config.logger,
                "the disk is nearly full: free space; until then, this member rejects writes that \
                 grow the tree"
            );
        }

        // Each greeting includes the state of the sender's disk.
        let wants_reply = false;
        for member in self.others() {
            self.greet(member, wants_reply);
        }
        // This limits the attempts to transfer the leadership to one per election timeout.
        if is_repeat_due {
            self.yield_leadership();
        }
    }

    /// Transfers the leadership, because a leader with a full disk would have to reject writes.
    fn yield_leadership(&mut self) {
        if self.role() != Role::Leader {
            return;
        }
        let status = self.status();
        // Members with full disks are excluded. So is one that lags (is not `synced`), because the
        // leader accepts no writes until the target has caught up.
        let next = status.next_leader(&status.full_disks);
        if let Some(to) = next.filter(|id| status.synced.contains(id)) {
            slog::info!(self.config.logger, "transferring leadership to a member with free space";
                "peer" => to.as_u64());
            // A failed transfer is retried after an election timeout.
            let _ = self.transfer_leader(to);
        }
    }
}

/// The number of election timeouts for which a report of a full disk is valid. It is repeated once
/// in each, so a few lost greetings do not end it.
const REPORT_VALID_ELECTIONS: u64 = 4;
