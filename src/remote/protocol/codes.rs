//! The numbers that stand for the variants of enums in a member's messages. They are part of the
//! protocol, so a number never changes its meaning.

// `ClaimStatus`
pub(super) const CLAIM_PRESENT: u32 = 1;
pub(super) const CLAIM_REMOVED: u32 = 2;
pub(super) const CLAIM_DETACHED: u32 = 3;

// `Detach`
pub(super) const SESSION_CLOSED: u32 = 1;
pub(super) const SESSION_EXPIRED: u32 = 2;
pub(super) const SESSION_MOVED: u32 = 3;
pub(super) const SESSION_NODE_ENDED: u32 = 4;

// `WatchEnd`
pub(super) const WATCH_COMPACTED: u32 = 1;
pub(super) const WATCH_FIRED: u32 = 2;
pub(super) const WATCH_DETACHED: u32 = 3;
pub(super) const WATCH_NODE_ENDED: u32 = 4;
