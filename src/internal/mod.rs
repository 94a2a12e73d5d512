//! What the project's command line, tests, benchmarks and fuzz targets need beyond the API.
//!
//! **Nothing here is stable.** The command line pins the exact version of this crate.

#[cfg(all(any(test, fuzzing, quorate_dev), feature = "wal"))]
#[path = "../../fuzz/harness/mod.rs"]
pub mod fuzz;
#[cfg(quorate_dev)]
#[path = "../../tests/simulation/exports.rs"]
pub mod simulation;
