//! The checks of a link's invariants, which the simulator runs after every turn.
//!
//! The checks visit at most [`SCAN_MAX`] entries of a collection, so that a long backlog does not
//! make a simulation quadratic. A comparison of totals is skipped for a larger collection.

use super::{ConnectionState, Link};
use crate::base::invariant::{SCAN_MAX, check_total, ensure};

impl Link {
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        self.check_responses()?;
        self.check_session_writes()?;
        let sizes = self.pending.values().map(|pending| pending.bytes);
        check_total("the size of the pending requests", self.pending_bytes, sizes)?;
        for (session, state) in self.sessions.iter().take(SCAN_MAX) {
            for (lease, kept) in state.leases.iter().take(SCAN_MAX) {
                kept.check_invariants(self.is_connected())
                    .map_err(|why| format!("session {session}, lease {lease:?}: {why}"))?;
            }
        }
        Ok(())
    }

    /// Returns whether the link has a connection, even one that it is about to leave.
    pub(in crate::core::remote) fn is_connected(&self) -> bool {
        self.connection != ConnectionState::Down
    }

    /// Returns whether the connected member has yet to report its state.
    pub(in crate::core::remote) fn awaits_state(&self) -> bool {
        matches!(self.connection, ConnectionState::New { .. })
    }

    /// Checks that `unanswered` counts the requests that wait for a member's response, and those
    /// whose response is queued for the host.
    fn check_responses(&self) -> Result<(), String> {
        if self.pending.len() > SCAN_MAX || self.link_events.len() > SCAN_MAX {
            return Ok(());
        }
        // A write that has timed out stays pending, but its caller has had a response.
        let waiting = self.pending.values().filter(|pending| !pending.timeout_reported).count()
            + self.admin_requests.len();
        let queued = self.link_events.iter().filter(|event| event.is_response()).count();
        ensure!(
            self.unanswered == waiting + queued,
            "{} requests are unanswered, but {waiting} wait and {queued} responses are queued",
            self.unanswered
        );
        Ok(())
    }

    /// Checks that `awaited_writes` has exactly those writes of sessions whose callers still wait.
    fn check_session_writes(&self) -> Result<(), String> {
        let mut count = 0;
        for (number, pending) in self.pending.iter().take(SCAN_MAX) {
            let Some((session, seq)) = pending.operation.sequence() else { continue };
            let has_session = self.sessions.contains_key(&session);
            ensure!(has_session, "request {number} has outlived session {session}");
            if !pending.timeout_reported {
                let is_awaited = self.awaited_writes.contains(&(session, *number));
                ensure!(is_awaited, "write {seq} of session {session} is pending, but not awaited");
                count += 1;
            }
        }
        let awaited = self.awaited_writes.len();
        let has_seen_all = self.pending.len() <= SCAN_MAX;
        ensure!(!has_seen_all || count == awaited, "{awaited} writes are awaited, not {count}");
        Ok(())
    }
}
