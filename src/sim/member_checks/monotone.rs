//! Terms, commit and applied indexes, and zxids never decrease. No member votes twice in a term.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    base::id::NodeId,
    core::{
        node::BasicStatus,
        wire::{Body, FRAME_BYTES_MAX, Frame},
    },
};

/// The last observed status of each member.
#[derive(Debug, Default)]
pub(super) struct Monotone {
    /// Each status is paired with the member's start count.
    last: BTreeMap<NodeId, (u64, BasicStatus)>,
    /// The members whose state was replaced by a peer's at the end of a quarantine. That state may
    /// be ahead of their own log.
    ahead: BTreeSet<NodeId>,
}

impl Monotone {
    /// Checks the status that a member has after a turn. `life` is its start count. A restarted
    /// member keeps its term and vote, but forgets its commit index until its log or a leader
    /// restores it.
    pub(super) fn observe(
        &mut self,
        id: NodeId,
        life: u64,
        seen: &BasicStatus,
    ) -> Result<(), String> {
        if seen.applied <= seen.commit {
            self.ahead.remove(&id);
        } else if !self.ahead.contains(&id) {
            return Err(format!("{id} applies {} but commits {}", seen.applied, seen.commit));
        }
        let Some((before_life, before)) = self.last.insert(id, (life, *seen)) else {
            return Ok(());
        };
        let back = |what, before: u64, now: u64| {
            if now < before {
                Err(format!("the {what} of member {id} decreased from {before} to {now}"))
            } else {
                Ok(())
            }
        };
        back("term", before.term, seen.term)?;
        // A vote of 0 means that the member has not voted in that term.
        if seen.term == before.term && before.vote != 0 && seen.vote != before.vote {
            let term = seen.term;
            let then = before.vote;
            let now = seen.vote;
            return Err(format!(
                "member {id} changed its vote in term {term} from {then} to {now}"
            ));
        }
        if life == before_life {
            back("commit", before.commit, seen.commit)?;
            back("applied index", before.applied, seen.applied)?;
            back("zxid", before.zxid, seen.zxid)?;
        }
        Ok(())
    }

    /// Returns `seen` with the last recorded term and vote, if its own term is newer. This is for a
    /// member that has neither stored nor sent its new term, and so may forget that term.
    pub(super) fn at_last_term(&self, id: NodeId, seen: &BasicStatus) -> BasicStatus {
        match self.last.get(&id) {
            Some((_, last)) if last.term < seen.term => {
                BasicStatus { term: last.term, vote: last.vote, ..*seen }
            }
            _ => *seen,
        }
    }

    /// Records the term and vote of a sent frame. They bind the member even if its power or disk
    /// failed in the same turn. Pre-votes name a future term, and are not binding.
    pub(super) fn sent(&mut self, id: NodeId, frame: &Bytes) {
        let Ok(Frame { to, body: Body::Raft(message), .. }) = Frame::decode(frame, FRAME_BYTES_MAX)
        else {
            return;
        };
        let Some((_, last)) = self.last.get_mut(&id).filter(|_| !PRE_VOTES.contains(&message.kind))
        else {
            return;
        };
        if message.term > last.term {
            last.term = message.term;
            last.vote = 0;
        }
        if message.kind == VOTE_ANSWER && message.term == last.term && !message.reject {
            last.vote = to.as_u64();
        }
    }

    /// Allows a member's state, copied from a peer, to be ahead until its log has caught up.
    pub(super) fn expect_ahead(&mut self, id: NodeId) {
        self.ahead.insert(id);
    }

    /// Returns whether an earlier status binds the member.
    pub(super) fn knows(&self, id: NodeId) -> bool {
        self.last.contains_key(&id)
    }

    /// Forgets a member that has lost its disk, and with it its term and its vote.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.last.remove(&id);
    }
}

/// `eraftpb::MessageType::MsgRequestVoteResponse`.
const VOTE_ANSWER: u32 = 6;
/// The message types of a pre-vote request and its response.
const PRE_VOTES: [u32; 2] = [17, 18];

#[cfg(test)]
mod tests {
    use super::{super::*, *};

    #[test]
    fn a_decrease_is_detected() {
        // `observe` takes the member and its start count. `basic_status` takes the term, the commit
        // index and the applied index.
        let mut monotone = Monotone::default();
        assert!(monotone.observe(id(1), 1, &basic_status(2, 7, 6)).is_ok());
        assert!(monotone.observe(id(1), 2, &basic_status(2, 3, 3)).is_ok(), "it was started again");
        assert!(monotone.observe(id(1), 2, &basic_status(2, 3, 2)).is_err());
        assert!(monotone.observe(id(1), 3, &basic_status(1, 3, 3)).is_err());
        assert!(
            monotone.observe(id(2), 1, &basic_status(1, 3, 4)).is_err(),
            "applied but not committed"
        );
        monotone.expect_ahead(id(5));
        assert!(
            monotone.observe(id(5), 1, &basic_status(1, 3, 4)).is_ok(),
            "it has the state of a peer"
        );
        assert!(monotone.observe(id(5), 1, &basic_status(1, 4, 4)).is_ok());
        assert!(monotone.observe(id(5), 1, &basic_status(1, 4, 5)).is_err(), "it had caught up");
        let votes = |term, vote| BasicStatus { vote, ..basic_status(term, 0, 0) };
        assert!(monotone.observe(id(3), 1, &votes(5, 0)).is_ok());
        assert!(monotone.observe(id(3), 1, &votes(5, 1)).is_ok());
        assert!(monotone.observe(id(3), 2, &votes(5, 0)).is_err(), "it has forgotten its vote");
        assert!(monotone.observe(id(4), 1, &votes(5, 1)).is_ok());
        assert!(monotone.observe(id(4), 1, &votes(6, 2)).is_ok());
    }
}
