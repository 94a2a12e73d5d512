//! The choice of the cluster that a client belongs to (docs/design/remote.md, "Staying in one
//! cluster").
//!
//! Before the first pin, the link can check only the cluster's name, and does so if the application
//! has given one. After that, the lineage alone decides, so a successor may have another name.
//!
//! A member that refuses clients is not pinned, because it may belong to a cluster that was just
//! restored from a backup. If an operator restored a backup by mistake while the original still
//! ran, a pin would draw the client away from the original for good.

use thiserror::Error;

use crate::{
    base::id::{ClusterId, Lineage},
    core::remote::MemberState,
};

/// The clusters whose members a client accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Affinity {
    /// Any cluster, because the client has not contacted one yet.
    Any,
    /// The cluster that the application has named, which the client has not contacted yet.
    Named(ClusterId),
    /// This lineage and its successors, under any name.
    Pinned(Lineage),
}

/// The reason why a member is not part of the client's cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub(super) enum ForeignMember {
    #[error("it belongs to a cluster with another name")]
    OtherName,
    #[error(
        "it belongs to another cluster: its lineage {found} does not continue this client's \
         lineage {pinned}; correct the addresses, or restart the client to use that cluster"
    )]
    OtherLineage { pinned: Lineage, found: Lineage },
    #[error(
        "its cluster has recovered without the tree of this client's cluster, so it may belong to \
         another environment: the client follows it only at an address that the application gave"
    )]
    UnprovenSuccessor,
}

impl Affinity {
    /// Checks that a member belongs to an acceptable cluster, or has no history yet.
    /// `is_learned` is whether the client knows the member's address only from other members.
    pub(super) fn check(self, member: &MemberState, is_learned: bool) -> Result<(), ForeignMember> {
        match self {
            Self::Any => Ok(()),
            Self::Named(expected) if member.cluster == Some(expected) => Ok(()),
            Self::Named(_) => Err(ForeignMember::OtherName),
            Self::Pinned(pinned) => {
                let found = member.lineage;
                if found == pinned || found == Lineage::NONE {
                    return Ok(());
                }
                let position = member.predecessors.iter().position(|old| *old == pinned);
                let Some(position) = position else {
                    return Err(ForeignMember::OtherLineage { pinned, found });
                };
                // The predecessors are listed newest first, and the cluster has kept the tree of
                // only the first `inherited` ones. Only a cluster that was founded with automatic
                // recovery enabled reports that count. Any other successor is accepted.
                let lacks_tree = member.inherited.is_some_and(|count| position >= count as usize);
                // A successor without the tree proves only that it has read the anchor's record.
                // Another environment, such as staging, with a copy of that record recovers in the
                // same way, and may have taken the address of a former member. Only an address from
                // the application shows that this cluster is the intended one.
                if lacks_tree && is_learned {
                    return Err(ForeignMember::UnprovenSuccessor);
                }
                Ok(())
            }
        }
    }

    /// Returns the pinned lineage, or [`Lineage::NONE`] before the first contact.
    pub(super) fn lineage(self) -> Lineage {
        match self {
            Self::Pinned(lineage) => lineage,
            Self::Any | Self::Named(_) => Lineage::NONE,
        }
    }
}
