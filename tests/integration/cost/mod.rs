//! The writes, reads and bytes that recipes cost, counted on a virtual clock.
#![expect(clippy::unwrap_used, reason = "the fixture panics as a test does")]

mod groups;
mod idle;
mod locks;
mod records;
mod schedules;
mod table;
mod turns;
mod world;
