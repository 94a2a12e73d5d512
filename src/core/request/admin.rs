//! Administrative requests of remote clients. They do not concern the tree. Their responses may be
//! large, and so are sent in chunks.

use std::{fmt, iter::Peekable};

use bytes::Bytes;

use crate::base::id::NodeId;

/// An administrative request from a remote client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AdminRequest {
    /// The status of the member and the cluster.
    Status,
    /// A snapshot of the member's applied state.
    Image,
    /// The load of each of the member's clients.
    Loads,
    /// A leadership transfer to this voter. The response is one empty chunk.
    TransferLeader(NodeId),
}

/// The chunks of a response, produced lazily.
pub(crate) struct Chunks(Peekable<Box<dyn Iterator<Item = Bytes> + Send>>);

impl Chunks {
    pub(crate) fn new(chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Self {
        let chunks: Box<dyn Iterator<Item = Bytes> + Send> = Box::new(chunks);
        Self(chunks.peekable())
    }

    /// Returns the next chunk, and whether it is the last. A response without chunks has one empty
    /// one.
    pub(crate) fn take(&mut self) -> (Bytes, bool) {
        let next = self.0.next().unwrap_or_default();
        (next, self.0.peek().is_none())
    }
}

impl fmt::Debug for Chunks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Chunks")
    }
}
