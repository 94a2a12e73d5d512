//! Tests that a temporary lack of space or file descriptors neither stops the log nor loses data.
//!
//! The log reserves space for its manifest only on a disk with a capacity. A capacity of 1 GiB is
//! never reached, and only turns that on.

use testkit::length;

use super::{
    At, Hard, Log,
    crash::check,
    dir, entries, hard, installed,
    model::{Model, script},
    open_in, open_small, run_chores, staged,
};
use crate::{
    core::node::{SnapshotWrite, Write},
    storage::wal::{Fault, Fs, Keep, MemoryFs, Wal, WalError},
};

/// Persists `write`. If a resource is exhausted, tests a crash at that point, ends the shortage and
/// retries. Returns the number of failed attempts. `states` are those that a crash may leave.
fn persist_with_retry(
    fs: &MemoryFs,
    wal: &mut Wal,
    write: &Write,
    states: &[Model],
    what: &str,
) -> u32 {
    let mut lacks = 0;
    while let Err(error) = wal.persist(write) {
        assert!(error.is_passing(), "{what}: {error}");
        lacks += 1;
        for keep in [Keep::Nothing, Keep::Everything, Keep::Random { seed: lacks.into() }] {
            let fork = fs.fork();
            fork.crash(keep);
            check(&fork, states, &format!("{what}, {keep:?}"));
        }
        fs.arm(&[]);
    }
    lacks
}

#[test]
fn exhaustion_at_every_open_and_write_stops_no_log_and_loses_nothing() {
    let stride = length::pick(17, 1);
    let faults: [fn(u64) -> Fault; 2] = [Fault::NoDescriptors, Fault::NoSpace];
    for fault in faults {
        let writes = script(3, 120);
        let mut met = 0;
        for nth in (1..).step_by(stride) {
            let fs = MemoryFs::new();
            let (mut wal, _) = open_small(&fs).expect("a new store");
            let (mut model, mut lacks) = (Model::default(), 0);
            let what = format!("{:?}", fault(nth));
            fs.arm(&[fault(nth)]);
            for (at, write) in writes.iter().enumerate() {
                let states = model.through(write);
                lacks += persist_with_retry(&fs, &mut wal, write, &states, &what);
                model = states.last().expect("there is one").clone();
                if at % 3 == 0 {
                    run_chores(&mut wal);
                    wal.scrub().into_iter().for_each(|chore| {
                        wal.chore_done(chore.run()).expect("not the end");
                    });
                }
            }
            assert_eq!(wal.status().poisoned, None);
            drop(wal);
            fs.crash(Keep::Nothing);
            check(&fs, &[model], &what);
            met += lacks;
            // No write has failed, so the fault is beyond the last operation of the script. A fault
            // that hits only chores fails no write either, so the first 300 are always tried.
            if lacks == 0 && nth > 300 {
                break;
            }
        }
        // This floor only shows that the faults have hit enough writes.
        assert!(met as usize > 50 / stride, "{met}");
    }
}

#[test]
fn chores_without_file_descriptors_are_retried_later() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for index in 1..=200 {
        wal.persist(&entries(index..=index, 1)).expect("a sound disk");
    }
    wal.persist(&installed(At { index: 150, term: 1 }, b"state", Log::Kept)).expect("a sound disk");
    fs.arm(&[Fault::NoDescriptors(1)]);
    for _ in 0..20 {
        run_chores(&mut wal);
        let chore = wal.scrub().expect("something is at rest");
        wal.chore_done(chore.run()).expect("nothing durable is in doubt");
    }
    let segments = wal.status().segments;
    assert_eq!((wal.status().poisoned, wal.status().spares), (None, 0));
    fs.arm(&[]);
    // With descriptors available again, this resumes the chores that have failed.
    wal.scrub().into_iter().for_each(|it| wal.chore_done(it.run()).expect("it can"));
    run_chores(&mut wal);
    let mut write = entries(201..=201, 1);
    write.compact_to = Some(150);
    wal.persist(&write).expect("it goes on");
    assert!(wal.status().segments < segments && wal.status().spares > 0, "{:?}", wal.status());
}

/// The snapshot is delayed, but the rest of its write is not.
#[test]
fn a_snapshot_without_space_is_abandoned_and_the_disk_is_never_filled() {
    let fs = MemoryFs::new();
    fs.set_capacity(3 << 20);
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=9, 1)).expect("there is room");
    run_chores(&mut wal);
    assert!(!wal.status().no_space);
    let mut write = installed(At { index: 5, term: 1 }, &vec![5; 5 << 20], Log::Kept);
    write.entries = entries(10..=12, 1).entries;
    write.compact_to = Some(5);
    let error = wal.persist(&write).expect_err("it is too large");
    assert!(matches!(error, WalError::NoSpace { .. }) && error.is_passing(), "{error}");
    assert!(fs.free_bytes(dir()).expect("known") >= 1 << 20, "others have room");
    assert!(wal.skip_snapshot());
    wal.persist(&write).expect("the entries have room");
    run_chores(&mut wal);
    let status = wal.status();
    assert_eq!((status.synced_index, status.snapshot_index), (12, 0));
    assert!(status.no_space && status.room_bytes > 0, "{status:?}");
    fs.set_capacity(20 << 20);
    // Asking for a scrub makes the log look at the free space again.
    drop(wal.scrub());
    assert!(!wal.status().no_space, "it has seen that there is room");
    wal.persist(&installed(At { index: 5, term: 1 }, &vec![5; 5 << 20], Log::Kept))
        .expect("there is room");
    // A write that depends on a leader's snapshot cannot proceed without it.
    fs.set_capacity(0);
    let steps = staged(90, 1, &[1; 100]);
    let install = SnapshotWrite::Install { index: 90, term: 1, reset_log: true };
    let snapshot = steps.into_iter().chain([install]).collect();
    let write = Write { snapshot, ..Write::default() };
    wal.persist(&write).expect_err("no room");
    assert!(!wal.skip_snapshot());
    fs.set_capacity(20 << 20);
    wal.persist(&write).expect("there is room again");
    assert_eq!(wal.status().snapshot_index, 90);
}

#[test]
fn another_write_in_place_of_an_interrupted_one_is_refused() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    fs.arm(&[Fault::NoSpace(1)]);
    wal.persist(&entries(1..=1, 1)).expect_err("no room");
    fs.arm(&[]);
    let error = wal.persist(&entries(1..=2, 1)).expect_err("the first one is half done");
    assert!(matches!(error, WalError::Misuse { .. }), "{error}");
}

#[test]
#[ignore = "slow"]
fn a_log_is_as_large_as_it_has_to_be() {
    let fs = MemoryFs::new();
    let bytes = |fs: &MemoryFs| {
        let names = fs.list(dir()).expect("a sound disk");
        let length = |name: &String| fs.open(&dir().join(name)).and_then(|it| it.len());
        names.iter().map(|name| length(name).expect("it is there")).sum::<u64>()
    };
    let open = || {
        let (cluster, node) = (super::cluster(), super::node(1));
        Wal::open_on(std::sync::Arc::new(fs.clone()), dir(), cluster, node, Default::default())
            .expect("it opens")
            .0
    };
    let mut wal = open();
    wal.persist(&installed(At { index: 1, term: 1 }, b"founded", Log::Reset))
        .expect("a sound disk");
    run_chores(&mut wal);
    assert!(bytes(&fs) <= 4 << 20, "{} bytes when new", bytes(&fs));
    let (mut written, mut most) = (0, 0);
    for index in 2..=100 {
        let entry = super::entry(index, 1, &vec![1; 1 << 20]);
        written += entry.data.len() as u64;
        let write = Write { entries: vec![entry], ..Write::default() };
        wal.persist(&write).expect("a sound disk");
        run_chores(&mut wal);
        // Segments are allocated in advance, and their size grows with the log.
        assert!(bytes(&fs) <= 5 * written + (4 << 20), "{} for {written}", bytes(&fs));
        most = most.max(bytes(&fs) - written);
    }
    // The excess is about four segments of 32 MiB each, which is the default size.
    assert!(most <= 136 << 20, "{most} bytes more than what was written");
}

/// Segments are normally dropped by the chore that reads a new snapshot back. A member that always
/// stops before that chore must still drop the covered segments.
#[test]
fn open_drops_the_segments_that_the_snapshot_covers() {
    let fs = MemoryFs::new();
    for round in 0..30u64 {
        let (mut wal, _) = open_small(&fs).expect("it opens");
        for index in round * 20 + 1..=round * 20 + 20 {
            wal.persist(&entries(index..=index, 1)).expect("a sound disk");
        }
        let mut write = installed(At { index: round * 20 + 15, term: 1 }, b"state", Log::Kept);
        write.compact_to = Some(round * 20 + 15);
        wal.persist(&write).expect("a sound disk");
    }
    let (wal, _) = open_in(std::sync::Arc::new(fs.clone()), dir()).expect("it opens");
    // The 600 writes have filled 40 segments, and the last snapshot covers all but five writes.
    assert!(wal.status().segments <= 3, "{:?}", wal.status());
    let files = fs.list(dir()).expect("a sound disk");
    assert!(files.len() < 12, "{files:?}");
}

/// A manifest may be in place even though the directory sync failed, so the files that it names
/// must stay.
#[test]
fn an_abandoned_snapshot_is_deleted_only_when_no_manifest_names_it() {
    let (mut given_up, write) = (0, installed(At { index: 5, term: 1 }, b"state", Log::Kept));
    for nth in 1.. {
        let fs = MemoryFs::new();
        let (mut wal, _) = open_small(&fs).expect("a new store");
        wal.persist(&entries(1..=9, 1)).expect("a sound disk");
        run_chores(&mut wal);
        fs.arm(&[Fault::NoDescriptors(nth)]);
        if wal.persist(&write).is_ok() {
            break;
        }
        fs.arm(&[]);
        assert!(wal.skip_snapshot());
        given_up += 1;
        wal.persist(&write).expect("nothing is left of it");
        run_chores(&mut wal);
        for keep in [Keep::Nothing, Keep::Everything] {
            let fork = fs.fork();
            fork.crash(keep);
            open_small(&fork).unwrap_or_else(|error| panic!("opening {nth}, {keep:?}: {error}"));
        }
        wal.persist(&installed(At { index: 7, term: 1 }, b"later", Log::Kept))
            .expect("a sound disk");
        run_chores(&mut wal);
        let snapshots = |name: &&String| name.ends_with(".snap");
        let files = fs.list(dir()).expect("a sound disk");
        assert_eq!(files.iter().filter(snapshots).count(), 1, "{files:?}");
    }
    assert!(given_up > 3, "{given_up}");
}

/// Compaction frees a segment while the creation of a new one is failing.
#[test]
fn a_disk_recovers_from_full_even_if_the_refused_segment_is_no_longer_needed() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for index in 1..=200 {
        wal.persist(&entries(index..=index, 1)).expect("a sound disk");
    }
    fs.set_capacity(1 << 30);
    let used = (1 << 30) - fs.free_bytes(dir()).expect("known");
    // Beyond the 1 MiB that stays free, there is room for the small snapshot but for no segment.
    fs.set_capacity(used + (1 << 20) + 4096);
    let mut write = installed(At { index: 150, term: 1 }, b"state", Log::Kept);
    write.compact_to = Some(150);
    wal.persist(&write).expect("there is room for it");
    let chores: Vec<_> = std::iter::from_fn(|| wal.chore()).collect();
    for chore in chores {
        wal.chore_done(chore.run()).expect("nothing durable is in doubt");
    }
    let status = wal.status();
    assert!(status.spares > 0 && !status.no_space, "{status:?}");
}

/// The local record, a member's own unreplicated data, can share a write with a snapshot. If it
/// waited for the snapshot, it would block the member until there is space for unrelated data.
#[test]
fn a_record_does_not_wait_for_bytes_of_a_snapshot() {
    let fs = MemoryFs::new();
    fs.set_capacity(3 << 20);
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=9, 1)).expect("there is room");
    run_chores(&mut wal);
    let mut snapshot = installed(At { index: 5, term: 1 }, &vec![5; 5 << 20], Log::Kept).snapshot;
    let install = snapshot.pop();
    let mut write = Write { snapshot, local: Some("me".into()), ..Write::default() };
    wal.persist(&write).expect_err("it is too large");
    assert!(wal.skip_snapshot());
    wal.persist(&write).expect("the record has room");
    // If the write also installs the snapshot, the local record may declare the snapshot's state to
    // be correct, and must not be written without it.
    write.snapshot.extend(install);
    wal.persist(&write).expect_err("it is too large");
    assert!(!wal.skip_snapshot());
}

/// The last segment may exist before its first batch, in which case the vote is in the previous
/// one.
#[test]
fn an_open_that_shortens_the_log_keeps_the_vote() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=9, 1)).expect("a sound disk");
    wal.persist(&installed(At { index: 9, term: 1 }, b"state", Log::Kept)).expect("a sound disk");
    fs.record();
    let mut moments = 0;
    for term in 2..60 {
        wal.persist(&hard(Hard { term, vote: 1, commit: 9 })).expect("a sound disk");
        for moment in fs.recorded() {
            moment.crash(Keep::Nothing);
            let state = |fs: &MemoryFs| open_small(fs).expect("it opens").1.hard_state;
            let first = state(&moment);
            assert_eq!(state(&moment), first, "opened twice, in term {term}");
            // At most the write in progress is lost, and with it one term.
            assert!(term == 2 || first.is_some_and(|it| it.term + 1 >= term), "{first:?}");
            moments += 1;
        }
    }
    assert!(moments > 100 && wal.status().segments > 3, "{moments}, {:?}", wal.status());
}

/// Switching to the spare segment needs a new manifest, for which space was reserved.
#[test]
fn the_spare_segment_is_usable_after_another_process_has_filled_the_disk() {
    let fs = MemoryFs::new();
    fs.set_capacity(1 << 30);
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=1, 1)).expect("there is space");
    run_chores(&mut wal);
    fs.set_capacity(0);
    for index in 2..=30 {
        wal.persist(&entries(index..=index, 1)).expect("two segments hold 30 batches");
    }
    let error = wal.persist(&entries(31..=31, 1)).expect_err("both are full");
    assert!(matches!(error, WalError::NoSpace { .. }), "{error}");
    fs.set_capacity(1 << 30);
    wal.persist(&entries(31..=31, 1)).expect("there is space again");
}

#[test]
fn a_reserved_manifest_that_was_removed_is_created_again() {
    let fs = MemoryFs::new();
    fs.set_capacity(1 << 30);
    let (mut wal, _) = open_small(&fs).expect("a new store");
    assert!(fs.take(&dir().join("MANIFEST.tmp")));
    wal.persist(&entries(1..=1, 1)).expect("the first segment is started");
}

/// The file system reports free space, as it does when a quota is exhausted.
#[test]
fn a_write_that_waits_for_space_makes_the_status_full() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    for (fault, is_full) in [(Fault::NoDescriptors(1), false), (Fault::NoSpace(1), true)] {
        fs.arm(&[fault]);
        wal.persist(&entries(1..=1, 1)).expect_err("a resource is lacking");
        let status = wal.status();
        assert_eq!((status.no_space, status.room_bytes == 0), (is_full, is_full), "{fault:?}");
    }
    fs.arm(&[]);
    wal.persist(&entries(1..=1, 1)).expect("there is space again");
    assert!(!wal.status().no_space);
}

/// Only a file system with a limit has a reserved manifest.
#[test]
fn a_crash_at_any_point_loses_nothing_with_a_reserved_manifest() {
    let fs = MemoryFs::new();
    fs.set_capacity(1 << 30);
    let (mut wal, _) = open_small(&fs).expect("a new store");
    let mut model = Model::default();
    fs.record();
    for (at, write) in script(3, 60).iter().enumerate() {
        let states = model.through(write);
        wal.persist(write).expect("there is space");
        run_chores(&mut wal);
        for (seed, moment) in (0..).zip(fs.recorded()) {
            moment.crash(Keep::Random { seed });
            check(&moment, &states, &format!("write {at}, moment {seed}"));
        }
        model = states.last().expect("there is one").clone();
    }
}
