//! Clusters of real processes, each a `tests/programs/member`, under load.
//!
//! `QUORATE_SEED=7 cargo test --workspace --all-features --test processes` repeats the choices of a
//! run, but not its timing.
//! Processes are stopped and killed by their ids; everything stays on the loopback.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // real processes

#[cfg(all(unix, feature = "sim"))]
mod faults;
mod kills;
mod member;
#[cfg(all(unix, feature = "sim"))]
mod proxy;
#[cfg(all(unix, feature = "sim"))]
mod remote_client;
#[cfg(feature = "tls")]
mod trust;
