//! Sessions that are attached to the current member again on each new connection.

use std::time::Duration;

use super::Link;
use crate::{
    id::{LeaseId, Secret, SessionId},
    mutant::Mutant,
    op::{Identities, OpError},
    remote::{ClientMessage, ClientPayload},
    request::{
        Attachment, Detach, Endpoint as _, Output, Request, RequestError, SubmitError, Ticket,
        WatchEnd, WatchId,
    },
};

/// A session of this client.
#[derive(Debug)]
pub(super) struct LinkSession {
    pub(super) secret: Secret,
    /// The epoch of the last confirmed attachment.
    pub(super) epoch: u64,
    ttl: Duration,
    /// Whether the session is attached to the current member.
    attached: bool,
    /// The send time of the last acknowledged keep-alive or attach request.
    answered: Duration,
    /// The number of the pending close request.
    pub(super) closed_by: Option<u64>,
    /// The TTLs of the session's leases.
    leases: Vec<(LeaseId, Duration)>,
}

/// An open or attach request in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// `None` for an open request.
    session: Option<SessionId>,
    secret: Secret,
    requested_at: Duration,
}

/// A keep-alive in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Renewal {
    session: SessionId,
    lease: Option<LeaseId>,
    sent: Duration,
}

impl LinkSession {
    pub(super) fn is_attached(&self) -> bool {
        self.attached
    }

    /// Returns the epoch that the handles see. It is the last that this link can use, so the next
    /// holder's attachment supersedes all of this link's.
    fn reported_epoch(&self) -> u64 {
        self.epoch | ((1 << HOLDER_SHIFT) - 1)
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn disconnected(&mut self) {
        self.attached = false;
    }

    /// Returns how long keep-alives may go unanswered while leaving time to fail over (rule 3).
    fn silence_max(&self) -> Duration {
        (self.ttl / 2).max((self.ttl / 3 + RENEWAL_MAX).min(self.ttl * 3 / 4))
    }
}

impl Link {
    pub(super) fn generate_secret(&mut self) -> Option<Secret> {
        (self.draw)().map(Secret::from_bytes)
    }

    pub(super) fn begin_opening(&mut self, number: u64, secret: Secret) {
        self.attempts.insert(number, Attempt { session: None, secret, requested_at: self.now });
    }

    pub(super) fn check_attached(&self, session: SessionId, epoch: u64) -> Result<(), SubmitError> {
        match self.sessions.contains_key(&session) {
            true => Ok(()),
            false => Err(SubmitError::NotAttached { session, epoch }),
        }
    }

    /// Attaches a session to the new member.
    pub(super) fn attach_again(&mut self, session: SessionId) {
        let Some(its) = self.sessions.get(&session) else { return };
        let (secret, epoch) = (its.secret, its.epoch);
        let next = self.tried.get(&session).map_or(epoch, |tried| epoch.max(*tried)) + 1;
        if holder(next) != holder(epoch) {
            return self.session_over(session, Detach::Moved);
        }
        let rival = u64::from(Mutant::TakenBack.active()) << 40;
        let number = self.next_number();
        self.attach(number, session, secret, next + rival);
    }

    /// Takes over a session from another holder, whose attachments all precede `epoch`.
    pub(super) fn take_up(&mut self, number: u64, session: SessionId, secret: Secret, epoch: u64) {
        let next = match self.tried.get(&session) {
            Some(tried) => tried + 1,
            None => {
                // Another client may be taking it over concurrently.
                let drawn =
                    (self.draw)().map_or(0, |it| u32::from_be_bytes([0, it[0], it[1], it[2]]));
                (holder(epoch) + 1 + u64::from(drawn)) << HOLDER_SHIFT
            }
        };
        self.attach(number, session, secret, next);
    }

    fn attach(&mut self, number: u64, session: SessionId, secret: Secret, epoch: u64) {
        self.tried.insert(session, epoch);
        let attempt = Attempt { session: Some(session), secret, requested_at: self.now };
        self.attempts.insert(number, attempt);
        self.mark_in_flight(number);
        let request = Request::Attach { session, secret, epoch, identities: Identities::none() };
        self.out.push_back(ClientMessage { number, what: ClientPayload::Request(request) });
    }

    pub(super) fn attached(&mut self, number: u64, attachment: Attachment) {
        let Some(Attempt { secret, requested_at, .. }) = self.attempts.remove(&number) else {
            // The caller no longer waits, so the session is left to expire.
            return;
        };
        self.liveness.commit_time = self.now.saturating_sub(requested_at);
        let Attachment { session, epoch, ttl, .. } = attachment;
        let until = self.earliest_end(requested_at, ttl);
        if let Some(its) = self.sessions.get_mut(&session) {
            (its.epoch, its.attached, its.answered) = (epoch, true, requested_at);
            let epoch = its.reported_epoch();
            self.emit(Output::Renewed { session, epoch, until });
        } else if self.remove(number).is_some() {
            let its = LinkSession {
                secret,
                epoch,
                ttl,
                attached: true,
                answered: requested_at,
                closed_by: None,
                leases: vec![],
            };
            let epoch = its.reported_epoch();
            self.sessions.insert(session, its);
            self.ttl_min = self.ttl_min.min(ttl);
            let attachment =
                Attachment { epoch, until, lineage: self.affinity.lineage(), ..attachment };
            self.emit(Output::Session { ticket: Ticket(number), result: Ok(attachment) });
        }
        self.arm_all_of(session);
        self.send_all_of(session);
    }

    /// Handles a failed open or attach request.
    pub(super) fn attach_failed(&mut self, number: u64, error: Option<RequestError>) {
        let Some(attempt) = self.attempts.remove(&number) else { return };
        let Some((session, error)) = attempt.session.zip(error) else {
            return self.leave("it sent an unexpected response");
        };
        let is_asked_for = self.pending.contains_key(&number);
        let tried = self.tried.get(&session).copied().unwrap_or(0);
        match error {
            RequestError::Op(OpError::Moved { epoch, .. }) if holder(epoch) == holder(tried) => {
                // An earlier attempt of this link succeeded, but its response was lost.
                self.tried.insert(session, epoch.max(tried));
                match is_asked_for {
                    true => {
                        self.put_back(number);
                        self.send_request(number);
                    }
                    false => self.attach_again(session),
                }
            }
            RequestError::Op(error) if is_asked_for => {
                self.tried.remove(&session);
                self.remove(number);
                let result = Err(error.into());
                self.emit(Output::Session { ticket: Ticket(number), result });
            }
            RequestError::Op(OpError::SessionEnded { .. }) => {
                self.session_over(session, Detach::Expired);
            }
            RequestError::Op(_) => self.session_over(session, Detach::Moved),
            _ => self.leave("it did not attach a session"),
        }
    }

    pub(super) fn attach_refused(&mut self, number: u64, error: &SubmitError) {
        if self.attempts.remove(&number).is_some() {
            self.leave(match error {
                SubmitError::DiskFull => "its disk is full",
                _ => "it did not attach a session",
            });
        }
    }

    /// Renews a session, and acknowledges its replies up to `acked`.
    pub(super) fn keep_alive(
        &mut self,
        session: SessionId,
        epoch: u64,
        acked: u64,
    ) -> Result<Ticket, SubmitError> {
        self.renew(session, None, |epoch| Request::KeepAlive { session, epoch, acked }, epoch)
    }

    pub(super) fn keep_lease_alive(
        &mut self,
        session: SessionId,
        epoch: u64,
        lease: LeaseId,
    ) -> Result<Ticket, SubmitError> {
        let keep = |epoch| Request::KeepLeaseAlive { session, epoch, lease };
        self.renew(session, Some(lease), keep, epoch)
    }

    /// Sends a numbered keep-alive. The new deadline is counted from now (rule 4).
    fn renew(
        &mut self,
        session: SessionId,
        lease: Option<LeaseId>,
        request: impl FnOnce(u64) -> Request,
        epoch: u64,
    ) -> Result<Ticket, SubmitError> {
        let not_attached = SubmitError::NotAttached { session, epoch };
        let its = self.sessions.get(&session).ok_or(not_attached)?;
        let (attached, epoch) = (its.attached, its.epoch);
        let number = self.next_number();
        if attached && self.is_up() {
            self.renewals.insert(number, Renewal { session, lease, sent: self.now });
            self.out
                .push_back(ClientMessage { number, what: ClientPayload::Request(request(epoch)) });
        }
        Ok(Ticket(number))
    }

    pub(super) fn renewed(&mut self, number: u64) {
        let Some(Renewal { session, lease, sent }) = self.renewals.remove(&number) else { return };
        self.liveness.commit_time = self.now.saturating_sub(sent);
        let sent = if Mutant::CountsFromAnswer.active() { self.now } else { sent };
        let Some(its) = self.sessions.get_mut(&session) else { return };
        let epoch = its.reported_epoch();
        let Some(lease) = lease else {
            its.answered = its.answered.max(sent);
            let ttl = its.ttl;
            let until = self.earliest_end(sent, ttl);
            return self.emit(Output::Renewed { session, epoch, until });
        };
        if let Some(&(_, ttl)) = its.leases.iter().find(|(id, _)| *id == lease) {
            let until = self.earliest_end(sent, ttl);
            self.emit(Output::LeaseRenewed { session, epoch, lease, until });
        }
    }

    /// Handles the refusal of a keep-alive. That is the only notice of a lease that has ended while
    /// the client was not connected.
    pub(super) fn renewal_refused(&mut self, number: u64, error: &SubmitError) {
        if let (Some(Renewal { session, lease: Some(lease), .. }), SubmitError::NoLease { .. }) =
            (self.renewals.remove(&number), error)
        {
            self.lease_ended(session, lease);
        }
    }

    /// Records a close request, which stops the session's keep-alives.
    pub(super) fn closes(&mut self, session: SessionId, request: u64) {
        if let Some(its) = self.sessions.get_mut(&session) {
            its.closed_by.get_or_insert(request);
        }
    }

    /// Records a session's lease and its TTL.
    pub(super) fn learn_lease(&mut self, session: SessionId, lease: LeaseId, ttl: Duration) {
        if let Some(its) = self.sessions.get_mut(&session) {
            its.leases.retain(|(id, _)| *id != lease);
            its.leases.push((lease, ttl));
        }
    }

    pub(super) fn lease_ended(&mut self, session: SessionId, lease: LeaseId) {
        if let Some(its) = self.sessions.get_mut(&session) {
            its.leases.retain(|(id, _)| *id != lease);
            let epoch = its.reported_epoch();
            self.emit(Output::LeaseEnded { session, epoch, lease });
        }
    }

    pub(super) fn detached(&mut self, session: SessionId, epoch: u64, cause: Detach) {
        let is_newest = self.sessions.get(&session).is_some_and(|it| it.epoch <= epoch);
        match cause {
            // The session still exists, and can be attached to the next member.
            Detach::NodeEnded => self.leave("its node has stopped"),
            cause if is_newest => self.session_over(session, cause),
            _ => {}
        }
    }

    /// Handles a session that has ended or was taken over.
    pub(super) fn session_over(&mut self, session: SessionId, cause: Detach) {
        let Some(its) = self.sessions.remove(&session) else { return };
        self.tried.remove(&session);
        self.end_requests_of(session, cause);
        for watch in self.forget_watches_of(session) {
            let (watch, cause) = (WatchId(watch), WatchEnd::Detached);
            self.emit(Output::WatchEnded { watch, cause });
        }
        self.emit(Output::Detached { session, epoch: its.reported_epoch(), cause });
    }

    /// Forgets a session without closing it, so that it can be attached elsewhere.
    pub(super) fn forget_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        self.tried.remove(&session);
        self.end_requests_of(session, Detach::Moved);
        self.forget_watches_of(session);
    }

    /// Abandons a member that does not renew sessions, before they expire (rule 3).
    pub(super) fn maintain_sessions(&mut self) {
        self.ttl_min = self.sessions.values().map(LinkSession::ttl).min().unwrap_or(Duration::MAX);
        if !self.is_up() {
            return;
        }
        let now = self.now;
        let slack = self.liveness.slack();
        let silent = |it: &LinkSession| {
            let is_kept = it.attached && it.closed_by.is_none();
            is_kept && now.saturating_sub(it.answered) >= (it.silence_max() + slack).min(it.ttl)
        };
        let late = |it: &Attempt| now.saturating_sub(it.requested_at) >= ATTACH_MAX + slack;
        if self.sessions.values().any(silent) {
            self.leave("a keep-alive timed out");
        } else if self.attempts.values().any(late) {
            self.liveness.commit_time = ATTACH_MAX + slack;
            self.leave("it did not attach a session");
        }
        // Drop old keep-alives whose responses were superseded by later ones.
        let oldest = now.saturating_sub(RENEWALS_KEPT);
        self.renewals.retain(|_, it| it.sent >= oldest);
    }
}

/// Returns the upper part of an epoch, which identifies the holder. The lower part counts a link's
/// failovers, so a failover never supersedes a later holder's attachment (rule 6).
fn holder(epoch: u64) -> u64 {
    epoch >> HOLDER_SHIFT
}

const HOLDER_SHIFT: u32 = 20;
/// The timeout of a keep-alive, if the TTL allows it. It is long because members batch keep-alives.
const RENEWAL_MAX: Duration = Duration::from_millis(800);
const ATTACH_MAX: Duration = Duration::from_secs(2);
const RENEWALS_KEPT: Duration = Duration::from_secs(60);
