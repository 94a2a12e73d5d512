//! The messages of a gateway (`client/gateway.rs`), and the state that it shares with the host.

use std::{fmt, time::Duration};

use crate::{
    base::{
        id::{Secret, SessionId, Zxid},
        op::{Identities, Outcome, Txn},
    },
    client::{Changes, Error},
    core::{
        remote::Outgoing,
        request::{Attachment, Consistency, Detach, ReadOp, ReadOutcome},
    },
    sys::task::{Guarded, guarded},
};

/// A request from a client of a gateway. Each gets one response, except
/// [`KeepAlive`](Self::KeepAlive) and [`Leave`](Self::Leave).
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum GatewayRequest {
    /// Opens a session. Answered by [`GatewayAnswer::Session`].
    Open {
        /// The secret that later proves ownership of the session.
        secret: Secret,
        /// The time after which the session expires without a keep-alive.
        ttl: Duration,
        /// The client's identities, as authenticated by the adapter.
        identities: Identities,
        /// The last zxid that the client has seen. A node that has not applied it rejects the
        /// request with [`Behind`](crate::error::SubmitError::Behind).
        seen: Zxid,
    },
    /// Attaches a session with the next epoch. Answered by [`GatewayAnswer::Session`].
    ///
    /// A client may attach its own session again to replace its identities. That fails with
    /// [`OpError::Moved`](crate::tree::OpError::Moved) if another client has attached it meanwhile.
    /// Once the member has sent [`GatewayAnswer::Over`], however, the request counts as that of a
    /// new client, and takes the session back. An adapter must therefore wait for the response
    /// before it sends the client's next write, and discard that write on `Over`. Otherwise the
    /// write could follow those of the session's other owner.
    Attach {
        /// The session.
        session: SessionId,
        /// Its secret.
        secret: Secret,
        /// The client's identities, as authenticated by the adapter.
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
    /// Renews the client's session.
    KeepAlive,
    /// Reports that the client has disconnected. Its session stays open, without keep-alives.
    Leave,
}

/// A response to a client of a gateway.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum GatewayAnswer {
    /// The result of opening or attaching a session.
    Session(Result<Attachment, Error>),
    /// The response to a transaction or a session close.
    Reply {
        /// The node's applied zxid after the request.
        zxid: Zxid,
        /// The outcome of the request.
        result: Result<Outcome, Error>,
    },
    /// The response to a read.
    Read {
        /// The zxid at which the tree was read.
        zxid: Zxid,
        /// The result of the read.
        result: Result<ReadOutcome, Error>,
    },
    /// A keep-alive was committed, and the session cannot expire before this time on the node's
    /// clock. If keep-alives go unanswered for long, the member is partitioned and the session may
    /// expire.
    Renewed(Duration),
    /// The client's attachment has ended.
    Over(Detach),
    /// Whether automatic recovery may [replace](crate::member::Builder::recover_after) this cluster
    /// with another. The replacement can come as soon as the session may have expired. While this
    /// is `true`, send the client nothing that lets it trust its session beyond the time in the
    /// last [`Renewed`](Self::Renewed). For a ZooKeeper client, that includes the response to a
    /// ping. Assume `false` until this is first sent.
    Replaceable(bool),
}

/// An event from a gateway, in the node's order.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum GatewayEvent {
    /// A response for the client with this number, which the adapter has sent with its request.
    Guest(u64, GatewayAnswer),
    /// The changes of one transaction by any client. They precede every response that reflects
    /// them.
    Changes(Changes),
    /// The gateway has ended, along with all pending requests: the member stopped, changes were
    /// lost, or the adapter did not take its events.
    Gone(Error),
}

/// The state that a gateway and its host share.
pub(crate) struct GatewayCell {
    pub(crate) id: u64,
    /// The events that the adapter has yet to take.
    pub(crate) outgoing: Outgoing<GatewayEvent>,
}

impl GatewayCell {
    /// Creates the state. `wake` is called when events become available after there were none.
    pub(in crate::client) fn new(id: u64, wake: impl Fn() + Send + Sync + 'static) -> Self {
        let wake = Guarded::new(wake);
        Self { id, outgoing: Outgoing::new(EVENTS_MAX, move || guarded(&*wake)) }
    }

    /// Ends the gateway. The error is reported once, after all earlier events.
    pub(crate) fn end(&self, why: Error) {
        self.outgoing.end(Some(GatewayEvent::Gone(why)));
    }
}

impl fmt::Debug for GatewayCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway")
            .field("id", &self.id)
            .field("over", &self.outgoing.is_over())
            .finish()
    }
}

/// The most responses and changes that wait for the adapter. Beyond that the gateway ends, so that
/// an adapter that has stopped reading cannot exhaust the memory.
const EVENTS_MAX: usize = 1 << 20;
