//! Taking, transferring and installing snapshots (docs/design/snapshots.md).
//!
//! `snapshots` has the methods of `Node` that start snapshots and handle their messages, and
//! `install` those that switch to a received one. The other modules hold the state that they use:
//! `schedule` and `pace` for when and how fast a member writes its own snapshots, `outgoing` and
//! `incoming` for the two sides of a transfer, and `transfer` for the encoding that all of them
//! share.

pub(super) mod incoming;
pub(super) mod install;
pub(super) mod outgoing;
mod pace;
pub(super) mod schedule;
pub(super) mod snapshots;
pub(crate) mod transfer;
