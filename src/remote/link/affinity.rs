//! The choice of the cluster that a client belongs to (docs/design/remote.md, "Staying in one
//! cluster").

use thiserror::Error;

use crate::{
    id::{ClusterId, Lineage},
    remote::MemberState,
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
    #[error("it runs a release before 0.3, which does not report the name of its cluster")]
    UnknownName,
    #[error(
        "it belongs to another cluster: its lineage {found} does not continue this client's \
         lineage {pinned}; correct the addresses, or restart the client to use that cluster"
    )]
    OtherLineage { pinned: Lineage, found: Lineage },
}

impl Affinity {
    /// Checks that a member belongs to an acceptable cluster, or has no history yet.
    pub(super) fn check(self, member: &MemberState) -> Result<(), ForeignMember> {
        match self {
            Self::Any => Ok(()),
            Self::Named(expected) => match member.cluster {
                Some(cluster) if cluster == expected => Ok(()),
                Some(_) => Err(ForeignMember::OtherName),
                None => Err(ForeignMember::UnknownName),
            },
            Self::Pinned(pinned) => {
                let found = member.lineage;
                if found == pinned
                    || found == Lineage::NONE
                    || member.predecessors.contains(&pinned)
                {
                    return Ok(());
                }
                Err(ForeignMember::OtherLineage { pinned, found })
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
