//! What a member waits for, and for whom, in words for whoever runs it.

use std::fmt;

use crate::{id::NodeId, node::Conflict, request::listed};

/// What a node waits for before it takes part. Its text names who is waited for, and the remedy.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Waiting {
    /// The member has not found its cluster yet, nor all who are to found it: this text says whom
    /// it waits for, and the remedy.
    Cluster(String),
    /// These founders have not yet confirmed every founder's store.
    Founders(Vec<NodeId>),
    /// This founder was set up with other members, intervals or limits.
    OtherBootstrap(NodeId),
    /// These founders do not list this one among theirs.
    Unlisted(Vec<NodeId>),
    /// It is to found a cluster alone, and listens first for members of one that lives already: see
    /// [`found_at_once`](crate::ConfigBuilder::found_at_once).
    Calls,
    /// It is to found a cluster, and this member of another one takes it for one of its own.
    LivingCluster(NodeId),
    /// There is no leader, and without these voters, which are silent, the others are no majority.
    Voters(Vec<NodeId>),
    /// A damaged tail was cut off the log: the node votes once it has caught up with the leader.
    CatchUp,
    /// A damaged tail was cut off the log, and there is nobody to catch up with: this is the only
    /// voter, or there has been no leader for ten election timeouts. Start the members that are
    /// down. If no leader can be elected then, because too many voters are in this state, see
    /// [`accept_cut_tail`](crate::ConfigBuilder::accept_cut_tail).
    CutTail,
    /// The disk has been at one write for more than an election timeout. The node pauses until that
    /// is done, and the others may elect another leader.
    Disk,
    /// A leader must add this node as a learner.
    Admission,
    /// It was added, and this leader sends it the tree.
    Tree(NodeId),
    /// Its state differs from that of most voters: it neither votes nor answers before it has taken
    /// over the state of another member, which needs most voters to be up. See
    /// [`Status::divergence`](crate::node::Status::divergence).
    GoodState,
    /// The cluster was restored from a backup, and accepts no writes or sessions until it has a
    /// majority of the [configured voters](crate::ConfigBuilder::configured_voters).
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
    /// history under the same cluster name.
    Conflict(Conflict),
    /// What another member waits for, in its own words.
    Told(String),
    /// A write to the log is waiting for disk space. The node pauses until space is freed, and the
    /// others may elect another leader.
    DiskFull,
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(why) | Self::Told(why) => f.write_str(why),
            Self::Founders(ids) => write!(
                f,
                "waiting for {} to found the cluster: start what is down, and check that all \
                 founders reach each other and accept each other's secret or certificates",
                listed(ids)
            ),
            Self::OtherBootstrap(id) => write!(
                f,
                "member {id} is set up with other founders, intervals or limits: start all \
                 founders with the same ones"
            ),
            Self::Unlisted(ids) => write!(
                f,
                "this member is no founder for {}: start all founders with the same list, or, if \
                 their cluster runs already, let this member join it, with an empty directory",
                listed(ids)
            ),
            Self::Calls => f.write_str(
                "listening for some seconds for a cluster that this member may belong to, before \
                 it founds one alone",
            ),
            Self::LivingCluster(id) => write!(
                f,
                "member {id} of a cluster that runs already takes this one for a member: nothing \
                 is founded; let this member join that cluster, with an empty directory"
            ),
            Self::Voters(ids) => write!(
                f,
                "no leader can be elected without {}: start what is down, and check that the \
                 members reach each other and accept each other's secret or certificates",
                listed(ids)
            ),
            Self::CatchUp => f.write_str(
                "a damaged tail was cut off the log: this member votes once it has caught up with \
                 the leader",
            ),
            Self::Disk => f.write_str(
                "the disk has been at one write for more than an election timeout: see what it \
                 waits for; this member goes on by itself",
            ),
            Self::DiskFull => f.write_str(
                "the disk is full and the log cannot grow: free space; this member pauses until \
                 then, and resumes by itself",
            ),
            Self::CutTail => f.write_str(
                "a damaged tail was cut off the log, and there is no leader to catch up with: \
                 start the members that are down, or see `accept_cut_tail`",
            ),
            Self::Admission => f.write_str(
                "waiting to be added to the cluster: ask one of its members to add this one as a \
                 learner, and tell each of them its address",
            ),
            Self::Tree(leader) => write!(
                f,
                "waiting for the tree from member {leader}: if that goes on, tell that member this \
                 one's address, and check that it can be reached there"
            ),
            Self::RestoredVoters { voters, required } => write!(
                f,
                "this cluster was restored from a backup, and accepts no writes until it has \
                 {required} voters (it has {voters}): start the other members with empty data \
                 directories. Restore a backup on one member only, and not while the old cluster \
                 is running"
            ),
            Self::RestoredPeer(id) => write!(
                f,
                "member {id} has restored the cluster from a backup: this member must join it \
                 instead of bootstrapping a new one"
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
