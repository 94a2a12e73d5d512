//! An in-memory file system that simulates crashes and injected faults.
//!
//! **In a crash, unsynced data is lost, kept, or torn at sector boundaries.** File contents and
//! lengths become durable through `sync_data`, and directory entries through `sync_dir`. Neither
//! implies the other.
//!
//! A failed sync marks the dirty pages clean. They remain readable until a power cut loses them,
//! and no later sync persists them unless they are written again.
//!
//! Blocks that have only ever contained zeros use no memory.

mod disk;
mod file;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use self::{
    disk::{Counts, MemoryDisk, NameChange, power_cut},
    file::Inode,
};
use crate::storage::wal::{Fs, FsFile};

/// An in-memory file system. Clones share the same simulated disk.
#[derive(Clone, Default)]
pub struct MemoryFs {
    disk: Arc<Mutex<MemoryDisk>>,
}

/// A fault to inject.
///
/// The number `n` in each variant counts operations from 1, starting at [`MemoryFs::arm`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Fault {
    /// The `n`th write fails after half of its data has reached the page cache.
    FailWrite(u64),
    /// The `n`th write and all later ones fail because the disk is full.
    NoSpace(u64),
    /// The `n`th read fails.
    FailRead(u64),
    /// The `n`th file sync fails, and the file's dirty pages are marked clean.
    FailSync(u64),
    /// The `n`th file sync and all later ones report success without persisting anything.
    LieSync(u64),
    /// The power is cut at the `n`th operation. It and all later operations fail until
    /// [`MemoryFs::crash`] is called.
    PowerCut(u64),
    /// The `n`th operation of any kind fails without effect.
    Fail(u64),
    /// The `n`th open and all later ones fail because the process has no file descriptors left.
    /// Creating a file and syncing a directory also count as opens.
    NoDescriptors(u64),
}

/// The choice of the unsynced changes that survive a simulated power cut of a [`MemoryFs`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Keep {
    /// No unsynced change survives.
    Nothing,
    /// All unsynced changes survive.
    Everything,
    /// Each 512-byte sector, file length and directory change survives at random.
    Random {
        /// The random seed. The same seed keeps the same changes.
        seed: u64,
    },
    /// The earliest 512-byte sector writes and the earliest directory changes survive. A file grows
    /// only as far as its surviving data. [`MemoryFs::unsynced`] returns the totals.
    First {
        /// The number of sector writes to keep.
        sectors: u64,
        /// The number of directory changes to keep.
        names: u64,
    },
}

/// The number of changes that a power cut could lose.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Unsynced {
    /// The number of 512-byte sector writes. A sector that was written twice counts twice.
    pub sectors: u64,
    /// The number of file creations, renames and removals.
    pub names: u64,
}

impl MemoryFs {
    /// Creates an empty file system with no faults armed.
    pub fn new() -> Self {
        Self::default()
    }

    /// Replaces the armed faults and resets the operation counts.
    pub fn arm(&self, faults: &[Fault]) {
        let mut disk = self.disk();
        disk.faults = faults.to_vec();
        disk.counts = Counts::default();
        disk.ignores_syncs = false;
    }

    /// Limits the total size of all files to `bytes`. The default is unlimited.
    pub fn set_capacity(&self, bytes: u64) {
        self.disk().capacity = Some(bytes);
    }

    /// Simulates a power cut and a restart.
    ///
    /// `keep` selects the unsynced changes that survive. Open handles become invalid, locks are
    /// released, and faults are disarmed.
    pub fn crash(&self, keep: Keep) {
        let mut disk = self.disk();
        let mut random = match keep {
            Keep::Random { seed } => seed,
            _ => 0,
        };
        // `Keep::First` chooses its survivors below, and all other changes are lost.
        let mut survives = || match keep {
            Keep::Nothing | Keep::First { .. } => false,
            Keep::Everything => true,
            Keep::Random { .. } => next_random(&mut random) & 1 == 1,
        };
        let mut kept_names = 0;
        if let Keep::First { sectors, names } = keep {
            kept_names = names;
            disk.keep_first(sectors);
        }
        for inode in disk.inodes.values_mut() {
            inode.crash(&mut survives);
        }
        for (nth, change) in (0..).zip(std::mem::take(&mut disk.unsynced_names)) {
            if nth < kept_names || survives() {
                change.apply(&mut disk.durable_names);
            }
        }
        disk.names = disk.durable_names.clone();
        disk.free_unlinked();
        disk.clear_locks_and_faults();
        disk.crashes += 1;
    }

    /// Returns the number of changes that a power cut could lose now.
    pub fn unsynced(&self) -> Unsynced {
        let disk = self.disk();
        let sectors = disk.inodes.values().flat_map(|inode| &inode.undo).map(|undo| undo.sectors);
        Unsynced { sectors: sectors.sum(), names: disk.unsynced_names.len() as u64 }
    }

    /// Starts recording a copy of the disk after each write, sync, file creation, rename and
    /// removal. These are all the states in which a crash can occur.
    ///
    /// ```
    /// # use std::{path::Path, sync::Arc};
    /// # use quorate::{ClusterId, NodeId, internal::{Keep, MemoryFs, open_wal}, wal::WalError};
    /// # let (cluster, node) = (ClusterId::named("orders"), NodeId::new(1).expect("from 1 on"));
    /// let disk = MemoryFs::new();
    /// disk.record();
    /// let dir = Path::new("data");
    /// let open = |fs| open_wal(Arc::new(fs), dir, cluster, node, Default::default());
    /// open(disk.clone())?;
    /// for moment in disk.recorded() {
    ///     moment.crash(Keep::Nothing);
    ///     open(moment)?;
    /// }
    /// # Ok::<(), quorate::wal::WalError>(())
    /// ```
    pub fn record(&self) {
        self.disk().recorded_copies = Some(Vec::new());
    }

    /// Takes the copies made since [`record`](Self::record) or the previous call, oldest first.
    /// They have no open handles or armed faults.
    pub fn recorded(&self) -> Vec<Self> {
        let recorded_copies =
            self.disk().recorded_copies.as_mut().map(std::mem::take).unwrap_or_default();
        let disk = |disk| Self { disk: Arc::new(Mutex::new(disk)) };
        recorded_copies.into_iter().map(disk).collect()
    }

    /// Returns the number of file system operations since the last call of [`arm`](Self::arm). A
    /// test can simulate a power cut at each of them.
    pub fn operations(&self) -> u64 {
        self.disk().counts.operations
    }

    /// Returns the current contents of a file, or `None` if it does not exist.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.disk();
        let inode = disk.inodes.get(disk.names.get(path)?)?;
        let mut bytes = vec![0; inode.length as usize];
        inode.read(&mut bytes, 0);
        Some(bytes)
    }

    /// Durably creates or replaces a file, to simulate corruption or an operator's action.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut disk = self.disk();
        let mut inode = Inode::default();
        // The last argument orders unsynced writes. It is irrelevant, because this one is synced.
        inode.write(bytes, 0, 0);
        inode.sync();
        let number = disk.add(inode);
        disk.names.insert(path.to_path_buf(), number);
        disk.durable_names.insert(path.to_path_buf(), number);
    }

    /// Durably removes a file. Returns `true` if it existed.
    pub fn take(&self, path: &Path) -> bool {
        let mut disk = self.disk();
        disk.durable_names.remove(path);
        disk.names.remove(path).is_some()
    }

    /// Returns an independent copy of the disk, without open handles or armed faults.
    pub fn fork(&self) -> Self {
        let disk = self.disk().copy();
        Self { disk: Arc::new(Mutex::new(disk)) }
    }

    fn disk(&self) -> MutexGuard<'_, MemoryDisk> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for MemoryFs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The contents are omitted, because the files of a store can contain hashes of passwords.
        f.debug_struct("MemoryFs").finish_non_exhaustive()
    }
}

impl Fs for MemoryFs {
    fn create_dir(&self, _: &Path) -> io::Result<()> {
        // Directories are implicit in the paths of their files.
        self.disk().begin_operation()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut disk = self.disk();
        disk.begin_operation()?;
        let inside = disk.names.keys().filter(|path| path.parent() == Some(dir));
        let names = inside.filter_map(|path| path.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let mut disk = self.disk();
        disk.begin_operation()?;
        disk.take_descriptor()?;
        let number = *disk.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.handle(&disk, number, None))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let mut disk = self.disk();
        // Unlike `begin_operation`, `begin_change` lets an operation take effect although the power
        // is cut during it. `check_power` then reports the cut.
        disk.begin_change()?;
        disk.take_descriptor()?;
        if disk.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        // A full disk has no room even for an empty file.
        disk.take_space(1)?;
        let number = disk.add(Inode::default());
        disk.change_names(None, Some((path.to_path_buf(), number)));
        disk.check_power()?;
        Ok(self.handle(&disk, number, None))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.begin_change()?;
        let number = *disk.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        disk.change_names(Some(from.to_path_buf()), Some((to.to_path_buf(), number)));
        disk.check_power()
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.begin_change()?;
        if !disk.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        disk.change_names(Some(path.to_path_buf()), None);
        disk.check_power()
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.disk().free_bytes())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.begin_operation()?;
        disk.take_descriptor()?;
        let disk = &mut *disk;
        let inside = |path: &Path| path.parent() == Some(dir);
        let (synced, others): (Vec<NameChange>, _) = std::mem::take(&mut disk.unsynced_names)
            .into_iter()
            .partition(|change: &NameChange| change.paths().any(inside));
        disk.unsynced_names = others;
        for change in synced {
            change.apply(&mut disk.durable_names);
        }
        disk.free_unlinked();
        disk.record_copy();
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let mut disk = self.disk();
        disk.begin_operation()?;
        if disk.locked.iter().any(|locked| locked == path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        disk.locked.push(path.to_path_buf());
        let number = match disk.names.get(path) {
            Some(number) => *number,
            None => {
                let number = disk.add(Inode::default());
                disk.change_names(None, Some((path.to_path_buf(), number)));
                number
            }
        };
        Ok(self.handle(&disk, number, Some(path.to_path_buf())))
    }
}

impl MemoryFs {
    fn handle(&self, disk: &MemoryDisk, inode: u64, lock: Option<PathBuf>) -> Box<dyn FsFile> {
        Box::new(MemoryFile { disk: Arc::clone(&self.disk), crashes: disk.crashes, inode, lock })
    }
}

/// An open file of a [`MemoryFs`].
#[derive(Debug)]
struct MemoryFile {
    disk: Arc<Mutex<MemoryDisk>>,
    /// The disk's number of crashes when the file was opened.
    crashes: u64,
    inode: u64,
    /// The path that this handle keeps locked.
    lock: Option<PathBuf>,
}

impl MemoryFile {
    /// Locks the disk. Fails if it has crashed since the file was opened.
    fn disk(&self) -> io::Result<MutexGuard<'_, MemoryDisk>> {
        let disk = self.disk.lock().unwrap_or_else(PoisonError::into_inner);
        if disk.crashes != self.crashes {
            return Err(power_cut());
        }
        Ok(disk)
    }
}

impl FsFile for MemoryFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut disk = self.disk()?;
        disk.begin_operation()?;
        disk.counts.reads += 1;
        let reads = disk.counts.reads;
        if disk.is_armed(|fault| *fault == Fault::FailRead(reads)) {
            return Err(io::Error::other("unreadable sector (injected)"));
        }
        Ok(disk.inode(self.inode).read(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut disk = self.disk()?;
        disk.begin_change()?;
        disk.counts.writes += 1;
        let writes = disk.counts.writes;
        if disk.is_armed(|fault| matches!(fault, Fault::NoSpace(from) if *from <= writes)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let end = offset + bytes.len() as u64;
        let growth = end.saturating_sub(disk.inode(self.inode).length);
        disk.take_space(growth)?;
        let fails = disk.is_armed(|fault| *fault == Fault::FailWrite(writes));
        disk.written += 1;
        let number = disk.written;
        let bytes = if fails { &bytes[..bytes.len() / 2] } else { bytes };
        disk.inode(self.inode).write(bytes, offset, number);
        disk.record_copy();
        if fails {
            return Err(io::Error::other("the write failed (injected)"));
        }
        disk.check_power()
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut disk = self.disk()?;
        disk.begin_operation()?;
        disk.counts.syncs += 1;
        let syncs = disk.counts.syncs;
        let fails = disk.is_armed(|fault| *fault == Fault::FailSync(syncs));
        disk.ignores_syncs |= disk.is_armed(|fault| *fault == Fault::LieSync(syncs));
        let lies = disk.ignores_syncs;
        if !fails && !lies {
            disk.inode(self.inode).sync();
            disk.record_copy();
            return Ok(());
        }
        // Both a failed sync and one that only claims success lose the unsynced data.
        disk.inode(self.inode).mark_clean();
        if fails {
            return Err(io::Error::other("the sync failed (injected)"));
        }
        Ok(())
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.disk()?.inode(self.inode).drop_cached();
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let mut disk = self.disk()?;
        disk.begin_operation()?;
        Ok(disk.inode(self.inode).length)
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        // After a crash, `disk` fails: the lock was released then, and may now belong to another
        // handle.
        if let Some((path, mut disk)) = self.lock.take().zip(self.disk().ok()) {
            disk.locked.retain(|locked| *locked != path);
        }
    }
}

/// Returns the next output of a SplitMix64 generator.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
