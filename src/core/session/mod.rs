//! The client's side of sessions, without IO. A bare node, a host and a remote client all run it on
//! their `SessionEndpoint`.
//!
//! Each file imports only those that are listed before it:
//!
//! - `error` and `written` have the results of calls.
//! - `attached` numbers the writes of each session, and sends its keep-alives.
//! - `routes` maps the tickets and watches of the endpoint to their owners.
//! - `contenders` runs the contenders for locks and elections.
//! - `write_order` retries refused writes, and keeps them in call order.

#![cfg_attr(
    not(feature = "driver"),
    allow(dead_code, reason = "a host and a remote client need more of it than a bare node")
)]

pub(crate) mod attached;
pub(crate) mod contenders;
mod error;
pub(crate) mod routes;
pub(crate) mod write_order;
pub(crate) mod written;

use std::time::Duration;

pub use error::Error;
#[cfg(feature = "driver")]
pub(crate) use error::NodeGone;

/// The TTL of a session whose client has chosen none.
pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(10);
/// The delay before a request is repeated after a transient error that names none.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);
