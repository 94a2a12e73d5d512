//! The lock on a file.

use std::{fs::File, io};

use super::{Creator, file};

/// An exclusive lock that ends with its drop.
///
/// Closing the file would not be enough. While another thread starts a program, the new process has
/// copies of all descriptors, and each copy keeps the lock.
///
/// The lock therefore belongs to the process that has acquired it. The copy in the child of a
/// `fork` protects nothing, and its drop has no effect.
#[derive(Debug)]
pub(crate) struct FileLock {
    file: File,
    creator: Creator,
}

impl FileLock {
    /// Locks `file`, or fails with `WouldBlock`.
    pub(crate) fn acquire(file: &File) -> io::Result<Self> {
        let file = file.try_clone()?;
        file::lock(&file)?;
        Ok(Self { file, creator: Creator::current() })
    }

    /// Returns whether this is the copy in the child of a `fork`.
    pub(crate) fn is_forked(&self) -> bool {
        self.creator.is_forked()
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        if !self.is_forked() {
            // After a failure, the lock still ends with the last descriptor.
            let _ = file::unlock(&self.file);
        }
    }
}
