//! The seam between the log and the disk.
//!
//! Only this module touches the file system of the operating system.

mod direct;

use std::{
    fmt,
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::Path,
    sync::Mutex,
};

use rustix::{
    fs::{FlockOperation, flock, statvfs},
    io::Errno,
};

use self::direct::Direct;

/// A file system, as much of it as a log needs: real ([`OsFs`]) or in memory ([`MemoryFs`]).
///
/// What an operation did is durable only after [`FsFile::sync_data`] for bytes and lengths, and
/// after [`sync_dir`](Self::sync_dir) for names.
///
/// [`MemoryFs`]: crate::wal::MemoryFs
pub trait Fs: Send + Sync + fmt::Debug {
    /// Makes a directory and what is missing above it. They are durable afterwards, whoever made
    /// them.
    ///
    /// # Errors
    /// What the operating system says.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// The names of the files in a directory, sorted; names that are not UTF-8 are left out.
    ///
    /// # Errors
    /// What the operating system says.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Opens a file that is there.
    ///
    /// # Errors
    /// `NotFound`, or what else the operating system says.
    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;

    /// Makes a new, empty file.
    ///
    /// # Errors
    /// `AlreadyExists`, or what else the operating system says.
    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;

    /// Gives a file another name; a file that has that name is replaced.
    ///
    /// # Errors
    /// What the operating system says.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// What the operating system says.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// What the operating system says.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// How many bytes more the files in a directory may take; `u64::MAX` if nobody knows.
    ///
    /// # Errors
    /// What the operating system says.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let _ = dir;
        Ok(u64::MAX)
    }

    /// Makes the file if need be, and locks it until the returned handle is dropped.
    ///
    /// # Errors
    /// `WouldBlock` when somebody else has it, or what else the operating system says.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;
}

/// An open file.
pub trait FsFile: Send + Sync + fmt::Debug {
    /// Reads from `offset` on, up to the end of the file; says how many bytes there were.
    ///
    /// # Errors
    /// What the operating system says.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`; the file grows if need be.
    ///
    /// # Errors
    /// What the operating system says; how much was written is then unknown.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the bytes and the length durable.
    ///
    /// # Errors
    /// What the operating system says; what is durable is then unknown, and stays unknown.
    fn sync_data(&self) -> io::Result<()>;

    /// The length in bytes.
    ///
    /// # Errors
    /// What the operating system says.
    fn len(&self) -> io::Result<u64>;

    /// The next reads come from the medium, as far as the operating system allows: what is in its
    /// cache says nothing of what is on the disk.
    ///
    /// # Errors
    /// What the operating system says.
    fn drop_cached(&self) -> io::Result<()> {
        Ok(())
    }

    /// A hint: from now on the file is written from front to back, and each write is synced, so a
    /// cache is of no use. What lies after the newest write may then turn into zeros.
    fn bypass_cache(&mut self) {}

    /// Whether it has no bytes.
    ///
    /// # Errors
    /// What the operating system says.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// The file system of the operating system.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OsFs;

impl Fs for OsFs {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(dir)?;
        // Who made them may not have synced them, or not have come to it.
        sync_entries(dir, |parent| self.sync_dir(parent))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Box::new(OsFile::new(file)))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        Ok(Box::new(OsFile::new(file)))
    }

    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let disk = statvfs(dir)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(OsFile::new(file)))
    }
}

#[derive(Debug)]
struct OsFile {
    file: File,
    /// As long as writes go past the cache.
    direct: Mutex<Option<Direct>>,
}

impl OsFile {
    fn new(file: File) -> Self {
        Self { file, direct: Mutex::new(None) }
    }

    /// The file, for what goes through the cache.
    fn cached(&self) -> io::Result<&File> {
        if let Some(direct) = self.direct.lock().ok().and_then(|mut it| it.take()) {
            direct.end(&self.file)?;
        }
        Ok(&self.file)
    }
}

impl FsFile for OsFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match self.cached()?.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if let Ok(Some(direct)) = self.direct.lock().as_deref_mut() {
            match direct.write_at(&self.file, bytes, offset) {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                written => return written,
            }
        }
        self.cached()?.write_all_at(bytes, offset)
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

    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    fn drop_cached(&self) -> io::Result<()> {
        use rustix::fs::{Advice, fadvise};
        unless_unknown(fadvise(&self.file, 0, None, Advice::DontNeed))
    }

    #[cfg(target_vendor = "apple")]
    fn drop_cached(&self) -> io::Result<()> {
        unless_unknown(rustix::fs::fcntl_nocache(&self.file, true))
    }
}

/// A system may be built without such advice: then reads may come from its cache.
#[cfg(any(
    target_os = "linux",
    target_os = "android",
    target_os = "freebsd",
    target_vendor = "apple"
))]
fn unless_unknown(advised: rustix::io::Result<()>) -> io::Result<()> {
    match advised {
        Err(Errno::NOSYS | Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        advised => Ok(advised?),
    }
}

/// Syncs the directories that name `dir` and those above it. One that this process may not read
/// was made by somebody else, long ago.
fn sync_entries(dir: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    for parent in dir.canonicalize()?.ancestors().skip(1) {
        match sync(parent) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            // A file system that has no such thing, above the one that counts.
            Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => {}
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
    fn s2_the_entry_of_a_directory_that_was_there_is_synced_too() {
        let temp = tempfile::tempdir().expect("a folder");
        let root = temp.path().canonicalize().expect("it is there");
        let dir = root.join("a/b");
        OsFs.create_dir(&dir).expect("there is room");
        let synced = RefCell::new(Vec::<PathBuf>::new());
        let sync = |parent: &Path| {
            synced.borrow_mut().push(parent.into());
            Err(io::ErrorKind::PermissionDenied.into())
        };
        sync_entries(&dir, sync).expect("what may not be read is left out");
        assert_eq!(synced.borrow()[..2], [root.join("a"), root]);
        sync_entries(&dir, |_| Err(io::ErrorKind::Other.into())).expect_err("not durable");
    }

    /// A file of sevens that is written past the cache, if the file system can do that.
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
        let (file, mut expected) = (sevens(1 << 20), vec![7; 1536]);
        let is_direct = || file.direct.lock().expect("nobody has panicked").is_some();
        let can_be_direct = is_direct();
        for (byte, length) in (10..).zip([512, 2048, 4096, 512, 600_064, 1024, 3584]) {
            let (bytes, offset) = (vec![byte; length], expected.len() as u64);
            // Some are repeated, as after a lack of memory.
            for _ in 0..=byte % 2 {
                file.write_at(&bytes, offset).expect("it is written");
            }
            expected.extend(bytes);
        }
        assert_eq!(is_direct(), can_be_direct, "all were aligned");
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
        file.write_at(&[2; 4096], 512).expect("it is written");
        assert_eq!(content(&file), [&[1; 512][..], &[2; 4096], &[7; 512]].concat());
    }

    #[test]
    fn a_system_that_takes_no_advice_puts_nothing_in_doubt() {
        unless_unknown(Err(Errno::NOSYS)).expect("the cache stays as it is");
        unless_unknown(Err(Errno::IO)).expect_err("the disk says something else");
    }

    #[test]
    fn the_system_says_how_much_is_free() {
        let temp = tempfile::tempdir().expect("a folder");
        let free = OsFs.free_bytes(temp.path()).expect("it knows");
        assert!(free > 0 && free < u64::MAX, "{free}");
    }
}
