//! Files and directories (docs/design/platforms.md, "Files on Windows").
//!
//! The items of the same name in `unix/file.rs` document what each must do. Another program, such
//! as a virus scanner, may have a file open for a moment, so operations on paths are retried.
//!
//! The log reads and writes the watermark through the handle that holds the file lock, because
//! Windows denies that to any other handle. Opening a store waits up to 2 s for Windows to release
//! the file lock of a process that has ended.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::windows::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use super::retry::retry;

pub(crate) fn open(options: &OpenOptions, path: &Path) -> io::Result<File> {
    retry(IN_USE_TIMEOUT, is_file_in_use(path), || options.open(path))
}

/// Private files are not supported, because the standard library cannot set an ACL.
pub(crate) fn open_private(_: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn open_or_create(path: &Path) -> io::Result<File> {
    open(File::options().read(true).write(true).create(true).truncate(false), path)
}

/// New files and directories inherit the ACL of their parent.
pub(crate) fn create_directories(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)
}

/// Finds no files, because the standard library cannot read an ACL.
pub(crate) fn find_exposed(_: &Path, _: fn(&str) -> bool) -> Option<PathBuf> {
    None
}

pub(crate) fn create(path: &Path) -> io::Result<File> {
    retry(IN_USE_TIMEOUT, is_name_in_use(path), || File::create_new(path))
}

pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    retry(IN_USE_TIMEOUT, is_file_in_use(to), || fs::rename(from, to))
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    retry(IN_USE_TIMEOUT, is_file_in_use(path), || fs::remove_file(path))
}

pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(buffer, offset)
}

pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        match file.seek_write(&bytes[done..], offset + done as u64)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            count => done += count,
        }
    }
    Ok(())
}

pub(crate) fn lock(file: &File) -> io::Result<()> {
    // Windows may release the lock of a process only some time after it has ended.
    let is_locked = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
    retry(UNLOCK_TIMEOUT, is_locked, || Ok(fs4::FileExt::try_lock(file)?))
}

pub(crate) fn unlock(file: &File) -> io::Result<()> {
    fs4::FileExt::unlock(file)
}

/// The lock is shared, because Windows denies reads of a file with an exclusive one.
pub(crate) fn hold(file: &File) -> io::Result<()> {
    Ok(fs4::FileExt::try_lock_shared(file)?)
}

pub(crate) fn is_held(file: &File) -> bool {
    let attempt = fs4::FileExt::try_lock(file).map_err(io::Error::from);
    attempt
        .and_then(|()| unlock(file))
        .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// A new file inherits the ACL of its directory.
pub(crate) fn make_readable(_: &File) -> io::Result<()> {
    Ok(())
}

/// Returns `false`, because the standard library has no stable access to the number of links.
pub(crate) fn lacks_links(_: &File) -> bool {
    false
}

/// Fails, because the standard library has no stable access to a file's id.
pub(crate) fn identity(_: &File) -> io::Result<[u64; 2]> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns `false`, because an open file cannot be moved with its directory.
pub(crate) fn is_displaced(_: [u64; 2], _: &Path) -> bool {
    false
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    // A flush needs write access, and a directory opens only with this flag.
    let mut options = File::options();
    options.write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
    // Unlike with a file, a denial of access is not a sign that the directory is in use.
    let is_transient = |error: &io::Error| error.raw_os_error() == Some(ERROR_SHARING_VIOLATION);
    retry(IN_USE_TIMEOUT, is_transient, || options.open(dir))?.sync_all()
}

/// Returns the directories to sync so that `dir` survives a crash, which here is only `dir` itself.
/// Its flush persists the directory structure, and its ancestors often deny the write access that a
/// flush needs.
pub(crate) fn syncs_for_entries(dir: &Path) -> impl Iterator<Item = &Path> {
    std::iter::once(dir)
}

pub(crate) fn is_sync_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ERROR_INVALID_FUNCTION | ERROR_NOT_SUPPORTED))
}

pub(crate) fn space(dir: &Path) -> io::Result<crate::sys::platform::Space> {
    let disk = fs4::statvfs(dir)?;
    Ok(crate::sys::platform::Space {
        free_bytes: disk.available_space(),
        total_bytes: disk.total_space(),
    })
}

/// Direct I/O is not supported, because Windows allows that choice only when a file is opened.
pub(crate) fn set_direct(_: &File, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Does nothing, so reads that verify a file may be served from the cache.
pub(crate) fn drop_cached(_: &File) -> io::Result<()> {
    Ok(())
}

pub(crate) fn start_writeback(_: &File) {}

/// Like [`is_file_in_use`], for a new file. A removed file can keep its name until all programs
/// have closed it.
fn is_name_in_use(path: &Path) -> impl Fn(&io::Error) -> bool {
    move |error| match error.kind() {
        _ if path.is_dir() => false,
        io::ErrorKind::AlreadyExists => {
            // A file that can be opened exclusively really exists, and waiting would not help. A
            // share mode of 0 asks for exclusive access.
            File::options().read(true).share_mode(0).open(path).is_err()
        }
        _ => is_in_use(error),
    }
}

/// Returns [`is_in_use`] for a path that must not be a directory. A file operation on a directory
/// is denied with the same error code as one on a file in use, but waiting would not help.
fn is_file_in_use(path: &Path) -> impl Fn(&io::Error) -> bool {
    move |error| is_in_use(error) && !path.is_dir()
}

/// Returns whether the cause may be that another program, such as a virus scanner, has the file
/// open. Access is then denied if the file is to be replaced, or has been removed.
fn is_in_use(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(
            ERROR_SHARING_VIOLATION
                | ERROR_LOCK_VIOLATION
                | ERROR_USER_MAPPED_FILE
                | ERROR_ACCESS_DENIED
                | ERROR_DELETE_PENDING
        )
    )
}

pub(crate) const NO_DESCRIPTORS: &[i32] = &[ERROR_TOO_MANY_OPEN_FILES];
pub(crate) const NO_MEMORY: &[i32] =
    &[ERROR_NOT_ENOUGH_MEMORY, ERROR_OUTOFMEMORY, ERROR_NO_SYSTEM_RESOURCES];

/// The time for which another program may block an operation on a file.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that Windows gets to release the lock of a process that has ended.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(2);

// These values are from the Windows API.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
const ERROR_INVALID_FUNCTION: i32 = 1;
const ERROR_TOO_MANY_OPEN_FILES: i32 = 4;
const ERROR_ACCESS_DENIED: i32 = 5;
const ERROR_NOT_ENOUGH_MEMORY: i32 = 8;
const ERROR_OUTOFMEMORY: i32 = 14;
const ERROR_SHARING_VIOLATION: i32 = 32;
const ERROR_LOCK_VIOLATION: i32 = 33;
const ERROR_NOT_SUPPORTED: i32 = 50;
const ERROR_DELETE_PENDING: i32 = 303;
const ERROR_USER_MAPPED_FILE: i32 = 1224;
const ERROR_NO_SYSTEM_RESOURCES: i32 = 1450;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_stays_in_use_fails_with_the_error_of_the_system() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("held");
        // The share mode 0 keeps everyone else from opening or removing the file.
        let _held = File::options().write(true).create_new(true).share_mode(0).open(&path).unwrap();
        let mut attempts = 0;
        let removed = retry(Duration::from_millis(200), is_in_use, || {
            attempts += 1;
            fs::remove_file(&path)
        });
        assert_eq!(removed.unwrap_err().raw_os_error(), Some(ERROR_SHARING_VIOLATION));
        assert!(attempts > 1);
    }

    #[test]
    fn a_directory_in_place_of_a_file_is_not_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let errors = [
            open(File::options().read(true), dir.path()).unwrap_err(),
            remove(dir.path()).unwrap_err(),
            rename(&file, dir.path()).unwrap_err(),
        ];
        assert!(!errors.iter().any(is_file_in_use(dir.path())));
        assert!(!is_name_in_use(dir.path())(&create(dir.path()).unwrap_err()));
    }
}
