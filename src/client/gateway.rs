//! An interface for protocol adapters, such as the ZooKeeper listener, that multiplexes many
//! clients over one ordered stream. Its messages are defined in `state/gateway.rs`.
//!
//! Requests go to the member's run loop in batches. Responses and tree changes come back in the
//! member's order, so an adapter on another thread knows which changes precede each response.

use std::{fmt, sync::Arc};

use crate::client::{
    Client, GatewayEvent, GatewayRequest, call::Call, state::gateway::GatewayCell,
};

/// A handle through which a protocol adapter submits the requests of many clients.
///
/// Requests go to the member in batches. Responses and tree changes come back as one stream, in the
/// member's order.
///
/// The adapter identifies each client by a number. A client opens or attaches one session, and its
/// requests are then processed in FIFO order: responses arrive in request order, and a read sees
/// all of the client's earlier writes and none of its later ones. Requests are queued while the
/// member has no capacity, so the adapter must limit each client's requests in flight.
///
/// Dropping the gateway neither closes nor renews its clients' sessions.
pub struct Gateway {
    client: Client,
    /// The queue in which the host leaves this gateway's events.
    cell: Arc<GatewayCell>,
}

impl Client {
    /// Creates a gateway to this node. `wake` is called on the node's thread when events become
    /// available to [`take`](Gateway::take) after there were none.
    pub(crate) fn gateway(&self, wake: impl Fn() + Send + Sync + 'static) -> Gateway {
        let cell = Arc::new(GatewayCell::new(self.next_id(), wake));
        // An empty batch registers the gateway, so that it receives changes before its first
        // request.
        self.call(Call::Gateway { gateway: Arc::clone(&cell), requests: Vec::new() });
        Gateway { client: self.clone(), cell }
    }
}

impl Gateway {
    /// Submits requests in order, each with the number of its client.
    pub fn send(&self, requests: Vec<(u64, GatewayRequest)>) {
        if !requests.is_empty() {
            self.client.call(Call::Gateway { gateway: Arc::clone(&self.cell), requests });
        }
    }

    /// Swaps the events since the last call with `empty`, whose allocation is reused.
    pub fn take(&self, empty: &mut Vec<GatewayEvent>) {
        self.cell.outgoing.take(empty);
    }

    /// Returns a client of the same node.
    pub fn client(&self) -> &Client {
        &self.client
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.client.call(Call::GatewayGone(self.cell.id));
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cell.fmt(f)
    }
}
