//! Benchmarks three durable servers on loopback through the ZooKeeper protocol, with 256-byte
//! values. Also benchmarks Apache ZooKeeper, if Debian's package and Java are installed.
//!
//! `cargo bench --features zookeeper --bench zookeeper -- [--quick] [--json FILE] [--dir DIR]
//! [--only SCENARIO,..] [--server PROGRAM] [--ours] [--tls] [--beside PROGRAM [--rounds N]]`
//!
//! `--server` selects another build of the `quorate` program, and `--ours` skips Apache
//! ZooKeeper. `--tls` uses TLS on all connections, and also skips Apache ZooKeeper.
//! `--isolation` runs other scenarios, in which one client overloads the servers.

#![expect(clippy::disallowed_types, reason = "it relays connections to limit their bandwidth")]
#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark measures time and disks, and runs processes"
)]

mod clients;
mod connection;
mod fan_out;
mod isolation;
mod load;
mod memory;
mod narrow;
mod servers;
mod table;

use std::{error::Error, fs, path::Path, path::PathBuf, process::ExitCode, time::Duration};

use clap::Parser;
use fixtures::bench::{baseline, disk, measure};

use crate::{
    load::Load,
    servers::{Servers, Software},
    table::Row,
};

pub(crate) const VALUE_BYTES: usize = 256;
pub(crate) const KEYS: usize = 10_000;
/// The number of connections over all servers, and the total number of requests in flight on them.
const CONNECTIONS: usize = 64;
const IN_FLIGHT: usize = 512;

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    #[arg(long)]
    quick: bool,
    #[arg(long, default_value_if("tls", "true", "true"))]
    ours: bool,
    #[arg(long)]
    tls: bool,
    #[arg(long)]
    isolation: bool,
    #[arg(long)]
    json: Option<PathBuf>,
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// The scenarios to run, or all of them if this is empty.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    #[arg(long)]
    server: Option<PathBuf>,
    #[command(flatten)]
    _cargo: fixtures::bench::CargoArguments,
}

/// The size of a run.
#[derive(Clone, Copy)]
struct Size {
    /// The measured time of each load, and the time before it in which the JIT warms up.
    time: Duration,
    warm: Duration,
    sessions: usize,
    rounds: usize,
    nodes: usize,
}

fn main() -> ExitCode {
    let Err(error) = benchmark() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn benchmark() -> Result<(), Box<dyn Error>> {
    if baseline::compare(&["--ours", "--dir", env!("CARGO_TARGET_TMPDIR")])? {
        return Ok(());
    }
    let arguments = Arguments::parse();
    if arguments.tls {
        connection::secure()?;
    }
    let dir = arguments.dir.join(format!("quorate-zookeeper-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let result = run(&arguments, &dir);
    fs::remove_dir_all(&dir)?;
    let rows = result?;
    if let Some(path) = &arguments.json {
        table::write_json(path, &rows)?;
    }
    Ok(())
}

fn run(arguments: &Arguments, dir: &Path) -> Result<Vec<Row>, Box<dyn Error>> {
    println!("{}", disk::machine(dir)?);
    let size = match arguments.quick {
        true => Size {
            time: Duration::from_millis(1_000),
            warm: Duration::from_millis(700),
            sessions: 2_000,
            rounds: 3,
            nodes: 100_000,
        },
        false => Size {
            time: Duration::from_secs(5),
            warm: Duration::from_secs(4),
            sessions: 10_000,
            rounds: 10,
            nodes: 1_000_000,
        },
    };
    let mut software = vec![servers::ours(arguments.server.as_deref())?];
    match servers::apache() {
        _ if arguments.ours => {}
        Some(apache) => software.push(apache),
        None => {
            println!("skipping Apache ZooKeeper: Java or Debian's zookeeper package is missing")
        }
    }
    let only = &arguments.only;
    let wants = |name: &str| only.is_empty() || only.iter().any(|wanted| wanted == name);
    if arguments.isolation {
        isolation::run(&software, dir, wants)?;
        return Ok(Vec::new());
    }
    let mut rows = Vec::new();
    table::head();
    for server in &software {
        let dir = dir.join(server.name());
        rows.extend(of_one(server, &dir, size, wants)?);
    }
    table::compare(&rows);
    Ok(rows)
}

fn of_one(
    software: &Software,
    dir: &Path,
    size: Size,
    wants: impl Fn(&str) -> bool,
) -> Result<Vec<Row>, Box<dyn Error>> {
    let mut rows: Vec<Row> = Vec::new();
    let mut add = |row: Row| {
        row.print();
        rows.push(row);
    };
    let servers = Servers::start(software, dir)?;
    load::create_keys(&servers)?;
    for load in Load::ALL.into_iter().filter(|load| wants(load.name())) {
        add(load::run(&servers, load, size)?);
    }
    if wants("session") {
        add(load::sessions(&servers, size)?);
    }
    if wants("fan_out") {
        add(fan_out::run(&servers, size)?);
    }
    if wants("memory") {
        add(memory::run(&servers, size)?);
    }
    Ok(rows)
}
