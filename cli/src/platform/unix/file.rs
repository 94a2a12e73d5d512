//! Locks, owners and permissions of files.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::Path,
};

use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
    process::geteuid,
};

/// Takes a shared lock until the file is closed, or fails with `WouldBlock`.
pub(crate) fn lock_shared(file: &File) -> io::Result<()> {
    Ok(flock(file, FlockOperation::NonBlockingLockShared)?)
}

/// Locks a directory until the result is dropped, or fails with `WouldBlock`. On Unix this creates
/// no file, so [`DIRECTORY_LOCK`] is `None`.
pub(crate) fn lock_directory(dir: &Path) -> io::Result<File> {
    let directory = File::open(dir)?;
    // Some network file systems cannot lock a directory. The store's own lock still applies.
    match flock(&directory, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Err(io::ErrorKind::WouldBlock.into()),
        _ => Ok(directory),
    }
}

/// Runs an operation on files, and repeats it while another program blocks it by having one open.
/// That happens only on Windows.
pub(crate) fn when_unused<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    operation()
}

/// Creates a directory that is closed to users outside the owner's group, unless it exists.
pub(crate) fn create_private_directory(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o750).create(dir)
}

/// Returns the ids of the owner of `dir` and of this process's user, if they differ. The files that
/// this process creates would then belong to another user than the directory, whose owner might be
/// unable to use them.
pub(crate) fn other_owner(dir: &Path) -> Option<(u32, u32)> {
    let owner = fs::metadata(dir).ok()?.uid();
    let user = geteuid().as_raw();
    (owner != user).then_some((owner, user))
}

/// Gives the files in `dir` to the owner and the group of `model`, if that is another user's.
/// Returns whether they belong to root.
pub(crate) fn give_files_to_owner(dir: &Path, model: &Path) -> io::Result<bool> {
    let owner = fs::metadata(model)?;
    if other_owner(model).is_some() {
        for entry in fs::read_dir(dir)? {
            std::os::unix::fs::lchown(entry?.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(owner.uid() == 0)
}

/// The name of the file that [`lock_directory`] creates. Unix locks the directory itself.
pub(crate) const DIRECTORY_LOCK: Option<&str> = None;
