//! Tests of a store in a directory that it shares with other programs and users.
//!
//! The log must leave foreign files alone, and must not report a lack of permission, a lock or a
//! newer format as damage (`is_damage`), because a member replaces a damaged store.

use std::io;

use super::*;
use crate::storage::wal::{FsFile, OsFs, is_store_file};

/// Names that the log does not generate, although most resemble its own.
const FOREIGN: [&str; 11] = [
    "lost+found",
    "myid",
    "MANIFEST.bak",
    "MANIFEST.in.tmp",
    "snap-notes.txt",
    "snap-1-2-3.snap",
    "spare-parts.log",
    "spare-1-2-3.log",
    "wal-export.tmp",
    "wal-+000000000000009.log",
    "wal-00000000000000FF.log",
];

/// Writes several segments and two snapshots, and leaves a third snapshot uninstalled.
fn populate(wal: &mut Wal) {
    for index in 1..=40 {
        wal.persist(&entries(index..=index, 1)).expect("an entry");
    }
    for index in [1, 2] {
        wal.persist(&installed(At { index, term: 1 }, b"state", Log::Kept)).expect("a snapshot");
        run_chores(wal);
    }
    wal.persist(&Write { snapshot: staged(3, 1, b"state"), ..Write::default() }).expect("staged");
}

#[test]
fn foreign_files_neither_prevent_a_store_nor_are_removed() {
    let fs = MemoryFs::new();
    FOREIGN.iter().for_each(|name| fs.put(&dir().join(name), b"foreign"));
    populate(&mut open_small(&fs).expect("a new store").0);
    // A nearly full disk makes the next open remove as much as it can.
    fs.set_capacity(512 << 10);
    assert_eq!(open_small(&fs).expect("the store").1.entries.len(), 40);
    for name in FOREIGN {
        assert!(!is_store_file(name), "{name}");
        assert_eq!(fs.contents(&dir().join(name)).as_deref(), Some(&b"foreign"[..]), "{name}");
    }
}

#[test]
fn every_file_that_the_log_creates_is_a_store_file() {
    let fs = MemoryFs::new();
    fs.record();
    populate(&mut open_small(&fs).expect("a new store").0);
    for moment in fs.recorded() {
        for name in moment.list(dir()).expect("the names") {
            // `LOCK` is no store file, because it stays behind when a store is moved.
            assert_eq!(is_store_file(&name), name != "LOCK", "{name}");
        }
    }
}

/// A file system that denies write access to all snapshots and to the listed files.
#[derive(Debug)]
struct Protected(MemoryFs, [&'static str; 2]);

impl Fs for Protected {
    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let is_snapshot = path.extension().is_some_and(|it| it == "snap");
        if is_snapshot || self.1.iter().any(|name| path.ends_with(name)) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.0.open(path)
    }

    fn open_read(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.0.open(path)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.0.create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.0.lock(path)
    }
}

#[test]
fn files_that_are_only_read_need_no_write_access() {
    let fs = MemoryFs::new();
    populate(&mut open_small(&fs).expect("a new store").0);
    let protected = Protected(fs.clone(), ["MANIFEST", "wal-0000000000000001.log"]);
    let (mut wal, _) = open_in(Arc::new(protected), dir()).expect("the store");
    // Each scrub checks only a bounded part of the segments and snapshots, so it takes several to
    // reach the protected files.
    for _ in 0..10 {
        let chore = wal.scrub().expect("there are full segments");
        wal.chore_done(chore.run()).expect("a scrub only reads");
    }
    drop(wal);
    // The 40 batches of `populate` end in the third segment.
    let protected = Protected(fs, ["MANIFEST", "wal-0000000000000003.log"]);
    let error = open_in(Arc::new(protected), dir()).expect_err("the active segment is written");
    assert!(matches!(error, WalError::Io { .. }) && !error.is_damage(), "{error}");
}

#[test]
fn open_read_gives_no_write_access() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let opened = OsFs.open_read(file.path()).expect("it exists");
    opened.write_at(b"x", 0).expect_err("it is read-only");
}

#[test]
fn only_corrupt_and_incomplete_stores_are_damaged() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    populate(&mut wal);
    assert!(!open_small(&fs).expect_err("it is locked").is_damage());
    let other = Wal::open_on(Arc::new(fs.fork()), dir(), cluster(), node(2), Default::default());
    assert!(!other.expect_err("another member").is_damage());
    for name in ["MANIFEST", "wal-0000000000000001.log"] {
        let (path, fork) = (dir().join(name), fs.fork());
        fork.put(&path, &[1; 8192]);
        assert!(open_small(&fork).expect_err("corrupt").is_damage(), "{name}");
        fork.take(&path);
        assert!(open_small(&fork).expect_err("missing").is_damage(), "{name}");
    }
    fs.take(&dir().join("wal-0000000000000001.log"));
    let chore = wal.scrub().expect("there are full segments");
    assert!(wal.chore_done(chore.run()).expect_err("missing").is_damage());
}

#[test]
fn a_newer_manifest_of_another_length_is_not_damage() {
    let (fs, path) = (MemoryFs::new(), dir().join("MANIFEST"));
    drop(open_small(&fs).expect("a new store"));
    for length in [64, 4096, 1 << 20] {
        let mut bytes = fs.contents(&path).expect("the manifest");
        bytes.resize(length, 0);
        // The format version is at byte 8. The checksum at 12 is computed with its own field zero.
        bytes[8] = 2;
        bytes[12..16].fill(0);
        let crc = crc32c::crc32c(&bytes).to_le_bytes();
        bytes[12..16].copy_from_slice(&crc);
        fs.put(&path, &bytes);
        let error = open_small(&fs).expect_err("a newer format");
        assert!(matches!(error, WalError::Version { .. }) && !error.is_damage(), "{error}");
    }
}

/// A chore can finish after its store was set aside and replaced. Its result names the id of the
/// old store, which is arbitrary here.
#[test]
fn a_chore_of_a_replaced_store_does_not_affect_its_successor() {
    use crate::{
        ClusterId, NodeId,
        base::id::StoreId,
        storage::wal::{ChoreDone, MemoryFs, Wal, WalOptions, chore::Work},
    };
    let (cluster, id) = (ClusterId::named("a"), NodeId::new(1).expect("not 0"));
    let fs = std::sync::Arc::new(MemoryFs::new());
    let opened = Wal::open_on(fs, "/data".as_ref(), cluster, id, WalOptions::default());
    let (mut wal, _) = opened.expect("the directory is empty");
    let spares = wal.status().spares;
    let work = Work::Prepare { name: "spare-1-2.log".into(), length: 1 << 20 };
    let stale = ChoreDone { store: StoreId::from_bytes([7; 16]), work, result: Ok(()) };
    wal.chore_done(stale).expect("it is ignored");
    assert_eq!(wal.status().spares, spares, "the file was set aside with the old store");
}
