//! Keep-alives that clients asked this member for: numbered, and remembered with when that was.
//!
//! What is acknowledged is a number, and the promise counts from the
//! moment at which that number was first asked for (docs/design/sessions.md, "Keep-alives").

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
    /// Those that are to go to the leader.
    pub(in crate::node) outbox: BTreeMap<(SessionId, Option<LeaseId>), KeepAlive>,
}

/// The keep-alives of one session or lease.
#[derive(Debug)]
struct Renewals {
    epoch: u64,
    ttl_us: u64,
    /// Of the newest one.
    number: u64,
    /// When each one that is not committed was first asked for.
    sent: VecDeque<(u64, Duration)>,
}

impl KeepAlives {
    /// From now on the session's own keep-alives may be asked for, or a lease's.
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

    /// Numbers the next one and sends it; there is nothing to send for what has not begun.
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

    /// The newest of each that are not committed go once more: a new leader has none of them.
    pub(crate) fn ask_again(&mut self, acked: impl Fn(SessionId) -> u64) {
        for (&(session, lease), renewals) in &self.renewals {
            if let Some(&(number, _)) = renewals.sent.back() {
                let (epoch, acked) = (renewals.epoch, acked(session));
                let keep_alive = KeepAlive { session, lease, epoch, number, acked };
                self.outbox.insert((session, lease), keep_alive);
            }
        }
    }

    /// One was committed: when was the newest that it covers first asked for, and what is the time
    /// to live?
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

    /// The leases of a session for which keep-alives were asked here.
    pub(crate) fn leases_of(&self, session: SessionId) -> impl Iterator<Item = LeaseId> + '_ {
        let all = self.renewals.range((session, None)..);
        all.map_while(move |(&(of, lease), _)| (of == session).then_some(lease)).flatten()
    }
}

/// Keep-alives of one session or lease that are not committed.
const SENT_MAX: usize = 32;
