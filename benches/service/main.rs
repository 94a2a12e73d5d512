//! Checks that the cost of `Service` calls does not grow with size or history, and that the
//! recipes meet their targets.
//!
//! `cargo bench --features metrics --bench service -- [--quick] [--only SCENARIO,..] [--dir DIR]`
//!
//! Each scenario runs on three members over loopback TCP, once through a Raft follower and once
//! through a remote client of that follower. CPU time is that of the whole process, which includes
//! the three members. The exit code is 1 if a target is missed.

mod claims;
mod load;
mod partitions;
mod scenarios;
mod table;
mod throughput;
mod watch_events;

use std::{error::Error, path::PathBuf, process::ExitCode, time::Duration};

use clap::Parser;
use fixtures::bench::{disk, members};
use quorate::client::Client;
use tokio::{runtime, task::LocalSet};

use crate::{
    scenarios::{Scale, Scenario},
    table::Row,
};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The kind of client that a scenario uses.
#[derive(Clone, Copy, Debug)]
enum Access {
    Member,
    Remote,
}

#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    #[arg(long)]
    quick: bool,
    #[arg(long, value_delimiter = ',')]
    only: Vec<Scenario>,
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
    println!("{}", disk::machine(&arguments.dir)?);
    table::print_header();
    watch_events::install()?;
    let mut rows = 0;
    let mut missed = 0;
    for &scenario in arguments.scenarios() {
        for &access in scenario.accesses() {
            rows += 1;
            let result = run(&arguments, scenario, access);
            missed += usize::from(!result.as_ref().is_ok_and(Row::meets_target));
            table::print_row(scenario, access, &result);
        }
    }
    table::print_legend(arguments.scenarios(), arguments.scale());
    match missed {
        0 => Ok(()),
        _ => Err(format!("{missed} of {rows} targets missed").into()),
    }
}

/// Measures one row on a new cluster.
fn run(arguments: &Arguments, scenario: Scenario, access: Access) -> Outcome<Row> {
    let dir = tempfile::tempdir_in(&arguments.dir)?;
    let members = members::members(dir.path(), 3)?;
    let follower = &members[(members::leader(&members)? + 1) % members.len()];
    let client = match access {
        Access::Member => follower.client().clone(),
        Access::Remote => Client::connect([follower.transport().local_addr()]).start()?,
    };
    let addresses: Vec<_> = members.iter().map(|it| it.transport().local_addr()).collect();
    let runtime = runtime::Builder::new_current_thread().enable_time().build()?;
    LocalSet::new().block_on(&runtime, async {
        let row = scenario.measure(&client, &addresses, arguments.scale());
        let row = tokio::time::timeout(ROW_TIMEOUT, row);
        row.await.map_err(|_| format!("not finished after {ROW_TIMEOUT:?}"))?
    })
}

impl Arguments {
    fn scale(&self) -> Scale {
        if self.quick { Scale::Quick } else { Scale::Full }
    }

    fn scenarios(&self) -> &[Scenario] {
        if self.only.is_empty() { &Scenario::ALL } else { &self.only }
    }
}

/// Bounds a row whose cost has become quadratic.
const ROW_TIMEOUT: Duration = Duration::from_secs(120);
