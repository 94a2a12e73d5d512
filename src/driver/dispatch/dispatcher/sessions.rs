//! The dispatcher's handling of sessions and their additional leases: the calls that open and end
//! them, and the outputs that report their renewal or their end.
//!
//! An attached session belongs either to a handle in this process, whose cell is updated here, or
//! to a connection, to which the output is routed. `dispatch/sessions.rs` has the table of owners.

use std::{sync::Arc, time::Duration};

use super::Dispatcher;
use crate::{
    base::{
        id::{LeaseId, Secret, SessionId},
        op::{Identities, Op, Outcome, Txn},
    },
    client::{
        Client, Error, Lease, Session, SessionKey,
        answer::{found, written},
        completion::Promise,
        lease::LeaseCell,
        state::{gate::Seen, session::SessionCell},
    },
    core::{
        request::{
            Attachment, Caller, Consistency, Detach, Endpoint, OpenerKind, Output, Read, ReadOp,
            ReadOutcome, Request,
        },
        session::attached::first_keep_alive,
    },
    driver::dispatch::{
        ids::ConnectionId,
        routes::{Routed, Waiter},
        sessions::{SessionOwner, session_over_error},
    },
};

impl Dispatcher {
    /// Asks for a new session, with the caller's `secret` or a random one.
    ///
    /// `is_reopening` is set if a service replaces a session that it has closed for being unused. A
    /// member with a full disk refuses other new sessions but admits this one, because the service
    /// would otherwise still have had its old session.
    pub(super) fn open_session(
        &mut self,
        secret: Option<Secret>,
        is_reopening: bool,
        ttl: Duration,
        identities: Identities,
        promise: Promise<Session>,
        endpoint: &mut dyn Endpoint,
    ) {
        let is_generated = secret.is_none();
        let secret = match secret {
            Some(secret) => secret,
            None => match self.entropy.random_bytes() {
                Ok(bytes) => Secret::from_bytes(bytes),
                Err(error) => {
                    promise.fill(Err(error));
                    return;
                }
            },
        };

        let request = Request::OpenSession { secret, ttl, identities: identities.clone() };
        let submitted =
            if is_reopening { endpoint.reopen_session(request) } else { endpoint.submit(request) };
        let ticket = self.expect_response(submitted, promise, |promise| {
            Waiter::Opened(promise, secret, identities)
        });

        // The cluster recognizes a repeated request to open a session by its secret. If the secret
        // was generated here, the endpoint may use a new one for a retry, so that a delayed copy of
        // the first attempt cannot move the session to another member. It must keep a secret that
        // the caller has chosen.
        if is_generated {
            if let Some(ticket) = ticket {
                endpoint.allow_new_secret(ticket);
            }
        }
    }

    /// Asks to attach an existing session to this host.
    pub(super) fn attach_session(
        &mut self,
        key: SessionKey,
        identities: Identities,
        promise: Promise<Session>,
        endpoint: &mut dyn Endpoint,
    ) {
        let SessionKey { session, secret, epoch } = key;
        let request = Request::Attach { session, secret, epoch, identities: identities.clone() };
        self.submit(
            request,
            promise,
            |promise| Waiter::Attached(promise, secret, identities),
            endpoint,
        );
    }

    /// Asks to close the session of a handle.
    pub(super) fn close_session(
        &mut self,
        session: &Arc<SessionCell>,
        mut promise: Promise<()>,
        endpoint: &mut dyn Endpoint,
    ) {
        match self.routes.sessions.close(endpoint, session) {
            Ok((ticket, write)) => {
                promise.mark_submitted();
                self.routes.expect(ticket, Some(write), Waiter::Closed(promise));
            }
            Err(error) => promise.fill(Err(error)),
        }
    }

    /// Stops serving the session of a handle without closing it. The session then expires, unless
    /// it is attached again.
    pub(super) fn leave_session(&mut self, cell: &Arc<SessionCell>, endpoint: &mut dyn Endpoint) {
        // The handle reports `Moved`, although no other owner may have attached the session yet.
        cell.end(Detach::Moved);
        // If another owner has attached the session since, that attachment must stay.
        if self.routes.sessions.is_owned_by(cell) {
            let owner = self.routes.sessions.remove(cell.id);
            endpoint.leave_session(cell.id);
            self.report_detached(cell.id, owner, Detach::Moved, endpoint);
        }
    }

    /// Completes a call that opens a session. If the call has repeated the secret of a session that
    /// another client may still use, it first takes that session over.
    pub(super) fn session_opened(
        &mut self,
        response: Output,
        secret: Secret,
        identities: Identities,
        promise: Promise<Session>,
        endpoint: &mut dyn Endpoint,
    ) {
        if let Output::Session { result: Ok(attachment), .. } = &response {
            // An epoch is returned if an earlier client may still use this attachment.
            if let Some(epoch) = endpoint.assign_opened(attachment, OpenerKind::Handle) {
                let key = SessionKey::new(attachment.session, secret, epoch);
                self.attach_session(key, identities, promise, endpoint);
                return;
            }
        }
        promise.fill(self.session_attached(response, secret, identities, endpoint));
    }

    /// Handles the response to a call that opens or attaches a session, and returns its handle.
    pub(super) fn session_attached(
        &mut self,
        response: Output,
        secret: Secret,
        identities: Identities,
        endpoint: &mut dyn Endpoint,
    ) -> Result<Session, Error> {
        let attachment = match response {
            Output::Session { result, .. } => result?,
            // Only a faulty member answers with another kind of output.
            _ => return Err(Error::session_ended()),
        };

        // A retry may have opened the session with another secret.
        let secret = endpoint.session_secret(attachment.session).unwrap_or(secret);
        let key = SessionKey::new(attachment.session, secret, attachment.epoch);
        let cell = Arc::new(SessionCell::new(key, attachment.ttl, attachment.until));
        let owner = SessionOwner::handle(Arc::clone(&cell), Arc::clone(&self.shared));
        let previous_owner = self.routes.sessions.attach(&attachment, owner);
        self.report_detached(attachment.session, previous_owner, Detach::Moved, endpoint);
        Ok(Session::new(cell, Client::new(Arc::clone(&self.shared), identities)))
    }

    /// Registers a session that a client in another process has attached.
    pub(crate) fn attach_connection(
        &mut self,
        client: ConnectionId,
        attachment: &Attachment,
        endpoint: &mut dyn Endpoint,
    ) {
        // If this client already owns the session, forget that first. It would otherwise be told
        // that its session has moved.
        self.routes.sessions.release(attachment.session, client);
        let previous_owner =
            self.routes.sessions.attach(attachment, SessionOwner::Connection(client));
        self.report_detached(attachment.session, previous_owner, Detach::Moved, endpoint);
    }

    /// Tells the owner of a session that its lease now lasts `until`.
    pub(super) fn session_renewed(
        &mut self,
        session: SessionId,
        epoch: u64,
        until: Duration,
        endpoint: &mut dyn Endpoint,
    ) {
        match self.routes.sessions.owner_in(session, epoch) {
            Some(SessionOwner::Handle(handle)) => {
                let cell = Arc::clone(&handle.cell);
                cell.expiry.renew(until, &self.shared.clock);
                // With the option `fast_takeover`, the session asks for a shorter TTL, which this
                // renewal may have granted.
                let logger = || self.shared.logger();
                let sessions = &mut self.routes.sessions;
                if let Some(ttl) = sessions.check_shortening(endpoint, session, self.now, logger) {
                    cell.set_ttl(ttl);
                }
            }
            Some(&SessionOwner::Connection(client)) => {
                // A session that has ended since is about to be detached.
                let Some(ttl) = endpoint.session_ttl(session) else { return };
                // `until` is the time of the keep-alive plus `reliable_ttl`, the part of the TTL
                // that a holder may rely on. A remote client has another clock and cannot use
                // `until`. This member's server for remote clients therefore gets `asked`, the time
                // of the keep-alive, to tell the client which of its keep-alives is confirmed.
                let reliable_ttl = endpoint.earliest_end(Duration::ZERO, ttl);
                let asked = until.saturating_sub(reliable_ttl);
                self.routes.route(client, Routed::Renewed { session, until, asked, ttl });
            }
            None => {}
        }
    }

    /// Notifies the local owner, if any, that its attachment has ended.
    pub(super) fn report_detached(
        &mut self,
        session: SessionId,
        owner: Option<SessionOwner>,
        cause: Detach,
        endpoint: &mut dyn Endpoint,
    ) {
        match owner {
            Some(SessionOwner::Handle(handle)) => {
                handle.cell.end(cause);
                // The session's contenders for locks and elections end with it.
                let error = session_over_error(&handle.cell);
                self.runners.session_over(session, &error, endpoint, &mut self.routes);
                self.update_holders();
            }
            Some(SessionOwner::Connection(client)) => {
                self.routes.route(client, Routed::Detached { session, cause });
            }
            None => {}
        }
    }

    /// Asks for a new lease in `session`. That is a write, so it must not overtake a refused one.
    /// `seen` counts the refusals that the caller had read when it made the call.
    pub(super) fn grant_lease(
        &mut self,
        session: Session,
        seen: Seen,
        ttl: Duration,
        promise: Promise<Lease>,
        endpoint: &mut dyn Endpoint,
    ) {
        let cell = Arc::clone(session.cell());
        let now = self.now;
        let txn = Txn::new(Op::Grant { ttl });
        self.write(
            &cell,
            seen,
            txn,
            promise,
            |promise| Waiter::Granted(promise, session, now),
            endpoint,
        );
    }

    /// Handles the response to [`grant_lease`](Self::grant_lease), and returns the lease's handle.
    pub(super) fn lease_granted(
        &mut self,
        response: Output,
        session: Session,
        requested_at: Duration,
        endpoint: &dyn Endpoint,
    ) -> Result<Lease, Error> {
        let Outcome::Granted { lease, ttl } = written(Ok(response))?.outcome else {
            return Err(Error::unexpected_write_response());
        };
        // The lease may have started at any time after the request, so its earliest expiry counts
        // from the request.
        let until = endpoint.earliest_end(requested_at, ttl);
        let cell = LeaseCell::new(lease, ttl, session, until);
        Ok(self.start_keep_alives(cell, first_keep_alive(until, ttl)))
    }

    /// Creates a handle for a lease that was granted earlier. Unless the lease already has a handle
    /// here, that takes a read of its TTL.
    pub(super) fn keep_lease(
        &mut self,
        session: Session,
        lease: LeaseId,
        promise: Promise<Lease>,
        endpoint: &mut dyn Endpoint,
    ) {
        if let Some(cell) = self.kept_lease(session.id(), lease) {
            promise.fill(Ok(Lease::new(cell)));
            return;
        }
        let caller = Caller::Session(session.id());
        let read = Read { caller, op: ReadOp::Lease(lease), consistency: Consistency::Local };
        self.routes.read(read, promise, |promise| Waiter::KeptLease(promise, session), endpoint);
    }

    /// Handles the response to [`keep_lease`](Self::keep_lease), and returns the lease's handle.
    pub(super) fn lease_found(
        &mut self,
        response: Output,
        session: Session,
    ) -> Result<Lease, Error> {
        let ReadOutcome::Lease(stat) = found(Ok(response))?.outcome else {
            return Err(Error::unexpected_read_response());
        };
        // The lease is not guaranteed until a keep-alive commits, so send one now.
        let until = Duration::ZERO;
        let cell = LeaseCell::new(stat.lease, stat.ttl, session, until);
        Ok(self.start_keep_alives(cell, self.now))
    }

    /// Tells the owner of a session that one of its additional leases now lasts `until`.
    pub(super) fn lease_renewed(
        &mut self,
        session: SessionId,
        epoch: u64,
        lease: LeaseId,
        until: Duration,
    ) {
        match self.routes.sessions.owner_in(session, epoch) {
            Some(SessionOwner::Handle(_)) => {
                if let Some(cell) = self.kept_lease(session, lease) {
                    cell.expiry.renew(until, &self.shared.clock);
                }
            }
            Some(&SessionOwner::Connection(client)) => {
                self.routes.route(client, Routed::LeaseRenewed { session, lease, until });
            }
            None => {}
        }
    }

    /// Tells the owner of a session that one of its additional leases has ended.
    pub(super) fn lease_ended(&mut self, session: SessionId, epoch: u64, lease: LeaseId) {
        match self.routes.sessions.owner_in(session, epoch) {
            Some(SessionOwner::Handle(_)) => {
                let kept = self.routes.sessions.forget_lease(session, lease);
                if let Some(cell) = kept.and_then(|cell| cell.upgrade()) {
                    cell.end();
                }
            }
            Some(&SessionOwner::Connection(client)) => {
                self.routes.route(client, Routed::LeaseEnded { session, lease });
            }
            None => {}
        }
    }

    /// Returns the state of a lease if it has handles here.
    fn kept_lease(&self, session: SessionId, lease: LeaseId) -> Option<Arc<LeaseCell>> {
        self.routes.sessions.lease(session, lease)?.upgrade()
    }

    /// Returns the handle of a lease. Its keep-alives are sent from the time `first_at` on, for as
    /// long as the handle or a clone of it exists.
    fn start_keep_alives(&mut self, cell: LeaseCell, first_at: Duration) -> Lease {
        let cell = Arc::new(cell);
        let lease = Lease::new(Arc::clone(&cell));
        let session = lease.session().id();
        self.routes.sessions.keep_lease(
            session,
            cell.id,
            Arc::downgrade(&cell),
            cell.ttl,
            first_at,
        );
        lease
    }
}
