//! Taking, transferring and installing snapshots.

pub(super) mod install;
mod pace;
pub(super) mod snapshots;
pub(super) mod transfer;
