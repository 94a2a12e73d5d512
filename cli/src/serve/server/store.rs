//! Opening, discarding and setting aside the store in a data directory.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate::{
    ClusterId, NodeId,
    driver::Log,
    node::Restored,
    wal::{Fs as _, FsFile, OsFs, Wal, WalError, WalOptions, is_store_file},
};

use super::{Failure, ids};

/// An open store, which locks its directory.
pub(crate) struct Store {
    /// The member id that the store belongs to.
    pub(crate) id: NodeId,
    pub(crate) log: Log,
    pub(crate) restored: Restored,
}

impl Store {
    /// Opens the store of the server with the id `id`, under the member id that it has last taken.
    /// Creates a store for `id` if there is none.
    pub(crate) fn open(dir: &Path, cluster: ClusterId, id: NodeId) -> Result<Self, Failure> {
        if dir.join(INCOMPLETE).exists() {
            let removed = lock(dir).and_then(|_lock| change_files(dir, || remove_files(dir)));
            removed.map_err(|error| format!("{}: {error}", dir.display()))?;
        }
        let open = |id| {
            let mut options = WalOptions::default();
            options.stream_entries = true;
            let (wal, restored) = Wal::open_with(Arc::new(OsFs), dir, cluster, id, options)?;
            Ok(Self { id, log: Log::Wal(Box::new(wal)), restored })
        };
        Ok(match open(id) {
            Err(WalError::OtherNode { found, .. }) if ids::is_same_server(found, id) => {
                open(found)?
            }
            Err(error @ WalError::OtherCluster { .. }) => {
                return Err(format!(
                    "{error}. The name comes from --cluster-name or quorate.clusterName. To rename \
                     an ensemble, restore a backup with `quorate restore --name`"
                )
                .into());
            }
            opened => opened?,
        })
    }

    /// Moves the store of a removed member into a subdirectory, in place of the previous one.
    /// Returns that subdirectory.
    pub(crate) fn set_aside(self, dir: &Path) -> Result<PathBuf, Failure> {
        let target = dir.join(REMOVED);
        let move_files = || {
            for name in OsFs.list(dir)?.into_iter().filter(|name| is_store_file(name)) {
                OsFs.rename(&dir.join(&name), &target.join(&name))?;
            }
            OsFs.sync_dir(&target)
        };
        let emptied = OsFs.create_dir(&target).and_then(|()| remove_files(&target));
        let moved = emptied.and_then(|()| change_files(dir, move_files));
        moved.map_err(|error| format!("{}: {error}", target.display()))?;
        Ok(target)
    }

    /// Deletes a store that holds no cluster state. Other files in `dir` are kept.
    pub(crate) fn discard(self, dir: &Path) -> Result<(), Failure> {
        assert!(!self.restored.has_state(), "only an empty store may be discarded");
        let removed = change_files(dir, || remove_files(dir));
        Ok(removed.map_err(|error| format!("{}: {error}", dir.display()))?)
    }
}

/// Returns `true` if `dir` contains files of a store.
pub(crate) fn exists(dir: &Path) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(is_store_file))
}

/// Returns `true` if the server in `dir` has been removed from a cluster. That shows before the
/// store is moved, so that no crash leaves an empty directory in which a founder would bootstrap.
pub(crate) fn was_removed(dir: &Path) -> bool {
    dir.join(REMOVED).is_dir()
}

/// Takes the lock that an open store holds.
pub(crate) fn lock(dir: &Path) -> io::Result<Box<dyn FsFile>> {
    OsFs.lock(&dir.join(LOCK)).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other("another process uses the directory"),
        _ => error,
    })
}

/// Adds or removes the files of a store. If `change` is interrupted, the next [`Store::open`] finds
/// no store instead of a damaged one. The caller must hold the lock.
pub(crate) fn change_files(dir: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let sync = || OsFs.sync_dir(dir);
    File::create(dir.join(INCOMPLETE))?;
    sync()?;
    change()?;
    sync()?;
    OsFs.remove(&dir.join(INCOMPLETE))?;
    sync()
}

fn remove_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(is_store_file) {
            OsFs.remove(&entry.path())?;
        }
    }
    Ok(())
}

/// The file that marks the files of the store as incomplete.
const INCOMPLETE: &str = "INCOMPLETE";
/// The subdirectory with the store that the server had when it was last removed.
const REMOVED: &str = "removed";
pub(crate) const LOCK: &str = "LOCK";
