//! Measures the resource use of members that are idle, run for a long time, or hold a large state.
//!
//! `cargo bench --bench growth -- [--quick] [--only SCENARIO,..] [--minutes N] [--dir DIR]`

#![expect(clippy::disallowed_methods, reason = "a benchmark measures time and memory")]

mod pauses;
mod size;
mod time;

use std::{
    collections::VecDeque,
    error::Error,
    path::PathBuf,
    process::{Command, ExitCode},
    time::Duration,
};

use clap::Parser;
use fixtures::bench::{cpu, members, resident};
use quorate::{
    Path,
    client::{Client, Completion},
    tree::CreateMode,
};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    #[arg(long)]
    quick: bool,
    #[arg(long, default_value_t = 1)]
    minutes: u32,
    #[arg(long, default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    #[arg(long, value_delimiter = ',', default_value = SCENARIOS, action = clap::ArgAction::Set)]
    only: Vec<String>,
    #[command(flatten)]
    _cargo: fixtures::bench::CargoArguments,
}

fn main() -> ExitCode {
    let Err(error) = benchmark() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn benchmark() -> Outcome {
    let Arguments { quick, minutes, dir, only, .. } = Arguments::parse();
    let [scenario] = &only[..] else {
        return only.iter().try_for_each(|scenario| in_a_process(scenario));
    };
    let dir = tempfile::tempdir_in(dir)?;
    let (dir, part) = (dir.path(), if quick { 10 } else { 1 });
    match scenario.as_str() {
        "quiet" => time::quiet(dir, Duration::from_secs(30) / part),
        "steady" => time::steady(dir, Duration::from_secs(60) * minutes / part),
        "pauses" => pauses::pauses(dir, 1_000_000 / part as usize),
        "sessions" => size::sessions(dir, 100_000 / part as usize),
        "watches" => size::watches(dir, 1_000_000 / part as usize),
        "znodes" => size::znodes(dir, 10_000_000 / part as usize),
        other => Err(format!("unknown scenario {other}: must be in {SCENARIOS}").into()),
    }
}

/// Runs a scenario in a new process, because memory that another scenario freed would hide its
/// allocations.
fn in_a_process(scenario: &str) -> Outcome {
    let mut command = Command::new(std::env::current_exe()?);
    let status = command.args(std::env::args().skip(1)).args(["--only", scenario]).status()?;
    if status.success() { Ok(()) } else { Err(format!("{scenario} failed: {status}").into()) }
}

/// Returns the CPU time that the members have used.
fn cpu() -> Duration {
    cpu::cpu_of("quorate")
}

/// Returns whether there is an unfinished snapshot file below `dir`.
fn is_writing_snapshot(dir: &std::path::Path) -> std::io::Result<bool> {
    for entry in dir.read_dir()? {
        let path = entry?.path();
        let is_unfinished = path.to_string_lossy().ends_with(".snap.tmp");
        if is_unfinished || (path.is_dir() && is_writing_snapshot(&path)?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Sends the requests, 512 at a time, and waits for all responses.
fn pipeline<T>(requests: impl Iterator<Item = Completion<T>>, mut take: impl FnMut(T)) -> Outcome {
    let (mut requests, mut under_way) = (requests.fuse(), VecDeque::new());
    loop {
        under_way.extend(requests.by_ref().take(512 - under_way.len()));
        let Some(oldest) = under_way.pop_front() else { return Ok(()) };
        take(oldest.wait()?);
    }
}

/// Returns the path of a znode. Every thousandth znode is the parent of the following ones.
fn path(number: usize) -> Path {
    let text = match (number / 1_000, number % 1_000) {
        (parent, 0) => format!("/d{parent:05}"),
        (parent, child) => format!("/d{parent:05}/n{child:04}"),
    };
    text.parse().expect("it is a path")
}

/// Returns an endless, unordered sequence of the paths of the first `znodes` znodes.
fn any_paths(znodes: usize) -> impl Iterator<Item = Path> {
    let draw = |n: u64| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize;
    (0..).map(move |n| path(draw(n) % znodes))
}

fn create(client: &Client, numbers: std::ops::Range<usize>, value: &'static [u8]) -> Outcome {
    let session = client.open_session(TTL).wait()?;
    pipeline(numbers.map(|n| session.create(&path(n), value, CreateMode::Persistent)), drop)?;
    Ok(session.close().wait()?)
}

const SCENARIOS: &str = "quiet,sessions,watches,znodes,steady,pauses";
const TTL: Duration = Duration::from_secs(30);
