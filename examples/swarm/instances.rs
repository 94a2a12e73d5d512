//! The `--instances` mode: simulations of whole `Member` instances.

use std::{
    ops::Range,
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use quorate::sim::{InstancesReport, run_instances};

/// Runs the seeds until one fails, and prints a summary.
pub(super) fn table(seeds: Range<u64>, threads: u64) -> ExitCode {
    let next = AtomicU64::new(seeds.start);
    let (sum, failure) = (Mutex::new(InstancesReport::default()), Mutex::new(None));
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || failure.lock().expect("no panic").is_some() {
                        return;
                    }
                    match run_instances(seed) {
                        Ok(report) => sum.lock().expect("no panic").add(&report),
                        Err(why) => *failure.lock().expect("no panic") = Some((seed, why)),
                    }
                }
            });
        }
    });
    if let Some((seed, why)) = failure.into_inner().expect("no panic") {
        println!("instances, seed {seed}: {why}");
        println!("rerun: cargo run --release --features sim --example swarm -- --instances {seed}");
        return ExitCode::FAILURE;
    }
    let sum = sum.into_inner().expect("no panic");
    println!(
        "instances: {} seeds; {} disks lost, {} damaged, {} new addresses, {} voters removed, {} \
         rescues, {} restores, {} common faults; longest recovery {:.1?}",
        seeds.end - seeds.start,
        sum.wiped,
        sum.damaged,
        sum.moved,
        sum.removed,
        sum.rescued,
        sum.restored,
        sum.faults,
        sum.recovery
    );
    ExitCode::SUCCESS
}
