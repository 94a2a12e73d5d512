//! A client of ZooKeeper that nobody here wrote, the crate `zookeeper-client`, on three members in
//! this process; and what it shares with the handles of this crate.
//!
//! What it talks to is `zookeeper::Listener` over loopback sockets, and in `options`
//! `tools/zookeeper_server`. Other clients are in `tests/interop`.
#![allow(clippy::disallowed_methods)] // real clocks

mod cluster;
mod contenders;
mod contention;
#[cfg(unix)]
mod import;
#[cfg(unix)]
mod options;
mod sessions;
mod tree;
mod watches;
