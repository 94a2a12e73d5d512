//! Cluster membership and single-server changes, evaluated deterministically on every member
//! (docs/design/membership.md, "The path of a change").

use bytes::Bytes;
use prost::Message as _;

use crate::{
    base::{config::MEMBERS_MAX, id::NodeId, proto},
    core::wire::SnapshotMeta,
};

/// The voters and learners at one log index.
///
/// Invariant: both lists are sorted and disjoint, and every id is a valid [`NodeId`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Members {
    pub(super) voters: Vec<u64>,
    pub(super) learners: Vec<u64>,
}

impl Members {
    /// Returns the membership of a snapshot, or `None` if it violates the invariant or has no
    /// voters.
    pub(super) fn of_snapshot(meta: &SnapshotMeta) -> Option<Self> {
        let members = Self { voters: meta.voters.clone(), learners: meta.learners.clone() };
        if members.is_canonical() { Some(members) } else { None }
    }

    /// Applies the change if it is valid for this membership.
    pub(super) fn apply(&mut self, change: MembershipChange) -> Result<(), Refused> {
        self.check(change)?;
        let id = change.node().as_u64();
        remove(&mut self.voters, id);
        remove(&mut self.learners, id);
        match change {
            MembershipChange::AddLearner(_) | MembershipChange::Demote(_) => {
                insert(&mut self.learners, id);
            }
            MembershipChange::Promote(_) => insert(&mut self.voters, id),
            MembershipChange::Remove(_) => {}
        }
        Ok(())
    }

    /// Checks that the change is valid for this membership.
    pub(super) fn check(&self, change: MembershipChange) -> Result<(), Refused> {
        let node = change.node();
        match change {
            MembershipChange::AddLearner(_) if self.contains(node) => {
                Err(Refused::AlreadyMember(node))
            }
            MembershipChange::AddLearner(_) if self.len() >= MEMBERS_MAX => Err(Refused::TooMany),
            MembershipChange::Promote(_) if self.is_voter(node) => {
                Err(Refused::AlreadyMember(node))
            }
            MembershipChange::Promote(_) if !self.contains(node) => Err(Refused::NotALearner(node)),
            MembershipChange::Demote(_) if !self.is_voter(node) => Err(Refused::NotAVoter(node)),
            MembershipChange::Remove(_) if !self.contains(node) => Err(Refused::NotAMember(node)),
            MembershipChange::Demote(_) | MembershipChange::Remove(_)
                if self.voters == [node.as_u64()] =>
            {
                Err(Refused::LastVoter)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.binary_search(&node.as_u64()).is_ok()
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.voters.binary_search(&node.as_u64()).is_ok()
    }

    /// Returns `true` if there are no members, as on a joining node before its first snapshot.
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.voters.len() + self.learners.len()
    }

    /// Returns `true` if the invariant holds, there is a voter, and there are not too many members.
    fn is_canonical(&self) -> bool {
        !self.voters.is_empty()
            && self.len() <= MEMBERS_MAX
            && are_ascending_ids(&self.voters)
            && are_ascending_ids(&self.learners)
            && !self.learners.iter().any(|id| self.voters.binary_search(id).is_ok())
    }
}

/// A single-server membership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MembershipChange {
    /// Adds a member that replicates the log but does not vote.
    AddLearner(NodeId),
    /// Promotes a learner to voter.
    Promote(NodeId),
    /// Demotes a voter to learner.
    Demote(NodeId),
    /// Removes a member permanently.
    Remove(NodeId),
}

impl MembershipChange {
    /// Returns the affected member.
    pub(crate) fn node(self) -> NodeId {
        match self {
            Self::AddLearner(node)
            | Self::Promote(node)
            | Self::Demote(node)
            | Self::Remove(node) => node,
        }
    }

    /// Encodes the change and its context, for a request or a membership entry. The context is an
    /// id by which the proposer recognizes the outcome of its change.
    pub(crate) fn encode(self, context: Bytes) -> Bytes {
        proto::ChangeMember { context, ..self.to_proto() }.encode_to_vec().into()
    }

    /// Decodes a requested change and its context, or returns `None` if they are malformed.
    pub(crate) fn decode(data: Bytes) -> Option<(Self, Bytes)> {
        let proto = proto::ChangeMember::decode(data).ok()?;
        Some((Self::from_proto(&proto)?, proto.context))
    }

    /// Returns the protobuf message of this change. raft parses proposed changes, so the fields
    /// match those of its `ConfChange`.
    pub(super) fn to_proto(self) -> proto::ChangeMember {
        // raft ignores the field `id`, so it is free to mark a demotion.
        let (change_type, id) = match self {
            Self::Promote(_) => (ADD_VOTER, 0),
            Self::Remove(_) => (REMOVE, 0),
            Self::AddLearner(_) => (ADD_LEARNER, 0),
            Self::Demote(_) => (ADD_LEARNER, DEMOTION),
        };
        let node_id = self.node().as_u64();
        proto::ChangeMember { id, change_type, node_id, ..proto::ChangeMember::default() }
    }

    /// Returns `None` if the protobuf message has an invalid member id or an unknown type.
    pub(super) fn from_proto(proto: &proto::ChangeMember) -> Option<Self> {
        let node = NodeId::new(proto.node_id)?;
        match proto.change_type {
            ADD_VOTER => Some(Self::Promote(node)),
            REMOVE => Some(Self::Remove(node)),
            ADD_LEARNER if proto.id == DEMOTION => Some(Self::Demote(node)),
            ADD_LEARNER => Some(Self::AddLearner(node)),
            _ => None,
        }
    }
}

/// The outcome of applying a committed membership entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AppliedChange {
    /// The change, or `None` if the entry has none or the change was no longer valid.
    pub(crate) change: Option<MembershipChange>,
    /// The proposer's opaque context.
    pub(crate) context: Bytes,
    /// Whether this node was removed and must stop. If it was the leader, it must first wait for
    /// the next election, because the others may need its vote until they learn of the removal.
    pub(crate) removed_self: bool,
}

/// The reason why a change is invalid for a membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refused {
    AlreadyMember(NodeId),
    NotALearner(NodeId),
    NotAVoter(NodeId),
    NotAMember(NodeId),
    LastVoter,
    TooMany,
}

/// Returns `true` if all `ids` are valid and in strictly ascending order.
fn are_ascending_ids(ids: &[u64]) -> bool {
    ids.windows(2).all(|pair| pair[0] < pair[1]) && ids.iter().all(|&id| NodeId::new(id).is_some())
}

/// Adds `id` to a sorted list, unless it is already there.
fn insert(ids: &mut Vec<u64>, id: u64) {
    if let Err(at) = ids.binary_search(&id) {
        ids.insert(at, id);
    }
}

/// Removes `id` from a sorted list, if it is there.
fn remove(ids: &mut Vec<u64>, id: u64) {
    if let Ok(at) = ids.binary_search(&id) {
        ids.remove(at);
    }
}

/// The values of `eraftpb.ConfChangeType`.
const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const ADD_LEARNER: i32 = 2;
/// The `id` that marks an `ADD_LEARNER` as a demotion. Without this mark, a repeated request to add
/// a learner would demote that member after its promotion.
const DEMOTION: u64 = 1;
