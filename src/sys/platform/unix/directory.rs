//! An open directory on Unix. These comments also state what the methods of the same name must do
//! on Windows.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, Dir, Mode, OFlags, fstatvfs, mkdirat, openat, renameat, unlinkat},
    io::retry_on_intr,
};

use super::file::{self, DIRECTORY_MODE, FILE_MODE};
use crate::sys::platform::{OpenMode, Space};

/// A directory whose methods keep acting on it after it was moved. Their paths are relative to it,
/// and `.` is the directory itself.
#[derive(Debug)]
pub(crate) struct Directory {
    file: File,
    /// The path at which it was opened, or `None` if the file system gives it no constant identity.
    path: Option<PathBuf>,
}

impl Directory {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let has_identity = file::identity(&file)? == file::identity_at(path)?;
        Ok(Self { file, path: has_identity.then(|| path.to_owned()) })
    }

    /// Returns whether the path at which it was opened is known to lead elsewhere, or nowhere.
    pub(crate) fn is_displaced(&self) -> bool {
        let Some(path) = &self.path else { return false };
        // The identity is read each time, because overlayfs may change it at the first write.
        file::identity(&self.file).is_ok_and(|identity| file::is_displaced(identity, path))
    }

    /// Opens a file. A new one has the permissions of [`file::create`].
    pub(crate) fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<File> {
        let flags = match mode {
            OpenMode::Read => OFlags::RDONLY,
            OpenMode::Write => OFlags::RDWR,
            OpenMode::Create => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
            OpenMode::WriteOrCreate => OFlags::RDWR | OFlags::CREATE,
        };
        self.open_with(path, flags)
    }

    /// Creates a subdirectory, or fails with `AlreadyExists`.
    pub(crate) fn create_directory(&self, path: &Path) -> io::Result<()> {
        Ok(mkdirat(&self.file, path, Mode::from_raw_mode(DIRECTORY_MODE as _))?)
    }

    /// Returns the names in a directory that are UTF-8, in any order.
    pub(crate) fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_with(path, OFlags::RDONLY | OFlags::DIRECTORY)?)? {
            match entry?.file_name().to_str() {
                Ok("." | "..") | Err(_) => {}
                Ok(name) => names.push(name.to_owned()),
            }
        }
        Ok(names)
    }

    /// Renames a file, replacing `to` if it exists.
    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        Ok(renameat(&self.file, from, &self.file, to)?)
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        Ok(unlinkat(&self.file, path, AtFlags::empty())?)
    }

    /// Makes the entries of a directory durable.
    pub(crate) fn sync(&self, path: &Path) -> io::Result<()> {
        self.open_with(path, OFlags::RDONLY | OFlags::DIRECTORY)?.sync_all()
    }

    /// Returns the space that this user may still fill in its file system, and the size of that
    /// file system.
    pub(crate) fn space(&self) -> io::Result<Space> {
        file::to_space(fstatvfs(&self.file))
    }

    fn open_with(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let mode = Mode::from_raw_mode(FILE_MODE as _);
        Ok(retry_on_intr(|| openat(&self.file, path, flags | OFlags::CLOEXEC, mode))?.into())
    }
}
