//! A workload of sessions that are abandoned immediately. Each must last as long as promised, and
//! not much longer.
//!
//! Sessions that are kept alive rarely exercise the computation of expiry, but these always do.

use std::time::Duration;

use crate::{
    client::{Completion, Session},
    sim::Instance,
};

use super::records::Records;

/// The sessions that one member abandons.
#[derive(Debug, Default)]
pub(super) struct AbandonedSessions {
    opening: Option<Completion<Session>>,
}

impl AbandonedSessions {
    /// Opens a session. A longer TTL accumulates more clock drift.
    pub(super) fn submit(&mut self, at: &mut Instance<'_>) {
        if self.opening.is_none() {
            let ttl = at.rng.between(TTL_MIN, TTL_MAX);
            self.opening = Some(at.client.open_session(ttl));
        }
    }

    /// Abandons the opened session, and records its promised deadline.
    pub(super) fn poll(&mut self, records: &mut Records, at: &Instance<'_>) {
        let Some(mut opening) = self.opening.take() else {
            return;
        };
        match opening.try_take() {
            None => self.opening = Some(opening),
            Some(Ok(session)) => {
                let (lease, until, ttl) = (session.id().lease(), session.until(), session.ttl());
                session.leave();
                records.abandoned.promised(lease, at.node, at.life, until);
                records.newly_abandoned.push((lease, ttl));
            }
            Some(Err(_)) => {}
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.opening.is_some()
    }
}

const TTL_MIN: Duration = Duration::from_secs(2);
const TTL_MAX: Duration = Duration::from_secs(12);
