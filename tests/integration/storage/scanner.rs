//! Files that another program holds open for a moment, as a virus scanner does on Windows.
//!
//! A handle's *sharing mode* says what others may do to the file meanwhile: read, write or delete
//! it. Anything else fails, so the file operations of the log must retry.

#![expect(clippy::disallowed_methods, reason = "the scanner opens real files, in real time")]

use std::{
    fs::{self, File},
    io,
    os::windows::fs::OpenOptionsExt as _,
    path::Path,
    thread,
    time::Duration,
};

use quorate::{
    Member,
    internal::{Fs as _, OsFs},
    options::Limits,
};
use testkit::{ports, wait};

#[test]
fn every_operation_waits_for_a_scanner() {
    type Operation = fn(held: &Path, other: &Path) -> io::Result<()>;
    let operations: [(&str, Operation); 6] = [
        ("open", |held, _| OsFs.open(held).map(drop)),
        ("read", |held, _| OsFs.open_read(held).map(drop)),
        ("lock", |held, _| OsFs.lock(held).map(drop)),
        ("rename", |held, other| OsFs.rename(held, other)),
        ("replace", |held, other| OsFs.rename(other, held)),
        ("recreate", |held, _| OsFs.remove(held).and_then(|()| OsFs.create(held)).map(drop)),
    ];
    // With the mode 0, the scanner shares nothing.
    for sharing in [0, SHARE_READ, SHARE_READ | SHARE_WRITE, SHARE_ALL] {
        for (name, operation) in operations {
            let dir = tempfile::tempdir().unwrap();
            let [held, other] = ["held", "other"].map(|name| dir.path().join(name));
            fs::write(&held, "1").and_then(|()| fs::write(&other, "2")).unwrap();
            let file = File::options().read(true).share_mode(sharing).open(&held).unwrap();
            let scanner = thread::spawn(move || {
                thread::sleep(SCAN_TIME);
                drop(file);
            });
            operation(&held, &other).unwrap_or_else(|error| panic!("{name}, {sharing}: {error}"));
            scanner.join().unwrap();
        }
    }
}

#[test]
fn a_member_writes_snapshots_and_restarts_beside_a_scanner() {
    let dir = tempfile::tempdir().unwrap();
    let [address] = ports::addresses();
    let builder = || {
        let mut limits = Limits::default();
        // Each round writes 80 kB, which is then enough for a snapshot.
        limits.snapshot_log_bytes = 16 << 10;
        let builder = Member::builder("scanned").data(dir.path()).listen(&address);
        builder
            .founders([&address])
            .found_at_once(true)
            .configure(move |config| config.limits(limits.clone()))
    };
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..3 {
                let member = builder().start().unwrap();
                for number in 0..20 {
                    member.put(format!("/{round}/{number}"), vec![7; 4_000]).wait().unwrap();
                }
                wait::until("a snapshot", || has_snapshot(dir.path()));
                assert!(member.get("/0/0").wait().unwrap().is_some());
                member.stop().unwrap();
            }
        });
        while !writer.is_finished() {
            scan(dir.path());
        }
    });
    // A member that had taken its store for damaged would have moved it here.
    assert!(!dir.path().join("set-aside-1").exists());
}

/// Holds all files of `dir` for a while, without allowing their removal, and then pauses.
fn scan(dir: &Path) {
    let mut options = File::options();
    options.read(true).share_mode(SHARE_READ | SHARE_WRITE);
    let entries = fs::read_dir(dir).expect("it exists").flatten();
    let files: Vec<File> = entries.filter_map(|entry| options.open(entry.path()).ok()).collect();
    thread::sleep(SCAN_TIME);
    drop(files);
    thread::sleep(SCAN_TIME);
}

fn has_snapshot(dir: &Path) -> bool {
    OsFs.list(dir).expect("it exists").iter().any(|name| name.ends_with(".snap"))
}

/// The time for which the scanner holds a file. It is far below the 10 s for which a file operation
/// retries.
const SCAN_TIME: Duration = Duration::from_millis(60);
/// Windows' `FILE_SHARE_READ`. `FILE_SHARE_WRITE` is 2, and `FILE_SHARE_DELETE` is 4.
const SHARE_READ: u32 = 1;
const SHARE_WRITE: u32 = 2;
const SHARE_ALL: u32 = 7;
