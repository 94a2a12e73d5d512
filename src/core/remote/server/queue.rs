//! The queue between a member and the sockets of its remote clients.
//!
//! Requests go to the member's run loop through its mailbox, as batches of `ConnectionEvent`s.
//! Responses come back through `RemoteQueue::outgoing`, in the member's order.

use std::{collections::BTreeMap, fmt};

use parking_lot::Mutex;

use super::Outgoing;
use crate::{
    base::{id::NodeId, op::Identities},
    core::remote::{ClientMessage, ServerMessage},
};

/// An event on a client's connection.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ConnectionEvent {
    /// The connection was established, and ACLs are checked against these identities.
    Connected(Identities),
    /// The address of the client, for the list of a member's clients and their load.
    Address(String),
    /// The client has shown a secret or a certificate with which it could join as a member.
    #[cfg_attr(not(feature = "tcp"), allow(dead_code, reason = "only TCP checks credentials"))]
    MemberCredentials,
    /// The client has logged in. These are all of its identities from now on.
    Authenticated(Identities),
    Message(Box<ClientMessage>),
    Disconnected,
}

/// The state that a transport of remote clients shares with the host of one node.
pub(crate) struct RemoteQueue {
    /// The number that distinguishes this queue's connections from those of other queues.
    pub(crate) id: u64,
    /// The messages to the clients, each with the number of its connection. The queue ends when its
    /// node stops, and the clients must then reconnect.
    pub(crate) outgoing: Outgoing<(u64, ServerMessage)>,
    /// The address at which the transport dials each peer. The member reports these to its clients,
    /// so that they can fail over.
    pub(crate) addresses: Mutex<BTreeMap<NodeId, String>>,
}

impl RemoteQueue {
    /// Creates a queue. `wake` is called on the member's thread when messages become available.
    pub(crate) fn new(id: u64, wake: impl Fn() + Send + Sync + 'static) -> Self {
        // The transport takes all messages at once, and bounds those of each connection.
        Self { id, outgoing: Outgoing::new(usize::MAX, wake), addresses: Mutex::default() }
    }
}

impl fmt::Debug for RemoteQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteQueue({})", self.id)
    }
}
