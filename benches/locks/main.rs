//! Measures a lock of a `Member` beside those of etcd, ZooKeeper and PostgreSQL, and a member at
//! rest. benches/README.md, "Locks", describes the method.
//!
//! `cargo bench --bench locks -- [--quick] [--only SCENARIO,..] [--handlers N,..] [--dir DIR]`

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time, and runs processes")]

#[path = "../recipes/ensemble.rs"]
mod ensemble;
mod handlers;
mod idle;
mod load;
mod memory;
mod postgresql;
mod systems;
mod tasks;

use std::{
    collections::BTreeMap,
    error::Error,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::Parser;

use crate::{
    handlers::{Load, Row},
    load::Figures,
};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// The measurements of one system. Each starts the system in the given directory.
struct System {
    name: &'static str,
    /// Measures each figure of a single caller for the given time.
    single: fn(&Path, Duration) -> Outcome<Figures>,
    concurrent: fn(&Path, Load) -> Outcome<Row>,
}

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    #[arg(long)]
    quick: bool,
    #[arg(long, value_delimiter = ',', value_parser = SCENARIOS)]
    only: Vec<String>,
    #[arg(long, value_delimiter = ',', default_value = "1,16,256")]
    handlers: Vec<NonZeroUsize>,
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    #[command(flatten)]
    _cargo: fixtures::bench::CargoArguments,
}

fn main() -> ExitCode {
    match benchmark() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn benchmark() -> Outcome {
    let arguments = Arguments::parse();
    #[cfg(target_os = "linux")]
    println!("{}\n", fixtures::bench::disk::machine(&arguments.dir)?);
    // It comes first, so that its memory includes nothing of the other scenarios.
    if arguments.includes("idle") {
        idle::measure(tempfile::tempdir_in(&arguments.dir)?.path(), 2 * arguments.window())?;
    }
    for handlers in arguments.handlers.iter().map(|count| count.get()) {
        if handlers == 1 {
            measure_single(&arguments)?;
        } else {
            measure_concurrent(&arguments, handlers)?;
        }
        println!();
    }
    Ok(())
}

fn measure_single(arguments: &Arguments) -> Outcome {
    Figures::print_head();
    for System { name, single, .. } in SYSTEMS {
        if arguments.includes(name) {
            let dir = tempfile::tempdir_in(&arguments.dir)?;
            let figures = single(dir.path(), arguments.window());
            figures.map_err(|error| format!("{name}: {error}"))?.print(name);
        }
    }
    Ok(())
}

fn measure_concurrent(arguments: &Arguments, handlers: usize) -> Outcome {
    let load = Load { handlers, window: 5 * arguments.window() };
    let mut rates = BTreeMap::new();
    Row::print_head();
    for System { name, concurrent, .. } in SYSTEMS {
        if arguments.includes(name) {
            let dir = tempfile::tempdir_in(&arguments.dir)?;
            let figures =
                concurrent(dir.path(), load).map_err(|error| format!("{name}: {error}"))?;
            rates.insert(name, figures.throughput.per_second());
            figures.print(name, handlers);
        }
    }
    if let [Some(ours), Some(etcd), Some(curator)] =
        ["quorate", "etcd", "zookeeper"].map(|name| rates.get(name))
    {
        let ratio = ours / etcd.max(*curator);
        println!("\nquorate has {ratio:.1} times the rate of the faster of etcd and Curator");
        if ratio < RATIO_MIN {
            return Err(format!("the ratio with {handlers} handlers is below {RATIO_MIN}").into());
        }
    }
    Ok(())
}

impl Arguments {
    fn window(&self) -> Duration {
        Duration::from_secs(if self.quick { 1 } else { 3 })
    }

    fn includes(&self, scenario: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == scenario)
    }
}

const SYSTEMS: [System; 4] = [
    System { name: "quorate", single: systems::quorate, concurrent: tasks::measure },
    System { name: "etcd", single: systems::etcd, concurrent: systems::etcd_handlers },
    System { name: "zookeeper", single: systems::zookeeper, concurrent: systems::curator_handlers },
    System { name: "postgresql", single: postgresql::measure, concurrent: postgresql::handlers },
];
/// A guard against regressions, with room for the noise of a run. It is not the aim, which
/// benches/README.md has.
const RATIO_MIN: f64 = 2.5;
const SCENARIOS: [&str; 5] = ["idle", "quorate", "etcd", "zookeeper", "postgresql"];
