//! The configuration of the first member of a cluster with an anchor (docs/design/anchor.md).

use std::{sync::Arc, time::Duration};

use super::{RecoveryWait, StoredPosition};
use crate::base::{
    id::{Lineage, Zxid},
    time::Downtime,
};

/// The identity that the anchor's record has given to a new cluster.
#[derive(Clone, Debug)]
pub(crate) struct AnchoredStart {
    pub(crate) lineage: Lineage,
    /// The lineages of the clusters that this one succeeds, newest first.
    pub(crate) predecessors: Arc<[Lineage]>,
    /// The least zxid of the new cluster, which exceeds the fencing tokens of its predecessors.
    pub(crate) zxid: Zxid,
    /// The first cluster wait, or `None` if the cluster starts without automatic recovery.
    pub(crate) recovery: Option<RecoveryWait>,
    /// How many of `predecessors`, counted from the newest, have passed their tree on to this
    /// cluster. It is 0 if the cluster starts with an empty tree.
    pub(crate) inherited: u32,
    /// The period before the founding in which no job could run, if the anchor knows it.
    pub(crate) downtime: Option<Downtime>,
    /// The progress of each schedule in the previous cluster, as the anchor has kept it.
    pub(crate) positions: Vec<StoredPosition>,
}

#[cfg(feature = "tcp")]
impl super::ConfigBuilder {
    /// Refuses the application's data outside `subtrees`.
    pub(crate) fn rebuildable(mut self, subtrees: Arc<[crate::Path]>) -> Self {
        self.config.rebuildable = Some(subtrees);
        self
    }

    /// Makes a sole founder start the cluster that an anchor names.
    pub(crate) fn anchored(mut self, start: AnchoredStart) -> Self {
        self.config.anchored = Some(start);
        self
    }

    /// Lowers the longest TTL that a session may have to the one that a cluster with an anchor
    /// enforces.
    pub(crate) fn anchored_ttls(mut self) -> Self {
        let limits = &mut self.config.limits;
        limits.session_ttl_max = limits.session_ttl_max.min(ANCHORED_TTL_MAX);
        self
    }
}

/// The longest TTL of a session or lease in a cluster with an anchor. A successor that knows
/// nothing of the previous cluster waits this long for that cluster's leases to expire.
pub(crate) const ANCHORED_TTL_MAX: Duration = Duration::from_secs(30);
