//! Fixtures that the tests and benchmarks of this workspace share.
//!
//! The unit tests of `quorate` are a separate build of that crate, with distinct types. They can
//! use only [`certificates`], [`ports`], [`random`] and [`wait`], which mention none of its types.
//!
//! Fixtures panic if their setup fails.

pub mod bench;
pub mod certificates;
pub mod cluster;
pub mod example;
pub mod length;
pub mod ports;
pub mod random;
pub mod restarts;
pub mod storage;
pub mod wait;
