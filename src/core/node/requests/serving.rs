//! The state of a node that its host needs to serve remote clients and gateways, such as the
//! ZooKeeper listener.

use std::time::Duration;

use crate::{
    base::id::{ClusterId, LeaseId, Lineage, NodeId},
    core::node::Node,
};

impl Node {
    /// Returns the lineage of the tree, and its predecessors, newest first.
    pub(crate) fn lineages(&self) -> (Lineage, &[Lineage]) {
        (self.namespace.lineage(), &self.namespace.ancestry().predecessors)
    }

    /// Returns how many of the newest predecessors have passed their tree on to this cluster. A
    /// cluster that began with an empty tree has inherited from none, even if it has predecessors.
    /// Returns `None` unless the cluster was founded with automatic recovery.
    pub(crate) fn inherited_lineages(&self) -> Option<u32> {
        self.namespace.ancestry().inherited
    }

    /// Returns whether another cluster may replace this one without an operator.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.namespace.recovery().is_some() || self.is_suspended()
    }

    pub(crate) fn cluster_id(&self) -> ClusterId {
        self.config.cluster
    }

    /// Returns the members, each with whether it is a voter.
    pub(crate) fn member_roles(&self) -> impl Iterator<Item = (NodeId, bool)> {
        self.membership.members.iter().map(|(&id, member)| (id, member.voter))
    }

    /// Returns the reason why this member refuses clients even if it has a leader.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.waits_to_serve().map(|waiting| waiting.to_string())
    }

    /// Returns whether this member has stepped down as the leader, as it does if no quorum
    /// responds, and knows of no election since.
    pub(crate) fn has_lost_quorum(&self) -> bool {
        self.following.has_resigned
    }

    /// Returns whether another member may have free disk space.
    pub(crate) fn others_have_room(&self) -> bool {
        let full = self.full_disks();
        self.others().iter().any(|member| !full.contains(member))
    }

    /// Returns the TTL of a session's additional lease.
    pub(crate) fn lease_ttl(&self, lease: LeaseId) -> Option<Duration> {
        self.namespace.lease(lease).map(|(_, ttl_us)| Duration::from_micros(ttl_us))
    }

    /// Returns the monotonic time of the last tick. The node owns no clock, so it takes this as the
    /// time at which a new request is submitted.
    pub(crate) fn now(&self) -> Duration {
        self.clock.now.mono
    }
}
