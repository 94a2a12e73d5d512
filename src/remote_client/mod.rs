//! The client side of the [remote protocol](crate::remote).
//!
//! - `link` is the sans-IO state machine. It implements `Endpoint`, and retries requests and
//!   resumes sessions and watches across connections.
//! - `dialer` is the sans-IO policy that finds a member for the link.
//! - `host` is the run loop, which connects the handles to the link.
//! - `connect` has `Client::connect` and the client's thread, and `sockets` its sockets.

#[cfg(feature = "tcp")]
mod connect;
#[cfg(any(feature = "sim", feature = "tcp"))]
mod dialer;
#[cfg(any(feature = "sim", feature = "tcp"))]
mod host;
mod link;
#[cfg(feature = "tcp")]
mod sockets;

#[cfg(feature = "tcp")]
pub use connect::Connect;
#[cfg(any(feature = "sim", feature = "tcp"))]
pub(crate) use dialer::{DialAction, Dialer, HANDSHAKE_TIMEOUT, SocketId};
#[cfg(any(feature = "sim", feature = "tcp"))]
pub(crate) use host::RemoteHost;
pub(crate) use link::{Link, LinkEvent, LinkOptions, NO_VIEW};
