//! Crashes and corruption during a recorded run of a member. These tests sample the cases at a
//! stride; `tests/storage_faults.rs` runs all of them.
//!
//! A *stride* of N tests every Nth case. The asserted counts only show that a run has covered
//! enough cases; the fixture itself panics if data is lost.
//!
//! Except for `compaction`, `deletion` and `scanner`, the modules check that this build continues
//! from what earlier releases have stored in `tests/stores`.

/// Runs the function `$check` for each release from `$first` on, as the tests `$check::of_0_1` and
/// so on. This is the list of the releases that have stores.
macro_rules! for_releases {
    ($first:ident.., $check:ident) => {
        mod $check {
            for_releases!(@$first $check);
        }
    };
    (@V0_1 $check:ident) => { for_releases!(@test $check of_0_1 V0_1 V0_2); };
    (@V0_2 $check:ident) => { for_releases!(@test $check of_0_2 V0_2 V0_3); };
    (@V0_3 $check:ident) => { for_releases!(@test $check of_0_3 V0_3 V0_4); };
    (@V0_4 $check:ident) => { for_releases!(@test $check of_0_4 V0_4 V0_5); };
    (@V0_5 $check:ident) => { for_releases!(@test $check of_0_5 V0_5 V0_6); };
    (@V0_6 $check:ident) => { for_releases!(@test $check of_0_6 V0_6 V0_7); };
    (@V0_7 $check:ident) => { for_releases!(@test $check of_0_7 V0_7 V0_8); };
    (@V0_8 $check:ident) => { for_releases!(@test $check of_0_8 V0_8 V0_9); };
    (@V0_9 $check:ident) => { for_releases!(@test $check of_0_9 V0_9 V0_10); };
    (@V0_10 $check:ident) => { for_releases!(@test $check of_0_10 V0_10); };
    (@test $check:ident $name:ident $release:ident $($next:ident)?) => {
        #[test]
        fn $name() {
            super::$check($crate::storage::releases::$release);
        }
        $(for_releases!(@$next $check);)?
    };
}

mod anchored;
mod compaction;
// Windows does not report that an open file was deleted.
#[cfg(unix)]
mod deletion;
mod floor;
mod lasting;
mod lines;
mod member_directories;
mod outcomes;
mod positions;
mod ranges;
mod recipes;
mod recovery;
mod releases;
mod rules;
// Only Windows lets a reader block changes to a file.
#[cfg(windows)]
mod scanner;
mod schedules;
mod transient;
mod values_and_records;

use std::sync::atomic::AtomicU64;

use fixtures::storage::{
    damage::{self, Store},
    points::{self, Report, Stride},
    script::{self, Plan, Script, Step},
};
use testkit::length;

/// A single member with many small writes and frequent snapshots.
const ALONE: Plan =
    Plan { members: 1, operations: 2_000, payload_bytes_max: 60, snapshot_log_bytes: 6 << 10 };
/// A follower in a cluster of three.
const FOLLOWS: Plan = Plan { members: 3, operations: 600, payload_bytes_max: 600, ..ALONE };
/// A single member with large files, for the tests of damage.
const LARGE: Plan =
    Plan { members: 1, operations: 500, payload_bytes_max: 4_000, snapshot_log_bytes: 128 << 10 };

/// The factor by which a short run lengthens every stride.
fn stride_factor() -> u64 {
    length::pick(23, 1)
}

/// Scales a count that a run of full length must exceed, with a margin for the smaller sample.
fn expected(count: u64) -> u64 {
    length::pick(count / (2 * stride_factor()), count)
}

/// Replays `script` on segments of 4 KiB, with a crash at every `run`-th boundary and at every
/// fifth boundary of each reopening. The cases are split into shards: `share` is the shard to test,
/// and the number of shards. The last argument of the fixture is a progress counter, which no test
/// reads.
fn crash(script: &Script, run: u64, share: (u64, u64)) -> Report {
    let stride = Stride { run: run * stride_factor(), recovery: 5, share };
    points::crash(script, 4096, stride, &AtomicU64::new(0))
}

/// Acknowledged writes survive a crash at any boundary, and a second crash during the recovery.
#[test]
fn a_crash_at_any_boundary_loses_nothing_acknowledged() {
    let script = script::record(ALONE);
    let mut report = Report::default();
    let shares = length::pick(1, 2);
    for share in 0..shares {
        report.add(&crash(&script, 13, (share, shares)));
    }
    println!("{report:?}");
    assert!(report.boundaries > 4_000 * shares && report.images > expected(1_500), "{report:?}");
    assert!(report.again > expected(20_000) && report.nodes > expected(300), "{report:?}");
}

/// The same holds for a follower, whose log is replaced by snapshots and whose log tail is replaced
/// by a new leader.
#[test]
fn a_follower_that_crashes_at_any_boundary_keeps_its_acknowledged_entries() {
    let script = script::record(FOLLOWS);
    // First check that the script has both events: a snapshot that resets the log, and entries that
    // overwrite earlier ones.
    let (mut resets, mut replaced, mut last) = (0, 0, 0);
    for step in &script.steps {
        let Step::Write { write, .. } = step else { continue };
        resets += usize::from(format!("{:?}", write.snapshot).contains("reset_log true"));
        if let (Some(first), Some(end)) = (write.entries.first(), write.entries.last()) {
            replaced += usize::from(first.index <= last);
            last = end.index;
        }
    }
    assert!(resets > 2 && replaced > 0, "{resets} snapshots of a leader, {replaced} lost ends");
    let report = crash(&script, 11, (0, 1));
    println!("{report:?}");
    assert!(report.boundaries > 1_500 && report.again > expected(10_000), "{report:?}");
}

/// Any corruption of a log, a snapshot or a manifest gives a typed error, or a reported truncation.
#[test]
fn damage_is_refused_or_reported() {
    let script = script::record(LARGE);
    let (mut files, mut states) = (damage::Report::default(), damage::Report::default());
    // The script is replayed until the log and the snapshot each have about 64 KiB.
    let store = |segment_bytes| Store::of(&script, segment_bytes, 64 << 10);
    let (one, many) = (store(68 << 10), store(4096));
    // The stores are a reopened (`sealed`) log, of which nothing may be truncated, a log of one
    // segment (68 KiB hold all of it), and one of many. The strides are primes, so that they do not
    // keep hitting the same offset of a record.
    for (store, stride) in [(store(68 << 10).sealed(), 307), (one, 97), (many, 197)] {
        let stride = stride * stride_factor();
        let (log, snapshot) = store.sizes();
        assert!(log >= 60 << 10 && snapshot >= 64 << 10, "{log} and {snapshot} bytes");
        assert!(store.cases() > 1_000_000, "{}", store.cases());
        // `damage` corrupts the files. `damage_state` corrupts the state in the snapshot before its
        // checksum is computed. `(0, 1)` selects the only shard.
        files.add(&store.damage(stride, (0, 1), &AtomicU64::new(0)));
        states.add(&store.damage_state(4 * stride, (0, 1), &AtomicU64::new(0)));
    }
    println!("{files:?}\n{states:?}");
    // Not every case is refused: a store also opens if its state is still intact, or if only the
    // end of its log is lost. The fixture checks those cases, so the shares are only lower bounds.
    assert!(files.cases > expected(30_000) && files.refused * 2 > files.cases, "{files:?}");
    assert!(states.cases > expected(2_000) && states.refused * 10 > states.cases * 9, "{states:?}");
}
