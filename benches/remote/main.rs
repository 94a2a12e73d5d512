//! Compares remote clients with the handles of a member, with one write in flight and with many.
//! Also measures 10,000 clients that are connected to one member (`clients`), their failover when
//! it is killed (`failover`), and the sessions of 1,000 clients while members restart (`restarts`).
//! `stalled_reader` compares writes with and without a client that does not read its socket, and
//! `encryption` compares clusters with and without a secret.
//!
//! `cargo bench --bench remote -- [--quick] [--dir DIR] [--only SCENARIO,..]`

#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark measures time and disks, runs processes"
)]

mod encryption;
mod failover;
mod many_clients;
mod role;
mod stalled_reader;

use std::{
    collections::VecDeque,
    error::Error,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Parser;
use fixtures::{
    bench::{
        disk, measure,
        members::{leader, members},
    },
    cluster::Founders,
    restarts::{self, Fleet},
};
use quorate::{
    Consistency,
    client::{Client, Session},
    tree::CreateMode,
};

const VALUE_BYTES: usize = 256;
const KEYS: usize = 1_000;
const TTL: Duration = Duration::from_secs(30);

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    #[arg(long)]
    quick: bool,
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// The scenarios to run, or all of them if this is empty.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    #[command(flatten)]
    _cargo: fixtures::bench::CargoArguments,
}

/// The kind of request that is repeated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    /// A write of this many bytes.
    Write(usize),
    LocalRead,
}

fn main() -> ExitCode {
    let Err(error) = benchmark() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn benchmark() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let [role, rest @ ..] = &words[..] {
        failover::run_role(role, rest)?;
        if many_clients::run_role(role, rest)? {
            return Ok(());
        }
    }
    let arguments = Arguments::parse();
    let dir = arguments.dir.join(format!("quorate-remote-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    println!("{}", disk::machine(&dir)?);
    let result = run(&arguments, &dir);
    std::fs::remove_dir_all(&dir)?;
    result
}

fn run(arguments: &Arguments, dir: &Path) -> Result<(), Box<dyn Error>> {
    let wants =
        |name: &str| arguments.only.is_empty() || arguments.only.iter().any(|it| it == name);
    let time = Duration::from_millis(if arguments.quick { 700 } else { 5_000 });
    if wants("write") || wants("local_read") {
        let members = members(dir, 3)?;
        let leader = leader(&members)?;
        let outside = Client::connect([members[leader].transport().local_addr()]).start()?;
        let inside = members[leader].client().clone();
        let paths = write_keys(&inside)?;
        println!(
            "{:<12} {:>9} {:>8} {:>10} {:>9}",
            "scenario", "in flight", "client", "ops/s", "p50 us"
        );
        for (name, load) in [("write", Load::Write(VALUE_BYTES)), ("local_read", Load::LocalRead)] {
            for in_flight in if wants(name) { &[1, 512][..] } else { &[] } {
                // Alternate between the two, so that background load affects both equally.
                let mut best = [(0.0_f64, f64::MAX); 2];
                for _ in 0..3 {
                    for (client, best) in [&inside, &outside].into_iter().zip(&mut best) {
                        let session = client.open_session(TTL).wait()?;
                        let (ops, p50) = measured(&session, &paths, load, *in_flight, time)?;
                        *best = (best.0.max(ops), best.1.min(p50));
                    }
                }
                for (client, (ops, p50)) in ["member", "outside"].iter().zip(best) {
                    println!("{name:<12} {in_flight:>9} {client:>8} {ops:>10.0} {p50:>9.0}");
                }
            }
        }
    }
    if wants("encryption") {
        encryption::run(dir, time / 5)?;
    }
    if wants("stalled_reader") {
        stalled_reader::run(&dir.join("stalled"))?;
    }
    let clients = if arguments.quick { 1_000 } else { 10_000 };
    if wants("clients") {
        many_clients::run(dir, clients)?;
    }
    if wants("failover") {
        failover::run(dir, clients)?;
    }
    if wants("restarts") {
        run_restarts(dir, clients / 10, if arguments.quick { 10 } else { 50 })?;
    }
    Ok(())
}

/// Restarts the members after `learners` have come and gone. Fails if a client loses its session.
fn run_restarts(dir: &Path, clients: usize, learners: usize) -> Result<(), Box<dyn Error>> {
    let founders = Founders::new("restarts", 3, &dir.join("restarts")).with_default_timeouts();
    let ttl = Duration::from_secs(5);
    let mut fleet = Fleet::start(founders, ttl, clients, learners);
    println!("{clients} clients with a TTL of {ttl:?}, after {learners} learners left");
    let in_turn = fleet.restart_in_turn();
    let at_once = fleet.restart_all(2 * ttl);
    for (name, outcome) in [("rolling restart", in_turn), ("restart of all members", at_once)] {
        let restarts::Outcome { lost, served_after } = outcome;
        println!("{name}: all served after {served_after:.1?}, {lost} sessions lost");
    }
    if at_once.lost > 0 {
        return Err("sessions were lost".into());
    }
    Ok(())
}

fn write_keys(client: &Client) -> Result<Vec<quorate::Path>, Box<dyn Error>> {
    let paths = (0..KEYS).map(|key| format!("/key-{key:04}").parse());
    let paths: Vec<quorate::Path> = paths.collect::<Result<_, _>>()?;
    let create = |path| client.create(path, vec![7; VALUE_BYTES], CreateMode::Persistent);
    let created: Vec<_> = paths.iter().map(create).collect();
    created.into_iter().try_for_each(|it| it.wait().map(drop))?;
    Ok(paths)
}

/// Returns the operations per second, and the median latency in microseconds.
fn measured(
    session: &Session,
    paths: &[quorate::Path],
    load: Load,
    in_flight: usize,
    time: Duration,
) -> Result<(f64, f64), Box<dyn Error>> {
    let (mut writes, mut reads) = (VecDeque::new(), VecDeque::new());
    let (start, mut samples) = (Instant::now(), Vec::new());
    for path in paths.iter().cycle() {
        let now = Instant::now();
        match load {
            Load::Write(bytes) => writes.push_back((now, session.set(path, vec![8; bytes], None))),
            Load::LocalRead => reads.push_back((now, session.get(path, Consistency::Local))),
        }
        if writes.len() + reads.len() < in_flight {
            continue;
        }
        if let Some((asked, answer)) = writes.pop_front() {
            answer.wait()?;
            samples.push(asked.elapsed().as_nanos() as u64);
        }
        if let Some((asked, answer)) = reads.pop_front() {
            answer.wait()?;
            samples.push(asked.elapsed().as_nanos() as u64);
        }
        if start.elapsed() >= time {
            break;
        }
    }
    let rate = samples.len() as f64 / start.elapsed().as_secs_f64();
    writes.into_iter().try_for_each(|(_, it)| it.wait().map(drop))?;
    reads.into_iter().try_for_each(|(_, it)| it.wait().map(drop))?;
    Ok((rate, measure::percentile(&mut samples, 0.5)))
}
