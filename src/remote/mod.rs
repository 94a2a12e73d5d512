//! The protocol between remote clients and members, and its client side, without IO.
//!
//! - `protocol` has the messages.
//! - `link` is the client's state machine. Like a node, it implements `Endpoint`. It retries
//!   requests, and resumes sessions and watches across connections.
//! - `dialer` is the policy that finds a member for the link.
//!
//! `driver::RemoteHost` connects handles to a link, and `tcp::client` has its sockets. The member
//! side is in `driver::server`. docs/design/remote.md has the rules that comments refer to by
//! number.

#[cfg(any(feature = "sim", feature = "tcp"))]
mod dialer;
#[cfg(any(test, fuzzing, feature = "sim", feature = "tcp"))]
mod link;
pub(crate) mod protocol;

#[cfg(any(feature = "sim", feature = "tcp"))]
pub(crate) use dialer::{DialAction, Dialer, HANDSHAKE_TIMEOUT, SocketId};
#[cfg(any(test, fuzzing, feature = "sim", feature = "tcp"))]
pub(crate) use link::{Link, LinkEvent, LinkOptions, NO_VIEW};
pub(crate) use protocol::{
    ClientMessage, ClientPayload, MemberState, PROTOCOL_VERSION, ServerMessage, ServerPayload,
    ZnodeEntry,
};
