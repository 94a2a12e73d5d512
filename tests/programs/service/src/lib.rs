//! Runs the programs in the pages of the manual that need this package's dependencies.

#[cfg(doctest)]
#[doc = include_str!("../../../../docs/observing.md")]
pub mod observing {}
