//! The server's startup, main loop and shutdown.

#[path = "../../shared/options.rs"]
mod arguments;
mod limits;
mod listen;
mod log;
mod options;
mod peers;
mod restore;
mod trust;
mod values;
#[path = "../../member/wait_reporter.rs"]
mod waits;

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::zookeeper::Listener;

use listen::{listen, look_up};
use options::{Options, Start};
use restore::{Next, Rebuilder};

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// Returns the usage text, which lists all options.
pub(crate) fn usage() -> String {
    [options::USAGE, trust::USAGE].concat()
}

/// Serves until SIGTERM or SIGINT, or until the member fails or is removed.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    let options = Options::of(arguments)?;
    if run_node(&options, Start::AsConfigured, &stop)? == Next::Join {
        eprintln!("another server has restored the cluster from a backup: joining it");
        run_node(&options, Start::Joining, &stop)?;
    }
    Ok(())
}

/// Serves until `stop` is set, or until the member stops or must be reopened.
fn run_node(options: &Options<'_>, start: Start, stop: &AtomicBool) -> Result<Next, Failure> {
    let (client, served) = (options.address("--client")?, options.listener()?);
    let (driver, mut peers) = options.start(start, stop)?;
    let serve = |found: &[_]| Listener::spawn_on(driver.client(), found, served.clone());
    let listener = listen(("--client", client), stop, look_up, serve)?;
    let serving = listener.local_addrs().iter().map(|it| format!("serving on {it}\n"));
    #[cfg(feature = "tls")]
    let serving =
        serving.chain(listener.secure_addrs().iter().map(|it| format!("serving TLS on {it}\n")));
    // Print all lines in one write, because the reader may close the pipe after the first.
    print!("{}", serving.collect::<String>());
    let mut waits = waits::WaitReporter::new(driver.client().clone());
    let mut rebuilder = Rebuilder::new(driver.client().clone());
    let mut next = Next::Continue;
    while next == Next::Continue && driver.is_running() && !stop.load(Ordering::Acquire) {
        thread::park_timeout(Duration::from_millis(250));
        waits.poll();
        options.log.print();
        if let Some(peers) = &mut peers {
            peers.follow(&listener.servers(), driver.client().now());
            next = rebuilder.poll();
        }
    }
    listener.stop();
    match driver.stop() {
        Some(why) => Err(format!("the member has stopped: {why}").into()),
        None => Ok(next),
    }
}
