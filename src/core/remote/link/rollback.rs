//! Detection of a cluster that has lost changes which this client has seen (docs/design/remote.md,
//! "A cluster that was rolled back").

use super::{ConnectionState, Link};
use crate::{
    base::id::Zxid,
    core::{
        remote::{ServerMessage, ServerPayload},
        request::Detach,
    },
};

/// The check of a member that is behind the client. It either lags, or its cluster was rolled back.
/// Until a linearizable read has told which, no watch resumes, and the handles' reads and writes
/// are not sent.
#[derive(Debug, Default)]
pub(super) struct RollbackCheck {
    /// The messages that have arrived meanwhile. Sessions are attached at once, because they may be
    /// about to expire, but the handles must not learn of that before the check has passed.
    deferred: Vec<ServerMessage>,
}

impl Link {
    /// Starts the check if the member's `zxid` is older than one that this client has seen. The
    /// *probe* is the linearizable read.
    pub(super) fn check_for_rollback(&mut self, zxid: Zxid) {
        if zxid < self.seen_zxid {
            self.rollback_check = Some(RollbackCheck::default());
            self.probe();
        }
    }

    /// Returns the message, unless it has to wait for the end of the check.
    pub(super) fn defer_during_check(&mut self, message: ServerMessage) -> Option<ServerMessage> {
        let is_probe = matches!(
            self.connection,
            ConnectionState::Up { probe: Some((number, _)), .. } if number == message.number
        );
        // The probe's response ends the check, the member's report of its own state may end the
        // connection, and admin requests do not depend on the client's history.
        let is_exempt = is_probe
            || matches!(message.what, ServerPayload::State(_))
            || self.admin_requests.contains_key(&message.number);
        if is_exempt {
            return Some(message);
        }
        let Some(check) = &mut self.rollback_check else { return Some(message) };
        if check.deferred.len() < DEFERRED_MAX {
            check.deferred.push(message);
        } else {
            // A correct member never sends this much, so the link fails over to another.
            self.leave("it sent an unexpected response");
        }
        None
    }

    /// Ends the check, if there is one, with the zxid of a linearizable read.
    pub(super) fn finish_rollback_check(&mut self, zxid: Zxid) {
        let Some(check) = self.rollback_check.take() else { return };
        // Such a read reflects everything that was committed before it was sent, so a lower zxid
        // proves that changes were lost.
        if zxid < self.seen_zxid {
            self.seen_zxid = zxid;
            self.end_rolled_back();
        }
        // The watches resume first. A deferred attachment releases its session's requests, and
        // those must find the watches catching up, so that their responses do not overtake missed
        // events.
        self.resume_watches();
        for message in check.deferred {
            self.handle_message(message);
        }
        self.send_all();
    }

    /// Ends the watches and sessions, which belong to a history that no longer exists.
    pub(super) fn end_rolled_back(&mut self) {
        // Detach the sessions first. Ending a watch releases the requests that wait for it, and
        // those of a session must not be sent into the new history.
        for session in self.sessions.values_mut() {
            session.disconnected();
        }
        self.end_rolled_back_watches();
        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.end_session(session, Detach::RolledBack);
        }
    }
}

/// The limit of deferred messages. It is far more than the responses to all attach requests and
/// pings, which are sent during the check.
const DEFERRED_MAX: usize = 1 << 18;
