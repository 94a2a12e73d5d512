//! Sessions that are attached to the current member again on each new connection
//! (docs/design/remote.md, "Rules", rule 6).
//!
//! A *call* is a pending request of the application, unlike the attach requests that the link makes
//! by itself.
//!
//! A link that attaches with a `SessionKey` first checks the key, by an attach that is certain to
//! fail and so reports the current epoch. The check and the attach are two requests, so two
//! concurrent calls with one key can both pass the check and succeed. The later attachment then
//! ends the earlier.

use std::time::Duration;

use super::{Link, keep_alives::KeptLease, requests::PendingOperation};
use crate::{
    base::{
        collections::SlabMap,
        id::{LeaseId, Secret, SessionId},
        mutant::Mutant,
        op::{Identities, OpError},
    },
    core::{
        namespace::FIRST_EPOCH,
        remote::{ClientMessage, ClientPayload},
        request::{
            Attachment, Detach, Output, Request, RequestError, SessionEndpoint as _, SubmitError,
            Ticket, WatchEnd, WatchId,
            epoch::{first_epoch_of, holder, last_epoch_of},
        },
    },
};

/// A session of this client.
#[derive(Debug)]
pub(super) struct LinkSession {
    pub(super) secret: Secret,
    /// The epoch of the last confirmed attachment.
    pub(super) epoch: u64,
    /// Whether the session is attached to the current member.
    is_attached: bool,
    /// The highest sequence number of a write that is known to have been applied.
    pub(super) applied_seq: u64,
    /// The sequence number up to which keep-alives acknowledge the replies, so that the cluster
    /// need not retain them.
    pub(super) acked: u64,
    /// The TTL below the cluster's minimum that the handles have asked for.
    pub(super) short_ttl: Option<Duration>,
    /// The number of the pending close request.
    pub(super) close_request: Option<u64>,
    /// The session's own lease under `None`, and its additional leases.
    pub(super) leases: SlabMap<Option<LeaseId>, KeptLease>,
}

/// An open or attach request in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionAttempt {
    purpose: Purpose,
    secret: Secret,
    requested_at: Duration,
}

/// An attempt to move a session to the current member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reattachment {
    epoch: u64,
    /// The number of the request. A session has at most one such request in flight.
    number: u64,
}

/// An attempt to become the holder of a session. It is remembered after its call has timed out, so
/// that a repeated call does not take this attempt for that of another client.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionTakeover {
    epoch: u64,
    tried_at: Duration,
}

/// The reason for an [`SessionAttempt`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// A call opens a session.
    Open,
    /// The link moves one of its sessions to the current member.
    AttachAgain(SessionId),
    /// A call asks for the current epoch of a session, to compare it with the `epoch` of its key.
    CheckKey { session: SessionId, epoch: u64 },
    /// A call attaches a session as a new holder.
    TakeOver(SessionId),
}

impl LinkSession {
    pub(super) fn is_attached(&self) -> bool {
        self.is_attached
    }

    /// Returns the epoch that the handles see, and put into the session's key. It is the highest
    /// epoch of this holder, so a takeover with that key supersedes all attachments of this link,
    /// even later ones.
    pub(super) fn reported_epoch(&self) -> u64 {
        last_epoch_of(holder(self.epoch))
    }

    /// Returns whether the current member is expected to renew the session.
    pub(super) fn expects_renewals(&self) -> bool {
        self.is_attached && self.close_request.is_none()
    }

    pub(super) fn disconnected(&mut self) {
        self.is_attached = false;
        for lease in self.leases.values_mut() {
            lease.disconnected();
        }
    }
}

impl Link {
    /// Returns a new secret for a session, or `None` if there are no random bytes.
    pub(super) fn generate_secret(&mut self) -> Option<Secret> {
        (self.random_bytes)().map(Secret::from_bytes)
    }

    /// Records that a request to open a session was sent with `secret`.
    pub(super) fn begin_opening(&mut self, number: u64, secret: Secret) {
        self.begin_attempt(number, Purpose::Open, secret);
    }

    fn begin_attempt(&mut self, number: u64, purpose: Purpose, secret: Secret) {
        self.attach_attempts
            .insert(number, SessionAttempt { purpose, secret, requested_at: self.now });
    }

    /// Fails unless this client holds `session`. The session need not be attached to the current
    /// member yet.
    pub(super) fn check_held(&self, session: SessionId, epoch: u64) -> Result<(), SubmitError> {
        if !self.sessions.contains_key(&session) {
            return Err(SubmitError::NotAttached { session, epoch });
        }
        Ok(())
    }

    /// Attaches a session to the new member.
    pub(super) fn attach_again(&mut self, session: SessionId) {
        let Some(state) = self.sessions.get(&session) else { return };
        let secret = state.secret;
        let epoch = state.epoch;
        // An attempt whose response was lost may have succeeded, so its epoch is not used again.
        let attempted = self.reattachments.get(&session).map_or(0, |latest| latest.epoch);
        let mut next = epoch.max(attempted) + 1;
        // The link has used up its epochs, and the next one could supersede another holder's.
        if holder(next) != holder(epoch) {
            return self.end_session(session, Detach::Moved);
        }
        if Mutant::TakenBack.active() {
            // The holder starts at bit 20, so this jumps about a million holders ahead, which
            // takes the session back from another client.
            next += 1 << 40;
        }
        let number = self.next_number();
        self.forget_reattachment(session);
        self.reattachments.insert(session, Reattachment { epoch: next, number });
        self.begin_attempt(number, Purpose::AttachAgain(session), secret);
        self.attach(number, session, secret, next);
    }

    /// Takes over a session from another holder, whose attachments must all precede `epoch`.
    pub(super) fn take_over(
        &mut self,
        number: u64,
        session: SessionId,
        secret: Secret,
        epoch: u64,
    ) {
        // The key has passed its check, and a holder has been chosen. Each attempt uses the next
        // epoch, because an earlier one may have succeeded although its response was lost.
        if let Some(tried) = self.takeover_epoch(session, epoch) {
            self.record_takeover(session, tried + 1);
            self.begin_attempt(number, Purpose::TakeOver(session), secret);
            self.attach(number, session, secret, tried + 1);
        } else {
            // The key must be checked first. The epoch of a new holder is far above the key's, so
            // the cluster would accept it even if the key was outdated. An attach with the lowest
            // epoch always fails, and its error reports the current epoch.
            self.begin_attempt(number, Purpose::CheckKey { session, epoch }, secret);
            self.attach(number, session, secret, FIRST_EPOCH);
        }
    }

    /// Returns the epoch of the latest attempt to take over `session`, if the holder in that epoch
    /// is higher than the holder in `epoch`.
    fn takeover_epoch(&self, session: SessionId, epoch: u64) -> Option<u64> {
        let tried = self.takeovers.get(&session)?.epoch;
        (holder(tried) > holder(epoch)).then_some(tried)
    }

    /// Sends the call `number` again, with a holder that is higher than the holder in `epoch`.
    fn continue_as_new_holder(&mut self, number: u64, session: SessionId, epoch: u64) {
        if self.takeover_epoch(session, epoch).is_none() {
            // Another client may be taking the session over concurrently. A random offset makes it
            // unlikely that both choose the same holder. The offset has 24 of the holder's 44 bits,
            // which leaves room for about a million takeovers.
            let offset = match (self.random_bytes)() {
                Some(bytes) => u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]),
                None => 0,
            };
            let next = holder(epoch) + 1 + u64::from(offset);
            // The holders are used up. The epoch would wrap around, and the key would be checked
            // again and again.
            if next > holder(u64::MAX) {
                return self.fail_request(number, OpError::Moved { session, epoch }.into());
            }
            self.record_takeover(session, first_epoch_of(next));
        }
        self.mark_for_resend(number);
        self.send_request(number);
    }

    /// Sends the request `number` to attach `session` with `epoch`.
    fn attach(&mut self, number: u64, session: SessionId, secret: Secret, epoch: u64) {
        self.mark_in_flight(number);
        // The member fills in the identities with which the connection has authenticated.
        let request = Request::Attach { session, secret, epoch, identities: Identities::none() };
        self.outbox.push_back(ClientMessage { number, what: ClientPayload::Request(request) });
    }

    /// Handles a successful open or attach request, and sends all that has waited for the session.
    pub(super) fn handle_attached(&mut self, number: u64, attachment: Attachment) {
        let Some(SessionAttempt { purpose, secret, requested_at }) =
            self.attach_attempts.remove(&number)
        else {
            // The caller no longer waits, so the session is left to expire.
            return;
        };
        self.liveness.attached_in(self.now.saturating_sub(requested_at));
        let Attachment { session, epoch, ttl, last_seq, .. } = attachment;
        let until = self.earliest_end(requested_at, ttl);

        // A call that makes a new holder ends the attachment that this link already has, even if
        // the call has timed out. This response may have overtaken the member's notice of that.
        let has_new_holder = match purpose {
            Purpose::TakeOver(_) => true,
            // A member may make a new holder if the secret is that of an existing session.
            Purpose::Open => holder(epoch) > holder(FIRST_EPOCH),
            Purpose::AttachAgain(_) | Purpose::CheckKey { .. } => false,
        };
        if has_new_holder {
            self.end_session(session, Detach::Moved);
        }
        if let Some(state) = self.sessions.get_mut(&session) {
            // The cluster has lost a write that succeeded, which proves that its data was rolled
            // back to an older copy. That ends all sessions, and the remaining requests are then
            // sent.
            if last_seq < state.applied_seq {
                self.end_rolled_back();
                return self.send_all();
            }
            state.epoch = epoch;
            state.is_attached = true;
            if let Some(own_lease) = state.leases.get_mut(&None) {
                own_lease.attached(requested_at, ttl);
            }
            // The renewal reaches the handles only once the member has checked that the session's
            // claims still exist.
            self.mark_claims_unchecked(session);
            self.report_renewal(session, None, until);
            // A pending call here is an open that has repeated the secret of this session, and for
            // which the member has made no new holder, as when that attachment had just ended. The
            // earlier handle may have writes in flight, so the link turns the call into a takeover.
            if let Some(call) = self.pending.get_mut(&number) {
                let identities = Identities::none();
                let attach = Request::Attach { session, secret, epoch, identities };
                call.operation = PendingOperation::Request(attach);
                self.continue_as_new_holder(number, session, epoch);
            }
        } else if self.remove_request(number).is_some() {
            // The session is new to this link, and a caller waits for it.
            let state = LinkSession {
                secret,
                epoch,
                is_attached: true,
                applied_seq: last_seq,
                acked: 0,
                short_ttl: None,
                close_request: None,
                leases: std::iter::once((None, KeptLease::new(ttl, self.now))).collect(),
            };
            let epoch = state.reported_epoch();
            self.sessions.insert(session, state);
            self.takeovers.remove(&session);
            // The link scales its ticks, windows and delays to the shortest TTL in use.
            self.ttl_min = self.ttl_min.min(ttl);
            let attachment =
                Attachment { epoch, until, lineage: self.affinity.lineage(), ..attachment };
            self.emit(Output::Session { ticket: Ticket(number), result: Ok(attachment) });
        }

        self.send_short_ttl(session);
        self.send_due_keep_alives(session);
        // This registers the session's watches and claims with the member.
        self.arm_all_of(session);
        self.send_all_of(session);
    }

    /// Handles a failed open or attach request.
    pub(super) fn attach_failed(&mut self, number: u64, error: Option<RequestError>) {
        let Some(attempt) = self.attach_attempts.remove(&number) else { return };
        match (attempt.purpose, error) {
            // `handle_reply` reports a failed open itself while its caller waits. `None` stands for
            // a reply without an error, although a success must arrive as `Attached`.
            (Purpose::Open, _) | (_, None) => self.leave("it sent an unexpected response"),
            (Purpose::AttachAgain(session), Some(RequestError::Op(error))) => {
                self.reattachment_failed(number, session, &error);
            }
            (Purpose::CheckKey { session, epoch }, Some(RequestError::Op(error))) => {
                self.key_checked(number, session, epoch, error);
            }
            (Purpose::TakeOver(session), Some(RequestError::Op(error))) => {
                self.takeover_failed(number, session, error);
            }
            (_, Some(_)) => self.leave("it did not attach a session"),
        }
    }

    /// Attaches a session again if only this link's own attempt was in the way, or else ends it.
    fn reattachment_failed(&mut self, number: u64, session: SessionId, error: &OpError) {
        let tried = self.reattachments.get(&session).map_or(0, |latest| latest.epoch);
        match *error {
            OpError::Moved { epoch, .. } if holder(epoch) == holder(tried) => {
                // An earlier attempt of this link succeeded, but its response was lost.
                self.reattachments
                    .insert(session, Reattachment { epoch: epoch.max(tried), number });
                self.attach_again(session);
            }
            OpError::SessionEnded { .. } => self.end_session(session, Detach::Expired),
            _ => self.end_session(session, Detach::Moved),
        }
    }

    /// Continues a call if the epoch of its key exceeds that of the session, or else fails it.
    fn key_checked(&mut self, number: u64, session: SessionId, key_epoch: u64, error: OpError) {
        // The call may have timed out.
        if !self.pending.contains_key(&number) {
            return;
        }
        match error {
            // This is the expected failure of the check, and shows that no later holder exists.
            OpError::Moved { epoch, .. } if epoch < key_epoch => {
                self.continue_as_new_holder(number, session, key_epoch);
            }
            _ => self.fail_request(number, error.into()),
        }
    }

    /// Repeats a call if only this link's own attempt was in the way, or else fails it.
    fn takeover_failed(&mut self, number: u64, session: SessionId, error: OpError) {
        // The call may have timed out.
        if !self.pending.contains_key(&number) {
            return;
        }
        match (self.takeovers.remove(&session).map(|takeover| takeover.epoch), &error) {
            (Some(tried), &OpError::Moved { epoch, .. }) if holder(epoch) == holder(tried) => {
                // An earlier attempt of this link succeeded, but its response was lost.
                self.record_takeover(session, epoch.max(tried));
                self.mark_for_resend(number);
                self.send_request(number);
            }
            _ => self.fail_request(number, error.into()),
        }
    }

    /// Leaves a member that refuses to attach a session again, if `number` is such a request.
    pub(super) fn attach_refused(&mut self, number: u64, error: &SubmitError) {
        if self.attach_attempts.remove(&number).is_some() {
            self.leave(match error {
                SubmitError::DiskFull => "its disk is full",
                _ => "it did not attach a session",
            });
        }
    }

    /// Records a close request, which stops the session's keep-alives.
    pub(super) fn mark_closing(&mut self, session: SessionId, request: u64) {
        if let Some(state) = self.sessions.get_mut(&session) {
            state.close_request.get_or_insert(request);
        }
    }

    /// Handles the member's notice that the attachment with `epoch` has ended.
    pub(super) fn handle_detached(&mut self, session: SessionId, epoch: u64, cause: Detach) {
        let is_newest = self.sessions.get(&session).is_some_and(|state| state.epoch <= epoch);
        match cause {
            // The session still exists, and can be attached to the next member.
            Detach::NodeEnded => self.leave("its node has stopped"),
            cause if is_newest => self.end_session(session, cause),
            // The notice is about an attachment that this link has since replaced.
            _ => {}
        }
    }

    /// Handles a session that has ended or was taken over.
    pub(super) fn end_session(&mut self, session: SessionId, cause: Detach) {
        let Some(state) = self.sessions.remove(&session) else { return };
        self.forget_reattachment(session);
        self.end_requests_of(session, cause);
        for watch in self.forget_watches_of(session) {
            self.emit(Output::WatchEnded { watch: WatchId(watch), cause: WatchEnd::Detached });
        }
        self.emit(Output::Detached { session, epoch: state.reported_epoch(), cause });
        if state.close_request.is_some() {
            self.send_attaches_of(session);
        }
    }

    /// Sends the requests to attach `session` that have waited for its close.
    fn send_attaches_of(&mut self, session: SessionId) {
        let attaches = self.pending.iter().filter(|(_, pending)| match pending.operation {
            PendingOperation::Request(Request::Attach { session: own, .. }) => own == session,
            _ => false,
        });
        for number in attaches.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.send_request(number);
        }
    }

    /// Forgets a session without closing it, so that it can be attached elsewhere.
    pub(super) fn forget_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        self.forget_reattachment(session);
        self.end_requests_of(session, Detach::Moved);
        self.forget_watches_of(session);
    }

    /// Forgets the attempts to attach `session` again, so that their responses cannot affect a
    /// later handle of that session.
    fn forget_reattachment(&mut self, session: SessionId) {
        if let Some(Reattachment { number, .. }) = self.reattachments.remove(&session) {
            self.attach_attempts.remove(&number);
        }
    }

    /// Remembers the epoch of the latest attempt to take over `session`.
    fn record_takeover(&mut self, session: SessionId, epoch: u64) {
        self.takeovers.insert(session, SessionTakeover { epoch, tried_at: self.now });
    }

    /// Forgets the takeovers that have timed out, and that no call has repeated.
    pub(super) fn forget_old_takeovers(&mut self) {
        // A call may still be pending for the request timeout, and needs its entry until then.
        let age_max = self.options.request_timeout + TAKEOVER_MEMORY;
        self.takeovers.retain(|_, takeover| self.now.saturating_sub(takeover.tried_at) < age_max);
    }

    /// Abandons a member that does not attach or open a session (docs/design/remote.md, rule 3).
    pub(super) fn time_out_attempts(&mut self) {
        let timeout = ATTACH_TIMEOUT + self.liveness.slack();
        let is_overdue = self
            .attach_attempts
            .values()
            .any(|attempt| self.now.saturating_sub(attempt.requested_at) >= timeout);
        if self.is_up() && is_overdue {
            // The slack follows from `commit_time`. The next member thus gets more time, in case
            // commits are this slow on all of them.
            self.liveness.commit_time = timeout;
            self.leave("it did not attach a session");
        }
    }
}

/// The time that a member gets to open or attach a session. The slack is added to it.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a takeover that has timed out can be repeated. It is the longest TTL that a
/// cluster grants by default, and nothing renews the session meanwhile.
const TAKEOVER_MEMORY: Duration = Duration::from_secs(3_600);
