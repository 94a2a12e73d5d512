//! Files and directories on Unix. These comments also state what the functions of the same name
//! must do on Windows.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, OFlags, StatVfs, fcntl_getfl, fcntl_setfl, flock, statvfs},
    io::Errno,
};

use super::{ignore_unsupported, is_refusal};
use crate::sys::platform::Space;

/// Opens a file with the given options. On Windows, this waits while another program has the file
/// open.
pub(crate) fn open(options: &OpenOptions, path: &Path) -> io::Result<File> {
    options.open(path)
}

/// Opens a file for reading and writing. If it is new, other users cannot read it.
pub(crate) fn open_private(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Opens a file for reading and writing, and creates it as [`create`] does if it is missing.
pub(crate) fn open_or_create(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)
}

/// Creates a file that must not exist, for reading and writing. Users other than its owner and
/// group get no permissions, where the system allows that.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create_new(true).mode(FILE_MODE).open(path)
}

/// Creates a directory and its missing ancestors, with permissions as for [`create`].
pub(crate) fn create_directories(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir)
}

/// Returns a file with content in `dir` or one of its subdirectories that all users can read, and
/// whose name `is_secret` accepts.
pub(crate) fn find_exposed(dir: &Path, is_secret: fn(&str) -> bool) -> Option<PathBuf> {
    let dir = dir.canonicalize().ok()?;
    // One ancestor that other users cannot enter protects everything below it.
    for ancestor in dir.ancestors() {
        if fs::metadata(ancestor).ok()?.mode() & OTHERS_SEARCH == 0 {
            return None;
        }
    }
    find_readable(&dir, is_secret, SUBDIRECTORY_LEVELS)
}

/// Searches `dir`, and `levels` levels of subdirectories, for the file that [`find_exposed`]
/// returns.
fn find_readable(dir: &Path, is_secret: fn(&str) -> bool, levels: u32) -> Option<PathBuf> {
    for entry in fs::read_dir(dir).ok()?.take(ENTRIES_MAX).flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let is_readable =
            metadata.is_file() && metadata.len() > 0 && metadata.mode() & OTHERS_READ != 0;
        if is_readable && entry.file_name().to_str().is_some_and(is_secret) {
            return Some(entry.path());
        }
        if metadata.is_dir() && levels > 0 && metadata.mode() & OTHERS_SEARCH != 0 {
            if let Some(file) = find_readable(&entry.path(), is_secret, levels - 1) {
                return Some(file);
            }
        }
    }
    None
}

/// Renames a file, replacing `to` if it exists.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
}

/// Reads some bytes at `offset`. The file's cursor is unspecified afterwards.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buffer, offset)
}

/// Writes all of `bytes` at `offset`. The file's cursor is unspecified afterwards.
pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Locks a file exclusively until it is closed, or fails with `WouldBlock`. On Windows, other
/// handles may then be unable to read the file.
pub(crate) fn lock(file: &File) -> io::Result<()> {
    Ok(flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

/// Ends the lock for all copies of the descriptor.
pub(crate) fn unlock(file: &File) -> io::Result<()> {
    Ok(flock(file, FlockOperation::Unlock)?)
}

/// Marks a file as held until it is unlocked or closed, and lets all users of its directory read
/// it. The file must be open for writing.
pub(crate) fn hold(file: &File) -> io::Result<()> {
    make_readable(file)?;
    Ok(flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

/// Returns whether another handle [holds](hold) a file that is open for reading.
pub(crate) fn is_held(file: &File) -> bool {
    // On NFS, a reader can take only a shared lock.
    flock(file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK)
}

/// Lets the other users of the directory read a file.
pub(crate) fn make_readable(file: &File) -> io::Result<()> {
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644))
}

/// Returns whether the system reports that no directory has an entry for `file`.
pub(crate) fn lacks_links(file: &File) -> bool {
    // Once a file's times have been read, Linux gives its next write a precise time, and so updates
    // the inode. `fstat` always reads them, but old kernels and some sandboxes refuse `statx`.
    #[cfg(target_os = "linux")]
    if let Ok(stat) =
        rustix::fs::statx(file, "", rustix::fs::AtFlags::EMPTY_PATH, rustix::fs::StatxFlags::NLINK)
    {
        return stat.stx_nlink == 0;
    }
    rustix::fs::fstat(file).is_ok_and(|stat| stat.st_nlink == 0)
}

/// Returns the device and the inode of a file.
pub(crate) fn identity(file: &File) -> io::Result<[u64; 2]> {
    let metadata = file.metadata()?;
    Ok([metadata.dev(), metadata.ino()])
}

/// Returns whether `path` is known to lead to another file than the one with this [`identity`], or
/// to none. After a lack of permission or memory, that is not known.
pub(crate) fn is_displaced(identity: [u64; 2], path: &Path) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound};
    match identity_at(path) {
        Ok(found) => found != identity,
        Err(error) => matches!(error.kind(), NotFound | NotADirectory),
    }
}

/// Returns the [`identity`] of the file at `path`.
pub(super) fn identity_at(path: &Path) -> io::Result<[u64; 2]> {
    // This leaves the file's times unread, for the same reason as `lacks_links`.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
        if let Ok(stat) = statx(CWD, path, AtFlags::empty(), StatxFlags::INO) {
            return Ok([makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino]);
        }
    }
    let metadata = fs::metadata(path)?;
    Ok([metadata.dev(), metadata.ino()])
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Returns the directories to sync so that `dir` itself survives a crash: on Unix, its ancestors.
pub(crate) fn syncs_for_entries(dir: &Path) -> impl Iterator<Item = &Path> {
    dir.ancestors().skip(1)
}

/// Returns whether an error of [`sync_dir`] means that the file system cannot sync directories.
pub(crate) fn is_sync_unsupported(error: &io::Error) -> bool {
    match Errno::from_io_error(error) {
        // `fsync` reports this for a file that does not support syncing.
        Some(Errno::INVAL) => true,
        // Not all file systems implement `F_FULLFSYNC`.
        Some(Errno::NOTSUP | Errno::NOTTY) => cfg!(target_vendor = "apple"),
        _ => false,
    }
}

/// Returns the space that this user may still fill in the file system of `dir`, and the size of
/// that file system.
pub(crate) fn space(dir: &Path) -> io::Result<Space> {
    to_space(statvfs(dir))
}

/// Converts the result of `statvfs`. If the call is refused, the file system has no known size.
pub(super) fn to_space(disk: rustix::io::Result<StatVfs>) -> io::Result<Space> {
    let disk = match disk {
        Err(error) if is_refusal(error) => return Ok(Space { free_bytes: 0, total_bytes: 0 }),
        disk => disk?,
    };
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Ok(Space { free_bytes: bytes(disk.f_bavail), total_bytes: bytes(disk.f_blocks) })
}

/// Turns direct I/O on or off. Fails if the platform or the file system does not support it.
pub(crate) fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    let direct = DIRECT.ok_or(io::ErrorKind::Unsupported)?;
    let mut flags = fcntl_getfl(file)?;
    flags.set(direct, is_direct);
    Ok(fcntl_setfl(file, flags)?)
}

/// Makes later reads bypass or miss the page cache, where the system allows that.
pub(crate) fn drop_cached(file: &File) -> io::Result<()> {
    ignore_unsupported(advise_no_cache(file))
}

/// Starts to write a file's dirty pages, where the system allows that.
pub(crate) fn start_writeback(file: &File) {
    // Linux starts writing the dirty pages that it is asked to evict. The next sync reports any
    // failure.
    if cfg!(target_os = "linux") {
        let _ = drop_cached(file);
    }
}

/// Asks the kernel not to serve reads of `file` from the page cache.
#[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
fn advise_no_cache(file: &File) -> rustix::io::Result<()> {
    use rustix::fs::{Advice, fadvise};
    // Readahead would queue large reads in front of the log's writes.
    let random = fadvise(file, 0, None, Advice::Random);
    fadvise(file, 0, None, Advice::DontNeed).and(random)
}

#[cfg(target_vendor = "apple")]
fn advise_no_cache(file: &File) -> rustix::io::Result<()> {
    rustix::fs::fcntl_nocache(file, true)
}

#[cfg(not(any(
    target_os = "linux",
    target_os = "android",
    target_os = "freebsd",
    target_vendor = "apple"
)))]
fn advise_no_cache(_: &File) -> rustix::io::Result<()> {
    Err(Errno::NOSYS)
}

/// The modes of new files and directories. The umask decides what the group keeps.
pub(super) const FILE_MODE: u32 = 0o660;
pub(super) const DIRECTORY_MODE: u32 = 0o770;
/// The permission bits that let all users read a file, and enter a directory.
const OTHERS_READ: u32 = 0o004;
const OTHERS_SEARCH: u32 = 0o001;
/// The levels of subdirectories that `find_exposed` searches. A member that replaces its store
/// keeps the old one in a direct subdirectory of the data directory.
const SUBDIRECTORY_LEVELS: u32 = 1;
/// The most entries of one directory that [`find_exposed`] examines. The value is arbitrary, and
/// bounds the time of the search.
const ENTRIES_MAX: usize = 1_024;

/// The error codes for a lack of file descriptors, first that for the process's own limit.
pub(crate) const NO_DESCRIPTORS: &[i32] =
    &[Errno::MFILE.raw_os_error(), Errno::NFILE.raw_os_error()];
/// The error codes for a lack of memory in the kernel.
pub(crate) const NO_MEMORY: &[i32] = &[Errno::NOMEM.raw_os_error()];

/// The flag for direct I/O, which is used only on Linux.
#[cfg(target_os = "linux")]
const DIRECT: Option<OFlags> = Some(OFlags::DIRECT);
#[cfg(not(target_os = "linux"))]
const DIRECT: Option<OFlags> = None;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_that_takes_no_advice_puts_nothing_in_doubt() {
        // A system or a sandbox without `fadvise` causes no error, but a failure of the disk does.
        for refusal in [Errno::NOSYS, Errno::PERM, Errno::ACCESS, Errno::INVAL, Errno::OPNOTSUPP] {
            ignore_unsupported(Err(refusal)).expect("the cache stays as it is");
        }
        ignore_unsupported(Err(Errno::IO)).expect_err("the disk says something else");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_check_of_the_links_does_not_make_the_next_write_update_the_inode() {
        let [file, other] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let write = |file: &File| file.write_all_at(b"x", 0).unwrap();
        let modified = |file: &File| file.metadata().unwrap().modified().unwrap();
        // Reading the time of `file` would disturb it, so `other` shows the time that it had.
        let keeps_time = |between: &dyn Fn()| {
            // The coarse clock may tick during an attempt.
            for _ in 0..1_000 {
                write(&file);
                write(&other);
                write(&file);
                between();
                write(&file);
                if modified(&file) == modified(&other) {
                    return true;
                }
            }
            false
        };
        assert_eq!(keeps_time(&|| assert!(lacks_links(&file))), keeps_time(&|| {}));
    }
}
