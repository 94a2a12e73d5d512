//! The status of a node, and the reasons why it can stop.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU64,
    time::Duration,
};

use thiserror::Error;

use crate::{
    base::{
        collections::CollectOrdered,
        config::{ClusterWait, Limits},
        id::{Boot, Incarnation, Lineage, NodeId, StoreId, Zxid},
        op::VoterList,
        release::Release,
    },
    core::{
        command::CommandError,
        consensus::OfferId,
        node::{
            Mistake, Node, PermitStatus,
            cluster::releases::Upgrade,
            reporting::{elections::Election, readiness::Lag, waiting::Waiting},
        },
    },
};

/// The state of a member and its cluster, as known to that member.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The id of this member.
    pub id: NodeId,
    /// The member's store and its current boot.
    pub incarnation: Incarnation,
    /// The member's Raft role.
    pub role: Role,
    /// The current Raft term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The highest log index known to be committed.
    pub commit: u64,
    /// The highest applied log index.
    pub applied: u64,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The term of the last log entry.
    pub last_term: u64,
    /// The zxid of the last applied transaction.
    pub zxid: Zxid,
    /// The history to which the zxids belong.
    pub lineage: Lineage,
    /// The lineages that this cluster continues through restores and rescues, newest first. At most
    /// 64 are kept. Restores and rescues by releases before 0.3 are not recorded. With an anchor,
    /// these are the earlier clusters in its record, whether or not their tree was kept.
    pub predecessors: Vec<Lineage>,
    /// The voters according to this member's configuration, which may differ from `members`. See
    /// [`configured_members`](crate::options::ConfigBuilder::configured_members).
    pub configured: BTreeSet<NodeId>,
    /// The configured members that are not in the cluster, and have reported that they are empty
    /// and waiting to be added. Only the leader probes them.
    pub applicants: BTreeSet<NodeId>,
    /// The members as of `applied`.
    pub members: BTreeMap<NodeId, MemberEntry>,
    /// The addresses at which the voters of a cluster with founders should run.
    pub voter_list: VoterList,
    /// The connections to the other members. Empty if the transport does not report them.
    pub peers: BTreeMap<NodeId, Peer>,
    /// Whether this member belongs to a bootstrapped cluster and has its state.
    pub belongs: bool,
    /// The condition that keeps this member from participating, if any.
    pub waiting: Option<Waiting>,
    /// Members of another cluster with the same name that contact this member as their peer. They
    /// are rejected. Rename one of the clusters, or give their members distinct addresses.
    pub strangers: BTreeSet<NodeId>,
    /// The problems that a `Member` has noticed, and certificates that expire soon, as in
    /// `Health::warnings`.
    pub warnings: Vec<String>,
    /// The mistakes that the node has detected in the application's loop.
    pub mistakes: Vec<Mistake>,
    /// The reason why the node has stopped, if it has.
    pub ended: Option<Ended>,
    /// The result of the last failed state comparison, if it is still relevant.
    pub divergence: Option<Divergence>,
    /// The number of rejected frames from peers.
    pub refused_frames: u64,
    /// The number of rejected Raft messages, by reason. Late messages are normal.
    pub rejected_messages: BTreeMap<String, u64>,
    /// The number of requests in flight.
    pub pending: usize,
    /// The number of watches on this member.
    pub watches: usize,
    /// The number of sessions in the cluster.
    pub sessions: usize,
    /// The number of znodes, including the root.
    pub znodes: usize,
    /// The number of znodes owned by sessions and leases.
    pub ephemerals: u64,
    /// The total size of the paths and data of all znodes, in bytes.
    pub tree_bytes: u64,
    /// A hash of the replicated state. It is equal on members that have applied the same entries.
    pub digest: u64,
    /// On the leader, the peers that are in sync: they have responded within an election timeout,
    /// and lack no entry that is older than three election timeouts.
    pub synced: BTreeSet<NodeId>,
    /// The disk usage, as reported by the driver.
    pub disk: DiskUse,
    /// The members whose disks are known to be full, which may include this one.
    pub full_disks: BTreeSet<NodeId>,
    /// The limits in effect: the cluster's replicated limits and this member's local ones.
    pub limits: Limits,
    /// The release whose rules apply to the replicated state.
    pub release: Release,
    /// The pending upgrade, if this member supports later rules than those of `release`.
    pub upgrade: Option<Upgrade>,
    /// The setting of [`recover_after`](crate::member::Builder::recover_after) that is in force in
    /// the cluster, which may differ from this member's option during an update.
    pub recover_after: Option<Duration>,
    /// The replicated state behind `recover_after`. It also exists, with an endless wait, while
    /// automatic recovery is being turned off.
    pub(crate) recovery: Option<ClusterWait>,
    /// The leader's permit to serve and this member's promises not to begin a recovery yet, or
    /// `None` without automatic recovery.
    pub(crate) permit: Option<PermitStatus>,
    /// The time at which this store became a member, in ms since the Unix epoch, or 0 if unknown.
    pub(crate) member_since_ms: u64,
    /// Whether the member has seen no commit for some time, although there should have been one.
    pub(crate) is_commit_overdue: bool,
    /// The term of the entry at `commit`.
    pub(crate) commit_term: u64,
    /// The offer of a tie-break that this member should claim in the anchor's record, in order to
    /// go on alone, because the other of two voters is lost.
    pub(crate) tie: Option<OfferId>,
    /// The offer of the confirmation in force, if that names this process.
    pub(crate) confirmed_offer: Option<OfferId>,
    /// Whether a client in another process has been connected within the last seconds.
    pub(crate) has_remote_clients: bool,
    /// Whether the member leads two voters, and the other one could go on alone by a tie-break.
    pub(crate) partner_can_claim: bool,
    /// The latest losses of a leader, oldest first.
    pub(crate) elections: Vec<Election>,
    /// The subset of `warnings` that comes from the node itself, and not from its owner.
    pub(crate) own_warnings: Vec<String>,
    /// The reason why this member's tree does not count as recent. The member is not ready while
    /// there is one.
    pub(crate) lag: Option<Lag>,
    /// The learners that the supervisor of numbered servers promotes without being asked.
    pub(crate) promotable: BTreeSet<NodeId>,
    /// The members whose servers have been added as observers, whatever a configuration lists.
    pub(crate) added_as_observers: BTreeSet<NodeId>,
    /// Whether this member's replacement of a voter is incomplete: either this member has yet to be
    /// promoted, or the old id of its server still votes.
    pub(crate) awaits_promotion: bool,
    /// The `applicants` whose servers have been removed from the cluster.
    pub(crate) removed_applicants: BTreeSet<NodeId>,
    /// The voter that has permission to stop, according to the local tree. Voters take it one at a
    /// time, so that the cluster keeps its quorum.
    pub(crate) stopping: Option<NodeId>,
    /// Whether this is an empty founder whose peers have a cluster that it has not founded.
    pub(crate) is_late_founder: bool,
    /// Ids that are equal modulo this number belong to one server.
    pub(crate) id_modulus: Option<NonZeroU64>,
    /// The name from which the cluster's id was derived, if the member knows it.
    pub(crate) cluster_name: Option<std::sync::Arc<str>>,
}

impl Status {
    /// Returns the leader, unless it cannot commit as far as this member can tell.
    #[cfg(feature = "tcp")]
    pub(crate) fn working_leader(&self) -> Option<NodeId> {
        if self.is_commit_overdue && !crate::base::mutant::Mutant::StalledLeaderRenews.active() {
            None
        } else {
            self.leader
        }
    }

    /// Returns whether the member is blocked by its disk, and so learns nothing from the others.
    #[cfg(feature = "driver")]
    pub(crate) fn waits_for_disk(&self) -> bool {
        matches!(self.waiting, Some(Waiting::Disk | Waiting::DiskFull))
    }

    /// Returns the number of the server on which `member` runs, such as the
    /// [`leader`](Self::leader). Without [self-healing](crate::driver::HostBuilder::self_healing),
    /// that is the id itself.
    pub fn server_number(&self, member: NodeId) -> NodeId {
        let number = self.id_modulus.and_then(|modulus| NodeId::new(member.as_u64() % modulus));
        number.unwrap_or(member)
    }

    /// Returns the current member id of a server, for the calls that change the membership.
    ///
    /// While the server is being replaced, this is the id of its voter. If it is not a member, this
    /// is the id with which it [applies](Self::applicants), or `None`.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, server: quorate::NodeId)
    /// # -> Result<(), quorate::Error> {
    /// if let Some(member) = client.status().await?.member_id(server) {
    ///     client.remove(member).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn member_id(&self, server: NodeId) -> Option<NodeId> {
        // During a replacement, a server has two ids. Voters are searched first, and applicants
        // last.
        let voters = self.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| id);
        let mut ids = voters.chain(self.members.keys()).chain(&self.applicants).copied();
        ids.find(|id| self.server_number(*id) == server)
    }
}

/// The state of the connection to another member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Peer {
    /// The peer's address, as `host:port`.
    pub address: String,
    /// Whether the peer is currently known to be reachable at that address.
    pub connected: bool,
}

impl Peer {
    /// Creates a `Peer` from its address and connection state.
    pub fn new(address: String, connected: bool) -> Self {
        Self { address, connected }
    }
}

/// The disk usage of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
#[doc(alias("DiskUsage"))]
pub struct DiskUse {
    /// The size of the log segments, in bytes.
    pub log_bytes: u64,
    /// The size of the snapshots, in bytes.
    pub snapshot_bytes: u64,
    /// Whether the disk is nearly full, so that requests that grow the state are rejected.
    pub is_full: bool,
    /// The number of bytes that the log can still accept on a full disk, or `None` if it can grow.
    /// While a write is waiting for space, this is `Some(0)`.
    pub log_room_bytes: Option<u64>,
    /// The free disk space available to this member, in bytes, if known.
    pub free_bytes: Option<u64>,
}

/// The Raft role of a member in the current term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs a pre-vote to find out whether it could win an election.
    PreCandidate,
    /// Requests votes in an election.
    Candidate,
    /// Leads the cluster.
    Leader,
    /// Replicates the log but does not vote. ZooKeeper calls this an observer.
    #[doc(alias("Observer"))]
    Learner,
}

/// A member's entry in the replicated membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MemberEntry {
    /// Whether the member is a voter. Otherwise it is a learner.
    pub voter: bool,
    /// The id of the member's store, once it is known.
    pub store: Option<StoreId>,
}

impl MemberEntry {
    pub(crate) fn new(voter: bool, store: Option<StoreId>) -> Self {
        Self { voter, store }
    }
}

/// A difference between the states of members that have applied the same entries, caused by faulty
/// memory or a bug.
///
/// The log is intact, but the state derived from it is not. Responses that were served from the
/// diverged state before its detection cannot be retracted.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Divergence {
    /// The voters' states differ, and no majority agrees on one. No state is chosen, and no member
    /// stops.
    ///
    /// If voters are down, start them. Otherwise restart the members one at a time, so that each
    /// rebuilds its state from its snapshot and log. If the states still differ, restore a backup,
    /// and check for faulty memory or report a bug.
    Unresolved {
        /// The log index at which the states were compared.
        index: u64,
        /// The state digest of each voter that has reported one.
        digests: BTreeMap<NodeId, u64>,
    },
    /// This member's state differs from that of a majority of the voters, and is being replaced
    /// with theirs. If this takes long, start the voters that are down. Check the memory of this
    /// machine.
    Quarantined(Mismatch),
    /// This member has replaced its state with that of another member, and participates again.
    /// Check the memory of this machine.
    Replaced {
        /// The mismatch that caused the replacement.
        mismatch: Mismatch,
        /// The log index of the replacement state.
        index: u64,
    },
}

/// The point at which a member's state diverged from that of a majority of the voters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Mismatch {
    /// The log index at which the states were compared.
    pub index: u64,
    /// The last transaction after which the states were equal, if known.
    pub last_good: Option<Zxid>,
    /// The earliest transaction after which the states are known to differ. If it directly follows
    /// `last_good`, the divergence began there. `None` while the search is in progress, or if the
    /// node has restarted since.
    pub first_bad: Option<Zxid>,
}

/// The kind of a disk error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum DiskFault {
    /// An operation failed, so the contents of the disk are unknown.
    Failed,
    /// The disk has no space left.
    Full,
    /// Previously durable data is corrupt or missing.
    Damaged,
    /// The data directory or its lock was moved, deleted or replaced while it was in use.
    Moved,
    /// The store was opened before a `fork`, and this is the child.
    Forked,
}

impl DiskFault {
    fn summary(self) -> &'static str {
        match self {
            Self::Failed => "the disk failed",
            Self::Full => "the disk is full",
            Self::Damaged => "stored data is damaged",
            Self::Moved => "the store has left its place",
            Self::Forked => "this process was forked after it had opened the store",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Failed => "repair the disk and restart the process on the same data",
            Self::Full => "free disk space and restart the process on the same data",
            Self::Moved => "restart the process on the directory that it should use",
            Self::Forked => "fork first, and open the store afterwards",
            Self::Damaged => {
                "keep the data directory for analysis; the member must rejoin with an empty one, \
                 under a new id"
            }
        }
    }
}

/// An error that made a write fail, or that affects previously durable data.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{why}")]
pub struct DiskError {
    /// The kind of error.
    pub fault: DiskFault,
    /// A description of the error and its location.
    pub why: String,
}

impl<T: Into<String>> From<T> for DiskError {
    /// Creates a [`DiskFault::Failed`] error with the given description.
    fn from(why: T) -> Self {
        Self { fault: DiskFault::Failed, why: why.into() }
    }
}

/// The reason why a node has stopped permanently. A stopped node does not vote, acknowledge entries
/// or serve requests.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
#[doc(alias("Stopped", "Fatal"))]
pub enum Ended {
    /// A write or fsync failed, or previously durable data was lost. Check the disk and restart the
    /// member. If its data is damaged,
    /// [replace the member](crate::manual::operating#replacing-a-member).
    #[error("{}: {why}; {}", fault.summary(), fault.remedy())]
    DiskFailed {
        /// The kind of the first error.
        fault: DiskFault,
        /// A description of the first error.
        why: String,
    },
    /// A [`Token`](crate::node::Token) was dropped, so the contents of the disk are unknown.
    /// Correct the run loop, and restart the member.
    #[error(
        "a write token was dropped, so the contents of the disk are unknown; restart the process"
    )]
    TokenDropped,
    /// Peers have recorded a different store for this member: its data was lost or swapped. Two
    /// processes with the same id have this effect too. Put the original directory back, give the
    /// second process its own id, or
    /// [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "member {id} has store {own}, but its peers expect store {known}. If another process also \
         runs as member {id}, give this one its own id. Otherwise the data directory was wiped or \
         swapped: restore the original one, or rejoin with an empty one (without `Member` or \
         `self_healing`, remove member {id} and add a new id as a learner)"
    )]
    Wiped {
        /// The id of this member.
        id: NodeId,
        /// The store that the peers have recorded.
        known: StoreId,
        /// The store that this member has opened.
        own: StoreId,
    },
    /// Peers have seen a boot of this store that the store has no record of: it was rolled back to
    /// an older copy. A `Member` repairs itself; otherwise
    /// [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "peers have seen store {store} at boot {}, which is not a predecessor of the current boot \
         {}. If another process runs as member {id} on a copy of this data directory, give this \
         one its own id and an empty directory. Otherwise the store was rolled back to an older \
         copy, and the member must rejoin with an empty directory (without `Member` or \
         `self_healing`, remove member {id} and add a new id as a learner)",
        known.counter, own.counter
    )]
    RolledBack {
        /// The id of this member.
        id: NodeId,
        /// The id of its store.
        store: StoreId,
        /// The latest boot that a peer has seen.
        known: Boot,
        /// The current boot.
        own: Boot,
    },
    /// The store lacks a term, vote or entry that it has confirmed to a peer: it was rolled back to
    /// a copy taken after its previous boot. A `Member` repairs itself; otherwise
    /// [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "store {store} was rolled back to an older copy: it lacks a vote or log entry that it had \
         confirmed (term {term}, index {index}); a `Member` repairs itself. Otherwise rejoin with \
         an empty data directory (without `self_healing`, remove member {id} and add a new id as a \
         learner)"
    )]
    Forgot {
        /// The id of this member.
        id: NodeId,
        /// The id of its store.
        store: StoreId,
        /// The latest term that the member has confirmed to the peer.
        term: u64,
        /// The index of the last entry that it has acknowledged in that term, or 0.
        index: u64,
    },
    /// This member was removed from the cluster. Its id is never reused. A `Member` rejoins by
    /// itself; otherwise join again under a new id.
    #[error(
        "member {id} was removed from the cluster; it can rejoin only as a learner under a new \
         id, which a `Member` or a self-healing host takes once its storage is empty"
    )]
    Removed {
        /// The id of this member.
        id: NodeId,
    },
    /// A majority of the voters was declared permanently lost, and a rescue has started a new
    /// cluster from the remaining data. The instance joins that cluster by itself.
    #[error("another cluster has replaced this one, and the instance joins that cluster")]
    Succeeded,
    /// This member has founded a cluster alone, but an older cluster with the same name expects a
    /// member at its address. Its store does not open again. Restart it with an empty directory, so
    /// that it joins the older cluster.
    #[error(
        "this member has founded a second cluster, although an older one with the same name \
         expects it at this address; rejoin the older cluster with an empty data directory"
    )]
    SecondCluster,
    /// This member is configured with different intervals than the cluster that it joined. Use
    /// those of the founders.
    #[error(transparent)]
    OtherParameters(crate::base::config::OtherParameters),
    /// The cluster was imported from a ZooKeeper server that lagged behind the one that this
    /// `quorate serve` replaces. Import the more recent files instead.
    #[error(
        "the cluster was imported from ZooKeeper up to transaction {:#x}, but ZooKeeper's files on \
         this server reach {:#x}",
        imported.as_u64(), own.as_u64()
    )]
    StaleImport {
        /// ZooKeeper's last transaction that the import includes.
        imported: Zxid,
        /// The last change in ZooKeeper's files on this server.
        own: Zxid,
    },
    /// The log contains an entry that this release cannot apply. Start the release that the error
    /// names, on the same directory.
    #[error("log entry {index} cannot be applied: {error}{}", release_advice(*needs))]
    Command {
        /// The index of the entry.
        index: u64,
        /// The reason why it cannot be applied.
        error: CommandError,
        /// The first release that can apply it, if the entry names it.
        needs: Option<Release>,
    },
    /// The log or a message from the leader contradicts the committed state of this member, or an
    /// internal invariant is violated. Keep a copy of the directory, report a bug, and
    /// [replace the member](crate::manual::operating#replacing-a-member).
    #[error("{why}")]
    Consensus {
        /// A description of the error and its remedy.
        why: String,
    },
    /// A thread or a task of the member has panicked, for example in the application's logger.
    /// Correct the cause in the panic's message, and restart the member. Its data is intact.
    #[error("the node stopped because of a panic: see the standard error of the process")]
    Panicked,
}

/// Returns the suffix of an error message that names the release to start, if that is known.
fn release_advice(needs: Option<Release>) -> String {
    let Some(release) = needs else {
        return String::new();
    };
    format!("; start this member with release {release} or later, on the same data")
}

#[cfg(feature = "tcp")]
impl Status {
    /// Returns the reason for waiting if that is the warning of peers that run too old a release.
    pub(crate) fn refusal_of_old_peers(&self) -> Option<&str> {
        let Some(Waiting::Cluster(why)) = &self.waiting else { return None };
        self.own_warnings.contains(why).then_some(why)
    }
}

impl Node {
    /// Returns the status of this member and its cluster.
    pub fn status(&self) -> Status {
        let member_ids = self.membership.members.keys().copied();
        let (znodes, ephemerals) = self.namespace.znodes();
        let counters = self.consensus.rejected_counts().iter();
        let now = Duration::from_millis(self.clock.now.wall_ms);
        let mut own_warnings: Vec<String> =
            self.certificates.iter().filter_map(|certificate| certificate.warning(now)).collect();
        own_warnings.extend(self.outdated_peers_warning());
        own_warnings.extend_from_slice(&self.transport_warnings);
        Status {
            id: self.config.id,
            incarnation: self.admission.incarnation(),
            role: self.role(),
            term: self.consensus.term(),
            // Raft is paused in these states, so the leader that it remembers may be outdated.
            leader: if self.is_stopped_or_quarantined() { None } else { self.consensus.leader() },
            commit: self.consensus.commit(),
            applied: self.log.applied,
            last_index: self.consensus.last_index(),
            last_term: self.consensus.last_term(),
            zxid: self.namespace.zxid(),
            lineage: self.namespace.lineage(),
            predecessors: self.namespace.ancestry().predecessors.to_vec(),
            configured: self.configured_members(),
            applicants: self.applicants(),
            warnings: [&self.owner.warnings[..], &own_warnings].concat(),
            own_warnings,
            elections: self.elections.recent.iter().cloned().collect(),
            mistakes: self.mistakes(),
            members: self.membership.members.clone(),
            voter_list: self.namespace.voter_list(),
            peers: self.peers.clone(),
            belongs: self.belongs(),
            waiting: self.waiting(),
            strangers: self.strangers(),
            ended: self.ended.clone(),
            divergence: self.integrity.divergence(),
            refused_frames: self.admission.refused_frames(),
            rejected_messages: counters.map(|(why, &count)| (why.to_string(), count)).collect_map(),
            pending: self.pending.len() + self.reads.len(),
            // A tracked claim of a lock or an election counts as a watch.
            watches: self.watches.len() + self.claims.len(),
            sessions: self.namespace.sessions(),
            znodes,
            ephemerals,
            tree_bytes: self.namespace.tree_bytes(),
            digest: self.applied_digest(),
            synced: self.synced(),
            disk: self.disk.usage,
            full_disks: self.full_disks(),
            limits: self.namespace.parameters().limits(&self.config.limits),
            release: self.namespace.release(),
            upgrade: self.upgrade(),
            recover_after: self.namespace.recovery().and_then(|current| current.wait.finite()),
            recovery: self.namespace.recovery(),
            permit: self.permit_status(),
            member_since_ms: self.admission.member_since_ms(),
            is_commit_overdue: self.is_commit_overdue(),
            commit_term: self.consensus.last_commit().term,
            tie: self.tie(),
            confirmed_offer: self.consensus.confirmed_offer(),
            has_remote_clients: self.has_remote_clients(),
            partner_can_claim: self.consensus.partner_can_claim(),
            lag: self.lag(),
            promotable: self.promotable(),
            added_as_observers: member_ids
                .filter(|id| self.was_added_as_observer(*id))
                .collect_set(),
            awaits_promotion: self.awaits_promotion(),
            removed_applicants: self.removed_applicants(),
            stopping: self.namespace.stopping_member(),
            is_late_founder: self.is_late_founder(),
            id_modulus: self.config.id_modulus,
            cluster_name: self.config.cluster_name.clone(),
        }
    }

    /// Returns `true` if this node is a member of a bootstrapped cluster.
    pub(crate) fn belongs(&self) -> bool {
        self.admission.takes_part_in_raft() && self.membership.members.contains_key(&self.config.id)
    }

    /// Returns the condition that keeps this member from participating. If several apply, this is
    /// the one to resolve first.
    pub(in crate::core::node) fn waiting(&self) -> Option<Waiting> {
        // The other reasons would blame the network or the configuration for these peers' silence.
        if let Some(waiting) = self.waits_for_outdated_peers() {
            return Some(waiting);
        }
        // This is an empty member that has met only a cluster which it may not join.
        if let Some(waiting) = self.waits_for_stranger() {
            return Some(waiting);
        }
        if self.disk_hangs() {
            let is_full = self.disk.is_out_of_space();
            return Some(if is_full { Waiting::DiskFull } else { Waiting::Disk });
        }
        if self.is_quarantined() {
            return Some(Waiting::GoodState);
        }
        if self.membership.members.is_empty() {
            // A leader contacts a joining member only after it has added that member.
            return Some(match self.consensus.leader() {
                Some(leader) => Waiting::Tree(leader),
                None => Waiting::Admission,
            });
        }

        match self.admission.waiting() {
            Some(Waiting::CatchUp) if self.has_no_leader_to_catch_up_with() => {
                Some(Waiting::CutTail)
            }
            // These two mean that the founders disagree. A peer that has restored a backup causes
            // that too, but the remedy is then to join it.
            Some(waiting @ (Waiting::OtherBootstrap(_) | Waiting::Unlisted(_))) => {
                self.waits_to_join_restored().or(Some(waiting))
            }
            // The reasons against a bootstrap come first (`waits_for_approval` concerns the
            // bootstrap), then a missing quorum, and then those that only keep the member from
            // serving clients.
            waiting => self
                .waits_to_join_restored()
                .or_else(|| self.waits_for_approval())
                .or(waiting)
                .or_else(|| self.waits_for_voters())
                .or_else(|| self.waits_to_serve()),
        }
    }

    /// Returns the reason why this member does not serve clients even if it has a leader.
    pub(in crate::core::node) fn waits_to_serve(&self) -> Option<Waiting> {
        self.conflict()
            .map(Waiting::Conflict)
            .or_else(|| self.waits_after_restore())
            .or_else(|| self.waits_for_anchor())
            .or_else(|| self.waits_for_rules())
    }

    /// Returns the unresponsive voters, if their absence prevents an election.
    fn waits_for_voters(&self) -> Option<Waiting> {
        // A shorter time without a leader may be an ordinary election.
        let ticks_max = u64::from(self.config.election_ticks) * 2;
        let is_leaderless =
            self.clock.tick.saturating_sub(self.following.leader_known_tick) >= ticks_max;
        let silent = self.silent(&self.membership);
        // A quorum needs more than half of the voters.
        let lacks_quorum = silent.len() * 2 >= self.membership.voters().len();
        if !is_leaderless || !lacks_quorum || self.ended.is_some() {
            return None;
        }
        if let Some(waiting) = self.waits_after_lost_stores(&silent) {
            return Some(waiting);
        }
        // The voters may be running and only seem silent: if this process runs on a copy of a
        // store, they send the frames for its id to the original.
        self.waits_as_ignored(&silent)
            .or_else(|| Some(Waiting::Voters(silent.into_iter().collect())))
    }

    /// Returns the wait of a self-healing host if so many of the `silent` voters have restarted
    /// empty that the others are no quorum. The owners of other nodes know their own remedies.
    fn waits_after_lost_stores(&self, silent: &BTreeSet<NodeId>) -> Option<Waiting> {
        if !self.addressing.is_numbered() {
            return None;
        }
        let server = |id: &NodeId| self.addressing.address_of(*id);
        // An applicant that no longer answers may have got its storage back. The advice to restore
        // would then lose the writes of a majority that is only out of reach.
        let answering = self.admission.recent_answers(&self.admission_context());
        let empty = self.applicants().intersection(&answering).map(server).collect_set();
        let lost = silent.iter().map(server).filter(|server| empty.contains(server)).collect_set();
        if lost.len() * 2 < self.membership.voters().len() {
            return None;
        }
        let numbers: Vec<String> = lost.iter().map(NodeId::to_string).collect();
        Some(Waiting::Cluster(format!(
            "no leader can be elected, because too many voters have lost their storage and \
             restarted empty (server numbers: {}). Give them their storage back. If it is gone, \
             call `Client::image` on each remaining server, and restore the image with the highest \
             zxid with `Config::restoring`",
            numbers.join(", ")
        )))
    }

    /// On the leader, returns the peers that respond and keep up. Other members cannot know.
    pub(in crate::core::node) fn synced(&self) -> BTreeSet<NodeId> {
        if self.role() != Role::Leader {
            return BTreeSet::new();
        }
        let members = self.membership.members.keys().copied();
        members.filter(|id| *id != self.config.id && self.keeps_up(*id)).collect_set()
    }

    /// Returns `true` if a write has taken so long that it counts as hung.
    pub(in crate::core::node) fn disk_hangs(&self) -> bool {
        self.has_write_taken(self.disk.hung_write_ticks())
    }

    /// Returns `true` if the disk has been working on one write for so many ticks.
    pub(in crate::core::node) fn has_write_taken(&self, ticks: u64) -> bool {
        // `waited` counts ticks, which stop while a write blocks the node. `blocked_for` uses the
        // caller's clock.
        self.disk.blocked_for() >= self.ticks_to_duration(ticks)
            || self.disk.waited(self.clock.tick) >= ticks
    }

    pub(in crate::core::node) fn role(&self) -> Role {
        use crate::core::consensus::RaftRole as Raft;
        // Raft has no role for learners. A member that has not been added yet counts as one too.
        let is_learner =
            !self.membership.members.get(&self.config.id).is_some_and(|member| member.voter);
        match self.consensus.role() {
            Raft::Follower if is_learner => Role::Learner,
            Raft::Follower => Role::Follower,
            Raft::PreCandidate => Role::PreCandidate,
            Raft::Candidate => Role::Candidate,
            // Raft is paused during a quarantine, and so keeps a role that it no longer performs.
            Raft::Leader if self.is_quarantined() => Role::Follower,
            Raft::Leader => Role::Leader,
        }
    }

    /// Returns `true` if there is no leader to catch up with, and possibly none can be elected. A
    /// member that has cut a damaged tail from its log does not vote until it has caught up, so a
    /// sole voter can never elect itself.
    fn has_no_leader_to_catch_up_with(&self) -> bool {
        let mut voters = self.membership.members.iter().filter(|(_, member)| member.voter);
        let is_only_voter = voters.all(|(&id, _)| id == self.config.id);
        let ticks_max = u64::from(self.config.election_ticks) * LEADERLESS_ELECTIONS;
        is_only_voter || self.clock.tick - self.following.leader_known_tick >= ticks_max
    }
}

/// The number of election timeouts without a leader after which a member with a truncated log
/// reports [`Waiting::CutTail`].
const LEADERLESS_ELECTIONS: u64 = 10;
