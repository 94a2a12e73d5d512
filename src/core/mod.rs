//! The sans-IO core: consensus, the replicated tree, and the protocols of members and clients.
//!
//! It imports only from `base`, and has no clock, thread, socket, file, random source or lock. The
//! same inputs therefore give the same bytes, in production and in the simulator.

pub(crate) mod command;
pub(crate) mod consensus;
pub(crate) mod namespace;
pub mod node;
pub(crate) mod recipes;
#[cfg(feature = "driver")]
pub(crate) mod remote;
pub(crate) mod request;
pub(crate) mod session;
pub(crate) mod wire;
