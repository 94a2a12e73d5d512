//! The server's startup, main loop and shutdown.
//!
//! `examples/zookeeper_server` includes this module, so it uses nothing else of the command line.

pub(crate) mod existing;
pub(crate) mod ids;
mod limits;
pub(crate) mod listen;
mod listener;
mod log;
mod member;
mod membership;
mod options;
mod peers;
pub(crate) mod store;
#[cfg(feature = "tls")]
mod tls;
pub(crate) mod trust;
pub(crate) mod values;
mod waits;

use std::{
    error::Error,
    io::{self, Write as _},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::{
    node::{Ended, Status, Waiting},
    zookeeper::Listener,
};

use limits::LimitUpdater;
use listen::{listen, look_up};
use log::Log;
use member::{Member, Start};
use membership::MembershipController;
pub(crate) use options::*;
use waits::WaitReporter;

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// The name of every cluster of servers.
pub(crate) const CLUSTER: &str = "zookeeper";

/// Registers SIGTERM and SIGINT, and returns the flag that they set.
pub(crate) fn stop_flag() -> io::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    Ok(stop)
}

/// Serves until `stop` is set, or until the member fails or is removed.
///
/// `observe` receives the status of the member regularly, and `None` when the member is closed.
pub(crate) fn run(
    options: &Options,
    stop: &AtomicBool,
    observe: &dyn Fn(Option<&Status>),
) -> Result<(), Failure> {
    let server = Server { options, stop, observe, log: Log::new() };
    let mut next = Some(Start::AsConfigured);
    while let Some(start) = next {
        next = server.run_member(start)?;
    }
    Ok(())
}

struct Server<'a> {
    options: &'a Options,
    stop: &'a AtomicBool,
    observe: &'a dyn Fn(Option<&Status>),
    log: Log,
}

impl Server<'_> {
    /// Opens the member and serves. Returns the way in which it must be reopened, if it must.
    fn run_member(&self, start: Start) -> Result<Option<Start>, Failure> {
        let Self { options, stop, log, .. } = self;
        let served = options.listener(&log.logger)?;
        let mut member = Member::start(options, start, &log.logger, stop)?;
        let client = member.driver.client().clone();
        let mut limits = LimitUpdater::new(client.clone(), options);
        limits.wait_for_first_update();
        let spawn = |found: &[_]| Listener::spawn_on(&client, found, served.clone());
        let listener = match (&options.client, &options.secure_client) {
            (Some(plain), Some(secure)) => {
                let both = format!("{} {} or {}", secure.name, secure.value, plain.name);
                listen((&both, &plain.value), stop, look_up, spawn)?
            }
            (Some(plain), None) => listen(plain.parts(), stop, look_up, spawn)?,
            (None, Some(secure)) => listen(secure.parts(), stop, look_up, |_| spawn(&[]))?,
            (None, None) => unreachable!("the listener's options require a port"),
        };
        announce(&listener);
        let next = self.serve(&mut member, &listener, &mut limits);
        (self.observe)(None);
        listener.stop();
        match member.driver.stop() {
            None => Ok(next),
            // A wiped member that joins may notice it first from the leader's commit index.
            Some(why @ (Ended::Wiped { .. } | Ended::Removed { .. } | Ended::Consensus { .. }))
                if options.has_other_servers() =>
            {
                Ok(Some(Start::Replacing(why)))
            }
            Some(why) => Err(waits::stopped(&why, options).into()),
        }
    }

    fn serve(
        &self,
        member: &mut Member,
        listener: &Listener,
        limits: &mut LimitUpdater<'_>,
    ) -> Option<Start> {
        let client = member.driver.client().clone();
        let mut waits = WaitReporter::new(self.options, member.unimported.take(), client.now());
        let mut membership = MembershipController::new(client.clone(), self.options);
        let mut pending = None;
        while member.driver.is_running() && !self.stop.load(Ordering::Acquire) {
            thread::park_timeout(INTERVAL);
            self.log.print();
            let request = pending.get_or_insert_with(|| client.status());
            let Some(response) = request.wait_timeout(INTERVAL) else { continue };
            pending = None;
            let Ok(status) = response else { continue };
            (self.observe)(Some(&status));
            waits.report(&status, client.now());
            limits.update(&status);
            let Some(peers) = &mut member.peers else { continue };
            if let Some(Waiting::RestoredPeer(id)) = status.waiting {
                eprintln!("member {id} has restored or imported the cluster's data: joining it");
                return Some(Start::Joining);
            }
            let recorded = listener.servers();
            listener.set_servers(self.options.published(&status, &recorded));
            let connections = peers.update(&status, &recorded, client.now());
            membership.update(&status, &connections, &recorded);
        }
        None
    }
}

/// Prints the listening addresses in one write, because the reader may close the pipe after a line.
fn announce(listener: &Listener) {
    let serving = listener.local_addrs().iter().map(|it| format!("serving on {it}\n"));
    #[cfg(feature = "tls")]
    let serving =
        serving.chain(listener.secure_addrs().iter().map(|it| format!("serving TLS on {it}\n")));
    let _ = io::stdout().write_all(serving.collect::<String>().as_bytes());
}

/// The interval of the main loop.
const INTERVAL: Duration = Duration::from_millis(400);
