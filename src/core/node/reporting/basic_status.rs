//! Hooks for the simulator: a status that is cheap enough to check after every turn, and fault
//! injection inside a node.

use bytes::Bytes;

use crate::{
    base::id::{Incarnation, NodeId},
    core::{
        consensus::RaftRole,
        node::Node,
        wire::{Body, RaftMessage},
    },
};

/// The Raft state and progress of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BasicStatus {
    pub(crate) term: u64,
    /// The vote in this term, or 0 if there is none.
    pub(crate) vote: u64,
    /// Whether Raft considers this member the leader.
    pub(crate) leads: bool,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) last_index: u64,
    pub(crate) zxid: u64,
    /// A checksum of the durably pinned incarnations, for detecting changes.
    pub(crate) pins: u64,
}

impl Node {
    /// Returns the voters as of the last applied entry.
    #[cfg(quorate_dev)]
    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.membership.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id)
    }

    pub(crate) fn basic_status(&self) -> BasicStatus {
        BasicStatus {
            term: self.consensus.term(),
            vote: self.consensus.vote(),
            leads: self.consensus.role() == RaftRole::Leader,
            commit: self.consensus.commit(),
            applied: self.log.applied,
            last_index: self.consensus.last_index(),
            zxid: self.namespace.zxid().as_u64(),
            pins: self.pins().fold(0, |sum, (_, pin)| sum.wrapping_add(pin.boot.nonce)),
        }
    }

    /// Returns the durably pinned incarnations, including this member's own.
    pub(crate) fn pins(&self) -> impl Iterator<Item = (NodeId, Incarnation)> + '_ {
        self.admission.durable_pins()
    }

    /// Returns the digest of the applied replicated state.
    pub(crate) fn digest(&self) -> u64 {
        self.applied_digest()
    }

    /// Returns the term and checksum of an entry, if it is in memory.
    pub(crate) fn entry(&self, index: u64) -> Option<(u64, u32)> {
        self.consensus.entry(index)
    }

    /// Returns `true` if this member has durably pinned the current incarnation of `other`.
    pub(crate) fn has_pinned(&self, other: &Self) -> bool {
        self.admission.has_pinned(other.config.id, other.admission.incarnation())
    }

    /// Forges a frame from this member that no correct node sends: a heartbeat of term 0, which
    /// claims that the log is committed up to the index `commit`.
    pub(crate) fn forge(&self, to: NodeId, commit: u64) -> Bytes {
        let message = RaftMessage { kind: HEARTBEAT, commit, ..RaftMessage::default() };
        self.frame(to, Body::Raft(message)).bytes
    }

    /// Flips a bit of the in-memory state, as faulty memory would, so that this member diverges.
    pub(crate) fn rot_memory(&mut self) {
        self.namespace.corrupt_time();
    }

    /// Returns the term of an entry that is in memory or directly precedes the first such entry.
    pub(crate) fn entry_term(&self, index: u64) -> Option<u64> {
        self.consensus.term_at(index)
    }
}

/// `eraftpb::MessageType::MsgHeartbeat`.
const HEARTBEAT: u32 = 8;
