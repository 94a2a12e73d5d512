//! The facts about the rest of the node on which the admission of peers depends.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    base::{
        collections::CollectOrdered,
        config::Config,
        id::{Lineage, NodeId},
        mutant::Mutant,
        release::Release,
    },
    core::{
        namespace::Ancestry,
        node::{
            Peer,
            cluster::{heard::PeerActivity, membership::Membership, numbered::Addressing},
        },
        wire::PeerProbe,
    },
};

/// A read-only view of a node, which is valid for one call to [`Admission`](super::Admission).
#[derive(Clone, Copy, Debug)]
pub(in crate::core::node) struct Context<'a> {
    pub(in crate::core::node) config: &'a Config,
    /// The translation of member ids to the names that the transport uses.
    pub(in crate::core::node) addressing: Addressing,
    /// The membership as of the last applied entry.
    pub(in crate::core::node) membership: &'a Membership,
    /// The peers for which the transport has an address.
    pub(in crate::core::node) peers: &'a BTreeMap<NodeId, Peer>,
    /// The tick of the last accepted frame from each peer.
    pub(in crate::core::node) activity: &'a PeerActivity,
    /// The number of ticks since the node was opened. It is 1 during the first tick.
    pub(in crate::core::node) tick: u64,
    /// The monotonic time of the latest tick, which also advances while the process is paused.
    pub(in crate::core::node) mono: Duration,
    /// The time of the latest tick, in ms since the Unix epoch.
    pub(in crate::core::node) wall_ms: u64,
    /// The lineage of the applied state, or [`Lineage::NONE`] if it has none yet.
    pub(in crate::core::node) lineage: Lineage,
    /// The predecessors of the cluster: the lineages from whose backups it was restored.
    pub(in crate::core::node) ancestry: &'a Ancestry,
    /// The release whose rules are in force in the applied state.
    pub(in crate::core::node) rules: Release,
    /// The leader that Raft knows now.
    pub(in crate::core::node) leader: Option<NodeId>,
    /// The leader to which the node sends requests. It is updated only when the run loop collects
    /// the node's outputs, and so can lag behind `leader`.
    pub(in crate::core::node) followed_leader: Option<NodeId>,
    /// The last tick at which the node had a leader.
    pub(in crate::core::node) leader_known_tick: u64,
    pub(in crate::core::node) is_leader: bool,
    pub(in crate::core::node) is_disk_full: bool,
}

impl Context<'_> {
    /// Returns the number of ticks in `count` election timeouts.
    pub(super) fn election_timeouts(&self, count: u64) -> u64 {
        u64::from(self.config.election_ticks) * count
    }

    /// Returns `true` in the first tick, and then once in every `interval` ticks.
    pub(super) fn is_due_every(&self, interval: u32) -> bool {
        let interval = u64::from(interval);
        // `1 % interval` is 0 if the interval is 1, which makes every tick due.
        self.tick % interval == 1 % interval
    }

    /// Returns `true` if `member` is this member, or has sent a frame within an election timeout.
    pub(super) fn is_responsive(&self, member: NodeId) -> bool {
        member == self.config.id
            || self.activity.within(member, self.tick, self.election_timeouts(1))
    }

    /// Returns `true` if this member knows no members, because it waits for its first snapshot.
    pub(super) fn is_joining(&self) -> bool {
        self.membership.members.is_empty()
    }

    /// Returns `true` if `id` has never been a member of this cluster.
    pub(in crate::core::node) fn is_outsider(&self, id: NodeId) -> bool {
        id != self.config.id
            && !self.membership.members.contains_key(&id)
            && !self.membership.removed.contains(&id)
    }

    pub(super) fn is_learner(&self, id: NodeId) -> bool {
        self.membership.members.get(&id).is_some_and(|member| !member.voter)
    }

    /// Returns the voters in ascending order, without allocating.
    pub(super) fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.membership.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id)
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        self.voters().eq([self.config.id])
    }

    /// Returns `true` if two member ids are equal, or belong to one numbered server.
    pub(super) fn is_same_server(&self, one: NodeId, other: NodeId) -> bool {
        match self.config.id_modulus {
            Some(modulus) => one.as_u64() % modulus == other.as_u64() % modulus,
            None => one == other,
        }
    }

    /// Returns `true` if the configuration lists the server of `id`.
    pub(super) fn is_configured(&self, id: NodeId) -> bool {
        self.config.configured_members.iter().any(|listed| self.is_same_server(*listed, id))
    }

    /// Returns the configured members, each under the ids that its server has in the cluster.
    pub(in crate::core::node) fn configured_members(&self) -> BTreeSet<NodeId> {
        self.config.configured_members.iter().flat_map(|id| self.current_ids(*id)).collect_set()
    }

    /// Returns the ids that the server of `configured` has in the cluster, or else `configured`.
    fn current_ids(&self, configured: NodeId) -> Vec<NodeId> {
        let members = self.membership.members.keys().copied();
        let mut ids: Vec<NodeId> =
            members.filter(|member| self.is_same_server(*member, configured)).collect();
        if ids.is_empty() {
            return vec![configured];
        }

        // A learner that is about to replace a voter is not expected to vote yet.
        if ids.iter().any(|id| !self.is_learner(*id)) {
            ids.retain(|id| !self.is_learner(*id));
        }
        ids
    }

    /// Returns `true` if this member campaigns without waiting for its election timeout.
    ///
    /// A sole voter waits if its configuration has further voters, or peers outside its cluster.
    /// Those can then report a second cluster of the same name before this member accepts a write.
    pub(in crate::core::node) fn elects_itself(&self) -> bool {
        !self.is_leader
            && self.is_sole_voter()
            // `configured_voters` is 0 if the configuration does not give the number of voters.
            && self.config.configured_voters <= 1
            && !self.configured_members().into_iter().any(|id| self.is_outsider(id))
    }

    /// Returns `true` if the sender of `probe` has the same history as this member.
    pub(super) fn shares_lineage(&self, probe: PeerProbe) -> bool {
        probe.lineage != Lineage::NONE && probe.lineage == self.lineage
    }

    /// Returns `true` if `lineage` is known to be neither this cluster's nor a predecessor's.
    pub(super) fn is_unrelated(&self, lineage: Lineage) -> bool {
        let are_known = self.lineage != Lineage::NONE && lineage != Lineage::NONE;
        are_known && lineage != self.lineage && !self.ancestry.predecessors.contains(&lineage)
    }

    /// Returns `true` if this cluster has started from a backup, and the sender of `probe` belongs
    /// to another cluster that has no leader.
    ///
    /// Such a cluster may be the remainder of the one that the restore replaces, so it must not
    /// stop the restore. Its lineage need not be that of the backup, because an earlier restore may
    /// have replaced the backup's cluster.
    pub(super) fn is_superseded_by_restore(&self, probe: PeerProbe) -> bool {
        probe.lacks_leader
            && self.ancestry.is_restored()
            && !self.shares_lineage(probe)
            && !Mutant::TrustsPredecessor.active()
    }
}

/// The number of election timeouts without a frame after which a member or a leader counts as
/// missing. That is a stronger condition than a lack of `is_responsive`, for which one suffices.
pub(super) const MISSING_ELECTIONS: u64 = 3;
