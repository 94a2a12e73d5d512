//! The ZooKeeper client protocol, for clients from 3.4 to 3.9.
//!
//! [`Listener`] serves ZooKeeper clients from a member.
//!
//! Operations behave as in ZooKeeper 3.9, except as noted in `cli/docs/zookeeper.md` and below.
//!
//! # Details of the protocol
//!
//! - `deleteContainer` and unknown operations return Unimplemented and close the connection. So
//!   does an `auth` scheme other than `digest` and `ip`, with AuthFailed. A request that cannot be
//!   decoded fails with MarshallingError, except that a malformed header or `auth` closes the
//!   connection.
//! - Over TLS, each packet ends a TLS record, because the client kazoo would not notice a second
//!   packet in the same record.
//! - The response to `sasl` has no token, as from a ZooKeeper server without SASL, and a listener
//!   logs a warning. Neither of ZooKeeper's mechanisms, Kerberos and DIGEST-MD5, is supported.
//!   RFC 6331 made DIGEST-MD5 obsolete, and no maintained library implements its server side.
//! - Children are sorted bytewise, `whoAmI` lists identities in the order of authentication, and an
//!   `ip` entry of an ACL is returned in its shortest form.
//! - Deleting `/zookeeper`, `/zookeeper/config` or `/zookeeper/quota` fails with BadArguments.
//! - Counters such as versions have 64 bits, of which clients see the lower 32. The number in the
//!   name of a sequential znode wraps around as in ZooKeeper if a ZooKeeper client creates it. For
//!   quorate's own handles, it keeps growing.
//! - Clients can distinguish null data from empty data. quorate's own handles read both as empty,
//!   and never write null.
//! - A member without a quorum disconnects its active clients a sixth of the session timeout before
//!   their sessions could expire. If it cannot confirm a `closeSession`, it closes the connection
//!   without a response.
//! - The znodes below `/zookeeper/quota` control the same quotas as
//!   [`Op::SetQuota`](crate::tree::Op::SetQuota), but only if a ZooKeeper client writes them. A
//!   quota that is set through quorate's own handles has no such znodes. A write that reduces usage
//!   is never rejected.
//!
//! # Resumed sessions
//!
//! A session's previous connection is closed once its server learns of the move, and a client that
//! is still running then takes the session back. A test that ends a session by closing it from a
//! second client must therefore repeat that until the session is reported as expired.
//!
//! As with ZooKeeper, a delayed handshake can resume a session after its client has moved on to
//! another server. That costs a reconnect. If the server sees the old connection end before the
//! session is resumed, it discards the writes that follow the handshake. Otherwise those writes can
//! still be applied, because the protocol gives a server no way to recognize an outdated handshake.
//!
//! # Membership
//!
//! `/zookeeper/config` reflects changes within about a second, with the addresses in
//! [`ListenerOptions::servers`]. A `reconfig` needs a [`Listener`]. It first adds new members as
//! observers, then publishes their addresses, then promotes each once it has caught up, and finally
//! removes departing members, those that are down first. The application must connect its transport
//! to the members that [`Listener::servers`] reports, or they cannot catch up.
//!
//! If servers take new member ids, as with
//! [self-healing](crate::driver::HostBuilder::self_healing), a `reconfig` may name a server by its
//! fixed number, the id in its configuration. In a new cluster, a listener holds requests back
//! until it has written `/zookeeper/config`.
//!
//! # Fixed limits
//!
//! The other limits are in [`ConnectionOptions`] and [`ListenerOptions`].
//!
//! | quantity | limit | beyond it |
//! |---|---|---|
//! | requests in flight on one connection | 4 MiB | further requests wait |
//! | requests in flight on all connections | half of the member's `pending_*_max` | the same |
//! | unsent responses on one connection | 1 MiB | the same |
//! | the same, when an event or a large response is added | 64 MiB | the connection is closed |
//! | one response | 64 MiB | MarshallingError |
//! | the response to a four-letter word | 4 MiB | it ends with the line `...` |
//! | all unsent responses to four-letter words | 64 MiB | the connection is closed |

mod acl;
pub(crate) mod backlog;
mod client_socket;
#[cfg(feature = "tls-no-provider")]
mod client_tls;
pub(crate) mod code;
mod connection;
mod error;
pub(crate) mod import;
pub(crate) mod jute;
mod listener;
pub(crate) mod listings;
mod machine;
pub(crate) mod monitor;
mod options;
mod outbox;
mod quota;
mod reconfig;
pub(crate) mod record;
mod redacted;
mod report;
pub(crate) mod request;
pub(crate) mod response;
#[cfg(feature = "tls-no-provider")]
mod secure;
mod servers;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/machines/administration.rs"]
pub(crate) mod simulated;
mod slot;
mod status_query;
mod system_znodes;
mod traffic;
mod view;
mod watches;
mod words;

#[cfg(any(test, fuzzing, quorate_dev))]
#[path = "../../fuzz/harness/zookeeper_samples.rs"]
pub(crate) mod samples;
#[cfg(test)]
mod tests;

pub(crate) use self::connection::Connection;
#[cfg(feature = "tls-no-provider")]
pub use self::secure::SecurePort;
#[cfg(any(test, fuzzing, quorate_dev))]
#[allow(
    unused_imports,
    reason = "the tests, the simulations and the fuzz targets each use a part"
)]
pub(crate) use self::{
    code::{ErrorCode, OpCode},
    record::*,
    request::Request,
    response::{PartResponse, Response},
    watches::Watches,
};
pub use self::{
    error::ListenerError,
    listener::Listener,
    options::{ConnectionOptions, ListenerOptions, ServerAddress},
    words::Word,
};
