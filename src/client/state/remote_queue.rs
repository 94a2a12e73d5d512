//! Where a member and the sockets of clients elsewhere meet.
//!
//! What the clients ask goes to the member's run loop in batches, and what it has to tell them
//! comes back in its order.

use std::{
    fmt, mem,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

use crate::{
    client::completion::guarded,
    op::Identities,
    remote::{ClientMessage, ServerMessage},
};

/// What happens at the connection of a client.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ConnectionEvent {
    /// It is new, and this is who speaks there.
    Connected(Identities),
    /// It has proven more of who speaks there.
    Authenticated(Identities),
    Message(Box<ClientMessage>),
    Disconnected,
}

/// What the sockets and the host share.
pub(crate) struct RemoteQueue {
    pub(crate) id: u64,
    outgoing: Mutex<Vec<(u64, ServerMessage)>>,
    over: AtomicBool,
    wake: Mutex<Box<dyn Fn() + Send + Sync>>,
}

impl RemoteQueue {
    /// `wake` is called, from the member's thread, when there is something to take.
    pub(crate) fn new(id: u64, wake: impl Fn() + Send + Sync + 'static) -> Self {
        let wake = Mutex::new(Box::new(wake) as Box<_>);
        Self { id, outgoing: Mutex::default(), over: AtomicBool::new(false), wake }
    }

    /// Somebody else takes what there is from now on.
    pub(crate) fn set_waker(&self, wake: impl Fn() + Send + Sync + 'static) {
        *self.wake.lock() = Box::new(wake);
    }

    /// Hands over what there is to tell, by connection.
    pub(crate) fn deliver(&self, batch: &mut Vec<(u64, ServerMessage)>) {
        if !batch.is_empty() {
            self.outgoing.lock().append(batch);
            guarded(&*self.wake.lock());
        }
    }

    /// Swaps what was told for `empty`, whose buffer is used again.
    pub(crate) fn take(&self, empty: &mut Vec<(u64, ServerMessage)>) {
        mem::swap(&mut *self.outgoing.lock(), empty);
    }

    /// The node has ended: its clients are to ask elsewhere.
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
