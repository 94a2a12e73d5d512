//! Clusters of real processes on loopback, under load. Most run `tests/programs/member`, which
//! takes requests as lines on its standard input.
//!
//! `QUORATE_SEED=7 cargo test --workspace --all-features --test processes` repeats the random
//! choices of a run, but not its timing.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // real processes

#[cfg(all(unix, feature = "sim"))]
mod faults;
mod kills;
mod member;
#[cfg(all(unix, feature = "sim"))]
mod proxy;
#[cfg(all(unix, feature = "sim"))]
mod remote_client;
