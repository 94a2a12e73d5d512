//! A log whose files or directory are deleted, moved or replaced while it is open.

#![expect(clippy::disallowed_methods, reason = "the log has real files")]
#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

use std::{collections::BTreeMap, ffi::OsString, fs, path::Path};

use quorate::{
    Bytes, ClusterId, NodeId,
    node::{EntryKind, LogEntry, Write},
    wal::{Wal, WalError},
};

fn write(index: u64, bytes: usize) -> Write {
    let mut write = Write::default();
    write.entries.push(LogEntry::new(index, 1, EntryKind::Normal, Bytes::from(vec![1; bytes])));
    write
}

fn open(dir: &Path) -> Wal {
    Wal::open(dir, ClusterId::named("orders"), NodeId::new(1).unwrap()).unwrap().0
}

fn contents(dir: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let files = fs::read_dir(dir).unwrap().map(Result::unwrap);
    files.map(|file| (file.file_name(), fs::read(file.path()).unwrap())).collect()
}

/// The large write does not fit into the deleted segment, and would go to a new file.
#[test]
fn no_write_succeeds_after_the_files_were_deleted() {
    for bytes in [1, 2 << 20] {
        let directory = tempfile::tempdir().unwrap();
        let mut wal = open(directory.path());
        wal.persist(&write(1, 1)).unwrap();
        for file in fs::read_dir(directory.path()).unwrap() {
            fs::remove_file(file.unwrap().path()).unwrap();
        }
        let result = wal.persist(&write(2, bytes));
        assert!(matches!(result, Err(WalError::Missing { .. })), "{bytes} bytes: {result:?}");
    }
}

#[test]
fn a_moved_log_stops_and_leaves_the_store_in_its_place_alone() {
    for (moved, new_place) in [("volume/data", "old"), ("volume", "old/data")] {
        for bytes in [1, 2 << 20] {
            let home = tempfile::tempdir().unwrap();
            let data = home.path().join("volume/data");
            let mut wal = open(&data);
            wal.persist(&write(1, 1)).unwrap();
            let chore = wal.chore().expect("the write has used the spare");
            fs::rename(home.path().join(moved), home.path().join("old")).unwrap();
            drop(open(&data));
            let before = contents(&data);

            drop(chore.run());
            let error = wal.persist(&write(2, bytes)).unwrap_err();
            assert!(error.to_string().contains("data was moved"), "{error}");
            assert!(contents(&data) == before, "the other store has changed");
            drop(wal);
            assert_eq!(open(&home.path().join(new_place)).status().synced_index, 1);
        }
    }
}

#[test]
fn an_idle_log_notices_its_move() {
    let home = tempfile::tempdir().unwrap();
    let mut wal = open(&home.path().join("data"));
    fs::rename(home.path().join("data"), home.path().join("old")).unwrap();
    let chore = wal.scrub().expect("a chore reports the move");
    let error = wal.chore_done(chore.run()).unwrap_err();
    assert!(error.to_string().contains("data was moved"), "{error}");
}

#[test]
fn a_log_whose_lock_file_was_deleted_stops_and_has_no_successor_until_it_is_closed() {
    let directory = tempfile::tempdir().unwrap();
    let mut first = open(directory.path());
    first.persist(&write(1, 1)).unwrap();
    fs::remove_file(directory.path().join("LOCK")).unwrap();
    let before = contents(directory.path());
    // The first log may be in the middle of a write, which no check of its own could stop.
    let second = Wal::open(directory.path(), ClusterId::named("orders"), NodeId::new(1).unwrap());
    assert!(matches!(second, Err(WalError::Locked { .. })));
    let error = first.persist(&write(2, 9)).unwrap_err();
    assert!(error.to_string().contains("LOCK was moved, deleted"), "{error}");
    assert!(contents(directory.path()) == before, "the store has changed");
    drop(first);
    open(directory.path()).persist(&write(2, 1)).unwrap();
}
