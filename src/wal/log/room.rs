//! What a log needs of the disk and of the system, and what it does without.
//!
//! Invariant: what was refused for lack of something has changed nothing that counts, so it is done
//! again as if it had never been tried.

use crate::{
    node::{SnapshotWrite, Write},
    wal::{Chore, WalError, log::Wal},
};

/// A write that lacked something.
#[derive(Debug)]
pub(super) struct Interrupted {
    write: Write,
    progress: Progress,
}

/// How far a write has come.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Progress {
    /// Steps of its snapshot.
    pub(super) steps: usize,
    /// The snapshot was given up, and what would have been dropped for it stays.
    pub(super) without_snapshot: bool,
    /// Record, entries and hard state.
    pub(super) appended: bool,
}

impl Wal {
    /// Where `write` goes on, if it was interrupted.
    pub(super) fn resume(&mut self, write: &Write) -> Result<Progress, WalError> {
        match self.interrupted.take() {
            None => Ok(Progress::default()),
            Some(it) if it.write == *write => Ok(it.progress),
            Some(_) => Err(WalError::misuse("another write came before an interrupted one")),
        }
    }

    pub(super) fn interrupt(&mut self, write: &Write, progress: Progress) {
        self.interrupted = Some(Interrupted { write: write.clone(), progress });
    }

    /// Gives up the snapshot of the write that was interrupted, if nothing depends on it: the rest
    /// of the write need not wait for room then. Says whether it did; the node must be told, by
    /// [`Node::snapshot_dropped`](crate::node::Node::snapshot_dropped), before the write is.
    pub fn skip_snapshot(&mut self) -> bool {
        let Some(Interrupted { write, progress }) = &mut self.interrupted else {
            return false;
        };
        let left = write.snapshot.get(progress.steps..).unwrap_or_default();
        // A record that comes with its install may say that the snapshot stands.
        let needed = |step: &SnapshotWrite| match step {
            SnapshotWrite::Install { reset_log, .. } => *reset_log || write.local.is_some(),
            _ => false,
        };
        if left.is_empty() || left.iter().any(needed) {
            return false;
        }
        (progress.steps, progress.without_snapshot) = (write.snapshot.len(), true);
        self.discard();
        true
    }

    /// Asks how much the disk has left, and hands out again what has lacked something.
    pub(crate) fn try_again(&mut self) -> Option<Chore> {
        self.measure();
        if std::mem::take(&mut self.rests) { self.chore() } else { None }
    }

    /// Asks how much the disk has left.
    pub(super) fn measure(&mut self) {
        if let Ok(free) = self.fs.free_bytes(&self.dir) {
            self.free_bytes = free;
        }
    }

    /// Whether there is room for a snapshot like the last one, for the next segment, and for the
    /// manifest.
    pub(super) fn has_room(&self) -> bool {
        let spare = if self.spares.is_empty() { self.next_length() } else { 0 };
        let last = self.manifest.snapshots.first().map_or(0, |file| file.length);
        let staged = self.staging.as_ref().map_or(0, |staging| staging.length());
        let snapshot = last.max(self.snapshot_wanted).saturating_sub(staged);
        let refused = self.spare_refused && self.spares.is_empty();
        !refused && self.free_bytes >= spare + snapshot + KEPT_FREE_BYTES
    }

    /// What the log can still take without more of the disk.
    pub(super) fn room_bytes(&self) -> u64 {
        let spares: u64 = self.spares.iter().map(|spare| spare.length).sum();
        let active = match (&self.active, self.segments.back()) {
            (Some(active), Some(segment)) => segment.length - active.offset,
            _ => 0,
        };
        spares + active
    }

    /// The next bytes of a snapshot are written only if they leave room for the manifest.
    pub(super) fn check_staging(&mut self, bytes: usize) -> Result<(), WalError> {
        let Some(staging) = &self.staging else {
            return Ok(());
        };
        let free = self.fs.free_bytes(&self.dir).unwrap_or(u64::MAX);
        if free >= bytes as u64 + KEPT_FREE_BYTES {
            return Ok(());
        }
        // Nobody knows how long it gets: each further attempt begins with more room.
        self.snapshot_wanted = (staging.length() + bytes as u64) * 3 / 2;
        Err(WalError::no_space("write", staging.path()))
    }

    /// How long the next segment is: as long as the log already is, so that a small one stays
    /// small.
    pub(super) fn next_length(&self) -> u64 {
        self.options.next_length(self.log_bytes())
    }

    pub(super) fn log_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.length).sum()
    }
}

/// What the log leaves to others: to fill a disk would harm more than this member. A manifest
/// takes a block of it.
pub(in crate::wal) const KEPT_FREE_BYTES: u64 = 1 << 20;
