//! The claims that an endpoint tracks for their holders (docs/design/claims.md).

#![cfg_attr(not(feature = "driver"), allow(dead_code, reason = "only hosted recipes have claims"))]

use crate::base::{
    id::{SessionId, Zxid},
    path::Path,
};

/// An ephemeral znode that stands for a lock, a leadership, a semaphore permit or a partition, or
/// for a place in the queue of one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Claim {
    /// The session that owns the znode.
    pub(crate) session: SessionId,
    pub(crate) path: Path,
    /// A zxid at which the znode existed. A znode that was created at the same path later is
    /// another claim.
    pub(crate) as_of: Zxid,
}

/// The result of checking a [`Claim`] against a member's tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClaimStatus {
    /// The znode exists, so all renewals that were reported so far apply to the claim.
    Present,
    /// The znode was deleted or replaced. The claim is no longer tracked.
    Removed,
    /// The session is not attached to the member, which therefore neither renews the session nor
    /// tracks the claim.
    Detached,
}
