//! Fuzzes the ZooKeeper codec, and measures its allocations.
//!
//! Packets are written out in ZooKeeper's format: integers are big-endian, and a string has its
//! length in four bytes, so `\0\0\0\x01/` is the path `/`. A request begins with its xid and its
//! opcode. The xid numbers a client's requests, and the 7 used here is arbitrary.

use std::{net::IpAddr, sync::Arc, time::Duration};

use super::readers::{OPS_BYTES, Reader, Reading};
#[cfg(any(test, fuzzing))]
use crate::zookeeper::{ConnectResponse, ReplyHeader, Response, samples::responses};
use crate::{
    base::id::{Lineage, Secret, SessionId},
    client::{Error, GatewayAnswer},
    core::node::Attachment,
    zookeeper::{
        ConnectRequest, Connection, ConnectionOptions, OpCode, Request, Watches, samples::requests,
    },
};

/// Checks that the input round-trips as every packet type that it decodes as.
#[cfg(any(test, fuzzing))]
pub(super) fn round_trips(data: &[u8]) {
    let mut again = Vec::new();
    if let Ok((xid, request)) = Request::decode(data) {
        request.encode(xid, &mut again);
        assert_eq!(Request::decode(&again), Ok((xid, request)));
    }
    if let Ok(request) = ConnectRequest::decode(data) {
        again.clear();
        request.encode(&mut again);
        assert_eq!(ConnectRequest::decode(&again), Ok(request));
    }
    if let Ok(response) = ConnectResponse::decode(data) {
        again.clear();
        response.encode(&mut again);
        assert_eq!(ConnectResponse::decode(&again), Ok(response));
    }
    let Some((&kind, packet)) = data.split_first() else {
        return;
    };
    // A response does not name its opcode, so the first byte selects one. The extra kind, without
    // an opcode, is that of a watch event.
    let op = OpCode::ALL.get(usize::from(kind) % (OpCode::ALL.len() + 1)).copied();
    if let Ok((header, response)) = Response::decode(op, packet) {
        again.clear();
        response.encode(&header, &mut again);
        assert_eq!(Response::decode(op, &again), Ok((header, response)));
    }
}

/// Returns client packets without their length prefix, and server packets prefixed by their kind.
#[cfg(any(test, fuzzing))]
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = request_seeds();
    for (op, response) in responses() {
        let kind = OpCode::ALL.iter().position(|it| *it == op).unwrap_or_default();
        let header = ReplyHeader { xid: 7, zxid: 8, err: 0 };
        let mut seed = vec![u8::try_from(kind).unwrap_or_default()];
        response.encode(&header, &mut seed);
        seeds.push(seed);
    }
    seeds
}

fn request_seeds() -> Vec<Vec<u8>> {
    let seed = |request: Request<'_>| {
        let mut seed = Vec::new();
        request.encode(7, &mut seed);
        seed
    };
    requests().into_iter().map(seed).collect()
}

/// The decoder of client packets.
pub(super) const REQUEST: Reader = Reader {
    name: "request",
    target: "zookeeper",
    times: 4,
    beside: OPS_BYTES,
    seeds: request_seeds,
    read: request,
    dense: dense_requests,
};

/// A connection that buffers client requests, because the node never responds.
pub(super) const CONNECTION: Reader = Reader {
    name: "connection",
    target: "zookeeper",
    times: 5,
    beside: OPS_BYTES,
    seeds: request_seeds,
    read: connection,
    dense: dense_connections,
};

fn request(data: &[u8]) -> Reading {
    let packet = data.to_vec();
    Reading::new(packet.len(), move || drop(Request::decode(&packet)))
}

fn dense_requests(bytes: usize) -> Vec<Reading> {
    packets(bytes).iter().map(|packet| request(packet)).collect()
}

/// Returns packets of about `bytes` bytes, up to the packet limit, filled with minimal multi
/// operations, ACL entries or paths.
fn packets(bytes: usize) -> Vec<Vec<u8>> {
    let bytes = bytes.min(ConnectionOptions::default().packet_bytes_max);
    // Repeats `each` between `head` and `tail`, and returns the count with the packet.
    let many = |head: &[u8], each: &[u8], tail: &[u8]| {
        let count = (bytes.saturating_sub(head.len() + tail.len()) / each.len()).max(1);
        (count, [head, &each.repeat(count), tail].concat())
    };
    let header = |op: OpCode| [&7_i32.to_be_bytes()[..], &op.number().to_be_bytes()].concat();
    // A deletion of `/` at the version -1, and the header that ends a multi.
    let delete = [&part(OpCode::Delete)[..], b"\0\0\0\x01/\xff\xff\xff\xff"].concat();
    let end = b"\xff\xff\xff\xff\x01\xff\xff\xff\xff";
    let (_, multi) = many(&header(OpCode::Multi), &delete, end);
    // A read of `/` without a watch.
    let get = [&part(OpCode::GetData)[..], b"\0\0\0\x01/\0"].concat();
    let (_, reads) = many(&header(OpCode::MultiRead), &get, end);
    // A packet with a list, whose length follows `before`.
    let counted = |op: OpCode, before: &[u8], each: &[u8], tail: &[u8]| {
        let head = [&header(op)[..], before, &[0; 4]].concat();
        let (count, mut packet) = many(&head, each, tail);
        let count = i32::try_from(count).unwrap_or(i32::MAX).to_be_bytes();
        packet[head.len() - 4..head.len()].copy_from_slice(&count);
        packet
    };
    // An ACL entry is its permissions and two empty strings, and a version follows the list.
    let acl = counted(OpCode::SetAcl, b"\0\0\0\x01/", &[0; 12], &[0; 4]);
    // The list of data watches follows a zxid, and the two other lists are empty.
    let watches = counted(OpCode::SetWatches, &[0; 8], b"\0\0\0\x01/", &[0; 8]);
    vec![multi, reads, acl, watches]
}

/// Returns the header of one operation of a multi: its opcode, "not the last", and the error -1.
fn part(op: OpCode) -> Vec<u8> {
    [&op.number().to_be_bytes()[..], b"\0\xff\xff\xff\xff"].concat()
}

/// Feeds a connection several copies of the packet.
fn connection(data: &[u8]) -> Reading {
    read_stream(&framed(data).repeat(3))
}

/// Prepares streams of about `bytes` bytes: each of the dense packets, and many short requests.
fn dense_connections(bytes: usize) -> Vec<Reading> {
    let mut streams: Vec<Vec<u8>> = packets(bytes).iter().map(|it| framed(it)).collect();
    let short = [OpCode::Ping, OpCode::WhoAmI, OpCode::Sync, OpCode::Exists].map(|op| {
        // Each has the xid 0, the path `/` and no watch. `Ping` and `WhoAmI` have no use for the
        // path and the watch flag.
        let packet = [&[0; 4][..], &op.number().to_be_bytes(), b"\0\0\0\x01/\0"].concat();
        let packet = framed(&packet);
        packet.repeat((bytes / packet.len()).max(1))
    });
    streams.extend(short);
    streams.iter().map(|stream| read_stream(stream)).collect()
}

/// Feeds the bytes that follow the handshake, in pieces the size of a socket buffer.
fn read_stream(stream: &[u8]) -> Reading {
    let stream = stream.to_vec();
    Reading::new(stream.len(), move || {
        let (mut connection, mut watches) = serving();
        // The requests for the member are kept, so that their memory is measured too.
        let mut asks = Vec::new();
        for piece in stream.chunks(64 << 10) {
            if connection.wants_input() {
                connection.receive(piece, &mut watches, Duration::ZERO);
                connection.take_asks(|ask| asks.push(ask));
            }
        }
    })
}

/// Returns a connection that has a session.
fn serving() -> (Connection, Watches) {
    let (options, peer) = (Arc::new(ConnectionOptions::default()), IpAddr::from([127, 0, 0, 1]));
    let secret = Secret::from_bytes([7; 16]);
    // The 2 is an arbitrary id of the connection.
    let mut connection = Connection::new(options, (2, peer), secret, Duration::ZERO);
    let mut watches = Watches::default();
    let mut packet = Vec::new();
    hello(0, &[0; 16]).encode(&mut packet);
    connection.receive(&framed(&packet), &mut watches, Duration::ZERO);
    connection.take_asks(drop);
    // This is the member's answer that the session is open. The id is valid, so the error is
    // unused.
    let session = SessionId::new(1).ok_or(Error::Taken);
    let (ttl, until, lineage) = (Duration::from_secs(9), Duration::ZERO, Lineage::NONE);
    let attached = |session| Attachment { session, epoch: 1, ttl, until, last_seq: 0, lineage };
    let answer = GatewayAnswer::Session(session.map(attached));
    connection.answer(answer, &mut watches, Duration::ZERO);
    (connection, watches)
}

/// Returns the first packet of a client. The session 0 asks for a new session.
pub(super) fn hello(session: i64, password: &[u8]) -> ConnectRequest<'_> {
    let (protocol_version, last_zxid_seen, timeout) = (0, 0, 9_000);
    let (password, read_only) = (Some(password), Some(false));
    ConnectRequest { protocol_version, last_zxid_seen, timeout, session, password, read_only }
}

/// Adds the length prefix to a packet.
pub(super) fn framed(packet: &[u8]) -> Vec<u8> {
    let length = i32::try_from(packet.len()).unwrap_or(i32::MAX);
    [&length.to_be_bytes()[..], packet].concat()
}
