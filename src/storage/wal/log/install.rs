//! Snapshot installation and log compaction (docs/design/storage.md, "Manifest").
//!
//! Invariant: renaming the manifest is the commit point for a new snapshot or a new first segment.
//! The files that they replace are removed only afterwards.
//!
//! A snapshot from the leader replaces the whole log. For that, the log starts a new segment
//! without entries. It then writes a manifest that lists the new snapshot, and has the new segment
//! as its first, which drops all older segments. One rename commits both changes.

use crate::{
    core::node::{SnapshotWrite, Write},
    storage::wal::{
        WalError,
        log::{SNAPSHOTS_KEPT, Spare, Wal},
        manifest::{SNAPSHOTS_MAX, SnapshotFile},
        recover::segment_name,
        sector::{SECTOR, sectors_for},
        segment::{self, BATCH_HEADER_BYTES},
        snapshot::{self, SnapshotWriter},
    },
};

impl Wal {
    /// Performs one step of writing or installing a snapshot.
    pub(super) fn snapshot_step(&mut self, step: &SnapshotWrite) -> Result<(), WalError> {
        match step {
            SnapshotWrite::Begin { index, term } => {
                self.discard_snapshot();
                let serial = self.manifest.next_serial;
                self.manifest.next_serial += 1;
                let fs = &*self.fs;
                let store = self.manifest.store;
                let snapshot_writer =
                    SnapshotWriter::begin(fs, &self.dir, store, *index, *term, serial)?;
                self.snapshot_writer = Some(snapshot_writer);
                Ok(())
            }
            SnapshotWrite::Chunk { offset, bytes } => {
                self.check_chunk_space(bytes.len())?;
                match &mut self.snapshot_writer {
                    Some(snapshot_writer) => snapshot_writer.chunk(*offset, bytes),
                    None => Err(WalError::misuse("a snapshot `Chunk` must follow a `Begin`")),
                }
            }
            SnapshotWrite::Finish { length, crc } => match &mut self.snapshot_writer {
                Some(snapshot_writer) => {
                    self.staged =
                        Some(snapshot_writer.finish(&*self.fs, &self.dir, *length, *crc)?);
                    self.snapshot_writer = None;
                    // A snapshot has fit on the disk, so the size of an earlier one that did not is
                    // no longer relevant.
                    self.failed_snapshot_bytes = 0;
                    Ok(())
                }
                None => Err(WalError::misuse("a snapshot `Finish` must follow a `Begin`")),
            },
            SnapshotWrite::Install { index, term, reset_log } => {
                self.install(*index, *term, *reset_log)
            }
            SnapshotWrite::Discard => {
                self.discard_snapshot();
                Ok(())
            }
        }
    }

    /// Discards the snapshot that is being written, and the staged one. Their files are removed
    /// later.
    pub(super) fn discard_snapshot(&mut self) {
        if let Some(snapshot_writer) = self.snapshot_writer.take() {
            let name = snapshot_writer.path().file_name().and_then(|name| name.to_str());
            self.garbage.extend(name.map(str::to_owned));
        }
        // After a failed installation, the manifest on disk may list the file. Removing it before
        // the next manifest write would leave a store that cannot be opened.
        let may_be_listed = std::mem::take(&mut self.staged_may_be_listed);
        if let Some(staged) = self.staged.take() {
            let files =
                if may_be_listed { &mut self.garbage_after_manifest } else { &mut self.garbage };
            files.push(snapshot::file_name(&staged));
        }
    }

    /// Makes the staged snapshot current and, if `reset_log` is set, starts an empty log.
    ///
    /// Renaming the manifest commits both changes atomically. The files that they replace are
    /// removed only afterwards.
    fn install(&mut self, index: u64, term: u64, reset_log: bool) -> Result<(), WalError> {
        let Some(staged) = self.staged else {
            return Err(WalError::misuse("a snapshot `Install` must follow a `Finish`"));
        };
        let current = self.snapshot_index();
        if (staged.index, staged.term) != (index, term) || index < current {
            return Err(WalError::misuse(format!(
                "cannot install snapshot {index} (term {term}): the staged snapshot is {} (term \
                 {}) and the current one is {current}",
                staged.index, staged.term
            )));
        }
        if !reset_log && index > self.last_index {
            return Err(WalError::misuse(format!(
                "installing snapshot {index} requires `reset_log`, because the log ends at {}",
                self.last_index
            )));
        }
        if self.manifest.snapshots.len() >= SNAPSHOTS_MAX {
            // Old snapshots are dropped only once the newest is verified, and no maintenance task
            // has done that. Verify it here, because the manifest has no room for another.
            let newest = self.manifest.snapshots[0];
            snapshot::verify(&*self.fs, &self.dir, self.manifest.store, &newest)?;
            self.forget_older_snapshots();
        }
        // The state to return to if the manifest cannot be written, so that a retry starts afresh.
        let mut before = self.manifest.clone();
        let last_index = self.last_index;
        if reset_log {
            // The new log starts in a segment of its own, so that all earlier ones can be dropped.
            // Its first batch has no entries, and carries over the hard state and the local record.
            let body = segment::body_bytes(&Write::default(), &self.carried);
            let header_sectors = 1;
            let sectors = header_sectors + sectors_for(BATCH_HEADER_BYTES + body);
            self.ensure_empty_segment((sectors * SECTOR) as u64)?;
            let first_lsn = self.next_lsn;
            self.write_batch(&Write::default())?;
            // The new segment is durably listed by now, and stays active even if the installation
            // fails.
            before = self.manifest.clone();
            self.manifest.first_segment = self.manifest.active_segment;
            self.manifest.first_lsn = first_lsn;
            self.last_index = index;
        }
        self.manifest.snapshots.insert(0, staged);
        if let Err(error) = self.write_manifest() {
            self.manifest = before;
            self.last_index = last_index;
            // An error on the directory itself comes from its sync, after the rename. The new
            // manifest is then already in place. Only a shortage needs this flag, because any other
            // error poisons the log, which then does no further work.
            self.staged_may_be_listed |= error.is_shortage_at(&self.dir);
            return Err(error);
        }
        self.staged = None;
        self.staged_may_be_listed = false;
        self.is_snapshot_verified = false;
        if reset_log {
            // The old value of `compact_to` refers to the log that was just replaced.
            self.compact_to = 0;
            self.drop_segments();
        }
        Ok(())
    }

    /// Records that `file` was read back intact. If it is the current snapshot, the files that it
    /// makes obsolete can now be dropped.
    pub(super) fn snapshot_verified(&mut self, file: &SnapshotFile) -> Result<(), WalError> {
        if self.manifest.snapshots.first() != Some(file) {
            return Ok(());
        }
        self.is_snapshot_verified = true;
        self.drop_obsolete()
    }

    /// Drops the snapshots and segments that the current snapshot makes obsolete.
    fn drop_obsolete(&mut self) -> Result<(), WalError> {
        let before = self.manifest.clone();
        let garbage_before = self.garbage_after_manifest.len();
        self.forget_older_snapshots();
        self.raise_first_segment();
        if self.manifest == before {
            return Ok(());
        }
        match self.write_manifest() {
            Ok(()) => self.drop_segments(),
            Err(error) if error.is_passing() => {
                // Space, descriptors or memory are lacking. Roll back, and mark the snapshot as
                // unverified, because its next verification calls this function again.
                // `chores_paused` delays that verification until the next scrub, or until a file
                // has been removed.
                self.manifest = before;
                self.garbage_after_manifest.truncate(garbage_before);
                self.is_snapshot_verified = false;
                self.chores_paused = true;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Retains the two newest snapshots. The others are removed after the next manifest write.
    fn forget_older_snapshots(&mut self) {
        let kept = SNAPSHOTS_KEPT.min(self.manifest.snapshots.len());
        let older = self.manifest.snapshots.split_off(kept);
        self.garbage_after_manifest.extend(older.iter().map(snapshot::file_name));
    }

    /// Lets the log drop the segments that have no entries after `index`.
    pub(super) fn compact(&mut self, index: u64) -> Result<(), WalError> {
        if index > self.snapshot_index() {
            return Err(WalError::misuse(format!(
                "cannot compact the log to index {index}: the snapshot ends at {}",
                self.snapshot_index()
            )));
        }
        self.compact_to = self.compact_to.max(index);
        // Keep the log until the snapshot is verified: it is needed to rebuild a corrupt snapshot.
        if self.is_snapshot_verified { self.drop_obsolete() } else { Ok(()) }
    }

    /// Advances the manifest's first segment past all segments that are fully compacted.
    fn raise_first_segment(&mut self) {
        // The last segment is being appended to, and always stays.
        let full = self.segments.len().saturating_sub(1);
        let compacted = self
            .segments
            .iter()
            .take(full)
            .take_while(|segment| segment.index_max <= self.compact_to)
            .count();
        if compacted == 0 {
            return;
        }
        if let Some(first) = self.segments.get(compacted) {
            self.manifest.first_segment = first.sequence;
            self.manifest.first_lsn = first.first_lsn;
        }
    }

    /// Recycles obsolete segments as spares, or queues them for removal.
    fn drop_segments(&mut self) {
        while let Some(segment) = self.segments.front().copied() {
            if segment.sequence >= self.manifest.first_segment {
                break;
            }
            self.segments.pop_front();
            let name = segment_name(segment.sequence);
            // A segment is kept if it has a suitable size, and there are not enough spares yet.
            let is_reusable = self.sizing().wants_spare(segment.length, &self.spares);
            let spare = self.spare_name();
            let from = self.dir.join(&name);
            let to = self.dir.join(&spare);
            // The rename need not be durable: recovery ignores segments before the first one.
            if is_reusable && self.fs.rename(&from, &to).is_ok() {
                self.spares.push(Spare { name: spare, length: segment.length });
            } else {
                self.garbage.push(name);
            }
        }
    }
}
