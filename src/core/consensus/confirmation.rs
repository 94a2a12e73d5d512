//! The content of a membership entry: a change, a confirmation for a tie-break, or both
//! (docs/design/anchor.md, "Rules of a tie-break").
//!
//! A confirmation travels in a membership entry because raft then orders it like a change of the
//! voters: a leader proposes such an entry only after it has applied all earlier ones.

use std::num::NonZeroU64;

use bytes::Bytes;
use prost::Message as _;

use super::MembershipChange;
use crate::base::{id::NodeId, proto};

/// The random number of an offer in the anchor's record. At most one process ever wins it.
pub(crate) type OfferId = NonZeroU64;

/// One run of a member. A restart, a copy and a rollback of its store all have another nonce.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Process {
    pub(crate) member: NodeId,
    /// The random number that the member has drawn at its start.
    pub(crate) boot_nonce: u64,
}

/// The statement that these processes of two voters may go on alone if they win `offer`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Confirmation {
    pub(super) offer: OfferId,
    /// The leader that has proposed the entry.
    pub(super) leader: Process,
    /// The other voter, or `None` in the entry that promotes that voter. It may still lack entries
    /// that the leader has committed alone, so it must not go on alone yet.
    pub(super) follower: Option<Process>,
}

impl Confirmation {
    /// Returns the nonce of the process of `member` that may try to win the offer, if there is one.
    pub(super) fn boot_nonce_of(&self, member: NodeId) -> Option<u64> {
        let mut claimants = [Some(self.leader), self.follower].into_iter().flatten();
        claimants.find(|process| process.member == member).map(|process| process.boot_nonce)
    }

    fn to_proto(self) -> proto::ConfirmationRecord {
        proto::ConfirmationRecord {
            offer: self.offer.get(),
            leader: self.leader.member.as_u64(),
            leader_boot_nonce: self.leader.boot_nonce,
            follower: self.follower.map_or(0, |follower| follower.member.as_u64()),
            follower_boot_nonce: self.follower.map_or(0, |follower| follower.boot_nonce),
        }
    }

    fn from_proto(proto: proto::ConfirmationRecord) -> Option<Self> {
        let leader =
            Process { member: NodeId::new(proto.leader)?, boot_nonce: proto.leader_boot_nonce };
        // 0 is not a valid id, and encodes `None`.
        let follower = NodeId::new(proto.follower)
            .map(|member| Process { member, boot_nonce: proto.follower_boot_nonce });
        Some(Self { offer: OfferId::new(proto.offer)?, leader, follower })
    }
}

/// The data of a membership entry.
///
/// Invariant: `change` and `confirmation` are not both `None`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MembershipEntry {
    pub(super) change: Option<MembershipChange>,
    /// The confirmation of an offer for a tie-break, if the entry has one.
    pub(super) confirmation: Option<Confirmation>,
    /// The opaque value by which the requester of the change recognizes it.
    pub(super) context: Bytes,
}

impl MembershipEntry {
    pub(super) fn encode(self) -> Bytes {
        debug_assert!(self.change.is_some() || self.confirmation.is_some(), "the entry is empty");
        let change = self.change.map(MembershipChange::to_proto).unwrap_or_default();
        let confirmation = self.confirmation.map(Confirmation::to_proto);
        proto::ChangeMember { context: self.context, confirmation, ..change }.encode_to_vec().into()
    }

    /// Returns `None` if the data is malformed.
    pub(super) fn decode(data: Bytes) -> Option<Self> {
        let proto = proto::ChangeMember::decode(data).ok()?;
        let confirmation = match proto.confirmation {
            Some(confirmation) => Some(Confirmation::from_proto(confirmation)?),
            None => None,
        };
        // `node_id` is the member that the change affects, so 0 means that there is no change.
        let only_confirms = confirmation.is_some() && proto.node_id == 0;
        let change = if only_confirms { None } else { Some(MembershipChange::from_proto(&proto)?) };
        Some(Self { change, confirmation, context: proto.context })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a confirmation of offer 7 by leader 1, which names follower 2 if `has_follower` is
    /// set. Their nonces are 10 and 20.
    fn confirmation(has_follower: bool) -> Confirmation {
        let process = |id| Process { member: NodeId::new(id).unwrap(), boot_nonce: 10 * id };
        let follower = has_follower.then(|| process(2));
        Confirmation { offer: OfferId::new(7).unwrap(), leader: process(1), follower }
    }

    #[test]
    fn an_entry_survives_its_encoding() {
        let promotion = Some(MembershipChange::Promote(NodeId::new(2).unwrap()));
        for (change, confirmation) in [
            (promotion, None),
            (promotion, Some(confirmation(false))),
            (None, Some(confirmation(true))),
        ] {
            let entry = MembershipEntry { change, confirmation, context: "why".into() };
            assert_eq!(MembershipEntry::decode(entry.clone().encode()), Some(entry));
        }
    }

    #[test]
    fn the_format_of_a_confirmation_is_stable() {
        let confirmation = Some(confirmation(true));
        let entry = MembershipEntry { change: None, confirmation, context: Bytes::new() };
        // 42 is the protobuf key of the confirmation (field 5), and 10 is its length. Then follow a
        // key and a value each for the offer, the leader, its nonce, the follower and its nonce.
        assert_eq!(entry.encode()[..], [42, 10, 8, 7, 16, 1, 24, 10, 32, 2, 40, 20]);
    }

    #[test]
    fn an_entry_without_a_change_needs_an_offer_and_a_leader() {
        let valid = confirmation(true).to_proto();
        for confirmation in [
            None,
            Some(proto::ConfirmationRecord { offer: 0, ..valid }),
            Some(proto::ConfirmationRecord { leader: 0, ..valid }),
        ] {
            let proto = proto::ChangeMember { confirmation, ..Default::default() };
            assert_eq!(MembershipEntry::decode(proto.encode_to_vec().into()), None);
        }
    }
}
