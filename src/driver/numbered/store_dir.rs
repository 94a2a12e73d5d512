//! Opening, discarding and setting aside the store in the data directory of a server.
//!
//! A store is discarded only if it has no data. That of a removed member is set aside in a
//! subdirectory, where an operator can still recover it.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{Opening, Role, StoreAction, StoreFacts, StoreState, is_same_server};
use crate::{
    base::id::{ClusterId, NodeId},
    core::node::Restored,
    driver::Log,
    storage::wal::{Fs, FsFile, Wal, WalError, WalOptions, is_store_file},
};

/// The data directory of a server. It carries out the decisions of its
/// [`Supervisor`](super::Supervisor).
pub struct StoreDir {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    cluster: ClusterId,
    /// Returns the options for each opening of a store.
    pub(crate) options: Box<dyn FnMut() -> WalOptions>,
}

/// An open store, which locks its directory.
#[derive(Debug)]
pub struct OpenStore {
    /// The member id that the store belongs to.
    pub id: NodeId,
    /// Its log.
    pub log: Log,
    /// Its contents.
    pub restored: Restored,
}

impl StoreDir {
    /// The file that an open store locks.
    pub const LOCK: &str = "LOCK";

    /// Refers to the directory `path`, which need not exist.
    pub fn new(fs: Arc<dyn Fs>, path: &Path, cluster: ClusterId) -> Self {
        // Streaming the entries keeps a restart from loading the whole log into memory.
        let options = Box::new(|| WalOptions { stream_entries: true, ..WalOptions::default() });
        Self { path: fs.absolute(path), fs, cluster, options }
    }

    /// Opens the store of the server of `id`, under the member id that it has last taken. Creates a
    /// store for `id` if there is none. All later calls act on the same directory, and fail once it
    /// has left its path.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be used, or has the store of another server or cluster.
    pub fn open(&mut self, id: NodeId) -> Result<OpenStore, WalError> {
        let pinned = self.fs.pin(&self.path);
        if let Some(pinned) = pinned.map_err(|error| WalError::io("make", &self.path, error))? {
            self.fs = pinned;
        }

        if self.fs.open_read(&self.path.join(INCOMPLETE)).is_ok() {
            // A change of the files was interrupted, so the remaining ones are no valid store.
            let removed = self.remove_incomplete_store();
            removed.map_err(|error| WalError::io("empty", &self.path, error))?;
        }

        match self.open_as(id) {
            // The store belongs to a later id of the same server.
            Err(WalError::OtherNode { found, .. }) if is_same_server(found, id) => {
                self.open_as(found)
            }
            opened => opened,
        }
    }

    /// Returns the store for `opening`, in place of the one that is open.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be changed.
    pub fn prepare(&mut self, store: OpenStore, opening: Opening) -> Result<OpenStore, WalError> {
        let mut store = match opening.store {
            StoreAction::Keep => store,
            StoreAction::Discard => {
                self.discard(store)?;
                self.open(opening.id)?
            }
            StoreAction::SetAside => {
                self.set_aside(store)?;
                self.open(opening.id)?
            }
        };
        if opening.role == Role::Joiner {
            // The store may have an unfinished bootstrap from its time as a founder. That has the
            // same log index and term as the bootstrap of the cluster that it now joins, and must
            // not be mistaken for it.
            store.restored.abandon_bootstrap();
        }
        Ok(store)
    }

    /// Deletes a store that holds no cluster state. Other files in the directory are kept.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be changed.
    ///
    /// # Panics
    ///
    /// Panics if the store has data.
    pub fn discard(&self, store: OpenStore) -> Result<(), WalError> {
        assert!(!store.restored.has_state(), "only an empty store may be discarded");
        let removed = self.change_files(|| self.remove_files(&self.path));
        removed.map_err(|error| WalError::io("empty", &self.path, error))
    }

    /// Takes the lock that an open store holds.
    ///
    /// # Errors
    ///
    /// Fails if another process uses the directory.
    pub fn lock(&self) -> io::Result<Box<dyn FsFile>> {
        self.fs.lock(&self.path.join(Self::LOCK)).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::Error::other("another process uses the directory"),
            _ => error,
        })
    }

    /// Adds or removes the files of a store. If `change` is interrupted, the next
    /// [`open`](Self::open) finds no store instead of a damaged one. The caller must hold the lock.
    ///
    /// # Errors
    ///
    /// Returns the error of `change`, or of the file system.
    pub fn change_files(&self, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let marker = self.path.join(INCOMPLETE);
        match self.fs.create(&marker) {
            Ok(file) => drop(file),
            // An earlier change was interrupted, and has left its marker.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        // The marker must be durable before the first change, and until the last one is.
        self.fs.sync_dir(&self.path)?;

        change()?;
        self.fs.sync_dir(&self.path)?;

        self.fs.remove(&marker)?;
        self.fs.sync_dir(&self.path)
    }

    /// Describes the open store of `server`. `hides_data` is `false`, because only the caller can
    /// know whether the server has other data, such as ZooKeeper's, that its clients would no
    /// longer see if it founded an empty cluster.
    pub fn facts(&self, store: &OpenStore, server: NodeId) -> StoreFacts {
        // The subdirectory `REMOVED` proves a removal even while it is empty. It is created before
        // the store is moved, so that no crash leaves a data directory in which a founder would
        // bootstrap. A file system in memory lists no subdirectories, so the second condition looks
        // for files in `REMOVED`.
        let was_removed = self.names(&self.path).iter().any(|name| name == REMOVED)
            || !self.names(&self.removed_path()).is_empty();
        let state = StoreState::of(&store.restored, store.id, server);
        StoreFacts { state, id: store.id, was_removed, hides_data: false }
    }

    /// Returns the subdirectory with the store that the server had when it was last removed.
    pub fn removed_path(&self) -> PathBuf {
        self.path.join(REMOVED)
    }

    fn open_as(&mut self, id: NodeId) -> Result<OpenStore, WalError> {
        let fs = Arc::clone(&self.fs);
        let (wal, restored) = Wal::open_on(fs, &self.path, self.cluster, id, (self.options)())?;
        Ok(OpenStore { id, log: Log::Wal(Box::new(wal)), restored })
    }

    /// Moves the store of a removed member into a subdirectory, in place of the previous one.
    ///
    /// The store is held until its files have moved, because it has the directory's lock.
    fn set_aside(&self, _locked: OpenStore) -> Result<(), WalError> {
        let target = self.removed_path();
        self.move_store(&target).map_err(|error| WalError::io("move the store to", &target, error))
    }

    fn move_store(&self, target: &Path) -> io::Result<()> {
        self.fs.create_dir(target)?;
        // Only the store of the latest removal is kept.
        self.remove_files(target)?;
        self.change_files(|| {
            for name in self.fs.list(&self.path)?.into_iter().filter(|name| is_store_file(name)) {
                self.fs.rename(&self.path.join(&name), &target.join(&name))?;
            }
            self.fs.sync_dir(target)
        })
    }

    fn remove_incomplete_store(&self) -> io::Result<()> {
        let _lock = self.lock()?;
        self.change_files(|| self.remove_files(&self.path))
    }

    /// Removes the files of the store in `dir`, and keeps any others.
    fn remove_files(&self, dir: &Path) -> io::Result<()> {
        for name in self.fs.list(dir)?.into_iter().filter(|name| is_store_file(name)) {
            self.fs.remove(&dir.join(name))?;
        }
        Ok(())
    }

    /// Returns the names in `dir`, or none if it cannot be listed.
    fn names(&self, dir: &Path) -> Vec<String> {
        self.fs.list(dir).unwrap_or_default()
    }
}

impl fmt::Debug for StoreDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreDir").field("path", &self.path).finish_non_exhaustive()
    }
}

/// The file that marks the files of the store as incomplete.
const INCOMPLETE: &str = "INCOMPLETE";
/// The subdirectory for the store of a removed member.
const REMOVED: &str = "removed";
