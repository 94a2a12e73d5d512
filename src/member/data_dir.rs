//! The data directory of an instance: its store, and the small files beside it
//! (docs/design/storage.md, "Files").
//!
//! The directory may be shared with other programs, so only files with known names are touched.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::settings::node_id;
use crate::{
    base::id::{ClusterId, NodeId},
    core::node::Restored,
    driver::Log,
    storage::wal::{self, Fs, FsFile, Wal, WalError, WalOptions},
};

/// A data directory, on the real file system or on that of the simulator.
pub(crate) struct DataDir {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) path: PathBuf,
    pub(crate) cluster: ClusterId,
    /// The source of random bytes, for member ids and for the store.
    pub(crate) random: Box<dyn FnMut() -> Result<[u8; 16], String> + Send>,
}

/// An open store.
#[derive(Debug)]
pub(super) struct InstanceStore {
    pub(super) id: NodeId,
    pub(super) log: Log,
    /// The state that was read from the files.
    pub(super) restored: Restored,
}

impl InstanceStore {
    /// Returns whether the store was created by a founder to bootstrap a cluster, and not to join
    /// one. Returns `None` if no node has used it.
    pub(super) fn is_of_founder(&self) -> Option<bool> {
        self.restored.is_of_founder()
    }
}

impl DataDir {
    /// Creates the directory, and completes an interrupted [`set_aside`](Self::set_aside). All
    /// later calls act on this directory, and fail once it has left its path.
    pub(super) fn prepare(&mut self) -> Result<(), WalError> {
        let not_created = |error| WalError::io("create", &self.path, error);
        if let Some(pinned) = self.fs.pin(&self.path).map_err(not_created)? {
            self.fs = pinned;
        }
        self.fs.create_dir(&self.path).map_err(not_created)?;
        if self.interrupted_move()?.is_some() {
            self.set_aside()?;
        }
        Ok(())
    }

    /// Returns the id of the member that owns the store, if its manifest is readable.
    pub(super) fn owner(&self) -> Result<Option<NodeId>, WalError> {
        Ok(wal::owner(&*self.fs, &self.path)?.map(|(_, id)| id))
    }

    /// Opens the store, or returns `None` if there is none.
    pub(super) fn open_store(&mut self) -> Result<Option<InstanceStore>, WalError> {
        if let Some(id) = self.owner()? {
            return self.open_or_create(id).map(Some);
        }
        // A temporary file is left by a crash during the creation of a store.
        match self.store_files()?.into_iter().find(|name| !name.ends_with(".tmp")) {
            Some(file) => Err(WalError::ManifestMissing { dir: self.path.clone(), file }),
            None => Ok(None),
        }
    }

    /// Creates an empty store. An existing one, which must be closed, is set aside first.
    pub(super) fn create_store(&mut self, id: NodeId) -> Result<InstanceStore, WalError> {
        if !self.store_files()?.is_empty() {
            self.set_aside()?;
        }
        self.open_or_create(id)
    }

    pub(super) fn random_id(&mut self) -> Result<NodeId, WalError> {
        self.random_bytes().map(|bytes| node_id(&bytes))
    }

    /// Moves the store, which must be closed, into a new subdirectory, and returns its path.
    pub(super) fn set_aside(&self) -> Result<PathBuf, WalError> {
        let _lock = self.lock()?;
        // The marker makes the next start complete the move, into the same subdirectory.
        let number = match self.interrupted_move()? {
            Some(number) => number,
            None => self.free_number()?,
        };
        self.write(MOVING, number.to_string().as_bytes())?;

        let target = self.aside(number);
        self.fs.create_dir(&target).map_err(|error| WalError::io("create", &target, error))?;
        for name in self.store_files()? {
            let file = self.path.join(&name);
            self.fs
                .rename(&file, &target.join(&name))
                .map_err(|error| WalError::io("move", &file, error))?;
        }

        self.sync(&target)?;
        self.sync(&self.path)?;
        self.remove(MOVING)?;
        Ok(target)
    }

    /// Like [`set_aside`](Self::set_aside), for the store of a member that was removed. The
    /// previous such store is deleted, because an instance may leave its cluster at every stop, and
    /// the stores would pile up.
    pub(super) fn set_aside_removed(&self) -> Result<PathBuf, WalError> {
        self.set_aside_as_latest(REMOVED)
    }

    /// Like [`set_aside`](Self::set_aside), for the store of a cluster that an anchor has replaced.
    /// The previous such store is deleted, because no operator cleans up after a recovery.
    pub(super) fn set_aside_replaced(&self) -> Result<PathBuf, WalError> {
        self.set_aside_as_latest(REPLACED)
    }

    /// Disposes of a store that no cluster needs any longer, because a restart on it could revive a
    /// cluster that has ended. The store is set aside as that of a removed member, or deleted if
    /// the disk is too full for that.
    pub(super) fn give_up_store(&self) -> Result<(), WalError> {
        if self.store_files()?.is_empty() {
            return Ok(());
        }
        match self.set_aside_removed() {
            Ok(_) => Ok(()),
            Err(WalError::NoSpace { .. }) => {
                let _lock = self.lock()?;
                // The manifest goes first, so that after a crash the remaining files count as a
                // damaged store.
                self.remove(wal::MANIFEST)?;
                for name in self.store_files()? {
                    self.remove(&name)?;
                }
                // The failed attempt to set the store aside may have left this marker.
                self.remove(MOVING)
            }
            Err(error) => Err(error),
        }
    }

    /// Sets the store aside with the file `marker`, and deletes the previous one with that marker.
    fn set_aside_as_latest(&self, marker: &str) -> Result<PathBuf, WalError> {
        let lock = self.lock()?;
        self.delete_marked_store(marker)?;
        // `set_aside` takes the lock itself.
        drop(lock);

        // The marker is written twice: in the data directory with the number of the subdirectory,
        // and as an empty file within that subdirectory. The second file proves later that the
        // subdirectory still has this store.
        let number = self.free_number()?;
        self.write(marker, number.to_string().as_bytes())?;
        let target = self.set_aside()?;
        let file = target.join(marker);
        self.fs.create(&file).map_err(|error| WalError::io("create", &file, error))?;
        self.sync(&target)?;
        Ok(target)
    }

    /// Frees disk space by deleting the last removed and the last replaced store. The next store of
    /// either kind would take their place in any case.
    pub(super) fn delete_expendable_stores(&self) -> Result<(), WalError> {
        self.delete_marked_store(REMOVED)?;
        self.delete_marked_store(REPLACED)
    }

    /// Deletes the last store that was set aside with the file `marker`.
    fn delete_marked_store(&self, marker: &str) -> Result<(), WalError> {
        let Some(number) = self.read_text(marker)?.and_then(|text| text.parse().ok()) else {
            return Ok(());
        };
        let dir = &self.aside(number);
        // An operator may have deleted that store, and the name may now be that of another.
        let names = self.fs.list(dir).unwrap_or_default();
        if !names.iter().any(|name| name == marker) {
            return Ok(());
        }

        let store = names.iter().map(String::as_str).filter(|name| wal::is_store_file(name));
        for name in store.chain([marker]) {
            let file = dir.join(name);
            self.fs.remove(&file).map_err(|error| WalError::io("remove", &file, error))?;
        }
        self.sync(dir)
    }

    /// Returns the first `bytes_max` bytes of a file, or `None` if it does not exist. With a limit
    /// of 0, this only tests for the file.
    pub(super) fn read(&self, name: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, WalError> {
        let path = self.path.join(name);
        match self.read_prefix(&path, bytes_max) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(WalError::io("read", &path, error)),
        }
    }

    /// Like [`read`](Self::read), for a small text file that may be damaged.
    pub(super) fn read_text(&self, name: &str) -> Result<Option<String>, WalError> {
        Ok(self
            .read(name, TEXT_BYTES_MAX)?
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Replaces a file atomically and durably.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> Result<(), WalError> {
        let staged = format!("{name}.new");
        // A crash may have left the temporary file behind.
        self.remove(&staged)?;
        let staged = self.path.join(staged);
        let path = self.path.join(name);
        self.write_and_rename(&staged, &path, bytes)
            .map_err(|error| WalError::io("write", &path, error))?;
        self.sync(&self.path)
    }

    /// Removes a file durably, if it exists.
    pub(super) fn remove(&self, name: &str) -> Result<(), WalError> {
        let path = self.path.join(name);
        match self.fs.remove(&path) {
            Ok(()) => self.sync(&self.path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(WalError::io("remove", &path, error)),
        }
    }

    fn read_prefix(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let file = self.fs.open_read(path)?;
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        let mut bytes = vec![0; length.min(bytes_max)];
        let count = file.read_at(&mut bytes, 0)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    fn write_and_rename(&self, staged: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.fs.create(staged)?;
        file.write_at(bytes, 0)?;
        file.sync_data()?;
        self.fs.rename(staged, path)
    }

    /// Returns the number of the subdirectory to which a store was being moved at a crash.
    fn interrupted_move(&self) -> Result<Option<u64>, WalError> {
        Ok(self.read_text(MOVING)?.and_then(|text| text.parse().ok()))
    }

    fn open_or_create(&mut self, id: NodeId) -> Result<InstanceStore, WalError> {
        // The log takes its random bytes from here, so that a simulation is repeatable. Its entries
        // are streamed, so that a long log need not be in memory all at once.
        let entropy = [self.random_bytes()?, self.random_bytes()?].concat().first_chunk().copied();
        let options = WalOptions { entropy, stream_entries: true, ..WalOptions::default() };
        let fs = Arc::clone(&self.fs);
        let (wal, restored) = Wal::open_on(fs, &self.path, self.cluster, id, options)?;
        Ok(InstanceStore { id, log: Log::Wal(Box::new(wal)), restored })
    }

    fn random_bytes(&mut self) -> Result<[u8; 16], WalError> {
        (self.random)().map_err(|reason| WalError::Entropy { reason })
    }

    /// Returns the names of the files in the directory that belong to the store.
    fn store_files(&self) -> Result<Vec<String>, WalError> {
        let mut names =
            self.fs.list(&self.path).map_err(|error| WalError::io("list", &self.path, error))?;
        names.retain(|name| wal::is_store_file(name));
        Ok(names)
    }

    /// Takes the lock that an open store holds, so that no node uses the files meanwhile.
    fn lock(&self) -> Result<Box<dyn FsFile>, WalError> {
        let path = self.path.join(wal::LOCK);
        self.fs.lock(&path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => WalError::Locked { dir: self.path.clone() },
            _ => WalError::io("lock", &path, error),
        })
    }

    fn sync(&self, dir: &Path) -> Result<(), WalError> {
        self.fs.sync_dir(dir).map_err(|error| WalError::io("sync", dir, error))
    }

    /// Returns the path of the subdirectory with this number.
    fn aside(&self, number: u64) -> PathBuf {
        self.path.join(format!("set-aside-{number}"))
    }

    /// Returns the lowest number whose subdirectory is missing or empty.
    fn free_number(&self) -> Result<u64, WalError> {
        let mut number = 1;
        loop {
            let path = self.aside(number);
            match self.fs.list(&path).map_err(|error| (error.kind(), error)) {
                Ok(names) if names.is_empty() => return Ok(number),
                Err((io::ErrorKind::NotFound, _)) => return Ok(number),
                // The name is taken, possibly by another user.
                Ok(_)
                | Err((io::ErrorKind::PermissionDenied | io::ErrorKind::NotADirectory, _))
                    if number < ASIDE_MAX =>
                {
                    number += 1;
                }
                Ok(_) => {
                    return Err(WalError::io("create", &path, io::ErrorKind::AlreadyExists.into()));
                }
                Err((_, error)) => return Err(WalError::io("list", &path, error)),
            }
        }
    }
}

impl fmt::Debug for DataDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataDir").field("path", &self.path).finish_non_exhaustive()
    }
}

/// The last known addresses of the members. It is only a hint.
pub(super) const MEMBERS: &str = "MEMBERS";
/// Exists once the instance has met a cluster without having its data, or has set a store aside.
/// The instance then never bootstraps one.
pub(super) const JOINS: &str = "JOINS";
/// Has one line for each recent replacement of a damaged store, so that the instance gives up on a
/// disk that keeps failing.
pub(super) const REPAIRS: &str = "REPAIRS";
/// The state from which a rescued cluster starts.
pub(super) const RESCUED: &str = "RESCUED";
/// Exists if the instance has an anchor, which tells `quorate rescue` not to require the addresses
/// of the lost members.
pub(super) const ANCHORED: &str = "ANCHORED";
/// Holds the lineage of the cluster that the instance has tried to found through its anchor.
pub(super) const FOUNDING: &str = "FOUNDING";
/// Holds the state of a cluster that the anchor no longer names, so that a later cluster can
/// continue from it. The file is deleted once the instance is a member again.
pub(super) const SURVIVOR: &str = "SURVIVOR";
/// Holds the number of the subdirectory with the last store of a removed member. An empty file of
/// this name marks that subdirectory.
const REMOVED: &str = "REMOVED";
/// Like [`REMOVED`], for the last store of a cluster that an anchor has replaced.
const REPLACED: &str = "REPLACED";
/// Holds the number of the subdirectory while a store is being moved there.
const MOVING: &str = "set-aside.pending";
/// The limit on a text file, which keeps a damaged one from exhausting the memory.
const TEXT_BYTES_MAX: usize = 128 << 10;
/// The highest number of a subdirectory for a store that is set aside.
const ASIDE_MAX: u64 = 10_000;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use parking_lot::Mutex;

    use super::*;
    use crate::storage::wal::{Fault, Keep, MemoryFs};

    #[test]
    fn a_removed_store_replaces_the_previous_one_and_no_other() {
        let id = NodeId::new(1).expect("not 0");
        let fs = MemoryFs::new();
        let mut dir = DataDir {
            fs: Arc::new(fs.clone()),
            path: "/data".into(),
            cluster: ClusterId::named("a"),
            random: Box::new(|| Ok([7; 16])),
        };
        let mut replace = |is_removed: bool| {
            drop(dir.create_store(id).expect("the disk works"));
            let target = if is_removed { dir.set_aside_removed() } else { dir.set_aside() };
            target.expect("the disk works")
        };
        // A store that is set aside as damaged is kept, while each removed one reuses the
        // subdirectory of the previous removed one.
        let damaged = replace(false);
        let removed = replace(true);
        assert_ne!(removed, damaged);
        assert_eq!([replace(true), replace(true)], [removed.clone(), removed.clone()]);

        // An operator deletes the removed store, and a damaged store takes its subdirectory, which
        // the next removed store must then leave alone.
        for name in fs.list(&removed).expect("the disk works") {
            fs.remove(&removed.join(name)).expect("the disk works");
        }
        assert_eq!(replace(false), removed);
        assert_ne!(replace(true), removed);
        for kept in [damaged, removed] {
            assert!(fs.list(&kept).expect("the disk works").contains(&wal::MANIFEST.to_owned()));
        }
    }

    #[test]
    fn setting_aside_survives_a_power_cut_and_leaves_other_files_alone() {
        let id = NodeId::new(1).expect("not 0");
        // The power is cut at each operation of the move in turn, until the move completes first.
        for operations in 1.. {
            let fs = MemoryFs::new();
            let mut dir = DataDir {
                fs: Arc::new(fs.clone()),
                path: "/data".into(),
                cluster: ClusterId::named("a"),
                random: Box::new(|| Ok([7; 16])),
            };
            drop(dir.create_store(id).expect("the disk works"));
            dir.write("notes.txt", b"foreign").expect("the disk works");
            let files = dir.store_files().expect("the disk works");

            fs.arm(&[Fault::PowerCut(operations)]);
            let is_complete = dir.set_aside().is_ok();
            // The restart loses all unsynced changes, and has no further fault.
            fs.crash(Keep::Nothing);
            fs.arm(&[]);
            dir.prepare().expect("the move is completed");
            assert_eq!(dir.read_text(MOVING).expect("readable"), None);
            let moved = fs.list(&dir.aside(1)).expect("the disk works");
            // Either the move had not begun, or all files have moved.
            match dir.open_store().expect("no store is left in pieces") {
                Some(_) => assert!(moved.is_empty() && !is_complete),
                None => assert_eq!(moved, files),
            }
            assert_eq!(dir.read_text("notes.txt").expect("readable").as_deref(), Some("foreign"));
            if is_complete {
                break;
            }
        }
    }

    #[test]
    fn a_new_store_sets_the_old_one_aside_and_a_failed_removal_is_an_error() {
        let fs = MemoryFs::new();
        let mut dir = DataDir {
            fs: Arc::new(fs.clone()),
            path: "/data".into(),
            cluster: ClusterId::named("a"),
            random: Box::new(|| Ok([7; 16])),
        };
        for number in [1, 2] {
            drop(dir.create_store(NodeId::new(number).expect("not 0")).expect("the disk works"));
        }
        assert_eq!(dir.owner().expect("readable"), NodeId::new(2));
        assert!(fs.contents(&dir.aside(1).join(wal::MANIFEST)).is_some());

        dir.write(JOINS, b"").expect("the disk works");
        // The next operation on the file system fails.
        fs.arm(&[Fault::Fail(1)]);
        assert!(dir.remove(JOINS).is_err());
    }

    /// A file system that records which directories have unsynced renames. `MemoryFs` makes a
    /// rename durable with either of its two directories, which POSIX does not promise.
    #[derive(Debug)]
    struct SeparateDirectories {
        fs: MemoryFs,
        unsynced: Mutex<BTreeSet<PathBuf>>,
    }

    impl Fs for SeparateDirectories {
        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            for file in [from, to] {
                self.unsynced.lock().insert(file.parent().expect("not the root").to_owned());
            }
            self.fs.rename(from, to)
        }

        fn sync_dir(&self, dir: &Path) -> io::Result<()> {
            self.unsynced.lock().remove(dir);
            self.fs.sync_dir(dir)
        }

        fn remove(&self, path: &Path) -> io::Result<()> {
            if path.ends_with(MOVING) {
                assert_eq!(*self.unsynced.lock(), BTreeSet::new(), "the move is not durable");
            }
            self.fs.remove(path)
        }

        fn create_dir(&self, dir: &Path) -> io::Result<()> {
            self.fs.create_dir(dir)
        }

        fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
            self.fs.list(dir)
        }

        fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
            self.fs.create(path)
        }

        fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
            self.fs.open(path)
        }

        fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
            self.fs.lock(path)
        }
    }

    #[test]
    fn the_marker_of_a_move_stays_until_both_directories_are_synced() {
        let fs = MemoryFs::new();
        let mut dir = DataDir {
            fs: Arc::new(SeparateDirectories { fs: fs.clone(), unsynced: Mutex::default() }),
            path: "/data".into(),
            cluster: ClusterId::named("a"),
            random: Box::new(|| Ok([7; 16])),
        };
        drop(dir.create_store(NodeId::new(1).expect("not 0")).expect("the disk works"));
        let target = dir.set_aside().expect("the disk works");
        assert!(fs.contents(&target.join(wal::MANIFEST)).is_some());
        assert_eq!(dir.read_text(MOVING).expect("readable"), None);
    }

    #[test]
    fn a_file_can_be_replaced_after_a_crash_has_left_its_staged_copy() {
        let dir = DataDir {
            fs: Arc::new(MemoryFs::new()),
            path: "/data".into(),
            cluster: ClusterId::named("a"),
            random: Box::new(|| Ok([7; 16])),
        };
        dir.write("peers.new", b"the longer text of an interrupted write").unwrap();
        dir.write("peers", b"short").unwrap();
        assert_eq!(dir.read_text("peers").unwrap().as_deref(), Some("short"));
    }
}
