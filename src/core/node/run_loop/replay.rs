//! The replay of a log that is too long to be loaded at once (docs/design/storage.md, "Opening").
//!
//! The store then loads only the last entries, and reads the earlier ones, the *backlog*, in
//! pieces. The backlog consists of committed entries. Applying a piece of it gives the state that a
//! snapshot at its last entry would have, so Raft then starts as if from that snapshot.

use std::{fmt, panic::AssertUnwindSafe, sync::Arc};

use crate::core::{
    consensus::{Consensus, RestoredLog},
    node::{Node, OpenError, replication::log::Tail, run_loop::open::open_consensus},
    wire::{HardState, LogEntry},
};

/// A reader for the committed entries between a snapshot and the entries that were loaded.
///
/// It is a field of the public `Restored`, which must stay unwind-safe, cloneable and comparable
/// although a function is none of these.
pub(crate) struct ReplayBacklog(AssertUnwindSafe<Arc<ReadPieces>>);

/// A function that passes consecutive, non-empty pieces of the log to its argument.
type ReadPieces = dyn Fn(&mut dyn FnMut(Vec<LogEntry>)) -> Result<(), String> + Send + Sync;

impl ReplayBacklog {
    #[cfg(feature = "wal")]
    pub(crate) fn new(
        read: impl Fn(&mut dyn FnMut(Vec<LogEntry>)) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Self(AssertUnwindSafe(Arc::new(read)))
    }

    /// Reads the backlog from the store, and passes its pieces to `take` in order.
    pub(crate) fn read(&self, take: &mut dyn FnMut(Vec<LogEntry>)) -> Result<(), OpenError> {
        (*self.0)(take).map_err(|why| OpenError::Read { why })
    }
}

impl Clone for ReplayBacklog {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(Arc::clone(&self.0)))
    }
}

impl PartialEq for ReplayBacklog {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ReplayBacklog {}

impl fmt::Debug for ReplayBacklog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplayBacklog").finish_non_exhaustive()
    }
}

impl Node {
    /// Applies the backlog that follows the snapshot of `log`, and returns the Raft state machine
    /// for the rest. A node that may not apply entries keeps them in memory for Raft instead: one
    /// that has stopped, whose state has diverged (is quarantined), or whose bootstrap is not
    /// complete.
    pub(super) fn replay(
        &mut self,
        backlog: &ReplayBacklog,
        mut log: RestoredLog,
    ) -> Result<Consensus, OpenError> {
        let mut unapplied = Vec::new();
        // The callback cannot stop the reader, so it keeps the first error and skips the rest.
        let mut result = Ok(());
        backlog.read(&mut |entries| {
            // These entries count towards the next snapshot.
            self.log.schedule.growth.add(&entries);
            if self.is_stopped_or_quarantined() || !self.admission.takes_part_in_raft() {
                unapplied.extend(entries);
            } else if result.is_ok() {
                result = self.replay_piece(entries, &mut log);
            }
        })?;
        result?;
        log.entries.splice(..0, unapplied);
        open_consensus(&self.config, self.admission.incarnation().boot, log)
    }

    /// Applies committed entries, and advances the snapshot position of `log` past them.
    fn replay_piece(
        &mut self,
        entries: Vec<LogEntry>,
        log: &mut RestoredLog,
    ) -> Result<(), OpenError> {
        let &LogEntry { index, term, .. } = entries.last().expect("a piece is not empty");
        // Applying a membership change involves Raft, so each piece gets a Raft instance whose
        // commit index is the piece's last entry.
        let piece = RestoredLog {
            hard_state: HardState::new(log.hard_state.term, log.hard_state.vote, index),
            snapshot: log.snapshot.clone(),
            entries: entries.clone(),
            may_vote: false,
        };
        self.consensus = open_consensus(&self.config, self.admission.incarnation().boot, piece)?;
        // This exempts the piece from the budget of a drain, so that it is applied completely.
        self.unapplied.restored_through = index;
        self.unapplied.extend(entries);
        self.apply_committed();

        // The next Raft instance starts after this piece, and does not have its entries.
        self.log.tail = Tail::default();
        log.snapshot = self.membership.meta(index, term);
        Ok(())
    }
}
