//! The identification of a worker, and the means to reply to it.

use std::{fmt, sync::Arc};

use bytes::Bytes;

use crate::{driver::Transport, id::NodeId, node::Message};

/// The application's name for a client. Unlike a [`Route`], it can be compared.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum ClientName {
    Id(NodeId),
    Address(Arc<str>),
}

/// A client, and the means to send to it.
#[derive(Clone)]
pub(in crate::driver) enum Route {
    /// The client has a node id, and the transport carries its messages like those for members.
    Transport(NodeId),
    /// The application has named the client by an address, and delivers the replies itself.
    Callback { address: Arc<str>, reply: Arc<dyn Fn(Bytes) + Send + Sync> },
}

impl Route {
    pub(super) fn name(&self) -> ClientName {
        match self {
            Self::Transport(id) => ClientName::Id(*id),
            Self::Callback { address, .. } => ClientName::Address(Arc::clone(address)),
        }
    }

    pub(super) fn send(&self, bytes: Bytes, transport: &mut dyn Transport) {
        match self {
            Self::Transport(id) => transport.send(Message::new(*id, bytes)),
            Self::Callback { reply, .. } => reply(bytes),
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transport(id) => write!(f, "worker {id}"),
            Self::Callback { address, .. } => f.write_str(address),
        }
    }
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name().fmt(f)
    }
}
