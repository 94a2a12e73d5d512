//! Snapshot files: their layout, their staging, and those that no manifest lists
//! (docs/design/storage.md, "Snapshot files").

use std::path::PathBuf;

use super::*;
use crate::{
    base::id::StoreId,
    storage::wal::{
        Fault, OsFs,
        snapshot::{self, SnapshotWriter},
    },
};

const STORE: StoreId = StoreId::from_bytes([3; 16]);

fn snapshot_files(fs: &MemoryFs) -> Vec<PathBuf> {
    let names = fs.list(dir()).expect("a sound disk");
    names.iter().filter(|name| name.ends_with(".snap")).map(|name| dir().join(name)).collect()
}

/// Returns a write that completes a snapshot file of term 1, but does not install it.
fn uninstalled(index: u64, data: &[u8]) -> Write {
    Write { snapshot: staged(index, 1, data), ..Write::default() }
}

/// Other releases must be able to read the file (docs/design/storage.md, "Snapshot files").
#[test]
fn a_snapshot_file_has_the_documented_layout() {
    let fs = MemoryFs::new();
    let (mut wal, restored) = open_small(&fs).expect("a new store");
    wal.persist(&installed(At { index: 7, term: 2 }, b"state", Log::Reset)).expect("a sound disk");

    // The magic number and format version, the store, then the index, term, length and serial
    // number, and the checksum of the data. The header ends with its own checksum, at 512 bytes.
    let mut expected = b"QRSNAPS1\x01\0\0\0\0\0\0\0".to_vec();
    expected.extend(restored.store.as_bytes());
    expected.extend([7, 2, 5, 1].into_iter().flat_map(u64::to_le_bytes));
    expected.extend(crc32c::crc32c(b"state").to_le_bytes());
    expected.resize(508, 0);
    expected.extend(crc32c::crc32c(&expected).to_le_bytes());
    expected.extend(b"state");
    let path = dir().join("snap-0000000000000007-0000000000000002-1.snap");
    assert_eq!(fs.contents(&path).as_ref(), Some(&expected));

    drop(wal);
    expected.push(0);
    fs.put(&path, &expected);
    let error = open_small(&fs).expect_err("the file is too long");
    assert!(matches!(error, WalError::Corrupt { .. }), "{error}");
}

#[test]
fn steps_that_do_not_match_the_staged_data_are_refused() {
    let crc = crc32c::crc32c(b"state");
    // The five bytes of "state" are staged: an overlap, a gap, a wrong length and a wrong checksum.
    for wrong in [
        SnapshotWrite::Chunk { offset: 4, bytes: "more".into() },
        SnapshotWrite::Chunk { offset: 6, bytes: "more".into() },
        SnapshotWrite::Finish { length: 6, crc },
        SnapshotWrite::Finish { length: 5, crc: !crc },
    ] {
        let (mut wal, _) = open_small(&MemoryFs::new()).expect("a new store");
        let mut write = uninstalled(7, b"state");
        // This removes the step `Finish`.
        write.snapshot.pop();
        write.snapshot.push(wrong);
        let refused = wal.persist(&write);
        assert!(matches!(refused, Err(WalError::Misuse { .. })), "{write:?}: {refused:?}");
    }
}

/// A second sync would succeed without writing the pages that the first one has marked clean.
#[test]
fn a_snapshot_cannot_be_finished_after_its_sync_has_failed() {
    let fs = MemoryFs::new();
    let mut staging = SnapshotWriter::begin(&fs, dir(), STORE, 7, 2, 1).expect("a sound disk");
    staging.chunk(0, &"state".into()).expect("a sound disk");
    fs.arm(&[Fault::FailSync(1)]);
    let crc = crc32c::crc32c(b"state");
    staging.finish(&fs, dir(), 5, crc).expect_err("the sync fails");

    // `finish` may be retried after some failures, so a retry is no bug of the caller. The error
    // must therefore be the failed sync, and not `Misuse`.
    let finished = staging.finish(&fs, dir(), 5, crc).map(drop);
    for retried in [finished, staging.chunk(0, &"state".into())] {
        assert!(matches!(retried, Err(WalError::Io { op: "sync", .. })), "{retried:?}");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "`Fs` cannot truncate a file")]
fn a_snapshot_that_is_truncated_while_it_is_read_is_corrupt() {
    let home = tempfile::tempdir().expect("a directory");
    // The file is read in pieces of 256 KiB, so this takes two.
    let data = Bytes::from(vec![7; 300 << 10]);
    let mut staging =
        SnapshotWriter::begin(&OsFs, home.path(), STORE, 7, 2, 1).expect("a sound disk");
    staging.chunk(0, &data).expect("a sound disk");
    let finished = staging.finish(&OsFs, home.path(), data.len() as u64, crc32c::crc32c(&data));
    let file = finished.expect("a sound disk");
    let mut pieces = 0;
    let truncate = |_| {
        pieces += 1;
        assert_eq!(pieces, 1, "the second piece is missing");
        std::fs::write(staging.path(), b"").expect("it is truncated");
    };
    let read = snapshot::read(&OsFs, home.path(), STORE, &file, truncate);
    let Err(WalError::Corrupt { offset, .. }) = read else { panic!("{read:?}") };
    assert_eq!(offset, 512 + (256 << 10), "the header and the first piece were read");
}

/// The new file must not get the name of the old one, which was never installed, and which
/// `run_chores` removes.
#[test]
fn a_snapshot_that_was_finished_before_a_restart_can_be_written_again() {
    let fs = MemoryFs::new();
    open_small(&fs).expect("a new store").0.persist(&uninstalled(7, b"old")).expect("a sound disk");
    let (mut wal, _) = open_small(&fs).expect("a sound disk");
    wal.persist(&installed(At { index: 7, term: 1 }, b"new", Log::Reset)).expect("a sound disk");
    run_chores(&mut wal);
    drop(wal);
    let (_, restored) = open_small(&fs).expect("a sound disk");
    assert_eq!(snapshot_bytes(&restored), Some((7, 1, b"new".to_vec())));
}

#[test]
fn an_unlisted_snapshot_is_removed_if_it_is_obsolete_or_has_another_name() {
    let obsolete = MemoryFs::new();
    let (mut wal, _) = open_small(&obsolete).expect("a new store");
    wal.persist(&uninstalled(7, b"discarded")).expect("a sound disk");
    wal.persist(&installed(At { index: 8, term: 1 }, b"current", Log::Reset))
        .expect("a sound disk");
    drop(wal);

    let renamed = MemoryFs::new();
    let (mut wal, _) = open_small(&renamed).expect("a new store");
    wal.persist(&installed(At { index: 8, term: 1 }, b"current", Log::Reset))
        .expect("a sound disk");
    wal.persist(&uninstalled(9, b"renamed")).expect("a sound disk");
    drop(wal);
    // The serial number in this name differs from the one in the file's header.
    let other = dir().join("snap-0000000000000009-0000000000000001-5.snap");
    renamed.rename(&snapshot_files(&renamed)[1], &other).expect("a sound disk");

    for fs in [obsolete, renamed] {
        assert_eq!(snapshot_files(&fs).len(), 2);
        let (wal, _) = open_small(&fs).expect("a sound disk");
        assert_eq!((wal.status().staged, snapshot_files(&fs).len()), (None, 1));
    }
}
