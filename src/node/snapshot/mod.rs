//! Taking, transferring and installing snapshots.

pub(super) mod install;
pub(super) mod snapshots;
pub(super) mod transfer;
