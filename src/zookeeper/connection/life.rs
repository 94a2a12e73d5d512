//! The session lifecycle of a connection. Client activity triggers keep-alives, and the member
//! confirms when the cluster has renewed the session.

use std::time::Duration;

use super::{Connection, Phase};
use crate::{
    base::{
        id::{Secret, SessionId, Zxid},
        op::OpError,
    },
    client::{Error, GatewayRequest},
    core::{
        node::Attachment,
        request::{Detach, RequestError},
    },
    zookeeper::{
        code::OpCode,
        jute::Jute,
        record::{ConnectRequest, ConnectResponse, RequestHeader},
    },
};

impl Connection {
    /// Handles the handshake by resuming the given session or opening a new one.
    pub(super) fn connect(&mut self, packet: &[u8]) {
        let Ok(request) = ConnectRequest::decode(packet) else {
            return self.abort();
        };
        let says_read_only = request.read_only.is_some();
        let resumes = request.session != 0;
        self.phase = Phase::Opening { says_read_only, resumes };
        // The member must have applied this zxid before it serves the client, whose reads would
        // otherwise go back in time.
        let seen = Zxid::new(u64::try_from(request.last_zxid_seen).unwrap_or(0));
        let identities = self.session_identities();
        if !resumes {
            let requested_ttl = Duration::from_millis(u64::try_from(request.timeout).unwrap_or(0));
            let ttl = requested_ttl.max(self.options.timeout_min).min(self.options.timeout_max);
            let secret = self.secret;
            return self.member_requests.push(GatewayRequest::Open {
                secret,
                ttl,
                identities,
                seen,
            });
        }
        let session = u64::try_from(request.session).ok().and_then(SessionId::new);
        let password = request.password.and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
        // No session has an id or a password of that form.
        let Some((session, password)) = session.zip(password) else {
            return self.respond_expired(says_read_only);
        };
        self.secret = Secret::from_bytes(password);
        let secret = self.secret;
        self.member_requests.push(GatewayRequest::Attach { session, secret, identities, seen });
    }

    /// Responds to the handshake once the member has opened or resumed the session, or failed to.
    pub(super) fn finish_handshake(
        &mut self,
        result: Result<Attachment, Error>,
        says_read_only: bool,
        now: Duration,
    ) {
        let attachment = match result {
            Ok(attachment) => attachment,
            // As in ZooKeeper, a wrong password looks like an expired session.
            Err(Error::Request(RequestError::Op(
                OpError::SessionEnded { .. } | OpError::BadSecret { .. },
            ))) => return self.respond_expired(says_read_only),
            // The client will try another server.
            Err(_) => return self.abort(),
        };
        let session = i64::try_from(attachment.session.as_u64()).unwrap_or(i64::MAX);
        let timeout = i32::try_from(attachment.ttl.as_millis()).unwrap_or(i32::MAX);
        self.session = Some(attachment);
        self.phase = Phase::Serving;
        self.unconfirmed_since = None;
        // The statistics count the handshake as a `createSession` request.
        let header = RequestHeader { xid: 0, op: OpCode::CreateSession.number() };
        self.traffic.answered(&header, (self.last_activity, now), self.wire_zxid());
        self.last_keep_alive = now;
        self.last_activity = now;
        let secret = self.secret.to_bytes();
        let response = ConnectResponse {
            protocol_version: 0,
            timeout,
            session,
            password: Some(&secret),
            // Members have no read-only mode. Old clients neither send nor expect the field.
            read_only: says_read_only.then_some(false),
        };
        self.outbox.packet(|out| response.write(out));
    }

    /// Responds to the handshake with "session expired", which is encoded as a timeout of 0.
    fn respond_expired(&mut self, says_read_only: bool) {
        let response = ConnectResponse {
            protocol_version: 0,
            timeout: 0,
            session: 0,
            password: Some(&[0; 16]),
            read_only: says_read_only.then_some(false),
        };
        self.traffic.sent += 1;
        self.outbox.packet(|out| response.write(out));
        self.phase = Phase::Closing;
    }

    /// Sends a keep-alive soon after client activity, at most once per interval.
    pub(super) fn keep_alive(&mut self, now: Duration) {
        let interval = (self.timeout() / KEEP_ALIVES_PER_TIMEOUT).min(KEEP_ALIVE_INTERVAL_MAX);
        let due = now.saturating_sub(self.last_keep_alive) >= interval;
        // Only activity since the last keep-alive renews the session, so that the session of a
        // silent client expires.
        if self.last_activity > self.last_keep_alive && due && self.session.is_some() {
            self.last_keep_alive = now;
            self.unconfirmed_since.get_or_insert(now);
            self.member_requests.push(GatewayRequest::KeepAlive);
        }
    }

    /// Records that the cluster has renewed the session, which now lasts at least to `until`.
    pub(super) fn renewed(&mut self, until: Duration) {
        self.unconfirmed_since = None;
        if let Some(session) = &mut self.session {
            session.until = session.until.max(until);
        }
    }

    /// Returns whether the client is active but the member cannot renew its session. The client
    /// must be disconnected before the session expires in the cluster, so that it has time to
    /// resume the session on another member.
    pub(super) fn is_cut_off(&self, now: Duration) -> bool {
        // `unconfirmed_since` is the time of the oldest keep-alive that the member has not
        // confirmed, and `until` is the session's earliest expiry. Both conditions are needed: a
        // slow confirmation is harmless while the session has time left, and a session that is
        // about to expire may just have a keep-alive in flight.
        let margin = self.timeout() / KEEP_ALIVES_PER_TIMEOUT;
        let is_overdue =
            self.unconfirmed_since.is_some_and(|since| now.saturating_sub(since) >= margin);
        let expires_soon =
            self.session.is_some_and(|attached| now.saturating_add(margin) >= attached.until);
        is_overdue && expires_soon
    }

    /// Returns whether the output must wait for the next renewal (docs/design/anchor.md, "ZooKeeper
    /// clients").
    ///
    /// A client trusts its session for two thirds of the timeout after each packet. With automatic
    /// recovery (`is_replaceable`), another cluster may grant the same locks after `session.until`,
    /// the earliest expiry. If this process paused, it could not close the connection by then. A
    /// packet is therefore sent only if the trust that it gives ends by `session.until`.
    pub(super) fn withholds_output(&self) -> bool {
        let Some(session) = &self.session else { return false };
        self.is_replaceable && self.now.saturating_add(session.ttl / 3 * 2) > session.until
    }

    /// Handles a session that has ended or moved to another connection.
    pub(super) fn handle_detach(&mut self, cause: Detach) {
        self.session = None;
        // `Leave` tells the member that this connection no longer uses the session.
        self.member_requests.push(GatewayRequest::Leave);
        match cause {
            // The session was closed. The response to the close is the last output, and must be
            // sent.
            Detach::Closed => self.phase = Phase::Closing,
            // The client learns the state of its session when it reconnects.
            Detach::Expired | Detach::Moved | Detach::NodeEnded | Detach::RolledBack => {
                self.abort()
            }
        }
    }

    /// Returns the session timeout, or the minimum timeout if there is no session.
    pub(super) fn timeout(&self) -> Duration {
        self.session.map_or(self.options.timeout_min, |attached| attached.ttl)
    }
}

/// The minimum number of keep-alives per session timeout for an active client.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 6;
/// The longest interval between the keep-alives for an active client.
///
/// A crash of the member can lose the keep-alive for the client's last packet. The session must
/// then still last for its timeout after that packet. A leader delays expiry by its renewal
/// interval, the time for which it collects keep-alives (500 ms by default). That delay covers this
/// constant plus the listener's tick (100 ms).
const KEEP_ALIVE_INTERVAL_MAX: Duration = Duration::from_millis(400);
