//! Comparing the states of members, and replacing one that has diverged.

pub(super) mod digests;
pub(super) mod divergence;
pub(super) mod integrity;
