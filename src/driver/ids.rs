//! Identifiers of the owners of requests, sessions and watches.

use crate::request::WatchId;

/// A client in another process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct ConnectionId {
    pub(super) protocol: Protocol,
    /// The id of its gateway, or of its transport's queue.
    pub(super) queue: u64,
    /// The number that the gateway or the transport has assigned.
    pub(super) number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Protocol {
    Gateway,
    Remote,
}

impl ConnectionId {
    pub(super) fn gateway(queue: u64, number: u64) -> Self {
        Self { protocol: Protocol::Gateway, queue, number }
    }

    pub(super) fn remote(queue: u64, number: u64) -> Self {
        Self { protocol: Protocol::Remote, queue, number }
    }
}

/// The kind of request whose response a recipe waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RecipeRequest {
    Submit,
    List,
    Get,
    /// Whether the znode of this watch still exists.
    Exists(WatchId),
}
