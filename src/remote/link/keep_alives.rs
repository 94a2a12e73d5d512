//! The keep-alives of sessions and of their leases (rules 3 and 4).
//!
//! Invariant: a keep-alive that the handles have requested is sent to each member in turn, until
//! one confirms it. Waiting for the next one instead would use up a third of the TTL. Checked by
//! `check_invariants`.

use std::time::Duration;

use super::{
    Link,
    liveness::{BATCH_WAIT_MAX, Liveness},
};
#[cfg(any(test, feature = "sim"))]
use crate::invariant::ensure;
use crate::{
    id::{LeaseId, SessionId},
    mutant::Mutant,
    remote::{ClientMessage, ClientPayload},
    request::{Endpoint as _, Output, Request, SubmitError, Ticket},
};

/// The renewal state of a session, or of one of its additional leases.
#[derive(Debug)]
pub(super) struct KeptLease {
    ttl: Duration,
    /// The time at which the handles last requested a keep-alive.
    requested_at: Duration,
    /// Whether a keep-alive has yet to be sent to the current member.
    is_due: bool,
    /// The send time of the newest keep-alive.
    sent_at: Duration,
    /// The time since which the current member owes a confirmation.
    waiting_since: Option<Duration>,
    /// The send time of the newest renewal that a member has confirmed.
    confirmed_at: Duration,
    /// The confirmed deadline, while it is kept from the handles.
    withheld: Option<Duration>,
}

/// A keep-alive in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Renewal {
    session: SessionId,
    lease: Option<LeaseId>,
    sent_at: Duration,
}

impl KeptLease {
    pub(super) fn new(ttl: Duration, now: Duration) -> Self {
        Self {
            ttl,
            requested_at: now,
            is_due: false,
            sent_at: now,
            waiting_since: None,
            confirmed_at: now,
            withheld: None,
        }
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn disconnected(&mut self) {
        self.is_due |= self.waiting_since.take().is_some();
    }

    /// Records a renewal by an attach request that was sent at `sent_at`.
    pub(super) fn attached(&mut self, sent_at: Duration, ttl: Duration) {
        // The confirmation of a shorter TTL may have been lost with the last connection.
        self.ttl = self.ttl.min(ttl);
        self.is_due &= self.requested_at > sent_at;
        self.confirmed_at = self.confirmed_at.max(sent_at);
    }

    /// Returns whether the handles still renew the lease. They do not say when they stop.
    fn is_kept(&self, now: Duration) -> bool {
        now.saturating_sub(self.requested_at) < self.ttl
    }

    /// Returns the time for which a member may owe a confirmation, before any slack.
    fn patience(&self) -> Duration {
        (self.ttl / 6).max(RENEWAL_MAX.min(self.ttl / 12 * 5))
    }

    /// Returns the time from which a sign of life earns the member more time for the confirmation
    /// that it owes. That applies only if the TTL is too short for the usual patience.
    fn sign_of_life_due_at(&self) -> Option<Duration> {
        let since = self.waiting_since?;
        if self.patience() >= RENEWAL_MAX {
            return None;
        }
        Some(since + self.patience() / 2)
    }

    /// Returns whether a confirmation is so late that the time to fail over is running out.
    fn is_overdue(&self, now: Duration, slack: Duration, liveness: &Liveness) -> bool {
        let Some(since) = self.waiting_since else { return false };
        let mut patience = self.patience();
        if self.sign_of_life_due_at().is_some_and(|due_at| liveness.received_at >= due_at) {
            // Under load, the queues may take all the time that a renewal has (`QueueTime`). A move
            // would discard a renewal that is on its way, and start over behind the same queues.
            patience = self.ttl / 3 * 2;
        }
        let move_time = liveness.move_time();
        let waited = now.saturating_sub(since);
        // The slack must not use up the lease, if another member can still renew it. Members that
        // are all slow cannot, and a healthy one also takes a batch and a commit.
        let is_unusual = |time: Duration| waited >= BATCH_WAIT_MAX + 2 * time;
        let can_move = move_time.is_some_and(|time| time <= self.ttl / 6 && is_unusual(time))
            && since.saturating_sub(self.confirmed_at) < self.ttl;
        let is_running_out = now.saturating_sub(self.confirmed_at) >= self.ttl / 3 * 2;
        waited >= patience && (waited >= patience + slack || can_move && is_running_out)
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self, is_connected: bool) -> Result<(), String> {
        let is_in_flight = is_connected && self.waiting_since.is_some();
        ensure!(
            self.requested_at <= self.confirmed_at || self.is_due || is_in_flight,
            "the keep-alive from {:?} is not confirmed, due or in flight",
            self.requested_at
        );
        Ok(())
    }
}

impl Link {
    /// Renews a session, and acknowledges its replies up to `acked`.
    pub(super) fn keep_alive(
        &mut self,
        session: SessionId,
        epoch: u64,
        acked: u64,
    ) -> Result<Ticket, SubmitError> {
        if let Some(its) = self.sessions.get_mut(&session) {
            its.acked = acked;
        }
        self.renew(session, epoch, None)
    }

    /// Renews a session or one of its leases, now or as soon as the session is attached.
    pub(super) fn renew(
        &mut self,
        session: SessionId,
        epoch: u64,
        lease: Option<LeaseId>,
    ) -> Result<Ticket, SubmitError> {
        let its = self.sessions.get_mut(&session);
        let its = its.ok_or(SubmitError::NotAttached { session, epoch })?;
        let no_lease = SubmitError::NoLease { session, lease: lease.unwrap_or(session.lease()) };
        let kept = its.leases.get_mut(&lease).ok_or(no_lease)?;
        kept.requested_at = self.now;
        kept.is_due = true;
        self.ttl_min = self.ttl_min.min(kept.ttl);
        Ok(Ticket(self.send_keep_alive(session, lease)))
    }

    /// Sends the keep-alives of a session that could not be sent, or were lost or refused.
    pub(super) fn send_due_keep_alives(&mut self, session: SessionId) {
        let Some(its) = self.sessions.get(&session).filter(|its| its.is_renewed()) else { return };
        let due = its.leases.iter().filter(|(_, kept)| kept.is_due && kept.is_kept(self.now));
        for lease in due.map(|(&lease, _)| lease).collect::<Vec<_>>() {
            self.send_keep_alive(session, lease);
        }
    }

    /// Renews a session and its leases while its close waits behind a backlog, because the handles
    /// have stopped doing so. Once the close has timed out, the session is left to expire.
    pub(super) fn keep_alive_until_close(&mut self, session: SessionId) {
        let Some(its) = self.sessions.get(&session) else { return };
        let close = its.closed_by.and_then(|number| self.pending.get(&number));
        let Some(close) = close.filter(|close| !close.given_up) else { return };
        let due = its.leases.iter().filter(|(_, kept)| {
            kept.is_kept(close.requested_at)
                && self.now.saturating_sub(kept.sent_at) >= kept.ttl / 3
        });
        for lease in due.map(|(&lease, _)| lease).collect::<Vec<_>>() {
            self.send_keep_alive(session, lease);
        }
    }

    /// Sends a keep-alive if its session is attached, and returns its number. The new deadline is
    /// counted from now (rule 4).
    fn send_keep_alive(&mut self, session: SessionId, lease: Option<LeaseId>) -> u64 {
        let number = self.next_number();
        let is_up = self.is_up();
        let its = self.sessions.get_mut(&session).filter(|its| is_up && its.is_attached());
        let Some(its) = its else { return number };
        let Some(kept) = its.leases.get_mut(&lease) else { return number };
        kept.is_due = false;
        kept.sent_at = self.now;
        kept.waiting_since.get_or_insert(self.now);
        let request = match lease {
            Some(lease) => Request::KeepLeaseAlive { session, epoch: its.epoch, lease },
            None => Request::KeepAlive { session, epoch: its.epoch, acked: its.acked },
        };
        self.renewals.insert(number, Renewal { session, lease, sent_at: self.now });
        self.out.push_back(ClientMessage { number, what: ClientPayload::Request(request) });
        number
    }

    /// Asks the member for the short TTL of a session, if it has asked for one.
    pub(super) fn send_short_ttl(&mut self, session: SessionId) {
        let its = self.sessions.get(&session).filter(|its| self.is_up() && its.is_attached());
        let Some(its) = its.filter(|_| self.member_version >= SHORTENING_VERSION) else { return };
        let Some(ttl) = its.short_ttl else { return };
        let what = ClientPayload::Shorten { session, epoch: its.epoch, ttl };
        self.out.push_back(ClientMessage { number: 0, what });
    }

    /// Handles the confirmation of a keep-alive, which names the TTL if that has been lowered.
    pub(super) fn renewed(&mut self, number: u64, short_ttl: Option<Duration>) {
        let Some(Renewal { session, lease, sent_at }) = self.renewals.remove(&number) else {
            return;
        };
        self.liveness.renewed_in(self.now.saturating_sub(sent_at));
        let Some(its) = self.sessions.get_mut(&session) else { return };
        let Some(kept) = its.leases.get_mut(&lease) else { return };
        kept.waiting_since = (kept.sent_at > sent_at).then_some(kept.sent_at);
        kept.confirmed_at = kept.confirmed_at.max(sent_at);
        kept.ttl = kept.ttl.min(short_ttl.unwrap_or(Duration::MAX));
        let ttl = kept.ttl;
        let from = if Mutant::CountsFromAnswer.active() { self.now } else { sent_at };
        self.excuse_probe();
        self.report_renewal(session, lease, self.earliest_end(from, ttl));
    }

    /// Tells the handles of a renewal, once the member has checked the session's claims.
    /// Otherwise the renewal would extend a claim that was removed while the client was away.
    pub(super) fn report_renewal(
        &mut self,
        session: SessionId,
        lease: Option<LeaseId>,
        until: Duration,
    ) {
        let must_wait = self.has_unchecked_claim(session);
        let Some(its) = self.sessions.get_mut(&session) else { return };
        let epoch = its.reported_epoch();
        let Some(kept) = its.leases.get_mut(&lease) else { return };
        kept.withheld = must_wait.then_some(until);
        match lease {
            _ if must_wait => {}
            Some(lease) => self.emit(Output::LeaseRenewed { session, epoch, lease, until }),
            None => self.emit(Output::Renewed { session, epoch, until }),
        }
    }

    /// Reports the renewals that have waited, if all claims of `session` are checked.
    pub(super) fn report_withheld_renewals(&mut self, session: SessionId) {
        if self.has_unchecked_claim(session) {
            return;
        }
        let Some(state) = self.sessions.get(&session) else { return };
        let leases = state.leases.iter();
        let withheld = leases.filter_map(|(lease, kept)| Some((*lease, kept.withheld?)));
        for (lease, until) in withheld.collect::<Vec<_>>() {
            self.report_renewal(session, lease, until);
        }
    }

    /// Handles the refusal of a keep-alive. That is the only notice of a lease that has ended while
    /// the client was not connected.
    pub(super) fn renewal_refused(&mut self, number: u64, error: &SubmitError) {
        let Some(Renewal { session, lease, .. }) = self.renewals.remove(&number) else { return };
        if let Some(lease) = lease.filter(|_| matches!(error, SubmitError::NoLease { .. })) {
            return self.lease_ended(session, lease);
        }
        let kept = self.sessions.get_mut(&session).and_then(|its| its.leases.get_mut(&lease));
        if let Some(kept) = kept {
            kept.is_due = true;
        }
    }

    /// Records a session's lease and its TTL.
    pub(super) fn learn_lease(&mut self, session: SessionId, lease: LeaseId, ttl: Duration) {
        if let Some(its) = self.sessions.get_mut(&session) {
            its.leases.entry(Some(lease)).or_insert(KeptLease::new(ttl, self.now));
        }
    }

    pub(super) fn lease_ended(&mut self, session: SessionId, lease: LeaseId) {
        if let Some(its) = self.sessions.get_mut(&session) {
            its.leases.remove(&Some(lease));
            let epoch = its.reported_epoch();
            self.emit(Output::LeaseEnded { session, epoch, lease });
        }
    }

    /// Returns whether the member has taken too long to confirm a keep-alive, even with `slack`.
    pub(super) fn has_overdue_keep_alive(&self, slack: Duration) -> bool {
        let sessions = self.sessions.values().filter(|its| its.is_renewed());
        let mut leases = sessions.flat_map(|its| its.leases.values());
        leases.any(|kept| kept.is_overdue(self.now, slack, &self.liveness))
    }

    /// Returns whether a short lease needs to know that its member is alive, and does not.
    fn awaits_sign_of_life(&self) -> bool {
        let sessions = self.sessions.values().filter(|session| session.is_renewed());
        let leases = sessions.flat_map(|session| session.leases.values());
        let mut due_times = leases.filter_map(KeptLease::sign_of_life_due_at);
        due_times.any(|due_at| self.liveness.received_at < due_at && due_at <= self.now)
    }

    /// Abandons a member that does not renew sessions or leases, before they expire (rule 3).
    pub(super) fn maintain_leases(&mut self) {
        let now = self.now;
        let leases = self.sessions.values().flat_map(|its| its.leases.values());
        let ttls = leases.filter(|kept| kept.is_kept(now)).map(|kept| kept.ttl);
        self.ttl_min = ttls.min().unwrap_or(Duration::MAX);
        if self.has_overdue_keep_alive(self.liveness.renewal_slack()) {
            self.leave("a keep-alive timed out");
        } else if self.is_up() && !self.liveness.is_pinging() && self.awaits_sign_of_life() {
            self.ping();
        }
        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.send_due_keep_alives(session);
        }
        // Drop old keep-alives whose responses were superseded by later ones.
        let oldest = now.saturating_sub(RENEWALS_KEPT);
        self.renewals.retain(|_, renewal| renewal.sent_at >= oldest);
    }
}

/// The first version of the protocol in which a session can ask for a short TTL.
const SHORTENING_VERSION: u32 = 4;
/// The least timeout of a keep-alive, if the TTL allows it. Members batch keep-alives.
const RENEWAL_MAX: Duration = Duration::from_millis(800);
const RENEWALS_KEPT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attachment_tells_of_a_short_ttl_whose_confirmation_was_lost() {
        let short = Duration::from_millis(500);
        let mut lease = KeptLease::new(4 * short, Duration::ZERO);
        lease.attached(short, short);
        assert_eq!(lease.ttl(), short);
    }
}
