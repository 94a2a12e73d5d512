//! The member's side of a remote client: the queues between its connection and the node.
//!
//! ```text
//! transport -- ConnectionEvent -----------------------------> RemoteServer --> Node
//! transport <-- Backlog (one for each connection) <-- RemoteQueue <--+
//! ```
//!
//! The transport is `tcp::remote_connections` or `driver::server::channels`. `RemoteServer` is in
//! `driver::server::remote`, because it needs the node and the dispatcher's routing tables.

mod backlog;
mod outgoing;
mod queue;

pub(super) use backlog::UNANSWERED_MAX;
pub(crate) use backlog::{CLIENT_SILENCE_MAX, ConnectionBacklog};
pub(crate) use outgoing::Outgoing;
pub(crate) use queue::{ConnectionEvent, RemoteQueue};
