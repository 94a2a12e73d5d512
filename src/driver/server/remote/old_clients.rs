//! The refusal of clients before release 0.9 (docs/design/remote.md, "Supported releases").
//!
//! An old client shows itself by a request before its window or a watch without `in_parts` (up to
//! 0.4), by a watch with `is_claim` (0.5), or by the watch of a follower without `takes_reports`
//! (up to 0.8). Serving one up to 0.5 would let it miss the removal of a claim. A client of 0.6 to
//! 0.8 that starts no follower sends the same requests as one of 0.9, and is served like one. Admin
//! requests, such as for the status, are answered for any release.
//!
//! The member tells the client that its sessions have moved, refuses the request with the remedy,
//! and sends a state that refuses clients. Closing the connection would not be enough: the client
//! would attach its sessions again, and so renew claims that no member tracks. The sessions
//! themselves are left to expire, because the client may not get these messages.

use std::{mem, time::Duration};

use slog::{Logger, warn};

use super::RemoteServer;
use crate::{
    base::release::Release,
    core::{
        node::Node,
        remote::ServerPayload,
        request::{Detach, SubmitError},
    },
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
    /// Stops serving a client whose request `number` shows that its release is too old.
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

        // A client that guards its claims with watches acts as their holder before the member has
        // confirmed those. If it kept its sessions, each reconnect would renew claims that no
        // member tracks. `Moved` makes it give them up, and their znodes stay until they expire.
        let sessions = client.sessions.iter().map(|(&session, attached)| (session, attached.epoch));
        for (session, epoch) in Vec::from_iter(sessions) {
            let cause = Detach::Moved;
            self.send_unsolicited(id, ServerPayload::Detached { session, epoch, cause });
        }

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
