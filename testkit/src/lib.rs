//! Fixtures that all tests and benchmarks of this workspace share.
//!
//! This crate must not depend on `quorate`. The library's unit tests use it, so they would compile
//! the library twice. Fixtures that need the library are in `tests/fixtures`.
//!
//! Fixtures panic if their setup fails.

#[cfg(feature = "certificates")]
pub mod certificates;
pub mod example;
pub mod executor;
pub mod length;
pub mod log;
pub mod ports;
pub mod random;
pub mod wait;
