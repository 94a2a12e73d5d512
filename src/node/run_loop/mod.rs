//! The tick-and-ready contract: opening a node, time, and durable writes.

pub(super) mod clock;
pub(super) mod disk;
pub(super) mod drain;
#[cfg(feature = "driver")]
pub(super) mod idle;
pub(super) mod open;
pub(super) mod ready;
pub(super) mod replay;
