//! Measurements and reports that the benchmarks share.

pub mod beside;
mod comparison;
#[cfg(unix)]
pub mod disk;
pub mod machine;
pub mod measure;
pub mod members;
pub mod resident;
pub mod table;
