//! The checks of a link's invariants, which the simulator runs after every turn.

use super::{ConnectionState, Link};
use crate::invariant::{SCAN_MAX, check_total, ensure};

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

    pub(in crate::remote) fn is_connected(&self) -> bool {
        self.connection != ConnectionState::Down
    }

    /// Returns whether the connected member has yet to report its state.
    pub(in crate::remote) fn awaits_state(&self) -> bool {
        matches!(self.connection, ConnectionState::New { .. })
    }

    /// Checks that each unanswered request either waits for its response, or has one queued.
    fn check_responses(&self) -> Result<(), String> {
        if self.pending.len() > SCAN_MAX || self.link_events.len() > SCAN_MAX {
            return Ok(());
        }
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

    /// Checks that `awaited` has exactly those writes of sessions whose callers still wait.
    fn check_session_writes(&self) -> Result<(), String> {
        let mut count = 0;
        for (number, pending) in self.pending.iter().take(SCAN_MAX) {
            let Some((session, seq)) = pending.what.sequence() else { continue };
            let has_session = self.sessions.contains_key(&session);
            ensure!(has_session, "request {number} has outlived session {session}");
            if !pending.timeout_reported {
                let is_awaited = self.awaited.contains(&(session, *number));
                ensure!(is_awaited, "write {seq} of session {session} is pending, but not awaited");
                count += 1;
            }
        }
        let awaited = self.awaited.len();
        let is_complete = self.pending.len() <= SCAN_MAX;
        ensure!(!is_complete || count == awaited, "{awaited} writes are awaited, not {count}");
        Ok(())
    }
}
