//! The inputs and the outputs of a turn of the [`Protocol`](super::Protocol).
//!
//! In each turn, the controller passes in the `Facts`, and carries out the resulting `Decision`.

use std::{cmp::Reverse, time::Duration};

use super::{AnchorCall, Record};
use crate::{
    base::id::{Lineage, NodeId},
    core::{
        consensus::OfferId,
        node::{PermitNeeds, PermitRequest, Status},
    },
    member::introduction::{Introduction, LogPosition},
};

/// The instance's knowledge from other sources than its anchor.
#[derive(Debug)]
pub(in crate::member) struct Facts<'a> {
    pub(in crate::member) standing: InstanceStanding<'a>,
    /// The address at which others reach this instance.
    pub(in crate::member) address: String,
    /// The other instances with an anchor that were heard recently. They may use another anchor.
    pub(in crate::member) peers: Vec<&'a Introduction>,
    /// The lineages of the peers that have a store with data, but are not yet allowed to start
    /// their nodes.
    pub(in crate::member) restarting: Vec<Lineage>,
    /// Whether a process at an address in the record answers that it is still reading its data
    /// directory. It may have any data.
    pub(in crate::member) has_starting_peer: bool,
    /// A seed at which a member answers. That member has the same cluster name as this instance,
    /// but may have any lineage.
    pub(in crate::member) seed_with_data: Option<&'a str>,
    pub(in crate::member) now: Duration,
}

/// The state of the instance, as far as the protocol distinguishes it.
#[derive(Debug)]
pub(in crate::member) enum InstanceStanding<'a> {
    /// The node is starting or stopping, so nothing can be decided.
    InTransition,
    /// No node runs. `former` is the last cluster of which the instance was a member.
    Outside { former: Option<Lineage> },
    /// The store has the data of a member, and its node has not started yet.
    Restarting(&'a UnstartedStore),
    /// The node waits to be added to this cluster.
    Joining(Lineage),
    /// The node has the data of a member.
    Member(MemberFacts<'a>),
}

/// The contents of a store whose node has not started yet.
#[derive(Debug)]
pub(in crate::member) struct UnstartedStore {
    pub(in crate::member) id: NodeId,
    pub(in crate::member) lineage: Lineage,
    pub(in crate::member) predecessors: Vec<Lineage>,
    pub(in crate::member) log_end: LogPosition,
}

/// The knowledge of an instance whose node is a member.
#[derive(Debug)]
pub(in crate::member) struct MemberFacts<'a> {
    pub(in crate::member) status: &'a Status,
    /// The addresses of all members, those of the voters first.
    pub(in crate::member) addresses: Vec<String>,
    /// Whether the member has been without a quorum for much longer than an election takes.
    pub(in crate::member) is_isolated: bool,
    /// Whether the member is the leader and the only voter, and no change of the membership is in
    /// progress.
    pub(in crate::member) is_last_voter: bool,
    pub(in crate::member) successor: Successor,
}

/// The progress of the most advanced other instance that is not leaving, and could therefore take
/// over the tree when this one stops.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::member) enum Successor {
    /// No such instance answers.
    Missing,
    /// It answers, and belongs to no cluster yet.
    Waiting,
    /// It runs a node for this cluster.
    Joined,
    /// It has the tree. Only a leader knows that.
    CaughtUp,
}

/// The data of a cluster that has been replaced or closed, which this instance keeps until it is a
/// member again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::member) struct KeptData {
    /// The record that describes the cluster. It is closed if this instance was the last member.
    pub(in crate::member) record: Record,
    pub(in crate::member) log_end: LogPosition,
}

/// A step that the instance must carry out before it sends the call of the same turn.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::member) enum Step {
    /// Start the node of a restarted member.
    Resume,
    /// Stop the node or do not start it, and keep its data.
    Retire,
    /// Delete the kept data, because its cluster has closed.
    DiscardData,
    /// Record durably that this instance tries to found the cluster with this lineage. The write to
    /// the anchor follows, and may take effect even if the instance crashes before the response.
    SaveIntent(Lineage),
    /// Start the first node of the cluster that this record describes.
    Found(Box<Record>),
    /// Start a node that joins the cluster with this lineage.
    Join(Lineage),
    /// Ask the leading node for a [`PermitRequest`], which says what the next renewal of the record
    /// must contain so that the node may serve. Pass that to the protocol.
    RequestPermit(PermitNeeds),
    /// Tell the node with this boot that it has won the offer in the record.
    BreakTie { offer: OfferId, boot_nonce: u64 },
    /// Ask the node of the last voter to serve nothing while it waits for a successor, and tell the
    /// protocol once it has confirmed that.
    Suspend,
    /// Let the suspended node serve until this time, for which the record has been renewed.
    ServeUntil(Duration),
    /// Let the suspended node promote its successor, which becomes its partner.
    AllowPartner,
    /// Let the node serve again.
    Unsuspend,
    /// Stop the instance, which has left. Its store stays as it is.
    Stop,
}

/// The output of a turn.
#[derive(Debug, Default)]
pub(in crate::member) struct Decision {
    pub(in crate::member) step: Option<Step>,
    /// The read or the compare-and-set to send to the anchor.
    pub(in crate::member) call: Option<AnchorCall>,
    /// A request of the node for which the record has been renewed. The node may serve for the time
    /// that the request names.
    pub(in crate::member) granted: Option<PermitRequest>,
    /// The reason why the instance cannot serve, with the remedy.
    pub(in crate::member) waiting: Option<String>,
    /// A problem that does not keep the instance from serving.
    pub(in crate::member) warning: Option<String>,
    /// Set while this leader cannot renew the record, and serves only because its voters have
    /// promised not to replace the cluster.
    pub(in crate::member) outage: Option<Outage>,
}

/// An outage of the anchor that the cluster outlasts.
#[derive(Debug)]
pub(in crate::member) struct Outage {
    /// The time for which the cluster can go on.
    pub(in crate::member) remaining: Duration,
    pub(in crate::member) warning: String,
}

impl Decision {
    pub(super) fn step(step: Step) -> Self {
        Self { step: Some(step), ..Self::default() }
    }

    pub(super) fn wait(reason: impl Into<String>) -> Self {
        Self { waiting: Some(reason.into()), ..Self::default() }
    }
}

/// The quality of an instance's data. The instance with the highest rank continues in a rescue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct DataRank {
    /// The position of the data's lineage in the record, which lists the newest first. It is
    /// reversed so that a newer lineage ranks higher, whatever the length of its log.
    recency: Reverse<usize>,
    log_end: LogPosition,
}

impl DataRank {
    /// Ranks data by its lineage and the end of its log. Returns `None` unless the data is of the
    /// record's cluster, or of a predecessor whose tree that cluster has inherited.
    pub(super) fn of(record: &Record, (lineage, log_end): (Lineage, LogPosition)) -> Option<Self> {
        let age = record.age_of_data(lineage)?;
        Some(Self { recency: Reverse(age), log_end })
    }
}

impl Facts<'_> {
    /// Returns the leader of the cluster `lineage`, if this instance or a peer follows one that
    /// commits. The `anchored` part of a peer's introduction names that leader and the peer's data.
    pub(super) fn leader_of(&self, lineage: Option<Lineage>) -> Option<NodeId> {
        let lineage = lineage?;
        if let InstanceStanding::Member(MemberFacts { status, .. }) = self.standing {
            if status.lineage == lineage && status.working_leader().is_some() {
                return status.leader;
            }
        }
        self.peers
            .iter()
            .filter(|peer| peer.lineage == Some(lineage))
            .find_map(|peer| peer.leader())
    }

    /// Returns the best rank among the peers. A peer that is still starting, and has not announced
    /// its data, counts with the best rank that it could have.
    pub(super) fn best_possible_rank(&self, record: &Record) -> Option<DataRank> {
        let mut best = self.best_peer(record).map(|(rank, _)| rank);
        let mut lineages = self.restarting.clone();
        // A peer that is still reading its directory may have data of the record's own cluster,
        // which is the newest.
        if self.has_starting_peer {
            lineages.extend(record.lineage());
        }
        for lineage in lineages {
            // The end of the peer's log is unknown, so the best case is assumed.
            let longest = LogPosition { term: u64::MAX, index: u64::MAX };
            best = best.max(DataRank::of(record, (lineage, longest)));
        }
        best
    }

    /// Returns the peer with the best data from which the cluster of `record` could continue.
    pub(super) fn best_peer(&self, record: &Record) -> Option<(DataRank, &Introduction)> {
        let survivors = self.peers.iter().filter_map(|&peer| {
            let data = peer.anchored.as_ref()?.data?;
            Some((DataRank::of(record, data)?, peer))
        });
        survivors.max_by_key(|(rank, _)| *rank)
    }
}
