//! The file system of one open directory (docs/design/storage.md, "One writer").

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{Fs, FsFile, OsFile, OsFs};
use crate::{
    base::collections,
    storage::wal::WalError,
    sys::platform::{Creator, Directory, FileLock, OpenMode},
};

/// The files in a directory and in its direct subdirectories.
///
/// Each operation fails once the directory has left its path, and in the child of a `fork`. One
/// that coincides with a move still acts on the directory that was opened.
#[derive(Debug)]
pub(super) struct PinnedFs {
    path: PathBuf,
    directory: Directory,
    creator: Creator,
}

impl PinnedFs {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let directory = Directory::open(path)?;
        Ok(Self { path: path.to_owned(), directory, creator: Creator::current() })
    }

    /// Checks that the directory may be used, and returns `path` relative to it.
    fn relative<'a>(&self, path: &'a Path) -> io::Result<&'a Path> {
        // `WalError::io` unwraps this error.
        self.check_pinned().map_err(io::Error::other)?;
        let relative = path.strip_prefix(&self.path).map_err(io::Error::other)?;
        Ok(if relative.as_os_str().is_empty() { Path::new(ITSELF) } else { relative })
    }

    fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn FsFile>> {
        Ok(Box::new(OsFile::new(self.directory.open_file(self.relative(path)?, mode)?)))
    }
}

impl Fs for PinnedFs {
    fn check_pinned(&self) -> Result<(), WalError> {
        if self.creator.is_forked() {
            return Err(WalError::Forked { path: self.path.clone() });
        }
        if self.directory.is_displaced() {
            return Err(WalError::Moved { path: self.path.clone() });
        }
        Ok(())
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let relative = self.relative(dir)?;
        // `Fs::pin` has made the directory itself durable.
        if dir == self.path {
            return Ok(());
        }
        match self.directory.create_directory(relative) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created?,
        }
        self.directory.sync(Path::new(ITSELF))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = self.directory.list(self.relative(dir)?)?;
        collections::sort(&mut names);
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.open_file(path, OpenMode::Write)
    }

    fn open_read(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.open_file(path, OpenMode::Read)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.open_file(path, OpenMode::Create)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.directory.rename(self.relative(from)?, self.relative(to)?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.directory.remove(self.relative(path)?)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.directory.sync(self.relative(dir)?)
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.directory.space()?.known_free_bytes().unwrap_or(u64::MAX))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let relative = self.relative(path)?;
        let directory = self.directory.open_file(Path::new(ITSELF), OpenMode::Read);
        let directory_lock = match directory.and_then(|directory| FileLock::acquire(&directory)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            // NFS and Windows lock no directory. The lock on the file remains.
            result => result.ok(),
        };
        let file = self.directory.open_file(relative, OpenMode::WriteOrCreate)?;
        let locked = OsFile::locked(file, path, directory_lock)?;
        // A move at that moment would look like a file system without constant identities.
        self.check_pinned().map_err(io::Error::other)?;
        Ok(Box::new(locked))
    }

    fn find_exposed(&self, dir: &Path) -> Option<PathBuf> {
        OsFs.find_exposed(dir)
    }
}

/// The relative path of the directory itself.
const ITSELF: &str = ".";
