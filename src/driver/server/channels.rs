//! The channels of the remote clients that use the host's own transport (docs/design/remote.md,
//! "Over a message transport").
//!
//! This module is to such clients what `tcp::remote_connections` is to those on TCP. It turns their
//! packets into [`ConnectionEvent`]s, and the messages of a [`RemoteQueue`] into packets. Each
//! connection has a [`Channel`] and a [`ConnectionBacklog`].
//!
//! Invariants: a token is never reused, so a delayed packet cannot repeat a request. A connection
//! that stays silent is closed. No requests are read from a client that does not read its
//! responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use super::route::Route;
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, ensure};
use crate::{
    base::{
        collections::SlabMap,
        cost::{self, Spent, Unit},
        flow::TURN_WORK_MAX,
        mutant::Mutant,
        op::Identities,
    },
    core::{
        remote::{
            CLIENT_SILENCE_MAX, Channel, ClientMessage, ConnectionBacklog, ConnectionEvent, Packet,
            RemoteQueue,
        },
        wire::FRAME_BYTES_MAX,
    },
};

/// A message from a client, with the identities that the application has established for it.
#[derive(Debug)]
pub(in crate::driver) struct ClientPacket {
    pub(in crate::driver) from: Route,
    pub(in crate::driver) identities: Identities,
    pub(in crate::driver) bytes: Bytes,
}

/// The connections of all clients on the host's transport.
#[derive(Debug)]
pub(super) struct Channels {
    /// The size limit of the transport.
    bytes_max: usize,
    /// The token of the next connection. It starts at the random nonce of this boot, so that tokens
    /// do not repeat after a restart.
    next_token: u64,
    /// The queue of the node's responses. Each node gets a new one.
    queue: Arc<RemoteQueue>,
    /// The connections, by token.
    connections: SlabMap<u64, Connection>,
    /// The token of each connection, by its client and nonce.
    tokens: BTreeMap<(Arc<str>, u64), u64>,
    /// The connections that have new input or output, or sent data that is not acknowledged yet.
    active: BTreeSet<u64>,
    /// The token of the connection at which the last turn has run out of budget. The next turn
    /// starts there.
    first_unserved: u64,
    events: Events,
    /// The packets that the next flush sends.
    outgoing: Vec<(Route, Bytes)>,
    /// The time of the next retransmission.
    deadline: Duration,
    /// The time of the next check for dead connections.
    next_check: Duration,
}

/// The input for the node, each with the token of its connection.
type Events = Vec<(u64, ConnectionEvent)>;

#[derive(Debug)]
struct Connection {
    /// The route by which the client's latest packet has arrived.
    client: Route,
    nonce: u64,
    /// The size limit of packets: the lower of the client's and the member's.
    bytes_max: usize,
    last_received: Duration,
    /// `None` until the client has sent the token back. A forged source address therefore receives
    /// only one small packet.
    channel: Option<Channel>,
    backlog: ConnectionBacklog,
}

impl Channels {
    /// Creates the channels of a host. `nonce` must differ between the boots of a member.
    pub(super) fn new(bytes_max: usize, nonce: u64) -> Self {
        Self {
            bytes_max,
            next_token: if Mutant::ReusesTokens.active() { 0 } else { nonce },
            queue: new_queue(),
            connections: SlabMap::new(),
            tokens: BTreeMap::new(),
            active: BTreeSet::new(),
            first_unserved: 0,
            events: Vec::new(),
            outgoing: Vec::new(),
            deadline: Duration::MAX,
            next_check: Duration::ZERO,
        }
    }

    /// Processes a message from a client. Invalid and outdated ones are ignored.
    pub(super) fn receive(&mut self, packet: ClientPacket, now: Duration) {
        let ClientPacket { from, identities, bytes } = packet;
        match Packet::decode(&bytes) {
            Some(Packet::Open { nonce, bytes_max }) => self.accept(from, nonce, bytes_max, now),
            Some(Packet::Data { token, ack, segment }) => {
                let connection = match self.connections.get_mut(&token) {
                    Some(connection) if connection.belongs_to(&from) => connection,
                    // The token is unknown, or belongs to another client. The reply lets a client
                    // notice at once that the member has restarted.
                    _ => return self.send(from, &Packet::Close { token }),
                };
                // For the first packet, this is the round trip since the channel was accepted.
                let silence = now.saturating_sub(connection.last_received);
                connection.last_received = now;
                let channel = connection.channel.get_or_insert_with(|| {
                    self.events.push((token, ConnectionEvent::Connected(identities)));
                    self.events.push((token, ConnectionEvent::Address(from.address.to_string())));
                    Channel::new(token, connection.bytes_max, silence)
                });
                channel.receive(ack, segment, now);
                // The application may have passed a new callback, for example after a reconnect of
                // its own.
                connection.client = from;
                self.active.insert(token);
            }
            Some(Packet::Close { token }) => {
                if self.connections.get(&token).is_some_and(|open| open.belongs_to(&from)) {
                    self.remove(token);
                }
            }
            Some(Packet::Accept { .. }) | None => {}
        }
    }

    /// Returns the requests and other events for the node, with the queue for its responses.
    pub(super) fn take_events(&mut self, now: Duration) -> Option<(&Arc<RemoteQueue>, Events)> {
        let mut failed = Vec::new();
        for &token in &self.active {
            let connection = self.connections.get_mut(&token).expect("it is active while open");
            if !connection.read(token, &mut self.events) {
                failed.push(token);
            }
        }
        if now >= self.next_check {
            self.next_check = now.saturating_add(CHECK_INTERVAL);
            let dead = self.connections.iter().filter(|(_, connection)| connection.is_dead(now));
            failed.extend(dead.map(|(token, _)| *token));
        }
        for token in failed {
            self.close(token);
        }

        if self.events.is_empty() {
            return None;
        }
        Some((&self.queue, mem::take(&mut self.events)))
    }

    /// Sends the responses and retransmissions that are due, within the budget of a turn. Returns
    /// whether more are due, or requests that had to wait for them can now be read.
    pub(super) fn transmit(&mut self, now: Duration) -> bool {
        let has_more = self.queue_packets(now, TURN_WORK_MAX);
        self.flush();
        has_more
    }

    /// Serves the connections in turn, until that has taken `work_max`. Returns whether work
    /// remains.
    fn queue_packets(&mut self, now: Duration, work_max: Duration) -> bool {
        self.deadline = Duration::MAX;
        if self.connections.is_empty() && self.outgoing.is_empty() {
            return false;
        }
        self.take_responses();

        let began = Spent::now();
        let mut can_read = false;
        let first = mem::take(&mut self.first_unserved);
        let tokens = self.active.range(first..).chain(self.active.range(..first));
        for token in Vec::from_iter(tokens.copied()) {
            if began.elapsed() >= work_max {
                self.first_unserved = token;
                // The remaining connections need the next turn at once.
                self.deadline = now;
                return true;
            }
            can_read |= self.transmit_to(token, now);
        }
        can_read
    }

    /// Moves the node's messages to the backlogs of their connections.
    fn take_responses(&mut self) {
        let mut responses = Vec::new();
        self.queue.outgoing.take(&mut responses);
        for (token, response) in responses {
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.backlog.push(response);
                self.active.insert(token);
            }
        }
    }

    /// Queues the packets of one connection. Returns whether it has requests that can now be read.
    fn transmit_to(&mut self, token: u64, now: Duration) -> bool {
        let connection = self.connections.get_mut(&token).expect("it is active while open");
        let Connection { client, channel: Some(channel), backlog, .. } = connection else {
            // The client has not sent the token back, so it gets nothing.
            self.active.remove(&token);
            return false;
        };
        let packets = channel.transmit(now, || {
            let mut frame = Vec::new();
            backlog.fill(&mut frame, FRAME_BYTES);
            if frame.is_empty() { None } else { Some(frame.into()) }
        });
        for packet in packets {
            // The backlog charges the turn's budget only for encoding a frame. Retransmissions and
            // the later packets of a large frame take work too, so each packet is charged here.
            cost::count(Unit::Byte, packet.len());
            self.outgoing.push((client.clone(), packet));
        }

        let deadline = channel.deadline();
        self.deadline = self.deadline.min(deadline.unwrap_or(Duration::MAX));
        // The channel has nothing to retransmit and no unread request, so turns can skip it until
        // new input or output arrives.
        if deadline.is_none() && !channel.is_readable() {
            self.active.remove(&token);
        }
        channel.is_readable() && backlog.takes_more()
    }

    /// Sends the last responses once, and closes all connections, because the node has stopped.
    pub(super) fn end(&mut self) {
        // No retransmission is due at time zero, so only new packets are queued, without a budget.
        self.queue_packets(Duration::ZERO, Duration::MAX);
        while let Some((&token, _)) = self.connections.first_key_value() {
            self.close(token);
        }
        self.flush();
        self.events.clear();
        self.queue = new_queue();
        self.deadline = Duration::MAX;
    }

    /// Returns the time of the next retransmission.
    pub(super) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Answers a request to open a channel, unless the member has too many.
    fn accept(&mut self, client: Route, nonce: u64, bytes_max: usize, now: Duration) {
        let bytes_max = bytes_max.min(self.bytes_max);
        let name = Arc::clone(&client.address);
        // The client repeats its request until it gets an answer, which must name the same token.
        if let Some(&token) = self.tokens.get(&(name.clone(), nonce)) {
            return self.send(client, &Packet::Accept { nonce, bytes_max, token });
        }

        // A client that restarts leaves its connections behind, so the stalest one makes room.
        let own = self.tokens.range((name.clone(), 0)..=(name.clone(), u64::MAX));
        let own = own.map(|(_, token)| *token);
        if own.clone().count() >= CONNECTIONS_PER_CLIENT_MAX {
            let stalest = own.min_by_key(|token| self.connections[token].last_received);
            self.close(stalest.expect("the client has connections"));
        }
        // Without a response, the client's dial times out, and it tries another member.
        if self.connections.len() >= CONNECTIONS_MAX {
            return;
        }

        let token = self.next_token;
        debug_assert!(!self.connections.contains_key(&token), "token {token} is reused");
        self.next_token = token.wrapping_add(1);
        self.send(client.clone(), &Packet::Accept { nonce, bytes_max, token });
        let backlog = ConnectionBacklog::default();
        let connection =
            Connection { client, nonce, bytes_max, last_received: now, channel: None, backlog };
        self.connections.insert(token, connection);
        self.tokens.insert((name, nonce), token);
    }

    /// Forgets a connection, and tells its client.
    fn close(&mut self, token: u64) {
        if let Some(client) = self.remove(token) {
            self.send(client, &Packet::Close { token });
        }
    }

    /// Forgets a connection, and returns its client.
    fn remove(&mut self, token: u64) -> Option<Route> {
        let connection = self.connections.remove(&token)?;
        self.tokens.remove(&(Arc::clone(&connection.client.address), connection.nonce));
        self.active.remove(&token);
        // The node has never heard of a connection whose token has not come back.
        if connection.channel.is_some() {
            self.events.push((token, ConnectionEvent::Disconnected));
        }
        Some(connection.client)
    }

    fn send(&mut self, client: Route, packet: &Packet) {
        self.outgoing.push((client, packet.encode()));
    }

    fn flush(&mut self) {
        for (client, bytes) in self.outgoing.drain(..) {
            (client.reply)(bytes);
        }
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let count = self.connections.len();
        let tokens = self.tokens.len();
        ensure!(count == tokens, "{count} connections have {tokens} tokens");
        for token in self.active.iter().take(SCAN_MAX) {
            ensure!(self.connections.contains_key(token), "closed connection {token} is active");
        }
        for Connection { client, channel, .. } in self.connections.values().take(SCAN_MAX) {
            let Some(channel) = channel else { continue };
            channel
                .check_invariants()
                .map_err(|why| format!("the channel to {client:?}: {why}"))?;
        }
        Ok(())
    }
}

impl Connection {
    fn belongs_to(&self, client: &Route) -> bool {
        self.client.address == client.address
    }

    /// Decodes requests while the backlog has room. Returns `false` if the connection must close.
    fn read(&mut self, token: u64, events: &mut Events) -> bool {
        let Some(channel) = &mut self.channel else { return false };
        while self.backlog.takes_more() {
            let frame = match channel.next_frame(FRAME_BYTES_MAX) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(_) => return false,
            };
            for message in ClientMessage::all(frame) {
                let Ok(mut message) = message else { return false };
                // The backlog counts the unanswered requests, and `takes_more` limits their number.
                self.backlog.received(&mut message);
                events.push((token, ConnectionEvent::Message(Box::new(message))));
            }
        }
        // Queued watch events do not pause the reading, which would hold up keep-alives. Too many
        // of them close the connection instead, and the client resumes its watches on a new one.
        !self.backlog.has_too_many_events()
    }

    /// Returns whether the client is silent, or does not read its responses.
    fn is_dead(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_received) >= CLIENT_SILENCE_MAX || self.backlog.is_overlong()
    }
}

/// Creates the queue for the channels. It has no waker, because the host takes the responses in the
/// turn that produces them. Its id is `u64::MAX`, because the ids of the TCP transport's queues
/// count up from 1.
fn new_queue() -> Arc<RemoteQueue> {
    Arc::new(RemoteQueue::new(u64::MAX, || {}))
}

/// The most connections in all, and from one address or id.
const CONNECTIONS_MAX: usize = 16_384;
const CONNECTIONS_PER_CLIENT_MAX: usize = 8;
/// The size up to which queued responses are batched into one frame.
const FRAME_BYTES: usize = 16 << 10;
/// The interval between the checks for dead connections, which visit all of them.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::invariant::assert_detected,
        core::remote::{ServerMessage, ServerPayload},
    };

    // In these tests, 1,200 is the size limit of packets. `Channels::new` gets the boot nonce 0, so
    // the first connection has the token 0. `accept` gets the client's nonce 1.

    const NOW: Duration = Duration::ZERO;

    fn route(client: u64) -> Route {
        Route { address: client.to_string().into(), reply: Arc::new(drop) }
    }

    /// Returns the packets that `step` sends on the connection with the token 0.
    fn sent(channels: &mut Channels, step: impl FnOnce(&mut Channels)) -> Vec<Packet> {
        let (sender, packets) = std::sync::mpsc::channel();
        let reply = Arc::new(move |bytes| sender.send(bytes).expect("the test waits"));
        if let Some(connection) = channels.connections.get_mut(&0) {
            connection.client.reply = reply.clone();
        }
        for (client, _) in &mut channels.outgoing {
            client.reply = reply.clone();
        }
        step(channels);
        packets.try_iter().filter_map(|bytes| Packet::decode(&bytes)).collect()
    }

    fn receive(channels: &mut Channels, client: u64, bytes: Bytes) {
        let packet = ClientPacket { from: route(client), identities: Identities::none(), bytes };
        channels.receive(packet, NOW);
    }

    /// Returns channels on which client 1 has sent `frame` with the token 0.
    fn after_frame(frame: Bytes) -> Channels {
        let mut channels = Channels::new(1_200, 0);
        channels.accept(route(1), 1, 1_200, NOW);
        // This drops the `Accept`, so that the tests see only later packets.
        channels.outgoing.clear();
        let mut frame = Some(frame);
        // This is the client's end of the channel, with the token 0 and a round trip of zero.
        for bytes in Channel::new(0, 1_200, NOW).transmit(NOW, || frame.take()) {
            receive(&mut channels, 1, bytes);
        }
        channels
    }

    /// Returns channels with one working connection, on which client 1 has sent a valid message.
    fn established() -> Channels {
        let mut frame = Vec::new();
        ClientMessage { number: 1, what: crate::core::remote::ClientPayload::More }.put(&mut frame);
        let mut channels = after_frame(frame.into());
        assert!(!is_disconnected(&mut channels));
        channels
    }

    /// Takes the events, and returns whether they report the end of the connection with token 0.
    fn is_disconnected(channels: &mut Channels) -> bool {
        let disconnected = (0, ConnectionEvent::Disconnected);
        channels.take_events(NOW).is_some_and(|(_, events)| events.contains(&disconnected))
    }

    #[test]
    fn an_invalid_message_closes_its_connection() {
        let mut channels = after_frame(Bytes::from_static(&[0xff; 9]));
        assert!(is_disconnected(&mut channels));
        let sent = sent(&mut channels, |channels| _ = channels.transmit(NOW));
        assert_eq!(sent, [Packet::Close { token: 0 }]);
    }

    #[test]
    fn replies_take_the_route_of_the_latest_packet() {
        let mut channels = Channels::new(1_200, 0);
        let (sender, replies) = std::sync::mpsc::channel();
        let open = Packet::Open { nonce: 1, bytes_max: 1_200 };
        let data = Packet::Data { token: 0, ack: Default::default(), segment: None };
        for (connection, packet) in [("first", open), ("second", data)] {
            let sender = sender.clone();
            let reply = Arc::new(move |_| sender.send(connection).expect("the test waits"));
            let from = Route { address: "worker".into(), reply };
            let identities = Identities::none();
            channels.receive(ClientPacket { from, identities, bytes: packet.encode() }, NOW);
        }
        // This sends the queued `Accept` by the first route, and a `Close` by the latest.
        channels.end();
        assert_eq!(Vec::from_iter(replies.try_iter()), ["first", "second"]);
    }

    #[test]
    fn only_its_own_client_closes_a_connection() {
        let mut channels = established();
        for (client, is_closed) in [(2, false), (1, true)] {
            receive(&mut channels, client, Packet::Close { token: 0 }.encode());
            assert_eq!(is_disconnected(&mut channels), is_closed);
        }
    }

    #[test]
    fn a_response_beyond_the_budget_of_a_turn_is_sent_at_the_latest_before_the_close() {
        let mut channels = established();
        let response = ServerMessage { number: 1, what: ServerPayload::Renewed };
        channels.queue.outgoing.deliver(&mut vec![(0, response)]);
        // With a budget of zero, the turn queues no packet, and reports that work remains.
        assert!(channels.queue_packets(NOW, Duration::ZERO));
        assert!(channels.outgoing.is_empty());

        assert!(matches!(
            sent(&mut channels, Channels::end)[..],
            [Packet::Data { segment: Some(_), .. }, Packet::Close { .. }]
        ));
        assert_eq!(channels.deadline(), Duration::MAX);
    }

    #[test]
    fn the_number_of_connections_is_bounded() {
        let mut channels = Channels::new(1_200, 0);
        for client in 1..=CONNECTIONS_MAX as u64 + 1 {
            channels.accept(route(client), 1, 1_200, NOW);
        }
        assert_eq!(channels.connections.len(), CONNECTIONS_MAX);
    }

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            let mut channels = Channels::new(1_200, 0);
            channels.accept(route(9), 1, 1_200, Duration::ZERO);
            channels
        };
        // Each case has a part of the expected error, and a change that breaks an invariant.
        assert_detected::<Channels>(
            valid,
            Channels::check_invariants,
            &[
                ("1 connections have 0 tokens", |channels| channels.tokens.clear()),
                ("closed connection 5", |channels| channels.active.extend([5])),
            ],
        );
    }
}
