//! The membership, the identity of peers, and the handling of their frames.

pub(crate) mod bootstrap_check;
mod callers;
pub(super) mod changes;
pub(super) mod configured;
pub(super) mod founding;
pub(super) mod fragments;
pub(super) mod full_disks;
pub(super) mod heard;
pub(super) mod identity;
pub(super) mod membership;
mod next_leader;
pub(super) mod numbered;
pub(super) mod order;
pub(super) mod peers;
pub(super) mod releases;
pub(super) mod restore;
pub(super) mod strangers;
