//! The floor, below which a log must not lead: the latest commit that the anchor's record names
//! (docs/design/anchor.md, "Copies and rollbacks").
//!
//! Raft elects only a member that has every committed entry, so this rule prevents no election
//! between intact stores. It stops copied and rolled-back stores, which describe an earlier
//! membership and could form a quorum of it. For example, a store from a time when its member was
//! the only voter would be a quorum by itself.
//!
//! Each process remembers the highest floor that it has read, so a deletion of the record does not
//! lift the rule. The floor also keeps the loser of a tie-break from forming a quorum with a copy,
//! once the record no longer has the confirmed offer.

use raft::eraftpb::MessageType;

use super::{Consensus, RaftRole};
use crate::core::wire::RaftMessage;

/// The position of a committed entry, ordered as Raft compares logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Commit {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl Consensus {
    /// Reports that the cluster has committed the entry at this position.
    #[cfg(feature = "tcp")]
    pub(crate) fn raise_floor(&mut self, commit: Commit) {
        if !crate::base::mutant::Mutant::IgnoresRecordedCommit.active() {
            self.floor = self.floor.max(commit);
        }
    }

    /// Returns the position of the last entry that this member knows to be committed. If that
    /// entry's term is unknown, the term is 0, which orders the position before every real one.
    pub(crate) fn last_commit(&self) -> Commit {
        let index = self.commit();
        Commit { term: self.term_at(index).unwrap_or(0), index }
    }

    /// Returns whether the log lacks an entry that is known to be committed.
    pub(crate) fn is_below_floor(&self) -> bool {
        Commit { term: self.last_term(), index: self.last_index() } < self.floor
    }

    /// Returns whether the received `message` would help to elect a member whose log ends before
    /// the floor.
    pub(super) fn elects_below_floor(&self, kind: MessageType, message: &RaftMessage) -> bool {
        match kind {
            // The sender is the candidate, and its request names the end of its log.
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                Commit { term: message.log_term, index: message.index } < self.floor
            }
            // This member is the candidate.
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                !message.reject && self.is_below_floor()
            }
            _ => false,
        }
    }

    /// Returns whether this member is below the floor and is the only voter. It must not campaign
    /// then, because it would win without any message that `elects_below_floor` could stop.
    pub(super) fn is_sole_voter_below_floor(&self) -> bool {
        self.is_below_floor() && self.raw.store().members().voters == [self.id.as_u64()]
    }

    /// Ends the leadership of a member that has turned out to lack a committed entry.
    pub(super) fn step_down_below_floor(&mut self) {
        if self.role() == RaftRole::Leader && self.is_below_floor() {
            self.step_down();
        }
    }
}
