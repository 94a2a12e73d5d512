//! Identifiers of the clients in other processes, which own requests, sessions and watches.

use std::borrow::Cow;

use crate::base::{
    collections::{Key, Wide},
    flow::Source,
};

/// A *connection*: a client in another process that this member serves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct ConnectionId {
    pub(crate) protocol: ClientProtocol,
    /// The id of the event queue through which the client's gateway or transport reaches the host.
    pub(crate) queue: u64,
    /// The number of the client among those of that gateway or transport.
    pub(crate) number: u64,
}

impl Key for ConnectionId {
    type Repr = Wide;

    fn repr(&self) -> Cow<'_, Wide> {
        Cow::Owned((self.protocol as u64, self.queue, self.number, 0))
    }
}

/// The way in which a client in another process reaches this member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum ClientProtocol {
    /// Through a gateway, such as the listener for ZooKeeper's protocol.
    Gateway,
    /// As a remote client, with quorate's own protocol.
    Remote,
}

impl ConnectionId {
    pub(crate) fn gateway(queue: u64, number: u64) -> Self {
        Self { protocol: ClientProtocol::Gateway, queue, number }
    }

    pub(crate) fn remote(queue: u64, number: u64) -> Self {
        Self { protocol: ClientProtocol::Remote, queue, number }
    }

    /// Returns the source to which flow control attributes this client's requests outside a
    /// session. All clients of a gateway count as one source for these requests, because each of
    /// them opens only one session and makes its other requests within that session.
    pub(crate) fn source(self) -> Source {
        const ALL_GATEWAY_CLIENTS: u64 = u64::MAX;
        let number =
            if self.protocol == ClientProtocol::Remote { self.number } else { ALL_GATEWAY_CLIENTS };
        Source::Connection { queue: self.queue, number }
    }
}
