//! The writes, reads and bytes that recipes cost, counted on a virtual clock.
//!
//! Each test runs in a `World`. Nothing depends on the speed of the machine, so the tests can
//! assert exact counts.
#![expect(clippy::unwrap_used, reason = "the fixture panics as a test does")]

mod groups;
mod idle;
mod locks;
mod reports;
mod schedules;
mod table;
mod turns;
mod world;
