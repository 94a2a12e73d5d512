//! Comparing the states of members, and replacing one that has diverged
//! (docs/design/divergence.md).
//!
//! `digests` holds the state of the comparisons, and `integrity` that of a replacement. Neither
//! sends anything: `divergence` has the methods of `Node` that exchange their messages.

pub(super) mod digests;
pub(super) mod divergence;
pub(super) mod integrity;
