//! Proposing entries as the leader, and applying committed entries on every member.
//!
//! - [`leader`] collects commands into entries, and [`pace`] holds them back for slow followers.
//!   [`delays`] postpones the expiry of leases after a slow turn, and [`reaper`] removes expired
//!   znodes, and the unused containers that `surplus` chooses.
//! - [`entries`] decodes the committed entries, [`apply`] applies their commands and produces the
//!   responses, and [`log`] decides how many applied entries stay in memory. [`commit_progress`]
//!   notices that nothing is committed.
//! - With automatic recovery, [`gate`] stops a leader that has not renewed the anchor's record.
//!   `permits` prepares those renewals, and [`promises`] lets the leader go on while the anchor is
//!   unreachable, if all voters promise not to begin a recovery.
//! - [`suspension`] stops the last voter from serving while it waits for an instance to take over.
//!   `longest_ttl` tells a cluster that replaces this one how long the old leases may last.

pub(super) mod apply;
pub(super) mod commit_progress;
mod delays;
pub(super) mod entries;
mod gate;
pub(super) mod leader;
pub(super) mod log;
#[cfg(feature = "tcp")]
pub(super) mod longest_ttl;
mod pace;
#[cfg(feature = "tcp")]
pub(super) mod permits;
pub(super) mod promises;
pub(super) mod reaper;
mod surplus;
pub(super) mod suspension;
