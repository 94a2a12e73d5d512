//! Tests with an independent ZooKeeper client, the crate `zookeeper-client`, alone and beside this
//! crate's own clients.
//!
//! Most connect over loopback to the `zookeeper::Listener`s of three members in this process. The
//! module `options` starts `quorate serve` instead. `tests/interop` has tests with other
//! clients.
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
