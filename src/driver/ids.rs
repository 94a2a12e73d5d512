//! Identifiers of the owners of requests, sessions and watches.

use crate::request::WatchId;

/// A client of a gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ClientId {
    pub(super) gateway: u64,
    /// As the adapter has numbered it.
    pub(super) client: u64,
}

/// A client outside the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct RemoteId {
    pub(super) remote_queue: u64,
    /// Of its connection.
    pub(super) connection: u64,
}

/// What kind of answer a recipe waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RecipeRequest {
    Submit,
    List,
    Get,
    /// Whether the znode of this watch still exists.
    Exists(WatchId),
}
