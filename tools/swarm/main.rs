//! Runs the simulator over many seeds, with members, clients, every kind of fault and all checks.
//!
//! `cargo run --profile checked --all-features --example swarm -- --seeds 2000`
//!
//! Each seed runs the swarm, a simulation of whole instances, one of numbered servers, and one of
//! schedules. `--instances`, `--numbered` and `--schedules` run only one of the latter, or with a
//! value only that seed of it.
//! `--offender` does the same for a client that overloads the cluster, which runs only on request.
//! So does `--obstacles`, for jobs with a full quota or with round trips too long for their TTL,
//! `--anchored`, for instances with an anchor, `--recovery`, for their automatic recovery,
//! `--tie-breaks`, for their loss of one of two voters, `--outages`, for an anchor that is away or
//! slow, and `--stops`, for the tree and the schedules when instances stop. `--anchor-swarm`
//! combines the options and the faults of those five at random.
//!
//! Options, with their defaults: `--seeds N` (1000), `--from SEED` (0), `--nodes N` (1, 3, 5 and 7
//! in turn), `--seconds N` of faults (40), `--threads N` (2), and `--calm 1` to inject no faults.
//! `--outside 1` uses remote clients in all runs, and `--outside 0` in none (one run in four).
//! `--workers` does the same for `ClientHost`s (one run in eight), `--zookeeper` for ZooKeeper
//! clients (one in three), `--node-calls` for calls on the nodes themselves (one in four), and
//! `--small-messages` for a limit of 256 bytes (one in eight).
//! `--machines host`, `healing` or `member` runs only the swarm, and only on that kind of machine.
//! `--keep-going 1` prints every failure as it is, instead of shrinking the first.
//! `--ideal 1` uses short links and fast disks in all runs, instead of those that each seed draws.
//! `--dense 1` injects only pauses, and `--dense 2` only slow disks and partitions, about every
//! second. That exercises the failover of remote clients far more than the usual mixes do.
//! `--fault KIND` injects only that kind, such as `rollback`, about every 6 s.
//!
//! Runs that pass but test too little fail as inconclusive. A kind of fault that the seeds were too
//! few to include gets a run of its own.
//!
//! A failure is shrunk and printed with the command that reproduces it. For example,
//! `QUORATE_SIM="17 crash:0" cargo run ..` performs only that run.

mod batch;
mod coverage;
mod instances;
mod mix;
mod modes;
mod mutants;
mod options;
mod reproduce;
mod totals;
mod unsurvivable;

use std::{env, process::ExitCode, sync::Mutex, time::Duration};

use quorate::{
    internal::simulation::Swarm,
    sim::{FaultKind, Plan},
};

use batch::Batch;
use mix::Mix;
use modes::MODES;
use options::Options;
use reproduce::Failure;
use totals::Totals;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let result = match arguments.split_first() {
        Some((first, rest)) if first == "--mutants" => mutants::main(rest),
        _ => simulate().map(|()| ExitCode::SUCCESS),
    };
    result.unwrap_or_else(|why| {
        println!("{why}");
        ExitCode::FAILURE
    })
}

/// Runs the simulations that the arguments select.
fn simulate() -> Result<(), String> {
    // Without a value, such an option runs the whole batch, and with one only that seed.
    let simulations = MODES.iter().map(|mode| mode.flag).chain(["--instances"]);
    let simulations = simulations.map(|flag| options::number(flag).num_args(0..=1));
    let matches = options::command().args(simulations).get_matches();
    let options = Options::new(&matches);
    let batch = Batch::from_options(&options, 1000)?;
    let selected = |name| match options.get(name) {
        Some(seed) => Batch::new(seed, 1, 1).map(Some),
        None => Ok(matches.contains_id(name).then(|| batch.clone())),
    };
    let instances = selected("--instances")?;
    let mut modes = Vec::new();
    for mode in &MODES {
        if let Some(batch) = selected(mode.flag)? {
            modes.push((mode, batch));
        }
    }
    if instances.is_some() || !modes.is_empty() {
        for (mode, batch) in modes {
            mode.run(&batch)?;
        }
        return instances.iter().try_for_each(instances::table);
    }
    let swarm = configure(&options)?;
    if let Ok(text) = env::var("QUORATE_SIM") {
        return reproduce::replay(&swarm, &text);
    }
    if options.or("--keep-going", 0) != 0 {
        return list_failures(&swarm, &batch);
    }
    let (totals, failure) = run(&swarm, &batch);
    totals.table();
    if let Some(failure) = failure {
        return Err(reproduce::explain(&swarm, &options, failure));
    }
    for kind in totals.check_coverage(&options)? {
        coverage::inject_alone(kind, &options)?;
    }
    if Mix::from_options(&options)? != Mix::Random || options.machines.is_some() {
        return Ok(());
    }
    instances::table(&batch)?;
    for mode in MODES.iter().filter(|mode| mode.is_default) {
        mode.run(&batch)?;
    }
    unsurvivable::table(batch.count() / SEEDS_PER_UNSURVIVABLE_RUN + 1)
}

/// Returns the swarm that the options describe. Runs are configured only here, so that the printed
/// options reproduce them.
fn configure(options: &Options) -> Result<Swarm, String> {
    let mut swarm = Swarm::default();
    swarm.nodes = options.get("--nodes");
    swarm.faulty = Duration::from_secs(options.or("--seconds", 40));
    swarm.faults = Mix::from_options(options)?.faults();
    swarm.outside = options.get("--outside").map(|value| value != 0);
    swarm.machines = options.machines;
    swarm.workers = options.get("--workers").map(|value| value != 0);
    swarm.zookeeper = options.get("--zookeeper").map(|value| value != 0);
    swarm.node_calls = options.get("--node-calls").map(|value| value != 0);
    swarm.small_messages = options.get("--small-messages").map(|value| value != 0);
    swarm.harsh_world = options.or("--ideal", 0) == 0;
    swarm.checks_progress = options.fault.is_none_or(FaultKind::is_survivable);
    Ok(swarm)
}

/// Runs the seeds until one fails.
fn run(swarm: &Swarm, batch: &Batch) -> (Totals, Option<Failure>) {
    let totals = Mutex::new(Totals::of(batch.count()));
    let failure = batch.first_failure(|seed| {
        let report = reproduce::attempt(swarm, &Plan::new(seed))?;
        let mut totals = totals.lock().expect("no panic");
        totals.add(seed, &report);
        totals.progress();
        Ok(())
    });
    (totals.into_inner().expect("no panic"), failure.map(|(_, failure)| failure))
}

/// Runs all seeds, and prints each failure.
fn list_failures(swarm: &Swarm, batch: &Batch) -> Result<(), String> {
    let totals = Mutex::new(Totals::of(batch.count()));
    batch.first_failure(|seed| {
        match reproduce::attempt(swarm, &Plan::new(seed)) {
            Ok(report) => totals.lock().expect("no panic").add(seed, &report),
            Err(failure) => println!("{failure}\n"),
        }
        Ok::<(), ()>(())
    });
    let totals = totals.into_inner().expect("no panic");
    totals.table();
    let failures = batch.count() - totals.runs;
    if failures == 0 { Ok(()) } else { Err(format!("{failures} seeds have failed")) }
}

/// Each kind of fault that the swarm never injects gets one run per this many seeds.
const SEEDS_PER_UNSURVIVABLE_RUN: u64 = 100;
