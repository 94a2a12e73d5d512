//! The state of the simulated disk: files, durable and pending directory entries, and faults.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use super::{
    Fault,
    file::{Inode, SECTOR},
};
use crate::{
    base::collections::{self, CollectOrdered, SlabMap},
    sys::platform::file::NO_DESCRIPTORS,
};

/// The contents of a `MemoryFs`, as a process sees them and as a crash would leave them.
#[derive(Clone, Debug, Default)]
pub(super) struct MemoryDisk {
    /// The files by inode number. Numbers are never reused.
    pub(super) inodes: SlabMap<u64, Inode>,
    /// The number of the most recently created file.
    pub(super) last_inode: u64,
    /// The directory entries that a process sees: the inode number of each path.
    pub(super) names: BTreeMap<PathBuf, u64>,
    /// The directory entries as of the last sync of each directory.
    pub(super) durable_names: BTreeMap<PathBuf, u64>,
    /// The changes that lead from `durable_names` to `names`, oldest first.
    pub(super) unsynced_names: Vec<NameChange>,
    /// The paths of the files that are locked.
    pub(super) locked: Vec<PathBuf>,
    /// The armed faults. Each strikes when its counter in `counts` reaches its number.
    pub(super) faults: Vec<Fault>,
    pub(super) counts: Counts,
    /// Whether a `PowerCut` has struck, so that all operations fail until the crash.
    pub(super) is_power_cut: bool,
    /// Whether a `LieSync` has struck, so that syncs of files succeed without effect.
    pub(super) ignores_syncs: bool,
    /// The maximum total size of the files, if limited.
    pub(super) capacity: Option<u64>,
    /// The number of crashes. Handles opened before the last crash are invalid.
    pub(super) crashes: u64,
    /// The number of writes so far, used to order them.
    pub(super) written: u64,
    /// While recording, a copy of the disk after each change.
    pub(super) recorded_copies: Option<Vec<MemoryDisk>>,
}

/// The numbers of operations since faults were last armed (set up to be injected).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) operations: u64,
    pub(super) writes: u64,
    pub(super) reads: u64,
    pub(super) syncs: u64,
    /// The operations that need a file descriptor.
    pub(super) openings: u64,
}

/// A directory change that is not yet durable: a creation, a removal or, with both parts, an atomic
/// rename.
#[derive(Clone, Debug)]
pub(super) struct NameChange {
    pub(super) removed: Option<PathBuf>,
    /// The new entry and its inode number.
    pub(super) new: Option<(PathBuf, u64)>,
}

impl MemoryDisk {
    /// Counts an operation and triggers any fault armed for it.
    ///
    /// An operation that is hit by a power cut may still take effect, so the caller applies its
    /// change first and then gets the error from [`check_power`](Self::check_power).
    pub(super) fn begin_change(&mut self) -> io::Result<()> {
        self.check_power()?;
        self.counts.operations += 1;
        let now = self.counts.operations;
        if self.is_armed(|fault| *fault == Fault::Fail(now)) {
            return Err(io::Error::other("the operation failed (injected)"));
        }
        self.is_power_cut = self.is_armed(|fault| *fault == Fault::PowerCut(now));
        Ok(())
    }

    /// Fails if the power has been cut.
    pub(super) fn check_power(&self) -> io::Result<()> {
        if self.is_power_cut {
            return Err(power_cut());
        }
        Ok(())
    }

    /// Counts an operation that has no effect if the power is cut during it.
    pub(super) fn begin_operation(&mut self) -> io::Result<()> {
        self.begin_change()?;
        self.check_power()
    }

    /// Counts an operation that needs a file descriptor. From the one that `Fault::NoDescriptors`
    /// names onwards, it fails with the platform's error code for too many open files.
    pub(super) fn take_descriptor(&mut self) -> io::Result<()> {
        self.counts.openings += 1;
        let openings = self.counts.openings;
        if self.is_armed(|fault| matches!(fault, Fault::NoDescriptors(from) if *from <= openings)) {
            return Err(io::Error::from_raw_os_error(NO_DESCRIPTORS[0]));
        }
        Ok(())
    }

    /// Fails if there is not enough space for files to grow by `bytes`.
    pub(super) fn take_space(&self, bytes: u64) -> io::Result<()> {
        if bytes > self.free_bytes() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    pub(super) fn free_bytes(&self) -> u64 {
        let Some(capacity) = self.capacity else {
            return u64::MAX;
        };
        let files = self.names.values().filter_map(|number| self.inodes.get(number));
        capacity.saturating_sub(files.map(|inode| inode.length).sum())
    }

    pub(super) fn is_armed(&self, matches: impl Fn(&Fault) -> bool) -> bool {
        self.faults.iter().any(matches)
    }

    /// Changes the visible directory entries, without making the change durable.
    pub(super) fn change_names(&mut self, removed: Option<PathBuf>, new: Option<(PathBuf, u64)>) {
        let change = NameChange { removed, new };
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
        self.record_copy();
    }

    /// Stores a new file, and returns its inode number.
    pub(super) fn add(&mut self, inode: Inode) -> u64 {
        self.last_inode += 1;
        self.inodes.insert(self.last_inode, inode);
        self.last_inode
    }

    /// Returns a file by inode number. An unlinked file that was already freed starts out empty.
    pub(super) fn inode(&mut self, number: u64) -> &mut Inode {
        self.inodes.entry(number).or_default()
    }

    /// Records a copy of the disk, if recording. Called after each change that can affect a crash.
    pub(super) fn record_copy(&mut self) {
        if let Some(mut recorded_copies) = self.recorded_copies.take() {
            recorded_copies.push(self.copy());
            self.recorded_copies = Some(recorded_copies);
        }
    }

    /// Copies the files and directory entries, without open handles or armed faults.
    pub(super) fn copy(&self) -> Self {
        let mut copy = Self { recorded_copies: None, ..self.clone() };
        copy.clear_locks_and_faults();
        copy
    }

    /// Releases all locks and clears all faults.
    pub(super) fn clear_locks_and_faults(&mut self) {
        self.locked.clear();
        self.faults.clear();
        self.counts = Counts::default();
        self.is_power_cut = false;
        self.ignores_syncs = false;
    }

    /// Makes the first `sectors` unsynced sector writes of all files durable, in write order, and
    /// reverts the rest. Each unsynced write has an undo record with the previous contents of its
    /// sectors.
    pub(super) fn keep_first(&mut self, sectors: u64) {
        let mut undos = Vec::new();
        for (number, inode) in &mut self.inodes {
            undos.extend(std::mem::take(&mut inode.undo).into_iter().map(|undo| (undo, *number)));
        }
        collections::sort_by_key(&mut undos, |(undo, _)| undo.write);
        // Undoing goes from the newest sector write to the oldest. `nth` is its position among all.
        let mut nth: u64 = undos.iter().map(|(undo, _)| undo.sectors).sum();
        for (undo, number) in undos.into_iter().rev() {
            let inode = self.inode(number);
            for (sector, before) in undo.sectors().collect::<Vec<_>>().into_iter().rev() {
                nth -= 1;
                if nth >= sectors {
                    inode.write_blocks(&before, sector * SECTOR);
                } else {
                    // The write survives, so the sector no longer counts as lost to an earlier
                    // failed sync, and the file is durably long enough to contain it.
                    inode.lost.remove(&sector);
                    let end = ((sector + 1) * SECTOR).min(inode.length);
                    inode.durable_length = inode.durable_length.max(end);
                }
            }
        }
    }

    /// Frees the contents of the files that have no name, and cannot regain one in a crash.
    pub(super) fn free_unlinked(&mut self) {
        let mut named = self.names.values().copied().collect_set();
        named.extend(self.durable_names.values());
        let pending = self.unsynced_names.iter().filter_map(|change| change.new.as_ref());
        named.extend(pending.map(|(_, number)| number));
        self.inodes.retain(|number, _| named.contains(number));
    }
}

impl NameChange {
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        let new = self.new.as_ref().map(|(path, _)| path.as_path());
        self.removed.as_deref().into_iter().chain(new)
    }

    pub(super) fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        if let Some(removed) = &self.removed {
            names.remove(removed);
        }
        if let Some((path, inode)) = &self.new {
            names.insert(path.clone(), *inode);
        }
    }
}

pub(super) fn power_cut() -> io::Error {
    io::Error::other("the power was cut (injected)")
}
