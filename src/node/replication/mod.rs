//! Proposing entries as the leader, and applying committed ones.

pub(super) mod apply;
mod delays;
pub(super) mod entries;
pub(super) mod leader;
pub(super) mod log;
#[cfg(feature = "tcp")]
pub(super) mod longest_ttl;
mod pace;
pub(super) mod reaper;
