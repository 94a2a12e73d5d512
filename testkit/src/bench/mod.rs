//! Measurements and reports that the benchmarks share.

pub mod baseline;
mod comparison;
pub mod cpu;
#[cfg(unix)]
pub mod disk;
pub mod measure;
pub mod members;
pub mod resident;
pub mod table;
