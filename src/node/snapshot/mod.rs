//! Taking, transferring and installing snapshots.

pub(super) mod incoming;
pub(super) mod install;
pub(super) mod outgoing;
mod pace;
pub(super) mod schedule;
pub(super) mod snapshots;
pub(super) mod transfer;
