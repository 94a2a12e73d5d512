//! The messages of a gateway, and the state that it shares with the host.

use std::{
    fmt, mem,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    client::{Changes, Error, completion::guarded},
    id::{Secret, SessionId, Zxid},
    op::{Identities, Outcome, Txn},
    request::{Attachment, Consistency, Detach, ReadOp, ReadOutcome},
};

/// What a client of a gateway asks for. Each but [`KeepAlive`](Self::KeepAlive) and
/// [`Leave`](Self::Leave) is answered once.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum GatewayRequest {
    /// Opens a session. Answered by [`GatewayAnswer::Session`].
    Open {
        /// Proves later that the session is the client's own.
        secret: Secret,
        /// How long the session lives without a keep-alive.
        ttl: Duration,
        /// Who the client is, as the adapter has verified it.
        identities: Identities,
        /// The client has seen this: a node that has not is refused as
        /// [`Behind`](crate::node::SubmitError::Behind).
        seen: Zxid,
    },
    /// Attaches a session under the epoch that is next. Answered by [`GatewayAnswer::Session`].
    Attach {
        /// The session.
        session: SessionId,
        /// Its secret.
        secret: Secret,
        /// Who the client is, as the adapter has verified it.
        identities: Identities,
        /// As in [`GatewayRequest::Open`].
        seen: Zxid,
    },
    /// A transaction of the client's session. Answered by [`GatewayAnswer::Reply`].
    Txn(Txn),
    /// Ends the client's session. Answered by [`GatewayAnswer::Reply`].
    Close,
    /// A read of the client's session. Answered by [`GatewayAnswer::Read`].
    Read(ReadOp, Consistency),
    /// Says that the client lives.
    KeepAlive,
    /// The client is gone; its session lives on, without keep-alives.
    Leave,
}

/// What a client of a gateway is answered.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum GatewayAnswer {
    /// The session, attached to this node, or why not.
    Session(Result<Attachment, Error>),
    /// Of a transaction or a close.
    Reply {
        /// What the node has applied with it.
        zxid: Zxid,
        /// What it did.
        result: Result<Outcome, Error>,
    },
    /// Of a read.
    Read {
        /// The zxid at which the tree was read.
        zxid: Zxid,
        /// What was found.
        result: Result<ReadOutcome, Error>,
    },
    /// A keep-alive was committed: the session cannot end before this moment of the node's clock.
    /// If none comes for long though the client lives, the member is cut off, and the session may
    /// end elsewhere.
    Renewed(Duration),
    /// The client's attachment is over.
    Over(Detach),
}

/// What a gateway is told, in the node's order.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum GatewayEvent {
    /// Something for the client of this number.
    Guest(u64, GatewayAnswer),
    /// What one transaction changed, whoever made it: before any answer that shows it.
    Changes(Changes),
    /// The gateway is over, and with it all that its clients waited for: the member has ended,
    /// changes were lost, or what was told was not taken.
    Gone(Error),
}

/// What a gateway and its host share.
pub(crate) struct GatewayCell {
    pub(crate) id: u64,
    outgoing: Mutex<Vec<GatewayEvent>>,
    over: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl GatewayCell {
    pub(in crate::client) fn new(id: u64, wake: Box<dyn Fn() + Send + Sync>) -> Self {
        Self { id, outgoing: Mutex::default(), over: AtomicBool::new(false), wake }
    }

    /// Swaps the pending events for `empty`.
    pub(in crate::client) fn take(&self, empty: &mut Vec<GatewayEvent>) {
        mem::swap(&mut *self.outgoing.lock(), empty);
    }

    /// Hands over what there is to tell; `false` if so much waits there that nobody takes it.
    pub(crate) fn deliver(&self, batch: &mut Vec<GatewayEvent>) -> bool {
        if batch.is_empty() {
            return true;
        }
        let mut outgoing = self.outgoing.lock();
        let first = outgoing.is_empty();
        if outgoing.len().saturating_add(batch.len()) > EVENTS_MAX {
            return false;
        }
        match first {
            true => mem::swap(&mut *outgoing, batch),
            false => outgoing.append(batch),
        }
        drop(outgoing);
        if first {
            guarded(&self.wake);
        }
        true
    }

    /// The gateway is over; said once, behind all that was told.
    pub(crate) fn end(&self, why: Error) {
        if !self.over.swap(true, Ordering::AcqRel) {
            self.outgoing.lock().push(GatewayEvent::Gone(why));
            guarded(&self.wake);
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }
}

impl fmt::Debug for GatewayCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").field("id", &self.id).field("over", &self.is_over()).finish()
    }
}

/// Answers and changes that wait to be taken. Answers are bounded by what was asked.
const EVENTS_MAX: usize = 1 << 20;
