//! Background file maintenance, which runs on another thread so that it does not delay log writes.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    base::id::StoreId,
    storage::wal::{
        WalError,
        fs::Fs,
        log::KEPT_FREE_BYTES,
        manifest::{SnapshotFile, open_listed},
        sector::SECTOR,
        segment::{BatchHeader, SegmentHeader, checksum},
        snapshot,
    },
};

/// A maintenance task to run on a background thread.
///
/// Pass the result of [`run`](Self::run) to [`Wal::chore_done`](crate::wal::Wal::chore_done).
#[must_use = "a dropped chore never runs, and blocks further chores of its kind"]
pub struct Chore {
    pub(super) fs: Arc<dyn Fs>,
    pub(super) dir: PathBuf,
    /// The store that issued the task. `ChoreDone` repeats this id, so that a later store in the
    /// same directory can ignore the result.
    pub(super) store: StoreId,
    pub(super) work: Work,
}

/// The result of a maintenance task.
#[derive(Debug)]
#[must_use = "the log cannot make progress until it receives this result"]
pub struct ChoreDone {
    pub(super) store: StoreId,
    /// The task. A scrub has advanced to the position at which the next one continues.
    pub(super) work: Work,
    pub(super) result: Result<(), WalError>,
}

/// The kind and the arguments of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Work {
    /// Creates a zero-filled spare segment.
    Prepare { name: String, length: u64 },
    /// Reads a snapshot back and verifies it.
    Verify(SnapshotFile),
    /// Removes files that are no longer referenced.
    Remove(Vec<String>),
    /// Verifies part of a full segment or a finished snapshot (storage rule S12).
    Scrub(Scrub),
    /// Does nothing. Its result makes an idle log report that it has lost its lock.
    CheckLock,
}

/// The position at which scrubbing continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scrub {
    Segment(SegmentScrub),
    Snapshot(SnapshotScrub),
}

/// A batch boundary in a full segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentScrub {
    /// The number of the segment.
    pub(super) sequence: u64,
    /// The offset of the next batch, or 0 if the segment header has not been read yet.
    pub(super) offset: u64,
    /// The LSN of the next batch.
    pub(super) lsn: u64,
    /// The checksum of the previous batch, which seeds the checksum of the next one.
    pub(super) chain: u32,
    /// The LSN of the first batch after this segment.
    pub(super) end_lsn: u64,
}

/// A position in a finished snapshot, with the checksum of the preceding bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SnapshotScrub {
    pub(super) file: SnapshotFile,
    pub(super) at: u64,
    pub(super) crc: u32,
}

impl Chore {
    /// Runs the task. This can block for about a second on a slow disk.
    pub fn run(mut self) -> ChoreDone {
        let result = match &mut self.work {
            Work::Prepare { name, length } => prepare(&*self.fs, &self.dir, name, *length),
            Work::Verify(file) => snapshot::verify(&*self.fs, &self.dir, self.store, file),
            Work::CheckLock => Ok(()),
            Work::Remove(names) => remove_all(&*self.fs, &self.dir, names),
            Work::Scrub(Scrub::Segment(place)) => scrub_segment(&*self.fs, &self.dir, place),
            Work::Scrub(Scrub::Snapshot(SnapshotScrub { file, at, crc })) => {
                snapshot::read_piece(&*self.fs, &self.dir, self.store, file, (at, crc), SCRUB_BYTES)
            }
        };
        ChoreDone { store: self.store, work: self.work, result }
    }
}

impl fmt::Debug for Chore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chore({:?})", self.work)
    }
}

/// Durably creates a zero-filled segment file called `name`.
///
/// The blocks are written rather than just allocated, so that overwriting them later changes no
/// metadata and each `fdatasync` costs a single device write.
pub(super) fn prepare(fs: &dyn Fs, dir: &Path, name: &str, length: u64) -> Result<(), WalError> {
    // The file gets its name only when it is complete, so that a crash leaves no partial spare.
    let temporary = dir.join(format!("{name}{}", snapshot::TEMPORARY_SUFFIX));
    let path = dir.join(name);

    // Check free space first, rather than filling the disk and failing. The log leaves
    // `KEPT_FREE_BYTES` to other processes.
    if fs.free_bytes(dir).is_ok_and(|free| free < length.saturating_add(KEPT_FREE_BYTES)) {
        return Err(WalError::no_space("make", &temporary));
    }

    if let Err(error) = create_zeroed(fs, &temporary, length) {
        // Free the space, and report the original error even if that fails.
        let _ = fs.remove(&temporary);
        return Err(error);
    }
    fs.rename(&temporary, &path).map_err(|error| WalError::io("rename to", &path, error))?;
    fs.sync_dir(dir).map_err(|error| WalError::io("sync", dir, error))
}

/// Creates the file at `path`, fills it with `length` zeros, and syncs it.
fn create_zeroed(fs: &dyn Fs, path: &Path, length: u64) -> Result<(), WalError> {
    let io = |op, error| WalError::io(op, path, error);
    let mut file = fs.create(path).map_err(|error| io("create", error))?;
    // Nothing reads these zeros, so they should not fill the page cache.
    file.bypass_cache();

    let zeros = vec![0; ZEROS_BYTES.min(length) as usize];
    let mut at = 0;
    while at < length {
        let count = (length - at).min(ZEROS_BYTES);
        file.write_at(&zeros[..count as usize], at).map_err(|error| io("fill", error))?;
        at += count;
        // Sync in steps, because a concurrent log write queues behind all unsynced data.
        if at % SYNC_INTERVAL_BYTES == 0 || at == length {
            file.sync_data().map_err(|error| io("sync", error))?;
        }
    }
    Ok(())
}

/// Removes files, ignoring those that do not exist.
pub(super) fn remove_all(fs: &dyn Fs, dir: &Path, names: &[String]) -> Result<(), WalError> {
    for name in names {
        let path = dir.join(name);
        match fs.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(WalError::io("remove", &path, error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Verifies batches until about `SCRUB_BYTES` have been read, and advances `place`.
fn scrub_segment(fs: &dyn Fs, dir: &Path, place: &mut SegmentScrub) -> Result<(), WalError> {
    let path = dir.join(super::recover::segment_name(place.sequence));
    let file = open_listed(fs, &path)?;
    // The page cache would hide damage on the device.
    file.drop_cached().map_err(|error| WalError::io("read", &path, error))?;
    let length = file.len().map_err(|error| WalError::io("measure", &path, error))?;
    let read = |offset: u64, count: u64| {
        let mut bytes = vec![0; count as usize];
        let got =
            file.read_at(&mut bytes, offset).map_err(|error| WalError::io("read", &path, error))?;
        bytes.truncate(got);
        Ok(bytes)
    };
    let rotten = |offset, lsn| {
        let reason = format!("batch {lsn} was durable but is no longer valid");
        WalError::corrupt(&path, offset, reason)
    };
    let stop = place.offset + SCRUB_BYTES;
    // A segment starts with a header of one sector, which has the seed of its first checksum.
    if place.offset == 0 {
        let header = SegmentHeader::decode(&read(0, SECTOR as u64)?)
            .filter(|header| header.first_lsn == place.lsn)
            .ok_or_else(|| rotten(0, place.lsn))?;
        place.chain = header.previous_crc;
        place.offset = SECTOR as u64;
    }
    while place.lsn < place.end_lsn && place.offset < stop {
        // The batch must be the expected one, and must end within the file.
        let header = BatchHeader::decode(&read(place.offset, SECTOR as u64)?)
            .filter(|header| {
                header.lsn == place.lsn
                    && header.stored_bytes() <= length.saturating_sub(place.offset)
            })
            .ok_or_else(|| rotten(place.offset, place.lsn))?;
        let sectors = read(place.offset, header.stored_bytes())?;
        if checksum(&sectors, place.chain) != header.crc {
            return Err(rotten(place.offset, place.lsn));
        }
        place.chain = header.crc;
        place.offset += header.stored_bytes();
        place.lsn += 1;
    }
    Ok(())
}

/// The size of one write of zeros.
const ZEROS_BYTES: u64 = 1 << 20;
/// The number of zeros that are written to a new segment between syncs. With more frequent syncs,
/// the log would fill segments on a slow disk faster than spares are prepared.
pub(super) const SYNC_INTERVAL_BYTES: u64 = 4 * ZEROS_BYTES;
/// The number of bytes that one scrub task reads.
const SCRUB_BYTES: u64 = 4 << 20;
