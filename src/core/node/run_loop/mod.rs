//! The interface between a node and the loop that drives it (docs/design/run-loop.md).
//!
//! `open` and `replay` build a node from its store. `drain` produces the batches of work that
//! `ready` defines, and `disk` tracks their writes until the caller confirms them. `clock` keeps
//! the time that the caller reports, and `idle` tells the caller how long it may sleep.

pub(super) mod clock;
pub(super) mod disk;
pub(super) mod drain;
#[cfg(feature = "driver")]
pub(super) mod idle;
pub(super) mod open;
pub(super) mod ready;
pub(super) mod replay;
