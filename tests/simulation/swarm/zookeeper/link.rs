//! One connection of a ZooKeeper client: its handshake, its pings and its pending requests.
//!
//! It keeps the times of ZooKeeper's own client: it pings after a third of the session timeout
//! without a request, and gives up after two thirds without a packet. Responses must come in the
//! order of the requests.

use std::{cell::Cell, collections::VecDeque, rc::Rc, time::Duration};

use super::Purpose;
use crate::{
    sim::clients::Socket,
    zookeeper::{ConnectRequest, ConnectResponse, OpCode, ReplyHeader, Request, Response},
};

pub(super) struct Link {
    socket: Socket,
    /// The session's timeout, once the handshake is answered.
    timeout: Option<Duration>,
    /// The time at which the client leaves, unless it hears from the server until then.
    gives_up_at: Duration,
    /// The time at which the client leaves on purpose, to test a reconnection.
    leaves_at: Duration,
    /// The time of the last request.
    sent_at: Duration,
    last_xid: i32,
    /// The unanswered requests, oldest first, each with its xid and with the `Purpose` by which the
    /// client handles its response.
    pending: VecDeque<(i32, OpCode, Purpose)>,
}

/// What a client needs to resume its session on another connection.
pub(super) struct Session {
    pub(super) id: i64,
    password: Vec<u8>,
}

/// A packet from the server.
pub(super) enum Arrival<'a> {
    /// The response to the handshake. `None` if the session has expired.
    Session(Option<Session>),
    /// An event for this path.
    Event(&'a str),
    Response(Purpose, ReplyHeader, Response<'a>),
}

impl Link {
    /// Sends the handshake, which resumes `session` or opens a new one.
    pub(super) fn new(
        socket: Socket,
        session: Option<&Session>,
        last_zxid_seen: i64,
        timeout: Duration,
        gives_up_at: Duration,
    ) -> Self {
        let handshake = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen,
            timeout: timeout.as_millis() as i32,
            // An id of 0 and a password of zeros ask for a new session.
            session: session.map_or(0, |session| session.id),
            password: Some(session.map_or(&[0; 16], |session| &session.password)),
            read_only: Some(false),
        };
        let mut packet = Vec::new();
        handshake.encode(&mut packet);
        socket.send(&packet);
        Self {
            socket,
            timeout: None,
            gives_up_at,
            leaves_at: Duration::MAX,
            sent_at: Duration::ZERO,
            last_xid: 0,
            pending: VecDeque::new(),
        }
    }

    /// Returns whether the handshake was answered.
    pub(super) fn is_open(&self) -> bool {
        self.timeout.is_some()
    }

    /// Returns whether the connection is closed, or the client must leave it.
    pub(super) fn is_over(&self, now: Duration) -> bool {
        self.socket.is_closed() || now >= self.gives_up_at.min(self.leaves_at)
    }

    pub(super) fn leave_at(&mut self, time: Duration) {
        self.leaves_at = time;
    }

    /// Returns a flag that is set if the server resumes the session after the client has closed
    /// this connection. The server then accepts the writes that were sent on the abandoned
    /// connection, which it cannot prevent.
    pub(super) fn was_resumed_late(&self) -> Rc<Cell<bool>> {
        self.socket.was_resumed_late()
    }

    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether a write is pending whose result the check of linearizability needs.
    pub(super) fn has_register_write(&self) -> bool {
        self.pending.iter().any(|(_, _, purpose)| matches!(purpose, Purpose::Write(_)))
    }

    pub(super) fn send(&mut self, request: &Request<'_>, purpose: Purpose, now: Duration) {
        self.last_xid += 1;
        let xid = if *request == Request::Ping { PING_XID } else { self.last_xid };
        let mut packet = Vec::new();
        request.encode(xid, &mut packet);
        self.socket.send(&packet);
        self.pending.push_back((xid, request.op(), purpose));
        self.sent_at = now;
    }

    pub(super) fn close_session(&mut self) {
        self.send(&Request::CloseSession, Purpose::Close, self.sent_at);
    }

    pub(super) fn ping_if_due(&mut self, now: Duration) {
        if self.timeout.is_some_and(|timeout| now >= self.sent_at + timeout / 3) {
            self.send(&Request::Ping, Purpose::Other, now);
        }
    }

    /// Returns the next packet. Pass it to [`decode`](Self::decode) before the next call.
    pub(super) fn receive(&mut self, now: Duration) -> Option<Vec<u8>> {
        let packet = self.socket.receive()?;
        // The first packet is the response to the handshake, which has the timeout.
        let granted = || ConnectResponse::decode(&packet).map_or(0, |response| response.timeout);
        let timeout = self.timeout.unwrap_or_else(|| Duration::from_millis(granted() as u64));
        self.gives_up_at = now + timeout * 2 / 3;
        Some(packet)
    }

    /// Decodes a packet from `receive`.
    ///
    /// # Errors
    ///
    /// Fails if the packet is malformed, or does not answer the oldest request.
    pub(super) fn decode<'a>(&mut self, packet: &'a [u8]) -> Result<Arrival<'a>, String> {
        let malformed = |error| format!("a packet is malformed: {error}");
        if self.timeout.is_none() {
            let response = ConnectResponse::decode(packet).map_err(malformed)?;
            self.timeout = Some(Duration::from_millis(response.timeout as u64));
            let password = response.password.unwrap_or_default().to_vec();
            let session = Session { id: response.session, password };
            // A timeout of 0 is ZooKeeper's way to say that the session has expired.
            return Ok(Arrival::Session((response.timeout > 0).then_some(session)));
        }
        if packet.starts_with(&EVENT_XID.to_be_bytes()) {
            let (_, Response::Event(event)) = Response::decode(None, packet).map_err(malformed)?
            else {
                unreachable!("a packet without an operation is an event");
            };
            return Ok(Arrival::Event(event.path));
        }
        let (xid, op, purpose) = self.pending.pop_front().ok_or("a response has no request")?;
        let (header, response) = Response::decode(Some(op), packet).map_err(malformed)?;
        if header.xid != xid {
            return Err(format!("response {} has come in place of {xid}", header.xid));
        }
        Ok(Arrival::Response(purpose, header, response))
    }

    /// Closes the socket, and returns the purposes of the unanswered requests.
    pub(super) fn close(self) -> impl Iterator<Item = Purpose> {
        self.pending.into_iter().map(|(_, _, purpose)| purpose)
    }
}

/// The xid that ZooKeeper's protocol reserves for events.
const EVENT_XID: i32 = -1;
/// The xid that ZooKeeper's protocol reserves for pings.
const PING_XID: i32 = -2;
