//! The queue between a member and the sockets of its remote clients.
//!
//! Requests go to the member's run loop in batches, and responses come back in the member's order.

use std::{
    collections::BTreeMap,
    fmt, mem,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

use crate::{
    client::completion::guarded,
    id::NodeId,
    op::Identities,
    remote::{ClientMessage, ServerMessage},
};

/// An event on a client's connection.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ConnectionEvent {
    /// The connection was established with these identities.
    Connected(Identities),
    /// The client has authenticated further identities.
    Authenticated(Identities),
    Message(Box<ClientMessage>),
    Disconnected,
}

/// The state that the sockets and the host share.
pub(crate) struct RemoteQueue {
    pub(crate) id: u64,
    outgoing: Mutex<Vec<(u64, ServerMessage)>>,
    /// The address at which the transport dials each peer.
    pub(crate) addresses: Mutex<BTreeMap<NodeId, String>>,
    over: AtomicBool,
    wake: Mutex<Box<dyn Fn() + Send + Sync>>,
}

impl RemoteQueue {
    /// Creates a queue. `wake` is called on the member's thread when messages become available.
    pub(crate) fn new(id: u64, wake: impl Fn() + Send + Sync + 'static) -> Self {
        let wake = Mutex::new(Box::new(wake) as Box<_>);
        Self {
            id,
            outgoing: Mutex::default(),
            addresses: Mutex::default(),
            over: AtomicBool::new(false),
            wake,
        }
    }

    /// Replaces the waker, for a new consumer.
    pub(crate) fn set_waker(&self, wake: impl Fn() + Send + Sync + 'static) {
        *self.wake.lock() = Box::new(wake);
    }

    /// Queues messages, each with the number of its connection.
    pub(crate) fn deliver(&self, batch: &mut Vec<(u64, ServerMessage)>) {
        if !batch.is_empty() {
            self.outgoing.lock().append(batch);
            guarded(&*self.wake.lock());
        }
    }

    /// Swaps the queued messages with `empty`, whose allocation is reused.
    pub(crate) fn take(&self, empty: &mut Vec<(u64, ServerMessage)>) {
        mem::swap(&mut *self.outgoing.lock(), empty);
    }

    /// Reports that the node has stopped, so its clients must use another member.
    pub(crate) fn end(&self) {
        self.over.store(true, Ordering::Release);
        guarded(&*self.wake.lock());
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }
}

impl fmt::Debug for RemoteQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteQueue({})", self.id)
    }
}
