//! Mutation testing: measures how many seeds the simulator needs to detect each injected bug.
//!
//! `RUSTFLAGS="--cfg quorate_mutants" cargo run --release --features sim --example swarm --
//! --mutants [NAME ..] [--seeds N] [--from SEED] [--threads N]`
//!
//! Every seed is a run of the swarm, with the faults that a rare mutant needs. If 2,000 seeds do
//! not detect a mutant, the checks have a gap and the command fails. A panic counts as a detection
//! by the check `panic`.

use std::{
    panic,
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::{
    mutant::Mutant,
    sim::{FaultKind, Faults, Plan, run_instances, run_numbered, swarm::Swarm},
};

use crate::{
    options::Options,
    reproduce::{self, Failure},
};

/// The mutants that show only with latency, hashed ids or departed learners.
const NEED_HARSH_WORLD: [Mutant; 3] =
    [Mutant::AbandonsReadRound, Mutant::SplitsVotes, Mutant::DialsOneByOne];

/// The other mutants that only the progress check detects.
const NEED_PROGRESS_CHECK: [Mutant; 2] = [Mutant::DropsKeepAlive, Mutant::ReadyWhileBehind];

/// The mutants that the progress check of the recipes detects, on simulated instances.
const NEED_RECIPE_CHECK: [&str; 5] = [
    "forgets-interruption",
    "runs-share-term",
    "keeps-work-unfit",
    "one-permit-at-a-time",
    "trusts-restarts",
];

/// The detection of a mutant.
struct Found {
    seed: u64,
    /// The name of the check that failed.
    check: String,
    why: String,
}

/// Runs the named mutants, or all of them if none is named.
pub(super) fn table(arguments: &[String]) -> ExitCode {
    let split = arguments.iter().position(|it| it.starts_with("--")).unwrap_or(arguments.len());
    let (names, options) = arguments.split_at(split);
    let options = match Options::parse(options, &["--seeds", "--from", "--threads"]) {
        Ok(options) => options,
        Err(why) => {
            println!("{why}");
            return ExitCode::FAILURE;
        }
    };
    let (seeds, threads) = (options.or("--seeds", 2000), options.or("--threads", 2));
    let from = options.or("--from", 0);
    if let Some(name) = names.iter().find(|name| Mutant::ALL.iter().all(|it| it.name() != *name)) {
        println!("unknown mutant {name}");
        return ExitCode::FAILURE;
    }
    let chosen = |it: &&Mutant| names.is_empty() || names.iter().any(|name| name == it.name());
    let (began, mut missed, mut within) = (super::totals::clock(), Vec::new(), 0);
    // Some mutants cause a panic, which the table reports in one line.
    panic::set_hook(Box::new(|_| {}));
    println!("{:<24} {:>6} {:>6}  {:<16} violation", "mutant", "seeds", "s", "checker");
    for &mutant in Mutant::ALL.iter().filter(chosen) {
        let started = super::totals::clock();
        Mutant::choose(Some(mutant));
        let found = search(mutant, from, from + seeds, threads);
        Mutant::choose(None);
        let seconds = (super::totals::clock() - started).as_secs_f64();
        let name = mutant.name();
        match found {
            Some(Found { seed, check, why }) => {
                let needed = seed - from + 1;
                within += u32::from(needed <= 100);
                let why: String = why.chars().take(100).collect();
                println!("{name:<24} {needed:>6} {seconds:>6.1}  {check:<16} {why}");
            }
            None => {
                println!("{name:<24} {:>6} {seconds:>6.1}  NOT CAUGHT", format!(">{seeds}"));
                missed.push(mutant);
            }
        }
    }
    let all = Mutant::ALL.iter().filter(chosen).count();
    let seconds = (super::totals::clock() - began).as_secs_f64();
    println!(
        "\n{} of {all} caught, {within} by the first 100 seeds; {seconds:.0} s",
        all - missed.len()
    );
    for mutant in &missed {
        println!("not caught: {} ({}, {})", mutant.name(), mutant.breaks(), mutant.source());
    }
    if missed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the first seed that detects the mutant, with the violation.
fn search(mutant: Mutant, from: u64, end: u64, threads: u64) -> Option<Found> {
    let (next, found) = (AtomicU64::new(from), Mutex::new(None::<Found>));
    // A mutant of the remote client can only be detected in runs with remote clients.
    let mut swarm = Swarm::default();
    swarm.outside = (mutant.source() == "remote").then_some(true);
    // Short links give the most interleavings for the time spent.
    swarm.harsh_world = NEED_HARSH_WORLD.contains(&mutant);
    swarm.checks_progress = NEED_PROGRESS_CHECK.contains(&mutant) || swarm.harsh_world;
    if matches!(mutant, Mutant::SplitsVotes | Mutant::DialsOneByOne) {
        // Random faults would excuse the delay. The failures that follow them are enough.
        swarm.faults = Faults::none();
        swarm.nodes = Some(3);
    }
    if mutant == Mutant::DropsKeepAlive {
        // A keep-alive must be lost, and the cluster must then stay calm until the next one is due.
        swarm.nodes = Some(3);
        swarm.faults = Faults::none().every(FaultKind::Isolation, Duration::from_secs(8));
    }
    if mutant == Mutant::LimitsFirst {
        // A client must move to a member with a full disk while its write has no response.
        let every = Duration::from_secs(2);
        swarm.faults = Faults::none()
            .every(FaultKind::FullDisk, every)
            .every(FaultKind::Crash, every)
            .every(FaultKind::Isolation, every);
    }
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let first = found.lock().expect("no panic").as_ref().map(|it| it.seed);
                    if seed >= end.min(first.unwrap_or(end)) {
                        return;
                    }
                    if let Err((check, why)) = run(&swarm, mutant, seed) {
                        let mut found = found.lock().expect("no panic");
                        if found.as_ref().is_none_or(|it| seed < it.seed) {
                            *found = Some(Found { seed, check, why });
                        }
                    }
                }
            });
        }
    });
    found.into_inner().expect("no panic")
}

/// Runs one seed. The error contains the name of the failed check and its message.
fn run(swarm: &Swarm, mutant: Mutant, seed: u64) -> Result<(), (String, String)> {
    if mutant == Mutant::ServerVotesTwice {
        return run_numbered(seed).map(drop).map_err(|why| ("numbered".into(), why));
    }
    if mutant.source() == "membership" || NEED_RECIPE_CHECK.contains(&mutant.name()) {
        let done = panic::catch_unwind(|| run_instances(seed));
        let panicked = |_| ("panic".to_owned(), "in a run of instances".to_owned());
        return done.map_err(panicked)?.map_err(|why| ("instances".into(), why)).map(drop);
    }
    match reproduce::attempt(swarm, &Plan::new(seed)) {
        Ok(_) => Ok(()),
        Err(Failure::Broken(violation)) => Err((violation.check, violation.why.into())),
        Err(Failure::Panicked(_, said)) => Err(("panic".into(), said)),
    }
}
