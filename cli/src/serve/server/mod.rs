//! The server's startup, main loop and shutdown.
//!
//! `examples/zookeeper_server` includes this module, so it uses nothing else of the command line
//! but `console` and `input`.

pub(crate) mod existing;
mod limits;
pub(crate) mod listen;
mod listener;
mod log;
mod member;
mod options;
mod peers;
pub(crate) mod process;
pub(crate) mod store;
#[cfg(feature = "tls")]
mod tls;
pub(crate) mod trust;
pub(crate) mod values;
mod waits;

use std::{
    collections::BTreeMap,
    error::Error,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

pub(crate) use quorate::driver::numbered as ids;
use quorate::{
    NodeId,
    driver::numbered::Controller,
    node::{Status, Waiting},
    zookeeper::{Listener, Monitor, ServerAddress},
};
use slog::Logger;

use crate::console;
use limits::LimitUpdater;
use listen::{listen, look_up};
use member::{Member, Start};
pub(crate) use options::*;
use waits::WaitReporter;

pub(crate) type Failure = Box<dyn Error + Send + Sync>;
/// The addresses in `/zookeeper/config`.
pub(crate) type Recorded = BTreeMap<NodeId, ServerAddress>;
/// The state of a running member.
#[derive(Clone, Copy)]
#[allow(dead_code, reason = "the example observes nothing")]
pub(crate) struct Observation<'a> {
    pub(crate) status: &'a Status,
    pub(crate) recorded: &'a Recorded,
    pub(crate) monitor: &'a Monitor,
}

/// The default name of a cluster of servers.
pub(crate) const CLUSTER: &str = "zookeeper";

/// Serves until `stop` is set, or until the member fails or is removed. Call [`process::prepare`]
/// first.
///
/// `observe` receives the status of the member regularly, and `None` when the member is closed.
pub(crate) fn run(
    options: &Options,
    stop: &AtomicBool,
    observe: &mut dyn FnMut(Option<Observation<'_>>),
) -> Result<(), Failure> {
    let mut server =
        Server { options, stop, observe, logger: log::logger(), recorded: Recorded::new() };
    let mut next = Some(Start::AsConfigured);
    while let Some(start) = next {
        next = server.run_member(start)?;
    }
    Ok(())
}

struct Server<'a> {
    options: &'a Options,
    stop: &'a AtomicBool,
    observe: &'a mut dyn FnMut(Option<Observation<'_>>),
    logger: Logger,
    /// The addresses that a member has last known. The options may lack some of them.
    recorded: Recorded,
}

impl Server<'_> {
    /// Opens the member and serves. Returns the way in which it must be reopened, if it must.
    fn run_member(&mut self, start: Start) -> Result<Option<Start>, Failure> {
        let Self { options, stop, ref logger, .. } = *self;
        let served = options.listener(logger)?;
        let mut member = Member::start(options, start, &self.recorded, logger, stop)?;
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
        process::check_file_limit(served.connections_max);
        let next = self.serve(&mut member, &listener, &mut limits);
        (self.observe)(None);
        self.recorded.extend(listener.servers());
        listener.stop();
        let has_peers = options.data.as_deref().is_some_and(store::was_removed);
        match member.driver.stop() {
            None => Ok(next),
            Some(why)
                if options.rejoins_after(&why)
                    || ids::needs_new_id(&why) && (options.has_other_servers() || has_peers) =>
            {
                Ok(Some(Start::Replacing(why)))
            }
            Some(why) => Err(waits::stopped(&why, options).into()),
        }
    }

    fn serve(
        &mut self,
        member: &mut Member,
        listener: &Listener,
        limits: &mut LimitUpdater<'_>,
    ) -> Option<Start> {
        let client = member.driver.client().clone();
        let mut waits = WaitReporter::new(self.options, member.unimported.take(), client.now());
        let mut membership = Controller::new(client.clone());
        let monitor = listener.monitor();
        let mut pending = None;
        while member.driver.is_running() && !self.stop.load(Ordering::Acquire) {
            thread::park_timeout(INTERVAL);
            let request = pending.get_or_insert_with(|| client.status());
            let Some(response) = request.wait_timeout(INTERVAL) else { continue };
            pending = None;
            let Ok(status) = response else { continue };
            let recorded = listener.servers();
            (self.observe)(Some(Observation {
                status: &status,
                recorded: &recorded,
                monitor: &monitor,
            }));
            waits.report(&status, client.now());
            limits.update(&status);
            let Some(peers) = &mut member.peers else { continue };
            if let Some(Waiting::RestoredPeer(id)) = status.waiting {
                console::log(format_args!(
                    "member {id} has restored or imported the cluster's data: joining it"
                ));
                return Some(Start::Joining);
            }
            if ids::must_join(&status) {
                console::log("the other servers have a cluster already: joining it");
                return Some(Start::Joining);
            }
            listener.set_servers(self.options.published(&status, &recorded));
            let mut known = peers.update(&status, &recorded, client.now());
            known.observers = self.options.observers.iter().flatten().map(|(id, _)| *id).collect();
            if let Some(change) = membership.update(&status, &known) {
                console::log(change);
            }
        }
        None
    }
}

/// Prints the listening addresses in one write, because the reader may close the pipe after a line.
fn announce(listener: &Listener) {
    let serving = listener.local_addrs().iter().map(|address| format!("serving on {address}\n"));
    #[cfg(feature = "tls")]
    let serving = serving
        .chain(listener.secure_addrs().iter().map(|address| format!("serving TLS on {address}\n")));
    console::announce(serving.collect());
}

/// The interval of the main loop.
const INTERVAL: Duration = Duration::from_millis(400);
