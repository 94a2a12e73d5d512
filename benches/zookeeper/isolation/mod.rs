//! The effect of one client's mistake on the small writes of another, and on the servers' memory.

mod native;
mod port;

use std::{
    error::Error,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use crate::servers::{Servers, Software};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// A mistake. It calls the second argument after its preparation.
type Offense = fn(&Servers, &dyn Fn()) -> Outcome;

struct Scenario {
    name: &'static str,
    offense: Offense,
    /// Whether it needs only what ZooKeeper has.
    is_portable: bool,
    /// The bandwidth between the bystander's server and the others.
    megabits: Option<u32>,
    /// Whether the bystander follows the offender's value over a narrow link.
    follows: bool,
}

const fn scenario(name: &'static str, offense: Offense, is_portable: bool) -> Scenario {
    Scenario { name, offense, is_portable, megabits: None, follows: false }
}

const SCENARIOS: [Scenario; 10] = [
    scenario("listings", port::listings, true),
    scenario("expiry", port::end_under_watches, true),
    scenario("expiry_native", native::end_under_watches, false),
    scenario("large_deletion", native::large_deletion, false),
    scenario("heavy_txns", native::heavy_transactions, false),
    Scenario { megabits: Some(100), ..scenario("bulk_load", port::bulk_load, true) },
    Scenario { follows: true, ..scenario("events", native::fast_changes, false) },
    Scenario { megabits: Some(100), ..scenario("retry_loop", port::large_writes, true) },
    scenario("sessions", native::burst_of_sessions, false),
    scenario("large_replies", native::large_replies, false),
];

/// Runs the scenarios that `wants` selects, each on new servers, and prints a row for each.
pub(crate) fn run(software: &[Software], dir: &Path, wants: impl Fn(&str) -> bool) -> Outcome {
    println!(
        "{:<16}{:<9}{:>10}{:>10}{:>10}  session",
        "scenario", "", "p99 ms", "max ms", "peak MiB"
    );
    for scenario in SCENARIOS.iter().filter(|scenario| wants(scenario.name)) {
        for software in software {
            if scenario.is_portable || matches!(software, Software::Ours(_)) {
                let servers = start(software, &dir.join(scenario.name), scenario.megabits)?;
                measure(scenario, &servers)?;
            }
        }
    }
    Ok(())
}

/// Starts servers of which the first is a follower.
fn start(software: &Software, dir: &Path, megabits: Option<u32>) -> Outcome<Servers> {
    for attempt in 0..20 {
        let dir = dir.join(format!("{}-{attempt}", software.name()));
        let servers = Servers::start_with(software, &dir, megabits)?;
        let mut stream = TcpStream::connect(servers.addresses()[0])?;
        let mut report = String::new();
        stream.write_all(b"srvr")?;
        stream.read_to_string(&mut report)?;
        if report.contains("Mode: follower") {
            return Ok(servers);
        }
    }
    Err("the first server is always the leader".into())
}

fn measure(scenario: &Scenario, servers: &Servers) -> Outcome {
    let is_measuring = AtomicBool::new(false);
    let is_over = AtomicBool::new(false);
    let mut times = Vec::new();
    let (offense, session) = thread::scope(|scope| {
        let bystander = scope.spawn(|| {
            let repeat = |write: &mut dyn FnMut() -> Outcome| {
                while !is_over.load(Ordering::Relaxed) {
                    let counts = is_measuring.load(Ordering::Relaxed);
                    let began = Instant::now();
                    let result = write();
                    times.extend(counts.then(|| began.elapsed()));
                    result?;
                    thread::sleep(INTERVAL);
                }
                Ok(())
            };
            let result = if scenario.follows {
                native::bystander(servers, repeat)
            } else {
                port::bystander(servers, repeat)
            };
            result.map_err(|error| error.to_string())
        });
        let offense = (scenario.offense)(servers, &|| {
            is_measuring.store(true, Ordering::Relaxed);
            thread::sleep(10 * INTERVAL);
        });
        is_over.store(true, Ordering::Relaxed);
        (offense, bystander.join().expect("the bystander does not panic"))
    });
    times.sort_unstable();
    let millis = |share: f64| {
        let time = times.get(((times.len() as f64 * share).ceil() as usize).saturating_sub(1));
        time.map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
    };
    let session = session.map_or_else(|why| format!("lost: {why}"), |()| "kept".to_owned());
    let offense = offense.map_or_else(|why| format!("; the offender: {why}"), |()| String::new());
    println!(
        "{:<16}{:<9}{:>10.0}{:>10.0}{:>10.0}  {session}{offense}",
        scenario.name,
        servers.name(),
        millis(0.99),
        millis(1.0),
        servers.peak_bytes()? / f64::from(1 << 20),
    );
    Ok(())
}

/// The pause between the bystander's writes.
const INTERVAL: Duration = Duration::from_millis(20);
