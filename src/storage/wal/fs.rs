//! The file system abstraction used by the log.
//!
//! No other module of the log accesses the operating system's file system directly.

mod direct;
mod pinned;

use std::{
    fmt,
    fs::{File, OpenOptions},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use self::{direct::Direct, pinned::PinnedFs};
use super::WalError;
use crate::{
    base::collections,
    sys::platform::{self, FileLock},
};

/// The file system operations that the log needs, implemented by [`OsFs`] and [`MemoryFs`].
///
/// File contents and lengths are durable only after [`FsFile::sync_data`]. Directory entries are
/// durable only after [`sync_dir`](Self::sync_dir).
///
/// [`MemoryFs`]: crate::wal::MemoryFs
pub trait Fs: Send + Sync + fmt::Debug {
    /// Creates a directory and any missing ancestors, and makes them durable even if they already
    /// existed.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the sorted names of the files in a directory, omitting names that are not UTF-8.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    ///
    /// Returns `NotFound` if the file does not exist, or any other underlying I/O error.
    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;

    /// Opens an existing file for reading, without requiring write access to it.
    ///
    /// The default implementation calls [`open`](Self::open).
    ///
    /// # Errors
    ///
    /// Returns `NotFound` if the file does not exist, or any other underlying I/O error.
    fn open_read(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.open(path)
    }

    /// Creates a new, empty file.
    ///
    /// # Errors
    ///
    /// Returns `AlreadyExists` if the file exists, or any other underlying I/O error.
    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;

    /// Renames a file, replacing `to` if it exists.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the entries of a directory durable.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the free space available to files in `dir`, or `u64::MAX` if unknown.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let _ = dir;
        Ok(u64::MAX)
    }

    /// Locks a file exclusively until the returned handle is dropped, creating the file if needed.
    ///
    /// # Errors
    ///
    /// Returns `WouldBlock` if the file is already locked, or any other underlying I/O error.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;

    /// Returns a path that keeps naming what `path` names now, whatever the working directory or
    /// a link in the path becomes. The default implementation returns `path`.
    fn absolute(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    /// Creates a directory like [`create_dir`](Self::create_dir), and returns a file system for the
    /// paths in it that never acts on another directory, whatever those paths lead to later.
    ///
    /// Returns `None`, and does nothing, if `self` has that property already. The default
    /// implementation does so.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn pin(&self, _dir: &Path) -> io::Result<Option<Arc<dyn Fs>>> {
        Ok(None)
    }

    /// Checks that the directory of a [pinned](Self::pin) file system may still be used.
    ///
    /// # Errors
    ///
    /// Fails with `Moved` or `Forked`.
    fn check_pinned(&self) -> Result<(), WalError> {
        Ok(())
    }

    /// Returns a file of the store in `dir` that all users of the machine can read, if there is
    /// one.
    fn find_exposed(&self, _dir: &Path) -> Option<PathBuf> {
        None
    }
}

/// An open file.
pub trait FsFile: Send + Sync + fmt::Debug {
    /// Reads from `offset` until `buffer` is full or the file ends, and returns the number of bytes
    /// read.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`, extending the file if needed.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error. The number of bytes written is then unknown.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Overwrites the start of the file with data that is never synced, and so may be lost.
    ///
    /// The log records its last durable write in this way, so that it can detect the later loss of
    /// the data at its end. The default implementation discards the data, which disables that
    /// check.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn write_hint(&self, bytes: &[u8]) -> io::Result<()> {
        let _ = bytes;
        Ok(())
    }

    /// Makes the file's contents and length durable.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error. It is then unknown which data is durable, even if a later
    /// sync succeeds.
    fn sync_data(&self) -> io::Result<()>;

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Evicts the file from the page cache where the operating system allows it, so that later
    /// reads show what is really on the device.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn drop_cached(&self) -> io::Result<()> {
        Ok(())
    }

    /// Hints that the data written so far should go to the device now, without waiting for it, so
    /// that the next sync is short.
    fn start_writeback(&self) {}

    /// Hints that the file will be written sequentially with a sync after each write, so that
    /// caching is useless. Afterwards, a write may zero the bytes that follow it.
    fn bypass_cache(&mut self) {}

    /// Returns `true` if the file is known to have been deleted, so that its writes
    /// are no longer durable. The default implementation returns `false`.
    fn is_deleted(&self) -> bool {
        false
    }

    /// Checks that a file from [`Fs::lock`] still excludes all other writers.
    ///
    /// # Errors
    ///
    /// Fails with `Moved` or `Forked`.
    fn check_lock(&self) -> Result<(), WalError> {
        Ok(())
    }

    /// Returns `true` if the file is empty.
    ///
    /// # Errors
    ///
    /// Returns any underlying I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// The operating system's file system.
///
/// On Unix, users other than the owner and the group get no permissions on new files and
/// directories.
///
/// On Windows, an operation waits for up to 10 s while another program, such as a virus scanner,
/// has the file open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OsFs;

impl Fs for OsFs {
    fn absolute(&self, path: &Path) -> PathBuf {
        // Without a working directory, the next use of the path fails too, and reports that.
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        // A deployment may point a link in the path elsewhere. The path's end need not exist yet.
        let resolve = |existing: &Path| {
            let mut resolved = existing.canonicalize().ok()?;
            resolved.extend(path.strip_prefix(existing).ok()?);
            Some(resolved)
        };
        path.ancestors().find_map(resolve).unwrap_or_else(|| path.clone())
    }

    fn pin(&self, dir: &Path) -> io::Result<Option<Arc<dyn Fs>>> {
        self.create_dir(dir)?;
        Ok(Some(Arc::new(PinnedFs::open(dir)?)))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        platform::file::create_directories(dir)?;
        // Sync even existing directories: their creator may have skipped the sync, or crashed
        // before it.
        sync_entries(dir, |parent| self.sync_dir(parent))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        // A name that is not UTF-8 converts to an `Err`, which adds nothing.
        for entry in std::fs::read_dir(dir)? {
            names.extend(entry?.file_name().into_string());
        }
        collections::sort(&mut names);
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let file = platform::file::open(OpenOptions::new().read(true).write(true), path)?;
        Ok(Box::new(OsFile::new(file)))
    }

    fn open_read(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let file = platform::file::open(OpenOptions::new().read(true), path)?;
        Ok(Box::new(OsFile::new(file)))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        Ok(Box::new(OsFile::new(platform::file::create(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        platform::file::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        platform::file::remove(path)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        Ok(platform::file::space(dir)?.known_free_bytes().unwrap_or(u64::MAX))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        platform::file::sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        Ok(Box::new(OsFile::locked(platform::file::open_or_create(path)?, path, None)?))
    }

    fn find_exposed(&self, dir: &Path) -> Option<PathBuf> {
        // The directory may be shared with files that have no secrets, such as ZooKeeper's `myid`,
        // so only the store's own files count.
        platform::file::find_exposed(dir, super::is_store_file)
    }
}

/// An open file of [`OsFs`].
#[derive(Debug)]
struct OsFile {
    file: File,
    /// Whether the file had a link when it was opened. Some network file systems count none.
    had_link: bool,
    /// The direct I/O state, while writes bypass the page cache.
    direct: Mutex<Option<Direct>>,
    lock: Option<HeldLock>,
}

/// The lock on an [`OsFile`]. It excludes another process only while `path` leads to that file.
#[derive(Debug)]
struct HeldLock {
    lock: FileLock,
    path: PathBuf,
    /// The device and the inode of the file, if the file system has constant ones.
    identity: Option<[u64; 2]>,
    /// The lock on the file's directory, which still excludes others if the file is deleted.
    _directory: Option<FileLock>,
}

impl OsFile {
    fn new(file: File) -> Self {
        let had_link = !platform::file::lacks_links(&file);
        Self { file, had_link, direct: Mutex::new(None), lock: None }
    }

    /// Locks `file`, which was opened at `path`.
    fn locked(file: File, path: &Path, directory: Option<FileLock>) -> io::Result<Self> {
        let lock = FileLock::acquire(&file)?;
        let identity = platform::file::identity(&file).ok();
        let identity = identity.filter(|identity| !platform::file::is_displaced(*identity, path));
        let lock = HeldLock { lock, path: path.to_owned(), identity, _directory: directory };
        Ok(Self { lock: Some(lock), ..Self::new(file) })
    }

    /// Turns off direct I/O and returns the file for buffered access.
    fn cached(&self) -> io::Result<&File> {
        if let Some(direct) = self.direct.lock().ok().and_then(|mut direct| direct.take()) {
            direct.end(&self.file)?;
        }
        Ok(&self.file)
    }
}

impl FsFile for OsFile {
    fn check_lock(&self) -> Result<(), WalError> {
        let Some(HeldLock { lock, path, identity, .. }) = &self.lock else { return Ok(()) };
        if lock.is_forked() {
            return Err(WalError::Forked { path: path.clone() });
        }
        if identity.is_some_and(|identity| platform::file::is_displaced(identity, path)) {
            return Err(WalError::Moved { path: path.clone() });
        }
        Ok(())
    }

    fn is_deleted(&self) -> bool {
        self.had_link && platform::file::lacks_links(&self.file)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        // Direct I/O would need an aligned buffer, so a read turns it off.
        let mut done = 0;
        while done < buffer.len() {
            match platform::file::read_at(self.cached()?, &mut buffer[done..], offset + done as u64)
            {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
        if let Ok(Some(direct)) = self.direct.lock().as_deref_mut() {
            match direct.write_at(&self.file, bytes, offset) {
                // The file system, a sandbox or the position of this write rules out direct I/O.
                // The file then stays buffered.
                Err(error)
                    if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {}
                written => return written,
            }
        }
        platform::file::write_all_at(self.cached()?, bytes, offset)
    }

    fn write_hint(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_at(bytes, 0)
    }

    fn bypass_cache(&mut self) {
        self.direct = Mutex::new(Direct::begin(&self.file));
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn drop_cached(&self) -> io::Result<()> {
        platform::file::drop_cached(&self.file)
    }

    fn start_writeback(&self) {
        platform::file::start_writeback(&self.file);
    }
}

/// Makes the path of `dir` durable, by calling `sync` for the directories that the platform needs:
/// the ancestors of `dir` on Unix, and `dir` itself on Windows. An ancestor that this process may
/// not read is skipped, on the assumption that another user created it long ago.
fn sync_entries(dir: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    for parent in platform::file::syncs_for_entries(&dir.canonicalize()?) {
        match sync(parent) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            // An ancestor may be on another file system that is read-only, or that cannot sync
            // directories.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
            Err(error) if platform::file::is_sync_unsupported(&error) => {}
            synced => synced?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, path::PathBuf};

    use super::*;

    #[test]
    fn the_entry_of_a_directory_that_was_there_is_synced_too() {
        let temp = tempfile::tempdir().expect("a folder");
        let root = temp.path().canonicalize().expect("it is there");
        let dir = root.join("a/b");
        OsFs.create_dir(&dir).expect("there is room");
        let synced = RefCell::new(Vec::<PathBuf>::new());
        // Each sync is recorded and then denied, which must neither fail nor stop the others.
        let sync = |parent: &Path| {
            synced.borrow_mut().push(parent.into());
            Err(io::ErrorKind::PermissionDenied.into())
        };
        sync_entries(&dir, sync).expect("what may not be read is left out");
        if cfg!(windows) {
            assert_eq!(*synced.borrow(), [dir.canonicalize().expect("it is there")]);
        } else {
            assert_eq!(synced.borrow()[..2], [root.join("a"), root]);
        }
        sync_entries(&dir, |_| Err(io::ErrorKind::ReadOnlyFilesystem.into()))
            .expect("a read-only ancestor is skipped");
        // Any other error is reported.
        sync_entries(&dir, |_| Err(io::ErrorKind::Other.into())).expect_err("not durable");
    }

    /// Creates a file filled with sevens that uses direct I/O if the file system supports it.
    fn sevens(length: usize) -> OsFile {
        let mut file = OsFile::new(tempfile::tempfile().expect("a file"));
        file.write_at(&vec![7; length], 0).expect("there is room");
        file.bypass_cache();
        file
    }

    fn content(file: &OsFile) -> Vec<u8> {
        let mut bytes = vec![0; file.len().expect("it has one") as usize];
        assert_eq!(file.read_at(&mut bytes, 0).expect("it is read"), bytes.len());
        bytes
    }

    #[test]
    fn a_write_past_the_cache_keeps_all_that_stands_before_it() {
        // The first write starts at 1536, in the middle of a 4096-byte block.
        let (file, mut expected) = (sevens(1 << 20), vec![7; 1536]);
        let is_direct = || file.direct.lock().expect("nobody has panicked").is_some();
        let can_be_direct = is_direct();
        // Each write has its own byte value. The lengths are multiples of a sector, and include a
        // whole block, and one that direct I/O splits into several pieces.
        for (byte, length) in (10..).zip([512, 2048, 4096, 512, 600_064, 1024, 3584]) {
            let (bytes, offset) = (vec![byte; length], expected.len() as u64);
            // Repeat every second write, because a write that has failed for lack of memory is
            // retried at the same offset.
            for _ in 0..=byte % 2 {
                file.write_at(&bytes, offset).expect("it is written");
            }
            expected.extend(bytes);
        }
        assert_eq!(is_direct(), can_be_direct, "all were aligned");
        // A direct write pads its last block with zeros. The rest of the file keeps its sevens.
        if can_be_direct {
            expected.resize(expected.len().next_multiple_of(4096), 0);
        }
        expected.resize(1 << 20, 7);
        assert!(content(&file) == expected);
    }

    #[test]
    fn a_write_past_the_cache_makes_no_file_longer_than_it_says() {
        let file = sevens(4096 + 1024);
        file.write_at(&[1; 512], 0).expect("it is written");
        // This write ends in the file's last, partial block. Padding that block would extend the
        // file, so the write must be buffered, and must leave the last 512 sevens.
        file.write_at(&[2; 4096], 512).expect("it is written");
        assert_eq!(content(&file), [&[1; 512][..], &[2; 4096], &[7; 512]].concat());
    }

    #[test]
    fn the_system_says_how_much_is_free() {
        let temp = tempfile::tempdir().expect("a folder");
        let free = OsFs.free_bytes(temp.path()).expect("it knows");
        assert!(free > 0 && free < u64::MAX, "{free}");
    }
}
