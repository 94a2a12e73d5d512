//! The session of a node's calls, which is opened on demand and replaced when it is lost.

use std::time::Duration;

use sha2::{Digest, Sha256};
use slog::warn;

use super::{Calls, Event, routing::Waiter};
use crate::{
    base::{
        id::{Secret, SessionId},
        mutant::Mutant,
        op::Identities,
    },
    core::{
        node::Node,
        recipes::Layout,
        request::{Attachment, Detach, Request, SessionEndpoint},
        session::{DEFAULT_TTL, Error, RETRY_DELAY, attached::SessionOwner},
    },
};

#[derive(Default)]
pub(super) struct SessionOptions {
    pub(super) ttl: Option<Duration>,
    pub(super) identities: Identities,
    pub(super) layout: Layout,
}

pub(super) enum SessionState {
    None,
    Opening,
    Open(SessionId),
    /// The last attempt failed. All calls get its error until the next one is due.
    Failed {
        error: Error,
        retry_at: Duration,
    },
}

/// The time until which the calls rely on a session or a lease.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    pub(super) at: Duration,
    /// The time by which this precedes the earliest expiry. A loop that oversleeps by less still
    /// learns of the loss before anyone else can take over.
    margin: Duration,
}

impl Deadline {
    /// Creates the deadline of a lease with this `ttl` that cannot expire before `until`.
    pub(super) fn new(until: Duration, ttl: Duration, node: &Node) -> Self {
        let margin = node.config.tick_interval.min(ttl / 10);
        Self { at: until.saturating_sub(margin), margin }
    }

    pub(super) fn renew(&mut self, until: Duration) {
        self.at = self.at.max(until.saturating_sub(self.margin));
    }
}

impl SessionOwner for Deadline {
    /// The call that has asked for the lease.
    type Lease = u64;

    fn is_local(&self) -> bool {
        true
    }

    fn has_valid_lease(&self, now: Duration) -> bool {
        now < self.at
    }
}

impl Calls {
    /// Returns the session, or `None` while it is being opened.
    pub(super) fn session(&mut self, node: &mut Node) -> Option<Result<SessionId, Error>> {
        match &self.session {
            SessionState::Open(session) => return Some(Ok(*session)),
            SessionState::Opening => return None,
            SessionState::Failed { error, retry_at } if self.elapsed < *retry_at => {
                return Some(Err(error.clone()));
            }
            SessionState::None | SessionState::Failed { .. } => {}
        }
        let secret = Secret::unattachable(self.unique_bytes(node));
        let ttl = self.options.ttl.or(node.config.fast_takeover).unwrap_or(DEFAULT_TTL);
        let identities = self.options.identities.clone();
        // A full disk admits this one session, because the calls need it even for their deletes.
        match node.reopen_session(Request::OpenSession { secret, ttl, identities }) {
            Ok(ticket) => {
                self.routes.expect(ticket, None, Waiter::Session);
                self.session = SessionState::Opening;
                None
            }
            Err(error) => {
                self.session_opened(Err(error.clone().into()), node);
                Some(Err(error.into()))
            }
        }
    }

    pub(super) fn open_session(&self) -> Option<SessionId> {
        match self.session {
            SessionState::Open(session) => Some(session),
            _ => None,
        }
    }

    /// Returns the time until which anything in the session counts as held.
    pub(super) fn session_deadline(&self) -> Duration {
        let owner = self.open_session().and_then(|session| self.routes.sessions.owner(session));
        match owner {
            Some(_) if Mutant::CallHeldPastLease.active() => Duration::MAX,
            Some(deadline) => deadline.at,
            None => Duration::ZERO,
        }
    }

    pub(super) fn session_opened(&mut self, result: Result<Attachment, Error>, node: &mut Node) {
        let attachment = match result {
            Ok(attachment) => attachment,
            Err(error) => {
                let retry_at = self.elapsed + RETRY_DELAY;
                self.session = SessionState::Failed { error, retry_at };
                return;
            }
        };
        let Attachment { session, until, ttl, .. } = attachment;
        let short_ttl = if self.options.ttl.is_none() { node.config.fast_takeover } else { None };
        let deadline = Deadline::new(until, short_ttl.unwrap_or(ttl), node);
        self.routes.sessions.attach(&attachment, deadline);
        self.session = SessionState::Open(session);

        // A session opens with at least the cluster's minimum TTL, and then asks for a shorter one.
        if let Some(ttl) = short_ttl {
            self.routes.sessions.shorten(node, session, ttl, self.routes.now);
        }
        // A difference below 1 ms is only rounding.
        let is_changed = |requested: &Duration| requested.abs_diff(ttl).as_millis() > 0;
        if let Some(requested) = self.options.ttl.filter(is_changed) {
            warn!(self.logger, "the TTL is outside the cluster's limits, and was changed: choose \
                another, or use `fast_takeover` for a shorter one";
                "requested" => ?requested, "granted" => ?ttl);
        }
    }

    pub(super) fn session_renewed(&mut self, session: SessionId, until: Duration, node: &Node) {
        let sessions = &mut self.routes.sessions;
        if let Some(deadline) = sessions.owner_mut(session) {
            deadline.renew(until);
        }
        sessions.check_shortening(node, session, self.routes.now, || self.logger.clone());
    }

    pub(super) fn session_ended(&mut self, session: SessionId, cause: Detach, node: &mut Node) {
        if cause == Detach::Expired {
            warn!(self.logger, "the session has expired, so its locks and leases have ended: check \
                the network, and whether this process was paused"; "session" => %session);
        }
        self.routes.sessions.remove(session);
        self.session = SessionState::None;
        let error = Error::SessionOver { session, cause };
        self.runners.session_over(session, &error, node, &mut self.routes);
        self.take_reports();
        self.expire_leases();
        self.events.push(Event::SessionEnded { cause });
    }

    /// Returns bytes that differ from those of every other call, boot and member. They are not
    /// secret.
    pub(super) fn unique_bytes(&mut self, node: &Node) -> [u8; 16] {
        let own = node.admission.incarnation();
        let numbers =
            [node.config.id.as_u64(), own.boot.counter, own.boot.nonce, self.next_number()];
        let digest = Sha256::new()
            .chain_update(own.store.as_bytes())
            .chain_update(numbers.map(u64::to_le_bytes).as_flattened())
            .finalize();
        *digest.first_chunk().expect("it has 32 bytes")
    }
}
