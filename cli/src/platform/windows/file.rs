//! Locks of files. A new file inherits the ACL of its directory, so permissions need no change.
//!
//! `../unix/file.rs` documents what each function must do.

use std::{
    fs::{self, File},
    io,
    os::windows::fs::OpenOptionsExt as _,
    path::Path,
    thread,
    time::{Duration, Instant},
};

pub(crate) fn lock_shared(file: &File) -> io::Result<()> {
    Ok(fs4::FileExt::try_lock_shared(file)?)
}

/// Windows cannot lock a directory, so this holds a file that disappears when it is closed.
pub(crate) fn lock_directory(dir: &Path) -> io::Result<File> {
    let mut options = File::options();
    // The share mode 0 makes any second open fail, which is the lock.
    options.write(true).create(true).share_mode(0).custom_flags(FILE_FLAG_DELETE_ON_CLOSE);
    options.open(dir.join(LOCK_NAME)).map_err(|error| match error.raw_os_error() {
        Some(ERROR_SHARING_VIOLATION) => io::ErrorKind::WouldBlock.into(),
        _ => error,
    })
}

/// Runs an operation on files, and repeats it while another program, such as a virus scanner,
/// blocks it by having one open.
pub(crate) fn when_unused<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let is_in_use =
        |error: &io::Error| error.raw_os_error().is_some_and(|code| IN_USE.contains(&code));
    let start = Instant::now();
    loop {
        match operation() {
            Err(error) if is_in_use(&error) && start.elapsed() < IN_USE_TIMEOUT => {
                thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

pub(crate) fn create_private_directory(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)
}

pub(crate) fn other_owner(_: &Path) -> Option<(u32, u32)> {
    None
}

pub(crate) fn give_files_to_owner(_: &Path, _: &Path) -> io::Result<bool> {
    Ok(false)
}

pub(crate) const DIRECTORY_LOCK: Option<&str> = Some(LOCK_NAME);

const LOCK_NAME: &str = "restore.lock";
/// The time after which an error counts as permanent. The code cannot tell, because both a file in
/// use and a missing permission can cause `ERROR_ACCESS_DENIED`.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const FILE_FLAG_DELETE_ON_CLOSE: u32 = 0x0400_0000;
/// The errors that another program can cause by having a file open.
const IN_USE: [i32; 6] = [
    ERROR_ACCESS_DENIED,
    ERROR_SHARING_VIOLATION,
    ERROR_LOCK_VIOLATION,
    ERROR_DIR_NOT_EMPTY,
    ERROR_DELETE_PENDING,
    ERROR_USER_MAPPED_FILE,
];
const ERROR_ACCESS_DENIED: i32 = 5;
const ERROR_SHARING_VIOLATION: i32 = 32;
const ERROR_LOCK_VIOLATION: i32 = 33;
/// A removed file stays in its directory until all programs have closed it.
const ERROR_DIR_NOT_EMPTY: i32 = 145;
const ERROR_DELETE_PENDING: i32 = 303;
const ERROR_USER_MAPPED_FILE: i32 = 1224;
