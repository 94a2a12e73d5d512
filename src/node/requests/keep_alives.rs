//! Numbering and timing of the keep-alives that clients submit to this member.
//!
//! The log acknowledges a keep-alive by its number. The guaranteed lifetime is measured from the
//! time at which that keep-alive was first submitted (docs/design/sessions.md, "Keep-alives").

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use crate::{
    command::KeepAlive,
    id::{LeaseId, SessionId},
    mutant::Mutant,
};

/// Keep-alives of the sessions that are attached here, and of their leases.
#[derive(Debug, Default)]
pub(crate) struct KeepAlives {
    renewals: BTreeMap<(SessionId, Option<LeaseId>), Renewals>,
    /// The keep-alives to send to the leader.
    pub(in crate::node) outbox: BTreeMap<(SessionId, Option<LeaseId>), KeepAlive>,
}

/// The keep-alives of one session or lease.
#[derive(Debug)]
struct Renewals {
    epoch: u64,
    ttl_us: u64,
    /// The number of the newest keep-alive.
    number: u64,
    /// The number and submission time of each uncommitted keep-alive.
    sent: VecDeque<(u64, Duration)>,
}

impl KeepAlives {
    /// Starts to track the keep-alives of a session, or of one of its leases.
    pub(crate) fn begin(
        &mut self,
        session: SessionId,
        lease: Option<LeaseId>,
        epoch: u64,
        ttl_us: u64,
    ) {
        let renewals = Renewals { epoch, ttl_us, number: 0, sent: VecDeque::new() };
        self.renewals.entry((session, lease)).or_insert(renewals);
    }

    /// Numbers and queues a keep-alive. Does nothing if the session or lease is not tracked.
    pub(crate) fn ask(
        &mut self,
        session: SessionId,
        lease: Option<LeaseId>,
        acked: u64,
        now: Duration,
    ) {
        let Some(renewals) = self.renewals.get_mut(&(session, lease)) else {
            return;
        };
        renewals.number += 1;
        if renewals.sent.len() == SENT_MAX {
            // The oldest is the most conservative, and the newest the most useful: drop the second.
            renewals.sent.remove(1);
        }
        renewals.sent.push_back((renewals.number, now));
        let (epoch, number) = (renewals.epoch, renewals.number);
        let keep_alive = KeepAlive { session, lease, epoch, number, acked };
        self.outbox.insert((session, lease), keep_alive);
    }

    /// Queues the newest uncommitted keep-alive of each session and lease for a new leader.
    pub(crate) fn resend_uncommitted(&mut self, acked: impl Fn(SessionId) -> u64) {
        for (&(session, lease), renewals) in &self.renewals {
            if let Some(&(number, _)) = renewals.sent.back() {
                let (epoch, acked) = (renewals.epoch, acked(session));
                let keep_alive = KeepAlive { session, lease, epoch, number, acked };
                self.outbox.insert((session, lease), keep_alive);
            }
        }
    }

    /// Handles a committed keep-alive. Returns the submission time of the newest keep-alive that it
    /// covers, and the TTL.
    pub(crate) fn committed(&mut self, keep_alive: &KeepAlive) -> Option<(Duration, u64)> {
        let renewals = self.renewals.get_mut(&(keep_alive.session, keep_alive.lease))?;
        if renewals.epoch != keep_alive.epoch {
            return None;
        }
        let mut asked = None;
        while let Some(&(number, at)) = renewals.sent.front() {
            if number > keep_alive.number && !Mutant::NewestAcknowledged.active() {
                break;
            }
            asked = Some(at);
            renewals.sent.pop_front();
        }
        asked.map(|at| (at, renewals.ttl_us))
    }

    pub(crate) fn end_lease(&mut self, session: SessionId, lease: LeaseId) {
        self.renewals.remove(&(session, Some(lease)));
        self.outbox.remove(&(session, Some(lease)));
    }

    pub(crate) fn end_session(&mut self, session: SessionId) {
        let leases: Vec<LeaseId> = self.leases_of(session).collect();
        leases.into_iter().for_each(|lease| self.end_lease(session, lease));
        self.renewals.remove(&(session, None));
        self.outbox.remove(&(session, None));
    }

    /// Returns the tracked leases of a session.
    pub(crate) fn leases_of(&self, session: SessionId) -> impl Iterator<Item = LeaseId> + '_ {
        let all = self.renewals.range((session, None)..);
        all.map_while(move |(&(of, lease), _)| (of == session).then_some(lease)).flatten()
    }
}

/// The maximum number of uncommitted keep-alives tracked per session or lease.
const SENT_MAX: usize = 32;
