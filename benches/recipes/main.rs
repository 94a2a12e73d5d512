//! Offers each recipe 0.5, 1, 2 and 10 times the load that it can serve.
//!
//! `cargo bench --bench recipes -- [--quick] [--only SCENARIO,..] [--dir DIR]`
//!
//! Each scenario runs on three durable members in this process, which also generates the load. The
//! scenario `curator` measures Curator's semaphore on three ZooKeeper servers, if Java and Debian's
//! packages are installed. The exit code is 1 if a target is missed.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark measures time, and runs processes"
)]

mod curator;
mod ensemble;
mod load;
mod recipe;
mod report;

use std::{
    env,
    error::Error,
    net::TcpListener,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::{Parser, builder::PossibleValuesParser};
use quorate::Member;

use crate::{
    load::Load,
    recipe::{Recipe, Target},
    report::Report,
};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    #[arg(long)]
    quick: bool,
    #[arg(long, value_delimiter = ',', value_parser = scenarios())]
    only: Vec<String>,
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
    let mut missed = Vec::new();
    for recipe in Recipe::ALL.into_iter().filter(|recipe| arguments.includes(&recipe.name())) {
        let dir = tempfile::tempdir_in(&arguments.dir)?;
        let members = start_members(dir.path())?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let measure = async {
            tokio::time::timeout(SCENARIO_TIMEOUT, measure(recipe, &members, arguments.window()))
                .await
        };
        let misses = match runtime.block_on(measure) {
            Ok(Ok(report)) => {
                report.print();
                report.misses()
            }
            Ok(Err(error)) => vec![format!("failed: {error}")],
            Err(_) => vec![format!("not finished after {SCENARIO_TIMEOUT:?}")],
        };
        for miss in misses {
            println!("  MISSED: {miss}");
            missed.push(recipe.name());
        }
    }
    if arguments.includes("curator") {
        curator::measure(tempfile::tempdir_in(&arguments.dir)?.path(), 2 * arguments.window())?;
    }
    missed.dedup();
    if missed.is_empty() { Ok(()) } else { Err(format!("targets missed by {missed:?}").into()) }
}

async fn measure(recipe: Recipe, members: &[Member], window: Duration) -> Outcome<Report> {
    for member in members {
        member.ready().await?;
    }
    let target = Target::new(recipe, members);
    let saturated = load::saturate(&target, window).await?;
    let offer = |factor: f64, time| load::offer(&target, factor * saturated.per_second, time);
    let mut loads: Vec<(f64, Load)> = Vec::new();
    // Each of the overloads takes at least three windows to serve.
    for (factor, time) in [(0.5, window), (1.0, window), (2.0, window), (10.0, window * 3 / 10)] {
        loads.push((factor, offer(factor, time).await?));
    }
    let aftermath = offer(0.5, report::RECOVERY_MAX + report::BUCKET).await?;
    Ok(Report { recipe, saturated, loads, aftermath })
}

fn start_members(dir: &Path) -> Outcome<Vec<Member>> {
    let addresses: Vec<_> = free_ports(3)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let mut members = Vec::new();
    for (number, address) in addresses.iter().enumerate() {
        let builder = Member::builder("bench").data(dir.join(number.to_string())).listen(address);
        members.push(builder.founders(&addresses).found_at_once(true).start()?);
    }
    Ok(members)
}

fn free_ports(count: usize) -> Outcome<Vec<u16>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// Returns the number of events per second since `start`.
fn rate(events: usize, start: Instant) -> f64 {
    events as f64 / start.elapsed().as_secs_f64()
}

impl Arguments {
    /// Returns the time for which a steady load is offered.
    fn window(&self) -> Duration {
        Duration::from_millis(if self.quick { 500 } else { 1_500 })
    }

    fn includes(&self, scenario: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == scenario)
    }
}

fn scenarios() -> PossibleValuesParser {
    Recipe::ALL.map(Recipe::name).into_iter().chain(["curator".into()]).collect::<Vec<_>>().into()
}

/// Bounds a scenario whose throughput has collapsed.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(60);
