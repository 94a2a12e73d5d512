//! Opening a store: locking, verifying and syncing it, and incrementing its boot counter
//! (docs/design/storage.md, "Opening").

use std::{io, path::Path, sync::Arc};

use sha2::{Digest, Sha256};

use crate::{
    base::{
        id::{Boot, ClusterId, NodeId, StoreId},
        mutant::Mutant,
    },
    core::{
        node::{Restored, RestoredSnapshot},
        wire::LogEntry,
    },
    storage::wal::{
        Wal, WalError, WalOptions,
        backlog::{RetainedEntries, backlog},
        chore,
        fs::{Fs, FsFile},
        log::{Active, KEPT_FREE_BYTES, Spare},
        manifest::{MANIFEST, Manifest, SnapshotFile, open_listed},
        names::FileKind,
        recover::{self, Recovered, Segment, segment_name},
        sector::SECTOR,
        sizing::Sizing,
        snapshot, watermark,
    },
};

/// Opens the store in `dir`. See [`Wal::open`].
pub(super) fn open(
    fs: Arc<dyn Fs>,
    dir: &Path,
    cluster: ClusterId,
    node: NodeId,
    options: WalOptions,
) -> Result<(Wal, Restored), WalError> {
    options.check()?;
    let not_made = |error| WalError::io("make", dir, error);
    let fs = fs.pin(dir).map_err(not_made)?.unwrap_or(fs);
    fs.create_dir(dir).map_err(not_made)?;
    let lock = lock(&*fs, dir)?;
    let names = fs.list(dir).map_err(|error| WalError::io("list", dir, error))?;
    let mut manifest = match Manifest::read(&*fs, dir)? {
        Some(manifest) => manifest,
        None => new_manifest(dir, &names, cluster, node, &options)?,
    };
    check_owner(dir, &manifest, cluster, node)?;

    let snapshot = read_snapshot(&*fs, dir, &manifest)?;
    let watermark = watermark::read(&*lock, dir, &manifest)?;
    let retained = RetainedEntries::new(options.retained_bytes());
    // Recovery keeps only the end of a long log, and releases the earlier entries.
    let mut first_released = None;
    let mut released = |entry: LogEntry| first_released = first_released.or(Some(entry.index));
    let mut recovered = recover::recover(&*fs, dir, &manifest, watermark, retained, &mut released)?;
    let first = first_released.or(recovered.retained.entries.front().map(|entry| entry.index));
    check_state(dir, &manifest, &recovered, first)?;
    check_not_rolled_back(&*fs, dir, &manifest, &recovered, &names)?;
    if Mutant::TailCutTooFar.active() && !recovered.cut_sectors.is_empty() {
        recovered.retained.entries.pop_back();
    }

    // The store has passed all checks. Only the code below modifies it.
    make_room(&*fs, dir, &names)?;
    if recovered.is_cut_ambiguous {
        // The cut batch may have been acknowledged, so the member must not vote yet. Record that
        // before zeroing the batch, or a crash in between would leave a log that looks intact.
        manifest.tail_cut_lsn = recovered.next_lsn;
        manifest.write(&*fs, dir)?;
    } else if recovered.local_after_cut {
        // The node has written its local record since an earlier cut. That local record says
        // whether it may vote, so the manifest need not remember the cut.
        manifest.tail_cut_lsn = 0;
    }
    make_tail_durable(&*fs, dir, &manifest, &recovered)?;
    drop_covered(&mut manifest, &mut recovered.segments, recovered.next_lsn);
    // All recovered batches are durable by now. The new boot gets a random nonce, by which peers
    // tell it from a boot of a copy of the store that has the same counter.
    manifest.synced_lsn = recovered.next_lsn - 1;
    manifest.boot.counter += 1;
    manifest.boot.nonce =
        u64::from_le_bytes(random_bytes(&options, "nonce", manifest.boot.counter)?);
    manifest.write(&*fs, dir)?;
    // The sizing decides which spares are worth keeping.
    let usual_batch_bytes = 0; // Unknown before the first write.
    let sizing = Sizing::new(&options, &manifest, recovered.segments.iter(), usual_batch_bytes);
    let (staged, spares) = remove_unreferenced(&*fs, dir, &manifest, &names, sizing)?;

    let mut restored = Restored::new(manifest.store, manifest.boot);
    // `carried` has the latest hard state and local record that recovery has found in the log.
    restored.hard_state = recovered.carried.hard_state;
    restored.local = recovered.carried.local.clone();
    restored.snapshot = snapshot;
    restored.tail_cut = manifest.tail_cut_lsn != 0;
    restored.entries = std::mem::take(&mut recovered.retained.entries).into();
    // The released entries are read again in pieces (`backlog`) while the node applies them. A
    // piece should add little to the memory of the retained entries.
    let piece_bytes = options.retained_bytes() / 4;
    let released = recovered.retained.last_released;
    restored.backlog =
        backlog(Arc::clone(&fs), dir.to_path_buf(), manifest.clone(), released, piece_bytes);

    let active = match recovered.segments.last() {
        Some(segment) => {
            let file = reopen(&*fs, &dir.join(segment_name(segment.sequence)))?;
            Some(Active::new(file, recovered.offset))
        }
        None => None,
    };
    let log = Wal::assemble(
        (fs, dir.to_path_buf(), lock, options),
        manifest,
        recovered,
        active,
        staged,
        spares,
    )?;
    Ok((log, restored))
}

fn lock(fs: &dyn Fs, dir: &Path) -> Result<Box<dyn FsFile>, WalError> {
    let path = dir.join(LOCK);
    match fs.lock(&path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(WalError::Locked { dir: dir.to_path_buf() })
        }
        locked => locked.map_err(|error| WalError::io("lock", &path, error)),
    }
}

/// Creates the manifest for a new store. Fails if the directory has files of an earlier store.
fn new_manifest(
    dir: &Path,
    names: &[String],
    cluster: ClusterId,
    node: NodeId,
    options: &WalOptions,
) -> Result<Manifest, WalError> {
    let is_of_a_store = |name: &&String| {
        use FileKind::{Segment, Snapshot, Spare};
        matches!(FileKind::of(name), Some(Segment(_) | Spare | Snapshot))
    };
    if let Some(file) = names.iter().find(is_of_a_store) {
        return Err(WalError::ManifestMissing { dir: dir.to_path_buf(), file: file.clone() });
    }
    Ok(Manifest {
        cluster,
        node,
        store: StoreId::from_bytes(random_bytes(options, "store", 0)?),
        // This is the key of the stamps.
        key: u64::from_le_bytes(random_bytes(options, "key", 0)?),
        boot: Boot { counter: 0, nonce: 0 },
        // Segments and batches are numbered from 1. There is no active segment yet.
        first_segment: 1,
        first_lsn: 1,
        active_segment: 0,
        active_length: 0,
        synced_lsn: 0,
        tail_cut_lsn: 0,
        next_serial: 1,
        snapshots: Vec::new(),
    })
}

/// Checks that the manifest belongs to this cluster and member, and that its numbers are in range.
fn check_owner(
    dir: &Path,
    manifest: &Manifest,
    cluster: ClusterId,
    node: NodeId,
) -> Result<(), WalError> {
    if manifest.cluster != cluster {
        return Err(WalError::OtherCluster {
            dir: dir.to_path_buf(),
            found: manifest.cluster,
            expected: cluster,
        });
    }
    if manifest.node != node {
        return Err(WalError::OtherNode {
            dir: dir.to_path_buf(),
            found: manifest.node,
            expected: node,
        });
    }
    let path = dir.join(MANIFEST);
    // The bound keeps these counters far from overflowing. Opening increments the boot counter, and
    // must not write a value that is out of range.
    let numbers = [
        manifest.boot.counter.saturating_add(1),
        manifest.first_segment,
        manifest.active_segment,
        manifest.first_lsn,
        manifest.synced_lsn,
        manifest.tail_cut_lsn,
        manifest.next_serial,
    ];
    let snapshots = manifest
        .snapshots
        .iter()
        .flat_map(|snapshot| [snapshot.index, snapshot.term, snapshot.serial]);
    let in_range = numbers.into_iter().chain(snapshots).all(|number| number < NUMBER_END);
    // Segments and batches are numbered from 1.
    let begins = manifest.first_segment >= 1 && manifest.first_lsn >= 1;
    // A store without segments has `active_segment == first_segment - 1`.
    if !in_range || !begins || manifest.active_segment + 1 < manifest.first_segment {
        return Err(WalError::corrupt(&path, 0, "a number is out of range"));
    }
    Ok(())
}

/// Reads the current snapshot, and checks that the older ones exist.
fn read_snapshot(
    fs: &dyn Fs,
    dir: &Path,
    manifest: &Manifest,
) -> Result<Option<RestoredSnapshot>, WalError> {
    for older in manifest.snapshots.iter().skip(1) {
        open_listed(fs, &dir.join(snapshot::file_name(older)))?;
    }
    let Some(current) = manifest.snapshots.first() else {
        return Ok(None);
    };
    let mut chunks = Vec::new();
    snapshot::read(fs, dir, manifest.store, current, |chunk| chunks.push(chunk))?;
    Ok(Some(RestoredSnapshot::new(current.index, current.term, chunks)))
}

/// Checks that the log, snapshot and manifest are consistent: nothing is missing up to the
/// snapshot's index, the commit index or the last batch known to be durable. `first` is the index
/// of the log's first entry.
fn check_state(
    dir: &Path,
    manifest: &Manifest,
    log: &Recovered,
    first: Option<u64>,
) -> Result<(), WalError> {
    let path = dir.join(segment_name(manifest.active_segment));
    let corrupt = |reason: String| Err(WalError::corrupt(&path, log.offset, reason));
    let snapshot = manifest.snapshots.first().map_or(0, |file| file.index);
    if first.is_some_and(|first| first > snapshot + 1) {
        return corrupt(format!(
            "the log begins at {first:?}, but the snapshot ends at {snapshot}"
        ));
    }
    let last = log.retained.last_index().unwrap_or(snapshot);
    if last < snapshot {
        return corrupt(format!("the log ends at {last}, before snapshot index {snapshot}"));
    }
    let commit = log.carried.hard_state.map_or(0, |state| state.commit);
    if commit > last {
        return corrupt(format!("the log ends at {last}, before commit index {commit}"));
    }
    if log.next_lsn <= manifest.synced_lsn {
        return corrupt(format!(
            "the log ends before batch {}, but batch {} was durable",
            log.next_lsn, manifest.synced_lsn
        ));
    }
    Ok(())
}

/// Checks that no segment after the active one has new items, which would mean that the manifest
/// was replaced by an older copy.
fn check_not_rolled_back(
    fs: &dyn Fs,
    dir: &Path,
    manifest: &Manifest,
    log: &Recovered,
    names: &[String],
) -> Result<(), WalError> {
    for name in names {
        if !matches!(FileKind::of(name), Some(FileKind::Segment(n)) if n > manifest.active_segment)
        {
            continue;
        }
        let path = dir.join(name);
        // A crash while a segment was being started leaves such a file too, but without new
        // sectors. Each sector names the batch that wrote it, so the first sector tells the two
        // apart.
        let mut sector = [0; SECTOR];
        let file = fs.open_read(&path).map_err(|error| WalError::io("open", &path, error))?;
        file.read_at(&mut sector, 0).map_err(|error| WalError::io("read", &path, error))?;
        if recover::is_beyond_log(&sector, manifest.key, log.next_lsn) {
            let reason = "the manifest is older than this segment, so it was rolled back";
            return Err(WalError::corrupt(&path, 0, reason));
        }
    }
    Ok(())
}

/// Removes spare segments and temporary files if the disk is full, so that the manifest can be
/// written and the member can start.
fn make_room(fs: &dyn Fs, dir: &Path, names: &[String]) -> Result<(), WalError> {
    if fs.free_bytes(dir).is_ok_and(|free| free >= KEPT_FREE_BYTES) {
        return Ok(());
    }
    let needless =
        |name: &&String| matches!(FileKind::of(name), Some(FileKind::Spare | FileKind::Temporary));
    let needless: Vec<String> = names.iter().filter(needless).cloned().collect();
    chore::remove_all(fs, dir, &needless)
}

/// Zeroes the sectors that are cut off, rewrites the last batch, and syncs, because Raft assumes
/// that recovered state is durable.
///
/// The rewrite is needed because a failed fsync in the previous process may have marked the batch's
/// pages clean. Only writing them again makes them durable.
fn make_tail_durable(
    fs: &dyn Fs,
    dir: &Path,
    manifest: &Manifest,
    log: &Recovered,
) -> Result<(), WalError> {
    fs.sync_dir(dir).map_err(|error| WalError::io("sync", dir, error))?;
    // The store has no segment yet.
    if manifest.active_segment < manifest.first_segment {
        return Ok(());
    }
    let path = dir.join(segment_name(manifest.active_segment));
    let file = reopen(fs, &path)?;
    let write = |bytes: &[u8], at| {
        file.write_at(bytes, at).map_err(|error| WalError::io("write", &path, error))
    };
    for place in &log.cut_sectors {
        write(&[0; SECTOR], *place)?;
    }
    if let Some((offset, bytes)) = &log.last_batch {
        write(bytes, *offset)?;
    }
    file.sync_data().map_err(|error| WalError::io("sync", &path, error))
}

/// Drops the segments covered by the snapshot, which has just been verified. A running member drops
/// them only after it has verified a new snapshot in the background. One that always restarts
/// before that would otherwise never drop any.
///
/// If the last segment has no batch yet, its predecessor is kept, because it holds the hard state
/// and the local record.
fn drop_covered(manifest: &mut Manifest, segments: &mut Vec<Segment>, next_lsn: u64) {
    let snapshot = manifest.snapshots.first().map_or(0, |file| file.index);
    // The last segment that has a batch stays, even if the snapshot covers it.
    let written = segments.iter().filter(|segment| segment.first_lsn < next_lsn).count();
    let full = written.saturating_sub(1);
    let covered =
        segments.iter().take(full).take_while(|segment| segment.index_max <= snapshot).count();
    segments.drain(..covered);
    if let Some(first) = segments.first() {
        manifest.first_segment = first.sequence;
        manifest.first_lsn = first.first_lsn;
    }
}

/// Removes the store's files that the manifest does not list, except for one staged snapshot and
/// the spares that are worth keeping. Returns those two.
fn remove_unreferenced(
    fs: &dyn Fs,
    dir: &Path,
    manifest: &Manifest,
    names: &[String],
    sizing: Sizing,
) -> Result<(Option<SnapshotFile>, Vec<Spare>), WalError> {
    let mut staged = None;
    let mut spares = Vec::new();
    let mut garbage = Vec::new();
    for name in names {
        let path = dir.join(name);
        let keep = match FileKind::of(name) {
            Some(FileKind::Temporary) => false,
            Some(FileKind::Segment(sequence)) => {
                (manifest.first_segment..=manifest.active_segment).contains(&sequence)
            }
            Some(FileKind::Spare) => {
                let file = match fs.open(&path) {
                    // Already removed by `make_room`.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    opened => opened.map_err(|error| WalError::io("open", &path, error))?,
                };
                let length = file.len().map_err(|error| WalError::io("measure", &path, error))?;
                let keep = sizing.wants_spare(length, &spares);
                if keep {
                    spares.push(Spare { name: name.clone(), length });
                }
                keep
            }
            Some(FileKind::Snapshot) if !is_listed(manifest, name) => {
                // The node may still install a snapshot that it had finished before the restart.
                staged = staged.or(verified_staged_snapshot(fs, dir, manifest, &path)?);
                staged.is_some_and(|file| snapshot::file_name(&file) == *name)
            }
            Some(FileKind::Snapshot | FileKind::Manifest) | None => true,
        };
        if !keep {
            garbage.push(name.clone());
        }
    }
    chore::remove_all(fs, dir, &garbage)?;
    Ok((staged, spares))
}

/// Returns the snapshot at `path` if it was finished but not installed, and passes verification.
fn verified_staged_snapshot(
    fs: &dyn Fs,
    dir: &Path,
    manifest: &Manifest,
    path: &Path,
) -> Result<Option<SnapshotFile>, WalError> {
    let current = manifest.snapshots.first().map_or(0, |file| file.serial);
    // Serial numbers give the order in which snapshots were begun. The numbers of later snapshots
    // continue from that of this file, so it must be far below their bound.
    let is_newer = |file: &SnapshotFile| file.serial > current && file.serial < NUMBER_END / 2;
    let Some(file) = snapshot::peek(fs, path, manifest.store)?.filter(is_newer) else {
        return Ok(None);
    };
    match snapshot::read(fs, dir, manifest.store, &file, drop) {
        Ok(()) => Ok(Some(file)),
        Err(WalError::Corrupt { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns `true` if the manifest lists the snapshot file called `name`.
fn is_listed(manifest: &Manifest, name: &str) -> bool {
    let mut files = manifest.snapshots.iter();
    files.any(|file| snapshot::file_name(file) == name)
}

fn reopen(fs: &dyn Fs, path: &Path) -> Result<Box<dyn FsFile>, WalError> {
    fs.open(path).map_err(|error| WalError::io("open", path, error))
}

/// Generates random bytes, from the configured entropy if set, or else from the operating system.
/// `purpose` and `counter` are hashed with the entropy, so that each use gets other bytes.
fn random_bytes<const N: usize>(
    options: &WalOptions,
    purpose: &str,
    counter: u64,
) -> Result<[u8; N], WalError> {
    let Some(entropy) = options.entropy else {
        return crate::sys::random::bytes().map_err(|reason| WalError::Entropy { reason });
    };
    let hash = Sha256::new()
        .chain_update(entropy)
        .chain_update(purpose)
        .chain_update(counter.to_le_bytes())
        .finalize();
    let mut out = [0; N];
    for (out, byte) in out.iter_mut().zip(hash) {
        *out = byte;
    }
    Ok(out)
}

/// The name of the file that is locked while the store is open.
pub(crate) const LOCK: &str = "LOCK";
/// The exclusive upper bound for numbers in a manifest.
pub(crate) const NUMBER_END: u64 = 1 << 62;
