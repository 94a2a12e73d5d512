//! Tests of the server side of ZooKeeper's client protocol.
//!
//! Most use one of three fixtures: `world` connects sans-IO connections to a real member in virtual
//! time, `scripted` lets the test play the member of one connection, and `listener` has a server on
//! a local port.
//!
//! The numbers in requests and responses are ZooKeeper's own:
//!
//! - Error codes: 0 success, -2 not attempted (in a multi), -5 marshalling error, -6 unimplemented,
//!   -8 bad arguments, -13 no quorum for the new configuration, -101 no node, -102 no permission,
//!   -103 bad version, -110 node exists, -114 invalid ACL, -115 authentication failed, -121 no
//!   watcher, -125 quota exceeded.
//! - Flags of a create: 0 persistent, 1 ephemeral, 2 sequential, 3 ephemeral sequential, 4
//!   container, 5 with a TTL.
//! - Types of events: 1 created, 2 deleted, 3 data changed, 4 children changed.
//! - Modes of `AddWatch`: 0 persistent, 1 recursive.
//! - Permissions: `perms: 1` grants reading, and `perms: 31` everything.
//! - A version of -1 matches any. An xid is arbitrary, except that -1 marks a notification, and
//!   that pings and `auth` have fixed ones.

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
