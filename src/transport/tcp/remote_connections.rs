//! The connections of remote clients, between this member's sockets and its node.
//!
//! In each turn of the event loop, [`RemoteConnections`] moves the node's responses from the
//! [`RemoteQueue`] to the [`ConnectionBacklog`] of their connections, writes and reads the sockets
//! that have work, and passes the decoded requests to the node's inbox.
//!
//! Invariants: no requests are read from a client that does not read its responses. An idle
//! connection holds no large buffer. A connection that stays silent is closed.
//!
//! A `Member` can replace its node while the sockets stay open, and each node gets its own queue. A
//! connection's socket number identifies it both to the event loop and to the node.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    io::{self, Read as _, Write as _},
    mem,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use foldhash::fast::FixedState;
use mio::event::Event;
use slog::{debug, warn};

use super::{
    frames::{PREFIX_BYTES, length_of, prefix_of},
    network::LocalContext,
};
use crate::{
    base::{
        collections::SlabMap,
        cost::Spent,
        flow::TURN_WORK_MAX,
        id::NodeId,
        op::{DigestId, Identities, Identity},
    },
    core::remote::{
        CLIENT_SILENCE_MAX, ClientMessage, ClientPayload, ConnectionBacklog, ConnectionEvent,
        RemoteQueue, ServerMessage,
    },
    sys::net::{Registration, Stream},
};

/// The sockets of all remote clients of a member.
#[derive(Debug, Default)]
pub(super) struct RemoteConnections {
    /// The connections, by socket number.
    connections: HashMap<usize, RemoteConnection, FixedState>,
    /// The number of connections from each IP address that has any.
    by_address: HashMap<IpAddr, usize, FixedState>,
    /// The source addresses of the connections without encryption, by socket number.
    pub(super) unencrypted: SlabMap<usize, IpAddr>,
    /// The connections that may have work to do, so that a turn need not visit thousands of idle
    /// ones.
    touched: Vec<usize>,
    /// The queue to the current node.
    remote_queue: Option<Arc<RemoteQueue>>,
    /// The id of the latest queue. Each node gets a new queue, whose id distinguishes its
    /// connections from those of other queues.
    last_queue_id: u64,
    /// The buffer into which the queue's messages are taken, each with the number of its
    /// connection. It is kept for its allocation.
    responses: Vec<(u64, ServerMessage)>,
    /// The events for the node that this turn has collected, each with its socket number.
    connection_events: Vec<(u64, ConnectionEvent)>,
    /// The read buffer that all connections share.
    buffer: Vec<u8>,
    /// The time of the next check for idle connections.
    next_idle_check: Duration,
    /// Whether the node's copy of the peers' addresses, which it passes on to clients, is to be
    /// refreshed.
    needs_addresses: bool,
}

/// The connection of one remote client.
#[derive(Debug)]
struct RemoteConnection {
    stream: Stream,
    address: SocketAddr,
    /// The client's identities for ACLs: its IP address, its certificate and its logins.
    identities: Vec<Identity>,
    /// The received part of an incomplete frame.
    partial_frame: BytesMut,
    /// The messages that wait to be sent. It also counts the requests that have been `received` but
    /// not answered, and so decides whether more are read (`takes_more`).
    backlog: ConnectionBacklog,
    /// The bytes being written, of which `written` have been sent.
    out: Vec<u8>,
    written: usize,
    last_received: Duration,
    /// Whether the connection is listed in `RemoteConnections::touched`.
    is_touched: bool,
}

/// A remote client whose handshake was accepted.
#[derive(Debug)]
pub(super) struct AcceptedClient {
    pub(super) number: usize,
    pub(super) stream: Stream,
    pub(super) address: SocketAddr,
    pub(super) has_member_credentials: bool,
}

impl RemoteConnections {
    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }

    /// Returns the number of connections from `address`.
    pub(super) fn count_from(&self, address: IpAddr) -> usize {
        self.by_address.get(&address).copied().unwrap_or(0)
    }

    /// Handles a readiness event. Returns `false` if the socket is not that of a remote client.
    pub(super) fn notice(&mut self, number: usize, event: &Event) -> bool {
        let Some(connection) = self.connections.get_mut(&number) else { return false };
        connection.stream.notice(event);
        connection.touch(number, &mut self.touched);
        true
    }

    /// Moves the sockets to another event loop.
    pub(super) fn move_to(
        &mut self,
        local: &LocalContext,
        registration: &Registration,
    ) -> io::Result<()> {
        for (&number, connection) in &mut self.connections {
            connection.stream.deregister(&local.registration);
            connection.stream.register(registration, number)?;
            connection.touch(number, &mut self.touched);
        }
        if let Some(remote_queue) = &self.remote_queue {
            // A response of the node must schedule a turn on the new event loop.
            let service_waker = registration.service_waker().clone();
            remote_queue.outgoing.set_waker(move || service_waker.wake());
        }
        Ok(())
    }

    /// Starts to serve a client that has completed its handshake.
    pub(super) fn admit(
        &mut self,
        accepted_client: AcceptedClient,
        local: &LocalContext,
        now: Duration,
    ) {
        let AcceptedClient { number, stream, address, has_member_credentials } = accepted_client;
        if !stream.is_encrypted() {
            self.unencrypted.insert(number, address.ip());
        }
        let identities = connection_identities(&stream, address);
        debug!(local.options.logger, "a client has connected"; "address" => %address,
            "identities" => ?identities);
        let mut connection = RemoteConnection {
            stream,
            address,
            identities: identities.clone(),
            partial_frame: BytesMut::new(),
            backlog: ConnectionBacklog::default(),
            out: Vec::new(),
            written: 0,
            last_received: now,
            is_touched: false,
        };
        connection.touch(number, &mut self.touched);
        self.connections.insert(number, connection);
        *self.by_address.entry(address.ip()).or_default() += 1;
        // The node tells a new client the addresses of the other members.
        self.needs_addresses = true;
        self.connection_events
            .push((number as u64, ConnectionEvent::Connected(with_superuser(identities, local))));
        self.connection_events.push((number as u64, ConnectionEvent::Address(address.to_string())));
        if has_member_credentials {
            self.connection_events.push((number as u64, ConnectionEvent::MemberCredentials));
        }
    }

    /// Reads requests and writes responses, a bounded amount. Returns whether work remains, and the
    /// time at which a turn is due even without an event. `addresses` returns the addresses of the
    /// other members.
    pub(super) fn turn(
        &mut self,
        local: &LocalContext,
        addresses: impl Fn() -> BTreeMap<NodeId, String>,
        now: Duration,
    ) -> (bool, Duration) {
        self.take_responses(local);
        // A member without remote clients needs no buffer.
        if self.buffer.is_empty() && !self.connections.is_empty() {
            self.buffer = vec![0; READ_BYTES];
        }
        self.serve_touched(local, now);

        if now >= self.next_idle_check {
            // If the limit was reached, there may be more to close, so the next turn checks again.
            if self.close_idle(local, now) < IDLE_CLOSES_MAX {
                self.next_idle_check = now.saturating_add(IDLE_CHECK_INTERVAL);
            }
            // The addresses may change, so they are refreshed at the same interval.
            self.needs_addresses = true;
        }
        self.hand_over(local, addresses);
        let next = if self.connections.is_empty() { Duration::MAX } else { self.next_idle_check };
        (!self.touched.is_empty(), next)
    }

    /// Writes to and reads from the connections that may have work, within the budget of a turn.
    fn serve_touched(&mut self, local: &LocalContext, now: Duration) {
        // The budget keeps a turn short enough for heartbeats. `Spent` counts work, not time.
        let began = Spent::now();
        let mut touched = mem::take(&mut self.touched).into_iter();
        while began.elapsed() < TURN_WORK_MAX {
            let Some(number) = touched.next() else { break };
            let Some(connection) = self.connections.get_mut(&number) else { continue };
            connection.is_touched = false;
            let events = &mut self.connection_events;
            match connection.serve(number, &mut self.buffer, events, local, now) {
                Ok(()) if connection.has_work() => connection.touch(number, &mut self.touched),
                Ok(()) => {}
                Err(error) => self.close(number, &error.to_string(), local),
            }
        }
        // The connections that have not had their turn go first in the next.
        self.touched.splice(..0, touched);
    }

    /// Moves the node's messages to their connections. Closes all of them if the node has stopped.
    fn take_responses(&mut self, local: &LocalContext) {
        let Some(remote_queue) = self.remote_queue.clone() else { return };
        remote_queue.outgoing.take(&mut self.responses);
        for (number, message) in self.responses.drain(..) {
            let Ok(number) = usize::try_from(number) else { continue };
            let Some(connection) = self.connections.get_mut(&number) else { continue };
            connection.backlog.push(message);
            connection.touch(number, &mut self.touched);
        }

        if remote_queue.outgoing.is_over() {
            // The node has stopped. The clients reconnect to another member, or to the next node of
            // this member.
            self.remote_queue = None;
            self.connection_events.clear();
            for number in self.connections.keys().copied().collect::<Vec<_>>() {
                if let Some(connection) = self.connections.get_mut(&number) {
                    // Send the final responses if the socket accepts them.
                    let _ = connection.write(usize::MAX);
                }
                self.close(number, "the node has ended", local);
            }
        }
    }

    /// Closes up to [`IDLE_CLOSES_MAX`] connections that are silent or do not read their responses,
    /// and returns their number.
    fn close_idle(&mut self, local: &LocalContext, now: Duration) -> usize {
        let idle = self
            .connections
            .iter()
            .filter_map(|(&number, connection)| Some((number, connection.idle_reason(now)?)));
        let idle: Vec<_> = idle.take(IDLE_CLOSES_MAX).collect();
        for &(number, why) in &idle {
            self.close(number, why, local);
        }
        idle.len()
    }

    fn close(&mut self, number: usize, why: &str, local: &LocalContext) {
        self.unencrypted.remove(&number);
        let Some(mut connection) = self.connections.remove(&number) else { return };
        if let Entry::Occupied(mut count) = self.by_address.entry(connection.address.ip()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        connection.stream.deregister(&local.registration);
        self.connection_events.push((number as u64, ConnectionEvent::Disconnected));
        debug!(local.options.logger, "client connection closed";
            "address" => %connection.address, "why" => why);
    }

    /// Passes the peers' addresses and the connection events to the node. Creates the queue for its
    /// responses if there is none.
    fn hand_over(
        &mut self,
        local: &LocalContext,
        addresses: impl Fn() -> BTreeMap<NodeId, String>,
    ) {
        // A member without remote clients needs no queue.
        if self.connection_events.is_empty() && self.connections.is_empty() {
            return;
        }
        let last_queue_id = &mut self.last_queue_id;
        let remote_queue = self.remote_queue.get_or_insert_with(|| {
            *last_queue_id += 1;
            let service_waker = local.registration.service_waker().clone();
            Arc::new(RemoteQueue::new(*last_queue_id, move || service_waker.wake()))
        });
        if mem::take(&mut self.needs_addresses) {
            *remote_queue.addresses.lock() = addresses();
        }
        if !self.connection_events.is_empty() {
            local.inbox.connection_events(remote_queue, mem::take(&mut self.connection_events));
        }
    }
}

impl RemoteConnection {
    /// Adds the connection to `touched`, unless it is already there.
    fn touch(&mut self, number: usize, touched: &mut Vec<usize>) {
        if !self.is_touched {
            self.is_touched = true;
            touched.push(number);
        }
    }

    /// Returns whether the connection can read or write more without a new readiness event.
    fn has_work(&self) -> bool {
        (self.stream.is_readable() && self.backlog.takes_more())
            || (self.written == self.out.len() && self.backlog.has_sendable())
    }

    /// Returns the reason to close a connection that is silent, or whose backlog has too many
    /// unsent messages.
    fn idle_reason(&self, now: Duration) -> Option<&'static str> {
        if now.saturating_sub(self.last_received) >= CLIENT_SILENCE_MAX {
            Some("idle timeout")
        } else if self.backlog.is_overlong() {
            Some("the client is not reading its responses")
        } else {
            None
        }
    }

    /// Writes and reads the connection's share of a turn. An error means that it must be closed.
    fn serve(
        &mut self,
        number: usize,
        buffer: &mut [u8],
        connection_events: &mut Vec<(u64, ConnectionEvent)>,
        local: &LocalContext,
        now: Duration,
    ) -> io::Result<()> {
        self.write(WRITES_PER_TURN)?;
        self.read(number, buffer, connection_events, local, now)?;
        // Queued events keep old values in memory, so too many close the connection. The client
        // then resumes its watches on a new one.
        if self.backlog.has_too_many_events() {
            return Err(io::Error::other("the client is not reading its watch events"));
        }
        Ok(())
    }

    /// Reads one block, and decodes the complete frames.
    fn read(
        &mut self,
        number: usize,
        buffer: &mut [u8],
        connection_events: &mut Vec<(u64, ConnectionEvent)>,
        local: &LocalContext,
        now: Duration,
    ) -> io::Result<()> {
        if !self.stream.is_readable() || !self.backlog.takes_more() {
            return Ok(());
        }
        match self.stream.read(buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => self.partial_frame.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        }
        self.last_received = now;

        while let Some(frame) = self.next_frame(local.options.frame_bytes_max)? {
            for message in ClientMessage::all(frame) {
                let message = message.map_err(|error| {
                    warn!(local.options.logger, "closing a client connection: its message is \
                        malformed or from a newer release";
                        "address" => %self.address, "why" => %error);
                    io::Error::new(io::ErrorKind::InvalidData, error)
                })?;
                connection_events.push((number as u64, self.handle_message(message, local)));
            }
        }

        if self.partial_frame.is_empty() {
            // Free the buffer, because a member may have thousands of idle clients.
            self.partial_frame = BytesMut::new();
        }
        Ok(())
    }

    /// Returns the event for a message. A login is handled here, so the node gets no password.
    fn handle_message(
        &mut self,
        mut message: ClientMessage,
        local: &LocalContext,
    ) -> ConnectionEvent {
        if let ClientPayload::Login { user, password } = &message.what {
            // A login is not verified. A wrong password yields an identity that no ACL lists.
            if let Ok(id) = DigestId::of_password(user, password.expose()) {
                self.identities.push(Identity::Digest(id));
            }
            // Leave room for the superuser identity. A login beyond the limit has no effect.
            self.identities.truncate(Identities::MAX - 1);
            return ConnectionEvent::Authenticated(with_superuser(self.identities.clone(), local));
        }
        self.backlog.received(&mut message);
        ConnectionEvent::Message(Box::new(message))
    }

    /// Splits off the next frame, without its prefix, if all of it has arrived.
    fn next_frame(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let Some(prefix) = self.partial_frame.first_chunk() else { return Ok(None) };
        let length = length_of(*prefix, bytes_max)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if self.partial_frame.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        let frame = self.partial_frame.split_to(PREFIX_BYTES + length).freeze();
        Ok(Some(frame.slice(PREFIX_BYTES..)))
    }

    /// Writes queued messages while the socket accepts them, in at most `frames` further frames.
    fn write(&mut self, mut frames: usize) -> io::Result<()> {
        loop {
            if self.written == self.out.len() {
                // The connection has had its share, and `has_work` brings it back in the next turn.
                if frames == 0 && self.backlog.has_sendable() {
                    return Ok(());
                }
                frames = frames.saturating_sub(1);
                self.fill();
            }
            if self.out.is_empty() {
                return Ok(());
            }
            match self.stream.write(&self.out[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Replaces `out` with one frame of the next queued messages, or empties it if none can be
    /// sent.
    fn fill(&mut self) {
        self.written = 0;
        // Free a large buffer, because the connection may now become idle.
        if self.out.capacity() > OUT_BYTES_KEPT {
            self.out = Vec::new();
        }
        self.out.clear();
        if !self.backlog.has_sendable() {
            return;
        }
        // The prefix has the frame's length, so it is filled in afterwards.
        self.out.extend_from_slice(&[0; PREFIX_BYTES]);
        self.backlog.fill(&mut self.out, OUT_BYTES);
        let prefix = prefix_of(self.out.len() - PREFIX_BYTES);
        self.out[..PREFIX_BYTES].copy_from_slice(&prefix);
    }
}

/// Returns the identities that the connection itself establishes: IP address and certificate.
fn connection_identities(stream: &Stream, address: SocketAddr) -> Vec<Identity> {
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        expect(unused_mut, reason = "there are no certificates")
    )]
    let mut all = vec![Identity::Ip(address.ip().to_canonical())];
    #[cfg(feature = "tls-no-provider")]
    if let Some(subject) = stream.certificate().and_then(crate::transport::tls::subject) {
        all.extend(crate::base::op::Subject::new(&subject).ok().map(Identity::X509));
    }
    #[cfg(not(feature = "tls-no-provider"))]
    let _ = stream;
    all
}

/// Adds the superuser identity if the option `superusers` lists one of `identities`.
fn with_superuser(mut identities: Vec<Identity>, local: &LocalContext) -> Identities {
    if identities.iter().any(|identity| local.options.superusers.contains(identity)) {
        identities.push(Identity::Super);
    }
    // This fails only for more than `Identities::MAX`, which the callers prevent.
    Identities::new(identities).unwrap_or_default()
}

/// The size of one read.
const READ_BYTES: usize = 64 << 10;
/// The size up to which queued messages are batched into one frame.
const OUT_BYTES: usize = 64 << 10;
/// The capacity of the write buffer that an idle connection keeps.
const OUT_BYTES_KEPT: usize = 1 << 10;
/// The number of frames that one turn writes to a connection, so that the others get their turns.
const WRITES_PER_TURN: usize = 8;
/// The number of idle connections that one turn closes. In a partition, thousands of clients fall
/// silent together, and closing them all at once can delay heartbeats enough to cause an election.
const IDLE_CLOSES_MAX: usize = 128;
/// The interval between checks for idle connections, each of which visits all of them.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
