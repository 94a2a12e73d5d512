//! A test fixture: a connection for which the test plays both the client and the member.
//!
//! As the client, the test calls `send` and reads `responses`. As the member, it reads `asks` and
//! calls `answer`. Time passes only when it sets `now`.

use std::{sync::Arc, time::Duration};

use crate::{
    base::id::{Lineage, Secret, SessionId},
    client::{GatewayAnswer, GatewayRequest},
    core::node::Attachment,
    zookeeper::*,
};

/// A connection, with the table of watches and the time that its calls need.
pub(super) struct Scripted {
    pub(super) connection: Connection,
    pub(super) watches: Watches,
    pub(super) now: Duration,
}

impl Scripted {
    /// Returns the connection `id`, whose handshake the member has yet to answer.
    pub(super) fn opening(id: u64, options: ConnectionOptions) -> Self {
        let who = (id, [127, 0, 0, 1].into());
        let now = Duration::ZERO;
        // `who` is the connection's id and its client's address. The secret becomes the password of
        // a new session.
        let connection = Connection::new(Arc::new(options), who, Secret::from_bytes([7; 16]), now);
        let mut scripted = Self { connection, watches: Watches::default(), now };
        let mut packet = Vec::new();
        // Session 0 asks for a new one, with a timeout in milliseconds.
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout: 6_000,
            session: 0,
            password: None,
            read_only: None,
        }
        .encode(&mut packet);
        scripted.receive(&framed(&packet));
        assert!(matches!(scripted.asks()[..], [GatewayRequest::Open { .. }]));
        scripted
    }

    /// Returns the connection `id`, with a session of 6 s.
    pub(super) fn serving(id: u64, options: ConnectionOptions) -> Self {
        let mut scripted = Self::opening(id, options);
        scripted.attach();
        scripted.responses();
        scripted
    }

    pub(super) fn new() -> Self {
        Self::serving(0, ConnectionOptions::default())
    }

    /// Answers the request to open or attach the session.
    pub(super) fn attach(&mut self) {
        let ttl = Duration::from_secs(6);
        // The session, its epoch and the lineage are arbitrary. `until` is the end of the lease,
        // and `last_seq` the number of the session's last write.
        self.answer(GatewayAnswer::Session(Ok(Attachment {
            session: SessionId::new(1).unwrap(),
            epoch: 1,
            ttl,
            until: self.now + ttl,
            last_seq: 0,
            lineage: Lineage::from_bytes([1; 16]),
        })));
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.connection.receive(bytes, &mut self.watches, self.now);
    }

    pub(super) fn send(&mut self, request: &Request<'_>) {
        self.receive(&bytes_of(request));
    }

    pub(super) fn answer(&mut self, answer: GatewayAnswer) {
        self.connection.answer(answer, &mut self.watches, self.now);
    }

    /// Takes the requests for the member.
    pub(super) fn asks(&mut self) -> Vec<GatewayRequest> {
        let mut asks = Vec::new();
        self.connection.take_asks(|ask| asks.push(ask));
        asks
    }

    /// Takes the output, and returns its packets.
    pub(super) fn responses(&mut self) -> Vec<Vec<u8>> {
        take_packets(&mut self.connection)
    }
}

/// Takes the output of `connection` in pieces, as a slow socket does, and returns its packets.
pub(super) fn take_packets(connection: &mut Connection) -> Vec<Vec<u8>> {
    let mut bytes = Vec::new();
    // The size of the pieces is arbitrary, and smaller than any packet.
    while let Some(piece) = connection.output().chunks(7).next() {
        bytes.extend_from_slice(piece);
        connection.sent(piece.len(), &mut Watches::default(), Duration::ZERO);
    }
    let mut packets = Vec::new();
    let mut rest = &bytes[..];
    while let Some((length, more)) = rest.split_first_chunk() {
        let (packet, more) = more.split_at(u32::from_be_bytes(*length) as usize);
        packets.push(packet.to_vec());
        rest = more;
    }
    packets
}

/// Returns `request` as it is on the wire. Its xid, which the response repeats, is arbitrary.
pub(super) fn bytes_of(request: &Request<'_>) -> Vec<u8> {
    let mut packet = Vec::new();
    request.encode(5, &mut packet);
    framed(&packet)
}

/// Returns `packet`, preceded by its length.
fn framed(packet: &[u8]) -> Vec<u8> {
    [&u32::try_from(packet.len()).unwrap().to_be_bytes(), packet].concat()
}
