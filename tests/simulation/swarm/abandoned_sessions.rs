//! A workload of sessions that are abandoned: their keep-alives stop, but they are not closed. Half
//! are abandoned immediately, and half after their first renewal. Each must last as long as
//! promised, and the former not much longer.
//!
//! Sessions that are kept alive rarely exercise the computation of expiry, but these always do.
//! This file only records the deadlines, and `Journal` checks them.

use std::time::Duration;

use crate::{
    client::{Completion, Session},
    sim::Instance,
};

use super::journal::Journal;

/// The sessions that one member abandons.
#[derive(Debug, Default)]
pub(super) struct AbandonedSessions {
    opening: Option<Completion<Session>>,
    /// The sessions that wait for a renewal, each with its first deadline.
    renewing: Vec<(Session, Duration)>,
}

impl AbandonedSessions {
    /// Opens a session, unless one is being opened. The TTL varies, because a longer one
    /// accumulates more clock drift.
    pub(super) fn submit(&mut self, at: &mut Instance<'_>) {
        if self.opening.is_none() {
            let ttl = at.rng.between(TTL_MIN, TTL_MAX);
            self.opening = Some(at.client.open_session(ttl));
        }
    }

    /// Abandons the sessions that are due, and records their promised deadlines.
    pub(super) fn poll(&mut self, journal: &mut Journal, at: &mut Instance<'_>) {
        for (session, first) in std::mem::take(&mut self.renewing) {
            // The session has ended before its renewal, so no promise is left to check.
            if session.over().is_some() {
                continue;
            }
            // The deadline (`until`) moves with the first renewal. Once the run is ending
            // (`journal.over`), the sessions are abandoned without waiting for that.
            if session.until() == first && !journal.over {
                self.renewing.push((session, first));
            } else {
                // Another keep-alive may be in flight, so there is no upper bound to check.
                abandon(session, journal, at);
            }
        }
        let Some(mut opening) = self.opening.take() else {
            return;
        };
        match opening.try_take() {
            None => self.opening = Some(opening),
            Some(Ok(session)) if at.rng.chance(500_000) => {
                let first = session.until();
                self.renewing.push((session, first));
            }
            Some(Ok(session)) => {
                // No keep-alive has been sent, so `Journal` can also check that it expires in time.
                journal.newly_abandoned.push((session.id().lease(), session.ttl()));
                abandon(session, journal, at);
            }
            Some(Err(_)) => {}
        }
    }

    /// Returns whether a request to open a session still has no response.
    pub(super) fn is_waiting(&self) -> bool {
        self.opening.is_some()
    }
}

/// Records the deadline that the session was promised, and stops its keep-alives.
fn abandon(session: Session, journal: &mut Journal, at: &Instance<'_>) {
    journal.abandoned.promised(session.id().lease(), at.node, at.life, session.until());
    session.leave();
}

/// The shortest TTL that the default limits allow.
const TTL_MIN: Duration = Duration::from_secs(2);
const TTL_MAX: Duration = Duration::from_secs(12);
