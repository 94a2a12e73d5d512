//! The protocol between remote clients and members, without IO.
//!
//! - `protocol` has the messages.
//! - `link` is the client's state machine. Like a node, it implements `Endpoint`. It retries
//!   requests, and resumes sessions and watches across connections.
//! - `dialer` is the policy that finds a member for the link.
//! - `channel` makes connections from the messages of an unreliable transport.
//! - `server` has a member's queues of requests from its clients, and of responses to them.
//! - `edits` lets a member send only the changed lines of a value that a client follows.
//!
//! `driver::LinkLoop` connects handles to a link, and `tcp::client` has its sockets. The code that
//! submits a client's requests to a member's node is in `driver::server`. docs/design/remote.md has
//! the rules that comments refer to by number.

mod channel;
mod dialer;
mod edits;
mod link;
mod password;
pub(crate) mod protocol;
mod server;

pub(crate) use channel::{Channel, ClientChannels, Packet};
#[cfg(feature = "tcp")]
pub(crate) use dialer::STAGGER;
pub(crate) use dialer::{DialAction, Dialer, HANDSHAKE_TIMEOUT, SocketId};
pub(crate) use link::{Link, LinkEvent, LinkOptions};
pub(crate) use password::Password;
pub(crate) use protocol::{
    ClientMessage, ClientPayload, MemberState, PROTOCOL_VERSION, PROTOCOL_VERSION_MIN,
    ServerMessage, ServerPayload, TrafficClass, ZnodeEntry,
};
pub(crate) use server::{
    CLIENT_SILENCE_MAX, ConnectionBacklog, ConnectionEvent, Outgoing, RemoteQueue,
};

use crate::core::request::SubmitError;

/// The error for a remote client that requests a view.
pub(crate) const NO_VIEW: SubmitError = SubmitError::NotHere {
    what: "view of the tree",
    instead: "read znodes, list their children, or follow them",
};
