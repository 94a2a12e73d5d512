//! Conditions that keep a member from participating, with messages for operators.

use std::fmt;

use crate::{
    base::{id::NodeId, release::Release},
    core::{node::Conflict, request::listed},
};

/// A condition that keeps a member from participating in its cluster.
///
/// The `Display` output names the members involved and the remedy.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Waiting {
    /// The member has not found its cluster, or is ignored by it, and may not bootstrap one. Or the
    /// majority of a self-healing cluster has lost its storage, or the peers that this member needs
    /// run a release before 0.10. The text gives the reason and the remedy.
    Cluster(String),
    /// The bootstrap needs all founders to agree on each other's stores (data directories), and
    /// these founders have not confirmed that yet. Start them, and check the addresses and
    /// firewalls.
    Founders(Vec<NodeId>),
    /// The given founder is configured with different members, intervals or limits. Use the same
    /// configuration on all founders.
    OtherBootstrap(NodeId),
    /// These founders do not list this member as a founder. Use the same list everywhere, or join
    /// their cluster if it is already running.
    Unlisted(Vec<NodeId>),
    /// This founder listens for members of an existing cluster before it bootstraps. See
    /// [`found_at_once`](crate::options::ConfigBuilder::found_at_once).
    Calls,
    /// This founder does not bootstrap, because the given member belongs to an existing cluster.
    /// Join that cluster. To give it up instead, stop its members and empty all directories.
    LivingCluster(NodeId),
    /// There is no leader, and no quorum without these unresponsive voters. Start them. If they are
    /// running, check the network and the addresses that each member knows.
    Voters(Vec<NodeId>),
    /// A damaged tail was truncated from the log. The member votes again once it has caught up with
    /// the leader.
    CatchUp,
    /// A damaged tail was truncated from the log, and there is no leader to catch up with: this is
    /// the only voter, or there has been no leader for ten election timeouts. Start the members
    /// that are down. If too many voters are in this state to elect a leader, see
    /// [`accept_cut_tail`](crate::options::ConfigBuilder::accept_cut_tail).
    CutTail,
    /// A disk write has taken longer than an election timeout. The node pauses until it completes,
    /// and the other members may elect a new leader. Check the disk, the volume or the storage
    /// network. A write also waits while the process has no free file descriptor.
    Disk,
    /// The leader must add this member as a learner. Add it, and give its address to all other
    /// members.
    Admission,
    /// This member has been added, and is waiting for a snapshot from the given leader. If this
    /// persists, give the leader this member's address.
    Tree(NodeId),
    /// This member's state differs from that of most voters. It neither votes nor serves requests
    /// until it has received the state of another member, which requires a majority of the voters
    /// to be up. See [`Status::divergence`](crate::status::Status::divergence). Start those that
    /// are down, and test this machine's memory.
    GoodState,
    /// The cluster was restored from a backup, and accepts no writes or sessions until it has a
    /// majority of the [configured voters](crate::options::ConfigBuilder::configured_voters). Start
    /// the other members with empty directories. If the old cluster is still running, empty this
    /// directory instead, and let the member rejoin it.
    RestoredVoters {
        /// The current number of voters.
        voters: usize,
        /// The number of voters that the cluster needs.
        required: usize,
    },
    /// This founder cannot bootstrap a cluster, because the given founder has restored one from a
    /// backup. Reopen it as a member that joins: see
    /// [`abandon_bootstrap`](crate::node::Restored::abandon_bootstrap).
    RestoredPeer(NodeId),
    /// This member is the only voter, and refuses clients because a configured peer has another
    /// history under the same cluster name. Choose the data to keep, and let the other members join
    /// it with empty directories.
    Conflict(Conflict),
    /// The condition that another member has reported, as text. Apply the remedy on that member.
    Told(String),
    /// A write to the log is waiting for disk space. The node pauses until space is freed, and the
    /// others may elect another leader.
    DiskFull,
    /// The leader has not renewed the record in the anchor, which a cluster with
    /// [`recover_after`](crate::member::Builder::recover_after) needs in order to serve, as does
    /// one that is being rescued. Restore the members' access to the anchor. The cluster then
    /// resumes by itself.
    Anchor,
    /// The cluster still has the rules of this release, which precedes 0.10, and this member does
    /// not serve under them. A leader of 0.11 or later raises them at once. Under a leader of 0.10,
    /// [finish the upgrade](crate::manual::operating#finishing-an-upgrade) to 0.10. If a member
    /// that is down holds that back, transfer the leadership to this member.
    Rules(Release),
}

impl Waiting {
    /// Returns the text of `Display`, with `name` in place of the ids of one or more members.
    pub(crate) fn describe(&self, name: impl Fn(&[NodeId]) -> String) -> String {
        let mut text = String::new();
        self.write(&mut text, name).expect("writing to a string does not fail");
        text
    }

    /// Writes the message. `name` formats a list of members, by their ids or their addresses.
    fn write(&self, f: &mut impl fmt::Write, name: impl Fn(&[NodeId]) -> String) -> fmt::Result {
        match self {
            Self::Cluster(why) | Self::Told(why) => f.write_str(why),
            Self::Founders(ids) => write!(
                f,
                "waiting for {} to bootstrap the cluster: start any founders that are down, and \
                 check that all founders can reach each other and accept each other's secret or \
                 certificates. {}",
                name(ids),
                crate::core::node::admission::bootstrap_check::HOW_TO_ASK
            ),
            Self::OtherBootstrap(id) => write!(
                f,
                "{} is configured with other founders, intervals or limits: all founders must use \
                 the same settings",
                name(&[*id])
            ),
            Self::Unlisted(ids) => write!(
                f,
                "this member is not listed as a founder by {}: start all founders with the same \
                 list or, if their cluster is already running, join it with an empty data \
                 directory",
                name(ids)
            ),
            Self::Calls => f.write_str(
                "listening for an existing cluster for a few seconds before bootstrapping a new \
                 one",
            ),
            Self::LivingCluster(id) => write!(
                f,
                "not bootstrapping, because {} belongs to an existing cluster: join that cluster \
                 with an empty data directory. To give it up instead, stop its members, and empty \
                 their data directories and this one",
                name(&[*id])
            ),
            Self::Voters(ids) => write!(
                f,
                "no leader can be elected without {}: start any members that are down, and check \
                 that the members can reach each other and accept each other's secret or \
                 certificates",
                name(ids)
            ),
            Self::CatchUp => f.write_str(
                "a damaged tail was truncated from the log: this member will vote again once it \
                 has caught up with the leader",
            ),
            // The last clause is about a voter that `may_stop` has allowed to stop while its disk
            // hung. That voter stays blocked for a minute even if the write completes. Otherwise a
            // second voter could count it towards the quorum, and be allowed to stop too.
            Self::Disk => f.write_str(
                "a disk write has taken longer than an election timeout: check the disk and the \
                 limit of open files; this member resumes automatically when the write completes, \
                 or a minute after it was allowed to stop",
            ),
            Self::DiskFull => f.write_str(
                "the disk is full and the log cannot grow: free space; this member pauses until \
                 then, and resumes by itself",
            ),
            Self::Anchor => f.write_str(
                "the cluster has paused, because its leader cannot renew the record in the anchor: \
                 restore the members' access to the anchor; the cluster then resumes by itself",
            ),
            Self::Rules(rules) => write!(
                f,
                "the cluster still has the rules of release {rules}, and this member serves only \
                 under those of {floor} or later: its leader of {floor} raises them once all \
                 members have run {floor} for the upgrade delay. To skip that, run `quorate \
                 finish-upgrade` as a superuser, or restart the members of {floor} with this \
                 release, one at a time, until one of this release leads",
                floor = Release::FLOOR
            ),
            Self::CutTail => f.write_str(
                "a damaged tail was truncated from the log, and there is no leader to catch up \
                 with: start the members that are down. Otherwise accept the loss of the last \
                 write: restart this one with `ConfigBuilder::accept_cut_tail`, or `quorate \
                 serve` with `--accept-cut-tail yes`",
            ),
            Self::Admission => f.write_str(
                "waiting to be added to the cluster, which needs a quorum: unless the leader does \
                 so by itself, add this member as a learner, and give its address to every \
                 existing member",
            ),
            Self::Tree(leader) => write!(
                f,
                "waiting for a snapshot from {leader}: if this persists, check that {leader} has \
                 this member's address and can reach it",
                leader = name(&[*leader])
            ),
            Self::RestoredVoters { voters, required } => write!(
                f,
                "this cluster was restored from a backup, and accepts no writes until it has \
                 {required} voters (it has {voters}): start the other members with empty data \
                 directories. Restore a backup on one member only, and not while the old cluster \
                 is running. If the others already serve clients, empty this member instead"
            ),
            Self::RestoredPeer(id) => write!(
                f,
                "{} has restored the cluster from a backup: this member must join it instead of \
                 bootstrapping a new one",
                name(&[*id])
            ),
            Self::Conflict(conflict) => write!(
                f,
                "{conflict}, so clients are refused to prevent split brain: choose the data to \
                 keep, and let the other members join it with empty data directories"
            ),
            Self::GoodState => f.write_str(
                "the state of this member differs from that of most voters, and is being replaced: \
                 start the voters that are down",
            ),
        }
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, |ids| listed(ids))
    }
}
