//! The membership, and the exchange of frames with the other members.
//!
//! A frame from a peer passes `fragments`, `order` and the node's admission before `peers`
//! dispatches it.

mod admitting;
pub(super) mod changes;
pub(super) mod fragments;
pub(super) mod full_disks;
pub(super) mod heard;
pub(super) mod membership;
mod next_leader;
pub(super) mod numbered;
pub(super) mod order;
pub(super) mod owner;
pub(super) mod peers;
pub(super) mod releases;
pub(super) mod restore;
pub(super) mod ties;
