//! Benchmarks three members in one process, in memory and on disk, and compares them with raft-rs
//! alone. Messages are encoded and decoded, and the real namespace holds 10,000 values of 256
//! bytes.
//!
//! `cargo bench --bench cluster -- [--quick] [--seconds N] [--json FILE] [--dir DIR]
//! [--only SCENARIO,..] [--storage memory|wal] [--in-flight N] [--beside PROGRAM [--rounds N]]`

#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark measures time and disks, and runs threads"
)]

mod bare;
mod load;

use std::{
    error::Error,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Parser;
use fixtures::bench::{
    baseline, cpu, disk, measure,
    table::{self, Row},
};
use quorate::{
    ClusterId, Config, NodeId,
    client::Client,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    internal::{Log, OsFs},
    node::{Boot, Restored, StoreId},
    status::Role,
    tree::CreateMode,
};

const BENCH: &str = "cluster";
pub(crate) const VALUE_BYTES: usize = 256;
pub(crate) const KEYS: usize = 10_000;

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    #[arg(long)]
    quick: bool,
    /// The duration of each scenario. The log starts to reuse its files after the first 128 MiB.
    #[arg(long)]
    seconds: Option<u64>,
    #[arg(long)]
    json: Option<PathBuf>,
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// The scenarios to run, or all of them if this is empty.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    #[arg(long)]
    storage: Option<String>,
    #[arg(long)]
    in_flight: Option<usize>,
    #[command(flatten)]
    _cargo: fixtures::bench::CargoArguments,
}

/// Three running members and their resources.
pub(crate) struct Cluster {
    drivers: Vec<Driver>,
    pub(crate) leader: usize,
}

impl Cluster {
    /// Starts three members, on `dir` or in memory, and writes every key once.
    fn start(dir: Option<&Path>) -> Result<Self, Box<dyn Error>> {
        let cluster = ClusterId::named("bench");
        let ids: Vec<NodeId> = (1..=3).filter_map(NodeId::new).collect();
        let switchboard = MemoryNetwork::new();
        let mut drivers = Vec::new();
        for &id in &ids {
            let config = Config::founding(cluster, id, ids.clone()).found_at_once(true).build()?;
            let inbox = Inbox::new();
            let line = switchboard.connect(id, inbox.clone());
            let (log, restored) = match dir {
                Some(dir) => {
                    let dir = dir.join(format!("member-{id}"));
                    Log::open(std::sync::Arc::new(OsFs), &dir, cluster, id)?
                }
                None => {
                    let store = StoreId::from_bytes([id.as_u64() as u8; 16]);
                    let boot = Boot { counter: 1, nonce: id.as_u64() };
                    (Log::Memory, Restored::new(store, boot))
                }
            };
            drivers.push(Driver::spawn(
                Host::builder(config).transport(line, inbox).open(log.with(restored))?,
            )?);
        }
        let mut this = Self { drivers, leader: 0 };
        this.leader = this.elected()?;
        let paths = load::paths();
        let client = this.client(this.leader);
        let value = vec![7; VALUE_BYTES];
        let create = |path| client.create(path, value.clone(), CreateMode::Persistent);
        let created: Vec<_> = paths.iter().map(create).collect();
        created.into_iter().try_for_each(|it| it.wait().map(drop))?;
        Ok(this)
    }

    pub(crate) fn client(&self, member: usize) -> Client {
        self.drivers[member].client().clone()
    }

    fn elected(&self) -> Result<usize, Box<dyn Error>> {
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(30) {
            for (member, driver) in self.drivers.iter().enumerate() {
                if driver.client().status().wait()?.role == Role::Leader {
                    return Ok(member);
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Err("no leader within 30 s".into())
    }
}

fn main() -> ExitCode {
    let Err(error) = benchmark() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn benchmark() -> Result<(), Box<dyn Error>> {
    if baseline::compare(&["--dir", env!("CARGO_TARGET_TMPDIR")])? {
        return Ok(());
    }
    let arguments = Arguments::parse();
    let dir = arguments.dir.join(format!("quorate-bench-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    println!("{}", disk::machine(&dir)?);
    let rows = run(&arguments, &dir);
    std::fs::remove_dir_all(&dir)?;
    let rows = rows?;
    if let Some(path) = &arguments.json {
        table::write_json(path, BENCH, &rows)?;
    }
    Ok(())
}

fn run(arguments: &Arguments, dir: &Path) -> Result<Vec<Row>, Box<dyn Error>> {
    let time = match (arguments.seconds, arguments.quick) {
        (Some(seconds), _) => Duration::from_secs(seconds),
        (None, true) => Duration::from_millis(700),
        (None, false) => Duration::from_secs(5),
    };
    let in_flight = match (arguments.in_flight, arguments.quick) {
        (Some(count), _) => vec![count],
        (None, true) => vec![1, 512],
        (None, false) => vec![1, 64, 512, 4096],
    };
    let mut rows: Vec<Row> = Vec::new();
    table::head();
    for (storage, dir) in [("memory", None), ("wal", Some(dir))] {
        if arguments.storage.as_deref().is_some_and(|only| only != storage) {
            continue;
        }
        let only = &arguments.only;
        let wants = |name: &str| only.is_empty() || only.iter().any(|it| it == name);
        let mut add = |mut row: Row| {
            let alike = |it: &&Row| it.in_flight == row.in_flight && it.storage == row.storage;
            if row.scenario == "write" {
                let bare = rows.iter().filter(|it| it.scenario == "bare_raft").find(alike);
                row.ratio = bare.map(|bare| row.ops_per_s / bare.ops_per_s);
                row.ratio_to = "bare_raft";
            }
            row.print();
            rows.push(row);
        };
        if wants("bare_raft") {
            for &count in &in_flight {
                add(bare::run(count, time, dir)?);
            }
        }
        let cluster = Cluster::start(dir)?;
        if wants("write") {
            for &count in &in_flight {
                add(load::writes(&cluster, count, time, dir.is_some())?);
            }
        }
        if wants("linearizable_read") {
            for &count in &in_flight {
                add(load::linearizable_reads(&cluster, count, time, dir.is_some())?);
            }
        }
        if wants("local_read") {
            add(load::local_reads(&cluster, time, dir.is_some())?);
        }
    }
    Ok(rows)
}
