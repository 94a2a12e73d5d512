//! Tests of the storage rules (docs/design/storage.md, "Rules").
//!
//! Each scrub reads at most 4 MiB, so a loop of 20 covers all files of these tests.

use std::sync::Arc;

use super::*;
use crate::storage::wal::{Fault, Keep};

#[test]
fn persisted_writes_are_recovered() {
    let fs = MemoryFs::new();
    let (mut wal, restored) = open_small(&fs).expect("a new store");
    assert_eq!(restored.boot.counter, 1);
    let mut write = entries(1..=40, 1);
    write.hard_state = Some(HardState::new(3, 2, 20));
    write.local = Some(Bytes::from_static(b"own"));
    wal.persist(&write).expect("a sound disk");
    drop(wal);
    let (_, again) = open_small(&fs).expect("opened again");
    assert_eq!(again.entries, write.entries);
    assert_eq!(again.hard_state, write.hard_state);
    assert_eq!(again.local, write.local);
    assert_eq!(again.store, restored.store);
    assert_eq!(again.boot.counter, 2);
    assert_ne!(again.boot.nonce, restored.boot.nonce);
    assert!(!again.tail_cut);
}

/// Storage rule S1.
#[test]
fn the_first_error_poisons_the_log_permanently() {
    for fault in [Fault::FailWrite(1), Fault::FailSync(1)] {
        let fs = MemoryFs::new();
        let (mut wal, _) = open_small(&fs).expect("a new store");
        wal.persist(&entries(1..=1, 1)).expect("a sound disk");
        fs.arm(&[fault]);
        let error = wal.persist(&entries(2..=2, 1)).expect_err("armed");
        // `is_passing` would mean that the error is transient, and the write may be retried.
        assert!(!error.is_passing(), "{error}");
        fs.arm(&[]);
        let later = wal.persist(&entries(2..=2, 1)).expect_err("poisoned");
        assert!(matches!(later, WalError::Poisoned { .. }));
        assert!(later.to_string().contains("open the store again"));
        assert!(wal.status().poisoned.is_some());
        assert!(wal.chore().is_none());
    }
}

/// Storage rule S2.
#[test]
fn a_segment_is_durable_before_its_first_record() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for index in 1..=200 {
        wal.persist(&entries(index..=index, 1)).expect("a sound disk");
        let fork = fs.fork();
        fork.crash(Keep::Nothing);
        let (_, restored) = open_small(&fork).expect("what is durable is whole");
        assert_eq!(restored.entries.len() as u64, index);
    }
    assert!(wal.status().segments > 5);
}

/// Storage rule S7.
#[test]
fn missing_files_are_errors() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for index in 1..=60 {
        wal.persist(&entries(index..=index, 1)).expect("a sound disk");
    }
    wal.persist(&installed(At { index: 10, term: 1 }, b"ten", Log::Kept)).expect("sound");
    run_chores(&mut wal);
    wal.persist(&installed(At { index: 20, term: 1 }, b"twenty", Log::Kept)).expect("a sound disk");
    drop(wal);
    let names = fs.list(dir()).expect("a sound disk");
    let counts = |name: &&String| name.starts_with("wal-") || name.starts_with("snap-");
    let counted: Vec<_> = names.iter().filter(counts).collect();
    assert!(counted.len() > 4);
    for name in counted {
        let fork = fs.fork();
        assert!(fork.take(&dir().join(name)));
        let error = open_small(&fork).expect_err("a file is gone");
        assert!(matches!(error, WalError::Missing { .. }), "{error}");
    }
    let fork = fs.fork();
    assert!(fork.take(&dir().join("MANIFEST")));
    let error = open_small(&fork).expect_err("the manifest is gone");
    assert!(matches!(error, WalError::ManifestMissing { .. }), "{error}");
}

/// Storage rule S7.
#[test]
fn old_snapshots_are_deleted_after_the_new_one_was_read_back() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=60, 1)).expect("a sound disk");
    let count = |fs: &MemoryFs| {
        let names = fs.list(dir()).expect("a sound disk");
        names.iter().filter(|name| name.ends_with(".snap")).count()
    };
    for index in 1..=3 {
        wal.persist(&installed(At { index, term: 1 }, &[index as u8; 2000], Log::Kept))
            .expect("a sound disk");
    }
    assert_eq!(count(&fs), 3, "nothing goes before a chore");
    run_chores(&mut wal);
    // The log keeps the current snapshot and the one before it.
    assert_eq!(count(&fs), 2);
    wal.persist(&installed(At { index: 4, term: 1 }, &[4; 2000], Log::Kept)).expect("a sound disk");
    // The newest snapshot is corrupted before it is read back. The log keeps the others, and
    // reports the error.
    let names = fs.list(dir()).expect("a sound disk");
    let newest = names.iter().filter(|name| name.ends_with(".snap")).max();
    let path = dir().join(newest.expect("three are there"));
    let mut bytes = fs.contents(&path).expect("it is there");
    bytes[1000] ^= 1;
    fs.put(&path, &bytes);
    let chore = std::iter::from_fn(|| wal.chore()).map(crate::storage::wal::Chore::run);
    let failed = chore.filter(|done| done.result.is_err()).collect::<Vec<_>>();
    for done in failed {
        wal.chore_done(done).expect_err("the snapshot is rotten");
    }
    assert!(wal.status().poisoned.is_some());
    assert_eq!(count(&fs), 3);
}

/// Storage rule S8.
#[test]
fn an_install_with_reset_drops_the_log_and_keeps_the_rest() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    let mut write = entries(1..=9, 1);
    write.hard_state = Some(HardState::new(4, 2, 5));
    write.local = Some(Bytes::from_static(b"own"));
    wal.persist(&write).expect("a sound disk");
    wal.persist(&entries(10..=10, 1)).expect("a later write has neither record");
    wal.persist(&installed(At { index: 100, term: 3 }, b"state", Log::Reset))
        .expect("a sound disk");
    // The reset must not release the lock on the directory.
    let error = Wal::open_on(Arc::new(fs.clone()), dir(), cluster(), node(1), Default::default())
        .expect_err("open");
    assert!(matches!(error, WalError::Locked { .. }));
    wal.persist(&entries(101..=103, 4)).expect("it goes on at 101");
    drop(wal);
    let (_, restored) = open_small(&fs).expect("opened again");
    assert_eq!(restored.entries.first().map(|entry| entry.index), Some(101));
    assert_eq!(restored.hard_state, write.hard_state);
    assert_eq!(restored.local, write.local);
    assert_eq!(snapshot_bytes(&restored), Some((100, 3, b"state".to_vec())));
}

/// Storage rule S8.
#[test]
fn a_finished_snapshot_survives_and_can_be_installed() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    let write = Write { snapshot: staged(7, 2, &[9; 1500]), ..Write::default() };
    wal.persist(&write).expect("a sound disk");
    drop(wal);
    fs.crash(Keep::Nothing);
    let (mut wal, restored) = open_small(&fs).expect("opened again");
    assert_eq!(restored.snapshot, None);
    assert_eq!(wal.status().staged, Some((7, 2)));
    let install = SnapshotWrite::Install { index: 7, term: 2, reset_log: true };
    wal.persist(&Write { snapshot: vec![install], ..Write::default() }).expect("a sound disk");
    drop(wal);
    let (_, restored) = open_small(&fs).expect("opened again");
    assert_eq!(snapshot_bytes(&restored), Some((7, 2, vec![9; 1500])));
}

/// Storage rule S9.
#[test]
fn a_gap_is_refused() {
    // The log ends at 3 and its snapshot at 2, so a write must start at 3 or 4.
    for wrong in [entries(5..=5, 1), entries(2..=2, 1), entries(0..=0, 1)] {
        let fs = MemoryFs::new();
        let (mut wal, _) = open_small(&fs).expect("a new store");
        wal.persist(&entries(1..=3, 1)).expect("a sound disk");
        wal.persist(&installed(At { index: 2, term: 1 }, b"two", Log::Kept)).expect("sound");
        let error = wal.persist(&wrong).expect_err("a gap, or below the snapshot");
        assert!(matches!(error, WalError::Misuse { .. }), "{error}");
    }
}

/// Storage rule S9.
#[test]
fn replacing_the_end_is_one_step() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=10, 1)).expect("a sound disk");
    wal.persist(&entries(6..=7, 2)).expect("a sound disk");
    wal.persist(&entries(8..=8, 2)).expect("a sound disk");
    drop(wal);
    let (_, restored) = open_small(&fs).expect("opened again");
    let terms: Vec<_> = restored.entries.iter().map(|entry| entry.term).collect();
    assert_eq!(terms, [1, 1, 1, 1, 1, 2, 2, 2]);
}

/// Storage rule S12.
#[test]
fn a_scrub_finds_rot_in_full_segments() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for index in 1..=100 {
        wal.persist(&entries(index..=index, 1)).expect("a sound disk");
    }
    for _ in 0..20 {
        let chore = wal.scrub().expect("segments are full");
        wal.chore_done(chore.run()).expect("nothing is rotten");
    }
    let path = dir().join("wal-0000000000000002.log");
    let mut bytes = fs.contents(&path).expect("it is there");
    bytes[3000] ^= 4;
    fs.put(&path, &bytes);
    let found = (0..20).any(|_| {
        let chore = wal.scrub().map(crate::storage::wal::Chore::run);
        chore.is_some_and(|done| wal.chore_done(done).is_err())
    });
    assert!(found);
    assert!(wal.status().poisoned.is_some());
}

/// Storage rule S12.
#[test]
fn a_scrub_finds_rot_in_the_snapshots_that_are_kept() {
    // The older and the newer snapshot, and a byte that only a later scrub of the file reaches.
    for (rotten, byte) in [(0, 700), (1, 700), (1, 9 << 20)] {
        let fs = MemoryFs::new();
        let (mut wal, _) = open_small(&fs).expect("a new store");
        wal.persist(&entries(1..=9, 1)).expect("a sound disk");
        for index in [4, 8] {
            let state = vec![index as u8; 10 << 20];
            wal.persist(&installed(At { index, term: 1 }, &state, Log::Kept))
                .expect("a sound disk");
            run_chores(&mut wal);
        }
        let mut rounds = 0;
        for _ in 0..40 {
            match wal.scrub() {
                Some(chore) => wal.chore_done(chore.run()).expect("nothing is rotten"),
                None => rounds += 1,
            }
        }
        assert_eq!(rounds, 0, "a snapshot is always at rest");
        let names = fs.list(dir()).expect("a sound disk");
        let mut snapshots: Vec<_> = names.iter().filter(|it| it.ends_with(".snap")).collect();
        snapshots.sort();
        let path = dir().join(snapshots[rotten]);
        let mut bytes = fs.contents(&path).expect("it is there");
        bytes[byte] ^= 1;
        fs.put(&path, &bytes);
        let found = (0..20).any(|_| {
            let chore = wal.scrub().map(crate::storage::wal::Chore::run);
            chore.is_some_and(|done| wal.chore_done(done).is_err())
        });
        assert!(found, "snapshot {rotten}, byte {byte}");
        let poisoned = wal.status().poisoned.expect("it cannot be relied on");
        assert!(poisoned.contains(snapshots[rotten]), "{poisoned}");
    }
}

/// Storage rule S12.
#[test]
fn a_snapshot_that_is_dropped_while_it_is_scrubbed_is_no_error() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=9, 1)).expect("a sound disk");
    wal.persist(&installed(At { index: 2, term: 1 }, b"two", Log::Kept)).expect("a sound disk");
    run_chores(&mut wal);
    let chore = wal.scrub().expect("a snapshot is at rest");
    for index in [4, 8] {
        wal.persist(&installed(At { index, term: 1 }, b"later", Log::Kept)).expect("a sound disk");
        run_chores(&mut wal);
    }
    wal.chore_done(chore.run()).expect("nobody needs it any more");
    assert_eq!(wal.status().poisoned, None);
}

/// Storage rule S13.
#[test]
fn the_identity_of_a_store_is_checked() {
    let fs = MemoryFs::new();
    let (wal, _) = open_small(&fs).expect("a new store");
    let open = |cluster, id| {
        Wal::open_on(Arc::new(fs.clone()), dir(), cluster, node(id), options(8192))
            .map(drop)
            .expect_err("not ours")
    };
    let error = open(cluster(), 1);
    assert!(matches!(error, WalError::Locked { .. }), "{error}");
    drop(wal);
    let error = open(cluster(), 2);
    assert!(matches!(error, WalError::OtherNode { .. }), "{error}");
    let error = open(ClusterId::named("another"), 1);
    assert!(matches!(error, WalError::OtherCluster { .. }), "{error}");
    let path = dir().join("MANIFEST");
    let mut bytes = fs.contents(&path).expect("it is there");
    // The format version is at byte 8. The checksum at 12 is computed with its own field zero.
    bytes[8] = 9;
    bytes[12..16].fill(0);
    let crc = crc32c::crc32c(&bytes).to_le_bytes();
    bytes[12..16].copy_from_slice(&crc);
    fs.put(&path, &bytes);
    let error = open(cluster(), 1);
    assert!(matches!(error, WalError::Version { found: 9, .. }), "{error}");
}

#[test]
fn compaction_drops_whole_segments_and_uses_them_again() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for round in 0..40u64 {
        for index in round * 20 + 1..=round * 20 + 20 {
            wal.persist(&entries(index..=index, 1)).expect("sound");
        }
        let end = round * 20 + 20;
        wal.persist(&hard(Hard { term: 1, vote: 1, commit: end })).expect("a sound disk");
        let mut write = installed(At { index: end - 5, term: 1 }, &[round as u8; 100], Log::Kept);
        write.compact_to = Some(end - 5);
        wal.persist(&write).expect("a sound disk");
        run_chores(&mut wal);
    }
    assert!(wal.status().segments <= 3, "{:?}", wal.status());
    // The bound is generous: 800 batches have filled over 50 segments, and there were 40 snapshots.
    let files = fs.list(dir()).expect("a sound disk").len();
    assert!(files < 12, "{files} files");
    drop(wal);
    let (_, restored) = open_small(&fs).expect("opened again");
    assert_eq!(restored.entries.last().map(|entry| entry.index), Some(800));
    // The last snapshot is at 795, so all entries after it must remain.
    assert!(restored.entries.first().is_some_and(|entry| entry.index <= 796));
}

#[test]
fn a_write_larger_than_a_segment_gets_its_own() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=3, 1)).expect("a sound disk");
    let large = Write { entries: vec![entry(4, 1, &[5; 100_000])], ..Write::default() };
    wal.persist(&large).expect("a sound disk");
    wal.persist(&entries(5..=5, 1)).expect("a sound disk");
    drop(wal);
    let (_, restored) = open_small(&fs).expect("opened again");
    assert_eq!(restored.entries.len(), 5);
    assert_eq!(restored.entries[3], large.entries[0]);
}

#[test]
fn a_write_above_the_limit_of_a_batch_is_refused() {
    let fs = MemoryFs::new();
    fs.set_capacity(1 << 30);
    let (mut wal, _) = open_small(&fs).expect("a new store");
    // The entries share their data, so 2 GiB need little memory.
    let data = Bytes::from(vec![0; 1 << 20]);
    let large = |index| LogEntry::new(index, 1, EntryKind::Normal, data.clone());
    let refused =
        wal.persist(&Write { entries: (1..=2048).map(large).collect(), ..Write::default() });
    assert!(matches!(refused, Err(WalError::Misuse { .. })), "{refused:?}");
}

#[test]
fn lack_of_space_for_a_spare_shows_before_a_write_fails() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=1, 1)).expect("a sound disk");
    fs.arm(&[Fault::NoSpace(1)]);
    // The first write has used up the spare, so the next chore creates another, and finds no space.
    let chore = wal.chore().expect("the spare is used");
    wal.chore_done(chore.run()).expect("not the end");
    assert!(wal.status().no_space);
    fs.arm(&[]);
    wal.persist(&entries(2..=2, 1)).expect("there is room left");
    // The next request for a scrub retries the spare first.
    let chore = wal.scrub().expect("it tries again");
    wal.chore_done(chore.run()).expect("there is space");
    assert!(!wal.status().no_space);
}

/// Storage rule S7.
#[test]
fn the_log_stays_until_the_snapshot_was_read_back() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for index in 1..=100 {
        wal.persist(&entries(index..=index, 1)).expect("a sound disk");
    }
    let segments = wal.status().segments;
    let mut write = installed(At { index: 100, term: 1 }, b"hundred", Log::Kept);
    write.compact_to = Some(100);
    wal.persist(&write).expect("a sound disk");
    assert_eq!(wal.status().segments, segments);
    run_chores(&mut wal);
    assert_eq!(wal.status().segments, 1);
}

/// The page cache can contain data that never reached the disk.
///
/// Storage rule S12.
#[test]
fn reading_back_bypasses_the_page_cache() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=9, 1)).expect("a sound disk");
    run_chores(&mut wal);
    // The first sync is that of the snapshot's bytes. It reports success without persisting them.
    fs.arm(&[Fault::LieSync(1)]);
    wal.persist(&installed(At { index: 5, term: 1 }, &[5; 9000], Log::Kept))
        .expect("a lie is not noticed");
    fs.arm(&[]);
    let mut chores = std::iter::from_fn(|| wal.chore()).map(crate::storage::wal::Chore::run);
    let done = chores.find(|done| done.result.is_err()).expect("the snapshot is not there");
    drop(chores);
    wal.chore_done(done).expect_err("what it replaces must stay");

    // The same holds for a full segment.
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for index in 1..=60 {
        let lies = if index == 5 { &[Fault::LieSync(1)][..] } else { &[] };
        fs.arm(lies);
        wal.persist(&entries(index..=index, 1)).expect("a lie is not noticed");
    }
    let found = (0..20).any(|_| {
        let chore = wal.scrub().map(crate::storage::wal::Chore::run);
        chore.is_some_and(|done| wal.chore_done(done).is_err())
    });
    assert!(found);
}

#[test]
fn entries_after_the_last_index_are_a_misuse() {
    for snapshot in [u64::MAX - 1, u64::MAX] {
        let fs = MemoryFs::new();
        let (mut wal, _) = open_small(&fs).expect("a new store");
        wal.persist(&installed(At { index: snapshot, term: 1 }, b"last", Log::Reset))
            .expect("a sound disk");
        let entries = vec![entry(u64::MAX, 1, b""), entry(0, 1, b"")];
        let refused = wal.persist(&Write { entries, ..Write::default() });
        refused.expect_err("no entry follows the last one");
    }
}

/// This uses a real disk, because `MemoryFs` does not simulate direct I/O. Direct I/O writes whole
/// blocks into reused segments, which still contain older sectors.
///
/// Storage rule S8.
#[test]
fn real_segments_hold_all_batches_when_they_are_used_again() {
    let temp = tempfile::tempdir().expect("a folder");
    let open = || open_in(Arc::new(crate::storage::wal::OsFs), temp.path()).expect("it opens");
    let (mut wal, mut kept) = (open().0, Vec::new());
    for index in 1..=150 {
        // The sizes vary from one sector to several, so that batches end all over a block.
        let next = entry(index, 1, &vec![index as u8; index as usize * 997 % 3_000]);
        wal.persist(&Write { entries: vec![next.clone()], ..Write::default() }).expect("room");
        kept.push(next);
        if index % 20 == 0 {
            let snapshot = Write {
                compact_to: Some(index),
                ..installed(At { index, term: 1 }, b"s", Log::Kept)
            };
            wal.persist(&snapshot).expect("room");
            kept.clear();
        }
        run_chores(&mut wal);
        // 7 is coprime to 20, so the reopenings fall at varying distances from a snapshot.
        if index % 7 == 0 {
            drop(wal);
            let restored;
            (wal, restored) = open();
            assert!(restored.entries.ends_with(&kept) && !restored.tail_cut, "at {index}");
        }
    }
}
