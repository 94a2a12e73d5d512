//! The `--numbered` mode: simulations of self-healing hosts.

use std::{ops::Range, process::ExitCode, thread};

use quorate::sim::run_numbered;

/// Runs the seeds, and prints the first failure of each thread or a summary.
pub(super) fn table(seeds: Range<u64>, threads: u64) -> ExitCode {
    let first_failure = |offset: u64| {
        let mut own = seeds.clone().skip(offset as usize).step_by(threads as usize);
        own.find_map(|seed| Some((seed, run_numbered(seed).err()?)))
    };
    let failures: Vec<(u64, String)> = thread::scope(|scope| {
        let spawn = |offset| scope.spawn(move || first_failure(offset));
        let running: Vec<_> = (0..threads).map(spawn).collect();
        running.into_iter().filter_map(|thread| thread.join().expect("no panic")).collect()
    });
    for (seed, why) in &failures {
        println!("numbered servers, seed {seed}: {why}");
        println!("rerun: cargo run --release --features sim --example swarm -- --numbered {seed}");
    }
    if !failures.is_empty() {
        return ExitCode::FAILURE;
    }
    println!("numbered servers: {} seeds", seeds.end - seeds.start);
    ExitCode::SUCCESS
}
