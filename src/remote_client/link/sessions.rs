//! Sessions over several connections: each is attached to the member that is asked at present.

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
    /// The newest attachment that was answered.
    pub(super) epoch: u64,
    ttl: Duration,
    /// To the member that is asked at present.
    attached: bool,
    /// When the newest keep-alive that was answered had left, or the attachment.
    answered: Duration,
    /// The request that is to close it.
    pub(super) closed_by: Option<u64>,
    /// The times to live of its leases.
    leases: Vec<(LeaseId, Duration)>,
}

/// An opening, or an attachment, that is under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// `None` while it is being opened.
    session: Option<SessionId>,
    secret: Secret,
    requested_at: Duration,
}

/// A keep-alive that is under way.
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

    /// What whoever has the session knows as its epoch: no attachment of this link comes after it,
    /// so that the next one of somebody else does.
    fn reported_epoch(&self) -> u64 {
        self.epoch | ((1 << HOLDER_SHIFT) - 1)
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn disconnected(&mut self) {
        self.attached = false;
    }

    /// How long a member may leave keep-alives unanswered (rule 3): then there is time to find
    /// another one.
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

    /// Another member serves a session from now on.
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

    /// Takes up a session from somebody else, whose attachments all lie before `epoch`.
    pub(super) fn take_up(&mut self, number: u64, session: SessionId, secret: Secret, epoch: u64) {
        let next = match self.tried.get(&session) {
            Some(tried) => tried + 1,
            None => {
                // Somebody else may do the same at this moment.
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
            // Nobody waits for it any more, and nobody keeps it alive.
            return;
        };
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

    /// An opening or an attachment came to nothing.
    pub(super) fn attach_failed(&mut self, number: u64, error: Option<RequestError>) {
        let Some(attempt) = self.attempts.remove(&number) else { return };
        let Some((session, error)) = attempt.session.zip(error) else {
            return self.leave("it answers something else");
        };
        let is_asked_for = self.pending.contains_key(&number);
        let tried = self.tried.get(&session).copied().unwrap_or(0);
        match error {
            RequestError::Op(OpError::Moved { epoch, .. }) if holder(epoch) == holder(tried) => {
                // An attempt of this very link, whose answer was lost.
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
            _ => self.leave("it attaches no session"),
        }
    }

    pub(super) fn attach_refused(&mut self, number: u64, error: &SubmitError) {
        if self.attempts.remove(&number).is_some() {
            self.leave(match error {
                SubmitError::DiskFull => "its disk is full",
                _ => "it attaches no session",
            });
        }
    }

    /// The session's client lives, and has every reply up to `acked`.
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

    /// Rule 4: the answer names the number, and what it is worth is counted from here.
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

    /// A request is to close a session: nobody keeps it alive from here on.
    pub(super) fn closes(&mut self, session: SessionId, request: u64) {
        if let Some(its) = self.sessions.get_mut(&session) {
            its.closed_by.get_or_insert(request);
        }
    }

    /// A session has this lease, which lives for `ttl` without renewal.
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
            // It lives on, and the next member knows of it.
            Detach::NodeEnded => self.leave("its node has ended"),
            cause if is_newest => self.session_over(session, cause),
            _ => {}
        }
    }

    /// A session has ended, or is somebody else's.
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

    /// Nobody here has the session any more: it lives on, to be attached elsewhere.
    pub(super) fn forget_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        self.tried.remove(&session);
        self.end_requests_of(session, Detach::Moved);
        self.forget_watches_of(session);
    }

    /// Leaves a member in time that keeps no session alive (rule 3).
    pub(super) fn maintain_sessions(&mut self) {
        self.ttl_min = self.sessions.values().map(LinkSession::ttl).min().unwrap_or(Duration::MAX);
        if !self.is_up() {
            return;
        }
        let now = self.now;
        let silent = |it: &LinkSession| {
            let is_kept = it.attached && it.closed_by.is_none();
            is_kept && now.saturating_sub(it.answered) >= it.silence_max()
        };
        let late = |it: &Attempt| now.saturating_sub(it.requested_at) >= ATTACH_MAX;
        if self.sessions.values().any(silent) {
            self.leave("it answers no keep-alive");
        } else if self.attempts.values().any(late) {
            self.leave("it attaches no session");
        }
        // What is left of those that a later one has answered for.
        let oldest = now.saturating_sub(RENEWALS_KEPT);
        self.renewals.retain(|_, it| it.sent >= oldest);
    }
}

/// Who has a session: the upper part of its epoch. The lower part counts how often a link has gone
/// to another member, so that it never comes after somebody else's attachment (rule 6).
fn holder(epoch: u64) -> u64 {
    epoch >> HOLDER_SHIFT
}

const HOLDER_SHIFT: u32 = 20;
/// How long the answer to a keep-alive may take, where the time to live allows for it: members
/// collect them.
const RENEWAL_MAX: Duration = Duration::from_millis(800);
const ATTACH_MAX: Duration = Duration::from_secs(2);
const RENEWALS_KEPT: Duration = Duration::from_secs(60);
