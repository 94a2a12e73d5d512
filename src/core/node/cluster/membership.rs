//! The replicated membership: voters, learners, their stores, and the ids of removed members, which
//! are never reused.
//!
//! Every member derives it from the applied entries, and each snapshot contains it. Raft keeps its
//! own copy of the voters and learners, but knows neither the stores nor the removed ids.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes, BytesMut};
use prost::Message as _;

use crate::{
    base::{
        collections::CollectOrdered,
        config::MEMBERS_MAX,
        id::{NodeId, StoreId},
        item::put_delimited,
        proto,
    },
    core::{
        consensus::MembershipChange, node::reporting::status::MemberEntry,
        request::MembershipError, wire::SnapshotMeta,
    },
};

/// The members at one index of the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Membership {
    pub(crate) members: BTreeMap<NodeId, MemberEntry>,
    pub(crate) removed: BTreeSet<NodeId>,
}

impl Membership {
    /// Creates the initial membership, in which all founders are voters with unknown stores.
    pub(crate) fn founding(founders: &BTreeSet<NodeId>) -> Self {
        let members = founders.iter().map(|&id| (id, MemberEntry::new(true, None))).collect_map();
        Self { members, removed: BTreeSet::new() }
    }

    /// Applies a change without checking that it is valid.
    pub(crate) fn apply(&mut self, change: MembershipChange) {
        match change {
            MembershipChange::AddLearner(id) => {
                self.members.entry(id).or_insert(MemberEntry::new(false, None));
            }
            MembershipChange::Promote(id) => {
                self.members.entry(id).and_modify(|member| member.voter = true);
            }
            MembershipChange::Demote(id) => {
                self.members.entry(id).and_modify(|member| member.voter = false);
            }
            MembershipChange::Remove(id) => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
        }
    }

    /// Returns the error for a change that is known to be invalid in this membership. An arm need
    /// not check its reason in full: a removal of a member, for example, can only be invalid
    /// because that member is the last voter.
    pub(crate) fn refusal(&self, change: MembershipChange) -> MembershipError {
        match change {
            MembershipChange::AddLearner(id) if self.removed.contains(&id) => {
                MembershipError::IdReused(id)
            }
            MembershipChange::AddLearner(id) if self.members.contains_key(&id) => {
                MembershipError::AlreadyMember(id)
            }
            MembershipChange::AddLearner(_) => MembershipError::TooMany(MEMBERS_MAX as u64),
            MembershipChange::Promote(id) if self.members.contains_key(&id) => {
                MembershipError::AlreadyMember(id)
            }
            MembershipChange::Promote(id) => MembershipError::NotALearner(id),
            MembershipChange::Demote(id) if self.voters().contains(&id) => {
                MembershipError::LastVoter
            }
            MembershipChange::Demote(id) => MembershipError::NotAVoter(id),
            MembershipChange::Remove(id) if self.members.contains_key(&id) => {
                MembershipError::LastVoter
            }
            MembershipChange::Remove(id) => MembershipError::NotAMember(id),
        }
    }

    /// Records a member's store. A store that is already known never changes.
    pub(crate) fn pin(&mut self, id: NodeId, store: StoreId) {
        if let Some(member) = self.members.get_mut(&id) {
            member.store.get_or_insert(store);
        }
    }

    /// Returns the store of a member, if the log has recorded it.
    pub(crate) fn store(&self, id: NodeId) -> Option<StoreId> {
        self.members.get(&id).and_then(|member| member.store)
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.members.iter().filter(|(_, member)| member.voter).map(|(&id, _)| id).collect_set()
    }

    /// Returns the metadata of a snapshot with this membership.
    pub(crate) fn meta(&self, index: u64, term: u64) -> SnapshotMeta {
        let mut voters = Vec::new();
        let mut learners = Vec::new();
        for (id, member) in &self.members {
            if member.voter {
                voters.push(id.as_u64());
            } else {
                learners.push(id.as_u64());
            }
        }
        SnapshotMeta { index, term, voters, learners }
    }

    /// Encodes the members, as length-delimited items, and the removed ids, as little-endian
    /// `u64`s, for a snapshot.
    pub(crate) fn encode(&self) -> (Bytes, Bytes) {
        let mut members = BytesMut::new();
        for (id, member) in &self.members {
            let store = match member.store {
                Some(store) => Bytes::copy_from_slice(store.as_bytes()),
                None => Bytes::new(),
            };
            let proto = proto::MemberRecord { node: id.as_u64(), voter: member.voter, store };
            put_delimited(&mut members, &proto);
        }
        let removed: Vec<u8> =
            self.removed.iter().flat_map(|id| id.as_u64().to_le_bytes()).collect();
        (members.freeze(), removed.into())
    }

    /// Decodes the membership of a snapshot. Returns `None` if it is invalid.
    pub(crate) fn decode(mut members: Bytes, removed: &Bytes) -> Option<Self> {
        let mut membership = Self::default();
        while members.has_remaining() {
            let proto = proto::MemberRecord::decode_length_delimited(&mut members).ok()?;
            let store = match proto.store.len() {
                0 => None,
                _ => Some(StoreId::from_bytes(proto.store[..].try_into().ok()?)),
            };
            let id = NodeId::new(proto.node)?;
            let duplicate = membership.members.insert(id, MemberEntry::new(proto.voter, store));
            if duplicate.is_some() || membership.members.len() > MEMBERS_MAX {
                return None;
            }
        }

        if !removed.len().is_multiple_of(size_of::<u64>()) {
            return None;
        }
        for mut id in removed.chunks_exact(size_of::<u64>()) {
            let id = NodeId::new(id.get_u64_le())?;
            if membership.members.contains_key(&id) || !membership.removed.insert(id) {
                return None;
            }
        }
        Some(membership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(id: u64) -> NodeId {
        NodeId::new(id).expect("not 0")
    }

    #[test]
    fn survives_its_encoding() {
        let mut membership = Membership::founding(&BTreeSet::from([id(1), id(2), id(3)]));
        // The second store is ignored, because the first one is already known.
        membership.pin(id(2), StoreId::from_bytes([7; 16]));
        membership.pin(id(2), StoreId::from_bytes([8; 16]));
        assert_eq!(membership.store(id(2)), Some(StoreId::from_bytes([7; 16])));
        membership.apply(MembershipChange::AddLearner(id(4)));
        membership.apply(MembershipChange::Remove(id(1)));
        let (members, removed) = membership.encode();
        assert_eq!(Membership::decode(members, &removed), Some(membership.clone()));
        // The index and the term are arbitrary.
        let meta = membership.meta(9, 2);
        assert_eq!((meta.voters, meta.learners), (vec![2, 3], vec![4]));
    }

    #[test]
    fn refuses_what_cannot_be() {
        let membership = Membership::founding(&BTreeSet::from([id(1)]));
        let (members, _) = membership.encode();
        // The cases are a duplicate member, a removed id of less than 8 bytes, an id that is both a
        // member and removed, and an item without its length prefix.
        let twice: Bytes = [&members[..], &members[..]].concat().into();
        assert_eq!(Membership::decode(twice, &Bytes::new()), None);
        assert_eq!(Membership::decode(members.clone(), &Bytes::from_static(&[1])), None);
        let one: Bytes = 1u64.to_le_bytes().to_vec().into();
        assert_eq!(Membership::decode(members.clone(), &one), None, "a member was removed");
        assert_eq!(Membership::decode(members.slice(1..), &Bytes::new()), None);
    }

    #[test]
    fn each_invalid_change_has_its_own_reason() {
        let [voter, learner, removed, stranger] = [1, 2, 3, 4].map(id);
        let mut membership = Membership::founding(&BTreeSet::from([voter, removed]));
        membership.apply(MembershipChange::AddLearner(learner));
        membership.apply(MembershipChange::Remove(removed));
        for (change, expected) in [
            (MembershipChange::AddLearner(removed), MembershipError::IdReused(removed)),
            (MembershipChange::AddLearner(learner), MembershipError::AlreadyMember(learner)),
            (MembershipChange::Promote(voter), MembershipError::AlreadyMember(voter)),
            (MembershipChange::Promote(stranger), MembershipError::NotALearner(stranger)),
            (MembershipChange::Demote(voter), MembershipError::LastVoter),
            (MembershipChange::Demote(learner), MembershipError::NotAVoter(learner)),
            (MembershipChange::Remove(voter), MembershipError::LastVoter),
            (MembershipChange::Remove(stranger), MembershipError::NotAMember(stranger)),
        ] {
            assert_eq!(membership.refusal(change), expected, "{change:?}");
        }
    }
}
