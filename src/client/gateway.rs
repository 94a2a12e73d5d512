//! Many clients elsewhere over one ordered stream: for adapters of other protocols.
//!
//! A gateway is the member's own run loop at a distance: what its clients ask goes there in
//! batches, and all that the member has to tell them comes back in the member's order, changes of
//! the tree among it. So an adapter on another thread knows of each answer what came before it.

use std::{fmt, sync::Arc};

use crate::client::{
    Client, GatewayEvent, GatewayRequest, call::Call, state::gateway::GatewayCell,
};

/// A handle that speaks for many clients at once: for adapters of other protocols.
///
/// What its clients ask goes to the member in batches, and all that the member has to tell them
/// comes back as one stream in the member's order, changes of the tree among it.
///
/// A client is a number that the adapter gives. It opens or attaches one session, and from then on
/// its requests are one FIFO: answers come in the order of the requests, and a read sees exactly
/// the client's writes before it. What the member has no room for waits until it has: bound what
/// each client may ask for at once.
///
/// Dropping it leaves the sessions of its clients to themselves.
pub struct Gateway {
    client: Client,
    cell: Arc<GatewayCell>,
}

impl Client {
    /// A gateway to this node. `wake` is called, from the node's thread, when there is something
    /// to [`take`](Gateway::take) after there was nothing.
    pub fn gateway(&self, wake: impl Fn() + Send + Sync + 'static) -> Gateway {
        let cell = GatewayCell::new(self.next_id(), Box::new(wake));
        let (client, cell) = (self.clone(), Arc::new(cell));
        client.call(Call::Gateway { gateway: Arc::clone(&cell), requests: Vec::new() });
        Gateway { client, cell }
    }
}

impl Gateway {
    /// Hands over what clients ask, in this order.
    pub fn send(&self, requests: Vec<(u64, GatewayRequest)>) {
        if !requests.is_empty() {
            self.client.call(Call::Gateway { gateway: Arc::clone(&self.cell), requests });
        }
    }

    /// Swaps what was told since the last call for `empty`, whose buffer is used again.
    pub fn take(&self, empty: &mut Vec<GatewayEvent>) {
        self.cell.take(empty);
    }

    /// A handle of the same node.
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
