//! The lock on a file.

use std::{fs::File, io};

use super::{Creator, file};

/// An exclusive lock that ends with its drop.
///
/// Closing the file would not be enough. While another thread starts a program, the new process has
/// copies of all descriptors, and each copy keeps the lock.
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
}

impl Drop for FileLock {
    fn drop(&mut self) {
        if !self.creator.is_forked() {
            // After a failure, the lock still ends with the last descriptor.
            let _ = file::unlock(&self.file);
        }
    }
}
