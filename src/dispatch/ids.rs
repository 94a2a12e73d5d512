//! Identifiers of the owners of requests, sessions and watches.

use crate::{flow::Source, request::WatchId};

/// A client in another process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct ConnectionId {
    pub(crate) protocol: Protocol,
    /// The id of its gateway, or of its transport's queue.
    pub(crate) queue: u64,
    /// The number that the gateway or the transport has assigned.
    pub(crate) number: u64,
}

/// The way in which a client in another process reaches this member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Protocol {
    /// Through a gateway, such as the listener for ZooKeeper's protocol.
    Gateway,
    /// As a remote client, with quorate's own protocol.
    Remote,
}

impl ConnectionId {
    pub(crate) fn gateway(queue: u64, number: u64) -> Self {
        Self { protocol: Protocol::Gateway, queue, number }
    }

    pub(crate) fn remote(queue: u64, number: u64) -> Self {
        Self { protocol: Protocol::Remote, queue, number }
    }

    /// Returns the source to which flow control attributes this client's requests outside a
    /// session. Each client of a gateway opens only one session, so all its clients count as one
    /// source.
    pub(crate) fn source(self) -> Source {
        let number = if self.protocol == Protocol::Remote { self.number } else { u64::MAX };
        Source::Connection { queue: self.queue, number }
    }
}

/// The kind of request whose response a recipe waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecipeRequest {
    Submit,
    List,
    Get,
    /// A sweep's check of the znode that this watch observes.
    Exists(WatchId),
}
