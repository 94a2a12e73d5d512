//! The encoding of the report that lists a member's clients, each with counts of its requests
//! (`quorate clients`).
//!
//! The numbers that stand for the kinds of clients are part of the protocol, and never change.

use bytes::Bytes;
use prost::Message as _;

use crate::{
    base::{
        id::{NodeId, SessionId},
        proto::{ClientLoadRecord, ClientLoadsRecord},
    },
    core::request::{ClientKind, ClientLoad, ClientLoads, Load},
};

impl ClientLoads {
    pub(crate) fn encode(&self) -> Bytes {
        let clients = self.clients.iter().map(to_proto).collect();
        ClientLoadsRecord { member: self.member.as_u64(), clients }.encode_to_vec().into()
    }

    /// Returns `None` if `bytes` are invalid. Clients of an unknown kind are left out.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let proto = ClientLoadsRecord::decode(bytes).ok()?;
        let clients = proto.clients.into_iter().filter_map(from_proto).collect();
        Some(Self { member: NodeId::new(proto.member)?, clients })
    }
}

fn to_proto(client: &ClientLoad) -> ClientLoadRecord {
    let Load { reads, writes, written_bytes, read_bytes, events } = client.load;
    ClientLoadRecord {
        kind: match client.kind {
            ClientKind::Local => 1,
            ClientKind::Remote => 2,
            ClientKind::Gateway => 3,
            ClientKind::Closed => 4,
        },
        // `queue` stands for the transport or gateway that has the connection, and `number` for the
        // connection within it.
        queue: client.connection.0,
        number: client.connection.1,
        address: client.address.clone(),
        name: client.name.clone(),
        sessions: client.sessions.iter().map(|session| session.as_u64()).collect(),
        reads,
        writes,
        written_bytes,
        read_bytes,
        events,
    }
}

/// Returns `None` for a kind of client that a later release has added.
fn from_proto(proto: ClientLoadRecord) -> Option<ClientLoad> {
    let ClientLoadRecord { reads, writes, written_bytes, read_bytes, events, .. } = proto;
    Some(ClientLoad {
        kind: match proto.kind {
            1 => ClientKind::Local,
            2 => ClientKind::Remote,
            3 => ClientKind::Gateway,
            4 => ClientKind::Closed,
            _ => return None,
        },
        connection: (proto.queue, proto.number),
        address: proto.address,
        name: proto.name,
        sessions: proto.sessions.into_iter().filter_map(SessionId::new).collect(),
        load: Load { reads, writes, written_bytes, read_bytes, events },
    })
}
