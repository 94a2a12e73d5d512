//! Compares quorate with a reference in the cases where it has been slow: bursts, distant clients,
//! large values and restarts. benches/README.md, "Gaps", describes the method.
//!
//! `cargo bench --features zookeeper --bench gaps -- [--quick] [--only SCENARIO,..] [--rounds N]
//! [--dir DIR] [--program PROGRAM]`
//!
//! The exit code is 1 if a case is below its limit. A missed aim is only reported.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark measures time and disks, and runs processes"
)]

mod calls;
#[expect(dead_code, reason = "the benchmark `zookeeper` uses the rest")]
#[path = "../zookeeper/clients.rs"]
mod clients;
mod cluster;
#[expect(dead_code, reason = "the benchmark `zookeeper` uses the rest")]
#[path = "../zookeeper/connection.rs"]
mod connection;
mod large_values;
#[path = "../zookeeper/narrow.rs"]
mod narrow;
mod scenarios;
#[expect(dead_code, reason = "the benchmark `zookeeper` uses the rest")]
#[path = "../zookeeper/servers.rs"]
mod servers;
mod stores;
mod table;
mod timing;
mod trees;
mod wire;

use std::{
    error::Error,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{Parser, builder::PossibleValuesParser};
use fixtures::bench::disk;

use crate::scenarios::{SCENARIOS, Scenario};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    /// Uses a tenth of the data and of the time, and enforces no limit.
    #[arg(long)]
    quick: bool,
    #[arg(long, value_delimiter = ',', value_parser = scenario_names())]
    only: Vec<String>,
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// Another build of the program `quorate`, for the commands and for `quorate serve`.
    #[arg(long)]
    program: Option<PathBuf>,
    #[command(flatten)]
    _cargo: fixtures::bench::CargoArguments,
}

/// The environment of one measurement.
struct Run<'a> {
    /// An empty directory, which is deleted afterwards.
    dir: &'a Path,
    /// The program `quorate`.
    program: &'a Path,
    /// The divisor of sizes and durations.
    divisor: u32,
}

fn main() -> ExitCode {
    let Err(error) = benchmark() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn benchmark() -> Outcome {
    let arguments = Arguments::parse();
    let program = arguments.program.clone().unwrap_or_else(testkit::example::command_line);
    // Commands run in another directory.
    let program = program.canonicalize()?;
    println!("{}", disk::machine(&arguments.dir)?);
    if arguments.quick {
        println!("The trees have a tenth of the znodes that the cases name.");
    }
    table::print_header();
    let mut failures = Vec::new();
    for scenario in SCENARIOS.iter().filter(|scenario| arguments.includes(scenario)) {
        let rows = match measure(scenario, &arguments, &program) {
            Ok(rows) => rows,
            Err(error) => {
                failures.push(format!("{} failed: {error}", scenario.name));
                continue;
            }
        };
        for row in rows {
            row.print(scenario.name);
            if !arguments.quick {
                failures.extend(row.violation());
            }
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ").into()) }
}

/// Measures both sides of a scenario in each round. They take turns to go first.
fn measure(scenario: &Scenario, arguments: &Arguments, program: &Path) -> Outcome<Vec<table::Row>> {
    let mut rows: Vec<_> = scenario.cases.iter().map(table::Row::new).collect();
    let divisor = if arguments.quick { 10 } else { 1 };
    for round in 0..arguments.rounds.get() {
        for side in [round % 2, 1 - round % 2] {
            let dir = tempfile::tempdir_in(&arguments.dir)?;
            let figures = scenario.sides[side](&Run { dir: dir.path(), program, divisor })?;
            assert_eq!(figures.len(), rows.len(), "each case has one figure");
            for (row, figure) in rows.iter_mut().zip(figures) {
                row.figures[side].push(figure);
            }
        }
    }
    Ok(rows)
}

impl Arguments {
    fn includes(&self, scenario: &Scenario) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == scenario.name)
    }
}

impl Run<'_> {
    /// Returns the time for which a call is repeated.
    fn window(&self) -> Duration {
        Duration::from_secs(1) / self.divisor
    }
}

fn scenario_names() -> PossibleValuesParser {
    SCENARIOS.iter().map(|scenario| scenario.name).into()
}

/// The value of each small znode.
const VALUE: &[u8] = &[b'v'; 100];
