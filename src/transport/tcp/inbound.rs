//! Incoming connections after their handshake: frames from members, and discovery requests
//! (docs/design/frames.md, "Over TCP").
//!
//! Invariants: the number of connections is bounded, and each member id has at most two. A newer
//! connection never closes the oldest one while that is alive (docs/design/frames.md,
//! "Changing addresses").

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, Write},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bytes::{BufMut, Bytes};
use mio::event::Event;
use slog::info;
use thiserror::Error;

use super::{
    discovery::InboundDiscovery,
    frames::{FrameReader, StreamFault},
    handshakes::{Authenticated, Handshakes},
    hello::TcpRefusal,
    network::LocalContext,
    remote_connections::{AcceptedClient, RemoteConnections},
    responder::Rejection,
    status::InboundStatus,
};
use crate::{
    base::{collections::SmallMap, id::NodeId},
    sys::net::{Registration, Stream, is_kept_for_others},
};

/// The incoming connections and their counters.
#[derive(Debug)]
pub(super) struct Inbound {
    handshakes: Handshakes,
    /// By socket number, which is also the order of age.
    connections: BTreeMap<usize, Connection>,
    /// The connections of each member id, oldest first.
    members: SmallMap<NodeId, Vec<usize>>,
    /// The remote clients that have just completed their handshake.
    clients: Vec<AcceptedClient>,
    /// The members that have just completed their handshake.
    contacts: Vec<Contact>,
    status: InboundStatus,
}

#[derive(Debug)]
struct Connection {
    stream: Stream,
    address: SocketAddr,
    phase: Phase,
}

/// The use of a connection, which its hello has determined.
#[derive(Debug)]
enum Phase {
    PeerConnection(Box<PeerConnection>),
    /// A discovery connection.
    Discovery(Box<InboundDiscovery>),
}

/// An incoming connection from a member.
#[derive(Debug)]
struct PeerConnection {
    from: NodeId,
    reader: FrameReader,
    /// The time at which the last byte arrived.
    last_received: Duration,
    /// The time at which the inbox was last given a frame, or told of a partial one.
    last_reported: Duration,
    /// The time at which the peer was last sent a probe response.
    last_probe_response: Duration,
    /// Whether a newer connection has the same member id.
    is_superseded: bool,
    /// The frames to return on this connection. `None` if the peer accepts none.
    returned: Option<ReturnedFrames>,
    /// The bytes that remain to be written.
    unsent: Vec<u8>,
}

/// The frames to return to a peer on its own connection, oldest first. They are sent with the next
/// response to a liveness probe.
#[derive(Debug, Default)]
struct ReturnedFrames {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

impl ReturnedFrames {
    /// Adds a frame, and drops the oldest ones that no longer fit.
    fn push(&mut self, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
        while self.bytes > RETURNED_TOTAL_BYTES_MAX || self.frames.len() > RETURNED_FRAMES_MAX {
            self.bytes -= self.frames.pop_front().map_or(0, |oldest| oldest.len());
        }
    }
}

/// A new connection from a member. It proves that the member is running, which affects the outgoing
/// connection to it.
#[derive(Debug)]
pub(super) struct Contact {
    pub(super) peer: NodeId,
    /// Whether it has replaced a silent connection from another IP address.
    pub(super) has_moved: bool,
}

/// The result of a turn.
pub(super) struct Turn {
    /// Whether work is left, so that another turn is due at once.
    pub(super) more: bool,
    /// The time at which a turn is due even without an event.
    pub(super) next: Duration,
}

impl Inbound {
    pub(super) fn new(handshakes: Handshakes) -> Self {
        Self {
            handshakes,
            connections: BTreeMap::new(),
            members: SmallMap::new(),
            clients: Vec::new(),
            contacts: Vec::new(),
            status: InboundStatus::default(),
        }
    }

    pub(super) fn status(&self) -> InboundStatus {
        let handshakes = self.handshakes.status();
        InboundStatus {
            members: self.members.keys().copied().collect(),
            accepted: handshakes.accepted,
            accept_failures: handshakes.accept_failures,
            refused: handshakes.refused.clone(),
            ..self.status.clone()
        }
    }

    /// Returns the members that are connected without encryption, with their source addresses.
    pub(super) fn unencrypted(&self) -> impl Iterator<Item = (NodeId, IpAddr)> {
        self.connections.values().filter_map(|connection| match &connection.phase {
            Phase::PeerConnection(peer) if !connection.stream.is_encrypted() => {
                Some((peer.from, connection.address.ip()))
            }
            _ => None,
        })
    }

    /// Takes the remote clients that have completed their handshake since the last call.
    pub(super) fn take_clients(&mut self) -> Vec<AcceptedClient> {
        std::mem::take(&mut self.clients)
    }

    /// Takes the members that have completed their handshake since the last call.
    pub(super) fn take_contacts(&mut self) -> Vec<Contact> {
        std::mem::take(&mut self.contacts)
    }

    /// Handles a readiness event for a socket.
    pub(super) fn notice(&mut self, number: usize, event: &Event) {
        match self.connections.get_mut(&number) {
            Some(connection) => connection.stream.notice(event),
            None => self.handshakes.notice(number, event),
        }
    }

    /// Moves the sockets to another event loop.
    pub(super) fn move_to(
        &mut self,
        local: &LocalContext,
        registration: &Registration,
    ) -> io::Result<()> {
        self.handshakes.move_to(local, registration)?;
        for (&number, connection) in &mut self.connections {
            connection.stream.deregister(&local.registration);
            connection.stream.register(registration, number)?;
        }
        Ok(())
    }

    /// Queues a small frame for a member that dials this one but is not dialed itself.
    ///
    /// This carries refusals, and the acknowledgements with which a member catches up with a leader
    /// whose address it has yet to learn. It is too slow for a member to lead over it.
    pub(super) fn return_frame(&mut self, to: NodeId, frame: Bytes) {
        if frame.len() > RETURNED_FRAME_BYTES_MAX {
            return;
        }
        // Use the older connection, because the newer one may come from a copy of the member.
        let oldest = self.members.get(&to).and_then(|numbers| numbers.first());
        let connection = oldest.and_then(|number| self.connections.get_mut(number));
        if let Some(Connection { phase: Phase::PeerConnection(peer_connection), .. }) = connection {
            if let Some(returned) = &mut peer_connection.returned {
                returned.push(frame);
            }
        }
    }

    /// Drops the frames that wait to be returned on the incoming connections of `to`, because that
    /// member is dialed from now on.
    ///
    /// Such a connection may come from a copy of the member. If the node's greeting (`wire::Hello`)
    /// were still queued, the copy's reply would pass for that of the original.
    pub(super) fn drop_returned_frames(&mut self, to: NodeId) {
        for number in self.members.get(&to).into_iter().flatten() {
            if let Some(Connection { phase: Phase::PeerConnection(peer_connection), .. }) =
                self.connections.get_mut(number)
            {
                if let Some(returned) = &mut peer_connection.returned {
                    *returned = ReturnedFrames::default();
                }
            }
        }
    }

    /// Accepts connections, and reads from and writes to each, with a bounded amount of work.
    /// `clients` are the connected remote clients.
    pub(super) fn turn(
        &mut self,
        local: &LocalContext,
        clients: &RemoteConnections,
        now: Duration,
    ) -> Turn {
        for connection in self.handshakes.turn(local, now) {
            self.establish(connection, clients, local, now);
        }
        let next = self.handshakes.next_turn(&local.options);
        let mut turn = Turn { more: next <= now, next };
        // A cursor instead of an iterator, because connections are removed on the way.
        let mut cursor = 0;
        while let Some((&number, connection)) = self.connections.range_mut(cursor..).next() {
            cursor = number + 1;
            match connection.step(local, now, &mut self.status) {
                Ok(deadline) => {
                    turn.next = turn.next.min(deadline);
                    turn.more |= connection.stream.is_readable();
                }
                Err(end) => self.remove_connection(number, &end, local),
            }
        }
        turn
    }

    /// Takes the sender and the intended receiver of each connection that was meant for another
    /// member, with the address that it came from.
    pub(super) fn take_misdirected(&mut self) -> SmallMap<(NodeId, NodeId), IpAddr> {
        std::mem::take(&mut self.handshakes.misdirected)
    }

    /// Admits an authenticated connection if the limit for its kind allows it.
    fn establish(
        &mut self,
        new: Authenticated,
        clients: &RemoteConnections,
        local: &LocalContext,
        now: Duration,
    ) {
        let Authenticated { number, mut stream, address, hello, acceptance } = new;
        let options = &local.options;
        let from = hello.from;
        // A discovery request is addressed to a special id, in place of this member's.
        let is_discovery = Some(hello.to) == local.discovery_receiver();
        let has_room = if hello.is_member {
            // Discovery connections have their own limit, and a connected member only replaces one
            // of its connections.
            is_discovery
                || self.members.len() < options.connections_max
                || self.members.contains_key(&from)
        } else {
            // The clients of this turn are not in `clients` yet, but count too. The last places,
            // and the last file descriptors, are kept for addresses with few connections.
            let count = clients.len() + self.clients.len();
            let accepted = self.clients.iter().filter(|new| new.address.ip() == address.ip());
            let of_address = clients.count_from(address.ip()) + accepted.count();
            count < options.clients_max
                && !is_kept_for_others(options.clients_max, count, of_address)
                && self.handshakes.budget().admits_remote_client(&stream, of_address)
        };
        if !has_room {
            let rejection = Rejection::of(&hello, TcpRefusal::Full);
            return self.handshakes.refuse(stream, address, rejection, local, now);
        }
        let has_member_credentials = acceptance.has_member_credentials;
        if let Err(error) = acceptance.send(&mut stream) {
            return self.handshakes.refuse(stream, address, error.into(), local, now);
        }
        if !hello.is_member {
            let client = AcceptedClient { number, stream, address, has_member_credentials };
            return self.clients.push(client);
        }
        let phase = if is_discovery {
            self.make_room_for_discovery();
            let until = now.saturating_add(options.handshake_timeout);
            Phase::Discovery(Box::new(InboundDiscovery::new(address.ip(), until)))
        } else {
            self.add_member_connection(from, number);
            self.contacts.push(Contact { peer: from, has_moved: false });
            info!(options.logger, "a peer has connected"; "peer" => from.as_u64(),
                "address" => %address);
            Phase::PeerConnection(Box::new(PeerConnection {
                from,
                reader: FrameReader::new(options.frame_bytes_max),
                last_received: now,
                last_reported: now,
                last_probe_response: now,
                is_superseded: false,
                returned: hello.accepts_frames.then(ReturnedFrames::default),
                unsent: Vec::new(),
            }))
        };
        self.connections.insert(number, Connection { stream, address, phase });
    }

    /// Registers a new connection of a member id. It replaces all others but the oldest.
    fn add_member_connection(&mut self, from: NodeId, number: usize) {
        let numbers = self.members.entry(from).or_default();
        for replaced in numbers.split_off(numbers.len().min(1)) {
            self.connections.remove(&replaced);
        }
        let oldest = numbers.first().and_then(|oldest| self.connections.get_mut(oldest));
        if let Some(Connection { phase: Phase::PeerConnection(oldest), .. }) = oldest {
            oldest.is_superseded = true;
        }
        numbers.push(number);
    }

    /// Closes the oldest discovery connection if the limit is reached.
    fn make_room_for_discovery(&mut self) {
        let of_members: usize = self.members.values().map(Vec::len).sum();
        if self.connections.len() - of_members < DISCOVERY_CONNECTIONS_MAX {
            return;
        }
        let oldest = self
            .connections
            .iter()
            .find(|(_, connection)| matches!(connection.phase, Phase::Discovery(_)));
        if let Some((&oldest, _)) = oldest {
            self.connections.remove(&oldest);
        }
    }

    /// Removes a connection that has ended. If the peer has no other connection, the inbox is told
    /// of the disconnection.
    fn remove_connection(&mut self, number: usize, end: &End, local: &LocalContext) {
        match end {
            End::Fault(_) => self.status.damaged += 1,
            End::Silent => self.status.silent += 1,
            End::Closed | End::Io(_) => {}
        }
        let connection = self.connections.remove(&number);
        let Some(Connection { address, phase: Phase::PeerConnection(peer_connection), .. }) =
            connection
        else {
            return;
        };
        let from = peer_connection.from;
        let numbers = self.members.entry(from).or_default();
        numbers.retain(|other| *other != number);
        match numbers.first().and_then(|other| self.connections.get_mut(other)) {
            Some(Connection {
                address: other, phase: Phase::PeerConnection(remaining), ..
            }) => {
                remaining.is_superseded = false;
                // The peer has connected from a new IP address and left this connection open, so
                // the outgoing one probably leads to its old address too.
                let is_replaced = peer_connection.is_superseded && matches!(end, End::Silent);
                if is_replaced && other.ip() != address.ip() {
                    self.contacts.push(Contact { peer: from, has_moved: true });
                }
            }
            _ => {
                self.members.remove(&from);
                local.inbox.disconnected(from);
            }
        }
        info!(local.options.logger, "the connection of a peer has ended";
            "peer" => peer_connection.from.as_u64(), "address" => %address, "why" => %end);
    }
}

impl Connection {
    /// Reads and writes, and returns the time at which the connection times out.
    fn step(
        &mut self,
        local: &LocalContext,
        now: Duration,
        status: &mut InboundStatus,
    ) -> Result<Duration, End> {
        match &mut self.phase {
            Phase::PeerConnection(peer_connection) => {
                peer_connection.read(&mut self.stream, local, now, status)?;
                peer_connection.write(&mut self.stream)?;
                let mut silence_max = local.options.silence_max;
                if peer_connection.is_superseded {
                    // The peer has usually restarted or reconnected without closing this
                    // connection, so two missed probes suffice to close it.
                    silence_max = silence_max.min(local.options.probe_interval.saturating_mul(2));
                }
                let silent_at = peer_connection.last_received.saturating_add(silence_max);
                if now >= silent_at { Err(End::Silent) } else { Ok(silent_at) }
            }
            Phase::Discovery(discovery) => {
                let discovery_handler = local.discovery_handler.as_ref().ok_or(End::Closed)?;
                let stepped =
                    discovery.step(&mut self.stream, discovery_handler).map_err(End::Io)?;
                stepped.map_err(End::Fault)?;
                if now >= discovery.until { Err(End::Closed) } else { Ok(discovery.until) }
            }
        }
    }
}

impl PeerConnection {
    /// Reads a bounded number of blocks, and delivers their frames to the inbox.
    fn read(
        &mut self,
        stream: &mut Stream,
        local: &LocalContext,
        now: Duration,
        status: &mut InboundStatus,
    ) -> Result<(), End> {
        for _ in 0..READS_PER_TURN {
            if !stream.is_readable() {
                break;
            }
            match self.reader.fill(stream) {
                Ok(0) => return Err(End::Closed),
                Ok(_) => self.last_received = now,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(End::Io(error)),
            }
            // The frames before a malformed one are still delivered.
            let mut frames = Vec::new();
            let ended = loop {
                match self.reader.next() {
                    Ok(Some(frame)) if frame.is_empty() => self.queue_probe_response(now),
                    Ok(Some(frame)) => frames.push(frame),
                    Ok(None) => break Ok(()),
                    Err(fault) => break Err(End::Fault(fault)),
                }
            };
            // Respond even without a probe. On a saturated link, the peer's probes wait behind its
            // frames, and it would take this member for dead.
            if now.saturating_sub(self.last_probe_response) >= local.options.probe_interval {
                self.queue_probe_response(now);
            }
            let count = frames.len();
            status.received_frames += count as u64;
            status.received_bytes += frames.iter().map(Bytes::len).sum::<usize>() as u64;
            if count > 0 {
                let taken = local.inbox.deliver_all(self.from, frames);
                status.undelivered_frames += (count - taken) as u64;
                self.last_reported = now;
            } else if self.reader.has_remainder()
                && now.saturating_sub(self.last_reported) >= PARTIAL_FRAME_INTERVAL
            {
                // Without this, the node would take a peer for dead while a large frame of it is
                // arriving.
                local.inbox.partial_frame(self.from);
                self.last_reported = now;
            }
            ended?;
        }
        Ok(())
    }

    /// Queues a probe response, which shows that this member is alive, followed by the frames to
    /// return to the peer.
    fn queue_probe_response(&mut self, now: Duration) {
        self.last_probe_response = now;
        if self.unsent.len() > UNSENT_BYTES_MAX {
            // The peer is not reading its responses.
            return;
        }
        self.unsent.push(PROBE_RESPONSE);
        let Some(returned) = &mut self.returned else { return };
        for frame in std::mem::take(returned).frames {
            self.unsent.push(RETURNED_FRAME_TAG);
            self.unsent.put_u32_le(u32::try_from(frame.len()).unwrap_or(0));
            self.unsent.put_slice(&frame);
        }
    }

    /// Writes as much of `unsent` as the socket accepts.
    fn write(&mut self, stream: &mut Stream) -> Result<(), End> {
        while !self.unsent.is_empty() {
            match stream.write(&self.unsent) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(End::Io(error)),
            }
        }
        Ok(())
    }
}

/// The reason for which a connection was closed.
#[derive(Debug, Error)]
enum End {
    #[error("the peer has closed it")]
    Closed,
    #[error("the peer stopped sending liveness probes")]
    Silent,
    #[error("{0}")]
    Fault(StreamFault),
    #[error("{0}")]
    Io(io::Error),
}

/// The limit of open discovery connections: two for each possible member.
const DISCOVERY_CONNECTIONS_MAX: usize = 2 * crate::base::config::MEMBERS_MAX;
/// The byte that answers a liveness probe.
const PROBE_RESPONSE: u8 = 1;
/// The tag of a returned frame. The length (4 bytes) and the frame follow it.
pub(super) const RETURNED_FRAME_TAG: u8 = 2;
/// The size above which a frame is dropped instead of being returned.
pub(super) const RETURNED_FRAME_BYTES_MAX: usize = 4 << 10;
/// The limits of the returned frames of one probe interval. The oldest frames are dropped first, so
/// under a small limit the frequent responses to heartbeats would push out all other frames.
const RETURNED_FRAMES_MAX: usize = 1_024;
const RETURNED_TOTAL_BYTES_MAX: usize = 48 << 10;
/// The output buffer limit for a peer that does not read.
const UNSENT_BYTES_MAX: usize = 64 << 10;
/// The maximum number of reads from one member's socket in a turn.
const READS_PER_TURN: usize = 16;
/// The interval at which the inbox is told that a frame is still arriving. These reports stand in
/// for the heartbeats that wait behind the frame, so this equals the default heartbeat interval.
const PARTIAL_FRAME_INTERVAL: Duration = Duration::from_millis(100);
