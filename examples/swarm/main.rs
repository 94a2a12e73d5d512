//! Runs the simulator over many seeds, with members, clients, every kind of fault and all checks.
//!
//! `cargo run --release --features sim --example swarm -- --seeds 2000`
//!
//! Each seed runs the swarm, a simulation of whole instances, and one of numbered servers.
//! `--instances` and `--numbered` run only one of the latter, or with a value only that seed of it.
//!
//! Options, with their defaults: `--seeds N` (1000), `--from SEED` (0), `--nodes N` (1, 3, 5 and 7
//! in turn), `--seconds N` of faults (40), `--threads N` (2), and `--calm 1` to inject no faults.
//! `--outside 1` uses remote clients in all runs, and `--outside 0` in none (one run in four).
//! `--small-messages` does the same for a transport limit of 256 bytes (one run in eight).
//! `--ideal 1` uses short links and fast disks in all runs, instead of those that each seed draws.
//! `--dense 1` injects only pauses, and `--dense 2` only slow disks and partitions, about every
//! second. That exercises the failover of remote clients far more than the usual mixes do.
//!
//! A failure is shrunk and printed with the command that reproduces it. For example,
//! `QUORATE_SIM="17 crash:0" cargo run ..` performs only that run.

mod coverage;
mod instances;
#[cfg(quorate_mutants)]
mod mutants;
mod numbered;
mod options;
mod reproduce;
mod totals;
mod unsurvivable;

use std::{
    env,
    ops::Range,
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::sim::{FaultKind, Faults, Plan, swarm::Swarm};

use options::Options;
use reproduce::Failure;
use totals::Totals;

fn main() -> ExitCode {
    let mut arguments: Vec<String> = env::args().skip(1).collect();
    let only_instances = take_flag(&mut arguments, "--instances");
    let only_numbered = take_flag(&mut arguments, "--numbered");
    #[cfg(quorate_mutants)]
    if arguments.first().is_some_and(|it| it == "--mutants") {
        return mutants::table(&arguments[1..]);
    }
    #[cfg(not(quorate_mutants))]
    if arguments.first().is_some_and(|it| it == "--mutants") {
        println!("--mutants requires a build with RUSTFLAGS=\"--cfg quorate_mutants\"");
        return ExitCode::FAILURE;
    }
    let options = match Options::parse(&arguments, &OPTIONS) {
        Ok(options) => options,
        Err(why) => {
            println!("{why}");
            return ExitCode::FAILURE;
        }
    };
    if let Some(seed) = options.get("--instances") {
        return instances::table(seed..seed + 1, 1);
    }
    if let Some(seed) = options.get("--numbered") {
        return numbered::table(seed..seed + 1, 1);
    }
    let mut swarm = Swarm::default();
    swarm.nodes = options.get("--nodes");
    swarm.faulty = Duration::from_secs(options.or("--seconds", 40));
    swarm.outside = options.get("--outside").map(|it| it != 0);
    swarm.small_messages = options.get("--small-messages").map(|it| it != 0);
    swarm.harsh_world = options.or("--ideal", 0) == 0;
    swarm.checks_progress = true;
    if options.or("--calm", 0) != 0 {
        swarm.faults = Faults::none();
    }
    if let Some(mix) = options.get("--dense") {
        let Some(faults) = dense_faults(mix) else {
            println!("--dense {mix} is not a mix of faults; use 1 or 2");
            return ExitCode::FAILURE;
        };
        swarm.faults = faults;
    }
    if let Ok(text) = env::var("QUORATE_SIM") {
        return reproduce::replay(&swarm, &text);
    }
    let first = options.or("--from", 0);
    let seeds = first..first + options.or("--seeds", 1000);
    let count = seeds.end - seeds.start;
    let threads = options.or("--threads", 2);
    if only_instances {
        return instances::table(seeds, threads);
    }
    if only_numbered {
        return numbered::table(seeds, threads);
    }
    let (totals, failure) = run(&swarm, seeds.clone(), threads);
    totals.table();
    if let Some(why) = failure {
        return reproduce::fail(&swarm, &options, why);
    }
    if options.get("--dense").is_some() {
        return ExitCode::SUCCESS;
    }
    let calm = options.or("--calm", 0) != 0;
    if let Some(why) = totals.coverage_gap(calm) {
        println!("{why}");
        return ExitCode::FAILURE;
    }
    if calm {
        return ExitCode::SUCCESS;
    }
    if instances::table(seeds.clone(), threads) == ExitCode::FAILURE
        || numbered::table(seeds, threads) == ExitCode::FAILURE
    {
        return ExitCode::FAILURE;
    }
    unsurvivable::table(count / SEEDS_PER_UNSURVIVABLE_RUN + 1)
}

/// Removes the option `name` if it is given without a value, and returns whether it was.
fn take_flag(arguments: &mut Vec<String>, name: &str) -> bool {
    let has_no_value = |at: &usize| arguments.get(at + 1).is_none_or(|next| next.starts_with("--"));
    let flag = arguments.iter().position(|argument| argument == name).filter(has_no_value);
    flag.map(|at| arguments.remove(at)).is_some()
}

fn dense_faults(mix: u64) -> Option<Faults> {
    let (none, ms) = (Faults::none(), Duration::from_millis);
    match mix {
        1 => Some(none.every(FaultKind::Pause, ms(700))),
        2 => {
            Some(none.every(FaultKind::SlowDisk, ms(1_000)).every(FaultKind::Isolation, ms(1_500)))
        }
        _ => None,
    }
}

/// Runs the seeds until one fails.
fn run(swarm: &Swarm, seeds: Range<u64>, threads: u64) -> (Totals, Option<Failure>) {
    let (next, stop) = (AtomicU64::new(seeds.start), AtomicBool::new(false));
    let (totals, failure) = (Mutex::new(Totals::of(seeds.end - seeds.start)), Mutex::new(None));
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    match reproduce::attempt(swarm, &Plan::new(seed)) {
                        Ok(report) => totals.lock().expect("no panic").add(seed, &report),
                        Err(why) => {
                            stop.store(true, Ordering::Relaxed);
                            *failure.lock().expect("no panic") = Some(why);
                        }
                    }
                    totals.lock().expect("no panic").progress();
                }
            });
        }
    });
    (totals.into_inner().expect("no panic"), failure.into_inner().expect("no panic"))
}

/// Each kind of fault that the swarm never injects gets one run per this many seeds.
const SEEDS_PER_UNSURVIVABLE_RUN: u64 = 100;
const OPTIONS: [&str; 12] = [
    "--seeds",
    "--from",
    "--nodes",
    "--seconds",
    "--threads",
    "--calm",
    "--dense",
    "--ideal",
    "--outside",
    "--small-messages",
    "--instances",
    "--numbered",
];
