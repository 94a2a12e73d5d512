//! The keep-alives of sessions and of their leases (docs/design/remote.md, "Rules", rules 3 and 4).
//!
//! The member's response to a keep-alive is its *confirmation*, which the link reports to the
//! handles as a *renewal* with a new deadline.
//!
//! Invariant: a keep-alive that the handles have requested is sent to each member in turn, until
//! one confirms it. Waiting for the handles' next keep-alive instead would use up a third of the
//! TTL. Checked by `check_invariants`.
//!
//! A healthy cluster under load can exceed the timeout of a short session, so the link pings its
//! member halfway through that timeout. A member that answers the ping has until the end of the
//! lease to answer the keep-alive. A failover would not help, because a new keep-alive would have
//! to wait behind the same load again.

use std::time::Duration;

use super::{
    Link,
    liveness::{BATCH_WAIT_MAX, Liveness},
};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::ensure;
use crate::{
    base::{
        id::{LeaseId, SessionId},
        mutant::Mutant,
    },
    core::{
        remote::{ClientMessage, ClientPayload},
        request::{Output, Request, SessionEndpoint as _, SubmitError, Ticket},
    },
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
    /// The confirmed deadline, while the handles are not told of it because the new member has yet
    /// to check that a claim of the session still exists.
    withheld: Option<Duration>,
}

/// A keep-alive in flight, which becomes a renewal when the member confirms it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Renewal {
    session: SessionId,
    /// The additional lease that is renewed, or `None` for the session itself.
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

    /// Makes an unconfirmed keep-alive due again, for the next member.
    pub(super) fn disconnected(&mut self) {
        if self.waiting_since.take().is_some() {
            self.is_due = true;
        }
    }

    /// Records a renewal by an attach request that was sent at `sent_at`.
    pub(super) fn attached(&mut self, sent_at: Duration, ttl: Duration) {
        // A TTL can only fall. The member may have lowered it in a confirmation that was lost with
        // the last connection.
        self.ttl = self.ttl.min(ttl);
        // The attach request has served as the keep-alives that were requested before it.
        if self.requested_at <= sent_at {
            self.is_due = false;
        }
        self.confirmed_at = self.confirmed_at.max(sent_at);
    }

    /// Returns whether the handles still renew the lease. They do not announce that they stop, so a
    /// whole TTL without a request counts as that.
    fn is_still_renewed(&self, now: Duration) -> bool {
        now.saturating_sub(self.requested_at) < self.ttl
    }

    /// Returns the time that a member gets to confirm a keep-alive, before any slack.
    ///
    /// A keep-alive is sent after a third of the TTL, so a wait of a sixth leaves half of the TTL
    /// for a failover. A short TTL needs a larger share, because the leader holds keep-alives back
    /// to commit them in batches. That share is at most five twelfths, which still leaves a quarter
    /// of the TTL.
    fn timeout(&self) -> Duration {
        (self.ttl / 6).max(RENEWAL_TIMEOUT_MIN.min(self.ttl / 12 * 5))
    }

    /// Returns the time from which any data from the member extends the timeout of the
    /// confirmation. Returns `None` unless a confirmation is awaited, and the TTL is too short for
    /// the usual timeout (docs/design/remote.md, "Choosing a member").
    fn sign_of_life_due_at(&self) -> Option<Duration> {
        let since = self.waiting_since?;
        if self.timeout() >= RENEWAL_TIMEOUT_MIN {
            return None;
        }
        Some(since + self.timeout() / 2)
    }

    /// Returns whether a confirmation is so late that the time to fail over is running out.
    fn is_overdue(&self, now: Duration, slack: Duration, liveness: &Liveness) -> bool {
        let Some(since) = self.waiting_since else { return false };
        let mut timeout = self.timeout();
        if self.sign_of_life_due_at().is_some_and(|due_at| liveness.received_at >= due_at) {
            // Under load, a keep-alive and its confirmation wait behind other data, which may take
            // all the time that a short lease has. A move would discard a renewal that is on its
            // way, and start over behind the same queues. The member is alive, so it gets the
            // remaining two thirds of the lease.
            timeout = self.ttl / 3 * 2;
        }
        let waited = now.saturating_sub(since);
        if waited < timeout {
            return false;
        }
        if waited >= timeout + slack {
            return true;
        }

        // From here on, the wait is within the slack. The link leaves nevertheless if the lease is
        // running out, and another member can still renew it. `move_time` is the least time to dial
        // that member and attach the session.
        let Some(move_time) = liveness.move_time() else { return false };
        // If all members are slow, a move takes too long to help. A healthy member also needs time
        // for a batch and a commit, so only a longer wait counts against it. `move_time` includes
        // the fastest measured commit, and twice that time is allowed for the commit here.
        let would_move_help = move_time <= self.ttl / 6 && waited >= BATCH_WAIT_MAX + 2 * move_time;
        // A move cannot save a lease that had already run out.
        let was_valid_when_sent = since.saturating_sub(self.confirmed_at) < self.ttl;
        let is_running_out = now.saturating_sub(self.confirmed_at) >= self.ttl / 3 * 2;
        would_move_help && was_valid_when_sent && is_running_out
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
    /// Renews a session, and acknowledges its replies up to the sequence number `acked`. The
    /// cluster retains a reply until then, in case the write is repeated.
    pub(super) fn keep_alive(
        &mut self,
        session: SessionId,
        epoch: u64,
        acked: u64,
    ) -> Result<Ticket, SubmitError> {
        if let Some(state) = self.sessions.get_mut(&session) {
            state.acked = acked;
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
        let Some(state) = self.sessions.get_mut(&session) else {
            return Err(SubmitError::NotAttached { session, epoch });
        };
        // The session's own lease always exists, so this concerns an additional one.
        let Some(kept) = state.leases.get_mut(&lease) else {
            return Err(SubmitError::NoLease { session, lease: lease.unwrap_or(session.lease()) });
        };

        kept.requested_at = self.now;
        kept.is_due = true;
        self.ttl_min = self.ttl_min.min(kept.ttl);
        Ok(Ticket(self.send_keep_alive(session, lease)))
    }

    /// Sends the keep-alives of a session that could not be sent, or were lost or refused.
    pub(super) fn send_due_keep_alives(&mut self, session: SessionId) {
        let Some(state) = self.sessions.get(&session) else { return };
        if !state.expects_renewals() {
            return;
        }
        let due =
            state.leases.iter().filter(|(_, kept)| kept.is_due && kept.is_still_renewed(self.now));
        for lease in due.map(|(&lease, _)| lease).collect::<Vec<_>>() {
            self.send_keep_alive(session, lease);
        }
    }

    /// Renews a session and its leases while its close waits behind the session's earlier requests,
    /// because the handles stop their keep-alives when they close it. Once the close has timed out,
    /// the session is left to expire.
    pub(super) fn keep_alive_until_close(&mut self, session: SessionId) {
        let Some(state) = self.sessions.get(&session) else { return };
        let Some(close) = state.close_request.and_then(|number| self.pending.get(&number)) else {
            return;
        };
        if close.timeout_reported {
            return;
        }
        let due = state.leases.iter().filter(|(_, kept)| {
            // A lease that the handles had given up before the close is not revived.
            kept.is_still_renewed(close.requested_at)
                && self.now.saturating_sub(kept.sent_at) >= kept.ttl / 3
        });
        for lease in due.map(|(&lease, _)| lease).collect::<Vec<_>>() {
            self.send_keep_alive(session, lease);
        }
    }

    /// Sends a keep-alive if its session is attached, and returns its number. The new deadline is
    /// counted from now (rule 4). If the keep-alive cannot be sent, it stays due, and the number
    /// only serves as the caller's ticket.
    fn send_keep_alive(&mut self, session: SessionId, lease: Option<LeaseId>) -> u64 {
        let number = self.next_number();
        let is_up = self.is_up();
        let Some(state) = self.sessions.get_mut(&session) else { return number };
        if !is_up || !state.is_attached() {
            return number;
        }
        let Some(kept) = state.leases.get_mut(&lease) else { return number };

        kept.is_due = false;
        kept.sent_at = self.now;
        kept.waiting_since.get_or_insert(self.now);
        let request = match lease {
            Some(lease) => Request::KeepLeaseAlive { session, epoch: state.epoch, lease },
            None => Request::KeepAlive { session, epoch: state.epoch, acked: state.acked },
        };
        self.renewals.insert(number, Renewal { session, lease, sent_at: self.now });
        self.outbox.push_back(ClientMessage { number, what: ClientPayload::Request(request) });
        number
    }

    /// Asks the member to lower the TTL of a session below the cluster's minimum, if the handles
    /// have requested that. The message has the number 0, because it has no response.
    pub(super) fn send_short_ttl(&mut self, session: SessionId) {
        let Some(state) = self.sessions.get(&session) else { return };
        if !self.is_up() || !state.is_attached() {
            return;
        }
        let Some(ttl) = state.short_ttl else { return };
        let what = ClientPayload::Shorten { session, epoch: state.epoch, ttl };
        self.outbox.push_back(ClientMessage::unnumbered(what));
    }

    /// Handles the confirmation of a keep-alive, which names the TTL if that has been lowered.
    pub(super) fn handle_renewal(&mut self, number: u64, short_ttl: Option<Duration>) {
        let Some(Renewal { session, lease, sent_at }) = self.renewals.remove(&number) else {
            return;
        };
        self.liveness.renewed_in(self.now.saturating_sub(sent_at));
        let Some(state) = self.sessions.get_mut(&session) else { return };
        let Some(kept) = state.leases.get_mut(&lease) else { return };

        // The member still owes a confirmation if a newer keep-alive is in flight.
        kept.waiting_since = if kept.sent_at > sent_at { Some(kept.sent_at) } else { None };
        kept.confirmed_at = kept.confirmed_at.max(sent_at);
        if let Some(short_ttl) = short_ttl {
            kept.ttl = kept.ttl.min(short_ttl);
        }

        let ttl = kept.ttl;
        // Rule 4: the member may have started the TTL at any time after the keep-alive was sent.
        // `earliest_end` also shortens the TTL, because the leader's clock may run faster.
        let from = if Mutant::CountsFromAnswer.active() { self.now } else { sent_at };
        // A confirmation shows that the member has a quorum, which is also what a probe tests.
        self.restart_probe_timeout();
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
        let Some(state) = self.sessions.get_mut(&session) else { return };
        // The handles know the session under one epoch, which a failover does not change.
        let epoch = state.reported_epoch();
        let Some(kept) = state.leases.get_mut(&lease) else { return };
        if must_wait {
            kept.withheld = Some(until);
            return;
        }

        kept.withheld = None;
        match lease {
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

    /// Handles the refusal of a keep-alive. That is the only way to learn of an additional lease
    /// that has ended while the client was not connected.
    pub(super) fn renewal_refused(&mut self, number: u64, error: &SubmitError) {
        let Some(Renewal { session, lease, .. }) = self.renewals.remove(&number) else { return };
        if let (Some(lease), SubmitError::NoLease { .. }) = (lease, error) {
            return self.lease_ended(session, lease);
        }
        // Any other refusal may pass, so the next tick sends the keep-alive again.
        let kept = self.sessions.get_mut(&session).and_then(|state| state.leases.get_mut(&lease));
        if let Some(kept) = kept {
            kept.is_due = true;
        }
    }

    /// Records an additional lease of a session and its TTL, so that it can be renewed.
    pub(super) fn learn_lease(&mut self, session: SessionId, lease: LeaseId, ttl: Duration) {
        if let Some(state) = self.sessions.get_mut(&session) {
            state.leases.entry(Some(lease)).or_insert(KeptLease::new(ttl, self.now));
        }
    }

    /// Forgets an additional lease that has ended, and tells the handles.
    pub(super) fn lease_ended(&mut self, session: SessionId, lease: LeaseId) {
        if let Some(state) = self.sessions.get_mut(&session) {
            state.leases.remove(&Some(lease));
            let epoch = state.reported_epoch();
            self.emit(Output::LeaseEnded { session, epoch, lease });
        }
    }

    /// Returns whether the member has taken too long to confirm a keep-alive, even with `slack`. It
    /// owes confirmations only to sessions that are attached and are not being closed.
    pub(crate) fn has_overdue_keep_alive(&self, slack: Duration) -> bool {
        let sessions = self.sessions.values().filter(|state| state.expects_renewals());
        let mut leases = sessions.flat_map(|state| state.leases.values());
        leases.any(|kept| kept.is_overdue(self.now, slack, &self.liveness))
    }

    /// Returns whether a short lease is halfway through its timeout, and nothing has arrived from
    /// the member since then.
    fn awaits_sign_of_life(&self) -> bool {
        let sessions = self.sessions.values().filter(|session| session.expects_renewals());
        let leases = sessions.flat_map(|session| session.leases.values());
        let mut due_times = leases.filter_map(KeptLease::sign_of_life_due_at);
        due_times.any(|due_at| self.liveness.received_at < due_at && due_at <= self.now)
    }

    /// Abandons a member that does not renew sessions or leases, before they expire (rule 3).
    pub(super) fn maintain_leases(&mut self) {
        let now = self.now;
        // The link's ticks, windows and delays are scaled to the shortest TTL that is in use.
        let leases = self.sessions.values().flat_map(|state| state.leases.values());
        let ttls = leases.filter(|kept| kept.is_still_renewed(now)).map(|kept| kept.ttl);
        self.ttl_min = ttls.min().unwrap_or(Duration::MAX);

        if self.has_overdue_keep_alive(self.liveness.renewal_slack()) {
            self.leave("a keep-alive timed out");
        } else if self.is_up() && !self.liveness.is_pinging() && self.awaits_sign_of_life() {
            // The response to a ping shows that the member is alive, which extends the timeout.
            self.ping();
        }

        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.send_due_keep_alives(session);
        }
        // Old keep-alives are forgotten. A member confirms only the newest of several, so the
        // others are never answered.
        let oldest = now.saturating_sub(RENEWALS_KEPT);
        self.renewals.retain(|_, renewal| renewal.sent_at >= oldest);
    }
}

/// The least timeout of a keep-alive, if the TTL allows it. It exceeds the wait for the leader's
/// next batch of renewals.
const RENEWAL_TIMEOUT_MIN: Duration = Duration::from_millis(800);
/// The time after which an unconfirmed keep-alive is forgotten, so that unanswered ones do not
/// accumulate. A confirmation that arrives even later is ignored.
const RENEWALS_KEPT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attachment_tells_of_a_short_ttl_whose_confirmation_was_lost() {
        let short = Duration::from_millis(500);
        let mut lease = KeptLease::new(4 * short, Duration::ZERO);
        // The arguments are the send time of the attach request, and the TTL in its response.
        lease.attached(short, short);
        assert_eq!(lease.ttl(), short);
    }
}
