//! Tests of the server side of ZooKeeper's client protocol.
//!
//! Most use one of three fixtures: `world` connects sans-IO connections to a real member in virtual
//! time, `scripted` lets the test play the member of one connection, and `listener` has a server
//! on a local port. The numbers in requests and responses are ZooKeeper's own.

mod backlog;
mod backlog_turns;
mod codec;
mod connection;
mod listener;
mod listings;
mod member_requests;
mod nodes;
mod reconfig;
mod removed_paths;
mod rights;
mod scripted;
#[cfg(feature = "tls")]
mod secure;
mod skipped_acls;
mod sockets;
mod trouble;
mod watches;
mod words;
mod world;
