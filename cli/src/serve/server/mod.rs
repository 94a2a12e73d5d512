//! The server's startup, main loop and shutdown.
//!
//! A server may run several members in turn. The [`Supervisor`] decides that, and this module
//! carries it out (docs/design/identity.md, "Servers that lose their store").

pub(crate) mod existing;
pub(crate) mod exposure;
mod founding;
mod limits;
pub(crate) mod listen;
mod listener;
mod log;
mod member;
mod options;
pub(crate) mod process;
pub(crate) mod store;
#[cfg(feature = "tls")]
mod tls;
mod transport;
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

pub(crate) use quorate::internal::numbered;
use quorate::{
    NodeId,
    internal::{
        numbered::{Action, Controller, Supervisor},
        zookeeper::Monitor,
    },
    status::Status,
    zookeeper::{Listener, ServerAddress},
};
use slog::Logger;

use crate::console;
use limits::LimitUpdater;
use listen::{listen, look_up};
use member::Member;
pub(crate) use options::*;
use waits::WaitReporter;

pub(crate) type Failure = Box<dyn Error + Send + Sync>;
/// The addresses of each member, as the znode `/zookeeper/config` records them.
pub(crate) type RecordedAddresses = BTreeMap<NodeId, ServerAddress>;
/// The state of a running member.
#[derive(Clone, Copy)]
pub(crate) struct Observation<'a> {
    pub(crate) status: &'a Status,
    pub(crate) recorded: &'a RecordedAddresses,
    /// The handle to the figures and the readiness of the port for ZooKeeper clients.
    pub(crate) monitor: &'a Monitor,
}

/// The default name of a cluster of servers.
pub(crate) const CLUSTER: &str = "zookeeper";

/// Serves until `stop` is set, or until a member has failed or was removed and the supervisor lets
/// no other follow it. Call [`process::prepare`] first.
///
/// `observe` receives the status of the member regularly, and `None` when the member is closed.
pub(crate) fn run(
    options: &Options,
    stop: &AtomicBool,
    observe: &mut dyn FnMut(Option<Observation<'_>>),
) -> Result<(), Failure> {
    // The TCP transport addresses peers by member id, so the supervisor says which ids to dial.
    let supervisor = Supervisor::by_member_id(options.ensemble()?);
    let mut server = Server { options, stop, observe, logger: log::logger(), supervisor };
    while server.run_member()? {}
    Ok(())
}

struct Server<'a> {
    options: &'a Options,
    stop: &'a AtomicBool,
    observe: &'a mut dyn FnMut(Option<Observation<'_>>),
    logger: Logger,
    supervisor: Supervisor,
}

impl Server<'_> {
    /// Opens a member and serves. Returns whether another member follows it.
    fn run_member(&mut self) -> Result<bool, Failure> {
        let Self { options, stop, ref logger, .. } = *self;
        let listener_options = options.listener(logger)?;
        let mut member = Member::start(options, &mut self.supervisor, logger, stop)?;
        let is_moved = store::watch_for_move(options.data()?)?;
        let client = member.driver.client().clone();
        let mut limits = LimitUpdater::new(client.clone(), options);
        // A raised limit on the size of znodes should already apply to the first clients.
        limits.wait_for_first_update();
        // `found` has the resolved addresses of the plaintext port. The listener binds those, and
        // the TLS port that its options name.
        let spawn = |found: &[_]| {
            Listener::spawn_on(&client, found, listener_options.clone()).map_err(listener::explain)
        };
        let listener = match (&options.client, &options.secure_client) {
            (Some(plain), Some(secure)) => {
                // A failure to bind may concern either port, so the error names both.
                let both = format!("{} {} or {}", secure.name, secure.value, plain.name);
                listen((&both, &plain.value), stop, look_up, spawn)?
            }
            (Some(plain), None) => listen(plain.parts(), stop, look_up, spawn)?,
            (None, Some(secure)) => listen(secure.parts(), stop, look_up, |_| spawn(&[]))?,
            (None, None) => unreachable!("the listener's options require a port"),
        };
        announce(&listener);
        process::check_file_limit(listener_options.connections_max);
        let must_reopen = self.serve(&mut member, &listener, &mut limits, is_moved);
        (self.observe)(None);
        listener.stop();
        // `stop` returns a reason only if the member has ended by itself. The supervisor then fails
        // unless another member may follow.
        let Some(ended) = member.driver.stop() else { return Ok(must_reopen) };
        self.supervisor.member_ended(ended).map_err(|stop| waits::stopped(&stop, options))?;
        Ok(true)
    }

    /// Serves until the member or the process stops. Returns `true` if the supervisor has asked to
    /// reopen the store instead.
    fn serve(
        &mut self,
        member: &mut Member,
        listener: &Listener,
        limits: &mut LimitUpdater<'_>,
        is_moved: impl Fn() -> bool,
    ) -> bool {
        let client = member.driver.client().clone();
        // `unimported` is set if the member waits because a bootstrap would hide ZooKeeper's data.
        let mut waits = WaitReporter::new(self.options, member.unimported.take(), client.now());
        // This runs the supervisor's membership changes, one at a time.
        let mut membership = Controller::new(client.clone());
        let monitor = quorate::internal::zookeeper::monitor(listener);
        // The request for a status is kept across turns, so that a member that hangs gets only one,
        // and the loop still notices `stop`.
        let mut pending = None;
        let mut requests = founding::requests(self.options);
        let mut has_request_failed = false;
        while member.driver.is_running() && !self.stop.load(Ordering::Acquire) {
            thread::park_timeout(INTERVAL);
            let request = pending.get_or_insert_with(|| client.status());
            let Some(response) = request.wait_timeout(INTERVAL) else { continue };
            pending = None;
            let Ok(status) = response else { continue };
            // The member is about to stop. Until then, it must not take a request from a directory
            // that has replaced its own, or reopen the store there.
            if is_moved() {
                continue;
            }
            let recorded = listener.servers();
            (self.observe)(Some(Observation {
                status: &status,
                recorded: &recorded,
                monitor: &monitor,
            }));
            if let Err(error) = requests.iter_mut().try_for_each(|dir| dir.pass_to(&member.driver))
            {
                if !std::mem::replace(&mut has_request_failed, true) {
                    console::log(format_args!(
                        "warning: cannot take the file `initialize`: {error}"
                    ));
                }
            }
            waits.report(&status, client.now());
            limits.update(&status);
            // A server without a peer address has no membership to manage.
            let Some(tcp) = &member.transport else { continue };
            // This updates the addresses in `/zookeeper/config`.
            listener.set_servers(self.options.published(&status, &recorded));
            let connections = transport::connections(tcp);
            let addresses = recorded.into_iter().map(|(id, server)| (id, server.peer)).collect();
            let mut change = None;
            for action in self.supervisor.observe(&status, &connections, &addresses, client.now()) {
                match action {
                    Action::Reopen(reason) => {
                        console::log(reason);
                        return true;
                    }
                    Action::Change(next) => change = Some(next),
                    Action::Dial(..) | Action::Disconnect(_) => transport::carry_out(tcp, &action),
                }
            }
            // This starts `change` unless another is in flight, and returns one that has just
            // succeeded.
            if let Some(completed) = membership.carry_out(change) {
                console::log(completed);
            }
        }
        false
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
