//! Free space accounting, and recovery from a lack of space, descriptors or memory.
//!
//! Invariant: an operation that fails with a transient error has not changed any live state, so it
//! can be retried as if it had never been attempted. The exception is a failed sync of a snapshot
//! that is being written: that snapshot can only be skipped, and a retry of it fails with an I/O
//! error.

use std::mem;

use crate::{
    core::node::{SnapshotWrite, Write},
    storage::wal::{Chore, WalError, chore::Work, log::Wal, sizing::Sizing},
};

/// A write that failed with a transient error and must be retried.
#[derive(Debug)]
pub(super) struct Interrupted {
    write: Write,
    progress: WriteProgress,
    /// Whether the error was a lack of disk space.
    lacks_space: bool,
}

/// The parts of a write that have been completed.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct WriteProgress {
    /// The number of completed snapshot steps.
    pub(super) steps: usize,
    /// Whether the snapshot was abandoned. If so, the write's compaction is skipped too.
    pub(super) without_snapshot: bool,
    /// Whether the local record, entries and hard state have been appended.
    pub(super) appended: bool,
}

impl Wal {
    /// Returns the parts of `write` that an interrupted attempt has completed, or none if this is
    /// its first attempt. Fails if a different write was interrupted.
    pub(super) fn resume(&mut self, write: &Write) -> Result<WriteProgress, WalError> {
        match self.interrupted.take() {
            None => Ok(WriteProgress::default()),
            Some(interrupted) if interrupted.write == *write => Ok(interrupted.progress),
            Some(_) => {
                Err(WalError::misuse("an interrupted write must be retried before any other write"))
            }
        }
    }

    /// Records how far `write` got before a transient error, so that its retry resumes there.
    pub(super) fn interrupt(&mut self, write: &Write, progress: WriteProgress, error: &WalError) {
        let lacks_space = matches!(error, WalError::NoSpace { .. });
        self.interrupted = Some(Interrupted { write: write.clone(), progress, lacks_space });
        self.refresh_free_bytes();
    }

    /// Returns `true` if a write is waiting for disk space. The file system may still report free
    /// space then, for example if a quota is exhausted.
    fn waits_for_space(&self) -> bool {
        self.interrupted.as_ref().is_some_and(|interrupted| interrupted.lacks_space)
    }

    /// Reserves space for the next manifest, without which a spare segment is unusable on a full
    /// disk. Does nothing if the file system reports no limit, or if space, descriptors or memory
    /// are already lacking.
    pub(super) fn reserve_manifest(&mut self) -> Result<(), WalError> {
        if self.free_bytes == u64::MAX {
            return Ok(());
        }
        match self.manifest.reserve(&*self.fs, &self.dir) {
            Ok(reservation) => self.reservation = Some(reservation),
            Err(error) if error.is_passing() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Abandons the snapshot of an interrupted write if nothing depends on it, so that the rest of
    /// the write does not have to wait for free space.
    ///
    /// Returns `true` if the snapshot was abandoned. In that case, call
    /// [`Node::snapshot_dropped`](crate::node::Node::snapshot_dropped) before reporting the write
    /// to the node as persisted.
    pub fn skip_snapshot(&mut self) -> bool {
        let Some(Interrupted { write, progress, .. }) = &mut self.interrupted else {
            return false;
        };
        let left = write.snapshot.get(progress.steps..).unwrap_or_default();
        // The entries after a snapshot that resets the log depend on it. So may a local record in
        // the same write, which can state that the snapshot is installed.
        let needed = |step: &SnapshotWrite| match step {
            SnapshotWrite::Install { reset_log, .. } => *reset_log || write.local.is_some(),
            _ => false,
        };
        if left.is_empty() || left.iter().any(needed) {
            return false;
        }
        progress.steps = write.snapshot.len();
        progress.without_snapshot = true;
        self.discard_snapshot();
        true
    }

    /// Refreshes the free space, and returns the task to retry after a transient error, or one
    /// that removes surplus spares. The calls are the log's only measure of time.
    pub(crate) fn resume_chores(&mut self) -> Option<Chore> {
        if self.poisoned.is_none() && self.check_lock().is_err() {
            return Some(self.hand_out(Work::CheckLock));
        }
        self.refresh_free_bytes();
        let has_dropped = self.drop_surplus_spares();
        if mem::take(&mut self.chores_paused) || has_dropped { self.chore() } else { None }
    }

    /// Drops the spares that the log no longer needs, because it has become quiet or the disk is
    /// filling up. Returns whether there were any.
    fn drop_surplus_spares(&mut self) -> bool {
        if self.busy_checks_left == 0 {
            return false;
        }
        self.busy_checks_left -= 1;
        let sizing = self.sizing();
        let count = self.spares.len();
        for spare in mem::take(&mut self.spares) {
            // The first is the one that `chore` would otherwise prepare. A spare with the name of a
            // segment belongs to an interrupted write, and the manifest may list it.
            let is_needed = self.spares.is_empty() || self.interrupted.is_some();
            if is_needed || sizing.wants_spare(spare.length, &self.spares) {
                self.spares.push(spare);
            } else {
                self.garbage.push(spare.name);
            }
        }
        self.spares.len() < count
    }

    /// Refreshes the cached amount of free disk space.
    pub(super) fn refresh_free_bytes(&mut self) {
        // The value is only an estimate, so the previous one will do after an error.
        if let Ok(free) = self.fs.free_bytes(&self.dir) {
            self.free_bytes = free;
        }
    }

    /// Returns `true` if there is space for a snapshot of the expected size, the next segment and
    /// the manifest. Otherwise the node stops accepting proposals.
    pub(super) fn has_room(&self) -> bool {
        let spare_bytes = if self.spares.is_empty() { self.next_segment_bytes() } else { 0 };
        let last_snapshot_bytes = self.manifest.snapshots.first().map_or(0, |file| file.length);
        let written_bytes = self.snapshot_writer.as_ref().map_or(0, |writer| writer.length());
        // The next snapshot is expected to be as large as the last one, or as one that has failed
        // for lack of space. The part that is written already needs no further space.
        let snapshot_bytes =
            last_snapshot_bytes.max(self.failed_snapshot_bytes).saturating_sub(written_bytes);
        // A spare or a write that has failed for lack of space counts even if the file system
        // reports free space, as it does under a quota.
        let lacks_spare = self.spare_lacked_space && self.spares.is_empty();
        let needed_bytes = spare_bytes + snapshot_bytes + KEPT_FREE_BYTES;
        !lacks_spare && !self.waits_for_space() && self.free_bytes >= needed_bytes
    }

    /// Returns the number of bytes that can be appended without allocating more disk space.
    pub(super) fn room_bytes(&self) -> u64 {
        if self.waits_for_space() {
            return 0;
        }
        let spares: u64 = self.spares.iter().map(|spare| spare.length).sum();
        let active = match (&self.active, self.segments.back()) {
            (Some(active), Some(segment)) => segment.length - active.offset,
            _ => 0,
        };
        spares + active
    }

    /// Checks that writing `bytes` more of a snapshot leaves [`KEPT_FREE_BYTES`] free.
    pub(super) fn check_chunk_space(&mut self, bytes: usize) -> Result<(), WalError> {
        let Some(snapshot_writer) = &self.snapshot_writer else {
            return Ok(());
        };
        let free = self.fs.free_bytes(&self.dir).unwrap_or(u64::MAX);
        if free >= bytes as u64 + KEPT_FREE_BYTES {
            return Ok(());
        }
        // The snapshot's final size is unknown. From here on, `has_room` requires 1.5 times the
        // bytes that this attempt needed, so the estimate grows with each failure.
        self.failed_snapshot_bytes = (snapshot_writer.length() + bytes as u64) * 3 / 2;
        Err(WalError::no_space("write", snapshot_writer.path()))
    }

    pub(super) fn next_segment_bytes(&self) -> u64 {
        self.sizing().next_segment_bytes
    }

    pub(super) fn sizing(&self) -> Sizing {
        let sizing = Sizing::new(
            &self.options,
            &self.manifest,
            self.segments.iter(),
            self.usual_batch_bytes,
        );
        if self.busy_checks_left > 0 {
            sizing.when_busy(&self.options, self.free_bytes)
        } else {
            sizing
        }
    }
}

/// The disk space that the log leaves free, because a full disk harms other processes too. A
/// manifest may use one block of it.
pub(in crate::storage::wal) const KEPT_FREE_BYTES: u64 = 1 << 20;
