//! The open log: appending batches to segments, and scheduling maintenance tasks
//! (docs/design/storage.md).
//!
//! Writes to a deleted file succeed, but no restart finds them. The log therefore checks after each
//! sync that the active segment still has a link, and again before it starts the next one. An idle
//! member checks it periodically. Before each write, the log checks that it is still the only
//! writer (docs/design/storage.md, "One writer").

mod install;
mod room;

use std::{
    collections::VecDeque,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    base::{
        id::{ClusterId, NodeId},
        mutant::Mutant,
    },
    core::node::{Restored, Write},
    storage::wal::{
        WalError, WalOptions, WalStatus,
        chore::{self, Chore, ChoreDone, Scrub, SegmentScrub, SnapshotScrub, Work},
        fs::{Fs, FsFile},
        manifest::{Manifest, Reservation, SnapshotFile},
        open,
        recover::{Recovered, Segment, follows, segment_name},
        sector::{SECTOR, STAMP, Sectors, Stamps, sectors_for},
        segment::{
            self, BATCH_HEADER_BYTES, BODY_BYTES_MAX, BatchHeader, Carried, SegmentHeader,
            encode_batch,
        },
        snapshot::SnapshotWriter,
        watermark,
    },
};

pub(super) use room::KEPT_FREE_BYTES;
use room::{Interrupted, WriteProgress};

/// A member's write-ahead log.
///
/// One thread owns the log. Maintenance tasks ([`Chore`]) run on other threads.
///
/// The log belongs to the process that has opened it, and to the directory that it has opened. It
/// fails with [`WalError::Forked`] in the child of a `fork`, and with [`WalError::Moved`] once the
/// directory has left its path.
///
/// ```
/// use quorate::{ClusterId, NodeId, node::Write, wal::Wal};
///
/// let directory = tempfile::tempdir()?;
/// let (cluster, node) = (ClusterId::named("orders"), NodeId::new(1).expect("from 1 on"));
/// let (mut wal, restored) = Wal::open(directory.path(), cluster, node)?;
/// assert_eq!(restored.boot.counter, 1);
/// wal.persist(&Write::default())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Wal {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    options: WalOptions,
    /// The directory lock, held while the log is open. The file contains the watermark.
    lock: Box<dyn FsFile>,
    manifest: Manifest,
    /// The temporary file that holds disk space for the next manifest.
    reservation: Option<Reservation>,
    /// Computes the stamps of the sectors.
    stamps: Stamps,
    /// The live segments, oldest first. The last one is active.
    segments: VecDeque<Segment>,
    /// `None` until the first segment of a new store is started.
    active: Option<Active>,
    /// The log sequence number (LSN) of the next batch.
    next_lsn: u64,
    /// The checksum of the last batch, which seeds the next batch's checksum.
    previous_crc: u32,
    /// The latest hard state and local record, which the first batch of each segment repeats.
    carried: Carried,
    /// The index of the last entry. Invariant: it is durable, and never below the current
    /// snapshot's index.
    last_index: u64,
    /// The snapshot that is being written.
    snapshot_writer: Option<SnapshotWriter>,
    /// The snapshot that is finished but not installed.
    staged: Option<SnapshotFile>,
    /// Whether the manifest on disk may list the staged snapshot, because an installation has
    /// failed after the manifest was renamed.
    staged_may_be_listed: bool,
    spares: Vec<Spare>,
    /// The number of names that spare segments were given in this boot.
    spares_made: u64,
    /// Whether the current snapshot has been read back and verified since it was written.
    is_snapshot_verified: bool,
    /// The index up to which the node no longer needs the entries.
    compact_to: u64,
    /// Files that the next maintenance task can remove.
    garbage: Vec<String>,
    /// Files that can be removed after the next manifest write. Until then, the manifest on disk
    /// may list them.
    garbage_after_manifest: Vec<String>,
    /// The maintenance tasks that were handed out and have not reported their result.
    running_chores: Vec<Work>,
    /// The position at which the next scrub continues.
    scrub_next: Option<Scrub>,
    /// Whether a maintenance task has failed for lack of space since a task last prepared a spare.
    /// While there is no spare, the disk then counts as full, whatever free space it reports.
    spare_lacked_space: bool,
    /// Whether preparing spares and verifying snapshots are paused after a transient error, until
    /// the next call of `scrub` or a successful removal.
    chores_paused: bool,
    /// The free disk space when it was last measured, or `u64::MAX` if no limit is known.
    free_bytes: u64,
    /// The estimated size of a snapshot that could not be completed for lack of space.
    failed_snapshot_bytes: u64,
    /// The write that has failed with a transient error, and must be retried before any other.
    interrupted: Option<Interrupted>,
    /// The error after which the log refuses all further writes.
    poisoned: Option<String>,
    /// The encoding of the current batch, kept for its allocation.
    buffer: Sectors,
    /// A moving average of the size of a batch, on which the size of new segments depends.
    usual_batch_bytes: u64,
    /// The calls of [`resume_chores`](Self::resume_chores) for which the log still counts as busy,
    /// because it has started a segment.
    busy_checks_left: u32,
    /// The number of batches that were synced since the log was opened.
    syncs: u64,
}

/// The segment being appended to.
#[derive(Debug)]
pub(super) struct Active {
    file: Box<dyn FsFile>,
    /// The position of the next batch, or 0 while not even the segment header is written.
    offset: u64,
}

impl Active {
    pub(super) fn new(mut file: Box<dyn FsFile>, offset: u64) -> Self {
        // The segment is written sequentially with a sync after each write, so caching is useless.
        file.bypass_cache();
        Self { file, offset }
    }
}

/// A preallocated or recycled segment file that is ready for use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Spare {
    pub(super) name: String,
    pub(super) length: u64,
}

impl Wal {
    /// Opens the store in `dir`, or creates one if there is none. Other files in the directory are
    /// ignored.
    ///
    /// Before returning, this reads, verifies and syncs the store, and durably increments its boot
    /// counter. Use [`open_with`](Self::open_with) to set options.
    ///
    /// # Errors
    ///
    /// Can return any [`WalError`] except `Poisoned`. Each error message includes a remedy. Corrupt
    /// files are left untouched.
    pub fn open(
        dir: &Path,
        cluster: ClusterId,
        node: NodeId,
    ) -> Result<(Self, Restored), WalError> {
        Self::open_with(dir, cluster, node, WalOptions::default())
    }

    /// Opens a store like [`open`](Self::open), with the given options.
    ///
    /// # Errors
    ///
    /// Fails like [`open`](Self::open), and with `Misuse` if an option is out of range.
    pub fn open_with(
        dir: &Path,
        cluster: ClusterId,
        node: NodeId,
        options: WalOptions,
    ) -> Result<(Self, Restored), WalError> {
        Self::open_on(Arc::new(super::OsFs), dir, cluster, node, options)
    }

    /// Opens a store like [`open_with`](Self::open_with), on any file system.
    pub(crate) fn open_on(
        fs: Arc<dyn Fs>,
        dir: &Path,
        cluster: ClusterId,
        node: NodeId,
        options: WalOptions,
    ) -> Result<(Self, Restored), WalError> {
        let dir = fs.absolute(dir);
        open::open(fs, &dir, cluster, node, options)
    }

    /// Builds the log from the state that `open` has recovered. `manifest.snapshots` has the
    /// current snapshot first.
    pub(super) fn assemble(
        (fs, dir, lock, options): (Arc<dyn Fs>, PathBuf, Box<dyn FsFile>, WalOptions),
        mut manifest: Manifest,
        recovered: Recovered,
        active: Option<Active>,
        staged: Option<SnapshotFile>,
        spares: Vec<Spare>,
    ) -> Result<Self, WalError> {
        // Each snapshot file has a unique serial number in its name. The manifest may be older than
        // the staged snapshot, and would then give that snapshot's number to another file.
        if let Some(staged) = &staged {
            manifest.next_serial = manifest.next_serial.max(staged.serial + 1);
        }
        let snapshot = manifest.snapshots.first().map_or(0, |file| file.index);

        let mut log = Self {
            fs,
            dir,
            options,
            lock,
            reservation: None,
            stamps: Stamps::new(manifest.key),
            segments: recovered.segments.into(),
            active,
            next_lsn: recovered.next_lsn,
            previous_crc: recovered.previous_crc,
            carried: recovered.carried,
            // The log has no entries if a snapshot has replaced them all.
            last_index: recovered.last_index.max(snapshot),
            snapshot_writer: None,
            staged,
            staged_may_be_listed: false,
            spares,
            spares_made: 0,
            // Opening has just read the whole snapshot.
            is_snapshot_verified: true,
            compact_to: 0,
            garbage: Vec::new(),
            garbage_after_manifest: Vec::new(),
            running_chores: Vec::new(),
            scrub_next: None,
            spare_lacked_space: false,
            chores_paused: false,
            free_bytes: u64::MAX,
            failed_snapshot_bytes: 0,
            interrupted: None,
            poisoned: None,
            buffer: Sectors::default(),
            usual_batch_bytes: 0,
            busy_checks_left: 0,
            syncs: 0,
            manifest,
        };
        log.refresh_free_bytes();
        if log.active.is_none() && log.spares.is_empty() {
            // Preallocate a segment for a new store, so that the first write does not wait for it.
            log.make_spare(log.next_segment_bytes())?;
        }
        log.reserve_manifest()?;
        Ok(log)
    }

    /// Makes a write durable, in this order: its snapshot steps, its batch, and its compaction.
    ///
    /// The local record, entries and hard state form one batch, which is atomic across a crash.
    /// Empty parts cost nothing. A batch costs one write and one `fdatasync` of the segment, and a
    /// small buffered write to the lock file. It occasionally starts a new segment.
    ///
    /// # Errors
    ///
    /// After a [transient](WalError::is_passing) error, retry the same write before any other; see
    /// also [`skip_snapshot`](Self::skip_snapshot). Any other error poisons the log, and the write
    /// may be on disk in full, in part or not at all.
    pub fn persist(&mut self, write: &Write) -> Result<(), WalError> {
        self.run_or_poison(|log| {
            let mut progress = log.resume(write)?;
            let result = log.persist_remaining(write, &mut progress);
            if let Some(error) = result.as_ref().err().filter(|error| error.is_passing()) {
                log.interrupt(write, progress, error);
            }
            result
        })
    }

    /// Performs the parts of `write` that `progress` does not list as complete, and records each in
    /// `progress`.
    fn persist_remaining(
        &mut self,
        write: &Write,
        progress: &mut WriteProgress,
    ) -> Result<(), WalError> {
        while let Some(step) = write.snapshot.get(progress.steps) {
            self.snapshot_step(step)?;
            progress.steps += 1;
        }
        let appends =
            write.local.is_some() || !write.entries.is_empty() || write.hard_state.is_some();
        if appends && !progress.appended {
            self.append(write)?;
            progress.appended = true;
        }
        // If `skip_snapshot` has abandoned the write's snapshot, the compaction that relies on it
        // is skipped too.
        match write.compact_to {
            Some(index) if !progress.without_snapshot => self.compact(index),
            _ => Ok(()),
        }
    }

    /// Returns whether the file that the log writes to has been deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.file.is_deleted())
    }

    /// Checks that the lock still excludes all other writers.
    fn check_lock(&self) -> Result<(), WalError> {
        let Err(error) = self.lock.check_lock() else { return Ok(()) };
        // The lock is the cause only if neither the directory nor the log itself is gone.
        self.fs.check_pinned()?;
        self.check_not_deleted()?;
        Err(error)
    }

    fn check_not_deleted(&self) -> Result<(), WalError> {
        if self.is_deleted() {
            let file = self.dir.join(segment_name(self.manifest.active_segment));
            return Err(WalError::Missing { file });
        }
        Ok(())
    }

    /// Returns the next maintenance task to run on a background thread, or `None` if none is due.
    pub fn chore(&mut self) -> Option<Chore> {
        if self.poisoned.is_some() {
            return None;
        }
        let is_running = |kind: fn(&Work) -> bool| self.running_chores.iter().any(kind);
        let is_preparing = is_running(|work| matches!(work, Work::Prepare { .. }));
        let is_verifying = is_running(|work| matches!(work, Work::Verify(_)));

        // A spare comes first, because without one a write would have to wait for its creation. The
        // current snapshot is verified so that the files that it makes obsolete can be dropped.
        // Removals are never paused, because they free space.
        let current = self.manifest.snapshots.first().copied();
        let work = if self.spares.is_empty() && !is_preparing && !self.chores_paused {
            Work::Prepare { name: self.spare_name(), length: self.next_segment_bytes() }
        } else if !self.is_snapshot_verified && !self.chores_paused && !is_verifying {
            Work::Verify(current?)
        } else if !self.garbage.is_empty() {
            Work::Remove(std::mem::take(&mut self.garbage))
        } else {
            return None;
        };
        Some(self.hand_out(work))
    }

    /// Returns a task that checks a bounded part of the full segments and retained snapshots for
    /// bit rot. Call this about once a second: a log that has become quiet also gives up its
    /// surplus spares here.
    ///
    /// Returns `None` if the previous scrub task is still running, or if there is nothing to check
    /// yet. After a lack of space, descriptors or memory, it first returns the task to be retried.
    pub fn scrub(&mut self) -> Option<Chore> {
        if let Some(chore) = self.resume_chores() {
            return Some(chore);
        }
        let busy = self.running_chores.iter().any(|work| matches!(work, Work::Scrub(_)));
        if busy || self.poisoned.is_some() {
            return None;
        }
        // A pass covers the full segments and then the snapshots. It starts over when it is
        // complete, or when its file has become obsolete.
        let next = self.scrub_next.take().filter(|place| self.is_live(place));
        let place = next
            .or_else(|| self.start_segment_scrub(0))
            .or_else(|| self.start_snapshot_scrub(0))?;
        Some(self.hand_out(Work::Scrub(place)))
    }

    /// Applies the result of a maintenance task.
    ///
    /// # Errors
    ///
    /// Returns the task's error and poisons the log, unless the error is
    /// [transient](WalError::is_passing). In that case the next [`scrub`](Self::scrub) retries the
    /// task, except that a removal of files is retried after the next write of the manifest.
    pub fn chore_done(&mut self, done: ChoreDone) -> Result<(), WalError> {
        if done.store != self.manifest.store {
            // The task is from a store that this one has replaced in the same directory.
            return Ok(());
        }
        self.run_or_poison(|log| {
            if let Some(at) =
                log.running_chores.iter().position(|work| is_same_task(work, &done.work))
            {
                log.running_chores.swap_remove(at);
            }
            log.refresh_free_bytes();
            match (done.work, done.result) {
                (work, Err(error)) if error.is_passing() => {
                    log.chores_paused = true;
                    log.spare_lacked_space |= matches!(error, WalError::NoSpace { .. });
                    match work {
                        // Retry the removal after the next manifest write.
                        Work::Remove(names) => log.garbage_after_manifest.extend(names),
                        Work::Scrub(place) => log.scrub_next = Some(place),
                        Work::Prepare { .. } | Work::Verify(_) | Work::CheckLock => {}
                    }
                    Ok(())
                }
                // The file became obsolete while it was being read, so the error is irrelevant.
                (Work::Verify(file), Err(_)) if !log.manifest.snapshots.contains(&file) => Ok(()),
                (Work::Scrub(place), Err(_)) if !log.is_live(&place) => Ok(()),
                (_, Err(error)) => Err(error),
                (Work::Prepare { name, length }, Ok(())) => {
                    log.spares.push(Spare { name, length });
                    log.spare_lacked_space = false;
                    Ok(())
                }
                // `run_or_poison` has made the check.
                (Work::CheckLock, Ok(())) => Ok(()),
                (Work::Verify(file), Ok(())) => log.snapshot_verified(&file),
                (Work::Remove(_), Ok(())) => {
                    // The paused tasks may succeed with the space that is now free.
                    log.chores_paused = false;
                    Ok(())
                }
                (Work::Scrub(place), Ok(())) => {
                    log.scrub_next = log.scrub_after(place);
                    Ok(())
                }
            }
        })
    }

    /// Returns the current status of the log.
    pub fn status(&self) -> WalStatus {
        WalStatus {
            segments: self.segments.len(),
            bytes: self.segments.iter().map(|segment| segment.length).sum(),
            syncs: self.syncs,
            synced_index: self.last_index,
            snapshot_index: self.snapshot_index(),
            snapshot_bytes: self.manifest.snapshots.iter().map(|file| file.length).sum(),
            staged: self.staged.map(|file| (file.index, file.term)),
            spares: self.spares.len(),
            no_space: !self.has_room(),
            room_bytes: self.room_bytes(),
            free_bytes: self.free_bytes,
            poisoned: self.poisoned.clone(),
        }
    }

    /// Runs `work` unless the log is poisoned. Poisons the log on any error that is not transient.
    fn run_or_poison(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), WalError>,
    ) -> Result<(), WalError> {
        if let Some(cause) = &self.poisoned {
            return Err(WalError::Poisoned { cause: cause.clone() });
        }
        let result = match self.check_lock().and_then(|()| work(self)) {
            Err(error) if !error.is_passing() && Mutant::DiskErrorForgiven.active() => Ok(()),
            result => result,
        };
        if let Some(error) = result.as_ref().err().filter(|error| !error.is_passing()) {
            self.poisoned = Some(error.to_string());
        }
        result
    }

    /// Appends the local record, entries and hard state of `write` as one batch. Starts a new
    /// segment if the batch does not fit into the active one.
    fn append(&mut self, write: &Write) -> Result<(), WalError> {
        self.check_entries(write)?;
        let batch_bytes = |carried: &Carried| {
            let body = segment::body_bytes(write, carried);
            if body > BODY_BYTES_MAX {
                let reason = format!("write of {body} bytes exceeds the limit of {BODY_BYTES_MAX}");
                return Err(WalError::misuse(reason));
            }
            Ok((sectors_for(BATCH_HEADER_BYTES + body) * SECTOR) as u64)
        };
        // An empty segment counts as having no room here, because its first batch needs more space
        // than the write alone. `ensure_empty_segment` keeps the segment if it has that space.
        let room = match (&self.active, self.segments.back()) {
            (Some(active), Some(segment)) if active.offset > 0 => segment.length - active.offset,
            _ => 0,
        };
        if room < batch_bytes(&Carried::default())? {
            // The first batch of a segment follows its header sector, and repeats the carried
            // state.
            self.ensure_empty_segment(SECTOR as u64 + batch_bytes(&self.carried)?)?;
        }
        self.write_batch(write)
    }

    /// Ensures that the active segment is empty and at least `bytes` long.
    fn ensure_empty_segment(&mut self, bytes: u64) -> Result<(), WalError> {
        let is_unused = matches!(self.active, Some(Active { offset: 0, .. }));
        match self.segments.back() {
            Some(segment) if is_unused && segment.length >= bytes => return Ok(()),
            // Opening takes a segment without a batch for corrupt unless it is the last one, so the
            // unused segment gets an empty batch before another follows it.
            Some(_) if is_unused => self.write_batch(&Write::default())?,
            _ => {}
        }
        self.next_segment(bytes)
    }

    /// Checks that the entries are consecutive, and either extend the log or replace its suffix.
    fn check_entries(&self, write: &Write) -> Result<(), WalError> {
        let Some(first) = write.entries.first() else {
            return Ok(());
        };
        let floor = self.snapshot_index();
        if first.index <= floor || first.index > self.last_index.saturating_add(1) {
            return Err(WalError::misuse(format!(
                "cannot append at index {}: the log ends at {} and the snapshot at {floor}",
                first.index, self.last_index
            )));
        }
        let mut pairs = write.entries.windows(2);
        if let Some(pair) = pairs.find(|pair| !follows(&pair[0], &pair[1])) {
            return Err(WalError::misuse(format!(
                "entry {} cannot follow entry {}",
                pair[1].index, pair[0].index
            )));
        }
        Ok(())
    }

    /// Appends one batch to the active segment and syncs it.
    fn write_batch(&mut self, write: &Write) -> Result<(), WalError> {
        let Some((active, segment)) = self.active.as_mut().zip(self.segments.back_mut()) else {
            return Err(WalError::misuse("there is no active segment"));
        };
        let is_first_batch = active.offset == 0;
        let stamp = self.stamps.of(self.next_lsn);
        self.buffer.restart(stamp);
        let nothing = Carried::default();
        let repeats_carried = is_first_batch && !Mutant::HardStateNotCarried.active();
        let carried = if repeats_carried { &self.carried } else { &nothing };
        if is_first_batch {
            // The segment's header is written with its first batch. The buffer adds the stamp of
            // each sector itself, so the stamp in the encoded header is skipped.
            let header = SegmentHeader {
                store: self.manifest.store,
                sequence: segment.sequence,
                length: segment.length,
                first_lsn: self.next_lsn,
                previous_crc: self.previous_crc,
            };
            self.buffer.put(&header.encode(stamp)[STAMP..]);
        }

        // `encode_batch` fills in `items` and `crc`.
        let header = BatchHeader {
            body_bytes: segment::body_bytes(write, carried) as u32,
            items: 0,
            lsn: self.next_lsn,
            sequence: segment.sequence,
            synced_index: self.last_index,
            offset: active.offset + self.buffer.as_slice().len() as u64,
            previous_crc: self.previous_crc,
            crc: 0,
        };
        let crc = encode_batch(&mut self.buffer, header, write, carried);

        let bytes = self.buffer.as_slice();
        let path = || self.dir.join(segment_name(segment.sequence));
        active
            .file
            .write_at(bytes, active.offset)
            .map_err(|error| WalError::io("write", &path(), error))?;
        active.file.sync_data().map_err(|error| WalError::io("sync", &path(), error))?;
        // Writes to a deleted file succeed, but no restart finds them.
        if active.file.is_deleted() {
            return Err(WalError::Missing { file: path() });
        }

        active.offset += bytes.len() as u64;
        // The newest batch has a weight of one eighth.
        self.usual_batch_bytes = (7 * self.usual_batch_bytes + bytes.len() as u64) / 8;
        self.syncs += 1;
        self.previous_crc = crc;
        self.next_lsn += 1;
        if let Some(last) = write.entries.last() {
            self.last_index = last.index;
            segment.index_max = segment.index_max.max(last.index);
        }
        if write.hard_state.is_some() {
            self.carried.hard_state = write.hard_state;
        }
        if let Some(local) = &write.local {
            self.carried.local = Some(local.clone());
            // `tail_cut_lsn` marks that opening has truncated a batch that may have been
            // acknowledged, so that the member must not vote yet. The node has now saved that fact
            // in its local record, so the manifest can drop the mark.
            self.manifest.tail_cut_lsn = 0;
        }
        // Record the batch outside the segment, so that opening can detect its later loss.
        watermark::write(&*self.lock, &self.dir, &self.manifest, self.next_lsn - 1)
    }

    /// Switches to a new segment of at least `bytes`.
    ///
    /// The segment is durably recorded in the manifest before its first item is written, so that
    /// recovery detects a missing segment.
    fn next_segment(&mut self, bytes: u64) -> Result<(), WalError> {
        self.check_not_deleted()?;
        let fits = |spare: &Spare| spare.length >= bytes;
        if !self.spares.iter().any(fits) {
            // The write waits while the spare is filled with zeros, which takes a sync for every
            // `SYNC_INTERVAL_BYTES`. Choose a length that needs only one, if the batch fits.
            self.make_spare(bytes.max(self.next_segment_bytes().min(chore::SYNC_INTERVAL_BYTES)))?;
        }
        let sequence = self.manifest.active_segment + 1;
        let dir = self.dir.clone();
        let name = segment_name(sequence);
        let path = dir.join(&name);
        let Some(at) = self.spares.iter().position(fits) else {
            return Err(WalError::misuse("the preallocated spare segment is missing"));
        };
        let Spare { name: spare, length } = &mut self.spares[at];
        let from = dir.join(&*spare);
        let length = *length;
        let file = self.fs.open(&from).map_err(|error| WalError::io("open", &from, error))?;
        // The spare already has this name if an earlier attempt has failed after the rename.
        if *spare != name {
            self.fs
                .rename(&from, &path)
                .map_err(|error| WalError::io("rename to", &path, error))?;
            // Record the new name, so that a retry after a transient error below finds the file.
            *spare = name;
        }
        self.fs.sync_dir(&dir).map_err(|error| WalError::io("sync", &dir, error))?;

        // If the manifest cannot be written, its copy in memory is restored, so that a retry starts
        // the same segment.
        let before = (self.manifest.active_segment, self.manifest.active_length);
        self.manifest.active_segment = sequence;
        self.manifest.active_length = length;
        if let Err(error) = self.write_manifest() {
            (self.manifest.active_segment, self.manifest.active_length) = before;
            return Err(error);
        }

        debug_assert!(length >= bytes, "the new segment must hold its first batch");
        self.spares.swap_remove(at);
        self.busy_checks_left = BUSY_CHECKS;
        self.active = Some(Active::new(file, 0));
        self.segments.push_back(Segment {
            sequence,
            length,
            index_max: 0,
            first_lsn: self.next_lsn,
            previous_crc: self.previous_crc,
        });
        Ok(())
    }

    /// Creates a spare segment of at least `bytes` on this thread.
    fn make_spare(&mut self, bytes: u64) -> Result<(), WalError> {
        let name = self.spare_name();
        let length = bytes.next_multiple_of(SECTOR as u64);
        chore::prepare(&*self.fs, &self.dir, &name, length)?;
        self.spares.push(Spare { name, length });
        Ok(())
    }

    /// Returns a new name for a spare. The boot counter distinguishes it from those of earlier
    /// boots.
    fn spare_name(&mut self) -> String {
        self.spares_made += 1;
        let boot = self.manifest.boot.counter;
        let made = self.spares_made;
        format!("{SPARE_PREFIX}{boot:x}-{made:x}.log")
    }

    /// Writes the manifest, recording the LSN of the last synced batch, and reserves disk space for
    /// the next one.
    fn write_manifest(&mut self) -> Result<(), WalError> {
        self.manifest.synced_lsn = self.next_lsn - 1;
        self.manifest.write_reserved(&*self.fs, &self.dir, self.reservation.take())?;
        self.garbage.append(&mut self.garbage_after_manifest);
        self.reserve_manifest()
    }

    fn snapshot_index(&self) -> u64 {
        self.manifest.snapshots.first().map_or(0, |file| file.index)
    }

    /// Records that `work` is in progress, and returns the task that performs it.
    fn hand_out(&mut self, work: Work) -> Chore {
        self.running_chores.push(work.clone());
        Chore { fs: Arc::clone(&self.fs), dir: self.dir.clone(), store: self.manifest.store, work }
    }

    /// Returns `true` if the file being scrubbed is still live.
    fn is_live(&self, place: &Scrub) -> bool {
        match place {
            Scrub::Segment(place) => place.sequence >= self.manifest.first_segment,
            Scrub::Snapshot(place) => self.manifest.snapshots.contains(&place.file),
        }
    }

    /// Starts a scrub of the first full segment numbered `sequence` or higher.
    fn start_segment_scrub(&self, sequence: u64) -> Option<Scrub> {
        let full = self.segments.len().saturating_sub(1);
        let mut segments = self.segments.iter().enumerate().take(full);
        let (nth, segment) = segments.find(|(_, segment)| segment.sequence >= sequence)?;
        Some(Scrub::Segment(SegmentScrub {
            sequence: segment.sequence,
            offset: 0,
            lsn: segment.first_lsn,
            chain: segment.previous_crc,
            end_lsn: self.segments.get(nth + 1)?.first_lsn,
        }))
    }

    /// Starts a scrub of the oldest snapshot numbered `serial` or higher.
    fn start_snapshot_scrub(&self, serial: u64) -> Option<Scrub> {
        let snapshots = self.manifest.snapshots.iter().filter(|file| file.serial >= serial);
        let file = *snapshots.min_by_key(|file| file.serial)?;
        Some(Scrub::Snapshot(SnapshotScrub { file, at: 0, crc: 0 }))
    }

    /// Returns the position at which scrubbing continues after a task has reached `place`.
    fn scrub_after(&self, place: Scrub) -> Option<Scrub> {
        match place {
            Scrub::Segment(segment) if segment.lsn < segment.end_lsn => Some(place),
            Scrub::Segment(segment) => self
                .start_segment_scrub(segment.sequence + 1)
                .or_else(|| self.start_snapshot_scrub(0)),
            Scrub::Snapshot(snapshot) if snapshot.at < snapshot.file.length => Some(place),
            Scrub::Snapshot(snapshot) => self.start_snapshot_scrub(snapshot.file.serial + 1),
        }
    }

    /// Returns a file of the store that all users of the machine can read, if there is one.
    pub(crate) fn find_exposed(&self) -> Option<PathBuf> {
        self.fs.find_exposed(&self.dir)
    }
}

impl fmt::Debug for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The buffers are omitted, because they can contain the hashes of passwords.
        f.debug_struct("Wal").field("dir", &self.dir).finish_non_exhaustive()
    }
}

/// Returns `true` if both describe the same task. A scrub advances its position while it runs, and
/// only one runs at a time, so any two scrubs match.
fn is_same_task(one: &Work, other: &Work) -> bool {
    match (one, other) {
        (Work::Scrub(_), Work::Scrub(_)) => true,
        _ => one == other,
    }
}

pub(super) const SPARE_PREFIX: &str = "spare-";
/// The number of snapshots to retain: the current one and its predecessor.
const SNAPSHOTS_KEPT: usize = 2;
/// The periodic checks without a new segment after which a log is quiet. They take about as long as
/// the shortest gap between two snapshots.
const BUSY_CHECKS: u32 = 10;
