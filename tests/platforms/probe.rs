//! The program that `tests/platforms/exchange.py` runs on each target.
//!
//! - `platform_probe trace` prints the trace hashes of a few simulations.
//! - `platform_probe LISTEN DIRECTORY FOUNDER,..` runs a member until its input ends. For each line
//!   `put NAME` or `get NAME`, it prints `ok` or an error. The name determines the value.

use std::{env, error::Error, io, process::ExitCode, time::Duration};

use quorate::{Member, internal::simulation::Swarm, options::Limits, sim::Plan};

type BoxError = Box<dyn Error>;

fn main() -> ExitCode {
    let result = match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [command] if command == "trace" => trace(),
        [listen, data, founders] => serve(listen, data, founders),
        _ => Err("usage: platform_probe trace | LISTEN DIRECTORY FOUNDER,..".into()),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

/// Prints a hash of the events of each simulation, which must be the same on all targets.
fn trace() -> Result<(), BoxError> {
    // `outside` makes the applications remote clients. `harsh_world` draws random latencies, a
    // bandwidth and a load. Seed 13 was chosen to cover the backoff of an update, which must be the
    // same on 32-bit targets.
    for (seed, outside, harsh_world) in [(2, true, false), (3, false, true), (13, false, true)] {
        let mut swarm = Swarm::default();
        swarm.nodes = Some(3);
        swarm.faulty = Duration::from_secs(4);
        // The faults are short and the requests are rare, because an emulator runs this
        // unoptimized.
        swarm.pace = Duration::from_millis(250);
        swarm.outside = Some(outside);
        swarm.harsh_world = harsh_world;
        let report = swarm.run(&Plan::new(seed)).map_err(|violation| violation.to_string())?;
        println!("seed {seed}: {} turns, trace {:016x}", report.turns, report.trace_hash);
    }
    Ok(())
}

fn serve(listen: &str, data: &str, founders: &str) -> Result<(), BoxError> {
    // With this low limit on the log, a few writes of `VALUE_BYTES` leave both a snapshot and a log
    // on the disk.
    let mut limits = Limits::default();
    limits.snapshot_log_bytes = 16 << 10;
    let member = Member::builder("platforms")
        .data(data)
        .listen(listen)
        .founders(founders.split(','))
        .found_at_once(true)
        .configure(move |config| config.limits(limits.clone()))
        .start()?;
    for line in io::stdin().lines() {
        match execute(&member, &line?) {
            Ok(()) => println!("ok"),
            Err(error) => println!("{error}"),
        }
    }
    Ok(())
}

fn execute(member: &Member, line: &str) -> Result<(), BoxError> {
    let (command, name) = line.split_once(' ').ok_or("expected a command and a name")?;
    let path = format!("/values/{name}");
    let value: Vec<u8> = name.bytes().cycle().take(VALUE_BYTES).collect();
    match command {
        "put" => drop(member.put(&path, value).wait()?),
        "get" if member.get(&path).wait()?.is_some_and(|found| found == value) => {}
        "get" => return Err(format!("lost: {path} is missing or has another value").into()),
        _ => return Err(format!("unknown command `{command}`").into()),
    }
    Ok(())
}

const VALUE_BYTES: usize = 3_000;
