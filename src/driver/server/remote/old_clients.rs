//! The refusal of clients before the floor (docs/design/remote.md, "Supported releases").
//!
//! A supported client names its release with its receive window, before its first request. Any
//! other client gets a refusal of that request with the remedy, and a state that makes it leave.
//! Admin requests, such as for the status, are answered for any release.

use std::{mem, time::Duration};

use slog::{Logger, warn};

use super::RemoteServer;
use crate::{
    base::release::Release,
    core::{node::Node, remote::ServerPayload, request::SubmitError},
    driver::dispatch::{ids::ConnectionId, routes::Routes},
};

/// The refusals that wait for the next warning. A refused client keeps reconnecting, so a warning
/// for each refusal would flood the log.
#[derive(Debug, Default)]
pub(super) struct RefusalLog {
    count: u64,
    /// The address of the latest of those clients.
    address: String,
    /// The earliest time of the next warning.
    next_warning: Duration,
}

impl RemoteServer {
    /// Stops serving a client that has sent the request `number` without naming its release.
    pub(super) fn refuse_old_client(
        &mut self,
        id: ConnectionId,
        number: u64,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        self.refusal_log.count += 1;
        self.refusal_log.address = mem::take(&mut client.address);

        let why = format!(
            "this client is too old for a member of release {}: upgrade the client to {} or later",
            Release::OWN,
            Release::FLOOR,
        );
        // A client shows the reason in a state only once a call has timed out, but this at once.
        self.send(id, number, ServerPayload::Refused(SubmitError::Refused { why: why.clone() }));
        self.send_refusing_state(id, why, node);
        // The client closes the connection when it gets that state. Until then, it is ignored.
        self.remove_client(id, node, routes);
    }

    /// Logs the refusals since the last warning, if the next one is due.
    pub(in crate::driver::server) fn log_refusals(&mut self, logger: &Logger, now: Duration) {
        let log = &mut self.refusal_log;
        if log.count == 0 || now < log.next_warning {
            return;
        }
        let floor = Release::FLOOR;
        warn!(logger, "refused a client of a release before {floor}: upgrade it to {floor} or \
            later"; "address" => &log.address, "refusals" => log.count);
        log.count = 0;
        log.next_warning = now.saturating_add(WARNING_INTERVAL);
    }
}

/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
