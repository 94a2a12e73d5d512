//! An instance of a schedule that `.ci/upgrade.sh` builds twice, from the previous release and
//! from this tree.
//!
//! `upgrade_scheduler ADDRESS PATH` runs an at-most-once schedule that is due each second, and
//! prints each due time in milliseconds. It shuts down when standard input is closed.

use std::{
    io,
    process::ExitCode,
    thread,
    time::{Duration, SystemTime},
};

use quorate::{Client, Error, Service, service::Schedule};

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, path] = &arguments[..] else { return Err(USAGE.into()) };
    let service = Service::with_ttl(Client::connect([address]).start()?, SESSION_TTL);
    let schedule = Schedule::every(Duration::from_secs(1)).at_most_once();
    let job = |due: SystemTime, _| {
        let since_epoch = due.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        println!("{}", since_epoch.as_millis());
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            // A read error counts as the end of the input. If the session cannot be closed, it
            // expires.
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            let _ = service.close().wait();
        });
        match service.schedule_blocking(path, schedule, job) {
            Err(Error::ServiceClosed) => {}
            ended => {
                eprintln!("error: the schedule has ended with {ended:?}");
                // The other thread would keep the process until its input is closed.
                std::process::exit(1);
            }
        }
    });
    Ok(())
}

/// Shorter than the default, so that the test waits less for the takeover from a killed instance.
const SESSION_TTL: Duration = Duration::from_secs(4);
const USAGE: &str = "usage: upgrade_scheduler ADDRESS PATH";
