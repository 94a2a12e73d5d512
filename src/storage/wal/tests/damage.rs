//! Tests that flipped bits, truncated files and arbitrary bytes give a typed error or a safe prefix
//! of the log (docs/design/storage.md, "Rules").
//!
//! A torn last batch is dropped silently. Any other damage to the last batch is an ambiguous
//! truncation, which `tail_cut` reports until the node has written its local record. Damage to
//! anything else is an error.

use testkit::length;

use super::{
    model::{Model, draw},
    *,
};
use crate::storage::wal::{
    Fault, Keep, OsFs,
    manifest::{Manifest, SnapshotFile},
    snapshot,
};

/// A small store with a snapshot and some batches in its active segment, and the states before
/// and after its last batch.
fn small_store() -> (MemoryFs, [Model; 2]) {
    let fs = MemoryFs::new();
    let options = options(4096);
    let open = Wal::open_on(Arc::new(fs.clone()), dir(), cluster(), node(1), options);
    let (mut wal, _) = open.expect("a new store");
    let mut install = installed(At { index: 3, term: 1 }, &[8; 600], Log::Reset);
    install.hard_state = Some(HardState::new(1, 1, 3));
    install.local = Some(Bytes::from_static(b"own record"));
    let mut last = entries(6..=9, 2);
    last.hard_state = Some(HardState::new(2, 1, 5));
    let mut model = Model::default();
    for write in [&install, &entries(4..=4, 1), &entries(5..=5, 1)] {
        wal.persist(write).expect("a sound disk");
        model = model.through(write).pop().expect("there is a last state");
    }
    wal.persist(&last).expect("a sound disk");
    let after = model.through(&last).pop().expect("there is a last state");
    drop(wal);
    (fs, [model, after])
}

/// Opens the disk of `small_store`, with the same segment size.
fn reopen(fs: &MemoryFs) -> Result<(Wal, Restored), WalError> {
    let options = options(4096);
    Wal::open_on(Arc::new(fs.clone()), dir(), cluster(), node(1), options)
}

/// Checks that a damaged store opens intact, opens without its last batch and with `tail_cut`, or
/// fails with its files unchanged. Returns whether the tail was cut.
fn check_damaged(fs: &MemoryFs, path: &Path, [before, after]: &[Model; 2], what: &str) -> bool {
    let damaged = fs.contents(path);
    match reopen(fs).map(|(_, restored)| restored) {
        Ok(mut restored) => {
            let cut = std::mem::take(&mut restored.tail_cut);
            let whole = after.is(&restored);
            let prefix = cut && before.is(&restored);
            assert!(whole || prefix, "{what}: {restored:#?}");
            // The truncation is still reported at the next open.
            if cut {
                let (_, again) = reopen(fs).expect("it was opened before");
                assert!(again.tail_cut, "{what}");
            }
            cut && !whole
        }
        Err(error) => {
            let typed = matches!(
                error,
                WalError::Corrupt { .. } | WalError::Version { .. } | WalError::Missing { .. }
            );
            assert!(typed, "{what}: {error}");
            assert_eq!(fs.contents(path), damaged, "{what}: touched");
            false
        }
    }
}

/// Returns the files whose contents matter: the manifest, the segments and the snapshots.
fn files(fs: &MemoryFs) -> Vec<std::path::PathBuf> {
    let names = fs.list(dir()).expect("a sound disk");
    let counts =
        |name: &String| name.starts_with("wal-") || name.starts_with("snap-") || name == "MANIFEST";
    let counted = names.into_iter().filter(counts);
    counted.map(|name| dir().join(name)).collect()
}

/// Storage rule S3.
#[test]
fn every_flipped_bit_is_an_error_or_a_known_cut() {
    // A default run flips every 23rd bit, and a run at full length every bit.
    let stride = length::pick(23, 1);
    let (fs, states) = small_store();
    let mut cuts = 0;
    for path in files(&fs) {
        let sound = fs.contents(&path).expect("it is there");
        for bit in (0..sound.len() * 8).step_by(stride) {
            let fork = fs.fork();
            let mut bytes = sound.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            fork.put(&path, &bytes);
            let what = format!("{} bit {bit}", path.display());
            cuts += usize::from(check_damaged(&fork, &path, &states, &what));
        }
    }
    // Only a flip in the last batch may cause a cut. That batch has two sectors of 4096 bits each,
    // and over 5,000 of these bits must cause one.
    assert!((5000 / stride..=8192_usize.div_ceil(stride)).contains(&cuts), "{cuts}");
}

/// Storage rule S3.
#[test]
fn a_file_cut_at_any_byte_is_an_error() {
    let (fs, _) = small_store();
    for path in files(&fs) {
        let sound = fs.contents(&path).expect("it is there");
        for length in 0..sound.len() {
            let fork = fs.fork();
            fork.put(&path, &sound[..length]);
            let error = reopen(&fork).expect_err("the file is cut");
            assert!(matches!(error, WalError::Corrupt { .. }), "{error}");
        }
    }
}

/// Storage rule S3.
#[test]
fn damage_below_a_later_batch_names_segment_and_offset() {
    let (fs, _) = small_store();
    let path =
        files(&fs).into_iter().find(|path| path.to_str().is_some_and(|path| path.contains("wal-")));
    let path = path.expect("there is a segment");
    let mut bytes = fs.contents(&path).expect("it is there");
    bytes[1100] ^= 1; // in the batch before the last one
    fs.put(&path, &bytes);
    match reopen(&fs).expect_err("the log is damaged") {
        WalError::Corrupt { file, offset, .. } => assert_eq!((file, offset % 512), (path, 0)),
        error => panic!("{error}"),
    }
}

/// Storage rule S4.
#[test]
fn zeros_are_the_end_only_if_nothing_follows() {
    let (fs, states) = small_store();
    for path in files(&fs) {
        let sound = fs.contents(&path).expect("it is there");
        for sector in 0..sound.len() / 512 {
            let fork = fs.fork();
            let mut bytes = sound.clone();
            bytes[sector * 512..(sector + 1) * 512].fill(0);
            // Skip sectors that hold only zeros anyway, and those of the last batch, where zeros
            // look like a torn write.
            if bytes == sound || sector * 512 >= last_batch(&sound) {
                continue;
            }
            fork.put(&path, &bytes);
            let what = format!("{} sector {sector}", path.display());
            assert!(!check_damaged(&fork, &path, &states, &what), "{what}");
            assert!(reopen(&fork).is_err(), "{what}");
        }
    }
}

/// Returns the offset of a segment's last batch, or the length of any other file.
fn last_batch(bytes: &[u8]) -> usize {
    // A batch starts at a sector. The first 8 bytes of each sector are its stamp, which identifies
    // the batch that wrote it. In a batch's first sector, this magic number follows.
    let magic = |at: &usize| bytes.get(at + 8..at + 12) == Some(b"QRB1");
    let mut places = (0..bytes.len()).step_by(512).filter(magic);
    places.next_back().unwrap_or(bytes.len())
}

/// Storage rule S5.
#[test]
fn a_torn_batch_is_cut_without_suspicion() {
    // A batch with a missing sector was never acknowledged, so the node may continue to vote.
    let (fs, [_, after]) = small_store();
    for seed in 0..200 {
        let fork = fs.fork();
        let (mut wal, restored) = reopen(&fork).expect("a sound disk");
        assert!(after.is(&restored));
        let last = Write { entries: vec![entry(10, 2, &[1; 900])], ..Write::default() };
        // The write fails before its batch is durable: by a failed sync or, for even seeds, by a
        // power cut at its second operation. Each call of `arm` replaces the earlier faults.
        fork.arm(&[Fault::FailSync(1)]);
        if seed % 2 == 0 {
            fork.arm(&[Fault::PowerCut(2)]);
        }
        wal.persist(&last).expect_err("armed");
        drop(wal);
        fork.crash(Keep::Random { seed });
        let (_, restored) = reopen(&fork).expect("torn, not damaged");
        let whole = after.through(&last).pop().expect("there is a last state");
        assert!(after.is(&restored) || whole.is(&restored), "{restored:#?}");
        assert!(!restored.tail_cut);
    }
}

/// Storage rule S4.
#[test]
fn damage_behind_the_last_batch_costs_nothing() {
    let fs = MemoryFs::new();
    let open = |fs: &MemoryFs| {
        Wal::open_on(Arc::new(fs.clone()), dir(), cluster(), node(1), options(16_384))
    };
    let (mut wal, _) = open(&fs).expect("a new store");
    wal.persist(&installed(At { index: 3, term: 1 }, &[8; 600], Log::Reset)).expect("a sound disk");
    wal.persist(&entries(4..=4, 1)).expect("a sound disk");
    drop(wal);
    let is_segment = |path: &std::path::PathBuf| path.to_string_lossy().contains("wal-");
    let path = files(&fs).into_iter().filter(is_segment).max().expect("there is a segment");
    let sound = fs.contents(&path).expect("it is there");
    let unused = (sound.iter().rposition(|byte| *byte != 0).unwrap() + 1).next_multiple_of(512);

    // One bit in the stamp or the content of the next sector, and any damage to the later ones.
    let bits = [(unused..unused + 1, 1), (unused + 100..unused + 101, 4)];
    for (range, byte) in bits.into_iter().chain([(unused + 512..sound.len(), 0x5a)]) {
        let fork = fs.fork();
        let mut bytes = sound.clone();
        bytes[range.clone()].fill(byte);
        fork.put(&path, &bytes);
        let (mut wal, restored) = open(&fork).expect("the log is intact");
        assert_eq!((restored.tail_cut, restored.entries.len()), (false, 1), "{range:?}");
        wal.persist(&entries(5..=5, 1)).expect("a sound disk");
        drop(wal);
        let (_, restored) = open(&fork).expect("the log is intact");
        assert_eq!((restored.tail_cut, restored.entries.len()), (false, 2), "{range:?}");
    }
}

/// Storage rule S4.
#[test]
fn damage_behind_the_last_batch_of_a_reused_segment_costs_nothing() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    // Each batch has two sectors.
    for index in 1..=3 {
        wal.persist(&Write { entries: vec![entry(index, 1, &[7; 600])], ..Write::default() })
            .expect("a sound disk");
    }
    drop(wal);
    let path = dir().join("wal-0000000000000001.log");
    let sound = fs.contents(&path).expect("it is there");
    let unused = last_batch(&sound) + 1024;
    let stale_header = &sound[512..1024];
    let stale_items = &sound[1024..1536];
    let blank = &[0; 512][..];

    // Each case has the contents of the first unused sector, and the bits that flip in its stamp.
    let bits = (0..64).flat_map(|bit| [(stale_header, 1_u64 << bit), (stale_items, 1 << bit)]);
    let bursts = [(stale_items, 0x5a << 24), (stale_header, u64::MAX), (blank, u64::MAX)];
    for (sector, flipped) in bits.chain(bursts) {
        let mut bytes = sound.clone();
        bytes[unused..unused + 512].copy_from_slice(sector);
        for (byte, flipped) in bytes[unused..].iter_mut().zip(flipped.to_le_bytes()) {
            *byte ^= flipped;
        }
        let fork = fs.fork();
        fork.put(&path, &bytes);
        let (_, restored) = open_small(&fork).expect("the log is intact");
        assert_eq!((restored.tail_cut, restored.entries.len()), (false, 3), "{flipped:x}");
        assert!(fork.contents(&path).as_ref() == Some(&sound), "the damage is erased");
    }

    // Without a trace of its earlier contents, the sector may have held an acknowledged batch.
    let mut bytes = sound.clone();
    bytes[unused..unused + 512].fill(0x5a);
    fs.put(&path, &bytes);
    assert!(open_small(&fs).expect("the tail is cut").1.tail_cut);
}

/// Storage rule S5.
#[test]
fn a_cut_is_remembered_until_the_node_has_noted_it() {
    let (fs, _) = small_store();
    let path = files(&fs)
        .into_iter()
        .rfind(|path| path.to_str().is_some_and(|path| path.contains("wal-")))
        .expect("there is a segment");
    let mut bytes = fs.contents(&path).expect("it is there");
    let at = last_batch(&bytes);
    bytes[at + 100] ^= 1;
    fs.put(&path, &bytes);
    for _ in 0..2 {
        let (_, restored) = reopen(&fs).expect("the tail is cut");
        assert!(restored.tail_cut);
    }
    let (mut wal, _) = reopen(&fs).expect("the tail is cut");
    wal.persist(&entries(6..=6, 3)).expect("a sound disk");
    drop(wal);
    let (mut wal, restored) = reopen(&fs).expect("a sound store");
    assert!(restored.tail_cut, "entries are not a note");
    let note = Write { local: Some(Bytes::from_static(b"must not vote")), ..Write::default() };
    wal.persist(&note).expect("a sound disk");
    drop(wal);
    let (_, restored) = reopen(&fs).expect("a sound store");
    assert!(!restored.tail_cut);
    assert_eq!(restored.local, note.local);
}

#[test]
fn random_bytes_are_errors() {
    let (fs, states) = small_store();
    let mut random = 3;
    for round in 0..3000 {
        for path in files(&fs) {
            let sound = fs.contents(&path).expect("it is there");
            let fork = fs.fork();
            let mut bytes = sound.clone();
            // Replace the whole file, a range of it, or four single bytes.
            match round % 3 {
                0 => {
                    let length = match draw(&mut random, 2) {
                        0 => draw(&mut random, 10_000) as usize,
                        _ => sound.len(),
                    };
                    bytes = (0..length).map(|_| draw(&mut random, 256) as u8).collect();
                }
                1 => {
                    let from = draw(&mut random, sound.len() as u64) as usize;
                    let to = from + draw(&mut random, 600) as usize;
                    let to = to.min(sound.len());
                    bytes[from..to].fill_with(|| draw(&mut random, 256) as u8);
                }
                _ => {
                    for _ in 0..4 {
                        let at = draw(&mut random, sound.len() as u64) as usize;
                        bytes[at] = draw(&mut random, 256) as u8;
                    }
                }
            }
            fork.put(&path, &bytes);
            let what = format!("{} round {round}", path.display());
            check_damaged(&fork, &path, &states, &what);
        }
    }
}

#[test]
fn a_read_error_is_an_error() {
    let (fs, _) = small_store();
    for nth in 1.. {
        let fork = fs.fork();
        fork.arm(&[Fault::FailRead(nth)]);
        match reopen(&fork) {
            Ok(_) => {
                // The open has made fewer than `nth` reads. The bound shows that the loop has
                // failed several reads before that.
                assert!(nth > 5);
                break;
            }
            Err(error) => assert!(matches!(error, WalError::Io { .. }), "{error}"),
        }
    }
}

#[test]
fn on_a_real_disk_a_torn_tail_is_cut_and_a_flipped_bit_refused() {
    let home = tempfile::tempdir().expect("a temporary directory");
    // The log must create both directories.
    let path = home.path().join("a/b");
    let fs: Arc<dyn Fs> = Arc::new(OsFs);
    let (mut wal, first) = open_in(Arc::clone(&fs), &path).expect("a new store");
    let refused = open_in(Arc::clone(&fs), &path).map(drop);
    assert!(matches!(refused, Err(WalError::Locked { .. })));
    for index in 1..=32 {
        wal.persist(&entries(index..=index, 1)).expect("a sound disk");
    }
    wal.persist(&installed(At { index: 5, term: 1 }, &[5; 5000], Log::Kept)).expect("a sound disk");
    run_chores(&mut wal);
    wal.persist(&Write { entries: vec![entry(33, 1, &[3; 2000])], ..Write::default() })
        .expect("a sound disk");
    drop(wal);
    let names = fs.list(&path).expect("a sound disk");
    let last = names.iter().rfind(|name| name.starts_with("wal-"));
    let segment = path.join(last.expect("there are segments"));
    let file = fs.open(&segment).expect("it is there");
    let mut bytes = vec![0; 8192];
    file.read_at(&mut bytes, 0).expect("it can be read");
    let at = last_batch(&bytes);
    // The second sector of the last batch was never written.
    file.write_at(&[0; 512], at as u64 + 512).expect("torn");
    // A torn batch was never synced, so the watermark, the note of the last synced batch in the
    // lock file, would not include it.
    fs.remove(&path.join("LOCK")).expect("it is there");
    let (wal, restored) = open_in(Arc::clone(&fs), &path).expect("a torn tail");
    // Only entry 33 is lost: `Log::Kept` has left the entries before the snapshot in the log. This
    // is the store's second boot, because the refused open does not count.
    assert_eq!(restored.entries.len(), 32);
    assert_eq!((restored.store, restored.boot.counter), (first.store, 2));
    assert!(!restored.tail_cut);
    assert_eq!(snapshot_bytes(&restored), Some((5, 1, vec![5; 5000])));
    drop(wal);
    // Now flip a bit in the batch before the one that was torn.
    bytes.truncate(at);
    // Byte 90 is behind the batch's header.
    let before = last_batch(&bytes) + 90;
    let flipped = [bytes[before] ^ 1];
    file.write_at(&flipped, before as u64).expect("damaged");
    let error = open_in(fs, &path).expect_err("a flipped bit");
    assert!(matches!(error, WalError::Corrupt { .. }), "{error}");
}

/// Changes a number in the header of the only snapshot, and renames the file to match.
fn renumber(fs: &MemoryFs, change: impl FnOnce(&mut SnapshotFile)) -> SnapshotFile {
    let names = fs.list(dir()).expect("a sound disk");
    let old = dir().join(names.iter().find(|it| it.ends_with(".snap")).expect("there is one"));
    let store = Manifest::read(fs, dir()).expect("sound").expect("it is there").store;
    let mut file = snapshot::peek(fs, &old, store).expect("sound").expect("it is finished");
    let mut bytes = fs.contents(&old).expect("it is there");
    change(&mut file);
    // The offsets are those of docs/design/storage.md, "Snapshot files". The serial number tells
    // snapshots of the same index apart.
    bytes[32..40].copy_from_slice(&file.index.to_le_bytes());
    bytes[56..64].copy_from_slice(&file.serial.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[..508]);
    bytes[508..512].copy_from_slice(&crc.to_le_bytes());
    fs.remove(&old).expect("a sound disk");
    fs.put(&dir().join(snapshot::file_name(&file)), &bytes);
    file
}

#[test]
fn a_snapshot_that_nothing_can_follow_is_refused() {
    // The numbers in a manifest must be below 2^62, which leaves room for the indexes and serial
    // numbers that follow them.
    for (index, serial) in [(u64::MAX, 1), (2, u64::MAX), (1 << 62, 1)] {
        let fs = MemoryFs::new();
        let (mut wal, _) = open_small(&fs).expect("a new store");
        wal.persist(&entries(1..=3, 1)).expect("a sound disk");
        wal.persist(&installed(At { index: 2, term: 1 }, b"two", Log::Kept)).expect("a sound disk");
        drop(wal);
        let file = renumber(&fs, |file| (file.index, file.serial) = (index, serial));
        let mut manifest = Manifest::read(&fs, dir()).expect("sound").expect("it is there");
        manifest.snapshots = vec![file];
        manifest.write(&fs, dir()).expect("a sound disk");
        let refused = open_small(&fs).map(drop);
        assert!(matches!(refused, Err(WalError::Corrupt { .. })), "{refused:?}");
    }
}

/// The remains of an uninstalled snapshot are ignored, and must not use up the numbers of later
/// snapshots.
#[test]
fn a_staged_snapshot_with_the_last_number_is_dropped() {
    for serial in [u64::MAX, (1 << 62) - 1] {
        let fs = MemoryFs::new();
        let (mut wal, _) = open_small(&fs).expect("a new store");
        wal.persist(&entries(1..=3, 1)).expect("a sound disk");
        let write = Write { snapshot: staged(2, 1, b"two"), ..Write::default() };
        wal.persist(&write).expect("a sound disk");
        drop(wal);
        let staged = snapshot::file_name(&renumber(&fs, |file| file.serial = serial));
        let (mut wal, restored) = open_small(&fs).expect("the log is sound");
        assert!(restored.snapshot.is_none());
        assert!(!fs.list(dir()).expect("a sound disk").contains(&staged), "{staged} is left");
        wal.persist(&installed(At { index: 2, term: 1 }, b"two", Log::Kept)).expect("a sound disk");
        drop(wal);
        let (_, restored) = open_small(&fs).expect("it goes on");
        assert_eq!(restored.snapshot.map(|snapshot| snapshot.index), Some(2));
    }
}
