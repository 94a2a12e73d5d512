//! Tests of the scheduling of chores: scrubs, reading back a new snapshot, and preparing spares.
//!
//! The test takes each chore from the log, runs it and reports it with `chore_done`, so it can put
//! writes between those steps.

use super::*;
use crate::storage::wal::{Fault, recover::segment_name};

#[test]
fn one_scrub_runs_at_a_time_and_a_poisoned_log_has_no_tasks() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&installed(At { index: 2, term: 1 }, b"two", Log::Reset)).expect("a sound disk");
    let scrub = wal.scrub().expect("there is a snapshot");
    assert!(wal.scrub().is_none());
    wal.chore_done(scrub.run()).expect("a sound disk");

    wal.persist(&entries(9..=9, 1)).expect_err("a gap");
    assert!(wal.scrub().is_none() && wal.chore().is_none());
}

/// Storage rule S12 (docs/design/storage.md, "Rules").
#[test]
fn a_scrub_reaches_the_end_of_a_segment_that_takes_several_tasks() {
    let fs = MemoryFs::new();
    // A new log would begin with a small segment, so give it a larger spare.
    drop(open_small(&fs).expect("a new store"));
    fs.put(&dir().join("spare-1-1.log"), &vec![0; 5 << 20]);
    let opened = Wal::open_on(Arc::new(fs.clone()), dir(), cluster(), node(1), options(5 << 20));
    let (mut wal, _) = opened.expect("a sound disk");
    // A task reads 4 MiB, so it ends after the first entry. The third starts another segment.
    for (index, bytes) in (1..).zip([4 << 20, 400 << 10, 600 << 10]) {
        let write = Write { entries: vec![entry(index, 1, &vec![0; bytes])], ..Write::default() };
        wal.persist(&write).expect("a sound disk");
    }
    let segment = fs.open(&dir().join(segment_name(1))).expect("it is there");
    // This is inside the second entry, which only the second task reads.
    segment.write_at(b"rot", 4_400 << 10).expect("a sound disk");

    let failures = [(); 2].map(|()| {
        let scrub = wal.scrub().expect("a segment is full");
        wal.chore_done(scrub.run()).is_err()
    });
    assert_eq!(failures, [false, true]);
}

#[test]
fn a_snapshot_that_is_dropped_while_it_is_read_back_is_no_error() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=9, 1)).expect("a sound disk");
    run_chores(&mut wal);
    wal.persist(&installed(At { index: 1, term: 1 }, b"first", Log::Kept)).expect("a sound disk");
    let verification = wal.chore().expect("the snapshot is new");
    // The log keeps two snapshots, so these displace the first before its chore has run.
    for index in 2..=5 {
        wal.persist(&installed(At { index, term: 1 }, b"later", Log::Kept)).expect("a sound disk");
    }
    run_chores(&mut wal);
    let done = verification.run();
    assert!(done.result.is_err(), "the file is gone");
    wal.chore_done(done).expect("the file is obsolete");
}

#[test]
fn a_refused_spare_segment_is_retried_after_a_removal_and_then_forgotten() {
    let fs = MemoryFs::new();
    // The test never fills this capacity. Setting one makes the disk report its free space.
    fs.set_capacity(1 << 30);
    let (mut wal, _) = open_small(&fs).expect("a new store");
    wal.persist(&entries(1..=1, 1)).expect("there is space");
    // A discarded snapshot leaves a file to remove.
    let mut snapshot = staged(1, 1, b"discarded");
    snapshot.push(SnapshotWrite::Discard);
    wal.persist(&Write { snapshot, ..Write::default() }).expect("there is space");

    // The log has no unused spare at this point, so the next chore prepares one.
    let preparation = wal.chore().expect("the spare is in use");
    fs.arm(&[Fault::NoSpace(1)]);
    wal.chore_done(preparation.run()).expect("the error is transient");
    assert!(wal.status().no_space);
    fs.arm(&[]);
    run_chores(&mut wal);
    let status = wal.status();
    // The removal of the discarded file has made the log try again.
    assert_eq!((status.spares, status.free_bytes), (1, fs.free_bytes(dir()).expect("known")));

    // These fill the first segment, and take the spare. The earlier refusal must not reappear.
    for index in 2..=20 {
        wal.persist(&entries(index..=index, 1)).expect("there is space");
    }
    assert_eq!((wal.status().spares, wal.status().no_space), (0, false));
}
