//! All that differs between operating systems (docs/design/platforms.md).
//!
//! No other module has a `cfg` for an operating system, except in tests. `unix` and `windows` have
//! the same items, and those of `unix` document what both must do.
#![cfg_attr(
    not(all(feature = "tcp", feature = "zookeeper")),
    allow(dead_code, unused_imports, reason = "each feature uses a part of it")
)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is the interface to the operating system"
)]

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use self::unix as os;
#[cfg(windows)]
use self::windows as os;

#[cfg(not(any(unix, windows)))]
compile_error!("quorate's features need Unix or Windows: set `default-features = false`");

pub(crate) use os::file;
#[cfg(feature = "driver")]
pub(crate) use os::{net, system};
