//! Clients outside the cluster: what they and members say to each other, and a client's side of it.
//!
//! Both speak in the words of [`request`](crate::request), so handles do not know whether a member
//! of their own process answers or one elsewhere. Nothing here stands on a node, on consensus or on
//! a log, and nothing does IO. docs/design/remote.md has the rules that are named by number.

mod client_message;
mod failure;
mod link;
mod server_message;
#[cfg(test)]
pub(crate) mod tests;

use bytes::Bytes;
use thiserror::Error;

pub(crate) use self::{
    client_message::{ClientMessage, ClientPayload},
    link::{Link, LinkEvent, LinkOptions, NO_VIEW},
    server_message::{MemberState, ServerMessage, ServerPayload, ZnodeEntry},
};

/// Why bytes are none of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the other side sends no valid {0}")]
pub(crate) struct ProtocolError(&'static str);

/// Records that came together, one after the other.
pub(crate) struct Records<T> {
    rest: Bytes,
    read: fn(&mut Bytes) -> Result<T, ProtocolError>,
}

impl<T> Iterator for Records<T> {
    type Item = Result<T, ProtocolError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let read = (self.read)(&mut self.rest);
        if read.is_err() {
            self.rest.clear();
        }
        Some(read)
    }
}

/// The protocol version. A member serves clients of all versions, and a client sends only requests
/// that its member can decode. Version 2 adds the operations of release 0.3.
pub(crate) const PROTOCOL_VERSION: u32 = 2;
