//! Identifiers of the owners of requests, sessions and watches.

use crate::request::WatchId;

/// A client of a gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ClientId {
    pub(super) gateway: u64,
    /// The number that the protocol adapter assigned.
    pub(super) client: u64,
}

/// A remote client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct RemoteId {
    pub(super) remote_queue: u64,
    /// The number of the client's connection.
    pub(super) connection: u64,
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
