//! The numbers that stand for the variants of enums in the messages of the remote protocol. They
//! are part of the protocol, so a number never changes its meaning.

// `AdminRequest`, other than a leadership transfer
pub(super) const ADMIN_STATUS: u32 = 1;
pub(super) const ADMIN_IMAGE: u32 = 2;
pub(super) const ADMIN_LOADS: u32 = 3;

// The requests that name a member. `Demote` has no code, because a link refuses to send it.
pub(super) const ADD_LEARNER: u32 = 1;
pub(super) const PROMOTE: u32 = 2;
pub(super) const REMOVE: u32 = 3;
pub(super) const FORCE_REMOVE: u32 = 4;
pub(super) const TRANSFER_LEADER: u32 = 5;

// `ClaimStatus`
pub(super) const CLAIM_PRESENT: u32 = 1;
pub(super) const CLAIM_REMOVED: u32 = 2;
pub(super) const CLAIM_DETACHED: u32 = 3;

// `Access`
pub(super) const ACCESS_GRANTED: u32 = 1;
pub(super) const ACCESS_DENIED: u32 = 2;
pub(super) const ACCESS_OUTDATED: u32 = 3;
pub(super) const ACCESS_SHRUNK: u32 = 4;

// `Detach`. `RolledBack` has no code, here or in `WatchEnd`, because only a client concludes that
// there was a rollback.
pub(super) const SESSION_CLOSED: u32 = 1;
pub(super) const SESSION_EXPIRED: u32 = 2;
pub(super) const SESSION_MOVED: u32 = 3;
pub(super) const SESSION_NODE_ENDED: u32 = 4;

// `WatchEnd`
pub(super) const WATCH_COMPACTED: u32 = 1;
pub(super) const WATCH_FIRED: u32 = 2;
pub(super) const WATCH_DETACHED: u32 = 3;
pub(super) const WATCH_NODE_ENDED: u32 = 4;
