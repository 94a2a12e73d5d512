//! Measures a lock of a `Member` beside those of etcd, ZooKeeper and PostgreSQL, and a member at
//! rest. benches/README.md, "Locks", describes the method.
//!
//! `cargo bench --bench locks -- [--quick] [--only SCENARIO,..] [--dir DIR]`

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark measures time, and runs processes"
)]

#[path = "../recipes/ensemble.rs"]
mod ensemble;
#[expect(dead_code, reason = "the differential test uses the rest")]
#[path = "../../tests/etcd/etcd.rs"]
mod etcd;
mod idle;
mod load;
mod postgresql;
mod systems;

use std::{
    env,
    error::Error,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use crate::load::Figures;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;
/// Starts a system in a directory, and measures each figure for the given time.
type Measure = fn(&Path, Duration) -> Outcome<Figures>;

struct Arguments {
    window: Duration,
    only: Vec<String>,
    dir: PathBuf,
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
    let arguments = Arguments::parse()?;
    #[cfg(target_os = "linux")]
    println!("{}\n", fixtures::bench::disk::machine(&arguments.dir)?);
    // It comes first, so that its memory includes nothing of the other scenarios.
    if arguments.includes("idle") {
        idle::measure(tempfile::tempdir_in(&arguments.dir)?.path(), 2 * arguments.window)?;
    }
    Figures::print_head();
    for (name, measure) in SYSTEMS {
        if arguments.includes(name) {
            let dir = tempfile::tempdir_in(&arguments.dir)?;
            let figures = measure(dir.path(), arguments.window);
            figures.map_err(|error| format!("{name}: {error}"))?.print(name);
        }
    }
    Ok(())
}

impl Arguments {
    fn parse() -> Outcome<Self> {
        let dir = env!("CARGO_TARGET_TMPDIR").into();
        let mut arguments = Self { window: Duration::from_secs(3), only: Vec::new(), dir };
        let mut words = env::args().skip(1);
        while let Some(word) = words.next() {
            match word.as_str() {
                "--bench" => {}
                "--quick" => arguments.window = Duration::from_secs(1),
                "--dir" => arguments.dir = words.next().ok_or(USAGE)?.into(),
                "--only" => {
                    arguments.only.extend(words.next().ok_or(USAGE)?.split(',').map(String::from));
                }
                _ => return Err(format!("unknown option {word}; {USAGE}").into()),
            }
        }
        for name in &arguments.only {
            if name != "idle" && !SYSTEMS.iter().any(|(system, _)| system == name) {
                return Err(format!("unknown scenario {name}; {USAGE}").into());
            }
        }
        Ok(arguments)
    }

    fn includes(&self, scenario: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == scenario)
    }
}

const SYSTEMS: [(&str, Measure); 4] = [
    ("quorate", systems::quorate),
    ("etcd", systems::etcd),
    ("zookeeper", systems::zookeeper),
    ("postgresql", postgresql::measure),
];
const USAGE: &str = "usage: [--quick] [--only idle,quorate,etcd,zookeeper,postgresql] [--dir DIR]";
