//! The messages between remote clients and members, and their encoding.
//!
//! The messages carry the types of [`request`](crate::core::request), so a handle works the same
//! with a local or a remote member.
//!
//! A connection carries *frames*. Each frame has one or more length-prefixed items, and each
//! item is one message.

mod client_message;
mod codes;
mod failure;
mod loads;
mod server_message;
#[cfg(test)]
pub(crate) mod tests;
mod traffic;

use bytes::Bytes;
use thiserror::Error;

pub(crate) use self::{
    client_message::{ClientMessage, ClientPayload},
    server_message::{MemberState, ServerMessage, ServerPayload, ZnodeEntry},
    traffic::TrafficClass,
};

/// An error in decoding a protocol message, with the word for the kind of message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("received an invalid {0}")]
pub(crate) struct ProtocolError(&'static str);

/// An iterator over the items of one frame.
pub(crate) struct FrameItems<T> {
    rest: Bytes,
    /// Decodes one item, and advances past it.
    read: fn(&mut Bytes) -> Result<T, ProtocolError>,
}

impl<T> Iterator for FrameItems<T> {
    type Item = Result<T, ProtocolError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let read = (self.read)(&mut self.rest);
        if read.is_err() {
            // The start of the next item is unknown, so the iteration ends here.
            self.rest.clear();
        }
        Some(read)
    }
}

/// The protocol version, which a member reports in its state.
pub(crate) const PROTOCOL_VERSION: u32 = 6;
/// The oldest version of a member that a client uses: that of 0.9 and later releases.
pub(crate) const PROTOCOL_VERSION_MIN: u32 = 6;
