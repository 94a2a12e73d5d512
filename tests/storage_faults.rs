//! Tests a member's storage at every crash point and with every byte corrupted.
//!
//! `cargo run --profile checked --example storage_faults -- --every-point`
//!
//! It runs the cases of `fixtures::storage` on a recorded run of 2,000 operations, for a single
//! member and for a follower. It also flips each bit of the state in a snapshot before its checksum
//! is computed.
//!
//! Options: `--every-point` tests all cases, and `--stride N` (default 20) every Nth; `--threads N`
//! (default 2); `--only alone`, `follower` or `damage`. The program panics if data is lost or
//! wrong, or if the stride leaves no case to test.

use std::{
    io::{self, IsTerminal as _, Write as _},
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use clap::{Parser, value_parser};
use fixtures::storage::damage::Store;
use fixtures::storage::points::Stride;
use fixtures::storage::script::Plan;
use fixtures::storage::{damage, points, script};

/// A single member with many small writes and frequent snapshots.
const ALONE: Plan =
    Plan { members: 1, operations: 2_000, payload_bytes_max: 60, snapshot_log_bytes: 6 << 10 };
/// A follower in a cluster of three.
const FOLLOWS: Plan = Plan { members: 3, payload_bytes_max: 600, ..ALONE };
/// A single member with large files, for the tests of damage.
const LARGE: Plan =
    Plan { members: 1, operations: 500, payload_bytes_max: 4_000, snapshot_log_bytes: 128 << 10 };
const PARTS: [&str; 3] = ["alone", "follower", "damage"];

fn main() -> ExitCode {
    let Options { every_point, stride, threads, only } = Options::parse();
    let stride = if every_point { 1 } else { stride };
    let wanted = |part| only.as_ref().is_none_or(|only| only == part);
    if wanted("alone") {
        crash("one member", ALONE, stride, threads);
    }
    if wanted("follower") {
        crash("a follower", FOLLOWS, stride, threads);
    }
    if wanted("damage") {
        let script = script::record(LARGE);
        // The log and the snapshot each get about 64 KiB, so the log has one segment or many. A
        // `sealed` store has been reopened, so its manifest covers the last batch. Damage to that
        // batch must then be refused, and not cut off as an incomplete write.
        for segment_bytes in [68 << 10, 4096] {
            let store = || Store::of(&script, segment_bytes, 64 << 10);
            damage("at rest", &store(), stride, threads);
            damage("after reopening", &store().sealed(), stride, threads);
        }
    }
    ExitCode::SUCCESS
}

/// The command line.
#[derive(Parser)]
struct Options {
    #[arg(long)]
    every_point: bool,
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..))]
    stride: u64,
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    threads: u64,
    #[arg(long, value_parser = PARTS)]
    only: Option<String>,
}

/// Records `plan`, and replays it on segments of 4 KiB with a crash at every `stride`-th boundary,
/// and at every boundary of each recovery. An *image* is the disk that a crash leaves.
fn crash(name: &str, plan: Plan, stride: u64, threads: u64) {
    let script = script::record(plan);
    let look = |run, share, done: &AtomicU64| {
        points::crash(&script, 4096, Stride { run, recovery: 1, share }, done)
    };
    // A pass with the largest stride only counts the boundaries. Each thread then passes all of
    // them, and tests its share.
    let all = look(u64::MAX, (0, 1), &AtomicU64::new(0)).boundaries;
    let sum = Mutex::new(points::Report::default());
    shared(name, all * threads, threads, |share, done| {
        let report = look(stride, share, done);
        sum.lock().expect("no panic").add(&report);
    });
    let sum = sum.into_inner().expect("no panic");
    println!("  {} boundaries, stride {stride}: {} images opened", sum.boundaries, sum.images);
    println!("  {} images of crashed recoveries, {} nodes opened", sum.again, sum.nodes);
    assert!(sum.images > 0, "no crash was tested at stride {stride}");
}

/// Corrupts the files of `store`, and then the state in its snapshot, in every `stride`-th way.
fn damage(when: &str, store: &Store, stride: u64, threads: u64) {
    let (log, snapshot) = store.sizes();
    let name = format!("{log} bytes of log, {snapshot} of snapshot, and the manifest, {when}");
    let sum = Mutex::new([damage::Report::default(); 2]);
    shared(&name, store.cases() / stride, threads, |share, done| {
        let files = store.damage(stride, share, done);
        sum.lock().expect("no panic")[0].add(&files);
        let state = store.damage_state(stride, share, done);
        sum.lock().expect("no panic")[1].add(&state);
    });
    // A case is *torn* if its last batch has lost whole sectors, and so looks like an interrupted
    // write.
    for (what, count) in ["files", "state"].iter().zip(sum.into_inner().expect("no panic")) {
        print!(
            "  {what}: {} cases, {} rejected, {} intact",
            count.cases, count.refused, count.whole
        );
        println!(", {} truncated and reported, {} torn", count.cut, count.torn);
        assert!(count.cases > 0, "no damage to the {what} was tested at stride {stride}");
    }
}

/// Splits the work across threads, and shows its progress. `work` gets its share, as the index of
/// its thread and the number of threads, and a counter that reaches `all` at the end.
fn shared(name: &str, all: u64, threads: u64, work: impl Fn((u64, u64), &AtomicU64) + Sync) {
    let (done, over, started) = (AtomicU64::new(0), AtomicBool::new(false), clock());
    println!("{name}");
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads)
            .map(|share| {
                scope.spawn({
                    let (work, done) = (&work, &done);
                    move || work((share, threads), done)
                })
            })
            .collect();
        let bar = scope.spawn(|| progress(&done, &over, all));
        let ended: Vec<_> = workers.into_iter().map(|it| it.join()).collect();
        over.store(true, Ordering::Relaxed);
        bar.join().expect("the progress thread does not panic");
        assert!(ended.iter().all(Result::is_ok), "data was lost or wrong: see above");
    });
    println!("  in {:.1} s", (clock() - started).as_secs_f64());
}

/// Shows a progress bar on a terminal, and otherwise prints a line for every 10%.
fn progress(done: &AtomicU64, over: &AtomicBool, all: u64) {
    let mut told = 0;
    while !over.load(Ordering::Relaxed) {
        thread::park_timeout(Duration::from_millis(200));
        let percent = done.load(Ordering::Relaxed) * 100 / all.max(1);
        if io::stdout().is_terminal() {
            print!("\r  [{:<50}] {percent} % ", "#".repeat(percent.min(100) as usize / 2));
            let _ = io::stdout().flush();
        } else if percent / 10 > told {
            told = percent / 10;
            println!("  {percent} %");
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "measures the elapsed time")]
fn clock() -> Instant {
    Instant::now()
}
