//! The checks of `open` on files whose checksums are valid, and what it does with leftover files
//! (docs/design/storage.md, "Opening").
//!
//! In these stores, the segment's header and each batch take one sector, so the second batch starts
//! at byte 1024.

use std::path::PathBuf;

use super::*;
use crate::storage::wal::{Fault, Keep, manifest::Manifest, recover::segment_name, snapshot};

/// Returns a closed store to which `writes` were persisted.
fn store_of(writes: &[Write]) -> MemoryFs {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for write in writes {
        wal.persist(write).expect("a sound disk");
    }
    fs
}

fn manifest_of(fs: &MemoryFs) -> Manifest {
    Manifest::read(fs, dir()).expect("a sound disk").expect("it is there")
}

fn first_segment() -> PathBuf {
    dir().join(segment_name(1))
}

#[track_caller]
fn assert_corrupt(fs: &MemoryFs, expected: &str) {
    let error = open_small(fs).expect_err(expected);
    let is_expected =
        matches!(&error, WalError::Corrupt { reason, .. } if reason.contains(expected));
    assert!(is_expected, "{error}");
}

#[test]
fn a_segment_size_out_of_range_is_refused() {
    // A size is a multiple of 512, from 4,096 to 2^40.
    for bytes in [0, 3584, 4097, (1 << 40) + 512] {
        let fs = Arc::new(MemoryFs::new());
        let opened = Wal::open_on(fs, dir(), cluster(), node(1), options(bytes));
        assert!(matches!(opened, Err(WalError::Misuse { .. })), "{bytes}");
    }
}

/// No other kind of error may result: a member would replace a store that is reported as damaged,
/// and wait for one that is locked.
#[test]
fn the_failure_of_any_operation_is_reported_as_an_io_error() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=3, 1)).expect("a sound disk");
    wal.persist(&installed(At { index: 2, term: 1 }, b"two", Log::Kept)).expect("a sound disk");
    run_chores(&mut wal);
    let sound = fs.fork();
    open_small(&sound).expect("a sound disk");
    for nth in 1..=sound.operations() {
        let fork = fs.fork();
        fork.arm(&[Fault::Fail(nth)]);
        let opened = open_small(&fork);
        assert!(matches!(opened, Err(WalError::Io { .. })), "operation {nth}: {opened:?}");
    }
}

#[test]
fn a_manifest_with_another_layout_is_corrupt() {
    type Change = fn(&mut Vec<u8>);
    // The magic number ends at byte 7, a listed snapshot takes 40 bytes, their count is at 136, and
    // a manifest has at most 1 MiB.
    let changes: [(Change, &str); 4] = [
        (|bytes| bytes[7] = b'2', "magic"),
        (|bytes| bytes.extend([0; 40]), "snapshot count"),
        (|bytes| bytes[136..144].fill(0xff), "snapshot count"),
        (|bytes| bytes.resize((1 << 20) + 1, 0), "bytes long"),
    ];
    for (change, expected) in changes {
        let fs = store_of(&[]);
        let path = dir().join("MANIFEST");
        let mut bytes = fs.contents(&path).expect("it is there");
        change(&mut bytes);
        // The checksum is computed with its own field set to zero.
        bytes[12..16].fill(0);
        let crc = crc32c::crc32c(&bytes).to_le_bytes();
        bytes[12..16].copy_from_slice(&crc);
        fs.put(&path, &bytes);
        assert_corrupt(&fs, expected);
    }
}

#[test]
fn a_manifest_with_impossible_numbers_is_corrupt() {
    type Change = fn(&mut Manifest);
    // Segments and batches are numbered from 1. The store is empty, so it has neither a second
    // segment nor a durable batch.
    let changes: [(Change, &str); 4] = [
        (|manifest| manifest.first_segment = 0, "out of range"),
        (|manifest| manifest.first_lsn = 0, "out of range"),
        (|manifest| manifest.first_segment = 2, "out of range"),
        (|manifest| manifest.synced_lsn = 1, "batch 1 was durable"),
    ];
    for (change, expected) in changes {
        let fs = store_of(&[]);
        let mut manifest = manifest_of(&fs);
        change(&mut manifest);
        manifest.write(&fs, dir()).expect("a sound disk");
        assert_corrupt(&fs, expected);
    }
}

#[test]
fn a_log_that_does_not_reach_its_snapshot_or_its_commit_index_is_corrupt() {
    assert_corrupt(
        &store_of(&[entries(1..=3, 1), hard(Hard { term: 1, vote: 1, commit: 4 })]),
        "before commit index 4",
    );

    let fs =
        store_of(&[installed(At { index: 1, term: 1 }, b"one", Log::Reset), entries(2..=3, 1)]);
    let mut manifest = manifest_of(&fs);
    manifest.snapshots.clear();
    manifest.write(&fs, dir()).expect("a sound disk");
    assert_corrupt(&fs, "the log begins at");

    let uninstalled = Write { snapshot: staged(4, 1, b"four"), ..Write::default() };
    let fs = store_of(&[entries(1..=3, 1), uninstalled]);
    let mut manifest = manifest_of(&fs);
    // The name has the index, the term and the serial number of the snapshot.
    let path = dir().join("snap-0000000000000004-0000000000000001-1.snap");
    manifest.snapshots.extend(snapshot::peek(&fs, &path, manifest.store).expect("it is there"));
    manifest.write(&fs, dir()).expect("a sound disk");
    assert_corrupt(&fs, "before snapshot index 4");
}

#[test]
fn an_older_copy_of_the_manifest_is_corrupt() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=1, 1)).expect("a sound disk");
    let older = manifest_of(&fs);
    // These start a second segment, of which the older manifest knows nothing.
    for index in 2..=20 {
        wal.persist(&entries(index..=index, 1)).expect("a sound disk");
    }
    drop(wal);
    older.write(&fs, dir()).expect("a sound disk");
    assert_corrupt(&fs, "rolled back");
}

/// Storage rule S4. `MemoryFs` does not keep the watermark in the lock file, so only the manifest
/// can show that the batch was durable.
#[test]
fn a_zeroed_last_batch_is_corruption_if_a_manifest_was_written_after_it() {
    // Both an opening and the installation of a snapshot write a manifest, which records the last
    // durable batch.
    let reopened = store_of(&[entries(1..=1, 1), entries(2..=2, 1)]);
    open_small(&reopened).expect("a sound disk");
    let snapshotted = store_of(&[
        entries(1..=1, 1),
        entries(2..=2, 1),
        installed(At { index: 1, term: 1 }, b"", Log::Kept),
    ]);
    for fs in [reopened, snapshotted] {
        let mut bytes = fs.contents(&first_segment()).expect("it is there");
        bytes[1024..].fill(0);
        fs.put(&first_segment(), &bytes);
        assert_corrupt(&fs, "batch 2 was durable");
    }
}

/// Returns a store whose second and last batch has a flipped bit.
fn with_damaged_tail() -> MemoryFs {
    let fs = store_of(&[entries(1..=1, 1), entries(2..=2, 1)]);
    let mut bytes = fs.contents(&first_segment()).expect("it is there");
    bytes[1024 + 100] ^= 1;
    fs.put(&first_segment(), &bytes);
    fs
}

/// Storage rule S5.
#[test]
fn a_crash_during_an_ambiguous_truncation_does_not_hide_it() {
    let fs = with_damaged_tail();
    fs.record();
    open_small(&fs).expect("the tail is cut");
    for (nth, moment) in fs.recorded().into_iter().enumerate() {
        moment.crash(Keep::Nothing);
        assert!(open_small(&moment).expect("the tail is cut").1.tail_cut, "moment {nth}");
    }
}

/// Storage rule S5.
#[test]
fn a_noted_truncation_is_not_reported_again_after_the_note_was_compacted() {
    let fs = with_damaged_tail();
    let (mut wal, _) = open_small(&fs).expect("the tail is cut");
    wal.persist(&Write { local: Some("noted".into()), ..Write::default() }).expect("a sound disk");
    wal.persist(&installed(At { index: 9, term: 1 }, b"nine", Log::Reset)).expect("a sound disk");
    drop(wal);
    assert!(!open_small(&fs).expect("a sound store").1.tail_cut);
}

/// The failed sync has marked the pages of the batch clean, although they are not durable.
#[test]
fn a_batch_that_is_recovered_from_the_only_segment_after_a_failed_sync_becomes_durable() {
    let fs = store_of(&[entries(1..=1, 1)]);
    let (mut wal, _) = open_small(&fs).expect("a sound disk");
    fs.arm(&[Fault::FailSync(1)]);
    wal.persist(&entries(2..=2, 1)).expect_err("armed");
    drop(wal);
    fs.arm(&[]);
    // The first opening finds the batch in the page cache. The second follows a loss of power, and
    // so finds the batch only if the first has made it durable.
    for _ in 0..2 {
        assert_eq!(open_small(&fs).expect("a sound disk").1.entries.len(), 2);
        fs.crash(Keep::Nothing);
    }
}

/// A crash can leave an active segment that lacks even its header.
#[test]
fn a_write_of_any_size_can_follow_a_crash_at_the_start_of_a_segment() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    fs.record();
    wal.persist(&hard(Hard { term: 1, vote: 1, commit: 0 })).expect("a sound disk");
    for moment in fs.recorded() {
        // The size of an entry, and the most segments afterwards. The second size would fill a
        // segment of 8,192 bytes that had no header.
        for (bytes, segments_max) in [(100, 1), (7_800, 2), (20_000, 2)] {
            let fork = moment.fork();
            fork.crash(Keep::Nothing);
            let (mut wal, _) = open_small(&fork).expect("a sound disk");
            let write = Write { entries: vec![entry(1, 1, &vec![1; bytes])], ..Write::default() };
            wal.persist(&write).expect("a sound disk");
            assert!(wal.status().segments <= segments_max);
            drop(wal);
            assert_eq!(open_small(&fork).expect("a sound disk").1.entries, write.entries);
        }
    }
}

#[test]
fn a_spare_segment_is_reused_if_it_has_the_right_size_and_removed_otherwise() {
    let fs = store_of(&[]);
    // A spare is named after the boot that has created it, which is boot 1 at first. Boot 2 reuses
    // that spare, and boot 3 replaces it with one of another size.
    for (segment_bytes, expected) in [(8192, "spare-1-1.log"), (4096, "spare-3-1.log")] {
        let options = options(segment_bytes);
        let opened = Wal::open_on(Arc::new(fs.clone()), dir(), cluster(), node(1), options);
        assert_eq!(opened.expect("a sound disk").0.status().spares, 1);
        assert_eq!(fs.list(dir()).expect("a sound disk"), ["LOCK", "MANIFEST", expected]);
    }
}

#[test]
fn a_store_on_a_full_disk_gives_up_its_spare_segment_to_open() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=3, 1)).expect("a sound disk");
    run_chores(&mut wal);
    drop(wal);
    // Shrinks the disk to exactly what is in use.
    fs.set_capacity(1 << 30);
    fs.set_capacity((1 << 30) - fs.free_bytes(dir()).expect("known"));
    assert_eq!(open_small(&fs).expect("there is room for a manifest").1.entries.len(), 3);
}
