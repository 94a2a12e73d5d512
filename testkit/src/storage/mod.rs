//! Crashes and corruption of a member's storage, applied to a recorded run.
//!
//! `tests/integration/storage` samples the faults, and `examples/storage_faults.rs` tries them all.
#![allow(missing_docs, missing_debug_implementations, reason = "only those two use it")]

pub mod damage;
mod model;
pub mod points;
pub mod script;
